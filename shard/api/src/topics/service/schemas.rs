//! Lookups in the schema registry of the principal's tenant.

use corelog_engine::tenant::TopicAccess;
use corelog_net::operations::schemas::{RegisteredSchema, SchemaError};

use super::Topics;

impl Topics<'_> {
    /// Returns a schema to a reader of `topic`. A writer chooses the schema ids in a topic freely, so every id of the
    /// tenant's registry is allowed.
    pub async fn schema(self, topic: &str, id: u32) -> Result<RegisteredSchema, SchemaError> {
        let service = self.service;
        let authorize = || {
            service
                .topics()
                .read_for(TopicAccess::Read, topic, |_| ())
                .map_err(SchemaError::Rejected)
        };
        authorize()?;
        let relay = service
            .shard
            .settings()
            .schema_relay
            .as_ref()
            .ok_or(SchemaError::NoRegistry)?;
        let schema = relay.get(&service.principal().tenant, id).await;
        authorize()?;
        schema
    }
}
