//! The transactional producer, isolation levels and the administration of transactions.

use std::time::Duration;

use corelog_client::core::{GroupProtocol, GroupSettings, Isolation, ProducerRecord, StartAt};
use corelog_client::tokio::Tokio;
use corelog_client::transport::{
    Client, GroupOffsets, NewTopic, Runtime, TransactionError, TransactionSettings,
};
use corelog_client::wire::{ErrorCode, ListTransactionsRequest};
use corelog_fixture::{Broker, Cluster};
use corelog_harness::wait;
use corelog_steps::deployment::Deployment;
use corelog_steps::native_client::transactions::{begin, connect, consumer, init, read_all, send};
use corelog_steps::native_client::{TOPIC, results, sorted};

use crate::runtimes::{on_both_runtimes, on_tokio};

async fn create<R: Runtime>(address: &str, topic: &str, partitions: i32) -> Client<R> {
    let mut client = connect(address).await;
    let topic = NewTopic::new(topic, partitions);
    client.create_topic(&topic).await.unwrap();
    client
}

on_both_runtimes!(only_committed_transactions_are_visible(
    corelog_fixture::Broker::start()
));
async fn only_committed_transactions_are_visible<R: Runtime>(broker: Broker) {
    let address = &broker.kafka_address();
    let mut admin = create::<R>(address, TOPIC, 2).await;
    let mut producer = init::<R>(address, TransactionSettings::new("a")).await;
    begin(&mut producer, 0..0).await.commit().await.unwrap();
    begin(&mut producer, 0..10).await.commit().await.unwrap();
    begin(&mut producer, 10..20).await.abort().await.unwrap();
    drop(begin(&mut producer, 20..30).await);
    assert!(!producer.recover().await.unwrap());

    // One record is rejected by the producer, and one by the broker.
    let failed = begin(&mut producer, 30..35).await;
    send(&failed, "", [0]).await.unwrap_err();
    assert!(matches!(
        failed.commit().await,
        Err(TransactionError::Abortable(_))
    ));
    let failed = begin(&mut producer, 35..40).await;
    let future = ProducerRecord {
        timestamp_ms: i64::MAX / 2,
        ..ProducerRecord::to(TOPIC)
    };
    failed.send(&future).await.unwrap();
    let error = failed.commit().await.unwrap_err();
    assert_eq!(error.cause().code(), Some(ErrorCode::INVALID_TIMESTAMP));

    begin(&mut producer, 40..50).await.commit().await.unwrap();
    let open = begin(&mut producer, 50..60).await;
    let committed = read_all::<R>(address, TOPIC, Isolation::ReadCommitted).await;
    assert_eq!(committed, Vec::from_iter((0..10).chain(40..50)));
    let all = read_all::<R>(address, TOPIC, Isolation::ReadUncommitted).await;
    assert_eq!(all, Vec::from_iter(0..60));

    let stable = admin.partition_offsets_with(TOPIC, Isolation::ReadCommitted);
    let stable = Vec::from_iter(stable.await.unwrap().iter().map(|offsets| offsets.latest));
    let listed = admin.open_transactions(TOPIC).await.unwrap();
    assert_eq!(
        Vec::from_iter(listed.iter().map(|transaction| transaction.first_offset)),
        stable
    );
    assert!(
        listed
            .iter()
            .all(|transaction| transaction.id.as_deref() == Some("a"))
    );
    assert_eq!(admin.transactions().await.unwrap()[0].state, "Ongoing");
    admin.abort_transaction("a").await.unwrap();
    assert!(matches!(
        open.commit().await,
        Err(TransactionError::Fatal(_))
    ));
    assert!(matches!(
        producer.begin().await,
        Err(TransactionError::Fatal(_))
    ));
    assert_eq!(
        read_all::<R>(address, TOPIC, Isolation::ReadCommitted).await,
        committed
    );
}

#[test]
fn producer_survives_a_timeout_but_not_a_successor() {
    let broker = Broker::start();
    let address = &broker.kafka_address();
    on_tokio(async {
        let mut admin = create::<Tokio>(address, TOPIC, 1).await;
        let settings = TransactionSettings {
            timeout_ms: 100,
            ..TransactionSettings::new("a")
        };
        let mut producer = init::<Tokio>(address, settings).await;
        for sends_more in [false, true] {
            let late = begin(&mut producer, 0..1).await;
            while admin.describe_transaction("a").await.unwrap().state != "CompleteAbort" {
                broker.clock.advance(Duration::from_millis(100));
            }
            let _ = send(&late, TOPIC, sends_more.then_some(1)).await;
            let result = late.commit().await;
            assert!(
                matches!(result, Err(TransactionError::Abortable(_))),
                "{result:?}"
            );
        }
        let zombie = begin(&mut producer, 2..3).await;
        let mut successor = init::<Tokio>(address, TransactionSettings::new("a")).await;
        let current = begin(&mut successor, 3..4).await;
        let _ = send(&zombie, TOPIC, [4]).await;
        let result = zombie.commit().await;
        assert!(
            matches!(result, Err(TransactionError::Fatal(_))),
            "{result:?}"
        );
        current.commit().await.unwrap();
        // This returns once the markers are written.
        admin.abort_transaction("a").await.unwrap();
        assert_eq!(
            read_all::<Tokio>(address, TOPIC, Isolation::ReadCommitted).await,
            [3]
        );
    });
}

#[test]
fn rewind_after_a_rebalance_returns_to_the_first_start_offset() {
    let broker = Broker::start();
    let address = &broker.kafka_address();
    on_tokio(async {
        create::<Tokio>(address, TOPIC, 1).await;
        create::<Tokio>(address, "other", 1).await;
        let mut producer = init::<Tokio>(address, TransactionSettings::new("a")).await;
        let join = async |topic| {
            let mut settings = GroupSettings::new("g", &[topic]);
            settings.protocol = GroupProtocol::Classic;
            settings.commit_before_rebalance = false;
            let mut member = consumer::<Tokio>(address, Isolation::ReadCommitted).await;
            member.join(settings, StartAt::Latest);
            member
        };
        let mut first = join(TOPIC).await;
        while !first.is_at_end() {
            first.next(20).await.unwrap();
        }
        begin(&mut producer, 0..3).await.commit().await.unwrap();
        assert_eq!(sorted(results(&mut first, 3).await), [0, 1, 2]);

        let mut second = join("other").await;
        // The rebalance ends the pause.
        first.pause(TOPIC, 0).unwrap();
        begin(&mut producer, 3..5).await.commit().await.unwrap();
        let mut received = 0;
        while !(first.is_at_end() && second.is_at_end() && first.paused().count() == 0) {
            received += first
                .next(20)
                .await
                .unwrap()
                .map_or(0, |batch| batch.records.len());
            second.next(20).await.unwrap();
        }
        assert_eq!(received, 2);
        first.take_offsets().unwrap_err();
        first.rewind();
        assert_eq!(sorted(results(&mut first, 5).await), [0, 1, 2, 3, 4]);
    });
}

#[test]
fn offsets_follow_the_outcome_of_their_transaction() {
    let broker = Broker::start();
    let address = &broker.kafka_address();
    on_tokio(async {
        let mut admin = create::<Tokio>(address, TOPIC, 1).await;
        let mut producer = init::<Tokio>(address, TransactionSettings::new("a")).await;
        let mut consumer = consumer::<Tokio>(address, Isolation::ReadCommitted).await;
        consumer.join(GroupSettings::new("g", &[TOPIC]), StartAt::Latest);
        while !consumer.is_at_end() {
            consumer.next(20).await.unwrap();
        }
        begin(&mut producer, 0..3).await.commit().await.unwrap();
        assert_eq!(sorted(results(&mut consumer, 3).await), [0, 1, 2]);

        let mut pending = producer.begin().await.unwrap();
        (pending
            .send_offsets(&consumer.take_offsets().unwrap())
            .await)
            .unwrap();
        consumer.rewind();
        while !consumer
            .stall_reason()
            .is_some_and(|reason| reason.contains("transaction"))
        {
            assert!(consumer.next(20).await.unwrap().is_none());
        }
        pending.abort().await.unwrap();
        assert_eq!(sorted(results(&mut consumer, 3).await), [0, 1, 2]);

        let offsets = consumer.take_offsets().unwrap();
        let stale = GroupOffsets {
            member: offsets
                .member
                .clone()
                .map(|(id, generation)| (id, generation + 1)),
            ..offsets.clone()
        };
        let mut transaction = producer.begin().await.unwrap();
        transaction.send_offsets(&stale).await.unwrap_err();
        transaction.commit().await.unwrap_err();
        assert_eq!(admin.stable_offsets("g").await.unwrap(), []);

        let mut transaction = producer.begin().await.unwrap();
        transaction.send_offsets(&offsets).await.unwrap();
        transaction.commit().await.unwrap();
        // A commit returns before its markers are written, and the group lists no partition until then.
        while admin.describe_transaction("a").await.unwrap().state != "CompleteCommit" {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        // The position is past the marker.
        assert_eq!(
            admin.stable_offsets("g").await.unwrap(),
            [(TOPIC.into(), 0, 4)]
        );
    });
}

#[test]
fn listing_covers_the_coordinators_of_all_brokers() {
    let cluster = Cluster::start_zones();
    let address = &cluster.addresses().join(",");
    let ids = ["a", "b", "c", "d"];
    on_tokio(async {
        for id in ids {
            init::<Tokio>(address, TransactionSettings::new(id)).await;
        }
        let listed = connect::<Tokio>(address)
            .await
            .transactions()
            .await
            .unwrap();
        assert_eq!(
            Vec::from_iter(listed.into_iter().map(|listing| listing.id)),
            ids
        );
    });
    let request = ListTransactionsRequest {
        is_cluster_wide: true,
        ..ListTransactionsRequest::default()
    };
    for broker in &cluster.brokers {
        wait::for_state(
            || broker.kafka().unwrap().request(&request, 0).unwrap(),
            |response| response.transaction_states.len() == ids.len(),
        );
    }
}
