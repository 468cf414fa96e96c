//! Transfers whose tests inspect the broker process or need an S3 server.

use std::fs;

use corelog_harness::object_store::Fault;
use corelog_harness::wait;
use corelog_steps::payloads::{
    LARGE_BYTES, assert_refers_to, error, put, sample, split_url, success,
};
use corelog_steps::security::OPERATOR;
use serde_json::{Value, json};

use super::Fixture;
use crate::security::Setup;

#[test]
fn payload_of_100_mb_takes_little_memory_and_log_space() {
    let mut fixture = Fixture::start(Setup::standalone());
    // jemalloc keeps freed parts for ten seconds in the arena of each thread that has happened to run the transfer.
    let broker = &mut fixture.secured.cluster.brokers[0];
    broker.variables = vec![("_RJEM_MALLOC_CONF", "dirty_decay_ms:0")];
    broker.kill9().unwrap();
    broker.restart().unwrap();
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
