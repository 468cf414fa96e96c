//! Reduces Avro schemas to what a reader with the writer's schema needs.
//!
//! Registries keep serving schemas that today's parsers reject, and each parser rejects others: names with a hyphen,
//! invalid defaults, aliases or logical types, and types that two references define. None of that affects the encoding.
//! Parsers also expand nested defaults in exponential time.
//!
//! Invariant: the result encodes every value as the original does, and has the same field names and enum symbols.

use std::collections::BTreeMap;

use corelog_api::schemas::RegisteredSchema;
use serde_json::{Value, json};

const PRIMITIVES: [&str; 8] = [
    "null", "boolean", "int", "long", "float", "double", "bytes", "string",
];

/// A namespace is copied into the full name of everything in its scope.
const NAME_BYTES_MAX: usize = 512;

const UUID_BYTES: u64 = 16;

/// Rewrites the definitions of `schema` and of its references.
pub(super) fn simplify(schema: &mut RegisteredSchema) -> Result<(), String> {
    let mut types = NamedTypes::default();
    let references = schema.references.iter_mut();
    let definitions = references.map(|reference| &mut reference.definition);
    for definition in definitions.chain([&mut schema.definition]) {
        // The parser limits the depth, and with it the recursion of `reduce`.
        let original = serde_json::from_str(definition).map_err(|error| error.to_string())?;
        *definition = types.reduce(&original, "")?.to_string();
    }
    Ok(())
}

/// The records, enums and fixed types so far. Their names are not part of the data, so each is replaced by a number.
#[derive(Default)]
struct NamedTypes {
    /// The new name by the namespace and the name. A later definition hides an earlier one.
    names: BTreeMap<(String, String), String>,
    count: usize,
}

impl NamedTypes {
    fn reduce(&mut self, schema: &Value, namespace: &str) -> Result<Value, String> {
        match schema {
            Value::String(name) => self.find(name, namespace).map(Value::from),
            // No data has such a type, but it can be a branch that is never taken.
            Value::Array(branches) if branches.is_empty() => Ok(json!(["null"])),
            Value::Array(branches) => branches
                .iter()
                .map(|branch| self.reduce(branch, namespace))
                .collect(),
            Value::Object(_) => self.reduce_object(schema, namespace),
            _ => Err("a type is missing, or is not a name, an object or a union".into()),
        }
    }

    fn reduce_object(&mut self, schema: &Value, namespace: &str) -> Result<Value, String> {
        Ok(match schema["type"].as_str() {
            Some("record" | "error") => {
                let (name, namespace) = self.define(schema, namespace)?;
                let fields = list(schema, "fields")?.iter().map(|field| {
                    let name = field["name"].as_str().ok_or("a field has no name")?;
                    let kind = self.reduce(&field["type"], namespace)?;
                    Ok(object([("name", name.into()), ("type", kind)]))
                });
                let fields = fields.collect::<Result<_, String>>()?;
                object([
                    ("type", "record".into()),
                    ("name", name.into()),
                    ("fields", fields),
                ])
            }
            Some("enum") => {
                let (name, _) = self.define(schema, namespace)?;
                // As for an empty union.
                let symbols = match list(schema, "symbols")? {
                    [] => json!([""]),
                    symbols => symbols.into(),
                };
                json!({ "type": "enum", "name": name, "symbols": symbols })
            }
            Some("fixed") => {
                let (name, _) = self.define(schema, namespace)?;
                let fixed = json!({ "type": "fixed", "name": name, "size": schema["size"] });
                with_logical_type(fixed, schema)
            }
            Some("bytes") => with_logical_type(json!({ "type": "bytes" }), schema),
            Some("array") => {
                let items = self.reduce(&schema["items"], namespace)?;
                object([("type", "array".into()), ("items", items)])
            }
            Some("map") => {
                let values = self.reduce(&schema["values"], namespace)?;
                object([("type", "map".into()), ("values", values)])
            }
            _ => self.reduce(&schema["type"], namespace)?,
        })
    }

    /// Returns the new name of the type, and the namespace of the types within it.
    fn define<'s>(
        &mut self,
        schema: &'s Value,
        enclosing: &'s str,
    ) -> Result<(String, &'s str), String> {
        let name = schema["name"].as_str().ok_or("a type has no name")?;
        let namespace = schema["namespace"].as_str().unwrap_or(enclosing);
        let (namespace, name) = qualify(name, namespace)?;
        let new_name = format!("T{}", self.count);
        self.count += 1;
        self.names
            .insert((namespace.into(), name.into()), new_name.clone());
        Ok((new_name, namespace))
    }

    fn find<'s>(&'s self, name: &'s str, enclosing: &str) -> Result<&'s str, String> {
        if PRIMITIVES.contains(&name) {
            return Ok(name);
        }
        // Avro's Java library also finds a type without a namespace from within one.
        for enclosing in [enclosing, ""] {
            let (namespace, name) = qualify(name, enclosing)?;
            if let Some(new_name) = self.names.get(&(namespace.into(), name.into())) {
                return Ok(new_name);
            }
        }
        Err(format!("the type {name} is not defined"))
    }
}

/// Splits a full name. Any other name is in `namespace`.
fn qualify<'s>(name: &'s str, namespace: &'s str) -> Result<(&'s str, &'s str), String> {
    if name.len().max(namespace.len()) > NAME_BYTES_MAX {
        return Err(format!("a name exceeds {NAME_BYTES_MAX} bytes"));
    }
    Ok(name.rsplit_once('.').unwrap_or((namespace, name)))
}

fn list<'s>(schema: &'s Value, key: &str) -> Result<&'s [Value], String> {
    let items = schema[key].as_array().map(Vec::as_slice);
    items.ok_or_else(|| format!("a type has no list of {key}"))
}

/// Unlike `json!`, this does not copy the nested types again at each level.
fn object<const N: usize>(fields: [(&str, Value); N]) -> Value {
    fields.into_iter().collect()
}

/// Keeps the logical types that change how bytes are shown. The specification has a reader ignore an invalid one.
fn with_logical_type(mut reduced: Value, original: &Value) -> Value {
    let scale = original.get("scale").map_or(Some(0), Value::as_u64);
    let digits = original["precision"].as_u64().zip(scale);
    match (original["logicalType"].as_str(), digits) {
        (Some("decimal"), Some((precision, scale))) if precision >= scale.max(1) => {
            reduced["logicalType"] = "decimal".into();
            reduced["precision"] = precision.into();
            reduced["scale"] = scale.into();
        }
        (Some("uuid"), _) if reduced["size"] == UUID_BYTES => {
            reduced["logicalType"] = "uuid".into();
        }
        _ => {}
    }
    reduced
}
