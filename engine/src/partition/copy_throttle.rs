//! Limits the rate at which leaders copy their logs to new replicas (`docs/load.md`).
//!
//! The limits apply to what a whole broker sends and receives. Every core knows all copies of the cluster from the metadata, so
//! each copy takes an equal share of the limits of its two brokers without any coordination.
//!
//! A copy also yields to slow publishes: at once to those of its own core, and to those of the other cores of its two brokers when
//! their load reports arrive.
//!
//! Invariants:
//! 1. Only learners are limited, and not those that repair a partition. A limit therefore never delays a commit.
//! 2. The rate of a copy is positive.
//! 3. A copy takes no share while its partition has no leader or one of its two brokers is down.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::ids::{BrokerId, LogId, PartitionId};
use crate::metadata::settings::ReplicaList;
use crate::metadata::{Applied, ClusterSetting, Image, Partition, VoterSet};
use crate::time::Monotonic;

/// Copies slow down once publishes take this multiple of their usual time, plus [`LATENCY_SLACK_US`].
const LATENCY_FACTOR: f64 = 1.5;
const LATENCY_SLACK_US: f64 = 1_000.0;

/// The fraction of its rate that a copy keeps, because publishes may be slow for another reason.
const YIELDED_RATE_MIN: f64 = 0.125;

/// The number of publishes that the two moving averages cover.
const RECENT_PUBLISHES: f64 = 32.0;
const USUAL_PUBLISHES: f64 = 4_096.0;

/// During copies, the usual latency takes about this long to follow a change of the workload.
const ADAPTATION_US: f64 = 1_800e6;

/// The time that the reported latency covers. A broker reports its slowest core, and among many cores one always has a brief delay.
const SUSTAINED_US: f64 = 500e3;

/// The recent latency is obsolete after this long without a publish.
const LATENCY_EXPIRY_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
struct ReplicaCopy {
    from: BrokerId,
    to: BrokerId,
}

/// The copies of the cluster, and their effect on the publishes of one core.
#[derive(Debug, Default)]
pub(crate) struct CopyThrottle {
    /// The copies that can proceed, for each partition with a learner.
    copies: BTreeMap<PartitionId, Vec<ReplicaCopy>>,
    /// The number of copies from and to each broker.
    outgoing: BTreeMap<BrokerId, u64>,
    incoming: BTreeMap<BrokerId, u64>,
    /// The percentage of their rate that copies yield to the publishes of each broker.
    yields: BTreeMap<BrokerId, u8>,
    recent_latency_us: f64,
    sustained_latency_us: f64,
    /// The latency while nothing is copied, and the number of publishes that it covers.
    usual_latency_us: f64,
    usual_publishes: f64,
    last_publish_at: Monotonic,
}

impl CopyThrottle {
    pub fn new(image: &Image) -> Self {
        let mut throttle = Self::default();
        for (id, _) in image.partitions() {
            throttle.update(id, image);
        }
        throttle
    }

    pub fn on_metadata(&mut self, applied: &Applied, image: &Image) {
        for part in applied.parts() {
            match part {
                Applied::Replicas(id) => self.update(*id, image),
                Applied::Elections(ids) | Applied::Leaders(ids) | Applied::Established(ids) => {
                    ids.iter().for_each(|id| self.update(*id, image));
                }
                Applied::TopicDeleted(topic) => {
                    topic.iter().for_each(|(id, _)| self.update(id, image))
                }
                Applied::Broker(_) | Applied::BrokerStarted(_) => {
                    for id in Vec::from_iter(self.copies.keys().copied()) {
                        self.update(id, image);
                    }
                }
                _ => {}
            }
        }
    }

    fn update(&mut self, id: PartitionId, image: &Image) {
        for copy in self.copies.remove(&id).unwrap_or_default() {
            self.outgoing
                .entry(copy.from)
                .and_modify(|count| *count -= 1);
            self.incoming.entry(copy.to).and_modify(|count| *count -= 1);
        }
        let Some(partition) = image.partition(id) else {
            return;
        };
        let is_up = |broker| image.broker(broker).is_some_and(|broker| !broker.fenced);
        for replica in &partition.replicas {
            if !replica.votes.any() && !replica.marked_lost && !partition.is_leaving(replica) {
                let from = partition.leader;
                let to = replica.broker;
                let copies = self.copies.entry(id).or_default();
                if image.active_leader(partition).is_none() || !is_up(from) || !is_up(to) {
                    continue;
                }
                copies.push(ReplicaCopy { from, to });
                *self.outgoing.entry(from).or_default() += 1;
                *self.incoming.entry(to).or_default() += 1;
            }
        }
    }

    /// Records the time that a publish took to commit.
    pub fn on_committed(&mut self, accepted_at: Monotonic, now: Monotonic) {
        let latency_us = now.0.saturating_sub(accepted_at.0) as f64;
        let gap_us = now
            .0
            .saturating_sub(core::mem::replace(&mut self.last_publish_at, now).0)
            as f64;
        self.recent_latency_us += (latency_us - self.recent_latency_us) / RECENT_PUBLISHES;
        self.sustained_latency_us +=
            (self.recent_latency_us - self.sustained_latency_us) * (gap_us / SUSTAINED_US).min(1.0);
        if self.copies.is_empty() || self.usual_publishes < RECENT_PUBLISHES {
            self.usual_publishes = (self.usual_publishes + 1.0).min(USUAL_PUBLISHES);
            self.usual_latency_us += (latency_us - self.usual_latency_us) / self.usual_publishes;
        } else {
            self.usual_latency_us += (latency_us - self.usual_latency_us)
                * (gap_us / ADAPTATION_US).min(1.0 / RECENT_PUBLISHES);
        }
    }

    /// The percentage of their rate that all copies from and to this broker should yield to the publishes of this core.
    pub fn yield_percent(&self, now: Monotonic) -> Option<u8> {
        let factor = self.yield_factor(self.sustained_latency_us, now);
        (factor < 1.0 && !self.copies.is_empty()).then_some(((1.0 - factor) * 100.0) as u8)
    }

    /// Replaces the percentages that the brokers have reported.
    pub fn set_yields(&mut self, yields: &BTreeMap<BrokerId, u8>) {
        self.yields.clone_from(yields);
    }

    /// The fraction of their rate that the publishes of `broker` leave to copies.
    fn reported_factor(&self, broker: BrokerId) -> f64 {
        let percent = self.yields.get(&broker).copied().unwrap_or(0);
        (1.0 - f64::from(percent) / 100.0).max(YIELDED_RATE_MIN)
    }

    /// The fraction of their rate that publishes with this latency leave to copies.
    fn yield_factor(&self, latency_us: f64, now: Monotonic) -> f64 {
        if self.usual_publishes < RECENT_PUBLISHES
            || now.ms_since(self.last_publish_at) > LATENCY_EXPIRY_MS
        {
            return 1.0;
        }
        let ratio =
            (self.usual_latency_us * LATENCY_FACTOR + LATENCY_SLACK_US) / latency_us.max(1.0);
        (ratio * ratio).clamp(YIELDED_RATE_MIN, 1.0)
    }

    /// The bytes per second for the copy to a replica, or `None` if it has no limit.
    pub fn rate(&self, id: PartitionId, log: LogId, image: &Image, now: Monotonic) -> Option<u64> {
        let settings = &image.topic(id.topic)?.settings;
        let partition = image.partition(id)?;
        let learner = partition
            .replica_of(log)
            .filter(|replica| !replica.votes.any())?;
        let is_repair = has_lost_replica(partition, image)
            || partition.voters(VoterSet::Established).count() < settings.durability.min_replicas();
        if is_repair {
            return None;
        }
        // Kafka's rate applies to the replicas that the topic lists (KIP-73).
        let share = |broker: BrokerId, counts: &BTreeMap<BrokerId, u64>, kafka_rate, list| {
            let config = image.config_of(broker);
            let is_listed = |_: &u64| ReplicaList::contains(list, id, broker);
            let rate = config.get::<u64>(kafka_rate).filter(is_listed);
            let rate = rate.unwrap_or_else(|| {
                config
                    .integer(ClusterSetting::ReplicaCopyRate)
                    .unsigned_abs()
            });
            rate / counts.get(&broker).copied().unwrap_or(0).max(1)
        };
        let sent = share(
            partition.leader,
            &self.outgoing,
            ClusterSetting::LeaderThrottledRate,
            settings.throttled_leaders(),
        );
        let received = share(
            learner.broker,
            &self.incoming,
            ClusterSetting::FollowerThrottledRate,
            settings.throttled_followers(),
        );
        let factor = self
            .yield_factor(self.recent_latency_us, now)
            .min(self.reported_factor(partition.leader))
            .min(self.reported_factor(learner.broker));
        Some(((sent.min(received) as f64 * factor) as u64).max(1))
    }
}

/// Whether a voter, or a replica that is being replaced, is lost or down. A voter that stays does not count after a controlled
/// shutdown, or else a rolling restart would lift all limits.
fn has_lost_replica(partition: &Partition, image: &Image) -> bool {
    partition.replicas.iter().any(|replica| {
        let is_leaving = partition.is_leaving(replica);
        let broker = image.broker(replica.broker);
        let is_down =
            broker.is_some_and(|broker| broker.fenced && (is_leaving || !broker.stopping));
        (replica.votes.any() || is_leaving) && (replica.marked_lost || is_down)
    })
}
