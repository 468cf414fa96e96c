//! Metrics for the journals, and for the writes and messages that they and the commit window save.

use std::fmt;

use corelog_engine::log::JournalCounters;

use super::Snapshot;
use super::exposition::Exposition;

/// The name, help text and value of a counter.
type Counter = (&'static str, &'static str, fn(&JournalCounters) -> u64);

const COUNTERS: [Counter; 5] = [
    (
        "corelog_journal_appends",
        "Small appends that the journal has made durable",
        |counters| counters.appends,
    ),
    (
        "corelog_journal_writes",
        "Durable writes of the journal, each of which combines small appends",
        |counters| counters.writes,
    ),
    (
        "corelog_journal_flushes",
        "Writes of journaled bytes to a segment",
        |counters| counters.flushes,
    ),
    (
        "corelog_journal_overflows",
        "Small appends that were written directly because the journal was full",
        |counters| counters.overflows,
    ),
    (
        "corelog_journal_failures",
        "Failed writes and flushes of the journal",
        |counters| counters.failures,
    ),
];

impl Snapshot {
    pub(super) fn journal(&self, out: &mut Exposition<'_>) -> fmt::Result {
        for (name, help, value) in COUNTERS {
            out.counters(
                name,
                help,
                self.by_core(move |core| value(&core.counters.journal)),
            )?;
        }
        out.counters(
            "corelog_disk_writes",
            "Writes to segments, journals and state files",
            self.by_core(|core| core.io_totals.disk_writes),
        )?;
        out.counters(
            "corelog_disk_written_bytes",
            "Bytes written to segments, journals and state files, including padding and zeros",
            self.by_core(|core| core.io_totals.disk_bytes),
        )?;
        out.counters(
            "corelog_peer_messages",
            "Replication messages sent",
            self.by_core(|core| core.io_totals.peer_messages),
        )
    }
}
