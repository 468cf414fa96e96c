//! Searches blocks of the remote tier by timestamp, in steps of bounded work.
//!
//! Like a load, a search that needs several steps returns [`Miss::Loading`], and its caller repeats the whole lookup.
//!
//! Invariants:
//! 1. At most one search is unfinished, so a core holds at most one decompressed batch for them.
//! 2. The result of such a search is kept while lookups wait, because a lookup may need several.

use alloc::collections::BTreeMap;

use bytes::Bytes;

use super::cache::{INCONSISTENT, Miss};
use crate::ids::{Offset, PartitionId};
use crate::limits::LOOKUPS_WAITING_MAX;
use crate::log::{BlockScan, FoundRecord, TimeQuery};

/// Maximum number of kept results.
const RESULTS_MAX: usize = 4 * LOOKUPS_WAITING_MAX;

/// Identifies a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BlockQuery {
    pub partition: PartitionId,
    pub block_end: Offset,
    pub from: Offset,
    /// `None` selects the largest timestamp.
    pub timestamp_ms: Option<i64>,
}

type SearchResult = Result<Option<FoundRecord>, Miss>;

#[derive(Debug, Default)]
pub(crate) struct Searches {
    unfinished: Option<(BlockQuery, BlockScan)>,
    results: BTreeMap<BlockQuery, SearchResult>,
}

impl Searches {
    pub(super) fn find(&mut self, query: BlockQuery, block: Bytes) -> SearchResult {
        if let Some(result) = self.results.get(&query) {
            return *result;
        }
        if self.is_busy() {
            return Err(Miss::Loading);
        }
        let time = query
            .timestamp_ms
            .map_or(TimeQuery::Largest, TimeQuery::AtOrAfterMs);
        self.step(query, BlockScan::new(block, query.from, time))
    }

    /// Whether [`Self::advance`] has work.
    pub fn is_busy(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Continues the unfinished search. Returns its partition once the waiting lookups must be repeated.
    pub fn advance(&mut self) -> Option<PartitionId> {
        let (query, scan) = self.unfinished.take()?;
        let result = self.step(query, scan);
        if self.is_busy() {
            return None;
        }
        if self.results.len() >= RESULTS_MAX {
            self.results.clear();
        }
        self.results.insert(query, result);
        Some(query.partition)
    }

    /// Drops the results (invariant 2).
    pub fn clear_results(&mut self) {
        self.results.clear();
    }

    fn step(&mut self, query: BlockQuery, mut scan: BlockScan) -> SearchResult {
        if scan.step().map_err(|_| INCONSISTENT)? {
            return Ok(scan.found());
        }
        self.unfinished = Some((query, scan));
        Err(Miss::Loading)
    }
}
