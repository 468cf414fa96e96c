//! Samples the newest keys of a topic that is about to check keys or to get a second partition, so that they select its partitioner.
//! If the topic has grown without a contract, it also samples the oldest keys, which show whether that has left records behind.
//!
//! The reads use the broker's authority, because a change of settings needs no Read access. No key reaches the client.

use std::num::NonZeroU32;

use bytes::Bytes;
use corelog_batch::{DecompressStatus, Decompressor, batches, record_refs};
use corelog_engine::controller::{KeySample, StoredKeys, TopicChange};
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::metadata::placement::KeyPlacement;
use corelog_engine::metadata::{Setting, Topic};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{Request, Response};
use corelog_runtime::tenants::consume_bytes;

use super::Topics;
use crate::mesh::ToSupport;
use crate::service::reads::read_as_broker;
use crate::service::routing::{IN_FLIGHT_REQUESTS_MAX, fan_out};
use crate::service::{Routing, Service};

/// A sample has the first or the last `RECORDS_MAX` offsets of at most `PARTITIONS_MAX` partitions.
const PARTITIONS_MAX: usize = 16;
const RECORDS_MAX: u64 = 64;

/// The size limit of a read, and the part of a batch that is decompressed, in bytes.
const READ_BYTES: usize = 2 << 20;

/// A codec can exceed that part by one block. A batch with a larger block is left out. In bytes.
const DECOMPRESSED_BYTES_MAX: usize = 8 << 20;

impl Topics<'_> {
    /// The value of [`TopicChange::stored_keys`] for an authorized change. Fails if a partition is unavailable.
    pub(super) async fn stored_keys(
        self,
        change: &TopicChange,
    ) -> Result<Option<StoredKeys>, DetailedRejection> {
        let may_have_moved_keys = self.service.shard.image(|image| {
            let topic = image.topic(change.topic);
            topic.is_some_and(Topic::may_have_moved_keys)
        });
        if !self.depends_on_keys(change, may_have_moved_keys).await? {
            return Ok(None);
        }
        let service = self.service.with_routing(Routing::Cluster);
        let ids = self.partition_ids(change.topic);
        let count = NonZeroU32::new(ids.len() as u32).ok_or(Rejection::UnknownTopicId)?;
        let describe =
            |id: &PartitionId| service.send_as_broker(*id, Request::DescribePartition(*id));
        let logs = fan_out(IN_FLIGHT_REQUESTS_MAX, &ids, describe).await;
        let mut retained = Vec::new();
        let mut has_had_records = false;
        for (id, log) in ids.iter().zip(logs) {
            let Response::Partition(log) = log? else {
                return Err(Rejection::NotLeader.into());
            };
            has_had_records |= log.high_watermark > Offset::ZERO;
            if log.high_watermark > log.log_start_offset {
                retained.push((*id, log.log_start_offset..log.high_watermark));
            }
        }
        let mut keys = StoredKeys {
            is_emptied: has_had_records && retained.is_empty(),
            ..StoredKeys::default()
        };
        for (id, offsets) in retained.into_iter().take(PARTITIONS_MAX) {
            let recent = Offset(offsets.end.get().saturating_sub(RECORDS_MAX)).max(offsets.start);
            read_keys(&service, id, recent, count, &mut keys.newest).await?;
            if may_have_moved_keys {
                read_keys(&service, id, offsets.start, count, &mut keys.oldest).await?;
            }
        }
        Ok(Some(keys))
    }

    /// Whether the change lets the next keys choose the partitioner of the topic, or gives a contract to keys that may have moved.
    async fn depends_on_keys(
        self,
        change: &TopicChange,
        may_have_moved_keys: bool,
    ) -> Result<bool, DetailedRejection> {
        let names = [Setting::Order.name(), Setting::Partitioner.name()];
        let mut settings = change.settings.iter();
        let is_relevant = settings.any(|(name, _)| names.contains(&name.as_str()));
        let starts_checks = |topic: &Topic| {
            match topic.settings.enforced_hashes(topic.slot_map.is_some()) {
                None => is_relevant,
                // The checks of a single partition have excluded no partitioner.
                Some(_) => topic.partition_count() == 1 && change.partitions.is_some(),
            }
        };
        // A mirror follows its source.
        let is_concerned =
            |topic: &Topic| topic.settings.mirror_source().is_none() && starts_checks(topic);
        let shard = &self.service.shard;
        if !shard.image(|image| image.topic(change.topic).is_some_and(is_concerned)) {
            return Ok(false);
        }
        let preview = TopicChange {
            validate_only: true,
            ..change.clone()
        };
        let message = |reply| ToSupport::AlterTopic(preview, reply);
        let plan = shard.call_support(message).await?;
        let needs_sample = match plan.settings.placement {
            Some(KeyPlacement::Auto(_)) => true,
            Some(KeyPlacement::Named(_)) => may_have_moved_keys,
            Some(KeyPlacement::Client) | None => false,
        };
        // All partitioners agree on a single partition.
        Ok(plan.partitions > 1 && plan.settings.has_key_contract() && needs_sample)
    }
}

/// Adds the keys of one read from `start` to `sample`. `count` is the number of partitions.
async fn read_keys(
    service: &Service,
    partition: PartitionId,
    start: Offset,
    count: NonZeroU32,
    sample: &mut KeySample,
) -> Result<(), Rejection> {
    let (regions, mut reservation) = read_as_broker(service, partition, start, READ_BYTES).await?;
    reservation.resize(regions.iter().map(Bytes::len).sum::<usize>() + READ_BYTES);
    for (header, batch) in regions.into_iter().flat_map(batches).map_while(Result::ok) {
        if header.attributes.is_control() {
            continue;
        }
        let Ok(mut decompressor) =
            Decompressor::new(&batch, DECOMPRESSED_BYTES_MAX.max(batch.len()))
        else {
            continue;
        };
        let status = decompressor.advance(READ_BYTES);
        let body = match &status {
            Ok(DecompressStatus::Done(body)) => &body[..],
            Ok(DecompressStatus::Pending) => decompressor.partial_output(),
            Err(_) => &[],
        };
        let records = record_refs(&header, body).map_while(Result::ok);
        let keys = records.filter_map(|record| record.key);
        for key in keys.take(RECORDS_MAX as usize) {
            sample.add(key, partition.partition.get(), count);
        }
        consume_bytes(body.len()).await;
    }
    Ok(())
}
