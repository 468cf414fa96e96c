//! Finds the next record that a reader would receive, for the lag of groups and the release of added partitions.
//!
//! A *gap* is a range of committed offsets that has only markers and aborted, compacted or deleted records. The leader
//! serves a [`Request::FindRecords`](crate::request::Request::FindRecords) like a fetch, so its reads are reserved from the
//! tenant's share of the memory budget. It responds with offsets instead of batches, and remembers the gaps that it has seen.
//!
//! Invariants:
//! 1. A gap ends at or below the offset up to which its isolation level could read, so it never gains a record.
//! 2. A gap is used only in the leader epoch in which it was found, because `unsafe-recover` reuses offsets.
//! 3. A replica keeps at most [`GAPS_MAX`] gaps. Those of one isolation level neither overlap nor touch.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_batch::{BatchHeader, Codec, HEADER_BYTES, assemble, batches, decompress, record_refs};
use minicbor::{Decode, Encode};

use crate::ids::{LeaderEpoch, Offset, PartitionId};
use crate::metadata::Isolation;
use crate::partition::operation::{Fetch, FetchPartition, Fetched};
use crate::time::Monotonic;

/// Maximum number of bytes that one search reads from all its partitions. Only its first batch may be larger.
pub const SEARCH_BYTES_MAX: usize = 1 << 20;

const GAPS_MAX: usize = 8;

/// Maximum number of batches that one search decompresses, each up to [`SEARCH_BYTES_MAX`].
const EXPANSIONS_MAX: usize = 2;

/// The result of a search in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NextRecord {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// There is nothing to receive from the requested offset up to this one.
    #[n(1)]
    pub offset: Offset,
    /// The timestamp of the next record, in milliseconds since the Unix epoch, if one was found. If its batch is large or
    /// compressed, this is the timestamp of the batch's first record.
    #[n(2)]
    pub timestamp_ms: Option<i64>,
    /// Whether the search has reached a record or the end of the readable offsets. If not, repeat it from `offset`.
    #[n(3)]
    pub is_final: bool,
    /// The oldest retained offset.
    #[n(4)]
    pub log_start_offset: Offset,
}

/// The read of a search. A partition whose `bytes_max` is 0 is answered from memory.
pub fn search_read(partitions: Vec<FetchPartition>, isolation: Isolation, now: Monotonic) -> Fetch {
    Fetch {
        partitions,
        bytes_min: 0,
        bytes_max: SEARCH_BYTES_MAX,
        wait_until: now,
        client_zone: None,
        isolation,
        reader: None,
        session: None,
        watcher: None,
    }
}

/// Examines the batches that one search has read.
#[derive(Debug)]
pub struct Scanner {
    isolation: Isolation,
    expansions_left: usize,
}

impl Scanner {
    /// A scanner for the results of a read with this isolation level.
    pub fn new(isolation: Isolation) -> Self {
        Self {
            isolation,
            expansions_left: EXPANSIONS_MAX,
        }
    }

    /// Finds the first record at or after the requested offset.
    pub fn next_record(&mut self, requested: &FetchPartition, fetched: &Fetched) -> NextRecord {
        let mut next = NextRecord {
            partition: requested.partition,
            offset: requested.offset,
            timestamp_ms: None,
            is_final: false,
            log_start_offset: fetched.log_start_offset,
        };
        let mut visibility = fetched.visibility();
        let chunks = fetched.batches.iter().cloned();
        for (header, batch) in chunks.flat_map(batches).map_while(Result::ok) {
            if visibility.is_visible(&header, &batch) {
                match self.has_record_from(&header, &batch, next.offset) {
                    None => return next,
                    Some(true) => {
                        next.timestamp_ms = Some(timestamp_ms(&header, &batch, next.offset));
                        next.is_final = true;
                        return next;
                    }
                    Some(false) => {}
                }
            }
            let end = Offset::from_wire(header.next_offset()).unwrap_or(Offset::ZERO);
            next.offset = next.offset.max(end);
        }
        let readable_end = match self.isolation {
            Isolation::ReadUncommitted => fetched.high_watermark,
            Isolation::ReadCommitted => fetched.stable_end(),
        };
        next.is_final = next.offset >= readable_end;
        next
    }

    /// Whether a batch has a record at or after `offset`. Compaction may have removed its last ones. Returns `None` if
    /// the search may not decompress another batch.
    fn has_record_from(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        offset: Offset,
    ) -> Option<bool> {
        if header_suffices(header, offset) {
            return Some(header.record_count > 0);
        }
        self.expansions_left = self.expansions_left.checked_sub(1)?;
        let Ok(body) = decompress(batch, SEARCH_BYTES_MAX) else {
            return Some(true);
        };
        let mut records = record_refs(header, &body).map_while(Result::ok);
        Some(records.any(|record| record.offset(header) >= offset.to_wire()))
    }
}

/// Whether the header of a batch tells if it has a record at or after `offset`.
fn header_suffices(header: &BatchHeader, offset: Offset) -> bool {
    let is_complete = header.record_count > header.last_offset_delta;
    header.record_count == 0 || is_complete || offset.to_wire() <= header.base_offset
}

/// A batch without its records, if that gives a search from `offset` the same result. A large batch then need not be read.
pub(crate) fn outline(header: BatchHeader, offset: Offset) -> Option<Bytes> {
    let suffices = header_suffices(&header, offset) && !header.attributes.is_control();
    suffices.then(|| assemble(header, core::iter::empty()))
}

fn timestamp_ms(header: &BatchHeader, batch: &[u8], offset: Offset) -> i64 {
    if header.attributes.is_log_append_time() {
        return header.max_timestamp_ms;
    }
    let body = batch
        .get(HEADER_BYTES..)
        .filter(|_| matches!(header.codec(), Ok(Codec::None)));
    let mut records = record_refs(header, body.unwrap_or_default()).map_while(Result::ok);
    let next = records.find(|record| record.offset(header) >= offset.to_wire());
    next.map_or(header.base_timestamp_ms, |record| {
        record.timestamp_ms(header)
    })
}

#[derive(Debug)]
struct Gap {
    epoch: LeaderEpoch,
    isolation: Isolation,
    offsets: Range<Offset>,
}

/// The gaps that searches have found in one replica, the most recent last.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    gaps: Vec<Gap>,
}

impl Gaps {
    /// The end of the gap that contains `offset`, or else `offset`.
    pub fn skip(&self, epoch: LeaderEpoch, isolation: Isolation, offset: Offset) -> Offset {
        let found = self.gaps.iter().find(|gap| {
            gap.epoch == epoch && gap.isolation == isolation && gap.offsets.contains(&offset)
        });
        found.map_or(offset, |gap| gap.offsets.end)
    }

    /// Remembers a gap that was read in `epoch`.
    pub fn insert(&mut self, epoch: LeaderEpoch, isolation: Isolation, mut offsets: Range<Offset>) {
        if offsets.is_empty() {
            return;
        }
        self.gaps.retain(|gap| {
            if gap.epoch != epoch {
                return false;
            }
            let is_merged = gap.isolation == isolation
                && gap.offsets.start <= offsets.end
                && offsets.start <= gap.offsets.end;
            if is_merged {
                offsets = offsets.start.min(gap.offsets.start)..offsets.end.max(gap.offsets.end);
            }
            !is_merged
        });
        if self.gaps.len() == GAPS_MAX {
            self.gaps.remove(0);
        }
        self.gaps.push(Gap {
            epoch,
            isolation,
            offsets,
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use corelog_batch::transaction::EndMarker;
    use corelog_batch::{BatchBuilder, BatchOptions};

    use super::*;
    use crate::ids::{PartitionIndex, TopicId};
    use crate::metadata::Isolation::{ReadCommitted, ReadUncommitted};
    use crate::producer::aborted_in;

    /// Scans one batch per character, from offset 5 of a log that ends at 9: a record, an aborted record or a marker.
    fn scan(kinds: &str) -> NextRecord {
        let batch = |(offset, kind)| {
            let mut builder = BatchBuilder::new(BatchOptions {
                producer_id: 7,
                producer_epoch: 0,
                base_sequence: 0,
                transactional: kind == 'a',
                ..BatchOptions::default()
            });
            builder.append(1, None, None, &[]).unwrap();
            let marker = EndMarker {
                is_commit: false,
                serial: None,
            };
            let mut bytes = match kind {
                'm' => marker.to_batch(7, 0, 1).unwrap().to_vec(),
                _ => builder.build().unwrap().to_vec(),
            };
            corelog_batch::stamp(&mut bytes, offset, 0);
            Bytes::from(bytes)
        };
        let batches = Vec::from_iter((5_i64..).zip(kinds.chars()).map(batch));
        let fetched = Fetched {
            aborted: aborted_in(&batches, |_, _| true),
            high_watermark: Offset(9),
            log_start_offset: Offset::ZERO,
            batches,
            diverging: None,
            preferred_replica: None,
            last_stable_offset: None,
        };
        let requested = FetchPartition {
            partition: PartitionId {
                topic: TopicId([1; 16]),
                partition: PartitionIndex(0),
            },
            offset: Offset(5),
            bytes_max: 1,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: false,
        };
        Scanner::new(ReadCommitted).next_record(&requested, &fetched)
    }

    #[test]
    fn search_passes_markers_and_aborted_records() {
        for (kinds, offset, timestamp_ms, is_final) in [
            ("", 5, None, false),
            ("ma", 7, None, false),
            ("amrm", 7, Some(1), true),
            ("maam", 9, None, true),
        ] {
            let next = scan(kinds);
            assert_eq!(next.offset, Offset(offset), "{kinds}");
            assert_eq!(next.timestamp_ms, timestamp_ms, "{kinds}");
            assert_eq!(next.is_final, is_final, "{kinds}");
        }
    }

    #[test]
    fn gaps_merge_and_apply_only_to_their_epoch_and_isolation_level() {
        let mut gaps = Gaps::default();
        let epoch = LeaderEpoch(1);
        for (start, end) in [(2, 4), (6, 8), (9, 10), (4, 6)] {
            gaps.insert(epoch, ReadCommitted, Offset(start)..Offset(end));
        }
        for (from, to) in [(1, 1), (2, 8), (7, 8), (8, 8), (9, 10)] {
            assert_eq!(gaps.skip(epoch, ReadCommitted, Offset(from)), Offset(to));
        }
        assert_eq!(gaps.skip(epoch, ReadUncommitted, Offset(2)), Offset(2));
        assert_eq!(
            gaps.skip(LeaderEpoch(2), ReadCommitted, Offset(2)),
            Offset(2)
        );
        for start in (20..200).step_by(2) {
            gaps.insert(epoch, ReadCommitted, Offset(start)..Offset(start + 1));
        }
        assert_eq!(gaps.gaps.len(), GAPS_MAX);
    }
}
