//! Topic updates, raw access to single messages, and the OPTIONS and HEAD methods.

use serde_json::{Value, json};

use super::Fixture;

#[test]
fn topic_update_is_atomic_and_honors_if_match() {
    let mut fixture = Fixture::start();
    let settings = json!({ "retention.ms": "5000", "segment.ms": "6000" });
    fixture.post("/v1/topics", json!({ "name": "t", "settings": settings }));
    let path = "/v1/topics/t";
    let initial = fixture.send("GET", path, &Value::Null);
    let etag = initial.header("etag").unwrap().to_owned();
    let mut change = |if_match: &str, body: Value| {
        let headers = format!("if-match: {if_match}\r\n");
        let body = body.to_string();
        let response = fixture
            .http
            .request_with("PATCH", path, &headers, body.as_bytes());
        response.unwrap()
    };
    let update =
        json!({ "settings": { "retention.ms": null, "segment.ms": "7000" }, "partitions": 3 });
    let mut dry_run = update.clone();
    dry_run["validate_only"] = json!(true);
    let validated = change(&etag, dry_run).json().unwrap();
    assert_eq!(validated["partitions"], 3);
    // The dry run changed nothing, so the ETag still matches.
    let changed = change(&etag, update.clone());
    assert_eq!(changed.status, 200);
    let new_etag = changed.header("etag").unwrap().to_owned();
    assert_ne!(new_etag, etag);
    let rejected = change(&etag, update);
    assert_eq!(rejected.status, 412);
    assert_eq!(rejected.json().unwrap()["type"], "topic_changed");
    let partly_invalid = json!({ "settings": { "segment.ms": "8000" }, "partitions": 2 });
    assert_eq!(change("*", partly_invalid).status, 400);
    let current = fixture.send("GET", path, &Value::Null);
    assert_eq!(current.header("etag"), Some(new_etag.as_str()));
    let current = current.json().unwrap();
    assert_eq!(current["settings"], json!({ "segment.ms": "7000" }));
    assert_eq!(current["partition_states"].as_array().unwrap().len(), 3);
    for (etag, status) in [(etag, 412), (new_etag, 204)] {
        let headers = format!("if-match: {etag}\r\n");
        let response = fixture
            .http
            .request_with("DELETE", path, &headers, b"")
            .unwrap();
        assert_eq!(response.status, status, "DELETE must honor If-Match");
    }
}

#[test]
fn binary_payload_round_trips() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t", "partitions": 2 }));
    let payload: Vec<u8> = (0..=255).collect();
    let octets = "content-type: application/octet-stream\r\n";
    let path = "/v1/topics/t/messages:publish?partition=1&message_key=k%26&header=source:shop";
    let response = fixture.http.request_with("POST", path, octets, &payload);
    let published = response.unwrap().json().unwrap();
    assert_eq!(published["messages"][0]["partition"], 1, "{published}");
    fixture.publish("t", json!([{ "partition": 1, "payload": null }]));

    let messages_path = "/v1/topics/t/partitions/1/messages";
    let message = fixture.get(&format!("{messages_path}/0"));
    assert_eq!(message["message_key"], "k&");
    assert_eq!(
        message["headers"],
        json!([{ "name": "source", "value": "shop" }])
    );
    let mut get_raw = |offset: u64| {
        let accept = "accept: application/octet-stream\r\n";
        let path = format!("{messages_path}/{offset}");
        fixture
            .http
            .request_with("GET", &path, accept, b"")
            .unwrap()
    };
    let response = get_raw(0);
    assert_eq!(
        response.header("content-type"),
        Some("application/octet-stream")
    );
    assert_eq!(response.header("x-content-type-options"), Some("nosniff"));
    assert_eq!(response.body, payload);
    assert_eq!(get_raw(1).status, 204, "a tombstone");
    let past_end = get_raw(2);
    assert_eq!(past_end.status, 416);
    assert_eq!(past_end.json().unwrap()["retained"][0]["high_watermark"], 2);
    // These query parameters apply only to an octet-stream body, not to JSON.
    let rejected = fixture.expect_error("POST", path, json!({ "messages": [{ "payload": "a" }] }));
    assert_eq!(rejected.0, 400);
}

#[test]
fn options_lists_methods_and_head_matches_get() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t" }));
    let options = fixture.send("OPTIONS", "/v1/topics/t", &Value::Null);
    assert_eq!(options.status, 204);
    assert_eq!(
        options.header("allow"),
        Some("DELETE, GET, HEAD, OPTIONS, PATCH")
    );
    let rejected = fixture.send("PUT", "/v1/topics/t", &Value::Null);
    assert_eq!(
        (rejected.status, rejected.header("allow")),
        (405, options.header("allow"))
    );
    for path in ["/v1/topics", "/v1/openapi.json", "/v1/cluster"] {
        let get = fixture.send("GET", path, &Value::Null);
        let head = fixture.send("HEAD", path, &Value::Null);
        assert_eq!((head.status, head.body.len()), (200, 0));
        assert_eq!(head.header("content-length"), get.header("content-length"));
        assert_eq!(head.header("content-type"), get.header("content-type"));
    }
}

#[test]
fn group_is_assigned_added_partitions() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t", "partitions": 1 }));
    let join = "/v1/groups/g/members:join";
    let body = json!({ "topics": ["t", "later"], "session_timeout_ms": 30_000 });
    let mut member = fixture.post(join, body.clone());
    for (method, path, body, expected) in [
        ("PATCH", "/v1/topics/t", json!({ "partitions": 3 }), 3),
        (
            "POST",
            "/v1/topics",
            json!({ "name": "later", "partitions": 2 }),
            5,
        ),
    ] {
        assert!(fixture.send(method, path, &body).status < 300);
        let fetch = json!({ "member_id": member["member_id"], "generation": member["generation"] });
        let (status, error_type) =
            fixture.expect_error("POST", "/v1/groups/g/messages:fetch", fetch);
        assert_eq!(
            (status, error_type.as_str()),
            (409, "rebalance_in_progress")
        );
        let rejoin = json!({
            "topics": ["t", "later"],
            "session_timeout_ms": 30_000,
            "member_id": member["member_id"],
        });
        member = fixture.post(join, rejoin);
        let topics = member["assignment"].as_array().unwrap().iter();
        let partitions = topics.map(|topic| topic["partitions"].as_array().unwrap().len());
        assert_eq!(partitions.sum::<usize>(), expected);
    }
}

#[test]
fn usage_adds_up_the_partitions_of_each_topic() {
    let mut fixture = Fixture::start();
    for (name, partitions) in [("a", vec![0, 1, 1]), ("b", vec![0, 1]), ("c", vec![0])] {
        fixture.post("/v1/topics", json!({ "name": name, "partitions": 2 }));
        for partition in partitions {
            fixture.publish(name, json!([{ "partition": partition, "payload": "x" }]));
        }
    }
    let first = fixture.get("/v1/usage/topics?page_size=2");
    assert_eq!(first["topics"][0]["partitions"], 2);
    assert_eq!(first["topics"][0]["published_offsets"], 3);
    assert_eq!(first["topics"][1]["published_offsets"], 2);
    assert!(first["topics"][0]["log_bytes"].as_u64() > Some(0));
    assert_eq!(first["next_page_token"], "b");
    let second = fixture.get("/v1/usage/topics?page_token=b");
    assert_eq!(second["topics"][0]["name"], "c");
    assert_eq!(second["next_page_token"], Value::Null);
}
