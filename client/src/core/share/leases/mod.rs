//! The leases that a share consumer holds. A lease is one record with one deadline and its deliveries.
//! An extension moves the range that it covers to a new record.
//!
//! Invariants:
//! 1. A lease is timed from the sending of the request that obtained or extended it, so it expires
//!    here no later than on the broker.
//! 2. The first settlement of a delivery is final.
//! 3. Every delivery outside a run ends once: the broker confirms its settlement, or it is reported as lost.
//! 4. Whatever is due is in a queue, so a turn of the consumer's loop visits no other lease.

mod requests;
mod runs;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use corelog_wire::{Uuid, WireString};
use slab::Slab;

pub(crate) use self::requests::PendingSettlements;
use self::requests::{PartitionKey, Queue};
use self::runs::Lookahead;
use super::{LossReason, LostLease, Message, Nack, Settlement, ShareCounts};

/// Further losses are only counted until the caller collects the reports.
const LOSS_REPORTS_MAX: usize = 1 << 16;

/// What one fetch or extension obtained on one partition. It ends with its last delivery.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    pub topic: WireString,
    pub topic_id: Uuid,
    pub partition: i32,
    pub receipt: Bytes,
    pub lease_ms: u32,
    /// When the fetch or extension was sent.
    pub since_ms: u64,
    /// When undelivered messages are returned, so that another consumer can process them.
    pub return_at_ms: u64,
}

impl Lease {
    fn deadline_ms(&self) -> u64 {
        self.since_ms + u64::from(self.lease_ms)
    }

    /// Leaves two thirds of the lease for retries and a failover.
    fn extend_at_ms(&self) -> u64 {
        self.since_ms + u64::from(self.lease_ms / 3)
    }
}

/// Identifies one delivery of a message. Ids ascend in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeliveryId {
    serial: u64,
    slot: usize,
}

#[derive(Debug)]
enum Phase {
    /// Its record is not decoded yet.
    Unread,
    /// In a run, behind a message that is not acknowledged.
    Waiting(Message),
    /// The application can receive it.
    Ready(Message),
    /// It left the buffer at this time.
    Started(u64),
    /// The settlement is retried at least until this time.
    Settled(Settlement, u64),
}

/// The progress of a settlement or extension to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transfer {
    Idle,
    Queued,
    Extending,
    Settling,
}

#[derive(Debug)]
struct Delivery {
    id: DeliveryId,
    lease: Arc<Lease>,
    offset: i64,
    phase: Phase,
    transfer: Transfer,
    needs_extension: bool,
    /// Cleared once the lease has reached its maximum duration. It stays valid until its deadline.
    is_extensible: bool,
    /// Whether an unconfirmed request may have applied the settlement.
    may_be_settled: bool,
    /// A range is rejected as a whole, so its deliveries are then retried individually.
    is_mergeable: bool,
    /// Whether its predecessor in a run has an unconfirmed acknowledgment.
    has_predecessor: bool,
    successor: Option<DeliveryId>,
}

impl Delivery {
    fn settlement(&self) -> Option<&Settlement> {
        match &self.phase {
            Phase::Settled(settlement, _) => Some(settlement),
            _ => None,
        }
    }

    fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Waiting(_))
    }

    fn has_request(&self) -> bool {
        self.settlement().is_some()
            || (self.needs_extension && self.is_extensible && !self.is_waiting())
    }

    /// Whether it has a request that can be sent without that of its predecessor.
    fn is_sendable(&self) -> bool {
        self.has_request() && !(self.has_predecessor && self.settlement().is_some())
    }
}

/// The leases of one consumer. The queues may also list deliveries that have ended.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    deliveries: Slab<Delivery>,
    /// The last number that was given to a delivery or a review.
    serial: u64,
    /// Each lease with its deliveries in offset order, by the time of its next review.
    reviews: BTreeMap<(u64, u64), (Weak<Lease>, Vec<DeliveryId>)>,
    /// The deliveries in [`Phase::Ready`].
    ready: VecDeque<DeliveryId>,
    /// The deliveries in [`Transfer::Queued`].
    due: BTreeMap<PartitionKey, Queue>,
    /// The number of deliveries in [`Phase::Waiting`].
    pub(super) waiting: usize,
    /// The number of unconfirmed settlements and extensions.
    requests: usize,
    /// Whether each lease is extended once a third of it has elapsed.
    pub is_auto_extended: bool,
    /// When a lease last expired before its message was delivered, unless one has been delivered since.
    pub(super) late_at_ms: Option<u64>,
    pub(super) lookahead: Lookahead,
    lost: Vec<LostLease>,
    pub counts: ShareCounts,
}

impl Leases {
    /// Ids start from `seed`, so that a message of another consumer matches no lease.
    pub fn new(seed: u64, run_length_max: u16) -> Self {
        let mut leases = Self::default();
        leases.lookahead.messages_max = run_length_max.saturating_sub(1).into();
        leases.serial = seed >> 1;
        leases
    }

    /// Adds a lease of ascending offsets. The caller must offer or settle each of the deliveries.
    pub(super) fn open<T>(&mut self, lease: &Arc<Lease>, offsets: &[(i64, T)]) -> Vec<DeliveryId> {
        let ids = Vec::from_iter(offsets.iter().map(|&(offset, _)| {
            self.serial += 1;
            let (serial, slot) = (self.serial, self.deliveries.vacant_key());
            self.deliveries.insert(Delivery {
                id: DeliveryId { serial, slot },
                lease: Arc::clone(lease),
                offset,
                phase: Phase::Unread,
                transfer: Transfer::Idle,
                needs_extension: false,
                is_extensible: true,
                may_be_settled: false,
                is_mergeable: true,
                has_predecessor: false,
                successor: None,
            });
            DeliveryId { serial, slot }
        }));
        let at_ms = lease.return_at_ms.min(lease.extend_at_ms());
        self.schedule(at_ms, lease, ids.clone());
        ids
    }

    fn schedule(&mut self, at_ms: u64, lease: &Arc<Lease>, ids: Vec<DeliveryId>) {
        self.serial += 1;
        let review = (Arc::downgrade(lease), ids);
        self.reviews.insert((at_ms, self.serial), review);
    }

    fn get(&self, id: DeliveryId) -> Option<&Delivery> {
        self.deliveries.get(id.slot).filter(|held| held.id == id)
    }

    /// Changes a delivery unless it has ended, and queues the request that it then needs.
    fn change(&mut self, id: DeliveryId, change: impl FnOnce(&mut Delivery)) {
        if !self.contains(id) {
            return;
        }
        let delivery = &mut self.deliveries[id.slot];
        self.waiting -= usize::from(delivery.is_waiting());
        self.requests -= usize::from(delivery.has_request());
        change(delivery);
        self.waiting += usize::from(delivery.is_waiting());
        self.requests += usize::from(delivery.has_request());
        if delivery.transfer == Transfer::Idle && delivery.is_sendable() {
            delivery.transfer = Transfer::Queued;
            let lease = &delivery.lease;
            let queue = self.due.entry((lease.topic_id, lease.partition));
            queue.or_default().ids.push_back(id);
        }
    }

    fn remove(&mut self, id: DeliveryId) -> Delivery {
        let delivery = self.deliveries.remove(id.slot);
        debug_assert_eq!(delivery.id, id, "invariant 3");
        self.waiting -= usize::from(delivery.is_waiting());
        self.requests -= usize::from(delivery.has_request());
        delivery
    }

    /// The number of deliveries, with the unconfirmed settlements and without the messages that wait in runs.
    pub fn count(&self) -> usize {
        self.deliveries.len() - self.waiting
    }

    pub fn contains(&self, id: DeliveryId) -> bool {
        self.get(id).is_some()
    }

    /// Whether a settlement or an extension is unconfirmed.
    pub fn has_requests(&self) -> bool {
        self.requests > 0
    }

    pub fn take_lost(&mut self) -> Vec<LostLease> {
        std::mem::take(&mut self.lost)
    }

    /// Settles all unsettled deliveries as unprocessed.
    pub fn release_all(&mut self) {
        let all = self.deliveries.iter().map(|(_, held)| held);
        for id in Vec::from_iter(all.filter(|held| !held.is_waiting()).map(|held| held.id)) {
            self.settle(id, Err(Nack::unprocessed()), 0);
        }
    }

    pub fn extend(&mut self, id: DeliveryId) {
        self.change(id, |delivery| delivery.needs_extension = true);
    }

    /// Keeps the lease of an undelivered message extended. If that fails, the message is settled as
    /// unprocessed while a third of the lease remains. Returns whether the message is still unsettled.
    pub fn keep_or_return(&mut self, id: DeliveryId, now_ms: u64) -> bool {
        if let Some(Delivery { lease, .. }) = self.get(id) {
            if lease.deadline_ms() <= now_ms + u64::from(lease.lease_ms / 3) {
                self.settle(id, Err(Nack::unprocessed()), 0);
            } else if lease.extend_at_ms() <= now_ms {
                self.extend(id);
            }
        }
        self.get(id).is_some_and(|held| held.settlement().is_none())
    }

    /// When a review or a retry is next due.
    pub fn wake_at_ms(&self, now_ms: u64) -> u64 {
        let review_at_ms = self.reviews.keys().next().map_or(u64::MAX, |key| key.0);
        let retries = self.due.values().map(|queue| queue.retry_at_ms);
        let pending = retries.filter(|at_ms| *at_ms > now_ms);
        pending.fold(review_at_ms, u64::min)
    }

    /// Returns the messages that have waited for too long, queues the due extensions, and reports the
    /// deliveries whose deadline has passed as lost.
    pub fn review(&mut self, now_ms: u64) {
        while let Some(first) = self.reviews.first_entry()
            && (first.key().0 <= now_ms || first.get().0.strong_count() == 0)
        {
            let (lease, ids) = first.remove();
            let Some(lease) = lease.upgrade() else {
                continue;
            };
            let review = |id: &_| self.review_one(*id, &lease, now_ms);
            if let Some(at_ms) = ids.iter().filter_map(review).min() {
                self.schedule(at_ms, &lease, ids);
            }
        }
    }

    /// Returns the time of a delivery's next review, unless it has ended or moved to another lease.
    fn review_one(&mut self, id: DeliveryId, lease: &Arc<Lease>, now_ms: u64) -> Option<u64> {
        let is_member = |held: &&Delivery| Arc::ptr_eq(&held.lease, lease);
        let delivery = self.get(id).filter(is_member)?;
        let is_ready = matches!(delivery.phase, Phase::Ready(_));
        if (is_ready || delivery.is_waiting()) && lease.return_at_ms <= now_ms {
            if is_ready && lease.deadline_ms() <= now_ms {
                self.late_at_ms = Some(now_ms);
            }
            self.give_back(id, lease, now_ms);
        } else if self.is_auto_extended && lease.extend_at_ms() <= now_ms {
            self.extend(id);
        }
        let (deadline_ms, reason) = match self.get(id)?.phase {
            Phase::Settled(_, at_ms) => (at_ms.max(lease.deadline_ms()), LossReason::Unconfirmed),
            _ => (lease.deadline_ms(), LossReason::Expired),
        };
        if deadline_ms <= now_ms {
            self.lose(id, reason, now_ms);
        }
        let times = [deadline_ms, lease.return_at_ms, lease.extend_at_ms()];
        times.into_iter().filter(|at_ms| *at_ms > now_ms).min()
    }

    /// Reports a delivery as lost, with those that have followed it out of its run.
    fn lose(&mut self, id: DeliveryId, reason: LossReason, now_ms: u64) {
        let mut next = Some(id);
        while let Some(id) = next.take() {
            let lost = self.remove(id);
            self.counts.lost += 1;
            if self.lost.len() < LOSS_REPORTS_MAX {
                self.lost.push(LostLease {
                    topic: lost.lease.topic.clone(),
                    partition: lost.lease.partition,
                    offset: lost.offset,
                    reason,
                });
            }
            match lost.successor.and_then(|id| self.get(id)) {
                Some(held) if held.has_predecessor => next = Some(held.id),
                Some(held) if held.is_waiting() => self.give_back(held.id, &lost.lease, now_ms),
                _ => {}
            }
        }
    }
}
