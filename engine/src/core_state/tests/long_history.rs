//! Replication of a log whose records span more leader epochs than its epoch history holds.

use std::vec::Vec;

use corelog_batch::BatchHeader;

use super::cluster::{Cluster, fetch, log_of, orders};
use super::compaction::{batches, put, settle};
use super::harness::ORDERS;
use crate::effect::Report;
use crate::ids::{LeaderEpoch, Offset};
use crate::limits::HISTORY_ENTRIES_MAX;
use crate::request::{Request, Response};
use crate::time::Monotonic;

/// Starts a new epoch in which broker 1 leads.
fn reelect(cluster: &mut Cluster) {
    cluster.controller_reports.clear();
    cluster.elect(orders());
    cluster.run();
    cluster.assign_leader(orders(), log_of(ORDERS, 1));
    cluster.run();
}

fn add_learner(cluster: &mut Cluster, broker: u32) {
    cluster.add_replica(orders(), broker, log_of(ORDERS, broker));
}

/// The leader epoch of each offset from `start`, according to the batches on a broker's disk.
fn epochs(cluster: &mut Cluster, broker: u32, start: i64) -> Vec<(i64, i32)> {
    let offsets = |(header, _): (BatchHeader, _)| {
        (header.base_offset.max(start)..header.next_offset())
            .map(move |offset| (offset, header.leader_epoch))
    };
    Vec::from_iter(batches(cluster, broker).into_iter().flat_map(offsets))
}

#[track_caller]
fn assert_catches_up(cluster: &mut Cluster, broker: u32) {
    cluster.isolate(broker, false);
    cluster.advance_ms(3_000);
    let is_failure = |report: &&(u32, Report)| {
        matches!(
            report.1,
            Report::LogStopped(..) | Report::PeerMessageRejected(..)
        )
    };
    assert!(cluster.reports.iter().find(is_failure).is_none());
    assert_eq!(cluster.log(broker).0, cluster.log(1).0);
    assert!(cluster.log(broker) == cluster.log(1));
    let start = cluster.replica(1, orders()).log().start().to_wire();
    assert_eq!(epochs(cluster, broker, start), epochs(cluster, 1, start));
}

/// Fetches from broker 1 as a consumer that has read the record before `offset` in `last_epoch`.
#[track_caller]
fn assert_resumes(cluster: &mut Cluster, offset: u64, last_epoch: Option<LeaderEpoch>) {
    let mut request = fetch(offset, None, Monotonic(0));
    if let Request::Fetch(fetch) = &mut request {
        fetch.partitions[0].last_fetched_epoch = last_epoch;
    }
    let Ok(Response::Fetched(mut partitions)) = cluster.call(1, request) else {
        panic!("the fetch failed");
    };
    let fetched = partitions.remove(0).result.unwrap();
    assert_eq!(fetched.diverging, None);
    assert!(!fetched.batches.is_empty());
}

#[test]
fn consumer_resumes_while_a_new_log_start_is_not_durable() {
    let mut cluster = Cluster::new();
    for sequence in 0..5 {
        cluster.publish(1, sequence).unwrap();
        cluster.auto_assign_leaders = false;
        reelect(&mut cluster);
    }
    cluster.advance_ms(1_000);
    let first_epoch = cluster.replica(1, orders()).log().epoch_of(Offset(0));
    assert!(first_epoch.is_some());

    cluster.stall(1, true);
    cluster.send(1, Request::DeleteRecords(orders(), Some(Offset(5))));
    cluster.run();
    let log = cluster.replica(1, orders()).log();
    assert_eq!((log.start(), log.epoch_of(Offset(0))), (Offset(0), None));
    assert_resumes(&mut cluster, 1, first_epoch);
}

/// The cases share one cluster, because filling the history takes most of the time.
#[test]
fn replicas_copy_records_of_evicted_epochs() {
    let mut cluster = Cluster::empty(8, |settings| settings.tail_cache_bytes = 0);
    cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    cluster.auto_assign_leaders = false;
    (4..=6).for_each(|broker| add_learner(&mut cluster, broker));
    cluster.advance_ms(1_000);

    // Broker 4 stops at offset 2, inside a run of batches that compaction will replace.
    put(&mut cluster, &[(1, 1)]);
    let first_epoch = cluster.replica(1, orders()).log().epoch_of(Offset(0));
    reelect(&mut cluster);
    put(&mut cluster, &[(1, 2)]);
    cluster.isolate(4, true);
    put(&mut cluster, &[(1, 3)]);
    for value in 4..8 {
        reelect(&mut cluster);
        put(&mut cluster, &[(1, value), (value, 1)]);
    }
    cluster.advance_ms(1_000);

    // Brokers 5 and 6 receive a record that is never committed, and then an epoch entry.
    let end = cluster.log(1).0;
    cluster.isolate(2, true);
    cluster.isolate(3, true);
    cluster.stall(1, true);
    cluster.send_publish(1, orders(), 0);
    cluster.run();
    for broker in [5, 6] {
        assert_eq!(cluster.log(broker).0, end + 1);
        cluster.isolate(broker, true);
    }
    cluster.stall(1, false);
    cluster.restart(1);
    cluster.run();
    assert_eq!(cluster.log(1).0, end);

    // Broker 3 stays isolated, and the only open link is between brokers 1 and 2.
    cluster.isolate(2, false);
    (3..=6).for_each(|broker| cluster.isolate(broker, true));
    for epoch in 0..HISTORY_ENTRIES_MAX + 10 {
        reelect(&mut cluster);
        if epoch % 100 == 0 || epoch < 8 {
            put(&mut cluster, &[(1, 8), (100, 1)]);
        }
    }
    assert_eq!(
        cluster.replica(1, orders()).log().epoch_of(Offset(end + 9)),
        None
    );
    assert_resumes(&mut cluster, 1, first_epoch);

    // A voter that lags, a replica that has diverged, and a new replica.
    assert_catches_up(&mut cluster, 3);
    assert_catches_up(&mut cluster, 5);
    add_learner(&mut cluster, 7);
    // The copy resumes in another epoch.
    cluster.run();
    while cluster.log(7).0 < 3 {
        if !cluster.complete_one() && !cluster.deliver_one() {
            cluster.tick(20);
        }
    }
    reelect(&mut cluster);
    assert_catches_up(&mut cluster, 7);

    let eager = [("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0")];
    cluster.configure(&eager);
    cluster.configure(&[("cleanup.policy", "compact,delete")]);
    settle(&mut cluster);
    let placeholder = batches(&mut cluster, 1)[1].0;
    assert_eq!((placeholder.base_offset, placeholder.next_offset()), (1, 3));
    assert_catches_up(&mut cluster, 4);

    // The log start moves into a batch whose epoch was evicted.
    cluster.send(1, Request::DeleteRecords(orders(), Some(Offset(6))));
    cluster.advance_ms(1_000);
    assert_eq!(cluster.replica(1, orders()).log().start(), Offset(6));
    assert_catches_up(&mut cluster, 6);
    add_learner(&mut cluster, 8);
    assert_catches_up(&mut cluster, 8);
    cluster.restart(8);
    assert_catches_up(&mut cluster, 8);
}
