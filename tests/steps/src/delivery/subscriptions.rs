//! Steps of the tests of retry topics.

use corelog_harness::wait;
use serde_json::Value::Null;

use crate::delivery::Fixture;
use crate::deployment::{Deployment, TestBroker};

pub const RETRY_TOPIC: &str = "orders~workers.retry";
pub const SETTINGS: &str = "/v1/groups/workers/settings";

/// Deletes `path`, and waits until no broker has files of the retry topic.
pub fn assert_deletion_removes_retry_logs(fixture: &Fixture<impl Deployment>, path: &str) {
    let topic = fixture.get(&format!("/v1/topics/{RETRY_TOPIC}"));
    let has_files = || {
        let mut brokers = fixture.cluster.brokers().iter();
        brokers.any(|broker| {
            broker
                .data_directory()
                .join("topics")
                .join(topic["id"].as_str().unwrap())
                .exists()
        })
    };
    assert!(has_files());
    fixture.call("DELETE", path, &Null);
    wait::until("the retry logs are deleted", || !has_files());
}
