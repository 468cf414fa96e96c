//! `POST /v1/topics/{topic}/messages:trace`.

use corelog_engine::tenant::TopicAccess;
use corelog_net::http::trace::{subject, trace_response, validate_trace};
use corelog_net::http::{HttpResponse, Problem};

use crate::fetch::http::search::{Found, read_page};
use crate::http::context::{RequestContext, offload_if_large};

/// Searches for one page of messages, and reports the state of each in the groups of the topic.
pub(crate) async fn trace_messages(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let service = context.service.clone();
    // Access is checked before the body is read, so that a denial precedes any error in the body.
    service
        .topics()
        .read_for(TopicAccess::Read, topic, |_| ())?;
    let mut request = context.parse(validate_trace).await?;
    let query = service
        .topics()
        .read_for(TopicAccess::Read, topic, |topic| request.query(topic))??;
    if query.is_first_page {
        context.reserve_entries(query.partitions.len()).await?;
    }
    // The body has been parsed, so its memory is released before the search.
    context.body_reservation = None;

    let memory = std::mem::take(&mut request.memory);
    let tracer = service.traces().begin(&query, memory).await?;
    let Found {
        mut page,
        reservation,
        ..
    } = read_page(context, topic, &request.search(tracer.memory())).await?;
    let stored = page.messages.drain(..).map(subject).collect();
    // The reads of the trace wait for the same memory pool, so they could wait for this reservation.
    drop(reservation);
    let (trace, reservation) = tracer.finish(stored).await?;
    let bytes = reservation.bytes();
    context.response_reservation = Some(reservation);
    let encode = move || trace_response(&query.topic, &request, trace, page);
    Ok(offload_if_large(&service, bytes, encode).await)
}
