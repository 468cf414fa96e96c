//! Runs third-party Kafka clients. Each client has a driver program with the same command line and
//! JSON output, so tests are independent of the client's language. `tests/clients/README.md` describes the
//! interface.

// A client failure fails the test, with the client's stderr in the panic message.
#![allow(clippy::panic)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;

/// Environment variable with the directory of the driver programs, each named after its client.
pub const PROGRAMS_VARIABLE: &str = "CORELOG_CLIENTS";

/// Timeout for any client operation, on the clock of [`Process::age`].
const TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A client library.
#[derive(Debug)]
pub struct Client {
    /// Name of the driver program.
    pub name: &'static str,
    /// Unsupported admin calls. A set of related calls is identified by its first call.
    pub unsupported: &'static [&'static str],
    /// The TLS and SASL settings, as a JSON object.
    security: Option<String>,
    group_protocol: &'static str,
}

/// The compression codecs. Every client supports all of them.
pub const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

/// All clients under test.
pub static CLIENTS: [Client; 9] = [
    Client {
        name: "kcat",
        unsupported: &["create", "groups", "delete-group"],
        security: None,
        group_protocol: "classic",
    },
    Client::fully_supported("confluent-kafka"),
    Client::fully_supported("kafka-python"),
    Client {
        name: "aiokafka",
        unsupported: &["delete-group"],
        security: None,
        group_protocol: "classic",
    },
    Client::fully_supported("kafkajs"),
    Client::fully_supported("platformatic"),
    Client::fully_supported("franz-go"),
    Client::fully_supported("sarama"),
    Client {
        name: "java",
        // `tests/clients/java/parity/` covers the administration of topics.
        unsupported: &["create"],
        security: None,
        group_protocol: "classic",
    },
];

/// A record consumed by a client.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// Partition index.
    pub partition: i32,
    /// Offset within the partition.
    pub offset: i64,
    /// Timestamp in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// Record key.
    pub key: String,
    /// Record value, or `None` for a tombstone.
    pub value: Option<String>,
    /// Record headers.
    pub headers: BTreeMap<String, String>,
}

/// A producer workload, sent once per codec. Mirrors the records that the drivers generate from
/// their arguments.
#[derive(Clone, Copy, Debug)]
pub struct Load<'a> {
    /// Destination topic.
    pub topic: &'a str,
    /// Prefix of all keys and values.
    pub prefix: &'a str,
    /// Compression codecs, used in order.
    pub codecs: &'a [&'a str],
    /// Records per codec, excluding one trailing tombstone.
    pub count: usize,
    /// Pause after each record.
    pub pause_ms: u64,
}

impl Load<'_> {
    /// Total number of records, including tombstones.
    pub fn len(&self) -> usize {
        self.codecs.len() * (self.count + 1)
    }

    /// Whether the workload has no records.
    pub fn is_empty(&self) -> bool {
        self.codecs.is_empty()
    }

    /// The values of each key in send order, excluding tombstones.
    fn values(&self) -> BTreeMap<String, Vec<String>> {
        let mut values: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let padding = "x".repeat(100);
        for codec in self.codecs {
            for number in 0..self.count {
                let key = format!("{}-{}", self.prefix, number % 10);
                let value = format!("{} {codec} {number} {padding}", self.prefix);
                values.entry(key).or_default().push(value);
            }
        }
        values
    }

    /// Asserts that every record was consumed exactly once, and in order within its key.
    ///
    /// # Panics
    /// If a record is missing, duplicated or out of order.
    pub fn check(&self, consumed: &[Record]) {
        let mut records: Vec<&Record> = consumed
            .iter()
            .filter(|record| record.key.starts_with(&format!("{}-", self.prefix)))
            .collect();
        records.sort();
        let deleted = records
            .iter()
            .filter(|record| record.value.is_none())
            .count();
        assert_eq!(
            deleted,
            self.codecs.len(),
            "tombstone count for {}",
            self.prefix
        );
        let mut actual: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for record in records {
            if let Some(value) = &record.value {
                let codec = record.headers.get("codec").map(String::as_str);
                assert_eq!(value.split(' ').nth(1), codec, "{record:?}");
                actual
                    .entry(record.key.clone())
                    .or_default()
                    .push(value.clone());
            }
        }
        for (key, expected) in self.values() {
            let actual = actual.remove(&key).unwrap_or_default();
            let abbreviate = |values: &[String]| -> Vec<String> {
                let names = values.iter().map(|record| record.split(" x").next());
                names.flatten().map(str::to_owned).collect()
            };
            assert!(
                actual == expected,
                "key {key} of {}: {:?}, expected {:?}",
                self.topic,
                abbreviate(&actual),
                abbreviate(&expected)
            );
        }
    }
}

impl Client {
    const fn fully_supported(name: &'static str) -> Self {
        Self {
            name,
            unsupported: &[],
            security: None,
            group_protocol: "classic",
        }
    }

    /// The same client with TLS and SASL settings.
    #[must_use]
    pub fn secured(&self, settings: &BTreeMap<&str, String>) -> Self {
        Self {
            security: serde_json::to_string(settings).ok(),
            ..*self
        }
    }

    /// The same client with the consumer group protocol (KIP-848), if its driver supports that.
    pub fn with_consumer_protocol(&self) -> Option<Self> {
        matches!(self.name, "java" | "confluent-kafka" | "franz-go").then(|| Self {
            group_protocol: "consumer",
            security: self.security.clone(),
            ..*self
        })
    }

    /// Whether the driver supports [`Self::share`].
    pub fn supports_share_groups(&self) -> bool {
        matches!(self.name, "java" | "franz-go")
    }

    /// Tries to produce one record and returns the client's error output.
    ///
    /// # Panics
    /// If the client succeeds or does not exit.
    pub fn produce_error(&self, brokers: &str, topic: &str) -> String {
        let mut process = Process::start(
            self,
            "produce",
            brokers,
            &[topic, "denied", "none", "0", "0"],
        );
        if process.exit_status().success() {
            process.fail("succeeded unexpectedly");
        }
        process.error_output()
    }

    /// Whether the client supports an admin call.
    pub fn supports(&self, call: &str) -> bool {
        !self.unsupported.contains(&call)
    }

    /// Produces the workload and waits until it is acknowledged.
    ///
    /// # Panics
    /// If the client fails.
    pub fn produce(&self, brokers: &str, load: &Load) {
        self.produce_during(brokers, load, |_| {});
    }

    /// Like [`Self::produce`], and calls `action` with the client's process once it has started.
    ///
    /// # Panics
    /// If the client fails.
    pub fn produce_during(&self, brokers: &str, load: &Load, action: impl FnOnce(&Child)) {
        let codecs = load.codecs.join(",");
        let count = load.count.to_string();
        let pause = load.pause_ms.to_string();
        let arguments = [load.topic, load.prefix, &codecs, &count, &pause];
        let mut process = Process::start(self, "produce", brokers, &arguments);
        // Keep the pipe open so that the client's writes to stdout succeed.
        let _output = process.take_output();
        action(&process.child);
        process.wait();
    }

    /// Starts consuming a topic from the beginning, either all partitions or as a member of
    /// `group`.
    ///
    /// # Panics
    /// If the driver program is missing.
    pub fn consume(&self, brokers: &str, topic: &str, group: Option<&str>) -> Consumer {
        self.start_consumer("consume", brokers, &[topic, group.unwrap_or("-"), "0"])
    }

    /// Starts consuming all partitions of a topic from a timestamp.
    ///
    /// # Panics
    /// If the driver program is missing.
    pub fn consume_from(&self, brokers: &str, topic: &str, time_ms: i64) -> Consumer {
        self.start_consumer("consume", brokers, &[topic, "-", &time_ms.to_string()])
    }

    /// Starts a share consumer. Word `n` of a record's value is the outcome of attempt `n`: `release`,
    /// `reject`, or `renew`, which accepts the record after `renew_ms`. Any other word accepts it.
    ///
    /// # Panics
    /// If the driver program is missing.
    pub fn share(&self, brokers: &str, topic: &str, group: &str, renew_ms: u64) -> Consumer {
        self.start_consumer("share", brokers, &[topic, group, &renew_ms.to_string()])
    }

    fn start_consumer(&self, command: &str, brokers: &str, arguments: &[&str]) -> Consumer {
        let mut process = Process::start(self, command, brokers, arguments);
        let state = Arc::new(Mutex::new(ConsumerState::default()));
        let output = process.take_output();
        let reader_state = Arc::clone(&state);
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                apply_event(&mut lock(&reader_state), &line);
            }
        });
        Consumer { process, state }
    }

    /// Starts a producer with default settings and waits for its first acknowledgements. Java, confluent-kafka and franz-go
    /// support this.
    ///
    /// # Panics
    /// If the client fails.
    pub fn probe(&self, brokers: &str, topic: &str, partitions: i32) -> Probe {
        let mut process = Process::start(self, "probe", brokers, &[topic, &partitions.to_string()]);
        let mut lines = process.take_output().lines().map_while(Result::ok);
        if lines.next().is_none() {
            process.fail("exited before the first acknowledgement");
        }
        let rounds = thread::spawn(move || lines.map(|_| Instant::now()).collect());
        Probe { process, rounds }
    }

    /// Starts an admin client.
    ///
    /// # Panics
    /// If the driver program is missing.
    pub fn admin(&self, brokers: &str) -> Admin {
        let mut process = Process::start(self, "admin", brokers, &[]);
        let output = process.take_output();
        Admin { process, output }
    }

    fn program(&self) -> PathBuf {
        let directory = std::env::var_os(PROGRAMS_VARIABLE).unwrap_or_default();
        PathBuf::from(directory).join(self.name)
    }
}

/// Returns the clients whose drivers are installed, and reports the others on stderr.
///
/// # Panics
/// If no driver is installed.
pub fn installed() -> Vec<&'static Client> {
    let (installed, missing): (Vec<_>, Vec<_>) =
        CLIENTS.iter().partition(|client| client.program().exists());
    for client in missing {
        eprintln!("skipping {}: not installed", client.name);
    }
    assert!(!installed.is_empty(), "no clients in {PROGRAMS_VARIABLE}");
    installed
}

/// A driver process, killed on drop.
#[derive(Debug)]
struct Process {
    description: String,
    child: Child,
    input: Option<ChildStdin>,
    stderr: Option<JoinHandle<String>>,
    started_at: Instant,
    /// Stored because the statistics of a thread end with it.
    cpu_wait: Duration,
}

impl Process {
    fn start(client: &Client, command: &str, brokers: &str, arguments: &[&str]) -> Self {
        let description = format!("{} {command} {}", client.name, arguments.join(" "));
        let spawned = Command::new(client.program())
            .args([command, brokers])
            .args(arguments)
            .envs(
                client
                    .security
                    .iter()
                    .map(|settings| ("CORELOG_SECURITY", settings)),
            )
            .env("CORELOG_GROUP_PROTOCOL", client.group_protocol)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut child = match spawned {
            Ok(child) => child,
            Err(error) => panic!("failed to start {description}: {error}"),
        };
        let input = child.stdin.take();
        let stderr = child.stderr.take().map(|mut stream| {
            thread::spawn(move || {
                let mut bytes = Vec::new();
                let _ = stream.read_to_end(&mut bytes);
                String::from_utf8_lossy(&bytes).into_owned()
            })
        });
        Self {
            description,
            child,
            input,
            stderr,
            started_at: Instant::now(),
            cpu_wait: Duration::ZERO,
        }
    }

    /// The time since the start, less the longest that one of the threads has waited for a CPU. With the full client matrix
    /// on two CPUs, a JVM gets a few percent of one.
    fn age(&mut self) -> Duration {
        let waited_ns = |thread: fs::DirEntry| {
            let statistics = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            statistics.split(' ').nth(1)?.parse::<u64>().ok()
        };
        let threads = fs::read_dir(format!("/proc/{}/task", self.child.id()));
        let longest_ns = threads
            .ok()
            .and_then(|all| all.flatten().filter_map(waited_ns).max());
        self.cpu_wait = Duration::from_nanos(longest_ns.unwrap_or(0)).max(self.cpu_wait);
        self.started_at.elapsed().saturating_sub(self.cpu_wait)
    }

    /// Whether [`Self::age`] has passed `deadline`.
    fn is_older_than(&mut self, deadline: Duration) -> bool {
        // The first comparison saves most reads of the statistics.
        self.started_at.elapsed() > deadline && self.age() > deadline
    }

    fn take_output(&mut self) -> BufReader<ChildStdout> {
        match self.child.stdout.take() {
            Some(output) => BufReader::new(output),
            None => panic!("{}: stdout was already taken", self.description),
        }
    }

    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    fn fail(&mut self, reason: &str) -> ! {
        let _ = self.child.kill();
        let stderr = self.error_output();
        panic!("{}: {reason}\n{stderr}", self.description);
    }

    fn error_output(&mut self) -> String {
        let stderr = self.stderr.take().and_then(|reader| reader.join().ok());
        stderr.unwrap_or_default()
    }

    /// Closes stdin and waits for a successful exit.
    fn wait(mut self) {
        let status = self.exit_status();
        if !status.success() {
            self.fail(&status.to_string());
        }
    }

    fn exit_status(&mut self) -> ExitStatus {
        drop(self.input.take());
        let deadline = self.age() + TIMEOUT;
        while self.is_running() {
            if self.is_older_than(deadline) {
                self.fail("timed out waiting for exit");
            }
            thread::sleep(POLL_INTERVAL);
        }
        match self.child.wait() {
            Ok(status) => status,
            Err(error) => self.fail(&error.to_string()),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A producer that publishes one record to every partition, waits for the acknowledgements, and repeats.
#[derive(Debug)]
pub struct Probe {
    process: Process,
    /// When each round was acknowledged.
    rounds: JoinHandle<Vec<Instant>>,
}

impl Probe {
    /// Stops the producer and returns the time from `failure` until it had published to every partition again.
    ///
    /// # Panics
    /// If the client has not recovered.
    pub fn recovery_time(mut self, failure: Instant) -> Duration {
        let _ = self.process.child.kill();
        let rounds = self.rounds.join().unwrap_or_default();
        // The first round after the failure may have been acknowledged before it, so the second one counts.
        match rounds.into_iter().filter(|round| *round > failure).nth(1) {
            Some(round) => round - failure,
            None => self.process.fail("did not recover from the failure"),
        }
    }
}

/// State accumulated from a consumer's output.
#[derive(Debug, Default)]
struct ConsumerState {
    assigned: BTreeSet<i32>,
    /// Deduplicated, because a member rewinds to the committed offset when its assignment changes.
    records: BTreeSet<Record>,
    /// Last offset consumed from each partition since the assignment last changed.
    last_offsets: BTreeMap<i32, i64>,
    /// The first record consumed out of order.
    out_of_order: Option<Record>,
    deliveries: Vec<(u32, Record)>,
}

/// One line of a consumer's output.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ConsumerEvent {
    Assigned(BTreeSet<i32>),
    Records(Vec<Record>),
    Delivery(u32, Record),
}

fn lock(state: &Mutex<ConsumerState>) -> MutexGuard<'_, ConsumerState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn apply_event(state: &mut ConsumerState, line: &str) {
    match serde_json::from_str(line) {
        Ok(ConsumerEvent::Assigned(partitions)) => {
            state.assigned = partitions;
            state.last_offsets.clear();
        }
        Ok(ConsumerEvent::Records(records)) => {
            for record in records {
                let last = state.last_offsets.insert(record.partition, record.offset);
                if last.is_some_and(|last| last >= record.offset) {
                    state.out_of_order.get_or_insert(record.clone());
                }
                state.records.insert(record);
            }
        }
        Ok(ConsumerEvent::Delivery(attempt, record)) => {
            state.records.insert(record.clone());
            state.deliveries.push((attempt, record));
        }
        Err(error) => eprintln!("{error}: {line:.200}"),
    }
}

/// A running consumer.
#[derive(Debug)]
pub struct Consumer {
    process: Process,
    state: Arc<Mutex<ConsumerState>>,
}

impl Consumer {
    /// The partitions currently assigned to this group member.
    pub fn assigned(&self) -> BTreeSet<i32> {
        lock(&self.state).assigned.clone()
    }

    /// The records consumed so far, sorted by partition and offset.
    pub fn records(&self) -> Vec<Record> {
        lock(&self.state).records.iter().cloned().collect()
    }

    /// The attempt number and the record of each delivery to a share consumer, in order of arrival.
    pub fn deliveries(&self) -> Vec<(u32, Record)> {
        lock(&self.state).deliveries.clone()
    }

    /// Waits until `count` records have been consumed.
    ///
    /// # Panics
    /// If the client exits or the wait times out.
    pub fn wait_for_records(&mut self, count: usize) {
        self.wait(&format!("{count} records"), |consumer| {
            lock(&consumer.state).records.len() >= count
        });
    }

    /// Waits until `condition` holds.
    ///
    /// # Panics
    /// If the client exits or the wait times out.
    pub fn wait(&mut self, description: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = self.process.age() + TIMEOUT;
        while !condition(self) {
            let timed_out = self.process.is_older_than(deadline);
            if timed_out || !self.process.is_running() {
                let state = lock(&self.state);
                let progress = format!(
                    "assigned {:?}, consumed {} records",
                    state.assigned,
                    state.records.len()
                );
                drop(state);
                self.process.fail(&format!(
                    "exited or timed out waiting for {description}: {progress}"
                ));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Shuts the consumer down gracefully and returns its records, sorted by partition and offset.
    ///
    /// # Panics
    /// If the client fails, or rewound a partition without an assignment change.
    pub fn close(self) -> Vec<Record> {
        let description = self.process.description.clone();
        self.process.wait();
        let state = lock(&self.state);
        assert_eq!(
            state.out_of_order, None,
            "{description} consumed a record out of order"
        );
        state.records.iter().cloned().collect()
    }
}

/// An admin client that executes one call at a time.
#[derive(Debug)]
pub struct Admin {
    process: Process,
    output: BufReader<ChildStdout>,
}

impl Admin {
    /// Executes a call, given as a space-separated command line.
    ///
    /// # Errors
    /// Returns the Kafka error code that the client exposes to applications.
    ///
    /// # Panics
    /// If the client fails in any other way.
    pub fn call(&mut self, call: &str) -> Result<Value, i64> {
        let sent = self.process.input.as_mut().map(|input| {
            let sent = writeln!(input, "{call}");
            sent.and_then(|()| input.flush())
        });
        let mut line = String::new();
        let read = self.output.read_line(&mut line);
        let mut response: Value = match (sent, read) {
            (Some(Ok(())), Ok(length)) if length > 0 => {
                serde_json::from_str(&line).unwrap_or_default()
            }
            _ => self.process.fail(call),
        };
        match response["error"].as_i64() {
            Some(code) => Err(code),
            None => Ok(response["response"].take()),
        }
    }

    /// Shuts the client down.
    ///
    /// # Panics
    /// If the client does not exit successfully.
    pub fn close(self) {
        self.process.wait();
    }
}
