//! Topics, offsets and groups, as an operator sees them.

use std::collections::BTreeMap;

use corelog_wire::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, DeleteRecordsPartition,
    DeleteRecordsRequest, DeleteRecordsTopic, DeleteTopicsRequest, DescribeConfigsRequest,
    DescribeConfigsResource, DescribeConfigsResponse, DescribeGroupsRequest, DescribedGroup,
    ErrorCode, FindCoordinatorRequest, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, ListGroupsRequest,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, ListedGroup, OffsetFetchRequest,
};

use super::client::Client;
use super::error::ClientError;
use super::runtime::Runtime;
use crate::core::{Assignment, CONSUMER_PROTOCOL_TYPE};

/// How long the broker may take for a change, in milliseconds.
const CHANGE_TIMEOUT_MS: i32 = 30_000;
/// Kafka's number for topics among things that have settings.
const RESOURCE_TOPIC: i8 = 2;
/// The one for brokers.
const RESOURCE_BROKER: i8 = 4;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// Stands for the end of what is committed, where records are deleted.
const ALL_COMMITTED: i64 = -1;

/// A topic to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// How many partitions; -1 leaves it to the broker.
    pub partitions: i32,
    /// How many replicas of each; -1 leaves it to the broker.
    pub replication_factor: i16,
    /// Settings by their Kafka names.
    pub configs: Vec<(String, String)>,
}

impl NewTopic {
    /// A topic with this many partitions; all else is left to the broker.
    pub fn new(name: &str, partitions: i32) -> Self {
        Self {
            name: name.to_owned(),
            partitions,
            replication_factor: -1,
            configs: Vec::new(),
        }
    }
}

/// What a partition holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionOffsets {
    /// The partition.
    pub partition: i32,
    /// The oldest offset.
    pub earliest: i64,
    /// One past the last record.
    pub latest: i64,
}

/// Where a group stands in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPosition {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The next offset that it wants, if it has committed any.
    pub committed: Option<i64>,
    /// The id of the member that reads it.
    pub member: Option<String>,
}

impl<R: Runtime> Client<R> {
    /// Creates a topic. It can be published to when this returns: some brokers answer before they know of it themselves.
    ///
    /// # Errors
    /// [`ClientError::Refused`], or what the call met.
    pub async fn create_topic(&mut self, topic: &NewTopic) -> Result<(), ClientError> {
        let configs = topic
            .configs
            .iter()
            .map(|(name, value)| CreatableTopicConfig {
                name: name.as_str().into(),
                value: Some(value.as_str().into()),
            });
        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: topic.name.as_str().into(),
                num_partitions: topic.partitions,
                replication_factor: topic.replication_factor,
                configs: configs.collect(),
                ..CreatableTopic::default()
            }],
            timeout_ms: CHANGE_TIMEOUT_MS,
            ..CreateTopicsRequest::default()
        };
        let mut attempts = self.first_attempt();
        let mut may_be_made = false;
        loop {
            self.is_asked_again = false;
            let answer = self.call(&request).await;
            may_be_made |= self.is_asked_again;
            let outcome = match answer {
                Ok(response) => {
                    let outcome = response.topics.first();
                    ClientError::check_outcome(
                        || format!("creating topic {}", topic.name),
                        outcome.map(|one| (one.error_code, &one.error_message)),
                    )
                }
                Err(error) => Err(error),
            };
            match outcome {
                Err(error) if self.goes_on(&mut attempts, &error).await => {
                    may_be_made |= leaves_open(&error);
                }
                // An attempt without an answer may have made it.
                Err(error) if may_be_made && is_there_already(&error) => {
                    let made = self.find_topic(&topic.name, true).await?;
                    let count = made.partitions.len();
                    return match topic.partitions < 0
                        || usize::try_from(topic.partitions) == Ok(count)
                    {
                        true => Ok(()),
                        false => Err(error),
                    };
                }
                Err(error) => return Err(error),
                Ok(()) => break,
            }
        }
        // It is made, whatever is heard of it now.
        let _ = self.find_topic(&topic.name, true).await;
        Ok(())
    }

    /// Deletes a topic and all its records.
    ///
    /// # Errors
    /// [`ClientError::Refused`], or what the call met.
    pub async fn delete_topic(&mut self, name: &str) -> Result<(), ClientError> {
        let request = DeleteTopicsRequest {
            topic_names: vec![name.into()],
            timeout_ms: CHANGE_TIMEOUT_MS,
            ..DeleteTopicsRequest::default()
        };
        let response = self.call(&request).await?;
        let outcome = response.responses.first();
        ClientError::check_outcome(
            || format!("deleting topic {name}"),
            outcome.map(|one| (one.error_code, &one.error_message)),
        )
    }

    /// Deletes the records of a partition before an offset, or all that are committed. Tells where it starts now.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::NoLeader`], or what the call met.
    pub async fn delete_records(
        &mut self,
        name: &str,
        partition: i32,
        before: Option<i64>,
    ) -> Result<i64, ClientError> {
        self.topic(name).await?;
        let leader = self.metadata().leader(name, partition);
        let leader = leader.ok_or_else(|| ClientError::NoLeader {
            topic: name.to_owned(),
        })?;
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: name.into(),
                partitions: vec![DeleteRecordsPartition {
                    partition_index: partition,
                    offset: before.unwrap_or(ALL_COMMITTED),
                }],
            }],
            timeout_ms: CHANGE_TIMEOUT_MS,
        };
        let response = self.call_broker(leader, &request).await?;
        let answer = response
            .topics
            .iter()
            .find_map(|topic| topic.partitions.first());
        ClientError::check_outcome(
            || format!("records of {name}/{partition}"),
            answer.map(|one| (one.error_code, &None)),
        )?;
        Ok(answer.map_or(0, |one| one.low_watermark))
    }

    /// Oldest and next offset of each partition of a topic.
    ///
    /// # Errors
    /// [`ClientError::Refused`], or what the calls met.
    pub async fn partition_offsets(
        &mut self,
        name: &str,
    ) -> Result<Vec<PartitionOffsets>, ClientError> {
        let partitions: Vec<i32> = self.topic(name).await?.partitions.keys().copied().collect();
        let mut offsets = Vec::with_capacity(partitions.len());
        let mut attempts = self.first_attempt();
        let (earliest, latest) = loop {
            let earliest = self.list_offsets(name, &partitions, EARLIEST).await;
            let latest = self.list_offsets(name, &partitions, LATEST).await;
            match (earliest, latest) {
                (Ok(earliest), Ok(latest)) => break (earliest, latest),
                // A leader that is new, or has just gone.
                (Err(error), _) | (_, Err(error)) => {
                    match self.goes_on(&mut attempts, &error).await {
                        true => self.topic(name).await?,
                        false => return Err(error),
                    };
                }
            }
        };
        for (partition, (earliest, latest)) in
            partitions.into_iter().zip(earliest.into_iter().zip(latest))
        {
            offsets.push(PartitionOffsets {
                partition,
                earliest,
                latest,
            });
        }
        Ok(offsets)
    }

    /// Settings of a topic, by name.
    ///
    /// # Errors
    /// [`ClientError::Refused`], or what the call met.
    pub async fn topic_settings(
        &mut self,
        name: &str,
    ) -> Result<Vec<(String, Option<String>)>, ClientError> {
        let request = settings_request(RESOURCE_TOPIC, name);
        let response = self.call(&request).await?;
        settings(response, || format!("settings of topic {name}"))
    }

    /// Changes settings of a topic atomically (KIP-339). `None` restores the default; settings not listed keep their values.
    ///
    /// # Errors
    /// [`ClientError::Refused`] for an unknown topic or an invalid setting, or a connection error.
    pub async fn alter_topic_settings(
        &mut self,
        name: &str,
        settings: &[(&str, Option<&str>)],
    ) -> Result<(), ClientError> {
        const SET: i8 = 0;
        const DELETE: i8 = 1;
        let configs = settings
            .iter()
            .map(|&(key, value)| IncrementalAlterableConfig {
                name: key.into(),
                config_operation: if value.is_some() { SET } else { DELETE },
                value: value.map(Into::into),
            });
        let request = IncrementalAlterConfigsRequest {
            resources: vec![IncrementalAlterConfigsResource {
                resource_type: RESOURCE_TOPIC,
                resource_name: name.into(),
                configs: configs.collect(),
            }],
            validate_only: false,
        };
        let response = self.call(&request).await?;
        let outcome = response.responses.first();
        ClientError::check_outcome(
            || format!("changing settings of topic {name}"),
            outcome.map(|one| (one.error_code, &one.error_message)),
        )
    }

    /// Settings of a broker, by name.
    ///
    /// # Errors
    /// As [`Client::topic_settings`].
    pub async fn broker_settings(
        &mut self,
        broker: i32,
    ) -> Result<Vec<(String, Option<String>)>, ClientError> {
        let request = settings_request(RESOURCE_BROKER, &broker.to_string());
        let response = self.call_broker(broker, &request).await?;
        settings(response, || format!("settings of broker {broker}"))
    }

    /// The groups of all brokers.
    ///
    /// # Errors
    /// [`ClientError::Refused`], or what the calls met.
    pub async fn groups(&mut self) -> Result<Vec<ListedGroup>, ClientError> {
        let mut attempts = self.first_attempt();
        loop {
            match self.list_groups().await {
                Err(error) if self.goes_on(&mut attempts, &error).await => {}
                groups => return groups,
            }
        }
    }

    async fn list_groups(&mut self) -> Result<Vec<ListedGroup>, ClientError> {
        self.refresh(Some(&[])).await?;
        let brokers: Vec<i32> = self.metadata().brokers().keys().copied().collect();
        let mut groups = Vec::new();
        for broker in brokers {
            let request = ListGroupsRequest::default();
            let response = self.call_broker(broker, &request).await?;
            ClientError::check(|| "listing groups".to_owned(), response.error_code)?;
            groups.extend(response.groups);
        }
        groups.sort_by(|one, other| one.group_id.cmp(&other.group_id));
        Ok(groups)
    }

    /// The state of a group, and where it stands, also in partitions that its members read and it has committed nothing for.
    ///
    /// # Errors
    /// [`ClientError::Refused`], or what the calls met.
    pub async fn describe_group(
        &mut self,
        group: &str,
    ) -> Result<(DescribedGroup, Vec<GroupPosition>), ClientError> {
        let mut attempts = self.first_attempt();
        loop {
            match self.ask_coordinator(group).await {
                Err(error) if self.goes_on(&mut attempts, &error).await => {}
                described => return described,
            }
        }
    }

    async fn ask_coordinator(
        &mut self,
        group: &str,
    ) -> Result<(DescribedGroup, Vec<GroupPosition>), ClientError> {
        let find = FindCoordinatorRequest {
            key: group.into(),
            ..FindCoordinatorRequest::default()
        };
        let found = self.call(&find).await?;
        ClientError::check(|| format!("coordinator of group {group}"), found.error_code)?;
        let host = if found.host.contains(':') {
            format!("[{}]:{}", found.host, found.port)
        } else {
            format!("{}:{}", found.host, found.port)
        };
        let timeout_ms = self.settings.request_timeout_ms;
        let mut coordinator = self.connect_address(&host).await?;
        let describe = DescribeGroupsRequest {
            groups: vec![group.into()],
            ..DescribeGroupsRequest::default()
        };
        let described = coordinator.call(&describe, timeout_ms).await?;
        let described = described.groups.into_iter().next().unwrap_or_default();
        ClientError::check(|| format!("group {group}"), described.error_code)?;
        let fetch = OffsetFetchRequest {
            group_id: group.into(),
            topics: None,
            ..OffsetFetchRequest::default()
        };
        let fetched = coordinator.call(&fetch, timeout_ms).await?;
        ClientError::check(|| format!("positions of group {group}"), fetched.error_code)?;
        // What is committed there, and who reads it.
        let mut positions: BTreeMap<(String, i32), (Option<i64>, Option<String>)> = BTreeMap::new();
        // What members of other kinds write there is theirs.
        let members = described.members.iter();
        for member in members.filter(|_| described.protocol_type == CONSUMER_PROTOCOL_TYPE) {
            let assignment = Assignment::decode(member.member_assignment.clone());
            for (topic, partition) in assignment.unwrap_or_default().partitions() {
                let (_, reader) = positions.entry((topic.to_owned(), partition)).or_default();
                *reader = Some(member.member_id.to_string());
            }
        }
        for topic in &fetched.topics {
            for stored in &topic.partitions {
                let key = (topic.name.to_string(), stored.partition_index);
                let (committed, _) = positions.entry(key).or_default();
                *committed = Some(stored.committed_offset);
            }
        }
        let positions = positions.into_iter();
        let positions = positions.map(|((topic, partition), (committed, member))| GroupPosition {
            topic,
            partition,
            committed,
            member,
        });
        Ok((described, positions.collect()))
    }

    /// The offset at `timestamp` (or its special values) for each of `partitions`, in their order.
    async fn list_offsets(
        &mut self,
        name: &str,
        partitions: &[i32],
        timestamp: i64,
    ) -> Result<Vec<i64>, ClientError> {
        let mut offsets = vec![0; partitions.len()];
        let mut leaders: Vec<i32> = partitions
            .iter()
            .filter_map(|partition| self.metadata().leader(name, *partition))
            .collect();
        leaders.sort_unstable();
        leaders.dedup();
        for leader in leaders {
            let led = partitions
                .iter()
                .filter(|partition| self.metadata().leader(name, **partition) == Some(leader));
            let asked = led.map(|partition| ListOffsetsPartition {
                partition_index: *partition,
                timestamp,
                ..ListOffsetsPartition::default()
            });
            let request = ListOffsetsRequest {
                topics: vec![ListOffsetsTopic {
                    name: name.into(),
                    partitions: asked.collect(),
                }],
                timeout_ms: CHANGE_TIMEOUT_MS,
                ..ListOffsetsRequest::default()
            };
            let response = self.call_broker(leader, &request).await?;
            for answer in response.topics.iter().flat_map(|topic| &topic.partitions) {
                let partition = answer.partition_index;
                ClientError::check(
                    || format!("offsets of {name}/{partition}"),
                    answer.error_code,
                )?;
                let index = partitions.iter().position(|asked| *asked == partition);
                if let Some(offset) = index.and_then(|index| offsets.get_mut(index)) {
                    *offset = answer.offset;
                }
            }
        }
        Ok(offsets)
    }
}

/// Whether a change may have been made in spite of the error.
fn leaves_open(error: &ClientError) -> bool {
    let late = ErrorCode::REQUEST_TIMED_OUT;
    let is_late = matches!(error, ClientError::Refused { code, .. } if *code == late);
    let is_cut_off = matches!(
        error,
        ClientError::Broken { .. } | ClientError::Timeout { .. }
    );
    is_late || is_cut_off
}

/// Whether a topic was not made since there is one.
fn is_there_already(error: &ClientError) -> bool {
    let exists = ErrorCode::TOPIC_ALREADY_EXISTS;
    matches!(error, ClientError::Refused { code, .. } if *code == exists)
}

fn settings_request(resource_type: i8, name: &str) -> DescribeConfigsRequest {
    DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type,
            resource_name: name.into(),
            configuration_keys: None,
        }],
        ..DescribeConfigsRequest::default()
    }
}

fn settings(
    response: DescribeConfigsResponse,
    what: impl Fn() -> String,
) -> Result<Vec<(String, Option<String>)>, ClientError> {
    let mut settings = Vec::new();
    for result in response.results {
        ClientError::check(&what, result.error_code)?;
        settings.extend(result.configs.into_iter().map(|config| {
            let value = config.value.map(|value| value.to_string());
            (config.name.to_string(), value)
        }));
    }
    Ok(settings)
}
