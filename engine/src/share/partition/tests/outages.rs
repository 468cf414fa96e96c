//! Groups in which nearly all messages fail.

use alloc::string::ToString;

use super::*;

const OUTAGE_MS_MAX: u64 = 600_000;

fn with_keys(count: u64) -> World {
    let mut world = World::new(Contract::PauseKey);
    world.policy.outage_ms_max = OUTAGE_MS_MAX;
    world.publish_delayed((0..count).map(|key| (key.to_string(), 0)));
    world
}

/// Fetches once a second, and fails the messages below the offset `healthy_from`.
fn work(world: &mut World, seconds: u64, healthy_from: u64) {
    for _ in 0..seconds {
        let held = world.fetch(100);
        let (failed, processed) =
            held.split_at(held.partition_point(|delivery| delivery.offset() < healthy_from));
        world.settle(processed, Outcome::Ack);
        world.settle(failed, release());
        world.sleep(1_000);
    }
}

#[test]
fn outage_uses_no_attempts_and_ends_by_itself() {
    let mut world = with_keys(30);
    work(&mut world, 500, u64::MAX);
    let status = world.status();
    assert_eq!((status.stall, status.paused_keys), (Some(Stall::Outage), 0));
    assert!(status.totals.delivered < 300);
    work(&mut world, 15, 0);
    let status = world.status();
    assert_eq!((status.stall, status.totals.acked), (None, 30));
}

#[test]
fn outage_continues_under_new_leaders_until_its_limit() {
    let mut world = with_keys(30);
    for _ in 0..OUTAGE_MS_MAX / 10_000 - 1 {
        work(&mut world, 10, u64::MAX);
        world.fail_over();
        world.run();
        let status = world.status();
        assert_eq!((status.stall, status.paused_keys), (Some(Stall::Outage), 0));
    }
    work(&mut world, 30, u64::MAX);
    assert_eq!(world.status().paused_keys, 30);
}

#[test]
fn bad_messages_are_dead_lettered_once_the_outage_has_lasted_too_long() {
    let mut world = with_keys(30);
    work(&mut world, OUTAGE_MS_MAX / 1_000 + 20, u64::MAX);
    assert_eq!(world.status().paused_keys, 30);
}

#[test]
fn run_of_bad_messages_does_not_stall_the_keys_behind_it() {
    let mut world = with_keys(1_100);
    work(&mut world, 12, 1_000);
    assert_eq!(world.status().totals.acked, 100);
}

#[test]
fn healthy_key_that_fails_once_does_not_wait_for_the_retries_of_bad_ones() {
    let mut world = with_keys(1_000);
    work(&mut world, 30, u64::MAX);
    world.publish("zz");
    // The second failure is followed by a request of the operator.
    for attempt in 1..=3 {
        let held = world.fetch(100);
        let own = held.iter().find(|delivery| delivery.offset() == 1_000);
        assert_eq!(own.map(|delivery| delivery.attempt), Some(attempt));
        world.settle(&held, release());
        if attempt == 2 {
            let key = Some(b"z".to_vec().into());
            world
                .handle(ShareAction::RetryNow(key, Offset::ZERO))
                .unwrap();
        }
        world.sleep(1_000);
    }
    assert_eq!(world.status().stall, Some(Stall::Outage));
}

#[test]
fn total_outage_copies_only_the_start_of_a_backlog() {
    for keys in [20_u32, 20_000] {
        let mut world = with_keys(20);
        world.settings.outage_messages_max = 1_000;
        world.settings.scan_records = 16;
        work(&mut world, 1, u64::MAX);
        for batch in 0..200_u32 {
            world.publish_delayed(
                (0..100_u32).map(|index| (((100 * batch + index) % keys).to_string(), 0)),
            );
        }
        work(&mut world, 300, u64::MAX);
        let status = world.status();
        assert_eq!((status.stall, status.paused_keys), (Some(Stall::Outage), 0));
        assert!(status.read_offset < Offset(10_000), "{status:?}");
        work(&mut world, 30, 0);
        assert!(world.status().totals.acked > 200);
    }
}

#[test]
fn few_bad_messages_and_partial_failures_are_no_outage() {
    for (keys, bad) in [(5, 5), (100, 50)] {
        let mut world = with_keys(keys);
        work(&mut world, 1, bad);
        assert_eq!(world.status().stall, None);
    }
    let mut world = with_keys(5);
    work(&mut world, 10, 5);
    assert_eq!(world.status().paused_keys, 5);
}

#[test]
fn failures_after_the_end_of_their_leases_are_an_outage_too() {
    let mut world = with_keys(30);
    for _ in 0..OUTAGE_MS_MAX / LEASE_MS / 3 {
        let held = world.fetch(100);
        world.sleep(LEASE_MS);
        world.submit(held.iter().map(|late| late.settlement(release())).collect());
        world.sleep(LEASE_MS);
    }
    let status = world.status();
    assert_eq!((status.stall, status.paused_keys), (Some(Stall::Outage), 0));
    work(&mut world, 60, 0);
    assert_eq!(world.status().totals.acked, 30);
}

#[test]
fn trickle_of_successes_does_not_hide_an_outage() {
    for seconds_between in [1, 5] {
        let mut world = with_keys(100);
        for _ in 0..300 / seconds_between {
            world.publish_delayed([("heartbeat".to_string(), 0)]);
            work(&mut world, seconds_between, 100);
        }
        let status = world.status();
        assert_eq!((status.stall, status.paused_keys), (Some(Stall::Outage), 0));
        work(&mut world, 30, 0);
        let status = world.status();
        let published = 100 + 300 / seconds_between;
        assert_eq!((status.stall, status.totals.acked), (None, published));
    }
}

#[test]
fn backlog_does_not_prolong_an_outage() {
    let mut world = with_keys(300);
    work(&mut world, 30, u64::MAX);
    world.publish_delayed((300..1_000).map(|key| (key.to_string(), 0)));
    assert_eq!(world.status().stall, Some(Stall::Outage));
    work(&mut world, 25, 0);
    assert_eq!(world.status().stall, None);
}
