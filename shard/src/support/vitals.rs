//! Measures the disk and the stalls of the process, and combines them with the samples of the cores
//! ([`corelog_engine::vitals`]). Also keeps the vitals that the other brokers report.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use corelog_engine::disk::DiskLevel;
use corelog_engine::health::CONTACT_TIMEOUT_MS;
use corelog_engine::ids::{BrokerId, CoreIndex};
use corelog_engine::vitals::{
    ClusterVitals, DiskProbe, SAMPLE_INTERVAL_MS, Sample, Vitals, VitalsHistory,
};
use corelog_runtime::clock::Stopwatch;
use corelog_runtime::{BLOCK_BYTES, DirectBuffer};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};

use super::SupportOptions;

/// The sleep of the watchdog thread. It does not divide the 100 ms period of a CPU quota.
const WATCHDOG_MS: u32 = 70;

/// A standalone broker compares its disk with no other, so it writes only once in this many samples.
const STANDALONE_PROBE_SAMPLES: u64 = 10;

/// The latest sample of a core.
struct CoreSample {
    sample: Sample,
    /// Advances only while the support thread runs.
    age_ms: u32,
}

/// A handle to the measurements.
#[derive(Clone, Default)]
pub(super) struct VitalsMonitor {
    cores: watch::Sender<BTreeMap<CoreIndex, CoreSample>>,
    brokers: watch::Sender<BTreeMap<BrokerId, (Stopwatch, Vitals)>>,
}

impl VitalsMonitor {
    pub fn record_core(&self, core: CoreIndex, sample: Sample) {
        self.cores.send_modify(|cores| {
            cores.insert(core, CoreSample { sample, age_ms: 0 });
        });
    }

    /// Also expires the reports of other brokers.
    pub fn record_broker(&self, broker: BrokerId, vitals: Vitals) {
        self.brokers.send_modify(|brokers| {
            brokers.retain(|_, (age, _)| u64::from(age.elapsed_ms()) < CONTACT_TIMEOUT_MS);
            brokers.insert(broker, (Stopwatch::start(), vitals));
        });
    }

    pub fn of_broker(&self, broker: BrokerId) -> Option<Vitals> {
        self.brokers
            .borrow()
            .get(&broker)
            .map(|(_, vitals)| vitals.clone())
    }

    pub fn of_cluster(&self) -> ClusterVitals {
        let brokers = self.brokers.borrow();
        brokers
            .iter()
            .map(|(id, (_, vitals))| (*id, vitals.clone()))
            .collect()
    }

    /// Samples this broker until the runtime stops.
    pub async fn run(self, options: SupportOptions, level: watch::Receiver<DiskLevel>) {
        let is_clustered = options.peers.is_some();
        let stall_ms = Arc::new(AtomicU32::new(0));
        if is_clustered {
            let shared = Arc::downgrade(&stall_ms);
            let watchdog = thread::Builder::new().name(String::from("watchdog"));
            if let Err(error) = watchdog.spawn(move || watch_process(&shared)) {
                tracing::warn!(%error, "failed to start the thread that measures stalls");
            }
        }
        let mut disk = DiskProber {
            directory: options.data_dir,
            ..DiskProber::default()
        };
        let mut history = VitalsHistory::default();
        for round in 1..u64::MAX {
            if is_clustered || round.is_multiple_of(STANDALONE_PROBE_SAMPLES) {
                disk.start();
            }
            tokio::time::sleep(Duration::from_millis(SAMPLE_INTERVAL_MS.into())).await;
            let sample = self.merge_cores(stall_ms.swap(0, Ordering::Relaxed));
            let probe = disk.poll().await;
            self.record_broker(
                options.start.broker,
                history.record(probe, *level.borrow(), &sample),
            );
        }
    }

    /// Adds the samples of the cores to the stall of the process. A core that has stopped reporting is stalled.
    fn merge_cores(&self, stall_ms: u32) -> Sample {
        let mut merged = Sample {
            stall_ms,
            ..Sample::default()
        };
        self.cores.send_modify(|cores| {
            for core in cores.values_mut() {
                core.age_ms = core.age_ms.saturating_add(SAMPLE_INTERVAL_MS);
                if u64::from(core.age_ms) > CONTACT_TIMEOUT_MS {
                    core.sample.stall_ms = core.age_ms;
                }
                merged.merge(&core.sample);
            }
        });
        merged
    }
}

/// Records how late a thread without any work wakes up, which shows pauses of the whole process or machine.
fn watch_process(stall_ms: &Weak<AtomicU32>) {
    while let Some(stall_ms) = stall_ms.upgrade() {
        let sleep = Stopwatch::start();
        thread::sleep(Duration::from_millis(WATCHDOG_MS.into()));
        stall_ms.fetch_max(
            sleep.elapsed_ms().saturating_sub(WATCHDOG_MS),
            Ordering::Relaxed,
        );
    }
}

/// Overwrites one block of an unnamed file in the data directory. At most one write is in flight.
#[derive(Default)]
struct DiskProber {
    directory: PathBuf,
    file: Option<File>,
    write: Option<JoinHandle<io::Result<(File, u32)>>>,
    has_logged: bool,
    /// The duration of the last write.
    duration_ms: u32,
}

impl DiskProber {
    fn start(&mut self) {
        if self.write.is_none() {
            let (directory, file) = (self.directory.clone(), self.file.take());
            self.write = Some(spawn_blocking(move || write_block(&directory, file)));
        }
    }

    async fn poll(&mut self) -> DiskProbe {
        if let Some(write) = self.write.take_if(|write| write.is_finished()) {
            match write.await.unwrap_or_else(|error| Err(error.into())) {
                Ok((file, duration_ms)) => {
                    (self.file, self.duration_ms) = (Some(file), duration_ms)
                }
                Err(error) if !self.has_logged => {
                    self.has_logged = true;
                    tracing::info!(%error, "failed to write an O_TMPFILE file; the disk's latency is unknown until that succeeds");
                }
                Err(_) => {}
            }
        }
        match (&self.write, &self.file) {
            (Some(_), _) => DiskProbe::Pending,
            (None, Some(_)) => DiskProbe::Completed(self.duration_ms),
            (None, None) => DiskProbe::Failed,
        }
    }
}

/// Returns the file and the duration of the write in milliseconds. Blocks.
fn write_block(directory: &Path, file: Option<File>) -> io::Result<(File, u32)> {
    let flags = libc::O_TMPFILE | libc::O_DIRECT | libc::O_DSYNC;
    let file = match file {
        Some(file) => file,
        None => File::options()
            .write(true)
            .custom_flags(flags)
            .open(directory)?,
    };
    let (block, write) = (DirectBuffer::zeroed(BLOCK_BYTES), Stopwatch::start());
    file.write_all_at(block.as_slice(), 0)?;
    Ok((file, write.elapsed_ms()))
}
