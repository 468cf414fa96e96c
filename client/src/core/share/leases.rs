//! The leases that a share consumer holds, and their settlements.
//!
//! Invariants:
//! 1. A lease is timed from the sending of the request that obtained or extended it, so it expires
//!    here no later than on the broker.
//! 2. A lease is in at most one request at a time, and its first settlement is final.
//! 3. Every lease ends once: the broker confirms its settlement, or it is reported as lost.
//! 4. In a run, a settlement is sent only with its predecessor's or after that is confirmed, because requests can
//!    overtake each other. A lease is lost with its predecessor.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use corelog_wire::{
    AcknowledgementBatch, ErrorCode, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
    ShareRequestPartition, Uuid, WireString,
};

use super::{DeliveryId, Nack, push_partition};
use crate::core::Metadata;

/// Maximum number of offset ranges in one request.
const BATCHES_MAX: usize = 256;
/// Further losses are only counted until the caller collects the reports.
const LOSS_REPORTS_MAX: usize = 1 << 16;

/// An acknowledgment or a negative acknowledgment.
pub(crate) type Settlement = Result<(), Nack>;

/// A lease that ended without a confirmed settlement. The message may be delivered again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostLease {
    /// The topic.
    pub topic: WireString,
    /// The partition.
    pub partition: i32,
    /// The offset.
    pub offset: i64,
    /// How the lease ended.
    pub reason: LossReason,
}

/// How a lease was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossReason {
    /// The lease was not settled or extended in time.
    Expired,
    /// The lease had already ended on the broker.
    Stale,
    /// The broker rejected the settlement or extension for another reason.
    Rejected(ErrorCode),
    /// No broker confirmed the settlement, which may have been applied.
    Unconfirmed,
}

impl fmt::Display for LostLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{} offset {}: ",
            self.topic, self.partition, self.offset
        )?;
        match self.reason {
            LossReason::Expired => f.write_str("the lease expired"),
            LossReason::Stale => f.write_str("the lease has ended"),
            LossReason::Rejected(code) => {
                write!(f, "the broker rejected the settlement with {code}")
            }
            LossReason::Unconfirmed => f.write_str("no broker confirmed the settlement"),
        }?;
        f.write_str("; the message may be delivered again")
    }
}

/// The number of deliveries by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareCounts {
    /// Confirmed acknowledgments.
    pub acked: u64,
    /// Confirmed transient and permanent failures.
    pub nacked: u64,
    /// Lost leases.
    pub lost: u64,
}

/// The lease that one fetch obtained on one partition.
#[derive(Clone, Debug)]
pub(super) struct Grant {
    pub topic: WireString,
    pub topic_id: Uuid,
    pub partition: i32,
    pub receipt: Bytes,
    pub lease_ms: u32,
    /// When the fetch or the last successful extension was sent.
    pub since_ms: u64,
}

#[derive(Debug)]
struct Lease {
    grant: Grant,
    offset: i64,
    settlement: Option<Settlement>,
    /// The expiry of the lease, or the end of the retries of its settlement.
    deadline_ms: u64,
    needs_extension: bool,
    /// Cleared once the lease has reached its maximum duration. It stays valid until its deadline.
    is_extensible: bool,
    is_in_flight: bool,
    retry_at_ms: u64,
    /// Whether an unconfirmed request may have applied the settlement.
    may_be_settled: bool,
    /// A range is rejected as a whole, so its leases are then retried individually.
    is_mergeable: bool,
    /// When the message left the buffer.
    started_at_ms: u64,
    /// Whether the acknowledgment of its predecessor in a run is unconfirmed.
    has_predecessor: bool,
    successor: Option<DeliveryId>,
}

impl Lease {
    /// Leaves two thirds of the lease for retries and a failover.
    fn extend_at_ms(&self) -> u64 {
        self.grant.since_ms + u64::from(self.grant.lease_ms / 3)
    }

    fn has_request(&self) -> bool {
        self.settlement.is_some() || (self.needs_extension && self.is_extensible)
    }

    fn continues(&self, previous: &Self) -> bool {
        self.is_mergeable
            && previous.is_mergeable
            && previous.offset.checked_add(1) == Some(self.offset)
            && previous.grant.receipt == self.grant.receipt
            && previous.settlement == self.settlement
    }

    fn to_batch(&self) -> AcknowledgementBatch {
        let plain = |kind, lease_ms| AcknowledgementBatch {
            acknowledge_types: vec![kind],
            lease_ms,
            ..AcknowledgementBatch::default()
        };
        let outcome = match &self.settlement {
            Some(Ok(())) => plain(AcknowledgementBatch::ACCEPT, 0),
            Some(Err(nack)) => nack.to_batch(),
            None => plain(
                AcknowledgementBatch::RENEW,
                self.grant.lease_ms.cast_signed(),
            ),
        };
        AcknowledgementBatch {
            first_offset: self.offset,
            last_offset: self.offset,
            receipt: self.grant.receipt.clone(),
            ..outcome
        }
    }
}

/// A ShareAcknowledge request in flight.
#[derive(Debug)]
pub(crate) struct PendingSettlements {
    pub broker: i32,
    sent_at_ms: u64,
    partitions: BTreeMap<(Uuid, i32), Vec<PendingBatch>>,
}

#[derive(Debug)]
struct PendingBatch {
    deliveries: Vec<DeliveryId>,
    is_extension: bool,
}

/// The leases of one consumer.
#[derive(Debug)]
pub(crate) struct Leases {
    leases: BTreeMap<DeliveryId, Lease>,
    next_id: u64,
    lost: Vec<LostLease>,
    counts: ShareCounts,
    /// Whether a lease has ended without an acknowledgment since [`Self::take_stopped`].
    has_stopped: bool,
}

impl Leases {
    /// Ids start from `seed`, so that a message of another consumer matches no lease.
    pub fn new(seed: u64) -> Self {
        Self {
            leases: BTreeMap::new(),
            next_id: seed >> 1,
            lost: Vec::new(),
            counts: ShareCounts::default(),
            has_stopped: false,
        }
    }

    pub(super) fn new_id(&mut self) -> DeliveryId {
        self.next_id += 1;
        DeliveryId(self.next_id)
    }

    pub(super) fn insert(
        &mut self,
        id: DeliveryId,
        grant: &Grant,
        offset: i64,
        predecessor: Option<DeliveryId>,
    ) {
        let predecessor = predecessor.and_then(|id| self.leases.get_mut(&id));
        let has_predecessor = predecessor.is_some();
        if let Some(predecessor) = predecessor {
            predecessor.successor = Some(id);
        }
        let lease = Lease {
            grant: grant.clone(),
            offset,
            settlement: None,
            deadline_ms: grant.since_ms + u64::from(grant.lease_ms),
            needs_extension: false,
            is_extensible: true,
            is_in_flight: false,
            retry_at_ms: 0,
            may_be_settled: false,
            is_mergeable: true,
            started_at_ms: 0,
            has_predecessor,
            successor: None,
        };
        self.leases.insert(id, lease);
    }

    /// Notes that the processing of a message begins. Returns `false` if its lease is settled or lost.
    pub(super) fn start(&mut self, id: DeliveryId, now_ms: u64) -> bool {
        self.leases.get_mut(&id).is_some_and(|lease| {
            lease.started_at_ms = now_ms;
            lease.settlement.is_none()
        })
    }

    /// When the processing of a message began, unless its lease is settled or lost.
    pub(super) fn started_at_ms(&self, id: DeliveryId) -> Option<u64> {
        let lease = self.leases.get(&id)?;
        lease.settlement.is_none().then_some(lease.started_at_ms)
    }

    /// Whether the lease has a settlement that is not confirmed yet.
    pub(super) fn is_settled(&self, id: DeliveryId) -> bool {
        self.leases
            .get(&id)
            .is_some_and(|lease| lease.settlement.is_some())
    }

    /// The number of leases, including those with an unconfirmed settlement.
    pub fn count(&self) -> usize {
        self.leases.len()
    }

    pub fn contains(&self, id: DeliveryId) -> bool {
        self.leases.contains_key(&id)
    }

    pub fn counts(&self) -> ShareCounts {
        self.counts
    }

    /// Whether a settlement or an extension is unconfirmed.
    pub fn has_requests(&self) -> bool {
        self.leases.values().any(Lease::has_request)
    }

    pub fn take_lost(&mut self) -> Vec<LostLease> {
        std::mem::take(&mut self.lost)
    }

    /// Queues a settlement. It is retried until the lease has expired and `deadline_ms` has passed.
    pub fn settle(&mut self, id: DeliveryId, settlement: Settlement, deadline_ms: u64) {
        if let Some(lease) = self.leases.get_mut(&id)
            && lease.settlement.is_none()
        {
            self.has_stopped |= settlement.is_err();
            lease.settlement = Some(settlement);
            lease.deadline_ms = lease.deadline_ms.max(deadline_ms);
        }
    }

    /// Settles all unsettled leases as unprocessed.
    pub fn release_all(&mut self) {
        self.has_stopped = true;
        for lease in self.leases.values_mut() {
            lease
                .settlement
                .get_or_insert_with(|| Err(Nack::unprocessed()));
        }
    }

    pub fn extend(&mut self, id: DeliveryId) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.needs_extension = true;
        }
    }

    /// Queues an extension of each lease of which a third has elapsed.
    pub fn extend_due(&mut self, now_ms: u64) {
        for lease in self.leases.values_mut() {
            lease.needs_extension |= lease.extend_at_ms() <= now_ms;
        }
    }

    /// Keeps the lease of an undelivered message extended. If that fails, the message is settled as
    /// unprocessed while a third of the lease remains. Returns whether the lease is still unsettled.
    pub fn keep_or_return(&mut self, id: DeliveryId, now_ms: u64) -> bool {
        let Some(lease) = self.leases.get_mut(&id) else {
            return false;
        };
        lease.needs_extension |= lease.extend_at_ms() <= now_ms;
        if lease.deadline_ms <= now_ms + u64::from(lease.grant.lease_ms / 3) {
            self.has_stopped = true;
            lease
                .settlement
                .get_or_insert_with(|| Err(Nack::unprocessed()));
        }
        lease.settlement.is_none()
    }

    /// Settles an expired lease as unprocessed, and returns whether it has expired. The settlement is retried for as
    /// long as the broker can hold the lease.
    pub(super) fn return_if_expired(&mut self, id: DeliveryId, now_ms: u64) -> bool {
        let Some(lease) = self
            .leases
            .get(&id)
            .filter(|lease| lease.deadline_ms <= now_ms)
        else {
            return false;
        };
        let deadline_ms = now_ms + u64::from(lease.grant.lease_ms);
        self.settle(id, Err(Nack::unprocessed()), deadline_ms);
        true
    }

    /// The next time after `now_ms` at which a lease expires or needs a request.
    pub fn wake_at_ms(&self, now_ms: u64) -> u64 {
        let times = |lease: &Lease| [lease.deadline_ms, lease.retry_at_ms, lease.extend_at_ms()];
        self.leases
            .values()
            .flat_map(times)
            .filter(|at_ms| *at_ms > now_ms)
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Whether a lease has ended without an acknowledgment since the last call.
    pub(super) fn take_stopped(&mut self) -> bool {
        std::mem::take(&mut self.has_stopped)
    }

    pub(super) fn deadlines_ms(&self) -> impl Iterator<Item = u64> {
        self.leases.values().map(|lease| lease.deadline_ms)
    }

    /// Reports the leases whose deadline has passed as lost.
    pub fn expire(&mut self, now_ms: u64) {
        let expired = self
            .leases
            .iter()
            .filter(|(_, lease)| lease.deadline_ms <= now_ms);
        let expired = expired.map(|(id, lease)| match lease.settlement {
            Some(_) => (*id, LossReason::Unconfirmed),
            None => (*id, LossReason::Expired),
        });
        for (id, reason) in expired.collect::<Vec<_>>() {
            self.lose(id, reason);
        }
    }

    /// Batches the due settlements and extensions for one ready leader. Call until it returns `None`.
    pub fn next_request(
        &mut self,
        group: &WireString,
        metadata: &Metadata,
        now_ms: u64,
        mut is_ready: impl FnMut(i32) -> bool,
    ) -> Option<(PendingSettlements, ShareAcknowledgeRequest)> {
        let mut broker = None;
        let mut batch_count = 0;
        let mut ranges: BTreeMap<(Uuid, i32), Vec<(PendingBatch, AcknowledgementBatch)>> =
            BTreeMap::new();
        let mut previous: Option<&Lease> = None;
        // The leases whose predecessor is settled in this request.
        let mut successors = BTreeSet::new();
        for (id, lease) in &mut self.leases {
            if !lease.has_request() || lease.is_in_flight || lease.retry_at_ms > now_ms {
                continue;
            }
            if lease.settlement.is_some() && lease.has_predecessor && !successors.remove(id) {
                continue;
            }
            let leader = metadata.leader(lease.grant.topic.as_str(), lease.grant.partition);
            broker = broker.or_else(|| leader.filter(|leader| is_ready(*leader)));
            if broker.is_none() || broker != leader {
                continue;
            }
            lease.is_in_flight = true;
            successors.extend(lease.successor);
            let batches = ranges
                .entry((lease.grant.topic_id, lease.grant.partition))
                .or_default();
            match batches.last_mut() {
                Some((pending, batch))
                    if previous.is_some_and(|previous| lease.continues(previous)) =>
                {
                    pending.deliveries.push(*id);
                    batch.last_offset = lease.offset;
                }
                _ => {
                    let is_extension = lease.settlement.is_none();
                    batches.push((
                        PendingBatch {
                            deliveries: vec![*id],
                            is_extension,
                        },
                        lease.to_batch(),
                    ));
                    batch_count += 1;
                }
            }
            if batch_count == BATCHES_MAX {
                break;
            }
            previous = Some(lease);
        }
        let mut pending = PendingSettlements {
            broker: broker?,
            sent_at_ms: now_ms,
            partitions: BTreeMap::new(),
        };
        let mut request = ShareAcknowledgeRequest {
            group_id: group.clone(),
            use_receipts: true,
            ..ShareAcknowledgeRequest::default()
        };
        for ((topic_id, partition_index), batches) in ranges {
            let (batches, acknowledgement_batches) = batches.into_iter().unzip();
            pending
                .partitions
                .insert((topic_id, partition_index), batches);
            let partition = ShareRequestPartition {
                partition_index,
                acknowledgement_batches,
            };
            push_partition(&mut request.topics, topic_id, partition);
        }
        Some((pending, request))
    }

    /// Applies a response, or `None` after a disconnect. Returns whether a part of the request had a
    /// retriable error; that part is sent again at `retry_at_ms`.
    pub fn on_response(
        &mut self,
        pending: PendingSettlements,
        response: Option<&ShareAcknowledgeResponse>,
        retry_at_ms: u64,
    ) -> bool {
        let mut has_retries = false;
        for (partition, batches) in pending.partitions {
            for (index, batch) in batches.iter().enumerate() {
                let code = response.and_then(|response| batch_result(response, partition, index));
                let code = code.unwrap_or(ErrorCode::REQUEST_TIMED_OUT);
                has_retries |= code.is_retriable();
                for id in &batch.deliveries {
                    self.on_result(*id, batch, code, pending.sent_at_ms, retry_at_ms);
                }
            }
        }
        has_retries
    }

    fn on_result(
        &mut self,
        id: DeliveryId,
        batch: &PendingBatch,
        code: ErrorCode,
        sent_at_ms: u64,
        retry_at_ms: u64,
    ) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        debug_assert!(lease.is_in_flight, "invariant 2");
        lease.is_in_flight = false;
        match (code, &lease.settlement) {
            // The settlement was queued during the extension, and is sent next.
            (_, Some(_)) if batch.is_extension => {}
            (ErrorCode::NONE, None) => {
                lease.needs_extension = false;
                lease.grant.since_ms = sent_at_ms;
                lease.deadline_ms = sent_at_ms + u64::from(lease.grant.lease_ms);
            }
            (ErrorCode::NONE, Some(settlement)) => {
                self.counts.acked += u64::from(settlement.is_ok());
                self.counts.nacked += u64::from(settlement.as_ref().is_err_and(Nack::is_failure));
                let successor = lease.successor;
                self.leases.remove(&id);
                if let Some(successor) = successor.and_then(|id| self.leases.get_mut(&id)) {
                    successor.has_predecessor = false;
                }
            }
            _ if code.is_retriable() => {
                lease.retry_at_ms = retry_at_ms;
                lease.may_be_settled |= !batch.is_extension;
            }
            _ if batch.deliveries.len() > 1 => lease.is_mergeable = false,
            (ErrorCode::POLICY_VIOLATION, None) => lease.is_extensible = false,
            _ if lease.may_be_settled => self.lose(id, LossReason::Unconfirmed),
            (ErrorCode::INVALID_RECORD_STATE, _) => self.lose(id, LossReason::Stale),
            _ => self.lose(id, LossReason::Rejected(code)),
        }
    }

    fn lose(&mut self, id: DeliveryId, reason: LossReason) {
        self.has_stopped = true;
        let mut next = Some(id);
        while let Some(lease) = next.and_then(|id| self.leases.remove(&id)) {
            next = lease.successor;
            let Lease { grant, offset, .. } = lease;
            self.counts.lost += 1;
            if self.lost.len() < LOSS_REPORTS_MAX {
                self.lost.push(LostLease {
                    topic: grant.topic,
                    partition: grant.partition,
                    offset,
                    reason,
                });
            }
        }
    }
}

/// The result of a partition's batch number `index`, or `None` if the response omits it.
fn batch_result(
    response: &ShareAcknowledgeResponse,
    (topic_id, partition): (Uuid, i32),
    index: usize,
) -> Option<ErrorCode> {
    if !response.error_code.is_none() {
        return Some(response.error_code);
    }
    let topics = response
        .responses
        .iter()
        .filter(|topic| topic.topic_id == topic_id);
    let result = topics
        .flat_map(|topic| &topic.partitions)
        .find(|result| result.partition_index == partition)?;
    match result.batch_error_codes.as_slice() {
        [] => Some(result.error_code),
        codes => codes.get(index).copied(),
    }
}
