//! Retention by time.

use super::harness::{Broker, ORDERS, partition};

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
