//! Reads the dead letters of one source partition for the redrives in the metadata.
//!
//! Invariants:
//! 1. The entry that marks a failure as redriven is in the same append as the redriven message, and a
//!    marked failure is never offered again. Shadow runs neither check nor set marks.
//! 2. A cursor and its counters change together, so a failover counts no dead letter twice.
//! 3. At most one read is in flight, and each running redrive buffers the result of at most one read.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use super::DeadLetter;
use super::peers::Peers;
use super::sequence_set::SequenceSet;
use crate::ids::{Offset, PartitionId, PartitionIndex};
use crate::mutations::{Rule, holds};
use crate::rejection::Rejection;
use crate::share::context::{share_response, single_fetch};
use crate::share::{
    CallResponse, CallResult, CallToken, DeadLetterState, Message, NotRedriven, Redrive, RedriveId,
    RedriveProgress, RedriveState, ShareAction, ShareCall, ShareContext, ShareResponse,
};
use crate::time::Monotonic;

const READ_BYTES: usize = 256 << 10;

/// The pause after a read without a match.
const READ_PAUSE_MS: u64 = 10;
const READ_BACKOFF_MS: u64 = 250;

/// How far a rate limit may catch up after a late poll, in microseconds.
const BURST_US: u64 = 50_000;

/// The durable position of one redrive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Cursor {
    /// The partition of the dead-letter topic.
    #[n(0)]
    partition: PartitionIndex,
    /// The next offset to examine.
    #[n(1)]
    offset: Offset,
    /// The oldest failure that was read. Once that is the oldest in the scope, earlier ones are no longer in the dead-letter
    /// topic. If dead letters are placed by key, this is known only when all partitions are read.
    #[n(2)]
    oldest_failure: Option<u64>,
    #[n(3)]
    progress: RedriveProgress,
}

impl Cursor {
    fn range(&self, redrive: &Redrive) -> (Offset, Offset) {
        let range = redrive.ranges.get(self.partition.get() as usize);
        range.copied().unwrap_or_default()
    }

    /// Skips records that were deleted before they were read.
    fn expire_below(&mut self, offset: Offset) {
        let count = offset.get().saturating_sub(self.offset.get());
        if count > 0 {
            let expired = self.progress.expired.entry(self.partition).or_default();
            *expired = expired.saturating_add(count);
            self.offset = offset;
        }
    }

    /// Moves to the next offset to read: in partition 0, and then in the one with the log's index. If dead letters may have been placed
    /// by key, all partitions are read.
    fn seek(&mut self, redrive: &Redrive, cx: &ShareContext) {
        let own = cx.log.partition;
        let is_deleted = is_scope_deleted(redrive, cx);
        self.progress.is_complete |= redrive
            .filter
            .partition
            .is_some_and(|partition| partition != own.get());
        while !self.progress.is_complete {
            let (start, end) = self.range(redrive);
            self.offset = self.offset.max(start);
            if is_deleted {
                self.expire_below(end);
            }
            if self.offset < end {
                break;
            }
            let next = if is_placed_by_key(redrive, cx) {
                let next = self.partition.get().saturating_add(1);
                self.progress.is_complete = next as usize >= redrive.ranges.len();
                PartitionIndex(next)
            } else {
                self.progress.is_complete = self.partition >= own;
                own
            };
            self.partition = next;
            self.offset = Offset::ZERO;
        }
    }
}

/// The durable state of the redrives into one retry log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RedrivesState {
    #[n(0)]
    cursors: BTreeMap<RedriveId, Cursor>,
    /// The failures that were redriven or discarded.
    #[n(1)]
    redriven: SequenceSet,
    /// The sums of the cursors that were removed.
    #[n(2)]
    evicted: NotRedriven,
    /// The latest of those that were discarded.
    #[n(3)]
    discarded: Option<SequenceSet>,
}

/// The logged progress of a redrive.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RedriveEntry {
    /// `None` for a [`crate::share::Correction`].
    #[n(0)]
    cursor: Option<Cursor>,
    /// The failure to mark as redriven.
    #[n(1)]
    redriven: Option<u64>,
    /// Marks all failures below this one.
    #[n(2)]
    floor: Option<u64>,
    /// Whether the failure in `redriven` was discarded instead.
    #[cbor(n(3), skip_if = "crate::encoding::is_false")]
    is_discard: bool,
}

/// The volatile state of a running redrive.
#[derive(Debug, Default)]
struct Scan {
    /// The matching dead letters of the last read.
    buffer: VecDeque<DeadLetter>,
    buffer_bytes: usize,
    /// The end of the last read, until the cursor has reached it.
    read_end: Option<Offset>,
    next_read: Monotonic,
    next_message: Monotonic,
    peers: Peers,
}

impl Scan {
    /// When to ask another log for its progress. That helps only while a message waits for the rate.
    fn next_query(&self, now: Monotonic) -> Option<Monotonic> {
        let due = self.peers.next_query().max(now);
        (!self.buffer.is_empty() && due < self.next_message).then_some(due)
    }
}

/// The redrives into one retry log. The caller logs the returned entries, which are already applied.
#[derive(Debug, Default)]
pub struct Redrives {
    /// A snapshot sets it.
    pub state: RedrivesState,
    scans: BTreeMap<RedriveId, Scan>,
    reading: Option<RedriveId>,
    /// Whether a query for the progress of another log is in flight.
    is_asking: bool,
    /// The redrive whose message `peek` returned.
    offered: Option<RedriveId>,
    /// The argument of the last `SequenceSet::fill_below`, which entries repeat.
    floor: Option<u64>,
    polled_at: Monotonic,
}

impl Redrives {
    /// The token of the reads.
    pub const TOKEN: CallToken = CallToken(u64::MAX - 1);

    /// The token of the queries for the progress of other logs.
    pub const PEER_TOKEN: CallToken = CallToken(u64::MAX - 31);

    /// Replays an entry.
    pub fn apply(&mut self, entry: &RedriveEntry) {
        if let Some(cursor) = &entry.cursor {
            self.state
                .cursors
                .insert(cursor.progress.id, cursor.clone());
        }
        if let Some(floor) = entry.floor {
            self.state.redriven.fill_below(floor);
        }
        if let Some(sequence) = entry.redriven {
            self.state.redriven.insert(sequence);
            if entry.is_discard {
                self.state
                    .discarded
                    .get_or_insert_default()
                    .insert_evicting(sequence);
            }
        }
    }

    /// Follows the redrives in the metadata, and starts the next read.
    pub fn poll(&mut self, cx: &mut ShareContext) -> Vec<RedriveEntry> {
        let now = cx.now.monotonic;
        let subscription = cx.subscription;
        self.polled_at = now;
        let is_evicted = |id: &RedriveId| {
            subscription
                .redrives
                .iter()
                .all(|redrive| redrive.id != *id)
        };
        for (_, cursor) in self.state.cursors.extract_if(.., |id, _| is_evicted(id)) {
            self.state.evicted = self.state.evicted.plus(&cursor.progress);
        }
        self.scans.retain(|id, _| running(*id, cx).is_some());
        let mut entries = Vec::new();
        for redrive in subscription
            .redrives
            .iter()
            .filter(|redrive| redrive.state == RedriveState::Running)
        {
            let cursor = self.state.cursors.entry(redrive.id).or_default();
            if cursor.progress.is_complete {
                continue;
            }
            cursor.progress.id = redrive.id;
            // The partitions start one after another, so that their first messages also keep the rate.
            let delay_us = duration_us(cx.log.partition.get(), redrive);
            let scan = self.scans.entry(redrive.id).or_insert_with(|| Scan {
                next_message: Monotonic(now.0.saturating_add(delay_us)),
                ..Scan::default()
            });
            // Without its origin, a redrive can no longer be canceled, so it must not wait for workers.
            if is_scope_deleted(redrive, cx) {
                scan.buffer.clear();
                scan.read_end = None;
            }
            if !scan.buffer.is_empty() || self.reading == Some(redrive.id) {
                continue;
            }
            let read_end = scan.read_end.take();
            scan.buffer_bytes = 0;
            cursor.offset = read_end.unwrap_or(cursor.offset);
            cursor.seek(redrive, cx);
            // Makes room for the next redrive of the deferred dead letters.
            if cursor.progress.is_complete
                && cursor.progress.deferred > 0
                && let Some(floor) = cursor.oldest_failure
                && self.floor.is_none_or(|current| floor > current)
            {
                self.state.redriven.fill_below(floor);
                self.floor = Some(floor);
            }
            if read_end.is_some() || cursor.progress.is_complete {
                entries.push(RedriveEntry {
                    cursor: Some(cursor.clone()),
                    redriven: None,
                    floor: self.floor,
                    is_discard: false,
                });
            }
            if cursor.progress.is_complete {
                self.scans.remove(&redrive.id);
            }
        }
        if self.reading.is_none() && !cx.is_congested() {
            self.reading = self.start_read(cx);
        }
        if !self.is_asking {
            self.ask_peer(cx);
        }
        entries
    }

    /// Asks another log whether it has completed a redrive whose rate delays this one.
    fn ask_peer(&mut self, cx: &mut ShareContext) {
        let now = cx.now.monotonic;
        let due = self.scans.iter_mut().filter_map(|(id, scan)| {
            let partitions = sharing_partitions(running(*id, cx)?, cx);
            let is_due = scan.next_query(now) == Some(now) && scan.peers.running(partitions) > 1;
            is_due.then_some((&mut scan.peers, partitions))
        });
        let Some((peers, partitions)) = due.min_by_key(|(peers, _)| peers.next_query()) else {
            return;
        };
        let peer = peers.start_query(cx.log.partition, partitions);
        cx.ask(Self::PEER_TOKEN, peer, ShareAction::DescribeShare);
        self.is_asking = true;
    }

    /// Processes the status of another log.
    pub fn on_peer_response(&mut self, result: CallResult, cx: &ShareContext) {
        self.is_asking = false;
        let progress = match share_response(result) {
            Some(ShareResponse::DescribeShare(status)) => status.redrives,
            _ => Vec::new(),
        };
        for (id, scan) in &mut self.scans {
            let is_complete = progress
                .iter()
                .any(|redrive| redrive.id == *id && redrive.is_complete);
            scan.peers.finish_query(is_complete, cx.now.monotonic);
        }
    }

    fn start_read(&self, cx: &mut ShareContext) -> Option<RedriveId> {
        let buffered: usize = self.scans.values().map(|scan| scan.buffer_bytes).sum();
        let idle = self.scans.iter().filter(|(_, scan)| scan.buffer.is_empty());
        let (&id, scan) = idle.min_by_key(|(_, scan)| scan.next_read)?;
        if scan.next_read > cx.now.monotonic || buffered > cx.memory_bytes_max / 4 {
            return None;
        }
        let cursor = self.state.cursors.get(&id)?;
        let partition = PartitionId {
            topic: running(id, cx)?.dead_letter_topic,
            partition: cursor.partition,
        };
        let wait_until = cx.now.monotonic.plus_ms(READ_BACKOFF_MS);
        let fetch = single_fetch(partition, cursor.offset, READ_BYTES, wait_until);
        cx.call(Self::TOKEN, partition, ShareCall::Fetch(fetch));
        Some(id)
    }

    /// Processes the result of a read.
    pub fn on_response(&mut self, result: CallResult, cx: &mut ShareContext) {
        let Some(id) = self.reading.take() else {
            return;
        };
        let read_end = self.buffer(id, result, cx);
        if let Some(scan) = self.scans.get_mut(&id) {
            scan.read_end = read_end;
            let pause_ms = u64::from(scan.buffer.is_empty())
                * read_end.map_or(READ_BACKOFF_MS, |_| READ_PAUSE_MS);
            scan.next_read = cx.now.monotonic.plus_ms(pause_ms);
        }
    }

    /// Buffers the matching dead letters of a read. Returns its end offset, if it made progress.
    fn buffer(&mut self, id: RedriveId, result: CallResult, cx: &ShareContext) -> Option<Offset> {
        let scan = self.scans.get_mut(&id)?;
        let cursor = self.state.cursors.get_mut(&id)?;
        let redrive = running(id, cx)?;
        let secret = if redrive.origin == cx.log.topic {
            cx.subscription.secret
        } else {
            cx.image.subscription(redrive.origin)?.secret
        };
        let Ok(CallResponse::Fetched(mut partitions)) = result else {
            return None;
        };
        let unread = cursor.offset..cursor.range(redrive).1;
        let batches = match partitions.pop()?.result {
            Ok(fetched) => fetched.batches,
            Err(error) if matches!(error.rejection, Rejection::OffsetOutOfRange(_)) => {
                let log_start = error
                    .log_start_offset
                    .filter(|log_start| *log_start > unread.start)?;
                cursor.expire_below(log_start.min(unread.end));
                return Some(cursor.offset);
            }
            Err(_) => return None,
        };
        let read = DeadLetter::read_fetched(&batches, secret, 2 * READ_BYTES);
        let mut found = read.found;
        found.retain(|dead_letter| {
            dead_letter.partition == cx.log.partition.get()
                && unread.contains(&dead_letter.position)
        });
        let first = found.first().map(|dead_letter| dead_letter.sequence);
        cursor.oldest_failure = cursor.oldest_failure.into_iter().chain(first).min();
        found.retain(|dead_letter| dead_letter.matches(&redrive.filter));
        scan.buffer = found.into();
        scan.buffer_bytes = read.retained_bytes;
        read.end
    }

    /// The next message to redrive, if one is due. It is offered until [`Self::advance`] is called.
    pub fn peek(&mut self, cx: &mut ShareContext) -> Option<Message> {
        self.offered = None;
        for redrive in &cx.subscription.redrives {
            self.skip_ineligible(redrive, cx);
        }
        let ready = self
            .scans
            .iter()
            .filter(|(id, scan)| !scan.buffer.is_empty() && running(**id, cx).is_some());
        let (&id, scan) = ready.min_by_key(|(_, scan)| scan.next_message)?;
        if cx.is_congested() || scan.next_message > cx.now.monotonic {
            return None;
        }
        let mut message = scan.buffer.front()?.message.clone();
        message.history.record_redrive(cx.now.wall.0);
        self.offered = Some(id);
        Some(message)
    }

    fn skip_ineligible(&mut self, redrive: &Redrive, cx: &ShareContext) {
        let RedrivesState {
            cursors, redriven, ..
        } = &mut self.state;
        let Some((scan, cursor)) = self
            .scans
            .get_mut(&redrive.id)
            .zip(cursors.get_mut(&redrive.id))
        else {
            return;
        };
        let uses_marks = redrive.origin == cx.log.topic;
        while let Some(next) = scan.buffer.front() {
            let counter =
                if next.is_content_omitted || (uses_marks && redriven.contains(next.sequence)) {
                    &mut cursor.progress.ignored
                } else if !uses_marks || redriven.has_capacity_for(next.sequence) {
                    break;
                } else if let Some(floor) = cursor.oldest_failure
                    && self.floor.is_none_or(|current| floor > current)
                    && !is_placed_by_key(redrive, cx)
                {
                    redriven.fill_below(floor);
                    self.floor = Some(floor);
                    continue;
                } else {
                    &mut cursor.progress.deferred
                };
            *counter = counter.saturating_add(1);
            cursor.offset = next.position.plus(1);
            scan.buffer.pop_front();
        }
    }

    /// Moves past the message that [`Self::peek`] has just returned. If the share partition admitted
    /// it, the entry must be in the same append as the message.
    pub fn advance(&mut self, is_admitted: bool, cx: &mut ShareContext) -> Option<RedriveEntry> {
        let id = self.offered.take()?;
        let redrive = running(id, cx)?;
        let scan = self.scans.get_mut(&id)?;
        let mut cursor = self.state.cursors.get(&id)?.clone();
        let dead_letter = scan.buffer.pop_front()?;
        cursor.offset = dead_letter.position.plus(1);
        if is_admitted {
            cursor.progress.redriven = cursor.progress.redriven.saturating_add(1);
            let partitions = scan.peers.running(sharing_partitions(redrive, cx));
            let earliest = cx.now.monotonic.0.saturating_sub(BURST_US);
            let due_us = scan.next_message.0.max(earliest);
            scan.next_message = Monotonic(due_us.saturating_add(duration_us(partitions, redrive)));
        } else {
            cursor.progress.ignored = cursor.progress.ignored.saturating_add(1);
        }
        let is_marked = is_admitted && redrive.origin == cx.log.topic && holds(Rule::RedriveMarked);
        let entry = RedriveEntry {
            cursor: Some(cursor),
            redriven: is_marked.then_some(dead_letter.sequence),
            is_discard: false,
            floor: self.floor,
        };
        self.apply(&entry);
        Some(entry)
    }

    /// Whether a failure was redriven or discarded.
    pub fn closure_of(&self, sequence: u64) -> Option<DeadLetterState> {
        let discarded = self.state.discarded.as_ref();
        if discarded.is_some_and(|set| set.contains(sequence)) {
            return Some(DeadLetterState::Discarded);
        }
        let is_redriven = self.state.redriven.contains(sequence);
        is_redriven.then_some(DeadLetterState::Redriven)
    }

    /// Marks a failure that no redrive has read as redriven or discarded, unless it is marked or there is no room. The entry must be
    /// in the same append as the message.
    pub fn close(&mut self, sequence: u64, is_discard: bool) -> Option<RedriveEntry> {
        let redriven = &self.state.redriven;
        if redriven.contains(sequence) || !redriven.has_capacity_for(sequence) {
            return None;
        }
        let entry = RedriveEntry {
            cursor: None,
            redriven: Some(sequence),
            is_discard,
            floor: self.floor,
        };
        self.apply(&entry);
        Some(entry)
    }

    /// The progress of each redrive that has started.
    pub fn progress(&self) -> Vec<RedriveProgress> {
        self.state
            .cursors
            .values()
            .map(|cursor| cursor.progress.clone())
            .collect()
    }

    /// The totals since the subscription was created.
    pub fn not_redriven(&self) -> NotRedriven {
        let cursors = self.state.cursors.values();
        cursors.fold(self.state.evicted, |sum, cursor| sum.plus(&cursor.progress))
    }

    /// Whether dead letters are buffered or being read.
    pub fn has_messages(&self) -> bool {
        self.reading.is_some() || self.scans.values().any(|scan| !scan.buffer.is_empty())
    }

    /// When the next read, query or message is due. Work that was already due at the last poll is blocked
    /// by something other than time, and needs no timer.
    pub fn next_wake(&self) -> Option<Monotonic> {
        let due = self
            .scans
            .values()
            .map(|scan| match (scan.buffer.is_empty(), scan.read_end) {
                (false, _) => scan.next_message,
                (true, Some(_)) => self.polled_at.plus_ms(1),
                (true, None) => scan.next_read,
            });
        let queries = self
            .scans
            .values()
            .filter_map(|scan| scan.next_query(self.polled_at));
        due.chain(queries).filter(|at| *at > self.polled_at).min()
    }

    /// The memory in use, including the read in progress, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let buffered: usize = self.scans.values().map(|scan| scan.buffer_bytes).sum();
        let sets = self.state.discarded.iter().chain([&self.state.redriven]);
        let marks: usize = sets.map(SequenceSet::memory_bytes).sum();
        buffered + self.reading.map_or(0, |_| READ_BYTES) + marks
    }
}

fn running<'a>(id: RedriveId, cx: &ShareContext<'a>) -> Option<&'a Redrive> {
    cx.subscription
        .redrives
        .iter()
        .find(|redrive| redrive.id == id && redrive.state == RedriveState::Running)
}

/// The number of retry logs that share the rate of a redrive when it starts.
fn sharing_partitions(redrive: &Redrive, cx: &ShareContext) -> u32 {
    match (redrive.filter.partition, cx.image.topic(cx.log.topic)) {
        (None, Some(topic)) => topic.partition_count(),
        _ => 1,
    }
}

/// Whether the dead letters of one source partition can be in any partition of their topic. A deleted topic may have had any
/// routing.
fn is_placed_by_key(redrive: &Redrive, cx: &ShareContext) -> bool {
    let topic = redrive.dead_letter_topic;
    let is_deleted = cx.image.topic(topic).is_none();
    cx.image.dead_letter_routing(topic).is_some() || (is_deleted && holds(Rule::DeadLetterPlaced))
}

fn is_scope_deleted(redrive: &Redrive, cx: &ShareContext) -> bool {
    [redrive.origin, redrive.dead_letter_topic]
        .iter()
        .any(|id| cx.image.topic(*id).is_none())
}

/// The time in which `redrive` may deliver this many messages, in microseconds.
fn duration_us(messages: u32, redrive: &Redrive) -> u64 {
    u64::from(messages) * 1_000_000 / u64::from(redrive.rate_per_s.max(1))
}
