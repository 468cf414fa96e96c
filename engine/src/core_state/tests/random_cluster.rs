//! Three brokers under everything that may happen to them: whatever was answered stays.

use std::collections::{BTreeMap, BTreeSet};
use std::string::{String, ToString};
use std::vec::Vec;

use corelog_batch::{BatchBuilder, BatchOptions};

use super::cluster::{Cluster, orders};
use super::harness::ORDERS;
use crate::identity::{BrokerId, LogId, Offset};
use crate::log::tests::random::Random;
use crate::publish::VerifiedBatches;
use crate::rejection::Rejection;
use crate::replica::Role;
use crate::request::{Publish, Request, RequestId, Response};
use crate::time::Monotonic;

fn publish(batches: VerifiedBatches) -> Request {
    Request::Publish(Publish {
        partition: orders(),
        batches,
        leader_epoch: None,
        deadline: Monotonic(u64::MAX),
        follows_refused: false,
        ignores_min_insync: false,
    })
}

fn record(value: u64) -> Request {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value = value.to_string();
    builder
        .append(1_000, None, Some(value.as_bytes()), &[])
        .unwrap();
    publish(VerifiedBatches::own(builder.build().unwrap().freeze()))
}

/// A producer that sends one record after the other, each until it is stored.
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
        publish(VerifiedBatches::own(builder.build().unwrap().freeze()))
    }
}

struct World {
    cluster: Cluster,
    producers: Vec<Producer>,
    /// The last log whose disk was emptied.
    lost: Option<LogId>,
    /// How often, in ten thousand, something is published.
    publishes: u64,
    random: Random,
    sent: Vec<(u32, RequestId, u64)>,
    /// What consumers and producers know of offsets.
    known: BTreeMap<Offset, String>,
    values: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::empty(3, |settings| {
            settings.tail_cache_bytes = if seed.is_multiple_of(2) { 0 } else { 1 << 20 };
            settings.log.checkpoint_bytes = 4 << 10;
        });
        cluster.topic.segment_bytes = 4 << 10;
        cluster.replaces = true;
        cluster.create(ORDERS, "orders", &[1, 2, 3]);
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
            // Epochs without a single record are the harder ones.
            publishes: [1_000, 300, 60][seed as usize % 3],
            random: Random::new(seed),
            sent: Vec::new(),
            known: BTreeMap::new(),
            values: 0,
        }
    }

    fn broker(&mut self) -> u32 {
        1 + self.random.below(3) as u32
    }

    fn know(&mut self, offset: Offset, value: &str) {
        let known = self
            .known
            .entry(offset)
            .or_insert_with(|| value.to_string());
        assert_eq!(known, value, "two records of offset {offset}");
    }

    fn take_answers(&mut self) {
        for (broker, id, value) in core::mem::take(&mut self.sent) {
            match self.cluster.answer(broker, id) {
                None => self.sent.push((broker, id, value)),
                Some(Ok(Response::Published(published))) => {
                    self.know(published.first_offset, &value.to_string());
                }
                Some(_) => {}
            }
        }
        for at in 0..self.producers.len() {
            let producer = &mut self.producers[at];
            let Some((broker, id)) = producer.waiting else {
                continue;
            };
            match self.cluster.answer(broker, id) {
                None if self.cluster.is_up(broker) => {}
                Some(Ok(Response::Published(published))) => {
                    let value = producer.value();
                    producer.sequence += 1;
                    producer.waiting = None;
                    self.know(published.first_offset, &value);
                }
                // It waits for each answer, so that nothing can be missing.
                Some(Err(Rejection::OutOfOrderSequence | Rejection::DuplicateSequence)) => {
                    panic!("{producer:?} is taken for another")
                }
                _ => producer.waiting = None,
            }
        }
    }

    fn send_next(&mut self) {
        let at = self.random.below(self.producers.len() as u64) as usize;
        let leader = self.cluster.image.partition(orders()).unwrap().leader.0;
        if self.producers[at].waiting.is_none() && self.cluster.is_up(leader) {
            let id = self.cluster.send(leader, self.producers[at].request());
            self.producers[at].waiting = Some((leader, id));
        }
    }

    /// A disk loses everything, if all others hold what was committed.
    fn forget(&mut self, broker: u32) {
        let partition = self.cluster.image.partition(orders()).unwrap();
        let is_whole = !partition.is_pending()
            && partition.replicas.len() == 3
            && partition
                .replicas
                .iter()
                .all(|it| it.votes.any() && !it.struck);
        // The loss before this one may not have been noticed yet.
        let is_replaced = self
            .lost
            .is_none_or(|log| partition.replica_of(log).is_none());
        let log_id = partition.replica_on(BrokerId(broker)).map(|it| it.log_id);
        if is_whole && is_replaced && self.cluster.is_up(broker) {
            self.lost = log_id;
            self.cluster.kill(broker);
            self.cluster.disk(broker, orders()).files = None;
            self.cluster.start(broker);
        }
    }

    fn read(&mut self, broker: u32) {
        let from = self.random.below(self.known.len() as u64 + 1);
        if !self.cluster.is_up(broker) {
            return;
        }
        let Some(Ok(fetched)) = self.cluster.try_fetch(broker, from) else {
            return;
        };
        for piece in fetched.batches {
            for batch in corelog_batch::batches(piece) {
                let (header, bytes) = batch.unwrap();
                let body = corelog_batch::open(&bytes, 1 << 20).unwrap();
                for record in corelog_batch::records(&header, body) {
                    let record = record.unwrap();
                    let offset = Offset::from_wire(record.offset(&header)).unwrap();
                    let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                    self.know(offset, &value);
                }
            }
        }
    }

    fn happen(&mut self) {
        let broker = self.broker();
        let is_up = self.cluster.is_up(broker);
        match self.random.below(10_000) {
            0..4_000 => self.cluster.complete_any(&mut self.random),
            4_000..7_500 => self.cluster.deliver_any(&mut self.random),
            at @ 7_500..8_500 if at < 7_500 + self.publishes => {
                self.values += 1;
                // Mostly to who leads, as far as is known.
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
            9_828..9_830 => self.forget(broker),
            9_830..9_835 => self.cluster.deafen(broker, true),
            9_835..9_880 => self.cluster.deafen(broker, false),
            // Whoever leads may be gone for good.
            9_880..9_960 if !self.has_leader() => self.cluster.elect(orders()),
            _ => {}
        }
        self.take_answers();
    }

    fn has_leader(&self) -> bool {
        let partition = self.cluster.image.partition(orders()).unwrap();
        let leader = self.cluster.image.leader_in_office(partition);
        leader.is_some_and(|leader| self.cluster.is_up(leader.broker.0))
    }

    fn end(&mut self) {
        for broker in 1..=3 {
            self.cluster.deafen(broker, false);
            if !self.cluster.is_up(broker) {
                self.cluster.start(broker);
            }
        }
        self.cluster.pass_ms(3_000);
        let leader = self.leader().unwrap_or_else(|| {
            self.cluster.elect(orders());
            self.cluster.pass_ms(3_000);
            let state = self.cluster.state();
            self.leader()
                .unwrap_or_else(|| panic!("nobody leads: {state}"))
        });
        let id = self.cluster.send(leader, record(u64::MAX));
        self.cluster.pass_ms(3_000);
        let last = self.cluster.published(leader, id).unwrap().unwrap();
        self.cluster.assert_alike();
        assert_eq!(self.cluster.condemned(), 0);
        let mut at = 0;
        let known = core::mem::take(&mut self.known);
        while Offset(at) <= last.first_offset {
            let before = self.known.len();
            let fetched = self.cluster.fetch(leader, at).unwrap();
            for piece in fetched.batches {
                for batch in corelog_batch::batches(piece) {
                    let (header, bytes) = batch.unwrap();
                    let body = corelog_batch::open(&bytes, 1 << 20).unwrap();
                    for record in corelog_batch::records(&header, body) {
                        let record = record.unwrap();
                        let offset = Offset::from_wire(record.offset(&header)).unwrap();
                        let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                        at = header.next_offset() as u64;
                        self.know(offset, &value);
                    }
                }
            }
            assert!(self.known.len() > before, "nothing comes from {at}");
        }
        let produced = self.known.values().filter(|value| value.contains("of"));
        let produced: Vec<&String> = produced.collect();
        let distinct: BTreeSet<&String> = produced.iter().copied().collect();
        assert_eq!(produced.len(), distinct.len(), "a record is there twice");
        for (offset, value) in known {
            assert_eq!(self.known.get(&offset), Some(&value), "offset {offset}");
        }
    }

    fn leader(&self) -> Option<u32> {
        (1..=3).find(|broker| {
            let replica = self.cluster.replica(*broker, orders());
            let partition = self.cluster.image.partition(orders()).unwrap();
            matches!(replica.role(), Role::Leading(_))
                && partition.leader == BrokerId(*broker)
                && replica.epoch() == partition.leader_epoch
        })
    }
}

/// Lives one seed through, and says how many records and epochs there were.
fn live(seed: u64) -> (u64, u64) {
    let mut world = World::new(seed);
    for _ in 0..20_000 {
        world.happen();
    }
    let known = world.known.len() as u64;
    let partition = world.cluster.image.partition(orders()).unwrap();
    let epochs = u64::from(partition.leader_epoch.0);
    world.end();
    (known, epochs)
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn what_was_answered_or_read_stays_whatever_happens_to_the_brokers() {
    let (first, seeds) = (number("SEED").unwrap_or(0), number("SEEDS").unwrap_or(40));
    let (mut known, mut epochs) = (0, 0);
    for seed in first..first + seeds {
        std::println!("seed {seed}");
        let lived = live(seed);
        known += lived.0;
        epochs += lived.1;
    }
    // A world in which nothing happens proves nothing.
    assert!(known > 100 * seeds && epochs > 10 * seeds);
}

/// Run alone: a broken rule is broken for the whole process.
#[cfg(feature = "broken-rules")]
#[test]
#[ignore = "breaks the rules of all tests beside it"]
fn each_broken_rule_is_noticed() {
    use crate::replication::rules::{Rule, break_rule};
    let seeds = number("SEEDS").unwrap_or(300);
    let mut missed = Vec::new();
    let first = number("SEED").unwrap_or(0);
    let only = std::env::var("RULE").ok();
    // What is found has to be what the rule prevents, and not something that any other schedule meets.
    std::panic::set_hook(std::boxed::Box::new(|what| std::println!("  {what}")));
    let is_asked = |rule: &Rule| {
        let name = std::format!("{rule:?}");
        only.as_ref().is_none_or(|only| *only == name)
    };
    for rule in Rule::ALL.into_iter().filter(is_asked) {
        break_rule(Some(rule));
        let fails = |seed: &u64| std::panic::catch_unwind(|| live(*seed)).is_err();
        let found = (first..first + seeds).find(fails);
        std::println!("{rule:?}: {found:?}");
        if found.is_none() {
            missed.push(rule);
        }
    }
    break_rule(None);
    assert!(missed.is_empty(), "nobody notices without {missed:?}");
}
