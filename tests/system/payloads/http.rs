//! Uploads, downloads and their errors.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use corelog_batch::payload::PAYLOAD_BYTES_MAX;
use corelog_harness::http::Connection;
use corelog_harness::object_store::Fault;
use corelog_harness::wait;
use corelog_steps::security::OPERATOR;
use serde_json::{Value, json};

use super::{
    Fixture, LARGE_BYTES, assert_refers_to, error, get, object_header, put, sample, sha256,
    split_url, success,
};
use crate::security::Setup;

const TRANSFERS: &str = "corelog_payload_transfers_total";

/// Sends a PUT request with custom framing, closes the sending side and returns the response.
fn put_framed(session: &Value, header_lines: &str, body: &[u8]) -> String {
    let (address, path) = split_url(&session["url"]);
    let (mut socket, mut response) = (TcpStream::connect(address).unwrap(), String::new());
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
    assert!(!fixture.secured.logs().contains("/v1/objects/"));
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
    assert_eq!(
        error(&fixture.post("topics/videos/messages:publish", inline)),
        "message_too_large"
    );
    let misdirected = fixture.send(
        "POST",
        "/v1/topics/videos/messages:publish?partition=9",
        "content-type: text/plain\r\n",
        &sample(9_000, 0),
    );
    assert_eq!(error(&misdirected), "unknown_topic_or_partition");
    assert_eq!(fixture.objects().len(), 4);
    // This payload is within the default of the setting, but its record is not.
    fixture.secured.create_topic(OPERATOR, "default", 1);
    success(&fixture.publish_raw("default", &sample(256 << 10, 0)));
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
    let (session, size) = (fixture.open("videos", &body), body.len());
    assert_eq!(error(&put(&session, &sample(size, 2))), "payload_mismatch");
    let chunk = |data: &[u8]| {
        [
            format!("{:x}\r\n", data.len()).as_bytes(),
            data,
            b"\r\n0\r\n\r\n",
        ]
        .concat()
    };
    let (length, expect) = (
        |bytes: usize| format!("content-length: {bytes}\r\n"),
        "expect: 100-continue\r\n",
    );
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
    let (file, url) = (
        fixture.objects().remove(0),
        fixture.message("videos", 0)["payload_ref"]["url"].clone(),
    );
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
fn payload_of_100_mb_takes_little_memory_and_log_space() {
    let fixture = Fixture::start(Setup::standalone());
    let process = format!("/proc/{}", fixture.secured.broker(0).process_id().unwrap());
    let status_kib = |field: &str| {
        let status = fs::read_to_string(format!("{process}/status")).unwrap();
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix(field))
            .unwrap();
        line.trim_end_matches("kB").trim().parse::<u64>().unwrap()
    };
    let assert_bounded = |name: &str, transfer: &dyn Fn()| {
        // Resets the peak of the resident set.
        fs::write(format!("{process}/clear_refs"), "5").unwrap();
        let before = status_kib("VmRSS:");
        transfer();
        let growth = status_kib("VmHWM:").saturating_sub(before);
        eprintln!("{name}: the broker grew by {growth} KiB");
        assert!(growth < 32 << 10);
    };
    // The first upload creates the catalog.
    fixture.upload("videos", b"small");
    let body = sample(100_000_000, 1);
    assert_bounded("raw publish", &|| {
        drop(success(&fixture.publish_raw("videos", &body)))
    });
    let log_bytes =
        fixture.secured.get(OPERATOR, "/v1/topics/videos")["partition_states"][0]["log_bytes"]
            .as_u64()
            .unwrap();
    assert!((1..1_024).contains(&log_bytes), "{log_bytes}");
    assert_bounded("raw read", &|| {
        assert!(fixture.read_raw("videos", 0).unwrap().body == body)
    });
    assert_bounded("signed upload", &|| {
        drop(success(
            &fixture.publish("videos", &fixture.upload("videos", &body)),
        ))
    });
    assert_bounded("signed download", &|| {
        assert_refers_to(&fixture.message("videos", 1), &body)
    });
}

#[test]
#[ignore = "requires MinIO"]
fn s3_serves_presigned_urls_that_bind_the_payload() {
    let (server, fixture) = super::client::start_with_presigned_urls();
    let body = sample(LARGE_BYTES, 1);
    let is_presigned = |url: &Value| split_url(url).0 == server.proxy.address();
    let session = wait::for_value("the probe has passed", || {
        Some(fixture.open("videos", &body)).filter(|session| is_presigned(&session["url"]))
    });
    for wrong in [&sample(LARGE_BYTES, 2), &body[1..]] {
        assert!(put(&session, wrong).status >= 400);
    }
    assert_eq!(
        error(&fixture.publish("videos", &session)),
        "upload_incomplete"
    );
    success(&put(&session, &body));
    success(&fixture.publish("videos", &session));
    assert_eq!(put(&session, &body).status, 412);
    let message = fixture.message("videos", 0);
    assert!(is_presigned(&message["payload_ref"]["url"]));
    assert_refers_to(&message, &body);

    fixture.secured.set_quotas(
        "default",
        &json!({ "upload_bytes_per_s": 1 << 30, "download_bytes_per_s": 1 << 30 }),
    );
    let multipart = sample(11 << 20, 3);
    let session = fixture.upload("videos", &multipart);
    success(&fixture.publish("videos", &session));
    let message = fixture.message("videos", 1);
    assert!(!is_presigned(&session["url"]) && !is_presigned(&message["payload_ref"]["url"]));
    assert_refers_to(&message, &multipart);
    assert_eq!(
        server
            .objects()
            .iter()
            .filter(|object| object.contains("/payloads/"))
            .count(),
        2
    );

    server.proxy.inject(Fault::Unavailable, &["/payloads/"]);
    assert_eq!(
        error(&fixture.read_raw("videos", 0).unwrap()),
        "object_store_unavailable"
    );
    server.proxy.heal();
    assert!(fixture.read_raw("videos", 0).unwrap().body == body);
}

#[test]
fn cluster_without_a_store_names_the_setting() {
    let fixture = Fixture::start_with_own_store(Setup::zones());
    let open = json!({ "size": 1, "sha256": sha256(b"x") });
    for response in [
        fixture.post("topics/videos/uploads", open),
        fixture.publish_raw("videos", &sample(LARGE_BYTES, 0)),
    ] {
        assert_eq!(error(&response), "object_store_not_configured");
        assert!(String::from_utf8_lossy(&response.body).contains("object_store_url"));
    }
}
