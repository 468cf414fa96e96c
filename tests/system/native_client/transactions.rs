//! The transactional producer, isolation levels and the administration of transactions.

use std::pin::pin;
use std::task::{Context, Waker};

use corelog_client::core::{GroupSettings, Isolation, ProducerSettings, StartAt};
use corelog_client::tokio::Tokio;
use corelog_client::transport::{
    Client, ClientError, ClientSettings, NewTopic, Producer, TransactionError, TransactionSettings,
};
use corelog_client::wire::FindCoordinatorRequest;
use corelog_harness::broker::{Broker, Options};
use corelog_harness::wait;
use corelog_harness::zones::TestCluster;
use corelog_steps::native_client::transactions::{begin, connect, consumer, init, read_all, send};
use corelog_steps::native_client::{TOPIC, WAIT_MS, number, publish};

use crate::runtimes::on_tokio;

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
        let mut committed = 0;
        let mut step = 0;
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

#[test]
fn interrupted_commit_is_recovered_unless_the_producer_is_fenced() {
    let mut broker = Broker::start(Options::default()).unwrap();
    let address = &broker.kafka_address();
    on_tokio(async {
        let mut admin = connect::<Tokio>(address).await;
        admin.create_topic(&NewTopic::new(TOPIC, 1)).await.unwrap();
        let mut producer = init::<Tokio>(address, TransactionSettings::new("a")).await;
        let canceled = begin(&mut producer, 0..1).await;
        let _ = pin!(canceled.commit()).poll(&mut Context::from_waker(Waker::noop()));
        assert!(producer.recover().await.unwrap());

        // The first attempt loses its connection, so it might have committed before the second one is fenced.
        let fenced = begin(&mut producer, 1..2).await;
        broker.kill9().unwrap();
        broker.restart().unwrap();
        init::<Tokio>(address, TransactionSettings::new("a")).await;
        let result = fenced.commit().await;
        assert!(
            matches!(result, Err(TransactionError::Unknown(_))),
            "{result:?}"
        );
        let result = producer.recover().await;
        assert!(
            matches!(result, Err(TransactionError::Fatal(_))),
            "{result:?}"
        );
        assert_eq!(
            read_all::<Tokio>(address, TOPIC, Isolation::ReadCommitted).await,
            [0]
        );
    });
}

#[test]
fn listings_fail_while_coordinators_have_no_leader() {
    let mut cluster = TestCluster::start().unwrap();
    let address = &cluster.addresses()[0];
    let settings = ClientSettings {
        leader_timeout_ms: 0,
        ..ClientSettings::default()
    };
    let list = || {
        on_tokio(async {
            let mut client = Client::<Tokio>::connect(address, settings.clone())
                .await
                .unwrap();
            [
                client.groups().await.err(),
                client.transactions().await.err(),
            ]
        })
    };
    on_tokio(async {
        init::<Tokio>(address, TransactionSettings::new("a")).await;
        connect::<Tokio>(address)
            .await
            .describe_group("g")
            .await
            .ok();
    });
    cluster.wait_fully_replicated().unwrap();
    wait::for_state(list, |errors| errors.iter().all(Option::is_none));

    for broker in &mut cluster.brokers[1..] {
        broker.kill9().unwrap();
    }
    // The running broker must report the outage. The connections to the others fail only until they are fenced.
    wait::for_state(list, |errors| {
        errors
            .iter()
            .all(|error| matches!(error, Some(ClientError::Rejected { .. })))
    });
}
