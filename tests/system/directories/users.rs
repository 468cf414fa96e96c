//! A user with two passwords, and one whose name is a URI.

use corelog_harness::access::Access;
use corelog_harness::kafka::Connection;
use serde_json::{Value, json};

use super::{Kind, Site};

#[rustfmt::skip]
pub const KINDS: &[Kind] = &[
    Kind { name: "users", write: write_users, check: check_users, check_later: None },
];

const URI: &str = "spiffe://example.org/billing";

fn write_users(site: &Site) -> Value {
    let fixture = &site.standalone;
    fixture.post(
        "/v1/users",
        json!({ "name": URI, "tenant": "default", "role": "user" }),
    );
    fixture.post(
        "/v1/users",
        json!({ "name": "carol", "tenant": "default", "role": "user", "password": "first" }),
    );
    let rotation = json!({ "password": "second", "old_password": "keep" });
    fixture.call("PATCH", "/v1/users/carol", &rotation);
    Value::Null
}

fn check_users(site: &Site, _: &Value) {
    let listed = site.standalone.get("/v1/users");
    let mut users = listed["users"].as_array().unwrap().iter();
    assert!(users.any(|user| user["name"] == URI), "{listed}");
    let address = site.standalone.broker().kafka_address();
    for (password, is_valid) in [("first", true), ("second", true), ("third", false)] {
        let access = Access::default().with_password("carol", password);
        assert_eq!(
            Connection::open_as(&address, &access).is_ok(),
            is_valid,
            "{password}"
        );
    }
}
