//! Applies the engine's authorizer to a service's principal.

use corelog_engine::ids::TopicId;
use corelog_engine::metadata::Image;
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::{
    AccessPolicy, Action, Authorizer, GroupAccess, Role, TenantAccess, TopicAccess,
    TransactionAccess,
};

use super::Service;
use crate::counters::AdmissionRejection;

/// The work units that one authorization counts as. With many ACLs, it takes several searches.
const CHECK_WORK: usize = 16;

pub(super) fn check_action(
    authorizer: Authorizer<'_>,
    action: Action<'_>,
) -> Result<(), Rejection> {
    corelog_runtime::cost::count_work(CHECK_WORK);
    authorizer.check(action)
}

impl Service {
    /// Whether the principal administers the cluster.
    pub fn is_operator(&self) -> bool {
        self.with_authorizer(|authorizer, _| authorizer.is_operator())
    }

    /// Whether the principal is an operator or a monitor.
    pub fn sees_all_tenants(&self) -> bool {
        self.with_authorizer(|authorizer, _| authorizer.sees_all_tenants())
    }

    /// The principal's current role. An anonymous client that is admitted is an operator.
    pub fn role(&self) -> Result<Role, Rejection> {
        self.authorize(Action::DescribeBrokers)?;
        let role = self.with_registry(|registry| registry.role(&self.principal));
        let anonymous = self.is_operator().then_some(Role::Operator);
        role.or(anonymous)
            .ok_or(Rejection::ClusterAuthorizationFailed(None))
    }

    /// Whether the principal may perform `action`. For filtering, so a denial is not recorded.
    pub fn permits(&self, action: Action<'_>) -> bool {
        self.with_authorizer(|authorizer, _| check_action(authorizer, action).is_ok())
    }

    /// Like [`Self::permits`], for a topic id.
    pub fn permits_topic(&self, access: TopicAccess, topic: TopicId) -> bool {
        self.catalog(|catalog| catalog.unaudited().topic_for(access, topic).is_ok())
    }

    /// Checks that the principal may perform `action`. A denial is counted and audited.
    pub fn authorize(&self, action: Action<'_>) -> Result<(), Rejection> {
        self.with_authorizer(|authorizer, _| check_action(authorizer, action))
            .inspect_err(|rejection| self.record_denial(action, *rejection))
    }

    /// Checks the right to change the cluster, so that a denial takes precedence over other errors.
    pub fn require_operator(&self) -> Result<(), Rejection> {
        self.authorize(Action::AlterCluster)
    }

    /// Checks access to a group, so that a denial takes precedence over other errors in a request.
    pub fn require_group(&self, access: GroupAccess, group: &str) -> Result<(), Rejection> {
        self.authorize(Action::Group(access, group))
    }

    /// How an error refers to a group of this `kind`, whose name the principal may not be allowed to see.
    pub(crate) fn visible_group(&self, kind: &str, tenant: &str, group: &str) -> String {
        let is_visible = self.sees_all_tenants()
            || (tenant == self.principal().tenant
                && self.permits(Action::Group(GroupAccess::Describe, group)));
        if is_visible {
            format!("{kind} {group:.256}")
        } else {
            format!("a {kind} that you may not describe")
        }
    }

    /// Checks access to a transactional id, so that a denial takes precedence over other errors in a request.
    pub fn require_transaction(
        &self,
        access: TransactionAccess,
        id: &str,
    ) -> Result<(), Rejection> {
        self.authorize(Action::Transaction(access, id))
    }

    /// Checks the right to call `Transactions::abort`, so that a denial takes precedence over other errors.
    pub fn require_abort_permission(&self) -> Result<(), Rejection> {
        self.authorize(Action::AbortTransaction)
    }

    /// Fails once the control lease has ended, except for an operator's diagnostic requests. Adapters
    /// check this for each request, because a filtered list would otherwise be empty without an error.
    pub fn check_control_lease(&self, is_diagnostic: bool) -> Result<(), Rejection> {
        if !self.is_revocable() || !self.shard.has_stale_credentials() {
            Ok(())
        } else if is_diagnostic {
            self.authorize(Action::DescribeCluster)
        } else {
            self.authorize(Action::AlterCluster)
        }
    }

    /// Whether the credentials with which the principal logged in were revoked. Adapters then close the connection.
    pub fn is_revoked(&self) -> bool {
        let is_revoked = || self.with_authorizer(|authorizer, _| authorizer.is_revoked());
        self.is_revocable()
            && self
                .memos
                .is_revoked
                .get(self.shard.generation(), is_revoked)
    }

    /// Fails if the credentials are stale or revoked, so that a list that is filtered by access may be incomplete.
    pub fn require_session(&self) -> Result<(), Rejection> {
        self.check_control_lease(false)?;
        self.authorize(Action::DescribeBrokers)
    }

    /// See [`Authorizer::may_create_topics`].
    pub fn may_create_topics(&self) -> bool {
        self.with_authorizer(|authorizer, _| authorizer.may_create_topics())
    }

    /// See [`Authorizer::group_operations`].
    pub fn group_operations(&self, group: &str) -> i32 {
        self.with_authorizer(|authorizer, _| authorizer.group_operations(group))
    }

    /// See [`Authorizer::cluster_operations`].
    pub fn cluster_operations(&self) -> i32 {
        self.with_authorizer(|authorizer, _| authorizer.cluster_operations())
    }

    pub(crate) fn authorize_topic(
        &self,
        access: TopicAccess,
        topic: TopicId,
    ) -> Result<(), Rejection> {
        match self.catalog(|catalog| catalog.topic_for(access, topic).map(drop)) {
            // The topic was deleted after the lookup, and the client may not support topic ids.
            Err(Rejection::UnknownTopicId) => Err(Rejection::UnknownTopicOrPartition),
            result => result,
        }
    }

    /// Authorizes access to a tenant and returns its name.
    pub(crate) fn authorize_tenant(
        &self,
        access: TenantAccess,
        tenant: Option<&str>,
    ) -> Result<String, Rejection> {
        let name = tenant.unwrap_or(&self.principal.tenant);
        self.authorize(Action::Tenant(access, name))?;
        Ok(name.into())
    }

    /// Whether the principal's rights can change while a request waits.
    pub(crate) fn is_revocable(&self) -> bool {
        self.principal.version.is_some()
    }

    pub(super) fn with_authorizer<T>(&self, read: impl FnOnce(Authorizer<'_>, &Image) -> T) -> T {
        let policy = AccessPolicy {
            trusts_anonymous: self.is_broker
                || (!self.shard.settings().startup.requires_authentication()
                    && self.grant.is_none()),
            is_stale: self.shard.has_stale_credentials(),
        };
        self.shard.image(|image| {
            read(
                Authorizer::new(image.registry(), &self.principal, policy),
                image,
            )
        })
    }

    pub(super) fn record_denial(&self, action: Action<'_>, rejection: Rejection) {
        let counters = &self.shard.counters;
        if rejection == Rejection::CredentialsStale {
            return counters.record_rejection(AdmissionRejection::StaleCredentials);
        }
        counters.record_rejection(AdmissionRejection::Unauthorized);
        self.shard.audit.denial(&self.principal, action);
    }
}
