//! Tiered storage and the object store, as specified in `docs/tiered-storage.md`.

mod configuration;
mod failures;
mod replay;
mod replication;

use std::path::PathBuf;

use corelog_harness::broker::{Broker, Options};
use corelog_harness::object_store::files;
use corelog_harness::wait;
use corelog_harness::zones::{TestCluster, leader};
use corelog_steps::tiering::{
    BATCH_RECORDS, EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST_TIERED, Partition,
    SEGMENT_BYTES, START_MS, TOPIC, VALUE_BYTES, alter, base_offset, connect_to_leader,
    default_store, delete_topic, describe, list_offset, objects, overwrite, segments,
    wait_for_counter,
};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use crate::delivery::Fixture;

const SMALL_VOLUME_BYTES: i64 = 8 << 20;
const SMALL_VOLUME: &str = "mkdir -p $0; mount -t tmpfs -o size=8m none $0; \
                            export CORELOG_DISK_LOW_FREE_BYTES=2MiB CORELOG_DISK_FULL_FREE_BYTES=1MiB";

/// Extends `arguments` so that garbage is deleted within seconds.
fn with_sweeps(mut arguments: Vec<String>) -> Vec<String> {
    let settings = ["sweep-interval-ms=1s", "url-ttl-ms=1s", "grace-ms=2s"];
    arguments.extend(settings.map(|setting| format!("--object-{setting}")));
    arguments
}

/// Starts a standalone broker. `setup` is described in [`Options`].
fn start(arguments: Vec<String>, setup: Option<&str>) -> Fixture {
    let options = Options {
        cores: 1,
        is_cluster_member: true,
        arguments: with_sweeps(arguments),
        setup: setup.map(String::from),
        ..Options::default()
    };
    let cluster = TestCluster::standalone(Broker::start(options).unwrap());
    Fixture { cluster }
}

fn read_log(broker: &Broker) -> String {
    std::fs::read_to_string(broker.log_path()).unwrap()
}
