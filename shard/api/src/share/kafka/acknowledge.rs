//! ShareAcknowledge, and the acknowledgments in a ShareFetch (KIP-932).
//!
//! Acknowledgments are accepted even if this broker no longer leads the source partition, because leases
//! survive a leader change.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{Outcome, Receipt, Settle, Settled, Settlement};
use corelog_engine::tenant::{GroupAccess, TopicAccess};
use corelog_net::kafka::error_code;
use corelog_net::kafka::share_fetch::{
    Acknowledged, acknowledged_ranges, receipt_settlement, requested_partitions,
};
use corelog_net::kafka::share_session::{Delivery, ShareSession};
use corelog_runtime::spawn_local;
use corelog_runtime::tenants::consume_budget;
use corelog_wire::{
    AcknowledgementBatch, SHARE_SESSION_OPEN, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
    ShareRequestTopic,
};

use super::sessions::{ShareSessions, session_error};
use crate::counters::AdmissionRejection;
use crate::kafka::call::{Call, Pending};

/// The offset in a receipt that covers all messages of its lease.
pub(crate) const WHOLE_LEASE: Offset = Offset(i64::MAX as u64);

/// A request with receipts for at most this many partitions starts without waiting for earlier responses.
/// This bounds the fan-out of a connection.
const PIPELINED_PARTITIONS_MAX: usize = 16;

/// The most offsets of one partition that the receipts of a request may cover: twice the messages that can be
/// in flight. Overlapping ranges would otherwise visit the same messages any number of times.
const SETTLED_OFFSETS_MAX: u64 = 1 << 18;

/// Each message of a range stores a copy of its error text. The additional copies of a request may total this
/// many bytes, and further texts are truncated.
const ERROR_COPIES_BYTES_MAX: usize = 1 << 20;

/// The length to which an error text is truncated at most, in bytes.
const TRUNCATED_ERROR_BYTES_MIN: usize = 64;

/// ShareAcknowledge.
pub(crate) fn acknowledge(
    sessions: Rc<ShareSessions>,
    call: Call,
    request: ShareAcknowledgeRequest,
) -> Pending {
    let is_pipelined = request.use_receipts
        && requested_partitions(&request.topics).count() <= PIPELINED_PARTITIONS_MAX;
    let response = async move {
        call.service.assign_task();
        let result = respond(&call, &sessions, &request).await;
        call.respond(&result.unwrap_or_else(|error| ShareAcknowledgeResponse {
            error_code: error_code(error.rejection),
            error_message: Some(error.detail.into()),
            ..Default::default()
        }))
    };
    if is_pipelined {
        Pending::deferred(spawn_local(response))
    } else {
        Pending::deferred(response)
    }
}

async fn respond(
    call: &Call,
    sessions: &ShareSessions,
    request: &ShareAcknowledgeRequest,
) -> Result<ShareAcknowledgeResponse, DetailedRejection> {
    let group = request.group_id.as_str();
    let epoch = request.share_session_epoch;
    call.service.require_group(GroupAccess::Read, group)?;
    let lease_ms = call.service.group_settings().lease_ms(group);
    if request.use_receipts {
        return Ok(settle_receipts(call, request, lease_ms)
            .await
            .finish(lease_ms));
    }
    if epoch == SHARE_SESSION_OPEN {
        return Err(session_error(call, Rejection::InvalidShareSessionEpoch));
    }
    let mut session = sessions.begin(call, group, &request.member_id, epoch)?;
    let renewal_ms = request.is_renew_ack.then_some(lease_ms);
    let plan =
        SettlementPlan::new(call, group, &mut session.state, &request.topics, renewal_ms).await;
    let acknowledged = plan.settle(call, &mut session.state).await;
    sessions.finish(session, epoch).await;
    Ok(acknowledged.finish(lease_ms))
}

/// The acknowledgments of a request, matched with the deliveries of its session.
#[derive(Default)]
pub(crate) struct SettlementPlan {
    results: Acknowledged,
    operations: Vec<(PartitionId, Settle)>,
    /// One for each settlement, in the same order.
    deliveries: Vec<Delivery>,
}

impl SettlementPlan {
    /// Takes the acknowledged deliveries out of the session. `renewal_ms` is the lease duration if the
    /// request may renew.
    pub async fn new(
        call: &Call,
        group: &str,
        session: &mut ShareSession,
        topics: &[ShareRequestTopic],
        renewal_ms: Option<u32>,
    ) -> Self {
        let mut plan = Self::default();
        // A range fails as a whole, and a failure in a run may have returned some of its records.
        let is_split = call.service.group_settings().run_max(group) > 1;
        let mut listed = BTreeSet::new();
        for (key @ (topic, index), batches) in requested_partitions(topics) {
            consume_budget().await;
            let mut take = || -> Result<(), DetailedRejection> {
                call.service
                    .partitions()
                    .find_for(TopicAccess::Read, topic, index)?;
                // Each entry visits all leases of its partition.
                if !listed.insert(key) {
                    return Err(DetailedRejection::new(
                        Rejection::InvalidRequest,
                        "the request acknowledges this partition twice; send its batches in one entry",
                    ));
                }
                let ranges = acknowledged_ranges(batches, renewal_ms)?;
                let taken = session.take(key, &ranges, call.shard.now().monotonic);
                let requested: u64 = ranges.iter().map(|(all, _)| all.end - all.start).sum();
                let found: u32 = taken.iter().map(|(delivery, _)| delivery.count()).sum();
                plan.add(taken, is_split);
                if u64::from(found) < requested {
                    return Err(DetailedRejection::new(
                        Rejection::StaleReceipt,
                        "a record was already acknowledged, or was not acquired in this share session",
                    ));
                }
                Ok(())
            };
            let error = if batches.is_empty() {
                None
            } else {
                take().err()
            };
            plan.results
                .add(key, error.inspect(|_| count_invalid(call)));
        }
        plan
    }

    /// Adds the deliveries of one partition. With `is_split`, each message has its own settlement.
    fn add(&mut self, taken: Vec<(Delivery, &Outcome)>, is_split: bool) {
        let count = taken.len();
        self.deliveries.reserve(count);
        let mut push = |delivery: Delivery, outcome: &Outcome| {
            let settlement = delivery.settlement(outcome.clone());
            match self.operations.last_mut() {
                Some((log, settle)) if *log == delivery.log() => settle.0.push(settlement),
                _ => {
                    let mut settlements = Vec::with_capacity(count);
                    settlements.push(settlement);
                    self.operations.push((delivery.log(), Settle(settlements)));
                }
            }
            self.deliveries.push(delivery);
        };
        for (delivery, outcome) in taken {
            if is_split {
                delivery.split().for_each(|one| push(one, outcome));
            } else {
                push(delivery, outcome);
            }
        }
    }

    /// Settles the deliveries, and returns those that remain unacknowledged to the session.
    pub async fn settle(mut self, call: &Call, session: &mut ShareSession) -> Acknowledged {
        let results = settle_all(call, self.operations).await;
        let now = call.shard.now().monotonic;
        let mut remaining = Vec::new();
        for (delivery, result) in self.deliveries.into_iter().zip(results) {
            if let Err(rejection) = result {
                self.results.add(delivery.key(), Some(rejection));
            }
            remaining.extend(delivery.after(result, now));
        }
        session.restore(remaining);
        self.results
    }
}

async fn settle_receipts(
    call: &Call,
    request: &ShareAcknowledgeRequest,
    lease_ms: u32,
) -> Acknowledged {
    let service = &call.service;
    let group = request.group_id.as_str();
    let mut acknowledged = Acknowledged::default();
    // For each partition, the error of each batch that is not settled.
    let mut checks = Vec::new();
    let mut operations = Vec::new();
    let mut covered: BTreeMap<PartitionId, u64> = BTreeMap::new();
    let mut error_bytes_left = ERROR_COPIES_BYTES_MAX;
    let mut verify = service.share_groups().receipt_verifier(group);
    for (key @ (topic, index), batches) in requested_partitions(&request.topics) {
        consume_budget().await;
        let source = service
            .partitions()
            .find_for(TopicAccess::Read, topic, index);
        acknowledged.add(key, source.err());
        let Ok(source) = source else { continue };
        let log = service.subscriptions().retry_log(group, source);
        let offsets = covered.entry(source).or_default();
        let mut convert = |batch: &AcknowledgementBatch, receipt: Receipt| {
            if Some(receipt.log) != log || receipt.offset != WHOLE_LEASE {
                return Err(Rejection::InvalidReceipt);
            }
            let mut settlement = receipt_settlement(batch, receipt.lease, lease_ms)?;
            limit_error_copies(&mut settlement, &mut error_bytes_left);
            *offsets += u64::from(settlement.count);
            if *offsets > SETTLED_OFFSETS_MAX {
                return Err(Rejection::InvalidRequest);
            }
            Ok(settlement)
        };
        let mut errors = Vec::with_capacity(batches.len());
        let mut settlements = Vec::with_capacity(batches.len());
        for batches in batches.chunk_by(|a, b| a.receipt == b.receipt) {
            let receipt = verify(&batches[0].receipt);
            for batch in batches {
                consume_budget().await;
                let converted = receipt.and_then(|receipt| {
                    convert(batch, receipt).inspect_err(|_| count_invalid(call))
                });
                errors.push(converted.as_ref().err().copied());
                settlements.extend(converted);
            }
        }
        checks.push((key, errors));
        if !settlements.is_empty()
            && let Some(log) = log
        {
            operations.push((log, Settle(settlements)));
        }
    }
    let mut results = settle_all(call, operations).await;
    for (key, mut errors) in checks {
        for error in errors.iter_mut().filter(|error| error.is_none()) {
            *error = results.next().and_then(Result::err);
        }
        acknowledged.add_batches(key, &errors);
    }
    acknowledged
}

/// Truncates the error text of a range so that its copies fit into `bytes_left`, and subtracts them.
fn limit_error_copies(settlement: &mut Settlement, bytes_left: &mut usize) {
    let copies = settlement.count.saturating_sub(1) as usize;
    if let Outcome::Nack(failure) = &mut settlement.outcome
        && let Some(share) = bytes_left.checked_div(copies)
    {
        let error = &mut failure.error;
        error.truncate(error.floor_char_boundary(share.max(TRUNCATED_ERROR_BYTES_MIN)));
        *bytes_left = bytes_left.saturating_sub(copies * error.len());
    }
}

/// Returns exactly one result for each settlement, in order.
async fn settle_all(
    call: &Call,
    operations: Vec<(PartitionId, Settle)>,
) -> impl Iterator<Item = Result<Settled, Rejection>> {
    let counts = Vec::from_iter(operations.iter().map(|(_, settle)| settle.0.len()));
    let responses = call.service.share_groups().call_each(operations).await;
    responses
        .into_iter()
        .zip(counts)
        .flat_map(|(response, count)| match response {
            Ok(results) if results.len() == count => results,
            other => vec![other.and(Err(Rejection::NotLeader)); count],
        })
}

fn count_invalid(call: &Call) {
    call.shard
        .counters
        .record_rejection(AdmissionRejection::ShareAcknowledgment);
}
