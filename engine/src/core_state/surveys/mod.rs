//! Asks the groups whether they still need the expired segments of the partitions that this core leads
//! ([`crate::partition::hold`]).
//!
//! One *round* surveys all partitions that are due, so that they share the requests to the group coordinators. It has stages:
//! the positions of all groups, then the next message after the lowest consumer group, and then the [`dead_letters`].
//!
//! Invariants:
//! 1. A verdict releases nothing unless every coordinator and every retry log of the partition has responded.
//! 2. One round is in progress, with at most [`CALLS_MAX`] calls in flight.

mod dead_letters;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use self::dead_letters::{Scan, Unchecked};
use super::calls::Caller;
use super::context::CoreContext;
use crate::context::Environment;
use crate::ids::{Offset, PartitionId, TopicId};
use crate::limits::COPY_BYTES_MAX;
use crate::metadata::{Image, Isolation};
use crate::partition::Partitions;
use crate::partition::gaps::search_read;
use crate::partition::hold::{Obstacle, Verdict};
use crate::request::{
    FetchPartition, GroupAction, GroupPosition, GroupRequest, GroupResponse, Request,
    RequestResult, Response,
};
use crate::share::{ShareAction, ShareResponse, ShareStatus};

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
    /// Reads the partition's dead letters from this offset.
    Read(PartitionId, Offset),
    /// Asks a retry log about its dead letters in the partition.
    DeadLetters(PartitionId, Unchecked),
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Positions,
    /// The number of reads that each partition has had.
    DeadLetters(u32),
}

/// The state of one partition in a round.
#[derive(Debug)]
struct Survey {
    /// The lowest offset that is known to be needed, or the end of the expired segments.
    end: Offset,
    obstacle: Option<Obstacle>,
    /// The consumer group with the lowest position. It may need no record from there.
    lowest_consumer: Option<(Offset, String)>,
    is_short_of_space: bool,
    scan: Option<Scan>,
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
        let gives_way = position.is_abandoned && self.is_short_of_space;
        let lowest = self.lowest_consumer.as_ref().map(|(offset, _)| *offset);
        if !gives_way && lowest.is_none_or(|lowest| position.offset < lowest) {
            self.lowest_consumer = Some((position.offset, position.group));
        }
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
    due: BTreeSet<PartitionId>,
    round: BTreeMap<PartitionId, Survey>,
    stage: Stage,
    unsent: VecDeque<Question>,
    in_flight: usize,
}

impl Surveys {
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
        if self.in_flight > 0 || self.due.is_empty() || cx.env.is_stopping {
            return;
        }
        let image = &cx.env.image;
        for id in core::mem::take(&mut self.due) {
            // A leader without its leases may not know of the latest subscriptions.
            let leader = partitions.readable_leader(id, None, cx.env).ok();
            let plan = leader.and_then(|leader| leader.plan_survey());
            let Some((plan, topic)) = plan.zip(image.topic(id.topic)) else {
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
                is_short_of_space: plan.is_short_of_space,
                scan: plan.dead_letters_from.map(Scan::new),
            };
            self.round.insert(id, survey);
        }
        for chunk in Vec::from_iter(self.round.keys().copied()).chunks(REQUEST_PARTITIONS_MAX) {
            let coordinators = image
                .offsets_topic()
                .into_iter()
                .flat_map(|topic| topic.iter());
            self.unsent
                .extend(coordinators.map(|(id, _)| Question::Coordinator(id, chunk.to_vec())));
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
            if !self.begin_next_stage() {
                for (id, survey) in core::mem::take(&mut self.round) {
                    if let Some(replica) = partitions.get_mut(id) {
                        replica.on_surveyed(survey.into_verdict(), cx);
                    }
                }
                return;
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

    /// Returns whether there is another stage.
    fn begin_next_stage(&mut self) -> bool {
        let surveys = self.round.iter();
        match self.stage {
            Stage::Positions => {
                // A consumer need not commit past a marker, and would then hold the last segment forever.
                self.unsent.extend(surveys.filter_map(|(id, survey)| {
                    let (position, _) = survey.lowest_consumer.as_ref()?;
                    (*position < survey.end).then_some(Question::NextMessage(*id, *position))
                }));
                self.stage = Stage::DeadLetters(0);
                true
            }
            Stage::DeadLetters(READS_MAX) => false,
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
        match self {
            Self::Coordinator(coordinator, partitions) => {
                let request = GroupRequest {
                    coordinator: *coordinator,
                    group: String::new(),
                    action: GroupAction::FindPositions(partitions.clone()),
                    tenant: None,
                };
                (*coordinator, Request::Group(request))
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
