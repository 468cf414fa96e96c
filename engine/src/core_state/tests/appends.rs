//! Tests individual protocol rules by sending handcrafted messages to one replica.

use std::vec::Vec;

use corelog_batch::{BatchBuilder, BatchOptions};

use super::cluster::{Cluster, log_of, orders, publish};
use super::harness::{ORDERS, producer_batch};
use crate::effect::{Event, Report};
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::log::{EpochStart, Preceding};
use crate::partition::protocol::{Acknowledge, Append, Diverge, PeerBody, PeerMessage, Reset};
use crate::tests::rng::Rng;
use crate::time::Monotonic;

/// A follower with three durable records of epoch 0 that only receives messages from the test.
struct Follower {
    cluster: Cluster,
    sent: u64,
}

fn preceding(offset: u64, epoch: u32) -> Preceding {
    Preceding {
        offset: Offset(offset),
        epoch: (offset > 0).then_some(LeaderEpoch(epoch)),
    }
}

fn history(entries: &[(u32, u64)]) -> Vec<EpochStart> {
    let entry = |(epoch, first): &(u32, u64)| EpochStart {
        epoch: LeaderEpoch(*epoch),
        first_offset: Offset(*first),
    };
    entries.iter().map(entry).collect()
}

/// One record for each (offset, epoch).
fn batches(records: &[(u64, i32)]) -> Vec<bytes::Bytes> {
    let batch = |(offset, epoch): &(u64, i32)| {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(1_000, None, Some(b"value"), &[]).unwrap();
        let mut bytes = builder.build().unwrap();
        corelog_batch::stamp(&mut bytes, *offset as i64, *epoch);
        bytes.freeze()
    };
    records.iter().map(batch).collect()
}

impl Follower {
    fn new() -> Self {
        let mut cluster = Cluster::new();
        for sequence in 0..3 {
            cluster.publish(1, sequence).unwrap();
        }
        cluster.advance_ms(1_000);
        cluster.kill(1);
        cluster.kill(2);
        cluster.messages.clear();
        Self { cluster, sent: 0 }
    }

    /// Delivers an append from the leader of the last epoch in `entries`, and completes all disk
    /// I/O.
    fn receive_append(
        &mut self,
        before: Preceding,
        entries: &[(u32, u64)],
        records: &[(u64, i32)],
    ) {
        self.receive_batches(before, entries, batches(records));
    }

    fn receive_batches(
        &mut self,
        before: Preceding,
        entries: &[(u32, u64)],
        batches: Vec<bytes::Bytes>,
    ) {
        self.sent += 1;
        let history = history(entries);
        let append = Append {
            epoch: history.last().unwrap().epoch,
            preceding: before,
            history,
            append_time_ms: 1,
            window_start: Offset::ZERO,
            log_start_offset: Preceding::default(),
            high_watermark: Offset(3),
            sent_at: Monotonic(self.sent),
            batches,
        };
        self.receive(PeerBody::Append(append));
    }

    fn receive(&mut self, body: PeerBody) {
        let message = PeerMessage {
            partition: orders(),
            from: log_of(ORDERS, 1),
            to: log_of(ORDERS, 3),
            body,
        };
        self.cluster.step(3, Event::Peer(message));
        while self.cluster.complete_one() {}
    }

    fn take_responses(&mut self) -> Vec<PeerBody> {
        let messages = self.cluster.messages.drain(..);
        messages.map(|(_, _, message)| message.body).collect()
    }

    fn acknowledged(&mut self) -> (Option<u32>, u64) {
        match self.take_responses().pop() {
            Some(PeerBody::Acknowledge(response)) => {
                (response.history_epoch.map(LeaderEpoch::get), response.end.0)
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn follower_acknowledges_only_up_to_match_offset() {
    let mut follower = Follower::new();
    follower.receive_append(preceding(2, 0), &[(0, 0), (5, 3)], &[]);
    // All three records are durable, but only two are known to match the leader's log.
    assert_eq!(follower.acknowledged(), (Some(0), 2));
    follower.receive_append(preceding(3, 0), &[(0, 0), (5, 3)], &[]);
    assert_eq!(follower.acknowledged(), (Some(5), 3));
}

#[test]
fn follower_high_watermark_is_capped_at_match_offset() {
    let mut follower = Follower::new();
    follower.cluster.restart(3);
    follower.cluster.run();
    follower.receive_append(preceding(2, 0), &[(0, 0), (5, 3)], &[]);
    let high_watermark =
        |follower: &Follower| follower.cluster.replica(3, orders()).high_watermark();
    assert_eq!(high_watermark(&follower), Offset(2));
    follower.receive_append(preceding(3, 0), &[(0, 0), (5, 3)], &[]);
    assert_eq!(high_watermark(&follower), Offset(3));
}

#[test]
fn mismatched_append_is_rejected_with_divergence_point() {
    let mut follower = Follower::new();
    follower.receive_append(preceding(3, 4), &[(4, 2), (5, 3)], &[(3, 5)]);
    let Some(PeerBody::Diverge(response)) = follower.take_responses().pop() else {
        panic!("expected a divergence: the follower has no record of epoch 4");
    };
    let expected = Diverge {
        epoch: LeaderEpoch(5),
        last_epoch: Some(LeaderEpoch(0)),
        end: Offset(3),
        rejected_offset: Offset(3),
        sent_at: Monotonic(1),
        lacks_space: false,
    };
    assert_eq!(response, expected);
    assert_eq!(follower.cluster.log(3).0, 3);
}

#[test]
fn late_append_does_not_truncate() {
    let mut follower = Follower::new();
    let entries = [(0, 0), (5, 3)];
    follower.receive_append(preceding(3, 0), &entries, &[(3, 5), (4, 5), (5, 5)]);
    assert_eq!(follower.acknowledged(), (Some(5), 6));
    follower.receive_append(preceding(3, 0), &entries, &[(3, 5)]);
    follower.receive_append(preceding(1, 0), &entries, &[]);
    assert_eq!(follower.acknowledged(), (Some(5), 6));
    assert_eq!(follower.cluster.log(3).0, 6);
}

/// A follower whose log is empty and starts at offset 10, in epoch 5.
fn follower_after_a_reset() -> Follower {
    let mut follower = Follower::new();
    follower.receive(PeerBody::Reset(Reset {
        epoch: LeaderEpoch(5),
        log_start_offset: preceding(10, 5),
        history: history(&[(5, 8)]),
        producers: bytes::Bytes::new(),
        append_time_ms: 1,
        sent_at: Monotonic(0),
    }));
    follower
}

#[test]
fn batch_older_than_the_deleted_records_causes_a_reset_after_an_unsafe_recovery() {
    let mut follower = follower_after_a_reset();
    let loss = crate::metadata::LossAccepted {
        partition: orders(),
        epoch: LeaderEpoch(7),
        voters: std::vec![log_of(ORDERS, 1)],
        accept_loss_from: Offset(3),
    };
    let record = crate::metadata::MetadataRecord::LossAccepted(loss);
    follower.cluster.commit(record);
    while follower.cluster.complete_one() {}
    follower.receive_append(preceding(10, 0), &[(0, 0), (7, 12)], &[(10, 0)]);
    let responses = follower.take_responses();
    let asks_for_reset = |response: &PeerBody| match response {
        PeerBody::Diverge(diverge) => diverge.last_epoch.is_none() && diverge.end == Offset::ZERO,
        _ => false,
    };
    assert!(responses.iter().any(asks_for_reset), "{responses:?}");
}

#[test]
fn late_append_below_the_log_start_is_ignored_after_a_restart() {
    let mut follower = follower_after_a_reset();
    let log = follower.cluster.log(3);
    follower.cluster.restart(3);
    while follower.cluster.complete_one() {}
    follower.receive_append(preceding(4, 2), &[(0, 0), (2, 3), (5, 8)], &[(4, 2)]);
    assert_eq!(follower.acknowledged(), (Some(5), 5));
    assert_eq!(follower.cluster.log(3), log);
}

#[test]
fn conflicting_batches_are_truncated_and_replaced() {
    let mut follower = Follower::new();
    follower.receive_append(preceding(3, 0), &[(0, 0), (4, 3)], &[(3, 4), (4, 4)]);
    follower.receive_append(preceding(3, 0), &[(0, 0), (5, 3)], &[(3, 5)]);
    assert_eq!(follower.acknowledged(), (Some(5), 4));
    assert_eq!(follower.cluster.log(3), (4, std::vec![(0, 0), (5, 3)]));
}

#[test]
fn truncation_on_a_full_drive_changes_nothing_until_there_is_space() {
    let mut follower = Follower::new();
    let producers = |follower: &Follower| {
        let replica = follower.cluster.replica(3, orders());
        replica.store.producers_at(replica.log().end())
    };
    // The log starts after the first batches of its producer, and has a checkpoint at offset 11.
    let at_start = producers(&follower);
    follower.receive(PeerBody::Reset(Reset {
        epoch: LeaderEpoch(4),
        log_start_offset: preceding(10, 0),
        history: history(&[(0, 0)]),
        producers: at_start.clone(),
        append_time_ms: 1,
        sent_at: Monotonic(0),
    }));
    let mut batch = bytes::BytesMut::from(&producer_batch(None, 3)[..]);
    corelog_batch::stamp(&mut batch, 10, 4);
    let entries = [(0, 0), (4, 10)];
    follower.receive_batches(preceding(10, 0), &entries, std::vec![batch.freeze()]);
    follower.cluster.step(3, Event::Stop);
    follower.cluster.run();
    follower.cluster.restart(3);
    follower.cluster.run();
    let at_end = producers(&follower);
    assert_ne!(at_start, at_end);

    follower.cluster.disk(3, orders()).is_full = true;
    follower.receive_append(preceding(10, 0), &[(0, 0), (5, 10)], &[(10, 5)]);
    assert!(follower.cluster.log_failure_reports().is_empty());
    assert_eq!(follower.cluster.log(3), (11, entries.to_vec()));
    assert_eq!(producers(&follower), at_end);

    follower.cluster.disk(3, orders()).is_full = false;
    follower.receive_append(preceding(10, 0), &[(0, 0), (5, 10)], &[(10, 5)]);
    assert_eq!(follower.acknowledged(), (Some(5), 11));
    assert_ne!(producers(&follower), at_end);
}

#[test]
fn epoch_entries_missing_on_leader_are_removed() {
    let mut follower = Follower::new();
    follower.receive_append(preceding(3, 0), &[(0, 0), (4, 3)], &[]);
    assert_eq!(follower.cluster.log(3).1, [(0, 0), (4, 3)]);
    follower.receive_append(preceding(2, 0), &[(0, 0), (5, 3)], &[(2, 0)]);
    assert_eq!(follower.cluster.log(3).1, [(0, 0), (5, 3)]);
}

#[test]
fn epoch_entries_are_added_in_order_without_gaps() {
    let mut follower = Follower::new();
    let entries = [(0, 0), (2, 3), (3, 3), (5, 4)];
    follower.receive_append(preceding(3, 0), &entries, &[]);
    assert_eq!(follower.cluster.log(3).1, entries[..3]);
    assert_eq!(follower.acknowledged(), (Some(3), 3));
    follower.receive_append(preceding(3, 0), &entries, &[(3, 3), (4, 5)]);
    assert_eq!(follower.cluster.log(3), (5, entries.to_vec()));
    assert_eq!(follower.acknowledged(), (Some(5), 5));
}

#[test]
fn epoch_entry_waits_for_preceding_records_to_be_durable() {
    let mut follower = Follower::new();
    follower.receive_append(preceding(3, 0), &[(0, 0), (5, 4)], &[]);
    follower.cluster.stall(3, true);
    follower.receive_append(preceding(3, 0), &[(0, 0), (5, 4)], &[(3, 0), (4, 5)]);
    assert_eq!(follower.cluster.log(3), (4, std::vec![(0, 0)]));
    follower.cluster.stall(3, false);
    while follower.cluster.complete_one() {}
    assert_eq!(follower.cluster.log(3), (5, std::vec![(0, 0), (5, 4)]));
}

#[test]
fn stale_epoch_is_rejected_with_promised_epoch() {
    let mut follower = Follower::new();
    follower.receive_append(preceding(3, 0), &[(0, 0), (5, 3)], &[]);
    follower.take_responses();
    follower.receive_append(preceding(3, 0), &[(0, 0), (4, 3)], &[(3, 4)]);
    let promised = LeaderEpoch(5);
    assert_eq!(
        follower.take_responses(),
        [PeerBody::StaleEpoch { promised }]
    );
    assert_eq!(follower.cluster.log(3).0, 3);
}

#[test]
fn follower_stops_instead_of_truncating_committed_records() {
    let mut follower = Follower::new();
    // The previous leader's high watermark was 3, but the new leader lacks the last record.
    let record = crate::metadata::MetadataRecord::ElectionsStarted(std::vec![
        crate::metadata::ElectionStarted {
            partition: orders(),
            epoch: LeaderEpoch(5),
            voters: (1..=3).map(|broker| log_of(ORDERS, broker)).collect(),
        }
    ]);
    follower.cluster.commit(record);
    follower.receive_append(preceding(2, 0), &[(0, 0), (5, 2)], &[(2, 5)]);
    assert_eq!(follower.cluster.log_failure_reports().len(), 1);
    assert_eq!(follower.cluster.replica(3, orders()).log().end(), Offset(3));
}

#[test]
fn malformed_appends_are_rejected() {
    let mut follower = Follower::new();
    let entries = [(0, 0), (5, 3)];
    // An offset gap, an epoch that contradicts the history, a duplicate offset, and an unsorted
    // history.
    follower.receive_append(preceding(3, 0), &entries, &[(4, 5)]);
    follower.receive_append(preceding(3, 0), &entries, &[(3, 4)]);
    follower.receive_append(preceding(3, 0), &entries, &[(3, 5), (3, 5)]);
    follower.receive_append(preceding(3, 0), &[(5, 3), (0, 0)], &[]);
    let counters = follower.cluster.core(3).counters();
    assert_eq!(counters.peer_messages_rejected, 4);
    assert_eq!(follower.cluster.log(3).0, 3);
}

#[test]
fn reason_for_rejected_append_is_reported_once() {
    let mut follower = Follower::new();
    follower.cluster.reports.clear();
    for _ in 0..3 {
        follower.receive_append(preceding(3, 0), &[(0, 0), (5, 3)], &[(4, 5)]);
    }
    let [(3, Report::PeerMessageRejected(_, _, reason))] = follower.cluster.reports[..] else {
        panic!("{:?}", follower.cluster.reports);
    };
    assert_eq!(reason, "batch offsets are not contiguous");
}

/// Whether `ack` alone commits a pending batch on a leader whose followers' disks are stalled.
fn commits_after_ack(from: LogId, ack: &Acknowledge) -> bool {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.elect(orders());
    cluster.advance_ms(1_000);
    let leader = (1..=3)
        .find(|broker| cluster.replica(*broker, orders()).check_leader().is_ok())
        .unwrap();
    (1..=3)
        .filter(|broker| *broker != leader)
        .for_each(|broker| cluster.stall(broker, true));
    let id = cluster.send(leader, publish(orders(), 1));
    cluster.run();
    let from = if from == LogId::ZERO {
        log_of(ORDERS, leader % 3 + 1)
    } else {
        from
    };
    let message = PeerMessage {
        partition: orders(),
        from,
        to: log_of(ORDERS, leader),
        body: PeerBody::Acknowledge(*ack),
    };
    cluster.step(leader, Event::Peer(message));
    cluster.run();
    cluster.published(leader, id).is_some()
}

#[test]
fn leader_ignores_acks_with_wrong_epoch_log_id_or_offset() {
    let valid = Acknowledge {
        epoch: LeaderEpoch(1),
        history_epoch: Some(LeaderEpoch(1)),
        end: Offset(2),
        sent_at: Monotonic(1),
        has_consumers: false,
        lacks_space: false,
    };
    let follower = LogId::ZERO;
    assert!(commits_after_ack(follower, &valid));
    let older = LeaderEpoch(0);
    assert!(!commits_after_ack(
        follower,
        &Acknowledge {
            epoch: older,
            ..valid
        }
    ));
    assert!(!commits_after_ack(LogId([77; 16]), &valid));
    let end = Offset(3);
    assert!(!commits_after_ack(follower, &Acknowledge { end, ..valid }));
}

#[test]
fn commit_requires_epoch_entry_on_quorum() {
    let mut cluster = Cluster::new();
    for sequence in 0..3 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.kill(3);
    cluster.elect(orders());
    // Run until one of the two is the leader, then stall the other's disk.
    let find_leader = |cluster: &Cluster| {
        let mut both = 1..=2;
        both.find(|broker| cluster.replica(*broker, orders()).role().leader().is_some())
    };
    while find_leader(&cluster).is_none() {
        assert!(cluster.complete_one() || cluster.deliver_one());
    }
    let leader = find_leader(&cluster).unwrap();
    cluster.stall(3 - leader, true);
    cluster.advance_ms(1_000);
    let has_current_high_watermark = |cluster: &Cluster| {
        let replica = cluster.replica(leader, orders());
        replica.check_high_watermark().is_ok()
    };
    // The follower has all records durably, but not the epoch entry.
    assert!(!has_current_high_watermark(&cluster));
    cluster.stall(3 - leader, false);
    cluster.advance_ms(1_000);
    assert!(has_current_high_watermark(&cluster));
}

#[test]
fn retry_of_truncated_batch_is_not_a_duplicate() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(1_000);
    cluster.isolate(1, true);
    cluster.send_publish(1, orders(), 1);
    cluster.run();
    cluster.kill(1);
    cluster.elect(orders());
    cluster.advance_ms(1_000);
    cluster.isolate(1, false);
    cluster.start(1);
    cluster.advance_ms(1_000);
    cluster.assert_logs_match();
    // Elect the replica whose log was truncated.
    let leader = (2..=3)
        .find(|broker| cluster.replica(*broker, orders()).check_leader().is_ok())
        .unwrap();
    cluster.kill(leader);
    cluster.auto_assign_leaders = false;
    cluster.elect(orders());
    cluster.run();
    cluster.assign_leader(orders(), log_of(ORDERS, 1));
    cluster.advance_ms(1_000);
    let published = cluster.publish(1, 1).unwrap();
    assert_eq!(
        (published.is_duplicate, published.first_offset),
        (false, Offset(1))
    );
}

/// A well-formed message whose numbers are mostly close to those of the log, and sometimes extreme.
fn arbitrary_message(random: &mut Rng, epoch: u32) -> PeerBody {
    let mut number = |end: u64| match random.below(60) {
        0 => u64::MAX,
        1 => i64::MAX as u64 - 10,
        2 => i32::MAX as u64,
        _ => random.below(end),
    };
    let newest = epoch.max(number(1) as u32);
    let mut entries = Vec::new();
    let mut first = 0_u64;
    for older in 0..epoch {
        if number(3) > 0 {
            entries.push((older, first));
            first = first.saturating_add(number(4));
        }
    }
    entries.push((newest, first));
    let before = preceding(number(8), number(u64::from(epoch) + 2) as u32);
    let start = before.offset.0.min(i64::MAX as u64 - 10);
    let record = |offset| {
        let entry = entries.iter().rfind(|(_, first)| *first <= offset);
        (offset, entry.map_or(0, |(epoch, _)| *epoch as i32))
    };
    let records: Vec<_> = (start..start + number(4) % 4).map(record).collect();
    let epoch = LeaderEpoch(newest);
    let sent_at = Monotonic(number(1 << 50));
    let offset = Offset(number(8));
    let append_time_ms = number(10);
    match number(12) {
        0 => PeerBody::Acknowledge(Acknowledge {
            epoch,
            history_epoch: before.epoch,
            end: offset,
            sent_at,
            has_consumers: false,
            lacks_space: false,
        }),
        1 => PeerBody::Diverge(Diverge {
            epoch,
            last_epoch: before.epoch,
            end: offset,
            rejected_offset: before.offset,
            sent_at,
            lacks_space: false,
        }),
        2 => PeerBody::RepairRequest { offset },
        3 => {
            entries.truncate(number(4) as usize);
            PeerBody::Reset(Reset {
                epoch,
                log_start_offset: before,
                history: history(&entries),
                producers: bytes::Bytes::new(),
                append_time_ms,
                sent_at,
            })
        }
        _ => PeerBody::Append(Append {
            epoch,
            preceding: before,
            history: history(&entries),
            append_time_ms,
            window_start: offset,
            log_start_offset: preceding(number(3), 0),
            high_watermark: offset,
            sent_at,
            batches: batches(&records),
        }),
    }
}

#[test]
fn contradictory_peer_messages_do_not_panic_a_leader_or_a_follower() {
    let run = |seed: u64| {
        let mut random = Rng::new(seed);
        let mut cluster = Cluster::new();
        for sequence in 0..random.below(4) {
            cluster.publish(1, sequence as i32).unwrap();
        }
        let (from, to) = if seed.is_multiple_of(4) {
            (3, 1)
        } else {
            (1, 3)
        };
        let mut epoch = 0;
        for _ in 0..60 {
            epoch += u32::from(random.below(if to == 1 { 40 } else { 8 }) == 0);
            let body = arbitrary_message(&mut random, epoch);
            let sender = log_of(ORDERS, from);
            let recipient = log_of(ORDERS, to);
            cluster.step(
                to,
                Event::Peer(PeerMessage {
                    partition: orders(),
                    from: sender,
                    to: recipient,
                    body,
                }),
            );
            while random.below(12) > 0 && cluster.complete_one() {}
            cluster.tick(random.below(200));
            cluster.messages.clear();
        }
    };
    let seeds = if std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1") {
        20_000
    } else {
        500
    };
    // The extra seeds append and truncate in one pass.
    let failed: Vec<u64> = (0..seeds)
        .chain([1_483, 2_821])
        .filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err())
        .collect();
    assert!(failed.is_empty(), "seeds {failed:?}");
}
