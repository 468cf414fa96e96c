//! Steps of the tests of TLS.

use crate::deployment::TestBroker;

/// The number of handshakes that have failed for this reason.
pub fn failures(broker: &impl TestBroker, listener: &str, reason: &str) -> u64 {
    let series =
        format!(r#"corelog_handshake_failures_total{{listener="{listener}",reason="{reason}"}}"#);
    broker.counter(&series).unwrap()
}
