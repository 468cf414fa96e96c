//! The inputs of a group's lag, other than its committed offsets.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::{BatchHeader, batches, decompress, record_refs};
use corelog_engine::fairness::Share;
use corelog_engine::ids::{Offset, PartitionId, TenantId, TopicId};
use corelog_engine::lag::LagSeries;
use corelog_engine::metadata::FeatureLevel;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Fetch, FetchPartition, Fetched, Request, Response};
use corelog_engine::share::{DescribeShare, ShareStatus, SubscriptionKind};
use corelog_engine::tenant::TopicAccess;
use corelog_engine::transaction::Isolation;
use corelog_runtime::channel::reply;
use corelog_runtime::{spawn_local, timeout};

use super::Service;
use super::routing::fan_out;
use crate::forwarding::Origin;
use crate::mesh::ToCore;

/// Rates are unknown if the core that keeps the history does not respond within this time.
const RATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of reads that search one partition for its next message, and their size after the first, in bytes.
const SEARCH_READS_MAX: usize = 64;
const SEARCH_READ_BYTES: usize = 512 << 10;

/// The partitions that are searched at the same time. The size of a batch is unknown until it is in memory.
const SEARCHES_MAX: usize = 4;

/// The searches of one call stop skipping batches after this many bytes.
const SKIPPED_BYTES_MAX: usize = 32 << 20;

/// The searches of one call end after this time.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The position from which a group reads a partition.
#[derive(Clone, Copy, Debug)]
pub struct ReadPosition {
    /// The partition.
    pub partition: PartitionId,
    /// A retained offset below the high watermark.
    pub offset: Offset,
    /// The records that the group receives.
    pub isolation: Isolation,
}

/// What follows the markers and the aborted or compacted records at a [`ReadPosition`].
#[derive(Clone, Copy, Debug)]
pub struct NextMessage {
    /// The group has nothing to receive below this offset.
    pub offset: Offset,
    /// The first timestamp of the next batch with messages, or `None` if no such batch was found.
    pub timestamp_ms: Option<i64>,
}

/// The state of a group's retry logs, by source partition.
pub type ShareStatuses = BTreeMap<PartitionId, (SubscriptionKind, Result<ShareStatus, Rejection>)>;

impl Service {
    /// Describes the retry logs of a group. Only an operator may name another tenant.
    pub async fn share_statuses(&self, tenant: TenantId, group: &str) -> ShareStatuses {
        let logs = self
            .shard
            .image(|image| Some(self.retry_logs_in(&image.registry().tenant(tenant)?.name, group)))
            .unwrap_or_default();
        let statuses = self
            .call_shares(logs.iter().map(|(_, log, _)| (*log, DescribeShare)))
            .await;
        logs.into_iter()
            .zip(statuses)
            .map(|((source, _, kind), status)| (source, (kind, status)))
            .collect()
    }

    /// Records lags, and returns the records per second by which each shrinks. The first core keeps the
    /// history, so that all requests to this broker contribute to it.
    pub async fn lag_rates(&self, lags: Vec<(LagSeries, u64)>) -> Option<Vec<Option<f64>>> {
        let (sender, rates) = reply();
        self.shard
            .core_senders()
            .first()?
            .try_send(ToCore::ObserveLags(lags, sender))
            .ok()?;
        timeout(RATE_TIMEOUT, rates).await?.ok()
    }

    /// The records that count toward the lag of a group in the topic of `source`. The isolation level of a consumer group is
    /// known only to its members, so aborted records do not count for it.
    pub fn lag_isolation(&self, group: &str, source: PartitionId) -> Isolation {
        self.shard.image(|image| {
            let retry_topic = image.retry_topic(group, source.topic).map(|topic| topic.id);
            let is_share = |id: &TopicId| {
                let subscription = image.subscription(*id);
                subscription.is_some_and(|found| found.kind != SubscriptionKind::Consumer)
            };
            let policy = retry_topic
                .filter(is_share)
                .and_then(|id| image.retry_policy(id));
            policy.map_or(Isolation::ReadCommitted, |policy| policy.isolation)
        })
    }

    /// Finds the next message at each position, in order, until `found_max` partitions have one. The lag of a group with
    /// nothing left to receive is therefore exact, and a backlog costs few reads. Partitions that cannot be read are omitted.
    ///
    /// The principal needs no read access, because the records stay in the broker.
    pub async fn next_messages(
        &self,
        positions: &[ReadPosition],
        found_max: usize,
    ) -> BTreeMap<PartitionId, NextMessage> {
        let (mut results, mut found) = (BTreeMap::new(), 0);
        let skipped = Rc::new(Cell::new(0));
        let search_all = async {
            for chunk in positions.chunks(SEARCHES_MAX) {
                let searches = fan_out(SEARCHES_MAX, chunk, |&position| {
                    let (service, skipped) = (self.clone(), Rc::clone(&skipped));
                    spawn_local(async move { service.next_message(position, &skipped).await })
                });
                for (position, next) in chunk.iter().zip(searches.await) {
                    found += usize::from(next.is_none_or(|next| next.timestamp_ms.is_some()));
                    results.extend(next.map(|next| (position.partition, next)));
                }
                if found >= found_max || skipped.get() >= SKIPPED_BYTES_MAX {
                    return;
                }
            }
        };
        timeout(SEARCH_TIMEOUT, search_all).await;
        results
    }

    async fn next_message(
        &self,
        mut position: ReadPosition,
        skipped: &Cell<usize>,
    ) -> Option<NextMessage> {
        // Most positions have a message, which the first batch proves.
        let mut bytes_max = 1;
        for _ in 0..SEARCH_READS_MAX {
            let fetched = self.fetch_as_broker(position, bytes_max).await?;
            let mut visibility = fetched.visibility();
            for batch in fetched.batches.iter().cloned().flat_map(batches) {
                let (header, batch) = batch.ok()?;
                if visibility.is_visible(&header, &batch)
                    && has_record_from(&header, &batch, position.offset)
                {
                    let timestamp_ms = if header.attributes.is_log_append_time() {
                        header.max_timestamp_ms
                    } else {
                        header.base_timestamp_ms
                    };
                    return Some(NextMessage {
                        offset: position.offset,
                        timestamp_ms: Some(timestamp_ms),
                    });
                }
                position.offset = Offset::from_wire(header.next_offset())?.max(position.offset);
                skipped.set(skipped.get() + batch.len());
            }
            if fetched.batches.is_empty()
                || position.offset >= fetched.high_watermark
                || skipped.get() >= SKIPPED_BYTES_MAX
            {
                break;
            }
            bytes_max = SEARCH_READ_BYTES;
        }
        Some(NextMessage {
            offset: position.offset,
            timestamp_ms: None,
        })
    }

    async fn fetch_as_broker(&self, position: ReadPosition, bytes_max: usize) -> Option<Fetched> {
        let ReadPosition {
            partition,
            offset,
            isolation,
        } = position;
        if !self.permits_topic(TopicAccess::Describe, partition.topic) {
            return None;
        }
        let origin = self.shard.image(|image| {
            image.require_feature_level(FeatureLevel::DELIVERY).ok()?;
            Some(Origin::Broker(
                Share::of_topic(image, partition.topic).tenant,
            ))
        })?;
        let fetch = Request::Fetch(Fetch {
            partitions: vec![FetchPartition {
                partition,
                offset,
                bytes_max,
                leader_epoch: None,
                last_fetched_epoch: None,
            }],
            bytes_min: 0,
            bytes_max,
            wait_until: self.shard.now().monotonic,
            client_zone: None,
            isolation,
            reader: None,
        });
        let Ok(Response::Fetched(mut fetched)) = self
            .shard
            .send_from(origin, self.route(partition).ok()?, fetch)
            .await
        else {
            return None;
        };
        fetched.pop()?.result.ok()
    }
}

/// Whether a batch has a record at or after `offset`. Compaction may have removed its last ones.
fn has_record_from(header: &BatchHeader, batch: &Bytes, offset: Offset) -> bool {
    let is_complete = header.record_count > header.last_offset_delta;
    if header.record_count == 0 || is_complete || offset.to_wire() <= header.base_offset {
        return header.record_count > 0;
    }
    let Ok(body) = decompress(batch, SEARCH_READ_BYTES) else {
        return true;
    };
    let mut records = record_refs(header, &body).map_while(Result::ok);
    records.any(|record| record.offset(header) >= offset.to_wire())
}
