//! `cluster rebalance` and `cluster raise-replication` on real processes.

use corelog_harness::broker::{Broker, Options};
use corelog_harness::network::Isolation;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster, get_json, partition_states};
use serde_json::json;

use super::TOPIC;
use super::recovery::corelog;
use crate::load::Load;

/// Runs a `cluster` command, again if the controller changes meanwhile.
fn run(broker: &Broker, command: &str) -> String {
    wait::for_value(command, || {
        let result = corelog(
            &format!("cluster {command} --http {}", broker.http_address()),
            None,
        );
        result.inspect_err(|error| println!("{error}")).ok()
    })
}

/// The number of replicas of a topic on broker 4, and on all brokers.
fn replicas(broker: &Broker, topic: &str) -> Option<(usize, usize)> {
    let states = partition_states(broker, topic)?;
    let all = || {
        states
            .iter()
            .filter_map(|state| state["replicas"].as_array())
            .flatten()
    };
    Some((
        all().filter(|replica| replica["broker"] == 4).count(),
        all().count(),
    ))
}

/// Starts a cluster whose broker 4 has no replica of the topic, and in which copies hardly advance.
fn start_unbalanced() -> TestCluster {
    let cluster =
        TestCluster::start_brokers(["a", "b", "c", "c"].map(BrokerSpec::in_zone).into()).unwrap();
    let broker = &cluster.brokers[0];
    run(
        broker,
        "config set balance_replicas=false replica_copy_bytes_per_s=1",
    );
    run(broker, "cordon 4");
    wait::until("all brokers know the cordon", || {
        let mut statuses = cluster
            .brokers
            .iter()
            .map(|broker| get_json(broker, "/v1/cluster"));
        statuses
            .all(|status| status.is_some_and(|status| status["brokers"][3]["state"] == "cordoned"))
    });
    cluster.create_topic(TOPIC, 4).unwrap();
    assert!(run(broker, "cordon 3 --cancel").contains("was not cordoned"));
    run(broker, "cordon 4 --cancel");
    cluster
}

#[test]
#[ignore = "requires Chromium"]
fn console_starts_shows_and_cancels_a_rebalance() {
    let _isolation = Isolation::enter().unwrap();
    let cluster = start_unbalanced();
    let url = format!("http://{}", cluster.brokers[0].http_address());
    crate::console::run_scenario("rebalance", &json!({ "url": url, "topic": TOPIC }));
}

#[test]
fn empty_broker_fills_under_load_after_a_cancelled_attempt() {
    let cluster = start_unbalanced();
    let broker = &cluster.brokers[0];
    assert!(run(broker, "rebalance --dry-run").contains("would move"));
    assert!(run(broker, "rebalance --cancel").contains("kept 0 finished moves"));
    assert!(run(broker, "rebalance --status").contains("was cancelled"));
    wait::for_state(
        || replicas(broker, TOPIC),
        |counts| *counts == Some((0, 12)),
    );

    let load = Load::start(&cluster.addresses(), TOPIC, 4);
    load.wait_for_progress();
    run(broker, "rebalance --no-wait");
    wait::until("a copy starts", || {
        let mut brokers = cluster.brokers.iter();
        brokers.any(|broker| {
            broker
                .counter("corelog_replica_copy_bytes_total")
                .is_ok_and(|bytes| bytes > 0)
        })
    });
    run(broker, "config reset replica_copy_bytes_per_s");
    run(broker, "rebalance");
    wait::for_state(
        || replicas(broker, TOPIC),
        |counts| *counts == Some((2, 12)),
    );
    load.wait_for_progress();
    load.check();

    cluster.create_topic_with_replicas("single", 2, 1).unwrap();
    run(broker, "raise-replication single --to 3");
    run(broker, "wait");
    let topic = wait::for_value("a description", || get_json(broker, "/v1/topics/single"));
    assert_eq!(topic["durability"], "two-zones");
    wait::for_state(
        || replicas(broker, "single"),
        |counts| matches!(counts, Some((_, 6))),
    );
    run(broker, "reassign single 1 --replicas 1,2,3");
    wait::until("the pin is listed", || {
        run(broker, "pins").contains("single")
    });
    run(broker, "unpin single 1");
    wait::until("the pin is gone", || {
        !run(broker, "pins").contains("single")
    });
    let lower =
        json!({ "change": "raise_replication", "topic": "single", "replication_factor": 1 });
    wait::until("a lower factor is rejected", || {
        cluster
            .request_change(&lower)
            .is_ok_and(|status| status == 400)
    });
}

#[test]
fn one_broker_has_nothing_to_move() {
    let broker = Broker::start(Options::default()).unwrap();
    for command in ["rebalance --dry-run", "rebalance"] {
        assert!(run(&broker, command).contains("nothing to move"));
    }
}
