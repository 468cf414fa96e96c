//! The preconditions of a change. They are checked when it is planned and again when it is applied.

use alloc::collections::BTreeSet;
use alloc::format;

use corelog_base::ids::TenantId;
use corelog_base::rejection::{DetailedRejection, Rejection};

use super::Registry;
use crate::tenant::acl_search::find_too_deep;
use crate::tenant::limits::*;
use crate::tenant::validation::{
    check_distinct, check_old_password, check_range, check_user, invalid,
};
use crate::tenant::{
    Acl, AclOperation, Author, INITIAL_OPERATOR, Permission, RegistryChange, ResourceType, Role,
    ScramCredential, Tenant, TenantPatch, User, UserPatch,
};

type Checked<T = ()> = Result<T, DetailedRejection>;

impl Registry {
    /// Looks up a tenant by name.
    ///
    /// # Errors
    /// [`Rejection::UnknownTenant`].
    pub fn require_tenant(&self, name: &str) -> Result<&Tenant, DetailedRejection> {
        self.tenant_named(name).ok_or_else(|| {
            let detail = format!("tenant {name:.128} does not exist");
            DetailedRejection::new(Rejection::UnknownTenant, detail)
        })
    }

    /// Looks up a user of `tenant`, or of any tenant if it is `None`.
    ///
    /// # Errors
    /// [`Rejection::UnknownUser`], also for a user of another tenant.
    pub fn require_user(
        &self,
        name: &str,
        tenant: Option<TenantId>,
    ) -> Result<&User, DetailedRejection> {
        let is_visible = |user: &&User| tenant.is_none_or(|id| id == user.tenant);
        self.user(name).filter(is_visible).ok_or_else(|| {
            let detail = format!("user {name:.255} does not exist");
            DetailedRejection::new(Rejection::UnknownUser, detail)
        })
    }

    /// Checks that the author may make the change and that it preserves the registry's invariants.
    pub(crate) fn check(&self, author: Option<&Author>, change: &RegistryChange) -> Checked {
        if let Some(author) = author {
            let user = self.user(&author.name);
            let user = user.filter(|user| user.accepts(author.version));
            if !self.is_permitted(author, user.ok_or(Rejection::CredentialsStale)?, change) {
                return Err(Rejection::ClusterAuthorizationFailed(None).into());
            }
        }
        check_count("credential versions", self.last_version.0, u64::MAX - 1)?;
        match change {
            RegistryChange::CreateTenant { name, settings } => {
                check_patch(name, settings)?;
                if self.by_name.contains_key(name) {
                    let detail = format!("tenant {name} already exists");
                    return Err(DetailedRejection::new(
                        Rejection::TenantAlreadyExists,
                        detail,
                    ));
                }
                check_count("tenant ids", self.last_tenant.0, u32::MAX - 1)?;
                check_count("tenants", self.tenants.len() + 1, TENANTS_MAX)
            }
            RegistryChange::AlterTenant { tenant, patch } => {
                check_patch(&self.existing(*tenant)?.name, patch)
            }
            RegistryChange::DeleteTenant { tenant } if *tenant == TenantId::ZERO => {
                Err(invalid("the tenant default cannot be deleted".into()))
            }
            RegistryChange::DeleteTenant { tenant } | RegistryChange::DeleteAcls { tenant, .. } => {
                self.existing(*tenant).map(drop)
            }
            RegistryChange::CreateUser {
                name,
                tenant,
                role,
                credentials,
                ..
            } => self.check_new_user(name, *tenant, *role, credentials),
            RegistryChange::AlterUser {
                name,
                tenant,
                patch,
            } => self.check_user_patch(name, self.require_user(name, Some(*tenant))?, patch),
            RegistryChange::DeleteUser { name, tenant } => {
                self.check_operators(name, self.require_user(name, Some(*tenant))?, None)
            }
            RegistryChange::CreateAcls { tenant, acls } => self.check_new_acls(*tenant, acls),
            RegistryChange::AlterQuotaRule { scope, quotas } => {
                let changed = self.changed_rule(scope, quotas);
                scope.validate(&changed).map_err(invalid)?;
                let is_new = !changed.is_empty() && !self.quota_rules.contains_key(scope);
                let count = self.quota_rules.len() + usize::from(is_new);
                check_count("quota rules", count, QUOTA_RULES_MAX)
            }
            RegistryChange::InitializeDecoyKey(_) => Ok(()),
            RegistryChange::CreateInitialOperator { .. } if self.has_operator() => Ok(()),
            RegistryChange::CreateInitialOperator { credentials } => self.check_new_user(
                INITIAL_OPERATOR,
                TenantId::ZERO,
                Role::Operator,
                credentials,
            ),
        }
    }

    /// The service layer has authorized the request already, on an older image. This check does not
    /// use the authorizer, because its result must be the same in every build.
    fn is_permitted(&self, author: &Author, user: &User, change: &RegistryChange) -> bool {
        let administers = |tenant: &TenantId| user.role == Role::Admin && *tenant == user.tenant;
        let is_cluster_wide = |name: &str| {
            let target = self
                .user(name)
                .filter(|target| target.tenant == user.tenant);
            target.is_some_and(|target| target.role.is_cluster_wide())
        };
        match change {
            _ if user.role == Role::Operator => true,
            RegistryChange::CreateUser { tenant, role, .. } => {
                administers(tenant) && !role.is_cluster_wide()
            }
            RegistryChange::AlterUser {
                name,
                tenant,
                patch,
            } if administers(tenant) => {
                !is_cluster_wide(name) && !patch.role.is_some_and(Role::is_cluster_wide)
            }
            // A user without a password must not turn an expiring token into a permanent credential.
            RegistryChange::AlterUser { name, patch, .. } => {
                *name == author.name && patch.role.is_none() && !user.credentials.is_empty()
            }
            RegistryChange::DeleteUser { name, tenant } => {
                administers(tenant) && !is_cluster_wide(name)
            }
            RegistryChange::CreateAcls { tenant, .. }
            | RegistryChange::DeleteAcls { tenant, .. } => {
                administers(tenant)
                    || (user.role == Role::User
                        && *tenant == user.tenant
                        && self.may_alter_acls(author, *tenant))
            }
            RegistryChange::CreateTenant { .. }
            | RegistryChange::AlterTenant { .. }
            | RegistryChange::DeleteTenant { .. }
            | RegistryChange::AlterQuotaRule { .. }
            | RegistryChange::InitializeDecoyKey(_)
            | RegistryChange::CreateInitialOperator { .. } => false,
        }
    }

    fn may_alter_acls(&self, author: &Author, tenant: TenantId) -> bool {
        let has = |permission| {
            let mut acls = self
                .tenant(tenant)
                .into_iter()
                .flat_map(|tenant| &tenant.acls);
            acls.any(|acl| {
                acl.resource_type == ResourceType::Cluster
                    && acl.permission == permission
                    && matches!(acl.operation, AclOperation::Alter | AclOperation::All)
                    && (acl.user == "*" || acl.user == author.name)
                    && (acl.host == "*" || acl.host == author.host)
            })
        };
        has(Permission::Allow) && !has(Permission::Deny)
    }

    fn existing(&self, id: TenantId) -> Checked<&Tenant> {
        self.tenant(id)
            .ok_or_else(|| Rejection::UnknownTenant.into())
    }

    pub(super) fn check_new_user(
        &self,
        name: &str,
        tenant: TenantId,
        role: Role,
        credentials: &[ScramCredential],
    ) -> Checked {
        self.existing(tenant)?;
        check_user(name, tenant, role, credentials)?;
        if self.users.contains_key(name) {
            let detail = format!("user name {name} is taken; user names are unique in the cluster");
            return Err(DetailedRejection::new(Rejection::UserAlreadyExists, detail));
        }
        let members = self.members.get(&tenant).map_or(0, BTreeSet::len);
        check_count("users per tenant", members + 1, USERS_PER_TENANT_MAX)?;
        check_count("users per cluster", self.users.len() + 1, USERS_MAX)
    }

    fn check_user_patch(&self, name: &str, user: &User, patch: &UserPatch) -> Checked {
        check_distinct(patch.mechanisms())?;
        for mechanism in &patch.delete_credentials {
            if user
                .credentials
                .iter()
                .all(|credential| credential.mechanism != *mechanism)
            {
                let detail = format!("user {name} has no {} credential", mechanism.name());
                return Err(DetailedRejection::new(Rejection::UnknownUser, detail));
            }
        }
        let patched = patch.applied_to(user, user.version);
        check_user(name, patched.tenant, patched.role, &patched.credentials)?;
        check_old_password(name, &patched)?;
        self.check_operators(name, user, Some(&patched))
    }

    /// Establishes invariant 4 when the user `name` changes from `before` to `after`.
    fn check_operators(&self, name: &str, before: &User, after: Option<&User>) -> Checked {
        let has_password = !before.credentials.is_empty();
        let is_substitute = |user: &User| {
            user.role == Role::Operator && !(has_password && user.credentials.is_empty())
        };
        let others = self
            .users_of(TenantId::ZERO)
            .filter(|(other, _)| *other != name);
        if before.role != Role::Operator
            || others.map(|(_, user)| user).chain(after).any(is_substitute)
        {
            return Ok(());
        }
        let kind = if has_password { " with a password" } else { "" };
        let detail = format!("user {name} is the last operator{kind}; create another one first");
        Err(DetailedRejection::new(Rejection::LastOperator, detail))
    }

    fn check_new_acls(&self, tenant: TenantId, acls: &[Acl]) -> Checked {
        let existing = &self.existing(tenant)?.acls;
        check_range("number of ACLs", acls.len(), 0..=ACLS_PER_CHANGE_MAX).map_err(invalid)?;
        acls.iter().try_for_each(Acl::validate)?;
        let new = BTreeSet::from_iter(acls.iter().filter(|acl| !existing.contains(*acl)).cloned());
        if let Some(Acl { user, resource, .. }) = find_too_deep(existing.union(&new)) {
            let detail = format!(
                "the prefix ACLs of user {user} nest or branch more than {ACL_PREFIX_DEPTH_MAX} levels deep at \
                 {resource}; use fewer prefixes, or literal names"
            );
            return Err(DetailedRejection::new(
                Rejection::MetadataLimitReached,
                detail,
            ));
        }
        let added = new.len();
        check_count(
            "ACLs per tenant",
            existing.len() + added,
            ACLS_PER_TENANT_MAX,
        )?;
        check_count("ACLs per cluster", self.acl_count() + added, ACLS_MAX)
    }
}

fn check_patch(name: &str, patch: &TenantPatch) -> Checked {
    let mut tenant = Tenant::new(TenantId::ZERO, name);
    patch.apply_to(&mut tenant);
    tenant.validate_settings().map_err(invalid)
}

/// The message omits the count, which may include other tenants.
fn check_count<T: Ord + core::fmt::Display>(items: &str, count: T, max: T) -> Checked {
    if count <= max {
        return Ok(());
    }
    let detail = format!("the change exceeds the limit of {max} {items}; delete unused ones");
    Err(DetailedRejection::new(
        Rejection::MetadataLimitReached,
        detail,
    ))
}
