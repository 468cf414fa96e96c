//! How far a consumer group has finished its partitions, beyond what it has committed.
//!
//! Committed offsets alone can keep an added partition withheld forever (`draining`). The coordinator therefore sends
//! *probes* to partition leaders, to learn:
//! - *gaps*: offsets after the committed one that hold only markers, aborted records or deleted records;
//! - *starts*: the log end at which a member without a committed offset began to read. The added partitions then start
//!   at the end that they had when the member asked for its offsets. An offset below the log start counts as none.
//!
//! Invariants:
//! 1. Losing this state never releases a partition early. A new coordinator probes again, and reads the starts from the
//!    log (`start_record`). The group's next commit turns them into committed offsets, which outlast its members.
//! 2. A start is accepted only from a member's client, and only if no such client has looked up another position.
//! 3. A group has at most [`PROBES_IN_FLIGHT_MAX`] probes in progress.
//! 4. Queued probes count toward the memory of the groups, and so do their results. Those that do not fit are left to a
//!    later round.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use minicbor::{Decode, Encode};

use super::id::GroupId;
use super::offsets::topic_range;
use super::pending::Context;
use super::rebalance::Phase;
use super::record::StoredOffset;
use super::start_record::StartRecord;
use super::state::Group;
use super::subscriptions::{SubscribedTopic, Usage};
use crate::group::request::OffsetToCommit;
use crate::ids::{LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};
use crate::metadata::{Image, Isolation, OffsetQuery, Topic};
use crate::mutations::{Rule, holds};
use crate::partition::gaps::{NextRecord, search_read};
use crate::partition::operation::{Fetch, FetchPartition, FindOffset, FoundOffset};
use crate::partition::readers::{ReaderId, RecentStarts};
use crate::rejection::Rejection;
use crate::time::Monotonic;

const PROBES_IN_FLIGHT_MAX: usize = 16;

/// The size of a read that looks for the next record, in bytes.
const SCAN_BYTES: usize = 64 << 10;

/// The interval between scans from an unchanged position, in milliseconds.
const SCAN_INTERVAL_MS: u64 = 3_000;

/// The time that a member gets to look up its position, in milliseconds. The coordinator does not ask before the
/// first, because another client with the same id may be faster.
const START_WAIT_MS: Range<u64> = 1_000..10_000;

/// Covers the time that a probe takes to reach the leader, in milliseconds.
const PROBE_DELAY_MS: u64 = 500;

/// Maximum number of starts that are added to one commit.
const STARTS_PER_COMMIT_MAX: usize = 256;

/// The estimated memory for what is known about one partition, in bytes.
const ENTRY_BYTES: usize = 128;

/// What a coordinator knows of a consumer group's topics, besides its offsets.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct GroupProgress {
    /// The withheld partitions, in order.
    #[n(0)]
    pub withheld: Vec<WithheldPartition>,
    /// The log ends at which the members have started to read, for lack of a retained committed offset.
    #[n(1)]
    pub starts: BTreeMap<PartitionId, Offset>,
    /// The topics that the group reads or has read, in order.
    #[cbor(n(2), skip_if = "Vec::is_empty")]
    pub subscriptions: Vec<SubscribedTopic>,
}

/// An added partition, and the first of its sources that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WithheldPartition {
    /// The added partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The source, which may be withheld itself.
    #[n(1)]
    pub source: PartitionIndex,
    /// The offset that the group must reach in the source, or `None` until its leader has recorded it.
    #[n(2)]
    pub cutover_offset: Option<Offset>,
    /// The offset up to which the group has finished the source.
    #[n(3)]
    pub position: Offset,
}

/// A request to a partition's leader on behalf of a group.
#[derive(Clone, Debug)]
pub struct Probe {
    pub(super) group: GroupId,
    partition: PartitionId,
    question: Question,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Question {
    /// Where the log ends.
    End,
    /// What time it is on the leader's clock.
    Clock,
    /// Where its clients have started.
    Start,
    /// Where the next record is, up to the cutover offset.
    NextRecord { from: Offset, cutover: Offset },
    /// Where the log ends, including open transactions, before the group's offsets expire (`retention`).
    AnyUnread,
    /// Whether there is a record between that group's position and that end.
    NextUnread { from: Offset },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    /// A member may be choosing its position, under this leader.
    Unknown {
        since: Monotonic,
        leader_epoch: Option<LeaderEpoch>,
        first_response: Option<ClockReading>,
        /// The offset that the member was given. It chooses another only if that is no longer retained.
        committed: Option<Offset>,
    },
    AtEnd(Offset),
    /// Only a commit will tell.
    Elsewhere,
}

/// The clocks of the coordinator and a partition's leader at a response. They may run at different rates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClockReading {
    coordinator: Monotonic,
    leader: Monotonic,
}

/// A partition that was added before the group first read its topic.
#[derive(Debug)]
struct Added {
    since: Monotonic,
    end: Option<Offset>,
    /// Whether it is withheld until its start is known, which a quick commit could otherwise precede.
    is_withheld: bool,
}

#[derive(Debug)]
struct Gap {
    offsets: Range<Offset>,
    log_start_offset: Offset,
    scanned_at: Monotonic,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    starts: BTreeMap<PartitionId, Start>,
    pub record: StartRecord,
    /// The topics in which a start is at the end.
    topics_at_end: BTreeSet<TopicId>,
    added: BTreeMap<PartitionId, Added>,
    gaps: BTreeMap<PartitionId, Gap>,
    queued: VecDeque<(PartitionId, Question)>,
    in_flight: usize,
    /// The part of the size of the group that covers this state.
    pub accounted_bytes: usize,
}

/// The positions of a group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Positions<'a> {
    pub offsets: &'a BTreeMap<PartitionId, StoredOffset>,
    pub progress: &'a Progress,
}

/// The request of a [`Probe`] to the leader of its partition.
#[derive(Debug)]
pub enum ProbeRequest {
    /// Looks up the end of the log.
    FindOffset(FindOffset),
    /// Asks where clients have recently started to read.
    DescribeReaders,
    /// Searches for the next record.
    FindRecords(Fetch),
}

/// The response to a [`ProbeRequest`].
#[derive(Debug)]
pub enum ProbeResponse {
    /// Response to [`ProbeRequest::FindOffset`].
    OffsetFound(FoundOffset),
    /// Response to [`ProbeRequest::DescribeReaders`].
    Readers(RecentStarts),
    /// Response to [`ProbeRequest::FindRecords`].
    RecordsFound(Vec<NextRecord>),
}

impl Probe {
    /// The partition whose leader must receive the request.
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// The request, whose result goes to [`super::Coordinator::complete_probe`].
    pub fn request(&self, now: Monotonic) -> ProbeRequest {
        let partition = self.partition;
        let isolation = match self.question {
            Question::AnyUnread | Question::NextUnread { .. } => Isolation::ReadUncommitted,
            _ => Isolation::ReadCommitted,
        };
        match self.question {
            Question::End | Question::AnyUnread => ProbeRequest::FindOffset(FindOffset {
                partition,
                query: OffsetQuery::Latest,
                leader_epoch: None,
                isolation,
                reader: None,
            }),
            Question::Clock | Question::Start => ProbeRequest::DescribeReaders,
            Question::NextRecord { from, .. } | Question::NextUnread { from } => {
                let requested = FetchPartition {
                    partition,
                    offset: from,
                    bytes_max: SCAN_BYTES,
                    leader_epoch: None,
                    last_fetched_epoch: None,
                    skips_deleted: false,
                };
                ProbeRequest::FindRecords(search_read(vec![requested], isolation, now))
            }
        }
    }
}

impl Positions<'_> {
    /// The partitions of `topic` that the group must not read yet.
    pub fn undrained(self, topic: &Topic) -> BTreeSet<u32> {
        let map = match &topic.slot_map {
            Some(map) if holds(Rule::SourcesCommitted) => map,
            _ => return BTreeSet::new(),
        };
        let mut undrained = map.undrained(|index| self.finished(partition_of(topic.id, index)));
        let added = self.progress.added.range(topic_range(topic.id));
        let withheld = added.filter(|(_, added)| added.is_withheld);
        undrained.extend(withheld.map(|(id, _)| id.partition.get()));
        undrained
    }

    fn committed(self, id: PartitionId) -> Option<Offset> {
        self.offsets.get(&id)?.offset.position()
    }

    /// The offset up to which the group has nothing left to process.
    fn finished(self, id: PartitionId) -> Offset {
        let gap = self.progress.gaps.get(&id);
        let start = self.progress.start_of(id);
        let position = match (self.committed(id), start) {
            (Some(committed), Some(start))
                if gap.is_some_and(|gap| committed < gap.log_start_offset) =>
            {
                committed.max(start)
            }
            (committed, start) => committed.or(start).unwrap_or(Offset::ZERO),
        };
        let gap = gap.filter(|gap| gap.offsets.contains(&position));
        gap.map_or(position, |gap| gap.offsets.end)
    }

    /// Each withheld partition of `topic` with each of its sources.
    fn waits(self, topic: &Topic) -> Vec<Wait> {
        let undrained = self.undrained(topic);
        let mut waits = Vec::new();
        for &index in &undrained {
            let sources = topic.slot_map.iter().flat_map(|map| map.sources(index));
            waits.extend(sources.map(|(source, cutover_offset)| Wait {
                withheld: WithheldPartition {
                    partition: partition_of(topic.id, index),
                    source: PartitionIndex(source),
                    cutover_offset,
                    position: self.finished(partition_of(topic.id, source)),
                },
                is_source_withheld: undrained.contains(&source),
            }));
        }
        waits
    }
}

struct Wait {
    withheld: WithheldPartition,
    is_source_withheld: bool,
}

impl Wait {
    fn is_over(&self) -> bool {
        let cutover_offset = self.withheld.cutover_offset;
        !self.is_source_withheld
            && cutover_offset.is_some_and(|offset| offset <= self.withheld.position)
    }
}

impl Progress {
    /// The log end at which the group started to read a partition.
    pub fn start_of(&self, id: PartitionId) -> Option<Offset> {
        match self.starts.get(&id) {
            Some(Start::AtEnd(offset)) => Some(*offset),
            _ => None,
        }
    }

    /// The results of [`Self::start_of`], ordered by partition.
    pub fn starts_at_end(&self) -> impl Iterator<Item = (PartitionId, Offset)> {
        self.starts.iter().filter_map(|(id, start)| match start {
            Start::AtEnd(offset) => Some((*id, *offset)),
            Start::Unknown { .. } | Start::Elsewhere => None,
        })
    }

    /// Replaces the starts with those of a replayed record.
    pub fn restore_starts(&mut self, starts: &[(PartitionId, Offset)], value: Option<Bytes>) {
        let at_end = starts.iter().map(|(id, end)| (*id, Start::AtEnd(*end)));
        self.starts = at_end.collect();
        self.topics_at_end = starts.iter().map(|(id, _)| id.topic).collect();
        self.record.value = value;
    }

    /// Whether a round of probes is in progress.
    pub fn is_probing(&self) -> bool {
        self.in_flight > 0 || !self.queued.is_empty()
    }

    /// Whether the group started to read `topic` at its end.
    pub fn has_start_in(&self, topic: TopicId) -> bool {
        self.topics_at_end.contains(&topic)
    }

    /// Drops the start that a commit replaces, so that later commits need not visit it. Only a cutover still needs it.
    pub fn on_commit(&mut self, id: PartitionId, image: &Image) {
        if self.starts.contains_key(&id)
            && !image.topic(id.topic).is_some_and(Topic::keeps_key_order)
        {
            self.record.is_outdated |= matches!(self.starts.remove(&id), Some(Start::AtEnd(_)));
        }
    }

    /// Queues a probe.
    pub fn ask(&mut self, id: PartitionId, question: Question) {
        self.queued.push_back((id, question));
    }

    /// Ends the waits that are too old, and passes the starts of sources on to their added partitions.
    fn resolve(&mut self, image: &Image, now: Monotonic) {
        let is_overdue = |since| now.ms_since(since) >= START_WAIT_MS.end;
        for start in self.starts.values_mut() {
            if matches!(*start, Start::Unknown { since, .. } if is_overdue(since)) {
                *start = Start::Elsewhere;
            }
        }
        // Sources have lower indexes, so they are resolved first.
        self.added.retain(|id, added| {
            let map = image.slot_map(id.topic).into_iter();
            let sources = map.flat_map(|map| map.sources(id.partition.get()));
            let start_of = |(source, _)| self.starts.get(&partition_of(id.topic, source)).copied();
            let starts = Vec::from_iter(sources.map(start_of));
            let is_at_end = |start: &Option<Start>| matches!(start, Some(Start::AtEnd(_)));
            let start = match added.end {
                Some(end) if starts.iter().all(is_at_end) => Start::AtEnd(end),
                _ if starts.contains(&Some(Start::Elsewhere)) || is_overdue(added.since) => {
                    Start::Elsewhere
                }
                _ => return true,
            };
            self.starts.entry(*id).or_insert(start);
            self.record.is_outdated = true;
            false
        });
    }

    fn on_scanned(&mut self, scanned: Range<Offset>, next: NextRecord, now: Monotonic) {
        let id = next.partition;
        let end = next.offset;
        let earlier = self.gaps.get(&id);
        let earlier = earlier.filter(|gap| gap.offsets.end == scanned.start);
        let gap = Gap {
            offsets: earlier.map_or(scanned.start, |gap| gap.offsets.start)..end,
            log_start_offset: next.log_start_offset,
            scanned_at: now,
        };
        self.gaps.insert(id, gap);
        if !next.is_final && scanned.start < end && end < scanned.end {
            let question = Question::NextRecord {
                from: end,
                cutover: scanned.end,
            };
            self.queued.push_back((id, question));
        }
    }
}

impl Group {
    pub(super) fn positions(&self) -> Positions<'_> {
        Positions {
            offsets: &self.offsets,
            progress: &self.progress,
        }
    }

    /// Forgets the starts once the group has no members, because the next ones choose their own.
    pub(super) fn forget_starts_if_empty(&mut self) {
        if self.phase == Phase::Empty {
            self.progress.record.is_outdated |= !self.progress.starts.is_empty();
            self.progress.starts.clear();
            self.progress.topics_at_end.clear();
            self.progress.added.clear();
        }
    }

    /// Notes that a member may now choose its position in the `requested` partitions that have no offset, and queues
    /// the probes that must not wait for the next round.
    pub(super) fn expect_starts(
        &mut self,
        requested: &[PartitionId],
        image: &Image,
        ctx: &Context<'_>,
    ) {
        if self.phase == Phase::Empty || !holds(Rule::StartAtEndNoticed) {
            return;
        }
        let since = ctx.now.monotonic;
        let mut free_bytes = self.remaining_offset_capacity(ctx).memory_bytes;
        let mut unfinished = None;
        for &id in requested {
            let Some(topic) = image.topic(id.topic) else {
                continue;
            };
            let committed = self.positions().committed(id);
            // Lag monitors ask every group about every topic.
            if committed.is_none() && self.subscriptions.usage(id.topic) != Some(Usage::Read) {
                continue;
            }
            // A stored start also keeps a client that commits only what it has read from skipping messages after a restart.
            if !(topic.keeps_key_order() || self.is_waited_for(id.topic, image))
                || self.progress.starts.contains_key(&id)
                || self.initial_offset(id, image).is_some()
            {
                continue;
            }
            if committed.is_some() {
                if topic.slot_map.is_none() {
                    continue;
                }
                let unfinished = unfinished.get_or_insert_with(|| self.unfinished_sources(image));
                if !unfinished.contains_key(&id) {
                    continue;
                }
            }
            let is_first = !self.has_topic(id.topic)
                && self
                    .progress
                    .starts
                    .range(topic_range(id.topic))
                    .next()
                    .is_none();
            let entries = if is_first { topic.partitions.len() } else { 1 };
            let Some(rest) = free_bytes.checked_sub(entries * ENTRY_BYTES) else {
                break;
            };
            free_bytes = rest;
            if is_first {
                self.expect_added_starts(topic, since);
            }
            let start = Start::Unknown {
                since,
                leader_epoch: leader_epoch(id, image),
                first_response: None,
                committed,
            };
            self.progress.starts.insert(id, start);
            self.progress.queued.push_back((id, Question::Clock));
        }
    }

    fn expect_added_starts(&mut self, topic: &Topic, since: Monotonic) {
        let Some(map) = &topic.slot_map else { return };
        let undrained = self.positions().undrained(topic);
        for index in (0..topic.partition_count()).filter(|index| map.epoch_of(*index) > 0) {
            let id = partition_of(topic.id, index);
            if self.is_added_later(id) {
                continue;
            }
            let added = Added {
                since,
                end: None,
                is_withheld: undrained.contains(&index),
            };
            self.progress.added.insert(id, added);
            self.progress.queued.push_back((id, Question::End));
        }
    }

    /// The starts that a commit of `committed` must also store (invariant 1).
    pub(super) fn unstored_starts(&self, committed: &[OffsetToCommit]) -> Vec<OffsetToCommit> {
        // An append in progress may have later offsets.
        let is_appending = self.appends_in_flight > self.progress.record.appends_in_flight;
        if self.progress.starts.is_empty() || self.deleting || is_appending {
            return Vec::new();
        }
        let committed = BTreeSet::from_iter(committed.iter().map(|entry| entry.partition));
        let unstored = self.progress.starts.keys().filter(|id| {
            !self.offsets.contains_key(id)
                && !committed.contains(id)
                && (self.subscriptions.usage(id.topic) == Some(Usage::Read)
                    || committed.range(topic_range(id.topic)).next().is_some())
                && !self.pending_offsets.is_unstable(Some(&[**id]))
        });
        let entries = unstored.filter_map(|id| {
            Some(OffsetToCommit {
                partition: *id,
                offset: self.progress.start_of(*id)?.into(),
                leader_epoch: None,
                metadata: String::new(),
            })
        });
        entries.take(STARTS_PER_COMMIT_MAX).collect()
    }

    /// Starts a round of probes, unless one is in progress. Returns whether the group needs further rounds.
    pub(super) fn plan_probes(&mut self, image: &Image, now: Monotonic) -> bool {
        self.forget_starts_if_empty();
        self.progress.resolve(image, now);
        if self.progress.is_probing() {
            return true;
        }
        let mut questions = VecDeque::new();
        let added = self.progress.added.iter();
        let unmeasured = added.filter(|(_, added)| added.end.is_none());
        questions.extend(unmeasured.map(|(id, _)| (*id, Question::End)));
        let mut is_waiting = !self.progress.added.is_empty() || !self.progress.record.is_settled();
        for (id, start) in &self.progress.starts {
            if let Start::Unknown { since, .. } = start {
                is_waiting = true;
                let is_due = now.ms_since(*since) >= START_WAIT_MS.start;
                questions.extend(is_due.then_some((*id, Question::Start)));
            }
        }
        for (id, unfinished) in self.unfinished_sources(image) {
            is_waiting |= self.phase != Phase::Empty;
            let is_recent = self.progress.gaps.get(&id).is_some_and(|gap| {
                gap.offsets.end == unfinished.start
                    && now.ms_since(gap.scanned_at) < SCAN_INTERVAL_MS
            });
            let question = Question::NextRecord {
                from: unfinished.start,
                cutover: unfinished.end,
            };
            if !is_recent && holds(Rule::GapFinished) {
                questions.push_back((id, question));
            }
        }
        self.progress
            .gaps
            .retain(|id, _| image.topic(id.topic).is_some());
        self.progress.queued = questions;
        is_waiting
    }

    /// The probes to send now (invariants 3 and 4). Also updates the size of the group.
    pub(super) fn next_probes(&mut self, ctx: &Context<'_>) -> Vec<Probe> {
        let free_bytes = self.remaining_offset_capacity(ctx).memory_bytes;
        let progress = &mut self.progress;
        let entries_max = free_bytes.saturating_add(progress.accounted_bytes) / ENTRY_BYTES;
        let known = progress.starts.len() + progress.added.len() + progress.gaps.len();
        let queued_max = entries_max.saturating_sub(known + progress.in_flight);
        progress.queued.truncate(queued_max);
        progress.queued.shrink_to(2 * progress.queued.len());
        let entries = known + progress.in_flight + progress.queued.len();
        self.bytes = self.bytes - progress.accounted_bytes + entries * ENTRY_BYTES;
        progress.accounted_bytes = entries * ENTRY_BYTES;
        let count = (PROBES_IN_FLIGHT_MAX - progress.in_flight).min(progress.queued.len());
        progress.in_flight += count;
        let probe = |(partition, question)| Probe {
            group: self.id.clone(),
            partition,
            question,
        };
        progress.queued.drain(..count).map(probe).collect()
    }

    /// Processes the result of a probe. One that has failed is repeated in a later round.
    pub(super) fn on_probe(
        &mut self,
        probe: &Probe,
        result: Result<ProbeResponse, Rejection>,
        image: &Image,
        ctx: &mut Context<'_>,
    ) {
        let id = probe.partition;
        let now = ctx.now.monotonic;
        let progress = &mut self.progress;
        // The group may have been deleted and created again.
        progress.in_flight = progress.in_flight.saturating_sub(1);
        match (probe.question, result) {
            (Question::End, Ok(ProbeResponse::OffsetFound(found))) => {
                if let Some(added) = progress.added.get_mut(&id) {
                    added.end = added.end.or(found.offset);
                }
            }
            (Question::Clock, Ok(ProbeResponse::Readers(recent))) => {
                if let Some(Start::Unknown { first_response, .. }) = progress.starts.get_mut(&id)
                    && first_response.is_none()
                    && holds(Rule::StartTimedByLeader)
                {
                    *first_response = Some(ClockReading {
                        coordinator: now,
                        leader: recent.now,
                    });
                }
            }
            (Question::Start, Ok(ProbeResponse::Readers(recent))) => {
                self.on_reader_starts(id, &recent, image, now);
            }
            (Question::NextRecord { from, cutover }, Ok(ProbeResponse::RecordsFound(found))) => {
                if let Some(next) = found.first() {
                    progress.on_scanned(from..cutover, *next, now);
                }
            }
            (Question::AnyUnread | Question::NextUnread { .. }, result) => {
                self.on_unread_probe(id, result.ok(), image, ctx);
            }
            _ => {}
        }
        if !self.progress.is_probing() {
            self.progress.resolve(image, now);
        }
    }

    /// Enforces invariant 2.
    fn on_reader_starts(
        &mut self,
        id: PartitionId,
        recent: &RecentStarts,
        image: &Image,
        now: Monotonic,
    ) {
        let Some(&Start::Unknown {
            since,
            leader_epoch: epoch,
            first_response,
            committed,
        }) = self.progress.starts.get(&id)
        else {
            return;
        };
        // The leader measures the ages, so its clock also measures most of the wait.
        let waited_ms = first_response.map_or(now.ms_since(since), |first| {
            first.coordinator.ms_since(since) + recent.now.ms_since(first.leader)
        });
        let age_ms_max = waited_ms + PROBE_DELAY_MS;
        let readers = self.readers();
        let own = recent
            .starts
            .iter()
            .filter(|start| start.age_ms <= age_ms_max && readers.contains(&start.reader));
        let has_other_position = own.clone().any(|start| start.end.is_none());
        let lowest_end = own.filter_map(|start| start.end).min();
        // A new leader has not seen all lookups.
        let has_new_leader = leader_epoch(id, image) != epoch;
        let has_valid_commit = committed.is_some_and(|offset| offset >= recent.log_start_offset);
        let start = if has_new_leader || has_valid_commit || has_other_position {
            Start::Elsewhere
        } else if let Some(end) = lowest_end {
            Start::AtEnd(end)
        } else {
            return;
        };
        if matches!(start, Start::AtEnd(_)) {
            self.progress.topics_at_end.insert(id.topic);
            self.progress.record.is_outdated = true;
        }
        self.progress.starts.insert(id, start);
    }

    /// The ids under which partition leaders may know the members.
    fn readers(&self) -> BTreeSet<ReaderId> {
        let mut readers = BTreeSet::new();
        let mut add = |member_id: &str, client_id: &str, client_host: &str| {
            readers.insert(ReaderId::of_member(member_id));
            readers.insert(ReaderId::of_client(client_id, client_host));
        };
        for (id, member) in &self.members {
            add(id, &member.client_id, &member.client_host);
        }
        if let Some(group) = &self.incremental {
            group.for_each_client(add);
        }
        readers
    }

    pub(super) fn describe_progress(&self, image: &Image, ctx: &Context<'_>) -> GroupProgress {
        let mut withheld = Vec::new();
        if !self.is_streams() {
            for topic in self.grown_topics(image) {
                let waits = self.positions().waits(topic);
                for waits in waits.chunk_by(|a, b| a.withheld.partition == b.withheld.partition) {
                    let open = waits.iter().find(|wait| !wait.is_over());
                    withheld.push(open.unwrap_or(&waits[0]).withheld);
                }
            }
        }
        GroupProgress {
            withheld,
            starts: self.progress.starts_at_end().collect(),
            subscriptions: self.describe_subscriptions(ctx),
        }
    }

    /// For each source that the group may read, the offsets that withheld partitions wait for.
    fn unfinished_sources(&self, image: &Image) -> BTreeMap<PartitionId, Range<Offset>> {
        let mut sources = BTreeMap::new();
        for topic in self.grown_topics(image) {
            for wait in self.positions().waits(topic) {
                let WithheldPartition {
                    source, position, ..
                } = wait.withheld;
                if let Some(cutover) = wait.withheld.cutover_offset
                    && position < cutover
                    && !wait.is_source_withheld
                {
                    let id = partition_of(topic.id, source.get());
                    sources.entry(id).or_insert(position..cutover);
                }
            }
        }
        sources
    }

    /// The number of partitions that [`Self::plan_probes`] visits.
    pub(super) fn grown_partitions(&self, image: &Image) -> usize {
        let topics = self.grown_topics(image).into_iter();
        topics.map(|topic| topic.partition_count() as usize).sum()
    }

    /// The topics with a slot map that the group reads or has offsets of.
    fn grown_topics<'a>(&self, image: &'a Image) -> Vec<&'a Topic> {
        if self.is_share() {
            return Vec::new();
        }
        let withheld = self.withheld.iter().map(|withheld| &withheld.partitions);
        let mut ids = BTreeSet::from_iter(withheld.flat_map(BTreeMap::keys).copied());
        ids.extend(self.incremental.iter().flat_map(|group| group.topic_ids()));
        let mut next = self.offsets.keys().next();
        while let Some(id) = next {
            ids.insert(id.topic);
            let later = self.offsets.range(*topic_range(id.topic).end()..);
            next = later
                .map(|(id, _)| id)
                .find(|later| later.topic != id.topic);
        }
        let topics = ids.into_iter().filter_map(|id| image.topic(id));
        topics.filter(|topic| topic.slot_map.is_some()).collect()
    }
}

fn partition_of(topic: TopicId, index: u32) -> PartitionId {
    PartitionId {
        topic,
        partition: PartitionIndex(index),
    }
}

fn leader_epoch(id: PartitionId, image: &Image) -> Option<LeaderEpoch> {
    Some(image.partition(id)?.leader_epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source() -> PartitionId {
        partition_of(TopicId([1; 16]), 0)
    }

    #[test]
    fn gap_grows_until_the_search_finds_a_record() {
        let mut progress = Progress::default();
        for (from, to, is_final) in [(2, 5, false), (5, 7, false), (7, 9, true)] {
            let next = NextRecord {
                partition: source(),
                offset: Offset(to),
                timestamp_ms: None,
                is_final,
                log_start_offset: Offset(5),
            };
            progress.on_scanned(Offset(from)..Offset(11), next, Monotonic(0));
            assert_eq!(progress.queued.drain(..).count(), usize::from(!is_final));
        }
        for (committed, finished) in [(1, 1), (2, 9), (8, 9), (9, 9), (10, 10)] {
            let stored = StoredOffset {
                offset: Offset(committed).into(),
                leader_epoch: None,
                metadata: String::new(),
                commit_time_ms: 1,
                is_copied: false,
            };
            let positions = Positions {
                offsets: &BTreeMap::from([(source(), stored)]),
                progress: &progress,
            };
            assert_eq!(positions.finished(source()), Offset(finished));
        }
    }
}
