//! The transactions of one partition and its [`Voids`], as derived from its log.
//!
//! Invariants:
//! 1. [`TransactionTable::record`] is called for every batch in log order, and [`TransactionTable::truncate`] reverts it.
//! 2. A producer has at most one open transaction, which follows its last marker.
//! 3. `unsettled` has every marker that may be uncommitted.
//! 4. The aborted ranges of a producer are disjoint, and contain none of its committed records.
//! 5. Every offset in `starts` is the first of an open transaction, so only those hold back the last stable
//!    offset.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::ops::Range;

use corelog_batch::BatchHeader;
use corelog_batch::transaction::EndMarker;
use minicbor::{Decode, Encode};

use super::markers::{ABORTED_MAX, OpenTransaction, has_transactional_records};
use super::voids::{SPAN_BYTES_MAX, SPANS_MAX, Voids};
use crate::ids::{Offset, Producer, ProducerEpoch, ProducerId, TransactionSerial};
use crate::invariants::{Checker, invariant};
use crate::limits::PRODUCERS_PER_PARTITION_MAX;
use crate::mutations::{Rule, holds};
use crate::producer::batch_producer;

/// Maximum number of uncommitted markers.
const UNSETTLED_MAX: usize = 16_384;
/// The number of aborted ranges or markers that take as much memory as one entry of the producer table.
const ITEMS_PER_ENTRY: usize = 6;
/// Maximum number of open transactions whose offsets are summarized. The records of further ones never count as voids.
const SUMMARIZED_OPEN_MAX: usize = 128;
/// Maximum number of spans for each of them.
const OPEN_SPANS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Open {
    #[n(0)]
    epoch: ProducerEpoch,
    #[n(1)]
    first: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct LastMarker {
    #[n(0)]
    offset: Offset,
    /// The highest serial number among the producer's markers.
    #[n(1)]
    serial: Option<TransactionSerial>,
    /// Whether the producer has committed nothing since its last aborted range, which its next abort may then extend.
    #[n(2)]
    follows_abort: bool,
}

/// A marker, with the state that it has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Unsettled {
    #[n(0)]
    offset: Offset,
    #[n(1)]
    producer: ProducerId,
    #[n(2)]
    open: Option<Open>,
    #[n(3)]
    previous: Option<LastMarker>,
}

/// The open and the aborted transactions of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TransactionTable {
    #[n(0)]
    open: BTreeMap<ProducerId, Open>,
    #[n(1)]
    markers: BTreeMap<ProducerId, LastMarker>,
    #[n(2)]
    unsettled: VecDeque<Unsettled>,
    /// The first offset of each aborted range, by producer and exclusive end.
    #[n(3)]
    aborted: BTreeMap<(ProducerId, Offset), Offset>,
    #[cbor(n(4), skip_if = "Voids::is_empty")]
    voids: Voids,
    /// The offsets of open transactions, which become voids after an abort.
    #[cbor(n(5), skip_if = "BTreeMap::is_empty")]
    undecided: BTreeMap<ProducerId, Voids>,
    /// The first offsets of `open`.
    #[cbor(skip)]
    starts: BTreeSet<Offset>,
    /// No aborted range ends below this offset.
    #[cbor(skip)]
    pruned_to: Offset,
}

impl TransactionTable {
    /// Upper bound of the encoded size, in bytes. A number takes at most nine bytes, so an entry of a map takes at most 32.
    /// Each transaction that is open at the limit of aborted ranges can add another.
    pub(crate) const ENCODED_BYTES_MAX: usize = {
        let open = PRODUCERS_PER_PARTITION_MAX;
        let markers = 2 * PRODUCERS_PER_PARTITION_MAX;
        let spans = SPANS_MAX + 1 + SUMMARIZED_OPEN_MAX * (OPEN_SPANS_MAX + 1);
        32 * (open + markers + ABORTED_MAX + open) + 64 * UNSETTLED_MAX + SPAN_BYTES_MAX * spans
    };

    /// Whether the table knows of no transaction and no void.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
            && self.markers.is_empty()
            && self.aborted.is_empty()
            && self.unsettled.is_empty()
            && self.voids.is_empty()
    }

    /// Whether the table has an aborted range.
    pub(crate) fn has_aborted(&self) -> bool {
        !self.aborted.is_empty()
    }

    /// Whether [`Self::record`] would change a table.
    pub(crate) fn is_affected_by(header: &BatchHeader) -> bool {
        header.attributes.is_transactional() || header.record_count <= header.last_offset_delta
    }

    /// The offsets without a message, including deleted ones.
    pub fn voids(&self) -> &Voids {
        &self.voids
    }

    /// The same, for compaction and for the boundaries of segments.
    pub(crate) fn voids_mut(&mut self) -> &mut Voids {
        &mut self.voids
    }

    /// Takes the last marker of each producer as the voids of a snapshot that has none, such as one of version 0.1.0.
    pub(super) fn infer_voids(&mut self) {
        if self.voids.is_empty() {
            let markers = BTreeSet::from_iter(self.markers.values().map(|marker| marker.offset));
            for offset in markers {
                self.voids
                    .add(offset..Offset(offset.get().saturating_add(1)));
            }
        }
    }

    /// The size of the table, in entries of [`crate::producer::ENTRY_BYTES`].
    pub(crate) fn entries(&self) -> usize {
        (self.open.len() + self.markers.len() + self.aborted.len()) / ITEMS_PER_ENTRY
    }

    /// The number of producers whose last marker is remembered.
    pub(crate) fn markers(&self) -> usize {
        self.markers.len()
    }

    /// Whether the producer has an open transaction or a remembered marker.
    pub(crate) fn contains(&self, producer: ProducerId) -> bool {
        self.open.contains_key(&producer) || self.markers.contains_key(&producer)
    }

    /// Applies the batch at `offset`.
    #[inline]
    pub fn record(&mut self, header: &BatchHeader, batch: &[u8], offset: Offset) {
        if Self::is_affected_by(header) {
            self.apply(header, batch, offset);
        }
    }

    fn apply(&mut self, header: &BatchHeader, batch: &[u8], offset: Offset) {
        let offsets = offset..offset.plus(u64::from(header.last_offset_delta.unsigned_abs()) + 1);
        if has_transactional_records(header) {
            if let Some(Producer { id, epoch }) = batch_producer(header) {
                let first = if holds(Rule::TransactionStartsAtWrite) {
                    offset
                } else {
                    self.markers.get(&id).map_or(offset, |marker| marker.offset)
                };
                let open = self.open.entry(id).or_insert(Open { epoch, first });
                self.starts.insert(open.first);
                if self.undecided.len() < SUMMARIZED_OPEN_MAX || self.undecided.contains_key(&id) {
                    let undecided = self.undecided.entry(id).or_default();
                    undecided.add(offsets);
                    undecided.shrink_to(OPEN_SPANS_MAX);
                }
            }
        } else if let Some(marker) = EndMarker::parse(header, batch)
            && let Ok(id) = u64::try_from(header.producer_id)
        {
            self.voids.add(offsets);
            self.end(ProducerId(id), marker, offset);
        } else {
            // A replica or a mirror copies a batch that compaction has already thinned out.
            let messages = header.record_count.unsigned_abs().into();
            self.voids.add_some(offsets, messages);
        }
    }

    fn end(&mut self, producer: ProducerId, marker: EndMarker, offset: Offset) {
        if let Some(undecided) = self.undecided.remove(&producer)
            && !marker.is_commit
        {
            self.voids.extend(undecided);
        }
        let open = self.open.remove(&producer);
        let previous = self.markers.get(&producer).copied();
        let follows_abort = previous.is_some_and(|previous| previous.follows_abort);
        if let Some(Open { mut first, .. }) = open {
            self.starts.remove(&first);
            if !marker.is_commit && holds(Rule::AbortIndexed) {
                // A producer that fails repeatedly then needs only one entry.
                let mut earlier = self
                    .aborted
                    .range((producer, Offset::ZERO)..(producer, offset));
                if follows_abort && let Some((&key, &start)) = earlier.next_back() {
                    self.aborted.remove(&key);
                    first = start;
                }
                self.aborted.insert((producer, offset), first);
            }
        }
        let last = LastMarker {
            offset,
            serial: marker
                .serial
                .map(TransactionSerial)
                .max(previous.and_then(|previous| previous.serial)),
            follows_abort: !marker.is_commit && (open.is_some() || follows_abort),
        };
        self.markers.insert(producer, last);
        if self.markers.len() > 2 * PRODUCERS_PER_PARTITION_MAX {
            let mut offsets = Vec::from_iter(self.markers.values().map(|marker| marker.offset));
            let keep_from = *offsets
                .select_nth_unstable(PRODUCERS_PER_PARTITION_MAX / 2)
                .1;
            self.forget_markers(keep_from, |_| false);
        }
        // The leader has appended this marker, so the oldest one was committed.
        if self.unsettled.len() >= UNSETTLED_MAX {
            self.unsettled.pop_front();
        }
        self.unsettled.push_back(Unsettled {
            offset,
            producer,
            open,
            previous,
        });
    }

    /// Records that the log is committed below `high_watermark`.
    pub(crate) fn settle(&mut self, high_watermark: Offset) {
        while self
            .unsettled
            .pop_front_if(|marker| marker.offset < high_watermark)
            .is_some()
        {}
    }

    /// Reverts the batches at and above `end`.
    pub(crate) fn truncate(&mut self, end: Offset) {
        let mut voids_end = end;
        while let Some(marker) = self.unsettled.pop_back_if(|marker| marker.offset >= end) {
            let producer = marker.producer;
            self.markers.remove(&producer);
            self.markers
                .extend(marker.previous.map(|previous| (producer, previous)));
            self.open.remove(&producer);
            let open = match marker.open {
                Some(open) if holds(Rule::TransactionReopened) => open,
                _ => continue,
            };
            self.open.insert(producer, open);
            let later = (producer, marker.offset)..=(producer, Offset(u64::MAX));
            let range = self.aborted.extract_if(later, |_, _| true).next();
            if range.is_some() {
                // The transaction is open again, and may yet commit.
                voids_end = voids_end.min(open.first);
            }
            if let Some((_, first)) = range
                && first < open.first
            {
                let previous_end = marker
                    .previous
                    .map_or(open.first, |previous| previous.offset);
                self.aborted.insert((producer, previous_end), first);
            }
        }
        self.open.retain(|_, open| open.first < end);
        // Only `unsafe-recover` truncates committed markers. Their outcome stands.
        self.markers.retain(|_, marker| marker.offset < end);
        self.voids = self.voids.within(Offset::ZERO..voids_end);
        self.undecided.retain(|id, undecided| {
            *undecided = undecided.within(Offset::ZERO..end);
            self.open.contains_key(id) && !undecided.is_empty()
        });
        let cut = Vec::from_iter(
            self.aborted
                .extract_if(.., |(_, range_end), _| *range_end > end),
        );
        let cut = cut.into_iter().filter(|(_, first)| *first < end);
        self.aborted
            .extend(cut.map(|((producer, _), first)| ((producer, end), first)));
        self.reindex();
    }

    /// Rebuilds the state that is not encoded.
    pub(crate) fn reindex(&mut self) {
        self.starts = self
            .open
            .values()
            .map(|transaction| transaction.first)
            .collect();
        self.pruned_to = Offset::ZERO;
    }

    /// The table of a log that starts at the committed `offset`.
    pub(crate) fn as_of(&self, offset: Offset) -> Self {
        let mut table = Self {
            open: self.open.clone(),
            markers: self.markers.clone(),
            unsettled: self.unsettled.clone(),
            voids: self.voids.clone(),
            undecided: self.undecided.clone(),
            ..Self::default()
        };
        table.truncate(offset);
        table.unsettled.clear();
        table
    }

    /// The first offset of the oldest transaction without a committed marker, or else `high_watermark`.
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let uncommitted = self
            .unsettled
            .iter()
            .rev()
            .take_while(|marker| marker.offset >= high_watermark);
        let ending = uncommitted.filter_map(|marker| Some(marker.open?.first));
        let mut stable = high_watermark;
        if holds(Rule::MarkerCommitted) {
            stable = ending.fold(stable, Offset::min);
        }
        if holds(Rule::OpenTransactionHidden)
            && let Some(first) = self.starts.first()
        {
            stable = stable.min(*first);
        }
        stable
    }

    /// Whether the producer's transactional batch at `offset` is aborted.
    pub fn is_aborted(&self, producer: ProducerId, offset: Offset) -> bool {
        let later = (producer, offset.plus(1))..=(producer, Offset(u64::MAX));
        self.aborted
            .range(later)
            .next()
            .is_some_and(|(_, first)| *first <= offset)
    }

    /// The aborted ranges that overlap `offsets`, ordered by producer. One range may span several transactions.
    pub fn aborted_between(
        &self,
        offsets: Range<Offset>,
    ) -> impl Iterator<Item = (ProducerId, Range<Offset>)> {
        let ranges = self
            .aborted
            .iter()
            .map(|(&(producer, end), &first)| (producer, first..end));
        ranges.filter(move |(_, range)| range.start < offsets.end && range.end > offsets.start)
    }

    /// Drops the aborted ranges that end below `offset`. The caller guarantees that their records cannot be read.
    pub fn forget_aborted_below(&mut self, offset: Offset) {
        if offset > self.pruned_to {
            self.pruned_to = offset;
            self.aborted.retain(|(_, end), _| *end >= offset);
        }
    }

    /// Drops the markers below `offset`, except those of producers that are tracked or have an open transaction.
    pub(crate) fn forget_markers(
        &mut self,
        offset: Offset,
        is_tracked: impl Fn(ProducerId) -> bool,
    ) {
        let is_needed = |id: &ProducerId| self.open.contains_key(id) || is_tracked(*id);
        self.markers
            .retain(|id, marker| marker.offset >= offset || is_needed(id));
    }

    /// Whether `offset` has the producer's last marker, which is needed to recognize delayed duplicates.
    pub fn is_last_marker(&self, producer: ProducerId, offset: Offset) -> bool {
        self.markers
            .get(&producer)
            .is_some_and(|marker| marker.offset == offset)
    }

    /// If the log has a marker of this or a later transaction, the offset of the producer's last marker.
    pub(crate) fn marker_of(
        &self,
        producer: ProducerId,
        serial: TransactionSerial,
    ) -> Option<Offset> {
        let marker = self.markers.get(&producer)?;
        (marker.serial? >= serial).then_some(marker.offset)
    }

    /// The epoch of the producer's open transaction.
    pub(crate) fn open_epoch(&self, producer: ProducerId) -> Option<ProducerEpoch> {
        Some(self.open.get(&producer)?.epoch)
    }

    /// The open transactions, ordered by producer id.
    pub fn open(&self) -> impl Iterator<Item = OpenTransaction> {
        self.open.iter().map(|(&id, open)| OpenTransaction {
            producer: Producer {
                id,
                epoch: open.epoch,
            },
            first_offset: open.first,
        })
    }

    /// Whether another transaction may start.
    pub(crate) fn admits_transaction(&self) -> bool {
        self.aborted.len() < ABORTED_MAX && self.open.len() < PRODUCERS_PER_PARTITION_MAX
    }

    /// Whether another marker may be appended (invariant 3).
    pub(crate) fn admits_marker(&self) -> bool {
        self.unsettled.len() < UNSETTLED_MAX
    }

    pub(crate) fn check_invariants(&self, checker: &mut Checker) {
        let indexed = checker
            .walk(self.open.values())
            .filter(|open| self.starts.contains(&open.first));
        invariant!(
            5,
            self.starts.len() <= indexed.count(),
            "transactions start at {:?}, but {:?} are open",
            self.starts,
            self.open
        );
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;
    use corelog_batch::{BatchBuilder, BatchOptions};

    use super::*;
    use crate::tests::rng::Rng;

    /// A producer and, for a marker, whether it commits.
    type Step = (u64, Option<bool>);

    fn batch((id, is_commit): Step, offset: usize) -> Bytes {
        if let Some(is_commit) = is_commit {
            let serial = Some(offset as u64);
            return EndMarker { is_commit, serial }
                .to_batch(id as i64, 0, 0)
                .unwrap();
        }
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: id as i64,
            producer_epoch: 0,
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        });
        builder.append(0, None, None, &[]).unwrap();
        builder.build().unwrap().freeze()
    }

    #[test]
    fn markers_and_aborted_records_are_voids() {
        let mut table = TransactionTable::default();
        let (commit, abort) = (Some(true), Some(false));
        let log = [(1, None), (2, None), (2, commit), (1, None), (1, abort)];
        for (offset, step) in log.into_iter().enumerate() {
            let bytes = batch(step, offset);
            let header = BatchHeader::parse(&bytes).unwrap();
            table.record(&header, &bytes, Offset(offset as u64));
            table = crate::encoding::decode(&crate::encoding::encode(&table, 0)).unwrap();
        }
        assert_eq!(table.voids().messages(0..5), 1);
        assert_eq!(table.voids().messages(2..5), 0);
        assert_eq!(table.voids().run_before(Offset(4)), 2);

        let mut without_voids = TransactionTable {
            voids: Voids::default(),
            ..table.clone()
        };
        without_voids.infer_voids();
        assert_eq!(without_voids.voids().messages(0..5), 3);

        table.truncate(Offset(4));
        assert_eq!(table.voids().messages(0..2), 2);
    }

    #[test]
    fn table_agrees_with_a_scan_of_the_log_after_truncations_and_snapshots() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut table = TransactionTable::default();
            let mut log = Vec::<Step>::new();
            let mut committed = 0;
            for _ in 0..80 {
                let uncommitted = rng.between(committed as u64, log.len() as u64) as usize;
                match rng.below(12) {
                    0 => {
                        log.truncate(uncommitted);
                        table.truncate(Offset(uncommitted as u64));
                    }
                    1 => {
                        committed = uncommitted;
                        table.settle(Offset(committed as u64));
                    }
                    2 => {
                        table =
                            crate::encoding::decode(&crate::encoding::encode(&table, 0)).unwrap();
                        table.reindex();
                    }
                    _ => {
                        let step = (
                            rng.below(2),
                            rng.pick(&[None, None, Some(false), Some(false), Some(true)]),
                        );
                        let bytes = batch(step, log.len());
                        table.record(
                            &BatchHeader::parse(&bytes).unwrap(),
                            &bytes,
                            Offset(log.len() as u64),
                        );
                        log.push(step);
                    }
                }
                let mut stable = committed;
                for (offset, &(id, _)) in log.iter().enumerate().filter(|entry| entry.1.1.is_none())
                {
                    let end = (offset..log.len())
                        .find(|index| log[*index].0 == id && log[*index].1.is_some());
                    let is_aborted = end.is_some_and(|end| log[end].1 == Some(false));
                    assert_eq!(
                        table.is_aborted(ProducerId(id), Offset(offset as u64)),
                        is_aborted,
                        "{log:?}"
                    );
                    if end.is_none_or(|end| end >= committed) {
                        stable = stable.min(offset);
                    }
                }
                assert_eq!(
                    table.last_stable_offset(Offset(committed as u64)),
                    Offset(stable as u64),
                    "{log:?}"
                );
                for id in 0..2 {
                    let last = log
                        .iter()
                        .rposition(|entry| entry.0 == id && entry.1.is_some());
                    let found = table.marker_of(ProducerId(id), TransactionSerial::ZERO);
                    assert_eq!(found, last.map(|index| Offset(index as u64)), "{log:?}");
                }
            }
        }
    }
}
