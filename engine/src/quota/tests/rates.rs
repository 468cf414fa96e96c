//! A tenant gets its rate within 10% plus the burst over every ten seconds.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::cluster::{Behavior, Cluster, LIMIT};
use crate::quota::QuotaReport;

/// Percent of the limit over ten seconds. The burst of one second adds another 10%.
const BOUND: RangeInclusive<u64> = 90..=120;

const COST: u64 = 16_000;

/// The lowest and highest use over ten seconds, in percent of the limit, unless both are within `bound`.
fn violation(seconds: &[u64], bound: RangeInclusive<u64>) -> Option<(u64, u64)> {
    let windows = || {
        seconds
            .windows(10)
            .map(|window| window.iter().sum::<u64>() * 10 / LIMIT)
    };
    let min = windows().min().unwrap();
    let max = windows().max().unwrap();
    (!bound.contains(&min) || !bound.contains(&max)).then_some((min, max))
}

fn saturated(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(3, 4, seed);
    (0..3).for_each(|core| cluster.connect(core, COST, Behavior::IgnoresThrottle));
    cluster.run(5);
    cluster
}

#[test]
fn rate_is_independent_of_cores_brokers_connections_and_client_behavior() {
    use Behavior::{HonorsThrottle, Http, IgnoresThrottle, Reconnects, Underestimates};
    let mut violations = Vec::new();
    for (brokers, cores) in [(1, 1), (1, 32), (3, 1), (3, 16), (9, 4)] {
        for behavior in [
            IgnoresThrottle,
            HonorsThrottle,
            Reconnects,
            Underestimates,
            Http,
        ] {
            for (connections, seed) in [(1, 1), (1, 2), (100, 3), (100, 4)] {
                let mut cluster = Cluster::new(brokers, cores, seed);
                (0..connections).for_each(|core| cluster.connect(core, COST, behavior));
                // An HTTP client pauses for whole seconds, so a window can miss one burst.
                let bound = if behavior == Http { 80..=120 } else { BOUND };
                let case = (brokers, cores, behavior, connections);
                violations
                    .extend(violation(&cluster.run(25), bound).map(|violation| (case, violation)));
            }
        }
    }
    assert_eq!(violations, []);
}

#[test]
fn rate_follows_demand_that_moves_between_brokers() {
    let mut violations = Vec::new();
    for (period_s, seed) in [1, 2, 5, 12].into_iter().cycle().zip(0..16) {
        let mut cluster = Cluster::new(3, 4, seed);
        let mut seconds = Vec::new();
        cluster.connect(0, COST, Behavior::IgnoresThrottle);
        for step in 0..36 / period_s {
            cluster.clients[0].core = step as usize % 12;
            seconds.extend(cluster.run(period_s));
        }
        // The brokers that the client has left can hold up to one burst.
        violations.extend(violation(&seconds, 80..=120).map(|violation| (period_s, violation)));
    }
    assert_eq!(violations, []);
}

#[test]
fn batch_larger_than_the_burst_passes_and_is_repaid() {
    let mut cluster = Cluster::new(3, 4, 1);
    cluster.connect(0, 5 * LIMIT, Behavior::HonorsThrottle);
    assert_eq!(cluster.run(4), [5 * LIMIT, 0, 0, 0]);
    let total = cluster.run(100).iter().sum::<u64>() / LIMIT;
    assert!((95..=105).contains(&total), "{total}");
}

#[test]
fn large_batches_on_many_connections_overshoot_by_one_batch_per_broker() {
    for brokers in [1, 3] {
        let mut cluster = Cluster::new(brokers, 32, 1);
        (0..100).for_each(|core| cluster.connect(core, LIMIT / 2, Behavior::Paced(1_000_000)));
        let batches = 5 * brokers as u64;
        assert_eq!(violation(&cluster.run(40), 90..=110 + batches), None);
        cluster.run(15);
        assert!(
            cluster
                .clients
                .iter()
                .all(|client| client.admitted == LIMIT / 2)
        );
    }
}

#[test]
fn tenant_below_its_limit_is_not_throttled() {
    for (brokers, cores) in [(1, 32), (3, 16)] {
        let mut cluster = Cluster::new(brokers, cores, 1);
        cluster.connect(0, LIMIT / 125, Behavior::Paced(10));
        cluster.run(5);
        cluster.clients[0].was_throttled = false;
        assert_eq!(violation(&cluster.run(20), 78..=80), None);
        assert!(!cluster.clients[0].was_throttled);
    }
}

#[test]
fn saturating_client_does_not_starve_other_clients_of_the_tenant() {
    let mut cluster = Cluster::new(3, 4, 1);
    cluster.connect(0, COST, Behavior::IgnoresThrottle);
    cluster.connect(1, COST, Behavior::Paced(100));
    cluster.connect(3, COST, Behavior::Http);
    assert_eq!(violation(&cluster.run(20), BOUND), None);
    assert!(
        cluster
            .clients
            .iter()
            .all(|client| client.admitted > 2 * LIMIT)
    );
}

#[test]
fn shares_stay_in_force_during_a_network_partition() {
    for (seed, isolated) in [(1, &[2][..]), (2, &[0, 1, 2])] {
        let mut cluster = saturated(seed);
        cluster.isolated = isolated.into();
        let mut seconds = cluster.run(30);
        cluster.isolated.clear();
        seconds.extend(cluster.run(10));
        assert_eq!(violation(&seconds, 90..=110), None);
    }
}

#[test]
fn share_of_a_dead_broker_is_reclaimed_once_it_is_fenced() {
    let mut cluster = saturated(1);
    cluster.isolated.push(2);
    cluster.clients[2].core = 0;
    assert_eq!(violation(&cluster.run(12), 60..=72), None);
    cluster.fenced.push(2);
    assert_eq!(violation(&cluster.run(15), 90..=110), None);
}

#[test]
fn idle_tenant_has_no_bucket() {
    let mut cluster = Cluster::new(3, 4, 1);
    cluster.connect(0, COST, Behavior::Paced(1_000_000));
    cluster.run(1);
    assert_ne!(
        cluster.brokers[0].report(cluster.now()),
        QuotaReport::default()
    );
    cluster.run(15);
    assert_eq!(
        cluster.brokers[0].report(cluster.now()),
        QuotaReport::default()
    );
}
