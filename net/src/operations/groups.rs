//! Checks of what the members of a consumer group subscribe to, hold and commit.

use std::collections::BTreeSet;

use bytes::Bytes;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::rejection::{CommitBound, Rejection};
use corelog_engine::request::Join;
use corelog_wire::consumer_protocol::{decode_assignment, decode_subscription};

/// Connection details of a joining client, shown in group descriptions, and the id to assign if it is a new member.
#[derive(Clone, Debug)]
pub struct JoiningClient {
    /// A random member id.
    pub new_member_id: String,
    /// Kafka's client id or the `user-agent` header. May be empty.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
}

/// The topics that a joining member subscribes to with its preferred protocol.
///
/// # Errors
///
/// [`Rejection::InconsistentGroupProtocol`] if it has no protocol, or the subscription is malformed.
pub fn subscribed_topics(join: &Join) -> Result<BTreeSet<String>, Rejection> {
    let preferred = join.protocols.first();
    let topics = preferred.and_then(|(_, subscription)| decode_subscription(subscription).ok());
    topics.ok_or(Rejection::InconsistentGroupProtocol)
}

/// Whether a member's assignment contains a partition. A malformed one contains none.
pub fn is_assigned(assignment: &Bytes, topic: &str, partition: PartitionIndex) -> bool {
    let mut topics = decode_assignment(assignment).into_iter().flatten();
    topics.any(|(name, partitions)| name == topic && partitions.contains(&partition.get()))
}

/// Rejects a commit past the log end offset, which no consumer can have reached. The high watermark
/// is not used as the bound, because on a new leader it may lag behind the value that a consumer
/// has already seen.
///
/// # Errors
///
/// [`Rejection::CommitPastEnd`].
pub fn check_within_log(offset: Offset, log_end_offset: Offset) -> Result<(), Rejection> {
    if offset > log_end_offset {
        Err(Rejection::CommitPastEnd(Some(CommitBound {
            offset,
            log_end_offset,
        })))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn commit_past_log_end_is_rejected() {
        assert_eq!(check_within_log(Offset(7), Offset(7)), Ok(()));
        assert_eq!(
            check_within_log(Offset(8), Offset(7))
                .unwrap_err()
                .to_string(),
            "cannot commit offset 8: the log end offset is 7"
        );
    }
}
