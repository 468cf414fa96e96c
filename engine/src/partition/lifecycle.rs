//! The lifecycle of a replica's log: recovery, I/O completions, maintenance, failure and shutdown.

use alloc::string::ToString;
use alloc::vec::Vec;

use corelog_batch::BatchHeader;

use super::{PartitionEvent, Replica, Role, rejection_of};
use crate::context::{Context, Environment};
use crate::disk::{DiskResult, OperationId};
use crate::effect::Report;
use crate::ids::{IncarnationId, LeaderEpoch, Offset};
use crate::log::{LogError, LogPhase, LogProgress, Recovered};
use crate::producer::{ProducerTable, SnapshotError};
use crate::rejection::Rejection;

impl Replica {
    /// Passes an I/O completion to the log and returns the resulting progress.
    pub(super) fn on_disk(
        &mut self,
        operation: OperationId,
        result: DiskResult,
        cx: &mut Context,
    ) -> Vec<LogProgress> {
        let (now, scanned) = (cx.env.now, &mut self.scanned_producers);
        // The append time of a scanned batch is unknown. Overestimate it so that the producer does
        // not expire early.
        let last_append_ms = self.log.last_append_ms().max(now.wall.0);
        let mut on_scanned = |header: &BatchHeader| {
            if let Some(first) = Offset::from_wire(header.base_offset) {
                let epoch = LeaderEpoch::from_wire(header.leader_epoch).unwrap_or(self.epoch);
                scanned.replay(header, first, epoch, last_append_ms);
            }
        };
        let (disk, mut progress) = (cx.disk_without_poll(), Vec::new());
        self.log
            .on_disk(operation, result, now, &mut on_scanned, disk, &mut progress);
        progress
    }

    /// Handles the progress that concerns only this replica.
    pub(super) fn on_progress(&mut self, progress: LogProgress, cx: &mut Context) {
        match progress {
            LogProgress::DurableEnd(_) if self.is_unreplicated() => self.on_high_watermark(cx),
            LogProgress::Read(read, result) => self.on_read(read, result, cx),
            LogProgress::Found(read, result) => {
                self.notify(PartitionEvent::Found(read, result), cx)
            }
            // A repair needs another replica.
            LogProgress::CorruptSegment(segment) if !self.is_unreplicated() => {
                self.log.start_repair(segment, cx.disk(self.partition));
            }
            LogProgress::Repaired(_) => self.notify(PartitionEvent::Repaired, cx),
            // Other replicas may still commit the pending records.
            LogProgress::Stopped => self.reject_pending(Rejection::NotLeader, cx),
            LogProgress::Initialized => self.propose_log_initialized(cx),
            LogProgress::Truncated(end) => {
                // `end` is below the requested offset if that was inside a batch.
                if self.log.end() == end {
                    self.truncate_memory_state(end, cx.memory);
                }
                // The log now has no producer snapshot. Until one is written, a crash loses the
                // producers whose records have all been deleted.
                self.checkpoint_if_due(cx);
            }
            LogProgress::Reset(start) => self.on_reset(start),
            LogProgress::LogStart(_) => self.advance_deletions(cx),
            LogProgress::NoSpace => self.on_disk_full(),
            LogProgress::DurableEnd(_)
            | LogProgress::CorruptSegment(_)
            | LogProgress::RepairNeeded(_)
            | LogProgress::Promised(_)
            | LogProgress::StateDurable(_)
            | LogProgress::Checkpointed(_) => {}
            LogProgress::Recovered(_) | LogProgress::Failed(_) | LogProgress::Removed => {
                unreachable!("the partition table handles {progress:?}")
            }
        }
    }

    /// Builds the producer table from the recovered snapshot and the batches scanned above it.
    ///
    /// # Errors
    /// If the snapshot has a valid checksum but this build cannot decode it. The log then stops,
    /// reports the cause and rejects requests.
    pub(super) fn finish_recovery(&mut self, recovered: &Recovered) -> Result<(), SnapshotError> {
        let snapshot = recovered.producers_snapshot.clone().unwrap_or_default();
        let restored = if snapshot.is_empty() {
            Ok(ProducerTable::default())
        } else {
            ProducerTable::restore(&snapshot)
        };
        let mut table = match restored {
            Ok(table) => table,
            Err(error) => {
                self.log.reject_snapshot(recovered.snapshot_offset, &error);
                return Err(error);
            }
        };
        table.merge(core::mem::take(&mut self.scanned_producers));
        table.truncate(recovered.end);
        self.producers = table;
        if let Role::Follower(follower) = &mut self.role {
            follower.epoch = recovered.promised;
        }
        Ok(())
    }

    /// Reports a successful recovery and starts serving.
    pub(super) fn start(&mut self, recovered: &Recovered, cx: &mut Context) {
        if let Some(error) = &recovered.snapshot_lost {
            cx.counters.producer_tables_rebuilt += 1;
            cx.report(Report::ProducersRebuilt(self.partition, error.to_string()));
        }
        cx.report(Report::Recovered {
            partition: self.partition,
            scanned_bytes: recovered.scanned_bytes,
            truncated_bytes: recovered.truncated_bytes,
        });
        self.propose_log_initialized(cx);
        if self.is_ready_leader() {
            self.notify(PartitionEvent::LeaderReady, cx);
        }
    }

    /// Handles the metadata record that marks one of the partition's logs as initialized.
    pub(super) fn on_log_initialized(&mut self, cx: &mut Context) {
        let assigned = self.metadata(cx.env).replica_of(self.log.log_id());
        self.is_initialized |= assigned.is_some_and(|it| it.initialized);
        match self.is_unreplicated() {
            true => self.on_high_watermark(cx),
            false => self.invalidate_role(cx),
        }
    }

    /// Whether the metadata names a different creator for this log ID. This happens when a disk is
    /// swapped during initialization and two logs are created. Unreplicated logs are exempt.
    pub(super) fn has_creator_mismatch(&self, env: &Environment) -> bool {
        let log = &self.log;
        if log.phase() == LogPhase::Recovering || self.is_unreplicated() {
            return false;
        }
        let assigned = self.metadata(env).replica_of(log.log_id());
        assigned.is_some_and(|assigned| {
            let is_known = assigned.initialized
                && ![assigned.creator, log.creator()].contains(&IncarnationId::ZERO);
            is_known && assigned.creator != log.creator()
        })
    }

    /// Whether the log is corrupt and other replicas have its data. An I/O error does not qualify,
    /// because it may not recur.
    pub(super) fn is_replaceable(&self, error: &LogError, env: &Environment) -> bool {
        matches!(error, LogError::Corruption(_))
            && !self.metadata(env).has_sole_voter_on(env.settings.broker)
    }

    /// Handles a log failure, which lasts until the log is reopened. Pending requests fail, and
    /// reads continue where possible.
    pub(super) fn on_log_failed(&mut self, error: &LogError, cx: &mut Context) {
        self.reject_pending(rejection_of(error), cx);
        self.notify(PartitionEvent::LogFailed, cx);
        if !self.is_unreplicated() {
            self.step_down(cx);
        }
    }

    pub(crate) fn checkpoint_if_due(&mut self, cx: &mut Context) {
        let has_new_producers = self.producers.is_snapshot_due() && self.log.can_checkpoint();
        if self.log.checkpoint_due() || has_new_producers {
            let snapshot = self.producers_snapshot();
            self.log.checkpoint(snapshot, cx.disk(self.partition));
        }
    }

    /// Runs time-based rolling, retention, producer expiry and checkpoints. Only producers whose
    /// last append precedes `idle_before_ms` can expire.
    pub(super) fn maintain(&mut self, idle_before_ms: u64, cx: &mut Context) {
        if self.log.phase() != LogPhase::Ready {
            return;
        }
        let (env, settings) = (cx.env, &cx.env.settings);
        let disk = cx.disk(self.partition);
        self.log.tick(env.now, disk);
        self.apply_retention(env.now, env.controller_time, disk);
        let (producers, log_time_ms) = (&mut self.producers, self.log.last_append_ms());
        let expired_before_ms = log_time_ms.saturating_sub(settings.producer_expiry_ms);
        producers.tick(self.log.end(), cx.now, settings.producers.horizon_ms);
        cx.counters.producers_evicted += producers.expire(expired_before_ms.min(idle_before_ms));
        self.checkpoint_if_due(cx);
        self.propose_log_initialized(cx);
    }

    /// Starts a clean shutdown of the log.
    pub(super) fn stop(&mut self, cx: &mut Context) {
        // Include a recovering log, which would otherwise become ready later and never be stopped.
        if let LogPhase::Ready | LogPhase::Truncating | LogPhase::Recovering = self.log.phase() {
            let snapshot = self.producers_snapshot();
            self.log.stop(snapshot, cx.disk(self.partition));
        }
    }

    /// Whether the replica has no work left that a shutdown must wait for.
    pub(crate) fn is_stopped(&self) -> bool {
        match self.log.phase() {
            LogPhase::Ready | LogPhase::Truncating | LogPhase::Stopping => false,
            _ => self.peer_reads.is_empty(),
        }
    }

    /// Rejects the pending requests and releases the replica's share of the core's resources.
    pub(super) fn close(&mut self, rejection: Rejection, cx: &mut Context) {
        self.reject_pending(rejection, cx);
        self.tail.truncate(Offset::ZERO, cx.memory);
        cx.memory.budget.release(self.reserved_bytes);
        self.cancel_timer(cx);
        self.abort_peer_reads(cx);
        self.notify(PartitionEvent::Closed, cx);
    }
}
