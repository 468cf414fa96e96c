//! The effects that a coordinator emits.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::ids::{Generation, Offset, TenantId};
use crate::rejection::Rejection;
use crate::request::{GroupResponse, RequestId};

/// Identifies one append of a coordinator. Appends must reach the log in increasing token order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppendToken(pub u64);

/// A record of the coordinator's own partition of the offsets topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRecord {
    /// The encoded key.
    pub key: Bytes,
    /// The encoded value, or `None` for a tombstone.
    pub value: Option<Bytes>,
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
    /// A snapshot is complete and committed, so records below this offset can be deleted.
    AdvanceLogStart(Offset),
    /// Log the progress of a rebalance.
    Rebalance(RebalanceEvent),
    /// Count a member that was removed after its session timeout or rebalance timeout.
    MemberEvicted,
}

/// The start or the completion of a rebalance.
#[derive(Clone, Debug)]
pub struct RebalanceEvent {
    /// The group's tenant.
    pub tenant: TenantId,
    /// The group id.
    pub group: String,
    /// The old generation at the start, the new one at completion.
    pub generation: Generation,
    /// The number of members.
    pub members: usize,
    /// The cause of a rebalance that starts; `None` at completion.
    pub reason: Option<&'static str>,
}

/// The effects of one call, in the order in which they were emitted.
pub type GroupEffects = Vec<GroupEffect>;
