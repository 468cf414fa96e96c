//! The requests that a subsystem has sent to partition leaders.
//!
//! Invariant: a call ends exactly once, with a response, a timeout or the unloading of its sender.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::context::Context;
use crate::effect::{CallId, Effect};
use crate::ids::{LeaderEpoch, Offset, PartitionId};
use crate::limits::SCAN_READ_BYTES;
use crate::partition::Replica;
use crate::rejection::Rejection;
use crate::request::{Fetch, FetchPartition, Request, RequestResult, Response};
use crate::share::CallToken;
use crate::time::Monotonic;

/// How long the read of a replay waits for a commit, in milliseconds.
const REPLAY_WAIT_MS: u64 = 3_000;

#[derive(Debug)]
struct Call {
    log: PartitionId,
    token: CallToken,
    target: PartitionId,
    target_epoch: Option<LeaderEpoch>,
    deadline: Monotonic,
}

/// The calls in progress on one core.
#[derive(Debug, Default)]
pub(super) struct Calls {
    pending: BTreeMap<CallId, Call>,
}

impl Calls {
    pub fn send(
        &mut self,
        log: PartitionId,
        token: CallToken,
        target: PartitionId,
        request: Box<Request>,
        cx: &mut Context,
    ) {
        let id = cx.next_call_id();
        let call = Call {
            log,
            token,
            target,
            target_epoch: epoch_of(target, cx),
            deadline: request.response_deadline(cx.now),
        };
        self.pending.insert(id, call);
        cx.emit(Effect::Call {
            id,
            partition: target,
            request,
        });
    }

    pub fn contains(&self, id: CallId) -> bool {
        self.pending.contains_key(&id)
    }

    /// Ends a call and returns its sender, unless it has already ended.
    pub fn finish(&mut self, id: CallId) -> Option<(PartitionId, CallToken)> {
        self.pending.remove(&id).map(|call| (call.log, call.token))
    }

    pub fn cancel_all_of(&mut self, log: PartitionId) {
        self.pending.retain(|_, call| call.log != log);
    }

    /// The calls that have timed out, or were sent to a former leader, which may never respond. At shutdown, all calls.
    pub fn overdue(&self, cx: &Context) -> Vec<CallId> {
        let is_overdue = |call: &Call| {
            call.deadline <= cx.now
                || cx.env.is_stopping
                || epoch_of(call.target, cx) != call.target_epoch
        };
        self.pending
            .iter()
            .filter(|(_, call)| is_overdue(call))
            .map(|(id, _)| *id)
            .collect()
    }
}

fn epoch_of(partition: PartitionId, cx: &Context) -> Option<LeaderEpoch> {
    Some(cx.env.image.partition(partition)?.leader_epoch)
}

/// A read that waits for the commit of any batches that were appended before a reload.
pub(super) fn replay_read(replica: &Replica, offset: Offset, now: Monotonic) -> Box<Request> {
    let partition = FetchPartition {
        partition: replica.partition(),
        offset,
        bytes_max: SCAN_READ_BYTES,
        leader_epoch: Some(replica.epoch()),
        last_fetched_epoch: None,
    };
    Box::new(Request::Fetch(Fetch {
        partitions: vec![partition],
        bytes_min: 1,
        bytes_max: SCAN_READ_BYTES,
        wait_until: now.plus_ms(REPLAY_WAIT_MS),
        client_zone: None,
        isolation: Default::default(),
        reader: None,
    }))
}

pub(super) fn fetched_batches(result: RequestResult) -> Result<Vec<Bytes>, Rejection> {
    let Response::Fetched(mut partitions) = result? else {
        return Err(Rejection::NotLeader);
    };
    let fetched = partitions.pop().ok_or(Rejection::NotLeader)?.result;
    fetched
        .map(|fetched| fetched.batches)
        .map_err(|error| error.rejection)
}
