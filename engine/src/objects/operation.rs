//! The requests to a partition of the catalog, and their responses.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_batch::payload::{ObjectId, PayloadRef};
use minicbor::{Decode, Encode};

use super::object_id;
use crate::batch_validation::reference;
use crate::ids::{LeaderEpoch, Offset, PartitionId, TenantId, TopicId};
use crate::request_table::{LogRules, RetrySafety, requests};
use crate::tenant::TopicAccess;

/// What a principal must be allowed to do for a request to the catalog.
#[derive(Clone, Copy, Debug)]
pub enum Access {
    /// Access this topic.
    Topic(TopicAccess, TopicId),
    /// Describe the cluster.
    DescribeCluster,
    /// Change the cluster.
    AlterCluster,
    /// Only brokers may send the request.
    Brokers,
}

requests! {
    /// An operation on a partition of the catalog: that of [`super::catalog_for`] for a new session, and otherwise that of
    /// [`super::catalog_of`].
    pub enum ObjectAction: LogRules<Access>;
    /// The response to an [`ObjectAction`].
    pub enum ObjectResponse;

    /// See [`OpenUpload`].
    #[n(0)]
    Open(#[n(0)] open: OpenUpload) as OpenUpload -> Session {
        access: Access::Topic(TopicAccess::Write, open.topic),
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// See [`FinishUpload`].
    #[n(1)]
    Finish(#[n(0)] finish: FinishUpload) as FinishUpload -> () {
        access: Access::Topic(TopicAccess::Write, finish.topic),
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// See [`FindObject`].
    #[n(2)]
    Find(#[n(0)] find: FindObject) as FindObject -> () {
        access: Access::Topic(TopicAccess::Read, find.topic),
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }

    /// See [`ListObjects`].
    #[n(3)]
    List(#[n(0)] list: ListObjects) as ListObjects -> Vec<ObjectInfo> {
        access: Access::DescribeCluster,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: true,
    }

    /// See [`PinObject`].
    #[n(4)]
    Pin(#[n(0)] pin: PinObject) as PinObject -> () {
        access: Access::Brokers,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// See [`SettlePin`].
    #[n(5)]
    Settle(#[n(0)] settle: SettlePin) as SettlePin -> () {
        access: Access::Brokers,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// See [`AdoptObject`].
    #[n(6)]
    Adopt(#[n(0)] adopt: AdoptObject) as AdoptObject -> () {
        access: Access::AlterCluster,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Whether the catalog still needs the metadata to list this topic as deleted.
    #[n(7)]
    NeedsDeletion(#[n(0)] topic: TopicId) -> bool {
        access: Access::Brokers,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }
}

/// Opens an upload session. A repeated request may open a second one, which expires unused.
#[derive(Clone, Debug, Encode, Decode)]
pub struct OpenUpload {
    /// The topic to which the payload can be published.
    #[n(0)]
    pub topic: TopicId,
    /// The size in bytes, or its upper bound if the digest is unknown.
    #[n(1)]
    pub size: u64,
    /// The digest, or `None` if [`FinishUpload`] follows.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub sha256: Option<[u8; 32]>,
    /// See [`PayloadRef::encryption`].
    #[n(3)]
    pub encryption: String,
    /// A random number that the client cannot predict.
    #[n(4)]
    pub nonce: u64,
}

/// An open upload session.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Session {
    /// The payload. Its digest is zero if it is not known yet.
    #[cbor(n(0), with = "reference")]
    pub reference: PayloadRef,
    /// The time until which the payload can be published, in milliseconds since the Unix epoch.
    #[n(1)]
    pub expires_at_ms: u64,
}

/// Records the size and the digest of a payload that a broker has stored for a session without a digest.
#[derive(Clone, Debug, Encode, Decode)]
pub struct FinishUpload {
    /// The topic of the session.
    #[n(0)]
    pub topic: TopicId,
    /// The payload.
    #[cbor(n(1), with = "reference")]
    pub reference: PayloadRef,
}

/// Checks that a payload was published to a topic, or dead-lettered into it, and is not deleted.
#[derive(Clone, Debug, Encode, Decode)]
pub struct FindObject {
    /// The topic.
    #[n(0)]
    pub topic: TopicId,
    /// The payload.
    #[cbor(n(1), with = "reference")]
    pub reference: PayloadRef,
}

/// Lists up to [`crate::store::PATHS_MAX`] objects by ascending id.
#[derive(Clone, Debug, Encode, Decode)]
pub struct ListObjects {
    /// The last id of the previous response.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub after: Option<[u8; 16]>,
}

/// Registers and pins a payload of a topic that is being restored. The pin holds until the topic has been created and
/// has deleted the offset. The caller copies the object afterward, when no deletion can be in progress.
#[derive(Clone, Debug, Encode, Decode)]
pub struct AdoptObject {
    /// The owner of the topic.
    #[n(0)]
    pub tenant: TenantId,
    /// The partition that has the reference.
    #[n(1)]
    pub partition: PartitionId,
    /// The offset of the reference.
    #[n(2)]
    pub offset: Offset,
    /// The payload.
    #[cbor(n(3), with = "reference")]
    pub reference: PayloadRef,
}

/// The stage of an object's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ObjectState {
    /// The session is open. The object may not exist yet.
    #[n(0)]
    Open,
    /// A log or a retry log may refer to the object.
    #[n(1)]
    Pinned,
    /// Nothing has referred to the object since this time, in milliseconds since the Unix epoch.
    #[n(2)]
    Unpinned(#[n(0)] u64),
    /// The object is being deleted, and can no longer be pinned.
    #[n(3)]
    Deleting,
    /// The session has expired and the object is deleted. It is deleted again after the grace period, in case an upload
    /// was still in progress.
    #[n(4)]
    Expired,
}

/// An entry of the catalog.
#[derive(Clone, Debug, Encode, Decode)]
pub struct ObjectInfo {
    /// The object.
    #[cbor(n(0), with = "object_id")]
    pub id: ObjectId,
    /// The owner.
    #[n(1)]
    pub tenant: TenantId,
    /// The topic of its session.
    #[n(2)]
    pub topic: TopicId,
    /// The size in bytes.
    #[n(3)]
    pub size: u64,
    /// The digest, if known.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub sha256: Option<[u8; 32]>,
    /// The state.
    #[n(5)]
    pub state: ObjectState,
    /// The first partitions that refer to the object, each with the start and the end of a range that contains the references.
    #[n(6)]
    pub references: Vec<(PartitionId, (Offset, Offset))>,
}

/// Identifies one attempt to append references to a partition. Later attempts compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Ticket {
    /// The only leader epoch in which the attempt can append.
    #[n(0)]
    pub epoch: LeaderEpoch,
    /// Numbers the attempts on the leader's core.
    #[n(1)]
    pub sequence: u64,
}

/// Keeps an object alive for a reference that a partition's leader is about to append.
#[derive(Clone, Debug, Encode, Decode)]
pub struct PinObject {
    /// The payload.
    #[cbor(n(0), with = "reference")]
    pub reference: PayloadRef,
    /// The partition that gets the reference.
    #[n(1)]
    pub partition: PartitionId,
    /// The attempt.
    #[n(2)]
    pub ticket: Ticket,
    /// A lower bound of the reference's offset.
    #[n(3)]
    pub from: Offset,
    /// Whether the broker copied the reference from a stored message. Otherwise a client supplied it.
    #[n(4)]
    pub is_copy: bool,
}

/// Reports the outcome of an attempt. If the report is lost, the catalog assumes that the attempt has appended.
#[derive(Clone, Debug, Encode, Decode)]
pub struct SettlePin {
    /// The object.
    #[cbor(n(0), with = "object_id")]
    pub id: ObjectId,
    /// The partition of the attempt.
    #[n(1)]
    pub partition: PartitionId,
    /// The attempt.
    #[n(2)]
    pub ticket: Ticket,
    /// The first offset and the end offset of the batch, or `None` if nothing was appended.
    #[n(3)]
    pub offsets: Option<(Offset, Offset)>,
}

/// What a leader knows about the references in its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReferenceBounds {
    /// No earlier attempt will append, and those that have are below `end`.
    #[n(0)]
    pub oldest_ticket: Ticket,
    /// No replica can serve an earlier offset again.
    #[n(1)]
    pub start: Offset,
    /// The log end offset.
    #[n(2)]
    pub end: Offset,
    /// `None` unless the topic is compacted.
    #[n(3)]
    pub compaction: Option<CompactionBounds>,
}

/// The progress of compaction in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CompactionBounds {
    /// Every replica has compacted its log up to this offset.
    #[n(0)]
    pub horizon: Offset,
    /// A record that is missing from the leader's log is missing from every log that is compacted up to this offset.
    #[n(1)]
    pub reach: Offset,
}
