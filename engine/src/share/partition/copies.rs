//! Reads parked messages and dead letters from the retry log, and buffers them by log offset.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::entry::Entry;
use super::journal::read_entries;
use super::parked::CopyRef;
use super::reads::Reader;
use crate::ids::PartitionId;
use crate::share::message::Message;
use crate::share::{CallResult, CallToken, ShareContext};

/// Copies that are at most this many log offsets apart share a read.
const MERGE_DISTANCE: u64 = 64;

/// The estimated size of an entry, without the content of a message.
const ENTRY_BYTES: usize = 96;

const MESSAGE_OVERHEAD_BYTES: usize = 2 * size_of::<Message>();

/// The readers of the source and of the snapshot have lower ids.
const FIRST_READER_ID: u8 = 16;

#[derive(Debug)]
pub(super) struct Copies {
    log: PartitionId,
    messages: BTreeMap<u64, Message>,
    bytes: usize,
    readers: Vec<Reader>,
    /// The copies to keep from the reads in flight, and their sizes.
    requested: BTreeMap<u64, usize>,
}

impl Copies {
    pub fn new(log: PartitionId) -> Self {
        Self {
            log,
            messages: BTreeMap::new(),
            bytes: 0,
            readers: Vec::new(),
            requested: BTreeMap::new(),
        }
    }

    pub fn cached_bytes(&self) -> usize {
        self.bytes
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes + self.readers.iter().map(Reader::memory_bytes).sum::<usize>()
    }

    pub fn readers(&self) -> &[Reader] {
        &self.readers
    }

    pub fn is_reading(&self) -> bool {
        self.readers.iter().any(Reader::is_reading)
    }

    pub fn get(&self, copy: CopyRef) -> Option<&Message> {
        self.messages.get(&copy.log_offset)
    }

    /// Like [`Self::get`], unless the content has yet to be read from the source.
    pub fn deliverable(&self, copy: CopyRef) -> Option<&Message> {
        self.get(copy)
            .filter(|message| !message.history.is_content_omitted)
    }

    /// Replaces a buffered copy that has no content with its source record, and keeps its history.
    pub fn restore(&mut self, copy: CopyRef, mut message: Message) {
        if let Some(omitted) = self.take(copy) {
            message.history = omitted.history;
            message.history.is_content_omitted = false;
            self.bytes += memory_of(&message);
            self.messages.insert(copy.log_offset, message);
        }
    }

    pub fn take(&mut self, copy: CopyRef) -> Option<Message> {
        let message = self.messages.remove(&copy.log_offset)?;
        self.bytes -= memory_of(&message);
        Some(message)
    }

    pub fn retain(&mut self, copies: &[CopyRef]) {
        let kept: BTreeSet<_> = copies.iter().map(|copy| copy.log_offset).collect();
        self.messages.retain(|offset, _| kept.contains(offset));
        self.bytes = self.messages.values().map(memory_of).sum();
    }

    /// Starts a round of reads for the uncached `copies`, of which the first are the most urgent.
    pub fn load(&mut self, copies: &[CopyRef], read_bytes: usize, cx: &mut ShareContext) {
        let missing = copies.iter().filter(|copy| self.get(**copy).is_none());
        self.requested = missing.map(|copy| (copy.log_offset, copy.bytes)).collect();
        let mut unassigned = self.requested.clone();
        let reads_max = cx.settings.copy_reads_max.min(128);
        let mut reads = 0;
        let mut total_bytes = 0;
        for copy in copies {
            if reads == reads_max || total_bytes >= 2 * read_bytes {
                break;
            }
            let Some(bytes) = unassigned.remove(&copy.log_offset) else {
                continue;
            };
            let mut last = copy.log_offset;
            let mut span_bytes = bytes;
            while span_bytes < read_bytes
                && let Some((&next, &bytes)) = unassigned.range(last..=last + MERGE_DISTANCE).next()
            {
                span_bytes += (next - last) as usize * (bytes + ENTRY_BYTES);
                unassigned.remove(&next);
                last = next;
            }
            if reads == self.readers.len() {
                self.readers
                    .push(Reader::new(self.log, FIRST_READER_ID + reads as u8));
            }
            let bytes_max = read_bytes.min(span_bytes + cx.settings.append_bytes * 3 / 2);
            self.readers[reads].read(copy.log_offset, bytes_max, cx);
            reads += 1;
            total_bytes += bytes_max;
        }
        self.readers[reads..]
            .iter_mut()
            .for_each(Reader::clear_failure);
    }

    pub fn on_response(&mut self, token: CallToken, result: CallResult, cx: &ShareContext) {
        let Some(reader) = self.readers.iter_mut().find(|reader| reader.owns(token)) else {
            return;
        };
        let read = reader.on_response(result, cx);
        let result = read.batches.iter().try_for_each(|batches| {
            read_entries(batches, |offset, bytes| {
                if self.requested.remove(&offset).is_some()
                    && let Entry::Parked(.., message) | Entry::DeadLetter(_, message) =
                        Entry::parse(bytes)?
                {
                    self.bytes += memory_of(&message);
                    self.messages.insert(offset, message);
                }
                Ok(())
            })
        });
        if result.is_err() {
            reader.fail(cx);
        } else if self.requested.contains_key(&read.offset) {
            reader.back_off(cx);
        }
    }
}

fn memory_of(message: &Message) -> usize {
    message.bytes() + MESSAGE_OVERHEAD_BYTES
}

/// The first copies that fit into `bytes_max` of memory, and at least one.
pub(super) fn within(
    copies: impl Iterator<Item = CopyRef>,
    bytes_max: usize,
) -> impl Iterator<Item = CopyRef> {
    let mut bytes = 0;
    copies.take_while(move |copy| {
        let is_first = bytes == 0;
        bytes += copy.bytes + MESSAGE_OVERHEAD_BYTES;
        is_first || bytes <= bytes_max
    })
}
