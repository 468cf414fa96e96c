//! A step notices a corrupted state.

use super::harness::{Broker, ORDERS, partition};
use crate::effect::Event;
use crate::invariants::CheckSchedule;

/// A broker with one batch in its tail cache.
fn checked_broker() -> Broker {
    let mut broker = Broker::new();
    broker.core.set_check_schedule(CheckSchedule::EVERY_STEP);
    broker.publish(partition(ORDERS, 0), 0).unwrap();
    broker
}

#[test]
#[should_panic = "invariant 4 of corelog_engine::partition::table"]
fn leaked_cache_bytes_are_noticed() {
    let mut broker = checked_broker();
    broker.core.resources.memory.charge_tail(1);
    broker.step(Event::Tick);
}

#[test]
#[should_panic = "invariant 1 of corelog_engine::core_state::checks"]
fn release_of_foreign_memory_is_noticed() {
    let mut broker = checked_broker();
    broker.core.budget().release(1);
    broker.step(Event::Tick);
}

#[test]
#[should_panic = "invariant 1 of corelog_metadata::image"]
fn stale_name_index_is_noticed() {
    let mut broker = checked_broker();
    let topics = broker.core.env.image.fields_for_tests().topics;
    topics.get_mut(&ORDERS).unwrap().name = "renamed".into();
    broker.configure(ORDERS, &[("retention.ms", "1000")]);
}
