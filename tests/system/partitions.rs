//! Adding partitions and moving slots without reordering keys, as specified in `docs/partitions.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corelog_client::batch::{BatchBuilder, BatchOptions};
use corelog_client::core::{ProducerRecord, ProducerSettings, StartAt};
use corelog_client::tokio::Producer;
use corelog_client::transport::wall_ms;
use corelog_client::wire::{ErrorCode, PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_harness::http::Connection;
use corelog_harness::wait;
use corelog_harness::zones::leader;
use corelog_steps::delivery::receipts;
use corelog_steps::native_client::block_on;
use corelog_steps::partitions::{classic_member, connect, grow, key_of};
use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::is_long;

const PUBLISH: &str = "/v1/topics/t/messages:publish";

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

#[test]
fn stale_publishes_are_rejected_or_recognized_as_duplicates() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 2, json!({ "corelog.order": "key" }));
    let key = key_of(2, 4);
    let mut request = fixture.post("/v1/producers", json!({}));
    request["messages"] =
        json!([{ "partition": 0, "sequence": 0, "message_key": key, "payload": "1" }]);
    fixture.post(PUBLISH, request.clone());
    let change = |fixture: &Fixture, body| fixture.request("PATCH", "/v1/topics/t", &body).1;
    for (body, detail) in [
        (json!({ "partitions": 3 }), "multiple of 2"),
        (json!({ "move_slots": [1] }), "routed"),
        (
            json!({ "partitions": 4, "settings": { "cleanup.policy": "compact" } }),
            "compacted",
        ),
    ] {
        let problem = change(&fixture, body);
        assert!(problem.to_string().contains(detail), "{problem}");
    }
    grow(&fixture, 4);
    fixture.restart();

    assert_eq!(
        fixture.post(PUBLISH, request.clone())["messages"][0]["status"],
        "duplicate"
    );
    request["messages"][0]["sequence"] = json!(1);
    assert_eq!(fixture.error(PUBLISH, request), "wrong_partition");
    let published = fixture.post(
        PUBLISH,
        json!({ "messages": [{ "message_key": key, "payload": "2" }] }),
    );
    assert_eq!(published["messages"][0]["partition"], 2);
    let cutover = || fixture.get("/v1/topics/t")["slots"]["cutovers"][0].clone();
    let expected = json!({ "epoch": 1, "partition": 2, "source": 0, "offset": 1 });
    wait::until("every core has the offset", || cutover() == expected);

    // Like a Kafka producer with old metadata, this one names the partition.
    let bootstrap = fixture.cluster.addresses().join(",");
    let error = block_on(async {
        let producer = Producer::start(connect(&bootstrap).await, ProducerSettings::default());
        let record = ProducerRecord {
            partition: Some(0),
            key: Some(key.as_bytes()),
            ..ProducerRecord::to("t")
        };
        producer.publish(&record).await.unwrap_err().to_string()
    });
    assert!(error.contains("another partition"), "{error}");

    let compact = json!({ "settings": { "cleanup.policy": "compact" } });
    assert_eq!(change(&fixture, compact.clone())["type"], "invalid_config");
    crate::readme::run(
        "corelog topic delete-records t --before latest --yes",
        &bootstrap,
    );
    wait::until("the cutover expires", || cutover()["offset"] == 0);
    wait::until("compaction is allowed", || {
        change(&fixture, compact.clone())["name"] == "t"
    });
}

#[test]
fn paused_partition_lets_only_an_idempotent_producer_retry() {
    check_retries_during_a_pause("-c corelog.order=key -c corelog.partitioner=murmur2");
}

#[test]
fn paused_versioned_partition_lets_only_an_idempotent_producer_retry() {
    check_retries_during_a_pause("-c corelog.order=version -c corelog.partitioner=murmur2");
}

#[test]
fn paused_routed_partition_lets_only_an_idempotent_producer_retry() {
    check_retries_during_a_pause("-c corelog.order=version -c corelog.partitioner=routed");
}

fn check_retries_during_a_pause(settings: &str) {
    let mut fixture = Fixture::zones();
    let cluster = &fixture.cluster;
    let addresses = cluster.addresses();
    let create = format!("corelog topic create t -p 1 --replication-factor 1 {settings}");
    crate::readme::run(&create, &addresses.join(","));
    cluster.wait_fully_replicated().unwrap();
    let leader_of = |partition| {
        wait::for_value("the partition has a leader", || {
            let leader = leader(&addresses, "t", partition)?;
            addresses.iter().position(|address| *address == leader)
        })
    };
    let producer = fixture.post("/v1/producers", json!({}));
    // Without its only replica, the source cannot record a cutover offset.
    fixture.cluster.brokers[leader_of(0)].stop().unwrap();
    // The new partition must not be placed on that broker.
    wait::until("the broker is down", || {
        leader(&addresses, "t", 0).is_none()
    });
    fixture.call("PATCH", "/v1/topics/t", &json!({ "partitions": 2 }));

    let mut kafka = fixture.cluster.brokers[leader_of(1)].kafka().unwrap();
    let idempotent = BatchOptions {
        producer_id: producer["producer_id"].as_i64().unwrap(),
        producer_epoch: 0,
        base_sequence: 0,
        ..BatchOptions::default()
    };
    let mut produce = |options| {
        let mut builder = BatchBuilder::new(options);
        builder.append(wall_ms(), None, Some(b"1"), &[]).unwrap();
        let request = ProduceRequest {
            acks: -1,
            // The leader holds a batch for this long.
            timeout_ms: 500,
            topic_data: vec![TopicProduceData {
                name: "t".into(),
                partition_data: vec![PartitionProduceData {
                    index: 1,
                    records: builder.build().unwrap().freeze().into(),
                }],
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        let mut response = kafka.request(&request, 9).unwrap();
        response.responses[0].partition_responses.remove(0)
    };
    wait::until("a producer without idempotence gets a final error", || {
        produce(BatchOptions::default()).error_code == ErrorCode::INVALID_PARTITIONS
    });
    let paused = produce(idempotent);
    assert!(paused.error_code.is_retriable(), "{paused:?}");

    fixture.cluster.start_stopped().unwrap();
    let stored = wait::for_value("the cutover completes", || {
        Some(produce(idempotent)).filter(|response| response.error_code.is_none())
    });
    assert_eq!(stored.base_offset, 0);
}

#[test]
fn consume_reaches_the_end_of_added_partitions_before_it_exits() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let key = key_of(1, 2);
    fixture.publish("t", &[(&key, "1")]);
    grow(&fixture, 2);
    fixture.publish("t", &[(&key, "2")]);
    let script = "corelog consume t --group g --from earliest --exit-at-end";
    assert_eq!(
        crate::readme::run(script, &fixture.cluster.addresses().join(",")),
        "1\n2\n"
    );
}

const KEYS: u64 = 48;
const GROUPS: [&str; 3] = ["classic", "http", "share"];

/// Checks per-key order. Each key has the payloads 1, 2, 3 and so on. A group may receive a message again, but never
/// before all earlier messages of its key.
#[derive(Default)]
struct Checker {
    stored: BTreeMap<String, u64>,
    received: BTreeMap<(&'static str, String), u64>,
    /// The partition and offset of each message of the idempotent producer.
    positions: BTreeMap<(String, u64), (u64, u64)>,
    violations: Vec<String>,
}

impl Checker {
    fn receive(&mut self, group: &'static str, key: &str, payload: &str, position: (u64, u64)) {
        let number: u64 = payload.parse().unwrap();
        let last = self.received.entry((group, key.into())).or_default();
        if number > *last + 1 {
            (self.violations).push(format!(
                "{group}: {key} has {number} at {position:?} after {last}"
            ));
        }
        *last = number.max(*last);
        let first = *self
            .positions
            .entry((key.into(), number))
            .or_insert(position);
        if first != position && key.starts_with("native") {
            (self.violations).push(format!("{key} has {number} at {first:?} and {position:?}"));
        }
    }

    /// The keys of which a group has not received every stored message.
    fn behind(&self) -> Vec<(&str, &String)> {
        let pairs = GROUPS
            .iter()
            .flat_map(|group| self.stored.iter().map(move |stored| (*group, stored)));
        let is_behind = |(group, (key, last)): &(&'static str, (&String, &u64))| {
            self.received.get(&(*group, (*key).clone())) < Some(*last)
        };
        pairs
            .filter(is_behind)
            .map(|pair| (pair.0, pair.1.0))
            .collect()
    }
}

/// Two producers, and two members of each kind of group.
#[derive(Default)]
struct Load {
    bootstrap: String,
    http_addresses: Vec<String>,
    requests: AtomicU64,
    /// The number of messages per key that each producer has stored.
    rounds: [AtomicU64; 2],
    /// The limit of `rounds`. It concentrates the load on the cutovers, and bounds the backlog of the groups.
    rounds_max: AtomicU64,
    stops_producers: AtomicBool,
    stops_consumers: AtomicBool,
    checker: Mutex<Checker>,
}

impl Load {
    /// Sends a request to the next broker. Returns `Null` if there is no response.
    fn post(&self, path: &str, body: &Value) -> Value {
        let turn = self.requests.fetch_add(1, Ordering::Relaxed) as usize;
        let connection = Connection::open(&self.http_addresses[turn % self.http_addresses.len()]);
        let response = connection.and_then(|mut connection| {
            connection.request("POST", path, body.to_string().as_bytes())
        });
        std::thread::sleep(Duration::from_millis(10));
        response
            .and_then(|response| response.json())
            .unwrap_or_default()
    }

    fn finish_round(&self, producer: usize, prefix: &str, round: u64) {
        let keys = (0..KEYS).map(|key| (format!("{prefix}-{key}"), round));
        self.checker.lock().unwrap().stored.extend(keys);
        self.rounds[producer].store(round, Ordering::Relaxed);
    }

    /// Keeps several messages of each key in flight.
    async fn publish_natively(&self) {
        let settings = ProducerSettings {
            linger_ms: 0,
            delivery_timeout_ms: wait::TIMEOUT.as_millis() as u64,
            ..ProducerSettings::default()
        };
        let producer = Producer::start(connect(&self.bootstrap).await, settings);
        let mut round = 0_u64;
        while !self.stops_producers.load(Ordering::Relaxed) {
            if round >= self.rounds_max.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(5)).await;
                continue;
            }
            let mut deliveries = Vec::new();
            for _ in 0..4 {
                round += 1;
                for key in 0..KEYS {
                    let key = format!("native-{key}");
                    let value = round.to_string();
                    let record = ProducerRecord {
                        key: Some(key.as_bytes()),
                        value: Some(value.as_bytes()),
                        ..ProducerRecord::to("t")
                    };
                    deliveries.push(producer.enqueue(&record).await.unwrap());
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            for delivery in deliveries {
                delivery.await.unwrap();
            }
            self.finish_round(0, "native", round);
        }
    }

    fn publish_over_http(&self) {
        let mut round = 0;
        while !self.stops_producers.load(Ordering::Relaxed) {
            if round >= self.rounds_max.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(5));
                continue;
            }
            round += 1;
            let mut keys = BTreeSet::from_iter(0..KEYS);
            wait::until("a round is stored", || {
                let message = |key| json!({ "message_key": format!("http-{key}"), "payload": format!("{round}") });
                let response = self.post(
                    PUBLISH,
                    &json!({ "messages": Vec::from_iter(keys.iter().map(message)) }),
                );
                assert!(
                    !response.to_string().contains("wrong_partition"),
                    "{response}"
                );
                let mut results = items(&response["messages"]).iter();
                keys.retain(|_| {
                    results
                        .next()
                        .is_none_or(|result| result["status"] != "stored")
                });
                keys.is_empty()
            });
            self.finish_round(1, "http", round);
        }
    }

    async fn consume_in_classic_group(&self) {
        let mut consumer = classic_member(&self.bootstrap, "classic", StartAt::Earliest).await;
        while !self.stops_consumers.load(Ordering::Relaxed) {
            while let Ok(Some(batch)) = consumer.next(20).await {
                for record in &batch.records {
                    let key = str::from_utf8(record.key.as_deref().unwrap()).unwrap();
                    let payload = str::from_utf8(record.value.as_deref().unwrap()).unwrap();
                    let position = (batch.partition as u64, record.offset(&batch.header) as u64);
                    self.checker
                        .lock()
                        .unwrap()
                        .receive("classic", key, payload, position);
                }
            }
            // A commit fails during a rebalance or a failover, and is repeated.
            let _ = consumer.commit().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn receive(&self, group: &'static str, response: &Value) {
        let mut checker = self.checker.lock().unwrap();
        for message in items(&response["messages"]) {
            let position = (
                message["partition"].as_u64().unwrap(),
                message["offset"].as_u64().unwrap(),
            );
            checker.receive(
                group,
                message["message_key"].as_str().unwrap(),
                message["payload"].as_str().unwrap(),
                position,
            );
        }
    }

    fn consume_in_http_group(&self) {
        let post = |verb, body: &Value| self.post(&format!("/v1/groups/http/{verb}"), body);
        let mut join =
            json!({ "topics": ["t"], "session_timeout_ms": 4_000, "rebalance_timeout_ms": 2_000 });
        while !self.stops_consumers.load(Ordering::Relaxed) {
            let member = post("members:join", &join);
            if member["member_id"].is_null() {
                if member["type"] == "unknown_member_id" {
                    join["member_id"] = Value::Null;
                }
                continue;
            }
            join["member_id"] = member["member_id"].clone();
            let with_fence = |mut body: Value| {
                body["member_id"] = member["member_id"].clone();
                body["generation"] = member["generation"].clone();
                body
            };
            while !self.stops_consumers.load(Ordering::Relaxed) {
                let fetch =
                    json!({ "from": "earliest", "max_wait_ms": 200, "max_messages": 1_000 });
                let response = post("messages:fetch", &with_fence(fetch));
                if response["status"] == 404 || response["status"] == 409 {
                    break;
                }
                self.receive("http", &response);
                let next = |message: &Value| {
                    (
                        message["partition"].as_u64(),
                        message["offset"].as_u64().unwrap() + 1,
                    )
                };
                let offsets = BTreeMap::from_iter(items(&response["messages"]).iter().map(next));
                let offsets = Vec::from_iter(
                    offsets
                        .iter()
                        .map(|position| json!({ "partition": position.0, "offset": position.1 })),
                );
                if !offsets.is_empty() {
                    post(
                        "offsets:commit",
                        &with_fence(json!({ "topic": "t", "offsets": offsets })),
                    );
                }
            }
        }
    }

    fn consume_in_share_group(&self) {
        let fetch = json!({ "topic": "t", "from": "earliest", "lease_ms": 2_000, "max_wait_ms": 200, "max_messages": 100 });
        while !self.stops_consumers.load(Ordering::Relaxed) {
            let response = self.post("/v1/groups/share/messages:fetch", &fetch);
            self.receive("share", &response);
            if let messages @ [_, ..] = items(&response["messages"]) {
                self.post(
                    "/v1/groups/share/messages:ack",
                    &json!({ "receipts": receipts(messages) }),
                );
            }
        }
    }

    fn allow_rounds(&self, count: u64) {
        self.rounds_max.fetch_add(count, Ordering::Relaxed);
    }

    fn wait_for_progress(&self) {
        for rounds in &self.rounds {
            let target = self.rounds_max.load(Ordering::Relaxed);
            wait::until("the producers advance", || {
                rounds.load(Ordering::Relaxed) >= target
            });
        }
    }
}

/// Grows from 4 to 16 partitions in two cutovers, and kills the controller's broker right after each request.
fn grow_under_load(mut fixture: Fixture, partitioner: &str, first_total: u64) {
    let settings = json!({
        "corelog.order": "key",
        "corelog.partitioner": partitioner,
        "corelog.retry.max.attempts": "1000",
        "corelog.retry.backoff.ms": "10",
    });
    fixture.create_topic("t", 4, settings);
    let load = Arc::new(Load {
        bootstrap: fixture.cluster.addresses().join(","),
        http_addresses: (fixture
            .cluster
            .brokers
            .iter()
            .map(|broker| broker.http_address()))
        .collect(),
        ..Load::default()
    });
    let spawn = |task: fn(&Load)| {
        let load = load.clone();
        std::thread::spawn(move || task(&load))
    };
    let producers = [
        spawn(|load| block_on(load.publish_natively())),
        spawn(Load::publish_over_http),
    ];
    let consumers = [(); 2].map(|()| {
        [
            spawn(|load| block_on(load.consume_in_classic_group())),
            spawn(Load::consume_in_http_group),
            spawn(Load::consume_in_share_group),
        ]
    });
    load.allow_rounds(4);
    for total in [first_total, 16] {
        load.wait_for_progress();
        let controller = match fixture.cluster.brokers.len() {
            1 => 0,
            _ => wait::for_value("a controller", || fixture.cluster.controller_index().ok()),
        };
        load.allow_rounds(12);
        std::thread::scope(|scope| {
            let mut connection = fixture.broker().http().unwrap();
            let body = json!({ "partitions": total }).to_string();
            // The response waits for the new leaders, and the kill must not.
            let request =
                scope.spawn(move || connection.request("PATCH", "/v1/topics/t", body.as_bytes()));
            wait::until("the cutover starts", || {
                request.is_finished()
                    || fixture.get("/v1/topics")["topics"][0]["partitions"] == total
            });
            fixture.cluster.brokers[controller].kill9().unwrap();
        });
        if fixture.cluster.brokers.len() > 1 {
            load.wait_for_progress();
        }
        fixture.cluster.start_stopped().unwrap();
        grow(&fixture, total);
    }
    load.allow_rounds(4);
    load.wait_for_progress();
    load.stops_producers.store(true, Ordering::Relaxed);
    producers
        .into_iter()
        .for_each(|producer| producer.join().unwrap());
    let behind = || {
        Vec::from_iter(
            load.checker
                .lock()
                .unwrap()
                .behind()
                .iter()
                .map(|pair| format!("{pair:?}")),
        )
    };
    wait::for_state(behind, Vec::is_empty);
    load.stops_consumers.store(true, Ordering::Relaxed);
    consumers
        .into_iter()
        .flatten()
        .for_each(|consumer| consumer.join().unwrap());
    let checker = load.checker.lock().unwrap();
    assert_eq!(checker.violations, [""; 0]);
    assert!(
        checker
            .positions
            .values()
            .any(|position| position.0 >= first_total)
    );
}

#[test]
fn keys_stay_ordered_while_a_routed_topic_grows_in_three_zones() {
    grow_under_load(Fixture::zones(), "routed", 7);
}

#[test]
fn keys_stay_ordered_while_a_murmur2_topic_grows() {
    grow_under_load(Fixture::standalone(), "murmur2", 8);
    if is_long() {
        grow_under_load(Fixture::zones(), "murmur2", 8);
    }
}

#[test]
#[ignore = "requires the full client matrix"]
fn kafka_consumers_drain_the_source_first() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let key = key_of(1, 2);
    fixture.publish("t", &[(key.as_str(), "old"); 100]);
    grow(&fixture, 2);
    fixture.publish("t", &[(&key, "new")]);
    let bootstrap = fixture.cluster.addresses().join(",");
    for classic in corelog_harness::clients::installed() {
        let incremental = classic.with_consumer_protocol();
        for (index, client) in [classic].into_iter().chain(&incremental).enumerate() {
            let group = format!("{}-{index}", client.name);
            let mut consumer = client.consume(&bootstrap, "t", Some(&group));
            consumer.wait("the new partition", |consumer| {
                consumer
                    .records()
                    .iter()
                    .any(|record| record.partition == 1)
            });
            let described = fixture.get(&format!("/v1/groups/{group}"));
            assert_eq!(
                described["partitions"][0]["committed_offset"], 100,
                "{group}"
            );
            assert_eq!(consumer.close().len(), 101, "{group}");
        }
    }
}
