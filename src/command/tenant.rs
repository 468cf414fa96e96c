//! `tenant create|list|describe|alter|delete`.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::http_client::{ConnectionArguments, encode_path_segment};
use super::quota::usage_table;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::Table;

/// Subcommands of `tenant`.
#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Create a tenant.
    Create(ChangeArguments),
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
    #[arg(long, value_parser = ["low", "normal"])]
    priority: Option<String>,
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
    /// The settings that were specified, or `Null` if there are none.
    fn settings(&self) -> Value {
        let mut body = Value::Null;
        if let Some(weight) = self.weight {
            body["weight"] = json!(weight);
        }
        if let Some(priority) = &self.priority {
            body["priority"] = json!(priority);
        }
        if self.pool.is_some() || self.no_pool {
            body["pool"] = json!(self.pool);
        }
        body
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
    pub fn fetch(&self) -> Result<Value, Failure> {
        let brokers = self.connection.discover()?;
        match &self.tenant {
            Some(tenant) => brokers.get(&tenant_path(tenant)),
            None => brokers.get(&tenant_path(&super::user::identity(&brokers)?.tenant)),
        }
    }
}

/// The path of a tenant in the HTTP API.
pub fn tenant_path(tenant: &str) -> String {
    format!("/v1/tenants/{}", encode_path_segment(tenant))
}

/// Runs the command.
pub fn run(command: &TenantCommand, output: &Output) -> Result<(), Failure> {
    let (tenant, status) = match command {
        TenantCommand::List(connection) => {
            return output.list(&connection.discover()?.list("tenants")?, table);
        }
        TenantCommand::Describe(arguments) => {
            return output.result(&arguments.fetch()?, |tenant| {
                format!(
                    "{}\n\n{}",
                    table(std::slice::from_ref(tenant)),
                    usage_table(tenant)
                )
            });
        }
        TenantCommand::Create(arguments) => {
            let NameArguments { tenant, connection } = &arguments.name;
            let mut body = arguments.settings();
            body["name"] = json!(tenant);
            connection.discover()?.post("/v1/tenants", &body)?;
            (tenant, "created")
        }
        TenantCommand::Alter(arguments) => {
            let NameArguments { tenant, connection } = &arguments.name;
            let body = arguments.settings();
            if body.is_null() {
                return Err(Failure::usage(
                    "pass --weight, --priority, --pool or --no-pool; use `corelog quota set` for quotas",
                ));
            }
            connection.discover()?.patch(&tenant_path(tenant), &body)?;
            (tenant, "altered")
        }
        TenantCommand::Delete(NameArguments { tenant, connection }) => {
            connection.discover()?.delete(&tenant_path(tenant))?;
            (tenant, "deleted")
        }
    };
    output.result(&json!({ "tenant": tenant, "status": status }), |_| {
        format!("{status} tenant {tenant}")
    })
}

fn table(tenants: &[Value]) -> Table {
    Table::of_fields(["name", "weight", "priority", "pool"], tenants)
}
