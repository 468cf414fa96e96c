//! Constructors for JSON schemas.

use serde_json::{Map, Value, json};

/// A string of `min` to `max` characters.
pub(super) fn bounded_string(min: usize, max: usize) -> Value {
    json!({ "type": "string", "minLength": min, "maxLength": max })
}

/// An integer from `min` to `max`, inclusive.
pub(super) fn integer(min: u64, max: u64) -> Value {
    json!({ "type": "integer", "minimum": min, "maximum": max })
}

/// A non-negative `i64`, such as an offset, a count or a time in milliseconds.
pub(super) fn uint63() -> Value {
    integer(0, i64::MAX as u64)
}

/// A `u32`, such as a partition number, a broker id or a generation.
pub(super) fn uint32() -> Value {
    integer(0, u32::MAX.into())
}

pub(super) fn boolean() -> Value {
    json!({ "type": "boolean" })
}

pub(super) fn enumeration(values: &[&str]) -> Value {
    json!({ "type": "string", "enum": values })
}

/// Extends `schema` to accept null.
pub(super) fn nullable(mut schema: Value) -> Value {
    let type_name = schema.get("type").cloned();
    match type_name {
        Some(type_name) if schema.get("enum").is_none() => {
            schema["type"] = json!([type_name, "null"]);
            schema
        }
        _ => json!({ "anyOf": [schema, { "type": "null" }] }),
    }
}

pub(super) fn list(items: Value) -> Value {
    json!({ "type": "array", "items": items })
}

/// An array of `min` to `max` elements.
pub(super) fn bounded_list(items: Value, min: usize, max: usize) -> Value {
    json!({ "type": "array", "items": items, "minItems": min, "maxItems": max })
}

pub(super) fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// An object with the given members. A trailing `?` marks a member as optional.
pub(super) fn object(members: &[(&str, Value)]) -> Value {
    let mut properties = Map::new();
    let mut required = Vec::new();
    for (name, schema) in members {
        let optional = name.strip_suffix('?');
        if optional.is_none() {
            required.push(*name);
        }
        properties.insert(optional.unwrap_or(name).to_owned(), schema.clone());
    }
    let mut object = json!({ "type": "object", "properties": properties });
    if !required.is_empty() {
        object["required"] = json!(required);
    }
    object
}

/// Like [`object`], but rejects unknown members. Used for requests.
pub(super) fn closed_object(members: &[(&str, Value)]) -> Value {
    let mut object = object(members);
    object["additionalProperties"] = json!(false);
    object
}
