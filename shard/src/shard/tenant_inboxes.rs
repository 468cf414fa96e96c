//! Per-tenant queues for the requests that other cores send to this one.
//!
//! The core's inbox is a single FIFO queue. Under contention, its requests move to one task per
//! tenant, so that the backlog waits in the weighted run queue instead.
//!
//! Invariant: the messages of one tenant are handled in order. While a tenant has a queue, none of
//! its messages bypasses it, and a queue is removed only when it is empty.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;
use std::time::Duration;

use corelog_engine::fairness::Share;
use corelog_engine::ids::TenantId;
use corelog_runtime::channel::{Receiver, SendError, Sender, bounded};
use corelog_runtime::{spawn_local, tenants, timeout};

use super::Shard;
use crate::mesh::{INBOX_MESSAGES_MAX, ToCore};

/// A tenant's task exits after this time without a message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The queues of the tenants that recently sent requests under contention.
#[derive(Default)]
pub struct TenantInboxes(Rc<RefCell<BTreeMap<TenantId, TenantSender>>>);

type TenantSender = Sender<(Share, ToCore)>;

impl TenantInboxes {
    /// Queues a tenant's message, or returns the message if the caller should handle it now.
    pub async fn offer(&self, shard: &Rc<Shard>, message: ToCore) -> Option<ToCore> {
        let (ToCore::Request { share, .. }
        | ToCore::Publishes { share, .. }
        | ToCore::CloseWindow(_, share)
        | ToCore::CompleteEarly(_, share)) = message
        else {
            return Some(message);
        };
        let is_contended = tenants::record_activity(share) && share != Share::SYSTEM;
        let sent = match self.0.borrow_mut().entry(share.tenant) {
            Entry::Occupied(entry) => entry.get().try_send((share, message)),
            Entry::Vacant(_) if !is_contended => return Some(message),
            Entry::Vacant(entry) => {
                let (sender, receiver) = bounded(INBOX_MESSAGES_MAX);
                let shard = Rc::clone(shard);
                let queues = Rc::clone(&self.0);
                spawn_local(async move {
                    drain(&shard, &receiver).await;
                    queues.borrow_mut().remove(&share.tenant);
                })
                .detach();
                entry.insert(sender).try_send((share, message))
            }
        };
        // Rejecting a batch here would let the producer's next batch overtake it. Waiting fills the
        // core's inbox instead, and the sending core then waits too.
        if let Err(SendError::Full(entry)) = sent {
            let sender = self.0.borrow().get(&share.tenant).cloned()?;
            let _ = sender.send(entry).await;
        }
        None
    }
}

/// Handles messages until the queue is empty and either the tenant is idle or the contention has ended.
async fn drain(shard: &Rc<Shard>, receiver: &Receiver<(Share, ToCore)>) {
    loop {
        let mut is_contended = false;
        if let Some(Ok((share, message))) = timeout(IDLE_TIMEOUT, receiver.recv()).await {
            tenants::assign(share);
            tenants::charge_to(share);
            is_contended = tenants::record_activity(share);
            shard.on_message(message);
        }
        if !receiver.is_empty() {
            tenants::yield_if_due().await;
        } else if !is_contended {
            return;
        }
    }
}
