//! `/v1/store`: checks of the object store, and restores from it.

use corelog_net::http::{HttpResponse, Page, Problem};

use super::context::RequestContext;

/// `GET /v1/store/topics`.
pub(super) async fn list(context: &RequestContext, page: &Page) -> Result<HttpResponse, Problem> {
    let topics = context.service.list_stored_topics(page).await?;
    Ok(HttpResponse::json(200, &topics))
}

/// `POST /v1/store:check`.
pub(super) async fn check(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?.parse()?;
    let progress = context.service.check_store(&body).await?;
    Ok(HttpResponse::json(200, &progress))
}

/// `POST /v1/store:restore`.
pub(super) async fn restore(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?.parse()?;
    let progress = context.service.restore_topic(&body).await?;
    Ok(HttpResponse::json(200, &progress))
}
