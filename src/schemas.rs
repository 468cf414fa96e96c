//! Shows keys and values in the Confluent framing as JSON (`docs/schemas.md`).
//!
//! A frame is a zero byte, a big-endian schema id of four bytes, and the encoded data. Producers choose both the data
//! and the schemas, so every failure, including a panic in a library, is only a reason to print the bytes instead.
//!
//! The broker simplifies each schema, so the differences between registries concern neither this module nor the console. The
//! console has the same limits (`console/src/schemas/limits.js`). The tests of both read `tests/data/schema_frames.json` and
//! `tests/data/hostile_frames.json`.

mod avro;
mod bounded_json;
mod keys;
mod protobuf;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_api::messages::Message;
use corelog_api::operations;
use corelog_api::schemas::{RegisteredSchema, SchemaFormat};
use corelog_client::admin::{AdminClient, AdminError};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

pub use self::keys::Key;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::bytes_text;

const DATA_BYTES_MAX: usize = 1 << 20;
const REASON_CHARS_MAX: usize = 300;
const CACHED_SCHEMAS_MAX: usize = 256;
/// Failed lookups are remembered for this long.
const FAILURE_WINDOW: Duration = Duration::from_secs(30);
/// Limits on the failed lookups of one window. Other binary data can look like frames with arbitrary ids.
const FAILURES_MAX: usize = 100;
const FAILURE_TIME_MAX: Duration = Duration::from_secs(5);
/// Failures are noted for up to this many schemas.
const NOTES_MAX: usize = 20;
/// The schema parsers are recursive. Only the pages that they touch use memory.
const PARSER_STACK_BYTES: usize = 256 << 20;

/// The part of a message that has a frame.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessagePart {
    Key,
    Value,
}

/// Identifies a schema. In a registry with schema contexts, the meaning of an id depends on the topic and the part.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SchemaAddress {
    topic: String,
    part: MessagePart,
    id: u32,
}

/// A key or value in the Confluent framing.
pub struct Frame<'a> {
    pub schema: SchemaAddress,
    data: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Ids start at 1, so a small integer of eight bytes is not a frame.
    pub fn parse(topic: &str, part: MessagePart, bytes: &'a [u8]) -> Option<Self> {
        let (id, data) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
        let id = u32::try_from(i32::from_be_bytes(*id))
            .ok()
            .filter(|id| *id > 0)?;
        let topic = topic.to_owned();
        let schema = SchemaAddress { topic, part, id };
        Some(Self { schema, data })
    }
}

/// The result for one frame.
#[derive(Debug)]
pub struct Decoded {
    pub schema_id: u32,
    /// One line of JSON, or the reason why there is none.
    pub json: Result<String, String>,
}

impl Serialize for Decoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let parse =
            |text: String| serde_json::from_str::<Value>(&text).map_err(|error| error.to_string());
        let object = match self.json.clone().and_then(parse) {
            Ok(value) => json!({ "schema_id": self.schema_id, "json": value }),
            Err(reason) => json!({ "schema_id": self.schema_id, "error": reason }),
        };
        object.serialize(serializer)
    }
}

/// A parsed schema.
pub enum Codec {
    Avro(avro::AvroCodec),
    Protobuf(protobuf::ProtobufCodec),
    Json,
}

/// The result of [`Codec::load`]. It is `Ok(None)` if there is no registry.
pub type Loaded = Result<Option<Codec>, String>;

impl Codec {
    /// Gets a schema from a broker and parses it. It blocks.
    pub fn load(admin: &AdminClient, address: &SchemaAddress) -> Loaded {
        let lookup = operations::get_schema(&address.topic, address.id)
            .with_parameter("key", &(address.part == MessagePart::Key).to_string())
            .with_parameter("simplified", "true");
        let schema = match admin.call(&lookup) {
            Ok(schema) => schema,
            Err(AdminError::Rejected(problem)) if problem.kind == "no_schema_registry" => {
                return Ok(None);
            }
            Err(error) => return Err(Failure::from(error).message),
        };
        let parser = thread::Builder::new()
            .stack_size(PARSER_STACK_BYTES)
            .spawn(move || Self::parse(schema));
        match parser.map_err(|error| error.to_string())?.join() {
            Ok(Ok(codec)) => Ok(Some(codec)),
            Ok(Err(reason)) => Err(format!("invalid schema: {reason}")),
            Err(_) => Err("invalid schema".into()),
        }
    }

    fn parse(schema: RegisteredSchema) -> Result<Self, String> {
        match schema.format.known() {
            Some(SchemaFormat::Avro) => avro::AvroCodec::new(&schema).map(Self::Avro),
            Some(SchemaFormat::Protobuf) => {
                protobuf::ProtobufCodec::new(schema).map(Self::Protobuf)
            }
            Some(SchemaFormat::Json) => Ok(Self::Json),
            None => Err(format!(
                "this version cannot read the format {}",
                schema.format
            )),
        }
    }

    fn decode(&self, data: &[u8]) -> Result<String, String> {
        if data.len() > DATA_BYTES_MAX {
            return Err(format!("the data exceeds {DATA_BYTES_MAX} bytes"));
        }
        let decode = || match self {
            Self::Avro(codec) => codec.decode(data),
            Self::Protobuf(codec) => codec.decode(data),
            Self::Json => {
                bounded_json::check_depth(data)?;
                serde_json::from_slice::<Value>(data)?;
                // The original text keeps the order of fields and all digits. These characters cannot be in its strings.
                Ok(str::from_utf8(data)?.replace(['\n', '\r', '\t'], ""))
            }
        };
        match catch_unwind(AssertUnwindSafe(decode)) {
            Ok(result) => result.map_err(|error| format!("invalid data: {error}")),
            Err(_) => Err("invalid data".into()),
        }
    }
}

/// The schemas that were loaded, and the lookups that failed recently.
#[derive(Default)]
pub struct SchemaCache {
    codecs: BTreeMap<SchemaAddress, Codec>,
    has_no_registry: bool,
    failures: BTreeMap<SchemaAddress, String>,
    first_failure: Option<Instant>,
    /// The time that the lookups in `failures` took.
    failure_time: Duration,
    noted: BTreeSet<u32>,
}

impl SchemaCache {
    /// Whether the caller should load this schema before it decodes a frame.
    pub fn needs(&mut self, schema: &SchemaAddress) -> bool {
        if self.has_no_registry || self.codecs.contains_key(schema) {
            return false;
        }
        if self
            .first_failure
            .take_if(|at| at.elapsed() >= FAILURE_WINDOW)
            .is_some()
        {
            self.failures.clear();
            self.failure_time = Duration::ZERO;
        }
        !self.failures.contains_key(schema)
            && self.failures.len() < FAILURES_MAX
            && self.failure_time < FAILURE_TIME_MAX
    }

    /// Stores the result of a lookup that took `elapsed`.
    pub fn insert(&mut self, schema: SchemaAddress, loaded: Loaded, elapsed: Duration) {
        match loaded {
            Ok(Some(codec)) => {
                if self.codecs.len() >= CACHED_SCHEMAS_MAX {
                    self.codecs.pop_first();
                }
                self.codecs.insert(schema, codec);
            }
            Ok(None) => self.has_no_registry = true,
            Err(reason) => {
                self.failures.insert(schema, reason);
                self.first_failure.get_or_insert_with(Instant::now);
                self.failure_time += elapsed;
            }
        }
    }

    /// Explains once for each schema why a frame is printed as bytes.
    pub fn note_failure(&mut self, Decoded { schema_id, json }: &Decoded, output: Output) {
        if let Err(reason) = json
            && self.noted.len() < NOTES_MAX
            && self.noted.insert(*schema_id)
        {
            output.note(&format!("printing bytes for schema {schema_id}: {reason}"));
        }
    }

    /// Returns `None` if there is no registry.
    pub fn decode(&self, Frame { schema, data }: Frame<'_>) -> Option<Decoded> {
        let json = match (self.codecs.get(&schema), self.failures.get(&schema)) {
            (Some(codec), _) => codec.decode(data),
            _ if self.has_no_registry => return None,
            (None, Some(reason)) => Err(reason.clone()),
            (None, None) => Err("lookups are paused because others have failed".into()),
        };
        // A reason can quote the schema or the data.
        let json = json.map_err(|reason| format!("{reason:.REASON_CHARS_MAX$}"));
        Some(Decoded {
            schema_id: schema.id,
            json,
        })
    }
}

/// Decodes the messages of the HTTP API. It blocks while it loads a schema.
pub struct SchemaDecoder {
    admin: AdminClient,
    cache: RefCell<SchemaCache>,
}

impl SchemaDecoder {
    pub fn new(admin: AdminClient) -> Self {
        Self {
            admin,
            cache: RefCell::default(),
        }
    }

    /// Decodes the key and the payload of the message in `item`. The caller must be allowed to read `topic`.
    pub fn attach<T>(
        &self,
        topic: &str,
        item: T,
        message: impl Fn(&T) -> &Message,
    ) -> WithDecoded<T> {
        let message = message(&item);
        WithDecoded {
            message_key_decoded: self.decode(
                topic,
                MessagePart::Key,
                message.message_key.as_deref(),
                message.message_key_base64.as_deref(),
            ),
            payload_decoded: self.decode(
                topic,
                MessagePart::Value,
                message.payload.as_deref(),
                message.payload_base64.as_deref(),
            ),
            item,
        }
    }

    /// Like [`Self::attach`], for an item that has only a key.
    pub fn attach_key<T>(&self, topic: &str, key: &Key, item: T) -> WithDecoded<T> {
        WithDecoded {
            message_key_decoded: self.decode(
                topic,
                MessagePart::Key,
                key.text.as_deref(),
                key.base64.as_deref(),
            ),
            payload_decoded: None,
            item,
        }
    }

    /// Decodes a field that the API returns as text or in base64. A frame can be valid UTF-8.
    pub fn decode(
        &self,
        topic: &str,
        part: MessagePart,
        text: Option<&str>,
        base64: Option<&str>,
    ) -> Option<Decoded> {
        let binary = base64.and_then(|encoded| BASE64_STANDARD.decode(encoded).ok());
        self.decode_bytes(topic, part, binary.as_deref().or(text.map(str::as_bytes))?)
    }

    /// Decodes bytes for an output format that has no room for the reason of a failure.
    pub fn decode_or_note(
        &self,
        topic: &str,
        part: MessagePart,
        bytes: &[u8],
        output: Output,
    ) -> Option<Decoded> {
        let decoded = self.decode_bytes(topic, part, bytes)?;
        self.cache.borrow_mut().note_failure(&decoded, output);
        Some(decoded)
    }

    fn decode_bytes(&self, topic: &str, part: MessagePart, bytes: &[u8]) -> Option<Decoded> {
        let frame = Frame::parse(topic, part, bytes)?;
        let mut cache = self.cache.borrow_mut();
        if cache.needs(&frame.schema) {
            let started_at = Instant::now();
            let loaded = Codec::load(&self.admin, &frame.schema);
            cache.insert(frame.schema.clone(), loaded, started_at.elapsed());
        }
        cache.decode(frame)
    }
}

/// An item with a message. It dereferences to the item, and adds the decoded fields to its JSON.
#[derive(Serialize)]
pub struct WithDecoded<T> {
    #[serde(flatten)]
    item: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_key_decoded: Option<Decoded>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_decoded: Option<Decoded>,
}

impl<T> Deref for WithDecoded<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.item
    }
}

/// Like [`bytes_text`], but shows the JSON of a frame, or its bytes with the reason.
pub fn decoded_text(decoded: Option<&Decoded>, text: Option<&str>, base64: Option<&str>) -> String {
    let Some(Decoded { schema_id, json }) = decoded else {
        return bytes_text(text, base64);
    };
    json.clone().unwrap_or_else(|reason| {
        let encoded = base64.map_or_else(
            || BASE64_STANDARD.encode(text.unwrap_or_default()),
            str::to_owned,
        );
        format!("{encoded} (base64; schema {schema_id}: {reason})")
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_net::operations::schemas::simplify;
    use corelog_steps::schemas::expand;

    use super::*;

    fn decode_case(case: &Value) -> Result<String, String> {
        let text = |field: &str| expand(&case[field]);
        let schema =
            json!({ "format": case["format"], "definition": text("schema"), "references": [] });
        let data = Vec::from_iter(text("data").chars().map(|byte| u8::try_from(byte).unwrap()));
        let mut schema = serde_json::from_value(schema).unwrap();
        simplify(&mut schema)?;
        Codec::parse(schema)
            .map_err(|reason| format!("invalid schema: {reason}"))?
            .decode(&data)
    }

    #[test]
    fn hostile_frames_meet_the_same_limits_as_in_the_console() {
        let file: Value =
            serde_json::from_str(include_str!("../tests/data/hostile_frames.json")).unwrap();
        let check_cases = move || {
            let mut mismatches = Vec::new();
            for case in file["cases"].as_array().unwrap() {
                let result = decode_case(case).map(|json| json.len());
                let is_expected = match (&result, case["error"].as_str()) {
                    (Ok(bytes), _) => case["json_bytes"] == *bytes,
                    (Err(reason), Some(expected)) => reason.contains(expected),
                    (Err(_), None) => false,
                };
                if !is_expected {
                    mismatches.push(format!("{}: {result:?}", case["name"]));
                }
            }
            assert!(mismatches.is_empty(), "{mismatches:#?}");
        };
        // The commands decode on the main thread, which has a larger stack than a test.
        let main = thread::Builder::new().stack_size(8 << 20);
        main.spawn(check_cases).unwrap().join().unwrap();
    }

    #[test]
    fn short_values_and_small_integers_are_not_frames() {
        for bytes in [&b""[..], &[0, 0, 0, 7], &7_u64.to_be_bytes(), b"hello"] {
            assert!(
                Frame::parse("t", MessagePart::Value, bytes).is_none(),
                "{bytes:?}"
            );
        }
    }

    #[test]
    fn many_or_slow_failures_pause_lookups() {
        for (count, elapsed) in [(FAILURES_MAX as u32, Duration::ZERO), (1, FAILURE_TIME_MAX)] {
            let mut cache = SchemaCache::default();
            let address = |id| SchemaAddress {
                topic: "t".into(),
                part: MessagePart::Value,
                id,
            };
            for schema in (0..count).map(address) {
                assert!(cache.needs(&schema));
                cache.insert(schema.clone(), Err(String::new()), elapsed);
                assert!(!cache.needs(&schema));
            }
            assert!(!cache.needs(&address(count)));
        }
    }
}
