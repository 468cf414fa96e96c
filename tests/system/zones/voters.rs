//! The votes of the controller quorum follow the members of the cluster.

use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use serde_json::{Value, json};

use super::TOPIC;
use super::recovery::corelog;
use crate::load::Load;

fn start(zones: &[&'static str]) -> TestCluster {
    let specs = zones.iter().copied().map(BrokerSpec::in_zone);
    let cluster = TestCluster::start_brokers(specs.collect()).unwrap();
    cluster.wait_fully_replicated().unwrap();
    // An overloaded machine can starve one broker. It would then take no vote until its demotion ends.
    run(&cluster, "config set demote_sick_brokers=false");
    cluster
}

/// Runs a `cluster` command against a running broker.
fn run(cluster: &TestCluster, command: &str) -> String {
    let running = cluster
        .brokers
        .iter()
        .rfind(|broker| broker.process_id().is_some());
    let address = running.unwrap().http_address();
    wait::for_value(command, || {
        let result = corelog(&format!("cluster {command} --http {address}"), None);
        result.inspect_err(|error| println!("{error}")).ok()
    })
}

#[test]
fn all_voters_can_be_switched_off_as_soon_as_they_are_decommissioned() {
    let mut cluster = start(&["a", "b", "c", "a", "b", "c"]);
    cluster.create_topic(TOPIC, 2).unwrap();
    let voters = |status: &Value| -> Vec<usize> {
        serde_json::from_value(status["voters"].clone()).unwrap()
    };
    let old = wait::for_value("a voter in each zone", || {
        let ids = voters(&cluster.status()?);
        (ids.len() == 3 && (0..3).all(|zone| ids.iter().any(|id| id % 3 == zone))).then_some(ids)
    });
    let new: Vec<usize> = (1..=6).filter(|id| !old.contains(id)).collect();
    let load = Load::start(&cluster.addresses(), TOPIC, 2);
    load.wait_for_progress();
    for id in &old {
        run(&cluster, &format!("decommission {id}"));
    }
    for id in &old {
        cluster.brokers[id - 1].kill9().unwrap();
    }

    let expected = format!("controller voters: {}, {}, {}\n", new[0], new[1], new[2]);
    wait::for_state(|| run(&cluster, "status"), |text| text.contains(&expected));
    let restarted = &mut cluster.brokers[new[0] - 1];
    restarted.kill9().unwrap();
    restarted.restart().unwrap();
    run(&cluster, "health");
    load.wait_for_progress();
    load.check();
}

#[test]
fn five_voters_tolerate_two_failures() {
    let mut cluster = start(&["a", "b", "c", "a", "b"]);
    run(&cluster, "config set controller_voters=5");
    let has_five = |status: &Value| status["voters"] == json!([1, 2, 3, 4, 5]);
    cluster.wait("five voters", has_five).unwrap();
    // Also gives the change of voters time to commit.
    cluster.create_topic(TOPIC, 1).unwrap();
    for broker in &mut cluster.brokers[..2] {
        broker.kill9().unwrap();
    }
    run(&cluster, "config reset controller_voters");
    wait::for_state(
        || run(&cluster, "status"),
        |text| text.contains("controller voters: 3, 4, 5\n"),
    );
}

#[test]
fn decommission_waits_for_a_successor_to_its_vote() {
    let mut cluster = start(&["a", "b", "c", "c"]);
    cluster.create_topic(TOPIC, 1).unwrap();
    cluster.brokers[1].kill9().unwrap();
    let expect = |cluster: &TestCluster, text: &str| {
        wait::for_state(|| run(cluster, "status"), |status| status.contains(text));
    };
    expect(&cluster, "controller voters: 1, 3, 4\n");
    run(&cluster, "decommission 3 --no-wait");
    expect(
        &cluster,
        "broker 3 is waiting for another running broker to take over its controller vote",
    );
    cluster.brokers[1].restart().unwrap();
    expect(
        &cluster,
        "controller voters: 1, 2, 4\nbroker 3 is decommissioned and can be shut down",
    );
}

#[test]
fn commands_leave_out_a_removed_broker() {
    let mut cluster = start(&["a", "b", "c", "c"]);
    run(&cluster, "decommission 3");
    cluster.brokers[2].kill9().unwrap();
    wait::for_state(|| run(&cluster, "status"), |text| text.contains("removed"));
    run(&cluster, "wait");

    let scratch = Scratch::new("bundle").unwrap();
    let file = scratch.path().join("bundle.tar.gz");
    let addresses = [3, 2].map(|index| cluster.brokers[index].http_address());
    let (file, addresses) = (file.display(), addresses.join(","));
    let bundle = format!("debug bundle --json --file {file} --http {addresses}");
    let result = corelog(&bundle, None).unwrap();
    assert!(result.contains(r#""brokers":3"#), "{result}");
    assert!(result.contains(r#""errors":[]"#), "{result}");

    let address = cluster.brokers[0].http_address();
    for (command, expected) in [
        ("set-pool 3 gold", "is removed"),
        (
            "config set --broker 3 replica_copy_bytes_per_s=268435456",
            "is removed",
        ),
        ("drive list --broker 3", "has no broker 3"),
    ] {
        let error = corelog(&format!("cluster {command} --http {address}"), None).unwrap_err();
        assert!(error.contains(expected), "{command}: {error}");
    }
}
