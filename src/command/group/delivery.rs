//! `group paused|skip|settings`.

use clap::Args;
use serde_json::{Value, json};

use super::group_path;
use crate::command::http_client::ConnectionArguments;
use crate::command::topic_changes::changed_settings;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Severity, Table, bytes_text, cell, error_cell, plain_text, time_cell};
use crate::units::parse_setting;

/// A group and one of its topics.
#[derive(Args, Debug)]
pub struct SubscriptionArguments {
    /// Group id.
    pub group: String,
    /// The topic that the group consumes.
    #[arg(short, long)]
    pub topic: String,
    #[command(flatten)]
    pub connection: ConnectionArguments,
}

/// Arguments of `skip`.
#[derive(Args, Debug)]
#[group(id = "target", required = true, multiple = true, args = ["key", "key_base64", "partition"])]
pub struct SkipArguments {
    /// The paused key.
    #[arg(short, long)]
    key: Option<String>,
    /// The paused key in base64, if it is not text.
    #[arg(long, conflicts_with = "key")]
    key_base64: Option<String>,
    /// The paused partition, or the partition of the key.
    #[arg(short, long)]
    partition: Option<u32>,
    #[command(flatten)]
    subscription: SubscriptionArguments,
}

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
    connection: ConnectionArguments,
}

/// Lists the keys and partitions that wait for a failed or delayed message.
pub fn paused(arguments: &SubscriptionArguments, output: &Output) -> Result<(), Failure> {
    let (path, query) = (
        group_path(&arguments.group, "/paused-keys"),
        json!({ "topic": arguments.topic }),
    );
    let paused = arguments
        .connection
        .discover()?
        .pages(&path, query, "paused", usize::MAX)?;
    output.list(&paused, |paused| {
        let rows = paused.iter().map(|entry| {
            let source = &entry["waits_for"];
            [
                cell(bytes_text(entry, "message_key")),
                cell(&entry["partition"]),
                cell(&entry["offset"]),
                cell(&entry["attempts"]),
                cell(&entry["waiting"]),
                time_cell(&entry["since_ms"]),
                match &entry["retry_at_ms"] {
                    _ if !source.is_null() => cell(format!(
                        "held for partition {} offset {}",
                        source["partition"], source["offset"]
                    )),
                    Value::Null => cell("dead-lettered").with_severity(Severity::Bad),
                    at_ms => time_cell(at_ms),
                },
                if source.is_null() && entry["attempts"] == 0 {
                    cell("(delayed)")
                } else {
                    error_cell(&entry["error"])
                },
            ]
        });
        Table::new(
            [
                "KEY",
                "PARTITION",
                "OFFSET",
                "ATTEMPTS",
                "WAITING",
                "SINCE",
                "RETRY",
                "ERROR",
            ],
            rows,
        )
    })
}

/// Gives up the failed or delayed message of a paused key or partition.
pub fn skip(arguments: &SkipArguments, output: &Output) -> Result<(), Failure> {
    let SubscriptionArguments {
        group,
        topic,
        connection,
    } = &arguments.subscription;
    let mut body = json!({ "topic": topic, "partition": arguments.partition });
    for (field, key) in [
        ("message_key", &arguments.key),
        ("message_key_base64", &arguments.key_base64),
    ] {
        if let Some(key) = key {
            body[field] = json!(key);
        }
    }
    let response: Value = connection
        .discover()?
        .post_json(&group_path(group, "/keys:skip"), &body)?;
    response["skipped"]
        .as_array()
        .into_iter()
        .flatten()
        .try_for_each(|skipped| {
            output.result(skipped, |skipped| {
                format!(
                    "skipped {topic}/{} offset {}",
                    skipped["partition"], skipped["offset"]
                )
            })
        })
}

/// Applies any changes, then prints the settings that the group overrides.
pub fn settings(arguments: &SettingsArguments, output: &Output) -> Result<(), Failure> {
    let changes = changed_settings(&arguments.configs, &arguments.delete_configs)?;
    let (brokers, path) = (
        arguments.connection.discover()?,
        group_path(&arguments.group, "/settings"),
    );
    let response: Value = if changes.is_empty() {
        brokers.get(&path)?
    } else {
        brokers.patch_json(&path, &json!({ "settings": changes }))?
    };
    output.result(&response, |response| {
        match response["settings"].as_object() {
            Some(settings) if !settings.is_empty() => {
                let rows = settings
                    .iter()
                    .map(|(name, value)| [cell(name), cell(plain_text(value))]);
                Table::new(["SETTING", "VALUE"], rows).to_string()
            }
            _ => format!(
                "group {} uses the defaults and the settings of its topics",
                arguments.group
            ),
        }
    })
}
