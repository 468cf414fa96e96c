//! The inputs of a group's lag, other than its committed offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_batch::BatchHeader;
use corelog_engine::fairness::Share;
use corelog_engine::ids::{Offset, PartitionId, TenantId};
use corelog_engine::lag::LagSeries;
use corelog_engine::metadata::FeatureLevel;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Fetch, FetchPartition, Request, Response};
use corelog_engine::share::{DescribeShare, ShareStatus, SubscriptionKind};
use corelog_engine::tenant::Action;
use corelog_runtime::channel::reply;
use corelog_runtime::timeout;

use super::Service;
use crate::forwarding::Origin;
use crate::mesh::ToCore;

/// Rates are unknown if the core that keeps the history does not respond within this time.
const RATE_TIMEOUT: Duration = Duration::from_secs(1);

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

    /// The first timestamp of the batch at `offset`, for the metrics. The operator needs no read access,
    /// because the records stay in the broker.
    pub async fn batch_timestamp_ms(&self, partition: PartitionId, offset: Offset) -> Option<u64> {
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
        });
        let Ok(Response::Fetched(fetched)) = self
            .shard
            .send_from(origin, self.route(partition).ok()?, fetch)
            .await
        else {
            return None;
        };
        let header =
            BatchHeader::parse(fetched.first()?.result.as_ref().ok()?.batches.first()?).ok()?;
        let timestamp_ms = match header.attributes.is_log_append_time() {
            true => header.max_timestamp_ms,
            false => header.base_timestamp_ms,
        };
        timestamp_ms.try_into().ok()
    }
}
