//! Tenants and their users, ACLs and quotas, as stored in the metadata image.

mod acl;
mod quota;
mod user;
mod registry;

pub use self::acl::{Acl, AclOperation, PatternType, Permission, ResourceType};
pub use self::quota::{Quota, Quotas};
pub use self::registry::{Priority, Registry, Tenant};
pub use self::user::{Principal, Role, ScramCredential, ScramMechanism, User};

/// The tenant of operators and of clients without credentials. It always exists.
pub const DEFAULT_TENANT: &str = "default";
