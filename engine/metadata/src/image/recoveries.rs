//! The audit records of cluster recoveries ([`crate::recovery`]).

use alloc::collections::BTreeSet;
use alloc::string::String;

use corelog_base::encoding::bounded;
use corelog_base::ids::{BrokerId, ClusterId, ProducerId};
use corelog_base::time::Wall;
use minicbor::{Decode, Encode};

use crate::STRING_BYTES_MAX;

/// An operator's request to recover the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RecoveryRequest {
    /// When the command ran.
    #[n(0)]
    pub time: Wall,
    /// The account that ran it.
    #[cbor(n(1), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
    pub operator: String,
    /// The operator's explanation; may be empty.
    #[cbor(n(2), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
    pub reason: String,
    /// The cluster id before the recovery.
    #[n(3)]
    pub previous_cluster: ClusterId,
    /// The cluster id after the recovery.
    #[n(4)]
    pub cluster: ClusterId,
    /// Brokers whose data directories are intact.
    #[n(5)]
    pub survivors: BTreeSet<BrokerId>,
}

/// The audit record of one recovery.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Recovery {
    /// The request.
    #[n(0)]
    pub request: RecoveryRequest,
    /// Brokers that were declared lost.
    #[n(1)]
    pub lost_brokers: BTreeSet<BrokerId>,
    /// The last index of the survivor's metadata log. Later changes are lost.
    #[n(2)]
    pub metadata_index: u64,
    /// The first producer id issued after the recovery.
    #[n(3)]
    pub first_producer_id: ProducerId,
    /// Partitions that continue without a quorum and may lack their newest records.
    #[n(4)]
    pub unclean_partitions: u32,
    /// Partitions without a surviving replica.
    #[n(5)]
    pub offline_partitions: u32,
}
