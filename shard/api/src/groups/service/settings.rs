//! The settings of groups, which are metadata.

use corelog_engine::controller;
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::topic_name::check_topic_name;
use corelog_engine::metadata::{
    GroupConfig, GroupConfigChange, GroupSetting, GroupType, Image, SettingDescription,
};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_runtime::tenants::{consume_budget, retain_yielding};

use crate::service::Service;
use crate::share::service::subscriptions::Subscribed;

/// The settings of groups.
#[derive(Clone, Copy)]
pub struct GroupSettings<'a> {
    service: &'a Service,
}

impl Service {
    /// The settings of groups.
    pub fn group_settings(&self) -> GroupSettings<'_> {
        GroupSettings { service: self }
    }
}

impl GroupSettings<'_> {
    /// A group's explicit settings. The group need not exist.
    pub fn explicit(self, group: &str) -> Result<GroupConfig, Rejection> {
        self.service
            .require_group(GroupAccess::DescribeConfigs, group)?;
        Ok(self.with_config(group, GroupConfig::clone))
    }

    /// All settings of a group, including the defaults.
    pub fn describe(self, group: &str) -> Result<Vec<SettingDescription>, Rejection> {
        let level = self.service.shard.image(Image::feature_level);
        Ok(self.explicit(group)?.describe(level))
    }

    /// The group's lease duration for clients that do not choose one.
    pub fn lease_ms(self, group: &str) -> u32 {
        self.with_config(group, GroupConfig::lease_ms)
    }

    /// The most consecutive messages of one ordered key that a Kafka share consumer acquires at once.
    pub fn run_max(self, group: &str) -> u32 {
        self.with_config(group, GroupConfig::run_max)
    }

    /// Shortens a lease to the `corelog.lease.max.ms` of the group or the topic, as the retry logs do.
    pub fn limit_lease_ms(self, group: &str, source: TopicId, lease_ms: u32) -> u32 {
        let of_topic = || {
            self.service
                .shard
                .image(|image| Some(image.topic(source)?.settings.lease_max_ms()))
        };
        self.with_config(group, |config| config.lease_max_ms())
            .or_else(of_topic)
            .and_then(|limit_ms| u32::try_from(limit_ms).ok())
            .map_or(lease_ms, |limit_ms| limit_ms.min(lease_ms))
    }

    /// The group's session timeout for consumers that do not choose one, if it is set.
    pub fn session_timeout_ms(self, group: &str) -> Option<u32> {
        self.with_config(group, |config| {
            config.session_timeout_ms(GroupType::Consumer)
        })
    }

    pub(crate) fn with_config<T>(self, group: &str, read: impl FnOnce(&GroupConfig) -> T) -> T {
        self.service
            .shard
            .image(|image| read(image.group_config(self.service.viewed_tenant_id(), group)))
    }

    /// The groups that have settings which the principal may see.
    pub async fn configured_groups(self) -> Vec<String> {
        let mut groups: Vec<String> = self.service.shard.image(|image| {
            image
                .configured_groups(self.service.viewed_tenant_id())
                .cloned()
                .collect()
        });
        retain_yielding(&mut groups, |group| {
            self.service
                .permits(Action::Group(GroupAccess::DescribeConfigs, group))
        })
        .await;
        groups
    }

    /// Sets group settings, or resets those without a value. `replaces` also resets all unlisted ones.
    pub async fn alter(
        self,
        group: &str,
        values: Vec<(String, Option<String>)>,
        replaces: bool,
        validate_only: bool,
    ) -> Result<(), DetailedRejection> {
        self.service
            .require_group(GroupAccess::AlterConfigs, group)?;
        let change = GroupConfigChange {
            tenant: self.service.viewed_tenant_id(),
            group: group.to_owned(),
            replaces,
            values,
        };
        self.service.refresh_metadata().await?;
        let mut dead_letter_topics = Vec::new();
        for (name, value) in &change.values {
            if let Some(topic) = value.as_deref().map(str::trim)
                && GroupSetting::named(name).is_some_and(GroupSetting::names_dead_letter_topic)
                && !topic.is_empty()
            {
                // The errors of the validation reveal properties of the topic.
                if check_topic_name(topic).is_ok() {
                    self.service
                        .authorize(Action::Topic(TopicAccess::Write, topic))?;
                }
                dead_letter_topics.push(topic);
            }
            consume_budget().await;
        }
        let records = self
            .service
            .shard
            .image(|image| controller::change_group_config(image, change.clone()))?;
        let mut resource = format!("group {}/{group:.256}", self.service.viewed_tenant());
        if replaces {
            resource += ", all settings replaced";
        }
        for (name, value) in &change.values {
            let value = value
                .as_deref()
                .map(str::trim)
                .filter(|value| !value.is_empty());
            resource += &format!(", {name}={:.256}", value.unwrap_or("default"));
        }
        // The broker later copies messages to this topic without a principal.
        for topic in dead_letter_topics {
            // An operator may not access another tenant's records, but this moves none out of that tenant.
            if change.tenant != self.service.principal().tenant_id {
                let name = self.service.viewed_topic(topic.to_owned());
                self.service.topics().read(&name, |_| ())?;
                continue;
            }
            self.service
                .topics()
                .read_for(TopicAccess::Write, topic, |_| ())?;
            self.service.require_group(GroupAccess::Read, group)?;
            for Subscribed { source, .. } in self.service.subscriptions().of_group(group) {
                self.service.authorize_topic(TopicAccess::Read, source)?;
            }
        }
        Box::pin(self.service.topics().check_group_order(&change)).await?;
        if validate_only {
            self.service.pace_metadata_change().await?;
            return self
                .service
                .validate_change(move |_, _| Ok(records.clone()))
                .await;
        }
        let alteration = self
            .service
            .propose(move |image, _| controller::change_group_config(image, change.clone()));
        self.service
            .audited("alter_group", resource, alteration)
            .await
    }
}
