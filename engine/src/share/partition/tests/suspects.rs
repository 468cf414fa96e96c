use super::*;
use crate::ids::{PartitionIndex, TopicId};
use crate::share::{SessionEnd, SessionId, WorkerState};

const WORKER: WorkerId = WorkerId(1);

fn expire(world: &mut World) {
    world.sleep(LEASE_MS);
    world.sleep(world.policy.backoff_max_ms);
}

fn reserve(world: &mut World, topic: u8, worker: Option<WorkerId>) -> WorkerState {
    let claimant = PartitionId {
        topic: TopicId([topic; 16]),
        partition: PartitionIndex::ZERO,
    };
    match world.handle(ShareAction::Reserve(claimant, worker)) {
        Ok(ShareResponse::Reserved(state)) => state,
        other => panic!("{other:?}"),
    }
}

#[test]
fn expired_batch_is_retried_in_parts_between_new_messages() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish(&".".repeat(500));
    assert_eq!(world.fetch(500).len(), 500);
    expire(&mut world);
    world.publish(&".".repeat(5_000));
    let mut attempts = Vec::new();
    while let held @ [first, ..] = &world.fetch(500)[..] {
        attempts.push(first.attempt);
        world.settle(held, Outcome::Ack);
    }
    assert_eq!(world.status().totals.acked, 5_500);
    assert_eq!(attempts[..4], [2, 1, 2, 1]);
    assert_eq!(attempts.iter().filter(|attempt| **attempt == 2).count(), 8);
}

#[test]
fn poison_message_in_a_large_batch_costs_few_crashes() {
    for (worker, attempts_max, expected) in
        [(None, 1, 4), (Some(WORKER), 1, 4), (Some(WORKER), 5, 5)]
    {
        let mut world = World::new(Contract::DeadLetter);
        (world.recipient.worker, world.policy.attempts_max) = (worker, attempts_max);
        world.publish(&".".repeat(500));
        let mut crashes = 0;
        for _ in 0..60 {
            let held = world.fetch(500);
            if offsets(&held).contains(&123) {
                crashes += 1;
                expire(&mut world);
                world.fail_over();
            } else if !held.is_empty() {
                world.settle(&held, Outcome::Ack);
            }
        }
        assert_eq!((world.dead_offsets(), crashes), (vec![123], expected));
        assert_eq!(world.status().totals.acked, 499);
    }
}

#[test]
fn shared_expiry_leaves_all_attempts_for_own_failures() {
    let mut world = World::new(Contract::DeadLetter);
    world.policy.attempts_max = 2;
    world.publish("ab");
    world.expect([0, 1]);
    expire(&mut world);
    assert_eq!(world.drain(release()), [0, 1]);
    assert!(world.dead_offsets().is_empty());
    world.sleep(1_000);
    world.drain(release());
    assert_eq!(world.dead_offsets().len(), 2);
}

#[test]
fn suspect_is_the_only_message_of_its_worker() {
    let mut world = World::new(Contract::DeadLetter);
    (world.recipient.worker, world.policy.attempts_max) = (Some(WORKER), 1);
    world.publish("a");
    world.expect([0]);
    world.sleep(LEASE_MS - 1);
    world.publish("b");
    let other = world.expect([1]);
    world.sleep(1);
    world.sleep(1_000);
    world.publish("cd");
    world.expect([]);
    world.expect([]);

    world.recipient.worker = Some(WorkerId(2));
    assert_eq!(offsets(&world.fetch(1)), [2]);

    world.recipient.worker = Some(WORKER);
    world.settle(&other, Outcome::Ack);
    world.sleep(100);
    let suspect = world.expect([0]);
    world.expect([]);
    world.settle(&suspect, Outcome::Ack);
    world.expect([3]);
}

#[test]
fn partition_that_pauses_releases_its_claimed_worker() {
    let mut world = World::new(Contract::DeadLetter);
    world.recipient.worker = Some(WORKER);
    world.policy.dead_letters_per_minute_max = Some(1);
    world.publish("a");
    world.expect([0]);
    world.sleep(LEASE_MS - 1);
    world.publish("b");
    let other = world.expect([1]);
    world.sleep(1);
    world.sleep(1_000);
    world.expect([]);
    assert!(world.partition.as_ref().unwrap().distinguishes_workers());
    world.settle(&other, reject());
    world.run();
    assert_eq!(world.status().stall, Some(Stall::DeadLetterRate));
    assert!(!world.partition.as_ref().unwrap().distinguishes_workers());
}

#[test]
fn reserved_worker_gets_nothing_until_the_reservation_ends() {
    let mut world = World::new(Contract::DeadLetter);
    world.recipient.worker = Some(WORKER);
    world.publish("a");
    let held = world.expect([0]);
    assert_eq!(reserve(&mut world, 1, Some(WORKER)), WorkerState::Busy);
    assert_eq!(
        reserve(&mut world, 2, Some(WORKER)),
        WorkerState::Unavailable
    );
    world.settle(&held, Outcome::Ack);
    assert_eq!(reserve(&mut world, 1, Some(WORKER)), WorkerState::Idle);
    world.publish("b");
    reserve(&mut world, 1, None);
    world.expect([]);
    world.sleep(5_000);
    world.expect([1]);
}

#[test]
fn worker_that_left_with_unsettled_messages_cannot_be_claimed() {
    let mut world = World::new(Contract::DeadLetter);
    world.recipient.worker = Some(WORKER);
    world.use_session(1);
    world.publish("a");
    world.expect([0]);
    let close = ShareAction::EndSession(SessionId(1), SessionEnd::Closed);
    world.handle(close).unwrap();
    assert_eq!(
        reserve(&mut world, 1, Some(WORKER)),
        WorkerState::Unavailable
    );
    world.sleep(10_000);
    assert_eq!(reserve(&mut world, 1, Some(WORKER)), WorkerState::Idle);
}
