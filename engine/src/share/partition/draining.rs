//! Withholds a partition that a cutover added until the group has finished its sources up to their cutover offsets
//! ([`crate::metadata::slots`]).
//!
//! The result is not stored. A new leader of the retry log queries the sources again.

use crate::ids::{PartitionId, PartitionIndex};
use crate::partition::protocol::mutations::{Rule, holds};
use crate::request::{Request, RequestResult, Response};
use crate::share::{
    CallToken, ShareAction, ShareContext, ShareEffect, ShareResponse, SubscriptionKind,
};
use crate::time::Monotonic;

/// The interval between queries to a source that is not drained, in milliseconds.
const POLL_INTERVAL_MS: u64 = 200;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Unchecked,
    Querying,
    WaitingUntil(Monotonic),
    Drained,
}

/// Queries the retry logs of the sources, one at a time.
#[derive(Debug, Default)]
pub(super) struct Draining {
    phase: Phase,
    drained_sources: usize,
    /// Whether the current source has reported unfinished messages, or could not be reached.
    is_stalled: bool,
    /// Whether the query in progress precedes a reset.
    is_outdated: bool,
}

impl Draining {
    pub const TOKEN: CallToken = CallToken(u64::MAX - 2);

    /// Returns whether all sources of the retry log `log` are drained. Otherwise starts a query if one is due.
    pub fn check(&mut self, log: PartitionId, cx: &mut ShareContext) -> bool {
        match self.phase {
            Phase::Drained => return true,
            Phase::Querying => return false,
            Phase::WaitingUntil(due) if cx.now.monotonic < due => return false,
            Phase::Unchecked | Phase::WaitingUntil(_) => {}
        }
        // Other kinds deliver only redriven messages, and never read the sources. Versions ascend without a wait.
        let map = cx.image.slot_map(cx.subscription.source);
        let map = map.filter(|_| {
            cx.subscription.kind == SubscriptionKind::Share && cx.policy.contract.is_ordered()
        });
        let next = map.and_then(|it| match holds(Rule::DeletedSourceDrained) {
            true => it
                .original_sources(log.partition.get())
                .nth(self.drained_sources),
            false => it.sources(log.partition.get()).nth(self.drained_sources),
        });
        self.phase = match next {
            None => Phase::Drained,
            Some((_, None)) => Phase::WaitingUntil(cx.now.monotonic.plus_ms(POLL_INTERVAL_MS)),
            Some((source, Some(offset))) => {
                let source = PartitionId {
                    partition: PartitionIndex(source),
                    ..log
                };
                let request = Request::Share(source, ShareAction::IsDrained(offset));
                cx.effects
                    .push(ShareEffect::Call(Self::TOKEN, source, request));
                Phase::Querying
            }
        };
        self.phase == Phase::Drained
    }

    pub fn on_response(&mut self, result: &RequestResult, now: Monotonic) {
        let is_drained = matches!(result, Ok(Response::Share(it)) if matches!(**it, ShareResponse::Drained(true)));
        if self.is_outdated {
            *self = Self::default();
        } else if is_drained {
            self.drained_sources += 1;
            (self.phase, self.is_stalled) = (Phase::Unchecked, false);
        } else {
            (self.phase, self.is_stalled) =
                (Phase::WaitingUntil(now.plus_ms(POLL_INTERVAL_MS)), true);
        }
    }

    /// Checks the sources again, because their offsets may have been reset too.
    pub fn reset(&mut self) {
        match self.phase {
            Phase::Querying => self.is_outdated = true,
            _ => *self = Self::default(),
        }
    }

    /// Whether a response is expected that may release the partition.
    pub fn is_querying(&self) -> bool {
        self.phase == Phase::Querying
    }

    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub fn next_wake(&self) -> Option<Monotonic> {
        match self.phase {
            Phase::WaitingUntil(due) => Some(due),
            _ => None,
        }
    }
}
