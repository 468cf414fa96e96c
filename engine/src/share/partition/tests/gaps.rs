//! Sources with transactions and compaction.

use corelog_batch::transaction::EndMarker;
use corelog_batch::{BatchHeader, Codec, Compression, HEADER_BYTES, recompress, record_refs};

use super::*;
use crate::metadata::Isolation;
use crate::share::{InspectedMessage, Stage};

impl World {
    /// Publishes one batch in a transaction of producer 7.
    fn publish_in_transaction(&mut self, keys: &str) {
        let plain = self.batch_options;
        let options = &mut self.batch_options;
        options.producer_id = 7;
        options.producer_epoch = 0;
        options.base_sequence = 0;
        options.transactional = true;
        self.source.open_from.get_or_insert(self.source.end);
        self.publish(keys);
        self.batch_options = plain;
    }

    fn end_transaction(&mut self, is_commit: bool) {
        let log = &mut self.source;
        let serial = None;
        let offsets = log.open_from.take().unwrap()..log.end;
        if !is_commit {
            log.aborted.extend(offsets);
        }
        log.append(&EndMarker { is_commit, serial }.to_batch(7, 0, 1).unwrap());
    }

    /// Removes the record at `offset` from its batch.
    pub(super) fn compact(&mut self, offset: u64) {
        let index = self.source.index_of(offset);
        let batch = &mut self.source.batches[index].1;
        let mut header = BatchHeader::parse(batch).unwrap();
        let body = &batch[HEADER_BYTES..];
        let mut records = record_refs(&header, body);
        let mut start = 0;
        let mut kept = Vec::new();
        while let Some(record) = records.next() {
            let end = body.len() - records.remaining_bytes();
            if record.unwrap().offset(&header) != offset as i64 {
                kept.extend_from_slice(&body[start..end]);
            }
            start = end;
        }
        header.record_count -= 1;
        *batch = uncompressed(header, &kept);
    }
}

fn uncompressed(header: BatchHeader, body: &[u8]) -> Bytes {
    let codec = Codec::None;
    let level = None;
    recompress(header, body, Compression { codec, level })
        .unwrap()
        .freeze()
}

#[test]
fn read_committed_waits_for_open_transactions_and_skips_aborted_ones() {
    for contract in [Contract::DeadLetter, Contract::PauseKey] {
        let mut world = World::new(contract);
        world.policy.isolation = Isolation::ReadCommitted;
        world.publish("a");
        world.publish_in_transaction("bc");
        assert_eq!(world.drain(Outcome::Ack), [0]);
        assert_eq!(world.status().stall, None);
        world.end_transaction(false);
        world.publish_in_transaction("de");
        world.end_transaction(true);
        assert_eq!(world.drain(reject()), [4, 5]);
        assert_eq!(world.dead_offsets(), [4, 5]);
        let status = world.status();
        assert_eq!((status.read_offset.0, status.totals.expired), (7, 0));
    }
}

#[test]
fn isolation_level_applies_to_the_reads_after_its_change() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish_in_transaction("a");
    assert_eq!(world.drain(Outcome::Ack), [0]);
    world.policy.isolation = Isolation::ReadCommitted;
    world.publish_in_transaction("b");
    world.expect([]);
    world.end_transaction(false);
    world.publish("c");
    world.expect([3]);
}

#[test]
fn copies_wait_for_their_transaction_after_a_change_to_read_committed() {
    for contract in CONTRACTS {
        for is_commit in [false, true] {
            let mut world = World::new(contract);
            world.publish_in_transaction("a");
            let [first] = world.expect([0]);
            world.settle([&first], nack(ErrorClass::Transient, Some(1_000)));
            world.policy.isolation = Isolation::ReadCommitted;
            world.fail_over();
            world.sleep(1_000);
            world.expect([]);

            world.end_transaction(is_commit);
            world.publish("a");
            world.sleep(1_000);
            let mut delivered = world.drain(Outcome::Ack);
            delivered.sort_unstable();
            assert_eq!(delivered, [0, 2][usize::from(!is_commit)..]);
            let status = world.status();
            assert_eq!((status.unfinished, status.totals.expired), (0, 0));
        }
    }
}

#[test]
fn aborted_messages_behind_a_paused_key_are_neither_delivered_nor_lost() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("a");
    world.publish_in_transaction(&"a".repeat(100));
    world.end_transaction(false);
    world.publish("a");
    assert_eq!(world.drain(reject()), [0]);
    world.sleep(60_000);
    world.expect([]);
    world.policy.isolation = Isolation::ReadCommitted;
    world.start_redrive();
    assert_eq!(world.drain(Outcome::Ack), [0, 102]);
    let totals = world.status().totals;
    assert_eq!((totals.skipped, totals.expired), (100, 0));
}

#[test]
fn compacted_offsets_are_neither_delivered_nor_counted() {
    for contract in CONTRACTS {
        let mut world = World::new(contract);
        world.publish("abcde");
        [0, 2, 4]
            .into_iter()
            .for_each(|offset| world.compact(offset));
        let mut header = BatchHeader::parse(&world.source.batches[0].1).unwrap();
        header.record_count = 0;
        header.last_offset_delta = i32::MAX - 1;
        world.source.append(&uncompressed(header, &[]));
        world.publish("f");
        assert_eq!(world.drain(Outcome::Ack), [1, 3, 4 + (1 << 31)]);
        let status = world.status();
        assert_eq!((status.unfinished, status.totals.expired), (0, 0));
    }
}

#[test]
fn compaction_skips_only_messages_that_have_no_lease_or_copy() {
    for contract in [Contract::DeadLetter, Contract::PauseKey] {
        let mut world = World::new(contract);
        world.enable_compaction();
        world.publish("abcde");
        world.publish_delayed([("f".into(), 2_000)]);
        let leased = world.fetch(3);
        world.settle([&leased[0]], release());
        [0, 1, 2, 3, 5]
            .into_iter()
            .for_each(|offset| world.compact(offset));
        world.fail_over();
        world.settle([&leased[1]], Outcome::Ack);
        world.settle([&leased[2]], reject());
        world.sleep(2_000);
        let mut delivered = world.drain(Outcome::Ack);
        delivered.sort_unstable();
        assert_eq!((delivered, world.dead_offsets()), (vec![0, 4, 5], vec![]));
        let status = world.status();
        assert_eq!((status.unfinished, status.totals.skipped), (0, 1));
        assert_eq!(status.totals.expired, 1);
    }
}

#[test]
fn queue_of_a_key_ends_when_compaction_has_removed_it() {
    let mut world = World::new(Contract::PauseKey);
    world.enable_compaction();
    world.publish("aaaaaaaa");
    let [first] = world.expect([0]);
    (0..7).for_each(|offset| world.compact(offset));
    world.fail_over();
    world.settle([&first], Outcome::Ack);
    assert_eq!(world.drain(Outcome::Ack), [7]);
    let ShareStatus {
        unfinished, totals, ..
    } = world.status();
    assert_eq!((unfinished, totals.skipped, totals.expired), (0, 6, 0));
}

#[test]
fn deleted_queue_counts_as_lost_if_compaction_is_enabled_later() {
    let mut world = World::new(Contract::PauseKey);
    world.publish("aaaaaaaabbbbbbbba");
    let [first, other] = world.expect([0, 8]);
    world.source.start = 8;
    world.fail_over();
    world.sleep(2_000);
    world.enable_compaction();
    world.settle([&first, &other], Outcome::Ack);
    world.drain(Outcome::Ack);
    let totals = world.status().totals;
    assert_eq!((totals.skipped, totals.expired), (0, 7));
}

#[test]
fn leased_messages_are_copied_when_the_source_may_remove_them() {
    for contract in [Contract::DeadLetter, Contract::PauseKey] {
        for is_compacted in [false, true] {
            let mut world = World::new(contract);
            world.publish("abc");
            let [a, b, c] = world.expect([0, 1, 2]);
            world.sleep(1_000);
            assert_eq!(world.partition.as_ref().unwrap().state.parked.len(), 0);
            if is_compacted {
                world.enable_compaction();
                (0..3).for_each(|offset| world.compact(offset));
            } else {
                world.source.start = 3;
            }
            world.sleep(1_000);
            let status = world.status();
            assert_eq!((status.unfinished, status.leased), (3, 3));
            assert_eq!((status.delayed, status.retrying), (0, 0));

            world.fail_over();
            world.settle([&a], reject());
            world.settle([&b], release());
            world.settle([&c], Outcome::Ack);
            world.sleep(1_000);
            let [retried] = world.expect([1]);
            assert_eq!((retried.attempt, world.dead_offsets()), (2, vec![0]));
            assert_eq!(world.status().totals.expired, 0);
        }
    }
}

#[test]
fn messages_of_inherited_leases_are_copied() {
    for contract in [Contract::DeadLetter, Contract::PauseKey] {
        let mut world = World::new(contract);
        world.settings.read_bytes = 1;
        world.publish("ab");
        world.publish("cd");
        let mut leased = Vec::new();
        (0..3).for_each(|_| leased.extend(world.fetch(1)));
        world.fail_over();
        world.is_congested = true;
        world.run();
        world.is_congested = false;
        world.sleep(1);
        assert_eq!(world.partition.as_ref().unwrap().state.parked.len(), 3);

        world.source.start = 4;
        world.fail_over();
        world.settle([&leased[0]], reject());
        world.settle([&leased[1]], Outcome::Ack);
        world.settle([&leased[2]], release());
        world.sleep(1_000);
        world.expect([2]);
        assert_eq!(world.dead_offsets(), [0]);
        assert_eq!(world.status().totals.expired, 1);
    }
}

#[test]
fn failure_without_content_is_reported_as_a_loss() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish("a");
    world.publish("b");
    let leased = world.expect([0, 1]);
    world.fail_over();
    world.source.start = 1;
    world.settle(&leased, release());
    assert!(world.partition.as_ref().unwrap().lacks_copy(&(0..1)));
    world.run();
    let partition = world.partition.as_ref().unwrap();
    assert!(!partition.lacks_copy(&(0..2)));
    assert!(partition.has_lost(&(0..1)) && !partition.has_lost(&(1..2)));
    assert_eq!(
        (world.status().retrying, world.status().totals.expired),
        (1, 1)
    );
}

#[test]
fn deleted_messages_are_counted_without_a_fetch() {
    let mut world = World::new(Contract::DeadLetter);
    world.fail_over();
    world.publish("abc");
    world.source.start = 2;
    world.sleep(5_000);
    let status = world.status();
    assert_eq!((status.read_offset.0, status.totals.expired), (3, 2));
}

#[test]
fn tombstone_behind_a_paused_key_does_not_depend_on_the_source() {
    let mut world = World::new(Contract::PauseKey);
    world.enable_compaction();
    world.publish("a");
    world.drain(reject());
    let mut builder = corelog_batch::BatchBuilder::new(world.batch_options);
    builder.append(1, Some(b"a"), None, &[]).unwrap();
    world.source.append(&builder.build().unwrap());
    world.expect([]);
    world.sleep(1_000);
    let status = world.status();
    assert_eq!((status.unfinished, status.source_cursor.0), (2, 2));
}

#[test]
fn reset_keeps_a_copied_tombstone_in_its_place() {
    for (removed, expected) in [(0, vec![0, 1, 2]), (1, vec![1, 2]), (2, vec![1, 2])] {
        let mut world = World::new(Contract::PauseKey);
        world.enable_compaction();
        world.publish("a");
        world.drain(reject());
        let mut builder = corelog_batch::BatchBuilder::new(world.batch_options);
        builder.append(1, Some(b"a"), None, &[]).unwrap();
        world.source.append(&builder.build().unwrap());
        world.publish("a");
        world.expect([]);
        world.sleep(1_000);
        (0..removed).for_each(|offset| world.compact(offset));
        world.sleep(world.settings.idle_ms);
        world.handle(ShareAction::ResetShare(Offset(0))).unwrap();
        // The tombstone alone reaches this limit.
        world.settings.parked_max = 1;
        world.fail_over();
        assert_eq!(world.status().start_offset, Offset(0));
        assert_eq!(world.drain(Outcome::Ack), expected);
        assert_eq!(world.status().unfinished, 0);
    }
}

#[test]
fn inspection_does_not_vouch_for_a_compacted_message() {
    let mut world = World::new(Contract::DeadLetter);
    world.enable_compaction();
    world.publish("aa");
    world.compact(0);
    assert_eq!(world.drain(Outcome::Ack), [1]);
    let message = InspectedMessage {
        offset: Offset::ZERO,
        key: None,
    };
    let Ok(ShareResponse::Inspect(found)) = world.handle(ShareAction::Inspect(vec![message]))
    else {
        panic!("the inspection failed");
    };
    assert_eq!(found[0].stage, Stage::Passed);
    assert!(found[0].may_have_losses);
}
