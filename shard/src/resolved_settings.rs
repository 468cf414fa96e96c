//! What the cores of a broker know from its start.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use corelog_engine::controller::StartupConfig;
use corelog_engine::ids::BrokerId;
use corelog_store::Store;

use crate::resources::Resources;
use crate::settings::Settings;
use crate::support_handles::{KeyReloader, SchemaRelay};
use crate::tls::TlsState;
use crate::tls::peer::PeerIdentity;

/// The settings of a broker, and the values and handles that its start has resolved from them.
#[derive(Clone, Debug)]
pub struct ResolvedSettings {
    /// The settings with which the broker was started. `data_dir` is absolute, and the drive that has the metadata.
    pub startup: Arc<Settings>,
    /// The cluster ID, in hexadecimal.
    pub cluster: String,
    /// The broker ID.
    pub broker: BrokerId,
    /// The local port of the external Kafka listener, if there is one.
    pub external_port: Option<u16>,
    /// The HTTP address for the clients of that listener, as `host:port`.
    pub external_http: Option<String>,
    /// The drives, by index. There is at least one.
    pub drives: Arc<[DriveSettings]>,
    /// Requests a reload of the key set that verifies tokens. `None` if tokens are disabled.
    pub reload_keys: Option<KeyReloader>,
    /// Host names that anonymous HTTP clients may use.
    pub allowed_hosts: Vec<String>,
    /// The values of cluster settings with which the broker was started.
    pub startup_config: StartupConfig,
    /// The number of cores of this broker.
    pub cores: u16,
    /// The number of nodes on the virtual node listener, or zero if it is disabled.
    pub virtual_nodes: u16,
    /// The length of a core's inbox from which publishes wait.
    pub inbox_bulk_messages: usize,
    /// Memory, connection and disk limits.
    pub resources: Resources,
    /// The TLS configuration until the first reload.
    pub initial_tls: Arc<TlsState>,
    /// The identity presented to other brokers, or `None` for a standalone broker.
    pub peers: Option<PeerIdentity>,
    /// The last known controller. Cores only read it.
    pub controller_id: Arc<KnownController>,
    /// Faults that the control plane has detected.
    pub control_faults: Arc<corelog_control::FaultCounters>,
    /// The object store, or `None` in a cluster without `object_store_url`.
    pub store: Option<Store>,
    /// Set if the broker has a schema registry.
    pub schema_relay: Option<SchemaRelay>,
}

/// An `Option<BrokerId>` that threads share without a lock. It is stored as the ID plus one, or zero for `None`.
#[derive(Debug, Default)]
pub struct KnownController(AtomicU32);

impl KnownController {
    /// The controller, if one is known.
    pub fn get(&self) -> Option<BrokerId> {
        self.0.load(Ordering::Relaxed).checked_sub(1).map(BrokerId)
    }

    /// Records the controller, or that there is none.
    pub fn set(&self, controller: Option<BrokerId>) {
        let encoded = controller.map_or(0, |id| id.get().saturating_add(1));
        self.0.store(encoded, Ordering::Relaxed);
    }
}

impl ResolvedSettings {
    /// The current controller, if known.
    pub fn known_controller_id(&self) -> Option<BrokerId> {
        self.controller_id.get()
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
