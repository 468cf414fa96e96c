//! Keeps the metadata small enough for a snapshot, without which a broker can neither join nor catch up.
//!
//! The limit applies when a record is proposed, so the metadata stays usable if the limit is lowered.
//!
//! Invariants:
//! 1. Only requests that add topics, partitions, slots or other unbounded state are rejected. Elections, repairs, uploads,
//!    deletions and changes of credentials continue, and [`corelog_base::limits::METADATA_BYTES_MAX`] leaves room for them.
//! 2. A rejection is based on the encoded size of the image. Estimates only postpone that measurement.

use alloc::format;

use corelog_base::encoding;
use corelog_base::ids::TopicId;
use corelog_base::rejection::{DetailedRejection, Rejection};

use super::record::RedriveChange;
use super::{ClusterSetting, GroupConfig, Image, MetadataRecord};

/// Exceeds the encoded size of a new partition with the most replicas, in bytes.
const PARTITION_BYTES: usize = 512;
/// The setting values of a topic may always grow to this size, in bytes, so that its retention can be changed.
const SETTING_BYTES_EXEMPT: usize = 1_024;

/// Checks proposals against a limit on the encoded size of an image.
#[derive(Debug)]
pub struct SizeLimit {
    bytes_max: usize,
    /// The size of the image when it was last measured.
    measured_bytes: Option<usize>,
    /// The estimated growth since then.
    added_bytes: usize,
}

impl SizeLimit {
    /// Creates a limit of `bytes_max` bytes, which the cluster setting `metadata_bytes_max` overrides.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            measured_bytes: None,
            added_bytes: 0,
        }
    }

    /// Must be called when the image has changed by records that were not admitted here.
    pub fn invalidate(&mut self) {
        self.measured_bytes = None;
    }

    /// Accounts for `records`, which are about to be applied to `image`. `record_bytes` is their encoded size.
    ///
    /// # Errors
    /// [`Rejection::PolicyViolation`] if they could take the image above the limit (invariant 1).
    pub fn admit(
        &mut self,
        image: &Image,
        records: &[MetadataRecord],
        record_bytes: usize,
    ) -> Result<(), DetailedRejection> {
        let growth = self.check(image, records, record_bytes)?;
        self.added_bytes = self.added_bytes.saturating_add(growth);
        Ok(())
    }

    /// Returns the most bytes that `records` would add, without accounting for them.
    ///
    /// # Errors
    /// As [`SizeLimit::admit`].
    pub fn check(
        &mut self,
        image: &Image,
        records: &[MetadataRecord],
        record_bytes: usize,
    ) -> Result<usize, DetailedRejection> {
        let partitions = records.iter().map(|record| added_partitions(image, record));
        let growth = record_bytes + PARTITION_BYTES * partitions.sum::<usize>();
        if records.iter().any(|record| is_limited(image, record)) {
            let stored = image.config().get(ClusterSetting::MetadataBytesMax);
            let bytes_max = stored.unwrap_or(self.bytes_max);
            let bytes = self.bytes_before(image, growth, bytes_max);
            if bytes + growth > bytes_max {
                let detail = format!(
                    "the cluster's metadata has {bytes} bytes and this change could add {growth}, which exceeds \
                     metadata_bytes_max ({bytes_max}); request fewer partitions, or delete topics or groups"
                );
                return Err(DetailedRejection::new(Rejection::PolicyViolation, detail));
            }
        }
        Ok(growth)
    }

    /// The size of the image, which is exact unless it certainly has room for `growth` (invariant 2).
    fn bytes_before(&mut self, image: &Image, growth: usize, bytes_max: usize) -> usize {
        if let Some(measured_bytes) = self.measured_bytes {
            let estimate = measured_bytes + self.added_bytes;
            if self.added_bytes == 0 || estimate + growth <= bytes_max {
                return estimate;
            }
        }
        let bytes = encoding::encoded_bytes(image);
        self.measured_bytes = Some(bytes);
        self.added_bytes = 0;
        bytes
    }
}

/// The partitions that a record adds, including the retry logs of a growing topic.
fn added_partitions(image: &Image, record: &MetadataRecord) -> usize {
    let with_retry_logs =
        |topic: TopicId, added: usize| added * (1 + image.retry_topics_on(topic).count());
    match record {
        MetadataRecord::TopicCreated(created) => created.partitions.len(),
        MetadataRecord::TopicRestored(restored) => restored.topic.partitions.len(),
        MetadataRecord::SubscriptionCreated(created) => created.partitions.len(),
        MetadataRecord::TopicChanged { topic, added, .. } => with_retry_logs(*topic, added.len()),
        MetadataRecord::SlotsMoved(moved) => with_retry_logs(moved.topic, moved.added.len()),
        MetadataRecord::SlotsMirrored(mirrored) => {
            with_retry_logs(mirrored.topic, mirrored.added.len())
        }
        _ => 0,
    }
}

/// Whether the limit applies to a record (invariant 1).
fn is_limited(image: &Image, record: &MetadataRecord) -> bool {
    match record {
        MetadataRecord::TopicCreated(created) => !created.internal,
        MetadataRecord::TopicChanged {
            topic,
            settings,
            added,
            ..
        } => {
            let current = image.topic(*topic);
            let current_bytes = current.map_or(0, |topic| topic.settings.explicit.value_bytes());
            !added.is_empty()
                || settings.explicit.value_bytes() > current_bytes.max(SETTING_BYTES_EXEMPT)
        }
        MetadataRecord::GroupConfigChanged(change) => {
            image.group_config(change.tenant, &change.group) == GroupConfig::EMPTY
                && change.values.iter().any(|(_, value)| value.is_some())
        }
        MetadataRecord::TopicRestored(_)
        | MetadataRecord::SubscriptionCreated(_)
        | MetadataRecord::SlotsMoved(_)
        | MetadataRecord::SlotsMirrored(_)
        | MetadataRecord::RedriveChanged(_, RedriveChange::Add(_)) => true,
        _ => false,
    }
}
