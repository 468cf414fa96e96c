//! Compares and exports topics. The target decides which settings it accepts, in a validate-only CreateTopics request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use corelog_cli::shell;
use corelog_client::core::Metadata;
use corelog_client::tokio::Client;
use corelog_client::transport::{ClientError, NewTopic};
use corelog_client::wire::{
    CreatableTopic, CreatableTopicConfig, CreatableTopicResult, CreateTopicsRequest,
    DescribeConfigsRequest, DescribeConfigsResource, ErrorCode, WireString,
};
use corelog_mirror::Selection;

use super::export::Export;
use super::{Level, Migration};
use crate::command::declarations::model::{Entry, Handling, Item, PARTITIONS};
use crate::failure::Failure;
use crate::units::counted;

/// The `config_source` of a value that nobody has set (KIP-226).
const SOURCE_DEFAULT: i8 = 5;
/// The `config_source` of a value that was set on the topic.
const SOURCE_TOPIC: i8 = 1;
const VALIDATION_TIMEOUT_MS: i32 = 30_000;
/// How long a broker may take to learn of a topic that another has created.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The types of config resources, with their codes.
#[derive(Clone, Copy)]
pub enum Resource {
    Topic = 2,
    Broker = 4,
    Group = 32,
}

/// The effective value of a setting.
pub struct Setting {
    pub value: String,
    source: i8,
}

/// Settings by name.
pub type Settings = BTreeMap<String, Setting>;

impl Setting {
    fn entry(name: &str, value: Option<&WireString>, source: i8) -> Option<(String, Self)> {
        let value = value?.to_string();
        Some((name.to_owned(), Self { value, source }))
    }

    pub fn is_default(&self) -> bool {
        self.source == SOURCE_DEFAULT
    }

    /// Whether the target behaves differently. A setting that it does not know matters only if somebody has set it.
    pub fn differs_from(&self, target: Option<&Self>) -> bool {
        match target {
            Some(target) => !is_same_value(&self.value, &target.value),
            None => !self.is_default(),
        }
    }

    /// Describes a difference from the target.
    pub fn contrast(&self, name: &str, target: Option<&Self>) -> String {
        let target = target.map_or("unknown", |target| &target.value);
        format!(
            "{name} is {} in the source and {target} in the target",
            self.value
        )
    }
}

/// Ignores the order of a list and the notation of a fraction.
fn is_same_value(left: &str, right: &str) -> bool {
    fn items(list: &str) -> BTreeSet<&str> {
        list.split(',').map(str::trim).collect()
    }
    // Large integers would compare equal as floating-point numbers.
    let ratio = |text: &str| text.parse::<f64>().ok().filter(|ratio| ratio.abs() <= 1.0);
    items(left) == items(right) || ratio(left).is_some_and(|left| Some(left) == ratio(right))
}

/// The selected topics, without those of the brokers, of MirrorMaker and of other tenants.
pub async fn list(client: &mut Client, selection: &Selection) -> Result<Vec<String>, Failure> {
    let is_mirror_makers = |name: &str| {
        name.ends_with(".checkpoints.internal")
            || (name.starts_with("mm2-") && name.ends_with(".internal"))
    };
    let listed = client.call(&Metadata::request(None, false)).await?;
    let names = listed.topics.iter().filter(|topic| !topic.is_internal);
    let names = names
        .filter_map(|topic| topic.name.as_deref())
        .filter(|name| selection.contains(name) && !name.contains('/') && !is_mirror_makers(name));
    let sorted = BTreeSet::from_iter(names.map(str::to_owned));
    Ok(Vec::from_iter(sorted))
}

/// Reads the selected settings, except the lists of throttled replicas, which name the brokers of one cluster.
pub async fn read_settings(
    client: &mut Client,
    resource: Resource,
    name: &str,
    selection: &Selection,
) -> Result<Settings, ClientError> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: resource as i8,
            resource_name: name.into(),
            configuration_keys: None,
        }],
        ..DescribeConfigsRequest::default()
    };
    let response = client.call(&request).await?;
    let result = response.results.first();
    ClientError::check_outcome(
        || format!("reading the settings of {name}"),
        result.map(|result| (result.error_code, &result.error_message)),
    )?;
    let configs = result.into_iter().flat_map(|result| &result.configs);
    Ok(configs
        .filter(|config| selection.contains(&config.name))
        .filter(|config| !config.name.ends_with(".throttled.replicas"))
        .filter_map(|config| {
            Setting::entry(&config.name, config.value.as_ref(), config.config_source)
        })
        .collect())
}

/// A topic of one cluster.
pub struct Topic {
    partitions: usize,
    replicas: usize,
    settings: Settings,
}

impl Topic {
    async fn read(
        client: &mut Client,
        name: &str,
        settings: &Selection,
    ) -> Result<Self, ClientError> {
        let partitions = &client.topic(name).await?.partitions;
        let replicas = partitions
            .values()
            .map(|partition| partition.replicas.len());
        Ok(Self {
            partitions: partitions.len(),
            replicas: replicas.min().unwrap_or(0),
            settings: read_settings(client, Resource::Topic, name, settings).await?,
        })
    }

    /// Omits a durability that only follows from a single replica, so that a replicated copy does not get it.
    fn omit_implied_durability(&mut self) {
        self.settings.retain(|name, setting| {
            name != "corelog.durability"
                || setting.value != "one-disk"
                || setting.source == SOURCE_TOPIC
        });
    }

    /// Whether a setting is this value, or a list that contains it.
    pub fn has(&self, name: &str, value: &str) -> bool {
        let setting = self.settings.get(name);
        setting.is_some_and(|setting| setting.value.split(',').any(|item| item.trim() == value))
    }

    /// The value of a numeric setting.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.settings.get(name)?.value.parse().ok()
    }

    /// The declaration of a topic with as many partitions and these settings.
    fn declare<'a>(&self, settings: impl Iterator<Item = (&'a String, &'a String)>) -> Entry {
        let mut entry = Entry::default();
        entry.set(PARTITIONS, self.partitions, Handling::Managed);
        settings.for_each(|(name, value)| entry.set(name, value, Handling::Managed));
        entry
    }

    /// Whether the broker replaces the timestamps of the producers.
    pub fn has_append_time(&self) -> bool {
        self.has("message.timestamp.type", "LogAppendTime")
    }
}

/// Reports how a topic differs between the clusters, and returns that of the source and that of the target.
pub async fn compare(migration: &mut Migration, name: &str) -> Result<(Topic, Topic), Failure> {
    let subject = format!("topic {name}");
    // The comparison of the records depends on settings that the user may have excluded.
    let all = Selection::default();
    let mut source = Topic::read(&mut migration.source.client, name, &all).await?;
    source.omit_implied_durability();
    let target = Topic::read(&mut migration.target.client, name, &all).await?;
    let report = &mut migration.report;
    for (key, setting) in &source.settings {
        let copy = target.settings.get(key);
        if migration.settings.contains(key) && setting.differs_from(copy) {
            let difference = setting.contrast(key, copy);
            let detail = format!(
                "{difference}; change it, or pass {}",
                shell::option("exclude-setting", key)
            );
            report.add(Level::Error, &subject, detail);
        }
    }
    if target.replicas < source.replicas {
        let detail = format!(
            "the replication factor is {} in the source and {} in the target",
            source.replicas, target.replicas
        );
        report.add(Level::Warning, &subject, detail);
    }
    if target.has_append_time() {
        let detail = "with LogAppendTime, a copied record has the time of its copy";
        report.add(Level::Warning, &subject, detail);
    }
    if source.partitions != target.partitions {
        return Err(Failure::new(format!(
            "has {} in the source and {} in the target, so keys would move; create it again in the target",
            counted(source.partitions, "partition"),
            target.partitions
        )));
    }
    Ok((source, target))
}

/// Like [`compare`], for a topic that has just been created.
pub async fn compare_new(migration: &mut Migration, name: &str) -> Result<(), Failure> {
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    while migration.target.client.topic(name).await.is_err() && Instant::now() < deadline {
        tokio::time::sleep(PROPAGATION_TIMEOUT / 100).await;
    }
    compare(migration, name).await.map(drop)
}

/// Compares a topic, or else finds out whether the target would create it with the effective settings of the source.
/// Exports it unless the target refuses it, and returns that of the source.
pub async fn check(
    migration: &mut Migration,
    name: &str,
    export: &mut Export,
) -> Result<Topic, Failure> {
    let item = Item::Topic(name.to_owned());
    match migration.target.client.topic(name).await {
        Ok(_) => {
            let (source, target) = compare(migration, name).await?;
            let settings = target.settings.iter();
            let own = settings.filter(|(_, setting)| setting.source == SOURCE_TOPIC);
            let entry = target.declare(own.map(|(name, setting)| (name, &setting.value)));
            export.present.push((item, entry));
            return Ok(source);
        }
        Err(ClientError::UnknownTopic { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let subject = format!("topic {name}");
    let mut source = Topic::read(&mut migration.source.client, name, &migration.settings).await?;
    source.omit_implied_durability();
    let target = &mut migration.target.client;
    let mut topic = NewTopic::new(name, i32::try_from(source.partitions).unwrap_or(i32::MAX));
    let defaults = default_settings(target, &topic).await?;
    for (key, setting) in &source.settings {
        if setting.source == SOURCE_TOPIC || setting.differs_from(defaults.get(key)) {
            topic.configs.push((key.clone(), setting.value.clone()));
        }
    }
    let refusals = refused_settings(target, &topic).await?;
    for ((key, value), reason) in &refusals {
        let detail = format!(
            "the target refuses {key}={value}: {reason}; change it in the source, or pass {}",
            shell::option("exclude-setting", key)
        );
        migration.report.add(Level::Error, &subject, detail);
    }
    if refusals.is_empty() {
        let entry = source.declare(topic.configs.iter().map(|(name, value)| (name, value)));
        export.missing.push((item, entry));
    }
    Ok(source)
}

async fn validate(client: &mut Client, topic: &NewTopic) -> Result<CreatableTopicResult, Failure> {
    let configs = topic.configs.iter();
    let configs = configs.map(|(name, value)| CreatableTopicConfig {
        name: name.as_str().into(),
        value: Some(value.as_str().into()),
    });
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: topic.name.as_str().into(),
            num_partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            configs: configs.collect(),
            ..CreatableTopic::default()
        }],
        timeout_ms: VALIDATION_TIMEOUT_MS,
        validate_only: true,
    };
    let result = client.call(&request).await?.topics.pop();
    result.ok_or_else(|| Failure::new("the target did not answer the validation of the topic"))
}

fn check_validation(result: &CreatableTopicResult) -> Result<(), ClientError> {
    ClientError::check_outcome(
        || "validating it in the target".to_owned(),
        Some((result.error_code, &result.error_message)),
    )
}

/// The settings that a new topic would get (KIP-525).
async fn default_settings(client: &mut Client, topic: &NewTopic) -> Result<Settings, Failure> {
    let result = validate(client, topic).await?;
    check_validation(&result)?;
    ClientError::check(
        || "reading the defaults of the target".to_owned(),
        result.topic_config_error_code,
    )?;
    let configs = result.configs.iter();
    Ok(configs
        .filter_map(|config| {
            Setting::entry(&config.name, config.value.as_ref(), config.config_source)
        })
        .collect())
}

/// Returns why the target refuses the settings of a topic, if it does.
async fn refusal(client: &mut Client, topic: &NewTopic) -> Result<Option<String>, Failure> {
    let result = validate(client, topic).await?;
    if matches!(
        result.error_code,
        ErrorCode::INVALID_CONFIG | ErrorCode::POLICY_VIOLATION
    ) {
        let reason = result.error_message.map(|message| message.to_string());
        return Ok(Some(reason.unwrap_or(result.error_code.to_string())));
    }
    check_validation(&result)?;
    Ok(None)
}

/// Finds each refused setting, with the reason. A broker reports only the first, so this adds them one at a time.
async fn refused_settings(
    client: &mut Client,
    topic: &NewTopic,
) -> Result<Vec<((String, String), String)>, Failure> {
    if refusal(client, topic).await?.is_none() {
        return Ok(Vec::new());
    }
    let mut accepted = NewTopic::new(&topic.name, topic.partitions);
    let mut pending = topic.configs.clone();
    // One setting may be valid only after another, such as local.retention.ms after retention.ms.
    loop {
        let count = pending.len();
        let mut refused = Vec::new();
        for setting in pending {
            accepted.configs.push(setting.clone());
            if let Some(reason) = refusal(client, &accepted).await? {
                accepted.configs.pop();
                refused.push((setting, reason));
            }
        }
        if refused.len() == count {
            return Ok(refused);
        }
        pending = refused.into_iter().map(|(setting, _)| setting).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durability_of_one_replica_is_copied_only_if_it_was_set() {
        for (value, source, is_kept) in [
            ("one-disk", SOURCE_DEFAULT, false),
            ("one-disk", SOURCE_TOPIC, true),
            ("two-zones", SOURCE_DEFAULT, true),
        ] {
            let setting = Setting::entry("corelog.durability", Some(&value.into()), source);
            let mut topic = Topic {
                partitions: 1,
                replicas: 1,
                settings: Settings::from_iter(setting),
            };
            topic.omit_implied_durability();
            assert_eq!(topic.has("corelog.durability", value), is_kept);
        }
    }

    #[test]
    fn notation_of_a_value_is_ignored() {
        assert!(is_same_value("compact,delete", "delete, compact"));
        assert!(is_same_value("1.0E-4", "0.0001"));
        assert!(!is_same_value("compact", "compact,delete"));
        assert!(!is_same_value("9223372036854775807", "9223372036854775806"));
    }
}
