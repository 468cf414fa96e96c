//! Refusals, and what went wrong below.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;

use corelog_engine::core_state::Counters;
use corelog_engine::rejection::Rejection;

use super::Snapshot;
use super::exposition::{Exposition, Labels};

/// Name and help of a metric, and what it counts.
type CoreCount = (&'static str, &'static str, fn(&Counters) -> u64);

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
            rebuilds.map(|(reason, count)| {
                (
                    vec![("reason", reason.to_string())],
                    count.load(Ordering::Relaxed),
                )
            }),
        )?;
        out.counters(
            "corelog_control_messages_rejected",
            "Invalid control-plane requests and responses from other brokers",
            [(Vec::new(), faults.rejected_messages.load(Ordering::Relaxed))],
        )
    }

    pub(super) fn faults(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let refusals = self.cores.iter().flat_map(|(index, core)| {
            let counted = Rejection::ALL.iter().zip(core.counters.rejections);
            let some = counted.filter(|(_, count)| *count > 0);
            some.map(move |(rejection, count)| {
                let labels = vec![
                    ("core", index.to_string()),
                    ("reason", String::from(rejection.label())),
                ];
                (labels, count)
            })
        });
        // Two reasons may share a label.
        let mut summed: BTreeMap<Labels, u64> = BTreeMap::new();
        for (labels, count) in refusals {
            *summed.entry(labels).or_default() += count;
        }
        out.counters(
            "corelog_refusals",
            "Requests that a core refused, by the label that clients see",
            summed,
        )?;
        let counted: [CoreCount; 10] = [
            (
                "corelog_logs_stopped",
                "Logs stopped by a disk error or by corruption",
                |core| core.logs_stopped,
            ),
            (
                "corelog_logs_reopened",
                "Logs that a fault had stopped and that were opened again",
                |core| core.logs_reopened,
            ),
            (
                "corelog_logs_forgotten",
                "Logs that had lost something and were thrown away, to be filled again from other replicas",
                |core| core.logs_forgotten,
            ),
            (
                "corelog_batches_mended",
                "Batches that had rotted on the disk and were put back from another replica",
                |core| core.batches_mended,
            ),
            (
                "corelog_producer_tables_rebuilt",
                "Producer tables made from the log because their snapshot was lost",
                |core| core.producer_tables_rebuilt,
            ),
            (
                "corelog_offices_taken",
                "Epochs that this core's replicas began to lead beside others",
                |core| core.offices_taken,
            ),
            (
                "corelog_catch_up_reads",
                "Disk reads for followers that were behind",
                |core| core.catch_up_reads,
            ),
            (
                "corelog_appends_dropped",
                "Appends from leaders that a follower had no room for; they are sent again",
                |core| core.appends_dropped,
            ),
            (
                "corelog_peer_messages_refused",
                "Messages of other replicas that cannot be true",
                |core| core.peer_messages_refused,
            ),
            (
                "corelog_stray_completions",
                "Disk operations that ended when nobody waited for them",
                |core| core.stray_completions,
            ),
        ];
        counted.into_iter().try_for_each(|(name, help, count)| {
            out.counters(name, help, self.by_core(|core| count(&core.counters)))
        })
    }
}
