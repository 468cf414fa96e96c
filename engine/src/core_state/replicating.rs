//! What replicas say to each other, and what follows from it.
//!
//! The life of a batch that more than one broker keeps: appended by its leader ([`super::publishing`]) → in the
//! same step one durable write and one [`PeerBody::Append`] to each follower → a follower takes it into its log
//! → durable there, it acknowledges → a quorum holds it: the watermark moves, and the producer is answered.
//!
//! Every step that may have brought a replica further ends in [`CoreState::advance_replica`].

use super::{CoreState, ReadPurpose};
use crate::disk::DiskLevel;
use crate::effect::{Effect, Effects};
use crate::identity::{LeaderEpoch, LogId, Offset, PartitionId};
use crate::limits::CATCH_UP_READS_AT_ONCE_MAX;
use crate::log::{LogFault, LogPhase, Pieces, Started};
use crate::metadata::Office;
use crate::replica::{Outgoing, Role, queue};
use crate::replication::incoming::{Incoming, Malformed};
use crate::replication::rules::{Rule, holds};
use crate::replication::{PeerBody, PeerMessage, ReplicaReport};
use crate::time::Now;

/// A read for a follower that is behind.
#[derive(Clone, Copy, Debug)]
pub(super) struct CatchUpRead {
    to: LogId,
    epoch: LeaderEpoch,
    bytes: usize,
}

/// A core counts as busy with live traffic for so long after a publish, in milliseconds.
const LIVE_MS: u64 = 1_000;

/// Replicas that have something to say again are looked after together, so many milliseconds apart: what they say to the
/// same core goes out in one call there and is answered in one. A core with thousands of them wakes no more often.
const WAKES_APART_MS: u64 = 10;

impl CoreState {
    /// Another replica says something. What does not fit is dropped: it is said again if it still matters.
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
        let is_for_it = to == replica.log.log_id() || !holds(Rule::AcknowledgementOfLogId);
        if !is_for_it || replica.is_alone() {
            return;
        }
        match body {
            PeerBody::Append(append) => {
                let epoch = append.epoch;
                let checked = || Incoming::append(from, append);
                self.on_leader(partition, (from, epoch), checked, now, effects);
            }
            PeerBody::Restart(restart) => {
                let epoch = restart.epoch;
                let checked = || Incoming::restart(from, restart);
                self.on_leader(partition, (from, epoch), checked, now, effects);
            }
            PeerBody::Acknowledge(told) => {
                let from = self.as_counted(partition, from);
                if let Some(replica) = self.replicas.get_mut(&partition) {
                    replica.on_acknowledge(from, &told, now.monotonic);
                }
            }
            PeerBody::BatchWanted { offset } => {
                self.lend_batch(partition, from, offset, effects);
            }
            PeerBody::BatchCopy { batch } => self.put_back(partition, batch, effects),
            PeerBody::Diverge(told) => replica.on_diverge(from, &told, now.monotonic),
            PeerBody::Stale { promised } => {
                if replica.epoch() < promised && holds(Rule::BoundLeader) {
                    self.leave_office(partition, now, effects);
                }
            }
        }
        self.stirred.insert(partition);
    }

    /// The log whose acknowledgement this is: the one that says it.
    fn as_counted(&self, id: PartitionId, from: LogId) -> LogId {
        if holds(Rule::AcknowledgementOfLogId) {
            return from;
        }
        let voter_beside = || {
            let partition = self.image.partition(id)?;
            let broker = partition.replica_of(from)?.broker;
            let mut replicas = partition.replicas.iter();
            replicas.find(|other| other.broker == broker && other.votes.elected)
        };
        voter_beside().map_or(from, |voter| voter.log_id)
    }

    /// The leader of `epoch` sent an append or a new beginning.
    fn on_leader(
        &mut self,
        id: PartitionId,
        (from, epoch): (LogId, LeaderEpoch),
        check: impl FnOnce() -> Result<Incoming, Malformed>,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(partition) = self.image.partition(id) else {
            return;
        };
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        if !matches!(replica.log.phase(), LogPhase::Ready | LogPhase::Cutting) {
            return;
        }
        let on_record = partition.leader_epoch;
        let promised = match holds(Rule::RecordedPromise) {
            true => replica.log.promised().max(on_record),
            false => replica.log.promised(),
        };
        if epoch < promised && holds(Rule::KeptPromise) {
            return self.say(id, from, PeerBody::Stale { promised }, effects);
        }
        let is_other = matches!(partition.office, Office::Held { log_id, .. }
            if partition.leader_epoch == epoch && log_id != from);
        let leads = replica.leading().is_some_and(|own| own.epoch == epoch);
        if is_other || leads {
            self.counters.peer_messages_refused += 1;
            return;
        }
        let message = match check() {
            Ok(message) => message,
            Err(_) => {
                self.counters.peer_messages_refused += 1;
                return;
            }
        };
        let is_new = replica.following().is_none_or(|own| own.epoch < epoch);
        if is_new || replica.promising().is_some() || !replica.log.has_begun() {
            self.leave_office(id, now, effects);
            self.follow_epoch(id, epoch, effects);
        }
        let replica = self.replicas.get_mut(&id);
        if !replica.is_none_or(|replica| replica.receive(message)) {
            self.counters.appends_dropped += 1;
        }
    }

    /// Says something to another replica of the partition, if the metadata knows where it is.
    pub(super) fn say(
        &mut self,
        id: PartitionId,
        to: LogId,
        body: PeerBody,
        effects: &mut Effects,
    ) {
        let known = self.image.partition(id).and_then(|it| it.replica_of(to));
        let (Some(known), Some(replica)) = (known, self.replicas.get(&id)) else {
            return;
        };
        effects.push(Effect::Send {
            broker: known.broker,
            core: known.core,
            message: PeerMessage {
                partition: id,
                from: replica.log.log_id(),
                to,
                body,
            },
        });
    }

    /// Takes a replica as far as it can go now.
    pub(super) fn advance_replica(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        self.touched.insert(id);
        self.settle_role(id, now, effects);
        match self.replicas.get(&id).map(|replica| replica.role()) {
            None => return self.say_forgotten(id, now, effects),
            Some(Role::Alone) => return,
            Some(Role::Leading(_)) => self.advance_leader(id, now, effects),
            Some(Role::Following(_)) => self.advance_follower(id, now, effects),
        }
        self.settle_waiting_appends(id);
        self.say_begun(id, now, effects);
        self.ask_for_batch(id, now, effects);
        self.report(id, now, effects);
        self.arm(id, now);
    }

    fn advance_leader(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        replica.end_hand_over(now.monotonic);
        let was_true = replica.check_watermark().is_ok();
        let awaits_min_insync = replica.has_committed_waiting();
        if replica.count(now.monotonic) {
            self.on_watermark(id, now, effects);
            if !was_true {
                self.on_open(id, now, effects);
            }
        }
        if awaits_min_insync {
            self.settle_min_insync(id, now, effects);
        }
        self.settle_deletions(id, now, effects);
        self.send_to_followers(id, now, effects);
    }

    fn send_to_followers(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let mut at = 0;
        loop {
            let leading = self.replicas.get(&id).and_then(|replica| replica.leading());
            let Some(to) = leading.and_then(|own| own.followers.get(at)) else {
                return;
            };
            let to = to.log_id;
            at += 1;
            while self.send_next(id, to, now, effects) {}
        }
    }

    /// Sends a follower the next thing that it wants. Whether there may be more.
    fn send_next(&mut self, id: PartitionId, to: LogId, now: Now, effects: &mut Effects) -> bool {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return false;
        };
        let mut settings = self.settings.replication;
        if now.monotonic.ms_since(self.published_at) < LIVE_MS {
            // One append at a time: what a follower lacks must not stand in the way of what is published now.
            settings.catch_up_window_bytes =
                settings.append_bytes.min(settings.catch_up_window_bytes);
        }
        match replica.next_outgoing(to, now.monotonic, &settings) {
            Outgoing::Nothing => false,
            Outgoing::Say(body) => {
                self.say(id, to, body, effects);
                true
            }
            Outgoing::Read(from) => self.read_for_follower(id, to, from, now, effects),
        }
    }

    /// Batches that are no longer in memory are read as a fetch reads them, a few at a time for all followers
    /// of the core. Whether there may be more to send at once.
    fn read_for_follower(
        &mut self,
        id: PartitionId,
        to: LogId,
        from: Offset,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        let bytes = self.settings.replication.append_bytes;
        let is_over = self.stopping || self.catch_up_reads >= CATCH_UP_READS_AT_ONCE_MAX;
        if is_over {
            self.catch_ups_waiting.insert((id, to));
            self.rest(id, to, true);
            // It may be time for a heartbeat all the same.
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
            Started::Ready(pieces) => {
                self.budget.release(bytes);
                self.pass_on(id, to, pieces, now, effects)
            }
            Started::Pending(read) => {
                if let Some(follower) = replica.leading_mut().and_then(|own| own.follower_mut(to)) {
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

    fn pass_on(
        &mut self,
        id: PartitionId,
        to: LogId,
        pieces: Pieces,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return false;
        };
        match replica.pass_on(to, pieces, now.monotonic) {
            Outgoing::Say(body) => {
                self.say(id, to, body, effects);
                true
            }
            _ => false,
        }
    }

    /// A read for a follower is done.
    pub(super) fn on_catch_up_read(
        &mut self,
        id: PartitionId,
        read: CatchUpRead,
        result: Result<Pieces, LogFault>,
        now: Now,
        effects: &mut Effects,
    ) {
        self.budget.release(read.bytes);
        self.catch_up_reads -= 1;
        let replica = self.replicas.get_mut(&id);
        let leading = replica.and_then(|replica| replica.leading_mut());
        let leading = leading.filter(|own| own.epoch == read.epoch);
        if let Some(follower) = leading.and_then(|own| own.follower_mut(read.to)) {
            follower.is_reading = false;
            match result {
                Ok(pieces) => {
                    self.pass_on(id, read.to, pieces, now, effects);
                }
                // Another try comes with the next heartbeat.
                Err(_) => follower.rest(true),
            }
        }
        self.stirred.insert(id);
        self.wake_catch_ups();
    }

    /// There is room for another read: followers that waited for that have their turn.
    pub(super) fn wake_catch_ups(&mut self) {
        for (id, to) in core::mem::take(&mut self.catch_ups_waiting) {
            self.rest(id, to, false);
            self.stirred.insert(id);
        }
    }

    fn rest(&mut self, id: PartitionId, to: LogId, is_resting: bool) {
        let replica = self.replicas.get_mut(&id);
        let leading = replica.and_then(|replica| replica.leading_mut());
        if let Some(follower) = leading.and_then(|own| own.follower_mut(to)) {
            follower.rest(is_resting);
        }
    }

    fn follow_epoch(&mut self, id: PartitionId, epoch: LeaderEpoch, effects: &mut Effects) {
        if let Some(replica) = self.replicas.get_mut(&id) {
            let mut disk = queue(&mut self.operations, effects);
            replica.follow_epoch(epoch, &mut disk);
        }
    }

    fn advance_follower(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let Some(record) = self.epochs_on_record(id) else {
            return;
        };
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let before = replica.watermark();
        let mut disk = queue(&mut self.operations, effects);
        let followed = replica.follow(&record, now, &mut disk);
        let is_news = replica.watermark() > before;
        let acknowledgement = replica.next_acknowledgement(&record);
        self.counters.peer_messages_refused += followed.refused;
        // One pass can truncate batches that it has just appended, which are not counted yet.
        let uncounted = followed.cut_bytes.saturating_sub(self.remembered.bytes);
        self.remembered.bytes -= followed.cut_bytes - uncounted;
        if followed.tail_bytes > 0 || followed.cut_bytes > 0 {
            self.remember_tail(id, followed.tail_bytes - uncounted);
        }
        for (to, body) in followed.answers {
            self.say(id, to, body, effects);
        }
        if let Some((to, told)) = acknowledgement {
            self.say(id, to, PeerBody::Acknowledge(told), effects);
        }
        if !holds(Rule::OwnBatch) {
            self.on_watermark(id, now, effects);
        } else if is_news {
            // Readers of this zone may wait here.
            self.wake_fetches(id, now, effects);
        }
    }

    /// Appends that wait are taken from the core's budget. Without room their batches go, and come again.
    fn settle_waiting_appends(&mut self, id: PartitionId) {
        let Some(replica) = self.replicas.get(&id) else {
            return;
        };
        let (wanted, reserved) = (replica.waiting_bytes(), replica.reserved_bytes);
        let mut has_room = true;
        if wanted > reserved {
            has_room = self.reserve(wanted - reserved).is_ok();
        } else {
            self.budget.release(reserved - wanted);
        }
        if let Some(replica) = self.replicas.get_mut(&id) {
            replica.reserved_bytes = wanted;
            if !has_room {
                replica.drop_waiting_batches();
                replica.reserved_bytes = 0;
                self.budget.release(reserved);
                self.counters.appends_dropped += 1;
            }
        }
    }

    /// Tells the control plane what it has to hear, as often as it takes.
    fn report(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let settings = &self.settings.replication;
        let (Some(partition), Some(replica)) =
            (self.image.partition(id), self.replicas.get_mut(&id))
        else {
            return;
        };
        let mut standing = replica.standing_reports(partition, now.monotonic, settings);
        // Where the disk is full nothing is published: a leader elsewhere has room.
        if self.level == DiskLevel::Full
            && let Some(leading) = replica.leading().filter(|own| own.has_other_voters())
        {
            let stuck = ReplicaReport::Stuck {
                epoch: leading.epoch,
            };
            if !standing.contains(&stuck) {
                standing.push(stuck);
            }
        }
        let have_begun = partition.replicas.iter().any(|other| other.begun);
        let mut disk = queue(&mut self.operations, effects);
        let promised = replica.next_promise(self.settings.process, have_begun, &mut disk);
        standing.extend(promised.map(ReplicaReport::Promised));
        let log_id = replica.log.log_id();
        for report in replica.take_due(standing, now.monotonic, settings.report_again_ms) {
            effects.push(Effect::TellControl(id, log_id, report));
        }
    }

    /// Sees to it that the replica is looked after when something is to be said again.
    fn arm(&mut self, id: PartitionId, now: Now) {
        let settings = self.settings.replication;
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let Some(due) = replica.due_at(&settings) else {
            return;
        };
        // What is due and could not be done has to wait for something.
        let due = match due > now.monotonic {
            true => due,
            false => now.monotonic.plus_ms(settings.heartbeat_ms),
        };
        let due = due.next_multiple_of_ms(WAKES_APART_MS);
        if replica.wake_at.is_some_and(|armed| armed <= due) {
            return;
        }
        if let Some(armed) = replica.wake_at.replace(due) {
            self.wakes.remove(&(armed, id));
        }
        self.wakes.insert((due, id));
    }

    /// Looks after the replicas whose time has come.
    pub(super) fn wake_replicas(&mut self, now: Now) {
        while let Some(&(due, id)) = self.wakes.first() {
            if due > now.monotonic {
                return;
            }
            self.wakes.pop_first();
            if let Some(replica) = self.replicas.get_mut(&id) {
                replica.wake_at = None;
            }
            self.stirred.insert(id);
        }
    }
}
