//! The previews of changes to users and limits, and what a preview tells a caller who may not describe a group.

use corelog_steps::security::{OPERATOR, password};
use serde_json::Value::Null;
use serde_json::{Value, json};

use super::{Secured, Setup};

fn shop() -> Secured {
    let secured = Setup::standalone().cores(1).start();
    secured.create_tenant("shop");
    secured.create_user("shop", "alice", "admin");
    secured.create_user("shop", "bob", "user");
    secured
}

/// Empty if the change gives up nothing.
#[track_caller]
fn warning(secured: &Secured, user: &str, method: &str, path: &str, body: Value) -> String {
    let request = json!({ "method": method, "path": path, "body": body });
    let preview = secured.call(user, "POST", "/v1/changes:preview", &request);
    preview["warning"].as_str().unwrap_or_default().to_owned()
}

/// Creates the topic `t` with two messages that the consumer group `billing` has not processed.
fn fall_behind(secured: &Secured) {
    secured.create_topic("alice", "t", 1);
    let messages = json!({ "messages": [{ "payload": "1" }, { "payload": "2" }] });
    secured.call("alice", "POST", "/v1/topics/t/messages:publish", &messages);
    let commit = json!({ "topic": "t", "offsets": [{ "partition": 0, "offset": 0 }] });
    secured.call(
        "alice",
        "POST",
        "/v1/groups/billing/offsets:commit",
        &commit,
    );
}

#[test]
fn change_of_a_user_names_the_access_that_it_revokes() {
    let secured = shop();
    let change = |user: &str, body| {
        warning(
            &secured,
            "alice",
            "PATCH",
            &format!("/v1/users/{user}"),
            body,
        )
    };
    assert_eq!(
        change("bob", json!({ "role": "admin", "password": null })),
        ""
    );
    assert_eq!(change("alice", json!({ "role": "admin" })), "");
    assert_eq!(
        change("alice", json!({ "role": "user", "password": null })),
        "this changes your own role from admin to user; this removes your own password"
    );
    let rotation = |name: &str| json!({ "password": password(name), "old_password": "keep" });
    assert_eq!(change("bob", rotation("second")), "");
    secured.call("alice", "PATCH", "/v1/users/bob", &rotation("second"));
    assert!(change("bob", rotation("third")).contains("already keeps an old password"));

    let deletion = |caller| warning(&secured, caller, "DELETE", "/v1/users/bob", Null);
    assert_eq!(deletion("alice"), "");
    secured.call(
        "alice",
        "PATCH",
        "/v1/users/bob",
        &json!({ "password": null }),
    );
    assert_eq!(
        deletion("alice"),
        "only an operator can create user bob again"
    );
    assert_eq!(deletion(OPERATOR), "");
}

#[test]
fn hidden_group_is_neither_named_nor_taken_for_finished() {
    let secured = shop();
    fall_behind(&secured);
    let release = json!({ "settings": { "corelog.retention.wait": "false" } });
    for operation in ["alter_configs", "describe"] {
        secured.allow("shop", "bob", operation, "topic", "t");
    }
    secured.allow("shop", "bob", "alter_configs", "group", "billing");
    let of_topic = warning(&secured, "bob", "PATCH", "/v1/topics/t", release.clone());
    assert!(
        of_topic.contains("could not be checked") && !of_topic.contains("billing"),
        "{of_topic}"
    );
    let of_group = warning(
        &secured,
        "bob",
        "PATCH",
        "/v1/groups/billing/settings",
        release.clone(),
    );
    assert!(of_group.contains("cannot be counted"), "{of_group}");

    for path in [
        "/v1/topics/shop%2Ft",
        "/v1/groups/billing/settings?tenant=shop",
    ] {
        let text = warning(&secured, OPERATOR, "PATCH", path, release.clone());
        assert!(
            text.contains("billing") && text.contains("up to 2 messages"),
            "{text}"
        );
    }
}
