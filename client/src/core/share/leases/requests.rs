//! Sends settlements and extensions, and applies their results.
//!
//! Invariants:
//! 1. A delivery is in at most one request at a time.
//! 2. In a run, a settlement is sent only with its predecessor's or after that is confirmed, because requests can
//!    overtake each other. A delivery is lost with its predecessor.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use corelog_wire::{
    AcknowledgementBatch, ErrorCode, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
    ShareRequestPartition, Uuid, WireString,
};

use super::{Delivery, DeliveryId, Lease, Leases, LossReason, Nack, Transfer};
use crate::core::Metadata;
use crate::core::share::push_partition;

/// Maximum number of deliveries in one request. Each may be a range of its own, with an error text of 1 KiB.
const DELIVERIES_MAX: usize = 4_096;

pub(super) type PartitionKey = (Uuid, i32);

/// The deliveries of one partition that have a request to send.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub ids: VecDeque<DeliveryId>,
    pub retry_at_ms: u64,
}

/// A ShareAcknowledge request in flight.
#[derive(Debug)]
pub(crate) struct PendingSettlements {
    pub broker: i32,
    sent_at_ms: u64,
    /// The deliveries of each partition, and the lengths of their ranges.
    partitions: Vec<(PartitionKey, Vec<DeliveryId>, Vec<usize>)>,
}

impl Leases {
    /// Batches the due settlements and extensions for one ready leader. Call until it returns `None`.
    pub fn next_request(
        &mut self,
        group: &WireString,
        metadata: &Metadata,
        now_ms: u64,
        mut is_ready: impl FnMut(i32) -> bool,
    ) -> Option<(PendingSettlements, ShareAcknowledgeRequest)> {
        let mut queues = Vec::from_iter(std::mem::take(&mut self.due));
        // The oldest go first, so that full requests starve no partition.
        queues.sort_by_key(|(_, queue)| queue.ids.front().copied());
        let mut broker = None;
        let mut taken = BTreeMap::new();
        let mut room = DELIVERIES_MAX;
        for (key, mut queue) in queues {
            while queue.ids.pop_front_if(|id| !self.contains(*id)).is_some() {}
            let Some(Delivery { lease, .. }) = queue.ids.front().and_then(|id| self.get(*id))
            else {
                continue;
            };
            if queue.retry_at_ms <= now_ms
                && let Some(leader) = metadata.leader(lease.topic.as_str(), lease.partition)
                && broker.map_or_else(|| is_ready(leader), |broker| broker == leader)
                && let ids = self.take(&mut queue, room)
                && !ids.is_empty()
            {
                broker = Some(leader);
                room -= ids.len();
                taken.insert(key, ids);
            }
            self.due.insert(key, queue);
        }
        let mut pending = PendingSettlements {
            broker: broker?,
            sent_at_ms: now_ms,
            partitions: Vec::new(),
        };
        let mut request = ShareAcknowledgeRequest {
            group_id: group.clone(),
            use_receipts: true,
            ..ShareAcknowledgeRequest::default()
        };
        for (key, ids) in taken {
            let deliveries = Vec::from_iter(ids.iter().filter_map(|id| self.get(*id)));
            let ranges = deliveries.chunk_by(|previous, next| next.continues(previous));
            let (lengths, batches) = ranges.map(|range| (range.len(), to_batch(range))).unzip();
            let partition = ShareRequestPartition {
                partition_index: key.1,
                acknowledgement_batches: batches,
            };
            push_partition(&mut request.topics, key.0, partition);
            pending.partitions.push((key, ids, lengths));
        }
        Some((pending, request))
    }

    /// Marks up to `limit` deliveries as in flight, and returns them in ascending order.
    fn take(&mut self, queue: &mut Queue, limit: usize) -> Vec<DeliveryId> {
        let mut ids = Vec::new();
        while ids.len() < limit
            && let Some(id) = queue.ids.pop_front()
        {
            // If it was queued for an extension, it may now have a settlement that waits for its predecessor's.
            let is_sendable = self.get(id).is_some_and(Delivery::is_sendable);
            let mut next = is_sendable.then_some(id);
            if !is_sendable {
                self.change(id, |delivery| delivery.transfer = Transfer::Idle);
            }
            while let Some(id) = next.filter(|_| ids.len() < limit) {
                ids.push(id);
                let delivery = &mut self.deliveries[id.slot];
                delivery.transfer = match delivery.settlement() {
                    Some(_) => Transfer::Settling,
                    None => Transfer::Extending,
                };
                let follows =
                    |held: &Delivery| held.transfer == Transfer::Idle && held.has_request();
                next = (delivery.successor).filter(|id| self.get(*id).is_some_and(follows));
            }
        }
        ids.sort();
        ids
    }

    /// Applies a response, or `None` after a disconnect. Returns whether a part of the request had a
    /// retriable error; the partitions of that part are sent again at `retry_at_ms`.
    pub fn on_response(
        &mut self,
        pending: PendingSettlements,
        response: Option<&ShareAcknowledgeResponse>,
        retry_at_ms: u64,
    ) -> bool {
        let mut has_retries = false;
        for (key, ids, lengths) in pending.partitions {
            let (codes, other) = response.map_or((&[][..], None), |some| results(some, key));
            let mut rest = ids.as_slice();
            for (index, length) in lengths.into_iter().enumerate() {
                let range = rest.split_off(..length).unwrap_or_default();
                let code = codes.get(index).copied().or(other);
                let code = code.unwrap_or(ErrorCode::REQUEST_TIMED_OUT);
                if code.is_retriable() {
                    has_retries = true;
                    self.due.entry(key).or_default().retry_at_ms = retry_at_ms;
                } else if code.is_none() {
                    self.split_extended(range, pending.sent_at_ms);
                }
                for id in range {
                    self.on_result(*id, code, length > 1, pending.sent_at_ms);
                }
            }
        }
        has_retries
    }

    fn on_result(&mut self, id: DeliveryId, code: ErrorCode, is_merged: bool, sent_at_ms: u64) {
        let Some(delivery) = self.get(id) else {
            return;
        };
        let is_settling = delivery.transfer == Transfer::Settling;
        let is_in_flight = is_settling || delivery.transfer == Transfer::Extending;
        debug_assert!(is_in_flight, "invariant 1");
        match (code, delivery.settlement()) {
            // The settlement was queued during the extension, and is sent next.
            (_, Some(_)) if !is_settling => {}
            (ErrorCode::NONE, None) => self.change(id, |held| held.needs_extension = false),
            (ErrorCode::NONE, Some(settlement)) => {
                let is_failure = settlement.as_ref().is_err_and(Nack::is_failure);
                self.counts.acked += u64::from(settlement.is_ok());
                self.counts.nacked += u64::from(is_failure);
                if let Some(successor) = self.remove(id).successor {
                    self.change(successor, |successor| successor.has_predecessor = false);
                }
            }
            _ if code.is_retriable() => self.change(id, |held| held.may_be_settled |= is_settling),
            _ if is_merged => self.change(id, |held| held.is_mergeable = false),
            (ErrorCode::POLICY_VIOLATION, None) => {
                self.change(id, |held| held.is_extensible = false)
            }
            _ if delivery.may_be_settled => self.lose(id, LossReason::Unconfirmed, sent_at_ms),
            (ErrorCode::INVALID_RECORD_STATE, _) => self.lose(id, LossReason::Stale, sent_at_ms),
            _ => self.lose(id, LossReason::Rejected(code), sent_at_ms),
        }
        self.change(id, |delivery| delivery.transfer = Transfer::Idle);
    }

    /// If a confirmed range is an extension, moves it to a new lease that starts at `since_ms`.
    fn split_extended(&mut self, range: &[DeliveryId], since_ms: u64) {
        let first = range.iter().find_map(|id| self.get(*id));
        if let Some(first) = first.filter(|held| held.transfer == Transfer::Extending) {
            let old = Lease::clone(&first.lease);
            let lease = Arc::new(Lease { since_ms, ..old });
            for id in range {
                self.change(*id, |delivery| delivery.lease = Arc::clone(&lease));
            }
            self.schedule(0, &lease, range.to_vec());
        }
    }
}

impl Delivery {
    fn continues(&self, previous: &Self) -> bool {
        previous.offset.checked_add(1) == Some(self.offset)
            && previous.is_mergeable
            && self.is_mergeable
            && previous.lease.receipt == self.lease.receipt
            && previous.settlement() == self.settlement()
    }
}

fn to_batch(range: &[&Delivery]) -> AcknowledgementBatch {
    let lease = &range[0].lease;
    let plain = |kind, lease_ms| AcknowledgementBatch {
        acknowledge_types: vec![kind],
        lease_ms,
        ..AcknowledgementBatch::default()
    };
    let outcome = match range[0].settlement() {
        Some(Ok(())) => plain(AcknowledgementBatch::ACCEPT, 0),
        Some(Err(nack)) => nack.to_batch(),
        None => plain(AcknowledgementBatch::RENEW, lease.lease_ms.cast_signed()),
    };
    AcknowledgementBatch {
        first_offset: range[0].offset,
        last_offset: range[range.len() - 1].offset,
        receipt: lease.receipt.clone(),
        ..outcome
    }
}

/// The results of a partition's first ranges, and that of its other ranges unless the response omits it.
fn results(
    response: &ShareAcknowledgeResponse,
    (topic_id, partition): PartitionKey,
) -> (&[ErrorCode], Option<ErrorCode>) {
    let topics = response.responses.iter();
    let topics = topics.filter(|topic| topic.topic_id == topic_id);
    let mut partitions = topics.flat_map(|topic| &topic.partitions);
    match partitions.find(|result| result.partition_index == partition) {
        _ if !response.error_code.is_none() => (&[], Some(response.error_code)),
        Some(result) if result.batch_error_codes.is_empty() => (&[], Some(result.error_code)),
        Some(result) => (&result.batch_error_codes, None),
        None => (&[], None),
    }
}
