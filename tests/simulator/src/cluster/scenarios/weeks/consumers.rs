//! A consumer group that runs, stops for days and returns, and the rule by which it may lose messages.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::group::MemberHeartbeat;
use corelog_engine::ids::{Generation, Offset, PartitionId};
use corelog_engine::metadata::GroupType;
use corelog_engine::request::{
    Commit, GroupAction, GroupRequest, GroupResponse, Join, JoinOutcome, LeavingMember,
    MemberFence, OffsetToCommit, Request, Response, Sync,
};
use corelog_wire::consumer_protocol::{encode_assignment, encode_subscription};

use super::{DAY_US, NOTHING_LOST, Site};
use crate::cluster::combined::SOURCE_TOPIC;
use crate::violation::{CheckResult, Violation, ensure};

/// The documented times. They are repeated here, so that a changed default fails the check.
const ABANDONED_AFTER_US: u64 = 3 * DAY_US;
const OFFSETS_RETENTION_US: u64 = 7 * DAY_US;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Classic,
    /// KIP-848.
    Incremental,
    /// The consumer never joins, and assigns the partitions to itself.
    Assigned,
}

/// What a group has done to make retention wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// It has never run, or the broker may have forgotten it.
    Unknown,
    /// It has had a member, but has not committed.
    Subscribed,
    Committed,
}

#[derive(Debug)]
pub(super) struct Consumer {
    group: &'static str,
    protocol: Protocol,
    standing: Standing,
    /// The group commits nothing before this time.
    commits_from_us: u64,
    stopped_until_us: u64,
    /// When it last ran.
    active_us: u64,
    /// The first offset of each partition that it has neither processed nor lost. It is zero in a partition that was added since.
    next: BTreeMap<PartitionId, u64>,
    committed: BTreeSet<PartitionId>,
    joins: u64,
}

impl Consumer {
    pub fn new(group: &'static str, protocol: Protocol, site: &mut Site) -> Self {
        let rng = &mut site.world.rng;
        let days_without_commit = match protocol {
            Protocol::Classic | Protocol::Incremental => rng.pick(&[0, 0, 5, 15]),
            Protocol::Assigned => 0,
        };
        Self {
            group,
            protocol,
            standing: Standing::Unknown,
            commits_from_us: days_without_commit * DAY_US,
            stopped_until_us: rng.below(3 * DAY_US),
            active_us: 0,
            next: BTreeMap::new(),
            committed: BTreeSet::new(),
            joins: 0,
        }
    }

    /// Runs the consumer unless it is stopped, and sometimes stops it for days or weeks.
    pub fn act(&mut self, site: &mut Site) -> CheckResult {
        if site.world.now_us < self.stopped_until_us {
            return Ok(());
        }
        self.catch_up(site)?;
        let rng = &mut site.world.rng;
        if rng.one_in(3) {
            let days = rng.pick(&[2, 2, 4, 10, 16]);
            self.stopped_until_us = site.world.now_us + days * DAY_US;
        }
        Ok(())
    }

    /// Joins, processes every message that is left, and leaves.
    pub fn catch_up(&mut self, site: &mut Site) -> CheckResult {
        let started_us = site.world.now_us;
        let fence = self.join(site)?;
        // A deletion that was decided before the join is judged by the time without a member.
        site.run_for_ms(1)?;
        self.check(site)?;
        self.active_us = started_us;

        let mut offsets = Vec::new();
        for partition in site.world.source_partitions() {
            let end = site.world.invariants.committed_end(partition);
            // Like many clients, a member commits only where it has read something.
            let has_read = self.next.insert(partition, end).unwrap_or(0) < end;
            if has_read || self.protocol == Protocol::Assigned {
                offsets.push(OffsetToCommit {
                    partition,
                    offset: Offset(end).into(),
                    leader_epoch: None,
                    metadata: String::new(),
                });
            }
        }
        if self.standing == Standing::Unknown {
            self.standing = Standing::Subscribed;
        }
        if started_us >= self.commits_from_us && !offsets.is_empty() {
            self.committed
                .extend(offsets.iter().map(|offset| offset.partition));
            let commit = Commit {
                fence: fence.clone(),
                offsets,
                is_reset: false,
            };
            let response = self.call(GroupAction::Commit(commit), site)?;
            let is_stored = matches!(&response, GroupResponse::Commit(results) if results.iter().all(|(_, result)| result.is_ok()));
            site.world.expect(is_stored, "a commit succeeds")?;
            self.standing = Standing::Committed;
        }
        if let Some(fence) = fence {
            let member = LeavingMember {
                member_id: fence.member_id,
                instance_id: None,
            };
            self.call(GroupAction::Leave(vec![member]), site)?;
        }
        Ok(())
    }

    /// Checks that the group may have lost the unprocessed messages that retention has deleted. Must also precede each publish.
    pub fn check(&mut self, site: &mut Site) -> CheckResult {
        let idle_us = site.world.now_us - self.active_us;
        let mut has_unread = false;
        for partition in site.world.source_partitions() {
            let start = site.log_start(partition);
            let next = self.next.get(&partition).copied().unwrap_or(0);
            if start > next {
                let youngest_us = site.age_us(partition, start - 1);
                let is_short = site.was_short_of_space();
                let may_lose = match self.standing {
                    Standing::Unknown => true,
                    Standing::Subscribed => {
                        is_short || idle_us.max(youngest_us) >= ABANDONED_AFTER_US
                    }
                    Standing::Committed => {
                        let is_unread = self.protocol == Protocol::Assigned
                            && !self.committed.contains(&partition);
                        is_short && (idle_us >= ABANDONED_AFTER_US || is_unread)
                    }
                };
                ensure(may_lose, NOTHING_LOST, || {
                    format!(
                        "{partition} starts at {start} at {} us, short of space: {is_short}; {self:?}",
                        site.world.now_us
                    )
                })?;
                let gave_way = self.standing == Standing::Committed;
                site.world.trace.cover_if(gave_way, "group that gives way");
                self.next.insert(partition, start);
            }
            has_unread |= start.max(next) < site.world.invariants.committed_end(partition);
        }
        let is_forgotten = match self.standing {
            Standing::Unknown => true,
            Standing::Subscribed => idle_us >= ABANDONED_AFTER_US,
            Standing::Committed => idle_us >= OFFSETS_RETENTION_US && !has_unread,
        };
        if is_forgotten {
            self.standing = Standing::Unknown;
            self.committed.clear();
        }
        let outlives_offsets =
            self.standing == Standing::Committed && idle_us >= OFFSETS_RETENTION_US + 2 * DAY_US;
        (site.world.trace).cover_if(
            outlives_offsets,
            "unread messages beyond the retention of offsets",
        );
        Ok(())
    }

    /// Returns the identity of the new member, if the protocol has members.
    fn join(&mut self, site: &mut Site) -> Result<Option<MemberFence>, Violation> {
        self.joins += 1;
        let member_id = format!("{}-{}", self.group, self.joins);
        let generation = match self.protocol {
            Protocol::Classic => self.join_classic(&member_id, site)?,
            Protocol::Incremental => self.join_incrementally(&member_id, site)?,
            Protocol::Assigned => return Ok(None),
        };
        Ok(Some(MemberFence {
            generation,
            member_id,
            instance_id: None,
        }))
    }

    fn join_classic(&self, member_id: &str, site: &mut Site) -> Result<Generation, Violation> {
        let subscription = encode_subscription([SOURCE_TOPIC].into_iter()).unwrap_or_default();
        let join = Join {
            member_id: String::new(),
            new_member_id: member_id.into(),
            instance_id: None,
            member_id_required: false,
            session_timeout_ms: 60_000,
            rebalance_timeout_ms: 1_000,
            protocol_type: "consumer".into(),
            protocols: vec![("range".into(), subscription)],
            client_id: "simulated".into(),
            client_host: "nowhere".into(),
        };
        let generation = match self.call(GroupAction::Join(join), site)? {
            GroupResponse::Join(JoinOutcome::Joined(joined)) => joined.generation,
            other => unreachable!("unexpected response {other:?}"),
        };
        let partitions = site.world.source_partitions();
        let indexes = partitions.iter().map(|id| id.partition.0).collect();
        let assignment = encode_assignment(&[(SOURCE_TOPIC.to_string(), indexes)].into(), None);
        let sync = Sync {
            fence: MemberFence {
                generation,
                member_id: member_id.into(),
                instance_id: None,
            },
            protocol_type: None,
            protocol: None,
            assignments: vec![(member_id.into(), assignment.unwrap_or_default())],
        };
        self.call(GroupAction::Sync(sync), site)?;
        Ok(generation)
    }

    fn join_incrementally(
        &self,
        member_id: &str,
        site: &mut Site,
    ) -> Result<Generation, Violation> {
        let heartbeat = MemberHeartbeat {
            group_type: GroupType::Consumer,
            member_id: member_id.into(),
            member_epoch: MemberHeartbeat::JOIN,
            rebalance_timeout_ms: Some(1_000),
            topics: Some([SOURCE_TOPIC.into()].into()),
            owned: Some(BTreeSet::new()),
            principal: Some(site.world.principal()),
            ..MemberHeartbeat::default()
        };
        match self.call(GroupAction::MemberHeartbeat(Box::new(heartbeat)), site)? {
            GroupResponse::MemberHeartbeat(status) => {
                Ok(Generation(status.member_epoch.cast_unsigned()))
            }
            other => unreachable!("unexpected response {other:?}"),
        }
    }

    fn call(&self, action: GroupAction, site: &mut Site) -> Result<GroupResponse, Violation> {
        let coordinator = site.world.consensus.image.group_coordinator(self.group);
        let coordinator = coordinator.unwrap_or_else(|| unreachable!("the plan has coordinators"));
        let request = Request::Group(GroupRequest {
            coordinator,
            group: self.group.into(),
            action,
            tenant: Some(site.world.plan.tenant_id()),
        });
        match site.ask(coordinator, &request)? {
            Response::Group(response) => Ok(response),
            other => unreachable!("unexpected response {other:?}"),
        }
    }
}
