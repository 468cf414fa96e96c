//! Tail cache eviction.

use super::cluster::{Cluster, orders};

/// The probation queue gets a sixteenth of this, which is fewer than ten test batches.
const CACHE_BYTES: usize = 16 * 700;
const PROBATION_BYTES: usize = CACHE_BYTES / 16;

fn small_cache_cluster() -> Cluster {
    let orders = [(super::harness::ORDERS, "orders")];
    Cluster::with(3, &orders, |settings| {
        settings.tail_cache_bytes = CACHE_BYTES
    })
}

fn publish(cluster: &mut Cluster, sequences: core::ops::Range<i32>) {
    for sequence in sequences {
        cluster.publish(1, sequence).unwrap();
    }
}

fn cached_bytes(cluster: &Cluster, broker: u32) -> usize {
    cluster.core(broker).tail_cache_bytes()
}

#[test]
fn tail_cache_evicts_unread_partitions_first() {
    let mut cluster = small_cache_cluster();
    publish(&mut cluster, 0..50);
    for broker in 1..=3 {
        let bytes = cached_bytes(&cluster, broker);
        assert!((1..=PROBATION_BYTES).contains(&bytes), "{broker}: {bytes}");
    }
    cluster.fetch(1, 0).unwrap();
    publish(&mut cluster, 50..90);
    assert!(cached_bytes(&cluster, 1) > 3 * PROBATION_BYTES);
    assert!(cached_bytes(&cluster, 2) <= PROBATION_BYTES);
    assert!(cluster.try_fetch(1, 60).is_some(), "expected a cache hit");
    publish(&mut cluster, 90..600);
    assert!(cached_bytes(&cluster, 1) <= CACHE_BYTES);

    // A minute passes without reads.
    cluster.advance_ms(61_000);
    publish(&mut cluster, 600..1_200);
    assert!(cached_bytes(&cluster, 1) <= CACHE_BYTES);
    let budget = cluster.core_mut(1).budget().used_bytes();
    assert_eq!(budget, cached_bytes(&cluster, 1));
}

#[test]
fn tail_cache_keeps_batches_for_lagging_follower() {
    let mut cluster = small_cache_cluster();
    cluster.stall(3, true);
    publish(&mut cluster, 0..50);
    assert!(cached_bytes(&cluster, 1) > 3 * PROBATION_BYTES);
    assert!(cached_bytes(&cluster, 2) <= PROBATION_BYTES);
    cluster.stall(3, false);
    cluster.advance_ms(1_000);
    cluster.assert_logs_match();
    assert_eq!(cluster.replica(3, orders()).log().end().get(), 50);
}
