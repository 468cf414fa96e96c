//! Steps of the tests of messages that are removed before a share group has finished them.

use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::deployment::Deployment;

pub fn compacted(contract: &str) -> Value {
    json!({
        "corelog.order": contract,
        "corelog.retry.backoff.ms": "10",
        "cleanup.policy": "compact",
        "segment.ms": "300",
        "max.compaction.lag.ms": "500",
        "delete.retention.ms": "0",
    })
}

pub fn has_record(fixture: &Fixture<impl Deployment>, offset: u64) -> bool {
    let positions = json!({ "positions": [{ "partition": 0, "offset": offset }] });
    fixture.post("/v1/topics/t/messages:read", positions)["messages"][0]["offset"] == offset
}
