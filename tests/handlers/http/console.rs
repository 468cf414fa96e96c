//! The behavior of the API that the web console relies on.

use corelog_fixture::Broker;
use serde_json::{Value, json};

#[test]
fn scripts_get_no_basic_challenge() {
    let broker = Broker::start();
    let headers = "authorization: Basic YTpi\r\nx-requested-with: test\r\n";
    let mut http = broker.http().unwrap();
    let response = http
        .request_with("GET", "/v1/whoami", headers, b"")
        .unwrap();
    assert_eq!(response.status, 401);
    let challenge = response.header("www-authenticate").unwrap();
    assert!(challenge.starts_with("Bearer"), "{challenge}");
}

#[test]
fn read_returns_only_the_given_partitions_and_placement_is_paginated() {
    let broker = Broker::start();
    let mut http = broker.http().unwrap();
    let topic = json!({ "name": "orders", "partitions": 2 });
    http.post("/v1/topics", &topic).unwrap();
    let messages = [0, 1, 1, 1].map(|partition| json!({ "partition": partition, "payload": "x" }));
    let publish = json!({ "messages": messages });
    http.post("/v1/topics/orders/messages:publish", &publish)
        .unwrap();

    let path = "/v1/topics/orders/messages:read";
    let body = json!({ "positions": [{ "partition": 1, "offset": 1 }], "max_messages": 1 });
    let read = http.post(path, &body).unwrap();
    assert_eq!(read["messages"][0]["offset"], 1);
    let next = json!([{
        "topic": "orders", "partition": 1, "offset": 2, "high_watermark": 3, "last_stable_offset": 3,
    }]);
    assert_eq!(read["next_offsets"], next);
    for (positions, status) in [
        (json!([]), 400),
        (
            json!([{ "topic": "other", "partition": 0, "offset": 0 }]),
            400,
        ),
        (json!([{ "partition": 2, "offset": 0 }]), 404),
        (json!([{ "partition": 0, "offset": 9 }]), 416),
    ] {
        let body = json!({ "positions": positions }).to_string();
        let response = http.request("POST", path, body.as_bytes()).unwrap();
        assert_eq!(response.status, status, "{body}");
    }

    let mut get = |path: &str| http.request("GET", path, b"").unwrap().json().unwrap();
    let all = get("/v1/cluster/partitions");
    let topics = all["topics"].as_array().unwrap();
    let described = get("/v1/topics/orders");
    let core = &described["partition_states"][1]["replicas"][0]["core"];
    let expected =
        json!({ "leader": 1, "replicas": [{ "broker": 1, "core": core, "in_sync": true }] });
    assert_eq!(topics.last().unwrap()["partitions"][1], expected);
    let mut token = json!("");
    for topic in topics {
        let after = token.as_str().unwrap();
        let path = format!("/v1/cluster/partitions?page_size=1&page_token={after}");
        let page = get(&path);
        assert_eq!(page["topics"][0]["name"], topic["name"]);
        token = page["next_page_token"].clone();
    }
    assert_eq!(token, Value::Null);
}
