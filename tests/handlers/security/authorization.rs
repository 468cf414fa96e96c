//! Tenant namespaces, revocation, the control lease and the audit log.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, thread};

use corelog_harness::access::Access;
use corelog_harness::wait;
use corelog_node::AutoOr;
use corelog_steps::message;
use corelog_steps::security::authorization::{
    assert_audited, fetch_request, publish_as, two_tenants,
};
use corelog_steps::security::{OPERATOR, batch, password};
use corelog_wire::{
    AlterConfigsRequest, AlterConfigsResource, DescribeConfigsRequest, DescribeConfigsResource,
    DescribeGroupsRequest, ErrorCode, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, MetadataRequest,
    MetadataRequestTopic, OffsetFetchRequest, OffsetFetchRequestGroup, Uuid, WireString,
};
use serde_json::Value::Null;
use serde_json::json;

use super::{Secured, Setup};

#[test]
fn moving_slots_requires_alter() {
    let secured = Setup::standalone().start();
    secured.create_tenant("shop");
    secured.create_user("shop", "shop", "admin");
    let settings = json!({ "corelog.partitioner": "routed" });
    let topic = json!({ "name": "orders", "partitions": 1, "settings": settings });
    secured.call("shop", "POST", "/v1/topics", &topic);
    let path = "/v1/topics/orders";
    let change = json!({ "move_slots": [1] });
    for (user, operation, status, partitions) in [
        ("tuner", "alter_configs", 403, 1),
        ("owner", "alter", 200, 2),
    ] {
        let access = secured.create_user("shop", user, "user");
        secured.allow("shop", user, "describe", "topic", "orders");
        secured.allow("shop", user, operation, "topic", "orders");
        let response = secured.request(0, &access, "PATCH", path, &change);
        assert_eq!(response.status, status, "{user}");
        secured.wait_everywhere("shop", path, |topic| topic["partitions"] == partitions);
    }
}

#[test]
fn producer_flood_on_many_partitions_leaves_memory_for_other_tenants() {
    let secured = two_tenants(Setup::standalone().cores(1).configure(|options| {
        options.settings.producer_state_bytes_per_core =
            AutoOr::Value(32 * corelog_engine::producer::ENTRY_BYTES)
    }));
    secured.create_topic("shop", "flood", 40);
    let init = |user| secured.call(user, "POST", "/v1/producers", &json!({}));
    let producer = init("shop");
    let errors = Vec::from_iter(
        (0..40).map(|partition| publish_as(&secured, "shop", &producer, partition, "flood")),
    );
    assert_eq!(errors[39], "too_many_producers");
    assert_eq!(
        publish_as(&secured, "bank", &init("bank"), 0, "orders"),
        Null
    );
}

#[test]
fn repeated_request_entries_do_not_multiply_the_response() {
    let secured = two_tenants(Setup::standalone());
    let mut shop = secured.kafka(0, &secured.user("shop"));
    let topics = ["orders", ""].map(|name| {
        message!(MetadataRequestTopic {
            name: WireString::from(name),
            topic_id: Uuid([1; 16])
        })
    });
    let metadata = message!(MetadataRequest {
        topics: topics.to_vec()
    });
    assert_eq!(shop.request(&metadata, 12).unwrap().topics.len(), 1);
    let group = message!(OffsetFetchRequestGroup {
        group_id: "billing"
    });
    let offsets = message!(OffsetFetchRequest {
        groups: vec![group; 2]
    });
    assert_eq!(shop.request(&offsets, 8).unwrap().groups.len(), 1);
    let resources = ["1", "01", "+1", "1000001"].map(|id| {
        message!(DescribeConfigsResource {
            resource_type: 4_i8,
            resource_name: id
        })
    });
    let configs = message!(DescribeConfigsRequest {
        resources: resources
    });
    let results = shop.request(&configs, 4).unwrap().results;
    assert_eq!(
        results
            .iter()
            .filter(|result| !result.configs.is_empty())
            .count(),
        1
    );
}

#[test]
fn group_flood_leaves_groups_for_other_tenants() {
    let secured = two_tenants(
        Setup::standalone()
            .cores(1)
            .configure(|options| options.settings.config.groups_per_core_max = 10),
    );
    let [mut shop, mut bank] = ["shop", "bank"].map(|user| secured.kafka(0, &secured.user(user)));
    for group in 0..10 {
        shop.commit(&group.to_string(), "orders", 0, 0).unwrap();
    }
    assert!(shop.commit("billing", "orders", 0, 0).is_err());
    bank.commit("billing", "orders", 0, 0).unwrap();
}

#[test]
fn action_flood_does_not_rotate_the_audit_entries_of_other_tenants() {
    let secured = two_tenants(Setup::standalone());
    // Each request logs about 100 KB.
    let body = json!({ "filters": vec![json!({ "resource": "\"".repeat(500) }); 50] });
    for _ in 0..40 {
        secured.call("shop", "POST", "/v1/tenants/shop/acls:delete", &body);
    }
    secured.create_topic("bank", "later", 1);
    assert_audited(
        &secured,
        &["topic bank/orders", "topic bank/later"].map(|resource| json!({ "resource": resource })),
    );
    let directory = secured.broker(0).data_directory().join("audit");
    assert!(fs::metadata(directory.join("admin.log")).unwrap().len() < 2 << 20);
    wait::until("the excess is written", || {
        directory.join("overflow.log").exists()
    });
}

#[test]
fn write_permission_allows_neither_auto_creation_nor_unsafe_recovery() {
    let secured = two_tenants(
        Setup::standalone().configure(|options| options.settings.config.auto_create_topics = true),
    );
    let bob = secured.create_user("shop", "bob", "user");
    secured.allow("shop", "bob", "write", "topic", "*");
    secured.allow("shop", "bob", "read", "group", "billing");
    let mut connection = secured.kafka(0, &bob);
    connection.init_producer().unwrap();
    let recover = json!({ "change": "unsafe_recover", "topic": "orders", "partition": 0, "survivors": [1], "accept_loss_from": 0 });
    assert_eq!(
        secured
            .request(0, &bob, "POST", "/v1/cluster/changes", &recover)
            .status,
        403
    );

    let topic = message!(MetadataRequestTopic {
        name: WireString::from("new")
    });
    let metadata = message!(MetadataRequest {
        topics: vec![topic],
        allow_auto_topic_creation: true,
        include_topic_authorized_operations: true
    });
    assert_eq!(
        connection.request(&metadata, 12).unwrap().topics[0].error_code,
        ErrorCode::TOPIC_AUTHORIZATION_FAILED
    );
    assert_eq!(
        secured
            .request(0, &bob, "GET", "/v1/topics/new", &Null)
            .status,
        404
    );
    secured.allow("shop", "bob", "create", "topic", "new");
    let [read, write, create, describe] = [3, 4, 5, 8].map(|code| 1_i32 << code);
    assert_eq!(
        connection.request(&metadata, 12).unwrap().topics[0].topic_authorized_operations,
        write | create | describe
    );
    let group = message!(DescribeGroupsRequest {
        groups: [WireString::from("billing")],
        include_authorized_operations: true
    });
    assert_eq!(
        connection.request(&group, 5).unwrap().groups[0].authorized_operations,
        read | describe
    );

    secured.request(0, &bob, "POST", "/v1/topics", &json!({ "name": "new" }));
    secured.request(0, &bob, "GET", "/v1/groups/a%22%0Ab", &Null);
    secured.request(
        0,
        &bob.with_password("bob", &password("wrong")),
        "GET",
        "/v1/topics",
        &Null,
    );
    assert_audited(
        &secured,
        &[
            json!({ "event": "denial", "user": "bob", "tenant": "shop", "host": "127.0.0.1", "operation": "alter_cluster" }),
            json!({ "event": "denial", "operation": "create", "resource_type": "topic", "resource": "new" }),
            json!({ "event": "denial", "resource": "a\"\nb" }),
            json!({ "event": "action", "user": "bob", "resource": "topic shop/new", "outcome": "success" }),
            json!({ "event": "action", "user": "bob", "outcome": "topic_already_exists" }),
            json!({ "event": "authentication_failure", "user": "bob" }),
        ],
    );
}

/// Revokes an ACL while a Kafka fetch and a forwarded long poll wait for longer than the clients' timeouts.
fn revoke_during_fetches(secured: &Secured, publishes: bool) {
    let bob = &secured.user("bob");
    let leader = secured.leader("shop", "orders", 0);
    secured.allow("shop", "bob", "read", "topic", "orders");
    let mut producer = secured.kafka(leader, &secured.user("shop"));
    let mut kafka = secured.kafka(leader, bob);
    let mut http = secured.http((leader + 1) % 3, bob);
    thread::scope(|scope| {
        let fetch = scope.spawn(|| {
            wait::for_value("the fetch ends for another reason than a failover", || {
                let response = kafka
                    .request(&fetch_request("orders", 0, 300_000), 12)
                    .unwrap();
                Some(response.responses[0].partitions[0].error_code)
                    .filter(|error| !error.is_retriable())
            })
        });
        let poll = scope.spawn(|| {
            let body = json!({ "topic": "orders", "max_wait_ms": 300_000, "positions": [{ "partition": 0, "offset": 0 }] });
            wait::for_value("the poll ends for another reason than a failover", || {
                let response = http.request("POST", "/v1/groups/g/messages:fetch", body.to_string().as_bytes());
                Some(response.unwrap()).filter(|response| response.status != 503)
            })
        });
        // No metric shows a waiting fetch. One that arrives after the revocation gets the same error.
        thread::sleep(Duration::from_millis(500));
        secured.change(
            "POST",
            "/v1/tenants/shop/acls:delete",
            &json!({ "filters": [{ "user": "bob" }] }),
        );
        secured.wait_everywhere(OPERATOR, "/v1/tenants/shop/acls", |list| {
            list["acls"] == json!([])
        });
        if publishes {
            wait::until("the record is stored", || {
                let error = producer
                    .produce("orders", 0, batch(1, 1))
                    .unwrap()
                    .error_code;
                if error.is_retriable() {
                    producer =
                        secured.kafka(secured.leader("shop", "orders", 0), &secured.user("shop"));
                }
                error.is_none()
            });
        }
        assert_eq!(fetch.join().unwrap(), ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        assert_eq!(poll.join().unwrap().status, 403);
    });
}

/// A connection remembers the topics that it has published to.
#[test]
fn changes_reach_a_connection_that_has_published() {
    let secured = two_tenants(Setup::standalone());
    let bob = secured.create_user("shop", "bob", "user");
    secured.allow("shop", "bob", "write", "topic", "orders");
    let mut kafka = secured.kafka(0, &bob);
    let mut publish_until = |expected| {
        wait::for_value(&format!("a publish gets {expected:?}"), || {
            let produced = kafka.produce("orders", 0, batch(1, 2_000)).unwrap();
            (produced.error_code == expected).then_some(produced.base_offset)
        })
    };
    let path = "/v1/topics/orders";
    publish_until(ErrorCode::NONE);

    let limit = json!({ "settings": { "max.message.bytes": "1024" } });
    secured.call("shop", "PATCH", path, &limit);
    publish_until(ErrorCode::MESSAGE_TOO_LARGE);

    secured.call("shop", "DELETE", path, &Null);
    publish_until(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    secured.create_topic("shop", "orders", 1);
    assert_eq!(publish_until(ErrorCode::NONE), 0);

    let filters = json!({ "filters": [{ "user": "bob" }] });
    secured.change("POST", "/v1/tenants/shop/acls:delete", &filters);
    publish_until(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
}

#[test]
fn revocation_ends_waiting_fetches() {
    let secured = two_tenants(Setup::zones());
    secured.create_user("shop", "bob", "user");
    secured.cluster.wait_fully_replicated();
    revoke_during_fetches(&secured, false);
    revoke_during_fetches(&secured, true);
}

#[test]
fn only_the_default_tenant_can_configure_tiny_segments() {
    let secured = two_tenants(Setup::standalone());
    for (name, value) in [
        ("segment.ms", "599999"),
        ("segment.bytes", "1048575"),
        ("segment.jitter.ms", "604800000"),
    ] {
        let change = json!({ "settings": { name: value } });
        let create = json!({ "name": name, "settings": { name: value } });
        for (method, path, body) in [
            ("POST", "/v1/topics", &create),
            ("PATCH", "/v1/topics/orders", &change),
        ] {
            let response = secured.request(0, &secured.user("shop"), method, path, body);
            assert_eq!(response.json().unwrap()["type"], "invalid_config");
        }
        secured.change("POST", "/v1/topics", &create);
    }
    let smallest = json!({ "settings": { "segment.ms": "600000", "segment.bytes": "1048576" } });
    secured.call("shop", "PATCH", "/v1/topics/orders", &smallest);
}

#[test]
fn audit_entries_describe_list_edits_replacements_and_acls() {
    let secured = two_tenants(Setup::standalone());
    let mut shop = secured.kafka(0, &secured.user("shop"));
    let append = message!(IncrementalAlterableConfig {
        name: "cleanup.policy",
        config_operation: 2_i8,
        value: WireString::from("delete")
    });
    let edit = message!(IncrementalAlterConfigsResource {
        resource_type: 2_i8,
        resource_name: "orders",
        configs: [append]
    });
    shop.request(
        &message!(IncrementalAlterConfigsRequest { resources: [edit] }),
        1,
    )
    .unwrap();
    let reset = message!(AlterConfigsResource {
        resource_type: 2_i8,
        resource_name: "orders"
    });
    shop.request(&message!(AlterConfigsRequest { resources: [reset] }), 1)
        .unwrap();
    secured.allow("shop", "bob", "read", "topic", "a b");
    let resources = [
        "topic shop/orders, cleanup.policy+=delete",
        "topic shop/orders, all settings replaced",
        r#"tenant shop: permission=allow operation=read user="bob" host="*" resource_type=topic pattern_type=literal resource="a b""#,
    ];
    assert_audited(
        &secured,
        &resources.map(|resource| json!({ "resource": resource })),
    );
}

#[test]
fn dead_letter_topic_is_authorized_before_it_is_validated() {
    let secured = two_tenants(Setup::standalone());
    secured.create_user("shop", "bob", "user");
    secured.allow("shop", "bob", "all", "group", "g");
    let topic = json!({ "name": "secret", "settings": { "cleanup.policy": "compact" } });
    let created = secured.request(0, &secured.user("shop"), "POST", "/v1/topics", &topic);
    assert_eq!(created.status, 201);
    for topic in ["secret", "absent"] {
        let change = json!({ "settings": { "corelog.dead_letter.topic": topic } });
        let response = secured.request(
            0,
            &secured.user("bob"),
            "PATCH",
            "/v1/groups/g/settings",
            &change,
        );
        assert_eq!(
            response.json().unwrap()["type"],
            "topic_authorization_failed"
        );
    }
}

#[test]
fn denied_publish_names_the_user_and_the_remedy() {
    let secured = two_tenants(Setup::standalone());
    secured.create_user("shop", "bob", "user");
    let body = json!({ "messages": [{ "payload": "denied" }] });
    let path = "/v1/topics/orders/messages:publish";
    let response = secured.request(0, &secured.user("bob"), "POST", path, &body);
    assert_eq!(response.status, 403);
    let problem = response.json().unwrap();
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains("user bob of tenant shop"), "{detail}");
    assert!(detail.contains("corelog whoami"), "{detail}");
}

#[test]
fn changes_of_cluster_settings_are_audited() {
    let secured = Setup::standalone().start();
    let change = json!({ "settings": { "log.retention.ms": "60000", "topics_max": null } });
    secured.change("PATCH", "/v1/cluster/config", &change);
    secured.change("POST", "/v1/cluster/upgrade:finalize", &json!(null));
    let resource = "cluster, default_retention_ms=60000, topics_max=default";
    assert_audited(
        &secured,
        &[
            json!({ "operation": "alter_config", "resource": resource, "outcome": "success" }),
            json!({ "operation": "finalize_upgrade", "outcome": "success" }),
        ],
    );
}

#[test]
fn errors_name_the_required_role_and_the_topics_to_delete() {
    let secured = two_tenants(Setup::standalone());
    secured.create_user("shop", "bob", "user");
    secured.create_topic("shop", "returns", 1);
    for (user, path, expected) in [
        ("bob", "/v1/users/shop", "requires the role admin"),
        ("shop", "/v1/tenants/shop", "requires the role operator"),
        (OPERATOR, "/v1/tenants/shop", "shop/orders shop/returns"),
    ] {
        let response = secured.request(0, &secured.user(user), "DELETE", path, &Null);
        let problem = response.json().unwrap().to_string();
        assert!(problem.contains(expected), "{problem}");
    }
}

#[test]
fn monitor_scrapes_what_an_operator_does_and_changes_nothing() {
    let secured = Setup::zones().start();
    secured.create_tenant("shop");
    secured.create_user("shop", "owner", "admin");
    let admin = secured.create_user("default", "deputy", "admin");
    let monitor = secured.create_user("default", "prometheus", "monitor");
    let messages = json!({ "messages": [{ "payload": "a" }, { "payload": "b" }] });
    let commit = json!({ "topic": "orders", "offsets": [{ "partition": 0, "offset": 1 }] });
    let lease = json!({ "topic": "orders", "lease_ms": 600_000, "max_messages": 1 });
    for user in ["owner", OPERATOR] {
        secured.create_topic(user, "orders", 1);
        secured.call(
            user,
            "POST",
            "/v1/topics/orders/messages:publish",
            &messages,
        );
        secured.call(user, "POST", "/v1/groups/billing/offsets:commit", &commit);
        secured.call(user, "POST", "/v1/groups/workers/messages:fetch", &lease);
    }
    for kind in ["topic", "group", "transactional_id"] {
        secured.allow("default", "*", "all", kind, "*");
    }
    secured.allow("default", "*", "all", "cluster", "kafka-cluster");

    let group_series = |access: &Access| {
        let mut series = BTreeSet::new();
        for broker in secured.running() {
            let response = secured.request(broker, access, "GET", "/metrics", &Null);
            assert_eq!(response.status, 200);
            let text = String::from_utf8(response.body).unwrap();
            let lines = text.lines().filter(|line| line.contains("group=\""));
            series.extend(lines.map(|line| line.rsplit_once(' ').unwrap().0.to_owned()));
        }
        series
    };
    wait::for_state(
        || {
            (
                group_series(&monitor),
                group_series(&secured.user(OPERATOR)),
            )
        },
        |(seen, expected)| {
            let lags = seen.iter();
            let lags = lags.filter(|series| series.starts_with("corelog_group_lag_records"));
            lags.count() == 4 && seen == expected
        },
    );
    secured.get("prometheus", "/v1/cluster/health");

    let user = json!({ "name": "other", "role": "monitor", "password": password("other") });
    let acl =
        json!({ "user": "*", "operation": "read", "resource_type": "topic", "resource": "x" });
    for (access, method, path, body) in [
        (
            &monitor,
            "GET",
            "/v1/topics/orders/partitions/0/messages/0",
            &Null,
        ),
        (&monitor, "GET", "/v1/users", &Null),
        (
            &monitor,
            "POST",
            "/v1/topics/orders/messages:publish",
            &messages,
        ),
        (
            &monitor,
            "POST",
            "/v1/groups/billing/offsets:commit",
            &commit,
        ),
        (
            &monitor,
            "POST",
            "/v1/groups/workers/messages:fetch",
            &lease,
        ),
        (&monitor, "POST", "/v1/producers", &Null),
        (&monitor, "POST", "/v1/topics", &json!({ "name": "new" })),
        (&monitor, "POST", "/v1/users", &user),
        (
            &monitor,
            "POST",
            "/v1/tenants/default/acls",
            &json!({ "acls": [acl] }),
        ),
        (&monitor, "DELETE", "/v1/topics/orders", &Null),
        (&monitor, "DELETE", "/v1/topics/shop%2Forders", &Null),
        (&monitor, "DELETE", "/v1/tenants/shop", &Null),
        // An admin who could manage a monitor would see the other tenants.
        (&admin, "POST", "/v1/users", &user),
        (
            &admin,
            "PATCH",
            "/v1/users/deputy",
            &json!({ "role": "monitor" }),
        ),
        (
            &admin,
            "PATCH",
            "/v1/users/prometheus",
            &json!({ "password": password("new") }),
        ),
        (&admin, "DELETE", "/v1/users/prometheus", &Null),
    ] {
        let response = secured.request(0, access, method, path, body);
        assert_eq!(response.status, 403, "{method} {path}");
    }
    let produced = secured.kafka(0, &monitor).produce("orders", 0, batch(1, 1));
    let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    assert_eq!(produced.unwrap().error_code, denied);
    let counted = r#"api="Produce",code="TOPIC_AUTHORIZATION_FAILED"} 1"#;
    assert!(secured.metrics(0).contains(counted));
}

#[test]
fn list_of_groups_names_only_the_topics_that_the_user_may_describe() {
    let secured = two_tenants(Setup::standalone());
    secured.create_topic("shop", "secret", 1);
    for topic in ["orders", "secret"] {
        let reset = json!({ "topic": topic, "to": "earliest" });
        secured.call("shop", "POST", "/v1/groups/g/offsets:reset", &reset);
    }
    secured.create_user("shop", "viewer", "user");
    let await_topics = |expected| {
        secured.wait_everywhere("viewer", "/v1/groups", |listed| {
            listed["groups"][0].get("topics") == Some(&expected)
        });
    };
    secured.allow("shop", "viewer", "describe", "topic", "orders");
    secured.allow("shop", "viewer", "describe", "cluster", "kafka-cluster");
    await_topics(Null);
    secured.allow("shop", "viewer", "describe", "group", "g");
    await_topics(json!(["orders"]));
}
