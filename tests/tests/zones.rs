//! Three brokers in three zones, on real processes, disks and sockets: what may happen to one of them loses nothing that
//! was acknowledged, and stores nothing twice.
//!
//! `./test --only zones` runs them against the release binary.
#![allow(clippy::unwrap_used, clippy::panic)]

#[path = "zones/addresses.rs"]
mod addresses;
#[path = "zones/recovery.rs"]
mod recovery;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_tests::broker::{Broker, binary};
use corelog_tests::http;
use corelog_tests::kafka::Connection;
use corelog_tests::message_api;
use corelog_tests::wait;
use corelog_tests::zones::load::{Load, Published, batch};
use corelog_tests::zones::{Zones, leader, metadata, states_at};
use corelog_wire::{
    AlterConfigsRequest, AlterConfigsResource, AlterPartitionReassignmentsRequest, AlterableConfig,
    ElectLeadersRequest, ElectLeadersTopic, ErrorCode, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic, ListPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use serde_json::{Value, json};

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 6;

fn started() -> Zones {
    let zones = Zones::start().unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    zones
}

/// Lets the load run for a while.
fn pass(seconds: f64) {
    std::thread::sleep(Duration::from_secs_f64(seconds));
}

/// Asks again while a client would: a new leader learns first what is committed.
fn patiently<T>(ask: impl Fn() -> T, code: impl Fn(&T) -> ErrorCode) -> T {
    let begun = Instant::now();
    loop {
        let answer = ask();
        if !code(&answer).is_retriable() || begun.elapsed() > wait::TIMEOUT {
            return answer;
        }
        pass(0.05);
    }
}

fn tell_longest_gap(published: &[Published]) {
    let gaps = published.iter().map(Published::longest_gap);
    let longest = gaps.max().unwrap_or_default();
    println!("longest time without an acknowledgement: {longest:?}");
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn metadata_waits_for_the_election_after_the_controller_is_killed() {
    let mut zones = started();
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
        let response = connection.ask(&request, 9).unwrap();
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
        zones.wait_whole().unwrap();
    }
    panic!("no Metadata response waited for the new leaders");
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn any_broker_may_be_killed_under_load() {
    let mut zones = started();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    for round in 0..6 {
        pass(1.0);
        let victim = round % zones.brokers.len();
        zones.brokers[victim].kill9().unwrap();
        pass(3.0);
        zones.brokers[victim].restart().unwrap();
        zones.wait_whole().unwrap();
    }
    tell_longest_gap(&load.check());
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn all_brokers_killed_at_once_come_back_with_everything() {
    let mut zones = started();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    let rounds = std::env::var("CORELOG_ROUNDS").map_or(5, |text| text.parse().unwrap());
    for _ in 0..rounds {
        pass(1.0);
        for broker in &mut zones.brokers {
            broker.kill9().unwrap();
        }
        for broker in &mut zones.brokers {
            broker.spawn().unwrap();
        }
        for broker in &mut zones.brokers {
            broker.wait_ready().unwrap();
        }
        zones.wait_whole().unwrap();
    }
    pass(1.0);
    load.check();
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn a_leader_that_stood_still_does_not_lead_any_more() {
    let zones = started();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    for victim in 0..zones.brokers.len() {
        pass(1.0);
        zones.brokers[victim].signal(libc::SIGSTOP).unwrap();
        // Longer than its session with the control plane.
        pass(5.0);
        zones.brokers[victim].signal(libc::SIGCONT).unwrap();
        zones.wait_whole().unwrap();
    }
    tell_longest_gap(&load.check());
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn a_topic_is_described_when_most_brokers_are_gone() {
    let mut zones = started();
    zones.wait_whole().unwrap();
    zones.brokers[0].kill9().unwrap();
    zones.brokers[1].kill9().unwrap();
    let mut command = Command::new(binary().unwrap());
    command.args(["topic", "describe", TOPIC, "--json", "--bootstrap"]);
    command.arg(zones.brokers[2].kafka_address());
    let told = command.output().unwrap();
    let described: Value = serde_json::from_slice(&told.stdout).unwrap_or_else(|_| {
        panic!("{}", String::from_utf8_lossy(&told.stderr));
    });
    let partitions = described["partitions"].as_array().unwrap();
    assert_eq!(partitions.len(), PARTITIONS as usize);
    for partition in partitions {
        let copies = partition["copies"].as_array().map(Vec::len);
        assert_eq!(copies, Some(3), "{partition}");
    }
    // Whoever reads from the beginning waits for the leaders, and hears of it.
    let mut command = Command::new(binary().unwrap());
    command.args(["consume", TOPIC, "--from", "earliest", "--bootstrap"]);
    command.arg(zones.brokers[2].kafka_address());
    let mut reader = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    let mut notes = BufReader::new(reader.stderr.take().unwrap());
    notes.read_line(&mut line).unwrap();
    reader.kill().unwrap();
    reader.wait().unwrap();
    assert!(line.contains("trying again"), "{line}");
}

/// Whoever makes a topic publishes to it next, and is not refused since its leaders were only told of it.
#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn a_topic_takes_publishes_as_soon_as_it_is_there() {
    let zones = Zones::start().unwrap();
    let addresses = zones.addresses();
    let open = |address: &String| (address.clone(), Connection::open(address).unwrap());
    let mut connections: BTreeMap<String, Connection> = addresses.iter().map(open).collect();
    let any = connections.values_mut().next().unwrap();
    let producer = any.init_producer().unwrap();
    for round in 0..10 {
        let topic = format!("{TOPIC}-{round}");
        zones.order_topic(&topic, PARTITIONS, 3).unwrap();
        for partition in 0..PARTITIONS {
            let leader = leader(&addresses, &topic, partition).unwrap();
            let connection = connections.get_mut(&leader).unwrap();
            let answer = connection.produce(&topic, partition, batch(producer, 0));
            assert_eq!(answer.unwrap().error_code, ErrorCode::NONE, "{topic}");
        }
    }
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn any_broker_answers_over_http_for_any_partition() {
    let zones = Zones::start().unwrap();
    // At once: the first request waits for leaders.
    let ask = |broker: &Broker, path: &str, body: Value| -> Value {
        let mut connection = http::Connection::open(&broker.http_address()).unwrap();
        let body = serde_json::to_vec(&body).unwrap();
        let answer = connection.request("POST", path, &body).unwrap();
        let read = serde_json::from_slice(&answer.body).unwrap_or_default();
        assert!((200..300).contains(&answer.status), "{path}: {read}");
        read
    };
    let [first, second, third] = &zones.brokers[..] else {
        panic!("three brokers")
    };
    ask(
        first,
        "/v1/topics",
        json!({"name": TOPIC, "partitions": PARTITIONS}),
    );
    for broker in &zones.brokers {
        let messages: Vec<Value> = (0..20)
            .map(|key| json!({"message_key": format!("key {key}"), "payload": "text"}))
            .collect();
        let path = format!("/v1/topics/{TOPIC}/messages:publish");
        let answer = ask(broker, &path, json!({ "messages": messages }));
        assert_eq!(answer["failed"], json!(0), "{answer}");
        assert_eq!(answer["durability"], json!("two-zones"));
    }
    let fetch = json!({"topic": TOPIC, "max_messages": 100, "max_wait_ms": 1000});
    let mut offsets = Value::Null;
    for broker in &zones.brokers {
        let answer = ask(broker, "/v1/groups/billing/messages:fetch", fetch.clone());
        assert_eq!(answer["messages"].as_array().unwrap().len(), 60);
        offsets = answer["next_offsets"].clone();
    }
    for one in offsets.as_array_mut().unwrap() {
        one.as_object_mut().unwrap().remove("watermark");
    }
    ask(
        second,
        "/v1/groups/billing/offsets:commit",
        json!({ "offsets": offsets }),
    );
    let answer = ask(third, "/v1/groups/billing/messages:fetch", fetch);
    assert_eq!(answer["messages"], json!([]));
    let mut connection = http::Connection::open(&third.http_address()).unwrap();
    let described = connection.request("GET", &format!("/v1/topics/{TOPIC}"), b"");
    let described: Value = serde_json::from_slice(&described.unwrap().body).unwrap();
    for state in described["partition_states"].as_array().unwrap() {
        let replicas = state["replicas"].as_array().unwrap();
        let mut zones: Vec<&str> = replicas
            .iter()
            .filter_map(|one| one["zone"].as_str())
            .collect();
        zones.sort_unstable();
        assert_eq!(zones, ["a", "b", "c"], "{state}");
        let is_leader =
            |one: &&Value| one["role"] == "leader" && one["agreed_end"] == state["log_end"];
        assert_eq!(replicas.iter().filter(is_leader).count(), 1, "{state}");
    }
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn a_producer_id_that_was_made_up_is_not_the_next_one_given_out() {
    let zones = started();
    let mut http = http::Connection::open(&zones.brokers[0].http_address()).unwrap();
    let mut given = || {
        let producer = http.post("/v1/producers", &json!({})).unwrap();
        producer["producer_id"].as_u64().unwrap()
    };
    let (first, second) = (given(), given());
    assert!(second > first + 1, "{first}, then {second}");
    let path = format!("/v1/topics/{TOPIC}/messages:publish");
    for (id, payload) in [(second + 1, "made up"), (given(), "honest")] {
        let message = json!({"partition": 0, "sequence": 0, "payload": payload});
        let publish = json!({"producer_id": id, "producer_epoch": 0, "messages": [message]});
        let mut http = http::Connection::open(&zones.brokers[0].http_address()).unwrap();
        let answer = http.post(&path, &publish).unwrap();
        assert_eq!(
            answer["messages"][0]["status"], "stored",
            "{payload}: {answer}"
        );
    }
}

/// An answered deletion holds whoever leads next.
#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn deleted_records_stay_deleted_when_their_leader_dies() {
    let mut zones = started();
    for round in 0..5 {
        let topic = format!("deleted-{round}");
        zones.create_topic(&topic, 1).unwrap();
        let addresses = zones.addresses();
        let leads = leader(&addresses, &topic, 0).unwrap();
        let at = addresses.iter().position(|one| *one == leads).unwrap();
        let mut http = http::Connection::open(&zones.brokers[at].http_address()).unwrap();
        let until = Instant::now() + wait::TIMEOUT;
        // The core that serves this connection hears of the topic on its own way.
        while let Err(error) = message_api::publish(&mut http, &topic, &[("key", "text"); 100]) {
            assert!(Instant::now() < until, "{error}");
            pass(0.05);
        }
        let deletion = json!({"offsets": [{"partition": 0, "offset": 100}]});
        let path = format!("/v1/topics/{topic}/messages:delete");
        let answer = http.request("POST", &path, &serde_json::to_vec(&deletion).unwrap());
        let answer = answer.unwrap();
        let told = String::from_utf8_lossy(&answer.body);
        assert_eq!(answer.status, 200, "{told}");

        zones.brokers[at].kill9().unwrap();
        let others = [&addresses[..at], &addresses[at + 1..]].concat();
        let until = Instant::now() + wait::TIMEOUT;
        while leader(&others, &topic, 0).is_none_or(|next| next == leads) {
            assert!(Instant::now() < until, "nobody leads");
            pass(0.05);
        }
        let states = states_at(&zones.brokers[(at + 1) % 3], &topic).unwrap();
        assert_eq!(states[0]["log_start"], json!(100), "{states:?}");
        zones.brokers[at].restart().unwrap();
        zones.wait_whole().unwrap();
    }
}

/// KIP-392: what is read costs nothing between zones.
#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn a_consumer_reads_from_the_broker_in_its_own_zone() {
    let zones = started();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    load.check();
    zones.wait_agreed(TOPIC).unwrap();
    let fetched = || -> Vec<u64> {
        let brokers = zones.brokers.iter();
        let counted = brokers.map(|broker| broker.counter("corelog_fetched_bytes_total"));
        counted.map(Result::unwrap).collect()
    };
    let bootstrap = zones.addresses().join(",");
    let before = fetched();
    let read = Command::new("kcat")
        .args(["-C", "-b", &bootstrap, "-t", TOPIC, "-o", "beginning", "-e"])
        .args(["-X", "client.rack=c"])
        .output()
        .unwrap();
    let bytes = read.stdout.len() as u64;
    let after = fetched();
    let counts = after
        .iter()
        .zip(&before)
        .map(|(after, before)| after - before);
    let counts: Vec<u64> = counts.collect();
    assert!(bytes > 0 && counts[2] >= bytes, "{bytes} bytes: {counts:?}");
    assert_eq!(counts[..2], [0, 0], "other zones are not asked");
}

/// KIP-460 and KIP-455, as Kafka's own tools ask.
#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn leaders_are_elected_and_replicas_reassigned_over_the_wire() {
    let zones = started();
    let mut connection = Connection::open(&zones.addresses()[0]).unwrap();
    let partition = |topic: &str| {
        let known = metadata(&zones.addresses()).unwrap();
        let mut topics = known.topics.into_iter();
        let found = topics.find(|one| one.name.as_deref() == Some(topic));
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
        let answer = connection.ask(&elect, 2).unwrap();
        answer.replica_election_results[0].partition_result[0].error_code
    };
    assert_eq!(election(), ErrorCode::ELECTION_NOT_NEEDED);
    let moved = zones.change(&json!({
        "change": "move_leader", "topic": TOPIC, "partition": 0, "to": replicas[1],
    }));
    assert_eq!(moved.unwrap(), 204);
    wait::until("the leader moves", || {
        partition(TOPIC).leader_id == replicas[1]
    });
    assert_eq!(election(), ErrorCode::NONE);
    zones.wait_whole().unwrap();
    wait::until("the preferred replica leads", || {
        partition(TOPIC).leader_id == replicas[0]
    });

    zones.create_topic_with("single", 1, 1).unwrap();
    let load = Load::start(&zones.addresses(), "single", 1);
    pass(0.5);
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
        let answer = connection.ask(&request, 1).unwrap();
        answer.responses[0].partitions[0].error_code
    };
    assert_eq!(reassign(None), ErrorCode::NO_REASSIGNMENT_IN_PROGRESS);
    let unknown = reassign(Some(vec![9]));
    assert_eq!(unknown, ErrorCode::INVALID_REPLICA_ASSIGNMENT);
    let other = partition("single").replica_nodes[0] % 3 + 1;
    for wanted in [
        vec![other],
        vec![1, 2, 3],
        vec![3, 1, 2],
        vec![2, 3],
        vec![1],
    ] {
        assert_eq!(reassign(Some(wanted.clone())), ErrorCode::NONE);
        wait::until("the reassignment finishes", || {
            let known = partition("single");
            known.replica_nodes == wanted && known.isr_nodes == wanted
        });
        load.wait_taken();
    }
    let list = ListPartitionReassignmentsRequest::default();
    assert_eq!(connection.ask(&list, 0).unwrap().topics, []);
    for (replicas, status) in [(&[2][..], 400), (&[3, 2], 204)] {
        let change =
            json!({"change": "reassign", "topic": TOPIC, "partition": 0, "replicas": replicas});
        assert_eq!(zones.change(&change).unwrap(), status);
    }
    wait::until("a replica is removed", || {
        partition(TOPIC).replica_nodes == [3, 2]
    });
    load.check();
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn every_copy_finds_records_by_the_time_of_their_append() {
    let zones = started();
    let connect = || {
        let leader = leader(&zones.addresses(), TOPIC, 0).unwrap();
        Connection::open(&leader).unwrap()
    };
    let append_time = AlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: 2,
            resource_name: TOPIC.into(),
            configs: vec![AlterableConfig {
                name: "message.timestamp.type".into(),
                value: Some("LogAppendTime".into()),
            }],
        }],
        validate_only: false,
    };
    let altered = connect().ask(&append_time, 2).unwrap();
    assert_eq!(altered.responses[0].error_code, ErrorCode::NONE);
    let mut placed = Vec::new();
    for _ in 0..3 {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(7, None, Some(b"v"), &[]).unwrap();
        let batch = builder.build().unwrap().freeze();
        let publish = || connect().produce(TOPIC, 0, batch.clone()).unwrap();
        let kept = patiently(publish, |kept| kept.error_code);
        assert!(kept.log_append_time_ms > 7, "{kept:?}");
        placed.push((kept.base_offset, kept.log_append_time_ms));
        pass(0.01);
    }
    for (index, broker) in zones.brokers.iter().enumerate() {
        let change = json!({
            "change": "move_leader", "topic": TOPIC, "partition": 0, "to": index + 1,
        });
        let begun = Instant::now();
        // A copy that has not heard of everything yet is not taken.
        while leader(&zones.addresses(), TOPIC, 0) != Some(broker.kafka_address()) {
            assert!(begun.elapsed() < wait::TIMEOUT, "{index}");
            zones.change(&change).unwrap();
            pass(0.05);
        }
        for (offset, timestamp) in &placed {
            let by_time = ListOffsetsRequest {
                topics: vec![ListOffsetsTopic {
                    name: TOPIC.into(),
                    partitions: vec![ListOffsetsPartition {
                        current_leader_epoch: -1,
                        timestamp: *timestamp,
                        ..ListOffsetsPartition::default()
                    }],
                }],
                ..ListOffsetsRequest::default()
            };
            let find = || {
                let mut answer = connect().ask(&by_time, 7).unwrap();
                answer.topics.remove(0).partitions.remove(0)
            };
            let found = patiently(find, |found| found.error_code);
            assert_eq!((found.offset, found.timestamp), (*offset, *timestamp));
        }
    }
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn a_topic_deleted_while_a_broker_was_down_leaves_nothing_there() {
    let mut zones = started();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    pass(0.5);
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
    let folder = topics.join(described["id"].as_str().unwrap());
    let begun = Instant::now();
    while folder.exists() && begun.elapsed() < wait::TIMEOUT {
        pass(0.05);
    }
    assert!(topics.exists() && !folder.exists());
}

/// An upgrade: each broker ends in order and starts again, and whoever publishes with an ordinary client sees nothing of
/// it. `CORELOG_EARLIER_BIN` names the build that the cluster comes from; without it, it is the same one.
#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn a_rolling_restart_onto_the_next_build_costs_a_client_nothing() {
    let earlier = std::env::var_os("CORELOG_EARLIER_BIN").map(PathBuf::from);
    let mut zones = Zones::start_with(earlier).unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    let bootstrap = zones.addresses().join(",");
    let corelog = |arguments: &[&str]| {
        let mut command = Command::new(binary().unwrap());
        command.args(arguments).args(["--bootstrap", &bootstrap]);
        command
    };
    let mut publisher = corelog(&["publish", TOPIC, "--key-field", "1"]);
    let mut publisher = publisher.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = publisher.stdin.take().unwrap();
    let is_over = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&is_over);
    let writing = std::thread::spawn(move || {
        let mut lines = 0;
        while !told.load(Ordering::Relaxed) {
            writeln!(input, "key {}\t{lines}", lines % 50).unwrap();
            lines += 1;
            std::thread::sleep(Duration::from_micros(200));
        }
        lines
    });
    for broker in 0..zones.brokers.len() {
        pass(1.0);
        zones.brokers[broker].stop().unwrap();
        zones.brokers[broker].upgrade_to(binary().unwrap());
        zones.brokers[broker].restart().unwrap();
        zones.wait_whole().unwrap();
    }
    is_over.store(true, Ordering::Relaxed);
    let lines = writing.join().unwrap();
    assert!(publisher.wait().unwrap().success());
    let read = corelog(&["consume", TOPIC, "--from", "earliest", "--exit-at-end"]).output();
    let text = String::from_utf8(read.unwrap().stdout).unwrap();
    // Each once, and in order for each key.
    let mut next: BTreeMap<&str, usize> = BTreeMap::new();
    for (key, number) in text.lines().filter_map(|line| line.split_once('\t')) {
        let number: usize = number.parse().unwrap();
        let expected = next.entry(key).or_insert(number % 50);
        assert_eq!(number, *expected, "{key}");
        *expected += 50;
    }
    assert_eq!(text.lines().count(), lines);
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn with_two_zones_gone_nothing_is_taken_and_nothing_forgotten() {
    let mut zones = started();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    pass(2.0);
    for broker in &mut zones.brokers[1..] {
        broker.kill9().unwrap();
    }
    pass(4.0);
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
    zones.wait_whole().unwrap();
    pass(1.0);
    load.check();
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn rolled_back_and_corrupt_brokers_are_rebuilt_under_load() {
    let mut zones = started();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    let rebuilds = |broker: &Broker| broker.counter("corelog_control_rebuilds_total").unwrap();
    // A follower, then the first controller, which has no `join` setting.
    for victim in [2, 0] {
        load.wait_taken();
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
        load.wait_taken();
        broker.kill9().unwrap();
        std::fs::remove_dir_all(&directory).unwrap();
        std::fs::rename(&backup, &directory).unwrap();
        broker.restart().unwrap();
        assert_eq!(rebuilds(broker), 1);
        let log = std::fs::read_to_string(broker.log_path()).unwrap();
        let discarded = log
            .lines()
            .find(|line| line.contains("discarded rolled-back replicas"));
        assert!(
            discarded.is_some_and(|line| !line.contains("replicas=0")),
            "{log}"
        );
        zones.wait_whole().unwrap();
    }
    // The two rebuilt brokers now have to serve everything.
    let broker = &mut zones.brokers[1];
    broker.kill9().unwrap();
    load.wait_taken();
    std::fs::write(
        broker.data_directory().join("control/metadata.redb"),
        [7; 8_192],
    )
    .unwrap();
    broker.restart().unwrap();
    assert_eq!(rebuilds(broker), 1);
    zones.wait_whole().unwrap();
    load.check();
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn a_broker_with_an_emptied_disk_is_filled_again() {
    let mut zones = started();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    load.wait_taken();
    zones.wait_agreed(TOPIC).unwrap();
    let victim = &mut zones.brokers[2];
    victim.kill9().unwrap();
    std::fs::remove_dir_all(victim.data_directory()).unwrap();
    pass(1.0);
    victim.restart().unwrap();
    // What is gone is noticed first, and then filled again.
    wait::until("the broker reports its lost replicas", || {
        zones.brokers[2]
            .counter("corelog_logs_forgotten_total")
            .unwrap()
            >= PARTITIONS as u64
    });
    zones.wait_agreed(TOPIC).unwrap();
    // Whoever had the records before goes, and the new copies have to do.
    zones.brokers[0].kill9().unwrap();
    load.wait_taken();
    load.check();
}

#[test]
#[ignore = "needs the built program; ./test --only zones"]
fn idle_connections_to_the_control_port_do_not_exhaust_file_descriptors() {
    let zones = Zones::start().unwrap();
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
