//! Applies changes to the registry and restores it from a snapshot.

use alloc::format;
use alloc::string::String;

use corelog_base::ids::TenantId;

use super::Registry;
use crate::tenant::limits::ACLS_MAX;
use crate::tenant::validation::{check_old_password, check_range};
use crate::tenant::{
    Acl, DEFAULT_TENANT, INITIAL_OPERATOR, QuotaScope, RegistryChange, Role, ScramCredential,
    Tenant, User,
};

/// The number of tenant ids that a recovery skips.
const TENANT_ID_GAP: u32 = 1 << 16;

impl Registry {
    /// Applies a change that passed [`Self::check`]. Returns the affected tenant, if any.
    pub(crate) fn apply(&mut self, change: &RegistryChange) -> Option<TenantId> {
        self.last_version.0 += 1;
        match change {
            RegistryChange::CreateTenant { name, settings } => {
                self.last_tenant.0 += 1;
                let mut tenant = Tenant::new(self.last_tenant, name);
                settings.apply_to(&mut tenant);
                tenant.derive_quotas(&self.quota_rules);
                self.by_name.insert(name.clone(), tenant.id);
                let previous = self.tenants.insert(tenant.id, tenant);
                assert!(previous.is_none(), "tenant id reused");
                Some(self.last_tenant)
            }
            RegistryChange::AlterTenant { tenant, patch } => {
                let tenant = self.tenants.get_mut(tenant)?;
                patch.apply_to(tenant);
                tenant.derive_quotas(&self.quota_rules);
                Some(tenant.id)
            }
            RegistryChange::AlterQuotaRule { scope, quotas } => {
                let changed = self.changed_rule(scope, quotas);
                if changed.is_empty() {
                    self.quota_rules.remove(scope);
                } else {
                    self.quota_rules.insert(scope.clone(), changed);
                }
                if *scope == QuotaScope::Tenants {
                    for tenant in self.tenants.values_mut() {
                        tenant.derive_quotas(&self.quota_rules);
                    }
                }
                None
            }
            RegistryChange::DeleteTenant { tenant } => {
                self.by_name.remove(&self.tenants.remove(tenant)?.name);
                for name in self.members.remove(tenant).unwrap_or_default() {
                    self.users.remove(&name);
                }
                Some(*tenant)
            }
            RegistryChange::CreateUser {
                name,
                tenant,
                role,
                credentials,
                allows_external_login,
            } => Some(self.create_user(name, *tenant, *role, credentials, *allows_external_login)),
            RegistryChange::AlterUser { name, patch, .. } => {
                let user = self.users.get_mut(name)?;
                *user = patch.applied_to(user, self.last_version);
                Some(user.tenant)
            }
            RegistryChange::DeleteUser { name, tenant } => {
                self.users.remove(name);
                let members = self.members.get_mut(tenant)?;
                members.remove(name);
                if members.is_empty() {
                    self.members.remove(tenant);
                }
                self.update(*tenant, |tenant| {
                    tenant.acls.retain(|acl| acl.user != *name)
                })
            }
            RegistryChange::CreateAcls { tenant, acls } => {
                self.update(*tenant, |tenant| tenant.acls.extend(acls.iter().cloned()))
            }
            RegistryChange::DeleteAcls { tenant, acls } => self.update(*tenant, |tenant| {
                for acl in acls {
                    tenant.acls.remove(acl);
                }
            }),
            RegistryChange::InitializeDecoyKey(key) => {
                self.decoy_key.get_or_insert(*key);
                None
            }
            RegistryChange::CreateInitialOperator { .. } if self.has_operator() => None,
            RegistryChange::CreateInitialOperator { credentials } => Some(self.create_user(
                INITIAL_OPERATOR,
                TenantId::ZERO,
                Role::Operator,
                credentials,
                true,
            )),
        }
    }

    /// Whether no change was ever applied. A snapshot then omits the registry.
    pub(crate) fn is_initial(&self) -> bool {
        *self == Self::default()
    }

    /// Skips the tenant ids that a lost part of the metadata log may have assigned. A new tenant
    /// would otherwise inherit the groups that are stored under such an id.
    pub(crate) fn skip_lost_ids(&mut self) {
        self.last_tenant.0 = self.last_tenant.0.saturating_add(TENANT_ID_GAP);
    }

    /// Validates a decoded registry and rebuilds its indexes.
    pub(crate) fn restore(&mut self) -> Result<(), String> {
        self.by_name.clear();
        for (scope, quotas) in &self.quota_rules {
            scope.validate(quotas)?;
        }
        for (&id, tenant) in &mut self.tenants {
            tenant.validate_settings()?;
            tenant.derive_quotas(&self.quota_rules);
            tenant
                .acls
                .iter()
                .try_for_each(Acl::validate)
                .map_err(|error| error.detail)?;
            let is_duplicate = self.by_name.insert(tenant.name.clone(), id).is_some();
            if is_duplicate || tenant.id != id || id > self.last_tenant {
                return Err(format!("tenant {id} has a conflicting id or name"));
            }
        }
        if self.by_name.get(DEFAULT_TENANT) != Some(&TenantId::ZERO) {
            return Err("the tenant default is missing".into());
        }
        for (name, user) in core::mem::take(&mut self.users) {
            self.check_new_user(&name, user.tenant, user.role, &user.credentials)
                .map_err(|error| error.detail)?;
            check_old_password(&name, &user).map_err(|error| error.detail)?;
            check_range(
                "credential version",
                user.version.0,
                1..=self.last_version.0,
            )?;
            self.insert_user(name, user);
        }
        check_range("number of ACLs", self.acl_count(), 0..=ACLS_MAX)
    }

    fn update(&mut self, id: TenantId, update: impl FnOnce(&mut Tenant)) -> Option<TenantId> {
        update(self.tenants.get_mut(&id)?);
        Some(id)
    }

    fn create_user(
        &mut self,
        name: &str,
        tenant: TenantId,
        role: Role,
        credentials: &[ScramCredential],
        allows_external_login: bool,
    ) -> TenantId {
        let user = User {
            tenant,
            role,
            version: self.last_version,
            credentials: credentials.into(),
            allows_external_login,
            old_password: None,
        };
        self.insert_user(name.into(), user);
        tenant
    }

    fn insert_user(&mut self, name: String, user: User) {
        self.members
            .entry(user.tenant)
            .or_default()
            .insert(name.clone());
        assert!(self.users.insert(name, user).is_none(), "user name reused");
    }
}
