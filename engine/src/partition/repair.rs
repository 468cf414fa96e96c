//! Repairs corrupt local batches from another replica.
//!
//! 1. A read detects corruption, and the log scans the segment for the first corrupt batch.
//! 2. The replica requests that batch from each peer in turn ([`PeerBody::RepairRequest`]).
//! 3. A peer that knows the batch to be committed returns it ([`PeerBody::RepairResponse`]).
//! 4. The log overwrites the corrupt batch in place.
//!
//! Until then, reads of the batch fail with a retriable error. The replica keeps its vote and its
//! leadership.

use bytes::Bytes;

use super::Replica;
use super::peer_reads::PeerRead;
use super::protocol::PeerBody;
use crate::context::Context;
use crate::effect::Report;
use crate::ids::{LogId, Offset};
use crate::log::{BatchChunks, ReadStatus};
use crate::time::Monotonic;

/// Maximum number of retries for one corrupt batch, so that it does not block other repairs.
const REPAIR_RETRIES_MAX: u32 = 20;

impl Replica {
    /// Requests the corrupt batch from the next peer, if an attempt is due.
    pub(super) fn request_repair_batch(&mut self, cx: &mut Context) {
        let retry_interval_ms = cx.env.settings.replication.report_retry_ms;
        let Some((offset, attempts)) = self.next_repair_request(cx.now, retry_interval_ms) else {
            return;
        };
        let replicas = self.metadata(cx.env).replicas.iter();
        let peers = replicas.filter(|it| it.log_id != self.log.log_id() && !it.marked_lost);
        if let Some(peer) = peers.cycle().nth(attempts as usize) {
            self.send(peer.log_id, PeerBody::RepairRequest { offset }, cx);
        }
    }

    /// Returns the offset and retry count of a corrupt, committed batch if a repair request is due.
    fn next_repair_request(
        &mut self,
        now: Monotonic,
        retry_interval_ms: u64,
    ) -> Option<(Offset, u32)> {
        let corrupt = self.log.batch_to_repair();
        let corrupt = corrupt.filter(|offset| *offset < self.high_watermark());
        let repair = self.repair_request.take();
        let (offset, retries) = match (corrupt?, repair) {
            (corrupt, Some((offset, sent_at, retries))) if offset == corrupt => {
                if now < sent_at.plus_ms(retry_interval_ms) {
                    self.repair_request = repair;
                    return None;
                }
                (offset, retries.wrapping_add(1))
            }
            (corrupt, _) => (corrupt, 0),
        };
        let is_deleted = offset < self.log.start();
        if is_deleted || retries > REPAIR_RETRIES_MAX {
            self.log.abort_repair();
            return None;
        }
        self.repair_request = Some((offset, now, retries));
        Some((offset, retries))
    }

    /// Sends a peer the batch at `offset`, if it is known to be committed and the read limit
    /// allows.
    pub(super) fn serve_repair_request(&mut self, to: LogId, offset: Offset, cx: &mut Context) {
        if !self.can_read_committed(offset) {
            return;
        }
        let up_to = self.high_watermark();
        if let Some(chunks) = self.read_tail(offset, 1, up_to) {
            self.send_repair_batch(to, &chunks, cx);
        } else if cx.peer_reads.admits(cx.env) {
            match self.log.read(offset, 1, up_to, cx.disk(self.partition)) {
                ReadStatus::Ready(chunks) => self.send_repair_batch(to, &chunks, cx),
                ReadStatus::Pending(read) => {
                    self.track_peer_read(read, PeerRead::Repair { to }, cx)
                }
            }
        }
    }

    pub(super) fn send_repair_batch(&self, to: LogId, chunks: &BatchChunks, cx: &mut Context) {
        if let Some(chunk) = chunks.first()
            && let Some(Ok((_, batch))) = corelog_batch::batches(chunk.clone()).next()
        {
            self.send(to, PeerBody::RepairResponse { batch }, cx);
        }
    }

    /// Overwrites the corrupt batch with the one received from a peer.
    pub(super) fn apply_repair(&mut self, batch: Bytes, cx: &mut Context) {
        let (id, offset) = (self.partition, self.log.batch_to_repair());
        match (offset, self.log.apply_repair(batch, cx.disk(id))) {
            (Some(offset), true) => {
                cx.counters.batches_repaired += 1;
                cx.report(Report::BatchRepaired(id, offset));
            }
            // A duplicate response for a batch that is already repaired.
            (None, _) => {}
            (Some(_), false) => cx.counters.peer_messages_rejected += 1,
        }
    }
}
