//! The cluster status reported to operators.

use alloc::vec::Vec;

use super::view::View;
use super::work_queue::WorkQueue;
use crate::ids::{LogId, PartitionId};

const LISTED_PARTITIONS_MAX: usize = 100;

/// The active controller's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControllerStatus {
    /// The number of partitions.
    pub partitions: usize,
    /// The number of partitions without a live leader.
    pub leaderless: usize,
    /// The first 100 leaderless partitions.
    pub leaderless_sample: Vec<PartitionId>,
    /// The number of partitions with an election, a replica change or a lost replica.
    pub unsettled: usize,
    /// Up to 100 logs that lost acknowledged records and whose partition has no intact voter. An
    /// operator must decide whether to accept the loss.
    pub lost_logs: Vec<(PartitionId, LogId)>,
}

impl ControllerStatus {
    pub(super) fn new(view: &View<'_>, queue: &WorkQueue) -> Self {
        let mut status = Self::default();
        for (id, partition) in view.image.partitions() {
            status.partitions += 1;
            status.unsettled += usize::from(!view.is_settled(partition));
            if view.leader(partition).is_none() {
                status.leaderless += 1;
                if status.leaderless_sample.len() < LISTED_PARTITIONS_MAX {
                    status.leaderless_sample.push(id);
                }
            }
        }
        let queued = queue.iter();
        let lost_logs = queued.flat_map(|(id, queued)| {
            let partition = view.image.partition(id);
            let logs = partition.map(|partition| queued.reported_lost_logs(partition, view));
            logs.into_iter().flatten().map(move |log| (id, log))
        });
        status.lost_logs = lost_logs.take(LISTED_PARTITIONS_MAX).collect();
        status
    }
}
