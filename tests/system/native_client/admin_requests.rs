//! Unsupported requests, and DescribeQuorum without a quorum.

use corelog_harness::broker::{Broker, Options};
use corelog_harness::wait;
use corelog_harness::zones::TestCluster;
use corelog_steps::kafka::admin_requests::describe_quorum;
use corelog_wire::ErrorCode;

#[test]
fn unsupported_request_is_counted_and_logged() {
    let broker = Broker::start(Options::default()).unwrap();
    let mut socket = std::net::TcpStream::connect(broker.kafka_address()).unwrap();
    // The header of a LeaderAndIsr request, which only Kafka's controller sends.
    std::io::Write::write_all(&mut socket, &[0, 0, 0, 10, 0, 4, 0, 0, 0, 0, 0, 1, 0, 0]).unwrap();
    wait::until("the request is counted and logged", || {
        broker
            .counter("corelog_kafka_unsupported_requests_total")
            .unwrap()
            == 1
            && broker.log_tail().contains("unsupported Kafka request")
    });
}

#[test]
fn every_broker_describes_the_quorum_until_it_is_lost() {
    let mut zones = TestCluster::start().unwrap();
    for address in zones.addresses() {
        wait::until("three voters have caught up", || {
            describe_quorum(&address, 0).is_ok_and(|quorum| {
                let voters = quorum.current_voters.iter();
                voters
                    .filter(|voter| voter.log_end_offset >= quorum.high_watermark)
                    .count()
                    == 3
            })
        });
    }
    zones.brokers[1].kill9().unwrap();
    zones.brokers[2].kill9().unwrap();
    assert_eq!(
        describe_quorum(&zones.addresses()[0], 0),
        Err(ErrorCode::REQUEST_TIMED_OUT)
    );
}
