//! The pending batches of one partition.
//!
//! Invariants:
//! 1. Batches are sent in record order, and in-flight batches are ordered by sequence.
//! 2. While a batch awaits a retry, no later batch is sent for the first time.
//! 3. A batch gets its sequence when first sent and keeps it for all retries under the same
//!    producer id and epoch.
//! 4. The epoch is bumped only when no batch awaits a response, so that records moved to the new
//!    epoch cannot also be stored under the old one.
//! 5. Only one batch is in flight until the partition has acknowledged a batch of the current
//!    producer id and epoch. A partition accepts any sequence from an unknown producer, so a
//!    transient rejection of the first batch could otherwise reorder it with the second.
//!    A partition can forget an idle producer, so the acknowledgment must be recent.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use corelog_batch::headers::without_repeats;
use corelog_batch::{
    BatchBuilder, BatchHeader, BatchOptions, BuildError, HeaderRef, decompress, record_refs,
};
use corelog_wire::{ErrorCode, WireString};

use super::SendId;
use super::message_id::own_headers;
use super::outcome::{PendingRecord, PublishId};
use super::record::{BATCH_BYTES_MAX, EnqueueError, ProducerRecord};
use super::settings::ProducerSettings;
use crate::core::prepared_batch::stamp_producer;

/// How long an acknowledgment permits several batches in flight (invariant 5). It is far below the default
/// `producer_horizon_ms`, and its expiry costs one round trip.
const CONFIRMATION_TTL_MS: u64 = 5_000;

/// A batch that still accepts records.
#[derive(Debug)]
struct OpenBatch {
    builder: BatchBuilder,
    entries: Vec<PendingRecord>,
    opened_at_ms: u64,
    deadline_ms: u64,
}

/// The send state of a closed batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchState {
    /// Waiting for the first send or a retry.
    Waiting,
    /// Awaiting the response to this request.
    Sent(SendId),
    /// Rejected because a key has moved. The batch waits for the new slot table.
    Moved,
}

/// An encoded batch that accepts no more records.
#[derive(Debug)]
pub(super) struct ClosedBatch {
    bytes: Bytes,
    pub entries: Vec<PendingRecord>,
    pub deadline_ms: u64,
    /// The delivery timeout of the first record.
    pub timeout_ms: u64,
    /// The bytes charged against the producer's buffer limit.
    pub buffered_bytes: usize,
    pub state: BatchState,
    /// Whether an unconfirmed attempt may have been stored.
    pub may_be_stored: bool,
    /// The number of failed attempts.
    pub attempts: u32,
    pub last_error: Option<(ErrorCode, Option<WireString>)>,
}

impl ClosedBatch {
    /// Size in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the encoded batch without copying it.
    pub fn to_bytes(&self) -> Bytes {
        self.bytes.clone()
    }

    /// Stops waiting for the response. A batch in an outstanding request may have been stored.
    fn abandon(mut self) -> Self {
        self.may_be_stored |= matches!(self.state, BatchState::Sent(_));
        self
    }
}

/// A producer id and its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProducerIdentity {
    pub id: i64,
    pub epoch: i16,
}

/// Parameters of [`PartitionQueue::append`].
#[derive(Clone, Copy, Debug)]
pub(super) struct AppendContext<'a> {
    pub settings: &'a ProducerSettings,
    pub reserve_bytes_max: usize,
    /// The message id header to add. `None` if the record already has one or generation is
    /// disabled.
    pub id_header: Option<HeaderRef<'a>>,
    pub is_transactional: bool,
    pub now_ms: u64,
}

/// The result of [`PartitionQueue::append`].
#[derive(Clone, Copy, Debug)]
pub(super) struct AppendResult {
    /// Bytes added to the buffer.
    pub bytes: usize,
    /// The record is the first of its batch.
    pub is_new_batch: bool,
}

/// The open, ready and in-flight batches of one partition.
#[derive(Debug)]
pub(super) struct PartitionQueue {
    pub partition: i32,
    open: Option<OpenBatch>,
    ready: VecDeque<ClosedBatch>,
    pub in_flight: VecDeque<ClosedBatch>,
    /// The producer id and epoch used for this partition. Epochs are per partition, so a bump does
    /// not affect other partitions.
    identity: Option<ProducerIdentity>,
    /// When a batch of this producer id and epoch was last acknowledged (invariant 5).
    confirmed_at_ms: Option<u64>,
    next_sequence: i32,
    /// The broker expects a sequence that will never be sent, so the remaining batches need a new
    /// epoch.
    pub needs_epoch_bump: bool,
    /// Whether only retries are sent, because the topic is about to switch to a new slot table.
    pub is_held: bool,
    retry_at_ms: u64,
    /// The broker that the former leader named as its successor (KIP-951).
    pub hinted_leader: Option<i32>,
    /// A lower bound on the deadlines of all batches.
    earliest_deadline_ms: u64,
    /// The uncompressed size of the last batch, used to preallocate the next one.
    last_batch_bytes: usize,
    last_batch_records: usize,
}

impl PartitionQueue {
    pub fn new(partition: i32) -> Self {
        Self {
            partition,
            open: None,
            ready: VecDeque::new(),
            in_flight: VecDeque::new(),
            identity: None,
            confirmed_at_ms: None,
            next_sequence: 0,
            needs_epoch_bump: false,
            is_held: false,
            retry_at_ms: 0,
            hinted_leader: None,
            earliest_deadline_ms: u64::MAX,
            last_batch_bytes: 0,
            last_batch_records: 0,
        }
    }

    /// Whether the queue has no pending batches.
    pub fn is_empty(&self) -> bool {
        self.open.is_none() && self.ready.is_empty() && self.in_flight.is_empty()
    }

    /// Whether the queue waits for a new slot table.
    pub fn is_moved(&self) -> bool {
        (self.in_flight.front()).is_some_and(|batch| batch.state == BatchState::Moved)
    }

    /// Whether no pending batch is stored or can still be. The batches after a moved one have a sequence gap.
    pub fn is_resolved(&self) -> bool {
        self.in_flight.is_empty() || (self.is_moved() && !self.is_awaiting_response())
    }

    /// Records that the broker has neither this batch nor, therefore, a later one.
    pub fn on_moved(&mut self, index: usize) {
        if let Some(batch) = self.in_flight.get_mut(index) {
            batch.state = BatchState::Moved;
        }
    }

    fn is_awaiting_response(&self) -> bool {
        let sent = |batch: &ClosedBatch| matches!(batch.state, BatchState::Sent(_));
        self.in_flight.iter().any(sent)
    }

    /// Appends a record. Opens a new batch if the record's size, timestamp or deadline does not fit
    /// the open one.
    pub fn append(
        &mut self,
        record: &ProducerRecord<'_>,
        entry: PendingRecord,
        context: &AppendContext<'_>,
    ) -> Result<AppendResult, EnqueueError> {
        let settings = context.settings;
        let timeout_ms = record.timeout_ms.unwrap_or(settings.delivery_timeout_ms);
        let deadline_ms = context.now_ms.saturating_add(timeout_ms);
        if let Some(open) = &mut self.open {
            let delta_ms = deadline_ms.checked_sub(open.deadline_ms);
            let tolerance_ms = settings.linger_ms.saturating_add(timeout_ms / 16);
            if delta_ms.is_some_and(|delta_ms| delta_ms <= tolerance_ms) {
                let bytes_before = open.builder.bytes();
                match append_to(&mut open.builder, record, context.id_header) {
                    Ok(()) => {
                        open.entries.push(entry);
                        return Ok(AppendResult {
                            bytes: open.builder.bytes() - bytes_before,
                            is_new_batch: false,
                        });
                    }
                    // The batch is full or the timestamp delta is too large, so open a new batch.
                    Err(BuildError::Full { .. } | BuildError::Timestamp { .. }) => {}
                    Err(_) => return Err(EnqueueError::Closed),
                }
            }
        }
        self.confirmed_at_ms
            .take_if(|at_ms| context.now_ms.saturating_sub(*at_ms) >= CONFIRMATION_TTL_MS);
        // Reserve slightly more than the last batch, so that similar batches do not reallocate.
        let reserve_bytes = self.last_batch_bytes + self.last_batch_bytes / 8;
        let options = BatchOptions {
            transactional: context.is_transactional,
            ..settings.batch_options()
        };
        let mut builder =
            BatchBuilder::with_capacity(options, reserve_bytes.min(context.reserve_bytes_max));
        let mut result = append_to(&mut builder, record, context.id_header);
        if let Err(BuildError::Full { bytes_with, .. }) = result {
            // An oversized record gets a batch that it fills exactly.
            let options = BatchOptions {
                batch_bytes_max: bytes_with.min(BATCH_BYTES_MAX),
                ..options
            };
            builder = BatchBuilder::with_capacity(options, bytes_with);
            result = append_to(&mut builder, record, context.id_header);
        }
        result.map_err(|error| match error {
            BuildError::Full {
                bytes_with,
                batch_bytes_max,
            } => EnqueueError::TooLarge {
                batch_bytes: bytes_with,
                batch_bytes_max,
            },
            BuildError::Timestamp { timestamp_ms } => {
                EnqueueError::InvalidTimestamp { timestamp_ms }
            }
            BuildError::Empty | BuildError::Compress { .. } => EnqueueError::Closed,
        })?;
        let appended = AppendResult {
            bytes: builder.bytes(),
            is_new_batch: true,
        };
        self.close_batch();
        let mut entries = Vec::with_capacity(self.last_batch_records.max(1));
        entries.push(entry);
        self.earliest_deadline_ms = self.earliest_deadline_ms.min(deadline_ms);
        self.open = Some(OpenBatch {
            builder,
            entries,
            opened_at_ms: context.now_ms,
            deadline_ms,
        });
        Ok(appended)
    }

    /// Returns whether a record of this size fits in the open batch, and closes the batch if not.
    pub fn fits_or_close(&mut self, record_bytes: usize, settings: &ProducerSettings) -> bool {
        let Some(open) = &self.open else { return false };
        if open.builder.bytes() + record_bytes <= settings.batch_bytes_max {
            return true;
        }
        self.close_batch();
        false
    }

    /// Closes the open batch if its first record precedes `before`.
    pub fn flush(&mut self, before: PublishId) {
        let is_before =
            |open: &OpenBatch| open.entries.first().is_some_and(|entry| entry.id < before);
        if self.open.as_ref().is_some_and(is_before) {
            self.close_batch();
        }
    }

    /// The bytes with which the queue counts toward the producer's limit.
    pub fn buffered_bytes(&self) -> usize {
        let closed = self.ready.iter().chain(&self.in_flight);
        let closed_bytes: usize = closed.map(|batch| batch.buffered_bytes).sum();
        closed_bytes + self.open.as_ref().map_or(0, |open| open.builder.bytes())
    }

    /// The id of the oldest record in the queue.
    pub fn oldest_pending(&self) -> Option<PublishId> {
        let closed = self.in_flight.front().or(self.ready.front());
        let entries = match closed {
            Some(batch) => &batch.entries,
            None => &self.open.as_ref()?.entries,
        };
        entries.first().map(|first| first.id)
    }

    /// Closes the open batch, if there is one.
    fn close_batch(&mut self) {
        let Some(open) = self.open.take() else { return };
        let buffered_bytes = open.builder.bytes();
        self.last_batch_bytes = buffered_bytes;
        self.last_batch_records = open.entries.len();
        let Ok(bytes) = open.builder.build_or_uncompressed().map(BytesMut::freeze) else {
            unreachable!("an open batch has at least one record and is within the size limit")
        };
        self.ready.push_back(ClosedBatch {
            bytes,
            entries: open.entries,
            deadline_ms: open.deadline_ms,
            timeout_ms: open.deadline_ms - open.opened_at_ms,
            buffered_bytes,
            state: BatchState::Waiting,
            may_be_stored: false,
            attempts: 0,
            last_error: None,
        });
    }

    /// The time at which the next batch can be sent. `None` if there is none or the in-flight limit
    /// is reached.
    pub fn due_ms(&self, settings: &ProducerSettings, in_flight_max: usize) -> Option<u64> {
        let in_flight_max = if self.confirmed_at_ms.is_some() {
            in_flight_max
        } else {
            1
        };
        if self.is_moved() {
            return None;
        }
        if self.needs_epoch_bump {
            return (!self.is_awaiting_response() && !self.is_held).then_some(self.retry_at_ms);
        }
        if let Some(waiting) = self.first_waiting() {
            // All earlier batches have been sent, so this one can follow.
            return (waiting < in_flight_max).then_some(self.retry_at_ms);
        }
        if self.in_flight.len() >= in_flight_max || self.is_held {
            return None;
        }
        if !self.ready.is_empty() {
            return Some(0);
        }
        let open = self.open.as_ref()?;
        // Cap the linger time to leave half of the delivery timeout for sending.
        let half_ms = open.deadline_ms.saturating_sub(open.opened_at_ms) / 2;
        Some(
            open.opened_at_ms
                .saturating_add(settings.linger_ms.min(half_ms)),
        )
    }

    /// Returns the next batch and marks it as sent in request `send`. Call only when
    /// [`Self::due_ms`] reports a due batch.
    pub fn next_batch(&mut self, send: SendId, producer: ProducerIdentity) -> Option<&ClosedBatch> {
        let index = match self.first_waiting() {
            Some(index) => index,
            None => {
                if self.ready.is_empty() {
                    self.close_batch();
                }
                let mut batch = self.ready.pop_front()?;
                let identity = self.select_identity(producer);
                let records = i32::try_from(batch.entries.len()).unwrap_or(i32::MAX);
                batch.bytes = stamped(batch.bytes, identity, self.next_sequence);
                self.next_sequence = self.next_sequence.wrapping_add(records) & i32::MAX;
                self.in_flight.push_back(batch);
                self.in_flight.len() - 1
            }
        };
        let batch = self.in_flight.get_mut(index)?;
        batch.state = BatchState::Sent(send);
        Some(batch)
    }

    /// Returns the identity for the next batch. A new producer id takes effect only when no batch
    /// is in flight.
    fn select_identity(&mut self, producer: ProducerIdentity) -> ProducerIdentity {
        match self.identity {
            Some(current) if current.id == producer.id || !self.in_flight.is_empty() => current,
            _ => {
                self.next_sequence = 0;
                self.confirmed_at_ms = None;
                *self.identity.insert(producer)
            }
        }
    }

    /// Makes the next batch of an empty queue use the producer's current epoch, with sequence 0.
    #[cfg(any(feature = "monoio", feature = "tokio"))]
    pub fn forget_producer(&mut self) {
        self.identity = None;
        self.needs_epoch_bump = false;
    }

    /// The index of the in-flight batch that was sent in request `send`.
    pub fn index_of_request(&self, send: SendId) -> Option<usize> {
        let sent = BatchState::Sent(send);
        self.in_flight.iter().position(|batch| batch.state == sent)
    }

    /// Records that the broker has accepted the current producer id and epoch.
    pub fn on_acknowledged(&mut self, now_ms: u64) {
        self.confirmed_at_ms = Some(now_ms);
    }

    /// Schedules a retry of an in-flight batch.
    pub fn retry(&mut self, index: usize, retry_at_ms: u64) {
        if let Some(batch) = self.in_flight.get_mut(index) {
            batch.state = BatchState::Waiting;
            self.retry_at_ms = self.retry_at_ms.max(retry_at_ms);
        }
    }

    /// Splits a rejected batch into halves, which are resent in a new epoch. Repeated splitting
    /// isolates an invalid record. Returns `false` if the batch has only one record or may have
    /// been stored.
    pub fn split_batch(&mut self, index: usize, options: BatchOptions) -> bool {
        let Some(batch) = self.in_flight.get_mut(index) else {
            return false;
        };
        if batch.may_be_stored || batch.entries.len() < 2 {
            return false;
        }
        let Some([first, second]) = split_records(&batch.bytes, options) else {
            return false;
        };
        let second_half = ClosedBatch {
            bytes: second,
            entries: batch.entries.split_off(batch.entries.len() / 2),
            deadline_ms: batch.deadline_ms,
            timeout_ms: batch.timeout_ms,
            buffered_bytes: batch.buffered_bytes / 2,
            state: BatchState::Waiting,
            may_be_stored: false,
            attempts: 0,
            last_error: batch.last_error.clone(),
        };
        batch.bytes = first;
        batch.buffered_bytes -= second_half.buffered_bytes;
        batch.state = BatchState::Waiting;
        self.in_flight.insert(index + 1, second_half);
        self.needs_epoch_bump = true;
        true
    }

    /// Bumps the epoch once no batch awaits a response. Returns the batches that may have been
    /// stored, because the broker could not deduplicate them in the new epoch. The others are
    /// requeued at the front. Returns `None` if the epochs of this producer id are exhausted.
    pub fn bump_epoch(&mut self, producer: ProducerIdentity) -> Option<Vec<ClosedBatch>> {
        if self.is_awaiting_response() {
            return Some(Vec::new());
        }
        let next = match self.identity {
            Some(current) if current.epoch < i16::MAX => ProducerIdentity {
                id: current.id,
                epoch: current.epoch + 1,
            },
            Some(current) if current.id == producer.id => return None,
            _ => producer,
        };
        let mut unconfirmed = Vec::new();
        for mut batch in std::mem::take(&mut self.in_flight).into_iter().rev() {
            if batch.may_be_stored {
                unconfirmed.push(batch);
            } else {
                batch.state = BatchState::Waiting;
                self.ready.push_front(batch);
            }
        }
        self.identity = Some(next);
        self.confirmed_at_ms = None;
        self.next_sequence = 0;
        self.needs_epoch_bump = false;
        unconfirmed.reverse();
        Some(unconfirmed)
    }

    /// Removes and returns the batches that are past their deadline.
    pub fn take_expired(&mut self, now_ms: u64) -> Vec<ClosedBatch> {
        if now_ms < self.earliest_deadline_ms {
            return Vec::new();
        }
        let is_expired = |deadline_ms: u64| deadline_ms <= now_ms;
        if let Some(open) = &self.open
            && is_expired(open.deadline_ms)
        {
            self.close_batch();
        }
        let mut expired = Vec::new();
        for mut batch in std::mem::take(&mut self.in_flight) {
            if !is_expired(batch.deadline_ms) {
                self.in_flight.push_back(batch);
                continue;
            }
            batch = batch.abandon();
            // A batch that was not stored leaves a sequence gap. If the outcome is unknown, the
            // next response reveals any gap.
            self.needs_epoch_bump |= !batch.may_be_stored;
            expired.push(batch);
        }
        for batch in std::mem::take(&mut self.ready) {
            if is_expired(batch.deadline_ms) {
                expired.push(batch);
            } else {
                self.ready.push_back(batch);
            }
        }
        let closed = self.in_flight.iter().chain(&self.ready);
        let deadlines = closed.map(|batch| batch.deadline_ms);
        let open = self.open.as_ref().map(|open| open.deadline_ms);
        self.earliest_deadline_ms = deadlines.chain(open).min().unwrap_or(u64::MAX);
        expired
    }

    /// Removes and returns all batches in order.
    pub fn take_all(&mut self) -> Vec<ClosedBatch> {
        self.close_batch();
        let in_flight = std::mem::take(&mut self.in_flight);
        self.needs_epoch_bump |= !in_flight.is_empty();
        let batches = in_flight.into_iter().chain(std::mem::take(&mut self.ready));
        batches.map(ClosedBatch::abandon).collect()
    }

    /// The time of the next expiration check.
    pub fn earliest_deadline_ms(&self) -> u64 {
        self.earliest_deadline_ms
    }

    /// Ends the backoff once the metadata confirms a hint, because the new leader has not rejected anything.
    pub fn confirm_hint(&mut self, leader: impl FnOnce(i32) -> Option<i32>) {
        if self.hinted_leader.is_some() && self.hinted_leader == leader(self.partition) {
            self.hinted_leader = None;
            self.retry_at_ms = 0;
        }
    }

    /// The index of the first batch that awaits a retry.
    fn first_waiting(&self) -> Option<usize> {
        let waiting = |batch: &ClosedBatch| batch.state == BatchState::Waiting;
        self.in_flight.iter().position(waiting)
    }
}

fn append_to(
    builder: &mut BatchBuilder,
    record: &ProducerRecord<'_>,
    id_header: Option<HeaderRef<'_>>,
) -> Result<(), BuildError> {
    let delays = record.delay_headers();
    let delays = Vec::from_iter(delays.map(|(name, ms)| (name, ms.to_string())));
    let delays = delays.iter().map(|(name, text)| HeaderRef {
        key: name.as_bytes(),
        value: Some(text.as_bytes()),
    });
    let headers = own_headers(record.headers).chain(delays).chain(id_header);
    // A forwarded record may have these headers already, and a broker rejects a repeated one.
    let headers = without_repeats(headers);
    builder
        .append_with(record.timestamp_ms, record.key, record.value, headers)
        .map(|_| ())
}

/// Re-encodes a batch as two halves. With an odd record count, the first is smaller.
fn split_records(batch: &Bytes, options: BatchOptions) -> Option<[Bytes; 2]> {
    let header = BatchHeader::parse(batch).ok()?;
    let body = decompress(batch, options.batch_bytes_max).ok()?;
    let mut records = record_refs(&header, &body);
    let mut build = |records_max| {
        let mut builder = BatchBuilder::new(options);
        for record in records.by_ref().take(records_max) {
            let record = record.ok()?;
            let timestamp_ms = record.timestamp_ms(&header);
            let key = record.key;
            let value = record.value;
            let appended = builder.append_with(timestamp_ms, key, value, record.headers);
            appended.ok()?;
        }
        builder.build_or_uncompressed().ok().map(BytesMut::freeze)
    };
    let half = usize::try_from(header.record_count / 2).ok()?;
    Some([build(half)?, build(usize::MAX)?])
}

/// Sets the producer id, epoch and sequence. Copies the batch only if a request still references
/// it.
fn stamped(batch: Bytes, identity: ProducerIdentity, sequence: i32) -> Bytes {
    let mut bytes = BytesMut::from(batch);
    let stamped = stamp_producer(&mut bytes, identity.id, identity.epoch, sequence);
    assert!(
        stamped.is_ok(),
        "locally built batch must have a valid header"
    );
    bytes.freeze()
}
