use corelog_batch::headers;

use super::*;
use crate::limits::DELAY_MS_MAX;
use crate::share::{
    ConsumerFailure, LeaseId, Renewal, Renewed, SessionEnd, SessionId, SessionLeases,
};

const STALE: Result<Settled, Rejection> = Err(Rejection::StaleReceipt);

#[test]
fn unordered_lease_returns_the_source_batch_without_copying() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish("aaaa");
    let [first, ..] = world.expect([0, 1, 2, 3]);
    assert!(
        world.source.batches[0]
            .1
            .as_ptr_range()
            .contains(&first.message.value.unwrap().as_ptr())
    );
}

#[test]
fn failover_keeps_leases_and_settlements_of_a_partly_settled_batch() {
    for contract in [Contract::DeadLetter, Contract::PauseKey] {
        let mut world = World::new(contract);
        world.publish("abcde");
        let held = world.fetch(4);
        world.settle([&held[1]], Outcome::Ack);
        world.sleep(LEASE_MS - 1);
        world.fail_over();
        world.sleep(LEASE_MS - 1);
        world.expect([4]);
        assert_eq!(
            world.try_settle(&held[1], Outcome::Ack),
            Ok(Settled::Duplicate)
        );
        assert_eq!(world.try_settle(&held[1], reject()), STALE);
        world.settle(&held[2..], reject());
        world.sleep(1);
        world.sleep(1_000);
        let [again] = world.expect([0]);
        assert_eq!(world.try_settle(&held[0], Outcome::Ack), STALE);
        assert_eq!((again.attempt, world.dead_offsets()), (2, vec![2, 3]));
    }
}

#[test]
fn result_for_an_unknown_lease_waits_for_a_commit() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish("a");
    let [delivery] = world.expect([0]);
    let status = world.status();
    for holder in [
        Holder::Receipt(LeaseId(2)),
        Holder::Receipt(LeaseId(u64::MAX)),
    ] {
        let end = world.log.end;
        let unknown = Delivery {
            holder,
            ..delivery.clone()
        };
        assert_eq!(world.try_settle(&unknown, Outcome::Ack), STALE);
        assert!(world.log.end > end && world.status() == status);
    }
}

#[test]
fn rejected_settlement_changes_nothing() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish("abc");
    let held = world.fetch(2);
    let log_end = world.log.end;
    let ack = held[0].settlement(Outcome::Ack);
    for (settlement, error) in [
        (
            Settlement {
                count: 3,
                ..ack.clone()
            },
            Rejection::StaleReceipt,
        ),
        (
            Settlement {
                first: Offset(u64::MAX),
                ..ack
            },
            Rejection::StaleReceipt,
        ),
        (
            held[0].settlement(Outcome::Extend(0)),
            Rejection::InvalidLease,
        ),
        (
            held[0].settlement(nack(ErrorClass::Transient, Some(DELAY_MS_MAX + 1))),
            Rejection::InvalidDelay,
        ),
    ] {
        assert_eq!(world.submit(vec![settlement]), [Err(error)]);
    }
    assert_eq!(world.log.end, log_end);
}

#[test]
fn extensions_end_at_the_maximum_total_duration() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish("a");
    let [held] = world.expect([0]);
    world.sleep(9_000);
    world.settle([&held], Outcome::Extend(10_000));
    world.fail_over();
    world.sleep(9_000);
    assert_eq!(
        world.try_settle(&held, Outcome::Extend(2_001)),
        Err(Rejection::LeaseLimitReached)
    );
    world.settle([&held], Outcome::Extend(2_000));
    world.sleep(2_000);
    assert_eq!(world.try_settle(&held, Outcome::Ack), STALE);
}

#[test]
fn crashing_message_does_not_dead_letter_the_rest_of_its_lease() {
    for attempts_max in [1, 3] {
        let mut world = World::new(Contract::DeadLetter);
        world.policy.attempts_max = attempts_max;
        world.publish("abcde");
        for _ in 0..20 {
            let held = world.fetch(10);
            if !offsets(&held).contains(&2) {
                world.settle(&held, Outcome::Ack);
            }
            world.sleep(LEASE_MS);
        }
        assert_eq!(
            (world.dead_offsets(), world.status().totals.acked),
            (vec![2], 4)
        );
    }
}

#[test]
fn backoff_doubles_with_jitter_until_the_attempt_limit() {
    let mut world = World::new(Contract::DeadLetter);
    world.policy.attempts_max = 4;
    world.publish(&"a".repeat(100));
    world.drain(release());
    for backoff_ms in [1_000, 2_000, 3_000] {
        world.sleep(backoff_ms / 2 - 1);
        world.expect([]);
        world.sleep(backoff_ms / 4 + 1);
        let mut held = world.fetch(100);
        assert!((20..80).contains(&held.len()), "{}", held.len());
        world.sleep(backoff_ms / 4);
        held.extend(world.fetch(100));
        assert_eq!(held.len(), 100);
        world.settle(&held, release());
    }
    assert_eq!(world.dead_offsets(), Vec::from_iter(0..100));
}

#[test]
fn retry_keeps_its_version_and_history_until_the_deadline() {
    let mut world = World::new(Contract::ConvergeByVersion);
    world.policy.deadline_ms = Some(1_500);
    world.publish("a");
    let [first] = world.expect([0]);
    let first_seen_ms = world.now.wall.0;
    world.settle([&first], release());
    world.source.start = 1;
    world.fail_over();
    world.sleep(1_000);
    let [second] = world.expect([0]);
    for name in [headers::VERSION, headers::MESSAGE_ID] {
        assert_eq!(first.header(name), second.header(name));
    }
    assert_eq!(
        second.header(headers::FIRST_SEEN_MS).parse(),
        Ok(first_seen_ms)
    );
    world.fail_over();
    world.settle([&second], release());
    assert_eq!(world.dead_letters()[0].message.history.failures.len(), 2);
}

#[test]
fn ordered_lease_outlives_a_lost_connection() {
    for contract in CONTRACTS {
        for end in [SessionEnd::Closed, SessionEnd::Disconnected] {
            let mut world = World::new(contract);
            world.publish("a");
            world.use_session(1);
            let [held] = world.expect([0]);
            world
                .handle(ShareAction::EndSession(
                    SessionLeases::All(SessionId(1)),
                    end,
                ))
                .unwrap();
            world.use_session(2);
            let is_kept = contract.is_ordered() && end == SessionEnd::Disconnected;
            assert_eq!(world.fetch(1).is_empty(), is_kept);
            assert_eq!(world.try_settle(&held, Outcome::Ack).is_ok(), is_kept);
        }
    }
}

#[test]
fn consumer_group_dead_letters_an_offset_once() {
    let mut world = World::new(Contract::DeadLetter);
    world.subscription.kind = SubscriptionKind::Consumer;
    world.settings.reported_offsets_max = 1;
    world.settings.snapshot_bytes = 1;
    world.publish("ab");
    for (offset, committed, expected) in [
        (0, 0, Ok(Settled::Applied)),
        (0, 1, Ok(Settled::Duplicate)),
        (1, 0, Err(Rejection::Overloaded)),
        (1, 1, Ok(Settled::Applied)),
        (0, 1, Err(Rejection::InvalidRequest)),
        (0, 0, Ok(Settled::Applied)),
    ] {
        let batch = world.source.batches[0].1.clone();
        let failure = ConsumerFailure {
            offset: Offset(offset),
            batch,
            error: "invalid".into(),
            committed: Offset(committed),
        };
        assert_eq!(
            world.handle(ShareAction::DeadLetter(failure)),
            expected.map(ShareResponse::DeadLetter)
        );
        world.run();
        world.fail_over();
    }
    assert_eq!(world.dead_offsets(), [0, 1, 0]);
}

#[test]
fn deferred_message_waits_with_its_key_and_uses_no_attempt() {
    for contract in [Contract::DeadLetter, Contract::PauseKey] {
        let mut world = World::new(contract);
        world.policy.attempts_max = 2;
        world.publish("a");
        for attempt in [1, 1, 1, 1, 2, 2, 2] {
            let [delivery] = world.expect([0]);
            assert_eq!(delivery.attempt, attempt);
            let fails = world.status().totals.delivered == 4;
            let failure = nack(ErrorClass::Transient, Some(5_000));
            world.settle(
                [&delivery],
                if fails {
                    failure
                } else {
                    Outcome::Defer(5_000)
                },
            );
            world.fail_over();
            world.sleep(4_999);
            world.expect([]);
            assert_eq!(world.paused().len(), usize::from(contract.is_ordered()));
            world.sleep(1);
        }
        world.publish("a");
        assert_eq!(world.drain(Outcome::Ack), [0, 1]);
        assert_eq!(
            (world.status().totals.nacked, world.dead_offsets()),
            (1, vec![])
        );
    }
}

#[test]
fn retries_of_a_key_or_of_all_keys_become_due_on_request() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("abca");
    let held = world.expect([0, 1, 2]);
    world.settle(&held[..2], nack(ErrorClass::Transient, Some(3_600_000)));
    world.settle(&held[2..], Outcome::Defer(3_600_000));
    for (key, count, expected) in [
        (Some("x"), 0, vec![]),
        (Some("b"), 1, vec![1]),
        (None, 2, vec![0, 2, 3]),
    ] {
        let action =
            ShareAction::RetryNow(key.map(|key| key.as_bytes().to_vec().into()), Offset::ZERO);
        assert_eq!(
            world.handle(action),
            Ok(ShareResponse::RetryNow((count, None)))
        );
        world.fail_over();
        assert_eq!(world.drain(Outcome::Ack), expected);
    }
}

#[test]
fn renewal_extends_the_leases_of_one_session_up_to_an_age() {
    let mut world = World::new(Contract::PauseKey);
    world.policy.lease_total_ms_max = 10 * LEASE_MS;
    world.publish("ab");
    world.use_session(1);
    world.expect([0, 1]);
    world.publish("c");
    world.use_session(2);
    let other = world.expect([2]);
    let renewal = Renewal {
        session: SessionId(1),
        lease_ms: LEASE_MS as u32,
        age_ms_max: 2 * LEASE_MS,
    };
    for (extended, expiring) in [(2, 0), (2, 0), (0, 2)] {
        world.sleep(LEASE_MS - 1);
        let renewed = Renewed { extended, expiring };
        assert_eq!(
            world.handle(ShareAction::Renew(renewal)),
            Ok(ShareResponse::Renew(renewed))
        );
    }
    assert_eq!(world.status().totals.leases_expired, 1);
    assert_eq!(world.try_settle(&other[0], Outcome::Ack), STALE);
    world.sleep(1);
    assert_eq!(world.status().totals.leases_expired, 3);
}
