//! Producers that keep old metadata while their topic grows and its leaders fail.

use corelog_batch::{Codec, partition_for_key};
use corelog_engine::controller::TopicChange;
use corelog_engine::ids::{PartitionId, PartitionIndex};
use corelog_engine::metadata::slots::KeyCheck;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Publish, Request, RequestId, RequestResult};
use corelog_engine::time::Monotonic;

use super::Scenario;
use crate::batches::{self, GeneratedBatch};
use crate::cluster::clients::SCENARIO_CLIENT;
use crate::cluster::delivery::cutovers::MOVED_KEYS;
use crate::cluster::objects::configured;
use crate::cluster::plan::Plan;
use crate::cluster::requests::{Outcome, PendingRequest, RequestKind};
use crate::cluster::world::World;
use crate::violation::{CheckResult, Violation, ensure};

const GRACE_MS: u16 = 2_000;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[Scenario {
    name: "stale-producer-during-growth",
    description: "a producer keeps its old metadata for a moment, for good, or through a failover",
    variants: 3,
    plan: ordered,
    run: stale_producer,
}];

fn ordered() -> Plan {
    let configs = [("corelog.order", "key"), ("corelog.partitioner", "murmur2")];
    let mut plan = Plan::fault_free();
    plan.topics[0].settings = configured(&plan.topics[0].settings, &configs);
    plan.topics[0].settings.start_key_checks();
    plan.topics[0].settings.segment_bytes = 1 << 10;
    plan
}

fn partition(world: &World, index: u32) -> PartitionId {
    PartitionId {
        partition: PartitionIndex(index),
        ..world.first_partition()
    }
}

fn partition_of(key: &str, count: u32) -> u32 {
    (count.try_into()).map_or(0, |count| partition_for_key(key.as_bytes(), count))
}

fn grow(world: &mut World, total: u32) -> bool {
    let change = TopicChange {
        topic: world.first_partition().topic,
        partitions: Some(total),
        ..TopicChange::default()
    };
    world.request_change(&change)
}

/// Sends a message in a batch of its own, as a producer that knows of `count` partitions.
fn send(world: &mut World, key: &str, count: u32) -> Option<RequestId> {
    let target = partition(world, partition_of(key, count));
    let route = world.route(target)?;
    if world
        .brokers
        .iter()
        .all(|broker| broker.running_cores().is_empty())
    {
        return None;
    }
    let now_ms = world.true_time().0 as i64;
    let tag = world.ledger.next_tag().to_be_bytes();
    let mut builder = batches::builder(Codec::None, None);
    builder
        .append(now_ms, Some(key.as_bytes()), Some(&tag), &[])
        .ok()?;
    let bytes = builder.build().ok()?.freeze();
    let batch = GeneratedBatch {
        bytes: bytes.clone(),
        timestamps: vec![now_ms],
        producer_sequence: None,
    };
    let sent = world.ledger.register_batch(target, batch);
    let check = world.check_keys(target, &[sent])?;
    let request = Request::Publish(Publish {
        partition: target,
        batches: batches::validate(bytes),
        leader_epoch: None,
        deadline: Monotonic::default(),
        follows_rejected: false,
        ignores_min_insync: false,
        transaction: None,
        serial: None,
        key_check: Some(KeyCheck {
            grace_ms: GRACE_MS,
            ..check
        }),
    });
    let pending = PendingRequest::new(
        SCENARIO_CLIENT,
        route,
        target,
        5_000,
        RequestKind::Unchecked,
    );
    Some(world.send_request(pending, request))
}

fn outcome(world: &mut World, id: Option<RequestId>) -> Result<RequestResult, Violation> {
    let Some(id) = id else {
        return Ok(Err(Rejection::NotLeader));
    };
    world.run_until("the publish completes", |world| {
        world.clients.outcomes.contains_key(&id)
    })?;
    Ok(match world.clients.outcomes.remove(&id) {
        Some(Outcome::Completed(result)) => result,
        _ => Err(Rejection::RequestTimedOut),
    })
}

fn stale_producer(world: &mut World, variant: u64) -> CheckResult {
    let moved = (0..)
        .map(|number| format!("key-{number}"))
        .find(|key| partition_of(key, 2) == 1);
    let key = moved.unwrap_or_default();
    let publish = |world: &mut World, count| {
        let id = send(world, &key, count);
        let result = outcome(world, id)?;
        world.run_for_ms(200)?;
        Ok::<_, Violation>(result.map(drop))
    };
    for _ in 0..20 {
        publish(world, 1)?.ok();
    }
    let leader = world.voters()?[0];
    let has_grown = grow(world, 2);
    world.expect(has_grown, "the topic grows")?;
    // These outlast the first period, which each of them extends.
    let mut results = Vec::new();
    for _ in 0..20 {
        results.push(publish(world, 1)?);
    }
    if variant == 2 {
        world.kill(leader);
    }
    let mut last = Ok(());
    for _ in 0..if variant == 0 { 0 } else { 80 } {
        last = publish(world, 1)?;
    }
    world.run_until("the cutover completes", |world| world.cutovers_complete())?;
    let map = world
        .consensus
        .image
        .slot_map(world.first_partition().topic);
    let cutover = map
        .and_then(|map| map.sources(1).next()?.1)
        .unwrap_or_default();
    let end = world.invariants.committed_end(world.first_partition());
    ensure(end <= cutover.0, MOVED_KEYS, || {
        format!("the source ends at {end}, after {cutover}")
    })?;
    world.expect(results.iter().all(Result::is_ok), "no stale batch fails")?;
    let is_bounded = variant == 0 || last == Err(Rejection::WrongPartition);
    world.expect(is_bounded, "the grace period ends")?;
    world.run_for_ms(3_000)?;
    let result = publish(world, 2)?;
    world.expect(result.is_ok(), "the added partition accepts the key")?;
    // The batches of the liveness phase have arbitrary keys.
    let first = world.first_partition();
    let is_lifted = world.change_setting(first, "corelog.partitioner", "client".into());
    world.expect(is_lifted, "the partitioner changes")?;
    world.run_for_ms(1_000)
}
