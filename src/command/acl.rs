//! `acl create|list|delete`.

use std::convert::Infallible;
use std::ops::Deref;

use clap::{Args, Subcommand, ValueEnum};
use corelog_api::acls::{
    Acl, AclFilter, AclOperation, CreateAclsRequest, DeleteAclsRequest, NewAcl, PatternFilterName,
    PatternType, Permission, ResourceType,
};
use corelog_api::users::Role;
use corelog_api::{Open, operations};
use corelog_cli::shell::ShellCommand;
use corelog_client::admin::AdminClient;
use serde::Serialize;
use serde_json::json;

use super::http_client::ConnectionArguments;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Table, cell};

/// Subcommands of `acl`.
#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// Create an ACL for each combination of user, operation and resource.
    Create {
        /// Has no effect, because an ACL that exists is never an error.
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        arguments: AclArguments,
    },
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

#[derive(Clone, Copy, Debug, ValueEnum)]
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

impl From<Operation> for AclOperation {
    fn from(operation: Operation) -> Self {
        match operation {
            Operation::All => Self::All,
            Operation::Read => Self::Read,
            Operation::Write => Self::Write,
            Operation::Create => Self::Create,
            Operation::Delete => Self::Delete,
            Operation::Alter => Self::Alter,
            Operation::Describe => Self::Describe,
            Operation::DescribeConfigs => Self::DescribeConfigs,
            Operation::AlterConfigs => Self::AlterConfigs,
            Operation::IdempotentWrite => Self::IdempotentWrite,
            Operation::ClusterAction => Self::ClusterAction,
        }
    }
}

/// A resource that a flag names.
struct Resource<'a> {
    kind: ResourceType,
    name: &'a str,
}

impl AclArguments {
    fn resources(&self) -> Vec<Resource<'_>> {
        let named = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
        ];
        let cluster = Resource {
            kind: ResourceType::Cluster,
            name: "kafka-cluster",
        };
        named
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| Resource { kind, name }))
            .chain(self.cluster.then_some(cluster))
            .collect()
    }

    fn permission(&self) -> Permission {
        if self.deny {
            Permission::Deny
        } else {
            Permission::Allow
        }
    }

    /// An ACL for each combination of user, resource and operation.
    fn new_acls(&self) -> Vec<NewAcl> {
        let pattern_type = if self.prefixed {
            PatternType::Prefixed
        } else {
            PatternType::Literal
        };
        let mut acls = Vec::new();
        for user in &self.user {
            for resource in self.resources() {
                acls.extend(self.operation.iter().map(|&operation| NewAcl {
                    user: user.clone(),
                    resource_type: resource.kind,
                    pattern_type: Some(pattern_type),
                    resource: resource.name.to_owned(),
                    host: self.host.clone(),
                    operation: operation.into(),
                    permission: Some(self.permission()),
                }));
            }
        }
        acls
    }

    /// A filter for each combination of user, resource and operation, without the unspecified fields.
    fn filters(&self, permission: Option<Permission>) -> Vec<AclFilter> {
        let mut filters = Vec::new();
        for user in each_or_none(&self.user) {
            for resource in each_or_none(&self.resources()) {
                let pattern_type = if self.prefixed {
                    Some(PatternFilterName::Prefixed)
                } else {
                    resource.map(|_| PatternFilterName::Literal)
                };
                filters.extend(each_or_none(&self.operation).map(|operation| AclFilter {
                    user: user.cloned(),
                    resource_type: resource.map(|resource| resource.kind),
                    pattern_type,
                    resource: resource.map(|resource| resource.name.to_owned()),
                    host: self.host.clone(),
                    operation: operation.copied().map(Into::into),
                    permission,
                }));
            }
        }
        filters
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
    fn warn_about_users(&self, brokers: &AdminClient, tenant: &str, output: &Output) {
        for name in self.user.iter().filter(|name| *name != "*") {
            let reason = match brokers.call(&operations::describe_user(name)) {
                Err(error) => Failure::from(error).message,
                Ok(user) if user.tenant != tenant => {
                    format!("user {name} is not in tenant {tenant}")
                }
                Ok(user) if user.role != Role::User => {
                    let role = user.role;
                    format!("ACLs do not apply to {name}, which has the role {role}")
                }
                Ok(_) => continue,
            };
            output.note(&format!("warning: {reason}"));
        }
    }

    fn tenant(&self, brokers: &AdminClient) -> Result<String, Failure> {
        if let Some(tenant) = &self.tenant {
            return Ok(tenant.clone());
        }
        let own = brokers.call(&operations::whoami())?;
        match self.user.first() {
            Some(user) if own.role == Role::Operator && user != "*" => {
                Ok(brokers.call(&operations::describe_user(user))?.tenant)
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

    let (Create { arguments, .. } | List(arguments) | Delete(arguments)) = command;
    let no_user = arguments.user.is_empty();
    let no_resource = arguments.resources().is_empty();
    match command {
        Create { .. } if no_user || no_resource || arguments.operation.is_empty() => {
            return Err(Failure::usage(
                "pass --user, --operation and a resource such as --topic or --group",
            ));
        }
        Create { .. } => arguments.check_topics()?,
        Delete(_) if no_user && no_resource => {
            return Err(Failure::usage(
                "pass --user or a resource such as --topic or --group",
            ));
        }
        _ => {}
    }
    let brokers = arguments.connection.discover()?;
    let tenant = arguments.tenant(&brokers)?;
    match command {
        Create { .. } => {
            let request = CreateAclsRequest {
                acls: arguments.new_acls(),
            };
            brokers.call(&operations::create_acls(&tenant, &request))?;
            arguments.warn_about_users(&brokers, &tenant, output);
            let created = request.acls.into_iter().map(|acl| Box::new(Acl::from(acl)));
            print(&Vec::from_iter(created), &tenant, output)
        }
        List(_) => {
            let filters = arguments.filters(arguments.deny.then_some(Permission::Deny));
            let mut acls = brokers.list(operations::list_acls(&tenant))?;
            acls.retain(|acl| filters.iter().any(|filter| is_selected(acl, filter)));
            if acls.is_empty() && !output.is_json() {
                output.note(&format!("no matching ACLs in tenant {tenant}"));
            }
            print(&acls, &tenant, output)
        }
        Delete(_) => {
            // Deleting a denial can grant access, so it must be explicit.
            let filters = arguments.filters(Some(arguments.permission()));
            let deleted = brokers.list(operations::delete_acls(
                &tenant,
                &DeleteAclsRequest { filters },
            ))?;
            if deleted.is_empty() {
                return Err(Failure::new(format!(
                    "no ACL matches; see `{}`",
                    ShellCommand::new("acl list").option("tenant", &tenant)
                )));
            }
            print(&deleted, &tenant, output)
        }
    }
}

/// Whether an ACL has the value of each field that one of [`AclArguments::filters`] sets.
fn is_selected(acl: &Acl, filter: &AclFilter) -> bool {
    fn has<T: PartialEq>(value: &Open<T>, wanted: Option<T>) -> bool {
        wanted.is_none_or(|wanted| *value == wanted)
    }
    let has_text =
        |text: &str, wanted: &Option<String>| wanted.as_ref().is_none_or(|wanted| text == wanted);
    let pattern_type = match filter.pattern_type {
        Some(PatternFilterName::Literal) => Some(PatternType::Literal),
        Some(PatternFilterName::Prefixed) => Some(PatternType::Prefixed),
        _ => None,
    };
    has_text(&acl.user, &filter.user)
        && has_text(&acl.resource, &filter.resource)
        && has_text(&acl.host, &filter.host)
        && has(&acl.resource_type, filter.resource_type)
        && has(&acl.pattern_type, pattern_type)
        && has(&acl.operation, filter.operation)
        && has(&acl.permission, filter.permission)
}

fn print(
    acls: &[impl Deref<Target = Acl> + Serialize],
    tenant: &str,
    output: &Output,
) -> Result<(), Failure> {
    let with_tenant = acls.iter().map(|acl| {
        let mut object = json!(acl);
        object["tenant"] = tenant.into();
        object
    });
    output.list(&Vec::from_iter(with_tenant), |_| {
        let rows = acls.iter().map(|acl| {
            [
                cell(tenant),
                cell(&acl.user),
                cell(&acl.permission),
                cell(&acl.operation),
                cell(&acl.resource_type),
                cell(&acl.resource),
                cell(&acl.pattern_type),
                cell(&acl.host),
            ]
        });
        Table::new(
            [
                "TENANT",
                "USER",
                "PERMISSION",
                "OPERATION",
                "RESOURCE TYPE",
                "RESOURCE",
                "PATTERN TYPE",
                "HOST",
            ],
            rows,
        )
    })
}
