//! The quota state of one core. [`corelog_engine::quota`] makes the decisions, and this module waits for
//! tokens and exchanges messages with the support thread.
//!
//! Invariants:
//! 1. A request is charged on the core that serves its connection, and not again after forwarding.
//! 2. A request that is within its quotas neither allocates nor waits, once its core holds tokens.

mod wait_queue;
mod account;
mod meter;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use corelog_engine::effect::Event;
use corelog_engine::ids::TenantId;
use corelog_engine::quota::{QuotaView, Rate, TokenGrant, TokenRequest, UsageTable};
use corelog_engine::tenant::Quota;
use corelog_runtime::channel::Reply;

use self::account::Account;
use crate::shard::Shard;

pub use self::meter::{ConnectionPermit, Meter, Prepayment, RequestKind, RequestPermit};

/// A quota message from a core to the support thread.
#[derive(Debug)]
pub enum QuotaRequest {
    /// Requests or returns tokens. The response is a [`QuotaUpdate::Grant`].
    Tokens(TenantId, Rate, TokenRequest),
    /// Reports a tenant's connections on the core. The response is their number in the cluster.
    Connections(TenantId, u64, Option<Reply<u64>>),
}

/// A quota message from the support thread to a core.
#[derive(Debug)]
pub enum QuotaUpdate {
    /// The response to [`QuotaRequest::Tokens`].
    Grant(TenantId, Rate, TokenGrant),
    /// The latest usage, and the amounts in it that the receiving core reported.
    View(Arc<QuotaView>, UsageTable),
}

/// The accounts of the tenants that have recently used this core.
#[derive(Default)]
pub struct CoreQuotas {
    accounts: RefCell<BTreeMap<TenantId, Rc<Account>>>,
    view: RefCell<Arc<QuotaView>>,
    /// This core's part of the amounts in the view.
    reported: RefCell<UsageTable>,
}

impl CoreQuotas {
    /// The latest usage of the cluster.
    pub fn view(&self) -> Arc<QuotaView> {
        Arc::clone(&self.view.borrow())
    }

    /// Applies a message from the support thread.
    pub fn update(&self, shard: &Rc<Shard>, update: QuotaUpdate) {
        match update {
            QuotaUpdate::Grant(tenant, rate, grant) => self.account(tenant).on_grant(rate, grant),
            QuotaUpdate::View(view, reported) => {
                self.view.replace(Arc::clone(&view));
                self.reported.replace(reported);
                for account in self.accounts.borrow().values() {
                    account.recent_bytes.set(0);
                    account.recent_payload_bytes.set(0);
                }
                let groups = view.cluster.iter().filter(|entry| entry.1 == Quota::Groups);
                let remote = groups.map(|(id, quota, _)| (id, self.remote_amount(id, quota)));
                shard.step(Event::RemoteGroups(remote.collect()));
                let headroom =
                    shard.image(|image| view.storage_headroom(image.registry()).collect());
                shard.step(Event::StorageHeadroom(headroom));
            }
        }
    }

    /// Adds the usage since the previous call to `table`, and drops idle accounts.
    pub fn collect(&self, shard: &Shard, table: &mut UsageTable) {
        let mut accounts = self.accounts.borrow_mut();
        accounts
            .retain(|_, account| account.collect(shard, table) || Rc::strong_count(account) > 1);
    }

    /// The amount in use on all other cores of the cluster.
    fn remote_amount(&self, tenant: TenantId, quota: Quota) -> u64 {
        let total = self.view.borrow().cluster.get(tenant, quota).used;
        total.saturating_sub(self.reported.borrow().get(tenant, quota).used)
    }

    fn account(&self, tenant: TenantId) -> Rc<Account> {
        let mut accounts = self.accounts.borrow_mut();
        let create = || Rc::new(Account::new(tenant));
        Rc::clone(accounts.entry(tenant).or_insert_with(create))
    }
}
