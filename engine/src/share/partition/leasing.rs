//! Serves fetches: fills the window ahead of the workers, and leases from it.

use super::SharePartition;
use super::gate::Gate;
use crate::mutations::{Rule, holds};
use crate::share::changes::aborted;
use crate::share::changes::revision::OrderStage;
use crate::share::delivery::admission;
use crate::share::delivery::selection::{NEXT, Offer, Selection};
use crate::share::failures::isolation::Standing;
use crate::share::source::{Lookup, Needs, capacity_bytes};
use crate::share::tables::entry::Reason;
use crate::share::waiting::spill::Demand;
use crate::share::{Availability, LeaseRequest, Leased, Recipient, ShareContext, WorkerId};
use crate::time::Monotonic;

/// With fewer ready keys, the partition also looks for other keys while its workers are busy.
const FEW_KEYS: u64 = 32;

impl SharePartition {
    /// Whether messages can be leased. A call also signals demand, which starts reads. It is repeated
    /// at least once a second while a fetch waits.
    pub fn availability(
        &mut self,
        worker: Option<WorkerId>,
        cx: &mut ShareContext,
    ) -> Availability {
        self.state.progress.is_copied = false;
        match self.on_demand(cx) {
            Gate::Open => {}
            // A poll follows this call, and continues the work.
            Gate::Purging | Gate::Rekeying => return Availability::Reading,
            Gate::AwaitingSources => return self.await_sources(cx),
            Gate::Closed(_) => return Availability::Empty,
        }
        self.state.has_more_work = false;
        self.fill_window(cx);
        let offer = self.offer(known_worker(worker), cx);
        if let Ok(offer) = offer
            && let Some(next) = Selection::new(NEXT, offer, &self.state, &self.buffers, cx)
        {
            return next.availability(&self.state, cx);
        }
        self.is_starved = offer.is_ok();
        self.sweep(cx);
        self.state.flush(cx);
        self.update_buffers(cx);
        if self.state.has_more_work || !cx.effects.is_empty() {
            self.next_wake = Some(cx.now.monotonic);
        }
        // `Empty` would let a fetch with a short timeout wrongly report that the group has caught up.
        let is_loading = self.buffers.is_loading()
            || self.buffers.awaits_turn
            || self.passes_deleted_offsets(cx);
        if self.state.has_more_work || is_loading || offer == Err(Standing::Asking) {
            Availability::Reading
        } else {
            self.await_sources(cx)
        }
    }

    fn on_demand(&mut self, cx: &ShareContext) -> Gate {
        self.demand_until = cx.now.monotonic.plus_ms(cx.settings.idle_ms);
        if !self.gate(cx).is_shut() {
            self.draining.prepare(&mut self.state, cx);
        }
        self.gate(cx)
    }

    /// Whether the frontier is about to move past offsets that the source has deleted.
    fn passes_deleted_offsets(&self, cx: &ShareContext) -> bool {
        let next = self.buffers.source.lookup(self.state.progress.frontier);
        matches!(next, Lookup::Deleted(_)) && self.reads_source(cx) && !self.watch.is_failing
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
        self.lease_messages = request.messages_max;
        self.run_max = request.run_max.min(request.messages_max);
        if self.on_demand(cx) != Gate::Open {
            return None;
        }
        self.fill_window(cx);
        recipient.worker = known_worker(recipient.worker);
        let offer = self.offer(recipient.worker, cx).ok()?;
        // A worker settles a run in the order of the topic, which may not be that of this partition yet.
        let allows_runs = OrderStage::of(&self.state, cx) == OrderStage::Current;
        let run_max = if allows_runs { request.run_max } else { 1 };
        let request = LeaseRequest {
            run_max,
            ..*request
        };
        let selection = Selection::new(request, offer, &self.state, &self.buffers, cx)?;
        let progress = &mut self.state.progress;
        // After a data loss in the retry log, workers may still hold receipts with the lost lease ids.
        progress.last_lease = progress.last_lease.max(cx.sequence_floor());
        let leased = selection.grant(&recipient, &mut self.state, cx);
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
            Selection::new(NEXT, offer, state, buffers, cx).is_some_and(|next| next.is_isolated())
        };
        let next_retry = || state.parked.due(Reason::Retry, cx.now.wall.0).next();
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
            Standing::Ready
                if next_retry()
                    .is_some_and(|(_, row)| buffers.copies.deliverable(row.copy).is_none()) =>
            {
                Err(Standing::Asking)
            }
            // No isolated suspect is due any longer, and the claim would keep the worker idle in all other logs.
            Standing::Ready => {
                self.isolation.cancel();
                self.next_wake = Some(now);
                Ok(Offer::NotIsolated)
            }
            standing => Err(standing),
        }
    }

    fn needs_messages(&self, cx: &ShareContext) -> bool {
        let counts = &self.state.window.counts;
        let target = (cx.settings.ready_messages as u64).max(2 * u64::from(self.lease_messages));
        let bytes_max = capacity_bytes(&self.state, cx) as u64 / 4;
        let is_low = counts.ready == 0
            || (!cx.is_congested() && counts.ready < target && counts.ready_bytes < bytes_max);
        is_low
            && self
                .state
                .outage
                .trickle_end
                .is_none_or(|end| self.state.progress.frontier < end)
    }

    /// Opens lanes and admits cached messages until enough are ready.
    pub(super) fn fill_window(&mut self, cx: &mut ShareContext) {
        self.buffers.follow_isolation(cx);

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
            self.opening.advance(depth, &mut self.state, copies, cx);
        }
        aborted::screen(&mut self.state, &mut self.buffers, cx);
        if !self.reads_source(cx) {
            return;
        }
        self.draining.prepare(&mut self.state, cx);
        self.state.begin_work(cx);
        while self.state.has_budget()
            && self.needs_messages(cx)
            && self.reads_source(cx)
            && admission::advance(
                &mut self.state,
                &self.buffers.source,
                &mut self.draining,
                cx,
            )
        {}
    }

    /// Moves waiting messages to their lanes, if that is due.
    pub(super) fn sweep(&mut self, cx: &mut ShareContext) {
        if self.state.progress.is_rekeying {
            return;
        }
        let ready = self.state.window.counts.ready;
        let may_find_keys = self.state.is_indexed_by_key()
            && self.has_demand(cx)
            && self.state.outage.trickle_end.is_none();
        self.spill.demand = if !may_find_keys {
            Demand::None
        } else if self.is_starved && ready == 0 && self.opening.loading().next().is_none() {
            Demand::IdleWorkers
        } else if ready + (self.state.parked.waiting_ready() as u64) < FEW_KEYS {
            Demand::Fairness
        } else {
            Demand::None
        };
        self.spill
            .advance(&mut self.state, &self.buffers.source, cx);
    }

    pub(super) fn update_buffers(&mut self, cx: &mut ShareContext) {
        let state = &self.state;
        let source = &self.buffers.source;
        let frontier = state.progress.frontier;
        let next_read = source.extent_end(frontier).unwrap_or(frontier);
        let mut needs = Needs {
            has_demand: self.has_demand(cx),
            expects_demand: cx.has_workers && !self.gate(cx).is_shut(),
            frontier: self.reads_source(cx).then_some(frontier),
            has_room: self.spill.allows_read(next_read, state, source, cx),
            spilled: self
                .revision
                .position
                .or_else(|| self.spill.position(state, cx)),
            leased: self.watch.uncached,
            copies: self.outbox_batch.clone(),
            chunks: self.opening.loading().collect(),
        };
        self.rewrite.add_needs(&mut needs, state, cx);
        self.revision.add_needs(&mut needs.copies, state, cx);
        self.buffers.update(&needs, state, cx);
    }
}

/// The worker to reserve.
fn known_worker(worker: Option<WorkerId>) -> Option<WorkerId> {
    worker.filter(|_| holds(Rule::WorkerReserved))
}
