//! `tenant create|list|describe|alter|delete`.

use clap::{Args, Subcommand};
use corelog_api::tenants::{
    ChangeTenantRequest, CreateTenantRequest, Priority, Tenant, TenantDescription,
};
use corelog_api::{Field, Operation, Verbatim, operations};
use serde_json::json;

use super::creation::IfNotExists;
use super::http_client::ConnectionArguments;
use super::quota::usage_table;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Table, cell, optional_cell};
use crate::units::one_of;

/// Subcommands of `tenant`.
#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Create a tenant.
    Create {
        #[command(flatten)]
        existing: IfNotExists,
        #[command(flatten)]
        arguments: ChangeArguments,
    },
    /// List the tenants.
    #[command(visible_alias = "ls")]
    List(ConnectionArguments),
    /// Show the settings, quotas, usage, throttling and rejections of a tenant.
    Describe(DescribeArguments),
    /// Change the weight, priority or pool of a tenant.
    Alter(ChangeArguments),
    /// Delete a tenant that has no topics, including its users and ACLs.
    #[command(visible_alias = "rm")]
    Delete(NameArguments),
}

/// Arguments of `create` and `alter`.
#[derive(Args, Debug)]
pub struct ChangeArguments {
    /// Share of a saturated core relative to other tenants, from 1 (the default) to 1000.
    #[arg(long)]
    weight: Option<u32>,
    /// A tenant with low priority loses its burst allowance under disk pressure.
    #[arg(long, value_parser = one_of::<Priority>(&["low", "normal"]))]
    priority: Option<Priority>,
    /// Place the tenant's replicas on the brokers of this pool.
    #[arg(long)]
    pool: Option<String>,
    /// Place the tenant's replicas on the brokers that have no pool.
    #[arg(long, conflicts_with = "pool")]
    no_pool: bool,
    #[command(flatten)]
    name: NameArguments,
}

impl ChangeArguments {
    fn to_change(&self) -> ChangeTenantRequest<'_> {
        let pool = match &self.pool {
            Some(pool) => pool.as_str().into(),
            None if self.no_pool => Field::Null,
            None => Field::Absent,
        };
        ChangeTenantRequest {
            weight: self.weight,
            priority: self.priority,
            pool,
            ..ChangeTenantRequest::default()
        }
    }
}

/// Arguments that name a tenant.
#[derive(Args, Debug)]
pub struct NameArguments {
    /// Tenant name.
    tenant: String,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `tenant describe` and `quota describe`.
#[derive(Args, Debug)]
pub struct DescribeArguments {
    /// Tenant name. Defaults to your own tenant.
    tenant: Option<String>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl DescribeArguments {
    /// Fetches the tenant with its quotas and usage.
    pub fn fetch(&self) -> Result<Verbatim<TenantDescription>, Failure> {
        let brokers = self.connection.discover()?;
        let tenant = match &self.tenant {
            Some(tenant) => tenant.clone(),
            None => brokers.call(&operations::whoami())?.tenant,
        };
        Ok(brokers.call(&operations::describe_tenant(&tenant).verbatim())?)
    }
}

/// The connection flags of a command that can address the topics or groups of another tenant.
#[derive(Args, Debug)]
pub struct TenantConnection {
    /// Defaults to your own tenant. Operators and monitors can name any.
    #[arg(long)]
    pub tenant: Option<String>,
    #[command(flatten)]
    pub connection: ConnectionArguments,
}

/// Applies an operation to `tenant`, or to the caller's own.
pub fn in_tenant<T>(operation: Operation<T>, tenant: Option<&str>) -> Operation<T> {
    match tenant {
        Some(tenant) => operation.with_parameter("tenant", tenant),
        None => operation,
    }
}

/// Runs the command.
pub fn run(command: &TenantCommand, output: &Output) -> Result<(), Failure> {
    let (tenant, status) = match command {
        TenantCommand::List(connection) => {
            let tenants = connection.discover()?.list(operations::list_tenants())?;
            return output.list(&tenants, |tenants| {
                table(tenants.iter().map(|tenant| &**tenant))
            });
        }
        TenantCommand::Describe(arguments) => {
            return output.result(&arguments.fetch()?, |described| {
                format!(
                    "{}\n\n{}",
                    table([&described.tenant]),
                    usage_table(described)
                )
            });
        }
        TenantCommand::Create {
            existing,
            arguments,
        } => {
            let NameArguments { tenant, connection } = &arguments.name;
            let request = CreateTenantRequest {
                name: tenant.clone(),
                weight: arguments.weight,
                priority: arguments.priority,
                pool: arguments.pool.clone(),
                ..CreateTenantRequest::default()
            };
            let created = connection
                .discover()?
                .call(&operations::create_tenant(&request));
            if existing.tolerate(created)?.is_none() {
                return output.result(&json!({ "tenant": tenant, "status": "exists" }), |_| {
                    format!("tenant {tenant} already exists")
                });
            }
            (tenant, "created")
        }
        TenantCommand::Alter(arguments) => {
            let NameArguments { tenant, connection } = &arguments.name;
            let request = arguments.to_change();
            if request == ChangeTenantRequest::default() {
                return Err(Failure::usage(
                    "pass --weight, --priority, --pool or --no-pool; use `corelog quota set` for quotas",
                ));
            }
            connection
                .discover()?
                .call(&operations::change_tenant(tenant, &request))?;
            (tenant, "altered")
        }
        TenantCommand::Delete(NameArguments { tenant, connection }) => {
            connection
                .discover()?
                .call(&operations::delete_tenant(tenant))?;
            (tenant, "deleted")
        }
    };
    output.result(&json!({ "tenant": tenant, "status": status }), |_| {
        format!("{status} tenant {tenant}")
    })
}

fn table<'a>(tenants: impl IntoIterator<Item = &'a Tenant>) -> Table {
    let rows = tenants.into_iter().map(|tenant| {
        [
            cell(&tenant.name),
            cell(tenant.weight),
            cell(&tenant.priority),
            optional_cell(tenant.pool.as_ref()),
        ]
    });
    Table::new(["NAME", "WEIGHT", "PRIORITY", "POOL"], rows)
}
