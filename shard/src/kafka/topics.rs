//! Topic administration: CreateTopics, DeleteTopics.

use corelog_engine::admission::{Action, RequestClass};
use corelog_net::kafka::topics::{create_error, create_result, delete_result, topic_request};
use corelog_net::kafka::{TopicKey, reject_duplicates};
use corelog_wire::{
    CreatableTopic, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse, Uuid, WireString,
};

use super::call::{Call, Pending};

/// First version of DeleteTopics that may name topics by id.
const DELETE_BY_ID_FROM: i16 = 6;

/// CreateTopics: processes the topics sequentially and independently.
pub(super) fn create(call: Call, request: CreateTopicsRequest) -> Pending {
    Pending::deferred(async move {
        let mut response = CreateTopicsResponse::default();
        for (topic, uniqueness) in reject_duplicates(&request.topics, |topic| &topic.name) {
            response.topics.push(match uniqueness {
                Ok(()) => create_one(&call, topic, request.validate_only).await,
                Err(rejection) => create_error(topic.name.clone(), &rejection),
            });
        }
        call.respond(&response)
    })
}

async fn create_one(
    call: &Call,
    topic: &CreatableTopic,
    validate_only: bool,
) -> CreatableTopicResult {
    let allowed = call
        .authorize(Action::AlterTopic(&topic.name))
        .and_then(|()| call.admit(RequestClass::Creation));
    let outcome = match allowed {
        Ok(()) => {
            let mut request = topic_request(topic, call.tenant(), validate_only);
            let assigned = request.assignments.iter_mut();
            for node in assigned.flat_map(|(_, nodes)| nodes) {
                *node = call.addressing().broker(*node);
            }
            call.shard.create_topic(request).await
        }
        Err(rejection) => Err(rejection.into()),
    };
    match outcome {
        Ok(plan) => create_result(topic.name.clone(), &plan, validate_only),
        Err(rejection) => create_error(topic.name.clone(), &rejection),
    }
}

/// DeleteTopics: by name, or by id.
pub(super) fn delete(call: Call, request: DeleteTopicsRequest) -> Pending {
    Pending::deferred(async move {
        let mut response = DeleteTopicsResponse::default();
        for name in &request.topic_names {
            response
                .responses
                .push(delete_one(&call, Some(name.clone()), Uuid::ZERO).await);
        }
        for topic in &request.topics {
            response
                .responses
                .push(delete_one(&call, topic.name.clone(), topic.topic_id).await);
        }
        call.respond(&response)
    })
}

async fn delete_one(call: &Call, name: Option<WireString>, id: Uuid) -> DeletableTopicResult {
    let key = match &name {
        Some(name) => TopicKey::Name(name.clone()),
        None => TopicKey::new(&WireString::default(), id, true),
    };
    let found = call.shard.image(|image| {
        key.find(image, call.tenant())
            .map(|topic| (topic.id, topic.name.clone()))
    });
    let outcome = match &found {
        Ok((_, name)) => call.authorize(Action::AlterTopic(name)),
        Err(rejection) => Err(*rejection),
    };
    let outcome = match (outcome, &found) {
        (Ok(()), Ok((topic, _))) => call.shard.delete_topic(*topic, None).await,
        (Err(rejection), _) => Err(rejection.into()),
        (Ok(()), Err(rejection)) => Err((*rejection).into()),
    };
    let with_ids = call.version >= DELETE_BY_ID_FROM;
    let existing = found.ok();
    let response_name = name.or_else(|| {
        existing
            .as_ref()
            .map(|(_, name)| WireString::from(name.as_str()))
    });
    let response_id = existing
        .filter(|_| with_ids)
        .map_or(id, |(topic, _)| Uuid(*topic.bytes()));
    delete_result(response_name, response_id, outcome)
}
