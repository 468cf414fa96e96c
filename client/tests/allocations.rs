//! Checks that the producer allocates per batch, not per record.
#![cfg(feature = "tokio")]
#![allow(clippy::unwrap_used, clippy::panic)]

mod steady;

use allocation_counter::measure;

/// 63 records fill a batch.
const RECORDS: u64 = 63 * 200;

#[test]
fn core_allocates_per_batch_not_per_record() {
    let mut core = steady::Core::new();
    core.publish(RECORDS);
    let allocations = measure(|| core.publish(RECORDS));
    let per_record = allocations.count_total as f64 / RECORDS as f64;
    assert!(per_record < 0.2, "{per_record} allocations per record");
}

#[test]
fn producer_averages_under_half_an_allocation_per_record() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let producer = runtime.block_on(steady::start());
    runtime.block_on(steady::publish(&producer, RECORDS));
    let allocations = measure(|| runtime.block_on(steady::publish(&producer, RECORDS)));
    let per_record = allocations.count_total as f64 / RECORDS as f64;
    assert!(per_record < 0.5, "{per_record} allocations per record");
}
