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
use corelog_api::{Field, Operation, Raw, operations};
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

    /// Performs one step, or several that have the same action on ACLs of one tenant.
    pub fn perform(&self, steps: &[Step<'_>]) -> Result<(), Failure> {
        let step = &steps[0];
        let operation = self.operation(steps)?;
        let counted = operation.map(|operation| operation.as_counted(&step.preview));
        for operation in counted.into_iter().chain(self.replication(step)) {
            self.brokers.call(&operation).map_err(|error| {
                let is_transient = is_transient(&error);
                let mut failure = Failure::from(error);
                if is_transient {
                    failure.message += "\nthe same command applies the rest";
                }
                failure
            })?;
        }
        Ok(())
    }

    /// The request of the steps, unless they only raise a replication factor.
    pub fn operation(&self, steps: &[Step<'_>]) -> Result<Option<Operation<Raw>>, Failure> {
        let step = &steps[0];
        let (tenant, item) = match step.object {
            Object::Settings | Object::Broker(_) => {
                return Ok(Some(
                    operations::change_config(&config_request(step)).undecoded(),
                ));
            }
            Object::QuotaRule(scope) => return Ok(Some(change_quota_rule(scope, step))),
            Object::InTenant(tenant, item) => (tenant, item),
        };
        Ok(Some(match (item, step.action) {
            (Item::Tenant, Action::Delete) => operations::delete_tenant(tenant).undecoded(),
            (Item::Tenant, _) => put_tenant(tenant, step)?,
            (Item::Quotas, _) => operations::change_quotas(tenant, &quotas(step)).undecoded(),
            (Item::User(name), Action::Delete) => operations::delete_user(name).undecoded(),
            (Item::User(name), _) => put_user(tenant, name, step)?,
            (Item::Topic(name), _) => return Ok(put_topic(self.topic_name(tenant, name), step)),
            (Item::Group(group), _) => change_group(tenant, group, step.settings()),
            (Item::Acl(_), _) => change_acls(tenant, steps)?,
        }))
    }

    /// The request that raises the replication factor of an existing topic, if the step does.
    fn replication(&self, step: &Step<'_>) -> Option<Operation<Raw>> {
        let (Object::InTenant(tenant, Item::Topic(name)), Action::Change) =
            (step.object, step.action)
        else {
            return None;
        };
        let change = ClusterChange::RaiseReplication {
            topic: self.topic_name(tenant, name),
            replication_factor: step.new_value(REPLICATION_FACTOR)?,
        };
        Some(operations::change_cluster(&change).undecoded())
    }
}

pub fn change_group(
    tenant: &str,
    group: &str,
    settings: BTreeMap<String, Option<String>>,
) -> Operation<Raw> {
    let operation =
        operations::change_group_settings(group, &ChangeGroupSettingsRequest { settings });
    in_tenant(operation, Some(tenant)).undecoded()
}

fn put_topic(topic: String, step: &Step<'_>) -> Option<Operation<Raw>> {
    match step.action {
        Action::Create => Some(operations::create_topic(&creation(topic, step)).undecoded()),
        Action::Delete => Some(operations::delete_topic(&topic).undecoded()),
        Action::Change => Some(alteration(step))
            .filter(|request| *request != ChangeTopicRequest::default())
            .map(|request| operations::change_topic(&topic, &request).undecoded()),
    }
}

fn change_quota_rule(scope: &QuotaScope, step: &Step<'_>) -> Operation<Raw> {
    let (scope, client_id) = match scope {
        QuotaScope::Tenants => (tenants::QuotaScope::Tenants, None),
        QuotaScope::Clients => (tenants::QuotaScope::Clients, None),
        QuotaScope::Client(id) => (tenants::QuotaScope::Clients, Some(id.clone())),
    };
    operations::change_quota_rule(&ChangeQuotaRuleRequest {
        scope,
        client_id,
        quotas: quotas(step),
    })
    .undecoded()
}

fn put_tenant(name: &str, step: &Step<'_>) -> Result<Operation<Raw>, Failure> {
    let weight = step.new_value("weight");
    let priority = convert(step.new_value::<String>("priority")).map_err(Failure::new)?;
    // An empty name selects the brokers without a pool.
    let pool = step.new_value::<String>("pool");
    if step.action == Action::Create {
        return Ok(operations::create_tenant(&CreateTenantRequest {
            name: name.to_owned(),
            weight,
            priority,
            pool,
            quotas: QuotaChanges::default(),
        })
        .undecoded());
    }
    let request = ChangeTenantRequest {
        weight,
        priority,
        pool: pool.map_or(Field::Absent, Field::from),
        quotas: QuotaChanges::default(),
    };
    Ok(operations::change_tenant(name, &request).undecoded())
}

fn put_user(tenant: &str, name: &str, step: &Step<'_>) -> Result<Operation<Raw>, Failure> {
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
            return Ok(operations::restore_user(&RestoreUserRequest {
                name: name.to_owned(),
                tenant: tenant.to_owned(),
                role,
                password_hashes: hashes.iter().map(|Secret(hash)| hash.clone()).collect(),
                external_login: *external_login,
            })
            .undecoded());
        }
    };
    if step.action == Action::Create {
        return Ok(operations::create_user(&CreateUserRequest {
            name: name.to_owned(),
            tenant: Some(tenant.to_owned()),
            role: Some(role),
            password,
        })
        .undecoded());
    }
    let request = ChangeUserRequest {
        role: step.changes.contains_key(ROLE).then_some(role),
        password,
        old_password,
    };
    Ok(operations::change_user(name, &request).undecoded())
}

fn change_acls(tenant: &str, steps: &[Step<'_>]) -> Result<Operation<Raw>, Failure> {
    let acls = Vec::from_iter(steps.iter().filter_map(|step| match step.object {
        Object::InTenant(_, Item::Acl(acl)) => Some(acl_view(acl.clone())),
        _ => None,
    }));
    if steps[0].action == Action::Delete {
        // A filter that has every field matches one ACL.
        let filters = convert(acls).map_err(Failure::new)?;
        return Ok(operations::delete_acls(tenant, &DeleteAclsRequest { filters }).undecoded());
    }
    let acls = convert(acls).map_err(Failure::new)?;
    Ok(operations::create_acls(tenant, &CreateAclsRequest { acls }).undecoded())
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

fn config_request(step: &Step<'_>) -> ChangeConfigRequest {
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
