//! Settings of the Kafka and HTTP APIs.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use corelog_engine::controller::StartupConfig;
use corelog_engine::ids::BrokerId;
use corelog_net::http::payloads::UrlSigner;
use corelog_store::Store;

use crate::resources::Resources;
use crate::support_handles::{KeyReloader, SchemaRelay};
use crate::tls::TlsState;
use crate::tls::peer::PeerIdentity;

/// Settings shared by all client connections of a broker.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    /// The cluster ID, in hexadecimal.
    pub cluster: String,
    /// The broker ID.
    pub broker: BrokerId,
    /// The broker's zone.
    pub zone: String,
    /// The local port of the external Kafka listener, if there is one.
    pub external_port: Option<u16>,
    /// The HTTP address for the clients of that listener, as `host:port`.
    pub external_http: Option<String>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The drives, by index. There is at least one.
    pub drives: Arc<[DriveSettings]>,
    /// Whether clients must authenticate. Otherwise an anonymous client is an operator.
    pub requires_authentication: bool,
    /// How credentials are accepted.
    pub authentication: AuthenticationSettings,

    /// The values of cluster settings with which the broker was started.
    pub startup_config: StartupConfig,
    /// The partitions of the offsets topic, if this broker creates it.
    pub coordinator_partitions: u32,
    /// The number of cores of this broker.
    pub cores: u16,
    /// The number of nodes on the virtual node listener, or zero if it is disabled.
    pub virtual_nodes: u16,
    /// Maximum bytes of in-flight requests per Kafka connection.
    pub request_bytes_per_connection: usize,
    /// Bytes that a core keeps in flight on the disk while several tenants use it.
    pub shared_disk_window_bytes: usize,
    /// The length of a core's inbox from which publishes wait.
    pub inbox_bulk_messages: usize,
    /// The width of the commit window, in microseconds.
    pub commit_window_us: u64,
    /// Memory, connection and disk limits.
    pub resources: Resources,
    /// The TLS configuration until the first reload.
    pub initial_tls: Arc<TlsState>,
    /// The identity presented to other brokers, or `None` for a standalone broker.
    pub peers: Option<PeerIdentity>,
    /// Signs the URLs of large payloads.
    pub url_signer: UrlSigner,
    /// The last known controller's broker ID plus one, or zero if there is none. Cores only read
    /// it.
    pub controller_id: Arc<AtomicU32>,
    /// Faults that the control plane has detected.
    pub control_faults: Arc<corelog_control::FaultCounters>,
    /// The object store, or `None` in a cluster without `object_store_url`.
    pub store: Option<Store>,
    /// Set if the broker has a schema registry.
    pub schema_relay: Option<SchemaRelay>,
}

impl ApiSettings {
    /// The current controller, if known.
    pub fn known_controller_id(&self) -> Option<BrokerId> {
        let leader = self.controller_id.load(Ordering::Relaxed);
        leader.checked_sub(1).map(BrokerId)
    }

    /// The controller to advertise to clients. Defaults to this broker if none is known, because
    /// every broker accepts controller requests.
    pub fn controller_id(&self) -> BrokerId {
        self.known_controller_id().unwrap_or(self.broker)
    }
}

/// One data directory, as the broker found it at startup.
#[derive(Clone, Debug)]
pub struct DriveSettings {
    /// The absolute path. For a failed drive it is the last known one.
    pub path: PathBuf,
    /// Whether it was unusable.
    pub is_failed: bool,
}

/// How the cores accept credentials.
#[derive(Clone, Debug, Default)]
pub struct AuthenticationSettings {
    /// Whether other machines may authenticate without TLS.
    pub allow_plaintext_credentials: bool,
    /// Requests a reload of the key set. `None` if tokens are disabled.
    pub reload_keys: Option<KeyReloader>,
    /// Host names that anonymous HTTP clients may use.
    pub allowed_hosts: Vec<String>,
    /// Whether `allowed_hosts` also applies to clients on other machines.
    pub restricts_remote_hosts: bool,
}

impl AuthenticationSettings {
    /// Whether bearer tokens are enabled.
    pub fn accepts_tokens(&self) -> bool {
        self.reload_keys.is_some()
    }
}
