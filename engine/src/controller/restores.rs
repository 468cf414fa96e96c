//! Creates a topic whose records are already in the object store.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use siphasher::sip::SipHasher24;

use super::RandomId;
use super::topics::{TopicDefaults, TopicRequest, create_topic};
use crate::disk::DiskLevel;
use crate::ids::{LeaderEpoch, TenantId, TopicId};
use crate::metadata::{
    DetailedRejection, Image, MetadataRecord, RemoteLog, Setting, TopicRestored, TopicSettings,
};
use crate::rejection::Rejection;

/// A request to restore a topic.
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    /// The id under which the objects were copied.
    pub id: TopicId,
    /// The new topic. Its `configs` override `settings`.
    pub topic: TopicRequest,
    /// The settings of the original topic.
    pub settings: TopicSettings,
    /// Whether the original topic had the `routed` partitioner or a cutover.
    pub had_slot_map: bool,
    /// The remote log of each partition.
    pub logs: Vec<RemoteLog>,
    /// The current time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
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
/// would delete restored records immediately.
pub fn restore_topic(
    image: &Image,
    request: &RestoreRequest,
    defaults: &TopicDefaults,
    disk: DiskLevel,
    random_id: RandomId<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let defaults = TopicDefaults {
        topic: request.settings.clone(),
        ..defaults.clone()
    };
    let mut plan = create_topic(image, &request.topic, &defaults, disk, random_id)?;
    check_settings(request, &plan.settings)?;
    let Some(MetadataRecord::TopicCreated(mut topic)) = plan.records.pop() else {
        return Ok(Vec::new());
    };
    topic.topic = request.id;
    let logs = request.logs.clone();
    let epochs = logs
        .iter()
        .flat_map(|it| [it.end_epoch, it.manifest.map(|it| it.epoch)]);
    let newest = epochs.flatten().max().unwrap_or_default();
    let epoch = LeaderEpoch(newest.0.saturating_add(1).min(i32::MAX as u32));
    let restored = Box::new(TopicRestored { topic, epoch, logs });
    Ok(alloc::vec![MetadataRecord::TopicRestored(restored)])
}

fn check_settings(
    request: &RestoreRequest,
    settings: &TopicSettings,
) -> Result<(), DetailedRejection> {
    let invalid = |detail| Err(DetailedRejection::new(Rejection::InvalidConfig, detail));
    if !settings.is_tiered() {
        return invalid("remote.storage.enable must be true for a restored topic".into());
    }
    if request.had_slot_map && settings.contract().is_ordered() {
        return invalid(
            "the original topic placed keys with a slot table, which is not restored, so the messages of a key would lose \
             their order; restore it with corelog.key_order=relaxed and corelog.on_failure=dead-letter"
                .into(),
        );
    }
    let limits = settings.retention();
    for oldest in request.logs.iter().filter_map(|it| it.manifest) {
        let later_bytes = oldest.bytes.saturating_sub(oldest.first_bytes);
        let is_expired = limits.is_expired(oldest.first_append_ms, request.now_ms);
        let is_too_large = limits.bytes.is_some_and(|it| later_bytes >= it);
        for (setting, deletes) in [
            (Setting::RetentionMs, is_expired),
            (Setting::RetentionBytes, is_too_large),
        ] {
            let name = setting.name();
            if deletes && !request.topic.configs.iter().any(|it| it.0 == name) {
                return invalid(format!(
                    "the original {name} would delete restored records immediately; specify {name}, or set it to -1 to keep them all"
                ));
            }
        }
    }
    Ok(())
}
