//! `POST /v1/producers`.

use corelog_net::http::producers::{ProducerBody, producer_response};
use corelog_net::http::{HttpResponse, Problem, parse_body};

use super::context::RequestContext;

/// Allocates a producer id, or bumps the epoch of the given producer.
pub(super) async fn init(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body = context.read_body(1).await?;
    let previous = parse_body::<ProducerBody>(&body)?.producer()?;
    let granted = context.service.init_producer(previous).await;
    Ok(producer_response(granted?))
}
