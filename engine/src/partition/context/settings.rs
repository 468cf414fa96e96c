//! The settings that the replicas and the subsystems of a core share.

use crate::ids::{BrokerId, CoreIndex, IncarnationId};
use crate::log::{LogFloors, LogSettings, PreallocationSettings};
use crate::metadata::Config;
use crate::partition::protocol::ReplicationSettings;
use crate::store::StoreSettings;

/// A part of [`CoreSettings`](crate::core_state::CoreSettings), which describes the fields. A subsystem of a higher layer
/// keeps its own settings.
#[derive(Debug)]
pub(crate) struct SharedSettings {
    pub broker: BrokerId,
    pub core: CoreIndex,
    pub incarnation: IncarnationId,
    /// The effective values, which include those in the metadata.
    pub config: Config,
    pub memory_bytes: usize,
    pub tail_cache_bytes: usize,
    pub preallocation: PreallocationSettings,
    pub log: LogSettings,
    pub floors: LogFloors,
    pub store: StoreSettings,
    pub compaction_map_bytes: usize,
    pub producer_expiry_ms: u64,
    pub replication: ReplicationSettings,
}
