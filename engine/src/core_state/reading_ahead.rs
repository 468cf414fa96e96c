//! Reading ahead of those who catch up.
//!
//! Whoever reads from the disk will ask for what comes next once the answer has reached him. It is read
//! meanwhile, so that disk and network work at the same time. Only what is committed is read, and that never
//! changes, so nothing here can become wrong.
//!
//! Invariants:
//! 1. Every stretch has its bytes reserved in the core's budget, from the read's beginning until it is served or
//!    forgotten.
//! 2. At most [`STRETCHES_AHEAD_MAX`] are kept; the oldest is forgotten for a new one, and for any request that
//!    needs its room, and so is any that nobody has asked for in [`AHEAD_MS`].

use alloc::collections::BTreeMap;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::fetching::Slot;
use super::{CoreState, ReadPurpose};
use crate::effect::Effects;
use crate::identity::{Offset, PartitionId};
use crate::limits::STRETCHES_AHEAD_MAX;
use crate::log::{LogFault, Pieces, ReadId, Started};
use crate::replica::queue;
use crate::request::RequestId;
use crate::time::{Monotonic, Now};

/// A stretch that nobody has asked for is forgotten after this long, in milliseconds.
const AHEAD_MS: u64 = 1_000;

/// What is read, or was read, before anybody asked.
#[derive(Debug)]
struct Stretch {
    content: Content,
    bytes_max: usize,
    since: Monotonic,
}

#[derive(Debug)]
enum Content {
    Reading(ReadId),
    Read(Pieces),
}

/// The stretches of one core, by where they begin.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    stretches: BTreeMap<(PartitionId, Offset), Stretch>,
}

/// What there is for a fetch.
pub(super) enum Ahead {
    /// These batches.
    Read(Pieces),
    /// A read that has begun and fills the fetch's slot in its time.
    Reading(Slot),
}

impl CoreState {
    /// What was read ahead for `offset`, at most `bytes_max` of it. A read that is still under way is handed to the
    /// fetch.
    pub(super) fn take_ahead(
        &mut self,
        (id, index): (RequestId, usize),
        partition: PartitionId,
        offset: Offset,
        bytes_max: usize,
    ) -> Option<Ahead> {
        let key = (partition, offset);
        if self.ahead.stretches.get(&key)?.bytes_max > bytes_max {
            return None;
        }
        let stretch = self.ahead.stretches.remove(&key)?;
        match stretch.content {
            Content::Read(pieces) => {
                self.budget.release(stretch.bytes_max);
                Some(Ahead::Read(pieces))
            }
            Content::Reading(read) => {
                let purpose = ReadPurpose::Fetch(id, index, stretch.bytes_max);
                self.reads.insert((partition, read), purpose);
                Some(Ahead::Reading(Slot::Pending))
            }
        }
    }

    /// Reads what follows `served`, if that is on the disk and there is room for it.
    pub(super) fn read_ahead(
        &mut self,
        partition: PartitionId,
        served: &[Bytes],
        bytes_max: usize,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(next) = end_of(served) else {
            return;
        };
        let Some(replica) = self.replicas.get(&partition) else {
            return;
        };
        let watermark = replica.watermark();
        let is_wanted = next < watermark
            && next >= replica.log.start()
            && replica.check_readable().is_ok()
            && replica.read_tail(next, 1, watermark).is_none()
            && !self.ahead.stretches.contains_key(&(partition, next));
        if !is_wanted || self.stopping {
            return;
        }
        if self.ahead.stretches.len() >= STRETCHES_AHEAD_MAX {
            self.forget_oldest_ahead();
        }
        if self.budget.reserve(bytes_max).is_err() {
            return;
        }
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return self.budget.release(bytes_max);
        };
        let mut disk = queue(&mut self.operations, effects);
        let content = match replica
            .log
            .read_bounded(next, bytes_max, watermark, &mut disk)
        {
            Started::Ready(pieces) => Content::Read(pieces),
            Started::Pending(read) => {
                let purpose = ReadPurpose::Ahead(next);
                self.reads.insert((partition, read), purpose);
                Content::Reading(read)
            }
        };
        self.touched.insert(partition);
        let stretch = Stretch {
            content,
            bytes_max,
            since: now.monotonic,
        };
        self.ahead.stretches.insert((partition, next), stretch);
    }

    /// Bytes of the budget that are held for what nobody has asked for yet.
    pub fn read_ahead_bytes(&self) -> usize {
        let stretches = self.ahead.stretches.values();
        stretches.map(|stretch| stretch.bytes_max).sum()
    }

    /// A read ahead of everybody is done. What went wrong is met again, and told, by whoever asks.
    pub(super) fn on_read_ahead(
        &mut self,
        partition: PartitionId,
        offset: Offset,
        result: Result<Pieces, LogFault>,
    ) {
        let key = (partition, offset);
        match (result, self.ahead.stretches.get_mut(&key)) {
            (Ok(pieces), Some(stretch)) if !pieces.is_empty() => {
                stretch.content = Content::Read(pieces);
            }
            _ => self.forget_ahead(key),
        }
    }

    /// Forgets what nobody came for, and after the end of a partition all that was read of it.
    pub(super) fn forget_old_ahead(&mut self, now: Now) {
        let is_old = |stretch: &Stretch| now.monotonic >= stretch.since.plus_ms(AHEAD_MS);
        let old: alloc::vec::Vec<_> = self
            .ahead
            .stretches
            .iter()
            .filter(|((partition, _), stretch)| {
                is_old(stretch) || !self.replicas.contains_key(partition)
            })
            .map(|(key, _)| *key)
            .collect();
        old.into_iter().for_each(|key| self.forget_ahead(key));
    }

    /// Makes room; `false` if there is nothing to forget.
    pub(super) fn forget_oldest_ahead(&mut self) -> bool {
        let stretches = self.ahead.stretches.iter();
        let oldest = stretches.min_by_key(|(_, stretch)| stretch.since);
        let oldest = oldest.map(|(key, _)| *key);
        oldest.into_iter().for_each(|key| self.forget_ahead(key));
        oldest.is_some()
    }

    fn forget_ahead(&mut self, key: (PartitionId, Offset)) {
        if let Some(stretch) = self.ahead.stretches.remove(&key) {
            self.budget.release(stretch.bytes_max);
        }
    }
}

/// One past the last record of whole batches.
fn end_of(batches: &[Bytes]) -> Option<Offset> {
    let mut rest = batches.last()?.clone();
    loop {
        let header = BatchHeader::parse(&rest).ok()?;
        let batch_bytes = header.batch_bytes();
        if batch_bytes >= rest.len() {
            let records = u64::from(header.last_offset_delta.unsigned_abs()) + 1;
            return Some(Offset::from_wire(header.base_offset)?.plus(records));
        }
        rest = rest.slice(batch_bytes..);
    }
}
