//! Gathers the evidence from which [`corelog_engine::trace`] decides what has happened to messages.
//!
//! Invariants:
//! 1. A trace changes nothing, and shows only the groups that the principal may describe.
//! 2. Dead letters are read with the principal's own fetches. Only copies in a retry log are read with the broker's authority,
//!    at offsets that an authorized request has returned. Both count toward the egress quota.
//! 3. The groups, the reads and the time of a page are bounded, and its results are reserved. Whatever a limit or a failure
//!    leaves out is reported, in a note or in a verdict.

mod groups;
mod reads;
mod removed;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::{PartitionId, PartitionIndex};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{
    DeadLetter, DeadLetterState, Inspect, InspectedMessage, Inspection, SourcePosition, Stage,
    secret_hash,
};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_engine::time::Monotonic;
use corelog_engine::trace::{
    Coverage, DeadLetterSummary, Event, Evidence, Reader, State, Subject, Verdict, decide,
};
use corelog_net::operations::trace::{GroupVerdicts, Trace, TraceQuery};
use corelog_runtime::tenants::consume_budget;

use self::groups::{RetryLogs, TracedGroup};
use crate::counters::{AdmissionRejection, Counter};
use crate::reservation::{Pool, Reservation};
use crate::service::{Routing, Service};

/// The search for removed messages, and then the examination of the groups, start no read after this many milliseconds.
const PHASE_MS: u64 = 5_000;

/// The same phases each read at most this many copies from retry logs.
const COPY_READS_MAX: usize = 512;

/// The number of a message's latest dead letters that are kept.
const DEAD_LETTERS_MAX: usize = 4;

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
    /// Traces the `stored` messages that a search has found. Returns the memory that is reserved for the response.
    pub async fn trace(
        self,
        query: &TraceQuery,
        stored: Vec<Subject>,
    ) -> Result<(Trace, Reservation), DetailedRejection> {
        let service = self.service;
        service.authorize_topic(TopicAccess::Read, query.source)?;
        if let Some(group) = &query.group {
            service.require_group(GroupAccess::Describe, group)?;
        }
        let mut tracer = Tracer {
            // An unavailable group must not hold up the others.
            service: &service.with_routing(Routing::ClusterWithoutRetries),
            query,
            notes: BTreeSet::new(),
            reservation: Reservation::new(&service.shard.pools, Pool::Descriptions),
            deadline: Monotonic(0),
            copy_reads_left: 0,
        };
        let mut trace = tracer.run(stored).await?;
        // Rights may have been revoked during the reads.
        service.authorize_topic(TopicAccess::Read, query.source)?;
        trace
            .groups
            .retain(|traced| service.permits(Action::Group(GroupAccess::Describe, &traced.group)));
        Ok((trace, tracer.reservation))
    }
}

/// What the dead-letter topic of a group has of the traced messages, and of those that they wait for.
struct FoundDeadLetters {
    /// The latest ones of each message, by their failure sequence.
    latest: BTreeMap<SourcePosition, BTreeMap<u64, DeadLetterSummary>>,
    /// The number of all dead letters of each traced partition.
    counts: BTreeMap<PartitionIndex, Cell<u64>>,
    coverage: Coverage,
}

impl FoundDeadLetters {
    fn none() -> Self {
        Self {
            latest: BTreeMap::new(),
            counts: BTreeMap::new(),
            coverage: Coverage::Complete,
        }
    }

    fn of(&self, subject: &Subject) -> impl Iterator<Item = &DeadLetterSummary> {
        self.latest
            .get(&subject.position)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    /// A topic that was replaced or created again looks complete, but has fewer than the retry log has published.
    fn coverage_of(&self, partition: PartitionIndex, inspection: &Inspection) -> Coverage {
        let count = self.counts.get(&partition).map_or(0, Cell::get);
        match self.coverage {
            Coverage::Complete if count < inspection.published_dead_letters => Coverage::Retained,
            coverage => coverage,
        }
    }
}

/// The work on one page.
struct Tracer<'a> {
    service: &'a Service,
    query: &'a TraceQuery,
    notes: BTreeSet<String>,
    reservation: Reservation,
    /// The end of the current phase.
    deadline: Monotonic,
    copy_reads_left: usize,
}

impl Tracer<'_> {
    async fn run(&mut self, mut subjects: Vec<Subject>) -> Result<Trace, DetailedRejection> {
        for subject in &subjects {
            self.reserve(subject.text_bytes())?;
        }
        let mut groups = self.subscribed_groups();
        if self.query.includes_removed {
            self.start_phase();
            subjects.extend(self.find_removed(&groups).await?);
        }
        // Retention may have removed a message since the search found it.
        subjects.sort_by_key(|subject| subject.position);
        subjects.dedup_by_key(|subject| subject.position);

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
        Ok(Trace {
            subjects,
            groups: verdicts,
            notes: std::mem::take(&mut self.notes),
        })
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
            let own = subjects.iter().map(|subject| subject.position);
            let blockers = inspections.iter().flatten().filter_map(paused_blocker);
            self.dead_letters_of(group, own.chain(blockers).collect())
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
                        .is_some_and(|position| dead_letters.latest.contains_key(&position));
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

    async fn dead_letters_of(
        &self,
        group: &TracedGroup,
        positions: BTreeSet<SourcePosition>,
    ) -> FoundDeadLetters {
        let sources = BTreeSet::from_iter(positions.iter().map(|position| position.partition));
        let counts = BTreeMap::from_iter(sources.iter().map(|source| (*source, Cell::new(0_u64))));
        let is_wanted = |dead_letter: &DeadLetter| {
            let position = position_of(dead_letter);
            if let Some(count) = counts.get(&position.partition) {
                count.set(count.get() + 1);
            }
            positions.contains(&position)
        };
        let mut found: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        self.await_dead_letter_topic(group).await;
        let scan = self.scan_dead_letters(group, &sources, &is_wanted, |entry| {
            let dead_letter = entry.dead_letter;
            let own = found.entry(position_of(&dead_letter)).or_default();
            let summary = DeadLetterSummary {
                history: dead_letter.message.history,
                state: entry.state,
                is_content_omitted: dead_letter.is_content_omitted,
            };
            own.insert(dead_letter.sequence, summary);
            if own.len() > DEAD_LETTERS_MAX {
                own.pop_first();
            }
        });
        let coverage = scan.await;
        FoundDeadLetters {
            latest: found,
            counts,
            coverage,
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

fn position_of(dead_letter: &DeadLetter) -> SourcePosition {
    SourcePosition {
        partition: PartitionIndex(dead_letter.partition),
        offset: dead_letter.message.offset,
    }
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
