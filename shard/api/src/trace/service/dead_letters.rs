//! Finds the dead letters of the traced messages.
//!
//! A trace searches a group's dead-letter topic once, and notes the records of its messages in a [`DeadLetterIndex`]. Each page
//! then searches what has been added since, and reads the records of its own messages. An index of more than [`INDEXED_MAX`]
//! messages keeps the next ones, and the search is repeated once the pages have passed them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::share::{
    DeadLetter, DeadLetterFilter, DeadLetterState, Inspection, Message, SourcePosition,
};
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_engine::trace::{Coverage, DeadLetterSummary, Subject};
use corelog_net::operations::PagePosition;
use corelog_net::operations::dead_letters::{DeadLetterEntry, Selection};
use corelog_net::operations::trace::DeadLetterIndex;
use corelog_runtime::timeout;

use super::Tracer;
use super::groups::TracedGroup;
use super::removed::{selects, selects_at_any_time};
use crate::dead_letters::service::{Scope, decoded_bytes};

/// The number of a message's latest dead letters that are kept.
const DEAD_LETTERS_MAX: usize = 4;

/// Maximum number of messages in an index, apart from those that the current page needs.
const INDEXED_MAX: usize = 1_024;

const FIRST_POSITION: SourcePosition = SourcePosition {
    partition: PartitionIndex(0),
    offset: Offset::ZERO,
};

/// Maximum number of pages in one scan of a dead-letter topic.
const DEAD_LETTER_PAGES_MAX: usize = 16;

/// How long a trace waits for the latest metadata.
const METADATA_TIMEOUT: Duration = Duration::from_secs(1);

/// What the dead-letter topic of a group has of the messages of a page, and of those that they wait for.
pub(super) struct FoundDeadLetters {
    /// The latest ones of each message, by their failure sequence.
    latest: BTreeMap<SourcePosition, BTreeMap<u64, DeadLetterSummary>>,
    /// The number of all dead letters of each traced partition.
    counts: BTreeMap<PartitionIndex, u64>,
    coverage: Coverage,
}

impl FoundDeadLetters {
    pub fn none() -> Self {
        Self {
            latest: BTreeMap::new(),
            counts: BTreeMap::new(),
            coverage: Coverage::Complete,
        }
    }

    pub fn contains(&self, position: SourcePosition) -> bool {
        self.latest.contains_key(&position)
    }

    pub fn of(&self, subject: &Subject) -> impl Iterator<Item = &DeadLetterSummary> {
        self.latest
            .get(&subject.position)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    /// A topic that was replaced or created again looks complete, but has fewer than the retry log has published.
    pub fn coverage_of(&self, partition: PartitionIndex, inspection: &Inspection) -> Coverage {
        let count = self.counts.get(&partition).copied().unwrap_or(0);
        match self.coverage {
            Coverage::Complete if count < inspection.published_dead_letters => Coverage::Retained,
            coverage => coverage,
        }
    }

    fn insert(&mut self, entry: DeadLetterEntry) {
        let dead_letter = entry.dead_letter;
        let own = self.latest.entry(position_of(&dead_letter)).or_default();
        let summary = DeadLetterSummary {
            history: dead_letter.message.history,
            state: entry.state,
            is_content_omitted: dead_letter.is_content_omitted,
        };
        own.insert(dead_letter.sequence, summary);
        if own.len() > DEAD_LETTERS_MAX {
            own.pop_first();
        }
    }
}

impl Tracer<'_> {
    /// Reads the dead letters of a page's messages, and of the `blockers` that they wait for.
    pub(super) async fn dead_letters_of(
        &mut self,
        group: &TracedGroup,
        subjects: &[Subject],
        blockers: BTreeSet<SourcePosition>,
    ) -> FoundDeadLetters {
        self.await_dead_letter_topic(group).await;
        let index = self.memory.dead_letters.entry(group.name.clone());
        let index = index.or_default();
        let is_known = |blocker: &SourcePosition| {
            index.blockers.contains(blocker)
                || (index.covers(*blocker) && index.records.contains_key(blocker))
        };
        // The search so far may have passed a record that this page needs.
        let is_covered = subjects
            .iter()
            .all(|subject| index.covers(subject.position));
        if !is_covered || !blockers.iter().all(is_known) {
            let was_truncated = std::mem::take(index).is_truncated;
            if let Some(first) = subjects.first().filter(|_| was_truncated) {
                index.truncate(first.position, None);
            }
        }
        index.blockers.extend(&blockers);
        let own = subjects.iter().map(|subject| subject.position);
        let needed = Vec::from_iter(own.chain(blockers));
        let coverage = self.index_dead_letters(group, &needed, |_, _| {}).await;

        let index = &self.memory.dead_letters[&group.name];
        let mut found = FoundDeadLetters {
            latest: BTreeMap::new(),
            counts: index.counts.clone(),
            coverage,
        };
        let records = needed.iter().filter_map(|source| index.records.get(source));
        let records = BTreeSet::from_iter(records.flatten().copied());
        if !records.is_empty()
            && let Err(coverage) = self.load(group, records, &needed, &mut found).await
        {
            found.coverage = coverage;
        }
        found
    }

    /// Refreshes the metadata if it lacks the group's dead-letter topic, which another broker may have just created.
    async fn await_dead_letter_topic(&self, group: &TracedGroup) {
        let service = &self.service;
        let is_missing = group.logs.as_ref().is_some_and(|logs| {
            let tenant = &service.principal().tenant;
            let name = &logs.policy.dead_letter_topic;
            service
                .shard
                .image(|image| image.topic_named(tenant, name).is_none())
        });
        if is_missing && self.has_time() {
            _ = timeout(METADATA_TIMEOUT, service.refresh_metadata()).await;
        }
    }

    /// Adds the `records` of the `needed` messages to `found`. The error tells why some are missing.
    async fn load(
        &self,
        group: &TracedGroup,
        records: BTreeSet<PagePosition>,
        needed: &[SourcePosition],
        found: &mut FoundDeadLetters,
    ) -> Result<(), Coverage> {
        let mut scope = self.open(group).await?;
        scope.records = Some(records);
        let is_wanted = |dead_letter: &DeadLetter| needed.contains(&position_of(dead_letter));
        let insert = |entries: Vec<DeadLetterEntry>| {
            entries.into_iter().for_each(|entry| found.insert(entry));
        };
        match self.scan(&scope, &is_wanted, insert).await {
            None => Ok(()),
            Some(_) => Err(Coverage::Partial),
        }
    }

    /// Searches the dead letters that the group's index does not cover yet, and passes those that it adds to `visit`. The
    /// `needed` messages are added even if the index is full.
    pub(super) async fn index_dead_letters(
        &mut self,
        group: &TracedGroup,
        needed: &[SourcePosition],
        mut visit: impl FnMut(PartitionIndex, &Message),
    ) -> Coverage {
        let mut scope = match self.open(group).await {
            Ok(scope) => scope,
            Err(coverage) => return coverage,
        };
        let indexes = &mut self.memory.dead_letters;
        let mut index = indexes.remove(&group.name).unwrap_or_default();
        if index.topic != scope.topic {
            index = DeadLetterIndex {
                topic: scope.topic,
                blockers: index.blockers,
                is_truncated: index.is_truncated,
                range: index.range,
                ..DeadLetterIndex::default()
            };
        }
        let query = self.query;
        let traced = BTreeSet::from_iter(query.partitions.iter().map(|id| id.partition));
        let others = index.blockers.iter().map(|blocker| blocker.partition);
        self.narrow(&mut scope, &traced.iter().copied().chain(others).collect());
        let is_whole =
            scope.topic.is_some() && scope.ranges.iter().all(|(start, _)| *start == Offset::ZERO);
        for (partition, (start, _)) in (0..).map(PartitionIndex).zip(&mut scope.ranges) {
            *start = index
                .ends
                .get(&partition)
                .map_or(*start, |end| *end.max(start));
        }

        let required = BTreeSet::from_iter(needed.iter().chain(&index.blockers).copied());
        // They count once their page has succeeded, because the next search repeats a failed one.
        let page_counts = RefCell::new(BTreeMap::new());
        let is_wanted = |dead_letter: &DeadLetter| {
            let source = position_of(dead_letter);
            let is_traced = traced.contains(&source.partition);
            if is_traced {
                *page_counts
                    .borrow_mut()
                    .entry(source.partition)
                    .or_insert(0) += 1;
            }
            // A dead letter without content has no key or id.
            let may_match = || {
                dead_letter.is_content_omitted
                    || selects_at_any_time(query, source.partition, &dead_letter.message)
            };
            required.contains(&source) || (is_traced && may_match())
        };
        let mut waiting = BTreeSet::new();
        let add_page = |entries: Vec<DeadLetterEntry>| {
            for (partition, count) in page_counts.take() {
                let total = index.counts.entry(partition).or_default();
                *total = total.saturating_add(count);
            }
            for entry in entries {
                let source = position_of(&entry.dead_letter);
                let message = &entry.dead_letter.message;
                visit(source.partition, message);
                if entry.state == Some(DeadLetterState::Waiting)
                    && selects(query, source.partition, message)
                {
                    waiting.insert(source);
                }
                add_record(&mut index, &entry, &required);
            }
        };
        let rest = self.scan(&scope, &is_wanted, add_page).await;

        for (partition, &(start, end)) in (0..).map(PartitionIndex).zip(&scope.ranges) {
            let reached = match rest {
                Some(rest) if rest.partition < partition => start,
                Some(rest) if rest.partition == partition => rest.offset,
                _ => end,
            };
            if reached > start {
                index.ends.insert(partition, reached);
            }
        }
        self.memory.dead_letters.insert(group.name.clone(), index);
        for source in waiting {
            self.note_unfinished(source);
        }
        match rest {
            Some(_) => Coverage::Partial,
            None if is_whole => Coverage::Complete,
            None => Coverage::Retained,
        }
    }

    /// The current offsets of the group's dead-letter topic. The error is the coverage of a trace that cannot read it.
    async fn open(&self, group: &TracedGroup) -> Result<Scope, Coverage> {
        let logs = group.logs.as_ref().ok_or(Coverage::Complete)?;
        let read = Action::Topic(TopicAccess::Read, &logs.policy.dead_letter_topic);
        if !self.service.permits(read) {
            return Err(Coverage::Denied);
        }
        if !self.has_time() {
            return Err(Coverage::Partial);
        }
        let selection = Selection {
            topic: self.query.topic.clone(),
            dead_letter_topic: None,
            filter: DeadLetterFilter::default(),
        };
        let dead_letters = self.service.dead_letters();
        let scope = dead_letters.scope(&group.name, &selection, false).await;
        scope.map_err(|_| Coverage::Partial)
    }

    /// Passes each page of wanted dead letters to `visit`, which must not keep their content. Returns the position at which a
    /// limit or a failure has ended the scan.
    async fn scan(
        &self,
        scope: &Scope,
        is_wanted: &dyn Fn(&DeadLetter) -> bool,
        mut visit: impl FnMut(Vec<DeadLetterEntry>),
    ) -> Option<PagePosition> {
        let dead_letters = self.service.dead_letters();
        let mut start = PagePosition::default();
        for _ in 0..DEAD_LETTER_PAGES_MAX {
            let read = dead_letters.scan_page(scope, is_wanted, start, usize::MAX, decoded_bytes);
            let Ok((page, _reservation)) = read.await else {
                break;
            };
            visit(page.entries);
            start = page.next?;
            if !self.has_time() {
                break;
            }
        }
        Some(start)
    }

    /// Unless keys place them, the dead letters of a source partition are in the partition with its index or in the first.
    fn narrow(&self, scope: &mut Scope, sources: &BTreeSet<PartitionIndex>) {
        let routing = self
            .service
            .shard
            .image(|image| image.dead_letter_routing(scope.topic?));
        if routing.is_some() {
            return;
        }
        for (range, index) in scope.ranges.iter_mut().zip(0..).skip(1) {
            if !sources.contains(&PartitionIndex(index)) {
                *range = (Offset::ZERO, Offset::ZERO);
            }
        }
    }
}

fn add_record(
    index: &mut DeadLetterIndex,
    entry: &DeadLetterEntry,
    required: &BTreeSet<SourcePosition>,
) {
    let source = position_of(&entry.dead_letter);
    if !index.covers(source) && !required.contains(&source) {
        return;
    }
    let own = index.records.entry(source).or_default();
    own.push(PagePosition {
        partition: entry.stored_in,
        offset: entry.dead_letter.position,
    });
    if own.len() > DEAD_LETTERS_MAX {
        own.remove(0);
    }
    if index.records.len() > INDEXED_MAX
        && let Some(&last) = index
            .records
            .keys()
            .rfind(|source| !required.contains(source))
    {
        index.records.remove(&last);
        index.truncate(FIRST_POSITION, Some(last));
    }
}

fn position_of(dead_letter: &DeadLetter) -> SourcePosition {
    SourcePosition {
        partition: PartitionIndex(dead_letter.partition),
        offset: dead_letter.message.offset,
    }
}
