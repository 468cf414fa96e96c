//! Null and empty fields of the requests for topics and the cluster have the meaning that they have in Kafka.
//! `tests/clients/edge_values/` covers the requests of groups and producers.

use corelog_steps::kafka::TOPIC;
use corelog_steps::message;
use corelog_wire::*;

use super::Fixture;

const UNKNOWN_ID: Uuid = Uuid([7; 16]);

fn metadata(
    fixture: &mut Fixture,
    version: i16,
    name: Option<&str>,
    topic_id: Uuid,
) -> MetadataResponseTopic {
    let topic = MetadataRequestTopic {
        name: name.map(WireString::from),
        topic_id,
    };
    let request = message!(MetadataRequest {
        topics: vec![topic]
    });
    let mut response = fixture.kafka.request(&request, version).unwrap();
    response.topics.remove(0)
}

#[test]
fn metadata_prefers_a_topic_id_to_any_name() {
    let mut fixture = Fixture::start();
    let by_name = metadata(&mut fixture, 12, Some(TOPIC), Uuid::ZERO);
    assert_eq!(by_name.error_code, ErrorCode::NONE);
    for name in [None, Some(""), Some("other")] {
        let by_id = metadata(&mut fixture, 12, name, by_name.topic_id);
        assert_eq!(by_id, by_name, "{name:?}");
        // Only version 12 can have a null name in its response.
        for (version, expected) in [(12, None), (10, Some(""))] {
            let unknown = metadata(&mut fixture, version, name, UNKNOWN_ID);
            assert_eq!(unknown.error_code, ErrorCode::UNKNOWN_TOPIC_ID);
            assert_eq!(unknown.name.as_deref(), expected);
            assert_eq!(unknown.topic_id, UNKNOWN_ID);
        }
    }
    let unnamed = metadata(&mut fixture, 12, Some(""), Uuid::ZERO);
    assert_eq!(unnamed.error_code, ErrorCode::INVALID_TOPIC_EXCEPTION);
}

#[test]
fn deletion_needs_either_a_name_or_an_id() {
    let mut fixture = Fixture::start();
    let id = metadata(&mut fixture, 12, Some(TOPIC), Uuid::ZERO).topic_id;
    for (name, topic_id, expected) in [
        (None, Uuid::ZERO, ErrorCode::INVALID_REQUEST),
        (Some(""), id, ErrorCode::INVALID_REQUEST),
        (Some(TOPIC), UNKNOWN_ID, ErrorCode::INVALID_REQUEST),
        (None, id, ErrorCode::NONE),
    ] {
        let topic = DeleteTopicState {
            name: name.map(WireString::from),
            topic_id,
        };
        let request = message!(DeleteTopicsRequest { topics: [topic] });
        let response = fixture.kafka.request(&request, 6).unwrap();
        assert_eq!(response.responses[0].error_code, expected, "{name:?}");
    }
}

#[test]
fn only_null_assignments_let_the_controller_place_new_partitions() {
    let mut fixture = Fixture::start();
    for (assignments, expected) in [
        (Some(Vec::new()), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (None, ErrorCode::NONE),
    ] {
        let topic = CreatePartitionsTopic {
            name: TOPIC.into(),
            count: 16,
            assignments,
        };
        let request = message!(CreatePartitionsRequest { topics: [topic] });
        let response = fixture.kafka.request(&request, 3).unwrap();
        assert_eq!(response.results[0].error_code, expected);
    }
}

#[test]
fn null_list_selects_all_topics_and_an_empty_one_none() {
    let mut fixture = Fixture::start();
    let kafka = &mut fixture.kafka;
    for is_null in [true, false] {
        let request = message!(MetadataRequest {
            topics: (!is_null).then(Vec::new)
        });
        let response = kafka.request(&request, 12).unwrap();
        assert_eq!(response.topics.is_empty(), !is_null);

        let request = message!(DescribeLogDirsRequest {
            topics: (!is_null).then(Vec::new)
        });
        let response = kafka.request(&request, 4).unwrap();
        assert_eq!(response.results[0].topics.is_empty(), !is_null);
    }
}

#[test]
fn null_and_empty_lists_select_all_settings() {
    const TOPIC_RESOURCE: i8 = 2;
    let mut fixture = Fixture::start();
    let [null, empty] = [None, Some(Vec::new())].map(|configuration_keys| {
        let resource = DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: TOPIC.into(),
            configuration_keys,
        };
        let request = message!(DescribeConfigsRequest {
            resources: [resource]
        });
        fixture
            .kafka
            .request(&request, 4)
            .unwrap()
            .results
            .remove(0)
    });
    assert!(!null.configs.is_empty());
    assert_eq!(null, empty);
}

#[test]
fn new_topic_cannot_have_a_null_setting() {
    let mut fixture = Fixture::start();
    let config = CreatableTopicConfig {
        name: "retention.ms".into(),
        value: None,
    };
    let topic = message!(CreatableTopic {
        name: "new",
        num_partitions: 1,
        replication_factor: 1_i16,
        configs: [config]
    });
    let request = message!(CreateTopicsRequest { topics: [topic] });
    let response = fixture.kafka.request(&request, 7).unwrap();
    assert_eq!(response.topics[0].error_code, ErrorCode::INVALID_CONFIG);
}
