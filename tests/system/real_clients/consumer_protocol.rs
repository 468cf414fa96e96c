//! A group migrates from the classic protocol to the consumer protocol (KIP-848) and back, without ever
//! being empty.

use std::collections::BTreeSet;

use corelog_harness::clients::{Client, Consumer, Load, installed};
use corelog_harness::{kafka, wait};
use corelog_wire::ListGroupsRequest;

use super::cluster::ClusterFixture;
use super::leader_changes::while_leaders_move;
use super::setup::{configure_group, create_topic, start_kafka};
use super::{for_each_client, groups};

fn clients() -> Vec<&'static Client> {
    installed()
        .into_iter()
        .filter(|client| client.with_consumer_protocol().is_some())
        .collect()
}

#[test]
#[ignore = "requires the Python clients"]
fn groups_migrate_online() {
    let cluster = ClusterFixture::three_zones();
    for_each_client("migration", &clients(), |client| {
        check_migration(client, &cluster.bootstrap_servers)
    });
}

#[test]
#[ignore = "requires Apache Kafka"]
fn groups_migrate_online_on_kafka() {
    if let Some(kafka) = start_kafka() {
        for_each_client("migration", &clients(), |client| {
            check_migration(client, kafka.info("plaintext"))
        });
    }
}

#[test]
#[ignore = "requires the full client matrix"]
fn members_rebalance_during_leader_changes() {
    let cluster = ClusterFixture::three_zones();
    let clients = clients();
    let topics = Vec::from_iter(clients.iter().map(|client| groups::topic(client)));
    for (client, topic) in clients.iter().zip(&topics) {
        let settings = [
            ("consumer.heartbeat.interval.ms", "500"),
            ("consumer.session.timeout.ms", "10000"),
        ];
        configure_group(
            &cluster.bootstrap_servers,
            &format!("workers-{}", client.name),
            &settings,
        );
        cluster.create_topic(topic, 4);
    }
    while_leaders_move(cluster.zones().unwrap(), &topics, || {
        for_each_client("rebalance", &clients, |client| {
            groups::check_rebalance_on_join_and_leave(
                &client.with_consumer_protocol().unwrap(),
                &cluster,
            );
        });
    });
}

fn group_type(brokers: &str, group: &str) -> Option<String> {
    let list = |address| {
        kafka::Connection::open(address)
            .unwrap()
            .request(&ListGroupsRequest::default(), 5)
            .unwrap()
            .groups
    };
    let listed = brokers
        .split(',')
        .flat_map(list)
        .find(|listed| listed.group_id == group)?;
    Some(listed.group_type.to_lowercase())
}

fn check_migration(classic: &Client, brokers: &str) {
    let upgraded = classic.with_consumer_protocol().unwrap();
    let name = classic.name;
    configure_group(brokers, name, &[("consumer.heartbeat.interval.ms", "500")]);
    create_topic(brokers, name, 4);
    let mut members: Vec<Consumer> = Vec::new();
    // In each phase the oldest member may leave, and then another may join.
    let phases = [
        ("classic", false, Some(classic), "classic"),
        ("upgrading", false, Some(&upgraded), "consumer"),
        ("upgraded", true, Some(&upgraded), "consumer"),
        ("downgrading", true, Some(classic), "consumer"),
        ("downgraded", true, None, "classic"),
    ];
    for (prefix, leaves, joins, expected_type) in phases {
        if leaves {
            members.remove(0).close();
        }
        members.extend(joins.map(|client| client.consume(brokers, name, Some(name))));
        let count = members.len();
        let (newest, others) = members.split_last_mut().unwrap();
        newest.wait(&format!("an even assignment when {prefix}"), |newest| {
            let assigned = Vec::from_iter(others.iter().chain([newest]).map(Consumer::assigned));
            assigned
                .iter()
                .all(|partitions| partitions.len() == 4 / count)
                && BTreeSet::from_iter(assigned.iter().flatten()).len() == 4
        });
        wait::for_state(
            || group_type(brokers, name),
            |reported| reported.as_deref() == Some(expected_type),
        );
        let load = Load {
            topic: name,
            prefix,
            codecs: &["none"],
            count: 50,
            pause_ms: 0,
        };
        classic.produce(brokers, &load);
        let consumed = |newest: &Consumer| {
            let records = others.iter().chain([newest]).flat_map(Consumer::records);
            Vec::from_iter(records.filter(|record| record.key.starts_with(prefix)))
        };
        newest.wait(&format!("the records when {prefix}"), |newest| {
            consumed(newest).len() >= load.len()
        });
        load.check(&consumed(newest));
    }
    // The last member joined long after the first records were committed.
    assert!(
        members
            .remove(0)
            .close()
            .iter()
            .all(|record| !record.key.starts_with("classic")),
        "{name}"
    );
}
