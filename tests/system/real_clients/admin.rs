//! Admin operations and their expected results and error codes.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::clients::{Client, Load};
use corelog_harness::kafka;
use corelog_harness::wait;
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use super::admin_checker::AdminChecker;
use super::cluster::ClusterFixture;

const OFFSET_OUT_OF_RANGE: i64 = 1;
const UNKNOWN_TOPIC: i64 = 3;
const MESSAGE_TOO_LARGE: i64 = 10;
const INVALID_TOPIC: i64 = 17;
const TOPIC_EXISTS: i64 = 36;
const INVALID_PARTITIONS: i64 = 37;
const INVALID_CONFIG: i64 = 40;
/// A topic with two partitions. One is empty, and the other has a record at each of
/// `TIMESTAMPS_MS`.
pub const TIMESTAMP_TOPIC: &str = "timed";
const TIMESTAMPS_MS: [i64; 3] = [1_000_000, 2_000_000, 3_000_000];

pub fn publish_timestamped_records(cluster: &ClusterFixture) {
    let addresses: Vec<String> = cluster
        .bootstrap_servers
        .split(',')
        .map(str::to_owned)
        .collect();
    for time_ms in TIMESTAMPS_MS {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let key = Some(&b"k"[..]);
        let value = Some(&b"v"[..]);
        builder.append(time_ms, key, value, &[]).unwrap();
        let batch: Bytes = builder.build().unwrap().freeze();
        let deadline = Instant::now() + wait::TIMEOUT;
        loop {
            let address = crate::wait_for_leader(&addresses, TIMESTAMP_TOPIC, 0);
            let mut connection = kafka::Connection::open(&address).unwrap();
            let response = connection
                .produce(TIMESTAMP_TOPIC, 0, batch.clone())
                .unwrap();
            if response.error_code == ErrorCode::NONE {
                break;
            }
            // The leaders of a new topic may still be moving, and some brokers may have stale
            // metadata.
            let code = response.error_code;
            assert!(code.is_retriable(), "{code}");
            assert!(Instant::now() < deadline);
            thread::sleep(Duration::from_millis(50));
        }
    }
}

pub fn check_admin_operations(client: &Client, cluster: &ClusterFixture) {
    let brokers = &cluster.bootstrap_servers;
    let mut admin = AdminChecker::new(client, cluster);
    for (time_ms, offset) in [(0, 0), (1_000_001, 1), (3_000_000, 2)] {
        let call = format!("offsets {TIMESTAMP_TOPIC} {time_ms}");
        admin.expect(&call, Ok(json!([offset, null])));
    }
    let call = format!("offsets {TIMESTAMP_TOPIC} 3000001");
    admin.expect(&call, Ok(json!([null, null])));
    let mut consumer = client.consume_from(brokers, TIMESTAMP_TOPIC, 1_000_001);
    consumer.wait_for_records(2);
    let offsets: Vec<i64> = consumer
        .close()
        .iter()
        .map(|record| record.offset)
        .collect();
    assert_eq!(offsets, [1, 2], "{}", client.name);
    if client.supports("create") {
        check_topic_operations(client, brokers, &mut admin);
    }
    admin.close();
}

fn check_topic_operations(client: &Client, brokers: &str, admin: &mut AdminChecker) {
    let topic = format!("made-{}", client.name);
    let success = || Ok(Value::Null);
    let mut expect = |call: &str, expected| admin.expect(&call.replace("NAME", &topic), expected);
    expect("create NAME 1 retention.ms=86400000", success());
    expect("config NAME retention.ms", Ok(json!("86400000")));
    expect("create NAME 1", Err(TOPIC_EXISTS));
    expect("create a/b 1", Err(INVALID_TOPIC));
    expect("create NAME-other 1 retention.ms=long", Err(INVALID_CONFIG));
    expect("create NAME-other 1 no.such=1", Err(INVALID_CONFIG));

    expect("configure NAME retention.ms=90000000", success());
    expect("config NAME retention.ms", Ok(json!("90000000")));
    expect("configure NAME retention.ms=long", Err(INVALID_CONFIG));
    expect("configure NAME no.such=1", Err(INVALID_CONFIG));
    expect("configure NAME max.message.bytes=400000", success());

    let load = Load {
        topic: &topic,
        prefix: client.name,
        codecs: &["none"],
        count: 99,
        pause_ms: 0,
    };
    client.produce(brokers, &load);
    expect("delete-records NAME 0 40", Ok(json!(40)));
    expect("delete-records NAME 0 101", Err(OFFSET_OUT_OF_RANGE));
    expect("offsets NAME 0", Ok(json!([40])));
    let mut consumer = client.consume(brokers, &topic, None);
    consumer.wait_for_records(60);
    let first = consumer.close().iter().map(|record| record.offset).min();
    assert_eq!(first, Some(40), "{}", client.name);

    expect("add-partitions NAME 3", success());
    expect("add-partitions NAME 3", Err(INVALID_PARTITIONS));
    expect("add-partitions NAME 2", Err(INVALID_PARTITIONS));
    expect("offsets NAME 0", Ok(json!([40, null, null])));

    expect("publish NAME 500000", Err(MESSAGE_TOO_LARGE));
    expect("publish NAME 300000", success());

    expect("delete NAME", success());
    expect("delete NAME", Err(UNKNOWN_TOPIC));
}
