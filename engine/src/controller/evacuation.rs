//! Moves all leaders off the brokers that should not lead ([`LeaderExclusion`]), and back afterward.
//!
//! Leaders move in waves. One metadata record covers a whole wave, and between two waves every partition has a leader, so a
//! client that asks for metadata gets a complete response.
//!
//! A broker gets back the partitions that it led, which preserves the spread over topics, cores and zones. Standby controllers
//! remember them too. One that started in the meantime, as in a rolling restart, does not know them and chooses others.
//!
//! Invariants:
//! 1. A leader is evacuated only to a broker with a lower exclusion, and returns only to one without, so the moves terminate.
//! 2. A wave has at most [`WAVE_PARTITIONS_MAX`] partitions.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::decisions::Decisions;
use super::placement::{Affinity, Scope, source_of};
use super::view::View;
use super::work_queue::WorkQueue;
use crate::ids::{BrokerId, PartitionId};
use crate::invariants::invariant;
use crate::metadata::{Image, LeaderExclusion, Partition, Replica, VoterSet, commit_quorum};
use crate::time::Monotonic;

/// An election costs each replica two syncs, and publishes wait for those of the whole wave.
const WAVE_PARTITIONS_PER_CORE: usize = 32;

const WAVE_PARTITIONS_MAX: usize = 1_024;

/// The factor by which waves may shrink. Smaller ones are no faster, because the commits of the metadata dominate.
const WAVE_SHRINK_FACTOR_MAX: usize = 8;

/// Waves that take longer than this shrink, in milliseconds.
const WAVE_TARGET_MS: u64 = 40;

/// Waves shrink only as far as all leaders still move within this many milliseconds.
const PACING_MS_MAX: u64 = 5_000;

/// How long a wave waits for targets that are catching up. Their transfers continue afterward.
const WAVE_CATCH_UP_MS: u64 = 500;

/// How often a wave is checked for completion.
const WAVE_POLL_MS: u64 = 10;

/// Minimum interval between two searches for leaders to move, unless a broker changes.
const SEARCH_INTERVAL_MS: u64 = 500;

/// That interval while nothing can move, as for a drained broker with the only replica of a partition.
const IDLE_SEARCH_INTERVAL_MS: u64 = 10_000;

/// How long a restarted broker runs before leaders return. It opens its listeners, and the reconnection backoff of clients ends.
const RETURN_AFTER_MS: u64 = 2_000;

/// A return is given up after this many elections of other leaders, which a slow disk on the origin can cause.
const RETURN_ELECTIONS_MAX: u8 = 3;

/// The pause after a failed return, in milliseconds. Each attempt may block the partition's publishes.
const RETURN_BACKOFF_MS: u64 = 1_000;

/// How often that pause doubles.
const RETURN_BACKOFF_DOUBLINGS: u8 = 4;

/// The voters that should take over from the partition's leader. Empty unless its broker is excluded.
pub fn evacuation_targets<'a>(
    image: &'a Image,
    partition: &'a Partition,
) -> impl Iterator<Item = &'a Replica> {
    let leader = image.broker(partition.leader);
    let exclusion = leader.and_then(|broker| broker.leader_exclusion());
    let voters = partition.voters(VoterSet::Elected);
    let targets = voters.clone().filter(move |voter| {
        let broker = image.broker(voter.broker).filter(|broker| !broker.fenced);
        !voter.marked_lost && broker.is_some_and(|broker| broker.leader_exclusion() < exclusion)
    });
    // A new leader is of no use if the partition loses its quorum with the broker.
    let is_useful = exclusion != Some(LeaderExclusion::Stopping)
        || targets.clone().count() >= commit_quorum(voters.count());
    targets.filter(move |_| is_useful)
}

/// The broker that led a partition when it was excluded.
#[derive(Clone, Copy, Debug)]
struct Origin {
    broker: BrokerId,
    lost_elections: u8,
    /// The returns that were started since the last change of a broker.
    attempts: u8,
    retry_at: Monotonic,
}

impl Origin {
    fn new(broker: BrokerId, now: Monotonic) -> Self {
        Self {
            broker,
            lost_elections: 0,
            attempts: 0,
            retry_at: now,
        }
    }

    /// Delays the next return, in case the current one fails at `failed_at`.
    fn back_off(&mut self, failed_at: Monotonic) {
        let doublings = self
            .attempts
            .saturating_sub(1)
            .min(RETURN_BACKOFF_DOUBLINGS);
        self.retry_at = failed_at.plus_ms(RETURN_BACKOFF_MS << doublings);
    }
}

/// The progress of all evacuations and returns.
#[derive(Debug, Default)]
pub(super) struct Evacuation {
    origins: BTreeMap<PartitionId, Origin>,
    /// The brokers that may have been evacuated before this controller started, until it has chosen their origins.
    missed: Vec<BrokerId>,
    started_at: Monotonic,
    /// The partitions for the next waves.
    pending: VecDeque<PartitionId>,
    /// The unfinished transfers of the current wave, with their targets.
    wave: BTreeMap<PartitionId, BrokerId>,
    wave_started_at: Monotonic,
    /// The number of transfers with which the current wave started.
    wave_size: usize,
    searched_at: Monotonic,
    next_search: Monotonic,
    wake: Option<Monotonic>,
}

impl Evacuation {
    /// A broker with less than half the average number of leaders counts as evacuated, unless it has crashed.
    pub(super) fn new(image: &Image, now: Monotonic) -> Self {
        let holders = || image.brokers().filter(|(_, info)| info.replica_count() > 0);
        let sum: u64 = holders()
            .map(|(_, info)| u64::from(info.leader_count()))
            .sum();
        let count = holders().count() as u64;
        let missed = holders().filter(|(_, info)| {
            let has_crashed = info.fenced && info.leader_exclusion().is_none();
            !has_crashed && 2 * u64::from(info.leader_count()) * count < sum
        });
        Self {
            missed: missed.map(|(id, _)| id).collect(),
            started_at: now,
            ..Self::default()
        }
    }

    /// Handles a change of a broker's registration, also on standby.
    pub(super) fn on_broker_changed(&mut self, id: BrokerId, image: &Image, now: Monotonic) {
        let broker = image.broker(id);
        self.origins.retain(|id, origin| {
            origin.attempts = 0;
            origin.retry_at = now;
            image
                .partition(*id)
                .is_some_and(|partition| partition.leader != origin.broker)
                || image
                    .broker(origin.broker)
                    .is_some_and(|info| info.leader_exclusion().is_some())
        });
        if broker.is_some_and(|broker| broker.leader_exclusion().is_some()) {
            for (partition, _) in image.partitions().filter(|(_, led)| led.leader == id) {
                self.origins
                    .entry(partition)
                    .or_insert(Origin::new(id, now));
            }
        }
        self.restart(now);
    }

    /// Handles new leaders, also on standby.
    pub(super) fn on_leaders_assigned(
        &mut self,
        ids: &[PartitionId],
        image: &Image,
        now: Monotonic,
    ) {
        // An excluded broker may be among them.
        self.next_search = self.next_search.min(now.plus_ms(SEARCH_INTERVAL_MS));
        for id in ids {
            if let Some((origin, partition)) = self.origins.get_mut(id).zip(image.partition(*id))
                && let Some(broker) = image.broker(origin.broker)
                && broker.leader_exclusion().is_none()
            {
                origin.lost_elections += 1;
                if origin.attempts > 0 {
                    origin.back_off(now);
                }
                if partition.leader == origin.broker
                    || origin.lost_elections == RETURN_ELECTIONS_MAX
                {
                    self.origins.remove(id);
                }
            }
        }
    }

    /// Cancels the return of a partition.
    pub(super) fn forget(&mut self, id: PartitionId) {
        self.origins.remove(&id);
    }

    /// Searches for leaders to move in the next step.
    pub(super) fn restart(&mut self, now: Monotonic) {
        self.pending.clear();
        self.next_search = now;
        self.wake = Some(now);
    }

    /// `None` while no leaders are moving. The partition scan then triggers the searches.
    pub(super) fn next_wake(&self) -> Option<Monotonic> {
        self.wake
    }

    /// Starts the next wave if the current one has ended.
    pub(super) fn step(&mut self, view: &View<'_>, queue: &mut WorkQueue, out: &mut Decisions<'_>) {
        if view.now < self.wake.unwrap_or(self.next_search) {
            return;
        }
        let age_ms = view.now.ms_since(self.wave_started_at);
        self.wave.retain(|id, _| match view.image.partition(*id) {
            Some(partition) if partition.established_epoch < partition.leader_epoch => {
                age_ms < view.settings.handover_ms
            }
            _ => {
                let state = queue.get_mut(*id);
                age_ms < WAVE_CATCH_UP_MS + 4 * view.settings.round_trip_ms
                    && state.is_some_and(|state| state.handover_target.is_some())
            }
        });
        if self.wave.is_empty() {
            if self.pending.is_empty() && self.next_search <= view.now {
                self.search(view);
            }
            self.start_wave(view, queue, out);
        }
        self.wake = (!self.wave.is_empty()).then(|| view.now.plus_ms(WAVE_POLL_MS));
    }

    fn search(&mut self, view: &View<'_>) {
        let image = view.image;
        let excluded = Vec::from_iter(image.brokers().filter_map(|(id, broker)| {
            let has_leaders = broker.leader_count() > 0 && !broker.fenced;
            (has_leaders && broker.leader_exclusion().is_some()).then_some(id)
        }));
        if !excluded.is_empty() {
            let led = image.partitions().filter(|(_, partition)| {
                excluded.contains(&partition.leader)
                    && evacuation_targets(image, partition).next().is_some()
            });
            self.pending.extend(led.map(|(id, _)| id));
        }
        self.origins.retain(|id, Origin { broker: origin, .. }| {
            let Some(partition) = image.partition(*id) else {
                return false;
            };
            let is_away = partition.leader != *origin || view.exclusion(*origin).is_some();
            let is_cordoned = image
                .broker(*origin)
                .is_none_or(|broker| broker.is_cordoned());
            let affinity = Affinity::of_partition(image, *id);
            let is_fit = affinity.fit(*origin) <= affinity.fit(partition.leader);
            is_away && !is_cordoned && is_fit && partition.replica_on(*origin).is_some()
        });
        self.fill_missing_origins(view);
        let origins = self.origins.iter();
        let returning = origins
            .filter(|(_, origin)| origin.retry_at <= view.now && is_back(origin.broker, view));
        self.pending.extend(returning.map(|(id, _)| *id));
        // Evacuations precede returns, and a source precedes the retry logs that follow it.
        self.pending.make_contiguous().sort_by_cached_key(|id| {
            let partition = image.partition(*id);
            let is_return = partition.is_none_or(|led| !excluded.contains(&led.leader));
            (is_return, source_of(image, *id).is_some())
        });
        let mut origins = self.origins.values();
        let is_idle = self.pending.is_empty()
            && origins.all(|origin| view.exclusion(origin.broker).is_some());
        let interval_ms = if is_idle {
            IDLE_SEARCH_INTERVAL_MS
        } else {
            SEARCH_INTERVAL_MS
        };
        self.next_search = view.now.plus_ms(interval_ms);
        self.searched_at = view.now;
        self.wave_size = 0;
    }

    /// Chooses partitions to return to the `missed` brokers, so that they end with as many leaders as the others.
    ///
    /// This happens once, during the first evacuation or return that this controller performs. A broker that has been running for
    /// a while is left to `scan`, which also considers its load.
    fn fill_missing_origins(&mut self, view: &View<'_>) {
        let image = view.image;
        let has_excluded = image.brokers().any(|(id, _)| view.exclusion(id).is_some());
        if !has_excluded && self.origins.is_empty() {
            return;
        }
        let is_recent = view.now.ms_since(self.started_at) < view.settings.balance_after_ms;
        let mut missed = core::mem::take(&mut self.missed);
        missed.retain(|id| {
            let may_return = (is_recent && view.is_live(*id)) || view.exclusion(*id).is_some();
            may_return
                && image
                    .broker(*id)
                    .is_some_and(|broker| !broker.is_cordoned())
        });
        if missed.is_empty() {
            return;
        }
        // It counts the leaders as they will be once all have returned.
        let mut occupancy = view.occupancy();
        for (id, origin) in &self.origins {
            if let Some(partition) = image.partition(*id) {
                occupancy.transfer_leader(*id, partition.leader, origin.broker);
            }
        }
        // Retry logs follow their sources.
        let topics = || image.topics().filter(|topic| !topic.is_retry_topic());
        // Moves that even out their topic come first, so that the last topics get their share.
        let passes = [1, 0].map(|margin| topics().map(move |topic| (topic, margin)));
        for (topic, margin) in passes.into_iter().flatten() {
            let affinity = Affinity::of_topic(image, topic);
            for (id, partition) in topic.iter() {
                let origin = self.origins.get(&id);
                let from = origin.map_or(partition.leader, |origin| origin.broker);
                let mut targets = Vec::from_iter(partition.voting_brokers(VoterSet::Elected));
                targets.retain(|&to| {
                    let mut surplus =
                        |scope| occupancy.leaders(scope, from) - occupancy.leaders(scope, to);
                    missed.contains(&to)
                        && surplus(Scope::Cluster) > 1
                        && surplus(Scope::Topic(topic.id)) > margin
                        && affinity.fit(to) <= affinity.fit(from)
                });
                let targets = targets.into_iter();
                if let Some(to) = targets.min_by_key(|to| occupancy.leader_cost(affinity, *to)) {
                    occupancy.transfer_leader(id, from, to);
                    self.origins.insert(id, Origin::new(to, view.now));
                }
            }
        }
    }

    /// The size of the next wave, from the duration of the one that has just ended.
    fn paced_size(&self, size_max: usize, now: Monotonic) -> usize {
        let remaining_ms = self.searched_at.plus_ms(PACING_MS_MAX).ms_since(now);
        if self.wave_size == 0 || remaining_ms == 0 {
            return size_max;
        }
        let duration_ms = now.ms_since(self.wave_started_at).max(1);
        let for_latency = self.wave_size as u64 * WAVE_TARGET_MS / duration_ms;
        let for_deadline = (self.pending.len() as u64 * duration_ms).div_ceil(remaining_ms);
        let size = for_latency.max(for_deadline) as usize;
        size.clamp(size_max / WAVE_SHRINK_FACTOR_MAX, size_max)
    }

    fn start_wave(&mut self, view: &View<'_>, queue: &mut WorkQueue, out: &mut Decisions<'_>) {
        let live = view.image.brokers().filter(|(id, _)| view.is_live(*id));
        let cores = live.map(|(_, broker)| usize::from(broker.cores())).min();
        let mut size =
            WAVE_PARTITIONS_MAX.min(cores.unwrap_or(1).max(1) * WAVE_PARTITIONS_PER_CORE);
        // A sick broker or a distant region makes a wave slow at any size.
        let mut exclusions = view.image.brokers().map(|(id, _)| view.exclusion(id));
        let has_demoted = exclusions.any(|exclusion| exclusion == Some(LeaderExclusion::Demoted));
        if !has_demoted && view.settings.round_trip_ms == 0 {
            size = self.paced_size(size, view.now);
        }
        self.wave_started_at = view.now;
        while self.wave.len() < size
            && let Some(id) = self.pending.pop_front()
        {
            if let Some(to) = self.start_transfer(id, view, queue, out) {
                self.wave.insert(id, to);
                if let Some(origin) = self
                    .origins
                    .get_mut(&id)
                    .filter(|origin| origin.broker == to)
                {
                    origin.attempts = origin.attempts.saturating_add(1);
                    origin.back_off(view.now.plus_ms(view.settings.handover_ms));
                }
            }
        }
        self.wave_size = self.wave.len();
    }

    /// Returns the target, or `None` if the partition cannot or need not move now.
    fn start_transfer(
        &self,
        id: PartitionId,
        view: &View<'_>,
        queue: &mut WorkQueue,
        out: &mut Decisions<'_>,
    ) -> Option<BrokerId> {
        let partition = view.image.partition(id)?;
        let leader = view.leader(partition)?;
        let origin = self.origins.get(&id).map(|origin| origin.broker);
        let origin = origin.filter(|origin| *origin != leader.broker && is_back(*origin, view));
        let mut targets = Vec::from_iter(evacuation_targets(view.image, partition));
        if view.exclusion(leader.broker).is_none() {
            let mut voters = partition.voters(VoterSet::Elected);
            targets.extend(voters.find(|voter| Some(voter.broker) == origin));
        }
        if targets.is_empty() {
            return None;
        }
        let state = queue.enqueue(id, partition, view.now);
        state.sync_with_image(partition, view.now);
        // An evacuation does not wait for the origin to catch up if there is another target.
        if targets.len() > 1
            && let Some(abandoned) = state.handover.take_if(|handover| {
                Some(handover.to_broker) == origin
                    && !handover.is_ready
                    && view.now.ms_since(handover.started_at) >= WAVE_CATCH_UP_MS
            })
        {
            state.failed_target = Some(abandoned.to);
        }
        if state.handover.is_some() || self.wave.contains_key(&id) {
            return None;
        }
        targets.retain(|target| state.is_available(target, view) && !state.is_stuck(target.log_id));
        if targets.len() > 1 {
            targets.retain(|target| Some(target.log_id) != state.failed_target);
        }
        let wanted = origin.or_else(|| self.source_leader(id, view));
        let target = match targets.iter().find(|target| Some(target.broker) == wanted) {
            Some(target) => *target,
            None => {
                let logs = Vec::from_iter(targets.iter().map(|target| target.log_id));
                state.choose_preferred(id, partition, &logs, view, out)?
            }
        };
        state.request_urgent_handover(target.log_id);
        out.occupancy
            .transfer_leader(id, leader.broker, target.broker);
        Some(target.broker)
    }

    /// The next leader of the source of a retry log.
    fn source_leader(&self, id: PartitionId, view: &View<'_>) -> Option<BrokerId> {
        if !view.settings.config.colocate_retry_logs {
            return None;
        }
        let source = source_of(view.image, id)?;
        let current = view.image.partition(source)?.leader;
        Some(self.wave.get(&source).copied().unwrap_or(current))
    }

    pub(super) fn check_invariants(&self) {
        let size = self.wave.len();
        invariant!(
            2,
            size <= WAVE_PARTITIONS_MAX,
            "a wave of {size} partitions"
        );
    }
}

/// Whether leaders may return to the broker. Each leader still waits until the broker's replica has caught up.
fn is_back(broker: BrokerId, view: &View<'_>) -> bool {
    let since = view.sessions.live_since(broker);
    since.is_some_and(|since| view.now.ms_since(since) >= RETURN_AFTER_MS)
        && view.can_take_leaders(broker)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{PartitionIndex, TopicId};

    /// Returns the median and the sum of the durations of all waves, if each takes 20 ms plus 4 ms per partition.
    fn wave_durations_ms(partitions: usize) -> (u64, u64) {
        let id = PartitionId {
            topic: TopicId([1; 16]),
            partition: PartitionIndex(0),
        };
        let mut evacuation = Evacuation::default();
        evacuation.pending.resize(partitions, id);
        let mut now = Monotonic::default();
        let mut durations = Vec::new();
        while !evacuation.pending.is_empty() {
            let size = evacuation.paced_size(32, now).min(evacuation.pending.len());
            evacuation.pending.drain(..size);
            evacuation.wave_size = size;
            evacuation.wave_started_at = now;
            let duration_ms = 20 + 4 * size as u64;
            durations.push(duration_ms);
            now = now.plus_ms(duration_ms);
        }
        durations.sort_unstable();
        (durations[durations.len() / 2], durations.iter().sum())
    }

    #[test]
    fn slow_waves_shrink_unless_that_prolongs_the_evacuation_too_much() {
        assert!(wave_durations_ms(300).0 <= WAVE_TARGET_MS);
        assert!(wave_durations_ms(800).1 <= PACING_MS_MAX + WAVE_TARGET_MS);
        assert_eq!(wave_durations_ms(3_200), (148, 100 * 148));
    }
}
