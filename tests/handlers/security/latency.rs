//! The latency histograms by tenant and by stage, and the resources of a broker.

use corelog_harness::wait;
use corelog_steps::security::authorization::two_tenants;
use corelog_steps::security::{OPERATOR, batch};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use super::Setup;

const LATENCY: &str = "/v1/broker/latency";
const PUBLISH: &str = "/v1/topics/orders/messages:publish";

fn message() -> Value {
    json!({ "messages": [{ "payload": "a" }] })
}

/// The number of requests, after checking that their stages add up and include a write.
fn requests(latency: &Value) -> u64 {
    let publish = &latency["publish"];
    let sum_us = |stage: &str| publish[stage]["sum_us"].as_u64().unwrap();
    let stages_us = ["queue", "collection", "disk", "replication"].map(sum_us);
    assert_eq!(stages_us.iter().sum::<u64>(), sum_us("total"), "{latency}");
    assert_eq!(sum_us("disk") > 0, sum_us("total") > 0, "{latency}");
    let buckets = publish["total"]["buckets"].as_array().unwrap();
    buckets
        .iter()
        .map(|bucket| bucket[1].as_u64().unwrap())
        .sum()
}

#[test]
fn tenant_sees_only_its_own_acknowledged_requests() {
    let secured = two_tenants(Setup::standalone().cores(2));
    secured.create_user("default", "prometheus", "monitor");
    secured.call("shop", "POST", PUBLISH, &message());
    let mut kafka = secured.kafka(0, &secured.user("shop"));
    for (partition, is_stored) in [(0, true), (7, false)] {
        let produced = kafka.produce("orders", partition, batch(3, 10)).unwrap();
        assert_eq!(produced.error_code == ErrorCode::NONE, is_stored);
    }
    assert_eq!(requests(&secured.get("bank", LATENCY)), 0);
    secured.call("bank", "POST", PUBLISH, &message());

    let of_shop = format!("{LATENCY}?tenant=shop");
    for (user, path, expected) in [
        ("shop", LATENCY, 2),
        ("bank", LATENCY, 1),
        (OPERATOR, LATENCY, 3),
        ("prometheus", of_shop.as_str(), 2),
    ] {
        assert_eq!(requests(&secured.get(user, path)), expected, "{user}");
    }
    let denied = secured.request(0, &secured.user("bank"), "GET", &of_shop, &Value::Null);
    assert_eq!(denied.status, 403);
    let series = "corelog_tenant_publish_duration_seconds_count{tenant=\"shop\"} 2";
    assert!(secured.metrics(0).contains(series));

    let resources = secured.get("prometheus", "/v1/broker/resources");
    assert!(resources["cores"][1]["busy_us"].as_u64() > Some(0));
    assert!(resources["drives"][0]["written_bytes"].as_u64() > Some(0));
}

#[test]
fn forwarded_publish_is_counted_where_it_arrived_with_the_stages_of_its_leader() {
    let secured = Setup::zones().start();
    secured.create_topic(OPERATOR, "orders", 1);
    let leader = secured.leader(OPERATOR, "orders", 0);
    let follower = (leader + 1) % 3;
    let access = secured.user(OPERATOR);
    wait::until("the publish is acknowledged", || {
        secured
            .request(follower, &access, "POST", PUBLISH, &message())
            .status
            == 200
    });
    for (broker, expected) in [(follower, 1), (leader, 0)] {
        let response = secured.request(broker, &access, "GET", LATENCY, &Value::Null);
        assert_eq!(requests(&response.json().unwrap()), expected);
    }
}

#[test]
fn tenants_beyond_the_histograms_of_a_core_are_counted_on_another() {
    if !std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1") {
        return;
    }
    let secured = Setup::standalone().cores(2).start();
    // A core keeps 64 tenants, and the connections of each tenant spread over both cores.
    for name in (0..72).map(|number| format!("tenant{number}")) {
        secured.create_tenant(&name);
        secured.create_user(&name, &name, "admin");
        secured.create_topic(&name, "orders", 1);
        for _ in 0..6 {
            secured.call(&name, "POST", PUBLISH, &message());
        }
        wait::for_state(
            || requests(&secured.get(&name, LATENCY)),
            |count| *count == 6,
        );
    }
}
