//! Replication over long links, in virtual time.
//!
//! Sizes are 1/256 of those in production, so a link that carries an append in 4 ms stands for 262 MB/s.

use std::collections::{BTreeMap, VecDeque};
use std::vec::Vec;

use corelog_batch::{BatchBuilder, BatchOptions};

use super::cluster::{Cluster, log_of, orders, publish};
use super::harness::ORDERS;
use crate::batch_validation::VerifiedBatches;
use crate::effect::Event;
use crate::ids::RequestId;
use crate::limits::{CATCH_UP_READ_BYTES, WINDOW_EXTENSION_BYTES_MAX};
use crate::partition::protocol::{ControlRequest, PeerBody, PeerMessage, ReplicaReport};
use crate::request::Request;

const SCALE: usize = 256;
const APPEND_BYTES: usize = CATCH_UP_READ_BYTES / SCALE;
const EXTENSION_BYTES: usize = WINDOW_EXTENSION_BYTES_MAX / SCALE;
const ROUND_TRIP_MS: u64 = 80;

/// One direction between two brokers. Times are in microseconds.
#[derive(Default)]
struct Link {
    busy_until: u64,
    arrivals: VecDeque<(u64, PeerMessage)>,
}

/// Broker 1 leads, brokers 2 and 3 follow, and broker 4 is spare.
struct Regions {
    cluster: Cluster,
    links: BTreeMap<(u32, u32), Link>,
    /// The round trip between broker 1 and each broker, by id.
    round_trips_ms: [u64; 5],
    /// The time that a link takes to carry a full append.
    append_us: u64,
    /// The longest time that a message has waited for its link.
    queued_us_max: u64,
    pending: VecDeque<(RequestId, u64)>,
    latencies_ms: Vec<u64>,
}

impl Regions {
    fn new(round_trip_ms: u64) -> Self {
        let mut cluster = Cluster::empty(4, |settings| {
            settings.tail_cache_bytes = 8 * APPEND_BYTES;
            settings.memory_bytes = 4 * EXTENSION_BYTES;
            settings.replication.append_bytes = APPEND_BYTES;
            settings.replication.window_bytes /= SCALE;
            settings.replication.catch_up_window_bytes /= SCALE;
        });
        cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
        let mut regions = Self {
            cluster,
            links: BTreeMap::new(),
            round_trips_ms: [round_trip_ms; 5],
            append_us: 4_000,
            queued_us_max: 0,
            pending: VecDeque::new(),
            latencies_ms: Vec::new(),
        };
        (0..500).for_each(|_| regions.run_one_ms());
        regions
    }

    fn now_us(&self) -> u64 {
        self.cluster.now().monotonic.0
    }

    fn run_one_ms(&mut self) {
        let now = self.now_us();
        while self.cluster.complete_one() {}
        for (from, to, message) in self.cluster.messages.drain(..) {
            let bytes: usize = match &message.body {
                PeerBody::Append(append) => append.batches.iter().map(|chunk| chunk.len()).sum(),
                _ => 0,
            };
            let link = self.links.entry((from, to)).or_default();
            let start = link.busy_until.max(now);
            self.queued_us_max = self.queued_us_max.max(start - now);
            link.busy_until = start + self.append_us * bytes as u64 / APPEND_BYTES as u64;
            let delay_us = self.round_trips_ms[from.max(to) as usize] * 500;
            link.arrivals
                .push_back((link.busy_until + delay_us, message));
        }
        self.cluster.tick(1);
        let now = self.now_us();
        for (&(_, to), link) in &mut self.links {
            while let Some((_, message)) = link.arrivals.pop_front_if(|(due, _)| *due <= now) {
                self.cluster.step(to, Event::Peer(message));
            }
        }
        while let Some(&(id, sent_at)) = self.pending.front()
            && let Some(response) = self.cluster.published(1, id)
        {
            response.unwrap();
            self.pending.pop_front();
            self.latencies_ms.push((now - sent_at) / 1_000);
        }
    }

    /// Publishes a record, and runs for `pause_ms`.
    fn publish(&mut self, value_bytes: usize, pause_ms: u64) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let value = std::vec![0; value_bytes];
        builder.append(1_000, None, Some(&value), &[]).unwrap();
        let Request::Publish(mut request) = publish(orders(), 0) else {
            unreachable!()
        };
        request.batches = VerifiedBatches::from_internal(builder.build().unwrap().freeze());
        let id = self.cluster.send(1, Request::Publish(request));
        self.pending.push_back((id, self.now_us()));
        (0..pause_ms).for_each(|_| self.run_one_ms());
    }

    /// Commits batches that fill one append each, and adds broker 4 as a learner.
    fn add_learner_behind(&mut self, batches: u64) {
        for _ in 0..batches {
            self.publish(APPEND_BYTES - 70, 0);
            self.cluster.run();
        }
        self.run_one_ms();
        self.latencies_ms.clear();
        self.cluster.add_replica(orders(), 4, log_of(ORDERS, 4));
    }

    /// The milliseconds in which a learner copies this many appends while producers are active.
    fn catch_up_ms(&mut self, batches: u64) -> u64 {
        self.add_learner_behind(batches);
        let started_at = self.now_us();
        while self.cluster.log(4).0 < batches {
            assert!(self.latencies_ms.len() < 2_000, "the learner is too slow");
            self.publish(10, 10);
        }
        (self.now_us() - started_at) / 1_000
    }

    fn has_report(&self, matches: impl Fn(&ReplicaReport) -> bool) -> bool {
        let mut reports = self.cluster.controller_reports.iter();
        reports.any(|(_, _, report)| matches(report))
    }
}

#[test]
fn catch_up_keeps_its_rate_and_publishes_take_one_round_trip() {
    let undelayed_ms = Regions::new(0).catch_up_ms(1_024);
    let mut regions = Regions::new(ROUND_TRIP_MS);
    let delayed_ms = regions.catch_up_ms(1_024);
    regions.latencies_ms.sort_unstable();
    let median_ms = regions.latencies_ms[regions.latencies_ms.len() / 2];
    let queued_ms = regions.queued_us_max / 1_000;
    std::println!(
        "catch-up {undelayed_ms} and {delayed_ms} ms, p50 {median_ms} ms, queue {queued_ms} ms"
    );
    assert!(undelayed_ms * 10 >= delayed_ms * 7);
    assert!((ROUND_TRIP_MS..=ROUND_TRIP_MS * 12 / 10).contains(&median_ms));
    assert!(queued_ms <= ROUND_TRIP_MS / 2);
}

#[test]
fn memory_limits_the_window_on_an_unlimited_link() {
    let mut regions = Regions::new(ROUND_TRIP_MS);
    regions.append_us = 0;
    regions.add_learner_behind(600);
    let mut in_transit_max = 0;
    while regions.cluster.log(4).0 < 500 {
        regions.publish(10, 10);
        in_transit_max = in_transit_max.max(regions.links[&(1, 4)].arrivals.len());
    }
    let limit = EXTENSION_BYTES / APPEND_BYTES;
    // The fixed window, the append that exceeds it, and messages that carry only the high watermark.
    assert!(
        (limit / 2..=limit + 4).contains(&in_transit_max),
        "{in_transit_max}"
    );
}

#[test]
fn handover_starts_while_many_appends_are_in_transit() {
    let mut regions = Regions::new(ROUND_TRIP_MS);
    (0..100).for_each(|_| regions.publish(APPEND_BYTES / 2, 5));
    let request = ControlRequest::Handover {
        epoch: regions.cluster.replica(1, orders()).epoch(),
        to: log_of(ORDERS, 2),
    };
    regions.cluster.step(1, Event::Control(orders(), request));
    let leader = regions.cluster.replica(1, orders()).role().leader();
    assert!(
        leader
            .unwrap()
            .is_handing_over(regions.cluster.now().monotonic)
    );
    (0..2 * ROUND_TRIP_MS).for_each(|_| regions.run_one_ms());
    assert!(regions.has_report(|report| matches!(report, ReplicaReport::HandoverReady { .. })));
}

#[test]
fn learner_beyond_the_quorum_catches_up_under_load() {
    let mut regions = Regions::new(20);
    regions.round_trips_ms[4] = ROUND_TRIP_MS;
    regions.add_learner_behind(10);
    (0..400).for_each(|_| regions.publish(10, 5));
    assert!(regions.has_report(|report| matches!(report, ReplicaReport::CaughtUp { .. })));
}

#[test]
fn voter_that_returns_on_a_longer_route_shares_the_window_with_a_learner() {
    let mut regions = Regions::new(0);
    regions.append_us = 0;
    regions.cluster.isolate(3, true);
    regions.round_trips_ms = [ROUND_TRIP_MS; 5];
    regions.add_learner_behind(1_400);
    (0..150).for_each(|_| regions.publish(10, 10));
    regions.cluster.isolate(3, false);
    (0..200).for_each(|_| regions.publish(10, 10));
    let [voter, learner] = [3, 4].map(|broker| regions.cluster.log(broker).0);
    // One append per round trip would be 25.
    assert!(voter > 100 && learner < 1_400, "{voter} and {learner}");
}

#[test]
fn window_grows_after_the_route_has_become_longer() {
    let mut regions = Regions::new(0);
    regions.add_learner_behind(900);
    (0..10).for_each(|_| regions.publish(10, 10));
    regions.round_trips_ms = [ROUND_TRIP_MS; 5];
    (0..150).for_each(|_| regions.publish(10, 100));
    // One append per round trip would be about 200.
    let copied = regions.cluster.log(4).0;
    assert!(copied >= 900, "{copied}");
}

#[test]
fn queue_on_a_slow_link_is_not_taken_for_a_longer_route() {
    let mut regions = Regions::new(ROUND_TRIP_MS);
    regions.append_us = 40_000;
    regions.add_learner_behind(1_200);
    (0..45).for_each(|_| regions.publish(10, 1_000));
    let copied = regions.cluster.log(4).0;
    let queued_ms = regions.queued_us_max / 1_000;
    assert!(
        copied > 1_000 && queued_ms <= 3 * ROUND_TRIP_MS,
        "{copied} and {queued_ms}"
    );
}
