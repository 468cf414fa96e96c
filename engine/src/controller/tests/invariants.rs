//! A step notices a corrupted state.

use super::three_brokers;
use crate::ids::{BrokerId, IncarnationId};
use crate::invariants::CheckSchedule;
use crate::time::Monotonic;

#[test]
#[should_panic = "invariant 1 of corelog_engine::controller::sessions"]
fn session_of_an_unregistered_incarnation_is_noticed() {
    let (mut world, _) = three_brokers();
    let controller = &mut world.nodes[0].controller;
    controller.set_check_schedule(CheckSchedule::EVERY_STEP);
    let sessions = &mut controller.term.as_mut().unwrap().sessions;
    sessions.start(BrokerId(2), IncarnationId([0xee; 16]), Monotonic(0), 60_000);
    world.run(2_000);
}
