//! Commits changes to tenants, users and ACLs, and paces the other metadata changes of tenants.
//!
//! Invariants:
//! 1. A change is planned on an image that includes all changes acknowledged by any broker before
//!    the request. Otherwise, deleting a new ACL through another broker could have no effect.
//! 2. Each tenant has one bounded, paced queue per role. A tenant therefore cannot flood the metadata
//!    log, and its users cannot delay their own revocation. Operators bypass the queues.
//! 3. Topic changes and producer epoch bumps have separate queues, so they cannot delay a revocation.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use corelog_control::Control;
use corelog_engine::controller::change_registry;
use corelog_engine::ids::TenantId;
use corelog_engine::metadata::{Image, MetadataRecord};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{DecoyKey, RegistryChange, Role};
use corelog_engine::time::Monotonic;
use corelog_runtime::channel::Reply;
use corelog_runtime::clock;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};
use tokio::time::{sleep, timeout};

use super::{PROPOSAL_TIMEOUT, RETRY_DELAY, Support, decide_with_retry, to_rejection};
use crate::mesh::{RegistryRequest, RegistryResult};
use crate::randomness::random_id;

/// Maximum changes in one queue.
const QUEUED_CHANGES_MAX: usize = 32;

/// Maximum topic changes and epoch bumps in one queue. Many clients may request them at once.
const PACED_CHANGES_MAX: usize = 256;

/// The pause between two changes of a queue.
const PAUSE_PER_CHANGE: Duration = Duration::from_millis(10);

/// The additional pause for each ACL in a change.
const PAUSE_PER_ACL: Duration = Duration::from_millis(1);

/// The pause between two checks that the registry is current.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);

/// A queue is a FIFO mutex, and its length is the number of strong references to it.
type Queue = Weak<Mutex<()>>;

/// The queues of pending changes.
#[derive(Default)]
pub(super) struct ChangeQueues(Mutex<BTreeMap<(TenantId, Role), Queue>>);

impl ChangeQueues {
    /// Waits for the earlier changes of a queue. `None` if the queue is full or the wait times out.
    async fn enter(&self, key: (TenantId, Role), length_max: usize) -> Option<OwnedMutexGuard<()>> {
        let mut queues = self.0.lock().await;
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = queues.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        queues.insert(key, Arc::downgrade(&queue));
        drop(queues);
        if Arc::strong_count(&queue) > length_max {
            return None;
        }
        timeout(PROPOSAL_TIMEOUT, queue.lock_owned()).await.ok()
    }
}

impl Support {
    /// Replies when the next topic change or epoch bump of a queue may start.
    pub(super) async fn pace_change(
        &self,
        key: (TenantId, Role),
        reply: Reply<Result<(), DetailedRejection>>,
    ) {
        let Some(_guard) = self.paced_queues.enter(key, PACED_CHANGES_MAX).await else {
            let detail =
                "the tenant has too many pending changes to topics and producers; retry later";
            return drop(reply.send(Err(DetailedRejection::new(Rejection::Overloaded, detail))));
        };
        if reply.send(Ok(())).is_ok() {
            sleep(PAUSE_PER_CHANGE).await;
        }
    }

    pub(super) async fn change_registry(
        &self,
        request: RegistryRequest,
        reply: Reply<RegistryResult>,
    ) {
        let mut guard = None;
        if let Some(key) = request.queue {
            guard = self.registry_queues.enter(key, QUEUED_CHANGES_MAX).await;
            if guard.is_none() {
                let detail =
                    "the tenant has too many pending changes to users and ACLs; retry later";
                let _ = reply.send(Err(DetailedRejection::new(Rejection::Overloaded, detail)));
                return;
            }
        }
        let result = self.commit_registry_change(request).await;
        let acls = result.as_ref().map_or(0, |change| change.acls().len());
        let _ = reply.send(result);
        if guard.is_some() {
            sleep(PAUSE_PER_CHANGE + PAUSE_PER_ACL * acls as u32).await;
        }
    }

    /// Waits until the control plane's image has all changes that any broker has acknowledged.
    pub(super) async fn catch_up(&self) -> Result<(), DetailedRejection> {
        let catch_up = async {
            while self.control.catch_up().await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        };
        timeout(PROPOSAL_TIMEOUT, catch_up).await.map_err(|_| {
            let detail = "no controller has a quorum; the change was not applied";
            DetailedRejection::new(Rejection::RequestTimedOut, detail)
        })
    }

    async fn commit_registry_change(&self, request: RegistryRequest) -> RegistryResult {
        self.catch_up().await?;
        let RegistryRequest {
            author,
            resolve,
            validate_only,
            ..
        } = request;
        let decided = decide_with_retry(&self.control, Some(PROPOSAL_TIMEOUT), move |image| {
            let change = resolve(image.registry())?;
            let records = with_decoy_key(image, change_registry(image, author, change.clone())?);
            Ok((if validate_only { Vec::new() } else { records }, change))
        });
        let (index, change) = decided.await.map_err(to_rejection)?;
        if !validate_only {
            self.distribution.wait_until_applied(index).await;
        }
        Ok(change)
    }
}

/// Prepends a new [`DecoyKey`] to changes of the registry, if the registry is in use and has none.
pub(super) fn with_decoy_key(
    image: &Image,
    mut changes: Vec<MetadataRecord>,
) -> Vec<MetadataRecord> {
    let registry = image.registry();
    if registry.decoy_key().is_none() && (registry.has_users() || !changes.is_empty()) {
        changes.insert(
            0,
            RegistryChange::InitializeDecoyKey(DecoyKey(random_id())).into(),
        );
    }
    changes
}

/// Sends the times up to which this broker has applied every record. A heartbeat does not prove
/// that, because it also succeeds while the replication of the metadata log is stalled.
pub(super) async fn confirm_periodically(control: Control, confirm: mpsc::Sender<Monotonic>) {
    while !confirm.is_closed() {
        let start = clock::monotonic();
        if let Ok(Ok(())) = timeout(PROPOSAL_TIMEOUT, control.catch_up()).await {
            let _ = confirm.send(start).await;
        }
        sleep(CONFIRM_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use corelog_control::ControlOptions;
    use corelog_engine::ids::BrokerId;
    use futures_lite::future::poll_once;

    use super::*;

    #[tokio::test]
    async fn stalled_metadata_log_is_not_confirmed() {
        let directory =
            std::env::temp_dir().join(format!("corelog-confirm-{}", std::process::id()));
        let mut options = ControlOptions::new(&directory, BrokerId(1));
        options.pending_records_max = 1;
        let control = Control::open(options).await.unwrap();
        let operator = MetadataRecord::from(RegistryChange::CreateInitialOperator {
            credentials: Vec::new(),
        });
        control.propose(vec![operator.clone()]).await.unwrap();

        // A subscriber that does not read stalls the state machine.
        let subscription = control.subscribe();
        let proposer = control.clone();
        tokio::spawn(async move { proposer.propose(vec![operator; 2]).await });
        while subscription.records.is_empty() {
            sleep(RETRY_DELAY).await;
        }
        let (confirm, mut confirmations) = mpsc::channel(1);
        tokio::spawn(confirm_periodically(control.clone(), confirm));
        assert!(
            timeout(2 * CONFIRM_INTERVAL, confirmations.recv())
                .await
                .is_err()
        );
        drop(subscription);
        assert!(confirmations.recv().await.is_some());
        control.shutdown().await.unwrap();
        std::fs::remove_dir_all(directory).unwrap();
    }

    #[tokio::test]
    async fn full_queue_rejects_only_its_own_tenant_and_role() {
        let queues = ChangeQueues::default();
        let flooded = (TenantId(1), Role::User);
        let first = queues.enter(flooded, QUEUED_CHANGES_MAX).await;
        let mut waiting = Vec::new();
        for _ in 1..QUEUED_CHANGES_MAX {
            let mut entering = Box::pin(queues.enter(flooded, QUEUED_CHANGES_MAX));
            assert!(poll_once(&mut entering).await.is_none());
            waiting.push(entering);
        }
        assert!(matches!(
            poll_once(queues.enter(flooded, QUEUED_CHANGES_MAX)).await,
            Some(None)
        ));
        assert!(
            queues
                .enter((TenantId(1), Role::Admin), QUEUED_CHANGES_MAX)
                .await
                .is_some()
        );
        assert!(
            queues
                .enter((TenantId(2), Role::User), QUEUED_CHANGES_MAX)
                .await
                .is_some()
        );
        drop((first, waiting));
        assert!(queues.enter(flooded, QUEUED_CHANGES_MAX).await.is_some());
        assert_eq!(queues.0.lock().await.len(), 1);
    }
}
