//! Tenant namespaces, revocation, the control lease and the audit log.

use corelog_harness::{kafka, wait};
use corelog_steps::message;
use corelog_steps::security::authorization::{
    assert_audited, fetch_request, publish_as, two_tenants,
};
use corelog_steps::security::{OPERATOR, batch};
use corelog_wire::{
    DeleteTopicState, DeleteTopicsRequest, ErrorCode, FetchRequest, MetadataRequest,
};
use serde_json::Value::{self, Null};
use serde_json::json;

use super::Setup;

#[test]
fn names_and_ids_are_scoped_by_tenant() {
    let mut secured = two_tenants(Setup::standalone());
    secured.create_topic(OPERATOR, "orders", 1);
    let users = ["shop", "bank", OPERATOR];
    let init = |user, previous: &Value| secured.call(user, "POST", "/v1/producers", previous);
    for (owner, offset) in users.into_iter().zip(0..) {
        let producer = init(owner, &json!({}));
        for other in users.into_iter().filter(|other| *other != owner) {
            assert_ne!(
                init(other, &producer)["producer_id"],
                producer["producer_id"]
            );
            assert_eq!(
                publish_as(&secured, other, &producer, 0, "orders"),
                "unknown_producer_id"
            );
        }
        assert_eq!(publish_as(&secured, owner, &producer, 0, "orders"), Null);
        assert_eq!(init(owner, &producer)["producer_epoch"], 1);
        secured
            .kafka(0, &secured.user(owner))
            .commit("billing", "orders", 0, offset)
            .unwrap();
    }
    for series in [
        r#"corelog_group_lag_records{tenant="shop",group="billing",topic="orders"} 1"#,
        r#"corelog_group_lag_records{tenant="bank",group="billing",topic="orders"} 0"#,
        r#"corelog_topic_retained_records{tenant="bank",topic="orders"} 1"#,
    ] {
        wait::until(series, || secured.metrics(0).contains(series));
    }

    secured.cluster.brokers[0].kill9().unwrap();
    secured.cluster.brokers[0].restart().unwrap();
    let [mut shop, mut bank, mut operator] =
        users.map(|user| secured.kafka(0, &secured.user(user)));
    let offsets = [&mut shop, &mut bank, &mut operator].map(|kafka| {
        wait::for_value("the offsets are loaded", || {
            kafka.committed("billing", "orders", 0).ok()
        })
    });
    assert_eq!(offsets, [0, 1, 2]);

    let topics = shop
        .request(&message!(MetadataRequest { topics: None }), 12)
        .unwrap()
        .topics;
    assert_eq!(topics.len(), 1);
    let mut fetch = fetch_request("", 0, 0);
    fetch.topics[0].topic_id = topics[0].topic_id;
    fetch.session_epoch = 0;
    let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    for (other, by_id, by_name) in [
        (
            &mut bank,
            ErrorCode::UNKNOWN_TOPIC_ID,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ),
        (&mut operator, denied, denied),
    ] {
        assert_eq!(
            other.request(&fetch, 13).unwrap().responses[0].partitions[0].error_code,
            by_id
        );
        assert_eq!(
            other.fetch("shop/orders", 0, 0).unwrap().error_code,
            by_name
        );
    }
    assert_eq!(
        operator
            .produce("shop/orders", 0, batch(1, 1))
            .unwrap()
            .error_code,
        denied
    );
    let by_id = message!(DeleteTopicState {
        name: None,
        topic_id: topics[0].topic_id
    });
    let deleted = bank
        .request(&message!(DeleteTopicsRequest { topics: [by_id] }), 6)
        .unwrap();
    assert_eq!(deleted.responses[0].error_code, ErrorCode::UNKNOWN_TOPIC_ID);
    let session = message!(FetchRequest {
        session_id: shop.request(&fetch, 13).unwrap().session_id,
        session_epoch: 1
    });
    assert_eq!(
        bank.request(&session, 13).unwrap().error_code,
        ErrorCode::FETCH_SESSION_ID_NOT_FOUND
    );
    assert_eq!(
        shop.request(&session, 13).unwrap().error_code,
        ErrorCode::NONE
    );

    let path = "/v1/topics/shop%2Forders";
    assert_eq!(
        secured
            .request(0, &secured.user("bank"), "GET", path, &Null)
            .status,
        404
    );
    assert_eq!(
        secured.get(OPERATOR, path)["partition_states"][0]["high_watermark"],
        1
    );
    secured.call(
        "shop",
        "POST",
        "/v1/groups/billing/members:join",
        &json!({ "topics": ["orders"] }),
    );
    secured.change("DELETE", path, &Null);
    secured.change("DELETE", "/v1/tenants/shop", &Null);
    secured.create_tenant("shop");
    secured.create_user("shop", "shop", "admin");
    assert_eq!(secured.get("shop", "/v1/groups")["groups"], json!([]));
}

#[test]
fn control_lease_ends_sessions() {
    let mut secured = two_tenants(Setup::zones().flag("--control-lease-ms", 10_000));
    let shop = secured.user("shop");
    let mut connection = wait::for_value("the lease is valid", || {
        kafka::Connection::open_as(&secured.broker(0).kafka_address(), &shop).ok()
    });
    for broker in &mut secured.cluster.brokers[1..] {
        broker.kill9().unwrap();
    }
    wait::until("the control lease ends", || {
        let response = secured.http(0, &shop).request("GET", "/v1/topics", b"");
        response.is_ok_and(|response| {
            response.status == 503 && response.json().unwrap()["type"] == "credentials_stale"
        })
    });
    assert!(connection.request(&MetadataRequest::default(), 12).is_err());
    wait::until("the cluster is reported as unavailable", || {
        let health = secured.request(
            0,
            &secured.user(OPERATOR),
            "GET",
            "/v1/cluster/health",
            &Null,
        );
        health.json().unwrap()["status"] == "unavailable"
    });
    let is_counted = |line: &str| line.contains("credentials_stale") && !line.ends_with(" 0");
    assert!(secured.metrics(0).lines().any(is_counted));
    let report = secured.cli(OPERATOR, "cluster health").output().unwrap();
    assert!(report.stdout.starts_with(b"unavailable"), "{report:?}");
    let findings = secured.cli(OPERATOR, "attention").output().unwrap();
    assert!(findings.stdout.starts_with(b"critical"), "{findings:?}");
    let topics = secured.cli(OPERATOR, "topic list").output().unwrap();
    assert!(!topics.status.success(), "{topics:?}");
    for path in ["/v1/users", "/v1/tenants", "/v1/topics", "/v1/cluster"] {
        let response = secured.request(0, &secured.user(OPERATOR), "GET", path, &Null);
        assert_eq!(response.json().unwrap()["type"], "credentials_stale");
    }
    let ready = secured.request(0, &secured.anonymous(), "GET", "/health/ready", &Null);
    assert!(ready.status == 503 && !ready.json().unwrap().to_string().contains("quorum"));
    secured.cluster.start_stopped().unwrap();
    secured.wait_everywhere("shop", "/v1/topics", |list| {
        list["topics"][0]["name"] == "orders"
    });
}

#[test]
fn operator_is_told_how_to_list_the_dead_letters_of_another_tenant() {
    let secured = two_tenants(Setup::standalone());
    for arguments in ["dlq list billing", "dlq list billing --topic orders"] {
        for (user, has_remedy) in [(OPERATOR, true), ("bank", false)] {
            let output = secured.cli(user, arguments).output().unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success(), "{output:?}");
            assert_eq!(error.contains("corelog user create"), has_remedy, "{error}");
        }
    }
}

#[test]
fn receiving_broker_authorizes_forwarded_requests() {
    let mut secured = Setup::zones().start();
    // With one replica, no failover can make the open broker the leader.
    secured
        .cluster
        .create_topic_with_replicas("orders", 1, 1)
        .unwrap();
    let open = (secured.leader(OPERATOR, "orders", 0) + 1) % 3;
    let broker = &mut secured.cluster.brokers[open];
    broker.stop().unwrap();
    broker.set_argument("--authentication", "optional");
    broker.restart().unwrap();
    let body = json!({ "messages": [{ "payload": "x" }] });
    let publish = |access| {
        secured
            .request(
                open,
                &access,
                "POST",
                "/v1/topics/orders/messages:publish",
                &body,
            )
            .json()
            .unwrap()
    };
    wait::for_state(
        || publish(secured.anonymous()),
        |response| response["type"] == "credentials_stale",
    );
    let offset = wait::for_value("the leader is available", || {
        publish(secured.user(OPERATOR))["messages"][0]["offset"].as_u64()
    });
    assert_eq!(offset, 0);
    assert_audited(
        &secured,
        &[json!({ "event": "denial", "user": "anonymous", "operation": "write" })],
    );
}
