//! Injects random faults into three brokers and checks that no acknowledged record is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::string::{String, ToString};
use std::vec::Vec;

use corelog_batch::{BatchBuilder, BatchOptions, SlotTable};

use super::cluster::{Cluster, orders};
use super::harness::ORDERS;
use crate::batch_validation::VerifiedBatches;
use crate::ids::{BrokerId, CoreIndex, LogId, Offset};
use crate::metadata::slots::{KeyCheck, SlotsMoved};
use crate::metadata::{MetadataRecord, PartitionAssignment, ReplicaAssignment};
use crate::partition::Role;
use crate::rejection::Rejection;
use crate::request::{Publish, Request, RequestId, Response};
use crate::tests::rng::Rng;
use crate::time::Monotonic;

fn publish(batches: VerifiedBatches) -> Request {
    Request::Publish(Publish {
        partition: orders(),
        batches,
        leader_epoch: None,
        deadline: Monotonic(u64::MAX),
        follows_rejected: false,
        ignores_min_insync: false,
        transaction: None,
        serial: None,
        key_check: None,
    })
}

fn record(value: u64) -> Request {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value = value.to_string();
    builder
        .append(1_000, None, Some(value.as_bytes()), &[])
        .unwrap();
    publish(VerifiedBatches::from_internal(
        builder.build().unwrap().freeze(),
    ))
}

/// Marks a publish as checked against the table of slot epoch 1.
fn checked(mut request: Request, has_foreign_key: bool) -> Request {
    if let Request::Publish(publish) = &mut request {
        publish.key_check = Some(KeyCheck {
            epoch: 1,
            has_foreign_key,
            ..KeyCheck::default()
        });
    }
    request
}

/// A producer that sends one record at a time and retries until it is stored.
#[derive(Debug)]
struct Producer {
    id: i64,
    sequence: i32,
    waiting: Option<(u32, RequestId)>,
}

impl Producer {
    fn value(&self) -> String {
        std::format!("{} of producer {}", self.sequence, self.id)
    }

    fn request(&self) -> Request {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: self.id,
            producer_epoch: 0,
            base_sequence: self.sequence,
            ..BatchOptions::default()
        });
        let value = self.value();
        builder
            .append(1_000, None, Some(value.as_bytes()), &[])
            .unwrap();
        publish(VerifiedBatches::from_internal(
            builder.build().unwrap().freeze(),
        ))
    }
}

struct Simulation {
    cluster: Cluster,
    producers: Vec<Producer>,
    /// The log whose disk was wiped most recently.
    lost: Option<LogId>,
    /// Publishes per 10,000 steps.
    publish_rate: u64,
    random: Rng,
    sent: Vec<(u32, RequestId, u64)>,
    /// The value that consumers or producers observed at each offset.
    observed: BTreeMap<Offset, String>,
    values: u64,
    /// The values that were rejected because their key has moved.
    moved: BTreeSet<String>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::empty(3, |settings| {
            settings.tail_cache_bytes = if seed.is_multiple_of(2) { 0 } else { 1 << 20 };
            settings.log.checkpoint_bytes = 4 << 10;
        });
        cluster.topic_settings.segment_bytes = 4 << 10;
        cluster.auto_replace_lost = true;
        cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
        cluster.run();
        Self {
            cluster,
            producers: (1..=2)
                .map(|id| Producer {
                    id,
                    sequence: 0,
                    waiting: None,
                })
                .collect(),
            lost: None,
            // Low rates produce epochs without records, which are the harder case.
            publish_rate: [1_000, 300, 60][seed as usize % 3],
            random: Rng::new(seed),
            sent: Vec::new(),
            observed: BTreeMap::new(),
            values: 0,
            moved: BTreeSet::new(),
        }
    }

    fn random_broker(&mut self) -> u32 {
        1 + self.random.below(3) as u32
    }

    fn observe(&mut self, offset: Offset, value: &str) {
        let observed = self
            .observed
            .entry(offset)
            .or_insert_with(|| value.to_string());
        assert_eq!(observed, value, "different records at offset {offset}");
    }

    fn collect_responses(&mut self) {
        for (broker, id, value) in core::mem::take(&mut self.sent) {
            match self.cluster.take_response(broker, id) {
                None => self.sent.push((broker, id, value)),
                Some(Ok(Response::Published(published))) => {
                    self.observe(published.first_offset, &value.to_string());
                }
                Some(_) => {}
            }
        }
        for index in 0..self.producers.len() {
            let producer = &mut self.producers[index];
            let Some((broker, id)) = producer.waiting else {
                continue;
            };
            match self.cluster.take_response(broker, id) {
                None if self.cluster.is_up(broker) => {}
                Some(Ok(Response::Published(published))) => {
                    let value = producer.value();
                    producer.sequence += 1;
                    producer.waiting = None;
                    self.observe(published.first_offset, &value);
                }
                Some(Err(Rejection::WrongPartition)) => {
                    self.moved.insert(producer.value());
                    producer.waiting = None;
                }
                // The producer waits for each response, so its sequence cannot have gaps.
                Some(Err(Rejection::OutOfOrderSequence(_) | Rejection::DuplicateSequence)) => {
                    panic!("unexpected sequence error for {producer:?}")
                }
                _ => producer.waiting = None,
            }
        }
    }

    fn send_next(&mut self) {
        let index = self.random.below(self.producers.len() as u64) as usize;
        let leader = self.cluster.image.partition(orders()).unwrap().leader.0;
        if self.producers[index].waiting.is_none() && self.cluster.is_up(leader) {
            let mut request = self.producers[index].request();
            // The receiving broker may or may not know of the cutover.
            if self.cluster.image.slot_map(ORDERS).is_some() && self.random.one_in(2) {
                request = checked(request, true);
            }
            let id = self.cluster.send(leader, request);
            self.producers[index].waiting = Some((leader, id));
        }
    }

    /// Wipes a broker's disk if the other replicas have all committed records.
    fn wipe_disk(&mut self, broker: u32) {
        let partition = self.cluster.image.partition(orders()).unwrap();
        let is_fully_replicated = !partition.is_pending()
            && partition.replicas.len() == 3
            && partition
                .replicas
                .iter()
                .all(|replica| replica.votes.any() && !replica.marked_lost);
        // The previous loss may not have been detected yet.
        let is_replaced = self
            .lost
            .is_none_or(|log| partition.replica_of(log).is_none());
        let log_id = partition
            .replica_on(BrokerId(broker))
            .map(|replica| replica.log_id);
        if is_fully_replicated && is_replaced && self.cluster.is_up(broker) {
            self.lost = log_id;
            self.cluster.kill(broker);
            self.cluster.disk(broker, orders()).files = None;
            self.cluster.start(broker);
        }
    }

    fn read(&mut self, broker: u32) {
        let from = self.random.below(self.observed.len() as u64 + 1);
        if !self.cluster.is_up(broker) {
            return;
        }
        let Some(Ok(fetched)) = self.cluster.try_fetch(broker, from) else {
            return;
        };
        for chunk in fetched.batches {
            for batch in corelog_batch::batches(chunk) {
                let (header, bytes) = batch.unwrap();
                let body = corelog_batch::decompress(&bytes, 1 << 20).unwrap();
                for record in corelog_batch::records(&header, body) {
                    let record = record.unwrap();
                    let offset = Offset::from_wire(record.offset(&header)).unwrap();
                    let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                    self.observe(offset, &value);
                }
            }
        }
    }

    fn random_step(&mut self) {
        let broker = self.random_broker();
        let is_up = self.cluster.is_up(broker);
        match self.random.below(10_000) {
            0..4_000 => self.cluster.complete_any(&mut self.random),
            4_000..7_500 => self.cluster.deliver_any(&mut self.random),
            at @ 7_500..8_500 if at < 7_500 + self.publish_rate => {
                self.values += 1;
                // Usually send to the leader in the metadata.
                let leader = self.cluster.image.partition(orders()).unwrap().leader.0;
                let to = if self.random.one_in(5) {
                    broker
                } else {
                    leader
                };
                let id = self.cluster.send(to, record(self.values));
                self.sent.push((to, id, self.values));
                self.send_next();
            }
            8_500..9_300 => self.cluster.tick(self.random.below(20) + 1),
            9_300..9_310 => self.cluster.tick(2_600),
            9_310..9_700 => self.read(broker),
            9_700..9_715 if is_up => {
                self.sent.retain(|(at, ..)| *at != broker);
                self.cluster.crash(broker, &mut self.random);
            }
            9_715..9_800 if !is_up => self.cluster.start(broker),
            9_800..9_828 => self.cluster.elect(orders()),
            9_828..9_830 => self.wipe_disk(broker),
            9_830..9_835 => self.cluster.pause_metadata(broker, true),
            9_835..9_880 => self.cluster.pause_metadata(broker, false),
            // The leader may never come back.
            9_880..9_960 if !self.has_leader() => self.cluster.elect(orders()),
            _ => {}
        }
        self.collect_responses();
    }

    fn has_leader(&self) -> bool {
        let partition = self.cluster.image.partition(orders()).unwrap();
        let leader = self.cluster.image.active_leader(partition);
        leader.is_some_and(|leader| self.cluster.is_up(leader.broker.0))
    }

    fn heal_and_verify(&mut self) {
        for broker in 1..=3 {
            self.cluster.pause_metadata(broker, false);
            if !self.cluster.is_up(broker) {
                self.cluster.start(broker);
            }
        }
        self.cluster.advance_ms(3_000);
        let leader = self.leader().unwrap_or_else(|| {
            self.cluster.elect(orders());
            self.cluster.advance_ms(3_000);
            let state = self.cluster.dump_state();
            self.leader()
                .unwrap_or_else(|| panic!("no leader: {state}"))
        });
        let id = self.cluster.send(leader, checked(record(u64::MAX), false));
        self.cluster.advance_ms(3_000);
        let last = self.cluster.published(leader, id).unwrap().unwrap();
        self.cluster.assert_logs_match();
        assert_eq!(self.cluster.committed_truncation_attempts(), 0);
        let mut next_offset = 0;
        let observed = core::mem::take(&mut self.observed);
        while Offset(next_offset) <= last.first_offset {
            let before = self.observed.len();
            let fetched = self.cluster.fetch(leader, next_offset).unwrap();
            for chunk in fetched.batches {
                for batch in corelog_batch::batches(chunk) {
                    let (header, bytes) = batch.unwrap();
                    let body = corelog_batch::decompress(&bytes, 1 << 20).unwrap();
                    for record in corelog_batch::records(&header, body) {
                        let record = record.unwrap();
                        let offset = Offset::from_wire(record.offset(&header)).unwrap();
                        let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                        next_offset = header.next_offset() as u64;
                        self.observe(offset, &value);
                    }
                }
            }
            assert!(
                self.observed.len() > before,
                "the fetch at offset {next_offset} returned no records"
            );
        }
        let produced = self.observed.values().filter(|value| value.contains("of"));
        let produced: Vec<&String> = produced.collect();
        let distinct: BTreeSet<&String> = produced.iter().copied().collect();
        assert_eq!(
            produced.len(),
            distinct.len(),
            "duplicate record in the log"
        );
        for (offset, value) in observed {
            assert_eq!(self.observed.get(&offset), Some(&value), "offset {offset}");
        }
    }

    fn leader(&self) -> Option<u32> {
        (1..=3).find(|broker| {
            let replica = self.cluster.replica(*broker, orders());
            let partition = self.cluster.image.partition(orders()).unwrap();
            matches!(replica.role(), Role::Leader(_))
                && partition.leader == BrokerId(*broker)
                && replica.epoch() == partition.leader_epoch
        })
    }
}

/// Runs one seed and returns the numbers of records and epochs.
fn run_seed(seed: u64) -> (u64, u64) {
    let mut simulation = Simulation::new(seed);
    for _ in 0..20_000 {
        simulation.random_step();
    }
    let observed = simulation.observed.len() as u64;
    let partition = simulation.cluster.image.partition(orders()).unwrap();
    let epochs = u64::from(partition.leader_epoch.0);
    simulation.heal_and_verify();
    (observed, epochs)
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn acknowledged_and_consumed_records_survive_random_faults() {
    let first = env_number("SEED").unwrap_or(0);
    let seeds = env_number("SEEDS").unwrap_or(40);
    let mut observed = 0;
    let mut epochs = 0;
    for seed in first..first + seeds {
        std::println!("seed {seed}");
        let totals = run_seed(seed);
        observed += totals.0;
        epochs += totals.1;
    }
    // Guard against a vacuous run.
    assert!(observed > 100 * seeds && epochs > 10 * seeds);
}

/// The cutover moves the keys of all records except the one that ends the run.
#[test]
fn moved_keys_stay_below_the_cutover_offset_despite_random_faults() {
    let mut rejected = 0;
    for seed in 0..env_number("SEEDS").unwrap_or(40) {
        std::println!("seed {seed}");
        let mut simulation = Simulation::new(seed);
        (0..1_000).for_each(|_| simulation.random_step());
        let lagging = simulation.random_broker();
        let cluster = &mut simulation.cluster;
        cluster.pause_metadata(lagging, true);
        let topic = cluster.image.topic(ORDERS).unwrap();
        let replica = |broker| ReplicaAssignment {
            broker: BrokerId(broker),
            log_id: LogId([250 + broker as u8; 16]),
            core: CoreIndex(0),
        };
        let moved = SlotsMoved {
            topic: ORDERS,
            expected: topic.tag(),
            settings: topic.settings.clone(),
            added: std::vec![PartitionAssignment {
                leader: BrokerId(1),
                replicas: Vec::from_iter((1..=3).map(replica)),
            }],
            table: SlotTable::murmur2(2.try_into().unwrap()).into(),
        };
        cluster.commit(MetadataRecord::SlotsMoved(moved.into()));
        (0..2_000).for_each(|_| simulation.random_step());
        simulation.heal_and_verify();
        let map = simulation.cluster.image.slot_map(ORDERS).unwrap();
        let cutover = map.sources(1).next().unwrap().1.unwrap();
        simulation.observed.pop_last();
        for (offset, value) in &simulation.observed {
            assert!(
                *offset < cutover,
                "{value} is at {offset}, not below {cutover}"
            );
            assert!(!simulation.moved.contains(value), "{value} was rejected");
        }
        rejected += simulation.moved.len();
    }
    assert!(rejected > 0);
}

/// Must run alone, because breaking a rule affects the whole process.
#[cfg(feature = "broken-rules")]
#[test]
#[ignore = "disables rules for the whole process, so it must run alone"]
fn each_broken_rule_is_detected() {
    use crate::mutations::{Rule, break_rule};
    let seeds = env_number("SEEDS").unwrap_or(300);
    let mut missed = Vec::new();
    let first = env_number("SEED").unwrap_or(0);
    let only = std::env::var("RULE").ok();
    // Print each panic, to show that it is the violation that the rule prevents and not an
    // unrelated one.
    std::panic::set_hook(std::boxed::Box::new(|info| std::println!("  {info}")));
    let is_selected = |rule: &Rule| {
        let name = std::format!("{rule:?}");
        rule.is_replication() && only.as_ref().is_none_or(|only| *only == name)
    };
    for rule in Rule::ALL.into_iter().filter(is_selected) {
        break_rule(Some(rule));
        let fails = |seed: &u64| std::panic::catch_unwind(|| run_seed(*seed)).is_err();
        let found = (first..first + seeds).find(fails);
        std::println!("{rule:?}: {found:?}");
        if found.is_none() {
            missed.push(rule);
        }
    }
    break_rule(None);
    assert!(missed.is_empty(), "undetected broken rules: {missed:?}");
}
