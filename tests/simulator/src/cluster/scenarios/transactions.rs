//! Transactions and compaction. The random workload runs while the script times the faults.

use corelog_engine::controller::AdminCommand;
use corelog_engine::disk::LogFile;
use corelog_engine::ids::{BrokerId, Offset, PartitionId};
use corelog_engine::metadata::{Durability, OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use corelog_engine::partition::protocol::PeerBody;
use corelog_engine::request::{Request, Response};

use super::Scenario;
use super::script::is_append;
use crate::cluster::clients::SCENARIO_CLIENT;
use crate::cluster::delivery::MessagePlan;
use crate::cluster::network::{Envelope, Payload};
use crate::cluster::objects::configured;
use crate::cluster::plan::{Plan, topic};
use crate::cluster::transactions::TransactionPlan;
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "verification-after-marker",
        description: "a write is confirmed after its transaction has timed out",
        variants: 2,
        plan: || transactional(1_000),
        run: verification_after_marker,
    },
    Scenario {
        name: "coordinator-fails-before-decision",
        description: "a coordinator that cannot replicate a commit fails, and so does the producer",
        variants: 1,
        plan: || transactional(4_000),
        run: coordinator_fails_before_decision,
    },
    Scenario {
        name: "marker-truncated",
        description: "a former leader truncates a marker that its successor does not have yet",
        variants: 1,
        plan: || transactional(4_000),
        run: marker_truncated,
    },
    Scenario {
        name: "crash-during-swap",
        description: "a single broker loses power at each step of a segment swap",
        variants: 8,
        plan: || standalone(compacted()),
        run: crash_during_swap,
    },
    Scenario {
        name: "deposed-coordinator",
        description: "a former coordinator gets the requests of a producer whose epoch it does not know",
        variants: 1,
        plan: long_lease,
        run: deposed_coordinator,
    },
    Scenario {
        name: "replica-misses-tombstones",
        description: "a replica is down for longer than delete.retention.ms",
        variants: 1,
        plan: compacted,
        run: replica_misses_tombstones,
    },
    Scenario {
        name: "repair-from-uncompacted-replica",
        description: "the only replica that responds to a repair still has superseded values",
        variants: 1,
        plan: compacted,
        run: repair_from_uncompacted_replica,
    },
];

fn transactional(timeout_ms: u32) -> Plan {
    Plan {
        topics: vec![topic("orders", 2, 3)],
        offsets_topic: Some(topic(OFFSETS_TOPIC, 1, 3)),
        client_pause_us: 400_000,
        clock_step_ms: 0,
        transactions: TransactionPlan {
            coordinators: Some(topic(TRANSACTIONS_TOPIC, 1, 3)),
            ids: 2,
            timeout_ms,
            abort_one_in: 4,
            ..TransactionPlan::default()
        },
        messages: MessagePlan {
            keys: 2,
            batches_per_key: 10,
            tombstone_one_in: 2,
            ..MessagePlan::default()
        },
        ..Plan::fault_free()
    }
}

/// Clients often address a former leader, which does not notice its replacement for a while.
fn long_lease() -> Plan {
    let mut plan = transactional(60_000);
    // The transaction of a producer that stops ends only with that timeout.
    plan.liveness_timeout_us += 60_000_000;
    plan.wrong_route_one_in = 2;
    plan.core.replication.leader_lease_ms = 5_000;
    plan
}

fn compacted() -> Plan {
    let mut plan = transactional(4_000);
    let settings = &mut plan.topics[0].settings;
    let configs = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "0"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ];
    *settings = configured(settings, &configs);
    settings.segment_bytes = 1 << 10;
    plan.core.tail_cache_bytes = 0;
    plan.client_pause_us = 800_000;
    plan.clients.0 = 1;
    plan
}

fn standalone(mut plan: Plan) -> Plan {
    plan.zones.truncate(1);
    let internal = plan.offsets_topic.iter_mut();
    let internal = internal.chain(&mut plan.transactions.coordinators);
    for topic in plan.topics.iter_mut().chain(internal) {
        topic.replicas = 1;
        topic.settings.durability = Durability::OneDisk;
    }
    plan
}

fn coordinator(world: &World) -> PartitionId {
    let partition = world.partition_named(TRANSACTIONS_TOPIC, 0);
    partition.unwrap_or_else(|| unreachable!("the plan has no coordinator"))
}

fn is_append_to(partition: PartitionId, envelope: &Envelope) -> bool {
    is_append(envelope)
        && matches!(&envelope.payload, Payload::Peer(_, message) if message.partition == partition)
}

fn is_marker_to(partition: PartitionId, envelope: &Envelope) -> bool {
    matches!(&envelope.payload, Payload::Call(call) if matches!(call.request, Request::Marker(to, _) if to == partition))
}

/// The leader of a partition, and the two other brokers.
fn roles(world: &World, partition: PartitionId) -> [BrokerId; 3] {
    let metadata = world.consensus.image.partition(partition);
    let leader = metadata.map_or(BrokerId(1), |metadata| metadata.leader);
    let follower = world.third_broker(leader, leader);
    [leader, follower, world.third_broker(leader, follower)]
}

fn verification_after_marker(world: &mut World, variant: u64) -> CheckResult {
    world.run_for_ms(1_000 + 100 * variant)?;
    world.network.hold(|envelope| {
        matches!(&envelope.payload, Payload::CallResponse(_, result)
            if matches!(**result, Ok(Response::Transaction(_))))
    });
    world.run_for_ms(3_000)
}

fn coordinator_fails_before_decision(world: &mut World, _: u64) -> CheckResult {
    world.run_for_ms(500)?;
    let log = coordinator(world);
    let partition = world.user_partitions()[0];
    let [leader, ..] = roles(world, log);
    world.await_commit_request()?;
    world.suspend_producers();
    world.network.hold(move |envelope| {
        envelope.from == leader
            && (is_append_to(log, envelope) || is_marker_to(partition, envelope))
    });
    world.run_for_ms(200)?;
    world.stop_broker(leader);
    world.restart_producers();
    world.run_for_ms(4_000)
}

fn marker_truncated(world: &mut World, _: u64) -> CheckResult {
    world.run_for_ms(500)?;
    let partition = world.user_partitions()[0];
    let [leader, follower, _] = roles(world, partition);
    world.move_controller(follower)?;
    world.await_commit_request()?;
    world
        .network
        .hold(move |envelope| is_append_to(partition, envelope));
    world.run_for_ms(200)?;
    world
        .network
        .hold(move |envelope| is_marker_to(partition, envelope));
    world.isolate(leader);
    world.run_for_ms(2_500)?;
    world.reconnect(leader);
    world.run_for_ms(1_500)
}

fn crash_during_swap(world: &mut World, variant: u64) -> CheckResult {
    let id = BrokerId(1);
    let partition = world.user_partitions()[0];
    let file_names = |world: &World| -> Vec<LogFile> {
        let files = world.broker(id).disks[0]
            .files(partition)
            .into_iter()
            .flatten();
        files.map(|file| *file.0).collect()
    };
    world.run_until("a segment is rewritten", |world| {
        file_names(world)
            .iter()
            .any(|file| matches!(file, LogFile::StagedSegment(_)))
    })?;
    for _ in 0..variant {
        let before = file_names(world);
        world.run_until("the files change", |world| file_names(world) != before)?;
    }
    world.power_off(id);
    Ok(())
}

fn deposed_coordinator(world: &mut World, _: u64) -> CheckResult {
    world.run_for_ms(1_000)?;
    let partition = coordinator(world);
    let [leader, to, _] = roles(world, partition);
    // An uncommitted change would withhold all responses of the former coordinator.
    world.suspend_producers();
    world.move_controller(to)?;
    world.run_for_ms(2_000)?;
    world.isolate(leader);
    world.submit_command(AdminCommand::MoveLeader { partition, to })?;
    world.run_until("another broker coordinates", |world| {
        roles(world, partition)[0] != leader
    })?;
    world.restart_producers();
    world.run_for_ms(3_000)
}

fn replica_misses_tombstones(world: &mut World, _: u64) -> CheckResult {
    world.run_for_ms(1_500)?;
    let [_, follower, _] = roles(world, world.user_partitions()[0]);
    world.stop_broker(follower);
    world.run_for_ms(8_000)
}

fn repair_from_uncompacted_replica(world: &mut World, _: u64) -> CheckResult {
    let partition = world.user_partitions()[0];
    let [leader, uncompacted, silent] = roles(world, partition);
    world.network.hold(move |envelope| match &envelope.payload {
        Payload::Peer(_, message) => match message.body {
            PeerBody::Compaction(_) => envelope.to == uncompacted,
            PeerBody::CopyResponse { .. } => envelope.from == silent,
            _ => false,
        },
        _ => false,
    });
    world.run_until("the leader has compacted", |world| {
        let replica = world.broker(leader).replica(partition);
        replica.is_some_and(|replica| replica.1.log().durable_clean_offset() > Offset(30))
    })?;
    world.run_until("the first segment is corrupt", |world| {
        world.corrupt_replica(leader, partition, |file| {
            *file == LogFile::Segment(Offset::ZERO)
        })
    })?;
    if let Some(route) = world.route(partition) {
        world.fetch(SCENARIO_CLIENT, partition, route, 0, None, 0);
    }
    world.run_for_ms(5_000)
}
