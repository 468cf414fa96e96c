//! Checks replication invariants that clients cannot observe, after every core step and on every
//! outgoing message.
//!
//! Invariants:
//! 1. A committed batch is byte-identical on all replicas, including its epoch, and never changes.
//!    In a compacted partition, it may only lose records, and empty batches of an epoch may be merged.
//! 2. At most one broker incarnation leads each epoch.
//! 3. A new leader has every batch committed in earlier epochs.
//! 4. A replica's high watermark lies within its log and never decreases while the log is open.
//! 5. A log that has reported a promise never leads or acknowledges in an older epoch.
//! 6. A follower that acknowledges an epoch entry has the complete epoch history of that epoch's
//!    leader, except for epochs without records that precede the first entry of an earlier leader.
//! 7. A replica responds to an election only when its promise is durable and it has no writes in
//!    flight.
//! 8. The response to a link's heartbeat renews a lease only for a follower that is unfenced, works and has the leader's whole log.
//! 9. No leader of a later epoch has records whose deletion was acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::{
    BrokerId, CoreIndex, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId,
};
use corelog_engine::log::{EpochStart, LogPhase};
use corelog_engine::partition::Replica;
use corelog_engine::partition::protocol::{LinkMessage, PeerBody, PeerMessage, ReplicaReport};

use super::log_inspection::{self, StoredBatch};
use super::requests::PendingRequest;
use super::transactions::{COMPACTED_COPIES, is_compacted_copy};
use super::world::World;
use crate::violation::{CheckResult, ensure};

/// The first part of invariant 8.
pub const LINK_LEASE: &str = "a link renews no lease for a fenced or failed follower";
/// The second part of invariant 8.
pub const QUIESCED_LOG: &str = "a quiesced follower has the leader's whole log";
/// Invariant 9.
pub const DELETED_RECORDS: &str = "deleted records do not reappear after an election";

/// A committed batch.
#[derive(Clone, Debug)]
pub struct CommittedBatch {
    /// The batch.
    pub batch: StoredBatch,
    /// The lowest epoch in which the batch was seen committed. Leaders of all later epochs must
    /// have it.
    pub commit_epoch: LeaderEpoch,
}

/// The last observed state of a replica.
#[derive(Clone, Debug)]
struct ObservedReplica {
    incarnation: u64,
    log_id: LogId,
    high_watermark: u64,
    /// Committed batches below this offset have been verified.
    verified_end: u64,
}

/// The commits, leaders and promises observed during a run.
#[derive(Debug, Default)]
pub struct InvariantChecker {
    committed: BTreeMap<PartitionId, BTreeMap<u64, CommittedBatch>>,
    observed: BTreeMap<(BrokerId, PartitionId), ObservedReplica>,
    /// The leader of each epoch and the time at which it was first observed.
    leaders: BTreeMap<(PartitionId, LeaderEpoch), (BrokerId, IncarnationId, u64)>,
    promises: BTreeMap<LogId, LeaderEpoch>,
    /// The highest offset of the DeleteRecords requests that each epoch has acknowledged.
    deletions: BTreeMap<(PartitionId, LeaderEpoch), u64>,
    /// The epochs with which a leader's history began at offset zero.
    first_epochs: BTreeSet<(PartitionId, LeaderEpoch)>,
    newly_committed: Vec<(PartitionId, StoredBatch)>,
    compacted: BTreeSet<PartitionId>,
    /// The batches that leaders have sent, by partition, base offset and epoch. A replica can commit and
    /// compact a batch that its corrupted files do not show. Only runs with keyed messages record them.
    appended: BTreeMap<(PartitionId, u64, i32), StoredBatch>,
}

const INVARIANT_COMMITTED_PREFIX: &str = "committed batches are identical on all replicas";
const INVARIANT_PROMISE: &str = "a log never acts below its promised epoch";
const INVARIANT_LEADER_COMPLETENESS: &str = "a leader has all batches committed in earlier epochs";

impl InvariantChecker {
    /// Returns the end offset of the last batch that any replica has committed.
    pub fn committed_end(&self, partition: PartitionId) -> u64 {
        let last = self.committed.get(&partition);
        last.and_then(|batches| batches.last_key_value())
            .map_or(0, |(_, committed)| committed.batch.end)
    }

    /// Returns the committed batches whose base offset is at least `from`.
    pub fn committed_from(
        &self,
        partition: PartitionId,
        from: u64,
    ) -> impl Iterator<Item = &CommittedBatch> {
        let batches = self.committed.get(&partition).into_iter();
        batches
            .flat_map(move |batches| batches.range(from..))
            .map(|(_, committed)| committed)
    }

    /// Returns the committed batch that contains `offset`, if it is known.
    pub fn batch_at(&self, partition: PartitionId, offset: u64) -> Option<&StoredBatch> {
        let (_, last) = self
            .committed
            .get(&partition)?
            .range(..=offset)
            .next_back()?;
        Some(&last.batch).filter(|batch| offset < batch.end)
    }

    /// Rounds an offset up to a batch boundary. DeleteRecords can leave a log start inside a batch.
    pub fn batch_boundary(&self, partition: PartitionId, offset: u64) -> u64 {
        let batch = self.batch_at(partition, offset);
        batch
            .filter(|batch| batch.base < offset)
            .map_or(offset, |batch| batch.end)
    }

    /// Returns the batches that were first seen committed since the last call.
    pub fn take_newly_committed(&mut self) -> Vec<(PartitionId, StoredBatch)> {
        std::mem::take(&mut self.newly_committed)
    }

    /// Returns the broker observed as the leader of an epoch.
    pub fn leader_of(&self, partition: PartitionId, epoch: LeaderEpoch) -> Option<BrokerId> {
        let leader = self.leaders.get(&(partition, epoch));
        leader.map(|(broker, ..)| *broker)
    }

    /// Permits the replicas of a partition to have compacted copies of committed batches.
    pub fn permit_compaction(&mut self, partition: PartitionId) {
        self.compacted.insert(partition);
    }

    /// Whether `copy` is the committed batch at its offset, or a permitted result of compaction.
    fn is_committed_copy(&self, partition: PartitionId, copy: &StoredBatch) -> bool {
        let originals = self
            .committed_from(partition, copy.base)
            .map(|committed| &committed.batch);
        let originals: Vec<_> = originals
            .take_while(|batch| batch.base < copy.end)
            .collect();
        originals == [copy]
            || (self.compacted.contains(&partition) && is_compacted_copy(copy, &originals))
    }

    /// Records a batch that a broker considers committed.
    ///
    /// # Errors
    /// If it differs from or overlaps another committed batch.
    pub fn record_committed(
        &mut self,
        partition: PartitionId,
        batch: &StoredBatch,
        commit_epoch: LeaderEpoch,
        broker: BrokerId,
    ) -> CheckResult {
        let known = self.batch_at(partition, batch.base);
        if self.compacted.contains(&partition) && known.is_some_and(|known| known != batch) {
            return ensure(
                self.is_committed_copy(partition, batch),
                COMPACTED_COPIES,
                || format!("{partition} on broker {broker}: {batch:?} for {known:?}"),
            );
        }
        let batches = self.committed.entry(partition).or_default();
        if let Some(existing) = batches.get_mut(&batch.base) {
            existing.commit_epoch = existing.commit_epoch.min(commit_epoch);
            return ensure(existing.batch == *batch, INVARIANT_COMMITTED_PREFIX, || {
                let StoredBatch {
                    base, end, epoch, ..
                } = batch;
                let existing_end = existing.batch.end;
                let before = existing.batch.epoch;
                format!(
                    "{partition} at offset {base}: broker {broker} has a batch with epoch \
                     {epoch} and end {end}, but the committed batch has epoch {before} and end \
                     {existing_end}"
                )
            });
        }
        let before = batches.range(..batch.base).next_back();
        let after = batches.range(batch.base..).next();
        let no_overlap = before.is_none_or(|(_, before)| before.batch.end <= batch.base)
            && after.is_none_or(|(base, _)| batch.end <= *base);
        ensure(no_overlap, INVARIANT_COMMITTED_PREFIX, || {
            let StoredBatch { base, end, .. } = batch;
            format!(
                "{partition}: batch {base}..{end} on broker {broker} overlaps a committed batch"
            )
        })?;
        self.newly_committed.push((partition, batch.clone()));
        let batch = batch.clone();
        batches.insert(
            batch.base,
            CommittedBatch {
                batch,
                commit_epoch,
            },
        );
        Ok(())
    }

    /// Permits the loss of committed batches from offset `accept_loss_from` onward.
    pub fn accept_loss(&mut self, partition: PartitionId, accept_loss_from: u64) {
        if let Some(batches) = self.committed.get_mut(&partition) {
            batches.split_off(&accept_loss_from);
        }
        self.observed.retain(|(_, id), _| *id != partition);
        self.deletions.retain(|(id, _), _| *id != partition);
    }

    /// Records that the leader of `epoch` has acknowledged the deletion of the records below `offset`.
    pub fn record_deletion(&mut self, partition: PartitionId, epoch: LeaderEpoch, offset: u64) {
        let highest = self.deletions.entry((partition, epoch)).or_default();
        *highest = offset.max(*highest);
    }

    /// Checks invariant 9.
    fn check_deletions(&self, replica: &Replica) -> CheckResult {
        if replica.check_leader().is_err() || replica.log().phase() != LogPhase::Ready {
            return Ok(());
        }
        let partition = replica.partition();
        let epoch = replica.epoch();
        let start = replica.log().start();
        let mut earlier = self
            .deletions
            .range((partition, LeaderEpoch::ZERO)..(partition, epoch));
        let undone = earlier.find(|(_, offset)| **offset > start.get());
        ensure(undone.is_none(), DELETED_RECORDS, || {
            format!("{partition} starts at {start} in epoch {epoch}, after {undone:?}")
        })
    }

    /// Returns the last observed high watermark of a broker's replica, or zero.
    pub fn high_watermark(&self, id: BrokerId, partition: PartitionId) -> u64 {
        let observed = self.observed.get(&(id, partition));
        observed.map_or(0, |observed| observed.high_watermark)
    }
}

impl World {
    /// Records the batches that a core has newly committed in the form in which their leader sent them.
    fn record_originals(&mut self, id: BrokerId, core: usize) -> CheckResult {
        let cores = self.brokers[id.0 as usize - 1].running_cores();
        for replica in cores[core].state.replicas() {
            let partition = replica.partition();
            let log = replica.log();
            let end = replica.high_watermark().get();
            while let base = self.invariants.committed_end(partition)
                && base < end
                && let Some(epoch) = log.epoch_of(Offset(base))
                && let key = (partition, base, epoch.0.cast_signed())
                && let Some(batch) = self.invariants.appended.remove(&key)
            {
                self.invariants
                    .record_committed(partition, &batch, log.promised(), id)?;
                self.ledger
                    .check_read(partition, base, end, &[batch.bytes])?;
            }
        }
        Ok(())
    }

    /// Checks invariants 1, 4 and 9 for the replicas of a core.
    pub(super) fn check_core(&mut self, id: BrokerId, core: usize) -> CheckResult {
        if !self.invariants.appended.is_empty() {
            self.record_originals(id, core)?;
        }
        self.check_record_ages(id, core)?;
        let broker = &self.brokers[id.0 as usize - 1];
        let Some(incarnation) = &broker.incarnation else {
            return Ok(());
        };
        let disk = &broker.disks[core];
        for replica in incarnation.cores[core].state.replicas() {
            let partition = replica.partition();
            let log_id = replica.log().log_id();
            // The old core keeps a moved replica until it has applied the record, even if the replica has moved back since.
            let moves = [incarnation.cores[core].state.image(), &self.consensus.image]
                .map(|image| image.broker(id).and_then(|broker| broker.last_core_move));
            if replica.log().phase() == LogPhase::Stopped && moves[0] != moves[1] {
                continue;
            }
            // Reopening a log after a failure resets its volatile state, as a restart does.
            if replica.log().phase() == LogPhase::Recovering || !self.ledger.is_intact(partition) {
                self.invariants.observed.remove(&(id, partition));
                continue;
            }
            self.invariants.check_deletions(replica)?;
            let high_watermark = replica.high_watermark().get();
            let start = self
                .invariants
                .batch_boundary(partition, replica.log().start().get());
            // The high watermark is at least the leader's log start offset, which may be inside a batch.
            let containing = self.invariants.batch_at(partition, high_watermark);
            let end = containing.map_or(high_watermark, |batch| batch.base);
            let initial = ObservedReplica {
                incarnation: incarnation.number,
                log_id,
                high_watermark: 0,
                verified_end: 0,
            };
            let observed = self
                .invariants
                .observed
                .entry((id, partition))
                .or_insert(initial.clone());
            if observed.log_id != log_id {
                *observed = initial;
            } else if observed.incarnation != incarnation.number {
                observed.incarnation = incarnation.number;
                observed.high_watermark = 0;
            }
            // Batches that were unreadable at commit time are verified as soon as they are
            // readable.
            if high_watermark == observed.high_watermark && observed.verified_end >= high_watermark
            {
                continue;
            }
            ensure(
                high_watermark >= observed.high_watermark,
                "a replica's high watermark never decreases",
                || {
                    format!(
                        "{partition} on broker {id}: {high_watermark} after {}",
                        observed.high_watermark
                    )
                },
            )?;
            observed.high_watermark = high_watermark;
            let from = observed.verified_end.max(start);
            if end <= from {
                continue;
            }
            // Skip corrupted files: the replica detects corruption only when it reads them.
            let is_corrupted = disk.corrupted.contains(&partition);
            let batches = if is_corrupted {
                log_inspection::in_memory(replica, from, end)
            } else if self.ledger.is_compacted(partition) {
                log_inspection::read_compacted_range(replica, disk, from, end)
            } else {
                log_inspection::read_range(replica, disk, from, end)
            };
            let Some(batches) = batches else {
                // A leader's disk may lag behind its followers while the batches are no longer
                // cached.
                let may_be_unreadable =
                    is_corrupted || replica.log().durable_end().get() < high_watermark;
                // The leader's log start offset can be inside a batch that no replica has shown as committed yet.
                let is_inside_batch = || {
                    let stored = log_inspection::on_disk(disk, partition, from);
                    stored
                        .iter()
                        .any(|batch| batch.base < end && end < batch.end)
                };
                ensure(
                    may_be_unreadable || is_inside_batch(),
                    "a replica has all batches below its high watermark",
                    || format!("{partition} on broker {id}: {from} to {high_watermark}"),
                )?;
                continue;
            };
            observed.verified_end = end;
            let epoch = replica.log().promised();
            for batch in &batches {
                self.invariants
                    .record_committed(partition, batch, epoch, id)?;
                // A placeholder that a follower has copied can extend beyond its high watermark.
                let bytes = std::slice::from_ref(&batch.bytes);
                self.ledger.check_read(
                    partition,
                    batch.base,
                    high_watermark.max(batch.end),
                    bytes,
                )?;
            }
        }
        Ok(())
    }

    /// Checks a message from one replica to another.
    pub(super) fn check_message(&mut self, id: BrokerId, message: &PeerMessage) -> CheckResult {
        let partition = message.partition;
        match &message.body {
            PeerBody::Append(append) => {
                if self.plan.has_keyed_messages() && !self.ledger.is_internal(partition) {
                    for batch in append
                        .batches
                        .iter()
                        .flat_map(log_inspection::parse_batches)
                    {
                        let key = (partition, batch.base, batch.epoch);
                        self.invariants.appended.entry(key).or_insert(batch);
                    }
                }
                if let Some(first) = append.history.first()
                    && (append.preceding.offset, first.first_offset) == (Offset::ZERO, Offset::ZERO)
                {
                    self.invariants
                        .first_epochs
                        .insert((partition, first.epoch));
                }
                self.check_promise(message.from, append.epoch, false)?;
                self.check_leader(id, partition, append.epoch)
            }
            PeerBody::Reset(restart) => self.check_promise(message.from, restart.epoch, false),
            PeerBody::Acknowledge(acknowledge) => {
                if acknowledge.history_epoch == Some(acknowledge.epoch) {
                    self.check_history((id, message.from), partition, acknowledge.epoch)?;
                }
                self.check_promise(message.from, acknowledge.epoch, true)
            }
            PeerBody::Diverge(diverge) => self.check_promise(message.from, diverge.epoch, true),
            PeerBody::RepairRequest { .. }
            | PeerBody::CopyRequest { .. }
            | PeerBody::Link(_)
            | PeerBody::Compaction(_) => Ok(()),
            PeerBody::Quiesce(request) => self.check_leader(id, partition, request.epoch),
            PeerBody::Quiesced(response) => self.check_promise(message.from, response.epoch, true),
            PeerBody::RepairResponse { batch } | PeerBody::CopyResponse { batches: batch, .. } => {
                let epoch = self.consensus.image.partition(partition);
                let epoch = epoch.map_or(LeaderEpoch::ZERO, |metadata| metadata.leader_epoch);
                let mut repair_batches = log_inspection::parse_batches(batch).into_iter();
                repair_batches.try_for_each(|batch| {
                    self.invariants
                        .record_committed(partition, &batch, epoch, id)
                })
            }
            PeerBody::StaleEpoch { promised } => self.check_promise(message.from, *promised, true),
        }
    }

    /// Checks invariant 8 for a message to the given core.
    pub(super) fn check_link_message(
        &mut self,
        message: &LinkMessage,
        broker: BrokerId,
        core: CoreIndex,
    ) -> CheckResult {
        let recipient = self
            .broker(broker)
            .running_cores()
            .get(usize::from(core.get()));
        let mut has_renewed = false;
        for leader in recipient.into_iter().flat_map(|core| core.state.replicas()) {
            let partition = leader.partition();
            let epoch = leader.epoch();
            let end = leader.log().end();
            let renewed = leader.quiesced_followers().filter(|(_, peer)| {
                message.responds_to.is_some()
                    && (peer.address, peer.generation) == (message.from, message.generation)
            });
            for (log_id, _) in renewed {
                let follower = self
                    .broker(message.from.broker)
                    .replica_with_log(partition, log_id);
                let follower = follower.filter(|follower| {
                    follower.election_epoch().is_none()
                        && follower.log().promised() == epoch
                        && matches!(follower.log().phase(), LogPhase::Ready | LogPhase::Stopping)
                });
                let details =
                    || format!("{partition} in epoch {epoch}, which ends at {end}: {message:?}");
                ensure(follower.is_some(), LINK_LEASE, details)?;
                ensure(
                    follower.is_some_and(|follower| follower.log().durable_end() >= end),
                    QUIESCED_LOG,
                    details,
                )?;
                has_renewed = true;
            }
        }
        self.trace.cover_if(has_renewed, "lease renewed by a link");
        Ok(())
    }

    /// Checks invariant 7 for a replica's report to the controller.
    pub(super) fn check_report(
        &self,
        id: BrokerId,
        partition: PartitionId,
        log_id: LogId,
        report: &ReplicaReport,
    ) -> CheckResult {
        let (ReplicaReport::Promised(promised), Some(replica)) =
            (report, self.broker(id).replica_with_log(partition, log_id))
        else {
            return Ok(());
        };
        let durable_promise = replica.log().durable_promise();
        ensure(
            durable_promise >= promised.epoch,
            "a promise is durable before the election response",
            || {
                format!(
                    "{partition} on broker {id}: durable promise {durable_promise}, reported promise {}",
                    promised.epoch
                )
            },
        )?;
        let durable = replica.log().durable_end();
        let end = replica.log().end();
        ensure(
            durable == end,
            "in-flight writes complete before the election response",
            || format!("{partition} on broker {id}: durable up to {durable} of {end}"),
        )
    }

    /// Checks that a replica with the entry for `epoch` has the same epoch history as its leader.
    /// The oldest entries are ignored because each log prunes them independently.
    ///
    /// A follower also keeps the entries that precede its leader's first one. If that one is at offset zero, they
    /// differ between replicas but have no effect. Their epochs have no records, and an election uses only the newest
    /// entry. If that is one of them, the log is empty, as it was when that epoch's leader was elected.
    fn check_history(
        &self,
        (id, log_id): (BrokerId, LogId),
        partition: PartitionId,
        epoch: LeaderEpoch,
    ) -> CheckResult {
        let leader = self.invariants.leader_of(partition, epoch);
        let leader = leader.and_then(|leader| self.broker(leader).replica(partition));
        let follower = self.broker(id).replica_with_log(partition, log_id);
        let (Some((_, leader, _)), Some(follower)) = (leader, follower) else {
            return Ok(());
        };
        let oldest = |replica: &Replica| replica.log().history().next().map(|entry| entry.epoch);
        let oldest_common = oldest(leader).max(oldest(follower));
        let epochs = leader.log().history().map(|entry| entry.epoch);
        let first = epochs
            .filter(|epoch| self.invariants.first_epochs.contains(&(partition, *epoch)))
            .last();
        let entries = |replica: &Replica| -> Vec<EpochStart> {
            let entries = replica.log().history();
            entries
                .filter(|entry| Some(entry.epoch) > oldest_common)
                .filter(|entry| Some(entry.epoch) >= first || entry.first_offset > Offset::ZERO)
                .collect()
        };
        let expected = entries(leader);
        let actual = entries(follower);
        let epoch_ended = leader.log().epoch() != Some(epoch);
        ensure(
            epoch_ended || actual == expected,
            "a follower with the epoch entry has the leader's epoch history",
            || {
                format!(
                    "{partition} on broker {id}, epoch {epoch}: follower has {actual:?}, leader has {expected:?}"
                )
            },
        )
    }

    /// Checks invariant 5 for a message sent in `epoch`. If `is_promise` is set, the message also
    /// promises that epoch.
    pub(super) fn check_promise(
        &mut self,
        log: LogId,
        epoch: LeaderEpoch,
        is_promise: bool,
    ) -> CheckResult {
        let promised = self.invariants.promises.entry(log).or_insert(epoch);
        ensure(*promised <= epoch, INVARIANT_PROMISE, || {
            format!("log {log} sent a message in epoch {epoch} after promising epoch {promised}")
        })?;
        if is_promise {
            *promised = epoch;
        }
        Ok(())
    }

    /// Records that the broker's current incarnation leads `epoch`, and checks invariants 2 and 3.
    pub(super) fn check_leader(
        &mut self,
        id: BrokerId,
        partition: PartitionId,
        epoch: LeaderEpoch,
    ) -> CheckResult {
        let Some(incarnation_id) = self
            .broker(id)
            .incarnation
            .as_ref()
            .map(|incarnation| incarnation.id)
        else {
            return Ok(());
        };
        if let Some(leader) = self.invariants.leaders.get(&(partition, epoch)) {
            return ensure(
                (leader.0, leader.1) == (id, incarnation_id),
                "at most one incarnation leads an epoch",
                || {
                    format!(
                        "{partition}, epoch {epoch}: broker {id}, incarnation {incarnation_id} \
                         conflicts with {leader:?}"
                    )
                },
            );
        }
        let leader = (id, incarnation_id, self.now_us);
        if self.plan.is_standalone() {
            let mut leaders = self.invariants.leaders.iter();
            let previous = leaders.rfind(|((other, _), _)| *other == partition);
            ensure(
                previous.is_none_or(|((_, old), (_, by, _))| *old < epoch && *by != incarnation_id),
                "each incarnation of a standalone broker appends in one new leader epoch",
                || format!("{partition}: epoch {epoch} after {previous:?}"),
            )?;
        }
        self.invariants.leaders.insert((partition, epoch), leader);
        let is_older = |committed: &CommittedBatch| committed.commit_epoch < epoch;
        if !self.ledger.is_intact(partition) {
            Ok(())
        } else if self.has_corruption(id, partition) {
            self.check_extent(id, partition, is_older)
        } else {
            self.check_completeness(id, partition, is_older)
        }
    }

    /// Whether the request's broker lost leadership so recently that its lease may still be valid.
    pub(super) fn is_recently_deposed(&self, pending: &PendingRequest) -> bool {
        let partition = pending.partition;
        let Some((_, replica, _)) = self.broker(pending.broker).replica(partition) else {
            return false;
        };
        // Allow for clock drift, which is below 50%.
        let lease_us = self.plan.core.replication.leader_lease_ms * 1_500;
        let newer =
            (partition, LeaderEpoch(replica.epoch().0 + 1))..=(partition, LeaderEpoch(u32::MAX));
        let next = self.invariants.leaders.range(newer).next();
        next.is_some_and(|(_, (.., since_us))| self.now_us < since_us + lease_us)
    }

    /// Whether the replica's files were corrupted. The replica detects this only when it reads
    /// them.
    fn has_corruption(&self, id: BrokerId, partition: PartitionId) -> bool {
        let replica = self.broker(id).replica(partition);
        replica.is_some_and(|(_, _, disk)| disk.corrupted.contains(&partition))
    }

    /// Checks that the log covers the offsets and epochs of all committed batches that match
    /// `predicate`. Used for corrupted replicas, whose bytes cannot be compared.
    fn check_extent(
        &self,
        id: BrokerId,
        partition: PartitionId,
        predicate: impl Fn(&CommittedBatch) -> bool,
    ) -> CheckResult {
        let Some((_, replica, _)) = self.broker(id).replica(partition) else {
            return Ok(());
        };
        let log = replica.log();
        let is_covered = |batch: &StoredBatch| {
            let epoch = log.epoch_of(Offset(batch.base));
            let epoch = epoch.and_then(|epoch| i32::try_from(epoch.0).ok());
            batch.end <= log.end().get() && epoch.is_none_or(|epoch| epoch == batch.epoch)
        };
        let mut committed = self.invariants.committed_from(partition, log.start().get());
        let missing = committed.find(|entry| predicate(entry) && !is_covered(&entry.batch));
        ensure(missing.is_none(), INVARIANT_LEADER_COMPLETENESS, || {
            let missing =
                missing.map(|entry| (entry.batch.base, entry.batch.end, entry.batch.epoch));
            format!(
                "{partition} on broker {id} does not cover batch (base, end, epoch) {missing:?}"
            )
        })
    }

    /// Checks that a replica has all committed batches that match `predicate`.
    pub(super) fn check_completeness(
        &self,
        id: BrokerId,
        partition: PartitionId,
        predicate: impl Fn(&CommittedBatch) -> bool,
    ) -> CheckResult {
        let Some((_, replica, disk)) = self.broker(id).replica(partition) else {
            return Ok(());
        };
        let start = self
            .invariants
            .batch_boundary(partition, replica.log().start().get());
        let mut committed = self.invariants.committed_from(partition, start);
        // Batches that are not yet on disk may be in memory.
        let mut actual = if self.ledger.is_compacted(partition) {
            log_inspection::compacted_on_disk(replica, disk, start)
        } else {
            log_inspection::on_disk(disk, partition, start)
        };
        let next = actual.last().map_or(start, |last| last.end);
        actual.extend(
            log_inspection::in_memory(replica, next, replica.log().end().get()).unwrap_or_default(),
        );
        let actual: BTreeMap<u64, StoredBatch> = actual
            .into_iter()
            .map(|entry| (entry.base, entry))
            .collect();
        let is_stored = |batch: &StoredBatch| {
            let copy = actual.range(..=batch.base).next_back();
            copy.is_some_and(|(_, copy)| {
                copy == batch
                    || (batch.end <= copy.end && self.invariants.is_committed_copy(partition, copy))
            })
        };
        let missing = committed.find(|entry| predicate(entry) && !is_stored(&entry.batch));
        ensure(missing.is_none(), INVARIANT_LEADER_COMPLETENESS, || {
            let missing = missing.map(|entry| {
                (
                    entry.batch.base,
                    entry.batch.end,
                    entry.batch.epoch,
                    entry.commit_epoch,
                )
            });
            format!(
                "{partition} on broker {id} lacks batch (base, end, epoch, commit epoch) {missing:?}"
            )
        })
    }
}
