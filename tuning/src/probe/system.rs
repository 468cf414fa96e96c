//! Memory, kernel, clock source and hypervisor information.

use serde::Serialize;

use super::readings::{Readings, cgroup_limit_paths};
use super::storage::selected_option;

/// The memory of the host. `None` means unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Memory {
    /// Total memory, in bytes.
    pub total_bytes: Option<u64>,
    /// Memory available without swapping, in bytes.
    pub available_bytes: Option<u64>,
    /// The cgroup memory limit, in bytes. `None` if no limit was found.
    pub limit_bytes: Option<u64>,
    /// Swap space, in bytes.
    pub swap_bytes: Option<u64>,
    /// The sysctl `vm.swappiness`, from 0 to 200.
    pub swappiness: Option<u64>,
    /// The transparent huge page mode: `always`, `madvise` or `never`.
    pub huge_pages: Option<String>,
    /// The sysctl `kernel.numa_balancing`. With 1, the kernel moves pages to the nodes that access them.
    pub numa_balancing: Option<u64>,
}

impl Memory {
    /// Parses the memory information.
    pub fn from_readings(readings: &Readings) -> Self {
        let bytes = |name: &str| {
            let value = readings.field("/proc/meminfo", name)?;
            let kib: u64 = value.strip_suffix(" kB")?.trim().parse().ok()?;
            Some(kib << 10)
        };
        let total_bytes = bytes("MemTotal");
        let groups = readings
            .text("/proc/self/cgroup")
            .map(cgroup_limit_paths)
            .unwrap_or_default();
        let is_memory_limit = |path: &&String| path.contains("/memory.");
        let limits = groups.iter().filter(is_memory_limit);
        let limit_bytes = limits.filter_map(|path| readings.number(path)).min();
        Self {
            total_bytes,
            available_bytes: bytes("MemAvailable"),
            // cgroup v1 represents the absence of a limit as a very large value.
            limit_bytes: limit_bytes
                .filter(|limit| total_bytes.is_none_or(|total_bytes| *limit < total_bytes)),
            swap_bytes: bytes("SwapTotal"),
            numa_balancing: readings.number("/proc/sys/kernel/numa_balancing"),
            swappiness: readings.number("/proc/sys/vm/swappiness"),
            huge_pages: readings
                .text("/sys/kernel/mm/transparent_hugepage/enabled")
                .map(selected_option),
        }
    }
}

/// The kernel and platform. `None` means unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct System {
    /// The kernel release.
    pub kernel: Option<String>,
    /// The current clock source.
    pub clock: Option<String>,
    /// The available clock sources.
    pub clocks: Vec<String>,
    /// Whether the host is a virtual machine.
    pub is_virtual: Option<bool>,
    /// The DMI vendor and product name.
    pub machine: Option<String>,
    /// The maximum listen backlog (`net.core.somaxconn`).
    pub listen_backlog_max: Option<u64>,
    /// The lines that configure the CPUs that irqbalance avoids. `None` unless its service is enabled.
    pub irqbalance: Option<Vec<String>>,
}

impl System {
    /// Parses the kernel and platform information.
    pub fn from_readings(readings: &Readings) -> Self {
        const CLOCK: &str = "/sys/devices/system/clocksource/clocksource0";
        let owned = |path: &str| readings.text(path).map(str::to_owned);
        let clocks = owned(&format!("{CLOCK}/available_clocksource")).unwrap_or_default();
        let vendor = readings.text("/sys/class/dmi/id/sys_vendor");
        let product = readings.text("/sys/class/dmi/id/product_name");
        let parts: Vec<&str> = vendor.into_iter().chain(product).collect();
        // Only x86 has a CPU flag for virtualization guests.
        let flags = readings.field("/proc/cpuinfo", "flags");
        let is_guest = flags.map(|flags| flags.split(' ').any(|flag| flag == "hypervisor"));
        let hypervisor = readings.text("/sys/hypervisor/type").map(|_| true);
        Self {
            kernel: owned("/proc/sys/kernel/osrelease"),
            clock: owned(&format!("{CLOCK}/current_clocksource")),
            clocks: clocks.split_whitespace().map(str::to_owned).collect(),
            is_virtual: hypervisor.or(is_guest),
            machine: (!parts.is_empty()).then(|| parts.join(" ")),
            irqbalance: irqbalance(readings),
            listen_backlog_max: readings.number("/proc/sys/net/core/somaxconn"),
        }
    }

    /// The major and minor kernel version.
    pub fn kernel_version(&self) -> Option<(u32, u32)> {
        let mut parts = self.kernel.as_ref()?.split(['.', '-', '+', '_']);
        let major = parts.next()?;
        let minor = parts.next()?;
        Some((major.parse().ok()?, minor.parse().ok()?))
    }
}

fn irqbalance(readings: &Readings) -> Option<Vec<String>> {
    const DROP_INS: &str = "/etc/systemd/system/irqbalance.service.d";
    readings.link("/etc/systemd/system/multi-user.target.wants/irqbalance.service")?;
    let drop_ins = readings
        .names(DROP_INS)
        .into_iter()
        .map(|name| format!("{DROP_INS}/{name}"));
    // Later lines take precedence, and systemd prefers environment files to `Environment=`.
    let files =
        drop_ins.chain(["/etc/default/irqbalance", "/etc/sysconfig/irqbalance"].map(String::from));
    let lines = files
        .filter_map(|path| readings.text(&path))
        .flat_map(str::lines);
    let bans =
        lines.filter(|line| !line.starts_with('#') && line.contains("IRQBALANCE_BANNED_CPU"));
    Some(bans.map(|line| line.replace('"', "")).collect())
}
