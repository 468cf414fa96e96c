//! `user create|list|describe|alter|delete` and `whoami`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use corelog_api::users::{
    ChangeUserRequest, CreateUserRequest, OldPassword, PermissionQuery, Role, User,
};
use corelog_api::{Field, Verbatim, operations};
use corelog_cli::shell;
use corelog_client::admin::AdminError;
use serde_json::json;

use super::confirmation::Confirmation;
use super::creation::IfNotExists;
use super::http_client::ConnectionArguments;
use crate::failure::Failure;
use crate::output::Output;
use crate::secret::{PrivateFile, Secret};
use crate::table::{Table, cell, comma_separated};
use crate::units::one_of;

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
    Alter(AlterArguments),
    /// Delete a user and its ACLs, and close its connections.
    #[command(visible_alias = "rm")]
    Delete(DeleteArguments),
}

/// Arguments of `delete`.
#[derive(Args, Debug)]
pub struct DeleteArguments {
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    name: NameArguments,
}

/// Arguments of `create`.
#[derive(Args, Debug)]
pub struct CreateArguments {
    /// The user's tenant. Defaults to your own.
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    existing: IfNotExists,
    #[command(flatten)]
    change: ChangeArguments,
}

/// Arguments of `alter`.
#[derive(Args, Debug)]
pub struct AlterArguments {
    /// Let the current password log in beside the new one, until you run --drop-old-password. It replaces any password that was kept before.
    #[arg(long, conflicts_with_all = ["no_password", "drop_old_password"])]
    keep_old_password: bool,
    /// Revoke the password that --keep-old-password has kept.
    #[arg(long)]
    drop_old_password: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    change: ChangeArguments,
}

/// Arguments of `create` and `alter`.
#[derive(Args, Debug)]
pub struct ChangeArguments {
    /// A user (the default) needs ACLs, an admin manages its tenant, and an operator the cluster.
    /// A monitor reads health and metrics, and describes topics and groups.
    #[arg(long, group = "roles", value_parser = one_of::<Role>(&["user", "admin", "operator", "monitor"]))]
    role: Option<Role>,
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
    /// The user has no password, and logs in with a token or a client certificate. An operator must create such a user.
    #[arg(long, conflicts_with_all = ["password_stdin", "write_profile"])]
    no_password: bool,
    #[command(flatten)]
    name: NameArguments,
}

/// A user's new password, with the profile that contains it.
#[derive(Default)]
struct NewLogin {
    password: Field<'static>,
    profile: Option<PrivateFile>,
}

impl ChangeArguments {
    fn role(&self) -> Option<Role> {
        if self.admin {
            Some(Role::Admin)
        } else if self.operator {
            Some(Role::Operator)
        } else {
            self.role
        }
    }

    /// Reads or generates the password, if there is a new one. The profile is staged before the
    /// request, so that an unwritable path does not lose a generated password.
    fn prepare_login(&self) -> Result<NewLogin, Failure> {
        let password = if self.password_stdin {
            Secret::from_stdin()?
        } else if self.write_profile.is_some() {
            Secret::generate()?
        } else {
            return Ok(NewLogin::default());
        };
        let profile = self
            .name
            .connection
            .profile()?
            .for_user(&self.name.user, &password);
        let staged = self.write_profile.as_ref().map(|path| profile.stage(path));
        let Secret(password) = password;
        Ok(NewLogin {
            password: password.into(),
            profile: staged.transpose()?,
        })
    }

    fn profile_hint(&self) -> String {
        self.write_profile
            .as_ref()
            .map_or_else(String::new, |path| {
                format!("; log in with {}", shell::option("profile", path.display()))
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

/// Arguments of `whoami`.
#[derive(Args, Debug)]
pub struct WhoamiArguments {
    /// Show the operations that your role and ACLs allow.
    #[arg(long)]
    permissions: bool,
    /// Include the operations on this topic.
    #[arg(long, requires = "permissions")]
    topic: Option<String>,
    /// Include the operations on this group.
    #[arg(long, requires = "permissions")]
    group: Option<String>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Runs `whoami`.
pub fn whoami(arguments: &WhoamiArguments, output: &Output) -> Result<(), Failure> {
    if arguments.permissions {
        return permissions(arguments, output);
    }
    let identity = arguments
        .connection
        .discover()?
        .call(&operations::whoami())?;
    output.result(&identity, |identity| {
        format!(
            "{} (role {}, tenant {})",
            identity.user, identity.role, identity.tenant
        )
    })
}

fn permissions(arguments: &WhoamiArguments, output: &Output) -> Result<(), Failure> {
    let query = PermissionQuery {
        topic: arguments.topic.clone(),
        group: arguments.group.clone(),
    };
    let brokers = arguments.connection.discover()?;
    output.result(
        &brokers.call(&operations::list_permissions(&query))?,
        |allowed| {
            let mut rows = vec![("cluster", &allowed.cluster), ("tenant", &allowed.tenant)];
            rows.extend(query.topic.is_some().then_some(("topic", &allowed.topic)));
            rows.extend(query.group.is_some().then_some(("group", &allowed.group)));
            let rows = rows
                .into_iter()
                .map(|(resource, operations)| [cell(resource), cell(comma_separated(operations))]);
            Table::new(["RESOURCE", "OPERATIONS"], rows).to_string()
        },
    )
}

/// Runs the command.
pub fn run(command: &UserCommand, output: &Output) -> Result<(), Failure> {
    match command {
        UserCommand::Create(arguments) => create(arguments, output),
        UserCommand::Alter(arguments) => alter(arguments, output),
        UserCommand::List(ListArguments { tenant, connection }) => {
            let brokers = connection.discover()?;
            let mut users = brokers.list(operations::list_users())?;
            if let Some(tenant) = tenant {
                users.retain(|user| user.tenant == *tenant);
                if users.is_empty() {
                    // Distinguishes an empty tenant from a misspelled or inaccessible one.
                    brokers.call(&operations::describe_tenant(tenant))?;
                }
            }
            output.list(&users, table)
        }
        UserCommand::Describe(NameArguments { user, connection }) => {
            let user = connection
                .discover()?
                .call(&operations::describe_user(user).verbatim())?;
            output.list(&[user], table)
        }
        UserCommand::Delete(DeleteArguments { confirmation, name }) => {
            let (brokers, user) = (name.connection.discover()?, &name.user);
            let deletion = operations::delete_user(user);
            brokers.call(&confirmation.confirm(&brokers, deletion, output)?)?;
            output.result(&json!({ "user": user, "status": "deleted" }), |_| {
                format!("deleted user {user}")
            })
        }
    }
}

/// Prints the user if it exists in the requested tenant, and returns whether it does.
fn print_existing(arguments: &CreateArguments, output: &Output) -> Result<bool, Failure> {
    let NameArguments { user, connection } = &arguments.change.name;
    let brokers = connection.discover()?;
    let User { tenant, role, .. } = match brokers.call(&operations::describe_user(user)) {
        Err(AdminError::Rejected(problem)) if problem.kind == "unknown_user" => return Ok(false),
        found => found?,
    };
    let requested = match &arguments.tenant {
        Some(requested) => requested.clone(),
        None => brokers.call(&operations::whoami())?.tenant,
    };
    if tenant != requested {
        return Ok(false);
    }
    if let Some(path) = &arguments.change.write_profile
        && !path.exists()
    {
        return Err(Failure::new(format!(
            "failed to write {}: user {user} already exists, and its password cannot be read; `corelog user alter` with --write-profile sets a new one",
            path.display()
        )));
    }
    let result = json!({ "user": user, "tenant": tenant, "role": role, "status": "exists" });
    output.result(&result, |_| {
        format!("{role} {user} already exists in tenant {tenant}")
    })?;
    Ok(true)
}

fn create(arguments: &CreateArguments, output: &Output) -> Result<(), Failure> {
    let CreateArguments {
        tenant,
        existing,
        change,
    } = arguments;
    let NameArguments { user, connection } = &change.name;
    // The first run may have written the profile, which the next check would refuse.
    if existing.if_not_exists && print_existing(arguments, output)? {
        return Ok(());
    }
    if let Some(path) = change.write_profile.as_ref().filter(|path| path.exists()) {
        return Err(Failure::usage(format!(
            "{} already exists; remove it or choose another file",
            path.display()
        )));
    }
    let NewLogin { password, profile } = change.prepare_login()?;
    if password.is_absent() && !change.no_password {
        return Err(Failure::usage(
            "pass --password-stdin, --write-profile FILE to generate a password, or --no-password \
             for a user with a token or a client certificate",
        ));
    }
    let request = CreateUserRequest {
        name: user.clone(),
        tenant: tenant.clone(),
        role: change.role(),
        password,
    };
    let created = connection
        .discover()?
        .call(&operations::create_user(&request));
    // Another run may have created the user meanwhile.
    if created.is_err() && existing.if_not_exists && print_existing(arguments, output)? {
        return Ok(());
    }
    let User { tenant, role, .. } = created?;
    profile.map(PrivateFile::commit).transpose()?;

    let result = json!({ "user": user, "tenant": tenant, "role": role, "status": "created" });
    output.result(&result, |_| {
        format!(
            "created {role} {user} in tenant {tenant}{}",
            change.profile_hint()
        )
    })
}

/// Whether `request` is known to leave `user` as it is. Only a broker can compare a password.
fn is_satisfied(request: &ChangeUserRequest, user: &User) -> bool {
    let has_login = match request.password {
        Field::Absent => true,
        Field::Null => user.mechanisms.is_empty(),
        Field::Text(_) => false,
    };
    has_login
        && request.role.is_none_or(|role| user.role == role)
        && !(request.old_password.is_some() && user.has_old_password)
}

fn alter(arguments: &AlterArguments, output: &Output) -> Result<(), Failure> {
    let change = &arguments.change;
    let NameArguments { user, connection } = &change.name;
    let NewLogin { password, profile } = change.prepare_login()?;
    if arguments.keep_old_password && password.is_absent() {
        return Err(Failure::usage(
            "--keep-old-password needs a new password; pass --password-stdin or --write-profile",
        ));
    }
    let keep = arguments.keep_old_password.then_some(OldPassword::Keep);
    let request = ChangeUserRequest {
        role: change.role(),
        password: if change.no_password {
            Field::Null
        } else {
            password
        },
        old_password: keep.or(arguments.drop_old_password.then_some(OldPassword::Drop)),
    };
    if request == ChangeUserRequest::default() {
        return Err(Failure::usage(
            "pass --role, --password-stdin, --write-profile, --no-password or --drop-old-password",
        ));
    }
    let brokers = connection.discover()?;
    // A caller may be allowed to change a user that it cannot describe. The change reports any other error.
    let before = brokers.call(&operations::describe_user(user));
    let operation = operations::change_user(user, &request);
    brokers.call(
        &arguments
            .confirmation
            .confirm(&brokers, operation, output)?,
    )?;
    if before.is_ok_and(|before| is_satisfied(&request, &before)) {
        return output.result(&json!({ "user": user, "status": "unchanged" }), |_| {
            format!("user {user} is unchanged")
        });
    }
    profile.map(PrivateFile::commit).transpose()?;
    output.result(&json!({ "user": user, "status": "altered" }), |_| {
        format!("altered user {user}{}", change.profile_hint())
    })
}

fn table(users: &[Verbatim<User>]) -> Table {
    let rows = users.iter().map(|user| {
        let old_password = if user.has_old_password {
            " (old password kept)"
        } else {
            ""
        };
        [
            cell(&user.name),
            cell(&user.tenant),
            cell(&user.role),
            cell(format!(
                "{}{old_password}",
                comma_separated(&user.mechanisms)
            )),
        ]
    });
    Table::new(["NAME", "TENANT", "ROLE", "MECHANISMS"], rows)
}
