//! The durable tables of a share partition.
//!
//! Invariants:
//! 1. Rows change only in [`State::apply`], both on the leader and in a replay. `progress` is changed
//!    directly, and logged at the end of each batch.
//! 2. A batch ends only between transitions, so every prefix of the log is a consistent state.
//! 3. An unfinished message below the frontier is in the window, parked, or in the backlog of its key.
//! 4. An ordered message is ready only if it is the oldest unfinished message of its key, no
//!    message of that key is outstanding, and the key is not held.
//! 5. A tombstone that a reset has kept is ready only after the frontier has passed it again.

use alloc::collections::BTreeSet;
use core::ops::Range;

use super::backlogs::Backlogs;
use super::dead_letters::DeadLetters;
use super::entry::{Entry, KeyHash, Progress, Reason};
use super::held_keys::HeldKeys;
use super::journal::Journal;
use super::losses::Losses;
use super::parked::{CopyRef, Parked, ParkedMessage};
use super::recent::RecentSettlements;
use super::window::Window;
use crate::invariants::Checker;
use crate::mutations::{Rule, holds};
use crate::share::{ShareContext, ShareEffect, ShareSettings};

/// Copies are uncompressed and per group, so they can far exceed the published size. A tenant over its
/// quota of stored bytes therefore receives new messages only while a retry log has less than this.
const OVER_QUOTA_COPY_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct State {
    pub progress: Progress,
    pub window: Window,
    pub parked: Parked,
    pub backlogs: Backlogs,
    pub held_keys: HeldKeys,
    pub recent: RecentSettlements,
    pub dead_letters: DeadLetters,
    /// The offsets that a consumer group has dead-lettered.
    pub reported: BTreeSet<u64>,
    pub journal: Journal,
    /// Whether [`Self::admits_copy`] has refused a message since the start of the last poll. It is not logged.
    pub awaits_quota: bool,
    /// Whether the latest lease was one of suspects. It is not logged.
    pub has_leased_suspects: bool,
    /// The latest messages that expired at known offsets. They are not logged.
    pub expired: Losses,
    logged_progress: Progress,
    settlements_max: usize,
    /// A backlog is rescanned once its key has at most this many pending messages.
    rescan_threshold: usize,
}

impl State {
    pub fn new(frontier: u64, settings: &ShareSettings) -> Self {
        let progress = Progress {
            frontier,
            ..Progress::default()
        };
        Self {
            logged_progress: progress.clone(),
            progress,
            settlements_max: settings.recent_settlements_max,
            rescan_threshold: settings.key_queue_max / 4,
            ..Self::default()
        }
    }

    /// The memory that finishing all messages would release.
    pub fn message_memory_bytes(&self) -> usize {
        self.window.memory_bytes()
            + self.parked.memory_bytes()
            + self.backlogs.memory_bytes()
            + self.held_keys.memory_bytes()
            + self.dead_letters.memory_bytes()
    }

    pub fn memory_bytes(&self) -> usize {
        self.message_memory_bytes() + self.recent.memory_bytes() + self.reported.len() * 16
    }

    /// The size of the messages that are stored in the retry log.
    pub fn copy_bytes(&self) -> u64 {
        self.parked.copy_bytes() + self.dead_letters.copy_bytes()
    }

    /// The lowest key above `after` that has an unfinished message.
    pub fn next_key(&self, after: KeyHash) -> Option<KeyHash> {
        let backlog = self.backlogs.next(KeyHash(after.0.checked_add(1)?));
        let keys = [
            self.window.next_key(after),
            self.parked.next_key(after),
            backlog.map(|(key, _)| key),
        ];
        keys.into_iter().flatten().min()
    }

    /// The offset of the oldest unfinished message of an ordered key. For a backlog, it is a lower bound.
    pub fn oldest_of(&self, key: KeyHash) -> Option<u64> {
        let offsets = [
            self.window.outstanding(key),
            self.window.queue(key).next(),
            self.parked.first_of(key),
            self.backlogs.get(key).map(|backlog| backlog.cursor),
        ];
        offsets.into_iter().flatten().min()
    }

    /// Whether the message of `key` at `offset` waits for a parked message or for an earlier partition.
    pub fn is_blocked(&self, key: KeyHash, offset: u64) -> bool {
        self.parked.blocks(key, offset) || self.held_keys.blocks(key, offset)
    }

    /// Whether the message at `offset` is a tombstone that must wait (invariant 5).
    pub fn awaits_frontier(&self, offset: u64) -> bool {
        offset >= self.logged_progress.frontier && self.parked.is_tombstone(offset)
    }

    /// Whether a limit forbids taking on new messages.
    pub fn is_full(&self, cx: &ShareContext) -> bool {
        self.message_memory_bytes() > cx.memory_bytes_max
            || (self.parked.len() + self.backlogs.len() >= cx.settings.parked_max
                && holds(Rule::ParkedLimit))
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
        if self.journal.batch_bytes() > 0 || self.progress != self.logged_progress {
            self.write(Entry::Progress(self.progress.clone()));
            let batch = self.journal.take_batch(cx.now.wall.0);
            cx.effects.extend(batch.map(ShareEffect::Append));
        }
    }

    /// Counts messages as expired, and remembers them for traces.
    pub fn expire(&mut self, offsets: Range<u64>) {
        self.count_expired(offsets.end - offsets.start);
        self.expired.add(offsets);
    }

    pub fn count_expired(&mut self, count: u64) {
        let totals = &mut self.progress.totals;
        if holds(Rule::ExpiryCounted) {
            totals.expired = totals.expired.saturating_add(count);
        }
    }

    /// Counts messages that are missing above the log start. In a compacted topic, that is not a loss.
    pub fn count_missing(&mut self, count: u64, cx: &ShareContext) {
        if cx.is_source_compacted() {
            self.progress.totals.count_skipped(count);
        } else {
            self.count_expired(count);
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
                let key = self
                    .window
                    .find(first)
                    .map_or(KeyHash::UNORDERED, |(_, run)| run.key);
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
                let key = self
                    .parked
                    .get(offset)
                    .map_or(KeyHash::UNORDERED, |message| message.key);
                self.update(key, offset, |state| state.parked.remove(offset));
            }
            Entry::LastFailure(failure) => self.parked.put_failure(&failure),
            Entry::Backlog(key, backlog) => {
                self.update_key(key, |state| state.backlogs.set(key, backlog))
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
            Entry::Published(sequence) => self.dead_letters.remove_through(sequence),
            Entry::DeadLetterRate(second, count) => self.dead_letters.set_rate(second, count),
            Entry::Reported(offset, true) => _ = self.reported.insert(offset),
            Entry::Reported(offset, false) => _ = self.reported.remove(&offset),
            Entry::Reset => {
                self.window = Window::default();
                // Compaction may remove a tombstone once the group has copied it, so the source may not have it again.
                let kept = self.parked.tombstones(self.progress.frontier..u64::MAX);
                self.parked = Parked::default();
                for (offset, tombstone) in kept {
                    self.parked.put(offset, tombstone);
                }
                self.backlogs = Backlogs::default();
                self.held_keys = HeldKeys::default();
                self.recent = RecentSettlements::default();
            }
            Entry::Outbox(_)
            | Entry::Redrive(_)
            | Entry::SnapshotStart(..)
            | Entry::SnapshotEnd => {}
        }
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
        if let Some(backlog) = self.backlogs.get(key)
            && !self.is_blocked(key, backlog.cursor)
            && self.window.queue(key).nth(self.rescan_threshold).is_none()
        {
            self.backlogs.request_rescan(key, backlog.cursor);
        }
    }

    /// The message of `key` that may be delivered next (invariant 4).
    pub fn head(&self, key: KeyHash) -> Option<u64> {
        if self.window.outstanding(key).is_some() {
            return None;
        }
        let head = self
            .window
            .queue(key)
            .take(1)
            .chain(self.parked.first_of(key))
            .min()
            .filter(|head| !self.held_keys.blocks(key, *head) && !self.awaits_frontier(*head))?;
        // The backlog may have older messages of the key, which have yet to be read again.
        self.backlogs
            .get(key)
            .is_none_or(|backlog| head < backlog.cursor)
            .then_some(head)
    }

    /// Checks each table. A replayed log can violate the invariants that relate them.
    pub fn check_invariants(&self, checker: &mut Checker) {
        self.window.check_invariants(checker);
        self.parked.check_invariants(checker);
        self.backlogs.check_invariants(checker);
        self.held_keys.check_invariants(checker);
    }
}
