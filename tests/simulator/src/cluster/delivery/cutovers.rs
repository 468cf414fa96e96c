//! The placement of keys, and the growth of the source topic. Producers publish each key to the partition that their
//! partitioner chooses, and share groups must deliver a key in order across partitions.

use std::collections::BTreeSet;

use corelog_batch::KeyHash;
use corelog_engine::batch_validation::{BatchValidator, Progress, PublishRules};
use corelog_engine::controller::TopicChange;
use corelog_engine::ids::{PartitionId, PartitionIndex};
use corelog_engine::metadata::slots::{KeyCheck, SlotMap};
use corelog_engine::share::Contract;

use super::messages;
use crate::cluster::combined::SOURCE_TOPIC;
use crate::cluster::world::World;
use crate::features::Feature;
use crate::ledger::BatchIndex;
use crate::violation::{CheckResult, Violation, ensure};

/// The promise of a topic with an order or version contract, whichever clients publish.
pub const ONE_PARTITION: &str = "a key changes its partition only in a cutover";
/// The promise to an application that uses one client library.
pub const DEFAULT_PARTITIONERS: &str = "a default partitioner works without configuration";
/// The invariant of the sources' leaders.
pub const MOVED_KEYS: &str = "a source has no moved key at or above its cutover offset";
/// The invariant of group coordinators.
pub const DRAINING: &str = "a group gets an added partition only after it has drained the sources";
/// The promise to a consumer group, however its client commits.
pub const RELEASE: &str = "a group that has finished the sources gets the added partitions";
/// The promise to a new consumer group.
pub const NO_HISTORY: &str = "a group that starts at the latest offset gets no earlier record";

const PARTITIONS_MAX: u32 = 4;

pub(super) fn sibling(id: PartitionId, index: u32) -> PartitionId {
    let partition = PartitionIndex(index);
    PartitionId { partition, ..id }
}

impl World {
    pub(super) fn slot_map(&self) -> Option<&SlotMap> {
        self.topic_named(SOURCE_TOPIC)?.slot_map.as_deref()
    }

    /// Adds partitions to the source topic if that is due. The changes are spread over the safety phase.
    pub(in crate::cluster) fn grow_if_due(&mut self) {
        let planned = self.plan.administrator.growths;
        let started = self.shares.growths;
        let is_due = self.trace.events() * (planned + 1) > self.plan.steps * (started + 1);
        if started >= planned || !(is_due || self.rng.one_in(50)) {
            return;
        }
        let partitions = self.source_partitions();
        let topic = partitions[0].topic;
        let count = partitions.len() as u32;
        let slot = self
            .slot_map()
            .and_then(|slot_map| slot_map.table().slot_of(b"key-0"));
        let moved = if self.rng.one_in(2) { slot } else { None };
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
        if self.request_change(&change) {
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
    pub(in crate::cluster) fn move_producer(&mut self, client: usize) {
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

    /// Whether the producer of the next batch, which has the current metadata, sends `key` to the partition.
    pub(super) fn key_filter(&mut self, id: PartitionId) -> impl Fn(&str) -> bool + use<> {
        let plan = &self.plan.messages;
        let topic = self.consensus.image.topic(id.topic);
        let topic = if !self.plan.features.is_empty() {
            topic
        } else {
            None
        };
        let table = topic.map(|topic| {
            let table = topic.current_slots().table().clone();
            let Some(candidates) = topic.checked_hashes() else {
                return table.with_hash(plan.hash);
            };
            table.with_hash(if plan.other_hash_one_in == 0 {
                plan.hash
            } else if !self.in_liveness_phase && self.rng.one_in(plan.other_hash_one_in) {
                self.rng.pick(&KeyHash::ALL)
            } else {
                candidates.preferred()
            })
        });
        move |key| {
            let table = table.as_ref();
            table.is_none_or(|table| table.partition_of(key.as_bytes()) == id.partition.0)
        }
    }

    /// Checks the keys of a publish with the metadata of a random core, which may be older or newer than the leader's.
    pub(in crate::cluster) fn check_keys(
        &mut self,
        id: PartitionId,
        sent: &[BatchIndex],
    ) -> Option<KeyCheck> {
        self.consensus.image.topic(id.topic)?.key_routing()?;
        let cores = Vec::from_iter(
            self.brokers
                .iter()
                .flat_map(|broker| broker.running_cores()),
        );
        let topic = self.rng.pick(&cores).state.image().topic(id.topic)?;
        // The stored form of a batch with a payload is not a valid publish.
        let bytes = self.concatenate(sent);
        let mut validator = BatchValidator::new(bytes, PublishRules::PERMISSIVE);
        let plan = &self.plan.messages;
        let client_default = (plan.other_hash_one_in == 0).then_some(plan.hash);
        validator.check_keys(topic.key_routing()?, id.partition.0, client_default);
        // In half of the runs, half of the batches come from Kafka producers. All attempts of a batch come from the same one.
        let has_grace = id.topic.0[0].is_multiple_of(2) && sent[0].is_multiple_of(2);
        let grace_ms = if has_grace { 200 } else { 0 };
        loop {
            match validator.step(1 << 20) {
                Ok(Progress::More) => {}
                Ok(Progress::Done(_)) => {
                    let check = validator.key_check()?;
                    return Some(KeyCheck { grace_ms, ..check });
                }
                Err(rejection) => unreachable!("valid batch failed validation: {rejection:?}"),
            }
        }
    }

    /// Whether every source has recorded its cutover offset.
    pub(in crate::cluster) fn cutovers_complete(&self) -> bool {
        let mut cutovers = self
            .slot_map()
            .into_iter()
            .flat_map(SlotMap::retained_cutovers);
        cutovers.all(|cutover| cutover.offset.is_some())
    }

    /// The keys of the committed batches from offset `from`.
    fn committed_keys(&self, id: PartitionId, from: u64) -> Result<BTreeSet<String>, Violation> {
        let mut keys = BTreeSet::new();
        for committed in self.invariants.committed_from(id, from) {
            let records = messages::decode(&committed.batch.bytes)?;
            keys.extend(
                records
                    .iter()
                    .filter_map(|record| record.to_message().content.key),
            );
        }
        Ok(keys)
    }

    /// Checks that a key is in two partitions only if a cutover has moved it, and then ends below the cutover offset.
    pub(in crate::cluster) fn check_key_placement(&mut self) -> CheckResult {
        let Some(topic) = self.topic_named(SOURCE_TOPIC) else {
            return Ok(());
        };
        if topic.slot_map.is_none() && topic.settings.contract() == Contract::DeadLetter {
            return Ok(());
        }
        let map = topic.current_slots();
        let hashes = topic.checked_hashes();
        for id in self.source_partitions() {
            let keys = self.committed_keys(id, 0)?;
            let lineage = map.lineage(id.partition.0);
            for other in (0..id.partition.0).filter(|other| !lineage.contains(other)) {
                let shared = &keys & &self.committed_keys(sibling(id, other), 0)?;
                ensure(shared.is_empty(), ONE_PARTITION, || {
                    format!("{id} and partition {other} have {shared:?}")
                })?;
            }
            for (source, offset) in map.original_sources(id.partition.0) {
                let offset = offset.unwrap_or_default();
                let late = &keys & &self.committed_keys(sibling(id, source), offset.get())?;
                ensure(late.is_empty(), MOVED_KEYS, || {
                    format!("{id} and partition {source} from {offset} have {late:?}")
                })?;
            }
        }
        let is_narrowed = hashes.is_some_and(|hashes| hashes.preferred() != KeyHash::Murmur2);
        self.trace
            .cover_if(is_narrowed, "partitioner other than murmur2");
        Ok(())
    }

    /// Adds the keys that may have left each source partition to its redrives. Must precede each change of the candidate
    /// partitioners.
    pub(in crate::cluster) fn record_moved_keys(&mut self) {
        let topic = self.topic_named(SOURCE_TOPIC);
        let grown = topic.filter(|topic| topic.slot_map.is_some());
        let Some(routing) = grown.and_then(|topic| topic.key_routing()) else {
            return;
        };
        let mut tables = vec![(*routing.table).clone()];
        if let Some(candidates) = grown.and_then(|topic| topic.checked_hashes()) {
            let with_hash = |hash| (*routing.table).clone().with_hash(hash);
            tables.extend(candidates.iter().map(with_hash));
        }
        for (log, observed) in &mut self.shares.logs {
            let messages = observed.history.messages.values();
            let keys = messages.filter_map(|message| message.content.key.as_ref());
            let moved = keys.filter(|key| {
                let mut tables = tables.iter();
                tables.any(|table| table.partition_of(key.as_bytes()) != log.partition.0)
            });
            for redrive in &mut observed.history.redrives {
                redrive.moved_keys.extend(moved.clone().cloned());
            }
        }
    }

    /// Checks that share groups have kept the order and the versions of the keys that have moved.
    pub(super) fn check_moved_keys(&mut self) -> CheckResult {
        for (log, added) in &self.shares.logs {
            for earlier in self.shares.earlier(*log) {
                let is_compared = added.history.check_follows(&earlier.history)?;
                self.trace.cover_if(is_compared, "delivery of a moved key");
            }
        }
        Ok(())
    }
}
