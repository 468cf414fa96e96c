//! The tables of a share partition, the open batch of its retry log, and what only the current leader knows.
//!
//! Invariants:
//! 1. The tables can be read, and change only by [`State::write`]. `progress` is a draft, which is logged at the end of each batch.
//! 2. A batch ends only between transitions, so every prefix of the log is a consistent state.

pub mod losses;
pub mod outage;
pub mod shortage;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::{Deref, Range};

use self::losses::Losses;
use self::outage::Outage;
use self::shortage::Shortage;
use crate::disk::DiskLevel;
use crate::mutations::{Rule, holds};
use crate::producer::Voids;
use crate::share::tables::Tables;
use crate::share::tables::entry::{
    Chunk, Entry, KeyHash, Lease, Order, ParkedMessage, Progress, Reason,
};
use crate::share::tables::journal::Journal;
use crate::share::{Message, ShareContext, ShareEffect, ShareSettings, secret_hash};
use crate::time::Monotonic;

/// Most copies are uncompressed, and each group has its own, so they can far exceed the published size. A tenant over its
/// quota of stored bytes therefore receives new messages only while a retry log has less than this.
const OVER_QUOTA_COPY_BYTES_MAX: u64 = 1 << 20;

/// The estimated size of the entry that ends a batch.
const PROGRESS_BYTES: usize = 64;

/// The cost of an entry for one row, in bytes of the work budget.
const ROW_COST: usize = 256;

#[derive(Debug, Default)]
pub struct State {
    tables: Tables,
    pub progress: Progress,
    pub journal: Journal,
    /// Whether [`Self::fits_quota`] has refused a message since the start of the last poll.
    pub awaits_quota: bool,
    /// Whether the latest lease was one of suspects.
    pub has_leased_suspects: bool,
    /// The latest messages that expired at known offsets.
    pub expired: Losses,
    /// The latest messages that failed and could be neither retried nor dead-lettered.
    pub lost_failures: Losses,
    /// [`Tables::stops`] at the latest sweep.
    pub swept_stops: u64,
    /// For each key whose run has expired, the offset of the run's last message.
    pub expired_runs: BTreeMap<KeyHash, u64>,
    pub outage: Outage,
    pub shortage: Shortage,
    /// The work that the current activity may still do, in bytes processed.
    pub budget: usize,
    /// Whether an activity has stopped early, or has left work for another, so that a poll must follow at once.
    pub has_more_work: bool,
    /// Whether a message has expired since the last [`Self::flush`].
    has_new_loss: bool,
}

impl Deref for State {
    type Target = Tables;

    fn deref(&self) -> &Tables {
        &self.tables
    }
}

impl State {
    pub fn new(frontier: u64, order: Order, settings: &ShareSettings) -> Self {
        let progress = Progress {
            frontier,
            order,
            ..Progress::default()
        };
        Self {
            tables: Tables::new(progress.clone(), settings),
            progress,
            ..Self::default()
        }
    }

    /// Applies an entry that an earlier leader has logged.
    pub fn replay(&mut self, log_offset: u64, entry: Entry) {
        if let Entry::Progress(progress) = &entry {
            self.progress = progress.clone();
        }
        self.tables.apply(log_offset, entry);
    }

    /// Logs and applies an entry.
    pub fn write(&mut self, entry: Entry) {
        self.journal.write(entry, &mut self.tables);
    }

    /// Logs the progress at once. A deposed leader cannot commit it, so no response that follows is sent.
    pub fn write_progress(&mut self) {
        self.write(Entry::Progress(self.progress.clone()));
    }

    /// Removes a message from the window.
    pub fn write_removal(&mut self, offset: u64) {
        self.write(Entry::Removed([offset].into_iter().collect()));
    }

    /// Adds messages to the lane of `key`. Their offsets must ascend.
    pub fn write_chunk(&mut self, key: KeyHash, messages: Vec<Message>) {
        let (Some(first), Some(last)) = (messages.first(), messages.last()) else {
            return;
        };
        let offset = first.offset.0;
        let chunk = Chunk {
            log_offset: self.journal.next_offset,
            count: u16::try_from(messages.len()).expect("a chunk has too many messages"),
            bytes: messages.iter().map(Message::bytes).sum::<usize>() as u32,
            last: last.offset.0,
            timestamp_ms: first.timestamp_ms.max(0) as u64,
        };
        for message in messages {
            self.write(Entry::InChunk(message));
        }
        self.write(Entry::Chunk(key, offset, Some(chunk)));
    }

    /// Gives a chunk that fills a batch by itself a compressed batch of its own, so that a read returns nothing else.
    /// Must be called between transitions.
    pub fn begin_chunk(&mut self, messages: &[Message], cx: &mut ShareContext) {
        let bytes = messages.iter().map(Message::bytes).sum();
        self.spend(bytes);
        if bytes >= cx.settings.append_bytes {
            self.flush(cx);
            self.journal.compresses = true;
        }
    }

    pub fn is_batch_full(&self, cx: &ShareContext) -> bool {
        self.journal.batch_bytes() >= cx.settings.append_bytes
    }

    /// Marks a point at which the batch may end.
    pub fn end_transition(&mut self, cx: &mut ShareContext) {
        if self.is_batch_full(cx) {
            self.flush(cx);
        }
    }

    /// Emits the append for all transitions so far.
    pub fn flush(&mut self, cx: &mut ShareContext) {
        if core::mem::take(&mut self.has_new_loss) && self.gaps() == 0 {
            self.progress.passed_loss_at_ms = Some(cx.now.wall.0);
        }
        if self.journal.batch_bytes() > 0 || self.progress != self.logged {
            let batch_bytes = (self.journal.batch_bytes() + PROGRESS_BYTES) as u64;
            self.progress.log_bytes = self.progress.log_bytes.saturating_add(batch_bytes);
            self.write_progress();
            if let Some((batch, bytes)) = self.journal.take_batch(cx.now.wall.0) {
                cx.effects.push(ShareEffect::Append(batch, bytes));
            }
        }
    }

    pub fn begin_poll(&mut self, cx: &mut ShareContext) {
        self.awaits_quota = false;
        // A redrive has its own limit, and its messages were counted as dead letters.
        let copy_bytes = self.live_bytes() - self.parked.redriven_bytes();
        (self.shortage).poll(copy_bytes, &self.tables, &self.progress, cx);
        self.has_more_work = self.tables.maintain(cx.now.wall.0, cx.memory_bytes_max);
    }

    /// Starts an activity. Each has its own budget, so that none can starve another.
    pub fn begin_work(&mut self, cx: &ShareContext) {
        self.budget = cx.settings.work_bytes;
    }

    pub fn has_budget(&self) -> bool {
        self.budget > 0
    }

    pub fn spend(&mut self, bytes: usize) {
        self.budget = self.budget.saturating_sub(bytes);
        self.has_more_work |= self.budget == 0;
    }

    pub fn spend_row(&mut self, content_bytes: usize) {
        self.spend(ROW_COST + content_bytes);
    }

    pub fn restart_leases(&mut self, now: Monotonic) {
        self.tables.restart_leases(now);
    }

    pub fn request_chunk(&mut self, key: KeyHash) {
        self.tables.request_chunk(key);
    }

    pub fn next_chunk_request(&mut self) -> Option<KeyHash> {
        self.tables.lanes.requests.pop()
    }

    /// Identifies the messages that are delivered in order with one of `key`.
    pub fn key_hash(&self, key: Option<&[u8]>, cx: &ShareContext) -> KeyHash {
        self.order_of(|| key.map(|key| secret_hash(key, cx.subscription.secret)))
    }

    /// Like [`Self::key_hash`], given the [`secret_hash`] of the key.
    pub fn order_of(&self, hash: impl FnOnce() -> Option<u64>) -> KeyHash {
        match self.progress.order {
            Order::Partition => KeyHash::PARTITION,
            Order::Key => hash().map_or(KeyHash::UNORDERED, |hash| KeyHash(hash.max(2))),
            Order::Unordered => KeyHash::UNORDERED,
        }
    }

    /// Whether the group has a stricter order than the rows.
    pub fn has_weaker_order(&self, cx: &ShareContext) -> bool {
        self.progress.order < Order::from(cx.policy.contract)
    }

    /// Whether the rows can be looked up by the hash of a message key.
    pub fn is_indexed_by_key(&self) -> bool {
        self.progress.order == Order::Key && !self.progress.is_rekeying
    }

    /// Whether the next parked message is a tombstone that a reset has kept, which is released only if the frontier advances.
    pub fn needs_frontier(&self) -> bool {
        let next = self.parked.rows_from(0).next();
        next.is_some_and(|(first, _)| self.awaits_frontier(first))
    }

    /// Whether a pending message may have become [stopped](Tables::is_stopped) since the latest sweep.
    pub fn has_stopped_messages(&self) -> bool {
        self.stops != self.swept_stops
    }

    /// Whether a message has failed and is to be retried, or may be about to fail.
    pub fn has_failures(&self) -> bool {
        let counts = &self.window.counts;
        self.parked.count(Reason::Retry) + counts.failed + counts.leased > 0
    }

    /// The retries that can be leased although an outage limits the others.
    pub fn exempt_retries(&self, now_ms: u64) -> impl Iterator<Item = (u64, ParkedMessage)> {
        let offsets = self
            .outage
            .exempt
            .iter()
            .rev()
            .take_while(|_| self.outage.is_ongoing());
        offsets.filter_map(move |&offset| {
            let row = self.parked.get(offset)?;
            let is_next = !row.key.is_ordered() || self.head(row.key) == Some(offset);
            let is_due = row.reason == Reason::Retry && row.due_ms <= now_ms;
            (is_due && is_next && self.window.get(offset).is_none()).then_some((offset, row))
        })
    }

    /// Whether the message at `offset` was purged during this lease.
    pub fn is_purged(&self, offset: u64, lease: &Lease) -> bool {
        // Only a redrive delivers a message after its purge.
        offset < self.progress.purged_below
            && (lease.attempt == 1 || Some(lease.id) <= self.progress.purged_after)
    }

    /// Whether the message at `offset`, which has just been read, was canceled. The caller must then drop it.
    pub fn take_canceled(&mut self, offset: u64) -> bool {
        let is_canceled = self.finished.contains(&offset) && holds(Rule::CancellationApplied);
        if is_canceled {
            self.write(Entry::Finished(offset, false));
        }
        is_canceled
    }

    /// The memory that finishing all messages would release.
    pub fn message_memory_bytes(&self) -> usize {
        self.window.memory_bytes()
            + self.parked.memory_bytes()
            + self.lanes.memory_bytes()
            + self.held_keys.memory_bytes
            + self.dead_letters.memory_bytes()
    }

    pub fn memory_bytes(&self) -> usize {
        self.message_memory_bytes() + self.recent.memory_bytes + self.finished.len() * 16
    }

    /// The size of the failed and delayed messages that are stored in the retry log.
    pub fn copy_bytes(&self) -> u64 {
        self.parked.copy_bytes() - self.parked.waiting_bytes() + self.dead_letters.copy_bytes
    }

    /// The size of the other messages that are stored in the retry log.
    pub fn lane_bytes(&self) -> u64 {
        self.lanes.bytes + self.parked.waiting_bytes()
    }

    /// The size of all messages that are stored in the retry log.
    pub fn live_bytes(&self) -> u64 {
        self.copy_bytes() + self.lane_bytes()
    }

    /// Whether a limit forbids taking on new messages.
    pub fn is_full(&self, cx: &ShareContext) -> bool {
        // Of the messages that wait for their key, only those that are leased or next can fail.
        let counts = &self.window.counts;
        let leased = counts
            .parked
            .saturating_sub(counts.repeated + counts.delayed) as usize;
        let waiting_keys = self.lanes.len() + self.parked.waiting_ready() + leased;
        let parked = self.parked.len() - self.parked.count(Reason::Waiting) as usize + waiting_keys;
        let has_full_tables = self.message_memory_bytes() > cx.memory_bytes_max
            || (parked >= cx.settings.parked_max && holds(Rule::ParkedLimit));
        (has_full_tables && !self.needs_frontier())
            || self.dead_letters.len() >= cx.settings.dead_letters_pending_max
            || self.exceeds_quota(cx)
            || self.shortage.stops_reading()
    }

    /// Whether the drive and the tenant's quota allow the first copy of a message of `bytes`.
    pub fn admits_copy(&mut self, bytes: usize, cx: &ShareContext) -> bool {
        !self.shortage.stops_copies(cx) && self.fits_quota(bytes, cx)
    }

    /// Whether the tenant's quota of stored bytes allows copying one message of `bytes` into the retry log.
    pub fn fits_quota(&mut self, bytes: usize, cx: &ShareContext) -> bool {
        let is_too_large = cx.is_over_quota && bytes as u64 > OVER_QUOTA_COPY_BYTES_MAX;
        self.awaits_quota |= is_too_large;
        !is_too_large
    }

    /// Whether the copies in the retry log have reached the size that a tenant over its quota may have.
    pub fn exceeds_quota(&self, cx: &ShareContext) -> bool {
        cx.is_over_quota && self.copy_bytes() >= OVER_QUOTA_COPY_BYTES_MAX
    }

    /// Whether the disk and the tenant's quota of stored bytes allow adding messages to the lanes.
    pub fn admits_chunks(&self, cx: &ShareContext) -> bool {
        let is_short_of_space = cx.is_over_quota || cx.space.level != DiskLevel::Normal;
        !is_short_of_space || self.lane_bytes() < OVER_QUOTA_COPY_BYTES_MAX
    }

    /// The number of messages that the window can still take.
    pub fn window_capacity(&self, cx: &ShareContext) -> u64 {
        let counts = &self.window.counts;
        // Messages that only wait for their key must leave memory for the copies of failed ones.
        let has_queues = counts.queued > counts.ready;
        let is_short_of_memory = self.message_memory_bytes() > cx.memory_bytes_max
            || (has_queues && self.window.memory_bytes() > cx.memory_bytes_max / 2);
        if counts.messages > 0 && is_short_of_memory {
            return 0;
        }
        (cx.settings.window_messages_max as u64).saturating_sub(counts.messages)
    }

    /// The number of gaps at which a key or the partition waits.
    pub fn gaps(&self) -> u64 {
        self.parked.count(Reason::Lost) + u64::from(self.progress.gap.is_some())
    }

    /// Removes a purged message that no worker holds.
    pub fn write_purged(&mut self, offset: u64) {
        self.expire(offset..offset + 1, 1);
        if self.parked.get(offset).is_some() {
            self.write(Entry::Unparked(offset));
        }
        if self.window.get(offset).is_some() {
            self.write_removal(offset);
        }
    }

    /// Counts the `count` messages at these offsets as expired, and remembers them for traces.
    pub fn expire(&mut self, offsets: Range<u64>, count: u64) {
        if count > 0 {
            self.count_expired(count);
            self.expired.add(offsets);
        }
    }

    /// Moves the frontier to `end`, because the source has deleted the offsets before it. Returns the number of lost messages.
    pub fn expire_unread(&mut self, end: u64, voids: &Voids) -> u64 {
        let offsets = self.progress.frontier..end;
        let lost = voids.messages(offsets.clone());
        self.progress.frontier = end;
        self.expire(offsets, lost);
        lost
    }

    pub fn count_expired(&mut self, count: u64) {
        self.has_new_loss |= count > 0;
        let totals = &mut self.progress.totals;
        if holds(Rule::ExpiryCounted) {
            totals.expired = totals.expired.saturating_add(count);
        }
    }
}
