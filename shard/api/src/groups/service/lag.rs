//! The inputs of a group's lag, other than its committed offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_engine::ids::{PartitionId, TenantId, TopicId};
use corelog_engine::lag::LagSeries;
use corelog_engine::metadata::{Isolation, Topic, TopicSettings};
use corelog_engine::partition::gaps::{NextRecord, SEARCH_BYTES_MAX, search_read};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Fetch, FetchPartition, Request, Response};
use corelog_engine::share::{DescribeShare, ShareStatus, SubscriptionKind};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_runtime::channel::reply;
use corelog_runtime::tenants::consume_budget;
use corelog_runtime::timeout;

use crate::fetch::service::ReadPosition;
use crate::forwarding::Origin;
use crate::mesh::{Owner, ToCore};
use crate::service::Service;
use crate::share::service::subscriptions::RetryLog;

/// Rates are unknown if the core that keeps the history does not respond within this time.
const RATE_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of the first read of a search, in bytes. Most positions have a message or a single marker.
const FIRST_READ_BYTES: usize = 4 << 10;

/// The smallest size of its later reads, in bytes.
const LATER_READ_BYTES_MIN: usize = 64 << 10;

/// Maximum number of partitions that are read at the same time.
const READS_MAX: usize = SEARCH_BYTES_MAX / FIRST_READ_BYTES;

/// Maximum number of partitions in one request to a core.
const REQUEST_PARTITIONS_MAX: usize = 1_024;

/// Maximum number of those requests in flight.
const REQUESTS_MAX: usize = 128;

/// The searches of one call end after this time. The leaders keep the results, so the next call continues there.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// What follows the markers and the aborted, compacted or deleted records at each [`ReadPosition`].
pub type NextRecords = BTreeMap<PartitionId, NextRecord>;

/// The state of a group's retry logs, by source partition.
pub type ShareStatuses = BTreeMap<PartitionId, RetryLogStatus>;

/// The state of one retry log.
pub struct RetryLogStatus {
    /// The kind of its subscription.
    pub kind: SubscriptionKind,
    /// See [`Lag::isolation`].
    pub isolation: Isolation,
    /// What its leader has reported.
    pub status: Result<ShareStatus, Rejection>,
}

/// The inputs of a group's lag.
#[derive(Clone, Copy)]
pub struct Lag<'a> {
    pub(super) service: &'a Service,
}

impl Service {
    /// The inputs of a group's lag.
    pub fn lag(&self) -> Lag<'_> {
        Lag { service: self }
    }
}

impl Lag<'_> {
    /// Describes the retry logs of a group. Only an operator may name another tenant.
    pub async fn share_statuses(self, tenant: TenantId, group: &str) -> ShareStatuses {
        let logs = self
            .service
            .shard
            .image(|image| {
                Some(
                    self.service
                        .subscriptions()
                        .retry_logs_in(&image.registry().tenant(tenant)?.name, group),
                )
            })
            .unwrap_or_default();
        let statuses = self
            .service
            .share_groups()
            .call_each(logs.iter().map(|retry| (retry.log, DescribeShare)))
            .await;
        let mut isolations = BTreeMap::new();
        logs.into_iter()
            .zip(statuses)
            .map(|(RetryLog { source, kind, .. }, status)| {
                let of_topic = isolations.entry(source.topic);
                let isolation = *of_topic.or_insert_with(|| self.isolation(group, source));
                (
                    source,
                    RetryLogStatus {
                        kind,
                        isolation,
                        status,
                    },
                )
            })
            .collect()
    }

    /// Removes the partitions whose replica on this broker may have a stale high watermark, because it is out of sync or has
    /// no leader.
    pub fn retain_current<T>(self, logs: &mut BTreeMap<PartitionId, T>) {
        let shard = &self.service.shard;
        let view = shard.cluster_view();
        let broker = shard.settings().broker;
        shard.image(|image| {
            logs.retain(|&id, _| {
                let local = image.partition(id).zip(image.replica(id, broker));
                local.is_some_and(|(partition, replica)| {
                    view.active_leader(image, id, partition).is_some()
                        && view.is_in_sync(image, id, partition, replica)
                })
            });
        });
    }

    /// Records lags, and returns the records per second by which each shrinks. The first core keeps the
    /// history, so that all requests to this broker contribute to it.
    pub async fn rates(self, lags: Vec<(LagSeries, u64)>) -> Option<Vec<Option<f64>>> {
        let (sender, rates) = reply();
        self.service
            .shard
            .core_senders()
            .first()?
            .try_send(ToCore::ObserveLags(lags, sender))
            .ok()?;
        timeout(RATE_TIMEOUT, rates).await?.ok()
    }

    /// The records that count toward the lag of a group in the topic of `source`. The isolation level of a consumer group is
    /// known only to its members, so aborted records do not count for it.
    pub fn isolation(self, group: &str, source: PartitionId) -> Isolation {
        self.service.shard.image(|image| {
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

    /// Whether the retention of a topic with these settings waits for groups.
    pub fn topic_waits(self, settings: &TopicSettings) -> bool {
        (self.service.shard).image(|image| image.retention_waits(settings))
    }

    /// Whether the retention of `topic` waits for a group of its tenant.
    pub fn retention_waits(self, topic: &Topic, group: &str) -> bool {
        self.service.shard.image(|image| {
            image.retention_waits(&topic.settings) && image.group_may_hold(&topic.tenant, group)
        })
    }

    /// Estimates how many of the `unredriven` dead letters of a group and a topic still exist and pause no key. `paused_or_skipped`
    /// counts the group's paused keys and its skips.
    pub async fn open_dead_letters(
        self,
        (tenant, group, topic): (&str, &str, &str),
        unredriven: u64,
        paused_or_skipped: u64,
    ) -> u64 {
        let found = self.service.shard.image(|image| {
            let source = image.topic_named(tenant, topic)?.id;
            let retry_topic = image.retry_topic(group, source)?;
            let policy = image.retry_policy(retry_topic.id)?;
            let is_share = image.subscription(retry_topic.id)?.kind == SubscriptionKind::Share;
            let retaining = image.dead_letter_topics(retry_topic);
            Some((retaining, is_share && policy.pauses_after_last_attempt))
        });
        let Some((retaining, pauses)) = found else {
            return 0;
        };
        // Such a group still has other dead letters, because a message without a key pauses nothing.
        let open = unredriven.saturating_sub(if pauses { paused_or_skipped } else { 0 });
        if open == 0 {
            return 0;
        }
        let mut retained = 0_u64;
        for topic in retaining {
            retained =
                retained.saturating_add(self.retained_records(topic).await.unwrap_or(u64::MAX));
        }
        open.min(retained)
    }

    /// The groups of the viewed tenant whose dead letters go or went to `topic`, with the topics from which those come.
    fn writers_of_dead_letters(self, topic: &str) -> BTreeMap<String, Vec<TopicId>> {
        let mut groups = BTreeMap::<String, Vec<TopicId>>::new();
        self.service.shard.image(|image| {
            let is_named = |id| image.topic(id).is_some_and(|found| found.name == topic);
            for retry_topic in image.retry_topics_in(self.service.viewed_tenant()) {
                if let Some(subscription) = &retry_topic.subscription
                    && image
                        .dead_letter_topics(retry_topic)
                        .into_iter()
                        .any(is_named)
                {
                    let sources = groups.entry(subscription.group.clone()).or_default();
                    sources.push(subscription.source);
                }
            }
        });
        groups
    }

    /// For each group that sends its dead letters to `topic`, counts those that it has not redriven, including any that were
    /// skipped or deleted. Also returns whether those are all groups: it omits the unavailable ones, those that the principal may
    /// not describe, and any beyond `groups_max`.
    pub async fn unredriven_in(self, topic: &str, groups_max: usize) -> (Vec<(String, u64)>, bool) {
        let groups = self.writers_of_dead_letters(topic);
        let mut is_complete = groups.len() <= groups_max;
        let mut counts = Vec::new();
        for (group, sources) in groups.into_iter().take(groups_max) {
            if !self
                .service
                .permits(Action::Group(GroupAccess::Describe, &group))
            {
                is_complete = false;
                continue;
            }
            let tenant = self.service.viewed_tenant_id();
            let mut count = 0_u64;
            for (source, log) in self.share_statuses(tenant, &group).await {
                match log.status {
                    _ if !sources.contains(&source.topic) => {}
                    Ok(ShareStatus { totals, .. }) => {
                        count = count.saturating_add(totals.unredriven());
                    }
                    Err(_) => is_complete = false,
                }
            }
            counts.push((group, count));
        }
        (counts, is_complete)
    }

    /// `None` if a partition is unavailable, or if the principal may not describe the topic.
    async fn retained_records(self, topic: TopicId) -> Option<u64> {
        let service = self.service;
        if !service.permits_topic(TopicAccess::Describe, topic) {
            return None;
        }
        let partitions = service.topics().partition_ids(topic);
        let logs = service.partitions().describe(&partitions).await;
        logs.into_iter().try_fold(0_u64, |sum, log| {
            let log = log.ok()?;
            let retained = log
                .high_watermark
                .get()
                .saturating_sub(log.log_start_offset.get());
            Some(sum.saturating_add(retained))
        })
    }

    /// Finds the next message at each position, in order, until `found_max` partitions have one. The lag of a group with
    /// nothing left to receive is therefore exact, and a backlog costs few reads. Partitions that cannot be read are omitted.
    /// All positions must belong to one tenant.
    ///
    /// The principal needs no read access, because the records stay in the broker.
    pub async fn next_messages(self, positions: &[ReadPosition], found_max: usize) -> NextRecords {
        let mut results = NextRecords::new();
        let search_all = async {
            // Leaders that keep results first answer from memory, unless all partitions would be read anyway.
            let unknown = if positions.len() > found_max {
                self.search(positions, 0, &mut results).await
            } else {
                positions.to_vec()
            };
            let mut rest = unknown.as_slice();
            let mut found = 0;
            let mut count = found_max.min(READS_MAX);
            while !rest.is_empty() && found < found_max {
                let (chunk, later) = rest.split_at(count.min(rest.len()));
                self.search_to_end(chunk, &mut results).await;
                let timestamps = chunk
                    .iter()
                    .filter_map(|position| results.get(&position.partition)?.timestamp_ms);
                found += timestamps.count();
                rest = later;
                count = READS_MAX.min(2 * count);
            }
        };
        timeout(SEARCH_TIMEOUT, search_all).await;
        results
    }

    /// Repeats the searches while any of them advances. A leader reads nothing while the tenant has no memory left.
    async fn search_to_end(self, positions: &[ReadPosition], results: &mut NextRecords) {
        let mut unfinished = self.search(positions, FIRST_READ_BYTES, results).await;
        while !unfinished.is_empty() {
            let bytes_max = LATER_READ_BYTES_MIN.max(SEARCH_BYTES_MAX / unfinished.len());
            let remaining = self.search(&unfinished, bytes_max, results).await;
            if remaining == unfinished {
                return;
            }
            unfinished = remaining;
        }
    }

    /// Asks the leaders to read up to `bytes_max` at each position. Returns the positions at which to continue.
    async fn search(
        self,
        positions: &[ReadPosition],
        bytes_max: usize,
        results: &mut NextRecords,
    ) -> Vec<ReadPosition> {
        let Some(first) = positions.first() else {
            return Vec::new();
        };
        let tenant = self
            .service
            .shard
            .image(|image| image.share_of_topic(first.partition.topic).tenant);
        let mut reads = self.plan_reads(positions, bytes_max).await.into_iter();
        while !reads.as_slice().is_empty() {
            let send = |(owner, fetch)| {
                let request = Request::FindRecords(fetch);
                self.service
                    .shard
                    .send_from(Origin::Broker(tenant), owner, request)
            };
            let in_flight = Vec::from_iter(reads.by_ref().take(REQUESTS_MAX).map(send));
            for pending in in_flight {
                consume_budget().await;
                if let Ok(Response::RecordsFound(found)) = pending.await {
                    results.extend(found.into_iter().map(|next| (next.partition, next)));
                }
            }
        }
        let unfinished = positions.iter().filter_map(|position| {
            let next = results.get(&position.partition)?;
            (!next.is_final).then_some(ReadPosition {
                offset: next.offset,
                ..*position
            })
        });
        unfinished.collect()
    }

    /// Groups the positions by the core that leads them.
    async fn plan_reads(self, positions: &[ReadPosition], bytes_max: usize) -> Vec<(Owner, Fetch)> {
        let mut by_core = BTreeMap::<(Owner, Isolation), Vec<FetchPartition>>::new();
        for position in positions {
            consume_budget().await;
            if self
                .service
                .permits_topic(TopicAccess::Describe, position.partition.topic)
                && let Ok(owner) = self.service.find_owner(position.partition)
            {
                let entries = by_core.entry((owner, position.isolation)).or_default();
                entries.push(FetchPartition {
                    partition: position.partition,
                    offset: position.offset,
                    bytes_max,
                    leader_epoch: None,
                    last_fetched_epoch: None,
                    skips_deleted: false,
                });
            }
        }
        let now = self.service.shard.now().monotonic;
        let mut reads = Vec::new();
        for ((owner, isolation), entries) in by_core {
            for chunk in entries.chunks(REQUEST_PARTITIONS_MAX) {
                reads.push((owner, search_read(chunk.to_vec(), isolation, now)));
            }
        }
        reads
    }
}
