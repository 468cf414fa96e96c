//! Configuration: DescribeConfigs, AlterConfigs, IncrementalAlterConfigs, ListConfigResources.

use corelog_engine::catalog::Placement;
use corelog_engine::controller::{ConfigDescription, TopicChange};
use corelog_engine::ids::{BrokerId, TopicId};
use corelog_engine::limits::OFFSETS_TOPIC_PARTITIONS;
use corelog_engine::metadata::{
    ClusterConfigChange, ClusterSetting, ConfigSource, SettingDescription, SettingKind,
};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_engine::{group, transaction};
use corelog_net::endpoint::Endpoint;
use corelog_net::kafka::configs::{
    DescribeConfigsOptions, RESOURCE_BROKER, RESOURCE_BROKER_LOGGER, RESOURCE_GROUP,
    RESOURCE_TOPIC, alter_configs_change, alter_result, broker_configs, broker_setting,
    describe_error, group_configs, incremental_alter_configs_change, topic_configs,
    unsupported_resource,
};
use corelog_net::kafka::loggers::Loggers;
use corelog_net::kafka::{EXTERNAL_LISTENER, LISTENER, error_code, reject_duplicates, unique_by};
use corelog_runtime::tenants::consume_budget;
use corelog_wire::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
    DescribeConfigsResult, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource,
    IncrementalAlterConfigsResponse, ListConfigResourcesRequest, ListConfigResourcesResponse,
    ListedConfigResource, WireString,
};

use crate::kafka::call::Call;

/// The broker setting through which any client can discover the HTTP API.
const HTTP_ADDRESS: &str = "corelog.http";

/// DescribeConfigs: returns the settings of topics, groups and this broker.
pub(crate) async fn describe(
    call: &Call,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let detail = DescribeConfigsOptions {
        synonyms: request.include_synonyms,
        documentation: request.include_documentation,
    };
    let resources = unique_by(&request.resources, |resource| {
        (resource.resource_type, resource.resource_name.clone())
    });
    let mut response = DescribeConfigsResponse::default();
    for resource in resources {
        let result = describe_resource(call, resource, detail);
        response.results.push(call.reserve_for(result).await);
    }
    response
}

fn describe_resource(
    call: &Call,
    resource: &DescribeConfigsResource,
    detail: DescribeConfigsOptions,
) -> DescribeConfigsResult {
    let described = match resource.resource_type {
        RESOURCE_TOPIC => call.service.topics().read_for(
            TopicAccess::DescribeConfigs,
            &resource.resource_name,
            |topic| topic_configs(resource, topic, detail),
        ),
        RESOURCE_GROUP if resource.resource_name.is_empty() => Err(DetailedRejection::new(
            Rejection::InvalidRequest,
            "groups have no default resource; name a group",
        )),
        RESOURCE_GROUP => match call
            .service
            .group_settings()
            .describe(&resource.resource_name)
        {
            Ok(settings) => Ok(group_configs(resource, settings, detail)),
            Err(rejection) => Err(rejection.into()),
        },
        RESOURCE_BROKER => describe_broker(call, resource, detail),
        RESOURCE_BROKER_LOGGER => log_level(call, &resource.resource_name)
            .map(|filter| Loggers::parse(&filter.value).describe(resource)),
        other => Err(unsupported_resource(other)),
    };
    described.unwrap_or_else(|rejection| describe_error(resource, &rejection))
}

fn describe_broker(
    call: &Call,
    resource: &DescribeConfigsResource,
    detail: DescribeConfigsOptions,
) -> Result<DescribeConfigsResult, DetailedRejection> {
    let action = match resource.configuration_keys.as_deref() {
        Some([key]) if key.as_str() == HTTP_ADDRESS => Action::DescribeBrokers,
        _ => Action::DescribeBrokerConfigs,
    };
    let settings = call.service.catalog_for(action, |catalog| {
        is_local(call, &resource.resource_name, catalog.placement())
            .then(|| broker_settings(call, catalog.placement()))
    })?;
    let dynamic = |broker| match action {
        Action::DescribeBrokers => Ok(Vec::new()),
        _ => call.service.cluster().describe_config(broker),
    };
    if let Some(settings) = settings {
        let dynamic = dynamic(Some(call.shard.settings().broker))?;
        return Ok(broker_configs(resource, settings, dynamic, detail));
    }
    if resource.resource_name.is_empty() {
        // An empty name selects the values that are stored for the cluster (KIP-226).
        let mut stored = dynamic(None)?;
        stored.retain(|described| described.source == ConfigSource::Cluster);
        return Ok(broker_configs(resource, Vec::new(), stored, detail));
    }
    Err(not_local(call))
}

/// Whether a resource names this broker. Other spellings of an id, such as `01`, would each add all settings to the response.
fn is_local(call: &Call, name: &str, placement: Placement<'_>) -> bool {
    let local_id = call.shard.settings().broker.get().to_string();
    name == local_id
        || call.addressing.nodes(placement).iter().any(|node| {
            node.id.to_string() == name && call.addressing.broker(node.id).to_string() == local_id
        })
}

fn not_local(call: &Call) -> DetailedRejection {
    let detail = format!(
        "broker {} knows only its own settings; send the request to the target broker",
        call.shard.settings().broker
    );
    DetailedRejection::new(Rejection::InvalidRequest, detail)
}

fn require_local(call: &Call, name: &str) -> Result<(), DetailedRejection> {
    let is_local = call
        .service
        .catalog_for(Action::DescribeBrokerConfigs, |catalog| {
            is_local(call, name, catalog.placement())
        })?;
    is_local.then_some(()).ok_or_else(|| not_local(call))
}

/// The setting `log_level` of the broker that a resource names, which must be this one.
fn log_level(call: &Call, name: &str) -> Result<ConfigDescription, DetailedRejection> {
    require_local(call, name)?;
    let broker = call.shard.settings().broker;
    let mut settings = call.service.cluster().describe_config(Some(broker))?;
    Ok(settings.swap_remove(ClusterSetting::LogLevel as usize))
}

/// Applies a change of loggers to the broker's `log_level`.
async fn alter_loggers(
    call: &Call,
    name: &str,
    change: TopicChange,
    validate_only: bool,
) -> Result<(), DetailedRejection> {
    if change.replaces_settings || !change.list_edits.is_empty() {
        let detail = "log levels can only be set or deleted, with IncrementalAlterConfigs";
        return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
    }
    require_local(call, name)?;
    let edit = move |current: &ConfigDescription| {
        let mut loggers = Loggers::parse(&current.value);
        for (logger, level) in &change.settings {
            loggers.set(logger, level.as_deref())?;
        }
        let inherited = match current.overridden.first() {
            Some((_, value)) if current.source == ConfigSource::Broker => value,
            _ => &current.value,
        };
        // Once all changes are undone, the broker follows the cluster's value again.
        Ok((loggers != Loggers::parse(inherited)).then(|| loggers.to_filter()))
    };
    call.service
        .cluster()
        .edit_local_setting(ClusterSetting::LogLevel, edit, validate_only)
        .await
}

/// Returns the broker's read-only settings. Those that also exist in Kafka use Kafka's names.
fn broker_settings(call: &Call, placement: Placement<'_>) -> Vec<SettingDescription> {
    let settings = call.shard.settings();
    let string_kind = SettingKind::String;
    // The cluster may have been created with another value.
    let coordinators = placement
        .group_coordinators()
        .unwrap_or(settings.startup.coordinator_partitions);
    let advertised = |listener| {
        let address = placement.broker(settings.broker)?.address(listener)?;
        Some(Endpoint::from(address).to_string())
    };
    let kafka = [("PLAINTEXT", LISTENER), ("EXTERNAL", EXTERNAL_LISTENER)]
        .into_iter()
        .filter_map(|(name, listener)| Some(format!("{name}://{}", advertised(listener)?)))
        .collect::<Vec<_>>()
        .join(",");
    let http = call
        .external_http()
        .or_else(|| advertised("http"))
        .unwrap_or_default();
    vec![
        broker_setting(
            "broker.id",
            settings.broker.to_string(),
            SettingKind::Int,
            "The broker's id within the cluster.",
        ),
        broker_setting(
            "node.id",
            settings.broker.to_string(),
            SettingKind::Int,
            "The same as broker.id.",
        ),
        broker_setting(
            "broker.rack",
            settings.startup.zone.clone(),
            string_kind,
            "The broker's zone.",
        ),
        SettingDescription {
            is_default: coordinators == OFFSETS_TOPIC_PARTITIONS,
            ..broker_setting(
                "offsets.topic.num.partitions",
                coordinators.to_string(),
                SettingKind::Int,
                "Partition count of the internal offsets topic.",
            )
        },
        broker_setting(
            "advertised.listeners",
            kafka,
            string_kind,
            "Addresses advertised to Kafka clients.",
        ),
        broker_setting(
            "corelog.cores",
            settings.cores.to_string(),
            SettingKind::Int,
            "Number of cores that the broker uses.",
        ),
        broker_setting(
            HTTP_ADDRESS,
            http,
            string_kind,
            "Address advertised to HTTP clients.",
        ),
        broker_setting(
            "delete.topic.enable",
            "true".to_owned(),
            SettingKind::Boolean,
            "Whether topics can be deleted.",
        ),
        broker_setting(
            "offsets.retention.minutes",
            (group::Settings::default().offsets_retention_ms / 60_000).to_string(),
            SettingKind::Int,
            "How long the offsets of an empty group are retained.",
        ),
        broker_setting(
            "transaction.max.timeout.ms",
            transaction::TIMEOUT_MS_MAX.to_string(),
            SettingKind::Int,
            "Longest timeout that a transactional producer can choose.",
        ),
        broker_setting(
            "log.dirs",
            Vec::from_iter(
                settings
                    .drives
                    .iter()
                    .map(|drive| drive.path.to_string_lossy()),
            )
            .join(","),
            string_kind,
            "The directories that store the logs.",
        ),
    ]
}

/// AlterConfigs: see [`alter_each`].
pub(crate) async fn alter_configs(
    call: &Call,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let resource_key =
        |resource: &AlterConfigsResource| (resource.resource_type, resource.resource_name.clone());
    let change = |topic: TopicId, resource: &AlterConfigsResource| {
        alter_configs_change(topic, &resource.configs)
    };
    let validate_only = request.validate_only;
    let responses = alter_each(
        call,
        &request.resources,
        resource_key,
        change,
        validate_only,
        None,
    );
    AlterConfigsResponse {
        responses: responses.await,
        ..AlterConfigsResponse::default()
    }
}

/// IncrementalAlterConfigs: see [`alter_each`].
pub(crate) async fn incremental_alter_configs(
    call: &Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    type Resource = IncrementalAlterConfigsResource;
    let resource_key =
        |resource: &Resource| (resource.resource_type, resource.resource_name.clone());
    let change = |topic: TopicId, resource: &Resource| {
        incremental_alter_configs_change(topic, &resource.configs)
    };
    let validate_only = request.validate_only;
    let responses = alter_each(
        call,
        &request.resources,
        resource_key,
        change,
        validate_only,
        Some((
            request.mirror_topic.as_str(),
            request.mirror_source.as_str(),
        )),
    );
    IncrementalAlterConfigsResponse {
        responses: responses.await,
        ..IncrementalAlterConfigsResponse::default()
    }
}

/// Alters the resources sequentially, each atomically. `resource_key` returns a resource's type and
/// name, and `change` builds the change. For a group or a broker, only its settings are used.
/// `fence` is a topic and the mirrored source that it must have for the change of a group.
async fn alter_each<R>(
    call: &Call,
    resources: &[R],
    resource_key: impl Fn(&R) -> (i8, WireString),
    change: impl Fn(TopicId, &R) -> Result<TopicChange, DetailedRejection>,
    validate_only: bool,
    fence: Option<(&str, &str)>,
) -> Vec<AlterConfigsResourceResponse> {
    let mut responses = Vec::new();
    for (resource, uniqueness) in reject_duplicates(resources, &resource_key) {
        consume_budget().await;
        let (kind, name) = resource_key(resource);
        let outcome = async {
            uniqueness?;
            if kind == RESOURCE_BROKER {
                call.service.require_operator()?;
                let change = without_lists(change(TopicId::default(), resource)?, "broker")?;
                let change = ClusterConfigChange {
                    broker: named_broker(call, &name)?,
                    replaces: change.replaces_settings,
                    values: change.settings,
                };
                return call
                    .service
                    .cluster()
                    .change_config(change, validate_only)
                    .await;
            }
            if kind == RESOURCE_BROKER_LOGGER {
                call.service.require_operator()?;
                let change = change(TopicId::default(), resource)?;
                return alter_loggers(call, &name, change, validate_only).await;
            }
            if kind == RESOURCE_GROUP {
                call.service
                    .require_group(GroupAccess::AlterConfigs, &name)?;
                let change = without_lists(change(TopicId::default(), resource)?, "group")?;
                let service = call.service.fenced(Vec::from_iter(fence)).await?;
                return service
                    .group_settings()
                    .alter(
                        &name,
                        change.settings,
                        change.replaces_settings,
                        validate_only,
                    )
                    .await;
            }
            if kind != RESOURCE_TOPIC {
                return Err(unsupported_resource(kind));
            }
            let mut change =
                call.service
                    .topics()
                    .read_for(TopicAccess::AlterConfigs, &name, |topic| {
                        change(topic.id, resource)
                    })??;
            change.validate_only = validate_only;
            call.service.topics().alter(change).await.map(drop)
        };
        responses.push(alter_result(kind, &name, &outcome.await));
    }
    responses
}

fn without_lists(change: TopicChange, kind: &str) -> Result<TopicChange, DetailedRejection> {
    if change.list_edits.is_empty() {
        return Ok(change);
    }
    let detail = format!("{kind} settings are not lists: they can only be set or deleted");
    Err(DetailedRejection::new(Rejection::InvalidConfig, detail))
}

/// The broker of the node that a resource names, or `None` for the whole cluster.
fn named_broker(call: &Call, name: &str) -> Result<Option<BrokerId>, DetailedRejection> {
    if name.is_empty() {
        return Ok(None);
    }
    // Other spellings of an id would pass the check for duplicate resources.
    let node = name
        .parse::<i32>()
        .ok()
        .filter(|node| node.to_string() == name);
    match node.and_then(|node| u32::try_from(call.addressing.broker(node)).ok()) {
        Some(broker) => Ok(Some(BrokerId(broker))),
        None => {
            let detail = format!(
                "\"{name:.100}\" is not a broker id; use an id, or an empty name for the cluster"
            );
            Err(DetailedRejection::new(Rejection::InvalidRequest, detail))
        }
    }
}

/// ListConfigResources (KIP-1142): the tenant's topics and configured groups, and the live brokers.
pub(crate) async fn list_resources(
    call: &Call,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let mut response = ListConfigResourcesResponse::default();
    match resources(call, &request.resource_types).await {
        Ok(resources) => response.config_resources = resources,
        Err(rejection) => response.error_code = error_code(rejection),
    }
    response
}

async fn resources(call: &Call, types: &[i8]) -> Result<Vec<ListedConfigResource>, Rejection> {
    /// Client metrics (16) are a valid type that has no settings here.
    const VALID_TYPES: [i8; 5] = [
        RESOURCE_TOPIC,
        RESOURCE_BROKER,
        RESOURCE_GROUP,
        RESOURCE_BROKER_LOGGER,
        16,
    ];
    if !types.iter().all(|kind| VALID_TYPES.contains(kind)) {
        return Err(Rejection::UnsupportedVersion);
    }
    let lists_all = types.is_empty() && call.version > 0;
    let resource = |resource_type, name: &str| ListedConfigResource {
        resource_name: name.into(),
        resource_type,
    };
    let nodes = call
        .service
        .catalog_for(Action::DescribeBrokerConfigs, |catalog| {
            call.addressing.nodes(catalog.placement())
        })?;
    call.reserve_read().await;
    let mut listed = Vec::new();
    if lists_all || types.contains(&RESOURCE_TOPIC) {
        let visible = call
            .service
            .catalog_of(TopicAccess::Describe, call.service.topics().ids());
        visible.await.read(|catalog| {
            listed.extend(
                catalog
                    .topics()
                    .map(|topic| resource(RESOURCE_TOPIC, &topic.name)),
            );
        });
    }
    for kind in [RESOURCE_BROKER, RESOURCE_BROKER_LOGGER] {
        if lists_all || types.contains(&kind) {
            listed.extend(
                nodes
                    .iter()
                    .map(|node| resource(kind, &node.id.to_string())),
            );
        }
    }
    if lists_all || types.contains(&RESOURCE_GROUP) {
        let groups = call.service.group_settings().configured_groups().await;
        listed.extend(groups.iter().map(|group| resource(RESOURCE_GROUP, group)));
    }
    Ok(listed)
}
