//! The options of the control plane.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use corelog_base::ids::{BrokerId, ClusterId, IncarnationId};
use corelog_metadata::FeatureRange;
use tokio::sync::{mpsc, watch};

use crate::address_book::AddressBook;
use crate::counters::FaultCounters;
use crate::handshake::Secrets;
use crate::inbound::Inbound;
use crate::mirrored_file::StoreMirrors;
use crate::rpc_client::Identity;
use crate::stream::ControlTls;
use crate::timeouts::RaftTimeouts;

/// Log entries retained before the snapshot, for lagging brokers. A broker that needs the snapshot
/// itself has to restart.
const RETAINED_ENTRIES: u64 = 100_000;

/// Options for [`crate::Control::open`].
#[derive(Clone, Debug)]
pub struct ControlOptions {
    /// The directory of the metadata store. Created if it does not exist.
    pub directory: PathBuf,
    /// Existing directories on other drives that keep copies of the store. Their contents are replaced with the store in
    /// `directory`, which must therefore have the highest [`crate::store_generation`].
    pub mirrors: StoreMirrors,
    /// The id of this broker.
    pub broker: BrokerId,
    /// The number of entries after which a snapshot is taken and the log before it is purged.
    pub snapshot_entries: u64,
    /// The bytes of records after which a snapshot is taken. The log holds about twice as much at most,
    /// regardless of `retained_entries`.
    pub snapshot_bytes: u64,
    /// The encoded size of the image above which requests cannot enlarge it, in bytes.
    pub metadata_bytes_max: usize,
    /// Entries that a member of a cluster keeps before its snapshot.
    pub retained_entries: u64,
    /// Receives the counts of faults.
    pub counters: Arc<FaultCounters>,
    /// Maximum number of queued proposals.
    pub pending_proposals_max: usize,
    /// Maximum number of applied records queued for one subscriber.
    pub pending_records_max: usize,
    /// Cluster options, or `None` for a standalone broker.
    pub peers: Option<PeerOptions>,
    /// The longest round trip between two members, in milliseconds. Zero within a region.
    pub round_trip_ms: u64,
    /// The feature levels that this broker announces when it joins.
    pub feature_levels: FeatureRange,
}

impl ControlOptions {
    pub(crate) fn timeouts(&self) -> RaftTimeouts {
        RaftTimeouts {
            round_trip_ms: self.round_trip_ms,
        }
    }

    /// Returns the default options for a standalone broker.
    pub fn new(directory: impl Into<PathBuf>, broker: BrokerId) -> Self {
        Self {
            directory: directory.into(),
            mirrors: StoreMirrors::default(),
            broker,
            snapshot_entries: 5_000,
            snapshot_bytes: 128 << 20,
            metadata_bytes_max: corelog_base::limits::METADATA_BYTES_MAX,
            retained_entries: RETAINED_ENTRIES,
            counters: Arc::default(),
            pending_proposals_max: 16_384,
            pending_records_max: 16_384,
            peers: None,
            round_trip_ms: 0,
            feature_levels: FeatureRange::SUPPORTED,
        }
    }
}

/// Network and membership options for the control plane of a clustered broker.
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The `host:port` that other brokers connect to.
    pub advertised: String,
    /// The cluster secrets for new connections.
    pub secrets: watch::Receiver<Secrets>,
    /// `None` if TLS is off.
    pub tls: Option<ControlTls>,
    /// The cluster id.
    pub cluster: ClusterId,
    /// The incarnation id of this broker process.
    pub incarnation: IncarnationId,
    /// Addresses of the brokers to join through; empty for the first broker of a cluster. Also used
    /// to find members whose addresses changed.
    pub seeds: Vec<String>,
    /// Generates handshake nonces.
    pub random_id: fn() -> [u8; 16],
    /// Receives messages and disconnect events from other brokers.
    pub inbound: mpsc::Sender<Inbound>,
}

impl PeerOptions {
    pub(crate) fn identity(&self, broker: BrokerId, counters: &Arc<FaultCounters>) -> Identity {
        Identity {
            secrets: self.secrets.clone(),
            tls: self.tls.clone(),
            counters: Arc::clone(counters),
            cluster: self.cluster,
            broker,
            incarnation: self.incarnation,
            random_id: self.random_id,
            discovered: AddressBook::default(),
        }
    }
}
