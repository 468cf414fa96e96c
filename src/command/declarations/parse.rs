//! Reads the structure of declaration files. [`super::validate`] checks the names and values.
//!
//! Invariant: no error quotes a line or a value of a user's login, which may be a secret.

use std::collections::btree_map::Entry as Slot;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use corelog_api::acls::{AclOperation, CreateAclsRequest, NewAcl};
use corelog_api::acls::{PatternType, Permission, ResourceType};
use corelog_engine::tenant::QuotaScope;
use corelog_engine::tenant::limits::ACLS_PER_TENANT_MAX;
use corelog_net::http::acls::requested_acls;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::model::{
    Declarations, Entry, Handling, Item, Object, Origin, Part, Password, Property, ROLE, convert,
};
use super::passwords;
use crate::failure::Failure;
use crate::secret::Secret;

/// Allows for an export of the most topics, users and ACLs that a cluster can have.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// Ends the search of a directory that contains a link to itself.
const DIRECTORY_DEPTH_MAX: usize = 16;

/// The choices of the applying user.
#[derive(Clone, Copy, Default)]
pub struct Options<'a> {
    pub skipped: &'a [Part],
    pub password_directory: Option<&'a Path>,
}

/// Reads files, directories with their `.toml` files, and `-` for standard input.
pub fn read_files(paths: &[PathBuf], options: Options<'_>) -> Result<Declarations, Failure> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let count = files.len();
        find_files(path, 0, &mut files).map_err(|error| unreadable(path, &error))?;
        if files.len() == count {
            let path = path.display();
            return Err(Failure::usage(format!("{path} has no .toml files")));
        }
    }
    let mut seen = BTreeSet::new();
    files.retain(|path| seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone())));
    let mut declared = Declarations::default();
    for path in files {
        let text = match path.to_str() {
            Some("-") => corelog_text::read(io::stdin().lock(), FILE_BYTES_MAX),
            _ => fs::File::open(&path).and_then(|file| corelog_text::read(file, FILE_BYTES_MAX)),
        };
        let text = text.map_err(|error| unreadable(&path, &error))?;
        parse(&path, &text, options, &mut declared)?;
    }
    Ok(declared)
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(format!("failed to read {}: {error}", path.display()))
}

fn find_files(directory: &Path, depth: usize, files: &mut Vec<PathBuf>) -> io::Result<()> {
    if depth > DIRECTORY_DEPTH_MAX {
        let message = format!("it has more than {DIRECTORY_DEPTH_MAX} levels of directories");
        return Err(io::Error::other(message));
    }
    let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    // A Kubernetes volume has a second copy of each file in a hidden directory.
    entries.retain(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    entries.sort_by_key(fs::DirEntry::file_name);
    for path in entries.iter().map(fs::DirEntry::path) {
        if path.is_dir() {
            find_files(&path, depth + 1, files)?;
        } else if path.extension().is_some_and(|suffix| suffix == "toml") {
            files.push(path);
        }
    }
    Ok(())
}

/// Adds what one file declares.
pub fn parse(
    path: &Path,
    text: &str,
    options: Options<'_>,
    declared: &mut Declarations,
) -> Result<(), Failure> {
    let file = File {
        path,
        name: match path.to_str() {
            Some("-") => "standard input".into(),
            _ => path.display().to_string().into(),
        },
        line_ends: Vec::from_iter(text.match_indices('\n').map(|(position, _)| position)),
    };
    let root = DeTable::parse(text).map_err(|error| {
        let origin = file.origin(error.span().map_or(0, |span| span.start));
        Failure::usage(format!("{origin}invalid TOML: {}", error.message()))
    })?;
    let mut parser = Parser { options, declared };
    for field in file.fields(root.get_ref()) {
        match field.key {
            "cluster" if options.skipped.contains(&Part::Cluster) => {}
            "cluster" => parser.cluster(field)?,
            "tenants" => (field.fields()?.into_iter()).try_for_each(|one| parser.tenant(one))?,
            _ => return Err(field.unknown("cluster or tenants, as in [tenants.default.topics]")),
        }
    }
    Ok(())
}

struct File<'a> {
    path: &'a Path,
    name: Arc<str>,
    line_ends: Vec<usize>,
}

impl File<'_> {
    fn origin(&self, position: usize) -> Origin {
        let line = 1 + self.line_ends.partition_point(|end| *end < position);
        Origin(Some((Arc::clone(&self.name), line)))
    }

    fn fields<'a>(&'a self, table: &'a DeTable<'a>) -> Vec<Field<'a>> {
        let fields = table.iter().map(|(key, value)| Field {
            file: self,
            position: key.span().start,
            key: key.get_ref(),
            value: value.get_ref(),
        });
        fields.collect()
    }
}

/// A key with its value.
#[derive(Clone, Copy)]
struct Field<'a> {
    file: &'a File<'a>,
    position: usize,
    key: &'a str,
    value: &'a DeValue<'a>,
}

impl<'a> Field<'a> {
    fn origin(self) -> Origin {
        self.file.origin(self.position)
    }

    fn error(self, message: impl AsRef<str>) -> Failure {
        Failure::usage(format!("{}{}", self.origin(), message.as_ref()))
    }

    fn unknown(self, expected: &str) -> Failure {
        let hint = match self.value {
            DeValue::Table(_) => "; a name that contains a dot needs quotes",
            _ => "",
        };
        let key = self.key;
        self.error(format!("unknown key {key:.100}; expected {expected}{hint}"))
    }

    fn mistyped(self, expected: &str) -> Failure {
        let (key, found) = (self.key, self.value.type_str());
        self.error(format!(
            "{key:.100} must be {expected}, but has the type {found}"
        ))
    }

    fn fields(self) -> Result<Vec<Self>, Failure> {
        let table = self.value.as_table();
        Ok(self
            .file
            .fields(table.ok_or_else(|| self.mistyped("a table"))?))
    }

    /// The elements of an array, or else the value itself.
    fn elements(self) -> Vec<Self> {
        let element = |value: &'a Spanned<DeValue<'a>>| Self {
            position: value.span().start,
            value: value.get_ref(),
            ..self
        };
        match self.value {
            DeValue::Array(values) => values.iter().map(element).collect(),
            _ => vec![self],
        }
    }

    fn text(self) -> Result<&'a str, Failure> {
        self.value.as_str().ok_or_else(|| self.mistyped("a string"))
    }

    fn texts(self) -> Result<Vec<&'a str>, Failure> {
        self.elements().into_iter().map(Self::text).collect()
    }

    fn flag(self) -> Result<bool, Failure> {
        let flag = self.value.as_bool();
        flag.ok_or_else(|| self.mistyped("true or false"))
    }

    /// The value in the form that the command line takes.
    fn scalar(self) -> Result<String, Failure> {
        match self.value {
            DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
                .map(|number| number.to_string())
                .map_err(|_| self.error(format!("{:.100} is too large", self.key))),
            DeValue::Float(number) => Ok(number.as_str().to_owned()),
            DeValue::Boolean(flag) => Ok(flag.to_string()),
            _ => Ok(self.texts()?.join(",")),
        }
    }

    /// Adds the values of a table. TOML reads a name with dots as nested tables.
    fn flatten(self, prefix: &str, entry: &mut Entry) -> Result<(), Failure> {
        for field in self.fields()? {
            let name = format!("{prefix}{}", field.key);
            match field.value {
                DeValue::Table(table) if table.is_empty() => {
                    return Err(field.unknown("a setting with a value"));
                }
                DeValue::Table(_) => field.flatten(&format!("{name}."), entry)?,
                _ => field.add_to(entry, name)?,
            }
        }
        Ok(())
    }

    fn add_to(self, entry: &mut Entry, name: String) -> Result<(), Failure> {
        match entry.properties.entry(name) {
            Slot::Occupied(first) => Err(self.repeats(first.key(), &first.get().origin)),
            Slot::Vacant(slot) => {
                slot.insert(Property {
                    value: self.scalar()?,
                    handling: Handling::Managed,
                    origin: self.origin(),
                });
                Ok(())
            }
        }
    }

    fn repeats(self, subject: &str, first: &Origin) -> Failure {
        self.error(format!(
            "{subject} is already declared in {first}remove one of the two"
        ))
    }

    fn new_entry(self) -> Entry {
        Entry {
            origin: self.origin(),
            ..Entry::default()
        }
    }
}

struct Parser<'a> {
    options: Options<'a>,
    declared: &'a mut Declarations,
}

impl Parser<'_> {
    fn add(&mut self, object: Object, field: Field<'_>, entry: Entry) -> Result<(), Failure> {
        match self.declared.entries.entry(object) {
            Slot::Occupied(first) => {
                Err(field.repeats(&first.key().to_string(), &first.get().origin))
            }
            Slot::Vacant(slot) => {
                slot.insert(entry);
                Ok(())
            }
        }
    }

    fn add_table(&mut self, object: Object, field: Field<'_>) -> Result<(), Failure> {
        let mut entry = field.new_entry();
        field.flatten("", &mut entry)?;
        self.add(object, field, entry)
    }

    fn cluster(&mut self, cluster: Field<'_>) -> Result<(), Failure> {
        self.declared.covers_cluster = true;
        for field in cluster.fields()? {
            match field.key {
                "settings" => self.add_table(Object::Settings, field)?,
                "brokers" => {
                    for broker in field.fields()? {
                        let id = broker.key.parse();
                        let id = id.map_err(|_| broker.unknown("the id of a broker"))?;
                        self.add_table(Object::Broker(id), broker)?;
                    }
                }
                "quotas" => self.quota_rules(field)?,
                _ => return Err(field.unknown("settings, brokers or quotas")),
            }
        }
        Ok(())
    }

    fn quota_rules(&mut self, rules: Field<'_>) -> Result<(), Failure> {
        for field in rules.fields()? {
            match field.key {
                "tenants" => self.add_table(Object::QuotaRule(QuotaScope::Tenants), field)?,
                "clients" => self.add_table(Object::QuotaRule(QuotaScope::Clients), field)?,
                "client_ids" => {
                    for client in field.fields()? {
                        let scope = QuotaScope::Client(client.key.to_owned());
                        self.add_table(Object::QuotaRule(scope), client)?;
                    }
                }
                _ => return Err(field.unknown("tenants, clients or client_ids")),
            }
        }
        Ok(())
    }

    fn tenant(&mut self, table: Field<'_>) -> Result<(), Failure> {
        let tenant = table.key;
        // Several files may have parts of one tenant.
        let first = self.declared.entries.remove(&Item::Tenant.of(tenant));
        let mut entry = first.unwrap_or_else(|| table.new_entry());
        for field in table.fields()? {
            let part = match field.key {
                "weight" | "priority" | "pool" | "quotas" => Part::Tenants,
                "users" => Part::Users,
                "topics" => Part::Topics,
                "groups" => Part::Groups,
                "acls" => Part::Acls,
                _ => {
                    let keys = "weight, priority, pool, quotas, users, topics, groups or acls";
                    return Err(field.unknown(keys));
                }
            };
            match (part, field.key) {
                _ if self.options.skipped.contains(&part) => {}
                (Part::Tenants, "quotas") => self.add_table(Item::Quotas.of(tenant), field)?,
                (Part::Tenants, key) => field.add_to(&mut entry, key.to_owned())?,
                _ => self.list(tenant, part, field)?,
            }
        }
        self.add(Item::Tenant.of(tenant), table, entry)
    }

    fn list(&mut self, tenant: &str, part: Part, list: Field<'_>) -> Result<(), Failure> {
        self.declared.lists.insert((tenant.to_owned(), part));
        if part == Part::Acls {
            return (list.elements().into_iter()).try_for_each(|rule| self.acls(tenant, rule));
        }
        for field in list.fields()? {
            let name = field.key.to_owned();
            match part {
                Part::Users => {
                    let entry = user(tenant, field, self.options.password_directory)?;
                    self.add(Item::User(name).of(tenant), field, entry)?;
                }
                Part::Topics => self.add_table(Item::Topic(name).of(tenant), field)?,
                _ => self.add_table(Item::Group(name).of(tenant), field)?,
            }
        }
        Ok(())
    }

    /// Adds an ACL for each combination of user, operation and resource, like `acl create`.
    fn acls(&mut self, tenant: &str, rule: Field<'_>) -> Result<(), Failure> {
        let (mut users, mut operations, mut resources) = (Vec::new(), Vec::new(), Vec::new());
        let (mut pattern_type, mut permission, mut host) = (None, None, None);
        for field in rule.fields()? {
            let of_type = |kind| {
                let names = field.texts()?.into_iter();
                Ok::<_, Failure>(names.map(move |name| (kind, name)))
            };
            match field.key {
                "user" => users = field.texts()?,
                "operation" => {
                    for name in field.texts()? {
                        let operation = convert::<AclOperation>(name.replace('-', "_"));
                        operations.push(operation.map_err(|error| field.error(error))?);
                    }
                }
                "topic" => resources.extend(of_type(ResourceType::Topic)?),
                "group" => resources.extend(of_type(ResourceType::Group)?),
                "transactional_id" => resources.extend(of_type(ResourceType::TransactionalId)?),
                "cluster" => resources
                    .extend((field.flag()?).then_some((ResourceType::Cluster, "kafka-cluster"))),
                "prefixed" => pattern_type = field.flag()?.then_some(PatternType::Prefixed),
                "deny" => permission = field.flag()?.then_some(Permission::Deny),
                "host" => host = Some(field.text()?.to_owned()),
                _ => {
                    return Err(field.unknown(
                        "user, operation, topic, group, transactional_id, cluster, prefixed, deny or host",
                    ));
                }
            }
        }
        let count = (users.len().saturating_mul(operations.len())).saturating_mul(resources.len());
        if count == 0 {
            return Err(rule
                .error("an ACL needs a user, an operation and a resource such as topic or group"));
        } else if count > ACLS_PER_TENANT_MAX {
            return Err(rule.error(format!(
                "these are {count} ACLs, and a tenant may have {ACLS_PER_TENANT_MAX}; use prefixes"
            )));
        }
        let mut acls = Vec::new();
        for user in users {
            for &(resource_type, resource) in &resources {
                acls.extend(operations.iter().map(|&operation| NewAcl {
                    user: user.strip_prefix("User:").unwrap_or(user).to_owned(),
                    resource_type,
                    pattern_type,
                    resource: resource.to_owned(),
                    host: host.clone(),
                    operation,
                    permission,
                }));
            }
        }
        for acl in requested_acls(CreateAclsRequest { acls }) {
            let slot = self.declared.entries.entry(Item::Acl(acl).of(tenant));
            slot.or_insert_with(|| rule.new_entry());
        }
        Ok(())
    }
}

fn user(tenant: &str, table: Field<'_>, directory: Option<&Path>) -> Result<Entry, Failure> {
    let mut entry = table.new_entry();
    let fields = table.fields()?.into_iter();
    let mut fields = BTreeMap::from_iter(fields.map(|field| (field.key, field)));
    match fields.remove(ROLE) {
        Some(field) => field.add_to(&mut entry, ROLE.to_owned())?,
        None => entry.set(ROLE, "user", Handling::Managed),
    }
    let keep = fields.remove("keep_old_password");
    let external = fields.remove("external_login");
    let keeps_old = keep.map_or(Ok(false), Field::flag)?;
    for field in fields.into_values() {
        let plain = |found: Result<passwords::Found, String>| {
            let (secret, source) = found.map_err(|message| field.error(message))?;
            Ok::<_, Failure>(Password::Plain {
                secret,
                source,
                keeps_old,
            })
        };
        let password = match field.key {
            "password_file" => {
                let (name, declaring) = (field.text()?, field.file.path);
                plain(passwords::from_file(tenant, name, directory, declaring))?
            }
            "password_env" => plain(passwords::from_variable(tenant, field.text()?))?,
            "password_hashes" => {
                let hashes = field.texts()?.into_iter();
                Password::Hashes {
                    hashes: hashes.map(|hash| Secret(hash.to_owned())).collect(),
                    external_login: external.map_or(Ok(true), Field::flag)?,
                }
            }
            "no_password" if field.flag()? => Password::Absent,
            "no_password" => continue,
            "password" => {
                return Err(field
                    .error("a file cannot contain a password; use password_file or password_env"));
            }
            _ => {
                return Err(field.unknown(
                    "role, password_file, password_env, password_hashes, no_password, keep_old_password or external_login",
                ));
            }
        };
        if !matches!(entry.password, Password::Unspecified) {
            return Err(field.error(
                "a user can have only one of password_file, password_env, password_hashes and no_password",
            ));
        }
        entry.password = password;
    }
    match (keep, external, &entry.password) {
        (Some(field), _, password) if !matches!(password, Password::Plain { .. }) => {
            Err(field.error("keep_old_password needs password_file or password_env"))
        }
        (_, Some(field), password) if !matches!(password, Password::Hashes { .. }) => {
            Err(field.error("external_login needs password_hashes"))
        }
        _ => Ok(entry),
    }
}
