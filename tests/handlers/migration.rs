//! The stages of `docs/migration.md`.

use corelog_batch::KeyHash;
use corelog_harness::kafka::Connection;
use corelog_steps::delivery::payloads;
use corelog_steps::placement::{
    PUBLISH, TOPIC, disputed_keys, grow_completely, high_watermarks, partition,
};
use corelog_wire::{DescribeGroupsRequest, ErrorCode, MetadataRequest, MetadataRequestTopic};
use serde_json::{Value, json};

use crate::delivery::Fixture;

/// Asks a broker for a topic like a producer, which allows its creation.
fn refer_to(address: &str, topic: &str) -> ErrorCode {
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic {
            name: Some(topic.into()),
            ..MetadataRequestTopic::default()
        }]),
        allow_auto_topic_creation: true,
        ..MetadataRequest::default()
    };
    let mut kafka = Connection::open(address).unwrap();
    kafka.request(&request, 12).unwrap().topics[0].error_code
}

#[test]
fn refused_topic_is_not_created_with_defaults_in_three_zones() {
    let fixture = Fixture {
        cluster: corelog_fixture::Cluster::start_zones_with(|options| {
            options.cores = 1;
            options.settings.config.auto_create_topics = true;
        }),
    };
    let addresses = fixture.cluster.addresses();
    for refused in [
        json!({ "name": "large", "settings": { "max.message.bytes": "52428800" } }),
        json!({ "name": "unknown", "settings": { "confluent.placement.constraints": "" } }),
        json!({ "name": "replicated", "replication_factor": 4 }),
        json!({ "name": "wide", "partitions": 1_000_000 }),
    ] {
        let name = refused["name"].as_str().unwrap();
        fixture.error("/v1/topics", refused.clone());
        for address in addresses.iter().rev() {
            let code = refer_to(address, name);
            assert_eq!(code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "{name}");
        }
    }

    // An explicit creation ends the refusal.
    fixture.create_topic("large", 3, json!({}));
    fixture.call("DELETE", "/v1/topics/large", &Value::Null);
    assert_eq!(refer_to(&addresses[0], "large"), ErrorCode::NONE);
}

/// Publishes keys like a producer that uses `hash` for the six partitions of `t`, and returns the number of failures.
fn publish_with(fixture: &Fixture, hash: KeyHash, keys: impl Iterator<Item = String>) -> Value {
    let message = |key: String| json!({ "partition": partition(hash, &key, 6), "message_key": key, "payload": "x" });
    let body = json!({ "messages": Vec::from_iter(keys.map(message)) });
    fixture.request("POST", PUBLISH, &body).1["failed"].take()
}

fn set_order(fixture: &Fixture, order: &str) -> (u16, Value) {
    let body = json!({ "settings": { "corelog.order": order } });
    fixture.request("PATCH", TOPIC, &body)
}

#[test]
fn stored_keys_select_the_partitioner_in_three_zones() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 6, json!({ "compression.type": "zstd" }));
    fixture.cluster.spread_leaders("t", 6);
    let produce = || publish_with(&fixture, KeyHash::Crc32, disputed_keys(6).take(30));
    assert_eq!(produce(), 0);
    assert_eq!(set_order(&fixture, "key").0, 200);
    let placement = &fixture.get(TOPIC)["placement"];
    assert_eq!(placement["partitioners"], json!(["crc32"]));

    let test_key = disputed_keys(6).nth(30).unwrap();
    fixture.publish("t", &[(&test_key, "test")]);
    assert_eq!(produce(), 0);
}

#[test]
fn partitioner_must_be_named_if_the_stored_keys_fit_none_or_several() {
    let ambiguous = (0..)
        .map(|number| format!("k{number}"))
        .find(|key| partition(KeyHash::Crc32, key, 6) == partition(KeyHash::Murmur2, key, 6));
    let disputed = disputed_keys(6).next().unwrap();
    let mixed = [KeyHash::Crc32, KeyHash::Fnv1a];
    for (key, hashes) in [(ambiguous.unwrap(), &mixed[..1]), (disputed, &mixed[..])] {
        let fixture = Fixture::standalone();
        fixture.create_topic("t", 6, json!({}));
        for hash in hashes {
            assert_eq!(publish_with(&fixture, *hash, [key.clone()].into_iter()), 0);
        }
        let (_, problem) = set_order(&fixture, "key");
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains("1 fit crc32"), "{problem}");
        let named = json!({ "corelog.order": "key", "corelog.partitioner": "crc32" });
        fixture.call("PATCH", TOPIC, &json!({ "settings": named }));
    }
}

/// Deletes all records of `t`.
fn delete_records(fixture: &Fixture) {
    let ends = high_watermarks(fixture).into_iter().enumerate();
    let offsets = ends.map(|(index, end)| json!({ "partition": index, "offset": end }));
    let body = json!({ "offsets": Vec::from_iter(offsets) });
    fixture.post("/v1/topics/t/messages:delete", body);
}

#[test]
fn partitioner_must_be_named_if_all_records_have_been_deleted() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 6, json!({}));
    let produce = || publish_with(&fixture, KeyHash::Crc32, disputed_keys(6).take(30));
    assert_eq!(produce(), 0);
    delete_records(&fixture);
    let (_, problem) = set_order(&fixture, "key");
    let detail = problem["detail"].as_str().unwrap_or_default();
    assert!(detail.contains("all have been deleted"), "{problem}");

    let named = json!({ "corelog.order": "key", "corelog.partitioner": "crc32" });
    fixture.call("PATCH", TOPIC, &json!({ "settings": named }));
    fixture.publish("t", &[(&disputed_keys(6).nth(30).unwrap(), "test")]);
    assert_eq!(produce(), 0);
}

#[test]
fn topic_with_keys_from_before_its_growth_does_not_become_ordered() {
    for deletes_them in [true, false] {
        let fixture = Fixture::standalone();
        let alter = |settings| fixture.request("PATCH", TOPIC, &json!({ "settings": settings }));
        let keys = Vec::from_iter((0..600).map(|number| format!("k{number}")));
        let messages = Vec::from_iter(keys.iter().map(|key| (key.as_str(), "x")));
        fixture.create_topic("t", 2, json!({}));
        fixture.publish("t", &messages);
        grow_completely(&fixture, 4);
        // The newest keys of every partition then fit murmur2.
        fixture.publish("t", &messages);
        for settings in [
            json!({ "corelog.order": "key" }),
            json!({ "corelog.order": "version" }),
            json!({ "corelog.order": "key", "corelog.partitioner": "murmur2" }),
        ] {
            let (_, problem) = alter(settings);
            let detail = problem["detail"].as_str().unwrap_or_default();
            assert!(detail.contains("could overtake them"), "{problem}");
        }

        // The error names both remedies.
        if deletes_them {
            delete_records(&fixture);
            fixture.publish("t", &messages);
            assert_eq!(set_order(&fixture, "key").0, 200);
        } else {
            let unchecked = json!({ "corelog.order": "key", "corelog.partitioner": "client" });
            assert_eq!(alter(unchecked).0, 200);
            assert_eq!(alter(json!({ "corelog.partitioner": "murmur2" })).0, 200);
        }
        let placement = &fixture.get(TOPIC)["placement"];
        assert_eq!(placement["partitioners"], json!(["murmur2"]));
    }
}

#[test]
fn single_partition_with_keys_grows_only_with_a_named_partitioner() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    fixture.publish("t", &[("key", "stored")]);
    let growth = json!({ "partitions": 6 });
    let (_, problem) = fixture.request("PATCH", TOPIC, &growth);
    let detail = problem["detail"].as_str().unwrap_or_default();
    assert!(detail.contains("set corelog.partitioner"), "{problem}");

    let named = json!({ "settings": { "corelog.partitioner": "crc32" } });
    fixture.call("PATCH", TOPIC, &named);
    grow_completely(&fixture, 6);
    let mut keys = disputed_keys(6);
    fixture.publish("t", &[(&keys.next().unwrap(), "test")]);
    assert_eq!(publish_with(&fixture, KeyHash::Crc32, keys.take(30)), 0);
}

fn reset_to_group(fixture: &Fixture, group: &str, source: &str, share: bool) -> (u16, Value) {
    let body = json!({ "topic": "t", "to": { "group": source }, "share": share });
    fixture.request("POST", &format!("/v1/groups/{group}/offsets:reset"), &body)
}

#[test]
fn share_group_continues_from_a_consumer_group_and_back_in_three_zones() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 2, json!({}));
    let messages = [(0, "a"), (0, "b"), (0, "c"), (1, "d")]
        .map(|(partition, payload)| json!({ "partition": partition, "payload": payload }));
    fixture.publish_json("t", json!(messages));
    let offsets = json!([{ "topic": "t", "partition": 0, "offset": 1 }]);
    fixture.post(
        "/v1/groups/old/offsets:commit",
        json!({ "offsets": offsets }),
    );

    let (_, problem) = reset_to_group(&fixture, "new", "misspelled", true);
    assert_eq!(problem["type"], "group_id_not_found");
    let (status, reset) = reset_to_group(&fixture, "new", "old", true);
    assert_eq!(status, 200, "{reset}");
    assert!(reset["warnings"].to_string().contains("In 1 partition(s)"));
    assert!(reset["warnings"].to_string().contains("lag monitor"));
    let mut leased = fixture.lease("new", "t", 3);
    leased.sort_by_key(|message| message["payload"].to_string());
    assert_eq!(payloads(&leased), ["b", "c", "d"]);

    // The consumer group repeats everything from the oldest unfinished message.
    let unfinished = leased.remove(1);
    fixture.ack("new", &leased);
    let (_, reset) = reset_to_group(&fixture, "old", "new", false);
    assert_eq!(
        reset["offsets"][0]["offset"], unfinished["offset"],
        "{reset}"
    );
    let fetched = fixture.fetch("old", json!({ "topic": "t", "max_wait_ms": 10_000 }));
    assert_eq!(payloads(&fetched), ["c"]);

    fixture.post("/v1/groups/old/members:join", json!({ "topics": ["t"] }));
    let (_, problem) = reset_to_group(&fixture, "other", "old", true);
    assert_eq!(problem["type"], "non_empty_group");
}

#[test]
fn wrong_group_type_names_the_group_its_type_and_the_command() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    let commit = json!({ "offsets": [{ "topic": "t", "partition": 0, "offset": 0 }] });
    fixture.post("/v1/groups/consumer/offsets:commit", commit.clone());
    fixture.poll("share", "t", 1);
    for (group, route, body) in [
        (
            "consumer",
            "messages:fetch",
            json!({ "topic": "t", "lease_ms": 1_000 }),
        ),
        (
            "consumer",
            "keys:skip",
            json!({ "topic": "t", "partition": 0 }),
        ),
        (
            "consumer",
            "offsets:reset",
            json!({ "topic": "t", "to": "latest", "share": true }),
        ),
        ("share", "messages:fetch", json!({ "topic": "t" })),
        ("share", "members:join", json!({ "topics": ["t"] })),
        ("share", "offsets:commit", commit),
    ] {
        let (_, problem) = fixture.request("POST", &format!("/v1/groups/{group}/{route}"), &body);
        let detail = problem["detail"].as_str().unwrap_or_default();
        assert!(
            detail.starts_with(&format!("group {group} is a {group} group"))
                && detail.contains(&format!("--to-group {group}")),
            "{route}: {problem}"
        );
    }
}

#[test]
fn describe_groups_does_not_find_a_share_group() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.poll("share", "t", 1);
    let request = DescribeGroupsRequest {
        groups: vec!["share".into()],
        ..DescribeGroupsRequest::default()
    };
    let mut kafka = fixture.broker().kafka().unwrap();
    // Earlier versions cannot report that a group is missing.
    for (version, expected) in [(5, ErrorCode::NONE), (6, ErrorCode::GROUP_ID_NOT_FOUND)] {
        let response = kafka.request(&request, version).unwrap();
        assert_eq!(response.groups[0].error_code, expected);
    }
}

#[test]
fn order_of_a_live_topic_changes_and_changes_back_in_three_zones() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "1"), ("a", "2"), ("a", "3"), ("b", "4")]);
    let first = fixture.lease("g", "t", 1);
    assert_eq!(set_order(&fixture, "key").0, 200);
    // The lease from before the change holds back only its own key.
    assert_eq!(payloads(&fixture.lease("g", "t", 1)), ["4"]);
    assert!(fixture.poll("g", "t", 10).is_empty());
    fixture.ack("g", &first);
    assert_eq!(payloads(&fixture.lease("g", "t", 1)), ["2"]);
    assert!(fixture.poll("g", "t", 10).is_empty());

    assert_eq!(set_order(&fixture, "none").0, 200);
    fixture.publish("t", &[("a", "5")]);
    assert_eq!(payloads(&fixture.lease("g", "t", 2)), ["3", "5"]);
}
