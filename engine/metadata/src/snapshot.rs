//! Snapshots of the image. The version in the frame is the image's feature level. Indexes and
//! counts are not stored, and are rebuilt after decoding.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::ids::TopicId;

use super::frame::{DecodeError, Format};
use super::{FeatureLevel, FeatureRange, Image, Topic};

const FORMAT: Format = Format {
    name: "the metadata snapshot",
    magic: b"CORELOGM",
    versions: FeatureRange::SUPPORTED.min.0..=FeatureRange::WITH_TEST_LEVEL.max.0,
    body_bytes_max: u32::MAX as usize,
};

impl Image {
    /// Encodes the image. Equal images produce identical bytes.
    pub fn encode_snapshot(&self) -> Vec<u8> {
        FORMAT.encode(self.feature_level.0, self)
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// [`DecodeError`] if the snapshot is malformed, has an unsupported feature level or violates
    /// an invariant of the image.
    pub fn decode_snapshot(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (level, mut image): (_, Self) = FORMAT.decode(bytes)?;
        image.feature_level = FeatureLevel(level);
        image
            .registry
            .restore()
            .map_err(|reason| FORMAT.invalid(reason))?;
        for (id, topic) in core::mem::take(&mut image.topics) {
            image
                .load_topic(id, topic)
                .map_err(|reason| FORMAT.invalid(reason))?;
        }
        // Retry topics are checked in a second pass, because a source may be loaded after its retry
        // topic.
        for topic in image.topics() {
            if topic
                .subscription
                .as_ref()
                .is_some_and(|subscription| !image.is_valid_retry_topic(topic, subscription))
            {
                return Err(FORMAT.invalid(format_args!(
                    "retry topic {} does not match its source",
                    topic.id
                )));
            }
        }
        Ok(image)
    }

    /// Validates a decoded topic and adds it to the image, the name index and the brokers' counts.
    fn load_topic(&mut self, id: TopicId, mut topic: Topic) -> Result<(), String> {
        if topic.id != id || self.topic_named(&topic.tenant, &topic.name).is_some() {
            return Err(format!("topic {id} has a conflicting id or name"));
        }
        if topic.slots == 0 || topic.partitions.is_empty() {
            return Err(format!("topic {id} has no slots or no partitions"));
        }
        if (topic.slot_map.as_ref())
            .is_some_and(|slot_map| !slot_map.is_valid(topic.partition_count()))
        {
            return Err(format!("topic {id} has an inconsistent slot map"));
        }
        for (id, partition) in topic.iter() {
            let leader = partition.leader;
            let unknown = || format!("partition {id} is led by unknown broker {leader}");
            *self.leader_count_mut(leader).ok_or_else(unknown)? += 1;
            for replica in partition
                .replicas
                .iter()
                .filter(|replica| !replica.marked_lost)
            {
                let broker = replica.broker;
                let core = replica.core;
                let unknown =
                    || format!("partition {id} is on unknown core {core} of broker {broker}");
                *self.core_count_mut(broker, core).ok_or_else(unknown)? += 1;
            }
        }
        topic.partitions.shrink_to_fit();
        let names = self.tenants.entry(topic.tenant.clone()).or_default();
        names.insert(&topic);
        self.topics.insert(id, topic);
        Ok(())
    }
}
