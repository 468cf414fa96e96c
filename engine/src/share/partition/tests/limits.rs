use alloc::string::ToString;

use corelog_batch::{BatchBuilder, BatchOptions, Codec, HeaderRef, headers};

use super::*;

#[test]
fn acknowledgment_gaps_are_bounded_and_survive_truncation() {
    let mut world = World::new(Contract::DeadLetter);
    world.settings.window_messages_max = 100;
    world.settings.recent_settlements_max = 4;
    world.settings.snapshot_bytes = 1;
    world.publish(&"a".repeat(5_000));
    let mut held = Vec::new();
    while let Some(delivery) = world.fetch(1).pop() {
        match delivery.offset() % 20 {
            0 => held.push(delivery),
            _ => world.settle([&delivery], Outcome::Ack),
        }
    }
    assert_eq!(
        (held.len(), world.status().stall),
        (100, Some(Stall::StateLimit))
    );
    assert!(world.log.start > world.log.end / 2);
    world.fail_over();
    world.settle(&held, Outcome::Ack);
    assert_eq!(world.drain(Outcome::Ack), Vec::from_iter(1_981..5_000));
}

#[test]
fn unavailable_dead_letter_topic_stalls_delivery_without_loss() {
    for (topic, error) in [
        ("missing", None),
        ("dlq", Some(Rejection::NotLeader)),
        ("dlq", Some(Rejection::QuotaExceeded(None))),
    ] {
        let mut world = World::new(Contract::DeadLetter);
        world.settings.dead_letters_pending_max = 2;
        world.policy.dead_letter_topic = topic.into();
        world.publish_error = error;
        world.publish("ab");
        world.drain(reject());
        world.publish("c");
        world.fail_over();
        (0..10).for_each(|_| world.sleep(2_000));
        world.expect([]);
        assert_eq!(world.status().stall, Some(Stall::DeadLetterTopic));
        world.policy.dead_letter_topic = "dlq".into();
        world.publish_error = None;
        world.sleep(2_000);
        world.expect([2]);
        assert_eq!(
            (world.dead_offsets(), world.status().stall),
            (vec![0, 1], None)
        );
    }
}

#[test]
fn high_dead_letter_rate_pauses_delivery_across_a_failover() {
    let mut world = World::new(Contract::DeadLetter);
    world.policy.dead_letters_per_minute_max = Some(2);
    world.publish("abc");
    let held = world.fetch(2);
    world.settle(&held, reject());
    world.fail_over();
    world.sleep(59_000);
    world.expect([]);
    assert_eq!(world.status().stall, Some(Stall::DeadLetterRate));
    world.sleep(1_000);
    world.expect([2]);
}

#[test]
fn congestion_defers_copies_but_not_settlements() {
    let mut world = World::new(Contract::DeadLetter);
    world.is_congested = true;
    world.publish_delayed([("a".into(), 0), ("b".into(), 5_000)]);
    assert_eq!(world.drain(reject()), [0]);
    assert_eq!((world.dead_offsets(), world.status().delayed), (vec![], 0));
    world.is_congested = false;
    world.sleep(1);
    assert_eq!((world.dead_offsets(), world.status().delayed), (vec![0], 1));
}

#[test]
fn tenant_over_its_quota_copies_no_large_message() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish_delayed([("k".repeat(2 << 20), 60_000)]);
    world.publish("a");
    world.is_over_quota = true;
    world.expect([]);
    let status = world.status();
    assert_eq!((status.delayed, status.stall), (0, Some(Stall::StateLimit)));
    world.is_over_quota = false;
    world.expect([1]);
}

#[test]
fn failed_messages_wait_for_the_quota_before_they_are_copied() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish_delayed((0..4).map(|_| ("k".repeat(600_000), 0)));
    let leased: Vec<_> = (0..4).flat_map(|_| world.fetch(1)).collect();
    assert_eq!(offsets(&leased), [0, 1, 2, 3]);
    world.is_over_quota = true;
    for delivery in &leased {
        world.settle([delivery], release());
    }
    assert_eq!(world.partition.as_ref().unwrap().state.parked.len(), 2);
    assert_eq!(world.status().stall, Some(Stall::StateLimit));
    world.is_over_quota = false;
    world.sleep(2_000);
    assert_eq!(world.drain(Outcome::Ack).len(), 4);
}

#[test]
fn failed_message_that_waits_for_the_quota_does_not_delay_the_retries_of_others() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish_delayed((0..3).map(|_| ("k".repeat(600_000), 0)));
    let leased: Vec<_> = (0..3).flat_map(|_| world.fetch(1)).collect();
    world.is_over_quota = true;
    for delivery in leased.iter().rev() {
        world.settle([delivery], release());
    }
    for _ in 0..2 {
        world.sleep(10_000);
        let retried: Vec<_> = (0..3).flat_map(|_| world.fetch(1)).collect();
        let mut retried_offsets = offsets(&retried);
        retried_offsets.sort_unstable();
        assert_eq!(retried_offsets, [1, 2]);
        world.settle(&retried, release());
    }
}

#[test]
fn failed_message_that_expires_while_it_waits_for_the_quota_is_counted() {
    for fails_over in [false, true] {
        let mut world = World::new(Contract::DeadLetter);
        world.publish_delayed((0..4).map(|_| ("k".repeat(600_000), 0)));
        let leased: Vec<_> = (0..4).flat_map(|_| world.fetch(1)).collect();
        world.is_over_quota = true;
        for delivery in &leased {
            world.settle([delivery], release());
        }
        world.source.start = 4;
        if fails_over {
            world.fail_over();
        }
        world.sleep(10_000);
        // Without a failover, the content may still be in memory.
        let expired = world.status().totals.expired;
        assert!(expired == 2 || !fails_over, "{expired}");

        world.is_over_quota = false;
        world.sleep(2_000);
        let retried = world.drain(Outcome::Ack).len() as u64;
        let status = world.status();
        assert!(retried >= 2);
        assert_eq!((retried + status.totals.expired, status.unfinished), (4, 0));
    }
}

#[test]
fn idle_partition_releases_its_buffers_and_stops_reading() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish(&"a".repeat(10_000));
    let held = world.fetch(1);
    world.settle(&held, Outcome::Ack);
    world.sleep(world.settings.idle_ms);
    let partition = world.partition.as_ref().unwrap();
    assert_eq!(
        (
            partition.buffers.memory_bytes(),
            partition.next_wake(),
            world.calls.len()
        ),
        (0, None, 0)
    );
    assert_eq!(offsets(&world.fetch(1)), [1]);
}

/// A partition with one message that is too large to be copied.
fn with_oversized_message() -> World {
    let mut world = World::new(Contract::DeadLetter);
    let mut batch = BatchBuilder::new(BatchOptions {
        codec: Codec::Zstd,
        ..world.batch_options
    });
    let id = HeaderRef {
        key: headers::MESSAGE_ID.as_bytes(),
        value: Some(b"large"),
    };
    batch
        .append(1, None, Some(&vec![0; 33 << 20]), &[id])
        .unwrap();
    world.source.append(&batch.build().unwrap());
    world
}

#[test]
fn message_that_cannot_be_copied_is_lost_with_its_source_record() {
    let mut world = with_oversized_message();
    assert_eq!(world.drain(release()), [0]);
    world.source.start = 1;
    world.fail_over();
    world.sleep(1_000);
    world.expect([]);
    assert_eq!(world.status().totals.expired, 1);
}

#[test]
fn message_that_cannot_be_copied_is_retried_and_then_dead_lettered_without_content() {
    let mut world = with_oversized_message();
    world.recipient.worker = Some(WorkerId(1));
    world.policy.attempts_max = 1;
    world.expect([0]);
    world.sleep(LEASE_MS);
    world.fail_over();
    world.sleep(1_000);
    world.expect([0]);
    world.sleep(LEASE_MS);
    world.fail_over();
    world.sleep(1_000);
    assert!(world.dead_offsets().is_empty());
    // The first fetch reads the content and claims the worker.
    world.expect([]);
    let [retry] = world.expect([0]);
    let bytes = retry.message.value.as_ref().map(Bytes::len);
    assert_eq!((retry.attempt, bytes), (3, Some(33 << 20)));
    world.sleep(LEASE_MS);
    let stored = world.dead_letters().remove(0);
    assert_eq!(
        (stored.is_content_omitted, stored.message.id()),
        (true, Some("large"))
    );
}

#[test]
fn content_above_its_limit_is_released_and_read_again() {
    let mut world = World::new(Contract::DeadLetter);
    world.batch_options.codec = Codec::Zstd;
    world.publish_delayed([("k".repeat(8 << 20), 0)]);
    world.content_bytes_max = 2 << 20;
    for _ in 0..3 {
        world.expect([]);
        assert_eq!(world.status().stall, Some(Stall::StateLimit));
        world.sleep(1_000);
    }
    assert!(world.peak_memory_bytes < 3 << 20);
    world.content_bytes_max = usize::MAX;
    world.expect([0]);
}

#[test]
fn tenant_over_its_quota_stops_copying_delayed_messages() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish_delayed((0..10).map(|_| ("k".repeat(600_000), 60_000)));
    world.publish("a");
    world.is_over_quota = true;
    world.expect([]);
    let status = world.status();
    assert_eq!((status.delayed, status.stall), (2, Some(Stall::StateLimit)));
    world.is_over_quota = false;
    world.expect([10]);
}

#[test]
fn idle_partition_releases_its_settlements_when_memory_is_short() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish(&"a".repeat(500));
    while let Some(delivery) = world.fetch(1).pop() {
        world.settle([&delivery], Outcome::Ack);
    }
    world.memory_bytes_max = 10_000;
    world.sleep(10_000);
    assert!(world.partition.unwrap().memory_bytes() < 10_000);
}

/// A million delayed messages and 100,000 paused keys, or a tenth of them without `CORELOG_LONG`.
#[test]
fn delayed_messages_and_paused_keys_take_little_memory() {
    let delayed: u64 = if std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1") {
        1_000_000
    } else {
        100_000
    };
    let mut world = World::new(Contract::PauseKey);
    for batch in 0..delayed / 1_000 {
        world.publish_delayed((0..200).map(|index| (format!("paused-{batch}-{}", index / 2), 0)));
        let keys = (0..1_000).map(|index| batch * 1_000 + index);
        world.publish_delayed(keys.map(|key| (key.to_string(), 1 + key * 7_919 % delayed)));
    }
    world.drain(reject());
    // Only the monotonic clock advances, so that no message becomes due.
    world.now.monotonic = world.now.monotonic.plus_ms(1_000);
    world.sleep(0);
    let status = world.status();
    assert_eq!(
        (
            status.delayed,
            status.paused_keys,
            status.unfinished,
            status.stall
        ),
        (delayed, delayed / 10, delayed / 10 * 12, None)
    );
    // The buffers do not grow with the number of messages. The full test has a limit of 128 MB.
    let bytes_max = 120 * delayed as usize + 8_000_000;
    let tables = world
        .partition
        .as_ref()
        .unwrap()
        .state
        .message_memory_bytes();
    std::println!(
        "tables: {tables} bytes, peak: {} bytes",
        world.peak_memory_bytes
    );
    assert!(tables < 115 * delayed as usize && world.peak_memory_bytes < bytes_max);
    world.sleep(500);
    assert_eq!(world.drain(Outcome::Ack).len(), 500);
}

#[test]
fn pending_dead_letter_holds_only_its_own_payload() {
    let mut world = World::new(Contract::DeadLetter);
    world.publish_error = Some(Rejection::NotLeader);
    world.publish("abc");
    let [first, second, third] = world.expect([0, 1, 2]);
    world.settle([&second], reject());
    world.settle([&first, &third], Outcome::Ack);
    world.sleep(2_000);
    world.fail_over();
    let ranges = (0..3).map(|offset| (Offset(offset), Offset(offset + 1)));
    let response = world.handle(ShareAction::FindHeld(ranges.collect()));
    assert!(
        matches!(&response, Ok(ShareResponse::FindHeld(held)) if *held == [false, true, false]),
        "{response:?}"
    );
}
