//! Messages that wait behind a paused, delayed or slow key.

use super::*;

fn lost(world: &mut World) -> Vec<(bool, u64, u64)> {
    let gaps = world.paused().into_iter().filter(|entry| entry.lost > 0);
    gaps.map(|gap| (gap.key.is_some(), gap.offset.0, gap.lost))
        .collect()
}

fn log_bytes(world: &World, batches: Range<usize>) -> usize {
    world.log.batches[batches]
        .iter()
        .map(|batch| batch.1.len())
        .sum()
}

fn uncompressed_bytes(world: &World, batches: Range<usize>) -> usize {
    let bodies = world.log.batches[batches]
        .iter()
        .map(|batch| corelog_batch::decompress(&batch.1, 1 << 30).unwrap());
    bodies.map(|body| body.len()).sum()
}

#[test]
fn messages_behind_a_dead_letter_outlive_the_retention() {
    for contract in [Contract::PauseKey, Contract::PausePartition] {
        let mut world = World::new(contract);
        world.policy.waits_at_gap = true;
        world.publish("aaa");
        assert_eq!(world.drain(reject()), [0]);
        // No worker fetches from here on.
        world.sleep(10_000);
        world.publish("aa");
        (0..3).for_each(|_| world.sleep(5_000));
        world.source.start = 5;
        world.fail_over();
        world.publish("a");
        assert_eq!(world.paused()[0].waiting, 4);
        world.start_redrive();
        world.sleep(100);
        assert_eq!(world.drain(Outcome::Ack), [0, 1, 2, 3, 4, 5]);
        assert_eq!(world.status().totals.expired, 0);
    }
}

/// Key `a` has a dead letter at offset 0, a copy of offset 1, a gap of two messages, and offset 4.
fn gap_behind_dead_letter() -> World {
    let mut world = World::new(Contract::PauseKey);
    world.publish("aa");
    world.drain(reject());
    world.sleep(1_000);
    world.is_congested = true;
    world.publish("aaa");
    world.expect([]);
    world.source.start = 4;
    world.fail_over();
    world.is_congested = false;
    world.sleep(5_000);
    assert_eq!(lost(&mut world), [(true, 2, 2)]);
    world
}

#[test]
fn listed_gap_can_be_skipped_before_its_turn() {
    let mut world = gap_behind_dead_letter();
    let skip = ShareAction::Skip(None, Some(Offset(2)));
    assert_eq!(world.handle(skip), Ok(ShareResponse::Skip(Offset(2))));
    world.fail_over();
    world.expect([]);
    world.skip("a").unwrap();
    assert_eq!(world.drain(Outcome::Ack), [1, 4]);
}

#[test]
fn message_that_is_lost_behind_its_key_pauses_it_until_a_skip() {
    let mut world = gap_behind_dead_letter();
    world.skip("a").unwrap();
    assert_eq!(world.skip("a"), Err(Rejection::NotPaused));
    world.publish("b");
    world.sleep(1_000);
    let mut delivered = world.drain(Outcome::Ack);
    delivered.sort_unstable();
    assert_eq!(delivered, [1, 5]);
    assert_eq!(world.skip("a"), Ok(ShareResponse::Skip(Offset(2))));
    assert_eq!(world.drain(Outcome::Ack), [4]);
    let totals = world.status().totals;
    assert_eq!((totals.expired, totals.skipped), (2, 1));
}

#[test]
fn stopped_group_that_retention_overtakes_waits_unless_the_topic_continues() {
    for waits in [true, false] {
        let mut world = World::new(Contract::PauseKey);
        world.policy.waits_at_gap = waits;
        world.fail_over();
        world.publish("abab");
        world.source.start = 3;
        if waits {
            world.expect([]);
            world.fail_over();
            world.expect([]);
            assert_eq!(lost(&mut world), [(false, 0, 3)]);
            assert_eq!(world.status().stall, Some(Stall::Gap));
            world.handle(ShareAction::Skip(None, None)).unwrap();
        }
        world.expect([3]);
        assert_eq!(world.status().totals.expired, 3);
    }
}

#[test]
fn purge_removes_waiting_messages_and_retries_and_is_not_a_gap() {
    for contract in CONTRACTS {
        let mut world = World::new(contract);
        world.policy.waits_at_gap = true;
        world.publish("aaaa");
        world.publish_delayed([("b".into(), 60_000)]);
        world.publish("cca");
        let failed = world.fetch(1);
        world.settle(&failed, nack(ErrorClass::Transient, Some(10_000)));
        world.sleep(1_000);
        let returned = world.fetch(1);
        world.source.start = 7;
        world.handle(ShareAction::Purge(Offset(7), None)).unwrap();
        world.settle(&returned, Outcome::Return);
        world.sleep(60_000);
        assert_eq!(world.drain(Outcome::Ack), [7], "{contract:?}");
        let status = world.status();
        assert_eq!((status.totals.expired, status.unfinished), (7, 0));
    }
}

#[test]
fn message_that_is_purged_during_its_lease_is_not_retried_but_a_dead_letter_can_be_redriven() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("ab");
    let [dead, retried] = world.expect([0, 1]);
    world.settle([&dead], reject());
    world.settle([&retried], release());
    world.sleep(1_000);
    let [retried] = world.expect([1]);
    world.source.start = 2;
    world.handle(ShareAction::Purge(Offset(2), None)).unwrap();
    world.settle([&retried], release());
    world.start_redrive();
    world.sleep(5_000);
    let redriven = world.expect([0]);
    world.settle(&redriven, release());
    world.sleep(5_000);
    assert_eq!(world.drain(Outcome::Ack), [0]);
    assert_eq!(world.status().unfinished, 0);
}

#[test]
fn messages_of_any_number_of_paused_keys_are_counted() {
    let mut world = World::new(Contract::PauseKey);
    world.publish_delayed((0..6_000_u32).map(|number| (format!("{}", number % 2_000), 0)));
    world.drain(reject());
    assert_eq!(world.status().paused_messages, 6_000);
    world.sleep(2_000);
    world.skip("7").unwrap();
    world.fail_over();
    assert_eq!(world.status().paused_messages, 5_997);
}

#[test]
fn quiet_key_gets_its_turn_behind_a_busy_one() {
    let mut world = World::new(Contract::PauseKey);
    world.settings.window_messages_max = 256;
    (0..20).for_each(|_| world.publish(&"a".repeat(100)));
    world.publish("bbb");
    world.expect([0]);
    let quiet = world.expect([2_000]);
    world.settle(&quiet, Outcome::Ack);
    world.sleep(LEASE_MS);
    world.sleep(1_000);
    let mut order = Vec::new();
    for _ in 0..5 {
        let held = world.fetch(1);
        order.extend(offsets(&held));
        world.settle(&held, Outcome::Ack);
    }
    order.sort_unstable();
    assert_eq!(order, [0, 1, 2, 2_001, 2_002]);
    assert_eq!(world.drain(Outcome::Ack), Vec::from_iter(3..2_000));
}

#[test]
fn unattended_lane_grows_for_as_long_as_its_dead_letter_is_kept() {
    let mut world = World::new(Contract::PauseKey);
    world.settings.abandoned_lane_bytes_max = 1;
    world.publish("aa");
    world.drain(reject());
    let mut read_after = |ms: u64| {
        world.sleep(ms);
        world.fail_over();
        world.publish("a");
        (0..3).for_each(|_| world.sleep(5_000));
        world.status().read_offset.0
    };
    let hour_ms = 3_600_000;
    assert_eq!(
        [hour_ms, hour_ms, 1_000 * hour_ms].map(&mut read_after),
        [3, 4, 4]
    );
}

#[test]
fn failover_does_not_replay_a_lane_and_a_drained_lane_frees_the_log() {
    let mut world = World::new(Contract::PauseKey);
    world.settings.snapshot_bytes = 100_000;
    world.settings.buffer_bytes = 1 << 20;
    world.value_bytes = 10_000;
    (0..100).for_each(|_| world.publish(&"a".repeat(10)));
    world.drain(reject());
    world.sleep(1_000);
    assert!(world.status().lane_bytes > 9_900_000);
    // The values are mostly zeros, so their chunks are compressed.
    assert!(log_bytes(&world, world.retained_batches()) < 1_000_000);
    assert!(uncompressed_bytes(&world, world.replayed_batches()) < 500_000);
    world.fail_over();
    assert!(world.partition.as_ref().unwrap().memory_bytes() < 50_000);
    world.skip("a").unwrap();
    assert_eq!(world.drain(Outcome::Ack), Vec::from_iter(1..1_000));
    world.sleep(1_000);
    assert!(uncompressed_bytes(&world, world.retained_batches()) < 300_000);
}

#[test]
fn trickle_behind_a_paused_key_takes_few_rows_and_does_not_keep_the_log() {
    let mut world = World::new(Contract::PauseKey);
    world.settings.snapshot_bytes = 10_000;
    world.publish("a");
    world.drain(reject());
    for _ in 0..300 {
        world.publish(&format!("a{}", ".b".repeat(10)));
        world.sleep(1_000);
        world.drain(Outcome::Ack);
    }
    let lanes = &world.partition.as_ref().unwrap().state.lanes;
    assert!(lanes.chunks_from(Default::default()).count() < 20);
    assert!(world.log.start > world.log.end / 2);
    world.fail_over();
    world.skip("a").unwrap();
    assert_eq!(world.drain(Outcome::Ack).len(), 300);
}

#[test]
fn ready_count_excludes_delayed_and_blocked_messages_while_no_worker_runs() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("aa");
    world.drain(reject());
    world.sleep(10_000);
    world.publish_delayed([("b".into(), 60_000)]);
    world.publish("aab");
    world.sleep(5_000);
    let status = world.describe();
    assert_eq!(
        (status.ready, status.is_unread_ready, status.unfinished),
        (0, false, 6)
    );
    world.publish("cccd");
    world.sleep(5_000);
    assert_eq!(world.describe().ready, 2);
    world.skip("a").unwrap();
    world.sleep(60_000);
    assert_eq!(world.describe().ready, 4);
}

#[test]
fn slow_key_with_a_short_queue_does_not_throttle_the_others() {
    let mut world = World::new(Contract::PauseKey);
    world.settings.buffer_bytes = 1 << 20;
    world.value_bytes = 1_000;
    for _ in 0..100 {
        world.publish(&format!("s{}", ".".repeat(49)));
    }
    for _ in 0..10 {
        let mut slow = Vec::new();
        while let held @ [_, ..] = &world.fetch(1_000)[..] {
            let (keyed, keyless): (Vec<_>, Vec<_>) = held
                .iter()
                .cloned()
                .partition(|delivery| delivery.message.key.is_some());
            world.settle(&keyless, Outcome::Ack);
            slow.extend(keyed);
        }
        world.sleep(800);
        world.settle(&slow, Outcome::Ack);
    }
    assert_eq!(world.status().read_offset, Offset(5_000));
}

#[test]
fn quiet_key_gets_its_turn_while_a_busy_one_keeps_the_workers_busy() {
    let mut world = World::new(Contract::PauseKey);
    world.settings.window_messages_max = 256;
    (0..10).for_each(|_| world.publish(&"a".repeat(100)));
    world.publish("b");
    let mut delivered = Vec::new();
    for _ in 0..20 {
        let held = world.fetch(1);
        delivered.extend(offsets(&held));
        world.sleep(500);
        world.settle(&held, Outcome::Ack);
    }
    assert!(delivered.contains(&1_000), "{delivered:?}");
}

#[test]
fn replay_keeps_a_message_blocked_whose_run_precedes_the_snapshot() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("a");
    world.drain(reject());
    let state = &mut world.partition.as_mut().unwrap().state;
    let key = state.parked.get(0).unwrap().key;
    let message = Message {
        offset: Offset(1),
        ..Message::default()
    };
    state.replay(99, Entry::Parked(key, Reason::Waiting, 0, message));
    state.replay(100, Entry::Removed([1].into_iter().collect()));
    assert_eq!(state.parked.waiting_ready(), 0);
}
