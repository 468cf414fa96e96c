//! Follows "Upgrade" in docs/operations.md with three zones of 0.2.0. Its clients keep running until the end.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, UNIX_EPOCH};

use corelog_engine::metadata::{FeatureLevel, FeatureRange};
use corelog_harness::broker::binary;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use serde_json::json;

use super::file;
use super::workers::Workers;
use crate::delivery::Fixture;
use crate::load::Load;
use crate::numbered::{Consumer, KEYS, Publisher, assert_key_order, read_numbers};

const PARTITIONS: usize = 3;
const TOPICS: [&str; 4] = ["orders", "invoices", "reminders", "offsets"];

/// Longer than a stage of the upgrade, so that every restart meets a delayed message.
const DELAY_MS: u128 = 15_000;

fn command(program: &Path, arguments: &str, zones: &Fixture) -> Command {
    let mut command = Command::new(program);
    command.args(arguments.split_whitespace());
    command.env("CORELOG_BOOTSTRAP", zones.cluster.addresses().join(","));
    command
}

fn start_zones(objects: &Path) -> Fixture {
    let specs = ["a", "b", "c"].map(|zone| BrokerSpec {
        program: Some(file("corelog")),
        arguments: vec![format!("--object-store-url=file://{}", objects.display())],
        ..BrokerSpec::in_zone(zone)
    });
    let cluster = TestCluster::start_brokers(specs.into()).unwrap();
    let zones = Fixture { cluster };
    let orders = json!({
        "corelog.order": "key",
        "corelog.retry.max.attempts": "50",
        "corelog.retry.backoff.ms": "100",
        "remote.storage.enable": "true",
        "segment.bytes": "65536",
        "local.retention.bytes": "1",
    });
    zones.create_topic("orders", PARTITIONS, orders);
    for topic in &TOPICS[1..] {
        zones.create_topic(topic, PARTITIONS, json!({}));
    }
    zones.cluster.wait_fully_replicated().unwrap();
    zones
}

/// The applications of the cluster.
struct Workload {
    /// Checks the offset of every acknowledged record.
    load: Load,
    publisher: Publisher,
    /// A consumer group and a share group of the command line.
    consumers: [Consumer; 2],
    workers: Workers,
    /// The keys whose messages the workers reject.
    poisoned: Arc<Mutex<BTreeSet<usize>>>,
    reminders: Workers,
    /// When each reminder is due at the earliest.
    due_ms: Vec<u128>,
    /// Turns each order into an invoice in transactions, for as long as its token lives.
    invoicing: (Arc<()>, JoinHandle<()>),
    /// The records of `orders` and `invoices` that were in the object store and committed at the last check.
    progress: [u64; 2],
}

impl Workload {
    fn start(zones: &Fixture, logs: &Path) -> Self {
        let old = |arguments: &str| command(&file("corelog"), arguments, zones);
        let brokers = zones.cluster.brokers.iter();
        let addresses = Vec::from_iter(brokers.map(|broker| broker.http_address()));
        let poisoned = Arc::new(Mutex::new(BTreeSet::new()));
        let keys = Arc::clone(&poisoned);
        let handler = move |number, attempt| {
            if keys.lock().unwrap().contains(&(number % KEYS)) {
                return Some("permanent");
            }
            (number % 37 == 0 && attempt == 1).then_some("transient")
        };
        let mut exactly_once = command(&file("exactly_once"), "", zones);
        exactly_once.stdout(Stdio::null());
        let running = Arc::new(());
        let watched = Arc::downgrade(&running);
        let invoicing = thread::spawn(move || {
            // The program exits at the end of the topic, and also if a broker stops at a bad moment.
            while watched.strong_count() > 0 {
                exactly_once.status().unwrap();
            }
            assert!(exactly_once.status().unwrap().success());
        });
        Self {
            load: Load::start(&zones.cluster.addresses(), "offsets", PARTITIONS as i32),
            publisher: Publisher::start(
                old("publish orders --key-field 1"),
                Duration::from_millis(10),
                1_000,
            ),
            consumers: ["billing", "shipping --share --lease 5s"].map(|group| {
                let arguments = format!("consume orders --from earliest --group {group}");
                Consumer::start(old(&arguments), &logs.join(group))
            }),
            workers: Workers::start("orders", addresses.clone(), 3, Box::new(handler)),
            poisoned,
            reminders: Workers::start("reminders", addresses, 1, Box::new(|_, _| None)),
            due_ms: Vec::new(),
            invoicing: (running, invoicing),
            progress: [0; 2],
        }
    }

    /// Waits until every application has advanced, and another segment is only in the object store.
    fn wait_for_progress(&mut self, zones: &Fixture) {
        self.load.wait_for_progress();
        self.consumers
            .iter_mut()
            .for_each(Consumer::wait_for_progress);
        let before = self.workers.processed().len();
        wait::until("the workers advance", || {
            self.workers.processed().len() > before
        });
        let positions = [
            ("orders", "/remote/local_start_offset"),
            ("invoices", "/last_stable_offset"),
        ];
        for ((topic, field), last) in positions.into_iter().zip(&mut self.progress) {
            *last = wait::for_value(&format!("{field} of {topic} advances"), || {
                let described = zones.get(&format!("/v1/topics/{topic}"));
                let states = described["partition_states"].as_array()?.iter();
                let sum: Option<u64> = states.map(|state| state.pointer(field)?.as_u64()).sum();
                sum.filter(|sum| sum > last)
            });
        }
    }

    /// Gives every broker partitions to lead, and has them pause another key and delay more messages.
    fn add_state(&mut self, zones: &Fixture) {
        for topic in TOPICS {
            zones.cluster.wait_converged(topic).unwrap();
            zones
                .cluster
                .spread_leaders(topic, PARTITIONS as i32)
                .unwrap();
        }
        let mut poisoned = self.poisoned.lock().unwrap();
        let count = poisoned.len() + 1;
        poisoned.insert(count);
        drop(poisoned);
        wait::for_state(
            || zones.get("/v1/groups/orders/paused-keys?topic=orders"),
            |list| {
                let keys = list["paused"].as_array().unwrap().iter();
                keys.filter(|key| key["error_class"] == "permanent").count() == count
            },
        );
        for partition in 0..PARTITIONS {
            let payload = format!("reminder\t{}", self.due_ms.len());
            self.due_ms
                .push(UNIX_EPOCH.elapsed().unwrap().as_millis() + DELAY_MS);
            let message =
                json!({ "partition": partition, "payload": payload, "delay_ms": DELAY_MS as u64 });
            zones.publish_json("reminders", json!([message]));
        }
        self.wait_for_progress(zones);
    }

    /// Redrives the paused keys, and asserts that nothing is lost, repeated without a reason, reordered or early.
    fn finish(mut self, zones: &Fixture) {
        self.poisoned.lock().unwrap().clear();
        zones.post("/v1/groups/orders/redrives", json!({ "topic": "orders" }));
        let count = self.publisher.finish();
        self.load.check();
        drop(self.invoicing.0);
        self.invoicing.1.join().unwrap();
        for topic in ["orders", "invoices"] {
            let arguments = format!("consume {topic} --from earliest --exit-at-end");
            assert_key_order(
                &read_numbers(command(&binary().unwrap(), &arguments, zones)),
                count,
            );
        }
        for consumer in &mut self.consumers {
            wait::until("the group has every order", || {
                consumer.first_deliveries().len() == count
            });
            assert_key_order(&consumer.first_deliveries(), count);
        }
        wait::until("the workers have every order", || {
            self.workers.processed().len() == count
        });
        assert_key_order(&self.workers.processed(), count);
        let deliveries = self.workers.finish().len();
        println!("{count} orders in {deliveries} deliveries");

        wait::until("the reminders are due", || {
            self.reminders.processed().len() == self.due_ms.len()
        });
        for delivery in self.reminders.finish() {
            assert!(
                delivery.received_ms >= self.due_ms[delivery.number],
                "{delivery:?}"
            );
        }
    }
}

#[test]
#[ignore = "requires the previous release"]
fn cluster_of_the_previous_release_is_upgraded_under_load() {
    let [objects, logs] = ["objects", "logs"].map(|name| Scratch::new(name).unwrap());
    let mut zones = start_zones(objects.path());
    let mut workload = Workload::start(&zones, logs.path());
    workload.wait_for_progress(&zones);
    workload.add_state(&zones);

    let (old, new) = (file("corelog"), binary().unwrap());
    let finalize = |zones: &Fixture| {
        let output = command(&new, "cluster finalize-upgrade", zones).output();
        output.unwrap().status.success()
    };
    let level = |zones: &Fixture| zones.get("/v1/cluster")["feature_level"].take();
    // The fourth step is the rollback.
    for (index, program) in [(0, &new), (1, &new), (2, &new), (1, &old), (1, &new)] {
        assert!(zones.cluster.brokers[index].stop().unwrap().success());
        workload.wait_for_progress(&zones);
        let broker = &mut zones.cluster.brokers[index];
        broker.set_program(program.clone());
        broker.restart().unwrap();
        workload.add_state(&zones);
        if program == &old {
            assert!(!finalize(&zones));
        }
        assert_eq!(level(&zones), FeatureLevel::V0_2_USERS.0);
    }
    wait::until("the upgrade is finalized", || finalize(&zones));
    wait::for_state(
        || level(&zones),
        |level| *level == FeatureRange::SUPPORTED.max.0,
    );
    workload.add_state(&zones);

    // The next leaders read logs that have entries of both levels.
    zones.cluster.brokers[0].kill9().unwrap();
    workload.wait_for_progress(&zones);
    zones.cluster.start_stopped().unwrap();
    workload.add_state(&zones);
    workload.finish(&zones);
}
