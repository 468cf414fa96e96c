use corelog_batch::{BatchBuilder, BatchOptions};

use super::*;
use crate::share::Correction;

#[test]
fn failed_or_delayed_message_is_not_overtaken_by_its_key() {
    let mut world = World::new(Contract::PauseKey);
    world.publish_delayed(
        [("a", 0), ("b", 5_000), ("a", 0), ("a", 1)].map(|message| (message.0.into(), message.1)),
    );
    world.publish("b..");
    let [failed, keyless @ ..] = world.expect([0, 5, 6]);
    world.settle([&failed], release());
    world.settle(&keyless, reject());
    world.fail_over();
    world.sleep(499);
    world.expect([]);
    let status = world.status();
    assert_eq!(
        (
            status.unfinished,
            status.retrying,
            status.delayed,
            status.paused_keys
        ),
        (5, 1, 2, 0)
    );
    assert_eq!(
        (status.start_offset, status.source_cursor),
        (Offset(0), Offset(7))
    );
    world.sleep(4_500);
    assert_eq!(world.drain(Outcome::Ack), [0, 2, 3]);
    world.sleep(1);
    assert_eq!(world.drain(Outcome::Ack), [1, 4]);
}

#[test]
fn pause_ends_with_a_redrive_or_a_skip() {
    for contract in [Contract::PauseKey, Contract::PausePartition] {
        let mut world = World::new(contract);
        world.policy.attempts_max = 2;
        world.publish("aaa");
        assert_eq!(world.drain(reject()), [0]);
        let Ok(ShareResponse::ListPaused(keys)) =
            world.handle(ShareAction::ListPaused(Offset(0), 10))
        else {
            panic!()
        };
        assert_eq!(
            (keys.len(), keys[0].waiting, keys[0].retry_at_ms),
            (1, 2, None)
        );
        assert_eq!(
            world.status().stall,
            (contract == Contract::PausePartition).then_some(Stall::FailedMessage)
        );

        world.start_redrive();
        world.sleep(100);
        assert_eq!(world.drain(release()), [0]);
        world.sleep(1_000);
        let redriven = world.expect([0]);
        world.settle(&redriven, Outcome::Ack);

        assert_eq!(world.drain(reject()), [1]);
        assert_eq!(world.skip("b"), Err(Rejection::NotPaused));
        assert_eq!(world.skip("a"), Ok(ShareResponse::Skip(Offset(1))));
        world.start_redrive();
        world.sleep(100);
        assert_eq!(world.drain(Outcome::Ack), [2]);
        assert_eq!(world.status().redrives[0].ignored, 2);
    }
}

#[test]
fn key_continues_after_its_dead_letter_and_a_redrive_waits_for_its_lease() {
    for contract in [Contract::PauseKey, Contract::PausePartition] {
        let mut world = World::new(contract);
        world.policy.pauses_after_last_attempt = false;
        world.policy.attempts_max = 2;
        world.publish("aaa");
        assert_eq!(world.drain(release()), [0]);
        world.sleep(1_000);
        let last_attempt = world.expect([0]);
        world.settle(&last_attempt, release());
        world.fail_over();
        let successor = world.expect([1]);
        assert_eq!(world.dead_offsets(), [0]);
        assert_eq!(world.status().paused_keys, 0);

        world.start_redrive();
        world.sleep(100);
        world.expect([]);
        world.settle(&successor, Outcome::Ack);
        assert_eq!(world.drain(Outcome::Ack), [0, 2]);
    }
}

#[test]
fn redrive_ignores_a_message_that_waits_behind_its_key_after_a_reset() {
    let mut world = World::new(Contract::PauseKey);
    world.policy.pauses_after_last_attempt = false;
    world.publish("aa");
    assert_eq!(world.drain(reject()), [0, 1]);
    assert_eq!(world.dead_offsets(), [0, 1]);
    world.handle(ShareAction::ResetShare(Offset(0))).unwrap();
    assert_eq!(world.drain(release()), [0]);
    world.start_redrive();
    world.sleep(1_000);
    assert_eq!(world.status().redrives[0].ignored, 2);
    assert_eq!(world.drain(Outcome::Ack), [0, 1]);
}

#[test]
fn paused_group_settles_but_leases_nothing() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("aba");
    let [a, b] = world.expect([0, 1]);
    world.policy.is_paused = true;
    world.fail_over();
    world.settle([&a], Outcome::Ack);
    world.settle([&b], reject());
    world.expect([]);
    assert_eq!(world.status().stall, Some(Stall::Paused));
    assert_eq!(world.dead_offsets(), [1]);
    world.policy.is_paused = false;
    world.expect([2]);
}

#[test]
fn bulk_skip_gives_up_only_dead_letters() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("abcabc");
    let [a, b, c] = world.expect([0, 1, 2]);
    world.settle([&a, &c], reject());
    world.settle([&b], release());
    let skip = ShareAction::SkipPaused([0, 0, 1, 3].map(Offset).into());
    assert_eq!(
        world.handle(skip),
        Ok(ShareResponse::SkipPaused(vec![Offset(0)]))
    );
    world.fail_over();
    assert_eq!(world.drain(Outcome::Ack), [3]);
}

#[test]
fn corrected_dead_letter_is_redriven_once() {
    for contract in CONTRACTS {
        let mut world = World::new(contract);
        world.publish("a");
        world.drain(reject());
        let dead_letter = world.dead_letters().remove(0);
        let mut message = dead_letter.message;
        message.value = Some(Bytes::from_static(b"\0\0\0\0\0\0\0\0corrected"));
        let correction = ShareAction::RedriveCorrected(Correction {
            sequence: dead_letter.sequence,
            message: message.clone().into(),
        });
        let redriven = world.handle(correction.clone());
        assert_eq!(redriven, Ok(ShareResponse::RedriveCorrected(true)));
        world.fail_over();
        let [again] = world.expect([0]);
        assert_eq!(
            (again.message.id(), &again.message.value),
            (message.id(), &message.value)
        );

        // The next failure is another dead letter, and the first one stays redriven.
        world.settle([&again], reject());
        assert_eq!(world.dead_offsets(), [0, 0]);
        assert_eq!(
            world.handle(correction),
            Ok(ShareResponse::RedriveCorrected(false))
        );
        world.start_redrive();
        world.sleep(100);
        assert_eq!(world.status().redrives[0].ignored, 1);
        assert_eq!(world.expect([0])[0].message.value, message.value);
    }
}

#[test]
fn skip_and_retention_do_not_free_a_leased_key() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("abab");
    let [a, b] = world.expect([0, 1]);
    world.settle([&a], nack(ErrorClass::Transient, Some(0)));
    let [a] = world.expect([0]);
    assert_eq!(world.skip("a"), Err(Rejection::MessageLeased));
    world.publish("c");
    world.source.start = world.source.end;
    world.publish("ab");
    world.fail_over();
    world.expect([]);
    world.settle([&a], Outcome::Ack);
    assert_eq!(world.drain(Outcome::Ack), [2, 5]);
    world.settle([&b], Outcome::Ack);
    world.expect([6]);
    assert_eq!(world.status().totals.expired, 2);
}

#[test]
fn gaps_and_control_records_do_not_stay_pending() {
    for contract in CONTRACTS {
        let mut world = World::new(contract);
        world.source.end = 10;
        let mut compacted = BatchBuilder::new(BatchOptions::default());
        for offset in [10_u64, 13, 14] {
            compacted.skip_to(offset - 10);
            compacted
                .append(1, Some(b"a"), Some(&offset.to_be_bytes()), &[])
                .unwrap();
        }
        world.source.append(&compacted.build().unwrap());
        for is_control in [true, false, true] {
            world.batch_options.control = is_control;
            world.publish("a");
        }
        assert_eq!(world.drain(Outcome::Ack), [10, 13, 14, 16]);
        assert_eq!(
            (world.status().start_offset, world.status().totals.expired),
            (Offset(18), 0)
        );
    }
}

#[test]
fn reset_voids_receipts_retries_and_pauses_but_keeps_dead_letters() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("dabca");
    let [_, a, b, c] = world.expect([0, 1, 2, 3]);
    world.settle([&a], reject());
    world.settle([&b], release());
    world.handle(ShareAction::ResetShare(Offset(1))).unwrap();
    world.fail_over();
    assert_eq!(
        world.expect([1, 2, 3]).map(|delivery| delivery.attempt),
        [1; 3]
    );
    assert_eq!(
        world.try_settle(&c, Outcome::Ack),
        Err(Rejection::StaleReceipt)
    );
    assert_eq!(
        (world.dead_offsets(), world.status().totals.skipped),
        (vec![1], 1)
    );
}
