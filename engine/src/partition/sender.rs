//! Builds the leader's appends, heartbeats and resets, from the tail cache or from disk.

use super::peer_reads::{PeerRead, PeerReads};
use super::protocol::progress::{FollowerProgress, NextMessage};
use super::protocol::{Append, PeerBody, Reset};
use super::store::Store;
use crate::context::Context;
use crate::ids::Offset;
use crate::log::{BatchChunks, ReadStatus};
use crate::producer::SnapshotFormat;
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

    /// Sends the next message to a follower. Returns whether there may be more to send.
    pub fn send_next(&mut self, reads: &mut PeerReads, cx: &mut Context) -> bool {
        let (now, settings) = (cx.now, &cx.env.settings.replication);
        let log = self.store.leader_offsets();
        self.follower.reset_if_below(log.start);
        if self.follower.needs_reset_base(log.start) && log.start == log.end {
            self.follower.set_reset_base(log.start, log.start);
        }
        let next = self.follower.next_offset();
        // The log start is about to pass this offset. The follower is reset once that is durable.
        if next > log.start && self.store.preceding(next).epoch.is_none() {
            return false;
        }
        let window = match self.store.tail().covers(next) {
            true => settings.window_bytes,
            false => cx.peer_reads.catch_up_window_bytes(now, settings),
        };
        let body = match self.follower.next_message(&log, now, window, settings) {
            NextMessage::Nothing => return false,
            NextMessage::Heartbeat => {
                PeerBody::Append(self.build_append(next, BatchChunks::new(), now))
            }
            NextMessage::Reset => self.build_reset(next, now),
            NextMessage::Batches => {
                let from = next.max(log.start);
                return match self.store.tail().read(from, settings.append_bytes, log.end) {
                    Some(chunks) => self.send_batches(chunks, cx),
                    None => self.read_for_follower(reads, from, cx),
                };
            }
        };
        self.store.send(self.follower.log_id, body, cx);
        true
    }

    /// Reads uncached batches for a follower. Returns whether there may be more to send immediately.
    fn read_for_follower(&mut self, reads: &mut PeerReads, from: Offset, cx: &mut Context) -> bool {
        let to = self.follower.log_id;
        if !cx.peer_reads.admits(cx.env) {
            cx.peer_reads.enqueue(self.store.partition, to);
            self.follower.set_paused(true);
            // A heartbeat may still be due.
            return true;
        }
        let bytes = cx.env.settings.replication.append_bytes;
        let (end, epoch) = (self.store.log.end(), self.store.epoch);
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

    /// Sends batches that were read for a follower. Returns `false` if it no longer needs them.
    pub fn send_batches(&mut self, chunks: BatchChunks, cx: &mut Context) -> bool {
        let (to, start) = (self.follower.log_id, self.store.log.start());
        let Some((first, first_end, end, bytes)) = span_of(&chunks) else {
            return false;
        };
        if self.follower.needs_reset_base(start) {
            // The log start may have advanced past these batches.
            if !(first..first_end).contains(&start) {
                return false;
            }
            self.follower.set_reset_base(start, first);
            let next = self.follower.next_offset();
            let reset = self.build_reset(next, cx.now);
            self.store.send(to, reset, cx);
            return true;
        }
        if !(first..end).contains(&self.follower.next_offset()) {
            return false;
        }
        self.follower.record_sent(end, bytes);
        let mut append = self.build_append(first, chunks, cx.now);
        // With the time of the log's last append, a follower that catches up would treat all past producers as active.
        if let Some(bound_ms) = self.store.producers().append_time_bound_ms(end) {
            append.append_time_ms = append.append_time_ms.min(bound_ms);
        }
        self.store.send(to, PeerBody::Append(append), cx);
        true
    }

    fn build_append(&mut self, from: Offset, batches: BatchChunks, now: Monotonic) -> Append {
        let preceding = self.store.preceding(from);
        let high_watermark = self.store.high_watermark();
        let sent_at = self.follower.next_timestamp(high_watermark, now);
        // A follower that has the current epoch entry also has all earlier entries.
        let history_start = self.follower.match_offset().and(preceding.epoch);
        let history = self.store.log.history();
        let history = history.filter(|it| Some(it.epoch) >= history_start);
        Append {
            epoch: self.store.epoch,
            preceding,
            history: history.collect(),
            append_time_ms: self.store.log.last_append_ms(),
            log_start_offset: self.store.log.log_start_offset(),
            high_watermark,
            sent_at,
            batches,
        }
    }

    fn build_reset(&mut self, offset: Offset, now: Monotonic) -> PeerBody {
        let high_watermark = self.store.high_watermark();
        let sent_at = self.follower.next_timestamp(high_watermark, now);
        let history = self.store.log.history();
        let below = history.filter(|it| it.first_offset <= offset);
        let producers = self.store.producers().as_of(offset);
        PeerBody::Reset(Reset {
            epoch: self.store.epoch,
            log_start_offset: self.store.preceding(offset),
            history: below.last().into_iter().collect(),
            producers: super::encode_producers(&producers, SnapshotFormat::Replicated),
            append_time_ms: self.store.log.last_append_ms(),
            sent_at,
        })
    }
}

/// The first and end offsets of the first batch, then the end offset and byte size of all batches.
fn span_of(chunks: &BatchChunks) -> Option<(Offset, Offset, Offset, usize)> {
    let (mut first, mut first_end, mut end, mut bytes) = (None, None, None, 0);
    for chunk in chunks {
        for batch in corelog_batch::batches(chunk.clone()) {
            let (header, encoded) = batch.ok()?;
            first = first.or(Offset::from_wire(header.base_offset));
            end = Offset::from_wire(header.next_offset());
            first_end = first_end.or(end);
            bytes += encoded.len();
        }
    }
    Some((first?, first_end?, end?, bytes))
}
