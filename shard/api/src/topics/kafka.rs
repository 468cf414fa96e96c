//! Topic administration: CreateTopics, DeleteTopics.

pub mod logs;
pub mod offsets;
pub mod partitions;

use corelog_engine::ids::TopicId;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_net::kafka::topics::{create_error, create_result, delete_result, topic_request};
use corelog_net::kafka::{TopicKey, reject_duplicates};
use corelog_runtime::tenants::consume_budget;
use corelog_wire::{
    CreatableTopic, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse, ErrorCode, Uuid, WireString,
};

use crate::kafka::call::Call;

/// First version of DeleteTopics that may name topics by id.
const DELETE_BY_ID_FROM: i16 = 6;

/// CreateTopics: processes the topics sequentially and independently.
pub(crate) async fn create(call: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let mut response = CreateTopicsResponse::default();
    for (topic, uniqueness) in reject_duplicates(&request.topics, |topic| &topic.name) {
        let result = match uniqueness {
            Ok(()) => create_one(call, topic, request.validate_only).await,
            Err(rejection) => create_error(topic.name.clone(), &rejection),
        };
        response.topics.push(call.reserve_for(result).await);
    }
    response
}

async fn create_one(
    call: &Call,
    topic: &CreatableTopic,
    validate_only: bool,
) -> CreatableTopicResult {
    let request = topic_request(topic, call.addressing, validate_only);
    match call.service.topics().create(request).await {
        Ok(plan) => {
            let mut result = create_result(topic.name.clone(), &plan, validate_only);
            // The settings need their own permission (KIP-525).
            if !call
                .service
                .permits(Action::Topic(TopicAccess::DescribeConfigs, &topic.name))
            {
                result.configs.clear();
                result.topic_config_error_code = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
            }
            result
        }
        Err(rejection) => create_error(topic.name.clone(), &rejection),
    }
}

/// DeleteTopics: by name, or by id.
pub(crate) async fn delete(call: &Call, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let mut response = DeleteTopicsResponse::default();
    for name in &request.topic_names {
        response
            .responses
            .push(delete_one(call, Some(name.clone()), Uuid::ZERO).await);
    }
    for topic in &request.topics {
        response
            .responses
            .push(delete_one(call, topic.name.clone(), topic.topic_id).await);
    }
    response
}

async fn delete_one(call: &Call, name: Option<WireString>, id: Uuid) -> DeletableTopicResult {
    consume_budget().await;
    let key = match &name {
        Some(name) if id == Uuid::ZERO => TopicKey::Name(name.clone()),
        None if id != Uuid::ZERO => TopicKey::Id(TopicId(id.0)),
        // A name and an id may denote different topics. As in Kafka, an empty name counts as a name.
        _ => {
            let detail = "specify either the name or the id of the topic to delete, and leave the other null or zero";
            let error = DetailedRejection::new(Rejection::InvalidRequest, detail.to_owned());
            return delete_result(name, id, Err(error));
        }
    };
    let found = call.service.catalog(|catalog| {
        let topic = catalog.topic(&key);
        topic.map(|topic| (topic.id, WireString::from(&*catalog.name(topic))))
    });
    match found {
        Ok((topic, name)) => {
            let outcome = call.service.topics().delete(topic, None).await;
            let with_id = call.version >= DELETE_BY_ID_FROM;
            let id = if with_id { Uuid(*topic.bytes()) } else { id };
            delete_result(Some(name), id, outcome)
        }
        Err(rejection) => delete_result(name, id, Err(rejection.into())),
    }
}
