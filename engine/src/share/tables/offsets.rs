//! A set of source offsets, such as those of a lease.
//!
//! Each range is encoded as twice its distance from the previous one. That number is odd if a length follows, so a single offset
//! usually takes one or two bytes.

use alloc::vec::Vec;
use core::ops::Range;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

/// The most offsets in one entry of a retry log.
pub const ENTRY_OFFSETS_MAX: u64 = 1 << 17;

/// Ascending ranges that are not empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offsets(Vec<Range<u64>>);

impl Offsets {
    /// Adds an offset that is above all others.
    pub fn push(&mut self, offset: u64) {
        assert!(offset >= self.end(), "offset {offset} does not ascend");
        match self.0.last_mut() {
            Some(last) if last.end == offset => last.end += 1,
            _ => self.0.push(offset..offset + 1),
        }
    }

    pub fn ranges(&self) -> &[Range<u64>] {
        &self.0
    }

    pub fn iter(&self) -> impl Iterator<Item = u64> {
        self.0.iter().cloned().flatten()
    }

    pub fn count(&self) -> u64 {
        self.0.iter().map(|range| range.end - range.start).sum()
    }

    pub fn end(&self) -> u64 {
        self.0.last().map_or(0, |last| last.end)
    }

    pub fn contains(&self, offset: u64) -> bool {
        let index = self.0.partition_point(|range| range.end <= offset);
        self.0.get(index).is_some_and(|range| range.start <= offset)
    }
}

impl FromIterator<u64> for Offsets {
    fn from_iter<I: IntoIterator<Item = u64>>(ascending: I) -> Self {
        let mut offsets = Self::default();
        for offset in ascending {
            offsets.push(offset);
        }
        offsets
    }
}

impl<C> Encode<C> for Offsets {
    fn encode<W: encode::Write>(
        &self,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        let lengths = self.0.iter().filter(|range| range.end - range.start > 1);
        encoder.array((self.0.len() + lengths.count()) as u64)?;
        let mut end = 0;
        for range in &self.0 {
            let length = range.end - range.start;
            encoder.u64(2 * (range.start - end) + u64::from(length > 1))?;
            if length > 1 {
                encoder.u64(length)?;
            }
            end = range.end;
        }
        Ok(())
    }
}

impl<C> Decode<'_, C> for Offsets {
    fn decode(decoder: &mut Decoder<'_>, _: &mut C) -> Result<Self, decode::Error> {
        let mut offsets = Self::default();
        let mut remaining = ENTRY_OFFSETS_MAX;
        let mut numbers = decoder.array_iter::<u64>()?;
        while let Some(number) = numbers.next().transpose()? {
            let length = match number % 2 {
                0 => 1,
                _ => numbers.next().transpose()?.unwrap_or(0),
            };
            let start = offsets.end() + number / 2;
            if !(1..=remaining).contains(&length) || start > i64::MAX as u64 - length {
                return Err(decode::Error::message("a set of offsets is out of range"));
            }
            remaining -= length;
            offsets.0.push(start..start + length);
        }
        Ok(offsets)
    }
}
