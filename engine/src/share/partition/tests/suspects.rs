use super::*;
use crate::ids::{PartitionIndex, TopicId};
use crate::share::{
    CallResponse, SessionEnd, SessionId, SessionLeases, ShareCall, WorkerReservation, WorkerState,
};

const WORKER: WorkerId = WorkerId(1);

fn expire(world: &mut World) {
    world.sleep(LEASE_MS);
    world.sleep(world.policy.backoff_max_ms);
}

/// Lets the first lease of all messages expire, after which they are not yet suspects.
fn expire_once(world: &mut World) {
    assert!(!world.fetch(1_000).is_empty());
    expire(world);
}

fn reserve(world: &mut World, topic: u8, worker: Option<WorkerId>) -> WorkerState {
    reserve_with_id(world, topic, worker).0
}

fn reserve_with_id(world: &mut World, topic: u8, worker: Option<WorkerId>) -> (WorkerState, u64) {
    let claimant = PartitionId {
        topic: TopicId([topic; 16]),
        partition: PartitionIndex::ZERO,
    };
    let reservation = worker.map(|worker| WorkerReservation {
        worker,
        duration_ms: 5_000,
    });
    match world.handle(ShareAction::Reserve(claimant, reservation)) {
        Ok(ShareResponse::Reserve((state, id))) => (state, id),
        other => panic!("{other:?}"),
    }
}

/// A log with one isolated suspect that has no attempts left, in a group with `other_logs` more.
fn with_suspect(other_logs: i32) -> World {
    let mut world = World::new(Contract::DeadLetter);
    world.add_retry_logs(other_logs);
    world.recipient.worker = Some(WORKER);
    world.policy.attempts_max = 1;
    world.publish("a");
    expire_once(&mut world);
    world.expect([0]);
    expire(&mut world);
    world.expect([]);
    world
}

/// Responds to the reservation requests in flight, and returns them. `respond` gets the index of a log, and returns
/// `None` if that log is silent.
fn respond_once(
    world: &mut World,
    respond: impl Fn(u32) -> Option<ShareResponse>,
) -> Vec<Option<WorkerReservation>> {
    let is_reservation = |call: &mut (_, _, ShareCall)| matches!(call.2, ShareCall::Share(..));
    let mut requests = Vec::new();
    for (token, log, request) in Vec::from_iter(world.calls.extract_if(.., is_reservation)) {
        let ShareCall::Share(ShareAction::Reserve(_, reservation)) = request else {
            panic!("{request:?}");
        };
        requests.push(reservation);
        if let Some(response) = respond(log.partition.get()) {
            let result = Ok(CallResponse::Share(response.into()));
            world.call(|partition, cx| partition.on_response(token, result, cx));
        }
    }
    world.run();
    requests
}

/// Responds until no request follows, and returns their number.
fn respond_all(world: &mut World, respond: impl Fn(u32) -> Option<ShareResponse>) -> usize {
    let counts = core::iter::repeat_with(|| respond_once(world, &respond).len());
    counts.take_while(|count| *count > 0).sum()
}

fn idle(log: u32) -> Option<ShareResponse> {
    Some(ShareResponse::Reserve((WorkerState::Idle, log.into())))
}

#[test]
fn first_expiry_is_retried_like_any_failure() {
    let mut world = World::new(Contract::PauseKey);
    world.recipient.worker = Some(WORKER);
    world.publish("abc");
    expire_once(&mut world);
    assert_eq!(
        world.expect([0, 1, 2]).map(|delivery| delivery.attempt),
        [2; 3]
    );
}

#[test]
fn expired_batch_is_retried_in_parts_between_new_messages() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish(&".".repeat(500));
    for _ in 0..2 {
        assert_eq!(world.fetch(500).len(), 500);
        expire(&mut world);
    }
    world.publish(&".".repeat(5_000));
    let mut attempts = Vec::new();
    while let held @ [first, ..] = &world.fetch(500)[..] {
        attempts.push(first.attempt);
        world.settle(held, Outcome::Ack);
    }
    assert_eq!(world.status().totals.acked, 5_500);
    assert_eq!(attempts[..4], [3, 1, 3, 1]);
    assert_eq!(attempts.iter().filter(|attempt| **attempt == 3).count(), 8);
}

#[test]
fn poison_message_in_a_large_batch_costs_few_crashes() {
    for (worker, attempts_max, expected) in
        [(None, 1, 5), (Some(WORKER), 1, 5), (Some(WORKER), 6, 6)]
    {
        let mut world = World::new(Contract::DeadLetter);
        world.recipient.worker = worker;
        world.policy.attempts_max = attempts_max;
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
    world.recipient.worker = Some(WORKER);
    world.policy.attempts_max = 1;
    world.publish("a");
    expire_once(&mut world);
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
    expire_once(&mut world);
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
    let close = ShareAction::EndSession(SessionLeases::All(SessionId(1)), SessionEnd::Closed);
    world.handle(close).unwrap();
    assert_eq!(
        reserve(&mut world, 1, Some(WORKER)),
        WorkerState::Unavailable
    );
    world.sleep(10_000);
    assert_eq!(reserve(&mut world, 1, Some(WORKER)), WorkerState::Idle);
}

#[test]
fn reservation_that_was_lost_during_a_lease_has_a_new_id() {
    let mut world = World::new(Contract::DeadLetter);
    world.recipient.worker = Some(WorkerId(2));
    let lease_and_renew = |world: &mut World| {
        world.publish("a");
        world.sleep(1_000);
        assert_eq!(world.drain(Outcome::Ack).len(), 1);
        reserve_with_id(world, 1, Some(WORKER)).1
    };
    let first = lease_and_renew(&mut world);
    assert_eq!(lease_and_renew(&mut world), first);
    world.sleep(5_000);
    let after_expiry = lease_and_renew(&mut world);
    world.fail_over();
    let after_failover = lease_and_renew(&mut world);
    assert!(first < after_expiry && after_expiry < after_failover);
}

#[test]
fn expiry_counts_only_if_every_log_kept_its_reservation() {
    let recreated = Some(ShareResponse::Reserve((WorkerState::Idle, 99)));
    for (response, dead_letters) in [(idle(1), 1), (recreated, 0), (None, 0)] {
        let mut world = with_suspect(3);
        respond_all(&mut world, idle);
        world.expect([0]);
        world.sleep(LEASE_MS - 1);
        // The responses to this renewal say nothing about the rest of the lease.
        world.sleep(1);
        respond_once(&mut world, idle);
        assert!(world.dead_offsets().is_empty());
        respond_all(&mut world, |log| {
            if log == 1 {
                response.clone()
            } else {
                idle(log)
            }
        });
        world.sleep(3_000);
        assert_eq!(world.dead_offsets().len(), dead_letters, "{response:?}");
        assert_eq!(world.status().totals.leases_expired, 3);
    }
}

#[test]
fn new_leader_does_not_count_an_unconfirmed_expiry() {
    let mut world = with_suspect(1);
    respond_all(&mut world, idle);
    world.expect([0]);
    world.sleep(LEASE_MS);
    world.fail_over();
    expire(&mut world);
    assert!(world.dead_offsets().is_empty());
    world.expect([]);
    respond_all(&mut world, idle);
    world.expect([0]);
}

#[test]
fn silent_leader_delays_a_suspect_briefly_and_excuses_its_expiry() {
    let mut world = with_suspect(200);
    respond_all(
        &mut world,
        |log| if log % 2 == 0 { idle(log) } else { None },
    );
    world.expect([]);
    world.sleep(3_000);
    world.expect([0]);
    world.sleep(LEASE_MS);
    respond_all(&mut world, idle);
    assert!(world.dead_offsets().is_empty());
}

#[test]
fn slow_round_makes_a_worker_ready_and_lengthens_its_reservations() {
    let mut world = with_suspect(320);
    for _ in 0..10 {
        world.expect([]);
        world.sleep(2_000);
        assert_eq!(respond_once(&mut world, idle).len(), 32);
    }
    world.expect([0]);
    let renewal = respond_once(&mut world, idle)[0].unwrap();
    assert!(renewal.duration_ms > 2 * 20_000, "{renewal:?}");
}

#[test]
fn only_busy_logs_are_asked_until_the_worker_has_settled() {
    let mut world = with_suspect(100);
    let busy = |log| match log {
        7 => Some(ShareResponse::Reserve((WorkerState::Busy, 7))),
        _ => idle(log),
    };
    assert_eq!(respond_all(&mut world, busy), 100);
    for _ in 0..5 {
        world.sleep(100);
        assert_eq!(respond_all(&mut world, busy), 1);
        world.expect([]);
    }
    world.sleep(200);
    assert_eq!(respond_all(&mut world, idle), 101);
    world.expect([0]);
}

#[test]
fn returned_suspect_needs_no_new_reservations() {
    let mut world = with_suspect(3);
    respond_all(&mut world, idle);
    let suspect = world.expect([0]);
    world.settle(&suspect, Outcome::Return);
    assert_eq!(world.expect([0])[0].attempt, 3);
    assert_eq!(respond_all(&mut world, idle), 0);
}

#[test]
fn log_sends_no_reservations_until_it_may_claim_the_worker() {
    let mut world = World::new(Contract::DeadLetter);
    world.add_retry_logs(200);
    world.recipient.worker = Some(WORKER);
    world.policy.attempts_max = 1;
    world.publish("a");
    expire_once(&mut world);
    world.expect([0]);
    expire(&mut world);
    for _ in 0..5 {
        world.call(|partition, cx| {
            cx.may_claim = false;
            partition.availability(Some(WORKER), cx)
        });
        world.run();
    }
    assert_eq!(respond_all(&mut world, idle), 0);
    world.expect([]);
    assert_eq!(respond_all(&mut world, idle), 200);
    world.expect([0]);
}
