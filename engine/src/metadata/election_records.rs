//! Records about elections and replica sets, and their bytes. One record carries those of many partitions,
//! so that the death of a broker is one entry of the control plane's log, not thousands.

use alloc::vec::Vec;

use super::REPLICAS_MAX;
use super::codec::{DecodeError, Reader, Writer};
use super::record::{decode_partition_id, encode_partition_id};
use crate::identity::{BrokerId, LeaderEpoch, LogId, Offset, PartitionId, ProcessId};

/// A partition enters a new epoch, which has no leader yet.
///
/// Every unstruck replica of the established, the appointed and the elected set promises the epoch and says
/// so to the control plane, until the partition has a leader or a newer epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionBegun {
    /// Which.
    pub partition: PartitionId,
    /// The new epoch.
    pub epoch: LeaderEpoch,
    /// Who votes in it.
    pub voters: Vec<LogId>,
}

/// The epoch of an election gets its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderAppointed {
    /// Which partition.
    pub partition: PartitionId,
    /// The epoch. The record changes nothing unless the partition is still electing it.
    pub epoch: LeaderEpoch,
    /// The leader's broker.
    pub broker: BrokerId,
    /// The leader's log.
    pub log_id: LogId,
    /// The process that promised the epoch; a later one does not take office.
    pub process: ProcessId,
    /// Nobody was asked to promise, since no replica's log has begun. The record changes nothing if one has by
    /// the time it is applied. So that it binds those that begin later, a log promises the epoch on record,
    /// durably, when it sees that its beginning is recorded, and before it promises or acknowledges anything.
    pub without_promises: bool,
}

/// An operator goes on with fewer copies than the rules ask for, and records may be lost by it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LossAccepted {
    /// Which partition.
    pub partition: PartitionId,
    /// The new epoch, marked for good as one that may have lost records.
    pub epoch: LeaderEpoch,
    /// The only voters from now on.
    pub voters: Vec<LogId>,
    /// Records from here on may be lost: the highest watermark that the voters have learned.
    pub lost_from: Offset,
}

pub(super) fn encode_log_ids(logs: &[LogId], out: &mut Writer) {
    assert!(
        logs.len() <= REPLICAS_MAX,
        "voters are bounded where they are chosen"
    );
    out.u8(logs.len() as u8);
    for log in logs {
        out.bytes(&log.0);
    }
}

pub(super) fn decode_log_ids(from: &mut Reader<'_>) -> Result<Vec<LogId>, DecodeError> {
    let count = usize::from(from.u8()?);
    if count > REPLICAS_MAX {
        return from.invalid();
    }
    (0..count).map(|_| Ok(LogId(from.array()?))).collect()
}

pub(super) fn encode_epoch(epoch: LeaderEpoch, out: &mut Writer) {
    out.u32(epoch.0);
}

pub(super) fn decode_epoch(from: &mut Reader<'_>) -> Result<LeaderEpoch, DecodeError> {
    match from.u32()? {
        epoch if epoch <= i32::MAX as u32 => Ok(LeaderEpoch(epoch)),
        _ => from.invalid(),
    }
}

pub(super) fn encode_option_log(log: Option<LogId>, out: &mut Writer) {
    out.bool(log.is_some());
    if let Some(log) = log {
        out.bytes(&log.0);
    }
}

pub(super) fn decode_option_log(from: &mut Reader<'_>) -> Result<Option<LogId>, DecodeError> {
    match from.bool()? {
        false => Ok(None),
        true => Ok(Some(LogId(from.array()?))),
    }
}

impl ElectionBegun {
    pub(super) const BYTES_MIN: usize = 25;

    pub(super) fn encode(&self, out: &mut Writer) {
        encode_partition_id(self.partition, out);
        encode_epoch(self.epoch, out);
        encode_log_ids(&self.voters, out);
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            partition: decode_partition_id(from)?,
            epoch: decode_epoch(from)?,
            voters: decode_log_ids(from)?,
        })
    }
}

impl LeaderAppointed {
    pub(super) const BYTES: usize = 61;

    pub(super) fn encode(&self, out: &mut Writer) {
        encode_partition_id(self.partition, out);
        encode_epoch(self.epoch, out);
        out.u32(self.broker.0);
        out.bytes(&self.log_id.0);
        out.bytes(&self.process.0);
        out.bool(self.without_promises);
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            partition: decode_partition_id(from)?,
            epoch: decode_epoch(from)?,
            broker: BrokerId(from.u32()?),
            log_id: LogId(from.array()?),
            process: ProcessId(from.array()?),
            without_promises: from.bool()?,
        })
    }
}

impl LossAccepted {
    pub(super) fn encode(&self, out: &mut Writer) {
        encode_partition_id(self.partition, out);
        encode_epoch(self.epoch, out);
        encode_log_ids(&self.voters, out);
        out.u64(self.lost_from.0);
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let loss = Self {
            partition: decode_partition_id(from)?,
            epoch: decode_epoch(from)?,
            voters: decode_log_ids(from)?,
            lost_from: Offset(from.u64()?),
        };
        if loss.lost_from.0 > i64::MAX as u64 {
            return from.invalid();
        }
        Ok(loss)
    }
}
