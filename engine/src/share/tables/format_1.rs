//! Reads the window's entries in format 1, which has an entry for each range of offsets.
//!
//! Version 0.1.0 has written that format. All other entries are equal in both formats.

use alloc::vec::Vec;

use minicbor::Decode;

use super::entry::{Entry, KeyHash, Origin, Phase, Row, SettledSet, SettlementKind};
use super::offsets::ENTRY_OFFSETS_MAX;
use crate::share::{LeaseId, SessionId};

#[derive(Debug, Decode)]
pub enum RangeEntry {
    /// Overwrites the window from this offset.
    #[n(1)]
    Rows(#[n(0)] u64, #[n(1)] Rows),
    /// Removes this many offsets from the window.
    #[n(2)]
    Removed(#[n(0)] u64, #[n(1)] u32),
    /// A settlement, by sequence number. Earlier entries have changed its rows.
    #[n(8)]
    Settled(#[n(0)] u64, #[n(1)] SettledRange),
}

/// The count, the key, the size and the timestamp, whether the message is parked, the phase, and whether it was delayed.
/// The count of an ordered or parked message is 1.
type Rows = (u32, KeyHash, u32, u64, bool, Phase, bool);

/// The lease, an unused session, the first offset, the count and the outcome.
type SettledRange = (LeaseId, Option<SessionId>, u64, u32, SettlementKind);

impl RangeEntry {
    /// Whether `body` encodes such an entry. The second byte of an enum is its variant.
    pub fn matches(body: &[u8]) -> bool {
        matches!(body.get(1), Some(1 | 2 | 8))
    }

    /// The entries that have the same effect, or `None` if the offsets are out of range.
    pub fn into_entries(self) -> Option<Vec<Entry>> {
        let (Self::Rows(first, (count, ..))
        | Self::Removed(first, count)
        | Self::Settled(_, (_, _, first, count, _))) = self;
        let count = u64::from(count);
        let is_valid = (1..=ENTRY_OFFSETS_MAX).contains(&count) && first <= i64::MAX as u64 - count;
        let offsets = is_valid.then(|| first..first + count)?;
        Some(match self {
            Self::Rows(_, (_, key, bytes, timestamp_ms, is_parked, phase, is_delayed)) => {
                let origin = match (is_parked, is_delayed) {
                    (false, _) => Origin::Source,
                    (true, false) => Origin::Parked,
                    (true, true) => Origin::Delayed,
                };
                let row = Row {
                    key,
                    bytes,
                    timestamp_ms,
                    origin,
                };
                offsets
                    .map(|offset| Entry::Row(offset, row, phase.clone()))
                    .collect()
            }
            Self::Removed(..) => [Entry::Removed(offsets.collect())].into(),
            Self::Settled(sequence, (lease, .., kind)) => {
                let settled = SettledSet {
                    lease,
                    kind,
                    offsets: offsets.collect(),
                };
                [Entry::Settled(sequence, settled)].into()
            }
        })
    }
}
