//! Steps of the tests of transactions over HTTP.

use serde_json::{Value, json};

use crate::deployment::TestBroker;
use crate::http::Fixture;

pub const A: &str = "/v1/transactions/a";
pub const PARTITION: &str = "/v1/topics/orders/partitions/0";

pub fn start<B: TestBroker>() -> Fixture<B> {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "orders", "partitions": 1 }));
    let settings = json!({ "cleanup.policy": "compact" });
    fixture.post(
        "/v1/topics",
        json!({ "name": "totals", "partitions": 2, "settings": settings }),
    );
    fixture
}

pub fn payloads(fetched: &Value) -> Value {
    let messages = fetched["messages"].as_array().unwrap().iter();
    messages.map(|message| message["payload"].clone()).collect()
}

pub fn fetch_committed(fixture: &mut Fixture<impl TestBroker>, mut body: Value) -> Value {
    body["topic"] = json!("orders");
    body["isolation"] = json!("read_committed");
    fixture.fetch("g", body)
}
