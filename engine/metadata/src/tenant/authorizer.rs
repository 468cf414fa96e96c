//! Decides whether a principal may perform an action. `docs/authorization.md` lists the rules.
//!
//! Invariants:
//! 1. Every [`Action`] has an explicit rule.
//! 2. A principal whose credentials were revoked is denied everything, with a retriable error: its client may have other
//!    credentials for its next connection.
//! 3. No ACL grants access to another tenant, to users' credentials or to an operator's actions.
//! 4. A decision does not depend on whether the resource exists.
//! 5. A monitor can neither read records nor change anything, whatever the ACLs allow.

use alloc::collections::BTreeSet;

use corelog_base::ids::TenantId;
use corelog_base::rejection::{Rejection, RequiredRole};

use super::acl_search::AclSearch;
use super::{
    Acl, AclOperation, Action, GroupAccess, Principal, Registry, ResourceType, Role, TenantAccess,
    TopicAccess,
};
use crate::OFFSETS_TOPIC;
use crate::topic_name::is_reserved;

/// The name of the only resource of type [`ResourceType::Cluster`].
const CLUSTER_RESOURCE: &str = "kafka-cluster";

static NO_ACLS: BTreeSet<Acl> = BTreeSet::new();

/// The state of a broker that affects authorization.
#[derive(Clone, Copy, Debug, Default)]
pub struct AccessPolicy {
    /// Whether anonymous clients are operators. Otherwise they are denied everything.
    pub trusts_anonymous: bool,
    /// Whether the control lease has ended, so that the registry may be missing revocations.
    pub is_stale: bool,
}

/// The rights of one principal according to the current registry.
#[derive(Clone, Copy)]
pub struct Authorizer<'a> {
    principal: &'a Principal,
    role: Option<Role>,
    acls: AclSearch<'a>,
    is_stale: bool,
}

impl<'a> Authorizer<'a> {
    /// Looks up the principal's role and the ACLs of its tenant.
    pub fn new(registry: &'a Registry, principal: &'a Principal, policy: AccessPolicy) -> Self {
        let tenant = registry.tenant(principal.tenant_id);
        let tenant = tenant.filter(|tenant| tenant.name == principal.tenant);
        let role = tenant.and_then(|tenant| match principal.version {
            None => {
                (policy.trusts_anonymous && tenant.id == TenantId::ZERO).then_some(Role::Operator)
            }
            Some(version) => {
                let user = registry.user(&principal.name)?;
                (user.accepts(version) && user.tenant == tenant.id).then_some(user.role)
            }
        });
        Self {
            principal,
            role,
            acls: AclSearch {
                acls: tenant.map_or(&NO_ACLS, |tenant| &tenant.acls),
                user: &principal.name,
                host: &principal.host,
            },
            // An anonymous client has no credentials that could have been revoked.
            is_stale: policy.is_stale && principal.version.is_some(),
        }
    }

    /// Whether the principal administers the cluster.
    pub fn is_operator(&self) -> bool {
        self.role == Some(Role::Operator)
    }

    /// Whether the principal's user was deleted, or the credentials with which it logged in were replaced.
    pub fn is_revoked(&self) -> bool {
        self.principal.version.is_some() && self.role.is_none()
    }

    /// Whether the principal may see state that covers all tenants.
    pub fn sees_all_tenants(&self) -> bool {
        self.role.is_some_and(Role::is_cluster_wide)
    }

    /// Checks whether the principal may perform `action`.
    ///
    /// # Errors
    /// The authorization failure of the resource type, [`Rejection::CredentialsStale`] after the
    /// control lease or a revocation, or [`Rejection::InvalidTopic`] for a change to an internal topic.
    pub fn check(&self, action: Action<'_>) -> Result<(), Rejection> {
        // An operator or a monitor may have been revoked too, and can only find the brokers and read their health.
        let is_diagnostic = matches!(action, Action::DescribeBrokers | Action::DescribeCluster);
        if self.is_revoked() || self.is_stale && !(is_diagnostic && self.sees_all_tenants()) {
            return Err(Rejection::CredentialsStale);
        }
        match (self.allows(action), action) {
            (true, Action::Topic(access, name)) if !access.is_read_only() && is_reserved(name) => {
                Err(Rejection::InvalidTopic)
            }
            (true, _) => Ok(()),
            (false, Action::Topic(..)) => Err(Rejection::TopicAuthorizationFailed),
            (false, Action::Group(..)) => Err(Rejection::GroupAuthorizationFailed),
            (false, Action::Transaction(..)) => Err(Rejection::TransactionalIdAuthorizationFailed),
            (false, _) => Err(Rejection::ClusterAuthorizationFailed(
                self.required_role(action).map(RequiredRole),
            )),
        }
    }

    /// The operations allowed on a group, as a bit set of ACL operation codes (KIP-430).
    pub fn group_operations(&self, group: &str) -> i32 {
        let allowed = GroupAccess::ALL
            .into_iter()
            .filter(|access| self.allows(Action::Group(*access, group)));
        operation_bits(allowed.map(GroupAccess::operation))
    }

    /// The operations allowed on the cluster resource, as a bit set of ACL operation codes (KIP-430).
    pub fn cluster_operations(&self) -> i32 {
        use AclOperation::{
            Alter, AlterConfigs, Create, Describe, DescribeConfigs, IdempotentWrite,
        };
        let all = [
            Create,
            Alter,
            Describe,
            DescribeConfigs,
            AlterConfigs,
            IdempotentWrite,
        ];
        operation_bits(
            all.into_iter().filter(|operation| {
                self.has_on_cluster(Describe) && self.has_on_cluster(*operation)
            }),
        )
    }

    /// Whether the principal may create a topic of at least one name.
    pub fn may_create_topics(&self) -> bool {
        let create = AclOperation::Create;
        self.has_on_cluster(create)
            || self.role == Some(Role::User) && self.acls.allows_any(create, ResourceType::Topic)
    }

    /// The role to name in a denial, if no ACL can grant `action`.
    fn required_role(&self, action: Action<'_>) -> Option<Role> {
        match action {
            Action::Tenant(_, tenant) if tenant != self.principal.tenant => Some(Role::Operator),
            Action::Tenant(TenantAccess::AlterUsers, _) => Some(Role::Admin),
            Action::AlterTenants | Action::DescribeCluster | Action::AlterCluster => {
                Some(Role::Operator)
            }
            _ => None,
        }
    }

    fn allows(&self, action: Action<'_>) -> bool {
        let Some(role) = self.role else {
            return false;
        };
        if role == Role::Monitor {
            return matches!(
                action,
                Action::DescribeBrokers
                    | Action::DescribeCluster
                    | Action::Topic(TopicAccess::Describe, _)
                    | Action::Group(GroupAccess::Describe, _)
            );
        }
        match action {
            // The offsets topic stores the groups of all tenants.
            Action::Topic(_, OFFSETS_TOPIC) if self.principal.tenant_id == TenantId::ZERO => {
                self.is_operator()
            }
            Action::Topic(access, name) => {
                self.has(access.operation(), ResourceType::Topic, name)
                    || access == TopicAccess::Create && self.has_on_cluster(AclOperation::Create)
            }
            Action::Group(access, name) => self.has(access.operation(), ResourceType::Group, name),
            Action::Transaction(access, id) => {
                self.has(access.operation(), ResourceType::TransactionalId, id)
            }
            Action::AbortTransaction => self.has_on_cluster(AclOperation::Alter),
            Action::InitProducer => {
                self.has_on_cluster(AclOperation::IdempotentWrite)
                    || self
                        .acls
                        .allows_any(AclOperation::Write, ResourceType::Topic)
            }
            Action::DescribeBrokers => true,
            Action::ListGroups | Action::DescribeReplicas => {
                self.has_on_cluster(AclOperation::Describe)
            }
            Action::DescribeBrokerConfigs => self.has_on_cluster(AclOperation::DescribeConfigs),
            Action::Tenant(_, tenant) if tenant != self.principal.tenant => self.is_operator(),
            Action::Tenant(access, _) => match access {
                TenantAccess::Describe => self.has_on_cluster(AclOperation::DescribeConfigs),
                TenantAccess::DescribeAcls | TenantAccess::DescribeUsers => {
                    self.has_on_cluster(AclOperation::Describe)
                }
                TenantAccess::AlterAcls => self.has_on_cluster(AclOperation::Alter),
                // A user who could set an admin's password would be an admin.
                TenantAccess::AlterUsers => matches!(role, Role::Admin | Role::Operator),
            },
            Action::AlterTenants | Action::DescribeCluster | Action::AlterCluster => {
                self.is_operator()
            }
        }
    }

    /// ACLs do not restrict admins and operators, like Kafka's super users.
    fn has(&self, operation: AclOperation, kind: ResourceType, name: &str) -> bool {
        match self.role {
            None | Some(Role::Monitor) => false,
            Some(Role::User) => self.acls.allows(operation, kind, name),
            Some(Role::Admin | Role::Operator) => true,
        }
    }

    fn has_on_cluster(&self, operation: AclOperation) -> bool {
        self.has(operation, ResourceType::Cluster, CLUSTER_RESOURCE)
    }
}

/// Encodes operations as a bit set of their codes (KIP-430).
pub fn operation_bits(operations: impl Iterator<Item = AclOperation>) -> i32 {
    operations.fold(0, |bits, operation| bits | 1 << operation as u8)
}
