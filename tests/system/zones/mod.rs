//! A three-zone cluster with real processes, disks and sockets. Broker failures must not lose or
//! duplicate acknowledged records.
//!
//! `./test system` runs these tests against the release binary.

mod addresses;
mod balancing;
mod deferred;
mod pools;
mod rebalance;
mod recovery;
mod restarts;
mod upgrade;
mod voters;

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use corelog_harness::broker::{Broker, binary};
use corelog_harness::http;
use corelog_harness::kafka::Connection;
use corelog_harness::message_api;
use corelog_harness::wait;
use corelog_harness::zones::{TestCluster, leader, partition_states};
use corelog_wire::{
    AlterPartitionReassignmentsRequest, ElectLeadersRequest, ElectLeadersTopic, ErrorCode,
    ListPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use serde_json::{Value, json};

use crate::load::{Load, ProducerHistory};

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 6;

fn start_cluster() -> TestCluster {
    let zones = TestCluster::start().unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    zones
}

fn sleep_secs(seconds: f64) {
    std::thread::sleep(Duration::from_secs_f64(seconds));
}

fn print_longest_gap(published: &[ProducerHistory]) {
    let gaps = published.iter().map(ProducerHistory::longest_gap);
    let longest = gaps.max().unwrap_or_default();
    println!("longest acknowledgment gap: {longest:?}");
}

#[test]
fn metadata_waits_for_the_election_after_the_controller_is_killed() {
    let mut zones = start_cluster();
    // On a slow machine a round may miss the election or outlast the bounded wait. Without the wait no round succeeds.
    for _ in 0..10 {
        zones.spread_leaders(TOPIC, PARTITIONS).unwrap();
        let victim = zones.controller_index().unwrap();
        zones.brokers[victim].kill9().unwrap();
        let survivor = &zones.brokers[(victim + 1) % 3];
        let request = corelog_wire::MetadataRequest {
            topics: None,
            ..Default::default()
        };
        let mut connection = Connection::open(&survivor.kafka_address()).unwrap();
        let response = connection.request(&request, 9).unwrap();
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        if partitions.all(|partition| ![-1, victim as i32 + 1].contains(&partition.leader_id))
            && survivor.counter("corelog_failover_waits_total").unwrap() > 0
            && std::fs::read_to_string(survivor.log_path())
                .unwrap()
                .contains("controller has exited")
        {
            return;
        }
        zones.brokers[victim].restart().unwrap();
        zones.wait_fully_replicated().unwrap();
    }
    panic!("no Metadata response waited for the new leaders");
}

#[test]
fn http_fetch_stops_waiting_for_a_frozen_leader() {
    let zones = start_cluster();
    zones.spread_leaders(TOPIC, PARTITIONS).unwrap();
    let mut http = zones.brokers[0].http().unwrap();
    let messages =
        (0..PARTITIONS).map(|partition| json!({ "partition": partition, "payload": "value" }));
    let publish = json!({ "messages": Vec::from_iter(messages) });
    // This also opens the forwarding connections, whose handshakes would time out.
    http.post(&format!("/v1/topics/{TOPIC}/messages:publish"), &publish)
        .unwrap();
    // Whichever broker coordinates the group, it is running for one of these fetches.
    for frozen in &zones.brokers[1..] {
        frozen.signal(libc::SIGSTOP).unwrap();
        let request = json!({ "topic": TOPIC, "max_wait_ms": 100 }).to_string();
        let response = http.request(
            "POST",
            "/v1/groups/readers/messages:fetch",
            request.as_bytes(),
        );
        frozen.signal(libc::SIGCONT).unwrap();
        // The failover of a frozen coordinator may outlast the retries.
        assert!(matches!(response.unwrap().status, 200 | 503));
        zones.wait_fully_replicated().unwrap();
    }
}

#[test]
fn killing_any_broker_under_load_loses_no_records() {
    let mut zones = start_cluster();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    for round in 0..6 {
        sleep_secs(1.0);
        let victim = round % zones.brokers.len();
        zones.brokers[victim].kill9().unwrap();
        sleep_secs(3.0);
        zones.brokers[victim].restart().unwrap();
        zones.wait_fully_replicated().unwrap();
    }
    print_longest_gap(&load.check());
}

#[test]
fn killing_all_brokers_loses_no_records() {
    let mut zones = start_cluster();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    let rounds = std::env::var("CORELOG_ROUNDS").map_or(5, |text| text.parse().unwrap());
    for _ in 0..rounds {
        sleep_secs(1.0);
        for broker in &mut zones.brokers {
            broker.kill9().unwrap();
        }
        for broker in &mut zones.brokers {
            broker.spawn().unwrap();
        }
        for broker in &mut zones.brokers {
            broker.wait_ready().unwrap();
        }
        zones.wait_fully_replicated().unwrap();
    }
    sleep_secs(1.0);
    load.check();
}

#[test]
fn paused_leader_is_fenced() {
    let zones = start_cluster();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    for victim in 0..zones.brokers.len() {
        sleep_secs(1.0);
        zones.brokers[victim].signal(libc::SIGSTOP).unwrap();
        // Longer than the broker's controller session timeout.
        sleep_secs(5.0);
        zones.brokers[victim].signal(libc::SIGCONT).unwrap();
        zones.wait_fully_replicated().unwrap();
    }
    print_longest_gap(&load.check());
}

#[test]
fn topic_is_described_with_majority_down() {
    let mut zones = start_cluster();
    zones.wait_fully_replicated().unwrap();
    zones.brokers[0].kill9().unwrap();
    zones.brokers[1].kill9().unwrap();
    let mut command = Command::new(binary().unwrap());
    command.args(["topic", "describe", TOPIC, "--json", "--bootstrap"]);
    command.arg(zones.brokers[2].kafka_address());
    let output = command.output().unwrap();
    let described: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        panic!("{}", String::from_utf8_lossy(&output.stderr));
    });
    let partitions = described["partition_states"].as_array().unwrap();
    assert_eq!(partitions.len(), PARTITIONS as usize);
    for partition in partitions {
        let replicas = partition["replicas"].as_array().map(Vec::len);
        assert_eq!(replicas, Some(3), "{partition}");
    }
    // A consumer waits for leaders and reports that it is retrying.
    let mut command = Command::new(binary().unwrap());
    command.args(["consume", TOPIC, "--from", "earliest", "--bootstrap"]);
    command.arg(zones.brokers[2].kafka_address());
    let mut consumer = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    let mut stderr = BufReader::new(consumer.stderr.take().unwrap());
    stderr.read_line(&mut line).unwrap();
    consumer.kill().unwrap();
    consumer.wait().unwrap();
    assert!(line.contains("; retrying"), "{line}");
}

/// An acknowledged deletion must hold on any later leader.
#[test]
fn record_deletion_survives_leader_failover() {
    let mut zones = start_cluster();
    for round in 0..5 {
        let topic = format!("deleted-{round}");
        zones.create_topic(&topic, 1).unwrap();
        let addresses = zones.addresses();
        let old_leader = crate::wait_for_leader(&addresses, &topic, 0);
        let leader_index = addresses
            .iter()
            .position(|address| *address == old_leader)
            .unwrap();
        let mut http = http::Connection::open(&zones.brokers[leader_index].http_address()).unwrap();
        let deadline = Instant::now() + wait::TIMEOUT;
        // Each core receives metadata independently, so this connection's core may not have the
        // topic yet.
        while let Err(error) = message_api::publish(&mut http, &topic, &[("key", "text"); 100]) {
            assert!(Instant::now() < deadline, "{error}");
            sleep_secs(0.05);
        }
        let deletion = json!({"offsets": [{"partition": 0, "offset": 100}]});
        let path = format!("/v1/topics/{topic}/messages:delete");
        let response = http.request("POST", &path, &serde_json::to_vec(&deletion).unwrap());
        let response = response.unwrap();
        let body = String::from_utf8_lossy(&response.body);
        assert_eq!(response.status, 200, "{body}");

        zones.brokers[leader_index].kill9().unwrap();
        let others = [&addresses[..leader_index], &addresses[leader_index + 1..]].concat();
        let deadline = Instant::now() + wait::TIMEOUT;
        while leader(&others, &topic, 0).is_none_or(|next| next == old_leader) {
            assert!(
                Instant::now() < deadline,
                "timed out waiting for a new leader"
            );
            sleep_secs(0.05);
        }
        let states = partition_states(&zones.brokers[(leader_index + 1) % 3], &topic).unwrap();
        assert_eq!(states[0]["log_start_offset"], json!(100), "{states:?}");
        zones.brokers[leader_index].restart().unwrap();
        zones.wait_fully_replicated().unwrap();
    }
}

/// KIP-392: follower fetching avoids cross-zone traffic.
#[test]
#[ignore = "requires kcat"]
fn consumer_fetches_from_replica_in_its_zone() {
    let zones = start_cluster();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    load.check();
    zones.wait_converged(TOPIC).unwrap();
    let fetched = || -> Vec<u64> {
        let brokers = zones.brokers.iter();
        let counters = brokers.map(|broker| broker.counter("corelog_fetched_bytes_total"));
        counters.map(Result::unwrap).collect()
    };
    let bootstrap = zones.addresses().join(",");
    let before = fetched();
    let output = Command::new("kcat")
        .args(["-C", "-b", &bootstrap, "-t", TOPIC, "-o", "beginning", "-e"])
        .args(["-X", "client.rack=c"])
        .output()
        .unwrap();
    let bytes = output.stdout.len() as u64;
    let after = fetched();
    let counts = after
        .iter()
        .zip(&before)
        .map(|(after, before)| after - before);
    let counts: Vec<u64> = counts.collect();
    assert!(bytes > 0 && counts[2] >= bytes, "{bytes} bytes: {counts:?}");
    assert_eq!(counts[..2], [0, 0], "brokers in other zones served fetches");
}

/// KIP-460 and KIP-455, with the requests that Kafka's tools send.
#[test]
fn kafka_api_elects_leaders_and_reassigns_replicas() {
    let zones = start_cluster();
    let mut connection = Connection::open(&zones.addresses()[0]).unwrap();
    let partition = |topic: &str| {
        let current = zones.brokers[0].kafka().unwrap().metadata().unwrap();
        let mut topics = current.topics.into_iter();
        let found = topics.find(|entry| entry.name.as_deref() == Some(topic));
        found.unwrap().partitions.remove(0)
    };
    let replicas = partition(TOPIC).replica_nodes;
    let elect = ElectLeadersRequest {
        topic_partitions: Some(vec![ElectLeadersTopic {
            topic: TOPIC.into(),
            partitions: vec![0],
        }]),
        ..ElectLeadersRequest::default()
    };
    let mut election = || -> ErrorCode {
        let response = connection.request(&elect, 2).unwrap();
        response.replica_election_results[0].partition_result[0].error_code
    };
    assert_eq!(election(), ErrorCode::ELECTION_NOT_NEEDED);
    let moved = zones.request_change(&json!({
        "change": "move_leader", "topic": TOPIC, "partition": 0, "to": replicas[1],
    }));
    assert_eq!(moved.unwrap(), 204);
    wait::until("the leader moves", || {
        partition(TOPIC).leader_id == replicas[1]
    });
    assert_eq!(election(), ErrorCode::NONE);
    zones.wait_fully_replicated().unwrap();
    wait::until("the preferred replica leads", || {
        partition(TOPIC).leader_id == replicas[0]
    });

    zones.create_topic_with_replicas("single", 1, 1).unwrap();
    let load = Load::start(&zones.addresses(), "single", 1);
    sleep_secs(0.5);
    let mut reassign = |replicas: Option<Vec<i32>>| -> ErrorCode {
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![ReassignableTopic {
                name: "single".into(),
                partitions: vec![ReassignablePartition {
                    partition_index: 0,
                    replicas,
                }],
            }],
            ..AlterPartitionReassignmentsRequest::default()
        };
        let response = connection.request(&request, 1).unwrap();
        response.responses[0].partitions[0].error_code
    };
    assert_eq!(reassign(None), ErrorCode::NO_REASSIGNMENT_IN_PROGRESS);
    let unknown = reassign(Some(vec![9]));
    assert_eq!(unknown, ErrorCode::INVALID_REPLICA_ASSIGNMENT);
    let other = partition("single").replica_nodes[0] % 3 + 1;
    for target in [
        vec![other],
        vec![1, 2, 3],
        vec![3, 1, 2],
        vec![2, 3],
        vec![1],
    ] {
        assert_eq!(reassign(Some(target.clone())), ErrorCode::NONE);
        wait::until("the reassignment finishes", || {
            let current = partition("single");
            current.replica_nodes == target && current.isr_nodes == target
        });
        load.wait_for_progress();
    }
    let list = ListPartitionReassignmentsRequest::default();
    assert_eq!(connection.request(&list, 0).unwrap().topics, []);
    for (replicas, status) in [(&[2][..], 400), (&[3, 2], 204)] {
        let change =
            json!({"change": "reassign", "topic": TOPIC, "partition": 0, "replicas": replicas});
        assert_eq!(zones.request_change(&change).unwrap(), status);
    }
    wait::until("a replica is removed", || {
        partition(TOPIC).replica_nodes == [3, 2]
    });
    load.check();
}

#[test]
fn broker_removes_topic_deleted_while_it_was_down() {
    let mut zones = start_cluster();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    sleep_secs(0.5);
    load.check();
    zones.brokers[1].kill9().unwrap();
    let mut connection = http::Connection::open(&zones.brokers[0].http_address()).unwrap();
    let path = format!("/v1/topics/{TOPIC}");
    let described = connection.request("GET", &path, b"").unwrap();
    let described: Value = serde_json::from_slice(&described.body).unwrap();
    let deleted = connection.request("DELETE", &path, b"").unwrap();
    assert_eq!(deleted.status, 204);
    zones.brokers[1].restart().unwrap();
    let topics = zones.brokers[1].data_directory().join("topics");
    let directory = topics.join(described["id"].as_str().unwrap());
    let started_at = Instant::now();
    while directory.exists() && started_at.elapsed() < wait::TIMEOUT {
        sleep_secs(0.05);
    }
    assert!(topics.exists() && !directory.exists());
}

#[test]
fn two_zone_outage_loses_no_records() {
    let mut zones = start_cluster();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    sleep_secs(2.0);
    for broker in &mut zones.brokers[1..] {
        broker.kill9().unwrap();
    }
    sleep_secs(4.0);
    let survivor = zones.addresses()[0].clone();
    let mut connection = Connection::open(&survivor).unwrap();
    let fetched = connection.fetch(TOPIC, 0, 0).unwrap();
    assert_ne!(fetched.error_code, ErrorCode::OFFSET_OUT_OF_RANGE);
    for broker in &mut zones.brokers[1..] {
        broker.spawn().unwrap();
    }
    for broker in &mut zones.brokers[1..] {
        broker.wait_ready().unwrap();
    }
    zones.wait_fully_replicated().unwrap();
    sleep_secs(1.0);
    load.check();
}

#[test]
fn rolled_back_and_corrupt_brokers_are_rebuilt_under_load() {
    let mut zones = start_cluster();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    let rebuilds = |broker: &Broker| broker.counter("corelog_control_rebuilds_total").unwrap();
    // A follower, then the first controller, which has no `seed_brokers` setting.
    for victim in [2, 0] {
        load.wait_for_progress();
        let broker = &mut zones.brokers[victim];
        let directory = broker.data_directory();
        let backup = directory.with_extension("backup");
        broker.stop().unwrap();
        let mut copy = Command::new("cp");
        copy.args(["-a", "--sparse=always"])
            .args([&directory, &backup]);
        assert!(copy.status().unwrap().success());
        broker.restart().unwrap();
        assert_eq!(rebuilds(broker), 0);
        load.wait_for_progress();
        broker.kill9().unwrap();
        std::fs::remove_dir_all(&directory).unwrap();
        std::fs::rename(&backup, &directory).unwrap();
        broker.restart().unwrap();
        assert_eq!(rebuilds(broker), 1);
        let log = std::fs::read_to_string(broker.log_path()).unwrap();
        let discarded = log.lines().find(|line| line.contains("discarded replicas"));
        assert!(
            discarded.is_some_and(|line| !line.contains("replicas=0")),
            "{log}"
        );
        zones.wait_fully_replicated().unwrap();
    }
    // The two rebuilt brokers now have to serve everything.
    let broker = &mut zones.brokers[1];
    broker.kill9().unwrap();
    load.wait_for_progress();
    std::fs::write(
        broker.data_directory().join("control/metadata.redb"),
        [7; 8_192],
    )
    .unwrap();
    broker.restart().unwrap();
    assert_eq!(rebuilds(broker), 1);
    zones.wait_fully_replicated().unwrap();
    load.check();
}

#[test]
fn broker_with_wiped_disk_rebuilds_its_replicas() {
    let mut zones = start_cluster();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    load.wait_for_progress();
    zones.wait_converged(TOPIC).unwrap();
    let victim = &mut zones.brokers[2];
    victim.kill9().unwrap();
    std::fs::remove_dir_all(victim.data_directory()).unwrap();
    sleep_secs(1.0);
    victim.restart().unwrap();
    // The broker must detect the lost replicas before it can rebuild them.
    wait::until("the broker reports its lost replicas", || {
        zones.brokers[2]
            .counter("corelog_replicas_lost_total")
            .unwrap()
            >= PARTITIONS as u64
    });
    zones.wait_converged(TOPIC).unwrap();
    // Kill one of the original replicas, so that the quorum depends on the rebuilt ones.
    zones.brokers[0].kill9().unwrap();
    load.wait_for_progress();
    load.check();
}

#[test]
fn idle_connections_to_the_control_port_do_not_exhaust_file_descriptors() {
    let zones = TestCluster::start().unwrap();
    let directory = format!("/proc/{}/fd", zones.brokers[0].process_id().unwrap());
    let descriptors = || std::fs::read_dir(&directory).unwrap().count();
    let before = descriptors();
    let connect = |_| {
        let stream = std::net::TcpStream::connect(("127.0.0.1", zones.control_ports[0])).unwrap();
        // The challenge shows that the broker has accepted the connection.
        stream.peek(&mut [0]).unwrap();
        stream
    };
    let _idle: Vec<_> = (0..500).map(connect).collect();
    assert!(descriptors() < before + 250);
    zones.create_topic(TOPIC, 1).unwrap();
}
