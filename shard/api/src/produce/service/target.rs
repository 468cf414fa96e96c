//! What applies to the batches that a principal publishes to a topic.

use corelog_engine::batch_validation::PublishRules;
use corelog_engine::catalog::TopicRef;
use corelog_engine::ids::{PartitionIndex, TopicId};
use corelog_engine::limits::BATCH_BYTES_MAX;
use corelog_engine::metadata::slots::KeyRouting;
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::TopicAccess;
use corelog_engine::time::{CLOCK_TOLERANCE_MS, Wall};
use corelog_runtime::clock;

use crate::service::Service;

/// The moment at which a publish was received.
#[derive(Clone, Copy)]
pub(super) struct Reception {
    time: Wall,
    /// After a step of the system clock, the cluster time follows it later than the producers on this machine do.
    behind_ms: u64,
}

impl Reception {
    pub(super) fn now() -> Self {
        let system = clock::system();
        let time = clock::correct_after_sleep(system);
        let behind_ms = system.wall.0.saturating_sub(time.0);
        Self { time, behind_ms }
    }

    /// Turns rules for the time zero into those for this moment.
    #[inline]
    pub(super) fn apply_to(self, rules: PublishRules) -> PublishRules {
        let mut rules = rules.at(self.time);
        let (_, latest_ms) = &mut rules.timestamps_ms;
        if self.behind_ms > CLOCK_TOLERANCE_MS {
            *latest_ms = latest_ms.saturating_add_unsigned(self.behind_ms);
        }
        rules
    }
}

/// A topic that the principal may write to. It holds until the core's metadata changes or becomes stale.
#[derive(Clone)]
pub struct ProduceTarget {
    pub(super) topic: TopicId,
    partition_count: u32,
    /// The rules for the time zero.
    pub(super) rules: PublishRules,
    pub(super) routing: Option<KeyRouting>,
    pub(super) is_tiered: bool,
    is_ordered: bool,
}

impl ProduceTarget {
    /// Looks up a topic and authorizes writing to it.
    pub fn find<'t>(service: &Service, topic: impl Into<TopicRef<'t>>) -> Result<Self, Rejection> {
        service.catalog(|catalog| {
            let topic = catalog.topic_for(TopicAccess::Write, topic)?;
            let mut rules = PublishRules::for_topic(&topic.settings);
            // Recompression holds the decompressed batch and its output at the same time.
            let memory_bytes = service.shard.settings().resources.memory_bytes;
            rules.decompressed_bytes_max = rules.decompressed_bytes_max.min(memory_bytes / 2);
            Ok(Self {
                topic: topic.id,
                partition_count: topic.partition_count(),
                rules,
                routing: topic.key_routing(),
                is_tiered: topic.settings.is_tiered(),
                is_ordered: topic.settings.contract().needs_cutover() && topic.keeps_key_order(),
            })
        })
    }

    /// Like [`Self::find`], for batches that a mirror has copied from `source`. The source has applied the topic's rules.
    pub fn for_mirror(service: &Service, topic: &str, source: TopicId) -> Result<Self, Rejection> {
        let target = Self::find(service, topic)?;
        service.authorize_topic(TopicAccess::Alter, target.topic)?;
        // A mirror's batch is never recompressed, and may exceed the limit of its source by a message id.
        let memory_bytes = service.shard.settings().resources.memory_bytes;
        let rules = PublishRules {
            decompressed_bytes_max: PublishRules::PERMISSIVE
                .decompressed_bytes_max
                .min(memory_bytes),
            mirror_source: Some(source),
            ..PublishRules::PERMISSIVE
        };
        Ok(Self {
            rules,
            routing: None,
            ..target
        })
    }

    /// Checks that the topic has a partition with this number.
    #[inline]
    pub fn partition(&self, index: i32) -> Result<PartitionIndex, Rejection> {
        match u32::try_from(index) {
            Ok(index) if index < self.partition_count => Ok(PartitionIndex(index)),
            _ => Err(Rejection::UnknownTopicOrPartition),
        }
    }

    /// Whether the topic's contract relies on the order of each key, as an ordered or a versioned one does.
    pub fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// Checks the keys with the slot table by which the broker itself chose the partition. If that table is outdated, the
    /// batch fails with [`Rejection::SlotPaused`], as do all later ones of the same table.
    pub fn routed_by(self, routing: Option<KeyRouting>) -> Self {
        Self { routing, ..self }
    }

    /// Lifts `max.message.bytes` for a batch that the broker itself filled up to that limit. The overhead
    /// of the topic's codec must not get it rejected.
    pub fn allow_codec_overhead(mut self) -> Self {
        self.rules.batch_bytes_max = BATCH_BYTES_MAX;
        self
    }
}
