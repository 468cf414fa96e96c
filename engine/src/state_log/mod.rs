//! The interface of a state machine that keeps its state in a partition of an internal topic: a group coordinator, a retry
//! log, a transaction coordinator or a partition of the object catalog.
//!
//! The core's host (`core_state::host`) replays the log into the machine, appends its batches, withholds its effects until
//! they are committed, and drops it if an append fails or leadership ends. [`Snapshots`] keeps the log short.

mod snapshots;
mod values;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::ops::Range;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions};

pub use self::snapshots::{Part, Progress, Replayed, Snapshots, StateSize};
pub(crate) use self::values::replay_values;
use crate::context::Counters;
use crate::ids::{LeaderEpoch, Offset, PartitionId, RequestId};
use crate::invariants::Checker;
use crate::metadata::{Config, Image};
use crate::rejection::Rejection;
use crate::store::{StoreRequest, StoreResult, StoreSettings};
use crate::time::{Monotonic, Now};

/// The size at which [`StateContext::append_values`] closes a batch, and the size of a snapshot part of such a log, in bytes.
pub(crate) const BATCH_BYTES: usize = 256 << 10;

/// Identifies an append whose result its machine awaits. Appends reach the log in increasing token order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppendToken(pub u64);

/// The state of one partition.
pub(crate) trait StateMachine: Debug + Sized {
    /// The response to a request.
    type Response: Debug;
    /// A request of the machine to the leader of a partition.
    type Call: Debug;
    /// The response to a [`Self::Call`].
    type CallResponse;
    /// The effects that only this kind of machine has.
    type Effect: Debug;

    /// Whether the machine changes its state only in [`Self::on_appended`], instead of when it emits a batch. It then
    /// outlives a refused or slow append, and keeps serving its committed state.
    const APPLIES_AT_COMMIT: bool = false;

    /// Applies the next batch of the log. The error is the reason why it is invalid.
    fn replay(&mut self, header: &BatchHeader, batch: &Bytes) -> Result<Replayed, String>;

    /// Resumes the work of the previous leader, once the offsets `_log` are replayed. The error is the reason why they
    /// are incomplete.
    fn start(&mut self, _log: Range<Offset>, _: &mut StateContext<Self>) -> Result<(), String> {
        Ok(())
    }

    /// Follows every other call with a context. Emits at least the batches on which the effects so far depend.
    fn flush(&mut self, cx: &mut StateContext<Self>);

    /// Writes a bounded part of the state to the log again. A snapshot begins after [`StateContext::snapshot_if_due`].
    fn write_snapshot(&mut self, part: Part, cx: &mut StateContext<Self>) -> Progress;

    /// Reports that a batch with a token is committed, or was refused and will never be in the log.
    fn on_appended(
        &mut self,
        _: AppendToken,
        _: Result<(), Rejection>,
        _: &mut StateContext<Self>,
    ) {
    }

    fn on_response(
        &mut self,
        token: u64,
        result: Result<Self::CallResponse, Rejection>,
        cx: &mut StateContext<Self>,
    );

    fn on_store(&mut self, _token: u64, _: StoreResult, _: &mut StateContext<Self>) {}

    /// When the machine next has work to do.
    fn next_deadline(&self) -> Option<Monotonic> {
        None
    }

    fn tick(&mut self, _: &mut StateContext<Self>) {}

    /// Performs the work that is due once a second.
    fn maintain(&mut self, _: &mut StateContext<Self>) {}

    /// Returns the requests for which the machine has emitted no response.
    fn close(&mut self) -> Vec<RequestId>;

    fn check_invariants(&self, checker: &mut Checker);
}

/// An action that a [`StateMachine`] requests. A number is the token with which the result is returned.
#[derive(Debug)]
pub(crate) enum StateEffect<M: StateMachine> {
    Reply(RequestId, Result<M::Response, Rejection>),
    Call(u64, PartitionId, Box<M::Call>),
    Store(u64, StoreRequest),
    Other(M::Effect),
}

impl<M: StateMachine> StateEffect<M> {
    /// The request that this responds to.
    pub fn into_request(self) -> Option<RequestId> {
        match self {
            Self::Reply(request, _) => Some(request),
            Self::Call(..) | Self::Store(..) | Self::Other(_) => None,
        }
    }
}

/// A record batch to append, which takes effect as a whole.
#[derive(Debug)]
pub(crate) struct Batch {
    pub encoded: Bytes,
    pub uncompressed_bytes: usize,
    /// Set if the machine [applies it at the commit](StateMachine::APPLIES_AT_COMMIT).
    pub token: Option<AppendToken>,
}

/// The outputs of a machine that its host has yet to take.
#[derive(Debug)]
pub(crate) struct Outputs<M: StateMachine> {
    pub batches: Vec<Batch>,
    /// The effects that wait until `batches` and all earlier ones are committed.
    pub withheld: Vec<StateEffect<M>>,
    /// The effects that depend on no uncommitted transition.
    pub immediate: Vec<StateEffect<M>>,
    /// Tokens are never reused, so a reloaded machine ignores the results for its predecessor.
    last_token: u64,
}

impl<M: StateMachine> Outputs<M> {
    pub fn new() -> Self {
        Self {
            batches: Vec::new(),
            withheld: Vec::new(),
            immediate: Vec::new(),
            last_token: 0,
        }
    }

    /// A token for a call or a store request.
    pub fn next_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }
}

/// The inputs and outputs of one call.
pub(crate) struct StateContext<'a, M: StateMachine> {
    pub log: PartitionId,
    pub epoch: LeaderEpoch,
    pub now: Now,
    pub image: &'a Image,
    pub settings: &'a StoreSettings,
    pub config: &'a Config,
    /// Whether many appends are uncommitted.
    pub has_backlog: bool,
    pub counters: &'a mut Counters,
    pub snapshots: &'a mut Snapshots,
    pub outputs: &'a mut Outputs<M>,
}

impl<M: StateMachine> StateContext<'_, M> {
    /// Responds once the transitions so far are committed.
    pub fn reply(&mut self, id: RequestId, result: Result<M::Response, Rejection>) {
        self.outputs.withheld.push(StateEffect::Reply(id, result));
    }

    /// Sends a request once the transitions so far are committed. Returns the token of its result.
    pub fn call(&mut self, target: PartitionId, request: M::Call) -> u64 {
        let token = self.outputs.next_token();
        let call = StateEffect::Call(token, target, Box::new(request));
        self.outputs.withheld.push(call);
        token
    }

    /// Like [`Self::call`], for a request to the object store.
    pub fn store(&mut self, request: StoreRequest) -> u64 {
        let token = self.outputs.next_token();
        self.outputs
            .withheld
            .push(StateEffect::Store(token, request));
        token
    }

    /// Appends a batch of transitions that have taken effect.
    pub fn append(&mut self, encoded: Bytes, uncompressed_bytes: usize) {
        self.outputs.batches.push(Batch {
            encoded,
            uncompressed_bytes,
            token: None,
        });
    }

    /// Appends a record for each encoded entry, in as many batches as they need.
    pub fn append_values(&mut self, entries: impl Iterator<Item = Vec<u8>>) {
        let timestamp_ms = i64::try_from(self.now.wall.0).unwrap_or(0);
        let mut values = entries.map(values::to_value).peekable();
        while values.peek().is_some() {
            let mut builder = BatchBuilder::new(BatchOptions {
                batch_bytes_max: usize::MAX,
                ..BatchOptions::default()
            });
            while builder.bytes() < BATCH_BYTES
                && let Some(value) = values.next()
            {
                let appended = builder.append(timestamp_ms, None, Some(&value), &[]);
                assert!(appended.is_ok(), "a record of a state log was rejected");
            }
            let batch = builder.build().expect("the batch has a record");
            let bytes = batch.len();
            self.append(batch.freeze(), bytes);
        }
    }

    /// Lets the host begin a snapshot, if the log is large for a state of this size.
    pub fn snapshot_if_due(&mut self, size: StateSize) {
        self.snapshots.begin_if_due(size, self.now.monotonic);
    }
}
