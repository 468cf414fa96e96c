//! The CPU quota applies to each of the requests that a connection sends at once.

use std::io::{Read, Write};
use std::time::Duration;

use corelog_steps::message;
use corelog_steps::security::authentication::count;
use corelog_wire::frame::encode_request;
use corelog_wire::{ConsumerGroupHeartbeatRequest, ListTransactionsRequest, Request, WireString};
use serde_json::json;

use super::Setup;

/// A pattern that takes long to compile.
const LARGE_PATTERN: &str = "(?:(?:a?){50}){50}b";

/// A pattern that takes milliseconds to match. A heartbeat that took half a second would earn the allowance for the next.
const SLOW_PATTERN: &str = "(?:(?:a?){20}){10}b";

/// This many requests fit in one read of the broker.
const REQUESTS: u64 = 40;

/// Sends the requests in one write, and checks that the first is answered before the last has started.
fn assert_throttled<R: Request>(version: i16, request: impl Fn(u64) -> R) {
    let secured = Setup::standalone().cores(1).start();
    secured.create_tenant("shop");
    let owner = secured.create_user("shop", "owner", "admin");
    secured.create_topic("owner", &"a".repeat(240), 1);
    let mut connection = secured.kafka(0, &owner);
    secured.set_quotas("shop", &json!({ "request_cpu_percent": 1 }));
    // The operator's tenant no longer counts as active, and the core has obtained tokens.
    secured.cluster.clock.advance(Duration::from_secs(1));
    connection.metadata().unwrap();
    let mut socket = connection.into_socket().unwrap();
    let mut frames = Vec::new();
    for index in 0..REQUESTS {
        let frame = encode_request(1, None, version, &request(index)).unwrap();
        frames.extend(frame.into_bytes());
    }
    socket.write_all(&frames).unwrap();
    socket.read_exact(&mut [0; 4]).unwrap();
    let started = count(&secured, "corelog_kafka_requests_total", R::API.name());
    assert!(started < REQUESTS, "all {started} requests have started");
}

#[test]
fn pipelined_heartbeats_wait_for_the_cpu_quota() {
    assert_throttled(1, |index| {
        message!(ConsumerGroupHeartbeatRequest {
            group_id: "g",
            member_id: index.to_string(),
            rebalance_timeout_ms: 30_000,
            subscribed_topic_regex: WireString::from(SLOW_PATTERN),
            topic_partitions: Vec::new()
        })
    });
}

/// A listing does its work only once the earlier responses are sent.
#[test]
fn pipelined_listings_wait_for_the_cpu_quota() {
    assert_throttled(2, |_| {
        message!(ListTransactionsRequest {
            transactional_id_pattern: WireString::from(LARGE_PATTERN)
        })
    });
}
