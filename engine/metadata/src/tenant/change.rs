//! Changes to the registry, as stored in metadata records. A change contains only the fields that it
//! modifies, so concurrent changes to different fields do not overwrite each other.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::encoding::bounded;
use corelog_base::ids::{CredentialVersion, TenantId};
use minicbor::{Decode, Encode};

use super::limits::{
    ACLS_PER_CHANGE_MAX, ACLS_PER_TENANT_MAX, NAME_BYTES_MAX, USER_NAME_BYTES_MAX,
};
use super::quota::change_quotas;
use super::validation::is_simple_user_name;
use super::{
    Acl, DecoyKey, OldPassword, Principal, Priority, QuotaChanges, QuotaScope, Role,
    ScramCredential, ScramMechanism, Tenant, User,
};
use crate::FeatureLevel;

/// The user that [`RegistryChange::CreateInitialOperator`] creates.
pub const INITIAL_OPERATOR: &str = "admin";

/// An atomic change to one tenant, its users or its ACLs, or to one quota rule.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum RegistryChange {
    /// Creates a tenant with the next unused id.
    #[n(0)]
    CreateTenant {
        #[cbor(n(0), decode_with = "bounded::<NAME_BYTES_MAX, _, _>")]
        name: String,
        #[n(1)]
        settings: TenantPatch,
    },
    /// Changes a tenant's settings or quotas.
    #[n(1)]
    AlterTenant {
        #[n(0)]
        tenant: TenantId,
        #[n(1)]
        patch: TenantPatch,
    },
    /// Deletes a tenant that has no topics, with its users and ACLs.
    #[n(2)]
    DeleteTenant {
        #[n(0)]
        tenant: TenantId,
    },
    /// Creates a user.
    #[n(3)]
    CreateUser {
        #[cbor(n(0), decode_with = "bounded::<USER_NAME_BYTES_MAX, _, _>")]
        name: String,
        #[n(1)]
        tenant: TenantId,
        #[n(2)]
        role: Role,
        #[cbor(n(3), decode_with = "bounded::<2, _, _>")]
        credentials: Vec<ScramCredential>,
        #[n(4)]
        allows_external_login: bool,
    },
    /// Changes the role or credentials of a user, who must belong to `tenant`.
    #[n(4)]
    AlterUser {
        #[cbor(n(0), decode_with = "bounded::<USER_NAME_BYTES_MAX, _, _>")]
        name: String,
        #[n(1)]
        tenant: TenantId,
        #[n(2)]
        patch: UserPatch,
    },
    /// Deletes a user of `tenant` and the ACLs that name it.
    #[n(5)]
    DeleteUser {
        #[cbor(n(0), decode_with = "bounded::<USER_NAME_BYTES_MAX, _, _>")]
        name: String,
        #[n(1)]
        tenant: TenantId,
    },
    /// Adds ACLs, ignoring those that exist.
    #[n(6)]
    CreateAcls {
        #[n(0)]
        tenant: TenantId,
        #[cbor(n(1), decode_with = "bounded::<ACLS_PER_CHANGE_MAX, _, _>")]
        acls: Vec<Acl>,
    },
    /// Removes ACLs, ignoring those that do not exist.
    #[n(7)]
    DeleteAcls {
        #[n(0)]
        tenant: TenantId,
        #[cbor(n(1), decode_with = "bounded::<ACLS_PER_TENANT_MAX, _, _>")]
        acls: Vec<Acl>,
    },
    /// Creates the operator [`INITIAL_OPERATOR`]. Has no effect if any operator exists.
    #[n(8)]
    CreateInitialOperator {
        #[cbor(n(0), decode_with = "bounded::<2, _, _>")]
        credentials: Vec<ScramCredential>,
    },
    /// Stores the key. Has no effect if the registry has one.
    #[n(9)]
    InitializeDecoyKey(#[n(0)] DecoyKey),
    /// Changes the quota rule of a scope. A rule exists while it has a quota.
    #[n(10)]
    AlterQuotaRule {
        #[n(0)]
        scope: QuotaScope,
        #[n(1)]
        quotas: QuotaChanges,
    },
}

impl RegistryChange {
    /// The settings of a change that creates or alters a tenant.
    pub fn tenant_patch(&self) -> Option<&TenantPatch> {
        match self {
            Self::CreateTenant { settings, .. } => Some(settings),
            Self::AlterTenant { patch, .. } => Some(patch),
            _ => None,
        }
    }

    /// The ACLs that the change adds or removes.
    pub fn acls(&self) -> &[Acl] {
        match self {
            Self::CreateAcls { acls, .. } | Self::DeleteAcls { acls, .. } => acls,
            _ => &[],
        }
    }

    /// The lowest level at which every broker can apply the change. Changes that only refer to an
    /// existing user or ACL need no check, because its creation had one.
    pub fn min_feature_level(&self) -> FeatureLevel {
        let is_initial = match self {
            Self::CreateUser { name, .. } => is_simple_user_name(name),
            Self::CreateAcls { acls, .. } => {
                (acls.iter()).all(|acl| acl.user == "*" || is_simple_user_name(&acl.user))
            }
            Self::AlterUser { patch, .. } => patch.rotation.is_none(),
            _ => true,
        };
        if is_initial {
            FeatureLevel::INITIAL
        } else {
            FeatureLevel::V0_2_USERS
        }
    }
}

/// The user who requested a change. The user's rights are checked again when the change is applied,
/// so a request that races with a revocation cannot undo it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Author {
    /// The user's name.
    #[cbor(n(0), decode_with = "bounded::<USER_NAME_BYTES_MAX, _, _>")]
    pub name: String,
    /// The version of the credentials with which the user authenticated.
    #[n(1)]
    pub version: CredentialVersion,
    /// The client's IP address.
    #[cbor(n(2), decode_with = "bounded::<NAME_BYTES_MAX, _, _>")]
    pub host: String,
}

impl Author {
    /// The author of a principal's changes, or `None` if the principal is anonymous.
    pub fn of(principal: &Principal) -> Option<Self> {
        Some(Self {
            name: principal.name.clone(),
            version: principal.version?,
            host: principal.host.clone(),
        })
    }
}

/// New settings of a tenant. Absent settings keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TenantPatch {
    /// The scheduling weight.
    #[n(0)]
    pub weight: Option<u32>,
    /// The priority under disk pressure.
    #[n(1)]
    pub priority: Option<Priority>,
    /// The pool. The empty string selects the brokers without a pool.
    #[n(2)]
    pub pool: Option<String>,
    /// The changes to the tenant's own quotas.
    #[n(3)]
    pub quotas: QuotaChanges,
}

impl TenantPatch {
    pub(super) fn apply_to(&self, tenant: &mut Tenant) {
        tenant.weight = self.weight.unwrap_or(tenant.weight);
        tenant.priority = self.priority.unwrap_or(tenant.priority);
        if let Some(pool) = &self.pool {
            tenant.pool = (!pool.is_empty()).then(|| pool.clone());
        }
        change_quotas(&mut tenant.own_quotas, &self.quotas);
    }
}

/// A step in the rotation of a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Rotation {
    /// If the patch replaces credentials, the user's current password becomes its [`OldPassword`].
    #[n(0)]
    KeepOld,
    /// Revokes the user's [`OldPassword`], if it has one.
    #[n(1)]
    DropOld,
}

/// Changes to a user. A mechanism may appear only once in the two lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct UserPatch {
    /// The new role.
    #[n(0)]
    pub role: Option<Role>,
    /// Credentials to add or replace.
    #[cbor(n(1), decode_with = "bounded::<2, _, _>")]
    pub set_credentials: Vec<ScramCredential>,
    /// Credentials to delete, which must exist (KIP-554).
    #[cbor(n(2), decode_with = "bounded::<2, _, _>")]
    pub delete_credentials: Vec<ScramMechanism>,
    /// Without this, replacing or deleting a credential also revokes the old password.
    #[n(3)]
    pub rotation: Option<Rotation>,
}

impl UserPatch {
    /// The patched user. It gets `next_version` if a credential is replaced or removed.
    pub(super) fn applied_to(&self, user: &User, next_version: CredentialVersion) -> User {
        let mut patched = user.clone();
        patched.role = self.role.unwrap_or(user.role);
        let is_kept = |old: &ScramCredential| {
            self.mechanisms()
                .all(|mechanism| mechanism != old.mechanism)
        };
        patched.credentials.retain(is_kept);
        if patched.credentials.len() < user.credentials.len() {
            patched.version = next_version;
            patched.old_password =
                (self.rotation == Some(Rotation::KeepOld)).then(|| OldPassword {
                    version: user.version,
                    credentials: user.credentials.clone(),
                });
        } else if self.rotation == Some(Rotation::DropOld) {
            patched.old_password = None;
        }
        patched.credentials.extend_from_slice(&self.set_credentials);
        patched
            .credentials
            .sort_by_key(|credential| credential.mechanism);
        patched
    }

    /// The mechanisms whose credentials the patch sets or deletes.
    pub fn mechanisms(&self) -> impl Iterator<Item = ScramMechanism> {
        let set = self
            .set_credentials
            .iter()
            .map(|credential| credential.mechanism);
        set.chain(self.delete_credentials.iter().copied())
    }
}
