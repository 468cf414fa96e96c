//! Reserves a worker in all retry logs of its group, so that a suspect is the only message that it holds.
//!
//! A Kafka or native client fetches from all leaders at once. A message that one of them delivers alone would still
//! expire together with a poison message of another. The log of the suspect therefore *claims* a worker: it asks the
//! group's other logs to lease nothing to it, and repeats that until the worker has settled all it holds. Other workers
//! are not affected.
//!
//! Invariants:
//! 1. A suspect is leased to a claimed worker only while every log that responds has a reservation for that worker and
//!    no lease of it.
//! 2. Of the logs that claim one worker, the one with the lowest id prevails.
//! 3. A log has at most one claim, and one reservation for each other log.
//!
//! Nothing is stored. Reservations expire unless they are renewed, and a new leader excuses the leases of its predecessor.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::entry::Phase;
use super::state::State;
use crate::ids::PartitionId;
use crate::request::{Request, RequestResult, Response};
use crate::share::{
    CallToken, SessionId, ShareAction, ShareContext, ShareEffect, ShareResponse, WorkerId,
    WorkerState,
};
use crate::time::Monotonic;

/// How long a reservation lasts without a renewal, in milliseconds.
const RESERVATION_MS: u64 = 5_000;
/// The shortest and the longest interval between rounds, in milliseconds.
const ROUND_INTERVAL_MS_MIN: u64 = 10;
const ROUND_INTERVAL_MS_MAX: u64 = 1_000;
/// Maximum number of requests in flight.
const CALLS_MAX: usize = 32;
/// After this time, a claim proceeds without the logs that are unavailable, in milliseconds. They lease nothing either.
const UNAVAILABLE_WAIT_MS: u64 = 5_000;
/// The delay after a worker was unavailable for a claim, in milliseconds.
const YIELD_MS: u64 = 100;
/// Another worker can take the place of one that holds nothing and does not fetch for this long, in milliseconds.
const IDLE_WORKER_MS: u64 = 1_000;
/// The same for a worker that still holds messages. It doubles with each replacement, so that slow workers finish too.
const BUSY_WORKER_MS: u64 = 2_000;
/// A claim ends if its worker does not fetch for this long, in milliseconds: Kafka's default `max.poll.interval.ms`.
const ABSENT_WORKER_MS: u64 = 300_000;

/// How long a worker cannot be claimed after a session of it has ended with unsettled messages, in milliseconds. Its
/// fetches from other brokers are still waiting, and would lease a suspect that nobody processes.
const DEPARTED_WORKER_MS: u64 = 10_000;

/// The claim of one retry log, and the reservations that it keeps for others.
#[derive(Debug)]
pub(super) struct Isolation {
    log: PartitionId,
    claim: Option<Claim>,
    round: Option<Round>,
    /// The highest log that may have a reservation of this log.
    announced_through: Option<PartitionId>,
    reservations: BTreeMap<PartitionId, Reservation>,
    /// When each worker departed. Every entry stands for at least one lease.
    departures: BTreeMap<WorkerId, Monotonic>,
    yields_until: Monotonic,
    /// The number of busy workers that were replaced since the last lease.
    replacements: u32,
}

#[derive(Debug)]
struct Reservation {
    worker: WorkerId,
    expires_at: Monotonic,
}

#[derive(Debug)]
struct Claim {
    worker: WorkerId,
    started_at: Monotonic,
    fetched_at: Monotonic,
    next_round_at: Monotonic,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No round has completed.
    Asking,
    /// The worker holds other messages.
    Draining,
    /// The worker holds nothing, and the reservations last at least until `until`.
    Ready { since: Monotonic, until: Monotonic },
    /// The worker holds the suspect at this offset.
    Leased(u64),
}

/// One request to each other log of the group.
#[derive(Debug)]
struct Round {
    /// `None` cancels the reservations.
    worker: Option<WorkerId>,
    started_at: Monotonic,
    /// In descending order, so that a log that must yield learns it from the first responses.
    remaining: Vec<PartitionId>,
    in_flight: usize,
    result: WorkerState,
    has_errors: bool,
}

/// What a retry log may lease to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// Anything but an isolated suspect.
    Unclaimed,
    /// Nothing, until responses arrive.
    Asking,
    /// Nothing, until it has settled other messages.
    Draining,
    /// Only an isolated suspect.
    Ready,
    /// Nothing, until it has settled a suspect.
    Reserved,
}

impl Isolation {
    pub const TOKEN: CallToken = CallToken(u64::MAX - 8);

    pub fn new(log: PartitionId) -> Self {
        Self {
            log,
            claim: None,
            round: None,
            announced_through: None,
            reservations: BTreeMap::new(),
            departures: BTreeMap::new(),
            yields_until: Monotonic(0),
            replacements: 0,
        }
    }

    /// Whether the available messages differ between workers.
    pub fn is_active(&self) -> bool {
        self.claim.is_some() || !self.reservations.is_empty()
    }

    pub fn memory_bytes(&self) -> usize {
        let remaining = self.round.as_ref().map(|round| round.remaining.capacity());
        remaining.unwrap_or(0) * size_of::<PartitionId>()
            + self.departures.len() * 2 * size_of::<(WorkerId, Monotonic)>()
            + self.reservations.len() * 2 * size_of::<(PartitionId, Reservation)>()
    }

    /// Records a fetch of `worker`, and returns what it may lease.
    pub fn on_fetch(&mut self, worker: WorkerId, now: Monotonic) -> Standing {
        let is_reserved = self.claimants(worker).next().is_some();
        let Some(claim) = self.claim.as_mut().filter(|claim| claim.worker == worker) else {
            return if is_reserved {
                Standing::Reserved
            } else {
                Standing::Unclaimed
            };
        };
        claim.fetched_at = now;
        match claim.stage {
            Stage::Asking => Standing::Asking,
            Stage::Leased(_) => Standing::Reserved,
            Stage::Ready { .. } | Stage::Draining if is_reserved => Standing::Reserved,
            Stage::Ready { until, .. } if now < until => Standing::Ready,
            Stage::Ready { .. } | Stage::Draining => Standing::Draining,
        }
    }

    /// Claims an [unclaimed](Standing::Unclaimed) worker, unless the log still waits for another. Returns whether it did.
    pub fn claim(&mut self, worker: WorkerId, now: Monotonic) -> bool {
        let busy_ms = BUSY_WORKER_MS << self.replacements.min(16);
        match self.claim.as_ref().map(|claim| (claim.stage, claim)) {
            None if now >= self.yields_until => {}
            Some((Stage::Ready { since, .. }, _)) if now.ms_since(since) >= IDLE_WORKER_MS => {}
            Some((Stage::Draining, claim)) if now.ms_since(claim.started_at) >= busy_ms => {
                self.replacements = self.replacements.saturating_add(1);
            }
            _ => return false,
        }
        self.claim = Some(Claim {
            worker,
            started_at: now,
            fetched_at: now,
            next_round_at: now,
            stage: Stage::Asking,
        });
        true
    }

    /// Ends the claim because no suspect can be leased, unless the worker already holds one.
    pub fn cancel(&mut self) {
        self.claim
            .take_if(|claim| !matches!(claim.stage, Stage::Leased(_)));
    }

    /// Records that the claimed worker has leased the suspect at `offset`.
    pub fn on_leased(&mut self, offset: u64) {
        let claim = self.claim.as_mut().expect("a suspect has no claim");
        claim.stage = Stage::Leased(offset);
        self.replacements = 0;
    }

    /// Records that the worker of `session` may have crashed. Must be called before its leases end.
    pub fn on_session_ended(&mut self, session: SessionId, state: &State, now: Monotonic) {
        let mut leases = state.window.leased().map(|(_, _, lease)| lease);
        if let Some(lease) = leases.find(|lease| lease.session == Some(session))
            && let Some(worker) = lease.worker
        {
            self.departures.insert(worker, now);
        }
    }

    /// Replaces the reservation of the log `claimant`, and returns the state of the worker in this log.
    pub fn reserve(
        &mut self,
        claimant: PartitionId,
        worker: Option<WorkerId>,
        state: &State,
        now: Monotonic,
    ) -> WorkerState {
        let Some(worker) = worker else {
            self.reservations.remove(&claimant);
            return WorkerState::Idle;
        };
        let expires_at = now.plus_ms(RESERVATION_MS);
        self.reservations
            .insert(claimant, Reservation { worker, expires_at });
        let own = self.claim.as_ref().filter(|claim| claim.worker == worker);
        let mut rivals = self.claimants(worker).chain(own.map(|_| self.log));
        if rivals.any(|rival| rival < claimant) || self.departures.contains_key(&worker) {
            WorkerState::Unavailable
        } else {
            local_state(worker, state)
        }
    }

    pub fn on_response(&mut self, result: &RequestResult) {
        let Some(round) = &mut self.round else {
            return;
        };
        round.in_flight = round.in_flight.saturating_sub(1);
        if let Ok(Response::Share(response)) = result
            && let ShareResponse::Reserved(state) = **response
        {
            round.result = round.result.max(state);
        } else {
            round.has_errors = true;
        }
    }

    /// Ends the claim and the reservations that are over, and sends the requests that are due.
    pub fn poll(&mut self, state: &State, cx: &mut ShareContext) {
        let now = cx.now.monotonic;
        self.reservations
            .retain(|_, reservation| now < reservation.expires_at);
        self.departures
            .retain(|_, departed_at| now.ms_since(*departed_at) < DEPARTED_WORKER_MS);
        self.claim.take_if(|claim| claim.is_over(state, cx));
        self.advance_round(cx);
        if self.round.is_none() && self.next_round_at(now).is_some_and(|due| due <= now) {
            self.start_round(state, cx);
            self.advance_round(cx);
        }
    }

    pub fn next_wake(&self, now: Monotonic) -> Option<Monotonic> {
        let expiries = self.reservations.values();
        expiries
            .map(|reservation| reservation.expires_at)
            .chain(self.next_round_at(now).filter(|_| self.round.is_none()))
            .chain(Some(self.yields_until).filter(|until| now < *until))
            .min()
    }

    fn claimants(&self, worker: WorkerId) -> impl Iterator<Item = PartitionId> {
        self.reservations
            .iter()
            .filter(move |(_, reservation)| reservation.worker == worker)
            .map(|(claimant, _)| *claimant)
    }

    fn next_round_at(&self, now: Monotonic) -> Option<Monotonic> {
        match &self.claim {
            Some(claim) => Some(claim.next_round_at),
            None => self.announced_through.map(|_| now),
        }
    }

    fn start_round(&mut self, state: &State, cx: &ShareContext) {
        let worker = self.claim.as_ref().map(|claim| claim.worker);
        let mut remaining = Vec::new();
        if let Some(source) = cx.image.topic(cx.subscription.source) {
            let group = &cx.subscription.group;
            for topic in cx.image.retry_topics_of(&source.tenant, group) {
                remaining.extend(topic.iter().map(|(log, _)| log));
            }
        }
        remaining.retain(|log| *log != self.log);
        if worker.is_none() {
            // All logs of a group may claim one worker at once. Those that yield have asked only a few others.
            let last = self.announced_through.take();
            remaining.retain(|log| Some(*log) <= last);
        }
        remaining.sort_unstable_by(|a, b| b.cmp(a));
        self.round = Some(Round {
            worker,
            started_at: cx.now.monotonic,
            remaining,
            in_flight: 0,
            result: worker.map_or(WorkerState::Idle, |worker| local_state(worker, state)),
            has_errors: false,
        });
    }

    fn advance_round(&mut self, cx: &mut ShareContext) {
        let Some(round) = &mut self.round else {
            return;
        };
        let is_leased = |claim: &Claim| matches!(claim.stage, Stage::Leased(_));
        let must_yield =
            round.result == WorkerState::Unavailable && !self.claim.as_ref().is_some_and(is_leased);
        if must_yield {
            round.remaining.clear();
        }
        while round.in_flight < CALLS_MAX
            && let Some(target) = round.remaining.pop()
        {
            let request = Request::Share(target, ShareAction::Reserve(self.log, round.worker));
            cx.effects
                .push(ShareEffect::Call(Self::TOKEN, target, request));
            round.in_flight += 1;
            if round.worker.is_some() {
                self.announced_through = self.announced_through.max(Some(target));
            }
        }
        let now = cx.now.monotonic;
        if let Some(round) = self.round.take_if(|round| round.in_flight == 0)
            && let Some(claim) = &mut self.claim
            && round.worker == Some(claim.worker)
            && round.started_at >= claim.started_at
        {
            if must_yield {
                self.claim = None;
                self.yields_until = now.plus_ms(YIELD_MS);
            } else {
                claim.on_round(&round, now);
            }
        }
    }
}

impl Claim {
    fn is_over(&self, state: &State, cx: &ShareContext) -> bool {
        match self.stage {
            Stage::Leased(offset) => !state.window.find(offset).is_some_and(
                |(_, run)| matches!(run.phase, Phase::Leased(lease) if lease.worker == Some(self.worker)),
            ),
            _ => {
                state.parked.due(cx.now.wall.0).next().is_none()
                    || cx.now.monotonic.ms_since(self.fetched_at) >= ABSENT_WORKER_MS
            }
        }
    }

    fn on_round(&mut self, round: &Round, now: Monotonic) {
        let age_ms = now.ms_since(self.started_at);
        let is_idle = round.result == WorkerState::Idle
            && (!round.has_errors || age_ms >= UNAVAILABLE_WAIT_MS);
        let until = round.started_at.plus_ms(RESERVATION_MS);
        self.stage = match self.stage {
            Stage::Leased(offset) => Stage::Leased(offset),
            _ if !is_idle => Stage::Draining,
            Stage::Ready { since, .. } => Stage::Ready { since, until },
            Stage::Asking | Stage::Draining => Stage::Ready { since: now, until },
        };
        let interval_ms = match self.stage {
            Stage::Draining => (age_ms / 4).clamp(ROUND_INTERVAL_MS_MIN, ROUND_INTERVAL_MS_MAX),
            _ => ROUND_INTERVAL_MS_MAX,
        };
        self.next_round_at = now.plus_ms(interval_ms);
    }
}

fn local_state(worker: WorkerId, state: &State) -> WorkerState {
    let mut leased = state.window.leased();
    if leased.any(|(_, _, lease)| lease.worker == Some(worker)) {
        WorkerState::Busy
    } else {
        WorkerState::Idle
    }
}
