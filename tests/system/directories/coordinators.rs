//! What the coordinators of groups and transactions and the object catalog store.

use std::fmt::Debug;

use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_steps::kafka::TOPIC;
use corelog_steps::kafka::transactions::Producer;
use corelog_steps::payloads::{LARGE_BYTES, put, sha256, split_url};
use corelog_wire::{ConsumerGroupHeartbeatRequest, ErrorCode, Request, ShareGroupHeartbeatRequest};
use serde_json::{Value, json};

use super::topics::assert_payload;
use super::{Kind, Site, is_first_release};

#[rustfmt::skip]
pub const KINDS: &[Kind] = &[
    Kind { name: "classic-group", write: write_classic_group, check: check_classic_group, check_later: None },
    Kind { name: "consumer-group", write: write_consumer_group, check: check_consumer_group, check_later: None },
    Kind { name: "transactions", write: write_transactions, check: check_transactions, check_later: Some(check_timeout) },
    Kind { name: "uploads", write: write_uploads, check: check_uploads, check_later: Some(assert_uploads) },
];

/// A session that does not expire during a test, in milliseconds.
const SESSION_MS: u32 = 600_000;

/// Sends a request of version 1 to each broker in turn, until `error_of` finds no retriable error. There must be no other.
#[track_caller]
fn call_coordinator<R: Request<Response: Debug>>(
    site: &Site,
    request: &R,
    error_of: impl Fn(&R::Response) -> ErrorCode,
) -> R::Response {
    let mut addresses = site.zones.cluster.addresses().into_iter().cycle();
    let response = wait::for_value("the coordinator responds", || {
        let mut kafka = Connection::open(&addresses.next()?).unwrap();
        Some(kafka.request(request, 1).unwrap())
            .filter(|response| !error_of(response).is_retriable())
    });
    assert_eq!(error_of(&response), ErrorCode::NONE, "{response:?}");
    response
}

/// Asserts that a group has one member, and offset 1 in its partition.
#[track_caller]
fn assert_group(site: &Site, name: &str) {
    wait::for_state(
        || site.zones.get(&format!("/v1/groups/{name}")),
        |group| {
            let members = group["members"].as_array().map(Vec::len);
            members == Some(1) && group["partitions"][0]["committed_offset"] == 1
        },
    );
}

fn write_classic_group(site: &Site) -> Value {
    let queue = site.queue("classic-group").create("none");
    queue.publish(&[("a", "read"), ("a", "unread")]);
    let join = json!({ "topics": ["classic-group"], "session_timeout_ms": SESSION_MS });
    let joined = site
        .zones
        .post("/v1/groups/classic-group/members:join", join);
    let member = json!({ "member_id": joined["member_id"], "generation": joined["generation"] });
    let mut commit = member.clone();
    commit["offsets"] = json!([{ "partition": 0, "offset": 1 }]);
    queue.post("offsets:commit", commit);
    member
}

/// Asserts that the member continues without joining again.
fn check_classic_group(site: &Site, member: &Value) {
    assert_group(site, "classic-group");
    let message = wait::for_value("the member fetches", || {
        site.zones.fetch("classic-group", member.clone()).pop()
    });
    assert_eq!(message["payload"], "unread");
}

/// Sends a heartbeat of the consumer protocol, and returns the member's epoch.
fn heartbeat(site: &Site, member_epoch: i32) -> i32 {
    let is_joining = member_epoch == 0;
    let request = ConsumerGroupHeartbeatRequest {
        group_id: "consumer-group".into(),
        member_id: "member".into(),
        member_epoch,
        rebalance_timeout_ms: if is_joining { 60_000 } else { -1 },
        subscribed_topic_names: is_joining.then(|| vec!["consumer-group".into()]),
        topic_partitions: is_joining.then(Vec::new),
        ..Default::default()
    };
    call_coordinator(site, &request, |response| response.error_code).member_epoch
}

fn write_consumer_group(site: &Site) -> Value {
    let queue = site.queue("consumer-group").create("none");
    queue.publish(&[("a", "read"), ("a", "unread")]);
    queue.configure_group(json!({ "consumer.session.timeout.ms": SESSION_MS.to_string() }));
    queue.post(
        "offsets:commit",
        json!({ "offsets": [{ "partition": 0, "offset": 1 }] }),
    );
    let mut epoch = 0;
    wait::until("the member has its partition", || {
        epoch = heartbeat(site, epoch);
        let group = site.zones.get("/v1/groups/consumer-group");
        group["members"][0]["assignment"][0]["partitions"] == json!([0])
    });
    json!(epoch)
}

fn check_consumer_group(site: &Site, epoch: &Value) {
    assert_group(site, "consumer-group");
    let epoch = epoch.as_i64().unwrap() as i32;
    assert_eq!(heartbeat(site, epoch), epoch);
}

fn producer(site: &Site, id: &str, partition: i32) -> Producer {
    Producer::new(&site.zones.cluster.addresses(), id, partition)
}

/// A committed, an aborted and an open transaction in partition 0, and another open one in partition 1. A share group that
/// reads uncommitted records has started at the latest offset after the first transaction, and has received nothing.
fn write_transactions(site: &Site) -> Value {
    site.zones.create_topic(TOPIC, 2, json!({}));
    let mut payer = producer(site, "payer", 0);
    payer.run("init write/12 offset/5 commit/5");

    let settings =
        json!({ "share.auto.offset.reset": "latest", "share.isolation.level": "read_uncommitted" });
    if !is_first_release(&site.zones) {
        site.queue("latecomers").configure_group(settings);
    }
    let join = ShareGroupHeartbeatRequest {
        group_id: "latecomers".into(),
        member_id: "member".into(),
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        ..Default::default()
    };
    call_coordinator(site, &join, |response| response.error_code);
    wait::for_state(
        || site.zones.get("/v1/groups/latecomers"),
        |group| {
            group["partitions"][0]["committed_offset"] == 2
                && group["partitions"][1]["committed_offset"] == 0
        },
    );

    payer.run("write/12 offset/5 abort/5 write/12 offset/5");
    producer(site, "abandoned", 1).run("init write/12");
    json!(payer.identities)
}

/// Leases and acknowledges the next messages of the group `latecomers`, which must have these partitions and offsets.
#[track_caller]
fn finish_uncommitted(site: &Site, expected: &[(u64, u64)]) {
    let messages = site.zones.lease("latecomers", TOPIC, expected.len());
    let position = |message: &Value| {
        message["partition"]
            .as_u64()
            .zip(message["offset"].as_u64())
    };
    let mut positions = Vec::from_iter(messages.iter().filter_map(position));
    positions.sort_unstable();
    assert_eq!(positions, expected);
    site.zones.ack("latecomers", &messages);
}

/// Asserts that the producer can commit its open transaction, and that the share group keeps its position and its isolation.
fn check_transactions(site: &Site, identities: &Value) {
    finish_uncommitted(site, &[(0, 2), (0, 4), (1, 0)]);
    let mut payer = producer(site, "payer", 0);
    payer.identities = serde_json::from_value(identities.clone()).unwrap();
    assert_eq!(
        payer.run("commit/5"),
        "new | CompleteCommit, stable 6/6, records [1, 5], offset 6"
    );
    assert_eq!(
        payer.run("write/12 abort/5"),
        "ok new | CompleteAbort, stable 8/8, records [1, 5], offset 6"
    );
    finish_uncommitted(site, &[(0, 6)]);
    assert_eq!(
        site.zones.get("/v1/transactions/abandoned")["state"],
        "Ongoing"
    );
}

fn check_timeout(site: &Site) {
    let state = producer(site, "abandoned", 1).run("expire");
    assert_eq!(
        state,
        "ok | CompleteAbort, stable 2/2, records [], offset -1"
    );
}

fn upload_payloads() -> [Vec<u8>; 2] {
    [1, 2].map(|byte| vec![byte; LARGE_BYTES])
}

/// Two sessions that are not published, of which only the first has its payload.
fn write_uploads(site: &Site) -> Value {
    site.queue("uploads").create("none");
    let payloads = upload_payloads();
    let sessions = payloads.each_ref().map(|payload| {
        let declared = json!({ "size": payload.len(), "sha256": sha256(payload) });
        site.zones.post("/v1/topics/uploads/uploads", declared)
    });
    assert!(put(&sessions[0], &payloads[0]).status < 300);
    json!(sessions)
}

fn check_uploads(site: &Site, sessions: &Value) {
    // The signature of the URL does not cover the port.
    let mut second = sessions[1].clone();
    let (_, path) = split_url(&sessions[1]["url"]);
    second["url"] = json!(format!(
        "http://{}{path}",
        site.zones.broker().http_address()
    ));
    wait::for_state(
        || put(&second, &upload_payloads()[1]).status,
        |status| *status < 300,
    );
    for session in sessions.as_array().unwrap() {
        site.zones
            .publish_json("uploads", json!([{ "upload_id": session["upload_id"] }]));
    }
    assert_uploads(site);
}

fn assert_uploads(site: &Site) {
    for (offset, payload) in upload_payloads().iter().enumerate() {
        assert_payload(&site.zones, "uploads", offset, payload);
    }
}
