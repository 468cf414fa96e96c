//! Reports restart time as retained data grows, and checks that startup completes interrupted
//! deletions.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use corelog_harness::broker::{Broker, Options};
use corelog_harness::http::Connection;
use corelog_harness::message_api;
use corelog_harness::wait;

use super::fetch_count;

#[test]
fn reports_restart_time_by_retained_size() {
    let mut broker = Broker::start(Options::default()).unwrap();
    let mut http = Connection::open(&broker.http_address()).unwrap();
    message_api::create_topic(&mut http, "history", 4).unwrap();
    let payload = "x".repeat(50_000);
    let mut retained_mb = 0;
    for target_mb in [1, 20, 200] {
        while retained_mb < target_mb {
            let keys: Vec<String> = (0..20).map(|key| format!("key{key}")).collect();
            let messages: Vec<(&str, &str)> = keys
                .iter()
                .map(|key| (key.as_str(), payload.as_str()))
                .collect();
            message_api::publish(&mut http, "history", &messages).unwrap();
            retained_mb += 1;
        }
        broker.kill9().unwrap();
        let after_kill = broker.restart().unwrap();
        broker.stop().unwrap();
        let after_stop = broker.restart().unwrap();
        // The times are not asserted, so that a busy machine does not fail the test.
        println!(
            "{retained_mb} MB retained: ready {after_kill:?} after a kill, {after_stop:?} after a stop"
        );
        http = Connection::open(&broker.http_address()).unwrap();
        assert!(fetch_count(&mut http, &format!("group{target_mb}"), "history") > 0);
    }
}

#[test]
fn topic_deletion_completes_after_kill() {
    let mut broker = Broker::start(Options::default()).unwrap();
    let topics = broker.data_directory().join("topics");
    let deleting = broker.data_directory().join("deleting");
    let entries = |directory: &Path| match fs::read_dir(directory) {
        Ok(entries) => entries.count(),
        Err(_) => 0,
    };
    for round in 0..10 {
        let mut http = Connection::open(&broker.http_address()).unwrap();
        let before = entries(&topics);
        message_api::create_topic(&mut http, "temporary", 8).unwrap();
        let keys: Vec<String> = (0..40).map(|key| format!("key{key}")).collect();
        let messages: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), "gone")).collect();
        message_api::publish(&mut http, "temporary", &messages).unwrap();
        assert_eq!(entries(&topics), before + 1);
        let deleted = http.request("DELETE", "/v1/topics/temporary", b"").unwrap();
        assert!(deleted.status < 300, "{}", deleted.status);
        if round % 2 == 0 {
            broker.kill9().unwrap();
            broker.restart().unwrap();
        }
        let deadline = Instant::now() + wait::TIMEOUT;
        while entries(&topics) + entries(&deleting) > before {
            assert!(
                Instant::now() < deadline,
                "files of the deleted topic remain"
            );
            thread::sleep(Duration::from_millis(20));
        }
    }
}
