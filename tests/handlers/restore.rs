//! Requests to restore a topic, as specified in `docs/object-store-operations.md`.

use std::path::Path;

use corelog_fixture::{Broker, Cluster};
use corelog_harness::scratch::Scratch;
use corelog_steps::restore::{write_expired_topic, write_manifest};
use serde_json::json;

use crate::delivery::Fixture;

fn start(store: &Path) -> Fixture {
    let broker = Broker::start_with(|options| {
        options.cores = 1;
        options.settings.object_store_url = format!("file://{}", store.display());
    });
    let cluster = Cluster::of_one(broker);
    Fixture { cluster }
}

#[test]
fn restore_rejects_settings_that_would_delete_its_records() {
    let directory = Scratch::new("corelog-restore").unwrap();
    let mut body = write_expired_topic(directory.path());
    let target = start(directory.path());
    target.post("/v1/store:restore", body.clone());
    for (settings, name) in [
        (json!({}), "retention.ms"),
        (json!({ "corelog.order": "key" }), "slot table"),
        (
            json!({ "remote.storage.enable": "false" }),
            "remote.storage",
        ),
    ] {
        body["settings"] = settings;
        let (status, problem) = target.request("POST", "/v1/store:restore", &body);
        assert!(
            status == 400 && problem["detail"].as_str().unwrap().contains(name),
            "{problem}"
        );
    }
}

#[test]
fn restore_checks_the_metadata_limit_before_it_copies() {
    let directory = Scratch::new("corelog-restore").unwrap();
    let mut body = write_expired_topic(directory.path());
    let target = start(directory.path());
    let limit = json!({ "settings": { "metadata_bytes_max": "65536" } });
    target.call("PATCH", "/v1/cluster/config", &limit);
    let list = "0:1,".repeat(7_000) + "0:2";
    let [leaders, followers] =
        ["leader", "follower"].map(|role| format!("{role}.replication.throttled.replicas"));
    target.create_topic(
        "ballast",
        1,
        json!({ leaders.clone(): list, followers: list }),
    );
    target.post("/v1/store:restore", body.clone());

    body["settings"][leaders] = json!(list);
    let (_, problem) = target.request("POST", "/v1/store:restore", &body);
    assert_eq!(problem["type"], "policy_violation", "{problem}");
}

#[test]
fn restore_uses_the_manifest_with_the_highest_revision_and_reports_its_retention() {
    let directory = Scratch::new("corelog-restore").unwrap();
    let write = |partition, revision, retention_ms| {
        write_manifest(directory.path(), partition, |topic| {
            topic.partitions = 2;
            topic.revision = Some(revision);
            topic.settings.retention_ms = retention_ms;
        })
    };
    write(0, 2, None);
    // The write of a leader that had not applied the change arrives last.
    let mut body = write(1, 1, Some(1));
    let target = start(directory.path());
    body["settings"] = json!({});
    let restored = target.post("/v1/store:restore", body.clone())["restored"].take();
    assert_eq!(restored["settings"]["retention.ms"], "-1");
    assert_eq!(restored["trimmed_partitions"], json!([]));
    body["settings"] = json!({ "retention.ms": "1000" });
    let restored = target.post("/v1/store:restore", body)["restored"].take();
    assert_eq!(restored["trimmed_partitions"], json!([0, 1]));
}
