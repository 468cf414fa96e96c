//! Encodes the protocol's primitive types. Record batches are spliced in by reference.
//!
//! Invariants:
//! 1. Splice positions never decrease. No splice is inside a tagged field, because that field's
//!    length prefix is inserted after its content is written.
//! 2. After the first error, the output is invalid and [`Writer::finish`] returns the error.

use bytes::Bytes;

use crate::error::EncodeError;
use crate::error_code::ErrorCode;
use crate::primitives::{Records, Uuid};

/// Encodes one frame or body. The first error is deferred to [`Writer::finish`], so individual
/// writes need no error handling.
#[derive(Debug, Default)]
pub struct Writer {
    buffer: Vec<u8>,
    /// Shared chunks, each with its insertion position in `buffer`.
    splices: Vec<(usize, Bytes)>,
    spliced_bytes: usize,
    framed: bool,
    error: Option<EncodeError>,
    /// If set, replaces the `throttle_time_ms` field of the message.
    pub(crate) throttle_time_ms: Option<i32>,
    /// See [`EncodedBytes::first_error_code`].
    pub(crate) first_error_code: Option<ErrorCode>,
}

/// Size of a frame's length prefix in bytes.
pub const FRAME_LENGTH_BYTES: usize = 4;

/// Initial buffer capacity, sufficient for most frames excluding their records.
const FRAME_RESERVE_BYTES: usize = 256;

impl Writer {
    /// Creates a writer for a body without a length prefix.
    pub fn body() -> Self {
        Self::default()
    }

    /// Creates a writer for a frame. [`Writer::finish`] fills in the length prefix.
    #[inline]
    pub fn frame() -> Self {
        let mut writer = Self {
            buffer: Vec::with_capacity(FRAME_RESERVE_BYTES),
            framed: true,
            ..Self::default()
        };
        writer.buffer.extend_from_slice(&[0; FRAME_LENGTH_BYTES]);
        writer
    }

    /// Records an encoding error. Only the first error is kept.
    pub fn reject(&mut self, error: EncodeError) {
        self.error.get_or_insert(error);
    }

    /// Returns the encoded bytes.
    ///
    /// # Errors
    /// The first recorded error, or [`EncodeError::LengthOverflow`] if the frame is too long for
    /// its length prefix.
    #[inline]
    pub fn finish(mut self) -> Result<EncodedBytes, EncodeError> {
        let bytes_len = self.buffer.len() + self.spliced_bytes;
        if self.framed {
            let length = self.length_i32(bytes_len - FRAME_LENGTH_BYTES);
            if let Some(prefix) = self.buffer.get_mut(..FRAME_LENGTH_BYTES) {
                prefix.copy_from_slice(&length.to_be_bytes());
            }
        }
        if let Some(error) = self.error {
            return Err(error);
        }
        Ok(EncodedBytes {
            fields: self.buffer,
            splices: self.splices,
            bytes_len,
            first_error_code: self.first_error_code,
        })
    }

    /// Writes a one-byte boolean.
    #[inline]
    pub fn write_bool(&mut self, value: bool) {
        self.buffer.push(u8::from(value));
    }

    /// Writes a signed 8-bit integer.
    #[inline]
    pub fn write_i8(&mut self, value: i8) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a big-endian signed 16-bit integer.
    #[inline]
    pub fn write_i16(&mut self, value: i16) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a big-endian signed 32-bit integer.
    #[inline]
    pub fn write_i32(&mut self, value: i32) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a big-endian signed 64-bit integer.
    #[inline]
    pub fn write_i64(&mut self, value: i64) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a 16-byte UUID.
    pub fn write_uuid(&mut self, value: Uuid) {
        self.buffer.extend_from_slice(&value.0);
    }

    /// Writes an unsigned varint.
    #[inline]
    pub fn write_uvarint(&mut self, value: u32) {
        if value < 0x80 {
            self.buffer.push(value as u8);
            return;
        }
        let (bytes, length) = uvarint_bytes(value);
        self.buffer.extend_from_slice(&bytes[..length]);
    }

    /// Writes a 32-bit zigzag varint.
    pub fn write_varint(&mut self, value: i32) {
        self.write_uvarint(((value << 1) ^ (value >> 31)).cast_unsigned());
    }

    /// Writes a 64-bit zigzag varint.
    pub fn write_varlong(&mut self, value: i64) {
        let mut rest = ((value << 1) ^ (value >> 63)).cast_unsigned();
        while rest >= 0x80 {
            self.buffer.push((rest & 0x7f) as u8 | 0x80);
            rest >>= 7;
        }
        self.buffer.push(rest as u8);
    }

    #[inline]
    fn length_i32(&mut self, length: usize) -> i32 {
        i32::try_from(length).unwrap_or_else(|_| {
            self.reject(EncodeError::LengthOverflow { length });
            0
        })
    }

    /// Writes the length of an array or byte field. `None` encodes null.
    #[inline]
    pub fn write_length(&mut self, length: Option<usize>, flexible: bool) {
        match (length, flexible) {
            (None, true) => self.write_uvarint(0),
            (None, false) => self.write_i32(-1),
            (Some(length), true) => {
                let length = self.length_i32(length).cast_unsigned();
                self.write_uvarint(length + 1);
            }
            (Some(length), false) => {
                let length = self.length_i32(length);
                self.write_i32(length);
            }
        }
    }

    /// Writes a nullable string, in the compact encoding if `flexible`. As in Kafka, both encodings
    /// reject strings longer than 32,767 bytes.
    pub fn write_nullable_string(&mut self, text: Option<&[u8]>, flexible: bool) {
        let Some(text) = text else {
            if flexible {
                self.write_uvarint(0);
            } else {
                self.write_i16(-1);
            }
            return;
        };
        let Ok(length) = i16::try_from(text.len()) else {
            return self.reject(EncodeError::StringTooLong { bytes: text.len() });
        };
        if flexible {
            self.write_uvarint(u32::from(length.cast_unsigned()) + 1);
        } else {
            self.write_i16(length);
        }
        self.buffer.extend_from_slice(text);
    }

    /// Copies a nullable byte field to the output, in the compact encoding if `flexible`.
    pub fn write_nullable_bytes(&mut self, bytes: Option<&[u8]>, flexible: bool) {
        self.write_length(bytes.map(<[u8]>::len), flexible);
        self.buffer.extend_from_slice(bytes.unwrap_or_default());
    }

    /// Appends record batches without copying them.
    pub fn write_records(&mut self, records: &Records, flexible: bool) {
        self.write_length(Some(records.bytes_len()), flexible);
        self.splices.reserve(records.chunks().len());
        for chunk in records.chunks().iter().filter(|chunk| !chunk.is_empty()) {
            self.splices.push((self.buffer.len(), chunk.clone()));
            self.spliced_bytes += chunk.len();
        }
    }

    /// Writes a tagged field: the tag, the content length and the content produced by
    /// `write_content`.
    ///
    /// # Panics
    /// If `write_content` writes records (invariant 1). No message has records in a tagged field.
    pub fn write_tagged_field(&mut self, tag: u32, write_content: impl FnOnce(&mut Self)) {
        self.write_uvarint(tag);
        let start = self.buffer.len();
        let splices = self.splices.len();
        write_content(self);
        assert_eq!(
            splices,
            self.splices.len(),
            "tagged field must not contain records"
        );
        let content_end = self.buffer.len();
        let size = self.length_i32(content_end - start).cast_unsigned();
        let (prefix, prefix_length) = uvarint_bytes(size);
        self.buffer.resize(content_end + prefix_length, 0);
        self.buffer
            .copy_within(start..content_end, start + prefix_length);
        self.buffer[start..start + prefix_length].copy_from_slice(&prefix[..prefix_length]);
    }
}

/// Encodes an unsigned varint and returns the buffer and the encoded length (1 to 5).
fn uvarint_bytes(value: u32) -> ([u8; 5], usize) {
    let mut bytes = [0_u8; 5];
    let mut rest = value;
    let mut length = 0;
    for byte in &mut bytes {
        length += 1;
        *byte = (rest & 0x7f) as u8;
        rest >>= 7;
        if rest == 0 {
            break;
        }
        *byte |= 0x80;
    }
    (bytes, length)
}

/// An encoded message. It shares its record batches with their source.
#[derive(Debug, Clone)]
pub struct EncodedBytes {
    fields: Vec<u8>,
    /// The record batches, each with its position in `fields`.
    splices: Vec<(usize, Bytes)>,
    bytes_len: usize,
    first_error_code: Option<ErrorCode>,
}

impl EncodedBytes {
    /// The first error code of the message that is not `NONE`, at any level.
    #[inline]
    pub fn first_error_code(&self) -> Option<ErrorCode> {
        self.first_error_code
    }

    /// The whole message, unless it has record batches.
    #[inline]
    pub fn as_contiguous(&self) -> Option<&[u8]> {
        self.splices.is_empty().then_some(&self.fields)
    }

    /// Converts the message into chunks to send in order. None of them is empty.
    pub fn into_chunks(self) -> Vec<Bytes> {
        let fields = Bytes::from(self.fields);
        let mut chunks = Vec::with_capacity(self.splices.len() * 2 + 1);
        let mut written = 0;
        for (position, chunk) in self.splices {
            if position > written {
                chunks.push(fields.slice(written..position));
                written = position;
            }
            chunks.push(chunk);
        }
        if written < fields.len() {
            chunks.push(fields.slice(written..));
        }
        chunks
    }

    /// Total size in bytes.
    #[inline]
    pub fn bytes_len(&self) -> usize {
        self.bytes_len
    }

    /// Converts the message into one contiguous buffer. Copies only if it has record batches.
    pub fn into_bytes(self) -> Bytes {
        if self.splices.is_empty() {
            self.fields.into()
        } else {
            self.into_chunks().concat().into()
        }
    }
}
