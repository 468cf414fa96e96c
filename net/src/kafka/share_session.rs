//! The state of a share session (KIP-932): its partitions and its unacknowledged deliveries.
//!
//! A Kafka acknowledgment names only offsets, so the session supplies their lease.
//!
//! Invariants:
//! 1. A session has at most one unacknowledged delivery of an offset, even after its lease has ended. A
//!    late acknowledgment therefore cannot settle a redelivery.
//! 2. While it has such an expired delivery, a session acquires nothing. Once it has no others, it
//!    must be closed, which makes the client discard its late acknowledgments.
//! 3. A session has at most [`PARTITIONS_MAX`] partitions and [`UNACKNOWLEDGED_MAX`] messages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use corelog_engine::ids::{Offset, PartitionId, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::share::{Holder, LeaseId, Leased, Outcome, Settled, Settlement};
use corelog_engine::time::Monotonic;
use corelog_wire::ShareFetchRequest;

use super::share_fetch::{PartitionKey, requested_partitions};
use super::share_pace::FetchSize;

/// Maximum number of partitions in a session.
pub const PARTITIONS_MAX: usize = 10_000;

/// Maximum number of unacknowledged messages in a session.
pub const UNACKNOWLEDGED_MAX: u32 = 16_384;

/// Consecutive messages that the client has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unacknowledged {
    /// The retry log that leased them.
    pub log: PartitionId,
    lease: LeaseId,
    offsets: Range<u64>,
    expires: Monotonic,
}

impl Unacknowledged {
    /// The number of messages.
    pub fn count(&self) -> u32 {
        (self.offsets.end - self.offsets.start) as u32
    }

    /// Each message as a delivery of its own.
    pub fn split(&self) -> impl Iterator<Item = Self> {
        self.offsets.clone().map(|offset| Self {
            offsets: offset..offset + 1,
            ..*self
        })
    }

    /// The settlement of exactly this delivery.
    pub fn settlement(&self, outcome: Outcome) -> Settlement {
        Settlement {
            holder: Holder::Receipt(self.lease),
            first: Offset(self.offsets.start),
            count: self.count(),
            outcome,
        }
    }
}

/// The state of one share session.
#[derive(Debug, Default)]
pub struct ShareSession {
    next_epoch: i32,
    partitions: BTreeSet<PartitionKey>,
    /// By partition and last offset.
    deliveries: BTreeMap<(PartitionKey, u64), Unacknowledged>,
    last_delivery: Monotonic,
    size: FetchSize,
}

impl ShareSession {
    /// Advances the epoch. Returns `false` if `epoch` is not the expected one.
    pub fn advance(&mut self, epoch: i32) -> bool {
        let is_expected = epoch == self.next_epoch;
        if is_expected {
            self.next_epoch = epoch.checked_add(1).unwrap_or(1);
        }
        is_expected
    }

    /// Adds and removes partitions. Returns `false` if there are too many, and the session must be closed.
    pub fn update_partitions(&mut self, request: &ShareFetchRequest) -> bool {
        self.partitions
            .extend(requested_partitions(&request.topics).map(|(key, _)| key));
        for topic in &request.forgotten_topics_data {
            for index in &topic.partitions {
                self.partitions.remove(&(TopicId(topic.topic_id.0), *index));
            }
        }
        self.partitions.len() <= PARTITIONS_MAX
    }

    /// The partitions to fetch from.
    pub fn partitions(&self) -> &BTreeSet<PartitionKey> {
        &self.partitions
    }

    /// The retry log and the leases of each partition that has unacknowledged messages.
    pub fn leases(&self) -> BTreeMap<(PartitionKey, PartitionId), BTreeSet<LeaseId>> {
        let mut leases: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for ((key, _), delivery) in &self.deliveries {
            let ids = leases.entry((*key, delivery.log)).or_default();
            ids.insert(delivery.lease);
        }
        leases
    }

    /// The source partitions that the client still fetches from and of which it holds a running lease, each with the end of its
    /// last lease.
    pub fn held_partitions(&self, now: Monotonic) -> BTreeMap<PartitionKey, Monotonic> {
        let mut held = BTreeMap::new();
        for ((key, _), delivery) in &self.deliveries {
            if delivery.expires > now && self.partitions.contains(key) {
                let until = held.entry(*key).or_insert(now);
                *until = delivery.expires.max(*until);
            }
        }
        held
    }

    /// An estimate of the session's memory, for half-full tree nodes.
    pub fn memory_bytes(&self) -> usize {
        let delivery = size_of::<(PartitionKey, u64, Unacknowledged)>();
        1_024
            + 2 * (self.partitions.len() * size_of::<PartitionKey>()
                + self.deliveries.len() * delivery)
    }

    /// The number of messages that the next fetch may acquire with a lease of `lease_ms`.
    pub fn capacity(&self, lease_ms: u32, now: Monotonic) -> u32 {
        if self
            .deliveries
            .values()
            .any(|delivery| delivery.expires <= now)
        {
            return 0;
        }
        let free = UNACKNOWLEDGED_MAX.saturating_sub(self.unacknowledged());
        free.min(self.size.limit(lease_ms))
    }

    fn unacknowledged(&self) -> u32 {
        self.deliveries.values().map(Unacknowledged::count).sum()
    }

    /// Whether only expired deliveries remain (invariant 2).
    pub fn is_expired(&self, now: Monotonic) -> bool {
        !self.deliveries.is_empty()
            && self
                .deliveries
                .values()
                .all(|delivery| delivery.expires <= now)
    }

    /// Shortens the wait of a fetch while messages are unacknowledged. franz-go fetches ahead and sends
    /// no acknowledgment until that fetch completes, although the next message of a key depends on it.
    /// The wait at most doubles the processing time so far, and leaves time to renew the leases.
    pub fn limit_wait(&self, wait_until: Monotonic, now: Monotonic) -> Monotonic {
        let Some(expires) = self
            .deliveries
            .values()
            .map(|delivery| delivery.expires)
            .filter(|expiry| *expiry > now)
            .min()
        else {
            return wait_until;
        };
        let wait_ms = now
            .ms_since(self.last_delivery)
            .min(expires.ms_since(now) / 2);
        wait_until.min(now.plus_ms(wait_ms.max(1)))
    }

    /// Records new leases. Returns `false`, and records none, if one repeats an unacknowledged message.
    pub fn deliver(
        &mut self,
        leases: &[(PartitionKey, PartitionId, &Leased)],
        lease_ms: u32,
        now: Monotonic,
    ) -> bool {
        let expires = now.plus_ms(lease_ms.into());
        let deliveries = leases.iter().flat_map(|&(key, log, leased)| {
            leased.ranges.iter().map(move |range| {
                let offsets =
                    range.first.get()..range.first.get().saturating_add(range.count.into());
                (
                    key,
                    Unacknowledged {
                        log,
                        lease: leased.lease,
                        offsets,
                        expires,
                    },
                )
            })
        });
        let mut is_repeated = false;
        for (key, delivery) in deliveries.clone() {
            for earlier in self.take(key, delivery.offsets) {
                is_repeated = true;
                self.insert(
                    key,
                    Unacknowledged {
                        expires: now,
                        ..earlier
                    },
                );
            }
        }
        if !is_repeated && deliveries.clone().next().is_some() {
            for (key, delivery) in deliveries {
                self.insert(key, delivery);
            }
            self.last_delivery = now;
            self.size.on_delivered(self.unacknowledged(), lease_ms, now);
        }
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        !is_repeated
    }

    fn check_invariants(&self) {
        let deliveries = self.deliveries.iter();
        for ((&(key, _), earlier), (&(next_key, _), later)) in
            deliveries.clone().zip(deliveries.skip(1))
        {
            assert!(
                key != next_key || earlier.offsets.end <= later.offsets.start,
                "invariant 1: {earlier:?} overlaps {later:?}"
            );
        }
    }

    /// Removes the deliveries within `offsets`. Pass each to [`Self::on_settled`] before the next
    /// call to [`Self::deliver`].
    pub fn take(&mut self, key: PartitionKey, offsets: Range<u64>) -> Vec<Unacknowledged> {
        let mut taken = Vec::new();
        while !offsets.is_empty()
            && let Some((&entry, next)) = self
                .deliveries
                .range((key, offsets.start)..=(key, u64::MAX))
                .next()
            && next.offsets.start < offsets.end
            && let Some(whole) = self.deliveries.remove(&entry)
        {
            let Range { start, end } = whole.offsets;
            let part = |offsets| Unacknowledged { offsets, ..whole };
            self.insert(key, part(start..offsets.start));
            self.insert(key, part(offsets.end..end));
            taken.push(part(start.max(offsets.start)..end.min(offsets.end)));
        }
        taken
    }

    /// Keeps a delivery that the client may acknowledge again: after a renewal for `renewed_ms`, or after
    /// an error that it can retry.
    pub fn on_settled(
        &mut self,
        key: PartitionKey,
        delivery: Unacknowledged,
        renewed_ms: Option<u32>,
        result: Result<Settled, Rejection>,
        now: Monotonic,
    ) {
        self.size.on_acknowledged(delivery.count(), now);
        let expires = match (result, renewed_ms) {
            (Ok(_) | Err(Rejection::StaleReceipt | Rejection::MessageLost), None) => return,
            (Ok(_), Some(lease_ms)) => now.plus_ms(lease_ms.into()),
            (Err(Rejection::StaleReceipt), Some(_)) => now,
            (Err(_), _) => delivery.expires,
        };
        self.insert(
            key,
            Unacknowledged {
                expires,
                ..delivery
            },
        );
    }

    fn insert(&mut self, key: PartitionKey, delivery: Unacknowledged) {
        if !delivery.offsets.is_empty() {
            self.deliveries
                .insert((key, delivery.offsets.end - 1), delivery);
        }
    }
}
