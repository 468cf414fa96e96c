//! Errors of the command line include the rejected and the expected values.

use std::process::Command;

use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::message_api;

#[test]
fn consume_error_includes_the_range_of_offsets() {
    let broker = Broker::start(Options::default()).unwrap();
    let mut http = broker.http().unwrap();
    message_api::create_topic(&mut http, "orders", 1).unwrap();
    message_api::publish(&mut http, "orders", &[("key", "value")]).unwrap();

    let output = Command::new(binary().unwrap())
        .args(["consume", "orders", "--from", "9"])
        .env("CORELOG_BOOTSTRAP", broker.kafka_address())
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    let expected = "offset 9 is out of range for orders/0 (log start offset 0, high watermark 1)";
    assert!(error.contains(expected), "{error}");
}
