//! The frame around metadata records, snapshots and the identity file:
//! `magic, version u32, length u32, crc32c u32, body`.
//!
//! Header integers are little-endian, and the checksum covers all other bytes. The body uses
//! [`corelog_base::encoding`].

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::ops::RangeInclusive;

use corelog_base::encoding;
use minicbor::{Decode, Encode};

/// Size of the header after the magic.
const HEADER_BYTES: usize = 12;

/// An error from decoding metadata. Each variant names the structure that was being decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The data was written by an incompatible build. This does not indicate corruption.
    UnsupportedVersion {
        /// The name of the structure.
        context: &'static str,
        /// The version found.
        version: u32,
        /// The versions that this build reads.
        supported: RangeInclusive<u32>,
    },
    /// The input is shorter than its contents require.
    Truncated(&'static str),
    /// The checksum does not match.
    Checksum(&'static str),
    /// The contents are invalid, for the given reason.
    Invalid(&'static str, String),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnsupportedVersion {
                context,
                version,
                supported,
            } => {
                let min = supported.start();
                let max = supported.end();
                write!(f, "{context} has format version {version}, but this build ")?;
                if version > max {
                    return write!(f, "supports up to {max}; use a newer corelog");
                }
                write!(
                    f,
                    "requires at least {min} and cannot convert it; read the records with the corelog \
                     that wrote it, and publish them to a cluster with empty data directories"
                )
            }
            Self::Truncated(context) => write!(f, "{context} is truncated"),
            Self::Checksum(context) => write!(f, "checksum mismatch in {context}"),
            Self::Invalid(context, reason) => write!(f, "{context} is invalid: {reason}"),
        }
    }
}

impl core::error::Error for DecodeError {}

/// The parameters of one framed format.
pub struct Format {
    /// The name used in errors.
    pub name: &'static str,
    /// The bytes with which every frame starts.
    pub magic: &'static [u8],
    /// The versions that this build decodes.
    pub versions: RangeInclusive<u32>,
    /// The largest body that is decoded, in bytes.
    pub body_bytes_max: usize,
}

/// A frame with a valid checksum.
pub(super) struct Frame<'a> {
    pub(super) version: u32,
    pub(super) body: &'a [u8],
    /// The input that follows the frame.
    pub(super) rest: &'a [u8],
}

impl Format {
    /// Encodes `value` as one frame.
    ///
    /// # Panics
    /// If the body exceeds 4 GiB.
    pub fn encode(&self, version: u32, value: &impl Encode<()>) -> Vec<u8> {
        let header_bytes = self.magic.len() + HEADER_BYTES;
        let mut bytes = encoding::encode(value, header_bytes);
        let (header, body) = bytes.split_at_mut(header_bytes);
        assert!(
            body.len() <= u32::MAX as usize,
            "{} exceeds 4 GiB",
            self.name
        );
        let length = body.len() as u32;
        let mut fields = [self.magic, &version.to_le_bytes(), &length.to_le_bytes()].concat();
        fields.extend(checksum(&fields, body).to_le_bytes());
        header.copy_from_slice(&fields);
        bytes
    }

    /// Verifies the first frame of `bytes`. The version is checked before the length and the
    /// checksum, whose layout it determines.
    pub(super) fn split<'a>(&self, bytes: &'a [u8]) -> Result<Frame<'a>, DecodeError> {
        let truncated = || DecodeError::Truncated(self.name);
        let (magic, mut rest) = bytes
            .split_at_checked(self.magic.len())
            .ok_or_else(truncated)?;
        if magic != self.magic {
            return Err(self.invalid("wrong magic number"));
        }
        let mut next_field = || -> Result<u32, DecodeError> {
            let (field, tail) = rest.split_first_chunk().ok_or_else(truncated)?;
            rest = tail;
            Ok(u32::from_le_bytes(*field))
        };
        let version = next_field()?;
        if version == 0 {
            return Err(self.invalid("version 0"));
        }
        if !self.versions.contains(&version) {
            return Err(DecodeError::UnsupportedVersion {
                context: self.name,
                version,
                supported: self.versions.clone(),
            });
        }
        let length = next_field()?;
        let crc = next_field()?;
        encoding::check_limit("length", length.into(), self.body_bytes_max as u64)
            .map_err(|error| self.invalid(error))?;
        let (body, rest) = rest
            .split_at_checked(length as usize)
            .ok_or_else(truncated)?;
        let fields = bytes.get(..magic.len() + 8).ok_or_else(truncated)?;
        if checksum(fields, body) != crc {
            return Err(DecodeError::Checksum(self.name));
        }
        Ok(Frame {
            version,
            body,
            rest,
        })
    }

    /// Decodes input that consists of exactly one frame, and returns its version and value.
    pub fn decode<'a, T: Decode<'a, ()>>(&self, bytes: &'a [u8]) -> Result<(u32, T), DecodeError> {
        let frame = self.split(bytes)?;
        self.check_end(frame.rest)?;
        Ok((frame.version, self.decode_body(frame.body)?))
    }

    pub(super) fn decode_body<'a, T: Decode<'a, ()>>(
        &self,
        body: &'a [u8],
    ) -> Result<T, DecodeError> {
        encoding::decode(body).map_err(|error| {
            if error.is_end_of_input() {
                DecodeError::Truncated(self.name)
            } else {
                self.invalid(error)
            }
        })
    }

    pub(super) fn check_end(&self, rest: &[u8]) -> Result<(), DecodeError> {
        match rest.len() {
            0 => Ok(()),
            count => Err(self.invalid(format_args!("{count} trailing bytes"))),
        }
    }

    pub(super) fn invalid(&self, reason: impl fmt::Display) -> DecodeError {
        DecodeError::Invalid(self.name, reason.to_string())
    }
}

fn checksum(header: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(header), body)
}
