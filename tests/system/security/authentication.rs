//! Sessions and logins without a quorum.

use corelog_harness::{kafka, wait};
use corelog_steps::security::authentication::{
    read_until_closed, wait_for_closed_sessions, whoami,
};

use super::Setup;

#[test]
fn end_of_the_control_lease_closes_idle_connections_and_rejects_logins() {
    let mut secured = Setup::zones().flag("--control-lease-ms", 10_000).start();
    let alice = secured.create_user("default", "alice", "admin");
    let connect = || kafka::Connection::open_as(&secured.broker(0).kafka_address(), &alice).ok();
    let idle = wait::for_value("the lease is valid", connect)
        .into_socket()
        .unwrap();
    for broker in &mut secured.cluster.brokers[1..] {
        broker.kill9().unwrap();
    }
    read_until_closed(&idle);
    wait_for_closed_sessions(&secured, "stale", 1);
    assert_eq!(whoami(&secured, &alice), Err(503));
    assert!(kafka::Connection::open_as(&secured.broker(0).kafka_address(), &alice).is_err());
}
