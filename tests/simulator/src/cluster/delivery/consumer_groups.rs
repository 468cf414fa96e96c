//! Consumer groups on a topic that has grown. In the safety phase, no group may get an added partition early. In the
//! liveness phase, two new groups must get all partitions.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::group::MemberHeartbeat;
use corelog_engine::ids::{Generation, LeaderEpoch, Offset, PartitionId};
use corelog_engine::metadata::{GroupType, Isolation, OffsetQuery};
use corelog_engine::partition::readers::ReaderId;
use corelog_engine::request::{
    Commit, Fetch, FetchPartition, FindOffset, GroupAction, GroupRequest, GroupResponse,
    MemberFence, OffsetFetch, OffsetToCommit, Request, Response,
};
use corelog_engine::time::Monotonic;

use super::cutovers::{DRAINING, NO_HISTORY, RELEASE, sibling};
use crate::cluster::groups::partitions_of;
use crate::cluster::world::World;
use crate::features::Feature;
use crate::violation::{CheckResult, Violation, ensure};

/// The time within which a group must get all partitions, in microseconds.
const RELEASE_TIMEOUT_US: u64 = 40_000_000;

/// How long a member tries to reach a new coordinator, in microseconds.
const FAILOVER_TIMEOUT_US: u64 = 10_000_000;

/// The only member of a new group.
struct Newcomer {
    /// The name of the group, and the member id.
    name: &'static str,
    epoch: i32,
    owned: BTreeSet<PartitionId>,
    /// The offset that it has committed, or from which it reads.
    positions: BTreeMap<PartitionId, u64>,
}

/// Why the run of a [`Newcomer`] ended early.
enum Interruption {
    /// A request failed, so the group may have lost what it had done.
    FailedRequest,
    Violation(Violation),
}

impl From<Violation> for Interruption {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

/// Chooses the position of a newly assigned partition.
type Start = fn(&mut World, &Newcomer, PartitionId) -> Result<u64, Interruption>;

impl World {
    /// Checks that a group that receives a partition may have finished all its ancestors up to their cutover offsets.
    pub(in crate::cluster) fn check_assigned(
        &mut self,
        group: &str,
        id: PartitionId,
    ) -> CheckResult {
        let map = self.consensus.image.slot_map(id.topic).into_iter();
        for (source, offset) in Vec::from_iter(map.flat_map(|map| map.sources(id.partition.0))) {
            let source = sibling(id, source);
            let committed = self.groups.highest_commit(group, source);
            let committed = committed.max(self.highest_transactional_commit(group, source));
            let finished = committed.max(self.shares.log_start(source));
            let is_drained = |offset: Offset| {
                (finished..self.records_end(source, offset.get()))
                    .all(|unfinished| self.may_be_compacted_away(source, unfinished))
            };
            ensure(offset.is_some_and(is_drained), DRAINING, || {
                format!("{group} has {id}, and committed {committed} of {offset:?} in {source}")
            })?;
            self.trace.cover("assignment of an added partition");
            self.check_assigned(group, source)?;
        }
        Ok(())
    }

    /// Whether a replica may lack this record because the topic was compacted before it grew.
    fn may_be_compacted_away(&self, id: PartitionId, offset: u64) -> bool {
        self.ledger.is_compacted(id)
            && (self.records_end(id, offset + 1) <= offset || self.is_removable(id, offset))
    }

    /// The end of the last record below `offset` that is neither a marker nor aborted.
    fn records_end(&self, id: PartitionId, offset: u64) -> u64 {
        let history = self.ledger.history(id).into_iter();
        let mut end = offset;
        for (&base, &index) in history.flat_map(|history| history.by_offset.range(..offset).rev()) {
            let sent = self.ledger.sent(index);
            let is_hidden = sent.is_marker || self.transactions.is_aborted(index);
            if base + (sent.batch.timestamps.len() as u64) < end {
                break;
            }
            while end > base && (is_hidden || sent.is_omitted(end - 1 - base)) {
                end -= 1;
            }
            if end > base {
                break;
            }
        }
        end
    }

    /// Checks that new groups get the added partitions. Producers must have stopped.
    pub(in crate::cluster) fn check_new_groups(&mut self) -> CheckResult {
        let has_cutover = self.slot_map().is_some_and(|map| map.epoch() > 0);
        if !has_cutover || !self.plan.features.has(Feature::ConsumerGroups) {
            return Ok(());
        }
        let lost_response_one_in = std::mem::take(&mut self.plan.lost_response_one_in);
        // This member sends no heartbeats while its coordinator restarts.
        self.configure_group("latecomer", "consumer.session.timeout.ms", "45000".into());
        if self
            .run_newcomer("thorough", Self::commit_last_record)?
            .is_some()
        {
            self.trace.cover("group that commits its last record");
        }
        // A transaction that times out still appends its markers.
        let sources = self.source_partitions().into_iter();
        let ends = BTreeMap::from_iter(sources.map(|id| (id, self.invariants.committed_end(id))));
        if let Some(mut member) = self.run_newcomer("latecomer", Self::start_at_end)? {
            self.trace.cover("group that starts at the end");
            for (&id, &position) in &member.positions {
                let end = self.invariants.committed_end(id);
                let earlier_end = ends.get(&id).copied().unwrap_or(0);
                ensure((earlier_end..=end).contains(&position), NO_HISTORY, || {
                    format!("the group starts {id} at {position}, which ends at {end}")
                })?;
            }
            if let Err(Interruption::Violation(violation)) = self.check_starts_survive(&mut member)
            {
                return Err(violation);
            }
        }
        self.plan.lost_response_one_in = lost_response_one_in;
        Ok(())
    }

    /// Checks that a new coordinator knows where a member that has committed nothing has started.
    fn check_starts_survive(&mut self, member: &mut Newcomer) -> Result<(), Interruption> {
        // Every quorum needs the other brokers once one has been removed.
        let mut brokers = self.broker_ids().into_iter();
        if !brokers.all(|id| self.broker(id).is_up()) {
            return Ok(());
        }
        // The starts of partitions that were never withheld may not be known yet.
        let epochs = self.leader_epochs();
        for _ in 0..25 {
            self.advance_newcomer(member, &[], Self::start_at_end)?;
            self.run_for_ms(200)?;
        }
        if self.leader_epochs() != epochs {
            return Ok(());
        }
        let image = &self.consensus.image;
        let coordinator = image.group_coordinator(member.name);
        let coordinator = coordinator.and_then(|id| image.partition(id));
        let broker = coordinator.ok_or(Interruption::FailedRequest)?.leader;
        self.must_be_available = false;
        self.kill(broker);
        let deadline_us = self.now_us + FAILOVER_TIMEOUT_US;
        while self.now_us < deadline_us {
            match self.compare_starts(member) {
                Ok(()) => break,
                Err(Interruption::FailedRequest) => self.run_for_ms(100)?,
                Err(violation) => return Err(violation),
            }
        }
        Ok(self.await_convergence()?)
    }

    /// Checks that the coordinator returns the positions at which the member has started.
    fn compare_starts(&mut self, member: &mut Newcomer) -> Result<(), Interruption> {
        let mut stored = BTreeMap::new();
        for &id in member.positions.keys() {
            stored.extend(self.newcomer_offset(member, id)?.map(|offset| (id, offset)));
        }
        // The heartbeat fails if the session has expired, which also ends the starts.
        self.advance_newcomer(member, &[], Self::start_at_end)?;
        let started = &member.positions;
        ensure(stored == *started, NO_HISTORY, || {
            format!("the group started at {started:?}, and now starts at {stored:?}")
        })?;
        self.trace.cover("start at the end after a failover");
        Ok(())
    }

    /// Runs a member until it has all partitions. Returns `None` if a request has failed
    /// or a leader has changed, after which a group may have to commit again.
    fn run_newcomer(
        &mut self,
        name: &'static str,
        start: Start,
    ) -> Result<Option<Newcomer>, Violation> {
        let mut member = Newcomer {
            name,
            epoch: MemberHeartbeat::JOIN,
            owned: BTreeSet::new(),
            positions: BTreeMap::new(),
        };
        let epochs = self.leader_epochs();
        let sources = self.source_partitions();
        let deadline_us = self.now_us + RELEASE_TIMEOUT_US;
        while member.positions.len() < sources.len() && self.now_us < deadline_us {
            match self.advance_newcomer(&mut member, &sources, start) {
                Ok(()) => self.run_for_ms(200)?,
                Err(Interruption::FailedRequest) => return Ok(None),
                Err(Interruption::Violation(violation)) => return Err(violation),
            }
        }
        if self.leader_epochs() != epochs {
            return Ok(None);
        }
        ensure(member.positions.len() == sources.len(), RELEASE, || {
            format!(
                "{name} has only {:?} of {:?}",
                member.positions,
                self.slot_map()
            )
        })?;
        Ok(Some(member))
    }

    /// The epochs that the controller and the running cores know. For a coordinator with older metadata, a leader changes later.
    fn leader_epochs(&self) -> BTreeSet<(PartitionId, LeaderEpoch)> {
        let brokers = self.brokers.iter();
        let cores = brokers.flat_map(|broker| broker.running_cores());
        let of_cores = cores.flat_map(|core| core.state.image().partitions());
        let of_controller = self.consensus.image.partitions();
        of_controller
            .chain(of_cores)
            .map(|(id, partition)| (id, partition.leader_epoch))
            .collect()
    }

    fn advance_newcomer(
        &mut self,
        member: &mut Newcomer,
        sources: &[PartitionId],
        start: Start,
    ) -> Result<(), Interruption> {
        let heartbeat = GroupAction::MemberHeartbeat(Box::new(MemberHeartbeat {
            group_type: GroupType::Consumer,
            member_id: member.name.into(),
            member_epoch: member.epoch,
            rebalance_timeout_ms: Some(10_000),
            pattern: Some(".*".into()),
            owned: Some(member.owned.clone()),
            principal: Some(self.principal()),
            ..MemberHeartbeat::default()
        }));
        let GroupResponse::MemberHeartbeat(status) = self.ask_coordinator(member, heartbeat)?
        else {
            return Err(Interruption::FailedRequest);
        };
        member.epoch = status.member_epoch;
        if let Some(assignment) = &status.assignment {
            member.owned = partitions_of(assignment).collect();
        }
        for id in sources {
            if member.owned.contains(id) && !member.positions.contains_key(id) {
                let position = start(self, member, *id)?;
                member.positions.insert(*id, position);
            }
        }
        Ok(())
    }

    fn ask_coordinator(
        &mut self,
        member: &Newcomer,
        action: GroupAction,
    ) -> Result<GroupResponse, Interruption> {
        let coordinator = self.consensus.image.group_coordinator(member.name);
        let coordinator = coordinator.ok_or(Interruption::FailedRequest)?;
        let request = Request::Group(GroupRequest {
            tenant: Some(self.plan.tenant_id()),
            coordinator,
            group: member.name.into(),
            action,
        });
        match self.ask(coordinator, request)? {
            Some(Response::Group(response)) => Ok(response),
            _ => Err(Interruption::FailedRequest),
        }
    }

    /// Commits the offset after the last record below the partition's cutover offsets, and not the consumer's position.
    fn commit_last_record(
        &mut self,
        member: &Newcomer,
        id: PartitionId,
    ) -> Result<u64, Interruption> {
        let cutovers = self
            .slot_map()
            .into_iter()
            .flat_map(|map| map.retained_cutovers());
        let own = cutovers.filter(|cutover| cutover.source == id.partition.0);
        let cutover = own.filter_map(|cutover| cutover.offset).max();
        let end = self.records_end(id, cutover.unwrap_or_default().get());
        if end == 0 {
            return Ok(0);
        }
        let commit = GroupAction::Commit(Commit {
            fence: Some(MemberFence {
                generation: Generation(member.epoch.cast_unsigned()),
                member_id: member.name.into(),
                instance_id: None,
            }),
            offsets: vec![OffsetToCommit {
                partition: id,
                offset: Offset(end).into(),
                leader_epoch: None,
                metadata: String::new(),
            }],
            is_reset: false,
        });
        match self.ask_coordinator(member, commit)? {
            GroupResponse::Commit(parts) if parts.iter().all(|(_, result)| result.is_ok()) => {
                Ok(end)
            }
            _ => Err(Interruption::FailedRequest),
        }
    }

    fn newcomer_offset(
        &mut self,
        member: &Newcomer,
        id: PartitionId,
    ) -> Result<Option<u64>, Interruption> {
        let fetch_offsets = GroupAction::FetchOffsets(OffsetFetch {
            fence: None,
            partitions: Some(vec![id]),
            requires_stable: false,
        });
        let GroupResponse::FetchOffsets(offsets) = self.ask_coordinator(member, fetch_offsets)?
        else {
            return Err(Interruption::FailedRequest);
        };
        let stored = offsets.first();
        Ok(stored.and_then(|stored| u64::try_from(stored.offset.0).ok()))
    }

    /// Starts to read as a consumer with `auto.offset.reset=latest` does, and commits nothing.
    fn start_at_end(&mut self, member: &Newcomer, id: PartitionId) -> Result<u64, Interruption> {
        if let Some(offset) = self.newcomer_offset(member, id)? {
            return Ok(offset);
        }
        let reader = Some(ReaderId::of_member(member.name));
        let find = Request::FindOffset(FindOffset {
            partition: id,
            query: OffsetQuery::Latest,
            leader_epoch: None,
            isolation: Isolation::ReadUncommitted,
            reader,
        });
        let Some(Response::OffsetFound(found)) = self.ask(id, find)? else {
            return Err(Interruption::FailedRequest);
        };
        let offset = found.offset.ok_or(Interruption::FailedRequest)?;
        let fetch = Request::Fetch(Fetch {
            partitions: vec![FetchPartition {
                partition: id,
                offset,
                bytes_max: 1,
                leader_epoch: None,
                last_fetched_epoch: None,
                skips_deleted: false,
            }],
            bytes_min: 0,
            bytes_max: 1,
            wait_until: Monotonic::default(),
            client_zone: None,
            isolation: Isolation::ReadUncommitted,
            reader,
            session: None,
            watcher: None,
        });
        self.ask(id, fetch)?.ok_or(Interruption::FailedRequest)?;
        Ok(offset.get())
    }
}
