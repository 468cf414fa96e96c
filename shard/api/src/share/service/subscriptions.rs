//! The lifecycle of subscriptions.
//!
//! The coordinator stores a group's type, and the metadata stores its subscriptions.
//!
//! Invariants:
//! 1. A share group is claimed before its first subscription is created, and deleted after its last
//!    one is removed. After a crash between the steps, the group exists and the request can be repeated.
//! 2. Of concurrent requests for one subscription, the first that commits determines the start offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_engine::controller::{self, SubscriptionRequest, TopicDefaults};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{Image, OffsetQuery, Topic};
use corelog_engine::operation::ToLeader;
use corelog_engine::partition::query::PauseExpiry;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{ClaimShareGroup, FindOffset};
use corelog_engine::share::{DefaultOrder, GroupOrder, SubscriptionKind};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_runtime::sleep;

use crate::randomness::random_id;
use crate::service::{Routing, Service};

/// A subscription is removed only after no HTTP worker has fetched or waited for this long, in milliseconds.
const WORKER_SILENCE_MS: u64 = 3_000;

/// A group's subscription to a topic.
#[derive(Clone, Copy, Debug)]
pub struct Subscribed {
    /// The topic whose messages the group receives.
    pub source: TopicId,
    /// The hidden topic of its retry logs.
    pub retry_topic: TopicId,
    /// How the group receives them.
    pub kind: SubscriptionKind,
}

/// One partition of a subscription.
#[derive(Clone, Copy, Debug)]
pub struct RetryLog {
    /// The partition whose messages the group receives.
    pub source: PartitionId,
    /// Its retry log.
    pub log: PartitionId,
    /// The kind of the subscription.
    pub kind: SubscriptionKind,
}

/// Where a new subscription starts.
#[derive(Default)]
struct Start {
    /// In some partitions.
    offsets: BTreeMap<PartitionIndex, Offset>,
    /// In the others. `None` stands for the group's `share.auto.offset.reset`.
    from: Option<OffsetQuery>,
}

/// The subscriptions of groups to topics, and the ids of their retry logs.
#[derive(Clone, Copy)]
pub struct Subscriptions<'a> {
    service: &'a Service,
}

impl Service {
    /// The subscriptions of groups to topics, and the ids of their retry logs.
    pub fn subscriptions(&self) -> Subscriptions<'_> {
        Subscriptions { service: self }
    }
}

impl Subscriptions<'_> {
    /// Returns the retry topic from which a worker fetches the messages of `source`, and subscribes its group if necessary.
    /// The group's first worker decides where it starts, unless `from` is `None`, and its default order.
    pub async fn join(
        self,
        group: &str,
        source: TopicId,
        from: Option<OffsetQuery>,
        default_order: DefaultOrder,
    ) -> Result<TopicId, DetailedRejection> {
        let found = self.find(group, source, SubscriptionKind::Share)?;
        let is_decided = |retry_topic: &TopicId| {
            let order = |image: &Image| Some(image.subscription(*retry_topic)?.default_order);
            self.service.shard.image(order) != Some(DefaultOrder::Undecided)
        };
        if let Some(retry_topic) = found.filter(is_decided) {
            return Ok(retry_topic);
        }
        let first_fetch = async {
            let start = Start {
                from,
                ..Start::default()
            };
            let kind = SubscriptionKind::Share;
            let retry_topic = self
                .create(group, source, kind, start, default_order)
                .await?;
            let (tenant, group) = (self.service.principal().tenant.clone(), group.to_owned());
            let plan = move |image: &Image| {
                controller::decide_default_order(image, &tenant, &group, default_order)
            };
            if !self.service.shard.image(&plan).is_empty() {
                self.service
                    .propose(move |image, _| Ok(plan(image)))
                    .await?;
            }
            Ok(retry_topic)
        };
        // Boxed to keep the future of each fetch small.
        Box::pin(first_fetch).await
    }

    /// Returns the retry topic of a group's subscription to `source`, which is created if it is missing. A share group then starts at
    /// `offsets`, and in other partitions at its `share.auto.offset.reset`.
    pub async fn subscribe(
        self,
        group: &str,
        source: TopicId,
        kind: SubscriptionKind,
        offsets: &BTreeMap<PartitionIndex, Offset>,
    ) -> Result<TopicId, DetailedRejection> {
        if let Some(retry_topic) = self.find(group, source, kind)? {
            return Ok(retry_topic);
        }
        let start = Start {
            from: None,
            offsets: offsets.clone(),
        };
        Box::pin(self.create(group, source, kind, start, DefaultOrder::Undecided)).await
    }

    fn find(
        self,
        group: &str,
        source: TopicId,
        kind: SubscriptionKind,
    ) -> Result<Option<TopicId>, DetailedRejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        self.service.authorize_topic(TopicAccess::Read, source)?;
        self.service
            .shard
            .image(|image| controller::find_subscription(image, group, source, kind))
    }

    async fn create(
        self,
        group: &str,
        source: TopicId,
        kind: SubscriptionKind,
        Start { offsets, from }: Start,
        default_order: DefaultOrder,
    ) -> Result<TopicId, DetailedRejection> {
        let cluster = self.service.with_routing(Routing::Cluster);
        // Another broker may have just created the subscription or changed the start position.
        self.service.refresh_metadata().await?;
        if let Some(retry_topic) = self.find(group, source, kind)? {
            return Ok(retry_topic);
        }
        if kind != SubscriptionKind::Consumer {
            // The claim would also reject it, but only after the lookups and the other checks.
            let checked = cluster.groups().reject_consumer_group(group).await;
            checked.map_err(|error| error.for_group(group))?;
        }
        let now_ms = self.service.shard.now().wall.0;
        let settings = self.service.group_settings();
        let from =
            from.unwrap_or_else(|| settings.with_config(group, |config| config.start(now_ms)));
        let mut start_offsets = match kind {
            SubscriptionKind::Share => cluster.subscriptions().start_offsets(source, from).await?,
            SubscriptionKind::Shadow | SubscriptionKind::Consumer => Vec::new(),
        };
        for (offset, index) in start_offsets.iter_mut().zip((0..).map(PartitionIndex)) {
            *offset = offsets.get(&index).copied().unwrap_or(*offset);
        }
        let request = SubscriptionRequest {
            group: group.to_owned(),
            source,
            kind,
            start_offsets,
            default_order,
        };
        let plan = move |image: &Image, defaults: &TopicDefaults| {
            controller::subscribe(image, &request, defaults, &mut random_id)
        };
        let claim = || cluster.groups().call(group, ClaimShareGroup);
        if kind == SubscriptionKind::Consumer {
            self.service.propose(plan).await?;
        } else {
            // A claim for a subscription that is then rejected would leave an empty share group.
            self.service.validate_change(plan.clone()).await?;
            claim().await?;
            self.service.propose(plan).await?;
            // The group may have been deleted since the first claim.
            claim().await?;
        }
        Ok(self
            .find(group, source, kind)?
            .ok_or(Rejection::CoordinatorUnavailable)?)
    }

    async fn start_offsets(
        self,
        topic: TopicId,
        from: OffsetQuery,
    ) -> Result<Vec<Offset>, Rejection> {
        let count = self
            .service
            .shard
            .image(|image| image.topic(topic).map_or(0, Topic::partition_count));
        let partitions = (0..count).map(|index| PartitionId {
            topic,
            partition: PartitionIndex(index),
        });
        // What expired between the lookups and the commit of the subscription would count as lost.
        let mut floors = Vec::new();
        let waits = |image: &Image| {
            (image.topic(topic)).is_some_and(|topic| image.retention_waits(&topic.settings))
        };
        if self.service.shard.image(waits) {
            let pauses = partitions.clone().map(|id| Ok(ToLeader(id, PauseExpiry)));
            floors = self.service.partitions().call_each(pauses).await;
        }
        let mut offsets = vec![Offset::ZERO; count as usize];
        // A partition without a record at or after the timestamp starts at its end. The end is read
        // first, so that a record published between the two lookups is not skipped.
        let fallback = matches!(from, OffsetQuery::AtOrAfterMs(_)).then_some(OffsetQuery::Latest);
        for query in fallback.into_iter().chain([from]) {
            let lookups = partitions.clone().map(|partition| {
                Ok(FindOffset {
                    partition,
                    query,
                    leader_epoch: None,
                    isolation: Default::default(),
                    reader: None,
                })
            });
            for (offset, found) in offsets
                .iter_mut()
                .zip(self.service.partitions().call_each(lookups).await)
            {
                *offset = found?.offset.unwrap_or(*offset);
            }
        }
        for (offset, floor) in offsets.iter_mut().zip(floors) {
            *offset = floor?.max(*offset);
        }
        Ok(offsets)
    }

    /// The retry topic of an existing subscription in the principal's tenant. The id grants no access.
    pub fn retry_topic(self, group: &str, source: TopicId) -> Option<TopicId> {
        let is_own = |topic: &&Topic| topic.tenant == self.service.principal().tenant;
        self.service.shard.image(|image| {
            image
                .retry_topic(group, source)
                .filter(is_own)
                .map(|topic| topic.id)
        })
    }

    /// The order of the subscription that owns a retry topic, unless that has been deleted.
    pub fn order(self, retry_topic: TopicId) -> Option<GroupOrder> {
        self.service
            .shard
            .image(|image| image.group_order(retry_topic))
    }

    /// A group's subscriptions to topics that the principal may describe.
    pub fn list(self, group: &str) -> Result<Vec<Subscribed>, Rejection> {
        self.service.require_group(GroupAccess::Describe, group)?;
        let mut found = self.of_group(group);
        found.retain(|subscribed| {
            self.service
                .permits_topic(TopicAccess::Describe, subscribed.source)
        });
        Ok(found)
    }

    /// The groups that subscribe to `source`, and that the principal may describe.
    pub fn groups_of(self, source: TopicId) -> Vec<String> {
        let group = |topic: &Topic| Some(topic.subscription.as_ref()?.group.clone());
        let service = self.service;
        let mut groups = service
            .shard
            .image(|image| Vec::from_iter(image.retry_topics_on(source).filter_map(group)));
        groups.retain(|group| {
            service.permits_topic(TopicAccess::Describe, source)
                && service.permits(Action::Group(GroupAccess::Describe, group))
        });
        groups
    }

    /// Like [`Self::list`], without authorization.
    pub(crate) fn of_group(self, group: &str) -> Vec<Subscribed> {
        let entry = |topic: &Topic| {
            topic.subscription.as_ref().map(|subscription| Subscribed {
                source: subscription.source,
                retry_topic: topic.id,
                kind: subscription.kind,
            })
        };
        self.service.shard.image(|image| {
            image
                .retry_topics_of(self.service.viewed_tenant(), group)
                .filter_map(entry)
                .collect()
        })
    }

    /// The retry log of a source partition, if the group subscribes to its topic.
    pub fn retry_log(self, group: &str, source: PartitionId) -> Option<PartitionId> {
        let topic = self.retry_topic(group, source.topic)?;
        Some(PartitionId { topic, ..source })
    }

    /// Each source partition of a share group that the principal may describe, with its retry log.
    pub fn retry_logs(self, group: &str) -> Result<Vec<RetryLog>, Rejection> {
        self.service.require_group(GroupAccess::Describe, group)?;
        let mut logs = self.retry_logs_in(&self.service.principal().tenant, group);
        logs.retain(|log| log.kind != SubscriptionKind::Consumer);
        Ok(logs)
    }

    /// The retry logs from which the principal may lease messages of a share group.
    pub fn readable_retry_logs(self, group: &str) -> Result<Vec<RetryLog>, Rejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        let all = self.retry_logs_in(&self.service.principal().tenant, group);
        let topics = all.chunk_by(|a, b| a.source.topic == b.source.topic);
        let readable = topics.filter(|logs| {
            logs[0].kind != SubscriptionKind::Consumer
                && self
                    .service
                    .permits_topic(TopicAccess::Read, logs[0].source.topic)
        });
        Ok(readable.flatten().copied().collect())
    }

    /// Like [`Self::retry_logs`], for all kinds of subscriptions. The caller authorizes the group.
    pub(crate) fn retry_logs_in(self, tenant: &str, group: &str) -> Vec<RetryLog> {
        self.service.shard.image(|image| {
            let topics = image.retry_topics_of(tenant, group);
            topics
                .filter_map(|topic| Some((topic, image.subscription(topic.id)?)))
                .filter(|(_, subscription)| {
                    self.service
                        .permits_topic(TopicAccess::Describe, subscription.source)
                })
                .flat_map(|(topic, subscription)| {
                    topic.iter().map(move |(log, _)| RetryLog {
                        source: PartitionId {
                            topic: subscription.source,
                            ..log
                        },
                        log,
                        kind: subscription.kind,
                    })
                })
                .collect()
        })
    }

    /// Removes a subscription, if it exists, with its parked messages.
    pub async fn unsubscribe(self, group: &str, source: TopicId) -> Result<(), DetailedRejection> {
        self.service.require_group(GroupAccess::Delete, group)?;
        self.service.authorize_topic(TopicAccess::Read, source)?;
        if let Some(retry_topic) = self.retry_topic(group, source) {
            self.require_no_workers(retry_topic).await?;
        }
        let resource = format!("topic {}, group {group}", self.service.audit_name(source));
        let group = group.to_owned();
        let removal = self
            .service
            .propose(move |image, _| Ok(controller::unsubscribe(image, &group, source)));
        self.service
            .audited("delete_subscription", resource, removal)
            .await
    }

    /// Whether keys of a topic have moved to added partitions.
    pub fn has_cutovers(self, source: TopicId) -> bool {
        self.service
            .shard
            .image(|image| image.topic(source).is_some_and(Topic::has_cutover))
    }

    /// HTTP workers do not leave the group, so only their leases and fetches show that they are running. After a deletion, such a worker
    /// would subscribe again and repeat all retained messages. An unavailable retry log is ignored, so that a damaged subscription
    /// can be removed.
    pub(crate) async fn require_no_workers(self, retry_topic: TopicId) -> Result<(), Rejection> {
        // A worker that has just fetched may have stopped since, which shows only once it has not fetched again.
        let missing_ms = self.missing_silence_ms(retry_topic).await?;
        if missing_ms > 0 {
            sleep(Duration::from_millis(missing_ms + WORKER_SILENCE_MS / 10)).await;
            if self.missing_silence_ms(retry_topic).await? > 0 {
                return Err(Rejection::NonEmptyGroup);
            }
        }
        Ok(())
    }

    /// How much longer no HTTP worker may fetch until [`WORKER_SILENCE_MS`] have passed. Fails if a message is leased.
    async fn missing_silence_ms(self, retry_topic: TopicId) -> Result<u64, Rejection> {
        let shares = self.service.share_groups();
        let statuses = shares.statuses_as_broker(retry_topic).await;
        let known = || statuses.iter().flatten();
        if known().any(|status| status.leased > 0) {
            return Err(Rejection::NonEmptyGroup);
        }
        let idle_ms = known().filter_map(|status| status.memberless_idle_ms).min();
        Ok(idle_ms.map_or(0, |idle_ms| WORKER_SILENCE_MS.saturating_sub(idle_ms)))
    }
}
