//! The HTTP workers of share groups: their membership, and the renewal of their leases.
//!
//! A worker with an id is a member that subscribes to nothing. The cores that serve its requests send its heartbeats in the background,
//! and its session times out once the requests end.
//!
//! Invariant: no request of a worker waits for a heartbeat or depends on its result.

use std::collections::BTreeSet;
use std::time::Duration;

use corelog_engine::group::{HTTP_WORKER_PREFIX, MemberHeartbeat};
use corelog_engine::ids::{PartitionId, PartitionIndex};
use corelog_engine::metadata::GroupType;
use corelog_engine::rejection::Rejection;
use corelog_engine::share::{DescribeShare, Renew, Renewal, Renewed, SessionId, ShareStatus};
use corelog_runtime::{spawn_local, timeout};

use super::ShareGroups;
use super::subscriptions::RetryLog;
use crate::service::routing::{IN_FLIGHT_REQUESTS_MAX, RETRY_TIMEOUT_MS, fan_out};

/// A client without membership may be running for this long after its last request, in milliseconds. This is the default
/// session timeout of a member.
pub const MEMBERLESS_SESSION_MS: u64 = 45_000;

/// How long a listing of groups waits for a retry log.
const LISTING_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether a retry log has a running worker, which need not be a member.
pub fn has_worker(status: &ShareStatus) -> bool {
    let is_recent = |idle_ms| idle_ms < MEMBERLESS_SESSION_MS;
    status.leased > 0 || status.memberless_idle_ms.is_some_and(is_recent)
}

/// Limits the wait for a response. The time runs from this call, although [`fan_out`] awaits one response after another.
fn within<T: 'static>(
    limit: Duration,
    sent: impl Future<Output = Result<T, Rejection>> + 'static,
) -> impl Future<Output = Result<T, Rejection>> {
    let response = spawn_local(timeout(limit, sent));
    async { response.await.unwrap_or(Err(Rejection::RequestTimedOut)) }
}

impl ShareGroups<'_> {
    /// The holder of the leases that the principal takes with this id.
    pub fn worker_session(self, worker_id: &str) -> SessionId {
        SessionId::of_member(&self.service.principal().name, worker_id)
    }

    /// Sends a heartbeat for a worker, unless this core has just done so. `client` returns its client id and its host.
    pub fn announce_worker(
        self,
        group: &str,
        worker_id: &str,
        client: impl FnOnce() -> (String, String),
    ) {
        let shard = &self.service.shard;
        let worker = (self.service.principal().tenant_id, group, worker_id);
        // A heartbeat would revive a deleted group.
        if !shard.worker_heartbeats.take(worker, shard.now().monotonic)
            || self.service.subscriptions().of_group(group).is_empty()
        {
            return;
        }
        let (client_id, client_host) = client();
        // Joining again changes nothing, and needs no epoch, so any core can send it.
        let heartbeat = MemberHeartbeat {
            group_type: GroupType::Share,
            member_id: format!("{HTTP_WORKER_PREFIX}{worker_id}"),
            member_epoch: MemberHeartbeat::JOIN,
            topics: Some(BTreeSet::new()),
            client_id,
            client_host,
            ..MemberHeartbeat::default()
        };
        let service = self.service.across_cluster();
        spawn_local(service.groups().call(group, heartbeat)).detach();
    }

    /// Extends the leases that the principal has taken with `worker_id`, and returns the result of each log.
    pub async fn renew_leases(
        self,
        logs: &[RetryLog],
        worker_id: &str,
        lease_ms: u32,
        age_ms_max: u64,
    ) -> Vec<Result<Renewed, Rejection>> {
        let renewal = Renewal {
            session: self.worker_session(worker_id),
            lease_ms,
            age_ms_max,
        };
        // A hanging leader must not hold up the worker's next renewal, on which its leases in the other logs depend.
        let results = fan_out(IN_FLIGHT_REQUESTS_MAX, logs, |log| {
            let sent = self.call(log.log, Renew(renewal));
            within(Duration::from_millis(RETRY_TIMEOUT_MS), sent)
        });
        results.await
    }

    /// Those of `groups` that are known to have a running worker. An HTTP fetch reaches all partitions of its topics, so only
    /// the first of each is asked.
    pub async fn with_workers<'g>(
        self,
        groups: impl Iterator<Item = &'g str>,
    ) -> BTreeSet<&'g str> {
        let topics = groups.flat_map(|group| {
            let subscribed = self.service.subscriptions().of_group(group);
            subscribed
                .into_iter()
                .map(move |topic| (group, topic.retry_topic))
        });
        let found = fan_out(IN_FLIGHT_REQUESTS_MAX, topics, |(group, topic)| {
            let partition = PartitionIndex(0);
            let sent = self.call(PartitionId { topic, partition }, DescribeShare);
            let status = within(LISTING_TIMEOUT, sent);
            async move { has_worker(&status.await.ok()?).then_some(group) }
        });
        found.await.into_iter().flatten().collect()
    }
}
