//! Large payloads in the native client, while a broker or an S3 server fails.

use std::cell::{Cell, RefCell};
use std::io::Cursor;
use std::time::Instant;

use bytes::Bytes;
use corelog_client::core::{Message, Nack, ProducerRecord, PublishError, ShareSettings};
use corelog_client::tokio::Tokio;
use corelog_client::transport::{ClientSettings, ShareConsumer, Worker, WorkerEvent};
use corelog_harness::object_store::{Fault, S3Server};
use corelog_harness::wait;
use corelog_steps::native_client::payloads::{
    commit, connect_with, member, next, producer, publish, record, share_settings,
};
use corelog_steps::payloads::{LARGE_BYTES, sample};
use serde_json::json;

use super::Fixture;
use crate::runtimes::on_tokio;
use crate::security::Setup;

#[test]
fn upload_and_download_continue_when_their_broker_fails() {
    let mut fixture = Fixture::start(Setup::zones());
    let body = sample(30 << 20, 1);
    on_tokio(async {
        // The first bootstrap address that responds issues the URLs.
        let producer = producer::<Tokio>(&fixture).await;
        let mut starts = 0;
        let on_progress = |sent, _| {
            starts += u32::from(sent == 256 << 10);
            if sent == 1 << 20 && starts == 1 {
                fixture.secured.cluster.brokers[0].kill9().unwrap();
            }
        };
        let record = ProducerRecord::to("videos");
        let source = Cursor::new(&body);
        producer
            .enqueue_from(&record, source, on_progress)
            .await
            .unwrap()
            .await
            .unwrap();
        assert!(starts > 1);
        fixture.secured.cluster.brokers[0].restart().unwrap();
        fixture.secured.cluster.wait_fully_replicated().unwrap();

        let mut consumer = member::<Tokio>(&fixture, "readers", false).await;
        let mut copy = Vec::new();
        let batch = next(&mut consumer).await;
        assert_eq!(batch.records[0].value, None);
        let write = |chunk: &[u8]| {
            if copy.is_empty() {
                fixture.secured.cluster.brokers[0].kill9()?;
            }
            copy.extend_from_slice(chunk);
            Ok(())
        };
        consumer
            .read_payload(&batch, &batch.records[0], write)
            .await
            .unwrap();
        assert!(copy == body);
    });
    assert_eq!(fixture.end_offset("videos"), 1);
}

/// Runs a worker for one message. The store recovers once `outage_requests` have failed.
async fn attempt_after_outage(
    fixture: &Fixture,
    server: &S3Server,
    settings: ShareSettings,
    outage_requests: usize,
) -> (u32, Bytes) {
    let client_settings = ClientSettings {
        leader_timeout_ms: 1_000,
        ..ClientSettings::default()
    };
    let client = connect_with::<Tokio>(fixture, client_settings).await;
    let payloads = client.payloads();
    let result = RefCell::new(None);
    let handler = async |message: Message| {
        let value = match message.stored_payload() {
            Some(payload) => payloads.read(&payload).await?,
            None => message.value.unwrap(),
        };
        result.replace(Some((message.attempt, value)));
        Ok::<_, Nack>(())
    };
    let shutdown = async {
        let deadline = Instant::now() + wait::TIMEOUT;
        while result.borrow().is_none() && Instant::now() < deadline {
            if server.proxy.affected() >= outage_requests {
                server.proxy.heal();
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    let is_stalled = Cell::new(false);
    let is_loaded = settings.load_payloads;
    let worker = Worker::new(ShareConsumer::new(client, settings), 1);
    let worker = worker.on_event(|event| {
        is_stalled.set(is_stalled.get() || matches!(event, WorkerEvent::Stalled(_)))
    });
    let counts = worker.run(&handler, shutdown).await.unwrap();
    assert_eq!((counts.acked, counts.nacked, counts.lost), (1, 0, 0));
    assert!(is_stalled.get() || !is_loaded);
    result.take().unwrap()
}

#[test]
#[ignore = "requires minio"]
fn store_outage_fails_no_publish_and_uses_no_attempts() {
    let (server, fixture) = start_with_presigned_urls();
    let body = sample(LARGE_BYTES, 1);
    on_tokio(async {
        let producer = producer::<Tokio>(&fixture).await;
        server
            .proxy
            .inject(Fault::Unavailable, &["PUT ", "/payloads/"]);
        let error = producer
            .publish(&ProducerRecord {
                timeout_ms: Some(1_000),
                ..record(&body)
            })
            .await
            .unwrap_err();
        assert!(
            matches!(error, PublishError::Failed(_)) && error.to_string().contains("status 503"),
            "{error}"
        );

        // A later attempt repeats a URL whose object exists.
        server
            .proxy
            .inject(Fault::LostResponse, &["PUT ", "/payloads/"]);
        let heal = |_, _| {
            if server.proxy.affected() >= 3 {
                server.proxy.heal();
            }
        };
        let record = ProducerRecord::to("videos");
        let delivery = producer
            .enqueue_from(&record, Cursor::new(&body), heal)
            .await;
        assert_eq!(delivery.unwrap().await.unwrap().offset, Some(0));

        server.proxy.inject(Fault::Reset, &["GET ", "/payloads/"]);
        let mut consumer = member::<Tokio>(&fixture, "readers", true).await;
        let deadline = Instant::now() + wait::TIMEOUT;
        while !consumer
            .stall_reason()
            .is_some_and(|reason| reason.contains("failed to read a payload"))
        {
            assert!(consumer.next(50).await.unwrap().is_none() && Instant::now() < deadline);
        }
        assert_eq!(commit(&fixture, &mut consumer, "readers").await, Some(0));
        server.proxy.heal();
        assert!(next(&mut consumer).await.records[0].value.as_ref().unwrap() == &body);

        // The outage outlasts the maximum duration of a lease.
        fixture.secured.change(
            "PATCH",
            "/v1/topics/videos",
            &json!({ "settings": { "corelog.lease.max.ms": "5000" } }),
        );
        for (group, load_payloads, requests) in [("loading", true, 20), ("streaming", false, 12)] {
            server
                .proxy
                .inject(Fault::Unavailable, &["GET ", "/payloads/"]);
            let settings = ShareSettings {
                load_payloads,
                lease_ms: Some(2_000),
                ..share_settings(group)
            };
            let (attempt, value) =
                attempt_after_outage(&fixture, &server, settings, requests).await;
            assert!(attempt == 1 && value == body, "{group}: attempt {attempt}");
        }
    });
}

pub(super) fn start_with_presigned_urls() -> (S3Server, Fixture) {
    let server = S3Server::minio().unwrap();
    let add_flag = |setup: Setup, argument: &String| {
        argument
            .split_once('=')
            .map(|(flag, value)| setup.flag(flag, value))
            .unwrap()
    };
    let fixture = Fixture::start_with_own_store(
        server
            .arguments()
            .iter()
            .fold(Setup::standalone(), add_flag),
    );
    wait::until("the probe has passed", || {
        fixture.open("videos", b"probe")["url"]
            .as_str()
            .unwrap()
            .contains(&server.proxy.address())
    });
    (server, fixture)
}

#[test]
#[ignore = "requires minio"]
fn download_resumes_after_the_store_restarts() {
    let (mut server, fixture) = start_with_presigned_urls();
    let body = sample(40 << 20, 1);
    let secret = server.secret.clone();
    on_tokio(async {
        publish::<Tokio>(&fixture, &[&body]).await;
        let mut consumer = member::<Tokio>(&fixture, "readers", false).await;
        let mut copy = Vec::new();
        let batch = next(&mut consumer).await;
        let write = |chunk: &[u8]| {
            if copy.is_empty() {
                server.change_secret(&secret)?;
            }
            copy.extend_from_slice(chunk);
            Ok(())
        };
        consumer
            .read_payload(&batch, &batch.records[0], write)
            .await
            .unwrap();
        assert!(copy == body);
    });
}
