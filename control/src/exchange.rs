//! What members of the group say to each other, and the frames that carry it.
//!
//! A frame is length (4, little-endian), number (8) and body. The caller numbers its questions; answers come back
//! under the same numbers, in any order.

use openraft::error::{InstallSnapshotError, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{self, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::admission::Status;
use crate::quorum::QuorumDescription;
use crate::types::Group;

/// Longest body of a frame, in bytes: several of the largest entries, or a piece of a snapshot.
const BODY_BYTES_MAX: usize = 64 << 20;

/// Memory is taken for a frame as it comes, in steps of this many bytes.
const STEP_BYTES: usize = 1 << 20;

/// Asked of a member.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Consensus: entries, or a heartbeat.
    Append(AppendEntriesRequest<Group>),
    /// Consensus: an election.
    Vote(VoteRequest<u64>),
    /// Consensus: a piece of a snapshot.
    Snapshot(InstallSnapshotRequest<Group>),
    /// Encoded metadata records, to be stored as one entry.
    Propose(Vec<u8>),
    /// A broker begins without any memory: a member of its number, if there is one, has to go first.
    Forget {
        /// The broker.
        broker: u32,
    },
    /// A broker wants to belong to the group, or is reached elsewhere now.
    Join {
        /// The broker.
        broker: u32,
        /// Where its control plane is reached: host and port.
        address: String,
    },
    /// Something that the group only carries.
    Letter(Vec<u8>),
    /// Requests the leader's view of the quorum.
    DescribeQuorum,
    /// The caller's current address, for use until the membership records it. Since version 2.
    Announce(String),
    /// The sender's state, for detecting rollbacks and duplicates.
    Status(Box<Status>),
}

/// What comes back.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Append(Result<AppendEntriesResponse<u64>, RaftError<u64>>),
    Vote(Result<VoteResponse<u64>, RaftError<u64>>),
    Snapshot(Result<InstallSnapshotResponse<u64>, RaftError<u64, InstallSnapshotError>>),
    /// The records are applied, as of this entry, but for those that were refused.
    Proposed {
        index: u64,
        refused: Vec<(u32, String)>,
    },
    Joined,
    /// No member has the number any more.
    Forgotten,
    /// Another process lives under the broker's number.
    Doubled,
    Letter(Vec<u8>),
    /// Somebody else leads the group, if anybody does: where.
    ElsewhereLed(Option<String>),
    /// It could not be done.
    Failed(String),
    /// `None` unless the responding member leads a quorum.
    Quorum(Option<QuorumDescription>),
    Announced,
    Status(Box<Status>),
}

pub(crate) fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::to_allocvec(message).map_err(io::Error::other)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let decoded = postcard::from_bytes(bytes);
    decoded.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
}

/// Writes a frame.
pub(crate) async fn write_frame(
    stream: &mut (impl AsyncWrite + Unpin),
    number: u64,
    body: &[u8],
) -> io::Result<()> {
    if body.len() > BODY_BYTES_MAX {
        let what = format!("a message of {} bytes is above its limit", body.len());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
    }
    let mut head = (body.len() as u32).to_le_bytes().to_vec();
    head.extend(number.to_le_bytes());
    stream.write_all(&head).await?;
    stream.write_all(body).await?;
    stream.flush().await
}

/// Reads a frame: its number and its body.
pub(crate) async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<(u64, Vec<u8>)> {
    let length = stream.read_u32_le().await? as usize;
    let number = stream.read_u64_le().await?;
    if length > BODY_BYTES_MAX {
        let what = format!("a message of {length} bytes is above its limit");
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    let mut body = Vec::new();
    while body.len() < length {
        let from = body.len();
        body.resize(length.min(from + STEP_BYTES), 0);
        stream
            .read_exact(body.get_mut(from..).unwrap_or_default())
            .await?;
    }
    Ok((number, body))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::{BasicNode, CommittedLeaderId, EntryPayload, Membership, Vote};

    use super::*;
    use crate::types::{Entry, LogId, Proposal};

    #[tokio::test]
    async fn whatever_consensus_says_arrives() {
        let log_id = |index| LogId::new(CommittedLeaderId::new(3, 1), index);
        let nodes = BTreeMap::from([(1, BasicNode::new("a:1")), (2, BasicNode::new("b:2"))]);
        let membership = Membership::new(vec![BTreeSet::from([1, 2])], nodes);
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(Proposal {
                records: vec![7; 3_000_000],
            }),
            EntryPayload::Membership(membership),
        ];
        let entries = (8..).zip(payloads);
        let request = AppendEntriesRequest::<Group> {
            vote: Vote::new_committed(3, 1),
            prev_log_id: Some(log_id(7)),
            entries: entries
                .map(|(index, payload)| Entry {
                    log_id: log_id(index),
                    payload,
                })
                .collect(),
            leader_commit: None,
        };
        let said = format!("{request:?}");
        let mut wire = Vec::new();
        let body = encode(&Question::Append(request)).unwrap();
        write_frame(&mut wire, 5, &body).await.unwrap();
        let (number, body) = read_frame(&mut wire.as_slice()).await.unwrap();
        let Question::Append(heard) = decode(&body).unwrap() else {
            panic!("another question");
        };
        assert_eq!((number, format!("{heard:?}")), (5, said));
        let refused = Reply::Vote(Ok(VoteResponse::new(
            Vote::new(4, 2),
            Some(log_id(9)),
            false,
        )));
        let body = encode(&refused).unwrap();
        let heard: Reply = decode(&body).unwrap();
        assert_eq!(format!("{heard:?}"), format!("{refused:?}"));
    }

    #[tokio::test]
    async fn a_length_without_its_bytes_takes_little_memory() {
        let mut wire = (BODY_BYTES_MAX as u32).to_le_bytes().to_vec();
        wire.extend([0; 12]);
        let cut = read_frame(&mut wire.as_slice()).await.unwrap_err();
        assert_eq!(cut.kind(), io::ErrorKind::UnexpectedEof);
        wire[..4].copy_from_slice(&u32::MAX.to_le_bytes());
        let long = read_frame(&mut wire.as_slice()).await.unwrap_err();
        assert_eq!(long.kind(), io::ErrorKind::InvalidData);
    }
}
