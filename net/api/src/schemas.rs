//! Lookups in the schema registry of the caller's tenant, which the broker relays.

use serde::{Deserialize, Serialize};

use crate::open::Open;
use crate::parameter::Query;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct SchemaQuery {
    /// Whether the id is that of a key. A registry with schema contexts finds the context by the subject `TOPIC-key` or `TOPIC-value`.
    #[serde(default)]
    pub key: bool,
    /// Whether to prepare the schema for decoding. A Protobuf schema gets the files that are built into registries as references.
    /// An Avro schema keeps only its structure, its field names and symbols, and its valid decimal and UUID types.
    #[serde(default)]
    pub simplified: bool,
}

impl Query for SchemaQuery {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RegisteredSchema {
    #[cfg_attr(feature = "openapi", schema(value_type = SchemaFormat))]
    pub format: Open<SchemaFormat>,
    /// The text of the schema.
    pub definition: String,
    /// All schemas that it refers to, directly or not. Each comes after its own references.
    pub references: Vec<ReferencedSchema>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReferencedSchema {
    /// An Avro type name, a Protobuf import path or a JSON Schema URL.
    pub name: String,
    pub definition: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SchemaFormat {
    Avro,
    Protobuf,
    Json,
}
