//! Requests to a broker that has run out of a resource. It has the topics `orders` and `spare`.

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::kafka;
use corelog_wire::{ErrorCode, MetadataRequest};

use crate::deployment::TestBroker;

/// Publishes `records` of 100 kB each to `orders`.
pub fn produce(client: &mut kafka::Connection, partition: i32, records: usize) -> ErrorCode {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for _ in 0..records {
        builder
            .append(1, None, Some(&[b'x'; 100_000]), &[])
            .unwrap();
    }
    let batch = builder.build().unwrap().freeze();
    client
        .produce("orders", partition, batch)
        .unwrap()
        .error_code
}

/// Sends health and admin requests, each on a new connection.
pub fn assert_admin_works(broker: &impl TestBroker, ready_status: u16) {
    for (method, path, body, status) in [
        ("GET", "/health/live", "", 200),
        ("GET", "/health/ready", "", ready_status),
        ("GET", "/metrics", "", 200),
        ("GET", "/v1/cluster", "", 200),
        (
            "PATCH",
            "/v1/topics/spare",
            r#"{"settings":{"retention.ms":"60000"}}"#,
            200,
        ),
        ("DELETE", "/v1/topics/spare", "", 204),
    ] {
        let response = broker
            .http()
            .unwrap()
            .request(method, path, body.as_bytes())
            .unwrap();
        assert_eq!(
            response.status,
            status,
            "{method} {path}: {:?}",
            response.json()
        );
    }
    let metadata = broker
        .kafka()
        .unwrap()
        .request(&MetadataRequest::default(), 9)
        .unwrap();
    assert_eq!(metadata.brokers.len(), 1);
}
