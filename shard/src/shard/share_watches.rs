//! Remembers the cores whose retry logs have no messages, so that a waiting share fetch need not probe them.
//!
//! A *watch* is a probe that outlives the fetch that started it. All fetches of this core that read the same logs share it. Its
//! response only tells them to probe that core again, so it neither leases nor reveals anything.
//!
//! A core that responded too late for a fetch is watched too. If it then reports messages, their logs are *overdue*, and the next
//! fetch that reads one of them waits for that core. A core that hangs reports nothing, so no fetch waits for it.
//!
//! Invariants:
//! 1. A watch is listed exactly while its request is pending.
//! 2. The watches name at most [`LOGS_MAX`] logs, and at most as many are overdue.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use corelog_engine::fetch_interest::WATCH_MS;
use corelog_engine::ids::PartitionId;
use corelog_engine::request::Response;
use corelog_engine::share::ShareFetched;
use corelog_runtime::channel::{LocalReply, LocalReplyReceiver, local_reply};
use corelog_runtime::{spawn_local, timeout};

use super::PendingResponse;
use crate::mesh::Owner;

const LOGS_MAX: usize = 32_768;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct WatchKey {
    owner: Owner,
    logs: Vec<PartitionId>,
}

impl WatchKey {
    fn new(owner: Owner, logs: &[PartitionId]) -> Self {
        // Fetches rotate their logs.
        let mut logs = logs.to_vec();
        logs.sort_unstable();
        Self { owner, logs }
    }
}

/// The watches that one core has started.
#[derive(Default)]
pub struct ShareWatches {
    /// The fetches that rely on each watch. Dropping an entry wakes them.
    waiters: RefCell<BTreeMap<WatchKey, Vec<LocalReply<()>>>>,
    log_count: Cell<usize>,
    overdue: RefCell<BTreeSet<PartitionId>>,
}

impl ShareWatches {
    /// Returns a future that completes when the logs may have messages, or `None` if they are not watched.
    pub fn changed(&self, owner: Owner, logs: &[PartitionId]) -> Option<LocalReplyReceiver<()>> {
        let mut waiters = self.waiters.borrow_mut();
        let waiters = waiters.get_mut(&WatchKey::new(owner, logs))?;
        if waiters.len() == waiters.capacity() {
            waiters.retain(|waiter| !waiter.is_closed());
        }
        let (waiter, changed) = local_reply();
        waiters.push(waiter);
        Some(changed)
    }

    /// Returns whether any of the logs was overdue. None is afterward.
    pub fn take_overdue(&self, logs: &[PartitionId]) -> bool {
        let mut overdue = self.overdue.borrow_mut();
        logs.iter().filter(|log| overdue.remove(*log)).count() > 0
    }

    fn add_overdue(&self, reported: &[ShareFetched]) {
        let mut overdue = self.overdue.borrow_mut();
        for fetched in reported.iter().filter(|fetched| fetched.result.is_ok()) {
            // Logs that are no longer fetched would stay forever. The others are reported again.
            if overdue.len() == LOGS_MAX {
                overdue.clear();
            }
            overdue.insert(fetched.log);
        }
    }

    /// Watches the logs with the request that `send` starts, unless they are watched or the limit is reached. If their
    /// core `was_late` for a fetch, those with messages become overdue.
    pub fn start(
        self: &Rc<Self>,
        owner: Owner,
        logs: &[PartitionId],
        was_late: bool,
        send: impl FnOnce() -> PendingResponse,
    ) {
        let key = WatchKey::new(owner, logs);
        let log_count = self.log_count.get() + logs.len();
        if log_count > LOGS_MAX || self.waiters.borrow().contains_key(&key) {
            return;
        }
        self.log_count.set(log_count);
        self.waiters.borrow_mut().insert(key.clone(), Vec::new());
        let watches = Rc::clone(self);
        let response = send();
        spawn_local(async move {
            // A stalled broker does not respond.
            let response = timeout(Duration::from_millis(2 * WATCH_MS), response).await;
            if was_late && let Some(Ok(Response::ShareFetched(reported))) = response {
                watches.add_overdue(&reported);
            }
            let waiters = watches.waiters.borrow_mut().remove(&key);
            debug_assert!(waiters.is_some(), "invariant 1: a watch was not listed");
            watches.log_count.update(|count| count - key.logs.len());
        })
        .detach();
    }
}
