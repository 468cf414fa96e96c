//! `migrate check|verify`: compares a cluster with the one that replaces it (`docs/migration.md`).
//!
//! Both commands compare over the Kafka protocol, so either cluster may be Apache Kafka or corelog.
//!
//! Invariants:
//! 1. Nothing is written to the source, and only `check --create` writes to the target.
//! 2. Whatever is selected, but cannot be read or compared, is an error. `verify` also names what it has left out.

mod access;
mod commands;
mod defaults;
mod export;
mod groups;
mod mirror_maker;
mod records;
mod topics;
mod unseen;
mod verify;

use std::fmt::Display;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use corelog_client::tokio::Client;
use corelog_mirror::Selection;
use serde::Serialize;

use self::commands::Commands;
use self::export::Export;
use self::mirror_maker::MirrorMaker;
use super::declarations::model::Item;
use super::{Bootstrap, mirror};
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::runtime;
use crate::table::{Severity, Table, cell};
use crate::units::counted;

/// Subcommands of `migrate`.
#[derive(Debug, Subcommand)]
pub enum MigrateCommand {
    /// List the topics, settings, ACLs, users, quotas and groups that would differ in the target.
    Check {
        #[command(flatten)]
        scope: Scope,
        #[command(flatten)]
        preparation: Preparation,
    },
    /// Compare the settings, records and group offsets, and say whether it is safe to switch.
    Verify(Scope),
}

/// What `check` does besides the comparison.
#[derive(Args, Debug)]
pub struct Preparation {
    /// Create the missing topics and ACLs. Existing ones are not changed.
    #[arg(long)]
    create: bool,
    /// Write the topics and ACLs as a file for `corelog apply`.
    #[arg(long, value_name = "FILE")]
    write_declarations: Option<PathBuf>,
    /// Write the configuration of MirrorMaker 2 for this copy, with the credentials of both profiles.
    #[arg(long, value_name = "FILE")]
    write_mirror_maker: Option<PathBuf>,
}

/// Both clusters, and what to compare.
#[derive(Args, Debug)]
pub struct Scope {
    /// Topics, or prefixes that end in *. Defaults to all topics.
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// The cluster that the applications use: a profile, or bootstrap brokers as HOST:PORT,...
    #[arg(long, value_name = "CLUSTER")]
    source: String,
    /// The cluster that they move to: a profile, or bootstrap brokers as HOST:PORT,...
    #[arg(long, value_name = "CLUSTER")]
    target: String,
    /// Omit this topic, or this prefix if it ends in * (repeatable).
    #[arg(long, value_name = "TOPIC")]
    exclude: Vec<String>,
    /// Omit this group, or this prefix if it ends in * (repeatable).
    #[arg(long, value_name = "GROUP")]
    exclude_group: Vec<String>,
    /// Neither compare nor copy this setting, or this prefix if it ends in * (repeatable).
    #[arg(long, value_name = "NAME")]
    exclude_setting: Vec<String>,
}

/// A cluster, and the settings for further connections to it.
struct Cluster {
    bootstrap: Bootstrap,
    client: Client,
}

impl Cluster {
    async fn connect(flag: &str, cluster: &str) -> Result<Self, Failure> {
        let (bootstrap, client) = mirror::connect_flag(flag, cluster, "check the address").await?;
        Ok(Self { bootstrap, client })
    }
}

/// The state of one command.
struct Migration {
    source: Cluster,
    target: Cluster,
    /// Those for the target.
    commands: Commands,
    topics: Selection,
    groups: Selection,
    settings: Selection,
    report: Report,
}

impl Migration {
    async fn connect(scope: &Scope) -> Result<Self, Failure> {
        let source = Cluster::connect("--source", &scope.source).await?;
        let mut target = Cluster::connect("--target", &scope.target).await?;
        if source.client.metadata().cluster_id() == target.client.metadata().cluster_id() {
            return Err(Failure::usage("--source and --target are the same cluster"));
        }
        let select = |included: &[String], excluded: &[String]| Selection {
            included: included.into(),
            excluded: excluded.into(),
        };
        Ok(Self {
            commands: Commands::of(&mut target, &scope.target).await?,
            source,
            target,
            topics: select(&scope.topics, &scope.exclude),
            groups: select(&[], &scope.exclude_group),
            settings: select(&[], &scope.exclude_setting),
            report: Report::default(),
        })
    }

    async fn check(&mut self, preparation: &Preparation) -> Result<String, Failure> {
        let topics = self.select_topics().await?;
        let mut export = Export::default();
        let mut mirror_maker = MirrorMaker::new();
        for name in &topics {
            let checked = topics::check(self, name, &mut export).await;
            if let Some(topic) = self.report.require(&format!("topic {name}"), checked) {
                mirror_maker.add_topic(self, name, &topic);
            }
        }
        let checked = access::check_acls(self, &mut export).await;
        let principals = self.report.require("ACLs", checked).unwrap_or_default();
        if let Some(path) = &preparation.write_declarations {
            let written = export.write(self, path).await;
            self.report.require("declarations", written);
        }
        if preparation.create {
            self.create(&export).await;
        } else {
            export.report_missing(&mut self.report);
        }
        let written = mirror_maker.finish(self, preparation.write_mirror_maker.as_deref());
        self.report.require("MirrorMaker", written);
        let checked = access::check_users(self, principals).await;
        self.report.require("users", checked);
        let checked = access::check_quotas(self).await;
        self.report.require("quotas", checked);
        let checked = groups::check(self).await;
        self.report.require("groups", checked);
        defaults::report(self).await;
        Ok(format!(
            "the target is ready for the copy of {}",
            counted(topics.len(), "topic")
        ))
    }

    /// Creates what is missing, and compares the new topics.
    async fn create(&mut self, export: &Export) {
        let created = export.create_missing(self).await;
        if self.report.require("--create", created).is_none() {
            return;
        }
        for (item, _) in &export.missing {
            if let Item::Topic(name) = item {
                let compared = topics::compare_new(self, name).await;
                self.report.require(&format!("topic {name}"), compared);
            }
        }
    }

    /// The selected topics of the source. Fails if an argument selects none, which may be a typing error.
    async fn select_topics(&mut self) -> Result<Vec<String>, Failure> {
        let topics = topics::list(&mut self.source.client, &self.topics).await?;
        for pattern in &self.topics.included {
            let alone = Selection {
                included: vec![pattern.clone()],
                excluded: Vec::new(),
            };
            if !topics.iter().any(|topic| alone.contains(topic)) {
                return Err(Failure::new(format!(
                    "no topic of the source matches {pattern}; check the name and the user's permissions"
                )));
            }
        }
        if topics.is_empty() {
            return Err(Failure::new(
                "the source has no topics; check --source and the user's permissions",
            ));
        }
        Ok(topics)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Info,
    /// A difference that loses no record.
    Warning,
    /// Makes the command fail.
    Error,
}

#[derive(Debug, Serialize)]
struct Finding {
    level: Level,
    /// Such as `topic orders`.
    subject: String,
    detail: String,
}

/// The findings of one command.
#[derive(Debug, Default)]
struct Report(Vec<Finding>);

impl Report {
    fn add(&mut self, level: Level, subject: &str, detail: impl Display) {
        self.0.push(Finding {
            level,
            subject: subject.to_owned(),
            detail: detail.to_string(),
        });
    }

    /// Returns the value, or reports that the subject could not be compared.
    fn require<T>(&mut self, subject: &str, result: Result<T, Failure>) -> Option<T> {
        if let Err(failure) = &result {
            self.add(Level::Error, subject, &failure.message);
        }
        result.ok()
    }

    /// Prints the findings with the errors last, and returns the number of errors.
    fn print(mut self, output: &Output) -> Result<usize, Failure> {
        self.0.sort_by_key(|finding| finding.level);
        let printed = output.list(&self.0, |findings| {
            let rows = findings.iter().map(|finding| {
                let level = match finding.level {
                    Level::Info => cell("info"),
                    Level::Warning => cell("warning").with_severity(Severity::Warning),
                    Level::Error => cell("error").with_severity(Severity::Bad),
                };
                [level, cell(&finding.subject), cell(&finding.detail)]
            });
            Table::new(["LEVEL", "SUBJECT", "DETAIL"], rows)
        });
        // A closed pipe must not turn the verdict into exit code 0.
        if let Err(failure) = printed
            && !failure.is_broken_pipe()
        {
            return Err(failure);
        }
        let errors = self.0.iter().filter(|found| found.level == Level::Error);
        Ok(errors.count())
    }
}

/// Runs the command.
pub fn run(command: &MigrateCommand, output: &Output) -> Result<(), Failure> {
    let (MigrateCommand::Check { scope, .. } | MigrateCommand::Verify(scope)) = command;
    runtime()?.block_on(async {
        let mut migration = Migration::connect(scope).await?;
        let (success, refusal) = match command {
            MigrateCommand::Check { preparation, .. } => (
                migration.check(preparation).await?,
                "the target is not ready",
            ),
            MigrateCommand::Verify(_) => (
                verify::run(&mut migration, output).await?,
                "it is not safe to switch",
            ),
        };
        match migration.report.print(output)? {
            0 => {
                output.note(&success);
                Ok(())
            }
            errors => Err(Failure::new(format!(
                "{refusal}; resolve {} and repeat the command",
                counted(errors, "error")
            ))),
        }
    })
}
