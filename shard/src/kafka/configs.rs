//! Settings: DescribeConfigs, AlterConfigs, IncrementalAlterConfigs, ListConfigResources.

use corelog_engine::admission::{Action, INTERNAL_PREFIX};
use corelog_engine::limits::INLINE_BYTES_MAX;
use corelog_engine::metadata::decisions::{self, BrokerSettings, TopicChange};
use corelog_engine::metadata::{Refusal, SettingDescription, SettingKind, Topic};
use corelog_engine::rejection::Rejection;
use corelog_net::endpoint::Endpoint;
use corelog_net::kafka::configs::{
    ConfigDetail, RESOURCE_BROKER, RESOURCE_TOPIC, altered, broker_configs, broker_setting,
    check_alterable, increments, not_described, replacement, topic_configs,
};
use corelog_net::kafka::{EXTERNAL_LISTENER, LISTENER, TopicKey, distinct, each_once, error_code};
use corelog_wire::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
    DescribeConfigsResult, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource,
    IncrementalAlterConfigsResponse, ListConfigResourcesRequest, ListConfigResourcesResponse,
    ListedConfigResource, WireString,
};

use super::call::{Call, Pending};

/// The settings of topics and of this broker.
pub(super) fn describe(call: Call, request: DescribeConfigsRequest) -> Pending {
    let detail = ConfigDetail {
        synonyms: request.include_synonyms,
        documentation: request.include_documentation,
    };
    let resources = each_once(&request.resources, |one| {
        (one.resource_type, one.resource_name.clone())
    });
    let results = resources.map(|resource| describe_one(&call, resource, detail));
    let response = DescribeConfigsResponse {
        results: results.collect(),
        ..DescribeConfigsResponse::default()
    };
    call.ready(&response)
}

fn describe_one(
    call: &Call,
    resource: &DescribeConfigsResource,
    detail: ConfigDetail,
) -> DescribeConfigsResult {
    let described = match resource.resource_type {
        RESOURCE_TOPIC => describe_topic(call, resource, detail),
        RESOURCE_BROKER => describe_broker(call, resource, detail),
        other => Err(Refusal::new(
            Rejection::InvalidRequest,
            format!("resources of type {other} have no settings here"),
        )),
    };
    described.unwrap_or_else(|refusal| not_described(resource, &refusal))
}

fn describe_topic(
    call: &Call,
    resource: &DescribeConfigsResource,
    detail: ConfigDetail,
) -> Result<DescribeConfigsResult, Refusal> {
    call.authorize(Action::ReadTopic(&resource.resource_name))?;
    call.shard.image(|image| {
        let topic = TopicKey::Name(resource.resource_name.clone()).find(image, call.tenant())?;
        Ok(topic_configs(resource, topic, detail))
    })
}

fn describe_broker(
    call: &Call,
    resource: &DescribeConfigsResource,
    detail: ConfigDetail,
) -> Result<DescribeConfigsResult, Refusal> {
    call.authorize(Action::UseCluster)?;
    let own = call.shard.settings().broker.get().to_string();
    let named = resource.resource_name.parse();
    let named = named.map(|node| call.addressing().broker(node).to_string());
    if named.is_ok_and(|named| named == own) {
        return Ok(broker_configs(resource, broker_settings(call), detail));
    }
    if resource.resource_name.is_empty() {
        // The default of all brokers: nothing can be set for all of them at once.
        return Ok(broker_configs(resource, Vec::new(), detail));
    }
    Err(Refusal::new(
        Rejection::InvalidRequest,
        format!("broker {own} describes its own settings only; ask the other broker"),
    ))
}

/// By name. Those that Kafka's brokers have, too, have its names.
fn broker_settings(call: &Call) -> Vec<SettingDescription> {
    let settings = call.shard.settings();
    let text = SettingKind::String;
    let mut described = decisions::describe_broker(&BrokerSettings {
        broker: settings.broker,
        zone: settings.zone.clone(),
        defaults: settings.defaults.clone(),
        auto_create_topics: settings.auto_create_topics,
    });
    let advertised = |listener| {
        call.shard.image(|image| {
            let address = image.broker(settings.broker)?.address(listener)?;
            Some(Endpoint::from(address).to_string())
        })
    };
    let kafka = [("PLAINTEXT", LISTENER), ("EXTERNAL", EXTERNAL_LISTENER)]
        .into_iter()
        .filter_map(|(name, listener)| Some(format!("{name}://{}", advertised(listener)?)))
        .collect::<Vec<_>>()
        .join(",");
    let http = advertised("http").unwrap_or_default();
    described.extend([
        broker_setting(
            "advertised.listeners",
            kafka,
            text,
            "What Kafka clients are told.",
        ),
        broker_setting(
            "corelog.cores",
            settings.cores.to_string(),
            SettingKind::Int,
            "Cores of the broker.",
        ),
        broker_setting("corelog.http", http, text, "Where HTTP clients connect."),
        broker_setting(
            "corelog.inline_bytes_max",
            INLINE_BYTES_MAX.to_string(),
            SettingKind::Int,
            "Largest record published over HTTP, in bytes.",
        ),
        broker_setting(
            "corelog.internal_prefix",
            INTERNAL_PREFIX.to_owned(),
            text,
            "Topics whose names begin so belong to the broker.",
        ),
        broker_setting(
            "log.dirs",
            settings.data_dir.to_string_lossy().into_owned(),
            text,
            "The folder that logs lie in.",
        ),
    ]);
    described.sort_unstable_by_key(|setting| setting.name);
    described
}

/// AlterConfigs: see [`alter_each`].
pub(super) fn replace(call: Call, request: AlterConfigsRequest) -> Pending {
    Pending::later(async move {
        let named = |one: &AlterConfigsResource| (one.resource_type, one.resource_name.clone());
        let change = |topic: &Topic, one: &AlterConfigsResource| replacement(topic, &one.configs);
        let validate_only = request.validate_only;
        let responses = alter_each(&call, &request.resources, named, change, validate_only);
        call.answer(&AlterConfigsResponse {
            responses: responses.await,
            ..AlterConfigsResponse::default()
        })
    })
}

/// IncrementalAlterConfigs: see [`alter_each`].
pub(super) fn change(call: Call, request: IncrementalAlterConfigsRequest) -> Pending {
    type Resource = IncrementalAlterConfigsResource;
    Pending::later(async move {
        let named = |one: &Resource| (one.resource_type, one.resource_name.clone());
        let change = |topic: &Topic, one: &Resource| increments(topic, &one.configs);
        let validate_only = request.validate_only;
        let responses = alter_each(&call, &request.resources, named, change, validate_only);
        call.answer(&IncrementalAlterConfigsResponse {
            responses: responses.await,
            ..IncrementalAlterConfigsResponse::default()
        })
    })
}

/// One topic after the other, each as a whole or not at all. `named` tells the type and name of a resource, `change` what
/// it asks of its topic.
async fn alter_each<R>(
    call: &Call,
    resources: &[R],
    named: impl Fn(&R) -> (i8, WireString),
    change: impl Fn(&Topic, &R) -> Result<TopicChange, Refusal>,
    validate_only: bool,
) -> Vec<AlterConfigsResourceResponse> {
    let mut responses = Vec::new();
    for (resource, once) in distinct(resources, &named) {
        let (kind, name) = named(resource);
        let wanted = once.and_then(|()| find(call, kind, &name, |topic| change(topic, resource)));
        let outcome = alter(call, wanted, validate_only).await;
        responses.push(altered(kind, &name, &outcome));
    }
    responses
}

/// What is to change of the topic, if whoever asks may change it.
fn find(
    call: &Call,
    resource_type: i8,
    name: &WireString,
    change: impl FnOnce(&Topic) -> Result<TopicChange, Refusal>,
) -> Result<TopicChange, Refusal> {
    check_alterable(resource_type)?;
    call.authorize(Action::AlterTopic(name))?;
    call.shard
        .image(|image| change(TopicKey::Name(name.clone()).find(image, call.tenant())?))
}

async fn alter(
    call: &Call,
    change: Result<TopicChange, Refusal>,
    validate_only: bool,
) -> Result<(), Refusal> {
    let change = TopicChange {
        validate_only,
        ..change?
    };
    call.shard.change_topic(change).await.map(drop)
}

/// ListConfigResources (KIP-1142): the tenant's topics and the live brokers.
pub(super) fn list_resources(call: Call, request: ListConfigResourcesRequest) -> Pending {
    let mut response = ListConfigResourcesResponse::default();
    match resources(&call, &request.resource_types) {
        Ok(resources) => response.config_resources = resources,
        Err(rejection) => response.error_code = error_code(rejection),
    }
    call.ready(&response)
}

fn resources(call: &Call, types: &[i8]) -> Result<Vec<ListedConfigResource>, Rejection> {
    /// Broker loggers (8), client metrics (16) and groups (32) are valid types that have no settings here.
    const VALID_TYPES: [i8; 5] = [RESOURCE_TOPIC, RESOURCE_BROKER, 8, 16, 32];
    call.authorize(Action::UseCluster)?;
    if !types.iter().all(|kind| VALID_TYPES.contains(kind)) {
        return Err(Rejection::UnsupportedVersion);
    }
    let lists_all = types.is_empty() && call.version > 0;
    let resource = |resource_type, name: &str| ListedConfigResource {
        resource_name: name.into(),
        resource_type,
    };
    let mut listed = Vec::new();
    call.shard.image(|image| {
        if lists_all || types.contains(&RESOURCE_TOPIC) {
            let topics = image.topics_of(call.tenant());
            listed.extend(topics.map(|topic| resource(RESOURCE_TOPIC, &topic.name)));
        }
        if lists_all || types.contains(&RESOURCE_BROKER) {
            let nodes = call.addressing().nodes(image).into_iter();
            listed.extend(nodes.map(|node| resource(RESOURCE_BROKER, &node.id.to_string())));
        }
    });
    Ok(listed)
}
