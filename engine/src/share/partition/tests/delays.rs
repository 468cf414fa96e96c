//! Delayed messages under the ordered contracts.

use super::*;

/// The offset of each listed message, and the number of messages behind it.
fn listed(world: &mut World) -> Vec<[u64; 2]> {
    let keys = world.paused();
    keys.iter().map(|key| [key.offset.0, key.waiting]).collect()
}

#[test]
fn delayed_message_with_successors_is_listed_and_can_be_skipped() {
    for contract in [Contract::PauseKey, Contract::PausePartition] {
        let mut world = World::new(contract);
        let key = (contract == Contract::PauseKey).then(|| b"a".to_vec().into());
        world.publish_delayed([("a".into(), 5_000)]);
        world.expect([]);
        assert!(listed(&mut world).is_empty());

        world.publish_delayed([("a".into(), 6_000), ("a".into(), 7_000)]);
        world.expect([]);
        world.fail_over();
        assert_eq!(listed(&mut world), [[0, 2]]);
        let skipped = world.handle(ShareAction::Skip(key.clone(), None));
        assert_eq!(skipped, Ok(ShareResponse::Skip(Offset(0))));
        assert_eq!(listed(&mut world), [[1, 1]]);

        world.sleep(6_000);
        assert!(listed(&mut world).is_empty());
        assert_eq!(world.drain(Outcome::Ack), [1]);
        world.publish("a");
        world.expect([]);
        assert_eq!(listed(&mut world)[0][0], 2);
        world.handle(ShareAction::Skip(key, None)).unwrap();
        assert_eq!(world.drain(Outcome::Ack), [3]);
        assert_eq!(world.status().totals.skipped, 2);
    }
}

#[test]
fn delayed_message_behind_a_lease_is_neither_listed_nor_skipped() {
    let mut world = World::new(Contract::PauseKey);
    world.publish_delayed([0, 5_000, 0].map(|delay_ms| ("a".into(), delay_ms)));
    let first = world.expect([0]);
    assert!(listed(&mut world).is_empty());
    assert_eq!(world.skip("a"), Err(Rejection::NotPaused));
    world.settle(&first, Outcome::Ack);
    assert_eq!(listed(&mut world), [[1, 1]]);
}

#[test]
fn delayed_messages_in_a_lane_are_delivered_on_time() {
    let mut world = World::new(Contract::PauseKey);
    world.settings.parked_max = 3;
    world.publish_delayed((1..=10).map(|second| ("a".into(), second * 1_000)));
    world.expect([]);
    assert_eq!((world.status().delayed, world.status().unfinished), (1, 10));
    for offset in 0..10 {
        world.sleep(999);
        world.expect([]);
        if offset < 9 {
            assert_eq!(listed(&mut world), [[offset, 9 - offset]]);
        }
        world.fail_over();
        world.sleep(1);
        let due = world.expect([offset]);
        world.is_congested = true;
        world.settle(&due, Outcome::Ack);
        world.expect([]);
        assert_eq!(world.status().delayed, u64::from(offset < 9));
        world.is_congested = false;
    }
    assert_eq!(world.status().unfinished, 0);
}

#[test]
fn repeated_skip_keeps_a_delayed_message_that_blocks_nothing() {
    let mut world = World::new(Contract::PauseKey);
    world.publish_delayed([0, 5_000].map(|delay_ms| ("a".into(), delay_ms)));
    assert_eq!(world.drain(reject()), [0]);
    assert_eq!(world.skip("a"), Ok(ShareResponse::Skip(Offset(0))));
    assert_eq!(world.skip("a"), Err(Rejection::NotPaused));
    world.sleep(5_000);
    world.expect([1]);
}

#[test]
fn delayed_message_is_canceled_before_it_is_read_and_in_a_lane() {
    for contract in CONTRACTS {
        let mut world = World::new(contract);
        world.settings.parked_max = if contract.is_ordered() { 3 } else { 100 };
        let due_ms = world.now.wall.0 + 5_000;
        let cancel = |world: &mut World, offset| {
            let key = Some(b"a".to_vec().into());
            let result = world.handle(ShareAction::Cancel(Offset(offset), key, due_ms));
            result.is_ok()
        };
        world.publish_delayed(vec![("a".into(), 5_000); 6]);
        assert!(cancel(&mut world, 1) && !cancel(&mut world, 1));
        world.expect([]);
        assert!(cancel(&mut world, 4) && !cancel(&mut world, 4) && !cancel(&mut world, 1));
        world.fail_over();
        world.sleep(5_000);
        assert!(!cancel(&mut world, 5));
        assert_eq!(world.drain(Outcome::Ack), [0, 2, 3, 5], "{contract:?}");
        let status = world.status();
        assert_eq!((status.totals.skipped, status.unfinished), (2, 0));
    }
}
