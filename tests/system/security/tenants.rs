//! Administration of tenants, users, ACLs and quotas over HTTP.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use corelog_harness::wait;
use corelog_steps::security::{OPERATOR, password};
use corelog_wire::{ErrorCode, MetadataRequest, MetadataRequestTopic};
use serde_json::Value::{self, Null};
use serde_json::json;

use super::{Secured, Setup};

/// Sends `METHOD /path` below `/v1` and returns the status and the body. Retries during a failover.
fn send(secured: &Secured, broker: usize, user: &str, request: &str, body: &Value) -> (u16, Value) {
    let (method, path) = request.split_once(' ').unwrap();
    let broker = broker % secured.cluster.brokers.len();
    let access = secured.user(user);
    let path = format!("/v1{path}");
    let response = wait::for_value(request, || {
        Some(secured.request(broker, &access, method, &path, body))
            .filter(|response| response.status != 503)
    });
    (response.status, response.json().unwrap_or_default())
}

/// Sends each request to the next broker, without waiting for the previous change to reach it. The
/// expected outcome is a success status or an error type.
#[track_caller]
fn expect(secured: &Secured, user: &str, requests: &[(&str, Value, &str)]) {
    for (broker, (request, body, expected)) in requests.iter().enumerate() {
        let (status, response) = send(secured, broker, user, request, body);
        let status = status.to_string();
        let outcome = response["type"].as_str().unwrap_or(&status);
        assert_eq!(outcome, *expected, "{request} {body} as {user}: {response}");
    }
}

fn names(list: &Value) -> Vec<&str> {
    let entries = list.as_array().unwrap().iter();
    entries
        .map(|entry| entry["name"].as_str().unwrap())
        .collect()
}

fn read_acl(topic: &str) -> Value {
    json!({ "user": "bob", "resource_type": "topic", "resource": topic, "operation": "read" })
}

#[test]
fn lifecycle_on_one_broker() {
    lifecycle(Setup::standalone());
}

#[test]
fn lifecycle_on_three_zones() {
    lifecycle(Setup::zones());
}

fn lifecycle(setup: Setup) {
    let setup =
        setup.configure(|flags| drop(flags.insert("--auto-create-topics".into(), "true".into())));
    let mut secured = setup.start();
    create(&secured);
    check_privileges(&secured);
    check_partitions_quota(&secured);
    check_restart(&mut secured);
    delete(&secured);
    assert!(!secured.logs().contains(&password("")));
}

fn create(secured: &Secured) {
    let acls = "POST /tenants/shop/acls";
    let quotas = "PATCH /tenants/shop/quotas";
    expect(
        secured,
        OPERATOR,
        &[
            (
                "POST /tenants",
                json!({ "name": "shop", "quotas": { "groups": 1 } }),
                "201",
            ),
            (quotas, json!({ "partitions": 5, "groups": null }), "200"),
            (
                "PATCH /tenants/shop",
                json!({ "weight": 3, "priority": "low" }),
                "200",
            ),
            (
                "POST /tenants",
                json!({ "name": "shop" }),
                "tenant_already_exists",
            ),
            (quotas, json!({ "partition": 5 }), "invalid_request"),
            (
                "PATCH /tenants/shop",
                json!({ "pool": "empty" }),
                "invalid_request",
            ),
            (
                acls,
                json!({ "acls": [read_acl("a"), read_acl("b")] }),
                "204",
            ),
            (
                "POST /tenants/shop/acls:delete",
                json!({ "filters": [{ "resource": "b" }] }),
                "200",
            ),
            (
                acls,
                json!({ "acls": [read_acl("c"), read_acl("")] }),
                "invalid_request",
            ),
        ],
    );
    secured.create_user("shop", "alice", "admin");
    secured.create_user("shop", "bob", "user");
    secured.create_user("default", "dana", "admin");
    let quotas = json!({ "partitions": 5 });
    let tenant = json!({ "name": "shop", "weight": 3, "priority": "low", "pool": null, "quotas": quotas, "own_quotas": quotas });
    assert_eq!(
        secured.get("alice", "/v1/tenants")["tenants"],
        json!([tenant])
    );
    let acls = secured.get("alice", "/v1/tenants/shop/acls")["acls"].take();
    assert!(acls[0]["resource"] == "a" && acls[1].is_null(), "{acls}");
    let page = secured.get(OPERATOR, "/v1/users?page_size=2&page_token=admin");
    assert_eq!(names(&page["users"]), ["alice", "bob"]);
    assert_eq!(page["next_page_token"], "bob");
    assert_eq!(
        names(&secured.get("dana", "/v1/users")["users"]),
        ["admin", "dana"]
    );
}

fn check_privileges(secured: &Secured) {
    const DENIED: &str = "cluster_authorization_failed";
    let reset = || json!({ "password": "another-password" });
    expect(
        secured,
        "dana",
        &[
            ("PATCH /users/admin", reset(), DENIED),
            ("DELETE /users/admin", Null, DENIED),
            ("PATCH /users/dana", json!({ "role": "operator" }), DENIED),
            (
                "POST /users",
                json!({ "name": "x", "role": "operator" }),
                DENIED,
            ),
            ("GET /tenants/shop", Null, DENIED),
            ("GET /tenants/missing", Null, DENIED),
            ("GET /users/bob", Null, "unknown_user"),
            ("DELETE /users/bob", Null, "unknown_user"),
        ],
    );
    expect(
        secured,
        "alice",
        &[
            ("PATCH /users/admin", reset(), "unknown_user"),
            (
                "PATCH /tenants/shop/quotas",
                json!({ "partitions": 9 }),
                DENIED,
            ),
            ("POST /users", json!({ "name": "carol" }), "invalid_request"),
            (
                "POST /users",
                json!({ "name": "carol", "password": "carol-password" }),
                "201",
            ),
            ("DELETE /users/carol", Null, "204"),
        ],
    );
    expect(
        secured,
        OPERATOR,
        &[
            ("DELETE /users/admin", Null, "last_operator"),
            (
                "PATCH /users/admin",
                json!({ "role": "admin" }),
                "last_operator",
            ),
            (
                "PATCH /users/admin",
                json!({ "password": null }),
                "last_operator",
            ),
        ],
    );
    expect(
        secured,
        "bob",
        &[
            ("PATCH /users/alice", reset(), DENIED),
            ("PATCH /users/bob", json!({ "role": "admin" }), DENIED),
        ],
    );
    expect(secured, "bob", &[("PATCH /users/bob", reset(), "204")]);
    assert_eq!(send(secured, 0, "bob", "GET /whoami", &Null).0, 401);
    let bob = secured.anonymous().with_password("bob", "another-password");
    let identity = secured.request(0, &bob, "GET", "/v1/whoami", &Null).json();
    let expected =
        json!({ "user": "bob", "tenant": "shop", "role": "user", "authenticated": true });
    assert_eq!(identity.unwrap(), expected);
}

/// Concurrent creations through all brokers fill the quota exactly.
fn check_partitions_quota(secured: &Secured) {
    secured.create_topic("alice", "a", 3);
    let mut statuses = std::thread::scope(|scope| {
        let threads = [0, 1, 2, 3, 4, 5].map(|index| {
            let topic = json!({ "name": format!("t{index}"), "partitions": 1 });
            scope.spawn(move || send(secured, index, "alice", "POST /topics", &topic).0)
        });
        threads.map(|thread| thread.join().unwrap())
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [201, 201, 409, 409, 409, 409]);
    secured.wait_everywhere("alice", "/v1/tenants/shop", |tenant| {
        tenant["usage"]["partitions"]["used"] == 5
    });
    let grow = json!({ "partitions": 4, "validate_only": true });
    let (_, problem) = send(secured, 1, "alice", "PATCH /topics/a", &grow);
    let expected = "quota partitions exceeded: the limit is 5 and the usage is 5";
    assert!(problem.to_string().contains(expected), "{problem}");

    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic {
            name: Some("automatic".into()),
            ..MetadataRequestTopic::default()
        }]),
        allow_auto_topic_creation: true,
        ..MetadataRequest::default()
    };
    let response = secured
        .kafka(0, &secured.user("alice"))
        .request(&request, 9);
    assert_eq!(
        response.unwrap().topics[0].error_code,
        ErrorCode::POLICY_VIOLATION
    );
}

fn check_restart(secured: &mut Secured) {
    let paths = ["/v1/tenants", "/v1/users", "/v1/tenants/shop/acls"];
    let before = paths.map(|path| (path, secured.get(OPERATOR, path)));
    for broker in &mut secured.cluster.brokers {
        broker.kill9().unwrap();
    }
    let store = secured
        .broker(0)
        .data_directory()
        .join("control/metadata.redb");
    let mode = || fs::metadata(&store).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o600);
    assert!(!String::from_utf8_lossy(&fs::read(&store).unwrap()).contains(&password("")));
    fs::set_permissions(&store, Permissions::from_mode(0o644)).unwrap();
    secured.cluster.start_stopped().unwrap();
    assert_eq!(mode(), 0o600);
    for (path, expected) in before {
        secured.wait_everywhere(OPERATOR, path, |body| *body == expected);
    }
}

fn delete(secured: &Secured) {
    expect(
        secured,
        OPERATOR,
        &[("DELETE /tenants/shop", Null, "tenant_not_empty")],
    );
    for topic in names(&secured.get("alice", "/v1/topics")["topics"]) {
        expect(
            secured,
            "alice",
            &[(&format!("DELETE /topics/{topic}"), Null, "204")],
        );
    }
    expect(
        secured,
        OPERATOR,
        &[
            ("DELETE /tenants/default", Null, "invalid_request"),
            ("DELETE /tenants/shop", Null, "204"),
            ("DELETE /tenants/shop", Null, "unknown_tenant"),
            ("POST /tenants", json!({ "name": "shop" }), "201"),
        ],
    );
    assert_eq!(send(secured, 0, "alice", "GET /whoami", &Null).0, 401);
    assert_eq!(
        secured.get(OPERATOR, "/v1/tenants/shop/acls")["acls"],
        json!([])
    );
}
