//! Derives the steps that make a cluster match declarations. It performs no I/O.
//!
//! Invariants:
//! 1. A step is one atomic change, and depends only on those of earlier [stages](Stage). After any of them, a new plan
//!    has exactly the steps that remain.
//! 2. A denial precedes the new grants and outlasts the old ones, and a grant precedes the removal of one that it replaces.
//! 3. An object is deleted only if the declarations have the list to which it belongs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use corelog_api::changes::ChangePreview;
use corelog_engine::metadata::{GroupSetting, Setting};
use corelog_engine::tenant::{DEFAULT_TENANT, Permission};
use corelog_mirror::PROMOTIONS_TOPIC;
use serde::Serialize;

use super::format;
use super::model::{
    Declarations, Entry, Handling, Item, OLD_PASSWORD, Object, PARTITIONS, Password,
    REPLICATION_FACTOR, ROLE,
};
use crate::command::canary;
use crate::secret::Secret;

/// The name of the change of a user's password. Its values are placeholders.
pub const PASSWORD: &str = "password";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Create,
    Change,
    Delete,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The values of a property before and after a step. `None` is the default.
#[derive(Clone, Debug, Serialize)]
pub struct Change {
    pub from: Option<String>,
    pub to: Option<String>,
}

/// The order of the steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Cluster,
    Quotas,
    Topics,
    /// A dead-letter topic must exist before a group names it.
    Groups,
    Denials,
    Grants,
    RemovedGrants,
    Users,
    /// An operator loses its role or its password only when its successor exists.
    RemovedUsers,
    RemovedDenials,
    RemovedSettings,
    RemovedTopics,
    /// A topic with dead letters can be deleted only after their source.
    RemovedDeadLetters,
    RemovedTenants,
    /// A new password or role may lock the caller out.
    Caller,
}

/// A change to one object.
#[derive(Clone, Debug)]
pub struct Step<'a> {
    pub object: &'a Object,
    pub action: Action,
    /// The declared state, or that of the cluster for a deletion.
    pub entry: &'a Entry,
    pub changes: BTreeMap<String, Change>,
    /// What the brokers say that the step gives up.
    pub preview: ChangePreview,
    /// Whether the step deletes a topic that has dead letters to redrive.
    pub has_dead_letters: bool,
}

impl Step<'_> {
    /// The new value of a property, if the step sets it.
    pub fn new_value<T: FromStr>(&self, name: &str) -> Option<T> {
        self.changes.get(name)?.to.as_ref()?.parse().ok()
    }

    /// The new values of the properties, without the counts of a topic.
    pub fn settings(&self) -> BTreeMap<String, Option<String>> {
        let is_topic = matches!(self.object, Object::InTenant(_, Item::Topic(_)));
        let changes = self.changes.iter();
        changes
            .filter(|(name, _)| {
                !(is_topic && [PARTITIONS, REPLICATION_FACTOR].contains(&name.as_str()))
            })
            .map(|(name, change)| (name.clone(), change.to.clone()))
            .collect()
    }

    /// Whether the step does anything. Some objects exist only as long as they have a property.
    pub fn has_effect(&self) -> bool {
        let exists_when_empty = matches!(
            self.object,
            Object::InTenant(
                _,
                Item::Tenant | Item::User(_) | Item::Topic(_) | Item::Acl(_)
            )
        );
        !self.changes.is_empty() || (exists_when_empty && self.action != Action::Change)
    }

    /// Whether a user loses its password or the role of an operator.
    fn weakens_user(&self) -> bool {
        let (role, password) = (self.changes.get(ROLE), self.changes.get(PASSWORD));
        role.is_some_and(|role| role.from.as_deref() == Some("operator"))
            || password.is_some_and(|password| password.to.is_none())
    }

    pub fn stage(&self, caller: &str) -> Stage {
        let is_removed = self.action == Action::Delete;
        let item = match self.object {
            Object::InTenant(_, item) => item,
            _ if is_removed => return Stage::RemovedSettings,
            _ => return Stage::Cluster,
        };
        match (item, is_removed) {
            (Item::Tenant, false) => Stage::Cluster,
            (Item::Tenant, true) => Stage::RemovedTenants,
            (Item::Quotas, _) => Stage::Quotas,
            (Item::User(name), _) if name == caller => Stage::Caller,
            (Item::User(_), false) if !self.weakens_user() => Stage::Users,
            (Item::User(_), _) => Stage::RemovedUsers,
            (Item::Topic(_), false) => Stage::Topics,
            (Item::Topic(_), true) if self.has_dead_letters => Stage::RemovedDeadLetters,
            (Item::Topic(_), true) => Stage::RemovedTopics,
            (Item::Group(_), false) => Stage::Groups,
            (Item::Group(_), true) => Stage::RemovedSettings,
            (Item::Acl(acl), _) => match (acl.permission, is_removed) {
                (Permission::Deny, false) => Stage::Denials,
                (Permission::Allow, false) => Stage::Grants,
                (Permission::Allow, true) => Stage::RemovedGrants,
                (Permission::Deny, true) => Stage::RemovedDenials,
            },
        }
    }

    pub fn error(&self, message: &str) -> String {
        self.entry.error(self.object, message)
    }

    /// The lines that show the step in a plan.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("{} {}", self.action, self.object)];
        for (name, Change { from, to }) in &self.changes {
            let [from, to] = [from, to].map(|value| match value {
                Some(value) if [PASSWORD, OLD_PASSWORD].contains(&name.as_str()) => {
                    format!("({value})")
                }
                Some(value) => format::value(name, value),
                None => "(not set)".to_owned(),
            });
            lines.push(match self.action {
                Action::Create => format!("    {name} = {to}"),
                Action::Change | Action::Delete => format!("    {name} = {from} -> {to}"),
            });
        }
        let ChangePreview { warning, notes, .. } = &self.preview;
        lines.extend(warning.iter().map(|text| format!("    warning: {text}")));
        lines.extend(notes.iter().map(|text| format!("    note: {text}")));
        lines
    }
}

/// The steps that create or change the declared objects. A plain password counts as changed, because only a broker can
/// compare it.
pub fn changes<'a>(declared: &'a Declarations, live: &Declarations) -> Vec<Step<'a>> {
    let step = |(object, entry): (&'a Object, &'a Entry)| {
        let current = live.entries.get(object);
        Step {
            object,
            action: current.map_or(Action::Create, |_| Action::Change),
            entry,
            changes: differences(entry, current),
            preview: ChangePreview::default(),
            has_dead_letters: false,
        }
    };
    let entries = declared.entries.iter();
    let entries = entries.filter(|(object, _)| !live.entries.get(object).is_some_and(is_mirror));
    entries.map(step).filter(Step::has_effect).collect()
}

/// Whether `corelog mirror` determines the settings and the partitions of a topic.
pub fn is_mirror(entry: &Entry) -> bool {
    let source = entry.value(Setting::MirrorSource.name());
    source.is_some_and(|source| !source.is_empty())
}

fn differences(wanted: &Entry, current: Option<&Entry>) -> BTreeMap<String, Change> {
    let mut changes = BTreeMap::new();
    let change = |name: &str| Change {
        from: current
            .and_then(|entry| entry.value(name))
            .map(str::to_owned),
        to: wanted.value(name).map(str::to_owned),
    };
    let stored = current.iter().flat_map(|entry| &entry.properties);
    let managed = stored.filter(|(_, property)| property.handling == Handling::Managed);
    for name in wanted
        .properties
        .keys()
        .chain(managed.map(|(name, _)| name))
    {
        let change = change(name);
        if change.from != change.to {
            changes.insert(name.clone(), change);
        }
    }
    // An explicit retention changes the default of this setting, so an inherited value would not last.
    let wait = Setting::RetentionWait.name();
    if changes.contains_key(Setting::RetentionMs.name())
        && wanted.value(wait).is_some()
        && current
            .and_then(|entry| entry.properties.get(wait))
            .is_some_and(|property| property.handling == Handling::Kept)
    {
        changes.insert(wait.to_owned(), change(wait));
    }

    let stored = current.map_or(&Password::Absent, |entry| &entry.password);
    let has_password = stored.exists();
    let (differs, is_set) = match (&wanted.password, stored) {
        (Password::Unspecified, _) => (false, false),
        (Password::Absent, _) => (has_password, false),
        (Password::Plain { .. }, _) => (true, true),
        (Password::Hashes { hashes, .. }, Password::Hashes { hashes: old, .. }) => {
            (as_set(hashes) != as_set(old), !hashes.is_empty())
        }
        (Password::Hashes { hashes, .. }, _) => (true, !hashes.is_empty()),
    };
    if differs {
        let change = Change {
            from: has_password.then(|| "current".to_owned()),
            to: is_set.then(|| match &wanted.password {
                Password::Plain { source, .. } => format!("new, from {source}"),
                _ => "new, from password_hashes".to_owned(),
            }),
        };
        changes.insert(PASSWORD.to_owned(), change);
    }
    if matches!(
        wanted.password,
        Password::Plain {
            keeps_old: false,
            ..
        }
    ) && change(OLD_PASSWORD).from.is_some()
    {
        changes.insert(OLD_PASSWORD.to_owned(), change(OLD_PASSWORD));
    }
    changes
}

fn as_set(hashes: &[Secret]) -> BTreeSet<&String> {
    hashes.iter().map(|Secret(hash)| hash).collect()
}

/// The topic to which a group's settings send its dead letters.
pub fn dead_letter_topic(group: &Entry) -> Option<&str> {
    let settings = GroupSetting::ALL.iter();
    settings
        .filter(|setting| setting.names_dead_letter_topic())
        .find_map(|setting| group.value(setting.name()).filter(|name| !name.is_empty()))
}

/// The steps that delete what is not declared. They spare the caller, and the topics that corelog creates for those that remain.
pub fn deletions<'a>(
    declared: &Declarations,
    live: &'a Declarations,
    caller: &str,
) -> Vec<Step<'a>> {
    let unlisted = live.items();
    let unlisted = unlisted.filter(|(tenant, item, _)| !declared.has_list(tenant, item.part()));
    let groups = declared.items().chain(unlisted);
    let dead_letter_topics = BTreeSet::from_iter(groups.filter_map(|(tenant, item, entry)| {
        let topic = matches!(item, Item::Group(_)).then(|| dead_letter_topic(entry));
        Some((tenant, topic??))
    }));
    let is_deleted = |object: &Object, entry: &Entry| match object {
        _ if declared.entries.contains_key(object) => false,
        Object::Settings | Object::InTenant(_, Item::Quotas) => false,
        Object::Broker(_) | Object::QuotaRule(_) => declared.covers_cluster,
        Object::InTenant(tenant, Item::Tenant) => {
            declared.covers_cluster && tenant != DEFAULT_TENANT
        }
        Object::InTenant(tenant, item) if !declared.has_list(tenant, item.part()) => false,
        Object::InTenant(_, Item::User(name)) => name != caller,
        Object::InTenant(tenant, Item::Topic(name)) => {
            !(is_mirror(entry)
                || [PROMOTIONS_TOPIC, canary::DEFAULT_TOPIC].contains(&name.as_str())
                || dead_letter_topics.contains(&(tenant.as_str(), name.as_str()))
                || holds_dead_letters(declared, tenant, name))
        }
        Object::InTenant(_, Item::Group(_) | Item::Acl(_)) => true,
    };
    let step = |(object, entry): (&'a Object, &'a Entry)| Step {
        object,
        action: Action::Delete,
        entry,
        changes: match object {
            Object::InTenant(_, Item::Tenant | Item::User(_) | Item::Topic(_)) => BTreeMap::new(),
            _ => differences(&Entry::default(), Some(entry)),
        },
        preview: ChangePreview::default(),
        has_dead_letters: false,
    };
    let entries = live.entries.iter();
    let deleted = entries.filter(|(object, entry)| is_deleted(object, entry));
    deleted.map(step).filter(Step::has_effect).collect()
}

/// Whether `name` is that of a default dead-letter topic of a declared topic, which may be shortened in it.
fn holds_dead_letters(declared: &Declarations, tenant: &str, name: &str) -> bool {
    const SOURCE_BYTES_MAX: usize = 160;
    let is_declared = |source: &str| {
        let first = Item::Topic(source.to_owned()).of(tenant);
        match declared.entries.range(first..).next() {
            Some((Object::InTenant(owner, Item::Topic(topic)), _)) if owner == tenant => {
                topic == source || (source.len() == SOURCE_BYTES_MAX && topic.starts_with(source))
            }
            _ => false,
        }
    };
    (name.ends_with(".dlq") || name.contains(".dlq-"))
        && name
            .match_indices('.')
            .any(|(dot, _)| is_declared(&name[..dot]))
}
