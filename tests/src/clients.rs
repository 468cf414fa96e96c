//! Clients in their own languages. Each has a program with the same command line and the same JSON, so that whoever
//! drives them does not know what they are written in; `docs/KAFKA.md` tells what they are asked and what they say.

// A client that fails is a failed test, and what it complained of belongs to it.
#![allow(clippy::panic)]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;

/// Names the folder that has a program for each client, under the client's name.
pub const PROGRAMS_VARIABLE: &str = "CORELOG_CLIENTS";

/// How long a client may take for anything.
const PATIENCE: Duration = Duration::from_secs(120);

/// How often a client is looked at.
const LOOK: Duration = Duration::from_millis(20);

/// A client library.
#[derive(Debug)]
pub struct Client {
    /// The name of its program.
    pub name: &'static str,
    /// Calls of an admin that it does not have, by the first of those that go together.
    pub lacks: &'static [&'static str],
}

/// All codecs. Every client has them.
pub const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

/// Every client that is driven.
pub const CLIENTS: [Client; 8] = [
    Client {
        name: "kcat",
        lacks: &["create", "groups", "delete-group"],
    },
    Client::whole("confluent-kafka"),
    Client::whole("kafka-python"),
    Client {
        name: "aiokafka",
        lacks: &["delete-group"],
    },
    Client::whole("kafkajs"),
    Client::whole("franz-go"),
    Client::whole("sarama"),
    Client::whole("java"),
];

/// A record as a client read it.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// The partition that holds it.
    pub partition: i32,
    /// Its offset there.
    pub offset: i64,
    /// Its time.
    pub time_ms: i64,
    /// Its key.
    pub key: String,
    /// Its value; a deletion has none.
    pub value: Option<String>,
    /// Its headers.
    pub headers: BTreeMap<String, String>,
}

/// What a producer of a test sends, once for each codec: the same as the programs make of their command line.
#[derive(Clone, Copy, Debug)]
pub struct Load<'a> {
    /// Where to.
    pub topic: &'a str,
    /// What keys and values begin with.
    pub prefix: &'a str,
    /// With which codecs, one after another.
    pub codecs: &'a [&'a str],
    /// How many records of each; one deletion more follows.
    pub count: usize,
    /// How long it waits after each.
    pub pause_ms: u64,
}

impl Load<'_> {
    /// How many records it sends.
    pub fn len(&self) -> usize {
        self.codecs.len() * (self.count + 1)
    }

    /// Whether it sends none.
    pub fn is_empty(&self) -> bool {
        self.codecs.is_empty()
    }

    /// The values of a key in the order in which they are sent; deletions are not among them.
    fn values(&self) -> BTreeMap<String, Vec<String>> {
        let mut values: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let filling = "x".repeat(100);
        for codec in self.codecs {
            for number in 0..self.count {
                let key = format!("{}-{}", self.prefix, number % 10);
                let value = format!("{} {codec} {number} {filling}", self.prefix);
                values.entry(key).or_default().push(value);
            }
        }
        values
    }

    /// Everything was read once, and each key in order.
    ///
    /// # Panics
    /// If not.
    pub fn check(&self, read: &[Record]) {
        let mut own: Vec<&Record> = read
            .iter()
            .filter(|one| one.key.starts_with(&format!("{}-", self.prefix)))
            .collect();
        own.sort();
        let deleted = own.iter().filter(|one| one.value.is_none()).count();
        assert_eq!(deleted, self.codecs.len(), "deletions of {}", self.prefix);
        let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for one in own {
            if let Some(value) = &one.value {
                let codec = one.headers.get("codec").map(String::as_str);
                assert_eq!(value.split(' ').nth(1), codec, "{one:?}");
                found
                    .entry(one.key.clone())
                    .or_default()
                    .push(value.clone());
            }
        }
        for (key, expected) in self.values() {
            let found = found.remove(&key).unwrap_or_default();
            let short = |values: &[String]| -> Vec<String> {
                let names = values.iter().map(|one| one.split(" x").next());
                names.flatten().map(str::to_owned).collect()
            };
            assert!(
                found == expected,
                "key {key} of {}: {:?}, expected {:?}",
                self.topic,
                short(&found),
                short(&expected)
            );
        }
    }
}

impl Client {
    const fn whole(name: &'static str) -> Self {
        Self { name, lacks: &[] }
    }

    /// Whether it has that call.
    pub fn has(&self, call: &str) -> bool {
        !self.lacks.contains(&call)
    }

    /// Sends all of it, and comes back once it is acknowledged.
    ///
    /// # Panics
    /// If the client fails.
    pub fn produce(&self, brokers: &str, load: &Load) {
        let codecs = load.codecs.join(",");
        let (count, pause) = (load.count.to_string(), load.pause_ms.to_string());
        let words = [load.topic, load.prefix, &codecs, &count, &pause];
        let mut process = Process::start(self, "produce", brokers, &words);
        // Whatever it tells has somebody who could hear it.
        let _output = process.take_output();
        process.wait();
    }

    /// Begins to read a topic from its start: all of it, or as a member of a group.
    ///
    /// # Panics
    /// If there is no such program.
    pub fn consume(&self, brokers: &str, topic: &str, group: Option<&str>) -> Consumer {
        self.start_consumer(brokers, &[topic, group.unwrap_or("-"), "0"])
    }

    /// As [`Client::consume`], all of a topic from a time on.
    ///
    /// # Panics
    /// If there is no such program.
    pub fn consume_from(&self, brokers: &str, topic: &str, time_ms: i64) -> Consumer {
        self.start_consumer(brokers, &[topic, "-", &time_ms.to_string()])
    }

    fn start_consumer(&self, brokers: &str, words: &[&str]) -> Consumer {
        let mut process = Process::start(self, "consume", brokers, words);
        let heard = Arc::new(Mutex::new(Heard::default()));
        let output = process.take_output();
        let hearing = Arc::clone(&heard);
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                hear(&mut locked(&hearing), &line);
            }
        });
        Consumer { process, heard }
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

    /// An admin of this client.
    ///
    /// # Panics
    /// If there is no such program.
    pub fn admin(&self, brokers: &str) -> Admin {
        let mut process = Process::start(self, "admin", brokers, &[]);
        let output = process.take_output();
        Admin { process, output }
    }

    fn program(&self) -> PathBuf {
        let folder = std::env::var_os(PROGRAMS_VARIABLE).unwrap_or_default();
        PathBuf::from(folder).join(self.name)
    }
}

/// The clients whose programs are there; those that are not are told of.
///
/// # Panics
/// If there are none.
pub fn present() -> Vec<&'static Client> {
    let (present, missing): (Vec<_>, Vec<_>) =
        CLIENTS.iter().partition(|one| one.program().exists());
    for client in missing {
        eprintln!("without {}: it is not on this machine", client.name);
    }
    assert!(!present.is_empty(), "no clients in {PROGRAMS_VARIABLE}");
    present
}

/// A client's process. It is killed when dropped.
#[derive(Debug)]
struct Process {
    what: String,
    child: Child,
    input: Option<ChildStdin>,
    complaints: Option<JoinHandle<String>>,
}

impl Process {
    fn start(client: &Client, command: &str, brokers: &str, words: &[&str]) -> Self {
        let what = format!("{} {command} {}", client.name, words.join(" "));
        let started = Command::new(client.program())
            .args([command, brokers])
            .args(words)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut child = match started {
            Ok(child) => child,
            Err(error) => panic!("{what}: {error}"),
        };
        let input = child.stdin.take();
        let complaints = child.stderr.take().map(|mut stream| {
            thread::spawn(move || {
                let mut bytes = Vec::new();
                let _ = stream.read_to_end(&mut bytes);
                String::from_utf8_lossy(&bytes).into_owned()
            })
        });
        Self {
            what,
            child,
            input,
            complaints,
        }
    }

    fn take_output(&mut self) -> BufReader<ChildStdout> {
        match self.child.stdout.take() {
            Some(output) => BufReader::new(output),
            None => panic!("{}: its output was taken", self.what),
        }
    }

    /// Whether it goes on.
    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    fn fail(&mut self, why: &str) -> ! {
        let _ = self.child.kill();
        let said = self.complaints.take().and_then(|one| one.join().ok());
        panic!("{}: {why}\n{}", self.what, said.unwrap_or_default());
    }

    /// Waits until it has ended well.
    fn wait(mut self) {
        drop(self.input.take());
        let begun = Instant::now();
        while self.is_running() {
            if begun.elapsed() > PATIENCE {
                self.fail("it does not end");
            }
            thread::sleep(LOOK);
        }
        match self.child.wait() {
            Ok(status) if status.success() => {}
            status => self.fail(&format!("{status:?}")),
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

/// What a consumer has told so far.
#[derive(Debug, Default)]
struct Heard {
    assigned: BTreeSet<i32>,
    /// Each once: a member goes back to what its group has committed when its share changes.
    records: BTreeSet<Record>,
    /// Where in a partition it stands since its share last changed.
    places: BTreeMap<i32, i64>,
    /// What it read out of order.
    disorder: Option<Record>,
}

/// What a consumer says in a line.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Told {
    Assigned(BTreeSet<i32>),
    Records(Vec<Record>),
}

fn locked(heard: &Mutex<Heard>) -> MutexGuard<'_, Heard> {
    heard.lock().unwrap_or_else(PoisonError::into_inner)
}

fn hear(heard: &mut Heard, line: &str) {
    match serde_json::from_str(line) {
        Ok(Told::Assigned(partitions)) => {
            heard.assigned = partitions;
            heard.places.clear();
        }
        Ok(Told::Records(records)) => {
            for one in records {
                let last = heard.places.insert(one.partition, one.offset);
                if last.is_some_and(|last| last >= one.offset) {
                    heard.disorder.get_or_insert(one.clone());
                }
                heard.records.insert(one);
            }
        }
        Err(error) => eprintln!("{error}: {line:.200}"),
    }
}

/// A consumer that runs.
#[derive(Debug)]
pub struct Consumer {
    process: Process,
    heard: Arc<Mutex<Heard>>,
}

impl Consumer {
    /// The partitions that it has as a member of its group.
    pub fn assigned(&self) -> BTreeSet<i32> {
        locked(&self.heard).assigned.clone()
    }

    /// What it has read so far, in order of place.
    pub fn records(&self) -> Vec<Record> {
        locked(&self.heard).records.iter().cloned().collect()
    }

    /// Waits until it has read so many records.
    ///
    /// # Panics
    /// If it ends before, or takes too long.
    pub fn wait_read(&mut self, count: usize) {
        self.wait(&format!("{count} records"), |consumer| {
            locked(&consumer.heard).records.len() >= count
        });
    }

    /// Waits until something is so.
    ///
    /// # Panics
    /// If it ends before, or takes too long.
    pub fn wait(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let begun = Instant::now();
        while !is_so(self) {
            let is_late = begun.elapsed() > PATIENCE;
            if is_late || !self.process.is_running() {
                let heard = locked(&self.heard);
                let stands = format!("{:?}, {} records", heard.assigned, heard.records.len());
                drop(heard);
                self.process.fail(&format!("not {what}: {stands}"));
            }
            thread::sleep(LOOK);
        }
    }

    /// Ends it in an orderly way, and tells what it has read, in order of place.
    ///
    /// # Panics
    /// If it fails, or went back in a partition while it had it.
    pub fn end(self) -> Vec<Record> {
        let what = self.process.what.clone();
        self.process.wait();
        let heard = locked(&self.heard);
        assert_eq!(heard.disorder, None, "{what} went back");
        heard.records.iter().cloned().collect()
    }
}

/// An admin that answers one call after another.
#[derive(Debug)]
pub struct Admin {
    process: Process,
    output: BufReader<ChildStdout>,
}

impl Admin {
    /// Makes a call, its words with a space between them.
    ///
    /// # Errors
    /// The code on the wire of a refusal, as the client's users see it.
    ///
    /// # Panics
    /// If the client fails otherwise.
    pub fn ask(&mut self, call: &str) -> Result<Value, i64> {
        let sent = self.process.input.as_mut().map(|input| {
            let sent = writeln!(input, "{call}");
            sent.and_then(|()| input.flush())
        });
        let mut line = String::new();
        let read = self.output.read_line(&mut line);
        let mut said: Value = match (sent, read) {
            (Some(Ok(())), Ok(length)) if length > 0 => {
                serde_json::from_str(&line).unwrap_or_default()
            }
            _ => self.process.fail(call),
        };
        match said["error"].as_i64() {
            Some(code) => Err(code),
            None => Ok(said["answer"].take()),
        }
    }

    /// Ends it.
    ///
    /// # Panics
    /// If it does not end well.
    pub fn end(self) {
        self.process.wait();
    }
}
