//! Allocation-free decoding of Produce requests, the broker's hottest decoding path.
//!
//! Invariant: a [`ProduceView`] is created only after the entire body has been validated. Iteration
//! therefore cannot fail, and no partition of a malformed request is appended.

use core::ops::Range;

use bytes::Bytes;

use crate::api::ApiKey;
use crate::error::DecodeError;
use crate::limits::DecodeLimits;
use crate::primitives::{Encoding, Reader, Uuid, Value, WireString};

/// A Produce request whose partitions are decoded on iteration. It exposes the same data as a
/// [`crate::ProduceRequest`].
#[derive(Debug, Clone)]
pub struct ProduceView {
    /// See [`crate::ProduceRequest::transactional_id`].
    pub transactional_id: Option<WireString>,
    /// See [`crate::ProduceRequest::acks`].
    pub acks: i16,
    /// See [`crate::ProduceRequest::timeout_ms`].
    pub timeout_ms: i32,
    partitions_len: usize,
    start: ProducePartitions,
}

/// The batches for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducePartition {
    /// Name of the topic; empty from version 13 on.
    pub topic_name: WireString,
    /// Id of the topic; zero before version 13.
    pub topic_id: Uuid,
    /// Index of the partition.
    pub index: i32,
    /// The record batches, as a slice of the frame. Empty if the field is null.
    pub records: Bytes,
}

/// Iterator over the partitions of a Produce request, in wire order.
#[derive(Debug, Clone)]
pub struct ProducePartitions {
    reader: Reader,
    encoding: Encoding,
    topics_left: usize,
    partitions_left: usize,
    in_topic: bool,
    topic_name: WireString,
    topic_id: Uuid,
}

impl ProduceView {
    /// Validates the entire body and returns a view of it.
    ///
    /// # Errors
    /// Same as [`crate::Message::decode`] for a [`crate::ProduceRequest`].
    pub fn decode(body: Bytes, version: i16, limits: DecodeLimits) -> Result<Self, DecodeError> {
        let api = ApiKey::Produce;
        let encoding = api
            .encoding(version)
            .ok_or(DecodeError::UnsupportedVersion {
                api_key: api.code(),
                version,
            })?;
        let mut reader = Reader::new(body, limits);
        let transactional_id = Value::read(&mut reader, encoding, true)?;
        let acks = reader.read_i16()?;
        let timeout_ms = reader.read_i32()?;
        let topics_left = read_array_length(&mut reader, encoding)?;
        let start = ProducePartitions {
            reader,
            encoding,
            topics_left,
            partitions_left: 0,
            in_topic: false,
            topic_name: WireString::default(),
            topic_id: Uuid::ZERO,
        };

        let mut cursor = start.clone();
        let mut partitions_len = 0;
        while cursor.next_partition()?.is_some() {
            partitions_len += 1;
        }
        skip_tagged_fields(&mut cursor.reader, encoding)?;
        cursor.reader.finish()?;
        Ok(Self {
            transactional_id,
            acks,
            timeout_ms,
            partitions_len,
            start,
        })
    }

    /// Number of items that [`ProduceView::partitions`] yields.
    pub fn partitions_len(&self) -> usize {
        self.partitions_len
    }

    /// Iterates over the partitions in wire order.
    pub fn partitions(&self) -> ProducePartitions {
        self.start.clone()
    }
}

impl ProducePartitions {
    /// Returns the index of the next partition and the byte range of its records. Updates
    /// `topic_name` and `topic_id` to its topic.
    fn next_partition(&mut self) -> Result<Option<(i32, Range<usize>)>, DecodeError> {
        while self.partitions_left == 0 {
            if self.in_topic {
                skip_tagged_fields(&mut self.reader, self.encoding)?;
                self.in_topic = false;
            }
            if self.topics_left == 0 {
                return Ok(None);
            }
            self.topics_left -= 1;
            self.in_topic = true;
            if self.encoding.version >= 13 {
                self.topic_id = self.reader.read_uuid()?;
            } else {
                self.topic_name = Value::read(&mut self.reader, self.encoding, false)?;
            }
            self.partitions_left = read_array_length(&mut self.reader, self.encoding)?;
        }
        self.partitions_left -= 1;
        let index = self.reader.read_i32()?;
        let records = self.reader.skip_nullable_bytes(self.encoding.flexible)?;
        skip_tagged_fields(&mut self.reader, self.encoding)?;
        Ok(Some((index, records.unwrap_or_default())))
    }
}

impl Iterator for ProducePartitions {
    type Item = ProducePartition;

    fn next(&mut self) -> Option<ProducePartition> {
        // The body has already been validated, so no error is discarded here.
        let (index, records) = self.next_partition().ok().flatten()?;
        Some(ProducePartition {
            topic_name: self.topic_name.clone(),
            topic_id: self.topic_id,
            index,
            records: self.reader.slice(records),
        })
    }
}

fn read_array_length(reader: &mut Reader, encoding: Encoding) -> Result<usize, DecodeError> {
    reader
        .read_array_length(encoding.flexible, 1)?
        .ok_or(DecodeError::UnexpectedNull)
}

fn skip_tagged_fields(reader: &mut Reader, encoding: Encoding) -> Result<(), DecodeError> {
    if encoding.flexible {
        reader.read_tagged_fields(|_, _| Ok(false))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;
    use crate::api::Message;
    use crate::messages::ProduceRequest;
    use crate::tests::sample::{Fill, Sample, Source};

    const LIMITS: DecodeLimits = DecodeLimits::REQUEST;

    fn assert_view_matches_request(body: &Bytes, version: i16) {
        let view = ProduceView::decode(body.clone(), version, LIMITS);
        let decoded = match ProduceRequest::decode(body.clone(), version, LIMITS) {
            Ok(decoded) => decoded,
            Err(error) => {
                assert_eq!(view.err(), Some(error));
                return;
            }
        };
        let view = view.unwrap();
        assert_eq!(view.transactional_id, decoded.transactional_id);
        assert_eq!(
            (view.acks, view.timeout_ms),
            (decoded.acks, decoded.timeout_ms)
        );
        let expected: Vec<ProducePartition> = decoded
            .topic_data
            .iter()
            .flat_map(|topic| {
                topic
                    .partition_data
                    .iter()
                    .map(|partition| ProducePartition {
                        topic_name: topic.name.clone(),
                        topic_id: topic.topic_id,
                        index: partition.index,
                        records: partition.records.to_bytes(),
                    })
            })
            .collect();
        assert_eq!(view.partitions_len(), expected.len());
        assert_eq!(view.partitions().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn view_matches_full_decoder_on_valid_and_corrupt_input() {
        let mut rng = Source::new(3, Fill::Random);
        for version in 3..=13 {
            for seed in 0..60 {
                let mut source = Source::new(seed, Fill::Random);
                let request = ProduceRequest::sample(&mut source, version, false);
                let body = request.encode(version).unwrap().into_bytes();
                assert_view_matches_request(&body, version);
                for _ in 0..24 {
                    let position = usize::try_from(rng.below(body.len() as u64)).unwrap();
                    assert_view_matches_request(&body.slice(..position), version);
                    let mut corrupted = body.to_vec();
                    corrupted[position] = rng.next() as u8;
                    assert_view_matches_request(&corrupted.into(), version);
                }
            }
        }
    }

    #[test]
    fn unsupported_versions_are_rejected_even_if_advertised() {
        for version in [0, 1, 2, 14] {
            let error = ProduceView::decode(Bytes::new(), version, LIMITS).err();
            let api_key = 0;
            let expected = DecodeError::UnsupportedVersion { api_key, version };
            assert_eq!(error, Some(expected));
        }
    }
}
