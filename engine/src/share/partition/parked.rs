//! The index of messages that wait for a due time, a redrive, a skip or their turn. Their content is in the retry
//! log. A message takes 56 bytes here, or 72 if it is ordered.
//!
//! Invariants:
//! 1. The indexes refer only to parked messages, and the counts equal their recomputed values.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use super::compact_map::CompactMap;
use super::entry::{CopyRef, KeyHash, ParkedMessage, Reason};
use super::turns::Turns;
use crate::encoding;
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::mutations::{Rule, holds};
use crate::share::PausedKey;

const FAILURE_OVERHEAD_BYTES: usize = 56;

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
pub(super) const TOMBSTONE_DUE_MS: u64 = 1;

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

#[derive(Debug, Default)]
pub(super) struct Parked {
    messages: CompactMap<u64, Packed>,
    keys: CompactMap<(KeyHash, u64), ()>,
    /// The delayed and retried messages that are neither leased nor blocked.
    timers: CompactMap<Due, ()>,
    /// The same for redriven messages.
    redriven: CompactMap<Due, ()>,
    /// The offsets of the waiting messages that are neither leased nor blocked. Keys take turns.
    waiting: Turns<u64>,
    /// An encoded [`PausedKey`] for each ordered message that has failed, is lost, or is delayed and has successors.
    failures: BTreeMap<u64, Box<[u8]>>,
    failure_bytes: usize,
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

    pub fn messages_below(&self, offset: u64) -> u64 {
        self.messages
            .iter_from(0)
            .take_while(|(parked, _)| *parked < offset)
            .filter(|(_, packed)| packed.unpack().reason != Reason::Lost)
            .count() as u64
    }

    pub fn copy_bytes(&self) -> u64 {
        self.copy_bytes.iter().sum()
    }

    /// The part of [`Self::copy_bytes`] that belongs to waiting messages.
    pub fn waiting_bytes(&self) -> u64 {
        self.copy_bytes[Reason::Waiting as usize]
    }

    pub fn memory_bytes(&self) -> usize {
        self.messages.memory_bytes()
            + self.keys.memory_bytes()
            + self.timers.memory_bytes()
            + self.redriven.memory_bytes()
            + self.waiting.memory_bytes()
            + self.failure_bytes
    }

    pub fn get(&self, offset: u64) -> Option<ParkedMessage> {
        self.messages.get(offset).map(Packed::unpack)
    }

    pub fn last_offset(&self) -> Option<u64> {
        self.messages.last_key()
    }

    /// The first message at or after `offset`.
    pub fn next(&self, offset: u64) -> Option<(u64, ParkedMessage)> {
        let (offset, packed) = self.messages.iter_from(offset).next()?;
        Some((offset, packed.unpack()))
    }

    pub fn is_tombstone(&self, offset: u64) -> bool {
        self.get(offset).is_some_and(|parked| parked.is_tombstone())
    }

    pub fn has_tombstones(&self) -> bool {
        self.tombstone_count > 0
    }

    /// The copies of tombstones at these offsets.
    pub fn tombstones(&self, offsets: Range<u64>) -> Vec<(u64, ParkedMessage)> {
        let rows = self.messages.iter_from(offsets.start);
        rows.take_while(|(offset, _)| *offset < offsets.end)
            .map(|(offset, packed)| (offset, packed.unpack()))
            .filter(|(_, parked)| parked.is_tombstone())
            .collect()
    }

    /// The offset of the oldest message of `key`.
    pub fn first_of(&self, key: KeyHash) -> Option<u64> {
        let ((found, offset), ()) = self.keys.iter_from((key, 0)).next()?;
        (found == key && holds(Rule::ParkedBlocksKey)).then_some(offset)
    }

    /// The offset of the newest message of `key` below `offset`.
    pub fn last_before(&self, key: KeyHash, offset: u64) -> Option<u64> {
        let (found, earlier) = self.keys.key_before((key, offset))?;
        (found == key).then_some(earlier)
    }

    /// The offsets of the messages of `key`.
    pub fn queue(&self, key: KeyHash) -> impl Iterator<Item = u64> {
        let rows = self.keys.iter_from((key, 0));
        rows.map_while(move |((found, offset), ())| (found == key).then_some(offset))
    }

    /// The offsets of the messages of `key` after `offset`.
    pub fn successors(&self, key: KeyHash, offset: u64) -> impl Iterator<Item = u64> {
        let rows = self.keys.iter_from((key, offset + 1));
        rows.map_while(move |((found, later), ())| (found == key).then_some(later))
    }

    /// The lowest key above `after`.
    pub fn next_key(&self, after: KeyHash) -> Option<KeyHash> {
        let ((key, _), ()) = self.keys.iter_from((after, u64::MAX)).next()?;
        Some(key)
    }

    /// The delayed and retried messages that can be leased, in delivery order.
    pub fn due(&self, now_ms: u64) -> impl Iterator<Item = ParkedMessage> {
        let timers = self.timers.iter_from(Due::default()).map(|(due, ())| due);
        timers
            .take_while(move |due| due.at_ms <= now_ms)
            .filter_map(|due| self.get(due.offset))
    }

    pub fn next_due_after(&self, now_ms: u64) -> Option<u64> {
        let last_due = Due {
            at_ms: now_ms,
            offset: u64::MAX,
        };
        let (due, ()) = self.timers.iter_from(last_due).next()?;
        Some(due.at_ms)
    }

    /// The redriven messages that can be leased, in delivery order.
    pub fn redriven(&self) -> impl Iterator<Item = ParkedMessage> {
        self.redriven
            .iter_from(Due::default())
            .filter_map(|(due, ())| self.get(due.offset))
    }

    pub fn redriven_ready(&self) -> usize {
        self.redriven.len()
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
            .range(offset..)
            .filter_map(|(_, failure)| encoding::decode(failure).ok())
    }

    /// The offsets of the messages for which [`Self::has_failure`] holds.
    pub fn failure_offsets(&self) -> impl Iterator<Item = u64> {
        self.failures.keys().copied()
    }

    pub fn has_failure(&self, offset: u64) -> bool {
        self.failures.contains_key(&offset)
    }

    pub fn failure(&self, offset: u64) -> Option<PausedKey> {
        encoding::decode(self.failures.get(&offset)?).ok()
    }

    pub fn put(&mut self, offset: u64, message: ParkedMessage) {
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

    pub fn put_failure(&mut self, failure: &PausedKey) {
        self.remove_failure(failure.offset.0);
        let bytes = encoding::encode(failure, 0);
        self.failure_bytes += bytes.len() + FAILURE_OVERHEAD_BYTES;
        self.failures.insert(failure.offset.0, bytes.into());
    }

    pub fn remove(&mut self, offset: u64) {
        self.remove_message(offset);
        self.remove_failure(offset);
    }

    /// Sets whether the message can be leased once it is due.
    pub fn set_ready(&mut self, offset: u64, is_ready: bool) {
        let Some(message) = self.get(offset) else {
            return;
        };
        let queue = match message.reason {
            Reason::Delayed | Reason::Retry => &mut self.timers,
            Reason::Redriven => &mut self.redriven,
            Reason::Waiting if is_ready => return self.waiting.push(offset),
            Reason::Waiting => return self.waiting.remove(offset),
            Reason::Paused | Reason::Lost => return,
        };
        let due = Due {
            at_ms: message.due_ms,
            offset,
        };
        if is_ready {
            queue.insert(due, ());
        } else {
            queue.remove(due);
        }
    }

    fn remove_message(&mut self, offset: u64) {
        self.set_ready(offset, false);
        if let Some(message) = self.messages.remove(offset).map(Packed::unpack) {
            self.keys.remove((message.key, offset));
            self.counts[message.reason as usize] -= 1;
            self.tombstone_count -= u64::from(message.is_tombstone());
            self.copy_bytes[message.reason as usize] -= message.copy.bytes as u64;
        }
    }

    fn remove_failure(&mut self, offset: u64) {
        if let Some(bytes) = self.failures.remove(&offset) {
            self.failure_bytes -= bytes.len() + FAILURE_OVERHEAD_BYTES;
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
        for queue in [&self.timers, &self.redriven] {
            queue.check_invariants(checker);
            for (due, ()) in queue.iter_from(Due::default()) {
                invariant_eq!(
                    1,
                    self.get(due.offset).map(|message| message.due_ms),
                    Some(due.at_ms)
                );
            }
        }
    }
}
