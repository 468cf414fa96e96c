//! Placeholders for the schemas that depend on a broker's limits, settings and errors.
//!
//! The generator of the OpenAPI document in `corelog-net` replaces each placeholder with its definition.

use serde_json::Value;
use utoipa::PartialSchema;
use utoipa::openapi::schema::SchemaType;
use utoipa::openapi::{ObjectBuilder, RefOr, Schema};

/// The keyword of a placeholder. Its value is the name of the definition.
pub const PLACEHOLDER: &str = "x-placeholder";

/// Declares placeholders for use with `#[schema(value_type = ...)]`.
macro_rules! placeholders {
    ($($name:ident),* $(,)?) => {$(
        pub struct $name;

        placeholder_schema!($name);
    )*};
}

/// Makes the schema of a type the placeholder with its name.
macro_rules! placeholder_schema {
    ($name:ident) => {
        impl utoipa::ToSchema for $name {}

        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                $crate::schema::placeholder(stringify!($name))
            }
        }
    };
}
pub(crate) use placeholder_schema;

placeholders! {
    Base64, ClusterSettingChanges, GroupSettingChanges, GroupSettings, HeaderName, ItemProblemType, LeaseDuration, MessageId, PageSize,
    PartitionCount, PartitionIndex, PayloadSize, ProblemExtensions, ProblemType, PublishHeaders, QualifiedTopicName,
    QueryHeaders, Receipts, SessionTimeout, Sha256, TenantName, TopicName, TopicSettingChanges,
    TopicSettings, Uint64, UserName, Weight,
}

/// The schema of `T`, for use with `#[schema(schema_with = ...)]`.
pub fn inline<T: PartialSchema>() -> RefOr<Schema> {
    T::schema()
}

pub(crate) fn placeholder(name: &str) -> RefOr<Schema> {
    let keywords = [(PLACEHOLDER.to_owned(), Value::from(name))];
    let object = ObjectBuilder::new().schema_type(SchemaType::AnyValue);
    object
        .extensions(Some(keywords.into_iter().collect()))
        .into()
}
