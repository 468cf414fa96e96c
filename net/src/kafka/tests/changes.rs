//! Tests for converting config, CreatePartitions and DeleteRecords requests.

use corelog_engine::ids::Offset;
use corelog_engine::metadata::Topic;
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::DEFAULT_TENANT;
use corelog_wire::{
    AlterableConfig, CreatePartitionsAssignment, CreatePartitionsTopic, IncrementalAlterableConfig,
};

use super::{Cluster, text};
use crate::kafka::Addressing;
use crate::kafka::configs::{alter_configs_change, incremental_alter_configs_change};
use crate::kafka::partitions::{create_partitions_change, delete_before_offset};

fn with_topic<T>(test: impl FnOnce(&Topic) -> T) -> T {
    let mut cluster = Cluster::new();
    cluster.create("t", 1);
    test(cluster.image.topic_named(DEFAULT_TENANT, "t").unwrap())
}

fn incremental_config(
    name: &str,
    config_operation: i8,
    value: Option<&str>,
) -> IncrementalAlterableConfig {
    IncrementalAlterableConfig {
        name: text(name),
        config_operation,
        value: value.map(text),
    }
}

#[test]
fn incremental_config_operations_map_to_topic_changes() {
    with_topic(|topic| {
        let change = |operation, value| {
            let changes = [incremental_config("cleanup.policy", operation, value)];
            incremental_alter_configs_change(topic.id, &changes)
                .unwrap()
                .settings
                .remove(0)
                .1
        };
        assert_eq!(change(0, Some("delete")).as_deref(), Some("delete"));
        assert_eq!(change(1, None), None);
        for (operation, appends) in [(2, true), (3, false)] {
            let changes = [incremental_config(
                "cleanup.policy",
                operation,
                Some("delete"),
            )];
            let edit = incremental_alter_configs_change(topic.id, &changes)
                .unwrap()
                .list_edits
                .remove(0);
            assert_eq!((edit.items.as_str(), edit.appends), ("delete", appends));
        }
        let rejection_for = |changes: &[_]| {
            incremental_alter_configs_change(topic.id, changes)
                .unwrap_err()
                .rejection
        };
        for operation in [0, 2, 4, -1] {
            let changes = [incremental_config("cleanup.policy", operation, None)];
            assert_eq!(rejection_for(&changes), Rejection::InvalidRequest);
        }
        let duplicates =
            [0, 1].map(|operation| incremental_config("retention.ms", operation, Some("5")));
        assert_eq!(rejection_for(&duplicates), Rejection::InvalidRequest);
    });
}

#[test]
fn alter_configs_resets_unspecified_settings() {
    let config = |value| AlterableConfig {
        name: text("segment.ms"),
        value,
    };
    with_topic(|topic| {
        let change = alter_configs_change(topic.id, &[config(Some(text("7")))]).unwrap();
        assert!(change.replaces_settings);
        assert_eq!(change.settings, [("segment.ms".into(), Some("7".into()))]);
        let rejection = alter_configs_change(topic.id, &[config(None)]).unwrap_err();
        assert_eq!(rejection.rejection, Rejection::InvalidRequest);
    });
}

fn create_partitions_request(count: i32) -> CreatePartitionsTopic {
    CreatePartitionsTopic {
        name: text("t"),
        count,
        assignments: Some(vec![CreatePartitionsAssignment {
            broker_ids: vec![1_003],
        }]),
    }
}

#[test]
fn create_partitions_maps_node_ids_to_brokers() {
    with_topic(|topic| {
        for (addressing, broker) in [(Addressing::Brokers, 1_003), (Addressing::Cores, 3)] {
            let change =
                create_partitions_change(topic, &create_partitions_request(2), addressing, false);
            assert_eq!(change.assignments, [[broker]]);
        }
    });
}

#[test]
fn negative_counts_and_offsets_are_normalized_or_rejected() {
    with_topic(|topic| {
        let change = create_partitions_change(
            topic,
            &create_partitions_request(2),
            Addressing::Brokers,
            true,
        );
        assert_eq!((change.partitions, change.validate_only), (Some(2), true));
        assert_eq!(
            create_partitions_change(
                topic,
                &create_partitions_request(-2),
                Addressing::Brokers,
                true
            )
            .partitions,
            Some(0)
        );
    });
    assert_eq!(delete_before_offset(-1), Ok(None));
    assert_eq!(delete_before_offset(7), Ok(Some(Offset(7))));
    assert_eq!(
        delete_before_offset(-2),
        Err(Rejection::OffsetOutOfRange(None))
    );
}
