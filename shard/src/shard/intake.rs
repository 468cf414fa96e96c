//! Collects the publishes that reach a core, so that one step of the engine handles them together.
//!
//! They wait until the next iteration of the reactor, or until the [`CommitWindow`] closes.
//!
//! Invariants:
//! 1. Only a fetch overtakes a waiting publish. Other requests, metadata records and the shutdown follow it.
//! 2. The waiting publishes belong to one tenant, which is charged for their step. While several tenants use the core, each
//!    publish has its own step, so that time slices stay short.
//! 3. Fewer than [`PUBLISHES_MAX`] publishes and [`BYTES_MAX`] bytes wait.

use std::rc::Rc;
use std::time::Duration;

use corelog_engine::commit_window::CommitWindow;
use corelog_engine::effect::Event;
use corelog_engine::fairness::Share;
use corelog_engine::request::{Request, RequestId};
use corelog_runtime::{Task, clock, sleep, spawn_local, tenants};

use super::Shard;
use crate::counters::Counter;

const PUBLISHES_MAX: usize = 1_024;
const BYTES_MAX: usize = 1 << 20;
/// A publish of this many bytes gains nothing from waiting, and is handled while it is still in the CPU's cache.
const LARGE_BYTES: usize = 64 << 10;

/// The waiting publishes of one core.
pub(super) struct Intake {
    events: Vec<Event>,
    bytes: usize,
    share: Share,
    window: CommitWindow,
    /// The task that closes the window.
    closer: Option<Task<()>>,
}

impl Intake {
    pub fn new(window_us: u64) -> Self {
        Self {
            events: Vec::new(),
            bytes: 0,
            share: Share::SYSTEM,
            window: CommitWindow::new(window_us),
            closer: None,
        }
    }

    /// Asserts invariant 3 in debug builds, and that a task will handle the waiting publishes.
    fn check_invariants(&self) {
        debug_assert!(
            self.events.len() < PUBLISHES_MAX && self.bytes < BYTES_MAX,
            "invariant 3: {} publishes of {} bytes wait",
            self.events.len(),
            self.bytes
        );
        debug_assert!(
            self.events.is_empty() || self.closer.is_some(),
            "publishes wait although no task closes their window"
        );
    }
}

impl Shard {
    /// Passes a request of the tenant `share` to the engine, now or together with later publishes.
    pub(super) fn submit(self: &Rc<Self>, id: RequestId, request: Request, share: Share) {
        let bytes = match &request {
            Request::Publish(publish) if !tenants::record_activity(share) => {
                publish.batches.bytes().len()
            }
            _ => return self.step(Event::Request { id, request }),
        };
        if self.intake.borrow().share != share {
            self.flush_intake();
        }
        let (mut intake, now) = (self.intake.borrow_mut(), clock::monotonic());
        intake.events.push(Event::Request { id, request });
        (intake.share, intake.bytes) = (share, intake.bytes + bytes);
        if bytes >= LARGE_BYTES || intake.bytes >= BYTES_MAX || intake.events.len() >= PUBLISHES_MAX
        {
            drop(intake);
            return self.flush_intake();
        }
        if intake.closer.is_none() {
            let width_us = intake
                .window
                .open(self.context.state.borrow().is_journal_in_use(), now);
            intake.closer = Some(spawn_local(Rc::clone(self).close_window(width_us, share)));
        }
        intake.window.record(now);
        intake.check_invariants();
    }

    async fn close_window(self: Rc<Self>, width_us: u64, share: Share) {
        tenants::assign(share);
        if width_us > 0 {
            self.counters.increment(Counter::CommitWindow);
            sleep(Duration::from_micros(width_us)).await;
        }
        let mut intake = self.intake.borrow_mut();
        intake.window.close(clock::monotonic());
        intake.closer.take().into_iter().for_each(Task::detach);
        drop(intake);
        self.flush_intake();
    }

    /// Handles the waiting publishes.
    pub(super) fn flush_intake(self: &Rc<Self>) {
        let mut intake = self.intake.borrow_mut();
        if !intake.events.is_empty() {
            (intake.bytes, intake.closer) = (0, None);
            self.step_all(intake.events.drain(..));
        }
    }
}
