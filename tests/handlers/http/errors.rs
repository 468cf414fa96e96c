//! Every error response has the same format and a request id, even if the request cannot be parsed.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};

use super::Fixture;

/// Sends `request` and reads until the broker closes the connection.
fn send_raw(fixture: &Fixture, request: &str) -> String {
    read_responses(start_request(fixture, request))
}

/// Like [`send_raw`], but lets time pass until the broker responds.
fn send_until_timeout(fixture: &Fixture, request: &str) -> String {
    let stream = start_request(fixture, request);
    stream.set_nonblocking(true).unwrap();
    let has_response = || stream.peek(&mut [0]).is_ok();
    fixture
        .broker
        .clock
        .advance_until("the broker responds", has_response);
    stream.set_nonblocking(false).unwrap();
    read_responses(stream)
}

fn start_request(fixture: &Fixture, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(fixture.broker.http_address()).unwrap();
    let timeout = Some(Duration::from_secs(30));
    stream.set_read_timeout(timeout).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

fn read_responses(mut stream: TcpStream) -> String {
    let mut responses = String::new();
    stream.read_to_string(&mut responses).unwrap();
    responses
}

/// Checks an error response against the format in docs/http.md. Returns its status and `type`.
fn parse_problem(response: &str) -> (u16, String) {
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let header = |name: &str| {
        let mut lines = head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    };
    assert_eq!(header("content-type"), Some("application/problem+json"));
    assert_eq!(
        header("content-length"),
        Some(&*body.len().to_string()),
        "{response}"
    );
    assert_eq!(header("x-request-id").map(str::len), Some(32), "{response}");
    assert!(header("date").is_some(), "{response}");
    let problem: Value = serde_json::from_str(body).unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    assert_eq!(problem["status"], status, "{response}");
    assert!(problem["title"].is_string() && problem["kafka_code"].is_number());
    let is_retriable = problem["retry"] == "later" || status == 503;
    assert_eq!(header("retry-after").is_some(), is_retriable, "{response}");
    (status, problem["type"].as_str().unwrap().to_owned())
}

#[test]
fn every_error_has_problem_details_and_a_request_id() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t" }));
    let json = "content-type: application/json";
    let create_body =
        |name: &str| format!("{json}\r\ncontent-length: 12\r\n\r\n{{\"name\":\"{name}\"}}");
    let long_uri = format!("GET /{}", "a".repeat(5_000));
    let many_headers = "a: b\r\n".repeat(101);
    let message = "GET /v1/topics/t/partitions/0/messages/0";
    for (line, rest, status, error_type) in [
        ("GET /v1/none", "", 404, "no_such_route"),
        ("GET /v1/topics/none", "", 404, "unknown_topic_or_partition"),
        ("PUT /v1/topics", "", 405, "method_not_allowed"),
        (message, "accept: text/html\r\n", 406, "not_acceptable"),
        (
            "POST /v1/topics",
            create_body("t").as_str(),
            409,
            "topic_already_exists",
        ),
        (
            "POST /v1/topics",
            create_body("/").as_str(),
            400,
            "invalid_topic",
        ),
        (
            "DELETE /v1/topics/t",
            "if-match: \"00000000\"\r\n",
            412,
            "topic_changed",
        ),
        (
            "POST /v1/topics",
            "content-length: 99999999\r\n",
            413,
            "record_list_too_large",
        ),
        (long_uri.as_str(), "", 414, "uri_too_long"),
        (
            "POST /v1/topics",
            "content-type: text/html\r\ncontent-length: 0\r\n",
            415,
            "unsupported_media_type",
        ),
        (message, "", 416, "offset_out_of_range"),
        (
            "GET /v1/topics",
            "expect: gold\r\n",
            417,
            "expectation_failed",
        ),
        (
            "GET /v1/topics",
            many_headers.as_str(),
            431,
            "request_header_fields_too_large",
        ),
        ("GET /v1/topics", "a b: c\r\n", 400, "invalid_request"),
        ("GET /v1/topics", "host: x\r\n", 400, "invalid_request"),
        (
            "POST /v1/topics",
            "transfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
            501,
            "not_implemented",
        ),
        // The second byte of the body is never sent.
        (
            "POST /v1/topics",
            "content-length: 2\r\n\r\n{",
            408,
            "request_timeout",
        ),
    ] {
        let end = if rest.contains("\r\n\r\n") {
            ""
        } else {
            "\r\n"
        };
        let request = format!("{line} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{rest}{end}");
        let response = if status == 408 {
            send_until_timeout(&fixture, &request)
        } else {
            send_raw(&fixture, &request)
        };
        let rejected = parse_problem(&response);
        assert_eq!(
            rejected,
            (status, error_type.to_owned()),
            "{line} {rest:.80}"
        );
    }
    for request in [
        "no request at all",
        "GET /v1/topics HTTP/1.1\r\nconnection: close",
    ] {
        let rejected = parse_problem(&send_raw(&fixture, &format!("{request}\r\n\r\n")));
        assert_eq!(rejected.0, 400, "{request}");
    }
}

#[test]
fn malformed_pipelined_request_is_rejected_after_earlier_responses() {
    let fixture = Fixture::start();
    let live = "GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n";
    let responses = send_raw(&fixture, &format!("{live}{live}GET\r\n\r\n{live}"));
    let ok = "{\"status\":\"ok\"}";
    let (before, rejection) = responses.rsplit_once(ok).unwrap();
    assert_eq!(
        before.matches("HTTP/1.1 200 OK\r\n").count(),
        2,
        "{responses}"
    );
    assert_eq!(
        parse_problem(rejection),
        (400, "invalid_request".to_owned())
    );
}

#[test]
fn half_closed_connection_receives_response() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t" }));
    let body = r#"{"messages":[{"payload":"a"}]}"#;
    let head = "POST /v1/topics/t/messages:publish HTTP/1.1\r\nhost: x\r\ncontent-length";
    let request = format!("{head}: {}\r\n\r\n{body}", body.len());
    for offset in 0..10 {
        let mut stream = TcpStream::connect(fixture.broker.http_address()).unwrap();
        let timeout = Some(Duration::from_secs(30));
        stream.set_read_timeout(timeout).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(
            response.contains(&format!("\"offset\":{offset}")),
            "{response:?}"
        );
    }
}
