//! `corelog cluster recover`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use corelog_harness::broker::{Broker, binary};
use corelog_harness::kafka::Connection;
use corelog_harness::power_cut::{self, PowerCut};
use corelog_harness::wait;
use corelog_harness::zones::records::{batch, read, value};
use corelog_harness::zones::{BrokerSpec, TestCluster, cluster_status, leader};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use super::{PARTITIONS, TOPIC, start_cluster};
use crate::load::Load;

/// Runs a command and returns its standard output, or its standard error if it fails.
pub fn corelog(arguments: &str, data_dir: Option<&Path>) -> Result<String, String> {
    let mut command = Command::new(binary().unwrap());
    command.args(arguments.split_whitespace());
    command.envs(data_dir.map(|path| ("CORELOG_DATA_DIR", path)));
    let output = command.output().unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

fn recover(broker: &Broker, flags: &str) -> Result<Value, String> {
    let output = corelog(
        &format!("cluster recover --json {flags}"),
        Some(&broker.data_directory()),
    )?;
    Ok(serde_json::from_str(&output).unwrap())
}

fn connect(broker: &Broker) -> Connection {
    Connection::open(&broker.kafka_address()).unwrap()
}

fn new_producer(broker: &Broker) -> (i64, i16) {
    let mut producer = None;
    wait::until("a producer id", || {
        producer = connect(broker).init_producer().ok();
        producer.is_some()
    });
    producer.unwrap()
}

/// Publishes the producer's record `number` to every partition.
fn publish(zones: &TestCluster, topic: &str, producer: (i64, i16), number: usize) {
    for partition in 0..PARTITIONS {
        let attempt = || {
            let mut leader =
                Connection::open(&leader(&zones.addresses(), topic, partition)?).ok()?;
            leader
                .produce(topic, partition, batch(producer, number))
                .ok()
        };
        wait::until("a publish", || {
            attempt().is_some_and(|response| response.error_code == ErrorCode::NONE)
        });
    }
}

fn assert_records(broker: &Broker, topic: &str, numbers: &[usize]) {
    let expected: Vec<_> = (0..).zip(numbers.iter().copied().map(value)).collect();
    for partition in 0..PARTITIONS {
        assert_eq!(
            read(
                &[broker.kafka_address()],
                topic,
                partition,
                numbers.len() as i64
            ),
            expected
        );
    }
}

fn wipe(broker: &mut Broker) {
    broker.kill9().unwrap();
    fs::remove_dir_all(broker.data_directory()).unwrap();
}

#[test]
fn stale_survivor_serves_its_data_and_rejects_former_members() {
    let mut zones = start_cluster();
    let producer = new_producer(&zones.brokers[0]);
    // With broker 3 down, every acknowledgement includes the survivor.
    zones.brokers[2].kill9().unwrap();
    publish(&zones, TOPIC, producer, 0);
    let commit = |broker| connect(broker).commit("group", TOPIC, 0, 1).is_ok();
    wait::until("a commit", || zones.brokers[..2].iter().any(commit));
    zones.brokers[2].restart().unwrap();
    zones.wait_converged(TOPIC).unwrap();
    let confirmed = "--accept-data-loss --reason fire";
    assert!(
        recover(&zones.brokers[0], confirmed)
            .unwrap_err()
            .contains("stop that broker")
    );

    zones.brokers[0].kill9().unwrap();
    let missed = new_producer(&zones.brokers[1]);
    publish(&zones, TOPIC, producer, 1);
    let [survivor, second, third] = &mut zones.brokers[..] else {
        panic!("expected three brokers")
    };
    second.kill9().unwrap();
    third.kill9().unwrap();
    assert!(
        recover(survivor, "")
            .unwrap_err()
            .contains("nothing was changed")
    );

    // Interrupts the command between the store's transaction and the identity file.
    let obstacle = survivor.data_directory().join("corelog.identity.aside");
    fs::create_dir(&obstacle).unwrap();
    recover(survivor, confirmed).unwrap_err();
    assert!(
        survivor
            .restart()
            .unwrap_err()
            .to_string()
            .contains("was interrupted")
    );
    survivor.kill9().unwrap();
    fs::remove_dir(obstacle).unwrap();
    let audit = recover(survivor, confirmed).unwrap();
    assert_eq!(recover(survivor, confirmed).unwrap(), audit);
    assert_eq!(audit["lost_brokers"], json!([2, 3]));
    assert_eq!(audit["reason"], "fire");

    // The former majority returns with longer logs and a higher term.
    survivor.restart().unwrap();
    second.spawn().unwrap();
    wait::until("the rejection", || {
        second.log_tail().contains("another cluster")
    });
    third.restart().unwrap();
    assert_records(survivor, TOPIC, &[0]);
    wait::until("the group's offset", || {
        connect(survivor).committed("group", TOPIC, 0).ok() == Some(1)
    });
    wait::until("health reports the rejected publishes", || {
        let health =
            corelog_harness::zones::get_json(survivor, "/v1/cluster/health").unwrap_or_default();
        health["status"] == "unavailable" && health.to_string().contains("corelog.durability")
    });
    let fresh = new_producer(survivor);
    assert!(fresh.0 > missed.0 + (1 << 30));

    wipe(second);
    wipe(third);
    zones.start_stopped().unwrap();
    zones.wait_converged(TOPIC).unwrap();
    zones.brokers[0].kill9().unwrap();
    publish(&zones, TOPIC, fresh, 0);
    let replacement = &zones.brokers[1];
    assert_records(replacement, TOPIC, &[0, 0]);
    assert_eq!(
        cluster_status(replacement).unwrap()["recoveries"],
        json!([audit])
    );
    assert_eq!(
        replacement.counter("corelog_cluster_recoveries").unwrap(),
        1
    );
}

#[test]
#[ignore = "requires root, FUSE"]
fn recovery_can_be_repeated_after_a_power_cut() {
    let mut zones = start_cluster();
    publish(&zones, TOPIC, new_producer(&zones.brokers[0]), 0);
    zones.wait_converged(TOPIC).unwrap();
    zones.brokers[1..].iter_mut().for_each(wipe);
    let survivor = &mut zones.brokers[0];
    survivor.kill9().unwrap();
    let directory = survivor.data_directory();
    let is_long = crate::is_long();
    for syncs in (1..).step_by(if is_long { 1 } else { 7 }) {
        // Each round covers the directory with a copy of it.
        let options = power_cut::Options {
            seed: (syncs % 3 != 0).then_some(syncs),
            sync_delay: Duration::from_millis(5),
            backing: Some(directory.clone()),
            ..power_cut::Options::default()
        };
        let disk = PowerCut::mount(&directory, options).unwrap();
        let cut_at = disk.stats().syncs + syncs;
        let result = thread::scope(|scope| {
            let command =
                scope.spawn(|| corelog("cluster recover --accept-data-loss", Some(&directory)));
            while disk.stats().syncs < cut_at && !command.is_finished() {
                thread::sleep(Duration::from_micros(200));
            }
            disk.cut();
            command.join().unwrap()
        });
        disk.restore();
        println!("power cut after {syncs} syncs: {result:?}");
        if result.is_err() {
            recover(survivor, "--accept-data-loss").unwrap();
        }
        survivor.restart().unwrap();
        assert_records(survivor, TOPIC, &[0]);
        assert_eq!(survivor.counter("corelog_cluster_recoveries").unwrap(), 1);
        survivor.kill9().unwrap();
        if result.is_ok() {
            break;
        }
    }
}

#[test]
fn replacements_with_new_ids_may_start_before_the_recovery() {
    let mut zones = start_cluster();
    zones.brokers[1..].iter_mut().for_each(wipe);
    for (broker, id) in zones.brokers[1..].iter_mut().zip(["4", "5"]) {
        broker.set_argument("--broker-id", id);
        broker.spawn().unwrap();
    }
    zones
        .wait("the quorum is lost", |status| {
            status["controller_id"].is_null()
        })
        .unwrap();
    zones.brokers[0].kill9().unwrap();
    recover(&zones.brokers[0], "--accept-data-loss").unwrap();
    zones.start_stopped().unwrap();
    zones.wait_converged(TOPIC).unwrap();
    Load::start(&zones.addresses(), TOPIC, PARTITIONS).check();
    for command in [
        "decommission 2 --no-wait",
        "decommission 3 --no-wait",
        "wait",
    ] {
        let address = zones.brokers[0].http_address();
        corelog(&format!("cluster {command} --http {address}"), None).unwrap();
    }
}

#[test]
fn other_survivors_rejoin_with_their_logs() {
    let mut zones =
        TestCluster::start_brokers(["a", "b", "c", "a"].map(BrokerSpec::in_zone).to_vec()).unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    publish(&zones, TOPIC, new_producer(&zones.brokers[0]), 0);
    zones.wait_converged(TOPIC).unwrap();
    zones
        .brokers
        .iter_mut()
        .for_each(|broker| broker.kill9().unwrap());
    let audit = recover(&zones.brokers[3], "--accept-data-loss --survivors 1").unwrap();
    let error = recover(&zones.brokers[3], "--accept-data-loss --survivors 1,2").unwrap_err();
    assert!(error.contains("already recovered"), "{error}");
    assert_eq!(audit["offline_partitions"], 0);
    zones.brokers[3].spawn().unwrap();

    let other = &mut zones.brokers[0];
    let cluster = audit["cluster"].as_str().unwrap();
    recover(other, &format!("--accept-data-loss --rejoin {cluster}")).unwrap();
    assert!(
        other
            .restart()
            .unwrap_err()
            .to_string()
            .contains("set `seed_brokers`")
    );
    other.kill9().unwrap();
    other.set_argument(
        "--seed-brokers",
        &format!("127.0.0.1:{}", zones.control_ports[3]),
    );
    other.restart().unwrap();
    assert_records(other, TOPIC, &[0]);
}

#[test]
fn partitions_without_a_surviving_replica_can_be_restarted_empty() {
    let mut zones = start_cluster();
    zones
        .create_topic_with_replicas("single", PARTITIONS, 1)
        .unwrap();
    publish(&zones, "single", new_producer(&zones.brokers[0]), 0);
    let host = |partition| {
        let address = crate::wait_for_leader(&zones.addresses(), "single", partition);
        1 + zones
            .addresses()
            .iter()
            .position(|candidate| *candidate == address)
            .unwrap()
    };
    let lost: Vec<_> = (0..PARTITIONS)
        .map(|partition| (partition, host(partition)))
        .filter(|(_, id)| *id != 1)
        .collect();
    zones.brokers[0].kill9().unwrap();
    zones.brokers[1..].iter_mut().for_each(wipe);
    let audit = recover(&zones.brokers[0], "--accept-data-loss").unwrap();
    assert_eq!(audit["offline_partitions"], lost.len());
    let names = lost
        .iter()
        .map(|(partition, _)| format!("single-{partition}"));
    assert_eq!(audit["offline_partition_names"], names.collect::<Value>());
    zones.start_stopped().unwrap();
    let address = zones.brokers[0].http_address();
    for (partition, id) in lost {
        let flags = format!("--survivors {id} --accept-loss-from 0 --http {address}");
        corelog(
            &format!("cluster unsafe-recover single {partition} {flags}"),
            None,
        )
        .unwrap();
    }
    publish(&zones, "single", new_producer(&zones.brokers[0]), 0);
    zones.wait_fully_replicated().unwrap();
}

#[test]
fn only_replica_restarts_empty_after_the_loss_of_its_disk() {
    let mut zones = TestCluster::start().unwrap();
    zones.create_topic_with_replicas("single", 1, 1).unwrap();
    let address = crate::wait_for_leader(&zones.addresses(), "single", 0);
    let index = zones
        .addresses()
        .iter()
        .position(|other| *other == address)
        .unwrap();
    zones
        .wait("all brokers vote", |status| {
            status["voters"]
                .as_array()
                .is_some_and(|voters| voters.len() == 3)
        })
        .unwrap();
    let append = |broker: &Broker| {
        let producer = new_producer(broker);
        let mut offset = -1;
        wait::until("a publish", || {
            let response = connect(broker)
                .produce("single", 0, batch(producer, 0))
                .unwrap();
            offset = response.base_offset;
            response.error_code == ErrorCode::NONE
        });
        offset
    };
    let restart_empty = |broker: &Broker| {
        let arguments = format!(
            "cluster unsafe-recover single 0 --survivors {} --accept-loss-from 0 --http {}",
            index + 1,
            broker.http_address()
        );
        corelog(&arguments, None)
    };
    let seed = format!("127.0.0.1:{}", zones.control_ports[(index + 1) % 3]);
    let broker = &mut zones.brokers[index];
    broker.set_argument("--seed-brokers", &seed);
    assert_eq!(append(broker), 0);
    assert!(
        restart_empty(broker)
            .unwrap_err()
            .contains("still has a quorum")
    );

    wipe(broker);
    broker.restart().unwrap();
    wait::until("the recovery is accepted", || restart_empty(broker).is_ok());
    assert_eq!(append(broker), 0);
}
