//! Positions in the history of leader epochs.

use corelog_base::ids::{LeaderEpoch, Offset};
use minicbor::{Decode, Encode};

/// An entry of the epoch history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// The log end offset when the epoch started.
    pub first_offset: Offset,
}

/// Identifies the record that precedes a log or an append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Preceding {
    /// The offset after that record.
    pub offset: Offset,
    /// The epoch of that record, or `None` if there is no such record or its epoch entry was evicted.
    pub epoch: Option<LeaderEpoch>,
}

/// The log start offset and the epoch of the record before it.
pub type LogStart = Preceding;

/// An epoch and the offset at which its records end. Brokers forward it, so changes must follow the rules of
/// [`corelog_base::encoding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EpochEnd {
    /// The highest epoch that is less than or equal to the requested one.
    #[n(0)]
    pub epoch: LeaderEpoch,
    /// The first offset of the next epoch, or the log end.
    #[n(1)]
    pub end: Offset,
}
