//! Resource accounting for the limits that all coordinators of a core share.

use super::Coordinator;

/// The resource usage of one or more coordinators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupLoad {
    /// The number of groups.
    pub groups: usize,
    /// Estimated memory of groups, members and offsets, in bytes.
    pub bytes: usize,
    /// The number of pending requests.
    pub requests: usize,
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
            groups: self.groups.len(),
            bytes: self.bytes,
            requests: self.outstanding.requests_waiting(),
        }
    }

    /// Sets the usage of the other coordinators on this core. Call this before handling a request,
    /// because the limits apply to the sum. Log replay ignores the limits.
    pub fn set_other_load(&mut self, other_load: GroupLoad) {
        self.other_load = other_load;
    }
}
