//! Bounded decoding of the protocol's primitive types.
//!
//! Invariants:
//! 1. `position <= end <= bytes.len()`, so reads are confined to the current section.
//! 2. A declared length is checked against the remaining input and [`DecodeLimits`] before memory
//!    is allocated for it.
//! 3. All arrays of one reader share an element budget, which never increases.

use core::ops::Range;

use bytes::Bytes;

use crate::error::DecodeError;
use crate::limits::DecodeLimits;
use crate::primitives::{Uuid, WireString};

/// A cursor over one frame. Strings, byte fields and records are slices of the frame, not copies.
#[derive(Debug, Clone)]
pub struct Reader {
    bytes: Bytes,
    position: usize,
    end: usize,
    limits: DecodeLimits,
    elements_left: usize,
}

impl Reader {
    /// Creates a reader at the start of `bytes`.
    #[inline]
    pub fn new(bytes: Bytes, limits: DecodeLimits) -> Self {
        let end = bytes.len();
        Self {
            bytes,
            position: 0,
            end,
            limits,
            elements_left: limits.elements_total_max,
        }
    }

    /// Bytes left in the current section.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.end - self.position
    }

    /// Returns the unread bytes without copying.
    #[inline]
    pub fn into_rest(mut self) -> Bytes {
        self.bytes.truncate(self.end);
        bytes::Buf::advance(&mut self.bytes, self.position);
        self.bytes
    }

    /// Errors with [`DecodeError::TrailingBytes`] unless everything has been read.
    #[inline]
    pub fn finish(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            unread => Err(DecodeError::TrailingBytes(unread)),
        }
    }

    #[inline]
    fn advance(&mut self, length: usize) -> Result<usize, DecodeError> {
        let remaining = self.remaining();
        if length > remaining {
            return Err(DecodeError::Truncated {
                needed: length,
                remaining,
            });
        }
        let start = self.position;
        self.position = start + length;
        Ok(start)
    }

    /// Skips `length` bytes.
    #[inline]
    pub(crate) fn skip(&mut self, length: usize) -> Result<(), DecodeError> {
        self.advance(length).map(drop)
    }

    #[inline]
    fn read_fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let start = self.advance(N)?;
        self.bytes
            .get(start..start + N)
            .and_then(|bytes| bytes.try_into().ok())
            .ok_or(DecodeError::Truncated {
                needed: N,
                remaining: 0,
            })
    }

    /// Reads a one-byte boolean. Any nonzero value is true.
    pub fn read_bool(&mut self) -> Result<bool, DecodeError> {
        Ok(self.read_i8()? != 0)
    }

    /// Reads a signed 8-bit integer.
    #[inline]
    pub fn read_i8(&mut self) -> Result<i8, DecodeError> {
        self.read_fixed().map(i8::from_be_bytes)
    }

    /// Reads a big-endian signed 16-bit integer.
    #[inline]
    pub fn read_i16(&mut self) -> Result<i16, DecodeError> {
        self.read_fixed().map(i16::from_be_bytes)
    }

    /// Reads a big-endian signed 32-bit integer.
    #[inline]
    pub fn read_i32(&mut self) -> Result<i32, DecodeError> {
        self.read_fixed().map(i32::from_be_bytes)
    }

    /// Reads a big-endian signed 64-bit integer.
    #[inline]
    pub fn read_i64(&mut self) -> Result<i64, DecodeError> {
        self.read_fixed().map(i64::from_be_bytes)
    }

    /// Reads a 16-byte UUID.
    #[inline]
    pub fn read_uuid(&mut self) -> Result<Uuid, DecodeError> {
        self.read_fixed().map(Uuid)
    }

    /// Reads an unsigned varint of at most 5 bytes.
    #[inline]
    pub fn read_uvarint(&mut self) -> Result<u32, DecodeError> {
        if let Some(&byte) = self
            .bytes
            .get(self.position..self.end)
            .and_then(<[u8]>::first)
            && byte < 0x80
        {
            self.position += 1;
            return Ok(u32::from(byte));
        }
        self.read_long_uvarint()
    }

    fn read_long_uvarint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0_u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.read_fixed()?;
            let group = u32::from(byte & 0x7f);
            if shift == 28 && group > 0x0f {
                return Err(DecodeError::VarintOverflow);
            }
            value |= group << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::VarintOverflow)
    }

    /// Reads a zigzag varint of at most 5 bytes.
    pub fn read_varint(&mut self) -> Result<i32, DecodeError> {
        let raw = self.read_uvarint()?;
        Ok((raw >> 1).cast_signed() ^ -((raw & 1).cast_signed()))
    }

    /// Reads a zigzag varint of at most 10 bytes.
    pub fn read_varlong(&mut self) -> Result<i64, DecodeError> {
        let mut value = 0_u64;
        for shift in (0..70).step_by(7) {
            let [byte] = self.read_fixed()?;
            let group = u64::from(byte & 0x7f);
            if shift == 63 && group > 1 {
                return Err(DecodeError::VarintOverflow);
            }
            value |= group << shift;
            if byte & 0x80 == 0 {
                return Ok((value >> 1).cast_signed() ^ -((value & 1).cast_signed()));
            }
        }
        Err(DecodeError::VarintOverflow)
    }

    /// Reads a length prefix, returning `None` for null. In non-flexible versions, `wide` selects
    /// 32 bits instead of 16.
    #[inline]
    fn read_length(&mut self, flexible: bool, wide: bool) -> Result<Option<usize>, DecodeError> {
        if flexible {
            let raw = self.read_uvarint()?;
            return Ok(raw.checked_sub(1).map(|length| length as usize));
        }
        let raw = if wide {
            self.read_i32()?
        } else {
            i32::from(self.read_i16()?)
        };
        match raw {
            -1 => Ok(None),
            length => usize::try_from(length)
                .map(Some)
                .map_err(|_| DecodeError::NegativeLength(i64::from(length))),
        }
    }

    /// Reads a nullable string, in the compact encoding if `flexible`.
    pub fn read_nullable_string(
        &mut self,
        flexible: bool,
    ) -> Result<Option<WireString>, DecodeError> {
        let Some(length) = self.read_length(flexible, false)? else {
            return Ok(None);
        };
        let start = self.advance(length)?;
        WireString::from_utf8(self.bytes.slice(start..start + length)).map(Some)
    }

    /// Skips a nullable string without validating it, and returns its length in bytes.
    pub(crate) fn skip_nullable_string(&mut self, flexible: bool) -> Result<usize, DecodeError> {
        let length = self.read_length(flexible, false)?.unwrap_or(0);
        self.skip(length)?;
        Ok(length)
    }

    /// Reads a nullable byte field with a 32-bit length, or a compact length if `flexible`.
    pub fn read_nullable_bytes(&mut self, flexible: bool) -> Result<Option<Bytes>, DecodeError> {
        let range = self.skip_nullable_bytes(flexible)?;
        Ok(range.map(|range| self.bytes.slice(range)))
    }

    /// Skips a nullable byte field and returns its range in the frame, without updating the frame's
    /// reference count.
    #[inline]
    pub(crate) fn skip_nullable_bytes(
        &mut self,
        flexible: bool,
    ) -> Result<Option<Range<usize>>, DecodeError> {
        let Some(length) = self.read_length(flexible, true)? else {
            return Ok(None);
        };
        let start = self.advance(length)?;
        Ok(Some(start..start + length))
    }

    /// Reads the length of an array whose elements take at least `element_bytes_min` bytes each.
    /// Returns `None` for null. The length is validated (invariant 2) and deducted from the element
    /// budget (invariant 3).
    #[inline]
    pub fn read_array_length(
        &mut self,
        flexible: bool,
        element_bytes_min: usize,
    ) -> Result<Option<usize>, DecodeError> {
        let Some(elements) = self.read_length(flexible, true)? else {
            return Ok(None);
        };
        let needed = elements.saturating_mul(element_bytes_min.max(1));
        let remaining = self.remaining();
        if needed > remaining {
            return Err(DecodeError::Truncated { needed, remaining });
        }
        let elements_max = self.limits.array_elements_max;
        if elements > elements_max {
            return Err(DecodeError::ArrayTooLong {
                elements,
                elements_max,
            });
        }
        self.elements_left =
            self.elements_left
                .checked_sub(elements)
                .ok_or(DecodeError::TooManyElements {
                    elements_max: self.limits.elements_total_max,
                })?;
        Ok(Some(elements))
    }

    /// Reads a tagged-field section (KIP-482). Calls `read_known` for each tag, with the reader
    /// confined to that field. The callback returns true if it decoded the field, or false to skip
    /// it.
    #[inline]
    pub fn read_tagged_fields(
        &mut self,
        mut read_known: impl FnMut(u32, &mut Self) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        match self.read_uvarint()? {
            0 => Ok(()),
            fields => self.read_fields(fields as usize, &mut read_known),
        }
    }

    /// Not generic, so that it is compiled once and not for every structure.
    fn read_fields(
        &mut self,
        fields: usize,
        read_known: &mut dyn FnMut(u32, &mut Self) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        let fields_max = self.limits.tagged_fields_max;
        if fields > fields_max {
            return Err(DecodeError::TooManyTaggedFields { fields, fields_max });
        }
        let mut tag_min = 0_u32;
        for _ in 0..fields {
            let tag = self.read_uvarint()?;
            if tag < tag_min {
                return Err(DecodeError::TagOutOfOrder(tag));
            }
            tag_min = tag.saturating_add(1);
            let length = self.read_uvarint()? as usize;
            let field_end = self.advance(length)? + length;
            let section_end = core::mem::replace(&mut self.end, field_end);
            self.position = field_end - length;
            let known = read_known(tag, self);
            let unread = self.remaining();
            self.position = field_end;
            self.end = section_end;
            if known? && unread > 0 {
                return Err(DecodeError::TaggedFieldSize { tag, unread });
            }
        }
        Ok(())
    }
}
