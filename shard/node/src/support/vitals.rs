//! Measures the drives and the stalls of the process, and combines them with the samples of the cores
//! ([`corelog_engine::vitals`]). Also keeps the vitals that the other brokers report.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use corelog_engine::disk::DiskLevel;
use corelog_engine::drive::{DriveIndex, DriveState};
use corelog_engine::health::CONTACT_TIMEOUT_MS;
use corelog_engine::ids::{BrokerId, CoreIndex};
use corelog_engine::vitals::{
    ClusterVitals, DiskProbe, DriveSample, SAMPLE_INTERVAL_MS, Sample, Vitals, VitalsHistory,
};
use corelog_runtime::clock::Stopwatch;
use corelog_runtime::{BLOCK_BYTES, DirectBuffer};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};

use super::SupportOptions;
use super::drives::Drives;
use crate::data_directory::IDENTITY_NAME;

/// The sleep of the watchdog thread. It does not divide the 100 ms period of a CPU quota.
const WATCHDOG_MS: u32 = 70;

/// A standalone broker with one drive compares it with no other, so it probes only once in this many samples.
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
        let is_compared = is_clustered || options.drives.list().len() > 1;
        let mut disk = DriveProbers::new(options.drives.clone());
        let mut history = VitalsHistory::default();
        for round in 1..u64::MAX {
            if is_compared || round.is_multiple_of(STANDALONE_PROBE_SAMPLES) {
                disk.start();
            }
            tokio::time::sleep(Duration::from_millis(SAMPLE_INTERVAL_MS.into())).await;
            let sample = self.merge_cores(stall_ms.swap(0, Ordering::Relaxed));
            let probes = disk.poll().await;
            let vitals = history.record(&probes, *level.borrow(), &sample);
            for drive in DriveIndex::all(probes.len()) {
                let is_slow = vitals.slow_drives.contains(&drive);
                options
                    .drives
                    .update(drive, |status| status.is_slow = is_slow);
            }
            self.record_broker(options.start.broker, vitals);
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

/// Probes all drives that are online.
struct DriveProbers {
    drives: Drives,
    /// The write and the read of each drive.
    probers: Vec<[Prober; 2]>,
    read_bytes: u64,
}

impl DriveProbers {
    fn new(drives: Drives) -> Self {
        Self {
            probers: drives.list().iter().map(|_| Default::default()).collect(),
            drives,
            read_bytes: 0,
        }
    }

    fn start(&mut self) {
        for (drive, directory) in self.drives.working() {
            let [write, read] = &mut self.probers[drive.get()];
            write.start(&directory, write_block);
            read.start(&directory, |directory, _| read_block(directory));
        }
    }

    async fn poll(&mut self) -> Vec<Option<DriveSample>> {
        let total = process_read_bytes().unwrap_or(self.read_bytes);
        let read_bytes = total.saturating_sub(std::mem::replace(&mut self.read_bytes, total));
        let mut samples = Vec::new();
        for ([write, read], status) in self.probers.iter_mut().zip(self.drives.statuses()) {
            let sample = DriveSample {
                write: write.poll().await,
                read: read.poll().await,
                read_bytes,
            };
            samples.push((status.state == DriveState::Online).then_some(sample));
            // An open file would keep the drive from being unmounted, and closing it may block.
            if let Some(file) = write.file.take_if(|_| status.state == DriveState::Failed) {
                spawn_blocking(move || drop(file));
            }
        }
        samples
    }
}

/// The bytes that this process has read from storage (`proc_pid_io(5)`).
fn process_read_bytes() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/self/io").ok()?;
    let value = counters
        .lines()
        .find_map(|line| line.strip_prefix("read_bytes: "));
    value?.parse().ok()
}

/// The file to keep for the next probe, and the duration in milliseconds.
type Probed = io::Result<(Option<File>, u32)>;

/// Repeats one operation on a drive. At most one is in flight.
#[derive(Default)]
struct Prober {
    file: Option<File>,
    running: Option<JoinHandle<Probed>>,
    has_logged: bool,
    /// The duration of the last operation, if it succeeded.
    duration_ms: Option<u32>,
}

impl Prober {
    fn start(&mut self, directory: &Path, probe: fn(&Path, Option<File>) -> Probed) {
        if self.running.is_none() {
            let directory = directory.to_owned();
            let file = self.file.take();
            self.running = Some(spawn_blocking(move || probe(&directory, file)));
        }
    }

    async fn poll(&mut self) -> DiskProbe {
        if let Some(running) = self.running.take_if(|running| running.is_finished()) {
            self.duration_ms = None;
            match running.await.unwrap_or_else(|error| Err(error.into())) {
                Ok((file, duration_ms)) => {
                    (self.file, self.duration_ms) = (file, Some(duration_ms))
                }
                Err(error) if !self.has_logged => {
                    self.has_logged = true;
                    tracing::info!(%error, "failed to probe a drive, which needs O_TMPFILE and O_DIRECT; its latency is unknown until that succeeds");
                }
                Err(_) => {}
            }
        }
        if self.running.is_some() {
            return DiskProbe::Pending;
        }
        self.duration_ms
            .map_or(DiskProbe::Failed, DiskProbe::Completed)
    }
}

/// Reads the identity file from the device. Blocks.
fn read_block(directory: &Path) -> Probed {
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_DIRECT)
        .open(directory.join(IDENTITY_NAME))?;
    let mut block = DirectBuffer::zeroed(BLOCK_BYTES);
    let read = Stopwatch::start();
    file.read_at(block.as_mut_slice(), 0)?;
    Ok((None, read.elapsed_ms()))
}

/// Overwrites one block of an unnamed file. Blocks.
fn write_block(directory: &Path, file: Option<File>) -> Probed {
    let flags = libc::O_TMPFILE | libc::O_DIRECT | libc::O_DSYNC;
    let file = match file {
        Some(file) => file,
        None => File::options()
            .write(true)
            .custom_flags(flags)
            .open(directory)?,
    };
    let block = DirectBuffer::zeroed(BLOCK_BYTES);
    let write = Stopwatch::start();
    file.write_all_at(block.as_slice(), 0)?;
    Ok((Some(file), write.elapsed_ms()))
}
