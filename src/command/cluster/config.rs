//! `cluster config`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use corelog_api::config::{ChangeConfigRequest, ConfigEntry, ConfigSource};
use corelog_api::operations;
use corelog_node::ClusterSetting;

use crate::command::confirmation::{Confirmation, show_preview};
use crate::command::http_client::ConnectionArguments;
use crate::command::topic::changed_settings;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Table, cell, optional_cell};
use crate::units::parse_setting;

/// Subcommands of `cluster config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Show settings with their values and sources.
    #[command(visible_alias = "get")]
    List {
        /// The settings to show; all by default.
        names: Vec<String>,
        /// Omit the settings that have their default on all brokers.
        #[arg(long)]
        changed: bool,
        #[command(flatten)]
        connection: ConnectionArguments,
    },
    /// Store values in the cluster. They override the configuration files.
    Set {
        /// A setting and its value, such as default_retention_ms=7d.
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_setting)]
        settings: Vec<(String, String)>,
        #[command(flatten)]
        target: ChangeArguments,
    },
    /// Remove stored values.
    #[command(visible_alias = "unset")]
    Reset {
        /// The settings to reset.
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        target: ChangeArguments,
    },
}

/// Arguments of `set` and `reset`.
#[derive(Args, Debug)]
pub struct ChangeArguments {
    /// Change only this broker. For rate limits and log levels.
    #[arg(long)]
    broker: Option<u32>,
    /// Show the resulting values, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: ConnectionArguments,
}

pub(super) fn run(command: &ConfigCommand, output: &Output) -> Result<(), Failure> {
    match command {
        ConfigCommand::List {
            names,
            changed,
            connection,
        } => {
            let mut entries = connection
                .discover()?
                .call(&operations::describe_config())?
                .settings;
            if !names.is_empty() {
                entries = select(&entries, names.iter())?;
            }
            if *changed {
                entries.retain(|entry| {
                    entry.source != ConfigSource::Default || !entry.overrides.is_empty()
                });
            }
            output.list(&entries, table)
        }
        ConfigCommand::Set { settings, target } => {
            change(changed_settings(settings, &[])?, target, output)
        }
        ConfigCommand::Reset { names, target } => {
            change(changed_settings(&[], names)?, target, output)
        }
    }
}

fn change(
    settings: BTreeMap<String, Option<String>>,
    target: &ChangeArguments,
    output: &Output,
) -> Result<(), Failure> {
    let request = ChangeConfigRequest {
        settings,
        broker: target.broker,
        dry_run: target.dry_run,
    };
    let brokers = target.connection.discover()?;
    let mut operation = operations::change_config(&request);
    if target.dry_run {
        show_preview(&brokers, &operation, output)?;
    } else {
        operation = target.confirmation.confirm(&brokers, operation, output)?;
    }
    let entries = brokers.call(&operation)?.settings;
    if target.dry_run {
        output.note("the change is valid and was not applied; it would result in these values");
    }
    let is_topic_default = |name: &String| {
        ClusterSetting::find(name).is_ok_and(|setting| setting.topic_setting().is_some())
    };
    if request.settings.keys().any(is_topic_default) {
        output.note(
            "defaults apply to new topics only; change existing ones with `corelog topic alter`",
        );
    }
    output.list(&select(&entries, request.settings.keys())?, table)
}

/// The entries with these keys or Kafka names.
fn select<'a>(
    entries: &[ConfigEntry],
    names: impl Iterator<Item = &'a String>,
) -> Result<Vec<ConfigEntry>, Failure> {
    let find = |name: &String| {
        // A newer broker may have settings that this build does not know.
        let key = ClusterSetting::find(name).map_or(name.as_str(), |setting| setting.name());
        let entry = entries.iter().find(|entry| entry.name == key).cloned();
        entry.ok_or_else(|| {
            Failure::usage(format!(
                "{name} is not a cluster setting; `corelog cluster config list` shows them"
            ))
        })
    };
    names.map(find).collect()
}

fn table(entries: &[ConfigEntry]) -> Table {
    let row = |entry: &ConfigEntry| {
        let overrides = entry.overrides.iter();
        let overrides =
            Vec::from_iter(overrides.map(|own| format!("broker {}: {}", own.broker, own.value)));
        [
            cell(&entry.name),
            cell(&entry.value),
            cell(&entry.source),
            optional_cell((!overrides.is_empty()).then(|| overrides.join("; "))),
        ]
    };
    Table::new(
        ["SETTING", "VALUE", "SOURCE", "OVERRIDES"],
        entries.iter().map(row),
    )
}
