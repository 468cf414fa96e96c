//! Builds the leader's appends, heartbeats and resets, from the tail cache or from disk.
//!
//! A message names the epoch of the preceding record. If the log has evicted that epoch's entry, the
//! sender takes the epoch from the last batch that it sent, or else reads the record's batch.

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::peer_reads::{PeerRead, PeerReads};
use super::protocol::copy_pacer::CopyPacer;
use super::protocol::progress::{FollowerProgress, NextMessage};
use super::protocol::{Append, PeerBody, Quiesce, Reset};
use super::store::Store;
use crate::context::Context;
use crate::ids::{LeaderEpoch, Offset};
use crate::log::{BatchChunks, Preceding, ReadStatus};
use crate::time::Monotonic;

/// Sends the leader's log to one follower.
pub(super) struct Sender<'a> {
    follower: &'a mut FollowerProgress,
    store: &'a mut Store,
}

impl<'a> Sender<'a> {
    pub fn new(follower: &'a mut FollowerProgress, store: &'a mut Store) -> Self {
        Self { follower, store }
    }

    /// Sends a request to quiesce, if a heartbeat is due and the follower has nothing left to learn.
    pub fn try_quiesce(&mut self, cx: &mut Context) -> bool {
        let log = self.store.leader_offsets();
        let to = self.follower.log_id;
        let is_due = || {
            self.follower
                .next_deadline(&log, &cx.env.settings.replication)
                .is_some_and(|due| due <= cx.now)
        };
        if !self.follower.may_quiesce(&log) || !is_due() {
            return false;
        }
        let Some(address) = self.store.address_of(to, cx.env) else {
            return false;
        };
        let request = Quiesce {
            epoch: self.store.epoch,
            start: log.start,
            end: log.end,
            generation: cx.links.generation(),
            sent_at: self.follower.next_timestamp(log.high_watermark, cx.now),
        };
        self.follower.record_quiesce(request, address);
        cx.links.add_target(address, cx.now);
        self.store.send(to, PeerBody::Quiesce(request), cx);
        true
    }

    /// Sends the next message to a follower. Returns whether there may be more to send.
    pub fn send_next(&mut self, reads: &mut PeerReads, cx: &mut Context) -> bool {
        let now = cx.now;
        let settings = &cx.env.settings.replication;
        let log = self.store.leader_offsets();
        if self.follower.copy.poll_resume(now) {
            self.follower.set_paused(false);
        }
        self.follower.reset_if_below(log.start);
        // All records are deleted, so there is no batch from which to read the base offset.
        if self.follower.needs_reset_base(log.start) && log.start == log.end {
            self.follower.set_reset_base(log.start, log.start);
        }
        let next = self.follower.next_offset();
        let needs_lookup = self.needs_lookup();
        if needs_lookup {
            // The log start is about to pass this offset. The follower is reset once that is durable.
            if next < self.store.log.pending_start() || self.follower.is_reading {
                return false;
            }
            if self.follower.may_read() {
                return self.read(reads, Offset(next.get() - 1), cx);
            }
        }
        let window = self.window_bytes(cx);
        let body = match self.follower.next_message(&log, now, window, settings) {
            NextMessage::Nothing => return false,
            NextMessage::Heartbeat => {
                // Every log matches at offset zero, so the heartbeat need not wait for the lookup.
                let from = if needs_lookup { Offset::ZERO } else { next };
                PeerBody::Append(self.build_append(from, BatchChunks::new(), now))
            }
            NextMessage::Reset => self.build_reset(next, cx),
            NextMessage::Batches => return self.read(reads, next.max(log.start), cx),
        };
        self.store.send(self.follower.log_id, body, cx);
        true
    }

    /// The limit of unacknowledged bytes.
    fn window_bytes(&self, cx: &mut Context) -> usize {
        let settings = &cx.env.settings.replication;
        let catch_up = cx.peer_reads.catch_up_window_bytes(cx.now, settings);
        let fixed = if self.store.tail().covers(self.follower.next_offset()) {
            settings.window_bytes
        } else {
            catch_up
        };
        if !self.follower.fills(fixed) {
            return fixed;
        }
        fixed.max(catch_up.min(fixed) + cx.peer_reads.extend_window(self.follower, cx.env))
    }

    fn preceding(&self, offset: Offset) -> Preceding {
        let last_read = self.follower.preceding(offset);
        last_read.unwrap_or_else(|| self.store.preceding(offset))
    }

    /// Whether only the log has the epoch of the record before the follower's next offset.
    fn needs_lookup(&self) -> bool {
        let next = self.follower.next_offset();
        next > self.store.log.start() && self.preceding(next).epoch.is_none()
    }

    /// The size of the next read, or `None` while a learner waits for its rate limit.
    fn admit_read(&mut self, cx: &Context) -> Option<usize> {
        let bytes_max = cx.env.settings.replication.append_bytes;
        // Commits can depend on a voter, so throttling it would delay producers.
        if self.follower.is_voter {
            return Some(bytes_max);
        }
        let partition = self.store.partition;
        let to = self.follower.log_id;
        let Some(rate) = cx.copies.rate(partition, to, &cx.env.image, cx.now) else {
            self.follower.copy = CopyPacer::default();
            return Some(bytes_max);
        };
        // The limit applies to the backlog. A copy that is slower than the producers would never end.
        let rate = rate.saturating_add(self.store.meter.bytes_per_s());
        Some(self.follower.copy.admit(rate, cx.now)?.min(bytes_max))
    }

    /// Reads batches for a follower. Returns whether there may be more to send immediately.
    fn read(&mut self, reads: &mut PeerReads, from: Offset, cx: &mut Context) -> bool {
        let to = self.follower.log_id;
        let Some(bytes) = self.admit_read(cx) else {
            self.follower.set_paused(true);
            return true;
        };
        let end = self.store.log.end();
        let epoch = self.store.epoch;
        // A message has one append time, so it must end with its segment, as a read from disk does.
        let segment_end = self.store.log.closed_end(from).unwrap_or(end);
        if let Some(chunks) = self.store.tail().read(from, bytes, segment_end) {
            return self.send_batches(chunks, cx);
        }
        if !cx.peer_reads.admits(cx.env) {
            cx.peer_reads.enqueue(self.store.partition, to);
            self.follower.set_paused(true);
            // A heartbeat may still be due.
            return true;
        }
        // Starts to read the seal, which then normally arrives before the batches.
        self.append_time_bound_ms(from, cx);
        match self.store.read(from..end, bytes, cx) {
            ReadStatus::Ready(chunks) => self.send_batches(chunks, cx),
            ReadStatus::Pending(read) => {
                self.follower.is_reading = true;
                cx.counters.catch_up_reads += 1;
                reads.track(self.store, read, PeerRead::CatchUp { to, epoch }, cx);
                false
            }
        }
    }

    fn append_time_bound_ms(&mut self, offset: Offset, cx: &mut Context) -> Option<u64> {
        self.store
            .log
            .append_time_bound_ms(offset, cx.disk_without_poll())
    }

    /// Sends batches that were read for a follower. Returns `false` if it no longer needs them, or if they must be read
    /// again because their append time is not known yet.
    pub fn send_batches(&mut self, chunks: BatchChunks, cx: &mut Context) -> bool {
        let to = self.follower.log_id;
        let start = self.store.log.start();
        let Some(span) = span_of(&chunks) else {
            return false;
        };
        let first = span.first;
        let first_end = span.first_end;
        let end = span.last.offset;
        if self.needs_lookup() {
            let is_found = (first.plus(1)..=first_end).contains(&self.follower.next_offset());
            if is_found {
                self.follower.record_lookup(span.first_epoch);
            }
            return is_found;
        }
        // With the time of the log's last append, a copy would restart the retention of its records.
        let Some(segment_ms) = self.append_time_bound_ms(Offset(end.get().saturating_sub(1)), cx)
        else {
            return false;
        };
        if self.follower.needs_reset_base(start) {
            // The log start may have advanced past these batches.
            if !(first..first_end).contains(&start) {
                return false;
            }
            self.follower.set_reset_base(start, first);
            let next = self.follower.next_offset();
            let reset = self.build_reset(next, cx);
            self.store.send(to, reset, cx);
            return true;
        }
        // A rejection or a reset may have moved the follower's position while the read was in flight.
        if !(first..end).contains(&self.follower.next_offset()) {
            return false;
        }
        let mut append = self.build_append(first, chunks, cx.now);
        self.follower.record_sent(span.last, span.bytes);
        if !self.follower.is_voter {
            self.follower.copy.charge(span.bytes);
            cx.counters.replica_copy_bytes += span.bytes as u64;
        }
        // With only the segment's time, a follower that catches up would treat all of its producers as active.
        let producer_ms = self.store.producers().append_time_bound_ms(end);
        append.append_time_ms = segment_ms.min(producer_ms.unwrap_or(u64::MAX));
        self.store.send(to, PeerBody::Append(append), cx);
        true
    }

    fn build_append(&mut self, from: Offset, batches: BatchChunks, now: Monotonic) -> Append {
        let preceding = self.preceding(from);
        let high_watermark = self.store.high_watermark();
        let sent_at = self.follower.next_timestamp(high_watermark, now);
        // A follower that has the current epoch entry also has all earlier entries.
        let history_start = self.follower.match_offset().and(preceding.epoch);
        let history = self.store.log.history();
        let history =
            history.filter(|entry| history_start.is_none_or(|start| entry.epoch >= start));
        let first_recent = self.store.producers().recent().first_offset();
        Append {
            epoch: self.store.epoch,
            preceding,
            history: history.collect(),
            append_time_ms: self.store.log.last_append_ms(),
            window_start: first_recent.unwrap_or(self.store.log.end()),
            log_start_offset: self.store.log.log_start_offset(),
            high_watermark,
            sent_at,
            batches,
        }
    }

    fn build_reset(&mut self, offset: Offset, cx: &mut Context) -> PeerBody {
        let high_watermark = self.store.high_watermark();
        let sent_at = self.follower.next_timestamp(high_watermark, cx.now);
        let segment_ms = self.append_time_bound_ms(offset, cx);
        let history = self.store.log.history();
        let below = history.filter(|entry| entry.first_offset <= offset);
        let producers = self.store.producers().as_of(offset);
        PeerBody::Reset(Reset {
            epoch: self.store.epoch,
            log_start_offset: self.store.preceding(offset),
            history: below.last().into_iter().collect(),
            producers: super::encode_producers(&producers),
            append_time_ms: segment_ms.unwrap_or(self.store.log.last_append_ms()),
            sent_at,
        })
    }
}

/// The extent of consecutive batches.
struct Span {
    /// The first offset, end offset and epoch of the first batch.
    first: Offset,
    first_end: Offset,
    first_epoch: LeaderEpoch,
    /// The end offset and epoch of the last batch.
    last: Preceding,
    bytes: usize,
}

fn span_of(chunks: &BatchChunks) -> Option<Span> {
    let first = BatchHeader::parse(chunks.first()?).ok()?;
    let mut rest = &chunks.last()?[..];
    let last = loop {
        let header = BatchHeader::parse(rest).ok()?;
        rest = rest.get(header.batch_bytes()..)?;
        if rest.is_empty() {
            break header;
        }
    };
    Some(Span {
        first: Offset::from_wire(first.base_offset)?,
        first_end: Offset::from_wire(first.next_offset())?,
        first_epoch: LeaderEpoch::from_wire(first.leader_epoch)?,
        last: Preceding {
            offset: Offset::from_wire(last.next_offset())?,
            epoch: LeaderEpoch::from_wire(last.leader_epoch),
        },
        bytes: chunks.iter().map(Bytes::len).sum(),
    })
}
