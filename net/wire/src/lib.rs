//! Encoding and bounded decoding of Kafka requests and responses.
//!
//! A broker extracts a frame ([`frame::take_frame`]), decodes its header
//! ([`frame::decode_request_header`]), checks the size of its body ([`schema::measure`]), decodes
//! that ([`AnyRequest::decode`] or [`Message::decode`]), and responds with
//! [`frame::encode_response`]. A client uses [`frame::encode_request`] and
//! [`frame::decode_response`].
//!
//! Invariants:
//! 1. Network input never causes a panic. Allocations are bounded by [`DecodeLimits`] and the frame
//!    size.
//! 2. Record data is never copied. Decoded strings, byte fields and record batches are slices of
//!    the frame, and encoded record batches are separate chunks.
//! 3. Tagged fields with their default value are omitted.
//!
//! Source: the protocol guide and message schemas of Apache Kafka 4; KIP-482 for flexible versions.

mod api;
pub mod consumer_protocol;
mod definition;
mod error;
pub mod error_code;
pub mod frame;
mod layout;
mod limits;
pub mod messages;
pub mod primitives;
mod produce_view;
pub mod rejection;
pub mod schema;
#[cfg(test)]
mod tests;

pub use api::{
    API_VERSIONS, AnyRequest, AnyResponse, ApiKey, ApiVersionRange, Message, Request, Response,
};
pub use error::{DecodeError, EncodeError, Limit};
pub use error_code::ErrorCode;
pub use limits::{DecodeLimits, NAME_BYTES_MAX, STRING_BYTES_MAX};
pub use messages::*;
pub use primitives::{EncodedBytes, Encoding, Reader, Records, Uuid, Value, WireString, Writer};
pub use produce_view::{ProduceTopic, ProduceView, ProduceWriter};
