//! Tells the leader of a compacted partition how far its share groups have read, so that it keeps their tombstones
//! ([`crate::partition::compaction`]).
//!
//! Invariants:
//! 1. A partition has at most one query in progress.
//! 2. A cursor is reported only if every retry log of the partition has responded.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::calls::Caller;
use super::context::CoreContext;
use crate::ids::{Offset, PartitionId};
use crate::partition::Partitions;
use crate::request::{Request, RequestResult, Response};
use crate::share::{ShareAction, ShareResponse};

/// The queries of the partitions that one core leads.
#[derive(Debug, Default)]
pub(super) struct ShareCursors {
    rounds: BTreeMap<PartitionId, Round>,
}

/// Queries the retry logs of one partition in turn.
#[derive(Debug)]
struct Round {
    remaining: Vec<PartitionId>,
    lowest: Offset,
}

impl ShareCursors {
    /// Starts a round for `source`, unless one is in progress.
    pub fn query(
        &mut self,
        source: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        if !self.rounds.contains_key(&source) {
            let round = Round {
                remaining: cx.env.image.share_logs_of(source).collect(),
                lowest: Offset(u64::MAX),
            };
            self.advance(source, round, partitions, cx);
        }
    }

    /// Continues the round of `source`, or ends it after an error.
    pub fn on_response(
        &mut self,
        source: PartitionId,
        result: RequestResult,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        if let Some(mut round) = self.rounds.remove(&source)
            && let Ok(Response::Share(response)) = result
            && let ShareResponse::DescribeShare(status) = *response
        {
            round.lowest = round.lowest.min(status.source_cursor);
            self.advance(source, round, partitions, cx);
        }
    }

    fn advance(
        &mut self,
        source: PartitionId,
        mut round: Round,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        let Some(replica) = partitions.get_mut(source) else {
            return;
        };
        if round.lowest <= replica.compaction_horizon() {
            return;
        }
        let Some(log) = round.remaining.pop() else {
            return replica.set_share_cursor(round.lowest);
        };
        cx.call(
            Caller::ShareCursor(source),
            log,
            Request::Share(log, ShareAction::DescribeShare),
        );
        self.rounds.insert(source, round);
    }
}
