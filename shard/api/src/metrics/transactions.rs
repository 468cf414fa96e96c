//! Metrics for transaction coordinators and markers.

use std::fmt;

use corelog_engine::transaction::TransactionCounters;

use super::Snapshot;
use super::exposition::Exposition;

/// The name, help text and value of a counter of the engine.
type EngineCounter = (&'static str, &'static str, fn(&TransactionCounters) -> u64);

const COUNTERS: [EngineCounter; 8] = [
    (
        "corelog_transactions_committed",
        "Transactions that were committed",
        |counters| counters.committed,
    ),
    (
        "corelog_transactions_aborted",
        "Transactions that were aborted, for any reason",
        |counters| counters.aborted,
    ),
    (
        "corelog_transactions_timed_out",
        "Transactions that were aborted by their timeout",
        |counters| counters.timed_out,
    ),
    (
        "corelog_transactions_fenced",
        "Transactions that were aborted because a new producer took over their id",
        |counters| counters.fenced,
    ),
    (
        "corelog_transactional_ids_expired",
        "Transactional ids that were removed after seven idle days",
        |counters| counters.ids_expired,
    ),
    (
        "corelog_transaction_marker_retries",
        "Markers that a coordinator had to send again",
        |counters| counters.marker_retries,
    ),
    (
        "corelog_transaction_markers",
        "Markers that were appended to the partitions that the core leads",
        |counters| counters.markers,
    ),
    (
        "corelog_transaction_duplicate_markers",
        "Transaction markers that a partition already had",
        |counters| counters.duplicate_markers,
    ),
];

impl Snapshot {
    pub(super) fn transactions(&self, out: &mut Exposition<'_>) -> fmt::Result {
        for (name, help, value) in COUNTERS {
            out.counters(
                name,
                help,
                self.by_core(move |core| value(&core.counters.transactions)),
            )?;
        }
        out.gauges(
            "corelog_open_transactions",
            "Transactions that the core coordinates and that are open or await markers",
            self.by_core(|core| core.open_transactions),
        )?;
        out.gauges(
            "corelog_oldest_open_transaction_seconds",
            "Age of the oldest transaction that is open or awaits markers",
            self.by_core(|core| core.oldest_transaction_ms / 1_000),
        )
    }
}
