//! The inputs of a group's lag, other than its committed offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_batch::BatchHeader;
use corelog_engine::fairness::Share;
use corelog_engine::ids::{Offset, PartitionId, TenantId};
use corelog_engine::lag::LagSeries;
use corelog_engine::metadata::FeatureLevel;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Fetch, FetchPartition, Fetched, Request, Response};
use corelog_engine::share::{DescribeShare, ShareStatus, SubscriptionKind};
use corelog_engine::tenant::Action;
use corelog_runtime::channel::reply;
use corelog_runtime::timeout;

use super::Service;
use crate::forwarding::Origin;
use crate::mesh::ToCore;

/// Rates are unknown if the core that keeps the history does not respond within this time.
const RATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of markers and empty batches that precede the record whose age is looked up.
const SKIPPED_BATCHES_MAX: usize = 8;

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

    /// The first timestamp of the first batch with records at or after `offset`, or the current time if there is
    /// none. The operator needs no read access, because the records stay in the broker.
    pub async fn batch_timestamp_ms(
        &self,
        partition: PartitionId,
        mut offset: Offset,
    ) -> Option<u64> {
        for _ in 0..=SKIPPED_BATCHES_MAX {
            let fetched = self.fetch_one_batch(partition, offset).await?;
            let header = BatchHeader::parse(fetched.batches.first()?).ok()?;
            if header.record_count > 0 && !header.attributes.is_control() {
                let timestamp_ms = match header.attributes.is_log_append_time() {
                    true => header.max_timestamp_ms,
                    false => header.base_timestamp_ms,
                };
                return timestamp_ms.try_into().ok();
            }
            offset = Offset::from_wire(header.next_offset())?;
            if offset >= fetched.high_watermark {
                return Some(self.shard.now().wall.0);
            }
        }
        None
    }

    async fn fetch_one_batch(&self, partition: PartitionId, offset: Offset) -> Option<Fetched> {
        self.authorize(Action::DescribeCluster).ok()?;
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
                bytes_max: 1,
                leader_epoch: None,
                last_fetched_epoch: None,
            }],
            bytes_min: 0,
            bytes_max: 1,
            wait_until: self.shard.now().monotonic,
            client_zone: None,
            isolation: Default::default(),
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
