//! Builds the model of the cluster in portions, because it has an entry for every replica and the controller shares a thread with Raft.
//!
//! The image may change between two portions. Each partition is visited once, and a move is checked again when it starts.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::{IntoIter, Vec};
use core::iter::Flatten;

use super::group::{Candidate, Group, Member};
use super::planner::{RebalancePlanner, participants};
use crate::controller::placement::{BrokerUsage, Sizes, Usage, source_of};
use crate::controller::view::View;
use crate::ids::{BrokerId, PartitionId, TopicId};
use crate::load::{ClusterSizes, DiskSpace, LogSize};
use crate::metadata::Partition;

/// The log sizes and partitions that one portion visits. It sorts as many replicas, but at least those of one broker.
const PORTION_MAX: usize = 5_000;

/// Planning ends when every broker is this close to its fair share.
const TOLERANCE: f64 = 0.03;

/// Whether a plan leaves pinned partitions where they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pins {
    Keep,
    Ignore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Sizes,
    RetryLogs,
    Replicas,
    Sorting,
    Complete,
}

/// Topics that are balanced together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// Spread by count alone, so that all brokers share the coordinators.
    Internal(TopicId),
    Others,
}

/// An unfinished model of the cluster. Moves in progress count as finished.
#[derive(Debug)]
pub struct ModelBuilder {
    pins: Pins,
    stage: Stage,
    participants: BTreeSet<BrokerId>,
    /// The disks of the brokers that have reported.
    disks: BTreeMap<BrokerId, DiskSpace>,
    /// The sizes of the learners.
    copied_bytes: BTreeMap<(BrokerId, PartitionId), u64>,
    logs: Flatten<IntoIter<Vec<LogSize>>>,
    /// The last partition that the current stage has visited.
    cursor: Option<PartitionId>,
    sizes: Sizes,
    members: BTreeMap<Scope, BTreeMap<BrokerId, Member>>,
    planner: RebalancePlanner,
}

impl ModelBuilder {
    pub(super) fn new(sizes: ClusterSizes, pins: Pins, view: &View<'_>) -> Self {
        let disks = sizes
            .iter()
            .map(|(id, report)| (*id, report.disk))
            .collect();
        let learners = sizes.iter().flat_map(|(id, report)| {
            let logs = report.learners.iter();
            logs.map(|log| ((*id, log.partition), log.bytes))
        });
        let copied_bytes = learners.collect();
        let logs = Vec::from_iter(sizes.into_values().map(|report| report.leaders));
        Self {
            pins,
            stage: Stage::Sizes,
            members: [(Scope::Others, empty_members(Scope::Others, &disks, view))].into(),
            disks,
            participants: participants(view),
            copied_bytes,
            logs: logs.into_iter().flatten(),
            cursor: None,
            sizes: Sizes::default(),
            planner: RebalancePlanner::default(),
        }
    }

    /// Does one portion of the work, and returns whether the model is complete.
    pub(in crate::controller) fn advance(&mut self, view: &View<'_>) -> bool {
        let mut budget = PORTION_MAX;
        while budget > 0 {
            let (work, next) = match self.stage {
                Stage::Sizes => (self.add_sizes(budget), Stage::RetryLogs),
                Stage::RetryLogs => (
                    self.visit(budget, view, Self::add_retry_log),
                    Stage::Replicas,
                ),
                Stage::Replicas => (self.visit(budget, view, Self::add_replicas), Stage::Sorting),
                Stage::Sorting => (self.planner.sort_next().unwrap_or(0), Stage::Complete),
                Stage::Complete => return true,
            };
            budget = budget.saturating_sub(work);
            if work == 0 {
                self.stage = next;
                self.cursor = None;
                if next == Stage::Sorting {
                    self.form_groups(view);
                }
            }
        }
        false
    }

    /// The planner of a complete model.
    pub fn into_planner(self) -> RebalancePlanner {
        self.finish().0
    }

    pub(super) fn finish(self) -> (RebalancePlanner, Sizes) {
        debug_assert_eq!(self.stage, Stage::Complete);
        (self.planner, self.sizes)
    }

    fn add_sizes(&mut self, limit: usize) -> usize {
        let mut added = 0;
        for LogSize {
            partition,
            bytes,
            load,
        } in self.logs.by_ref().take(limit)
        {
            self.sizes.partitions.insert(
                partition,
                Usage {
                    bytes,
                    load,
                    ..Usage::EMPTY_LOG
                },
            );
            added += 1;
        }
        added
    }

    /// Calls `add` for the next partitions, and returns their number.
    fn visit(
        &mut self,
        limit: usize,
        view: &View<'_>,
        add: fn(&mut Self, PartitionId, &Partition, &View<'_>),
    ) -> usize {
        let mut visited = 0;
        for (id, partition) in view.image.partitions_after(self.cursor).take(limit) {
            add(self, id, partition, view);
            self.cursor = Some(id);
            visited += 1;
        }
        visited
    }

    fn add_retry_log(&mut self, id: PartitionId, _: &Partition, view: &View<'_>) {
        if view.settings.config.colocate_retry_logs
            && let Some(source) = source_of(view.image, id)
        {
            let log = self.sizes.of_partition(id);
            self.sizes
                .partitions
                .entry(source)
                .or_insert(Usage::EMPTY_LOG)
                .add(log);
        }
    }

    fn add_replicas(&mut self, id: PartitionId, partition: &Partition, view: &View<'_>) {
        let (scope, usage) = match view.image.topic(id.topic) {
            Some(topic) if topic.is_retry_topic() && view.settings.config.colocate_retry_logs => {
                return;
            }
            Some(topic) if topic.is_cluster_wide() => (Scope::Internal(id.topic), Usage::EMPTY_LOG),
            _ => (Scope::Others, self.sizes.of_partition(id)),
        };
        let members = self
            .members
            .entry(scope)
            .or_insert_with(|| empty_members(scope, &self.disks, view));
        let shares_zone = view.image.has_shared_zone(partition);
        for replica in &partition.replicas {
            let Some(member) = members.get_mut(&replica.broker) else {
                continue;
            };
            if partition.is_leaving(replica) {
                member.usage.shed_bytes(usage.bytes);
            } else {
                if !replica.votes.any() && !replica.marked_lost {
                    let copied = self.copied_bytes.get(&(replica.broker, id));
                    member
                        .usage
                        .expect_bytes(usage.bytes.saturating_sub(copied.copied().unwrap_or(0)));
                }
                let may_move = replica.votes.established
                    && !replica.marked_lost
                    && (self.pins == Pins::Ignore || !partition.pinned);
                let candidate = Candidate {
                    partition: id,
                    usage,
                    is_leader: partition.leader == replica.broker,
                    shares_zone,
                };
                member.add(candidate, may_move);
            }
        }
    }

    /// Forms a group for each scope, zone and pool.
    fn form_groups(&mut self, view: &View<'_>) {
        let mut places: BTreeMap<_, Vec<Member>> = BTreeMap::new();
        let mut totals: BTreeMap<BrokerId, Usage> = BTreeMap::new();
        for (scope, members) in core::mem::take(&mut self.members) {
            for (id, member) in members {
                if scope == Scope::Others {
                    self.sizes.brokers.insert(id, member.usage);
                }
                if !self.participants.contains(&id) {
                    continue;
                }
                totals.entry(id).or_default().add(member.usage.used);
                let place = view
                    .image
                    .broker(id)
                    .map(|broker| (&broker.zone, &broker.pool));
                places.entry((scope, place)).or_default().push(member);
            }
        }
        places.retain(|_, members| members.len() > 1);
        let groups = places.into_iter().map(|((scope, _), members)| match scope {
            Scope::Internal(_) => Group::new(members, 0.0),
            Scope::Others => Group::new(members, TOLERANCE),
        });
        self.planner = RebalancePlanner::new(groups.collect(), totals, view.image);
    }
}

fn empty_members(
    scope: Scope,
    disks: &BTreeMap<BrokerId, DiskSpace>,
    view: &View<'_>,
) -> BTreeMap<BrokerId, Member> {
    let members = view.image.brokers().filter_map(|(id, broker)| {
        let disk = disks.get(&id)?;
        let replicas_max = view.settings.replica_limits().per_broker();
        let room = replicas_max.saturating_sub(broker.replica_count());
        let cores = match scope {
            Scope::Internal(_) => 1,
            Scope::Others => broker.cores(),
        };
        Some((id, Member::new(id, BrokerUsage::new(cores, *disk), room)))
    });
    members.collect()
}
