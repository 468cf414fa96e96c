//! Encoding primitives for metadata: little-endian integers and length-prefixed strings. Lengths
//! are validated before memory is allocated.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// Maximum length of a string in a metadata record, in bytes. Applies to hosts, zones and tenants.
/// Topic names have a separate limit.
pub const STRING_BYTES_MAX: usize = 1_024;

/// An error from decoding metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The data was written by a newer build. This does not indicate corruption.
    UnsupportedVersion {
        /// The name of the structure being decoded.
        context: &'static str,
        /// The version found.
        version: u16,
        /// The newest version that this build reads.
        supported: u16,
    },
    /// An unknown record kind, written by a newer build.
    UnknownKind(u8),
    /// The input is shorter than its contents require.
    Truncated(&'static str),
    /// The checksum does not match.
    Checksum(&'static str),
    /// A magic number, tag, count or length is invalid.
    Invalid(&'static str),
    /// Bytes remain after the encoded value.
    TrailingBytes(&'static str),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnsupportedVersion {
                context,
                version,
                supported,
            } => write!(
                f,
                "{context} has format version {version}, but this build supports up to \
                 {supported}; use a newer corelog"
            ),
            Self::UnknownKind(kind) => write!(
                f,
                "unknown metadata record kind {kind}; use a newer corelog"
            ),
            Self::Truncated(context) => write!(f, "{context} is truncated"),
            Self::Checksum(context) => write!(f, "checksum mismatch in {context}"),
            Self::Invalid(context) => write!(f, "{context} contains an invalid field"),
            Self::TrailingBytes(context) => write!(f, "{context} has trailing bytes"),
        }
    }
}

impl core::error::Error for DecodeError {}

/// Appends numbers and strings to a buffer.
#[derive(Debug, Default)]
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    pub(crate) fn u8(&mut self, value: u8) {
        self.0.push(value);
    }

    pub(crate) fn u16(&mut self, value: u16) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn bytes(&mut self, value: &[u8]) {
        self.0.extend_from_slice(value);
    }

    pub(crate) fn bool(&mut self, value: bool) {
        self.u8(u8::from(value));
    }

    /// # Panics
    /// If the string is longer than [`STRING_BYTES_MAX`]. Callers validate this when they build the
    /// record.
    pub(crate) fn string(&mut self, value: &str) {
        assert!(
            value.len() <= STRING_BYTES_MAX,
            "metadata string exceeds STRING_BYTES_MAX"
        );
        self.u16(value.len() as u16);
        self.bytes(value.as_bytes());
    }

    /// # Panics
    /// If `value` exceeds `u32::MAX`, which is above every limit.
    pub(crate) fn count(&mut self, value: usize) {
        assert!(
            value <= u32::MAX as usize,
            "metadata count exceeds u32::MAX"
        );
        self.u32(value as u32);
    }

    pub(crate) fn option_u64(&mut self, value: Option<u64>) {
        match value {
            None => self.u8(0),
            Some(value) => {
                self.u8(1);
                self.u64(value);
            }
        }
    }
}

/// Reads numbers and strings from a buffer with bounds checks.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    context: &'static str,
}

impl<'a> Reader<'a> {
    /// `context` names the decoded structure in errors.
    pub(crate) fn new(bytes: &'a [u8], context: &'static str) -> Self {
        Self {
            rest: bytes,
            context,
        }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(crate) fn invalid<T>(&self) -> Result<T, DecodeError> {
        Err(DecodeError::Invalid(self.context))
    }

    pub(crate) fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        match self.rest.split_at_checked(count) {
            Some((prefix, rest)) => {
                self.rest = rest;
                Ok(prefix)
            }
            None => Err(DecodeError::Truncated(self.context)),
        }
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        match self.rest.split_first_chunk::<N>() {
            Some((prefix, rest)) => {
                self.rest = rest;
                Ok(*prefix)
            }
            None => Err(DecodeError::Truncated(self.context)),
        }
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => self.invalid(),
        }
    }

    pub(crate) fn string(&mut self) -> Result<String, DecodeError> {
        let length = usize::from(self.u16()?);
        if length > STRING_BYTES_MAX {
            return self.invalid();
        }
        match core::str::from_utf8(self.take(length)?) {
            Ok(text) => Ok(String::from(text)),
            Err(_) => self.invalid(),
        }
    }

    /// Reads the count of items of at least `item_bytes_min` bytes each. The items must fit in the
    /// remaining input, which bounds the caller's allocation.
    pub(crate) fn count(&mut self, item_bytes_min: usize) -> Result<usize, DecodeError> {
        let count = self.u32()? as usize;
        match count.checked_mul(item_bytes_min) {
            Some(bytes) if bytes <= self.remaining() => Ok(count),
            _ => Err(DecodeError::Truncated(self.context)),
        }
    }

    pub(crate) fn option_u64(&mut self) -> Result<Option<u64>, DecodeError> {
        match self.u8()? {
            0 => Ok(None),
            1 => self.u64().map(Some),
            _ => self.invalid(),
        }
    }

    /// Checks that the whole input was consumed.
    pub(crate) fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(DecodeError::TrailingBytes(self.context))
        }
    }
}
