//! The producer's background task.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use super::leaders::LeaderConnections;
use super::lookups::run_lookups;
use super::state::{Shared, State};
use crate::core::OutgoingProduce;
use crate::transport::client::Client;
use crate::transport::runtime::Runtime;

/// The background task of a [`super::Producer`], spawned by [`super::Producer::start`].
pub struct ProducerDriver<R: Runtime> {
    client: Client<R>,
    guard: CloseGuard<R>,
}

/// Closes the producer when the driver exits or the runtime drops it, so that no delivery waits
/// forever.
struct CloseGuard<R: Runtime>(Arc<Shared<R>>);

impl<R: Runtime> Drop for CloseGuard<R> {
    fn drop(&mut self) {
        self.0.with_and_notify(&mut Vec::new(), |state| {
            state.core.close();
            state.is_closed = true;
        });
        self.0.progress.notify_waiters();
    }
}

enum DriverAction {
    Send(OutgoingProduce),
    /// Sleep until this time, unless woken.
    Sleep(u64),
    /// No handles or pending records remain.
    Stop,
}

impl<R: Runtime> ProducerDriver<R> {
    pub(super) fn new(client: Client<R>, shared: Arc<Shared<R>>) -> Self {
        Self {
            client,
            guard: CloseGuard(shared),
        }
    }

    /// Runs until all handles are dropped and all records have completed.
    pub(crate) async fn run(self) {
        let Self { client, guard } = self;
        let shared = &*guard.0;
        let clock = shared.clock;
        let settings = client.settings().clone();
        let open = |address: String| R::open(address, settings.clone());
        let mut leaders = LeaderConnections::new(open, settings.request_timeout_ms);
        let mut lookups = pin!(run_lookups(client, shared));
        let mut wakers = Vec::new();
        // A single timer, which is reset only for an earlier deadline.
        let mut timer = pin!(None);
        let mut timer_deadline_ms = u64::MAX;
        poll_fn(|context| {
            loop {
                let core_wake_ms = loop {
                    match next_action(shared, context, &mut wakers) {
                        DriverAction::Send(send) => leaders.queue(send, shared, &mut wakers),
                        DriverAction::Sleep(until_ms) => break until_ms,
                        DriverAction::Stop => return Poll::Ready(()),
                    }
                };
                if leaders.poll(context, shared, &mut wakers) {
                    continue;
                }
                // This future never completes. The driver's waker is already registered, so no new
                // lookup is missed.
                let _ = lookups.as_mut().poll(context);
                let wake_ms = core_wake_ms.min(leaders.wake_ms());
                if wake_ms < timer_deadline_ms {
                    timer_deadline_ms = wake_ms;
                    timer.set(Some(R::sleep_until(clock.instant(wake_ms))));
                }
                let Some(sleep) = timer.as_mut().as_pin_mut() else {
                    return Poll::Pending;
                };
                if sleep.poll(context).is_pending() {
                    return Poll::Pending;
                }
                timer.set(None);
                timer_deadline_ms = u64::MAX;
            }
        })
        .await;
    }
}

/// Returns the next action. If nothing is due, registers the driver's waker for new batches.
fn next_action<R: Runtime>(
    shared: &Shared<R>,
    context: &Context<'_>,
    wakers: &mut Vec<Waker>,
) -> DriverAction {
    let now_ms = shared.clock.now_ms();
    shared.with_and_notify(wakers, |state: &mut State| {
        if let Some(send) = state.core.next_request(&state.metadata, now_ms) {
            return DriverAction::Send(send);
        }
        if state.handles == 0 && state.core.is_drained() {
            return DriverAction::Stop;
        }
        state.driver_waker = Some(context.waker().clone());
        // The wake time below accounts for all batches opened so far.
        state.core.take_new_batch_flag();
        DriverAction::Sleep(state.core.wake_after_ms(now_ms).unwrap_or(u64::MAX))
    })
}
