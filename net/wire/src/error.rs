//! Decoding and encoding errors.

use core::fmt;

/// An error from decoding network input.
///
/// These errors are caused by the peer. Reject the request and, in most cases, close the
/// connection, because the position of the next field is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecodeError {
    /// The input ends in the middle of a field.
    Truncated {
        /// Number of bytes required.
        needed: usize,
        /// Number of bytes available.
        remaining: usize,
    },
    /// A length is below -1, the null marker.
    NegativeLength(i64),
    /// A version or a partition index is negative.
    NegativeValue(i32),
    /// A field is null but is not nullable in this version.
    UnexpectedNull,
    /// An array exceeds the per-array element limit.
    ArrayTooLong {
        /// Declared number of elements.
        elements: usize,
        /// The limit, from [`crate::DecodeLimits`].
        elements_max: usize,
    },
    /// The arrays of a message exceed the total element limit.
    TooManyElements {
        /// The limit, from [`crate::DecodeLimits`].
        elements_max: usize,
    },
    /// A tagged-field section exceeds the field limit.
    TooManyTaggedFields {
        /// Declared number of fields.
        fields: usize,
        /// The limit, from [`crate::DecodeLimits`].
        fields_max: usize,
    },
    /// The tags of a section are not strictly ascending (KIP-482).
    TagOutOfOrder(u32),
    /// A tagged field's declared size exceeds the size of its value.
    TaggedFieldSize {
        /// The tag.
        tag: u32,
        /// Number of bytes remaining after the value.
        unread: usize,
    },
    /// A string is not UTF-8.
    InvalidUtf8,
    /// A variable-length integer does not fit its type.
    VarintOverflow,
    /// Bytes are left after the last field.
    TrailingBytes(usize),
    /// The message version is not supported.
    UnsupportedVersion {
        /// Numeric API key.
        api_key: i16,
        /// The requested version.
        version: i16,
    },
    /// The API key is unknown or not supported.
    UnknownApiKey(i16),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Truncated { needed, remaining } => {
                write!(
                    f,
                    "truncated field: expected {needed} bytes, got {remaining}"
                )
            }
            Self::NegativeLength(length) => write!(f, "invalid length {length}"),
            Self::NegativeValue(value) => write!(f, "invalid version or partition index {value}"),
            Self::UnexpectedNull => write!(f, "null in a non-nullable field"),
            Self::ArrayTooLong {
                elements,
                elements_max,
            } => write!(
                f,
                "array length {elements} exceeds the limit of {elements_max}"
            ),
            Self::TooManyElements { elements_max } => {
                write!(
                    f,
                    "message exceeds the limit of {elements_max} array elements"
                )
            }
            Self::TooManyTaggedFields { fields, fields_max } => {
                write!(
                    f,
                    "tagged field count {fields} exceeds the limit of {fields_max}"
                )
            }
            Self::TagOutOfOrder(tag) => write!(f, "tag {tag} is out of order"),
            Self::TaggedFieldSize { tag, unread } => {
                write!(f, "tagged field {tag} has {unread} trailing bytes")
            }
            Self::InvalidUtf8 => write!(f, "string is not UTF-8"),
            Self::VarintOverflow => write!(f, "variable-length integer is too large"),
            Self::TrailingBytes(bytes) => write!(f, "{bytes} trailing bytes after the last field"),
            Self::UnsupportedVersion { api_key, version } => {
                write!(f, "version {version} of API key {api_key} is not supported")
            }
            Self::UnknownApiKey(api_key) => write!(f, "unknown API key {api_key}"),
        }
    }
}

impl std::error::Error for DecodeError {}

/// A limit that a well-formed request exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// A string is too long.
    StringBytes {
        /// Name of the field.
        field: &'static str,
        /// Length of the string in bytes.
        bytes: usize,
        /// The limit of this field.
        bytes_max: usize,
    },
    /// An array is too long.
    ArrayEntries {
        /// Name of the field.
        field: &'static str,
        /// Number of elements.
        entries: usize,
        /// The limit.
        entries_max: usize,
    },
    /// All arrays together are too long.
    RequestEntries {
        /// The limit.
        entries_max: usize,
    },
    /// A structure has too many tagged fields.
    TaggedFields {
        /// The limit.
        fields_max: usize,
    },
}

impl Limit {
    /// The name of the limit in metrics and documentation.
    pub const fn label(self) -> &'static str {
        match self {
            Self::StringBytes { .. } => "kafka_string_bytes",
            Self::ArrayEntries { .. } => "kafka_array_entries",
            Self::RequestEntries { .. } => "kafka_request_entries",
            Self::TaggedFields { .. } => "kafka_tagged_fields",
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::StringBytes {
                field,
                bytes,
                bytes_max,
            } => write!(
                f,
                "{field} has {bytes} bytes, above the limit of {bytes_max}; shorten it"
            ),
            Self::ArrayEntries {
                field,
                entries,
                entries_max,
            } => write!(
                f,
                "{field} has {entries} entries, above the limit of {entries_max}; split the request"
            ),
            Self::RequestEntries { entries_max } => write!(
                f,
                "the request exceeds the limit of {entries_max} entries; split it"
            ),
            Self::TaggedFields { fields_max } => write!(
                f,
                "a structure exceeds the limit of {fields_max} tagged fields"
            ),
        }
    }
}

/// An error from encoding a message. It is caused by the local message, not by the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncodeError {
    /// The message version is not supported.
    UnsupportedVersion {
        /// Numeric API key.
        api_key: i16,
        /// The requested version.
        version: i16,
    },
    /// A string exceeds 32,767 bytes.
    StringTooLong {
        /// Length of the string in bytes.
        bytes: usize,
    },
    /// The length of a byte field, array or frame does not fit in an `i32`.
    LengthOverflow {
        /// The length.
        length: usize,
    },
    /// A field is set that this version does not support, and omitting it would change the meaning
    /// of the message.
    FieldNotInVersion {
        /// Name of the field.
        field: &'static str,
        /// The requested version.
        version: i16,
    },
}

impl fmt::Display for EncodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::UnsupportedVersion { api_key, version } => {
                write!(f, "version {version} of API key {api_key} is not supported")
            }
            Self::StringTooLong { bytes } => write!(
                f,
                "string of {bytes} bytes exceeds the limit of 32767 bytes"
            ),
            Self::LengthOverflow { length } => {
                write!(f, "length {length} does not fit in a signed 32-bit integer")
            }
            Self::FieldNotInVersion { field, version } => {
                write!(f, "field {field} is not supported in version {version}")
            }
        }
    }
}

impl std::error::Error for EncodeError {}
