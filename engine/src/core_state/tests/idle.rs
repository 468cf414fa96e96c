//! The reports of a core whose replicas are idle.

use super::cluster::Cluster;
use super::harness::{BILLS, Broker, ORDERS, partition};
use crate::ids::{Offset, TenantId};
use crate::log::LogFloors;
use crate::tenant::Quota;

#[test]
fn idle_replicas_are_not_visited_but_count_toward_the_quotas() {
    let mut broker = Broker::new();
    let log = partition(ORDERS, 0);
    let used =
        |broker: &Broker, quota| broker.core.tenant_amounts().get(TenantId::ZERO, quota).used;
    broker.publish(log, 0).unwrap();
    let bytes = used(&broker, Quota::StoredBytes);
    for _ in 0..60 {
        broker.advance_ms(1_000);
    }
    assert_eq!(broker.core.subsystems.partitions.active().count(), 0);
    assert_eq!(
        (
            used(&broker, Quota::Partitions),
            used(&broker, Quota::StoredBytes)
        ),
        (4, bytes)
    );

    broker.publish(log, 1).unwrap();
    broker.delete_topic(BILLS);
    assert_eq!(
        (
            used(&broker, Quota::Partitions),
            used(&broker, Quota::StoredBytes)
        ),
        (2, 2 * bytes)
    );
}

#[test]
fn floor_of_an_idle_replica_is_reported_once() {
    let mut broker = Broker::new();
    let log = partition(ORDERS, 0);
    broker.publish(log, 0).unwrap();
    for _ in 0..60 {
        broker.advance_ms(1_000);
    }
    let log_id = broker
        .core
        .subsystems
        .partitions
        .get(log)
        .unwrap()
        .log()
        .log_id();
    assert_eq!(
        broker
            .core
            .take_floors()
            .required_end(log, Some(log_id), None),
        Offset(1)
    );
    assert_eq!(broker.core.take_floors(), LogFloors::default());
}

#[test]
fn idle_leader_reports_that_it_is_isolated() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(60_000);
    assert_eq!(cluster.core(1).subsystems.partitions.active().count(), 0);
    cluster.isolate(1, true);
    cluster.advance_ms(2_600);
    assert!(!cluster.core(1).health().degraded[0].is_available);
}
