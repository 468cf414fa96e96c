//! The request body and response semantics of `POST /v1/topics/{topic}/messages:publish`.
//!
//! A malformed request is rejected with 400, and nothing is stored. This covers invalid JSON or
//! base64, a missing or duplicate payload, a reserved header name, an incomplete producer identity,
//! and an idempotent producer's message without `partition` and `sequence`. The error detail
//! identifies the message.
//!
//! Other errors reject only the affected message: a record larger than `INLINE_BYTES_MAX`, an
//! unknown partition, a timestamp too far in the future, or no key in a compacted topic.
//! With a producer id, a rejected message
//! leaves a sequence gap, so all later messages for that partition in the request are rejected with
//! `out_of_order_sequence_number`. Otherwise, a producer that is new to the partition could start
//! after the gap.
//!
//! The response has one entry per message, in request order. Its `status` is `stored`, `duplicate` (a
//! duplicate of a stored message), `rejected` (not stored; see `error`) or `unknown` (possibly
//! stored, after a timeout or disk failure). The HTTP status is 200 if at least one message is
//! `stored` or `duplicate`, and `failed` counts the others. Otherwise, the response is a problem with
//! the status of the first error and the entries in `messages`.
//!
//! A non-JSON body is the raw payload of one message ([`PublishBody::from_raw_payload`]). Query
//! parameters supply the other fields.
//!
//! `message_id` is stored in the record header `corelog.message-id`. If it is omitted, the broker
//! generates 32 hex digits. The entry for a duplicate includes the id only if the request supplied
//! it, because a generated id would differ from the one already in the log.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use corelog_engine::ids::Producer;
use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::body::{Field, Text};
use super::limits::MESSAGE_HEADERS_MAX;
#[cfg(test)]
use super::limits::PUBLISH_MESSAGES_MAX;
#[cfg(test)]
use super::openapi::schema;
use super::problem::Problem;
use super::query::MessageParameters;

/// A publish request.
///
/// Strings are borrowed from the request body.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = PublishRequest))]
#[serde(deny_unknown_fields)]
pub struct PublishBody<'a> {
    #[serde(borrow)]
    #[cfg_attr(test, schema(schema_with = schema::list::<PublishMessage, 1, PUBLISH_MESSAGES_MAX>))]
    pub(super) messages: Vec<PublishMessage<'a>>,
    producer_id: Option<u64>,
    #[cfg_attr(test, schema(maximum = 32767))]
    producer_epoch: Option<u16>,
}

impl<'a> PublishBody<'a> {
    /// Creates a single-message request from a raw payload and the query parameters.
    pub fn from_raw_payload(parameters: &'a MessageParameters, payload: &'a [u8]) -> Self {
        let text = |text: &'a String| Field::Text(Text(Cow::Borrowed(text)));
        let optional_text =
            |field: &'a Option<String>| field.as_ref().map(text).unwrap_or_default();
        let headers = parameters
            .headers
            .iter()
            .map(|(name, value)| MessageHeader {
                name: Text(Cow::Borrowed(name)),
                value: text(value),
                value_base64: Field::Absent,
            });
        let message = PublishMessage {
            message_key: optional_text(&parameters.message_key),
            message_id: optional_text(&parameters.message_id),
            headers: Headers(headers.collect()),
            payload_bytes: Some(payload),
            partition: parameters.partition,
            created_at_ms: parameters.created_at_ms,
            delay_ms: parameters.delay_ms,
            deliver_at_ms: parameters.deliver_at_ms,
            ..PublishMessage::default()
        };
        Self {
            messages: vec![message],
            producer_id: None,
            producer_epoch: None,
        }
    }

    /// Like [`Self::from_raw_payload`], for a payload that was uploaded to the object store.
    pub fn from_upload(parameters: &'a MessageParameters, upload_id: &'a str) -> Self {
        let mut body = Self::from_raw_payload(parameters, &[]);
        for message in &mut body.messages {
            message.payload_bytes = None;
            message.upload_id = Field::Text(Text(Cow::Borrowed(upload_id)));
        }
        body
    }

    /// Returns the number of messages.
    pub fn message_count(&self) -> usize {
        self.messages.len()
    }

    /// Returns the producer id and epoch, if specified.
    pub(super) fn producer(&self) -> Result<Option<Producer>, Problem> {
        super::producers::producer(self.producer_id, self.producer_epoch)
    }
}

/// One message of a publish.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct PublishMessage<'a> {
    /// The topic of a message in a transaction.
    #[serde(borrow)]
    #[cfg_attr(test, schema(value_type = Option<String>))]
    pub(super) topic: Option<Text<'a>>,
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = Option<String>))]
    pub(super) message_key: Field<'a>,
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = Option<schema::Base64>))]
    pub(super) message_key_base64: Field<'a>,
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = Option<schema::MessageId>))]
    pub(super) message_id: Field<'a>,
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = Option<schema::PublishHeaders>))]
    pub(super) headers: Headers<'a>,
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = Option<String>))]
    pub(super) payload: Field<'a>,
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = Option<schema::Base64>))]
    pub(super) payload_base64: Field<'a>,
    /// The id of a completed upload, in place of a payload.
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = String))]
    pub(super) upload_id: Field<'a>,
    /// The raw payload of a non-JSON request.
    #[serde(skip)]
    pub(super) payload_bytes: Option<&'a [u8]>,
    pub(super) partition: Option<u32>,
    #[cfg_attr(test, schema(maximum = 2147483647))]
    pub(super) sequence: Option<u32>,
    pub(super) created_at_ms: Option<u64>,
    pub(super) delay_ms: Option<u64>,
    pub(super) deliver_at_ms: Option<u64>,
}

/// Record headers in request order. Accepts an object that maps names to strings, or a list of
/// objects, which allows duplicate names and non-UTF-8 values.
#[derive(Debug, Default)]
pub(super) struct Headers<'a>(pub(super) Vec<MessageHeader<'a>>);

/// One record header in the list form.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = PublishHeader))]
#[serde(deny_unknown_fields)]
pub(super) struct MessageHeader<'a> {
    #[serde(borrow)]
    #[cfg_attr(test, schema(value_type = schema::HeaderName))]
    pub(super) name: Text<'a>,
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = Option<String>))]
    pub(super) value: Field<'a>,
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = Option<schema::Base64>))]
    pub(super) value_base64: Field<'a>,
}

impl<'de: 'a, 'a> Deserialize<'de> for Headers<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct HeadersVisitor<'a>(PhantomData<Headers<'a>>);
        impl<'de: 'a, 'a> Visitor<'de> for HeadersVisitor<'a> {
            type Value = Headers<'a>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(
                    f,
                    "at most {MESSAGE_HEADERS_MAX} headers: an object of names to strings, or a list of \
                     {{name, value}} and {{name, value_base64}}"
                )
            }
            fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
                Ok(Headers::default())
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut headers = Vec::new();
                while let Some((name, value)) = map.next_entry()? {
                    headers.push(MessageHeader {
                        name,
                        value,
                        value_base64: Field::Absent,
                    });
                }
                Ok(Headers(headers))
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
                let mut headers = Vec::new();
                while let Some(header) = list.next_element()? {
                    headers.push(header);
                }
                Ok(Headers(headers))
            }
        }
        deserializer.deserialize_any(HeadersVisitor(PhantomData))
    }
}
