//! `group settings|pause|resume`.

use clap::Args;
use corelog_api::groups::{ChangeGroupSettingsRequest, GroupType};
use corelog_api::operations;
use serde_json::json;

use super::TenantGroup;
use super::describe::describe;
use crate::command::confirmation::Confirmation;
use crate::command::tenant::{TenantConnection, in_tenant};
use crate::command::topic::changed_settings;
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Table, cell};
use crate::units::parse_setting;

/// Arguments of `settings`.
#[derive(Args, Debug)]
pub struct SettingsArguments {
    /// Group id. The group need not exist yet.
    group: String,
    /// Change a setting, such as corelog.retry.max.attempts=10. May be repeated.
    #[arg(short, long = "config", alias = "set", value_name = "NAME=VALUE", value_parser = parse_setting)]
    configs: Vec<(String, String)>,
    /// Reset this setting to its default. May be repeated.
    #[arg(long = "delete-config", alias = "unset", value_name = "NAME")]
    delete_configs: Vec<String>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    owner: TenantConnection,
}

/// Pauses or resumes a share group.
pub fn set_paused(
    TenantGroup { group, owner }: &TenantGroup,
    is_paused: bool,
    output: &Output,
) -> Result<(), Failure> {
    let (brokers, tenant) = (owner.connection.discover()?, owner.tenant.as_deref());
    // The setting is accepted for any name, so a misspelled one would appear to be paused or resumed.
    let described = describe(&brokers, tenant, group)?;
    if is_paused && described.group_type != GroupType::Share {
        return Err(Failure::new(format!(
            "group {} is not a share group; to pause it, stop its consumers",
            escape(group)
        )));
    }
    let settings = [(
        "corelog.paused".to_owned(),
        is_paused.then(|| "true".to_owned()),
    )]
    .into();
    let request = ChangeGroupSettingsRequest { settings };
    let operation = operations::change_group_settings(group, &request);
    brokers.call(&in_tenant(operation, tenant))?;
    let status = if is_paused { "paused" } else { "resumed" };
    output.result(&json!({ "group": group, "status": status }), |_| {
        format!("{status} group {}", escape(group))
    })
}

/// Applies any changes, then prints the settings that the group overrides.
pub fn settings(arguments: &SettingsArguments, output: &Output) -> Result<(), Failure> {
    let group = &arguments.group;
    let settings = changed_settings(&arguments.configs, &arguments.delete_configs)?;
    let (brokers, tenant) = (
        arguments.owner.connection.discover()?,
        arguments.owner.tenant.as_deref(),
    );
    let operation = if settings.is_empty() {
        in_tenant(operations::describe_group_settings(group), tenant)
    } else {
        let change =
            operations::change_group_settings(group, &ChangeGroupSettingsRequest { settings });
        (arguments.confirmation).confirm(&brokers, in_tenant(change, tenant), output)?
    };
    let response = brokers.call(&operation.verbatim())?;
    output.result(&response, |response| {
        if response.settings.is_empty() {
            let group = escape(group);
            return format!("group {group} uses the defaults and the settings of its topics");
        }
        let rows = response
            .settings
            .iter()
            .map(|(name, value)| [cell(name), cell(value)]);
        Table::new(["SETTING", "VALUE"], rows).to_string()
    })
}
