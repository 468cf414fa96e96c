//! Topic administration. Each operation returns after every core of this broker has applied it.

use std::time::Duration;

use corelog_engine::admission::{Action, RequestClass, TopicAccess};
use corelog_engine::controller::{TopicChange, TopicPlan, TopicRequest};
use corelog_engine::ids::{PartitionIndex, TopicId};
use corelog_engine::metadata::{DetailedRejection, TopicTag};
use corelog_runtime::timeout;

use super::{Routing, Service};
use crate::mesh::{ToSupport, TopicResult};

/// How long an operation waits for the leaders of new partitions. There may be thousands, and one
/// may depend on an unavailable zone.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(2);

impl Service {
    /// Creates a topic in the principal's tenant. `request.tenant` is ignored.
    pub async fn create_topic(&self, mut request: TopicRequest) -> TopicResult {
        self.authorize(Action::Topic(TopicAccess::Alter, &request.name))?;
        self.admit(RequestClass::Creation)?;
        request.tenant.clone_from(&self.principal.tenant);
        let validate_only = request.validate_only;
        let message = |reply| ToSupport::CreateTopic(request, reply);
        let plan = self.shard.call_support(message).await?;
        if !validate_only {
            self.wait_until_writable(&plan).await;
        }
        Ok(plan)
    }

    /// Alters the settings or the partition count of a topic.
    pub async fn alter_topic(&self, change: TopicChange) -> TopicResult {
        self.authorize_topic(TopicAccess::Alter, change.topic)?;
        if change.partitions.is_some() {
            self.admit(RequestClass::Creation)?;
        }
        let adds_partitions = change.partitions.is_some() && !change.validate_only;
        let message = |reply| ToSupport::AlterTopic(change, reply);
        let plan = self.shard.call_support(message).await?;
        if adds_partitions {
            self.wait_until_writable(&plan).await;
        }
        Ok(plan)
    }

    /// Deletes a topic, unless `expected` is set and differs from the topic's tag.
    pub async fn delete_topic(
        &self,
        topic: TopicId,
        expected: Option<TopicTag>,
    ) -> Result<(), DetailedRejection> {
        self.authorize_topic(TopicAccess::Alter, topic)?;
        let message = |reply| ToSupport::DeleteTopic(topic, expected, reply);
        self.shard.call_support(message).await
    }

    /// Waits for partition leaders, so that a publish right after the change succeeds.
    async fn wait_until_writable(&self, plan: &TopicPlan) {
        let service = self.with_routing(Routing::Cluster);
        let partitions = (0..plan.partitions).map(PartitionIndex);
        let elected = service.wait_for_leaders(plan.topic, partitions);
        timeout(LEADER_WAIT_TIMEOUT, elected).await;
    }
}
