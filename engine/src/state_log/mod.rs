//! The interface of a state machine that keeps its state in a partition of an internal topic: the object catalog and the
//! transaction coordinator.
//!
//! A transition takes effect in memory immediately. The core appends [`StateMachine::next_batch`], and withholds every
//! effect until the log is committed up to that point. If an append fails or leadership ends, it drops the machine.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Debug;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions, HEADER_BYTES, record_refs};

use crate::context::Counters;
use crate::ids::{LeaderEpoch, Offset, PartitionId, RequestId};
use crate::invariants::Checker;
use crate::metadata::{Config, Image};
use crate::rejection::Rejection;
use crate::store::{StoreRequest, StoreResult, StoreSettings};
use crate::time::{Monotonic, Now};

/// The size at which a batch of records is closed, in bytes.
const BATCH_BYTES: usize = 256 << 10;

/// An output of a [`StateMachine`]. A number is the token with which the result is returned.
#[derive(Debug)]
pub(crate) enum StateEffect<M: StateMachine> {
    Reply(RequestId, Result<M::Response, Rejection>),
    Call(u64, PartitionId, Box<M::Call>),
    Store(u64, StoreRequest),
    AdvanceLogStart(Offset),
    /// An effect that need not wait for a commit.
    Immediate(Box<Self>),
}

/// The inputs and outputs of one call.
pub(crate) struct StateContext<'a, M: StateMachine> {
    pub log: PartitionId,
    pub epoch: LeaderEpoch,
    pub log_start: Offset,
    /// The offset of the next record.
    pub log_end: Offset,
    pub now: Now,
    pub image: &'a Image,
    pub settings: &'a StoreSettings,
    pub config: &'a Config,
    pub counters: &'a mut Counters,
    pub effects: &'a mut Vec<StateEffect<M>>,
    pub last_token: &'a mut u64,
}

impl<M: StateMachine> StateContext<'_, M> {
    pub fn reply(&mut self, id: RequestId, result: Result<M::Response, Rejection>) {
        self.effects.push(StateEffect::Reply(id, result));
    }

    pub fn call(&mut self, target: PartitionId, request: M::Call) -> u64 {
        *self.last_token += 1;
        self.effects.push(StateEffect::Call(
            *self.last_token,
            target,
            Box::new(request),
        ));
        *self.last_token
    }

    pub fn store(&mut self, request: StoreRequest) -> u64 {
        *self.last_token += 1;
        self.effects
            .push(StateEffect::Store(*self.last_token, request));
        *self.last_token
    }
}

/// The state of one partition.
pub(crate) trait StateMachine: Debug + Sized {
    /// A request to the machine.
    type Request;
    /// The response to a [`Self::Request`].
    type Response: Debug;
    /// A request of the machine to the leader of a partition.
    type Call: Debug;
    /// The response to a [`Self::Call`].
    type CallResponse;

    /// Applies the next batch of the log. The error is the reason why it is invalid.
    fn replay(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), String>;

    /// Resumes the work of the previous leader, once the whole log is replayed.
    fn start(&mut self, _: &mut StateContext<Self>) {}

    /// The next batch of transitions to append.
    fn next_batch(&mut self, now: Now) -> Option<Bytes>;

    fn handle(&mut self, id: RequestId, request: Self::Request, cx: &mut StateContext<Self>);

    fn on_response(
        &mut self,
        token: u64,
        result: Result<Self::CallResponse, Rejection>,
        cx: &mut StateContext<Self>,
    );

    fn on_store(&mut self, _token: u64, _: StoreResult, _: &mut StateContext<Self>) {}

    /// When [`Self::tick`] is due.
    fn next_deadline(&self) -> Option<Monotonic> {
        None
    }

    fn tick(&mut self, _: &mut StateContext<Self>) {}

    /// Called once a second while the log is writable.
    fn maintain(&mut self, cx: &mut StateContext<Self>);

    /// Returns the requests that have no response yet.
    fn close(&mut self) -> Vec<RequestId>;

    fn check_invariants(&self, checker: &mut Checker);
}

/// Builds a batch from the next record values, if there are any.
pub(crate) fn next_batch(
    now_ms: u64,
    mut next_value: impl FnMut() -> Option<Vec<u8>>,
) -> Option<Bytes> {
    let mut value = next_value()?;
    let mut builder = BatchBuilder::new(BatchOptions {
        batch_bytes_max: usize::MAX,
        ..BatchOptions::default()
    });
    loop {
        let appended = builder.append(i64::try_from(now_ms).unwrap_or(0), None, Some(&value), &[]);
        assert!(appended.is_ok(), "a record of a state log was rejected");
        match (builder.bytes() < BATCH_BYTES)
            .then(&mut next_value)
            .flatten()
        {
            Some(next) => value = next,
            None => return Some(builder.build().ok()?.freeze()),
        }
    }
}

/// The record values of a batch from [`next_batch`].
pub(crate) fn values<'a>(
    header: &BatchHeader,
    batch: &'a [u8],
) -> impl Iterator<Item = Result<&'a [u8], String>> + use<'a> {
    let records = record_refs(header, batch.get(HEADER_BYTES..).unwrap_or_default());
    records.map(|record| {
        Ok(record
            .map_err(|error| error.to_string())?
            .value
            .unwrap_or_default())
    })
}
