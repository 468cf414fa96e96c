//! Applies the changes of subscriptions and group settings, which [`crate::subscriptions`] checks.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use corelog_base::ids::{LogId, TopicId};
use corelog_base::rejection::{DetailedRejection, Rejection};
use siphasher::sip128::SipHasher24;

use crate::share::{DefaultOrder, SubscriptionKind};
use crate::topic_name::retry_topic_name;
use crate::{
    Applied, ApplyError, FeatureLevel, GroupConfigChange, GroupSetting, Image, PartitionAssignment,
    SubscriptionCreated, Topic, TopicSettings, TopicTag,
};

const FORMER_DEAD_LETTER_TOPICS_MAX: usize = 8;

impl Image {
    pub(super) fn create_subscription(
        &mut self,
        created: &SubscriptionCreated,
    ) -> Result<Applied, ApplyError> {
        let id = created.retry_topic;
        let subscription = &created.subscription;
        let source = self.topic_with_tag(subscription.source, Some(created.source_tag))?;
        self.check_subscription(&subscription.group, source)
            .map_err(ApplyError::Delivery)?;
        let name = retry_topic_name(&source.name, &subscription.group);
        if self.topic_named(&source.tenant, &name).is_some() {
            return Err(ApplyError::TopicNameTaken(name));
        }
        if self.topic(id).is_some() {
            return Err(ApplyError::TopicIdTaken(id));
        }
        if created.partitions.len() != source.partitions.len() {
            return Err(ApplyError::InvalidPartitionCount(
                id,
                created.partitions.len(),
            ));
        }
        self.check_assignments(id, &source.settings, &created.partitions, 0)?;
        let topic = Topic {
            id,
            tenant: source.tenant.clone(),
            name,
            partitioner: source.partitioner,
            slots: source.slots,
            internal: true,
            settings: source.settings.for_retry_topic(),
            partitions: self.new_partitions(&created.partitions),
            subscription: Some(Box::new(subscription.clone())),
            slot_map: None,
            revision: 0,
            key_history: None,
        };
        Ok(self.insert_topic(topic, &created.partitions))
    }

    /// Repeats the change of a source topic on its retry topics.
    pub(super) fn change_retry_topics(
        &mut self,
        source: TopicId,
        settings: &TopicSettings,
        added: &[PartitionAssignment],
    ) -> Vec<Applied> {
        let settings = settings.for_retry_topic();
        let ids = Vec::from_iter(self.retry_topics_on(source).map(|topic| topic.id));
        let change = |id: TopicId| {
            let mut added = added.to_vec();
            for replica in added
                .iter_mut()
                .flat_map(|partition| &mut partition.replicas)
            {
                let derived = SipHasher24::new_with_key(&id.0).hash(&replica.log_id.0);
                replica.log_id = LogId(derived.as_bytes());
            }
            self.update_topic(id, &settings, &added)
        };
        ids.into_iter().map(change).collect()
    }

    /// Deletes a topic, provided that `retry_topics` lists all of its retry topics.
    pub(super) fn delete_with_retry_topics(
        &mut self,
        id: TopicId,
        expected: Option<TopicTag>,
        retry_topics: &[TopicId],
    ) -> Result<Applied, ApplyError> {
        self.topic_with_tag(id, expected)?;
        if !self
            .retry_topics_on(id)
            .map(|topic| &topic.id)
            .eq(retry_topics)
        {
            let detail = format!("the subscriptions to topic {id} were changed concurrently");
            return Err(ApplyError::Delivery(DetailedRejection::new(
                Rejection::TopicChanged,
                detail,
            )));
        }
        let deleted = retry_topics
            .iter()
            .copied()
            .chain([id])
            .map(|id| self.delete_topic(id));
        deleted.collect::<Result<_, _>>().map(Applied::from_parts)
    }

    /// The first decision stands. After a cutover, the subscription keeps the order that it has had meanwhile.
    pub(super) fn decide_default_order(
        &mut self,
        retry_topic: TopicId,
        order: DefaultOrder,
    ) -> Applied {
        let found = self.subscription_settings(retry_topic);
        let has_cutover = found.is_some_and(|(_, source, _)| source.has_cutover());
        let topic = self.topics.get_mut(&retry_topic);
        match topic.and_then(|topic| topic.subscription.as_mut()) {
            Some(subscription) if subscription.default_order == DefaultOrder::Undecided => {
                subscription.default_order = if has_cutover {
                    DefaultOrder::Key
                } else {
                    order
                };
                Applied::GroupConfig
            }
            _ => Applied::Nothing,
        }
    }

    /// Stores the isolation level of each share group as its setting, before the default changes.
    pub(super) fn pin_isolation_levels(&mut self) {
        let groups = Vec::from_iter(self.retry_topics().filter_map(|topic| {
            let subscription = topic.subscription.as_ref()?;
            let tenant = self.registry.tenant_named(&topic.tenant)?;
            (subscription.kind == SubscriptionKind::Share)
                .then(|| (tenant.id, subscription.group.clone()))
        }));
        for (tenant, group) in groups {
            let configs = self.group_configs.entry(tenant).or_default();
            let config = configs.entry(group).or_default();
            config.pin(GroupSetting::IsolationLevel, self.feature_level);
        }
    }

    pub(super) fn change_group_config(
        &mut self,
        change: &GroupConfigChange,
    ) -> Result<Applied, ApplyError> {
        let config = self
            .changed_group_config(change)
            .map_err(ApplyError::Delivery)?;
        let previous = self.group_config(change.tenant, &change.group);
        if previous.dead_letter_topic() != config.dead_letter_topic() {
            self.remember_dead_letter_topics(change);
        }
        let groups = self.group_configs.entry(change.tenant).or_default();
        if config.values().is_empty() {
            groups.remove(&change.group)
        } else {
            groups.insert(change.group.clone(), config)
        };
        if groups.is_empty() {
            self.group_configs.remove(&change.tenant);
        }
        Ok(Applied::GroupConfig)
    }

    /// Notes the dead-letter topics that a group is about to leave, because they may have open dead letters.
    fn remember_dead_letter_topics(&mut self, change: &GroupConfigChange) {
        let tenant = self.registry.tenant(change.tenant);
        let Some(tenant) = tenant.filter(|_| self.feature_level >= FeatureLevel::V0_2) else {
            return;
        };
        let retry_topics = self.retry_topics_of(&tenant.name, &change.group);
        let used =
            Vec::from_iter(retry_topics.map(|topic| (topic.id, self.dead_letter_topics(topic))));
        for (id, mut topics) in used {
            topics.drain(..topics.len().saturating_sub(FORMER_DEAD_LETTER_TOPICS_MAX));
            let topic = self.topics.get_mut(&id);
            if let Some(subscription) = topic.and_then(|topic| topic.subscription.as_mut()) {
                subscription.former_dead_letter_topics = Some(topics);
            }
        }
    }
}
