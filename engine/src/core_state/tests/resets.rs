//! Log resets below a follower's high watermark.

use super::cluster::{Cluster, log_of, orders};
use super::harness::ORDERS;
use crate::effect::Event;
use crate::ids::{LeaderEpoch, Offset};
use crate::log::Preceding;
use crate::metadata::{LossAccepted, MetadataRecord};
use crate::partition::protocol::{PeerBody, PeerMessage, Reset};
use crate::request::Request;

fn send_to_third(cluster: &mut Cluster, from: u32, body: PeerBody) {
    let message = PeerMessage {
        partition: orders(),
        from: log_of(ORDERS, from),
        to: log_of(ORDERS, 3),
        body,
    };
    cluster.step(3, Event::Peer(message));
}

/// Publishes until the leader's log ends at `end`, and deletes the records below `start`.
fn fill_log(cluster: &mut Cluster, leader: u32, start: u64, end: u64) {
    for sequence in cluster.log(leader).0..end {
        cluster.publish(leader, sequence as i32).unwrap();
    }
    cluster.send(
        leader,
        Request::DeleteRecords(orders(), Some(Offset(start))),
    );
    cluster.advance_ms(1_000);
}

/// Broker 3 is isolated with the committed offsets `start..10`. After an unsafe recovery, broker 2
/// leads with the offsets `0..2`.
fn unsafely_recovered_cluster(start: u64) -> Cluster {
    let mut cluster = Cluster::with(3, &[(ORDERS, "orders")], |settings| {
        settings.tail_cache_bytes = 0
    });
    fill_log(&mut cluster, 1, 0, 2);
    cluster.isolate(2, true);
    fill_log(&mut cluster, 1, start, 10);
    assert_eq!(cluster.replica(3, orders()).high_watermark(), Offset(10));
    cluster.kill(1);
    cluster.isolate(3, true);
    cluster.pause_metadata(3, true);
    cluster.commit(MetadataRecord::LossAccepted(LossAccepted {
        partition: orders(),
        epoch: LeaderEpoch(1),
        voters: std::vec![log_of(ORDERS, 2)],
        accept_loss_from: Offset(2),
    }));
    cluster.advance_ms(1_000);
    cluster
}

#[test]
fn read_during_reset_stays_within_log() {
    // The logs diverge below the log start of the follower, or below that of the leader.
    for (start, leader_start, leader_end) in [(8, 1, 2), (0, 4, 6), (8, 4, 6)] {
        let mut cluster = unsafely_recovered_cluster(start);
        fill_log(&mut cluster, 2, leader_start, leader_end);
        cluster.pause_metadata(3, false);
        cluster.isolate(3, false);
        for _ in 0..500 {
            if cluster.log(3).0 == leader_start {
                let offset = Offset(leader_start);
                send_to_third(&mut cluster, 2, PeerBody::RepairRequest { offset });
                assert_eq!(cluster.replica(3, orders()).high_watermark(), offset);
            }
            if !cluster.complete_one() && !cluster.deliver_one() {
                cluster.tick(20);
            }
        }
        assert_eq!(cluster.log(3).0, leader_end, "log start {start}");
        assert_eq!(cluster.committed_truncation_attempts(), 0);
    }
}

#[test]
fn reset_of_committed_records_waits_for_recovery_record() {
    let mut cluster = unsafely_recovered_cluster(0);
    fill_log(&mut cluster, 2, 4, 6);
    cluster.isolate(3, false);
    cluster.advance_ms(2_000);
    assert_eq!(cluster.log(3).0, 10);
    cluster.pause_metadata(3, false);
    cluster.advance_ms(2_000);
    assert_eq!(cluster.log(3).0, 6);
    assert_eq!(cluster.committed_truncation_attempts(), 0);
}

#[test]
fn reset_never_removes_committed_records_above_its_offset() {
    // A leader that has evicted the preceding epoch sends none, which contradicts nothing.
    let conflict = Some(LeaderEpoch(1));
    for (offset, epoch, rejections) in [
        (5, conflict, 1),
        (9, conflict, 1),
        (10, conflict, 0),
        (5, None, 0),
    ] {
        let mut cluster = Cluster::new();
        fill_log(&mut cluster, 1, 0, 10);
        cluster.auto_assign_leaders = false;
        cluster.elect(orders());
        cluster.run();
        cluster.assign_leader(orders(), log_of(ORDERS, 1));
        cluster.run();
        cluster.isolate(3, true);
        let reset = Reset {
            epoch: LeaderEpoch(1),
            log_start_offset: Preceding {
                offset: Offset(offset),
                epoch,
            },
            history: std::vec![],
            producers: bytes::Bytes::new(),
            append_time_ms: 0,
            sent_at: cluster.now().monotonic,
        };
        send_to_third(&mut cluster, 1, PeerBody::Reset(reset));
        cluster.run();
        assert_eq!(cluster.log(3).0, 10);
        assert_eq!(cluster.committed_truncation_attempts(), rejections);
    }
}
