//! Kafka's ACL model (KIP-11, KIP-290). The discriminants are the codes of the Kafka protocol.

use alloc::string::String;

use minicbor::{Decode, Encode};

/// The kind of resource that an ACL covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum ResourceType {
    /// A topic.
    #[n(2)]
    Topic = 2,
    /// A consumer group.
    #[n(3)]
    Group = 3,
    /// The tenant's view of the cluster, named `kafka-cluster`. It never grants operator rights.
    #[n(4)]
    Cluster = 4,
    /// A transactional id.
    #[n(5)]
    TransactionalId = 5,
}

/// How an ACL matches resource names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum PatternType {
    /// The exact name, or every name if it is `*`.
    #[n(3)]
    Literal = 3,
    /// Every name with this prefix.
    #[n(4)]
    Prefixed = 4,
}

/// The operation that an ACL allows or denies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum AclOperation {
    /// Every operation.
    #[n(2)]
    All = 2,
    /// Fetch records, join a group or commit offsets.
    #[n(3)]
    Read = 3,
    /// Publish records.
    #[n(4)]
    Write = 4,
    /// Create a topic.
    #[n(5)]
    Create = 5,
    /// Delete a topic, records, a group or offsets.
    #[n(6)]
    Delete = 6,
    /// Add partitions or change ACLs.
    #[n(7)]
    Alter = 7,
    /// See metadata and offsets.
    #[n(8)]
    Describe = 8,
    /// Accepted for compatibility. Brokers do not use the Kafka protocol with each other.
    #[n(9)]
    ClusterAction = 9,
    /// Read settings.
    #[n(10)]
    DescribeConfigs = 10,
    /// Change settings.
    #[n(11)]
    AlterConfigs = 11,
    /// Obtain a producer id.
    #[n(12)]
    IdempotentWrite = 12,
}

/// Whether an ACL allows or denies its operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Permission {
    /// Takes precedence over any `Allow`.
    #[n(2)]
    Deny = 2,
    /// Grants the operation.
    #[n(3)]
    Allow = 3,
}

/// An access rule within one tenant. Rules sort by user and then by resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Acl {
    /// A user name without the `User:` prefix, or `*` for every user of the tenant.
    #[n(0)]
    pub user: String,
    /// The kind of resource.
    #[n(1)]
    pub resource_type: ResourceType,
    /// How `resource` is matched.
    #[n(2)]
    pub pattern_type: PatternType,
    /// The resource name or prefix.
    #[n(3)]
    pub resource: String,
    /// The client's IP address, or `*`.
    #[n(4)]
    pub host: String,
    /// The operation.
    #[n(5)]
    pub operation: AclOperation,
    /// The decision.
    #[n(6)]
    pub permission: Permission,
}
