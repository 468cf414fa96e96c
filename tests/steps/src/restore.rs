//! Topics of another cluster in an object store.

use std::fs;
use std::path::Path;

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{ManifestSummary, RemoteLog, TopicSettings};
use corelog_engine::tier::format::{Manifest, ObjectName, TopicDescription, encode};
use serde_json::{Value, json};

/// Writes the manifest of a topic of another cluster, whose records have expired. Returns a request to restore it.
pub fn write_expired_topic(directory: &Path) -> Value {
    write_manifest(directory, 0, |_| {})
}

/// Like [`write_expired_topic`], for any partition and description.
pub fn write_manifest(
    directory: &Path,
    partition: u32,
    edit: impl FnOnce(&mut TopicDescription),
) -> Value {
    let cluster = "1".repeat(32);
    let topic = TopicId([2; 16]);
    let configs = [("remote.storage.enable".into(), Some("true".into()))];
    let mut manifest = Manifest {
        log: RemoteLog {
            end: Offset(1),
            manifest: Some(ManifestSummary::default()),
            ..RemoteLog::default()
        },
        topic: TopicDescription {
            partitions: 1,
            has_slot_map: true,
            settings: TopicSettings::default().with_configs(&configs).unwrap().0,
            ..TopicDescription::default()
        },
        ..Manifest::default()
    };
    edit(&mut manifest.topic);
    let id = PartitionId {
        topic,
        partition: PartitionIndex(partition),
    };
    let path = directory
        .join(&cluster)
        .join(ObjectName::manifest_of(&manifest.log).unwrap().path(id));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, encode(&manifest)).unwrap();
    json!({
        "cluster_id": cluster,
        "topic_id": topic.to_string(),
        "tenant": "default",
        "name": "restored",
        "settings": { "retention.ms": "-1" },
    })
}
