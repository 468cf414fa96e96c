//! Limits on in-flight I/O. `corelog tune calibrate` finds suitable values for a machine.

use std::ops::RangeInclusive;

use corelog_engine::limits::{BLOCK_BYTES, WRITE_BYTES_MAX};
use corelog_engine::log::LogSettings;

/// Limits on disk writes per partition and on requests per connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IoLimits {
    /// Maximum durable writes in flight per partition.
    pub writes_in_flight_per_partition: usize,
    /// Largest durable write, in bytes.
    pub write_bytes_max: usize,
    /// While a partition has a write in flight, further appends are coalesced until they reach this
    /// size, in bytes.
    pub write_coalesce_bytes: usize,
    /// Maximum bytes of in-flight requests per Kafka connection. A single request may exceed it.
    pub request_bytes_per_connection: usize,
    /// Bytes that a core keeps in flight on the disk while several tenants use it.
    pub shared_disk_window_bytes: usize,
    /// How long a core may collect small publishes before it writes them, in microseconds.
    pub commit_window_us: usize,
}

impl IoLimits {
    /// Valid range of [`IoLimits::writes_in_flight_per_partition`]. All logs of a core share 128
    /// in-flight operations.
    pub const WRITES_IN_FLIGHT: RangeInclusive<usize> = 1..=64;
    /// Valid range of [`IoLimits::write_bytes_max`].
    pub const WRITE_BYTES: RangeInclusive<usize> = 16 * BLOCK_BYTES..=WRITE_BYTES_MAX;
    /// Valid range of [`IoLimits::write_coalesce_bytes`].
    pub const WRITE_COALESCE_BYTES: RangeInclusive<usize> = 1..=WRITE_BYTES_MAX;
    /// Valid range of [`IoLimits::request_bytes_per_connection`].
    pub const REQUEST_BYTES: RangeInclusive<usize> = 64 << 10..=1 << 30;
    /// Valid range of [`IoLimits::shared_disk_window_bytes`].
    pub const SHARED_DISK_WINDOW_BYTES: RangeInclusive<usize> = 64 << 10..=64 << 20;
    /// Valid range of [`IoLimits::commit_window_us`].
    pub const COMMIT_WINDOW_US: RangeInclusive<usize> = 0..=50_000;

    /// Returns the default log settings with these limits applied.
    pub fn log_settings(&self) -> LogSettings {
        LogSettings {
            writes_in_flight_max: self.writes_in_flight_per_partition,
            write_bytes_max: self.write_bytes_max,
            parallel_bytes_min: self.write_coalesce_bytes,
            ..LogSettings::default()
        }
    }
}

impl Default for IoLimits {
    fn default() -> Self {
        let log = LogSettings::default();
        Self {
            writes_in_flight_per_partition: log.writes_in_flight_max,
            write_bytes_max: log.write_bytes_max,
            write_coalesce_bytes: log.parallel_bytes_min,
            request_bytes_per_connection: 32 << 20,
            shared_disk_window_bytes: 256 << 10,
            commit_window_us: 4_000,
        }
    }
}
