//! `dlq discard`.

use clap::Args;
use corelog_api::dead_letters::{DiscardRequest, DiscardResponse};
use corelog_api::operations;
use corelog_client::admin::AdminClient;

use super::Filter;
use crate::command::confirmation::Confirmation;
use crate::command::group::SubscriptionArguments;
use crate::failure::Failure;
use crate::output::Output;
use crate::schemas::Key;
use crate::units::counted;

/// Arguments of `discard`.
#[derive(Args, Debug)]
pub struct DiscardArguments {
    /// Count the matching dead letters without discarding them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    subscription: SubscriptionArguments,
    #[command(flatten)]
    filter: Filter,
}

pub(super) fn run(arguments: &DiscardArguments, output: &Output) -> Result<(), Failure> {
    let SubscriptionArguments {
        group,
        topic,
        connection,
    } = &arguments.subscription;
    let brokers = connection.discover()?;
    let key = Key::only(arguments.filter.keys(&brokers, group, topic)?)?;
    let mut request = DiscardRequest::from(arguments.filter.selection(topic, key));
    let count = |request: &DiscardRequest| {
        discard_all(
            &brokers,
            group,
            DiscardRequest {
                dry_run: Some(true),
                ..request.clone()
            },
        )
    };
    if arguments.dry_run {
        return output.result(&count(&request)?, |found| {
            format!(
                "dry run: would discard {}",
                counted(found.discarded, "dead letter")
            )
        });
    }
    arguments.confirmation.ask(|| {
        let found = count(&request)?;
        // The answer covers no dead letter that is stored meanwhile.
        request.scope = Some(found.scope);
        Ok((found.discarded > 0).then(|| {
            format!(
                "this gives up {} of group {group} in topic {topic}, which cannot be redriven afterward; keys that they pause continue without them",
                counted(found.discarded, "dead letter")
            )
        }))
    })?;
    output.result(&discard_all(&brokers, group, request)?, |done| {
        format!("discarded {}", counted(done.discarded, "dead letter"))
    })
}

/// Repeats a request until it has examined all dead letters in the scope of its first page, and adds up the responses.
fn discard_all(
    brokers: &AdminClient,
    group: &str,
    mut request: DiscardRequest,
) -> Result<DiscardResponse, Failure> {
    let mut total = DiscardResponse::default();
    loop {
        let page = brokers.call(&operations::discard_dead_letters(group, &request))?;
        total.discarded += page.discarded;
        total.dry_run = page.dry_run;
        total.last_failed_ms = total.last_failed_ms.max(page.last_failed_ms);
        total.scope = request.scope.get_or_insert(page.scope).clone();
        request.page_token = page.next_page_token;
        if request.page_token.is_none() {
            return Ok(total);
        }
    }
}
