//! What admins ask, and the codes that they hear.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_tests::clients::{Client, Load};
use corelog_tests::kafka;
use corelog_tests::wait;
use corelog_tests::zones::leader;
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use super::asked::Asked;
use super::stand::Stand;

const OFFSET_OUT_OF_RANGE: i64 = 1;
const UNKNOWN_TOPIC: i64 = 3;
const MESSAGE_TOO_LARGE: i64 = 10;
const INVALID_TOPIC: i64 = 17;
const TOPIC_EXISTS: i64 = 36;
const INVALID_PARTITIONS: i64 = 37;
const INVALID_CONFIG: i64 = 40;
/// A topic of two partitions; one is empty, and the other has records of these times.
pub const TIMED: &str = "timed";
const TIMES_MS: [i64; 3] = [1_000_000, 2_000_000, 3_000_000];

pub fn publish_at_their_times(stand: &Stand) {
    let addresses: Vec<String> = stand.brokers.split(',').map(str::to_owned).collect();
    for time_ms in TIMES_MS {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let (key, value) = (Some(&b"k"[..]), Some(&b"v"[..]));
        builder.append(time_ms, key, value, &[]).unwrap();
        let batch: Bytes = builder.build().unwrap().freeze();
        let deadline = Instant::now() + wait::TIMEOUT;
        loop {
            let address = leader(&addresses, TIMED, 0).unwrap();
            let mut connection = kafka::Connection::open(&address).unwrap();
            let answer = connection.produce(TIMED, 0, batch.clone()).unwrap();
            if answer.error_code == ErrorCode::NONE {
                break;
            }
            // Leaders of a new topic may still be shared out, and not every broker has heard of it.
            let code = answer.error_code;
            assert!(code.is_retriable(), "{code}");
            assert!(Instant::now() < deadline);
            thread::sleep(Duration::from_millis(50));
        }
    }
}

pub fn admins_hear_what_they_expect(client: &Client, stand: &Stand) {
    let brokers = &stand.brokers;
    let mut asked = Asked::new(client, stand);
    for (time_ms, offset) in [(0, 0), (1_000_001, 1), (3_000_000, 2)] {
        let call = format!("offsets {TIMED} {time_ms}");
        asked.expect(&call, Ok(json!([offset, null])));
    }
    let call = format!("offsets {TIMED} 3000001");
    asked.expect(&call, Ok(json!([null, null])));
    let mut consumer = client.consume_from(brokers, TIMED, 1_000_001);
    consumer.wait_read(2);
    let offsets: Vec<i64> = consumer.end().iter().map(|one| one.offset).collect();
    assert_eq!(offsets, [1, 2], "{}", client.name);
    if client.has("create") {
        ask_for_topics(client, brokers, &mut asked);
    }
    asked.end();
}

fn ask_for_topics(client: &Client, brokers: &str, asked: &mut Asked) {
    let topic = format!("made-{}", client.name);
    let done = || Ok(Value::Null);
    let mut expect = |call: &str, expected| asked.expect(&call.replace("NAME", &topic), expected);
    expect("create NAME 1 retention.ms=86400000", done());
    expect("config NAME retention.ms", Ok(json!("86400000")));
    expect("create NAME 1", Err(TOPIC_EXISTS));
    expect("create a/b 1", Err(INVALID_TOPIC));
    expect("create NAME-other 1 retention.ms=long", Err(INVALID_CONFIG));
    expect("create NAME-other 1 no.such=1", Err(INVALID_CONFIG));

    expect("configure NAME retention.ms=90000000", done());
    expect("config NAME retention.ms", Ok(json!("90000000")));
    expect("configure NAME retention.ms=long", Err(INVALID_CONFIG));
    expect("configure NAME no.such=1", Err(INVALID_CONFIG));
    expect("configure NAME max.message.bytes=400000", done());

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
    consumer.wait_read(60);
    let first = consumer.end().iter().map(|one| one.offset).min();
    assert_eq!(first, Some(40), "{}", client.name);

    expect("add-partitions NAME 3", done());
    expect("add-partitions NAME 3", Err(INVALID_PARTITIONS));
    expect("add-partitions NAME 2", Err(INVALID_PARTITIONS));
    expect("offsets NAME 0", Ok(json!([40, null, null])));

    expect("publish NAME 500000", Err(MESSAGE_TOO_LARGE));
    expect("publish NAME 300000", done());

    expect("delete NAME", done());
    expect("delete NAME", Err(UNKNOWN_TOPIC));
}
