//! The index of messages that wait for a due time, a redrive, a skip or their turn. Their content is in the retry
//! log. A message takes 56 bytes here, or 72 if it is ordered.
//!
//! Invariants:
//! 1. The indexes refer only to parked messages, and the counts equal their recomputed values.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use super::entry::{CopyRef, KeyHash, ParkedMessage, Reason};
use crate::encoding;
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::mutations::{Rule, holds};
use crate::share::{History, PausedKey};
use corelog_base::compact_map::CompactMap;
use corelog_base::turns::Turns;

const NOTE_OVERHEAD_BYTES: usize = 56;

/// If this many messages are due at once, they are delivered in offset order. That is about the order of their copies, which
/// are then read together.
const OVERDUE_MIN: usize = 256;

/// The most messages that one call moves into that order.
const COLLECTED_MAX: usize = 8_192;

/// In the order of their numbers.
const REASONS: [Reason; 6] = [
    Reason::Delayed,
    Reason::Retry,
    Reason::Redriven,
    Reason::Paused,
    Reason::Waiting,
    Reason::Lost,
];

/// The due time that marks the copy of a tombstone. The source may have removed the record, so a reset keeps the copy.
pub const TOMBSTONE_DUE_MS: u64 = 1;

impl ParkedMessage {
    fn is_tombstone(&self) -> bool {
        self.reason == Reason::Delayed && self.due_ms == TOMBSTONE_DUE_MS
    }
}

/// A [`ParkedMessage`] with 48 bits for each time, 29 for the size and 3 for the reason.
#[derive(Clone, Copy, Debug, Default)]
struct Packed([u64; 4]);

impl Packed {
    fn new(message: ParkedMessage) -> Self {
        let time = |ms: u64| ms.min(u64::MAX >> 16) << 16;
        let rest = ((message.copy.bytes as u64).min((1 << 29) - 1) << 3) | message.reason as u64;
        Self([
            message.key.0,
            message.copy.log_offset,
            time(message.due_ms) | (rest >> 16),
            time(message.timestamp_ms) | (rest & 0xffff),
        ])
    }

    fn unpack(self) -> ParkedMessage {
        let [key, log_offset, due, timestamp] = self.0;
        let rest = (((due & 0xffff) << 16) | (timestamp & 0xffff)) as usize;
        ParkedMessage {
            key: KeyHash(key),
            reason: REASONS[rest & 7],
            due_ms: due >> 16,
            timestamp_ms: timestamp >> 16,
            copy: CopyRef {
                log_offset,
                bytes: rest >> 3,
            },
        }
    }
}

/// The place of a message in the order of delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    at_ms: u64,
    offset: u64,
}

/// Messages that can be leased once they are due.
#[derive(Debug, Default)]
struct Schedule {
    overdue: CompactMap<u64, ()>,
    timers: CompactMap<Due, ()>,
}

/// Encoded values by offset.
#[derive(Debug, Default)]
struct Notes {
    values: BTreeMap<u64, Box<[u8]>>,
    bytes: usize,
}

impl Notes {
    fn set(&mut self, offset: u64, value: Option<Vec<u8>>) {
        let size = |bytes: &[u8]| bytes.len() + NOTE_OVERHEAD_BYTES;
        self.bytes += value.as_deref().map_or(0, size);
        let old = match value {
            Some(bytes) => self.values.insert(offset, bytes.into()),
            None => self.values.remove(&offset),
        };
        self.bytes -= old.as_deref().map_or(0, size);
    }
}

#[derive(Debug, Default)]
pub struct Parked {
    messages: CompactMap<u64, Packed>,
    keys: CompactMap<(KeyHash, u64), ()>,
    /// The delayed, retried and redriven messages that are neither leased nor blocked, by reason.
    schedules: [Schedule; 3],
    /// The offsets of the waiting messages that are neither leased nor blocked. Keys take turns.
    waiting: Turns<u64>,
    /// An encoded [`PausedKey`] for each ordered message that has failed, is lost, or is delayed and has successors.
    failures: Notes,
    /// The histories that replace those of the copies.
    histories: Notes,
    /// The number of messages and the size of their copies, by reason.
    counts: [u64; REASONS.len()],
    copy_bytes: [u64; REASONS.len()],
    tombstone_count: u64,
}

impl Parked {
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    pub fn count(&self, reason: Reason) -> u64 {
        self.counts[reason as usize]
    }

    pub fn copy_bytes(&self) -> u64 {
        self.copy_bytes.iter().sum()
    }

    /// The part of [`Self::copy_bytes`] that belongs to waiting messages.
    pub fn waiting_bytes(&self) -> u64 {
        self.copy_bytes[Reason::Waiting as usize]
    }

    /// The part of [`Self::copy_bytes`] that belongs to redriven messages.
    pub fn redriven_bytes(&self) -> u64 {
        self.copy_bytes[Reason::Redriven as usize]
    }

    pub fn memory_bytes(&self) -> usize {
        let schedules = self
            .schedules
            .iter()
            .map(|queues| queues.overdue.memory_bytes() + queues.timers.memory_bytes());
        self.messages.memory_bytes()
            + self.keys.memory_bytes()
            + schedules.sum::<usize>()
            + self.waiting.memory_bytes()
            + self.failures.bytes
            + self.histories.bytes
    }

    pub fn reason(&self, offset: u64) -> Option<Reason> {
        self.get(offset).map(|parked| parked.reason)
    }

    pub fn get(&self, offset: u64) -> Option<ParkedMessage> {
        self.messages.get(offset).map(Packed::unpack)
    }

    pub fn last_offset(&self) -> Option<u64> {
        self.messages.last_key()
    }

    /// The messages at or after `offset`.
    pub fn rows_from(&self, offset: u64) -> impl Iterator<Item = (u64, ParkedMessage)> {
        self.messages
            .iter_from(offset)
            .map(|(offset, packed)| (offset, packed.unpack()))
    }

    pub fn is_tombstone(&self, offset: u64) -> bool {
        self.get(offset).is_some_and(|parked| parked.is_tombstone())
    }

    pub fn has_tombstones(&self) -> bool {
        self.tombstone_count > 0
    }

    /// The copies of tombstones at these offsets.
    pub fn tombstones(&self, offsets: Range<u64>) -> Vec<(u64, ParkedMessage)> {
        let rows = self
            .rows_from(offsets.start)
            .take_while(|(offset, _)| *offset < offsets.end);
        rows.filter(|(_, parked)| parked.is_tombstone()).collect()
    }

    /// The offset of the oldest message of `key`.
    pub fn first_of(&self, key: KeyHash) -> Option<u64> {
        self.queue(key, 0)
            .next()
            .filter(|_| holds(Rule::ParkedBlocksKey))
    }

    /// The offset of the newest message of `key` below `offset`.
    pub fn last_before(&self, key: KeyHash, offset: u64) -> Option<u64> {
        let (found, earlier) = self.keys.key_before((key, offset))?;
        (found == key).then_some(earlier)
    }

    /// The offsets of the messages of `key`, from `offset`.
    pub fn queue(&self, key: KeyHash, offset: u64) -> impl Iterator<Item = u64> {
        let rows = self.keys.iter_from((key, offset));
        rows.map_while(move |((found, offset), ())| (found == key).then_some(offset))
    }

    /// The lowest key above `after`.
    pub fn next_key(&self, after: KeyHash) -> Option<KeyHash> {
        let ((key, _), ()) = self.keys.iter_from((after, u64::MAX)).next()?;
        Some(key)
    }

    /// The delayed, retried or redriven messages that can be leased, in delivery order.
    pub fn due(&self, reason: Reason, now_ms: u64) -> impl Iterator<Item = (u64, ParkedMessage)> {
        // A redriven message is due even if the clock has stepped back.
        let now_ms = if reason == Reason::Redriven {
            u64::MAX
        } else {
            now_ms
        };
        let Schedule { overdue, timers } = &self.schedules[reason as usize];
        let timers = timers
            .iter_from(Due::default())
            .map_while(move |(due, ())| (due.at_ms <= now_ms).then_some(due.offset));
        let offsets = overdue
            .iter_from(0)
            .map(|(offset, ())| offset)
            .chain(timers);
        offsets.filter_map(move |offset| {
            Some((offset, self.get(offset).filter(|row| row.due_ms <= now_ms)?))
        })
    }

    /// The number of messages that can be leased. At most `due_max` delayed ones are counted, and `retries_max` retries.
    pub fn ready_count(&self, now_ms: u64, due_max: usize, retries_max: usize) -> usize {
        let delayed = self.due(Reason::Delayed, now_ms).take(due_max).count();
        delayed
            + self.due(Reason::Retry, now_ms).take(retries_max).count()
            + self.redriven_ready()
            + self.waiting_ready()
    }

    /// All messages that are neither leased nor blocked.
    pub fn ready(&self) -> impl Iterator<Item = (u64, ParkedMessage)> {
        REASONS[..3]
            .iter()
            .flat_map(|reason| self.due(*reason, u64::MAX))
            .chain(self.waiting())
    }

    pub fn next_due_after(&self, now_ms: u64) -> Option<u64> {
        let last_due = Due {
            at_ms: now_ms,
            offset: u64::MAX,
        };
        let next = |schedule: &Schedule| Some(schedule.timers.iter_from(last_due).next()?.0.at_ms);
        self.schedules[..2].iter().filter_map(next).min()
    }

    pub fn redriven_ready(&self) -> usize {
        self.schedules[Reason::Redriven as usize].timers.len()
    }

    /// Puts a backlog of due messages into offset order. Returns whether some remain.
    pub(super) fn collect_overdue(&mut self, now_ms: u64) -> bool {
        let mut has_more = false;
        for Schedule { overdue, timers } in &mut self.schedules[..2] {
            let due = || {
                timers
                    .iter_from(Due::default())
                    .map_while(|(due, ())| (due.at_ms <= now_ms).then_some(due))
            };
            if due().nth(OVERDUE_MIN).is_some() {
                let collected = Vec::from_iter(due().take(COLLECTED_MAX));
                has_more |= collected.len() == COLLECTED_MAX;
                for due in collected {
                    timers.remove(due);
                    overdue.insert(due.offset, ());
                }
            }
        }
        has_more
    }

    /// The waiting messages that can be leased, in delivery order.
    pub fn waiting(&self) -> impl Iterator<Item = (u64, ParkedMessage)> {
        let offsets = self.waiting.iter();
        offsets.filter_map(|offset| Some((offset, self.get(offset)?)))
    }

    pub fn waiting_ready(&self) -> usize {
        self.waiting.len()
    }

    pub fn failures_from(&self, offset: u64) -> impl Iterator<Item = PausedKey> {
        self.failures
            .values
            .range(offset..)
            .filter_map(|(_, failure)| encoding::decode(failure).ok())
    }

    pub fn has_failure(&self, offset: u64) -> bool {
        self.failures.values.contains_key(&offset)
    }

    pub fn failure(&self, offset: u64) -> Option<PausedKey> {
        encoding::decode(self.failures.values.get(&offset)?).ok()
    }

    /// The history of a message, if its copy has an outdated one.
    pub fn history(&self, offset: u64) -> Option<History> {
        encoding::decode(self.histories.values.get(&offset)?).ok()
    }

    pub(super) fn set_history(&mut self, offset: u64, history: Option<&History>) {
        self.histories
            .set(offset, history.map(|history| encoding::encode(history, 0)));
    }

    pub(super) fn put(&mut self, offset: u64, message: ParkedMessage) {
        self.remove_message(offset);
        let packed = Packed::new(message);
        self.messages.insert(offset, packed);
        if message.key.is_ordered() {
            self.keys.insert((message.key, offset), ());
        }
        self.counts[message.reason as usize] += 1;
        self.tombstone_count += u64::from(packed.unpack().is_tombstone());
        self.copy_bytes[message.reason as usize] += packed.unpack().copy.bytes as u64;
    }

    pub(super) fn put_failure(&mut self, failure: &PausedKey) {
        self.failures
            .set(failure.offset.0, Some(encoding::encode(failure, 0)));
    }

    pub(super) fn remove(&mut self, offset: u64) {
        self.remove_message(offset);
        self.failures.set(offset, None);
        self.histories.set(offset, None);
    }

    /// Sets whether the message of `key` at `offset` can be leased once it is due.
    pub(super) fn set_ready(&mut self, key: KeyHash, offset: u64, is_ready: bool) {
        let Some(message) = self.get(offset).filter(|message| message.key == key) else {
            return;
        };
        let Schedule { overdue, timers } = match message.reason {
            Reason::Delayed | Reason::Retry | Reason::Redriven => {
                &mut self.schedules[message.reason as usize]
            }
            Reason::Waiting if is_ready => return self.waiting.push(offset),
            Reason::Waiting => return self.waiting.remove(offset),
            Reason::Paused | Reason::Lost => return,
        };
        let due = Due {
            at_ms: message.due_ms,
            offset,
        };
        if !is_ready {
            timers.remove(due);
            overdue.remove(offset);
        } else if overdue.get(offset).is_none() {
            timers.insert(due, ());
        }
    }

    fn remove_message(&mut self, offset: u64) {
        if let Some(message) = self.get(offset) {
            self.set_ready(message.key, offset, false);
            self.messages.remove(offset);
            self.keys.remove((message.key, offset));
            self.counts[message.reason as usize] -= 1;
            self.tombstone_count -= u64::from(message.is_tombstone());
            self.copy_bytes[message.reason as usize] -= message.copy.bytes as u64;
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        self.messages.check_invariants(checker);
        self.keys.check_invariants(checker);
        let mut counts = [0; REASONS.len()];
        let mut copy_bytes = 0;
        let mut ordered = 0;
        let mut tombstones = 0;
        for (offset, packed) in self.messages.iter_from(0) {
            let message = packed.unpack();
            counts[message.reason as usize] += 1;
            copy_bytes += message.copy.bytes as u64;
            tombstones += u64::from(message.is_tombstone());
            if message.key.is_ordered() {
                invariant!(
                    1,
                    self.keys.get((message.key, offset)).is_some(),
                    "the key of offset {offset} is not indexed"
                );
                ordered += 1;
            }
        }
        invariant_eq!(1, self.counts, counts);
        invariant_eq!(1, self.tombstone_count, tombstones);
        invariant_eq!(1, self.copy_bytes(), copy_bytes);
        invariant_eq!(1, self.keys.len(), ordered);
        for (Schedule { overdue, timers }, reason) in self.schedules.iter().zip(REASONS) {
            timers.check_invariants(checker);
            invariant_eq!(
                1,
                self.due(reason, u64::MAX)
                    .filter(|(_, row)| row.reason == reason)
                    .count(),
                overdue.len() + timers.len()
            );
        }
    }
}
