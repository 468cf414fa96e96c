//! Dead letters and redrives, under `/v1/groups/{group}/`.

use corelog_api::dead_letters as api;
use corelog_batch::payload::PayloadRef;
use corelog_engine::share::RedriveState;
use corelog_net::http::dead_letters::{
    DeadLetterQuery, dead_letter_response, dead_letters_response, entry_json_bytes,
    validate_dead_letter,
};
use corelog_net::http::redrives::{
    EmptyRequest, RedrivePreview, discard_response, parse_redrive_id, redrive_response,
    redrive_scope, redrives_response, validate_correction, validate_discard, validate_redrive,
};
use corelog_net::http::{HttpResponse, Problem};

use super::service::RedriveCounts;
use crate::http::context::{RequestContext, entry_work, offload_if_large};
use crate::payloads;

/// Returns a page of dead letters.
pub(crate) async fn list_dead_letters(
    context: &mut RequestContext,
    group: &str,
    parameters: &api::DeadLetterQuery,
) -> Result<HttpResponse, Problem> {
    let query = DeadLetterQuery::validate(parameters)?;
    let (mut page, reservation) = context
        .service
        .dead_letters()
        .list(group, &query, entry_json_bytes)
        .await?;
    let mut urls = context.service.payloads().download_urls();
    for entry in &mut page.entries {
        if let Some(reference) = PayloadRef::from_headers(entry.dead_letter.message.headers.refs())
        {
            entry.payload_url = Some(
                urls.issue(&reference, &payloads::http::origin(context))
                    .await
                    .url,
            );
        }
    }
    let bytes = page.entries.iter().map(entry_json_bytes).sum();
    context.response_reservation = Some(reservation);
    let topic = query.selection.topic.clone();
    Ok(offload_if_large(&context.service, bytes, move || {
        dead_letters_response(&topic, page)
    })
    .await)
}

/// Dead-letters a message for a consumer group.
pub(crate) async fn dead_letter(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let request = validate_dead_letter(context.read_json().await?.parse()?)?;
    Ok(dead_letter_response(
        context
            .service
            .dead_letters()
            .create(group, request)
            .await?,
    ))
}

/// Starts a redrive, or counts its dead letters in a dry run.
pub(crate) async fn create_redrive(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let request = validate_redrive(context.read_json().await?.parse()?)?;
    let service = &context.service;
    Ok(if request.dry_run {
        preview_response(
            service
                .dead_letters()
                .preview_redrive(group, &request)
                .await?,
        )
    } else {
        redrive_response(201, group, service.redrives().create(group, request).await?)
    })
}

/// Redrives one dead letter with another payload.
pub(crate) async fn correct_dead_letter(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let request = validate_correction(body.parse()?)?;
    context
        .service
        .dead_letters()
        .correct(group, request)
        .await?;
    Ok(HttpResponse::no_content())
}

/// Discards open dead letters, or counts them in a dry run.
pub(crate) async fn discard_dead_letters(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let request = validate_discard(context.read_json().await?.parse()?)?;
    let discarded = context
        .service
        .dead_letters()
        .discard(group, &request)
        .await?;
    Ok(discard_response(&discarded, request.dry_run))
}

fn preview_response(counts: RedriveCounts) -> HttpResponse {
    let preview = RedrivePreview {
        dry_run: true,
        scope: redrive_scope(Some(counts.dead_letter_topic), &counts.ranges),
        matched: counts.matched,
        already_redriven: counts.already_redriven,
        eligible: counts.eligible,
        truncated: counts.truncated,
        dead_letters_pending: counts.pending,
    };
    HttpResponse::json(200, &preview)
}

pub(crate) async fn list_redrives(
    context: &RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let redrives = context.service.redrives().list(group).await?;
    let ranges = redrives
        .iter()
        .map(|described| described.redrive.ranges.len() + 1);
    let entries = ranges.sum();
    context.reserve_entries(entries).await?;
    let group = group.to_owned();
    let encode = move || redrives_response(&group, redrives);
    Ok(offload_if_large(&context.service, entry_work(entries), encode).await)
}

pub(crate) async fn describe_redrive(
    context: &RequestContext,
    group: &str,
    id: &str,
) -> Result<HttpResponse, Problem> {
    let described = context
        .service
        .redrives()
        .describe(group, parse_redrive_id(id)?);
    Ok(redrive_response(200, group, described.await?))
}

pub(crate) async fn pause_redrive(
    context: &mut RequestContext,
    group: &str,
    id: &str,
) -> Result<HttpResponse, Problem> {
    change_redrive(context, group, id, RedriveState::Paused).await
}

pub(crate) async fn resume_redrive(
    context: &mut RequestContext,
    group: &str,
    id: &str,
) -> Result<HttpResponse, Problem> {
    change_redrive(context, group, id, RedriveState::Running).await
}

pub(crate) async fn cancel_redrive(
    context: &mut RequestContext,
    group: &str,
    id: &str,
) -> Result<HttpResponse, Problem> {
    change_redrive(context, group, id, RedriveState::Canceled).await
}

async fn change_redrive(
    context: &mut RequestContext,
    group: &str,
    id: &str,
    state: RedriveState,
) -> Result<HttpResponse, Problem> {
    context.read_json().await?.parse::<EmptyRequest>()?;
    let changed = context
        .service
        .redrives()
        .change(group, parse_redrive_id(id)?, state);
    Ok(redrive_response(200, group, Box::pin(changed).await?))
}
