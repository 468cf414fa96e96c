//! An operator's requests for the drives of a broker. The sending broker has authorized them.

use corelog_engine::health::DriveHealth;
use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::rejection::DetailedRejection;
use minicbor::{Decode, Encode};

/// A request to the broker that has the drives.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum DriveRequest {
    /// Describes all drives, with their partitions of this topic.
    #[n(0)]
    Describe(#[n(0)] Option<TopicId>),
    /// Changes the drive with this path or id.
    #[n(1)]
    Change(#[n(0)] String, #[n(1)] DriveCommand),
}

/// A change to one drive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum DriveCommand {
    /// Moves all replicas off the drive.
    #[n(0)]
    Drain,
    /// Ends a drain.
    #[n(1)]
    CancelDrain,
    /// Moves the broker's replica of this partition to the drive.
    #[n(2)]
    Receive(#[n(0)] PartitionId),
}

/// The replicas on a drive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct DriveContent {
    /// Their number, including those that are offline.
    #[n(0)]
    pub replicas: u64,
    /// The size of their logs.
    #[n(1)]
    pub log_bytes: u64,
    /// The number of replicas that are moving here.
    #[n(2)]
    pub incoming: u64,
    /// The partitions of the requested topic.
    #[n(3)]
    pub partitions: Vec<u32>,
}

/// The response to a [`DriveRequest`]. The list is empty for a change.
pub type DriveResult = Result<Vec<(DriveHealth, DriveContent)>, DetailedRejection>;
