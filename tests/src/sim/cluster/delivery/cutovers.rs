//! Cutovers of the source topic. Producers publish each key to the partition that owns it, share groups must
//! deliver a key in order across partitions, and consumer groups must not get a partition before its sources are drained.

use std::collections::BTreeSet;

use corelog_batch::BatchHeader;
use corelog_batch::transaction::EndMarker;
use corelog_engine::batch_validation::{BatchValidator, Progress, PublishRules};
use corelog_engine::controller::{TopicChange, TopicDefaults, change_topic};
use corelog_engine::disk::DiskLevel;
use corelog_engine::ids::{PartitionId, PartitionIndex};
use corelog_engine::metadata::slots::{KeyCheck, SlotMap};
use corelog_engine::request::Publish;

use super::messages;
use crate::sim::cluster::combined::SOURCE_TOPIC;
use crate::sim::cluster::world::World;
use crate::sim::features::Feature;
use crate::sim::violation::{CheckResult, ensure};

/// The invariant of the sources' leaders.
pub const MOVED_KEYS: &str = "a source has no moved key at or above its cutover offset";
/// The invariant of group coordinators.
pub const DRAINING: &str = "a group gets an added partition only after it has drained the sources";

const PARTITIONS_MAX: u32 = 4;

fn sibling(id: PartitionId, index: u32) -> PartitionId {
    let partition = PartitionIndex(index);
    PartitionId { partition, ..id }
}

impl World {
    fn slot_map(&self) -> Option<&SlotMap> {
        self.topic_named(SOURCE_TOPIC)?.slot_map.as_deref()
    }

    /// Adds partitions to the source topic if that is due. The changes are spread over the safety phase.
    pub(in crate::sim::cluster) fn grow_if_due(&mut self) {
        let (planned, started) = (self.plan.administrator.growths, self.shares.growths);
        let is_due = self.trace.events() * (planned + 1) > self.plan.steps * (started + 1);
        if started >= planned || !(is_due || self.rng.one_in(50)) {
            return;
        }
        let partitions = self.source_partitions();
        let (topic, count) = (partitions[0].topic, partitions.len() as u32);
        let slot = self.slot_map().and_then(|it| it.table().slot_of(b"key-0"));
        let moved = slot.filter(|_| self.rng.one_in(2));
        let total = if slot.is_some() { count + 1 } else { 2 * count };
        if total > PARTITIONS_MAX {
            return;
        }
        let change = TopicChange {
            topic,
            partitions: moved.is_none().then_some(total),
            moved_slots: Vec::from_iter(moved),
            ..TopicChange::default()
        };
        let image = &self.consensus.image;
        // A tenant may have small segments only if they are the broker's default.
        let defaults = TopicDefaults {
            topic: image
                .topic(topic)
                .map(|topic| topic.settings.clone())
                .unwrap_or_default(),
            ..self.topic_defaults()
        };
        let plan = change_topic(image, &change, &defaults, DiskLevel::Normal, &mut || {
            self.rng.id()
        });
        if self.commit_decision(plan.map(|it| it.records)) {
            self.shares.growths += 1;
            self.trace.reach(Feature::Growth);
            let has_cutover = self.slot_map().is_some();
            self.trace
                .cover_if(!has_cutover, "growth without a cutover");
            self.trace
                .cover_if(has_cutover && started > 0, "repeated cutover");
            self.trace.cover_if(moved.is_some(), "moved slot");
            for group in self.plan.delivery.groups {
                self.observe_retry_logs(group, &[]);
            }
        }
    }

    /// Occasionally moves an idle producer to another partition, with a new producer id.
    pub(in crate::sim::cluster) fn move_producer(&mut self, client: usize) {
        let sources = self.source_partitions();
        if self
            .plan
            .features
            .has_any(&[Feature::Growth, Feature::ShareGroups])
            && self.may_publish(sources.first().copied())
            && self.rng.one_in(2)
        {
            let index = self.rng.below(sources.len() as u64) as u32;
            if let Some(producer) = self.clients.producer(client)
                && producer.topic == SOURCE_TOPIC
                && producer.is_done()
                && std::mem::replace(&mut producer.partition_index, index) != index
            {
                producer.reset();
            }
        }
    }

    /// Whether a producer with the current metadata sends `key` to the partition.
    pub(in crate::sim::cluster) fn key_filter(
        &self,
        id: PartitionId,
    ) -> impl Fn(&str) -> bool + use<> {
        let topic = self.consensus.image.topic(id.topic);
        let topic = topic.filter(|_| !self.plan.features.is_empty());
        let table = topic.map(|it| it.current_slots().routing().table);
        move |key| {
            (table.as_ref()).is_none_or(|it| it.partition_of(key.as_bytes()) == id.partition.0)
        }
    }

    /// Checks the keys of a publish with the metadata of a random core, which may be older or newer than the leader's.
    pub(in crate::sim::cluster) fn check_keys(&mut self, publish: &Publish) -> Option<KeyCheck> {
        let id = publish.partition;
        self.consensus.image.topic(id.topic)?.key_routing()?;
        let cores = Vec::from_iter(self.brokers.iter().flat_map(|it| it.running_cores()));
        let topic = self.rng.pick(&cores).state.image().topic(id.topic)?;
        let bytes = publish.batches.bytes().clone();
        let mut validator = BatchValidator::new(bytes, PublishRules::PERMISSIVE);
        validator.check_keys(topic.key_routing()?, id.partition.0, None);
        while let Ok(Progress::More) = validator.step(1 << 20) {}
        validator.key_check()
    }

    /// Whether every source has recorded its cutover offset.
    pub(in crate::sim::cluster) fn cutovers_complete(&self) -> bool {
        let mut cutovers = self
            .slot_map()
            .into_iter()
            .flat_map(SlotMap::retained_cutovers);
        cutovers.all(|it| it.2.is_some())
    }

    /// Checks that a group that receives a partition may have committed the cutover offsets of all its ancestors.
    pub(in crate::sim::cluster) fn check_assigned(
        &mut self,
        group: &str,
        id: PartitionId,
    ) -> CheckResult {
        let map = self.consensus.image.slot_map(id.topic).into_iter();
        for (source, offset) in Vec::from_iter(map.flat_map(|it| it.sources(id.partition.0))) {
            let committed = self.groups.highest_commit(group, sibling(id, source));
            let committed =
                committed.max(self.highest_transactional_commit(group, sibling(id, source)));
            let next = self.next_record(sibling(id, source), committed);
            ensure(offset.is_some_and(|it| it.get() <= next), DRAINING, || {
                format!("{group} has {id}, and committed {committed} of {offset:?} in {source}")
            })?;
            self.trace.cover("assignment of an added partition");
            self.check_assigned(group, sibling(id, source))?;
        }
        Ok(())
    }

    /// The first offset from `from` that may hold a record which is neither deleted nor aborted.
    fn next_record(&self, id: PartitionId, from: u64) -> u64 {
        let replicas = self.brokers.iter().filter_map(|broker| broker.replica(id));
        let starts = replicas.map(|(_, replica, _)| replica.describe().log_start_offset.get());
        let observed = self.ledger.history(id).map(|log| log.log_start_offset);
        let mut next = starts.chain(observed).fold(from, u64::max);
        while let Some(batch) = self.invariants.batch_at(id, next)
            && let Ok(header) = BatchHeader::parse(&batch.bytes)
        {
            let mut later = self.invariants.committed_from(id, batch.end);
            let marker = later.find_map(|committed| {
                let marker = BatchHeader::parse(&committed.batch.bytes).ok()?;
                EndMarker::parse(&marker, &committed.batch.bytes)
                    .filter(|_| marker.producer_id == header.producer_id)
            });
            let is_aborted = header.attributes.is_transactional()
                && marker.is_some_and(|marker| !marker.is_commit);
            if !is_aborted && !header.attributes.is_control() {
                break;
            }
            next = batch.end;
        }
        next
    }

    /// Checks that the keys of each added partition end below the cutover offsets of its sources, and that share
    /// groups have finished their earlier messages first.
    pub(super) fn check_cutovers(&mut self) -> CheckResult {
        let Some(map) = self.slot_map().cloned() else {
            return Ok(());
        };
        let keys = |id, from| -> Result<BTreeSet<String>, _> {
            let mut keys = BTreeSet::new();
            for it in self.invariants.committed_from(id, from) {
                let records = messages::decode(&it.batch.bytes)?;
                keys.extend(records.iter().filter_map(|it| it.to_message().content.key));
            }
            Ok(keys)
        };
        for id in self.source_partitions() {
            for (source, offset) in map.original_sources(id.partition.0) {
                let offset = offset.unwrap_or_default();
                let late = &keys(id, 0)? & &keys(sibling(id, source), offset.get())?;
                ensure(late.is_empty(), MOVED_KEYS, || {
                    format!("{id} and partition {source} from {offset} have {late:?}")
                })?;
            }
        }
        for (log, added) in &self.shares.logs {
            for (_, earlier) in self.shares.logs.range(sibling(*log, 0)..*log) {
                let is_compared = added.history.check_follows(&earlier.history)?;
                self.trace.cover_if(is_compared, "delivery of a moved key");
            }
        }
        Ok(())
    }
}
