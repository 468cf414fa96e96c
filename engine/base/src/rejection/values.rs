//! The values that rejections carry, and the error messages that include them.

use alloc::format;
use alloc::string::String;
use core::fmt;

use minicbor::{Decode, Encode};

use super::{DetailedRejection, Rejection};
use crate::ids::{Generation, Offset, Producer, ProducerEpoch, Sequence};
use crate::shell::ShellCommand;
use crate::tenant::{Quota, Role};

impl Rejection {
    /// Adds the message for a request to `group`, which names the group if it has the wrong type.
    pub fn for_group(self, group: &str) -> DetailedRejection {
        match self {
            Self::WrongGroupType(Some(actual)) => {
                DetailedRejection::new(self, actual.explain(group))
            }
            _ => self.into(),
        }
    }

    /// The error for an `offset` outside `log_start_offset..=high_watermark`.
    pub fn out_of_range(offset: Offset, log_start_offset: Offset, high_watermark: Offset) -> Self {
        Self::OffsetOutOfRange(Some(OffsetRange {
            offset,
            log_start_offset,
            high_watermark,
        }))
    }

    /// The error for a request that would raise an amount from `used` to more than `limit`.
    pub fn quota_exceeded(quota: Quota, limit: u64, used: u64) -> Self {
        Self::QuotaExceeded(Some(QuotaUse {
            quota,
            limit,
            used,
            retry_after_ms: 0,
            is_per_client: false,
        }))
    }

    /// The error for a member whose generation is `actual` instead of `current`.
    pub fn stale_generation(actual: Generation, current: Generation) -> Self {
        Self::IllegalGeneration(Some(StaleGeneration { actual, current }))
    }
}

/// The role needed for an operation that no ACL can grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RequiredRole(#[n(0)] pub Role);

impl fmt::Display for RequiredRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = self.0.name();
        write!(
            f,
            "the principal is not authorized for this operation, which requires the role {role}"
        )
    }
}

/// An offset outside the readable range of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OffsetRange {
    /// The requested offset.
    #[n(0)]
    pub offset: Offset,
    /// The oldest retained offset.
    #[n(1)]
    pub log_start_offset: Offset,
    /// The first offset that is not yet readable.
    #[n(2)]
    pub high_watermark: Offset,
}

impl fmt::Display for OffsetRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "offset {} is out of range: the log start offset is {} and the high watermark is {}",
            self.offset, self.log_start_offset, self.high_watermark
        )
    }
}

/// An offset commit past the end of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CommitBound {
    /// The offset to commit.
    #[n(0)]
    pub offset: Offset,
    /// The highest offset that can be committed.
    #[n(1)]
    pub log_end_offset: Offset,
}

impl fmt::Display for CommitBound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "cannot commit offset {}: the log end offset is {}",
            self.offset, self.log_end_offset
        )
    }
}

/// The limit that a member would make its group exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GroupLimit {
    /// The number of members.
    #[n(0)]
    Members(#[n(0)] usize),
    /// The size of all members' ids, subscriptions and metadata, in bytes.
    #[n(1)]
    MemberBytes(#[n(0)] usize),
    /// The number of partitions in the subscribed topics.
    #[n(2)]
    Partitions(#[n(0)] usize),
}

impl GroupLimit {
    /// The error for a group that exceeds this limit.
    pub fn exceeded(self) -> Rejection {
        Rejection::GroupFull(Some(self))
    }
}

impl fmt::Display for GroupLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (limit, unit, remedy) = match self {
            Self::Members(limit) => (
                limit,
                "members",
                "remove members or raise members_per_group_max",
            ),
            Self::MemberBytes(limit) => (
                limit,
                "bytes of member ids, subscriptions and metadata",
                "remove members or subscribe to fewer topics",
            ),
            Self::Partitions(limit) => (limit, "partitions", "subscribe to fewer topics"),
        };
        write!(
            f,
            "the group would exceed the limit of {limit} {unit}; {remedy}"
        )
    }
}

/// Too few in-sync replicas for a publish. Both counts include the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaCount {
    /// The number of in-sync replicas.
    #[n(0)]
    pub in_sync: usize,
    /// The number that the topic requires.
    #[n(1)]
    pub required: usize,
}

impl ReplicaCount {
    /// Checks that enough replicas are in sync.
    ///
    /// # Errors
    /// [`Rejection::NotEnoughReplicas`] with both counts.
    pub fn check(in_sync: usize, required: usize) -> Result<(), Rejection> {
        if in_sync < required {
            return Err(Rejection::NotEnoughReplicas(Some(Self {
                in_sync,
                required,
            })));
        }
        Ok(())
    }
}

impl fmt::Display for ReplicaCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "only {} of the {} replicas that min.insync.replicas or corelog.durability requires \
             are in sync; retry when replicas have caught up",
            self.in_sync, self.required
        )
    }
}

/// A batch that does not continue its producer's sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SequenceGap {
    /// The producer id and epoch of the batch.
    #[n(0)]
    pub producer: Producer,
    /// The base sequence of the batch.
    #[n(1)]
    pub actual: Sequence,
    /// The next sequence, or `None` if the producer's first batch was rejected.
    #[n(2)]
    pub expected: Option<Sequence>,
}

impl fmt::Display for SequenceGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Producer { id, epoch } = self.producer;
        let actual = self.actual;
        write!(f, "producer {id} (epoch {epoch}) sent sequence {actual}")?;
        match self.expected {
            Some(expected) => write!(f, ", expected {expected}; resend the batches in order"),
            None => f.write_str(" after an earlier batch was rejected; resend that batch first"),
        }
    }
}

/// A producer epoch that has been superseded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StaleEpoch {
    /// The producer id and the rejected epoch.
    #[n(0)]
    pub producer: Producer,
    /// The producer's current epoch.
    #[n(1)]
    pub current: ProducerEpoch,
}

impl fmt::Display for StaleEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "epoch {} of producer {} is fenced: another instance holds epoch {}",
            self.producer.epoch, self.producer.id, self.current
        )
    }
}

/// A request from a member that is not in its group's current generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StaleGeneration {
    /// The generation in the request.
    #[n(0)]
    pub actual: Generation,
    /// The group's generation.
    #[n(1)]
    pub current: Generation,
}

impl fmt::Display for StaleGeneration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the member sent generation {} and has not joined the current generation {}; \
             rejoin the group",
            self.actual, self.current
        )
    }
}

/// A quota that a tenant or one of its clients has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct QuotaUse {
    /// The quota.
    #[n(0)]
    pub quota: Quota,
    /// The limit, in the unit of the quota.
    #[n(1)]
    pub limit: u64,
    /// The rate or amount in use across the cluster.
    #[n(2)]
    pub used: u64,
    /// The time until a rate quota admits requests again, or zero for an amount.
    #[n(3)]
    pub retry_after_ms: u32,
    /// Whether the quota is that of a client id on one broker.
    #[cbor(n(4), skip_if = "crate::encoding::is_false")]
    pub is_per_client: bool,
}

impl fmt::Display for QuotaUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.quota.name();
        let limit = self.limit;
        let used = self.used;
        let owner = if self.is_per_client {
            "client"
        } else {
            "tenant"
        };
        write!(
            f,
            "{owner} quota {name} exceeded: the limit is {limit} and the usage is {used}; "
        )?;
        match self.retry_after_ms {
            0 => f.write_str("reduce the usage or raise the quota"),
            ms => write!(f, "retry in {ms} ms or raise the quota"),
        }
    }
}

/// The actual type of a group, if a request needs the other one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GroupKind {
    /// A consumer group with either protocol.
    #[n(0)]
    Consumer,
    /// A share group.
    #[n(1)]
    Share,
}

impl GroupKind {
    /// Names `group`, its type, and the command that hands its position to a group of the other type.
    pub fn explain(self, group: &str) -> String {
        let reset = ShellCommand::new("group reset").operand("NEW_GROUP");
        let (actual, needed, reset) = match self {
            Self::Share => ("share", "consumer", reset),
            Self::Consumer => ("consumer", "share", reset.flag("share")),
        };
        let reset = reset.option("topic", "TOPIC").option("to-group", group);
        format!(
            "group {group} is a {actual} group, but the request needs a {needed} group; use another group id, which continues from \
             its position after `{reset}`"
        )
    }
}

impl fmt::Display for GroupKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.explain("GROUP"))
    }
}
