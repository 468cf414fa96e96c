//! Steps of the tests of the native producer.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;

use corelog_client::core::{
    ConsumerSettings, ProducerRecord, ProducerSettings, PublishError, StartAt,
};
use corelog_client::transport::{Consumer, Producer, Runtime};

use crate::deployment::TestBroker;
use crate::native_client::{TOPIC, connect, results, sorted};

/// Polls all futures concurrently, like the tasks of a server. Returns the outputs in completion
/// order.
pub async fn join_all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut pending: Vec<Pin<Box<F>>> = futures.map(Box::pin).collect();
    let mut outputs = Vec::new();
    poll_fn(|context| {
        pending.retain_mut(|future| match future.as_mut().poll(context) {
            Poll::Pending => true,
            Poll::Ready(output) => {
                outputs.push(output);
                false
            }
        });
        if pending.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
    outputs
}

pub async fn start_producer<R: Runtime>(
    broker: &impl TestBroker,
    settings: ProducerSettings,
) -> Producer<R> {
    Producer::start(connect::<R>(broker).await, settings)
}

pub async fn publish_number<R: Runtime>(
    producer: Producer<R>,
    number: u32,
) -> Result<(), PublishError> {
    let value = number.to_string();
    let record = ProducerRecord {
        value: Some(value.as_bytes()),
        ..ProducerRecord::to(TOPIC)
    };
    producer.publish(&record).await.map(|_| ())
}

pub async fn read_all<R: Runtime>(broker: &impl TestBroker, count: usize) -> Vec<u32> {
    let mut consumer = Consumer::new(connect::<R>(broker).await, ConsumerSettings::default());
    let assigned = consumer.assign_topic(TOPIC, StartAt::Earliest);
    assigned.await.unwrap();
    sorted(results(&mut consumer, count).await)
}
