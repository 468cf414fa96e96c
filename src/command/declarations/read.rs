//! Reads the configuration of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use corelog_api::acls::{CreateAclsRequest, NewAcl};
use corelog_api::config::ConfigSource;
use corelog_api::definitions::TopicDefinition;
use corelog_api::{operations, tenants};
use corelog_client::admin::AdminClient;
use corelog_engine::metadata::{GroupSetting, Setting};
use corelog_engine::tenant::QuotaScope;
use corelog_net::http::acls::requested_acls;

use super::model::{
    Declarations, Entry, Handling, Item, OLD_PASSWORD, Object, PARTITIONS, Part, Password,
    REPLICATION_FACTOR, ROLE, convert,
};
use super::parallel::try_map;
use crate::command::http_client::items;
use crate::command::tenant::in_tenant;
use crate::failure::Failure;
use crate::secret::Secret;

/// Mirrors, reassignments and `group pause` set some settings for a while, and an apply must not end their work.
fn handling(setting: &str) -> Handling {
    if [Setting::MirrorSource.name(), GroupSetting::Paused.name()].contains(&setting)
        || setting.contains(".throttled.")
    {
        Handling::Ignored
    } else if setting == Setting::Partitioner.name() {
        Handling::Kept
    } else {
        Handling::Managed
    }
}

fn entry_of(settings: &BTreeMap<String, impl ToString>) -> Entry {
    let mut entry = Entry::default();
    for (name, value) in settings {
        entry.set(name, value.to_string(), handling(name));
    }
    entry
}

fn too_new(what: &str, cause: impl AsRef<str>) -> Failure {
    Failure::new(format!(
        "failed to read {what}: {}; use the version of corelog that the brokers run",
        cause.as_ref()
    ))
}

/// Adds the cluster settings and the quota rules.
pub fn cluster(brokers: &AdminClient, live: &mut Declarations) -> Result<(), Failure> {
    live.covers_cluster = true;
    live.entries.entry(Object::Settings).or_default();
    for setting in brokers.call(&operations::describe_config())?.settings {
        let stored = setting.source == ConfigSource::Cluster;
        let overrides = setting.overrides.iter();
        let values = overrides.map(|own| (Object::Broker(own.broker), &own.value));
        for (object, value) in values.chain(stored.then_some((Object::Settings, &setting.value))) {
            let entry = live.entries.entry(object).or_default();
            entry.set(&setting.name, value, handling(&setting.name));
        }
    }
    for rule in brokers.call(&operations::describe_quota_rules())?.rules {
        let scope = match (rule.scope.known(), rule.client_id) {
            (Some(tenants::QuotaScope::Tenants), _) => QuotaScope::Tenants,
            (Some(tenants::QuotaScope::Clients), None) => QuotaScope::Clients,
            (Some(tenants::QuotaScope::Clients), Some(id)) => QuotaScope::Client(id),
            (None, _) => return Err(too_new("a quota rule", "its scope is unknown")),
        };
        let entry = entry_of(&rule.quotas);
        live.entries.insert(Object::QuotaRule(scope), entry);
    }
    Ok(())
}

/// Adds the tenants that the caller can see, with their quotas. Returns the limits on their partitions that apply.
pub fn tenants(
    brokers: &AdminClient,
    live: &mut Declarations,
) -> Result<BTreeMap<String, u64>, Failure> {
    let mut partition_quotas = BTreeMap::new();
    for tenant in brokers.list(operations::list_tenants())? {
        let mut entry = Entry::default();
        entry.set("weight", tenant.weight, Handling::Kept);
        entry.set("priority", &tenant.priority, Handling::Kept);
        entry.set("pool", tenant.pool.as_deref().unwrap_or(""), Handling::Kept);
        live.add(&tenant.name, Item::Tenant, entry);
        live.add(&tenant.name, Item::Quotas, entry_of(&tenant.own_quotas));
        let limit = tenant.quotas.get(PARTITIONS);
        partition_quotas.extend(limit.map(|limit| (tenant.name.clone(), *limit)));
    }
    Ok(partition_quotas)
}

/// Adds these lists of existing tenants. If one of them has users, adds those of all tenants that the caller can see.
pub fn lists(
    brokers: &AdminClient,
    lists: BTreeSet<(String, Part)>,
    live: &mut Declarations,
) -> Result<(), Failure> {
    if lists.iter().any(|(_, part)| *part == Part::Users) {
        for user in items(brokers, operations::list_users()) {
            let user = user?;
            let mut entry = Entry::default();
            entry.set(ROLE, &user.role, Handling::Managed);
            if user.has_old_password {
                entry.set(OLD_PASSWORD, "kept", Handling::Ignored);
            }
            if user.mechanisms.is_empty() {
                entry.password = Password::Absent;
            }
            live.add(&user.tenant, Item::User(user.name.clone()), entry);
        }
    }
    let wanted = Vec::from_iter(&lists);
    let found = try_map(&wanted, |(tenant, part)| list(brokers, tenant, *part))?;
    for ((tenant, _), entries) in wanted.into_iter().zip(found) {
        for (item, entry) in entries {
            live.add(tenant, item, entry);
        }
    }
    live.lists.extend(lists);
    Ok(())
}

fn list(brokers: &AdminClient, tenant: &str, part: Part) -> Result<Vec<(Item, Entry)>, Failure> {
    let mut entries = Vec::new();
    match part {
        Part::Topics => {
            let listing = in_tenant(operations::list_topic_definitions(), Some(tenant));
            for topic in items(brokers, listing) {
                let topic = topic?;
                entries.push((Item::Topic(topic.name.clone()), topic_entry(&topic)));
            }
        }
        Part::Groups => {
            let listing = in_tenant(operations::list_group_definitions(), Some(tenant));
            for group in items(brokers, listing) {
                let group = group?;
                entries.push((Item::Group(group.group.clone()), entry_of(&group.settings)));
            }
        }
        Part::Acls => {
            let acls = brokers.call(&operations::list_acls(tenant))?.acls;
            let acls = convert::<Vec<NewAcl>>(acls).map_err(|cause| too_new("an ACL", cause))?;
            let acls = requested_acls(CreateAclsRequest { acls }).into_iter();
            entries.extend(acls.map(|acl| (Item::Acl(acl), Entry::default())));
        }
        Part::Cluster | Part::Tenants | Part::Users => {}
    }
    Ok(entries)
}

fn topic_entry(topic: &TopicDefinition) -> Entry {
    let mut entry = topic.settings.as_ref().map(entry_of).unwrap_or_default();
    entry.is_unreadable = topic.settings.is_none();
    // The broker stores the wait when retention.ms grows, so a file that omits it has not asked for its end.
    let wait = Setting::RetentionWait.name();
    if entry.value(wait) == Some("true") {
        entry.set(wait, true, Handling::Kept);
    }
    entry.set(PARTITIONS, topic.partitions, Handling::Kept);
    // The export of a single broker must not create topics with one replica in three zones.
    let handling = if topic.has_default_replication {
        Handling::Ignored
    } else {
        Handling::Kept
    };
    entry.set(REPLICATION_FACTOR, topic.replication_factor, handling);
    for (name, value) in &topic.inherited_settings {
        entry.set(name, value, Handling::Kept);
    }
    entry
}

/// Adds the password hashes to the users that have been read. Brokers audit this.
pub fn hashes(brokers: &AdminClient, live: &mut Declarations) -> Result<(), Failure> {
    let mut by_name = BTreeMap::new();
    for user in items(brokers, operations::list_password_hashes()) {
        let user = user?;
        let password = Password::Hashes {
            hashes: user.password_hashes.iter().cloned().map(Secret).collect(),
            external_login: user.external_login,
        };
        by_name.insert(user.user.clone(), password);
    }
    for (object, entry) in &mut live.entries {
        if let Object::InTenant(_, Item::User(name)) = object {
            entry.password = by_name.remove(name).ok_or_else(|| {
                Failure::new(format!(
                    "user {name} has just been deleted; repeat the command"
                ))
            })?;
        }
    }
    Ok(())
}
