//! Dead letters and redrives, as specified in `docs/dead-letters.md`.

use corelog_harness::wait;
use serde_json::{Value, json};

use super::{Fixture, payloads};

/// A topic, and a group of the same name.
struct Group<'a>(&'a Fixture, &'static str);

impl<'a> Group<'a> {
    fn create(fixture: &'a Fixture, name: &'static str, partitions: usize, contract: &str) -> Self {
        let settings = json!({ "corelog.on_failure": contract, "corelog.retry.max.attempts": "2", "corelog.retry.backoff.ms": "1" });
        fixture.create_topic(name, partitions, settings);
        Self(fixture, name)
    }

    fn path(&self, rest: &str) -> String {
        format!("/v1/groups/{}/{rest}", self.1)
    }

    #[track_caller]
    fn lease(&self, count: usize) -> Vec<Value> {
        self.0.lease(self.1, self.1, count)
    }

    #[track_caller]
    fn assert_idle(&self) {
        assert_eq!(self.0.poll(self.1, self.1, 10), Vec::<Value>::new());
    }

    /// Publishes messages whose key and payload are a number, and fails them permanently.
    #[track_caller]
    fn fail(&self, numbers: std::ops::Range<usize>) {
        let message = |number: usize| json!({ "message_key": number.to_string(), "payload": number.to_string() });
        self.0
            .publish_json(self.1, numbers.clone().map(message).collect());
        self.0
            .nack(self.1, &self.lease(numbers.len()), "permanent", "invalid");
    }

    #[track_caller]
    fn list(&self, query: &str) -> Vec<Value> {
        let (mut all, mut token) = (Vec::new(), String::new());
        loop {
            let page = self
                .0
                .get(&self.path(&format!("dead-letters?topic={}{query}{token}", self.1)));
            all.extend_from_slice(page["dead_letters"].as_array().unwrap());
            match page["next_page_token"].as_str() {
                Some(next) => token = format!("&page_token={next}"),
                None => return all,
            }
        }
    }

    #[track_caller]
    fn wait_listed(&self, count: usize) -> Vec<Value> {
        wait::for_state(|| self.list(""), |letters| letters.len() == count);
        self.list("")
    }

    #[track_caller]
    fn wait_stalled(&self) {
        let share =
            || self.0.get(&format!("/v1/groups/{}", self.1))["partitions"][0]["share"].take();
        wait::for_state(share, |share| {
            share["stall"] == "dead_letter_topic" && share["dead_letters_pending"] == 1
        });
    }

    /// Returns the path of a new redrive.
    #[track_caller]
    fn start(&self, mut body: Value) -> String {
        body["topic"] = json!(self.1);
        let created = self.0.post(&self.path("redrives"), body);
        self.path(&format!("redrives/{}", created["id"].as_str().unwrap()))
    }

    /// Waits for a redrive, and returns its counts `redriven`, `ignored` and `expired`.
    #[track_caller]
    fn finish(&self, path: &str) -> [u64; 3] {
        wait::for_state(
            || self.0.get(path),
            |redrive| redrive["state"] == "completed",
        );
        let redrive = self.0.get(path);
        ["redriven", "ignored", "expired"].map(|name| redrive["progress"][name].as_u64().unwrap())
    }

    #[track_caller]
    fn redrive(&self, body: Value) -> [u64; 3] {
        self.finish(&self.start(body))
    }

    /// Returns the counts `matched`, `already_redriven` and `eligible` of a dry run.
    #[track_caller]
    fn preview(&self, mut body: Value) -> [u64; 3] {
        body["topic"] = json!(self.1);
        body["dry_run"] = json!(true);
        let preview = self.0.post(&self.path("redrives"), body);
        ["matched", "already_redriven", "eligible"].map(|name| preview[name].as_u64().unwrap())
    }
}

fn numbers(messages: &[Value]) -> Vec<usize> {
    let mut numbers: Vec<_> = payloads(messages)
        .iter()
        .map(|payload| payload.parse().unwrap())
        .collect();
    numbers.sort_unstable();
    numbers
}

#[test]
fn redrive_keeps_identity_history_and_key_order() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "pause-key");
    fixture.publish_json("g", json!([{ "message_key": "k", "payload": "poison", "headers": { "trace": "1" } }, { "message_key": "k", "payload": "next" }]));
    let first = group.lease(1);
    assert!(group.list("").is_empty());
    fixture.nack("g", &first, "transient", "one");
    fixture.nack("g", &group.lease(1), "transient", "two");
    let listed = group.wait_listed(1).remove(0);
    assert_eq!(
        json!([
            listed["attempts"],
            listed["history"][0]["error"],
            listed["error"],
            listed["redriven"]
        ]),
        json!([2, "one", "two", false])
    );

    for _ in 0..2 {
        assert_eq!(group.redrive(json!({ "shadow_group": "trial" })), [1, 0, 0]);
        let copy = fixture.lease("trial", "g", 1);
        assert_eq!(payloads(&copy), ["poison"]);
        fixture.ack("trial", &copy);
    }
    assert_eq!(group.preview(json!({})), [1, 0, 1]);
    group.assert_idle();

    assert_eq!(group.redrive(json!({})), [1, 0, 0]);
    fixture.nack("g", &group.lease(1), "transient", "three");
    let again = group.lease(1);
    assert_eq!(again[0]["attempt"], 4);
    for field in [
        "message_id",
        "message_key",
        "payload",
        "headers",
        "offset",
        "timestamp_ms",
        "first_seen_ms",
    ] {
        assert_eq!(
            [&listed[field], &again[0][field]],
            [&first[0][field]; 2],
            "{field}"
        );
    }
    group.assert_idle();
    fixture.ack("g", &again);
    assert_eq!(group.list("")[0]["redriven"], true);

    // A skipped message must not be delivered after its successors.
    fixture.nack("g", &group.lease(1), "permanent", "invalid");
    group.wait_listed(2);
    fixture.post(
        &group.path("keys:skip"),
        json!({ "topic": "g", "message_key": "k" }),
    );
    assert_eq!(group.preview(json!({})), [2, 1, 0]);
    assert_eq!(group.preview(json!({ "shadow_group": "trial" })), [2, 1, 2]);
    assert_eq!(group.redrive(json!({})), [0, 2, 0]);
    group.assert_idle();
    fixture.lease("real", "g", 1);
    assert_eq!(
        fixture.error(
            &group.path("redrives"),
            json!({ "topic": "g", "shadow_group": "real" })
        ),
        "wrong_group_type"
    );
}

#[test]
fn redrive_after_a_reset_neither_repeats_nor_reorders_messages() {
    let fixture = Fixture::standalone();
    for (name, redriven) in [("pause-key", 0), ("pause-partition", 0), ("dead-letter", 1)] {
        let group = Group::create(&fixture, name, 1, name);
        let reset = |to: &str| {
            fixture.post(
                &group.path("offsets:reset"),
                json!({ "topic": name, "to": to }),
            )
        };
        group.fail(0..1);
        group.wait_listed(1);

        // The reset delivers the message again, so redrives ignore it before and during its lease.
        reset("earliest");
        assert_eq!(group.preview(json!({})), [1, 0, 0], "{name}");
        assert_eq!(group.redrive(json!({})), [0, 1, 0], "{name}");
        assert_eq!(group.lease(1)[0]["attempt"], 1, "{name}");
        assert_eq!(group.redrive(json!({})), [0, 1, 0], "{name}");
        group.assert_idle();

        // After a reset past the message, only an unordered contract allows its redrive.
        reset("latest");
        assert_eq!(group.preview(json!({})), [1, 0, redriven], "{name}");
        assert_eq!(
            group.redrive(json!({})),
            [redriven, 1 - redriven, 0],
            "{name}"
        );
        if redriven > 0 {
            assert_eq!(numbers(&group.lease(1)), [0]);
        }
        group.assert_idle();
        let series = format!(
            "corelog_share_events_total{{tenant=\"default\",group=\"{name}\",topic=\"{name}\",event=\"redrive_ignored\"}}"
        );
        wait::for_state(
            || fixture.broker().counter(&series).unwrap(),
            |count| *count == 3 - redriven,
        );
    }
}

#[test]
fn dry_run_counts_a_message_with_two_dead_letters_once() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "pause-key");
    group.fail(0..1);
    fixture.post(
        &group.path("offsets:reset"),
        json!({ "topic": "g", "to": "earliest" }),
    );
    fixture.nack("g", &group.lease(1), "permanent", "invalid");
    group.wait_listed(2);
    assert_eq!(group.preview(json!({})), [2, 0, 1]);
    assert_eq!(group.redrive(json!({})), [1, 1, 0]);
}

#[test]
fn filters_pages_and_redrive_controls() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "dead-letter");
    group.fail(0..200);
    group.wait_listed(200);
    for (query, expected) in [
        ("&page_size=70", 0..200),
        (
            "&from_offset=3&to_offset=6&error_class=permanent&from_ms=1&page_size=1",
            3..6,
        ),
        ("&message_key=7", 7..8),
        ("&message_key_base64=OA&partition=0", 8..9),
        ("&error_class=lease_expired", 0..0),
        ("&to_ms=1", 0..0),
    ] {
        assert_eq!(
            numbers(&group.list(query)),
            Vec::from_iter(expected),
            "{query}"
        );
    }
    let change =
        |path: &str, verb| fixture.post(&format!("{path}:{verb}"), Value::Null)["state"].take();
    let [slow, canceled] = [(); 2].map(|()| group.start(json!({ "rate_per_s": 1 })));
    assert_eq!(
        fixture.error(
            &group.path("redrives"),
            json!({ "topic": "g", "rate_per_s": 9_999 })
        ),
        "metadata_limit_reached"
    );
    assert_eq!(
        [change(&slow, "pause"), change(&canceled, "cancel")],
        ["paused", "canceled"]
    );
    assert_eq!(
        fixture.error(&format!("{canceled}:resume"), Value::Null),
        "invalid_request"
    );
    assert_eq!(
        fixture.error(
            &format!("{slow}:cancel").replace("/g/", "/other/"),
            Value::Null
        ),
        "unknown_redrive"
    );
    // Completed redrives use up neither the tenant's rate nor the group's 16 entries.
    for _ in 0..17 {
        group.redrive(json!({ "rate_per_s": 10_000, "to_offset": 1 }));
    }
    assert_eq!(
        fixture.get(&group.path("redrives"))["redrives"]
            .as_array()
            .unwrap()
            .len(),
        16
    );
    fixture.post(
        "/v1/topics/g.g.dlq/messages:delete",
        json!({ "offsets": [{ "partition": 0, "offset": 200 }] }),
    );
    change(&slow, "resume");
    let [redriven, ignored, expired] = group.finish(&slow);
    assert!(expired > 0 && redriven + ignored + expired == 200);
}

#[test]
fn shadow_run_needs_its_own_group_and_ends_with_its_origin() {
    let fixture = Fixture::standalone();
    let [group, other] = ["g", "other"].map(|name| Group::create(&fixture, name, 1, "dead-letter"));
    other.assert_idle();
    let body = json!({ "topic": "other" });
    assert_eq!(
        fixture.error(&other.path("redrives"), body),
        "invalid_request"
    );
    other.fail(0..1);
    // More dead letters than a redrive queues without workers.
    for first in [0, 550] {
        group.fail(first..first + 550);
    }
    group.wait_listed(1_100);
    for (shadow, key, error) in [
        ("other", 1, "wrong_group_type"),
        ("trial", 2_000, "invalid_request"),
    ] {
        let body = json!({ "topic": "g", "shadow_group": shadow, "message_key": "k".repeat(key) });
        assert_eq!(fixture.error(&group.path("redrives"), body), error);
    }
    assert_eq!(
        fixture.request("GET", "/v1/groups/trial", &Value::Null).0,
        404
    );

    let path = group.start(json!({ "shadow_group": "trial", "rate_per_s": 10_000 }));
    wait::for_state(
        || fixture.get(&path),
        |redrive| redrive["progress"]["redriven"] == 1_024,
    );
    fixture.call("DELETE", "/v1/groups/g", &Value::Null);
    wait::until("the tenant's rate is free", || {
        fixture
            .request(
                "POST",
                &other.path("redrives"),
                &json!({ "topic": "other" }),
            )
            .0
            < 300
    });
}

#[test]
fn dead_letters_wait_while_their_topic_is_deleted_or_over_quota() {
    let mut fixture = Fixture::standalone();
    let create_shared = |fixture: &Fixture| {
        fixture.create_topic("shared", 1, json!({ "max.message.bytes": "200" }))
    };
    let configure = |group: &Group| {
        group.0.call(
            "PATCH",
            &group.path("settings"),
            &json!({ "settings": { "corelog.dead_letter.topic": "shared" } }),
        )
    };
    let group = Group::create(&fixture, "a", 1, "dead-letter");
    group.fail(0..1);
    group.wait_listed(1);
    fixture.call("DELETE", "/v1/topics/a.a.dlq", &Value::Null);
    group.fail(1..2);
    assert_eq!(numbers(&group.wait_listed(1)), [1]);

    create_shared(&fixture);
    configure(&group);
    fixture.call("DELETE", "/v1/topics/shared", &Value::Null);
    group.fail(2..3);
    group.wait_stalled();
    fixture.restart();
    create_shared(&fixture);
    let group = Group(&fixture, "a");
    assert_eq!(numbers(&group.wait_listed(1)), [2]);
    assert_eq!(numbers(&group.list("&dead_letter_topic=a.a.dlq")), [1]);

    let other = Group::create(&fixture, "b", 1, "dead-letter");
    configure(&other);
    fixture.publish("b", &[("3", "3")]);
    let leased = other.lease(1);
    let set_quota = |bytes: Value| {
        fixture.call(
            "PATCH",
            "/v1/tenants/default/quotas",
            &json!({ "stored_bytes": bytes }),
        )
    };
    set_quota(json!(1));
    let foreign = json!({ "messages": [{ "payload": "x" }] });
    wait::until("the quota applies", || {
        fixture
            .request("POST", "/v1/topics/shared/messages:publish", &foreign)
            .0
            >= 400
    });
    fixture.nack("b", &leased, "permanent", "invalid");
    other.wait_stalled();
    set_quota(Value::Null);
    assert_eq!(numbers(&other.wait_listed(1)), [3]);
    assert_eq!(group.redrive(json!({})), [1, 0, 0]);
    assert_eq!(numbers(&group.lease(1)), [2]);
    other.assert_idle();
}

#[test]
fn consumer_group_dead_letters_are_fenced_and_idempotent() {
    let mut fixture = Fixture::standalone();
    let path = Group::create(&fixture, "g", 1, "dead-letter").path("messages:dead-letter");
    for (topic, contract) in [("ordered", "pause-key"), ("unassigned", "dead-letter")] {
        Group::create(&fixture, topic, 1, contract);
        fixture.publish(topic, &[("k", "0"), ("k", "1")]);
    }
    fixture.publish("g", &[("k", "0"), ("k", "1")]);
    let anonymous = json!({ "topic": "g", "partition": 0, "offset": 0 });
    assert_eq!(
        fixture.error(&path, anonymous.clone()),
        "group_id_not_found"
    );
    let commit = json!({ "topic": "g", "offsets": [{ "partition": 0, "offset": 0 }] });
    fixture.post("/v1/groups/g/offsets:commit", commit);
    assert_eq!(fixture.post(&path, anonymous.clone())["status"], "stored");
    fixture.restart();
    assert_eq!(
        fixture.post(&path, anonymous.clone())["status"],
        "duplicate"
    );

    let member = fixture.post(
        "/v1/groups/g/members:join",
        json!({ "topics": ["g", "ordered"], "session_timeout_ms": 600_000 }),
    );
    assert_eq!(fixture.error(&path, anonymous), "unknown_member_id");
    let body = json!({ "topic": "g", "partition": 0, "offset": 1, "error": "bad", "member_id": member["member_id"], "generation": member["generation"] });
    for (field, value, error) in [
        ("generation", json!(99), "illegal_generation"),
        ("topic", json!("ordered"), "invalid_request"),
        ("topic", json!("unassigned"), "invalid_request"),
        ("offset", json!(2), "invalid_request"),
    ] {
        let mut body = body.clone();
        body[field] = value;
        assert_eq!(fixture.error(&path, body), error, "{field}");
    }
    for status in ["stored", "duplicate"] {
        assert_eq!(fixture.post(&path, body.clone())["status"], status);
    }
    let group = Group(&fixture, "g");
    assert_eq!(group.wait_listed(2)[1]["error"], "bad");
    assert_eq!(
        fixture.error(&group.path("redrives"), json!({ "topic": "g" })),
        "wrong_group_type"
    );
    assert_eq!(
        group.redrive(json!({ "shadow_group": "repair" })),
        [2, 0, 0]
    );
    assert_eq!(numbers(&fixture.lease("repair", "g", 2)), [0, 1]);
    assert_eq!(
        fixture.error("/v1/groups/repair/messages:dead-letter", body),
        "wrong_group_type"
    );
}

#[test]
fn zone_failures_neither_lose_nor_repeat_dead_letters() {
    let mut fixture = Fixture::zones();
    // The dead-letter topic has fewer partitions.
    let group = Group::create(&fixture, "g", 10, "pause-key");
    group.fail(0..20);
    group.wait_listed(20);
    fixture.cluster.wait_fully_replicated().unwrap();
    group.fail(20..60);
    fixture.cluster.brokers[0].kill9().unwrap();
    assert_eq!(
        numbers(&Group(&fixture, "g").wait_listed(60)),
        Vec::from_iter(0..60)
    );
    fixture.cluster.start_stopped().unwrap();
    fixture.cluster.wait_fully_replicated().unwrap();

    let group = Group(&fixture, "g");
    wait::for_state(|| group.preview(json!({})), |counts| *counts == [60, 0, 60]);
    let redrive = group.start(json!({ "rate_per_s": 40 }));
    let mut received = group.lease(5);
    fixture.cluster.brokers[1].kill9().unwrap();
    let group = Group(&fixture, "g");
    assert_eq!(group.finish(&redrive), [60, 0, 0]);
    received.extend(group.lease(55));
    assert_eq!(numbers(&received), Vec::from_iter(0..60));
    fixture.ack("g", &received);
    assert_eq!(group.redrive(json!({})), [0, 60, 0]);
}

#[test]
fn dead_letters_are_stored_after_an_unsafe_recovery_of_the_retry_log() {
    const RETRY_TOPIC: &str = "g~g.retry";
    let mut fixture = Fixture::zones();
    let group = Group::create(&fixture, "g", 1, "dead-letter");
    group.fail(0..1);
    group.wait_listed(1);
    fixture.cluster.wait_converged(RETRY_TOPIC).unwrap();
    let topic = fixture.get(&format!("/v1/topics/{RETRY_TOPIC}"));

    // Broker 3 misses the second failure. The others lose only the retry log, so that the controller
    // and the dead-letter topic remain available.
    fixture.cluster.brokers[2].kill9().unwrap();
    let group = Group(&fixture, "g");
    fixture.publish("g", &[("1", "1")]);
    let lost = group.lease(1);
    fixture.nack("g", &lost, "permanent", "invalid");
    group.wait_listed(2);
    for broker in &mut fixture.cluster.brokers[..2] {
        broker.kill9().unwrap();
        let topics = broker.data_directory().join("topics");
        std::fs::remove_dir_all(topics.join(topic["id"].as_str().unwrap())).unwrap();
    }
    for broker in &mut fixture.cluster.brokers {
        broker.spawn().unwrap();
    }
    let address = fixture.broker().http_address();
    let cluster = |arguments: &str| {
        let script = format!("corelog cluster {arguments} --http {address} 2>&1 || true");
        crate::readme::run(&script, &fixture.broker().kafka_address())
    };
    let leaderless = format!("leaderless: {RETRY_TOPIC}-0");
    wait::for_state(|| cluster("health"), |output| output.contains(&leaderless));
    let recover = format!("unsafe-recover {RETRY_TOPIC} 0 --survivors 3 --accept-loss-from 0");
    wait::for_state(
        || cluster(&recover),
        |output| output.contains("change accepted"),
    );
    fixture.cluster.wait_fully_replicated().unwrap();

    // The next dead letter must not reuse the sequence numbers of the one that broker 3 missed.
    let group = Group(&fixture, "g");
    let repeated = group.lease(1);
    assert_eq!(numbers(&repeated), [1]);
    assert_ne!(repeated[0]["receipt"], lost[0]["receipt"]);
    fixture.ack("g", &repeated);
    group.fail(2..3);
    assert_eq!(numbers(&group.wait_listed(3)), [0, 1, 2]);
    assert_eq!(group.redrive(json!({})), [3, 0, 0]);
    assert_eq!(numbers(&group.lease(3)), [0, 1, 2]);
}
