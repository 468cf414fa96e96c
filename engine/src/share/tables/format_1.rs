//! Translates between the entries of the window and those of format 1, which has an entry for each range of offsets.
//!
//! Version 0.1.0 has written that format, and it is written until an upgrade is finalized. All other entries are equal in both.

use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use super::entry::{Entry, KeyHash, Origin, Phase, Row, SettledSet, SettlementKind};
use super::offsets::ENTRY_OFFSETS_MAX;
use super::window::Window;
use crate::share::{LeaseId, SessionId};

#[derive(Debug, Encode, Decode)]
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

    /// The entries that have the same effect on `window` as `entry`, or `None` if that is equal in both formats.
    pub fn split(entry: &Entry, window: &Window) -> Option<Vec<Self>> {
        let mut entries = Vec::new();
        let mut set = |offset, value| push(offset, value, &mut entries);
        match entry {
            Entry::Admitted(admitted) => admitted
                .rows()
                .for_each(|(offset, row)| set(offset, Some((row, Phase::Pending)))),
            Entry::Leased(lease, offsets) => {
                for offset in offsets.iter() {
                    set(
                        offset,
                        window.get(offset).map(|row| (row, Phase::Leased(*lease))),
                    );
                }
            }
            Entry::Row(offset, row, phase) => set(*offset, Some((*row, phase.clone()))),
            Entry::Removed(offsets) => offsets.iter().for_each(|offset| set(offset, None)),
            Entry::Settled(sequence, settled) => {
                for offset in settled.offsets.iter() {
                    if let Some(row) = settled.leased_row(offset, window) {
                        set(offset, settled.keeps(row).then_some((row, Phase::Pending)));
                    }
                }
                for (range, sequence) in settled.offsets.ranges().iter().zip(*sequence..) {
                    let count = (range.end - range.start) as u32;
                    let range = (settled.lease, None, range.start, count, settled.kind);
                    entries.push(Self::Settled(sequence, range));
                }
            }
            _ => return None,
        }
        Some(entries)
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

/// Adds the new value of a row, to the last entry if that can have it. The rows of one call to `split` have the same phase.
fn push(offset: u64, value: Option<(Row, Phase)>, entries: &mut Vec<RangeEntry>) {
    let Some((row, phase)) = value else {
        return entries.push(RangeEntry::Removed(offset, 1));
    };
    let Row {
        key,
        bytes,
        timestamp_ms,
        origin,
    } = row;
    if let Some(RangeEntry::Rows(first, last)) = entries.last_mut()
        && *first + u64::from(last.0) == offset
        && (last.1, last.2, last.3, last.4) == (KeyHash::UNORDERED, bytes, timestamp_ms, false)
        && (key, origin) == (KeyHash::UNORDERED, Origin::Source)
    {
        last.0 += 1;
    } else {
        let rows = (
            1,
            key,
            bytes,
            timestamp_ms,
            row.is_parked(),
            phase,
            origin == Origin::Delayed,
        );
        entries.push(RangeEntry::Rows(offset, rows));
    }
}
