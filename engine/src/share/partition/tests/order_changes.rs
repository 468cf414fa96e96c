//! Changes of `corelog.order` and of the retry settings while a group has unfinished messages.

use super::*;

#[test]
fn messages_that_were_read_ahead_get_the_new_order() {
    for (contract, first, rest) in [
        (Contract::PauseKey, &[1, 2, 4, 5][..], &[3][..]),
        (Contract::PausePartition, &[1], &[2, 3, 4, 5, 6]),
    ] {
        let mut world = World::new(Contract::DeadLetter);
        world.publish("aaba..b");
        let delivered = world.fetch(1);
        world.settle(&delivered, Outcome::Ack);
        world.set_contract(contract);
        let delivered = world.fetch(1_000);
        assert_eq!(offsets(&delivered), first);

        world.settle(&delivered[..1], reject());
        world.settle(&delivered[1..], Outcome::Ack);
        assert!(!world.drain(Outcome::Ack).contains(&3));
        world.skip("a").unwrap();
        assert_eq!(world.drain(Outcome::Ack), rest);
        assert_eq!(world.status().unfinished, 0);
    }
}

#[test]
fn earlier_leases_hold_back_only_their_keys() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish("aaab");
    let leased = world.fetch(2);
    world.set_contract(Contract::PauseKey);
    let other = world.expect([3]);
    assert_eq!(world.status().stall, None);
    world.settle(&other, Outcome::Ack);
    world.fail_over();
    // The earlier leases keep their contract.
    world.settle(&leased[1..], Outcome::Ack);
    world.expect([]);

    world.sleep(LEASE_MS);
    world.sleep(1_000);
    let [retried] = world.expect([0]);
    world.settle([&retried], Outcome::Ack);
    world.expect([2]);
}

#[test]
fn new_retry_settings_apply_to_waiting_retries_unless_a_worker_chose_the_delay() {
    let mut world = World::new(Contract::PauseKey);
    world.policy.backoff_ms = 3_600_000;
    world.policy.backoff_max_ms = 3_600_000;
    world.publish("ab");
    let [first, chosen] = world.expect([0, 1]);
    world.settle([&first], release());
    world.settle([&chosen], nack(ErrorClass::Transient, Some(60_000)));
    world.policy.backoff_max_ms = 1_000;
    world.fail_over();
    world.sleep(1_000);
    let retried = world.expect([0]);
    world.settle(&retried, release());

    world.policy.attempts_max = 2;
    world.sleep(1);
    assert_eq!(world.dead_offsets(), [0]);
    assert_eq!(world.dead_letters()[0].message.history.attempts, 2);
}

#[test]
fn paused_keys_resume_once_the_topic_continues() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("aa");
    world.drain(reject());
    world.sleep(2_000);
    world.policy.pauses_after_last_attempt = false;
    assert_eq!(world.drain(Outcome::Ack), [1]);
    world.start_redrive();
    world.sleep(1_000);
    world.expect([0]);
}

#[test]
fn retried_and_delayed_messages_hold_back_only_their_keys() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish("r");
    world.publish_delayed([("d".into(), 5_000)]);
    let [failed] = world.expect([0]);
    world.settle([&failed], release());
    world.publish("rdx");
    world.set_contract(Contract::PauseKey);
    assert_eq!(world.drain(Outcome::Ack), [4]);
    let listed = world.paused();
    let listed = listed.iter().map(|key| (key.offset.0, key.attempts));
    assert_eq!(Vec::from_iter(listed), [(0, 1), (1, 0)]);

    world.sleep(1_000);
    assert_eq!(world.drain(Outcome::Ack), [0, 2]);
    world.sleep(4_000);
    assert_eq!(world.drain(Outcome::Ack), [1, 3]);
}

#[test]
fn new_leader_completes_a_change() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish("aabbcc");
    world.availability();
    world.run();
    world.settings.work_bytes = 1;
    world.set_contract(Contract::PauseKey);
    for _ in 0..3 {
        world.call(|_, _| ());
    }
    world.fail_over();
    assert!(world.partition.as_ref().unwrap().state.progress.is_rekeying);
    assert!(world.lease(10).is_empty());
    world.expect([0, 2, 4]);
}

#[test]
fn message_that_is_deleted_before_its_key_is_known_is_a_gap() {
    let mut world = World::new(Contract::DeadLetter);
    world.policy.waits_at_gap = true;
    world.publish("a");
    world.publish("a");
    world.availability();
    world.run();
    world.fail_over();
    world.source.start = 1;
    world.set_contract(Contract::PauseKey);
    world.expect([]);
    assert_eq!(world.status().stall, Some(Stall::Gap));
    world.handle(ShareAction::Skip(None, None)).unwrap();
    world.expect([1]);
}

#[test]
fn run_delays_the_change_and_a_message_that_is_deleted_meanwhile_is_a_gap() {
    let mut world = World::new(Contract::PauseKey);
    world.policy.waits_at_gap = true;
    world.request.run_max = 2;
    world.publish("xx");
    let run = world.expect([0, 1]);
    world.publish(".");
    world.publish("a");
    world.availability();
    world.sleep(1_000);
    world.fail_over();
    world.set_contract(Contract::PausePartition);
    world.is_congested = true;
    world.expect([]);
    assert_eq!(world.status().stall, Some(Stall::OrderChange));
    world.source.start = 3;
    world.settle(&run, Outcome::Ack);
    world.is_congested = false;
    world.fail_over();
    world.expect([]);
    assert_eq!(world.status().stall, Some(Stall::Gap));
    world.handle(ShareAction::Skip(None, None)).unwrap();
    world.expect([3]);
}

#[test]
fn oversized_retry_that_is_deleted_before_its_key_is_known_is_a_gap() {
    let mut world = World::new(Contract::DeadLetter);
    world.policy.waits_at_gap = true;
    world.value_bytes = crate::limits::COPY_BYTES_MAX;
    world.publish("a");
    let [failed] = world.expect([0]);
    world.settle([&failed], release());
    world.value_bytes = 0;
    world.publish("a");
    world.run();
    world.fail_over();
    world.source.start = 1;
    world.set_contract(Contract::PauseKey);
    world.expect([]);
    assert_eq!(world.status().stall, Some(Stall::Gap));
    world.handle(ShareAction::Skip(None, None)).unwrap();
    world.expect([1]);
}

#[test]
fn lane_is_delivered_in_its_order_before_the_change() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("aaa");
    let [failed] = world.expect([0]);
    world.settle([&failed], release());
    world.sleep(1_000);
    assert!(world.status().lane_bytes > 0);
    world.set_contract(Contract::PausePartition);
    world.publish("bc");
    world.fail_over();
    for offset in 0..5 {
        let delivered = world.expect([offset]);
        world.settle(&delivered, Outcome::Ack);
    }
}

#[test]
fn paused_key_resumes_once_the_topic_is_unordered() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("aa");
    world.drain(reject());
    world.set_contract(Contract::DeadLetter);
    world.publish("abb");
    world.expect([1, 2, 3, 4]);
}

#[test]
fn paused_key_stops_new_messages_once_the_partition_is_ordered() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("a");
    world.drain(reject());
    world.set_contract(Contract::PausePartition);
    world.publish("bc");
    world.expect([]);
    assert_eq!(world.status().stall, Some(Stall::OrderChange));
    world.skip("a").unwrap();
    world.expect([1]);
}

#[test]
fn shadow_run_holds_no_payload_of_the_records_read_for_a_change() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish("a");
    world.drain(reject());
    assert_eq!(world.dead_offsets(), [0]);
    world.subscription.kind = SubscriptionKind::Shadow;
    world.publish("b");
    world.start_redrive();
    world.sleep(1_000);
    world.expect([0]);

    // The new leader reads the source from offset 0 while it waits for the copy.
    world.set_contract(Contract::PauseKey);
    world.fail_over();
    world.advance_clock(2 * LEASE_MS);
    world.availability();
    world.run();
    let response = world.handle(ShareAction::FindHeld(vec![(Offset(1), Offset(2))]));
    assert!(
        matches!(&response, Ok(ShareResponse::FindHeld(held)) if *held == [false]),
        "{response:?}"
    );
}
