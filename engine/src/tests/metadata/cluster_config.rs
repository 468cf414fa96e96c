//! Cluster settings and topic defaults.

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use super::{BROKER, apply_all, config, image_with_broker, request, sequential_ids};
use crate::controller::{
    StartupConfig, TopicChange, TopicDefaults, change_config, change_topic, create_topic,
};
use crate::ids::{BrokerId, RandomId, TopicId};
use crate::metadata::{
    ClusterConfigChange, ClusterSetting, Config, ConfigSource, Image, MetadataRecord, Setting,
    TopicSettings, settings::Domain,
};
use crate::rejection::DetailedRejection;

const DAY_MS: u64 = 86_400_000;

/// Parses `NAME=VALUE` to set a value, and `NAME` to reset one.
fn change(broker: Option<BrokerId>, text: &str) -> ClusterConfigChange {
    let values = text.split(' ').map(|entry| match entry.split_once('=') {
        Some((name, value)) => config(name, value),
        None => (entry.into(), None),
    });
    ClusterConfigChange {
        broker,
        replaces: false,
        values: values.collect(),
    }
}

fn set(image: &mut Image, broker: Option<BrokerId>, text: &str) -> Result<(), DetailedRejection> {
    let records = change_config(image, &change(broker, text))?;
    apply_all(image, &records);
    assert_eq!(
        Image::decode_snapshot(&image.encode_snapshot()).as_ref(),
        Ok(&*image)
    );
    Ok(())
}

fn create(image: &mut Image, name: &str, ids: RandomId<'_>) -> TopicId {
    let defaults = TopicDefaults::default().with_config(image);
    let plan = create_topic(image, &request(name, -1), &defaults, ids).unwrap();
    apply_all(image, &plan.records);
    plan.topic
}

fn alter(image: &mut Image, topic: TopicId, replaces_settings: bool, text: &str) -> TopicSettings {
    let defaults = TopicDefaults::default().with_config(image);
    let change = TopicChange {
        topic,
        settings: change(None, text).values,
        replaces_settings,
        ..TopicChange::default()
    };
    let plan = change_topic(image, &change, &defaults, &mut sequential_ids()).unwrap();
    apply_all(image, &plan.records);
    plan.settings
}

#[test]
fn value_comes_from_the_broker_then_the_cluster_then_the_startup_configuration() {
    let mut image = image_with_broker(1);
    let initial = image.clone();
    let mut startup = StartupConfig::default();
    startup.set(ClusterSetting::LogLevel, "warn");
    for (broker, text, value, source) in [
        (
            Some(BROKER),
            "log_level=INFO,openraft=warn",
            "info,openraft=warn",
            ConfigSource::Broker,
        ),
        (
            None,
            "log_level=debug",
            "info,openraft=warn",
            ConfigSource::Broker,
        ),
        (Some(BROKER), "log_level", "debug", ConfigSource::Cluster),
        (None, "log_level", "warn", ConfigSource::Startup),
    ] {
        set(&mut image, broker, text).unwrap();
        let described = &startup.describe(&image, Some(BROKER))[ClusterSetting::LogLevel as usize];
        assert_eq!(
            (described.value.as_str(), described.source),
            (value, source)
        );
    }
    assert_eq!(image, initial);
}

#[test]
fn invalid_change_is_rejected_as_a_whole() {
    let mut image = image_with_broker(1);
    let initial = image.clone();
    for (broker, text, reason) in [
        (None, "topics_max=5 cores=2", "cores is not a setting"),
        (None, "topics_max=5 num.partitions=0", "from 1 to 10000"),
        (None, "default_partitions=2 num.partitions=3", "given twice"),
        (None, "log_level=verbose", "must be a level"),
        (None, "log_level=", "must be a level"),
        (None, "object_grace_ms=900000", "less than object_grace_ms"),
        (
            None,
            "default_partitions=9 partitions_per_topic_max=8",
            "at most",
        ),
        (Some(BROKER), "topics_max=5", "equal on all brokers"),
        (Some(BrokerId(9)), "log_level=warn", "broker 9"),
    ] {
        let error = set(&mut image, broker, text).unwrap_err();
        assert!(error.detail.contains(reason), "{text}: {error}");
        let record = MetadataRecord::ClusterConfigChanged(change(broker, text));
        assert!(image.apply(&record).is_err());
        assert_eq!(image, initial);
    }
    assert!(set(&mut image, None, "default_replication_factor=2").is_err());
}

#[test]
fn all_defaults_can_be_stored_in_one_record() {
    let mut image = image_with_broker(1);
    let defaults = ClusterSetting::ALL
        .iter()
        .map(|setting| config(setting.kafka_name(), &setting.default_value()));
    let change = ClusterConfigChange {
        values: defaults.collect(),
        ..ClusterConfigChange::default()
    };
    let records = change_config(&image, &change).unwrap();
    assert_eq!(
        vec![MetadataRecord::decode(&records[0].encode()).unwrap()],
        records
    );
    apply_all(&mut image, &records);
    assert_eq!(image.config().stored_count(), ClusterSetting::ALL.len());
    assert_eq!(change_config(&image, &change), Ok(Vec::new()));
    create(&mut image, "orders", &mut sequential_ids());
}

#[test]
fn new_topic_keeps_its_records_for_a_day() {
    let mut image = image_with_broker(1);
    let topic = create(&mut image, "orders", &mut sequential_ids());
    assert_eq!(
        image.topic(topic).unwrap().settings.retention_ms,
        Some(DAY_MS)
    );
}

#[test]
fn reset_topic_setting_returns_to_the_cluster_default() {
    let mut image = image_with_broker(1);
    set(
        &mut image,
        None,
        "min.insync.replicas=2 log.retention.ms=-1",
    )
    .unwrap();
    let topic = create(&mut image, "orders", &mut sequential_ids());
    let created = image.topic(topic).unwrap().settings.clone();
    assert_eq!(
        (created.min_insync_replicas(), created.retention_ms),
        (2, None)
    );
    assert!(!created.explicit.contains(Setting::RetentionMs));

    alter(
        &mut image,
        topic,
        false,
        "min.insync.replicas=3 retention.ms=5",
    );
    assert_eq!(
        alter(&mut image, topic, false, "min.insync.replicas retention.ms"),
        created
    );
}

#[test]
fn misspelled_setting_gets_a_suggestion() {
    let error = |name: &str| ClusterSetting::find(name).unwrap_err().detail;
    for (name, suggestion) in [
        ("default_retension_ms", "mean default_retention_ms?"),
        ("LOG-LEVEL", "mean log_level?"),
        ("retention.ms", "mean log.retention.ms?"),
    ] {
        assert!(error(name).contains(suggestion), "{}", error(name));
    }
    for name in ["cores", "data_dir", &"é".repeat(32), &"x".repeat(65)] {
        assert!(!error(name).contains("did you mean"), "{name}");
    }
}

#[test]
fn each_field_holds_the_whole_range_of_its_setting() {
    let mut config = Config::default();
    for &setting in ClusterSetting::ALL {
        if let Domain::Integer { min, max, .. } = setting.domain()
            && config.get(setting).is_some()
        {
            for value in [min, max].map(|bound| bound.to_string()) {
                config.set(setting, &value).unwrap();
                assert_eq!(config.get(setting), Some(value));
            }
        }
    }
}
