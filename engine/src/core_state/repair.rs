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

use super::{CoreState, ReadPurpose};
use crate::effect::{Effect, Effects, Report};
use crate::ids::{LogId, Offset, PartitionId};
use crate::limits::CONCURRENT_CATCH_UP_READS_MAX;
use crate::log::{BatchChunks, LogError, ReadStatus};
use crate::partition::protocol::PeerBody;
use crate::partition::queue;
use crate::time::Now;

/// A disk read that serves another replica's repair request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RepairRead {
    requester: LogId,
    bytes: usize,
}

impl CoreState {
    /// Starts repairing a corrupt segment. An unreplicated partition cannot be repaired.
    pub(super) fn on_corruption(
        &mut self,
        id: PartitionId,
        segment: Offset,
        effects: &mut Effects,
    ) {
        let replica = self.replicas.get_mut(&id);
        if let Some(replica) = replica.filter(|replica| !replica.is_unreplicated()) {
            let mut disk = queue(&mut self.operations, effects);
            replica.log.start_repair(segment, &mut disk);
            self.logs_to_poll.insert(id);
        }
    }

    /// Requests the corrupt batch from the next peer, if an attempt is due.
    pub(super) fn request_repair_batch(
        &mut self,
        id: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        let retry_interval_ms = self.settings.replication.report_retry_ms;
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let Some((offset, attempts)) =
            replica.next_repair_request(now.monotonic, retry_interval_ms)
        else {
            return;
        };
        let local = replica.log.log_id();
        let Some(partition) = self.image.partition(id) else {
            return;
        };
        let others = || {
            let replicas = partition.replicas.iter();
            replicas.filter(|other| other.log_id != local && !other.marked_lost)
        };
        let next = attempts as usize % others().count().max(1);
        if let Some(to) = others().nth(next).map(|other| other.log_id) {
            self.send_to_peer(id, to, PeerBody::RepairRequest { offset }, effects);
        }
    }

    /// Sends a peer the batch at `offset`, if it is known to be committed and the read limit
    /// allows.
    pub(super) fn serve_repair_request(
        &mut self,
        id: PartitionId,
        requester: LogId,
        offset: Offset,
        effects: &mut Effects,
    ) {
        let Some(replica) = self.replicas.get(&id) else {
            return;
        };
        let high_watermark = replica.high_watermark();
        let may_read = replica.check_readable().is_ok()
            && offset >= replica.log.start()
            && offset < high_watermark;
        if !may_read {
            return;
        }
        if let Some(chunks) = replica.read_tail(offset, 1, high_watermark) {
            return self.send_repair_batch(id, requester, &chunks, effects);
        }
        let bytes = self.settings.replication.append_bytes;
        let is_busy = self.stopping || self.catch_up_reads >= CONCURRENT_CATCH_UP_READS_MAX;
        if is_busy {
            return;
        }
        self.charge(bytes);
        let Some(replica) = self.replicas.get_mut(&id) else {
            return self.budget.release(bytes);
        };
        self.logs_to_poll.insert(id);
        let mut disk = queue(&mut self.operations, effects);
        match replica.log.read(offset, 1, high_watermark, &mut disk) {
            ReadStatus::Ready(chunks) => {
                self.budget.release(bytes);
                self.send_repair_batch(id, requester, &chunks, effects);
            }
            ReadStatus::Pending(read) => {
                self.catch_up_reads += 1;
                let purpose = ReadPurpose::Repair(RepairRead { requester, bytes });
                self.reads.insert((id, read), purpose);
            }
        }
    }

    /// Handles a completed repair read. On failure nothing is sent, and the requester tries another
    /// peer.
    pub(super) fn on_repair_read(
        &mut self,
        id: PartitionId,
        read: RepairRead,
        result: Result<BatchChunks, LogError>,
        effects: &mut Effects,
    ) {
        self.budget.release(read.bytes);
        self.catch_up_reads -= 1;
        if let Ok(chunks) = result {
            self.send_repair_batch(id, read.requester, &chunks, effects);
        }
        self.wake_catch_ups();
    }

    fn send_repair_batch(
        &mut self,
        id: PartitionId,
        to: LogId,
        chunks: &BatchChunks,
        effects: &mut Effects,
    ) {
        let first = chunks.first().and_then(|chunk| {
            let (_, batch) = corelog_batch::batches(chunk.clone()).next()?.ok()?;
            Some(batch)
        });
        if let Some(batch) = first {
            self.send_to_peer(id, to, PeerBody::RepairResponse { batch }, effects);
        }
    }

    /// Overwrites the corrupt batch with the one received from a peer.
    pub(super) fn apply_repair(&mut self, id: PartitionId, batch: Bytes, effects: &mut Effects) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let offset = replica.log.batch_to_repair();
        let mut disk = queue(&mut self.operations, effects);
        self.logs_to_poll.insert(id);
        match (offset, replica.log.apply_repair(batch, &mut disk)) {
            (Some(offset), true) => {
                self.counters.batches_repaired += 1;
                effects.push(Effect::Report(Report::BatchRepaired(id, offset)));
            }
            // A duplicate response for a batch that is already repaired.
            (None, _) => {}
            (Some(_), false) => self.counters.peer_messages_rejected += 1,
        }
    }

    /// Reloads a failed coordinator after one of its segments was repaired.
    pub(super) fn on_repaired(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        if self.has_failed_coordinator(id) {
            self.reload_coordinator(id, now, effects);
        }
    }
}
