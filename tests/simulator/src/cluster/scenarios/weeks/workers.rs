//! A share group whose workers succeed, fail or stop for days. It is never abandoned, so it must get every message in the end.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::controller::{
    SubscriptionRequest, add_redrive, create_dead_letter_topic, set_redrive_state, subscribe,
};
use corelog_engine::disk::DiskLevel;
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::request::{Request, Response};
use corelog_engine::share::{
    DefaultOrder, ErrorClass, Failure, Holder, LeaseRequest, Outcome, Redrive, RedriveId,
    RedriveState, Settlement, ShareAction, ShareFetch, ShareResponse, ShareStatus, Stall,
    SubscriptionKind,
};
use corelog_engine::time::Monotonic;

use super::{DAY_US, NOTHING_LOST, Site};
use crate::violation::{CheckResult, Violation, ensure};

/// What the workers do with every message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behavior {
    Succeeds,
    Rejects,
    Fails,
    Defers,
    /// They do not fetch.
    Absent,
}

/// The delay of a retry, and of a deferred message, in milliseconds.
const DELAY_MS: u64 = 3_600_000;

#[derive(Debug)]
pub(super) struct Workers {
    group: &'static str,
    retry_topic: TopicId,
    behavior: Behavior,
    /// The offset at which the group starts in each partition. It is zero in one that was added later.
    starts: Vec<Offset>,
    processed: BTreeMap<PartitionIndex, BTreeSet<u64>>,
    redrives: u64,
}

impl Workers {
    /// Subscribes a group at the end of the topic, and creates its default dead-letter topic.
    pub fn subscribe(group: &'static str, site: &mut Site) -> Result<Self, Violation> {
        let world = &mut *site.world;
        let sources = world.source_partitions();
        let ends = sources.iter().map(|id| world.invariants.committed_end(*id));
        let request = SubscriptionRequest {
            group: group.into(),
            source: sources[0].topic,
            kind: SubscriptionKind::Share,
            start_offsets: ends.map(Offset).collect(),
            // A Kafka share consumer leaves its group unordered.
            default_order: (world.rng).pick(&[DefaultOrder::Key, DefaultOrder::Unordered]),
        };
        let defaults = world.topic_defaults();
        let records = subscribe(&world.consensus.image, &request, &defaults, &mut || {
            world.rng.id()
        });
        world.commit_decision(records);
        let retry_topic = world.consensus.image.retry_topic(group, request.source);
        let retry_topic = retry_topic.map_or(TopicId::ZERO, |topic| topic.id);
        let image = &world.consensus.image;
        let records =
            create_dead_letter_topic(image, retry_topic, &defaults, &mut || world.rng.id());
        let is_created = world.commit_decision(records);
        world.expect(is_created, "the group subscribes")?;
        site.run_for_ms(1_000)?;
        Ok(Self {
            group,
            retry_topic,
            behavior: Behavior::Succeeds,
            starts: request.start_offsets,
            processed: BTreeMap::new(),
            redrives: 0,
        })
    }

    fn logs(&self, site: &Site) -> Vec<PartitionId> {
        let topic = site.world.consensus.image.topic(self.retry_topic);
        let logs = topic.into_iter().flat_map(|topic| topic.iter());
        logs.map(|(log, _)| log).collect()
    }

    /// Works for one round. Sometimes the workers change their behavior, or an operator changes a setting or redrives.
    pub fn act(&mut self, site: &mut Site) -> CheckResult {
        use Behavior::{Absent, Defers, Fails, Rejects, Succeeds};
        let world = &mut *site.world;
        if world.rng.one_in(4) {
            self.behavior = (world.rng).pick(&[Succeeds, Succeeds, Rejects, Fails, Defers, Absent]);
        }
        match world.rng.below(16) {
            0 => {
                let attempts = world.rng.between(1, 4).to_string();
                world.configure_group(self.group, "corelog.retry.max.attempts", attempts);
            }
            1 => world.configure_group(self.group, "corelog.paused", "true".into()),
            2..6 => world.configure_group(self.group, "corelog.paused", "false".into()),
            6 => self.redrive(site)?,
            _ => {}
        }
        self.work(self.behavior, site)?;
        for log in self.logs(site) {
            let status = describe(log, site)?;
            let is_stalled = status.stall == Some(Stall::DiskSpace);
            site.world
                .trace
                .cover_if(is_stalled, "stall for disk space");
            ensure(status.totals.expired == 0, NOTHING_LOST, || {
                format!(
                    "group {} has lost messages of {log}: {status:?}",
                    self.group
                )
            })?;
        }
        Ok(())
    }

    /// Settles messages until a fetch is empty.
    pub fn work(&mut self, behavior: Behavior, site: &mut Site) -> CheckResult {
        let nack = |class| {
            Outcome::Nack(Failure {
                class,
                error: "the handler failed".into(),
                delay_ms: Some(DELAY_MS),
            })
        };
        let outcome = match behavior {
            Behavior::Succeeds => Outcome::Ack,
            Behavior::Rejects => nack(ErrorClass::Permanent),
            Behavior::Fails => nack(ErrorClass::Transient),
            Behavior::Defers => Outcome::Defer(DELAY_MS),
            Behavior::Absent => return Ok(()),
        };
        for log in self.logs(site) {
            while let settlements @ [_, ..] = &lease(log, &outcome, site)?[..] {
                if behavior == Behavior::Succeeds {
                    let offsets = settlements
                        .iter()
                        .flat_map(|range| (range.first.get()..).take(range.count as usize));
                    let processed = self.processed.entry(log.partition).or_default();
                    processed.extend(offsets);
                }
                act(log, ShareAction::Settle(settlements.to_vec()), site)?;
                site.measure()?;
            }
        }
        Ok(())
    }

    /// Replaces the running redrive with one of all dead letters.
    fn redrive(&mut self, site: &mut Site) -> CheckResult {
        let image = &site.world.consensus.image;
        let policy = image.retry_policy(self.retry_topic);
        let topic = policy.and_then(|policy| site.world.topic_named(&policy.dead_letter_topic));
        let topic = topic.unwrap_or_else(|| unreachable!("the group has a dead-letter topic"));
        let range = |(id, _)| {
            let end = site.world.invariants.committed_end(id);
            (Offset(site.log_start(id)), Offset(end))
        };
        let redrive = Redrive {
            id: RedriveId(self.redrives + 1),
            origin: self.retry_topic,
            dead_letter_topic: topic.id,
            ranges: topic.iter().map(range).collect(),
            filter: Default::default(),
            rate_per_s: 1_000,
            state: RedriveState::Running,
            created_ms: site.world.true_time().0,
        };
        let world = &mut *site.world;
        if self.redrives > 0 {
            let (previous, state) = (RedriveId(self.redrives), RedriveState::Canceled);
            let records =
                set_redrive_state(&world.consensus.image, self.retry_topic, previous, state);
            world.commit_decision(records);
        }
        self.redrives += 1;
        let records = add_redrive(&world.consensus.image, self.retry_topic, redrive);
        let is_started = world.commit_decision(records);
        world.expect(is_started, "a redrive starts")?;
        site.run_for_ms(1)
    }

    /// Repairs the workers, and checks that they get every message that they have not processed. Only the remedies and the
    /// time that passes free space, unless a drive stays full. New dead letters then wait for room, which the operator must add.
    pub fn finish(&mut self, site: &mut Site) -> CheckResult {
        const DAYS_MAX: u32 = 20;
        // Closed dead letters expire after two weeks.
        const DAYS_BEFORE_ENLARGING: u32 = 16;
        (site.world).configure_group(self.group, "corelog.paused", "false".into());
        for day in 0..DAYS_MAX {
            if day == DAYS_BEFORE_ENLARGING && site.drives.worst_level() == DiskLevel::Full {
                site.world.trace.cover("drive that stays full");
                site.drives.enlarge();
            }
            self.redrive(site)?;
            self.work(Behavior::Succeeds, site)?;
            if self.first_unprocessed(site).is_none() {
                return Ok(());
            }
            site.jump(DAY_US)?;
        }
        let mut statuses = Vec::new();
        for log in self.logs(site) {
            statuses.push(describe(log, site)?);
        }
        let missing = self.first_unprocessed(site);
        let details = format!(
            "group {} does not get {missing:?}: {statuses:?}, {:?}",
            self.group, site.drives
        );
        Err(Violation::new(NOTHING_LOST, details))
    }

    fn first_unprocessed(&self, site: &Site) -> Option<(PartitionId, u64)> {
        site.world.source_partitions().into_iter().find_map(|id| {
            let start = self.starts.get(id.partition.0 as usize);
            let processed = self.processed.get(&id.partition);
            let mut offsets =
                start.map_or(0, |start| start.get())..site.world.invariants.committed_end(id);
            let offset =
                offsets.find(|offset| processed.is_none_or(|done| !done.contains(offset)))?;
            Some((id, offset))
        })
    }
}

/// Leases a few messages, and returns their settlements.
fn lease(
    log: PartitionId,
    outcome: &Outcome,
    site: &mut Site,
) -> Result<Vec<Settlement>, Violation> {
    let fetch = Request::ShareFetch(ShareFetch {
        logs: vec![log],
        lease: Some(LeaseRequest {
            messages_max: 4,
            bytes_max: 1 << 20,
            lease_ms: 60_000,
            session: None,
            is_combined: false,
            messages_extra: 0,
            run_max: 1,
        }),
        worker: None,
        wait_until: Monotonic(200_000),
        is_watch: false,
        is_memberless: false,
    });
    let Response::ShareFetched(parts) = site.ask(log, &fetch)? else {
        unreachable!("unexpected response to a share fetch");
    };
    let mut settlements = Vec::new();
    for leased in parts.into_iter().filter_map(|part| part.result.ok()) {
        settlements.extend(leased.ranges.iter().map(|range| Settlement {
            holder: Holder::Receipt(leased.lease),
            first: range.first,
            count: range.count,
            outcome: outcome.clone(),
        }));
    }
    Ok(settlements)
}

fn act(log: PartitionId, action: ShareAction, site: &mut Site) -> Result<ShareResponse, Violation> {
    match site.ask(log, &Request::Share(log, action))? {
        Response::Share(response) => Ok(*response),
        other => unreachable!("unexpected response {other:?}"),
    }
}

fn describe(log: PartitionId, site: &mut Site) -> Result<ShareStatus, Violation> {
    match act(log, ShareAction::DescribeShare, site)? {
        ShareResponse::DescribeShare(status) => Ok(status),
        other => unreachable!("unexpected response {other:?}"),
    }
}
