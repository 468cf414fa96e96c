//! The lifecycle and placement of retry topics, and group settings.

use std::collections::BTreeSet;

use corelog_harness::wait;
use corelog_steps::delivery::LONG_LEASE_MS;
use corelog_steps::delivery::subscriptions::{
    RETRY_TOPIC, SETTINGS, assert_deletion_removes_retry_logs,
};
use corelog_steps::security::OPERATOR;
use serde_json::Value::{self, Null};
use serde_json::json;

use super::Fixture;
use crate::security::Setup;

const FETCH: &str = "/v1/groups/workers/messages:fetch";

fn leader(fixture: &Fixture, topic: &str) -> u64 {
    wait::for_value("the partition has a leader", || {
        let topic = fixture.get(&format!("/v1/topics/{topic}"));
        let replicas = topic["partition_states"][0]["replicas"].as_array()?;
        replicas
            .iter()
            .find(|replica| replica["role"] == "leader")?["broker"]
            .as_u64()
    })
}

#[test]
fn racing_workers_share_one_subscription_that_follows_its_source() {
    let fixture = Fixture::zones();
    fixture.create_topic("orders", 1, json!({ "corelog.order": "none" }));
    // A leader change can lose the response to a fetch. Its message then stays leased, and the worker needs another.
    fixture.publish("orders", &[("key", "first"); 256]);
    let receive = |payload: &str| {
        wait::until("the new message is leased", || {
            let messages = fixture.poll("workers", "orders", 256);
            messages.iter().any(|message| message["payload"] == payload)
        });
    };
    let messages: Vec<Value> = std::thread::scope(|scope| {
        let workers = Vec::from_iter(fixture.cluster.brokers.iter().cycle().take(64).map(|broker| {
            let mut http = broker.http().unwrap();
            let body = json!({ "topic": "orders", "lease_ms": LONG_LEASE_MS, "max_messages": 1, "max_wait_ms": 500 });
            scope.spawn(move || wait::for_value("a message is leased", || {
                let response = http.request("POST", FETCH, body.to_string().as_bytes()).unwrap();
                assert!(matches!(response.status, 200 | 503 | 504), "{:?}", response.json());
                response.json().unwrap()["messages"].get(0).cloned()
            }))
        }));
        workers
            .into_iter()
            .map(|worker| worker.join().unwrap())
            .collect()
    });
    assert_eq!(
        BTreeSet::from_iter(messages.iter().map(|message| message["offset"].as_u64())).len(),
        64
    );

    // Leadership does not move to a cordoned broker, so the two leaders stay apart.
    let change = |body| fixture.post("/v1/cluster/changes", body);
    let source_leader = leader(&fixture, "orders");
    let other = source_leader % 3 + 1;
    change(json!({ "change": "cordon", "broker": source_leader }));
    change(json!({ "change": "move_leader", "topic": RETRY_TOPIC, "partition": 0, "to": other }));
    fixture.ack("workers", &messages);
    fixture.publish("orders", &[("key", "apart")]);
    receive("apart");
    assert_eq!(
        [leader(&fixture, "orders"), leader(&fixture, RETRY_TOPIC)],
        [source_leader, other]
    );
    change(json!({ "change": "cancel_cordon", "broker": source_leader }));
    wait::until("the leaders are together", || {
        leader(&fixture, "orders") == leader(&fixture, RETRY_TOPIC)
    });

    fixture.call("PATCH", "/v1/topics/orders", &json!({ "partitions": 2 }));
    fixture.publish_json("orders", json!([{ "partition": 1, "payload": "added" }]));
    receive("added");
    assert_deletion_removes_retry_logs(&fixture, "/v1/topics/orders");
}

#[test]
fn tenant_is_charged_for_hidden_retry_logs_and_needs_write_access_for_dead_letters() {
    let secured = Setup::standalone()
        .cores(2)
        .configure(|options| options.settings.config.colocate_retry_logs = false)
        .start();
    secured.create_tenant("shop");
    secured.create_user("shop", "alice", "admin");
    secured.create_user("shop", "bob", "user");
    secured.create_topic("alice", "orders", 1);
    secured.create_topic("alice", "failures", 1);
    let send = |user, method, path: &str, body: &Value| {
        secured.request(0, &secured.user(user), method, path, body)
    };

    let change = json!({ "settings": { "corelog.dead_letter.topic": " failures" } });
    secured.allow("shop", "bob", "alter_configs", "group", "workers");
    assert_eq!(send("bob", "PATCH", SETTINGS, &change).status, 403);
    let by_kafka_name = json!({ "settings": { "errors.deadletterqueue.topic.name": "failures" } });
    assert_eq!(send("bob", "PATCH", SETTINGS, &by_kafka_name).status, 403);
    secured.allow("shop", "bob", "write", "topic", "failures");
    assert_eq!(send("bob", "PATCH", SETTINGS, &change).status, 403);
    secured.allow("shop", "bob", "read", "group", "workers");
    assert_eq!(send("bob", "PATCH", SETTINGS, &change).status, 200);
    assert_eq!(secured.get(OPERATOR, SETTINGS)["settings"], json!({}));

    let delayed = json!({ "messages": [{ "payload": "x".repeat(50_000), "delay_ms": 3_600_000 }] });
    assert_eq!(
        send(
            "alice",
            "POST",
            "/v1/topics/orders/messages:publish",
            &delayed
        )
        .status,
        200
    );
    wait::until("the parked copy counts as stored bytes", || {
        send(
            "alice",
            "POST",
            FETCH,
            &json!({ "topic": "orders", "lease_ms": LONG_LEASE_MS, "max_wait_ms": 100 }),
        );
        secured.get(OPERATOR, "/v1/tenants/shop")["usage"]["stored_bytes"]["used"].as_u64()
            > Some(100_000)
    });
    // The setting would now copy the messages of a topic that the user may not read.
    assert_eq!(send("bob", "PATCH", SETTINGS, &change).status, 403);
    secured.allow("shop", "bob", "read", "topic", "orders");
    assert_eq!(send("bob", "PATCH", SETTINGS, &change).status, 200);
    assert_eq!(
        send("alice", "GET", &format!("/v1/topics/{RETRY_TOPIC}"), &Null).status,
        404
    );
    let core = |topic| {
        secured.get(OPERATOR, &format!("/v1/topics/shop%2F{topic}"))["partition_states"][0]["replicas"][0]["core"].clone()
    };
    assert_ne!(core("orders"), core(RETRY_TOPIC));
    for path in [
        "topics/shop%2Forders",
        "topics/shop%2Ffailures",
        "tenants/shop",
    ] {
        secured.change("DELETE", &format!("/v1/{path}"), &Null);
    }
}
