//! Resource accounting for the limits that all coordinators of a core share.

use super::Coordinator;
use crate::ids::TenantId;

/// The resource usage of one or more coordinators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupLoad {
    /// The number of groups, without those that have been evicted.
    pub groups: usize,
    /// Estimated memory of groups, members and offsets, in bytes.
    pub bytes: usize,
    /// The number of pending requests.
    pub requests: usize,
}

impl GroupLoad {
    pub(super) fn add_group(&mut self, bytes: usize) {
        self.groups += 1;
        self.bytes += bytes;
    }
}

impl core::iter::Sum for GroupLoad {
    fn sum<I: Iterator<Item = Self>>(loads: I) -> Self {
        loads.fold(Self::default(), |sum, load| Self {
            groups: sum.groups + load.groups,
            bytes: sum.bytes + load.bytes,
            requests: sum.requests + load.requests,
        })
    }
}

impl Coordinator {
    /// The resource usage of this coordinator.
    pub fn load(&self) -> GroupLoad {
        GroupLoad {
            groups: self.groups.len() - self.unused.all_evicted(),
            // Concurrent commits to different coordinators would otherwise each take the free memory.
            bytes: self.bytes + self.outstanding.append_bytes(),
            requests: self.outstanding.requests_waiting(),
        }
    }

    /// How much memory the groups of the core should free, so that requests do not find it exhausted, in bytes.
    pub fn excess_bytes(&self) -> usize {
        let bytes_max = self.settings.bytes_max;
        (self.other_load.bytes + self.bytes).saturating_sub(bytes_max - bytes_max / 16)
    }

    /// Sets the usage of the other coordinators on this core. Call this before handling a request,
    /// because the limits apply to the sum. Log replay ignores the limits.
    pub fn set_other_load(&mut self, other_load: GroupLoad) {
        self.other_load = other_load;
        self.discount = GroupLoad::default();
    }

    /// The usage of all tenants except `tenant` in this coordinator.
    pub fn foreign_load(&self, tenant: TenantId) -> GroupLoad {
        if !self.is_serving() {
            return GroupLoad::default();
        }
        let own = self.tenant_loads.get(&tenant).copied().unwrap_or_default();
        GroupLoad {
            groups: self.load().groups - (own.groups - self.unused.evicted(tenant)),
            bytes: self.bytes - own.bytes,
            requests: self.outstanding.foreign_requests(tenant),
        }
    }

    /// Sets the sum of [`Self::foreign_load`] on this core, until the next [`Self::set_other_load`].
    /// It counts at four fifths, as in [`crate::fairness::SharedLimit`], so that a tenant that fills
    /// a limit leaves a fifth of it to the others.
    pub fn set_foreign_load(&mut self, foreign: GroupLoad) {
        self.discount.groups = foreign.groups / 5;
        self.discount.bytes = foreign.bytes / 5;
        self.discount.requests = foreign.requests / 5;
    }
}
