//! Enforcement of tenant quotas across cores and brokers.

mod usage;

pub use self::usage::{TenantUsage, Usage};
