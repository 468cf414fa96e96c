//! Limits of the registry. They are checked when a record is applied, so changing one requires a new
//! feature level. Together they keep the registry below 300 MB in a snapshot.

use core::ops::RangeInclusive;

/// Longest name of a tenant or pool, in bytes.
pub const NAME_BYTES_MAX: usize = 128;

/// Longest name of a user, in bytes. OpenID Connect has the same limit for the subject of a token.
pub const USER_NAME_BYTES_MAX: usize = 255;

/// Maximum tenants per cluster, including `default`.
pub const TENANTS_MAX: usize = 10_000;

/// Maximum users per tenant.
pub const USERS_PER_TENANT_MAX: usize = 1_000;

/// Maximum users per cluster.
pub const USERS_MAX: usize = 100_000;

/// Maximum ACLs per tenant.
pub const ACLS_PER_TENANT_MAX: usize = 5_000;

/// Maximum ACLs per cluster.
pub const ACLS_MAX: usize = 200_000;

/// Maximum ACLs that one change creates.
pub const ACLS_PER_CHANGE_MAX: usize = 1_000;

/// Maximum nesting of the prefix ACLs of one user and resource type. It bounds the cost of a check.
pub const ACL_PREFIX_DEPTH_MAX: usize = 12;

/// Maximum filters in one request to delete ACLs.
pub const ACL_FILTERS_MAX: usize = 256;

/// Longest resource name or prefix in an ACL, in bytes.
pub const ACL_RESOURCE_BYTES_MAX: usize = 255;

/// Maximum quota rules per cluster.
pub const QUOTA_RULES_MAX: usize = 1_000;

/// Longest client id in a quota rule, in bytes.
pub const CLIENT_ID_BYTES_MAX: usize = 255;

/// Valid weights of a tenant.
pub const WEIGHTS: RangeInclusive<u32> = 1..=1_000;

/// Valid iteration counts of a SCRAM credential, as in Kafka.
pub const SCRAM_ITERATIONS: RangeInclusive<u32> = 4_096..=16_384;

/// Valid salt lengths of a SCRAM credential, in bytes.
pub const SALT_BYTES: RangeInclusive<usize> = 1..=256;
