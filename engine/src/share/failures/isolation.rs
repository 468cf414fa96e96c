//! Reserves a worker in all retry logs of its group, so that a suspect is the only message that it holds.
//!
//! A Kafka or native client fetches from all leaders at once. A message that one of them delivers alone would still
//! expire together with a poison message of another. The log of the suspect therefore *claims* a worker: it asks the
//! group's other logs to lease nothing to it, and repeats that until the worker has settled all it holds. Other workers
//! are not affected.
//!
//! A reservation can be lost, so the lease of a suspect starts as shared. If it expires, the log asks all others again. Only
//! if each of them still has the same reservation was the suspect alone, and the expiry its own failure.
//!
//! Invariants:
//! 1. A log leases nothing to a worker that it keeps reserved. A reservation that is created again after any lease has a
//!    new id, also under another leader.
//! 2. An expiry is confirmed only if every other log has reported the same id before the lease and after the expiry, and held
//!    no lease of the worker the first time.
//! 3. Of the logs that claim one worker, the one with the lowest id prevails.
//! 4. A log has at most one claim, and one reservation for each other log.
//!
//! Only a confirmation is stored. Reservations expire unless they are renewed.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem::take;

use super::reservation_round::{Fingerprint, Round, UNAVAILABLE_WAIT_MS};
use crate::ids::PartitionId;
use crate::mutations::{Rule, holds};
use crate::share::state::State;
use crate::share::tables::entry::{Entry, Phase, Reason};
use crate::share::{
    CallResult, CallToken, SessionLeases, ShareContext, WorkerId, WorkerReservation, WorkerState,
};
use crate::time::Monotonic;

/// The shortest and the longest time that a reservation lasts without a renewal, in milliseconds.
const RESERVATION_MS_MIN: u64 = 5_000;
const RESERVATION_MS_MAX: u64 = 300_000;
/// A reservation lasts this many intervals between renewals.
const RENEWALS_PER_RESERVATION: u64 = 5;
/// The renewals of a claim send about one request in this time, in milliseconds.
const RENEWAL_MS_PER_LOG: u64 = 2;
/// The shortest and the longest interval between checks of the logs in which the worker holds messages, in milliseconds.
const CHECK_INTERVAL_MS_MIN: u64 = 10;
const CHECK_INTERVAL_MS_MAX: u64 = 1_000;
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
#[derive(Debug, Default)]
pub struct Isolation {
    claim: Option<Claim>,
    round: Option<Round>,
    last_token: u64,
    /// The duration of the latest round in which all logs responded, in milliseconds.
    round_ms: u64,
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
    /// The id of the log's latest lease when the reservation was created.
    id: u64,
    expires_at: Monotonic,
}

#[derive(Debug)]
struct Claim {
    worker: WorkerId,
    started_at: Monotonic,
    fetched_at: Monotonic,
    stage: Stage,
    /// The reservations as of the round that made the worker ready. `None` if a log was unavailable.
    fingerprint: Option<Fingerprint>,
    /// The logs that the latest round left waiting for the worker.
    unsettled: Vec<PartitionId>,
    /// The round in progress, if this claim needs its result.
    awaited: Option<Scope>,
    next_round_at: Monotonic,
    /// From this time, the next round asks all logs.
    renewal_at: Monotonic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No round has completed.
    Asking,
    /// The worker holds other messages.
    Draining,
    /// The worker has held nothing since this time.
    Ready(Monotonic),
    /// The worker holds the suspect at this offset.
    Leased(u64),
    /// The lease of the suspect at this offset has expired, and the next round decides whether it was alone.
    Expired(u64),
}

impl Stage {
    fn has_suspect(self) -> bool {
        matches!(self, Self::Leased(_) | Self::Expired(_))
    }
}

/// The logs that a round asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    All,
    Unsettled,
}

/// What a retry log may lease to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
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
    /// Whether the available messages differ between workers.
    pub fn is_active(&self) -> bool {
        self.claim.is_some() || !self.reservations.is_empty()
    }

    pub fn claims(&self, worker: WorkerId) -> bool {
        self.claim
            .as_ref()
            .is_some_and(|claim| claim.worker == worker)
    }

    pub fn memory_bytes(&self) -> usize {
        let unsettled = self.claim.as_ref().map(|claim| claim.unsettled.capacity());
        self.round.as_ref().map_or(0, Round::memory_bytes)
            + unsettled.unwrap_or(0) * size_of::<PartitionId>()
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
            Stage::Leased(_) | Stage::Expired(_) => Standing::Reserved,
            Stage::Ready(_) | Stage::Draining if is_reserved => Standing::Reserved,
            Stage::Ready(_) => Standing::Ready,
            Stage::Draining => Standing::Draining,
        }
    }

    /// Claims an [unclaimed](Standing::Unclaimed) worker, unless the log still waits for another. Returns whether it did.
    pub fn claim(&mut self, worker: WorkerId, now: Monotonic) -> bool {
        let busy_ms = BUSY_WORKER_MS << self.replacements.min(16);
        match self.claim.as_ref().map(|claim| (claim.stage, claim)) {
            None if now >= self.yields_until => {}
            Some((Stage::Ready(since), _)) if now.ms_since(since) >= IDLE_WORKER_MS => {}
            Some((Stage::Draining, claim)) if now.ms_since(claim.started_at) >= busy_ms => {
                self.replacements = self.replacements.saturating_add(1);
            }
            _ => return false,
        }
        self.claim = Some(Claim {
            worker,
            started_at: now,
            fetched_at: now,
            stage: Stage::Asking,
            fingerprint: None,
            unsettled: Vec::new(),
            awaited: None,
            next_round_at: now,
            renewal_at: now,
        });
        true
    }

    /// Ends the claim because no suspect can be leased, unless the worker already holds one.
    pub fn cancel(&mut self) {
        self.claim.take_if(|claim| !claim.stage.has_suspect());
    }

    /// Records that the claimed worker has leased the suspect at `offset`.
    pub fn on_leased(&mut self, offset: u64) {
        let claim = self.claim.as_mut().expect("a suspect has no claim");
        claim.stage = Stage::Leased(offset);
        self.replacements = 0;
    }

    /// The offset of an expired suspect that must stay in the window until the other logs have responded.
    pub fn undecided(&self) -> Option<u64> {
        match self.claim.as_ref()?.stage {
            Stage::Expired(offset) => Some(offset),
            _ => None,
        }
    }

    /// Records that the worker that holds `ended` may have crashed. Must be called before they end.
    pub fn on_session_ended(&mut self, ended: &SessionLeases, state: &State, now: Monotonic) {
        let mut leases = state.window.leases();
        if let Some(lease) = leases.find(|lease| ended.contains(lease.id, lease.session))
            && let Some(worker) = lease.worker
        {
            self.departures.insert(worker, now);
        }
    }

    /// Creates, renews or cancels the reservation of the log `claimant`.
    pub fn reserve(
        &mut self,
        claimant: PartitionId,
        request: Option<WorkerReservation>,
        state: &State,
        cx: &ShareContext,
    ) -> (WorkerState, u64) {
        let previous = self.reservations.remove(&claimant);
        let Some(request) = request else {
            return (WorkerState::Idle, 0);
        };
        let (worker, duration_ms) = (request.worker, request.duration_ms.min(RESERVATION_MS_MAX));
        let renewed = previous.filter(|reservation| reservation.worker == worker);
        let id = renewed.map_or(state.progress.last_lease, |renewed| renewed.id);
        let reservation = Reservation {
            worker,
            id,
            expires_at: cx.now.monotonic.plus_ms(duration_ms),
        };
        self.reservations.insert(claimant, reservation);
        let own = self.claim.as_ref().filter(|claim| claim.worker == worker);
        let mut rivals = self.claimants(worker).chain(own.map(|_| cx.log));
        if rivals.any(|rival| rival < claimant) || self.departures.contains_key(&worker) {
            (WorkerState::Unavailable, id)
        } else {
            (local_state(worker, state), id)
        }
    }

    pub fn on_response(&mut self, token: CallToken, result: CallResult, cx: &ShareContext) {
        if let Some(round) = &mut self.round {
            round.on_response(token, result, cx);
        }
    }

    /// Ends the claim and the reservations that are over, and sends the requests that are due. Must be called between
    /// the end of a lease and the copy of its failed message.
    pub fn poll(&mut self, state: &mut State, cx: &mut ShareContext) {
        let now = cx.now.monotonic;
        self.reservations
            .retain(|_, reservation| now < reservation.expires_at);
        self.departures
            .retain(|_, departed_at| now.ms_since(*departed_at) < DEPARTED_WORKER_MS);
        self.claim.take_if(|claim| !claim.follow(state, cx));
        self.advance_round(state, cx);
        while self.round.is_none() && self.next_round_at(now).is_some_and(|due| due <= now) {
            self.start_round(state, cx);
            self.advance_round(state, cx);
        }
    }

    pub fn next_wake(&self, now: Monotonic) -> Option<Monotonic> {
        let round = self.round.as_ref().map(|round| round.deadline);
        let expiries = self.reservations.values();
        expiries
            .map(|reservation| reservation.expires_at)
            .chain(round.or_else(|| self.next_round_at(now)))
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
        let now = cx.now.monotonic;
        let topics = cx.source_topic().into_iter().flat_map(|source| {
            cx.image
                .retry_topics_of(&source.tenant, &cx.subscription.group)
        });
        let logs = topics.flat_map(|topic| topic.iter().map(|(log, _)| log));
        let mut logs = Vec::from_iter(logs.filter(|log| *log != cx.log));
        let Some(claim) = &mut self.claim else {
            // All logs of a group may claim one worker at once. Those that yield have asked only a few others.
            let last = self.announced_through.take();
            logs.retain(|log| last.is_some_and(|last| *log <= last));
            self.round = Some(Round::new(None, logs, WorkerState::Idle, now));
            return;
        };
        // A reservation must outlast several rounds, however long they take.
        let interval_ms = (RENEWAL_MS_PER_LOG * logs.len() as u64).max(2 * self.round_ms);
        let duration_ms =
            (RENEWALS_PER_RESERVATION * interval_ms).clamp(RESERVATION_MS_MIN, RESERVATION_MS_MAX);
        if now < claim.renewal_at {
            claim.awaited = Some(Scope::Unsettled);
            logs = take(&mut claim.unsettled);
        } else {
            claim.awaited = Some(Scope::All);
            claim.renewal_at = now.plus_ms(duration_ms / RENEWALS_PER_RESERVATION);
        }
        let reservation = WorkerReservation {
            worker: claim.worker,
            duration_ms,
        };
        let worker_state = local_state(claim.worker, state);
        self.round = Some(Round::new(Some(reservation), logs, worker_state, now));
    }

    fn advance_round(&mut self, state: &mut State, cx: &mut ShareContext) {
        let Some(round) = &mut self.round else {
            return;
        };
        let claim = self.claim.as_ref().filter(|claim| claim.awaited.is_some());
        let must_yield = round.worker_state == WorkerState::Unavailable
            && claim.is_some_and(|claim| !claim.stage.has_suspect());
        if must_yield || (claim.is_none() && round.reservation.is_some()) {
            round.skip_remaining();
        }
        let asked = round.advance(&mut self.last_token, cx);
        if round.reservation.is_some() {
            self.announced_through = self.announced_through.max(asked);
        }
        let now = cx.now.monotonic;
        if let Some(round) = self.round.take_if(|round| round.is_finished())
            && let Some(claim) = &mut self.claim
            && let Some(scope) = claim.awaited.take()
        {
            if scope == Scope::All && round.fingerprint.is_some() {
                self.round_ms = now.ms_since(round.started_at);
            }
            if must_yield {
                self.claim = None;
                self.yields_until = now.plus_ms(YIELD_MS);
            } else if let Stage::Expired(offset) = claim.stage {
                let was_alone =
                    claim.fingerprint.is_some() && claim.fingerprint == round.fingerprint;
                if was_alone || !holds(Rule::IsolationConfirmed) {
                    confirm_expiry(offset, state, cx);
                }
                self.claim = None;
            } else {
                claim.on_round(round, scope, now);
            }
        }
    }
}

impl Claim {
    /// Follows the lease of the suspect. Returns whether the claim continues.
    fn follow(&mut self, state: &State, cx: &ShareContext) -> bool {
        let now = cx.now.monotonic;
        let (Stage::Leased(offset) | Stage::Expired(offset)) = self.stage else {
            return state
                .parked
                .due(Reason::Retry, cx.now.wall.0)
                .next()
                .is_some()
                && now.ms_since(self.fetched_at) < ABSENT_WORKER_MS;
        };
        let is_leased = self.stage == Stage::Leased(offset);
        match state.window.get(offset).map(|_| state.window.phase(offset)) {
            Some(Phase::Leased(lease)) => is_leased && lease.worker == Some(self.worker),
            Some(Phase::Failed(delivery))
                if delivery.is_shared_expiry() && delivery.lease.worker == Some(self.worker) =>
            {
                if is_leased {
                    // A round in progress may have responses from before the expiry.
                    self.stage = Stage::Expired(offset);
                    self.awaited = None;
                    self.next_round_at = now;
                    self.renewal_at = now;
                }
                true
            }
            // The suspect was returned unprocessed, and the worker's next fetch can take it.
            None if is_leased && state.parked.get(offset).is_some() => {
                self.stage = Stage::Ready(now);
                true
            }
            _ => false,
        }
    }

    fn on_round(&mut self, round: Round, scope: Scope, now: Monotonic) {
        self.next_round_at = self.renewal_at;
        if self.stage.has_suspect() {
            return;
        }
        let age_ms = now.ms_since(self.started_at);
        let awaits_log = round.fingerprint.is_none() && age_ms < UNAVAILABLE_WAIT_MS;
        if round.worker_state != WorkerState::Idle || awaits_log {
            let interval_ms = (age_ms / 4).clamp(CHECK_INTERVAL_MS_MIN, CHECK_INTERVAL_MS_MAX);
            self.next_round_at = now.plus_ms(interval_ms);
            self.stage = Stage::Draining;
            self.unsettled = round.unsettled;
        } else if scope == Scope::Unsettled {
            self.next_round_at = now;
            self.renewal_at = now;
        } else {
            self.fingerprint = round.fingerprint;
            if !matches!(self.stage, Stage::Ready(_)) {
                self.stage = Stage::Ready(now);
            }
        }
    }
}

/// Records that the worker of the expired suspect at `offset` held no other message.
fn confirm_expiry(offset: u64, state: &mut State, cx: &mut ShareContext) {
    if let Some(row) = state.window.get(offset)
        && let Phase::Failed(mut delivery) = state.window.phase(offset)
    {
        delivery.lease.is_shared = false;
        state.write(Entry::Row(offset, row, Phase::Failed(delivery)));
        state.end_transition(cx);
    }
}

fn local_state(worker: WorkerId, state: &State) -> WorkerState {
    if state
        .window
        .leases()
        .any(|lease| lease.worker == Some(worker))
    {
        WorkerState::Busy
    } else {
        WorkerState::Idle
    }
}
