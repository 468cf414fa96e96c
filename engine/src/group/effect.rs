//! The effects that a coordinator emits.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::group::request::GroupResponse;
use crate::ids::RequestId;
use crate::rejection::Rejection;
pub use crate::report::RebalanceEvent;
pub use crate::state_log::AppendToken;

/// A record of the coordinator's own partition of the offsets topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRecord {
    /// The encoded key.
    pub key: Bytes,
    /// The encoded value, or `None` for a tombstone.
    pub value: Option<Bytes>,
    /// Whether this is a snapshot's copy of a value that an earlier append replaces. It is stored with the header
    /// [`super::SUPERSEDED_HEADER`].
    pub is_superseded: bool,
}

impl GroupRecord {
    /// Length of key and value, in bytes.
    pub fn bytes_len(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// An action that the caller must perform for a coordinator.
#[derive(Clone, Debug)]
pub enum GroupEffect {
    /// Respond to a request. Emitted exactly once per request, unless the request is canceled.
    Reply {
        /// The request id.
        id: RequestId,
        /// The response or error.
        response: Result<GroupResponse, Rejection>,
    },
    /// Append these records as one atomic batch to the coordinator's partition, in token order, and
    /// report the result with [`super::Coordinator::complete_append`].
    Append {
        /// The token to return with the result.
        token: AppendToken,
        /// The batch's records.
        records: Vec<GroupRecord>,
    },
    /// Log the progress of a rebalance.
    Rebalance(RebalanceEvent),
    /// Count a member that was removed after its session timeout or rebalance timeout.
    MemberEvicted,
    /// Count an abandoned group that has lost offsets to make room.
    OffsetsEvicted,
}

/// The effects of one call, in the order in which they were emitted.
pub type GroupEffects = Vec<GroupEffect>;
