//! The layout of messages as data, and the measurement of a request before it is decoded.
//!
//! Invariants:
//! 1. [`measure`] allocates nothing, and visits each byte of a request at most once.
//! 2. A string that precedes a list of entries is short, because its handler may use it once for
//!    each entry. A new field gets this limit unless its schema opts out.

use bytes::Bytes;

use crate::api::ApiKey;
use crate::error::{DecodeError, Limit};
use crate::limits::{DecodeLimits, NAME_BYTES_MAX};
use crate::primitives::{Encoding, Reader};

pub use crate::layout::{Field, Layout};

/// The size of a well-formed request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Measurement {
    /// The number of elements in all arrays. Zero if there are too many to decode.
    pub entries: usize,
    /// The length of the longest `group_id`, in bytes. A group stores its id with each offset.
    pub group_id_bytes: usize,
    /// A limit that the request exceeds.
    pub exceeded: Option<Limit>,
}

/// Counts the entries of a request body, and checks them and its strings against the limits.
/// `entries_max` lowers the limit of [`DecodeLimits::REQUEST`] on all entries together.
///
/// # Errors
/// Fails if the version is unsupported or the body is malformed. It does not find every fault that
/// decoding finds.
pub fn measure(
    api: ApiKey,
    version: i16,
    body: Bytes,
    entries_max: usize,
) -> Result<Measurement, DecodeError> {
    let encoding = api.encoding(version);
    let encoding = encoding.ok_or(DecodeError::UnsupportedVersion {
        api_key: api.code(),
        version,
    })?;
    let limits = DecodeLimits {
        array_elements_max: usize::MAX,
        elements_total_max: entries_max.min(DecodeLimits::REQUEST.elements_total_max),
        ..DecodeLimits::REQUEST
    };
    let mut walk = Walk {
        encoding,
        measurement: Measurement::default(),
    };
    let limit = match walk.structure(&mut Reader::new(body, limits), api.request_fields()) {
        Ok(()) => return Ok(walk.measurement),
        Err(DecodeError::TooManyElements { elements_max }) => Limit::RequestEntries {
            entries_max: elements_max,
        },
        Err(DecodeError::TooManyTaggedFields { fields_max, .. }) => {
            Limit::TaggedFields { fields_max }
        }
        Err(error) => return Err(error),
    };
    Ok(Measurement {
        exceeded: Some(limit),
        ..Measurement::default()
    })
}

struct Walk {
    encoding: Encoding,
    measurement: Measurement,
}

impl Walk {
    fn structure(&mut self, reader: &mut Reader, fields: &[Field]) -> Result<(), DecodeError> {
        let version = self.encoding.version;
        for field in fields {
            if field.tag.is_none() && (field.is_present)(version) {
                self.value(reader, field.layout, field, fields)?;
            }
        }
        if !self.encoding.flexible {
            return Ok(());
        }
        reader.read_tagged_fields(|tag, reader| {
            let is_known = |field: &&Field| field.tag == Some(tag) && (field.is_present)(version);
            let Some(field) = fields.iter().find(is_known) else {
                return Ok(false);
            };
            self.value(reader, field.layout, field, fields)?;
            Ok(true)
        })
    }

    /// Skips the value of `field`, or one of its elements.
    fn value(
        &mut self,
        reader: &mut Reader,
        layout: &Layout,
        field: &Field,
        siblings: &[Field],
    ) -> Result<(), DecodeError> {
        let Encoding { version, flexible } = self.encoding;
        match *layout {
            Layout::Fixed(bytes) => reader.skip(bytes)?,
            Layout::Bytes | Layout::Records => {
                reader.skip_nullable_bytes(flexible)?;
            }
            Layout::String => {
                let bytes = reader.skip_nullable_string(flexible)?;
                if field.name == "group_id" {
                    self.measurement.group_id_bytes = self.measurement.group_id_bytes.max(bytes);
                }
                // The first comparison spares ordinary names the search of their siblings.
                if bytes > NAME_BYTES_MAX && bytes > field.string_bytes_max(siblings) {
                    self.measurement.exceeded.get_or_insert(Limit::StringBytes {
                        field: field.name,
                        bytes,
                        bytes_max: field.string_bytes_max(siblings),
                    });
                }
            }
            Layout::Array(element) => {
                let entries = reader.read_array_length(flexible, 1)?.unwrap_or(0);
                let entries_max = DecodeLimits::REQUEST.array_elements_max;
                self.measurement.entries += entries;
                if entries > entries_max {
                    self.measurement
                        .exceeded
                        .get_or_insert(Limit::ArrayEntries {
                            field: field.name,
                            entries,
                            entries_max,
                        });
                }
                for _ in 0..entries {
                    self.value(reader, element, field, siblings)?;
                }
            }
            Layout::Structure(fields) => {
                let is_element = matches!(field.layout, Layout::Array(_));
                if is_element || !(field.is_nullable)(version) || reader.read_i8()? >= 0 {
                    self.structure(reader, fields)?;
                }
            }
        }
        Ok(())
    }
}
