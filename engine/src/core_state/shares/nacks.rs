//! Delays the response to a nack until its messages are copied into the retry log, or are known to be lost.
//!
//! A copy usually follows in the same step. It takes a read if the content is not buffered, as after a failover.
//!
//! Invariant 1: a nack whose message has no copy yet is reported as [`Settled::Pending`].

use alloc::vec::Vec;
use core::ops::Range;

use crate::context::Environment;
use crate::mutations::{Rule, holds};
use crate::rejection::Rejection;
use crate::request::RequestId;
use crate::share::{Settled, ShareAction, SharePartition};
use crate::time::Monotonic;

/// The longest wait for the source, in milliseconds.
const WAIT_MS: u64 = 2_000;

/// Responses of one retry log beyond this number wait only for the next poll.
const WAITING_MAX: usize = 256;

/// The response to settlements of which some are nacks.
#[derive(Debug)]
pub(super) struct NackResponse {
    pub id: RequestId,
    pub results: Vec<Result<Settled, Rejection>>,
    /// The offsets that each settlement has failed.
    failed: Vec<Range<u64>>,
    deadline: Monotonic,
}

#[derive(Debug, Default)]
pub(super) struct Nacks {
    waiting: Vec<NackResponse>,
}

impl Nacks {
    /// The offsets that each settlement of `action` fails, if it has a nack.
    pub fn failed_offsets(action: &ShareAction) -> Option<Vec<Range<u64>>> {
        let ShareAction::Settle(settlements) = action else {
            return None;
        };

        let has_nack = settlements.iter().any(|entry| entry.outcome.needs_copy());
        let ranges = settlements.iter().map(|entry| {
            let count = u64::from(entry.count) * u64::from(entry.outcome.needs_copy());
            entry.first.0..entry.first.0.saturating_add(count)
        });
        has_nack.then(|| ranges.collect())
    }

    pub fn hold(
        &mut self,
        id: RequestId,
        results: Vec<Result<Settled, Rejection>>,
        failed: Vec<Range<u64>>,
        now: Monotonic,
    ) {
        let may_wait = self.waiting.len() < WAITING_MAX;
        self.waiting.push(NackResponse {
            id,
            results,
            failed,
            deadline: if may_wait { now.plus_ms(WAIT_MS) } else { now },
        });
    }

    /// Takes the responses that are final, with an error for each nack that has lost a message.
    pub fn take_final(
        &mut self,
        partition: &SharePartition,
        env: &Environment,
    ) -> Vec<NackResponse> {
        let is_final = |response: &mut NackResponse| {
            let mut failed = response.failed.iter();
            env.now.monotonic >= response.deadline
                || !partition.may_copy()
                || !failed.any(|offsets| partition.lacks_copy(offsets))
        };
        let reports_pending = holds(Rule::NackCopied);
        let mut responses = Vec::from_iter(self.waiting.extract_if(.., is_final));
        for response in &mut responses {
            for (result, offsets) in response.results.iter_mut().zip(&response.failed) {
                if result.is_ok() && partition.has_lost(offsets) {
                    *result = Err(Rejection::MessageLost);
                } else if result.is_ok() && reports_pending && partition.lacks_copy(offsets) {
                    *result = Ok(Settled::Pending);
                }
            }
        }
        responses
    }

    pub fn into_requests(self) -> impl Iterator<Item = RequestId> {
        self.waiting.into_iter().map(|response| response.id)
    }
}
