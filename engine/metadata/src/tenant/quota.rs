//! The limits that an operator can set on a tenant.

use alloc::collections::BTreeMap;

use corelog_base::tenant::Quota;

/// The limits of a tenant. A missing rate or amount is unlimited.
pub type Quotas = BTreeMap<Quota, u64>;
