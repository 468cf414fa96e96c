//! `user create|list|describe|alter|delete` and `whoami`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::http_client::{ConnectionArguments, HttpBrokers, encode_path_segment};
use super::tenant::tenant_path;
use crate::failure::Failure;
use crate::output::Output;
use crate::secret::{PrivateFile, Secret};
use crate::table::Table;

/// Subcommands of `user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user.
    Create(CreateArguments),
    /// List the users.
    #[command(visible_alias = "ls")]
    List(ListArguments),
    /// Show the tenant, role and password mechanisms of a user.
    Describe(NameArguments),
    /// Change the role or the password of a user.
    #[command(alias = "update")]
    Alter(ChangeArguments),
    /// Delete a user and its ACLs, and close its connections.
    #[command(visible_alias = "rm")]
    Delete(NameArguments),
}

/// Arguments of `create`.
#[derive(Args, Debug)]
pub struct CreateArguments {
    /// The user's tenant. Defaults to your own.
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    change: ChangeArguments,
}

/// Arguments of `create` and `alter`.
#[derive(Args, Debug)]
pub struct ChangeArguments {
    /// A user (the default) needs ACLs, an admin manages its tenant, and an operator the cluster.
    /// A monitor reads health and metrics, and describes topics and groups.
    #[arg(long, group = "roles", value_parser = ["user", "admin", "operator", "monitor"])]
    role: Option<String>,
    /// Shorthand for --role admin.
    #[arg(long, group = "roles")]
    admin: bool,
    /// Shorthand for --role operator.
    #[arg(long, group = "roles")]
    operator: bool,
    /// Read the user's password from the first line of standard input.
    #[arg(long)]
    password_stdin: bool,
    /// Write a client profile for the user. Without --password-stdin, sets a new random password.
    #[arg(long, value_name = "FILE")]
    write_profile: Option<PathBuf>,
    /// The user has no password, and logs in with a token or a client certificate.
    #[arg(long, conflicts_with_all = ["password_stdin", "write_profile"])]
    no_password: bool,
    #[command(flatten)]
    name: NameArguments,
}

impl ChangeArguments {
    /// Returns the request body and the new profile. The profile is staged before the request, so
    /// that an unwritable path does not lose a generated password.
    fn prepare(&self) -> Result<(Value, Option<PrivateFile>), Failure> {
        let mut body = Value::Null;
        let shorthand = self
            .admin
            .then_some("admin")
            .or(self.operator.then_some("operator"));
        if let Some(role) = self.role.as_deref().or(shorthand) {
            body["role"] = json!(role);
        }
        let password = match (self.password_stdin, &self.write_profile) {
            (true, _) => Secret::from_stdin()?,
            (false, Some(_)) => Secret::generate()?,
            (false, None) => return Ok((body, None)),
        };
        body["password"] = json!(password);
        let profile = self
            .name
            .connection
            .profile()?
            .for_user(&self.name.user, &password);
        let staged = self.write_profile.as_ref().map(|path| profile.stage(path));
        Ok((body, staged.transpose()?))
    }

    fn profile_hint(&self) -> String {
        self.write_profile
            .as_ref()
            .map_or_else(String::new, |path| {
                format!("; log in with --profile {}", path.display())
            })
    }
}

/// Arguments of `list`.
#[derive(Args, Debug)]
pub struct ListArguments {
    /// List only the users of this tenant.
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments that name a user.
#[derive(Args, Debug)]
pub struct NameArguments {
    /// User name, unique in the cluster.
    user: String,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// The body of `GET /v1/whoami`.
#[derive(Serialize, Deserialize)]
pub struct Identity {
    user: String,
    pub tenant: String,
    pub role: String,
    authenticated: bool,
}

/// Fetches the identity that the brokers derive from the credentials.
pub fn identity(brokers: &HttpBrokers) -> Result<Identity, Failure> {
    brokers.get("/v1/whoami")
}

/// The path of a user in the HTTP API.
pub fn user_path(user: &str) -> String {
    format!("/v1/users/{}", encode_path_segment(user))
}

/// Runs `whoami`.
pub fn whoami(connection: &ConnectionArguments, output: &Output) -> Result<(), Failure> {
    output.result(&identity(&connection.discover()?)?, |identity| {
        format!(
            "{} (role {}, tenant {})",
            identity.user, identity.role, identity.tenant
        )
    })
}

/// Runs the command.
pub fn run(command: &UserCommand, output: &Output) -> Result<(), Failure> {
    match command {
        UserCommand::Create(arguments) => create(arguments, output),
        UserCommand::Alter(arguments) => alter(arguments, output),
        UserCommand::List(ListArguments { tenant, connection }) => {
            let brokers = connection.discover()?;
            let mut users = brokers.list("users")?;
            if let Some(tenant) = tenant {
                users.retain(|user| user["tenant"] == *tenant);
                if users.is_empty() {
                    // Distinguishes an empty tenant from a misspelled or inaccessible one.
                    brokers.get::<Value>(&tenant_path(tenant))?;
                }
            }
            output.list(&users, table)
        }
        UserCommand::Describe(NameArguments { user, connection }) => {
            output.list(&[connection.discover()?.get(&user_path(user))?], table)
        }
        UserCommand::Delete(NameArguments { user, connection }) => {
            connection.discover()?.delete(&user_path(user))?;
            output.result(&json!({ "user": user, "status": "deleted" }), |_| {
                format!("deleted user {user}")
            })
        }
    }
}

fn create(
    CreateArguments { tenant, change }: &CreateArguments,
    output: &Output,
) -> Result<(), Failure> {
    let NameArguments { user, connection } = &change.name;
    if let Some(path) = change.write_profile.as_ref().filter(|path| path.exists()) {
        return Err(Failure::usage(format!(
            "{} already exists; remove it or choose another file",
            path.display()
        )));
    }
    let (mut body, profile) = change.prepare()?;
    if body["password"].is_null() && !change.no_password {
        return Err(Failure::usage(
            "pass --password-stdin, --write-profile FILE to generate a password, or --no-password \
             for a user with a token or a client certificate",
        ));
    }
    body["name"] = json!(user);
    if let Some(tenant) = tenant {
        body["tenant"] = json!(tenant);
    }
    let created: Value = connection.discover()?.post_json("/v1/users", &body)?;
    profile.map(PrivateFile::commit).transpose()?;
    let [tenant, role] =
        ["tenant", "role"].map(|field| created[field].as_str().unwrap_or_default());
    let result = json!({ "user": user, "tenant": tenant, "role": role, "status": "created" });
    output.result(&result, |_| {
        format!(
            "created {role} {user} in tenant {tenant}{}",
            change.profile_hint()
        )
    })
}

fn alter(change: &ChangeArguments, output: &Output) -> Result<(), Failure> {
    let NameArguments { user, connection } = &change.name;
    let (mut body, profile) = change.prepare()?;
    if change.no_password {
        body["password"] = Value::Null;
    }
    if body.is_null() {
        return Err(Failure::usage(
            "pass --role, --password-stdin, --write-profile or --no-password",
        ));
    }
    connection.discover()?.patch(&user_path(user), &body)?;
    profile.map(PrivateFile::commit).transpose()?;
    output.result(&json!({ "user": user, "status": "altered" }), |_| {
        format!("altered user {user}{}", change.profile_hint())
    })
}

fn table(users: &[Value]) -> Table {
    Table::of_fields(["name", "tenant", "role", "mechanisms"], users)
}
