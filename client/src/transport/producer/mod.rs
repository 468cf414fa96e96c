//! The async producer: cloneable handles and one background driver.
//!
//! [`Producer::enqueue`] appends a record to its partition's open batch, under a lock on
//! multi-threaded runtimes. The driver (`driver.rs`) sends due batches over one connection per
//! leader (`leaders.rs`), concurrently fetches the producer id and metadata (`lookups.rs`), and
//! completes each [`Delivery`] (`state.rs`).

mod delivery;
mod driver;
mod key_order;
mod large;
mod leaders;
mod lookups;
mod state;
mod transaction;

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;

use corelog_wire::ErrorCode;

pub use self::delivery::Delivery;
pub use self::driver::ProducerDriver;
use self::state::{Shared, State};
pub use self::transaction::{
    Transaction, TransactionError, TransactionSettings, TransactionalProducer,
};
use super::client::Client;
use super::payloads::Payloads;
use super::runtime::{Runtime, timeout_at};
use crate::core::{
    EnqueueError, ProducerRecord, ProducerSettings, PublishError, PublishFailure, Receipt,
};

/// Publishes records. Clones are handles to the same producer and can be used from different tasks.
///
/// Records with the same key are stored in enqueue order, regardless of the task. After the last
/// handle is dropped, pending records are sent only while the runtime keeps running, so call
/// [`Producer::flush`] before exiting.
///
/// ```no_run
/// use corelog_client::core::{ProducerSettings, ProducerRecord};
/// use corelog_client::tokio::{Client, Producer};
/// use corelog_client::transport::ClientSettings;
///
/// # async fn example() -> Result<(), corelog_client::transport::ClientError> {
/// let client = Client::connect("127.0.0.1:9092", ClientSettings::default()).await?;
/// let producer = Producer::start(client, ProducerSettings::default());
/// let order = ProducerRecord {
///     key: Some(b"customer-7"),
///     value: Some(b"one tea"),
///     ..ProducerRecord::to("orders")
/// };
/// let receipt = producer.publish(&order).await?;
/// println!("partition {}, offset {:?}", receipt.partition, receipt.offset);
/// # Ok(())
/// # }
/// ```
pub struct Producer<R: Runtime> {
    shared: Arc<Shared<R>>,
    payloads: Payloads<R>,
}

impl<R: Runtime> Producer<R> {
    /// Starts a producer and spawns its driver on the current runtime.
    ///
    /// # Panics
    /// If called outside the runtime.
    pub fn start(client: Client<R>, settings: ProducerSettings) -> Self {
        let shared = Shared::new(&client, settings);
        Self::spawn(client, shared)
    }

    fn spawn(client: Client<R>, shared: Shared<R>) -> Self {
        let shared = Arc::new(shared);
        let payloads = client.payloads();
        R::spawn_driver(ProducerDriver::new(client, shared.clone()));
        Self { shared, payloads }
    }

    /// Publishes a record and waits until it is stored with the topic's durability.
    ///
    /// A task that awaits each record sends one batch at a time. For higher throughput, publish
    /// from many tasks, or call [`Producer::enqueue`] and await the deliveries later.
    ///
    /// # Errors
    /// [`PublishError::Failed`] if the record was not stored, or [`PublishError::Unknown`] if it
    /// may have been.
    pub async fn publish(&self, record: &ProducerRecord<'_>) -> Result<Receipt, PublishError> {
        self.enqueue(record).await?.await
    }

    /// Enqueues a record, waiting for buffer space and topic metadata if necessary. The returned
    /// [`Delivery`] resolves to the outcome.
    ///
    /// A value above [`ProducerSettings::inline_bytes_max`] or the topic's `corelog.inline.max.bytes`, of up to
    /// 100 MiB, is first uploaded to the cluster's object store. The upload is retried for the delivery timeout, which then starts again.
    /// Concurrent calls for the same key wait for the upload, so they keep their order.
    ///
    /// # Errors
    /// [`PublishError::Failed`] if the record is rejected or times out before it can be enqueued.
    pub async fn enqueue(&self, record: &ProducerRecord<'_>) -> Result<Delivery<R>, PublishError> {
        let size = record.value.map_or(0, <[u8]>::len) as u64;
        let fits_batch = size <= crate::core::BATCH_BYTES_MAX as u64;
        let is_inline = fits_batch && self.is_inline(record.topic, size) == Ok(true);
        let place = if is_inline && self.shared.key_queues.is_empty() {
            None
        } else {
            self.shared.key_queues.join(record, is_inline)
        };
        if is_inline && place.is_none() {
            return self.enqueue_inline(record).await;
        }
        // The box keeps the future of an inline record small.
        Box::pin(self.enqueue_in_turn(record, place)).await
    }

    async fn enqueue_inline(
        &self,
        record: &ProducerRecord<'_>,
    ) -> Result<Delivery<R>, PublishError> {
        match self.try_enqueue(record) {
            Err(
                EnqueueError::BufferFull { .. }
                | EnqueueError::UnknownTopic
                | EnqueueError::UnknownPartition { .. },
            ) => {}
            result => return result.map_err(PublishError::from),
        }
        let clock = self.shared.clock;
        let deadline_ms = clock.now_ms().saturating_add(self.timeout_ms(record));
        let result = self.enqueue_with_retry(record, deadline_ms);
        timeout_at::<R, _>(clock.instant(deadline_ms), result)
            .await
            .unwrap_or_else(|| Err(self.timed_out(record)))
    }

    fn timeout_ms(&self, record: &ProducerRecord<'_>) -> u64 {
        record.timeout_ms.unwrap_or(self.shared.delivery_timeout_ms)
    }

    fn timed_out(&self, record: &ProducerRecord<'_>) -> PublishError {
        PublishError::Failed(PublishFailure::TimedOut {
            topic: record.topic.into(),
            partition: record.partition,
            timeout_ms: self.timeout_ms(record),
            last_error: None,
            message: None,
        })
    }

    /// Enqueues a record without waiting. The value is always inline, and the record can overtake
    /// one that is still being uploaded.
    ///
    /// # Errors
    /// [`EnqueueError::BufferFull`] if the buffer is full. [`EnqueueError::UnknownTopic`] also
    /// starts a metadata lookup, so a later call may succeed.
    pub fn try_enqueue(&self, record: &ProducerRecord<'_>) -> Result<Delivery<R>, EnqueueError> {
        let slot = self.shared.enqueue(record)?;
        Ok(Delivery::new(self.shared.clone(), slot))
    }

    /// Sends lingering batches and waits until all previously enqueued records have completed. Each
    /// record's [`Delivery`] reports its outcome.
    pub async fn flush(&self) {
        let flushed = self.shared.flush();
        self.wait_until(|shared| shared.is_complete_before(flushed))
            .await;
    }

    /// The size of all pending records, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.shared.with(|state| state.core.buffered_bytes())
    }

    /// How often brokers have answered a batch with each error code, including attempts that were
    /// retried. The brokers count the same errors in `corelog_produce_errors_total`.
    pub fn error_counts(&self) -> BTreeMap<ErrorCode, u64> {
        self.shared.with(|state| state.core.error_counts().clone())
    }

    /// How often a batch may have reached a broker without a response arriving. The producer sends
    /// such a batch again, and the broker discards it if it is a duplicate.
    pub fn lost_responses(&self) -> u64 {
        self.shared.with(|state| state.core.lost_responses())
    }

    async fn enqueue_with_retry(
        &self,
        record: &ProducerRecord<'_>,
        deadline_ms: u64,
    ) -> Result<Delivery<R>, PublishError> {
        let mut has_refreshed = false;
        loop {
            let remaining_ms = deadline_ms.saturating_sub(self.shared.clock.now_ms());
            let attempt = ProducerRecord {
                timeout_ms: Some(remaining_ms),
                ..*record
            };
            match self.try_enqueue(&attempt) {
                Err(EnqueueError::BufferFull { .. }) => {
                    self.shared.space_available.notified().await
                }
                Err(EnqueueError::UnknownTopic) => self.look_up(record.topic).await?,
                // The partition may have been added since the last refresh.
                Err(EnqueueError::UnknownPartition { .. }) if !has_refreshed => {
                    self.look_up(record.topic).await?;
                    has_refreshed = true;
                }
                result => {
                    // Pass the notification on, because there may be space for the next waiter too.
                    self.shared.space_available.notify_one();
                    return result.map_err(PublishError::from);
                }
            }
        }
    }

    async fn look_up(&self, topic: &str) -> Result<(), PublishError> {
        let lookup = self.shared.look_up(topic);
        self.wait_until(|shared| shared.with(|state| !state.is_looking_up(topic, lookup)))
            .await;
        let is_known = |state: &mut State| state.core.has_topic(topic) || state.is_closed;
        if self.shared.with(is_known) {
            return Ok(());
        }
        let denial = self.shared.with(|state| state.denial(topic));
        Err(denial.map_or(EnqueueError::UnknownTopic.into(), PublishError::Failed))
    }

    /// Waits until `condition` holds, checking it whenever the driver makes progress.
    async fn wait_until(&self, condition: impl Fn(&Shared<R>) -> bool) {
        loop {
            let mut notified = pin!(self.shared.progress.notified());
            // Register before checking, to avoid a lost wakeup.
            notified.as_mut().enable();
            if condition(&self.shared) {
                return;
            }
            notified.await;
        }
    }
}

impl<R: Runtime> Clone for Producer<R> {
    fn clone(&self) -> Self {
        self.shared.with(|state| state.handles += 1);
        Self {
            shared: self.shared.clone(),
            payloads: self.payloads.clone(),
        }
    }
}

impl<R: Runtime> Drop for Producer<R> {
    fn drop(&mut self) {
        self.shared.release_handle();
    }
}

impl<R: Runtime> fmt::Debug for Producer<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("buffered_bytes", &self.buffered_bytes())
            .finish_non_exhaustive()
    }
}
