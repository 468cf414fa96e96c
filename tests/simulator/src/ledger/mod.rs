//! Records publish and fetch responses and checks that they are consistent.
//!
//! Invariants of an uncorrupted partition ([`Ledger::is_intact`]):
//! 1. An offset is assigned only once: batches never overlap.
//! 2. A batch is stored only once: a duplicate returns the original offset.
//! 3. Every read of an offset returns the data that was published there.
//! 4. The high watermark and log start offset never decrease, and acknowledged batches are below
//!    the high watermark.
//! 5. A producer's batches are stored in sequence order, without gaps.
//! 6. With a deduplication window, each key and message id is stored once, where its publishes report it ([`repetitions`]).
//!
//! In a compacted partition, [`super::cluster::invariants`] checks invariant 3 for the batches that are known.
//!
//! A corrupted partition may lose data, but must never serve bytes that were not published to it.

pub mod repetitions;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_batch::{BatchHeader, HEADER_BYTES};
use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::metadata::TimestampType;
use corelog_engine::producer::RepeatedRecord;

use super::batches::{GeneratedBatch, ProducerSequence, sequence_after};
use super::violation::{CheckResult, Violation, ensure};

/// The index of a batch in the [`Ledger`].
pub type BatchIndex = usize;

/// A batch sent by a client.
#[derive(Clone, Debug)]
pub struct SentBatch {
    /// Target partition.
    pub partition: PartitionId,
    /// The batch contents.
    pub batch: GeneratedBatch,
    /// The base offset at which the batch was acknowledged or read.
    pub offset: Option<u64>,
    /// Whether the broker acknowledged the batch.
    pub acknowledged: bool,
    /// Whether the broker-assigned append time is known.
    pub has_append_time: bool,
    /// Whether a broker wrote the batch to end a transaction.
    pub is_marker: bool,
    /// The indexes of the records that a deduplication window has left out, once the batch was acknowledged or read.
    pub omitted: Option<BTreeSet<u64>>,
}

/// The observed history of one partition.
#[derive(Debug, Default)]
pub struct PartitionHistory {
    /// Batches by offset.
    pub by_offset: BTreeMap<u64, BatchIndex>,
    /// Batches read from an internal topic, by offset.
    pub internal: BTreeMap<u64, Bytes>,
    /// The largest high watermark reported to a client.
    pub high_watermark: u64,
    /// The largest log start offset reported to a client.
    pub log_start_offset: u64,
    /// One past the last acknowledged record.
    pub acknowledged_end: u64,
    /// Whether the core has applied the topic's deletion.
    pub is_deleted: bool,
    /// Whether time-based or size-based retention was ever enabled.
    pub has_retention: bool,
    /// Whether the topic uses `LogAppendTime`.
    pub uses_append_time: bool,
    is_internal: bool,
    is_compacted: bool,
    deduplicates: bool,
    corrupted: bool,
}

/// All sent batches and the observed history of every partition.
#[derive(Debug, Default)]
pub struct Ledger {
    sent: Vec<SentBatch>,
    by_body: BTreeMap<(u32, usize), Vec<BatchIndex>>,
    partitions: BTreeMap<PartitionId, PartitionHistory>,
    has_markers: bool,
    /// The records that acknowledgments have reported as repeated.
    repeated: Vec<(BatchIndex, RepeatedRecord)>,
}

fn body_fingerprint(bytes: &[u8]) -> (u32, usize) {
    let body = bytes.get(HEADER_BYTES..).unwrap_or_default();
    (crc32c::crc32c(body), bytes.len())
}

/// Whether two batches are equal, ignoring broker-assigned fields.
fn is_same(published: &[u8], served: &[u8], uses_append_time: bool) -> bool {
    // The broker assigns the base offset and leader epoch.
    let length = 8..12;
    let rest = 16..published.len();
    if published.len() != served.len() || published[length.clone()] != served[length] {
        return false;
    }
    if !uses_append_time {
        return published[rest.clone()] == served[rest];
    }
    // With `LogAppendTime`, it also sets the CRC, timestamp type and maximum timestamp.
    let unchanged = [16..17, 23..35, 43..published.len()];
    unchanged
        .into_iter()
        .all(|range| published[range.clone()] == served[range])
        && published[21] == served[21]
        && published[22] == served[22] & !8
}

impl Ledger {
    /// Starts tracking a partition, or updates its settings.
    pub fn track_partition(
        &mut self,
        partition: PartitionId,
        is_internal: bool,
        has_retention: bool,
        timestamp_type: TimestampType,
    ) {
        let history = self.partitions.entry(partition).or_default();
        history.is_internal = is_internal;
        history.has_retention |= has_retention;
        history.uses_append_time = timestamp_type == TimestampType::LogAppendTime;
    }

    /// Permits the partition's log start offset to advance without a retention limit.
    pub fn permit_deletion(&mut self, partition: PartitionId) {
        self.partitions.entry(partition).or_default().has_retention = true;
    }

    /// Permits reads of known offsets to return compacted batches.
    pub fn permit_compaction(&mut self, partition: PartitionId) {
        self.partitions.entry(partition).or_default().is_compacted = true;
    }

    /// Permits brokers to write transaction markers.
    pub fn permit_markers(&mut self) {
        self.has_markers = true;
    }

    /// Whether the partition's topic is compacted.
    pub fn is_compacted(&self, partition: PartitionId) -> bool {
        self.history(partition)
            .is_some_and(|history| history.is_compacted)
    }

    /// Whether only brokers write to the partition.
    pub fn is_internal(&self, partition: PartitionId) -> bool {
        self.history(partition)
            .is_some_and(|history| history.is_internal)
    }

    /// Records that the core has applied the deletion of the partition's topic.
    pub fn mark_deleted(&mut self, partition: PartitionId) {
        if let Some(history) = self.partitions.get_mut(&partition) {
            history.is_deleted = true;
        }
    }

    /// Marks a partition as corrupted, which permits data loss.
    pub fn mark_corrupted(&mut self, partition: PartitionId) {
        if let Some(history) = self.partitions.get_mut(&partition) {
            history.corrupted = true;
        }
    }

    /// Permits the loss of records from offset `accept_loss_from` onward.
    pub fn accept_loss(&mut self, partition: PartitionId, accept_loss_from: u64) {
        let Some(history) = self.partitions.get_mut(&partition) else {
            return;
        };
        for index in history.by_offset.split_off(&accept_loss_from).into_values() {
            self.sent[index].offset = None;
            self.sent[index].acknowledged = false;
        }
        history.high_watermark = history.high_watermark.min(accept_loss_from);
        history.acknowledged_end = history.acknowledged_end.min(accept_loss_from);
    }

    /// Whether the partition is uncorrupted, so that all invariants apply.
    pub fn is_intact(&self, partition: PartitionId) -> bool {
        self.partitions
            .get(&partition)
            .is_some_and(|history| !history.corrupted)
    }

    /// Returns the observed history of a partition.
    pub fn history(&self, partition: PartitionId) -> Option<&PartitionHistory> {
        self.partitions.get(&partition)
    }

    /// All partitions, in order.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &PartitionHistory)> {
        self.partitions.iter().map(|(id, history)| (*id, history))
    }

    /// A batch that was sent.
    pub fn sent(&self, index: BatchIndex) -> &SentBatch {
        &self.sent[index]
    }

    /// Returns a unique tag for the next batch: the number of batches registered so far.
    pub fn next_tag(&self) -> u64 {
        self.sent.len() as u64
    }

    /// The number of batches that producers have created for a topic.
    pub fn batches_of(&self, topic: TopicId) -> u64 {
        let own = self
            .sent
            .iter()
            .filter(|sent| sent.partition.topic == topic);
        own.filter(|sent| !sent.is_marker).count() as u64
    }

    /// Registers a batch before it is first sent.
    pub fn register_batch(&mut self, partition: PartitionId, batch: GeneratedBatch) -> BatchIndex {
        let index = self.sent.len();
        let fingerprint = body_fingerprint(&batch.bytes);
        self.by_body.entry(fingerprint).or_default().push(index);
        self.sent.push(SentBatch {
            partition,
            batch,
            offset: None,
            acknowledged: false,
            has_append_time: false,
            is_marker: false,
            omitted: None,
        });
        index
    }

    /// Records that these batches were acknowledged, starting at `first_offset`.
    ///
    /// # Errors
    /// If the acknowledgement contradicts the history.
    pub fn acknowledge(
        &mut self,
        batches: &[BatchIndex],
        first_offset: u64,
        log_start_offset: u64,
    ) -> CheckResult {
        let mut offset = first_offset;
        for index in batches {
            let partition = self.sent[*index].partition;
            self.record_offset(partition, offset, *index)?;
            self.sent[*index].acknowledged = true;
            offset += self.sent[*index].batch.timestamps.len() as u64;
            if let Some(history) = self.partitions.get_mut(&partition) {
                ensure(
                    !history.is_deleted,
                    "a deleted topic acknowledges no publishes",
                    || format!("{partition} acknowledged offset {first_offset}"),
                )?;
                history.acknowledged_end = history.acknowledged_end.max(offset);
            }
        }
        let Some(partition) = batches.first().map(|index| self.sent[*index].partition) else {
            return Ok(());
        };
        self.observe_log_start(partition, log_start_offset)
    }

    /// Records a reported log start offset. It may be stale, because a response carries the value
    /// from when it was prepared.
    fn observe_log_start(&mut self, partition: PartitionId, log_start_offset: u64) -> CheckResult {
        if let Some(history) = self.partitions.get_mut(&partition) {
            ensure(
                log_start_offset == 0 || history.has_retention || history.is_internal,
                "no records are deleted without a retention limit",
                || format!("log start {log_start_offset} of {partition}"),
            )?;
            history.log_start_offset = history.log_start_offset.max(log_start_offset);
        }
        Ok(())
    }

    /// Records the current log start offset and high watermark.
    ///
    /// # Errors
    /// If either decreased or otherwise contradicts the history.
    pub fn observe_offsets(
        &mut self,
        partition: PartitionId,
        log_start_offset: u64,
        high_watermark: u64,
    ) -> CheckResult {
        let Some(history) = self.partitions.get_mut(&partition) else {
            return Ok(());
        };
        if !history.corrupted {
            ensure(
                high_watermark >= history.high_watermark,
                "the high watermark never decreases",
                || {
                    format!(
                        "{partition}: {high_watermark} after {}",
                        history.high_watermark
                    )
                },
            )?;
            ensure(
                log_start_offset >= history.log_start_offset,
                "the log start offset never decreases",
                || {
                    format!(
                        "{partition}: {log_start_offset} after {}",
                        history.log_start_offset
                    )
                },
            )?;
            ensure(
                high_watermark >= history.acknowledged_end,
                "acknowledged records are below the high watermark",
                || {
                    format!(
                        "{partition}: high watermark {high_watermark}, acknowledged up to {}",
                        history.acknowledged_end
                    )
                },
            )?;
        }
        ensure(
            log_start_offset <= high_watermark,
            "the log start offset does not exceed the high watermark",
            || {
                format!(
                    "{partition}: log start offset {log_start_offset}, high watermark {high_watermark}"
                )
            },
        )?;
        history.high_watermark = high_watermark;
        self.observe_log_start(partition, log_start_offset)
    }

    /// Like [`Ledger::observe_offsets`], for a response that was assembled over time. Its offsets
    /// may be stale, so they are first raised to the largest known values.
    ///
    /// # Errors
    /// If the log start offset advanced without a retention limit.
    pub fn observe_stale_offsets(
        &mut self,
        partition: PartitionId,
        log_start_offset: u64,
        high_watermark: u64,
    ) -> CheckResult {
        let Some(history) = self.partitions.get(&partition) else {
            return Ok(());
        };
        let newest_start = history.log_start_offset;
        let newest = history.high_watermark.max(history.acknowledged_end);
        self.observe_offsets(
            partition,
            log_start_offset
                .max(newest_start)
                .min(high_watermark.max(newest)),
            high_watermark.max(newest),
        )
    }

    /// Checks the batches returned for `fetch_offset` and returns the next offset to fetch.
    ///
    /// # Errors
    /// If the batches are invalid, are not contiguous, or contradict the history.
    pub fn check_read(
        &mut self,
        partition: PartitionId,
        fetch_offset: u64,
        high_watermark: u64,
        chunks: &[Bytes],
    ) -> Result<u64, Violation> {
        let mut next = None;
        for chunk in chunks {
            for batch in corelog_batch::batches(chunk.clone()) {
                let (header, bytes) = batch.map_err(|error| {
                    Violation::new(
                        "fetched batches are complete",
                        format!("{partition} at {fetch_offset}: {error}"),
                    )
                })?;
                next = Some(self.check_batch(
                    partition,
                    fetch_offset,
                    high_watermark,
                    next,
                    &header,
                    &bytes,
                )?);
            }
        }
        Ok(next.unwrap_or(fetch_offset))
    }

    fn check_batch(
        &mut self,
        partition: PartitionId,
        fetch_offset: u64,
        high_watermark: u64,
        next: Option<u64>,
        header: &BatchHeader,
        bytes: &Bytes,
    ) -> Result<u64, Violation> {
        let base = header.base_offset as u64;
        let end = header.next_offset() as u64;
        let context =
            || format!("{partition}: batch {base}..{end} for fetch offset {fetch_offset}");
        corelog_batch::verify_stored_batch(bytes)
            .map_err(|error| Violation::new("fetched batches are valid", format!("{error}")))?;
        match next {
            Some(next) => ensure(base == next, "offsets are contiguous", context)?,
            None => ensure(
                base <= fetch_offset && fetch_offset < end,
                "the first batch contains the fetch offset",
                context,
            )?,
        }
        ensure(
            end <= high_watermark,
            "fetched records are below the high watermark",
            || format!("{} above {high_watermark}", context()),
        )?;
        if self.is_internal(partition) {
            self.observe_internal_batch(partition, base, bytes)?;
            return Ok(end);
        }
        if self.is_compacted(partition) && self.covers(partition, base, end) {
            return Ok(end);
        }
        let index = if self.has_markers && header.attributes.is_control() {
            Some(self.find_marker(partition, header, bytes))
        } else {
            let unchanged = self.find(partition, bytes);
            unchanged.or_else(|| self.find_original(partition, header, bytes))
        };
        let index = index.ok_or_else(|| {
            Violation::new(
                "fetched batches were published to the partition",
                format!("{} was never sent", context()),
            )
        })?;
        self.record_offset(partition, base, index)?;
        self.record_stored(index, header, bytes)?;
        if self
            .history(partition)
            .is_some_and(|history| history.uses_append_time)
        {
            self.set_append_time(&[index], header.max_timestamp_ms);
        }
        Ok(end)
    }

    fn observe_internal_batch(
        &mut self,
        partition: PartitionId,
        base: u64,
        bytes: &Bytes,
    ) -> CheckResult {
        let Some(history) = self.partitions.get_mut(&partition) else {
            return Ok(());
        };
        let seen = history.internal.get(&base);
        let is_same = history.corrupted || seen.is_none_or(|seen| seen == bytes);
        ensure(
            is_same,
            "all reads of an offset return the same data",
            || format!("{partition} at {base} has changed"),
        )?;
        history.internal.insert(base, bytes.clone());
        Ok(())
    }

    /// Registers a marker unless it is known at its offset. Equal markers can have different offsets.
    fn find_marker(
        &mut self,
        partition: PartitionId,
        header: &BatchHeader,
        bytes: &Bytes,
    ) -> BatchIndex {
        let history = self.history(partition);
        let known = history.and_then(|history| history.by_offset.get(&(header.base_offset as u64)));
        let known = known
            .copied()
            .filter(|index| self.sent[*index].batch.bytes == bytes);
        known.unwrap_or_else(|| {
            let marker = GeneratedBatch {
                bytes: bytes.clone(),
                timestamps: vec![header.max_timestamp_ms],
                producer_sequence: None,
            };
            let index = self.register_batch(partition, marker);
            self.sent[index].is_marker = true;
            index
        })
    }

    fn find(&self, partition: PartitionId, bytes: &[u8]) -> Option<BatchIndex> {
        let uses_append_time = self.history(partition)?.uses_append_time;
        let candidates = self.by_body.get(&body_fingerprint(bytes))?;
        candidates.iter().copied().find(|index| {
            let sent = &self.sent[*index];
            sent.partition == partition && is_same(&sent.batch.bytes, bytes, uses_append_time)
        })
    }

    /// Records the offset of a batch and checks invariants 1 and 2.
    fn record_offset(
        &mut self,
        partition: PartitionId,
        offset: u64,
        index: BatchIndex,
    ) -> CheckResult {
        let Some(history) = self.partitions.get_mut(&partition) else {
            return Ok(());
        };
        let records = self.sent[index].batch.timestamps.len() as u64;
        if history.corrupted {
            history.by_offset.insert(offset, index);
            self.sent[index].offset = Some(offset);
            return Ok(());
        }
        let previous_offset = self.sent[index].offset;
        ensure(
            previous_offset.is_none_or(|previous_offset| previous_offset == offset),
            "a batch is stored only once",
            || format!("{partition}: batch {index} at {offset} and {previous_offset:?}"),
        )?;
        let before = history.by_offset.range(..=offset).next_back();
        let no_overlap = before.is_none_or(|(base_offset, other)| {
            *base_offset + self.sent[*other].batch.timestamps.len() as u64 <= offset
                || (*base_offset == offset && *other == index)
        });
        let after = history.by_offset.range(offset + 1..).next();
        let no_overlap =
            no_overlap && after.is_none_or(|(base_offset, _)| offset + records <= *base_offset);
        ensure(no_overlap, "an offset is assigned only once", || {
            format!(
                "{partition}: batch {index} ({records} records) at {offset}, between {before:?} and {after:?}"
            )
        })?;
        history.by_offset.insert(offset, index);
        self.sent[index].offset = Some(offset);
        Ok(())
    }

    /// Records the broker-assigned append time of these batches.
    pub fn set_append_time(&mut self, batches: &[BatchIndex], append_time_ms: i64) {
        for index in batches {
            let sent = &mut self.sent[*index];
            sent.batch.timestamps.fill(append_time_ms);
            sent.has_append_time = true;
        }
    }

    /// Whether all batches in `from..to` and their timestamps are known.
    pub fn covers_with_timestamps(&self, partition: PartitionId, from: u64, to: u64) -> bool {
        let Some(history) = self.history(partition) else {
            return false;
        };
        let mut by_offset = history.by_offset.values();
        self.covers(partition, from, to)
            && (!history.uses_append_time
                || by_offset.all(|index| self.sent[*index].has_append_time))
    }

    /// Whether known batches cover `from..to` without gaps.
    pub fn covers(&self, partition: PartitionId, from: u64, to: u64) -> bool {
        let Some(history) = self.history(partition) else {
            return false;
        };
        let containing = history.by_offset.range(..=from).next_back();
        let begin = containing.map_or(from, |(base_offset, _)| *base_offset);
        let mut next = from;
        for (base_offset, index) in history.by_offset.range(begin..) {
            if *base_offset > next || next >= to {
                break;
            }
            next = next.max(base_offset + self.sent[*index].batch.timestamps.len() as u64);
        }
        next >= to
    }

    /// Returns the offset and timestamp of each known record in `from..to`, except for markers.
    pub fn timestamps(
        &self,
        partition: PartitionId,
        from: u64,
        to: u64,
    ) -> impl Iterator<Item = (u64, i64)> {
        let by_offset = self
            .history(partition)
            .into_iter()
            .flat_map(|history| &history.by_offset);
        by_offset
            .filter(|(_, index)| !self.sent[**index].is_marker)
            .flat_map(|(&base_offset, index)| {
                let sent = &self.sent[*index];
                let records = (base_offset..).zip(sent.batch.timestamps.iter().copied());
                records.filter(move |(offset, _)| !sent.is_omitted(offset - base_offset))
            })
            .filter(move |(offset, _)| (from..to).contains(offset))
    }

    /// After a full read, checks that known batches cover `start..end` and that each producer's
    /// sequences are consecutive.
    ///
    /// # Errors
    /// If there is a gap in offsets or sequences.
    pub fn check_complete(&self, partition: PartitionId, start: u64, end: u64) -> CheckResult {
        let Some(history) = self.history(partition) else {
            return Ok(());
        };
        if history.corrupted || history.is_internal {
            return Ok(());
        }
        ensure(
            self.covers(partition, start, end),
            "offsets are contiguous",
            || format!("{partition} from {start} to {end}"),
        )?;
        let mut newest: BTreeMap<(i64, i16), (i32, u64)> = BTreeMap::new();
        for (base_offset, index) in &history.by_offset {
            let Some(producer_sequence) = self.sent[*index].batch.producer_sequence else {
                continue;
            };
            let ProducerSequence {
                id,
                epoch,
                sequence,
            } = producer_sequence;
            let records = self.sent[*index].batch.timestamps.len();
            let next = sequence_after(sequence, records);
            if let Some((expected, before)) = newest.insert((id, epoch), (next, *base_offset)) {
                // Retention may have deleted the intervening batches before they were observed.
                let is_next = expected == sequence || before < start;
                ensure(
                    is_next,
                    "a producer's batches are stored in sequence order without gaps",
                    || {
                        format!(
                            "{partition}: producer {id} epoch {epoch}: sequence {sequence} at \
                             offset {base_offset}, expected {expected}"
                        )
                    },
                )?;
            }
        }
        Ok(())
    }
}
