//! Reads a range of the source partition and decodes it into the cache.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use bytes::Bytes;
use corelog_batch::transaction::Visibility;
use corelog_batch::{HEADER_BYTES, batches};

use super::batch::BatchDecoder;
use super::cache::{Extent, SourceCache};
use super::reads::Reader;
use crate::share::state::State;
use crate::share::{CallResult, ShareContext};

#[derive(Debug)]
pub struct SourceLoader {
    pub reader: Reader,
    decoding: Option<Box<Decoding>>,
}

#[derive(Debug)]
struct Decoding {
    requested: u64,
    chunks: VecDeque<Bytes>,
    visibility: Visibility,
    decoder: Option<BatchDecoder>,
    extent: Extent,
}

impl SourceLoader {
    pub fn new(id: u8) -> Self {
        Self {
            reader: Reader::new(id),
            decoding: None,
        }
    }

    pub fn is_busy(&self) -> bool {
        self.reader.is_reading() || self.decoding.is_some()
    }

    /// The offset from which batches are being read or decoded.
    pub fn offset(&self) -> Option<u64> {
        self.decoding
            .as_ref()
            .map(|decoding| decoding.requested)
            .or(self.reader.offset())
    }

    /// Drops the batches that are being decoded.
    pub fn discard(&mut self) {
        self.decoding = None;
    }

    pub fn memory_bytes(&self) -> usize {
        self.decoding
            .as_ref()
            .map_or(self.reader.memory_bytes(), |decoding| {
                decoding.extent.bytes
                    + decoding
                        .decoder
                        .as_ref()
                        .map_or(0, BatchDecoder::memory_bytes)
            })
    }

    /// Whether a load of `offset` would start a read that probably returns records.
    pub fn would_fill(&self, offset: u64, cx: &ShareContext) -> bool {
        self.decoding.is_none()
            && self.reader.can_read(offset, cx.now.monotonic)
            && !self.reader.is_at_end(offset, cx.now.monotonic)
    }

    pub fn load(&mut self, offset: Option<u64>, bytes_max: usize, cx: &mut ShareContext) {
        match offset {
            Some(offset) if self.decoding.is_none() => {
                self.reader.read(cx.source(), offset, bytes_max, cx)
            }
            Some(_) => {}
            None => self.reader.is_failing = false,
        }
    }

    pub fn on_response(&mut self, result: CallResult, cache: &mut SourceCache, cx: &ShareContext) {
        let read = self.reader.on_response(result, cx);
        cache.log_start = cache.log_start.max(read.log_start);
        if !read.batches.is_empty() {
            let extent = Extent {
                offsets: read.offset..read.offset,
                bytes: read.batches.iter().map(Bytes::len).sum(),
                ..Extent::default()
            };
            self.decoding = Some(Box::new(Decoding {
                requested: read.offset,
                chunks: read.batches.into(),
                visibility: read.visibility,
                decoder: None,
                extent,
            }));
        }
    }

    /// Continues decoding. Batches beyond `bytes_max` of memory are discarded and read again later.
    pub fn decode(
        &mut self,
        cache: &mut SourceCache,
        bytes_max: usize,
        state: &mut State,
        cx: &ShareContext,
    ) {
        let is_complete = |decoding: &mut Box<Decoding>| {
            while state.has_budget() {
                if decoding.step(bytes_max, state).is_none() {
                    return true;
                }
            }
            false
        };
        if let Some(decoding) = self.decoding.take_if(is_complete) {
            if !decoding.has_progress() {
                self.reader.fail(cx);
            }
            cache.insert(decoding.requested, decoding.extent);
        }
    }
}

impl Decoding {
    fn has_progress(&self) -> bool {
        self.extent.offsets.end > self.requested
    }

    /// Returns `None` at the end of the extent, which an invalid batch also ends.
    fn step(&mut self, bytes_max: usize, state: &mut State) -> Option<()> {
        if let Some(decoder) = &mut self.decoder {
            if decoder.advance(state).ok()? {
                let batch = self.decoder.take()?.finish();
                let extent = &mut self.extent;
                extent.offsets = extent.offsets.start.min(batch.start())..batch.end();
                extent.bytes += batch.decoded_bytes();
                extent.batches.push(batch);
            }
            return Some(());
        }
        if self.extent.bytes >= bytes_max && self.has_progress() {
            return None;
        }
        let mut chunk = batches(self.chunks.pop_front()?);
        let (header, stored) = chunk.next()?.ok()?;
        if !chunk.rest().is_empty() {
            self.chunks.push_front(chunk.rest().clone());
        }
        if header.base_offset < 0 || header.last_offset_delta < 0 {
            return None;
        }
        let end = header.next_offset() as u64;
        let is_visible = self.visibility.is_visible(&header, &stored);
        if !is_visible && !header.attributes.is_control() {
            self.extent.aborted.push(header.base_offset as u64..end);
        }
        let has_messages = is_visible && header.record_count > 0;
        if !has_messages || end <= self.extent.offsets.end {
            state.spend(HEADER_BYTES);
            self.extent.offsets.end = self.extent.offsets.end.max(end);
        } else {
            self.decoder = Some(BatchDecoder::new(header, stored).ok()?);
        }
        Some(())
    }
}
