//! Leases of consecutive messages of one key.

use super::*;

fn with_runs(keys: &str) -> World {
    let mut world = World::new(Contract::PauseKey);
    world.request.run_max = 4;
    world.publish(keys);
    world
}

#[test]
fn keys_share_a_lease_and_a_key_has_one_run_at_a_time() {
    let mut world = with_runs("aaaaaabbb");
    let held = world.fetch(4);
    assert_eq!(offsets(&held), [0, 1, 6, 7]);
    world.settle([&held[0]], Outcome::Ack);
    world.expect([]);
    world.settle(held[1..].iter().rev(), Outcome::Ack);
    world.expect([2, 3, 4, 5, 8]);
}

#[test]
fn failure_recalls_the_rest_of_the_run_with_all_attempts() {
    let mut world = with_runs("aaaa");
    let [first, failed, third, fourth] = world.expect([0, 1, 2, 3]);
    let result = world.try_settle(&failed, Outcome::Ack);
    assert_eq!(result, Err(Rejection::SettledOutOfOrder));
    world.settle([&first], Outcome::Ack);
    world.settle([&failed], release());
    world.fail_over();
    assert_eq!(world.try_settle(&third, release()), Ok(Settled::Duplicate));
    let result = world.try_settle(&fourth, Outcome::Ack);
    assert_eq!(result, Err(Rejection::StaleReceipt));
    world.sleep(1_000);
    let retry = world.expect([1]);
    world.settle(&retry, Outcome::Ack);
    assert_eq!(
        world.expect([2, 3]).map(|delivery| delivery.attempt),
        [1, 1]
    );
}

#[test]
fn messages_of_an_expired_run_are_delivered_singly() {
    let mut world = with_runs("aaaaaa");
    world.expect([0, 1, 2, 3]);
    world.sleep(LEASE_MS);
    world.sleep(1_000);
    for (offset, attempt) in [(0, 2), (1, 1), (2, 1), (3, 1)] {
        let held = world.expect([offset]);
        assert_eq!(held[0].attempt, attempt);
        world.settle(&held, Outcome::Ack);
    }
    world.expect([4, 5]);
}

#[test]
fn successor_that_expires_behind_an_extended_lease_keeps_its_attempts() {
    let mut world = with_runs("aa");
    let [first, _] = world.expect([0, 1]);
    world.settle([&first], Outcome::Extend(2 * LEASE_MS as u32));
    world.sleep(LEASE_MS);
    world.expect([]);
    world.settle([&first], Outcome::Ack);
    assert_eq!(world.expect([1])[0].attempt, 1);
}

#[test]
fn run_ends_before_a_delayed_message() {
    let mut world = with_runs("aa");
    world.publish_delayed([("a".into(), 5_000), ("a".into(), 0)]);
    assert_eq!(world.drain(Outcome::Ack), [0, 1]);
    world.sleep(5_000);
    assert_eq!(world.drain(Outcome::Ack), [2, 3]);
}
