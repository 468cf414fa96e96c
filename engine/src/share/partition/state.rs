//! The durable tables of a share partition.
//!
//! Invariants:
//! 1. Rows change only in [`State::apply`], both on the leader and in a replay. `progress` is changed
//!    directly, and logged at the end of each batch.
//! 2. A batch ends only between transitions, so every prefix of the log is a consistent state.
//! 3. An unfinished message below the frontier is in the window, parked, or in the lane of its key.
//! 4. An ordered message is ready only if it is the oldest unfinished message of its key, no
//!    message of that key is outstanding, and the key is not held.
//! 5. A tombstone that a reset has kept is ready only after the frontier has passed it again.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use super::dead_letters::DeadLetters;
use super::entry::{Chunk, CopyRef, Entry, KeyHash, Order, ParkedMessage, Progress, Reason};
use super::held_keys::HeldKeys;
use super::journal::Journal;
use super::lanes::Lanes;
use super::losses::Losses;
use super::outage::Outage;
use super::parked::Parked;
use super::recent::RecentSettlements;
use super::window::Window;
use crate::invariants::Checker;
use crate::mutations::{Rule, holds};
use crate::producer::Voids;
use crate::share::{Message, ShareContext, ShareEffect, ShareSettings};

/// Most copies are uncompressed, and each group has its own, so they can far exceed the published size. A tenant over its
/// quota of stored bytes therefore receives new messages only while a retry log has less than this.
const OVER_QUOTA_COPY_BYTES_MAX: u64 = 1 << 20;

/// The estimated size of the entry that ends a batch.
const PROGRESS_BYTES: usize = 64;

/// The next row that a purge examines.
#[derive(Clone, Copy, Debug)]
pub(super) enum PurgeCursor {
    Window(u64),
    Parked(u64),
    Lanes(KeyHash, u64),
}

impl Default for PurgeCursor {
    fn default() -> Self {
        Self::Window(0)
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub progress: Progress,
    pub window: Window,
    pub parked: Parked,
    pub lanes: Lanes,
    pub held_keys: HeldKeys,
    pub recent: RecentSettlements,
    pub dead_letters: DeadLetters,
    /// The offsets that are finished ahead of their turn: those that a consumer group has dead-lettered, or the canceled
    /// messages of a share group that are unread or in a chunk.
    pub finished: BTreeSet<u64>,
    pub journal: Journal,
    /// Whether [`Self::admits_copy`] has refused a message since the start of the last poll. It is not logged.
    pub awaits_quota: bool,
    /// Whether the latest lease was one of suspects. It is not logged.
    pub has_leased_suspects: bool,
    /// The latest messages that expired at known offsets. They are not logged.
    pub expired: Losses,
    /// Whether a pending message may have become [stopped](Self::is_stopped) since the latest sweep. It is not logged.
    pub has_stopped_messages: bool,
    /// For each key whose run has expired, the offset of the run's last message. They are not logged.
    pub expired_runs: BTreeMap<KeyHash, u64>,
    /// It is not logged.
    pub outage: Outage,
    /// It is not logged, so a new leader starts again.
    pub purge_cursor: PurgeCursor,
    /// The lowest log offset that the latest complete snapshot needs.
    pub retained_from: u64,
    /// The same for the snapshot in progress.
    snapshot_floor: Option<u64>,
    logged_progress: Progress,
    /// Whether a message has expired since the last [`Self::flush`].
    has_new_loss: bool,
    settlements_max: usize,
}

impl State {
    pub fn new(frontier: u64, order: Order, settings: &ShareSettings) -> Self {
        let progress = Progress {
            frontier,
            order,
            ..Progress::default()
        };
        Self {
            logged_progress: progress.clone(),
            progress,
            settlements_max: settings.recent_settlements_max,
            lanes: Lanes::new(settings.small_chunk_bytes()),
            ..Self::default()
        }
    }

    /// The memory that finishing all messages would release.
    pub fn message_memory_bytes(&self) -> usize {
        self.window.memory_bytes()
            + self.parked.memory_bytes()
            + self.lanes.memory_bytes()
            + self.held_keys.memory_bytes()
            + self.dead_letters.memory_bytes()
    }

    pub fn memory_bytes(&self) -> usize {
        self.message_memory_bytes() + self.recent.memory_bytes() + self.finished.len() * 16
    }

    /// The size of the failed and delayed messages that are stored in the retry log.
    pub fn copy_bytes(&self) -> u64 {
        self.parked.copy_bytes() - self.parked.waiting_bytes() + self.dead_letters.copy_bytes()
    }

    /// The size of the other messages that are stored in the retry log.
    pub fn lane_bytes(&self) -> u64 {
        self.lanes.bytes() + self.parked.waiting_bytes()
    }

    /// The size of all messages that are stored in the retry log.
    pub fn live_bytes(&self) -> u64 {
        self.copy_bytes() + self.lane_bytes()
    }

    /// The lowest key above `after` that has an unfinished message.
    pub fn next_key(&self, after: KeyHash) -> Option<KeyHash> {
        let keys = [
            self.window.next_key(after),
            self.parked.next_key(after),
            self.lanes.next_key(after),
        ];
        keys.into_iter().flatten().min()
    }

    /// The offset of the oldest unfinished message of an ordered key.
    pub fn oldest_of(&self, key: KeyHash) -> Option<u64> {
        let offsets = [
            self.window.outstanding(key),
            self.window.queue(key).next(),
            self.parked.first_of(key),
            self.lanes.get(key).map(|lane| lane.first),
        ];
        offsets.into_iter().flatten().min()
    }

    /// Whether `key` has an unfinished message after `offset` that is not leased.
    pub fn has_successor(&self, key: KeyHash, offset: u64) -> bool {
        self.window.queue_after(key, offset).next().is_some()
            || self.parked.successors(key, offset).next().is_some()
            || self.lanes.get(key).is_some_and(|lane| lane.last > offset)
    }

    /// The offset from which the messages of `key` wait for more than their turn: for a failed, delayed or lost message, or
    /// for an earlier partition.
    fn stopped_from(&self, key: KeyHash) -> Option<u64> {
        let blocker = self.parked.first_of(key).filter(|first| {
            let parked = self.parked.get(*first);
            parked.is_some_and(|parked| parked.reason != Reason::Waiting)
        });
        let held = self.held_keys.get(key).map(|held| held.offset.0);
        blocker.map(|first| first + 1).into_iter().chain(held).min()
    }

    /// Whether the message of `key` at `offset` waits for more than its turn.
    pub fn is_stopped(&self, key: KeyHash, offset: u64) -> bool {
        self.stopped_from(key).is_some_and(|from| from <= offset)
    }

    /// Whether the message at `offset` is a tombstone that must wait (invariant 5).
    pub fn awaits_frontier(&self, offset: u64) -> bool {
        offset >= self.logged_progress.frontier && self.parked.is_tombstone(offset)
    }

    /// Whether the next parked message is a tombstone that a reset has kept, which is released only if the frontier advances.
    pub fn needs_frontier(&self) -> bool {
        let next = self.parked.next(0);
        next.is_some_and(|(first, _)| self.awaits_frontier(first))
    }

    /// Whether the topic has a stricter order than the rows.
    pub fn has_weaker_order(&self, cx: &ShareContext) -> bool {
        self.progress.order < Order::from(cx.policy.contract)
    }

    /// Whether the rows can be looked up by the hash of a message key.
    pub fn is_indexed_by_key(&self) -> bool {
        self.progress.order == Order::Key && !self.progress.is_rekeying
    }

    /// Whether a message has failed and is to be retried, or may be about to fail.
    pub fn has_failures(&self) -> bool {
        let counts = self.window.counts();
        self.parked.count(Reason::Retry) + counts.failed + counts.leased > 0
    }

    /// Whether a limit forbids taking on new messages.
    pub fn is_full(&self, cx: &ShareContext) -> bool {
        // Of the messages that wait for their key, only those that are leased or next can fail.
        let counts = self.window.counts();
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
    }

    /// Whether the tenant's quota of stored bytes allows copying one message of `bytes` into the retry log.
    pub fn admits_copy(&mut self, bytes: usize, cx: &ShareContext) -> bool {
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
        let is_short_of_space = cx.is_over_quota || cx.is_disk_low;
        !is_short_of_space || self.lane_bytes() < OVER_QUOTA_COPY_BYTES_MAX
    }

    /// Gives a chunk of `bytes` that fills a batch by itself a compressed batch of its own, so that a read returns nothing else.
    /// Must be called between transitions.
    pub fn begin_chunk(&mut self, bytes: usize, cx: &mut ShareContext) {
        if bytes >= cx.settings.append_bytes {
            self.flush(cx);
            self.journal.compresses = true;
        }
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

    /// Queues `key` for the opening of its next chunk, unless that must wait for more than its turn.
    pub fn request_chunk(&mut self, key: KeyHash) {
        match self.lanes.get(key) {
            Some(lane) if self.is_stopped(key, lane.first) => self.lanes.requests.remove(key),
            Some(_) => self.lanes.requests.push(key),
            None => {}
        }
    }

    /// Whether the message at `offset`, which has just been read, was canceled. The caller must then drop it.
    pub fn take_canceled(&mut self, offset: u64) -> bool {
        let is_canceled = self.finished.contains(&offset) && holds(Rule::CancellationApplied);
        if is_canceled {
            self.write(Entry::Finished(offset, false));
        }
        is_canceled
    }

    /// Makes the purge examine all rows, because one below its end may be undelivered.
    pub fn restart_purge(&mut self) {
        self.progress.is_purging = true;
        self.purge_cursor = PurgeCursor::default();
    }

    /// Logs and applies an entry.
    pub fn write(&mut self, entry: Entry) {
        let log_offset = self.journal.push(&entry);
        self.apply(log_offset, entry);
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
        if self.journal.batch_bytes() > 0 || self.progress != self.logged_progress {
            let batch_bytes = (self.journal.batch_bytes() + PROGRESS_BYTES) as u64;
            self.progress.log_bytes = self.progress.log_bytes.saturating_add(batch_bytes);
            self.write(Entry::Progress(self.progress.clone()));
            if let Some((batch, bytes)) = self.journal.take_batch(cx.now.wall.0) {
                cx.effects.push(ShareEffect::Append(batch, bytes));
            }
        }
    }

    /// The number of gaps at which a key or the partition waits.
    pub fn gaps(&self) -> u64 {
        self.parked.count(Reason::Lost) + u64::from(self.progress.gap.is_some())
    }

    /// Counts messages as expired, and remembers them for traces.
    pub fn expire(&mut self, offsets: Range<u64>) {
        let count = offsets.end - offsets.start;
        self.expire_some(offsets, count);
    }

    /// Like [`Self::expire`], if only `count` of the offsets had a message.
    pub fn expire_some(&mut self, offsets: Range<u64>, count: u64) {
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
        self.expire_some(offsets, lost);
        lost
    }

    pub fn count_expired(&mut self, count: u64) {
        self.has_new_loss |= count > 0;
        let totals = &mut self.progress.totals;
        if holds(Rule::ExpiryCounted) {
            totals.expired = totals.expired.saturating_add(count);
        }
    }

    pub fn apply(&mut self, log_offset: u64, entry: Entry) {
        match entry {
            Entry::Progress(progress) => {
                let passed = self.logged_progress.frontier..progress.frontier;
                self.logged_progress = progress.clone();
                self.progress = progress;
                for (_, tombstone) in self.parked.tombstones(passed) {
                    self.update_key(tombstone.key, |_| ());
                }
            }
            Entry::Run(first, run) => {
                self.update(run.key, first, |state| state.window.put(first, run))
            }
            Entry::RunRemoved(first, count) => {
                let key = self.key_at(first);
                self.update(key, first, |state| {
                    state.window.remove(first..first + u64::from(count))
                });
            }
            Entry::Parked(key, reason, due_ms, message) => {
                let copy = CopyRef::new(log_offset, &message);
                let timestamp_ms = message.timestamp_ms.max(0) as u64;
                self.park(
                    message.offset.0,
                    ParkedMessage {
                        key,
                        reason,
                        due_ms,
                        timestamp_ms,
                        copy,
                    },
                );
            }
            Entry::Paused(key, offset, timestamp_ms) => {
                let reason = Reason::Paused;
                let copy = CopyRef::default();
                self.park(
                    offset,
                    ParkedMessage {
                        key,
                        reason,
                        due_ms: 0,
                        timestamp_ms,
                        copy,
                    },
                );
            }
            Entry::Unparked(offset) => {
                let key = self.key_at(offset);
                self.update(key, offset, |state| state.parked.remove(offset));
            }
            Entry::LastFailure(failure) => self.parked.put_failure(&failure),
            Entry::ParkedRow(offset, row) => {
                if row.reason.has_copy() {
                    self.retain(row.copy.log_offset);
                }
                self.park(offset, row);
            }
            Entry::Chunk(key, first, chunk) => {
                if let Some(chunk) = chunk {
                    self.retain(chunk.log_offset);
                }
                self.update_key(key, |state| state.lanes.set(key, first, chunk))
            }
            Entry::Held(key, held) => self.update_key(key, |state| state.held_keys.set(key, held)),
            Entry::Settled(sequence, range) => {
                self.recent.put(sequence, range, self.settlements_max)
            }
            Entry::DeadLetter(sequence, message) => {
                self.dead_letters.put(
                    sequence,
                    message.offset.0,
                    CopyRef::new(log_offset, &message),
                );
            }
            Entry::DeadLetterRow(sequence, offset, copy) => {
                self.retain(copy.log_offset);
                self.dead_letters.put(sequence, offset, copy);
            }
            Entry::Published(sequence) => self.dead_letters.remove_through(sequence),
            Entry::DeadLetterRate(second, count) => self.dead_letters.set_rate(second, count),
            Entry::Finished(offset, true) => _ = self.finished.insert(offset),
            Entry::Finished(offset, false) => _ = self.finished.remove(&offset),
            Entry::Reset => {
                self.window = Window::default();
                // Compaction may remove a tombstone once the group has copied it, so the source may not have it again.
                let kept = self.parked.tombstones(self.progress.frontier..u64::MAX);
                self.parked = Parked::default();
                for (offset, tombstone) in kept {
                    self.parked.put(offset, tombstone);
                }
                self.lanes.clear();
                self.expired_runs.clear();
                self.held_keys = HeldKeys::default();
                self.recent = RecentSettlements::default();
            }
            Entry::SnapshotStart(..) => self.snapshot_floor = Some(log_offset),
            Entry::SnapshotEnd => {
                // A replay can begin in the middle of a snapshot.
                self.retained_from = self.snapshot_floor.take().unwrap_or(self.retained_from);
            }
            Entry::Outbox(_) | Entry::Redrive(_) | Entry::InChunk(_) => {}
        }
    }

    /// Keeps the snapshot in progress from truncating the copy at `log_offset`.
    fn retain(&mut self, log_offset: u64) {
        if let Some(floor) = &mut self.snapshot_floor
            && holds(Rule::LiveCopyRetained)
        {
            *floor = log_offset.min(*floor);
        }
    }

    /// The key of the message at `offset`. A replay that begins at a snapshot can find the removal of a row that it has never
    /// had, while the message has a row in the other table.
    fn key_at(&self, offset: u64) -> KeyHash {
        let parked = self.parked.get(offset);
        parked.map_or_else(|| self.window.key_at(offset), |parked| parked.key)
    }

    fn park(&mut self, offset: u64, message: ParkedMessage) {
        self.update(message.key, offset, |state| {
            state.parked.put(offset, message)
        });
    }

    /// Changes a message, and updates the ready queues.
    fn update(&mut self, key: KeyHash, offset: u64, change: impl FnOnce(&mut Self)) {
        if key.is_ordered() {
            return self.update_key(key, change);
        }
        change(self);
        self.window.set_ready(offset, true);
        // A parked message stays parked while it is leased, and must not be delivered to a second worker.
        self.parked
            .set_ready(offset, self.window.find(offset).is_none());
    }

    fn update_key(&mut self, key: KeyHash, change: impl FnOnce(&mut Self)) {
        let old = self.head(key);
        change(self);
        let new = self.head(key);
        if old != new
            && let Some(offset) = old
        {
            self.window.set_ready(offset, false);
            self.parked.set_ready(offset, false);
        }
        if let Some(offset) = new {
            self.window.set_ready(offset, true);
            self.parked.set_ready(offset, true);
        }
        self.request_chunk(key);
        if !self.has_stopped_messages
            && let Some(from) = self.stopped_from(key)
        {
            let mut queue = self.window.queue_after(key, from.saturating_sub(1));
            self.has_stopped_messages = queue.next().is_some() || from == 0;
        }
    }

    /// The message of `key` that may be delivered next (invariant 4).
    pub fn head(&self, key: KeyHash) -> Option<u64> {
        if self.window.outstanding(key).is_some() {
            return None;
        }
        let pending = self.window.queue(key).take(1);
        let oldest = pending.chain(self.parked.first_of(key)).min()?;
        self.is_in_turn(key, oldest).then_some(oldest)
    }

    /// The message of `key` that may be delivered once the one at `offset` is finished.
    pub fn successor(&self, key: KeyHash, offset: u64) -> Option<u64> {
        let pending = self.window.queue_after(key, offset).take(1);
        let next = pending
            .chain(self.parked.successors(key, offset).take(1))
            .min()?;
        self.is_in_turn(key, next).then_some(next)
    }

    /// Whether the message of `key` at `offset` waits only for earlier messages that are parked or in the window.
    fn is_in_turn(&self, key: KeyHash, offset: u64) -> bool {
        let follows_chunk = self.lanes.get(key).is_some_and(|lane| lane.first < offset);
        let is_blocked = self.held_keys.blocks(key, offset)
            || self.awaits_frontier(offset)
            || (follows_chunk && holds(Rule::LaneBlocksKey));
        !is_blocked
    }

    /// Checks each table. A replayed log can violate the invariants that relate them.
    pub fn check_invariants(&self, checker: &mut Checker) {
        self.window.check_invariants(checker);
        self.parked.check_invariants(checker);
        self.lanes.check_invariants(checker);
        self.held_keys.check_invariants(checker);
    }
}
