//! The configuration of one core.

use crate::drive::DriveSettings;
use crate::group_settings;
use crate::ids::{BrokerId, CoreIndex, IncarnationId};
use crate::limits::{FETCHES_WAITING_PER_CORE_MAX, KEY_MAP_BYTES_DEFAULT};
use crate::log::{JournalSettings, LogFloors, LogSettings, PreallocationSettings};
use crate::metadata::Config;
use crate::partition::protocol::ReplicationSettings;
use crate::share_settings::ShareSettings;
use crate::store::StoreSettings;

/// The configuration of one core.
#[derive(Clone, Debug)]
pub struct CoreSettings {
    /// The ID of this broker.
    pub broker: BrokerId,
    /// The index of this core within the broker.
    pub core: CoreIndex,
    /// The current incarnation of the broker.
    pub incarnation: IncarnationId,
    /// The cluster settings with which the broker was started. A running core applies the stored values to its copy.
    pub config: Config,
    /// Memory budget for incoming frames, in-flight requests and the tail cache, in bytes.
    pub memory_bytes: usize,
    /// The tail cache's maximum share of `memory_bytes`.
    pub tail_cache_bytes: usize,
    /// This core's share of the broker's preallocation budget.
    pub preallocation: PreallocationSettings,
    /// Maximum number of fetches waiting for data.
    pub fetches_waiting_max: usize,
    /// Log settings that apply unless the topic overrides them.
    pub log: LogSettings,
    /// The journal that combines small writes of many logs.
    pub journal: JournalSettings,
    /// The offsets that this core's logs had reached before the broker started.
    pub floors: LogFloors,
    /// The broker's drives.
    pub drives: DriveSettings,
    /// Group coordinator settings.
    pub group: group_settings::Settings,
    /// The limits of share groups.
    pub share: ShareSettings,
    /// The sizes of tiered storage and of the catalog of large payloads.
    pub store: StoreSettings,
    /// Maximum size of the cleaner's key map, in bytes. A key takes about 24 bytes.
    pub compaction_map_bytes: usize,
    /// Producer state expires this long after the last publish, in milliseconds of log time.
    pub producer_expiry_ms: u64,
    /// Memory for all producer tables, in bytes.
    pub producer_state_bytes: usize,
    /// Replication settings.
    pub replication: ReplicationSettings,
}

impl CoreSettings {
    /// Returns the default settings for the given broker and core.
    pub fn new(broker: BrokerId, core: CoreIndex) -> Self {
        Self {
            broker,
            core,
            incarnation: IncarnationId::ZERO,
            config: Config::default(),
            memory_bytes: 1 << 30,
            tail_cache_bytes: 256 << 20,
            preallocation: PreallocationSettings::default(),
            fetches_waiting_max: FETCHES_WAITING_PER_CORE_MAX,
            log: LogSettings::default(),
            journal: JournalSettings::default(),
            floors: LogFloors::default(),
            drives: DriveSettings::default(),
            group: group_settings::Settings::default(),
            share: ShareSettings::default(),
            store: Default::default(),
            compaction_map_bytes: KEY_MAP_BYTES_DEFAULT,
            producer_expiry_ms: 7 * 24 * 3_600_000,
            producer_state_bytes: 128 << 20,
            replication: ReplicationSettings::default(),
        }
    }
}
