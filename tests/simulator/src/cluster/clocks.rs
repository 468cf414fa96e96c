//! The exchange of clocks between brokers, a broker with a wrong clock, and the check that no record is deleted early.

use std::collections::BTreeMap;

use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::log::LogPhase;
use corelog_engine::time::{Monotonic, Wall};

use super::broker::WALL_BASE_MS;
use super::delivery::is_dead_letter_topic;
use super::faults::Fault;
use super::world::World;
use crate::violation::{CheckResult, ensure};

/// The invariant that [`Fault::WrongClock`] must not break.
pub const TRUE_AGE: &str = "no record is deleted before its true age";

/// The errors of a wrong clock, in minutes. Zero is a correction.
const ERRORS_MIN: [i64; 7] = [0, 2, -2, 3_000, -3_000, 600_000, -600_000];

/// Times are rounded to milliseconds.
const ROUNDING_US: u64 = 2_000;

/// The state of the clock fault and of its check.
#[derive(Debug, Default)]
pub struct Clocks {
    /// The only broker that [`Fault::WrongClock`] affects in this run.
    wrong: Option<BrokerId>,
    ages: BTreeMap<PartitionId, RecordAges>,
}

#[derive(Debug)]
struct RecordAges {
    /// The shortest retention that the topic has had. It is zero once size or tiering may have deleted records.
    retention_us: u64,
    /// The first time at which a replica had each end offset.
    appended_us: BTreeMap<u64, u64>,
}

impl World {
    /// The time of a client, whose clock is right.
    pub(super) fn true_time(&self) -> Wall {
        Wall::at_offset(Monotonic(self.now_us), WALL_BASE_MS)
    }

    /// Lets a broker read the clocks of those that it reaches. Returns whether it knows the cluster time.
    pub(super) fn poll_clocks(&mut self, id: BrokerId) -> bool {
        let system = self.broker(id).system_time(self.now_us);
        let now = system.monotonic;
        let reachable = self.brokers.iter().filter(|peer| {
            peer.id != id && !peer.is_paused && self.network.is_connected_both_ways(id, peer.id)
        });
        let reports: Vec<_> = reachable
            .filter_map(|peer| {
                Some((
                    peer.id,
                    peer.incarnation.as_ref()?.cluster_clock.report(now),
                ))
            })
            .collect();
        let voters = self.members().into_iter().collect();
        let Some(incarnation) = &mut self.broker_mut(id).incarnation else {
            return false;
        };
        let clock = &mut incarnation.cluster_clock;
        for (peer, report) in reports {
            clock.observe(peer, report, now, now);
        }
        clock.update(system, &voters, voters.len());
        clock.time().is_some()
    }

    /// Changes the error of the wrong clock. The first call selects the controller or `candidate` for it.
    pub(super) fn set_wrong_clock(&mut self, candidate: BrokerId) {
        let controller = if self.rng.one_in(2) {
            self.consensus.leader
        } else {
            None
        };
        let id = *self
            .clocks
            .wrong
            .get_or_insert(controller.unwrap_or(candidate));
        self.broker_mut(id).wall_offset_ms = 60_000 * self.rng.pick(&ERRORS_MIN);
    }

    /// Checks [`TRUE_AGE`] for the replicas of a core, in the topics that delete records only by age.
    pub(super) fn check_record_ages(&mut self, id: BrokerId, core: usize) -> CheckResult {
        let Some(core) = self.brokers[id.0 as usize - 1].running_cores().get(core) else {
            return Ok(());
        };
        if !self.plan.has_fault(Fault::WrongClock) || self.plan.has_fault(Fault::ClockStep) {
            return Ok(());
        }
        for replica in core.state.replicas() {
            let partition = replica.partition();
            let log = replica.log();
            let Some(topic) = core.state.image().topic(partition.topic) else {
                continue;
            };
            if topic.internal || is_dead_letter_topic(&topic.name) || log.phase() != LogPhase::Ready
            {
                continue;
            }
            let settings = &topic.settings;
            let retention_us = if settings.retention_bytes.is_some() || settings.is_tiered() {
                0
            } else {
                settings.retention_ms.map_or(u64::MAX, |ms| ms * 1_000)
            };
            let start = log.start().get();
            let is_requested = start <= self.requested_log_start(partition);
            let ages = self.clocks.ages.entry(partition).or_insert(RecordAges {
                retention_us,
                appended_us: BTreeMap::new(),
            });
            ages.retention_us = ages.retention_us.min(retention_us);
            let known_end = ages.appended_us.keys().next_back().copied();
            if log.end().get() > known_end.unwrap_or(0) {
                ages.appended_us.insert(log.end().get(), self.now_us);
            }
            // The requests for a deleted topic are forgotten before every core has removed its logs.
            let is_deleted = self.consensus.image.topic(partition.topic).is_none();
            if is_requested || is_deleted || !self.ledger.is_intact(partition) {
                continue;
            }
            let last_deleted = ages.appended_us.range(start..).next();
            let age_us = last_deleted.map_or(0, |(_, at_us)| self.now_us - at_us);
            ensure(age_us + ROUNDING_US >= ages.retention_us, TRUE_AGE, || {
                format!(
                    "{partition} on broker {id} starts at {start} after {age_us} of {} us",
                    ages.retention_us
                )
            })?;
        }
        Ok(())
    }
}
