//! Sends the replicas' reports to the controller, no faster than it responds.
//!
//! Each replica repeats a report until it has an effect, and Raft shares this thread. Without a limit, the reports of many
//! partitions would delay Raft until the controller lost its quorum, and then prevent the election of another one.
//!
//! Invariants:
//! 1. At most `in_flight_max` reports await a response, all from the presumed controller.
//! 2. After a report fails, none is sent until Raft names another leader or a controller acknowledges a heartbeat.
//! 3. The queue holds at most [`QUEUED_MAX`] reports, no two of them equal.

#[cfg(test)]
mod tests;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use corelog_control::FaultCounters;
use corelog_engine::ids::{BrokerId, LogId, PartitionId};
use corelog_engine::partition::protocol::ReplicaReport;
use corelog_engine::time::Monotonic;
use corelog_net::peer::controller::{ControllerMessage, ControllerResponse};
use corelog_runtime::clock;
use tokio::sync::watch;
use tokio::task::{self, JoinSet};

/// Within a region, a heartbeat waits behind at most this many reports.
const IN_FLIGHT_MAX: usize = 64;

/// Additional reports in flight for each millisecond of the round trip between regions.
const IN_FLIGHT_PER_MS: usize = 16;

/// The limit between regions, which is the capacity of a connection's queue.
const DISTANT_IN_FLIGHT_MAX: usize = 1_024;

/// Further reports are dropped, and their replicas repeat them.
const QUEUED_MAX: usize = 65_536;

/// A queued report that was not repeated for this many milliseconds may no longer apply, and is dropped. Exceeds the
/// replicas' retry interval for the longest supported round trip.
const EXPIRY_MS: u64 = 2_000;

/// Forwards reports with `send`, which returns `None` if the broker does not respond.
pub(super) struct ReportRelay<S> {
    send: S,
    queue: ReportQueue,
    requests: JoinSet<Option<ControllerResponse>>,
    /// The report of each request.
    in_flight: HashMap<task::Id, Submission>,
    in_flight_max: usize,
    controller: Option<BrokerId>,
    leader: watch::Receiver<Option<BrokerId>>,
    acknowledged_by: watch::Receiver<Option<BrokerId>>,
}

impl<S, F> ReportRelay<S>
where
    S: Fn(BrokerId, ControllerMessage) -> F,
    F: Future<Output = Option<ControllerResponse>> + Send + 'static,
{
    /// `leader` is Raft's leader, and `acknowledged_by` is set whenever a controller acknowledges a heartbeat. Only the latter
    /// is current on a broker whose metadata store has stalled.
    pub fn new(
        send: S,
        mut leader: watch::Receiver<Option<BrokerId>>,
        acknowledged_by: watch::Receiver<Option<BrokerId>>,
        round_trip_ms: u64,
        counters: Arc<FaultCounters>,
    ) -> Self {
        let controller = *leader.borrow_and_update();
        let in_flight_max = IN_FLIGHT_MAX + IN_FLIGHT_PER_MS * round_trip_ms as usize;
        Self {
            send,
            queue: ReportQueue {
                counters,
                ..ReportQueue::default()
            },
            requests: JoinSet::new(),
            in_flight: HashMap::new(),
            in_flight_max: in_flight_max.min(DISTANT_IN_FLIGHT_MAX),
            controller,
            leader,
            acknowledged_by,
        }
    }

    /// Sends or queues a report. Delivery is not guaranteed.
    pub fn submit(&mut self, partition: PartitionId, log_id: LogId, report: ReplicaReport) {
        let now = clock::monotonic();
        self.queue.push((partition, log_id), report, now);
        self.send_queued(now);
    }

    /// Waits for a response or for news of the controller, and sends what that allows. Cancellation safe.
    pub async fn advance(&mut self) {
        tokio::select! {
            biased;
            Ok(()) = self.leader.changed() => {
                let leader = *self.leader.borrow_and_update();
                self.redirect(leader.or(self.controller));
            }
            Ok(()) = self.acknowledged_by.changed() => {
                // A deposed controller acknowledges heartbeats until it notices, so it must not displace its successor.
                let broker = *self.acknowledged_by.borrow_and_update();
                self.redirect(self.controller.or(broker));
            }
            Some(response) = self.requests.join_next_with_id() => match response {
                Ok((id, Some(ControllerResponse::Ack))) => drop(self.in_flight.remove(&id)),
                _ => self.redirect(None),
            },
            else => std::future::pending().await,
        }
        self.send_queued(clock::monotonic());
    }

    fn redirect(&mut self, controller: Option<BrokerId>) {
        if controller != self.controller {
            self.controller = controller;
            // Aborts the requests, which a hung controller would hold until their timeout.
            self.requests = JoinSet::new();
            for (_, (replica, report, submitted_at)) in self.in_flight.drain() {
                self.queue.push(replica, report, submitted_at);
            }
        }
    }

    fn send_queued(&mut self, now: Monotonic) {
        while let Some(controller) = self.controller
            && self.in_flight.len() < self.in_flight_max
            && let Some(submission) = self.queue.pop(now)
        {
            let ((partition, log_id), report, _) = submission.clone();
            let message = ControllerMessage::Report(partition, log_id, report);
            let request = self.requests.spawn((self.send)(controller, message));
            self.in_flight.insert(request.id(), submission);
        }
        debug_assert!(self.requests.len() <= self.in_flight_max);
        debug_assert_eq!(self.requests.len(), self.in_flight.len());
        debug_assert!(self.controller.is_some() || self.in_flight.is_empty());
    }
}

type ReplicaId = (PartitionId, LogId);

/// A report and the time at which its replica last submitted it.
type Submission = (ReplicaId, ReplicaReport, Monotonic);

/// The unsent reports, in the order of their first submission.
#[derive(Default)]
struct ReportQueue {
    /// One element for each report.
    order: VecDeque<ReplicaId>,
    /// The reports of each replica, with the time of their last submission.
    reports: HashMap<ReplicaId, Vec<(ReplicaReport, Monotonic)>>,
    counters: Arc<FaultCounters>,
}

impl ReportQueue {
    fn push(&mut self, replica: ReplicaId, report: ReplicaReport, at: Monotonic) {
        let mut queued = self.reports.get_mut(&replica).into_iter().flatten();
        if let Some((_, submitted_at)) = queued.find(|(other, _)| *other == report) {
            *submitted_at = at.max(*submitted_at);
        } else if self.order.len() < QUEUED_MAX {
            self.order.push_back(replica);
            let reports = self.reports.entry(replica).or_default();
            // Most replicas have only one.
            reports.reserve_exact(1);
            reports.push((report, at));
        } else {
            let overflowed = &self.counters.overflowed_reports;
            overflowed.fetch_add(1, Ordering::Relaxed);
        }
        debug_assert!(self.order.len() <= QUEUED_MAX);
    }

    fn pop(&mut self, now: Monotonic) -> Option<Submission> {
        while let Some(replica) = self.order.pop_front() {
            let Entry::Occupied(mut reports) = self.reports.entry(replica) else {
                unreachable!("a queued replica has a report");
            };
            let (report, submitted_at) = reports.get_mut().remove(0);
            debug_assert!(reports.get().iter().all(|(other, _)| *other != report));
            if reports.get().is_empty() {
                reports.remove();
            }
            if now < submitted_at.plus_ms(EXPIRY_MS) {
                return Some((replica, report, submitted_at));
            }
            let expired = &self.counters.expired_reports;
            expired.fetch_add(1, Ordering::Relaxed);
        }
        // Releases the memory of a burst.
        self.order.shrink_to(IN_FLIGHT_MAX);
        self.reports.shrink_to(IN_FLIGHT_MAX);
        None
    }
}
