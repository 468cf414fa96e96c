//! `/v1/store`: checks of the object store, and restores from it.

use corelog_api::store::AbortRestoreRequest;
use corelog_net::http::{HttpResponse, Page, Problem};

use crate::http::context::RequestContext;

pub(crate) async fn list_stored_topics(
    context: &RequestContext,
    page: &Page,
) -> Result<HttpResponse, Problem> {
    let after = page.after.as_deref().unwrap_or_default();
    let store = context.service.object_store();
    let list = store.list_topics(after, page.size).await?;
    Ok(HttpResponse::json(200, &list))
}

pub(crate) async fn check_store(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let request = context.read_json().await?.parse()?;
    let progress = context.service.object_store().check(&request).await?;
    Ok(HttpResponse::json(200, &progress))
}

pub(crate) async fn restore_topic(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let request = context.read_json().await?.parse()?;
    let progress = context.service.object_store().restore(&request).await?;
    Ok(HttpResponse::json(200, &progress))
}

pub(crate) async fn abort_restore(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body: AbortRestoreRequest = context.read_json().await?.parse()?;
    context
        .service
        .object_store()
        .abort_restore(&body.topic_id)
        .await?;
    Ok(HttpResponse::no_content())
}
