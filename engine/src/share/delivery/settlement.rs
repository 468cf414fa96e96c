//! Ends and extends leases.
//!
//! A worker can hold a *run* of consecutive messages of one key.
//!
//! Invariants:
//! 1. A settlement is validated for all of its offsets before it changes any of them.
//! 2. Only the first message of a run can be acknowledged, fail or be deferred. If it fails or is deferred, or if any message of the
//!    run is returned, the later ones are *recalled*: they wait again, with all their attempts.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use crate::limits::{DELAY_MS_MAX, LEASE_MS};
use crate::mutations::{Rule, holds};
use crate::rejection::Rejection;
use crate::share::source::Copies;
use crate::share::state::State;
use crate::share::tables::entry::{
    Entry, FailedDelivery, Lease, Phase, Reason, Row, SettledSet, SettlementKind,
};
use crate::share::tables::offsets::Offsets;
use crate::share::{
    ERROR_BYTES_MAX, ErrorClass, Failure, Holder, LeaseId, Outcome, Renewal, Renewed, SessionEnd,
    SessionLeases, Settled, Settlement, ShareContext,
};

/// The most keys that are remembered in [`State::expired_runs`].
const EXPIRED_RUNS_MAX: usize = 1_024;

/// Applies settlements in the order of their holders and offsets, and returns their results in the given order.
pub fn settle_all(
    settlements: &[Settlement],
    state: &mut State,
    copies: &mut Copies,
    cx: &mut ShareContext,
) -> Vec<Result<Settled, Rejection>> {
    let mut order = Vec::from_iter(0..settlements.len());
    order.sort_by_key(|index| (settlements[*index].holder, settlements[*index].first));
    let mut step = Step {
        state,
        copies,
        open: None,
    };
    let mut results = vec![Ok(Settled::Applied); settlements.len()];
    for index in order {
        results[index] = step.settle(&settlements[index], cx);
    }
    step.write(cx);
    results
}

/// Collects the settlements of a request, so that those of one lease share an entry.
struct Step<'a> {
    state: &'a mut State,
    copies: &'a mut Copies,
    open: Option<Change<'a>>,
}

/// Messages that have one lease and one outcome. They are still leased in the window, unless they have failed.
struct Change<'a> {
    lease: Lease,
    outcome: &'a Outcome,
    offsets: Offsets,
}

impl<'a> Step<'a> {
    fn settle(
        &mut self,
        settlement: &'a Settlement,
        cx: &mut ShareContext,
    ) -> Result<Settled, Rejection> {
        let (first, outcome) = (settlement.first.0, &settlement.outcome);
        validate(settlement)?;
        let end = first.checked_add(settlement.count.into());
        let offsets = first..end.ok_or(Rejection::StaleReceipt)?;
        let is_apart = |open: &Change| open.outcome != outcome || first < open.offsets.end();
        if self.open.as_ref().is_some_and(is_apart) {
            self.write(cx);
        }
        let checked = offsets.clone().try_fold(false, |is_held, offset| {
            Ok(self.check(settlement, offset, cx)? | is_held)
        });
        if checked != Ok(true) {
            self.on_not_held(settlement, cx);
            return checked.map(|_| Settled::Duplicate);
        }
        for offset in offsets {
            // The others were settled before, or have just been recalled.
            if let Some((row, lease)) = held_at(offset, settlement.holder, self.state) {
                self.apply(offset, row, lease, outcome, cx);
            }
        }
        Ok(Settled::Applied)
    }

    /// Returns whether the holder has the message at `offset`. Otherwise it must have settled it in the same way.
    fn check(
        &self,
        settlement: &Settlement,
        offset: u64,
        cx: &ShareContext,
    ) -> Result<bool, Rejection> {
        let state = &*self.state;
        let Some((row, lease)) = held_at(offset, settlement.holder, state) else {
            let earlier = state
                .recent
                .find(settlement.holder, offset)
                .ok_or(Rejection::StaleReceipt)?;
            // A Kafka worker must settle every message, also the rest of a failed run.
            let is_repeated = match (earlier, kind_of(&settlement.outcome)) {
                (
                    SettlementKind::Recall,
                    Some(SettlementKind::Release | SettlementKind::Return),
                ) => true,
                (earlier, kind) => kind == Some(earlier),
            };
            return is_repeated.then_some(false).ok_or(Rejection::StaleReceipt);
        };
        match settlement.outcome {
            Outcome::Extend(duration_ms) => _ = extended(lease, duration_ms, cx)?,
            Outcome::Ack | Outcome::Nack(_) | Outcome::Defer(_) => {
                let is_collected = |earlier| {
                    self.open
                        .as_ref()
                        .is_some_and(|open| open.offsets.contains(earlier))
                };
                let overtaken = predecessor(offset, row, &lease, state)
                    .filter(|earlier| *earlier < settlement.first.0 && !is_collected(*earlier));
                if overtaken.is_some() && holds(Rule::RunSettledInOrder) {
                    return Err(Rejection::SettledOutOfOrder);
                }
            }
            Outcome::Return => {}
        }
        Ok(true)
    }

    fn on_not_held(&mut self, settlement: &Settlement, cx: &ShareContext) {
        let state = &mut *self.state;
        // A deposed leader does not know the leases of its successor, and must not report them as stale or already settled.
        if settlement.holder > Holder::Receipt(LeaseId(state.progress.last_lease))
            && state.journal.batch_bytes() == 0
        {
            state.write_progress();
        }
        // A worker whose calls time out reports its failures after their leases have expired.
        if suggests_outage(&settlement.outcome)
            && state.parked.reason(settlement.first.0) == Some(Reason::Retry)
        {
            state.outage.on_failed(settlement.first.0, cx);
        }
    }

    fn apply(
        &mut self,
        offset: u64,
        row: Row,
        lease: Lease,
        outcome: &'a Outcome,
        cx: &mut ShareContext,
    ) {
        if self.open.as_ref().is_some_and(|open| open.lease != lease)
            || self.state.is_batch_full(cx)
        {
            self.write(cx);
        }
        let change = self.open.get_or_insert_with(|| Change {
            lease,
            outcome,
            offsets: Offsets::default(),
        });
        change.offsets.push(offset);
        let state = &mut *self.state;
        match outcome {
            Outcome::Ack => {
                if state.expired_runs.get(&row.key) == Some(&offset) {
                    state.expired_runs.remove(&row.key);
                }
                if let Some(parked) = state.parked.get(offset) {
                    self.copies.take(parked.copy);
                    state.write(Entry::Unparked(offset));
                }
            }
            Outcome::Nack(failure) => {
                state.progress.totals.nacked += 1;
                if suggests_outage(outcome) {
                    state.outage.on_failed(offset, cx);
                }
                let error =
                    failure.error[..failure.error.floor_char_boundary(ERROR_BYTES_MAX)].into();
                let failure = Failure { error, ..*failure };
                fail(offset, row, failed(lease, failure, cx), state);
            }
            Outcome::Defer(delay_ms) => {
                let mut delivery = failed(lease, Failure::deferral(*delay_ms), cx);
                delivery.is_deferral = true;
                fail(offset, row, delivery, state);
            }
            Outcome::Return => recall(offset + 1, row, &lease, state),
            Outcome::Extend(_) => {}
        }
    }

    /// Logs the collected messages, which ends a transition.
    fn write(&mut self, cx: &mut ShareContext) {
        let state = &mut *self.state;
        if let Some(Change {
            lease,
            outcome,
            offsets,
        }) = self.open.take()
        {
            if *outcome == Outcome::Ack {
                state.progress.totals.acked += offsets.count();
                state
                    .outage
                    .on_acknowledged(offsets.count(), lease.attempt > 1, cx.now.monotonic);
            }
            if let Outcome::Extend(duration_ms) = outcome {
                let lease =
                    extended(lease, *duration_ms, cx).expect("an extension was not checked");
                state.write(Entry::Leased(lease, offsets));
            } else if let Some(kind) = kind_of(outcome) {
                end_lease(&lease, kind, offsets, state);
            }
        }
        state.end_transition(cx);
    }
}

fn held_at(offset: u64, Holder::Receipt(id): Holder, state: &State) -> Option<(Row, Lease)> {
    let (row, lease) = state.window.leased_at(offset)?;
    (lease.id == id || (!holds(Rule::ReceiptOfLease) && id < lease.id)).then_some((row, *lease))
}

/// Whether the outstanding messages of the row's key are a run. They may be unrelated if the order has changed during the lease.
fn is_in_run(row: Row, lease: &Lease, state: &State) -> bool {
    row.key.is_ordered()
        && state.window.counts.followers > 0
        && Some(lease.id) > state.progress.reordered_after
}

/// The message that precedes the one at `offset` in its run.
fn predecessor(offset: u64, row: Row, lease: &Lease, state: &State) -> Option<u64> {
    is_in_run(row, lease, state).then(|| state.window.predecessor(row.key, offset))?
}

/// Takes back the run of `row` from the offset `from` (invariant 2).
fn recall(from: u64, row: Row, lease: &Lease, state: &mut State) {
    if is_in_run(row, lease, state) {
        let outstanding = state.window.outstanding(row.key, from);
        let rest = Offsets::from_iter(
            outstanding.filter(|offset| state.window.leased_at(*offset).is_some()),
        );
        end_lease(lease, SettlementKind::Recall, rest, state);
    }
}

fn end_lease(lease: &Lease, kind: SettlementKind, offsets: Offsets, state: &mut State) {
    if offsets.ranges().is_empty() {
        return;
    }
    let is_given_back = matches!(kind, SettlementKind::Return | SettlementKind::Recall);
    let purged = Vec::from_iter(
        offsets
            .iter()
            .take_while(|offset| is_given_back && state.is_purged(*offset, lease)),
    );
    let sequence = state.progress.last_settlement + 1;
    state.progress.last_settlement += offsets.ranges().len() as u64;
    let settled = SettledSet {
        lease: lease.id,
        kind,
        offsets,
    };
    state.write(Entry::Settled(sequence, settled));
    for offset in purged {
        state.write_purged(offset);
    }
}

fn failed(lease: Lease, failure: Failure, cx: &ShareContext) -> FailedDelivery {
    FailedDelivery {
        lease,
        at_ms: cx.now.wall.0,
        failure,
        is_deferral: false,
    }
}

fn fail(offset: u64, row: Row, delivery: FailedDelivery, state: &mut State) {
    let lease = delivery.lease;
    state.write(Entry::Row(offset, row, Phase::Failed(Box::new(delivery))));
    recall(offset + 1, row, &lease, state);
}

/// A worker that chooses the delay handles the cause itself.
fn suggests_outage(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Nack(failure) if failure.class == ErrorClass::Transient && failure.delay_ms.is_none())
}

fn validate(settlement: &Settlement) -> Result<(), Rejection> {
    match &settlement.outcome {
        _ if settlement.count == 0 => Err(Rejection::InvalidRequest),
        Outcome::Extend(duration_ms) if !LEASE_MS.contains(duration_ms) => {
            Err(Rejection::InvalidLease)
        }
        Outcome::Nack(failure) if failure.delay_ms > Some(DELAY_MS_MAX) => {
            Err(Rejection::InvalidDelay)
        }
        Outcome::Defer(delay_ms) if *delay_ms > DELAY_MS_MAX => Err(Rejection::InvalidDelay),
        Outcome::Nack(failure) if failure.class == ErrorClass::LeaseExpired => {
            Err(Rejection::InvalidRequest)
        }
        _ => Ok(()),
    }
}

/// Returns `None` for an extension.
fn kind_of(outcome: &Outcome) -> Option<SettlementKind> {
    match outcome {
        Outcome::Ack => Some(SettlementKind::Ack),
        Outcome::Nack(failure) if failure.class == ErrorClass::Permanent => {
            Some(SettlementKind::Reject)
        }
        Outcome::Nack(_) => Some(SettlementKind::Release),
        Outcome::Return | Outcome::Defer(_) => Some(SettlementKind::Return),
        Outcome::Extend(_) => None,
    }
}

/// An extension is granted in full or not at all, because the worker relies on the new deadline.
fn extended(lease: Lease, duration_ms: u32, cx: &ShareContext) -> Result<Lease, Rejection> {
    let now = cx.now.monotonic;
    let total_ms = lease.age_ms(now).saturating_add(duration_ms.into());
    if total_ms > cx.policy.lease_total_ms_max && holds(Rule::LeaseLimit) {
        return Err(Rejection::LeaseLimitReached);
    }
    Ok(Lease {
        total_ms,
        duration_ms,
        deadline: now.plus_ms(duration_ms.into()),
        ..lease
    })
}

/// Extends the leases of a session.
pub fn renew(
    renewal: Renewal,
    state: &mut State,
    cx: &mut ShareContext,
) -> Result<Renewed, Rejection> {
    if !LEASE_MS.contains(&renewal.lease_ms) {
        return Err(Rejection::InvalidLease);
    }
    let mut renewed = Renewed::default();
    for (lease, offsets) in state
        .window
        .grants(|lease| lease.session == Some(renewal.session))
    {
        match extended(lease, renewal.lease_ms, cx) {
            Ok(longer) if lease.age_ms(cx.now.monotonic) <= renewal.age_ms_max => {
                renewed.extended += offsets.count();
                state.write(Entry::Leased(longer, offsets));
                state.end_transition(cx);
            }
            _ => renewed.expiring += offsets.count(),
        }
    }
    Ok(renewed)
}

pub fn expire_leases(state: &mut State, cx: &mut ShareContext) {
    let now = cx.now.monotonic;
    if state
        .window
        .leases()
        .next()
        .is_some_and(|lease| lease.deadline <= now)
    {
        state.begin_work(cx);
        for offset in state.window.leased_offsets(|lease| lease.deadline <= now) {
            if !state.has_budget() {
                return;
            }
            expire(offset, "the lease expired", None, state, cx);
            state.spend_row(0);
        }
    }
}

/// The attempts count even after an orderly close, because a worker that exits on a poison message usually closes its consumer.
pub fn end_session(
    leases: &SessionLeases,
    end: SessionEnd,
    state: &mut State,
    cx: &mut ShareContext,
) {
    if end == SessionEnd::Closed || !cx.policy.contract.is_ordered() {
        for offset in state
            .window
            .leased_offsets(|lease| leases.contains(lease.id, lease.session))
        {
            expire(offset, "the share session ended", Some(0), state, cx);
        }
    }
}

fn expire(
    offset: u64,
    error: &str,
    delay_ms: Option<u64>,
    state: &mut State,
    cx: &mut ShareContext,
) {
    // The first message of its run may have recalled it.
    let Some((row, &lease)) = state.window.leased_at(offset) else {
        return;
    };
    if predecessor(offset, row, &lease, state).is_some() {
        // The worker has extended only the message that it is processing, and has not reached this one.
        recall(offset, row, &lease, state);
    } else {
        // Any message of the run may have crashed the worker, before it reported the earlier ones.
        if let Some(last) = state.window.outstanding(row.key, offset + 1).last() {
            if state.expired_runs.len() == EXPIRED_RUNS_MAX {
                state.expired_runs.pop_first();
            }
            state.expired_runs.insert(row.key, last);
        }
        state.progress.totals.leases_expired += 1;
        let failure = Failure {
            class: ErrorClass::LeaseExpired,
            error: error.into(),
            delay_ms,
        };
        fail(offset, row, failed(lease, failure, cx), state);
    }
    state.end_transition(cx);
}
