//! Drives the decisions that a broker makes outside its cores: producer id allocation, producer
//! order on connections, and topic deletion.

use corelog_engine::broker::{
    DeletionRecovery, DeletionStep, ProducerIdAllocator, StepOutcome, TopicDeletions,
};
use corelog_engine::controller::delete_topic;
use corelog_engine::ids::{BrokerId, PartitionId, Producer, TenantId, TopicId};
use corelog_engine::metadata::{Image, MetadataRecord};
use corelog_engine::producer::ConnectionOrder;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Publish;
use corelog_engine::vitals::{Vitals, VitalsHistory};

use super::broker::Incarnation;
use super::clients::SCENARIO_CLIENT;
use super::requests::{PendingRequest, RequestKind};
use super::world::{ProcessEvent, World};
use crate::violation::{CheckResult, Violation, ensure};

/// Interval between checks of whether the cores have released a topic, in microseconds.
const RELEASE_POLL_US: u64 = 20_000;

/// The volatile state of a process outside its cores and its controller.
#[derive(Debug, Default)]
pub struct Support {
    producer_ids: ProducerIdAllocator,
    /// Shared by all connections, because their producer ids differ.
    order: ConnectionOrder<PartitionId>,
    deletions: TopicDeletions<()>,
    /// Rejects the next publish before it reaches its core, as a full inbox does.
    pub(super) rejects_next_publish: bool,
    pub(super) vitals_history: VitalsHistory,
    pub(super) vitals: Vitals,
}

impl World {
    /// The process of a broker that is running.
    pub(super) fn process(&mut self, id: BrokerId) -> &mut Incarnation {
        let incarnation = self.broker_mut(id).incarnation.as_mut();
        incarnation.unwrap_or_else(|| unreachable!("broker {id} is not running"))
    }

    /// A random broker that can change the metadata.
    fn random_proposer(&mut self) -> Option<BrokerId> {
        let mut brokers = self.broker_ids();
        brokers.retain(|id| {
            let broker = self.broker(*id);
            broker.is_up() && !broker.running_cores().is_empty() && self.can_reach_metadata_log(*id)
        });
        (!brokers.is_empty()).then(|| self.rng.pick(&brokers))
    }

    /// Commits a decision based on the broker's image, which may be stale. After a conflict,
    /// decides again on the current image.
    fn decide<T>(
        &mut self,
        id: BrokerId,
        plan: impl Fn(&Image) -> Option<(Vec<MetadataRecord>, T)>,
    ) -> Option<T> {
        let stale = plan(self.process(id).controller.state.image());
        let mut attempts = stale.into_iter().chain(plan(&self.consensus.image));
        attempts.find_map(|(records, result)| {
            let is_applied = records.into_iter().all(|record| self.try_commit(record));
            is_applied.then_some(result)
        })
    }

    /// Sends InitProducerId to a random broker. Returns `None` if no broker is available.
    pub(super) fn init_producer(
        &mut self,
        previous: Option<Producer>,
    ) -> Result<Option<Producer>, Violation> {
        let Some(id) = self.random_proposer() else {
            return Ok(None);
        };
        let tenant = self.plan.tenant_id();
        let bump = |image: &Image| {
            Some(ProducerIdAllocator::plan_epoch_bump(
                image, tenant, previous?,
            ))
        };
        let issued = self
            .decide(id, bump)
            .flatten()
            .or_else(|| self.allocate_producer(id));
        ensure(
            issued.is_some_and(|producer| self.clients.issued_producers.insert(producer)),
            "every InitProducerId returns a new pair of id and epoch",
            || format!("broker {id} issued {issued:?}"),
        )?;
        Ok(issued)
    }

    fn allocate_producer(&mut self, id: BrokerId) -> Option<Producer> {
        loop {
            // Randomness would hide overlapping blocks.
            if let Some(mut producer) = self
                .process(id)
                .support
                .producer_ids
                .allocate(&mut || [0; 16])
            {
                let tenant = self.plan.tenant_id();
                if tenant != TenantId::ZERO {
                    producer.id = self.consensus.image.tag_producer_id(producer.id, tenant);
                }
                return Some(producer);
            }
            let block = self.decide(id, |image| ProducerIdAllocator::plan_block(image, id).ok())?;
            self.process(id).support.producer_ids.refill(block);
        }
    }

    /// Passes a publish through its connection, which occasionally rejects it.
    pub(super) fn receive_publish(
        &mut self,
        pending: &PendingRequest,
        publish: &mut Publish,
    ) -> Option<Rejection> {
        let is_full =
            pending.client != SCENARIO_CLIENT && !self.in_liveness_phase && self.rng.one_in(50);
        if let RequestKind::Publish(sent) = &pending.kind {
            publish.key_check = self.check_keys(publish.partition, sent);
        }
        let now = self.broker(pending.broker).now(self.now_us).monotonic;
        let support = &mut self.process(pending.broker).support;
        let is_rejected = std::mem::take(&mut support.rejects_next_publish) || is_full;
        let rejection = is_rejected.then_some(Rejection::Overloaded);
        let key = || pending.partition;
        let submission = support.order.begin(key, publish.batches.bytes(), now);
        publish.follows_rejected = submission.follows_rejected;
        support.order.finish(key, submission, rejection);
        rejection
    }

    /// Sends a request to delete a topic to a random broker.
    pub(super) fn request_deletion(&mut self, topic: TopicId) {
        if let Some(id) = self.random_proposer() {
            let Incarnation {
                support,
                controller,
                ..
            } = self.process(id);
            let step = support
                .deletions
                .request(controller.state.image(), topic, ());
            self.schedule_deletion(id, topic, step.unwrap_or(None));
        }
    }

    pub(super) fn on_topic_deleted(&mut self, id: BrokerId, topic: TopicId) {
        let step = self.process(id).support.deletions.on_deleted(topic);
        self.schedule_deletion(id, topic, step);
    }

    /// Resolves the deletions that the previous process did not finish.
    pub(super) fn recover_deletions(&mut self, id: BrokerId) {
        let exists = |topic| self.consensus.image.topic(topic).is_some();
        let root = &self.broker(id).disks[0];
        let is_replayed = |topic: &_| !exists(*topic) && !root.compacted_deletions.contains(topic);
        let replayed = self.stored_topics(id).filter(is_replayed);
        let recovery = DeletionRecovery::new(root.deletion_markers.clone(), replayed, exists);
        for topic in recovery.aborted {
            self.broker_mut(id).disks[0].deletion_markers.remove(&topic);
        }
        for topic in recovery.interrupted {
            self.on_topic_deleted(id, topic);
        }
    }

    fn stored_topics(&self, id: BrokerId) -> impl Iterator<Item = TopicId> {
        let directories = self
            .broker(id)
            .disks
            .iter()
            .flat_map(|disk| &disk.directories);
        let directories = directories
            .filter(|directory| !corelog_engine::disk::is_journal_directory(directory.0));
        directories.filter_map(|(id, disk)| disk.files.as_ref().map(|_| id.topic))
    }

    /// Whether no running broker has a directory or a marker of a deleted topic.
    pub(super) fn deletions_complete(&self) -> bool {
        self.brokers
            .iter()
            .filter(|broker| broker.is_up())
            .all(|broker| {
                let marked = broker.disks[0].deletion_markers.iter().copied();
                let mut topics = self.stored_topics(broker.id).chain(marked);
                topics.all(|topic| self.consensus.image.topic(topic).is_some())
            })
    }

    fn schedule_deletion(&mut self, id: BrokerId, topic: TopicId, step: Option<DeletionStep<()>>) {
        if let Some(step) = step {
            let delay_us = self.rng.skewed(self.plan.disk_latency_us);
            self.schedule_in_process(id, delay_us, ProcessEvent::Deletion(topic, step));
        }
    }

    pub(super) fn perform_deletion(
        &mut self,
        id: BrokerId,
        topic: TopicId,
        step: DeletionStep<()>,
    ) -> CheckResult {
        let describe = || format!("broker {id}: {step:?} for topic {topic}");
        self.record_trace(&[40, id.0.into()], describe);
        let is_deleted = self.consensus.image.topic(topic).is_none();
        let disks = &mut self.broker_mut(id).disks;
        ensure(
            step == DeletionStep::WriteMarker || disks[0].deletion_markers.contains(&topic),
            "a deletion starts with its marker",
            describe,
        )?;
        let mut outcome = StepOutcome::Finished;
        match step {
            DeletionStep::WriteMarker => drop(disks[0].deletion_markers.insert(topic)),
            DeletionStep::RemoveMarker => drop(disks[0].deletion_markers.remove(&topic)),
            DeletionStep::Propose(()) => {
                let plan = |image: &Image| Some((delete_topic(image, topic, None).ok()?, ()));
                let is_accepted = self.can_reach_metadata_log(id) && !self.rng.one_in(8);
                // The final checks expect the topics to stay. Only those of object storage delete them.
                let is_late = self.must_be_available && !self.plan.objects.is_enabled;
                if !is_accepted || is_late || self.decide(id, plan).is_none() {
                    outcome = StepOutcome::Rejected;
                }
            }
            DeletionStep::AwaitRelease => {
                disks[0].compacted_deletions.insert(topic);
                let mut cores = self.broker(id).running_cores().iter();
                // In a broker, the query follows the deletion record in each core's inbox.
                let is_released = cores.all(|core| {
                    self.consensus
                        .is_deleted_within(topic, core.listener.applied_records)
                        && core.state.is_topic_removed(topic)
                });
                if !is_released {
                    let event = ProcessEvent::Deletion(topic, step);
                    self.schedule_in_process(id, RELEASE_POLL_US, event);
                    return Ok(());
                }
            }
            DeletionStep::RemoveDirectory => {
                let mut directories = disks.iter().flat_map(|disk| &disk.directories);
                let is_idle = directories
                    .all(|(id, directory)| id.topic != topic || directory.pending.is_empty());
                let invariant = "a topic's directory is removed only once it is deleted and unused";
                ensure(is_deleted && is_idle, invariant, describe)?;
                for disk in disks {
                    disk.directories.retain(|id, _| id.topic != topic);
                    disk.deletion_markers.remove(&topic);
                }
            }
        }
        let next = self.process(id).support.deletions.complete(topic, outcome);
        self.schedule_deletion(id, topic, next);
        Ok(())
    }
}
