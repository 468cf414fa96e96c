//! Finds the steps of a plan that contradict the cluster or each other, which a broker's check of one request would miss.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::tenant::QuotaScope;
use corelog_engine::tenant::limits::{ACLS_PER_TENANT_MAX, USERS_PER_TENANT_MAX};

use super::model::{Declarations, Item, Object, PARTITIONS, Part, REPLICATION_FACTOR, ROLE};
use super::plan::{Action, PASSWORD, Step, dead_letter_topic};

/// The two states and the steps between them.
pub struct Comparison<'a> {
    pub declared: &'a Declarations,
    pub live: &'a Declarations,
    /// In the order of their stages.
    pub steps: &'a [Step<'a>],
}

impl Comparison<'_> {
    /// `partition_quotas` are the limits that apply before the plan.
    pub fn conflicts(&self, partition_quotas: &BTreeMap<String, u64>) -> Vec<String> {
        let mut errors = Vec::new();
        self.check_users(&mut errors);
        self.check_operators(&mut errors);
        self.check_counts(&mut errors);
        self.check_topics(&mut errors);
        self.check_partitions(partition_quotas, &mut errors);
        errors
    }

    fn check_users(&self, errors: &mut Vec<String>) {
        let owners = BTreeMap::from_iter(self.live.items().filter_map(
            |(tenant, item, _)| match item {
                Item::User(name) => Some((name, tenant)),
                _ => None,
            },
        ));
        let mut deleted = BTreeSet::new();
        for step in self.steps {
            match (step.object, step.action) {
                (Object::InTenant(_, Item::User(name)), Action::Create) => {
                    errors.extend(owners.get(name).map(|owner| {
                        step.error(&format!(
                            "tenant {owner} has a user of this name; user names are unique in the cluster"
                        ))
                    }));
                }
                (Object::InTenant(tenant, Item::User(name)), Action::Delete) => {
                    deleted.insert((tenant.as_str(), name));
                }
                _ => {}
            }
        }
        for (tenant, item, entry) in self.declared.items() {
            if let Item::Acl(acl) = item
                && deleted.remove(&(tenant, &acl.user))
            {
                errors.push(format!(
                    "{}user {} is not declared, so --prune would delete it with this ACL; declare the user, or remove its ACLs",
                    entry.origin, acl.user
                ));
            }
        }
    }

    /// After each step, an operator must remain, and one with a password if the changed one had one.
    fn check_operators(&self, errors: &mut Vec<String>) {
        let live = &self.live.entries;
        let operators = live
            .iter()
            .filter(|(_, entry)| entry.value(ROLE) == Some("operator"));
        let mut has_password =
            BTreeMap::from_iter(operators.map(|(user, entry)| (user, entry.password.exists())));
        for step in self.steps {
            let before = has_password.remove(step.object);
            if step.action != Action::Delete && step.entry.value(ROLE) == Some("operator") {
                let current = live
                    .get(step.object)
                    .is_some_and(|user| user.password.exists());
                let change = step.changes.get(PASSWORD);
                has_password.insert(
                    step.object,
                    change.map_or(current, |change| change.to.is_some()),
                );
            }
            if let Some(had_password) = before
                && !has_password.values().any(|has| *has || !had_password)
            {
                let kind = if had_password { " with a password" } else { "" };
                errors.push(step.error(&format!(
                    "it is the last operator{kind}; declare another one"
                )));
            }
        }
    }

    /// The new users and ACLs are created while the undeclared ones still exist.
    fn check_counts(&self, errors: &mut Vec<String>) {
        let mut counts = BTreeMap::<_, usize>::new();
        for (tenant, item, _) in self.live.items() {
            *counts.entry((tenant, item.part())).or_default() += 1;
        }
        for step in self.steps {
            let (Object::InTenant(tenant, item), Action::Create) = (step.object, step.action)
            else {
                continue;
            };
            let (limit, noun) = match item.part() {
                Part::Users => (USERS_PER_TENANT_MAX, "users"),
                Part::Acls => (ACLS_PER_TENANT_MAX, "ACLs"),
                _ => continue,
            };
            let count = counts.entry((tenant.as_str(), item.part())).or_default();
            if *count == limit {
                errors.push(step.error(&format!(
                    "the tenant would have more than {limit} {noun}; delete some first"
                )));
            }
            *count += 1;
        }
    }

    fn check_topics(&self, errors: &mut Vec<String>) {
        // Brokers refuse names that differ only in dots and underscores.
        let mut names = BTreeMap::new();
        let mut occupied = BTreeSet::new();
        for (tenant, item, _) in self.live.items() {
            if let Item::Topic(name) = item {
                names.insert((tenant, name.replace('.', "_")), name);
                occupied.insert(tenant);
            }
        }
        for (object, entry) in &self.declared.entries {
            if self
                .live
                .entries
                .get(object)
                .is_some_and(|live| live.is_unreadable)
            {
                errors.push(entry.error(object, "reading its settings needs DescribeConfigs"));
            }
        }
        for step in self.steps {
            let Object::InTenant(tenant, item) = step.object else {
                continue;
            };
            let conflict = match (item, step.action) {
                (Item::Topic(name), Action::Create) => names
                    .insert((tenant, name.replace('.', "_")), name)
                    .map(|other| format!("it collides with {other}: . and _ are the same in metric names")),
                (Item::Topic(_), Action::Change) => shrinkage(step),
                (Item::Group(_), Action::Create | Action::Change) => dead_letter_topic(step.entry)
                    .filter(|topic| !self.has_topic(tenant, topic))
                    .map(|topic| format!("its dead-letter topic {topic} does not exist; declare it")),
                (Item::Tenant, Action::Delete) if occupied.contains(tenant.as_str()) => Some(
                    "it is not declared, but has topics; declare it, with an empty table of topics to delete them first".to_owned(),
                ),
                _ => None,
            };
            errors.extend(conflict.map(|conflict| step.error(&conflict)));
        }
    }

    fn has_topic(&self, tenant: &str, name: &str) -> bool {
        let topic = Item::Topic(name.to_owned()).of(tenant);
        self.declared.entries.contains_key(&topic) || self.live.entries.contains_key(&topic)
    }

    /// Checks the sum of the partitions, of which a broker sees those of one topic at a time.
    fn check_partitions(&self, quotas: &BTreeMap<String, u64>, errors: &mut Vec<String>) {
        let mut totals = BTreeMap::<&str, u64>::new();
        for (tenant, item, entry) in self.live.items() {
            if let Item::Topic(_) = item {
                *totals.entry(tenant).or_default() += u64::from(entry.partitions().unwrap_or(0));
            }
        }
        let mut exceeded = BTreeSet::new();
        for step in self.steps {
            let Object::InTenant(tenant, Item::Topic(_)) = step.object else {
                continue;
            };
            let added = match (step.action, self.live.entries.get(step.object)) {
                (Action::Create, _) => step.entry.partitions().unwrap_or(1),
                (Action::Change, Some(live)) => (step.entry.partitions().unwrap_or(0))
                    .saturating_sub(live.partitions().unwrap_or(0)),
                _ => 0,
            };
            let total = totals.entry(tenant).or_default();
            *total += u64::from(added);
            if let Some(limit) = self.partition_quota(tenant, quotas.get(tenant).copied())
                && added > 0
                && *total > limit
                && exceeded.insert(tenant)
            {
                errors.push(step.error(&format!(
                    "the tenant would exceed its quota of {limit} partitions; delete topics first, or have the quota raised"
                )));
            }
        }
    }

    /// The limit that applies to a tenant after the plan.
    fn partition_quota(&self, tenant: &str, current: Option<u64>) -> Option<u64> {
        let limit = |object: &Object| {
            let declared = self.declared.entries.get(object);
            let entry = declared.or_else(|| self.live.entries.get(object))?;
            entry.value(PARTITIONS)?.parse().ok()
        };
        let own = Item::Quotas.of(tenant);
        let default = || {
            if self.live.covers_cluster {
                return limit(&Object::QuotaRule(QuotaScope::Tenants));
            }
            // The rule was not read, but it applies to a tenant without a limit of its own.
            let had_own = (self.live.entries.get(&own)).and_then(|entry| entry.value(PARTITIONS));
            current.filter(|_| had_own.is_none())
        };
        limit(&own).or_else(default)
    }
}

/// Describes a count of a topic that a step would lower.
fn shrinkage(step: &Step<'_>) -> Option<String> {
    let remedies = [
        (PARTITIONS, "a topic cannot lose any"),
        (
            REPLICATION_FACTOR,
            "only `corelog cluster reassign` removes replicas",
        ),
    ];
    remedies.into_iter().find_map(|(name, reason)| {
        let current: u32 = step.changes.get(name)?.from.as_ref()?.parse().ok()?;
        let wanted: u32 = step.new_value(name)?;
        (wanted < current).then(|| {
            format!(
                "{name} is {wanted}, but the topic has {current}, and {reason}; declare {current}"
            )
        })
    })
}
