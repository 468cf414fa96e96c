//! What an operator hears of logs.

use corelog_engine::effect::Report;

/// Tells it.
pub(super) fn tell(report: &Report) {
    match report {
        Report::LogStopped(partition, what) => {
            tracing::error!(%partition, what, "a partition's log is stopped: after a disk error it is opened again by itself; what is damaged is made good from another replica where there is one, else it needs an operator (docs/operations.md)");
        }
        Report::BatchMended(partition, offset) => {
            tracing::warn!(%partition, %offset, "a batch had rotted on the disk, and was put back from another replica");
        }
        Report::ProducersRebuilt(partition, what) => {
            tracing::warn!(%partition, what, "a producer snapshot was lost; the producer table was made from the log");
        }
        Report::Rebalance(event) => {
            let (group, generation, members) =
                (&event.group, event.generation.get(), event.members);
            match event.reason {
                Some(reason) => {
                    tracing::info!(group, generation, members, "rebalance started: {reason}")
                }
                None => tracing::info!(group, generation, members, "rebalance completed"),
            }
        }
        Report::Recovered {
            partition,
            scanned_bytes,
            cut_bytes,
        } if *cut_bytes > 0 => {
            tracing::info!(%partition, scanned_bytes, cut_bytes, "recovered; an unacknowledged tail was cut");
        }
        Report::Recovered {
            partition,
            scanned_bytes,
            ..
        } => tracing::debug!(%partition, scanned_bytes, "recovered"),
    }
}
