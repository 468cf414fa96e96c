//! Converts Avro data to JSON.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::error::Error;

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value;
use apache_avro::validator::{self, EnumSymbolNameValidator, RecordFieldNameValidator};
use apache_avro::{AvroResult, BigDecimal, Schema};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_api::schemas::RegisteredSchema;
use serde::ser::Error as _;
use serde::{Serialize, Serializer};
use serde_json::json;

use super::bounded_json;

/// The memory for one decoded value. A few bytes can declare an array of any length.
const VALUE_BYTES_MAX: usize = 64 << 20;
/// Limits the records, arrays, maps and scalars of one message.
const VALUES_MAX: usize = 500_000;
/// A level of the JSON can take three in the decoder: a union, the use of a named type, and a record.
const DEPTH_MAX: usize = 3 * (bounded_json::DEPTH_MAX + 1);
/// A decimal with more bytes or a larger scale is shown as bytes, because formatting takes quadratic time.
const DECIMAL_SIZE_MAX: usize = 100;

/// Accepts the field names and symbols that older versions of Avro did not check.
struct AnyName;

impl EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

pub struct AvroCodec {
    /// A record with a field for each reference, and a last one for the schema. The library would parse a list of schemas in
    /// random order, and could then miss a type that is nested in another reference.
    definitions: Box<Schema>,
}

impl AvroCodec {
    pub fn new(schema: &RegisteredSchema) -> Result<Self, String> {
        // These settings are global, and only the first call takes effect.
        apache_avro::util::max_allocation_bytes(VALUE_BYTES_MAX);
        apache_avro::util::max_decode_recursion_depth(DEPTH_MAX);
        let _ = validator::set_enum_symbol_name_validator(Box::new(AnyName));
        let _ = validator::set_record_field_name_validator(Box::new(AnyName));
        let references = schema.references.iter();
        let definitions = references.map(|reference| &reference.definition);
        let mut fields = Vec::new();
        for definition in definitions.chain([&schema.definition]) {
            let kind: serde_json::Value =
                serde_json::from_str(definition).map_err(|error| error.to_string())?;
            fields.push(json!({ "name": fields.len().to_string(), "type": kind }));
        }
        let record = json!({ "type": "record", "name": "Definitions", "fields": fields });
        let definitions = Schema::parse(record).map_err(|error| error.to_string())?;
        Ok(Self {
            definitions: Box::new(definitions),
        })
    }

    pub fn decode(&self, mut data: &[u8]) -> Result<String, Box<dyn Error>> {
        let Schema::Record(record) = &*self.definitions else {
            unreachable!("the definitions are not a record");
        };
        let schema = &record.fields.last().expect("no schema is defined").schema;
        let resolved = ResolvedSchema::new(&self.definitions)?;
        let names = &resolved.get_names().clone();
        let value = &if matches!(schema, Schema::Bytes) {
            // The serializers write such a value without its length.
            Value::Bytes(std::mem::take(&mut data).to_vec())
        } else {
            GenericDatumReader::builder(schema)
                .resolved_writer_schemata(resolved)
                .build()?
                .read_value(&mut data)?
        };
        if !data.is_empty() {
            return Err("more bytes follow the value".into());
        }
        bounded_json::to_string(|serializer| {
            Typed {
                value,
                schema,
                names,
                count: &Cell::new(0),
            }
            .serialize(serializer)
        })
    }
}

/// A value with its schema. The library's own conversion loses the order of fields and the scale of decimals.
struct Typed<'a> {
    value: &'a Value,
    schema: &'a Schema,
    names: &'a NamesRef<'a>,
    /// The values of the message that were serialized so far.
    count: &'a Cell<usize>,
}

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let typed = |value, schema| Typed {
            value,
            schema,
            names: self.names,
            count: self.count,
        };
        if !matches!(self.schema, Schema::Ref { .. } | Schema::Union(_)) {
            self.count.update(|count| count + 1);
        }
        if self.count.get() > VALUES_MAX {
            return Err(S::Error::custom(format!(
                "the message has more than {VALUES_MAX} values"
            )));
        }
        let mismatch = || S::Error::custom("the value does not match its schema");
        match (self.value, self.schema) {
            (value, Schema::Ref { name }) => {
                let schema = self.names.get(name).copied().ok_or_else(mismatch)?;
                typed(value, schema).serialize(serializer)
            }
            (Value::Union(index, value), Schema::Union(choice)) => {
                let schema = choice
                    .variants()
                    .get(*index as usize)
                    .ok_or_else(mismatch)?;
                typed(value, schema).serialize(serializer)
            }
            (Value::Record(values), Schema::Record(record)) => {
                let fields = values.iter().zip(&record.fields);
                serializer.collect_map(
                    fields.map(|((name, value), field)| (name, typed(value, &field.schema))),
                )
            }
            (Value::Array(items), Schema::Array(array)) => {
                serializer.collect_seq(items.iter().map(|item| typed(item, &array.items)))
            }
            (Value::Map(entries), Schema::Map(map)) => {
                let entries = entries
                    .iter()
                    .map(|(key, value)| (key, typed(value, &map.types)));
                BTreeMap::from_iter(entries).serialize(serializer)
            }
            (Value::Decimal(unscaled), Schema::Decimal(decimal)) => {
                let bytes = Vec::<u8>::try_from(unscaled).map_err(S::Error::custom)?;
                if bytes.len().max(decimal.scale) > DECIMAL_SIZE_MAX {
                    return serializer.serialize_str(&BASE64_STANDARD.encode(bytes));
                }
                let number = BigDecimal::new(unscaled.clone().into(), decimal.scale as i64);
                serializer.serialize_str(&number.to_plain_string())
            }
            (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => {
                serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
            }
            (Value::Float(number), _) if number.is_finite() => serializer.serialize_f32(*number),
            (Value::Float(number), _) => {
                serializer.serialize_str(non_finite_name(f64::from(*number)))
            }
            (Value::Double(number), _) if !number.is_finite() => {
                serializer.serialize_str(non_finite_name(*number))
            }
            (value, _) => serde_json::Value::try_from(value.clone())
                .map_err(S::Error::custom)?
                .serialize(serializer),
        }
    }
}

/// JSON has no such numbers, so they get the names that Protobuf uses.
fn non_finite_name(number: f64) -> &'static str {
    if number.is_nan() {
        "NaN"
    } else if number > 0.0 {
        "Infinity"
    } else {
        "-Infinity"
    }
}
