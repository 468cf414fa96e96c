//! Converts the batches of `__consumer_offsets` in a fetch result to Kafka's format ([`KafkaRecord`]). Replication and
//! coordinators read the log directly.
//!
//! Invariants:
//! 1. A record keeps its offset, timestamp and leader epoch. Omitted records leave gaps, as in a compacted topic.
//! 2. If the last record is omitted, a transaction marker takes its place. Every client moves past a marker, whereas
//!    older ones fetch an empty batch forever.
//! 3. The result exceeds the size limits of the fetch by at most one record.

use bytes::{Bytes, BytesMut};
use corelog_batch::transaction::EndMarker;
use corelog_batch::{
    BatchBuilder, BatchHeader, BatchOptions, DecompressStatus, Decompressor, Record,
};
use corelog_engine::group::{GroupRecord, KafkaRecord, SUPERSEDED_HEADER};
use corelog_engine::ids::TopicId;
use corelog_engine::limits::BATCH_DECOMPRESSED_BYTES_MAX;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::FetchPartition;
use corelog_runtime::tenants::consume_bytes;

use super::{FetchParameters, FetchResult, Fetcher};
use crate::reservation::{Pool, Reservation};
use crate::service::Service;

/// Bytes that are decompressed between two yields.
const SLICE_BYTES: usize = 256 << 10;

/// The cost of converting a record in addition to its size, in bytes.
const RECORD_COST_BYTES: usize = 512;

/// In a commit of up to this age in milliseconds, an unknown topic may be new to this core instead of deleted.
const METADATA_LAG_MS_MAX: u64 = 60_000;

impl Fetcher<'_> {
    /// The id of `__consumer_offsets`. It grants no access.
    pub fn offsets_topic(self) -> Option<TopicId> {
        self.service
            .shard
            .image(|image| Some(image.offsets_topic()?.id))
    }

    /// Converts the partitions of `__consumer_offsets` in the result of [`Self::fetch`] to Kafka's format.
    pub async fn convert_offsets_topic(
        self,
        requested: &[Result<FetchPartition, Rejection>],
        parameters: &FetchParameters<'_>,
        result: &mut FetchResult,
    ) {
        let offsets_topic = self.offsets_topic();
        let bytes_max = parameters
            .bytes_max
            .min(self.service.shard.response_bytes_max());
        let mut converter = Converter {
            service: self.service,
            has_refreshed: false,
        };
        let mut has_records = false;
        let first = parameters.rotation % requested.len().max(1);
        for index in (first..requested.len()).chain(0..first) {
            let (Ok(entry), Ok(fetched)) = (&requested[index], &mut result.partitions[index])
            else {
                continue;
            };
            if Some(entry.partition.topic) != offsets_topic || fetched.batches.is_empty() {
                continue;
            }
            let stored = std::mem::take(&mut fetched.batches);
            result.bytes -= stored.iter().map(Bytes::len).sum::<usize>();
            let room = entry.bytes_max.min(bytes_max.saturating_sub(result.bytes));
            if room == 0 && has_records {
                continue;
            }
            has_records = true;
            result.reservation.resize(result.bytes + 2 * room);
            match converter
                .convert(stored, entry.offset.to_wire(), room)
                .await
            {
                Ok(batches) => {
                    result.bytes += batches.len();
                    fetched.batches.push(batches);
                }
                Err(rejection) => result.partitions[index] = Err(rejection.into()),
            }
        }
        result.reservation.resize(result.bytes);
    }
}

/// Converts the partitions of one fetch.
struct Converter<'a> {
    service: &'a Service,
    has_refreshed: bool,
}

impl Converter<'_> {
    /// Converts the records from the offset `start` on, until the result exceeds `bytes_max`.
    async fn convert(
        &mut self,
        stored: Vec<Bytes>,
        start: i64,
        bytes_max: usize,
    ) -> Result<Bytes, Rejection> {
        let mut converted = BytesMut::new();
        let mut omitted_end = None;
        for batch in stored.into_iter().flat_map(corelog_batch::batches) {
            let (header, batch) = batch.map_err(corrupt)?;
            let (body, _memory) = self.decompress(&batch).await?;
            let mut builder = BatchBuilder::new(BatchOptions {
                batch_bytes_max: usize::MAX,
                ..BatchOptions::default()
            });
            omitted_end = Some(header);
            for record in corelog_batch::records(&header, body) {
                let record = record.map_err(corrupt)?;
                let bytes = record
                    .key
                    .iter()
                    .chain(&record.value)
                    .map(Bytes::len)
                    .sum::<usize>();
                consume_bytes(bytes + RECORD_COST_BYTES).await;
                let offset = record.offset(&header);
                if offset < start || !self.append(&mut builder, &header, record).await? {
                    continue;
                }
                if offset == header.last_offset() || converted.len() + builder.bytes() > bytes_max {
                    omitted_end = None;
                    break;
                }
            }
            if !builder.is_empty() {
                let batch = builder.build().map_err(corrupt)?;
                push_batch(
                    &mut converted,
                    &batch,
                    header.base_offset,
                    header.leader_epoch,
                );
            }
            if converted.len() > bytes_max {
                break;
            }
        }
        if let Some(header) = omitted_end {
            let marker = EndMarker {
                is_commit: true,
                serial: None,
            };
            let batch = marker
                .to_batch(0, 0, header.max_timestamp_ms)
                .ok_or(Rejection::CorruptMessage)?;
            push_batch(
                &mut converted,
                &batch,
                header.last_offset(),
                header.leader_epoch,
            );
        }
        Ok(converted.freeze())
    }

    async fn decompress(&self, batch: &Bytes) -> Result<(Bytes, Reservation), Rejection> {
        let mut decompressor =
            Decompressor::new(batch, BATCH_DECOMPRESSED_BYTES_MAX).map_err(corrupt)?;
        let mut memory = Reservation::new(&self.service.shard.pools, Pool::Responses);
        loop {
            if let DecompressStatus::Done(body) =
                decompressor.advance(SLICE_BYTES).map_err(corrupt)?
            {
                memory.resize(body.len());
                return Ok((body, memory));
            }
            memory.resize(decompressor.decompressed_bytes());
            consume_bytes(SLICE_BYTES).await;
        }
    }

    /// Returns `false` if the record is omitted.
    async fn append(
        &mut self,
        builder: &mut BatchBuilder,
        header: &BatchHeader,
        record: Record,
    ) -> Result<bool, Rejection> {
        let timestamp_ms = record.timestamp_ms(header);
        let stored = GroupRecord {
            key: record.key.unwrap_or_default(),
            value: record.value,
            is_superseded: record
                .headers
                .refs()
                .any(|header| header.key == SUPERSEDED_HEADER),
        };
        let Some(converted) = KafkaRecord::from_stored(&stored, timestamp_ms).map_err(corrupt)?
        else {
            return Ok(false);
        };
        let Some(key) = self.key(&converted, timestamp_ms).await? else {
            return Ok(false);
        };
        if !builder.skip_to(record.offset_delta.unsigned_abs().into()) {
            return Err(Rejection::CorruptMessage);
        }
        builder
            .append(timestamp_ms, Some(&key), converted.value.as_deref(), &[])
            .map_err(corrupt)?;
        Ok(true)
    }

    /// Returns `None` for an offset of a deleted topic.
    async fn key(
        &mut self,
        record: &KafkaRecord,
        timestamp_ms: i64,
    ) -> Result<Option<Vec<u8>>, Rejection> {
        let shard = &self.service.shard;
        let encode = || shard.image(|image| record.key(|id| Some(image.topic(id)?.name.as_str())));
        let key = encode();
        let age_ms = || shard.now().wall.0.abs_diff(timestamp_ms.unsigned_abs());
        if key.is_some() || self.has_refreshed || age_ms() > METADATA_LAG_MS_MAX {
            return Ok(key);
        }
        // Clients repeat a fetch after this error.
        self.service
            .refresh_metadata()
            .await
            .map_err(|_| Rejection::Overloaded)?;
        self.has_refreshed = true;
        Ok(encode())
    }
}

fn push_batch(batches: &mut BytesMut, batch: &[u8], base_offset: i64, leader_epoch: i32) {
    let start = batches.len();
    batches.extend_from_slice(batch);
    corelog_batch::stamp(&mut batches[start..], base_offset, leader_epoch);
}

fn corrupt(error: impl std::fmt::Display) -> Rejection {
    tracing::warn!(%error, "failed to convert a batch of the offsets topic to Kafka's format");
    Rejection::CorruptMessage
}
