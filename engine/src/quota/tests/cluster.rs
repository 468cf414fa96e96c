//! Runs the buckets of many cores and brokers on a virtual clock, with delayed and lost reports.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use crate::encoding::{decode, encode};
use crate::ids::{BrokerId, CoreIndex, TenantId};
use crate::quota::{BrokerQuotas, CoreBucket, Overflow, Rate, RateLimit, TokenGrant, TokenRequest};
use crate::time::Monotonic;

/// The limit, in tokens per second. The burst is one second.
pub const LIMIT: u64 = 1_000_000;

const POLL_MS: u64 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behavior {
    IgnoresThrottle,
    HonorsThrottle,
    /// Uses another core and broker for every request.
    Reconnects,
    /// Sends requests that cost twice their estimate.
    Underestimates,
    /// Retries a rejected request after a second.
    Http,
    /// Sends a request at this interval, in milliseconds.
    Paced(u64),
}

pub struct Client {
    /// The core in the cluster. Consecutive cores are on different brokers.
    pub core: usize,
    pub admitted: u64,
    pub was_throttled: bool,
    cost: u64,
    behavior: Behavior,
}

#[derive(Default)]
struct Core {
    bucket: CoreBucket,
    waiting: VecDeque<usize>,
}

enum Event {
    Arrival(usize),
    Retry(usize),
    Request(usize, TokenRequest),
    Grant(usize, TokenGrant),
    Tick(usize),
    Poll(usize),
    Report(usize, usize, Vec<u8>),
}

pub struct Cluster {
    pub clients: Vec<Client>,
    /// Brokers that exchange no reports.
    pub isolated: Vec<usize>,
    /// Brokers that the others know to be fenced.
    pub fenced: Vec<usize>,
    pub brokers: Vec<BrokerQuotas>,
    cores: Vec<Core>,
    events: BTreeMap<u64, Vec<Event>>,
    now_ms: u64,
    random: u64,
    /// The time and cost of the requests that the current run has admitted.
    admitted: Vec<(u64, u64)>,
}

impl Cluster {
    pub fn new(brokers: usize, cores: usize, seed: u64) -> Self {
        let mut cluster = Self {
            clients: Vec::new(),
            isolated: Vec::new(),
            fenced: Vec::new(),
            brokers: (0..brokers)
                .map(|_| BrokerQuotas::new(cores, Monotonic(0)))
                .collect(),
            cores: (0..brokers * cores).map(|_| Core::default()).collect(),
            events: BTreeMap::new(),
            now_ms: 0,
            random: seed,
            admitted: Vec::new(),
        };
        for broker in 0..brokers {
            cluster.schedule_within(POLL_MS, Event::Tick(broker));
            cluster.schedule_within(POLL_MS, Event::Poll(broker));
        }
        cluster.run(3);
        cluster
    }

    pub fn connect(&mut self, core: usize, cost: u64, behavior: Behavior) {
        self.schedule_within(20, Event::Arrival(self.clients.len()));
        self.clients.push(Client {
            core: core % self.cores.len(),
            admitted: 0,
            was_throttled: false,
            cost,
            behavior,
        });
    }

    /// Returns the tokens admitted in each of the next `seconds`.
    pub fn run(&mut self, seconds: u64) -> Vec<u64> {
        let start = self.now_ms;
        let end = self.now_ms + seconds * 1_000;
        while let Some(entry) = self.events.first_entry().filter(|event| *event.key() < end) {
            let (time, events) = entry.remove_entry();
            self.now_ms = time;
            events.into_iter().for_each(|event| self.handle(event));
        }
        self.now_ms = end;
        let mut totals = alloc::vec![0; seconds as usize];
        for (time, cost) in self.admitted.drain(..) {
            totals[(time - start) as usize / 1_000] += cost;
        }
        totals
    }

    pub fn now(&self) -> Monotonic {
        Monotonic(self.now_ms * 1_000)
    }

    fn handle(&mut self, event: Event) {
        let now = self.now();
        let brokers = self.brokers.len();
        match event {
            Event::Arrival(client) => {
                let core = self.clients[client].core;
                self.cores[core].waiting.push_back(client);
                self.serve(core);
            }
            Event::Retry(core) => self.serve(core),
            Event::Request(core, request) => {
                let index = CoreIndex((core / brokers) as u16);
                let key = (TenantId::ZERO, Rate::IngressBytes);
                let grant = self.brokers[core % brokers].grant(index, key, request, now);
                self.schedule_within(3, Event::Grant(core, grant));
            }
            Event::Grant(core, grant) => {
                self.cores[core].bucket.on_grant(grant, now);
                self.serve(core);
                if !self.cores[core].waiting.is_empty() {
                    let delay_ms = self.cores[core].bucket.retry_at(now).ms_since(now);
                    self.schedule(delay_ms, Event::Retry(core));
                }
            }
            Event::Tick(broker) => self.tick(broker),
            Event::Poll(to) => {
                for from in (0..brokers).filter(|broker| *broker != to) {
                    let is_blocked = self.isolated.contains(&from) || self.isolated.contains(&to);
                    if !is_blocked && self.random_below(20) > 0 {
                        let report = encode(&self.brokers[from].report(now), 0);
                        self.schedule_within(100, Event::Report(from, to, report));
                    }
                }
                self.schedule(POLL_MS, Event::Poll(to));
            }
            Event::Report(from, to, report) => {
                self.brokers[to].on_report(BrokerId(from as u32), decode(&report).unwrap(), now);
            }
        }
    }

    fn tick(&mut self, broker: usize) {
        let now = self.now();
        let brokers = self.brokers.len();
        for core in (broker..self.cores.len()).step_by(brokers) {
            let state = &mut self.cores[core];
            let mut sent = None;
            if state.waiting.is_empty() {
                state
                    .bucket
                    .settle(limit(), now, |request| sent.replace(request).is_none());
            }
            self.send(core, sent);
        }
        let peers = (0..brokers).filter(|peer| *peer != broker && !self.fenced.contains(peer));
        self.brokers[broker].set_peers(peers.map(|peer| BrokerId(peer as u32)));
        self.brokers[broker].tick(now);
        self.schedule(POLL_MS, Event::Tick(broker));
    }

    /// Serves the waiting requests of a core in order, as the shard does.
    fn serve(&mut self, core: usize) {
        let now = self.now();
        let cores = self.cores.len();
        let mut sent = None;
        while let Some(&index) = self.cores[core].waiting.front() {
            let bucket = &mut self.cores[core].bucket;
            let client = &mut self.clients[index];
            let (estimate, overflow) = match client.behavior {
                Behavior::Underestimates => (client.cost / 2, Overflow::Delay),
                Behavior::Http => (client.cost, Overflow::Reject),
                _ => (client.cost, Overflow::Delay),
            };
            let is_admitted = bucket.take(estimate, now);
            let waiting = (!is_admitted).then_some((estimate, overflow));
            bucket.refill(limit(), waiting, now, |request| {
                sent.replace(request).is_none()
            });
            client.was_throttled |= bucket.throttle_time_ms(now) > 0;
            if is_admitted {
                bucket.charge(client.cost - estimate, now);
                client.admitted += client.cost;
                self.admitted.push((self.now_ms, client.cost));
            } else if !bucket.rejects(overflow, now) {
                break;
            }
            if client.behavior == Behavior::Reconnects {
                client.core = (client.core + 1) % cores;
            }
            let pause_ms = match client.behavior {
                _ if !is_admitted => 1_000,
                Behavior::HonorsThrottle => 1 + bucket.throttle_time_ms(now),
                Behavior::Paced(interval_ms) => interval_ms,
                _ => 1,
            };
            self.cores[core].waiting.pop_front();
            self.schedule(pause_ms, Event::Arrival(index));
        }
        self.send(core, sent);
    }

    fn send(&mut self, core: usize, request: Option<TokenRequest>) {
        if let Some(request) = request {
            self.schedule_within(3, Event::Request(core, request));
        }
    }

    fn schedule(&mut self, delay_ms: u64, event: Event) {
        self.events
            .entry(self.now_ms + delay_ms)
            .or_default()
            .push(event);
    }

    fn schedule_within(&mut self, ms: u64, event: Event) {
        let delay_ms = self.random_below(ms);
        self.schedule(delay_ms, event);
    }

    fn random_below(&mut self, bound: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 33) % bound
    }
}

fn limit() -> RateLimit {
    RateLimit::new(Rate::IngressBytes, LIMIT, 1_000)
}
