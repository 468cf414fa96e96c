//! A rolling upgrade under load, and its rollback.
//!
//! With `--test-feature-level true`, a broker acts as a later version.

use std::io;
use std::process::Command;
use std::time::Duration;

use corelog_engine::metadata::TEST_LEVEL_TOPIC;
use corelog_harness::broker::{Broker, binary};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{TestCluster, get_json};
use serde_json::{Value, json};

use super::{PARTITIONS, TOPIC, print_longest_gap};
use crate::load::Load;
use crate::numbered::{Consumer, Publisher, assert_key_order, read_numbers};

/// Restarts a broker as the later version or as the current one.
fn install(broker: &mut Broker, is_later: bool) -> io::Result<()> {
    broker.set_argument("--test-feature-level", &is_later.to_string());
    broker.restart().map(drop)
}

/// Reads all partitions as a member of a new group, and describes that group, through each broker. Brokers forward the offset
/// lookups, the fetches and the queries for the lag to leaders of the other version.
fn read_through_each_broker(zones: &TestCluster, step: usize) {
    zones.spread_leaders("static", 3).unwrap();
    for (index, broker) in zones.brokers.iter().enumerate() {
        let group = format!("/v1/groups/reader-{step}-{index}");
        let post = |verb: &str, body: &Value| {
            let mut http = broker.http().ok()?;
            http.post(&format!("{group}/{verb}"), body).ok()
        };
        let join = json!({ "topics": ["static"], "session_timeout_ms": 120_000 });
        let member = wait::for_value("the member joins", || post("members:join", &join));
        let fetch = json!({
            "member_id": member["member_id"],
            "generation": member["generation"],
            "from": "earliest",
        });
        wait::for_state(
            || post("messages:fetch", &fetch).unwrap_or_default(),
            |response| response["messages"].as_array().map(Vec::len) == Some(3),
        );
        let offsets = (0..3).map(|partition| json!({ "partition": partition, "offset": 0 }));
        let commit = json!({
            "member_id": member["member_id"],
            "generation": member["generation"],
            "topic": "static",
            "offsets": Vec::from_iter(offsets),
        });
        wait::for_value("the member commits", || post("offsets:commit", &commit));
        wait::for_state(
            || get_json(broker, &group).unwrap_or_default(),
            |described| described["lag_records"] == 3,
        );
    }
}

/// Follows "Upgrade" in docs/operations.md. The clients never restart.
#[test]
fn rolling_upgrade_is_transparent_to_clients() {
    let mut zones = TestCluster::start().unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    zones.create_topic("offsets", 3).unwrap();
    zones.create_topic("static", 3).unwrap();
    zones.wait_converged("static").unwrap();
    let messages = (0..3).map(|partition| json!({ "partition": partition, "payload": "1" }));
    let body = json!({ "messages": Vec::from_iter(messages) });
    let mut http = zones.brokers[0].http().unwrap();
    let published = http.post("/v1/topics/static/messages:publish", &body);
    assert_eq!(published.unwrap()["failed"], 0);
    let bootstrap = zones.addresses().join(",");
    let corelog = |arguments: &str| {
        let mut command = Command::new(binary().unwrap());
        command.args(arguments.split(' '));
        command.env("CORELOG_BOOTSTRAP", &bootstrap);
        command
    };

    // This load checks the offset of every acknowledged record.
    let load = Load::start(&zones.addresses(), "offsets", 3);
    let publish = corelog("publish orders --key-field 1");
    let publisher = Publisher::start(publish, Duration::from_millis(1), 1);
    let scratch = Scratch::new("upgrade").unwrap();
    let mut consumers = ["billing", "workers --share --lease 5s"].map(|group| {
        let arguments = format!("consume orders --from earliest --group {group}");
        Consumer::start(corelog(&arguments), &scratch.path().join(group))
    });
    let mut wait_for_progress = || {
        load.wait_for_progress();
        consumers.iter_mut().for_each(Consumer::wait_for_progress);
    };

    wait_for_progress();
    let level = |zones: &TestCluster| {
        wait::for_value("a broker responds", || {
            zones.status()?["feature_level"].as_u64()
        })
    };
    let initial_level = level(&zones);
    let new_topic = json!({ "name": TEST_LEVEL_TOPIC, "partitions": 1 });
    let use_new_feature = |broker: &Broker| broker.http()?.post("/v1/topics", &new_topic);
    let expect_gated = |broker: &Broker| {
        wait::for_state(
            || format!("{:?}", use_new_feature(broker)),
            |result| result.contains("requires feature level"),
        );
    };
    for index in 0..zones.brokers.len() {
        assert_eq!(level(&zones), initial_level, "an old broker is running");
        assert!(zones.brokers[index].stop().unwrap().success());
        wait_for_progress();
        install(&mut zones.brokers[index], true).unwrap();
        zones.wait_converged(TOPIC).unwrap();
        wait_for_progress();
        if index + 1 < zones.brokers.len() {
            zones.wait_converged("static").unwrap();
            read_through_each_broker(&zones, index);
            let early = corelog("cluster finalize-upgrade").output().unwrap();
            assert!(!early.status.success(), "{early:?}");
        }
        expect_gated(&zones.brokers[index]);
    }
    // Roll back the whole cluster, and upgrade it again.
    for is_later in [false, true] {
        for index in 0..zones.brokers.len() {
            assert!(zones.brokers[index].stop().unwrap().success());
            install(&mut zones.brokers[index], is_later).unwrap();
            zones.wait_converged(TOPIC).unwrap();
            wait_for_progress();
        }
    }
    assert_eq!(level(&zones), initial_level, "the upgrade is not finalized");
    wait::until("the upgrade is finalized", || {
        let mut finalize = corelog("cluster finalize-upgrade");
        finalize.status().unwrap().success()
    });
    zones
        .wait("the feature level rises", |status| {
            let mut brokers = status["brokers"].as_array().unwrap().iter();
            brokers.all(|broker| broker["feature_level_max"] == status["feature_level"])
        })
        .unwrap();
    assert_eq!(level(&zones), initial_level + 1);
    use_new_feature(&zones.brokers[0]).unwrap();

    // A rollback is now too late, and does no harm.
    assert!(zones.brokers[2].stop().unwrap().success());
    let error = install(&mut zones.brokers[2], false)
        .unwrap_err()
        .to_string();
    assert!(error.contains("the cluster requires level"), "{error}");
    zones.brokers[2].kill9().unwrap();
    install(&mut zones.brokers[2], true).unwrap();
    zones.wait_converged(TOPIC).unwrap();
    wait_for_progress();

    let count = publisher.finish();
    print_longest_gap(&load.check());
    let arguments = "consume orders --from earliest --exit-at-end";
    assert_key_order(&read_numbers(corelog(arguments)), count);
    for (consumer, group) in consumers.iter_mut().zip(["billing", "workers"]) {
        wait::until("the group has received every record", || {
            consumer.first_deliveries().len() == count
        });
        wait::for_state(
            || get_json(&zones.brokers[0], &format!("/v1/groups/{group}")),
            |described| {
                described
                    .as_ref()
                    .is_some_and(|group| group["lag_records"] == 0)
            },
        );
    }
    // The default contract of a share group does not order keys.
    assert_key_order(&consumers[0].first_deliveries(), count);
}
