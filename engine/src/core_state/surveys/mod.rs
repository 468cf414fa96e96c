//! Asks the groups whether they still need the expired segments of the partitions that this core leads
//! ([`crate::partition::hold`]).
//!
//! One *round* surveys all partitions that are due, so that they share the requests to the group coordinators. It has stages:
//! the positions of all groups, then the next message after the lowest consumer group, and then the [`dead_letters`].
//!
//! An abandoned consumer group *gives way* while a drive of the partition or a quota of its tenant is nearly full. The
//! coordinators are then told of its [`losses`].
//!
//! Invariants:
//! 1. A verdict releases nothing unless every coordinator and every retry log of the partition has responded.
//! 2. One round is in progress, with at most [`CALLS_MAX`] calls in flight.

mod dead_letters;
mod losses;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use self::dead_letters::{Scan, Unchecked};
use self::losses::Losses;
use super::calls::Caller;
use super::context::CoreContext;
use crate::context::Environment;
use crate::ids::{Offset, PartitionId, TenantId, TopicId};
use crate::limits::COPY_BYTES_MAX;
use crate::metadata::{FeatureLevel, Image, Isolation, OffsetQuery};
use crate::partition::gaps::search_read;
use crate::partition::hold::{Obstacle, Verdict};
use crate::partition::{Partitions, Replica};
use crate::request::{
    DeletedRecords, FetchPartition, FindOffset, GroupAction, GroupPosition, GroupRequest,
    GroupResponse, Request, RequestResult, Response,
};
use crate::share::{ShareAction, ShareResponse, ShareStatus};
use crate::tenant::Quota;

const CALLS_MAX: usize = 32;

/// Maximum number of partitions in one request to a coordinator. Each result may have the name of a group.
const REQUEST_PARTITIONS_MAX: usize = 256;

/// The size of a read, in bytes.
const READ_BYTES: usize = 256 << 10;

/// Maximum number of reads of dead letters for one partition in one round. The next round continues there.
const READS_MAX: u32 = 16;

/// A request of a round, with what is needed to use its response.
#[derive(Debug)]
pub(super) enum Question {
    /// Asks a coordinator for the positions in these partitions.
    Coordinator(PartitionId, Vec<PartitionId>),
    /// Asks this retry log for its position in the partition.
    RetryLog {
        log: PartitionId,
        source: PartitionId,
    },
    /// Asks the partition for its first message at or after the lowest consumer group.
    NextMessage(PartitionId, Offset),
    /// Asks the partition for its first record with at least this timestamp, in milliseconds since the Unix epoch.
    FirstRecent(PartitionId, u64),
    /// Tells a coordinator what has been deleted.
    Deleted(PartitionId, Vec<DeletedRecords>),
    /// Reads the partition's dead letters from this offset.
    Read(PartitionId, Offset),
    /// Asks a retry log about its dead letters in the partition.
    DeadLetters(PartitionId, Unchecked),
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Positions,
    Ages,
    /// The number of reads that each partition has had.
    DeadLetters(u32),
    /// The verdicts are out.
    Reports,
}

/// The state of one partition in a round.
#[derive(Debug)]
struct Survey {
    /// The lowest offset that is known to be needed, or the end of the expired segments.
    end: Offset,
    obstacle: Option<Obstacle>,
    /// The consumer group with the lowest position. It may need no record from there.
    lowest_consumer: Option<(Offset, String)>,
    /// The same among the groups without any commit, which hold only the records from `first_recent`.
    lowest_uncommitted: Option<(Offset, String)>,
    first_recent: FirstRecent,
    /// The lowest position of the other abandoned groups.
    lowest_abandoned: Option<Offset>,
    /// Whether abandoned groups give way.
    is_short_of_space: bool,
    scan: Option<Scan>,
}

/// Where the records begin that are younger than [`crate::group::Settings::abandoned_after_ms`].
#[derive(Clone, Copy, Debug)]
enum FirstRecent {
    At(Offset),
    /// In the remote tier, whose segments the leader does not know. It can search them for this timestamp.
    Remote {
        timestamp_ms: u64,
    },
}

impl FirstRecent {
    fn find(leader: &Replica, age_ms: u64, env: &Environment) -> Self {
        let timestamp_ms = env.now.for_expiry().wall.0.saturating_sub(age_ms);
        let (old_end, _) = leader.log().appended_before(timestamp_ms);
        let partition = env.image.partition(leader.partition());
        let manifest = partition.and_then(|partition| partition.remote.as_ref()?.manifest);
        match manifest {
            Some(manifest)
                if old_end == Offset::ZERO && manifest.first_append_ms < timestamp_ms =>
            {
                Self::Remote { timestamp_ms }
            }
            _ => Self::At(old_end),
        }
    }
}

fn keep_lowest(lowest: &mut Option<(Offset, String)>, offset: Offset, group: String) {
    if lowest.as_ref().is_none_or(|(lowest, _)| offset < *lowest) {
        *lowest = Some((offset, group));
    }
}

impl Survey {
    fn keep_from(&mut self, offset: Offset, obstacle: Obstacle) {
        if offset < self.end {
            self.end = offset;
            self.obstacle = Some(obstacle);
        }
    }

    fn on_unreadable(&mut self) {
        self.keep_from(Offset::ZERO, Obstacle::Unreadable);
    }

    fn add_consumer(&mut self, position: GroupPosition) {
        let GroupPosition { offset, group, .. } = position;
        if position.is_abandoned && !position.is_uncommitted {
            self.lowest_abandoned = Some(
                self.lowest_abandoned
                    .map_or(offset, |lowest| lowest.min(offset)),
            );
        }
        match position.is_uncommitted {
            _ if position.is_abandoned && self.is_short_of_space => {}
            true => keep_lowest(&mut self.lowest_uncommitted, offset, group),
            false => keep_lowest(&mut self.lowest_consumer, offset, group),
        }
    }

    fn add_uncommitted(&mut self) {
        if let (Some((offset, group)), FirstRecent::At(first)) =
            (&self.lowest_uncommitted, self.first_recent)
        {
            keep_lowest(&mut self.lowest_consumer, first.max(*offset), group.clone());
        }
    }

    fn has_abandoned(&self) -> bool {
        self.lowest_abandoned.is_some() || self.lowest_uncommitted.is_some()
    }

    fn add_share_group(&mut self, log: PartitionId, status: &ShareStatus, image: &Image) {
        let Some(subscription) = image.subscription(log.topic).filter(|_| !status.is_copied) else {
            return;
        };
        // The group has copies of its retries and its lanes, unless a message is too large for that.
        let source = image.topic(subscription.source);
        let may_be_oversized =
            source.is_some_and(|topic| topic.settings.max_message_bytes as usize > COPY_BYTES_MAX);
        let position = if may_be_oversized && status.retrying > 0 {
            status.start_offset
        } else {
            status.source_cursor
        };
        self.keep_from(position, Obstacle::Unfinished(subscription.group.clone()));
    }

    fn into_verdict(self) -> Verdict {
        let checked = self.scan.as_ref().map(Scan::checked_end);
        Verdict {
            // The round may have ended before the scan.
            end: checked.map_or(self.end, |checked| checked.min(self.end)),
            obstacle: self.obstacle,
            dead_letters_end: checked.unwrap_or_default(),
        }
    }
}

/// The surveys of one core.
#[derive(Debug, Default)]
pub(super) struct Surveys {
    /// See [`crate::group::Settings::abandoned_after_ms`].
    abandoned_after_ms: u64,
    nearly_full_quotas: BTreeSet<(TenantId, Quota)>,
    /// The partitions in which an abandoned group held data at their last survey. They need not wait for the next.
    held_by_abandoned: BTreeSet<PartitionId>,
    losses: Losses,
    due: BTreeSet<PartitionId>,
    round: BTreeMap<PartitionId, Survey>,
    stage: Stage,
    unsent: VecDeque<Question>,
    in_flight: usize,
}

impl Surveys {
    pub fn new(abandoned_after_ms: u64) -> Self {
        Self {
            abandoned_after_ms,
            ..Self::default()
        }
    }

    pub fn set_nearly_full_quotas(&mut self, quotas: BTreeSet<(TenantId, Quota)>, image: &Image) {
        self.nearly_full_quotas = quotas;
        let releasable = self.held_by_abandoned.extract_if(.., |id| {
            image.partition(*id).is_none() || counts_toward(&self.nearly_full_quotas, *id, image)
        });
        self.due.extend(releasable);
    }

    pub fn enqueue(&mut self, id: PartitionId) {
        if !self.round.contains_key(&id) {
            self.due.insert(id);
        }
    }

    /// Voids the verdicts for a topic that has got a new subscription.
    pub fn on_subscribed(&mut self, source: TopicId, partitions: &mut Partitions, image: &Image) {
        self.round.retain(|id, _| id.topic != source);
        for (id, _) in image
            .topic(source)
            .into_iter()
            .flat_map(|topic| topic.iter())
        {
            if let Some(replica) = partitions.get_mut(id) {
                replica.forget_verdict();
            }
        }
    }

    /// Starts a round unless one is in progress. Called once a second.
    pub fn maintain(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        if self.in_flight > 0 || cx.env.is_stopping {
            return;
        }
        let image = &cx.env.image;
        for id in core::mem::take(&mut self.due) {
            // A leader without its leases may not know of the latest subscriptions.
            let leader = partitions.readable_leader(id, None, cx.env).ok();
            let plan = leader.and_then(|leader| {
                let first_recent = FirstRecent::find(leader, self.abandoned_after_ms, cx.env);
                Some((leader.plan_survey()?, first_recent))
            });
            let Some(((plan, first_recent), topic)) = plan.zip(image.topic(id.topic)) else {
                continue;
            };
            let may_hold = |log: &PartitionId| {
                let subscription = image.subscription(log.topic);
                subscription.is_some_and(|found| image.group_may_hold(&topic.tenant, &found.group))
            };
            let logs = image.share_logs_of(id).filter(may_hold);
            self.unsent
                .extend(logs.map(|log| Question::RetryLog { log, source: id }));
            let survey = Survey {
                end: plan.expired_end,
                obstacle: None,
                lowest_consumer: None,
                lowest_uncommitted: None,
                first_recent,
                lowest_abandoned: None,
                is_short_of_space: plan.is_short_of_space
                    || counts_toward(&self.nearly_full_quotas, id, image),
                scan: plan.dead_letters_from.map(Scan::new),
            };
            self.round.insert(id, survey);
        }
        for chunk in Vec::from_iter(self.round.keys().copied()).chunks(REQUEST_PARTITIONS_MAX) {
            self.unsent
                .extend(coordinators(image).map(|id| Question::Coordinator(id, chunk.to_vec())));
        }
        self.stage = Stage::Positions;
        self.advance(partitions, cx);
    }

    pub fn on_response(
        &mut self,
        question: Question,
        result: RequestResult,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        self.in_flight -= 1;
        let image = &cx.env.image;
        let response = result.ok();
        let share = match &response {
            Some(Response::Share(response)) => Some(&**response),
            _ => None,
        };
        match question {
            Question::Coordinator(_, asked) => self.on_positions(&asked, response),
            Question::RetryLog { log, source } => match (self.round.get_mut(&source), share) {
                (Some(survey), Some(ShareResponse::DescribeShare(status))) => {
                    survey.add_share_group(log, status, image)
                }
                (Some(survey), _) => survey.on_unreadable(),
                (None, _) => {}
            },
            Question::NextMessage(id, position) => {
                // After an error, the group needs all offsets from its position.
                let next = match response {
                    Some(Response::RecordsFound(found)) => found.first().map(|next| next.offset),
                    _ => None,
                };
                if let Some(survey) = self.round.get_mut(&id)
                    && let Some((_, group)) = survey.lowest_consumer.take()
                {
                    survey.keep_from(next.unwrap_or(position), Obstacle::Unfinished(group));
                }
            }
            Question::FirstRecent(id, _) => {
                // Without a recent record, all have expired. After an error, the groups hold them all.
                let first = match response {
                    Some(Response::OffsetFound(found)) => found.offset.unwrap_or(Offset(u64::MAX)),
                    _ => Offset::ZERO,
                };
                self.round
                    .entry(id)
                    .and_modify(|survey| survey.first_recent = FirstRecent::At(first));
            }
            Question::Deleted(_, deleted) if response.is_none() => {
                self.losses.on_undelivered(&deleted, cx.env)
            }
            Question::Deleted(..) => {}
            Question::Read(id, _) => {
                if let Some(survey) = self.round.get_mut(&id) {
                    let unchecked = dead_letters::on_read(survey, id, response, image);
                    self.unsent
                        .extend(unchecked.map(|unchecked| Question::DeadLetters(id, unchecked)));
                }
            }
            Question::DeadLetters(id, unchecked) => {
                if let Some(survey) = self.round.get_mut(&id) {
                    dead_letters::on_states(survey, unchecked, share);
                }
            }
        }
        self.advance(partitions, cx);
    }

    fn on_positions(&mut self, asked: &[PartitionId], response: Option<Response>) {
        let Some(Response::Group(GroupResponse::FindPositions(positions))) = response else {
            for id in asked {
                self.round.entry(*id).and_modify(Survey::on_unreadable);
            }
            return;
        };
        for position in positions {
            if let Some(survey) = self.round.get_mut(&position.partition) {
                survey.add_consumer(position);
            }
        }
    }

    /// Sends the next questions. A stage begins once all questions of the previous one are answered.
    fn advance(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        if cx.env.is_stopping {
            self.unsent.clear();
            return self.round.clear();
        }
        while self.in_flight == 0 && self.unsent.is_empty() {
            if matches!(self.stage, Stage::Reports) {
                return;
            }
            if !self.begin_next_stage() {
                self.finish_round(partitions, cx);
            }
        }
        while self.in_flight < CALLS_MAX
            && let Some(mut question) = self.unsent.pop_front()
        {
            self.in_flight += 1;
            let (target, request) = question.take_request(cx.env);
            cx.call(Caller::Survey(question), target, request);
        }
    }

    /// Passes the verdicts on, and reports what has been deleted since groups gave way.
    fn finish_round(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        let env = cx.env;
        for (id, survey) in core::mem::take(&mut self.round) {
            self.held_by_abandoned.remove(&id);
            let Some(replica) = partitions.get_mut(id) else {
                continue;
            };
            if !survey.is_short_of_space && survey.obstacle.is_some() && survey.has_abandoned() {
                self.held_by_abandoned.insert(id);
            }
            let is_loss = survey
                .lowest_abandoned
                .is_some_and(|offset| offset < survey.end);
            if survey.is_short_of_space
                && is_loss
                && env.image.feature_level() >= FeatureLevel::V0_3
            {
                self.losses.watch(replica, env);
            }
            replica.on_surveyed(survey.into_verdict(), cx);
        }
        for chunk in self
            .losses
            .take_deleted(partitions, env)
            .chunks(REQUEST_PARTITIONS_MAX)
        {
            self.unsent
                .extend(coordinators(&env.image).map(|id| Question::Deleted(id, chunk.to_vec())));
        }
        self.stage = Stage::Reports;
    }

    /// Returns whether there is another stage before the verdicts.
    fn begin_next_stage(&mut self) -> bool {
        let surveys = self.round.iter();
        match self.stage {
            Stage::Positions => {
                self.unsent.extend(
                    surveys.filter_map(|(id, survey)| match survey.first_recent {
                        FirstRecent::Remote { timestamp_ms }
                            if survey.lowest_uncommitted.is_some() =>
                        {
                            Some(Question::FirstRecent(*id, timestamp_ms))
                        }
                        _ => None,
                    }),
                );
                self.stage = Stage::Ages;
                true
            }
            Stage::Ages => {
                self.round.values_mut().for_each(Survey::add_uncommitted);
                // A consumer need not commit past a marker, and would then hold the last segment forever.
                self.unsent
                    .extend(self.round.iter().filter_map(|(id, survey)| {
                        let (position, _) = survey.lowest_consumer.as_ref()?;
                        (*position < survey.end).then_some(Question::NextMessage(*id, *position))
                    }));
                self.stage = Stage::DeadLetters(0);
                true
            }
            Stage::DeadLetters(READS_MAX) | Stage::Reports => false,
            Stage::DeadLetters(reads) => {
                self.unsent.extend(surveys.filter_map(|(id, survey)| {
                    let from = survey.scan.as_ref()?.checked_end();
                    (from < survey.end).then_some(Question::Read(*id, from))
                }));
                self.stage = Stage::DeadLetters(reads + 1);
                !self.unsent.is_empty()
            }
        }
    }
}

/// Whether the records of a partition count toward one of these quotas.
fn counts_toward(quotas: &BTreeSet<(TenantId, Quota)>, id: PartitionId, image: &Image) -> bool {
    let tenant = image.share_of_topic(id.topic).tenant;
    let remote = image
        .partition(id)
        .and_then(|partition| partition.remote.as_ref());
    let segments = match remote {
        Some(remote) if remote.has_records() => Quota::TieredBytes,
        _ => Quota::StoredBytes,
    };
    // The leader does not know whether its records refer to large payloads.
    [segments, Quota::PayloadBytes]
        .iter()
        .any(|quota| quotas.contains(&(tenant, *quota)))
}

fn coordinators(image: &Image) -> impl Iterator<Item = PartitionId> {
    let partitions = image
        .offsets_topic()
        .into_iter()
        .flat_map(|topic| topic.iter());
    partitions.map(|(id, _)| id)
}

impl Question {
    /// The request, and the partition to whose leader it goes.
    fn take_request(&mut self, env: &Environment) -> (PartitionId, Request) {
        let read = |partition, offset, isolation| {
            let requested = FetchPartition {
                partition,
                offset,
                bytes_max: READ_BYTES,
                leader_epoch: None,
                last_fetched_epoch: None,
                skips_deleted: false,
            };
            search_read(vec![requested], isolation, env.now.monotonic)
        };
        let to_coordinator = |coordinator, action| {
            let request = GroupRequest {
                coordinator,
                group: String::new(),
                action,
                tenant: None,
            };
            (coordinator, Request::Group(request))
        };
        match self {
            Self::Coordinator(id, partitions) => {
                to_coordinator(*id, GroupAction::FindPositions(partitions.clone()))
            }
            Self::Deleted(id, deleted) => {
                to_coordinator(*id, GroupAction::ReportDeleted(deleted.clone()))
            }
            Self::FirstRecent(id, timestamp_ms) => {
                let find = FindOffset {
                    partition: *id,
                    query: OffsetQuery::AtOrAfterMs(*timestamp_ms),
                    leader_epoch: None,
                    isolation: Isolation::ReadUncommitted,
                    reader: None,
                };
                (*id, Request::FindOffset(find))
            }
            Self::RetryLog { log, .. } => (*log, Request::Share(*log, ShareAction::DescribeShare)),
            Self::NextMessage(id, offset) => (
                *id,
                Request::FindRecords(read(*id, *offset, Isolation::ReadCommitted)),
            ),
            Self::Read(id, offset) => (
                *id,
                Request::Fetch(read(*id, *offset, Isolation::ReadUncommitted)),
            ),
            Self::DeadLetters(_, unchecked) => unchecked.take_request(),
        }
    }
}
