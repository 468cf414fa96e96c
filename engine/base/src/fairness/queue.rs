//! Weighted deficit round robin (Shreedhar and Varghese, SIGCOMM 1995), with three changes.
//!
//! - Work is charged after it is dequeued, because CPU time is not known in advance. A tenant can
//!   therefore be in debt.
//! - The quantum is minimal, and rounds in which every tenant is in debt are skipped. A tenant with
//!   a large weight is therefore interleaved with the others instead of being served in bursts.
//! - An empty queue keeps a bounded credit. Otherwise a tenant with one connection would lose its
//!   share whenever its requests wait for another resource.
//!
//! Invariants:
//! 1. A tenant with queued items is in exactly one of `active` and `indebted`, and others in neither.
//! 2. The items of one tenant are dequeued in order.
//! 3. The round advances only if no tenant with queued items has credit, and credit grows only with
//!    the round. No tenant starves, provided that every dequeued item is charged.
//! 4. Charges for work that was not queued defer a tenant's next item at most once.
//! 5. `len` is the number of queued items.

use alloc::collections::{BTreeMap, BinaryHeap, VecDeque};
use core::cmp::Reverse;

use super::Share;
use crate::ids::TenantId;
use crate::invariants::{CheckSchedule, Checker, invariant, invariant_eq};

/// At this number of accounts, those without queued items are dropped, which removes deleted tenants.
pub(super) const ACCOUNTS_MAX: usize = 16_384;

/// Rounds in which a tenant of weight 1 earns one unit of cost. It keeps rounding errors small.
const ROUNDS_PER_UNIT: u64 = 1 << 16;

/// Debt stops growing at this multiple of the credit limit. Only charges for work that was not
/// queued can reach it repeatedly.
const DEBT_FACTOR: i128 = 4;

/// The capacity that a tenant's empty queue retains, in items.
const IDLE_CAPACITY: usize = 256;

#[derive(Debug)]
struct Account<T> {
    items: VecDeque<T>,
    /// The round in which the tenant's balance is zero. It has credit in later rounds.
    balanced_at: i128,
    total_cost: u64,
}

/// A tenant's use of a [`FairQueue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueUsage {
    /// The tenant.
    pub tenant: TenantId,
    /// The cost of all its work so far. It wraps around.
    pub total_cost: u64,
    /// The number of its queued items.
    pub waiting: usize,
}

/// A tenant without credit. The order of the fields is the order of service.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Debtor {
    /// A lower bound of [`Account::balanced_at`].
    bound: i128,
    tenant: TenantId,
    was_deferred: bool,
}

/// One FIFO queue per tenant, served in proportion to the tenants' weights. The caller bounds its
/// length and chooses the unit of cost.
#[derive(Debug)]
pub struct FairQueue<T> {
    accounts: BTreeMap<TenantId, Account<T>>,
    /// Tenants that may have credit, in round-robin order.
    active: VecDeque<TenantId>,
    indebted: BinaryHeap<Reverse<Debtor>>,
    round: i128,
    credit_max: u64,
    len: usize,
    checks: CheckSchedule,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self::new(0)
    }
}

impl<T> FairQueue<T> {
    /// Creates a queue in which a tenant that uses less than its share saves up to `credit_max`.
    pub fn new(credit_max: u64) -> Self {
        Self {
            accounts: BTreeMap::new(),
            active: VecDeque::new(),
            indebted: BinaryHeap::new(),
            round: 0,
            credit_max,
            len: 0,
            checks: CheckSchedule::default(),
        }
    }

    /// The number of queued items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no item is queued.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Queues an item behind the tenant's other items.
    pub fn push_back(&mut self, tenant: TenantId, item: T) {
        self.prepare_push(tenant).push_back(item);
    }

    /// Queues an item ahead of the tenant's other items.
    pub fn push_front(&mut self, tenant: TenantId, item: T) {
        self.prepare_push(tenant).push_front(item);
    }

    /// Dequeues an item of a tenant that has used less than its share.
    pub fn pop_with_credit(&mut self) -> Option<T> {
        loop {
            let tenant = self.active.pop_front()?;
            let balanced_at = self.account(tenant).balanced_at;
            if balanced_at < self.round {
                return Some(self.take(tenant));
            }
            self.indebted.push(Reverse(Debtor {
                bound: balanced_at,
                tenant,
                was_deferred: false,
            }));
        }
    }

    /// Dequeues the next item. Returns `None` only if the queue is empty.
    #[inline]
    pub fn pop(&mut self) -> Option<T> {
        if self.is_empty() {
            None
        } else {
            self.pop_next()
        }
    }

    fn pop_next(&mut self) -> Option<T> {
        if let Some(item) = self.pop_with_credit() {
            return Some(item);
        }
        loop {
            let Reverse(Debtor {
                bound,
                tenant,
                was_deferred,
            }) = self.indebted.pop()?;
            let balanced_at = self.account(tenant).balanced_at;
            if balanced_at == bound || was_deferred {
                self.round = self.round.max(bound);
                return Some(self.take(tenant));
            }
            self.indebted.push(Reverse(Debtor {
                bound: balanced_at,
                tenant,
                was_deferred: true,
            }));
        }
    }

    /// Charges work to a tenant. Returns whether it has credit left.
    pub fn charge(&mut self, share: Share, cost: u64) -> bool {
        let weight = u64::from(share.weight.max(1));
        let rounds = |cost: u64| i128::from(cost.saturating_mul(ROUNDS_PER_UNIT) / weight);
        let round = self.round;
        let credit_max = rounds(self.credit_max);
        let account = self.account(share.tenant);
        account.total_cost = account.total_cost.wrapping_add(cost);
        if account.balanced_at <= round + DEBT_FACTOR * credit_max {
            account.balanced_at = account.balanced_at.max(round - credit_max) + rounds(cost.max(1));
        }
        account.balanced_at < round
    }

    /// Adds work to a tenant's total without changing its balance.
    pub fn record(&mut self, tenant: TenantId, cost: u64) {
        let account = self.account(tenant);
        account.total_cost = account.total_cost.wrapping_add(cost);
    }

    /// The usage of each tenant.
    pub fn usage(&self) -> impl Iterator<Item = QueueUsage> {
        let accounts = self.accounts.iter();
        accounts.map(|(tenant, account)| QueueUsage {
            tenant: *tenant,
            total_cost: account.total_cost,
            waiting: account.items.len(),
        })
    }

    fn prepare_push(&mut self, tenant: TenantId) -> &mut VecDeque<T> {
        self.len += 1;
        if self.account(tenant).items.is_empty() {
            self.active.push_back(tenant);
        }
        &mut self.account(tenant).items
    }

    fn take(&mut self, tenant: TenantId) -> T {
        self.len -= 1;
        let items = &mut self.account(tenant).items;
        let item = items
            .pop_front()
            .expect("invariant 1: scheduled a tenant without items");
        if items.is_empty() {
            items.shrink_to(IDLE_CAPACITY);
        } else {
            self.active.push_back(tenant);
        }
        self.checks = self
            .checks
            .after_step(|checker| self.check_invariants(checker));
        item
    }

    fn account(&mut self, tenant: TenantId) -> &mut Account<T> {
        if self.accounts.len() >= ACCOUNTS_MAX && !self.accounts.contains_key(&tenant) {
            self.accounts.retain(|_, account| !account.items.is_empty());
        }
        self.accounts.entry(tenant).or_insert_with(|| Account {
            items: VecDeque::new(),
            balanced_at: i128::MIN,
            total_cost: 0,
        })
    }

    fn check_invariants(&self, checker: &mut Checker) {
        let mut items = 0;
        let mut waiting_tenants = 0;
        for account in checker.walk(self.accounts.values()) {
            items += account.items.len();
            waiting_tenants += usize::from(!account.items.is_empty());
        }
        invariant_eq!(5, self.len, items);
        invariant_eq!(1, self.active.len() + self.indebted.len(), waiting_tenants);
        let indebted = self.indebted.iter().map(|Reverse(debtor)| &debtor.tenant);
        for tenant in self.active.iter().chain(indebted) {
            let has_items = self
                .accounts
                .get(tenant)
                .is_some_and(|account| !account.items.is_empty());
            invariant!(1, has_items, "tenant {tenant} is scheduled without items");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "invariant 1 of corelog_base::fairness::queue"]
    fn unscheduled_tenant_violates_an_invariant() {
        let mut queue = FairQueue::new(0);
        queue.push_back(TenantId(1), ());
        queue.active.clear();
        queue.check_invariants(&mut Checker::default());
    }
}
