//! Several controllers, late and lost proposals, deaths and forgetful disks: whatever happens, the world's own
//! checks hold, and once it is quiet every partition has a leader and nothing more is proposed.

use super::world::{Trouble, World};
use crate::controller::{ControllerSettings, Wish};
use crate::identity::BrokerId;
use crate::metadata::VoterSet;

const BROKERS: u64 = 5;
const SEEDS: u64 = 40;

fn settings() -> ControllerSettings {
    ControllerSettings {
        replace_after_ms: 10_000,
        balance_after_ms: 5_000,
        ..ControllerSettings::default()
    }
}

/// What is wrong with the one broker that is not well.
#[derive(Clone, Copy)]
enum Ill {
    Dead(u32),
    CutOff(u32),
}

/// One thing goes wrong, or well.
fn disturb(world: &mut World, ill: &mut Option<Ill>) {
    let broker = 1 + world.random(BROKERS) as u32;
    if world.random(3) == 0 {
        cut_links(world);
    }
    match world.random(10) {
        0 | 1 if ill.is_none() => {
            let is_told = world.random(2) == 0;
            world.kill(broker, is_told);
            *ill = Some(Ill::Dead(broker));
        }
        2 if ill.is_none() => {
            world.cut_off.insert(BrokerId(broker));
            *ill = Some(Ill::CutOff(broker));
        }
        3 | 4 => recover(world, ill),
        5 => {
            // A new controller, while the old one may not know yet.
            let seat = world.random(3) as usize;
            for other in 0..3 {
                let knows = world.random(3) > 0;
                if other != seat && world.seats[other].is_in_office && knows {
                    world.take_office(other, false);
                }
            }
            if !world.seats[seat].is_in_office {
                world.take_office(seat, true);
            }
        }
        6..=8 => {
            let partitions = world.image.partitions().count() as u64;
            let chosen = world.random(partitions) as usize;
            let (partition, known) = world.image.partitions().nth(chosen).unwrap();
            let from = known.replicas[0].broker;
            let to = BrokerId(broker);
            let wish = if world.random(3) == 0 {
                let count = 2 + world.random(2);
                let replicas = (0..count).map(|_| BrokerId(1 + world.random(BROKERS) as u32));
                Wish::Reassign {
                    partition,
                    replicas: replicas.collect(),
                }
            } else if world.random(3) > 0 {
                Wish::MoveReplica {
                    partition,
                    from,
                    to,
                }
            } else {
                Wish::MoveLeader { partition, to }
            };
            world.wish(wish);
        }
        _ => {
            let cordoned = world.random(2) == 0;
            let broker = BrokerId(broker);
            world.wish(Wish::Cordon { broker, cordoned });
        }
    }
}

/// Some brokers do not hear each other, so that what is committed is on few of them.
fn cut_links(world: &mut World) {
    world.cut_links.clear();
    for _ in 0..world.random(6) {
        let one = BrokerId(1 + world.random(BROKERS) as u32);
        let other = BrokerId(1 + world.random(BROKERS) as u32);
        world.cut_links.insert((one.min(other), one.max(other)));
    }
}

fn recover(world: &mut World, ill: &mut Option<Ill>) {
    match ill.take() {
        Some(Ill::Dead(broker)) => world.start(broker),
        Some(Ill::CutOff(broker)) => {
            world.cut_off.remove(&BrokerId(broker));
        }
        None => {}
    }
}

fn play(seed: u64) {
    let mut world = World::with_settings(&["a", "b", "c", "c", "a"], settings());
    world.set_seed(seed);
    world.seat(settings());
    world.seat(settings());
    world.create_topics(
        "orders",
        &[&[1, 2, 3], &[2, 4, 5], &[3, 1], &[4], &[5, 3, 2]],
    );
    world.turn_ms = 20;
    let mut ill = None;
    for round in 0..60 {
        world.trouble = Trouble {
            delay_ms: [0, 20, 500, 3_000][world.random(4) as usize],
            lost: [0, 10, 50][world.random(3) as usize],
            asleep: [0, 30, 80][world.random(3) as usize],
        };
        disturb(&mut world, &mut ill);
        let ms = 50 + world.random(2_000);
        world.run(ms);
        // Whoever is well again after a while may lose its disk.
        if round % 20 == 19 {
            heal(&mut world, &mut ill);
            world.run(30_000);
            check_settled(&world, seed);
            let broker = 1 + world.random(BROKERS) as u32;
            let keeps_one_alone = world
                .image
                .replicas_on(BrokerId(broker))
                .any(|(_, one, _)| one.voters(VoterSet::Established).count() < 3);
            if !keeps_one_alone {
                world.kill(broker, true);
                world.wipe(broker);
                world.start(broker);
            }
        }
    }
    heal(&mut world, &mut ill);
    world.run(60_000);
    check_settled(&world, seed);
    let proposals = world.proposals;
    world.run(30_000);
    assert_eq!(world.proposals, proposals, "seed {seed}: no rest");
}

/// Everybody runs and hears everybody, and one controller is in office.
fn heal(world: &mut World, ill: &mut Option<Ill>) {
    world.trouble = Trouble::default();
    world.cut_links.clear();
    recover(world, ill);
    for seat in 1..3 {
        if world.seats[seat].is_in_office {
            world.take_office(seat, false);
        }
    }
    if !world.seats[0].is_in_office {
        world.take_office(0, true);
    }
    for broker in 1..=BROKERS as u32 {
        world.wish(Wish::Cordon {
            broker: BrokerId(broker),
            cordoned: false,
        });
    }
}

fn check_settled(world: &World, seed: u64) {
    for (id, partition) in world.image.partitions() {
        assert!(
            world.leader(id).is_some(),
            "seed {seed}: {id} has no leader: {partition:?}"
        );
        let is_settled = partition.established_epoch == partition.leader_epoch
            && partition
                .replicas
                .iter()
                .all(|one| one.votes.any() && !one.struck && !one.retiring);
        if !is_settled {
            std::eprintln!("{}", world.describe(0));
        }
        assert!(
            is_settled,
            "seed {seed}: {id} is not settled: {partition:?}"
        );
    }
}

#[test]
fn whatever_happens_epochs_have_one_leader_and_quiet_brings_every_partition_one() {
    let seeds = std::env::var("SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    for seed in 1..=seeds {
        play(seed);
    }
}
