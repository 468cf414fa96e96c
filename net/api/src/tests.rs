//! Checks the compatibility rules of the crate.
#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use crate::cluster::BrokerState;
use crate::dead_letters::{DeadLetterQuery, Selection};
use crate::share::ErrorClass;
use crate::users::{ChangeUserRequest, Role};
use crate::{Field, Listing, Operation, operations};

fn decode<T>(operation: &Operation<T>, body: &Value) -> T {
    operation.decode(body.to_string().as_bytes()).unwrap()
}

#[test]
fn response_of_newer_broker_keeps_unknown_fields_and_values() {
    let user = json!({
        "name": "ada", "tenant": "shop", "role": "auditor", "mechanisms": [], "locked": true,
    });
    let body = json!({ "users": [user], "next_page_token": "ada", "total": 2 });
    let page = decode(&operations::list_users().verbatim(), &body);
    assert_eq!(page.next_page_token(), Some("ada"));
    let users = page.verbatim_items();
    assert_eq!(users[0].role.known(), None);
    assert_eq!(users[0].role.to_string(), "auditor");
    assert_eq!(json!(users), json!([user]));
}

#[test]
fn response_may_lack_only_optional_fields() {
    let broker = json!({
        "id": 1, "zone": "a", "state": "up", "cores": 2, "replicas": 3, "leader_count": 3, "feature_level_max": 1,
        "stop_blockers": [],
    });
    let mut body = json!({
        "cluster": "c", "brokers": [broker], "partitions": 3, "leaderless": 0, "under_replicated": 1,
        "feature_level": 1, "voters": [1], "recoveries": [], "changing_leader": 0, "raising_replication": 0,
        "misplaced_replicas": 0, "misplaced_leaders": 0,
    });
    let status = decode(&operations::describe_cluster(), &body);
    assert_eq!(status.brokers[0].state, BrokerState::Up);
    assert_eq!(status.brokers[0].state.to_string(), "up");
    assert_eq!(status.partitions.under_replicated, 1);

    // Every broker sends this field, so its absence must not look like a healthy cluster.
    body.as_object_mut().unwrap().remove("under_replicated");
    let text = body.to_string();
    assert!(
        operations::describe_cluster()
            .decode(text.as_bytes())
            .is_err()
    );
}

#[test]
fn request_rejects_unknown_fields_and_values() {
    let parse = |body| serde_json::from_str::<ChangeUserRequest<'_>>(body).is_ok();
    assert!(parse(r#"{"role":"admin"}"#));
    assert!(!parse(r#"{"role":"auditor"}"#));
    assert!(!parse(r#"{"locked":true}"#));
}

#[test]
fn request_omits_unset_fields_and_keeps_null() {
    let encode = |role, password| {
        json!(ChangeUserRequest {
            role,
            password,
            old_password: None
        })
    };
    assert_eq!(encode(None, Field::Null), json!({ "password": null }));
    assert_eq!(
        encode(Some(Role::Admin), Field::Absent),
        json!({ "role": "admin" })
    );
}

#[test]
fn names_and_parameters_are_encoded() {
    let query = DeadLetterQuery::from(Selection {
        topic: "a&b".into(),
        error_class: Some(ErrorClass::LeaseExpired),
        ..Selection::default()
    });
    let operation =
        operations::list_dead_letters("x/y", &query).with_parameter("page_token", "1-2");
    assert_eq!(
        operation.target(),
        "/v1/groups/x%2Fy/dead-letters?topic=a%26b&error_class=lease_expired&page_token=1-2"
    );
}
