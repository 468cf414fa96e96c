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

pub use self::acl::{Acl, AclOperation, PatternType, Permission, ResourceType};
pub use self::acl_filter::{AclFilter, PatternFilter};
pub use self::action::{Action, GroupAccess, TenantAccess, TopicAccess, TransactionAccess};
pub(crate) use self::authorizer::operation_bits;
pub use self::authorizer::{AccessPolicy, Authorizer};
pub use self::change::{Author, INITIAL_OPERATOR, RegistryChange, TenantPatch, UserPatch};
pub use self::quota::{Quota, Quotas};
pub use self::registry::{Priority, Registry, Tenant};
pub use self::user::{
    DecoyKey, Principal, Role, ScramCredential, ScramMechanism, User, UserDescription,
};
pub(crate) use self::validation::check_name;

/// The tenant of operators and of clients without credentials. It always exists.
pub const DEFAULT_TENANT: &str = "default";
