//! The worker against a broker that always has another message.

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;

use corelog_client::core::{LossReason, ShareSettings};
use corelog_client::transport::{ShareConsumer, Worker, WorkerEvent};
use corelog_client::wire::{
    AcquiredRecords, ShareAcknowledgePartitionData, ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse, ShareFetchPartitionData, ShareFetchResponse,
    ShareFetchTopicResponse,
};

use super::*;

/// A group whose settlements and extensions are all rejected.
const STALE_GROUP: &str = "stale";

pub fn response(request: &AnyRequest) -> AnyResponse {
    match request {
        AnyRequest::ShareFetch(request) => {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.append(1, None, Some(b"value"), &[]).unwrap();
            let partitions = vec![ShareFetchPartitionData {
                records: builder.build().unwrap().freeze().into(),
                acquired_records: vec![AcquiredRecords::default()],
                ..Default::default()
            }];
            AnyResponse::ShareFetch(ShareFetchResponse {
                acquisition_lock_timeout_ms: request.lease_ms,
                responses: vec![ShareFetchTopicResponse {
                    partitions,
                    ..Default::default()
                }],
                ..Default::default()
            })
        }
        AnyRequest::ShareAcknowledge(request) => {
            let error_code = if request.group_id == STALE_GROUP {
                ErrorCode::INVALID_RECORD_STATE
            } else {
                ErrorCode::NONE
            };
            let partitions = vec![ShareAcknowledgePartitionData {
                error_code,
                ..Default::default()
            }];
            AnyResponse::ShareAcknowledge(ShareAcknowledgeResponse {
                responses: vec![ShareAcknowledgeTopicResponse {
                    partitions,
                    ..Default::default()
                }],
                ..Default::default()
            })
        }
        AnyRequest::ShareGroupHeartbeat(_) => AnyResponse::ShareGroupHeartbeat(Default::default()),
        other => panic!("unexpected request: {other:?}"),
    }
}

async fn consumer<R: Runtime>(
    address: &str,
    client: ClientSettings,
    group: &str,
    lease_ms: u32,
) -> ShareConsumer<R> {
    let settings = ShareSettings {
        lease_ms: Some(lease_ms),
        ..ShareSettings::new(group, &[TOPIC])
    };
    ShareConsumer::new(connect(address, client).await, settings)
}

async fn until<R: Runtime>(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out");
        R::sleep_until(Instant::now() + Duration::from_millis(5)).await;
    }
}

on_both_runtimes!(worker_recovers_from_every_fault());
async fn worker_recovers_from_every_fault<R: Runtime>() {
    for fault in TRANSPORT_FAULTS {
        for target in [
            ApiKey::ApiVersions,
            ApiKey::Metadata,
            ApiKey::ShareFetch,
            ApiKey::ShareAcknowledge,
            ApiKey::ShareGroupHeartbeat,
        ] {
            // The first request succeeds, so that the faults reach the worker and not the bootstrap.
            let count = AtomicUsize::new(0);
            let address = serve_with(move |api| {
                (api == target && matches!(count.fetch_add(1, Ordering::Relaxed), 1 | 2))
                    .then_some(fault)
            });
            let worker = Worker::new(
                consumer::<R>(&address, settings_for(fault), "g", 600_000).await,
                1,
            )
            .messages_max(10);
            let counts = worker
                .run(|_| async { Ok(()) }, until::<R>(|| false))
                .await
                .unwrap();
            assert_eq!(
                (counts.acked, counts.lost),
                (10, 0),
                "{fault:?} on {target:?}"
            );
        }
    }
}

on_both_runtimes!(stale_settlement_is_reported_while_a_fetch_is_blocked());
async fn stale_settlement_is_reported_while_a_fetch_is_blocked<R: Runtime>() {
    let fetches = AtomicUsize::new(0);
    let address = serve_with(move |api| {
        while api == ApiKey::ShareFetch && fetches.fetch_add(1, Ordering::Relaxed) >= 2 {
            thread::park();
        }
        None
    });
    let mut consumer =
        consumer::<R>(&address, ClientSettings::default(), STALE_GROUP, 600_000).await;
    let messages = consumer.fetch(1, 60_000).await.unwrap();
    assert!(consumer.fetch(1, 20).await.unwrap().is_empty());
    consumer.ack(&messages[0]);
    assert_eq!(consumer.flush().await.unwrap()[0].reason, LossReason::Stale);
    assert_eq!(consumer.stall_reason(), None);
}

on_both_runtimes!(handler_runs_until_extensions_fail());
async fn handler_runs_until_extensions_fail<R: Runtime>() {
    let extensions = Arc::new(AtomicUsize::new(0));
    let count = extensions.clone();
    let address = serve_with(move |api| {
        (api == ApiKey::ShareAcknowledge && count.fetch_add(1, Ordering::Relaxed) >= 3)
            .then_some(Fault::NoResponse)
    });
    let resource = Rc::new(());
    let lost = Cell::new(None);
    let handler = |_| {
        let held = resource.clone();
        async move {
            let _held = held;
            pending().await
        }
    };
    let worker = Worker::new(
        consumer::<R>(&address, ClientSettings::default(), "g", 2_000).await,
        1,
    )
    .messages_max(1)
    .on_event(|event| {
        if let WorkerEvent::LeaseLost(lease) = event {
            lost.set(Some((lease.reason, Rc::strong_count(&resource))));
        }
    });
    worker.run(handler, until::<R>(|| false)).await.unwrap();
    assert_eq!(lost.get(), Some((LossReason::Expired, 1)));
    assert_eq!(extensions.load(Ordering::Relaxed), 4);
}
