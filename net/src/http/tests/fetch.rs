//! Tests for fetch validation, start offsets and responses.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::rejection::Rejection;
use serde_json::json;

use super::super::fetch::{
    FetchRequest, FetchStart, FetchedPartition, TopicPartition, fetch_response, plan_fetch,
    validate_fetch,
};
use super::super::limits::{FETCH_BYTES_MAX, TOPICS_MAX};
use super::super::offsets::validate_commit;
use super::super::{Problem, parse_body};
use super::json;

fn validate(body: &str) -> Result<FetchRequest, Problem> {
    validate_fetch(parse_body(body.as_bytes())?)
}

fn topic_partition(topic: &str, partition: u32) -> TopicPartition {
    (topic.into(), PartitionIndex(partition))
}

fn fetched(partition: u32, rejection: Option<Rejection>) -> FetchedPartition {
    FetchedPartition {
        topic: "orders".into(),
        partition: PartitionIndex(partition),
        next_offset: Some(Offset(7)),
        log_start_offset: Some(Offset(5)),
        high_watermark: Some(Offset(9)),
        last_stable_offset: None,
        rejection: rejection.map(|rejection| (rejection, None)),
    }
}

#[test]
fn fetch_with_only_a_topic_uses_defaults() {
    let request = validate(r#"{"topic":"orders"}"#).unwrap();
    assert_eq!(request.topics, BTreeSet::from(["orders".to_owned()]));
    assert_eq!(
        (request.messages_max, request.bytes_max, request.wait_ms),
        (500, 1 << 20, 0)
    );
    assert_eq!(request.from, None);
    assert_eq!(request.fence, None);
}

#[test]
fn member_fetch_does_not_require_a_topic() {
    let request = validate(r#"{"member_id":"m","generation":3,"instance_id":"i"}"#).unwrap();
    let fence = request.fence.unwrap();
    assert_eq!((fence.member_id.as_str(), fence.generation.get()), ("m", 3));
    assert_eq!(fence.instance_id.as_deref(), Some("i"));
}

#[test]
fn invalid_fetch_bodies_are_rejected() {
    let many = vec![r#""t""#; TOPICS_MAX + 1].join(",");
    for rejected in [
        "{}",
        r#"{"topics":[]}"#,
        r#"{"topic":"a","topics":["b"]}"#,
        r#"{"topic":"a","member_id":"m"}"#,
        r#"{"topic":"a","generation":1}"#,
        r#"{"topic":"a","worker_id":"w"}"#,
        r#"{"topic":"a","lease_ms":1000,"worker_id":""}"#,
        r#"{"topic":"a","max_messages":0}"#,
        r#"{"topic":"a","max_messages":10001}"#,
        r#"{"topic":"a","max_bytes":0}"#,
        r#"{"topic":"a","max_wait_ms":300001}"#,
        r#"{"topic":"a","from":"middle"}"#,
        r#"{"topic":"a","from":7}"#,
        r#"{"topic":"a","auto_commit":true}"#,
        r#"{"topic":"a","positions":[{"topic":"b","partition":0,"offset":1}]}"#,
        r#"{"topics":["a","b"],"positions":[{"partition":0,"offset":1}]}"#,
        r#"{"topic":"a","positions":[{"partition":0,"offset":1},{"partition":0,"offset":2}]}"#,
        r#"{"topic":"a","positions":[{"partition":0,"offset":9223372036854775808}]}"#,
        &format!("{{\"topic\":\"a\",\"max_bytes\":{}}}", FETCH_BYTES_MAX + 1),
        &format!("{{\"topics\":[{many}]}}"),
    ] {
        assert_eq!(validate(rejected).unwrap_err().status(), 400, "{rejected}");
    }
}

#[test]
fn start_offset_prefers_position_then_commit_then_from() {
    let request =
        validate(r#"{"topic":"orders","from":"latest","positions":[{"partition":0,"offset":70}]}"#)
            .unwrap();
    let readable = BTreeSet::from([
        topic_partition("orders", 0),
        topic_partition("orders", 1),
        topic_partition("orders", 2),
    ]);
    let committed = BTreeMap::from([
        (topic_partition("orders", 0), Offset(10)),
        (topic_partition("orders", 1), Offset(11)),
    ]);
    let planned = plan_fetch(&request, &readable, &committed, 0).unwrap();
    let starts: Vec<_> = planned.iter().map(|planned| planned.start).collect();
    assert_eq!(
        starts,
        [
            FetchStart::At(Offset(70)),
            FetchStart::At(Offset(11)),
            FetchStart::Latest
        ]
    );
}

#[test]
fn first_partition_rotates_across_requests() {
    let request = validate(r#"{"topic":"orders"}"#).unwrap();
    let readable: BTreeSet<_> = (0..3)
        .map(|partition| topic_partition("orders", partition))
        .collect();
    let first = |rotation| {
        let planned = plan_fetch(&request, &readable, &BTreeMap::new(), rotation).unwrap();
        assert_eq!(planned.len(), 3);
        planned[0].partition.get()
    };
    assert_eq!([first(0), first(1), first(2), first(3)], [0, 1, 2, 0]);
    assert_eq!(
        plan_fetch(&request, &BTreeSet::new(), &BTreeMap::new(), 5).unwrap(),
        []
    );
}

#[test]
fn member_fetch_is_limited_to_assigned_and_requested_partitions() {
    let assigned = BTreeSet::from([topic_partition("a", 0), topic_partition("b", 1)]);
    let member = r#""member_id":"m","generation":1"#;
    let request = validate(&format!("{{\"topic\":\"b\",{member}}}")).unwrap();
    let planned = plan_fetch(&request, &assigned, &BTreeMap::new(), 0).unwrap();
    assert_eq!(planned.len(), 1);
    assert_eq!(
        (&*planned[0].topic, planned[0].start),
        ("b", FetchStart::Earliest)
    );
    let position = r#""positions":[{"topic":"a","partition":5,"offset":1}]"#;
    let request = validate(&format!("{{{member},{position}}}")).unwrap();
    let problem = plan_fetch(&request, &assigned, &BTreeMap::new(), 0).unwrap_err();
    assert_eq!(problem.status(), 400);
}

#[test]
fn response_includes_next_offsets() {
    let response = fetch_response(&[], &[fetched(0, None)]);
    assert_eq!(response.status, 200);
    assert_eq!(
        json(&response),
        json!({"messages": [], "errors": [],
               "next_offsets": [{"topic": "orders", "partition": 0, "offset": 7, "high_watermark": 9}]})
    );
}

#[test]
fn partition_error_does_not_fail_the_request() {
    let response = fetch_response(
        &[],
        &[
            fetched(0, None),
            fetched(1, Some(Rejection::OffsetOutOfRange(None))),
        ],
    );
    let body = json(&response);
    assert_eq!(response.status, 200);
    assert_eq!(body["errors"][0]["partition"], 1);
    assert_eq!(body["errors"][0]["log_start_offset"], 5);
    assert_eq!(body["errors"][0]["error"]["type"], "offset_out_of_range");
}

#[test]
fn all_partitions_failing_returns_problem_with_retained_ranges() {
    let response = fetch_response(&[], &[fetched(1, Some(Rejection::OffsetOutOfRange(None)))]);
    let body = json(&response);
    assert_eq!(response.status, 416);
    assert_eq!(body["type"], "offset_out_of_range");
    assert_eq!(
        body["retained"],
        json!([{"topic": "orders", "partition": 1, "log_start_offset": 5, "high_watermark": 9}])
    );
}

#[test]
fn fetch_without_partitions_succeeds() {
    assert_eq!(fetch_response(&[], &[]).status, 200);
}

#[test]
fn next_offsets_are_valid_positions_and_commits_unless_duplicated() {
    let pass_back = |partitions: [u32; 2]| {
        let response = fetch_response(&[], &partitions.map(|index| fetched(index, None)));
        let offsets = &json(&response)["next_offsets"];
        let fetch = json!({"topic": "orders", "positions": offsets}).to_string();
        let commit = json!({"offsets": offsets}).to_string();
        let commit = parse_body(commit.as_bytes()).and_then(validate_commit);
        [validate(&fetch).err(), commit.err()]
    };
    assert_eq!(pass_back([0, 1]), [None, None]);
    for problem in pass_back([3, 3]).map(Option::unwrap) {
        assert!(problem.detail().contains("partition 3 of topic orders"));
    }
}
