//! Decodes a Produce request in one pass and without allocating.

use bytes::Bytes;

use crate::api::ApiKey;
use crate::error::DecodeError;
use crate::limits::DecodeLimits;
use crate::primitives::{Encoding, Reader, Uuid, Value, WireString};

/// The fields of a [`crate::ProduceRequest`] apart from its partitions.
#[derive(Debug, Clone)]
pub struct ProduceView {
    /// See [`crate::ProduceRequest::transactional_id`].
    pub transactional_id: Option<WireString>,
    /// See [`crate::ProduceRequest::acks`].
    pub acks: i16,
    /// See [`crate::ProduceRequest::timeout_ms`].
    pub timeout_ms: i32,
    /// The length of the request's longest string.
    pub string_bytes_max: usize,
}

/// The batches for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducePartition<'a> {
    /// Name of the topic; empty from version 13 on.
    pub topic_name: &'a WireString,
    /// Id of the topic; zero before version 13.
    pub topic_id: Uuid,
    /// Index of the partition.
    pub index: i32,
    /// The record batches, as a slice of the frame. Empty if the field is null.
    pub records: Bytes,
    /// The number of the topic's partitions that follow this one.
    pub following: usize,
}

impl ProduceView {
    /// Decodes a body, and passes its partitions to `visit` in wire order. The caller must not act on them unless this succeeds.
    ///
    /// # Errors
    /// Same as [`crate::Message::decode`] for a [`crate::ProduceRequest`].
    pub fn decode(
        body: Bytes,
        version: i16,
        limits: DecodeLimits,
        mut visit: impl FnMut(ProducePartition<'_>),
    ) -> Result<Self, DecodeError> {
        let api = ApiKey::Produce;
        let encoding = api
            .encoding(version)
            .ok_or(DecodeError::UnsupportedVersion {
                api_key: api.code(),
                version,
            })?;
        let reader = &mut Reader::new(body, limits);
        let transactional_id: Option<WireString> = Value::read(reader, encoding, true)?;
        let acks = reader.read_i16()?;
        let timeout_ms = reader.read_i32()?;
        let mut string_bytes_max = transactional_id
            .as_ref()
            .map_or(0, |id| id.as_bytes().len());
        for _ in 0..read_array_length(reader, encoding)? {
            let (topic_name, topic_id) = match version {
                13.. => (WireString::default(), reader.read_uuid()?),
                _ => (Value::read(reader, encoding, false)?, Uuid::ZERO),
            };
            string_bytes_max = string_bytes_max.max(topic_name.as_bytes().len());
            for following in (0..read_array_length(reader, encoding)?).rev() {
                let index = reader.read_i32()?;
                let records = reader.skip_nullable_bytes(encoding.flexible)?;
                skip_tagged_fields(reader, encoding)?;
                visit(ProducePartition {
                    topic_name: &topic_name,
                    topic_id,
                    index,
                    records: reader.slice(records.unwrap_or_default()),
                    following,
                });
            }
            skip_tagged_fields(reader, encoding)?;
        }
        skip_tagged_fields(reader, encoding)?;
        reader.finish()?;
        Ok(Self {
            transactional_id,
            acks,
            timeout_ms,
            string_bytes_max,
        })
    }
}

#[inline]
fn read_array_length(reader: &mut Reader, encoding: Encoding) -> Result<usize, DecodeError> {
    reader
        .read_array_length(encoding.flexible, 1)?
        .ok_or(DecodeError::UnexpectedNull)
}

#[inline]
fn skip_tagged_fields(reader: &mut Reader, encoding: Encoding) -> Result<(), DecodeError> {
    if encoding.flexible {
        reader.read_tagged_fields(|_, _| Ok(false))?;
    }
    Ok(())
}
