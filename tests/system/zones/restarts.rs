//! Controlled shutdown and `cluster drain`.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use corelog_client::core::{ConsumerSettings, ProducerSettings, StartAt};
use corelog_client::tokio::{Client, Consumer, Producer};
use corelog_client::transport::ClientSettings;
use corelog_harness::broker::{Broker, binary};
use corelog_harness::zones::records::batch;
use corelog_harness::zones::{TestCluster, leader};
use corelog_harness::{http, wait};
use corelog_steps::delivery::kafka::{self as share, Member};
use corelog_steps::native_client::{publish_to, results, sorted};
use corelog_wire::{ErrorCode, PartitionProduceData, ProduceRequest, TopicProduceData};
use serde_json::{Value, json};

use super::{PARTITIONS, TOPIC, print_longest_gap, start_cluster};
use crate::load::Load;

fn cluster_command(zones: &TestCluster, command: &str, index: usize) {
    let output = Command::new(binary().unwrap())
        .arg("cluster")
        .args(command.split(' '))
        .arg((index + 1).to_string())
        .args(["--http", &zones.brokers[0].http_address()])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn wait_until_leader(zones: &TestCluster, index: usize) {
    wait::until("the broker leads its partition", || {
        let address = zones.brokers[index].kafka_address();
        leader(&zones.addresses(), TOPIC, index as i32) == Some(address)
    });
}

/// Publishes to a broker until it rejects a batch, and returns the leader that it names.
fn first_hint(broker: &Broker, partition: i32) -> i32 {
    let mut connection = broker.kafka().unwrap();
    let producer = connection.init_producer().unwrap();
    let mut responses = (0..).map(|number| {
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: TOPIC.into(),
                partition_data: vec![PartitionProduceData {
                    index: partition,
                    records: batch(producer, number).into(),
                }],
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        let mut response = connection.request(&request, 10).unwrap();
        response.responses[0].partition_responses.remove(0)
    });
    let rejected = responses.find(|response| response.error_code != ErrorCode::NONE);
    rejected.unwrap().current_leader.leader_id
}

#[test]
fn stopping_controller_hands_over_everything_and_gets_its_leaders_back() {
    let mut zones = start_cluster();
    zones.spread_leaders(TOPIC, PARTITIONS).unwrap();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    load.wait_for_progress();
    let index = zones.controller_index().unwrap();
    let mut idle = zones.brokers[index].kafka().unwrap();
    idle.init_producer().unwrap();
    assert!(zones.brokers[index].stop().unwrap().success());
    // A client that does not read from an idle connection must not lose a request to it.
    let idle = idle.into_socket().unwrap();
    wait::until("the connection is reset", || {
        idle.take_error().unwrap().is_some()
    });
    let log = zones.brokers[index].log_tail();
    assert!(log.contains("handover complete"), "{log}");
    load.wait_for_progress();
    zones.brokers[index].restart().unwrap();
    wait_until_leader(&zones, index);
    load.wait_for_progress();
    print_longest_gap(&load.check());

    // Nobody is left to take over, so nobody may wait for that.
    thread::scope(|scope| {
        for broker in &mut zones.brokers {
            scope.spawn(|| assert!(broker.stop().unwrap().success()));
        }
    });
    for log in zones.brokers.iter().map(Broker::log_tail) {
        assert!(!log.contains("no other replica has caught up"), "{log}");
    }
}

#[test]
fn drain_redirects_kafka_clients_and_fails_no_http_publish() {
    let zones = start_cluster();
    // On a slow machine, an election may outlast the bounded wait. Without the wait no round succeeds.
    let is_invisible = (0..5).any(|_| {
        zones.spread_leaders(TOPIC, PARTITIONS).unwrap();
        let index = zones.controller_index().unwrap();
        wait_until_leader(&zones, index);
        let broker = &zones.brokers[index];
        let mut failures = Vec::new();
        let hint = thread::scope(|scope| {
            let hint = scope.spawn(|| first_hint(broker, index as i32));
            let drain = scope.spawn(|| cluster_command(&zones, "drain", index));
            let mut http = zones.brokers[(index + 1) % 3].http().unwrap();
            let body = json!({ "messages": [{ "partition": index, "payload": "x" }] }).to_string();
            while !drain.is_finished() {
                let path = "/v1/topics/orders/messages:publish";
                let response = http.request("POST", path, body.as_bytes()).unwrap();
                let outcome = response.json().unwrap();
                if outcome["messages"][0]["status"] != "stored" {
                    failures.push(outcome);
                }
            }
            hint.join().unwrap()
        });
        assert_eq!(
            zones.status().unwrap()["brokers"][index]["state"],
            "drained"
        );
        let metrics = broker.http().unwrap().request("GET", "/metrics", b"");
        let metrics = String::from_utf8(metrics.unwrap().body.to_vec()).unwrap();
        assert!(metrics.contains("corelog_broker_state{state=\"drained\"} 1"));
        cluster_command(&zones, "drain --cancel", index);
        wait_until_leader(&zones, index);
        println!(
            "broker {} named {hint}; failed publishes: {failures:?}",
            index + 1
        );
        hint > 0 && hint != index as i32 + 1 && failures.is_empty()
    });
    assert!(is_invisible);

    // The only successor needs the vote of a drained broker.
    let controller = zones.controller_index().unwrap();
    cluster_command(&zones, "drain", (controller + 1) % 3);
    cluster_command(&zones, "drain", controller);
    let successor = (controller + 2) % 3 + 1;
    let has_moved = |status: &Value| status["controller_id"] == successor;
    zones.wait("the controller moves", has_moved).unwrap();
}

/// Publishes one message of an idempotent producer to partition 0, and returns its outcome.
fn publish_sequence(http: &mut http::Connection, producer: &Value, sequence: u32) -> Value {
    let mut body = producer.clone();
    body["messages"] =
        json!([{ "partition": 0, "message_key": "k", "sequence": sequence, "payload": "x" }]);
    let path = "/v1/topics/orders/messages:publish";
    let response = http.request("POST", path, body.to_string().as_bytes());
    response.unwrap().json().unwrap()["messages"][0].clone()
}

#[test]
fn cancelled_handover_fails_no_idempotent_http_publish() {
    let zones = start_cluster();
    zones.spread_leaders(TOPIC, 1).unwrap();
    let (target, observer) = match zones.controller_index().unwrap() {
        1 => (2, 1),
        _ => (1, 2),
    };
    let mut http = zones.brokers[observer].http().unwrap();
    let producer = http.post("/v1/producers", &json!({})).unwrap();
    let mut sequences = 0..;
    let mut publish = || {
        let sequence = sequences.next().unwrap();
        let outcome = publish_sequence(&mut http, &producer, sequence);
        assert_eq!(outcome["status"], "stored", "{outcome}");
        assert_eq!(outcome["offset"], sequence, "{outcome}");
    };
    publish();

    // The target has just responded and lacks one record, so the handover starts but cannot complete.
    zones.brokers[target].signal(libc::SIGSTOP).unwrap();
    publish();
    let mut operator = zones.brokers[0].http().unwrap();
    let change =
        json!({ "change": "move_leader", "topic": TOPIC, "partition": 0, "to": target + 1 });
    // The request ends with the cluster at the latest.
    thread::spawn(move || operator.post("/v1/cluster/changes", &change));
    // A leader starts no handover to a replica that has been silent for longer.
    let started_at = Instant::now();
    while started_at.elapsed() < Duration::from_secs(1) {
        publish();
    }
}

#[test]
fn repeated_http_publish_does_not_overtake_a_batch_for_the_previous_leader() {
    check_order_of_first_batches(&start_cluster());
}

#[test]
fn repeated_http_publish_does_not_overtake_a_batch_of_an_ordered_topic() {
    let zones = TestCluster::start().unwrap();
    let settings = json!({ "corelog.order": "key" });
    let topic = json!({ "name": TOPIC, "partitions": 1, "settings": settings });
    let mut http = zones.brokers[0].http().unwrap();
    http.post("/v1/topics", &topic).unwrap();
    zones.wait_fully_replicated().unwrap();
    check_order_of_first_batches(&zones);
}

/// Sends a producer's second batch to a new leader before its first.
fn check_order_of_first_batches(zones: &TestCluster) {
    zones.spread_leaders(TOPIC, 1).unwrap();
    cluster_command(zones, "drain", 0);
    let mut http = zones.brokers[0].http().unwrap();
    let producer = http.post("/v1/producers", &json!({})).unwrap();

    let early = publish_sequence(&mut http, &producer, 1);
    assert_eq!(early["error"]["type"], "not_leader_or_follower", "{early}");
    for sequence in 0..2 {
        let outcome = publish_sequence(&mut http, &producer, sequence);
        assert_eq!(outcome["offset"], sequence, "{outcome}");
    }
}

#[test]
fn share_fetch_waits_for_the_next_leader() {
    let mut zones = start_cluster();
    // On a slow machine, a round may miss the election or outlast the bounded wait. Without the wait no round succeeds.
    for _ in 0..10 {
        zones.spread_leaders(TOPIC, 1).unwrap();
        let mut member = Member::new(zones.brokers[1].kafka().unwrap(), TOPIC);
        let waits = |zones: &TestCluster| {
            zones.brokers[1]
                .counter("corelog_failover_waits_total")
                .unwrap()
        };
        let earlier_waits = waits(&zones);
        zones.brokers[0].kill9().unwrap();
        let hint = share::partition(member.fetch(1, &[])).current_leader;
        if hint.leader_id != 1 && waits(&zones) > earlier_waits {
            return;
        }
        zones.brokers[0].restart().unwrap();
        zones.wait_fully_replicated().unwrap();
    }
    panic!("no ShareFetch waited for the next leader");
}

#[test]
fn broker_without_a_quorum_stops() {
    let mut zones = start_cluster();
    for broker in &mut zones.brokers[1..] {
        broker.kill9().unwrap();
    }
    assert!(zones.brokers[0].stop().unwrap().success());
    let log = zones.brokers[0].log_tail();
    assert!(log.contains("handover abandoned: no controller"), "{log}");
}

/// The number of messages in one request.
const STEP: u32 = 14;

/// Calls `publish` with consecutive ranges of numbers until `is_done`, and checks that the topic has each once and in order.
fn publish_and_check(
    address: &str,
    topic: &str,
    is_done: &AtomicBool,
    mut publish: impl AsyncFnMut(&Producer, std::ops::Range<u32>),
) {
    crate::runtimes::on_tokio(async {
        let connect = async || {
            Client::connect(address, ClientSettings::default())
                .await
                .unwrap()
        };
        let producer = Producer::start(connect().await, ProducerSettings::default());
        let mut count = 0;
        while !is_done.load(Ordering::Relaxed) {
            publish(&producer, count..count + STEP).await;
            count += STEP;
        }
        let mut consumer = Consumer::new(connect().await, ConsumerSettings::default());
        consumer
            .assign_topic(topic, StartAt::Earliest)
            .await
            .unwrap();
        let stored = results(&mut consumer, count as usize).await;
        assert!(
            stored.values().all(|numbers| numbers.is_sorted()),
            "{topic}"
        );
        assert_eq!(sorted(stored), Vec::from_iter(0..count), "{topic}");
    });
}

/// Publishes the numbers with seven keys, in a transaction if it has an id.
fn post(http: &mut http::Connection, topic: &str, id: Option<u32>, numbers: std::ops::Range<u32>) {
    let message = |number: u32| json!({ "message_key": (number % 7).to_string(), "payload": number.to_string() });
    let mut messages = Vec::from_iter(numbers.map(message));
    let mut path = format!("/v1/topics/{topic}/messages:publish");
    if let Some(id) = id {
        path = format!("/v1/transactions/worker-{id}");
        messages
            .iter_mut()
            .for_each(|message| message["topic"] = topic.into());
    }
    let body = json!({ "messages": messages }).to_string();
    let outcome = http
        .request("POST", &path, body.as_bytes())
        .unwrap()
        .json()
        .unwrap();
    assert!(
        outcome["outcome"] == "committed" || outcome["failed"] == 0,
        "{outcome}"
    );
}

#[test]
fn drain_and_stop_fail_repeat_and_reorder_no_message() {
    let mut zones = TestCluster::start().unwrap();
    for topic in ["native", "http", "atomic"] {
        zones.create_topic(topic, 3).unwrap();
    }
    let address = &zones.brokers[0].kafka_address();
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            publish_and_check(address, "native", is_done, async |producer, numbers| {
                publish_to("native", producer, numbers).await
            })
        });
        for topic in ["http", "atomic"] {
            let mut http = zones.brokers[0].http().unwrap();
            scope.spawn(move || {
                publish_and_check(address, topic, is_done, async |_, numbers| {
                    // Several ids involve the coordinators of all brokers.
                    let id = (topic == "atomic").then_some(numbers.start / STEP % 8);
                    post(&mut http, topic, id, numbers)
                })
            });
        }
        let operations = scope.spawn(|| {
            for index in 0..3 {
                cluster_command(&zones, "drain", index);
                cluster_command(&zones, "drain --cancel", index);
            }
            assert!(zones.brokers[1].stop().unwrap().success());
        });
        let result = operations.join();
        is_done.store(true, Ordering::Relaxed);
        result.unwrap();
    });
}
