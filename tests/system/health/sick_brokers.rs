//! Brokers that keep running with a hung or slow disk, a stalled core or a lossy network. The fault matrix stalls a whole process.

use std::thread;
use std::time::Duration;

use corelog_harness::broker::{Broker, Options};
use corelog_harness::loop_disk::LoopDisk;
use corelog_harness::network::Network;
use corelog_harness::zones::{BrokerSpec, TestCluster, metadata};
use corelog_harness::{threads, wait};
use corelog_node::data_directory::format_drive;

use super::{TOPIC, cli, get, wait_for_metric, wait_until_healthy};
use crate::is_long;
use crate::load::Load;

const PARTITIONS: i32 = 3;

/// Starts a cluster under load. Broker 1 founds it, and is therefore the first controller.
fn start(specs: [BrokerSpec; 3]) -> (TestCluster, Load) {
    let zones = TestCluster::start_brokers(specs.into()).unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    wait_until_healthy(&zones);
    let (code, _) = cli(
        &[&zones.brokers[0]],
        "cluster config set demotion_recovery_ms=1s",
    );
    assert_eq!(code, 0);
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    load.wait_for_progress();
    (zones, load)
}

#[track_caller]
fn wait_for_problem(broker: &Broker, path: &str, status: u16, problem: &str) {
    wait::for_state(
        || get(broker, path),
        |(actual, body)| *actual == status && body.contains(problem),
    );
}

/// Waits until broker 1 is named with this cause, and leads neither partitions nor the quorum.
fn wait_for_demotion(zones: &TestCluster, cause: &str) {
    let problem = format!("broker 1 is demoted: {cause}");
    wait_for_problem(&zones.brokers[1], "/v1/cluster/health", 200, &problem);
    wait_for_metric(&zones.brokers[0], "corelog_broker_sick", 1);
    wait::until("the other brokers lead", || {
        metadata(&zones.addresses()[1..]).is_some_and(|cluster| {
            let mut partitions = cluster.topics.iter().flat_map(|topic| &topic.partitions);
            cluster.controller_id > 1 && partitions.all(|partition| partition.leader_id > 1)
        })
    });
}

#[test]
#[ignore = "requires root, loop devices"]
fn other_zones_take_over_from_a_controller_with_a_hung_disk() {
    let disk = LoopDisk::mount().unwrap();
    let mut specs = ["a", "b", "c"].map(BrokerSpec::in_zone);
    specs[0].data_directory = Some(disk.path().join("data"));
    let (zones, load) = start(specs);

    let freeze = disk.freeze().unwrap();
    wait_for_demotion(&zones, "its disk does not complete writes");
    let problem = "broker 1 is demoted: its disk does not complete writes";
    wait_for_problem(&zones.brokers[0], "/health/ready", 503, problem);
    wait::until("the broker withholds its stale metadata", || {
        metadata(&zones.addresses()[..1]).is_none()
    });
    load.wait_for_progress();
    let request = br#"{"name": "later", "partitions": 3}"#;
    let response = zones.brokers[1]
        .http()
        .unwrap()
        .request("POST", "/v1/topics", request);
    assert_eq!(response.unwrap().status, 201);
    let later = Load::start(&zones.addresses()[1..], "later", PARTITIONS);
    later.wait_for_progress();

    drop(freeze);
    later.check();
    load.check();
    wait_until_healthy(&zones);
}

#[test]
#[ignore = "requires root, loop devices"]
fn standalone_broker_is_not_ready_while_its_disk_hangs() {
    if !is_long() {
        return;
    }
    let disk = LoopDisk::mount().unwrap();
    let options = Options {
        data_directory: Some(disk.path().join("data")),
        ..Options::default()
    };
    let broker = Broker::start(options).unwrap();
    let freeze = disk.freeze().unwrap();
    wait_for_problem(
        &broker,
        "/health/ready",
        503,
        "has a disk that does not complete writes",
    );
    drop(freeze);
    wait::until("the broker is ready", || broker.is_ready());
}

#[test]
#[ignore = "requires root"]
fn broker_that_loses_packets_is_demoted() {
    if !is_long() {
        return;
    }
    let network = Network::new(3).unwrap();
    let mut specs = ["a", "b", "c"].map(BrokerSpec::in_zone);
    for (spec, host) in specs.iter_mut().zip(network.hosts()) {
        spec.host = Some(host.clone());
    }
    let (zones, load) = start(specs);
    network.lose_packets(1, 0, 10).unwrap();
    wait_for_problem(
        &zones.brokers[2],
        "/v1/cluster/health",
        200,
        "the link between brokers 1 and 2 loses packets",
    );
    network.lose_packets(2, 0, 10).unwrap();
    wait_for_demotion(&zones, "its network has been losing packets");
    load.wait_for_progress();
    network.heal().unwrap();
    load.check();
    wait_until_healthy(&zones);
}

/// Repeats `fault` until broker 1 is demoted but ready, and then waits for its recovery.
fn check_slow_broker(zones: &TestCluster, load: Load, cause: &str, fault: impl Fn()) {
    thread::scope(|scope| {
        let checks = scope.spawn(|| {
            wait_for_demotion(zones, cause);
            wait::until("the demoted broker is ready", || {
                zones.brokers[0].is_ready()
            });
            load.wait_for_progress();
        });
        while !checks.is_finished() {
            fault();
        }
    });
    load.check();
    wait_until_healthy(zones);
}

#[test]
#[ignore = "requires root, loop devices"]
fn broker_with_a_slow_disk_is_demoted_and_stays_ready() {
    if !is_long() {
        return;
    }
    let disk = LoopDisk::mount().unwrap();
    let mut specs = ["a", "b", "c"].map(BrokerSpec::in_zone);
    specs[0].data_directory = Some(disk.path().join("data"));
    let (zones, load) = start(specs);
    check_slow_broker(&zones, load, "its disk has been slow", || {
        let _freeze = disk.freeze().unwrap();
        thread::sleep(Duration::from_millis(800));
    });
}

#[test]
#[ignore = "requires root"]
fn broker_with_one_stalled_core_is_demoted_and_stays_ready() {
    if !is_long() {
        return;
    }
    let mut specs = ["a", "b", "c"].map(BrokerSpec::in_zone);
    specs[0].cores = 2;
    let (zones, load) = start(specs);
    let process_id = zones.brokers[0].process_id().unwrap();
    check_slow_broker(&zones, load, "its cores have been stalling", || {
        threads::stall(process_id, "core-1", Duration::from_millis(700)).unwrap();
        thread::sleep(Duration::from_millis(100));
    });
}

#[test]
#[ignore = "requires root, loop devices"]
fn slow_drive_is_named_and_its_broker_is_not_demoted() {
    if !is_long() {
        return;
    }
    let disks = [(); 2].map(|()| LoopDisk::mount().unwrap());
    let paths = disks.each_ref().map(|disk| {
        let path = disk.path().join("data");
        format_drive(&path).unwrap();
        path.display().to_string()
    });
    let mut specs = ["a", "b", "c"].map(BrokerSpec::in_zone);
    specs[0].arguments = vec![String::from("--data-dirs"), paths.join(",")];
    let (zones, load) = start(specs);
    thread::scope(|scope| {
        let checks = scope.spawn(|| {
            let problem = format!("broker 1 has a slow drive: {}", paths[0]);
            wait_for_problem(&zones.brokers[1], "/v1/cluster/health", 200, &problem);
            wait_for_metric(&zones.brokers[0], "corelog_slow_drives", 1);
            load.wait_for_progress();
            wait_for_metric(&zones.brokers[0], "corelog_broker_sick", 0);
        });
        while !checks.is_finished() {
            let _freeze = disks[0].freeze().unwrap();
            thread::sleep(Duration::from_millis(800));
        }
    });
    load.check();
}
