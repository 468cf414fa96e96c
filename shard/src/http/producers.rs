//! `POST /v1/producers`.

use corelog_engine::admission::{Action, RequestClass};
use corelog_net::http::producers::{ProducerBody, producer_response};
use corelog_net::http::{HttpResponse, Problem, parse_body};

use super::context::RequestContext;
use super::topics::rejection_problem;

/// Allocates a producer id, or bumps the epoch of the given producer.
pub(super) async fn init(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseCluster)?;
    context.admit(RequestClass::Other)?;
    let body = context.read_body(1).await?;
    let previous = parse_body::<ProducerBody>(&body)?.producer()?;
    let granted = context.shard.init_producer(previous).await;
    Ok(producer_response(granted.map_err(rejection_problem)?))
}
