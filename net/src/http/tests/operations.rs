//! Checks the operations that clients send, and the types that they decode, against the broker.

use std::collections::BTreeSet;

use bytes::Bytes;
use corelog_api::{
    Operation, acls, cluster, config, dead_letters, groups, messages, payloads, publish, share,
    store, tenants, topics, transactions, users,
};
use corelog_batch::RecordHeaders;
use corelog_engine::ids::{Offset, PartitionIndex};

use super::super::fetch::fetch_response;
use super::super::{Message, ROUTES, route};

/// The label of the route that serves `operation`.
fn label<T>(operation: Operation<T>) -> &'static str {
    let (path, query) = match operation.target().split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (operation.target(), None),
    };
    let route = route(operation.method(), path, query).unwrap();
    match operation.body() {
        Some(body) => assert!(
            route.media_types().contains(&body.media_type),
            "{operation:?}"
        ),
        None => assert!(route.media_types().is_empty(), "{operation:?}"),
    }
    route.label()
}

#[test]
fn every_route_has_an_operation() {
    let reset = groups::ResetRequest {
        topic: "t".into(),
        to: groups::ResetTarget::Latest,
        isolation: None,
        partitions: None,
        dry_run: false,
    };
    let labels = BTreeSet::from([
        label(acls::list("t")),
        label(acls::create("t", &Default::default())),
        label(acls::delete("t", &Default::default())),
        label(cluster::describe()),
        label(cluster::health()),
        label(cluster::list_partitions()),
        label(corelog_api::drives::list(&Default::default())),
        label(corelog_api::drives::change(
            &corelog_api::drives::DriveChange::Drain {
                broker: 1,
                drive: String::from("/mnt/a"),
            },
        )),
        label(corelog_api::rebalance::describe()),
        label(corelog_api::rebalance::plan()),
        label(corelog_api::performance::latency(&Default::default())),
        label(corelog_api::performance::resources()),
        label(cluster::change(&cluster::ClusterChange::Cordon {
            broker: 1,
        })),
        label(cluster::live()),
        label(cluster::ready()),
        label(cluster::metrics()),
        label(config::describe()),
        label(config::change(&Default::default())),
        label(config::finalize_upgrade()),
        label(dead_letters::list("g", &Default::default())),
        label(dead_letters::dead_letter("g", &Default::default())),
        label(dead_letters::start_redrive("g", Default::default())),
        label(dead_letters::preview_redrive("g", Default::default())),
        label(dead_letters::list_redrives("g")),
        label(dead_letters::describe_redrive("g", "i")),
        label(dead_letters::pause_redrive("g", "i")),
        label(dead_letters::resume_redrive("g", "i")),
        label(dead_letters::cancel_redrive("g", "i")),
        label(groups::list()),
        label(groups::describe("g")),
        label(groups::delete("g")),
        label(groups::describe_settings("g")),
        label(groups::change_settings("g", &Default::default())),
        label(groups::commit("g", &Default::default())),
        label(groups::reset("g", &reset)),
        label(groups::join("g", &Default::default())),
        label(groups::heartbeat("g", &Default::default())),
        label(groups::leave("g", &Default::default())),
        label(messages::fetch("g", &Default::default())),
        label(messages::read("t", &Default::default())),
        label(messages::read_one("t", 0, 0)),
        label(corelog_api::schemas::get("t", 1)),
        label(payloads::create_upload("t", &Default::default())),
        label(payloads::create_download("t", &Default::default())),
        label(payloads::upload("/v1/objects/x", Vec::new())),
        label(payloads::download("/v1/objects/x")),
        label(publish::publish("t", &Default::default())),
        label(publish::publish_payload("t", Vec::new())),
        label(publish::init_producer(&Default::default())),
        label(corelog_api::search::search("t", &Default::default())),
        label(corelog_api::trace::trace("t", &Default::default())),
        label(share::ack("g", &Default::default())),
        label(share::nack("g", &Default::default())),
        label(share::extend("g", &Default::default())),
        label(share::paused_keys("g", "t")),
        label(share::skip("g", &Default::default())),
        label(store::list_topics()),
        label(store::check(&Default::default())),
        label(store::abort_restore(&Default::default())),
        label(store::restore(&Default::default())),
        label(tenants::list()),
        label(tenants::create(&Default::default())),
        label(tenants::describe("t")),
        label(tenants::change("t", &Default::default())),
        label(tenants::delete("t")),
        label(tenants::describe_quotas("t")),
        label(tenants::change_quotas("t", &Default::default())),
        label(topics::list()),
        label(topics::create(&Default::default())),
        label(topics::describe("t")),
        label(topics::describe_settings("t")),
        label(topics::list_usage()),
        label(topics::change("t", &Default::default())),
        label(topics::delete("t")),
        label(topics::delete_messages("t", &Default::default())),
        label(transactions::run("i", &Default::default())),
        label(transactions::list()),
        label(transactions::describe("i")),
        label(transactions::abort("i")),
        label(transactions::list_open("t", 0)),
        label(transactions::abort_hanging("t", 0, 0)),
        label(users::whoami()),
        label(users::permissions(&Default::default())),
        label(users::list()),
        label(users::create(&Default::default())),
        label(users::describe("u")),
        label(users::change("u", &Default::default())),
        label(users::delete("u")),
    ]);
    let served = ROUTES.iter().map(|route| route.label);
    let missing = Vec::from_iter(served.filter(|label| !labels.contains(label)));
    assert_eq!(missing, ["get_openapi"]);
}

#[test]
fn encoded_message_decodes_to_the_shared_type() {
    let message = Message {
        topic: "t".into(),
        partition: PartitionIndex(1),
        offset: Offset(7),
        timestamp_ms: Some(5),
        key: Some(Bytes::from_static(&[0, 255])),
        message_id: Some("id".into()),
        headers: RecordHeaders::default(),
        payload: Some(Bytes::from_static(b"text")),
        payload_ref: None,
        delivery: None,
        envelope: None,
        transaction: None,
    };
    let response = fetch_response(&[message], &[]);
    let decoded = messages::read("t", &Default::default())
        .decode(&response.body)
        .unwrap();
    assert_eq!(
        decoded.messages[0].message_key_base64.as_deref(),
        Some("AP8=")
    );
    assert_eq!(serde_json::json!(decoded), super::json(&response));
}
