//! Transaction markers, and the visibility of batches to consumers (KIP-98).
//!
//! A marker is a control batch with one record. Its key is a version and a type, and its value is a version and the
//! coordinator's epoch, all big-endian. corelog appends the transaction's serial number to the value.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{BatchBuilder, BatchHeader, BatchOptions, HEADER_BYTES, record_refs};

const SERIAL_AT: usize = 6;

/// The content of a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndMarker {
    /// Whether the transaction is committed. Otherwise it is aborted.
    pub is_commit: bool,
    /// The serial number of the transaction, whose upper half is the coordinator's epoch.
    pub serial: Option<u64>,
}

impl EndMarker {
    /// The size of the batch of a marker with a serial number, in bytes.
    pub const BATCH_BYTES: usize = 86;

    /// Encodes the marker as a batch. Returns `None` if the timestamp is below -1.
    pub fn to_batch(
        self,
        producer_id: i64,
        producer_epoch: i16,
        timestamp_ms: i64,
    ) -> Option<Bytes> {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id,
            producer_epoch,
            transactional: true,
            control: true,
            ..BatchOptions::default()
        });
        let mut value = vec![0, 0];
        value.extend(
            self.serial
                .map_or(u32::MAX, |serial| (serial >> 32) as u32)
                .to_be_bytes(),
        );
        value.extend(self.serial.into_iter().flat_map(u64::to_be_bytes));
        let key = [0, 0, 0, u8::from(self.is_commit)];
        builder
            .append(timestamp_ms, Some(&key), Some(&value), &[])
            .ok()?;
        Some(builder.build().ok()?.freeze())
    }

    /// Decodes a batch, including its header. Returns `None` if it is not a marker.
    pub fn parse(header: &BatchHeader, batch: &[u8]) -> Option<Self> {
        if !header.attributes.is_control() {
            return None;
        }
        let body = batch.get(HEADER_BYTES..)?;
        let record = record_refs(header, body).next()?.ok()?;
        let [_, _, 0, kind @ (0 | 1), ..] = *record.key? else {
            return None;
        };
        let serial = record
            .value
            .and_then(|value| value.get(SERIAL_AT..)?.first_chunk());
        Some(Self {
            is_commit: kind == 1,
            serial: serial.copied().map(u64::from_be_bytes),
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Aborted {
    first_offset: i64,
    producer_id: i64,
}

/// Decides which batches of one partition's fetch response an application may see.
#[derive(Clone, Debug, Default)]
pub struct Visibility {
    /// The aborted transactions that have not started, latest first.
    upcoming: Vec<Aborted>,
    aborting: BTreeSet<i64>,
}

impl Visibility {
    /// `aborted` has the producer id and the first offset of each aborted transaction of the response.
    pub fn new(aborted: impl IntoIterator<Item = (i64, i64)>) -> Self {
        let mut upcoming: Vec<_> = aborted
            .into_iter()
            .map(|(producer_id, first_offset)| Aborted {
                first_offset,
                producer_id,
            })
            .collect();
        upcoming.sort_unstable_by(|a, b| b.cmp(a));
        let aborting = BTreeSet::new();
        Self { upcoming, aborting }
    }

    /// False for control batches and aborted batches. Must be called for every batch of the response, in order.
    pub fn is_visible(&mut self, header: &BatchHeader, batch: &[u8]) -> bool {
        while let Some(started) = self
            .upcoming
            .pop_if(|transaction| transaction.first_offset <= header.last_offset())
        {
            self.aborting.insert(started.producer_id);
        }
        if EndMarker::parse(header, batch).is_some() {
            self.aborting.remove(&header.producer_id);
        }
        let is_aborted =
            header.attributes.is_transactional() && self.aborting.contains(&header.producer_id);
        !is_aborted && !header.attributes.is_control()
    }
}
