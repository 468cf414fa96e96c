//! Finds the CPU that handles a disk's interrupts.
//!
//! A single-queue disk sends all interrupts to one CPU. Waking a core on another CPU adds about 30
//! us on a virtual machine, so the interrupt CPU is assigned first. A disk with one queue per CPU
//! interrupts the submitting CPU and does not affect placement.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Minimum number of interrupts for a meaningful sample.
const INTERRUPTS_MIN: u64 = 1_000;

/// The CPU that handles at least 90% of the interrupts of the disk containing `directory`, if there
/// is one and the kernel exposes it.
pub(super) fn interrupt_cpu(directory: &Path) -> Option<usize> {
    let device = fs::metadata(directory).ok()?.dev();
    let number = format!("{}:{}", libc::major(device), libc::minor(device));
    let node = fs::canonicalize(Path::new("/sys/dev/block").join(number)).ok()?;
    let numbers = interrupt_numbers(&node)?;
    let counts = fs::read_to_string("/proc/interrupts").ok()?;
    busiest_cpu(&counts, &numbers)
}

/// The IRQ numbers of a block device, taken from its parent bus device.
fn interrupt_numbers(node: &Path) -> Option<Vec<String>> {
    let list_irqs = |device: &Path| fs::read_dir(device.join("msi_irqs")).ok();
    let listed = node.ancestors().find_map(list_irqs)?;
    let names = listed.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Some(names.collect())
}

/// The CPU that handled at least 90% of the given IRQs, according to the contents of
/// `/proc/interrupts`.
fn busiest_cpu(table: &str, numbers: &[String]) -> Option<usize> {
    let mut lines = table.lines();
    let cpus: Vec<usize> = lines
        .next()?
        .split_whitespace()
        .filter_map(|name| name.strip_prefix("CPU")?.parse().ok())
        .collect();
    let mut sums = vec![0_u64; cpus.len()];
    for client in lines {
        let Some((number, counts)) = client.split_once(':') else {
            continue;
        };
        if numbers.iter().any(|irq| irq == number.trim()) {
            for (sum, count) in sums.iter_mut().zip(counts.split_whitespace()) {
                *sum = sum.saturating_add(count.parse().unwrap_or(0));
            }
        }
    }
    let total: u64 = sums.iter().fold(0, |total, sum| total.saturating_add(*sum));
    let (cpu, max_count) = cpus.iter().zip(&sums).max_by_key(|(_, sum)| **sum)?;
    (total >= INTERRUPTS_MIN && *max_count >= total / 10 * 9).then_some(*cpu)
}

/// The absolute path of `path` if it is a directory, and otherwise of its nearest existing
/// ancestor.
pub fn nearest_existing_directory(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors()
        .find(|ancestor| ancestor.is_dir())
        .map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "           CPU0       CPU2       CPU3
  0:       1134          0          0   IO-APIC   2-edge      timer
 35:          0          2          0 PCI-MSIX-0000:00:02.0   0-edge      virtio1-config
 36:        500    5633676         11 PCI-MSIX-0000:00:02.0   1-edge      virtio1-req.0
 37:    4000000          0    4000000 PCI-MSIX-0000:00:03.0   0-edge      nvme0q1
NMI:          0          0          0   Non-maskable interrupts
";

    fn busiest(numbers: &[&str]) -> Option<usize> {
        let numbers: Vec<String> = numbers.iter().map(|irq| (*irq).to_owned()).collect();
        busiest_cpu(TABLE, &numbers)
    }

    #[test]
    fn busiest_cpu_requires_a_dominant_interrupt_count() {
        assert_eq!(busiest(&["35", "36"]), Some(2));
        assert_eq!(busiest(&["37"]), None, "two CPUs share the interrupts");
        assert_eq!(busiest(&["35"]), None, "too few interrupts");
        assert_eq!(busiest(&["99"]), None);
        assert_eq!(busiest_cpu("", &[]), None);
    }

    #[test]
    fn missing_directory_resolves_to_its_existing_ancestor() {
        let parent = std::env::temp_dir();
        let found = nearest_existing_directory(&parent.join("not-there/nor-there")).unwrap();
        assert_eq!(found, parent);
    }
}
