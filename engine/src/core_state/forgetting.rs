//! Logs that have forgotten, or that nobody wants any more, and what takes their place.
//!
//! A log whose disk lost what it had promised or acknowledged is another replica from then on: it is thrown
//! away, durably and first, and said to have forgotten until the metadata has struck it. A new log of the same
//! broker begins once the old one's folder is gone. The only copy of a partition is never thrown away.

use super::CoreState;
use crate::effect::{Effect, Effects};
use crate::identity::{LogId, Offset, PartitionId, ProcessId};
use crate::log::{LogFault, LogPhase};
use crate::metadata::MetadataRecord;
use crate::rejection::Rejection;
use crate::replica::{Replica, queue};
use crate::replication::ReplicaReport;
use crate::time::Now;

impl CoreState {
    /// The metadata has a replica more or less, or has struck one.
    pub(super) fn follow_replicas(
        &mut self,
        partitions: &[PartitionId],
        now: Now,
        effects: &mut Effects,
    ) {
        for id in partitions {
            let present = self.replicas.get(id).map(|replica| replica.log.log_id());
            if present.is_some_and(|log_id| !self.is_on_record(*id, log_id)) {
                self.throw_away(*id, Rejection::NotLeader, now, effects);
            }
            self.open_successor(*id, now, effects);
        }
        self.reopen_roles(partitions);
    }

    fn is_on_record(&self, id: PartitionId, log_id: LogId) -> bool {
        let known = self
            .image
            .partition(id)
            .and_then(|it| it.replica_of(log_id));
        known.is_some_and(|replica| !replica.struck)
    }

    /// Opens the replica that the metadata has here, if there is none and nothing of a former one is left.
    fn open_successor(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let wanted = self.image.replica(id, self.settings.broker);
        let wanted = wanted.filter(|replica| replica.core == self.settings.core);
        let Some(log_id) = wanted.map(|replica| replica.log_id) else {
            return;
        };
        let is_busy = self.replicas.contains_key(&id)
            || self.removing.contains_key(&id)
            || self.to_open.contains(&id)
            || self.forgotten.get(&id) == Some(&log_id);
        if !is_busy && !self.stopping {
            self.to_open.push_back(id);
            self.open_next(now, effects);
        }
    }

    /// Recovery found a log damaged. Whether it is thrown away.
    pub(super) fn forget_damaged(
        &mut self,
        id: PartitionId,
        fault: &LogFault,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        let forgets = self.replicas.contains_key(&id) && self.is_replaceable(id, fault);
        if forgets {
            self.forget_log(id, now, effects);
        }
        forgets
    }

    /// Whether the log here is not the one that has begun under its id: a disk was changed in between, and two were made.
    /// The only copy is what it is.
    pub(super) fn is_another_log(&self, id: PartitionId) -> bool {
        let replica = self.replicas.get(&id);
        let replica = replica.filter(|one| one.log.phase() != LogPhase::Recovering);
        let Some(log) = replica.filter(|one| !one.is_alone()).map(|one| &one.log) else {
            return false;
        };
        let partition = self.image.partition(id);
        let own = partition.and_then(|known| known.replica_of(log.log_id()));
        own.is_some_and(|own| {
            let is_known = own.begun && ![own.maker, log.maker()].contains(&ProcessId::ZERO);
            is_known && own.maker != log.maker()
        })
    }

    /// Throws a log away that is not, or not any more, what the metadata takes it for.
    pub(super) fn forget_log(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        if let Some(replica) = self.replicas.get(&id) {
            self.forgotten.insert(id, replica.log.log_id());
            self.counters.logs_forgotten += 1;
            self.throw_away(id, Rejection::NotLeader, now, effects);
        }
    }

    /// A log that has not begun finds something in its folder: it is left of one that the metadata removed while this
    /// broker was down, or of the first steps of its own. It has said nothing to anybody, so nothing is lost, and it
    /// begins again under the same id. Whether it was so.
    pub(super) fn clear_folder(
        &mut self,
        id: PartitionId,
        fault: &LogFault,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        let has_begun = self.replicas.get(&id).is_none_or(Replica::begun);
        if has_begun || !self.is_replaceable(id, fault) {
            return false;
        }
        self.throw_away(id, Rejection::NotLeader, now, effects);
        true
    }

    /// Whether others have what a damaged log had.
    fn is_replaceable(&self, id: PartitionId, fault: &LogFault) -> bool {
        let is_only_voter = self
            .image
            .partition(id)
            .is_none_or(|partition| partition.is_alone_on(self.settings.broker));
        // What the disk would not read now it may read after another start.
        !is_only_voter && matches!(fault, LogFault::Corruption(_))
    }

    fn throw_away(
        &mut self,
        id: PartitionId,
        rejection: Rejection,
        now: Now,
        effects: &mut Effects,
    ) {
        if let Some(mut replica) = self.let_go(id, rejection, now, effects) {
            let mut disk = queue(&mut self.operations, effects);
            replica.log.discard(&mut disk);
            self.removing.insert(id, replica);
        }
    }

    /// Takes a replica out of everything that knows it. Whoever waits for it is refused.
    pub(super) fn let_go(
        &mut self,
        id: PartitionId,
        rejection: Rejection,
        now: Now,
        effects: &mut Effects,
    ) -> Option<Replica> {
        self.refuse_waiting(id, rejection, now, effects);
        self.dismiss_coordinator(id, effects);
        let mut replica = self.replicas.remove(&id)?;
        self.producer_budget.release(id);
        self.recovering.remove(&id);
        let bytes = replica.forget_tail(Offset(u64::MAX));
        self.forget_tail_of(id, bytes);
        self.budget.release(replica.reserved_bytes);
        self.preallocation.remove(id);
        if let Some(armed) = replica.wake_at {
            self.wakes.remove(&(armed, id));
        }
        let waiting = replica.fetches.iter().copied().collect();
        self.abandon_reads(id, waiting, now, effects);
        Some(replica)
    }

    /// The folder of a former log is gone.
    pub(super) fn on_removed(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        self.removing.remove(&id);
        self.say_forgotten(id, now, effects);
        self.open_successor(id, now, effects);
    }

    /// Says that a log here has forgotten, until the metadata has struck it.
    pub(super) fn say_forgotten(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let Some(log_id) = self.forgotten.get(&id).copied() else {
            return;
        };
        if !self.is_on_record(id, log_id) {
            self.forgotten.remove(&id);
            return;
        }
        // Not before nothing of it can come back.
        if !self.removing.contains_key(&id) {
            let report = ReplicaReport::Forgot { log_id };
            effects.push(Effect::TellControl(id, log_id, report));
            let again_ms = self.settings.replication.report_again_ms;
            self.wakes.insert((now.monotonic.plus_ms(again_ms), id));
        }
    }

    /// Asks the metadata to note that a log has begun, until it does.
    pub(super) fn say_begun(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let again_ms = self.settings.replication.report_again_ms;
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let is_due = replica
            .begun_said_at
            .is_none_or(|said| now.monotonic >= said.plus_ms(again_ms));
        if replica.begun() || !replica.log.has_begun() || !is_due {
            return;
        }
        replica.begun_said_at = Some(now.monotonic);
        effects.push(Effect::Propose(MetadataRecord::LogBegun {
            partition: id,
            log_id: replica.log.log_id(),
            maker: replica.log.maker(),
        }));
    }
}
