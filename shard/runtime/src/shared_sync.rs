//! Lets concurrent callers share a sync.
//!
//! Invariant: a sync completes only the requests made before it started.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::Hash;
use std::io;
use std::rc::Rc;

use crate::blocking_pool::DrivePools;
use crate::channel::{LocalReply, local_reply};
use crate::spawn_local;

/// Callers waiting for the next sync, by target. An entry exists only while a sync task runs.
type Waiters<Target, T> = RefCell<HashMap<Target, Vec<LocalReply<io::Result<T>>>>>;

/// Runs at most one sync of each target at a time. A sync returns a `T`.
#[derive(Debug)]
pub(crate) struct SharedSyncs<Target, T>(Rc<Waiters<Target, T>>);

impl<Target, T> Default for SharedSyncs<Target, T> {
    fn default() -> Self {
        Self(Rc::default())
    }
}

impl<Target: Clone + Eq + Hash + 'static, T: Copy + 'static> SharedSyncs<Target, T> {
    /// Returns the result of the next sync of `target`. All its callers must pass an equivalent `sync`.
    pub async fn join(
        &self,
        target: Target,
        sync: impl AsyncFn(&Target) -> io::Result<T> + 'static,
    ) -> io::Result<T> {
        let (reply, receiver) = local_reply();
        let is_syncing = self.0.borrow().contains_key(&target);
        self.0
            .borrow_mut()
            .entry(target.clone())
            .or_default()
            .push(reply);
        if !is_syncing {
            // Use a separate task, because the first caller may be canceled while others still wait.
            let syncs = Box::pin(run_syncs(target, sync, Rc::clone(&self.0)));
            spawn_local(DrivePools::current().scope(syncs)).detach();
        }
        receiver
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::Interrupted.into()))
    }
}

/// Syncs a target repeatedly until no waiters remain.
async fn run_syncs<Target: Eq + Hash, T: Copy>(
    target: Target,
    sync: impl AsyncFn(&Target) -> io::Result<T>,
    waiters: Rc<Waiters<Target, T>>,
) {
    loop {
        let batch = match waiters.borrow_mut().get_mut(&target) {
            Some(batch) if !batch.is_empty() => std::mem::take(batch),
            _ => break,
        };
        let synced = sync(&target).await;
        for reply in batch {
            let result = match &synced {
                Ok(value) => Ok(*value),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            };
            // The caller may have been canceled.
            drop(reply.send(result));
        }
    }
    waiters.borrow_mut().remove(&target);
}
