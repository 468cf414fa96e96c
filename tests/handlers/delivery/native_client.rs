//! The share consumer and the worker of the native client.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::time::Instant;

use corelog_client::core::{
    LossReason, Message, Nack, ProducerRecord, ProducerSettings, ShareCounts,
};
use corelog_client::transport::{Producer, Runtime, ShareConsumer, Worker, wall_ms};
use corelog_client::wire::ErrorCode;
use corelog_harness::wait;
use corelog_steps::delivery::LONG_LEASE_MS;
use corelog_steps::delivery::native_client::{connect, consumer, fill, sleep, until};
use serde_json::json;

use super::Fixture;
use crate::runtimes::on_both_runtimes;

async fn next<R: Runtime>(consumer: &mut ShareConsumer<R>) -> Message {
    let mut messages = consumer
        .fetch(1, wait::TIMEOUT.as_millis() as u64)
        .await
        .unwrap();
    assert_eq!(messages.len(), 1, "{:?}", consumer.stall_reason());
    messages.remove(0)
}

on_both_runtimes!(consumer_settles_messages_and_manages_its_group());
async fn consumer_settles_messages_and_manages_its_group<R: Runtime>() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "version" }));
    let mut admin = connect::<R>(&fixture).await;
    let backoff = ("corelog.retry.backoff.ms", Some("300000"));
    admin.alter_group_settings("t", &[backoff]).await.unwrap();
    assert!(
        admin
            .group_settings("t")
            .await
            .unwrap()
            .iter()
            .any(|(name, value)| (name.as_str(), value.as_deref()) == backoff)
    );

    let producer = Producer::start(
        connect::<R>(&fixture).await,
        ProducerSettings {
            message_ids: false,
            ..Default::default()
        },
    );
    let due_ms = wall_ms() + 700;
    let record = ProducerRecord {
        deliver_at_ms: Some(due_ms as u64),
        ..ProducerRecord::to("t")
    };
    producer.publish(&record).await.unwrap();
    let mut reader = consumer::<R>(&fixture, "t", LONG_LEASE_MS).await;
    let first = next(&mut reader).await;
    assert!(first.first_seen_ms >= due_ms);
    assert_eq!(
        (
            first.attempt,
            first.last_error(),
            first.version().unwrap().offset
        ),
        (1, None, 0)
    );
    reader.nack(&first, Nack::transient("unavailable").with_delay_ms(1));
    let second = next(&mut reader).await;
    assert_eq!(
        (second.attempt, second.last_error()),
        (2, Some("unavailable"))
    );
    assert_eq!(
        (second.id(), second.first_seen_ms, second.version()),
        (first.id(), first.first_seen_ms, first.version())
    );

    // Neither the earlier delivery nor closing the consumer settles the second attempt.
    reader.ack(&first);
    reader.extend(&second);
    assert_eq!(reader.flush().await.unwrap(), []);
    let deadline = Instant::now() + wait::TIMEOUT;
    while admin
        .describe_share_group("t")
        .await
        .unwrap()
        .members
        .is_empty()
    {
        assert!(reader.fetch(1, 20).await.unwrap().is_empty() && Instant::now() < deadline);
    }
    assert_eq!(
        admin.delete_group("t").await.unwrap_err().code(),
        Some(ErrorCode::NON_EMPTY_GROUP)
    );
    assert_eq!(reader.close().await.unwrap(), []);
    let mut reader = consumer::<R>(&fixture, "t", LONG_LEASE_MS).await;
    let returned = next(&mut reader).await;
    assert_eq!(returned.attempt, 2);
    reader.nack(&returned, Nack::transient("").with_delay_ms(u64::MAX));
    assert!(matches!(
        reader.close().await.unwrap()[0].reason,
        LossReason::Rejected(_)
    ));

    assert_eq!(
        admin.share_group_offsets("t").await.unwrap()[0].lag,
        Some(1)
    );
    admin
        .reset_share_group_offsets("t", "t", &[(0, 1)])
        .await
        .unwrap();
    assert_eq!(
        admin.share_group_offsets("t").await.unwrap()[0].start_offset,
        1
    );
    admin.delete_share_group_offsets("t", "t").await.unwrap();
    assert_eq!(admin.share_group_offsets("t").await.unwrap(), []);
    admin.delete_group("t").await.unwrap();
}

on_both_runtimes!(worker_manages_leases_and_handlers());
async fn worker_manages_leases_and_handlers<R: Runtime>() {
    let fixture = Fixture::standalone();
    shutdown_finishes_the_only_leased_messages::<R>(&fixture).await;
    panic_and_shutdown_timeout_are_failures::<R>(&fixture).await;
    suspects_run_one_at_a_time::<R>(&fixture).await;
    lease_at_its_limit_stays_valid::<R>(&fixture).await;
}

async fn lease_at_its_limit_stays_valid<R: Runtime>(fixture: &Fixture) {
    let settings = json!({ "corelog.lease.max.ms": LONG_LEASE_MS.to_string() });
    fixture.create_topic("limit", 1, settings);
    fixture.publish("limit", &[("key", "0")]);
    let mut reader = consumer::<R>(fixture, "limit", LONG_LEASE_MS).await;
    let message = next(&mut reader).await;
    sleep::<R>(10).await;
    reader.extend(&message);
    assert_eq!(reader.flush().await.unwrap(), []);
    reader.ack(&message);
    assert_eq!(reader.flush().await.unwrap(), []);
    assert_eq!(reader.counts().acked, 1);
}

async fn shutdown_finishes_the_only_leased_messages<R: Runtime>(fixture: &Fixture) {
    fill(fixture, "full", 1, 100, 100);
    let started = &Cell::new(0);
    let is_stopping = &Cell::new(false);
    let handler = |_| async move {
        started.set(started.get() + 1);
        until::<R>(|| is_stopping.get()).await;
        Ok(())
    };
    let shutdown = async {
        until::<R>(|| started.get() == 64).await;
        sleep::<R>(100).await;
        assert_eq!(
            fixture.get("/v1/groups/full")["partitions"][0]["share"]["leased"],
            64
        );
        is_stopping.set(true);
    };
    let counts = Worker::new(consumer::<R>(fixture, "full", LONG_LEASE_MS).await, 64)
        .run(handler, shutdown)
        .await;
    assert_eq!(
        counts.unwrap(),
        ShareCounts {
            acked: 64,
            nacked: 0,
            lost: 0
        }
    );
    let group = fixture.get("/v1/groups/full");
    assert_eq!(
        (&group["lag_records"], &group["members"]),
        (&json!(36), &json!([]))
    );
}

async fn panic_and_shutdown_timeout_are_failures<R: Runtime>(fixture: &Fixture) {
    fill(fixture, "stuck", 1, 1, 1);
    let error = &RefCell::new(None);
    let handler = |message: Message| async move {
        assert!(message.attempt > 1, "expected");
        error.replace(message.last_error().map(str::to_owned));
        pending().await
    };
    let worker = Worker::new(consumer::<R>(fixture, "stuck", LONG_LEASE_MS).await, 1)
        .shutdown_timeout_ms(10);
    let counts = worker
        .run(handler, until::<R>(|| error.borrow().is_some()))
        .await;
    assert_eq!(counts.unwrap().nacked, 2);
    assert_eq!(error.take().unwrap(), "the handler panicked: expected");
}

async fn suspects_run_one_at_a_time<R: Runtime>(fixture: &Fixture) {
    fill(fixture, "crash", 1, 4, 4);
    for _ in 0..2 {
        let leased = fixture.lease("crash", "crash", 4);
        fixture.settle("crash", "extend", &leased, json!({ "lease_ms": 100 }));
    }
    let is_running = &Cell::new(false);
    let handler = |message: Message| async move {
        assert!(message.attempt == 3 && !is_running.replace(true));
        sleep::<R>(100).await;
        is_running.set(false);
        Ok(())
    };
    let worker =
        Worker::new(consumer::<R>(fixture, "crash", LONG_LEASE_MS).await, 8).messages_max(4);
    assert_eq!(
        worker
            .run(handler, until::<R>(|| false))
            .await
            .unwrap()
            .acked,
        4
    );
}
