//! Publishing, and the ids of idempotent producers.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::MapDeserializer;
use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};

use crate::field::{Field, Text};
use crate::open::Open;
use crate::parameter::{InvalidTarget, Query, Target, integer, invalid_query};
use crate::problem::ItemProblem;
#[cfg(feature = "openapi")]
use crate::schema;
use crate::topics::Durability;

/// A publish request.
///
/// Strings are borrowed from the request body.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PublishRequest<'a> {
    #[serde(borrow)]
    pub messages: Vec<PublishMessage<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub producer_id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(maximum = 32767))]
    pub producer_epoch: Option<u16>,
}

/// One message of a publish.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PublishMessage<'a> {
    /// The topic of a message in a transaction.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub topic: Option<Text<'a>>,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub message_key: Field<'a>,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Base64>))]
    pub message_key_base64: Field<'a>,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::MessageId>))]
    pub message_id: Field<'a>,
    #[serde(borrow, default, skip_serializing_if = "Headers::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::PublishHeaders>))]
    pub headers: Headers<'a>,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub payload: Field<'a>,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Base64>))]
    pub payload_base64: Field<'a>,
    /// The id of a completed upload, in place of a payload.
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub upload_id: Field<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(maximum = 2147483647))]
    pub sequence: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver_at_ms: Option<u64>,
}

/// Record headers in request order. Accepts an object that maps names to strings, or a list of
/// objects, which allows duplicate names and non-UTF-8 values.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Headers<'a>(pub Vec<PublishHeader<'a>>);

/// One record header in the list form.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PublishHeader<'a> {
    #[serde(borrow)]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::HeaderName))]
    pub name: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub value: Field<'a>,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Base64>))]
    pub value_base64: Field<'a>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PublishResponse<'a> {
    pub messages: Vec<PublishResult<'a>>,
    pub failed: usize,
    #[cfg_attr(feature = "openapi", schema(value_type = Durability))]
    pub durability: Open<Durability>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PublishResult<'a> {
    #[cfg_attr(feature = "openapi", schema(value_type = PublishStatus))]
    pub status: Open<PublishStatus>,
    pub partition: u32,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub offset: Option<u64>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub message_id: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub error: Option<ItemProblem>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PublishStatus {
    Stored,
    Duplicate,
    Rejected,
    Unknown,
}

/// The request body: an empty object for a new producer, or the current id and epoch to bump the
/// epoch (KIP-360).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ProducerRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub producer_id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(maximum = 32767))]
    pub producer_epoch: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ProducerResponse {
    pub producer_id: u64,
    #[cfg_attr(feature = "openapi", schema(maximum = 32767))]
    pub producer_epoch: u16,
}

/// Maximum number of headers per published message. Bounds the memory of a request, because a few
/// bytes of JSON can expand to hundreds of bytes.
pub const MESSAGE_HEADERS_MAX: usize = 100;

impl Headers<'_> {
    /// Whether there is no header.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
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
                    headers.push(PublishHeader {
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

/// Message fields supplied in the query string when the body is a raw payload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(default, deny_unknown_fields)]
pub struct MessageParameters {
    /// The key of a raw payload.
    pub message_key: Option<String>,
    /// The message id of a raw payload.
    #[cfg_attr(feature = "openapi", param(inline, value_type = schema::MessageId))]
    pub message_id: Option<String>,
    /// The destination partition of a raw payload.
    #[serde(deserialize_with = "partition")]
    pub partition: Option<u32>,
    /// The timestamp of a raw payload, in milliseconds since the Unix epoch.
    #[serde(deserialize_with = "created_at_ms")]
    pub created_at_ms: Option<u64>,
    /// How long share groups wait before they deliver a raw payload, in milliseconds.
    #[serde(deserialize_with = "delay_ms")]
    pub delay_ms: Option<u64>,
    /// When share groups deliver a raw payload, in milliseconds since the Unix epoch.
    #[serde(deserialize_with = "deliver_at_ms")]
    pub deliver_at_ms: Option<u64>,
    /// The record headers of a raw payload, each as `header=NAME:VALUE`.
    #[serde(rename = "header")]
    #[cfg_attr(feature = "openapi", param(inline, value_type = schema::QueryHeaders))]
    pub headers: Vec<(String, String)>,
}

impl MessageParameters {
    /// Whether no parameter is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Query for MessageParameters {
    fn from_query(target: &mut Target<'_>) -> Result<Self, InvalidTarget> {
        // A derived deserializer rejects repeated fields, so the headers are extracted first.
        let mut pairs: Vec<(String, String)> = target.take_query()?;
        let mut headers = Vec::new();
        for (_, header) in pairs.extract_if(.., |(name, _)| name == "header") {
            let (name, value) = header.split_once(':').ok_or_else(|| {
                invalid_query(format!("header {header:?} must have the form NAME:VALUE"))
            })?;
            if headers.len() == MESSAGE_HEADERS_MAX {
                return Err(invalid_query(format!(
                    "more than {MESSAGE_HEADERS_MAX} headers"
                )));
            }
            headers.push((name.to_owned(), value.to_owned()));
        }
        let pairs = pairs
            .into_iter()
            .map(|(name, value)| (name, serde_json::Value::String(value)));
        let fields = Self::deserialize(MapDeserializer::new(pairs)).map_err(invalid_query)?;
        Ok(Self { headers, ..fields })
    }
}

fn partition<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u32>, D::Error> {
    integer(value, "partition", 0, u32::MAX).map(Some)
}

fn created_at_ms<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    integer(value, "created_at_ms", 0, u64::MAX).map(Some)
}

fn delay_ms<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    integer(value, "delay_ms", 0, u64::MAX).map(Some)
}

fn deliver_at_ms<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    integer(value, "deliver_at_ms", 0, u64::MAX).map(Some)
}
