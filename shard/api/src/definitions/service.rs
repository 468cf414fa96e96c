//! The definitions of topics, and the password hashes of users.
//!
//! Invariants:
//! 1. Only an operator reads or writes hashes, and each such request is audited.
//! 2. A password is compared only for a principal that could replace it, and each wrong one is audited.

use std::collections::BTreeMap;

use corelog_engine::controller::default_replication_factor;
use corelog_engine::metadata::settings::TopicSettings;
use corelog_engine::metadata::{Partition, Topic};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{
    Action, RegistryChange, Role, ScramCredential, TenantAccess, User, UserPatch,
};
use corelog_net::auth::password::{PASSWORD_BYTES_MAX, verify};

use crate::password_hashing::WorkerPermit;
use crate::service::Service;

/// What a topic would get if it were created now.
pub struct NewTopicDefaults {
    /// The replication factor.
    pub replication_factor: usize,
    settings: TopicSettings,
}

impl NewTopicDefaults {
    /// See [`TopicSettings::inherited`].
    pub fn inherited_by(&self, topic: &Topic) -> BTreeMap<String, String> {
        topic.settings.inherited(&self.settings)
    }
}

/// The definitions of topics, and the password hashes of users.
#[derive(Clone, Copy)]
pub struct Definitions<'a> {
    service: &'a Service,
}

impl Service {
    /// The definitions of topics, and the password hashes of users.
    pub fn definitions(&self) -> Definitions<'_> {
        Definitions { service: self }
    }
}

impl Definitions<'_> {
    /// The defaults, which any user can observe by creating a topic.
    pub fn new_topic_defaults(self) -> NewTopicDefaults {
        self.service.shard.image(|image| {
            let mut settings = TopicSettings::default();
            image.config().apply_topic_defaults(&mut settings);
            NewTopicDefaults {
                replication_factor: default_replication_factor(image),
                settings,
            }
        })
    }

    /// The replication factor that a topic has, or to which it is being raised.
    pub fn intended_replication_factor(self, topic: &Topic) -> usize {
        let shard = &self.service.shard;
        let target = shard.image(|image| image.replication_target(topic.id));
        let factors = topic.partitions.iter().map(Partition::replication_factor);
        factors.chain(target.map(usize::from)).max().unwrap_or(1)
    }

    /// The first `count` users whose names follow `after`, with their credentials.
    pub fn users_with_hashes(
        self,
        after: &str,
        count: usize,
    ) -> Result<Vec<(String, User)>, Rejection> {
        self.service.authorize(Action::AlterTenants)?;
        let users = self.service.with_registry(|registry| {
            let users = registry.users().skip_while(|(name, _)| *name <= after);
            let page = users.take(count);
            Vec::from_iter(page.map(|(name, user)| (name.to_owned(), user.clone())))
        });
        let resource = match after {
            "" => "all users".to_owned(),
            _ => format!("users after {after:.255}"),
        };
        let entry = self.service.begin_audit("read_password_hashes", resource);
        entry.finish(None);
        Ok(users)
    }

    /// Creates a user with these credentials, or gives them and the role to the user that exists.
    pub async fn restore_user(
        self,
        (tenant, name): (String, String),
        role: Role,
        credentials: Vec<ScramCredential>,
        allows_external_login: bool,
    ) -> Result<(), DetailedRejection> {
        self.service.authorize(Action::AlterTenants)?;
        let resource = format!("user {name:.255} tenant={tenant:.128} role={}", role.name());
        let committed = self.service.change_registry(false, move |registry| {
            let tenant = registry.require_tenant(&tenant)?.id;
            let name = name.clone();
            // The creation fails if another tenant has the name.
            let Ok(user) = registry.require_user(&name, Some(tenant)) else {
                return Ok(RegistryChange::CreateUser {
                    name,
                    tenant,
                    role,
                    credentials: credentials.clone(),
                    allows_external_login,
                });
            };
            let mut patch = UserPatch {
                role: Some(role),
                ..UserPatch::default()
            };
            // Replacing a credential with itself would end the user's sessions.
            let changed = credentials
                .iter()
                .filter(|new| !user.credentials.contains(new));
            patch.set_credentials.extend(changed.cloned());
            let mechanisms = user.credentials.iter().map(|old| old.mechanism);
            patch.delete_credentials.extend(
                mechanisms.filter(|old| credentials.iter().all(|new| new.mechanism != *old)),
            );
            Ok(RegistryChange::AlterUser {
                name,
                tenant,
                patch,
            })
        });
        self.service
            .audited("restore_user", resource, committed)
            .await
            .map(drop)
    }

    /// Whether the user has a password, and it is this one.
    pub async fn is_current_password(
        self,
        name: &str,
        password: String,
    ) -> Result<bool, DetailedRejection> {
        let service = self.service;
        service.authorize_tenant(TenantAccess::AlterUsers, None)?;
        let scope = (!service.is_operator()).then_some(service.principal().tenant_id);
        let user = service.with_registry(|registry| registry.require_user(name, scope).cloned())?;
        if user.role.is_cluster_wide() {
            service.authorize(Action::AlterTenants)?;
        }
        if user.credentials.is_empty() || password.len() > PASSWORD_BYTES_MAX {
            return Ok(false);
        }
        let compare = move || {
            let mut credentials = user.credentials.iter();
            credentials.all(|stored| verify(stored, password.as_bytes()))
        };
        let compared = WorkerPermit::acquire(None).await.run(compare).await;
        let is_current = compared
            .map_err(|error| DetailedRejection::new(Rejection::Overloaded, error.to_string()))?;
        if !is_current {
            let resource = format!("user {name:.255}: not the current password");
            service
                .begin_audit("compare_password", resource)
                .finish(None);
        }
        Ok(is_current)
    }
}
