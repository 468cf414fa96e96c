//! The cost of reading a backlog that is not in the cache.

use corelog_harness::wait;
use serde_json::{Value, json};

use crate::delivery::Fixture;

#[test]
fn small_fetches_read_each_batch_once() {
    const PARTITIONS: u64 = 4;
    const MESSAGES: usize = 1_000;
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", PARTITIONS as usize, json!({}));
    for partition in 0..PARTITIONS {
        let message = json!({ "partition": partition, "payload": "x".repeat(100) });
        fixture.publish_json("t", json!(vec![message; MESSAGES]));
    }
    for (path, mut body) in [
        ("/v1/groups/g/messages:fetch", json!({ "topic": "t" })),
        ("/v1/topics/t/messages:read", json!({})),
    ] {
        fixture.cluster.brokers[0].restart();
        wait::until("all partitions have a leader", || {
            let (_, topic) = fixture.request("GET", "/v1/topics/t", &Value::Null);
            let state = |index| &topic["partition_states"][index as usize];
            (0..PARTITIONS).all(|index| state(index)["high_watermark"] == MESSAGES)
        });
        let reads = || {
            fixture
                .broker()
                .counter("corelog_disk_reads_total")
                .unwrap()
        };
        let before = reads();
        let start = |partition| json!({ "partition": partition, "offset": 0 });
        body["positions"] = (0..PARTITIONS).map(start).collect();
        body["max_messages"] = json!(50);
        let mut received = 0;
        while received < PARTITIONS as usize * MESSAGES {
            let page = fixture.call("POST", path, &body);
            let count = page["messages"].as_array().unwrap().len();
            assert!(count > 0, "{page}");
            received += count;
            let next =
                |end: &Value| json!({ "partition": end["partition"], "offset": end["offset"] });
            let offsets = page["next_offsets"].as_array().unwrap();
            body["positions"] = offsets.iter().map(next).collect();
        }
        // The first read of a batch can be too small, and then finds out its size.
        let count = reads() - before;
        assert!((PARTITIONS..=3 * PARTITIONS).contains(&count), "{count}");
    }
}
