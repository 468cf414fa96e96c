//! A batch that is built once and sent repeatedly with different headers.
//!
//! A batch's CRC-32C covers part of the header and the entire body. The CRC is linear, so it can be
//! computed from the body CRC and the header CRC shifted by the body length. The shift is one
//! multiplication by a factor that depends only on the length. Replacing the header therefore takes
//! tens of nanoseconds regardless of the body size.

use bytes::Bytes;
use corelog_batch::{BatchError, BatchHeader, CRC_COVERS_FROM, CrcShift, HEADER_BYTES};
use corelog_wire::Records;

/// The header fields that [`PreparedBatch::stamped`] replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchStamp {
    /// Producer id; -1 for none.
    pub producer_id: i64,
    /// Producer epoch; -1 for none.
    pub producer_epoch: i16,
    /// Sequence of the first record; -1 for none.
    pub base_sequence: i32,
    /// Timestamp of the first record in milliseconds. The other records keep their deltas.
    pub base_timestamp_ms: i64,
}

/// An encoded batch with a precomputed body checksum.
#[derive(Clone, Debug)]
pub struct PreparedBatch {
    header: BatchHeader,
    body: Bytes,
    body_crc: u32,
    /// Shifts a header CRC by the body length.
    body_shift: CrcShift,
}

impl PreparedBatch {
    /// Prepares one complete batch, as returned by [`corelog_batch::BatchBuilder::build`].
    ///
    /// # Errors
    /// Any error from [`BatchHeader::parse`], or [`BatchError::Incomplete`].
    pub fn new(batch: Bytes) -> Result<Self, BatchError> {
        let header = BatchHeader::parse(&batch)?;
        if batch.len() < header.batch_bytes() {
            return Err(BatchError::Incomplete {
                needed_bytes: header.batch_bytes(),
                available_bytes: batch.len(),
            });
        }
        let body = batch.slice(HEADER_BYTES..header.batch_bytes());
        Ok(Self {
            header,
            body_crc: crc32c::crc32c(&body),
            body_shift: CrcShift::for_length(body.len()),
            body,
        })
    }

    /// The number of records in the batch.
    pub fn record_count(&self) -> i32 {
        self.header.record_count
    }

    /// Size of the batch in bytes.
    pub fn bytes(&self) -> usize {
        self.header.batch_bytes()
    }

    /// Returns the batch with an updated header. The body is not copied.
    pub fn stamped(&self, stamp: BatchStamp) -> Records {
        let mut header = self.header;
        let span_ms = header.max_timestamp_ms - header.base_timestamp_ms;
        header.producer_id = stamp.producer_id;
        header.producer_epoch = stamp.producer_epoch;
        header.base_sequence = stamp.base_sequence;
        header.base_timestamp_ms = stamp.base_timestamp_ms;
        header.max_timestamp_ms = stamp.base_timestamp_ms.saturating_add(span_ms);
        let raw = header.to_bytes();
        let header_crc = crc32c::crc32c(&raw[CRC_COVERS_FROM..]);
        header.crc = self.body_shift.combine(header_crc, self.body_crc);
        let raw = Bytes::copy_from_slice(&header.to_bytes());
        Records::Chunks(vec![raw, self.body.clone()])
    }
}

/// Sets the producer id, epoch and base sequence of an encoded batch in place. The checksum is
/// updated from the header change without reading the body.
///
/// # Errors
/// Any error from [`BatchHeader::parse`].
pub(crate) fn stamp_producer(
    batch: &mut [u8],
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
) -> Result<(), BatchError> {
    let mut header = BatchHeader::parse(batch)?;
    let header_crc = |header: &BatchHeader| crc32c::crc32c(&header.to_bytes()[CRC_COVERS_FROM..]);
    let old_crc = header_crc(&header);
    header.producer_id = producer_id;
    header.producer_epoch = producer_epoch;
    header.base_sequence = base_sequence;
    let difference = old_crc ^ header_crc(&header);
    let body_shift = CrcShift::for_length(batch.len() - HEADER_BYTES);
    header.crc = body_shift.combine(difference, header.crc);
    if let Some(head) = batch.first_chunk_mut::<HEADER_BYTES>() {
        *head = header.to_bytes();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_batch::{BatchBuilder, BatchLimits, BatchOptions, verify_producer_batch};
    use proptest::prelude::*;

    use super::*;

    fn batch(values: &[Vec<u8>]) -> Bytes {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for (timestamp_ms, value) in (1_000..).zip(values) {
            builder
                .append(timestamp_ms, None, Some(value), &[])
                .unwrap();
        }
        builder.build().unwrap().freeze()
    }

    proptest! {
        #[test]
        fn stamped_batch_is_valid(
            values in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..300), 1..20),
            producer_id in 0..i64::MAX,
            producer_epoch in 0..i16::MAX,
            base_sequence in 0..i32::MAX,
            base_timestamp_ms in 0..i64::MAX / 2,
        ) {
            let original = batch(&values);
            let prepared = PreparedBatch::new(original.clone()).unwrap();
            let stamp = BatchStamp { producer_id, producer_epoch, base_sequence, base_timestamp_ms };
            let stamped = prepared.stamped(stamp).to_bytes();
            let header = verify_producer_batch(&stamped, &BatchLimits::default()).unwrap();
            prop_assert_eq!(header.producer_id, producer_id);
            prop_assert_eq!(header.producer_epoch, producer_epoch);
            prop_assert_eq!(header.base_sequence, base_sequence);
            prop_assert_eq!(header.base_timestamp_ms, base_timestamp_ms);
            prop_assert_eq!(header.max_timestamp_ms, base_timestamp_ms + values.len() as i64 - 1);

            let mut in_place = original.to_vec();
            stamp_producer(&mut in_place, producer_id, producer_epoch, base_sequence).unwrap();
            let header = verify_producer_batch(&in_place, &BatchLimits::default()).unwrap();
            prop_assert_eq!(header.base_sequence, base_sequence);
        }
    }
}
