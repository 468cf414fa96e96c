//! Delays the response to a nack until its messages are copied into the retry log, or are known to be lost.
//!
//! A copy usually follows in the same step. It takes a read if the content is not buffered, as after a failover.

use alloc::vec::Vec;
use core::ops::Range;

use crate::rejection::Rejection;
use crate::request::RequestId;
use crate::share::{Outcome, Settled, ShareAction, SharePartition};
use crate::time::Monotonic;

/// The longest wait for the source, in milliseconds. A later loss is only counted.
const WAIT_MS: u64 = 2_000;

/// Maximum number of waiting responses of one retry log.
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
    /// The offsets that each settlement of `action` fails, if its response should wait.
    pub fn failed_offsets(&self, action: &ShareAction) -> Option<Vec<Range<u64>>> {
        let ShareAction::Settle(settlements) = action else {
            return None;
        };
        let is_nack = |outcome: &Outcome| matches!(outcome, Outcome::Nack(_));
        let has_nack = settlements.iter().any(|entry| is_nack(&entry.outcome));
        let ranges = settlements.iter().map(|entry| {
            let count = u64::from(entry.count) * u64::from(is_nack(&entry.outcome));
            entry.first.0..entry.first.0.saturating_add(count)
        });
        (has_nack && self.waiting.len() < WAITING_MAX).then(|| ranges.collect())
    }

    pub fn hold(
        &mut self,
        id: RequestId,
        results: Vec<Result<Settled, Rejection>>,
        failed: Vec<Range<u64>>,
        now: Monotonic,
    ) {
        self.waiting.push(NackResponse {
            id,
            results,
            failed,
            deadline: now.plus_ms(WAIT_MS),
        });
    }

    /// Takes the responses that are final, with an error for each nack that has lost a message.
    pub fn take_final(&mut self, partition: &SharePartition, now: Monotonic) -> Vec<NackResponse> {
        let is_final = |response: &mut NackResponse| {
            let mut failed = response.failed.iter();
            now >= response.deadline || !failed.any(|offsets| partition.is_copying(offsets))
        };
        let mut responses = Vec::from_iter(self.waiting.extract_if(.., is_final));
        for response in &mut responses {
            for (result, offsets) in response.results.iter_mut().zip(&response.failed) {
                if result.is_ok() && partition.has_lost(offsets) {
                    *result = Err(Rejection::MessageLost);
                }
            }
        }
        responses
    }

    pub fn into_requests(self) -> impl Iterator<Item = RequestId> {
        self.waiting.into_iter().map(|response| response.id)
    }
}
