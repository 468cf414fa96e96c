//! The settings that the replicas and the subsystems of a core share.

use crate::ids::{BrokerId, CoreIndex, IncarnationId};
use crate::log::{LogFloors, LogSettings, PreallocationSettings};
use crate::partition::compaction::CompactionSettings;
use crate::partition::protocol::ReplicationSettings;
use crate::producer::ProducerLimits;
use crate::store::StoreSettings;

/// A part of [`CoreSettings`](crate::core_state::CoreSettings), which describes the fields. A subsystem of a higher layer
/// keeps its own settings.
#[derive(Debug)]
pub(crate) struct SharedSettings {
    pub broker: BrokerId,
    pub core: CoreIndex,
    pub incarnation: IncarnationId,
    pub memory_bytes: usize,
    pub tail_cache_bytes: usize,
    pub preallocation: PreallocationSettings,
    pub log: LogSettings,
    pub floors: LogFloors,
    pub store: StoreSettings,
    pub compaction: CompactionSettings,
    pub producer_expiry_ms: u64,
    pub producers: ProducerLimits,
    pub replication: ReplicationSettings,
}
