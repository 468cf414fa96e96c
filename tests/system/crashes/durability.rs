//! SIGKILL and power loss under load.

use std::fs;
use std::time::Duration;

use corelog_harness::broker::{Broker, Options};
use corelog_harness::crash::ledger::History;
use corelog_harness::crash::load::{Addresses, Load};
use corelog_harness::crash::{PARTITIONS, TOPIC, check};
use corelog_harness::http::Connection;
use corelog_harness::object_store::files;
use corelog_harness::power_cut::rng::SplitMix64;
use corelog_harness::scratch::Scratch;
use corelog_harness::{kafka, message_api, power_cut, wait};
use serde_json::json;

use super::Disk;

/// Kills before starting over with an empty disk. This bounds the check after each kill, which
/// reads all data while the load continues.
const KILLS_PER_DISK: u64 = 10;
/// Power cuts before starting over with an empty disk.
const POWER_CUTS_PER_DISK: u64 = 5;

fn env_u64(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

fn crash_count() -> u64 {
    env_u64("CORELOG_CRASHES", 30)
}

fn addresses(broker: &Broker) -> Addresses {
    Addresses {
        kafka: broker.kafka_address(),
        http: broker.http_address(),
    }
}

fn create_topic(broker: &Broker) {
    let mut http = Connection::open(&broker.http_address()).unwrap();
    message_api::create_topic(&mut http, TOPIC, PARTITIONS.unsigned_abs()).unwrap();
}

/// Creates a topic that compacts each small segment as soon as it is closed.
fn create_compacted_topic(broker: &Broker) {
    let settings = json!({ "cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01" });
    let body = json!({ "name": TOPIC, "partitions": PARTITIONS, "settings": settings });
    let mut http = Connection::open(&broker.http_address()).unwrap();
    http.post("/v1/topics", &body).unwrap();
}

fn await_compaction(broker: &Broker) {
    let mut connection = kafka::Connection::open(&broker.kafka_address()).unwrap();
    wait::until("compaction has removed a record", || {
        let records = check::read_partition(&mut connection, 0, &mut Vec::new()).unwrap();
        (0..)
            .zip(records)
            .any(|(offset, record)| record.offset != offset)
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

/// Asserts that every write acknowledged before the last restart is present.
fn assert_durable(broker: &Broker, load: &Load, acknowledged: &History, round: &str) {
    let current = || load.ledger().history();
    let violations = check::check(&broker.kafka_address(), acknowledged, &current).unwrap();
    assert!(violations.is_empty(), "{round}:\n{}", violations.join("\n"));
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
    create_topic(&broker);
    let load = Load::start(&addresses(&broker), seed);
    await_journal(&broker, seed);
    for round in 0..KILLS_PER_DISK {
        sleep_up_to(500, &mut rng);
        broker.kill9().unwrap();
        let acknowledged = load.ledger().history();
        if rng.below(4) == 0 {
            // Kill the broker again during recovery.
            broker.spawn().unwrap();
            sleep_up_to(100, &mut rng);
            broker.kill9().unwrap();
        }
        let ready_after = broker.restart().unwrap();
        assert_durable(
            &broker,
            &load,
            &acknowledged,
            &format!("disk {seed}, kill {round}"),
        );
        let stored = acknowledged.stored.len();
        eprintln!(
            "disk {seed}, kill {round}: {stored} records verified, ready after {ready_after:?}"
        );
    }
    stop_and_verify(broker, load, seed);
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
    create_topic(&broker);
    let load = Load::start(&addresses(&broker), 1);
    await_journal(&broker, 1);
    broker.kill9().unwrap();
    let history = load.stop().history();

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
    let violations = check::check(&broker.kafka_address(), &history, &|| history.clone());
    assert_eq!(violations.unwrap(), [""; 0]);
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
    if is_compacted {
        create_compacted_topic(&broker)
    } else {
        create_topic(&broker)
    }
    let load = Load::start(&addresses(&broker), seed);
    await_journal(&broker, seed);
    if is_compacted {
        load.ledger().permit_compaction();
        await_compaction(&broker);
    }
    for round in 0..POWER_CUTS_PER_DISK {
        sleep_up_to(800, &mut rng);
        disk.power().cut();
        broker.kill9().unwrap();
        let acknowledged = load.ledger().history();
        disk.power().restore();
        let ready_after = broker.restart().unwrap();
        assert_durable(
            &broker,
            &load,
            &acknowledged,
            &format!("disk {seed}, power cut {round}"),
        );
        let stored = acknowledged.stored.len();
        eprintln!(
            "disk {seed}, power cut {round}: {stored} records verified, ready after {ready_after:?}"
        );
    }
    stop_and_verify(broker, load, seed);
}

/// Stops the load and verifies all data before and after a clean shutdown.
fn stop_and_verify(mut broker: Broker, load: Load, seed: u64) {
    assert!(
        load.ledger().stored_count() > 0,
        "no record was acknowledged"
    );
    let ledger = load.stop();
    let acknowledged = ledger.history();
    for phase in ["at the end", "after a clean shutdown"] {
        let current = || ledger.history();
        let violations = check::check(&broker.kafka_address(), &acknowledged, &current).unwrap();
        assert!(
            violations.is_empty(),
            "seed {seed} {phase}:\n{}",
            violations.join("\n")
        );
        assert!(broker.stop().unwrap().success());
        broker.restart().unwrap();
    }
}
