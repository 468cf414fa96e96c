//! The retry logs of a topic that doubles its partitions. Partition `p` of `n` is the source of partition `p + n`.

use super::*;
use crate::share::{CallResponse, ShareCall, SourcePosition};

/// Long enough for several rounds of queries, and shorter than a lease.
const ROUNDS_MS: u64 = 1_000;

struct Topic {
    partitions: Vec<World>,
    /// The end offsets of all partitions at each cutover.
    cutovers: Vec<Vec<u64>>,
    /// The partition whose retry log does not respond.
    unreachable: Option<usize>,
}

impl Topic {
    fn new(first: World) -> Self {
        Self {
            partitions: vec![first],
            cutovers: Vec::new(),
            unreachable: None,
        }
    }

    /// A topic with one partition, in which each of these keys is paused.
    fn with_paused_keys(keys: &str) -> Self {
        let mut world = World::new(Contract::PauseKey);
        world.publish(keys);
        world.drain(reject());
        Self::new(world)
    }

    fn grow(&mut self) {
        let ends = Vec::from_iter(self.partitions.iter().map(|world| world.source.end));
        for index in ends.len()..2 * ends.len() {
            let mut world = World::new(self.partitions[0].policy.contract);
            world.settings = self.partitions[0].settings.clone();
            world.log_id.partition.0 = index as u32;
            self.cutovers.iter().for_each(|ends| world.grow(ends));
            self.partitions.push(world);
        }
        for world in &mut self.partitions {
            world.grow(&ends);
        }
        self.cutovers.push(ends);
    }

    /// Lets a partition and its sources respond to each other until it waits for time.
    fn exchange(&mut self, index: usize) {
        loop {
            let world = &mut self.partitions[index];
            world.availability();
            world.run();
            let mut queries = world.calls.extract_if(.., |(_, _, request)| {
                matches!(request, ShareCall::Share(..))
            });
            let query = queries.next();
            drop(queries);
            let Some((token, target, ShareCall::Share(action))) = query else {
                return;
            };
            let source = target.partition.0 as usize;
            let result = if self.unreachable == Some(source) {
                Err(Rejection::NotLeader)
            } else {
                self.partitions[source].handle(action)
            };
            let result = result.map(|response| CallResponse::Share(response.into()));
            self.partitions[index].call(|partition, cx| partition.on_response(token, result, cx));
        }
    }

    /// Acknowledges the messages that a partition delivers within [`ROUNDS_MS`], and returns their offsets.
    fn drain(&mut self, index: usize) -> Vec<u64> {
        let mut delivered = Vec::new();
        for _ in 0..ROUNDS_MS / 20 {
            self.exchange(index);
            delivered.extend(self.partitions[index].drain(Outcome::Ack));
            self.partitions[index].sleep(20);
        }
        delivered
    }

    /// The first blocked offset of each held key, and the partition and offset that it waits for.
    fn held(&mut self, index: usize) -> Vec<[u64; 3]> {
        let listed = self.partitions[index].handle(ShareAction::ListPaused(Offset(0), 100));
        let Ok(ShareResponse::ListPaused(keys)) = listed else {
            panic!("{listed:?}")
        };
        let held = keys.iter().filter_map(|key| {
            let SourcePosition { partition, offset } = key.waits_for?;
            Some([key.offset.0, partition.0.into(), offset.0])
        });
        held.collect()
    }
}

#[test]
fn added_partition_waits_for_a_source_that_is_not_ordered_yet() {
    let mut source = World::new(Contract::DeadLetter);
    source.publish("a");
    let [leased] = source.expect([0]);
    // The rows keep their order for as long as nothing can be written.
    source.is_congested = true;
    source.set_contract(Contract::PauseKey);
    let mut topic = Topic::new(source);
    topic.grow();
    topic.partitions[1].publish("ab");
    assert!(topic.drain(1).is_empty());

    topic.partitions[0].is_congested = false;
    topic.partitions[0].settle([&leased], release());
    topic.partitions[0].run();
    assert_eq!(topic.drain(1), [1]);
    assert_eq!(topic.held(1), [[0, 0, 0]]);
}

#[test]
fn unfinished_keys_of_a_source_hold_back_only_themselves() {
    for handover_keys_max in [1, 2, 1_024] {
        let mut source = World::new(Contract::PauseKey);
        source.settings.handover_keys_max = handover_keys_max;
        source.publish("prlf");
        source.publish_delayed([("d".into(), 5_000)]);
        let [paused, retried, leased, finished] = source.expect([0, 1, 2, 3]);
        source.settle([&paused], reject());
        source.settle([&retried], release());
        source.settle([&finished], Outcome::Ack);
        let mut topic = Topic::new(source);
        topic.grow();
        topic.partitions[1].publish("prldfx.p");
        assert_eq!(topic.drain(1), [4, 5, 6]);
        assert_eq!(topic.held(1), [[0, 0, 0], [1, 0, 1], [2, 0, 2], [3, 0, 4]]);
        let status = topic.partitions[1].status();
        assert_eq!((status.held_keys, status.unfinished), (4, 5));
        assert_eq!(status.stall, None);

        topic.partitions[0].settle([&leased], Outcome::Ack);
        assert_eq!(topic.drain(1), [2]);
        topic.partitions[0].sleep(1_000);
        assert_eq!(topic.drain(0), [1]);
        assert_eq!(topic.drain(1), [1]);
        topic.partitions[0].sleep(5_000);
        assert_eq!(topic.drain(0), [4]);
        assert_eq!(topic.drain(1), [3]);
        assert_eq!(topic.partitions[1].skip("p"), Err(Rejection::NotPaused));
        topic.partitions[0].skip("p").unwrap();
        assert_eq!(topic.drain(1), [0, 7]);
        assert_eq!(topic.partitions[1].status().held_keys, 0);
    }
}

#[test]
fn redriven_key_is_held_until_its_backlog_in_the_source_is_finished() {
    let mut topic = Topic::with_paused_keys("aaa");
    topic.grow();
    topic.partitions[1].publish("a");
    topic.partitions[0].start_redrive();
    topic.partitions[0].sleep(100);
    for offset in 0..3 {
        assert!(topic.drain(1).is_empty());
        let delivery = topic.partitions[0].expect([offset]);
        assert!(topic.drain(1).is_empty());
        assert_eq!(topic.held(1), [[0, 0, offset]]);
        topic.partitions[0].settle(&delivery, Outcome::Ack);
    }
    assert_eq!(topic.drain(1), [0]);
}

#[test]
fn held_keys_survive_failovers_and_snapshots() {
    let mut topic = Topic::with_paused_keys("a");
    topic.partitions[0].settings.snapshot_bytes = 1;
    topic.grow();
    topic.partitions[1].publish("a");
    assert!(topic.drain(1).is_empty());
    let held_at = topic.partitions[1].log.end;
    topic.partitions[1].publish(&"b".repeat(300));
    assert_eq!(topic.drain(1).len(), 300);
    assert!(topic.partitions[1].log.start > held_at);

    topic.partitions.iter_mut().for_each(World::fail_over);
    topic.unreachable = Some(0);
    topic.partitions[1].publish("ca");
    assert!(topic.drain(1).is_empty());
    assert_eq!(topic.held(1), [[0, 0, 0]]);
    topic.unreachable = None;
    assert_eq!(topic.drain(1), [301]);
    topic.partitions[0].skip("a").unwrap();
    assert_eq!(topic.drain(1), [0, 302]);
}

#[test]
fn key_waits_for_every_partition_that_had_it() {
    let mut topic = Topic::with_paused_keys("ab");
    topic.grow();
    topic.partitions[1].publish("bc");
    topic.exchange(1);
    assert_eq!(topic.partitions[1].drain(reject()), [1]);
    topic.grow();
    topic.partitions[3].publish("abcd");
    assert_eq!(topic.drain(3), [3]);
    assert_eq!(topic.held(3), [[0, 0, 0], [1, 0, 1], [2, 1, 1]]);

    topic.partitions[0].skip("a").unwrap();
    topic.partitions[0].skip("b").unwrap();
    assert_eq!(topic.drain(3), [0]);
    assert_eq!(topic.held(3), [[1, 1, 0], [2, 1, 1]]);
    assert_eq!(topic.drain(1), [0]);
    assert_eq!(topic.drain(3), [1]);
}

#[test]
fn partition_waits_while_its_source_is_unread() {
    let mut topic = Topic::new(World::new(Contract::PauseKey));
    topic.partitions[0].publish("aa");
    topic.partitions[0].fail_over();
    topic.grow();
    topic.partitions[1].publish("ba");
    assert!(topic.drain(1).is_empty());
    let status = topic.partitions[1].status();
    assert_eq!(status.stall, Some(Stall::Draining));
    assert_eq!(status.waits_for.unwrap().offset, Offset(2));
    topic.partitions[0].expect([0]);
    assert_eq!(topic.drain(1), [0]);
}

#[test]
fn resets_check_the_sources_again() {
    let mut topic = Topic::with_paused_keys("a");
    topic.grow();
    topic.partitions[1].publish("ab");
    assert_eq!(topic.drain(1), [1]);
    let reset = |world: &mut World, offset| {
        world
            .handle(ShareAction::ResetShare(Offset(offset)))
            .unwrap();
    };
    reset(&mut topic.partitions[0], 1);
    assert_eq!(topic.drain(1), [0]);

    reset(&mut topic.partitions[0], 0);
    reset(&mut topic.partitions[1], 0);
    let replayed = topic.partitions[0].expect([0]);
    assert_eq!(topic.drain(1), [1]);
    topic.partitions[0].settle(&replayed, Outcome::Ack);
    assert_eq!(topic.drain(1), [0]);
}

#[test]
fn keys_that_were_admitted_without_a_check_are_held_only_if_unfinished() {
    for handover_keys_max in [1, 2, 1_024] {
        let mut topic = Topic::with_paused_keys("ad");
        topic.partitions[0].settings.handover_keys_max = handover_keys_max;
        topic.grow();
        // A retry log that has admitted its keys without a check, as after a reset of its source.
        let mut earlier = World::new(Contract::PauseKey);
        earlier.publish("abca");
        earlier.publish_delayed([("d".into(), 100)]);
        earlier.availability();
        earlier.run();
        let added = &mut topic.partitions[1];
        added.source = earlier.source;
        added.log = earlier.log;
        added.fail_over();
        added.publish("ea");
        assert_eq!(topic.drain(1), [1, 2, 5]);
        topic.partitions[1].fail_over();
        assert!(topic.drain(1).is_empty());
        assert_eq!(topic.held(1), [[0, 0, 0], [4, 0, 1]]);
        topic.partitions[0].skip("a").unwrap();
        assert_eq!(topic.drain(1), [0, 3, 6]);
    }
}

#[test]
fn reset_of_a_source_holds_released_keys_again() {
    for contract in [Contract::PauseKey, Contract::PausePartition] {
        let mut topic = Topic::new(World::new(contract));
        topic.partitions[0].publish("a");
        assert_eq!(topic.drain(0), [0]);
        topic.grow();
        topic.partitions[1].publish("aab");
        topic.exchange(1);
        let first = topic.partitions[1].fetch(1);
        topic.partitions[1].settle(&first, Outcome::Ack);

        let reset = ShareAction::ResetShare(Offset(0));
        topic.partitions[0].handle(reset).unwrap();
        topic.partitions[1]
            .handle(ShareAction::RecheckSources)
            .unwrap();
        topic.partitions[1].fail_over();
        let replayed = topic.partitions[0].expect([0]);
        let early = topic.drain(1);
        topic.partitions[0].settle(&replayed, Outcome::Ack);
        let expected = if contract == Contract::PauseKey {
            (vec![2], vec![1])
        } else {
            (vec![], vec![1, 2])
        };
        assert_eq!((early, topic.drain(1)), expected);
    }
}

#[test]
fn tombstone_that_a_reset_keeps_waits_for_the_replay_of_its_source() {
    for is_compacted in [false, true] {
        let mut topic = Topic::new(World::new(Contract::PauseKey));
        topic.partitions[0].publish("a");
        assert_eq!(topic.drain(0), [0]);
        topic.grow();
        // The retry log is written without a cutover, which would rule out compaction.
        let mut earlier = World::new(Contract::PauseKey);
        earlier.enable_compaction();
        earlier.publish("a");
        earlier.drain(reject());
        let mut builder = corelog_batch::BatchBuilder::new(earlier.batch_options);
        builder.append(1, Some(b"a"), None, &[]).unwrap();
        earlier.source.append(&builder.build().unwrap());
        earlier.expect([]);
        if is_compacted {
            (0..2).for_each(|offset| earlier.compact(offset));
        }
        let added = &mut topic.partitions[1];
        added.source = earlier.source;
        added.log = earlier.log;
        added.fail_over();
        // The replay of the source makes the added partition check its keys.
        topic.partitions[0]
            .handle(ShareAction::ResetShare(Offset(0)))
            .unwrap();
        let replayed = topic.partitions[0].expect([0]);
        assert!(topic.drain(1).is_empty());

        topic.partitions[1]
            .handle(ShareAction::ResetShare(Offset(0)))
            .unwrap();
        assert!(topic.drain(1).is_empty());
        topic.partitions[0].settle(&replayed, Outcome::Ack);
        assert_eq!(topic.drain(1), [0, 1][usize::from(is_compacted)..]);
    }
}

#[test]
fn one_blocked_key_never_keeps_a_source_from_its_cutover_offset() {
    let limits: [fn(&mut World); 4] = [
        |world| world.settings.window_messages_max = 4,
        |world| world.settings.parked_max = 8,
        |world| world.memory_bytes_max = 50_000,
        |world| world.is_over_quota = true,
    ];
    let key = "k".repeat(600);
    for limit in limits {
        // The first message is paused unless it has a delay.
        for (first_ms, later_ms) in [(0, 0), (0, 60_000), (60_000, 0), (60_000, 60_000)] {
            let mut source = World::new(Contract::PauseKey);
            limit(&mut source);
            source.publish_delayed([(key.clone(), first_ms)]);
            source.drain(reject());
            for _ in 0..100 {
                source.publish_delayed(vec![(key.clone(), later_ms); 20]);
            }
            source.publish("b");
            let mut topic = Topic::new(source);
            topic.grow();
            topic.partitions[1].publish_delayed([(key.clone(), 0), ("b".into(), 0)]);
            assert_eq!(topic.drain(0), [2_001]);
            assert_eq!(topic.drain(1), [1]);
            assert_eq!(topic.held(1), [[0, 0, 0]]);
        }
    }
}

#[test]
fn only_ordered_contracts_wait_for_a_source() {
    for contract in CONTRACTS {
        let mut topic = Topic::new(World::new(contract));
        topic.partitions[0].publish("a");
        topic.partitions[0].expect([0]);
        topic.grow();
        topic.partitions[1].publish("ab");
        let expected: &[u64] = match contract {
            Contract::DeadLetter | Contract::ConvergeByVersion => &[0, 1],
            Contract::PauseKey => &[1],
            Contract::PausePartition => &[],
        };
        assert_eq!(topic.drain(1), expected, "{contract:?}");
    }
}

#[test]
fn finished_key_is_not_redriven_after_it_has_moved() {
    let mut world = World::new(Contract::PauseKey);
    world.policy.pauses_after_last_attempt = false;
    world.publish("abcdefgh");
    world.drain(reject());
    assert_eq!(world.dead_offsets().len(), 8);
    // With metadata from before the cutover, the source could still redrive a moved key.
    let is_drained = ShareAction::IsDrained(Offset(8), crate::ids::PartitionIndex(1));
    assert_eq!(
        world.handle(is_drained.clone()),
        Ok(ShareResponse::IsDrained(false))
    );
    world.grow(&[8]);
    assert_eq!(world.handle(is_drained), Ok(ShareResponse::IsDrained(true)));

    world.start_redrive();
    (0..8).for_each(|_| world.sleep(100));
    // Partition 0 keeps "abce" with murmur2, "defg" with crc32, and "aceg" with fnv1a.
    assert_eq!(world.drain(Outcome::Ack), [4]);

    world.narrow_to(corelog_batch::KeyHash::Crc32);
    world.start_redrive();
    (0..8).for_each(|_| world.sleep(100));
    assert_eq!(world.drain(Outcome::Ack), [3, 5, 6]);
}
