//! Creates a topic whose records are already in the object store.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use siphasher::sip::SipHasher24;

use super::topics::{TopicDefaults, TopicRequest, create_topic};
use crate::encoding::encoded_bytes;
use crate::ids::{LeaderEpoch, RandomId, TenantId, TopicId};
use crate::metadata::slots::SlotMap;
use crate::metadata::{
    Image, MetadataRecord, Partitioner, RemoteLog, Setting, SizeLimit, TopicRestored, TopicSettings,
};
use crate::rejection::{DetailedRejection, Rejection};
use crate::tier::TopicState;

/// A request to restore a topic.
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    /// The id under which the objects were copied.
    pub id: TopicId,
    /// The new topic. Its `configs` override the original settings.
    pub topic: TopicRequest,
    /// The last state of the original topic.
    pub original: TopicState,
    /// The remote log of each partition according to its newest manifest. It is empty if there is none.
    pub logs: Vec<RemoteLog>,
    /// The current time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// The topic that a [`RestoreRequest`] results in.
#[derive(Clone, Debug)]
pub struct RestoreOutcome {
    /// The original settings with the overrides of the request.
    pub settings: TopicSettings,
    /// The partitioner.
    pub partitioner: Partitioner,
    logs: Vec<RemoteLog>,
    slot_map: Option<SlotMap>,
}

impl RestoreRequest {
    /// Combines the original state, the manifests and the overrides.
    ///
    /// # Errors
    /// [`Rejection::InvalidConfig`] for an invalid override.
    pub fn outcome(&self) -> Result<RestoreOutcome, DetailedRejection> {
        let original = &self.original;
        let (mut settings, chosen) = original
            .description
            .settings
            .with_configs(&self.topic.configs)?;
        let is_hashed = |map: &SlotMap| map.partitioner() != Partitioner::Routed;
        let has_cutovers = original.slot_map.as_ref().is_some_and(is_hashed);
        settings.keep_hashes(original.description.settings.enforced_hashes(has_cutovers))?;
        let stored_logs = self.logs.iter().enumerate();
        let logs =
            Vec::from_iter(stored_logs.map(|(index, log)| original.restored_log(index, *log)));
        let slot_map = original.slot_map.clone();
        let partitioner = chosen.or(slot_map.as_ref().map(SlotMap::partitioner));
        let slot_map = slot_map
            .filter(|map| Some(map.partitioner()) == partitioner)
            .and_then(|map| map.restored(&logs));
        Ok(RestoreOutcome {
            settings,
            partitioner: partitioner.unwrap_or_default(),
            logs,
            slot_map,
        })
    }

    fn overrides(&self, setting: Setting) -> bool {
        let mut configs = self.topic.configs.iter();
        configs.any(|(name, _)| name == setting.name())
    }
}

impl RestoreOutcome {
    /// The partitions whose oldest segment retention deletes at `now_ms`, each with the setting that causes it. A partition
    /// that exceeds both limits is returned twice.
    pub fn deletions(&self, now_ms: u64) -> impl Iterator<Item = (u32, Setting)> {
        let limits = self.settings.retention();
        let manifests = (0..).zip(&self.logs);
        let manifests = manifests.filter_map(|(index, log)| Some((index, log.manifest?)));
        manifests.flat_map(move |(index, manifest)| {
            let later_bytes = manifest.bytes.saturating_sub(manifest.first_bytes);
            let is_expired = limits.is_expired(manifest.first_append_ms, now_ms);
            let is_too_large = limits.bytes.is_some_and(|limit| later_bytes >= limit);
            let by_time = is_expired.then_some((index, Setting::RetentionMs));
            let by_size = is_too_large.then_some((index, Setting::RetentionBytes));
            by_time.into_iter().chain(by_size)
        })
    }

    /// When the oldest segment exceeds `retention.ms`, in milliseconds since the Unix epoch.
    pub fn first_expiry_ms(&self) -> Option<u64> {
        let manifests = self.logs.iter().filter_map(|log| log.manifest);
        let oldest_ms = manifests.map(|manifest| manifest.first_append_ms).min()?;
        Some(oldest_ms.saturating_add(self.settings.retention().ms?))
    }
}

/// The first half of the id of a restored topic, by which a restore finds the objects of an interrupted attempt. The
/// second half is random, because an id is never reused.
pub fn restored_id_prefix(source: TopicId, tenant: TenantId, name: &str) -> [u8; 8] {
    let hasher = SipHasher24::new_with_key(source.bytes());
    let hash = hasher.hash(format!("{tenant}/{name}").as_bytes());
    hash.to_be_bytes()
}

/// Returns the record that creates the topic with its remote logs.
///
/// # Errors
/// Those of [`create_topic`], and [`Rejection::InvalidConfig`] if tiering is disabled, if keys would lose their order, or if an inherited retention limit
/// would delete restored records immediately. A dry run also fails with those of [`SizeLimit::admit`].
pub fn restore_topic(
    image: &Image,
    request: &RestoreRequest,
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let outcome = request.outcome()?;
    let defaults = TopicDefaults {
        topic: request.original.description.settings.clone(),
        ..defaults.clone()
    };
    // A dry run also needs the record, to check its size.
    let mut creation = TopicRequest {
        validate_only: false,
        ..request.topic.clone()
    };
    if outcome.partitioner == Partitioner::Routed && !request.overrides(Setting::Partitioner) {
        let value = Some(outcome.partitioner.name().into());
        creation
            .configs
            .push((Setting::Partitioner.name().into(), value));
    }
    let mut plan = create_topic(image, &creation, &defaults, random_id)?;
    check_settings(request, &outcome)
        .map_err(|detail| DetailedRejection::new(Rejection::InvalidConfig, detail))?;
    let Some(MetadataRecord::TopicCreated(mut topic)) = plan.records.pop() else {
        return Ok(Vec::new());
    };
    topic.topic = request.id;
    // The topic is not empty, so it continues the checks of the original instead of starting its own.
    topic.settings.placement = outcome.settings.placement;
    // A leader deletes only objects of earlier epochs, and the copied ones include those of deleted records.
    let logs = request.logs.iter().chain(&outcome.logs);
    let epochs = logs.flat_map(|log| [log.end_epoch, log.manifest.map(|manifest| manifest.epoch)]);
    let newest = epochs.flatten().max().unwrap_or_default();
    let restored = TopicRestored {
        topic,
        epoch: LeaderEpoch(newest.0.saturating_add(1).min(i32::MAX as u32)),
        logs: outcome.logs,
        slot_map: outcome.slot_map,
    };
    let records = alloc::vec![MetadataRecord::TopicRestored(restored.into())];
    if request.topic.validate_only {
        let record_bytes = records.iter().map(encoded_bytes).sum();
        SizeLimit::new(defaults.config.metadata_bytes_max).admit(image, &records, record_bytes)?;
        return Ok(Vec::new());
    }
    Ok(records)
}

/// Returns the record that gives up the restore of the topic `id`.
///
/// # Errors
/// [`Rejection::InvalidRequest`] if the topic exists.
pub fn abort_restore(image: &Image, id: TopicId) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let invalid = |detail: String| DetailedRejection::new(Rejection::InvalidRequest, detail);
    match image.topic(id) {
        Some(topic) => Err(invalid(format!(
            "the restore has created topic {}; delete that instead",
            topic.name
        ))),
        None => Ok(alloc::vec![MetadataRecord::RestoreAborted(id)]),
    }
}

fn check_settings(request: &RestoreRequest, outcome: &RestoreOutcome) -> Result<(), String> {
    if !outcome.settings.is_tiered() {
        return Err("remote.storage.enable must be true for a restored topic".into());
    }
    let had_slot_map = request.original.description.has_slot_map;
    if had_slot_map && outcome.slot_map.is_none() && outcome.settings.contract().needs_cutover() {
        return Err(
            "the original topic placed keys with a slot table that cannot be restored, so the messages of a key would lose \
             their order; restore it with corelog.order=none"
                .into(),
        );
    }
    let mut deletions = outcome.deletions(request.now_ms);
    if let Some((partition, setting)) = deletions.find(|(_, setting)| !request.overrides(*setting))
    {
        let name = setting.name();
        return Err(format!(
            "the original {name} would delete restored records of partition {partition} immediately; specify {name}, or set it to -1 to keep them all"
        ));
    }
    Ok(())
}
