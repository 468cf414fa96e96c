//! `profile`: saves the connection settings of clusters, and switches between them.

use std::path::Path;

use clap::Subcommand;
use corelog_cli::named_profiles::{self, parse_name};
use serde::Serialize;
use serde_json::json;

use super::creation::IfNotExists;
use super::http_client::ConnectionArguments;
use crate::failure::Failure;
use crate::output::Output;
use crate::profile::Profile;
use crate::table::{Table, cell, optional_cell};

/// Subcommands of `profile`.
#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// Save the connection settings under a name, including the password. --profile imports those of a file.
    Create {
        /// Profile name.
        #[arg(value_parser = parse_name)]
        name: String,
        #[command(flatten)]
        existing: IfNotExists,
        #[command(flatten)]
        connection: Box<ConnectionArguments>,
    },
    /// Choose the profile of the commands that have neither a profile nor addresses.
    Use {
        /// Profile name.
        #[arg(value_parser = parse_name)]
        name: String,
    },
    /// Use no profile by default, and so connect to 127.0.0.1.
    Clear,
    /// List the profiles, and mark the current one.
    #[command(visible_alias = "ls")]
    List,
    /// Delete a profile.
    #[command(visible_alias = "rm")]
    Delete {
        /// Profile name.
        #[arg(value_parser = parse_name)]
        name: String,
    },
}

#[derive(Serialize)]
struct Listed {
    name: String,
    current: bool,
    bootstrap: Option<String>,
    user: Option<String>,
}

/// Runs the command.
pub fn run(command: &ProfileCommand, output: &Output) -> Result<(), Failure> {
    match command {
        ProfileCommand::Create {
            name,
            existing,
            connection,
        } => {
            if existing.if_not_exists && named_profiles::names()?.contains(name) {
                return output.result(&json!({ "name": name, "status": "exists" }), |_| {
                    format!("profile {name} already exists")
                });
            }
            let profile = connection.profile()?;
            let brokers = profile.describe();
            let file = profile.save_as(name)?.display().to_string();
            output.result(&json!({ "name": name, "file": file }), |_| {
                format!("created profile {name} for {brokers}; switch to it with `corelog profile use {name}`")
            })
        }
        ProfileCommand::Use { name } => {
            named_profiles::set_current(Some(name))?;
            for variable in ["CORELOG_PROFILE", "CORELOG_BOOTSTRAP", "CORELOG_HTTP"] {
                if std::env::var_os(variable).is_some() {
                    output.note(&format!("{variable} takes precedence; unset it"));
                }
            }
            output.result(&json!({ "current": name }), |_| {
                format!("switched to profile {name}")
            })
        }
        ProfileCommand::Clear => {
            named_profiles::set_current(None)?;
            output.result(&json!({ "current": null }), |_| {
                "no profile is current".to_owned()
            })
        }
        ProfileCommand::List => list(output),
        ProfileCommand::Delete { name } => {
            named_profiles::delete(name)?;
            output.result(&json!({ "name": name, "status": "deleted" }), |_| {
                format!("deleted profile {name}")
            })
        }
    }
}

fn list(output: &Output) -> Result<(), Failure> {
    let current = named_profiles::current()?;
    let mut profiles = Vec::new();
    for name in named_profiles::names()? {
        let profile = Profile::read(Path::new(&name))?;
        profiles.push(Listed {
            current: current.as_ref() == Some(&name),
            name,
            bootstrap: profile.bootstrap,
            user: profile.user,
        });
    }
    output.list(&profiles, |profiles| {
        let rows = profiles.iter().map(|profile| {
            [
                cell(if profile.current { "*" } else { "" }),
                cell(&profile.name),
                optional_cell(profile.bootstrap.as_ref()),
                optional_cell(profile.user.as_ref()),
            ]
        });
        Table::new(["CURRENT", "NAME", "BROKERS", "USER"], rows)
    })
}
