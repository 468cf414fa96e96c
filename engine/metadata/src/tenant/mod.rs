//! Tenants and their users, ACLs and quotas, as stored in the metadata image.

pub mod limits;
mod acl;
mod acl_filter;
mod acl_search;
mod quota;
mod user;
mod registry;
mod change;
mod validation;
mod action;
mod authorizer;

pub use corelog_base::tenant::{BURST_MS_MAX, QUOTA_MAX, Quota, Role};

pub use self::acl::{Acl, AclOperation, PatternType, Permission, ResourceType};
pub use self::acl_filter::{AclFilter, PatternFilter};
pub use self::action::{
    Action, ActionDescription, GroupAccess, TenantAccess, TopicAccess, TransactionAccess,
};
pub use self::authorizer::operation_bits;
pub use self::authorizer::{AccessPolicy, Authorizer};
pub use self::change::{
    Author, INITIAL_OPERATOR, RegistryChange, Rotation, TenantPatch, UserPatch,
};
pub use self::quota::{QuotaChanges, QuotaScope, Quotas};
pub use self::registry::{Priority, Registry, Tenant};
pub use self::user::{
    DecoyKey, OldPassword, Principal, ScramCredential, ScramMechanism, User, UserDescription,
};
pub use self::validation::{check_name, check_user_name};

/// The tenant of operators and of clients without credentials. It always exists.
pub const DEFAULT_TENANT: &str = "default";
