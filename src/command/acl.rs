//! `acl create|list|delete`.

use std::convert::Infallible;

use clap::{Args, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::http_client::{ConnectionArguments, HttpBrokers};
use super::tenant::tenant_path;
use super::user::{identity, user_path};
use crate::failure::Failure;
use crate::output::Output;
use crate::table::Table;

/// Subcommands of `acl`.
#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// Create an ACL for each combination of user, operation and resource.
    Create(AclArguments),
    /// List the ACLs that match the flags.
    #[command(visible_alias = "ls")]
    List(AclArguments),
    /// Delete the ACLs that match the flags. Denials are deleted only with --deny.
    #[command(visible_alias = "rm")]
    Delete(AclArguments),
}

/// The ACLs to create, or a filter.
#[derive(Args, Debug)]
pub struct AclArguments {
    /// The tenant. Defaults to that of the first --user, or to your own.
    #[arg(long)]
    tenant: Option<String>,
    /// User name, or * for all users of the tenant. May be repeated.
    #[arg(long, value_parser = parse_user)]
    user: Vec<String>,
    /// Operations, separated by commas. May be repeated.
    #[arg(long, value_enum, value_delimiter = ',', ignore_case = true)]
    operation: Vec<Operation>,
    /// Topic name, or * for all topics. May be repeated.
    #[arg(long, value_delimiter = ',')]
    topic: Vec<String>,
    /// Consumer group, or * for all groups. May be repeated.
    #[arg(long)]
    group: Vec<String>,
    /// Transactional id. May be repeated.
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// The tenant's cluster resource, which never grants operator rights.
    #[arg(long, conflicts_with = "prefixed")]
    cluster: bool,
    /// Treat the resource names as prefixes.
    #[arg(long)]
    prefixed: bool,
    /// The client's IP address. Defaults to any address.
    #[arg(long)]
    host: Option<String>,
    /// Deny the operations. A denial takes precedence over ACLs that allow them.
    #[arg(long)]
    deny: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
enum Operation {
    All,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    #[value(alias = "describe_configs")]
    DescribeConfigs,
    #[value(alias = "alter_configs")]
    AlterConfigs,
    #[value(alias = "idempotent_write")]
    IdempotentWrite,
    #[value(alias = "cluster_action")]
    ClusterAction,
}

#[derive(Deserialize)]
struct AclList {
    acls: Vec<Value>,
}

impl AclArguments {
    /// The types and names of the resources.
    fn resources(&self) -> Vec<(&str, &str)> {
        let named = [
            ("topic", &self.topic),
            ("group", &self.group),
            ("transactional_id", &self.transactional_id),
        ];
        named
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.as_str())))
            .chain(self.cluster.then_some(("cluster", "kafka-cluster")))
            .collect()
    }

    /// Each combination of user, resource and operation, without the unspecified fields.
    fn combinations(
        &self,
        default_permission: Option<&str>,
        default_host: Option<&str>,
    ) -> Vec<Map<String, Value>> {
        let mut combinations = Vec::new();
        for user in each_or_none(&self.user) {
            for resource in each_or_none(&self.resources()) {
                for operation in each_or_none(&self.operation) {
                    let (resource_type, resource) = resource.copied().unzip();
                    let acl = json!({
                        "user": user,
                        "resource_type": resource_type,
                        "resource": resource,
                        "pattern_type": self.prefixed.then_some("prefixed").or(resource.map(|_| "literal")),
                        "operation": operation,
                        "host": self.host.as_deref().or(default_host),
                        "permission": self.deny.then_some("deny").or(default_permission),
                    });
                    let mut fields = acl.as_object().cloned().unwrap_or_default();
                    fields.retain(|_, value| !value.is_null());
                    combinations.push(fields);
                }
            }
        }
        combinations
    }

    /// Rejects names such as `logs-*`. Brokers accept them, as Kafka does, but they match no topic.
    fn check_topics(&self) -> Result<(), Failure> {
        let can_match = |name: &str| match name {
            "*" => !self.prefixed,
            _ => name
                .chars()
                .all(|character| character.is_ascii_alphanumeric() || "._-".contains(character)),
        };
        match self.topic.iter().find(|name| !can_match(name)) {
            Some(name) => Err(Failure::usage(format!(
                "--topic {name} cannot match any topic; pass a name without its tenant, or --prefixed and a prefix without *"
            ))),
            None => Ok(()),
        }
    }

    /// Warns about users to which the new ACLs do not apply. An ACL may be created before its user.
    fn warn_about_users(&self, brokers: &HttpBrokers, tenant: &str, output: &Output) {
        for name in self.user.iter().filter(|name| *name != "*") {
            let reason = match brokers.get::<Value>(&user_path(name)) {
                Err(failure) => failure.message,
                Ok(user) if user["tenant"] != tenant => {
                    format!("user {name} is not in tenant {tenant}")
                }
                Ok(user) if user["role"] != "user" => {
                    let role = user["role"].as_str().unwrap_or_default();
                    format!("ACLs do not apply to {name}, which has the role {role}")
                }
                Ok(_) => continue,
            };
            output.note(&format!("warning: {reason}"));
        }
    }

    fn tenant(&self, brokers: &HttpBrokers) -> Result<String, Failure> {
        if let Some(tenant) = &self.tenant {
            return Ok(tenant.clone());
        }
        let own = identity(brokers)?;
        match self.user.first() {
            Some(user) if own.role == "operator" && user != "*" => {
                let user: Value = brokers.get(&user_path(user))?;
                Ok(user["tenant"].as_str().unwrap_or_default().to_owned())
            }
            _ => Ok(own.tenant),
        }
    }
}

/// Accepts Kafka's `User:NAME` as well as a plain name.
fn parse_user(text: &str) -> Result<String, Infallible> {
    Ok(text.strip_prefix("User:").unwrap_or(text).to_owned())
}

/// Yields each item, or a single `None` if there are no items.
fn each_or_none<T>(items: &[T]) -> impl Iterator<Item = Option<&T>> {
    (0..items.len().max(1)).map(|index| items.get(index))
}

/// Runs the command and prints the affected ACLs.
pub fn run(command: &AclCommand, output: &Output) -> Result<(), Failure> {
    use AclCommand::{Create, Delete, List};

    let (Create(arguments) | List(arguments) | Delete(arguments)) = command;
    let (no_user, no_resource) = (arguments.user.is_empty(), arguments.resources().is_empty());
    match command {
        Create(_) if no_user || no_resource || arguments.operation.is_empty() => {
            return Err(Failure::usage(
                "pass --user, --operation and a resource such as --topic or --group",
            ));
        }
        Create(_) => arguments.check_topics()?,
        Delete(_) if no_user && no_resource => {
            return Err(Failure::usage(
                "pass --user or a resource such as --topic or --group",
            ));
        }
        _ => {}
    }
    let brokers = arguments.connection.discover()?;
    let tenant = arguments.tenant(&brokers)?;
    let path = tenant_path(&tenant) + "/acls";
    let mut acls: Vec<Value> = match command {
        Create(_) => {
            let acls = arguments.combinations(Some("allow"), Some("*"));
            brokers.post(&path, &json!({ "acls": acls }))?;
            arguments.warn_about_users(&brokers, &tenant, output);
            acls.into_iter().map(Value::Object).collect()
        }
        List(_) => {
            let filters = arguments.combinations(None, None);
            let AclList { mut acls } = brokers.get(&path)?;
            acls.retain(|acl| {
                filters
                    .iter()
                    .any(|filter| filter.iter().all(|(field, value)| acl[field] == *value))
            });
            if acls.is_empty() && !output.is_json() {
                output.note(&format!("no matching ACLs in tenant {tenant}"));
            }
            acls
        }
        Delete(_) => {
            // Deleting a denial can grant access, so it must be explicit.
            let body = json!({ "filters": arguments.combinations(Some("allow"), None) });
            let AclList { acls } = brokers.post_json(&format!("{path}:delete"), &body)?;
            if acls.is_empty() {
                return Err(Failure::new(format!(
                    "no ACL matches; see `corelog acl list --tenant {tenant}`"
                )));
            }
            acls
        }
    };
    for acl in acls.iter_mut().filter_map(Value::as_object_mut) {
        acl.insert("tenant".into(), json!(tenant));
    }
    let columns = [
        "tenant",
        "user",
        "permission",
        "operation",
        "resource_type",
        "resource",
        "pattern_type",
        "host",
    ];
    output.list(&acls, |acls| Table::of_fields(columns, acls))
}
