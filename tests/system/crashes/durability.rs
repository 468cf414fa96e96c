//! SIGKILL and power loss under load.

use std::fs;
use std::time::Duration;

use corelog_analysis::scenario::{Scenario, ScenarioResult, TopicSpec};
use corelog_harness::broker::{Broker, Options};
use corelog_harness::http::Connection;
use corelog_harness::object_store::files;
use corelog_harness::power_cut::rng::SplitMix64;
use corelog_harness::scratch::Scratch;
use corelog_harness::{power_cut, wait};
use corelog_load::scenario::Background;
use serde_json::json;

use super::Disk;
use crate::load::assert_passed;

const TOPIC: &str = "crashes";
const PARTITIONS: u32 = 4;
/// Compacts each small segment as soon as it is closed.
const COMPACTED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "100"),
    ("min.cleanable.dirty.ratio", "0.01"),
];
/// The errors that producers may get while a broker stops or restarts.
const TRANSIENT_ERRORS: [&str; 9] = [
    "NOT_LEADER_OR_FOLLOWER",
    "REQUEST_TIMED_OUT",
    "LEADER_NOT_AVAILABLE",
    "UNKNOWN_TOPIC_OR_PARTITION",
    "KAFKA_STORAGE_ERROR",
    "NOT_ENOUGH_REPLICAS",
    "NOT_ENOUGH_REPLICAS_AFTER_APPEND",
    "COORDINATOR_LOAD_IN_PROGRESS",
    "THROTTLING_QUOTA_EXCEEDED",
];
/// Kills before starting over with an empty disk. This bounds the check after each kill, which
/// reads all data.
const KILLS_PER_DISK: u64 = 10;
/// Power cuts before starting over with an empty disk.
const POWER_CUTS_PER_DISK: u64 = 5;

fn env_u64(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

fn crash_count() -> u64 {
    env_u64("CORELOG_CRASHES", 30)
}

/// Creates the topic with these settings, and starts to load it.
fn start_load(broker: &Broker, settings: &[(&str, &str)]) -> Background {
    let settings = settings.iter();
    let topic = TopicSpec {
        partitions: PARTITIONS,
        settings: settings
            .map(|&(name, value)| (name.into(), value.into()))
            .collect(),
    };
    let body = json!({ "name": TOPIC, "partitions": PARTITIONS, "settings": topic.settings });
    let mut connection = Connection::open(&broker.http_address()).unwrap();
    connection.post("/v1/topics", &body).unwrap();
    let kafka = [broker.kafka_address()];
    let http = [broker.http_address()];
    let load = Background::start(Scenario::crashes(topic), TOPIC, &kafka, &http).unwrap();
    load.wait_for_progress().unwrap();
    load
}

fn await_compaction(load: &Background) {
    wait::until("compaction has removed a record", || {
        load.check().unwrap().audit.unwrap().log.expired > 0
    });
}

/// With an odd seed, all small writes go through a journal whose files alternate often.
fn options(seed: u64) -> Options {
    if seed.is_multiple_of(2) {
        return Options::default();
    }
    let journal = [
        "--journal-partitions-min=1",
        "--journal-bytes-per-core=512KiB",
    ];
    Options {
        is_cluster_member: true,
        arguments: journal.map(String::from).into(),
        ..Options::default()
    }
}

fn await_journal(broker: &Broker, seed: u64) {
    wait::until("the journal is in use", || {
        seed.is_multiple_of(2) || broker.counter("corelog_journal_appends_total").unwrap() > 0
    });
}

fn sleep_up_to(ms: u64, rng: &mut SplitMix64) {
    std::thread::sleep(Duration::from_millis(rng.below(ms + 1)));
}

/// Asserts that every write that was acknowledged or read is present.
#[track_caller]
fn assert_durable(report: &ScenarioResult, round: &str) {
    assert_passed(report, round);
    for code in report.produce_errors.keys() {
        assert!(TRANSIENT_ERRORS.contains(code), "{round}: {code}");
    }
    eprintln!("{round}: {} records verified", report.acknowledged);
}

#[test]
fn acknowledged_writes_survive_kills() {
    for seed in seeds(KILLS_PER_DISK) {
        run_kills(seed);
    }
}

/// One seed for each disk needed to reach the configured number of crashes.
fn seeds(crashes_per_disk: u64) -> impl Iterator<Item = u64> {
    let first = env_u64("CORELOG_SEED", 1).wrapping_mul(1_000);
    (0..crash_count().div_ceil(crashes_per_disk)).map(move |disk| first.wrapping_add(disk))
}

fn run_kills(seed: u64) {
    let mut rng = SplitMix64::new(seed);
    let mut broker = Broker::start(options(seed)).unwrap();
    let load = start_load(&broker, &[]);
    await_journal(&broker, seed);
    for round in 0..KILLS_PER_DISK {
        sleep_up_to(500, &mut rng);
        broker.kill9().unwrap();
        if rng.below(4) == 0 {
            // Kill the broker again during recovery.
            broker.spawn().unwrap();
            sleep_up_to(100, &mut rng);
            broker.kill9().unwrap();
        }
        let ready_after = broker.restart().unwrap();
        let round = format!("disk {seed}, kill {round}, ready after {ready_after:?}");
        assert_durable(&load.check().unwrap(), &round);
    }
    stop_and_verify(broker, &load, seed);
}

#[test]
fn journal_is_replayed_with_another_core_count_and_its_corruption_stops_the_broker() {
    let scratch = Scratch::new("journal").unwrap();
    let journal = scratch.path().join("data/journal");
    let data = scratch.path().join("data");
    let with_cores = |cores| Options {
        cores,
        data_directory: Some(data.clone()),
        ..options(1)
    };
    let mut broker = Broker::start(with_cores(2)).unwrap();
    let load = start_load(&broker, &[]);
    await_journal(&broker, 1);
    broker.kill9().unwrap();
    load.stop().unwrap();

    let file = files(&journal)
        .into_iter()
        .find(|path| path.ends_with("0.journal"))
        .unwrap();
    let original = fs::read(&file).unwrap();
    fs::write(&file, vec![0; original.len()]).unwrap();
    let error = Broker::start(with_cores(1)).unwrap_err().to_string();
    assert!(
        error.contains("0.journal") && error.contains("corelog log accept-loss"),
        "{error}"
    );

    fs::write(&file, original).unwrap();
    let broker = Broker::start(with_cores(1)).unwrap();
    let report = load.audit(&[broker.kafka_address()]).unwrap();
    assert_durable(&report, "after the replay");
}

#[test]
#[ignore = "requires root, FUSE"]
fn acknowledged_writes_survive_power_cuts() {
    for seed in seeds(POWER_CUTS_PER_DISK) {
        run_power_cuts(seed, seed % 3 != 0, false);
    }
}

#[test]
#[ignore = "requires root, FUSE"]
fn power_cuts_during_compaction_lose_nothing() {
    // A fifth as many power cuts, because the simulator covers each step of a swap.
    for seed in seeds(5 * POWER_CUTS_PER_DISK) {
        run_power_cuts(seed, seed % 3 != 0, true);
    }
}

/// Cuts the power of one broker several times. If `is_randomized`, each unsynced write
/// independently survives, is lost or is torn. Otherwise all are lost.
fn run_power_cuts(seed: u64, is_randomized: bool, is_compacted: bool) {
    let mut rng = SplitMix64::new(seed);
    let disk = Disk::new(power_cut::Options {
        seed: is_randomized.then_some(seed),
        ..power_cut::Options::default()
    });
    let mut broker = disk.start_broker_with(options(seed));
    let load = start_load(&broker, if is_compacted { &COMPACTED } else { &[] });
    await_journal(&broker, seed);
    if is_compacted {
        await_compaction(&load);
    }
    for round in 0..POWER_CUTS_PER_DISK {
        sleep_up_to(800, &mut rng);
        disk.power().cut();
        broker.kill9().unwrap();
        disk.power().restore();
        let ready_after = broker.restart().unwrap();
        let round = format!("disk {seed}, power cut {round}, ready after {ready_after:?}");
        assert_durable(&load.check().unwrap(), &round);
    }
    stop_and_verify(broker, &load, seed);
}

/// Stops the load and verifies all data before and after a clean shutdown.
fn stop_and_verify(mut broker: Broker, load: &Background, seed: u64) {
    assert_durable(&load.finish().unwrap(), &format!("disk {seed} at the end"));
    assert!(broker.stop().unwrap().success());
    broker.restart().unwrap();
    let report = load.audit(&[broker.kafka_address()]).unwrap();
    assert_durable(&report, &format!("disk {seed} after a clean shutdown"));
    assert!(broker.stop().unwrap().success());
    broker.restart().unwrap();
}
