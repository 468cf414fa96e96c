//! Workers of share groups. They fail poison messages, and in the safety phase also crash, stall,
//! extend leases and replay receipts.
//!
//! A worker that leases a run starts each message once its predecessor is acknowledged, and the history has the delivery from then on.

use std::collections::{BTreeMap, VecDeque};

use corelog_delivery_checker::{Action, Cause, Delivery, IDENTITY, Order, Reply, Settlement, Span};
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, RequestId, RequestResult, Response};
use corelog_engine::share::{
    self, ErrorClass, Failure, Holder, LeaseId, LeaseRequest, Leased, SessionEnd, SessionId,
    Settled, ShareAction, ShareFetch, ShareResponse, WorkerId,
};
use corelog_engine::time::Monotonic;

use super::{CORRECTED, Observed, Purpose, messages};
use crate::cluster::clients::Client;
use crate::cluster::requests::{Outcome, PendingRequest};
use crate::cluster::world::World;
use crate::features::Feature;
use crate::violation::{CheckResult, Violation, ensure};

/// A delivery that a worker received.
#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    log: PartitionId,
    offset: u64,
    holder: Holder,
    session: Option<SessionId>,
    /// The index in `History::deliveries`.
    index: usize,
}

/// A worker with at most one request in flight.
#[derive(Debug, Default)]
pub struct Worker {
    group: &'static str,
    uses_sessions: bool,
    /// As in Kafka, a session ends at its first failed request.
    session: Option<SessionId>,
    pending: Option<RequestId>,
    stalled_until_us: u64,
    /// Until this time, the worker only extends its leases.
    busy_until_us: u64,
    unsettled: Vec<Held>,
    /// All deliveries for which the worker can still send a settlement.
    received: Vec<Held>,
}

impl Worker {
    /// Creates a worker that settles through a share session or with receipts.
    pub fn new(group: &'static str, uses_sessions: bool) -> Self {
        Self {
            group,
            uses_sessions,
            ..Self::default()
        }
    }

    /// Completes a request. The response has already been recorded.
    pub fn on_outcome(&mut self, id: RequestId, outcome: &Outcome) {
        let is_current = self.pending.take_if(|pending| *pending == id).is_some();
        if is_current && !matches!(outcome, Outcome::Completed(Ok(_))) {
            self.abandon_session();
        }
    }

    fn receive(&mut self, held: Held) {
        // A session cannot refer to its earlier delivery of the same message.
        self.received.retain(|earlier| {
            (earlier.log, earlier.offset, earlier.holder) != (held.log, held.offset, held.holder)
        });
        self.received.push(held);
        self.unsettled.push(held);
    }

    fn abandon_session(&mut self) {
        if self.session.take().is_some() {
            self.unsettled.clear();
            self.received.clear();
        }
    }
}

impl World {
    fn worker(&mut self, client: usize) -> &mut Worker {
        match &mut self.clients.all[client] {
            Client::Worker(worker) => worker,
            _ => unreachable!("client {client} is not a worker"),
        }
    }

    fn delivery(&mut self, held: Held) -> &mut Delivery {
        &mut self.shares.log(held.log).history.deliveries[held.index]
    }

    pub(in crate::cluster) fn run_worker(&mut self, client: usize) -> CheckResult {
        let is_faulty =
            !self.in_liveness_phase && self.rng.one_in(self.plan.delivery.worker_fault_one_in);
        if let Some(id) = self.worker(client).pending {
            return if is_faulty && self.rng.one_in(8) {
                self.complete_early(id)
            } else {
                Ok(())
            };
        }
        if self.now_us < self.worker(client).stalled_until_us {
            return Ok(());
        }
        if is_faulty {
            self.inject_worker_fault(client);
        } else if self.worker(client).unsettled.is_empty() {
            self.share_fetch(client);
        } else if self.now_us < self.worker(client).busy_until_us {
            let held = self.worker(client).unsettled[0];
            self.worker(client).stalled_until_us = self.now_us + 200_000;
            self.send_settlements(client, held.log, vec![(held, Action::Extend(500))]);
        } else {
            self.process_messages(client);
        }
        Ok(())
    }

    fn inject_worker_fault(&mut self, client: usize) {
        let received = self.worker(client).received.clone();
        if received.is_empty() {
            return;
        }
        let held = self.rng.pick(&received[received.len().saturating_sub(6)..]);
        let nack = Action::Nack(Cause::Transient, None);
        match self.rng.below(7) {
            0 => self.crash_worker(client, held.log),
            1 => self.worker(client).stalled_until_us = self.now_us + self.rng.below(2_000_000),
            2 => {
                let holder = Holder::Receipt(LeaseId(u64::MAX));
                self.send_settlements(
                    client,
                    held.log,
                    vec![(Held { holder, ..held }, Action::Forge)],
                );
            }
            3 => self.worker(client).busy_until_us = self.now_us + self.rng.below(2_500_000),
            _ => {
                let action = self
                    .rng
                    .pick(&[Action::Ack, Action::Ack, nack, Action::Extend(500)]);
                self.send_settlements(client, held.log, vec![(held, action)]);
            }
        }
    }

    fn crash_worker(&mut self, client: usize, log: PartitionId) {
        self.worker(client).unsettled.clear();
        let (Some(session), Some(route)) = (self.worker(client).session, self.route(log)) else {
            return;
        };
        let end = self
            .rng
            .pick(&[SessionEnd::Closed, SessionEnd::Disconnected]);
        let may_be_unordered = self.plan.delivery.policy.order == Order::Unordered
            || self.plan.administrator.contract_one_in > 0;
        if end == SessionEnd::Closed || may_be_unordered {
            for held in self.worker(client).received.clone() {
                self.record_settlement(held, Action::EndSession);
            }
        }
        self.worker(client).abandon_session();
        self.trace.cover("ended session");
        self.send_action(
            client,
            (log, route),
            ShareAction::EndSession(share::SessionLeases::All(session), end),
            Purpose::Other,
        );
    }

    fn share_fetch(&mut self, client: usize) {
        let group = self.worker(client).group;
        let mut logs = self.shares.logs_of(group);
        if self.rng.one_in(2) {
            logs.reverse();
        }
        if logs.len() > 2 && self.rng.one_in(2) {
            logs.rotate_left(1);
        }
        let Some((log, route)) = logs.first().and_then(|log| Some((*log, self.route(*log)?)))
        else {
            return;
        };
        logs.retain(|other| {
            let owner = self.route(*other).map(|route| (route.broker, route.core));
            *other == log || owner == Some((route.broker, route.core))
        });
        let new_session = SessionId(self.last_request + 1);
        let run_max: u32 = if self.allows_runs() { u32::MAX } else { 1 };
        let worker = self.worker(client);
        let lease = LeaseRequest {
            messages_extra: if worker.uses_sessions { 2 } else { 0 },
            session: worker
                .uses_sessions
                .then(|| *worker.session.get_or_insert(new_session)),
            is_combined: false,
            run_max: run_max.min(self.rng.pick(&[1, 2, 20])),
            messages_max: self.rng.pick(&[1, 3, 20]),
            bytes_max: self.rng.pick(&[300, 1 << 20, 1 << 20]),
            lease_ms: if self.in_liveness_phase {
                1_000
            } else {
                self.rng.pick(&[100, 500, 1_000, 5_000])
            },
        };
        let request = Request::ShareFetch(ShareFetch {
            logs,
            lease: (!self.rng.one_in(10)).then_some(lease),
            worker: lease.session.map(|_| WorkerId(client as u32)),
            // The broker's clock is added on arrival.
            wait_until: Monotonic(self.rng.pick(&[0, 200_000, 1_000_000])),
            is_watch: false,
            is_memberless: false,
        });
        let id = self.send_share_request(client, (log, route), request, Purpose::Fetch(lease));
        self.worker(client).pending = Some(id);
    }

    /// Settles or extends some of the deliveries from one retry log.
    fn process_messages(&mut self, client: usize) {
        let unsettled = std::mem::take(&mut self.worker(client).unsettled);
        let log = unsettled[0].log;
        let mut actions = Vec::new();
        for held in unsettled {
            let message = &self.delivery(held).message;
            let failure = messages::failure(&message.content);
            let redrives = message.redrives;
            let failure = if !self.shares.is_draining && (redrives == 0 || self.rng.one_in(3)) {
                failure
            } else {
                None
            };
            let choice = (!self.in_liveness_phase).then(|| self.rng.below(20));
            if held.log != log || matches!(choice, Some(0..=3)) {
                self.worker(client).unsettled.push(held);
            }
            let action = match (choice, failure) {
                _ if held.log != log => continue,
                (Some(0 | 1), _) => continue,
                (Some(2 | 3), _) => Action::Extend(self.rng.pick(&[100, 1_000, 3_000])),
                (Some(4), _) => Action::Return,
                (Some(5), _) => Action::Nack(Cause::Transient, None),
                (Some(6), _) => Action::Nack(Cause::Transient, Some(self.rng.skewed(3_000))),
                (_, Some(Cause::LeaseExpired)) => return self.crash_worker(client, log),
                (_, Some(cause)) => Action::Nack(cause, None),
                (_, None) => Action::Ack,
            };
            actions.push((held, action));
        }
        self.send_settlements(client, log, actions);
    }

    fn record_settlement(&mut self, held: Held, action: Action) -> usize {
        let span = Span::open(self.now_us);
        let reply = Reply::Unknown;
        let settlements = &mut self.delivery(held).settlements;
        settlements.push(Settlement {
            span,
            action,
            reply,
        });
        settlements.len() - 1
    }

    fn send_settlements(&mut self, client: usize, log: PartitionId, actions: Vec<(Held, Action)>) {
        if actions.is_empty() {
            return;
        }
        let Some(route) = self.route(log) else {
            return;
        };
        let mut settlements = Vec::new();
        let mut ranges = Vec::new();
        for range in actions
            .chunk_by(|(a, x), (b, y)| (a.holder, a.offset + 1, x) == (b.holder, b.offset, y))
        {
            let (first, action) = range[0];
            settlements.push(share::Settlement {
                holder: first.holder,
                first: Offset(first.offset),
                count: range.len() as u32,
                outcome: outcome(action, first.offset),
            });
            let recorded = range
                .iter()
                .map(|(held, _)| (*held, self.record_settlement(*held, action)));
            ranges.push(recorded.collect());
        }
        let id = self.send_action(
            client,
            (log, route),
            ShareAction::Settle(settlements),
            Purpose::Settle(ranges),
        );
        self.worker(client).pending = Some(id);
    }

    pub(super) fn on_settled(
        &mut self,
        pending: &PendingRequest,
        ranges: &[Vec<(Held, usize)>],
        result: &RequestResult,
    ) {
        let has_failed_write = self.had_disk_fault(pending.broker, pending.core, pending.partition);
        let has_pressure = self.broker(pending.broker).has_disk_pressure;
        for (number, range) in ranges.iter().enumerate() {
            let result = match result {
                Ok(Response::Share(response)) => match &**response {
                    ShareResponse::Settle(results) => results[number],
                    other => unreachable!("unexpected response {other:?}"),
                },
                Ok(other) => unreachable!("unexpected response {other:?}"),
                Err(rejection) => Err(*rejection),
            };
            let (reply, path) = match result {
                Ok(Settled::Applied) if has_pressure => {
                    (Reply::Applied, "settlement under disk pressure")
                }
                Ok(Settled::Applied) => (Reply::Applied, "applied settlement"),
                Ok(Settled::Pending) => (Reply::Unknown, "nack without a copy"),
                Ok(Settled::Duplicate) => (Reply::Duplicate, "duplicate settlement"),
                Err(Rejection::StaleReceipt) if range.len() == 1 => (Reply::Stale, "stale receipt"),
                Err(Rejection::StaleReceipt) => (Reply::Rejected, "stale receipt"),
                Err(Rejection::MessageLost) => (Reply::Unknown, "lost message"),
                Err(Rejection::LeaseLimitReached) => (Reply::Rejected, "lease limit"),
                Err(
                    Rejection::StorageFull
                    | Rejection::DiskPressure
                    | Rejection::PolicyViolation
                    | Rejection::Throttled(_),
                ) if !has_failed_write => (Reply::Throttled, "throttled settlement"),
                Err(_) => (Reply::Unknown, "unknown settlement"),
            };
            self.trace.cover(path);
            for &(held, index) in range {
                let reply = self.attribute(reply, held, range.len());
                let end_us = self.now_us;
                let settlement = &mut self.delivery(held).settlements[index];
                settlement.span.end_us = end_us;
                settlement.reply = reply;
                let is_acked = settlement.action == Action::Ack
                    && matches!(reply, Reply::Applied | Reply::Duplicate);
                let is_retried = reply == Reply::Unknown && settlement.action != Action::Forge;
                if is_retried && !self.worker(pending.client).uses_sessions && !self.rng.one_in(4) {
                    self.worker(pending.client).unsettled.push(held);
                }
                if is_acked {
                    self.continue_run(pending.client, held);
                }
            }
        }
    }

    /// Starts the message of a run that follows `acked`, if there is one.
    fn continue_run(&mut self, client: usize, acked: Held) -> Option<()> {
        let mut run = self.shares.runs.remove(&(acked.log, acked.index))?;
        let mut delivery = run.pop_front()?;
        let worker = self.worker(client);
        if worker.session != acked.session {
            return None;
        }
        delivery.span.end_us = self.now_us;
        let history = &mut self.shares.log(acked.log).history;
        // A worker does not start a message whose lease may have ended. Half of the lease allows for the drift of the clocks.
        let lease_us = delivery.lease_ms.min(history.policy.lease_total_ms_max) * 1_000;
        if delivery.span.start_us + lease_us / 2 <= delivery.span.end_us {
            return None;
        }
        let held = Held {
            offset: delivery.message.offset,
            index: history.deliveries.len(),
            ..acked
        };
        history.deliveries.push(delivery);
        self.shares.runs.insert((held.log, held.index), run);
        self.trace.cover("run");
        self.worker(client).receive(held);
        Some(())
    }

    /// Derives the reply for one delivery from the reply for a range of `count` offsets.
    fn attribute(&self, reply: Reply, held: Held, count: usize) -> Reply {
        let deliveries = &self.shares.logs[&held.log].history.deliveries;
        match reply {
            // An applied range can contain duplicates.
            Reply::Applied if count > 1 && deliveries[held.index].settlements.len() > 1 => {
                Reply::Duplicate
            }
            reply => reply,
        }
    }

    pub(super) fn on_share_fetched(
        &mut self,
        id: RequestId,
        pending: &PendingRequest,
        span: Span,
        order: Order,
        request: &LeaseRequest,
        result: &RequestResult,
    ) -> CheckResult {
        let Ok(Response::ShareFetched(parts)) = result else {
            return Ok(());
        };
        let mut fetched = Vec::new();
        let mut count_max = (request.messages_max + request.messages_extra) as usize;
        for part in parts {
            if let Ok(leased) = &part.result {
                fetched.extend(self.record_deliveries(part.log, span, order, request, leased)?);
                count_max = if leased.is_isolated { 1 } else { count_max };
                self.trace.cover_if(leased.is_isolated, "isolated delivery");
            }
        }
        ensure(
            fetched.len() <= count_max,
            "a share fetch stays within its limit",
            || format!("{fetched:?}"),
        )?;
        let worker = self.worker(pending.client);
        if worker.pending != Some(id) {
            return Ok(());
        }
        for held in fetched {
            worker.receive(held);
        }
        if parts.iter().any(|part| part.result.is_err()) {
            worker.abandon_session();
        }
        Ok(())
    }

    fn record_deliveries(
        &mut self,
        log: PartitionId,
        span: Span,
        order: Order,
        request: &LeaseRequest,
        leased: &Leased,
    ) -> Result<Vec<Held>, Violation> {
        let mut records = Vec::new();
        for batch in &leased.batches {
            records.extend(messages::decode(batch)?);
        }
        let ascends = records.is_sorted_by(|a, b| a.offset < b.offset)
            && leased
                .ranges
                .is_sorted_by(|a, b| a.first.get() + u64::from(a.count) <= b.first.get());
        ensure(ascends, "leased records and ranges ascend", || {
            format!("{leased:?}")
        })?;
        let records: BTreeMap<u64, _> = records
            .iter()
            .map(|record| (record.offset, record))
            .collect();
        let holder = Holder::Receipt(leased.lease);
        for range in &leased.ranges {
            let first = range.first.get();
            for (offset, record) in records.range(first..first + u64::from(range.count)) {
                let Observed { group, source, .. } = *self.shares.log(log);
                if self.plan.delivery.committed_readers.contains(&group) {
                    self.check_committed(source, *offset)?;
                }
                self.trace.reach(Feature::ShareGroups);
                if let Some(upload_id) = record.header::<String>(corelog_batch::headers::OBJECT) {
                    let is_copy = *offset < self.shares.log(log).history.log_start_offset;
                    self.trace
                        .cover_if(is_copy, "payload delivered after retention");
                    self.check_delivered_reference(&upload_id)?;
                } else {
                    record.check_forwarding()?;
                }
                if record.is_delayed() {
                    self.trace.reach(Feature::Delays);
                }
            }
        }
        let history = &mut self.shares.log(log).history;
        let mut held = Vec::new();
        // For each ordered sequence, the index of its first delivery and the rest of its run.
        let mut runs: BTreeMap<String, (usize, VecDeque<Delivery>)> = BTreeMap::new();
        for range in &leased.ranges {
            for offset in (range.first.get()..).take(range.count as usize) {
                let record = records.get(&offset);
                let Some(message) = record.and_then(|record| record.to_delivered(range)) else {
                    return Err(Violation::new(
                        IDENTITY,
                        format!("offset {offset} of {range:?} is {record:?}"),
                    ));
                };
                self.trace
                    .cover_if(history.policy.is_shadow, "shadow delivery");
                self.trace
                    .cover_if(message.redrives > 0, "redriven delivery");
                if message.content.value.contains(CORRECTED) {
                    self.trace.reach(Feature::Corrections);
                }
                self.trace.cover_if(
                    message.attempt > 1 && offset < history.log_start_offset,
                    "retry after retention",
                );
                self.trace
                    .cover_if(order > history.policy.order, "delivery in a stricter order");
                let sequence = history
                    .policy
                    .strictest_order()
                    .sequence(&message.content.key)
                    .map(str::to_owned);
                let delivery = Delivery {
                    span,
                    lease_ms: request.lease_ms.into(),
                    message,
                    version: record.and_then(|record| record.version()),
                    order,
                    settlements: Vec::new(),
                };
                let index = history.deliveries.len();
                if let Some(sequence) = sequence
                    && request.run_max > 1
                {
                    if let Some((_, rest)) = runs.get_mut(&sequence) {
                        rest.push_back(delivery);
                        continue;
                    }
                    runs.insert(sequence, (index, VecDeque::new()));
                }
                held.push(Held {
                    log,
                    offset,
                    holder,
                    session: request.session,
                    index,
                });
                history.deliveries.push(delivery);
            }
        }
        let runs = runs.into_values().map(|(index, rest)| ((log, index), rest));
        self.shares.runs.extend(runs);
        Ok(held)
    }
}

fn outcome(action: Action, offset: u64) -> share::Outcome {
    match action {
        Action::Ack | Action::Forge => share::Outcome::Ack,
        Action::Nack(cause, delay_ms) => share::Outcome::Nack(Failure {
            class: if cause == Cause::Permanent {
                ErrorClass::Permanent
            } else {
                ErrorClass::Transient
            },
            error: "the handler failed".into(),
            delay_ms,
        }),
        Action::Extend(ms) => share::Outcome::Extend(ms as u32),
        Action::Return if offset.is_multiple_of(2) => share::Outcome::Defer(300),
        Action::Return => share::Outcome::Return,
        Action::EndSession => unreachable!("a session ends with its own request"),
    }
}
