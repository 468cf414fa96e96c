//! The committed offsets of consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::group::SubscribedTopic;
use corelog_engine::ids::{Offset, PartitionId, TenantId, TopicId};
use corelog_engine::metadata::Topic;
use corelog_engine::operation::Operation;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Commit, CommittedOffset, DescribeProgress, OffsetFetch, PartitionResults,
};
use corelog_engine::tenant::GroupAccess;
use corelog_net::operations::groups::check_within_log;
use futures_lite::future::zip;

use crate::counters::{Counter, PastEndOutcome};
use crate::service::{Routing, Service};

/// A group's committed offset per partition, or `None` for a partition without a commit or with a negative one.
pub type Positions = BTreeMap<PartitionId, Option<Offset>>;

/// Where a consumer group is in the topics that it subscribes or has committed to.
#[derive(Debug)]
pub struct GroupPositions {
    /// Its position in each of their partitions.
    pub positions: Positions,
    /// Its subscriptions, ordered by topic id.
    pub topics: Vec<SubscribedTopic>,
}

/// The committed offsets of consumer groups.
#[derive(Clone, Copy)]
pub struct Offsets<'a> {
    service: &'a Service,
}

impl Service {
    /// The committed offsets of consumer groups.
    pub fn offsets(&self) -> Offsets<'_> {
        Offsets { service: self }
    }
}

impl Offsets<'_> {
    /// Commits offsets, including those past the log end offset, as Kafka clients expect. Such offsets
    /// are counted for the partitions that this broker leads, which helps to detect faulty consumers.
    pub fn commit(
        self,
        group: &str,
        commit: Commit,
    ) -> impl Future<Output = Result<PartitionResults, Rejection>> + use<> {
        let offsets = offsets_by_partition(&commit);
        let sent = (!commit.offsets.is_empty()).then(|| self.service.groups().call(group, commit));
        let service = self.service.with_routing(Routing::Broker);
        async move {
            let Some(sent) = sent else {
                return Ok(Vec::new());
            };
            // The check runs concurrently with the commit, so that the metric adds no latency.
            let (results, errors) = zip(sent, service.offsets().check_log_ends(&offsets)).await;
            for (partition, result) in results.iter().flatten() {
                if result.is_ok()
                    && matches!(errors.get(partition), Some(Rejection::CommitPastEnd(_)))
                {
                    service.offsets().count_past_end(PastEndOutcome::Stored);
                }
            }
            results
        }
    }

    /// Commits the offsets that are within their logs, and rejects the others.
    pub async fn commit_within_log(
        self,
        group: &str,
        mut commit: Commit,
    ) -> Result<PartitionResults, Rejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        let errors = self.check_log_ends(&offsets_by_partition(&commit)).await;
        commit
            .offsets
            .retain(|offset| !errors.contains_key(&offset.partition));
        let mut results = Vec::new();
        for (partition, rejection) in errors {
            if matches!(rejection, Rejection::CommitPastEnd(_)) {
                self.count_past_end(PastEndOutcome::Rejected);
            }
            results.push((partition, Err(rejection)));
        }
        if !commit.offsets.is_empty() {
            results.extend(self.service.groups().call(group, commit).await?);
        }
        Ok(results)
    }

    /// Commits offsets as an administrative action.
    pub async fn reset(self, group: &str, commit: Commit) -> Result<PartitionResults, Rejection> {
        let sent = self.service.groups().send_action(
            self.service.principal().tenant_id,
            group,
            commit.into_action(),
            Some("reset_offsets"),
        );
        Commit::response(sent.await?).ok_or(Rejection::CoordinatorUnavailable)
    }

    /// Fails if an offset is past the end of its log, or cannot be checked.
    pub async fn require_within_log(self, commit: &Commit) -> Result<(), Rejection> {
        let errors = self.check_log_ends(&offsets_by_partition(commit)).await;
        let Some(rejection) = errors.into_values().next() else {
            return Ok(());
        };
        if matches!(rejection, Rejection::CommitPastEnd(_)) {
            self.count_past_end(PastEndOutcome::Rejected);
        }
        Err(rejection)
    }

    /// Returns a group's position in every partition of the topics that it has committed to.
    pub async fn positions(self, group: &str) -> Result<Positions, Rejection> {
        self.positions_in(self.service.viewed_tenant_id(), group)
            .await
    }

    /// Like [`Self::positions`]. Only an operator may name another tenant.
    pub async fn positions_in(self, tenant: TenantId, group: &str) -> Result<Positions, Rejection> {
        let all = OffsetFetch {
            fence: None,
            partitions: None,
            requires_stable: false,
        };
        let response = self
            .service
            .groups()
            .send_action(tenant, group, all.into_action(), None)
            .await?;
        let committed = OffsetFetch::response(response).ok_or(Rejection::CoordinatorUnavailable)?;
        let topics: BTreeSet<TopicId> = committed
            .iter()
            .map(|offset| offset.partition.topic)
            .collect();
        let mut positions = Positions::new();
        self.add_topics(&mut positions, topics.into_iter());
        for stored in committed {
            positions.insert(stored.partition, stored.offset.position());
        }
        Ok(positions)
    }

    /// Like [`Self::positions_in`], but also covers the topics that the group subscribes to without a commit.
    pub async fn subscribed_positions(
        self,
        tenant: TenantId,
        group: &str,
    ) -> Result<GroupPositions, Rejection> {
        let mut positions = self.positions_in(tenant, group).await?;
        let sent =
            self.service
                .groups()
                .send_action(tenant, group, DescribeProgress.into_action(), None);
        let progress =
            DescribeProgress::response(sent.await?).ok_or(Rejection::CoordinatorUnavailable)?;
        let mut topics = progress.subscriptions;
        topics.retain(|found| {
            self.service
                .catalog(|catalog| catalog.unaudited().topic(found.topic).is_ok())
        });
        let holding = topics.iter().filter(|found| !found.is_evicted);
        self.add_topics(&mut positions, holding.map(|found| found.topic));
        Ok(GroupPositions { positions, topics })
    }

    /// Adds the missing partitions of those `topics` that the principal may describe.
    pub fn add_topics(self, positions: &mut Positions, topics: impl Iterator<Item = TopicId>) {
        self.service.catalog(|catalog| {
            let catalog = catalog.unaudited();
            let topics = topics.filter_map(|id| catalog.topic(id).ok());
            for (id, _) in topics.flat_map(Topic::iter) {
                positions.entry(id).or_default();
            }
        });
    }

    /// Raises the offsets that the coordinator has supplied for added partitions to their log start. A consumer would
    /// otherwise find them out of range, and might skip to the end.
    ///
    /// Returns the partitions whose log start is unknown for now, as during a failover.
    pub async fn raise_initial(self, offsets: &mut [CommittedOffset]) -> Vec<PartitionId> {
        let initial = offsets.iter_mut().filter(|entry| entry.commit_time_ms == 0);
        let initial = Vec::from_iter(initial);
        if initial.is_empty() {
            return Vec::new();
        }
        let partitions = Vec::from_iter(initial.iter().map(|entry| entry.partition));
        let cluster = self.service.with_routing(Routing::ClusterWithoutRetries);
        let logs = cluster.partitions().describe(partitions.iter()).await;
        let mut unavailable = Vec::new();
        for (entry, log) in initial.into_iter().zip(logs) {
            match (entry.offset.position(), log) {
                (Some(offset), Ok(log)) => entry.offset = offset.max(log.log_start_offset).into(),
                (Some(_), Err(error)) if error.is_retriable() => unavailable.push(entry.partition),
                _ => {}
            }
        }
        unavailable
    }

    /// Returns the error for each offset that is past the end of its log or cannot be checked.
    async fn check_log_ends(
        self,
        offsets: &BTreeMap<PartitionId, Offset>,
    ) -> BTreeMap<PartitionId, Rejection> {
        let logs = self.service.partitions().describe(offsets.keys()).await;
        let errors = offsets.iter().zip(logs).filter_map(|((id, offset), log)| {
            let checked = log.and_then(|log| check_within_log(*offset, log.log_end_offset));
            Some((*id, checked.err()?))
        });
        errors.collect()
    }

    fn count_past_end(self, outcome: PastEndOutcome) {
        self.service
            .shard
            .counters
            .increment(Counter::CommitPastEnd(outcome));
    }
}

fn offsets_by_partition(commit: &Commit) -> BTreeMap<PartitionId, Offset> {
    let offsets = commit.offsets.iter();
    offsets
        .filter_map(|entry| Some((entry.partition, entry.offset.position()?)))
        .collect()
}
