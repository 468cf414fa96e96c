//! The lifecycle of a replica's log: recovery, I/O completions, maintenance, failure and shutdown.

use alloc::collections::btree_map::Entry;
use alloc::string::ToString;

use super::compaction::send_copy;
use super::peer_reads::PeerRead;
use super::repair::send_repair;
use super::sender::Sender;
use super::{PartitionEvent, Replica, Role, rejection_of};
use crate::context::{Context, Environment};
use crate::drive::DriveState;
use crate::ids::{IncarnationId, Offset};
use crate::log::{BatchChunks, LogError, LogPhase, LogProgress, ReadId, Recovered};
use crate::rejection::Rejection;
use crate::report::Report;

/// The interval between reports of a file's failed reads, which consumers repeat, in milliseconds.
const READ_REPORT_INTERVAL_MS: u64 = 60_000;

impl Replica {
    /// Handles the progress that concerns only this replica.
    pub(super) fn on_progress(&mut self, progress: LogProgress, cx: &mut Context) {
        if let LogProgress::DurableEnd(end) = progress {
            self.publishes.on_durable(end, cx.now);
        }
        if let LogProgress::Read(_, Err(error)) | LogProgress::Found(_, Err(error)) = &progress {
            self.on_read_error(error, cx);
        }
        match progress {
            LogProgress::DurableEnd(_) if self.is_unreplicated() => self.on_high_watermark(cx),
            LogProgress::Read(read, result) => self.on_read(read, result, cx),
            LogProgress::Found(read, result) => {
                self.store.notify(PartitionEvent::Found(read, result), cx)
            }
            LogProgress::CorruptSegment(base) => self.on_corrupt_segment(base, cx),
            LogProgress::RewriteAdvanced => self.store.notify(PartitionEvent::RewriteAdvanced, cx),
            LogProgress::Rewritten(end) => {
                // The cache would otherwise keep serving the batches that the rewrite has replaced.
                self.store.evict_tail(end, cx.memory);
                self.store.notify(PartitionEvent::Rewritten, cx);
            }
            LogProgress::Repaired(base) => self.on_segment_repaired(base, cx),
            // Other replicas may still commit the pending records.
            LogProgress::Stopped => self.reject_pending(Rejection::NotLeader, cx),
            LogProgress::Initialized => self.reporter.propose_log_initialized(&self.store, cx),
            LogProgress::Truncated(end) => {
                self.repair.corrupt.clear();
                self.compaction.truncate(end);
                // `end` is below the requested offset if that was inside a batch.
                if self.store.log.end() == end {
                    self.store.truncate_memory_state(end, cx.memory);
                    if let Some(follower) = self.role.follower_mut() {
                        follower.on_truncated(end);
                    }
                }
                // Until the next checkpoint, a recovery may have to scan the whole log.
                self.store.checkpoint_if_due(cx);
            }
            LogProgress::Reset(start) => {
                self.repair.corrupt.clear();
                self.store.on_reset(start);
                self.compaction.truncate(start);
                if let Some(follower) = self.role.follower_mut() {
                    follower.on_reset(start);
                }
            }
            LogProgress::LogStart(_) => {
                self.store.start_changed_at = cx.now;
                self.store.on_log_start(cx);
                self.advance_deletions(cx);
            }
            LogProgress::NoSpace => {
                // The queued append would at once restart the truncation or reset that has just run out of space.
                if self.store.on_disk_full()
                    && let Some(follower) = self.role.follower_mut()
                {
                    follower.clear_queue();
                }
            }
            LogProgress::DurableEnd(_)
            | LogProgress::RepairNeeded(_)
            | LogProgress::Promised(_)
            | LogProgress::StateDurable(_)
            | LogProgress::Checkpointed(_) => {}
            LogProgress::Recovered(_) | LogProgress::Failed(_) | LogProgress::Removed => {
                unreachable!("the partition table handles {progress:?}")
            }
        }
    }

    /// Counts and reports an error that is a fault of the data or the disk, whoever has started the read.
    #[cold]
    fn on_read_error(&mut self, error: &LogError, cx: &mut Context) {
        let file = match error {
            LogError::Corruption(corruption) => corruption.file.to_string(),
            LogError::Disk { path, .. } => path.clone(),
            LogError::Unsupported(_) | LogError::Truncated { .. } | LogError::Oversized { .. } => {
                return;
            }
        };
        cx.counters.store.scrub_errors += 1;
        self.next_read_reports.retain(|_, time| *time > cx.now);
        if let Entry::Vacant(entry) = self.next_read_reports.entry(file) {
            entry.insert(cx.now.plus_ms(READ_REPORT_INTERVAL_MS));
            cx.report(Report::ReadFailed(self.store.partition, error.to_string()));
        }
    }

    /// Reports a successful recovery and starts serving.
    pub(super) fn start(&mut self, recovered: &Recovered, cx: &mut Context) {
        if let Some(follower) = self.role.follower_mut() {
            *follower = super::FollowerState::new(recovered.promised);
        }
        let partition = self.store.partition;
        if let Some(error) = &recovered.snapshot_lost {
            cx.counters.producer_tables_rebuilt += 1;
            cx.report(Report::ProducersRebuilt(partition, error.to_string()));
        }
        cx.report(Report::Recovered {
            partition,
            scanned_bytes: recovered.scanned_bytes,
            truncated_bytes: recovered.truncated_bytes,
        });
        self.reporter.propose_log_initialized(&self.store, cx);
        if self.is_ready_leader() {
            self.store.notify(PartitionEvent::LeaderReady, cx);
        }
    }

    /// Handles the metadata record that marks one of the partition's logs as initialized.
    pub(super) fn on_log_initialized(&mut self, cx: &mut Context) {
        self.store.refresh_initialized(cx.env);
        if self.is_unreplicated() {
            cx.scheduler.schedule_poll(self.partition());
            // Nothing is committed before this record, so publishes that are already durable may be waiting for it.
            self.on_high_watermark(cx)
        } else {
            self.invalidate_role(cx)
        }
    }

    /// Whether the metadata names a different creator for this log ID. This happens when a disk is
    /// swapped during initialization and two logs are created. Unreplicated logs are exempt.
    pub(super) fn has_creator_mismatch(&self, env: &Environment) -> bool {
        let log = &self.store.log;
        if log.phase() == LogPhase::Recovering || self.is_unreplicated() {
            return false;
        }
        let assigned = self.store.metadata(env).replica_of(log.log_id());
        let creator = assigned
            .filter(|replica| replica.initialized)
            .map(|replica| replica.creator);
        let is_known = |creator| creator != IncarnationId::ZERO;
        is_known(log.creator())
            && creator.is_some_and(|creator| is_known(creator) && creator != log.creator())
    }

    /// The cause, if recovery has lost a part of the deduplication window that other replicas have. Only the producer
    /// snapshot has the messages of deleted segments. As a leader, this replica would store them again, and make its
    /// followers forget them.
    pub(super) fn lost_window(&self, recovered: &Recovered, env: &Environment) -> Option<LogError> {
        recovered.snapshot_lost.clone().filter(|_| {
            self.store.deduplication_window_ms > 0
                && recovered.snapshot_offset > Offset::ZERO
                && (self.store.metadata(env)).has_voter_besides(env.settings.broker)
        })
    }

    /// Whether the log is corrupt and other replicas have its data. An I/O error does not qualify,
    /// because it may not recur.
    pub(super) fn is_replaceable(&self, error: &LogError, env: &Environment) -> bool {
        let metadata = self.store.metadata(env);
        matches!(error, LogError::Corruption(_)) && !metadata.has_sole_voter_on(env.settings.broker)
    }

    /// Whether recovery has failed because acknowledged data is lost that no other replica has. What
    /// remains of the log is then kept for an operator.
    pub(super) fn has_lost_last_copy(&self, error: &LogError, env: &Environment) -> bool {
        let metadata = self.store.metadata(env);
        let broker = env.settings.broker;
        matches!(error, LogError::Corruption(_))
            && self.store.is_initialized()
            && !metadata.has_voter_besides(broker)
            && (metadata.has_sole_voter_on(broker) || self.store.log.has_found_segments())
    }

    /// Handles a log failure, which lasts until the log is reopened. Pending requests fail, and
    /// reads continue where possible.
    pub(super) fn on_log_failed(&mut self, error: &LogError, cx: &mut Context) {
        let rejection = match rejection_of(error) {
            // The followers may still commit the pending batches, and `StorageFull` would say that nothing was stored.
            Rejection::StorageFull if !self.is_unreplicated() => Rejection::StorageError,
            rejection => rejection,
        };
        self.reject_pending(rejection, cx);
        self.store.notify(PartitionEvent::LogFailed, cx);
        if !self.is_unreplicated() {
            self.step_down(cx);
        }
    }

    /// Runs time-based rolling, retention, producer expiry and checkpoints. Only producers whose
    /// last append precedes `idle_before_ms` can expire.
    pub(super) fn maintain(&mut self, idle_before_ms: u64, cx: &mut Context) {
        self.store.meter.tick(cx.now);
        self.readers.expire(cx.now);
        self.tracked_producers = None;
        if self.store.log.phase() != LogPhase::Ready {
            return;
        }
        let env = cx.env;
        let settings = &cx.env.settings;
        let disk = cx.disk(self.store.partition);
        self.store.log.tick(env.now, disk);
        let now = env.now.for_expiry();
        self.apply_retention(cx);
        let end = self.store.log.end();
        let log_time_ms = self.store.log.last_append_ms();
        let start = self.store.log.start();
        self.store.prune_transactions();
        let window_ms = match (&self.role, self.store.deduplication_window_ms) {
            // The leader may have a window of which this broker has not learned yet.
            (Role::Follower(_), 0) => settings.config.producer_horizon_ms,
            (_, window_ms) => window_ms,
        };
        let producers = self.store.producers_mut();
        // `idle_before_ms` ignores a forward step of the clock, which would cut the window short.
        let steady_ms = now
            .wall
            .0
            .min(idle_before_ms.saturating_add(settings.config.producer_horizon_ms));
        let recent = producers.recent_mut();
        recent.expire(steady_ms.saturating_sub(window_ms), env.now.wall.0);
        // Expiry follows the log's append time, so a period without appends does not expire any producer.
        let expired_before_ms = log_time_ms.saturating_sub(settings.producer_expiry_ms);
        producers.tick(end, cx.now, settings.config.producer_horizon_ms);
        let before_ms = expired_before_ms.min(idle_before_ms);
        cx.counters.producers_evicted +=
            producers.expire(before_ms) + producers.expire_outboxes(before_ms, start);
        // A quiesced replica has neither timers nor messages that would make it retry anything.
        if self.agreement.is_some() {
            cx.scheduler.mark_dirty(self.store.partition);
        }
        self.maintain_compaction(cx);
        self.store.checkpoint_if_due(cx);
        self.reporter.propose_log_initialized(&self.store, cx);
    }

    /// Whether the replica ignores its leader's appends. They would wait for a stalled drive, and hold the core's memory.
    #[inline]
    pub(crate) fn drops_appends(&self, env: &Environment) -> bool {
        env.drive(self.store.drive).state == DriveState::Stalled
    }

    /// Whether the replica has no work left that a shutdown must wait for.
    pub(crate) fn is_stopped(&self) -> bool {
        match self.store.log.phase() {
            LogPhase::Ready | LogPhase::Truncating | LogPhase::Stopping => false,
            _ => self.peer_reads.is_empty(),
        }
    }

    /// Rejects the pending requests and releases the replica's share of the core's resources.
    pub(super) fn close(&mut self, rejection: Rejection, cx: &mut Context) {
        self.reject_pending(rejection, cx);
        self.store.clear_tail(cx.memory);
        cx.memory.budget.release(self.reserved_bytes);
        self.cancel_timer(cx);
        self.end_agreement(cx);
        self.peer_reads.abort(cx);
        self.store.notify(PartitionEvent::Closed, cx);
    }

    /// Handles a completed read, or forwards it if another subsystem started it.
    fn on_read(&mut self, read: ReadId, result: Result<BatchChunks, LogError>, cx: &mut Context) {
        if let Some(repair) = self
            .segment_repair
            .as_mut()
            .filter(|repair| repair.owns_read(read))
        {
            return repair.on_read(result);
        }
        let Some(purpose) = self.peer_reads.finish(read, cx) else {
            return self.store.notify(PartitionEvent::Read(read, result), cx);
        };
        let store = &mut self.store;
        match purpose {
            PeerRead::CatchUp { to, epoch } => {
                // The leadership or the replica set may have changed during the read.
                let leader = self.role.leader_of(epoch);
                if let Some(follower) = leader.and_then(|leader| leader.follower_mut(to)) {
                    follower.is_reading = false;
                    match result {
                        Ok(chunks) => _ = Sender::new(follower, store).send_batches(chunks, cx),
                        // The read is retried after the next heartbeat.
                        Err(_) => follower.set_paused(true),
                    }
                }
            }
            // On failure nothing is sent, and the requester tries another peer.
            PeerRead::Copy { to } => send_copy(store, to, &result.unwrap_or_default(), cx),
            PeerRead::Repair { to } => send_repair(store, to, &result.unwrap_or_default(), cx),
        }
    }
}
