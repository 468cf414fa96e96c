//! Isolation and quotas.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use corelog_harness::wait;
use corelog_steps::payloads::{
    LARGE_BYTES, assert_refers_to, error, object_header, put, sample, sha256, split_url, success,
};
use corelog_steps::security::OPERATOR;
use serde_json::{Value, json};

use super::Fixture;
use crate::security::Setup;

/// Adds the tenant `shop` with the topic `videos`, and continues as its admin.
fn start(setup: Setup) -> Fixture {
    let mut fixture = Fixture::start(setup);
    fixture.secured.create_tenant("shop");
    fixture.secured.create_user("shop", "alice", "admin");
    fixture.user = "alice";
    fixture.create_videos();
    fixture
}

fn usage(fixture: &Fixture, quota: &str) -> Value {
    fixture.secured.get(OPERATOR, "/v1/tenants/shop")["usage"][quota].clone()
}

#[test]
fn objects_and_the_catalog_are_hidden_from_other_tenants() {
    let mut fixture = start(Setup::standalone());
    let session = fixture.upload("videos", &sample(LARGE_BYTES, 1));
    success(&fixture.publish("videos", &session));
    let object = json!({ "object": object_header(&fixture.message("videos", 0)) });
    fixture.secured.create_user("default", "bob", "admin");
    for user in ["bob", OPERATOR] {
        fixture.user = user;
        assert_eq!(
            error(&fixture.publish("videos", &session)),
            "unknown_upload"
        );
        assert_eq!(
            error(&fixture.post("topics/videos/downloads", object.clone())),
            "unknown_upload"
        );
        assert!(
            fixture
                .post("topics/shop%2Fvideos/downloads", object.clone())
                .status
                >= 400
        );
        assert!(fixture.publish_raw("__corelog_objects", b"x").status >= 400);
        assert!(
            fixture
                .send("DELETE", "/v1/topics/__corelog_objects", "", b"")
                .status
                >= 400
        );
    }
    assert_eq!(fixture.end_offset("videos"), 0);
    for user in ["alice", "bob"] {
        fixture.user = user;
        assert!(
            !fixture
                .secured
                .get(user, "/v1/topics")
                .to_string()
                .contains("__corelog_objects")
        );
        assert!(matches!(
            fixture
                .send("GET", "/v1/topics/__corelog_objects", "", b"")
                .status,
            403 | 404
        ));
        assert!(matches!(
            fixture.read_raw("__corelog_objects", 0).unwrap().status,
            403 | 404
        ));
    }
}

#[test]
fn quotas_limit_stored_payloads_and_transfer_rates() {
    let fixture = start(Setup::standalone());
    let body = sample(LARGE_BYTES, 1);
    let rates = ["upload_bytes_per_s", "download_bytes_per_s"];
    // The ingress quota would delay later publishes for minutes if it applied to the payload.
    let quotas = json!({ "payload_bytes": 2 * LARGE_BYTES + 1, rates[0]: 300_000, rates[1]: 300_000, "burst_ms": 100, "ingress_bytes_per_s": 4_000 });
    fixture.secured.set_quotas("shop", &quotas);
    let mut chunked = fixture.connect();
    chunked
        .start_upload("/v1/topics/videos/messages:publish")
        .unwrap();
    success(&chunked.finish_upload(&body).unwrap());
    let session = fixture.open("videos", &body);
    wait::for_state(
        || usage(&fixture, "payload_bytes"),
        |usage| usage["used"] == 2 * LARGE_BYTES,
    );
    let open = json!({ "size": LARGE_BYTES, "sha256": sha256(&body) });
    for response in [
        fixture.post("topics/videos/uploads", open),
        fixture.publish_raw("videos", &body),
    ] {
        assert_eq!(error(&response), "quota_exceeded");
        assert!(String::from_utf8_lossy(&response.body).contains("payload_bytes"));
    }
    success(&put(&session, &body));
    success(&fixture.publish("videos", &session));
    assert_refers_to(&fixture.message("videos", 1), &body);
    assert!(fixture.read_raw("videos", 0).unwrap().body == body);
    for (rate, counter) in rates.into_iter().zip([
        "corelog_tenant_upload_bytes_total",
        "corelog_tenant_download_bytes_total",
    ]) {
        wait::for_state(
            || usage(&fixture, rate),
            |usage| usage["throttled_ms"].as_u64() > Some(0),
        );
        wait::for_state(
            || fixture.counter(counter, &["shop"]),
            |bytes| *bytes == 2 * LARGE_BYTES as u64,
        );
    }
}

#[test]
fn stalled_uploads_time_out_and_leave_transfers_for_other_tenants() {
    let mut fixture = start(Setup::standalone().cores(1));
    let body = sample(4 << 20, 1);
    let session = fixture.open("videos", &body);
    let (address, path) = split_url(&session["url"]);
    let start_upload = || {
        let mut socket = TcpStream::connect(address).unwrap();
        let mut status = [0; 12];
        write!(socket, "PUT {path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {}\r\nexpect: 100-continue\r\n\r\n", body.len()).unwrap();
        socket.read_exact(&mut status).unwrap();
        (&status == b"HTTP/1.1 100").then_some(socket)
    };
    let mut stalled = Vec::from_iter(std::iter::from_fn(start_upload).take(10));
    assert_eq!(
        fixture.counter(
            "corelog_payload_transfers_total",
            &["upload", "throttling_quota_exceeded"]
        ),
        1
    );
    fixture.user = OPERATOR;
    success(&fixture.publish_raw("videos", &body));
    fixture
        .secured
        .cluster
        .clock
        .advance(Duration::from_secs(10));
    let mut response = String::new();
    stalled[0].read_to_string(&mut response).unwrap();
    assert!(response.contains("request_timeout"), "{response}");
}

#[test]
fn quota_of_tiered_bytes_rejects_only_publishes_to_tiered_topics() {
    let fixture = start(Setup::standalone());
    fixture.call("topics", json!({ "name": "tiered", "partitions": 1, "settings": { "remote.storage.enable": "true", "segment.bytes": "1048576" } }));
    let body = sample(200_000, 1);
    for _ in 0..12 {
        success(&fixture.publish_raw("tiered", &body));
    }
    wait::for_state(
        || usage(&fixture, "tiered_bytes"),
        |usage| usage["used"].as_u64() > Some(0),
    );
    fixture
        .secured
        .set_quotas("shop", &json!({ "tiered_bytes": 1_000 }));
    let rejected = wait::for_value("the quota applies", || {
        Some(fixture.publish_raw("tiered", b"x")).filter(|response| response.status != 200)
    });
    assert_eq!(error(&rejected), "quota_exceeded");
    let open = json!({ "size": 1, "sha256": sha256(b"x") });
    let rejected = wait::for_value("the quota rejects a session", || {
        Some(fixture.post("topics/tiered/uploads", open.clone()))
            .filter(|response| response.status != 201)
    });
    assert!(String::from_utf8_lossy(&rejected.body).contains("tiered_bytes"));
    fixture.open("videos", &body);
    success(&fixture.publish_raw("videos", &body));
}
