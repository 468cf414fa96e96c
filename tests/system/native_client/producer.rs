//! Tests the producer's guarantees against a real broker.

use std::future::{Future, poll_fn};
use std::task::Poll;

use corelog_client::core::{ProducerRecord, ProducerSettings, PublishFailure};
use corelog_client::transport::Runtime;
use corelog_harness::broker::Broker;
use corelog_steps::native_client::producer::{join_all, publish_number, read_all, start_producer};
use corelog_steps::native_client::{TOPIC, create_topic};

use crate::runtimes::on_both_runtimes;

on_both_runtimes!(pending_records_are_stored_once_after_broker_restart(
    crate::native_client::start_broker()
));
async fn pending_records_are_stored_once_after_broker_restart<R: Runtime>(mut broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = start_producer::<R>(&broker, ProducerSettings::default()).await;
    publish_number(producer.clone(), 0).await.unwrap();
    let publishes = (1..200).map(|number| publish_number(producer.clone(), number));
    let mut publishes: Vec<_> = publishes.map(Box::pin).collect();
    // Poll once so that all records are enqueued. Some may already be sent.
    poll_fn(|context| {
        for publish in &mut publishes {
            assert!(publish.as_mut().poll(context).is_pending());
        }
        Poll::Ready(())
    })
    .await;
    broker.kill9().unwrap();
    broker.restart().unwrap();
    for published in join_all(publishes.into_iter()).await {
        published.unwrap();
    }
    assert_eq!(read_all::<R>(&broker, 200).await, Vec::from_iter(0..200));
}

on_both_runtimes!(publish_times_out_while_broker_is_down(
    crate::native_client::start_broker()
));
async fn publish_times_out_while_broker_is_down<R: Runtime>(mut broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = start_producer::<R>(&broker, ProducerSettings::default()).await;
    publish_number(producer.clone(), 0).await.unwrap();
    broker.kill9().unwrap();
    let record = ProducerRecord {
        timeout_ms: Some(300),
        ..ProducerRecord::to(TOPIC)
    };
    let error = producer.publish(&record).await.unwrap_err();
    let failure = error.failure();
    assert!(
        matches!(failure, PublishFailure::TimedOut { .. }),
        "{error}"
    );
}
