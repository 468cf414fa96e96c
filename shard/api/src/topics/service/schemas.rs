//! Lookups in the schema registry of the principal's tenant.

use corelog_engine::tenant::TopicAccess;
use corelog_net::operations::schemas::{RegisteredSchema, SchemaError, SchemaQuery, SchemaRequest};

use super::Topics;

impl Topics<'_> {
    /// Returns a schema to a reader of `topic`. A writer chooses the schema ids in a topic freely, so every id of the
    /// tenant's registry is allowed.
    pub async fn schema(
        self,
        topic: &str,
        id: u32,
        query: SchemaQuery,
    ) -> Result<RegisteredSchema, SchemaError> {
        let service = self.service;
        let authorize = || {
            service
                .topics()
                .read_for(TopicAccess::Read, topic, |topic| topic.name.clone())
                .map_err(SchemaError::Rejected)
        };
        let topic = authorize()?;
        let relay = service
            .shard
            .settings()
            .schema_relay
            .as_ref()
            .ok_or(SchemaError::NoRegistry)?;
        let request = SchemaRequest { topic, id, query };
        let schema = relay.get(&service.principal().tenant, request).await;
        authorize()?;
        schema
    }
}
