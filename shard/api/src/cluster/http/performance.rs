//! `/v1/broker`: the latencies, the resource usage and the diagnostics of this broker.

use corelog_net::http::{HttpResponse, Problem};
use corelog_net::operations::performance::LatencyQuery;

use crate::http::context::RequestContext;

pub(crate) async fn describe_latency(
    context: &RequestContext,
    query: &LatencyQuery,
) -> Result<HttpResponse, Problem> {
    let performance = context.service.performance();
    let latency = performance.latency(query.tenant.as_deref()).await?;
    Ok(HttpResponse::json(200, &latency))
}

pub(crate) async fn describe_resources(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let resources = context.service.performance().resources().await?;
    Ok(HttpResponse::json(200, &resources))
}

pub(crate) async fn describe_diagnostics(
    context: &RequestContext,
) -> Result<HttpResponse, Problem> {
    let diagnostics = context.service.performance().diagnostics().await?;
    Ok(HttpResponse::json(200, &diagnostics))
}
