//! Describes the local machine and its block devices, from `/proc` and `/sys`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::calibration::Machine;

/// The position of `io_ticks` in a device's `stat` file (Linux, `Documentation/block/stat.rst`).
const BUSY_MS_FIELD: usize = 9;
/// The position of `steal` in a `cpu` line of `/proc/stat`, and the unit of that line.
const STEAL_FIELD: usize = 8;
const TICK_US: u64 = 10_000;

/// Describes the local machine from `/proc`. Unavailable fields are empty or zero.
pub fn current_machine() -> Machine {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = read_proc_field("/proc/meminfo", "MemTotal").unwrap_or_default();
    let memory_kib: Option<u64> = memory.split(' ').next().and_then(|kib| kib.parse().ok());
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    Machine {
        cpus: u32::try_from(cpus).unwrap_or(u32::MAX),
        cpu_model: read_proc_field("/proc/cpuinfo", "model name").unwrap_or_default(),
        memory_bytes: memory_kib.unwrap_or(0) << 10,
        kernel: kernel.trim().to_owned(),
    }
}

/// The number of online CPUs, including those that the calling thread may not use, or 0 if it is unknown.
pub fn host_cpus() -> u32 {
    let text = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let processors = text.lines().filter(|line| line.starts_with("processor"));
    processors.count() as u32
}

/// The time for which runnable tasks have waited for a CPU, in microseconds, or `None` if the kernel does not report it
/// (Linux, `Documentation/accounting/psi.rst`).
pub fn cpu_pressure_us() -> Option<u64> {
    parse_pressure_us(&fs::read_to_string("/proc/pressure/cpu").ok()?)
}

fn parse_pressure_us(text: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with("some "))?;
    line.split_once("total=")?.1.parse().ok()
}

/// The time for which the hypervisor has withheld the average CPU, in microseconds. See proc_stat(5).
pub fn steal_us() -> Option<u64> {
    parse_steal_us(&fs::read_to_string("/proc/stat").ok()?)
}

fn parse_steal_us(stat: &str) -> Option<u64> {
    let mut lines = stat.lines().filter(|line| line.starts_with("cpu"));
    let ticks: u64 = lines
        .next()?
        .split_whitespace()
        .nth(STEAL_FIELD)?
        .parse()
        .ok()?;
    ticks
        .checked_mul(TICK_US)?
        .checked_div(lines.count() as u64)
}

/// The sysfs directory of a disk or a partition.
#[derive(Clone, Debug)]
pub struct BlockDevice(PathBuf);

impl BlockDevice {
    /// The device of the mount that contains the absolute `path`. The drive may hang, so this does not access the path,
    /// and follows no symbolic link in it.
    pub fn mounted_at(path: &Path) -> Option<Self> {
        let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
        let link = Path::new("/sys/dev/block").join(device_number(&mounts, path)?);
        fs::canonicalize(link).ok().map(Self)
    }

    /// The kernel's name, such as `nvme0n1p1`.
    pub fn name(&self) -> Option<String> {
        Some(self.0.file_name()?.to_str()?.to_owned())
    }

    /// The model of the disk. Virtual devices have none.
    pub fn model(&self) -> Option<String> {
        let read = |file| fs::read_to_string(self.0.join(file)).ok();
        let model = read("device/model").or_else(|| read("../device/model"))?;
        Some(model.trim().to_owned())
    }

    /// The time for which the device has had requests in flight, in microseconds.
    pub fn busy_us(&self) -> Option<u64> {
        let stat = fs::read_to_string(self.0.join("stat")).ok()?;
        let busy_ms: u64 = stat.split_whitespace().nth(BUSY_MS_FIELD)?.parse().ok()?;
        busy_ms.checked_mul(1_000)
    }
}

/// The `major:minor` of the innermost and latest mount that contains `path`. See proc_pid_mountinfo(5).
fn device_number<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    let containing = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let number = fields.nth(2)?;
        let mount_point = fields.nth(1)?.replace("\\040", " ");
        path.starts_with(&mount_point)
            .then_some((mount_point.len(), number))
    });
    let (_, number) = containing.max_by_key(|(length, _)| *length)?;
    Some(number)
}

/// Returns the value of the first `name: value` line in a file.
fn read_proc_field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| {
        let (key, value) = line.split_once(':')?;
        (key.trim() == name).then(|| value.trim().to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_cpu_pressure_and_steal_time() {
        let pressure =
            "some avg10=1.50 avg60=0.20 avg300=0.00 total=4711\nfull avg10=0.00 total=0\n";
        assert_eq!(parse_pressure_us(pressure), Some(4_711));
        let stat = "cpu  1 2 3 4 5 6 7 30 0 0\ncpu0 1 2 3 4 5 6 7 10 0 0\ncpu1 0 0 0 0 0 0 0 20 0 0\nintr 9\n";
        assert_eq!(parse_steal_us(stat), Some(150_000));
    }

    #[test]
    fn path_belongs_to_its_innermost_mount() {
        let mounts = "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                      21 20 259:0 / /mnt/drive\\0401 rw - xfs /dev/nvme0n1 rw\n";
        let number = |path| device_number(mounts, Path::new(path));
        assert_eq!(number("/mnt/drive 1/corelog"), Some("259:0"));
        assert_eq!(number("/mnt/drive 10/corelog"), Some("8:1"));
    }
}
