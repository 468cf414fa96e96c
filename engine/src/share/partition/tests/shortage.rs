use super::*;
use crate::disk::DiskLevel;
use crate::share::Space;

const LOW: Space = Space {
    level: DiskLevel::Low,
    reserve_bytes: 0,
    is_exhausted: false,
    log_spare_bytes: Some(0),
    dead_letter_spare_bytes: Some(0),
};

const FULL: Space = Space {
    level: DiskLevel::Full,
    reserve_bytes: 8 << 20,
    ..LOW
};

const BACKLOG: u64 = 1_000;

/// A group that may set aside about ten messages of its backlog.
fn world_with_backlog(space: Space) -> World {
    let mut world = World::new(Contract::DeadLetter);
    world.space = space;
    world.value_bytes = 1_000;
    world.settings.set_aside_bytes_min = 10_000;
    world.settings.ready_messages = 4;
    world.settings.scan_records = 4;
    world.publish(&".".repeat(BACKLOG as usize));
    world
}

/// Settles one message at a time until none is available, and returns their number.
fn work(world: &mut World, outcome: impl Fn(u64) -> Outcome) -> u64 {
    let mut count = 0;
    loop {
        let Some(delivery) = world.fetch(1).pop().or_else(|| {
            // A redrive has a rate.
            world.sleep(20);
            world.fetch(1).pop()
        }) else {
            return count;
        };
        world.settle([&delivery], outcome(delivery.offset()));
        count += 1;
    }
}

#[test]
fn failing_group_leaves_its_backlog_in_the_source() {
    for failure in [reject(), nack(ErrorClass::Transient, Some(3_600_000))] {
        let mut world = world_with_backlog(LOW);
        world.settings.ready_messages = 256;
        let failed = work(&mut world, |_| failure.clone());
        assert!((10..50).contains(&failed), "{failed}");
        assert!(world.status().stall.is_some());

        world.space = Space::default();
        assert_eq!(work(&mut world, |_| Outcome::Ack), BACKLOG - failed);
    }
}

#[test]
fn group_that_mostly_succeeds_finishes_its_backlog() {
    let mut world = world_with_backlog(LOW);
    let outcome = |offset| match offset % 10 {
        0 => reject(),
        _ => Outcome::Ack,
    };
    assert_eq!(work(&mut world, outcome), BACKLOG);
}

#[test]
fn redrive_waits_while_its_messages_fail_again() {
    let mut world = world_with_backlog(Space::default());
    world.settings.redriven_ready_max = 4;
    assert_eq!(work(&mut world, |_| reject()), BACKLOG);
    world.space = LOW;
    world.start_redrive();
    let failed = work(&mut world, |_| reject());
    assert!((10..50).contains(&failed), "{failed}");

    world.start_redrive();
    assert_eq!(work(&mut world, |_| Outcome::Ack), BACKLOG);
}

#[test]
fn full_drive_takes_only_the_allowance_of_copies_until_they_are_finished() {
    let mut world = world_with_backlog(FULL);
    let failed = work(&mut world, |_| nack(ErrorClass::Transient, Some(1_000)));
    let copied = world.partition.as_ref().unwrap().state.parked.len() as u64;
    assert!(copied <= 11 && copied < failed, "{copied} of {failed}");

    world.sleep(1_000);
    assert_eq!(work(&mut world, |_| Outcome::Ack), BACKLOG);
}

#[test]
fn finished_copies_are_truncated_on_a_full_drive() {
    let mut world = world_with_backlog(Space::default());
    world.settings.snapshot_bytes = 10_000;
    work(&mut world, |_| nack(ErrorClass::Transient, Some(3_600_000)));
    let copies_end = world.log.end;
    world.space = FULL;
    world
        .handle(ShareAction::RetryNow(None, Offset(0)))
        .unwrap();
    assert_eq!(work(&mut world, |_| Outcome::Ack), BACKLOG);
    assert!(world.log.start >= copies_end);
}
