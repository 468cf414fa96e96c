//! Storage of topic settings, and concurrent changes of them.

use alloc::{format, string::ToString, vec};

use super::{config, create, image_with_broker, request, sequential_ids};
use crate::controller::{TopicChange, TopicDefaults, change_topic, delete_topic};
use crate::ids::TopicId;
use crate::log::LogSettings;
use crate::metadata::settings::Domain;
use crate::metadata::{
    ApplyError, Image, ListEdit, MetadataRecord, Partitioner, Setting, TopicSettings,
};
use crate::partition::log_settings;

fn image_with_topic() -> (Image, TopicId) {
    let mut image = image_with_broker(1);
    create(&mut image, &request("orders", 1), &mut sequential_ids());
    let topic = image.topics().next().unwrap().id;
    (image, topic)
}

fn set(topic: TopicId, key: &str, value: &str) -> TopicChange {
    TopicChange {
        topic,
        settings: vec![config(key, value)],
        ..TopicChange::default()
    }
}

fn record_for(image: &Image, change: &TopicChange) -> MetadataRecord {
    let defaults = TopicDefaults::default();
    let plan = change_topic(image, change, &defaults, &mut sequential_ids());
    let [record] = plan.unwrap().records.try_into().unwrap();
    record
}

#[test]
fn compaction_settings_are_combined_as_in_kafka() {
    let parse = |configs: &[_]| {
        TopicSettings::default()
            .with_configs(configs)
            .map(|configured| configured.0)
    };
    for (policy, deletes) in [
        ("compact", false),
        ("compact,delete", true),
        ("delete, compact", true),
    ] {
        let settings = parse(&[config("cleanup.policy", policy)]).unwrap();
        assert!(settings.is_compacted());
        assert_eq!(settings.retention().ms.is_some(), deletes);
        assert_eq!(settings.allows_record_deletion(), deletes);
        let tiered = parse(&[
            config("cleanup.policy", policy),
            config("remote.storage.enable", "true"),
        ]);
        assert!(tiered.is_err());
    }
}

#[test]
fn changes_computed_from_a_stale_image_are_not_applied() {
    let (mut image, topic) = image_with_topic();
    let tag = image.topic(topic).unwrap().tag();
    let grow = TopicChange {
        partitions: Some(2),
        ..set(topic, "segment.ms", "6")
    };
    let apparent_no_op = TopicChange {
        topic,
        replaces_settings: true,
        ..TopicChange::default()
    };
    let stale = [
        record_for(&image, &set(topic, "flush.ms", "6")),
        record_for(&image, &grow),
        record_for(&image, &apparent_no_op),
        delete_topic(&image, topic, Some(tag)).unwrap().remove(0),
    ];
    image
        .apply(&record_for(&image, &set(topic, "min.insync.replicas", "2")))
        .unwrap();
    let before = image.clone();
    let conflict = Err(ApplyError::TopicChanged {
        topic,
        expected: tag,
        actual: image.topic(topic).unwrap().tag(),
    });
    for record in stale {
        assert_eq!(MetadataRecord::decode(&record.encode()).unwrap(), record);
        assert_eq!(image.apply(&record), conflict);
        assert_eq!(image, before);
    }
    image.apply(&record_for(&image, &grow)).unwrap();
    let changed = image.topic(topic).unwrap();
    assert_eq!(
        (changed.partition_count(), changed.settings.segment_ms),
        (2, 6)
    );
    assert_eq!(changed.settings.min_insync_replicas(), 2);
}

#[test]
fn list_edits_apply_to_the_current_value() {
    let (mut image, topic) = image_with_topic();
    let name = Setting::LeaderThrottledReplicas.name();
    for (items, appends, expected) in [
        ("0:1, 0:2", true, "0:1,0:2"),
        ("0:1,1:1", true, "0:1,0:2,1:1"),
        ("0:2,9:9", false, "0:1,1:1"),
    ] {
        let edit = ListEdit {
            name: name.into(),
            items: items.into(),
            appends,
        };
        let change = TopicChange {
            topic,
            list_edits: vec![edit],
            ..TopicChange::default()
        };
        image.apply(&record_for(&image, &change)).unwrap();
        let described = image
            .topic(topic)
            .unwrap()
            .settings
            .describe(Partitioner::Murmur2);
        assert_eq!(
            described
                .iter()
                .find(|setting| setting.name == name)
                .unwrap()
                .value,
            expected
        );
    }
}

#[test]
fn long_values_survive_a_snapshot_and_are_bounded() {
    let (mut image, topic) = image_with_topic();
    let name = Setting::FollowerThrottledReplicas.name();
    image
        .apply(&record_for(
            &image,
            &set(topic, name, &"0:1,".repeat(8_000)),
        ))
        .unwrap();
    assert_eq!(
        Image::decode_snapshot(&image.encode_snapshot()).unwrap(),
        image
    );
    let too_long = [config(name, &"0:1,".repeat(9_000))];
    TopicSettings::default()
        .with_configs(&too_long)
        .unwrap_err();
}

#[test]
fn empty_cleanup_policy_disables_retention() {
    let configs = [config("cleanup.policy", ""), config("retention.bytes", "1")];
    let (settings, _) = TopicSettings::default().with_configs(&configs).unwrap();
    let log = log_settings(&settings, false, &LogSettings::default());
    assert_eq!((log.retention_ms, log.retention_bytes), (None, None));
}

#[test]
fn long_settings_of_all_topics_fit_in_a_snapshot() {
    let mut image = image_with_broker(1);
    let mut ids = sequential_ids();
    let list = "1000000000:1000000000,".repeat(1_400);
    let long = |index: usize| {
        let mut topic = request(&format!("topic-{index}"), 1);
        topic.configs = vec![config("leader.replication.throttled.replicas", &list)];
        topic
    };
    let mut count = 0;
    while let Ok(planned) = super::plan(&image, &long(count), &mut ids) {
        super::apply_all(&mut image, &planned.records);
        count += 1;
        assert!(count * list.len() < 70 << 20);
    }
    assert!(count * list.len() > 64 << 20);
    create(&mut image, &request("short", 1), &mut ids);
    let topic = image.topic_named("default", "topic-0").unwrap().id;
    record_for(&image, &set(topic, "retention.ms", "1"));
}

#[test]
fn the_fields_of_a_new_topic_have_the_defaults_of_their_rows() {
    for described in TopicSettings::default().describe(Partitioner::default()) {
        let default = match Setting::named(described.name).unwrap().domain() {
            Domain::Integer { default, .. } => default.to_string(),
            Domain::Choice(names) => names[0].into(),
            _ => continue,
        };
        assert_eq!(described.value, default, "{}", described.name);
    }
}
