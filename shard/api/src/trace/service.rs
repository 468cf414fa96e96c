//! Gathers the evidence from which [`corelog_engine::trace`] decides what has happened to messages.
//!
//! Invariants:
//! 1. A trace changes nothing, and shows only the groups that the principal may describe.
//! 2. Dead letters are read with the principal's own fetches. Only copies in a retry log are read with the broker's authority,
//!    at offsets that an authorized request has returned. Both count toward the egress quota.
//! 3. The groups, the reads and the time of a page are bounded, and its results are reserved. Whatever a limit or a failure
//!    leaves out is reported, in a note or in a verdict.

mod dead_letters;
mod groups;
mod reads;
mod removed;
mod unfinished;

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{
    DeadLetterState, Inspect, InspectedMessage, Inspection, SourcePosition, Stage, secret_hash,
};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_engine::time::Monotonic;
use corelog_engine::trace::{Event, Evidence, Reader, State, Subject, Verdict, decide};
use corelog_net::operations::trace::{GroupVerdicts, Trace, TraceMemory, TraceQuery};
use corelog_runtime::tenants::consume_budget;

use self::dead_letters::FoundDeadLetters;
use self::groups::{RetryLogs, TracedGroup};
use crate::counters::{AdmissionRejection, Counter};
use crate::reservation::{Pool, Reservation};
use crate::service::{Routing, Service};

/// The search for removed and unfinished messages, and then the examination of the groups, start no read after this many milliseconds.
const PHASE_MS: u64 = 5_000;

/// The same phases each read at most this many copies from retry logs.
const COPY_READS_MAX: usize = 512;

/// The memory of a message or a verdict and of its JSON, without its texts.
const ENTRY_BYTES: usize = 2_048;

/// The memory for each byte of text: its copies, and its JSON with every byte escaped.
const TEXT_EXPANSION: usize = 8;

/// Traces of messages.
#[derive(Clone, Copy)]
pub struct Traces<'a> {
    service: &'a Service,
}

impl Service {
    /// Traces of messages.
    pub fn traces(&self) -> Traces<'_> {
        Traces { service: self }
    }
}

impl Traces<'_> {
    /// Starts a page. On the first one, finds the removed messages and where the unfinished ones begin.
    pub async fn begin(
        self,
        query: &TraceQuery,
        memory: TraceMemory,
    ) -> Result<Tracer<'_>, DetailedRejection> {
        let service = self.service;
        service.authorize_topic(TopicAccess::Read, query.source)?;
        if let Some(group) = &query.group {
            service.require_group(GroupAccess::Describe, group)?;
        }
        let mut tracer = Tracer {
            // An unavailable group must not hold up the others.
            service: service.with_routing(Routing::ClusterWithoutRetries),
            query,
            memory,
            groups: Vec::new(),
            removed: Vec::new(),
            unfinished: BTreeMap::new(),
            notes: BTreeSet::new(),
            reservation: Reservation::new(&service.shard.pools, Pool::Descriptions),
            deadline: Monotonic(0),
            copy_reads_left: 0,
        };
        let groups = tracer.subscribed_groups();
        if query.is_first_page {
            tracer.start_phase();
            tracer.find_blockers(&groups).await;
            tracer.removed = tracer.find_removed(&groups).await?;
            tracer.find_unfinished(&groups).await;
        }
        tracer.groups = groups;
        Ok(tracer)
    }
}

/// The work on one page.
pub struct Tracer<'a> {
    service: Service,
    query: &'a TraceQuery,
    memory: TraceMemory,
    /// The groups that have retry logs.
    groups: Vec<TracedGroup>,
    removed: Vec<Subject>,
    /// The oldest unfinished message that this page has come across in each partition.
    unfinished: BTreeMap<PartitionIndex, Offset>,
    notes: BTreeSet<String>,
    reservation: Reservation,
    /// The end of the current phase.
    deadline: Monotonic,
    copy_reads_left: usize,
}

impl Tracer<'_> {
    /// What the trace has found out so far.
    pub fn memory(&self) -> &TraceMemory {
        &self.memory
    }

    /// Traces the stored messages that a search has found. Returns the memory that is reserved for the response.
    pub async fn finish(
        mut self,
        mut subjects: Vec<Subject>,
    ) -> Result<(Trace, Reservation), DetailedRejection> {
        for subject in &subjects {
            self.reserve(subject.text_bytes())?;
        }
        subjects.append(&mut self.removed);
        subjects.sort_by_key(|subject| subject.position);
        subjects.dedup_by_key(|subject| subject.position);

        let mut groups = std::mem::take(&mut self.groups);
        let mut verdicts = Vec::new();
        if !subjects.is_empty() {
            self.mark_unstable(&mut subjects).await;
            self.add_consumer_groups(&mut groups, &subjects).await?;
            self.start_phase();
            let inspections = self.inspect(&groups, &subjects).await;
            for (group, inspections) in groups.iter().zip(inspections) {
                verdicts.push(self.examine(group, &subjects, inspections).await?);
            }
        }
        // Rights may have been revoked during the reads.
        let service = &self.service;
        service.authorize_topic(TopicAccess::Read, self.query.source)?;
        let is_permitted =
            |group: &str| service.permits(Action::Group(GroupAccess::Describe, group));
        verdicts.retain(|traced| is_permitted(&traced.group));
        let indexes = &mut self.memory.dead_letters;
        indexes.retain(|group, _| is_permitted(group));
        let trace = Trace {
            subjects,
            groups: verdicts,
            memory: self.memory,
            notes: self.notes,
        };
        Ok((trace, self.reservation))
    }

    /// A search labels only the records of transactions, but an open one also holds back the others that follow it.
    async fn mark_unstable(&self, subjects: &mut [Subject]) {
        let by_partition = |a: &Subject, b: &Subject| a.position.partition == b.position.partition;
        let partitions = subjects.chunk_by(by_partition);
        let ids = Vec::from_iter(partitions.map(|chunk| self.source(chunk[0].position.partition)));
        let logs = self.service.partitions().describe(&ids).await;
        // The search has already reported an unavailable partition.
        for (chunk, log) in subjects.chunk_by_mut(by_partition).zip(logs) {
            let open_from = log.ok().and_then(|log| log.last_stable_offset);
            for subject in chunk {
                subject.is_unstable |=
                    open_from.is_some_and(|first| first <= subject.position.offset);
            }
        }
    }

    /// Asks all retry logs at once. Returns the result for each group and message.
    async fn inspect(
        &self,
        groups: &[TracedGroup],
        subjects: &[Subject],
    ) -> Vec<Vec<Result<Inspection, Rejection>>> {
        let partitions = || subjects.chunk_by(|a, b| a.position.partition == b.position.partition);
        let subscriptions = groups.iter().filter_map(|group| group.logs.as_ref());
        let mut requests = Vec::new();
        for logs in subscriptions {
            consume_budget().await;
            requests.extend(partitions().map(|subjects| inspection_request(logs, subjects)));
        }
        let responses = self.service.share_groups().call_each(requests).await;
        let mut responses = responses.into_iter();
        let results_of = |group: &TracedGroup| {
            if group.logs.is_none() {
                return vec![Ok(Inspection::default()); subjects.len()];
            }
            let mut results = Vec::new();
            for subjects in partitions() {
                let end = results.len() + subjects.len();
                let response = responses.next().unwrap_or(Err(Rejection::NotLeader));
                let error = response.as_ref().err().copied();
                results.extend(response.into_iter().flatten().map(Ok));
                results.resize(end, Err(error.unwrap_or(Rejection::NotLeader)));
            }
            results
        };
        groups.iter().map(results_of).collect()
    }

    /// A dead letter moves from the retry log to the dead-letter topic, so reading them in that order cannot miss it.
    async fn examine(
        &mut self,
        group: &TracedGroup,
        subjects: &[Subject],
        mut inspections: Vec<Result<Inspection, Rejection>>,
    ) -> Result<GroupVerdicts, Rejection> {
        let mut known = inspections.iter().flatten();
        let dead_letters = if known.any(|inspection| inspection.has_dead_letters) {
            let blockers = inspections.iter().flatten().filter_map(paused_blocker);
            self.dead_letters_of(group, subjects, blockers.collect())
                .await
        } else {
            FoundDeadLetters::none()
        };
        self.inspect_redriven(group, subjects, &dead_letters, &mut inspections)
            .await;
        let mut verdicts = Vec::new();
        let mut last_read = None;
        for (subject, inspection) in subjects.iter().zip(inspections) {
            consume_budget().await;
            let partition = subject.position.partition;
            let verdict = match (self.reader(group, partition), inspection) {
                (Ok(reader), Ok(inspection)) => {
                    let copy = match group.logs.as_ref().zip(inspection.copy) {
                        Some((logs, offset)) => {
                            self.read_copy(logs.of(partition), offset, &mut last_read)
                                .await
                        }
                        None => None,
                    };
                    let coverage = dead_letters.coverage_of(partition, &inspection);
                    let has_dead_letter_of_blocker = paused_blocker(&inspection)
                        .is_some_and(|position| dead_letters.contains(position));
                    let history = inspection.history.clone();
                    let evidence = Evidence {
                        reader,
                        inspection,
                        history: history.or(copy.map(|copy| copy.history)),
                        dead_letters: dead_letters.of(subject).cloned().collect(),
                        has_dead_letter_of_blocker,
                        coverage,
                    };
                    decide(subject, &evidence, self.service.shard.now().wall.0)
                }
                (Err(rejection), _) | (_, Err(rejection)) => unavailable(rejection),
            };
            self.reserve(group.name.len() + error_bytes(&verdict))?;
            let outcome = match verdict.state {
                State::Unknown => "unknown",
                _ => "known",
            };
            self.service
                .shard
                .counters
                .increment(Counter::TraceState(outcome));
            verdicts.push(verdict);
        }
        Ok(GroupVerdicts {
            group: group.name.clone(),
            is_share: group.is_share(),
            verdicts,
        })
    }

    /// Repeats the inspection of redriven messages. One that was redriven after the first would otherwise appear as done.
    async fn inspect_redriven(
        &self,
        group: &TracedGroup,
        subjects: &[Subject],
        dead_letters: &FoundDeadLetters,
        inspections: &mut [Result<Inspection, Rejection>],
    ) {
        let is_passed = |result: &Result<Inspection, Rejection>| {
            result
                .as_ref()
                .is_ok_and(|inspection| inspection.stage == Stage::Passed)
        };
        let mut redriven = Vec::new();
        let mut results = Vec::new();
        for (subject, result) in subjects.iter().zip(inspections) {
            if is_passed(result)
                && dead_letters
                    .of(subject)
                    .any(|own| own.state == Some(DeadLetterState::Redriven))
            {
                redriven.push(subject.clone());
                results.push(result);
            }
        }
        if redriven.is_empty() {
            return;
        }
        let repeated = self.inspect(std::slice::from_ref(group), &redriven).await;
        for (result, latest) in results.into_iter().zip(repeated.into_iter().flatten()) {
            if !is_passed(&latest) {
                *result = latest;
            }
        }
    }

    fn reader(&self, group: &TracedGroup, partition: PartitionIndex) -> Result<Reader, Rejection> {
        let logs = if group.is_share() {
            group.logs.as_ref()
        } else {
            None
        };
        let Some(logs) = logs else {
            let committed = group.committed.as_ref().map_err(|rejection| *rejection)?;
            return Ok(Reader::Consumer {
                committed: committed.get(&partition).copied(),
                waits_for: group.withheld.get(&partition).copied(),
            });
        };
        let start = self.service.shard.image(|image| {
            let starts = &image.subscription(logs.topic)?.start_offsets;
            starts.get(partition.get() as usize).copied()
        });
        Ok(Reader::Share {
            contract: logs.policy.contract,
            pauses: logs.policy.pauses_after_last_attempt,
            isolation: logs.policy.isolation,
            start: start.unwrap_or_default(),
        })
    }

    fn source(&self, partition: PartitionIndex) -> PartitionId {
        PartitionId {
            topic: self.query.source,
            partition,
        }
    }

    fn start_phase(&mut self) {
        self.deadline = self.service.shard.now().monotonic.plus_ms(PHASE_MS);
        self.copy_reads_left = COPY_READS_MAX;
    }

    fn has_time(&self) -> bool {
        self.service.shard.now().monotonic < self.deadline
    }

    /// Reserves one entry of the response. It does not wait, because the page already holds memory.
    fn reserve(&mut self, text_bytes: usize) -> Result<(), Rejection> {
        if self
            .reservation
            .try_grow(ENTRY_BYTES + TEXT_EXPANSION * text_bytes)
        {
            return Ok(());
        }
        let counters = &self.service.shard.counters;
        counters.record_rejection(AdmissionRejection::ExceedsBudget);
        Err(Rejection::Overloaded)
    }
}

/// `subjects` are one or more messages of the same partition.
fn inspection_request(logs: &RetryLogs, subjects: &[Subject]) -> (PartitionId, Inspect) {
    let messages = subjects.iter().map(|subject| InspectedMessage {
        offset: subject.position.offset,
        key: subject
            .key
            .as_ref()
            .map(|key| secret_hash(key, logs.secret)),
    });
    (
        logs.of(subjects[0].position.partition),
        Inspect(messages.collect()),
    )
}

/// The dead-lettered message for which the inspected one waits.
fn paused_blocker(inspection: &Inspection) -> Option<SourcePosition> {
    let blocker = inspection.blocker?;
    (blocker.stage == Some(Stage::Paused)).then_some(blocker.position)
}

fn unavailable(rejection: Rejection) -> Verdict {
    let detail = format!("The state of the group is unavailable: {rejection}.");
    Verdict::new(State::Unknown, detail)
}

fn error_bytes(verdict: &Verdict) -> usize {
    let bytes = |event: &Event| match event {
        Event::Failed(failure) => size_of_val(failure) + failure.error.len(),
        _ => 0,
    };
    verdict.events.iter().map(bytes).sum()
}
