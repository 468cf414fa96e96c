//! Checks declarations without a cluster, and gives their values the spelling that a cluster reports.
//!
//! The rules are the brokers' own: the declarations are applied to an empty metadata image.

use std::collections::BTreeMap;
use std::mem;

use corelog_api::tenants::{Priority, QuotaChanges};
use corelog_api::users::Role;
use corelog_engine::ids::{BrokerId, TenantId};
use corelog_engine::limits::TOPIC_PARTITIONS_MAX;
use corelog_engine::metadata::settings::unknown_setting;
use corelog_engine::metadata::topic_name::{check_topic_name, is_reserved};
use corelog_engine::metadata::{
    ClusterConfigChange, FeatureRange, GroupConfigChange, GroupSetting, Image, MetadataRecord,
    REPLICAS_MAX, Setting,
};
use corelog_engine::tenant::limits::ACLS_PER_CHANGE_MAX;
use corelog_engine::tenant::{Acl, DEFAULT_TENANT, RegistryChange, ScramCredential, TenantPatch};
use corelog_net::auth::password::PASSWORD_BYTES_MAX;
use corelog_net::http::ToEngine;
use corelog_net::http::definitions::{HASH_FORMAT, parse_hash};
use corelog_net::http::tenants::validate_quotas;

use super::model::{
    Declarations, Entry, Item, Object, PARTITIONS, Password, REPLICATION_FACTOR, ROLE, convert,
    reject,
};
use crate::command::quota;
use crate::failure::Failure;
use crate::secret::Secret;
use crate::units::{BaseUnit, normalize_setting};

/// Fails with the errors of all objects.
pub fn validate(declared: &mut Declarations) -> Result<(), Failure> {
    let mut errors = Vec::new();
    for (object, entry) in &mut declared.entries {
        for (name, mut property) in mem::take(&mut entry.properties) {
            let origin = property.origin.clone();
            match normalize(object, &name, &property.value) {
                Ok((name, value)) => {
                    property.value = value;
                    if entry.properties.insert(name.clone(), property).is_some() {
                        errors.push(format!("{origin}{object}: {name} is given twice"));
                    }
                }
                Err(message) => errors.push(format!("{origin}{object}: {message}")),
            }
        }
    }
    reject(mem::take(&mut errors))?;

    let mut model = Model::new();
    let mut acls = BTreeMap::<&str, Vec<_>>::new();
    for (object, entry) in &declared.entries {
        match (model.add(object, entry), object) {
            (Err(message), _) => errors.push(entry.error(object, &message)),
            (Ok(()), Object::InTenant(tenant, Item::Acl(acl))) => {
                acls.entry(tenant).or_default().push((acl, entry));
            }
            (Ok(()), _) => {}
        }
    }
    // Each change of ACLs examines all that the tenant has.
    for (tenant, acls) in acls {
        for chunk in acls.chunks(ACLS_PER_CHANGE_MAX) {
            if let Err(message) = model.add_acls(tenant, chunk.iter().map(|(acl, _)| *acl)) {
                errors.push(format!("{}tenant {tenant}: {message}", chunk[0].1.origin));
                break;
            }
        }
    }
    reject(errors)
}

/// The canonical name and value of a property.
fn normalize(object: &Object, name: &str, value: &str) -> Result<(String, String), String> {
    let count = |max: usize| match value.parse::<usize>() {
        Ok(count) if (1..=max).contains(&count) => Ok(count.to_string()),
        _ => Err(format!("{name} is {value:.100} but must be 1 to {max}")),
    };
    let value = match object {
        Object::Settings => return cluster_setting(None, name, value),
        Object::Broker(id) => return cluster_setting(Some(BrokerId(*id)), name, value),
        Object::QuotaRule(_) | Object::InTenant(_, Item::Quotas) => {
            let name = quota::parse_name(name)
                .map_err(|error| format!("unknown quota {name:.100}; {error}"))?;
            let limit = match BaseUnit::of_setting(&name) {
                Some(unit) => unit.parse(value),
                None => value.parse().or_else(|_| quota::parse_whole_count(value)),
            };
            let limit = limit.map_err(|error| format!("{name} = {value:.100}: {error}"))?;
            return Ok((name, limit.to_string()));
        }
        Object::InTenant(_, item) => match (item, name) {
            (Item::Tenant, "weight") => count(1_000)?,
            (Item::Tenant, "priority") => convert::<Priority>(value).map(|_| value.to_owned())?,
            (Item::User(_), ROLE) => convert::<Role>(value).map(|_| value.to_owned())?,
            (Item::Topic(_), PARTITIONS) => count(TOPIC_PARTITIONS_MAX as usize)?,
            (Item::Topic(_), REPLICATION_FACTOR) => count(REPLICAS_MAX)?,
            (Item::Topic(_), _) => {
                let setting = Setting::named(name).ok_or_else(|| unknown_in_topic(name))?;
                let valid = setting
                    .domain()
                    .validate(name, &normalize_setting(name, value)?);
                valid.map_err(|error| error.detail)?
            }
            // The image reports an unknown group setting.
            (Item::Group(_), _) if let Some(setting) = GroupSetting::named(name) => {
                let valid = setting
                    .domain()
                    .validate(name, &normalize_setting(name, value)?);
                valid.map_err(|error| error.detail)?
            }
            _ => value.to_owned(),
        },
    };
    Ok((name.to_owned(), value))
}

/// `[tenants.shop.topics.orders.eu]` declares the topic `orders`, with settings that start with `eu.`.
fn unknown_in_topic(name: &str) -> String {
    let mut suffixes = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
    let is_key =
        |key| Setting::named(key).is_some() || [PARTITIONS, REPLICATION_FACTOR].contains(&key);
    match suffixes.find(|suffix| is_key(*suffix)) {
        Some(key) => format!(
            "unknown key {name:.100}; write {key} directly in the topic's table, and put a topic name that contains a dot in quotes"
        ),
        None => unknown_setting(name).detail,
    }
}

fn cluster_setting(
    broker: Option<BrokerId>,
    name: &str,
    value: &str,
) -> Result<(String, String), String> {
    let change = ClusterConfigChange {
        broker,
        replaces: false,
        values: vec![(name.to_owned(), Some(normalize_setting(name, value)?))],
    };
    let mut values = change.normalized().map_err(|error| error.detail)?.values;
    let (name, value) = values.remove(0);
    Ok((name, value.unwrap_or_default()))
}

/// A cluster that has nothing but the declarations.
struct Model(Image);

impl Model {
    fn new() -> Self {
        let mut image = Image::new();
        let level = FeatureRange::SUPPORTED.max;
        let raised = image.apply(&MetadataRecord::FeatureLevel { level });
        assert!(raised.is_ok(), "an image without brokers takes any level");
        Self(image)
    }

    fn apply(&mut self, record: &MetadataRecord) -> Result<(), String> {
        let applied = self.0.apply(record);
        applied.map(drop).map_err(|error| error.to_string())
    }

    fn change_registry(&mut self, change: RegistryChange) -> Result<(), String> {
        let author = None;
        self.apply(&MetadataRecord::RegistryChanged { author, change })
    }

    fn tenant_id(&self, name: &str) -> Option<TenantId> {
        Some(self.0.registry().tenant_named(name)?.id)
    }

    fn add(&mut self, object: &Object, entry: &Entry) -> Result<(), String> {
        match object {
            Object::Settings => {
                self.apply(&MetadataRecord::ClusterConfigChanged(ClusterConfigChange {
                    values: values(entry),
                    ..ClusterConfigChange::default()
                }))
            }
            Object::Broker(_) => Ok(()),
            Object::QuotaRule(scope) => self.change_registry(RegistryChange::AlterQuotaRule {
                scope: scope.clone(),
                quotas: quota_patch(entry)?.quotas,
            }),
            Object::InTenant(name, item) => {
                if *item == Item::Tenant && name != DEFAULT_TENANT {
                    let (name, settings) = (name.clone(), TenantPatch::default());
                    self.change_registry(RegistryChange::CreateTenant { name, settings })?;
                }
                // An invalid tenant has been reported.
                self.tenant_id(name)
                    .map_or(Ok(()), |tenant| self.add_item(tenant, item, entry))
            }
        }
    }

    fn add_item(&mut self, tenant: TenantId, item: &Item, entry: &Entry) -> Result<(), String> {
        match item {
            Item::Tenant => {
                let patch = TenantPatch {
                    pool: entry.value("pool").map(str::to_owned),
                    ..TenantPatch::default()
                };
                self.change_registry(RegistryChange::AlterTenant { tenant, patch })
            }
            Item::Quotas => {
                let patch = quota_patch(entry)?;
                self.change_registry(RegistryChange::AlterTenant { tenant, patch })
            }
            Item::User(name) if name.contains(':') && matches!(entry.password, Password::Plain { .. }) => Err(
                "a name with a colon cannot have a password; an operator must create this user, with no_password = true".to_owned(),
            ),
            Item::User(name) => self.change_registry(RegistryChange::CreateUser {
                name: name.clone(),
                tenant,
                role: convert::<Role>(entry.value(ROLE))?.to_engine(),
                credentials: credentials(&entry.password)?,
                allows_external_login: true,
            }),
            Item::Topic(name) if is_reserved(name) => {
                Err("the name is reserved for internal use".to_owned())
            }
            Item::Topic(name) => check_topic_name(name).map_err(|error| error.detail),
            Item::Group(group) => {
                self.apply(&MetadataRecord::GroupConfigChanged(GroupConfigChange {
                    tenant,
                    group: group.clone(),
                    replaces: false,
                    values: values(entry),
                }))
            }
            Item::Acl(acl) => acl.validate().map_err(|error| error.detail),
        }
    }

    fn add_acls<'a>(
        &mut self,
        tenant: &str,
        acls: impl Iterator<Item = &'a Acl>,
    ) -> Result<(), String> {
        let Some(tenant) = self.tenant_id(tenant) else {
            return Ok(());
        };
        let acls = acls.cloned().collect();
        self.change_registry(RegistryChange::CreateAcls { tenant, acls })
    }
}

fn values(entry: &Entry) -> Vec<(String, Option<String>)> {
    let properties = entry.properties.iter();
    Vec::from_iter(properties.map(|(name, property)| (name.clone(), Some(property.value.clone()))))
}

fn quota_patch(entry: &Entry) -> Result<TenantPatch, String> {
    let properties = entry.properties.iter();
    let limits = properties.map(|(name, property)| (name.clone(), property.value.parse().ok()));
    validate_quotas(&QuotaChanges(limits.collect())).map_err(|_| "a quota is unknown".to_owned())
}

fn credentials(password: &Password) -> Result<Vec<ScramCredential>, String> {
    match password {
        Password::Plain { secret, .. } if secret.0.len() > PASSWORD_BYTES_MAX => Err(format!(
            "a password may have at most {PASSWORD_BYTES_MAX} bytes"
        )),
        Password::Hashes { hashes, .. } => {
            let parsed = hashes.iter().map(|Secret(hash)| parse_hash(hash));
            Option::from_iter(parsed).ok_or_else(|| HASH_FORMAT.to_owned())
        }
        Password::Plain { .. } | Password::Unspecified | Password::Absent => Ok(Vec::new()),
    }
}
