//! Faults that a broker finds in itself, in `/v1/attention` and in the health of the cluster.

use std::path::Path;
use std::time::Duration;

use corelog_harness::wait;
use serde_json::{Value, json};

use crate::delivery::Fixture;

/// Stores records in several segments, and damages one in the first segment of the broker at `index`.
fn store_corrupt_record(fixture: &mut Fixture, index: usize) {
    fixture.create_topic("orders", 1, json!({ "segment.bytes": "1048576" }));
    for number in 0..30 {
        let payload = format!("record-{number:02}-{}", "x".repeat(60_000));
        fixture.publish("orders", &[("k", &payload)]);
    }
    let id = fixture.get("/v1/topics/orders")["id"].take();
    fixture.cluster.wait_fully_replicated();
    let broker = &mut fixture.cluster.brokers[index];
    // This empties the cache and the journal.
    broker.restart();
    let directory = format!("topics/{}/0", id.as_str().unwrap());
    damage(&broker.data_directory().join(directory), b"record-05-");
    fixture.cluster.wait_fully_replicated();
}

fn damage(directory: &Path, text: &[u8]) {
    let files = std::fs::read_dir(directory).unwrap();
    let find = |path: std::path::PathBuf| {
        let bytes = std::fs::read(&path).ok()?;
        let position = bytes.windows(text.len()).position(|part| part == text)?;
        Some((path, position as u64))
    };
    let (path, position) = files
        .map(|file| file.unwrap().path())
        .find_map(find)
        .unwrap();
    let file = std::fs::File::options().write(true).open(path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"R", position).unwrap();
    file.sync_all().unwrap();
}

/// The severity and the problem of each finding of this kind.
fn findings(list: &Value, kind: &str) -> Vec<String> {
    let all = list["findings"].as_array().unwrap().iter();
    let describe = |finding: &Value| {
        let [severity, problem] =
            ["severity", "problem"].map(|name| finding[name].as_str().unwrap());
        format!("{severity}: {problem}")
    };
    all.filter(|finding| finding["kind"] == kind)
        .map(describe)
        .collect()
}

/// Moves the clock from sample to sample until `list` has the alert, and returns its finding.
fn await_alert(clock: corelog_fixture::Clock, name: &str, list: impl Fn() -> Value) -> String {
    wait::for_value(name, || {
        clock.advance(Duration::from_secs(10));
        let mut alerts = findings(&list(), "alert").into_iter();
        alerts.find(|alert| alert.contains(name))
    })
}

const DAMAGED: &str = "/v1/topics/orders/partitions/0/messages/5";

#[test]
fn corrupt_partition_is_named_until_its_records_are_given_up() {
    let mut fixture = Fixture::standalone();
    store_corrupt_record(&mut fixture, 0);
    let mut kafka = fixture.broker().kafka().unwrap();
    wait::until("the read fails", || {
        let read = kafka.fetch("orders", 0, 5).unwrap();
        read.error_code == corelog_wire::ErrorCode::KAFKA_STORAGE_ERROR
    });
    let health = || fixture.get("/v1/cluster/health");
    wait::for_state(health, |health| health["status"] == "degraded");
    let problem =
        "with corrupt records that cannot be read, and no other replica: orders-0 (broker 1)";
    let listed = findings(&fixture.get("/v1/attention"), "health");
    assert!(
        matches!(&listed[..], [only] if only.starts_with("critical") && only.ends_with(problem)),
        "{listed:?}"
    );
    await_alert(fixture.cluster.clock, "CorelogScrubErrors", || {
        fixture.get("/v1/attention")
    });

    let before = json!({ "offsets": [{ "partition": 0, "offset": 29 }] });
    fixture.post("/v1/topics/orders/messages:delete", before);
    (fixture.cluster.clock)
        .advance_until("the segment is deleted", || health()["status"] == "healthy");
}

#[test]
fn alert_of_one_broker_is_listed_by_the_others() {
    let mut fixture = Fixture::zones();
    store_corrupt_record(&mut fixture, 2);
    fixture.cluster.move_leader("orders", 0, 2);
    wait::until("the batch is repaired", || {
        fixture.request("GET", DAMAGED, &Value::Null).0 == 200
    });
    let list = || fixture.get("/v1/attention");
    let alert = await_alert(fixture.cluster.clock, "CorelogReplicaDamaged", list);
    assert!(alert.starts_with("warning: on broker 3, "), "{alert}");
    wait::for_state(
        || fixture.get("/v1/cluster/health"),
        |health| health["status"] == "healthy",
    );
}
