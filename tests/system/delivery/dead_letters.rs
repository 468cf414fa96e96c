//! Dead letters and redrives, as specified in `docs/dead-letters.md`.

use corelog_harness::wait;
use corelog_steps::delivery::dead_letters::{Group, numbers};
use corelog_wire::{CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest, ErrorCode};
use serde_json::{Value, json};

use super::Fixture;

#[test]
fn dead_letters_wait_while_their_topic_is_deleted_or_over_quota() {
    let mut fixture = Fixture::standalone();
    let create_shared = |fixture: &Fixture| {
        fixture.create_topic("shared", 1, json!({ "max.message.bytes": "200" }))
    };
    let configure = |group: &Group<_>| {
        group.fixture.call(
            "PATCH",
            &group.path("settings"),
            &json!({ "settings": { "corelog.dead_letter.topic": "shared" } }),
        )
    };
    let group = Group::create(&fixture, "a", 1, "none");
    group.fail(0..1);
    group.wait_listed(1);
    fixture.post(&group.path("dead-letters:discard"), json!({ "topic": "a" }));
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
    let group = Group::open(&fixture, "a");
    assert_eq!(numbers(&group.wait_listed(1)), [2]);
    assert_eq!(numbers(&group.list("&dead_letter_topic=a.a.dlq")), [1]);

    let other = Group::create(&fixture, "b", 1, "none");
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
    let path = Group::create(&fixture, "g", 1, "none").path("messages:dead-letter");
    for (topic, contract) in [("ordered", "key"), ("unassigned", "none")] {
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
    let group = Group::open(&fixture, "g");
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
    let group = Group::create(&fixture, "g", 10, "key");
    group.fail(0..20);
    group.wait_listed(20);
    fixture.cluster.wait_fully_replicated().unwrap();
    group.fail(20..60);
    fixture.cluster.brokers[0].kill9().unwrap();
    assert_eq!(
        numbers(&Group::open(&fixture, "g").wait_listed(60)),
        Vec::from_iter(0..60)
    );
    fixture.cluster.start_stopped().unwrap();
    fixture.cluster.wait_fully_replicated().unwrap();

    let group = Group::open(&fixture, "g");
    wait::for_state(|| group.preview(json!({})), |counts| *counts == [60, 0, 60]);
    let redrive = group.start(json!({ "rate_per_s": 40 }));
    let mut received = group.lease(5);
    fixture.cluster.brokers[1].kill9().unwrap();
    let group = Group::open(&fixture, "g");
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
    let group = Group::create(&fixture, "g", 1, "none");
    group.fail(0..1);
    group.wait_listed(1);
    fixture.cluster.wait_converged(RETRY_TOPIC).unwrap();
    let topic = fixture.get(&format!("/v1/topics/{RETRY_TOPIC}"));

    // Broker 3 misses the second failure. The others lose only the retry log, so that the controller
    // and the dead-letter topic remain available.
    fixture.cluster.brokers[2].kill9().unwrap();
    let group = Group::open(&fixture, "g");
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
    let group = Group::open(&fixture, "g");
    let repeated = group.lease(1);
    assert_eq!(numbers(&repeated), [1]);
    assert_ne!(repeated[0]["receipt"], lost[0]["receipt"]);
    fixture.ack("g", &repeated);
    group.fail(2..3);
    assert_eq!(numbers(&group.wait_listed(3)), [0, 1, 2]);
    assert_eq!(group.redrive(json!({})), [3, 0, 0]);
    assert_eq!(numbers(&group.lease(3)), [0, 1, 2]);
}

#[test]
fn pending_dead_letters_are_unknown_while_a_retry_log_is_unavailable() {
    let mut fixture = Fixture::zones();
    let cluster = &fixture.cluster;
    // Partition 1 is on the broker that gets the requests, so it sees the deletion before the nack.
    let assignments =
        [(0, 3), (1, 1)].map(|(partition_index, broker)| CreatableReplicaAssignment {
            partition_index,
            broker_ids: vec![broker],
        });
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: "t".into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: assignments.into(),
            ..CreatableTopic::default()
        }],
        timeout_ms: 30_000,
        ..CreateTopicsRequest::default()
    };
    let created = fixture.broker().kafka().unwrap().request(&request, 5);
    assert_eq!(created.unwrap().topics[0].error_code, ErrorCode::NONE);
    cluster.wait_fully_replicated().unwrap();
    // Without its dead-letter topic, the failure in partition 1 stays pending.
    fixture.create_topic("failed", 1, json!({}));
    let settings = "corelog group settings g -c corelog.dead_letter.topic=failed";
    crate::readme::run(settings, &fixture.broker().kafka_address());
    fixture.publish_json("t", json!([{ "partition": 1, "payload": "1" }]));
    let leased = fixture.lease("g", "t", 1);
    fixture.call("DELETE", "/v1/topics/failed", &Value::Null);
    fixture.nack("g", &leased, "permanent", "invalid");
    let path = "/v1/groups/g/dead-letters?topic=t";
    wait::for_state(
        || fixture.get(path),
        |page| page["dead_letters_pending"] == 1,
    );

    let brokers = &mut fixture.cluster.brokers;
    brokers[2].kill9().unwrap();
    let page = wait::for_value("the listing succeeds", || {
        let response = brokers[1].http().ok()?.request("GET", path, b"").ok()?;
        if response.status == 200 {
            response.json().ok()
        } else {
            None
        }
    });
    assert_eq!(page.get("dead_letters_pending"), Some(&Value::Null));
    let dry_run = json!({ "topic": "t", "dry_run": true });
    let preview = || {
        let response = brokers[1]
            .http()
            .unwrap()
            .post("/v1/groups/g/redrives", &dry_run);
        response.unwrap_or_default()
    };
    wait::for_state(preview, |counts| {
        counts["dead_letters_pending"] == 1 && counts["truncated"] == true
    });
}
