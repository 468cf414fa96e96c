//! What a retry log stores. The tables contain no message content, and their rows change only in [`Tables::apply`], both on the
//! leader and in a replay.
//!
//! Invariants:
//! 1. An unfinished message below the frontier is in the window, parked, or in the lane of its key.
//! 2. An ordered message is ready only if it is the oldest unfinished message of its key, no message of that key is outstanding,
//!    and the key is not held.
//! 3. A tombstone that a reset has kept is ready only after the frontier has passed it again.

pub mod offsets;
pub mod entry;
mod format_1;
pub mod journal;
pub mod window;
pub mod parked;
mod lanes;
mod held_keys;
mod recent;
mod dead_letters;

use alloc::collections::BTreeSet;
use core::iter::successors;

use self::dead_letters::DeadLetters;
use self::entry::{CopyRef, Entry, KeyHash, Order, ParkedMessage, Phase, Progress, Reason, Row};
use self::held_keys::HeldKeys;
use self::lanes::Lanes;
use self::parked::Parked;
use self::recent::RecentSettlements;
use self::window::Window;
use crate::invariants::{Checker, invariant};
use crate::mutations::{Rule, holds};
use crate::share::ShareSettings;
use crate::time::Monotonic;

/// [`Tables::waiting`] counts at most this many parked messages of a key.
const COUNTED_PARKED_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub struct Tables {
    /// As of the latest [`Entry::Progress`].
    pub logged: Progress,
    pub window: Window,
    pub parked: Parked,
    pub lanes: Lanes,
    pub held_keys: HeldKeys,
    pub recent: RecentSettlements,
    pub dead_letters: DeadLetters,
    /// The offsets that are finished ahead of their turn: those that a consumer group has dead-lettered, or the canceled
    /// messages of a share group that are unread or in a chunk.
    pub finished: BTreeSet<u64>,
    /// The number of messages of the keys that wait for a redrive or a skip.
    pub paused_messages: u64,
    /// The number of changes after which a pending message may have been [stopped](Self::is_stopped).
    pub stops: u64,
    /// The lowest log offset that the latest complete snapshot needs.
    pub retained_from: u64,
    /// The same for the snapshot in progress.
    snapshot_floor: Option<u64>,
    settlements_max: usize,
}

impl Tables {
    pub fn new(logged: Progress, settings: &ShareSettings) -> Self {
        Self {
            logged,
            settlements_max: settings.recent_settlements_max,
            lanes: Lanes::new(settings.small_chunk_bytes()),
            ..Self::default()
        }
    }

    pub fn apply(&mut self, log_offset: u64, entry: Entry) {
        match entry {
            Entry::Admitted(admitted) => {
                self.window.prefetch(admitted.keys.iter().copied());
                for (offset, row) in admitted.rows() {
                    self.put_row(offset, row, &Phase::Pending);
                }
            }
            Entry::Leased(lease, offsets) => {
                self.prefetch(offsets.iter());
                let phase = Phase::Leased(lease);
                for offset in offsets.iter() {
                    // A replay that begins at a snapshot gets a missing row from that snapshot.
                    if let Some(row) = self.window.get(offset) {
                        self.update_window(row.key, offset, |window| {
                            window.put(offset, row, &phase)
                        });
                    }
                }
            }
            Entry::Settled(sequence, settled) => {
                self.prefetch(settled.offsets.iter());
                for offset in settled.offsets.iter() {
                    match settled.leased_row(offset, &self.window) {
                        Some(row) if settled.keeps(row) => {
                            self.put_row(offset, row, &Phase::Pending)
                        }
                        Some(row) => {
                            self.update_window(row.key, offset, |window| window.remove(offset))
                        }
                        None => {}
                    }
                }
                self.recent.put(sequence, settled, self.settlements_max);
            }
            Entry::Row(offset, row, phase) => self.put_row(offset, row, &phase),
            Entry::Removed(offsets) => offsets.iter().for_each(|offset| self.remove_row(offset)),
            Entry::Progress(progress) => {
                let passed = self.logged.frontier..progress.frontier;
                self.logged = progress;
                for (_, tombstone) in self.parked.tombstones(passed) {
                    self.update_key(tombstone.key, |_| ());
                }
            }
            Entry::Parked(key, reason, due_ms, message) => {
                let row = ParkedMessage::new(key, reason, due_ms, log_offset, &message);
                self.parked.set_history(message.offset.0, None);
                self.park(message.offset.0, row);
            }
            Entry::Paused(key, offset, timestamp_ms) => {
                self.parked.set_history(offset, None);
                self.park(
                    offset,
                    ParkedMessage::without_copy(key, Reason::Paused, timestamp_ms),
                );
            }
            Entry::ParkedRow(offset, row) => {
                if row.reason.has_copy() {
                    self.retain(row.copy.log_offset);
                }
                self.park(offset, row);
            }
            Entry::Unparked(offset) => {
                let key = self.parked.get(offset).unwrap_or_default().key;
                self.update(key, offset, |tables| tables.parked.remove(offset));
            }
            Entry::History(offset, history) => self.parked.set_history(offset, Some(&history)),
            Entry::LastFailure(failure) => self.parked.put_failure(&failure),
            Entry::Chunk(key, first, chunk) => {
                if let Some(chunk) = chunk {
                    self.retain(chunk.log_offset);
                }
                self.update_key(key, |tables| tables.lanes.set(key, first, chunk));
            }
            Entry::Held(key, held) => {
                self.update_key(key, |tables| tables.held_keys.set(key, held))
            }
            Entry::DeadLetter(sequence, message) => {
                let copy = CopyRef::new(log_offset, &message);
                self.dead_letters.put(sequence, message.offset.0, copy);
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
                // Compaction may remove a tombstone once the group has copied it, so the source may not have it again.
                let kept = self.parked.tombstones(self.logged.frontier..u64::MAX);
                self.parked = Parked::default();
                for (offset, tombstone) in kept {
                    self.parked.put(offset, tombstone);
                }
                self.window = Window::default();
                self.lanes.clear();
                self.held_keys = HeldKeys::default();
                self.recent = RecentSettlements::default();
                self.paused_messages = 0;
            }
            Entry::SnapshotStart(..) => self.snapshot_floor = Some(log_offset),
            // A replay can begin in the middle of a snapshot.
            Entry::SnapshotEnd => {
                self.retained_from = self.snapshot_floor.take().unwrap_or(self.retained_from)
            }
            Entry::Outbox(_) | Entry::Redrive(_) | Entry::InChunk(_) => {}
        }
        self.window.tidy();
    }

    fn prefetch(&self, offsets: impl Iterator<Item = u64>) {
        if self.logged.order == Order::Key {
            let rows = offsets.filter_map(|offset| self.window.get(offset));
            self.window.prefetch(rows.map(|row| row.key));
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

    fn put_row(&mut self, offset: u64, row: Row, phase: &Phase) {
        if self
            .window
            .get(offset)
            .is_some_and(|old| old.key != row.key)
        {
            self.remove_row(offset);
        }
        self.update_window(row.key, offset, |window| window.put(offset, row, phase));
    }

    fn remove_row(&mut self, offset: u64) {
        if let Some(row) = self.window.get(offset) {
            self.update_window(row.key, offset, |window| window.remove(offset));
        }
    }

    fn park(&mut self, offset: u64, row: ParkedMessage) {
        if let Some(old) = self.parked.get(offset).filter(|old| old.key != row.key) {
            self.update(old.key, offset, |tables| tables.parked.remove(offset));
        }
        self.update(row.key, offset, |tables| tables.parked.put(offset, row));
    }

    /// Like [`Self::update`]. The other tables are consulted only if the key has a row in them, which a healthy key has not.
    fn update_window(&mut self, key: KeyHash, offset: u64, change: impl FnOnce(&mut Window)) {
        let is_healthy = key.is_ordered()
            && self.parked.queue(key, 0).next().is_none()
            && self.lanes.get(key).is_none()
            && self.held_keys.get(key).is_none();
        if !is_healthy {
            return self.update(key, offset, |tables| change(&mut tables.window));
        }
        let old = self.window.head(key);
        change(&mut self.window);
        let new = self.window.head(key);
        if let Some(old) = old.filter(|old| Some(*old) != new && *old != offset) {
            self.window.set_ready(key, old, false);
        }
        if let Some(new) = new {
            self.window.set_ready(key, new, true);
        }
    }

    /// Changes a message, and updates the ready queues.
    fn update(&mut self, key: KeyHash, offset: u64, change: impl FnOnce(&mut Self)) {
        if key.is_ordered() {
            return self.update_key(key, change);
        }
        change(self);
        if self.parked.len() > 0 {
            // A parked message stays parked while it is leased, and must not be delivered to a second worker.
            self.parked
                .set_ready(key, offset, self.window.get(offset).is_none());
        }
    }

    fn update_key(&mut self, key: KeyHash, change: impl FnOnce(&mut Self)) {
        let old = self.head(key);
        let paused_before = self.paused_messages_of(key);
        change(self);
        self.paused_messages =
            (self.paused_messages + self.paused_messages_of(key)).saturating_sub(paused_before);
        let new = self.head(key);
        for (offset, is_ready) in [(old.filter(|_| old != new), false), (new, true)] {
            if let Some(offset) = offset {
                self.window.set_ready(key, offset, is_ready);
                self.parked.set_ready(key, offset, is_ready);
            }
        }
        self.request_chunk(key);
        let stopped = self.stopped_from(key);
        self.stops += u64::from(stopped.is_some_and(|from| self.window.queue(key, from).len() > 0));
    }

    /// The message of `key` that may be delivered next (invariant 2).
    pub fn head(&self, key: KeyHash) -> Option<u64> {
        let is_idle = self.window.outstanding(key, 0).next().is_none();
        is_idle.then(|| self.next_in_turn(key, 0))?
    }

    /// The first message of `key` from `offset`, if it waits only for earlier ones that are parked or in the window.
    pub fn next_in_turn(&self, key: KeyHash, offset: u64) -> Option<u64> {
        let parked = self
            .parked
            .queue(key, offset)
            .next()
            .filter(|_| holds(Rule::ParkedBlocksKey));
        let next = self.window.queue(key, offset).take(1).chain(parked).min()?;
        let follows_chunk = self.lanes.get(key).is_some_and(|lane| lane.first < next);
        let is_blocked = self.held_keys.blocks(key, next)
            || self.awaits_frontier(next)
            || (follows_chunk && holds(Rule::LaneBlocksKey));
        (!is_blocked).then_some(next)
    }

    /// The offset of the oldest unfinished message of an ordered key.
    pub fn oldest_of(&self, key: KeyHash) -> Option<u64> {
        let offsets = [
            self.window.outstanding(key, 0).next(),
            self.window.queue(key, 0).next(),
            self.parked.first_of(key),
            self.lanes.get(key).map(|lane| lane.first),
        ];
        offsets.into_iter().flatten().min()
    }

    /// The lowest `count` keys above `after` that have an unfinished message.
    pub fn keys_after(
        &self,
        after: KeyHash,
        count: usize,
    ) -> impl Iterator<Item = KeyHash> + use<> {
        let parked = successors(self.parked.next_key(after), |key| {
            self.parked.next_key(*key)
        });
        let laned = successors(self.lanes.next_key(after), |key| self.lanes.next_key(*key));
        let mut keys = BTreeSet::new();
        for key in self
            .window
            .keys()
            .chain(parked.take(count))
            .chain(laned.take(count))
        {
            if key > after
                && (keys.len() < count || Some(&key) < keys.last())
                && keys.insert(key)
                && keys.len() > count
            {
                keys.pop_last();
            }
        }
        keys.into_iter()
    }

    /// The number of messages of `key` that are known to wait at or after the offset `from`.
    pub fn waiting(&self, key: KeyHash, from: u64) -> u64 {
        let lane = self.lanes.get(key).filter(|lane| lane.last >= from);
        let parked = self.parked.queue(key, from).take(COUNTED_PARKED_MAX);
        let parked = parked.filter(|offset| self.parked.reason(*offset) != Some(Reason::Lost));
        lane.map_or(0, |lane| lane.messages)
            + (parked.count() + self.window.queue(key, from).len()) as u64
    }

    fn paused_messages_of(&self, key: KeyHash) -> u64 {
        let first = self.parked.first_of(key);
        let paused = first.filter(|first| {
            matches!(
                self.parked.reason(*first),
                Some(Reason::Paused | Reason::Lost)
            )
        });
        paused.map_or(0, |first| self.waiting(key, first))
    }

    /// The offset from which the messages of `key` wait for more than their turn: for a failed, delayed or lost message, or
    /// for an earlier partition.
    fn stopped_from(&self, key: KeyHash) -> Option<u64> {
        let first = self.parked.first_of(key);
        let blocker = first.filter(|first| self.parked.reason(*first) != Some(Reason::Waiting));
        let held = self.held_keys.get(key).map(|held| held.offset.0);
        blocker.map(|first| first + 1).into_iter().chain(held).min()
    }

    /// Whether the message of `key` at `offset` waits for more than its turn.
    pub fn is_stopped(&self, key: KeyHash, offset: u64) -> bool {
        self.stopped_from(key).is_some_and(|from| from <= offset)
    }

    /// Whether the message at `offset` is a tombstone that must wait (invariant 3).
    pub fn awaits_frontier(&self, offset: u64) -> bool {
        offset >= self.logged.frontier && self.parked.is_tombstone(offset)
    }

    /// Whether the message at `offset` is parked or in the window.
    pub fn has_row(&self, offset: u64) -> bool {
        self.window.get(offset).is_some() || self.parked.get(offset).is_some()
    }

    /// Queues `key` for the opening of its next chunk, unless that must wait for more than its turn.
    pub fn request_chunk(&mut self, key: KeyHash) {
        match self.lanes.get(key) {
            Some(lane) if self.is_stopped(key, lane.first) => self.lanes.requests.remove(key),
            Some(_) => self.lanes.requests.push(key),
            None => {}
        }
    }

    /// See [`Window::restart_leases`].
    pub fn restart_leases(&mut self, now: Monotonic) {
        self.window.restart_leases(now);
    }

    /// Updates the indexes that depend on the time or on the memory limit. Returns whether work remains.
    pub fn maintain(&mut self, now_ms: u64, memory_bytes_max: usize) -> bool {
        self.recent.shrink(memory_bytes_max);
        self.parked.collect_overdue(now_ms)
    }

    /// Checks each table, and the order of each key. A corrupt log can violate the other invariants.
    pub fn check_invariants(&self, checker: &mut Checker) {
        self.window.check_invariants(checker);
        self.parked.check_invariants(checker);
        self.lanes.check_invariants(checker);
        self.held_keys.check_invariants(checker);
        let in_window = self.window.ready().map(|(offset, row)| (offset, row.key));
        let parked = self.parked.ready().map(|(offset, row)| (offset, row.key));
        for (offset, key) in in_window.chain(parked).filter(|(_, key)| key.is_ordered()) {
            checker.count(1);
            let oldest = self.oldest_of(key);
            let outstanding = self.window.outstanding(key, 0).next();
            invariant!(
                2,
                oldest == Some(offset)
                    && outstanding.is_none()
                    && !self.held_keys.blocks(key, offset),
                "offset {offset} is ready, but its key is held, waits at {oldest:?} or has {outstanding:?} outstanding"
            );
        }
    }
}
