//! Randomized crash tests of a replica that alternates between leader and follower.

use std::collections::BTreeSet;
use std::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::{LeaderEpoch, Offset};

use super::crashes::{random_batch, random_settings};
use super::harness::Harness;
use super::rng::Rng;
use crate::{EpochStart, LogPhase, LogStart};

/// State that an acknowledgment or election response may depend on, minus later explicit removals.
#[derive(Debug, Default)]
struct Guarantees {
    promised: LeaderEpoch,
    durable_end: Offset,
    entries: BTreeSet<(u32, u64)>,
}

impl Guarantees {
    fn observe(&mut self, harness: &Harness) {
        let log = &harness.log;
        self.promised = self.promised.max(log.durable_promise());
        if log.phase() != LogPhase::Ready {
            return;
        }
        self.durable_end = self.durable_end.max(log.durable_end());
        let newest = log.durable_epoch();
        let entries = log.history().filter(|entry| Some(entry.epoch) == newest);
        self.entries
            .extend(entries.map(|entry| (entry.epoch.get(), entry.first_offset.get())));
    }

    fn truncate(&mut self, end: u64) {
        self.durable_end = self.durable_end.min(Offset(end));
        self.entries.retain(|(_, first)| *first <= end);
    }

    fn check(&self, harness: &mut Harness, seed: u64) {
        let log = &harness.log;
        assert_eq!(
            log.phase(),
            LogPhase::Ready,
            "seed {seed}: {:?}",
            harness.progress
        );
        assert!(
            log.promised() >= self.promised,
            "seed {seed}: promise was lost"
        );
        assert!(
            log.end() >= self.durable_end,
            "seed {seed}: durable batches were lost"
        );
        assert_eq!(log.end(), log.durable_end(), "seed {seed}");
        let history = harness.history();
        // Advancing the log start prunes older entries.
        let oldest = history.first().map_or(0, |(epoch, _)| *epoch);
        for entry in &self.entries {
            let is_present = history.contains(entry) || entry.0 <= oldest;
            assert!(
                is_present,
                "seed {seed}: {entry:?} is missing from {history:?}"
            );
        }
        harness.appended.split_off(&harness.log.end().get());
        harness.durable = harness.log.end();
        harness.assert_contents_from(harness.log.start().get());
    }
}

fn batches(rng: &mut Rng) -> Vec<Bytes> {
    (0..1 + rng.below(3))
        .map(|_| random_batch(rng, None))
        .collect()
}

fn truncate(harness: &mut Harness, guarantees: &mut Guarantees, rng: &mut Rng) {
    // A replica never truncates below its high watermark, which is at or above the log start.
    let start = harness.log.requested_start().get();
    let to = start + rng.below(harness.log.end().get() - start + 1);
    let boundary = harness.appended.range(..=to).next_back();
    guarantees.truncate(boundary.map_or(to, |(boundary, _)| *boundary));
    harness.truncate(to);
}

fn reset(harness: &mut Harness, guarantees: &mut Guarantees, rng: &mut Rng) {
    let offset = rng.below(harness.log.end().get() + 40);
    let epoch = LeaderEpoch(rng.below(u64::from(harness.log.promised().get()) + 1) as u32);
    let start = LogStart {
        offset: Offset(offset),
        epoch: Some(epoch),
    };
    let history = [EpochStart {
        epoch,
        first_offset: Offset(rng.below(offset + 1)),
    }];
    let snapshot = Bytes::from_static([&b"new"[..], b""][rng.below(2) as usize]);
    guarantees.truncate(0);
    guarantees.entries.clear();
    harness.call(|log, _, queue| log.reset(start, &history, snapshot, 5, queue));
}

/// Acts as the leader of the last promised epoch.
fn lead(harness: &mut Harness, rng: &mut Rng) {
    let promised = harness.log.promised();
    if harness.log.epoch() == Some(promised) {
        harness.append(&batches(rng));
    } else if harness.log.is_settled() {
        harness.begin_epoch(promised.get());
    }
}

fn follow(harness: &mut Harness, guarantees: &mut Guarantees, rng: &mut Rng) {
    let end = harness.log.end();
    let newest = harness.history().last().copied();
    let next = newest.map_or(1, |(epoch, _)| epoch + 1 + rng.below(2) as u32);
    let can_add_epoch = end == harness.log.durable_end() && next <= harness.log.promised().get();
    match newest {
        Some((epoch, first)) if first == end.get() && rng.one_in(4) => {
            guarantees.entries.remove(&(epoch, first));
            harness.remove_epochs(&[epoch]);
        }
        _ if can_add_epoch && rng.one_in(2) => harness.append_epoch_entry(next, end.get()),
        Some(_) => harness.append_replicated(&batches(rng)),
        None => {}
    }
}

fn run_workload(harness: &mut Harness, guarantees: &mut Guarantees, rng: &mut Rng) {
    let mut is_leader = false;
    let mut is_resetting = false;
    for _ in 0..rng.below(150) {
        harness.now_ms += rng.below(50);
        let is_ready = harness.log.phase() == LogPhase::Ready;
        is_resetting &= !is_ready;
        match rng.below(16) {
            0 if rng.one_in(2) => {
                is_leader = rng.one_in(2);
                let promised = harness.log.promised().get();
                harness.promise(promised + 1 + rng.below(2) as u32);
            }
            1..6 if is_ready && is_leader => lead(harness, rng),
            1..6 if is_ready => follow(harness, guarantees, rng),
            6 if rng.one_in(3) && !is_resetting => {
                is_leader = false;
                truncate(harness, guarantees, rng);
            }
            7 if is_ready && rng.one_in(8) => {
                is_leader = false;
                is_resetting = true;
                reset(harness, guarantees, rng);
            }
            8 if rng.one_in(3) => {
                harness.call(|log, _, queue| log.checkpoint(Bytes::from_static(b"table"), queue));
            }
            9 if rng.one_in(3) => {
                let start = rng.below(harness.log.durable_end().get() + 1);
                let start = harness.appended.range(..=start).next_back();
                let start = Offset(start.map_or(0, |(boundary, _)| *boundary));
                harness.call(|log, now, queue| {
                    log.tick(now, queue);
                    log.delete_before(start, queue);
                });
            }
            _ if !harness.disk.pending.is_empty() => {
                let index = rng.below(harness.disk.pending.len() as u64) as usize;
                harness.complete(index);
            }
            _ => {}
        }
        guarantees.observe(harness);
        let phase = harness.log.phase();
        assert!(matches!(phase, LogPhase::Ready | LogPhase::Truncating));
    }
}

#[test]
fn reported_state_survives_random_crashes() {
    for seed in 0..600 {
        let mut rng = Rng::new(50_000 + seed);
        let mut harness = Harness::new(random_settings(&mut rng));
        harness.call(|log, _, queue| log.initialize(queue));
        harness.run();
        let mut guarantees = Guarantees::default();
        for _ in 0..5 {
            run_workload(&mut harness, &mut guarantees, &mut rng);
            if rng.one_in(4) {
                harness.stop(b"table");
            }
            harness.disk.crash(&mut rng);
            harness = harness.reopen();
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
            guarantees.check(&mut harness, seed);
            guarantees.observe(&harness);
        }
    }
}
