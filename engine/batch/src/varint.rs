//! Zigzag variable-length integers, as in Protocol Buffers' `sint32` and `sint64`.

use crate::error::RecordError;

/// Minimum encoded record size: one byte each for the length, attributes, two deltas, key and value
/// lengths, and header count.
pub const RECORD_BYTES_MIN: usize = 7;

/// A cursor over a byte slice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Reader { rest: bytes }
    }

    #[inline]
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    #[inline]
    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8, RecordError> {
        let (&byte, rest) = self.rest.split_first().ok_or(RecordError::Truncated)?;
        self.rest = rest;
        Ok(byte)
    }

    #[inline]
    pub(crate) fn take(&mut self, bytes: usize) -> Result<&'a [u8], RecordError> {
        let (consumed, rest) = self
            .rest
            .split_at_checked(bytes)
            .ok_or(RecordError::Length(bytes as i32))?;
        self.rest = rest;
        Ok(consumed)
    }

    #[inline(always)]
    pub(crate) fn varint(&mut self) -> Result<i32, RecordError> {
        let zigzag = self.zigzag()?;
        Ok((zigzag >> 1).cast_signed() ^ (zigzag & 1).wrapping_neg().cast_signed())
    }

    /// Reads a length or a count. The inner error is a negative value.
    #[inline(always)]
    pub(crate) fn length(&mut self) -> Result<Result<usize, i32>, RecordError> {
        let zigzag = self.zigzag()?;
        Ok(match zigzag & 1 {
            0 => Ok((zigzag >> 1) as usize),
            _ => Err(!(zigzag >> 1).cast_signed()),
        })
    }

    #[inline(always)]
    fn zigzag(&mut self) -> Result<u32, RecordError> {
        match self.short_zigzag() {
            Some(zigzag) => Ok(zigzag),
            None => u32::try_from(self.long_zigzag(5)?).map_err(|_| RecordError::Varint),
        }
    }

    #[inline(always)]
    pub(crate) fn varlong(&mut self) -> Result<i64, RecordError> {
        let zigzag = match self.short_zigzag() {
            Some(zigzag) => u64::from(zigzag),
            None => self.long_zigzag(10)?,
        };
        Ok((zigzag >> 1).cast_signed() ^ (zigzag & 1).wrapping_neg().cast_signed())
    }

    /// Reads an integer of one or two bytes, as most are.
    #[inline(always)]
    fn short_zigzag(&mut self) -> Option<u32> {
        let (zigzag, rest) = match *self.rest {
            [low @ ..0x80, ref rest @ ..] => (u32::from(low), rest),
            [low, high @ ..0x80, ref rest @ ..] => {
                (u32::from(low & 0x7f) | u32::from(high) << 7, rest)
            }
            _ => return None,
        };
        self.rest = rest;
        Some(zigzag)
    }

    #[inline(always)]
    fn long_zigzag(&mut self, bytes_max: u32) -> Result<u64, RecordError> {
        core::hint::cold_path();
        let (zigzag, rest) = split_long(self.rest, bytes_max)?;
        self.rest = rest;
        Ok(zigzag)
    }

    /// Reads length-prefixed bytes. Returns `None` for length -1.
    #[inline(always)]
    pub(crate) fn nullable_bytes(&mut self) -> Result<Option<&'a [u8]>, RecordError> {
        match self.length()? {
            Ok(length) => self.take(length).map(Some),
            Err(-1) => Ok(None),
            Err(length) => Err(RecordError::Length(length)),
        }
    }
}

/// Splits off an integer of any length. It takes no [`Reader`], so that its callers can keep theirs in registers.
fn split_long(bytes: &[u8], bytes_max: u32) -> Result<(u64, &[u8]), RecordError> {
    let mut reader = Reader::new(bytes);
    let mut zigzag = 0_u64;
    for index in 0..bytes_max {
        let byte = reader.byte()?;
        // Only one bit of the tenth byte fits in 64 bits.
        if index == 9 && byte > 1 {
            return Err(RecordError::Varint);
        }
        zigzag |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok((zigzag, reader.rest));
        }
    }
    Err(RecordError::Varint)
}

/// Encoded size of `value` in bytes.
#[inline]
pub(crate) fn varlong_bytes(value: i64) -> usize {
    // Each byte holds seven bits, and zero takes one byte. 9/64 approximates 1/7 closely enough for
    // 64 bits and avoids a division.
    let highest_bit = (zigzag(value) | 1).ilog2();
    (highest_bit as usize * 9 + 73) / 64
}

/// Writes `value` to `put`, lowest bits first.
#[inline]
pub(crate) fn write_varlong(value: i64, mut put: impl FnMut(u8)) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        put((rest as u8) | 0x80);
        rest >>= 7;
    }
    put(rest as u8);
}

#[inline]
fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

#[inline]
pub(crate) fn put_varlong(buffer: &mut Vec<u8>, value: i64) {
    write_varlong(value, |byte| buffer.push(byte));
}

/// Writes length-prefixed bytes, or length -1 for null.
#[inline]
pub(crate) fn put_nullable(buffer: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varlong(buffer, bytes.map_or(-1, |bytes| bytes.len() as i64));
    buffer.extend_from_slice(bytes.unwrap_or_default());
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn known_encodings() {
        let known: [(i64, &[u8]); 6] = [
            (0, &[0]),
            (-1, &[1]),
            (63, &[0x7e]),
            (-64, &[0x7f]),
            (64, &[0x80, 1]),
            (i64::from(i32::MIN), &[0xff, 0xff, 0xff, 0xff, 0x0f]),
        ];
        for (value, encoded) in known {
            let mut bytes = Vec::new();
            write_varlong(value, |b| bytes.push(b));
            assert_eq!(bytes, encoded);
            assert_eq!(i64::from(Reader::new(encoded).varint().unwrap()), value);
        }
    }

    #[test]
    fn overlong_and_overflowing_varints_are_rejected() {
        let decode = |bytes: &[u8]| Reader::new(bytes).varint();
        assert_eq!(decode(&[0x80; 6]), Err(RecordError::Varint));
        assert_eq!(
            decode(&[0xff, 0xff, 0xff, 0xff, 0x1f]),
            Err(RecordError::Varint)
        );
        assert_eq!(decode(&[0x80, 0x80]), Err(RecordError::Truncated));
        assert_eq!(Reader::new(&[0x80; 11]).varlong(), Err(RecordError::Varint));
        assert_eq!(
            Reader::new(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2]).varlong(),
            Err(RecordError::Varint)
        );
    }

    proptest! {
        #[test]
        fn varlong_round_trips_with_predicted_size(value in any::<i64>(), shift in 0_u32..64) {
            let value = value >> shift;
            let mut bytes = Vec::new();
            write_varlong(value, |b| bytes.push(b));
            prop_assert_eq!(bytes.len(), varlong_bytes(value));
            let mut reader = Reader::new(&bytes);
            prop_assert_eq!(reader.varlong(), Ok(value));
            prop_assert_eq!(reader.remaining(), 0);
        }
    }
}
