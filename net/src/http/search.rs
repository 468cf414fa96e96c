//! `POST /v1/topics/{topic}/messages:search`: which offsets a search reads, and its cursor.
//!
//! A search reads one partition after the other, each up to the end that it had when the search reached it. All its
//! state is in the cursor, so any broker can serve the next page.
//!
//! Invariants:
//! 1. Every retained offset of the scope before the cursor was compared with the filter once, or was reported in `errors`.
//! 2. A cursor grants nothing. A forged one selects offsets that its sender could also fetch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use corelog_api::messages::PartitionError;
use corelog_api::search::{self as api, SearchProgress, SearchScope};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{Isolation, OffsetQuery, Topic};
use corelog_engine::rejection::Rejection;
use minicbor::{Decode, Encode};
use ring::digest::{SHA256, digest};

use super::enums::ToEngine;
use super::fetch::check_response_limits;
use super::filter::Filter;
use super::limits::{FETCH_BYTES_DEFAULT, SEARCH_MESSAGES_DEFAULT};
use super::messages::{Message, MessageReader, Scanned, Transactions};
use super::problem::{Problem, item_problem};

/// How long a search retries an offset before it skips the rest of the partition, in milliseconds. It covers a failover.
const RETRY_MS_MAX: u64 = 20_000;

/// No cursor of a search is longer, in bytes.
const CURSOR_BYTES_MAX: usize = 1_024;

/// A page as the broker encodes it.
pub type SearchPage = api::SearchPage<Vec<Message>>;

/// A validated request for one page.
#[derive(Clone, Debug)]
pub struct Search {
    pub(super) filter: Arc<Filter>,
    /// The only offset to read, for a trace.
    pub(super) offset: Option<Offset>,
    pub(super) part: Part,
    partitions: Option<BTreeSet<u32>>,
    reads_all: bool,
    /// The timestamp at which each partition ends.
    stop_ms: Option<u64>,
    isolation: Isolation,
    has_envelopes: bool,
    messages_max: usize,
    bytes_max: usize,
    cursor: Cursor,
}

/// The offsets that one pass of a trace reads. A partition without an entry is divided at its end.
#[derive(Clone, Debug)]
pub(super) enum Part {
    Whole,
    From(BTreeMap<PartitionIndex, Offset>),
    Below(BTreeMap<PartitionIndex, Offset>),
}

#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
struct Cursor {
    /// Identifies the fields of the request that select messages.
    #[n(0)]
    fingerprint: [u8; 8],
    /// `None` before the first page.
    #[n(1)]
    topic: Option<TopicId>,
    /// All lower partitions are done.
    #[n(2)]
    partition: u32,
    /// The offsets of `partition`, once they have been looked up.
    #[n(3)]
    range: Option<Range>,
    /// The time spent on failed attempts since the last progress.
    #[n(4)]
    failed_ms: u64,
    #[n(5)]
    scanned_messages: u64,
    #[n(6)]
    scanned_bytes: u64,
}

/// The offsets to read in one partition. `start <= next < end`.
#[derive(Clone, Copy, Debug, Encode, Decode)]
struct Range {
    #[n(0)]
    start: Offset,
    #[n(1)]
    next: Offset,
    /// The last stable offset, below which the outcome of every transaction is known.
    #[n(2)]
    stable: Offset,
    #[n(3)]
    end: Offset,
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let text = Some(text).filter(|text| text.len() <= CURSOR_BYTES_MAX)?;
        let cursor: Self = minicbor::decode(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
        let is_valid = |range: Range| {
            (range.start..range.end).contains(&range.next) && i64::try_from(range.end.get()).is_ok()
        };
        cursor.range.is_none_or(is_valid).then_some(cursor)
    }

    fn to_text(self) -> String {
        URL_SAFE_NO_PAD.encode(corelog_engine::encoding::encode(&self, 0))
    }
}

/// Performs the validation that does not depend on the topic.
///
/// # Errors
/// 400 if a field is out of range or contradicts another, or if the cursor is not from the same search.
pub fn validate_search(body: api::SearchRequest) -> Result<Search, Problem> {
    let messages_max = body.max_messages.unwrap_or(SEARCH_MESSAGES_DEFAULT);
    let bytes_max = body.max_bytes.unwrap_or(FETCH_BYTES_DEFAULT);
    check_response_limits(messages_max, bytes_max)?;
    let reads_all = body.all_partitions.unwrap_or(false);
    if let Some(partitions) = &body.partitions
        && (partitions.is_empty() || reads_all)
    {
        return Err(Problem::invalid(
            "partitions must not be empty, and cannot be combined with all_partitions",
        ));
    }
    let fingerprint = fingerprint(&body);
    let filter = Filter::new(body.filter.unwrap_or_default())?;
    let stop_ms = match (body.max_lateness_ms, filter.to_ms) {
        (Some(lateness_ms), Some(to_ms)) => Some(to_ms.saturating_add(lateness_ms)),
        (Some(_), None) => return Err(Problem::invalid("max_lateness_ms requires to_ms")),
        (None, _) => None,
    };
    let cursor = match &body.cursor {
        Some(text) => Cursor::parse(text)
            .filter(|cursor| cursor.fingerprint == fingerprint)
            .ok_or_else(|| {
                Problem::invalid(
                    "the cursor is not from this search; repeat the previous request with its next_cursor",
                )
            })?,
        None => Cursor {
            fingerprint,
            ..Cursor::default()
        },
    };
    Ok(Search {
        filter: Arc::new(filter),
        offset: None,
        part: Part::Whole,
        partitions: body.partitions.map(BTreeSet::from_iter),
        reads_all,
        stop_ms,
        isolation: body.isolation.unwrap_or_default().to_engine(),
        has_envelopes: body.envelope.unwrap_or(false),
        messages_max: messages_max as usize,
        bytes_max,
        cursor,
    })
}

fn fingerprint(body: &api::SearchRequest) -> [u8; 8] {
    let selection = (
        &body.filter,
        &body.partitions,
        body.all_partitions,
        body.max_lateness_ms,
        body.isolation,
    );
    let hash = digest(&SHA256, &serde_json::to_vec(&selection).unwrap_or_default());
    hash.as_ref().first_chunk().copied().unwrap_or_default()
}

impl Search {
    /// The number of partitions that the request lists.
    pub fn entries(&self) -> usize {
        self.partitions.as_ref().map_or(0, BTreeSet::len)
    }

    /// Creates the reader that collects the messages of the page.
    pub fn reader(&self) -> MessageReader {
        MessageReader::new(self.messages_max, self.bytes_max)
            .with_filter(Some(self.filter.clone()))
            .with_envelopes(self.has_envelopes)
    }

    pub(super) fn scope(&self, topic: &Topic) -> Result<(SearchScope, Vec<u32>), Problem> {
        let count = topic.partition_count();
        if let Some(partitions) = &self.partitions {
            if let Some(index) = partitions.range(count..).next() {
                let detail = format!(
                    "topic {} has no partition {index}; its partition count is {count}",
                    topic.name
                );
                return Err(
                    Problem::rejected(Rejection::UnknownTopicOrPartition).with_detail(detail)
                );
            }
            return Ok((SearchScope::Requested, partitions.iter().copied().collect()));
        }
        let all = || (SearchScope::All, (0..count).collect());
        if self.reads_all {
            return Ok(all());
        }
        if let Some((id, _)) = self.filter.position
            && id.topic == topic.id
            && id.partition.get() < count
        {
            return Ok((SearchScope::MessageId, vec![id.partition.get()]));
        }
        let key = self.filter.key.as_deref();
        Ok(match key.and_then(|key| topic.partitions_of_key(key)) {
            Some(partitions) => (SearchScope::Key, Vec::from_iter(partitions)),
            None => all(),
        })
    }
}

/// What a [`Scan`] needs next from its partition.
#[derive(Clone, Debug)]
pub enum Step {
    /// These offsets, for [`Scan::enter`].
    LookUp(Vec<(OffsetQuery, Isolation)>),
    /// The batches from this offset, for [`Scan::advance`].
    Read(Offset, Isolation),
}

/// The position of a search while one page is read.
#[derive(Debug)]
pub struct Scan<'a> {
    search: &'a Search,
    topic: TopicId,
    name: String,
    scope: SearchScope,
    /// In ascending order.
    partitions: Vec<u32>,
    cursor: Cursor,
    errors: Vec<PartitionError<'static>>,
}

impl<'a> Scan<'a> {
    /// Starts at the cursor of `search`. The scope includes partitions that were added since the previous page.
    ///
    /// # Errors
    /// 404 for a partition that does not exist, and 400 for a cursor of another topic.
    pub fn new(search: &'a Search, topic: &Topic) -> Result<Self, Problem> {
        let mut cursor = search.cursor;
        if *cursor.topic.get_or_insert(topic.id) != topic.id {
            return Err(Problem::invalid(
                "the cursor is from another topic, or the topic was created again; start a new search",
            ));
        }
        let (scope, partitions) = search.scope(topic)?;
        if partitions.binary_search(&cursor.partition).is_err() {
            cursor.range = None;
        }
        Ok(Self {
            search,
            topic: topic.id,
            name: topic.name.clone(),
            scope,
            partitions,
            cursor,
            errors: Vec::new(),
        })
    }

    fn partitions_done(&self) -> usize {
        self.partitions
            .partition_point(|partition| *partition < self.cursor.partition)
    }

    /// Returns the next step and prepares `reader` for it, unless the search is complete.
    pub fn next_step(&mut self, reader: &mut MessageReader) -> Option<(PartitionId, Step)> {
        self.cursor.partition = *self.partitions.get(self.partitions_done())?;
        let partition = PartitionId {
            topic: self.topic,
            partition: PartitionIndex(self.cursor.partition),
        };
        let Some(range) = self.cursor.range else {
            return Some((partition, Step::LookUp(self.lookups())));
        };
        // Only a `read_committed` fetch tells which transactions were aborted.
        let (isolation, transactions) = match self.search.isolation {
            Isolation::ReadCommitted => (Isolation::ReadCommitted, Transactions::Committed),
            _ if range.next < range.stable => (Isolation::ReadCommitted, Transactions::Decided),
            _ => (Isolation::ReadUncommitted, Transactions::Undecided),
        };
        reader.scan_until(range.end, transactions);
        Some((partition, Step::Read(range.next, isolation)))
    }

    fn lookups(&self) -> Vec<(OffsetQuery, Isolation)> {
        let by_time = |time_ms: u64| OffsetQuery::AtOrAfterMs(time_ms.min(i64::MAX as u64));
        let from_ms = self.search.filter.from_ms;
        let isolation = self.search.isolation;
        let mut lookups = vec![
            (from_ms.map_or(OffsetQuery::Earliest, by_time), isolation),
            (OffsetQuery::Latest, isolation),
            (OffsetQuery::Latest, Isolation::ReadCommitted),
        ];
        lookups.extend((self.search.stop_ms).map(|stop_ms| (by_time(stop_ms), isolation)));
        lookups
    }

    /// Starts a partition with the results of [`Step::LookUp`].
    ///
    /// # Errors
    /// If the end of the partition is unknown.
    pub fn enter(&mut self, offsets: &[Option<Offset>]) -> Result<(), Rejection> {
        let [start, Some(latest), Some(stable), stop @ ..] = offsets else {
            return Err(Rejection::OffsetNotAvailable);
        };
        let mut end = *stop.iter().flatten().fold(latest, Ord::min);
        let mut start = start.unwrap_or(end);
        let position = self.search.filter.position;
        let derived = if self.scope == SearchScope::MessageId {
            position
        } else {
            None
        };
        if let Some(offset) = self.search.offset.or(derived.map(|(_, offset)| offset)) {
            start = start.max(offset);
            end = end.min(Offset(offset.get() + 1));
        }
        let partition = PartitionIndex(self.cursor.partition);
        match &self.search.part {
            Part::Whole => {}
            Part::From(offsets) => start = start.max(*offsets.get(&partition).unwrap_or(&end)),
            Part::Below(offsets) => end = end.min(*offsets.get(&partition).unwrap_or(&end)),
        }
        self.cursor.range = Some(Range {
            start,
            next: start,
            stable: *stable,
            end,
        });
        self.advance(start);
        Ok(())
    }

    /// Continues at `next`, because the earlier offsets were compared or are no longer retained.
    pub fn advance(&mut self, next: Offset) {
        match &mut self.cursor.range {
            Some(range) if next < range.end => {
                range.next = range.next.max(next);
                self.cursor.failed_ms = 0;
            }
            _ => self.leave_partition(),
        }
    }

    fn leave_partition(&mut self) {
        self.cursor.partition += 1;
        self.cursor.range = None;
        self.cursor.failed_ms = 0;
    }

    /// Records a step that failed after `elapsed_ms`. Returns whether the next page should repeat it.
    pub fn should_retry(&mut self, elapsed_ms: u64) -> bool {
        self.cursor.failed_ms = self.cursor.failed_ms.saturating_add(elapsed_ms);
        self.cursor.failed_ms < RETRY_MS_MAX
    }

    /// Reports that the offsets up to `resume` cannot be read, and continues there. Unless that is ahead, the rest of
    /// the partition is skipped.
    pub fn skip(&mut self, rejection: Rejection, resume: Option<Offset>) {
        let partition = self.cursor.partition;
        let skipped = match self.cursor.range {
            Some(range) => {
                let resume = resume.filter(|offset| *offset > range.next);
                let end = resume.map_or(range.end, |offset| offset.min(range.end));
                self.advance(end);
                format!(
                    "offsets {} to {} of partition {partition}",
                    range.next,
                    end.get() - 1
                )
            }
            None => {
                self.leave_partition();
                format!("partition {partition}")
            }
        };
        let cause = item_problem(rejection, None).title;
        self.errors.push(PartitionError {
            topic: self.name.clone().into(),
            partition,
            log_start_offset: None,
            high_watermark: None,
            error: item_problem(rejection, Some(format!("skipped {skipped}: {cause}"))),
        });
    }

    /// Builds the page.
    pub fn finish(self, messages: Vec<Message>, scanned: Scanned) -> SearchPage {
        let cursor = Cursor {
            scanned_messages: self
                .cursor
                .scanned_messages
                .saturating_add(scanned.messages),
            scanned_bytes: self.cursor.scanned_bytes.saturating_add(scanned.bytes),
            ..self.cursor
        };
        let done = self.partitions_done() as u32;
        let count = self.partitions.len() as u32;
        let percent_of_current = cursor.range.map_or(0, |range| {
            let since_start = |offset: Offset| u128::from(offset.get() - range.start.get());
            (100 * since_start(range.next) / since_start(range.end)) as u32
        });
        SearchPage {
            messages,
            next_cursor: (done < count).then(|| cursor.to_text()),
            scope: self.scope.into(),
            progress: SearchProgress {
                partitions: count,
                partitions_done: done,
                percent: (100 * done + percent_of_current)
                    .checked_div(count)
                    .unwrap_or(100),
                scanned_messages: cursor.scanned_messages,
                scanned_bytes: cursor.scanned_bytes,
            },
            errors: self.errors,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn cursor_with_impossible_offsets_is_rejected() {
        let parses = |start, next, end| {
            let range = Some(Range {
                start: Offset(start),
                next: Offset(next),
                stable: Offset::ZERO,
                end: Offset(end),
            });
            Cursor::parse(
                &Cursor {
                    range,
                    ..Cursor::default()
                }
                .to_text(),
            )
            .is_some()
        };
        assert!(parses(1, 1, 2));
        assert!(!parses(1, 0, 2));
        assert!(!parses(1, 1, 1));
        assert!(!parses(0, 0, u64::MAX));
    }

    #[test]
    fn unreadable_offsets_are_retried_and_then_reported() {
        let search = validate_search(api::SearchRequest::default()).unwrap();
        let mut scan = Scan {
            search: &search,
            topic: TopicId([1; 16]),
            name: "orders".into(),
            scope: SearchScope::All,
            partitions: vec![0, 1, 2],
            cursor: search.cursor,
            errors: Vec::new(),
        };
        assert!(scan.should_retry(RETRY_MS_MAX - 1));
        assert!(!scan.should_retry(1));
        scan.skip(Rejection::NotLeader, None);
        assert!(scan.should_retry(1));
        scan.enter(&[10, 30, 30].map(|offset| Some(Offset(offset))))
            .unwrap();
        scan.skip(Rejection::ObjectLost, Some(Offset(20)));

        let page = scan.finish(Vec::new(), Scanned::default());
        let detail = |index: usize| page.errors[index].error.detail.as_deref().unwrap();
        assert!(detail(0).starts_with("skipped partition 0: "));
        assert!(detail(1).starts_with("skipped offsets 10 to 19 of partition 1: "));
        assert_eq!(
            (page.progress.partitions_done, page.progress.percent),
            (1, 50)
        );
    }
}
