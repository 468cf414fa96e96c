//! Tests for mixed HTTP and Kafka groups, leases and lag.

use bytes::Bytes;
use corelog_engine::ids::{Generation, Offset};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    GroupDescription, GroupListing, GroupState, Join, Joined, JoinedMember, MemberDescription,
};
use corelog_wire::consumer_protocol::{
    Assignment, decode_assignment, decode_subscription, encode_assignment,
};
use serde_json::{Value, json};

use super::super::Listed;
use super::super::group::{
    GroupEntry, LogStats, PartitionLag, assign_as_leader, describe_group_response, join_response,
    list_groups_response, validate_heartbeat, validate_join, validate_leave,
};
use super::super::{Problem, parse_body};
use super::json;
use crate::operations::groups::JoiningClient;

fn join(body: &str) -> Result<Join, Problem> {
    let client = JoiningClient {
        new_member_id: "new".into(),
        client_id: "curl".into(),
        client_host: "127.0.0.1".into(),
    };
    validate_join(parse_body(body.as_bytes())?, client)
}

fn joined(leader: &str, protocol: &str, metadata: &[&[u8]]) -> Joined {
    let members = metadata
        .iter()
        .enumerate()
        .map(|(index, metadata)| JoinedMember {
            member_id: format!("m{index}"),
            instance_id: None,
            metadata: Bytes::copy_from_slice(metadata),
        });
    Joined {
        generation: Generation(4),
        protocol_type: "consumer".into(),
        protocol: protocol.into(),
        leader: leader.into(),
        member_id: "m0".into(),
        members: members.collect(),
        skip_assignment: false,
    }
}

fn assignment(topic: &str, partitions: &[u32]) -> Assignment {
    Assignment::from([(topic.to_owned(), partitions.to_vec())])
}

#[test]
fn join_uses_kafka_consumer_protocol() {
    let join = join(r#"{"topics":["b","a","b"]}"#).unwrap();
    assert_eq!(join.protocol_type, "consumer");
    let names: Vec<_> = join
        .protocols
        .iter()
        .map(|(name, _)| name.as_str())
        .collect();
    assert_eq!(names, ["range", "roundrobin"]);
    let topics = decode_subscription(&join.protocols[0].1).unwrap();
    assert_eq!(topics.into_iter().collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(
        (join.session_timeout_ms, join.rebalance_timeout_ms),
        (45_000, 45_000)
    );
    assert_eq!(
        (join.member_id.as_str(), join.member_id_required),
        ("", false)
    );
}

#[test]
fn invalid_join_bodies_are_rejected() {
    let long = "t".repeat(250);
    for (body, kind) in [
        ("{}".to_owned(), "invalid_request"),
        (r#"{"topics":[]}"#.to_owned(), "invalid_request"),
        (r#"{"topics":[""]}"#.to_owned(), "invalid_topic"),
        (format!("{{\"topics\":[\"{long}\"]}}"), "invalid_topic"),
        (
            r#"{"topics":["a"],"session_timeout_ms":499}"#.to_owned(),
            "invalid_session_timeout",
        ),
        (
            r#"{"topics":["a"],"rebalance_timeout_ms":1800001}"#.to_owned(),
            "invalid_session_timeout",
        ),
        (
            r#"{"topics":["a"],"lease_ms":1000}"#.to_owned(),
            "invalid_request",
        ),
    ] {
        assert_eq!(join(&body).unwrap_err().kind(), kind, "{body}");
    }
}

#[test]
fn http_leader_assigns_partitions_to_kafka_members() {
    let http = join(r#"{"topics":["t"]}"#).unwrap().protocols[0].1.clone();
    // A Java client's version 3 subscription, with user data, owned partitions, generation and rack.
    let kafka = b"\0\x03\0\0\0\x01\0\x01t\0\0\0\x02xy\0\0\0\0\0\0\0\x03\0\x02r1";
    let joined = joined("m0", "range", &[&http, kafka]);
    let assignments = assign_as_leader(&joined, |topic| (topic == "t").then_some(3)).unwrap();
    assert_eq!(assignments.len(), 2);
    assert_eq!(assignments[0].0, "m0");
    assert_eq!(
        decode_assignment(&assignments[0].1),
        Ok(assignment("t", &[0, 1]))
    );
    assert_eq!(
        decode_assignment(&assignments[1].1),
        Ok(assignment("t", &[2]))
    );
}

#[test]
fn followers_and_rejoining_static_leaders_skip_assignment() {
    let follower = joined("m1", "range", &[]);
    assert_eq!(assign_as_leader(&follower, |_| Some(3)), Ok(vec![]));
    let rejoined = Joined {
        skip_assignment: true,
        ..joined("m0", "range", &[b"junk"])
    };
    assert_eq!(assign_as_leader(&rejoined, |_| Some(3)), Ok(vec![]));
}

#[test]
fn unknown_assignor_or_invalid_subscription_is_rejected() {
    let inconsistent = Err(Rejection::InconsistentGroupProtocol);
    assert_eq!(
        assign_as_leader(&joined("m0", "sticky", &[]), |_| Some(3)),
        inconsistent
    );
    let junk = joined("m0", "range", &[b"junk"]);
    assert_eq!(assign_as_leader(&junk, |_| Some(3)), inconsistent);
}

#[test]
fn join_response_includes_generation_assignment_and_lease() {
    let body = json(&join_response(
        &joined("m0", "range", &[]),
        &assignment("t", &[0, 2]),
        45_000,
    ));
    assert_eq!(
        body,
        json!({"member_id": "m0", "generation": 4, "lease_ms": 45000,
               "assignment": [{"topic": "t", "partitions": [0, 2]}]})
    );
}

#[test]
fn heartbeat_and_leave_require_member_identity() {
    let heartbeat = |body: &str| validate_heartbeat(parse_body(body.as_bytes())?);
    let fence = heartbeat(r#"{"member_id":"m","generation":4}"#).unwrap();
    assert_eq!(
        (fence.member_id.as_str(), fence.generation),
        ("m", Generation(4))
    );
    for rejected in [
        "{}",
        r#"{"member_id":"m"}"#,
        r#"{"member_id":"","generation":4}"#,
    ] {
        assert_eq!(heartbeat(rejected).unwrap_err().status(), 400, "{rejected}");
    }
    let leave = |body: &str| validate_leave(parse_body(body.as_bytes())?);
    assert_eq!(leave(r#"{"member_id":"m"}"#).unwrap().member_id, "m");
    assert_eq!(
        leave(r#"{"instance_id":"i"}"#)
            .unwrap()
            .instance_id
            .as_deref(),
        Some("i")
    );
    assert_eq!(leave("{}").unwrap_err().status(), 400);
}

fn lag(committed: Option<u64>, oldest_unread_ms: Option<u64>) -> PartitionLag {
    PartitionLag {
        topic: "t".into(),
        partition: 0,
        committed: committed.map(Offset),
        share: None,
        is_shadow: false,
        empty_until: None,
        given_up: Default::default(),
        stats: Ok(LogStats {
            log_start_offset: Offset(100),
            deleted_voids: 0,
            high_watermark: Offset(200),
            open_transaction: None,
            log_bytes: 5_000,
            oldest_unread_ms,
        }),
    }
}

fn describe(lags: &[PartitionLag]) -> Value {
    let member = |assignment: Bytes| MemberDescription {
        details: None,
        member_id: "m".into(),
        instance_id: None,
        client_id: "curl".into(),
        client_host: "127.0.0.1".into(),
        metadata: Bytes::new(),
        assignment,
    };
    let description = GroupDescription {
        group_type: Default::default(),
        assignment_epoch: None,
        standalone_idle_ms: None,
        state: GroupState::Stable,
        generation: Generation(4),
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        members: vec![
            member(encode_assignment(&assignment("t", &[0]), None).unwrap()),
            member(Bytes::from_static(b"?")),
        ],
    };
    json(&describe_group_response(
        "billing",
        &description,
        lags,
        &Default::default(),
        None,
        10_000,
    ))
}

#[test]
fn lag_is_reported_in_records_bytes_and_time() {
    let body = describe(&[lag(Some(150), Some(9_000)), lag(Some(200), None)]);
    assert_eq!(body["state"], "Stable");
    assert_eq!(
        body["members"][0]["assignment"],
        json!([{"topic": "t", "partitions": [0]}])
    );
    assert_eq!(
        body["members"][1]["assignment"],
        Value::Null,
        "an undecodable assignment must be null"
    );
    assert_eq!(
        body["partitions"][0],
        json!({"topic": "t", "partition": 0, "committed_offset": 150, "log_start_offset": 100, "high_watermark": 200,
               "lag_records": 50, "lag_bytes": 2500, "lag_ms": 1000, "expired_records": 0})
    );
    assert_eq!(body["partitions"][1]["lag_records"], 0);
    assert_eq!(body["partitions"][1]["lag_ms"], 0);
    assert_eq!(
        (&body["lag_records"], &body["lag_bytes"], &body["lag_ms"]),
        (&json!(50), &json!(2500), &json!(1000))
    );
}

#[test]
fn expired_records_are_counted_separately_from_lag() {
    let body = describe(&[lag(Some(30), None)]);
    assert_eq!(body["partitions"][0]["lag_records"], 100);
    assert_eq!(body["partitions"][0]["expired_records"], 70);
    assert_eq!(
        body["partitions"][0]["lag_ms"],
        Value::Null,
        "the age is unknown"
    );
}

#[test]
fn lag_without_commit_covers_all_retained_records() {
    let body = describe(&[lag(None, None)]);
    assert_eq!(body["partitions"][0]["committed_offset"], Value::Null);
    assert_eq!(body["partitions"][0]["lag_records"], 100);
    assert_eq!(body["partitions"][0]["lag_bytes"], 5_000);
}

#[test]
fn unavailable_partition_reports_its_error() {
    let down = PartitionLag {
        stats: Err(Rejection::StorageError),
        ..lag(Some(1), None)
    };
    let body = describe(&[down, lag(Some(150), Some(9_000))]);
    assert_eq!(body["partitions"][0]["error"]["type"], "storage_error");
    assert_eq!(body["partitions"][0]["committed_offset"], 1);
    assert_eq!(body["partitions"][1]["lag_records"], 50);
    for total in ["lag_records", "lag_bytes", "lag_ms", "catch_up_ms"] {
        assert_eq!(body.get(total), Some(&Value::Null), "{total}");
    }
}

#[test]
fn partition_without_lag_does_not_hide_an_unknown_age() {
    let body = describe(&[lag(Some(150), None), lag(Some(200), None)]);
    assert_eq!(body["lag_ms"], Value::Null);
}

#[test]
fn listing_returns_next_page_token() {
    let listing = GroupListing {
        group_type: Default::default(),
        group: "billing".into(),
        protocol_type: "consumer".into(),
        state: GroupState::Empty,
        topics: None,
    };
    let topics = Some(vec!["orders".into()]);
    let body = json(&list_groups_response(&Listed {
        entries: vec![GroupEntry { listing, topics }],
        has_more: true,
    }));
    assert_eq!(
        body,
        json!({"groups": [{"group": "billing", "type": "classic", "state": "Empty", "protocol_type": "consumer", "topics": ["orders"]}], "next_page_token": "billing"})
    );
}
