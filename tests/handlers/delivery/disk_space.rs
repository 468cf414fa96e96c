//! Retries, waiting messages and dead letters on a drive that is short of space, as specified in `docs/retention.md`.

use std::collections::BTreeSet;

use corelog_fixture::Broker;
use corelog_harness::wait;
use corelog_node::{AutoOr, BrokerOptions};
use corelog_steps::delivery::dead_letters::Group;
use serde_json::{Value, json};

use super::Fixture;

const PAYLOAD_BYTES: usize = 32 << 10;

/// The messages of one request. Four of those exceed what a group may set aside on a low drive.
const BATCH: usize = 10;

/// Restarts a broker with thresholds that give its drive this level, `low` or `full`.
fn restart_at(broker: &mut Broker, level: &str) {
    let full_free_bytes = if level == "full" { 1 << 50 } else { 1 << 20 };
    broker.restart_with(|options: &mut BrokerOptions| {
        options.settings.disk_low_free_bytes = AutoOr::Value(1 << 50);
        options.settings.disk_full_free_bytes = AutoOr::Value(full_free_bytes);
    });
    wait::until("the drive has its level", || {
        let gauge = broker.counter(&format!("corelog_disk_level{{level=\"{level}\"}}"));
        gauge.is_ok_and(|gauge| gauge == 1)
    });
}

/// What a worker does with every message.
#[derive(Clone, Copy, Debug)]
enum Worker {
    Rejects,
    Fails,
    Defers,
}

/// The group `g` on the topic `g`, and the offsets that it has yet to acknowledge.
struct Jobs<'a> {
    fixture: &'a Fixture,
    unfinished: BTreeSet<u64>,
}

impl<'a> Jobs<'a> {
    fn new(fixture: &'a Fixture) -> Self {
        let unfinished = BTreeSet::new();
        Self {
            fixture,
            unfinished,
        }
    }

    /// Publishes a batch of one key, or returns the problem.
    fn publish(&mut self) -> Result<(), Value> {
        let message = json!({ "message_key": "k", "payload": "x".repeat(PAYLOAD_BYTES) });
        let body = json!({ "messages": vec![message; BATCH] });
        let path = "/v1/topics/g/messages:publish";
        let (status, response) = self.fixture.request("POST", path, &body);
        if status != 200 {
            return Err(response);
        }
        let results = response["messages"].as_array().unwrap().iter();
        (self.unfinished).extend(results.filter_map(|result| result["offset"].as_u64()));
        Ok(())
    }

    fn fetch(&self) -> Vec<Value> {
        let fetch = json!({
            "topic": "g", "lease_ms": 600_000, "max_messages": BATCH, "max_run_length": BATCH, "max_wait_ms": 50,
        });
        self.fixture.fetch("g", fetch)
    }

    fn work(&self, worker: Worker) {
        let (verb, body) = match worker {
            Worker::Rejects => ("nack", json!({ "error_class": "permanent" })),
            Worker::Fails => ("nack", json!({ "delay_ms": 3_600_000 })),
            Worker::Defers => ("return", json!({ "delay_ms": 3_600_000 })),
        };
        let messages = self.fetch();
        if !messages.is_empty() {
            self.fixture.settle("g", verb, &messages, body);
        }
    }

    /// Publishes and works until a publish is refused, and returns its problem.
    #[track_caller]
    fn fail_until_refused(&mut self, worker: Worker) -> Value {
        let mut problem = None;
        let clock = self.fixture.cluster.clock;
        clock.advance_until("a publish is refused", || {
            self.work(worker);
            problem = self.publish().err();
            problem.is_some()
        });
        problem.unwrap()
    }

    /// Applies the remedy for what `worker` has done.
    fn remedy(&self, worker: Worker) {
        match worker {
            Worker::Rejects => {
                drop(Group::open(self.fixture, "g").start(json!({ "rate_per_s": 1_000 })))
            }
            Worker::Fails | Worker::Defers => {
                self.fixture.post("/v1/groups/g/messages:retry", json!({}));
            }
        }
    }

    /// Acknowledges every message that was stored.
    #[track_caller]
    fn finish(&mut self) {
        let clock = self.fixture.cluster.clock;
        clock.advance_until("the repaired worker has got every message", || {
            let messages = self.fetch();
            if !messages.is_empty() {
                self.fixture.ack("g", &messages);
            }
            for message in &messages {
                self.unfinished.remove(&message["offset"].as_u64().unwrap());
            }
            self.unfinished.is_empty()
        });
    }

    #[track_caller]
    fn await_publish(&mut self) {
        let clock = self.fixture.cluster.clock;
        clock.advance_until("publishes resume", || self.publish().is_ok());
    }

    fn state(&self) -> Value {
        self.fixture.get("/v1/groups/g")["partitions"][0]["share"].take()
    }

    #[track_caller]
    fn await_dead_letters(&self) {
        wait::for_state(|| self.state(), |state| state["dead_letters_pending"] == 0);
    }
}

fn subscribed(fixture: Fixture, order: &str) -> Fixture {
    fixture.create_topic("g", 1, json!({ "corelog.order": order }));
    fixture.create_topic("other", 1, json!({}));
    assert!(fixture.poll("g", "g", 1).is_empty());
    fixture
}

#[test]
fn failing_group_stops_the_publishes_to_its_topic_until_it_is_repaired() {
    for worker in [Worker::Rejects, Worker::Fails, Worker::Defers] {
        let mut fixture = subscribed(Fixture::standalone(), "none");
        restart_at(&mut fixture.cluster.brokers[0], "low");
        let mut jobs = Jobs::new(&fixture);
        let problem = jobs.fail_until_refused(worker);
        assert_eq!(problem["type"], "retention_held", "{worker:?}");
        let detail = problem["detail"].as_str().unwrap();
        assert!(
            detail.contains("dead letters of group g keep growing"),
            "{detail}"
        );
        fixture.publish("other", &[("key", "accepted")]);
        fixture
            .cluster
            .clock
            .advance_until("attention names the group", || {
                let attention = fixture.get("/v1/attention");
                let mut findings = attention["findings"].as_array().unwrap().iter();
                findings.any(|finding| {
                    finding["kind"] == "publishes_refused" && finding["group"] == "g"
                })
            });

        jobs.await_dead_letters();
        jobs.remedy(worker);
        jobs.finish();
        jobs.await_publish();
    }
}

#[test]
fn messages_behind_a_paused_key_stop_publishes_until_its_redrive() {
    let mut fixture = subscribed(Fixture::standalone(), "key");
    restart_at(&mut fixture.cluster.brokers[0], "low");
    let mut jobs = Jobs::new(&fixture);
    jobs.publish().unwrap();
    fixture.nack("g", &fixture.lease("g", "g", 1), "permanent", "invalid");
    assert_eq!(
        jobs.fail_until_refused(Worker::Rejects)["type"],
        "retention_held"
    );
    jobs.await_dead_letters();
    jobs.remedy(Worker::Rejects);
    jobs.finish();
    jobs.await_publish();
}

#[test]
fn dead_letters_on_another_broker_stop_publishes_until_their_group_is_released() {
    let mut fixture = Fixture::zones();
    let create = |name: &str| {
        let topic = json!({ "name": name, "partitions": 1, "replication_factor": 1 });
        fixture.post("/v1/topics", topic);
        let path = format!("/v1/topics/{name}");
        wait::for_value("the topic has a leader", || {
            fixture.request("GET", &path, &Value::Null).1["partition_states"][0]["leader"].as_u64()
        })
    };
    let [source, dead_letters] = ["g", "dead"].map(create);
    assert_ne!(source, dead_letters);
    let configure = |settings: Value| json!({ "settings": settings });
    let settings = configure(json!({ "corelog.dead_letter.topic": "dead" }));
    fixture.call("PATCH", "/v1/groups/g/settings", &settings);
    let unordered = configure(json!({ "corelog.order": "none" }));
    fixture.call("PATCH", "/v1/topics/g", &unordered);
    restart_at(
        &mut fixture.cluster.brokers[dead_letters as usize - 1],
        "low",
    );

    let mut jobs = Jobs::new(&fixture);
    assert_eq!(
        jobs.fail_until_refused(Worker::Rejects)["type"],
        "retention_held"
    );
    let release = configure(json!({ "corelog.retention.wait": "false" }));
    fixture.call("PATCH", "/v1/groups/g/settings", &release);
    jobs.await_publish();
}

#[test]
fn failing_group_leaves_its_backlog_in_the_topic() {
    let mut fixture = subscribed(Fixture::standalone(), "none");
    restart_at(&mut fixture.cluster.brokers[0], "low");
    let mut jobs = Jobs::new(&fixture);
    for _ in 0..20 {
        jobs.publish().unwrap();
    }
    fixture.cluster.clock.advance_until("the group stalls", || {
        jobs.work(Worker::Rejects);
        jobs.state()["stall"] == "disk_space"
    });
    assert_eq!(jobs.fetch(), Vec::<Value>::new());
    let dead_lettered = jobs.state()["dead_lettered"].as_u64().unwrap();
    // The dead letters before and after the creation of their topic each have an allowance of just over three batches.
    assert!(dead_lettered <= 10 * BATCH as u64, "{dead_lettered}");

    jobs.await_dead_letters();
    jobs.remedy(Worker::Rejects);
    jobs.finish();
}

#[test]
fn old_dead_letters_do_not_stop_a_healthy_topic() {
    let mut fixture = subscribed(Fixture::standalone(), "none");
    let mut jobs = Jobs::new(&fixture);
    for _ in 0..5 {
        jobs.publish().unwrap();
        fixture.nack("g", &fixture.lease("g", "g", BATCH), "permanent", "invalid");
    }
    jobs.await_dead_letters();
    restart_at(&mut fixture.cluster.brokers[0], "low");

    let mut jobs = Jobs::new(&fixture);
    for _ in 0..5 {
        jobs.publish().unwrap();
        jobs.finish();
        fixture
            .cluster
            .clock
            .advance(std::time::Duration::from_secs(1));
    }
}

#[test]
fn failed_messages_are_redriven_and_retried_on_a_full_drive() {
    for worker in [Worker::Rejects, Worker::Fails, Worker::Defers] {
        let mut fixture = subscribed(Fixture::standalone(), "none");
        let mut jobs = Jobs::new(&fixture);
        for _ in 0..10 {
            jobs.publish().unwrap();
            jobs.work(worker);
        }
        jobs.await_dead_letters();
        let unfinished = jobs.unfinished;
        restart_at(&mut fixture.cluster.brokers[0], "full");

        let fixture = &fixture;
        let mut jobs = Jobs {
            fixture,
            unfinished,
        };
        assert_eq!(jobs.publish().unwrap_err()["type"], "storage_full");
        jobs.remedy(worker);
        jobs.finish();
    }
}

#[test]
fn every_other_remedy_works_on_a_full_drive() {
    let mut fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "key");
    group.fail(0..2);
    group.wait_listed(2);
    fixture.publish(
        "g",
        &[("0", "skipped"), ("1", "discarded"), ("2", "retried")],
    );
    restart_at(&mut fixture.cluster.brokers[0], "full");

    let finish_next = |payload: &str| {
        let leased = fixture.lease("g", "g", 1);
        assert_eq!(leased[0]["payload"], payload);
        fixture.ack("g", &leased);
    };
    fixture.nack("g", &fixture.lease("g", "g", 1), "transient", "busy");
    finish_next("retried");
    fixture.post(
        "/v1/groups/g/keys:skip",
        json!({ "topic": "g", "message_key": "0" }),
    );
    finish_next("skipped");
    let discarded = fixture.post("/v1/groups/g/dead-letters:discard", json!({ "topic": "g" }));
    assert_eq!(discarded["discarded"], 1);
    finish_next("discarded");

    let release = json!({ "settings": { "corelog.retention.wait": "false" } });
    fixture.call("PATCH", "/v1/groups/g/settings", &release);
    let clock = fixture.cluster.clock;
    for topic in ["/v1/topics/g", "/v1/topics/g.g.dlq"] {
        let shorter = json!({ "settings": { "retention.ms": "1000" } });
        fixture.call("PATCH", topic, &shorter);
        clock.advance_until("retention empties the topic", || {
            let state = fixture.get(topic)["partition_states"][0].take();
            state["log_start_offset"] == state["high_watermark"]
        });
    }
    for path in ["/v1/groups/g", "/v1/topics/g", "/v1/topics/g.g.dlq"] {
        clock.advance_until("the deletion succeeds", || {
            fixture.request("DELETE", path, &Value::Null).0 < 300
        });
    }
}
