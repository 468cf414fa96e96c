//! Configuration APIs: DescribeConfigs, AlterConfigs and IncrementalAlterConfigs.

use std::collections::BTreeSet;

use corelog_engine::controller::{ConfigDescription, TopicChange};
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::{ConfigSource, ListEdit, SettingDescription, SettingKind, Topic};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_wire::{
    AlterConfigsResourceResponse, AlterableConfig, DescribeConfigsResource,
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
    IncrementalAlterableConfig, WireString,
};

use super::{error_code, error_code_and_message};

/// Resource type of a topic.
pub const RESOURCE_TOPIC: i8 = 2;
/// Resource type of a broker.
pub const RESOURCE_BROKER: i8 = 4;
/// Resource type of the loggers of a broker (KIP-412).
pub const RESOURCE_BROKER_LOGGER: i8 = 8;
/// Resource type of a group (KIP-848).
pub const RESOURCE_GROUP: i8 = 32;

/// Config source of a value set explicitly on the topic.
pub(super) const SOURCE_TOPIC: i8 = 1;
/// Config source of a value stored for one broker.
const SOURCE_BROKER: i8 = 2;
/// Config source of a value stored for all brokers.
const SOURCE_CLUSTER: i8 = 3;
/// Config source of a value from the broker's startup configuration.
const SOURCE_STATIC: i8 = 4;
/// Config source of a default value.
pub(super) const SOURCE_DEFAULT: i8 = 5;
/// Config source of a value set explicitly on the group.
const SOURCE_GROUP: i8 = 8;

/// The optional fields to include in a DescribeConfigs response.
#[derive(Clone, Copy, Debug, Default)]
pub struct DescribeConfigsOptions {
    /// Whether to include synonyms, which list the sources of a value.
    pub synonyms: bool,
    /// Whether to include each setting's documentation.
    pub documentation: bool,
}

/// Builds the DescribeConfigs result for a topic.
pub fn topic_configs(
    resource: &DescribeConfigsResource,
    topic: &Topic,
    options: DescribeConfigsOptions,
) -> DescribeConfigsResult {
    let settings = topic.settings.describe(topic.partitioner);
    describe_resource(resource, settings, SOURCE_TOPIC, options)
}

/// Builds the DescribeConfigs result for a group.
pub fn group_configs(
    resource: &DescribeConfigsResource,
    settings: Vec<SettingDescription>,
    options: DescribeConfigsOptions,
) -> DescribeConfigsResult {
    describe_resource(resource, settings, SOURCE_GROUP, options)
}

/// Describes a read-only broker setting that is fixed at startup.
pub fn broker_setting(
    name: &'static str,
    value: String,
    kind: SettingKind,
    documentation: &'static str,
) -> SettingDescription {
    SettingDescription {
        name,
        value,
        is_default: false,
        read_only: true,
        kind,
        documentation,
    }
}

/// Builds the DescribeConfigs result for a broker or for the cluster, sorted by name.
pub fn broker_configs(
    resource: &DescribeConfigsResource,
    fixed: Vec<SettingDescription>,
    dynamic: Vec<ConfigDescription>,
    options: DescribeConfigsOptions,
) -> DescribeConfigsResult {
    let mut result = describe_resource(resource, fixed, SOURCE_STATIC, options);
    for described in dynamic {
        if is_requested(resource, described.setting.kafka_name()) {
            result.configs.push(describe_dynamic(described, options));
        }
    }
    result
        .configs
        .sort_unstable_by(|left, right| left.name.as_str().cmp(right.name.as_str()));
    result
}

fn describe_dynamic(
    described: ConfigDescription,
    options: DescribeConfigsOptions,
) -> DescribeConfigsResourceResult {
    let code = |source| match source {
        ConfigSource::Broker => SOURCE_BROKER,
        ConfigSource::Cluster => SOURCE_CLUSTER,
        ConfigSource::Startup => SOURCE_STATIC,
        ConfigSource::Default => SOURCE_DEFAULT,
    };
    let setting = SettingDescription {
        name: described.setting.kafka_name(),
        value: described.value,
        is_default: described.source == ConfigSource::Default,
        read_only: false,
        kind: described.setting.kind(),
        documentation: described.setting.documentation(),
    };
    let mut result = describe_setting(setting, code(described.source), options);
    if options.synonyms {
        for (source, value) in described.overridden {
            result.synonyms.push(DescribeConfigsSynonym {
                name: result.name.clone(),
                value: Some(value.into()),
                source: code(source),
            });
        }
    }
    result
}

pub(super) fn is_requested(resource: &DescribeConfigsResource, name: &str) -> bool {
    match &resource.configuration_keys {
        Some(keys) if !keys.is_empty() => keys.iter().any(|key| *key == name),
        _ => true,
    }
}

fn describe_resource(
    resource: &DescribeConfigsResource,
    settings: Vec<SettingDescription>,
    source: i8,
    options: DescribeConfigsOptions,
) -> DescribeConfigsResult {
    let requested = settings
        .into_iter()
        .filter(|setting| is_requested(resource, setting.name));
    DescribeConfigsResult {
        configs: requested
            .map(|setting| describe_setting(setting, source, options))
            .collect(),
        ..empty_result(resource)
    }
}

fn describe_setting(
    setting: SettingDescription,
    source: i8,
    options: DescribeConfigsOptions,
) -> DescribeConfigsResourceResult {
    let source = if setting.is_default {
        SOURCE_DEFAULT
    } else {
        source
    };
    let name = WireString::from_static(setting.name);
    let value = Some(WireString::from(setting.value));
    let synonym = DescribeConfigsSynonym {
        name: name.clone(),
        value: value.clone(),
        source,
    };
    DescribeConfigsResourceResult {
        name,
        value,
        read_only: setting.read_only,
        config_source: source,
        synonyms: if options.synonyms {
            vec![synonym]
        } else {
            Vec::new()
        },
        config_type: setting.kind.code(),
        documentation: options
            .documentation
            .then(|| WireString::from_static(setting.documentation)),
        ..DescribeConfigsResourceResult::default()
    }
}

/// Builds the DescribeConfigs error result for a resource.
pub fn describe_error(
    resource: &DescribeConfigsResource,
    rejection: &DetailedRejection,
) -> DescribeConfigsResult {
    DescribeConfigsResult {
        error_code: error_code(rejection.rejection),
        error_message: Some(WireString::from(rejection.detail.as_str())),
        ..empty_result(resource)
    }
}

pub(super) fn empty_result(resource: &DescribeConfigsResource) -> DescribeConfigsResult {
    DescribeConfigsResult {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name.detached(),
        ..DescribeConfigsResult::default()
    }
}

/// The error for a resource other than a topic, a group, a broker or its loggers.
pub fn unsupported_resource(resource_type: i8) -> DetailedRejection {
    let detail = format!(
        "resource type {resource_type} is not supported; only topics, groups, brokers and broker loggers have settings"
    );
    DetailedRejection::new(Rejection::InvalidRequest, detail)
}

/// Converts AlterConfigs entries to a topic change that resets all other settings to their
/// defaults.
///
/// # Errors
/// [`Rejection::InvalidRequest`] for a duplicate name or a null value.
pub fn alter_configs_change(
    topic: TopicId,
    configs: &[AlterableConfig],
) -> Result<TopicChange, DetailedRejection> {
    let mut seen = BTreeSet::new();
    let settings = configs.iter().map(|config| {
        check_unique(&mut seen, &config.name)?;
        let value = require_value(&config.name, config.value.as_ref())?;
        Ok((config.name.to_string(), Some(value.to_string())))
    });
    Ok(TopicChange {
        topic,
        settings: settings.collect::<Result<_, DetailedRejection>>()?,
        replaces_settings: true,
        ..TopicChange::default()
    })
}

/// Converts IncrementalAlterConfigs entries to a topic change that preserves all other settings.
///
/// # Errors
/// [`Rejection::InvalidRequest`] for a duplicate name, a missing value or an unknown operation.
pub fn incremental_alter_configs_change(
    topic: TopicId,
    configs: &[IncrementalAlterableConfig],
) -> Result<TopicChange, DetailedRejection> {
    let mut seen = BTreeSet::new();
    let mut change = TopicChange {
        topic,
        ..TopicChange::default()
    };
    for config in configs {
        check_unique(&mut seen, &config.name)?;
        let name = config.name.to_string();
        let value =
            || require_value(&config.name, config.value.as_ref()).map(|value| value.to_string());
        match config.config_operation {
            0 => change.settings.push((name, Some(value()?))),
            1 => change.settings.push((name, None)),
            operation @ (2 | 3) => change.list_edits.push(ListEdit {
                name,
                items: value()?,
                appends: operation == 2,
            }),
            other => {
                let detail = format!("unknown config operation {other}");
                return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
            }
        }
    }
    Ok(change)
}

fn check_unique<'a>(seen: &mut BTreeSet<&'a str>, name: &'a str) -> Result<(), DetailedRejection> {
    if seen.insert(name) {
        Ok(())
    } else {
        setting_error(
            Rejection::InvalidRequest,
            name,
            "is specified more than once",
        )
    }
}

fn require_value<'a>(
    name: &str,
    value: Option<&'a WireString>,
) -> Result<&'a WireString, DetailedRejection> {
    match value {
        Some(value) => Ok(value),
        None => setting_error(Rejection::InvalidRequest, name, "requires a value"),
    }
}

pub(super) fn setting_error<T>(
    rejection: Rejection,
    name: &str,
    detail: &str,
) -> Result<T, DetailedRejection> {
    // The name is untrusted input and can be as long as a frame.
    let name: String = name.chars().take(100).collect();
    Err(DetailedRejection::new(
        rejection,
        format!("{name} {detail}"),
    ))
}

/// Builds the AlterConfigs or IncrementalAlterConfigs result for a resource.
pub fn alter_result<T>(
    resource_type: i8,
    resource_name: &WireString,
    outcome: &Result<T, DetailedRejection>,
) -> AlterConfigsResourceResponse {
    let (error_code, error_message) = error_code_and_message(outcome);
    AlterConfigsResourceResponse {
        error_code,
        error_message,
        resource_type,
        resource_name: resource_name.clone(),
    }
}
