//! Metrics for log compaction.

use std::fmt;

use corelog_engine::partition::compaction::{CompactionCounters, CompactionDescription};

use super::Snapshot;
use super::exposition::Exposition;
use crate::mesh::CoreReport;

/// The name, help text and value of a counter.
type Counter = (&'static str, &'static str, fn(&CompactionCounters) -> u64);

const COUNTERS: [Counter; 6] = [
    (
        "corelog_compaction_passes",
        "Completed compaction passes",
        |counters| counters.passes,
    ),
    (
        "corelog_compaction_full_maps",
        "Compaction passes that ended early because the key map was full",
        |counters| counters.full_maps,
    ),
    (
        "corelog_compaction_failures",
        "Compaction passes that failed and are retried",
        |counters| counters.failures,
    ),
    (
        "corelog_compaction_removed_records",
        "Records and transaction markers that compaction has removed",
        |counters| counters.records_removed,
    ),
    (
        "corelog_compaction_read_bytes",
        "Bytes that compaction has read",
        |counters| counters.bytes_read,
    ),
    (
        "corelog_compaction_written_bytes",
        "Bytes that compaction has written",
        |counters| counters.bytes_written,
    ),
];

impl Snapshot {
    pub(super) fn compaction(&self, out: &mut Exposition<'_>) -> fmt::Result {
        for (name, help, value) in COUNTERS {
            out.counters(
                name,
                help,
                self.by_core(move |core| value(&core.counters.compaction)),
            )?;
        }
        out.gauges(
            "corelog_compaction_dirty_bytes",
            "Bytes that are not compacted yet, over the compacted partitions that the core leads",
            self.by_core(|core| {
                compacted(core)
                    .map(|compaction| compaction.dirty_bytes)
                    .sum()
            }),
        )?;
        out.gauges(
            "corelog_compaction_lagging_partitions",
            "Partitions that the core leads and that another replica has not compacted, or a share group has not read, as far",
            self.by_core(|core| {
                compacted(core)
                    .filter(|compaction| compaction.horizon < compaction.clean_offset)
                    .count() as u64
            }),
        )
    }
}

fn compacted(core: &CoreReport) -> impl Iterator<Item = CompactionDescription> {
    core.partitions
        .values()
        .filter_map(|partition| partition.compaction)
}
