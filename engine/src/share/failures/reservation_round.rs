//! Sends one reservation request to each of several retry logs, and combines the responses.
//!
//! Invariants:
//! 1. A round counts only the responses to its own requests.
//! 2. A round ends even if a leader never responds.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::ids::PartitionId;
use crate::share::context::share_response;
use crate::share::{
    CallResult, CallToken, ShareAction, ShareCall, ShareContext, ShareResponse, WorkerReservation,
    WorkerState, secret_hash,
};
use crate::time::Monotonic;

/// Maximum number of requests in flight.
const CALLS_MAX: usize = 32;

/// How long a claim waits for a log that fails or does not respond, in milliseconds.
pub const UNAVAILABLE_WAIT_MS: u64 = 3_000;

/// A hash of the logs of a round and the ids of their reservations, in any order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(u64);

/// The lowest byte of the token of each request. As for a `Reader`, it identifies the sender.
pub const RESERVATION_SENDER: u8 = 15;

#[derive(Debug)]
pub struct Round {
    /// `None` cancels the reservations.
    pub reservation: Option<WorkerReservation>,
    pub started_at: Monotonic,
    /// The state of the worker in all logs that have responded.
    pub worker_state: WorkerState,
    /// The logs that have failed, or in which the worker is not idle.
    pub unsettled: Vec<PartitionId>,
    /// `None` once a log has failed or was left out.
    pub fingerprint: Option<Fingerprint>,
    /// In descending order, so that a log that must yield learns it from the first responses.
    remaining: Vec<PartitionId>,
    in_flight: BTreeMap<CallToken, PartitionId>,
    /// When the round gives up, unless another response arrives.
    pub deadline: Monotonic,
}

impl Round {
    pub fn new(
        reservation: Option<WorkerReservation>,
        mut logs: Vec<PartitionId>,
        worker_state: WorkerState,
        now: Monotonic,
    ) -> Self {
        logs.sort_unstable_by(|a, b| b.cmp(a));
        Self {
            reservation,
            started_at: now,
            worker_state,
            unsettled: Vec::new(),
            fingerprint: Some(Fingerprint(0)),
            remaining: logs,
            in_flight: BTreeMap::new(),
            deadline: now.plus_ms(UNAVAILABLE_WAIT_MS),
        }
    }

    pub fn memory_bytes(&self) -> usize {
        let logs = self.remaining.capacity() + self.unsettled.capacity() + 4 * self.in_flight.len();
        logs * size_of::<PartitionId>()
    }

    pub fn is_finished(&self) -> bool {
        self.remaining.is_empty() && self.in_flight.is_empty()
    }

    /// Leaves out the logs that have not been asked yet.
    pub fn skip_remaining(&mut self) {
        if !self.remaining.is_empty() {
            self.remaining.clear();
            self.fingerprint = None;
        }
    }

    /// Sends the requests for which there is room, and returns the highest of their logs.
    pub fn advance(&mut self, last_token: &mut u64, cx: &mut ShareContext) -> Option<PartitionId> {
        if cx.now.monotonic >= self.deadline {
            self.skip_remaining();
            while let Some((_, log)) = self.in_flight.pop_first() {
                self.on_failed(log);
            }
        }
        let mut highest = None;
        while self.in_flight.len() < CALLS_MAX
            && let Some(log) = self.remaining.pop()
        {
            *last_token += 1 << 8;
            let token = CallToken(*last_token | u64::from(RESERVATION_SENDER));
            let request = ShareAction::Reserve(cx.log, self.reservation);
            cx.call(token, log, ShareCall::Share(request));
            self.in_flight.insert(token, log);
            highest = Some(log);
        }
        highest
    }

    pub fn on_response(&mut self, token: CallToken, result: CallResult, cx: &ShareContext) {
        let Some(log) = self.in_flight.remove(&token) else {
            return;
        };
        if let Some(ShareResponse::Reserve((worker_state, id))) = share_response(result) {
            self.deadline = cx.now.monotonic.plus_ms(UNAVAILABLE_WAIT_MS);
            self.worker_state = self.worker_state.max(worker_state);
            if worker_state != WorkerState::Idle {
                self.unsettled.push(log);
            }
            if let Some(Fingerprint(sum)) = &mut self.fingerprint {
                let topic = secret_hash(log.topic.bytes(), cx.subscription.secret);
                let parts = [topic, log.partition.get().into(), id].map(u64::to_le_bytes);
                *sum = sum.wrapping_add(secret_hash(parts.as_flattened(), cx.subscription.secret));
            }
        } else {
            self.on_failed(log);
        }
    }

    fn on_failed(&mut self, log: PartitionId) {
        self.unsettled.push(log);
        self.fingerprint = None;
    }
}
