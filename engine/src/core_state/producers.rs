//! Admits publishes, and enforces the limits on producer state that span a core's partitions.

use alloc::vec::Vec;

use corelog_batch::Codec;

use super::inheritance::is_lacking;
use crate::admission::{RequestClass, admit};
use crate::batch_validation::NOT_STORED;
use crate::context::Context;
use crate::disk::DiskLevel;
use crate::drive::DriveState;
use crate::ids::{PartitionId, ProducerId, Sequence};
use crate::invariants::Checker;
use crate::limits::{PRODUCERS_PER_PARTITION_MAX, REJECTED_BATCHES_PER_CORE_MAX};
use crate::metadata::Image;
use crate::mutations::{Rule, holds};
use crate::partition::{Partitions, Replica, Waiter};
use crate::producer::{
    BatchStart, ProducerBudget, ProducerMemory, RecentMessage, RejectedBatches, RepeatedRecord,
    SequenceCheck, has_dead_letters,
};
use crate::rejection::Rejection;
use crate::request::{Publish, RequestId};
use crate::time::{Monotonic, Now};
use crate::transaction::Marker;

/// The core-wide state of the produce path.
#[derive(Debug)]
pub(super) struct ProducerAdmission {
    budget: ProducerBudget,
    /// Rejected batches that later batches of the same producer must not overtake.
    rejected: RejectedBatches<PartitionId>,
}

impl ProducerAdmission {
    pub fn new(memory_bytes: usize, horizon_ms: u64) -> Self {
        Self {
            budget: ProducerBudget::new(memory_bytes, horizon_ms),
            rejected: RejectedBatches::new(REJECTED_BATCHES_PER_CORE_MAX),
        }
    }

    pub fn set_horizon(&mut self, horizon_ms: u64) {
        self.budget.set_horizon(horizon_ms);
    }

    /// Admits and appends a publish, or rejects it. The replica responds once the records are committed.
    pub fn publish(
        &mut self,
        id: RequestId,
        publish: Publish,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        let partition = publish.partition;
        let is_inquiry = publish.batches.is_inquiry();
        let start = publish.batches.start();
        let deadline = publish.deadline;
        let waiter = if publish.ignores_min_insync {
            Waiter::Request(id)
        } else {
            Waiter::InSyncRequest(id)
        };
        let follows_redirect = !self.rejected.is_empty()
            && start.is_some_and(|start| self.rejected.follows_redirect(partition, start, cx.now));
        let result = self.append(publish, waiter, partitions, cx);
        match result {
            Ok(()) => {
                // Another leader has stored the redirected batch.
                if follows_redirect && let Some(start) = start {
                    self.rejected.remove(partition, start.producer.id);
                }
            }
            // The replica has resumed leading between two batches in flight. The producer is about to resend the first.
            Err(Rejection::OutOfOrderSequence(_)) if follows_redirect => {
                cx.acknowledge(id, Err(Rejection::NotLeader));
            }
            // A successor may have stored the batch.
            Err(NOT_STORED) if is_inquiry => {
                let replica = partitions.expect_open(partition);
                replica.reject_once_confirmed(id, NOT_STORED, deadline, cx);
            }
            Err(gap @ Rejection::OutOfOrderSequence(_)) => {
                let replica = partitions.expect_open(partition);
                replica.reject_once_confirmed(id, gap, deadline, cx);
            }
            Err(rejection) => {
                if let Some(start) = start {
                    self.on_rejected(partition, start, rejection, cx.now);
                }
                match rejection {
                    Rejection::TopicReadOnly
                    | Rejection::WrongPartition
                    | Rejection::PartitionerConflict(_) => partitions
                        .expect_open(partition)
                        .reject_once_confirmed(id, rejection, deadline, cx),
                    _ => cx.acknowledge(id, Err(rejection)),
                }
            }
        }
    }

    fn append(
        &mut self,
        publish: Publish,
        waiter: Waiter,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        let replica_count = partitions.iter().len();
        let (replica, repeated) = if publish.batches.is_inquiry() {
            (find_stored(&publish, partitions, cx)?, Vec::new())
        } else {
            let replica = self.admit(&publish, partitions, cx)?;
            let repeated = self.deduplicate(&publish, replica, replica_count, &cx.env.image)?;
            (replica, repeated)
        };
        replica.append_as_leader(publish.batches, repeated, waiter, publish.deadline, cx)?;
        // A duplicate of a committed batch completes immediately.
        if replica.has_committed_publishes() {
            replica.complete_committed(cx);
        }
        Ok(())
    }

    fn admit<'a>(
        &mut self,
        publish: &Publish,
        partitions: &'a mut Partitions,
        cx: &mut Context,
    ) -> Result<&'a mut Replica, Rejection> {
        if cx.env.is_stopping {
            return Err(Rejection::NotLeader);
        }
        let drive = cx.env.drive(partitions.drive_of(publish.partition));
        if drive.level == DiskLevel::Full || drive.state != DriveState::Online {
            // A partition that is not open here has no drive, and a follower must redirect the producer.
            if cx.env.drives.len() > 1 {
                partitions
                    .resolve(publish.partition, cx.env)?
                    .check_leader()?;
            }
            admit(drive.level, RequestClass::Publish)?;
            return Err(Rejection::StorageError);
        }
        let id = publish.partition;
        let replica_count = partitions.iter().len();
        let replica = partitions.resolve(id, cx.env)?;
        replica.check_publish(publish, cx.env)?;
        replica.check_mirror(&publish.batches)?;
        // The source has already routed the keys of mirrored batches.
        if publish.batches.mirror_source().is_none() {
            super::cutovers::check_keys(publish, replica, &cx.env.image)?;
        }
        if let Some(check) = publish.key_check {
            replica.grace.on_publish(check, cx.now);
        }
        if let Some(start) = publish.batches.start() {
            let is_new = !replica.producers().contains(start.producer.id);
            // A new producer may start at any sequence, but must not overtake its rejected batch.
            if is_new && (publish.follows_rejected || self.rejected.has_earlier(id, start, cx.now))
            {
                return Err(start.out_of_order(None));
            }
            // An earlier batch may have gone to another broker, even if that one has never led the partition.
            if is_new
                && start.sequence != Sequence::ZERO
                && cx.env.image.brokers().nth(1).is_some()
                && !self.rejected.is_resent(id, start, cx.now)
                && holds(Rule::FirstBatchResent)
            {
                self.rejected.await_resend(id, start, cx.now);
                return Err(Rejection::NotLeader);
            }
            // More batches may be in flight behind a redirected one.
            if !self.rejected.is_empty() && !self.rejected.follows_redirect(id, start, cx.now) {
                self.rejected.remove(id, start.producer.id);
            }
            if is_new {
                self.admit_new_producer(start.producer.id, replica, replica_count, cx)?;
            }
            replica.check_transaction(publish)?;
            if publish.serial.is_some()
                && !self
                    .budget
                    .admits_transaction(replica.producers(), replica_count)
            {
                return Err(Rejection::TooManyTransactions);
            }
        }
        Ok(replica)
    }

    /// Finds the records of a publish that are in the deduplication window, and checks that the others fit into it.
    fn deduplicate(
        &mut self,
        publish: &Publish,
        leader: &mut Replica,
        replica_count: usize,
        image: &Image,
    ) -> Result<Vec<RepeatedRecord>, Rejection> {
        let batches = &publish.batches;
        if leader.store.deduplication_window_ms == 0 || batches.mirror_source().is_some() {
            return Ok(Vec::new());
        }
        let [batch] = batches.batches() else {
            return Err(Rejection::InvalidRecord);
        };
        let header = &batch.header;
        if has_dead_letters(header) {
            return Ok(Vec::new());
        }
        // The receiving core has not applied the window yet, and has left the batch compressed.
        if !batches.uses_codec(Codec::None) {
            return Err(Rejection::Overloaded);
        }
        self.track(leader);
        let table = leader.producers();
        let find = |first| {
            let partition = publish.partition.partition;
            (table.recent()).find_repeated(header, batches.bytes(), partition, first)
        };
        match table.check(header) {
            SequenceCheck::NoProducerId | SequenceCheck::Next | SequenceCheck::UnknownProducer => {}
            // The response to a retry lists the records that the first attempt has left out, also for messages of the sources.
            SequenceCheck::Duplicate(_) if is_lacking(leader, image) => {
                return Err(Rejection::SlotPaused);
            }
            SequenceCheck::Duplicate(original) => return Ok(find(original.first_offset).0),
            _ => return Ok(Vec::new()),
        }
        if header.attributes.is_transactional() {
            return Err(Rejection::TransactionNotDeduplicated);
        }
        if is_lacking(leader, image) {
            return Err(Rejection::SlotPaused);
        }
        let (repeated, new) = find(leader.log().end());
        if !self.admits_messages(leader, new, replica_count, image) {
            return Err(Rejection::DeduplicationWindowFull);
        }
        Ok(repeated)
    }

    /// Whether the replica may remember `count` more messages.
    fn admits_messages(
        &self,
        replica: &Replica,
        count: usize,
        replica_count: usize,
        image: &Image,
    ) -> bool {
        let budget = &self.budget;
        budget.admits_messages(replica.producers(), count, replica_count, || {
            !image.has_several_tenants()
                || image.topic(replica.partition().topic).is_none_or(|topic| {
                    budget.admits_tenant_messages(
                        image.topics_of(&topic.tenant).map(|owned| owned.id),
                    )
                })
        })
    }

    /// Gives an added partition the recent messages of its sources, if they fit.
    pub fn inherit(
        &mut self,
        id: PartitionId,
        messages: Vec<RecentMessage>,
        partitions: &mut Partitions,
        cx: &Context,
    ) -> Result<(), Rejection> {
        let replica_count = partitions.iter().len();
        // The replica may have been closed or reset since it asked.
        let is_waiting = |replica: &&mut Replica| {
            replica.check_appendable().is_ok() && is_lacking(replica, &cx.env.image)
        };
        let Some(replica) = partitions.get_mut(id).filter(is_waiting) else {
            return Ok(());
        };
        if !self.admits_messages(replica, messages.len(), replica_count, &cx.env.image) {
            return Err(Rejection::DeduplicationWindowFull);
        }
        replica.store.producers_mut().recent_mut().inherit(messages);
        self.track(replica);
        Ok(())
    }

    /// Rejects a producer that is new to the partition if another tenant owns its id, and throttles it
    /// if its state does not fit.
    fn admit_new_producer(
        &mut self,
        producer: ProducerId,
        replica: &mut Replica,
        replica_count: usize,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        let image = &cx.env.image;
        let topic = image.topic(replica.partition().topic);
        if let Some(tenant) = topic.and_then(|topic| image.registry().tenant_named(&topic.tenant))
            && !producer.is_outbox()
            && !image.owns_producer_id(tenant.id, producer)
        {
            return Err(Rejection::UnknownProducer);
        }
        if !self.admits_tenant(image, replica.partition()) {
            return Err(Rejection::TooManyProducers);
        }
        let table = replica.store.producers_mut();
        if table.len() >= PRODUCERS_PER_PARTITION_MAX
            && table.evict_idle(self.idle_before_ms(cx.env.now))
        {
            cx.counters.producers_evicted += 1;
            self.track(replica);
        }
        if self.budget.admits(replica.producers(), replica_count) {
            Ok(())
        } else {
            Err(Rejection::TooManyProducers)
        }
    }

    /// Whether the partition's tenant is below its share of the budget.
    fn admits_tenant(&self, image: &Image, id: PartitionId) -> bool {
        if !image.has_several_tenants() {
            return true;
        }
        let topic = image.topic(id.topic);
        let tenant = topic.and_then(|topic| image.registry().tenant_named(&topic.tenant));
        tenant.is_none_or(|tenant| {
            (self.budget).admits_tenant(image.topics_of(&tenant.name).map(|topic| topic.id))
        })
    }

    pub fn on_rejected(
        &mut self,
        id: PartitionId,
        start: BatchStart,
        rejection: Rejection,
        now: Monotonic,
    ) {
        if rejection == Rejection::NotLeader {
            return self.rejected.record_redirect(id, start, now);
        }
        // The native client publishes the records of a batch with a moved key again.
        if rejection.is_retriable()
            || matches!(
                rejection,
                Rejection::WrongPartition | Rejection::PartitionerConflict(_)
            )
        {
            self.rejected.record(id, start, now);
        }
    }

    /// Rejects a publish before its admission.
    pub fn reject(
        &mut self,
        id: RequestId,
        publish: &Publish,
        rejection: Rejection,
        cx: &mut Context,
    ) {
        if let Some(start) = publish.batches.start() {
            self.on_rejected(publish.partition, start, rejection, cx.now);
        }
        cx.acknowledge(id, Err(rejection));
    }

    /// Evicts idle producers, on leaders and followers, while memory for producer state is short.
    pub fn evict_idle(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        let idle_before_ms = self.idle_before_ms(cx.env.now);
        while let Some(id) = self.budget.eviction_candidate(idle_before_ms) {
            // Tracking the table again also refreshes its age, which may have been stale.
            self.budget.release(id);
            let replica = partitions.expect_open(id);
            let table = replica.store.producers_mut();
            cx.counters.producers_evicted += u64::from(table.evict_idle(idle_before_ms));
            self.budget.track(id, table);
            replica.take_producer_change();
        }
    }

    /// Appends a marker. The coordinator repeats one that is rejected.
    pub fn write_marker(
        &self,
        id: RequestId,
        partition: PartitionId,
        marker: Marker,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        let replica_count = partitions.iter().len();
        let replica = partitions.resolve(partition, cx.env)?;
        let may_grow = self
            .budget
            .admits_marker(replica.producers(), replica_count)
            && self.admits_tenant(&cx.env.image, partition);
        replica.write_marker(id, marker, may_grow, cx)
    }

    /// Accounts for changes to the replica's producer table.
    pub fn track(&mut self, replica: &mut Replica) {
        if replica.take_producer_change() {
            self.budget.track(replica.partition(), replica.producers());
        }
    }

    pub fn on_closed(&mut self, id: PartitionId) {
        self.budget.release(id);
    }

    /// The append time before which producers are idle.
    pub fn idle_before_ms(&mut self, now: Now) -> u64 {
        self.budget.idle_before_ms(now)
    }

    pub fn memory(&self) -> ProducerMemory {
        self.budget.memory()
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        self.budget.check_invariants(checker);
    }
}

/// The leader that has the records of an inquiry. No limit on new records applies, because nothing will be appended.
#[cold]
fn find_stored<'a>(
    inquiry: &Publish,
    partitions: &'a mut Partitions,
    cx: &Context,
) -> Result<&'a mut Replica, Rejection> {
    let replica = partitions.resolve(inquiry.partition, cx.env)?;
    replica.check_leader()?;
    replica.check_appendable()?;
    match replica
        .producers()
        .check(&inquiry.batches.batches()[0].header)
    {
        SequenceCheck::Duplicate(_) | SequenceCheck::OldDuplicate { .. } => Ok(replica),
        _ => Err(NOT_STORED),
    }
}
