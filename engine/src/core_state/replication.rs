//! Handles replication messages and drives the replicas.
//!
//! The leader appends a batch ([`super::produce`]) and, in the same step, issues one durable write
//! and one [`PeerBody::Append`] per follower. A follower appends the batch and acknowledges it once
//! it is durable. When a quorum has the batch, the high watermark advances and the producer gets
//! its response.
//!
//! Every step that may affect a replica ends with [`CoreState::advance_replica`].

use super::{CoreState, ReadPurpose};
use crate::disk::DiskLevel;
use crate::effect::{Effect, Effects};
use crate::ids::{LeaderEpoch, LogId, Offset, PartitionId};
use crate::limits::CONCURRENT_CATCH_UP_READS_MAX;
use crate::log::{BatchChunks, LogError, LogPhase, ReadStatus};
use crate::metadata::Leadership;
use crate::partition::protocol::mutations::{Rule, holds};
use crate::partition::protocol::validation::{LeaderMessage, MalformedMessage};
use crate::partition::protocol::{PeerBody, PeerMessage, ReplicaReport};
use crate::partition::{Outgoing, Role, queue};
use crate::time::Now;

/// A disk read for a lagging follower.
#[derive(Clone, Copy, Debug)]
pub(super) struct CatchUpRead {
    to: LogId,
    epoch: LeaderEpoch,
    bytes: usize,
}

/// Catch-up is throttled for this long after a publish on the core, in milliseconds.
const PUBLISH_ACTIVITY_WINDOW_MS: u64 = 1_000;

/// Replica timers are rounded up to a multiple of this many milliseconds. This batches the messages
/// to each peer core and their responses, and bounds the wakeup rate of a core with thousands of
/// replicas.
const TIMER_GRANULARITY_MS: u64 = 10;

impl CoreState {
    /// Handles a message from another replica. Inapplicable messages are dropped; the sender
    /// retries if necessary.
    pub(super) fn on_peer(&mut self, message: PeerMessage, now: Now, effects: &mut Effects) {
        let PeerMessage {
            partition,
            from,
            to,
            body,
        } = message;
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let is_recipient = to == replica.log.log_id() || !holds(Rule::AcknowledgementOfLogId);
        if !is_recipient || replica.is_unreplicated() {
            return;
        }
        match body {
            PeerBody::Append(append) => {
                let epoch = append.epoch;
                let validate = || LeaderMessage::append(from, append);
                self.on_leader_message(partition, (from, epoch), validate, now, effects);
            }
            PeerBody::Reset(restart) => {
                let epoch = restart.epoch;
                let validate = || LeaderMessage::reset(from, restart);
                self.on_leader_message(partition, (from, epoch), validate, now, effects);
            }
            PeerBody::Acknowledge(response) => {
                let from = self.acknowledging_log(partition, from);
                if let Some(replica) = self.replicas.get_mut(&partition) {
                    replica.on_acknowledge(from, &response, now.monotonic);
                }
            }
            PeerBody::RepairRequest { offset } => {
                self.serve_repair_request(partition, from, offset, effects);
            }
            PeerBody::RepairResponse { batch } => self.apply_repair(partition, batch, effects),
            PeerBody::Diverge(response) => replica.on_diverge(from, &response, now.monotonic),
            PeerBody::StaleEpoch { promised } => {
                if replica.epoch() < promised && holds(Rule::FencedLeader) {
                    self.step_down(partition, now, effects);
                }
            }
        }
        self.dirty.insert(partition);
    }

    /// The log to credit with an acknowledgment. This is the sender unless a test disables the
    /// rule.
    fn acknowledging_log(&self, id: PartitionId, from: LogId) -> LogId {
        if holds(Rule::AcknowledgementOfLogId) {
            return from;
        }
        let voter_on_same_broker = || {
            let partition = self.image.partition(id)?;
            let broker = partition.replica_of(from)?.broker;
            let mut replicas = partition.replicas.iter();
            replicas.find(|other| other.broker == broker && other.votes.elected)
        };
        voter_on_same_broker().map_or(from, |voter| voter.log_id)
    }

    /// Handles an append or a reset from the leader of `epoch`.
    fn on_leader_message(
        &mut self,
        id: PartitionId,
        (from, epoch): (LogId, LeaderEpoch),
        validate: impl FnOnce() -> Result<LeaderMessage, MalformedMessage>,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(partition) = self.image.partition(id) else {
            return;
        };
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        if !matches!(replica.log.phase(), LogPhase::Ready | LogPhase::Truncating) {
            return;
        }
        let metadata_epoch = partition.leader_epoch;
        let promised = match holds(Rule::RecordedPromise) {
            true => replica.log.promised().max(metadata_epoch),
            false => replica.log.promised(),
        };
        if epoch < promised && holds(Rule::KeptPromise) {
            return self.send_to_peer(id, from, PeerBody::StaleEpoch { promised }, effects);
        }
        let is_wrong_leader = matches!(partition.leadership, Leadership::Held { log_id, .. }
            if partition.leader_epoch == epoch && log_id != from);
        let is_leader = replica
            .leader_state()
            .is_some_and(|state| state.epoch == epoch);
        if is_wrong_leader || is_leader {
            self.counters.peer_messages_rejected += 1;
            return;
        }
        let message = match validate() {
            Ok(message) => message,
            Err(_) => {
                self.counters.peer_messages_rejected += 1;
                return;
            }
        };
        let is_new = replica
            .follower_state()
            .is_none_or(|state| state.epoch < epoch);
        if is_new || replica.election_epoch().is_some() || !replica.log.is_initialized() {
            self.step_down(id, now, effects);
            self.follow_epoch(id, epoch, effects);
        }
        let replica = self.replicas.get_mut(&id);
        if !replica.is_none_or(|replica| replica.receive(message)) {
            self.counters.appends_dropped += 1;
        }
    }

    /// Sends a message to another replica of the partition, if that replica is in the metadata.
    pub(super) fn send_to_peer(
        &mut self,
        id: PartitionId,
        to: LogId,
        body: PeerBody,
        effects: &mut Effects,
    ) {
        let recipient = self.image.partition(id).and_then(|it| it.replica_of(to));
        let (Some(recipient), Some(replica)) = (recipient, self.replicas.get(&id)) else {
            return;
        };
        effects.push(Effect::Send {
            broker: recipient.broker,
            core: recipient.core,
            message: PeerMessage {
                partition: id,
                from: replica.log.log_id(),
                to,
                body,
            },
        });
    }

    /// Performs all work that the replica can currently do.
    pub(super) fn advance_replica(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        self.logs_to_poll.insert(id);
        self.reconcile_role(id, now, effects);
        match self.replicas.get(&id).map(|replica| replica.role()) {
            None => return self.report_lost_log(id, now, effects),
            Some(Role::Unreplicated) => return,
            Some(Role::Leader(_)) => self.advance_leader(id, now, effects),
            Some(Role::Follower(_)) => self.advance_follower(id, now, effects),
        }
        self.sync_append_reservation(id);
        self.propose_log_initialized(id, now, effects);
        self.request_repair_batch(id, now, effects);
        self.report_to_controller(id, now, effects);
        self.arm_replica_timer(id, now);
    }

    fn advance_leader(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        replica.expire_handover(now.monotonic);
        let was_current = replica.check_high_watermark().is_ok();
        let awaits_min_insync = replica.has_committed_waiting();
        if replica.advance_high_watermark(now.monotonic) {
            self.on_high_watermark(id, now, effects);
            if !was_current {
                self.load_coordinator_if_leader(id, now, effects);
            }
        }
        if awaits_min_insync {
            self.resolve_min_insync_waiters(id, now, effects);
        }
        self.advance_deletions(id, now, effects);
        self.send_to_followers(id, now, effects);
    }

    fn send_to_followers(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let mut index = 0;
        loop {
            let leader = self
                .replicas
                .get(&id)
                .and_then(|replica| replica.leader_state());
            let Some(to) = leader.and_then(|state| state.followers.get(index)) else {
                return;
            };
            let to = to.log_id;
            index += 1;
            while self.send_next(id, to, now, effects) {}
        }
    }

    /// Sends the next message to a follower. Returns whether there may be more to send.
    fn send_next(&mut self, id: PartitionId, to: LogId, now: Now, effects: &mut Effects) -> bool {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return false;
        };
        let mut settings = self.settings.replication;
        if now.monotonic.ms_since(self.last_publish_at) < PUBLISH_ACTIVITY_WINDOW_MS {
            // Allow one append at a time, so that catch-up does not delay current publishes.
            settings.catch_up_window_bytes =
                settings.append_bytes.min(settings.catch_up_window_bytes);
        }
        match replica.next_outgoing(to, now.monotonic, &settings) {
            Outgoing::Nothing => false,
            Outgoing::Send(body) => {
                self.send_to_peer(id, to, body, effects);
                true
            }
            Outgoing::Read(from) => self.read_for_follower(id, to, from, now, effects),
        }
    }

    /// Reads uncached batches for a follower, within the core's limit on concurrent reads. Returns
    /// whether there may be more to send immediately.
    fn read_for_follower(
        &mut self,
        id: PartitionId,
        to: LogId,
        from: Offset,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        let bytes = self.settings.replication.append_bytes;
        let is_busy = self.stopping || self.catch_up_reads >= CONCURRENT_CATCH_UP_READS_MAX;
        if is_busy {
            self.catch_ups_waiting.insert((id, to));
            self.set_follower_paused(id, to, true);
            // A heartbeat may still be due.
            return true;
        }
        // The budget may be held by publishes that wait for this follower. The limit on reads bounds the excess.
        self.charge(bytes);
        let Some(replica) = self.replicas.get_mut(&id) else {
            self.budget.release(bytes);
            return false;
        };
        let (end, epoch) = (replica.log.end(), replica.epoch());
        let mut disk = queue(&mut self.operations, effects);
        match replica.log.read(from, bytes, end, &mut disk) {
            ReadStatus::Ready(chunks) => {
                self.budget.release(bytes);
                self.send_batches(id, to, chunks, now, effects)
            }
            ReadStatus::Pending(read) => {
                if let Some(follower) = replica
                    .leader_state_mut()
                    .and_then(|state| state.follower_mut(to))
                {
                    follower.is_reading = true;
                }
                self.catch_up_reads += 1;
                self.counters.catch_up_reads += 1;
                let purpose = CatchUpRead { to, epoch, bytes };
                self.reads.insert((id, read), ReadPurpose::CatchUp(purpose));
                false
            }
        }
    }

    fn send_batches(
        &mut self,
        id: PartitionId,
        to: LogId,
        chunks: BatchChunks,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return false;
        };
        match replica.send_batches(to, chunks, now.monotonic) {
            Outgoing::Send(body) => {
                self.send_to_peer(id, to, body, effects);
                true
            }
            _ => false,
        }
    }

    /// Handles a completed catch-up read.
    pub(super) fn on_catch_up_read(
        &mut self,
        id: PartitionId,
        read: CatchUpRead,
        result: Result<BatchChunks, LogError>,
        now: Now,
        effects: &mut Effects,
    ) {
        self.budget.release(read.bytes);
        self.catch_up_reads -= 1;
        let replica = self.replicas.get_mut(&id);
        let leader = replica.and_then(|replica| replica.leader_state_mut());
        let leader = leader.filter(|state| state.epoch == read.epoch);
        if let Some(follower) = leader.and_then(|state| state.follower_mut(read.to)) {
            follower.is_reading = false;
            match result {
                Ok(chunks) => {
                    self.send_batches(id, read.to, chunks, now, effects);
                }
                // The read is retried after the next heartbeat.
                Err(_) => follower.set_paused(true),
            }
        }
        self.dirty.insert(id);
        self.wake_catch_ups();
    }

    /// Resumes the followers that were waiting for a free read slot.
    pub(super) fn wake_catch_ups(&mut self) {
        for (id, to) in core::mem::take(&mut self.catch_ups_waiting) {
            self.set_follower_paused(id, to, false);
            self.dirty.insert(id);
        }
    }

    fn set_follower_paused(&mut self, id: PartitionId, to: LogId, is_paused: bool) {
        let replica = self.replicas.get_mut(&id);
        let leader = replica.and_then(|replica| replica.leader_state_mut());
        if let Some(follower) = leader.and_then(|state| state.follower_mut(to)) {
            follower.set_paused(is_paused);
        }
    }

    fn follow_epoch(&mut self, id: PartitionId, epoch: LeaderEpoch, effects: &mut Effects) {
        if let Some(replica) = self.replicas.get_mut(&id) {
            let mut disk = queue(&mut self.operations, effects);
            replica.follow_epoch(epoch, &mut disk);
        }
    }

    fn advance_follower(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let Some(epochs) = self.metadata_epochs(id) else {
            return;
        };
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let before = replica.high_watermark();
        let mut disk = queue(&mut self.operations, effects);
        let outcome = replica.process_appends(&epochs, now, &mut disk);
        let has_advanced = replica.high_watermark() > before;
        let acknowledgment = replica.next_acknowledgment(&epochs);
        self.counters.peer_messages_rejected += outcome.rejected;
        // One pass can truncate batches that it has just appended, which are not counted yet.
        let uncounted = outcome.truncated_bytes.saturating_sub(self.cache.bytes);
        self.cache.bytes -= outcome.truncated_bytes - uncounted;
        if outcome.tail_bytes > 0 || outcome.truncated_bytes > 0 {
            self.track_cached(id, outcome.tail_bytes - uncounted);
        }
        for (to, body) in outcome.responses {
            self.send_to_peer(id, to, body, effects);
        }
        if let Some((to, ack)) = acknowledgment {
            self.send_to_peer(id, to, PeerBody::Acknowledge(ack), effects);
        }
        if !holds(Rule::OwnBatch) {
            self.on_high_watermark(id, now, effects);
        } else if has_advanced {
            // Consumers in this zone may have fetches parked on this follower.
            self.wake_fetches(id, now, effects);
        }
    }

    /// Reserves budget for a follower's queued appends. If that fails, their batches are dropped
    /// and the leader resends them.
    fn sync_append_reservation(&mut self, id: PartitionId) {
        let Some(replica) = self.replicas.get(&id) else {
            return;
        };
        let (needed, reserved) = (replica.queued_bytes(), replica.reserved_bytes);
        let mut has_capacity = true;
        if needed > reserved {
            has_capacity = self.reserve(needed - reserved).is_ok();
        } else {
            self.budget.release(reserved - needed);
        }
        if let Some(replica) = self.replicas.get_mut(&id) {
            replica.reserved_bytes = needed;
            if !has_capacity {
                replica.drop_queued_batches();
                replica.reserved_bytes = 0;
                self.budget.release(reserved);
                self.counters.appends_dropped += 1;
            }
        }
    }

    /// Sends the controller the reports that are new or due for a retry.
    fn report_to_controller(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let settings = &self.settings.replication;
        let (Some(partition), Some(replica)) =
            (self.image.partition(id), self.replicas.get_mut(&id))
        else {
            return;
        };
        let mut reports = replica.current_reports(partition, now.monotonic, settings);
        // A full disk blocks publishes, so leadership should move to another replica.
        if self.disk_level == DiskLevel::Full
            && let Some(leader) = replica
                .leader_state()
                .filter(|state| state.has_other_voters())
        {
            let stuck = ReplicaReport::Stuck {
                epoch: leader.epoch,
            };
            if !reports.contains(&stuck) {
                reports.push(stuck);
            }
        }
        let any_initialized = partition.replicas.iter().any(|other| other.initialized);
        let mut disk = queue(&mut self.operations, effects);
        let promised = replica.poll_promise(self.settings.incarnation, any_initialized, &mut disk);
        reports.extend(promised.map(ReplicaReport::Promised));
        let log_id = replica.log.log_id();
        for report in replica.take_due_reports(reports, now.monotonic, settings.report_retry_ms) {
            effects.push(Effect::ReportToController(id, log_id, report));
        }
    }

    /// Arms the replica's timer for its next heartbeat, retry or deadline.
    fn arm_replica_timer(&mut self, id: PartitionId, now: Now) {
        let settings = self.settings.replication;
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let Some(due) = replica.next_deadline(&settings) else {
            return;
        };
        // Work that is already due must be blocked, so retry it later.
        let due = match due > now.monotonic {
            true => due,
            false => now.monotonic.plus_ms(settings.heartbeat_ms),
        };
        let due = due.next_multiple_of_ms(TIMER_GRANULARITY_MS);
        if replica.wake_at.is_some_and(|scheduled| scheduled <= due) {
            return;
        }
        if let Some(scheduled) = replica.wake_at.replace(due) {
            self.replica_timers.remove(&(scheduled, id));
        }
        self.replica_timers.insert((due, id));
    }

    /// Marks the replicas with expired timers as dirty.
    pub(super) fn wake_replicas(&mut self, now: Now) {
        while let Some(&(due, id)) = self.replica_timers.first() {
            if due > now.monotonic {
                return;
            }
            self.replica_timers.pop_first();
            if let Some(replica) = self.replicas.get_mut(&id) {
                replica.wake_at = None;
            }
            self.dirty.insert(id);
        }
    }
}
