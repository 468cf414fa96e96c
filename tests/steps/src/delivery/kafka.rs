//! A member of a share group on the Kafka wire.

use corelog_harness::{kafka, wait};
use corelog_wire::*;

use crate::message;
use crate::security::batch;

pub const ACCEPT: i8 = AcknowledgementBatch::ACCEPT;
pub const RELEASE: i8 = AcknowledgementBatch::RELEASE;

/// All members use this id, so that only their connections distinguish them.
pub const MEMBER_ID: &str = "bWVtYmVyLW9mLXRoZS10ZQ";

/// A member of the share group `name`, which reads partition 0 of the topic `name`.
pub struct Member {
    pub connection: kafka::Connection,
    pub name: &'static str,
    pub topic_id: Uuid,
    /// The epoch of the next request in the session.
    pub epoch: i32,
}

pub fn range(first: i64, last: i64, types: &[i8]) -> AcknowledgementBatch {
    message!(AcknowledgementBatch {
        first_offset: first,
        last_offset: last,
        acknowledge_types: types
    })
}

pub fn partition(mut response: ShareFetchResponse) -> ShareFetchPartitionData {
    assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
    response
        .responses
        .pop()
        .and_then(|mut topic| topic.partitions.pop())
        .unwrap_or_default()
}

/// The offset and the delivery count of each acquired record.
pub fn acquired(data: &ShareFetchPartitionData) -> Vec<(i64, i16)> {
    let ranges = data.acquired_records.iter();
    ranges
        .flat_map(|range| {
            (range.first_offset..=range.last_offset).map(|offset| (offset, range.delivery_count))
        })
        .collect()
}

impl Member {
    pub fn new(mut connection: kafka::Connection, name: &'static str) -> Self {
        let topic = message!(MetadataRequestTopic {
            name: WireString::from(name)
        });
        let request = message!(MetadataRequest {
            topics: vec![topic],
            allow_auto_topic_creation: false
        });
        let topic_id = wait::for_value("the topic exists", || {
            Some(connection.request(&request, 12).unwrap().topics[0].topic_id)
                .filter(|id| *id != Uuid::ZERO)
        });
        Self {
            connection,
            name,
            topic_id,
            epoch: 0,
        }
    }

    pub fn call<R: Request>(&mut self, request: &R) -> R::Response {
        self.connection
            .request(request, R::API.versions().max)
            .unwrap()
    }

    pub fn publish(&mut self, records: usize) {
        wait::until("the records are stored", || {
            self.connection
                .produce(self.name, 0, batch(records, 1_000))
                .unwrap()
                .error_code
                .is_none()
        });
    }

    pub fn topics(&self, batches: &[AcknowledgementBatch]) -> Vec<ShareRequestTopic> {
        let partition = message!(ShareRequestPartition {
            acknowledgement_batches: batches
        });
        vec![message!(ShareRequestTopic {
            topic_id: self.topic_id,
            partitions: [partition]
        })]
    }

    pub fn fetch_request(
        &self,
        records: i32,
        batches: &[AcknowledgementBatch],
    ) -> ShareFetchRequest {
        ShareFetchRequest {
            group_id: self.name.into(),
            member_id: MEMBER_ID.into(),
            share_session_epoch: self.epoch,
            max_wait_ms: 200,
            min_bytes: 1,
            max_records: records,
            batch_size: records,
            share_acquire_mode: 1,
            topics: self.topics(batches),
            start_timestamp: -2,
            ..Default::default()
        }
    }

    pub fn fetch(&mut self, records: i32, batches: &[AcknowledgementBatch]) -> ShareFetchResponse {
        let response = self.call(&self.fetch_request(records, batches));
        self.epoch += i32::from(response.error_code.is_none());
        response
    }

    /// Fetches until `count` records are acquired.
    pub fn acquire(&mut self, count: usize) -> Vec<(i64, i16)> {
        let mut records = Vec::new();
        wait::until("the records are acquired", || {
            records.extend(acquired(&partition(
                self.fetch((count - records.len()) as i32, &[]),
            )));
            records.len() >= count
        });
        records.sort_unstable();
        records
    }

    /// Returns the error of the request, or else of the partition.
    pub fn acknowledge(&mut self, batches: &[AcknowledgementBatch]) -> ErrorCode {
        let response = self.call(&ShareAcknowledgeRequest {
            group_id: self.name.into(),
            member_id: MEMBER_ID.into(),
            share_session_epoch: self.epoch,
            is_renew_ack: batches
                .iter()
                .any(|batch| batch.acknowledge_types == [AcknowledgementBatch::RENEW]),
            topics: self.topics(batches),
            ..Default::default()
        });
        if !response.error_code.is_none() {
            return response.error_code;
        }
        self.epoch += 1;
        response.responses[0].partitions[0].error_code
    }

    /// Sets the start offset, and returns the error of the group or else of the partition.
    pub fn reset(&mut self, offset: i64) -> ErrorCode {
        let partition = message!(AlterShareOffsetsPartition {
            start_offset: offset
        });
        let topic = message!(AlterShareOffsetsTopic {
            topic_name: self.name,
            partitions: [partition]
        });
        let response = self.call(&message!(AlterShareGroupOffsetsRequest {
            group_id: self.name,
            topics: [topic]
        }));
        match response.error_code {
            ErrorCode::NONE => response.responses[0].partitions[0].error_code,
            error => error,
        }
    }

    /// The start offset and the lag, if the group has any.
    pub fn position(&mut self) -> Option<(i64, i64)> {
        let group = message!(DescribeShareOffsetsGroup {
            group_id: self.name
        });
        let response = self.call(&message!(DescribeShareGroupOffsetsRequest {
            groups: [group]
        }));
        let partition = response.groups[0].topics.first()?.partitions.first()?;
        Some((partition.start_offset, partition.lag))
    }

    /// Sends a heartbeat, and retries it while the coordinator is unavailable.
    pub fn heartbeat(&mut self, epoch: i32) -> ShareGroupHeartbeatResponse {
        let request = message!(ShareGroupHeartbeatRequest {
            group_id: self.name,
            member_id: MEMBER_ID,
            member_epoch: epoch,
            subscribed_topic_names: vec![WireString::from(self.name)]
        });
        wait::for_value("the coordinator responds", || {
            self.call(&message!(FindCoordinatorRequest {
                coordinator_keys: [request.group_id.clone()]
            }));
            Some(self.call(&request)).filter(|response| !response.error_code.is_retriable())
        })
    }

    /// Joins the group and waits for the partition.
    pub fn join(&mut self) {
        let mut epoch = 0;
        wait::until("the partition is assigned", || {
            let response = self.heartbeat(epoch);
            assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
            epoch = response.member_epoch;
            response.assignment.is_some_and(|assignment| {
                assignment
                    .topic_partitions
                    .iter()
                    .any(|topic| topic.partitions == [0])
            })
        });
    }
}
