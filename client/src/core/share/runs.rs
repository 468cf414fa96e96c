//! Runs: consecutive messages of one ordered key in the same lease. The application receives them one at a time.
//!
//! Invariants:
//! 1. A message leaves its run only when its predecessor is acknowledged. It is tracked in [`Leases`] from then on.
//! 2. After any other end of the predecessor, the rest of the run is never delivered.
//! 3. The leases of waiting messages are not extended. They are returned long before they expire.

use std::collections::{BTreeMap, VecDeque};

use super::leases::Grant;
use super::{DeliveryId, Leases, Message, Nack};

/// How much work a consumer leases in advance, in milliseconds.
const LOOKAHEAD_MS: u64 = 250;
/// One measurement raises the lookahead to at most this multiple of its messages.
const GROWTH_FACTOR_MAX: usize = 8;

/// A message that the application has not received.
#[derive(Debug)]
pub(super) struct Undelivered {
    pub message: Message,
    /// When it is returned, so that another consumer can process it.
    pub return_at_ms: u64,
}

/// The messages that wait for one delivery.
#[derive(Debug)]
struct Run {
    grant: Grant,
    rest: VecDeque<Message>,
    return_at_ms: u64,
}

/// The runs of one consumer.
#[derive(Debug, Default)]
pub(super) struct Runs {
    /// By the unsettled delivery that they wait for. None is empty.
    runs: BTreeMap<DeliveryId, Run>,
}

impl Runs {
    /// The number of waiting messages.
    pub fn count(&self) -> usize {
        self.runs.values().map(|run| run.rest.len()).sum()
    }

    /// Forgets the successors of a failed delivery, which the broker returns. Returns whether it had any.
    pub fn remove(&mut self, id: DeliveryId) -> bool {
        self.runs.remove(&id).is_some()
    }

    /// Appends a message to the run that starts with the delivery `first`.
    pub fn push(&mut self, first: DeliveryId, grant: &Grant, waiting: Undelivered) {
        let run = self.runs.entry(first).or_insert_with(|| Run {
            grant: grant.clone(),
            rest: VecDeque::new(),
            return_at_ms: waiting.return_at_ms,
        });
        run.rest.push_back(waiting.message);
    }

    /// Returns the successor of an acknowledged delivery.
    pub fn advance(&mut self, id: DeliveryId, leases: &mut Leases) -> Option<Undelivered> {
        let mut run = self.runs.remove(&id)?;
        let message = run.rest.pop_front()?;
        leases.insert(message.delivery, &run.grant, message.offset, Some(id));
        let return_at_ms = run.return_at_ms;
        if !run.rest.is_empty() {
            self.runs.insert(message.delivery, run);
        }
        Some(Undelivered {
            message,
            return_at_ms,
        })
    }

    pub fn return_times_ms(&self) -> impl Iterator<Item = u64> {
        self.runs.values().map(|run| run.return_at_ms)
    }

    /// Ends the runs that have waited for too long, or whose current delivery was returned or lost.
    pub fn end_stopped(&mut self, leases: &mut Leases, now_ms: u64) {
        self.runs.retain(|id, run| {
            // The broker returns the successors of a returned message itself.
            if leases.is_settled(*id) {
                return false;
            }
            let continues = leases.contains(*id) && now_ms < run.return_at_ms;
            if !continues && let Some(next) = run.rest.front() {
                leases.insert(next.delivery, &run.grant, next.offset, None);
                let deadline_ms = now_ms + u64::from(run.grant.lease_ms);
                leases.settle(next.delivery, Err(Nack::unprocessed()), deadline_ms);
            }
            continues
        });
    }
}

/// Estimates how many messages one handler finishes within [`LOOKAHEAD_MS`]. It starts at zero.
#[derive(Debug, Default)]
pub(super) struct Lookahead {
    messages: usize,
    sample_messages: usize,
    sample_ms: u64,
}

impl Lookahead {
    pub fn messages(&self) -> usize {
        self.messages
    }

    pub fn on_processed(&mut self, duration_ms: u64, messages_max: usize) {
        self.sample_messages += 1;
        self.sample_ms += duration_ms;
        if self.sample_messages > self.messages || self.sample_ms >= LOOKAHEAD_MS {
            let fitting = self.sample_messages as u64 * LOOKAHEAD_MS / self.sample_ms.max(1);
            let limit = messages_max.min(self.sample_messages * GROWTH_FACTOR_MAX);
            *self = Self {
                messages: fitting.min(limit as u64) as usize,
                ..Self::default()
            };
        }
    }

    /// A failure has wasted the rest of a run.
    pub fn on_run_failed(&mut self) {
        self.messages /= 2;
    }
}
