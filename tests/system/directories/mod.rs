//! This build opens what each release has stored, before and after the upgrade is finalized.
//!
//! An archive in `tests/data/directories/` has a standalone broker, and three zones with two drives each and their object store.
//! Its brokers are started with their clocks set back to the time when it was written. Leases, delays, windows, upload sessions
//! and transactions are therefore still running, and nothing depends on the date of the test.

mod coordinators;
mod retention;
mod share_groups;
mod standalone;
mod topics;
mod users;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::thread;
use std::time::UNIX_EPOCH;

use corelog_engine::metadata::{FeatureLevel, FeatureRange};
use corelog_harness::broker::{Broker, binary};
use corelog_harness::scratch::{Scratch, repository};
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::delivery::Fixture;

const ZONES: [&str; 3] = ["a", "b", "c"];

/// The length of the stored delays and windows. They have ended when [`Kind::check_later`] runs.
const HOUR_MS: i64 = 3_600_000;

/// A kind of stored state. Its topics and groups are its own, so that all kinds can run at the same time.
struct Kind {
    /// The key in [`Manifest::kinds`]. If a later release stores the state differently, it adds a kind with another name.
    name: &'static str,
    /// Stores the state, and returns what the checks cannot know in advance.
    write: fn(&Site) -> Value,
    /// Checks the state and uses it, at the time when it was written.
    check: fn(&Site, &Value),
    /// Follows `check` after a restart and two hours.
    check_later: Option<fn(&Site)>,
}

fn kinds() -> impl Iterator<Item = &'static Kind> {
    let modules = [
        share_groups::KINDS,
        topics::KINDS,
        coordinators::KINDS,
        users::KINDS,
    ];
    modules.into_iter().flatten()
}

/// What the brokers have acknowledged.
#[derive(Serialize, Deserialize)]
struct Manifest {
    /// When the last broker stopped, in milliseconds since the Unix epoch.
    stopped_ms: i64,
    feature_level: u32,
    standalone: standalone::Manifest,
    /// The result of each [`Kind::write`]. An archive lacks the kinds that were added after its release.
    kinds: BTreeMap<String, Value>,
}

/// The brokers of an archive.
struct Site {
    zones: Fixture,
    standalone: Fixture,
}

fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}

/// The environment in which libfaketime shifts the wall clock of a process, by whole seconds.
fn shifted_clock(offset_ms: i64) -> Vec<(&'static str, &'static str)> {
    vec![
        ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketime.so.1"),
        ("FAKETIME", format!("{:+}", offset_ms / 1_000).leak()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("NO_FAKE_STAT", "1"),
    ]
}

fn drives(root: &Path, zone: &str) -> [String; 2] {
    [1, 2].map(|number| format!("{}/zone-{zone}-drive-{number}", root.display()))
}

/// Whether 0.1.0 is writing. It relies on defaults that later versions have changed, so its state must keep its meaning without
/// a stored setting.
fn is_first_release(fixture: &Fixture) -> bool {
    feature_level(fixture) == FeatureLevel::INITIAL.0
}

fn feature_level(fixture: &Fixture) -> u32 {
    let level = fixture.get("/v1/cluster")["feature_level"].as_u64();
    level.unwrap() as u32
}

/// Runs `action` for each kind, on a thread with its name.
fn for_each_kind<T: Send>(
    kinds: impl Iterator<Item = &'static Kind>,
    action: impl Fn(&Kind) -> T + Sync,
) -> BTreeMap<String, T> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(kinds.map(|kind| {
            let builder = thread::Builder::new().name(kind.name.into());
            let thread = builder.spawn_scoped(scope, || action(kind));
            (kind.name, thread.unwrap())
        }));
        let results = threads.into_iter();
        BTreeMap::from_iter(results.map(|(name, thread)| (name.into(), thread.join().expect(name))))
    })
}

impl Site {
    /// Starts the brokers in `root`, on new ports.
    fn start(root: &Path, clock_offset_ms: Option<i64>) -> Self {
        // Without the limits on the journal and on preallocation, most of an archive would be unused space.
        let arguments = Vec::from(
            [
                "--journal-partitions-min=1",
                "--journal-bytes-per-core=1MiB",
                "--preallocation-bytes=1MiB",
                "--coordinator-partitions=2",
            ]
            .map(String::from),
        );
        let variables = clock_offset_ms.map(shifted_clock).unwrap_or_default();
        let specs = ZONES.map(|zone| {
            let mut spec = BrokerSpec::in_zone(zone);
            spec.arguments = vec![
                format!("--data-dirs={}", drives(root, zone).join(",")),
                format!("--object-store-url=file://{}/objects", root.display()),
            ];
            spec.arguments.extend(arguments.clone());
            spec.variables.clone_from(&variables);
            spec
        });
        let zones = TestCluster::start_brokers(specs.into()).unwrap();
        zones.wait_fully_replicated().unwrap();
        let standalone = standalone::start(&root.join("standalone"), arguments, variables);
        Self {
            zones: Fixture { cluster: zones },
            standalone: Fixture {
                cluster: TestCluster::standalone(standalone),
            },
        }
    }

    fn standalone_broker(&mut self) -> &mut Broker {
        &mut self.standalone.cluster.brokers[0]
    }

    /// Kills all brokers, and starts them with this clock.
    fn restart(&mut self, clock_offset_ms: i64) {
        for cluster in [&mut self.zones.cluster, &mut self.standalone.cluster] {
            for broker in &mut cluster.brokers {
                broker.kill9().unwrap();
                broker.variables = shifted_clock(clock_offset_ms);
            }
            cluster.start_stopped().unwrap();
            cluster.wait_fully_replicated().unwrap();
        }
    }

    fn finalize_upgrade(&self) {
        for fixture in [&self.zones, &self.standalone] {
            fixture.call("POST", "/v1/cluster/upgrade:finalize", &Value::Null);
            assert_eq!(feature_level(fixture), FeatureRange::SUPPORTED.max.0);
            for broker in &fixture.cluster.brokers {
                let pending = || broker.counter("corelog_cluster_upgrade_pending").unwrap();
                wait::for_state(pending, |pending| *pending == 0);
            }
        }
    }

    /// Asserts that every drive holds replicas, and that no broker has had to replace one with the copy of another.
    fn assert_all_replicas_opened(&self) {
        let has_replicas = |drive: &Value| drive["replicas"].as_u64() > Some(0);
        wait::for_state(
            || self.zones.get("/v1/cluster/drives")["drives"].take(),
            |listed| {
                let drives = listed.as_array().unwrap();
                drives.len() == 6 && drives.iter().all(has_replicas)
            },
        );
        for broker in &self.zones.cluster.brokers {
            assert_eq!(broker.counter("corelog_log_failures_total").unwrap(), 0);
        }
    }
}

/// Has the binary under test store every kind of state, and returns the archive.
fn write_archive() -> Vec<u8> {
    let scratch = Scratch::new("archive").unwrap();
    let root = scratch.path();
    fs::create_dir(root.join("objects")).unwrap();
    for drives in ZONES.map(|zone| drives(root, zone)) {
        drives.iter().for_each(|path| fs::create_dir(path).unwrap());
        corelog(&["cluster", "drive", "format", &drives[0], &drives[1]]);
    }
    let mut site = Site::start(root, None);
    let mut standalone = standalone::populate(site.standalone_broker());
    let kinds = for_each_kind(kinds(), |kind| (kind.write)(&site));
    let feature_level = feature_level(&site.zones);
    standalone::kill_with_journal(site.standalone_broker(), &mut standalone);
    // One zone shuts down cleanly, and the others leave their journals behind.
    let brokers = &mut site.zones.cluster.brokers;
    assert!(brokers[2].stop().unwrap().success());
    brokers
        .iter_mut()
        .for_each(|broker| broker.kill9().unwrap());
    let manifest = Manifest {
        stopped_ms: now_ms(),
        feature_level,
        standalone,
        kinds,
    };
    let json = serde_json::to_vec(&manifest).unwrap();
    fs::write(root.join("manifest.json"), json).unwrap();
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
    // This omits the owners and the times of the files.
    archive.mode(tar::HeaderMode::Deterministic);
    archive.sparse(false);
    archive.append_dir_all(".", root).unwrap();
    archive.into_inner().unwrap().finish().unwrap()
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn corelog(arguments: &[&str]) -> String {
    let output = Command::new(binary().unwrap()).args(arguments).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The archives of the releases. `CORELOG_UPDATE=1` adds that of the binary under test if it is missing. The archive of a
/// published release must never change.
static RELEASES: LazyLock<Vec<PathBuf>> = LazyLock::new(|| {
    let directory = repository().join("tests/data/directories");
    if std::env::var("CORELOG_UPDATE").is_ok_and(|value| value == "1") {
        let text = corelog(&["--version"]);
        let version = text.split_whitespace().nth(1).unwrap();
        let path = directory.join(format!("{version}.tar.gz"));
        if !path.exists() {
            fs::write(path, write_archive()).unwrap();
        }
    }
    let entries = fs::read_dir(directory).unwrap();
    let paths = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    for release in ["0.1.0.tar.gz", "0.2.0.tar.gz"] {
        assert!(
            paths.iter().any(|path| path.ends_with(release)),
            "{release}"
        );
    }
    paths
});

/// When the upgrade is finalized.
#[derive(Clone, Copy, PartialEq)]
enum Finalization {
    BeforeChecks,
    AfterChecks,
}

fn unpack(archive: impl std::io::Read, root: &Path) -> Manifest {
    tar::Archive::new(GzDecoder::new(archive))
        .unpack(root)
        .unwrap();
    let json = fs::read(root.join("manifest.json")).unwrap();
    serde_json::from_slice(&json).unwrap()
}

fn check_archive(archive: impl std::io::Read, finalization: Finalization) {
    let scratch = Scratch::new("unpacked-archive").unwrap();
    let root = scratch.path();
    let manifest = unpack(archive, root);
    let stored_kinds = || kinds().filter(|kind| manifest.kinds.contains_key(kind.name));
    assert_eq!(
        stored_kinds().count(),
        manifest.kinds.len(),
        "a stored kind has no check"
    );

    let clock_offset_ms = manifest.stopped_ms - now_ms();
    let mut site = Site::start(root, Some(clock_offset_ms));
    site.assert_all_replicas_opened();
    for fixture in [&site.zones, &site.standalone] {
        assert_eq!(feature_level(fixture), manifest.feature_level);
    }
    if finalization == Finalization::BeforeChecks {
        site.finalize_upgrade();
        site.restart(clock_offset_ms);
    }
    for_each_kind(stored_kinds(), |kind| {
        (kind.check)(&site, &manifest.kinds[kind.name])
    });
    standalone::check(site.standalone_broker(), &manifest.standalone);
    if finalization == Finalization::AfterChecks {
        site.finalize_upgrade();
    }

    site.restart(clock_offset_ms + 2 * HOUR_MS);
    for_each_kind(stored_kinds(), |kind| {
        kind.check_later.map(|check| check(&site))
    });
    site.assert_all_replicas_opened();
}

fn check_releases(finalization: Finalization) {
    for path in RELEASES.iter() {
        println!("opening {}", path.display());
        check_archive(File::open(path).unwrap(), finalization);
    }
}

#[test]
fn directories_of_releases_work_before_the_upgrade_is_finalized() {
    check_releases(Finalization::AfterChecks);
}

#[test]
fn directories_of_releases_work_after_the_upgrade_is_finalized() {
    check_releases(Finalization::BeforeChecks);
}

#[test]
fn current_format_opens_and_accepts_writes() {
    check_archive(write_archive().as_slice(), Finalization::AfterChecks);
}
