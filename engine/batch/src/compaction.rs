//! Removes records from stored batches, for log compaction.
//!
//! Invariants:
//!
//! 1. A filtered batch keeps its offset range, leader epoch, producer id, producer epoch and
//!    sequence.
//! 2. A retained record keeps its bytes, and therefore its offset and timestamp.
//! 3. A call of [`BatchFilter::advance`] exceeds its budget by at most one record or codec step.

use std::fmt;

use bytes::Bytes;

use crate::build::with_header;
use crate::codec::Codec;
use crate::codecs::Encoder;
use crate::decompression::{DecompressStatus, Decompressor};
use crate::error::{BatchError, BodyError};
use crate::header::{
    Attributes, BatchHeader, HEADER_BYTES, LENGTH_PREFIX_BYTES, NO_PRODUCER_EPOCH, NO_PRODUCER_ID,
    NO_SEQUENCE, NO_TIMESTAMP,
};
use crate::records::{EncodedRecord, RecordRef, Records, records};

/// The cost of examining one record in addition to its size, in bytes.
const RECORD_COST_BYTES: usize = 64;
/// The input of one compression step, in bytes.
const COMPRESS_STEP_BYTES: usize = 32 << 10;
/// The cost of compressing one byte, relative to examining it.
const COMPRESS_COST: usize = 4;

/// Whether the batch only reserves offsets: it has no records and no producer.
pub fn is_placeholder(header: &BatchHeader) -> bool {
    header.record_count == 0 && !header.has_producer_id()
}

/// The header of a placeholder for `last_offset_delta + 1` offsets. Encode it with [`empty_batch`].
pub fn placeholder(base_offset: i64, last_offset_delta: i32, leader_epoch: i32) -> BatchHeader {
    BatchHeader {
        base_offset,
        length: (HEADER_BYTES - LENGTH_PREFIX_BYTES) as i32,
        leader_epoch,
        crc: 0,
        attributes: Attributes::default(),
        last_offset_delta,
        base_timestamp_ms: NO_TIMESTAMP,
        max_timestamp_ms: NO_TIMESTAMP,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        base_sequence: NO_SEQUENCE,
        record_count: 0,
    }
}

/// A batch with the offsets and the producer of `header`, but without records, timestamps or flags.
pub fn empty_batch(header: &BatchHeader) -> Bytes {
    let empty = BatchHeader {
        producer_id: header.producer_id,
        producer_epoch: header.producer_epoch,
        base_sequence: header.base_sequence,
        ..placeholder(
            header.base_offset,
            header.last_offset_delta,
            header.leader_epoch,
        )
    };
    with_header(vec![0; HEADER_BYTES], empty).freeze()
}

/// A copy of `batch`, which must be a verified batch with this header, without the transactional flag.
pub fn without_transaction(mut header: BatchHeader, batch: &[u8]) -> Bytes {
    header.attributes = header.attributes.with_transactional(false);
    with_header(batch.to_vec(), header).freeze()
}

/// Like [`without_transaction`], and also without the producer id, epoch and sequence.
pub fn without_producer(mut header: BatchHeader, batch: &[u8]) -> Bytes {
    header.producer_id = NO_PRODUCER_ID;
    header.producer_epoch = NO_PRODUCER_EPOCH;
    header.base_sequence = NO_SEQUENCE;
    without_transaction(header, batch)
}

/// The result of a [`BatchFilter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Filtered {
    /// All records are retained.
    Unchanged,
    /// All records are removed.
    Empty,
    /// The batch with the remaining records, compressed with its original codec at the default level.
    /// If that doubles its size, it is compressed again with a larger window.
    Changed(Bytes),
}

/// Decompresses, filters and recompresses one batch incrementally.
#[derive(Debug)]
pub struct BatchFilter {
    source: BatchHeader,
    /// The header of the result.
    header: BatchHeader,
    /// Space for the header, and the retained records. Empty until a record is removed.
    retained: Vec<u8>,
    /// The part of the decompression that has been subtracted from a budget, in bytes.
    charged_bytes: usize,
    /// Whether this is the second attempt at compression.
    is_wide: bool,
    stage: Stage,
}

enum Stage {
    Decompressing(Decompressor),
    Filtering(Records),
    /// With the position in `retained` of the next input.
    Compressing(Encoder, usize),
    Finished,
}

impl fmt::Debug for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        std::mem::discriminant(self).fmt(f)
    }
}

impl BatchFilter {
    /// Creates a filter for `batch`, which must be one verified batch whose body decompresses to at
    /// most `body_bytes_max`.
    ///
    /// # Errors
    ///
    /// See [`Decompressor::new`].
    pub fn new(batch: &Bytes, body_bytes_max: usize) -> Result<Self, BatchError> {
        let source = BatchHeader::parse(batch)?;
        Ok(Self {
            source,
            header: BatchHeader {
                record_count: 0,
                max_timestamp_ms: NO_TIMESTAMP,
                ..source
            },
            retained: Vec::new(),
            charged_bytes: 0,
            is_wide: false,
            stage: Stage::Decompressing(Decompressor::new(batch, body_bytes_max)?),
        })
    }

    /// Continues until the batch is finished or `budget_bytes` is used up, and subtracts the work
    /// from it, which can make it negative. Calls `retains` once for each record, in order. Returns `None` if work remains.
    ///
    /// # Errors
    ///
    /// If the batch cannot be decoded or the codec fails. The filter must not be used after an
    /// error or a result.
    pub fn advance(
        &mut self,
        budget_bytes: &mut isize,
        mut retains: impl FnMut(&RecordRef<'_>) -> bool,
    ) -> Result<Option<Filtered>, BatchError> {
        let codec = self.source.codec()?;
        let failed = |cause| BatchError::Body { codec, cause };
        let encoder_failed = |_| failed(BodyError::Malformed("the encoder failed"));
        while *budget_bytes > 0 {
            let mut cost = 0;
            match &mut self.stage {
                Stage::Decompressing(decompressor) => {
                    match decompressor.advance(budget_bytes.unsigned_abs())? {
                        DecompressStatus::Pending => {
                            cost = budget_bytes.unsigned_abs();
                            self.charged_bytes += cost;
                        }
                        DecompressStatus::Done(body) => {
                            cost = if codec == Codec::None {
                                0
                            } else {
                                body.len().saturating_sub(self.charged_bytes)
                            };
                            self.stage = Stage::Filtering(records(&self.source, body));
                        }
                    }
                }
                Stage::Filtering(records) => match records.next_encoded().transpose()? {
                    Some(EncodedRecord {
                        record,
                        encoded,
                        earlier,
                    }) => {
                        cost = encoded.len() + RECORD_COST_BYTES;
                        let is_changed = !self.retained.is_empty();
                        if retains(&record) {
                            let header = &mut self.header;
                            let time_ms = record.timestamp_ms(&self.source);
                            header.record_count += 1;
                            header.max_timestamp_ms = header.max_timestamp_ms.max(time_ms);
                            if is_changed {
                                self.retained.extend_from_slice(encoded);
                            }
                        } else if !is_changed {
                            self.retained = [&[0; HEADER_BYTES], earlier].concat();
                        }
                    }
                    None if self.retained.is_empty() => return Ok(Some(Filtered::Unchanged)),
                    None if self.header.record_count == 0 => return Ok(Some(Filtered::Empty)),
                    None if codec == Codec::None => {
                        return finish(self.header, std::mem::take(&mut self.retained));
                    }
                    None => self.start_compressing(codec).map_err(encoder_failed)?,
                },
                Stage::Compressing(encoder, position) if *position < self.retained.len() => {
                    let end = self.retained.len().min(*position + COMPRESS_STEP_BYTES);
                    let input = &self.retained[*position..end];
                    encoder.write(input).map_err(encoder_failed)?;
                    *position = end;
                    cost = input.len() * COMPRESS_COST;
                }
                Stage::Compressing(..) | Stage::Finished => {
                    let Stage::Compressing(encoder, _) =
                        std::mem::replace(&mut self.stage, Stage::Finished)
                    else {
                        return Err(failed(BodyError::Truncated));
                    };
                    let batch = encoder.finish().map_err(encoder_failed)?;
                    let has_doubled = batch.len() > 2 * self.source.batch_bytes();
                    if self.is_wide || !has_doubled || !matches!(codec, Codec::Lz4 | Codec::Zstd) {
                        return finish(self.header, batch);
                    }
                    self.is_wide = true;
                    self.start_compressing(codec).map_err(encoder_failed)?;
                }
            }
            *budget_bytes = budget_bytes.saturating_sub_unsigned(cost);
        }
        Ok(None)
    }

    fn start_compressing(&mut self, codec: Codec) -> std::io::Result<()> {
        let body_bytes = self.retained.len() - HEADER_BYTES;
        let encoder = Encoder::new(codec, body_bytes, self.is_wide, vec![0; HEADER_BYTES])?;
        self.stage = Stage::Compressing(encoder, HEADER_BYTES);
        Ok(())
    }
}

fn finish(mut header: BatchHeader, batch: Vec<u8>) -> Result<Option<Filtered>, BatchError> {
    header.length =
        i32::try_from(batch.len() - LENGTH_PREFIX_BYTES).map_err(|_| BatchError::TooLarge {
            batch_bytes: batch.len(),
            batch_bytes_max: i32::MAX as usize,
        })?;
    Ok(Some(Filtered::Changed(with_header(batch, header).freeze())))
}

#[cfg(test)]
#[cfg(feature = "compression")]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;
    use crate::{BatchBuilder, BatchOptions, decompress, verify_stored_batch};

    #[test]
    fn batch_with_distant_repetitions_does_not_grow() {
        let noise =
            |index: u32| crc32c::crc32c(&index.wrapping_mul(index | 1).to_le_bytes()).to_le_bytes();
        let mut value = Vec::from_iter((0..20_000).flat_map(noise));
        value.resize(3 << 20, 0);
        let mut builder = BatchBuilder::new(BatchOptions {
            batch_bytes_max: 32 << 20,
            ..BatchOptions::default()
        });
        (0..5).for_each(|_| _ = builder.append(1, Some(b"key"), Some(&value), &[]).unwrap());
        let plain = builder.build().unwrap();
        let mut encoder = Encoder::new(
            Codec::Zstd,
            plain.len() - HEADER_BYTES,
            true,
            vec![0; HEADER_BYTES],
        )
        .unwrap();
        encoder.write(&plain[HEADER_BYTES..]).unwrap();
        let attributes = Attributes::with_codec(Codec::Zstd);
        let header = BatchHeader {
            attributes,
            ..BatchHeader::parse(&plain).unwrap()
        };
        let Ok(Some(Filtered::Changed(source))) = finish(header, encoder.finish().unwrap()) else {
            panic!("the batch was not encoded");
        };

        let mut filter = BatchFilter::new(&source, 64 << 20).unwrap();
        let mut budget = isize::MAX;
        let Ok(Some(Filtered::Changed(batch))) =
            filter.advance(&mut budget, |record| record.offset_delta > 0)
        else {
            panic!("the batch did not change");
        };
        assert!(filter.is_wide && batch.len() <= 2 * source.len());
        let header = verify_stored_batch(&batch).unwrap();
        assert_eq!(
            records(&header, decompress(&batch, 64 << 20).unwrap())
                .flatten()
                .count(),
            4
        );
    }
}
