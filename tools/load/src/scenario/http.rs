//! Publishes and commits through the HTTP API, for [`Style::Varied`](corelog_analysis::scenario::Style).

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_client::admin::AdminClient;
use corelog_client::api::groups::{CommitRequest, OffsetEntry};
use corelog_client::api::problem::{Problem, Retry};
use corelog_client::api::publish::{
    ProducerRequest, ProducerResponse, PublishMessage, PublishRequest, PublishResult, PublishStatus,
};
use corelog_client::api::{Operation, operations};
use corelog_client::core::ProducerRecord;
use tokio::sync::oneshot;
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::sleep;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(15);
const PAST_END: &str = "commit_past_end";

/// The offset of a record, or why it was rejected.
pub type HttpDelivery = oneshot::Receiver<Result<Option<i64>, String>>;

/// Sends a request to the first broker. Returns `None` if it may succeed when it is repeated.
async fn send<T: 'static>(
    admin: &AdminClient,
    operation: &Operation<T>,
) -> Option<Result<T, Problem>> {
    let admin = admin.clone();
    let address = admin.addresses().first()?.clone();
    let request = operation.clone();
    let exchange = spawn_blocking(move || admin.send(&address, &request, REQUEST_TIMEOUT));
    // The broker is down, or was killed before it had responded.
    let reply = exchange.await.ok()?.ok()?;
    if reply.status.is_success() {
        return operation.decode(&reply.body).ok().map(Ok);
    }
    let problem = reply.problem()?;
    (problem.retry == Retry::Never).then_some(Err(problem))
}

/// Commits the offset of each partition for a group without members. Returns whether that was acknowledged.
///
/// # Errors
/// If an offset is past the end of its log, which has then lost records that were read.
pub async fn commit(
    admin: &AdminClient,
    group: &str,
    topic: &str,
    offsets: &BTreeMap<i32, i64>,
) -> Result<bool, String> {
    let entries = offsets.iter().map(|(partition, offset)| OffsetEntry {
        partition: partition.cast_unsigned(),
        offset: offset.cast_unsigned(),
        ..OffsetEntry::default()
    });
    let request = CommitRequest {
        topic: Some(topic.to_owned()),
        offsets: entries.collect(),
        ..CommitRequest::default()
    };
    let is_past_end = match send(admin, &operations::commit_offsets(group, &request)).await {
        Some(Ok(response)) if response.failed == 0 => return Ok(true),
        Some(Ok(response)) => {
            let mut errors = response.offsets.iter().flat_map(|result| &result.error);
            errors.any(|error| error.kind == PAST_END)
        }
        Some(Err(problem)) => problem.kind == PAST_END,
        None => false,
    };
    if is_past_end {
        return Err(format!(
            "offsets that were read are past the log end: {offsets:?}"
        ));
    }
    Ok(false)
}

struct QueuedRecord {
    partition: u32,
    key_base64: String,
    value_base64: String,
    outcome: oneshot::Sender<Result<Option<i64>, String>>,
}

/// An idempotent producer that repeats each request until its outcome is known. Its caller bounds the queue.
pub struct HttpProducer {
    queue: Rc<RefCell<VecDeque<QueuedRecord>>>,
}

impl HttpProducer {
    /// Starts a task that waits for `linger` before each request, and ends with the thread.
    pub fn start(admin: &AdminClient, topic: &str, linger: Duration) -> Self {
        let queue = Rc::default();
        let sender = Sender {
            admin: admin.clone(),
            topic: topic.to_owned(),
            queue: Rc::clone(&queue),
            sequences: BTreeMap::new(),
        };
        spawn_local(sender.run(linger));
        Self { queue }
    }

    pub fn enqueue(&self, record: &ProducerRecord<'_>) -> HttpDelivery {
        let (outcome, delivery) = oneshot::channel();
        self.queue.borrow_mut().push_back(QueuedRecord {
            partition: record.partition.unwrap_or_default().cast_unsigned(),
            key_base64: BASE64_STANDARD.encode(record.key.unwrap_or_default()),
            value_base64: BASE64_STANDARD.encode(record.value.unwrap_or_default()),
            outcome,
        });
        delivery
    }
}

struct Sender {
    admin: AdminClient,
    topic: String,
    queue: Rc<RefCell<VecDeque<QueuedRecord>>>,
    /// The next sequence of each partition.
    sequences: BTreeMap<u32, u32>,
}

impl Sender {
    async fn run(mut self, linger: Duration) {
        let request = operations::init_producer(&ProducerRequest::default());
        let producer = loop {
            match send(&self.admin, &request).await {
                Some(result) => break result.map_err(|problem| problem.detail),
                None => sleep(RETRY_DELAY).await,
            }
        };
        loop {
            sleep(linger).await;
            let batch = self.take_batch();
            if batch.is_empty() {
                continue;
            }
            let offsets = match &producer {
                Ok(producer) => self.publish(producer, &batch).await,
                Err(error) => Err(format!("failed to get a producer ID over HTTP: {error}")),
            };
            for (index, record) in batch.into_iter().enumerate() {
                let offsets = offsets.as_ref().map_err(Clone::clone);
                // The receiver is gone if the run has finished.
                let _ = record.outcome.send(offsets.map(|offsets| offsets[index]));
            }
        }
    }

    /// The first records of the queue that have the same partition.
    fn take_batch(&self) -> Vec<QueuedRecord> {
        let mut queue = self.queue.borrow_mut();
        let is_in_batch = |record: &&QueuedRecord| record.partition == queue[0].partition;
        let count = queue.iter().take_while(is_in_batch).count();
        queue.drain(..count).collect()
    }

    /// Returns the offset of each record.
    async fn publish(
        &mut self,
        producer: &ProducerResponse,
        batch: &[QueuedRecord],
    ) -> Result<Vec<Option<i64>>, String> {
        let mut messages = Vec::new();
        for record in batch {
            let sequence = self.sequences.entry(record.partition).or_default();
            messages.push(PublishMessage {
                message_key_base64: record.key_base64.as_str().into(),
                payload_base64: record.value_base64.as_str().into(),
                partition: Some(record.partition),
                sequence: Some(*sequence),
                ..PublishMessage::default()
            });
            *sequence += 1;
        }
        let request = PublishRequest {
            messages,
            producer_id: Some(producer.producer_id),
            producer_epoch: Some(producer.producer_epoch),
        };
        let operation = operations::publish(&self.topic, &request);
        loop {
            match send(&self.admin, &operation).await {
                Some(Ok(response)) if !response.messages.iter().any(is_unresolved) => {
                    if response.failed > 0 || response.messages.len() != batch.len() {
                        return Err(format!("an HTTP publish was rejected: {response:?}"));
                    }
                    let results = response.messages.iter();
                    return Ok(Vec::from_iter(
                        results.map(|result| result.offset.map(u64::cast_signed)),
                    ));
                }
                Some(Err(problem)) => {
                    return Err(format!("an HTTP publish was rejected: {problem:?}"));
                }
                Some(Ok(_)) | None => sleep(RETRY_DELAY).await,
            }
        }
    }
}

fn is_unresolved(result: &PublishResult<'_>) -> bool {
    let error = result.error.as_ref();
    result.status == PublishStatus::Unknown
        || error.is_some_and(|error| error.retry != Retry::Never)
}
