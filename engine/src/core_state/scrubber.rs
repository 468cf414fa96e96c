//! Reads the closed segments of every local replica at a limited rate. A read that finds a corrupt batch starts the
//! log's repair, so corruption is usually gone before a consumer or an upload reaches it.
//!
//! Invariant: at most one read is in flight.

use crate::context::Context;
use crate::ids::{Offset, PartitionId};
use crate::limits::SCAN_READ_BYTES;
use crate::log::{BatchChunks, LogError, LogPhase, ReadId, ReadStatus};
use crate::pacer::Pacer;
use crate::partition::Partitions;
use crate::time::Monotonic;

/// The cost of a replica or a failed read, in bytes. It bounds the work of one step.
const VISIT_BYTES: usize = 16 << 10;
/// The first pass starts after this delay at the latest, in milliseconds, so that it does not compete with recovery.
const FIRST_PASS_MS: u64 = 600_000;

#[derive(Debug, Default)]
pub(super) struct Scrubber {
    /// `None` between passes.
    cursor: Option<Cursor>,
    reading: Option<Reading>,
    next_pass: Option<Monotonic>,
    pacer: Pacer,
}

/// The next offset to read.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    partition: PartitionId,
    offset: Offset,
}

impl Cursor {
    fn start_of(partition: PartitionId) -> Self {
        Self {
            partition,
            offset: Offset::ZERO,
        }
    }
}

/// The read in flight.
#[derive(Clone, Copy, Debug)]
struct Reading {
    read: ReadId,
    /// The end of the segment that is being read.
    end: Offset,
}

impl Scrubber {
    /// Shortens the waits that stem from the previous rate and interval.
    pub fn reconfigure(&mut self, interval_ms: u64, now: Monotonic) {
        self.pacer.resume(now);
        self.next_pass = self.next_pass.map(|due| due.min(now.plus_ms(interval_ms)));
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        (self.cursor.is_some() && self.reading.is_none()).then(|| self.pacer.ready_at())
    }

    pub fn advance(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        let config = &cx.env.settings.config;
        if config.scrub_bytes_per_s_per_core == 0 || cx.env.is_stopping {
            if self.reading.is_none() {
                self.cursor = None;
            }
            return;
        }
        let first_pass = cx.now.plus_ms(config.scrub_interval_ms.min(FIRST_PASS_MS));
        if self.cursor.is_none() && *self.next_pass.get_or_insert(first_pass) <= cx.now {
            // A broker that restarts more often than a pass takes must not always read the same partitions.
            let is_first = self.pacer.ready_at() == Monotonic::default();
            let random = usize::from(cx.env.settings.incarnation.0[0]);
            let skipped = usize::from(is_first) * partitions.iter().len() * random / 256;
            let first = partitions.iter().nth(skipped);
            self.cursor = first.map(|replica| Cursor::start_of(replica.partition()));
            let interval_ms = if skipped > 0 {
                0
            } else {
                config.scrub_interval_ms
            };
            self.next_pass = Some(cx.now.plus_ms(interval_ms));
        }
        while self.reading.is_none()
            && self.pacer.is_ready(cx.now)
            && let Some(Cursor {
                partition: id,
                offset,
            }) = self.cursor
        {
            self.pacer
                .charge(VISIT_BYTES, config.scrub_bytes_per_s_per_core, cx.now);
            // A log repairs one segment at a time, and would ignore another corrupt one.
            if partitions
                .get(id)
                .is_some_and(|replica| replica.is_repairing())
            {
                return self.pacer.charge(1, 1, cx.now);
            }
            if self.read(id, offset, partitions, cx).is_none() {
                self.cursor = partitions.after(id).map(Cursor::start_of);
            }
        }
    }

    /// Returns `None` if the replica has nothing more to read.
    fn read(
        &mut self,
        id: PartitionId,
        offset: Offset,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) -> Option<()> {
        let replica = partitions.get_mut(id)?;
        let log = replica.log();
        let committed = replica.high_watermark();
        let offset = offset.max(log.start());
        let end = log.closed_end(offset)?.min(committed);
        if log.phase() != LogPhase::Ready || end <= offset {
            return None;
        }
        let ReadStatus::Pending(read) = replica.store.read(offset..end, SCAN_READ_BYTES, cx) else {
            return None;
        };
        self.cursor = Some(Cursor {
            partition: id,
            offset,
        });
        self.reading = Some(Reading { read, end });
        Some(())
    }

    pub fn owns_read(&self, id: PartitionId, read: ReadId) -> bool {
        self.cursor.is_some_and(|cursor| cursor.partition == id)
            && self.reading.is_some_and(|reading| reading.read == read)
    }

    /// After an error, the pass continues with the next segment, because a repair checks the rest of this one.
    pub fn on_read(&mut self, result: Result<BatchChunks, LogError>, cx: &mut Context) {
        let (Some(cursor), Some(reading)) = (&mut self.cursor, self.reading.take()) else {
            return;
        };
        let chunks = result.unwrap_or_default();
        let bytes = chunks.iter().map(|chunk| chunk.len()).sum();
        let batches = chunks
            .last()
            .cloned()
            .into_iter()
            .flat_map(corelog_batch::batches);
        let last = batches.map_while(Result::ok).last();
        let next = last.and_then(|(header, _)| Offset::from_wire(header.next_offset()));
        cursor.offset = next.unwrap_or(reading.end);
        cx.counters.store.bytes_scrubbed += bytes as u64;
        let rate = cx.env.settings.config.scrub_bytes_per_s_per_core;
        self.pacer.charge(bytes, rate, cx.now);
    }

    pub fn on_closed(&mut self, id: PartitionId) {
        if self.cursor.is_some_and(|cursor| cursor.partition == id) {
            self.reading = None;
        }
    }
}
