//! Writes declarations as a file. Equal configurations yield equal text.

use std::collections::BTreeMap;

use corelog_engine::tenant::{Acl, PatternType, Permission, QuotaScope, ResourceType};
use corelog_net::http::acls::acl_view;

use super::model::{
    Declarations, Entry, Handling, Item, Object, PARTITIONS, Part, Password, REPLICATION_FACTOR,
};
use crate::secret::Secret;
use crate::units::BaseUnit;

/// The text that [`super::parse`] reads.
pub fn format(declared: &Declarations) -> String {
    let mut acls = BTreeMap::<&str, Vec<&Acl>>::new();
    for (tenant, item, _) in declared.items() {
        if let Item::Acl(acl) = item {
            acls.entry(tenant).or_default().push(acl);
        }
    }
    let mut tables = Vec::new();
    for (object, entry) in &declared.entries {
        let mut lines = properties(entry);
        let is_optional = matches!(
            object,
            Object::Broker(_) | Object::InTenant(_, Item::Group(_))
        );
        let Some(header) = header(object).filter(|_| !(is_optional && lines.is_empty())) else {
            continue;
        };
        let Object::InTenant(tenant, Item::Tenant) = object else {
            tables.push(format!("[{header}]\n{lines}"));
            continue;
        };
        match acls.get(tenant.as_str()) {
            Some(acls) => lines += &format!("acls = [\n{}]\n", rules(acls)),
            None if declared.has_list(tenant, Part::Acls) => lines += "acls = []\n",
            None => {}
        }
        // With its own header, a list is still declared after its last entry is removed.
        for (part, name) in [
            (Part::Users, "users"),
            (Part::Topics, "topics"),
            (Part::Groups, "groups"),
        ] {
            if declared.has_list(tenant, part) {
                lines += &format!("[{header}.{name}]\n");
            }
        }
        tables.push(format!("[{header}]\n{lines}"));
    }
    tables.join("\n")
}

/// `None` for an ACL, which has no table.
fn header(object: &Object) -> Option<String> {
    Some(match object {
        Object::Settings => "cluster.settings".to_owned(),
        Object::Broker(id) => format!("cluster.brokers.{id}"),
        Object::QuotaRule(QuotaScope::Tenants) => "cluster.quotas.tenants".to_owned(),
        Object::QuotaRule(QuotaScope::Clients) => "cluster.quotas.clients".to_owned(),
        Object::QuotaRule(QuotaScope::Client(id)) => {
            format!("cluster.quotas.client_ids.{}", key(id))
        }
        Object::InTenant(tenant, item) => {
            let rest = match item {
                Item::Tenant => String::new(),
                Item::Quotas => ".quotas".to_owned(),
                Item::User(name) => format!(".users.{}", key(name)),
                Item::Topic(name) => format!(".topics.{}", key(name)),
                Item::Group(name) => format!(".groups.{}", key(name)),
                Item::Acl(_) => return None,
            };
            format!("tenants.{}{rest}", key(tenant))
        }
    })
}

fn properties(entry: &Entry) -> String {
    let mut properties = Vec::from_iter(&entry.properties);
    properties.retain(|(_, property)| property.handling != Handling::Ignored);
    properties.sort_by_key(|(name, _)| ![PARTITIONS, REPLICATION_FACTOR].contains(&name.as_str()));
    let mut lines = String::new();
    for (name, property) in properties {
        let dotted = Vec::from_iter(name.split('.').map(key)).join(".");
        lines += &format!("{dotted} = {}\n", value(name, &property.value));
    }
    match &entry.password {
        Password::Unspecified | Password::Plain { .. } => {}
        Password::Absent => lines += "no_password = true\n",
        Password::Hashes {
            hashes,
            external_login,
        } => {
            let hashes = hashes
                .iter()
                .map(|Secret(hash)| format!("  {},\n", quote(hash)));
            lines += &format!("password_hashes = [\n{}]\n", String::from_iter(hashes));
            lines += &format!("external_login = {external_login}\n");
        }
    }
    lines
}

/// One line for the ACLs that differ only in their operations.
fn rules(acls: &[&Acl]) -> String {
    let mut operations = BTreeMap::<_, Vec<String>>::new();
    for &acl in acls {
        let resource = (acl.resource_type, &acl.resource, acl.pattern_type);
        let rule = operations.entry((&acl.user, resource, &acl.host, acl.permission));
        let operation = acl_view(acl.clone()).operation.to_string();
        rule.or_default().push(quote(&operation));
    }
    let mut lines = String::new();
    for ((user, (kind, name, pattern), host, permission), operations) in operations {
        let mut fields = vec![
            format!("user = {}", quote(user)),
            format!("operation = [{}]", operations.join(", ")),
            match kind {
                ResourceType::Topic => format!("topic = {}", quote(name)),
                ResourceType::Group => format!("group = {}", quote(name)),
                ResourceType::TransactionalId => format!("transactional_id = {}", quote(name)),
                ResourceType::Cluster => "cluster = true".to_owned(),
            },
        ];
        fields.extend((pattern == PatternType::Prefixed).then(|| "prefixed = true".to_owned()));
        fields.extend((host != "*").then(|| format!("host = {}", quote(host))));
        fields.extend((permission == Permission::Deny).then(|| "deny = true".to_owned()));
        lines += &format!("  {{ {} }},\n", fields.join(", "));
    }
    lines
}

/// A value as a person would write it, with a unit if it is a small multiple of one.
pub fn value(name: &str, text: &str) -> String {
    let number = text.parse::<i64>().ok();
    let Some(number) = number.filter(|number| number.to_string() == text) else {
        return match text {
            "true" | "false" => text.to_owned(),
            _ => quote(text),
        };
    };
    let units: &[(&str, i64)] = match BaseUnit::of_setting(name) {
        Some(BaseUnit::Bytes) => &[("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20)],
        Some(BaseUnit::Time(unit)) if unit.as_millis() == 1 => &[
            ("d", 86_400_000),
            ("h", 3_600_000),
            ("min", 60_000),
            ("s", 1_000),
        ],
        _ => &[],
    };
    let fits = |size: i64| number % size == 0 && (1..100_000).contains(&(number / size));
    match units.iter().find(|(_, size)| fits(*size)) {
        Some((unit, size)) => format!("\"{}{unit}\"", number / size),
        None => text.to_owned(),
    }
}

fn key(name: &str) -> String {
    let is_bare = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if name.is_empty() || !name.bytes().all(is_bare) {
        return quote(name);
    }
    name.to_owned()
}

/// A string on one line. A client chooses the name of a group, so nothing in it may be invisible to a reviewer.
fn quote(text: &str) -> String {
    let escaped = text.chars().map(|character| match character {
        '"' | '\\' => format!("\\{character}"),
        ' '..='~' => character.to_string(),
        _ if character.is_alphanumeric() => character.to_string(),
        _ => format!("\\U{:08X}", u32::from(character)),
    });
    format!("\"{}\"", String::from_iter(escaped))
}
