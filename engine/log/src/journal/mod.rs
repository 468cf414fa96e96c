//! The write-ahead journal of one core, which combines the small appends of many logs into one durable write
//! (`docs/decisions.md`).
//!
//! The journal lies between the logs and the disk, and keeps the guarantees of [`DiskRequest`]. It completes a small
//! append once a *record* of it is durable, and keeps the bytes in the partition's *tail* until it *flushes* them to the
//! segment in one piece. Records are written in *groups*, one at a time, to two files that alternate. Each use of a file is a
//! *generation*. Its tails are flushed in [`Turns`] during the next one, and a new header then *retires* it. After a crash, the broker applies a [`Replay`]
//! before any log opens, so the number of cores may change.
//!
//! Invariants:
//! 1. A completed write is durable in its segment or in a generation that is not retired.
//! 2. No request that could observe or overwrite a tail starts before the tail is flushed.
//! 3. No request after which other bytes could take the place of recorded ones starts before those records are retired or
//!    canceled. A cancellation is written in two groups, because a corrupt last group looks like a torn one.
//! 4. Every byte of a tail is in one of two generations, queued for one, or part of one blocked append. This bounds memory
//!    and replay.
//! 5. A failed flush fails the log: through a request that waits for it, or else its next write. The tail is kept, and
//!    written again in full.
//! 6. No record is written before both files have their full size and a marker outside their directory names them. A replay
//!    therefore notices a file that is missing, truncated or from another journal.
//! 7. The marker names only a generation that both files have durably reached. No append waits for its update.
//! 8. The counts of queued bytes, unwritten records and flushes equal their recomputed values.

mod format;
mod partition;
mod set;
#[cfg(test)]
mod tests;
mod turns;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;
use alloc::vec::Vec;

use bytes::{Buf, Bytes};
use corelog_base::disk::{
    DiskError, DiskReply, DiskRequest, DiskResult, FileId, LogFile, OperationId, journal_directory,
};
use corelog_base::ids::{CoreIndex, Offset, PartitionId, Position};
use corelog_base::invariants::{Checker, invariant, invariant_eq};
use corelog_base::limits::BLOCK_BYTES;
use corelog_base::mutations::{Rule, holds};
use corelog_base::partition_map::PartitionMap;
use corelog_base::time::Monotonic;
use hashbrown::HashSet;

use super::operations::SmallAppend;
use super::{DiskQueue, IssuedRequest, OperationIds};
pub use format::Replay;
use format::{Header, Marker, RECORD_HEADER_BYTES, Record, encode_group};
use partition::{Blocked, JournaledPartition};
pub use set::Journals;
use turns::Turns;

const BLOCK: u64 = BLOCK_BYTES as u64;
/// A group takes no more records once it has this many bytes.
const GROUP_BYTES: usize = 2 << 20;
/// With several tenants, appends are written directly while this many bytes are queued, because only the disk queue is fair.
const SHARED_QUEUE_BYTES: usize = 512 << 10;
/// An append with more new bytes gets no record, because writing them twice costs more than a separate write.
const RECORD_BYTES_MAX: u64 = 24 << 10;
/// A tail of this many bytes is flushed.
const TAIL_BYTES: usize = 512 << 10;
/// A tail of this many bytes is flushed in its turn. The tails of an even load would otherwise all reach [`TAIL_BYTES`] at once.
const TURN_TAIL_BYTES: usize = TAIL_BYTES - turns::INTERVAL_BYTES_MAX as usize;
/// Paced flushes start while fewer than this many writes and bytes are in flight, because groups queue behind them.
const FLUSHES_MAX: Flushes = Flushes {
    count: 16,
    bytes: 1 << 20,
};
/// How long the journal stays in use after enough logs have written at once, and how long it waits after an error.
const HOLD_MS: u64 = 1_000;
/// Appends of one step share a group without waiting for each other, so this many times fewer of them justify the journal.
const SIMULTANEOUS_WEIGHT: usize = 4;

/// The configuration of a core's journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalSettings {
    /// The size of both files together, in bytes. Zero disables the journal.
    pub bytes: u64,
    /// The journal is used once this many logs have a small write in flight. Fewer are served faster by direct writes. If a
    /// quarter as many, and at least two, start a write of less than 8 KiB in the same step, it is used for such writes only.
    pub partitions_min: usize,
    /// A random number that clients cannot learn.
    pub salt: u64,
}

impl JournalSettings {
    fn file_bytes(&self) -> u64 {
        (self.bytes / 2).max(2 * BLOCK)
    }
}

impl Default for JournalSettings {
    fn default() -> Self {
        Self {
            bytes: 64 << 20,
            partitions_min: 8,
            salt: u64::MAX,
        }
    }
}

/// The counters of a core's journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalCounters {
    /// Appends that the journal has made durable.
    pub appends: u64,
    /// Groups written.
    pub writes: u64,
    /// Tails written to their segments.
    pub flushes: u64,
    /// Small appends that were written directly because the journal was full.
    pub overflows: u64,
    /// Failed writes of groups, headers and tails.
    pub failures: u64,
}

/// A number of flushes and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Flushes {
    count: usize,
    bytes: usize,
}

/// When the tails of the previous generation are flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DrainPace {
    InTurns,
    AtOnce,
}

/// The next step after the first two headers (invariant 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setup {
    Resize(u8),
    WriteMarker,
    Done,
}

/// The purpose of one of the journal's own requests.
#[derive(Debug)]
enum Task {
    /// Lets the other appends of this reactor iteration join the next group.
    Yield,
    Group {
        generation: u64,
        position: u64,
        records: Vec<Record>,
    },
    Header,
    /// One step of [`Setup`], and the step that follows it.
    Setup(Setup),
    /// Raises the generation in the marker.
    Marker,
    Flush {
        partition: PartitionId,
        generation: u64,
        end: u64,
        bytes: usize,
    },
}

/// The journal of one core.
#[derive(Debug)]
pub struct Journal {
    settings: JournalSettings,
    directory: PartitionId,
    partitions: PartitionMap<JournaledPartition>,
    tasks: BTreeMap<OperationId, Task>,
    /// The results of the logs' operations that the owner has not taken yet.
    completions: VecDeque<(OperationId, DiskResult)>,
    /// Small appends in flight, whether journaled or not.
    appends: HashSet<OperationId, ahash::RandomState>,
    in_use_until: Monotonic,
    /// Until this time, so many appends are in flight that those which are not tiny get records too.
    crowded_until: Monotonic,
    /// No group is written before this time.
    paused_until: Monotonic,
    /// When a failed header or paced flush is written again.
    retry_at: Option<Monotonic>,
    queued: VecDeque<Record>,
    queued_bytes: usize,
    /// The generation, position and sequence number of the next group.
    generation: u64,
    position: u64,
    sequence: u64,
    /// Whether the current generation may have data records.
    has_data: bool,
    /// The number of generations whose headers are durable.
    headers: u64,
    setup: Setup,
    is_writing_group: bool,
    /// Whether a header or a step of the setup is in flight.
    is_writing_header: bool,
    /// The generation in the last update of the marker, which may have failed.
    marked_generation: u64,
    is_writing_marker: bool,
    /// The partitions whose tails may have bytes of the previous generation, and the position at which those end.
    draining: BTreeMap<PartitionId, u64>,
    drain_pace: DrainPace,
    turns: Turns,
    due: VecDeque<PartitionId>,
    /// The flushes in flight.
    flushes: Flushes,
    counters: JournalCounters,
}

impl Journal {
    /// Creates the journal of a core whose journal directory is empty.
    pub fn new(settings: JournalSettings, core: CoreIndex) -> Self {
        Self {
            settings,
            directory: journal_directory(core),
            partitions: PartitionMap::default(),
            tasks: BTreeMap::new(),
            completions: VecDeque::new(),
            appends: HashSet::with_hasher(ahash::RandomState::with_seeds(1, 2, 3, 4)),
            in_use_until: Monotonic::default(),
            crowded_until: Monotonic::default(),
            paused_until: Monotonic::default(),
            retry_at: None,
            queued: VecDeque::new(),
            queued_bytes: 0,
            generation: 0,
            position: BLOCK,
            sequence: 0,
            has_data: false,
            headers: 0,
            setup: Setup::Resize(0),
            is_writing_group: false,
            is_writing_header: false,
            marked_generation: 0,
            is_writing_marker: false,
            draining: BTreeMap::new(),
            drain_pace: DrainPace::InTurns,
            turns: Turns::new(settings.file_bytes() / 2, settings.salt),
            due: VecDeque::new(),
            flushes: Flushes::default(),
            counters: JournalCounters::default(),
        }
    }

    /// The totals since the core started.
    pub fn counters(&self) -> JournalCounters {
        self.counters
    }

    /// Whether enough logs have recently had small writes in flight at once.
    fn is_in_use(&self, now: Monotonic) -> bool {
        now < self.in_use_until
    }

    /// The bytes that have yet to be written to their segments. Takes time proportional to the number of partitions.
    pub fn unflushed_bytes(&self) -> usize {
        self.partitions
            .iter()
            .map(|(_, partition)| partition.tail.bytes())
            .sum()
    }

    /// Whether the segments are complete without a replay, or an error prevents that.
    pub fn is_idle(&self) -> bool {
        self.tasks.is_empty() && (self.partitions.is_empty() || self.retry_at.is_some())
    }

    /// Whether [`Journal::next_completion`] has a result.
    pub fn has_completions(&self) -> bool {
        !self.completions.is_empty()
    }

    /// Takes the next result that the owner must pass to its log.
    pub fn next_completion(&mut self, now: Monotonic) -> Option<(OperationId, DiskResult)> {
        let (operation, mut result) = self.completions.pop_front()?;
        if self.appends.remove(&operation) && self.is_in_use(now) {
            result = result.map(|_| DiskReply::Journaled);
        }
        Some((operation, result))
    }

    /// Takes over the logs' requests among the effects from index `first` on, where necessary. Unless `is_enabled`, no
    /// append is journaled, and the journal empties itself. `is_shared` means that the cluster has several tenants.
    pub fn intercept(
        &mut self,
        first: usize,
        is_enabled: bool,
        is_shared: bool,
        now: Monotonic,
        queue: &mut dyn DiskQueue,
    ) {
        let is_enabled = is_enabled && self.settings.bytes > 0 && now >= self.paused_until;
        let simultaneous = queue.operations().take_tiny_appends();
        if !is_enabled {
            self.in_use_until = Monotonic::default();
        } else if simultaneous >= (self.settings.partitions_min / SIMULTANEOUS_WEIGHT).max(2) {
            self.in_use_until = now.plus_ms(HOLD_MS);
        }
        let mut blocked = Vec::new();
        let is_taken = &mut |operations: &OperationIds, issued: &mut IssuedRequest| {
            let IssuedRequest {
                operation,
                request,
                background,
            } = issued;
            if is_enabled
                && let Some(append) = operations.small_append(*operation)
                && self.append(*operation, request, append, (is_shared, now), &mut blocked)
            {
                return true;
            }
            let id = request.partition();
            let Some(partition) = self.partitions.get_mut(&id) else {
                return false;
            };
            if let Some(result) = immediate_result(partition, request) {
                self.completions.push_back((*operation, result));
            } else if (partition.needs_flush(request) && holds(Rule::TailFlushedFirst))
                || partition.invalidates_records(request)
            {
                let request = core::mem::replace(request, DiskRequest::Yield { partition: id });
                partition.blocked.push(Blocked {
                    operation: *operation,
                    request: Some(request),
                    background: *background,
                });
                blocked.push(id);
            } else {
                return false;
            }
            true
        };
        queue.take_from(first, is_taken);
        blocked.into_iter().for_each(|id| self.unblock(id, queue));
    }

    /// Takes over an append whose new bytes start at `from`: queues its record, or adds its partition to `blocked` so that a
    /// flush completes it. Returns false if it must be written directly.
    fn append(
        &mut self,
        operation: OperationId,
        request: &mut DiskRequest,
        SmallAppend { from, crc, is_tiny }: SmallAppend,
        (is_shared, now): (bool, Monotonic),
        blocked: &mut Vec<PartitionId>,
    ) -> bool {
        let DiskRequest::Write {
            file,
            position,
            parts,
        } = request
        else {
            unreachable!("an append is a write");
        };
        let LogFile::Segment(base) = file.file else {
            unreachable!("an append writes to a segment");
        };
        self.appends.insert(operation);
        if self.appends.len() >= self.settings.partitions_min {
            self.in_use_until = now.plus_ms(HOLD_MS);
            self.crowded_until = self.in_use_until;
        }
        if now >= self.in_use_until || self.setup != Setup::Done {
            return false;
        }
        let end = position.get() + parts.iter().map(Bytes::len).sum::<usize>() as u64;
        assert!(end > from, "append without new bytes");
        let is_full = self.position + self.queued_bytes as u64 >= self.file_bytes()
            && !self.can_rotate()
            || self.queued_bytes as u64 >= self.file_bytes()
            || is_shared && self.queued_bytes >= SHARED_QUEUE_BYTES;
        let is_small = end - from <= RECORD_BYTES_MAX && (is_tiny || now < self.crowded_until);
        self.counters.overflows += u64::from(is_small && is_full);
        let id = file.partition;
        let is_recorded = is_small && !is_full;
        if !is_recorded
            && self
                .partitions
                .get(&id)
                .is_none_or(|partition| partition.tail.is_empty())
        {
            return false;
        }
        let partition = self.partitions.get_or_default(id);
        let tail = &mut partition.tail;
        let is_contiguous = tail.is_empty() || (tail.base, tail.end()) == (base, from);
        if !is_contiguous || !partition.blocked.is_empty() || partition.error.is_some() {
            return false;
        }
        let mut parts = core::mem::take(parts);
        let was_empty = tail.is_empty();
        if was_empty {
            tail.base = base;
            tail.start = position.get();
        }
        // The write starts with the durable bytes of its first block.
        let mut durable_bytes = (from - position.get()) as usize;
        parts.retain_mut(|part| {
            let skipped = durable_bytes.min(part.len());
            durable_bytes -= skipped;
            if was_empty {
                tail.push(part.clone());
            } else if skipped < part.len() {
                tail.push(part.slice(skipped..));
            }
            part.advance(skipped);
            !part.is_empty()
        });
        if !is_recorded {
            // The tail has to be written first in any case, so one write serves both.
            partition.blocked.push(Blocked {
                operation,
                request: None,
                background: false,
            });
            blocked.push(id);
            return true;
        }
        if tail.bytes() >= TAIL_BYTES
            && !partition.is_flushing
            && !core::mem::replace(&mut partition.is_due, true)
        {
            self.due.push_back(id);
        }
        let bytes = RECORD_HEADER_BYTES + (end - from) as usize;
        if !partition.has_records() {
            partition.first_base = base;
        }
        partition.first_base = partition.first_base.min(base);
        partition.unwritten += 1;
        partition.cancellations = 0;
        self.queued_bytes += bytes;
        self.queued.push_back(Record {
            partition: id,
            operation: Some(operation),
            base,
            position: from,
            parts,
            crc,
            bytes,
        });
        true
    }

    /// Starts a partition's blocked requests, or what they wait for.
    fn unblock(&mut self, id: PartitionId, queue: &mut dyn DiskQueue) {
        let Some(partition) = self.partitions.get_mut(&id) else {
            return;
        };
        if !partition.tail.is_empty() {
            if !partition.blocked.is_empty() {
                self.flush(id, queue);
            }
            return;
        }
        for blocked in core::mem::take(&mut partition.blocked) {
            match blocked.request {
                None => (self.completions).push_back((blocked.operation, Ok(DiskReply::Done))),
                Some(ref request)
                    if partition.has_records()
                        && partition.invalidates_records(request)
                        && holds(Rule::RecordsCanceled) =>
                {
                    partition.blocked.push(blocked)
                }
                Some(request) => queue.emit(IssuedRequest {
                    operation: blocked.operation,
                    request,
                    background: blocked.background,
                }),
            }
        }
        if partition.is_empty() {
            self.partitions.remove(&id);
        } else if !partition.blocked.is_empty() && partition.unwritten == 0 {
            partition.unwritten += 1;
            self.queued_bytes += RECORD_HEADER_BYTES;
            self.queued.push_back(Record {
                partition: id,
                operation: None,
                base: Offset::ZERO,
                position: 0,
                parts: Vec::new(),
                crc: 0,
                bytes: RECORD_HEADER_BYTES,
            });
        }
    }

    /// Writes a partition's tail to its segment, unless that is in progress.
    fn flush(&mut self, id: PartitionId, queue: &mut dyn DiskQueue) {
        let partition = self.partitions.get_mut(&id);
        let Some(partition) =
            partition.filter(|partition| !partition.is_flushing && !partition.tail.is_empty())
        else {
            return;
        };
        partition.is_flushing = true;
        let tail = &partition.tail;
        // An incomplete block would be copied and written again by the next flush, so it stays unless something waits for it.
        let blocks_end = tail.end() - tail.end() % BLOCK;
        let is_enough = partition.blocked.is_empty()
            && blocks_end > tail.start
            && self.draining.get(&id).is_none_or(|end| *end <= blocks_end);
        let end = if is_enough { blocks_end } else { tail.end() };
        let bytes = (end - tail.start) as usize;
        let request = DiskRequest::Write {
            file: FileId {
                partition: id,
                file: LogFile::Segment(tail.base),
            },
            position: Position(tail.start),
            parts: tail.parts(end),
        };
        self.flushes.count += 1;
        self.flushes.bytes += bytes;
        let task = Task::Flush {
            partition: id,
            generation: self.generation,
            end,
            bytes,
        };
        self.submit(task, request, queue);
    }

    /// Issues the journal's own requests. The owner calls it at the end of each step.
    pub fn advance(&mut self, now: Monotonic, queue: &mut dyn DiskQueue) {
        if !self.queued.is_empty() && !self.is_writing_group && now >= self.paused_until {
            self.is_writing_group = true;
            let partition = self.directory;
            self.submit(Task::Yield, DiskRequest::Yield { partition }, queue);
        }
        let is_in_use = self.is_in_use(now);
        let is_finished = self.position >= self.file_bytes() || (self.has_data && !is_in_use);
        if is_finished && self.can_rotate() {
            self.generation += 1;
            self.position = BLOCK;
            self.has_data = false;
            let unflushed = self
                .partitions
                .iter()
                .filter(|(_, partition)| !partition.tail.is_empty());
            self.draining
                .extend(unflushed.map(|(id, partition)| (id, partition.tail.end())));
            self.drain_pace = DrainPace::InTurns;
        }
        self.schedule_flushes(now);
        while self.flushes.count < FLUSHES_MAX.count
            && self.flushes.bytes < FLUSHES_MAX.bytes
            && let Some(id) = self.due.pop_front()
        {
            if let Some(partition) = self.partitions.get_mut(&id) {
                partition.is_due = false;
                self.flush(id, queue);
            }
        }
        self.update_marker(queue);
        if self.is_writing_header || self.retry_at.is_some() {
            return;
        }
        if !self.can_rotate()
            && (is_in_use || self.headers >= 2)
            && (self.draining.is_empty() || !holds(Rule::FlushedBeforeRetired))
        {
            self.write_header(queue);
        } else if is_in_use && self.headers >= 2 {
            self.advance_setup(queue);
        }
    }

    fn file_bytes(&self) -> u64 {
        self.settings.file_bytes()
    }

    /// Whether the other file is ready for the next generation.
    fn can_rotate(&self) -> bool {
        self.headers == self.generation + 2
    }

    fn schedule_flushes(&mut self, now: Monotonic) {
        while let Some(id) = self.turns.next(&self.partitions) {
            let is_draining = self.draining.contains_key(&id);
            let partition = self.partition(id);
            if (is_draining || partition.tail.bytes() >= TURN_TAIL_BYTES)
                && !core::mem::replace(&mut partition.is_due, true)
            {
                self.due.push_back(id);
            }
        }
        // Without groups there are no turns. A round can also take longer than planned, if partitions have left during it.
        let is_late = !self.is_in_use(now) || self.position >= self.file_bytes() / 4 * 3;
        let has_failed = self.retry_at.take_if(|at| *at <= now).is_some();
        if has_failed || (is_late && self.drain_pace == DrainPace::InTurns) {
            self.drain_pace = DrainPace::AtOnce;
            self.schedule_draining();
        }
    }

    fn schedule_draining(&mut self) {
        for id in self.draining.keys() {
            if let Some(partition) = self.partitions.get_mut(id)
                && !core::mem::replace(&mut partition.is_due, true)
            {
                self.due.push_back(*id);
            }
        }
    }

    fn file(&self, generation: u64) -> (FileId, Header) {
        let partition = self.directory;
        let file = LogFile::Journal((generation % 2) as u8);
        let salt = self.settings.salt;
        (FileId { partition, file }, Header { generation, salt })
    }

    fn write_header(&mut self, queue: &mut dyn DiskQueue) {
        let (file, header) = self.file(self.headers);
        let request = match (self.headers, header.encode()) {
            // A file never exists without a header, so a blank header is corruption.
            (0 | 1, content) => DiskRequest::Replace { file, content },
            (_, content) => DiskRequest::Write {
                file,
                position: Position(0),
                parts: vec![content],
            },
        };
        self.is_writing_header = true;
        self.submit(Task::Header, request, queue);
    }

    fn advance_setup(&mut self, queue: &mut dyn DiskQueue) {
        let (request, next) = match self.setup {
            Setup::Resize(index) => {
                let request = DiskRequest::Truncate {
                    file: self.file(index.into()).0,
                    length_bytes: self.file_bytes(),
                };
                match index {
                    0 => (request, Setup::Resize(1)),
                    _ => (request, Setup::WriteMarker),
                }
            }
            Setup::WriteMarker => (self.marker_request(), Setup::Done),
            Setup::Done => return,
        };
        self.is_writing_header = true;
        self.submit(Task::Setup(next), request, queue);
    }

    /// Lets a replay notice an older copy of both files (invariant 7).
    fn update_marker(&mut self, queue: &mut dyn DiskQueue) {
        let oldest = self.headers.saturating_sub(2);
        if oldest > self.marked_generation && self.setup == Setup::Done && !self.is_writing_marker {
            self.marked_generation = oldest;
            self.is_writing_marker = true;
            self.submit(Task::Marker, self.marker_request(), queue);
        }
    }

    fn marker_request(&self) -> DiskRequest {
        let marker = Marker {
            salt: self.settings.salt,
            file_bytes: self.file_bytes(),
            generation: self.marked_generation,
        };
        DiskRequest::Replace {
            file: FileId {
                partition: self.directory,
                file: LogFile::JournalMarker,
            },
            content: marker.encode(),
        }
    }

    fn write_group(&mut self, queue: &mut dyn DiskQueue) {
        invariant_eq!(6, self.setup, Setup::Done);
        let generation = self.generation;
        let position = self.position;
        let mut records = Vec::with_capacity(self.queued.len());
        let mut bytes = 0;
        while bytes < GROUP_BYTES
            && let Some(record) = self.queued.pop_front()
        {
            if record.operation.is_some() {
                self.has_data = true;
                self.partition(record.partition).generation = Some(generation);
            }
            bytes += record.bytes;
            records.push(record);
        }
        let (file, header) = self.file(generation);
        let request = DiskRequest::Write {
            file,
            position: Position(position),
            parts: encode_group(&mut records, header, position, self.sequence),
        };
        let group_bytes = request.device_bytes();
        self.queued_bytes -= bytes;
        self.position += group_bytes;
        self.turns.on_group(group_bytes);
        let task = Task::Group {
            generation,
            position,
            records,
        };
        self.submit(task, request, queue);
    }

    fn submit(&mut self, task: Task, request: DiskRequest, queue: &mut dyn DiskQueue) {
        let operation = queue.push(self.directory, request, false);
        self.tasks.insert(operation, task);
    }

    fn partition(&mut self, id: PartitionId) -> &mut JournaledPartition {
        let partition = self.partitions.get_mut(&id);
        partition.expect("a partition was dropped with a record or a flush in flight")
    }

    /// Handles the result of any disk request. That of a log's request is returned by [`Journal::next_completion`].
    pub fn on_disk(
        &mut self,
        operation: OperationId,
        result: DiskResult,
        now: Monotonic,
        queue: &mut dyn DiskQueue,
    ) {
        let Some(task) = self.tasks.remove(&operation) else {
            return self.completions.push_back((operation, result));
        };
        queue.operations().finish(operation);
        self.counters.failures += u64::from(result.is_err());
        match (task, result) {
            (Task::Yield, _) => self.write_group(queue),
            (Task::Group { records, .. }, Ok(_)) => self.on_group_written(records, queue),
            (
                Task::Group {
                    generation,
                    position,
                    records,
                },
                Err(_),
            ) => {
                // The next group overwrites this one, because a replay stops at the first invalid group.
                if generation == self.generation {
                    self.position = position;
                }
                self.paused_until = now.plus_ms(HOLD_MS);
                self.in_use_until = now;
                self.on_group_failed(records, queue);
            }
            (Task::Header, Ok(_)) => self.on_header_written(queue),
            (Task::Setup(next), Ok(_)) => (self.setup, self.is_writing_header) = (next, false),
            // After a failure, the previous marker remains valid.
            (Task::Marker, _) => self.is_writing_marker = false,
            (Task::Header | Task::Setup(_), Err(_)) => {
                self.is_writing_header = false;
                self.retry_at = Some(now.plus_ms(HOLD_MS));
            }
            (
                Task::Flush {
                    partition,
                    generation,
                    end,
                    bytes,
                },
                result,
            ) => {
                self.flushes.count -= 1;
                self.flushes.bytes -= bytes;
                self.partition(partition).is_flushing = false;
                match result {
                    Ok(_) => self.on_flushed(partition, generation, end, queue),
                    Err(error) => self.on_flush_failed(partition, &error, now),
                }
                self.unblock(partition, queue);
            }
        }
    }

    fn on_group_written(&mut self, records: Vec<Record>, queue: &mut dyn DiskQueue) {
        self.is_writing_group = false;
        self.sequence += 1;
        self.counters.writes += 1;
        for record in records {
            let partition = self.partition(record.partition);
            partition.unwritten -= 1;
            if record.operation.is_none() {
                partition.cancellations += 1;
                partition
                    .generation
                    .take_if(|_| partition.cancellations > 1);
            }
            if !partition.blocked.is_empty() || partition.is_empty() {
                self.unblock(record.partition, queue);
            }
            if let Some(operation) = record.operation {
                self.counters.appends += 1;
                let result = Ok(DiskReply::Journaled);
                self.completions.push_back((operation, result));
            }
        }
    }

    /// Completes the group's appends, and the queued ones, with flushes instead.
    fn on_group_failed(&mut self, mut records: Vec<Record>, queue: &mut dyn DiskQueue) {
        self.is_writing_group = false;
        self.queued_bytes = 0;
        records.extend(self.queued.drain(..));
        for record in records {
            let partition = self.partition(record.partition);
            partition.unwritten -= 1;
            partition
                .blocked
                .extend(record.operation.map(|operation| Blocked {
                    operation,
                    request: None,
                    background: false,
                }));
            self.unblock(record.partition, queue);
        }
    }

    fn on_header_written(&mut self, queue: &mut dyn DiskQueue) {
        self.is_writing_header = false;
        self.headers += 1;
        let mut retired = Vec::new();
        self.partitions.update(.., |id, partition| {
            let generation = partition
                .generation
                .take_if(|generation| *generation < self.generation);
            retired.extend(generation.map(|_| id));
        });
        retired.into_iter().for_each(|id| self.unblock(id, queue));
    }

    fn on_flushed(
        &mut self,
        id: PartitionId,
        generation: u64,
        end: u64,
        queue: &mut dyn DiskQueue,
    ) {
        self.counters.flushes += 1;
        let tail = &mut self.partition(id).tail;
        tail.on_flushed(end);
        if tail.is_empty() || generation == self.generation {
            self.draining.remove(&id);
        } else if self.draining.contains_key(&id) {
            self.flush(id, queue);
        }
    }

    fn on_flush_failed(&mut self, id: PartitionId, error: &DiskError, now: Monotonic) {
        self.retry_at.get_or_insert(now.plus_ms(HOLD_MS));
        let partition = self.partition(id);
        let segment = LogFile::Segment(partition.tail.base);
        let deletes_tail = |blocked: &Blocked| match &blocked.request {
            Some(DiskRequest::Remove { files, .. }) => files.contains(&segment),
            request => matches!(request, Some(DiskRequest::RemoveDirectory { .. })),
        };
        // A segment that cannot be written can still be deleted. An unrecorded append must not complete after that.
        let is_deleted = partition.unwritten == 0
            && (*error == DiskError::Missing || partition.blocked.iter().any(deletes_tail));
        let failed = partition
            .blocked
            .extract_if(.., |blocked| !(is_deleted && deletes_tail(blocked)));
        let failed = Vec::from_iter(failed);
        let is_reported =
            |blocked: &Blocked| !matches!(blocked.request, Some(DiskRequest::Read { .. }));
        partition.error = (!failed.iter().any(is_reported)).then(|| error.clone());
        if is_deleted {
            partition.error.take_if(|_| !partition.blocked.is_empty());
            partition.tail.clear();
            self.draining.remove(&id);
        }
        let results = failed
            .iter()
            .map(|blocked| (blocked.operation, Err(error.clone())));
        self.completions.extend(results);
    }

    /// Panics if an invariant is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        let queued_bytes = checker.walk(&self.queued).map(|record| record.bytes);
        invariant_eq!(8, self.queued_bytes, queued_bytes.sum::<usize>());
        let mut flushes = Flushes::default();
        let mut unwritten = self.queued.len();
        for task in checker.walk(self.tasks.values()) {
            match task {
                Task::Group { records, .. } => unwritten += records.len(),
                Task::Flush { bytes, .. } => {
                    flushes.count += 1;
                    flushes.bytes += bytes;
                }
                Task::Yield | Task::Header | Task::Setup(_) | Task::Marker => {}
            }
        }
        invariant_eq!(8, self.flushes, flushes);

        self.partitions.check_invariants();
        let mut counted_flushes = 0;
        let mut counted_unwritten = 0;
        for (_, partition) in checker.walk(self.partitions.iter()) {
            partition.tail.check_invariants(checker);
            counted_flushes += usize::from(partition.is_flushing);
            counted_unwritten += partition.unwritten;
        }
        invariant_eq!(8, counted_flushes, flushes.count);
        invariant_eq!(8, counted_unwritten, unwritten);

        let headers = self.headers;
        let generation = self.generation;
        let marked = self.marked_generation;
        invariant!(
            4,
            headers <= generation + 2,
            "generation {generation} is retired by header {headers}"
        );
        invariant!(
            7,
            marked <= headers.saturating_sub(2),
            "generation {marked} is marked after {headers} headers"
        );
    }
}

/// The result of a request that needs no I/O.
fn immediate_result(
    partition: &mut JournaledPartition,
    request: &DiskRequest,
) -> Option<DiskResult> {
    match request {
        DiskRequest::Write { file, .. } if matches!(file.file, LogFile::Segment(_)) => {
            partition.error.take().map(Err)
        }
        _ => (partition.tail.read(request)).map(|bytes| Ok(DiskReply::Bytes(bytes))),
    }
}
