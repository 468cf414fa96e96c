//! A capacity limit that one tenant cannot exhaust for the others.
//!
//! Held capacity cannot be taken back, so some must stay free. This uses dynamic thresholds
//! (Choudhury and Hahne, IEEE/ACM Transactions on Networking, 1998): a tenant counts its own usage
//! fully against the limit, and that of other tenants at four fifths. A single tenant gets the whole
//! limit, a second one then still gets a fifth, and tenants that keep competing converge to equal parts.
//!
//! Invariants:
//! 1. If every addition fits, the total stays below five fourths of the limit.
//! 2. `capped_total` equals its recomputed value.

use alloc::collections::BTreeMap;

use crate::ids::TenantId;
use crate::invariants::{Checker, invariant_eq};

/// The usage of one limit, by tenant.
#[derive(Debug)]
pub struct SharedLimit {
    limit: usize,
    used: BTreeMap<TenantId, usize>,
    capped_total: usize,
}

impl SharedLimit {
    /// Creates an unused limit.
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            used: BTreeMap::new(),
            capped_total: 0,
        }
    }

    /// The amount that a tenant holds.
    #[inline]
    pub fn used(&self, tenant: TenantId) -> usize {
        self.used.get(&tenant).copied().unwrap_or(0)
    }

    /// The total usage, counting at most the limit per tenant. A tenant that was charged above the
    /// limit therefore blocks only itself.
    pub fn capped_total(&self) -> usize {
        self.capped_total
    }

    /// Whether the tenant may take `amount` more.
    #[inline]
    pub fn fits(&self, tenant: TenantId, amount: usize) -> bool {
        self.weighted_use(tenant).saturating_add(amount) <= self.limit
    }

    /// The largest amount that the tenant may take.
    pub fn available(&self, tenant: TenantId) -> usize {
        self.limit.saturating_sub(self.weighted_use(tenant))
    }

    #[inline]
    fn weighted_use(&self, tenant: TenantId) -> usize {
        let own = self.used(tenant);
        let others = self.capped_total - own.min(self.limit);
        own + others - others / 5
    }

    /// Takes `amount`, whether or not it fits.
    #[inline]
    pub fn add(&mut self, tenant: TenantId, amount: usize) {
        self.update(tenant, |used| used + amount);
    }

    /// Returns `amount`, which the tenant must hold.
    #[inline]
    pub fn release(&mut self, tenant: TenantId, amount: usize) {
        self.update(tenant, |used| used - amount);
    }

    fn update(&mut self, tenant: TenantId, change: impl FnOnce(usize) -> usize) {
        let used = self.used.entry(tenant).or_default();
        self.capped_total -= self.limit.min(*used);
        *used = change(*used);
        self.capped_total += self.limit.min(*used);
        if *used == 0 {
            self.used.remove(&tenant);
        }
    }

    /// The amount that all tenants hold. Takes time proportional to their number.
    pub fn total(&self) -> usize {
        self.used.values().sum()
    }

    /// Panics if an invariant is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        let capped = checker
            .walk(self.used.values())
            .map(|used| self.limit.min(*used));
        invariant_eq!(2, self.capped_total, capped.sum::<usize>());
    }
}
