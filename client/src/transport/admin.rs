//! Admin operations on topics, offsets and consumer groups.

use std::collections::BTreeMap;

use corelog_wire::consumer_protocol::{assigned_partitions, decode_assignment};
use corelog_wire::{
    ApiKey, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, DeleteRecordsPartition,
    DeleteRecordsRequest, DeleteRecordsTopic, DeleteTopicState, DeleteTopicsRequest,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
    DescribeGroupsRequest, DescribedGroup, ErrorCode, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, ListGroupsRequest,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, ListedGroup, OffsetFetchRequest,
    Uuid,
};

use super::client::Client;
use super::error::ClientError;
use super::runtime::Runtime;
use crate::core::{CONSUMER_PROTOCOL_TYPE, Isolation, Metadata};

/// The first version of DeleteTopics with topic ids (KIP-516).
const DELETE_BY_ID_VERSION: i16 = 6;
/// The broker-side timeout of admin requests.
const ADMIN_TIMEOUT_MS: i32 = 30_000;
/// Kafka's config resource type for topics.
const RESOURCE_TOPIC: i8 = 2;
/// Kafka's config resource type for brokers.
const RESOURCE_BROKER: i8 = 4;
/// Kafka's config resource type for groups.
const RESOURCE_GROUP: i8 = 32;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The DeleteRecords offset that denotes the high watermark.
const ALL_COMMITTED: i64 = -1;

/// A topic to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// The partition count; -1 for the broker's default.
    pub partitions: i32,
    /// The replication factor; -1 for the broker's default.
    pub replication_factor: i16,
    /// Settings by their Kafka names.
    pub configs: Vec<(String, String)>,
}

impl NewTopic {
    /// Describes a topic with the given partition count and the broker's defaults for all other
    /// settings.
    pub fn new(name: &str, partitions: i32) -> Self {
        Self {
            name: name.to_owned(),
            partitions,
            replication_factor: -1,
            configs: Vec::new(),
        }
    }
}

/// The offset range of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionOffsets {
    /// The partition.
    pub partition: i32,
    /// The log start offset.
    pub earliest: i64,
    /// The high watermark, or the last stable offset for [`Isolation::ReadCommitted`].
    pub latest: i64,
}

/// A group's committed offset and assigned member for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPosition {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The committed offset, if any: the next offset to consume.
    pub committed: Option<i64>,
    /// The id of the assigned member, if any.
    pub member: Option<String>,
}

impl<R: Runtime> Client<R> {
    /// Creates a topic and waits for its partitions to have leaders, because some brokers respond
    /// before the topic appears in their metadata.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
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
            timeout_ms: ADMIN_TIMEOUT_MS,
            ..CreateTopicsRequest::default()
        };
        let mut retry = self.new_retry_state();
        let mut may_be_created = false;
        loop {
            self.was_resent = false;
            let result = self.call(&request).await;
            may_be_created |= self.was_resent;
            let outcome = match result {
                Ok(response) => {
                    let outcome = response.topics.first();
                    ClientError::check_outcome(
                        || format!("creating topic {}", topic.name),
                        outcome.map(|result| (result.error_code, &result.error_message)),
                    )
                }
                Err(error) => Err(error),
            };
            match outcome {
                Err(error) if self.back_off_if_retriable(&mut retry, &error).await => {
                    may_be_created |= is_ambiguous(&error);
                }
                // An earlier unconfirmed attempt may have created the topic.
                Err(error) if may_be_created && is_already_exists(&error) => {
                    let created = self.wait_for_topic(&topic.name, true).await?;
                    let count = created.partitions.len();
                    return if topic.partitions < 0 || usize::try_from(topic.partitions) == Ok(count)
                    {
                        Ok(())
                    } else {
                        Err(error)
                    };
                }
                Err(error) => return Err(error),
                Ok(()) => break,
            }
        }
        // The topic was created, so a failed lookup is not an error.
        let _ = self.wait_for_topic(&topic.name, true).await;
        Ok(())
    }

    /// Deletes a topic and all its records. If the broker has topic ids, a request that is resent after a disconnect
    /// cannot delete a new topic of the same name.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn delete_topic(&mut self, name: &str) -> Result<(), ClientError> {
        let lookup = Metadata::request(Some(&[name]), false);
        let described = self.call_with_failover(&lookup).await?;
        let topic_id = described
            .topics
            .first()
            .map_or(Uuid::ZERO, |topic| topic.topic_id);
        let mut request = DeleteTopicsRequest {
            timeout_ms: ADMIN_TIMEOUT_MS,
            ..DeleteTopicsRequest::default()
        };
        if topic_id != Uuid::ZERO
            && self
                .supports(ApiKey::DeleteTopics, DELETE_BY_ID_VERSION)
                .await?
        {
            request.topics.push(DeleteTopicState {
                name: None,
                topic_id,
            });
        } else {
            request.topic_names.push(name.into());
        }
        self.was_resent = false;
        let response = self.call(&request).await?;
        let outcome = response.responses.first();
        if self.was_resent
            && outcome.is_some_and(|result| result.error_code == ErrorCode::UNKNOWN_TOPIC_ID)
        {
            return Ok(());
        }
        ClientError::check_outcome(
            || format!("deleting topic {name}"),
            outcome.map(|result| (result.error_code, &result.error_message)),
        )
    }

    /// Deletes a partition's records below the offset `before`, or all committed records if it is
    /// `None`. Returns the new log start offset.
    ///
    /// # Errors
    /// [`ClientError::Rejected`], [`ClientError::NoLeader`], or a connection error.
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
            timeout_ms: ADMIN_TIMEOUT_MS,
        };
        let response = self.call_broker(leader, &request).await?;
        let outcome = response
            .topics
            .iter()
            .find_map(|topic| topic.partitions.first());
        ClientError::check_outcome(
            || format!("deleting records of {name}/{partition}"),
            outcome.map(|result| (result.error_code, &None)),
        )?;
        Ok(outcome.map_or(0, |result| result.low_watermark))
    }

    /// Returns the earliest and latest offsets of each partition of a topic.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn partition_offsets(
        &mut self,
        name: &str,
    ) -> Result<Vec<PartitionOffsets>, ClientError> {
        self.partition_offsets_with(name, Isolation::ReadUncommitted)
            .await
    }

    /// Like [`Client::partition_offsets`], with the latest offsets that a consumer with this isolation
    /// level can read up to.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn partition_offsets_with(
        &mut self,
        name: &str,
        isolation: Isolation,
    ) -> Result<Vec<PartitionOffsets>, ClientError> {
        let partitions: Vec<i32> = self.topic(name).await?.partitions.keys().copied().collect();
        let mut offsets = Vec::with_capacity(partitions.len());
        let mut retry = self.new_retry_state();
        let (earliest, latest) = loop {
            let earliest = self
                .list_offsets(name, &partitions, EARLIEST, isolation)
                .await;
            let latest = self
                .list_offsets(name, &partitions, LATEST, isolation)
                .await;
            match (earliest, latest) {
                (Ok(earliest), Ok(latest)) => break (earliest, latest),
                // A leader may have just changed or failed.
                (Err(error), _) | (_, Err(error)) => {
                    if self.back_off_if_retriable(&mut retry, &error).await {
                        self.topic(name).await?
                    } else {
                        return Err(error);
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

    /// Returns a topic's settings as name-value pairs.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn topic_settings(
        &mut self,
        name: &str,
    ) -> Result<Vec<(String, Option<String>)>, ClientError> {
        let request = settings_request(RESOURCE_TOPIC, name);
        let response = self.call(&request).await?;
        settings(response, || format!("reading settings of topic {name}"))
    }

    /// Changes settings of a topic atomically (KIP-339). `None` restores the default; settings not listed keep their values.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] for an unknown topic or an invalid setting, or a connection error.
    pub async fn alter_topic_settings(
        &mut self,
        name: &str,
        settings: &[(&str, Option<&str>)],
    ) -> Result<(), ClientError> {
        self.alter_settings(RESOURCE_TOPIC, "topic", name, settings)
            .await
    }

    /// Returns a group's settings as name-value pairs.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn group_settings(
        &mut self,
        group: &str,
    ) -> Result<Vec<(String, Option<String>)>, ClientError> {
        let response = self.call(&settings_request(RESOURCE_GROUP, group)).await?;
        settings(response, || format!("reading settings of group {group}"))
    }

    /// Like [`Client::alter_topic_settings`], for a group. The group need not exist yet.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] for an invalid setting, or a connection error.
    pub async fn alter_group_settings(
        &mut self,
        group: &str,
        settings: &[(&str, Option<&str>)],
    ) -> Result<(), ClientError> {
        self.alter_settings(RESOURCE_GROUP, "group", group, settings)
            .await
    }

    async fn alter_settings(
        &mut self,
        resource_type: i8,
        kind: &str,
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
                resource_type,
                resource_name: name.into(),
                configs: configs.collect(),
            }],
            ..IncrementalAlterConfigsRequest::default()
        };
        let response = self.call(&request).await?;
        let outcome = response.responses.first();
        ClientError::check_outcome(
            || format!("changing settings of {kind} {name}"),
            outcome.map(|result| (result.error_code, &result.error_message)),
        )
    }

    /// Returns a broker's settings as name-value pairs.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn broker_settings(
        &mut self,
        broker: i32,
    ) -> Result<Vec<(String, Option<String>)>, ClientError> {
        let request = settings_request(RESOURCE_BROKER, &broker.to_string());
        let response = self.call_broker(broker, &request).await?;
        settings(response, || format!("reading settings of broker {broker}"))
    }

    /// Lists the groups on all brokers, sorted by id.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if a coordinator is unavailable, or a connection error.
    pub async fn groups(&mut self) -> Result<Vec<ListedGroup>, ClientError> {
        let mut retry = self.new_retry_state();
        loop {
            match self.list_groups_once().await {
                Err(error) if self.back_off_if_retriable(&mut retry, &error).await => {}
                groups => return groups,
            }
        }
    }

    async fn list_groups_once(&mut self) -> Result<Vec<ListedGroup>, ClientError> {
        self.refresh_metadata(Some(&[])).await?;
        // The listings of the brokers omit a coordinator without a leader. The filter, from version 4, keeps this response small.
        if self.supports(ApiKey::ListGroups, 4).await? {
            let probe = ListGroupsRequest {
                is_cluster_wide: true,
                states_filter: vec!["Dead".into()],
                ..ListGroupsRequest::default()
            };
            ClientError::check(
                || "listing groups".to_owned(),
                self.call(&probe).await?.error_code,
            )?;
        }
        let brokers: Vec<i32> = self.metadata().brokers().keys().copied().collect();
        let mut groups = Vec::new();
        for broker in brokers {
            let request = ListGroupsRequest::default();
            let response = self.call_broker(broker, &request).await?;
            ClientError::check(|| "listing groups".to_owned(), response.error_code)?;
            groups.extend(response.groups);
        }
        groups.sort_by(|left, right| left.group_id.cmp(&right.group_id));
        Ok(groups)
    }

    /// Returns a group's state and committed offsets. Assigned partitions without a committed
    /// offset are included.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn describe_group(
        &mut self,
        group: &str,
    ) -> Result<(DescribedGroup, Vec<GroupPosition>), ClientError> {
        let mut retry = self.new_retry_state();
        loop {
            match self.describe_group_once(group).await {
                Err(error) if self.back_off_if_retriable(&mut retry, &error).await => {}
                described => return described,
            }
        }
    }

    async fn describe_group_once(
        &mut self,
        group: &str,
    ) -> Result<(DescribedGroup, Vec<GroupPosition>), ClientError> {
        let timeout_ms = self.settings.request_timeout_ms;
        let mut coordinator = self.connect_to_coordinator(group.into()).await?;
        let describe = DescribeGroupsRequest {
            groups: vec![group.into()],
            ..DescribeGroupsRequest::default()
        };
        let described = coordinator.call(&describe, timeout_ms).await?;
        let described = described.groups.into_iter().next().unwrap_or_default();
        ClientError::check(|| format!("describing group {group}"), described.error_code)?;
        let fetch = OffsetFetchRequest {
            group_id: group.into(),
            topics: None,
            ..OffsetFetchRequest::default()
        };
        let fetched = coordinator.call(&fetch, timeout_ms).await?;
        ClientError::check(
            || format!("fetching offsets of group {group}"),
            fetched.error_code,
        )?;
        // The committed offset and assigned member of each partition.
        let mut positions: BTreeMap<(String, i32), (Option<i64>, Option<String>)> = BTreeMap::new();
        // Assignments of other protocol types are opaque.
        if described.protocol_type == CONSUMER_PROTOCOL_TYPE {
            for member in &described.members {
                let assignment = decode_assignment(&member.member_assignment).unwrap_or_default();
                for (topic, partition) in assigned_partitions(&assignment) {
                    let (_, owner) = positions.entry((topic.to_owned(), partition)).or_default();
                    *owner = Some(member.member_id.to_string());
                }
            }
        }
        for topic in &fetched.topics {
            for stored in &topic.partitions {
                let key = (topic.name.to_string(), stored.partition_index);
                let (committed, _) = positions.entry(key).or_default();
                *committed = Some(stored.committed_offset).filter(|offset| *offset >= 0);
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

    /// Returns the offset at `timestamp`, which may be `EARLIEST` or `LATEST`, for each of
    /// `partitions` in order.
    async fn list_offsets(
        &mut self,
        name: &str,
        partitions: &[i32],
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<Vec<i64>, ClientError> {
        let mut offsets = BTreeMap::new();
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
            let requested = led.map(|partition| ListOffsetsPartition {
                partition_index: *partition,
                timestamp,
                ..ListOffsetsPartition::default()
            });
            let request = ListOffsetsRequest {
                topics: vec![ListOffsetsTopic {
                    name: name.into(),
                    partitions: requested.collect(),
                }],
                isolation_level: isolation as i8,
                timeout_ms: ADMIN_TIMEOUT_MS,
                ..ListOffsetsRequest::default()
            };
            let response = self.call_broker(leader, &request).await?;
            for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
                let partition = result.partition_index;
                ClientError::check(
                    || format!("listing offsets of {name}/{partition}"),
                    result.error_code,
                )?;
                offsets.insert(partition, result.offset);
            }
        }
        let offset = |partition: &i32| {
            offsets
                .get(partition)
                .copied()
                .ok_or_else(|| ClientError::Rejected {
                    operation: format!("listing offsets of {name}/{partition}"),
                    code: match self.metadata().leader(name, *partition) {
                        Some(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
                        None => ErrorCode::LEADER_NOT_AVAILABLE,
                    },
                    message: Some("no broker returned an offset".to_owned()),
                })
        };
        partitions.iter().map(offset).collect()
    }
}

/// Whether the operation may have been applied despite the error.
fn is_ambiguous(error: &ClientError) -> bool {
    let timed_out = ErrorCode::REQUEST_TIMED_OUT;
    let is_timeout = matches!(error, ClientError::Rejected { code, .. } if *code == timed_out);
    let is_response_lost = matches!(
        error,
        ClientError::Disconnected { .. } | ClientError::Timeout { .. }
    );
    is_timeout || is_response_lost
}

fn is_already_exists(error: &ClientError) -> bool {
    let exists = ErrorCode::TOPIC_ALREADY_EXISTS;
    matches!(error, ClientError::Rejected { code, .. } if *code == exists)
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
    context: impl Fn() -> String,
) -> Result<Vec<(String, Option<String>)>, ClientError> {
    let mut settings = Vec::new();
    for result in response.results {
        ClientError::check(&context, result.error_code)?;
        settings.extend(result.configs.into_iter().map(|config| {
            let value = config.value.map(|value| value.to_string());
            (config.name.to_string(), value)
        }));
    }
    Ok(settings)
}
