//! `group retry`.

use clap::Args;
use corelog_api::share::RetryRequest;
use corelog_api::{Field, Text, operations};

use super::GroupArguments;
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;
use crate::units::counted;

/// Arguments of `retry`.
#[derive(Args, Debug)]
pub struct RetryArguments {
    /// Retry only the messages of this topic.
    #[arg(short, long)]
    topic: Option<String>,
    /// Retry only the messages of this partition.
    #[arg(short, long, requires = "topic")]
    partition: Option<u32>,
    /// Retry only this key, in the topics that the group reads in key order.
    #[arg(short, long)]
    key: Option<String>,
    /// The key in base64, if it is not text.
    #[arg(long, conflicts_with = "key")]
    key_base64: Option<String>,
    #[command(flatten)]
    target: GroupArguments,
}

fn field(text: Option<&str>) -> Field<'_> {
    text.map_or(Field::Absent, |text| Field::Text(Text(text.into())))
}

pub(super) fn run(arguments: &RetryArguments, output: &Output) -> Result<(), Failure> {
    let request = RetryRequest {
        topic: arguments.topic.clone(),
        partition: arguments.partition,
        message_key: field(arguments.key.as_deref()),
        message_key_base64: field(arguments.key_base64.as_deref()),
    };
    let group = &arguments.target.group;
    let brokers = arguments.target.connection.discover()?;
    let response = brokers.call(&operations::retry_messages(group, &request))?;
    output.result(&response, |response| match response.retried {
        0 => "no matching message waits for a retry; dead letters need `corelog dlq redrive`"
            .to_owned(),
        count => format!(
            "group {} retries {} now",
            escape(group),
            counted(count, "message")
        ),
    })
}
