//! Share groups with a scripted worker, for promises that depend on what a worker does not do.

use corelog_batch::{Codec, HeaderRef, headers};
use corelog_delivery_checker::{
    BYSTANDERS, DELAYS, GAPS, KEY_ORDER, LANES, LOSSES, NACKS, PURGES, SKIPS, STARVATION, SUSPECTS,
    TOMBSTONES,
};
use corelog_engine::batch_validation::{BatchValidator, Progress, PublishRules};
use corelog_engine::controller::{SubscriptionRequest, TopicDefaults, subscribe};
use corelog_engine::disk::DiskLevel;
use corelog_engine::ids::{BrokerId, Offset, PartitionId};
use corelog_engine::metadata::{GroupConfigChange, GroupSetting, MetadataRecord};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, Response};
use corelog_engine::share::{
    ErrorClass, Failure, Holder, LeaseRequest, Outcome, Settled, Settlement, ShareAction,
    ShareFetch, ShareResponse, SubscriptionKind, WorkerId,
};
use corelog_engine::time::Monotonic;

use super::Scenario;
use crate::batches::{self, GeneratedBatch};
use crate::cluster::clients::SCENARIO_CLIENT;
use crate::cluster::objects::configured;
use crate::cluster::plan::{Plan, topic};
use crate::cluster::world::World;
use crate::features::{Feature, Features};
use crate::violation::{CheckResult, Violation, ensure};

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "nack-after-deletion",
        description: "a leased message is deleted before or after a restart, and then fails",
        variants: 3,
        plan: || standalone(1, &[]),
        run: nack_after_deletion,
    },
    Scenario {
        name: "nack-on-full-disk",
        description: "a message fails while there is no space for its copy, and is then deleted or copied",
        variants: 2,
        plan: || standalone(1, &[]),
        run: nack_on_full_disk,
    },
    Scenario {
        name: "delays-of-one-key",
        description: "one key has more delayed messages than a retry log can park, of which some may be canceled",
        variants: 2,
        plan: few_parked_messages,
        run: delays_of_one_key,
    },
    Scenario {
        name: "deletion-without-workers",
        description: "messages are deleted while no worker fetches",
        variants: 1,
        plan: || standalone(1, &[]),
        run: deletion_without_workers,
    },
    Scenario {
        name: "delay-beyond-retention",
        description: "the group is paused until a delayed message is due",
        variants: 2,
        plan: short_retention,
        run: delay_beyond_retention,
    },
    Scenario {
        name: "pause-beyond-retention",
        description: "the group is paused for longer than a retention that waits, while a broker fails",
        variants: 3,
        plan: waiting_retention,
        run: pause_beyond_retention,
    },
    Scenario {
        name: "tombstone-behind-retry",
        description: "a key is deleted while its value waits for longer than delete.retention.ms",
        variants: 4,
        plan: compacted,
        run: tombstone_behind_retry,
    },
    Scenario {
        name: "deletion-behind-retry",
        description: "the messages that wait for their key are deleted, with or without space for their copies, or purged",
        variants: 3,
        plan: ordered,
        run: deletion_behind_retry,
    },
    Scenario {
        name: "run-settled-out-of-order",
        description: "a worker acknowledges the second message of a run, and then fails the first",
        variants: 1,
        plan: ordered,
        run: run_settled_out_of_order,
    },
    Scenario {
        name: "expired-batch",
        description: "a lease of many messages expires while new messages arrive",
        variants: 1,
        plan: || standalone(1, &[]),
        run: expired_batch,
    },
    Scenario {
        name: "suspect-beside-other-lease",
        description: "a worker that holds a message of one partition fetches the suspect of another",
        variants: 1,
        plan: || standalone(2, &[]),
        run: suspect_beside_other_lease,
    },
    Scenario {
        name: "lost-reservation",
        description: "a partition forgets that a worker holds a suspect, and leases a poison message to it",
        variants: 1,
        plan: || standalone(2, &[("corelog.retry.max.attempts", "1")]),
        run: lost_reservation,
    },
];

const GROUP: &str = "ledger";
const LONG_LEASE_MS: u32 = 60_000;

fn standalone(partitions: u32, configs: &[(&str, &str)]) -> Plan {
    let mut source = topic("orders", partitions, 1);
    source.settings = configured(&source.settings, configs);
    Plan {
        zones: vec!["a"],
        topics: vec![source],
        ..Plan::fault_free()
    }
}

fn short_retention() -> Plan {
    let mut plan = standalone(1, &[("retention.ms", "5000")]);
    plan.topics[0].settings.segment_ms = 500;
    plan
}

fn waiting_retention() -> Plan {
    let mut plan = Plan::fault_free();
    let configs = [("retention.ms", "1000"), ("corelog.retention.wait", "true")];
    plan.topics[0].settings = configured(&plan.topics[0].settings, &configs);
    plan
}

fn ordered() -> Plan {
    standalone(1, &[("corelog.order", "key")])
}

fn few_parked_messages() -> Plan {
    let mut plan = ordered();
    plan.core.share.parked_max = 8;
    plan
}

fn compacted() -> Plan {
    let configs = [
        ("corelog.order", "key"),
        ("cleanup.policy", "compact,delete"),
        ("delete.retention.ms", "0"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ];
    let mut plan = standalone(1, &configs);
    plan.topics[0].settings.segment_bytes = 1 << 10;
    plan.features = Features::of(&[Feature::Compaction]);
    plan.messages.keys = 1;
    plan.client_pause_us = 4_000_000;
    plan
}

/// A partition of the topic, and the group's retry log for it.
#[derive(Clone, Copy)]
struct Queue {
    source: PartitionId,
    log: PartitionId,
}

/// A leased message.
#[derive(Clone, Copy, Debug)]
struct Receipt {
    holder: Holder,
    offset: u64,
}

/// Subscribes the group, and waits until the broker serves it.
fn set_up(world: &mut World) -> Result<Vec<Queue>, Violation> {
    let sources = world.source_partitions();
    let request = SubscriptionRequest {
        group: GROUP.into(),
        source: sources[0].topic,
        kind: SubscriptionKind::Share,
        start_offsets: Vec::new(),
        default_order: Default::default(),
    };
    let image = &world.consensus.image;
    let defaults = TopicDefaults::default();
    let records = subscribe(image, &request, &defaults, &mut || world.rng.id());
    let is_subscribed = world.commit_decision(records);
    world.expect(is_subscribed, "the group subscribes")?;
    world.run_for_ms(1_000)?;
    let retry = world.consensus.image.retry_topic(GROUP, request.source);
    let logs = retry
        .into_iter()
        .flat_map(|topic| topic.iter().map(|(log, _)| log));
    Ok(logs
        .zip(sources)
        .map(|(log, source)| Queue { source, log })
        .collect())
}

/// Pauses or resumes the group. A paused group reads nothing, so it has no copies of the topic's messages.
fn set_paused(world: &mut World, is_paused: bool) -> CheckResult {
    let change = GroupConfigChange {
        tenant: world.plan.tenant_id(),
        group: GROUP.into(),
        replaces: false,
        values: vec![(
            GroupSetting::Paused.name().into(),
            Some(is_paused.to_string()),
        )],
    };
    let is_applied = world.commit_decision(Ok(vec![MetadataRecord::GroupConfigChanged(change)]));
    world.expect(is_applied, "the group's setting changes")?;
    world.run_for_ms(200)
}

fn restart(world: &mut World) -> CheckResult {
    world.kill(BrokerId(1));
    world.run_for_ms(2_000)
}

/// Builds a batch of one record. A tombstone has no value.
pub(super) fn record(
    world: &World,
    key: &str,
    value: Option<&str>,
    delay_ms: Option<u64>,
) -> GeneratedBatch {
    let now_ms = world.true_time().0;
    let tag = world.ledger.next_tag().to_string();
    let due_ms = delay_ms.map(|delay_ms| (now_ms + delay_ms).to_string());
    let mut all = vec![("tag", &tag)];
    all.extend(due_ms.as_ref().map(|due_ms| (headers::DELIVER_AT, due_ms)));
    let all = all.iter().map(|(name, value)| HeaderRef {
        key: name.as_bytes(),
        value: Some(value.as_bytes()),
    });
    let mut builder = batches::builder(Codec::None, None);
    let added = builder.append_with(
        now_ms as i64,
        Some(key.as_bytes()),
        value.map(str::as_bytes),
        all,
    );
    assert!(added.is_ok(), "{added:?}");
    let bytes = builder
        .build()
        .unwrap_or_else(|error| unreachable!("{error}"));
    GeneratedBatch {
        bytes: bytes.freeze(),
        timestamps: vec![now_ms as i64],
        producer_sequence: None,
    }
}

impl Queue {
    fn publish_batch(self, world: &mut World, batch: GeneratedBatch) -> CheckResult {
        let sent = world.ledger.register_batch(self.source, batch);
        let mut response = None;
        if let Some(route) = world.route(self.source) {
            let id = world.publish(SCENARIO_CLIENT, self.source, route, &[sent]);
            response = world.await_response(id)?;
        }
        world.expect(response.is_some(), "a publish succeeds")
    }

    fn publish(self, world: &mut World, key: &str, value: Option<&str>) -> CheckResult {
        let batch = record(world, key, value, None);
        self.publish_batch(world, batch)
    }

    fn delete_records(self, world: &mut World, end: u64) -> CheckResult {
        let mut response = None;
        if let Some(id) = world.delete_records(SCENARIO_CLIENT, self.source, end) {
            response = world.await_response(id)?;
        }
        world.expect(response.is_some(), "the records are deleted")
    }

    /// Leases the messages that become available within half a second.
    fn lease(
        self,
        world: &mut World,
        worker: Option<WorkerId>,
        lease_ms: u32,
    ) -> Result<Vec<Receipt>, Violation> {
        self.lease_runs(world, worker, lease_ms, 1)
    }

    fn lease_runs(
        self,
        world: &mut World,
        worker: Option<WorkerId>,
        lease_ms: u32,
        run_max: u32,
    ) -> Result<Vec<Receipt>, Violation> {
        let fetch = Request::ShareFetch(ShareFetch {
            logs: vec![self.log],
            lease: Some(LeaseRequest {
                messages_max: 500,
                bytes_max: 1 << 20,
                lease_ms,
                session: None,
                is_combined: false,
                messages_extra: 0,
                run_max,
            }),
            worker,
            wait_until: Monotonic(500_000),
            is_watch: false,
            is_memberless: false,
        });
        let Some(Response::ShareFetched(parts)) = world.ask(self.log, fetch)? else {
            return world
                .expect(false, "a share fetch succeeds")
                .map(|()| Vec::new());
        };
        let mut receipts = Vec::new();
        for leased in parts.into_iter().filter_map(|part| part.result.ok()) {
            let holder = Holder::Receipt(leased.lease);
            for range in leased.ranges {
                let offsets = (range.first.get()..).take(range.count as usize);
                receipts.extend(offsets.map(|offset| Receipt { holder, offset }));
            }
        }
        Ok(receipts)
    }

    fn lease_one(
        self,
        world: &mut World,
        worker: Option<WorkerId>,
        lease_ms: u32,
    ) -> Result<Receipt, Violation> {
        let receipts = self.lease(world, worker, lease_ms)?;
        world.expect(receipts.len() == 1, "one message is leased")?;
        Ok(receipts[0])
    }

    /// Lets the first lease of the only message expire, after which it is not yet a suspect.
    fn expire_once(self, world: &mut World) -> CheckResult {
        self.lease_one(world, Some(WorkerId(9)), 100)?;
        world.run_for_ms(1_500)
    }

    fn act(self, world: &mut World, action: ShareAction) -> Result<ShareResponse, Violation> {
        match world.ask(self.log, Request::Share(self.log, action))? {
            Some(Response::Share(response)) => Ok(*response),
            _ => world
                .expect(false, "the retry log responds")
                .map(|()| ShareResponse::EndSession(())),
        }
    }

    fn settle(
        self,
        world: &mut World,
        receipt: Receipt,
        outcome: Outcome,
    ) -> Result<Result<Settled, Rejection>, Violation> {
        let settlement = Settlement {
            holder: receipt.holder,
            first: Offset(receipt.offset),
            count: 1,
            outcome,
        };
        match self.act(world, ShareAction::Settle(vec![settlement]))? {
            ShareResponse::Settle(results) => Ok(results[0]),
            other => unreachable!("unexpected response {other:?}"),
        }
    }

    fn acknowledge(self, world: &mut World, receipt: Receipt) -> CheckResult {
        let result = self.settle(world, receipt, Outcome::Ack)?;
        world.expect(result.is_ok(), "an acknowledgment succeeds")
    }

    /// Acknowledges messages until a fetch is empty. Returns the offsets of each response.
    fn process(self, world: &mut World) -> Result<Vec<Vec<u64>>, Violation> {
        let mut responses = Vec::new();
        loop {
            let receipts = self.lease(world, None, LONG_LEASE_MS)?;
            if receipts.is_empty() {
                return Ok(responses);
            }
            for receipt in &receipts {
                self.acknowledge(world, *receipt)?;
            }
            responses.push(receipts.iter().map(|receipt| receipt.offset).collect());
        }
    }

    fn dead_lettered(self, world: &mut World) -> Result<u64, Violation> {
        match self.act(world, ShareAction::DescribeShare)? {
            ShareResponse::DescribeShare(status) => Ok(status.totals.dead_lettered),
            other => unreachable!("unexpected response {other:?}"),
        }
    }

    /// The number of messages that the group reports as lost.
    fn expired(self, world: &mut World) -> Result<u64, Violation> {
        match self.act(world, ShareAction::DescribeShare)? {
            ShareResponse::DescribeShare(status) => Ok(status.totals.expired),
            other => unreachable!("unexpected response {other:?}"),
        }
    }
}

fn nack(delay_ms: u64) -> Outcome {
    Outcome::Nack(Failure {
        class: ErrorClass::Transient,
        error: "the handler failed".into(),
        delay_ms: Some(delay_ms),
    })
}

fn nack_after_deletion(world: &mut World, variant: u64) -> CheckResult {
    let queue = set_up(world)?[0];
    queue.publish(world, "alice", Some("paris"))?;
    let receipt = queue.lease_one(world, None, LONG_LEASE_MS)?;
    if variant == 1 {
        restart(world)?;
    }
    queue.delete_records(world, 1)?;
    // A broker that stops right after the deletion has had no time for a copy.
    let has_content = variant < 2;
    if has_content {
        world.run_for_ms(1_000)?;
    }
    restart(world)?;
    let result = queue.settle(world, receipt, nack(10))?;
    let delivered = queue.process(world)?.concat();
    let expired = queue.expired(world)?;
    let is_retried = result == Ok(Settled::Applied) && delivered == [0] && expired == 0;
    let is_reported = result == Err(Rejection::MessageLost) && expired == 1;
    ensure(is_retried || is_reported && !has_content, NACKS, || {
        format!("{result:?}, then {delivered:?} are delivered and {expired} are lost")
    })
}

fn nack_on_full_disk(world: &mut World, variant: u64) -> CheckResult {
    let queue = set_up(world)?[0];
    queue.publish(world, "alice", Some("paris"))?;
    let receipt = queue.lease_one(world, None, LONG_LEASE_MS)?;
    world.report_disk_level(BrokerId(1), DiskLevel::Full)?;
    let first = queue.settle(world, receipt, nack(10))?;
    let is_copied = variant == 0;
    if is_copied {
        world.report_disk_level(BrokerId(1), DiskLevel::Normal)?;
        let repeated = queue.settle(world, receipt, nack(10))?;
        ensure(repeated == Ok(Settled::Duplicate), NACKS, || {
            format!("the repeated nack returns {repeated:?} although there is space")
        })?;
    }
    queue.delete_records(world, 1)?;
    restart(world)?;
    world.report_disk_level(BrokerId(1), DiskLevel::Normal)?;
    let delivered = queue.process(world)?.concat();
    let expired = queue.expired(world)?;
    let is_retried = delivered == [0] && expired == 0;
    let is_reported = first == Ok(Settled::Pending) && delivered.is_empty() && expired == 1;
    ensure(is_retried || is_reported && !is_copied, NACKS, || {
        format!("{first:?}, then {delivered:?} are delivered and {expired} are lost")
    })
}

fn delays_of_one_key(world: &mut World, variant: u64) -> CheckResult {
    let queue = set_up(world)?[0];
    // The first is parked, and the others are in the lane.
    let canceled: &[u64] = if variant == 1 { &[0, 7, 9] } else { &[] };
    let due_ms = world.true_time().0 + 10_000;
    for _ in 0..10 {
        let batch = record(world, "alice", Some("reminder"), Some(10_000));
        queue.publish_batch(world, batch)?;
    }
    queue.publish(world, "bob", Some("paris"))?;
    let early = queue.process(world)?.concat();
    ensure(early == [10], STARVATION, || {
        format!("{early:?} are delivered before the delay ends")
    })?;
    for &offset in canceled {
        let key = Some(b"alice".to_vec().into());
        queue.act(world, ShareAction::Cancel(Offset(offset), key, due_ms))?;
    }
    restart(world)?;
    world.run_for_ms(10_000)?;
    let late = queue.process(world)?.concat();
    let details = || format!("{late:?} are delivered after the delay");
    let is_canceled = |offset: &u64| canceled.contains(offset);
    ensure(!late.iter().any(is_canceled), SKIPS, details)?;
    let expected = Vec::from_iter((0..10).filter(|offset| !is_canceled(offset)));
    ensure(late == expected, DELAYS, details)
}

fn deletion_without_workers(world: &mut World, _: u64) -> CheckResult {
    let queue = set_up(world)?[0];
    for key in ["alice", "bob"] {
        queue.publish(world, key, Some("paris"))?;
    }
    queue.delete_records(world, 2)?;
    world.run_for_ms(10_000)?;
    let expired = queue.expired(world)?;
    ensure(expired == 2, LOSSES, || {
        format!("{expired} of 2 are counted")
    })
}

fn delay_beyond_retention(world: &mut World, variant: u64) -> CheckResult {
    let queue = set_up(world)?[0];
    set_paused(world, true)?;
    let delay_ms = [12_000, 3_000][variant as usize];
    let batch = record(world, "alice", Some("reminder"), Some(delay_ms));
    let now = world.true_time();
    let rules = PublishRules::for_topic(&world.plan.topics[0].settings).at(now);
    let mut validator = BatchValidator::new(batch.bytes.clone(), rules);
    let mut result = validator.step(1 << 20);
    while matches!(result, Ok(Progress::More)) {
        result = validator.step(1 << 20);
    }
    if result.is_err() {
        return world.expect(variant == 0, "a delay within the retention is accepted");
    }
    queue.publish_batch(world, batch)?;
    // A later record closes the segment.
    world.run_for_ms(1_000)?;
    queue.publish(world, "bob", Some("paris"))?;
    world.run_for_ms(delay_ms - 1_000)?;
    set_paused(world, false)?;
    let delivered = queue.process(world)?.concat();
    ensure(delivered.contains(&0), DELAYS, || {
        format!("only {delivered:?} are delivered")
    })
}

fn pause_beyond_retention(world: &mut World, variant: u64) -> CheckResult {
    let queue = set_up(world)?[0];
    set_paused(world, true)?;
    for city in ["paris", "lisbon", "rome"] {
        queue.publish(world, "alice", Some(city))?;
        world.run_for_ms(3_000)?;
    }
    world.kill(BrokerId(variant as u32 + 1));
    world.run_for_ms(20_000)?;
    set_paused(world, false)?;
    let delivered = queue.process(world)?.concat();
    ensure(delivered == [0, 1, 2], LOSSES, || {
        format!("only {delivered:?} are delivered")
    })?;
    world.run_for_ms(40_000)?;
    let described = world.ask(queue.source, Request::DescribePartition(queue.source))?;
    let is_empty =
        matches!(described, Some(Response::Partition(log)) if log.log_start_offset == Offset(3));
    world.expect(is_empty, "retention deletes the finished messages")
}

fn tombstone_behind_retry(world: &mut World, variant: u64) -> CheckResult {
    let queue = set_up(world)?[0];
    queue.publish(world, "alice", Some("paris"))?;
    let receipt = queue.lease_one(world, None, LONG_LEASE_MS)?;
    let result = queue.settle(world, receipt, nack(25_000))?;
    world.expect(result.is_ok(), "the nack succeeds")?;
    if variant == 1 {
        queue.publish(world, "alice", Some("lisbon"))?;
    }
    let is_paused = variant == 3;
    if is_paused {
        set_paused(world, true)?;
    }
    let tombstone = world.invariants.committed_end(queue.source);
    queue.publish(world, "alice", None)?;
    for _ in 0..12 {
        queue.publish(world, "bob", Some(&".".repeat(1_000)))?;
        queue.process(world)?;
        world.run_for_ms(500)?;
    }
    restart(world)?;
    world.run_for_ms(15_000)?;
    if is_paused {
        set_paused(world, false)?;
    }
    let is_reset = variant == 2;
    if is_reset {
        queue.act(world, ShareAction::ResetShare(Offset::ZERO))?;
    }
    let delivered = queue.process(world)?.concat();
    let is_delivered = if is_reset {
        delivered.contains(&tombstone)
    } else {
        let mut of_key = delivered.iter().filter(|offset| **offset <= tombstone);
        of_key.next() == Some(&0) && of_key.next_back() == Some(&tombstone)
    };
    ensure(is_delivered, TOMBSTONES, || {
        format!("{delivered:?} are delivered, and the tombstone is at {tombstone}")
    })
}

fn deletion_behind_retry(world: &mut World, variant: u64) -> CheckResult {
    let queue = set_up(world)?[0];
    for city in ["paris", "lisbon", "rome", "oslo"] {
        queue.publish(world, "alice", Some(city))?;
    }
    let receipt = queue.lease_one(world, None, LONG_LEASE_MS)?;
    let result = queue.settle(world, receipt, nack(20_000))?;
    world.expect(result.is_ok(), "the nack succeeds")?;
    // The group stops reading, so that it sees the next messages only once the disk may be full.
    world.run_for_ms(6_000)?;
    queue.publish(world, "alice", Some("bern"))?;
    queue.publish(world, "alice", Some("riga"))?;
    let is_full = variant == 1;
    if is_full {
        world.broker_mut(BrokerId(1)).has_disk_pressure = true;
        world.report_disk_level(BrokerId(1), DiskLevel::Full)?;
    }
    queue.process(world)?;
    world.run_for_ms(2_000)?;
    queue.delete_records(world, 5)?;
    let is_purged = variant == 2;
    if is_purged {
        queue.act(world, ShareAction::Purge(Offset(5), None))?;
    }
    restart(world)?;
    world.report_disk_level(BrokerId(1), DiskLevel::Normal)?;
    world.run_for_ms(15_000)?;
    let delivered = queue.process(world)?.concat();
    let expired = queue.expired(world)?;
    let details = || format!("{delivered:?} are delivered, and {expired} are counted as lost");
    if is_purged {
        return ensure(delivered == [5] && expired == 5, PURGES, details);
    }
    if !is_full {
        return ensure(
            delivered == [0, 1, 2, 3, 4, 5] && expired == 0,
            LANES,
            details,
        );
    }
    ensure(delivered == [0, 1, 2, 3] && expired == 1, GAPS, details)?;
    queue.act(
        world,
        ShareAction::Skip(Some(b"alice".to_vec().into()), None),
    )?;
    let rest = queue.process(world)?.concat();
    ensure(rest == [5], LANES, || {
        format!("{rest:?} are delivered after the skip")
    })
}

fn run_settled_out_of_order(world: &mut World, _: u64) -> CheckResult {
    let queue = set_up(world)?[0];
    for city in ["paris", "lisbon"] {
        queue.publish(world, "alice", Some(city))?;
    }
    let run = queue.lease_runs(world, None, LONG_LEASE_MS, 2)?;
    world.expect(run.len() == 2, "a run is leased")?;
    let second = queue.settle(world, run[1], Outcome::Ack)?;
    let first = queue.settle(world, run[0], nack(10))?;
    let delivered = queue.process(world)?.concat();
    ensure(delivered == [0, 1], KEY_ORDER, || {
        format!("{second:?} and {first:?}, then {delivered:?} are delivered")
    })
}

fn expired_batch(world: &mut World, _: u64) -> CheckResult {
    const COUNT: u64 = 64;
    let queue = set_up(world)?[0];
    for _ in 0..COUNT {
        queue.publish(world, "old", Some(""))?;
    }
    for _ in 0..2 {
        let mut leased = 0;
        while leased < COUNT {
            let receipts = queue.lease(world, None, 1_000)?;
            world.expect(!receipts.is_empty(), "all messages are leased")?;
            leased += receipts.len() as u64;
        }
        world.run_for_ms(3_000)?;
    }
    queue.publish(world, "new", Some(""))?;
    let responses = queue.process(world)?;
    let first_new = responses
        .iter()
        .position(|offsets| offsets.contains(&COUNT));
    let is_complete = responses.concat().len() as u64 == COUNT + 1;
    let is_quick = responses.len() as u64 <= COUNT / 2 && first_new.is_some_and(|index| index < 6);
    ensure(is_complete && is_quick, SUSPECTS, || {
        format!("{responses:?}")
    })
}

fn lost_reservation(world: &mut World, _: u64) -> CheckResult {
    let queues = set_up(world)?;
    let worker = Some(WorkerId(1));
    queues[0].publish(world, "alice", Some("healthy"))?;
    queues[1].publish(world, "bob", Some("poison"))?;
    queues[0].expire_once(world)?;
    queues[0].lease_one(world, worker, 100)?;
    world.run_for_ms(1_500)?;
    queues[0].lease_one(world, worker, 3_000)?;
    queues[1].act(world, ShareAction::Reserve(queues[0].log, None))?;
    queues[1].lease_one(world, worker, 100)?;
    world.run_for_ms(5_000)?;
    ensure(queues[0].dead_lettered(world)? == 0, BYSTANDERS, || {
        "the suspect is dead-lettered, although its worker held another message".into()
    })?;
    queues[0].lease_one(world, worker, 100)?;
    world.run_for_ms(1_000)?;
    let count = queues[0].dead_lettered(world)?;
    world.expect(count == 1, "a suspect that expires alone is dead-lettered")
}

fn suspect_beside_other_lease(world: &mut World, _: u64) -> CheckResult {
    let queues = set_up(world)?;
    let worker = Some(WorkerId(1));
    queues[0].publish(world, "alice", Some("healthy"))?;
    queues[1].publish(world, "bob", Some("poison"))?;
    queues[0].expire_once(world)?;
    queues[0].lease_one(world, worker, 100)?;
    let other = queues[1].lease_one(world, worker, LONG_LEASE_MS)?;
    for _ in 0..8 {
        let receipts = queues[0].lease(world, worker, LONG_LEASE_MS)?;
        ensure(receipts.is_empty(), BYSTANDERS, || {
            format!("the worker holds {other:?}, and gets the suspect {receipts:?}")
        })?;
        world.run_for_ms(100)?;
    }
    queues[1].acknowledge(world, other)?;
    world.run_for_ms(1_500)?;
    queues[0].lease_one(world, worker, LONG_LEASE_MS).map(drop)
}
