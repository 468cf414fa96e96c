//! Apache Kafka passes the checks of KIP-848 and KIP-932 that the handler tests run on corelog.

use corelog_steps::delivery::conformance::check;

use crate::native_client::kafka::Kafka;

#[test]
#[ignore = "requires Apache Kafka"]
fn kafka_follows_the_group_protocols() {
    let settings =
        "--set offsets.topic.num.partitions=1 --set share.coordinator.state.topic.num.partitions=1";
    if let Some(kafka) = Kafka::start_with(settings) {
        check(kafka.info("plaintext"), true);
    }
}
