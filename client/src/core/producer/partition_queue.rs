//! The batches of one partition on their way.
//!
//! Invariants:
//! 1. Batches go out in the order of their records, and those in flight stand in the order of their
//!    sequences.
//! 2. While a batch waits to be sent again, no later one is sent for the first time.
//! 3. A batch's sequence is given when it is first sent and stays for all repeats under the same producer
//!    id and epoch.
//! 4. A new epoch begins only when no batch is in a request, so that none is stored under the old epoch after
//!    its records have moved to the new one.
//! 5. Until a batch of an identity was acknowledged here, one is on its way alone. A partition takes a producer that it does not
//!    know at any sequence, so if it refused the first one for a moment and took the second one, they would change places.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use corelog_batch::{
    BatchBuilder, BatchHeader, BatchOptions, BuildError, HEADER_BYTES, HeaderRef, open, record_refs,
};
use corelog_wire::ErrorCode;

use super::SendId;
use super::outcome::{PublishId, Published};
use super::record::{BATCH_BYTES_MAX, PublishRefusal, RecordToPublish};
use super::settings::ProducerSettings;
use crate::core::prepared::stamp_producer;

/// A batch that still takes records.
#[derive(Debug)]
struct OpenBatch {
    builder: BatchBuilder,
    published: Vec<Published>,
    opened_ms: u64,
    deadline_ms: u64,
}

/// Where a batch in flight is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchState {
    /// To be sent, for the first time or again.
    Waiting,
    /// In this request.
    Sent(SendId),
}

/// A batch that takes no more records.
#[derive(Debug)]
pub(super) struct ClosedBatch {
    bytes: Bytes,
    pub published: Vec<Published>,
    deadline_ms: u64,
    /// What it counts for in the producer's buffer.
    pub buffered_bytes: usize,
    pub state: BatchState,
    /// Whether an attempt may have been stored without an answer.
    pub may_be_stored: bool,
    /// Attempts that came to nothing.
    pub attempts: u32,
    pub last_refusal: Option<ErrorCode>,
}

impl ClosedBatch {
    /// Size in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The batch, by reference.
    pub fn share(&self) -> Bytes {
        self.bytes.clone()
    }

    /// Nobody waits for the answer any more: what is in a request may be stored.
    fn give_up(mut self) -> Self {
        self.may_be_stored |= self.state != BatchState::Waiting;
        self
    }
}

/// A producer id and its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProducerIdentity {
    pub id: i64,
    pub epoch: i16,
}

/// What a record is appended under.
#[derive(Clone, Copy, Debug)]
pub(super) struct Appending<'a> {
    pub settings: &'a ProducerSettings,
    pub room_bytes_max: usize,
    /// The header with the message's id, unless the record has one or ids are left out.
    pub id_header: Option<HeaderRef<'a>>,
    pub now_ms: u64,
}

/// What became of an append.
#[derive(Clone, Copy, Debug)]
pub(super) struct Appended {
    /// Bytes added to the buffer.
    pub bytes: usize,
    /// The record is the first of its batch.
    pub began_batch: bool,
}

/// One partition's batches: one open, some closed and never sent, some in flight.
#[derive(Debug)]
pub(super) struct PartitionQueue {
    pub partition: i32,
    open: Option<OpenBatch>,
    ready: VecDeque<ClosedBatch>,
    pub in_flight: VecDeque<ClosedBatch>,
    /// Who the broker thinks publishes here. An epoch of this partition's own lets it start over without a word
    /// to the others.
    identity: Option<ProducerIdentity>,
    /// Something of this identity was acknowledged (invariant 5).
    is_known: bool,
    next_sequence: i32,
    /// The broker expects a sequence that will not come: the rest needs another epoch.
    pub starts_over: bool,
    retry_at_ms: u64,
    /// No deadline here is earlier.
    no_deadline_before_ms: u64,
    /// Size of the last batch, before compression: the next one will probably be like it.
    last_bytes: usize,
    last_records: usize,
}

impl PartitionQueue {
    pub fn new(partition: i32) -> Self {
        Self {
            partition,
            open: None,
            ready: VecDeque::new(),
            in_flight: VecDeque::new(),
            identity: None,
            is_known: false,
            next_sequence: 0,
            starts_over: false,
            retry_at_ms: 0,
            no_deadline_before_ms: u64::MAX,
            last_bytes: 0,
            last_records: 0,
        }
    }

    /// Whether nothing is on its way.
    pub fn is_empty(&self) -> bool {
        self.open.is_none() && self.ready.is_empty() && self.in_flight.is_empty()
    }

    fn has_sent(&self) -> bool {
        let sent = |batch: &ClosedBatch| matches!(batch.state, BatchState::Sent(_));
        self.in_flight.iter().any(sent)
    }

    /// Adds a record; the batch before it is closed if it is full.
    pub fn append(
        &mut self,
        record: &RecordToPublish<'_>,
        published: Published,
        to: &Appending<'_>,
    ) -> Result<Appended, PublishRefusal> {
        let settings = to.settings;
        let timeout_ms = record.timeout_ms.unwrap_or(settings.delivery_timeout_ms);
        let deadline_ms = to.now_ms.saturating_add(timeout_ms);
        if let Some(open) = &mut self.open {
            let later_ms = deadline_ms.checked_sub(open.deadline_ms);
            let near_ms = settings.linger_ms.saturating_add(timeout_ms / 16);
            if later_ms.is_some_and(|later_ms| later_ms <= near_ms) {
                let before = open.builder.bytes();
                match append_to(&mut open.builder, record, to.id_header) {
                    Ok(()) => {
                        open.published.push(published);
                        return Ok(Appended {
                            bytes: open.builder.bytes() - before,
                            began_batch: false,
                        });
                    }
                    // Full, or too far from the first timestamp: either way the next batch takes it.
                    Err(BuildError::Full { .. } | BuildError::Timestamp { .. }) => {}
                    Err(_) => return Err(PublishRefusal::Ended),
                }
            }
        }
        // As much as the last one, and a little more, so that equal ones need no growth.
        let room_bytes = self.last_bytes + self.last_bytes / 8;
        let mut builder =
            BatchBuilder::with_capacity(settings.batch(), room_bytes.min(to.room_bytes_max));
        let mut result = append_to(&mut builder, record, to.id_header);
        if let Err(BuildError::Full { bytes_with, .. }) = result {
            // An oversized record gets a batch that it fills exactly.
            let options = BatchOptions {
                batch_bytes_max: bytes_with.min(BATCH_BYTES_MAX),
                ..settings.batch()
            };
            builder = BatchBuilder::with_capacity(options, bytes_with);
            result = append_to(&mut builder, record, to.id_header);
        }
        result.map_err(|error| match error {
            BuildError::Full {
                bytes_with,
                batch_bytes_max,
            } => PublishRefusal::TooLarge {
                batch_bytes: bytes_with,
                batch_bytes_max,
            },
            BuildError::Timestamp { timestamp_ms } => PublishRefusal::Timestamp { timestamp_ms },
            BuildError::Empty | BuildError::Compress { .. } => PublishRefusal::Ended,
        })?;
        let appended = Appended {
            bytes: builder.bytes(),
            began_batch: true,
        };
        self.close_open();
        let mut all = Vec::with_capacity(self.last_records.max(1));
        all.push(published);
        self.no_deadline_before_ms = self.no_deadline_before_ms.min(deadline_ms);
        self.open = Some(OpenBatch {
            builder,
            published: all,
            opened_ms: to.now_ms,
            deadline_ms,
        });
        Ok(appended)
    }

    /// Whether the open batch has room for a record of this size. One that is too full is closed.
    pub fn keeps_open_for(&mut self, record_bytes: usize, settings: &ProducerSettings) -> bool {
        let Some(open) = &self.open else { return false };
        if open.builder.bytes() + record_bytes <= settings.batch_bytes_max {
            return true;
        }
        self.close_open();
        false
    }

    /// Closes the open batch if it began before this record.
    pub fn flush(&mut self, before: PublishId) {
        let is_before =
            |open: &OpenBatch| open.published.first().is_some_and(|one| one.id < before);
        if self.open.as_ref().is_some_and(is_before) {
            self.close_open();
        }
    }

    /// The oldest record here.
    pub fn first_open(&self) -> Option<PublishId> {
        let closed = self.in_flight.front().or(self.ready.front());
        let published = match closed {
            Some(batch) => &batch.published,
            None => &self.open.as_ref()?.published,
        };
        published.first().map(|first| first.id)
    }

    /// Closes the open batch, if there is one.
    fn close_open(&mut self) {
        let Some(open) = self.open.take() else { return };
        let buffered_bytes = open.builder.bytes();
        self.last_bytes = buffered_bytes;
        self.last_records = open.published.len();
        // The only failure left is a codec without memory; the batch is then refused by its emptiness when
        // it is sent, which names it to the caller.
        let bytes = open
            .builder
            .build()
            .map(BytesMut::freeze)
            .unwrap_or_default();
        self.ready.push_back(ClosedBatch {
            bytes,
            published: open.published,
            deadline_ms: open.deadline_ms,
            buffered_bytes,
            state: BatchState::Waiting,
            may_be_stored: false,
            attempts: 0,
            last_refusal: None,
        });
    }

    /// When something may be sent: `None` if nothing is there or all room in flight is taken.
    pub fn due_ms(&self, settings: &ProducerSettings, in_flight_max: usize) -> Option<u64> {
        let in_flight_max = if self.is_known { in_flight_max } else { 1 };
        if self.starts_over {
            return (!self.has_sent()).then_some(self.retry_at_ms);
        }
        if let Some(waiting) = self.first_waiting() {
            // Earlier ones are in a request: this one may follow them.
            return (waiting < in_flight_max).then_some(self.retry_at_ms);
        }
        if self.in_flight.len() >= in_flight_max {
            return None;
        }
        if !self.ready.is_empty() {
            return Some(0);
        }
        let open = self.open.as_ref()?;
        // Whatever is set, half of its time is left for sending.
        let half_ms = open.deadline_ms.saturating_sub(open.opened_ms) / 2;
        Some(
            open.opened_ms
                .saturating_add(settings.linger_ms.min(half_ms)),
        )
    }

    /// Takes the next batch to send into request `send`, and returns it by reference. [`Self::due_ms`] must
    /// have said that there is one.
    pub fn take_for(&mut self, send: SendId, producer: ProducerIdentity) -> Option<&ClosedBatch> {
        let index = match self.first_waiting() {
            Some(index) => index,
            None => {
                if self.ready.is_empty() {
                    self.close_open();
                }
                let mut batch = self.ready.pop_front()?;
                let identity = self.identity_under(producer);
                let records = i32::try_from(batch.published.len()).unwrap_or(i32::MAX);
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

    /// Who publishes here next. Another producer id takes over only between batches.
    fn identity_under(&mut self, producer: ProducerIdentity) -> ProducerIdentity {
        match self.identity {
            Some(own) if own.id == producer.id || !self.in_flight.is_empty() => own,
            _ => {
                self.next_sequence = 0;
                self.is_known = false;
                *self.identity.insert(producer)
            }
        }
    }

    /// The batch in request `send`.
    pub fn sent_in(&self, send: SendId) -> Option<usize> {
        let sent = BatchState::Sent(send);
        self.in_flight.iter().position(|batch| batch.state == sent)
    }

    /// The broker has acknowledged a batch that is in a request, and so knows who publishes.
    pub fn acknowledged(&mut self) {
        self.is_known = true;
    }

    /// Lets a batch wait until it is sent again.
    pub fn retry(&mut self, index: usize, retry_at_ms: u64) {
        if let Some(batch) = self.in_flight.get_mut(index) {
            batch.state = BatchState::Waiting;
            self.retry_at_ms = self.retry_at_ms.max(retry_at_ms);
        }
    }

    /// Makes two batches of a refused one, which go again in another epoch: what is wrong with one record then refuses fewer
    /// others, and in the end that one alone. `false`: it holds a single record, or may be stored.
    pub fn halve(&mut self, index: usize, options: BatchOptions) -> bool {
        let Some(batch) = self.in_flight.get_mut(index) else {
            return false;
        };
        if batch.may_be_stored || batch.published.len() < 2 {
            return false;
        }
        let Some([first, second]) = halves(&batch.bytes, options) else {
            return false;
        };
        let later = ClosedBatch {
            bytes: second,
            published: batch.published.split_off(batch.published.len() / 2),
            deadline_ms: batch.deadline_ms,
            buffered_bytes: batch.buffered_bytes / 2,
            state: BatchState::Waiting,
            may_be_stored: false,
            attempts: 0,
            last_refusal: batch.last_refusal,
        };
        batch.bytes = first;
        batch.buffered_bytes -= later.buffered_bytes;
        batch.state = BatchState::Waiting;
        self.in_flight.insert(index + 1, later);
        self.starts_over = true;
        true
    }

    /// Begins another epoch once no batch is in a request. Batches that may be stored are handed out, since a
    /// repeat of them would not be recognised; the others go back to the front. `None`: the epochs of this
    /// producer id are used up.
    pub fn start_over(&mut self, producer: ProducerIdentity) -> Option<Vec<ClosedBatch>> {
        if self.has_sent() {
            return Some(Vec::new());
        }
        let next = match self.identity {
            Some(own) if own.epoch < i16::MAX => ProducerIdentity {
                id: own.id,
                epoch: own.epoch + 1,
            },
            Some(own) if own.id == producer.id => return None,
            _ => producer,
        };
        let mut lost = Vec::new();
        for batch in std::mem::take(&mut self.in_flight).into_iter().rev() {
            if batch.may_be_stored {
                lost.push(batch);
            } else {
                self.ready.push_front(batch);
            }
        }
        self.identity = Some(next);
        self.is_known = false;
        self.next_sequence = 0;
        self.starts_over = false;
        lost.reverse();
        Some(lost)
    }

    /// Batches whose time is up.
    pub fn take_expired(&mut self, now_ms: u64) -> Vec<ClosedBatch> {
        if now_ms < self.no_deadline_before_ms {
            return Vec::new();
        }
        let is_expired = |deadline_ms: u64| deadline_ms <= now_ms;
        if let Some(open) = &self.open
            && is_expired(open.deadline_ms)
        {
            self.close_open();
        }
        let mut expired = Vec::new();
        for mut batch in std::mem::take(&mut self.in_flight) {
            if !is_expired(batch.deadline_ms) {
                self.in_flight.push_back(batch);
                continue;
            }
            batch = batch.give_up();
            // Its sequence is missing for certain. If it may be stored, the broker's next answer tells.
            self.starts_over |= !batch.may_be_stored;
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
        self.no_deadline_before_ms = deadlines.chain(open).min().unwrap_or(u64::MAX);
        expired
    }

    /// Everything on its way, in order; nothing is left.
    pub fn take_all(&mut self) -> Vec<ClosedBatch> {
        self.close_open();
        let in_flight = std::mem::take(&mut self.in_flight);
        self.starts_over |= !in_flight.is_empty();
        let all = in_flight.into_iter().chain(std::mem::take(&mut self.ready));
        all.map(ClosedBatch::give_up).collect()
    }

    /// When to look for batches whose time is up.
    pub fn no_deadline_before_ms(&self) -> u64 {
        self.no_deadline_before_ms
    }

    /// Index of the first batch that is to be sent again.
    fn first_waiting(&self) -> Option<usize> {
        let waiting = |batch: &ClosedBatch| batch.state == BatchState::Waiting;
        self.in_flight.iter().position(waiting)
    }
}

fn append_to(
    builder: &mut BatchBuilder,
    record: &RecordToPublish<'_>,
    id_header: Option<HeaderRef<'_>>,
) -> Result<(), BuildError> {
    let headers = record.headers.iter().copied().chain(id_header);
    builder
        .append_with(record.timestamp_ms, record.key, record.value, headers)
        .map(|_| ())
}

/// The records of a batch in two; the first has the smaller half.
fn halves(batch: &Bytes, options: BatchOptions) -> Option<[Bytes; 2]> {
    let header = BatchHeader::parse(batch).ok()?;
    let body = open(batch, options.batch_bytes_max).ok()?;
    let mut records = record_refs(&header, &body);
    let mut build = |records_max| {
        let mut builder = BatchBuilder::new(options);
        for record in records.by_ref().take(records_max) {
            let record = record.ok()?;
            let timestamp_ms = record.timestamp_ms(&header);
            let (key, value) = (record.key, record.value);
            let appended = builder.append_with(timestamp_ms, key, value, record.headers);
            appended.ok()?;
        }
        builder.build().ok().map(BytesMut::freeze)
    };
    let half = usize::try_from(header.record_count / 2).ok()?;
    Some([build(half)?, build(usize::MAX)?])
}

/// The batch with this identity. Copied only when a request still holds it.
fn stamped(batch: Bytes, identity: ProducerIdentity, sequence: i32) -> Bytes {
    let mut bytes = BytesMut::from(batch);
    if bytes.len() >= HEADER_BYTES {
        // Built here, so its header can be read.
        let stamped = stamp_producer(&mut bytes, identity.id, identity.epoch, sequence);
        assert!(stamped.is_ok(), "a batch that was built here can be read");
    }
    bytes.freeze()
}
