//! The delivery state of one partition of a subscription.
#![allow(unused_variables)]

use alloc::string::String;

use bytes::Bytes;

use super::{
    Availability, CallToken, LeaseRequest, Leased, ShareAction, ShareContext, ShareResponse,
    ShareStatus,
};
use crate::ids::{Offset, PartitionId};
use crate::rejection::Rejection;
use crate::request::RequestResult;
use crate::time::Monotonic;

/// The state machine of one retry log.
///
/// A transition takes effect in memory immediately. The caller then calls [`Self::poll`], and withholds
/// each response until all appends up to that point are committed.
#[derive(Debug)]
pub struct SharePartition {}

impl SharePartition {
    /// Creates the state of an empty retry log.
    pub fn new(log: PartitionId, cx: &mut ShareContext) -> Self {
        Self {}
    }

    /// Applies the next batch of the retry log.
    ///
    /// # Errors
    /// The reason, if the batch is invalid.
    pub fn replay(&mut self, batch: &Bytes, cx: &mut ShareContext) -> Result<(), String> {
        Ok(())
    }

    /// Ends the replay. `log` is the range of offsets in the retry log.
    ///
    /// # Errors
    /// The reason, if the replayed state is incomplete.
    pub fn activate(
        &mut self,
        log: core::ops::Range<Offset>,
        cx: &mut ShareContext,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Whether messages can be leased. A call also signals demand, which starts reads. It is repeated
    /// at least once a second while a fetch waits.
    pub fn availability(&mut self, cx: &mut ShareContext) -> Availability {
        Availability::Empty
    }

    /// Leases available messages.
    pub fn lease(&mut self, request: &LeaseRequest, cx: &mut ShareContext) -> Option<Leased> {
        None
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
        Ok(ShareResponse::Done)
    }

    /// Processes the response to a call.
    pub fn on_response(&mut self, token: CallToken, result: RequestResult, cx: &mut ShareContext) {}

    /// Performs a bounded amount of due work, and emits appends for all earlier transitions. Called after
    /// the other methods, at [`Self::next_wake`], when congestion ends, and once a second.
    pub fn poll(&mut self, cx: &mut ShareContext) {}

    /// When [`Self::poll`] is next due.
    pub fn next_wake(&self) -> Option<Monotonic> {
        None
    }

    /// The memory in use, including reads in progress, in bytes.
    pub fn memory_bytes(&self) -> usize {
        0
    }

    /// The position, the lag and the totals.
    pub fn status(&self) -> ShareStatus {
        ShareStatus::default()
    }
}
