//! Tells the leader of a compacted partition how far its share groups have read, so that it keeps their tombstones
//! ([`crate::partition::compaction`]).
//!
//! Invariants:
//! 1. A partition has at most one query in progress.
//! 2. A cursor is reported only if every retry log of the partition has responded.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::calls::Calls;
use crate::context::Context;
use crate::effect::CallId;
use crate::ids::{Offset, PartitionId};
use crate::partition::Partitions;
use crate::rejection::Rejection;
use crate::request::{Request, RequestResult, Response};
use crate::share::{CallToken, ShareAction, ShareResponse};

/// The queries of the partitions that one core leads.
#[derive(Debug, Default)]
pub(super) struct ShareCursors {
    rounds: BTreeMap<PartitionId, Round>,
    calls: Calls,
}

/// Queries the retry logs of one partition in turn.
#[derive(Debug)]
struct Round {
    remaining: Vec<PartitionId>,
    lowest: Offset,
}

impl ShareCursors {
    /// Starts a round for `source`, unless one is in progress.
    pub fn query(&mut self, source: PartitionId, partitions: &mut Partitions, cx: &mut Context) {
        if !self.rounds.contains_key(&source) {
            let round = Round {
                remaining: cx.env.image.share_logs_of(source).collect(),
                lowest: Offset(u64::MAX),
            };
            self.advance(source, round, partitions, cx);
        }
    }

    pub fn owns_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub fn on_response(
        &mut self,
        call: CallId,
        result: RequestResult,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        if let Some((source, _)) = self.calls.finish(call)
            && let Some(mut round) = self.rounds.remove(&source)
            && let Ok(Response::Share(response)) = result
            && let ShareResponse::Status(status) = *response
        {
            round.lowest = round.lowest.min(status.source_cursor);
            self.advance(source, round, partitions, cx);
        }
    }

    /// Ends the rounds whose query has timed out.
    pub fn maintain(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        for call in self.calls.overdue(cx) {
            self.on_response(call, Err(Rejection::RequestTimedOut), partitions, cx);
        }
    }

    fn advance(
        &mut self,
        source: PartitionId,
        mut round: Round,
        partitions: &mut Partitions,
        cx: &mut Context,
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
        let request = Box::new(Request::Share(log, ShareAction::Describe));
        self.calls.send(source, CallToken(0), log, request, cx);
        self.rounds.insert(source, round);
    }
}
