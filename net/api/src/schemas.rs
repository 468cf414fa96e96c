//! Lookups in the schema registry of the caller's tenant, which the broker relays.

use serde::{Deserialize, Serialize};

use crate::open::Open;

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
