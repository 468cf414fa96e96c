//! `/v1/topics/{topic}/messages:delete`, and reading a single message by partition and offset.

use corelog_engine::admission::{Action, RequestClass};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, Response};
use corelog_net::http::deletion::{DeleteMessagesBody, delete_messages_response};
use corelog_net::http::fetch::{FetchRequest, FetchStart, PlannedFetch};
use corelog_net::http::single_message::{MessageFormat, message_response};
use corelog_net::http::{HttpResponse, Problem, parse_body};
use hyper::header::ACCEPT;

use super::context::RequestContext;
use super::fetch::read_planned;

/// Deletes the messages below the given offset in each partition.
pub(super) async fn delete(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::AlterTopic(topic))?;
    context.admit(RequestClass::Other)?;
    let body = context.read_body(1).await?;
    let requested = parse_body::<DeleteMessagesBody>(&body)?.validate()?;
    let partitions = requested
        .keys()
        .map(|partition| context.partition(topic, *partition));
    let partitions: Vec<Result<PartitionId, Rejection>> = partitions.collect();
    let known: Vec<PartitionId> = partitions.iter().flatten().copied().collect();
    let delete = |partition: PartitionId| {
        let new_log_start = requested.get(&partition.partition).copied();
        Request::DeleteRecords(partition, Some(new_log_start.unwrap_or(Offset::ZERO)))
    };
    let mut responses = context.request_each(&known, delete).await.into_iter();
    let outcomes = requested.keys().zip(partitions).map(|(index, partition)| {
        let deleted = partition.and_then(|_| match responses.next() {
            Some(Ok(Response::RecordsDeleted(log_start_offset))) => Ok(log_start_offset),
            Some(Err(rejection)) => Err(rejection),
            _ => Err(Rejection::NotLeader),
        });
        (*index, deleted)
    });
    let outcomes: Vec<(PartitionIndex, Result<Offset, Rejection>)> = outcomes.collect();
    Ok(delete_messages_response(&outcomes))
}

/// Returns one message as JSON or as its raw payload, depending on the `Accept` header.
pub(super) async fn read(
    context: &mut RequestContext,
    topic: &str,
    partition: PartitionIndex,
    offset: Offset,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::ReadTopic(topic))?;
    context.admit(RequestClass::Other)?;
    let format = MessageFormat::negotiate(context.header(ACCEPT))?;
    let planned = [PlannedFetch {
        topic: topic.to_owned(),
        partition,
        start: FetchStart::At(offset),
    }];
    let now = context.shard.now().monotonic;
    let read = read_planned(context, &FetchRequest::single_message(), &planned, now).await?;
    context.response_reservation = Some(read.reservation);
    message_response(offset, format, &read.messages, &read.partitions)
}
