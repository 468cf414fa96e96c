//! Large payloads in the native client.

use std::cell::{Cell, RefCell};
use std::fs;
use std::future::pending;
use std::io::Cursor;
use std::time::Instant;

use bytes::Bytes;
use corelog_client::core::{
    ConsumedRecords, ConsumerSettings, Credentials, FetchError, GroupSettings, Mechanism, Message,
    Nack, PayloadErrorKind, ProducerRecord, ProducerSettings, PublishError, ShareSettings, StartAt,
};
use corelog_client::tokio::Tokio;
use corelog_client::transport::{
    Client, ClientError, ClientSettings, Consumer, Producer, Runtime, ShareConsumer, Worker,
    WorkerEvent,
};
use corelog_client::wire::ErrorCode;
use corelog_harness::object_store::{Fault, S3Server};
use corelog_harness::wait;
use corelog_steps::payloads::{LARGE_BYTES, sample};
use corelog_steps::security::{OPERATOR, password};
use serde_json::json;

use super::Fixture;
use crate::runtimes::{on_both_runtimes, on_tokio};
use crate::security::Setup;

const WAIT_MS: u64 = wait::TIMEOUT.as_millis() as u64;

async fn connect_with<R: Runtime>(fixture: &Fixture, settings: ClientSettings) -> Client<R> {
    let credentials = Some(Credentials::new(
        Mechanism::Plain,
        OPERATOR,
        &password(OPERATOR),
    ));
    Client::connect(
        &fixture.secured.bootstrap(),
        ClientSettings {
            credentials,
            ..settings
        },
    )
    .await
    .unwrap()
}

async fn connect<R: Runtime>(fixture: &Fixture) -> Client<R> {
    connect_with(fixture, ClientSettings::default()).await
}

async fn producer<R: Runtime>(fixture: &Fixture) -> Producer<R> {
    Producer::start(connect(fixture).await, ProducerSettings::default())
}

fn record(value: &[u8]) -> ProducerRecord<'_> {
    ProducerRecord {
        key: Some(b"a"),
        value: Some(value),
        ..ProducerRecord::to("videos")
    }
}

/// Enqueues the values without waiting in between, so that they share batches.
async fn publish<R: Runtime>(fixture: &Fixture, values: &[&[u8]]) {
    let settings = ProducerSettings {
        linger_ms: WAIT_MS,
        ..ProducerSettings::default()
    };
    let (producer, mut deliveries) = (
        Producer::<R>::start(connect(fixture).await, settings),
        Vec::new(),
    );
    for value in values {
        deliveries.push(producer.enqueue(&record(value)).await.unwrap());
    }
    producer.flush().await;
    for delivery in deliveries {
        delivery.await.unwrap();
    }
}

async fn member<R: Runtime>(fixture: &Fixture, group: &str, load_payloads: bool) -> Consumer<R> {
    let settings = ConsumerSettings {
        load_payloads,
        ..ConsumerSettings::default()
    };
    let mut consumer = Consumer::new(connect(fixture).await, settings);
    consumer.join(GroupSettings::new(group, &["videos"]), StartAt::Earliest);
    consumer
}

fn share_settings(group: &str) -> ShareSettings {
    ShareSettings {
        start: Some(StartAt::Earliest),
        ..ShareSettings::new(group, &["videos"])
    }
}

async fn next<R: Runtime>(consumer: &mut Consumer<R>) -> ConsumedRecords {
    let batch = consumer.next(WAIT_MS).await.unwrap();
    batch.unwrap_or_else(|| panic!("{:?}", consumer.stall_reason()))
}

/// Commits, and returns the offset that the coordinator has stored.
async fn commit<R: Runtime>(
    fixture: &Fixture,
    consumer: &mut Consumer<R>,
    group: &str,
) -> Option<i64> {
    consumer.commit().await.unwrap();
    connect::<R>(fixture)
        .await
        .describe_group(group)
        .await
        .unwrap()
        .1[0]
        .committed
}

/// The value at the start of a topic.
pub fn first_value(fixture: &Fixture, topic: &str) -> Bytes {
    on_tokio(async {
        let mut consumer =
            Consumer::<Tokio>::new(connect(fixture).await, ConsumerSettings::default());
        consumer
            .assign_topic(topic, StartAt::Earliest)
            .await
            .unwrap();
        next(&mut consumer).await.records.remove(0).value.unwrap()
    })
}

#[test]
fn large_values_and_tombstones_are_part_of_a_transaction() {
    use corelog_client::core::Isolation;
    use corelog_client::transport::{TransactionSettings, TransactionalProducer};

    let fixture = Fixture::start(Setup::standalone());
    on_tokio(async {
        let (client, id) = (
            connect::<Tokio>(&fixture).await,
            TransactionSettings::new("a"),
        );
        let producer = TransactionalProducer::init(client, ProducerSettings::default(), id);
        let mut producer = producer.await.unwrap();
        let values = [1, 2].map(|seed| sample(LARGE_BYTES, seed));
        let aborted = producer.begin().await.unwrap();
        let stored = aborted.enqueue(&record(&values[0])).await.unwrap();
        stored.await.unwrap();
        aborted.abort().await.unwrap();
        let committed = producer.begin().await.unwrap();
        committed.send(&record(&values[1])).await.unwrap();
        committed.send(&ProducerRecord::to("videos")).await.unwrap();
        committed.commit().await.unwrap();

        let settings = ConsumerSettings {
            isolation: Isolation::ReadCommitted,
            ..ConsumerSettings::default()
        };
        let mut consumer = Consumer::<Tokio>::new(connect(&fixture).await, settings);
        (consumer.assign_topic("videos", StartAt::Earliest).await).unwrap();
        assert!(next(&mut consumer).await.records[0].value.as_deref() == Some(&values[1]));
        let batch = next(&mut consumer).await;
        assert!(batch.is_tombstone(&batch.records[0]));
    });
}

on_both_runtimes!(small_and_large_values_keep_their_order());
async fn small_and_large_values_keep_their_order<R: Runtime>() {
    let fixture = Fixture::start(Setup::standalone());
    let settings = json!({ "settings": { "corelog.on_failure": "pause-key", "corelog.inline.max.bytes": "100000" } });
    fixture
        .secured
        .change("PATCH", "/v1/topics/videos", &settings);
    let sizes = [10, 3 << 20, 100_001, 0, 100_000, LARGE_BYTES, 5];
    let bodies = Vec::from_iter(
        sizes
            .into_iter()
            .zip(0..)
            .map(|(size, seed)| sample(size, seed)),
    );
    publish::<R>(&fixture, &Vec::from_iter(bodies.iter().map(Vec::as_slice))).await;
    assert_eq!(fixture.objects().len(), 3);

    // A download continues across polls that are too short for it.
    let (mut consumer, mut records) = (member::<R>(&fixture, "readers", true).await, Vec::new());
    let deadline = Instant::now() + wait::TIMEOUT;
    while records.len() < bodies.len() && Instant::now() < deadline {
        records.extend(
            consumer
                .next(1)
                .await
                .unwrap()
                .into_iter()
                .flat_map(|batch| batch.records),
        );
    }
    assert!(
        records
            .iter()
            .map(|record| record.value.as_ref().unwrap())
            .eq(&bodies)
    );
    assert_eq!(commit(&fixture, &mut consumer, "readers").await, Some(7));

    let values = RefCell::new(Vec::new());
    let handler = async |message: Message| {
        values.borrow_mut().push(message.value.unwrap());
        Ok(())
    };
    let consumer = ShareConsumer::<R>::new(connect(&fixture).await, share_settings("workers"));
    Worker::new(consumer, 4)
        .messages_max(7)
        .run(&handler, pending())
        .await
        .unwrap();
    assert!(values.take() == bodies);

    // A loaded record has no reserved header, so it can be forwarded.
    let headers = Vec::from_iter(records[1].headers.refs());
    let forwarded = ProducerRecord {
        headers: &headers,
        ..record(&bodies[1])
    };
    let (producer, small) = (producer::<R>(&fixture).await, record(b"later"));
    let other_key = ProducerRecord {
        key: Some(b"b"),
        ..small
    };
    // Only the record with another key may overtake the upload.
    let receipts = tokio::join!(
        producer.publish(&forwarded),
        producer.publish(&small),
        producer.publish(&other_key)
    );
    let offsets = <[_; 3]>::from(receipts).map(|receipt| receipt.unwrap().offset);
    assert_eq!(offsets, [Some(8), Some(9), Some(7)]);
}

#[test]
fn values_stay_inline_without_a_store() {
    let fixture = Fixture::start_with_own_store(Setup::zones());
    let body = sample(LARGE_BYTES, 1);
    on_tokio(async {
        let producer = producer::<Tokio>(&fixture).await;
        producer.publish(&record(&body)).await.unwrap();
        let error = producer
            .publish(&record(&vec![0; 2 << 20]))
            .await
            .unwrap_err();
        assert_eq!(
            ClientError::from(error).code(),
            Some(ErrorCode::MESSAGE_TOO_LARGE)
        );
        let error = producer
            .publish(&record(&vec![0; 33 << 20]))
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("set `object_store_url`"),
            "{error}"
        );
    });
    assert!(first_value(&fixture, "videos") == body);
}

#[test]
fn upload_and_download_continue_when_their_broker_fails() {
    let mut fixture = Fixture::start(Setup::zones());
    let body = sample(30 << 20, 1);
    on_tokio(async {
        // The first bootstrap address that responds issues the URLs.
        let (producer, mut starts) = (producer::<Tokio>(&fixture).await, 0);
        let on_progress = |sent, _| {
            starts += u32::from(sent == 256 << 10);
            if sent == 1 << 20 && starts == 1 {
                fixture.secured.cluster.brokers[0].kill9().unwrap();
            }
        };
        let (record, source) = (ProducerRecord::to("videos"), Cursor::new(&body));
        producer
            .enqueue_from(&record, source, on_progress)
            .await
            .unwrap()
            .await
            .unwrap();
        assert!(starts > 1);
        fixture.secured.cluster.brokers[0].restart().unwrap();
        fixture.secured.cluster.wait_fully_replicated().unwrap();

        let (mut consumer, mut copy) = (
            member::<Tokio>(&fixture, "readers", false).await,
            Vec::new(),
        );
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

on_both_runtimes!(damaged_object_is_not_committed_or_acknowledged());
async fn damaged_object_is_not_committed_or_acknowledged<R: Runtime>() {
    let fixture = Fixture::start(Setup::standalone());
    let body = sample(LARGE_BYTES, 1);
    publish::<R>(&fixture, &[b"first", &body, b"last"]).await;
    let object = fixture.objects().remove(0);
    let kind = |error| match error {
        ClientError::Fetch(FetchError::Payload {
            offset: 1, error, ..
        }) => error.kind(),
        error => panic!("{error}"),
    };
    let (mut loading, mut streaming) = (
        member::<R>(&fixture, "a", true).await,
        member::<R>(&fixture, "b", false).await,
    );
    fs::write(&object, sample(LARGE_BYTES, 2)).unwrap();
    assert_eq!(next(&mut loading).await.next_offset, 1);
    assert_eq!(
        kind(loading.next(WAIT_MS).await.unwrap_err()),
        PayloadErrorKind::Corrupt
    );
    assert_eq!(commit(&fixture, &mut loading, "a").await, Some(1));

    let (batch, mut size) = (next(&mut streaming).await, 0);
    let count = |chunk: &[u8]| {
        size += chunk.len();
        Ok(())
    };
    let error = streaming
        .read_payload(&batch, &batch.records[1], count)
        .await
        .unwrap_err();
    assert!(kind(error) == PayloadErrorKind::Corrupt && size < LARGE_BYTES);
    assert_eq!(commit(&fixture, &mut streaming, "b").await, Some(1));

    fs::write(&object, &body[1..]).unwrap();
    let batch = next(&mut streaming).await;
    let error = streaming
        .read_payload(&batch, &batch.records[0], |_| Ok(()))
        .await
        .unwrap_err();
    assert!(!error.is_retriable(), "{error}");
    fs::remove_file(&object).unwrap();
    let error = streaming
        .read_payload(&batch, &batch.records[0], |_| Ok(()))
        .await
        .unwrap_err();
    assert_eq!(kind(error), PayloadErrorKind::Missing);

    let mut workers = ShareConsumer::<R>::new(connect(&fixture).await, share_settings("workers"));
    let deadline = Instant::now() + wait::TIMEOUT;
    while workers.counts().nacked == 0 && Instant::now() < deadline {
        for message in workers.fetch(3, 50).await.unwrap() {
            assert_ne!(message.offset, 1);
            workers.ack(&message);
        }
    }
    fs::write(&object, &body).unwrap();
    let retried = workers.fetch(1, WAIT_MS).await.unwrap().remove(0);
    assert!(
        retried.last_error().unwrap().contains("failed to read") && retried.value.unwrap() == body
    );
    loading.seek("videos", 0, StartAt::Offset(1)).unwrap();
    assert!(next(&mut loading).await.records[0].value.as_ref().unwrap() == &body);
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
    let (payloads, result) = (client.payloads(), RefCell::new(None));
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
    let (body, secret) = (sample(40 << 20, 1), server.secret.clone());
    on_tokio(async {
        publish::<Tokio>(&fixture, &[&body]).await;
        let (mut consumer, mut copy) = (
            member::<Tokio>(&fixture, "readers", false).await,
            Vec::new(),
        );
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

#[test]
fn upload_that_outlasts_its_session_is_repeated() {
    let fixture = Fixture::start(Setup::standalone().cores(1));
    let set_lifetime = |ms: &str| {
        let change = json!({ "settings": { "object_url_ttl_ms": ms } });
        fixture
            .secured
            .change("PATCH", "/v1/cluster/config", &change);
    };
    set_lifetime("2000");
    let (body, mut is_first) = (sample(LARGE_BYTES, 1), true);
    let stall = |sent, size| {
        if sent == size && std::mem::take(&mut is_first) {
            set_lifetime("900000");
            let expired_at = Instant::now() + std::time::Duration::from_millis(2_100);
            wait::until("the session expires", || Instant::now() > expired_at);
        }
    };
    on_tokio(async {
        let (producer, record) = (
            producer::<Tokio>(&fixture).await,
            ProducerRecord::to("videos"),
        );
        let delivery = producer
            .enqueue_from(&record, Cursor::new(&body), stall)
            .await;
        delivery.unwrap().await.unwrap();
    });
    assert!(first_value(&fixture, "videos") == body);
}
