//! The transactional producer, isolation levels and the administration of transactions.

use std::ops::Range;

use corelog_client::core::{
    ConsumerSettings, GroupSettings, Isolation, ProducerRecord, ProducerSettings, StartAt,
};
use corelog_client::tokio::Tokio;
use corelog_client::transport::{
    Client, ClientSettings, Consumer, GroupOffsets, NewTopic, Producer, Runtime, Transaction,
    TransactionError, TransactionSettings, TransactionalProducer,
};
use corelog_client::wire::{ErrorCode, FindCoordinatorRequest};
use corelog_harness::broker::Broker;
use corelog_harness::zones::TestCluster;

use super::{TOPIC, WAIT_MS, number, publish, results, sorted, start_broker};
use crate::runtimes::{on_both_runtimes, on_tokio};

async fn connect<R: Runtime>(address: &str) -> Client<R> {
    let client = Client::connect(address, ClientSettings::default());
    client.await.unwrap()
}

async fn create<R: Runtime>(address: &str, topic: &str, partitions: i32) -> Client<R> {
    let (mut client, topic) = (connect(address).await, NewTopic::new(topic, partitions));
    client.create_topic(&topic).await.unwrap();
    client
}

async fn init<R: Runtime>(
    address: &str,
    settings: TransactionSettings,
) -> TransactionalProducer<R> {
    let client = connect(address).await;
    let producer = TransactionalProducer::init(client, ProducerSettings::default(), settings);
    producer.await.unwrap()
}

async fn consumer<R: Runtime>(address: &str, isolation: Isolation) -> Consumer<R> {
    let settings = ConsumerSettings {
        isolation,
        max_wait_ms: 20,
        ..ConsumerSettings::default()
    };
    Consumer::new(connect(address).await, settings)
}

async fn send<R: Runtime>(
    transaction: &Transaction<'_, R>,
    topic: &str,
    numbers: impl IntoIterator<Item = u32>,
) -> Result<(), TransactionError> {
    for text in numbers.into_iter().map(|number| number.to_string()) {
        let record = ProducerRecord {
            key: Some(text.as_bytes()),
            value: Some(text.as_bytes()),
            ..ProducerRecord::to(topic)
        };
        transaction.send(&record).await?;
    }
    Ok(())
}

/// Begins a transaction and waits until the numbers are stored.
async fn begin<R: Runtime>(
    producer: &mut TransactionalProducer<R>,
    numbers: Range<u32>,
) -> Transaction<'_, R> {
    let transaction = producer.begin().await.unwrap();
    send(&transaction, TOPIC, numbers).await.unwrap();
    transaction.flush().await;
    transaction
}

/// Reads a topic up to the end that the isolation level allows.
async fn read_all<R: Runtime>(address: &str, topic: &str, isolation: Isolation) -> Vec<u32> {
    let (mut consumer, mut numbers) = (consumer::<R>(address, isolation).await, Vec::new());
    (consumer.assign_topic(topic, StartAt::Earliest).await).unwrap();
    while !consumer.is_at_end() {
        let batch = consumer.next(20).await.unwrap();
        numbers.extend(batch.iter().flat_map(|batch| &batch.records).map(number));
    }
    assert!(consumer.lags().all(|(_, _, lag)| lag == 0));
    numbers.sort_unstable();
    numbers
}

/// Stores numbers in the topic `orders`, and leaves their transaction open.
pub fn leave_open(address: &str, id: &str, numbers: Range<u32>) {
    on_tokio(async {
        let mut producer = init::<Tokio>(address, TransactionSettings::new(id)).await;
        drop(begin(&mut producer, numbers).await);
    });
}

on_both_runtimes!(only_committed_transactions_are_visible(
    crate::native_client::start_broker()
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
    let broker = start_broker();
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
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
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
fn offsets_follow_the_outcome_of_their_transaction() {
    let broker = start_broker();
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
fn every_result_is_committed_once_although_the_coordinator_is_killed() {
    const COUNT: u32 = 120;
    let mut cluster = TestCluster::start().unwrap();
    for topic in [TOPIC, "results"] {
        cluster.request_topic_creation(topic, 3, 3).unwrap();
    }
    let address = &cluster.addresses().join(",");
    on_tokio(async {
        let mut producer = init::<Tokio>(address, TransactionSettings::new("a")).await;
        cluster.wait_fully_replicated().unwrap();
        let source = Producer::start(connect::<Tokio>(address).await, ProducerSettings::default());
        for first in (0..COUNT).step_by(20) {
            publish(&source, first..first + 20).await;
        }
        let mut admin = connect::<Tokio>(address).await;
        let find = FindCoordinatorRequest {
            key: "a".into(),
            key_type: 1,
            ..FindCoordinatorRequest::default()
        };
        let victim = admin.call(&find).await.unwrap().node_id as usize - 1;

        let mut consumer = consumer::<Tokio>(address, Isolation::ReadCommitted).await;
        consumer.join(GroupSettings::new("g", &[TOPIC]), StartAt::Earliest);
        let (mut committed, mut step) = (0, 0);
        while committed < COUNT as usize {
            let batch = consumer.next(3 * WAIT_MS).await.unwrap();
            let batch = batch.unwrap_or_else(|| panic!("{:?}", consumer.stall_reason()));
            step += 1;
            let mut transaction = producer.begin().await.unwrap();
            let result = async {
                send(&transaction, "results", batch.records.iter().map(number)).await?;
                transaction.send_offsets(&consumer.take_offsets()?).await?;
                if step == 4 {
                    cluster.brokers[victim].kill9().unwrap();
                }
                match step % 5 {
                    0 => transaction.abort().await.map(|()| false),
                    _ => transaction.commit().await.map(|()| true),
                }
            };
            match result.await {
                Ok(true) => committed += batch.records.len(),
                Ok(false) | Err(TransactionError::Abortable(_)) => consumer.rewind(),
                Err(error) => panic!("{error}"),
            }
        }
        admin.abort_transaction("a").await.unwrap();
        let results = read_all::<Tokio>(address, "results", Isolation::ReadCommitted).await;
        assert_eq!(results, Vec::from_iter(0..COUNT));
    });
}
