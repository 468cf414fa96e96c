//! Reads the CPU and memory usage of processes from `/proc`.

use std::fs;

use corelog_tools::Error;

const KIB: f64 = 1024.0;

/// The IDs of processes whose usage is summed.
#[derive(Clone, Debug)]
pub struct Processes {
    pids: Vec<u32>,
}

impl Processes {
    /// Monitors `pids`.
    pub fn new(pids: Vec<u32>) -> Self {
        Self { pids }
    }

    /// Monitors the processes of `--broker-pid`. Returns `None` if the list is empty.
    ///
    /// # Errors
    /// If a process does not exist.
    pub(crate) fn of_brokers(pids: &[u32]) -> Result<Option<Self>, Error> {
        let processes = Self::new(pids.to_vec());
        processes.cpu_s()?;
        Ok((!pids.is_empty()).then_some(processes))
    }

    /// Total user and system CPU time, in seconds.
    ///
    /// # Errors
    /// If a process no longer exists.
    pub fn cpu_s(&self) -> Result<f64, Error> {
        let ticks: u64 = self.sum("stat", cpu_ticks)?;
        Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
    }

    /// Total resident memory, in MB (10^6 bytes).
    ///
    /// # Errors
    /// If a process has exited.
    pub fn rss_mb(&self) -> Result<f64, Error> {
        Ok(self.sum("status", rss_kib)? as f64 * KIB / 1e6)
    }

    /// Like [`Self::rss_mb`], without the pages of the executable, which the kernel loads and evicts
    /// as it needs.
    ///
    /// # Errors
    /// If a process has exited.
    pub fn anonymous_mb(&self) -> Result<f64, Error> {
        Ok(self.sum("status", |status| field_kib(status, "RssAnon:"))? as f64 * KIB / 1e6)
    }

    /// Total number of open file descriptors.
    ///
    /// # Errors
    /// If a process no longer exists.
    pub fn descriptors(&self) -> Result<usize, Error> {
        let counts = self.pids.iter().map(|pid| {
            let entries = fs::read_dir(format!("/proc/{pid}/fd"));
            let entries = entries.map_err(|error| Error::io(format!("process {pid}"), &error));
            entries.map(Iterator::count)
        });
        counts.sum()
    }

    fn sum(&self, file: &str, parse: impl Fn(&str) -> Option<u64>) -> Result<u64, Error> {
        let values = self.pids.iter().map(|pid| {
            let path = format!("/proc/{pid}/{file}");
            let text = fs::read_to_string(&path);
            let text =
                text.map_err(|error| Error::io(format!("process {pid} (--broker-pid)"), &error))?;
            // A zombie process has a status file without memory fields.
            parse(&text).ok_or_else(|| {
                Error::new(format!(
                    "failed to parse {path}: the broker may have been killed"
                ))
            })
        });
        values.sum()
    }
}

fn cpu_ticks(stat: &str) -> Option<u64> {
    CpuTicks::parse(stat).map(|ticks| ticks.user + ticks.system)
}

/// The CPU time of a process, in clock ticks.
pub(crate) struct CpuTicks {
    pub user: u64,
    pub system: u64,
}

impl CpuTicks {
    /// Parses fields 14 and 15 of `/proc/PID/stat`. Fields are counted from the end of the process
    /// name, which may contain any character.
    pub fn parse(stat: &str) -> Option<Self> {
        let (_, fields) = stat.rsplit_once(')')?;
        let mut fields = fields.split_whitespace().skip(11);
        Some(Self {
            user: fields.next()?.parse().ok()?,
            system: fields.next()?.parse().ok()?,
        })
    }
}

fn rss_kib(status: &str) -> Option<u64> {
    field_kib(status, "VmRSS:")
}

fn field_kib(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_are_parsed_when_the_name_has_spaces_and_parentheses() {
        let stat = "7 (a (b) c) S 1 2 3 4 5 6 7 8 9 10 30 12 13 14";
        assert_eq!(cpu_ticks(stat), Some(42));
        assert_eq!(cpu_ticks("7 (x) S 1"), None);
    }

    #[test]
    fn resident_memory_is_parsed() {
        assert_eq!(rss_kib("Name:\tx\nVmRSS:\t  1234 kB\n"), Some(1234));
        assert_eq!(rss_kib("Name:\tx\n"), None);
    }
}
