//! The requests of the HTTP API that perform steps.

use std::collections::BTreeMap;

use corelog_api::acls::{CreateAclsRequest, DeleteAclsRequest};
use corelog_api::cluster::ClusterChange;
use corelog_api::config::ChangeConfigRequest;
use corelog_api::definitions::RestoreUserRequest;
use corelog_api::groups::ChangeGroupSettingsRequest;
use corelog_api::tenants::{
    self, ChangeQuotaRuleRequest, ChangeTenantRequest, CreateTenantRequest, QuotaChanges,
};
use corelog_api::topics::{ChangeTopicRequest, CreateTopicRequest};
use corelog_api::users::{ChangeUserRequest, CreateUserRequest, Identity, OldPassword, Role};
use corelog_api::{Field, Operation, operations};
use corelog_client::admin::{AdminClient, AdminError};
use corelog_engine::tenant::QuotaScope;
use corelog_net::http::acls::acl_view;

use super::model::{
    Item, OLD_PASSWORD, Object, PARTITIONS, Password, REPLICATION_FACTOR, ROLE, convert,
};
use super::plan::{Action, PASSWORD, Step};
use crate::command::tenant::in_tenant;
use crate::failure::Failure;
use crate::secret::Secret;

/// A cluster, and the user that changes it.
pub struct Session {
    pub brokers: AdminClient,
    pub caller: Identity,
}

impl Session {
    pub fn open(brokers: AdminClient) -> Result<Self, Failure> {
        let caller = brokers.call(&operations::whoami())?;
        Ok(Self { brokers, caller })
    }

    pub fn is_operator(&self) -> bool {
        self.caller.role == Role::Operator
    }

    /// The name by which the caller refers to a topic.
    pub fn topic_name(&self, tenant: &str, topic: &str) -> String {
        if tenant == self.caller.tenant {
            return topic.to_owned();
        }
        format!("{tenant}/{topic}")
    }

    fn send<T>(&self, operation: &Operation<T>) -> Result<(), Failure> {
        self.brokers.call(operation).map(drop).map_err(|error| {
            let is_transient = is_transient(&error);
            let mut failure = Failure::from(error);
            if is_transient {
                failure.message += "\nthe same command applies the rest";
            }
            failure
        })
    }

    /// Performs one step, or several that have the same action on ACLs of one tenant.
    pub fn perform(&self, steps: &[Step<'_>]) -> Result<(), Failure> {
        let step = &steps[0];
        let (tenant, item) = match step.object {
            Object::Settings | Object::Broker(_) => {
                return self.send(&operations::change_config(&config_request(step)));
            }
            Object::QuotaRule(scope) => return self.change_quota_rule(scope, step),
            Object::InTenant(tenant, item) => (tenant, item),
        };
        match (item, step.action) {
            (Item::Tenant, Action::Delete) => self.send(&operations::delete_tenant(tenant)),
            (Item::Tenant, _) => self.put_tenant(tenant, step),
            (Item::Quotas, _) => self.send(&operations::change_quotas(tenant, &quotas(step))),
            (Item::User(name), Action::Delete) => self.send(&operations::delete_user(name)),
            (Item::User(name), _) => self.put_user(tenant, name, step),
            (Item::Topic(name), _) => self.change_topic(self.topic_name(tenant, name), step),
            (Item::Group(group), _) => {
                let settings = step.settings();
                let request = ChangeGroupSettingsRequest { settings };
                let operation = operations::change_group_settings(group, &request);
                self.send(&in_tenant(operation, Some(tenant)))
            }
            (Item::Acl(_), _) => self.change_acls(tenant, steps),
        }
    }

    fn change_quota_rule(&self, scope: &QuotaScope, step: &Step<'_>) -> Result<(), Failure> {
        let (scope, client_id) = match scope {
            QuotaScope::Tenants => (tenants::QuotaScope::Tenants, None),
            QuotaScope::Clients => (tenants::QuotaScope::Clients, None),
            QuotaScope::Client(id) => (tenants::QuotaScope::Clients, Some(id.clone())),
        };
        self.send(&operations::change_quota_rule(&ChangeQuotaRuleRequest {
            scope,
            client_id,
            quotas: quotas(step),
        }))
    }

    fn put_tenant(&self, name: &str, step: &Step<'_>) -> Result<(), Failure> {
        let weight = step.new_value("weight");
        let priority = convert(step.new_value::<String>("priority")).map_err(Failure::new)?;
        // An empty name selects the brokers without a pool.
        let pool = step.new_value::<String>("pool");
        if step.action == Action::Create {
            return self.send(&operations::create_tenant(&CreateTenantRequest {
                name: name.to_owned(),
                weight,
                priority,
                pool,
                quotas: QuotaChanges::default(),
            }));
        }
        let request = ChangeTenantRequest {
            weight,
            priority,
            pool: pool.map_or(Field::Absent, Field::from),
            quotas: QuotaChanges::default(),
        };
        self.send(&operations::change_tenant(name, &request))
    }

    fn put_user(&self, tenant: &str, name: &str, step: &Step<'_>) -> Result<(), Failure> {
        let role: Role = convert(step.entry.value(ROLE)).map_err(Failure::new)?;
        let mut old_password = (step.changes.get(OLD_PASSWORD)).map(|_| OldPassword::Drop);
        let password = match (&step.entry.password, step.changes.get(PASSWORD)) {
            (Password::Unspecified, _) | (_, None) => Field::Absent,
            (Password::Absent, _) => Field::Null,
            (
                Password::Plain {
                    secret, keeps_old, ..
                },
                Some(change),
            ) => {
                old_password = (*keeps_old && change.from.is_some()).then_some(OldPassword::Keep);
                secret.0.as_str().into()
            }
            (
                Password::Hashes {
                    hashes,
                    external_login,
                },
                _,
            ) => {
                return self.send(&operations::restore_user(&RestoreUserRequest {
                    name: name.to_owned(),
                    tenant: tenant.to_owned(),
                    role,
                    password_hashes: hashes.iter().map(|Secret(hash)| hash.clone()).collect(),
                    external_login: *external_login,
                }));
            }
        };
        if step.action == Action::Create {
            return self.send(&operations::create_user(&CreateUserRequest {
                name: name.to_owned(),
                tenant: Some(tenant.to_owned()),
                role: Some(role),
                password,
            }));
        }
        let request = ChangeUserRequest {
            role: step.changes.contains_key(ROLE).then_some(role),
            password,
            old_password,
        };
        self.send(&operations::change_user(name, &request))
    }

    fn change_topic(&self, topic: String, step: &Step<'_>) -> Result<(), Failure> {
        match step.action {
            Action::Create => self.send(&operations::create_topic(&creation(topic, step))),
            Action::Delete => self.send(&operations::delete_topic(&topic)),
            Action::Change => {
                let request = alteration(step);
                if request != ChangeTopicRequest::default() {
                    self.send(&operations::change_topic(&topic, &request))?;
                }
                let Some(replication_factor) = step.new_value(REPLICATION_FACTOR) else {
                    return Ok(());
                };
                self.send(&operations::change_cluster(
                    &ClusterChange::RaiseReplication {
                        topic,
                        replication_factor,
                    },
                ))
            }
        }
    }

    fn change_acls(&self, tenant: &str, steps: &[Step<'_>]) -> Result<(), Failure> {
        let acls = Vec::from_iter(steps.iter().filter_map(|step| match step.object {
            Object::InTenant(_, Item::Acl(acl)) => Some(acl_view(acl.clone())),
            _ => None,
        }));
        if steps[0].action == Action::Delete {
            // A filter that has every field matches one ACL.
            let filters = convert(acls).map_err(Failure::new)?;
            return self.send(&operations::delete_acls(
                tenant,
                &DeleteAclsRequest { filters },
            ));
        }
        let acls = convert(acls).map_err(Failure::new)?;
        self.send(&operations::create_acls(
            tenant,
            &CreateAclsRequest { acls },
        ))
    }
}

/// Whether the same request may succeed later.
fn is_transient(error: &AdminError) -> bool {
    match error {
        // 507 reports a limit of the metadata.
        AdminError::Rejected(problem) => problem.status >= 500 && problem.status != 507,
        AdminError::Throttled { .. }
        | AdminError::Unavailable { .. }
        | AdminError::Connection { .. }
        | AdminError::InvalidResponse(_) => true,
        AdminError::UnexpectedResponse { status, .. } => status.is_server_error(),
        _ => false,
    }
}

fn quotas(step: &Step<'_>) -> QuotaChanges {
    let names = step.changes.keys();
    QuotaChanges(
        names
            .map(|name| (name.clone(), step.new_value(name)))
            .collect(),
    )
}

pub fn config_request(step: &Step<'_>) -> ChangeConfigRequest {
    ChangeConfigRequest {
        settings: step.settings(),
        broker: match step.object {
            Object::Broker(id) => Some(*id),
            _ => None,
        },
        dry_run: false,
    }
}

pub fn creation(name: String, step: &Step<'_>) -> CreateTopicRequest {
    let settings = step.settings().into_iter();
    CreateTopicRequest {
        name,
        partitions: step.new_value(PARTITIONS),
        replication_factor: step.new_value(REPLICATION_FACTOR),
        settings: BTreeMap::from_iter(settings.filter_map(|(name, value)| Some((name, value?)))),
    }
}

pub fn alteration(step: &Step<'_>) -> ChangeTopicRequest {
    ChangeTopicRequest {
        settings: step.settings(),
        partitions: step.new_value(PARTITIONS),
        ..ChangeTopicRequest::default()
    }
}
