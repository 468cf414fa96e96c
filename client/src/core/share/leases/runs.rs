//! Hands messages to the application and takes their settlements. Consecutive messages of one ordered key
//! in the same lease form a run, and the application receives them one at a time.
//!
//! Invariants:
//! 1. A message leaves its run only when its predecessor is acknowledged.
//! 2. After any other end of the predecessor, the rest of the run is never delivered.
//! 3. The leases of waiting messages are not extended. They are returned long before they expire.

use std::mem::replace;

use super::{DeliveryId, Lease, Leases, Message, Nack, Phase, Settlement};

/// How much work a consumer leases in advance, in milliseconds.
const LOOKAHEAD_MS: u64 = 250;
/// One measurement raises the lookahead to at most this multiple of its messages.
const GROWTH_FACTOR_MAX: usize = 8;

impl Leases {
    /// Buffers a message, behind the previous one of its run if there is one.
    pub fn offer(&mut self, message: Message, predecessor: Option<DeliveryId>) {
        let id = message.delivery;
        if let Some(predecessor) = predecessor {
            self.change(predecessor, |delivery| delivery.successor = Some(id));
            self.change(id, |delivery| delivery.phase = Phase::Waiting(message));
        } else {
            self.ready.push_back(id);
            self.change(id, |delivery| delivery.phase = Phase::Ready(message));
        }
    }

    /// At least the number of messages that can be delivered now.
    pub fn buffered(&self) -> usize {
        self.ready.len()
    }

    /// Removes the next buffered message whose lease is still held.
    pub fn next_message(&mut self, now_ms: u64) -> Option<Message> {
        loop {
            let id = self.ready.pop_front()?;
            if self.get(id).is_some_and(|held| held.settlement().is_none())
                && let phase = &mut self.deliveries[id.slot].phase
                && let Phase::Ready(message) = replace(phase, Phase::Started(now_ms))
            {
                self.late_at_ms = None;
                return Some(message);
            }
        }
    }

    /// Settles a message that the application has received, and measures how long it took.
    pub fn finish(&mut self, id: DeliveryId, settlement: Settlement, now_ms: u64, timeout_ms: u64) {
        if let Some(Phase::Started(at_ms)) = self.get(id).map(|held| &held.phase) {
            self.lookahead.on_processed(now_ms.saturating_sub(*at_ms));
            let (waiting, is_failure) = (self.waiting, settlement.is_err());
            self.settle(id, settlement, now_ms.saturating_add(timeout_ms));
            if is_failure && self.waiting < waiting {
                // The failure has wasted the rest of a run.
                self.lookahead.messages /= 2;
            }
        }
    }

    /// Queues a settlement. It is retried until the lease has expired and `deadline_ms` has passed.
    pub fn settle(&mut self, id: DeliveryId, settlement: Settlement, deadline_ms: u64) {
        let Some(delivery) = self.get(id).filter(|held| held.settlement().is_none()) else {
            return;
        };
        let is_waiting = |id: &_| self.get(*id).is_some_and(|held| held.is_waiting());
        let mut waiting = delivery.successor.filter(is_waiting);
        if let Some(next) = waiting.take_if(|_| settlement.is_ok()) {
            self.ready.push_back(next);
            self.change(next, |next| {
                next.has_predecessor = true;
                if let Phase::Waiting(message) = replace(&mut next.phase, Phase::Unread) {
                    next.phase = Phase::Ready(message);
                }
            });
        }
        // The broker takes back the successors of a failed or returned message itself.
        while let Some(next) = waiting {
            waiting = self.remove(next).successor;
        }
        let settled = Phase::Settled(settlement, deadline_ms);
        self.change(id, |delivery| delivery.phase = settled);
    }

    /// Settles an undelivered message as unprocessed. This is retried for as long as the broker can hold the
    /// lease: after a slow fetch it is still valid there, and its expiry would count as an attempt.
    pub(super) fn give_back(&mut self, id: DeliveryId, lease: &Lease, now_ms: u64) {
        let deadline_ms = now_ms.saturating_add(lease.lease_ms.into());
        self.settle(id, Err(Nack::unprocessed()), deadline_ms);
    }
}

/// Estimates how many messages one handler finishes within [`LOOKAHEAD_MS`]. It starts at zero.
#[derive(Debug, Default)]
pub(crate) struct Lookahead {
    pub messages: usize,
    pub messages_max: usize,
    sample_messages: usize,
    sample_ms: u64,
}

impl Lookahead {
    fn on_processed(&mut self, duration_ms: u64) {
        self.sample_messages += 1;
        self.sample_ms += duration_ms;
        if self.sample_messages > self.messages || self.sample_ms >= LOOKAHEAD_MS {
            let fitting = self.sample_messages as u64 * LOOKAHEAD_MS / self.sample_ms.max(1);
            let limit = (self.sample_messages * GROWTH_FACTOR_MAX).min(self.messages_max);
            (self.sample_messages, self.sample_ms) = (0, 0);
            self.messages = fitting.min(limit as u64) as usize;
        }
    }
}
