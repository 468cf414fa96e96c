//! Settings: DescribeConfigs, AlterConfigs, IncrementalAlterConfigs.

use std::collections::BTreeSet;

use corelog_engine::metadata::decisions::TopicChange;
use corelog_engine::metadata::{ListEdit, Refusal, SettingDescription, SettingKind, Topic};
use corelog_engine::rejection::Rejection;
use corelog_wire::{
    AlterConfigsResourceResponse, AlterableConfig, DescribeConfigsResource,
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
    IncrementalAlterableConfig, WireString,
};

use super::{error_code, outcome_text};

/// Resource type of a topic.
pub const RESOURCE_TOPIC: i8 = 2;
/// Resource type of a broker.
pub const RESOURCE_BROKER: i8 = 4;

/// Somebody asked for it on the topic.
pub(super) const SOURCE_TOPIC: i8 = 1;
/// The broker was started with it.
const SOURCE_STATIC: i8 = 4;
/// Nobody asked for it.
pub(super) const SOURCE_DEFAULT: i8 = 5;

/// What of the settings is wanted beside their values.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConfigDetail {
    /// Where else the value would come from.
    pub synonyms: bool,
    /// What it does.
    pub documentation: bool,
}

/// The settings of a topic.
pub fn topic_configs(
    resource: &DescribeConfigsResource,
    topic: &Topic,
    detail: ConfigDetail,
) -> DescribeConfigsResult {
    let settings = topic.settings.describe(topic.partitioner);
    described(resource, settings, SOURCE_TOPIC, detail)
}

/// One setting of a broker, fixed at its start.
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

/// The settings of a broker.
pub fn broker_configs(
    resource: &DescribeConfigsResource,
    settings: Vec<SettingDescription>,
    detail: ConfigDetail,
) -> DescribeConfigsResult {
    described(resource, settings, SOURCE_STATIC, detail)
}

fn described(
    resource: &DescribeConfigsResource,
    settings: Vec<SettingDescription>,
    source: i8,
    detail: ConfigDetail,
) -> DescribeConfigsResult {
    let is_wanted = |setting: &SettingDescription| match &resource.configuration_keys {
        Some(keys) if !keys.is_empty() => keys.iter().any(|key| *key == setting.name),
        _ => true,
    };
    let wanted = settings.into_iter().filter(is_wanted);
    DescribeConfigsResult {
        configs: wanted
            .map(|setting| described_setting(setting, source, detail))
            .collect(),
        ..unknown(resource)
    }
}

fn described_setting(
    setting: SettingDescription,
    source: i8,
    detail: ConfigDetail,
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
        synonyms: if detail.synonyms {
            vec![synonym]
        } else {
            Vec::new()
        },
        config_type: setting.kind.code(),
        documentation: detail
            .documentation
            .then(|| WireString::from_static(setting.documentation)),
        ..DescribeConfigsResourceResult::default()
    }
}

/// The answer for a resource that is not described.
pub fn not_described(
    resource: &DescribeConfigsResource,
    refusal: &Refusal,
) -> DescribeConfigsResult {
    DescribeConfigsResult {
        error_code: error_code(refusal.rejection),
        error_message: Some(WireString::from(refusal.detail.as_str())),
        ..unknown(resource)
    }
}

fn unknown(resource: &DescribeConfigsResource) -> DescribeConfigsResult {
    DescribeConfigsResult {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name.detached(),
        ..DescribeConfigsResult::default()
    }
}

/// Whether the settings of such a thing can be altered.
///
/// # Errors
/// [`Rejection::InvalidRequest`] for all but topics.
pub fn check_alterable(resource_type: i8) -> Result<(), Refusal> {
    let why = match resource_type {
        RESOURCE_TOPIC => return Ok(()),
        RESOURCE_BROKER => {
            "the settings of a broker are fixed when it starts: change its configuration file and start it again".into()
        }
        other => format!("resources of type {other} have no settings here"),
    };
    Err(Refusal::new(Rejection::InvalidRequest, why))
}

/// What AlterConfigs asks of the engine: these settings, and defaults for all others.
///
/// # Errors
/// [`Rejection::InvalidRequest`] for a name given twice and for a value that is null.
pub fn replacement(topic: &Topic, configs: &[AlterableConfig]) -> Result<TopicChange, Refusal> {
    let mut seen = BTreeSet::new();
    let settings = configs.iter().map(|config| {
        check_first(&mut seen, &config.name)?;
        let value = given(&config.name, config.value.as_ref())?;
        Ok((config.name.to_string(), Some(value.to_string())))
    });
    Ok(TopicChange {
        topic: topic.id,
        settings: settings.collect::<Result<_, Refusal>>()?,
        replaces_settings: true,
        ..TopicChange::default()
    })
}

/// What IncrementalAlterConfigs asks of the engine: these settings, and all others as they are.
///
/// # Errors
/// As [`replacement`], and for an unknown operation.
pub fn increments(
    topic: &Topic,
    configs: &[IncrementalAlterableConfig],
) -> Result<TopicChange, Refusal> {
    let mut seen = BTreeSet::new();
    let mut change = TopicChange {
        topic: topic.id,
        ..TopicChange::default()
    };
    for config in configs {
        check_first(&mut seen, &config.name)?;
        let name = config.name.to_string();
        let value = || given(&config.name, config.value.as_ref()).map(|value| value.to_string());
        match config.config_operation {
            0 => change.settings.push((name, Some(value()?))),
            1 => change.settings.push((name, None)),
            operation @ (2 | 3) => change.list_edits.push(ListEdit {
                name,
                items: value()?,
                appends: operation == 2,
            }),
            other => {
                let what = format!("there is no operation {other} on settings");
                return Err(Refusal::new(Rejection::InvalidRequest, what));
            }
        }
    }
    Ok(change)
}

fn check_first<'a>(seen: &mut BTreeSet<&'a str>, name: &'a str) -> Result<(), Refusal> {
    match seen.insert(name) {
        true => Ok(()),
        false => refuse_setting(Rejection::InvalidRequest, name, "is given twice"),
    }
}

fn given<'a>(name: &str, value: Option<&'a WireString>) -> Result<&'a WireString, Refusal> {
    match value {
        Some(value) => Ok(value),
        None => refuse_setting(Rejection::InvalidRequest, name, "has no value"),
    }
}

fn refuse_setting<T>(rejection: Rejection, name: &str, what: &str) -> Result<T, Refusal> {
    // A name comes from outside and may be as long as a frame.
    let name: String = name.chars().take(100).collect();
    Err(Refusal::new(rejection, format!("{name} {what}")))
}

/// The answer for a thing whose settings were to change.
pub fn altered<T>(
    resource_type: i8,
    resource_name: &WireString,
    outcome: &Result<T, Refusal>,
) -> AlterConfigsResourceResponse {
    let (error_code, error_message) = outcome_text(outcome);
    AlterConfigsResourceResponse {
        error_code,
        error_message,
        resource_type,
        resource_name: resource_name.clone(),
    }
}
