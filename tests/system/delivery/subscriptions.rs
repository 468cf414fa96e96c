//! The lifecycle and placement of retry topics, and group settings.

use std::collections::BTreeSet;

use corelog_harness::wait;
use corelog_wire::*;
use serde_json::Value::Null;
use serde_json::{Value, json};

use super::{Fixture, LONG_LEASE_MS, payloads};
use crate::security::{OPERATOR, Setup};

const RETRY_TOPIC: &str = "orders~workers.retry";
const SETTINGS: &str = "/v1/groups/workers/settings";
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

/// Deletes `path`, and waits until no broker has files of the retry topic.
fn assert_deletion_removes_retry_logs(fixture: &Fixture, path: &str) {
    let topic = fixture.get(&format!("/v1/topics/{RETRY_TOPIC}"));
    let has_files = || {
        let mut brokers = fixture.cluster.brokers.iter();
        brokers.any(|broker| {
            broker
                .data_directory()
                .join("topics")
                .join(topic["id"].as_str().unwrap())
                .exists()
        })
    };
    assert!(has_files());
    fixture.call("DELETE", path, &Null);
    wait::until("the retry logs are deleted", || !has_files());
}

#[test]
fn racing_workers_share_one_subscription_that_follows_its_source() {
    let fixture = Fixture::zones();
    fixture.create_topic("orders", 1, json!({}));
    fixture.publish("orders", &[("key", "first"); 64]);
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
    assert_eq!(payloads(&fixture.lease("workers", "orders", 1)), ["apart"]);
    assert_eq!(
        [leader(&fixture, "orders"), leader(&fixture, RETRY_TOPIC)],
        [source_leader, other]
    );
    change(json!({ "change": "uncordon", "broker": source_leader }));
    wait::until("the leaders are together", || {
        leader(&fixture, "orders") == leader(&fixture, RETRY_TOPIC)
    });

    fixture.call("PATCH", "/v1/topics/orders", &json!({ "partitions": 2 }));
    fixture.publish_json("orders", json!([{ "partition": 1, "payload": "added" }]));
    assert_eq!(payloads(&fixture.lease("workers", "orders", 1)), ["added"]);
    assert_deletion_removes_retry_logs(&fixture, "/v1/topics/orders");
}

#[test]
fn settings_precede_the_group_and_are_deleted_with_it() {
    let mut fixture = Fixture::standalone();
    let (name, resource_type) = ("share.delivery.count.limit", 32);
    let configs = vec![IncrementalAlterableConfig {
        name: name.into(),
        value: Some("1".into()),
        config_operation: 0,
    }];
    let resources = vec![IncrementalAlterConfigsResource {
        resource_type,
        resource_name: "workers".into(),
        configs,
    }];
    for (validate_only, expected) in [(true, json!({})), (false, json!({ name: "1" }))] {
        let request = IncrementalAlterConfigsRequest {
            resources: resources.clone(),
            validate_only,
        };
        let response = fixture
            .broker()
            .kafka()
            .unwrap()
            .request(&request, 1)
            .unwrap();
        assert_eq!(response.responses[0].error_code, ErrorCode::NONE);
        assert_eq!(fixture.get(SETTINGS)["settings"], expected);
    }
    fixture.restart();
    fixture.create_topic("orders", 1, json!({}));
    fixture.publish("orders", &[("key", "poison")]);
    fixture.nack(
        "workers",
        &fixture.lease("workers", "orders", 1),
        "transient",
        "failed",
    );
    let dead_letters = || {
        fixture
            .request("GET", "/v1/topics/orders.workers.dlq", &Null)
            .1
    };
    wait::for_state(dead_letters, |topic| {
        topic["partition_states"][0]["high_watermark"] == 1
    });

    let mut kafka = fixture.broker().kafka().unwrap();
    let resources = vec![DescribeConfigsResource {
        resource_type,
        resource_name: "workers".into(),
        configuration_keys: Some(vec![name.into()]),
    }];
    let described = kafka
        .request(
            &DescribeConfigsRequest {
                resources,
                ..Default::default()
            },
            4,
        )
        .unwrap();
    let config = &described.results[0].configs[0];
    assert_eq!(
        (config.value.as_deref(), config.config_source),
        (Some("1"), 8)
    );
    let listed = kafka
        .request(&ListConfigResourcesRequest::default(), 1)
        .unwrap();
    assert!(
        listed
            .config_resources
            .iter()
            .any(|resource| resource.resource_type == resource_type
                && resource.resource_name == "workers")
    );

    let metadata = kafka
        .request(
            &MetadataRequest {
                topics: None,
                ..Default::default()
            },
            12,
        )
        .unwrap();
    let logs = kafka
        .request(&DescribeLogDirsRequest { topics: None }, 4)
        .unwrap();
    for listing in [
        format!("{listed:?}"),
        format!("{metadata:?}"),
        format!("{logs:?}"),
        fixture.get("/v1/topics").to_string(),
    ] {
        assert!(
            listing.contains("orders") && !listing.contains(RETRY_TOPIC),
            "{listing}"
        );
    }
    assert_eq!(
        kafka.fetch(RETRY_TOPIC, 0, 0).unwrap().error_code,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    );
    assert_eq!(
        fixture
            .request("DELETE", &format!("/v1/topics/{RETRY_TOPIC}"), &Null)
            .0,
        404
    );

    let ordered = json!({ "settings": { "corelog.on_failure": "pause-key" } });
    assert_eq!(
        fixture.request("PATCH", "/v1/topics/orders", &ordered).1["type"],
        "invalid_config"
    );
    assert_deletion_removes_retry_logs(&fixture, "/v1/groups/workers");
    assert_eq!(fixture.get(SETTINGS)["settings"], json!({}));
    assert_eq!(
        fixture.request("DELETE", "/v1/groups/workers", &Null).0,
        404
    );
    fixture.call("PATCH", "/v1/topics/orders", &ordered);
    assert_eq!(fixture.lease("workers", "orders", 1)[0]["attempt"], 1);
}

#[test]
fn interrupted_group_deletion_can_be_repeated_or_abandoned() {
    let mut fixture = Fixture::standalone();
    let groups = ["repeated", "abandoned"];
    let subscribe = |fixture: &Fixture| {
        fixture.create_topic("orders", 1, json!({}));
        fixture.publish("orders", &[("key", "first")]);
        for group in groups {
            fixture.ack(group, &fixture.lease(group, "orders", 1));
        }
    };
    subscribe(&fixture);
    // Like the first step of a group deletion, this removes the subscriptions and leaves the groups.
    fixture.call("DELETE", "/v1/topics/orders", &Null);
    fixture.restart();
    for group in groups {
        let described = fixture.get(&format!("/v1/groups/{group}"));
        assert_eq!(described["type"], "share");
        assert_eq!(described["partitions"], json!([]));
    }
    for status in [204, 404] {
        assert_eq!(
            fixture.request("DELETE", "/v1/groups/repeated", &Null).0,
            status
        );
    }
    subscribe(&fixture);
}

#[test]
fn tenant_is_charged_for_hidden_retry_logs_and_needs_write_access_for_dead_letters() {
    let secured = Setup::standalone()
        .cores(2)
        .flag("--colocate-retry-logs", false)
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
