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

use alloc::collections::{BTreeMap, BinaryHeap, VecDeque};
use core::cmp::Reverse;

use super::Share;
use crate::ids::TenantId;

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

/// One FIFO queue per tenant, served in proportion to the tenants' weights. The caller bounds its
/// length and chooses the unit of cost.
#[derive(Debug)]
pub struct FairQueue<T> {
    accounts: BTreeMap<TenantId, Account<T>>,
    /// Tenants that may have credit, in round-robin order.
    active: VecDeque<TenantId>,
    /// Tenants without credit, by a lower bound of `balanced_at`, and whether they were deferred.
    indebted: BinaryHeap<Reverse<(i128, TenantId, bool)>>,
    round: i128,
    credit_max: u64,
    len: usize,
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
            self.indebted.push(Reverse((balanced_at, tenant, false)));
        }
    }

    /// Dequeues the next item. Returns `None` only if the queue is empty.
    pub fn pop(&mut self) -> Option<T> {
        if let Some(item) = self.pop_with_credit() {
            return Some(item);
        }
        loop {
            let Reverse((bound, tenant, was_deferred)) = self.indebted.pop()?;
            let balanced_at = self.account(tenant).balanced_at;
            if balanced_at == bound || was_deferred {
                self.round = self.round.max(bound);
                return Some(self.take(tenant));
            }
            self.indebted.push(Reverse((balanced_at, tenant, true)));
        }
    }

    /// Charges work to a tenant. Returns whether it has credit left.
    pub fn charge(&mut self, share: Share, cost: u64) -> bool {
        let weight = u64::from(share.weight.max(1));
        let rounds = |cost: u64| i128::from(cost.saturating_mul(ROUNDS_PER_UNIT) / weight);
        let (round, credit_max) = (self.round, rounds(self.credit_max));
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

    /// Each tenant with its total cost and its number of queued items.
    pub fn usage(&self) -> impl Iterator<Item = (TenantId, u64, usize)> {
        let accounts = self.accounts.iter();
        accounts.map(|(tenant, account)| (*tenant, account.total_cost, account.items.len()))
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
}
