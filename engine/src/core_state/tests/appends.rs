//! Single messages, made by hand, to one follower or one leader: each rule by itself.

use std::vec::Vec;

use corelog_batch::{BatchBuilder, BatchOptions};

use super::cluster::{Cluster, log_of, orders, publish};
use super::harness::ORDERS;
use crate::effect::Event;
use crate::identity::{LeaderEpoch, LogId, Offset};
use crate::log::tests::random::Random;
use crate::replication::{
    Acknowledge, Append, Diverge, EpochStart, PeerBody, PeerMessage, Preceding, Restart,
};
use crate::time::Monotonic;

/// A follower whose log holds three records of epoch 0, durably, and hears nobody but the test.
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
        cluster.pass_ms(1_000);
        cluster.kill(1);
        cluster.kill(2);
        cluster.messages.clear();
        Self { cluster, sent: 0 }
    }

    /// Sends what the leader of the last epoch in `entries` says, and lets the disk do its work.
    fn hear(&mut self, before: Preceding, entries: &[(u32, u64)], records: &[(u64, i32)]) {
        self.sent += 1;
        let history = history(entries);
        let append = Append {
            epoch: history.last().unwrap().epoch,
            preceding: before,
            history,
            append_time_ms: 1,
            log_start: Preceding::default(),
            watermark: Offset(3),
            sent_at: Monotonic(self.sent),
            batches: batches(records),
        };
        let message = PeerMessage {
            partition: orders(),
            from: log_of(ORDERS, 1),
            to: log_of(ORDERS, 3),
            body: PeerBody::Append(append),
        };
        self.cluster.step(3, Event::Peer(message));
        while self.cluster.complete_one() {}
    }

    fn answers(&mut self) -> Vec<PeerBody> {
        let messages = self.cluster.messages.drain(..);
        messages.map(|(_, _, message)| message.body).collect()
    }

    fn acknowledged(&mut self) -> (Option<u32>, u64) {
        match self.answers().pop() {
            Some(PeerBody::Acknowledge(told)) => {
                (told.history_epoch.map(LeaderEpoch::get), told.end.0)
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn no_tail_is_acknowledged_that_the_leader_has_not_confirmed() {
    let mut follower = Follower::new();
    follower.hear(preceding(2, 0), &[(0, 0), (5, 3)], &[]);
    // All three are durable, and two of them are known to be the leader's.
    assert_eq!(follower.acknowledged(), (Some(0), 2));
    follower.hear(preceding(3, 0), &[(0, 0), (5, 3)], &[]);
    assert_eq!(follower.acknowledged(), (Some(5), 3));
}

#[test]
fn a_followers_watermark_ends_where_it_agrees() {
    let mut follower = Follower::new();
    follower.cluster.restart(3);
    follower.cluster.run();
    follower.hear(preceding(2, 0), &[(0, 0), (5, 3)], &[]);
    let watermark = |follower: &Follower| follower.cluster.replica(3, orders()).watermark();
    assert_eq!(watermark(&follower), Offset(2));
    follower.hear(preceding(3, 0), &[(0, 0), (5, 3)], &[]);
    assert_eq!(watermark(&follower), Offset(3));
}

#[test]
fn an_append_behind_records_that_are_not_there_is_refused_with_the_point_to_go_on_from() {
    let mut follower = Follower::new();
    follower.hear(preceding(3, 4), &[(4, 2), (5, 3)], &[(3, 5)]);
    let Some(PeerBody::Diverge(told)) = follower.answers().pop() else {
        panic!("it does not hold that record of epoch 4");
    };
    let expected = Diverge {
        epoch: LeaderEpoch(5),
        last_epoch: Some(LeaderEpoch(0)),
        end: Offset(3),
        refused: Offset(3),
        sent_at: Monotonic(1),
    };
    assert_eq!(told, expected);
    assert_eq!(follower.cluster.log(3).0, 3);
}

#[test]
fn a_late_append_cuts_nothing() {
    let mut follower = Follower::new();
    let entries = [(0, 0), (5, 3)];
    follower.hear(preceding(3, 0), &entries, &[(3, 5), (4, 5), (5, 5)]);
    assert_eq!(follower.acknowledged(), (Some(5), 6));
    follower.hear(preceding(3, 0), &entries, &[(3, 5)]);
    follower.hear(preceding(1, 0), &entries, &[]);
    assert_eq!(follower.acknowledged(), (Some(5), 6));
    assert_eq!(follower.cluster.log(3).0, 6);
}

#[test]
fn a_difference_cuts_and_the_leaders_batches_follow() {
    let mut follower = Follower::new();
    follower.hear(preceding(3, 0), &[(0, 0), (4, 3)], &[(3, 4), (4, 4)]);
    follower.hear(preceding(3, 0), &[(0, 0), (5, 3)], &[(3, 5)]);
    assert_eq!(follower.acknowledged(), (Some(5), 4));
    assert_eq!(follower.cluster.log(3), (4, std::vec![(0, 0), (5, 3)]));
}

#[test]
fn entries_that_the_leader_lacks_are_removed() {
    let mut follower = Follower::new();
    follower.hear(preceding(3, 0), &[(0, 0), (4, 3)], &[]);
    assert_eq!(follower.cluster.log(3).1, [(0, 0), (4, 3)]);
    follower.hear(preceding(2, 0), &[(0, 0), (5, 3)], &[(2, 0)]);
    assert_eq!(follower.cluster.log(3).1, [(0, 0), (5, 3)]);
}

#[test]
fn entries_are_taken_in_order_and_none_is_skipped() {
    let mut follower = Follower::new();
    let entries = [(0, 0), (2, 3), (3, 3), (5, 4)];
    follower.hear(preceding(3, 0), &entries, &[]);
    assert_eq!(follower.cluster.log(3).1, entries[..3]);
    assert_eq!(follower.acknowledged(), (Some(3), 3));
    follower.hear(preceding(3, 0), &entries, &[(3, 3), (4, 5)]);
    assert_eq!(follower.cluster.log(3), (5, entries.to_vec()));
    assert_eq!(follower.acknowledged(), (Some(5), 5));
}

#[test]
fn an_entry_waits_until_all_below_it_is_durable() {
    let mut follower = Follower::new();
    follower.hear(preceding(3, 0), &[(0, 0), (5, 4)], &[]);
    follower.cluster.stall(3, true);
    follower.hear(preceding(3, 0), &[(0, 0), (5, 4)], &[(3, 0), (4, 5)]);
    assert_eq!(follower.cluster.log(3), (4, std::vec![(0, 0)]));
    follower.cluster.stall(3, false);
    while follower.cluster.complete_one() {}
    assert_eq!(follower.cluster.log(3), (5, std::vec![(0, 0), (5, 4)]));
}

#[test]
fn an_older_epoch_is_refused_with_the_one_promised() {
    let mut follower = Follower::new();
    follower.hear(preceding(3, 0), &[(0, 0), (5, 3)], &[]);
    follower.answers();
    follower.hear(preceding(3, 0), &[(0, 0), (4, 3)], &[(3, 4)]);
    let promised = LeaderEpoch(5);
    assert_eq!(follower.answers(), [PeerBody::Stale { promised }]);
    assert_eq!(follower.cluster.log(3).0, 3);
}

#[test]
fn what_was_agreed_and_committed_is_not_cut_on_anybodys_word() {
    let mut follower = Follower::new();
    // Its leader had a watermark of 3, and now one without the last record comes.
    let record = crate::metadata::MetadataRecord::ElectionsBegun(std::vec![
        crate::metadata::ElectionBegun {
            partition: orders(),
            epoch: LeaderEpoch(5),
            voters: (1..=3).map(|broker| log_of(ORDERS, broker)).collect(),
        }
    ]);
    follower.cluster.commit(record);
    follower.hear(preceding(2, 0), &[(0, 0), (5, 2)], &[(2, 5)]);
    assert_eq!(follower.cluster.reports_of_stopped().len(), 1);
    assert_eq!(follower.cluster.replica(3, orders()).log.end(), Offset(3));
}

#[test]
fn damaged_and_impossible_appends_are_refused() {
    let mut follower = Follower::new();
    let entries = [(0, 0), (5, 3)];
    // A gap, an epoch that the history does not give, an offset told twice.
    follower.hear(preceding(3, 0), &entries, &[(4, 5)]);
    follower.hear(preceding(3, 0), &entries, &[(3, 4)]);
    follower.hear(preceding(3, 0), &entries, &[(3, 5), (3, 5)]);
    follower.hear(preceding(3, 0), &[(5, 3), (0, 0)], &[]);
    let counters = follower.cluster.core(3).counters();
    assert_eq!(counters.peer_messages_refused, 4);
    assert_eq!(follower.cluster.log(3).0, 3);
}

/// A leader whose followers' disks stand still, with one batch that waits; `told` is all that it hears.
fn commits_by(from: LogId, told: &Acknowledge) -> bool {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.elect(orders());
    cluster.pass_ms(1_000);
    let leader = (1..=3)
        .find(|broker| cluster.replica(*broker, orders()).check_leads().is_ok())
        .unwrap();
    (1..=3)
        .filter(|broker| *broker != leader)
        .for_each(|broker| cluster.stall(broker, true));
    let id = cluster.send(leader, publish(orders(), 1));
    cluster.run();
    let from = match from == LogId::ZERO {
        true => log_of(ORDERS, leader % 3 + 1),
        false => from,
    };
    let message = PeerMessage {
        partition: orders(),
        from,
        to: log_of(ORDERS, leader),
        body: PeerBody::Acknowledge(*told),
    };
    cluster.step(leader, Event::Peer(message));
    cluster.run();
    cluster.published(leader, id).is_some()
}

#[test]
fn only_acknowledgements_of_the_epoch_by_logs_on_record_that_hold_its_entry_count() {
    let good = Acknowledge {
        epoch: LeaderEpoch(1),
        history_epoch: Some(LeaderEpoch(1)),
        end: Offset(2),
        sent_at: Monotonic(1),
    };
    let follower = LogId::ZERO;
    assert!(commits_by(follower, &good));
    let older = LeaderEpoch(0);
    assert!(!commits_by(
        follower,
        &Acknowledge {
            epoch: older,
            ..good
        }
    ));
    assert!(!commits_by(LogId([77; 16]), &good));
    let end = Offset(3);
    assert!(!commits_by(follower, &Acknowledge { end, ..good }));
}

#[test]
fn nothing_is_committed_before_a_quorum_holds_the_epochs_entry() {
    let mut cluster = Cluster::new();
    for sequence in 0..3 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.kill(3);
    cluster.elect(orders());
    // Both have promised, and one of them leads: the other hears of it and its disk does nothing.
    let leads = |cluster: &Cluster| {
        let mut both = 1..=2;
        both.find(|broker| cluster.replica(*broker, orders()).leading().is_some())
    };
    while leads(&cluster).is_none() {
        assert!(cluster.complete_one() || cluster.deliver_one());
    }
    let leader = leads(&cluster).unwrap();
    cluster.stall(3 - leader, true);
    cluster.pass_ms(1_000);
    let is_true = |cluster: &Cluster| {
        let replica = cluster.replica(leader, orders());
        replica.check_watermark().is_ok()
    };
    // It holds all records durably, and not the entry.
    assert!(!is_true(&cluster));
    cluster.stall(3 - leader, false);
    cluster.pass_ms(1_000);
    assert!(is_true(&cluster));
}

#[test]
fn a_producer_whose_batch_was_cut_off_is_no_repeat() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.pass_ms(1_000);
    cluster.isolate(1, true);
    cluster.send_publish(1, orders(), 1);
    cluster.run();
    cluster.kill(1);
    cluster.elect(orders());
    cluster.pass_ms(1_000);
    cluster.isolate(1, false);
    cluster.start(1);
    cluster.pass_ms(1_000);
    cluster.assert_alike();
    // The one whose log was cut leads next.
    let leader = (2..=3)
        .find(|broker| cluster.replica(*broker, orders()).check_leads().is_ok())
        .unwrap();
    cluster.kill(leader);
    cluster.appoints = false;
    cluster.elect(orders());
    cluster.run();
    cluster.appoint_log(orders(), log_of(ORDERS, 1));
    cluster.pass_ms(1_000);
    let published = cluster.publish(1, 1).unwrap();
    assert_eq!(
        (published.repeat, published.first_offset),
        (false, Offset(1))
    );
}

/// A well-formed message whose numbers are mostly close to those of the log, and sometimes extreme.
fn arbitrary_message(random: &mut Random, epoch: u32) -> PeerBody {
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
    let (epoch, sent_at) = (LeaderEpoch(newest), Monotonic(number(1 << 50)));
    let (offset, append_time_ms) = (Offset(number(8)), number(10));
    match number(12) {
        0 => PeerBody::Acknowledge(Acknowledge {
            epoch,
            history_epoch: before.epoch,
            end: offset,
            sent_at,
        }),
        1 => PeerBody::Diverge(Diverge {
            epoch,
            last_epoch: before.epoch,
            end: offset,
            refused: before.offset,
            sent_at,
        }),
        2 => PeerBody::BatchWanted { offset },
        3 => {
            entries.truncate(number(4) as usize);
            PeerBody::Restart(Restart {
                epoch,
                log_start: before,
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
            log_start: preceding(number(3), 0),
            watermark: offset,
            sent_at,
            batches: batches(&records),
        }),
    }
}

#[test]
fn contradictory_peer_messages_do_not_panic_a_leader_or_a_follower() {
    let run = |seed: u64| {
        let mut random = Random::new(seed);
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
            let (sender, recipient) = (log_of(ORDERS, from), log_of(ORDERS, to));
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
