//! Batches that have rotted here and are whole elsewhere.
//!
//! Whoever reads meets bad bytes → the log reads that segment through and wants its first bad batch → the other
//! replicas are asked for it in turn ([`PeerBody::BatchWanted`]) → one that knows it to be committed sends it
//! ([`PeerBody::BatchCopy`]) → it is written in its place. Until then readers of that batch are refused and may try
//! again; the replica keeps its vote, and its office if it leads.

use bytes::Bytes;

use super::{CoreState, ReadPurpose};
use crate::effect::{Effect, Effects, Report};
use crate::identity::{LogId, Offset, PartitionId};
use crate::limits::CATCH_UP_READS_AT_ONCE_MAX;
use crate::log::{LogFault, Pieces, Started};
use crate::replica::queue;
use crate::replication::PeerBody;
use crate::time::Now;

/// A read for a replica in which a batch has rotted.
#[derive(Clone, Copy, Debug)]
pub(super) struct LentRead {
    to: LogId,
    bytes: usize,
}

impl CoreState {
    /// Bad bytes were met in a segment. Where nobody else has the partition they stay.
    pub(super) fn on_damage(&mut self, id: PartitionId, segment: Offset, effects: &mut Effects) {
        let replica = self.replicas.get_mut(&id);
        if let Some(replica) = replica.filter(|replica| !replica.is_alone()) {
            let mut disk = queue(&mut self.operations, effects);
            replica.log.mend(segment, &mut disk);
            self.touched.insert(id);
        }
    }

    /// Asks the next of the other replicas for the batch that has rotted here, if it is time.
    pub(super) fn ask_for_batch(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let again_ms = self.settings.replication.report_again_ms;
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let Some((offset, tries)) = replica.batch_to_ask_for(now.monotonic, again_ms) else {
            return;
        };
        let own = replica.log.log_id();
        let Some(partition) = self.image.partition(id) else {
            return;
        };
        let others = || {
            let replicas = partition.replicas.iter();
            replicas.filter(|other| other.log_id != own && !other.struck)
        };
        let next = tries as usize % others().count().max(1);
        if let Some(to) = others().nth(next).map(|other| other.log_id) {
            self.say(id, to, PeerBody::BatchWanted { offset }, effects);
        }
    }

    /// Another replica misses a batch. It gets it if this one knows that it is committed, and has the time.
    pub(super) fn lend_batch(
        &mut self,
        id: PartitionId,
        to: LogId,
        offset: Offset,
        effects: &mut Effects,
    ) {
        let Some(replica) = self.replicas.get(&id) else {
            return;
        };
        let watermark = replica.watermark();
        let may_read =
            replica.check_readable().is_ok() && offset >= replica.log.start() && offset < watermark;
        if !may_read {
            return;
        }
        if let Some(pieces) = replica.read_tail(offset, 1, watermark) {
            return self.lend(id, to, &pieces, effects);
        }
        let bytes = self.settings.replication.append_bytes;
        let is_over = self.stopping || self.catch_up_reads >= CATCH_UP_READS_AT_ONCE_MAX;
        if is_over {
            return;
        }
        self.charge(bytes);
        let Some(replica) = self.replicas.get_mut(&id) else {
            return self.budget.release(bytes);
        };
        self.touched.insert(id);
        let mut disk = queue(&mut self.operations, effects);
        match replica.log.read(offset, 1, watermark, &mut disk) {
            Started::Ready(pieces) => {
                self.budget.release(bytes);
                self.lend(id, to, &pieces, effects);
            }
            Started::Pending(read) => {
                self.catch_up_reads += 1;
                let purpose = ReadPurpose::Lend(LentRead { to, bytes });
                self.reads.insert((id, read), purpose);
            }
        }
    }

    /// A read for another replica is done. If the batch has rotted here, too, somebody else is asked next.
    pub(super) fn on_lent_read(
        &mut self,
        id: PartitionId,
        read: LentRead,
        result: Result<Pieces, LogFault>,
        effects: &mut Effects,
    ) {
        self.budget.release(read.bytes);
        self.catch_up_reads -= 1;
        if let Ok(pieces) = result {
            self.lend(id, read.to, &pieces, effects);
        }
        self.wake_catch_ups();
    }

    fn lend(&mut self, id: PartitionId, to: LogId, pieces: &Pieces, effects: &mut Effects) {
        let first = pieces.first().and_then(|piece| {
            let (_, batch) = corelog_batch::batches(piece.clone()).next()?.ok()?;
            Some(batch)
        });
        if let Some(batch) = first {
            self.say(id, to, PeerBody::BatchCopy { batch }, effects);
        }
    }

    /// The batch that has rotted here has come.
    pub(super) fn put_back(&mut self, id: PartitionId, batch: Bytes, effects: &mut Effects) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let offset = replica.log.wanted_batch();
        let mut disk = queue(&mut self.operations, effects);
        self.touched.insert(id);
        match (offset, replica.log.put_back(batch, &mut disk)) {
            (Some(offset), true) => {
                self.counters.batches_mended += 1;
                effects.push(Effect::Report(Report::BatchMended(id, offset)));
            }
            // A second copy of one that is in its place again.
            (None, _) => {}
            (Some(_), false) => self.counters.peer_messages_refused += 1,
        }
    }

    /// A segment is whole again: a coordinator that could not read it tries anew.
    pub(super) fn on_mended(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        if self.has_broken_coordinator(id) {
            self.coordinate_anew(id, now, effects);
        }
    }
}
