//! A randomized test with competing controllers, delayed and lost proposals, broker failures and
//! disk loss. The invariants must always hold. Once the faults stop, every partition must get a
//! leader and proposals must cease.

use super::world::{Faults, World};
use crate::controller::{AdminCommand, ControllerSettings};
use crate::ids::BrokerId;
use crate::metadata::{Config, Partition, VoterSet};

const BROKERS: u64 = 5;
const SEEDS: u64 = 40;

fn settings() -> ControllerSettings {
    ControllerSettings {
        config: Config {
            replica_replacement_delay_ms: 10_000,
            ..Config::default()
        },
        balance_after_ms: 5_000,
        ..ControllerSettings::default()
    }
}

/// The current broker fault. At most one broker is faulty at a time.
#[derive(Clone, Copy)]
enum BrokerFault {
    Down(u32),
    Isolated(u32),
}

/// Injects a fault, clears one or submits an admin command.
fn random_action(world: &mut World, fault: &mut Option<BrokerFault>) {
    let broker = 1 + world.random(BROKERS) as u32;
    if world.random(3) == 0 {
        block_random_links(world);
    }
    match world.random(11) {
        0 | 1 if fault.is_none() => {
            let reports_exit = world.random(2) == 0;
            world.kill(broker, reports_exit);
            *fault = Some(BrokerFault::Down(broker));
        }
        2 if fault.is_none() => {
            world.isolated.insert(BrokerId(broker));
            *fault = Some(BrokerFault::Isolated(broker));
        }
        3 | 4 => recover(world, fault),
        5 => {
            // Activate a controller, possibly before the previous one steps down.
            let index = world.random(3) as usize;
            for other in 0..3 {
                let steps_down = world.random(3) > 0;
                if other != index && world.nodes[other].is_active && steps_down {
                    world.set_active(other, false);
                }
            }
            if !world.nodes[index].is_active {
                world.set_active(index, true);
            }
        }
        6..=8 => {
            let partitions = world.image.partitions().count() as u64;
            let chosen = world.random(partitions) as usize;
            let (partition, state) = world.image.partitions().nth(chosen).unwrap();
            let from = state.replicas[0].broker;
            let to = BrokerId(broker);
            let command = if world.random(3) == 0 {
                let count = 2 + world.random(2);
                let replicas = (0..count).map(|_| BrokerId(1 + world.random(BROKERS) as u32));
                AdminCommand::Reassign {
                    partition,
                    replicas: replicas.collect(),
                    lowers_durability: false,
                }
            } else if world.random(3) > 0 {
                AdminCommand::MoveReplica {
                    partition,
                    from,
                    to,
                }
            } else {
                AdminCommand::MoveLeader { partition, to }
            };
            world.submit(command);
        }
        10 => {
            let pool = (world.random(2) == 0).then(|| "dedicated".into());
            let broker = BrokerId(broker);
            world.submit(AdminCommand::SetPool { broker, pool });
        }
        _ => {
            let cordoned = world.random(2) == 0;
            let broker = BrokerId(broker);
            world.submit(AdminCommand::Cordon { broker, cordoned });
        }
    }
}

/// Blocks some links, so that committed batches reach only some replicas.
fn block_random_links(world: &mut World) {
    world.blocked_links.clear();
    for _ in 0..world.random(6) {
        let first = BrokerId(1 + world.random(BROKERS) as u32);
        let second = BrokerId(1 + world.random(BROKERS) as u32);
        world
            .blocked_links
            .insert((first.min(second), first.max(second)));
    }
}

fn recover(world: &mut World, fault: &mut Option<BrokerFault>) {
    match fault.take() {
        Some(BrokerFault::Down(broker)) => world.start(broker),
        Some(BrokerFault::Isolated(broker)) => {
            world.isolated.remove(&BrokerId(broker));
        }
        None => {}
    }
}

fn run_seed(seed: u64) {
    let mut world = World::with_settings(&["a", "b", "c", "c", "a"], settings());
    world.set_seed(seed);
    world.add_controller(settings());
    world.add_controller(settings());
    world.create_topics(
        "orders",
        &[&[1, 2, 3], &[2, 4, 5], &[3, 1], &[4], &[5, 3, 2]],
    );
    world.tick_ms = 20;
    let mut fault = None;
    for round in 0..60 {
        world.faults = Faults {
            delay_ms: [0, 20, 500, 3_000][world.random(4) as usize],
            loss_percent: [0, 10, 50][world.random(3) as usize],
            stall_percent: [0, 30, 80][world.random(3) as usize],
        };
        random_action(&mut world, &mut fault);
        let ms = 50 + world.random(2_000);
        world.run(ms);
        // Wipe a disk only after the cluster has fully recovered.
        if round % 20 == 19 {
            heal(&mut world, &mut fault);
            world.run(30_000);
            // A leader that must leave does not hand over to a replica that was stuck in the last minute.
            world.run_until(45_000, |world| {
                let is_leaving = |partition: &Partition| {
                    partition
                        .replica_on(partition.leader)
                        .is_some_and(|leader| partition.is_leaving(leader))
                };
                !world
                    .image
                    .partitions()
                    .any(|(_, partition)| is_leaving(partition))
            });
            world.run(1_000);
            check_settled(&world, seed);
            let broker = 1 + world.random(BROKERS) as u32;
            let has_small_voter_set = world
                .image
                .replicas_on(BrokerId(broker))
                .any(|hosted| hosted.partition.voters(VoterSet::Established).count() < 3);
            if !has_small_voter_set {
                world.kill(broker, true);
                world.wipe(broker);
                world.start(broker);
            }
        }
    }
    heal(&mut world, &mut fault);
    world.run(60_000);
    check_settled(&world, seed);
    let proposals = world.proposals;
    world.run(30_000);
    assert_eq!(
        world.proposals, proposals,
        "seed {seed}: proposals did not stop"
    );
}

/// Clears all faults and cordons, and leaves one controller active.
fn heal(world: &mut World, fault: &mut Option<BrokerFault>) {
    world.faults = Faults::default();
    world.blocked_links.clear();
    recover(world, fault);
    for index in 1..3 {
        if world.nodes[index].is_active {
            world.set_active(index, false);
        }
    }
    if !world.nodes[0].is_active {
        world.set_active(0, true);
    }
    for broker in 1..=BROKERS as u32 {
        world.submit(AdminCommand::Cordon {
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
                .all(|replica| replica.votes.any() && !replica.marked_lost && !replica.retiring);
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
fn random_faults_preserve_invariants_and_cluster_converges() {
    let seeds = std::env::var("SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    for seed in 1..=seeds {
        run_seed(seed);
    }
}
