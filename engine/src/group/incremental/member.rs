//! A member of a consumer or share group, and the reconciliation of its assignment.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use minicbor::{Decode, Encode};

use super::Partitions;
use super::assignor::Assignor;
use super::subscription::PatternScan;
use crate::encoding::byte_strings;
use crate::ids::{Generation, RequestId};
use crate::time::Monotonic;

/// Estimated fixed memory of a member, and of each of its topics and protocols, in bytes.
const MEMBER_BYTES: usize = 512;
pub(super) const ENTRY_BYTES: usize = 48;

/// The requests with which a member takes part in the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) enum Protocol {
    /// ConsumerGroupHeartbeat or ShareGroupHeartbeat.
    #[default]
    #[n(0)]
    Heartbeat,
    /// JoinGroup, SyncGroup and Heartbeat.
    #[n(1)]
    Classic,
    /// The same requests, sent by the HTTP API. Every fetch includes a sync.
    #[n(2)]
    Http,
}

/// The subscription and the settings of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Profile {
    #[n(0)]
    pub protocol: Protocol,
    #[n(1)]
    pub instance_id: Option<String>,
    #[n(2)]
    pub rack_id: Option<String>,
    #[n(3)]
    pub client_id: String,
    #[n(4)]
    pub client_host: String,
    #[n(5)]
    pub session_timeout_ms: u32,
    #[n(6)]
    pub rebalance_timeout_ms: u32,
    #[n(7)]
    pub topics: BTreeSet<String>,
    #[n(8)]
    pub pattern: Option<String>,
    /// The topics that match `pattern`.
    #[n(9)]
    pub matched: BTreeSet<String>,
    #[n(10)]
    pub assignor: Option<Assignor>,
    /// The protocols of the latest JoinGroup request, for the conversion to a classic group.
    #[cbor(n(11), with = "byte_strings")]
    pub classic_protocols: Vec<(String, Bytes)>,
}

impl Profile {
    /// The names of all subscribed topics.
    pub(super) fn subscribed(&self) -> impl Iterator<Item = &String> {
        self.topics.union(&self.matched)
    }

    pub(super) fn has_same_subscription(&self, other: &Self) -> bool {
        self.assignor == other.assignor && self.subscribed().eq(other.subscribed())
    }

    /// Estimated memory of the member without its partitions, in bytes.
    pub(super) fn bytes(&self, id: &str) -> usize {
        let optional = [&self.instance_id, &self.rack_id, &self.pattern]
            .into_iter()
            .flatten();
        let strings = optional
            .chain([&self.client_id, &self.client_host])
            .map(String::len);
        let topics = self.topics.iter().chain(&self.matched).map(String::len);
        let protocols = self
            .classic_protocols
            .iter()
            .map(|(name, blob)| name.len() + super::metadata_bytes(blob));
        let entries = topics.chain(protocols).map(|bytes| bytes + ENTRY_BYTES);
        MEMBER_BYTES + id.len() + strings.chain(entries).sum::<usize>()
    }
}

/// A JoinGroup request that has no response yet.
#[derive(Debug)]
pub(super) struct PendingJoin {
    pub id: RequestId,
    /// The partitions that the client keeps consuming during the join (KIP-429).
    pub owned: Partitions,
    pub deadline: Monotonic,
}

/// A member. The partition sets are empty in a share group.
#[derive(Debug, Default, Encode, Decode)]
pub(super) struct Member {
    #[n(0)]
    pub profile: Profile,
    #[n(1)]
    pub epoch: Generation,
    /// The epoch in the member's latest heartbeat. The client still has it if the response was lost.
    #[n(2)]
    pub reported_epoch: Generation,
    /// Whether this is a static member that has shut down.
    #[n(3)]
    pub has_left: bool,
    #[cbor(n(4), with = "by_topic")]
    pub target: Partitions,
    /// The partitions that the member may consume.
    #[cbor(n(5), with = "by_topic")]
    pub assigned: Partitions,
    /// The partitions that the member must give up, but may still be consuming.
    #[cbor(n(6), with = "by_topic")]
    pub revoking: Partitions,
    /// The revision of the group in which this member last changed.
    #[cbor(skip)]
    pub revision: u64,
    #[cbor(skip)]
    pub session_deadline: Monotonic,
    /// The member is removed unless it has revoked its partitions, or rejoined, by this time.
    #[cbor(skip)]
    pub rebalance_deadline: Option<Monotonic>,
    /// Whether a heartbeat response has reported that the member must rejoin.
    #[cbor(skip)]
    pub is_notified: bool,
    #[cbor(skip)]
    pub pending_join: Option<PendingJoin>,
    #[cbor(skip)]
    pub scan: PatternScan,
}

impl Member {
    pub(super) fn new(epoch: Generation) -> Self {
        Self {
            epoch,
            ..Self::default()
        }
    }

    pub(super) fn is_reconciled(&self) -> bool {
        self.revoking.is_empty() && self.assigned == self.target
    }

    /// Whether the member has partitions to give up, or could receive some.
    pub(super) fn can_reconcile(&self, held: &Partitions) -> bool {
        !self.revoking.is_empty()
            || !self.assigned.is_subset(&self.target)
            || self
                .target
                .difference(&self.assigned)
                .any(|partition| !held.contains(partition))
    }

    /// Revokes the partitions that are not in the target. Once the client owns none of them, releases
    /// them and takes the free partitions of the target. Returns whether anything changed.
    pub(super) fn reconcile(&mut self, owned: Option<&Partitions>, held: &mut Partitions) -> bool {
        let is_revoked = |partitions: &Partitions| {
            partitions.is_empty() || owned.is_some_and(|owned| owned.is_disjoint(partitions))
        };
        if !self.can_reconcile(held) || !is_revoked(&self.revoking) {
            return false;
        }
        self.rebalance_deadline = None;
        self.revoking.extend(self.assigned.difference(&self.target));
        self.assigned
            .retain(|partition| self.target.contains(partition));
        if is_revoked(&self.revoking) {
            for partition in core::mem::take(&mut self.revoking) {
                assert!(held.remove(&partition), "a released partition was not held");
            }
            self.assigned.extend(
                self.target
                    .iter()
                    .filter(|partition| held.insert(**partition)),
            );
        }
        true
    }

    /// Starts the rebalance timeout unless it is running, and returns its deadline.
    pub(super) fn start_rebalance_timeout(&mut self, now: Monotonic) -> Monotonic {
        let timeout_ms = self.profile.rebalance_timeout_ms.into();
        *self
            .rebalance_deadline
            .get_or_insert(now.plus_ms(timeout_ms))
    }

    /// When the member's pending join completes, or else when the member is removed.
    pub(super) fn deadline(&self) -> Monotonic {
        match (&self.pending_join, self.rebalance_deadline) {
            (Some(join), _) => join.deadline,
            (None, Some(deadline)) => deadline.min(self.session_deadline),
            (None, None) => self.session_deadline,
        }
    }
}

/// Encodes a set of partitions as a map from topic ids to indexes.
pub(super) mod by_topic {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use super::Partitions;
    use crate::ids::{PartitionId, PartitionIndex, TopicId};

    pub(crate) fn group(partitions: &Partitions) -> BTreeMap<TopicId, Vec<u32>> {
        let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for id in partitions {
            topics.entry(id.topic).or_default().push(id.partition.get());
        }
        topics
    }

    pub(crate) fn flatten(topics: impl IntoIterator<Item = (TopicId, Vec<u32>)>) -> Partitions {
        let mut partitions = Partitions::new();
        for (topic, indexes) in topics {
            let id = |index| PartitionId {
                topic,
                partition: PartitionIndex(index),
            };
            partitions.extend(indexes.into_iter().map(id));
        }
        partitions
    }

    pub(super) fn encode<C, W: Write>(
        partitions: &Partitions,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), Error<W::Error>> {
        encoder.encode(group(partitions))?.ok()
    }

    pub(super) fn decode<C>(
        decoder: &mut Decoder<'_>,
        _: &mut C,
    ) -> Result<Partitions, minicbor::decode::Error> {
        decoder.decode::<BTreeMap<TopicId, Vec<u32>>>().map(flatten)
    }
}
