//! The quota state of one core. [`corelog_engine::quota`] makes the decisions, and this module waits for
//! tokens and exchanges messages with the support thread.
//!
//! Invariants:
//! 1. A request is charged on the core that serves its connection, and not again after forwarding.
//! 2. A request that is within its quotas neither allocates nor waits, once its core holds tokens.
//! 3. A connection has at most one client account, which is dropped at the first collection after its last connection.

mod wait_queue;
mod account;
mod meter;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use corelog_engine::effect::Event;
use corelog_engine::ids::TenantId;
use corelog_engine::quota::{ClientKey, QuotaView, UsageTable};
use corelog_engine::tenant::Quota;

use self::account::{Account, Client};
use crate::core_context::CoreContext;
use crate::mesh::{QuotaRequest, QuotaUpdate, ToSupport};

pub use self::meter::{ConnectionPermit, Meter, Prepayment, RequestKind, RequestPermit};

/// A tenant, or one of its client ids.
type AccountKey = (TenantId, Option<ClientKey>);

/// The accounts of the tenants and client ids that have recently used this core.
pub struct CoreQuotas {
    context: Rc<CoreContext>,
    accounts: RefCell<BTreeMap<AccountKey, Rc<Account>>>,
    view: RefCell<Arc<QuotaView>>,
    /// This core's part of the amounts in the view.
    reported: RefCell<UsageTable>,
}

impl CoreQuotas {
    pub(crate) fn new(context: &Rc<CoreContext>) -> Rc<Self> {
        Rc::new(Self {
            context: Rc::clone(context),
            accounts: RefCell::default(),
            view: RefCell::default(),
            reported: RefCell::default(),
        })
    }

    /// The latest usage of the cluster.
    pub fn view(&self) -> Arc<QuotaView> {
        Arc::clone(&self.view.borrow())
    }

    /// Applies a message from the support thread, and passes what the engine must know of it to `step`.
    pub fn update(&self, update: QuotaUpdate, mut step: impl FnMut(Event)) {
        match update {
            QuotaUpdate::Grant(tenant, client, rate, grant) => {
                // The account may have been dropped since its request.
                if let Some(account) = self.accounts.borrow().get(&(tenant, client)) {
                    account.on_grant(rate, grant);
                }
            }
            QuotaUpdate::View(view, reported) => {
                self.view.replace(Arc::clone(&view));
                self.context.start_generation();
                self.reported.replace(reported);
                for account in self.accounts.borrow().values() {
                    account.recent_bytes.set(0);
                    account.recent_payload_bytes.set(0);
                }
                let groups = view
                    .cluster
                    .iter()
                    .filter(|(_, quota, _)| *quota == Quota::Groups);
                let remote = groups.map(|(id, quota, _)| (id, self.remote_amount(id, quota)));
                step(Event::RemoteGroups(remote.collect()));
                let headroom = self
                    .context
                    .image(|image| view.storage_headroom(image.registry()).collect());
                step(Event::StorageHeadroom(headroom));
                let nearly_full = self
                    .context
                    .image(|image| view.nearly_full_quotas(image.registry()));
                step(Event::NearlyFullQuotas(nearly_full));
            }
        }
    }

    /// Adds the usage since the previous call to `table`, and drops idle accounts.
    pub fn collect(&self, table: &mut UsageTable) {
        let mut accounts = self.accounts.borrow_mut();
        accounts.retain(|_, account| account.collect(self, table) || Rc::strong_count(account) > 1);
    }

    /// The amount in use on all other cores of the cluster.
    fn remote_amount(&self, tenant: TenantId, quota: Quota) -> u64 {
        let total = self.view.borrow().cluster.get(tenant, quota).used;
        total.saturating_sub(self.reported.borrow().get(tenant, quota).used)
    }

    fn account(&self, tenant: TenantId, client: Option<Client>) -> Rc<Account> {
        let mut accounts = self.accounts.borrow_mut();
        let key = (tenant, client.as_ref().map(|client| client.key));
        let create = || Rc::new(Account::new(tenant, client));
        Rc::clone(accounts.entry(key).or_insert_with(create))
    }

    /// Sends a request to the support thread. Returns false if its inbox is full or closed.
    fn send(&self, request: QuotaRequest) -> bool {
        let message = ToSupport::Quota(self.context.core, request);
        self.context.support.try_send(message).is_ok()
    }
}
