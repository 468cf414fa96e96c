//! Settings that change without a restart.

use std::time::Duration;

use corelog_fixture::Broker;
use corelog_harness::wait;
use corelog_steps::delivery::dead_letters::Group;
use corelog_steps::message;
use corelog_wire::{
    AlterConfigsRequest, AlterConfigsResource, CreatableTopic, CreateTopicsRequest,
    DescribeConfigsRequest, DescribeConfigsResource, ErrorCode, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, MetadataRequest,
    MetadataRequestTopic, WireString,
};
use serde_json::{Value, json};

use crate::delivery::Fixture;

const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;
const SOURCE_BROKER: i8 = 2;
const SOURCE_CLUSTER: i8 = 3;
const SOURCE_STARTUP: i8 = 4;
const SOURCE_DEFAULT: i8 = 5;
const HOUR: Duration = Duration::from_secs(3_600);

fn set(fixture: &Fixture, settings: &Value) {
    fixture.call(
        "PATCH",
        "/v1/cluster/config",
        &json!({ "settings": settings }),
    );
}

fn alter(broker: &Broker, resource: &str, name: &str, value: &str) -> ErrorCode {
    let config = message!(IncrementalAlterableConfig {
        name: name,
        value: WireString::from(value)
    });
    let resource = message!(IncrementalAlterConfigsResource {
        resource_type: BROKER_RESOURCE,
        resource_name: resource,
        configs: [config]
    });
    let request = message!(IncrementalAlterConfigsRequest {
        resources: [resource]
    });
    let response = broker.kafka().unwrap().request(&request, 1).unwrap();
    response.responses[0].error_code
}

/// The sources that have a value for a setting, in order of precedence.
fn sources(broker: &Broker, resource: &str, name: &str) -> Vec<i8> {
    let resource = message!(DescribeConfigsResource {
        resource_type: BROKER_RESOURCE,
        resource_name: resource
    });
    let request = message!(DescribeConfigsRequest {
        resources: [resource],
        include_synonyms: true
    });
    let response = broker.kafka().unwrap().request(&request, 4).unwrap();
    let configs = response.results[0].configs.iter();
    let synonyms = configs
        .filter(|config| config.name == name)
        .flat_map(|config| &config.synonyms);
    synonyms.map(|synonym| synonym.source).collect()
}

fn partitions_of_new_topic(broker: &Broker, name: &str) -> Value {
    let created = broker
        .http()
        .unwrap()
        .post("/v1/topics", &json!({ "name": name }));
    created.unwrap()["partitions"].take()
}

#[test]
fn change_through_one_broker_applies_on_the_others() {
    const RATE: &str = "leader.replication.throttled.rate";
    let fixture = Fixture::zones();
    let brokers = &fixture.cluster.brokers;
    assert_eq!(alter(&brokers[0], "3", RATE, "1000000"), ErrorCode::NONE);
    assert_eq!(
        alter(&brokers[0], "", "num.partitions", "2"),
        ErrorCode::NONE
    );
    for broker in brokers {
        wait::until("the change arrives", || {
            sources(broker, "", "num.partitions") == [SOURCE_CLUSTER, SOURCE_DEFAULT]
        });
    }
    assert_eq!(partitions_of_new_topic(&brokers[1], "orders"), 2);
    assert_eq!(
        sources(&brokers[2], "3", RATE),
        [SOURCE_BROKER, SOURCE_DEFAULT]
    );
    assert_eq!(sources(&brokers[1], "2", RATE), [SOURCE_DEFAULT]);
    assert!(sources(&brokers[2], "", RATE).is_empty());

    assert_eq!(
        alter(&brokers[0], "1", "num.partitions", "2"),
        ErrorCode::INVALID_CONFIG
    );
    for unknown in ["9", "01", "-1", "one"] {
        assert_eq!(
            alter(&brokers[0], unknown, RATE, "1"),
            ErrorCode::INVALID_REQUEST
        );
    }
    set(&fixture, &json!({ "default_replication_factor": "2" }));
    fixture.post("/v1/topics", json!({ "name": "two" }));
    wait::for_state(
        || fixture.get("/v1/topics/two")["partition_states"][0]["replicas"].take(),
        |replicas| replicas.as_array().map(Vec::len) == Some(2),
    );
}

#[test]
fn stored_value_overrides_the_startup_value_until_it_is_reset() {
    let mut broker = Broker::start_with(|options| options.settings.config.default_partitions = 2);
    assert_eq!(alter(&broker, "", "num.partitions", "3"), ErrorCode::NONE);
    broker.restart();
    assert_eq!(partitions_of_new_topic(&broker, "stored"), 3);
    assert_eq!(
        sources(&broker, "1", "num.partitions"),
        [SOURCE_CLUSTER, SOURCE_STARTUP, SOURCE_DEFAULT]
    );

    for (validate_only, topic, partitions) in [(true, "validated", 3), (false, "reset", 2)] {
        let resource = message!(AlterConfigsResource {
            resource_type: BROKER_RESOURCE
        });
        let reset = message!(AlterConfigsRequest {
            resources: [resource],
            validate_only: validate_only
        });
        broker.kafka().unwrap().request(&reset, 2).unwrap();
        assert_eq!(partitions_of_new_topic(&broker, topic), partitions);
    }
}

#[test]
fn dry_runs_observe_the_limit_on_the_metadata() {
    let fixture = Fixture::standalone();
    let ballast = json!({ "leader.replication.throttled.replicas": "0:1,".repeat(7_000) + "0:2" });
    for name in ["first", "second", "third"] {
        fixture.create_topic(name, 1, ballast.clone());
    }
    let topic = CreatableTopic {
        name: "new".into(),
        num_partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let creation = message!(CreateTopicsRequest {
        topics: [topic],
        validate_only: true
    });
    let config = message!(IncrementalAlterableConfig {
        name: "share.auto.offset.reset",
        value: WireString::from("earliest")
    });
    let group = message!(IncrementalAlterConfigsResource {
        resource_type: GROUP_RESOURCE,
        resource_name: "workers",
        configs: [config]
    });
    let alteration = message!(IncrementalAlterConfigsRequest {
        resources: [group],
        validate_only: true
    });
    let growth = json!({ "partitions": 2, "validate_only": true });

    let mut kafka = fixture.broker().kafka().unwrap();
    for (limit, expected) in [
        ("1000000", ErrorCode::NONE),
        ("65536", ErrorCode::POLICY_VIOLATION),
    ] {
        set(&fixture, &json!({ "metadata_bytes_max": limit }));
        let created = kafka.request(&creation, 5).unwrap();
        assert_eq!(created.topics[0].error_code, expected);
        let altered = kafka.request(&alteration, 1).unwrap();
        assert_eq!(altered.responses[0].error_code, expected);
        let (status, body) = fixture.request("PATCH", "/v1/topics/first", &growth);
        assert_eq!(status == 200, expected == ErrorCode::NONE, "{body}");
        assert_eq!(fixture.get("/v1/topics/first")["partitions"], 1);
    }
}

#[test]
fn limits_apply_to_the_next_request() {
    let fixture = Fixture::standalone();
    fixture.create_topic("orders", 2, json!({}));
    let topic = json!({ "name": "wide", "partitions": 200 });
    for (name, value) in [
        ("topics_max", "1"),
        ("partitions_per_topic_max", "199"),
        ("partitions_per_broker_max", "200"),
        ("metadata_bytes_max", "65536"),
    ] {
        set(&fixture, &json!({ name: value }));
        let (_, problem) = fixture.request("POST", "/v1/topics", &topic);
        assert!(problem.to_string().contains(name), "{name}: {problem}");
        set(&fixture, &json!({ name: null }));
    }

    let join = json!({ "topics": ["orders"], "session_timeout_ms": 600_000 });
    fixture.post("/v1/groups/g/members:join", join.clone());
    set(&fixture, &json!({ "members_per_group_max": "1" }));
    let (_, problem) = fixture.request("POST", "/v1/groups/g/members:join", &join);
    assert!(
        problem.to_string().contains("members_per_group_max"),
        "{problem}"
    );

    for (value, status) in [("false", 404), ("true", 200)] {
        set(&fixture, &json!({ "auto_create_topics": value }));
        let topic = message!(MetadataRequestTopic {
            name: WireString::from("implicit")
        });
        let request = message!(MetadataRequest {
            topics: vec![topic],
            allow_auto_topic_creation: true
        });
        fixture
            .broker()
            .kafka()
            .unwrap()
            .request(&request, 9)
            .unwrap();
        assert_eq!(
            fixture
                .request("GET", "/v1/topics/implicit", &Value::Null)
                .0,
            status
        );
    }
}

#[test]
fn topic_keeps_the_retention_that_was_the_default_at_its_creation() {
    let fixture = Fixture::standalone();
    for (topic, retention_ms) in [("kept", json!("-1")), ("daily", Value::Null)] {
        set(&fixture, &json!({ "default_retention_ms": retention_ms }));
        fixture.create_topic(topic, 1, json!({}));
        fixture.publish(topic, &[("key", "old")]);
    }
    let log_start = |topic: &str| {
        fixture.get(&format!("/v1/topics/{topic}"))["partition_states"][0]["log_start_offset"]
            .take()
    };
    let clock = fixture.cluster.clock;
    clock.jump(23 * HOUR);
    clock.advance(Duration::from_secs(60));
    assert_eq!(log_start("daily"), 0);

    clock.jump(2 * HOUR);
    clock.advance_until("the record is deleted", || log_start("daily") == 1);
    assert_eq!(log_start("kept"), 0);
}

#[test]
fn raised_rate_limit_ends_the_wait_for_the_previous_one() {
    let fixture = Fixture::standalone();
    set(
        &fixture,
        &json!({ "remote_upload_bytes_per_s_per_core": "1" }),
    );
    let settings = json!({ "remote.storage.enable": "true", "segment.bytes": "65536", "local.retention.bytes": "1" });
    fixture.create_topic("archive", 1, settings);
    for _ in 0..4 {
        fixture.publish("archive", &[("key", &"x".repeat(60_000))]);
    }
    let is_uploaded = || {
        let topic = fixture.get("/v1/topics/archive");
        topic["partition_states"][0]["remote"]["local_start_offset"].as_u64() >= Some(3)
    };
    let clock = fixture.cluster.clock;
    clock.advance(Duration::from_secs(120));
    assert!(!is_uploaded());

    set(
        &fixture,
        &json!({ "remote_upload_bytes_per_s_per_core": null }),
    );
    wait::until("the segments are uploaded", || {
        clock.advance(Duration::from_secs(1));
        is_uploaded()
    });
}

#[test]
fn rejected_subscription_creates_no_group() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "orders", 2, "none");
    fixture.publish("orders", &[("key", "poison")]);
    fixture.nack("orders", &group.lease(1), "permanent", "invalid");
    group.wait_listed(1);
    // This topic takes the broker beyond both limits.
    fixture.create_topic("wide", 200, json!({}));

    let join = json!({ "topics": ["orders"], "session_timeout_ms": 600_000 });
    fixture.post("/v1/groups/readers/members:join", join);

    let fetch = json!({ "topic": "wide", "lease_ms": 30_000 });
    let redrive = json!({ "topic": "orders", "shadow_group": "late" });
    let by_fetch = ("/v1/groups/late/messages:fetch", &fetch);
    let by_redrive = ("/v1/groups/orders/redrives", &redrive);
    for (name, value, (path, body)) in [
        ("partitions_per_broker_max", "200", by_fetch),
        ("partitions_per_broker_max", "200", by_redrive),
        ("metadata_bytes_max", "65536", by_fetch),
    ] {
        set(&fixture, &json!({ name: value }));
        let (_, problem) = fixture.request("POST", path, body);
        assert!(problem.to_string().contains(name), "{path}: {problem}");
        let (status, group) = fixture.request("GET", "/v1/groups/late", &Value::Null);
        assert_eq!(status, 404, "{name}, {path}: {group}");
        let error = fixture.error("/v1/groups/readers/messages:fetch", fetch.clone());
        assert_eq!(error, "wrong_group_type");
        set(&fixture, &json!({ name: null }));
    }
}
