//! Random workloads with small limits, reordered and failed calls, retention and failovers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;

use corelog_batch::{BatchBuilder, BatchOptions, Codec};

use super::*;
use crate::encoding::encode;
use crate::share::tables::Tables;
use crate::share::tables::entry::Order;
use crate::tests::rng::Rng;

/// The durable state and the ready queues.
fn describe(partition: &SharePartition) -> String {
    let Tables {
        window,
        parked,
        lanes,
        recent,
        dead_letters,
        ..
    } = &*partition.state;
    let progress = &partition.state.progress;
    let rows = window
        .rows_from(0)
        .map(|(offset, row)| (offset, row, encode(&window.phase(offset), 0)));
    format!(
        "{:?}",
        (
            (
                progress,
                admin::status(&partition.state),
                &partition.outbox.state
            ),
            Vec::from_iter(rows),
            BTreeSet::from_iter(window.ready().map(|row| row.0)),
            Vec::from_iter(parked.rows_from(0).map(|row| (row, parked.history(row.0)))),
            BTreeSet::from_iter(parked.ready().map(|row| row.0)),
            Vec::from_iter(parked.failures_from(0)),
            Vec::from_iter(lanes.chunks_from(Default::default())),
            &recent.by_sequence,
            (&dead_letters.pending, &dead_letters.per_second),
        )
    )
}

struct Workload {
    world: World,
    rng: Rng,
    has_retention: bool,
    /// Whether the contract changes. An unordered group could redrive a skipped message, so redrives end with the first skip.
    changes_contract: bool,
    /// The key and the delivery time of each message.
    published: Vec<(Option<String>, u64)>,
    /// The offsets that are neither acknowledged nor skipped.
    unfinished: BTreeSet<u64>,
    /// The offsets that their successors may overtake, because a delay does not hold back a key.
    reminders: BTreeSet<u64>,
    held: Vec<Delivery>,
    /// The latest delivery of each key.
    latest: BTreeMap<String, Delivery>,
}

impl Workload {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut world = World::new(if rng.one_in(2) {
            Contract::PauseKey
        } else {
            rng.pick(&CONTRACTS)
        });
        world.settings = ShareSettings {
            window_messages_max: rng.pick(&[1, 8, 1_000]),
            chunk_bytes: rng.pick(&[1, 1_000, 10_000]),
            outage_failures: 3,
            outage_messages_max: rng.pick(&[2, 1_000]),
            ready_messages: rng.pick(&[1, 100]),
            parked_max: rng.pick(&[1, 10, 1_000, 1_000]),
            dead_letters_pending_max: rng.pick(&[1, 100]),
            redriven_ready_max: rng.pick(&[1, 100]),
            recent_settlements_max: rng.pick(&[1, 8]),
            buffer_bytes: rng.pick(&[1, 4_000, 1 << 20]),
            read_bytes: rng.pick(&[1, 500, 10_000]),
            copy_reads_max: rng.pick(&[1, 4]),
            append_bytes: rng.pick(&[1, 300, 10_000]),
            snapshot_bytes: rng.pick(&[1, 3_000]),
            work_bytes: rng.pick(&[1, 1_000, 100_000]),
            scan_records: rng.pick(&[1, 5, 100]),
            ..ShareSettings::default()
        };
        world.memory_bytes_max = rng.pick(&[0, 5_000, 1 << 20, 1 << 20]);
        world.request.bytes_max = rng.pick(&[150, 1 << 20]);
        world.policy.waits_at_gap = rng.one_in(2);
        world.policy.delay_holds_key = rng.one_in(2);
        world.policy.outage_ms_max = rng.pick(&[0, 5_000]);
        world.fail_over();
        Self {
            world,
            has_retention: rng.one_in(3),
            changes_contract: false,
            rng,
            published: Vec::new(),
            unfinished: BTreeSet::new(),
            reminders: BTreeSet::new(),
            held: Vec::new(),
            latest: BTreeMap::new(),
        }
    }

    fn step(&mut self) {
        let Self { world, rng, .. } = self;
        match rng.below(100) {
            0..4 => self.publish(),
            4..24 => self.lease(),
            24..50 if !self.held.is_empty() => {
                let delivery = self
                    .held
                    .swap_remove(rng.below(self.held.len() as u64) as usize);
                let outcomes = [
                    release(),
                    nack(ErrorClass::Transient, Some(0)),
                    reject(),
                    Outcome::Return,
                    Outcome::Defer(500),
                    Outcome::Extend(100),
                ];
                let outcome = outcomes.get(rng.below(13) as usize).cloned();
                self.settle(&delivery, outcome.unwrap_or(Outcome::Ack));
            }
            50..58 => world.advance_clock(rng.skewed(3_000)),
            58 => world.fail_over(),
            59 if !self.changes_contract || world.status().totals.skipped == 0 => {
                world.start_redrive()
            }
            60 => self.skip(),
            61 if self.has_retention => {
                world.source.start += rng
                    .skewed(world.source.end - world.source.start)
                    .min(world.source.end - world.source.start)
            }
            64 if self.has_retention && rng.one_in(4) => {
                let purge = ShareAction::Purge(Offset(world.source.start), None);
                world.handle(purge).unwrap();
            }
            62 => world.is_congested = rng.one_in(4),
            63 => world.run(),
            68 => _ = world.handle(ShareAction::RetryNow(None, Offset::ZERO)),
            67 => world.policy.backoff_ms = rng.pick(&[100, 1_000]),
            65 if self.changes_contract => {
                world.set_contract(rng.pick(&CONTRACTS));
                // An empty log is replayed with the new order, which the live state takes on in a poll.
                world.advance_clock(0);
            }
            _ if !world.calls.is_empty() => {
                let (token, target, request) = world
                    .calls
                    .swap_remove(rng.below(world.calls.len() as u64) as usize);
                match world.execute(target, &request) {
                    _ if rng.one_in(30) => world.call(|partition, cx| {
                        partition.on_response(token, Err(Rejection::RequestTimedOut), cx)
                    }),
                    Some(result) => {
                        world.call(|partition, cx| partition.on_response(token, result, cx))
                    }
                    None => world.calls.push((token, target, request)),
                }
            }
            _ => world.advance_clock(1),
        }
    }

    fn publish(&mut self) {
        let Self { world, rng, .. } = self;
        let records = Vec::from_iter((0..rng.between(1, 12)).map(|_| {
            let key = rng.pick(&["a", "a", "a", "b", "b", "c", "d", "e", "."]);
            (
                key.to_string(),
                if rng.one_in(8) { rng.below(5_000) } else { 0 },
            )
        }));
        for (key, delay_ms) in &records {
            let key = (key != ".").then(|| key.clone());
            let offset = self.published.len() as u64;
            self.unfinished.insert(offset);
            if *delay_ms > 0 && !world.policy.delay_holds_key {
                self.reminders.insert(offset);
            }
            self.published.push((key, world.now.wall.0 + delay_ms));
        }
        world.batch_options.codec = rng.pick(&[Codec::None, Codec::Snappy]);
        world.publish_delayed(records);
    }

    /// Identifies the ordered sequence of the message at `offset`, if it belongs to one.
    fn sequence(&self, offset: u64) -> Option<String> {
        let state = &self.world.partition.as_ref().unwrap().state;
        match self.world.policy.contract {
            Contract::PausePartition if state.progress.order != Order::Key => Some(String::new()),
            // A partition that defers the change still has key order.
            Contract::PauseKey | Contract::PausePartition => {
                self.published[offset as usize].0.clone()
            }
            _ => None,
        }
    }

    /// Whether the unfinished message at `offset` holds back its successors. A dead letter of an unordered partition does not.
    fn blocks(&self, offset: u64) -> bool {
        let state = &self.world.partition.as_ref().unwrap().state;
        (!self.changes_contract || state.has_row(offset)) && !self.reminders.contains(&offset)
    }

    fn lease(&mut self) {
        for delivery in self.world.lease(self.rng.between(1, 6) as u32) {
            let offset = delivery.offset();
            let due_ms = self.published[offset as usize].1;
            assert!(self.unfinished.contains(&offset), "{offset} was finished");
            assert!(due_ms <= self.world.now.wall.0, "{offset} is early");
            if let Some(name) = self.sequence(offset) {
                let mut earlier = self
                    .unfinished
                    .range(self.world.source.start.min(offset)..offset)
                    .filter(|earlier| self.blocks(**earlier));
                assert_eq!(
                    earlier.find(|earlier| self.sequence(**earlier).as_ref() == Some(&name)),
                    None,
                    "overtaken by {offset}"
                );
                if !self.changes_contract
                    && let Some(previous) = self.latest.insert(name, delivery.clone())
                {
                    assert!(previous.offset() <= offset || self.reminders.contains(&offset));
                    assert_eq!(
                        self.world.try_settle(&previous, Outcome::Extend(100)),
                        Err(Rejection::StaleReceipt)
                    );
                }
            }
            self.held.push(delivery);
        }
    }

    fn settle(&mut self, delivery: &Delivery, outcome: Outcome) {
        if self.world.try_settle(delivery, outcome.clone()).is_ok() && outcome == Outcome::Ack {
            assert!(self.unfinished.remove(&delivery.offset()));
        }
    }

    fn skip(&mut self) {
        let paused = admin::list_paused(
            &self.world.partition.as_ref().unwrap().state,
            Offset::ZERO,
            3,
            self.world.now.wall.0,
        );
        let paused = (!paused.is_empty())
            .then(|| paused[self.rng.below(paused.len() as u64) as usize].clone());
        if let Some(paused) = paused
            && self
                .world
                .handle(ShareAction::Skip(paused.key, Some(paused.offset)))
                .is_ok()
            && paused.lost == 0
        {
            assert!(self.unfinished.remove(&paused.offset.0));
            if self.changes_contract {
                self.world.subscription.redrives.clear();
            }
        }
    }

    /// Checks the replay of the whole log, and of a random prefix that ends after the batches `before`.
    fn check_replay(&mut self, before: Range<usize>) {
        let world = &self.world;
        let after = self.world.retained_batches();
        let replayed = self.world.replayed_batches();
        let start = replayed
            .start
            .saturating_sub(self.rng.pick(&[0, 0, 1, 7, 30]));
        assert_eq!(
            describe(&world.load(start..after.end).unwrap()),
            describe(world.partition.as_ref().unwrap())
        );
        let end = self.rng.between(before.end as u64, after.end as u64) as usize;
        let ShareStatus {
            totals,
            unfinished,
            read_offset,
            ..
        } = world.load(before.start..end).unwrap().status();
        let counted = unfinished + totals.acked + totals.skipped + totals.expired;
        // A dead letter remains unfinished if it pauses a key.
        let dead = totals.dead_lettered - totals.redriven;
        let expected = match world.policy.contract {
            _ if self.changes_contract => counted..=counted + dead,
            Contract::PausePartition => counted..=counted,
            Contract::PauseKey => counted..=counted + dead,
            _ => counted + dead..=counted + dead,
        };
        assert!(
            expected.contains(&read_offset.0),
            "{read_offset} is not in {expected:?}"
        );
    }

    fn finish(&mut self) {
        self.world.is_congested = false;
        self.world.subscription.redrives.clear();
        for round in 0.. {
            let status = self.world.status();
            if status.start_offset.0 == self.world.source.end && status.dead_letters_pending == 0 {
                break;
            }
            assert!(
                round < 2_000,
                "{}",
                describe(self.world.partition.as_ref().unwrap())
            );
            self.world.sleep(500);
            self.skip();
            self.lease();
            while let Some(delivery) = self.held.pop() {
                self.settle(&delivery, Outcome::Ack);
            }
        }
        let dead = self.world.dead_offsets();
        let totals = self.world.status().totals;
        assert_eq!(dead.len() as u64, totals.dead_lettered);
        self.unfinished.retain(|offset| !dead.contains(offset));
        assert!(
            self.unfinished
                .iter()
                .all(|offset| *offset < self.world.source.start),
            "lost {:?}",
            self.unfinished
        );
        // A purge also removes redriven messages.
        let lost = self.unfinished.len() as u64;
        assert!(
            (lost..=lost + totals.redriven).contains(&totals.expired),
            "{lost} {totals:?}"
        );
    }
}

fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let factor = if std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1") {
        20
    } else {
        1
    };
    (0..count * factor).inspect(|seed| std::println!("seed {seed}"))
}

#[test]
fn replay_equals_the_live_state_and_every_message_finishes_in_order() {
    let mut truncated = 0;
    let mut redriven = 0;
    let mut expired = 0;
    for seed in seeds(100) {
        let mut workload = Workload::new(seed);
        workload.changes_contract = seed.is_multiple_of(4);
        for step in 0..800 {
            let before = workload.world.retained_batches();
            workload.step();
            if step % 50 == 0 || before.start != workload.world.retained_batches().start {
                workload.check_replay(before);
            }
        }
        truncated += u32::from(workload.world.log.start > 0);
        workload.finish();
        redriven += workload.world.status().totals.redriven;
        expired += workload.world.status().totals.expired;
    }
    assert!(redriven > 0 && expired > 0);
    assert!(truncated > 50, "only {truncated} runs truncated the log");
}

#[test]
fn corrupt_entries_with_valid_checksums_do_not_panic() {
    for seed in seeds(300) {
        let mut workload = Workload::new(seed);
        workload.changes_contract = seed.is_multiple_of(3);
        (0..300).for_each(|_| workload.step());
        let Workload {
            mut world, mut rng, ..
        } = workload;
        let batches = world.retained_batches();
        for (offsets, batch) in &mut world.log.batches[batches.clone()] {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            let corrupt = |_, original: &[u8]| {
                let mut bytes = original.to_vec();
                let at = rng.below(original.len() as u64) as usize;
                match rng.below(12) {
                    0 => bytes[at] = rng.skewed(255) as u8,
                    1 => drop(bytes.splice(
                        at..=at,
                        encode(&rng.pick(&[u32::MAX.into(), u64::MAX >> 1, u64::MAX]), 0),
                    )),
                    _ => {}
                }
                let value = if Entry::parse(&bytes).is_ok() {
                    &bytes[..]
                } else {
                    original
                };
                builder
                    .append(0, None, Some(value), &[])
                    .map(drop)
                    .map_err(|error| error.to_string())
            };
            read_records(batch, |_| true, corrupt).unwrap();
            let mut bytes = builder.build().unwrap();
            corelog_batch::stamp(&mut bytes, offsets.start as i64, 0);
            *batch = bytes.freeze();
        }
        let Ok(partition) = world.load(batches) else {
            continue;
        };
        world.partition = Some(partition);
        world.publish_error = Some(Rejection::NotLeader);
        world.calls.clear();
        let request = LeaseRequest {
            messages_max: 5,
            ..world.request
        };
        for _ in 0..30 {
            world.call(|partition, cx| {
                (
                    partition.lease(&request, Recipient::default(), cx),
                    partition.status(),
                )
            });
            for (token, target, request) in core::mem::take(&mut world.calls) {
                let result = world
                    .execute(target, &request)
                    .unwrap_or(Err(Rejection::RequestTimedOut));
                world.call(|partition, cx| partition.on_response(token, result, cx));
            }
            world.advance_clock(1_000);
        }
        world
            .handle(ShareAction::ListPaused(Offset::ZERO, 100))
            .unwrap();
        world.handle(ShareAction::ResetShare(Offset(20))).unwrap();
    }
}

#[test]
fn log_with_an_unknown_format_or_without_its_beginning_is_rejected() {
    assert!(Entry::parse(&[3, 0]).unwrap_err().contains("format 3"));
    let mut world = World::new(Contract::DeadLetter);
    world.publish("a");
    world.drain(Outcome::Ack);
    assert!(
        world
            .load(1..2)
            .unwrap_err()
            .contains("no complete snapshot")
    );
}
