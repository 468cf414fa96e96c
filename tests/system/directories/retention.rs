//! Retention begins to wait for the groups and the dead letters of 0.1.0 when the upgrade is finalized.

use std::fs::File;
use std::process::Command;
use std::thread;

use corelog_harness::broker::binary;
use corelog_harness::scratch::{Scratch, repository};
use corelog_harness::wait;
use serde_json::{Value, json};

use super::{HOUR_MS, Site, corelog, feature_level, now_ms, unpack};

#[test]
fn finalization_lists_the_groups_that_then_hold_their_data() {
    let scratch = Scratch::new("unpacked-archive").unwrap();
    let archive = File::open(repository().join("tests/data/directories/0.1.0.tar.gz")).unwrap();
    let clock_offset_ms = unpack(archive, scratch.path()).stopped_ms - now_ms();
    let mut site = Site::start(scratch.path(), Some(clock_offset_ms));
    let wait_setting = json!({ "settings": { "corelog.retention.wait": "false" } });
    for path in ["/v1/topics/leases", "/v1/groups/leases/settings"] {
        let (_, problem) = site.zones.request("PATCH", path, &wait_setting);
        assert!(problem.to_string().contains("feature level"), "{problem}");
    }

    let bootstrap = site.zones.cluster.addresses().join(",");
    let shorten = "topic alter leases -c retention.ms=1h --dry-run --bootstrap".split(' ');
    let shortened = Command::new(binary().unwrap())
        .args(shorten)
        .arg(&bootstrap)
        .output();
    let notes = String::from_utf8(shortened.unwrap().stderr).unwrap();
    assert!(
        notes.contains("can be deleted before its delivery"),
        "{notes}"
    );
    let arguments = [
        "cluster",
        "finalize-upgrade",
        "--dry-run",
        "--json",
        "--bootstrap",
        &bootstrap,
    ];
    let preview = wait::for_value("all groups are listed", || {
        let preview: Value = serde_json::from_str(&corelog(&arguments)).unwrap();
        (preview["has_unknown_groups"] == false).then_some(preview)
    });
    let listed = |group: &str| {
        let mut groups = preview["holding_groups"].as_array().unwrap().iter();
        groups.find(|listed| listed["group"] == group).unwrap()
    };
    assert_eq!(listed("leases")["messages"], 3);
    assert_eq!(listed("dead-letters")["dead_letters"], 1);
    assert_eq!(feature_level(&site.zones), 1);

    site.finalize_upgrade();
    site.queue("unread").create("none").publish(&[("a", "")]);
    // After a kill, the age of the latest records would start again. The brokers stop together, so that none waits for a quorum.
    thread::scope(|scope| {
        for broker in &mut site.zones.cluster.brokers {
            scope.spawn(|| assert!(broker.stop().unwrap().success()));
        }
    });
    site.restart(clock_offset_ms + 20 * 24 * HOUR_MS);
    let log_start = |topic: &str| {
        let described = site.zones.get(&format!("/v1/topics/{topic}"));
        described["partition_states"][0]["log_start_offset"].as_u64()
    };
    wait::for_state(|| log_start("unread"), |start| *start == Some(1));
    let holds_data =
        |finding: &Value| finding["kind"] == "held_data" && finding["group"] == "leases";
    wait::for_state(
        || site.zones.get("/v1/attention")["findings"].take(),
        |findings| findings.as_array().unwrap().iter().any(holds_data),
    );
    assert_eq!(log_start("leases"), Some(0));
    let queue = site.queue("dead-letters");
    queue.finish(&["corrected"]);
    queue.post("redrives", json!({}));
    queue.finish(&["waiting"]);
    wait::for_state(
        || log_start("dead-letters.dead-letters.dlq"),
        |start| *start == Some(3),
    );
}
