//! The lifecycle and placement of retry topics, and group settings.

use corelog_harness::wait;
use corelog_steps::delivery::subscriptions::{
    RETRY_TOPIC, SETTINGS, assert_deletion_removes_retry_logs,
};
use corelog_wire::*;
use serde_json::Value::Null;
use serde_json::json;

use super::Fixture;

#[test]
fn settings_precede_the_group_and_are_deleted_with_it() {
    let mut fixture = Fixture::standalone();
    let name = "share.delivery.count.limit";
    let resource_type = 32;
    let configs = vec![IncrementalAlterableConfig {
        name: name.into(),
        value: Some("1".into()),
        config_operation: 0,
    }];
    let resources = vec![IncrementalAlterConfigsResource {
        resource_type,
        resource_name: "workers".into(),
        configs,
    }];
    for (validate_only, expected) in [(true, json!({})), (false, json!({ name: "1" }))] {
        let request = IncrementalAlterConfigsRequest {
            resources: resources.clone(),
            validate_only,
            ..IncrementalAlterConfigsRequest::default()
        };
        let response = fixture
            .broker()
            .kafka()
            .unwrap()
            .request(&request, 1)
            .unwrap();
        assert_eq!(response.responses[0].error_code, ErrorCode::NONE);
        assert_eq!(fixture.get(SETTINGS)["settings"], expected);
    }
    fixture.restart();
    fixture.create_topic("orders", 1, json!({}));
    fixture.publish("orders", &[("key", "poison")]);
    fixture.nack(
        "workers",
        &fixture.lease("workers", "orders", 1),
        "transient",
        "failed",
    );
    let dead_letters = || {
        fixture
            .request("GET", "/v1/topics/orders.workers.dlq", &Null)
            .1
    };
    wait::for_state(dead_letters, |topic| {
        topic["partition_states"][0]["high_watermark"] == 1
    });

    let mut kafka = fixture.broker().kafka().unwrap();
    let resources = vec![DescribeConfigsResource {
        resource_type,
        resource_name: "workers".into(),
        configuration_keys: Some(vec![name.into()]),
    }];
    let described = kafka
        .request(
            &DescribeConfigsRequest {
                resources,
                ..Default::default()
            },
            4,
        )
        .unwrap();
    let config = &described.results[0].configs[0];
    assert_eq!(
        (config.value.as_deref(), config.config_source),
        (Some("1"), 8)
    );
    let listed = kafka
        .request(&ListConfigResourcesRequest::default(), 1)
        .unwrap();
    assert!(
        listed
            .config_resources
            .iter()
            .any(|resource| resource.resource_type == resource_type
                && resource.resource_name == "workers")
    );

    let metadata = kafka
        .request(
            &MetadataRequest {
                topics: None,
                ..Default::default()
            },
            12,
        )
        .unwrap();
    let logs = kafka
        .request(&DescribeLogDirsRequest { topics: None }, 4)
        .unwrap();
    for listing in [
        format!("{listed:?}"),
        format!("{metadata:?}"),
        format!("{logs:?}"),
        fixture.get("/v1/topics").to_string(),
    ] {
        assert!(
            listing.contains("orders") && !listing.contains(RETRY_TOPIC),
            "{listing}"
        );
    }
    assert_eq!(
        kafka.fetch(RETRY_TOPIC, 0, 0).unwrap().error_code,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    );
    assert_eq!(
        fixture
            .request("DELETE", &format!("/v1/topics/{RETRY_TOPIC}"), &Null)
            .0,
        404
    );

    assert_deletion_removes_retry_logs(&fixture, "/v1/groups/workers");
    assert_eq!(fixture.get(SETTINGS)["settings"], json!({}));
    assert_eq!(
        fixture.request("DELETE", "/v1/groups/workers", &Null).0,
        404
    );
    assert_eq!(fixture.lease("workers", "orders", 1)[0]["attempt"], 1);
}

#[test]
fn interrupted_group_deletion_can_be_repeated_or_abandoned() {
    let mut fixture = Fixture::standalone();
    let groups = ["repeated", "abandoned"];
    let subscribe = |fixture: &Fixture| {
        fixture.create_topic("orders", 1, json!({}));
        fixture.publish("orders", &[("key", "first")]);
        for group in groups {
            fixture.ack(group, &fixture.lease(group, "orders", 1));
        }
    };
    subscribe(&fixture);
    // Like the first step of a group deletion, this removes the subscriptions and leaves the groups.
    fixture.call("DELETE", "/v1/topics/orders", &Null);
    fixture.restart();
    for group in groups {
        let described = fixture.get(&format!("/v1/groups/{group}"));
        assert_eq!(described["type"], "share");
        assert_eq!(described["partitions"], json!([]));
    }
    for status in [204, 404] {
        assert_eq!(
            fixture.request("DELETE", "/v1/groups/repeated", &Null).0,
            status
        );
    }
    subscribe(&fixture);
}
