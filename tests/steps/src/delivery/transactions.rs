//! Topics with committed and aborted transactions.

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_wire::*;
use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::deployment::Deployment;
use crate::message;

/// Publishes pairs of key and value to partition 0 in one transaction, and ends it. The cluster has one broker.
pub fn transact(
    fixture: &Fixture<impl Deployment>,
    topic: &str,
    records: &[(&str, &str)],
    committed: bool,
) {
    begin(fixture, topic, records)(committed);
}

/// Like [`transact`], but leaves the transaction open. The result commits it, or aborts it if its argument is `false`.
pub fn begin<D: Deployment>(
    fixture: &Fixture<D>,
    topic: &str,
    records: &[(&str, &str)],
) -> impl FnOnce(bool) + use<D> {
    let mut kafka = Connection::open(&fixture.cluster.addresses()[0]).unwrap();
    let request = message!(InitProducerIdRequest {
        transactional_id: Some(topic.into()),
        transaction_timeout_ms: 600_000
    });
    let InitProducerIdResponse {
        producer_id,
        producer_epoch,
        ..
    } = wait::for_value("the producer has an id", || {
        Some(kafka.request(&request, 4).unwrap()).filter(|response| response.error_code.is_none())
    });
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence: 0,
        transactional: true,
        ..BatchOptions::default()
    });
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    for (key, value) in records {
        builder
            .append(now_ms, Some(key.as_bytes()), Some(value.as_bytes()), &[])
            .unwrap();
    }
    let partition = message!(PartitionProduceData {
        records: builder.build().unwrap().freeze()
    });
    let request = ProduceRequest {
        transactional_id: Some(topic.into()),
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![message!(TopicProduceData {
            name: topic,
            partition_data: [partition]
        })],
    };
    wait::until("the batch is stored", || {
        kafka.request(&request, 12).unwrap().responses[0].partition_responses[0]
            .error_code
            .is_none()
    });
    let id = topic.to_owned();
    move |committed| {
        let request = EndTxnRequest {
            transactional_id: id.as_str().into(),
            producer_id,
            producer_epoch,
            committed,
        };
        wait::until("the transaction ends", || {
            kafka.request(&request, 5).unwrap().error_code.is_none()
        });
    }
}

/// Creates a topic whose visible values under `read_committed` are `b1`, `a2` and `d1`, at the offsets 1, 6 and 10.
/// Only the last transaction, which is aborted, and `d1` may not be compacted yet.
pub fn create_sparse_topic(fixture: &Fixture<impl Deployment>, topic: &str) {
    let settings =
        json!({ "cleanup.policy": "compact", "segment.ms": "100", "max.compaction.lag.ms": "100" });
    fixture.create_topic(topic, 1, settings);
    transact(fixture, topic, &[("a", "a1"), ("b", "b1")], true);
    transact(fixture, topic, &[("b", "aborted"), ("c", "aborted")], false);
    transact(fixture, topic, &[("a", "a2")], true);
    let first = format!("/v1/topics/{topic}/partitions/0/messages/0");
    wait::until("a1 is compacted", || {
        fixture.request("GET", &first, &Value::Null).1["payload"] != "a1"
    });
    let settings = json!({ "settings": { "max.compaction.lag.ms": "3600000", "min.compaction.lag.ms": "3600000" } });
    fixture.call("PATCH", &format!("/v1/topics/{topic}"), &settings);
    transact(fixture, topic, &[("d", "aborted")], false);
    transact(fixture, topic, &[("d", "d1")], true);
}
