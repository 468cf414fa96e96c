//! Election records and their encoding. One record covers many partitions, so that a broker failure
//! does not add thousands of entries to the metadata log.

use alloc::vec::Vec;

use super::REPLICAS_MAX;
use super::codec::{DecodeError, Reader, Writer};
use super::record::{decode_partition_id, encode_partition_id};
use crate::ids::{BrokerId, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId};

/// A partition enters a new epoch, which has no leader yet.
///
/// Every voter of the established, assigned and elected sets that is not marked lost promises the
/// epoch. It repeats the promise to the controller until the partition has a leader or a newer
/// epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionStarted {
    /// The partition.
    pub partition: PartitionId,
    /// The new epoch.
    pub epoch: LeaderEpoch,
    /// The voters of the new epoch.
    pub voters: Vec<LogId>,
}

/// Completes an election by assigning the epoch's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderAssigned {
    /// The partition.
    pub partition: PartitionId,
    /// The epoch. The record has no effect unless this epoch's election is still in progress.
    pub epoch: LeaderEpoch,
    /// The leader's broker.
    pub broker: BrokerId,
    /// The leader's log.
    pub log_id: LogId,
    /// The incarnation that promised the epoch. A later incarnation must not lead it.
    pub incarnation: IncarnationId,
    /// Whether promises were skipped because no log was initialized. The record then has no effect
    /// if a log is initialized before it is applied. Logs initialized later are still bound by it:
    /// once its initialization is recorded, a log durably promises the epoch in the metadata before
    /// it sends any promise or acknowledgment.
    pub without_promises: bool,
}

/// An operator forces a partition to continue without a quorum, possibly losing records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LossAccepted {
    /// The partition.
    pub partition: PartitionId,
    /// The new epoch, which is permanently marked as possibly missing records.
    pub epoch: LeaderEpoch,
    /// The new voter set.
    pub voters: Vec<LogId>,
    /// The first offset that may be lost: the largest high watermark among these voters.
    pub accept_loss_from: Offset,
}

pub(super) fn encode_log_ids(logs: &[LogId], out: &mut Writer) {
    assert!(
        logs.len() <= REPLICAS_MAX,
        "voter count exceeds REPLICAS_MAX"
    );
    out.u8(logs.len() as u8);
    for log in logs {
        out.bytes(&log.0);
    }
}

pub(super) fn decode_log_ids(reader: &mut Reader<'_>) -> Result<Vec<LogId>, DecodeError> {
    let count = usize::from(reader.u8()?);
    if count > REPLICAS_MAX {
        return reader.invalid();
    }
    (0..count).map(|_| Ok(LogId(reader.array()?))).collect()
}

pub(super) fn encode_epoch(epoch: LeaderEpoch, out: &mut Writer) {
    out.u32(epoch.0);
}

pub(super) fn decode_epoch(reader: &mut Reader<'_>) -> Result<LeaderEpoch, DecodeError> {
    match reader.u32()? {
        epoch if epoch <= i32::MAX as u32 => Ok(LeaderEpoch(epoch)),
        _ => reader.invalid(),
    }
}

pub(super) fn encode_option_log(log: Option<LogId>, out: &mut Writer) {
    out.bool(log.is_some());
    if let Some(log) = log {
        out.bytes(&log.0);
    }
}

pub(super) fn decode_option_log(reader: &mut Reader<'_>) -> Result<Option<LogId>, DecodeError> {
    match reader.bool()? {
        false => Ok(None),
        true => Ok(Some(LogId(reader.array()?))),
    }
}

impl ElectionStarted {
    pub(super) const BYTES_MIN: usize = 25;

    pub(super) fn encode(&self, out: &mut Writer) {
        encode_partition_id(self.partition, out);
        encode_epoch(self.epoch, out);
        encode_log_ids(&self.voters, out);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            partition: decode_partition_id(reader)?,
            epoch: decode_epoch(reader)?,
            voters: decode_log_ids(reader)?,
        })
    }
}

impl LeaderAssigned {
    pub(super) const BYTES: usize = 61;

    pub(super) fn encode(&self, out: &mut Writer) {
        encode_partition_id(self.partition, out);
        encode_epoch(self.epoch, out);
        out.u32(self.broker.0);
        out.bytes(&self.log_id.0);
        out.bytes(&self.incarnation.0);
        out.bool(self.without_promises);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            partition: decode_partition_id(reader)?,
            epoch: decode_epoch(reader)?,
            broker: BrokerId(reader.u32()?),
            log_id: LogId(reader.array()?),
            incarnation: IncarnationId(reader.array()?),
            without_promises: reader.bool()?,
        })
    }
}

impl LossAccepted {
    pub(super) fn encode(&self, out: &mut Writer) {
        encode_partition_id(self.partition, out);
        encode_epoch(self.epoch, out);
        encode_log_ids(&self.voters, out);
        out.u64(self.accept_loss_from.0);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let loss = Self {
            partition: decode_partition_id(reader)?,
            epoch: decode_epoch(reader)?,
            voters: decode_log_ids(reader)?,
            accept_loss_from: Offset(reader.u64()?),
        };
        if loss.accept_loss_from.0 > i64::MAX as u64 {
            return reader.invalid();
        }
        Ok(loss)
    }
}
