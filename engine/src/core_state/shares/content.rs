//! Bounds the message content that the retry logs of a core buffer together.
//!
//! A log needs at least one decompressed batch to make progress, and learns its size only by decoding
//! it. The limits of the individual logs therefore do not bound their sum.
//!
//! Invariants:
//! 1. While the other logs use more than the limit, a log keeps content only within an equal part for
//!    itself or for its tenant. The total is thus at most three times the limit, plus the content of
//!    two logs.
//! 2. The logs that wait for memory are exempt in turn, so each of them makes progress.

use alloc::collections::BTreeMap;

use crate::ids::{PartitionId, TenantId};

/// An exemption lasts at most this many maintenance passes while other logs wait.
const EXEMPT_PASSES_MAX: u32 = 10;

#[derive(Debug)]
pub(super) struct ContentLimit {
    limit: usize,
    /// The number of logs at the last maintenance pass, which is zero before the first.
    logs: usize,
    total: usize,
    by_tenant: BTreeMap<TenantId, usize>,
    exempt: Option<Exemption>,
}

/// The log to which the limit does not apply.
#[derive(Clone, Copy, Debug)]
struct Exemption {
    log: PartitionId,
    /// The number of maintenance passes since the exemption began.
    passes: u32,
}

impl ContentLimit {
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            logs: 0,
            total: 0,
            by_tenant: BTreeMap::new(),
            exempt: None,
        }
    }

    /// Records that the content of a log has changed from `old` to `new` bytes, and returns its limit.
    pub fn update(&mut self, log: PartitionId, tenant: TenantId, old: usize, new: usize) -> usize {
        let others = self.total - old;
        let of_tenant = self.by_tenant.remove(&tenant).unwrap_or(0) - old;
        let tenants = self.by_tenant.len() + 1;
        self.total = others + new;
        if of_tenant + new > 0 {
            self.by_tenant.insert(tenant, of_tenant + new);
        }
        if others <= self.limit || self.exempt.is_some_and(|exempt| exempt.log == log) {
            usize::MAX
        } else {
            let tenant_part = (self.limit / tenants).saturating_sub(of_tenant);
            let log_part = self.limit.checked_div(self.logs).unwrap_or(0);
            tenant_part.max(log_part)
        }
    }

    /// Passes the exemption to the next of the `waiting` logs, which ascend. Called once a second.
    pub fn rotate(
        &mut self,
        logs: usize,
        waiting: impl Iterator<Item = PartitionId> + Clone,
        is_loading: impl FnOnce(PartitionId) -> bool,
    ) {
        self.logs = logs;
        if let Some(Exemption { log, passes }) = &mut self.exempt {
            *passes = passes.saturating_add(1);
            if *passes < EXEMPT_PASSES_MAX && is_loading(*log) {
                return;
            }
        }
        let current = self.exempt.map(|exempt| exempt.log);
        let later = waiting
            .clone()
            .filter(|log| current.is_none_or(|current| *log > current));
        if let Some(next) = later.chain(waiting).next() {
            self.exempt = Some(Exemption {
                log: next,
                passes: 0,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{PartitionIndex, TopicId};

    #[test]
    fn excess_content_limits_its_tenant_and_waiting_logs_take_turns() {
        let log = |index| PartitionId {
            topic: TopicId([1; 16]),
            partition: PartitionIndex(index),
        };
        let mut limit = ContentLimit::new(100);
        let large = TenantId(1);
        let small = TenantId(2);
        assert_eq!(limit.update(log(0), large, 0, 1_000), usize::MAX);
        assert_eq!(limit.update(log(9), small, 0, 10), 50);
        for exempt in [1, 2, 1] {
            limit.rotate(4, [1, 2].map(log).into_iter(), |_| false);
            limit.rotate(4, [1, 2].map(log).into_iter(), |_| true);
            assert_eq!(limit.update(log(exempt), large, 0, 0), usize::MAX);
            assert_eq!(limit.update(log(3 - exempt), large, 0, 0), 25);
        }
        limit.update(log(0), large, 1_000, 0);
        assert_eq!(limit.update(log(2), large, 0, 0), usize::MAX);
    }
}
