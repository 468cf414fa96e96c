//! `quota set|unset|describe` and `quota rule set|unset|list`.

use std::collections::BTreeMap;

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use corelog_api::tenants::{
    ChangeQuotaRuleRequest, QuotaChanges, QuotaRule, QuotaScope, Quotas, TenantDescription,
};
use corelog_api::{Operation, operations};
use corelog_tuning::quantity::parse_count;
use serde::Serialize;
use serde_json::json;

use super::confirmation::Confirmation;
use super::http_client::ConnectionArguments;
use super::tenant::DescribeArguments;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Severity, Table, cell, optional_cell};
use crate::units::{BYTES, MILLISECONDS};

/// Subcommands of `quota`.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// Set quotas of a tenant. Its other quotas stay unchanged.
    Set(Box<SetArguments<TenantName>>),
    /// Remove quotas of a tenant.
    Unset(UnsetArguments<TenantName>),
    /// Show the quotas of a tenant and its usage.
    #[command(aliases = ["list", "ls"])]
    Describe(DescribeArguments),
    /// Manage the default quotas of tenants, and the quotas of Kafka client ids.
    #[command(subcommand)]
    Rule(RuleCommand),
}

/// Subcommands of `quota rule`.
#[derive(Debug, Subcommand)]
pub enum RuleCommand {
    /// Set quotas of a rule. Its other quotas stay unchanged.
    Set(Box<SetArguments<RuleScope>>),
    /// Remove quotas of a rule.
    Unset(UnsetArguments<RuleScope>),
    /// List the rules.
    #[command(visible_alias = "ls")]
    List(ConnectionArguments),
}

/// The tenant whose quotas change.
#[derive(Args, Debug)]
pub struct TenantName {
    /// Tenant name.
    tenant: String,
}

/// The rule whose quotas change.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct RuleScope {
    /// Apply to each tenant that has no limit of its own.
    #[arg(long)]
    tenants: bool,
    /// Apply to each Kafka client id that has no limit of its own, on each broker.
    #[arg(long)]
    clients: bool,
    /// Apply to this Kafka client id, on each broker.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
}

/// Arguments of `set`.
#[derive(Args, Debug)]
pub struct SetArguments<T: Args> {
    #[command(flatten)]
    target: T,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    change: ChangeArguments,
}

/// The arguments that `set` and `unset` share.
#[derive(Args, Debug)]
struct ChangeArguments {
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl ChangeArguments {
    fn send<T>(&self, operation: Operation<T>, output: &Output) -> Result<T, Failure> {
        let brokers = self.connection.discover()?;
        Ok(brokers.call(&self.confirmation.confirm(&brokers, operation, output)?)?)
    }
}

impl<T: Args> SetArguments<T> {
    fn changes(&self) -> QuotaChanges {
        let mut changes = self.limits.by_name();
        changes.retain(|_, limit| limit.is_some());
        QuotaChanges(changes)
    }
}

/// The quotas, by their names in the HTTP API.
#[derive(Args, Debug, Default, Serialize)]
#[group(required = true, multiple = true)]
struct Limits {
    /// Records published per second, such as 20k.
    #[arg(long, value_name = "COUNT", value_parser = parse_whole_count)]
    ingress_messages_per_s: Option<u64>,
    /// Bytes published per second, such as 5MB.
    #[arg(long, value_name = "SIZE", value_parser = BYTES.range(0..=u64::MAX))]
    ingress_bytes_per_s: Option<u64>,
    /// Bytes fetched per second.
    #[arg(long, value_name = "SIZE", value_parser = BYTES.range(0..=u64::MAX))]
    egress_bytes_per_s: Option<u64>,
    /// CPU time spent on requests, in percent of one core.
    #[arg(long, value_name = "PERCENT")]
    request_cpu_percent: Option<u64>,
    /// New producer ids per second.
    #[arg(long, value_name = "COUNT", value_parser = parse_whole_count)]
    producer_ids_per_s: Option<u64>,
    /// The burst allowance of every rate, as a time at that rate, such as 2s.
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| MILLISECONDS.parse(text))]
    burst_ms: Option<u64>,
    /// Retained bytes, counting one replica of each partition, such as 100GiB.
    #[arg(long, value_name = "SIZE", value_parser = BYTES.range(0..=u64::MAX))]
    stored_bytes: Option<u64>,
    /// Partitions of all topics.
    #[arg(long, value_name = "COUNT", value_parser = parse_whole_count)]
    partitions: Option<u64>,
    /// Consumer groups.
    #[arg(long, value_name = "COUNT", value_parser = parse_whole_count)]
    groups: Option<u64>,
    /// Open Kafka and HTTP connections.
    #[arg(long, value_name = "COUNT", value_parser = parse_whole_count)]
    connections: Option<u64>,
    /// Requests that await a response.
    #[arg(long, value_name = "COUNT", value_parser = parse_whole_count)]
    in_flight_requests: Option<u64>,
    /// Bytes of large payloads in the object store, including open upload sessions.
    #[arg(long, value_name = "SIZE", value_parser = BYTES.range(0..=u64::MAX))]
    payload_bytes: Option<u64>,
    /// Bytes of log segments in the object store.
    #[arg(long, value_name = "SIZE", value_parser = BYTES.range(0..=u64::MAX))]
    tiered_bytes: Option<u64>,
    /// Bytes of large payloads uploaded per second.
    #[arg(long, value_name = "SIZE", value_parser = BYTES.range(0..=u64::MAX))]
    upload_bytes_per_s: Option<u64>,
    /// Bytes of large payloads downloaded per second.
    #[arg(long, value_name = "SIZE", value_parser = BYTES.range(0..=u64::MAX))]
    download_bytes_per_s: Option<u64>,
}

impl Limits {
    /// Every quota, with `None` for those without a value.
    fn by_name(&self) -> BTreeMap<String, Option<u64>> {
        serde_json::from_value(json!(self)).unwrap_or_default()
    }
}

/// Arguments of `unset`.
#[derive(Args, Debug)]
pub struct UnsetArguments<T: Args> {
    #[command(flatten)]
    target: T,
    /// Quota names, such as ingress-bytes-per-s.
    #[arg(value_name = "QUOTA", required_unless_present = "all", value_parser = parse_name)]
    quotas: Vec<String>,
    /// Remove all quotas.
    #[arg(long, conflicts_with = "quotas")]
    all: bool,
    #[command(flatten)]
    change: ChangeArguments,
}

impl<T: Args> UnsetArguments<T> {
    fn changes(&self) -> QuotaChanges {
        let mut changes = Limits::default().by_name();
        changes.retain(|name, _| self.all || self.quotas.contains(name));
        QuotaChanges(changes)
    }
}

/// Parses a count such as `500` or `20k`.
pub fn parse_whole_count(text: &str) -> Result<u64, String> {
    match parse_count(text)? {
        // A product such as 1.1 * 1000 is not exact.
        count if count >= 0.0 && (count - count.round()).abs() < 1e-6 => Ok(count.round() as u64),
        _ => Err("expected a whole number, such as 500 or 20k".into()),
    }
}

/// Parses the name of a quota, with underscores or hyphens.
pub fn parse_name(text: &str) -> Result<String, String> {
    let names: Vec<String> = Limits::default().by_name().keys().cloned().collect();
    Some(text.replace('-', "_"))
        .filter(|name| names.contains(name))
        .ok_or_else(|| format!("expected one of {}", names.join(", ")))
}

/// Runs the command.
pub fn run(command: &QuotaCommand, output: &Output) -> Result<(), Failure> {
    let (TenantName { tenant }, change, changes) = match command {
        QuotaCommand::Describe(arguments) => {
            let described = arguments.fetch()?;
            let tenant = &described.tenant;
            let usage = described.verbatim_usage();
            let result = json!({ "tenant": tenant.name, "quotas": tenant.quotas, "usage": usage });
            return output.result(&result, |_| usage_table(&described).to_string());
        }
        QuotaCommand::Rule(command) => return run_rule(command, output),
        QuotaCommand::Set(set) => (&set.target, &set.change, set.changes()),
        QuotaCommand::Unset(unset) => (&unset.target, &unset.change, unset.changes()),
    };
    let operation = operations::change_quotas(tenant, &changes);
    let Quotas(quotas) = change.send(operation, output)?;
    output.result(&json!({ "tenant": tenant, "quotas": quotas }), |_| {
        if quotas.is_empty() {
            return format!("tenant {tenant} has no quotas");
        }
        let rows = quotas
            .iter()
            .map(|(name, limit)| [cell(name), cell(with_unit(name, *limit))]);
        Table::new(["QUOTA", "LIMIT"], rows).to_string()
    })
}

fn run_rule(command: &RuleCommand, output: &Output) -> Result<(), Failure> {
    let change = |rule: &RuleScope, quotas| {
        operations::change_quota_rule(&ChangeQuotaRuleRequest {
            scope: if rule.tenants {
                QuotaScope::Tenants
            } else {
                QuotaScope::Clients
            },
            client_id: rule.client_id.clone(),
            quotas,
        })
        .verbatim()
    };
    let listed = match command {
        RuleCommand::Set(set) => set
            .change
            .send(change(&set.target, set.changes()), output)?,
        RuleCommand::Unset(unset) => {
            (unset.change).send(change(&unset.target, unset.changes()), output)?
        }
        RuleCommand::List(connection) => {
            (connection.discover()?).call(&operations::describe_quota_rules().verbatim())?
        }
    };
    output.result(&listed, |listed| format_rules(&listed.rules))
}

fn format_rules(rules: &[QuotaRule]) -> String {
    if rules.is_empty() {
        return "no quota rules".into();
    }
    let rows = rules.iter().flat_map(|rule| {
        rule.quotas.iter().map(move |(name, limit)| {
            [
                cell(&rule.scope),
                optional_cell(rule.client_id.as_ref()),
                cell(name),
                cell(with_unit(name, *limit)),
            ]
        })
    });
    Table::new(["SCOPE", "CLIENT ID", "QUOTA", "LIMIT"], rows).to_string()
}

fn with_unit(quota: &str, number: u64) -> String {
    let per_time = if quota.ends_with("_per_s") { "/s" } else { "" };
    match quota {
        "burst_ms" => format!("{number} ms"),
        "request_cpu_percent" => format!("{number}%"),
        _ if quota.contains("bytes") => format!("{}{per_time}", ByteSize(number).display().si()),
        _ => format!("{number}{per_time}"),
    }
}

/// Compares the `usage` of a tenant with its `quotas`.
pub fn usage_table(described: &TenantDescription) -> Table {
    let rows = Limits::default().by_name().into_keys().filter_map(|name| {
        let limit = described.tenant.quotas.get(&name).copied();
        let usage = described.usage.get(&name);
        let used = usage.map(|usage| usage.used);
        let percent = used
            .zip(limit)
            .and_then(|(used, limit)| used.saturating_mul(100).checked_div(limit));
        let severity = match percent {
            Some(90..) => Severity::Warning,
            _ => Severity::Plain,
        };
        let is_unknown = usage.is_none() && name != "burst_ms";
        (limit.is_some() || usage.is_some() || is_unknown).then(|| {
            [
                cell(&name),
                optional_cell(limit.map(|limit| with_unit(&name, limit))),
                if is_unknown {
                    cell("unknown")
                } else {
                    optional_cell(used.map(|used| with_unit(&name, used)))
                },
                optional_cell(percent).with_severity(severity),
                optional_cell(usage.map(|usage| usage.throttled_ms)),
                optional_cell(usage.map(|usage| usage.rejections)),
            ]
        })
    });
    Table::new(
        [
            "QUOTA",
            "LIMIT",
            "USED",
            "USED %",
            "THROTTLED MS",
            "REJECTIONS",
        ],
        rows,
    )
}
