//! `POST /v1/producers`.

use corelog_net::http::producers::{ProducerBody, producer_response};
use corelog_net::http::{HttpResponse, Problem};

use super::context::RequestContext;

/// Allocates a producer id, or bumps the epoch of the given producer.
pub(super) async fn init_producer(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let previous = body.parse::<ProducerBody>()?.producer()?;
    let granted = context.service.publisher().init_producer(previous).await;
    Ok(producer_response(granted?))
}
