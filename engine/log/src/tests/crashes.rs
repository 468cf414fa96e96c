//! Randomized crash tests.

use std::vec::Vec;

use bytes::Bytes;
use corelog_batch::Codec;

use super::harness::{Harness, batch, batch_of, settings};
use super::rng::Rng;
use crate::{LogPhase, LogSettings, StepBytes};

pub fn random_settings(rng: &mut Rng) -> LogSettings {
    LogSettings {
        segment_bytes_max: [20_000, 100_000, 1 << 20][rng.below(3) as usize],
        writes_in_flight_max: 1 + rng.below(4) as usize,
        write_bytes_max: [4_096, 16_384, 1 << 20][rng.below(3) as usize],
        parallel_bytes_min: [1, 10_000, 1 << 20][rng.below(3) as usize],
        extend_below_bytes: [0, 10_000, usize::MAX][rng.below(3) as usize],
        extend_bytes: StepBytes {
            min: 4_096,
            max: 65_536,
        },
        reserve_bytes: StepBytes {
            min: 4_096,
            max: 131_072,
        },
        ..settings()
    }
}

/// Generates a batch. With a fixed `value_bytes`, stale batches line up exactly with later batch
/// boundaries.
pub fn random_batch(rng: &mut Rng, value_bytes: Option<usize>) -> Bytes {
    if let Some(value_bytes) = value_bytes {
        return batch(value_bytes, rng.below(256) as u8);
    }
    let records = 1 + rng.below(3) as usize;
    let value_bytes = match rng.below(10) {
        0 => 40_000,
        1..4 => 3_000,
        _ => 100,
    };
    let fill = rng.below(256) as u8;
    let value: Vec<u8> = (0..1 + rng.below(value_bytes))
        .map(|index| fill.wrapping_add(index as u8))
        .collect();
    let timestamps: Vec<i64> = (0..records).map(|_| rng.below(10_000) as i64).collect();
    batch_of(Codec::None, &timestamps, &value)
}

/// Runs appends, checkpoints and disk completions in random order.
fn run_workload(harness: &mut Harness, rng: &mut Rng, value_bytes: Option<usize>) {
    let epoch = harness.log.epoch().map_or(1, |epoch| epoch.get() + 1);
    if rng.one_in(2) || epoch == 1 {
        harness.begin_epoch(epoch);
    }
    for _ in 0..rng.below(120) {
        harness.now_ms += rng.below(50);
        match rng.below(12) {
            0..4 if harness.log.phase() == LogPhase::Ready => {
                let batches: Vec<Bytes> = (0..1 + rng.below(3))
                    .map(|_| random_batch(rng, value_bytes))
                    .collect();
                harness.append(&batches);
            }
            4 if rng.one_in(3) => {
                harness.call(|log, _, queue| log.checkpoint(Bytes::from_static(b"table"), queue));
            }
            5 if rng.one_in(4) => {
                harness.call(|log, now, queue| log.tick(now, queue));
            }
            _ if !harness.disk.pending.is_empty() => {
                let index = rng.below(harness.disk.pending.len() as u64) as usize;
                harness.complete(index);
            }
            _ => {}
        }
        assert_eq!(
            harness.log.phase(),
            LogPhase::Ready,
            "{:?}",
            harness.progress
        );
    }
}

/// Asserts that all batches reported durable survived, and that all recovered batches match the
/// appended ones.
fn check(harness: &mut Harness, seed: u64) {
    assert_eq!(
        harness.log.phase(),
        LogPhase::Ready,
        "seed {seed}: {:?}",
        harness.progress
    );
    let end = harness.log.end();
    assert!(
        end >= harness.durable,
        "seed {seed}: acknowledged batches were lost"
    );
    assert_eq!(end, harness.log.durable_end());
    harness.appended.split_off(&end.get());
    harness.durable = end;
    let start = harness.log.start().get();
    harness.assert_contents_from(start);
}

#[test]
fn acknowledged_batches_survive_crashes_at_any_moment() {
    for seed in 0..400 {
        let mut rng = Rng::new(seed);
        let mut harness = Harness::new(random_settings(&mut rng));
        let value_bytes =
            [None, None, Some(30), Some(300), Some(5_000), Some(30_000)][rng.below(6) as usize];
        for _ in 0..6 {
            run_workload(&mut harness, &mut rng, value_bytes);
            if rng.one_in(4) {
                harness.stop(b"table");
            }
            harness.disk.crash(&mut rng);
            harness = harness.reopen();
            // Also crash during recovery.
            while rng.one_in(3) {
                for _ in 0..rng.below(10) {
                    if !harness.disk.pending.is_empty() {
                        let index = rng.below(harness.disk.pending.len() as u64) as usize;
                        harness.complete(index);
                    }
                }
                harness.disk.crash(&mut rng);
                harness = harness.reopen();
            }
            harness.run();
            check(&mut harness, seed);
        }
    }
}
