//! The connections to one cluster, and the description of its topics.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_batch::payload::parse_hex;
use corelog_client::core::Metadata;
use corelog_client::tokio::{BrokerConnection, Client, Payloads};
use corelog_client::transport::{ClientError, ClientSettings};
use corelog_client::wire::{
    DescribeMirrorRequest, DescribedMirrorPartition, DescribedMirrorTopic, ErrorCode,
    FetchPartition, FetchPartitionData, FetchRequest, FetchTopic, Request, Uuid, WireString,
};
use futures_util::future::try_join_all;
use tokio::sync::{Mutex, MutexGuard};

use crate::PartitionKey;
use crate::error::MirrorError;

/// A compacted topic in each cluster, with the latest promotion of each topic.
pub const PROMOTIONS_TOPIC: &str = "corelog-promotions";
/// The topic setting that makes a topic a mirror.
pub const SOURCE_SETTING: &str = "corelog.mirror.source";
/// The timeout of requests other than fetches, in milliseconds.
const TIMEOUT_MS: u64 = 20_000;
/// The size limit of a fetch response, in bytes.
const FETCH_BYTES_MAX: i32 = 32 << 20;
/// One request describes topics up to about this weight. A partition counts 1 and a topic [`TOPIC_WEIGHT`], so the response
/// fits in a frame even with the longest settings and slot maps.
const DESCRIPTION_WEIGHT: usize = 8_192;
const TOPIC_WEIGHT: usize = 32;
/// Long enough for all concurrent responses of a broker at 3 Mbit/s, in milliseconds.
const FETCH_TIMEOUT_MS: u64 = 300_000;
/// How long a fetch waits for records, in milliseconds.
pub const FETCH_WAIT_MS: i32 = 500;
/// A connection is not reused after this long, because the broker or a firewall may have closed it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// The size limit for a partition of which only the first batch is needed, in bytes.
pub const SAMPLE_BYTES: i32 = 64 << 10;
/// Maximum number of pipelined requests.
const PIPELINE_MAX: usize = 32;

/// Names, each of which may end in `*` to match a prefix.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Empty for all names.
    pub included: Vec<String>,
    /// Takes precedence.
    pub excluded: Vec<String>,
}

impl Selection {
    /// Whether the name is selected.
    pub fn contains(&self, name: &str) -> bool {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        (self.included.is_empty() || self.included.iter().any(matches))
            && !self.excluded.iter().any(matches)
    }
}

/// The meaning of [`SOURCE_SETTING`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Accepts publishes.
    Primary,
    /// Accepts no records.
    Frozen,
    /// Accepts only the records of this topic.
    Mirror(Uuid),
}

/// A topic of one cluster.
#[derive(Clone, Debug)]
pub struct Topic {
    pub id: Uuid,
    pub role: Role,
    pub settings: BTreeMap<String, Setting>,
    pub slot_version: i64,
    pub slot_map: Bytes,
    pub key_placement: i8,
    /// `None` for a partition whose leader has not responded.
    pub partitions: Vec<Option<Partition>>,
}

/// A topic setting.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The effective value.
    pub value: String,
    pub is_default: bool,
}

/// A partition with a leader.
#[derive(Clone, Debug)]
pub struct Partition {
    /// The address of the leader.
    pub leader: String,
    pub log: DescribedMirrorPartition,
}

/// Topics by name. A topic that the user may not describe has an error.
pub type Topics = BTreeMap<String, Result<Topic, MirrorError>>;

impl Topic {
    fn new(described: DescribedMirrorTopic, metadata: &Metadata) -> Result<Self, MirrorError> {
        let name = described.name.as_str();
        check(
            || format!("describing topic {name}"),
            described.error_code,
            &described.error_message,
        )?;
        let settings = described.settings.iter();
        let settings = BTreeMap::from_iter(settings.map(|setting| {
            (
                setting.name.to_string(),
                Setting {
                    value: setting.value.to_string(),
                    is_default: setting.is_default,
                },
            )
        }));
        let source = settings
            .get(SOURCE_SETTING)
            .and_then(|setting| parse_hex(&setting.value));
        let partitions = (0..).zip(described.partitions).map(|(index, log)| {
            let leader = metadata.broker(metadata.leader(name, index)?)?.host_port();
            log.error_code
                .is_none()
                .then_some(Partition { leader, log })
        });
        Ok(Self {
            id: described.topic_id,
            role: match source.map(Uuid) {
                None => Role::Primary,
                Some(Uuid::ZERO) => Role::Frozen,
                Some(id) => Role::Mirror(id),
            },
            settings,
            slot_version: described.slot_version,
            slot_map: Bytes::copy_from_slice(&described.slot_map),
            key_placement: described.key_placement,
            partitions: partitions.collect(),
        })
    }

    /// The effective value of a setting.
    pub fn setting(&self, name: &str) -> Option<&str> {
        Some(&self.settings.get(name)?.value)
    }

    /// The partition, if it exists and has a leader.
    pub fn partition(&self, index: i32) -> Option<&Partition> {
        self.partitions.get(usize::try_from(index).ok()?)?.as_ref()
    }

    /// The log end offsets, once no leader accepts publishes and all records are committed.
    pub fn settled_ends(&self) -> Option<Vec<i64>> {
        let end = |partition: &Option<Partition>| {
            let log = &partition.as_ref()?.log;
            log.is_settled.then_some(log.log_end_offset)
        };
        self.partitions.iter().map(end).collect()
    }
}

/// One partition of a fetch.
#[derive(Clone, Debug)]
pub struct Read {
    pub key: PartitionKey,
    pub topic_id: Uuid,
    pub leader: String,
    pub offset: i64,
    pub bytes_max: i32,
}

/// The records that a fetch returns, with Kafka's isolation levels as values.
#[derive(Clone, Copy, Debug)]
pub enum Isolation {
    Uncommitted = 0,
    Committed = 1,
}

/// The results of a fetch. A throttled one has none.
pub type Responses = BTreeMap<PartitionKey, FetchPartitionData>;

struct IdleConnection {
    connection: BrokerConnection,
    since: Instant,
}

/// A cluster. Concurrent requests to one broker use separate connections.
pub struct Cluster {
    id: String,
    client: Mutex<Client>,
    settings: ClientSettings,
    idle: RefCell<BTreeMap<String, Vec<IdleConnection>>>,
}

impl Cluster {
    /// Wraps a connected client.
    pub fn new(client: Client) -> Self {
        Self {
            id: client.metadata().cluster_id().unwrap_or_default().into(),
            settings: client.settings().clone(),
            client: Mutex::new(client),
            idle: RefCell::default(),
        }
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// The client for requests that any broker serves.
    pub(crate) async fn client(&self) -> MutexGuard<'_, Client> {
        self.client.lock().await
    }

    /// A handle with its own connection for payload URLs.
    pub(crate) async fn payloads(&self) -> Payloads {
        self.client().await.payloads()
    }

    /// The brokers and these topics, or all of them.
    pub(crate) async fn metadata(&self, topics: Option<&[&str]>) -> Result<Metadata, MirrorError> {
        let request = Metadata::request(topics, false);
        let mut metadata = Metadata::default();
        metadata.apply(&self.client().await.call(&request).await?);
        Ok(metadata)
    }

    /// Describes the selected topics, except the mirror's own.
    pub(crate) async fn describe(&self, selection: &Selection) -> Result<Topics, MirrorError> {
        let metadata = self.metadata(None).await?;
        let topics = metadata
            .topics()
            .iter()
            .filter(|(_, topic)| !topic.is_internal);
        // An operator also sees the topics of other tenants, as TENANT/TOPIC.
        let names = (topics.map(|(name, _)| name.as_str())).filter(|name| {
            selection.contains(name) && !name.contains('/') && *name != PROMOTIONS_TOPIC
        });
        self.describe_named(&Vec::from_iter(names), &metadata).await
    }

    /// Describes one topic, if it exists.
    pub(crate) async fn find(&self, name: &str) -> Result<Option<Topic>, MirrorError> {
        let metadata = self.metadata(Some(&[name])).await?;
        let mut topics = self.describe_named(&[name], &metadata).await?;
        topics.remove(name).transpose()
    }

    async fn describe_named(
        &self,
        names: &[&str],
        metadata: &Metadata,
    ) -> Result<Topics, MirrorError> {
        let mut topics = Vec::new();
        let mut request = DescribeMirrorRequest::default();
        let mut weight = 0;
        for (index, name) in names.iter().enumerate() {
            request.topics.push((*name).into());
            weight += TOPIC_WEIGHT
                + metadata
                    .topic(name)
                    .map_or(0, |topic| topic.partitions.len());
            if weight >= DESCRIPTION_WEIGHT || index + 1 == names.len() {
                topics.extend(self.client().await.call(&request).await?.topics);
                request.topics.clear();
                weight = 0;
            }
        }
        let topics = topics.into_iter();
        let topics =
            topics.filter(|topic| topic.error_code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        Ok(topics
            .map(|topic| (topic.name.to_string(), Topic::new(topic, metadata)))
            .collect())
    }

    /// Sets the role of a topic.
    pub(crate) async fn set_role(&self, topic: &str, role: Role) -> Result<(), MirrorError> {
        let value = match role {
            Role::Primary => None,
            Role::Frozen => Some(Uuid::ZERO.to_string()),
            Role::Mirror(id) => Some(id.to_string()),
        };
        let change = [(SOURCE_SETTING, value.as_deref())];
        let mut client = self.client().await;
        Ok(client.alter_topic_settings(topic, &change).await?)
    }

    /// Runs `action` on a connection, which is kept unless it fails.
    async fn with_connection<T>(
        &self,
        address: &str,
        action: impl AsyncFnOnce(&mut BrokerConnection) -> Result<T, MirrorError>,
    ) -> Result<T, MirrorError> {
        let idle = self.idle.borrow_mut().get_mut(address).and_then(|idle| {
            idle.retain(|connection| connection.since.elapsed() < IDLE_TIME_MAX);
            idle.pop()
        });
        let mut connection = match idle {
            Some(idle) => idle.connection,
            None => BrokerConnection::open_with(address, self.settings.clone()).await?,
        };
        let result = action(&mut connection).await;
        let mut idle = self.idle.borrow_mut();
        match result {
            Ok(_) => idle
                .entry(address.into())
                .or_default()
                .push(IdleConnection {
                    connection,
                    since: Instant::now(),
                }),
            // The other connections to the broker have probably failed too.
            Err(_) => drop(idle.remove(address)),
        }
        result
    }

    /// Sends a request to one broker.
    pub(crate) async fn call<Q: Request>(
        &self,
        address: &str,
        request: &Q,
    ) -> Result<Q::Response, MirrorError> {
        self.with_connection(address, async |connection| {
            Ok(connection.call(request, TIMEOUT_MS).await?)
        })
        .await
    }

    /// Sends a request to the coordinator of a group.
    pub(crate) async fn call_coordinator<Q: Request>(
        &self,
        group: &str,
        request: &Q,
    ) -> Result<Q::Response, MirrorError> {
        let address = self.client().await.group_coordinator(group).await?;
        self.call(&address, request).await
    }

    /// Sends requests to one broker without waiting for each response.
    pub(crate) async fn call_all<Q: Request>(
        &self,
        address: &str,
        requests: &[Q],
    ) -> Result<Vec<Q::Response>, MirrorError> {
        self.with_connection(address, async |connection| {
            let mut responses = Vec::new();
            for requests in requests.chunks(PIPELINE_MAX) {
                for request in requests {
                    connection.send(request)?;
                }
                for _ in requests {
                    let timeout = Duration::from_millis(TIMEOUT_MS);
                    let frame = tokio::time::timeout(timeout, connection.receive()).await;
                    let frame = frame.map_err(|_| ClientError::Timeout {
                        address: address.into(),
                        operation: Q::API.name(),
                        timeout_ms: TIMEOUT_MS,
                    })??;
                    responses.push(connection.decode::<Q>(frame)?);
                }
            }
            Ok(responses)
        })
        .await
    }

    /// Fetches committed records, with one request for each leader. The earlier reads have priority.
    pub(crate) async fn fetch(
        &self,
        reads: &[Read],
        max_wait_ms: i32,
    ) -> Result<Responses, MirrorError> {
        self.fetch_with(reads, max_wait_ms, FETCH_TIMEOUT_MS, Isolation::Committed)
            .await
    }

    async fn fetch_with(
        &self,
        reads: &[Read],
        max_wait_ms: i32,
        timeout_ms: u64,
        isolation: Isolation,
    ) -> Result<Responses, MirrorError> {
        let mut requests = BTreeMap::<&str, Vec<FetchTopic>>::new();
        let mut names = BTreeMap::new();
        for read in reads {
            names.insert(read.topic_id, &read.key.topic);
            let topics = requests.entry(&read.leader).or_default();
            if topics
                .last()
                .is_none_or(|topic| topic.topic_id != read.topic_id)
            {
                topics.push(FetchTopic {
                    topic_id: read.topic_id,
                    ..FetchTopic::default()
                });
            }
            if let Some(topic) = topics.last_mut() {
                topic.partitions.push(FetchPartition {
                    partition: read.key.partition,
                    fetch_offset: read.offset,
                    partition_max_bytes: read.bytes_max,
                    ..FetchPartition::default()
                });
            }
        }
        let calls = requests.into_iter().map(async |(leader, topics)| {
            let request = FetchRequest {
                max_wait_ms,
                min_bytes: 1,
                max_bytes: FETCH_BYTES_MAX,
                isolation_level: isolation as i8,
                topics,
                ..FetchRequest::default()
            };
            let call = async |connection: &mut BrokerConnection| {
                Ok(connection.call(&request, timeout_ms).await?)
            };
            let response = self.with_connection(leader, call).await?;
            check(|| "fetching".into(), response.error_code, &None)?;
            Ok::<_, MirrorError>(response.responses)
        });
        let mut fetched = BTreeMap::new();
        for topic in try_join_all(calls).await?.into_iter().flatten() {
            if let Some(&name) = names.get(&topic.topic_id) {
                let partitions = topic.partitions.into_iter();
                fetched.extend(partitions.map(|partition| {
                    (
                        PartitionKey::new(name, partition.partition_index),
                        partition,
                    )
                }));
            }
        }
        Ok(fetched)
    }

    /// Like [`Self::fetch`], but repeats the reads for which a response had no room, and reduces each result with `summarize`.
    /// Omits the partitions that fail or have no readable records.
    pub(crate) async fn sample<T>(
        &self,
        mut reads: Vec<Read>,
        isolation: Isolation,
        summarize: impl Fn(&Read, &FetchPartitionData) -> T,
    ) -> Result<BTreeMap<PartitionKey, T>, MirrorError> {
        let mut samples = BTreeMap::new();
        loop {
            let fetched = self
                .fetch_with(&reads, FETCH_WAIT_MS, TIMEOUT_MS, isolation)
                .await?;
            let count = reads.len();
            reads.retain(|read| match fetched.get(&read.key) {
                Some(data) if !data.records.is_empty() => {
                    samples.insert(read.key.clone(), summarize(read, data));
                    false
                }
                data => data.is_some_and(|data| data.error_code.is_none()),
            });
            if reads.len() == count {
                return Ok(samples);
            }
        }
    }
}

/// Converts the error fields of a response.
pub(crate) fn check(
    operation: impl FnOnce() -> String,
    code: ErrorCode,
    message: &Option<WireString>,
) -> Result<(), MirrorError> {
    Ok(ClientError::check_outcome(
        operation,
        Some((code, message)),
    )?)
}
