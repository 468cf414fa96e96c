//! Operations on the retry logs of share groups.
//!
//! Invariants:
//! 1. A request is authorized for the subscription's group and source topic. Knowing the id of a retry
//!    log, or holding a receipt, grants no access.
//! 2. Requests reach the log's leader on any broker, because clients cannot see retry logs.
//! 3. Neither a quota nor the disk level applies to an operation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{FeatureLevel, Image};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, Response};
use corelog_engine::share::{
    Holder, Outcome, RECEIPT_BYTES, Receipt, RecheckSources, ResetShare, Settle, Settled,
    Settlement, ShareAction, ShareOperation, ShareResponse, SubscriptionKind,
};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_runtime::sleep;
use corelog_runtime::tenants::consume_budget;

use super::access::once_per_topic;
use super::routing::{IN_FLIGHT_REQUESTS_MAX, fan_out};
use super::{Routing, Service};
use crate::counters::AdmissionRejection;

/// How long a settlement waits for a subscription that another broker may have just created.
const METADATA_DELAY: Duration = Duration::from_secs(1);

impl Service {
    /// The retry log of a source partition, if the group subscribes to its topic.
    pub fn retry_log(&self, group: &str, source: PartitionId) -> Option<PartitionId> {
        let topic = self.retry_topic(group, source.topic)?;
        Some(PartitionId { topic, ..source })
    }

    /// Each source partition of a share group that the principal may describe, with its retry log.
    pub fn retry_logs(&self, group: &str) -> Result<Vec<(PartitionId, PartitionId)>, Rejection> {
        self.require_group(GroupAccess::Describe, group)?;
        let logs = self
            .retry_logs_in(&self.principal.tenant, group)
            .into_iter();
        let shared = logs.filter(|(.., kind)| *kind != SubscriptionKind::Consumer);
        Ok(shared.map(|(source, log, _)| (source, log)).collect())
    }

    /// Like [`Self::retry_logs`], for all kinds of subscriptions. The caller authorizes the group.
    pub(super) fn retry_logs_in(
        &self,
        tenant: &str,
        group: &str,
    ) -> Vec<(PartitionId, PartitionId, SubscriptionKind)> {
        self.shard.image(|image| {
            let topics = image.retry_topics_of(tenant, group);
            topics
                .filter_map(|topic| Some((topic, image.subscription(topic.id)?)))
                .filter(|(_, subscription)| {
                    self.permits_topic(TopicAccess::Describe, subscription.source)
                })
                .flat_map(|(topic, subscription)| {
                    topic.iter().map(move |(log, _)| {
                        (
                            PartitionId {
                                topic: subscription.source,
                                ..log
                            },
                            log,
                            subscription.kind,
                        )
                    })
                })
                .collect()
        })
    }

    /// Performs an operation on the leader of a retry log.
    pub fn call_share<O: ShareOperation>(
        &self,
        log: PartitionId,
        operation: O,
    ) -> impl Future<Output = Result<O::Response, Rejection>> + use<O> {
        let action = operation.into_action();
        let sent = self.authorize_share_action(log.topic, &action).map(|()| {
            let entry = match &action {
                ShareAction::Skip(_) => {
                    Some(self.begin_audit("skip_message", self.audit_log_name(log)))
                }
                ShareAction::Reset(_) => {
                    Some(self.begin_audit("reset_offsets", self.audit_log_name(log)))
                }
                _ => None,
            };
            (
                entry,
                self.across_cluster()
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
                if let Ok(ShareResponse::Skipped(offset)) = &response {
                    entry.resource += &format!(" offset {offset}");
                }
                entry.finish(response.as_ref().err().copied());
            }
            O::response(response?).ok_or(Rejection::NotLeader)
        }
    }

    /// Performs operations concurrently and returns their results in order.
    pub async fn call_shares<O: ShareOperation>(
        &self,
        operations: impl IntoIterator<Item = (PartitionId, O)>,
    ) -> Vec<Result<O::Response, Rejection>> {
        fan_out(IN_FLIGHT_REQUESTS_MAX, operations, |(log, operation)| {
            self.call_share(log, operation)
        })
        .await
    }

    /// Restarts the retry logs of `topic` at `offsets`, and returns the error of each partition that failed.
    ///
    /// An added partition asks its sources for their unfinished keys, so it is reset only after all older partitions. One that
    /// is not reset asks them again.
    pub async fn reset_shares(
        &self,
        topic: TopicId,
        offsets: &BTreeMap<PartitionIndex, Offset>,
    ) -> BTreeMap<PartitionIndex, Rejection> {
        let mut by_epoch: BTreeMap<u32, Vec<PartitionIndex>> = BTreeMap::new();
        self.shard.image(|image| {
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
            let results = partitions.into_iter().zip(self.call_shares(resets).await);
            errors
                .extend(results.filter_map(|(partition, result)| Some((partition, result.err()?))));
        }
        let dependents = self
            .shard
            .image(|image| dependent_logs(image, topic, offsets));
        let rechecks = Vec::from_iter(dependents.into_iter().map(|log| (log, RecheckSources)));
        let results = self.call_shares(rechecks).await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
            for &partition in offsets.keys() {
                errors.entry(partition).or_insert(error);
            }
        }
        errors
    }

    /// Settles deliveries, and returns one result for each settlement.
    pub fn settle(
        &self,
        log: PartitionId,
        settlements: Vec<Settlement>,
    ) -> impl Future<Output = Vec<Result<Settled, Rejection>>> + use<> {
        let count = settlements.len();
        let sent = self.call_share(log, Settle(settlements));
        async move {
            match sent.await {
                Ok(results) if results.len() == count => results,
                other => vec![other.and(Err(Rejection::NotLeader)); count],
            }
        }
    }

    /// Applies one outcome to the deliveries of signed receipts, and returns the results in order.
    pub async fn settle_receipts(
        &self,
        group: &str,
        receipts: &[Vec<u8>],
        outcome: &Outcome,
    ) -> Vec<Result<Settled, Rejection>> {
        let is_unknown = |bytes: &Vec<u8>| {
            bytes.first_chunk().is_some_and(|id| {
                self.shard
                    .image(|image| image.topic(TopicId(*id)).is_none())
            })
        };
        if self.retries() && receipts.iter().any(is_unknown) {
            sleep(METADATA_DELAY).await;
        }
        let mut results = vec![Err(Rejection::InvalidReceipt); receipts.len()];
        let mut pending = Vec::new();
        for (index, bytes) in receipts.iter().enumerate() {
            consume_budget().await;
            pending.extend(
                self.verify_receipt(group, bytes)
                    .map(|receipt| (index, receipt)),
            );
        }
        pending.sort_unstable_by_key(|(index, receipt)| (receipt.log, receipt.offset, *index));
        // Consecutive receipts are settled as a range. A range fails as a whole, and is then split.
        for is_split in [false, true] {
            let ranges = Vec::from_iter(pending.chunk_by(|(_, a), (_, b)| {
                !is_split
                    && (a.log, a.lease) == (b.log, b.lease)
                    && b.offset.get() - a.offset.get() == 1
            }));
            let logs = ranges.chunk_by(|a, b| a[0].1.log == b[0].1.log);
            let settled = fan_out(IN_FLIGHT_REQUESTS_MAX, logs, |ranges| {
                let settlements = ranges.iter().map(|range| Settlement {
                    holder: Holder::Receipt(range[0].1.lease),
                    first: range[0].1.offset,
                    count: range.len() as u32,
                    outcome: outcome.clone(),
                });
                self.settle(ranges[0][0].1.log, settlements.collect())
            })
            .await;
            let mut stale = Vec::new();
            for (range, result) in ranges.into_iter().zip(settled.into_iter().flatten()) {
                let is_partial = matches!(
                    result,
                    Err(Rejection::StaleReceipt | Rejection::MessageLost)
                );
                if range.len() > 1 && is_partial {
                    stale.extend_from_slice(range);
                }
                for (index, _) in range {
                    results[*index] = result;
                }
            }
            pending = stale;
        }
        results
    }

    /// Returns the function that signs the receipts of a retry topic, unless the topic was deleted.
    pub fn receipt_signer(
        &self,
        retry_topic: TopicId,
    ) -> Option<impl Fn(Receipt) -> [u8; RECEIPT_BYTES] + use<>> {
        let secret = self
            .shard
            .image(|image| Some(image.subscription(retry_topic)?.secret))?;
        Some(move |receipt: Receipt| receipt.sign(secret))
    }

    /// Decodes a receipt that was issued to `group` in the principal's tenant.
    pub fn verify_receipt(&self, group: &str, bytes: &[u8]) -> Result<Receipt, Rejection> {
        let secret = |id| {
            self.shard.image(|image| {
                let subscription = image.subscription(id)?;
                let is_own =
                    subscription.group == group && image.topic(id)?.tenant == self.principal.tenant;
                is_own.then_some(subscription.secret)
            })
        };
        Receipt::verify(bytes, secret).ok_or_else(|| {
            self.shard
                .counters
                .record_rejection(AdmissionRejection::InvalidReceipt);
            Rejection::InvalidReceipt
        })
    }

    /// The service for the same principal that reaches every broker (invariant 2).
    pub(super) fn across_cluster(&self) -> Self {
        match self.routing {
            Routing::ClusterWithoutRetries => self.clone(),
            _ => self.with_routing(Routing::Cluster),
        }
    }

    pub(super) fn authorize_share_action(
        &self,
        retry_topic: TopicId,
        action: &ShareAction,
    ) -> Result<(), Rejection> {
        let (group, topic) = match action {
            ShareAction::Describe
            | ShareAction::FindRedriven(_)
            | ShareAction::FindRedrivable(_) => (GroupAccess::Describe, TopicAccess::Describe),
            // The response contains message keys.
            ShareAction::ListPaused(..) => (GroupAccess::Describe, TopicAccess::Read),
            ShareAction::Settle(_)
            | ShareAction::EndSession(..)
            | ShareAction::Skip(_)
            | ShareAction::Reset(_)
            | ShareAction::RecheckSources
            | ShareAction::DeadLetter(_) => (GroupAccess::Read, TopicAccess::Read),
            // Brokers send these actions without a principal.
            ShareAction::FindHeld(_)
            | ShareAction::Reserve(..)
            | ShareAction::IsDrained(_)
            | ShareAction::FindUnfinished(_) => {
                return Err(Rejection::ClusterAuthorizationFailed(None));
            }
        };
        self.authorize_subscription(retry_topic, group, topic)
    }

    /// Returns a check of the right to lease that decides once for consecutive logs of a topic. It must
    /// not be used across an `.await`.
    pub(super) fn lease_checker(&self) -> impl FnMut(PartitionId) -> Result<(), Rejection> {
        once_per_topic(|topic| {
            self.authorize_subscription(topic, GroupAccess::Read, TopicAccess::Read)
        })
    }

    fn authorize_subscription(
        &self,
        retry_topic: TopicId,
        group: GroupAccess,
        topic: TopicAccess,
    ) -> Result<(), Rejection> {
        self.shard.image(|image| {
            let found = image
                .subscription(retry_topic)
                .zip(image.topic(retry_topic));
            let (subscription, owner) = found.ok_or(Rejection::UnknownTopicOrPartition)?;
            self.authorize(if owner.tenant == self.principal.tenant {
                Action::Group(group, &subscription.group)
            } else {
                // For the metrics. The next check denies an operator all but `Describe`.
                Action::DescribeCluster
            })?;
            self.authorize_topic(topic, subscription.source)
        })
    }

    fn audit_log_name(&self, log: PartitionId) -> String {
        self.shard
            .image(|image| match image.subscription(log.topic) {
                Some(subscription) => format!(
                    "group {}/{} partition {}-{}",
                    self.principal.tenant,
                    subscription.group,
                    self.audit_name(subscription.source),
                    log.partition
                ),
                None => log.to_string(),
            })
    }
}

/// The other retry logs of `topic` whose messages must follow those of the partitions in `reset`.
fn dependent_logs(
    image: &Image,
    topic: TopicId,
    reset: &BTreeMap<PartitionIndex, Offset>,
) -> Vec<PartitionId> {
    let policy = image.retry_policy(topic);
    let is_ordered = policy.is_some_and(|policy| policy.contract.is_ordered());
    if !is_ordered || image.feature_level() < FeatureLevel::KEY_ORDER {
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
