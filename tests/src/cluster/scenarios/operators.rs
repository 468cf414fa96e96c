//! What operators do where nothing goes on by itself any more.

use corelog_engine::controller::Wish;
use corelog_engine::identity::{BrokerId, Offset};
use corelog_engine::rejection::Rejection;

use super::Scenario;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::sim::violation::{Checked, Violation};

/// All of them.
pub const SCENARIOS: &[Scenario] = &[Scenario {
    name: "an-operator-goes-on-with-one-copy",
    about: "`unsafe-recover`: two of three voters are gone, with a record that the third lacks or without one",
    variants: 2,
    plan: two_spare_brokers,
    play: an_operator_goes_on_with_one_copy,
}];

/// Two zones with a spare broker each. The control plane is in the third one, and lives on.
pub fn two_spare_brokers() -> Plan {
    let mut plan = Plan {
        zones: vec!["a", "a", "a", "b", "c", "b", "c"],
        ..Plan::calm()
    };
    plan.controller.replace_after_ms = 8_000;
    plan
}

/// Two voters are gone at once. The operator accepts what is lost and names the third; records are taken again once
/// another replica votes beside it. Those that were gone come back and follow, whatever they hold.
fn an_operator_goes_on_with_one_copy(world: &mut World, variant: u64) -> Checked {
    let roles = begin(world)?;
    let survivor = roles[2];
    // Otherwise the lost replicas are replaced before the single voter can be observed.
    cordon_spares(world, &roles, true)?;
    if variant == 1 {
        world.cut_off(survivor);
        world.publish_some(1)?;
    }
    world.lose_for_good(&roles[..2]);
    world.join(survivor);
    world.pass_ms(2_500)?;
    let lost_from = watermark(world, survivor);
    world.accept_loss(lost_from);
    let wish = Wish::UnsafeRecover {
        partition: world.the_partition(),
        survivors: vec![survivor],
        lost_from,
    };
    world.wish_until(&[wish], "the partition goes on", |world| {
        world.leader() == Some(survivor)
    })?;
    let lonely = world.send_to(survivor);
    world.pass_ms(50)?;
    let refused = world.refused(lonely);
    let is_promised = refused == Some(Rejection::NotEnoughReplicas);
    world.expect(
        is_promised,
        "two zones are not promised where one replica votes",
    )?;
    if variant == 1 {
        for id in &roles[..2] {
            world.bring_back(*id);
        }
    } else {
        cordon_spares(world, &roles, false)?;
    }
    world.publish_some(2)
}

fn cordon_spares(world: &mut World, roles: &[BrokerId], cordoned: bool) -> Checked {
    let spares = world
        .broker_ids()
        .into_iter()
        .filter(|id| !roles.contains(id));
    let commands: Vec<_> = spares
        .map(|broker| Wish::Cordon { broker, cordoned })
        .collect();
    world.wish_until(&commands, "the cordons are changed", |_| true)
}

/// Some records, which all voters hold, and a control plane that none of them leads. Returns the voters, their leader
/// first.
pub fn begin(world: &mut World) -> Result<Vec<BrokerId>, Violation> {
    world.publish_some(5)?;
    let roles = world.roles()?;
    world.all_follow(&roles)?;
    let mut brokers = world.broker_ids().into_iter();
    let spare = brokers.find(|id| !roles.contains(id)).unwrap_or(roles[2]);
    world.let_control(spare)?;
    Ok(roles)
}

/// Up to where this broker knows the first partition to be committed.
pub fn watermark(world: &World, id: BrokerId) -> Offset {
    let replica = world.broker(id).replica(world.the_partition());
    replica.map_or(Offset::ZERO, |(_, replica, _)| replica.watermark())
}
