//! Leader epoch end offsets and log divergence detection (KIP-101, KIP-320, KIP-595).
//!
//! Invariants:
//! 1. No record of an epoch, or of an older one, follows the end offset reported for it.
//! 2. An epoch that may have readable records has an end offset. Where the history does not determine
//!    it, that is an upper bound, which suffices because a consumer has read only committed records.

use super::store::Store;
use crate::ids::{LeaderEpoch, Offset};
use crate::log::EpochEnd;
use crate::rejection::Rejection;

/// The part of a log's epoch history that is needed to look up one epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct EpochHistory {
    /// The newest known epoch.
    newest: LeaderEpoch,
    /// The newest epoch in the history at or below the requested one, and its end offset.
    found: Option<EpochEnd>,
    /// The first readable offset, in either tier.
    readable_from: Offset,
    /// The first local offset that the history covers. It is above `start` if a full history has
    /// evicted entries, or if they were pruned for a new log start that is not durable yet.
    covered_from: Offset,
    /// The start offset of the local log.
    start: Offset,
    /// The epoch of the record before `start`.
    before_start: Option<LeaderEpoch>,
}

impl EpochHistory {
    /// Looks up `epoch` in the leader's log.
    pub(super) fn new(store: &Store, epoch: LeaderEpoch) -> Self {
        let log = &store.log;
        let start = log.start();
        let before_start = start.get().checked_sub(1).map(Offset);
        let oldest = log.history().next();
        Self {
            // The leader's own epoch may be missing from the history until its first append.
            newest: store.epoch.max(log.epoch().unwrap_or_default()),
            found: log.end_of_epoch(epoch),
            readable_from: store.log_start(),
            covered_from: oldest.map_or(log.end(), |entry| entry.first_offset.max(start)),
            start,
            before_start: before_start.and_then(|offset| log.epoch_of(offset)),
        }
    }

    /// Returns the newest epoch at or below `epoch` and its end offset, or `None` if unknown.
    pub(super) fn end_of(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        if epoch > self.newest {
            // Records of such an epoch can only have come from a different log.
            return None;
        }
        if self.found.is_some() {
            return self.found;
        }
        let end = self.covered_from;
        match self.before_start {
            // The record at `start` has a newer epoch, so this epoch ends exactly there.
            Some(before) if end == self.start && before <= epoch => {
                Some(EpochEnd { epoch: before, end })
            }
            // Either the history does not cover all readable records, or the log never had the epoch.
            _ if self.readable_from < end || end == Offset::ZERO => Some(EpochEnd { epoch, end }),
            // The epoch ended within the range that retention removed.
            _ => None,
        }
    }
}

/// Returns the point at which a consumer diverges from this log, if any. The consumer has read up
/// to `offset`, and its last record has epoch `last`.
///
/// # Errors
/// [`Rejection::OffsetOutOfRange`] if that epoch's `end` is unknown. The consumer must reset its
/// position.
pub(super) fn divergence(
    end: Option<EpochEnd>,
    last: LeaderEpoch,
    offset: Offset,
) -> Result<Option<EpochEnd>, Rejection> {
    let end = end.ok_or(Rejection::OffsetOutOfRange(None))?;
    Ok((end.epoch < last || end.end < offset).then_some(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log with offsets 10 to 20, where record 9 had epoch 3 and epoch 5 starts at 10.
    fn history(found: Option<(u32, u64)>) -> EpochHistory {
        EpochHistory {
            newest: LeaderEpoch(7),
            found: found.map(|(epoch, end)| epoch_end(epoch, end)),
            readable_from: Offset(10),
            covered_from: Offset(10),
            start: Offset(10),
            before_start: Some(LeaderEpoch(3)),
        }
    }

    fn epoch_end(epoch: u32, end: u64) -> EpochEnd {
        EpochEnd {
            epoch: LeaderEpoch(epoch),
            end: Offset(end),
        }
    }

    #[test]
    fn epoch_end_comes_from_history() {
        let history = history(Some((5, 15)));
        assert_eq!(history.end_of(LeaderEpoch(6)), Some(epoch_end(5, 15)));
    }

    #[test]
    fn epoch_newer_than_log_is_unknown() {
        let history = history(Some((7, 20)));
        assert_eq!(history.end_of(LeaderEpoch(8)), None);
    }

    #[test]
    fn epoch_before_log_start_ends_at_log_start() {
        let history = history(None);
        assert_eq!(history.end_of(LeaderEpoch(3)), Some(epoch_end(3, 10)));
        assert_eq!(history.end_of(LeaderEpoch(4)), Some(epoch_end(3, 10)));
    }

    #[test]
    fn epoch_removed_by_retention_is_unknown() {
        assert_eq!(history(None).end_of(LeaderEpoch(2)), None);
    }

    #[test]
    fn epoch_trimmed_from_history_ends_at_its_oldest_entry() {
        let trimmed = EpochHistory {
            covered_from: Offset(14),
            ..history(None)
        };
        assert_eq!(trimmed.end_of(LeaderEpoch(3)), Some(epoch_end(3, 14)));
    }

    #[test]
    fn epoch_of_the_remote_tier_ends_at_the_local_start() {
        for before_start in [Some(LeaderEpoch(3)), None] {
            let tiered = EpochHistory {
                readable_from: Offset(4),
                before_start,
                ..history(None)
            };
            assert_eq!(tiered.end_of(LeaderEpoch(2)), Some(epoch_end(2, 10)));
        }
    }

    #[test]
    fn epoch_older_than_complete_log_ends_at_zero() {
        let complete = EpochHistory {
            readable_from: Offset::ZERO,
            covered_from: Offset::ZERO,
            start: Offset::ZERO,
            before_start: None,
            ..history(None)
        };
        assert_eq!(complete.end_of(LeaderEpoch(1)), Some(epoch_end(1, 0)));
    }

    #[test]
    fn divergence_is_detected_by_epoch_or_offset() {
        let check = |end, last, offset| divergence(end, LeaderEpoch(last), Offset(offset));
        assert_eq!(check(Some(epoch_end(5, 15)), 5, 15), Ok(None));
        assert_eq!(
            check(Some(epoch_end(5, 15)), 5, 16),
            Ok(Some(epoch_end(5, 15)))
        );
        assert_eq!(
            check(Some(epoch_end(5, 15)), 6, 12),
            Ok(Some(epoch_end(5, 15)))
        );
        assert_eq!(check(None, 6, 12), Err(Rejection::OffsetOutOfRange(None)));
    }
}
