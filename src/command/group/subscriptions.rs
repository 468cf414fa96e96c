//! Lists the entries of several groups and topics, for `group paused` and `dlq list`.

use std::collections::BTreeSet;
use std::iter::once;

use clap::Args;
use corelog_api::operations;
use corelog_client::admin::{AdminClient, AdminError};
use serde::Serialize;
use serde_json::json;

use super::describe::{describe, not_in_own_tenant};
use crate::command::http_client::{ConnectionArguments, items};
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::Cell;

/// The errors for a group that has never leased or dead-lettered messages of a topic.
const NOT_SUBSCRIBED: [&str; 2] = ["group_id_not_found", "wrong_group_type"];

/// Selects groups and their topics.
#[derive(Args, Debug)]
pub struct SubscriptionFilter {
    /// Group id. Defaults to all groups of your tenant.
    group: Option<String>,
    /// The topic that the group consumes. Defaults to all of them.
    #[arg(short, long)]
    topic: Option<String>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl SubscriptionFilter {
    /// Connects to the brokers.
    pub fn discover(&self) -> Result<AdminClient, Failure> {
        self.connection.discover()
    }

    /// Prints what `list` yields for each selected group and topic. Unless both were named, each table has a heading, and
    /// each JSON object has the fields `group` and `topic`.
    pub fn print<T: Serialize, Items, const COLUMNS: usize>(
        &self,
        brokers: &AdminClient,
        output: &Output,
        list: impl Fn(&str, &str) -> Result<Items, AdminError>,
        header: [&str; COLUMNS],
        row: impl Fn(&T) -> [Cell; COLUMNS],
    ) -> Result<(), Failure>
    where
        Items: Iterator<Item = Result<T, AdminError>>,
    {
        // The first page tells whether the group has entries, and whether the caller may see them.
        let open = |group: &str, topic: &str| -> Result<_, AdminError> {
            let mut rest = list(group, topic)?;
            let first = rest.next().transpose()?;
            Ok(first.map(|first| once(Ok(first)).chain(rest)))
        };
        if let (Some(group), Some(topic)) = (&self.group, &self.topic) {
            let entries = match open(group, topic) {
                Err(AdminError::Rejected(problem)) if problem.status == 404 => {
                    let failure = AdminError::Rejected(problem).into();
                    return Err(not_in_own_tenant(brokers, failure));
                }
                result => result?,
            };
            output.stream(entries.into_iter().flatten(), header, row)?;
            return Ok(());
        }
        let mut is_empty = true;
        for (group, topic) in self.resolve(brokers, output)? {
            let heading = format!("group {}, topic {topic}", escape(&group));
            let entries = match open(&group, &topic) {
                Ok(Some(entries)) => entries,
                Ok(None) => continue,
                Err(AdminError::Rejected(problem)) if NOT_SUBSCRIBED.contains(&&*problem.kind) => {
                    continue;
                }
                Err(AdminError::Forbidden(_)) => {
                    output.note(&format!(
                        "{heading}: omitted, because you may not read its messages"
                    ));
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            is_empty = false;
            if !output.is_json() {
                output.result(&heading, String::clone)?;
                output.stream(entries, header, &row)?;
                output.result(&(), |()| String::new())?;
                continue;
            }
            for entry in entries {
                let mut object = json!(entry?);
                object["group"] = json!(group);
                object["topic"] = json!(topic);
                output.result(&object, |_| String::new())?;
            }
        }
        if is_empty {
            output.note("none were found in your tenant");
        }
        Ok(())
    }

    /// The selected pairs of a group and a topic, in order.
    fn resolve(
        &self,
        brokers: &AdminClient,
        output: &Output,
    ) -> Result<BTreeSet<(String, String)>, Failure> {
        let topics_of = |group: &str| -> Result<Vec<String>, Failure> {
            let described = describe(brokers, None, group)?;
            Ok(described
                .partitions
                .iter()
                .map(|entry| entry.topic.to_string())
                .collect())
        };
        let mut pairs = BTreeSet::new();
        let mut add = |group: &str, mut topics: Vec<String>| {
            topics.retain(|topic| self.topic.as_ref().is_none_or(|wanted| wanted == topic));
            pairs.extend(topics.into_iter().map(|topic| (group.to_owned(), topic)));
        };
        if let Some(group) = &self.group {
            add(group, topics_of(group)?);
            return Ok(pairs);
        }
        for listed in items(brokers, operations::list_groups()) {
            let listed = listed?;
            // The list omits long lists of topics, and those of a group that the caller may not describe.
            match listed.topics.as_deref() {
                Some(topics) => add(&listed.group, topics.to_vec()),
                None => match topics_of(&listed.group) {
                    Ok(topics) => add(&listed.group, topics),
                    Err(failure) => output.note(&format!(
                        "group {}: omitted: {}",
                        escape(&listed.group),
                        failure.message
                    )),
                },
            }
        }
        Ok(pairs)
    }
}
