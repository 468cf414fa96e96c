//! Policies that divide the resources of one core among tenants, below their quotas.
//!
//! [`FairQueue`] orders work that waits for a rate-limited resource, such as the CPU or the disk.
//! [`SharedLimit`] divides a capacity that requests hold for an unknown time, such as memory.
//! [`Contention`] detects whether more than one tenant uses a resource.

mod limit;
mod queue;
mod run_queue;
#[cfg(test)]
mod tests;

use crate::ids::TenantId;
use crate::time::Monotonic;

pub use self::limit::SharedLimit;
pub use self::queue::{FairQueue, QueueUsage};
pub use self::run_queue::{RunQueue, TimeSlice};

/// How long connections that are logging in count as an active tenant, in milliseconds. It is short,
/// because they usually belong to the tenant that is already active.
const UNAUTHENTICATED_ACTIVE_MS: u64 = 50;

/// The tenant that work is charged to, and its weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The tenant.
    pub tenant: TenantId,
    /// The tenant's part of a saturated resource, relative to other tenants.
    pub weight: u32,
}

impl Share {
    /// The broker's own work, including internal topics.
    pub const SYSTEM: Self = Self {
        tenant: TenantId(u32::MAX),
        weight: 1_000,
    };

    /// All connections whose tenant is not known yet.
    pub const UNAUTHENTICATED: Self = Self {
        tenant: TenantId(u32::MAX - 1),
        weight: 1,
    };
}

/// Detects whether several tenants are using a resource. Isolation costs throughput, so schedulers
/// apply it only then. A tenant counts as active for `ACTIVE_MS` milliseconds after each use.
#[derive(Debug, Default)]
pub struct Contention<const ACTIVE_MS: u64> {
    last: Option<(TenantId, Monotonic)>,
    until: Monotonic,
}

impl<const ACTIVE_MS: u64> Contention<ACTIVE_MS> {
    /// Records a use of the resource.
    pub fn record(&mut self, share: Share, now: Monotonic) {
        if share == Share::UNAUTHENTICATED {
            self.until = self.until.max(now.plus_ms(UNAUTHENTICATED_ACTIVE_MS));
        } else if share != Share::SYSTEM
            && let Some((previous, at)) = self.last.replace((share.tenant, now))
            && previous != share.tenant
        {
            self.until = self.until.max(at.plus_ms(ACTIVE_MS));
        }
    }

    /// Whether at least two tenants are active.
    pub fn is_contended(&self, now: Monotonic) -> bool {
        now < self.until
    }
}
