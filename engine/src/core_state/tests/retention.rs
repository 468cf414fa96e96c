//! Retention by time.

use super::harness::{Broker, ORDERS, partition};
use crate::ids::{Offset, PartitionId};
use crate::partition::query::Query;
use crate::rejection::Rejection;
use crate::request::Request;

#[test]
fn records_of_a_slow_partition_expire_soon_after_a_day() {
    let mut broker = Broker::new();
    let log = partition(ORDERS, 0);
    broker.configure(ORDERS, &[("retention.ms", "86400000")]);
    for hour in 0..36 {
        broker.publish(log, hour).unwrap();
        broker.stall_ms(3_540_000);
        broker.advance_ms(60_000);
        let log = broker.core.replica(log).unwrap().log();
        let start = log.start().get();
        let end = log.end().get();
        assert!(
            (end.min(23)..=27).contains(&(end - start)),
            "{start}..{end}"
        );
    }
}

/// A partition that waits for groups, with one record that expires after a second.
fn expiring_record() -> (Broker, PartitionId) {
    let mut broker = Broker::new();
    let log = partition(ORDERS, 0);
    let configs = [("retention.ms", "1000"), ("corelog.retention.wait", "true")];
    broker.configure(ORDERS, &configs);
    broker.publish(log, 0).unwrap();
    (broker, log)
}

#[test]
fn nothing_expires_while_a_position_cannot_be_read() {
    let (mut broker, log) = expiring_record();
    broker.drops_initializations = true;
    broker.send(super::groups::commit(""));
    broker.run();
    broker.restart(|_| {});
    assert_eq!(broker.committed(0), Err(Rejection::CoordinatorLoading));
    let start_after_a_minute = |broker: &mut Broker| {
        (0..60).for_each(|_| broker.advance_ms(1_000));
        broker.core.replica(log).unwrap().log().start()
    };
    assert_eq!(start_after_a_minute(&mut broker), Offset(0));
    broker.drops_initializations = false;
    assert_eq!(start_after_a_minute(&mut broker), Offset(1));
}

#[test]
fn nothing_expires_while_a_subscription_is_being_created() {
    let (mut broker, log) = expiring_record();
    broker.send(Request::Query(log, Query::PauseExpiry));
    for start in [0, 1] {
        (0..9).for_each(|_| broker.advance_ms(1_000));
        let log = broker.core.replica(log).unwrap().log();
        assert_eq!(log.start(), Offset(start));
    }
}
