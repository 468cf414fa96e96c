//! Topic administration. Each operation returns after every core of this broker has applied it.

use std::ops::ControlFlow;
use std::time::Duration;

use corelog_engine::admission::RequestClass;
use corelog_engine::controller::{TopicChange, TopicRequest};
use corelog_engine::ids::{PartitionIndex, TopicId};
use corelog_engine::metadata::{Image, Topic, TopicTag};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_runtime::tenants::consume_budget;
use corelog_runtime::timeout;

use super::{Routing, Service};
use crate::mesh::{ToSupport, TopicResult};

/// How long an operation waits for the leaders of new partitions. There may be thousands, and the brokers may be busy.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The same while a broker is down, because a partition may then have no leader until it returns.
const DEGRADED_LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(2);

impl Service {
    /// Passes `visit` the topics after the name `after` that the principal may describe, in name
    /// order. Yields between topics, so concurrent changes may or may not be seen.
    pub async fn visit_topics(
        &self,
        after: &str,
        mut visit: impl FnMut(&Topic) -> ControlFlow<()>,
    ) -> Result<(), Rejection> {
        let mut after = after.to_owned();
        let mut step = |image: &Image| {
            let Some(topic) = image.topic_after(&self.principal.tenant, &after) else {
                return ControlFlow::Break(());
            };
            after.clone_from(&topic.name);
            if topic.is_hidden() || !self.permits(Action::Topic(TopicAccess::Describe, &topic.name))
            {
                return ControlFlow::Continue(());
            }
            visit(topic)
        };
        while self.shard.image(&mut step).is_continue() {
            consume_budget().await;
        }
        // Without the lease, topics would have been omitted without an error.
        self.check_control_lease(false)
    }

    /// Creates a topic in the principal's tenant. `request.tenant` is ignored.
    pub async fn create_topic(&self, mut request: TopicRequest) -> TopicResult {
        self.authorize(Action::Topic(TopicAccess::Create, &request.name))?;
        request.tenant.clone_from(&self.principal.tenant);
        request.tenant_id = Some(self.principal.tenant_id);
        let resource = format!("topic {}/{}", request.tenant, request.name);
        let validate_only = request.validate_only;
        let creation = async {
            self.admit(RequestClass::Creation)?;
            self.pace_metadata_change().await?;
            let message = |reply| ToSupport::CreateTopic(request, reply);
            self.shard.call_support(message).await.inspect_err(|error| {
                self.meter.count(error.rejection);
            })
        };
        let plan = if validate_only {
            creation.await?
        } else {
            self.audited("create_topic", resource, creation).await?
        };
        if !validate_only {
            self.wait_until_writable(plan.topic, plan.partitions).await;
        }
        Ok(plan)
    }

    /// Alters the settings or the partition count of a topic.
    pub async fn alter_topic(&self, change: TopicChange) -> TopicResult {
        let adds_partitions = change.partitions.is_some() || !change.moved_slots.is_empty();
        let validate_only = change.validate_only;
        let mut resource = format!("topic {}", self.audit_name(change.topic));
        if adds_partitions {
            self.authorize_topic(TopicAccess::Alter, change.topic)?;
            resource += &match change.partitions {
                Some(count) => format!(", partitions={count}"),
                None => format!(", {} slot(s) moved", change.moved_slots.len()),
            };
        }
        let changes_settings = change.replaces_settings
            || !change.settings.is_empty()
            || !change.list_edits.is_empty();
        if changes_settings || !adds_partitions {
            self.authorize_topic(TopicAccess::AlterConfigs, change.topic)?;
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
            if adds_partitions {
                self.admit(RequestClass::Creation)?;
            }
            self.pace_metadata_change().await?;
            let message = |reply| ToSupport::AlterTopic(change, reply);
            self.shard.call_support(message).await.inspect_err(|error| {
                self.meter.count(error.rejection);
            })
        };
        if validate_only {
            return alteration.await;
        }
        let plan = self.audited("alter_topic", resource, alteration).await?;
        if adds_partitions {
            self.wait_until_writable(plan.topic, plan.partitions).await;
        }
        Ok(plan)
    }

    /// Deletes a topic, unless `expected` is set and differs from the topic's tag.
    pub async fn delete_topic(
        &self,
        topic: TopicId,
        expected: Option<TopicTag>,
    ) -> Result<(), DetailedRejection> {
        self.authorize_topic(TopicAccess::Delete, topic)?;
        self.pace_metadata_change().await?;
        let message = |reply| ToSupport::DeleteTopic(topic, expected, reply);
        let resource = format!("topic {}", self.audit_name(topic));
        self.audited("delete_topic", resource, self.shard.call_support(message))
            .await
    }

    /// Waits for partition leaders, so that a publish right after the change succeeds.
    async fn wait_until_writable(&self, topic: TopicId, partitions: u32) {
        let service = self.with_routing(Routing::Cluster);
        let partitions = (0..partitions).map(PartitionIndex);
        let elected = service.wait_for_leaders(topic, partitions);
        let is_degraded = self.shard.image(|image| {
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
