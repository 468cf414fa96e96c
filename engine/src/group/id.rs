//! The identity of a group.

use alloc::sync::Arc;

use crate::ids::TenantId;

/// A group within its tenant. The tenant is a separate field in requests, in memory and in the log,
/// so no name can refer to a group of another tenant. Ids sort by tenant first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupId {
    pub tenant: TenantId,
    pub name: Arc<str>,
}

impl GroupId {
    pub fn new(tenant: TenantId, name: &str) -> Self {
        Self {
            tenant,
            name: name.into(),
        }
    }
}
