//! The metadata as it would be after a change.

use corelog_engine::ids::TopicId;
use corelog_engine::metadata::{GroupConfig, GroupConfigChange, Image, Topic, TopicSettings};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{RetryPolicy, SubscriptionKind};
use corelog_engine::tenant::TopicAccess;

use crate::service::Service;

/// How a share group receives one topic before and after a change.
pub struct Delivery {
    /// The group. The principal may lack the permission to describe it.
    pub group: String,
    /// The topic.
    pub source: TopicId,
    pub old: RetryPolicy,
    pub new: RetryPolicy,
}

/// The settings of a group before and after a change.
pub struct GroupPlan {
    pub old: GroupConfig,
    pub new: GroupConfig,
    pub deliveries: Vec<Delivery>,
}

/// Previews of changes.
#[derive(Clone, Copy)]
pub struct Previews<'a> {
    service: &'a Service,
}

impl Service {
    /// Previews of changes.
    pub fn previews(&self) -> Previews<'_> {
        Previews { service: self }
    }
}

impl Previews<'_> {
    /// The share groups of a topic of the viewed tenant, if a change that needs `access` gave it `settings`.
    pub fn deliveries_of_topic(
        self,
        access: TopicAccess,
        topic: TopicId,
        settings: &TopicSettings,
    ) -> Result<Vec<Delivery>, Rejection> {
        self.service.authorize_topic(access, topic)?;
        let tenant = self.service.viewed_tenant_id();
        Ok(self.service.shard.image(|image| {
            let changed = |retry_topic: &Topic| {
                let config = image.group_config(tenant, &retry_topic.subscription.as_ref()?.group);
                delivery(image, retry_topic.id, settings, config)
            };
            image.retry_topics_on(topic).filter_map(changed).collect()
        }))
    }

    /// Authorizes and validates a change to the settings of a group of the viewed tenant.
    pub async fn plan_group_settings(
        self,
        group: &str,
        values: Vec<(String, Option<String>)>,
    ) -> Result<GroupPlan, DetailedRejection> {
        let service = self.service;
        let settings = service.group_settings();
        settings.alter(group, values.clone(), false, true).await?;
        let change = GroupConfigChange {
            tenant: service.viewed_tenant_id(),
            group: group.to_owned(),
            replaces: false,
            values,
        };
        service.shard.image(|image| {
            let new = image.changed_group_config(&change)?;
            let changed = |retry_topic: &Topic| {
                let source = image.topic(retry_topic.subscription.as_ref()?.source)?;
                delivery(image, retry_topic.id, &source.settings, &new)
            };
            let retry_topics = image.retry_topics_of(service.viewed_tenant(), group);
            Ok(GroupPlan {
                old: image.group_config(change.tenant, group).clone(),
                deliveries: retry_topics.filter_map(changed).collect(),
                new,
            })
        })
    }
}

/// `None` unless the subscription leases the messages of its source.
fn delivery(
    image: &Image,
    retry_topic: TopicId,
    settings: &TopicSettings,
    config: &GroupConfig,
) -> Option<Delivery> {
    let subscription = image.subscription(retry_topic)?;
    (subscription.kind == SubscriptionKind::Share).then_some(())?;
    Some(Delivery {
        group: subscription.group.clone(),
        source: subscription.source,
        old: image.retry_policy(retry_topic)?,
        new: image.retry_policy_under(retry_topic, settings, config)?,
    })
}
