//! A request for each HTTP route.

use corelog_net::http::RouteSpec;
use corelog_steps::security::password;
use serde_json::Value::Null;
use serde_json::json;

use super::Needs::{Acls, Admin, Listing, Login, Nothing, Operator};
use super::{Call, Case, PAYLOAD, Target};

/// The routes whose preview depends on the state of the cluster.
const COUNTED: [&str; 13] = [
    "change_config",
    "change_group_settings",
    "change_quota_rule",
    "change_quotas",
    "change_tenant",
    "change_topic",
    "change_user",
    "delete_group",
    "delete_messages",
    "delete_topic",
    "delete_user",
    "reset_offsets",
    "restore_user",
];

/// The preview of the route's request, which needs the same permission.
pub(super) fn preview(route: &RouteSpec, target: &Target) -> Option<Case> {
    let Case {
        needs,
        call: Call::Http(method, path, body),
        ..
    } = COUNTED
        .contains(&route.label)
        .then(|| case(route, target))?
    else {
        return None;
    };
    let request = json!({ "method": method, "path": path, "body": body });
    Some(Case {
        name: "preview_change",
        needs,
        call: Call::Http("POST", "/v1/changes:preview".into(), request),
    })
}

pub(super) fn case(route: &RouteSpec, target: &Target) -> Case {
    let offsets = json!([{ "partition": 0, "offset": 2 }]);
    let acl =
        json!({ "user": "target", "resource_type": "topic", "resource": "*", "operation": "all" });
    let member = Acls(&[("group", "read")]);
    let consumer = Acls(&[("group", "read"), ("topic", "read")]);
    let (needs, body) = match route.label {
        "live" | "ready" => (Nothing, Null),
        "get_openapi" | "whoami" | "list_permissions" => (Login, Null),
        // Its entries need two permissions, which `delivery::attention` checks.
        "list_findings" => (Login, Null),
        // It needs the permission of the change, which `preview` checks.
        "preview_change" => (Login, json!({ "method": "POST", "path": "/v1/topics" })),
        "list_topics" | "list_topic_usage" => (Listing(("topic", "describe")), Null),
        "create_topic" => (
            Acls(&[("topic", "create")]),
            json!({ "name": "created-by-http" }),
        ),
        "validate_topic" => (Acls(&[("topic", "create")]), json!({ "name": "validated" })),
        "list_topic_definitions" => (Listing(("topic", "describe")), Null),
        "list_group_definitions" => (Login, Null),
        "describe_topic" => (Acls(&[("topic", "describe")]), Null),
        "describe_topic_settings" => (Acls(&[("topic", "describe_configs")]), Null),
        "change_topic" => (
            Acls(&[("topic", "alter_configs")]),
            json!({ "settings": { "retention.ms": null } }),
        ),
        "delete_topic" => (Acls(&[("topic", "delete")]), Null),
        "publish" => (
            Acls(&[("topic", "write")]),
            json!({ "messages": [{ "payload": "x" }] }),
        ),
        "delete_messages" => (
            Acls(&[("topic", "delete")]),
            json!({ "offsets": [{ "partition": 0, "offset": 1 }] }),
        ),
        "preview_deletion" => (Acls(&[("topic", "delete")]), json!({})),
        "create_upload" => (
            Acls(&[("topic", "write")]),
            json!({ "size": 1, "sha256": "0".repeat(64) }),
        ),
        "create_download" => (
            Acls(&[("topic", "read")]),
            json!({ "object": target.object }),
        ),
        // The token in the URL takes the place of credentials.
        "put_object" => (Nothing, json!(PAYLOAD)),
        "get_object" => (Nothing, Null),
        "get_schema" => (Acls(&[("topic", "read")]), Null),
        "read_message" => (Acls(&[("topic", "read")]), Null),
        "read_messages" => (Acls(&[("topic", "read")]), json!({ "positions": offsets })),
        "search_messages" => (Acls(&[("topic", "read")]), json!({})),
        "trace_messages" => (Acls(&[("topic", "read")]), json!({ "message_key": "a" })),
        "init_producer" => (Acls(&[("topic", "write")]), json!({})),
        "run_transaction" => (
            Acls(&[
                ("transactional_id", "write"),
                ("topic", "write"),
                ("group", "read"),
                ("topic", "read"),
            ]),
            json!({
                "messages": [{ "topic": "orders", "payload": "x" }],
                "group": "transacting",
                "offsets": [{ "topic": "orders", "partition": 0, "offset": 2 }],
            }),
        ),
        "list_transactions" => (Listing(("transactional_id", "describe")), Null),
        "describe_transaction" => (Acls(&[("transactional_id", "describe")]), Null),
        "abort_transaction" => (Acls(&[("transactional_id", "write")]), Null),
        "list_open_transactions" => (Acls(&[("topic", "read")]), Null),
        "abort_hanging_transaction" => (Acls(&[("cluster", "alter"), ("topic", "read")]), Null),
        "list_groups" => (Listing(("group", "describe")), Null),
        "describe_group" => (Acls(&[("group", "describe")]), Null),
        "describe_group_settings" => (Acls(&[("group", "describe_configs")]), Null),
        "change_group_settings" => (
            Acls(&[("group", "alter_configs")]),
            json!({ "settings": { "corelog.retry.max.attempts": "7" } }),
        ),
        "delete_group" | "preview_group_deletion" => (Acls(&[("group", "delete")]), Null),
        "fetch" => (
            Acls(&[("topic", "read"), ("group", "describe")]),
            json!({ "topic": "orders" }),
        ),
        "commit_offsets" => (consumer, json!({ "topic": "orders", "offsets": offsets })),
        "reset_offsets" => (consumer, json!({ "topic": "orders", "to": "latest" })),
        "ack" => (consumer, json!({ "receipts": [target.receipts[0]] })),
        "nack" => (
            consumer,
            json!({ "receipts": [target.receipts[1]], "delay_ms": 900_000 }),
        ),
        "extend" => (
            consumer,
            json!({ "receipts": [target.receipts[2]], "lease_ms": 900_000 }),
        ),
        "return_messages" => (consumer, json!({ "receipts": [target.receipts[3]] })),
        "renew_leases" => (consumer, json!({ "worker_id": "w", "lease_ms": 900_000 })),
        "retry_messages" => (consumer, json!({ "topic": "leased" })),
        "skip_matching_keys" => (consumer, json!({ "topic": "leased", "key_prefix": "x" })),
        "discard_dead_letters" => (consumer, json!({ "topic": "failing", "message_key": "x" })),
        "correct_dead_letter" => (
            Acls(&[("group", "read"), ("topic", "read"), ("topic", "write")]),
            json!({ "topic": "wrong", "dead_letter_partition": 0, "dead_letter_offset": 0, "payload": "x" }),
        ),
        "list_paused_keys" => (Acls(&[("group", "describe"), ("topic", "read")]), Null),
        "skip_key" => (consumer, json!({ "topic": "leased", "message_key": "d" })),
        "join_group" => (
            Acls(&[("group", "read"), ("topic", "describe")]),
            json!({ "topics": ["orders"], "instance_id": "one" }),
        ),
        "heartbeat" => (
            member,
            json!({ "member_id": target.member_id, "generation": target.generation }),
        ),
        "leave_group" => (member, json!({ "member_id": target.member_id })),
        "dead_letter" => (
            consumer,
            json!({ "topic": "failing", "partition": 0, "offset": 0 }),
        ),
        "list_dead_letters" | "describe_redrive" => {
            (Acls(&[("group", "describe"), ("topic", "read")]), Null)
        }
        "list_redrives" => (Acls(&[("group", "describe")]), Null),
        "create_redrive" => (
            consumer,
            json!({ "topic": "failing", "shadow_group": "repair" }),
        ),
        "pause_redrive" | "resume_redrive" | "cancel_redrive" => (consumer, Null),
        "describe_cluster" | "cluster_health" | "delete_tenant" => (Operator, Null),
        "list_partitions" => (Operator, Null),
        "describe_rebalance" | "plan_rebalance" => (Operator, Null),
        "list_stored_topics" | "check_store" => (Operator, Null),
        "abort_restore" => (Operator, json!({ "topic_id": "3".repeat(32) })),
        "restore_topic" => (Operator, target.restore.clone()),
        "describe_config" | "finalize_upgrade" | "preview_upgrade" => (Operator, Null),
        "change_config" => (
            Operator,
            json!({ "settings": { "scrub_interval_ms": "90000000" } }),
        ),
        "list_drives" => (Operator, Null),
        "change_drive" => (
            Operator,
            json!({ "change": "cancel_drain", "broker": 1, "drive": "0".repeat(32) }),
        ),
        "change_cluster" => (Operator, json!({ "change": "cordon", "broker": 3 })),
        "list_tenants" | "describe_tenant" | "describe_quotas" | "describe_quota_rules" => {
            (Acls(&[("cluster", "describe_configs")]), Null)
        }
        "describe_latency" | "metrics" => (Acls(&[("cluster", "describe_configs")]), Null),
        "describe_resources" | "describe_diagnostics" => (Operator, Null),
        "create_tenant" => (Operator, json!({ "name": "created" })),
        "change_tenant" => (Operator, json!({ "weight": 9 })),
        "change_quotas" => (Operator, json!({ "ingress_bytes_per_s": null })),
        "change_quota_rule" => (
            Operator,
            json!({ "scope": "tenants", "quotas": { "groups": null } }),
        ),
        "list_acls" | "list_users" | "describe_user" => (Acls(&[("cluster", "describe")]), Null),
        "create_acls" => (Acls(&[("cluster", "alter")]), json!({ "acls": [acl] })),
        "delete_acls" => (
            Acls(&[("cluster", "alter")]),
            json!({ "filters": [{ "user": "target" }] }),
        ),
        "create_user" => (
            Admin,
            json!({ "name": "created", "tenant": "shop", "role": "admin", "password": password("created") }),
        ),
        "change_user" => (Admin, json!({ "password": password("another") })),
        "delete_user" => (Admin, Null),
        "compare_password" => (Admin, json!({ "password": password("guessed") })),
        "list_password_hashes" => (Operator, Null),
        "restore_user" => (
            Operator,
            json!({ "name": "restored", "tenant": "shop", "role": "user", "password_hashes": [], "external_login": true }),
        ),
        label => panic!("the route {label} has no case in the access matrix"),
    };
    let segments = route
        .path
        .split('/')
        .map(|segment| match (segment, route.label) {
            ("{topic}", "create_download") => "large",
            ("{token}", "put_object") => &target.upload_token,
            ("{token}", _) => &target.download_token,
            ("{topic}", _) => "orders",
            ("{partition}", _) => "0",
            ("{offset}" | "{schema}", _) => "2",
            ("{group}", "join_group") => "joined-by-http",
            ("{group}", "heartbeat" | "leave_group") => "members",
            ("{group}", "ack" | "nack" | "extend" | "list_paused_keys" | "skip_key") => "leased",
            ("{group}", "return_messages" | "skip_matching_keys") => "leased",
            ("{group}", "renew_leases" | "retry_messages") => "leased",
            ("{group}", "correct_dead_letter") => "wrong",
            ("paused-keys", _) => "paused-keys?topic=leased",
            ("{group}", label) if label.contains("dead_letter") || label.contains("redrive") => {
                "failing"
            }
            ("dead-letters", _) => "dead-letters?topic=failing",
            ("{group}", _) => "billing",
            ("{transactional_id}", _) => "by-http",
            ("{tenant}", "delete_tenant") => "spare",
            ("{tenant}", _) => "shop",
            ("{user}", _) => "target",
            _ => segment,
        });
    Case {
        name: route.label,
        needs,
        call: Call::Http(
            route.method,
            Vec::from_iter(segments)
                .join("/")
                .replace("{id}", &target.redrive_id),
            body,
        ),
    }
}
