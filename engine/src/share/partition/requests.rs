//! Performs the operations on one retry log.

use core::ops::Range;

use super::{SharePartition, inspect};
use crate::ids::Offset;
use crate::rejection::{GroupKind, Rejection};
use crate::share::changes::revision::OrderStage;
use crate::share::changes::{admin, discards, draining};
use crate::share::delivery::settlement;
use crate::share::failures::retries;
use crate::share::tables::Tables;
use crate::share::waiting::spill::Spill;
use crate::share::{ShareAction, ShareContext, ShareResponse, ShareStatus, SubscriptionKind};
use crate::time::Monotonic;

impl SharePartition {
    /// Performs an operation.
    ///
    /// # Errors
    /// A rejected operation changes nothing.
    pub fn handle(
        &mut self,
        action: ShareAction,
        cx: &mut ShareContext,
    ) -> Result<ShareResponse, Rejection> {
        let state = &mut self.state;
        // A request can arrive after a lease's deadline, but before the poll that expires the lease.
        settlement::expire_leases(state, cx);
        if is_remedy(&action) {
            state.shortage.restart();
        }
        let response = match action {
            ShareAction::Settle(settlements) => ShareResponse::Settle(settlement::settle_all(
                &settlements,
                state,
                &mut self.buffers.copies,
                cx,
            )),
            ShareAction::EndSession(leases, end) => {
                // The worker may have crashed. Its fetches that still wait on other brokers must not get a suspect.
                self.isolation
                    .on_session_ended(&leases, state, cx.now.monotonic);
                settlement::end_session(&leases, end, state, cx);
                ShareResponse::EndSession(())
            }
            ShareAction::DescribeShare => ShareResponse::DescribeShare(self.describe(cx)),
            ShareAction::ListPaused(from, limit) => {
                ShareResponse::ListPaused(admin::list_paused(state, from, limit, cx.now.wall.0))
            }
            ShareAction::Skip(key, offset) => ShareResponse::Skip(admin::skip(
                key.as_ref().map(|key| key.as_slice()),
                offset,
                &mut self.draining,
                state,
                cx,
            )?),
            ShareAction::Cancel(offset, key, due_ms) => {
                let key = key.as_ref().map(|key| key.as_slice());
                ShareResponse::Cancel(admin::cancel(offset, key, due_ms, state, cx)?)
            }
            ShareAction::RetryNow(key, from) => {
                let key = key.as_ref().map(|key| key.as_slice());
                ShareResponse::RetryNow(admin::retry_now(key, from, state, cx)?)
            }
            ShareAction::Renew(renewal) => {
                ShareResponse::Renew(settlement::renew(renewal, state, cx)?)
            }
            ShareAction::CountFailing => {
                ShareResponse::CountFailing(state.outage.count(state.has_failures(), cx))
            }
            ShareAction::ResetShare(offset) | ShareAction::Purge(offset, _)
                if offset.0 > i64::MAX as u64 =>
            {
                return Err(Rejection::OffsetOutOfRange(None));
            }
            ShareAction::ResetShare(offset) => {
                admin::reset(offset, state, cx);
                if cx.image.slot_map(cx.subscription.source).is_some() {
                    // The sources may be reset after this partition, so only the next fetch checks them.
                    if state.parked.len() > 0 {
                        // The keys of the kept tombstones are unchecked.
                        self.draining.recheck(state);
                    } else {
                        self.draining.reset();
                    }
                    self.demand_until = Monotonic(0);
                    self.looks_ahead_from = cx.now.monotonic.plus_ms(cx.settings.idle_ms);
                }
                self.spill = Spill::default();
                self.buffers.source.release_below(u64::MAX);
                ShareResponse::ResetShare(())
            }
            ShareAction::Purge(end, voids) => {
                self.purge
                    .start(end.0, &voids.unwrap_or_default(), state, cx);
                ShareResponse::Purge(())
            }
            ShareAction::RecheckSources => {
                self.draining.recheck(state);
                ShareResponse::RecheckSources(())
            }
            ShareAction::DeadLetter(_) if cx.subscription.kind != SubscriptionKind::Consumer => {
                return Err(Rejection::WrongGroupType(Some(GroupKind::Share)));
            }
            ShareAction::DeadLetter(failure) => {
                ShareResponse::DeadLetter(retries::report(&failure, state, cx)?)
            }
            ShareAction::FindHeld(ranges) => {
                let may_hold = |(from, to): &(Offset, Offset)| self.may_hold(from.0..to.0);
                ShareResponse::FindHeld(ranges.iter().map(may_hold).collect())
            }
            ShareAction::IsDrained(offset, added) => {
                let is_finished = admin::status(state).start_offset >= offset
                    && state.progress.gap.is_none()
                    // Until its rows have the new order, this partition may redrive a moved key.
                    && matches!(OrderStage::of(state, cx), OrderStage::Current | OrderStage::Deferred)
                    && draining::is_known(added, cx);
                // After several cutovers, this partition may itself still wait for earlier sources of the same keys.
                self.draining.poll(state, &self.buffers.source, cx);
                ShareResponse::IsDrained(self.draining.is_drained() && is_finished)
            }
            ShareAction::FindUnfinished(query) => {
                ShareResponse::FindUnfinished(draining::find_unfinished(&query, state, cx))
            }
            ShareAction::Reserve(claimant, request) => {
                ShareResponse::Reserve(self.isolation.reserve(claimant, request, state, cx))
            }
            ShareAction::FindRedrivable(messages) => {
                let is_redrivable = |message| admin::is_redrivable(message, state, cx);
                ShareResponse::FindRedrivable(messages.iter().map(is_redrivable).collect())
            }
            ShareAction::SkipPaused(offsets) => {
                ShareResponse::SkipPaused(admin::skip_paused(offsets, state, cx))
            }
            ShareAction::RedriveCorrected(correction) => ShareResponse::RedriveCorrected(
                admin::redrive_corrected(correction, &mut self.redrives, state, cx)?,
            ),
            ShareAction::Inspect(messages) => ShareResponse::Inspect(self.inspect(&messages, cx)),
            ShareAction::FindCopies(query) => {
                ShareResponse::FindCopies(inspect::find_copies(query, state))
            }
            ShareAction::DescribeDeadLetters(dead_letters) => {
                let describe = |letter| discards::describe(letter, &self.redrives, state, cx);
                ShareResponse::DescribeDeadLetters(dead_letters.iter().map(describe).collect())
            }
            ShareAction::DiscardDeadLetters(dead_letters) => ShareResponse::DiscardDeadLetters(
                discards::discard(&dead_letters, &mut self.redrives, state, cx),
            ),
        };
        self.state.end_transition(cx);
        Ok(response)
    }

    /// The status, with the counts that take a scan.
    fn describe(&self, cx: &ShareContext) -> ShareStatus {
        let state = &self.state;
        let mut status = self.status();
        status.memberless_idle_ms = self.memberless_at.map(|at| cx.now.monotonic.ms_since(at));
        status.holdings = Some(admin::holdings(state, cx.now.monotonic));
        if !self.gate(cx).is_shut() && self.draining.stalled_by(state).is_none() {
            let counts = &state.window.counts;
            status.ready = admin::ready(state, cx.now.wall.0);
            status.is_unread_ready =
                counts.ready > 0 && 2 * counts.ready >= counts.queued && !state.outage.is_ongoing();
        }
        status
    }

    /// Whether a message at these offsets exists in the retry log or in memory. The offsets of the messages that
    /// a redrive is reading are not known, so those may be any message.
    fn may_hold(&self, offsets: Range<u64>) -> bool {
        let Tables {
            parked,
            window,
            dead_letters,
            ..
        } = &*self.state;
        dead_letters
            .copies_of(offsets.start..offsets.end.max(offsets.start))
            .next()
            .is_some()
            || self.redrives.has_messages()
            || parked
                .rows_from(offsets.start)
                .next()
                .is_some_and(|(offset, _)| offset < offsets.end)
            || self.buffers.may_contain(&offsets)
            || (window.overlaps(&offsets) && window.counts.leased > 0)
    }
}

/// Whether an operator resolves dead letters with this operation. That frees no space at once, but must let the group continue.
fn is_remedy(action: &ShareAction) -> bool {
    matches!(
        action,
        ShareAction::Skip(..)
            | ShareAction::SkipPaused(..)
            | ShareAction::DiscardDeadLetters(..)
            | ShareAction::RedriveCorrected(..)
            | ShareAction::ResetShare(..)
    )
}
