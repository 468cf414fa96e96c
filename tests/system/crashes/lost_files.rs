//! Every kind of file in the data directory is removed or replaced, on one broker and in three zones.
//!
//! One broker suffers one kind of damage per file, or all of them with `CORELOG_LONG=1`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::object_store::files;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use corelog_steps::kafka::transactions::Producer;
use corelog_wire::{ErrorCode, FetchPartition, FetchRequest, FetchTopic};
use serde_json::{Value, json};

use super::damaged_disks::assert_startup_fails;
use crate::delivery::Fixture;
use crate::is_long;
use Damage::{Emptied, Foreign, Older, Removed, Truncated, Zeroed};
use Role::{Data, Identity, Journal, Metadata, Object, Rebuildable};

const ZONES: [&str; 3] = ["a", "b", "c"];
const REMEDY: &str = "corelog log accept-loss --data-dir";
const ARGUMENTS: [&str; 2] = [
    "--journal-partitions-min=1",
    "--journal-bytes-per-core=1MiB",
];

/// The topic `events` has this many partitions, with segments at the offsets 0, 3, 6 and 9.
const PARTITIONS: usize = 10;
const END_OFFSET: i64 = 11;
const VALUE_BYTES: usize = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Removed,
    Emptied,
    Zeroed,
    Truncated,
    /// Replaced with the file of another cluster.
    Foreign,
    Older,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Data,
    Journal,
    Metadata,
    Identity,
    Object,
    Rebuildable,
}

/// A file or directory. `{events}` is the directory of that topic, `{internal N}` that of a used
/// partition of the Nth internal topic, and `*` ends the path with the first file of that extension.
struct Kind(&'static str, Role, &'static [Damage]);

const ANY: &[Damage] = &[Removed, Emptied, Zeroed, Truncated, Foreign];
const UNREADABLE: &[Damage] = &[Removed, Emptied, Zeroed, Truncated];
const ANY_OR_OLDER: &[Damage] = &[Removed, Emptied, Zeroed, Truncated, Foreign, Older];

/// No two rows share a partition, so that a replica can suffer all of them at once.
const KINDS: &[Kind] = &[
    Kind("journal/0/0.journal", Journal, ANY),
    Kind("journal/0/1.journal", Journal, ANY),
    Kind("journal/0", Journal, &[Removed]),
    Kind("journal", Journal, &[Removed]),
    Kind("control/0.journal-marker", Rebuildable, UNREADABLE),
    Kind("{events}/0/00000000000000000000.log", Data, ANY),
    Kind("{events}/1/00000000000000000003.log", Data, ANY),
    Kind("{events}/2/00000000000000000006.log", Data, ANY),
    Kind("{events}/3/00000000000000000009.log", Data, ANY_OR_OLDER),
    Kind(
        "{events}/4/state",
        Data,
        &[Removed, Emptied, Zeroed, Foreign, Older],
    ),
    Kind(
        "{events}/5/00000000000000000003.seal",
        Rebuildable,
        UNREADABLE,
    ),
    Kind("{events}/6/00000000000000000003.index", Rebuildable, ANY),
    Kind(
        "{events}/7/00000000000000000003.timeindex",
        Rebuildable,
        ANY,
    ),
    Kind("{events}/8/*.producers", Rebuildable, UNREADABLE),
    Kind("{events}/9", Data, &[Removed]),
    Kind("{events}", Data, &[Removed]),
    Kind("topics", Data, &[Removed]),
    // The offsets, the transactions, a retry log and the catalog, in any order.
    Kind("{internal 0}/*.log", Data, &[Removed, Zeroed]),
    Kind("{internal 1}/*.log", Data, &[Removed, Zeroed]),
    Kind("{internal 2}/*.log", Data, &[Removed, Zeroed]),
    Kind("{internal 3}/*.log", Data, &[Removed, Zeroed]),
    Kind("control/metadata.redb", Metadata, ANY_OR_OLDER),
    Kind("control", Metadata, &[Removed]),
    Kind("corelog.identity", Identity, ANY),
    Kind("corelog.identity", Rebuildable, &[Older]),
    Kind("objects", Object, &[Removed]),
    Kind("audit", Rebuildable, &[Removed]),
    Kind("lock", Rebuildable, &[Removed]),
    Kind("control/log-floors", Rebuildable, ANY_OR_OLDER),
];

/// A data directory and the ids of its user topics.
#[derive(Clone)]
struct Directory {
    root: PathBuf,
    topics: BTreeMap<&'static str, String>,
}

impl Directory {
    fn of(fixture: &Fixture, broker: usize) -> Self {
        let id = |name| {
            let topic = fixture.get(&format!("/v1/topics/{name}"));
            (name, topic["id"].as_str().unwrap().to_owned())
        };
        Self {
            root: fixture.cluster.brokers[broker].data_directory(),
            topics: ["events", "orders", "jobs"].map(id).into(),
        }
    }

    fn copy_to(&self, root: PathBuf) -> Self {
        copy(&self.root, &root);
        let topics = self.topics.clone();
        Self { root, topics }
    }

    /// One partition with records for each internal topic.
    fn internal_partitions(&self) -> Vec<PathBuf> {
        let has_records = |partition: &PathBuf| {
            let segment = fs::read(partition.join("00000000000000000000.log"));
            segment.is_ok_and(|bytes| bytes.iter().take(61).any(|byte| *byte != 0))
        };
        let mut topics = entries(&self.root.join("topics"));
        topics.retain(|topic| !self.topics.values().any(|id| topic.ends_with(id)));
        let used = |topic: &PathBuf| entries(topic).into_iter().find(has_records);
        topics.iter().filter_map(used).collect()
    }

    fn resolve(&self, pattern: &str) -> PathBuf {
        let mut path = self.root.clone();
        for part in pattern.split('/') {
            path = if part == "{events}" {
                path.join("topics").join(&self.topics["events"])
            } else if let Some(index) = part.strip_prefix("{internal ") {
                let index: usize = index.trim_end_matches('}').parse().unwrap();
                self.internal_partitions().remove(index)
            } else if let Some(extension) = part.strip_prefix("*.") {
                let mut files = entries(&path).into_iter();
                let found = files.find(|file| file.extension() == Some(extension.as_ref()));
                found.unwrap_or_else(|| panic!("no file matches {pattern}"))
            } else {
                path.join(part)
            };
        }
        path
    }

    /// Fails if the directory has a file that [`KINDS`] lacks.
    fn assert_kinds_are_known(&self) {
        let kind = |path: &Path| path.extension().or(path.file_name()).unwrap().to_owned();
        let known = BTreeSet::from_iter(KINDS.iter().map(|row| kind(Path::new(row.0))));
        let mut pending = entries(&self.root);
        // Their files have no fixed names.
        pending.retain(|path| {
            !["objects", "audit", "ballast"]
                .iter()
                .any(|name| path.ends_with(name))
        });
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(entries(&path));
            } else {
                // A kill can interrupt the replacement of a file.
                let is_temporary = kind(&path) == "aside";
                assert!(
                    is_temporary || known.contains(&kind(&path)),
                    "add {path:?} to KINDS"
                );
            }
        }
    }
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.unwrap().success());
}

/// Exchanges two files or directories.
fn swap(first: &Path, second: &Path) {
    let aside = first.with_extension("swapped");
    fs::rename(first, &aside).unwrap();
    fs::rename(second, first).unwrap();
    fs::rename(&aside, second).unwrap();
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap();
    let sorted: BTreeSet<_> = entries.map(|entry| entry.unwrap().path()).collect();
    sorted.into_iter().collect()
}

/// `replacement` returns the file for [`Foreign`] and [`Older`].
fn inflict(damage: Damage, path: &Path, replacement: impl FnOnce() -> PathBuf) {
    let content = match damage {
        Removed if path.is_dir() => return fs::remove_dir_all(path).unwrap(),
        Removed => return fs::remove_file(path).unwrap(),
        Emptied => Vec::new(),
        Zeroed => vec![0; fs::read(path).unwrap().len()],
        Truncated => {
            let bytes = fs::read(path).unwrap();
            bytes[..bytes.len().min(16 << 10) / 2].to_vec()
        }
        Foreign | Older => fs::read(replacement()).unwrap(),
    };
    fs::write(path, content).unwrap();
}

fn options(root: Option<&Path>) -> Options {
    Options {
        cores: 1,
        is_cluster_member: true,
        data_directory: root.map(Path::to_owned),
        arguments: ARGUMENTS.map(String::from).into(),
        ..Options::default()
    }
}

fn standalone(broker: Broker) -> Fixture {
    let cluster = TestCluster::standalone(broker);
    Fixture { cluster }
}

/// Appends one record with a new idempotent producer, and returns its offset.
fn produce(fixture: &Fixture, topic: &str, partition: usize, value_bytes: usize) -> i64 {
    produce_value(fixture, topic, partition, &vec![b'x'; value_bytes])
}

fn produce_value(fixture: &Fixture, topic: &str, partition: usize, value: &[u8]) -> i64 {
    let initialize = || fixture.broker().kafka().ok()?.init_producer().ok();
    let (producer_id, producer_epoch) = wait::for_value("a producer id", initialize);
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence: 0,
        ..BatchOptions::default()
    });
    builder
        .append(1_700_000_000_000, None, Some(value), &[])
        .unwrap();
    let batch = builder.build().unwrap().freeze();
    wait::for_value("the leader accepts a record", || {
        fixture.cluster.brokers.iter().find_map(|broker| {
            let response = broker
                .kafka()
                .ok()?
                .produce(topic, partition as i32, batch.clone());
            let response = response.ok()?;
            (response.error_code == ErrorCode::NONE).then_some(response.base_offset)
        })
    })
}

/// The offsets of the records that a broker itself serves in a partition of `events`, once it serves up to `end`.
fn stored_offsets(fixture: &Fixture, broker: usize, partition: usize, end: i64) -> Vec<i64> {
    let mut offsets = Vec::new();
    let mut next = 0;
    while next < end {
        let partitions = vec![FetchPartition {
            partition: partition as i32,
            fetch_offset: next,
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        }];
        let request = FetchRequest {
            max_bytes: 1 << 20,
            // A follower serves only its own zone.
            rack_id: ZONES[broker].into(),
            topics: vec![FetchTopic {
                topic: "events".into(),
                partitions,
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let records = wait::for_value("the broker serves the partition", || {
            let mut kafka = fixture.cluster.brokers[broker].kafka().ok()?;
            let response = kafka.request(&request, 11).ok()?;
            let records = response
                .responses
                .first()?
                .partitions
                .first()?
                .records
                .to_bytes();
            (!records.is_empty()).then_some(records)
        });
        for (header, batch) in corelog_batch::batches(records).flatten() {
            if header.record_count > 0 {
                assert!(batch.len() > VALUE_BYTES, "a foreign record is served");
                offsets.push(header.base_offset);
            }
            next = header.next_offset();
        }
    }
    offsets
}

fn append_events(fixture: &Fixture, count: i64, value_bytes: usize) {
    for partition in 0..PARTITIONS {
        for _ in 0..count {
            produce(fixture, "events", partition, value_bytes);
        }
    }
}

fn create_topics(fixture: &Fixture) {
    let settings = json!({ "segment.bytes": "65536", "retention.ms": "-1" });
    fixture.create_topic("events", PARTITIONS, settings);
    fixture.create_topic("orders", 1, json!({ "corelog.inline.max.bytes": "262144" }));
    fixture.create_topic("jobs", 1, json!({}));
}

/// Writes to the offsets topic, the transaction log, a retry log and the catalog.
fn use_internal_topics(fixture: &Fixture) {
    let addresses = fixture.cluster.addresses();
    Producer::new(&addresses, "payer", 0).run("init write/12 offset/5 commit/5");
    fixture.publish("jobs", &[("key", "job")]);
    fixture.ack("workers", &fixture.lease("workers", "jobs", 1));
    let upload = json!({ "size": 2 << 20, "sha256": "0".repeat(64) });
    fixture.post("/v1/topics/orders/uploads", upload);
}

/// Kills a broker while its journal is in use.
fn kill_with_journal(fixture: &mut Fixture, broker: usize) {
    let root = fixture.cluster.brokers[broker].data_directory();
    wait::until("the journal is in use", || {
        produce(fixture, "orders", 0, 10);
        root.join("control/0.journal-marker").exists()
    });
    fixture.cluster.brokers[broker].kill9().unwrap();
}

fn restart_cleanly(fixture: &mut Fixture, broker: usize, while_stopped: impl FnOnce()) {
    assert!(fixture.cluster.brokers[broker].stop().unwrap().success());
    while_stopped();
    fixture.cluster.start_stopped().unwrap();
}

/// Fills and kills a single broker. Returns its directory, and an older copy next to it.
fn populate(root: &Path, value_bytes: usize) -> (Directory, Directory) {
    let mut fixture = standalone(Broker::start(options(Some(root))).unwrap());
    create_topics(&fixture);
    append_events(&fixture, END_OFFSET - 1, value_bytes);
    let directory = Directory::of(&fixture, 0);
    let mut older = None;
    restart_cleanly(&mut fixture, 0, || {
        older = Some(directory.copy_to(root.with_extension("older")));
    });
    append_events(&fixture, 1, value_bytes);
    let path = "/v1/topics/orders/messages:publish";
    let binary = "content-type: application/octet-stream\r\n";
    let mut http = fixture.broker().http().unwrap();
    assert!(
        http.request_with("POST", path, binary, &vec![1; 2 << 20])
            .unwrap()
            .status
            < 300
    );
    use_internal_topics(&fixture);
    restart_cleanly(&mut fixture, 0, || {});
    kill_with_journal(&mut fixture, 0);
    (directory, older.unwrap())
}

fn accept_loss(root: &Path) -> Value {
    accept_loss_with(root, &[])
}

/// Asserts that a dry run changes no data and predicts the report.
fn preview_and_accept_loss(root: &Path) -> Value {
    let contents = || {
        let mut paths = files(root);
        // Opening the metadata store writes to it.
        paths.retain(|path| !path.ends_with("metadata.redb"));
        BTreeMap::from_iter(paths.into_iter().map(|path| {
            let bytes = fs::read(&path).unwrap();
            (path, bytes)
        }))
    };
    let before = contents();
    let preview = accept_loss_with(root, &["--dry-run"]);
    assert!(contents() == before, "the dry run changed a file");
    let report = accept_loss(root);
    assert_eq!(preview["files"], report["files"]);
    assert_eq!(preview["partitions"], report["partitions"]);
    report
}

fn accept_loss_with(root: &Path, arguments: &[&str]) -> Value {
    let mut command = Command::new(binary().unwrap());
    command.args(["log", "accept-loss", "--json", "--data-dir"]);
    let output = command.arg(root).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Asserts that `events` lacks exactly the records in the report, and reuses no other offset.
fn assert_only_reported_records_are_lost(fixture: &Fixture, report: &Value) {
    for partition in 0..PARTITIONS {
        let mut losses = report["partitions"].as_array().into_iter().flatten();
        let loss = losses.find(|loss| loss["topic"] == "events" && loss["partition"] == partition);
        let loss = loss
            .cloned()
            .unwrap_or(json!({ "lost_offsets": [], "end_offset": END_OFFSET }));
        let ranges: Vec<(i64, i64)> = serde_json::from_value(loss["lost_offsets"].clone()).unwrap();
        let is_lost = |offset: &i64| {
            ranges
                .iter()
                .any(|&(first, end)| (first..end).contains(offset))
        };
        let end = loss["end_offset"].as_i64().unwrap();
        let expected = Vec::from_iter((0..=end).filter(|offset| !is_lost(offset)));
        assert_eq!(produce(fixture, "events", partition, VALUE_BYTES), end);
        assert_eq!(stored_offsets(fixture, 0, partition, end + 1), expected);
    }
}

fn check_single_broker(directory: &Directory, damaged: &Path, role: Role, damage: Damage) {
    let mut broker = Broker::new(options(Some(&directory.root))).unwrap();
    let mut report = Value::Null;
    if role != Rebuildable {
        let relative = damaged.strip_prefix(&directory.root).unwrap();
        // An older state file shows in its segment.
        let named = if damage == Older {
            relative.parent().unwrap()
        } else {
            relative
        };
        let name = named.to_str().unwrap();
        // Every start must find the loss again.
        assert_startup_fails(&mut broker, REMEDY);
        assert_startup_fails(&mut broker, name);
        report = preview_and_accept_loss(&directory.root);
        assert!(report.to_string().contains(name), "{report}");
    }
    broker.restart().unwrap();
    let mut fixture = standalone(broker);
    if role == Metadata && damage != Older {
        assert_eq!(
            fixture.request("GET", "/v1/topics/events", &Value::Null).0,
            404
        );
        assert!(
            Path::new(report["kept_in"].as_str().unwrap())
                .join("topics")
                .exists()
        );
        return;
    }
    assert_only_reported_records_are_lost(&fixture, &report);
    if role == Object {
        let path = "/v1/topics/orders/partitions/0/messages/0";
        let binary = "accept: application/octet-stream\r\n";
        let response = fixture
            .broker()
            .http()
            .unwrap()
            .request_with("GET", path, binary, &[]);
        assert!(response.unwrap().status >= 400);
    } else {
        use_internal_topics(&fixture);
    }
    fixture.restart();
}

#[test]
fn single_broker_stops_until_the_loss_is_accepted() {
    let scratch = Scratch::new("lost-files").unwrap();
    let (original, older) = populate(&scratch.path().join("original"), VALUE_BYTES);
    let (foreign, _) = populate(&scratch.path().join("foreign"), VALUE_BYTES - 1_000);
    original.assert_kinds_are_known();
    assert_eq!(original.internal_partitions().len(), 4);
    let mut failures = Vec::new();
    for (index, &Kind(pattern, role, damages)) in KINDS.iter().enumerate() {
        let one = [damages[index % damages.len()]];
        for &damage in if is_long() { damages } else { &one } {
            eprintln!("{pattern}: {damage:?}");
            let directory = original.copy_to(scratch.path().join("data"));
            let path = directory.resolve(pattern);
            let source = if damage == Older { &older } else { &foreign };
            inflict(damage, &path, || source.resolve(pattern));
            if catch_unwind(|| check_single_broker(&directory, &path, role, damage)).is_err() {
                failures.push((pattern, damage));
            }
            fs::remove_dir_all(&directory.root).unwrap();
        }
    }
    assert_eq!(failures, []);
}

#[test]
fn clean_shutdown_leaves_no_journal_to_lose() {
    let mut fixture = standalone(Broker::start(options(None)).unwrap());
    create_topics(&fixture);
    let root = fixture.broker().data_directory();
    wait::until("the journal is in use", || {
        produce(&fixture, "orders", 0, 10);
        root.join("control/0.journal-marker").exists()
    });
    restart_cleanly(&mut fixture, 0, || {
        fs::remove_dir_all(root.join("journal")).unwrap();
        assert_eq!(
            accept_loss(&root),
            json!({ "files": [], "partitions": [], "kept_in": null })
        );
    });
}

/// The index of the broker that loses files.
const VICTIM: usize = 2;

fn start_zones(store: &Scratch) -> Fixture {
    let url = format!("--object-store-url=file://{}", store.path().display());
    let spec = |zone| BrokerSpec {
        arguments: ARGUMENTS
            .map(String::from)
            .into_iter()
            .chain([url.clone()])
            .collect(),
        ..BrokerSpec::in_zone(zone)
    };
    let cluster = TestCluster::start_brokers(ZONES.map(spec).into()).unwrap();
    let fixture = Fixture { cluster };
    create_topics(&fixture);
    fixture.cluster.wait_fully_replicated().unwrap();
    // A broker can lose its files only once the others can elect a controller without it.
    for broker in &fixture.cluster.brokers {
        wait::for_state(
            || broker.counter("corelog_quorum_reachable_voters").ok(),
            |voters| *voters == Some(3),
        );
    }
    fixture
}

/// Starts the victim, and waits until it serves all records. Its `counter` must reach `count`.
fn assert_repairs_itself(fixture: &mut Fixture, counter: &str, count: usize) {
    fixture.cluster.start_stopped().unwrap();
    let victim = &fixture.cluster.brokers[VICTIM];
    wait::for_state(
        || victim.counter(counter).unwrap(),
        |found| *found >= count as u64,
    );
    for partition in 0..PARTITIONS {
        assert_eq!(
            stored_offsets(fixture, VICTIM, partition, END_OFFSET),
            Vec::from_iter(0..END_OFFSET)
        );
    }
    fixture.cluster.wait_converged("events").unwrap();
}

#[test]
fn replica_repairs_itself() {
    let store = Scratch::new("lost-files").unwrap();
    let mut fixture = start_zones(&store);
    append_events(&fixture, END_OFFSET, VALUE_BYTES);
    use_internal_topics(&fixture);
    fixture.cluster.wait_converged("events").unwrap();
    let directory = Directory::of(&fixture, VICTIM);
    let peer = Directory::of(&fixture, 1);
    wait::until("the victim has all logs", || {
        directory.internal_partitions().len() == 4
    });
    restart_cleanly(&mut fixture, VICTIM, || {});
    kill_with_journal(&mut fixture, VICTIM);
    directory.assert_kinds_are_known();

    let is_small = |kind: &&Kind| kind.1 == Rebuildable || (kind.1 == Data && kind.0.contains('/'));
    let (small, large): (Vec<_>, Vec<_>) = KINDS.iter().partition(is_small);
    let paths = Vec::from_iter(small.iter().map(|kind| directory.resolve(kind.0)));
    for (index, (Kind(_, _, damages), path)) in small.iter().zip(paths).enumerate() {
        // The segments of a peer are identical, and there is no older copy.
        let damages = Vec::from_iter(damages.iter().filter(|damage| UNREADABLE.contains(damage)));
        // A broker creates `audit` with its first entry.
        if path.exists()
            && let Some(damage) = damages.iter().cycle().nth(index)
        {
            inflict(**damage, &path, || unreachable!());
        }
    }
    let lost = small.iter().filter(|kind| kind.1 == Data).count();
    assert_repairs_itself(&mut fixture, "corelog_replicas_lost_total", lost);

    for &Kind(pattern, role, _) in large.into_iter().filter(|kind| kind.1 != Object) {
        eprintln!("{pattern}");
        if role == Journal {
            kill_with_journal(&mut fixture, VICTIM);
        } else {
            assert!(fixture.cluster.brokers[VICTIM].stop().unwrap().success());
        }
        let path = directory.resolve(pattern);
        let damage = if role == Identity || pattern.ends_with("1.journal") {
            Foreign
        } else {
            Removed
        };
        inflict(damage, &path, || peer.resolve(pattern));
        match role {
            Journal => {
                assert_repairs_itself(&mut fixture, "corelog_replicas_lost_total", 1);
                let victim = &fixture.cluster.brokers[VICTIM];
                assert!(victim.counter("corelog_journals_lost_total").unwrap() > 0);
            }
            Data => assert_repairs_itself(&mut fixture, "corelog_replicas_lost_total", PARTITIONS),
            Identity => {
                // The wrong volume may be mounted, so the broker leaves the directory alone.
                assert_startup_fails(&mut fixture.cluster.brokers[VICTIM], "belongs to broker 2");
                fs::remove_dir_all(&directory.root).unwrap();
                assert_repairs_itself(&mut fixture, "corelog_replicas_lost_total", PARTITIONS);
            }
            _ => assert_repairs_itself(&mut fixture, "corelog_replicas_lost_total", 0),
        }
    }
}

#[test]
fn only_replica_in_a_cluster_stops_until_the_loss_is_accepted() {
    let store = Scratch::new("lost-files").unwrap();
    let mut fixture = start_zones(&store);
    fixture
        .cluster
        .create_topic_with_replicas("single", 3, 1)
        .unwrap();
    for partition in 0..3 {
        produce(&fixture, "single", partition, 10);
    }
    let root = fixture.cluster.brokers[VICTIM].data_directory();
    let topic = root
        .join("topics")
        .join(fixture.get("/v1/topics/single")["id"].as_str().unwrap());
    let log = entries(&topic).remove(0);
    let partition: usize = log.file_name().unwrap().to_str().unwrap().parse().unwrap();

    restart_cleanly(&mut fixture, VICTIM, || {
        fs::remove_file(log.join("00000000000000000000.log")).unwrap();
    });
    let victim = &fixture.cluster.brokers[VICTIM];
    assert_eq!(
        victim
            .counter("corelog_last_replicas_damaged_total")
            .unwrap(),
        1
    );
    assert!(victim.log_tail().contains(REMEDY));
    let health = || {
        victim
            .http()
            .unwrap()
            .request("GET", "/v1/cluster/health", b"")
            .unwrap()
            .json()
            .unwrap()
    };
    wait::for_state(health, |health| {
        health["problems"]
            .to_string()
            .contains(&format!("single-{partition}"))
    });
    restart_cleanly(&mut fixture, VICTIM, || {
        assert_eq!(
            accept_loss(&root)["partitions"][0]["lost_offsets"],
            json!([[0, 1]])
        );
    });
    assert_eq!(produce(&fixture, "single", partition, 10), 1);

    restart_cleanly(&mut fixture, VICTIM, || {});
    kill_with_journal(&mut fixture, VICTIM);
    fs::remove_dir_all(root.join("journal")).unwrap();
    assert_startup_fails(&mut fixture.cluster.brokers[VICTIM], REMEDY);
    assert_eq!(accept_loss(&root)["partitions"][0]["end_offset"], 2);
    fixture.cluster.start_stopped().unwrap();
    assert!(
        fixture.cluster.brokers[VICTIM]
            .log_tail()
            .contains("discarded replicas")
    );
    assert_eq!(produce(&fixture, "single", partition, 10), 2);
    fixture.cluster.wait_converged("orders").unwrap();
}

#[test]
fn accepting_a_loss_keeps_the_intact_replicas() {
    let store = Scratch::new("lost-files").unwrap();
    let mut fixture = start_zones(&store);
    append_events(&fixture, 1, VALUE_BYTES);
    fixture.cluster.wait_converged("events").unwrap();
    let directory = Directory::of(&fixture, VICTIM);
    append_to_journal(&fixture, VICTIM);
    fixture.cluster.brokers[VICTIM].kill9().unwrap();
    let orders = format!("topics/{}/0/*.log", directory.topics["orders"]);
    fs::remove_file(directory.resolve(&orders)).unwrap();

    let report = preview_and_accept_loss(&directory.root);
    let consequence = report["files"][1].as_str().unwrap();
    assert!(consequence.ends_with("from other brokers: 1"), "{report}");
    fixture.cluster.start_stopped().unwrap();
    let log = fixture.cluster.brokers[VICTIM].log_tail();
    assert!(log.contains("replicas=1 "), "{log}");
    fixture.cluster.wait_converged("orders").unwrap();
}

#[test]
fn loss_on_all_replicas_keeps_the_rest_of_the_log() {
    let store = Scratch::new("lost-files").unwrap();
    let mut fixture = start_zones(&store);
    append_events(&fixture, END_OFFSET, VALUE_BYTES);
    fixture.cluster.wait_converged("events").unwrap();
    let directories = [0, 1, 2].map(|broker| Directory::of(&fixture, broker));
    for (broker, directory) in fixture.cluster.brokers.iter_mut().zip(&directories) {
        assert!(broker.stop().unwrap().success());
        fs::remove_file(directory.resolve("{events}/0/00000000000000000003.log")).unwrap();
    }
    for broker in &mut fixture.cluster.brokers[..2] {
        broker.spawn().unwrap();
    }
    wait::until("two replicas are marked as lost", || {
        let first = "{events}/0/00000000000000000000.log";
        !directories[..2]
            .iter()
            .any(|directory| directory.resolve(first).exists())
    });
    fixture.cluster.start_stopped().unwrap();
    assert!(fixture.cluster.brokers[VICTIM].log_tail().contains(REMEDY));
    let mut report = Value::Null;
    restart_cleanly(&mut fixture, VICTIM, || {
        report = accept_loss_with(&directories[VICTIM].root, &["--partition", "events-0"]);
    });
    assert_eq!(report["partitions"][0]["lost_offsets"], json!([[3, 6]]));
    let expected = [0, 1, 2, 6, 7, 8, 9, 10];
    for broker in 0..ZONES.len() {
        assert_eq!(stored_offsets(&fixture, broker, 0, END_OFFSET), expected);
    }
    assert_eq!(produce(&fixture, "events", 0, VALUE_BYTES), END_OFFSET);
}

#[test]
fn discarded_replica_that_has_lost_the_least_can_be_restored() {
    let store = Scratch::new("lost-files").unwrap();
    let mut fixture = start_zones(&store);
    for _ in 0..END_OFFSET {
        produce(&fixture, "events", 0, VALUE_BYTES);
    }
    fixture.cluster.wait_converged("events").unwrap();
    let directories = [0, 1, 2].map(|broker| Directory::of(&fixture, broker));
    let logs = directories
        .each_ref()
        .map(|directory| directory.resolve("{events}/0"));
    for (broker, log) in fixture.cluster.brokers.iter_mut().zip(&logs) {
        assert!(broker.stop().unwrap().success());
        fs::remove_file(log.join("00000000000000000003.log")).unwrap();
    }
    fs::remove_file(logs[VICTIM].join("00000000000000000006.log")).unwrap();
    for broker in &mut fixture.cluster.brokers[..2] {
        broker.spawn().unwrap();
    }
    wait::until("two replicas are discarded", || {
        !logs[0].exists() && !logs[1].exists()
    });
    wait::until("the cleanup keeps the files", || {
        fixture.cluster.brokers[0]
            .log_tail()
            .contains("keeping outdated logs")
    });
    fixture.cluster.start_stopped().unwrap();

    let removed = directories[0].root.join("removed");
    restart_cleanly(&mut fixture, VICTIM, || {
        fs::remove_dir_all(&logs[VICTIM]).unwrap();
        copy(&entries(&removed)[0], &logs[VICTIM]);
        let report = accept_loss_with(&directories[VICTIM].root, &["--partition", "events-0"]);
        assert_eq!(report["partitions"][0]["lost_offsets"], json!([[3, 6]]));
    });
    assert_eq!(
        stored_offsets(&fixture, 0, 0, END_OFFSET),
        [0, 1, 2, 6, 7, 8, 9, 10]
    );
    wait::until("the discarded replica is deleted", || !removed.exists());
}

#[test]
fn dry_run_predicts_the_loss_of_a_log_with_an_interrupted_compaction() {
    let mut fixture = standalone(Broker::start(options(None)).unwrap());
    create_topics(&fixture);
    for _ in 0..END_OFFSET {
        produce(&fixture, "events", 0, VALUE_BYTES);
    }
    let directory = Directory::of(&fixture, 0);
    assert!(fixture.cluster.brokers[0].stop().unwrap().success());
    let log = directory.resolve("{events}/0");
    for name in ["00000000000000000000.log", "00000000000000000000.seal"] {
        fs::rename(log.join(name), log.join(format!("{name}.staged"))).unwrap();
    }
    fs::remove_file(log.join("00000000000000000006.log")).unwrap();

    let report = preview_and_accept_loss(&directory.root);
    assert_eq!(report["partitions"][0]["lost_offsets"], json!([[6, 9]]));
}

#[test]
fn brokers_that_start_together_without_their_journals_keep_one_replica() {
    let store = Scratch::new("lost-files").unwrap();
    let mut fixture = start_zones(&store);
    append_events(&fixture, END_OFFSET, VALUE_BYTES);
    fixture.cluster.wait_converged("events").unwrap();
    // Afterwards, no journal has records of `events`.
    for broker in 0..ZONES.len() {
        restart_cleanly(&mut fixture, broker, || {});
        fixture.cluster.wait_fully_replicated().unwrap();
    }
    for broker in 0..ZONES.len() {
        append_to_journal(&fixture, broker);
    }
    let brokers = &mut fixture.cluster.brokers;
    for broker in brokers.iter_mut() {
        broker.kill9().unwrap();
        fs::remove_dir_all(broker.data_directory().join("journal")).unwrap();
    }
    for broker in brokers.iter_mut() {
        broker.spawn().unwrap();
    }
    let last = wait::for_value("a broker refuses to start", || {
        let mut logs = brokers.iter().map(Broker::log_tail);
        logs.position(|log| log.contains(REMEDY))
    });
    brokers[last].kill9().unwrap();
    accept_loss(&brokers[last].data_directory());
    fixture.cluster.start_stopped().unwrap();
    for broker in 0..ZONES.len() {
        let offsets = stored_offsets(&fixture, broker, 0, END_OFFSET);
        assert_eq!(offsets, Vec::from_iter(0..END_OFFSET));
    }
}

#[test]
fn naming_an_intact_replica_keeps_the_records_of_the_others() {
    let store = Scratch::new("lost-files").unwrap();
    let mut fixture = start_zones(&store);
    append_events(&fixture, END_OFFSET, VALUE_BYTES);
    fixture.cluster.wait_converged("events").unwrap();
    let directory = Directory::of(&fixture, VICTIM);
    assert!(fixture.cluster.brokers[VICTIM].stop().unwrap().success());
    assert_eq!(produce(&fixture, "events", 0, VALUE_BYTES), END_OFFSET);

    let report = accept_loss_with(&directory.root, &["--partition", "events-0"]);
    assert_eq!(report["partitions"], json!([]));
    fixture.cluster.start_stopped().unwrap();
    let offsets = stored_offsets(&fixture, VICTIM, 0, END_OFFSET + 1);
    assert_eq!(offsets, Vec::from_iter(0..=END_OFFSET));
}

#[test]
fn metadata_store_of_another_cluster_is_rebuilt() {
    let store = Scratch::new("lost-files").unwrap();
    let mut fixture = start_zones(&store);
    let seed = format!("127.0.0.1:{}", fixture.cluster.control_ports[1]);
    let founder = &mut fixture.cluster.brokers[0];
    assert!(founder.stop().unwrap().success());
    let alone = Scratch::new("lost-files").unwrap();
    let mut other = Broker::start(options(Some(alone.path()))).unwrap();
    assert!(other.stop().unwrap().success());
    let file = "control/metadata.redb";
    fs::copy(alone.path().join(file), founder.data_directory().join(file)).unwrap();
    assert_startup_fails(founder, "seed_brokers");
    founder.set_argument("--seed-brokers", &seed);
    founder.restart().unwrap();
    fixture.get("/v1/topics/events");
}

/// Appends to `orders` until a record goes to the journal of a broker, and returns the end offset.
fn append_to_journal(fixture: &Fixture, broker: usize) -> i64 {
    let broker = &fixture.cluster.brokers[broker];
    let journaled = || broker.counter("corelog_journal_appends_total").unwrap();
    wait::for_value("a record is in the journal", || {
        let before = journaled();
        let end = produce(fixture, "orders", 0, 10) + 1;
        (journaled() > before).then_some(end)
    })
}

#[test]
fn restoring_the_file_after_a_refused_start_loses_no_journaled_record() {
    let scratch = Scratch::new("lost-files").unwrap();
    let mut fixture = standalone(Broker::start(options(None)).unwrap());
    create_topics(&fixture);
    let directory = Directory::of(&fixture, 0);
    let topics = directory.root.join("topics");
    let partition = topics.join(&directory.topics["orders"]).join("0");
    let segment = partition.join("00000000000000000000.log");
    let [empty, older, zeroed] = ["empty", "older", "zeroed"].map(|name| scratch.path().join(name));
    fs::create_dir(&empty).unwrap();
    fs::write(&zeroed, [0; 1 << 16]).unwrap();
    produce(&fixture, "orders", 0, 10);
    restart_cleanly(&mut fixture, 0, || copy(&partition, &older));

    for (original, replacement) in [(&topics, empty), (&partition, older), (&segment, zeroed)] {
        // Too large for the journal, which therefore cannot complete a replacement.
        let large = produce(&fixture, "orders", 0, 100_000);
        await_floor(&directory, "orders", large + 1);
        let end = append_to_journal(&fixture, 0);
        let broker = &mut fixture.cluster.brokers[0];
        broker.kill9().unwrap();
        swap(original, &replacement);
        assert_startup_fails(broker, REMEDY);
        assert_startup_fails(broker, REMEDY);
        swap(original, &replacement);
        broker.restart().unwrap();
        assert_eq!(produce(&fixture, "orders", 0, 10), end, "{original:?}");
    }
}

/// Waits until the stored floor of the first partition of `topic` is `end`.
fn await_floor(directory: &Directory, topic: &str, end: i64) {
    let topic = u128::from_str_radix(&directory.topics[topic], 16).unwrap();
    let key = [&topic.to_be_bytes()[..], &[0; 4]].concat();
    wait::until("the floor is stored", || {
        let file = fs::read(directory.root.join("control/log-floors")).unwrap_or_default();
        let mut entries = file.get(20..).unwrap_or_default().chunks(48);
        entries.any(|entry| entry.starts_with(&key) && entry.ends_with(&end.to_be_bytes()))
    });
}

#[test]
fn single_broker_notices_an_older_copy_of_a_log() {
    let scratch = Scratch::new("lost-files").unwrap();
    let root = scratch.path().join("original");
    let mut fixture = standalone(Broker::start(options(Some(&root))).unwrap());
    create_topics(&fixture);
    append_events(&fixture, END_OFFSET - 1, VALUE_BYTES);
    let directory = Directory::of(&fixture, 0);
    let mut older = None;
    restart_cleanly(&mut fixture, 0, || {
        older = Some(directory.copy_to(scratch.path().join("older")));
    });
    // Too large for the journal, which therefore cannot complete a replacement.
    append_events(&fixture, 1, 25_000);
    await_floor(&directory, "events", END_OFFSET);
    fixture.cluster.brokers[0].kill9().unwrap();
    let crashed = directory.copy_to(scratch.path().join("crashed"));
    fixture.cluster.start_stopped().unwrap();
    assert!(fixture.cluster.brokers[0].stop().unwrap().success());

    let older = older.unwrap();
    for (source, pattern) in [
        (&directory, "{events}/0"),
        (&crashed, "{events}/0"),
        (&crashed, "{events}/0/00000000000000000009.log"),
    ] {
        let damaged = source.copy_to(scratch.path().join("data"));
        let replacement = damaged.root.with_extension("replacement");
        copy(&older.resolve(pattern), &replacement);
        swap(&damaged.resolve(pattern), &replacement);
        let mut broker = Broker::new(options(Some(&damaged.root))).unwrap();
        assert_startup_fails(&mut broker, "00000000000000000009.log");
        assert_startup_fails(&mut broker, REMEDY);
        let report = preview_and_accept_loss(&damaged.root);
        assert_eq!(report["partitions"][0]["lost_offsets"], json!([[10, 11]]));
        broker.restart().unwrap();
        assert_only_reported_records_are_lost(&standalone(broker), &report);
        fs::remove_dir_all(&damaged.root).unwrap();
        inflict(Removed, &replacement, || unreachable!());
    }
}

#[test]
fn replica_notices_an_older_copy_of_its_directory() {
    let store = Scratch::new("lost-files").unwrap();
    let scratch = Scratch::new("lost-files").unwrap();
    let mut fixture = start_zones(&store);
    append_events(&fixture, END_OFFSET - 1, VALUE_BYTES);
    let directory = Directory::of(&fixture, VICTIM);
    let partition = directory.resolve("{events}/0");
    let older = scratch.path().join("older");
    restart_cleanly(&mut fixture, VICTIM, || copy(&partition, &older));
    append_events(&fixture, 1, VALUE_BYTES);
    await_floor(&directory, "events", END_OFFSET);
    assert!(fixture.cluster.brokers[VICTIM].stop().unwrap().success());
    swap(&partition, &older);
    assert_repairs_itself(&mut fixture, "corelog_replicas_lost_total", 1);
}

#[test]
fn single_broker_notices_an_older_copy_of_both_journal_files() {
    let scratch = Scratch::new("lost-files").unwrap();
    let mut fixture = standalone(Broker::start(options(None)).unwrap());
    create_topics(&fixture);
    let root = fixture.broker().data_directory();
    let journal = root.join("journal");
    let older = scratch.path().join("older");
    append_to_journal(&fixture, 0);
    copy(&journal, &older);
    // The first update may have been under way during the copy.
    for _ in 0..2 {
        let marker = || fs::read(root.join("control/0.journal-marker")).unwrap();
        let before = marker();
        wait::until("a generation is retired", || {
            produce(&fixture, "orders", 0, VALUE_BYTES);
            marker() != before
        });
    }
    let end = append_to_journal(&fixture, 0);
    let broker = &mut fixture.cluster.brokers[0];
    broker.kill9().unwrap();
    swap(&journal, &older);
    assert_startup_fails(broker, "journal at byte 0: file is an older copy");
    swap(&journal, &older);
    broker.restart().unwrap();
    assert_eq!(produce(&fixture, "orders", 0, 10), end);
}

#[test]
fn segment_that_ends_in_zeros_is_a_loss_unless_its_records_do() {
    let mut fixture = standalone(Broker::start(options(None)).unwrap());
    create_topics(&fixture);
    fixture.create_topic("large", 1, json!({ "segment.bytes": "2097152" }));
    for _ in 0..END_OFFSET {
        produce(&fixture, "events", 0, VALUE_BYTES);
        produce_value(&fixture, "events", 1, &[0; VALUE_BYTES]);
        produce_value(&fixture, "large", 0, &vec![0; 300_000]);
    }
    let directory = Directory::of(&fixture, 0);
    let large = fixture.get("/v1/topics/large");
    let large = format!("topics/{}", large["id"].as_str().unwrap());
    restart_cleanly(&mut fixture, 0, || {});
    let broker = &mut fixture.cluster.brokers[0];
    assert!(broker.stop().unwrap().success());

    for topic in ["{events}", &large] {
        let segment = directory.resolve(&format!("{topic}/0/00000000000000000000.log"));
        let original = fs::read(&segment).unwrap();
        let mut zeroed = original.clone();
        zeroed[4096..].fill(0);
        fs::write(&segment, zeroed).unwrap();
        assert_startup_fails(broker, "offsets 1 up to");
        fs::write(&segment, original).unwrap();
    }
    broker.restart().unwrap();
}

#[test]
fn accepting_a_loss_keeps_the_tiered_records() {
    let scratch = Scratch::new("lost-files").unwrap();
    let root = scratch.path().join("original");
    let mut fixture = standalone(Broker::start(options(Some(&root))).unwrap());
    create_topics(&fixture);
    let tiered = json!({ "settings": { "remote.storage.enable": "true" } });
    fixture.call("PATCH", "/v1/topics/events", &tiered);
    // The records must not be in the first epoch, which is also the default for placeholders.
    restart_cleanly(&mut fixture, 0, || {});
    append_events(&fixture, END_OFFSET, VALUE_BYTES);
    wait::for_state(
        || fixture.get("/v1/topics/events"),
        |topic| topic["partition_states"][0]["remote"]["end_offset"] == 9,
    );
    let directory = Directory::of(&fixture, 0);
    await_floor(&directory, "events", END_OFFSET);
    assert!(fixture.cluster.brokers[0].stop().unwrap().success());

    for (pattern, lost) in [
        ("{events}/0", json!([[9, 11]])),
        ("{events}/0/00000000000000000000.log", json!([])),
        ("{events}/0/00000000000000000003.log", json!([])),
        ("{events}/0/00000000000000000006.log", json!([])),
        ("{events}/0/00000000000000000009.log", json!([[9, 11]])),
    ] {
        let damaged = directory.copy_to(scratch.path().join("data"));
        inflict(Removed, &damaged.resolve(pattern), || unreachable!());
        let report = preview_and_accept_loss(&damaged.root);
        assert_eq!(report["partitions"][0]["lost_offsets"], lost, "{pattern}");
        let broker = Broker::start(options(Some(&damaged.root))).unwrap();
        assert_only_reported_records_are_lost(&standalone(broker), &report);
        fs::remove_dir_all(&damaged.root).unwrap();
    }
}
