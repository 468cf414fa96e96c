//! Assigns CPUs to cores and checks the locked-memory limit.

use std::fs;
use std::io;
use std::path::Path;

use super::interrupts::{interrupt_cpu, nearest_existing_directory};
use super::process_limits::{Resource, get_limit, raise_limit};

/// The bit in `CapEff` that exempts a process from `RLIMIT_MEMLOCK`.
const CAP_IPC_LOCK: u32 = 14;

/// The assignment of a broker's cores to CPUs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorePlacement {
    /// The CPU of each core, or `None` if the core is not pinned.
    pub cpus: Vec<Option<usize>>,
    /// Whether reactors may busy-poll, which requires a dedicated CPU for each.
    pub may_spin: bool,
    /// A warning for the operator.
    pub warning: Option<String>,
}

/// A broker's position among the brokers on one machine, which all have the same core count and
/// affinity mask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineShare {
    /// The zero-based index of this broker.
    pub index: usize,
    /// The number of brokers on the machine.
    pub brokers: usize,
}

impl MachineShare {
    /// The only broker on its machine.
    pub const WHOLE: Self = Self {
        index: 0,
        brokers: 1,
    };
}

/// Assigns each core a CPU from the process's affinity mask. The CPU that handles the interrupts of
/// the `data` disk comes first, followed by the others in order. Brokers that share a machine get
/// consecutive, disjoint ranges.
///
/// If all brokers together have more cores than there are CPUs, no core is pinned or busy-polls.
/// The result includes a warning if this broker's cores alone exceed the CPUs.
///
/// # Errors
/// If the process's affinity mask cannot be read.
pub fn place_cores(
    cores: usize,
    share: MachineShare,
    data: Option<&Path>,
) -> io::Result<CorePlacement> {
    let preferred = data.and_then(nearest_existing_directory);
    let preferred = preferred.and_then(|directory| interrupt_cpu(&directory));
    Ok(place_on(cores, share, &allowed_cpus()?, preferred))
}

/// The CPUs that this process may use: its affinity mask, which containers and `taskset` narrow.
///
/// # Errors
/// If the mask cannot be read.
pub fn allowed_cpus() -> io::Result<Vec<usize>> {
    // The kernel formats a mask of any width as a list such as `0-3,8`.
    let status = fs::read_to_string("/proc/self/status")?;
    let list = status_field(&status, "Cpus_allowed_list:")
        .ok_or_else(|| io::Error::other("Cpus_allowed_list is missing from /proc/self/status"))?;
    parse_cpu_list(list).ok_or_else(|| io::Error::other(format!("invalid CPU list {list:?}")))
}

/// The first core gets `preferred` if that CPU is in this broker's range.
fn place_on(
    cores: usize,
    share: MachineShare,
    cpus: &[usize],
    preferred: Option<usize>,
) -> CorePlacement {
    if cores.saturating_mul(share.brokers) <= cpus.len() {
        // The ranges depend only on CPU order, so that all brokers compute the same ones.
        let per_broker = cpus.len() / share.brokers;
        let assigned = cpus.iter().skip(per_broker * share.index).take(per_broker);
        let mut assigned: Vec<usize> = assigned.copied().collect();
        if let Some(at) = assigned.iter().position(|cpu| Some(*cpu) == preferred) {
            assigned[..=at].rotate_right(1);
        }
        return CorePlacement {
            cpus: assigned.into_iter().take(cores).map(Some).collect(),
            may_spin: true,
            warning: None,
        };
    }
    let warning = format!(
        "{cores} cores are configured, but this process may use only {} CPUs ({cpus:?}): \
         pinning and busy polling are disabled, and latency will be higher",
        cpus.len()
    );
    CorePlacement {
        cpus: vec![None; cores],
        may_spin: false,
        warning: (cores > cpus.len()).then_some(warning),
    }
}

fn status_field<'status>(status: &'status str, name: &str) -> Option<&'status str> {
    status
        .lines()
        .find_map(|client| client.strip_prefix(name))
        .map(str::trim)
}

fn parse_cpu_list(list: &str) -> Option<Vec<usize>> {
    let mut cpus = Vec::new();
    for range in list.split(',').filter(|range| !range.is_empty()) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (
            first.trim().parse::<usize>().ok()?,
            last.trim().parse::<usize>().ok()?,
        );
        // A mask is at most a few thousand bits wide.
        if last < first || last > 1 << 16 {
            return None;
        }
        cpus.extend(first..=last);
    }
    (!cpus.is_empty()).then_some(cpus)
}

/// The locked-memory limit is too low for the configured cores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockedMemoryShortfall {
    /// The bytes that the cores of this process register.
    pub needed_bytes: u64,
    /// The limit in bytes, which applies to all processes of the user together.
    pub limit_bytes: u64,
}

impl std::fmt::Display for LockedMemoryShortfall {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let needed_kib = self.needed_bytes.div_ceil(1024);
        write!(
            formatter,
            "the locked-memory limit is {} KiB, but the cores register {needed_kib} KiB. The limit counts all \
             processes of one user. Remedy: `ulimit -l {needed_kib}` (or more) in the shell that starts the broker, \
             `LimitMEMLOCK=infinity` in its systemd unit, `--ulimit memlock=-1` for a container, or a line \
             `<user> - memlock unlimited` in /etc/security/limits.conf; or run fewer cores",
            self.limit_bytes / 1024
        )
    }
}

impl std::error::Error for LockedMemoryShortfall {}

/// Checks that `cores` cores may each register `io_memory_bytes`, raising the soft `RLIMIT_MEMLOCK`
/// within the hard limit if necessary.
///
/// Cores also work with unregistered memory, at some cost in speed. The check does not account for
/// memory locked by the user's other processes.
///
/// # Errors
/// [`LockedMemoryShortfall`], whose message includes the remedy.
pub fn check_locked_memory(
    cores: usize,
    io_memory_bytes: usize,
) -> Result<(), LockedMemoryShortfall> {
    if exempt_from_limit() {
        return Ok(());
    }
    let needed_bytes = (cores as u64).saturating_mul(io_memory_bytes as u64);
    let (soft_bytes, hard_bytes) = get_limit(Resource::LockedMemory);
    if soft_bytes >= needed_bytes {
        return Ok(());
    }
    if hard_bytes >= needed_bytes && raise_limit(Resource::LockedMemory, needed_bytes, hard_bytes) {
        return Ok(());
    }
    Err(LockedMemoryShortfall {
        needed_bytes,
        limit_bytes: hard_bytes,
    })
}

/// Whether the process holds CAP_IPC_LOCK, as root does.
fn exempt_from_limit() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    status_field(&status, "CapEff:")
        .and_then(|mask| u64::from_str_radix(mask, 16).ok())
        .is_some_and(|mask| mask >> CAP_IPC_LOCK & 1 == 1)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;

    #[test]
    fn each_core_gets_a_distinct_allowed_cpu() {
        let placement = place_on(2, MachineShare::WHOLE, &[3, 5, 9], None);
        assert_eq!(placement.cpus, [Some(3), Some(5)]);
        assert!(placement.may_spin);
        assert_eq!(placement.warning, None);
        let placement = place_on(2, MachineShare::WHOLE, &[3, 5, 9], Some(9));
        assert_eq!(placement.cpus, [Some(9), Some(3)]);
    }

    #[test]
    fn colocated_brokers_get_disjoint_cpus_or_stay_unpinned() {
        let share = |index| MachineShare { index, brokers: 3 };
        let cpus: Vec<usize> = (0..6).collect();
        let placed: Vec<usize> = (0..3)
            .flat_map(|index| place_on(2, share(index), &cpus, Some(3 - index)).cpus)
            .flatten()
            .collect();
        assert_eq!(
            placed,
            [0, 1, 2, 3, 4, 5],
            "each CPU must have one core regardless of interrupt routing"
        );
        let placement = place_on(1, share(1), &[0, 1], Some(1));
        assert_eq!(
            placement.cpus,
            [None],
            "three cores would share one CPU, and leave the other one idle"
        );
        assert!(!placement.may_spin);
        assert_eq!(placement.warning, None);
    }

    #[test]
    fn more_cores_than_cpus_disables_spinning_and_warns() {
        let placement = place_on(4, MachineShare::WHOLE, &[0, 1], None);
        assert_eq!(placement.cpus, [None; 4]);
        assert!(!placement.may_spin);
        assert!(placement.warning.unwrap().contains("2 CPUs"));
    }

    #[test]
    fn parses_kernel_cpu_lists() {
        assert_eq!(parse_cpu_list("0-2,8"), Some(vec![0, 1, 2, 8]));
        assert_eq!(parse_cpu_list("7"), Some(vec![7]));
        assert_eq!(parse_cpu_list(""), None);
        assert_eq!(parse_cpu_list("3-1"), None);
        assert_eq!(parse_cpu_list("0-99999999"), None);
        assert!(!allowed_cpus().unwrap().is_empty());
    }

    #[test]
    fn shortfall_message_includes_limit_requirement_and_remedy() {
        let text = LockedMemoryShortfall {
            needed_bytes: 96 << 20,
            limit_bytes: 8 << 20,
        }
        .to_string();
        assert!(
            text.contains("8192 KiB")
                && text.contains("ulimit -l 98304")
                && text.contains("LimitMEMLOCK")
        );
    }
}
