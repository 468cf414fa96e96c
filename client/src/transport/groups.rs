//! Admin operations that a group's coordinator serves: share group offsets and group deletion.

use corelog_wire::{
    AlterShareGroupOffsetsRequest, AlterShareOffsetsPartition, AlterShareOffsetsTopic,
    DeleteGroupsRequest, DeleteShareGroupOffsetsRequest, DeleteShareOffsetsTopic,
    DescribeShareGroupOffsetsRequest, DescribeShareOffsetsGroup, DescribedShareGroup,
    FindCoordinatorRequest, FindCoordinatorResponse, OffsetFetchRequest, Request,
    ShareGroupDescribeRequest,
};

use super::{BrokerConnection, Client, ClientError, Runtime};

/// What a coordinator is responsible for.
#[derive(Clone, Copy, Debug)]
pub(super) enum CoordinatorKey<'a> {
    Group(&'a str),
    Transaction(&'a str),
}

impl<'a> From<&'a str> for CoordinatorKey<'a> {
    fn from(group: &'a str) -> Self {
        Self::Group(group)
    }
}

/// The progress of a share group in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharePosition {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The offset of the oldest unfinished message, or of the next message if there is none.
    pub start_offset: i64,
    /// The number of unfinished messages, if the broker reports it.
    pub lag: Option<u64>,
}

impl<R: Runtime> Client<R> {
    /// Returns the state and the members of a share group.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if there is no such share group, or a connection error.
    pub async fn describe_share_group(
        &mut self,
        group: &str,
    ) -> Result<DescribedShareGroup, ClientError> {
        let request = ShareGroupDescribeRequest {
            group_ids: vec![group.into()],
            include_authorized_operations: false,
        };
        self.call_coordinator(group, &request, |mut response| {
            let described = response.groups.pop();
            let outcome = described
                .as_ref()
                .map(|result| (result.error_code, &result.error_message));
            ClientError::check_outcome(|| format!("describing share group {group}"), outcome)?;
            Ok(described.unwrap_or_default())
        })
        .await
    }

    /// Returns the position and the lag of a share group in each partition.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn share_group_offsets(
        &mut self,
        group: &str,
    ) -> Result<Vec<SharePosition>, ClientError> {
        let groups = vec![DescribeShareOffsetsGroup {
            group_id: group.into(),
            topics: None,
        }];
        let operation = || format!("reading offsets of share group {group}");
        self.call_coordinator(
            group,
            &DescribeShareGroupOffsetsRequest { groups },
            |response| {
                let described = response.groups.first();
                ClientError::check_outcome(
                    operation,
                    described.map(|result| (result.error_code, &result.error_message)),
                )?;
                let mut positions = Vec::new();
                for topic in described.iter().flat_map(|described| &described.topics) {
                    for result in &topic.partitions {
                        ClientError::check_outcome(
                            operation,
                            Some((result.error_code, &result.error_message)),
                        )?;
                        positions.push(SharePosition {
                            topic: topic.topic_name.to_string(),
                            partition: result.partition_index,
                            start_offset: result.start_offset,
                            lag: result.lag.try_into().ok(),
                        });
                    }
                }
                Ok(positions)
            },
        )
        .await
    }

    /// Restarts a share group at the given pairs of partition and offset. This discards the leases,
    /// pending retries and paused keys of those partitions.
    ///
    /// # Errors
    /// [`ClientError::Rejected`], for example if the group has members, or a connection error. Other
    /// partitions may have been reset.
    pub async fn reset_share_group_offsets(
        &mut self,
        group: &str,
        topic: &str,
        offsets: &[(i32, i64)],
    ) -> Result<(), ClientError> {
        let partitions =
            offsets.iter().map(
                |&(partition_index, start_offset)| AlterShareOffsetsPartition {
                    partition_index,
                    start_offset,
                },
            );
        let request = AlterShareGroupOffsetsRequest {
            group_id: group.into(),
            topics: vec![AlterShareOffsetsTopic {
                topic_name: topic.into(),
                partitions: partitions.collect(),
                ..AlterShareOffsetsTopic::default()
            }],
        };
        let operation = || format!("resetting share group {group} on topic {topic}");
        self.call_coordinator(group, &request, |response| {
            ClientError::check_outcome(
                operation,
                Some((response.error_code, &response.error_message)),
            )?;
            offsets.iter().try_for_each(|(partition, _)| {
                let mut results = response
                    .responses
                    .iter()
                    .flat_map(|topic| &topic.partitions);
                let result = results.find(|result| result.partition_index == *partition);
                ClientError::check_outcome(
                    operation,
                    result.map(|result| (result.error_code, &result.error_message)),
                )
            })
        })
        .await
    }

    /// Deletes the position and the pending retries of a share group in one topic.
    ///
    /// # Errors
    /// [`ClientError::Rejected`], for example if the group has members, or a connection error.
    pub async fn delete_share_group_offsets(
        &mut self,
        group: &str,
        topic: &str,
    ) -> Result<(), ClientError> {
        let request = DeleteShareGroupOffsetsRequest {
            group_id: group.into(),
            topics: vec![DeleteShareOffsetsTopic {
                topic_name: topic.into(),
            }],
        };
        let operation = || format!("deleting offsets of share group {group} on topic {topic}");
        self.call_coordinator(group, &request, |response| {
            ClientError::check_outcome(
                operation,
                Some((response.error_code, &response.error_message)),
            )?;
            ClientError::check_outcome(
                operation,
                response
                    .responses
                    .first()
                    .map(|result| (result.error_code, &result.error_message)),
            )
        })
        .await
    }

    /// Deletes a group of any type.
    ///
    /// # Errors
    /// [`ClientError::Rejected`], for example if the group has members, or a connection error.
    pub async fn delete_group(&mut self, group: &str) -> Result<(), ClientError> {
        let request = DeleteGroupsRequest {
            groups_names: vec![group.into()],
        };
        self.call_coordinator(group, &request, |response| {
            ClientError::check_outcome(
                || format!("deleting group {group}"),
                response
                    .results
                    .first()
                    .map(|result| (result.error_code, &None)),
            )
        })
        .await
    }

    /// Returns the topic, the partition and the committed offset of each partition that a group has
    /// committed. Waits up to the leader timeout for transactions that have pending offsets for these
    /// partitions (KIP-447). As in Kafka, a partition whose first offset is still pending is omitted.
    /// So is a partition with a negative offset, with which some clients request a reset.
    ///
    /// # Errors
    /// [`ClientError::Rejected`], with `UNSTABLE_OFFSET_COMMIT` if a transaction stays open, or a
    /// connection error.
    pub async fn stable_offsets(
        &mut self,
        group: &str,
    ) -> Result<Vec<(String, i32, i64)>, ClientError> {
        let request = OffsetFetchRequest {
            group_id: group.into(),
            topics: None,
            require_stable: true,
            ..OffsetFetchRequest::default()
        };
        let check =
            |code| ClientError::check(|| format!("fetching offsets of group {group}"), code);
        self.call_coordinator(group, &request, |response| {
            check(response.error_code)?;
            let mut offsets = Vec::new();
            for topic in &response.topics {
                for partition in &topic.partitions {
                    check(partition.error_code)?;
                    if partition.committed_offset >= 0 {
                        offsets.push((
                            topic.name.to_string(),
                            partition.partition_index,
                            partition.committed_offset,
                        ));
                    }
                }
            }
            Ok(offsets)
        })
        .await
    }

    /// Returns the `host:port` address of a group's coordinator, for requests that have no dedicated method.
    ///
    /// # Errors
    /// Connection errors, and [`ClientError::Rejected`] if the group has no coordinator at the moment.
    pub async fn group_coordinator(&mut self, group: &str) -> Result<String, ClientError> {
        self.locate_coordinator(CoordinatorKey::Group(group)).await
    }

    pub(super) async fn connect_to_coordinator(
        &mut self,
        key: CoordinatorKey<'_>,
    ) -> Result<BrokerConnection<R>, ClientError> {
        let address = self.locate_coordinator(key).await?;
        self.connect_address(&address).await
    }

    async fn locate_coordinator(&mut self, key: CoordinatorKey<'_>) -> Result<String, ClientError> {
        let (key_type, kind, name) = match key {
            CoordinatorKey::Group(group) => (0, "group", group),
            CoordinatorKey::Transaction(id) => (1, "transactional id", id),
        };
        let request = FindCoordinatorRequest {
            key: name.into(),
            key_type,
            ..FindCoordinatorRequest::default()
        };
        let found = self.call_with_failover(&request).await?;
        ClientError::check_outcome(
            || format!("finding the coordinator of {kind} {name}"),
            Some((found.error_code, &found.error_message)),
        )?;
        Ok(coordinator_address(&found))
    }

    /// Repeats a request while the connection or `read` fails with a retriable error.
    pub(super) async fn call_coordinator<'k, Q: Request, T>(
        &mut self,
        key: impl Into<CoordinatorKey<'k>>,
        request: &Q,
        read: impl Fn(Q::Response) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut retry = self.new_retry_state();
        let timeout_ms = self.settings.request_timeout_ms;
        let key = key.into();
        loop {
            let response = async {
                self.connect_to_coordinator(key)
                    .await?
                    .call(request, timeout_ms)
                    .await
            }
            .await;
            match response.and_then(&read) {
                Err(error) if self.back_off_if_retriable(&mut retry, &error).await => {}
                result => return result,
            }
        }
    }
}

/// The coordinator's address as `host:port`.
pub(super) fn coordinator_address(found: &FindCoordinatorResponse) -> String {
    if found.host.contains(':') {
        format!("[{}]:{}", found.host, found.port)
    } else {
        format!("{}:{}", found.host, found.port)
    }
}
