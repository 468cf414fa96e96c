//! Uploads, downloads and their errors.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use corelog_batch::payload::PAYLOAD_BYTES_MAX;
use corelog_fixture::all_logs;
use corelog_harness::http::Connection;
use corelog_harness::wait;
use corelog_steps::payloads::{
    LARGE_BYTES, assert_refers_to, error, get, object_header, put, sample, sha256, split_url,
    success,
};
use corelog_steps::security::OPERATOR;
use serde_json::{Value, json};

use super::Fixture;
use crate::security::Setup;

const TRANSFERS: &str = "corelog_payload_transfers_total";

/// Sends a PUT request with custom framing, closes the sending side and returns the response.
fn put_framed(session: &Value, header_lines: &str, body: &[u8]) -> String {
    let (address, path) = split_url(&session["url"]);
    let mut socket = TcpStream::connect(address).unwrap();
    let mut response = String::new();
    write!(
        socket,
        "PUT {path} HTTP/1.1\r\nhost: {address}\r\n{header_lines}\r\n"
    )
    .unwrap();
    socket.write_all(body).unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    socket.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn raw_bodies_above_the_inline_limit_are_stored_by_reference() {
    let fixture = Fixture::start(Setup::standalone());
    fixture.secured.change(
        "PATCH",
        "/v1/topics/videos",
        &json!({ "settings": { "corelog.inline.max.bytes": "2000" } }),
    );
    let largest_inline = 2_000;
    let mut offsets = 0..;
    for size in [largest_inline, largest_inline + 1, 3 * LARGE_BYTES] {
        let body = sample(size, 3);
        success(&fixture.publish_raw("videos", &body));
        let mut chunked = fixture.connect();
        assert_eq!(
            chunked
                .start_upload("/v1/topics/videos/messages:publish")
                .unwrap()
                .status,
            100
        );
        success(&chunked.finish_upload(&body).unwrap());
        // The connection remains usable.
        success(&chunked.request("GET", "/v1/whoami", b"").unwrap());
        for offset in offsets.by_ref().take(2) {
            assert_eq!(
                fixture
                    .message("videos", offset)
                    .get("payload_ref")
                    .is_some(),
                size > largest_inline
            );
            assert!(fixture.read_raw("videos", offset).unwrap().body == body);
        }
    }
    let inline = json!({ "messages": [{ "payload": "x".repeat(LARGE_BYTES) }] });
    fixture.call("topics/videos/messages:publish", inline);
    let misdirected = fixture.send(
        "POST",
        "/v1/topics/videos/messages:publish?partition=9",
        "content-type: text/plain\r\n",
        &sample(9_000, 0),
    );
    assert_eq!(error(&misdirected), "unknown_topic_or_partition");
    assert_eq!(fixture.objects().len(), 4);
    // This payload is within both settings, but its batch is not.
    let settings = json!({ "corelog.inline.max.bytes": "2000000", "max.message.bytes": "5000" });
    let change = json!({ "settings": settings });
    (fixture.secured).change("PATCH", "/v1/topics/videos", &change);
    success(&fixture.publish_raw("videos", &sample(4_990, 0)));
    assert_eq!(fixture.objects().len(), 5);
}

#[test]
fn default_topic_stores_what_fits_a_batch_inline_and_refuses_the_rest() {
    let fixture = Fixture::start(Setup::standalone());
    fixture.secured.create_topic(OPERATOR, "default", 1);
    let publish_json = |payload: &str| {
        let body = json!({ "messages": [{ "payload": payload }] });
        fixture.post("topics/default/messages:publish", body)
    };
    let publish_chunked = |payload: &str| {
        let mut connection = fixture.connect();
        let path = "/v1/topics/default/messages:publish";
        connection.start_upload(path).unwrap();
        connection.finish_upload(payload.as_bytes()).unwrap()
    };
    let publish_raw = |payload: &str| fixture.publish_raw("default", payload.as_bytes());
    let interfaces: [&dyn Fn(&str) -> _; 3] = [&publish_json, &publish_chunked, &publish_raw];
    let fitting = "x".repeat(1_048_000);
    for (offset, publish) in (0..).zip(interfaces) {
        success(&publish(&fitting));
        assert!(fixture.message("default", offset)["payload"] == fitting);
        let refused = publish(&"x".repeat(1_049_000));
        assert_eq!(error(&refused), "message_too_large");
        let detail = String::from_utf8_lossy(&refused.body);
        assert!(detail.contains("set corelog.inline.max.bytes"), "{detail}");
    }
    assert!(fixture.objects().is_empty());

    let body = sample(2 << 20, 1);
    success(&fixture.publish("default", &fixture.upload("default", &body)));
    assert_refers_to(&fixture.message("default", 3), &body);
}

#[test]
fn invalid_bodies_publish_nothing_and_leave_nothing_behind() {
    let fixture = Fixture::start(Setup::standalone());
    let too_large = json!({ "size": PAYLOAD_BYTES_MAX + 1, "sha256": sha256(b"") });
    assert_eq!(
        error(&fixture.post("topics/videos/uploads", too_large)),
        "payload_too_large"
    );
    assert_eq!(
        error(&fixture.post(
            "topics/videos/uploads",
            json!({ "size": 1, "sha256": "ab" })
        )),
        "invalid_request"
    );
    let mut chunked = fixture.connect();
    chunked
        .start_upload("/v1/topics/videos/messages:publish")
        .unwrap();
    assert_eq!(
        error(
            &chunked
                .finish_upload(&sample(PAYLOAD_BYTES_MAX as usize + 1, 0))
                .unwrap()
        ),
        "payload_too_large"
    );

    // The store writes a body of this size in several parts.
    let body = sample(6 << 20, 1);
    let session = fixture.open("videos", &body);
    let size = body.len();
    assert_eq!(error(&put(&session, &sample(size, 2))), "payload_mismatch");
    let chunk = |data: &[u8]| {
        [
            format!("{:x}\r\n", data.len()).as_bytes(),
            data,
            b"\r\n0\r\n\r\n",
        ]
        .concat()
    };
    let length = |bytes: usize| format!("content-length: {bytes}\r\n");
    let expect = "expect: 100-continue\r\n";
    for (header_lines, sent, expected) in [
        (length(size - 1) + expect, Vec::new(), "payload_mismatch"),
        (length(size + 1) + expect, Vec::new(), "payload_mismatch"),
        (
            length(PAYLOAD_BYTES_MAX as usize + 1) + expect,
            Vec::new(),
            "payload_too_large",
        ),
        (
            length(size),
            body[1..].to_vec(),
            "failed to read the request body",
        ),
        (
            "transfer-encoding: chunked\r\n".into(),
            chunk(&body[1..]),
            "payload_mismatch",
        ),
        (
            "transfer-encoding: chunked\r\n".into(),
            chunk(&sample(size + 1, 1)),
            "payload_mismatch",
        ),
    ] {
        let response = put_framed(&session, &header_lines, &sent);
        assert!(
            response.starts_with("HTTP/1.1 4") && response.contains(expected),
            "{header_lines}: {response}"
        );
    }
    assert_eq!(
        error(&fixture.publish("videos", &session)),
        "upload_incomplete"
    );
    wait::for_state(|| fixture.objects(), Vec::is_empty);

    success(&put(&session, &body));
    let id = session["upload_id"].as_str().unwrap();
    let forged = json!({ "upload_id": id.replace(&sha256(&body), &sha256(b"")) });
    assert_eq!(error(&fixture.publish("videos", &forged)), "unknown_upload");
    fixture.secured.create_topic(OPERATOR, "other", 1);
    assert_eq!(error(&fixture.publish("other", &session)), "unknown_upload");
    for message in [
        json!({ "upload_id": "x" }),
        json!({ "upload_id": id, "payload": "x" }),
        json!({ "payload": null, "headers": { "corelog.object": id } }),
    ] {
        assert_eq!(
            error(&fixture.post(
                "topics/videos/messages:publish",
                json!({ "messages": [message] })
            )),
            "invalid_request"
        );
    }
    assert_eq!(
        error(&fixture.post("topics/videos/downloads", json!({ "object": id }))),
        "unknown_upload"
    );
    assert_eq!(
        (fixture.end_offset("videos"), fixture.end_offset("other")),
        (json!(0), json!(0))
    );
}

#[test]
fn damaged_objects_are_never_returned_whole() {
    let fixture = Fixture::start(Setup::standalone());
    let mut body = sample(3 << 20, 1);
    success(&fixture.publish_raw("videos", &body));
    let file = fixture.objects().remove(0);
    let url = fixture.message("videos", 0)["payload_ref"]["url"].clone();
    let read = || [fixture.read_raw("videos", 0), get(&url)];
    body[7] ^= 1;
    fs::write(&file, &body).unwrap();
    assert!(read().iter().all(Result::is_err));
    fs::write(&file, &body[1..]).unwrap();
    assert_eq!(
        read().map(|response| error(&response.unwrap())),
        ["object_lost"; 2]
    );
    fs::remove_file(&file).unwrap();
    assert_eq!(
        read().map(|response| error(&response.unwrap())),
        ["object_lost"; 2]
    );
    assert_eq!(fixture.counter(TRANSFERS, &["download", "object_lost"]), 6);
}

#[test]
fn cluster_without_a_store_names_the_setting() {
    let fixture = Fixture::start_with_own_store(Setup::zones());
    let open = json!({ "size": 1, "sha256": sha256(b"x") });
    success(&fixture.publish_raw("videos", &sample(LARGE_BYTES, 0)));
    let session = fixture.post("topics/videos/uploads", open);
    let too_large = fixture.publish_raw("videos", &sample(2 << 20, 0));
    for (response, expected) in [
        (session, "object_store_not_configured"),
        (too_large, "message_too_large"),
    ] {
        assert_eq!(error(&response), expected);
        assert!(String::from_utf8_lossy(&response.body).contains("object_store_url"));
    }
}

#[test]
fn reader_that_stalls_is_disconnected() {
    let fixture = Fixture::start(Setup::standalone());
    // The payload exceeds the buffers of both sockets.
    let body = sample(24 << 20, 1);
    success(&fixture.publish_raw("videos", &body));
    let message = fixture.message("videos", 0);
    let (address, path) = split_url(&message["payload_ref"]["url"]);
    let mut socket = TcpStream::connect(address).unwrap();
    let mut status = [0; 12];
    socket.set_read_timeout(Some(wait::TIMEOUT)).unwrap();
    write!(socket, "GET {path} HTTP/1.1\r\nhost: {address}\r\n\r\n").unwrap();
    socket.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    wait::until("the download is aborted", || {
        fixture.secured.cluster.clock.jump(Duration::from_secs(60));
        fixture.counter(TRANSFERS, &["download", "aborted"]) == 1
    });
    match socket.read_to_end(&mut Vec::new()) {
        Ok(bytes) => assert!(bytes < body.len()),
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
    }
}

#[test]
fn uploaded_payload_is_published_and_read_by_reference() {
    let fixture = Fixture::start(Setup::standalone());
    let body = sample(LARGE_BYTES, 1);
    let session = fixture.open("videos", &body);
    assert_eq!(
        error(&fixture.publish("videos", &session)),
        "upload_incomplete"
    );
    success(&put(&session, &body));
    let messages = json!([{ "payload": "before" }, { "upload_id": session["upload_id"], "message_key": "k" }, { "payload": "after" }]);
    assert_eq!(
        fixture.call(
            "topics/videos/messages:publish",
            json!({ "messages": messages })
        )["failed"],
        0
    );
    // The URL is still valid, but cannot change the object.
    assert_eq!(
        error(&put(&session, &sample(LARGE_BYTES, 2))),
        "payload_mismatch"
    );

    let message = fixture.message("videos", 1);
    assert_eq!(message["message_key"], "k");
    assert_refers_to(&message, &body);
    assert!(fixture.read_raw("videos", 1).unwrap().body == body);
    for (group, request) in [
        ("plain", json!({ "topic": "videos" })),
        (
            "shared",
            json!({ "topic": "videos", "lease_ms": 60_000, "max_wait_ms": 20_000 }),
        ),
    ] {
        let fetched = fixture.call(&format!("groups/{group}/messages:fetch"), request);
        assert_refers_to(&fetched["messages"][1], &body);
        assert_eq!(fetched["messages"][2]["payload"], "after");
    }
    let download = fixture.call(
        "topics/videos/downloads",
        json!({ "object": object_header(&message) }),
    );
    assert!(get(&download["url"]).unwrap().body == body);
    let (address, path) = split_url(&download["url"]);
    let request = |method, path: &str| {
        Connection::open(address)
            .unwrap()
            .request(method, path, b"")
            .unwrap()
    };
    assert_eq!(
        request("HEAD", path).header("content-length"),
        Some("300000")
    );
    for (method, path) in [
        ("PUT", path),
        ("GET", split_url(&session["url"]).1),
        ("GET", &path[..path.len() - 4]),
    ] {
        assert_eq!(error(&request(method, path)), "invalid_signed_url");
    }
    assert_eq!(fixture.counter(TRANSFERS, &["invalid_signed_url"]), 3);
    assert!(!all_logs().contains("/v1/objects/"));
}
