//! Chooses the jobs of the tiered partitions that a core leads, and proposes their results.
//!
//! Invariants:
//! 1. At most [`JOBS_MAX`] jobs run, and [`STATE_JOBS_MAX`] more for the states of topics.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Bound;

use siphasher::sip::SipHasher24;

use super::cache::Cache;
use super::format::Extent;
use super::job::{Job, Outcome, Stage, retention};
use super::manifest::emptied;
use super::purge::Purger;
use super::state::StateSchedule;
use super::sweep::Sweeps;
use super::upload::Upload;
use crate::context::{Context, CoreSettings, PartitionEffect};
use crate::ids::{LeaderEpoch, Offset, PartitionId};
use crate::invariants::{Checker, invariant};
use crate::log::{BatchChunks, LogPhase, ReadId};
use crate::metadata::{MetadataRecord, RemoteChange, RemoteLog};
use crate::mutations::{Rule, holds};
use crate::pacer::Pacer;
use crate::partition::{Partitions, Replica};
use crate::store::{StoreId, StoreResult};
use crate::time::Monotonic;

/// Maximum number of concurrent jobs. Each holds at most two parts in memory.
const JOBS_MAX: usize = 4;
/// The number of further jobs that may write the state of a topic, which must not wait for a backlog of uploads.
const STATE_JOBS_MAX: usize = 2;
/// The delay after a failed job, in milliseconds. It doubles up to three times.
const BACKOFF_MS: u64 = 500;
/// The minimum interval between the sweeps of a partition that also has other work, in milliseconds.
const SWEEP_PAUSE_MS: u64 = 1_000;
/// The interval at which an undecided proposal is repeated, in milliseconds.
const PROPOSAL_RETRY_MS: u64 = 1_000;

/// Tiered storage on one core.
#[derive(Debug)]
pub(crate) struct Tier {
    pub cache: Cache,
    led: BTreeMap<PartitionId, Leadership>,
    /// Whether `led` may lack a partition.
    is_incomplete: bool,
    jobs: BTreeMap<PartitionId, Job>,
    /// The partitions that may have a job to start. Each maintenance adds all, and an event only its own, so that the cost
    /// of an upload does not grow with the number of partitions.
    candidates: BTreeSet<PartitionId>,
    /// The partition that has started a job last.
    last_started: Option<PartitionId>,
    attempts: u64,
    pacer: Pacer,
    pub purger: Purger,
}

/// A successor of the remote log that the metadata has not decided.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    /// The version that it replaces.
    version: u64,
    next: RemoteLog,
    repeat_at: Monotonic,
}

/// The state of a partition in one leader epoch. It outlives the replica's role, because a proposal can apply until
/// the epoch ends.
#[derive(Debug)]
struct Leadership {
    epoch: LeaderEpoch,
    /// The remote log when it was last examined.
    seen: RemoteLog,
    proposal: Option<Proposal>,
    topic_state: StateSchedule,
    sweeps: Sweeps,
    next_sweep: Monotonic,
    next_search: Monotonic,
    has_swept: bool,
    failures: u32,
    next_job: Monotonic,
}

impl Tier {
    pub fn new(settings: &CoreSettings) -> Self {
        Self {
            cache: Cache::new(settings),
            led: BTreeMap::new(),
            is_incomplete: true,
            jobs: BTreeMap::new(),
            candidates: BTreeSet::new(),
            last_started: None,
            attempts: 0,
            pacer: Pacer::default(),
            purger: Purger::default(),
        }
    }

    /// Ends a wait for the rate limit, which may have changed.
    pub fn resume(&mut self, now: Monotonic) {
        self.pacer.resume(now);
    }

    /// Notes that the core may lead another tiered partition.
    pub fn invalidate(&mut self) {
        self.is_incomplete = true;
    }

    /// Starts the work that has become due. Called once a second.
    pub fn maintain(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        let epoch_of = |id: PartitionId| Some(cx.env.image.partition(id)?.leader_epoch);
        self.led
            .retain(|id, state| epoch_of(*id) == Some(state.epoch));
        if core::mem::take(&mut self.is_incomplete) {
            for replica in partitions
                .iter()
                .filter(|replica| replica.store.tiering().is_used())
            {
                let id = replica.partition();
                if replica.is_ready_leader() && epoch_of(id) == Some(replica.epoch()) {
                    let new = || Leadership::new(replica, cx);
                    self.led.entry(id).or_insert_with(new);
                }
            }
        }
        let mut changed_topics = Vec::new();
        for (id, state) in &mut self.led {
            state.maintain(*id, partitions, cx);
            if !state.topic_state.is_due() {
                continue;
            }
            match self.jobs.get_mut(id) {
                Some(job) if job.is_upload() && job.epoch == state.epoch => {
                    state.topic_state.on_started(cx.now);
                    job.write_state(cx);
                }
                _ => changed_topics.push(*id),
            }
        }
        for id in changed_topics {
            if self.jobs.len() < JOBS_MAX + STATE_JOBS_MAX {
                self.start_job(id, partitions, cx);
            }
        }
        self.cache.expire(cx.now);
        self.purger.advance(cx);
        self.candidates = self.led.keys().copied().collect();
        self.advance(partitions, cx);
    }

    /// Continues the jobs, and starts new ones.
    pub fn advance(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        for id in Vec::from_iter(self.jobs.keys().copied()) {
            self.advance_job(id, partitions, cx);
        }
        let mut unvisited = self.candidates.len();
        while self.jobs.len() < JOBS_MAX && unvisited > 0 {
            unvisited -= 1;
            let from = self.last_started.map_or(Bound::Unbounded, Bound::Excluded);
            let later = self.candidates.range((from, Bound::Unbounded));
            self.last_started = later.chain(&self.candidates).next().copied();
            if let Some(id) = self.last_started {
                self.candidates.remove(&id);
                self.start_job(id, partitions, cx);
            }
        }
    }

    fn start_job(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut Context) {
        let Some(state) = self.led.get_mut(&id) else {
            return;
        };
        let Some((replica, log)) = leader(id, state.epoch, partitions, cx) else {
            return;
        };
        state.observe(&log);
        if self.jobs.contains_key(&id) || state.proposal.is_some() || cx.now < state.next_job {
            return;
        }
        let hasher = SipHasher24::new_with_key(cx.env.settings.incarnation.bytes());
        let attempt = hasher.hash(&self.attempts.to_le_bytes());
        if let Some(stage) = state.next_stage(replica, &log, attempt, cx) {
            self.attempts += 1;
            let job = Job::new(replica, log.version, attempt, stage);
            self.jobs.insert(id, job);
            self.advance_job(id, partitions, cx);
        }
    }

    /// An obsolete job keeps its slot until its request has completed, which bounds the memory of uploads.
    fn advance_job(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut Context) {
        let Some(job) = self.jobs.get_mut(&id).filter(|job| !job.is_waiting()) else {
            return;
        };
        if let Some(name) = job.stored_state.take()
            && let Some(state) = self.led.get_mut(&id)
            && state.epoch == job.epoch
        {
            state.topic_state.on_stored(name, cx.now);
            state.sweeps.keep_state(Some(name));
        }
        let leader =
            leader(id, job.epoch, partitions, cx).filter(|(_, log)| log.version == job.version);
        let outcome = match leader {
            Some((replica, _)) => {
                match job.advance(replica, &mut self.cache, &mut self.pacer, cx) {
                    None => return,
                    outcome => outcome,
                }
            }
            None => None,
        };
        self.candidates.insert(id);
        let job = self.jobs.remove(&id);
        let state = self.led.get_mut(&id);
        if let Some((job, state)) = job
            .zip(state)
            .filter(|(job, state)| job.epoch == state.epoch)
        {
            state.on_job_ended(id, job, outcome, cx);
        }
    }

    /// Completes a request.
    pub fn on_store(
        &mut self,
        id: StoreId,
        result: StoreResult,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        let jobs = self.jobs.len();
        if self.cache.owns(id) {
            self.cache.on_store(id, result, cx);
        } else if let Some(job) = self.jobs.values_mut().find(|job| job.awaits_store(id)) {
            job.on_store(result, cx);
        } else {
            self.purger.on_store(id, result, cx);
        }
        for id in Vec::from_iter(self.jobs.keys().copied()) {
            self.advance_job(id, partitions, cx);
        }
        if self.jobs.len() < jobs {
            self.advance(partitions, cx);
        }
    }

    pub fn owns_read(&self, id: PartitionId, read: ReadId) -> bool {
        self.jobs.get(&id).is_some_and(|job| job.awaits_read(read))
    }

    pub fn on_read(
        &mut self,
        id: PartitionId,
        chunks: Option<BatchChunks>,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.on_read(chunks.zip(partitions.get(id)), &mut self.pacer, cx);
        }
        self.advance_job(id, partitions, cx);
    }

    /// Handles a change of a partition's remote log, which may have decided a proposal.
    pub fn on_changed(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut Context) {
        if self.led.contains_key(&id) {
            self.candidates.insert(id);
            self.advance(partitions, cx);
        }
    }

    pub fn on_closed(&mut self, id: PartitionId) {
        self.jobs.get_mut(&id).into_iter().for_each(Job::on_closed);
    }

    /// When [`Self::advance`] is due.
    pub fn next_deadline(&self) -> Option<Monotonic> {
        let is_paced = self.jobs.values().any(Job::is_paced);
        is_paced.then(|| self.pacer.ready_at())
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        self.cache.check_invariants(checker);
        invariant!(
            1,
            self.jobs.len() <= JOBS_MAX + STATE_JOBS_MAX,
            "{} jobs are running",
            self.jobs.len()
        );
    }
}

/// Returns the replica and its remote log, if the replica is the working leader of `epoch`.
fn leader<'a>(
    id: PartitionId,
    epoch: LeaderEpoch,
    partitions: &'a mut Partitions,
    cx: &Context,
) -> Option<(&'a mut Replica, RemoteLog)> {
    let is_current = cx.env.image.partition(id)?.leader_epoch == epoch && !cx.env.is_stopping;
    let replica = partitions.get_mut(id).filter(|replica| {
        is_current && replica.is_ready_leader() && replica.log().phase() == LogPhase::Ready
    })?;
    Some((replica, cx.env.image.remote_log(id)?))
}

impl Leadership {
    /// The previous leader may have left an upload or a deletion unfinished. The delay keeps those listings out of the
    /// start of a broker.
    fn new(replica: &Replica, cx: &Context) -> Self {
        let id = replica.partition();
        let config = &cx.env.settings.config;
        let remote = cx.env.image.remote_log(id);
        let mut sweeps = Sweeps::default();
        if let Some(log) = remote {
            sweeps.on_changed(true);
            sweeps.search_from(id, log.end);
        }
        // Leaders that change more often than the interval still search now and then.
        let hasher = SipHasher24::new_with_key(id.topic.bytes());
        let hash = hasher
            .hash(&(u64::from(id.partition.0) << 32 | u64::from(replica.epoch().0)).to_le_bytes());
        Self {
            epoch: replica.epoch(),
            seen: remote.unwrap_or_default(),
            proposal: None,
            topic_state: StateSchedule::default(),
            sweeps,
            next_sweep: cx.now.plus_ms((config.object_grace_ms / 4).min(30_000)),
            next_search: cx
                .now
                .plus_ms(hash % config.object_sweep_interval_ms.max(1)),
            has_swept: false,
            failures: 0,
            next_job: cx.now,
        }
    }

    fn observe(&mut self, log: &RemoteLog) {
        self.proposal.take_if(|proposal| {
            proposal.version != log.version || self.seen.is_stale != log.is_stale
        });
        if log.version != self.seen.version {
            let start = |log: &RemoteLog| log.manifest.map_or(log.start, |manifest| manifest.start);
            self.sweeps.on_changed(start(log) != start(&self.seen));
        }
        self.seen = *log;
    }

    /// Performs the work that needs no store, and therefore continues during an outage.
    fn maintain(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut Context) {
        let remote = cx.env.image.remote_log(id);
        let log = remote.unwrap_or_default();
        self.observe(&log);
        self.repeat_proposal(id, cx);
        self.topic_state.refresh(id, &cx.env.image, cx.now);
        if cx.now >= self.next_search && remote.is_some() {
            self.next_search = cx
                .now
                .plus_ms(cx.env.settings.config.object_sweep_interval_ms);
            self.sweeps.search_from(id, Offset::ZERO);
            self.topic_state.schedule_check();
        }
        let replica = partitions
            .get_mut(id)
            .filter(|replica| replica.is_ready_leader());
        let Some(replica) = replica.filter(|replica| replica.log().phase() == LogPhase::Ready)
        else {
            return;
        };
        let tiering = replica.store.tiering();
        let local_start = replica.log().start();
        if log.is_stale || self.proposal.is_some() {
            return;
        }
        if !tiering.is_enabled {
            if log.has_records() {
                let start = local_start.max(log.start);
                let next = emptied(&log, start, replica.store.epoch_before(start));
                self.sweeps.search_from(id, Offset::ZERO);
                self.propose(id, log.version, next, cx);
            }
            return;
        }
        // A local log start above the remote log predates tiering. If retention deletes a segment that is not uploaded,
        // it deletes the entire remote log too.
        let now = cx.env.now.for_expiry();
        let start = local_start.max(replica.store.retention_start(now, cx));
        if remote.is_none() || start > log.end {
            replica.store.propose_start(start, cx);
        }
    }

    fn next_stage(
        &mut self,
        replica: &mut Replica,
        log: &RemoteLog,
        attempt: u64,
        cx: &mut Context,
    ) -> Option<Stage> {
        if log.is_stale {
            return Some(Stage::Resync(None, false));
        }
        if self.topic_state.is_due() {
            self.topic_state.on_started(cx.now);
            return Some(Stage::State);
        }
        // Sweeps and other jobs alternate, so that neither a long sweep nor its failures stop the uploads.
        let sweeps = self.sweeps.is_due() && cx.now >= self.next_sweep;
        let other =
            (!sweeps || self.has_swept).then(|| self.next_change(replica, log, attempt, cx));
        let stage = other.flatten();
        self.has_swept = sweeps && stage.is_none();
        if !self.has_swept {
            return stage;
        }
        Some(match self.topic_state.take_check() {
            Some(name) => Stage::CheckState(name),
            None => Stage::Sweep(self.sweeps.take_next(), None),
        })
    }

    fn next_change(
        &self,
        replica: &mut Replica,
        log: &RemoteLog,
        attempt: u64,
        cx: &mut Context,
    ) -> Option<Stage> {
        let tiering = replica.store.tiering();
        if !tiering.is_enabled || log.end < replica.log().start() {
            return None;
        }
        let committed = if holds(Rule::CommittedUpload) {
            replica.store.last_stable_offset()
        } else {
            replica.log().durable_end()
        };
        let trims = retention(replica, log.end, cx).is_due(log);
        // An upload also applies retention, unless it keeps failing.
        let uploads = tiering.copies && !(trims && self.failures % 2 == 1);
        let closed = replica.store.closed_segment(log.end, cx);
        if let Some(segment) = closed.filter(|segment| uploads && segment.end <= committed) {
            return Some(Stage::Upload(Box::new(Upload::new(Extent {
                base: log.end,
                end: segment.end,
                epoch: self.epoch,
                attempt,
                max_timestamp_ms: -1,
                last_append_ms: segment.last_append_ms,
                ..Extent::default()
            }))));
        }
        trims.then_some(Stage::Commit(None))
    }

    /// `outcome` is `None` if the job has become obsolete.
    fn on_job_ended(
        &mut self,
        id: PartitionId,
        job: Job,
        outcome: Option<Outcome>,
        cx: &mut Context,
    ) {
        match outcome {
            // The remote log of a topic whose tiering was disabled during the job already has a proposal.
            Some(Outcome::Propose(next)) if self.proposal.is_none() => {
                self.failures = 0;
                self.propose(id, job.version, next, cx);
            }
            Some(Outcome::StateStored | Outcome::Unchanged) => {}
            Some(Outcome::StateLost) => {
                self.topic_state.on_lost();
                self.sweeps.keep_state(None);
            }
            Some(Outcome::Swept(remainder)) => {
                self.sweeps.merge(remainder);

                let pause_ms = if self.sweeps.is_due() {
                    0
                } else {
                    SWEEP_PAUSE_MS
                };
                self.next_sweep = cx.now.plus_ms(pause_ms);
            }
            outcome => {
                self.sweeps.merge(job.sweeps);
                self.sweeps.search_from(id, self.seen.end);
                if outcome.is_some() {
                    cx.counters.store.tier_failures += 1;
                    self.next_job = cx.now.plus_ms(BACKOFF_MS << self.failures.min(3));
                    self.failures = self.failures.saturating_add(1);
                }
            }
        }
    }

    fn propose(&mut self, id: PartitionId, version: u64, next: RemoteLog, cx: &mut Context) {
        self.proposal = Some(Proposal {
            version,
            next,
            repeat_at: cx.now,
        });
        self.repeat_proposal(id, cx);
    }

    fn repeat_proposal(&mut self, id: PartitionId, cx: &mut Context) {
        if let Some(proposal) = self
            .proposal
            .as_mut()
            .filter(|proposal| proposal.repeat_at <= cx.now)
        {
            proposal.repeat_at = cx.now.plus_ms(PROPOSAL_RETRY_MS);
            cx.emit(PartitionEffect::Propose(MetadataRecord::RemoteLogChanged {
                partition: id,
                epoch: self.epoch,
                change: RemoteChange::Replace(proposal.version, proposal.next),
            }));
        }
    }
}
