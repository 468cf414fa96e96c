//! Tracks the resource usage of brokers across exits and restarts.

use std::collections::BTreeMap;

use crate::processes::Processes;

/// The combined CPU time and memory of several processes.
#[derive(Debug, Default)]
pub struct ProcessUsage {
    /// The last sample of each process, retained after it exits.
    cpu_s: BTreeMap<u32, f64>,
    memory_mb_max: f64,
}

impl ProcessUsage {
    /// Samples the processes in `pids` that are running.
    pub fn sample(&mut self, pids: &[u32]) {
        let mut memory_mb = 0.0;
        for pid in pids {
            let process = Processes::new(vec![*pid]);
            if let (Ok(cpu_s), Ok(rss_mb)) = (process.cpu_s(), process.rss_mb()) {
                self.cpu_s.insert(*pid, cpu_s);
                memory_mb += rss_mb;
            }
        }
        self.memory_mb_max = self.memory_mb_max.max(memory_mb);
    }

    /// Total CPU seconds since the processes started, or `None` if none was sampled.
    pub fn cpu_s(&self) -> Option<f64> {
        (!self.cpu_s.is_empty()).then(|| self.cpu_s.values().sum())
    }

    /// Peak combined resident memory since the previous call, in MB (10^6 bytes).
    pub fn take_memory_mb_max(&mut self) -> Option<f64> {
        let memory_mb = std::mem::take(&mut self.memory_mb_max);
        (memory_mb > 0.0).then_some(memory_mb)
    }
}
