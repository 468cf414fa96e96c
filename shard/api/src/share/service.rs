//! Operations on the retry logs of share groups.
//!
//! Invariants:
//! 1. A request is authorized for the subscription's group and source topic. Knowing the id of a retry
//!    log, or holding a receipt, grants no access.
//! 2. Requests reach the log's leader on any broker, because clients cannot see retry logs.
//! 3. Neither a quota nor the disk level applies to an operation.

pub mod fetch;
mod retry;
pub mod subscriptions;
pub mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::Image;
use corelog_engine::operation::Operation;
use corelog_engine::rejection::{DetailedRejection, GroupKind, Rejection};
use corelog_engine::request::{Request, Response};
use corelog_engine::share::{
    DescribeShare, Holder, Outcome, RECEIPT_BYTES, Receipt, RecheckSources, ResetShare, Settle,
    Settled, Settlement, ShareAction, ShareResponse, ShareStatus, SubscriptionKind,
};
use corelog_engine::tenant::GroupAccess;
use corelog_runtime::sleep;
use corelog_runtime::tenants::consume_budget;

use self::subscriptions::RetryLog;
use crate::counters::AdmissionRejection;
use crate::forwarding::Origin;
use crate::service::Service;
use crate::service::routing::{IN_FLIGHT_REQUESTS_MAX, fan_out};

/// How long a settlement waits for a subscription that another broker may have just created.
const METADATA_DELAY: Duration = Duration::from_secs(1);

/// Maximum number of failures in flight per request, because each has a copy of the error text.
const NACKS_MAX: usize = 1_000;

/// Settlements and other operations on retry logs.
#[derive(Clone, Copy)]
pub struct ShareGroups<'a> {
    service: &'a Service,
}

impl Service {
    /// Settlements and other operations on retry logs.
    pub fn share_groups(&self) -> ShareGroups<'_> {
        ShareGroups { service: self }
    }
}

impl ShareGroups<'_> {
    /// Performs an operation on the leader of a retry log.
    pub fn call<O: Operation<Action = ShareAction>>(
        self,
        log: PartitionId,
        operation: O,
    ) -> impl Future<Output = Result<O::Response, Rejection>> + use<O> {
        let action = operation.into_action();
        let sent = self
            .service
            .authorize_share_action(log.topic, &action)
            .map(|()| {
                let audited = match &action {
                    ShareAction::Skip(..) | ShareAction::Cancel(..) => {
                        Some(("skip_message", String::new()))
                    }
                    ShareAction::SkipPaused(_) => Some(("skip_messages", String::new())),
                    ShareAction::DiscardDeadLetters(_) => {
                        Some(("discard_dead_letters", String::new()))
                    }
                    ShareAction::ResetShare(_) => Some(("reset_offsets", String::new())),
                    ShareAction::RedriveCorrected(correction) => Some((
                        "correct_dead_letter",
                        format!(" offset {}", correction.message.offset),
                    )),
                    _ => None,
                };
                let entry = audited.map(|(operation, suffix)| {
                    self.service
                        .begin_audit(operation, self.audit_log_name(log) + &suffix)
                });
                (
                    entry,
                    self.service
                        .across_cluster()
                        .send_with_retries(log, Request::Share(log, action)),
                )
            });
        async move {
            let (entry, pending) = sent?;
            let response = match pending.await {
                Ok(Response::Share(response)) => Ok(*response),
                other => other.and(Err(Rejection::NotLeader)),
            };
            if let Some(mut entry) = entry {
                // The offset identifies the message without revealing its key.
                let mut error = response.as_ref().err().copied();
                match &response {
                    Ok(ShareResponse::Skip(offset) | ShareResponse::Cancel(offset)) => {
                        entry.resource += &format!(" offset {offset}")
                    }
                    Ok(ShareResponse::SkipPaused(offsets)) => {
                        entry.resource += &format!(" count {}", offsets.len());
                        if let Some((first, last)) = offsets.first().zip(offsets.last()) {
                            entry.resource += &format!(" offsets {first} to {last}");
                        }
                    }
                    Ok(ShareResponse::RedriveCorrected(false)) => {
                        error = Some(Rejection::InvalidRequest)
                    }
                    _ => {}
                }
                entry.finish(error);
            }
            O::response(response?).ok_or(Rejection::NotLeader)
        }
    }

    /// The retry logs from which the principal may lease messages of a share group. Fails if there are none.
    pub async fn readable_logs(self, group: &str) -> Result<Vec<RetryLog>, DetailedRejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        let subscriptions = self.service.subscriptions();
        let logs = subscriptions.readable_retry_logs(group)?;
        if !logs.is_empty() {
            return Ok(logs);
        }
        let mut subscribed = subscriptions.of_group(group).into_iter();
        if subscribed.any(|topic| topic.kind != SubscriptionKind::Consumer) {
            let detail =
                format!("the user may read no topic of group {group}; grant it Read on them");
            return Err(DetailedRejection::new(
                Rejection::TopicAuthorizationFailed,
                detail,
            ));
        }
        if self.service.groups().is_consumer_group(group).await {
            return Err(Rejection::WrongGroupType(Some(GroupKind::Consumer)).for_group(group));
        }
        let detail =
            format!("group {group} has never leased from a topic; start one of its workers first");
        Err(DetailedRejection::new(Rejection::GroupIdNotFound, detail))
    }

    /// Performs operations concurrently and returns their results in order.
    pub async fn call_each<O: Operation<Action = ShareAction>>(
        self,
        operations: impl IntoIterator<Item = (PartitionId, O)>,
    ) -> Vec<Result<O::Response, Rejection>> {
        fan_out(IN_FLIGHT_REQUESTS_MAX, operations, |(log, operation)| {
            self.call(log, operation)
        })
        .await
    }

    /// Restarts the retry logs of `topic` at `offsets`, and returns the error of each partition that failed.
    ///
    /// An added partition asks its sources for their unfinished keys, so it is reset only after all older partitions. One that
    /// is not reset asks them again.
    pub async fn reset(
        self,
        topic: TopicId,
        offsets: &BTreeMap<PartitionIndex, Offset>,
    ) -> BTreeMap<PartitionIndex, Rejection> {
        let mut by_epoch: BTreeMap<u32, Vec<PartitionIndex>> = BTreeMap::new();
        self.service.shard.image(|image| {
            let subscription = image.subscription(topic);
            let map = subscription.and_then(|subscription| image.slot_map(subscription.source));
            for &partition in offsets.keys() {
                let epoch = map.map_or(0, |map| map.epoch_of(partition.get()));
                by_epoch.entry(epoch).or_default().push(partition);
            }
        });
        let mut errors: BTreeMap<PartitionIndex, Rejection> = BTreeMap::new();
        for partitions in by_epoch.into_values() {
            if let Some(&error) = errors.values().next() {
                errors.extend(partitions.into_iter().map(|partition| (partition, error)));
                continue;
            }
            let resets = Vec::from_iter(partitions.iter().map(|&partition| {
                (
                    PartitionId { topic, partition },
                    ResetShare(offsets[&partition]),
                )
            }));
            let results = partitions.into_iter().zip(self.call_each(resets).await);
            errors
                .extend(results.filter_map(|(partition, result)| Some((partition, result.err()?))));
        }
        let dependents = self
            .service
            .shard
            .image(|image| dependent_logs(image, topic, offsets));
        let rechecks = Vec::from_iter(dependents.into_iter().map(|log| (log, RecheckSources)));
        let results = self.call_each(rechecks).await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
            for &partition in offsets.keys() {
                errors.entry(partition).or_insert(error);
            }
        }
        errors
    }

    /// Settles deliveries, and returns one result for each settlement.
    pub fn settle(
        self,
        log: PartitionId,
        settlements: Vec<Settlement>,
    ) -> impl Future<Output = Vec<Result<Settled, Rejection>>> + use<> {
        let count = settlements.len();
        let sent = self.call(log, Settle(settlements));
        async move {
            match sent.await {
                Ok(results) if results.len() == count => results,
                other => vec![other.and(Err(Rejection::NotLeader)); count],
            }
        }
    }

    /// Applies outcomes to the deliveries of signed receipts, and returns the results in order.
    pub async fn settle_receipts(
        self,
        group: &str,
        receipts: &[(Option<[u8; RECEIPT_BYTES]>, Arc<Outcome>)],
    ) -> Vec<Result<Settled, Rejection>> {
        let has_nack = receipts.iter().any(|(_, outcome)| outcome.needs_copy());
        let mut results = Vec::with_capacity(receipts.len());
        for part in receipts.chunks(if has_nack { NACKS_MAX } else { usize::MAX }) {
            results.extend(self.settle_concurrently(group, part).await);
        }
        results
    }

    async fn settle_concurrently(
        self,
        group: &str,
        receipts: &[(Option<[u8; RECEIPT_BYTES]>, Arc<Outcome>)],
    ) -> Vec<Result<Settled, Rejection>> {
        let outcome = |listed: &ListedReceipt| &receipts[listed.index].1;
        let has_unknown_topic = || {
            let ids = receipts
                .iter()
                .filter_map(|(all, _)| all.as_ref()?.first_chunk());
            let mut previous = None;
            let mut topics = ids.filter(|id| previous.replace(*id) != Some(*id));
            let shard = &self.service.shard;
            shard.image(|image| topics.any(|id| image.topic(TopicId(*id)).is_none()))
        };
        if self.service.retries() && has_unknown_topic() {
            sleep(METADATA_DELAY).await;
        }
        let mut results = vec![Err(Rejection::InvalidReceipt); receipts.len()];
        let mut pending = Vec::with_capacity(receipts.len());
        let mut verify = self.receipt_verifier(group);
        for (index, (bytes, _)) in receipts.iter().enumerate() {
            consume_budget().await;
            let receipt = verify(bytes.as_slice().as_flattened());
            pending.extend(receipt.map(|receipt| ListedReceipt { index, receipt }));
        }
        // The receipts of a fetch are already ascending in each log, which this sort exploits.
        pending.sort_by_key(|listed| (listed.receipt.log, listed.receipt.offset));
        // Consecutive receipts are settled as a range. A range fails as a whole, and is then split.
        for is_split in [false, true] {
            let ranges = Vec::from_iter(pending.chunk_by(|a, b| {
                let has_same_outcome = outcome(a) == outcome(b);
                let a = &a.receipt;
                let b = &b.receipt;
                !is_split
                    && has_same_outcome
                    && (a.log, a.lease) == (b.log, b.lease)
                    && b.offset.get() - a.offset.get() == 1
            }));
            let logs = ranges.chunk_by(|a, b| a[0].receipt.log == b[0].receipt.log);
            let settled = fan_out(IN_FLIGHT_REQUESTS_MAX, logs, |ranges| {
                let settlements = ranges.iter().map(|range| Settlement {
                    holder: Holder::Receipt(range[0].receipt.lease),
                    first: range[0].receipt.offset,
                    count: range.len() as u32,
                    outcome: Outcome::clone(outcome(&range[0])),
                });
                self.settle(ranges[0][0].receipt.log, settlements.collect())
            })
            .await;
            let mut stale = Vec::new();
            for (range, result) in ranges.into_iter().zip(settled.into_iter().flatten()) {
                let is_partial = matches!(
                    result,
                    Err(Rejection::StaleReceipt | Rejection::MessageLost)
                );
                // The predecessor in a run may belong to a range that has failed.
                if (range.len() > 1 && is_partial) || result == Err(Rejection::SettledOutOfOrder) {
                    stale.extend_from_slice(range);
                }
                for listed in range {
                    results[listed.index] = result;
                }
            }
            pending = stale;
        }
        results
    }

    /// Returns the function that signs the receipts of a retry topic, unless the topic was deleted.
    pub fn receipt_signer(
        self,
        retry_topic: TopicId,
    ) -> Option<impl Fn(Receipt) -> [u8; RECEIPT_BYTES] + use<>> {
        let secret = self
            .service
            .shard
            .image(|image| Some(image.subscription(retry_topic)?.secret))?;
        Some(move |receipt: Receipt| receipt.sign(secret))
    }

    /// Returns the function that decodes the receipts which were issued to `group` in the principal's tenant.
    pub fn receipt_verifier(self, group: &str) -> impl FnMut(&[u8]) -> Result<Receipt, Rejection> {
        let shard = &self.service.shard;
        let find_secret = move |id| {
            shard.image(|image| {
                let subscription = image.subscription(id)?;
                let is_own = subscription.group == group
                    && image.topic(id)?.tenant == self.service.principal().tenant;
                is_own.then_some(subscription.secret)
            })
        };
        let mut previous = None;
        move |bytes| {
            let secret = |id| match previous {
                Some((topic, secret)) if topic == id => secret,
                _ => previous.insert((id, find_secret(id))).1,
            };
            Receipt::verify(bytes, secret).ok_or_else(|| {
                let counters = &shard.counters;
                counters.record_rejection(AdmissionRejection::InvalidReceipt);
                Rejection::InvalidReceipt
            })
        }
    }

    /// The status of each available retry log of a topic. Uses the broker's authority, because a
    /// decision can depend on a subscription that the principal cannot see. The result must not reach
    /// the client.
    pub(crate) async fn statuses_as_broker(self, topic: TopicId) -> Vec<Option<ShareStatus>> {
        fan_out(
            IN_FLIGHT_REQUESTS_MAX,
            self.service.topics().partition_ids(topic),
            |log| {
                let origin = Origin::Broker(self.service.principal().tenant_id);
                let request = Request::Share(log, ShareAction::DescribeShare);
                let sent = self
                    .service
                    .across_cluster()
                    .find_owner(log)
                    .map(|owner| self.service.shard.send_from(origin, owner, request));
                async move {
                    match sent.ok()?.await.ok()? {
                        Response::Share(response) => DescribeShare::response(*response),
                        _ => None,
                    }
                }
            },
        )
        .await
    }

    fn audit_log_name(self, log: PartitionId) -> String {
        self.service
            .shard
            .image(|image| match image.subscription(log.topic) {
                Some(subscription) => format!(
                    "group {}/{} partition {}-{}",
                    self.service.principal().tenant,
                    subscription.group,
                    self.service.audit_name(subscription.source),
                    log.partition
                ),
                None => log.to_string(),
            })
    }
}

/// A verified receipt, and its position in the request.
#[derive(Clone, Copy)]
struct ListedReceipt {
    index: usize,
    receipt: Receipt,
}

/// The other retry logs of `topic` whose messages must follow those of the partitions in `reset`.
fn dependent_logs(
    image: &Image,
    topic: TopicId,
    reset: &BTreeMap<PartitionIndex, Offset>,
) -> Vec<PartitionId> {
    let policy = image.retry_policy(topic);
    let is_ordered = policy.is_some_and(|policy| policy.contract.is_ordered());
    if !is_ordered {
        return Vec::new();
    }
    let subscription = image.subscription(topic);
    let map = subscription.and_then(|subscription| image.slot_map(subscription.source));
    let (Some(map), Some(logs)) = (map, image.topic(topic)) else {
        return Vec::new();
    };
    let mut affected = BTreeSet::from_iter(reset.keys().map(|partition| partition.get()));
    let mut dependents = Vec::new();
    // A source has a lower index than its new partitions.
    for (log, _) in logs.iter() {
        let index = log.partition.get();
        let follows = map
            .sources(index)
            .any(|(source, _)| affected.contains(&source));
        if follows && affected.insert(index) {
            dependents.push(log);
        }
    }
    dependents
}
