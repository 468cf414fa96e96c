//! Routes the requests that cores send to partition leaders. Requests and responses cross the virtual
//! network, so they can be lost, delayed and duplicated.

use corelog_engine::effect::{CallId, Event};
use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, RequestId, RequestResult};
use corelog_engine::time::Monotonic;

use super::clients::{BROKER_CLIENT, Route};
use super::network::{Envelope, Payload};
use super::requests::{PendingRequest, RequestKind};
use super::world::{SimEvent, World};
use crate::violation::CheckResult;

/// The return address of a call.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub(super) broker: BrokerId,
    pub(super) core: usize,
    pub(super) id: CallId,
    incarnation: u64,
}

/// A request from a core to a partition leader.
#[derive(Clone, Debug)]
pub struct Call {
    pub(super) caller: Caller,
    pub(super) partition: PartitionId,
    pub(super) request: Request,
    route: Route,
    /// Replaces the deadline of the request, because brokers do not share a clock.
    timeout_ms: u64,
}

fn deadline(request: &mut Request) -> Option<&mut Monotonic> {
    match request {
        Request::Publish(publish) => Some(&mut publish.deadline),
        Request::Fetch(fetch) => Some(&mut fetch.wait_until),
        _ => None,
    }
}

impl World {
    /// Sends a call to the leader in the caller's metadata, which may be stale.
    pub(super) fn send_call(
        &mut self,
        (broker, core): (BrokerId, usize),
        id: CallId,
        partition: PartitionId,
        mut request: Request,
    ) {
        let sender = self.broker(broker);
        let caller = Caller {
            broker,
            core,
            id,
            incarnation: sender.start_count,
        };
        let now = sender.now(self.now_us).monotonic;
        let timeout_ms = deadline(&mut request).map_or(0, |deadline| deadline.ms_since(now));
        let Some(metadata) = sender.running_cores()[core]
            .state
            .image()
            .partition(partition)
        else {
            return self.respond_to_call(broker, caller, Err(Rejection::UnknownTopicOrPartition));
        };
        let leader = metadata.replica_on(metadata.leader);
        let Some(leader) =
            leader.filter(|replica| self.broker(replica.broker).incarnation.is_some())
        else {
            return self.respond_to_call(broker, caller, Err(Rejection::NotLeader));
        };
        let route = Route {
            broker: leader.broker,
            core: leader.core.0.into(),
            epoch: metadata.leader_epoch,
        };
        let call = Call {
            caller,
            partition,
            request,
            route,
            timeout_ms,
        };
        let payload = Payload::Call(Box::new(call));
        // The duplicate is often later than the next transaction, and is possible on a single broker too.
        if !self.in_liveness_phase && self.rng.one_in(self.plan.transactions.late_call_one_in) {
            let from = broker;
            let to = route.broker;
            let payload = payload.clone();
            let delay_us = self.rng.skewed(8_000_000);
            self.schedule(delay_us, SimEvent::Message(Envelope { from, to, payload }));
        }
        self.send(broker, route.broker, payload);
    }

    pub(super) fn on_call(&mut self, call: Box<Call>) -> CheckResult {
        let Call {
            caller,
            partition,
            mut request,
            route,
            timeout_ms,
        } = (*call).clone();
        let target = self.broker(route.broker);
        if route.core >= target.running_cores().len() {
            self.respond_to_call(route.broker, caller, Err(Rejection::NotLeader));
            return Ok(());
        }
        if let Some(deadline) = deadline(&mut request) {
            *deadline = target.now(self.now_us).monotonic.plus_ms(timeout_ms);
        }
        self.last_request += 1;
        let id = RequestId(self.last_request);
        let pending = PendingRequest::new(
            BROKER_CLIENT,
            route,
            partition,
            timeout_ms,
            RequestKind::Call(call),
        );
        self.requests.insert(id, pending);
        self.step(route.broker, route.core, Event::Request { id, request })
    }

    pub(super) fn respond_to_call(
        &mut self,
        from: BrokerId,
        caller: Caller,
        mut result: RequestResult,
    ) {
        // A connection can fail after the leader has processed the request.
        if !self.in_liveness_phase && self.rng.one_in(self.plan.lost_response_one_in) {
            result = Err(Rejection::RequestTimedOut);
        }
        self.send(
            from,
            caller.broker,
            Payload::CallResponse(caller, Box::new(result)),
        );
    }

    pub(super) fn on_call_response(
        &mut self,
        caller: Caller,
        result: RequestResult,
    ) -> CheckResult {
        let Caller {
            broker,
            core,
            id,
            incarnation,
        } = caller;
        if self.broker(broker).start_count != incarnation {
            return Ok(());
        }
        self.step(broker, core, Event::Response { id, result })
    }
}
