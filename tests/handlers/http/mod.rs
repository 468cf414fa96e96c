//! Black-box tests of the HTTP API as specified in `docs/http.md`, including malformed requests.

mod backlog;
mod console;
mod errors;
mod forwarding;
mod guide;
mod long_polls;
mod topics;
mod transactions;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use corelog_fixture::Broker;
use corelog_harness::http::Connection;
use corelog_harness::wait;
use corelog_steps::http::payloads;
use serde_json::{Value, json};

type Fixture = corelog_steps::http::Fixture<Broker>;

#[test]
fn fetch_from_a_backlog_reads_little_more_than_it_returns() {
    let mut fixture = Fixture::start();
    let egress = |fixture: &Fixture| {
        fixture
            .broker
            .counter("corelog_tenant_egress_bytes_total")
            .unwrap()
    };
    // The sizes need one, two and three reads.
    for (topic, first_bytes, bytes) in [("a", 150, 150), ("b", 900, 900), ("c", 200, 900)] {
        fixture.post("/v1/topics", json!({ "name": topic, "partitions": 1 }));
        for batch in 0..40 {
            let size = if batch < 4 { first_bytes } else { bytes };
            let messages = vec![json!({ "payload": "x".repeat(size) }); 10];
            fixture.publish(topic, json!(messages));
        }
        let before = egress(&fixture);
        let count = if topic == "c" { 100 } else { 50 };
        let fetched = fixture.fetch("g", json!({ "topic": topic, "max_messages": count }));
        assert_eq!(payloads(&fetched).len(), count);
        let read = wait::for_value("the fetch is counted", || {
            egress(&fixture)
                .checked_sub(before)
                .filter(|bytes| *bytes > 0)
        });
        assert!(topic == "c" || read < 150 * bytes as u64, "{read}");
    }
}

#[test]
fn long_poll_completes_on_publish_to_any_core() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t", "partitions": 8 }));
    for partition in 0..8 {
        let mut waiting = Connection::open(&fixture.broker.http_address()).unwrap();
        let reader = std::thread::spawn(move || {
            let body = json!({ "topic": "t", "from": "latest", "max_wait_ms": 30_000 });
            let path = "/v1/groups/g/messages:fetch";
            waiting.request("POST", path, body.to_string().as_bytes())
        });
        // Keep publishing, because a fetch that starts late waits for the next message.
        while !reader.is_finished() {
            fixture.publish("t", json!([{ "partition": partition, "payload": "now" }]));
            std::thread::sleep(Duration::from_millis(20));
        }
        let fetched = reader.join().unwrap().unwrap().json().unwrap();
        assert_eq!(fetched["messages"][0]["partition"], partition, "{fetched}");
    }
}

#[test]
fn members_share_partitions_and_an_old_generation_is_fenced() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t", "partitions": 4 }));
    let join = "/v1/groups/g/members:join";
    let first = fixture.post(
        join,
        json!({ "topics": ["t"], "session_timeout_ms": 30_000 }),
    );
    assert_eq!(first["assignment"][0]["partitions"], json!([0, 1, 2, 3]));
    assert_eq!(first["lease_ms"], 30_000);

    let mut other = Connection::open(&fixture.broker.http_address()).unwrap();
    let second = std::thread::spawn(move || {
        other.post(
            join,
            &json!({ "topics": ["t"], "session_timeout_ms": 30_000 }),
        )
    });
    let member = |member: &Value| json!({ "member_id": member["member_id"], "generation": member["generation"] });
    let heartbeat = "/v1/groups/g/members:heartbeat";
    let rejected = loop {
        let response = fixture.send("POST", heartbeat, &member(&first));
        if response.status != 204 {
            break response.json().unwrap();
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    assert_eq!(rejected["type"], "rebalance_in_progress");
    let rejoined =
        json!({ "topics": ["t"], "session_timeout_ms": 30_000, "member_id": first["member_id"] });
    let rejoined = fixture.post(join, rejoined);
    let second = second.join().unwrap().unwrap();
    assert_eq!(rejoined["generation"], second["generation"]);
    let mut assigned: Vec<u64> = [&rejoined, &second]
        .iter()
        .flat_map(|member| member["assignment"][0]["partitions"].as_array().unwrap())
        .map(|partition| partition.as_u64().unwrap())
        .collect();
    assigned.sort_unstable();
    assert_eq!(assigned, [0, 1, 2, 3]);

    let fetch = "/v1/groups/g/messages:fetch";
    let (status, error_type) = fixture.expect_error("POST", fetch, member(&first));
    assert_eq!((status, error_type.as_str()), (409, "illegal_generation"));
    let messages: Vec<Value> = (0..4)
        .map(|partition| json!({ "partition": partition, "payload": "x" }))
        .collect();
    fixture.publish("t", json!(messages));
    let fetched = fixture.fetch("g", member(&rejoined));
    assert_eq!(fetched["messages"].as_array().unwrap().len(), 2);
    let mut commit = member(&first);
    commit["topic"] = json!("t");
    commit["offsets"] = json!([{ "partition": 0, "offset": 1 }]);
    let path = "/v1/groups/g/offsets:commit";
    assert_eq!(
        fixture.expect_error("POST", path, commit.clone()).1,
        "illegal_generation"
    );
    commit["generation"] = rejoined["generation"].clone();
    assert_eq!(fixture.commit("g", commit)["failed"], 0);

    let group = fixture.get("/v1/groups/g");
    assert_eq!(group["state"], "Stable");
    assert_eq!(group["members"].as_array().unwrap().len(), 2);
    assert_eq!(group["lag_records"], 3);
    for leaving in [&rejoined, &second] {
        fixture.post(
            "/v1/groups/g/members:leave",
            json!({ "member_id": leaving["member_id"] }),
        );
    }
    assert_eq!(
        fixture.expect_error("POST", heartbeat, member(&rejoined)).1,
        "unknown_member_id"
    );
    assert_eq!(
        fixture.send("DELETE", "/v1/groups/g", &Value::Null).status,
        204
    );
    assert_eq!(
        fixture
            .expect_error("DELETE", "/v1/groups/g", Value::Null)
            .1,
        "group_id_not_found"
    );
}

#[test]
fn offset_reset_is_atomic_and_commit_past_end_is_rejected() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t", "partitions": 2 }));
    for timestamp_ms in [1_000, 2_000, 3_000] {
        fixture.publish(
            "t",
            json!([{ "partition": 0, "payload": "x", "created_at_ms": timestamp_ms }]),
        );
    }
    let reset = "/v1/groups/g/offsets:reset";
    let offset_of = |response: &Value| response["offsets"][0]["offset"].as_u64().unwrap();
    let dry_run = fixture.post(
        reset,
        json!({ "topic": "t", "to": "latest", "dry_run": true }),
    );
    assert_eq!(offset_of(&dry_run), 3);
    let by_time = fixture.post(
        reset,
        json!({ "topic": "t", "to": { "time_ms": 1_500 }, "partitions": [0] }),
    );
    assert_eq!(
        by_time["offsets"],
        json!([{ "partition": 0, "previous_offset": null, "offset": 1 }])
    );
    let rejected = fixture.send(
        "POST",
        reset,
        &json!({ "topic": "t", "to": { "offset": 2 } }),
    );
    let problem = rejected.json().unwrap();
    assert_eq!(
        (rejected.status, &problem["type"]),
        (416, &json!("offset_out_of_range"))
    );
    assert_eq!(
        problem["retained"],
        json!([{ "topic": "t", "partition": 1, "log_start_offset": 0, "high_watermark": 0 }])
    );
    let earliest = fixture.post(
        reset,
        json!({ "topic": "t", "to": "earliest", "partitions": [0] }),
    );
    assert_eq!(
        earliest["offsets"][0]["previous_offset"], 1,
        "the rejected reset must not change any offset"
    );
    let path = "/v1/groups/g/offsets:commit";
    let past_end = json!({ "topic": "t", "offsets": [{ "partition": 0, "offset": 4 }] });
    assert_eq!(
        fixture.expect_error("POST", path, past_end),
        (409, "commit_past_end".to_owned())
    );
    let end = fixture.commit("g", json!({ "topic": "t", "offsets": [{ "partition": 0, "offset": 3 }, { "partition": 9, "offset": 0 }] }));
    assert_eq!(end["failed"], 1);
    assert_eq!(
        end["offsets"][1]["error"]["type"],
        "unknown_topic_or_partition"
    );
}

#[test]
fn topic_list_is_paginated_and_errors_are_problem_details() {
    let mut fixture = Fixture::start();
    for name in ["a", "b", "c"] {
        fixture.post("/v1/topics", json!({ "name": name }));
    }
    let page = fixture.get("/v1/topics?page_size=2");
    let token = page["next_page_token"].as_str().unwrap();
    let page = fixture.get(&format!("/v1/topics?page_size=2&page_token={token}"));
    assert_eq!(page["topics"].as_array().unwrap().len(), 1);
    assert_eq!(page["next_page_token"], Value::Null);
    for (method, path, body, status, error_type) in [
        (
            "POST",
            "/v1/topics",
            json!({ "name": "a" }),
            409,
            "topic_already_exists",
        ),
        (
            "POST",
            "/v1/topics",
            json!({ "name": "a/b" }),
            400,
            "invalid_topic",
        ),
        (
            "POST",
            "/v1/topics",
            json!({ "name": "d", "partitions": 0 }),
            400,
            "invalid_partitions",
        ),
        (
            "POST",
            "/v1/topics",
            json!({ "name": "d", "settings": { "x": "y" } }),
            400,
            "invalid_config",
        ),
        (
            "POST",
            "/v1/topics",
            json!({ "nam": "d" }),
            400,
            "invalid_request",
        ),
        (
            "GET",
            "/v1/topics/none",
            Value::Null,
            404,
            "unknown_topic_or_partition",
        ),
        ("GET", "/v1/nothing", Value::Null, 404, "no_such_route"),
        ("PUT", "/v1/topics", Value::Null, 405, "method_not_allowed"),
        (
            "POST",
            "/v1/topics/none/messages:publish",
            json!({ "messages": [{ "payload": "" }] }),
            404,
            "unknown_topic_or_partition",
        ),
        (
            "POST",
            "/v1/groups/g/messages:fetch",
            json!({ "topic": "none" }),
            404,
            "unknown_topic_or_partition",
        ),
        (
            "POST",
            "/v1/groups/g/messages:fetch",
            json!({}),
            400,
            "invalid_request",
        ),
    ] {
        let rejected = fixture.expect_error(method, path, body);
        assert_eq!(rejected, (status, error_type.to_owned()), "{method} {path}");
    }
    assert_eq!(
        fixture.send("DELETE", "/v1/topics/a", &Value::Null).status,
        204
    );
    assert_eq!(
        fixture.expect_error("GET", "/v1/topics/a", Value::Null).0,
        404
    );
}

#[test]
fn oversized_message_is_rejected_and_others_are_stored() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t" }));
    let large = "x".repeat(1 << 20);
    let response = fixture.publish(
        "t",
        json!([{ "payload": "a" }, { "payload": large }, { "payload": "b" }]),
    );
    assert_eq!(response["failed"], 1);
    assert_eq!(response["messages"][1]["status"], "rejected");
    assert_eq!(
        response["messages"][1]["error"]["type"],
        "message_too_large"
    );
    assert_eq!(response["messages"][2]["offset"], 1);
}

#[test]
fn malformed_requests_get_errors_without_affecting_other_clients() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t" }));
    for garbage in [
        &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..],
        b"GET\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"POST /v1/topics HTTP/1.1\r\nhost: x\r\ncontent-length: -1\r\n\r\n",
        b"POST /v1/topics HTTP/1.1\r\nhost: x\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n{}",
        b"POST /v1/topics HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n",
    ] {
        assert_eq!(
            fixture.raw_status(garbage),
            400,
            "{:?}",
            String::from_utf8_lossy(garbage)
        );
    }
    let head = |lines: &str| {
        format!("POST /v1/topics/t/messages:publish HTTP/1.1\r\nhost: x\r\n{lines}\r\n")
    };
    let many_headers = "a: b\r\n".repeat(101);
    assert_eq!(fixture.raw_status(head(&many_headers).as_bytes()), 431);
    let long_header = format!("a: {}\r\n", "b".repeat(100 << 10));
    assert_eq!(fixture.raw_status(head(&long_header).as_bytes()), 431);
    let long_path = format!(
        "GET /v1/topics/{} HTTP/1.1\r\nhost: x\r\n\r\n",
        "a".repeat(5_000)
    );
    assert_eq!(fixture.raw_status(long_path.as_bytes()), 414);
    let oversized = head("content-length: 999999999\r\n");
    assert_eq!(fixture.raw_status(oversized.as_bytes()), 413);
    // A chunked body has no declared length, so the broker stops reading once it exceeds the limit.
    let mut chunked =
        b"POST /v1/topics HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n".to_vec();
    for _ in 0..5 {
        chunked.extend_from_slice(b"100000\r\n");
        chunked.resize(chunked.len() + (1 << 20), b' ');
        chunked.extend_from_slice(b"\r\n");
    }
    assert_eq!(fixture.raw_status(&chunked), 413);
    let wrong_type = head("content-type: text/html\r\ncontent-length: 2\r\n") + "{}";
    assert_eq!(fixture.raw_status(wrong_type.as_bytes()), 415);
    assert_eq!(fixture.get("/health/live"), json!({ "status": "ok" }));
}

#[test]
fn request_id_is_echoed_and_pipelined_responses_are_ordered() {
    let fixture = Fixture::start();
    let response =
        fixture.send_raw(b"GET /health/live HTTP/1.1\r\nhost: x\r\nx-request-id: mine-1\r\n\r\n");
    assert!(
        response
            .to_ascii_lowercase()
            .contains("x-request-id: mine-1\r\n"),
        "{response}"
    );
    let mut stream = TcpStream::connect(fixture.broker.http_address()).unwrap();
    stream
        .write_all(
            b"GET /health/live HTTP/1.1\r\nhost: x\r\nx-request-id: 1\r\n\r\n\
              HEAD /v1/topics HTTP/1.1\r\nhost: x\r\nx-request-id: 2\r\n\r\n\
              GET /v1/none HTTP/1.1\r\nhost: x\r\nx-request-id: 3\r\nconnection: close\r\n\r\n",
        )
        .unwrap();
    let mut responses = String::new();
    stream.read_to_string(&mut responses).unwrap();
    let position_of = |id: u32| responses.find(&format!("x-request-id: {id}\r\n")).unwrap();
    assert!(
        position_of(1) < position_of(2) && position_of(2) < position_of(3),
        "{responses}"
    );
    assert_eq!(responses.matches("HTTP/1.1 200 OK").count(), 2);
    assert_eq!(responses.matches("HTTP/1.1 404 Not Found").count(), 1);
}

#[test]
fn metrics_count_publishes_and_errors() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t" }));
    fixture.publish("t", json!([{ "payload": "a" }, { "payload": "b" }]));
    fixture.send("GET", "/v1/nothing", &Value::Null);
    assert_eq!(fixture.raw_status(b"GET\r\n\r\n"), 400);
    let response = fixture.send("GET", "/metrics", &Value::Null);
    let text = String::from_utf8(response.body).unwrap();
    assert!(text.ends_with("# EOF\n"));
    assert!(
        text.contains(
            "corelog_partition_high_watermark{tenant=\"default\",topic=\"t\",partition=\"0\"} 2\n"
        ),
        "{text}"
    );
    let records: u64 = text
        .lines()
        .filter(|line| line.starts_with("corelog_published_records_total{"))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum();
    assert!(records >= 2, "{text}");
    let has_sample = |labels: &str| text.lines().any(|line| line.contains(labels));
    assert!(has_sample("route=\"publish\",status=\"2xx\"} 1"), "{text}");
    assert!(has_sample("route=\"none\",status=\"4xx\"} 1"), "{text}");
    assert!(
        has_sample("protocol=\"http\",reason=\"malformed_header\"} 1"),
        "{text}"
    );
}
