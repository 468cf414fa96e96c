//! Metrics for rejected requests and for storage, replication and control plane failures.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use corelog_engine::core_state::Counters;
use corelog_engine::partitioner::PartitionerConflict;
use corelog_engine::rejection::Rejection;

use super::Snapshot;
use super::exposition::{Exposition, Labels};

/// A counter's name, help text and accessor.
type CounterDefinition = (&'static str, &'static str, fn(&Counters) -> u64);

fn with_reason((reason, count): (&str, &AtomicU64)) -> (Labels, u64) {
    let labels = vec![("reason", reason.to_string())];
    (labels, count.load(Ordering::Relaxed))
}

impl Snapshot {
    pub(super) fn control_faults(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let faults = &self.control_faults;
        let rebuilds = [
            ("rolled_back", &faults.rollbacks),
            ("corrupt", &faults.corruptions),
        ];
        out.counters(
            "corelog_control_rebuilds",
            "Rebuilds of this broker's metadata store from the other brokers",
            rebuilds.map(with_reason),
        )?;
        let dropped_reports = [
            ("queue_full", &faults.overflowed_reports),
            ("expired", &faults.expired_reports),
        ];
        out.counters(
            "corelog_replica_reports_dropped",
            "Reports to the controller that were dropped; replicas repeat those that still apply",
            dropped_reports.map(with_reason),
        )?;
        out.counters(
            "corelog_journals_lost",
            "Journals that were missing or damaged at startup, so that the broker copies its replicas again",
            [(Vec::new(), faults.lost_journals.load(Ordering::Relaxed))],
        )?;
        out.counters(
            "corelog_control_messages_rejected",
            "Invalid control-plane requests and responses from other brokers",
            [(Vec::new(), faults.rejected_messages.load(Ordering::Relaxed))],
        )
    }

    pub(super) fn faults(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let rejections = self.cores.iter().flat_map(|(index, core)| {
            let counters = Rejection::ALL.iter().zip(core.counters.rejections);
            counters.map(move |(rejection, count)| {
                let labels = vec![
                    ("core", index.to_string()),
                    ("reason", String::from(rejection.label())),
                ];
                (labels, count)
            })
        });
        // Two reasons may share a label.
        let mut summed: BTreeMap<Labels, u64> = BTreeMap::new();
        for (labels, count) in rejections {
            *summed.entry(labels).or_default() += count;
        }
        out.counters(
            "corelog_request_errors",
            "Requests rejected by the core, by error type, including those that brokers send to each other and retry",
            summed,
        )?;
        let suspects = PartitionerConflict::SUSPECTS.iter().enumerate();
        let suspects = suspects.filter(|_| self.has_all_cores());
        out.counters(
            "corelog_partitioner_conflicts",
            "Publishes rejected for their partitioner, by the one that the producer seems to use",
            suspects.map(|(index, name)| {
                let cores = self.cores.iter();
                let counts = cores.map(|(_, core)| core.counters.partitioner_conflicts[index]);
                (
                    vec![("partitioner", String::from(*name))],
                    counts.sum::<u64>(),
                )
            }),
        )?;
        // Stale replicas are discarded before any core has opened them.
        let stale = self.control_faults.stale_replicas.load(Ordering::Relaxed);
        out.counters(
            "corelog_replicas_lost",
            "Logs that lost durable data and were discarded to be rebuilt from other replicas",
            self.by_core(|core| core.counters.replicas_lost)
                .chain([(vec![("core", String::from("none"))], stale)]),
        )?;
        let counters: [CounterDefinition; 17] = [
            (
                "corelog_group_rebalances_started",
                "Group rebalances started",
                |core| core.rebalances_started,
            ),
            (
                "corelog_group_rebalances_completed",
                "Group rebalances completed",
                |core| core.rebalances_completed,
            ),
            (
                "corelog_group_members_evicted",
                "Group members removed after a session timeout or rebalance timeout",
                |core| core.members_evicted,
            ),
            (
                "corelog_group_offset_evictions",
                "Times that an abandoned consumer group has lost offsets at a limit on groups, offsets or their memory",
                |core| core.offset_evictions,
            ),
            (
                "corelog_cutover_proposals",
                "Cutover offsets that partition leaders have proposed after key slots moved",
                |core| core.cutover_proposals,
            ),
            (
                "corelog_core_moves",
                "Replicas that have moved from this core to a less loaded one",
                |core| core.core_moves,
            ),
            (
                "corelog_log_failures",
                "Logs stopped by a disk error or by corruption",
                |core| core.log_failures,
            ),
            (
                "corelog_logs_reopened",
                "Logs reopened after a failure",
                |core| core.logs_reopened,
            ),
            (
                "corelog_last_replicas_damaged",
                "Logs that stay stopped because they lost acknowledged data that no other replica has",
                |core| core.last_replicas_damaged,
            ),
            (
                "corelog_batches_repaired",
                "Corrupt batches repaired from another replica",
                |core| core.batches_repaired,
            ),
            (
                "corelog_producer_tables_rebuilt",
                "Producer tables rebuilt from the log because their snapshot was lost",
                |core| core.producer_tables_rebuilt,
            ),
            (
                "corelog_leaderships_acquired",
                "Times a replica on this core became the leader of a replicated partition",
                |core| core.leaderships_acquired,
            ),
            (
                "corelog_catch_up_reads",
                "Disk reads for lagging followers",
                |core| core.catch_up_reads,
            ),
            (
                "corelog_replica_copy_bytes",
                "Bytes sent to replicas that are being moved, added or replaced",
                |core| core.replica_copy_bytes,
            ),
            (
                "corelog_appends_dropped",
                "Appends dropped by a follower that was at capacity; the leader resends them",
                |core| core.appends_dropped,
            ),
            (
                "corelog_peer_messages_rejected",
                "Invalid messages from other replicas",
                |core| core.peer_messages_rejected,
            ),
            (
                "corelog_stray_completions",
                "Disk completions that matched no pending operation",
                |core| core.stray_completions,
            ),
        ];
        counters.into_iter().try_for_each(|(name, help, count)| {
            out.counters(name, help, self.by_core(|core| count(&core.counters)))
        })
    }
}
