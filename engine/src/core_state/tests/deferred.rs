//! Deferred creation of the logs of large topics.

use std::string::String;
use std::vec::Vec;

use super::cluster::{Cluster, orders};
use super::harness::{ORDERS, partition};
use crate::effect::Event;
use crate::ids::{BrokerId, CoreIndex, LeaderEpoch, LogId, Offset};
use crate::metadata::{
    MetadataRecord, PartitionAssignment, Partitioner, ReplicaAssignment, TopicCreated,
};
use crate::partition::protocol::ControlRequest;
use crate::rejection::Rejection;
use crate::tenant::DEFAULT_TENANT;

/// A cluster with an unopened topic whose partitions are all deferred and led by broker 1.
fn cluster_with(partitions: usize, background_starts_max: usize) -> Cluster {
    cluster_of(3, partitions, background_starts_max)
}

/// Like [`cluster_with`]. Only the first three brokers have replicas.
fn cluster_of(brokers: u32, partitions: usize, background_starts_max: usize) -> Cluster {
    let mut cluster = Cluster::empty(brokers, |settings| {
        settings.replication.eager_partitions_max = 0;
        settings.replication.background_starts_max = background_starts_max;
    });
    let assignment = |index: usize| {
        let replica = |broker: u32| ReplicaAssignment {
            broker: BrokerId(broker),
            log_id: LogId((index as u128 * 4 + u128::from(broker)).to_be_bytes()),
            core: CoreIndex(0),
        };
        PartitionAssignment {
            leader: BrokerId(1),
            replicas: (1..=3).map(replica).collect(),
        }
    };
    cluster.commit(MetadataRecord::TopicCreated(TopicCreated {
        topic: ORDERS,
        tenant: String::from(DEFAULT_TENANT),
        tenant_id: None,
        name: String::from("orders"),
        partitioner: Partitioner::Murmur2,
        slots: 64 * partitions as u32,
        internal: false,
        settings: Default::default(),
        partitions: (0..partitions).map(assignment).collect(),
    }));
    cluster
}

fn initialized_logs(cluster: &Cluster, broker: u32) -> usize {
    let replicas = cluster.core(broker).replicas();
    replicas
        .filter(|replica| replica.log().is_initialized())
        .count()
}

fn confirm_metadata(cluster: &mut Cluster) {
    cluster.step(1, Event::MetadataCurrent(cluster.now().monotonic));
}

#[test]
fn deferred_leader_serves_reads_without_files_until_the_first_write() {
    let mut cluster = cluster_with(1, 0);
    cluster.advance_ms(30_000);
    confirm_metadata(&mut cluster);
    assert_eq!(cluster.latest_offset(1), Ok(Offset::ZERO));
    assert!(cluster.fetch(1, 0).unwrap().batches.is_empty());
    assert!(cluster.core(1).health().degraded.is_empty());
    assert!((1..=3).all(|broker| initialized_logs(&cluster, broker) == 0));

    (2..=3).for_each(|broker| cluster.stall(broker, true));
    let id = cluster.send_publish(1, orders(), 0);
    cluster.advance_ms(1_000);
    assert!(cluster.published(1, id).is_none());
    assert_eq!(cluster.latest_offset(1), Ok(Offset::ZERO));
    (2..=3).for_each(|broker| cluster.stall(broker, false));
    cluster.advance_ms(100);
    cluster.published(1, id).unwrap().unwrap();
    cluster.assert_logs_match();
    assert!(cluster.controller_reports.is_empty());

    // From now on, only the followers renew the lease.
    cluster.isolate(1, true);
    cluster.advance_ms(3_000);
    confirm_metadata(&mut cluster);
    assert_eq!(cluster.latest_offset(1), Err(Rejection::NotLeader));
}

#[test]
fn followers_that_create_their_logs_get_few_probes() {
    let mut cluster = cluster_with(1, 0);
    cluster.run();
    (2..=3).for_each(|broker| cluster.stall(broker, true));
    let id = cluster.send_publish(1, orders(), 0);
    let mut probes = 0;
    for _ in 0..500 {
        cluster.tick(10);
        while cluster.complete_one() {}
        probes += cluster.messages.len();
        cluster.run();
    }
    assert!((2..=12).contains(&probes), "{probes} probes");

    (2..=3).for_each(|broker| cluster.stall(broker, false));
    cluster.run();
    cluster.published(1, id).unwrap().unwrap();
    assert_eq!(cluster.latest_offset(1), Ok(Offset(1)));
}

#[test]
fn deferred_leader_needs_current_metadata() {
    let mut cluster = cluster_with(1, 0);
    cluster.advance_ms(3_000);
    cluster.step(1, Event::ControllerResponded);
    assert_eq!(cluster.latest_offset(1), Err(Rejection::NotLeader));
    assert_eq!(cluster.publish(1, 0).unwrap_err(), Rejection::NotLeader);
    assert!(!cluster.core(1).health().degraded[0].is_available);
    confirm_metadata(&mut cluster);
    cluster.publish(1, 0).unwrap();

    let mut cluster = cluster_with(1, 0);
    cluster.run();
    cluster.elect(orders());
    assert_eq!(cluster.latest_offset(1), Err(Rejection::NotLeader));
}

#[test]
fn background_starts_are_limited_and_outlast_a_missing_quorum() {
    let mut cluster = cluster_with(10, 2);
    cluster.isolate(1, true);
    cluster.advance_ms(1_000);
    assert_eq!(initialized_logs(&cluster, 1), 2);
    cluster.advance_ms(6_000);
    assert_eq!(initialized_logs(&cluster, 1), 4);
    cluster.isolate(1, false);
    cluster.advance_ms(2_000);
    assert!((1..=3).all(|broker| initialized_logs(&cluster, broker) == 10));
}

#[test]
fn first_writes_are_accepted_and_healthy_beyond_the_background_limit() {
    let mut cluster = cluster_with(300, 0);
    cluster.run();
    let send = |index| cluster.send_publish(1, partition(ORDERS, index), 0);
    let accepted: Vec<_> = (0..300).map(send).collect();
    assert!(cluster.core(1).health().degraded.is_empty());
    cluster.run();
    for id in accepted {
        cluster.published(1, id).unwrap().unwrap();
    }
}

#[test]
fn handover_starts_a_deferred_leader() {
    let mut cluster = cluster_with(1, 0);
    cluster.run();
    let epoch = LeaderEpoch::ZERO;
    let to = LogId(2_u128.to_be_bytes());
    cluster.step(
        1,
        Event::Control(orders(), ControlRequest::Handover { epoch, to }),
    );
    cluster.advance_ms(100);
    assert_eq!(initialized_logs(&cluster, 2), 1);
}

#[test]
fn learner_starts_a_deferred_leader() {
    for is_open in [false, true] {
        let mut cluster = cluster_of(4, 1, 0);
        if is_open {
            cluster.run();
        }
        cluster.add_replica(orders(), 4, LogId([4; 16]));
        cluster.advance_ms(1_000);
        assert_eq!(initialized_logs(&cluster, 4), 1);
    }
}
