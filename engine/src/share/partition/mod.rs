//! The delivery state of one partition of a subscription.
//!
//! `state` has the durable tables, and `entry` their log format. A source message enters the `window`
//! through `admission`. `selection` leases it, and `settlement` ends the lease. `failures` copies a failed
//! message into the retry log, as a `parked` message or a dead letter. A message that waits long for its key
//! moves to one of the `lanes`. The tables contain no message content: `buffers` reads it on demand.
//! `order_change` gives the rows new keys when the topic's order changes.

mod compact_map;
mod turns;
mod entry;
mod journal;
mod void_lookup;
mod window;
mod parked;
mod lanes;
mod held_keys;
mod recent;
mod losses;
mod dead_letters;
mod outage;
mod state;
mod snapshot;
mod reads;
mod source_batch;
mod source_cache;
mod source_loader;
mod copies;
mod oversized;
mod buffers;
mod admission;
mod delays;
mod spill;
mod opening;
mod rewrite;
mod purge;
mod retention;
mod source_watch;
mod selection;
mod reservation_round;
mod isolation;
mod settlement;
mod failures;
mod order_change;
mod admin;
mod draining;
mod discards;
mod inspect;
#[cfg(test)]
mod tests;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use self::buffers::{Buffers, Needs};
use self::draining::Draining;
use self::entry::{CopyRef, Entry, KeyHash};
use self::isolation::{Isolation, Standing};
use self::losses::Losses;
use self::opening::Opening;
use self::order_change::{OrderStage, Rekeying, stops_frontier};
use self::outage::{Outage, Pace};
use self::reads::Reader;
use self::reservation_round::Tokens;
use self::rewrite::Rewrite;
use self::selection::{Limits, Offer, Selection};
use self::snapshot::Snapshot;
use self::source_cache::Lookup;
use self::source_watch::SourceWatch;
use self::spill::{Demand, Spill};
use self::state::State;
use self::void_lookup::VoidLookup;
use super::{
    Availability, CallToken, Content, Contract, LeaseRequest, Leased, OUTBOX_BATCH_BYTES, Outbox,
    Recipient, Redrives, ShareAction, ShareContext, ShareResponse, ShareSettings, ShareStatus,
    Stall, Subscription, SubscriptionKind, WorkerId,
};
use crate::ids::{Offset, PartitionId};
use crate::invariants::Checker;
use crate::mutations::{Rule, holds};
use crate::rejection::{GroupKind, Rejection};
use crate::share::CallResult;
use crate::state_log::{Part, Progress, Replayed, StateSize};
use crate::time::Monotonic;

/// Lanes count as being delivered for this long after a chunk was opened, in milliseconds.
const DRAINING_MS: u64 = 10_000;

/// During an outage, this many times as many messages are kept ready, so that probes reach past a run of bad ones.
const OUTAGE_READ_AHEAD_FACTOR: u64 = 16;

/// With fewer ready keys, the partition also looks for other keys while its workers are busy.
const FEW_KEYS: u64 = 32;

/// The work that an activity may still do in this call, in bytes processed.
struct Budget(usize);

impl Budget {
    /// The cost of updating a table row.
    const ROW_BYTES: usize = 256;

    fn new(cx: &ShareContext) -> Self {
        Self(cx.settings.work_bytes)
    }

    fn spend(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes);
    }

    fn spend_row(&mut self, content_bytes: usize) {
        self.spend(Self::ROW_BYTES + content_bytes);
    }

    fn is_spent(&self) -> bool {
        self.0 == 0
    }
}

/// The state machine of one retry log.
///
/// A transition takes effect in memory immediately. The caller then calls [`Self::poll`], and withholds
/// each response until all appends up to that point are committed.
pub struct SharePartition {
    log: PartitionId,
    source: PartitionId,
    state: State,
    buffers: Buffers,
    spill: Spill,
    opening: Opening,
    rewrite: Rewrite,
    rekeying: Rekeying,
    watch: SourceWatch,
    void_lookup: VoidLookup,
    /// The latest messages that failed and could be neither retried nor dead-lettered.
    losses: Losses,
    /// Whether the last poll could copy failed messages into the retry log.
    may_copy: bool,
    /// The snapshot in progress.
    snapshot: Option<Snapshot>,
    outbox: Outbox,
    redrives: Redrives,
    draining: Draining,
    isolation: Isolation,
    /// The dead letters that the outbox is waiting for.
    outbox_batch: Vec<CopyRef>,
    /// Messages are read ahead until this time.
    demand_until: Monotonic,
    /// When a worker that is no member of the group last fetched or waited for messages.
    memberless_at: Option<Monotonic>,
    /// The message limit of the latest lease request.
    lease_messages: u32,
    /// The longest run that it allowed.
    run_max: u32,
    /// Whether the latest fetch found much less than it asked for.
    is_starved: bool,
    /// Before this time, only a fetch makes the partition read the source.
    looks_ahead_from: Monotonic,
    stall: Option<Stall>,
    next_wake: Option<Monotonic>,
}

/// Omits the buffers, which contain the data of a tenant.
impl core::fmt::Debug for SharePartition {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("SharePartition")
            .field(&self.source)
            .field(&self.status())
            .finish()
    }
}

impl SharePartition {
    /// Creates the state of an empty retry log, whose source has `contract`.
    pub fn new(
        log: PartitionId,
        subscription: &Subscription,
        contract: Contract,
        settings: &ShareSettings,
        now: Monotonic,
    ) -> Self {
        let source = PartitionId {
            topic: subscription.source,
            ..log
        };
        let start = subscription.start_offsets.get(log.partition.0 as usize);
        Self {
            log,
            source,
            state: State::new(start.map_or(0, |start| start.0), contract.into(), settings),
            buffers: Buffers::new(source, log),
            spill: Spill::default(),
            opening: Opening::default(),
            rewrite: Rewrite::default(),
            rekeying: Rekeying::default(),
            watch: SourceWatch::new(source, now),
            void_lookup: VoidLookup::default(),
            losses: Losses::default(),
            may_copy: true,
            snapshot: None,
            outbox: Outbox::new(log),
            redrives: Redrives::new(log),
            draining: Draining::new(log),
            isolation: Isolation::new(log),
            outbox_batch: Vec::new(),
            demand_until: Monotonic(0),
            memberless_at: None,
            lease_messages: 0,
            run_max: 1,
            is_starved: false,
            looks_ahead_from: now,
            stall: None,
            next_wake: None,
        }
    }

    /// Applies the next batch of the retry log.
    ///
    /// # Errors
    /// The reason, if the batch is invalid.
    pub fn replay(&mut self, batch: &Bytes) -> Result<Replayed, String> {
        let mut replayed = Replayed::default();
        journal::read_entries(batch, |offset, bytes| {
            replayed.bytes += bytes.len();
            let entry = Entry::parse(bytes)
                .map_err(|error| format!("invalid entry at offset {offset}: {error}"))?;
            match &entry {
                Entry::Outbox(entry) => _ = self.outbox.apply(entry),
                Entry::Redrive(entry) => self.redrives.apply(entry),
                Entry::SnapshotStart(outbox, redrives) => {
                    self.outbox.restore(outbox.clone());
                    self.redrives.restore(redrives.clone());
                    replayed.begins_snapshot = true;
                }
                Entry::SnapshotEnd => replayed.ends_snapshot = true,
                _ => {}
            }
            self.state.apply(offset, entry);
            Ok(())
        })?;
        // The entries of a compressed batch are larger than the batch.
        replayed.bytes = replayed.bytes.max(batch.len());
        Ok(replayed)
    }

    /// The offset from which a retry log that ends with `batch` must be replayed.
    ///
    /// # Errors
    /// The reason, if the batch is invalid.
    pub fn replay_start(batch: &Bytes) -> Result<Offset, String> {
        let mut start = Offset::ZERO;
        journal::read_entries(batch, |offset, bytes| {
            let entry = Entry::parse(bytes)
                .map_err(|error| format!("invalid entry at offset {offset}: {error}"))?;
            if let Entry::Progress(progress) = entry {
                start = Offset(progress.snapshot_start.min(offset));
            }
            Ok(())
        })?;
        Ok(start)
    }

    /// The lowest offset of the retry log that the latest complete snapshot needs.
    pub fn retained_from(&self) -> Offset {
        Offset(self.state.retained_from)
    }

    /// Decodes one entry of a retry log.
    #[doc(hidden)]
    pub fn decode_for_tests(bytes: &[u8]) -> Result<(), String> {
        Entry::parse(bytes).map(drop)
    }

    /// Ends the replay. `log` is the range of offsets that were replayed, and `has_snapshot` tells whether they
    /// contain a complete snapshot.
    ///
    /// # Errors
    /// The reason, if the replayed state is incomplete.
    pub fn activate(
        &mut self,
        log: Range<Offset>,
        has_snapshot: bool,
        now: Monotonic,
    ) -> Result<(), String> {
        if log.start > Offset::ZERO && !has_snapshot {
            return Err(format!(
                "the retry log starts at offset {} but has no complete snapshot",
                log.start
            ));
        }
        self.state.journal.next_offset = log.end.0;
        if holds(Rule::LeaseSurvivesFailover) {
            // Workers still hold the leases of the previous leader, whose deadlines were on its own clock.
            self.state.window.restart_leases(now);
        }
        self.watch.inherit(&self.state);
        self.next_wake = Some(now);
        Ok(())
    }

    /// Whether messages can be leased. A call also signals demand, which starts reads. It is repeated
    /// at least once a second while a fetch waits.
    pub fn availability(
        &mut self,
        worker: Option<WorkerId>,
        cx: &mut ShareContext,
    ) -> Availability {
        self.demand_until = cx.now.monotonic.plus_ms(cx.settings.idle_ms);
        self.state.progress.is_copied = false;
        // A poll follows this call, and continues the change of the order.
        if OrderStage::of(&self.state, cx).withholds_leases()
            && self.state.window.counts().leased == 0
        {
            return Availability::Reading;
        }
        if self.is_suspended(cx) {
            return Availability::Empty;
        }
        if self.state.progress.is_purging {
            self.next_wake = Some(cx.now.monotonic);
            return Availability::Reading;
        }
        self.draining.prepare(&mut self.state, cx);
        if !self.draining.allows_leases(&self.state) {
            return self.await_sources(cx);
        }
        let mut has_more_work = self.fill_window(cx);
        let offer = self.offer(known_worker(worker), cx);
        if let Ok(offer) = offer
            && let Some(next) = Selection::new(Limits::NEXT, offer, &self.state, &self.buffers, cx)
        {
            return next.availability(&self.state, cx);
        }
        if let Pace::Wait(until) = self.state.outage.pace(cx.now.monotonic) {
            self.next_wake = Some(self.next_wake.map_or(until, |wake| wake.min(until)));
            return Availability::Empty;
        }
        self.is_starved = offer.is_ok();
        has_more_work |= self.sweep(cx);
        self.state.flush(cx);
        self.update_buffers(cx);
        if has_more_work || !cx.effects.is_empty() {
            self.next_wake = Some(cx.now.monotonic);
        }
        // `Empty` would let a fetch with a short timeout wrongly report that the group has caught up.
        let is_loading = self.buffers.is_loading() || self.passes_deleted_offsets(cx);
        if has_more_work || is_loading || offer == Err(Standing::Asking) {
            Availability::Reading
        } else {
            self.await_sources(cx)
        }
    }

    /// Whether the frontier is about to move past offsets that the source has deleted.
    fn passes_deleted_offsets(&self, cx: &ShareContext) -> bool {
        let next = self.buffers.source.lookup(self.state.progress.frontier);
        matches!(next, Lookup::Deleted(_))
            && self.reads_source(cx)
            && !self.void_lookup.is_failing()
    }

    /// The availability of a partition that has no messages to lease, unless the sources of a cutover release some.
    fn await_sources(&mut self, cx: &ShareContext) -> Availability {
        if self.draining.is_due(&self.state, cx.now.monotonic) {
            self.next_wake = Some(cx.now.monotonic);
        }
        if self.draining.is_querying(&self.state) {
            Availability::Reading
        } else {
            Availability::Empty
        }
    }

    /// Leases available messages.
    pub fn lease(
        &mut self,
        request: &LeaseRequest,
        mut recipient: Recipient,
        cx: &mut ShareContext,
    ) -> Option<Leased> {
        self.demand_until = cx.now.monotonic.plus_ms(cx.settings.idle_ms);
        self.lease_messages = request.messages_max;
        self.run_max = request.run_max.min(request.messages_max);
        self.draining.prepare(&mut self.state, cx);
        if self.is_suspended(cx)
            || self.state.progress.is_purging
            || !self.draining.allows_leases(&self.state)
        {
            return None;
        }
        self.fill_window(cx);
        recipient.worker = known_worker(recipient.worker);
        let offer = self.offer(recipient.worker, cx).ok()?;
        // A worker settles a run in the order of the topic, which may not be that of this partition yet.
        let allows_runs = OrderStage::of(&self.state, cx) == OrderStage::Current;
        let limits = Limits {
            messages_max: request.messages_max,
            messages_extra: request.messages_extra,
            bytes_max: request.bytes_max,
            run_max: if allows_runs { request.run_max } else { 1 },
        };
        let selection = Selection::new(limits, offer, &self.state, &self.buffers, cx)?;
        let progress = &mut self.state.progress;
        // After a data loss in the retry log, workers may still hold receipts with the lost lease ids.
        progress.last_lease = progress.last_lease.max(cx.sequence_floor(self.log));
        let leased = selection.grant(request, &recipient, self.source, &mut self.state, cx);
        if offer == Offer::OnlyIsolated {
            self.isolation.on_leased(leased.ranges[0].first.0);
        }
        let count: u32 = leased.ranges.iter().map(|range| range.count).sum();
        self.is_starved = leased.available == 0 && count < request.messages_max / 2;
        Some(leased)
    }

    /// Records that a worker without membership is fetching. A call is repeated once a second while its fetch waits.
    pub fn on_memberless_fetch(&mut self, now: Monotonic) {
        self.memberless_at = Some(now);
    }

    /// Whether [`Self::availability`] depends on the worker, because one is reserved for a suspect.
    pub fn distinguishes_workers(&self) -> bool {
        self.isolation.is_active()
    }

    /// Whether this log claims `worker` for a suspect.
    pub fn claims(&self, worker: WorkerId) -> bool {
        self.isolation.claims(worker)
    }

    /// The messages that a worker may lease, or why it may lease none. Claims the worker if a suspect is next.
    fn offer(&mut self, worker: Option<WorkerId>, cx: &ShareContext) -> Result<Offer, Standing> {
        let Some(worker) = worker else {
            return Ok(Offer::All);
        };
        let state = &self.state;
        let buffers = &self.buffers;
        let now = cx.now.monotonic;
        let is_next = |offer| {
            Selection::new(Limits::NEXT, offer, state, buffers, cx)
                .is_some_and(|next| next.is_isolated())
        };
        match self.isolation.on_fetch(worker, now) {
            Standing::Unclaimed => {
                if cx.may_claim
                    && is_next(Offer::OnlyIsolated)
                    && is_next(Offer::All)
                    && self.isolation.claim(worker, now)
                {
                    self.next_wake = Some(now);
                    return Err(Standing::Asking);
                }
                Ok(Offer::NotIsolated)
            }
            Standing::Ready if is_next(Offer::OnlyIsolated) => Ok(Offer::OnlyIsolated),
            // The suspect's copy may have been evicted from the buffers. The claim is kept while it is read again.
            Standing::Ready if copies_are_missing(state, buffers, cx) => Err(Standing::Asking),
            // No isolated suspect is due any longer, and the claim would keep the worker idle in all other logs.
            Standing::Ready => {
                self.isolation.cancel();
                self.next_wake = Some(now);
                Ok(Offer::NotIsolated)
            }
            standing => Err(standing),
        }
    }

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
        settlement::expire_leases(state, &mut Budget::new(cx), cx);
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
            ShareAction::CountFailing => {
                ShareResponse::CountFailing(state.outage.count(state.has_failures(), cx))
            }
            ShareAction::ResetShare(offset) => {
                if i64::try_from(offset.0).is_err() {
                    return Err(Rejection::OffsetOutOfRange(None));
                }
                admin::reset(offset, state, cx);
                if cx.image.slot_map(self.source.topic).is_some() {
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
                if i64::try_from(end.0).is_err() {
                    return Err(Rejection::OffsetOutOfRange(None));
                }
                purge::start(end.0, &voids.unwrap_or_default(), state, cx);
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
                ShareResponse::DeadLetter(failures::report(&failure, state, cx)?)
            }
            ShareAction::FindHeld(ranges) => {
                let may_hold = |(from, to): &(Offset, Offset)| self.may_hold(from.0..to.0);
                ShareResponse::FindHeld(ranges.iter().map(may_hold).collect())
            }
            ShareAction::IsDrained(offset, added) => {
                let is_finished = admin::status(state).start_offset >= offset
                    && state.progress.gap.is_none()
                    // Until its rows have the new order, this partition may redrive a moved key.
                    && !OrderStage::of(state, cx).withholds_leases()
                    && draining::is_known(added, cx);
                // After several cutovers, this partition may itself still wait for earlier sources of the same keys.
                self.draining.poll(state, &self.buffers.source, cx);
                ShareResponse::IsDrained(self.draining.is_drained() && is_finished)
            }
            ShareAction::FindUnfinished(query) => {
                ShareResponse::FindUnfinished(draining::find_unfinished(&query, state, cx))
            }
            ShareAction::Reserve(claimant, request) => {
                let now = cx.now.monotonic;
                ShareResponse::Reserve(self.isolation.reserve(claimant, request, state, now))
            }
            ShareAction::FindRedrivable(candidates) => ShareResponse::FindRedrivable(
                admin::find_redrivable(&candidates, &self.draining, state, cx),
            ),
            ShareAction::SkipPaused(offsets) => {
                ShareResponse::SkipPaused(admin::skip_paused(offsets, state, cx))
            }
            ShareAction::RedriveCorrected(correction) => {
                ShareResponse::RedriveCorrected(admin::redrive_corrected(
                    correction,
                    &mut self.redrives,
                    &self.draining,
                    state,
                    cx,
                )?)
            }
            ShareAction::Inspect(messages) => ShareResponse::Inspect(self.inspect(&messages, cx)),
            ShareAction::FindCopies(query) => {
                ShareResponse::FindCopies(inspect::find_copies(query, state))
            }
            ShareAction::DescribeDeadLetters(dead_letters) => {
                let describe =
                    |letter| discards::describe(letter, &self.redrives, &self.draining, state, cx);
                ShareResponse::DescribeDeadLetters(dead_letters.iter().map(describe).collect())
            }
            ShareAction::DiscardDeadLetters(dead_letters) => ShareResponse::DiscardDeadLetters(
                discards::discard(&dead_letters, &mut self.redrives, &self.draining, state, cx),
            ),
            ShareAction::FindRedriven(sequences) => {
                ShareResponse::FindRedriven(self.redrives.find_redriven(sequences))
            }
        };
        self.state.end_transition(cx);
        Ok(response)
    }

    /// Processes the response to a call.
    pub fn on_response(&mut self, token: CallToken, result: CallResult, cx: &mut ShareContext) {
        let state = &mut self.state;
        if token == Outbox::TOKEN {
            if let Some(entry) = self.outbox.on_response(result, cx) {
                let last = state
                    .dead_letters
                    .iter_from(0)
                    .take(entry.completed() as usize)
                    .last();
                if let Some((sequence, _)) = last {
                    state.write(Entry::Published(sequence));
                    state.progress.dead_letter_at_ms = Some(cx.now.wall.0);
                }
                state.write(Entry::Outbox(entry));
                state.end_transition(cx);
            }
        } else if token == Redrives::TOKEN {
            self.redrives.on_response(result, cx);
        } else if token == Redrives::PEER_TOKEN {
            self.redrives.on_peer_response(&result, cx);
        } else if token == Draining::TOKEN {
            self.draining.on_response(result, state, cx);
        } else if token == Outage::TOKEN {
            state.outage.on_response(&result, self.log, cx);
        } else if Tokens::owns(token) {
            self.isolation.on_response(token, &result, cx);
        } else if token == SourceWatch::TOKEN {
            self.watch
                .on_response(&result, state, &mut self.buffers.source, cx);
        } else if token == VoidLookup::TOKEN {
            self.void_lookup
                .on_response(result, &mut self.buffers.source, cx);
        } else {
            self.buffers.on_response(token, result, cx);
        }
    }

    /// Performs a bounded amount of due work, and emits appends for all earlier transitions. Called after
    /// the other methods, at [`Self::next_wake`], when congestion ends, and once a second.
    pub fn poll(&mut self, cx: &mut ShareContext) {
        // Each activity has its own budget, so that none can starve another.
        let mut budgets = [(); 5].map(|()| Budget::new(cx));
        let [decoding, expiring, parking, redriving, rewriting] = &mut budgets;
        let state = &mut self.state;
        state.awaits_quota = false;
        state.recent.shrink(cx.memory_bytes_max);
        self.buffers.decode(state, decoding, cx);
        let Buffers { source, copies, .. } = &mut self.buffers;
        settlement::expire_leases(state, expiring, cx);
        self.isolation.poll(state, cx);
        let losses = &mut self.losses;
        self.rekeying
            .advance(state, source, copies, losses, parking, cx);
        // Invariant 2 of `order_change`.
        let has_final_keys = !state.progress.is_rekeying;
        if !cx.is_congested && has_final_keys {
            let undecided = self.isolation.undecided();
            failures::park_failed(state, source, copies, undecided, parking, cx);
            let opened_at = self.opening.opened_at;
            let is_draining =
                opened_at.is_some_and(|at| cx.now.monotonic.ms_since(at) < DRAINING_MS);
            self.rewrite
                .advance(is_draining, state, copies, rewriting, cx);
        }
        purge::advance(state, expiring, cx);
        // The topic's setting has changed.
        if !cx.policy.waits_at_gap || !cx.policy.contract.is_ordered() {
            state.progress.gap = None;
        }
        state.outage.poll(state.has_failures(), self.log, cx);
        if has_final_keys {
            oversized::restore_next(state, source, copies, cx);
        }
        self.may_copy = !cx.is_congested && !state.exceeds_quota(cx) && !state.awaits_quota;
        self.watch.poll(state, source, parking, cx);
        let has_expired = if self.void_lookup.is_needed(state, source, cx) {
            self.void_lookup.ask(self.source, source, cx);
            false
        } else {
            has_final_keys && retention::expire(state, source, losses, expiring, cx)
        };
        admin::redrive(&mut self.redrives, &self.draining, state, redriving, cx);
        let is_filling = self.fill_window(cx);
        let has_swept = self.sweep(cx);
        // The opening of the last chunk ends the deferral of a new order.
        let has_more_work =
            has_swept || is_filling || has_expired || order_change::is_due(&self.state, cx);
        if self.reads_source(cx) {
            self.draining
                .poll(&mut self.state, &self.buffers.source, cx);
        }
        self.submit_dead_letters(cx);
        // Publishes and reads of the retry log must follow the appends that they depend on.
        self.state.flush(cx);
        self.outbox.poll(cx);
        if self.is_suspended(cx) {
            // A claimed worker would get nothing from the other logs for as long as this one is paused.
            self.isolation.cancel();
        }
        self.update_buffers(cx);
        self.stall = self.find_stall(cx);
        self.next_wake = if has_more_work || budgets.iter().any(Budget::is_spent) {
            Some(cx.now.monotonic)
        } else {
            self.next_timer(cx)
        };
    }

    /// The sizes that determine whether a snapshot is due.
    pub fn size(&self, settings: &ShareSettings) -> StateSize {
        if self.rewrite.needs_snapshot {
            return StateSize {
                live_bytes: 0,
                growth_bytes_min: 0,
            };
        }
        StateSize {
            live_bytes: self.state.memory_bytes() as u64,
            growth_bytes_min: settings.snapshot_bytes,
        }
    }

    /// Emits the appends of one part of a snapshot.
    pub fn write_snapshot(&mut self, part: Part, cx: &mut ShareContext) -> Progress {
        // The rows can be numerous, and settlements need the space that remains.
        if cx.is_congested {
            return Progress::Blocked;
        }
        if part == Part::First {
            let outbox = self.outbox.state().clone();
            let redrives = self.redrives.state().clone();
            let entry = Entry::SnapshotStart(outbox, redrives);
            let follows_rewrite = self.rewrite.needs_snapshot;
            self.snapshot = Some(Snapshot::start(entry, follows_rewrite, &mut self.state, cx));
        }
        let Some(snapshot) = &mut self.snapshot else {
            return Progress::Failed;
        };
        let progress = snapshot.advance(&mut self.state, cx);
        if progress == Progress::Finished {
            self.rewrite.needs_snapshot &= !snapshot.follows_rewrite;
            self.snapshot = None;
        }
        self.state.flush(cx);
        progress
    }

    /// When [`Self::poll`] is next due.
    pub fn next_wake(&self) -> Option<Monotonic> {
        self.next_wake
    }

    /// The memory in use, including reads in progress, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.state.memory_bytes()
            + self.buffers.memory_bytes()
            + self.outbox.memory_bytes()
            + self.redrives.memory_bytes()
            + self.isolation.memory_bytes()
            + self.draining.memory_bytes()
    }

    /// The part of [`Self::memory_bytes`] that can be released and read again.
    pub fn content_bytes(&self) -> usize {
        self.buffers.content_bytes()
    }

    /// The state of the buffers.
    pub fn content(&self) -> Content {
        if self.buffers.awaits_memory() {
            Content::AwaitingMemory
        } else if self.buffers.is_loading() {
            Content::Loading
        } else {
            Content::Loaded
        }
    }

    /// The position, the lag and the totals.
    pub fn status(&self) -> ShareStatus {
        ShareStatus {
            stall: self.stall,
            waits_for: if self.stall == Some(Stall::Draining) {
                self.draining.stalled_by(&self.state)
            } else {
                None
            },
            redrives: self.redrives.progress(),
            not_redriven: self.redrives.not_redriven(),
            ..admin::status(&self.state)
        }
    }

    /// The status, with the counts that take a scan.
    fn describe(&self, cx: &ShareContext) -> ShareStatus {
        let state = &self.state;
        let mut status = self.status();
        status.paused_messages = admin::paused_messages(state);
        status.memberless_idle_ms = self.memberless_at.map(|at| cx.now.monotonic.ms_since(at));
        if !self.is_suspended(cx) && self.draining.stalled_by(state).is_none() {
            let counts = state.window.counts();
            status.ready = admin::ready(state, cx.now.wall.0);
            status.is_unread_ready =
                counts.ready > 0 && 2 * counts.ready >= state.window.pending_count() as u64;
        }
        // The probes need a worker, but more workers would not help.
        if state.outage.pace(cx.now.monotonic) != Pace::Normal {
            status.ready = status.ready.min(1);
            status.is_unread_ready = false;
        }
        status
    }

    /// Whether the retry log had room for the copies of failed messages at the last poll.
    pub fn may_copy(&self) -> bool {
        self.may_copy
    }

    /// Whether a failed message at these offsets exists only in the source, which may have removed it.
    pub fn lacks_copy(&self, offsets: &Range<u64>) -> bool {
        self.state.window.has_failed_without_copy(offsets)
    }

    /// Whether a message at these offsets has recently failed after the source had removed it.
    pub fn has_lost(&self, offsets: &Range<u64>) -> bool {
        self.losses.overlaps(offsets)
    }

    /// Whether a message at these offsets exists in the retry log or in memory. The offsets of the messages that
    /// a redrive is reading are not known, so those may be any message.
    fn may_hold(&self, offsets: Range<u64>) -> bool {
        let State {
            parked,
            window,
            dead_letters,
            ..
        } = &self.state;
        dead_letters
            .copies_of(offsets.start..offsets.end.max(offsets.start))
            .next()
            .is_some()
            || self.redrives.has_messages()
            || parked
                .next(offsets.start)
                .is_some_and(|(offset, _)| offset < offsets.end)
            || self.buffers.may_contain(&offsets)
            || (window.overlap(&offsets).is_some() && window.counts().leased > 0)
    }

    /// Whether nothing may be leased. Settlements, retries and dead letters are still recorded.
    fn is_suspended(&self, cx: &ShareContext) -> bool {
        cx.policy.is_paused
            || self.state.progress.gap.is_some()
            || self.exceeds_dead_letter_rate(cx)
            || OrderStage::of(&self.state, cx).withholds_leases()
    }

    fn exceeds_dead_letter_rate(&self, cx: &ShareContext) -> bool {
        let limit = cx.policy.dead_letters_per_minute_max;
        limit.is_some_and(|limit| {
            self.state.dead_letters.in_last_minute(cx.now.wall.0) >= u64::from(limit.max(1))
        })
    }

    fn has_demand(&self, cx: &ShareContext) -> bool {
        cx.now.monotonic < self.demand_until && !self.is_suspended(cx)
    }

    fn reads_source(&self, cx: &ShareContext) -> bool {
        cx.subscription.kind == SubscriptionKind::Share
            && (self.has_demand(cx) || self.looks_ahead(cx))
            && !stops_frontier(&self.state, cx)
    }

    /// Whether new messages are read although no worker fetches. That tells whether a worker would have anything to do, and
    /// stores the messages that are delayed or behind a paused key.
    fn looks_ahead(&self, cx: &ShareContext) -> bool {
        let state = &self.state;
        let counts = state.window.counts();
        let is_undecided = counts.messages < cx.settings.ready_messages as u64
            || (counts.ready == 0 && state.has_stopped_messages);
        // A group that nobody uses any more would otherwise keep a copy of the whole topic.
        let has_room = state.lane_bytes() < cx.settings.abandoned_lane_bytes_max
            || state.parked.next_due_after(cx.now.wall.0).is_some()
            || self.has_dead_letters(cx);
        is_undecided
            && has_room
            && self.watch.has_records_from(state.progress.frontier)
            && cx.now.monotonic >= self.looks_ahead_from
            && !self.is_suspended(cx)
            && !state.is_full(cx)
            && admission::window_capacity(state, cx) > 0
    }

    /// Whether a dead letter of this partition may still be within its retention.
    fn has_dead_letters(&self, cx: &ShareContext) -> bool {
        let published_at_ms = self.state.progress.dead_letter_at_ms;
        self.state.dead_letters.len() > 0
            || published_at_ms.is_some_and(|at_ms| Outbox::may_retain(at_ms, cx))
    }

    fn needs_messages(&self, cx: &ShareContext) -> bool {
        let counts = self.state.window.counts();
        let mut target =
            (cx.settings.ready_messages as u64).max(2 * u64::from(self.lease_messages));
        if self.state.outage.pace(cx.now.monotonic) != Pace::Normal {
            target *= OUTAGE_READ_AHEAD_FACTOR;
        }
        let bytes_max = buffers::capacity_bytes(&self.state, cx) as u64 / 4;
        counts.ready == 0
            || (!cx.is_congested && counts.ready < target && counts.ready_bytes < bytes_max)
    }

    /// Opens lanes and admits cached messages until enough are ready. Returns whether the budget ran out first.
    fn fill_window(&mut self, cx: &mut ShareContext) -> bool {
        self.buffers.follow_isolation(cx);
        let mut opening = Budget::new(cx);
        if !self.has_demand(cx) {
            self.opening.cancel(&mut self.state);
            self.is_starved = false;
        } else if !self.state.progress.is_purging {
            // The keys share a lease. What is read beyond their part is wasted if a message fails.
            let keys = self.state.lanes.requests.len()
                + self.state.parked.waiting_ready()
                + self.opening.loading().count();
            let run = (self.lease_messages as usize / keys.max(1)).min(self.run_max as usize);
            // The next run of a key is read while a worker has the current one.
            let depth = 2 * run.max(1);
            let copies = &self.buffers.copies;
            self.opening
                .advance(depth, &mut self.state, copies, &mut opening, cx);
        }
        if !self.reads_source(cx) {
            return opening.is_spent();
        }
        self.draining.prepare(&mut self.state, cx);
        let mut budget = Budget::new(cx);
        let mut has_progress = true;
        while has_progress && !budget.is_spent() && self.needs_messages(cx) && self.reads_source(cx)
        {
            let source = &self.buffers.source;
            has_progress =
                admission::advance(&mut self.state, source, &mut self.draining, &mut budget, cx);
        }
        opening.is_spent() || budget.is_spent()
    }

    /// Moves waiting messages to their lanes, if that is due. Returns whether it did any work.
    fn sweep(&mut self, cx: &mut ShareContext) -> bool {
        if self.state.progress.is_rekeying {
            return false;
        }
        let ready = self.state.window.counts().ready;
        let may_find_keys = self.state.is_indexed_by_key()
            && self.has_demand(cx)
            && self.state.outage.pace(cx.now.monotonic) == Pace::Normal;
        self.spill.demand = if !may_find_keys {
            Demand::None
        } else if self.is_starved && ready == 0 && self.opening.loading().next().is_none() {
            Demand::IdleWorkers
        } else if ready + (self.state.parked.waiting_ready() as u64) < FEW_KEYS {
            Demand::Fairness
        } else {
            Demand::None
        };
        let source = &self.buffers.source;
        self.spill
            .advance(&mut self.state, source, &mut Budget::new(cx), cx)
    }

    fn update_buffers(&mut self, cx: &mut ShareContext) {
        let state = &self.state;
        let source = &self.buffers.source;
        let frontier = state.progress.frontier;
        let next_read = source.extent_end(frontier).unwrap_or(frontier);
        let mut needs = Needs {
            has_demand: self.has_demand(cx),
            frontier: self.reads_source(cx).then_some(frontier),
            has_room: self.spill.allows_read(next_read, state, source, cx),
            spilled: (self.rekeying.position(state)).or_else(|| self.spill.position(state, cx)),
            leased: self.watch.position(),
            copies: self.outbox_batch.clone(),
            chunks: self.opening.loading().collect(),
        };
        self.rewrite
            .add_needs(&mut needs.copies, &mut needs.chunks, state);
        self.rekeying.add_needs(&mut needs.copies, state, cx);
        self.buffers.update(&needs, state, cx);
    }

    /// Passes the oldest dead letters to the outbox once their copies are loaded.
    fn submit_dead_letters(&mut self, cx: &mut ShareContext) {
        let pending = &self.state.dead_letters;
        let copies = &mut self.buffers.copies;
        let Some(counts) = (pending.len() > 0)
            .then(|| self.outbox.wanted(cx))
            .flatten()
        else {
            return self.outbox_batch.clear();
        };
        let queue = || {
            pending
                .iter_from(0)
                .map(|(_, copy)| copy)
                .take(*counts.end())
        };
        // A batch that grew while it was loading might never be complete.
        let count = match self.outbox_batch.len() {
            0 => copies::within(queue(), OUTBOX_BATCH_BYTES).count(),
            count => count,
        };
        self.outbox_batch = queue().take(count.max(*counts.start())).collect();
        if self
            .outbox_batch
            .iter()
            .all(|copy| copies.get(*copy).is_some())
        {
            let messages = Vec::from_iter(
                self.outbox_batch
                    .drain(..)
                    .filter_map(|copy| copies.take(copy)),
            );
            if let Some(entry) = self.outbox.submit(&messages, cx) {
                self.state.write(Entry::Outbox(entry));
            }
        }
    }

    fn find_stall(&self, cx: &ShareContext) -> Option<Stall> {
        let state = &self.state;
        // A sweep makes room in a window that has pending messages.
        let is_window_full = admission::window_capacity(state, cx) == 0
            && state.window.counts().ready == 0
            && (state.window.pending_count() == 0 || cx.is_congested || !state.admits_chunks(cx));
        if cx.policy.is_paused {
            Some(Stall::Paused)
        } else if state.progress.gap.is_some() {
            Some(Stall::Gap)
        } else if self.exceeds_dead_letter_rate(cx) {
            Some(Stall::DeadLetterRate)
        } else if state.outage.pace(cx.now.monotonic) != Pace::Normal {
            Some(Stall::Outage)
        } else if self.draining.stalled_by(state).is_some() && self.has_demand(cx) {
            Some(Stall::Draining)
        } else if self.outbox.is_failing() {
            Some(Stall::DeadLetterTopic)
        } else if self.buffers.readers().any(Reader::is_failing) {
            Some(Stall::Unreadable)
        } else if OrderStage::of(state, cx).withholds_leases() || stops_frontier(state, cx) {
            Some(Stall::OrderChange)
        } else if admin::failed_head(state, KeyHash::PARTITION).is_some() {
            Some(Stall::FailedMessage)
        } else {
            (state.is_full(cx)
                || state.awaits_quota
                || is_window_full
                || self.buffers.awaits_memory())
            .then_some(Stall::StateLimit)
        }
    }

    fn next_timer(&self, cx: &ShareContext) -> Option<Monotonic> {
        let now = cx.now.monotonic;
        let now_ms = cx.now.wall.0;
        let expiry = self
            .state
            .window
            .leased()
            .next()
            .map(|leased| leased.lease.deadline);
        let due = if self.has_demand(cx) {
            let due_ms = self.state.parked.next_due_after(now_ms);
            due_ms.map(|due_ms| now.plus_ms(due_ms - now_ms))
        } else {
            None
        };
        let draining = if self.reads_source(cx) {
            self.draining.next_wake(&self.state)
        } else {
            None
        };
        let probe = match self.state.outage.pace(now) {
            Pace::Wait(until) if self.has_demand(cx) => Some(until),
            _ => None,
        };
        self.buffers
            .readers()
            .map(|reader| reader.next_wake(now))
            .chain([
                expiry,
                due,
                probe,
                self.watch.next_wake(&self.state),
                self.outbox.next_wake(),
                self.redrives.next_wake(),
                self.isolation.next_wake(now),
                draining,
            ])
            .flatten()
            .min()
    }

    /// Panics if an invariant is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        self.state.check_invariants(checker);
    }
}

/// The worker to reserve.
fn known_worker(worker: Option<WorkerId>) -> Option<WorkerId> {
    if holds(Rule::WorkerReserved) {
        worker
    } else {
        None
    }
}

/// Whether the next due message has yet to be read from the retry log.
fn copies_are_missing(state: &State, buffers: &Buffers, cx: &ShareContext) -> bool {
    let next = state.parked.due(cx.now.wall.0).next();
    next.is_some_and(|parked| buffers.copies.deliverable(parked.copy).is_none())
}
