//! `POST /v1/producers`.

use corelog_net::http::producers::{producer_response, validate_producer};
use corelog_net::http::{HttpResponse, Problem};

use crate::http::context::RequestContext;

/// Allocates a producer id, or bumps the epoch of the given producer.
pub(crate) async fn init_producer(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let previous = validate_producer(&body.parse()?)?;
    let granted = context.service.publisher().init_producer(previous).await;
    Ok(producer_response(granted?))
}
