//! The errors of `/v1/topics/{topic}/schemas/{schema}`.

use super::problem::{HttpError, Problem};
use crate::operations::schemas::SchemaError;

/// Converts the error of a lookup of the schema `id`.
pub fn schema_problem(id: u32, error: SchemaError) -> Problem {
    match error {
        SchemaError::Rejected(rejection) => rejection.into(),
        SchemaError::NoRegistry => {
            Problem::invalid("the tenant has no schema registry; set schema_registry_url")
                .with_kind(HttpError::NoSchemaRegistry)
        }
        SchemaError::NotFound => Problem::invalid(format!("the registry has no schema {id}"))
            .with_kind(HttpError::NoSuchSchema),
        SchemaError::Failed(reason) => {
            Problem::invalid(reason).with_kind(HttpError::SchemaRegistryFailed)
        }
    }
}
