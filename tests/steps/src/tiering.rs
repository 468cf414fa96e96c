//! A tiered partition with known records, and its objects.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, batches, decompress, records};
use corelog_harness::kafka::Connection;
use corelog_harness::object_store::files;
use corelog_harness::wait;
use corelog_harness::zones::leader;
use corelog_wire::{ErrorCode, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::deployment::{Deployment, TestBroker};

pub const TOPIC: &str = "events";
pub const BATCH_RECORDS: i64 = 10;
pub const VALUE_BYTES: usize = 2_000;
pub const SEGMENT_BYTES: u64 = 128 << 10;

/// The timestamp of the record at offset 0. Each later record is one millisecond younger.
pub const START_MS: i64 = 1_700_000_000_000;

/// The special timestamps of ListOffsets.
pub const EARLIEST: i64 = -2;
pub const EARLIEST_LOCAL: i64 = -4;
pub const LATEST_TIERED: i64 = -5;
pub const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Returns the files below `directory` that have this extension.
pub fn objects(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut paths = files(directory);
    paths.retain(|path| path.extension().is_some_and(|actual| actual == extension));
    paths
}

pub fn overwrite(path: &Path, position: u64, byte: u8) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&[byte], position).unwrap();
    file.sync_all().unwrap();
}

/// Partition 0 of [`TOPIC`], whose records are derived from their offsets and from `tag`.
pub struct Partition {
    pub tag: &'static str,
    /// The offset of the next record.
    pub end: i64,
}

impl Partition {
    /// Creates the topic. It deletes each local segment as soon as that is uploaded.
    pub fn create(fixture: &Fixture<impl Deployment>, tag: &'static str) -> Self {
        let settings = json!({
            "remote.storage.enable": "true",
            "local.retention.bytes": "0",
            "segment.bytes": SEGMENT_BYTES.to_string(),
        });
        fixture.create_topic(TOPIC, 1, settings);
        Self { tag, end: 0 }
    }

    pub fn value(&self, offset: i64) -> String {
        let start = format!("{} {offset} ", self.tag);
        start.clone() + &"x".repeat(VALUE_BYTES - start.len())
    }

    fn next_batch(&self) -> Bytes {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for offset in self.end..self.end + BATCH_RECORDS {
            let value = self.value(offset);
            let appended =
                builder.append(START_MS + offset, Some(b"key"), Some(value.as_bytes()), &[]);
            appended.unwrap();
        }
        builder.build().unwrap().freeze()
    }

    /// Publishes one batch, and returns whether it was accepted.
    pub fn try_append(&mut self, kafka: &mut Connection) -> bool {
        let response = kafka.produce(TOPIC, 0, self.next_batch()).unwrap();
        if response.error_code == ErrorCode::NONE {
            assert_eq!(response.base_offset, self.end);
            self.end += BATCH_RECORDS;
        }
        response.error_code == ErrorCode::NONE
    }

    /// Publishes `count` records, and retries rejected batches.
    pub fn append(&mut self, fixture: &Fixture<impl Deployment>, count: i64) {
        let mut kafka = connect_to_leader(fixture);
        for _ in 0..count / BATCH_RECORDS {
            wait::until("a publish succeeds", || self.try_append(&mut kafka));
        }
    }

    /// Fetches once and checks the records. Returns the next offset to read.
    pub fn try_read(&self, kafka: &mut Connection, mut next: i64) -> Result<i64, ErrorCode> {
        let response = kafka.fetch(TOPIC, 0, next).unwrap();
        if response.error_code != ErrorCode::NONE {
            return Err(response.error_code);
        }
        let start = next;
        for batch in batches(response.records.to_bytes()) {
            let (header, bytes) = batch.unwrap();
            for record in records(&header, decompress(&bytes, 1 << 20).unwrap()) {
                let record = record.unwrap();
                let offset = header.base_offset + i64::from(record.offset_delta);
                if offset >= start {
                    assert_eq!(offset, next);
                    assert!(
                        record.value.unwrap() == self.value(offset),
                        "offset {offset}"
                    );
                    next += 1;
                }
            }
        }
        Ok(next)
    }

    /// Reads and checks at least these offsets, and retries failed fetches.
    pub fn read(&self, fixture: &Fixture<impl Deployment>, offsets: Range<i64>) {
        let mut kafka = connect_to_leader(fixture);
        let mut next = offsets.start;
        while next < offsets.end {
            next = wait::for_value(&format!("offset {next} is readable"), || {
                let result = self.try_read(&mut kafka, next);
                assert_ne!(result, Err(ErrorCode::OFFSET_OUT_OF_RANGE), "offset {next}");
                result.ok().filter(|reached| *reached > next)
            });
        }
    }

    /// Checks that a search compares every record, and finds a range of timestamps.
    pub fn search(&self, fixture: &Fixture<impl Deployment>) {
        let offsets = |filter: Value| {
            let (found, _) = fixture.search(TOPIC, json!({ "filter": filter }));
            Vec::from_iter(
                found
                    .iter()
                    .map(|message| message["offset"].as_i64().unwrap()),
            )
        };
        let every_hundredth = Vec::from_iter((99..self.end).step_by(100));
        assert_eq!(offsets(json!({ "text": "99 " })), every_hundredth);
        let range = json!({ "from_ms": START_MS + 333, "to_ms": START_MS + 335 });
        assert_eq!(offsets(range), [333, 334]);
    }

    /// Waits until at most the last segment is local, and returns the local log start offset.
    pub fn wait_until_tiered(&self, fixture: &Fixture<impl Deployment>) -> i64 {
        let segment_records = SEGMENT_BYTES as i64 / VALUE_BYTES as i64;
        let local_start = |state: &Value| state["remote"]["local_start_offset"].as_i64();
        wait::for_state(
            || describe(fixture),
            |state| {
                local_start(state)
                    .is_some_and(|offset| offset > 0 && offset >= self.end - segment_records)
            },
        );
        local_start(&describe(fixture)).unwrap()
    }
}

/// The state of the partition according to the HTTP API.
pub fn describe(fixture: &Fixture<impl Deployment>) -> Value {
    fixture.get(&format!("/v1/topics/{TOPIC}"))["partition_states"][0].take()
}

pub fn alter(fixture: &Fixture<impl Deployment>, settings: Value) {
    let path = format!("/v1/topics/{TOPIC}");
    fixture.call("PATCH", &path, &json!({ "settings": settings }));
}

pub fn delete_topic(fixture: &Fixture<impl Deployment>) {
    fixture.call("DELETE", &format!("/v1/topics/{TOPIC}"), &Value::Null);
}

pub fn connect_to_leader(fixture: &Fixture<impl Deployment>) -> Connection {
    wait::for_value("the leader is reachable", || {
        Connection::open(&leader(&fixture.cluster.addresses(), TOPIC, 0)?).ok()
    })
}

pub fn list_offset(fixture: &Fixture<impl Deployment>, timestamp: i64) -> i64 {
    let request = ListOffsetsRequest {
        topics: vec![ListOffsetsTopic {
            name: TOPIC.into(),
            partitions: vec![ListOffsetsPartition {
                timestamp,
                current_leader_epoch: -1,
                ..ListOffsetsPartition::default()
            }],
        }],
        ..ListOffsetsRequest::default()
    };
    wait::for_value("ListOffsets succeeds", || {
        let mut response = connect_to_leader(fixture).request(&request, 11).unwrap();
        let found = response.topics.remove(0).partitions.remove(0);
        (found.error_code == ErrorCode::NONE).then_some(found.offset)
    })
}

pub fn wait_for_counter(broker: &impl TestBroker, name: &str) {
    wait::until(name, || broker.counter(name).unwrap() > 0);
}

pub fn default_store(fixture: &Fixture<impl Deployment>) -> PathBuf {
    fixture.broker().data_directory().join("objects")
}

/// The first offset in an object's name.
pub fn base_offset(path: &Path) -> i64 {
    let name = path.file_name().unwrap().to_str().unwrap();
    name[..20].parse().unwrap()
}

/// The local segments of the partition on one broker, oldest first.
pub fn segments(fixture: &Fixture<impl Deployment>, index: usize) -> Vec<PathBuf> {
    let topic = fixture.get(&format!("/v1/topics/{TOPIC}"));
    let topics = fixture.cluster.brokers()[index]
        .data_directory()
        .join("topics");
    objects(&topics.join(topic["id"].as_str().unwrap()), "log")
}
