//! Sick brokers.

use super::Scenario;
use crate::cluster::plan::Plan;
use crate::cluster::sickness::{SICKNESSES, Sickness};
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[Scenario {
    name: "sick-leader-is-demoted",
    description: "a leader has a hung disk, stalls, a slow disk, packet loss, slow reads or one lossy link, and may be the controller",
    variants: 2 * SICKNESSES.len() as u64,
    plan: Plan::fault_free,
    run: sick_leader_is_demoted,
}];

fn sick_leader_is_demoted(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(2)?;
    let voters = world.voters()?;
    let sick = voters[0];
    let sickness = SICKNESSES[variant as usize / 2];
    world.move_controller(voters[variant as usize % 2])?;
    world.sicken(sick, sickness);
    if sickness == Sickness::LossyLink {
        world.run_for_ms(10_000)?;
        world.publish_batches(2)?;
        let demotions = world.consensus.image.demotions().count();
        world.expect(demotions == 0, "a link that no commit needs demotes nobody")?;
        let is_changed =
            world.change_setting(world.first_partition(), "min.insync.replicas", "3".into());
        world.expect(is_changed, "the topic requires all replicas")?;
    }
    world.run_until(
        "only the sick broker is demoted, and it leads nothing",
        |world| {
            let image = &world.consensus.image;
            image.demotions().eq([(sick, sickness.cause())])
                && image
                    .partitions()
                    .all(|(_, partition)| partition.leader != sick)
                && world.consensus.leader != Some(sick)
        },
    )?;
    world.publish_batches(2)
}
