//! A future for the outcome of one record.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::state::Shared;
use crate::core::{PublishError, Receipt};
use crate::transport::runtime::Runtime;

/// A future that resolves to the receipt or error of an enqueued record, at the latest shortly
/// after the record's deadline.
///
/// Dropping it discards the outcome but does not cancel the publish. If polled after completion, it
/// stays pending.
#[must_use = "dropping a Delivery discards the record's outcome"]
pub struct Delivery<R: Runtime> {
    shared: Arc<Shared<R>>,
    /// `None` once the outcome has been returned.
    slot: Option<usize>,
}

impl<R: Runtime> Delivery<R> {
    pub(super) fn new(shared: Arc<Shared<R>>, slot: usize) -> Self {
        Self {
            shared,
            slot: Some(slot),
        }
    }

    /// Takes the outcome if it is available. The outcome is returned only once.
    pub fn take_outcome(&mut self) -> Option<Result<Receipt, PublishError>> {
        let slot = self.slot?;
        let outcome = self.shared.with(|state| state.take_outcome(slot, None))?;
        self.slot = None;
        Some(outcome)
    }
}

impl<R: Runtime> Future for Delivery<R> {
    type Output = Result<Receipt, PublishError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(slot) = self.slot else {
            return Poll::Pending;
        };
        let waker = Some(context.waker());
        let Some(outcome) = self.shared.with(|state| state.take_outcome(slot, waker)) else {
            return Poll::Pending;
        };
        self.slot = None;
        Poll::Ready(outcome)
    }
}

impl<R: Runtime> Drop for Delivery<R> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.shared.with(|state| state.drop_delivery(slot));
        }
    }
}

impl<R: Runtime> fmt::Debug for Delivery<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delivery")
            .field("is_finished", &self.slot.is_none())
            .finish_non_exhaustive()
    }
}
