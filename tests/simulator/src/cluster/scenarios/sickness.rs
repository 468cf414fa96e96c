//! Sick brokers.

use super::Scenario;
use crate::cluster::plan::Plan;
use crate::cluster::sickness::SICKNESSES;
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[Scenario {
    name: "sick-leader-is-demoted",
    description: "a leader has a hung disk, stalls, a slow disk or packet loss, and may be the controller",
    variants: 2 * SICKNESSES.len() as u64,
    plan: Plan::fault_free,
    run: sick_leader_is_demoted,
}];

fn sick_leader_is_demoted(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(2)?;
    let voters = world.voters()?;
    let (sick, sickness) = (voters[0], SICKNESSES[variant as usize / 2]);
    world.move_controller(voters[variant as usize % 2])?;
    world.sicken(sick, sickness);
    world.run_until(
        "only the sick broker is demoted, and it leads nothing",
        |world| {
            let image = &world.consensus.image;
            image.demotions().eq([(sick, sickness)])
                && image
                    .partitions()
                    .all(|(_, partition)| partition.leader != sick)
                && world.consensus.leader != Some(sick)
        },
    )?;
    world.publish_batches(2)
}
