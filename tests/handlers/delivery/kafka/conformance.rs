//! Behavior that KIP-848 and KIP-932 define. A system test runs the same checks on Apache Kafka.

use corelog_steps::delivery::conformance::check;

use crate::delivery::Fixture;

#[test]
fn corelog_follows_the_group_protocols() {
    check(&Fixture::standalone().broker().kafka_address(), false);
}
