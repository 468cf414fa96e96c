//! What the faces of a broker are started with.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use corelog_engine::identity::BrokerId;
use corelog_engine::metadata::decisions::TopicDefaults;

use crate::links::PeerIdentity;
use crate::resources::Resources;

/// What every connection of a broker needs to know.
#[derive(Clone, Debug)]
pub struct FaceSettings {
    /// The cluster, in hexadecimal.
    pub cluster: String,
    /// The broker.
    pub broker: BrokerId,
    /// Its zone.
    pub zone: String,
    /// The local port of the external Kafka listener, if there is one.
    pub external_port: Option<u16>,
    /// The folder that logs lie in.
    pub data_dir: PathBuf,
    /// Whether a topic is made when a client first names it.
    pub auto_create_topics: bool,
    /// What topics get that do not say otherwise.
    pub defaults: TopicDefaults,
    /// Cores of this broker.
    pub cores: u16,
    /// How many nodes this broker shows on the listener that has one for each core, or for a share of them; zero: it has no
    /// such listener.
    pub virtual_nodes: u16,
    /// Bytes of requests that one Kafka connection may have unanswered.
    pub request_bytes_per_connection: usize,
    /// Memory, connection and disk limits.
    pub resources: Resources,
    /// Maximum incremental fetch sessions per connection.
    pub fetch_sessions_max: usize,
    /// Who this broker is to others; `None`: it is alone.
    pub peers: Option<PeerIdentity>,
    /// Who leads the control plane, as far as this broker has heard: its number and one more; zero: nobody. Read only.
    pub control_leader: Arc<AtomicU32>,
    /// Faults that the control plane has detected.
    pub control_faults: Arc<corelog_control::FaultCounters>,
}

impl FaceSettings {
    /// Who leads the control plane, if that is known.
    pub fn known_control_leader(&self) -> Option<BrokerId> {
        let leader = self.control_leader.load(Ordering::Relaxed);
        leader.checked_sub(1).map(BrokerId)
    }

    /// Who leads the control plane. Whoever asks while nobody does is told this broker: any broker takes what is for
    /// the controller.
    pub fn control_leader(&self) -> BrokerId {
        self.known_control_leader().unwrap_or(self.broker)
    }
}
