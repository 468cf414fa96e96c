//! Hot keys are reported only to users who may read the topic.

use corelog_harness::wait;
use corelog_steps::security::OPERATOR;
use serde_json::{Value, json};

use super::Setup;

const KEY: &str = "customer-4711";

fn hot_key_is_shown_to_readers_only(setup: Setup) {
    let secured = setup.start();
    secured.create_tenant("shop");
    let alice = secured.create_user("shop", "alice", "admin");
    secured.create_user("shop", "bob", "user");
    secured.create_topic("alice", "orders", 2);
    secured.allow("shop", "bob", "write", "topic", "orders");
    let message = |index: usize| {
        let key = if index < 20 {
            KEY.to_owned()
        } else {
            index.to_string()
        };
        json!({ "message_key": key, "partition": 1, "payload": "x".repeat(10_000) })
    };
    let body = json!({ "messages": Vec::from_iter((0..40).map(message)) });
    // Each condition is awaited under load, because a leader change or a stall empties a window.
    let until = |description: &str, condition: &dyn Fn() -> bool| {
        wait::until(description, || {
            secured.request(
                0,
                &alice,
                "POST",
                "/v1/topics/orders/messages:publish",
                &body,
            );
            condition()
        });
    };
    let hot_keys = |broker: usize, user: &str, path: &str| {
        let response = secured.request(broker, &secured.user(user), "GET", path, &Value::Null);
        response.json().unwrap()["partition_states"][1]["hot_keys"].clone()
    };
    for broker in secured.running() {
        until("only a reader sees the hot key", &|| {
            assert_eq!(hot_keys(broker, "bob", "/v1/topics/orders"), Value::Null);
            assert_eq!(
                hot_keys(broker, OPERATOR, "/v1/topics/shop%2Forders"),
                Value::Null
            );
            let keys = hot_keys(broker, "alice", "/v1/topics/orders");
            keys[0]["message_key"] == KEY && keys[1].is_null()
        });
    }
    until("the command shows the hot key", &|| {
        let output = secured
            .cli("alice", "topic describe orders")
            .output()
            .unwrap();
        String::from_utf8_lossy(&output.stdout).contains(KEY)
    });
    until("the leader exports its rate", &|| {
        let metrics = String::from_iter(secured.running().map(|broker| secured.metrics(broker)));
        assert!(!metrics.contains(KEY));
        let name = r#"corelog_topic_hot_key_bytes_per_second{tenant="shop",topic="orders"} "#;
        let mut rates = metrics.lines().filter_map(|line| line.strip_prefix(name));
        rates.any(|rate| rate != "0")
    });
    assert!(!secured.logs().contains(KEY));
}

#[test]
fn hot_key_on_one_broker() {
    hot_key_is_shown_to_readers_only(Setup::standalone());
}

#[test]
fn hot_key_in_three_zones() {
    hot_key_is_shown_to_readers_only(Setup::zones());
}
