//! Reads parked messages, chunks and dead letters from the retry log, and buffers them by log offset.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use corelog_batch::BatchHeader;

use super::reads::Reader;
use crate::share::message::Message;
use crate::share::tables::entry::{Chunk, CopyRef, ParkedMessage, Reason};
use crate::share::tables::journal::read_copies;
use crate::share::tables::parked::Parked;
use crate::share::{CallResult, CallToken, ShareContext};

/// Copies that are at most this many log offsets apart share a read.
const MERGE_DISTANCE: u64 = 64;

/// The estimated size of an entry, without the content of a message.
const ENTRY_BYTES: usize = 96;

/// An upper estimate of the size of the header and the last entries of a batch.
const BATCH_OVERHEAD_BYTES: usize = 256;

/// The value of [`Copies::density`] at which a batch has the size of its chunk.
const DENSITY_UNIT: usize = 1 << 10;

const MESSAGE_OVERHEAD_BYTES: usize = 2 * size_of::<Message>();

/// The readers of the source have lower ids.
const FIRST_READER_ID: u8 = 16;

#[derive(Debug, Default)]
pub struct Copies {
    messages: BTreeMap<u64, Message>,
    pub bytes: usize,
    pub readers: Vec<Reader>,
    /// The copies to keep from the reads in flight, and their sizes.
    requested: BTreeMap<u64, usize>,
    /// The sizes of the large chunks in those reads, by log offset.
    chunk_sizes: BTreeMap<u64, usize>,
    /// The stored size of recent chunks in relation to their messages, which compression reduces. A read that is too short for its
    /// batch is repeated, so this is an upper estimate.
    density: Option<usize>,
    /// The copies of the source offsets below this one may be those of aborted records (see `changes::aborted`).
    doubted_end: u64,
    /// The source offset and the log offset of each such copy that is buffered, and has not been checked.
    doubted: BTreeSet<(u64, u64)>,
}

impl Copies {
    pub fn memory_bytes(&self) -> usize {
        self.bytes + self.readers.iter().map(Reader::memory_bytes).sum::<usize>()
    }

    pub fn is_reading(&self) -> bool {
        self.readers.iter().any(Reader::is_reading)
    }

    pub fn get(&self, copy: CopyRef) -> Option<&Message> {
        self.messages.get(&copy.log_offset)
    }

    pub fn has_chunk(&self, chunk: &Chunk) -> bool {
        chunk.copies().all(|copy| self.get(copy).is_some())
    }

    /// Like [`Self::get`], unless the content has yet to be read from the source, or checked against it.
    pub fn deliverable(&self, copy: CopyRef) -> Option<&Message> {
        self.get(copy)
            .filter(|message| !message.history.is_content_omitted)
            .filter(|message| !self.doubted.contains(&(message.offset.0, copy.log_offset)))
    }

    /// Withholds the copies of the source offsets below `end`, each until it is [confirmed](Self::confirm).
    pub fn doubt_below(&mut self, end: u64) {
        if core::mem::replace(&mut self.doubted_end, end) != end {
            let all = self
                .messages
                .iter()
                .map(|(log_offset, message)| (message.offset.0, *log_offset));
            self.doubted = all.filter(|(offset, _)| *offset < end).collect();
        }
    }

    /// The source offset and the log offset of the first withheld copy at or after `from`.
    pub fn next_doubted(&self, from: (u64, u64)) -> Option<(u64, u64)> {
        self.doubted.range(from..).next().copied()
    }

    /// Makes a copy deliverable for as long as it is buffered.
    pub fn confirm(&mut self, offset: u64, copy: CopyRef) {
        self.doubted.remove(&(offset, copy.log_offset));
    }

    /// The next retry, if its copy is buffered and has no content.
    pub fn next_omitted(&self, parked: &Parked, now_ms: u64) -> Option<(u64, ParkedMessage)> {
        let (offset, row) = parked.due(Reason::Retry, now_ms).next()?;
        self.get(row.copy)?
            .history
            .is_content_omitted
            .then_some((offset, row))
    }

    /// Replaces a buffered copy that has no content with its source record, and keeps its history.
    pub fn restore(&mut self, copy: CopyRef, mut message: Message) {
        if let Some(omitted) = self.take(copy) {
            message.history = omitted.history;
            message.history.is_content_omitted = false;
            self.insert(copy.log_offset, message);
        }
    }

    pub fn insert(&mut self, log_offset: u64, message: Message) {
        self.bytes += memory_of(&message);
        if message.offset.0 < self.doubted_end {
            self.doubted.insert((message.offset.0, log_offset));
        }
        let replaced = self.messages.insert(log_offset, message);
        self.bytes -= replaced.as_ref().map_or(0, memory_of);
    }

    pub fn take(&mut self, copy: CopyRef) -> Option<Message> {
        let message = self.messages.remove(&copy.log_offset)?;
        self.bytes -= memory_of(&message);
        self.doubted.remove(&(message.offset.0, copy.log_offset));
        Some(message)
    }

    /// Keeps only the copies that `is_kept` accepts, given their log offsets.
    pub fn retain(&mut self, mut is_kept: impl FnMut(u64, &Message) -> bool) {
        self.messages
            .retain(|log_offset, message| is_kept(*log_offset, message));
        self.bytes = self.messages.values().map(memory_of).sum();
        self.doubted
            .retain(|(_, log_offset)| self.messages.contains_key(log_offset));
    }

    /// Starts a round of reads for the uncached `copies` and `chunks`, of which the first are the most urgent.
    pub fn load(
        &mut self,
        copies: &[CopyRef],
        chunks: &[Chunk],
        read_bytes: usize,
        cx: &mut ShareContext,
    ) {
        let chunks = Vec::from_iter(chunks.iter().filter(|chunk| !self.has_chunk(chunk)));
        // A large chunk has a batch of its own, and any other copy can be anywhere in its batch.
        let (large, small): (Vec<&Chunk>, _) = chunks
            .iter()
            .partition(|chunk| chunk.bytes as usize >= cx.settings.append_bytes);
        let mut single = Vec::from(copies);
        single.extend(small.iter().flat_map(|chunk| chunk.copies()));
        single.retain(|copy| self.get(*copy).is_none());
        let slack_bytes = cx.settings.append_bytes + BATCH_OVERHEAD_BYTES;
        let mut unassigned =
            BTreeMap::from_iter(single.iter().map(|copy| (copy.log_offset, copy.bytes)));
        self.requested = unassigned.clone();
        let spans = single.iter().filter_map(|copy| {
            let bytes = take_span(copy.log_offset, &mut unassigned, read_bytes)?;
            Some((copy.log_offset, read_bytes.min(bytes + slack_bytes), bytes))
        });
        let density = self.density.unwrap_or(DENSITY_UNIT);
        let whole = large.iter().map(|chunk| {
            let bytes = chunk.bytes as usize;
            let stored_bytes = bytes * density / DENSITY_UNIT + BATCH_OVERHEAD_BYTES;
            (chunk.log_offset, stored_bytes, bytes)
        });
        let mut reads = 0;
        let mut total_bytes = 0;
        for (log_offset, bytes_max, content_bytes) in spans.chain(whole) {
            if reads == cx.settings.copy_reads_max.min(128) || total_bytes >= 2 * read_bytes {
                break;
            }
            if reads == self.readers.len() {
                self.readers
                    .push(Reader::new(FIRST_READER_ID + reads as u8));
            }
            self.readers[reads].read(cx.log, log_offset, bytes_max, cx);
            reads += 1;
            total_bytes += content_bytes;
        }
        let sizes = large
            .iter()
            .map(|chunk| (chunk.log_offset, chunk.bytes as usize));
        self.chunk_sizes = sizes.collect();
        let in_large = large.iter().flat_map(|chunk| chunk.copies());
        self.requested
            .extend(in_large.map(|copy| (copy.log_offset, copy.bytes)));
        for unused in &mut self.readers[reads..] {
            unused.is_failing = false;
        }
    }

    pub fn on_response(
        &mut self,
        token: CallToken,
        result: CallResult,
        parked: &Parked,
        cx: &ShareContext,
    ) {
        let Some(index) = self.readers.iter().position(|reader| reader.owns(token)) else {
            return;
        };
        let read = self.readers[index].on_response(result, cx);
        if let Some(bytes) = self.chunk_sizes.get(&read.offset)
            && let Some(Ok(header)) = read.batches.first().map(|batch| BatchHeader::parse(batch))
        {
            let stored_bytes = header.batch_bytes().saturating_sub(BATCH_OVERHEAD_BYTES);
            let observed = (stored_bytes * DENSITY_UNIT / bytes).min(DENSITY_UNIT);
            let density = self.density.unwrap_or(DENSITY_UNIT);
            self.density = Some((observed + observed / 64).max(density - density / 16));
        }
        let requested = &self.requested;
        let is_wanted = |offsets: Range<u64>| requested.range(offsets).next().is_some();
        let mut found = Vec::new();
        let result = read.batches.iter().try_for_each(|batches| {
            read_copies(batches, is_wanted, |offset, copy| {
                found.push((offset, copy))
            })
        });
        for (offset, copy) in found {
            self.requested.remove(&offset);
            if let Some(mut message) = copy {
                let row = parked
                    .get(message.offset.0)
                    .filter(|row| row.copy.log_offset == offset);
                if let Some(history) = row.and_then(|_| parked.history(message.offset.0)) {
                    message.history = history;
                }
                self.insert(offset, message);
            }
        }
        if result.is_err() {
            self.readers[index].fail(cx);
        } else if self.requested.contains_key(&read.offset) {
            self.readers[index].back_off(cx);
        }
    }
}

/// Removes the copy at `log_offset` and its close successors from `unassigned`. Returns the estimated size of their part of the log.
fn take_span(
    log_offset: u64,
    unassigned: &mut BTreeMap<u64, usize>,
    bytes_max: usize,
) -> Option<usize> {
    let mut span_bytes = unassigned.remove(&log_offset)?;
    let mut last = log_offset;
    while span_bytes < bytes_max
        && let Some((&next, &bytes)) = unassigned.range(last..=last + MERGE_DISTANCE).next()
    {
        // Most entries between two copies are rows.
        span_bytes += bytes + (next - last) as usize * ENTRY_BYTES;
        unassigned.remove(&next);
        last = next;
    }
    Some(span_bytes)
}

pub fn copy_memory_bytes(copy: CopyRef) -> usize {
    copy.bytes + MESSAGE_OVERHEAD_BYTES
}

pub fn chunk_memory_bytes(chunk: Chunk) -> usize {
    chunk.bytes as usize + usize::from(chunk.count) * MESSAGE_OVERHEAD_BYTES
}

fn memory_of(message: &Message) -> usize {
    message.bytes() + MESSAGE_OVERHEAD_BYTES
}

/// The first copies that fit into `bytes_max` of memory, and at least one.
pub fn within(
    copies: impl Iterator<Item = CopyRef>,
    bytes_max: usize,
) -> impl Iterator<Item = CopyRef> {
    let mut bytes = 0;
    copies.take_while(move |copy| {
        let is_first = bytes == 0;
        bytes += copy_memory_bytes(*copy);
        is_first || bytes <= bytes_max
    })
}
