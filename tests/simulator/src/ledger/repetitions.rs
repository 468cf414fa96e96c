//! Checks the records that a deduplication window leaves out of their batches. The window must outlast the run.

use std::collections::{BTreeMap, BTreeSet};

use corelog_batch::{BatchHeader, HEADER_BYTES, RecordRef, headers, record_refs};
use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::producer::RepeatedRecord;

use super::{BatchIndex, Ledger, SentBatch};
use crate::violation::{CheckResult, ensure};

/// The promise of a deduplication window.
pub const STORED_ONCE: &str = "a key and message id are stored once";
const REPORTED: &str = "a publish is answered with the position of its message";

/// The records of an uncompressed batch.
fn records(bytes: &[u8]) -> Vec<RecordRef<'_>> {
    let header = BatchHeader::parse(bytes).unwrap_or_else(|error| unreachable!("{error}"));
    record_refs(&header, &bytes[HEADER_BYTES..])
        .flatten()
        .collect()
}

fn is_same_record(sent: &RecordRef<'_>, stored: &RecordRef<'_>) -> bool {
    (sent.timestamp_delta, sent.key, sent.value)
        == (stored.timestamp_delta, stored.key, stored.value)
        && sent.headers.clone().eq(stored.headers.clone())
}

impl SentBatch {
    /// Whether a deduplication window has left out the record with this index.
    pub fn is_omitted(&self, index: u64) -> bool {
        self.omitted
            .as_ref()
            .is_some_and(|omitted| omitted.contains(&index))
    }

    /// The topic, the key and the message id of each record that has them.
    fn names(&self) -> Vec<Option<(TopicId, String, String)>> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let name = |record: RecordRef<'_>| {
            let id = headers::last(record.headers, headers::MESSAGE_ID)?;
            Some((self.partition.topic, text(record.key?), text(id)))
        };
        records(&self.batch.bytes).into_iter().map(name).collect()
    }
}

impl Ledger {
    /// Permits the leader of a partition to leave out repeated records.
    pub fn permit_deduplication(&mut self, partition: PartitionId) {
        self.partitions.entry(partition).or_default().deduplicates = true;
    }

    fn deduplicates(&self, partition: PartitionId) -> bool {
        self.history(partition)
            .is_some_and(|history| history.deduplicates)
    }

    /// Finds the batch from which this one remains without its repeated records.
    pub(super) fn find_original(
        &self,
        partition: PartitionId,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Option<BatchIndex> {
        if !self.deduplicates(partition) {
            return None;
        }
        let stored = records(bytes);
        let identity = |header: &BatchHeader| {
            let producer = (header.producer_id, header.producer_epoch);
            (producer, header.base_sequence, header.last_offset_delta)
        };
        self.sent.iter().position(|sent| {
            let bytes = &sent.batch.bytes;
            let has_identity = sent.partition == partition
                && BatchHeader::parse(bytes).is_ok_and(|own| identity(&own) == identity(header));
            has_identity && {
                let original = records(bytes);
                (stored.iter())
                    .all(|record| is_same_record(&original[record.offset_delta as usize], record))
            }
        })
    }

    /// Records the form in which a batch was read.
    pub(super) fn record_stored(
        &mut self,
        index: BatchIndex,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> CheckResult {
        if !self.deduplicates(self.sent[index].partition) {
            return Ok(());
        }
        let mut omitted = BTreeSet::from_iter(0..=header.last_offset_delta as u64);
        for record in records(bytes) {
            omitted.remove(&(record.offset_delta as u64));
        }
        self.record_omitted(index, omitted)
    }

    /// Records the repeated records that the acknowledgment of a batch lists.
    ///
    /// # Errors
    /// If the stored batch lacks other records.
    pub fn record_repeated(
        &mut self,
        index: BatchIndex,
        repeated: &[RepeatedRecord],
    ) -> CheckResult {
        self.repeated
            .extend(repeated.iter().map(|record| (index, *record)));
        let omitted = repeated.iter().map(|record| record.index.into());
        self.record_omitted(index, omitted.collect())
    }

    fn record_omitted(&mut self, index: BatchIndex, omitted: BTreeSet<u64>) -> CheckResult {
        let partition = self.sent[index].partition;
        let is_intact = self.is_intact(partition);
        let known = self.sent[index]
            .omitted
            .get_or_insert_with(|| omitted.clone());
        ensure(*known == omitted || !is_intact, REPORTED, || {
            format!("{partition}: batch {index} lacks the records {known:?}, and then {omitted:?}")
        })
    }

    /// After a full read, checks invariant 6.
    ///
    /// # Errors
    /// If a message is stored twice, or a record was left out although its message is not where that was reported.
    pub fn check_repetitions(&self) -> CheckResult {
        let mut partitions = self.partitions.values();
        if partitions.any(|history| history.deduplicates && history.corrupted) {
            return Ok(());
        }
        let mut positions = BTreeMap::new();
        let mut omitted = Vec::new();
        for sent in self
            .sent
            .iter()
            .filter(|sent| self.deduplicates(sent.partition))
        {
            let Some(base) = sent.offset else { continue };
            for (index, name) in (0..).zip(sent.names()) {
                if sent.is_omitted(index) {
                    omitted.push((name, None));
                } else if let Some(name) = name {
                    let position = (sent.partition.partition, base + index);
                    let earlier = positions.insert(name.clone(), position);
                    ensure(earlier.is_none(), STORED_ONCE, || {
                        format!("{name:?} is at {earlier:?} and {position:?}")
                    })?;
                }
            }
        }
        for (index, record) in &self.repeated {
            let name = self.sent[*index].names().swap_remove(record.index as usize);
            omitted.push((name, Some((record.partition, record.offset.get()))));
        }
        omitted.into_iter().try_for_each(|(name, reported)| {
            let actual = name.as_ref().and_then(|name| positions.get(name));
            let is_stored = actual.is_some_and(|actual| reported.is_none_or(|at| at == *actual));
            ensure(is_stored, REPORTED, || {
                format!("{name:?} was left out, reported at {reported:?}, and is at {actual:?}")
            })
        })
    }
}
