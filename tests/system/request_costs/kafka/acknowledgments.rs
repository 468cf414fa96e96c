//! The cost of acknowledgments. They need acquired records, which a generated request does not have.

use std::time::UNIX_EPOCH;

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_engine::share::ERROR_BYTES_MAX;
use corelog_harness::wait;
use corelog_net::kafka::share_session::UNACKNOWLEDGED_MAX;
use corelog_steps::message;
use corelog_wire::*;
use serde_json::json;

use super::ENTRY_BYTES;
use super::resources::{first_error, longest_id, padded};
use crate::request_costs::{ADMIN, Fixture};

const TOPIC: &str = "jobs";

/// The start timestamp that selects the first record.
const EARLIEST: i64 = -2;

/// One request that acknowledges all acquired records.
#[derive(Clone, Copy, Debug)]
struct Case {
    partition: i32,
    /// Whether the records are acquired with a receipt or in a share session.
    uses_receipt: bool,
    /// Whether the request has an entry for each record or for each range.
    lists_records: bool,
    acknowledge_type: i8,
}

/// Creates a topic in which every record has its own key, so that each has its own delivery state.
fn create_topic(fixture: &Fixture, partitions: i32) -> Uuid {
    let secured = &fixture.secured;
    let settings = json!({ "corelog.order": "key", "corelog.partitioner": "client" });
    let topic = json!({ "name": TOPIC, "partitions": partitions, "settings": settings });
    secured.call(ADMIN, "POST", "/v1/topics", &topic);
    secured.wait_everywhere(ADMIN, &format!("/v1/topics/{TOPIC}"), |_| true);
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for key in 0..UNACKNOWLEDGED_MAX {
        builder
            .append(now_ms, Some(&key.to_be_bytes()), None, &[])
            .unwrap();
    }
    let batch = builder.build().unwrap().freeze();
    for partition in 0..partitions {
        wait::until("the records are published", || {
            let mut kafka = secured.kafka(leader(fixture, partition), &fixture.admin());
            let produced = kafka.produce(TOPIC, partition, batch.clone()).unwrap();
            produced.error_code.is_none()
        });
    }
    let topic = message!(MetadataRequestTopic {
        name: WireString::from(TOPIC)
    });
    let request = message!(MetadataRequest {
        topics: vec![topic]
    });
    let mut kafka = secured.kafka(0, &fixture.admin());
    kafka.request(&request, 12).unwrap().topics[0].topic_id
}

fn leader(fixture: &Fixture, partition: i32) -> usize {
    fixture.secured.leader(ADMIN, TOPIC, partition as usize)
}

impl Case {
    /// Acquires records for a new group from their leader, and checks the cost of their acknowledgment.
    /// A receipt is sent to another broker if there is one.
    fn check(self, fixture: &Fixture, topic_id: Uuid) -> Result<(), String> {
        let secured = &fixture.secured;
        let group = longest_id(&format!("{self:?}"));
        let topics = |batches: Vec<AcknowledgementBatch>| {
            let partition = message!(ShareRequestPartition {
                partition_index: self.partition,
                acknowledgement_batches: batches
            });
            [message!(ShareRequestTopic {
                topic_id: topic_id,
                partitions: [partition]
            })]
        };
        let fetch = message!(ShareFetchRequest {
            group_id: group.as_str(),
            member_id: "member",
            max_wait_ms: 1_000,
            max_records: UNACKNOWLEDGED_MAX as i32,
            topics: topics(Vec::new()),
            lease_ms: 600_000,
            use_receipts: self.uses_receipt,
            start_timestamp: EARLIEST
        });
        let acquire = || {
            wait::for_value("acquired records", || {
                let mut kafka = secured.kafka(leader(fixture, self.partition), &fixture.admin());
                let mut response = kafka.request(&fetch, 2).unwrap();
                let fetched = response.responses.pop()?.partitions.pop()?;
                (!fetched.acquired_records.is_empty()).then_some((kafka, fetched))
            })
        };
        let (mut kafka, fetched) = acquire();
        let mut batches = self.batches(&fetched);
        // One fetch acquires too few records to show what the copies of an error text cost.
        while self.has_error_text() && !self.lists_records && records(&batches) < 12_000 {
            batches.extend(self.batches(&acquire().1));
        }
        // The limits on acquired records bound their state.
        let charged_bytes = 2 * ENTRY_BYTES * records(&batches);
        if self.uses_receipt {
            let broker = (leader(fixture, self.partition) + 1) % secured.running().count();
            kafka = secured.kafka(broker, &fixture.admin());
        }

        let request = message!(ShareAcknowledgeRequest {
            group_id: group,
            member_id: "member",
            share_session_epoch: 1,
            is_renew_ack: self.acknowledge_type == AcknowledgementBatch::RENEW,
            topics: topics(batches),
            use_receipts: self.uses_receipt
        });
        kafka.set_read_timeout(wait::TIMEOUT).unwrap();
        let (response, cost) = fixture.measure(|| kafka.request(&request, 2).unwrap());
        if let Some(error) = first_error(&response, ErrorCode::NONE) {
            return Err(error);
        }
        let codes = &response.responses[0].partitions[0].batch_error_codes;
        assert!(codes.iter().all(|code| code.is_none()), "{self:?}");
        cost.check_charged(request.encode(2).unwrap().bytes_len(), charged_bytes)
    }

    fn has_error_text(self) -> bool {
        self.uses_receipt && self.acknowledge_type == AcknowledgementBatch::RELEASE
    }

    fn batches(self, fetched: &ShareFetchPartitionData) -> Vec<AcknowledgementBatch> {
        let mut template = message!(AcknowledgementBatch {
            acknowledge_types: [self.acknowledge_type],
            receipt: fetched.receipt.clone()
        });
        if self.has_error_text() {
            template.error = padded("", ERROR_BYTES_MAX).into();
            template.delay_ms = 600_000;
        }
        let batch = |first_offset, last_offset| AcknowledgementBatch {
            first_offset,
            last_offset,
            ..template.clone()
        };
        let ranges = &fetched.acquired_records;
        let first = ranges[0].first_offset;
        let last = ranges[ranges.len() - 1].last_offset;
        if self.lists_records {
            Vec::from_iter((first..=last).map(|offset| batch(offset, offset)))
        } else {
            vec![batch(first, last)]
        }
    }
}

fn records(batches: &[AcknowledgementBatch]) -> u64 {
    let counts = batches
        .iter()
        .map(|batch| batch.last_offset.abs_diff(batch.first_offset) + 1);
    counts.sum()
}

fn check_all(fixture: &Fixture, topic_id: Uuid, cases: impl IntoIterator<Item = Case>) {
    let failures = Vec::from_iter(cases.into_iter().filter_map(|case| {
        let failure = case.check(fixture, topic_id).err()?;
        Some(format!("{case:?}: {failure}"))
    }));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Checks receipts that reach the leader through another broker, with each of three brokers in each role.
pub fn check_forwarded(fixture: &Fixture) {
    let cases = (0..3).map(|partition| Case {
        partition,
        uses_receipt: true,
        lists_records: true,
        acknowledge_type: AcknowledgementBatch::ACCEPT,
    });
    check_all(fixture, create_topic(fixture, 3), cases);
}

#[test]
fn acknowledgments_cost_what_they_send_or_have_acquired() {
    let fixture = &Fixture::start();
    let mut cases = Vec::new();
    // A release comes last, because the broker goes on to copy its records after the response.
    for acknowledge_type in [
        AcknowledgementBatch::ACCEPT,
        AcknowledgementBatch::RENEW,
        AcknowledgementBatch::RELEASE,
    ] {
        for lists_records in [true, false] {
            cases.extend([false, true].map(|uses_receipt| Case {
                partition: 0,
                uses_receipt,
                lists_records,
                acknowledge_type,
            }));
        }
    }
    check_all(fixture, create_topic(fixture, 1), cases);
}
