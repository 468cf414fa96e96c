//! `/v1/topics/{topic}/messages:delete`, and reading a single message by partition and offset.

use corelog_engine::ids::Offset;
use corelog_engine::operation::DeleteRecords;
use corelog_engine::tenant::TopicAccess;
use corelog_net::http::changes::require_counted;
use corelog_net::http::deletion::{delete_messages_response, validate_deletion};
use corelog_net::http::single_message::{MessageFormat, MessageQuery, message_response};
use corelog_net::http::{HttpResponse, Message, Problem};
use hyper::header::{ACCEPT, IF_MATCH};

use super::read_one;
use crate::http::context::{RequestContext, entry_work, offload_if_large};
use crate::payloads;

/// Deletes the messages below the given offset in each partition.
pub(crate) async fn delete_messages(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let topics = context.service.topics();
    let (id, tag) = topics.read_for(TopicAccess::Delete, topic, |topic| (topic.id, topic.tag()))?;
    require_counted(context.header(IF_MATCH), tag, &format!("topic {topic}"))?;
    let requested = context.parse(validate_deletion).await?;
    let service = &context.service;
    let deletions = requested.iter().map(|(index, before)| {
        let partition = service.partitions().find(id, index.get())?;
        Ok(DeleteRecords(partition, Some(*before)))
    });
    let results = service.partitions().call_each(deletions).await;
    let outcomes: Vec<_> = requested.into_keys().zip(results).collect();
    let work = entry_work(outcomes.len());
    Ok(offload_if_large(service, work, move || delete_messages_response(&outcomes)).await)
}

/// Returns one message as JSON or as its raw payload, depending on the `Accept` header.
pub(crate) async fn read_message(
    context: &mut RequestContext,
    topic: &str,
    &partition: &u32,
    &offset: &u64,
    &query: &MessageQuery,
) -> Result<HttpResponse, Problem> {
    let offset = Offset(offset);
    let format = MessageFormat::negotiate(context.header(ACCEPT))?;
    let id = context.service.partitions().require(topic, partition)?;
    let mut read = read_one(context, topic, id, offset, query).await;
    let message = read
        .messages
        .first()
        .filter(|message| message.offset == offset);
    if let (MessageFormat::Payload(media_type), Some(reference)) =
        (format, message.and_then(Message::reference))
    {
        // A task that holds response memory must not wait for the memory of a transfer.
        drop(read);
        return Box::pin(payloads::http::read(context, reference, media_type)).await;
    }
    payloads::http::link(context, &mut read.messages).await;
    context.response_reservation = Some(read.reservation);
    let encode = move || message_response(offset, format, &read.messages, &read.partitions);
    offload_if_large(&context.service, read.json_bytes, encode).await
}
