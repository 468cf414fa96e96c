#![allow(clippy::unwrap_used)]

use alloc::format;
use alloc::vec;

use corelog_batch::{BatchBuilder, BatchOptions, Codec};

use super::*;
use crate::ids::{PartitionIndex, TopicId};

fn batch(
    codec: Codec,
    value_bytes: usize,
    keys: impl IntoIterator<Item = Option<Vec<u8>>>,
) -> VerifiedBatches {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        batch_bytes_max: 8 << 20,
        ..BatchOptions::default()
    });
    let value = vec![7; value_bytes];
    for key in keys {
        builder
            .append(0, key.as_deref(), Some(&value), &[])
            .unwrap();
    }
    VerifiedBatches::from_internal(builder.build().unwrap().freeze())
}

fn key(name: impl core::fmt::Display) -> Option<Vec<u8>> {
    Some(format!("{name}").into_bytes())
}

/// Appends `count` batches evenly over one window, and ends the window.
fn measure(count: u64, mut next: impl FnMut(u64) -> VerifiedBatches) -> LoadMeter {
    let mut meter = LoadMeter::default();
    let mut pacer = Pacer::default();
    for index in 0..count {
        let batches = next(index);
        let now = Monotonic(index * WINDOW_MS * 1_000 / count);
        meter.record(batches.record_count(), batches.bytes().len(), now);
        meter.sample_keys(&batches, || true, &mut pacer, now);
    }
    meter.tick(Monotonic(0).plus_ms(WINDOW_MS));
    meter
}

#[track_caller]
fn assert_only_hot_key(meter: &LoadMeter, prefix: &[u8], records_per_s: u64) {
    let hot = meter.hot_keys();
    assert!(hot.len() == 1 && hot[0].prefix == prefix, "{hot:?}");
    let error = hot[0].rate.records.abs_diff(records_per_s);
    assert!(error <= records_per_s / 5, "{hot:?}");
}

#[test]
fn hot_key_is_found_among_distinct_keys_with_every_codec() {
    let mixed = |index: u64| {
        if index.is_multiple_of(4) {
            key("hot")
        } else {
            key(index)
        }
    };
    for codec in [
        Codec::None,
        Codec::Gzip,
        Codec::Snappy,
        Codec::Lz4,
        Codec::Zstd,
    ] {
        let small = measure(500, |at| {
            batch(codec, 50, (at * 128..).take(128).map(mixed))
        });
        assert_only_hot_key(&small, b"hot", 1_600);
        // Only the start of these batches is decompressed.
        let large = batch(codec, 1_000, (0..900).map(mixed));
        assert_only_hot_key(&measure(100, |_| large.clone()), b"hot", 2_250);
    }
    let single = measure(8_000, |at| batch(Codec::None, 1_000, [mixed(at)]));
    assert_only_hot_key(&single, b"hot", 200);
}

#[test]
fn estimate_does_not_depend_on_the_batch_sizes_of_other_producers() {
    let meter = measure(10_100, |at| match at % 101 {
        0 => batch(Codec::None, 1_000, (0..100).map(|_| key("hot"))),
        _ => batch(Codec::None, 1_000, [key(at)]),
    });
    assert_only_hot_key(&meter, b"hot", 1_000);
}

#[test]
fn key_with_few_large_records_is_hot() {
    let meter = measure(1_000, |at| match at % 50 {
        0 => batch(Codec::None, 500_000, [key("hot")]),
        _ => batch(Codec::None, 10, (at * 20..).take(20).map(key)),
    });
    assert_only_hot_key(&meter, b"hot", 2);
}

#[test]
fn uniform_absent_and_slow_keys_are_not_hot() {
    let uniform = |at: u64| {
        batch(
            Codec::None,
            1_000,
            (at * 10..).take(10).map(|index| key(index % 37)),
        )
    };
    assert_eq!(measure(2_000, uniform).hot_keys(), []);
    let unkeyed = batch(Codec::None, 1_000, vec![None; 10]);
    assert_eq!(measure(2_000, |_| unkeyed.clone()).hot_keys(), []);
    let slow = batch(Codec::None, 1_000, [key("only")]);
    assert_eq!(measure(500, |_| slow.clone()).hot_keys(), []);
}

#[test]
fn long_keys_are_truncated_but_not_confused() {
    let long = |suffix: u64| Some([&[0xff; 992][..], &suffix.to_be_bytes()].concat());
    let meter = measure(8_000, |at| batch(Codec::None, 0, [long(at * (at % 2))]));
    assert_only_hot_key(&meter, &[0xff; 128], 400);
    assert_eq!(meter.hot_keys()[0].key_bytes, 1_000);
}

#[test]
fn sampling_stops_when_the_budget_of_the_core_is_spent() {
    let mut meter = LoadMeter::default();
    let mut pacer = Pacer::default();
    let batches = batch(Codec::Gzip, 1_000, (0..900).map(key));
    let sampled = core::cell::Cell::new(0);
    let count = || {
        sampled.set(sampled.get() + 1);
        true
    };
    for ms in 0..1_000 {
        meter.sample_keys(&batches, count, &mut pacer, Monotonic(ms * 1_000));
    }
    assert!((5..=20).contains(&sampled.get()), "{sampled:?}");
}

#[test]
fn idle_window_releases_the_meter() {
    let batches = batch(Codec::None, 10_000, [key("hot")]);
    let mut meter = measure(1_000, |_| batches.clone());
    assert_eq!(meter.load(), 100 * (batches.bytes().len() as u64 + 100));
    meter.tick(Monotonic(0).plus_ms(2 * WINDOW_MS - 1));
    assert_eq!(meter.hot_keys().len(), 1);
    meter.tick(Monotonic(0).plus_ms(2 * WINDOW_MS));
    assert!(meter.0.is_none());
}

#[test]
fn report_lists_the_busiest_leaders_and_bounds_the_others() {
    let id = |index| PartitionId {
        topic: TopicId([1; 16]),
        partition: PartitionIndex(index),
    };
    let replica = |index, load, role| ReplicaLoad {
        partition: id(index),
        load,
        role,
    };
    let replicas = [
        replica(900, 5, ReportedRole::Leader),
        replica(901, 70_000, ReportedRole::Other),
    ];
    let mut report = BrokerLoad::of_core(replicas.into_iter());
    assert_eq!((report.led, report.of_leader(id(900))), (5, 0));
    let busy =
        (0..300).map(|index| replica(index, 10_000 + u64::from(index), ReportedRole::Leader));
    report.append(BrokerLoad::of_core(busy));
    assert_eq!(report.cores, [70_005, report.led - 5]);
    assert_eq!(report.leaders.len(), LEADERS_REPORTED_MAX);
    assert_eq!(
        [299, 0].map(|index| report.of_leader(id(index))),
        [10_299, 10_044]
    );
}
