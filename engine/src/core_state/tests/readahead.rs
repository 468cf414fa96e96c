//! Readahead for consumers that are catching up.

use super::harness::{Broker, ORDERS, partition};

/// Large enough for one test batch but not for two.
const ONE_BATCH_BYTES: usize = 100;

/// A broker with ten batches on disk and an empty tail cache.
fn broker_with_uncached_batches() -> Broker {
    let mut broker = Broker::new();
    for sequence in 0..10 {
        broker.publish(partition(ORDERS, 0), sequence).unwrap();
    }
    broker.stop_and_restart(|_| {});
    broker
}

#[test]
fn next_range_is_read_ahead() {
    let mut broker = broker_with_uncached_batches();
    let orders = partition(ORDERS, 0);
    let first = broker.send_fetch(orders, 0, ONE_BATCH_BYTES);
    assert_eq!(
        broker.fetched(first),
        None,
        "the fetch should wait for the disk"
    );
    broker.run();
    let batch_bytes = broker.fetched(first).unwrap().unwrap();
    for offset in 1..10 {
        let next = broker.send_fetch(orders, offset, ONE_BATCH_BYTES);
        assert_eq!(broker.fetched(next), Some(Ok(batch_bytes)), "{offset}");
        broker.run();
    }
    assert_eq!(broker.fetch(orders, 10), Ok(0));
}

/// A broker that has served the first batch and is reading the second one ahead.
fn broker_with_readahead_in_flight() -> Broker {
    let mut broker = broker_with_uncached_batches();
    let orders = partition(ORDERS, 0);
    let first = broker.send_fetch(orders, 0, ONE_BATCH_BYTES);
    while broker.fetched(first).is_none() {
        assert!(broker.run_once(), "the fetch did not complete");
    }
    broker
}

#[test]
fn in_flight_readahead_keeps_its_reservation() {
    let mut broker = broker_with_readahead_in_flight();
    let limit_bytes = broker.core.budget().limit_bytes();
    assert!(broker.core.reserve(limit_bytes).is_err());
    assert_eq!(broker.core.budget().used_bytes(), ONE_BATCH_BYTES);
    broker.run();
    assert_eq!(broker.core.reserve(limit_bytes), Ok(()));
}

#[test]
fn fetch_takes_over_in_flight_readahead() {
    let mut broker = broker_with_readahead_in_flight();
    let orders = partition(ORDERS, 0);
    let in_flight = broker.disks[&orders].pending.clone();
    let next = broker.send_fetch(orders, 1, ONE_BATCH_BYTES);
    assert_eq!(broker.fetched(next), None);
    let waiting = &broker.disks[&orders].pending;
    assert_eq!(*waiting, in_flight, "the range was read twice");
    broker.run();
    assert!(broker.fetched(next).unwrap().unwrap() > 0);
}

#[test]
fn unused_readahead_memory_is_released() {
    let mut broker = broker_with_uncached_batches();
    let orders = partition(ORDERS, 0);
    let before = broker.core.budget().used_bytes();
    let first = broker.send_fetch(orders, 0, ONE_BATCH_BYTES);
    broker.run();
    assert!(broker.fetched(first).is_some());
    assert!(broker.core.budget().used_bytes() > before);
    broker.advance_ms(2_000);
    assert_eq!(broker.core.budget().used_bytes(), before);

    broker.fetch(orders, 2).unwrap();
    let second = broker.send_fetch(orders, 3, ONE_BATCH_BYTES);
    broker.run();
    assert!(broker.fetched(second).is_some());
    broker.delete_topic(ORDERS);
    broker.run();
    broker.advance_ms(400);
    assert_eq!(broker.core.budget().used_bytes(), before);
}
