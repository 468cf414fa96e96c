//! Requests that wait in the background.

use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use corelog_harness::http::Connection;
use serde_json::{Value, json};

use crate::deployment::TestBroker;
use crate::http::Fixture;

pub const JOIN: &str = "/v1/groups/g/members:join";

pub fn post_in_background(
    fixture: &Fixture<impl TestBroker>,
    path: &'static str,
    body: Value,
) -> JoinHandle<Value> {
    let mut http = Connection::open(&fixture.broker.http_address()).unwrap();
    spawn(move || {
        let response = http.request("POST", path, body.to_string().as_bytes());
        response.unwrap().json().unwrap()
    })
}

pub fn long_poll(fixture: &Fixture<impl TestBroker>, mut body: Value) -> JoinHandle<Value> {
    body["max_wait_ms"] = json!(300_000);
    let poll = post_in_background(fixture, "/v1/groups/g/messages:fetch", body);
    // Lets the fetch start waiting. The expected responses are the same if it starts later.
    sleep(Duration::from_millis(300));
    poll
}
