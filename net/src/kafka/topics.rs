//! Administration of topics: CreateTopics, DeleteTopics.

use corelog_engine::controller::{TopicPlan, TopicRequest};
use corelog_engine::metadata::SettingDescription;
use corelog_engine::rejection::DetailedRejection;
use corelog_wire::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, DeletableTopicResult, ErrorCode,
    Uuid, WireString,
};

use super::configs::{SOURCE_DEFAULT, SOURCE_TOPIC};
use super::{Addressing, error_code};

/// Converts one topic of a CreateTopics request to an engine request. The service layer sets the
/// tenant.
pub fn topic_request(
    topic: &CreatableTopic,
    addressing: Addressing,
    validate_only: bool,
) -> TopicRequest {
    let assignment = |assigned: &corelog_wire::CreatableReplicaAssignment| {
        let brokers = assigned.broker_ids.iter().map(|id| addressing.broker(*id));
        (assigned.partition_index, brokers.collect())
    };
    let config = |config: &corelog_wire::CreatableTopicConfig| {
        let value = config.value.as_ref().map(|value| value.to_string());
        (config.name.to_string(), value)
    };
    TopicRequest {
        tenant: String::new(),
        tenant_id: None,
        name: topic.name.to_string(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: topic.assignments.iter().map(assignment).collect(),
        configs: topic.configs.iter().map(config).collect(),
        validate_only,
    }
}

/// Builds the CreateTopics result for a topic that was created or successfully validated.
pub fn create_result(
    name: WireString,
    plan: &TopicPlan,
    validate_only: bool,
) -> CreatableTopicResult {
    let settings = plan.settings.describe(plan.partitioner);
    CreatableTopicResult {
        name,
        topic_id: if validate_only {
            Uuid::ZERO
        } else {
            Uuid(*plan.topic.bytes())
        },
        num_partitions: i32::try_from(plan.partitions).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(plan.replication_factor).unwrap_or(i16::MAX),
        configs: settings.into_iter().map(created_config).collect(),
        ..CreatableTopicResult::default()
    }
}

fn created_config(setting: SettingDescription) -> CreatableTopicConfigs {
    CreatableTopicConfigs {
        name: WireString::from_static(setting.name),
        value: Some(WireString::from(setting.value)),
        read_only: setting.read_only,
        config_source: if setting.is_default {
            SOURCE_DEFAULT
        } else {
            SOURCE_TOPIC
        },
        is_sensitive: false,
    }
}

/// Builds the CreateTopics error result for a topic.
pub fn create_error(name: WireString, rejection: &DetailedRejection) -> CreatableTopicResult {
    CreatableTopicResult {
        name,
        error_code: error_code(rejection.rejection),
        error_message: Some(WireString::from(rejection.detail.as_str())),
        ..CreatableTopicResult::default()
    }
}

/// Builds the DeleteTopics result for a topic.
pub fn delete_result(
    name: Option<WireString>,
    topic_id: Uuid,
    outcome: Result<(), DetailedRejection>,
) -> DeletableTopicResult {
    let (error_code, error_message) = match outcome {
        Ok(()) => (ErrorCode::NONE, None),
        Err(rejection) => (
            error_code(rejection.rejection),
            Some(WireString::from(rejection.detail)),
        ),
    };
    DeletableTopicResult {
        name,
        topic_id,
        error_code,
        error_message,
    }
}
