//! What changes of settings, of partitions and of records ask the engine.

use corelog_engine::identity::Offset;
use corelog_engine::metadata::{DEFAULT_TENANT, Topic};
use corelog_engine::rejection::Rejection;
use corelog_wire::{
    AlterableConfig, CreatePartitionsAssignment, CreatePartitionsTopic, IncrementalAlterableConfig,
};

use super::{Cluster, text};
use crate::kafka::Addressing;
use crate::kafka::configs::{RESOURCE_BROKER, check_alterable, increments, replacement};
use crate::kafka::partitions::{deletion_end, more_partitions};

fn with_topic<T>(test: impl FnOnce(&Topic) -> T) -> T {
    let mut cluster = Cluster::new();
    cluster.create("t", 1);
    test(cluster.image.topic_named(DEFAULT_TENANT, "t").unwrap())
}

fn increment(name: &str, config_operation: i8, value: Option<&str>) -> IncrementalAlterableConfig {
    IncrementalAlterableConfig {
        name: text(name),
        config_operation,
        value: value.map(text),
    }
}

#[test]
fn each_operation_on_a_setting_says_what_it_is_to_be() {
    with_topic(|topic| {
        let change = |operation, value| {
            let changes = [increment("cleanup.policy", operation, value)];
            increments(topic, &changes).unwrap().settings.remove(0).1
        };
        assert_eq!(change(0, Some("delete")).as_deref(), Some("delete"));
        assert_eq!(change(1, None), None);
        for (operation, appends) in [(2, true), (3, false)] {
            let changes = [increment("cleanup.policy", operation, Some("delete"))];
            let edit = increments(topic, &changes).unwrap().list_edits.remove(0);
            assert_eq!((edit.items.as_str(), edit.appends), ("delete", appends));
        }
        let refused = |changes: &[_]| increments(topic, changes).unwrap_err().rejection;
        for operation in [0, 2, 4, -1] {
            let changes = [increment("cleanup.policy", operation, None)];
            assert_eq!(refused(&changes), Rejection::InvalidRequest);
        }
        let twice = [0, 1].map(|operation| increment("retention.ms", operation, Some("5")));
        assert_eq!(refused(&twice), Rejection::InvalidRequest);
    });
}

#[test]
fn a_replacement_names_values_and_leaves_the_rest_to_defaults() {
    let config = |value| AlterableConfig {
        name: text("segment.ms"),
        value,
    };
    with_topic(|topic| {
        let change = replacement(topic, &[config(Some(text("7")))]).unwrap();
        assert!(change.replaces_settings);
        assert_eq!(change.settings, [("segment.ms".into(), Some("7".into()))]);
        let refusal = replacement(topic, &[config(None)]).unwrap_err();
        assert_eq!(refusal.rejection, Rejection::InvalidRequest);
    });
    assert!(check_alterable(RESOURCE_BROKER).is_err());
}

fn wanted(count: i32) -> CreatePartitionsTopic {
    CreatePartitionsTopic {
        name: text("t"),
        count,
        assignments: Some(vec![CreatePartitionsAssignment {
            broker_ids: vec![1_003],
        }]),
    }
}

#[test]
fn more_partitions_go_to_the_brokers_of_the_nodes_that_are_named() {
    with_topic(|topic| {
        for (addressing, broker) in [(Addressing::Brokers, 1_003), (Addressing::Cores, 3)] {
            let change = more_partitions(topic, &wanted(2), addressing, false);
            assert_eq!(change.assignments, [[broker]]);
        }
    });
}

#[test]
fn counts_and_offsets_below_zero_ask_for_nothing() {
    with_topic(|topic| {
        let change = more_partitions(topic, &wanted(2), Addressing::Brokers, true);
        assert_eq!((change.partitions, change.validate_only), (Some(2), true));
        assert_eq!(
            more_partitions(topic, &wanted(-2), Addressing::Brokers, true).partitions,
            Some(0)
        );
    });
    assert_eq!(deletion_end(-1), Ok(None));
    assert_eq!(deletion_end(7), Ok(Some(Offset(7))));
    assert_eq!(deletion_end(-2), Err(Rejection::OffsetOutOfRange));
}
