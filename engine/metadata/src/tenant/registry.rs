//! The tenants and users of a cluster.
//!
//! Invariants:
//! 1. The tenant `default` exists and has id zero. Every user belongs to an existing tenant, and
//!    every operator to `default`.
//! 2. Tenant ids and credential versions are never reused, so a recreated tenant or user shares no
//!    data and no session with its predecessor.
//! 3. Every count and length is within [`super::limits`].
//! 4. Once an operator exists, one always does. The same holds for an operator with a password.
//! 5. A change is applied only while its author has the right to make it.
//! 6. The quotas of a tenant are those of the rule for [`QuotaScope::Tenants`], overridden by its own.
//! 7. An old password has the salts and iteration counts of the user's current one.

mod preconditions;
mod updates;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use corelog_base::encoding::{bounded, bounded_map};
use corelog_base::ids::{CredentialVersion, TenantId};
use minicbor::{Decode, Encode};

use super::limits::{ACLS_PER_TENANT_MAX, QUOTA_RULES_MAX, TENANTS_MAX, USERS_MAX};
use super::quota::change_quotas;
use super::{
    Acl, DEFAULT_TENANT, DecoyKey, Principal, Quota, QuotaChanges, QuotaScope, Quotas, Role, User,
    UserDescription,
};

/// How early disk pressure restricts a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Priority {
    /// Loses its burst allowance under disk pressure.
    #[n(0)]
    Low = 0,
    /// Keeps its burst allowance.
    #[n(1)]
    Normal = 1,
}

/// A namespace of topics, groups, producers and ACLs.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Tenant {
    /// The unique id. A recreated tenant gets a new one.
    #[n(0)]
    pub id: TenantId,
    /// The unique name.
    #[n(1)]
    pub name: String,
    /// The tenant's share of a saturated core relative to other tenants, from 1 to 1,000.
    #[n(2)]
    pub weight: u32,
    /// The priority under disk pressure.
    #[n(3)]
    pub priority: Priority,
    /// The pool of brokers that hosts the tenant's replicas, or `None` for brokers without a pool.
    #[n(4)]
    pub pool: Option<String>,
    /// The limits that were set for this tenant.
    #[n(5)]
    pub own_quotas: Quotas,
    /// The access rules.
    #[cbor(n(6), decode_with = "bounded::<ACLS_PER_TENANT_MAX, _, _>")]
    pub acls: BTreeSet<Acl>,
    /// The limits that apply (invariant 6).
    #[cbor(skip)]
    pub quotas: Quotas,
}

impl Tenant {
    /// A tenant with default settings and no limits.
    pub fn new(id: TenantId, name: &str) -> Self {
        Self {
            id,
            name: name.into(),
            weight: 1,
            priority: Priority::Normal,
            pool: None,
            own_quotas: Quotas::new(),
            acls: BTreeSet::new(),
            quotas: Quotas::new(),
        }
    }

    /// Establishes invariant 6.
    fn derive_quotas(&mut self, rules: &BTreeMap<QuotaScope, Quotas>) {
        self.quotas = rules.get(&QuotaScope::Tenants).cloned().unwrap_or_default();
        self.quotas.extend(&self.own_quotas);
    }
}

/// All tenants and users.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Registry {
    #[cbor(n(0), decode_with = "bounded_map::<TENANTS_MAX, _, _, _>")]
    tenants: BTreeMap<TenantId, Tenant>,
    #[cbor(n(1), decode_with = "bounded_map::<USERS_MAX, _, _, _>")]
    users: BTreeMap<String, User>,
    /// The highest tenant id assigned so far.
    #[n(2)]
    last_tenant: TenantId,
    /// The number of applied changes. Credentials get the number of the change that set them.
    #[n(3)]
    last_version: CredentialVersion,
    #[n(4)]
    decoy_key: Option<DecoyKey>,
    #[cbor(
        n(5),
        skip_if = "BTreeMap::is_empty",
        decode_with = "bounded_map::<QUOTA_RULES_MAX, _, _, _>"
    )]
    quota_rules: BTreeMap<QuotaScope, Quotas>,
    #[cbor(skip)]
    by_name: BTreeMap<String, TenantId>,
    /// The user names of each tenant that has users.
    #[cbor(skip)]
    members: BTreeMap<TenantId, BTreeSet<String>>,
}

impl Default for Registry {
    fn default() -> Self {
        let id = TenantId::ZERO;
        Self {
            tenants: [(id, Tenant::new(id, DEFAULT_TENANT))].into(),
            by_name: [(DEFAULT_TENANT.into(), id)].into(),
            users: BTreeMap::new(),
            last_tenant: id,
            last_version: CredentialVersion::ZERO,
            decoy_key: None,
            quota_rules: BTreeMap::new(),
            members: BTreeMap::new(),
        }
    }
}

impl Registry {
    /// The tenant with this id.
    #[inline]
    pub fn tenant(&self, id: TenantId) -> Option<&Tenant> {
        self.tenants.get(&id)
    }

    /// The tenant with this name.
    pub fn tenant_named(&self, name: &str) -> Option<&Tenant> {
        self.tenant(*self.by_name.get(name)?)
    }

    /// All tenants, ordered by id.
    pub fn tenants(&self) -> impl Iterator<Item = &Tenant> {
        self.tenants.values()
    }

    /// The quota rules. None is empty.
    pub fn quota_rules(&self) -> &BTreeMap<QuotaScope, Quotas> {
        &self.quota_rules
    }

    /// Whether a rule limits any client id.
    pub fn has_client_quotas(&self) -> bool {
        let mut scopes = self.quota_rules.keys();
        scopes.any(|scope| *scope != QuotaScope::Tenants)
    }

    /// The limit that applies to the client id of a [`QuotaScope::Client`].
    pub fn client_quota(&self, client: &QuotaScope, quota: Quota) -> Option<u64> {
        let limit = |scope: &QuotaScope| self.quota_rules.get(scope)?.get(&quota).copied();
        limit(client).or_else(|| limit(&QuotaScope::Clients))
    }

    /// The quotas of a rule after `changes`.
    fn changed_rule(&self, scope: &QuotaScope, changes: &QuotaChanges) -> Quotas {
        let mut quotas = self.quota_rules.get(scope).cloned().unwrap_or_default();
        change_quotas(&mut quotas, changes);
        quotas
    }

    /// The user with this name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// All users, ordered by name.
    pub fn users(&self) -> impl Iterator<Item = (&str, &User)> {
        self.users.iter().map(|(name, user)| (name.as_str(), user))
    }

    /// A tenant's users, ordered by name.
    pub fn users_of(&self, tenant: TenantId) -> impl Iterator<Item = (&str, &User)> {
        let names = self.members.get(&tenant).into_iter().flatten();
        names.filter_map(|name| Some((name.as_str(), self.user(name)?)))
    }

    /// The key for unknown users. It is stored no later than the first user.
    pub fn decoy_key(&self) -> Option<DecoyKey> {
        self.decoy_key
    }

    /// Whether any user exists.
    pub fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// Whether any user is an operator.
    pub fn has_operator(&self) -> bool {
        self.users_of(TenantId::ZERO)
            .any(|(_, user)| user.role == Role::Operator)
    }

    /// Describes a user of this registry.
    pub fn describe_user(&self, name: &str, user: &User) -> UserDescription {
        let tenant = self.tenant(user.tenant).map(|tenant| tenant.name.clone());
        UserDescription {
            name: name.into(),
            tenant: tenant.unwrap_or_default(),
            role: user.role,
            credentials: user
                .credentials
                .iter()
                .map(|credential| (credential.mechanism, credential.iterations))
                .collect(),
            has_old_password: user.old_password.is_some(),
        }
    }

    fn acl_count(&self) -> usize {
        self.tenants().map(|tenant| tenant.acls.len()).sum()
    }

    /// The principal of the named user, with its current credential version.
    pub fn principal(&self, name: &str, host: String) -> Option<Principal> {
        let user = self.user(name)?;
        Some(Principal {
            tenant: self.tenant(user.tenant)?.name.clone(),
            tenant_id: user.tenant,
            name: name.into(),
            version: Some(user.version),
            host,
        })
    }

    /// The principal's current role, or `None` if it is anonymous or its credentials were revoked.
    pub fn role(&self, principal: &Principal) -> Option<Role> {
        let user = self.user(&principal.name)?;
        user.accepts(principal.version?).then_some(user.role)
    }
}
