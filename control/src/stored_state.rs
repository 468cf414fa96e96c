//! The result of replaying a metadata store without Raft.

use corelog_base::ids::BrokerId;
use corelog_metadata::Image;

use crate::member_state::MemberState;
use crate::types::{LogId, Membership};

/// The state at the end of a store's log.
#[derive(Debug)]
pub struct StoredState {
    /// The metadata image.
    pub image: Image,
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) membership: Membership,
    pub(crate) member: MemberState,
}

impl StoredState {
    /// The index of the last log entry.
    pub fn last_index(&self) -> u64 {
        self.last_log_id.map_or(0, |log_id| log_id.index)
    }

    /// Whether `broker` is a quorum by itself.
    pub fn is_only_voter(&self, broker: BrokerId) -> bool {
        let may_lead = !self.member.is_rolled_back && !self.member.is_joining;
        may_lead && self.membership.voter_ids().eq([u64::from(broker.get())])
    }
}
