//! The generator threads of one host. Each has its own runtime and connections.

use std::convert::Infallible;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog_client::tokio::Client;
use corelog_client::transport::{ClientError, ClientSettings};
use corelog_tools::{Error, StopRequest, block_on};
use rustix::time::{ClockId, clock_gettime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::LocalSet;
use tokio::time::sleep;

use super::sample::{Sample, ThreadUsage};
use crate::schedule::{PHASES_MAX, Rates, Timetable};

/// Maximum threads of all hosts together.
const THREADS_MAX: u32 = 1_024;
/// Each thread has its own buffers, so this bounds the memory of a run by the size of its host.
const THREADS_PER_CPU_MAX: usize = 4;
/// Maximum entries of the ledger in one sample, which bounds its message.
const ENTRIES_PER_SAMPLE: usize = 40_000;
const USAGE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a broker may take to learn of a new topic.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(10);
const TOPIC_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A load that is divided among threads.
pub trait Load: Clone + Send + Serialize + DeserializeOwned + 'static {
    /// Tells an agent which type to decode.
    const NAME: &'static str;

    /// Checks the parameters, and returns the longest duration in seconds.
    fn validate(&self) -> Result<f64, String>;

    /// Generates the share of one thread.
    async fn run(&self, worker: &Arc<Worker>) -> Result<(), Error>;
}

/// The cluster under test, as one host reaches it.
#[derive(Clone, Debug)]
pub struct Target {
    /// Comma-separated `HOST:PORT` addresses of brokers.
    pub bootstrap: String,
    /// TLS and credentials.
    pub client: ClientSettings,
}

impl Target {
    /// Moves the first address to the end, so that the next connection tries another broker first.
    pub(crate) fn rotate(&mut self) {
        if let Some((first, others)) = self.bootstrap.split_once(',') {
            self.bootstrap = format!("{others},{first}");
        }
    }
}

/// The part of a run that one host performs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Share {
    pub cluster_id: Option<String>,
    /// The indexes of this host's threads.
    pub threads: Range<u32>,
    pub total_threads: u32,
}

/// How far the coordinator lets the threads proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// They connect.
    Preparing,
    /// The schedule runs.
    Running,
    /// The load has ended. Records that cannot be sent soon are abandoned.
    Draining,
    /// All clients stop.
    Finishing,
}

/// What a coordinator sends with each poll.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Command {
    pub stage: Stage,
    /// A phase that begins now.
    pub phase: Option<Rates>,
}

/// The stages and phases that have begun.
#[derive(Debug, Default)]
pub struct Signals {
    /// The start of the schedule, on this host's monotonic clock.
    pub start: OnceLock<Instant>,
    running: StopRequest,
    pub draining: StopRequest,
    pub finishing: StopRequest,
    aborted: StopRequest,
    pub timetable: watch::Sender<Timetable>,
}

impl Signals {
    /// Seconds since the start of the schedule.
    pub fn now_s(&self) -> f64 {
        let start = self.start.get();
        start.map_or(0.0, |start| start.elapsed().as_secs_f64())
    }
}

/// The context of one thread.
pub struct Worker {
    pub index: u32,
    pub share: Share,
    pub signals: Arc<Signals>,
    target: Target,
    sample: Mutex<Sample>,
}

impl Worker {
    /// The results that have not been collected yet.
    pub fn sample(&self) -> MutexGuard<'_, Sample> {
        self.sample.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects to the coordinator's cluster, and waits for the metadata of `topic`.
    pub async fn connect(&self, topic: &str) -> Result<Client, Error> {
        let Target { bootstrap, client } = &self.target;
        let mut client = crate::connect(bootstrap, client).await?;
        if client.metadata().cluster_id() != self.share.cluster_id.as_deref() {
            return Err(Error::new(format!(
                "{bootstrap} is not the coordinator's cluster; start the agent with that cluster's --bootstrap or --profile"
            )));
        }
        wait_for_topic(&mut client, topic).await?;
        Ok(client)
    }

    /// Reports that the thread is ready, and waits for the start of the schedule.
    pub async fn ready(&self) -> Instant {
        self.sample().ready += 1;
        self.signals.running.until_requested().await;
        *self.signals.start.get_or_init(Instant::now)
    }

    async fn run(self: &Arc<Self>, load: impl Load) -> Result<(), Error> {
        let tasks = LocalSet::new();
        tokio::select! {
            result = tasks.run_until(Box::pin(load.run(self))) => result,
            () = self.signals.aborted.until_requested() => Ok(()),
            never = self.measure_usage() => match never {},
        }
    }

    async fn measure_usage(&self) -> Infallible {
        self.signals.running.until_requested().await;
        loop {
            let since = Instant::now();
            let cpu_before = thread_cpu_s();
            let waiting_before = thread_waiting_s();
            sleep(USAGE_INTERVAL).await;
            let waiting = thread_waiting_s().zip(waiting_before);
            let usage = ThreadUsage {
                elapsed_s: since.elapsed().as_secs_f64(),
                cpu_s: thread_cpu_s() - cpu_before,
                waiting_s: waiting.map_or(0.0, |(after, before)| after - before),
            };
            self.sample()
                .threads
                .entry(self.index)
                .or_default()
                .add(usage);
        }
    }
}

/// Fetches the metadata of a topic that was just created, possibly through another broker.
pub async fn wait_for_topic(client: &mut Client, topic: &str) -> Result<(), ClientError> {
    let deadline = Instant::now() + TOPIC_TIMEOUT;
    loop {
        match client.topic(topic).await {
            Err(ClientError::UnknownTopic { .. }) if Instant::now() < deadline => {
                sleep(TOPIC_RETRY_DELAY).await
            }
            result => return result.map(|_| ()),
        }
    }
}

fn thread_cpu_s() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// The time on a run queue (Linux, `Documentation/scheduler/sched-stats.rst`).
fn thread_waiting_s() -> Option<f64> {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let nanoseconds: f64 = statistics.split(' ').nth(1)?.parse().ok()?;
    Some(nanoseconds / 1e9)
}

/// Running threads. Dropping this stops them and closes their connections.
#[derive(Default)]
pub struct Workers {
    signals: Arc<Signals>,
    workers: Vec<Arc<Worker>>,
    threads: Vec<JoinHandle<Result<(), Error>>>,
    unreported: Sample,
}

impl Workers {
    pub fn spawn(load: &impl Load, share: &Share, target: &Target) -> Result<Self, Error> {
        if share.total_threads > THREADS_MAX || share.threads.end > share.total_threads {
            return Err(Error::Usage(format!(
                "the run has {} generator threads and the limit is {THREADS_MAX}; lower --threads",
                share.total_threads
            )));
        }
        let limit = THREADS_PER_CPU_MAX * thread::available_parallelism().map_or(1, usize::from);
        if share.threads.len() > limit {
            return Err(Error::Usage(format!(
                "the run has {} generator threads on this host and the limit is {limit}; lower --threads",
                share.threads.len()
            )));
        }
        let mut workers = Self::default();
        for index in share.threads.clone() {
            let worker = Arc::new(Worker {
                index,
                share: share.clone(),
                signals: workers.signals.clone(),
                target: target.clone(),
                sample: Mutex::default(),
            });
            workers.workers.push(worker.clone());
            let load = load.clone();
            let builder = thread::Builder::new().name(format!("generator-{index}"));
            let thread = builder.spawn(move || block_on(worker.run(load)));
            workers.threads.push(
                thread.map_err(|error| Error::io("failed to start a generator thread", &error))?,
            );
        }
        Ok(workers)
    }

    /// Follows the command and collects the new results. Fails if a thread has failed.
    pub fn poll(&mut self, Command { stage, phase }: Command) -> Result<Sample, Error> {
        let signals = &self.signals;
        let stages = [
            (Stage::Running, &signals.running),
            (Stage::Draining, &signals.draining),
            (Stage::Finishing, &signals.finishing),
        ];
        for (first_stage, signal) in stages {
            if stage >= first_stage && !signal.is_requested() {
                signals.start.get_or_init(Instant::now);
                signal.request();
            }
        }
        if let Some(rates) = phase {
            if signals.timetable.borrow().phases() == PHASES_MAX {
                return Err(Error::new(format!(
                    "the run has more than {PHASES_MAX} phases"
                )));
            }
            let begin = |timetable: &mut Timetable| timetable.begin(signals.now_s(), rates);
            signals.timetable.send_modify(begin);
        }
        for thread in self.threads.extract_if(.., |thread| thread.is_finished()) {
            thread
                .join()
                .map_err(|_| Error::new("a generator thread panicked"))??;
            self.unreported.finished += 1;
        }
        for worker in &self.workers {
            let sample = std::mem::take(&mut *worker.sample());
            self.unreported.merge(&sample)?;
        }
        Ok(self.unreported.take(ENTRIES_PER_SAMPLE))
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.signals.aborted.request();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
