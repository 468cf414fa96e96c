//! The operations behind `corelog export` and `corelog apply`.

use corelog_steps::security::authorization::assert_audited;
use corelog_steps::security::{OPERATOR, password};
use serde_json::{Value, json};

use super::{Secured, Setup};

fn shop() -> Secured {
    let secured = Setup::standalone().cores(1).start();
    secured.create_tenant("shop");
    secured.create_user("shop", "alice", "admin");
    secured.create_user("default", "watcher", "monitor");
    secured
}

fn status(secured: &Secured, user: &str, method: &str, path: &str, body: &Value) -> u16 {
    secured
        .request(0, &secured.user(user), method, path, body)
        .status
}

#[test]
fn only_an_operator_creates_topics_and_changes_groups_of_another_tenant() {
    let secured = shop();
    secured.create_user("default", "neighbor", "admin");
    let group = "/v1/groups/billing/settings?tenant=shop";
    let settings = json!({ "settings": { "corelog.dead_letter.topic": "failed" } });
    let topic = json!({ "name": "shop/failed" });
    for user in ["watcher", "neighbor"] {
        assert!(status(&secured, user, "POST", "/v1/topics", &topic) >= 400);
        assert_eq!(status(&secured, user, "PATCH", group, &settings), 403);
        assert_eq!(status(&secured, user, "GET", group, &Value::Null), 403);
        let path = "/v1/groups/billing?tenant=shop";
        assert_eq!(status(&secured, user, "DELETE", path, &Value::Null), 403);
    }
    secured.change("POST", "/v1/topics:validate", &topic);
    assert_eq!(status(&secured, OPERATOR, "PATCH", group, &settings), 404);
    assert_eq!(
        secured.change("POST", "/v1/topics", &topic)["name"],
        "shop/failed"
    );
    secured.change("PATCH", group, &settings);
    let groups = |user| secured.get(user, "/v1/definitions/groups")["groups"].take();
    assert_eq!(groups("alice")[0]["settings"], settings["settings"]);
    assert_eq!(groups(OPERATOR), json!([]));

    let offsets = json!({ "topic": "failed", "offsets": [{ "partition": 0, "offset": 0 }] });
    secured.call(
        "alice",
        "POST",
        "/v1/groups/billing/offsets:commit",
        &offsets,
    );
    secured.get(OPERATOR, "/v1/groups/billing/deletion-preview?tenant=shop");
    secured.change("DELETE", "/v1/groups/billing?tenant=shop", &Value::Null);
    assert_eq!(groups("alice"), json!([]));
    assert_eq!(
        status(&secured, "alice", "GET", "/v1/groups/billing", &Value::Null),
        404
    );
    assert_audited(
        &secured,
        &[
            json!({ "user": OPERATOR, "operation": "create_topic", "resource": "topic shop/failed" }),
            json!({ "user": OPERATOR, "operation": "delete_group", "resource": "group shop/billing" }),
        ],
    );
}

#[test]
fn hashes_restore_a_password_and_their_use_is_audited() {
    let secured = shop();
    for user in ["watcher", "alice"] {
        assert_eq!(
            status(&secured, user, "GET", "/v1/password-hashes", &Value::Null),
            403
        );
    }
    let users = secured.get(OPERATOR, "/v1/password-hashes?page_size=1&page_token=admin");
    assert_eq!(users["next_page_token"], "alice");
    let mut backup = json!({
        "name": "alice", "tenant": "shop", "role": "admin", "external_login": true,
        "password_hashes": users["users"][0]["password_hashes"],
    });
    let is_current = |user: &str| {
        let body = json!({ "password": password(user) });
        secured.change("POST", "/v1/users/alice/password:compare", &body)["is_current"] == true
    };
    secured.change(
        "PATCH",
        "/v1/users/alice",
        &json!({ "password": password("other") }),
    );
    assert!(is_current("other") && !is_current("alice"));
    secured.change("POST", "/v1/users:restore", &backup);
    assert!(is_current("alice"));
    assert_eq!(secured.get("alice", "/v1/whoami")["tenant"], "shop");

    backup["tenant"] = json!("default");
    assert_eq!(
        status(&secured, OPERATOR, "POST", "/v1/users:restore", &backup),
        409
    );
    backup["tenant"] = json!("shop");
    for hash in ["", "SCRAM-SHA-256$4096:AA==$AA==:AA=="] {
        backup["password_hashes"] = json!([hash]);
        assert_eq!(
            status(&secured, OPERATOR, "POST", "/v1/users:restore", &backup),
            400
        );
    }
    // An admin of the tenant default must not test guesses of an operator's password.
    secured.create_user("default", "neighbor", "admin");
    let guess = json!({ "password": "guess" });
    let path = format!("/v1/users/{OPERATOR}/password:compare");
    assert_eq!(status(&secured, "neighbor", "POST", &path, &guess), 403);
    let entries = ["read_password_hashes", "restore_user", "compare_password"]
        .map(|operation| json!({ "user": OPERATOR, "operation": operation }));
    assert_audited(&secured, &entries);
}
