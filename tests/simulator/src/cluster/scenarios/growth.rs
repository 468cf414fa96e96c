//! Producers that repeat their messages or keep old metadata while their topic grows and its leaders fail.

use std::collections::BTreeMap;

use corelog_batch::{
    BatchHeader, Codec, HEADER_BYTES, HeaderRef, headers, partition_for_key, record_refs,
};
use corelog_engine::controller::TopicChange;
use corelog_engine::ids::{PartitionId, PartitionIndex};
use corelog_engine::metadata::slots::KeyCheck;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Publish, Request, RequestId, RequestResult, Response};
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

/// The promise of a deduplication window.
pub const STORED_ONCE: &str = "a key and message id are stored once";
const REPORTED: &str = "a publish is answered with the position of its message";

const WINDOW_SETTING: &str = "corelog.deduplication.window.ms";
const GRACE_MS: u16 = 2_000;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "repeated-publishes",
        description: "messages are published again during failovers, power losses and two cutovers",
        variants: 16,
        plan: || ordered("3600000"),
        run: repeated_publishes,
    },
    Scenario {
        name: "stale-producer-during-growth",
        description: "a producer keeps its old metadata for a moment, for good, or through a failover",
        variants: 3,
        plan: || ordered("0"),
        run: stale_producer,
    },
];

fn ordered(window_ms: &str) -> Plan {
    let configs = [
        ("corelog.order", "key"),
        ("corelog.partitioner", "murmur2"),
        (WINDOW_SETTING, window_ms),
    ];
    let mut plan = Plan::fault_free();
    plan.topics[0].settings = configured(&plan.topics[0].settings, &configs);
    plan.topics[0].settings.start_key_checks();
    plan.topics[0].settings.segment_bytes = 1 << 10;
    plan
}

/// A key and a message id.
type Name = (String, String);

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
fn send(world: &mut World, (key, id): &Name, count: u32, grace_ms: u16) -> Option<RequestId> {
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
    let header = HeaderRef {
        key: headers::MESSAGE_ID.as_bytes(),
        value: Some(id.as_bytes()),
    };
    let tag = world.ledger.next_tag().to_be_bytes();
    let mut builder = batches::builder(Codec::None, None);
    builder
        .append(now_ms, Some(key.as_bytes()), Some(&tag), &[header])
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
        key_check: Some(KeyCheck { grace_ms, ..check }),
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

/// The committed messages of a partition, with their offsets.
fn stored(world: &World, index: u32) -> Vec<(Name, u64)> {
    let text = |bytes: Option<&[u8]>| Some(String::from_utf8(bytes?.to_vec()).unwrap_or_default());
    let name_of = |bytes: &[u8]| {
        let header = BatchHeader::parse(bytes).ok()?;
        let record = record_refs(&header, &bytes[HEADER_BYTES..]).next()?.ok()?;
        Some((
            text(record.key)?,
            text(headers::last(record.headers, headers::MESSAGE_ID))?,
        ))
    };
    let batches = world.invariants.committed_from(partition(world, index), 0);
    batches
        .filter_map(|committed| Some((name_of(&committed.batch.bytes)?, committed.batch.base)))
        .collect()
}

/// Lets the liveness phase publish its batches, which have arbitrary keys and codecs.
fn lift_checks(world: &mut World) -> CheckResult {
    let first = world.first_partition();
    let is_lifted = world.change_setting(first, WINDOW_SETTING, "0".into())
        && world.change_setting(first, "corelog.partitioner", "client".into());
    world.expect(is_lifted, "the settings change")?;
    world.run_for_ms(1_000)
}

/// Each round sends new and earlier messages, and disturbs a leader while they are in flight.
fn repeated_publishes(world: &mut World, variant: u64) -> CheckResult {
    let brokers = world.broker_ids();
    let mut count = 1;
    let mut reported = Vec::new();
    let mut inherited = 0;
    for round in 0..24 {
        if round >= 6 * count + variant as u32 % 4 && count < 4 && grow(world, 2 * count) {
            count *= 2;
        }
        let mut sent = Vec::new();
        for _ in 0..12 {
            let key = world.rng.below(6);
            let id = world.rng.below(u64::from(round) / 3 + 1);
            let name = (format!("key-{key}"), id.to_string());
            let grace_ms = world.rng.pick(&[0, 200]);
            sent.push((send(world, &name, count, grace_ms), name));
        }
        let steps = world.rng.below(40);
        world.run_steps(steps)?;
        let victim = world.rng.pick(&brokers);
        match world.rng.below(8) {
            0 => world.kill(victim),
            1 => world.power_off(victim),
            2 => brokers.iter().for_each(|id| world.power_off(*id)),
            3 => {
                world.isolate(victim);
                world.run_for_ms(4_000)?;
                world.reconnect(victim);
            }
            _ => {}
        }
        for (id, name) in sent {
            if let Ok(Response::Published(published)) = outcome(world, id)? {
                let own = partition_of(&name.0, count);
                let position = match published.repeated.first() {
                    Some(original) => (original.partition.0, original.offset.0),
                    None => (own, published.first_offset.0),
                };
                inherited += u32::from(position.0 != own);
                reported.push((name, position));
            }
        }
        world.run_for_ms(3_000)?;
    }
    let mut positions = BTreeMap::new();
    for index in 0..count {
        for (name, offset) in stored(world, index) {
            let earlier = positions.insert(name.clone(), (index, offset));
            ensure(earlier.is_none(), STORED_ONCE, || {
                format!("{name:?} is at {earlier:?} and ({index}, {offset})")
            })?;
        }
    }
    for (name, position) in &reported {
        let actual = positions.get(name);
        ensure(actual == Some(position), REPORTED, || {
            format!("{name:?} was reported at {position:?}, and is at {actual:?}")
        })?;
    }
    world.expect(
        inherited > 0,
        "a message is repeated after its key has moved",
    )?;
    lift_checks(world)
}

fn stale_producer(world: &mut World, variant: u64) -> CheckResult {
    let moved = (0..)
        .map(|number| format!("key-{number}"))
        .find(|key| partition_of(key, 2) == 1);
    let name = (moved.unwrap_or_default(), String::new());
    let publish = |world: &mut World, count| {
        let id = send(world, &name, count, GRACE_MS);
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
    let late = stored(world, 0)
        .pop()
        .filter(|(_, offset)| *offset >= cutover.0);
    ensure(late.is_none(), MOVED_KEYS, || {
        format!("{late:?} follows {cutover}")
    })?;
    world.expect(results.iter().all(Result::is_ok), "no stale batch fails")?;
    let is_bounded = variant == 0 || last == Err(Rejection::WrongPartition);
    world.expect(is_bounded, "the grace period ends")?;
    world.run_for_ms(3_000)?;
    let result = publish(world, 2)?;
    world.expect(result.is_ok(), "the added partition accepts the key")?;
    lift_checks(world)
}
