//! Repairs corrupt local batches from another replica.
//!
//! 1. A read detects corruption, and the log scans the segment for the first corrupt batch.
//! 2. The replica requests that batch from each peer in turn ([`PeerBody::RepairRequest`]).
//! 3. A peer that knows the batch to be committed returns it ([`PeerBody::RepairResponse`]).
//! 4. The log overwrites the corrupt batch in place.
//!
//! Until then, reads of the batch fail with a retriable error. The replica keeps its vote and its
//! leadership. A compacted log rewrites the segment instead (`compaction/repair.rs`).

use alloc::collections::BTreeSet;

use bytes::Bytes;

use super::compaction::send_copy;
use super::peer_reads::{PeerRead, PeerReads};
use super::protocol::PeerBody;
use super::store::Store;
use super::{PartitionEvent, Replica};
use crate::context::Context;
use crate::ids::{LogId, Offset};
use crate::log::{BatchChunks, ReadStatus};
use crate::report::Report;
use crate::time::Monotonic;

/// Maximum number of retries for one corrupt batch, so that it does not block other repairs.
const REPAIR_RETRIES_MAX: u32 = 20;

#[derive(Clone, Copy, Debug)]
struct RepairRequest {
    offset: Offset,
    sent_at: Monotonic,
    retries: u32,
}

/// A replica's requests for a copy of a corrupt batch.
#[derive(Debug, Default)]
pub(super) struct Repair {
    /// The last request.
    request: Option<RepairRequest>,
    /// The base offsets of the segments in which a read has found corruption that is not repaired.
    pub corrupt: BTreeSet<Offset>,
}

impl Repair {
    pub fn requested_at(&self) -> Option<Monotonic> {
        self.request.map(|request| request.sent_at)
    }
}

impl Replica {
    /// Whether the replica is known to have a batch that it cannot read.
    pub(crate) fn is_corrupt(&self) -> bool {
        let mut segments = self.repair.corrupt.iter();
        segments.any(|base| self.log().starts_segment(*base))
    }

    /// Notes a corrupt segment, and starts to repair it unless another repair is in progress.
    pub(super) fn on_corrupt_segment(&mut self, base: Offset, cx: &mut Context) {
        let log = &self.store.log;
        self.repair.corrupt.retain(|base| log.starts_segment(*base));
        self.repair.corrupt.insert(base);
        if self.is_unreplicated() {
            // A repair needs another replica.
        } else if self.store.log.is_compacted() {
            self.start_segment_repair(base, cx);
        } else if !self.is_repairing() {
            let disk = cx.disk(self.store.partition);
            self.store.log.start_repair(base, disk);
        }
    }

    /// Continues with a segment that was found corrupt during the repair of the one at `base`.
    pub(super) fn on_segment_repaired(&mut self, base: Offset, cx: &mut Context) {
        self.repair.corrupt.remove(&base);
        self.store.notify(PartitionEvent::Repaired, cx);
        let mut segments = self.repair.corrupt.iter().copied();
        if let Some(next) = segments.find(|base| self.log().starts_segment(*base)) {
            self.on_corrupt_segment(next, cx);
        }
    }

    /// Requests a corrupt, committed batch from the next peer, if an attempt is due.
    pub(super) fn request_repair(&mut self, cx: &mut Context) {
        let store = &mut self.store;
        let request = &mut self.repair.request;
        let retry_ms = cx.env.settings.replication.report_retry_ms;
        let copy = self
            .segment_repair
            .as_ref()
            .and_then(|repair| repair.awaited_offset());
        let corrupt = copy.or(store.log.batch_to_repair());
        let corrupt = corrupt.filter(|offset| *offset < store.high_watermark());
        request.take_if(|request| Some(request.offset) != corrupt);
        let (offset, retries) = match (corrupt, *request) {
            (None, _) => return,
            (_, Some(last)) if cx.now < last.sent_at.plus_ms(retry_ms) => return,
            (_, Some(last)) => (last.offset, last.retries + 1),
            (Some(offset), None) => (offset, 0),
        };
        if offset < store.log.start() || retries > REPAIR_RETRIES_MAX {
            *request = None;
            return match copy {
                Some(_) => self.abort_segment_repair(cx),
                None => store.log.abort_repair(),
            };
        }
        *request = Some(RepairRequest {
            offset,
            sent_at: cx.now,
            retries,
        });
        let replicas = store.metadata(cx.env).replicas.iter();
        let peers =
            replicas.filter(|replica| replica.log_id != store.log.log_id() && !replica.marked_lost);
        if let Some(peer) = peers.cycle().nth(retries as usize) {
            let body = match copy {
                Some(_) => PeerBody::CopyRequest { offset },
                None => PeerBody::RepairRequest { offset },
            };
            store.send(peer.log_id, body, cx);
        }
    }
}

/// Sends a peer the batch at `offset`, if it is known to be committed and the read limit
/// allows.
pub fn serve_repair_request(
    store: &mut Store,
    reads: &mut PeerReads,
    to: LogId,
    offset: Offset,
    cx: &mut Context,
) {
    if !store.can_read_committed(offset) {
        return;
    }
    let up_to = store.high_watermark();
    if let Some(chunks) = store.tail().read(offset, 1, up_to) {
        send_repair(store, to, &chunks, cx);
    } else if cx.peer_reads.admits(cx.env) {
        match store.read(offset..up_to, 1, cx) {
            ReadStatus::Ready(chunks) => send_repair(store, to, &chunks, cx),
            ReadStatus::Pending(read) => reads.track(store, read, PeerRead::Repair { to }, cx),
        }
    }
}

/// Like [`serve_repair_request`], for a replica that rewrites a segment.
pub fn serve_copy_request(
    store: &mut Store,
    reads: &mut PeerReads,
    to: LogId,
    offset: Offset,
    cx: &mut Context,
) {
    if store.can_read_committed(offset) && cx.peer_reads.admits(cx.env) {
        let up_to = store.high_watermark();
        let bytes = cx.env.settings.replication.append_bytes;
        match store.read(offset..up_to, bytes, cx) {
            ReadStatus::Ready(chunks) => send_copy(store, to, &chunks, cx),
            ReadStatus::Pending(read) => reads.track(store, read, PeerRead::Copy { to }, cx),
        }
    }
}

pub fn send_repair(store: &Store, to: LogId, chunks: &BatchChunks, cx: &mut Context) {
    if store.log.is_compacted() {
        // The batch may have another size. An empty copy makes the peer rewrite its segment.
        send_copy(store, to, &BatchChunks::new(), cx);
    } else if let Some(chunk) = chunks.first()
        && let Some(Ok((_, batch))) = corelog_batch::batches(chunk.clone()).next()
    {
        store.send(to, PeerBody::RepairResponse { batch }, cx);
    }
}

/// Overwrites the corrupt batch with the one received from a peer.
pub fn apply_repair(store: &mut Store, batch: Bytes, cx: &mut Context) {
    let id = store.partition;
    let offset = store.log.batch_to_repair();
    match (offset, store.log.apply_repair(batch, cx.disk(id))) {
        (Some(offset), true) => {
            cx.counters.batches_repaired += 1;
            cx.report(Report::BatchRepaired(id, offset));
        }
        // A duplicate response for a batch that is already repaired.
        (None, _) => {}
        (Some(_), false) => cx.counters.peer_messages_rejected += 1,
    }
}
