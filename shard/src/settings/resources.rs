//! Derives the memory, disk and connection limits that are `auto` from the limits of the process.

use std::io;

use crate::disk_queue::IN_FLIGHT_MAX;
use corelog_engine::disk_space::SpaceSettings;
use corelog_engine::log::JournalSettings;
use corelog_runtime::{directory, nearest_existing_directory};
use corelog_tuning::probe::MachineShare;

use super::Settings;
use crate::resources::{IO_MEMORY_BYTES, OTHER_DESCRIPTORS, ProcessLimits, Resources};

/// The smallest memory budget of a core, in bytes.
const MEMORY_BYTES_MIN: usize = 16 << 20;

/// Half of the memory above this size goes to the budgets of the cores, if that is more than they need for requests.
const LARGE_MEMORY_BYTES: usize = 16 << 30;

/// The most log files that a core keeps open.
const OPEN_FILES_MAX: usize = 4_096;

impl Settings {
    /// Checks the configured values against each other.
    pub(super) fn check_resources(&self) -> Result<(), String> {
        if let Some(memory) = self.memory_bytes_per_core.value() {
            if memory < MEMORY_BYTES_MIN {
                return Err(format!(
                    "memory_bytes_per_core = {memory} is below the minimum of {MEMORY_BYTES_MIN}"
                ));
            }
            if let Some(cache) = self
                .tail_cache_bytes_per_core
                .value()
                .filter(|cache| *cache > memory)
            {
                return Err(format!(
                    "tail_cache_bytes_per_core = {cache} must not exceed memory_bytes_per_core = {memory}"
                ));
            }
        }
        match self
            .disk_full_free_bytes
            .value()
            .zip(self.disk_low_free_bytes.value())
        {
            Some((full, low)) if full > low => Err(format!(
                "disk_full_free_bytes = {full} must not exceed disk_low_free_bytes = {low}"
            )),
            _ => Ok(()),
        }
    }

    /// Derives the values that are not configured, and logs the result. `data_dir` need not exist yet.
    ///
    /// # Errors
    /// If the size of the volume cannot be read.
    pub fn resources(&self, cores: usize, share: MachineShare) -> io::Result<Resources> {
        let limits = ProcessLimits::detect(share.brokers);
        let existing = nearest_existing_directory(&self.data_dir).ok_or(io::ErrorKind::NotFound)?;
        let volume_bytes = directory::space_blocking(&existing)?.total_bytes;
        let resources = self.derive(limits, cores.max(1), volume_bytes);
        tracing::info!(
            cpus = limits.cpus,
            memory_bytes = limits.memory_bytes,
            open_files = limits.descriptors,
            volume_bytes,
            "detected process limits"
        );
        tracing::info!(
            cores,
            memory_bytes_per_core = resources.memory_bytes,
            tail_cache_bytes_per_core = resources.tail_cache_bytes,
            group_bytes_per_core = resources.group_bytes,
            producer_state_bytes_per_core = resources.producer_state_bytes,
            share_bytes_per_core = resources.share_bytes,
            connections_per_core_max = resources.connections,
            open_files_per_core = resources.open_files,
            disk_low_free_bytes = resources.idle_thresholds.low_free_bytes,
            disk_full_free_bytes = resources.idle_thresholds.full_free_bytes,
            preallocation_bytes = resources.preallocation_bytes,
            journal_bytes_per_core = resources.journal.bytes,
            "effective resource settings"
        );
        if resources.memory_bytes.saturating_mul(cores) > limits.memory_bytes {
            tracing::warn!(
                "cores * memory_bytes_per_core exceeds the memory limit; the kernel may kill the broker"
            );
        }
        let configured = self.connections_per_core_max.value();
        if configured.is_some_and(|connections| connections > resources.connections) {
            tracing::warn!(
                "lowered connections_per_core_max to fit RLIMIT_NOFILE; raise `ulimit -n`"
            );
        }
        Ok(resources)
    }

    fn derive(&self, limits: ProcessLimits, cores: usize, volume_bytes: u64) -> Resources {
        // The rest is for groups, metadata, write buffers, sockets and pages that the allocator retains.
        let memory_bytes = (limits.memory_bytes / 4 / cores).clamp(MEMORY_BYTES_MIN, 1 << 30);
        let memory_bytes = self.memory_bytes_per_core.value().unwrap_or(memory_bytes);
        let spare_bytes = match self.memory_bytes_per_core.value() {
            Some(_) => 0,
            // The size of the memory is unknown.
            None if limits.memory_bytes == usize::MAX => 0,
            None => (limits.memory_bytes.saturating_sub(LARGE_MEMORY_BYTES) / 2 / cores)
                .saturating_sub(memory_bytes),
        };
        let automatic_bytes = memory_bytes / 4 + spare_bytes;
        let tail_cache_bytes = match self.tail_cache_bytes_per_core.value() {
            // A calibration must not shrink the cache of a large machine.
            Some(bytes) if self.is_calibrated("tail_cache_bytes_per_core") && spare_bytes > 0 => {
                bytes.max(automatic_bytes)
            }
            Some(bytes) => bytes,
            None => automatic_bytes,
        };
        let extra_cache_bytes = spare_bytes.min(tail_cache_bytes.saturating_sub(memory_bytes / 4));

        let descriptors = limits.descriptors.saturating_sub(OTHER_DESCRIPTORS) / cores;
        let admin_connections = (descriptors / 32).clamp(2, 32);
        // Disk operations keep evicted files open, and links to other brokers need descriptors too.
        let margin = (descriptors / 3).min(4 * IN_FLIGHT_MAX);
        // Each protocol has a reserve, and a third one is for connections that are authenticating.
        let usable = descriptors.saturating_sub(margin + 3 * admin_connections);
        let open_files = (usable / 2).clamp(1, OPEN_FILES_MAX);
        let connections = self
            .connections_per_core_max
            .value()
            .unwrap_or((memory_bytes / (32 << 10)).min(20_000));

        let disk_settings = SpaceSettings {
            low_free_bytes: self.disk_low_free_bytes.value(),
            full_free_bytes: self.disk_full_free_bytes.value(),
        };
        let preallocation = (volume_bytes / 20).min((cores as u64).saturating_mul(2 << 30));
        let mut journal = JournalSettings::default();
        let derived = (volume_bytes / 100 / cores as u64).min(memory_bytes as u64 / 8);
        let derived = derived.min(journal.bytes) & !((1 << 20) - 1);
        journal.bytes = self.journal_bytes_per_core.value().unwrap_or(derived);
        journal.partitions_min = self
            .journal_partitions_min
            .value()
            .unwrap_or(journal.partitions_min);
        Resources {
            memory_bytes,
            extra_cache_bytes,
            tail_cache_bytes: tail_cache_bytes.min(memory_bytes + extra_cache_bytes),
            group_bytes: self
                .group_bytes_per_core
                .value()
                .unwrap_or(memory_bytes / 4),
            producer_state_bytes: self
                .producer_state_bytes_per_core
                .value()
                .unwrap_or((memory_bytes / 8).max(8 << 20)),
            share_bytes: self
                .share_bytes_per_core
                .value()
                .unwrap_or(memory_bytes / 4),
            io_memory_bytes: (memory_bytes / 8).next_power_of_two().min(IO_MEMORY_BYTES),
            connections: connections.min(usable.saturating_sub(open_files)).max(1),
            admin_connections,
            open_files,
            disk_settings,
            idle_thresholds: disk_settings.thresholds(volume_bytes, 0),
            preallocation_bytes: self.preallocation_bytes.value().unwrap_or(preallocation),
            journal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::AutoOr;

    const SERVER: ProcessLimits = ProcessLimits {
        cpus: 16,
        memory_bytes: 128 << 30,
        descriptors: 1 << 20,
    };

    #[test]
    fn large_server_gets_the_largest_defaults() {
        assert_eq!(SERVER.default_cores(14, 0), 14);
        assert_eq!(
            SERVER.default_cores(14, 16),
            16,
            "each virtual node needs a core"
        );
        let derived = Settings::default().derive(SERVER, 16, 4 << 40);
        assert_eq!(
            (derived.memory_bytes, derived.tail_cache_bytes),
            (1 << 30, 2_816 << 20)
        );
        assert_eq!(
            (
                derived.idle_thresholds.low_free_bytes,
                derived.idle_thresholds.full_free_bytes
            ),
            ((4 << 40) / 400 + (4 << 40) / 100, (4 << 40) / 400)
        );
        assert_eq!((derived.connections, derived.open_files), (20_000, 4_096));
        assert_eq!(derived.preallocation_limit(1, 1 << 40), 32 << 30);
        assert_eq!(derived.preallocation_limit(1, 1 << 30), 512 << 20);
        assert_eq!(derived.preallocation_limit(1, 0), 0);
    }

    #[test]
    fn cache_grows_with_the_machine_unless_it_is_configured() {
        let cache_mib = |settings: &Settings, memory_gib: usize, cores| {
            let limits = ProcessLimits {
                memory_bytes: memory_gib << 30,
                ..SERVER
            };
            let derived = settings.derive(limits, cores, 1 << 40);
            assert!(derived.budget_bytes() * cores <= limits.memory_bytes / 2);
            derived.tail_cache_bytes >> 20
        };
        let mut settings = Settings::default();
        assert_eq!(cache_mib(&settings, 16, 2), 256);
        assert_eq!(cache_mib(&settings, 512, 56), 3_766);
        settings.tail_cache_bytes_per_core = AutoOr::Value(512 << 20);
        assert_eq!(cache_mib(&settings, 512, 56), 512);
        settings.calibrated = vec![format!("tail_cache_bytes_per_core = {}", 512 << 20)];
        assert_eq!(cache_mib(&settings, 512, 56), 3_766);
        settings.memory_bytes_per_core = AutoOr::Value(1 << 30);
        assert_eq!(cache_mib(&settings, 512, 56), 512);
    }

    #[test]
    fn defaults_fit_a_small_container_on_a_large_server() {
        let limits = ProcessLimits {
            memory_bytes: 512 << 20,
            descriptors: 1_024,
            ..SERVER
        };
        assert_eq!(limits.default_cores(14, 0), 2);
        let settings = Settings {
            connections_per_core_max: AutoOr::Value(1 << 20),
            ..Settings::default()
        };
        let derived = settings.derive(limits, 2, 1 << 30);
        assert_eq!(derived.memory_bytes, 64 << 20);
        assert!(derived.idle_thresholds.low_free_bytes < 128 << 20);
        let per_core = derived.connections + 3 * derived.admin_connections + derived.open_files;
        assert!(2 * (per_core + IN_FLIGHT_MAX) + OTHER_DESCRIPTORS <= 1_024);
    }

    #[test]
    fn one_configured_disk_threshold_moves_the_other() {
        for (disk_low_free_bytes, disk_full_free_bytes) in [
            (AutoOr::Value(1_000), AutoOr::Auto),
            (AutoOr::Auto, AutoOr::Value(9 << 30)),
        ] {
            let settings = Settings {
                disk_low_free_bytes,
                disk_full_free_bytes,
                ..Settings::default()
            };
            let derived = settings.derive(SERVER, 1, 1 << 40);
            assert!(
                derived.idle_thresholds.full_free_bytes < derived.idle_thresholds.low_free_bytes
            );
        }
    }
}
