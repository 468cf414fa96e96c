//! The lifecycle of subscriptions, and group settings.
//!
//! The coordinator stores a group's type, and the metadata stores its subscriptions and settings.
//!
//! Invariants:
//! 1. A share group is claimed before its first subscription is created, and deleted after its last
//!    one is removed. After a crash between the steps, the group exists and the request can be repeated.
//! 2. Of concurrent requests for one subscription, the first that commits determines the start offsets.

use std::collections::BTreeMap;

use corelog_engine::admission::RequestClass;
use corelog_engine::controller::{self, SubscriptionRequest, TopicDefaults};
use corelog_engine::disk::DiskLevel;
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{
    GroupConfig, GroupConfigChange, GroupSetting, GroupType, Image, OffsetQuery, Setting, Topic,
};
use corelog_engine::operation::{ClaimShareGroup, DeleteGroup, DescribeGroup};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::FindOffset;
use corelog_engine::share::{Redrive, RedriveId, RedriveState, SubscriptionKind};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_runtime::spawn_local;
use corelog_runtime::tenants::{collect_yielding, consume_budget, retain_yielding};

use super::{Routing, Service};
use crate::mesh::PlanResult;
use crate::randomness::random_id;

/// Maximum concurrent group deletions of one request.
const IN_FLIGHT_DELETIONS_MAX: usize = 64;

/// Where a new subscription starts.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// At the position that the client has chosen.
    At(OffsetQuery),
    /// At the group's `share.auto.offset.reset`, or at this position if the group does not set it.
    ConfiguredOr(OffsetQuery),
}

impl From<Option<OffsetQuery>> for Start {
    /// Without a position or a setting, a group starts at the end, as in Kafka.
    fn from(chosen: Option<OffsetQuery>) -> Self {
        chosen.map_or(Self::ConfiguredOr(OffsetQuery::Latest), Self::At)
    }
}

impl Service {
    /// Returns the retry topic of a group's subscription to `source`, which is created if it is missing.
    pub async fn subscribe(
        &self,
        group: &str,
        source: TopicId,
        kind: SubscriptionKind,
        from: impl Into<Start>,
    ) -> Result<TopicId, DetailedRejection> {
        match self.find_subscription(group, source, kind)? {
            Some(retry_topic) => Ok(retry_topic),
            // Boxed to keep the future of each fetch small.
            None => {
                Box::pin(self.create_subscription(
                    group,
                    source,
                    kind,
                    from.into(),
                    &BTreeMap::new(),
                ))
                .await
            }
        }
    }

    /// Like [`Self::subscribe`] for a share group, with explicit start offsets for some partitions.
    pub async fn subscribe_at(
        &self,
        group: &str,
        source: TopicId,
        offsets: &BTreeMap<PartitionIndex, Offset>,
    ) -> Result<TopicId, DetailedRejection> {
        let kind = SubscriptionKind::Share;
        match self.find_subscription(group, source, kind)? {
            Some(retry_topic) => Ok(retry_topic),
            None => {
                self.create_subscription(group, source, kind, Start::from(None), offsets)
                    .await
            }
        }
    }

    fn find_subscription(
        &self,
        group: &str,
        source: TopicId,
        kind: SubscriptionKind,
    ) -> Result<Option<TopicId>, DetailedRejection> {
        self.require_group(GroupAccess::Read, group)?;
        self.authorize_topic(TopicAccess::Read, source)?;
        self.shard
            .image(|image| controller::find_subscription(image, group, source, kind))
    }

    async fn create_subscription(
        &self,
        group: &str,
        source: TopicId,
        kind: SubscriptionKind,
        from: Start,
        explicit: &BTreeMap<PartitionIndex, Offset>,
    ) -> Result<TopicId, DetailedRejection> {
        self.admit(RequestClass::Creation)?;
        let cluster = self.with_routing(Routing::Cluster);
        let claim = || async {
            match kind {
                SubscriptionKind::Consumer => Ok(()),
                _ => cluster.call_group(group, ClaimShareGroup).await,
            }
        };
        claim().await?;
        // Another broker may have just created the subscription or changed the start position.
        self.refresh_metadata().await?;
        if let Some(retry_topic) = self.find_subscription(group, source, kind)? {
            return Ok(retry_topic);
        }
        let now_ms = self.shard.now().wall.0;
        let from = match from {
            Start::At(chosen) => chosen,
            Start::ConfiguredOr(default) => self
                .with_group_config(group, |config| config.start(now_ms))
                .unwrap_or(default),
        };
        let mut start_offsets = match kind {
            SubscriptionKind::Share => cluster.start_offsets(source, from).await?,
            SubscriptionKind::Shadow | SubscriptionKind::Consumer => Vec::new(),
        };
        for (offset, index) in start_offsets.iter_mut().zip((0..).map(PartitionIndex)) {
            *offset = explicit.get(&index).copied().unwrap_or(*offset);
        }
        let request = SubscriptionRequest {
            group: group.to_owned(),
            source,
            kind,
            start_offsets,
        };
        self.propose(move |image, defaults, disk| {
            controller::subscribe(image, &request, defaults, disk, &mut random_id)
        })
        .await?;
        // The group may have been deleted since the first claim.
        claim().await?;
        Ok(self
            .find_subscription(group, source, kind)?
            .ok_or(Rejection::CoordinatorUnavailable)?)
    }

    async fn start_offsets(
        &self,
        topic: TopicId,
        from: OffsetQuery,
    ) -> Result<Vec<Offset>, Rejection> {
        let count = self
            .shard
            .image(|image| image.topic(topic).map_or(0, Topic::partition_count));
        let mut offsets = vec![Offset::ZERO; count as usize];
        // A partition without a record at or after the timestamp starts at its end. The end is read
        // first, so that a record published between the two lookups is not skipped.
        let fallback = matches!(from, OffsetQuery::AtOrAfterMs(_)).then_some(OffsetQuery::Latest);
        for query in fallback.into_iter().chain([from]) {
            let partitions = (0..count).map(|index| PartitionId {
                topic,
                partition: PartitionIndex(index),
            });
            let lookups = partitions.map(|partition| {
                Ok(FindOffset {
                    partition,
                    query,
                    leader_epoch: None,
                    isolation: Default::default(),
                    reader: None,
                })
            });
            for (offset, found) in offsets.iter_mut().zip(self.call_each(lookups).await) {
                *offset = found?.offset.unwrap_or(*offset);
            }
        }
        Ok(offsets)
    }

    /// The retry topic of an existing subscription in the principal's tenant. The id grants no access.
    pub fn retry_topic(&self, group: &str, source: TopicId) -> Option<TopicId> {
        let is_own = |topic: &&Topic| topic.tenant == self.principal.tenant;
        self.shard.image(|image| {
            image
                .retry_topic(group, source)
                .filter(is_own)
                .map(|topic| topic.id)
        })
    }

    /// The source, retry topic and kind of a group's subscriptions to topics that the principal may describe.
    pub fn subscriptions(
        &self,
        group: &str,
    ) -> Result<Vec<(TopicId, TopicId, SubscriptionKind)>, Rejection> {
        self.require_group(GroupAccess::Describe, group)?;
        let mut found = self.all_subscriptions(group);
        found.retain(|(source, ..)| self.permits_topic(TopicAccess::Describe, *source));
        Ok(found)
    }

    /// Like [`Self::subscriptions`], without authorization.
    pub(super) fn all_subscriptions(
        &self,
        group: &str,
    ) -> Vec<(TopicId, TopicId, SubscriptionKind)> {
        let entry = |topic: &Topic| {
            topic
                .subscription
                .as_ref()
                .map(|subscription| (subscription.source, topic.id, subscription.kind))
        };
        self.shard.image(|image| {
            image
                .retry_topics_of(&self.principal.tenant, group)
                .filter_map(entry)
                .collect()
        })
    }

    /// Removes a subscription, if it exists, with its parked messages.
    pub async fn unsubscribe(&self, group: &str, source: TopicId) -> Result<(), DetailedRejection> {
        self.require_group(GroupAccess::Delete, group)?;
        self.authorize_topic(TopicAccess::Read, source)?;
        if let Some(retry_topic) = self.retry_topic(group, source) {
            self.require_no_leases(retry_topic).await?;
        }
        let resource = format!("topic {}, group {group}", self.audit_name(source));
        let group = group.to_owned();
        let removal =
            self.propose(move |image, _, _| Ok(controller::unsubscribe(image, &group, source)));
        self.audited("delete_subscription", resource, removal).await
    }

    /// Deletes a group without members or leases, with its offsets, subscriptions and settings.
    pub async fn delete_group(&self, group: &str) -> Result<(), Rejection> {
        self.require_group(GroupAccess::Delete, group)?;
        let tenant = self.principal.tenant_id;
        let has_metadata = self
            .shard
            .image(|image| !controller::remove_group(image, tenant, group).is_empty());
        let description = self.call_group(group, DescribeGroup).await?;
        let is_share_group = description.group_type == GroupType::Share;
        if !has_metadata && !is_share_group {
            // This must work without a metadata quorum.
            return self.call_group(group, DeleteGroup).await;
        }
        if !description.members.is_empty() {
            return Err(Rejection::NonEmptyGroup);
        }
        for (_, retry_topic, _) in self.all_subscriptions(group) {
            self.require_no_leases(retry_topic).await?;
        }
        let remove = || {
            let group = group.to_owned();
            self.propose(move |image, _, _| Ok(controller::remove_group(image, tenant, &group)))
        };
        let resource = format!("group {}/{group}", self.principal.tenant);
        self.audited("delete_group_metadata", resource, remove())
            .await
            .map_err(|error| error.rejection)?;
        match self.call_group(group, DeleteGroup).await {
            // A member joined after the state was removed, and has started a new group.
            Err(Rejection::NonEmptyGroup) if is_share_group => Ok(()),
            Err(Rejection::GroupIdNotFound) => Ok(()),
            // A worker may have subscribed between the two steps.
            Ok(()) => remove().await.map_err(|error| error.rejection),
            Err(rejection) => Err(rejection),
        }
    }

    /// HTTP workers are not members, so only their leases show that they are running. An unavailable
    /// retry log is ignored, so that a damaged subscription can be removed.
    async fn require_no_leases(&self, retry_topic: TopicId) -> Result<(), Rejection> {
        let statuses = self.statuses_as_broker(retry_topic).await;
        if statuses.iter().flatten().any(|status| status.leased > 0) {
            Err(Rejection::NonEmptyGroup)
        } else {
            Ok(())
        }
    }

    /// Deletes groups concurrently and returns the results in order.
    pub async fn delete_groups(
        &self,
        groups: impl Iterator<Item = &str>,
    ) -> Vec<Result<(), Rejection>> {
        // A task takes kilobytes, so each deletes several groups.
        let mut groups = collect_yielding(groups.map(str::to_owned))
            .await
            .into_iter();
        let groups_per_task = groups.len().div_ceil(IN_FLIGHT_DELETIONS_MAX);
        let mut tasks = Vec::new();
        while groups.len() > 0 {
            let part = Vec::from_iter(groups.by_ref().take(groups_per_task));
            let service = self.clone();
            tasks.push(spawn_local(async move {
                let mut results = Vec::with_capacity(part.len());
                for group in part {
                    consume_budget().await;
                    results.push(service.delete_group(&group).await);
                }
                results
            }));
        }
        let mut results = Vec::new();
        for task in tasks {
            results.extend(task.await);
        }
        results
    }

    /// A group's explicit settings. The group need not exist.
    pub fn group_config(&self, group: &str) -> Result<GroupConfig, Rejection> {
        self.require_group(GroupAccess::DescribeConfigs, group)?;
        Ok(self.with_group_config(group, GroupConfig::clone))
    }

    /// The group's lease duration for clients that do not choose one.
    pub fn lease_ms(&self, group: &str) -> u32 {
        self.with_group_config(group, GroupConfig::lease_ms)
    }

    /// Shortens a lease to the `corelog.lease.max.ms` of the group or the topic, as the retry logs do.
    pub fn limit_lease_ms(&self, group: &str, source: TopicId, lease_ms: u32) -> u32 {
        let of_topic = || {
            self.shard
                .image(|image| Some(image.topic(source)?.settings.integer(Setting::LeaseMaxMs)))
        };
        self.with_group_config(group, |config| config.explicit(GroupSetting::LeaseMaxMs))
            .or_else(of_topic)
            .and_then(|limit_ms| u32::try_from(limit_ms).ok())
            .map_or(lease_ms, |limit_ms| limit_ms.min(lease_ms))
    }

    /// The group's session timeout for consumers that do not choose one, if it is set.
    pub fn session_timeout_ms(&self, group: &str) -> Option<u32> {
        self.with_group_config(group, |config| {
            config.session_timeout_ms(GroupType::Consumer)
        })
    }

    fn with_group_config<T>(&self, group: &str, read: impl FnOnce(&GroupConfig) -> T) -> T {
        self.shard
            .image(|image| read(image.group_config(self.principal.tenant_id, group)))
    }

    /// The groups that have settings which the principal may see.
    pub async fn configured_groups(&self) -> Vec<String> {
        let mut groups: Vec<String> = self.shard.image(|image| {
            image
                .configured_groups(self.principal.tenant_id)
                .cloned()
                .collect()
        });
        retain_yielding(&mut groups, |group| {
            self.permits(Action::Group(GroupAccess::DescribeConfigs, group))
        })
        .await;
        groups
    }

    /// Sets group settings, or resets those without a value. `replaces` also resets all unlisted ones.
    pub async fn alter_group_config(
        &self,
        group: &str,
        values: Vec<(String, Option<String>)>,
        replaces: bool,
        validate_only: bool,
    ) -> Result<(), DetailedRejection> {
        self.require_group(GroupAccess::AlterConfigs, group)?;
        let change = GroupConfigChange {
            tenant: self.principal.tenant_id,
            group: group.to_owned(),
            replaces,
            values,
        };
        self.refresh_metadata().await?;
        self.shard
            .image(|image| controller::change_group_config(image, change.clone()))?;
        let mut resource = format!("group {}/{group:.256}", self.principal.tenant);
        if replaces {
            resource += ", all settings replaced";
        }
        for (name, value) in &change.values {
            let value = value
                .as_deref()
                .map(str::trim)
                .filter(|value| !value.is_empty());
            resource += &format!(", {name}={:.256}", value.unwrap_or("default"));
            // The broker later copies messages to this topic without a principal.
            if let Some(topic) = value.filter(|_| name == GroupSetting::DeadLetterTopic.name()) {
                self.topic_for(TopicAccess::Write, topic, |_| ())?;
                self.require_group(GroupAccess::Read, group)?;
                for (source, ..) in self.all_subscriptions(group) {
                    self.authorize_topic(TopicAccess::Read, source)?;
                }
            }
        }
        if validate_only {
            return Ok(());
        }
        let alteration =
            self.propose(move |image, _, _| controller::change_group_config(image, change.clone()));
        self.audited("alter_group", resource, alteration).await
    }

    /// Adds a redrive to a subscription. The caller authorizes and audits the request.
    pub(super) async fn propose_redrive(
        &self,
        retry_topic: TopicId,
        redrive: Redrive,
    ) -> Result<(), DetailedRejection> {
        self.propose(move |image, _, _| {
            controller::add_redrive(image, retry_topic, redrive.clone())
        })
        .await
    }

    /// Changes the state of a redrive. The caller authorizes and audits the request.
    pub(super) async fn propose_redrive_state(
        &self,
        retry_topic: TopicId,
        id: RedriveId,
        state: RedriveState,
    ) -> Result<(), DetailedRejection> {
        self.propose(move |image, _, _| {
            controller::set_redrive_state(image, retry_topic, id, state)
        })
        .await
    }

    /// Waits until this broker's cores have every metadata change that any broker has acknowledged.
    pub(super) async fn refresh_metadata(&self) -> Result<(), DetailedRejection> {
        self.propose(|_, _, _| Ok(Vec::new())).await
    }

    pub(super) async fn propose(
        &self,
        plan: impl Fn(&Image, &TopicDefaults, DiskLevel) -> PlanResult + Send + Sync + 'static,
    ) -> Result<(), DetailedRejection> {
        self.pace_metadata_change().await?;
        self.shard.commit(plan).await
    }
}
