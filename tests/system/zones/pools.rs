//! Broker pools on real processes.

use std::process::Command;

use corelog_harness::broker::binary;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use corelog_steps::tiering::wait_for_counter;

use crate::load::Load;

#[test]
fn tenant_moves_to_its_pool_under_load() {
    let specs = ["a", "b", "c", "c"].map(BrokerSpec::in_zone);
    let cluster = TestCluster::start_brokers(specs.into()).unwrap();
    cluster.create_topic("orders", 4).unwrap();
    let corelog = |arguments: &str| {
        let mut command = Command::new(binary().unwrap());
        command.args(arguments.split(' '));
        command
            .args(["--bootstrap", &cluster.addresses()[0]])
            .output()
            .unwrap()
    };
    let wait_until_empty = |index: usize| {
        let is_empty = |status: &serde_json::Value| status["brokers"][index]["replicas"] == 0;
        cluster
            .wait("the broker has no replicas", is_empty)
            .unwrap();
    };
    let load = Load::start(&cluster.addresses(), "orders", 4);
    load.wait_for_progress();
    let error = corelog("tenant alter default --pool gold").stderr;
    assert!(String::from_utf8_lossy(&error).contains("pool gold has no brokers"));

    assert!(corelog("cluster set-pool 4 gold").status.success());
    wait_until_empty(3);
    assert!(corelog("tenant alter default --pool gold").status.success());
    wait_until_empty(2);
    load.wait_for_progress();
    load.check();

    // The pool has no brokers in zones a and b.
    wait::for_state(
        || String::from_utf8(corelog("cluster status").stdout).unwrap(),
        |status| status.contains("gold") && status.contains("outside their tenant's pool"),
    );
    wait_for_counter(&cluster.brokers[0], "corelog_cluster_misplaced_replicas");
}
