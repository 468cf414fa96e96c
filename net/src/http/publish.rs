//! The request body and response semantics of `POST /v1/topics/{topic}/messages:publish`.
//!
//! A malformed request is rejected with 400, and nothing is stored. This covers invalid JSON or
//! base64, a missing or duplicate payload, a reserved header name, an incomplete producer identity,
//! and an idempotent producer's message without `partition` and `sequence`. The error detail
//! identifies the message.
//!
//! Other errors reject only the affected message: a record that exceeds `max.message.bytes`, an
//! unknown partition, a timestamp too far in the future, or no key in a compacted topic.
//! With a producer id, a rejected message
//! leaves a sequence gap, so all later messages for that partition in the request are rejected with
//! `out_of_order_sequence_number`. Otherwise, a producer that is new to the partition could start
//! after the gap. In an ordered topic, the later messages of a failed message's key are rejected with
//! `earlier_message_failed`. So are those of its partition, under `corelog.order=partition` or if a whole batch has failed.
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

use corelog_api::publish::MessageParameters;
use corelog_api::publish::{Headers, PublishHeader, PublishMessage, PublishRequest};
use corelog_api::{Field, Text};
use corelog_batch::headers::{DELIVER_AT, MESSAGE_ID};
use corelog_engine::ids::Producer;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use serde::Deserialize;

use super::problem::Problem;

/// A publish request. Strings are borrowed from the request body.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub struct PublishBody<'a> {
    #[serde(borrow)]
    pub(super) request: PublishRequest<'a>,
    /// The payload of the only message of a request that is not JSON.
    #[serde(skip)]
    pub(super) raw_payload: Option<&'a [u8]>,
}

impl<'a> PublishBody<'a> {
    /// Creates a single-message request from a raw payload and the query parameters.
    pub fn from_raw_payload(parameters: &'a MessageParameters, payload: &'a [u8]) -> Self {
        Self {
            request: single_message(parameters, Field::Absent),
            raw_payload: Some(payload),
        }
    }

    /// Like [`Self::from_raw_payload`], for a payload that was uploaded to the object store.
    pub fn from_upload(parameters: &'a MessageParameters, upload_id: &'a str) -> Self {
        Self {
            request: single_message(parameters, upload_id.into()),
            raw_payload: None,
        }
    }

    /// Returns the number of messages.
    pub fn message_count(&self) -> usize {
        self.request.messages.len()
    }

    /// Returns the producer id and epoch, if specified.
    pub(super) fn producer(&self) -> Result<Option<Producer>, Problem> {
        super::producers::producer(self.request.producer_id, self.request.producer_epoch)
    }
}

fn single_message<'a>(
    parameters: &'a MessageParameters,
    upload_id: Field<'a>,
) -> PublishRequest<'a> {
    let optional_text =
        |field: &'a Option<String>| field.as_deref().map(Field::from).unwrap_or_default();
    let headers = parameters
        .headers
        .iter()
        .map(|(name, value)| PublishHeader {
            name: Text(Cow::Borrowed(name)),
            value: value.as_str().into(),
            value_base64: Field::Absent,
        });
    let message = PublishMessage {
        message_key: optional_text(&parameters.message_key),
        message_id: optional_text(&parameters.message_id),
        headers: Headers(headers.collect()),
        upload_id,
        partition: parameters.partition,
        created_at_ms: parameters.created_at_ms,
        delay_ms: parameters.delay_ms,
        deliver_at_ms: parameters.deliver_at_ms,
        ..PublishMessage::default()
    };
    PublishRequest {
        messages: vec![message],
        ..PublishRequest::default()
    }
}

/// The error for a message that takes at least `bytes`, and does not fit a batch.
pub fn message_too_large(bytes: u64, batch_bytes_max: usize) -> DetailedRejection {
    let detail = format!(
        "the message takes at least {bytes} bytes, but the topic's max.message.bytes is {batch_bytes_max}; raise that, or set \
         corelog.inline.max.bytes on the topic so that larger raw bodies go to the object store (object_store_url)"
    );
    DetailedRejection::new(Rejection::MessageTooLarge, detail)
}

/// An upper bound of the bytes that the batch of a raw publish has besides the payload.
pub fn batch_overhead_bytes(parameters: &MessageParameters) -> usize {
    /// The fields of the record, and the lengths of the headers that the broker adds.
    const FIELDS_BYTES_MAX: usize = 60;
    const HEADER_LENGTHS_BYTES_MAX: usize = 10;
    const GENERATED_ID_BYTES: usize = 32;
    const TIME_BYTES_MAX: usize = 20;
    let headers: usize = parameters
        .headers
        .iter()
        .map(|(name, value)| name.len() + value.len() + HEADER_LENGTHS_BYTES_MAX)
        .sum();
    let id = MESSAGE_ID.len()
        + parameters
            .message_id
            .as_ref()
            .map_or(GENERATED_ID_BYTES, String::len);
    let delay = parameters
        .delay_ms
        .or(parameters.deliver_at_ms)
        .map_or(0, |_| DELIVER_AT.len() + TIME_BYTES_MAX);
    let key = parameters.message_key.as_ref().map_or(0, String::len);
    corelog_batch::HEADER_BYTES + FIELDS_BYTES_MAX + key + headers + id + delay
}
