//! Publishes one message per partition and interval, and saves the ledger.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use corelog_client::core::{ProducerRecord, ProducerSettings, PublishError, Receipt};
use corelog_client::tokio::{Client, Producer};
use corelog_client::transport::wall_ms;
use corelog_tools::Error;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::finding::Finding;
use super::ledger::{Allocation, Key, Outcome};
use super::{Canary, message, wall_us};

struct Completion {
    key: Key,
    broker: Option<i32>,
    latency: Duration,
    result: Result<Receipt, PublishError>,
}

/// Publishes until `stop` completes, and returns once every publish has an outcome.
pub async fn run(
    canary: &Canary<'_>,
    client: Client,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let settings = ProducerSettings {
        linger_ms: 0,
        delivery_timeout_ms: u64::try_from(canary.options.timeout.as_millis()).unwrap_or(u64::MAX),
        ..ProducerSettings::default()
    };
    let producer = Producer::start(client, settings);
    let mut ticks = tokio::time::interval(canary.options.interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut publishes: JoinSet<Completion> = JoinSet::new();
    let mut busy = BTreeSet::new();
    let mut stop = std::pin::pin!(stop);
    let mut is_stopping = false;
    while !(is_stopping && publishes.is_empty()) {
        tokio::select! {
            biased;
            Some(completion) = publishes.join_next() => {
                let completion = completion.map_err(|error| Error::new(error.to_string()))?;
                busy.remove(&completion.key.partition);
                complete(canary, completion);
            }
            () = &mut stop, if !is_stopping => is_stopping = true,
            _ = ticks.tick(), if !is_stopping => {
                let keys = begin(canary, &mut busy);
                // Otherwise a restart would reuse the ids.
                canary.save().await?;
                for key in keys {
                    publishes.spawn(publish(canary, producer.clone(), key));
                }
            }
        }
    }
    Ok(())
}

/// Allocates a message for each partition that has no publish in flight.
fn begin(canary: &Canary<'_>, busy: &mut BTreeSet<i32>) -> Vec<Key> {
    let view = canary.view.borrow();
    let mut ledger = canary.ledger.borrow_mut();
    let idle = view
        .leaders
        .keys()
        .filter(|partition| busy.insert(**partition));
    let keys = idle.map(|partition| {
        let Allocation { key, has_evicted } = ledger.begin(*partition, wall_ms());
        (canary.metrics).count_finding(Finding::Evicted, has_evicted.into());
        key
    });
    keys.collect()
}

fn publish(
    canary: &Canary<'_>,
    producer: Producer,
    key: Key,
) -> impl Future<Output = Completion> + Send + use<> {
    let topic = canary.options.topic.clone();
    let broker = canary.leader(key.partition);
    let id = message::id(canary.id, key);
    canary.metrics.count_publish(Outcome::InFlight, broker);
    async move {
        let started = Instant::now();
        let value = message::value(&id, wall_us());
        let record = ProducerRecord {
            partition: Some(key.partition),
            value: Some(value.as_bytes()),
            message_id: Some(&id),
            ..ProducerRecord::to(&topic)
        };
        let result = producer.publish(&record).await;
        Completion {
            key,
            broker,
            latency: started.elapsed(),
            result,
        }
    }
}

fn complete(canary: &Canary<'_>, completion: Completion) {
    let Completion { key, broker, .. } = completion;
    let (outcome, offset) = match &completion.result {
        Ok(receipt) => (Outcome::Acknowledged, receipt.offset),
        Err(PublishError::Failed(_)) => (Outcome::Failed, None),
        Err(PublishError::Unknown(_)) => (Outcome::Unknown, None),
    };
    canary.ledger.borrow_mut().on_outcome(key, outcome, offset);
    canary.metrics.count_publish(outcome, broker);
    match &completion.result {
        Ok(_) => (canary.metrics).observe("publish", broker, completion.latency),
        Err(error) => canary.warn("publish", error),
    }
}
