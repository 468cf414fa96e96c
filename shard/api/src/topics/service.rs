//! Topic administration. Each operation returns after every core of this broker has applied it.

mod order_change;
pub mod partitions;
mod schemas;
mod stored_keys;

use std::ops::ControlFlow;
use std::time::Duration;

use corelog_engine::controller::{TopicChange, TopicRequest, internal_topic_error};
use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::topic_name::check_topic_name;
use corelog_engine::metadata::{Image, MetadataRecord, Topic, TopicTag};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_runtime::tenants::consume_budget;
use corelog_runtime::timeout;

use crate::mesh::{ToSupport, TopicResult};
use crate::service::catalog::named_topic_error;
use crate::service::{Routing, Service};

/// How long an operation waits for the leaders of new partitions. There may be thousands, and the brokers may be busy.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The same while a broker is down, because a partition may then have no leader until it returns.
const DEGRADED_LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Lookups and administration of topics.
#[derive(Clone, Copy)]
pub struct Topics<'a> {
    service: &'a Service,
}

impl Service {
    /// Lookups and administration of topics.
    pub fn topics(&self) -> Topics<'_> {
        Topics { service: self }
    }
}

impl Topics<'_> {
    /// Reads a topic's metadata. The error names the topic.
    pub fn read<T>(
        self,
        name: &str,
        read: impl FnOnce(&Topic) -> T,
    ) -> Result<T, DetailedRejection> {
        self.read_for(TopicAccess::Describe, name, read)
    }

    /// Like [`Self::read`], for an operation that needs `access`.
    pub fn read_for<T>(
        self,
        access: TopicAccess,
        name: &str,
        read: impl FnOnce(&Topic) -> T,
    ) -> Result<T, DetailedRejection> {
        let found = self
            .service
            .catalog(|catalog| catalog.topic_for(access, name).map(read));
        found.map_err(|rejection| named_topic_error(name, rejection))
    }

    /// Like [`Self::read`], but an operator also finds retry topics.
    pub fn read_administered<T>(
        self,
        name: &str,
        read: impl FnOnce(&Topic) -> T,
    ) -> Result<T, DetailedRejection> {
        let found = self
            .service
            .catalog(|catalog| catalog.administered_topic(name).map(read));
        found.map_err(|rejection| named_topic_error(name, rejection))
    }

    /// The ids of the tenant's topics in name order, for a listing that looks them up while yielding.
    /// An id grants no access.
    pub fn ids(self) -> Vec<TopicId> {
        self.service.shard.image(|image| {
            image
                .topics_of(&self.service.principal().tenant)
                .map(|topic| topic.id)
                .collect()
        })
    }

    pub(crate) fn partition_ids(self, topic: TopicId) -> Vec<PartitionId> {
        self.service.shard.image(|image| {
            image
                .topic(topic)
                .into_iter()
                .flat_map(Topic::iter)
                .map(|(id, _)| id)
                .collect()
        })
    }

    /// Whether the principal may see the topic's keys.
    pub fn permits_hot_keys(self, topic: TopicId) -> bool {
        self.service.permits_topic(TopicAccess::Read, topic)
    }

    /// Passes `visit` the topics after the name `after` that the principal may describe, in name
    /// order. Yields between topics, so concurrent changes may or may not be seen.
    pub async fn visit(
        self,
        after: &str,
        mut visit: impl FnMut(&Topic) -> ControlFlow<()>,
    ) -> Result<(), Rejection> {
        let mut after = after.to_owned();
        let mut step = |image: &Image| {
            let Some(topic) = image.topic_after(self.service.viewed_tenant(), &after) else {
                return ControlFlow::Break(());
            };
            after.clone_from(&topic.name);
            if topic.is_hidden()
                || !self
                    .service
                    .permits(Action::Topic(TopicAccess::Describe, &topic.name))
            {
                return ControlFlow::Continue(());
            }
            visit(topic)
        };
        while self.service.shard.image(&mut step).is_continue() {
            consume_budget().await;
        }
        // Without the lease, topics would have been omitted without an error.
        self.service.check_control_lease(false)
    }

    /// Creates a topic with the defaults, because a client has referred to it.
    ///
    /// # Errors
    /// Those of [`Self::create`], and [`Rejection::UnknownTopicOrPartition`] if a creation with other settings was refused.
    pub async fn create_with_defaults(self, name: &str) -> Result<(), DetailedRejection> {
        self.authorize_creation(name)?;
        let shard = &self.service.shard;
        let tenant = self.service.principal().tenant_id;
        let is_refused = || shard.image(|image| image.is_topic_refused(tenant, name));
        if !is_refused() {
            // Another broker may have just refused the topic. The creation that follows is paced.
            shard.commit_metadata(|_, _| Ok(Vec::new())).await?;
        }
        if is_refused() {
            return Err(Rejection::UnknownTopicOrPartition.into());
        }
        let request = TopicRequest {
            name: name.to_owned(),
            partitions: -1,
            replication_factor: -1,
            ..TopicRequest::default()
        };
        self.create(request).await.map(drop)
    }

    fn authorize_creation(self, name: &str) -> Result<(), DetailedRejection> {
        let authorized = (self.service).authorize(Action::Topic(TopicAccess::Create, name));
        authorized.map_err(|rejection| match rejection {
            Rejection::InvalidTopic => internal_topic_error(name),
            _ => rejection.into(),
        })
    }

    /// Keeps a topic from being created with the defaults, after its creation has failed with `rejection`.
    async fn record_refusal(self, name: String, rejection: Rejection) {
        // After any other retriable error, the metadata log is unavailable or busy, and clients repeat the request.
        let is_refusal = rejection == Rejection::PolicyViolation
            || (!rejection.is_retriable() && rejection != Rejection::TopicAlreadyExists);
        if !is_refusal || check_topic_name(&name).is_err() {
            return;
        }
        let tenant = self.service.viewed_tenant_id();
        let recorded = self.service.shard.commit_metadata(move |image, _| {
            if image.is_topic_refused(tenant, &name) {
                return Ok(Vec::new());
            }
            let name = name.clone();
            Ok(vec![MetadataRecord::TopicRefused { tenant, name }])
        });
        if let Err(error) = recorded.await {
            tracing::warn!(%error, "failed to record a refused topic, which may still be created automatically");
        }
    }

    /// Creates a topic in the [viewed](Service::viewing) tenant. `request.tenant` is ignored.
    pub async fn create(self, mut request: TopicRequest) -> TopicResult {
        self.authorize_creation(&request.name)?;
        request.tenant = self.service.viewed_tenant().to_owned();
        request.tenant_id = Some(self.service.viewed_tenant_id());
        let resource = format!("topic {}/{}", request.tenant, request.name);
        let validate_only = request.validate_only;
        let wants_defaults = request.partitions == -1
            && request.replication_factor == -1
            && request.assignments.is_empty()
            && request.configs.is_empty();
        let creation = async {
            self.service.pace_metadata_change().await?;
            let name = request.name.clone();
            let message = |reply| ToSupport::CreateTopic(request, reply);
            let created = self.service.shard.call_support(message).await;
            if let Err(error) = &created {
                self.service.meter.count(error.rejection);
                self.service.count_placement_rejection(error.rejection);
                if !validate_only && !wants_defaults {
                    self.record_refusal(name, error.rejection).await;
                }
            }
            created
        };
        let plan = if validate_only {
            creation.await?
        } else {
            self.service
                .audited("create_topic", resource, creation)
                .await?
        };
        if !validate_only {
            self.wait_until_writable(plan.topic, plan.partitions).await;
        }
        Ok(plan)
    }

    /// Alters the settings or the partition count of a topic.
    pub async fn alter(self, mut change: TopicChange) -> TopicResult {
        let adds_partitions = change.partitions.is_some() || !change.moved_slots.is_empty();
        let validate_only = change.validate_only;
        let mut resource = format!("topic {}", self.service.audit_name(change.topic));
        if adds_partitions {
            self.service
                .authorize_topic(TopicAccess::Alter, change.topic)?;
            resource += &match change.partitions {
                Some(count) => format!(", partitions={count}"),
                None => format!(", {} slot(s) moved", change.moved_slots.len()),
            };
        }
        let changes_settings = change.replaces_settings
            || !change.settings.is_empty()
            || !change.list_edits.is_empty();
        if changes_settings || !adds_partitions {
            self.service
                .authorize_topic(TopicAccess::AlterConfigs, change.topic)?;
        }
        if change.replaces_settings {
            resource += ", all settings replaced";
        }
        // The entry is truncated, so one long value could otherwise hide the later settings.
        for (name, value) in &change.settings {
            resource += &format!(
                ", {name}={:.256}",
                value.as_deref().unwrap_or("default").trim()
            );
        }
        for edit in &change.list_edits {
            let sign = if edit.appends { '+' } else { '-' };
            resource += &format!(", {}{sign}={:.256}", edit.name, edit.items.trim());
        }
        let alteration = async {
            self.service.pace_metadata_change().await?;
            let stored_keys = Box::pin(self.stored_keys(&change)).await?;
            change.stored_keys = stored_keys;
            Box::pin(self.check_topic_order(&change)).await?;
            let message = |reply| ToSupport::AlterTopic(change, reply);
            self.service
                .shard
                .call_support(message)
                .await
                .inspect_err(|error| {
                    self.service.meter.count(error.rejection);
                    self.service.count_placement_rejection(error.rejection);
                })
        };
        if validate_only {
            return alteration.await;
        }
        let plan = self
            .service
            .audited("alter_topic", resource, alteration)
            .await?;
        if adds_partitions {
            self.wait_until_writable(plan.topic, plan.partitions).await;
        }
        Ok(plan)
    }

    /// Deletes a topic, unless `expected` is set and differs from the topic's tag.
    pub async fn delete(
        self,
        topic: TopicId,
        expected: Option<TopicTag>,
    ) -> Result<(), DetailedRejection> {
        self.service.authorize_topic(TopicAccess::Delete, topic)?;
        self.service.pace_metadata_change().await?;
        let resource = format!("topic {}", self.service.audit_name(topic));
        let deletion = async {
            Box::pin(self.service.dead_letters().check_topic_deletion(topic)).await?;
            let message = |reply| ToSupport::DeleteTopic(topic, expected, reply);
            self.service.shard.call_support(message).await
        };
        self.service
            .audited("delete_topic", resource, deletion)
            .await
    }

    /// Waits for partition leaders, so that a publish right after the change succeeds.
    async fn wait_until_writable(self, topic: TopicId, partitions: u32) {
        let service = self.service.with_routing(Routing::Cluster);
        let partitions = (0..partitions).map(PartitionIndex);
        let elected = service.partitions().wait_for_leaders(topic, partitions);
        let is_degraded = self.service.shard.image(|image| {
            let mut brokers = image.brokers();
            brokers.any(|(_, broker)| broker.fenced && !broker.is_decommissioned())
        });
        let limit = if is_degraded {
            DEGRADED_LEADER_WAIT_TIMEOUT
        } else {
            LEADER_WAIT_TIMEOUT
        };
        timeout(limit, elected).await;
    }
}
