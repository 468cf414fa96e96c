//! `/v1/topics/{topic}/schemas/{schema}`.

use corelog_net::http::limits::ENTRY_BYTES;
use corelog_net::http::schemas::schema_problem;
use corelog_net::http::{HttpResponse, Problem};
use corelog_net::operations::schemas::SchemaQuery;

use crate::http::context::{RequestContext, offload_if_large};

/// Returns a schema with its references.
pub(crate) async fn get_schema(
    context: &RequestContext,
    topic: &str,
    &id: &u32,
    &query: &SchemaQuery,
) -> Result<HttpResponse, Problem> {
    let schema = context.service.topics().schema(topic, id, query).await;
    let schema = schema.map_err(|error| schema_problem(id, error))?;
    let references = schema.references.iter();
    let reference_bytes: usize = references
        .map(|reference| reference.name.len() + reference.definition.len())
        .sum();
    let bytes = schema.definition.len() + reference_bytes;
    // Reserving before the lookup would let a slow registry hold the memory of all listings.
    context.reserve_entries(bytes / ENTRY_BYTES).await?;
    Ok(offload_if_large(&context.service, bytes, move || {
        HttpResponse::json(200, &schema)
    })
    .await)
}
