//! The tenants and users of a cluster.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use minicbor::{Decode, Encode};

use super::{Acl, DEFAULT_TENANT, Principal, Quotas, Role, User};
use crate::ids::TenantId;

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
    /// The limits.
    #[n(5)]
    pub quotas: Quotas,
    /// The access rules.
    #[n(6)]
    pub acls: BTreeSet<Acl>,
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
            quotas: Quotas::new(),
            acls: BTreeSet::new(),
        }
    }
}

/// All tenants and users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    tenants: BTreeMap<TenantId, Tenant>,
    by_name: BTreeMap<String, TenantId>,
    users: BTreeMap<String, User>,
}

impl Default for Registry {
    fn default() -> Self {
        let id = TenantId::ZERO;
        Self {
            tenants: [(id, Tenant::new(id, DEFAULT_TENANT))].into(),
            by_name: [(DEFAULT_TENANT.into(), id)].into(),
            users: BTreeMap::new(),
        }
    }
}

impl Registry {
    /// The tenant with this id.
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

    /// The user with this name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// All users, ordered by name.
    pub fn users(&self) -> impl Iterator<Item = (&str, &User)> {
        self.users.iter().map(|(name, user)| (name.as_str(), user))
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
        (Some(user.version) == principal.version).then_some(user.role)
    }
}
