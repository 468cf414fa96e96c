//! The configuration of a cluster, as files declare it or as the cluster has it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use clap::ValueEnum;
use corelog_engine::tenant::{Acl, QuotaScope};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::failure::Failure;
use crate::secret::Secret;

pub const PARTITIONS: &str = "partitions";
pub const REPLICATION_FACTOR: &str = "replication_factor";
pub const ROLE: &str = "role";
/// Present in a user of the cluster while its previous password is kept.
pub const OLD_PASSWORD: &str = "old_password";

/// The most errors in one message.
const ERRORS_MAX: usize = 20;

/// A part of the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Part {
    /// Cluster settings and quota rules.
    Cluster,
    /// The weights, priorities, pools and quotas of tenants.
    Tenants,
    Users,
    Topics,
    /// Group settings.
    Groups,
    Acls,
}

impl Part {
    /// Those of which a tenant has a list.
    pub const LISTS: [Self; 4] = [Self::Users, Self::Topics, Self::Groups, Self::Acls];
}

/// Something that can be declared. In this order, a tenant precedes its contents.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    Settings,
    Broker(u32),
    QuotaRule(QuotaScope),
    InTenant(String, Item),
}

/// An object of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Tenant,
    Quotas,
    User(String),
    Topic(String),
    Group(String),
    Acl(Acl),
}

impl Item {
    pub fn of(self, tenant: &str) -> Object {
        Object::InTenant(tenant.to_owned(), self)
    }

    pub fn part(&self) -> Part {
        match self {
            Self::Tenant | Self::Quotas => Part::Tenants,
            Self::User(_) => Part::Users,
            Self::Topic(_) => Part::Topics,
            Self::Group(_) => Part::Groups,
            Self::Acl(_) => Part::Acls,
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settings => f.write_str("cluster settings"),
            Self::Broker(id) => write!(f, "settings of broker {id}"),
            Self::QuotaRule(scope) => write!(f, "quotas of {scope}"),
            Self::InTenant(tenant, item) => match item {
                Item::Tenant => write!(f, "tenant {tenant}"),
                Item::Quotas => write!(f, "quotas of tenant {tenant}"),
                Item::User(name) => write!(f, "user {name} of tenant {tenant}"),
                Item::Topic(name) => write!(f, "topic {tenant}/{name}"),
                Item::Group(name) => write!(f, "settings of group {tenant}/{name}"),
                Item::Acl(acl) => write!(f, "ACL of tenant {tenant}: {acl}"),
            },
        }
    }
}

/// A line of a file. It is displayed as the start of a message, and is empty for what no file declares.
#[derive(Clone, Debug, Default)]
pub struct Origin(pub Option<(Arc<str>, usize)>);

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some((file, line)) => write!(f, "{file}, line {line}: "),
            None => Ok(()),
        }
    }
}

/// How a value of the cluster is treated if no file has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    /// It is exported, and reset if its object is declared without it.
    Managed,
    /// It is exported, but has no default to return to, like a partition count.
    Kept,
    /// It is neither exported nor reset, like the pause of a group during an incident.
    Ignored,
}

#[derive(Clone, Debug)]
pub struct Property {
    pub value: String,
    pub handling: Handling,
    pub origin: Origin,
}

/// How a user logs in.
#[derive(Clone, Debug, Default)]
pub enum Password {
    /// A file leaves the password alone, or a user of the cluster has one that was not read.
    #[default]
    Unspecified,
    Absent,
    Plain {
        secret: Secret,
        /// The variable or the file that has it.
        source: String,
        keeps_old: bool,
    },
    Hashes {
        hashes: Vec<Secret>,
        external_login: bool,
    },
}

impl Password {
    /// Whether a user of the cluster has one.
    pub fn exists(&self) -> bool {
        match self {
            Self::Absent => false,
            Self::Hashes { hashes, .. } => !hashes.is_empty(),
            Self::Unspecified | Self::Plain { .. } => true,
        }
    }
}

/// The state of an object.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub origin: Origin,
    pub properties: BTreeMap<String, Property>,
    pub password: Password,
    /// Set for a topic of the cluster whose settings the caller may not read.
    pub is_unreadable: bool,
}

impl Entry {
    pub fn set(&mut self, name: &str, value: impl ToString, handling: Handling) {
        let property = Property {
            value: value.to_string(),
            handling,
            origin: Origin::default(),
        };
        self.properties.insert(name.to_owned(), property);
    }

    pub fn value(&self, name: &str) -> Option<&str> {
        Some(&self.properties.get(name)?.value)
    }

    /// The partition count, if it is known.
    pub fn partitions(&self) -> Option<u32> {
        self.value(PARTITIONS)?.parse().ok()
    }

    /// An error with the line of the first property that `message` names, or else with that of the object.
    pub fn error(&self, object: &Object, message: &str) -> String {
        let words = message.replace("replication factor", REPLICATION_FACTOR);
        let mut words = words.split([' ', ',', ':', ';', '(', ')']);
        let named = words.find_map(|word| self.properties.get(word));
        let origin = named.map_or(&self.origin, |property| &property.origin);
        format!("{origin}{object}: {message}")
    }
}

/// Objects with their states.
#[derive(Debug, Default)]
pub struct Declarations {
    pub entries: BTreeMap<Object, Entry>,
    /// Whether all tenants, quota rules and settings of brokers are among the entries.
    pub covers_cluster: bool,
    /// The lists of tenants whose objects are all among the entries.
    pub lists: BTreeSet<(String, Part)>,
}

impl Declarations {
    /// The objects of all tenants.
    pub fn items(&self) -> impl Iterator<Item = (&str, &Item, &Entry)> {
        self.entries
            .iter()
            .filter_map(|(object, entry)| match object {
                Object::InTenant(tenant, item) => Some((tenant.as_str(), item, entry)),
                _ => None,
            })
    }

    /// The names of the tenants.
    pub fn tenants(&self) -> impl Iterator<Item = &str> {
        let tenants = self.items().filter(|(_, item, _)| **item == Item::Tenant);
        tenants.map(|(tenant, ..)| tenant)
    }

    pub fn has_list(&self, tenant: &str, part: Part) -> bool {
        self.lists.contains(&(tenant.to_owned(), part))
    }

    /// Adds an object, and its tenant if that is missing.
    pub fn add(&mut self, tenant: &str, item: Item, entry: Entry) {
        self.entries.entry(Item::Tenant.of(tenant)).or_default();
        self.entries.insert(item.of(tenant), entry);
    }
}

/// Fails with these errors of the files, if there are any.
pub fn reject(mut errors: Vec<String>) -> Result<(), Failure> {
    if errors.is_empty() {
        return Ok(());
    }
    let more = errors.split_off(errors.len().min(ERRORS_MAX)).len();
    errors.extend((more > 0).then(|| format!("and {more} more")));
    Err(Failure::usage(errors.join("\n")))
}

/// Converts between types that have the same JSON, such as a name and an enum of the API.
pub fn convert<T: DeserializeOwned>(value: impl Serialize) -> Result<T, String> {
    let converted = serde_json::to_value(value).and_then(serde_json::from_value);
    converted.map_err(|error| error.to_string())
}
