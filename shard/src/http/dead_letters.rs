//! Dead letters and redrives, under `/v1/groups/{group}/`.

use corelog_batch::payload::PayloadRef;
use corelog_engine::share::RedriveState;
use corelog_net::http::dead_letters::{
    DeadLetterBody, DeadLetterEntry, DeadLetterQuery, dead_letter_response, dead_letters_response,
};
use corelog_net::http::redrives::{
    EmptyBody, RedriveBody, parse_redrive_id, redrive_response, redrives_response,
};
use corelog_net::http::{HttpResponse, Problem};

use super::context::{RequestContext, entry_work, offload_if_large};
use super::payloads;

/// Returns a page of dead letters.
pub(super) async fn list(
    context: &mut RequestContext,
    group: &str,
    query: &DeadLetterQuery,
) -> Result<HttpResponse, Problem> {
    let (mut page, reservation) = context.service.list_dead_letters(group, query).await?;
    let links = page.entries.iter_mut().filter_map(|entry| {
        Some((
            PayloadRef::from_headers(entry.dead_letter.message.headers.refs())?,
            &mut entry.payload_ref,
        ))
    });
    context
        .service
        .link_payloads(links, || payloads::origin(context))
        .await;
    let bytes = page.entries.iter().map(DeadLetterEntry::json_bytes).sum();
    context.response_reservation = Some(reservation);
    let topic = query.selection.topic.clone();
    Ok(offload_if_large(&context.service, bytes, move || {
        dead_letters_response(&topic, page)
    })
    .await)
}

/// Dead-letters a message for a consumer group.
pub(super) async fn create(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let request = context
        .read_json()
        .await?
        .parse::<DeadLetterBody>()?
        .validate()?;
    Ok(dead_letter_response(
        context.service.dead_letter(group, request).await?,
    ))
}

/// Starts a redrive, or counts its dead letters in a dry run.
pub(super) async fn create_redrive(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let request = context
        .read_json()
        .await?
        .parse::<RedriveBody>()?
        .validate()?;
    let service = &context.service;
    Ok(if request.dry_run {
        HttpResponse::json(200, &service.preview_redrive(group, &request).await?)
    } else {
        redrive_response(201, group, service.create_redrive(group, request).await?)
    })
}

pub(super) async fn list_redrives(
    context: &RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let redrives = context.service.list_redrives(group).await?;
    let ranges = redrives
        .iter()
        .map(|described| described.redrive.ranges.len() + 1);
    let entries = ranges.sum();
    context.reserve_entries(entries).await?;
    let group = group.to_owned();
    let encode = move || redrives_response(&group, redrives);
    Ok(offload_if_large(&context.service, entry_work(entries), encode).await)
}

pub(super) async fn describe_redrive(
    context: &RequestContext,
    group: &str,
    id: &str,
) -> Result<HttpResponse, Problem> {
    let described = context
        .service
        .describe_redrive(group, parse_redrive_id(id)?);
    Ok(redrive_response(200, group, described.await?))
}

/// Pauses, resumes or cancels a redrive.
pub(super) async fn change_redrive(
    context: &mut RequestContext,
    group: &str,
    id: &str,
    state: RedriveState,
) -> Result<HttpResponse, Problem> {
    context.read_json().await?.parse::<EmptyBody>()?;
    let changed = context
        .service
        .change_redrive(group, parse_redrive_id(id)?, state);
    Ok(redrive_response(200, group, Box::pin(changed).await?))
}
