//! Log messages for the engine's reports.

use corelog_engine::effect::Report;
use corelog_runtime::spawn_local;

use super::Shard;
use crate::data_loss::remedy;
use crate::mesh::ToSupport;

impl Shard {
    /// Logs a report. A loss of data stops a standalone broker. In a cluster it stops only its
    /// partition, because the other partitions need this broker for their quorums.
    pub(super) fn on_report(&self, report: &Report) {
        let Report::DataLost(partition, cause) = report else {
            return log_report(report);
        };
        let remedy = remedy(&self.context.settings.startup.data_dir);
        let message = format!("acknowledged data is lost: {cause}. {remedy}");
        tracing::error!(%partition, "{message}");
        if self.context.settings.peers.is_none() {
            let support = self.context.support.clone();
            spawn_local(async move { support.send(ToSupport::DataLost(message)).await.is_ok() })
                .detach();
        }
    }
}

/// Logs a report at the level that matches its severity.
fn log_report(report: &Report) {
    match report {
        Report::LogStopped(partition, reason) => {
            tracing::error!(%partition, reason, "partition log stopped: it reopens automatically after a disk error; corruption is \
             repaired from another replica if one is intact, and otherwise needs a backup or `log accept-loss --partition` \
             (docs/recovery.md)");
        }
        Report::DataLost(..) => {}
        Report::PartitionerConflict(partition, topic, conflict) => {
            tracing::warn!(%partition, topic, "rejected a publish: {conflict}");
        }
        Report::CompactionFailed(partition, reason) => {
            tracing::warn!(%partition, %reason, "compaction failed");
        }
        Report::ReadFailed(partition, reason) => {
            tracing::error!(%partition, reason, "failed to read a segment; a corrupt batch is repaired if another replica has it, and \
             otherwise needs a backup or `log accept-loss --partition` (docs/recovery.md)");
        }
        Report::BatchRepaired(partition, offset) => {
            tracing::warn!(%partition, %offset, "repaired a corrupt batch from another replica");
        }
        Report::PeerMessageRejected(partition, sender, reason) => {
            tracing::warn!(%partition, %sender, reason, "rejected a replication message");
        }
        Report::ProducersRebuilt(partition, reason) => {
            tracing::warn!(%partition, reason, "producer snapshot lost; rebuilt the producer state from the log");
        }
        Report::ObjectLost(partition, path) => {
            tracing::error!(%partition, path, "an object of the remote tier is missing or corrupt; restore it (docs/tiered-storage.md)");
        }
        Report::Rebalance(event) => {
            let group = &event.group;
            let generation = event.generation.get();
            let members = event.members;
            let tenant_id = event.tenant.get();
            match event.reason {
                Some(reason) => {
                    tracing::info!(
                        tenant_id,
                        group,
                        generation,
                        members,
                        "rebalance started: {reason}"
                    )
                }
                None => {
                    tracing::info!(tenant_id, group, generation, members, "rebalance completed")
                }
            }
        }
        Report::Recovered {
            partition,
            scanned_bytes,
            truncated_bytes,
        } if *truncated_bytes > 0 => {
            tracing::info!(%partition, scanned_bytes, truncated_bytes, "recovered; truncated an unacknowledged tail");
        }
        Report::Recovered {
            partition,
            scanned_bytes,
            ..
        } => tracing::debug!(%partition, scanned_bytes, "recovered"),
    }
}
