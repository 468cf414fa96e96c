//! Ends and extends leases.
//!
//! A worker can hold a *run* of consecutive messages of one key.
//!
//! Invariants:
//! 1. A settlement is validated for all of its offsets before it changes any of them.
//! 2. Only the first message of a run can be acknowledged or fail. If it fails, or if any message of the run is returned, the
//!    later ones are *recalled*: they wait again, with all their attempts.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use super::Budget;
use super::copies::Copies;
use super::entry::{
    Entry, FailedDelivery, KeyHash, Lease, Phase, Reason, Run, SettledRange, SettlementKind,
};
use super::state::State;
use super::window::LeasedRun;
use crate::limits::{DELAY_MS_MAX, LEASE_MS};
use crate::mutations::{Rule, holds};
use crate::rejection::Rejection;
use crate::share::{
    ERROR_BYTES_MAX, ErrorClass, Failure, Holder, Outcome, SessionEnd, SessionLeases, Settled,
    Settlement, ShareContext,
};

/// The most keys that are remembered in [`State::expired_runs`].
const EXPIRED_RUNS_MAX: usize = 1_024;

/// Leased messages of one run of the window.
struct Held {
    first: u64,
    run: Run,
    lease: Lease,
}

impl Held {
    fn new(LeasedRun { first, run, lease }: LeasedRun<'_>) -> Self {
        Self {
            first,
            run: run.clone(),
            lease,
        }
    }

    fn set_phase(&self, phase: Phase, state: &mut State) {
        state.write(Entry::Run(self.first, self.run.with(self.run.count, phase)));
    }

    fn fail(&self, failure: Failure, state: &mut State, cx: &ShareContext) {
        let delivery = FailedDelivery {
            lease: self.lease,
            at_ms: cx.now.wall.0,
            failure,
        };
        self.set_phase(Phase::Failed(Box::new(delivery)), state);
        recall(self.run.key, self.first + 1, state);
    }

    /// Makes the messages available again, without counting the attempt.
    fn give_back(&self, state: &mut State) {
        if self.run.is_parked {
            state.write(Entry::RunRemoved(self.first, self.run.count));
        } else {
            self.set_phase(Phase::Pending, state);
        }
        if self.first < state.progress.purged_below {
            state.restart_purge();
        }
    }

    /// Whether an earlier message of the run is still leased.
    fn has_predecessor(&self, state: &State) -> bool {
        let oldest = state.window.outstanding(self.run.key);
        oldest.is_some_and(|oldest| oldest < self.first)
    }

    fn expire(&self, error: &str, delay_ms: Option<u64>, state: &mut State, cx: &mut ShareContext) {
        let key = self.run.key;
        // The worker has extended only the message that it is processing, and has not reached this one.
        if self.has_predecessor(state) {
            recall(key, self.first, state);
            return state.end_transition(cx);
        }
        // Any message of the run may have crashed the worker, before it reported the earlier ones.
        let rest = state.window.leased_from(key, self.first + 1);
        if let Some(last) = rest.last().map(|leased| leased.first) {
            if state.expired_runs.len() == EXPIRED_RUNS_MAX {
                state.expired_runs.pop_first();
            }
            state.expired_runs.insert(key, last);
        }
        state.progress.totals.leases_expired += u64::from(self.run.count);
        self.fail(
            Failure {
                class: ErrorClass::LeaseExpired,
                error: error.into(),
                delay_ms,
            },
            state,
            cx,
        );
        state.end_transition(cx);
    }

    fn settle(&self, outcome: &Outcome, state: &mut State, copies: &mut Copies, cx: &ShareContext) {
        let first = self.first;
        let count = self.run.count;
        match outcome {
            Outcome::Ack => {
                state.progress.totals.acked += u64::from(count);
                let is_retry = self.lease.attempt > 1;
                state
                    .outage
                    .on_acknowledged(count, is_retry, cx.now.monotonic);
                if state.expired_runs.get(&self.run.key) == Some(&first) {
                    state.expired_runs.remove(&self.run.key);
                }
                if let Some(parked) = state.parked.get(first) {
                    copies.take(parked.copy);
                    state.write(Entry::Unparked(first));
                }
                state.write(Entry::RunRemoved(first, count));
            }
            Outcome::Nack(failure) => {
                state.progress.totals.nacked += u64::from(count);
                if suggests_outage(failure) {
                    state.outage.on_failed(first..self.run.end(first), cx);
                }
                let error = prefix(&failure.error, ERROR_BYTES_MAX).into();
                self.fail(Failure { error, ..*failure }, state, cx);
            }
            Outcome::Extend(_) => self.set_phase(Phase::Leased(self.lease), state),
            Outcome::Return => {
                recall(self.run.key, first + 1, state);
                self.give_back(state);
            }
        }
    }
}

/// Takes back the leased messages of `key` from `offset` (invariant 2).
fn recall(key: KeyHash, offset: u64, state: &mut State) {
    let rest = state.window.leased_from(key, offset);
    for held in Vec::from_iter(rest.map(Held::new)) {
        held.give_back(state);
        record(&held, SettlementKind::Recall, offset, state);
    }
}

/// Applies settlements in offset order, and returns their results in the given order. HTTP has one for each message, so
/// consecutive ones are merged.
pub(super) fn settle_all(
    settlements: &[Settlement],
    state: &mut State,
    copies: &mut Copies,
    cx: &mut ShareContext,
) -> Vec<Result<Settled, Rejection>> {
    let continues = |a: &usize, b: &usize| {
        let [a, b] = [a, b].map(|index| &settlements[*index]);
        (a.count, b.count) == (1, 1)
            && a.first.0.checked_add(1) == Some(b.first.0)
            && a.holder == b.holder
            && a.outcome == b.outcome
    };
    let mut order = Vec::from_iter(0..settlements.len());
    order.sort_by_key(|index| settlements[*index].first);
    let mut results = vec![Ok(Settled::Applied); settlements.len()];
    for group in order.chunk_by(continues) {
        if group.len() > 1
            && let merged = (Settlement {
                count: group.len() as u32,
                ..settlements[group[0]].clone()
            })
            && find_held(&merged, None, state).is_ok()
            && settle(&merged, state, copies, cx).is_ok()
        {
            continue;
        }
        for &index in group {
            results[index] = settle(&settlements[index], state, copies, cx);
        }
    }
    results
}

fn settle(
    settlement: &Settlement,
    state: &mut State,
    copies: &mut Copies,
    cx: &mut ShareContext,
) -> Result<Settled, Rejection> {
    let kind = validate(settlement)?;
    let held = find_held(settlement, kind, state);
    let may_be_newer = match settlement.holder {
        Holder::Receipt(lease) => lease.0 > state.progress.last_lease,
        Holder::Session(_) => true,
    };
    let is_held = held.as_ref().is_ok_and(|held| !held.is_empty());
    if may_be_newer && !is_held && state.journal.batch_bytes() == 0 {
        // A deposed leader does not know the leases of its successor. It cannot commit this entry, so
        // it never reports them as stale or already settled.
        state.write(Entry::Progress(state.progress.clone()));
    }
    if held.is_err() {
        note_late_failure(settlement, state, cx);
    }
    let mut held = held?;
    if let Outcome::Extend(duration_ms) = settlement.outcome {
        held.iter_mut()
            .try_for_each(|part| extend(&mut part.lease, duration_ms, cx))?;
    }
    let overtakes = |part: &Held| {
        let oldest = state.window.outstanding(part.run.key);
        oldest.is_some_and(|oldest| oldest < settlement.first.0)
    };
    if matches!(settlement.outcome, Outcome::Ack | Outcome::Nack(_))
        && held.iter().any(overtakes)
        && holds(Rule::RunSettledInOrder)
    {
        return Err(Rejection::SettledOutOfOrder);
    }
    for part in &held {
        // An earlier part has recalled it.
        if state.window.leased_at(part.first).is_none() {
            continue;
        }
        part.settle(&settlement.outcome, state, copies, cx);
        if let Some(kind) = kind {
            record(part, kind, settlement.first.0, state);
        }
        state.end_transition(cx);
    }
    Ok(if held.is_empty() {
        Settled::Duplicate
    } else {
        Settled::Applied
    })
}

/// A worker whose calls time out reports its failures after their leases have expired. They are signs of an outage all the same.
fn note_late_failure(settlement: &Settlement, state: &mut State, cx: &ShareContext) {
    let first = settlement.first.0;
    let parked = state.parked.get(first);
    let has_failed = parked.is_some_and(|row| row.reason == Reason::Retry);
    if let Outcome::Nack(failure) = &settlement.outcome
        && suggests_outage(failure)
        && has_failed
    {
        state.outage.on_failed(first..first + 1, cx);
    }
}

/// A worker that chooses the delay handles the cause itself.
fn suggests_outage(failure: &Failure) -> bool {
    failure.class == ErrorClass::Transient && failure.delay_ms.is_none()
}

/// Adds `part` to the recent settlements. Adjacent parts from offset `start` share one entry.
fn record(part: &Held, kind: SettlementKind, start: u64, state: &mut State) {
    let Lease {
        id: lease, session, ..
    } = part.lease;
    // A session may lease a recalled message again, and must not mistake the recall for the outcome of that lease.
    let session = if kind == SettlementKind::Recall {
        None
    } else {
        session
    };
    let mut range = SettledRange {
        lease,
        session,
        first: part.first,
        count: part.run.count,
        kind,
    };
    if let Some((_, last)) = state.recent.next(state.progress.last_settlement)
        && (last.lease, last.kind) == (lease, kind)
        && last.first >= start
        && last.first + u64::from(last.count) == range.first
    {
        range.first = last.first;
        range.count += last.count;
    } else {
        state.progress.last_settlement += 1;
    }
    state.write(Entry::Settled(state.progress.last_settlement, range));
}

/// Returns `None` for an extension.
fn validate(settlement: &Settlement) -> Result<Option<SettlementKind>, Rejection> {
    match &settlement.outcome {
        _ if settlement.count == 0 => Err(Rejection::InvalidRequest),
        Outcome::Ack => Ok(Some(SettlementKind::Ack)),
        Outcome::Return => Ok(Some(SettlementKind::Return)),
        Outcome::Extend(duration_ms) if LEASE_MS.contains(duration_ms) => Ok(None),
        Outcome::Extend(_) => Err(Rejection::InvalidLease),
        Outcome::Nack(failure) if failure.delay_ms.is_some_and(|ms| ms > DELAY_MS_MAX) => {
            Err(Rejection::InvalidDelay)
        }
        Outcome::Nack(failure) => match failure.class {
            ErrorClass::Transient => Ok(Some(SettlementKind::Release)),
            ErrorClass::Permanent => Ok(Some(SettlementKind::Reject)),
            ErrorClass::LeaseExpired => Err(Rejection::InvalidRequest),
        },
    }
}

/// The leased messages of a settlement. The holder must have settled the others in the same way.
fn find_held(
    settlement: &Settlement,
    kind: Option<SettlementKind>,
    state: &State,
) -> Result<Vec<Held>, Rejection> {
    let is_holder = |lease: &Lease| match settlement.holder {
        Holder::Receipt(id) => lease.id == id || (!holds(Rule::ReceiptOfLease) && id < lease.id),
        Holder::Session(session) => lease.session == Some(session),
    };
    let mut offset = settlement.first.0;
    let end = offset
        .checked_add(settlement.count.into())
        .ok_or(Rejection::StaleReceipt)?;
    let mut held = Vec::new();
    while offset < end {
        if let Some((first, run)) = state.window.find(offset)
            && let Phase::Leased(lease) = run.phase
            && is_holder(&lease)
        {
            let count = run.end(first).min(end) - offset;
            held.push(Held {
                first: offset,
                run: run.with(count as u32, Phase::Pending),
                lease,
            });
            offset += count;
        } else if let Some(range) = state.recent.find(settlement.holder, offset)
            && is_repeated(range.kind, kind)
        {
            // A session may hold later offsets of that range again.
            let next_run = state.window.next(offset + 1).map_or(u64::MAX, |run| run.0);
            offset = next_run.min(range.first + u64::from(range.count));
        } else {
            return Err(Rejection::StaleReceipt);
        }
    }
    Ok(held)
}

/// Whether a settlement of `kind` asks for what has already happened.
fn is_repeated(earlier: SettlementKind, kind: Option<SettlementKind>) -> bool {
    match kind {
        // A Kafka worker must settle every message, also the rest of a failed run.
        Some(SettlementKind::Release | SettlementKind::Return)
            if earlier == SettlementKind::Recall =>
        {
            true
        }
        kind => kind == Some(earlier),
    }
}

/// An extension is granted in full or not at all, because the worker relies on the new deadline.
fn extend(lease: &mut Lease, duration_ms: u32, cx: &ShareContext) -> Result<(), Rejection> {
    let now = cx.now.monotonic;
    let elapsed_ms = lease.total_ms.saturating_sub(lease.deadline.ms_since(now));
    lease.total_ms = elapsed_ms.saturating_add(duration_ms.into());
    if lease.total_ms > cx.policy.lease_total_ms_max && holds(Rule::LeaseLimit) {
        return Err(Rejection::LeaseLimitReached);
    }
    lease.duration_ms = duration_ms;
    lease.deadline = now.plus_ms(duration_ms.into());
    Ok(())
}

pub(super) fn expire_leases(state: &mut State, budget: &mut Budget, cx: &mut ShareContext) {
    while !budget.is_spent() {
        let next = state.window.leased().next();
        let Some(held) = next
            .filter(|leased| leased.lease.deadline <= cx.now.monotonic)
            .map(Held::new)
        else {
            return;
        };
        held.expire("the lease expired", None, state, cx);
        budget.spend_row(0);
    }
}

/// The attempts count even after an orderly close, because a worker that exits on a poison message
/// usually closes its consumer.
pub(super) fn end_session(
    leases: &SessionLeases,
    end: SessionEnd,
    state: &mut State,
    cx: &mut ShareContext,
) {
    if end == SessionEnd::Disconnected && cx.policy.contract.is_ordered() {
        return;
    }
    let leased = state
        .window
        .leased()
        .filter(|leased| leases.contains(leased.lease.id, leased.lease.session));
    let mut all = Vec::from_iter(leased.map(Held::new));
    all.sort_unstable_by_key(|held| held.first);
    for held in all {
        // The first message of its run has recalled it otherwise.
        if state.window.leased_at(held.first).is_some() {
            held.expire("the share session ended", Some(0), state, cx);
        }
    }
}

/// The longest prefix of at most `bytes_max` bytes.
pub(super) fn prefix(text: &str, bytes_max: usize) -> &str {
    (0..=bytes_max.min(text.len()))
        .rev()
        .find_map(|end| text.get(..end))
        .unwrap_or_default()
}
