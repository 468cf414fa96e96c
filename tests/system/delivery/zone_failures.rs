//! Runs the simulator's delivery checker on real brokers. One zone fails during retries and another
//! during a redrive, while HTTP workers consume one topic per contract.

use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use corelog_delivery_checker::{
    Action, Cause, Content, DeadLetter, Delivery, History, Message, Order, Policy, Received,
    Redrive, Reply, Settlement, Span, Status,
};
use corelog_harness::http::Connection;
use corelog_harness::power_cut::rng::SplitMix64;
use corelog_harness::wait;
use serde_json::{Value, json};

use super::Fixture;

const PARTITIONS: usize = 3;
const MESSAGES_PER_PARTITION: usize = 20;
const LEASE_MS: u64 = 2_000;

fn now_us() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_micros() as u64
}

fn wall_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

fn number(object: &Value, name: &str) -> u64 {
    object[name]
        .as_u64()
        .unwrap_or_else(|| panic!("no {name} in {object}"))
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

fn content(message: &Value) -> Content {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let headers = items(&message["headers"])
        .iter()
        .map(|header| (text(&header["name"]), text(&header["value"])));
    Content {
        key: message["message_key"].as_str().map(String::from),
        value: text(&message["payload"]),
        headers: headers
            .filter(|(name, _)| !name.starts_with("corelog.") && !name.starts_with("__dlq."))
            .collect(),
    }
}

fn received(message: &Value, attempt: &str, error: &Value) -> Received {
    Received {
        offset: number(message, "offset"),
        id: message["message_id"].as_str().map(String::from),
        content: content(message),
        attempt: number(message, attempt) as u32,
        redrives: message["redrives"].as_u64().unwrap_or(0) as u32,
        first_seen_ms: number(message, "first_seen_ms"),
        last_error: error["error_class"].as_str().and_then(Cause::parse),
    }
}

#[derive(Default)]
struct State {
    histories: [History; PARTITIONS],
    /// Makes workers stop fetching after a redelivery, so that work remains when a zone fails.
    pauses_at_redelivery: bool,
    is_paused: bool,
    /// When the handler was repaired and the first redrive was requested.
    repaired_us: Option<u64>,
}

/// A topic and a group that are both named after their contract.
struct Workload {
    name: &'static str,
    addresses: Vec<String>,
    state: Mutex<State>,
}

impl Workload {
    fn create(fixture: &Fixture, name: &'static str, order: Order) -> Self {
        let settings = json!({
            "corelog.order": name,
            // Every partition gets the same keys.
            "corelog.partitioner": "client",
            "corelog.retry.max.attempts": "3",
            "corelog.retry.backoff.ms": "200",
        });
        fixture.create_topic(name, PARTITIONS, settings);
        fixture
            .cluster
            .spread_leaders(name, PARTITIONS as i32)
            .unwrap();
        let mut state = State {
            pauses_at_redelivery: true,
            ..State::default()
        };
        for (partition, history) in state.histories.iter_mut().enumerate() {
            history.policy = Policy {
                order,
                has_versions: name == "version",
                attempts_max: 3,
                backoff_ms: 200,
                lease_total_ms_max: 3_600_000,
                clock_drift_percent: 1,
                ..Policy::default()
            };
            history.parked_max = MESSAGES_PER_PARTITION as u64;
            let mut request = fixture.post("/v1/producers", json!({}));
            let timestamp_ms = wall_ms();
            let messages = (0..MESSAGES_PER_PARTITION).map(|offset| {
                let id = format!("{partition}-{offset}");
                let mut message = json!({
                    "partition": partition,
                    "sequence": offset,
                    "message_id": id,
                    "message_key": (offset % 6 < 5).then(|| format!("key-{}", offset % 6)),
                    "payload": match offset { 2 | 5 | 9 => "transient", 12 => "permanent", _ => "valid" },
                    "headers": [{ "name": "trace", "value": id }],
                    "created_at_ms": timestamp_ms,
                });
                let mut due_us = 0;
                if offset == 7 {
                    due_us = now_us() + 3_000_000;
                    message["delay_ms"] = json!(3_000);
                }
                let id = Some(id);
                let content = content(&message);
                history.messages.insert(offset as u64, Message { id, content, timestamp_ms, due_us });
                message
            });
            request["messages"] = messages.collect();
            let response = fixture.post(&format!("/v1/topics/{name}/messages:publish"), request);
            assert_eq!(response["failed"], 0, "{response}");
        }
        let addresses = fixture
            .cluster
            .brokers
            .iter()
            .map(|broker| broker.http_address())
            .collect();
        Self {
            name,
            addresses,
            state: Mutex::new(state),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn path(&self, suffix: &str) -> String {
        format!("/v1/groups/{}{suffix}", self.name)
    }

    /// Sends one request to a random running broker. Returns `Null` if there is no response.
    fn send(&self, verb: &str, body: &Value, rng: &mut SplitMix64) -> Value {
        let addresses = self.addresses.iter().cycle().skip(rng.below(3) as usize);
        let connection = addresses
            .take(3)
            .find_map(|address| Connection::open(address).ok());
        let path = self.path(&format!("/messages:{verb}"));
        let response = connection.and_then(|mut connection| {
            connection
                .request("POST", &path, body.to_string().as_bytes())
                .ok()
        });
        response
            .and_then(|response| response.json().ok())
            .unwrap_or_default()
    }

    /// Fetches and processes some messages. `receipts` has the worker's earlier deliveries.
    fn work(&self, receipts: &mut Vec<(Value, usize)>, rng: &mut SplitMix64) {
        std::thread::sleep(Duration::from_millis(20));
        if self.state().is_paused {
            return;
        }
        let start_us = now_us();
        let request = json!({
            "topic": self.name, "from": "earliest", "lease_ms": LEASE_MS, "max_messages": 3, "max_wait_ms": 300,
        });
        let response = self.send("fetch", &request, rng);
        let span = Span::new(start_us, now_us());
        for message in items(&response["messages"]) {
            let version = &message["version"];
            let delivery = Delivery {
                span,
                lease_ms: LEASE_MS,
                message: received(message, "attempt", &message["last_error"]),
                version: version["epoch"].as_u64().zip(version["offset"].as_u64()),
                ..Delivery::default()
            };
            let mut state = self.state();
            state.is_paused |= state.pauses_at_redelivery && delivery.message.attempt > 1;
            let failure = if state.repaired_us.is_none() {
                Cause::parse(&delivery.message.content.value)
            } else {
                None
            };
            let deliveries = &mut state.histories[number(message, "partition") as usize].deliveries;
            let receipt = (message.clone(), deliveries.len());
            deliveries.push(delivery);
            drop(state);
            receipts.push(receipt.clone());
            match rng.below(24) {
                // The lease expires.
                0 => continue,
                1..=3 => self.settle(&receipt, Action::Extend(LEASE_MS), rng),
                4..=7 => {
                    let stale = &receipts[rng.below(receipts.len() as u64) as usize];
                    self.settle(stale, Action::Nack(Cause::Transient, None), rng);
                }
                _ => {}
            }
            self.settle(
                &receipt,
                failure.map_or(Action::Ack, |cause| Action::Nack(cause, None)),
                rng,
            );
        }
    }

    fn settle(&self, (message, index): &(Value, usize), action: Action, rng: &mut SplitMix64) {
        let (verb, mut request) = match action {
            Action::Extend(lease_ms) => ("extend", json!({ "lease_ms": lease_ms })),
            Action::Nack(Cause::Permanent, _) => ("nack", json!({ "error_class": "permanent" })),
            Action::Nack(..) => ("nack", json!({ "error_class": "transient" })),
            _ => ("ack", json!({})),
        };
        request["receipts"] = json!([message["receipt"]]);
        let start_us = now_us();
        let response = self.send(verb, &request, rng);
        let reply = match response["type"]
            .as_str()
            .or(response["results"][0]["status"].as_str())
        {
            Some("applied") => Reply::Applied,
            Some("duplicate") => Reply::Duplicate,
            Some("stale_receipt") => Reply::Stale,
            Some("throttled" | "disk_pressure") => Reply::Throttled,
            _ => Reply::Unknown,
        };
        assert!(
            reply != Reply::Unknown || response["retry"] != "never",
            "{response}"
        );
        // A forwarded request can take effect after its timeout.
        let span = if reply == Reply::Unknown {
            Span::open(start_us)
        } else {
            Span::new(start_us, now_us())
        };
        let history = &mut self.state().histories[number(message, "partition") as usize];
        history.deliveries[*index].settlements.push(Settlement {
            span,
            action,
            reply,
        });
    }

    /// Records the status. Returns the number of paused keys, unless messages are in progress.
    fn describe(&self, fixture: &Fixture) -> Option<u64> {
        let start_us = now_us();
        let start_ms = wall_ms();
        let group = fixture.get(&self.path(""));
        let span = Span::new(start_us, now_us());
        let mut paused_keys = Vec::new();
        for partition in items(&group["partitions"]) {
            let total = |name| partition["share"][name].as_u64();
            let status = Status {
                span,
                end_offset: partition["high_watermark"].as_u64()?,
                lag: partition["lag_records"].as_u64()?,
                oldest_timestamp_ms: Some(
                    partition["lag_ms"]
                        .as_u64()
                        .map_or(0, |lag_ms| start_ms - lag_ms),
                ),
                paused_keys: total("paused_keys")?,
                acked: total("acked")?,
                dead_lettered: total("dead_lettered")?,
                skipped: total("skipped")?,
                expired: total("expired")?,
                redriven: total("redriven")?,
                parked: total("retrying")? + total("delayed")? + total("paused_keys")?,
                memory_bytes: 0,
            };
            let active = total("leased")? + total("retrying")? + total("dead_letters_pending")?;
            if active == 0 && (status.lag == 0 || status.paused_keys > 0) {
                paused_keys.push(status.paused_keys);
            }
            self.state().histories[number(partition, "partition") as usize]
                .statuses
                .push(status);
        }
        (paused_keys.len() == PARTITIONS).then(|| paused_keys.iter().sum())
    }

    fn redrive(&self, fixture: &Fixture, rate_per_s: u32) {
        self.state().repaired_us.get_or_insert(now_us());
        fixture.post(
            &self.path("/redrives"),
            json!({ "topic": self.name, "rate_per_s": rate_per_s }),
        );
    }

    /// Returns the histories with the current dead letters and redrives.
    fn histories(&self, fixture: &Fixture) -> [History; PARTITIONS] {
        let redrives = fixture.get(&self.path("/redrives"));
        let first_page = self.path(&format!("/dead-letters?topic={}", self.name));
        let mut letters = Vec::new();
        let mut next = Some(first_page.clone());
        while let Some(path) = next {
            let page = fixture.get(&path);
            letters.extend_from_slice(items(&page["dead_letters"]));
            next = page["next_page_token"]
                .as_str()
                .map(|token| format!("{first_page}&page_token={token}"));
        }
        let state = self.state();
        let mut histories = state.histories.clone();
        for (partition, history) in histories.iter_mut().enumerate() {
            let letters = letters
                .iter()
                .filter(|letter| letter["partition"] == partition);
            let parse = |letter| DeadLetter {
                topic: 0,
                message: received(letter, "attempts", letter),
            };
            history.dead_letters = letters.clone().map(parse).collect();
            for redrive in items(&redrives["redrives"]) {
                let scope = letters.clone().filter(|letter| {
                    let range = &redrive["scope"]["ranges"]
                        [number(letter, "dead_letter_partition") as usize];
                    number(letter, "dead_letter_offset") < number(range, "end_offset")
                });
                history.redrives.push(Redrive {
                    start_us: state.repaired_us.unwrap(),
                    scope: scope
                        .map(parse)
                        .map(|letter| (letter.message.offset, letter.message.redrives))
                        .collect(),
                    is_complete: has_ended(redrive),
                    ..Redrive::default()
                });
            }
            // An HTTP delivery has no redrive count.
            for Delivery { message, .. } in &mut history.deliveries {
                let letters = history.dead_letters.iter().map(|letter| &letter.message);
                let earlier = letters.filter(|letter| {
                    letter.offset == message.offset && letter.attempt < message.attempt
                });
                message.redrives = earlier.count() as u32;
            }
        }
        histories
    }

    fn are_redrives_complete(&self, fixture: &Fixture) -> bool {
        let redrives = fixture.get(&self.path("/redrives"));
        items(&redrives["redrives"]).iter().all(has_ended)
    }
}

fn has_ended(redrive: &Value) -> bool {
    redrive["state"] == "completed" || redrive["state"] == "nothing_redriven"
}

/// Waits until all workers have paused, and kills a broker as they resume.
fn kill_zone(fixture: &mut Fixture, workloads: &[Arc<Workload>], zone: usize) {
    for workload in workloads {
        wait::until(workload.name, || workload.state().is_paused);
        workload.describe(fixture);
    }
    for workload in workloads {
        let mut state = workload.state();
        state.pauses_at_redelivery = false;
        state.is_paused = false;
    }
    // Lets requests reach the broker.
    std::thread::sleep(Duration::from_millis(25));
    fixture.cluster.brokers[zone].kill9().unwrap();
}

#[test]
fn delivery_invariants_hold_when_zones_fail_during_retries_and_redrives() {
    let mut fixture = Fixture::zones();
    let contracts = [
        ("none", Order::Unordered),
        ("version", Order::Unordered),
        ("key", Order::Key),
        ("partition", Order::Partition),
    ];
    let workloads =
        contracts.map(|(name, order)| Arc::new(Workload::create(&fixture, name, order)));
    // Dropping this value stops the workers, also after a failure.
    let running = Arc::new(());
    let workers = (0..12).map(|seed| {
        let workload = workloads[seed % 4].clone();
        let running = Arc::downgrade(&running);
        std::thread::spawn(move || {
            let mut receipts = Vec::new();
            let mut rng = SplitMix64::new(seed as u64);
            while running.strong_count() > 0 {
                workload.work(&mut receipts, &mut rng);
            }
        })
    });
    let workers: Vec<_> = workers.collect();

    kill_zone(&mut fixture, &workloads, 0);
    for workload in &workloads {
        wait::for_value(workload.name, || workload.describe(&fixture));
        let progress = || {
            workload
                .histories(&fixture)
                .iter()
                .try_for_each(History::check_progress)
        };
        wait::for_state(progress, Result::is_ok);
    }
    fixture.cluster.start_stopped().unwrap();
    fixture.cluster.wait_fully_replicated().unwrap();

    for workload in &workloads {
        workload.state().pauses_at_redelivery = true;
        workload.redrive(&fixture, 2);
    }
    kill_zone(&mut fixture, &workloads, 1);
    // The second redrive overlaps the first, and must not deliver a dead letter again.
    workloads
        .iter()
        .for_each(|workload| workload.redrive(&fixture, 100));
    for workload in &workloads {
        wait::until(workload.name, || {
            let is_complete = workload.are_redrives_complete(&fixture);
            let paused_keys = if is_complete {
                workload.describe(&fixture)
            } else {
                None
            };
            // Expired leases can use up the attempts of another message.
            if paused_keys > Some(0) {
                workload.redrive(&fixture, 100);
            }
            paused_keys == Some(0)
        });
    }
    drop(running);
    workers
        .into_iter()
        .for_each(|worker| worker.join().unwrap());

    for workload in &workloads {
        for (partition, history) in workload.histories(&fixture).iter().enumerate() {
            let context = format!("{}, partition {partition}", workload.name);
            assert_eq!(history.check_complete(), Ok(()), "{context}");
            assert!(
                history
                    .deliveries
                    .iter()
                    .any(|delivery| delivery.message.redrives > 0),
                "{context}"
            );
        }
    }
}
