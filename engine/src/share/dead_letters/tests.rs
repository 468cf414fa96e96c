#![allow(clippy::unwrap_used, clippy::panic)]

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions, HeaderRef, headers};

use super::sequence_set::RANGES_MAX;
use super::*;
use crate::batch_validation::{BatchValidator, PublishRules};
use crate::controller::{self, SubscriptionRequest, TopicDefaults};
use crate::encoding::{decode, encode};
use crate::ids::{LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};
use crate::limits::BATCH_DECOMPRESSED_BYTES_MAX;
use crate::metadata::Image;
use crate::partition::operation::{FetchRejection, Fetched, FetchedPartition, Publish};
use crate::producer::{ProducerTable, SequenceCheck};
use crate::rejection::Rejection;
use crate::share::message::messages;
use crate::share::{
    CallResponse, CallResult, Contract, DeadLetterFilter, DeliveryEncoder, ErrorClass, Message,
    Redrive, RedriveId, RedriveProgress, RedriveState, RetryPolicy, ShareCall, ShareContext,
    ShareEffect, ShareResponse, ShareSettings, ShareStatus, Subscription, SubscriptionKind,
};
use crate::tests::metadata::{apply_all, create, image_with_broker, request, sequential_ids};
use crate::time::Now;

/// A partition of a dead-letter topic.
#[derive(Default)]
struct Log {
    producers: ProducerTable,
    batches: Vec<(Offset, Bytes)>,
    start: Offset,
    end: Offset,
}

struct World {
    image: Image,
    ids: Box<dyn FnMut() -> [u8; 16]>,
    log: PartitionId,
    subscription: Subscription,
    policy: RetryPolicy,
    now: Now,
    is_congested: bool,
    effects: Vec<ShareEffect>,
    topics: BTreeMap<TopicId, Log>,
    /// The other retry logs that have completed the first redrive.
    completed_peers: Vec<u32>,
}

impl World {
    fn new() -> Self {
        Self::with_partitions(1)
    }

    fn with_partitions(partitions: i32) -> Self {
        let mut image = image_with_broker(1);
        let mut ids = sequential_ids();
        create(&mut image, &request("orders", partitions), &mut ids);
        let source = image.topic_named("default", "orders").unwrap().id;
        let request = SubscriptionRequest {
            group: "g".into(),
            source,
            kind: SubscriptionKind::Share,
            start_offsets: Vec::new(),
            default_order: Default::default(),
        };
        let records = controller::subscribe(&image, &request, &TopicDefaults::default(), &mut ids);
        apply_all(&mut image, &records.unwrap());
        let topic = image.retry_topic("g", source).unwrap().id;
        Self {
            log: PartitionId {
                topic,
                partition: PartitionIndex::ZERO,
            },
            subscription: image.subscription(topic).unwrap().clone(),
            policy: image.retry_policy(topic).unwrap(),
            image,
            ids: Box::new(ids),
            now: Now::default(),
            is_congested: false,
            effects: Vec::new(),
            topics: BTreeMap::new(),
            completed_peers: Vec::new(),
        }
    }

    /// Advances the clock by `ms` and calls `run`.
    fn after<T>(&mut self, ms: u64, run: impl FnOnce(&mut ShareContext) -> T) -> T {
        self.now.monotonic = self.now.monotonic.plus_ms(ms);
        run(&mut ShareContext {
            log: self.log,
            now: self.now,
            settings: &ShareSettings::default(),
            image: &self.image,
            subscription: &self.subscription,
            policy: &self.policy,
            memory_bytes_max: 64 << 20,
            content_bytes_max: usize::MAX,
            is_over_quota: false,
            space: Default::default(),
            has_backlog: self.is_congested,
            may_claim: true,
            may_read: true,
            has_workers: false,
            effects: &mut self.effects,
        })
    }

    /// Creates a topic and makes it the dead-letter topic.
    fn use_topic(&mut self, name: &str) -> TopicId {
        create(&mut self.image, &request(name, 1), &mut *self.ids);
        self.policy.dead_letter_topic = name.into();
        self.image.topic_named("default", name).unwrap().id
    }

    fn delete_topic(&mut self, topic: TopicId) {
        let records = controller::delete_topic(&self.image, topic, None).unwrap();
        apply_all(&mut self.image, &records);
    }

    fn submit(&mut self, outbox: &mut Outbox, queue: &[Message]) -> (Option<OutboxEntry>, Publish) {
        let intent = self.after(2_000, |cx| outbox.submit(queue, cx));
        assert!(
            self.effects.is_empty(),
            "published before the intent was logged"
        );
        self.after(0, |cx| outbox.poll(cx));
        match self.effects.pop() {
            Some(ShareEffect::Call(_, _, ShareCall::Publish(publish))) => (intent, publish),
            other => panic!("{other:?}"),
        }
    }

    fn store(&mut self, publish: &Publish) -> CallResult {
        let log = self.topics.entry(publish.partition.topic).or_default();
        let header = publish.batches.batches()[0].header;
        match log.producers.check(&header) {
            SequenceCheck::Next | SequenceCheck::UnknownProducer => {
                log.producers.record(&header, log.end, LeaderEpoch::ZERO, 0);
                let mut batch = publish.batches.bytes().to_vec();
                corelog_batch::stamp(&mut batch, log.end.to_wire(), 0);
                log.end = log.end.plus(publish.batches.record_count());
                log.batches.push((log.end, batch.into()));
            }
            SequenceCheck::Duplicate(_) | SequenceCheck::OldDuplicate { .. } => {}
            _ => return Err(log.producers.sequence_error(&header)),
        }
        // The outbox treats this like a success.
        Err(Rejection::DuplicateSequence)
    }

    fn drain(&mut self, outbox: &mut Outbox, mut queue: &[Message]) {
        while !queue.is_empty() {
            let (_, publish) = self.submit(outbox, queue);
            let result = self.store(&publish);
            let entry = self.after(0, |cx| outbox.on_response(result, cx));
            queue = &queue[entry.unwrap().completed as usize..];
        }
    }

    fn stored(&self, topic: TopicId) -> Vec<DeadLetter> {
        let batches = self.topics[&topic].batches.iter();
        batches
            .flat_map(|(_, batch)| DeadLetter::read_batch(batch, self.subscription.secret))
            .collect()
    }

    fn offsets(&self, topic: TopicId) -> Vec<u64> {
        self.stored(topic)
            .iter()
            .map(|dead_letter| dead_letter.message.offset.get())
            .collect()
    }

    fn with_dead_letters(queue: &[Message]) -> (Self, TopicId, Outbox) {
        let mut world = Self::new();
        let topic = world.use_topic("dlq");
        let mut outbox = Outbox::default();
        world.drain(&mut outbox, queue);
        (world, topic, outbox)
    }

    fn start_redrive(&mut self, topic: TopicId, rate_per_s: u32, error_class: Option<ErrorClass>) {
        self.subscription.redrives.push(Redrive {
            id: RedriveId(self.subscription.redrives.len() as u64),
            origin: self.log.topic,
            dead_letter_topic: topic,
            ranges: vec![(self.topics[&topic].start, self.topics[&topic].end)],
            filter: DeadLetterFilter {
                error_class,
                ..DeadLetterFilter::default()
            },
            rate_per_s,
            state: RedriveState::Running,
            created_ms: 0,
        });
    }

    /// Runs for `ms`, and returns the redriven offsets and the logged entries.
    fn redrive(&mut self, redrives: &mut Redrives, ms: u64) -> (Vec<u64>, Vec<RedriveEntry>) {
        let mut offsets = Vec::new();
        let mut entries = Vec::new();
        for _ in 0..ms / 10 {
            self.after(10, |cx| {
                while let Some(message) = redrives.peek(cx) {
                    assert_eq!(
                        (message.history.attempts, message.history.attempts_used()),
                        (1, 0)
                    );
                    offsets.push(message.offset.get());
                    entries.extend(redrives.advance(true, cx));
                }
                entries.extend(redrives.poll(cx));
            });
            if let Some(ShareEffect::Call(_, peer, ShareCall::Share(..))) = self.effects.last() {
                assert_ne!(*peer, self.log);
                let status = ShareStatus {
                    redrives: vec![RedriveProgress {
                        is_complete: self.completed_peers.contains(&peer.partition.get()),
                        ..RedriveProgress::default()
                    }],
                    ..ShareStatus::default()
                };
                let response = CallResponse::Share(Box::new(ShareResponse::DescribeShare(status)));
                self.effects.pop();
                self.after(0, |cx| redrives.on_peer_response(Ok(response), cx));
            }
            if let Some(ShareEffect::Call(_, partition, ShareCall::Fetch(fetch))) =
                self.effects.pop()
            {
                let log = &self.topics[&partition.topic];
                let offset = fetch.partitions[0].offset;
                let batches = log
                    .batches
                    .iter()
                    .filter(|batch| batch.0 > offset)
                    .map(|batch| batch.1.clone())
                    .take(2)
                    .collect();
                let result = if offset < log.start {
                    Err(FetchRejection {
                        rejection: Rejection::OffsetOutOfRange(None),
                        log_start_offset: Some(log.start),
                        high_watermark: None,
                    })
                } else {
                    Ok(Fetched {
                        high_watermark: log.end,
                        log_start_offset: log.start,
                        batches,
                        diverging: None,
                        preferred_replica: None,
                        last_stable_offset: None,
                        aborted: Vec::new(),
                    })
                };
                let response = CallResponse::Fetched(vec![FetchedPartition {
                    partition,
                    result,
                    watched_from: None,
                }]);
                self.after(0, |cx| redrives.on_response(Ok(response), cx));
            }
        }
        (offsets, entries)
    }
}

/// Messages that failed once: transiently at even offsets, and permanently at odd ones.
fn failed(offsets: impl IntoIterator<Item = u64>) -> Vec<Message> {
    let message = |offset| {
        let mut message = Message {
            offset: Offset(offset),
            key: Some("k".into()),
            ..Message::default()
        };
        let class = [ErrorClass::Transient, ErrorClass::Permanent][offset as usize % 2];
        message
            .history
            .record_failure(1, 10, 20, class, "no such\nuser");
        message
    };
    offsets.into_iter().map(message).collect()
}

#[test]
fn history_keeps_the_first_and_the_latest_failures() {
    let mut message = failed([0]).remove(0);
    for attempt in 2..=20 {
        message
            .history
            .record_failure(attempt, 99, 30, ErrorClass::Transient, &"€".repeat(500));
    }
    let attempts = Vec::from_iter(
        message
            .history
            .failures
            .iter()
            .map(|failure| failure.attempt),
    );
    assert_eq!(
        (attempts, message.history.first_seen_ms),
        (vec![1, 14, 15, 16, 17, 18, 19, 20], 10)
    );
    assert_eq!(decode::<Message>(&encode(&message, 0)).unwrap(), message);
}

#[test]
fn deliveries_keep_source_offsets_and_replace_forged_headers() {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let forged = [headers::VERSION, headers::REDRIVES, "own"].map(|name| HeaderRef {
        key: name.as_bytes(),
        value: Some(b"9"),
    });
    builder.append(0, None, None, &forged).unwrap();
    let mut sent = failed([3, 700, 1 << 40]);
    sent[1].headers = Message::find(&builder.build().unwrap().freeze(), Offset::ZERO)
        .unwrap()
        .headers;
    assert_eq!(decode::<Vec<Message>>(&encode(&sent, 0)).unwrap(), sent);
    let mut encoder = DeliveryEncoder::new(World::new().log, Contract::ConvergeByVersion);
    sent.iter().for_each(|message| encoder.push(message));
    let batches = encoder.finish();
    let ends = batches.iter().map(|batch| {
        corelog_batch::verify_stored_batch(batch)
            .unwrap()
            .last_offset()
    });
    assert_eq!(Vec::from_iter(ends), [700, 1 << 40]);
    let received = Message::find(&batches[0], Offset(700)).unwrap();
    let values = |name: &str| {
        Vec::from_iter(
            received
                .headers
                .iter()
                .filter(|header| header.key == name)
                .filter_map(|header| header.value),
        )
    };
    assert_eq!(
        [headers::VERSION, headers::ATTEMPT, "own"].map(values),
        [["0:700"], ["2"], ["9"]]
    );
    assert!(values(headers::REDRIVES).is_empty());
    assert!(received.id().unwrap().ends_with("-0-700"));
}

#[test]
fn dead_letter_of_a_dead_letter_keeps_the_inner_headers() {
    let (mut world, topic, mut outbox) = World::with_dead_letters(&failed([7]));
    let mut inner = messages(&world.topics[&topic].batches[0].1)
        .unwrap()
        .next()
        .unwrap();
    assert_eq!(inner.history.attempts, 0);
    inner
        .history
        .record_failure(3, 40, 50, ErrorClass::LeaseExpired, "");
    world.drain(&mut outbox, core::slice::from_ref(&inner));
    assert_eq!(
        world.stored(topic)[0].message.history,
        failed([7])[0].history
    );
    assert_eq!(world.stored(topic)[1].message, inner);
}

#[test]
fn copied_altered_and_foreign_records_are_not_dead_letters() {
    let (world, topic, _) = World::with_dead_letters(&failed([7]));
    let batch = &world.topics[&topic].batches[0].1;
    let secret = world.subscription.secret;
    let record = messages(batch).unwrap().next().unwrap();
    let accepted = |producer_id, key: &[u8], secret| {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id,
            producer_epoch: 0,
            ..BatchOptions::default()
        });
        builder
            .append_with(0, Some(key), None, record.headers.refs())
            .unwrap();
        DeadLetter::read_batch(&builder.build().unwrap().freeze(), secret).len()
    };
    let id = BatchHeader::parse(batch).unwrap().producer_id;
    assert_eq!(
        [
            accepted(id, b"k", secret),
            accepted(1, b"k", secret),
            accepted(id, b"x", secret),
            accepted(id, b"k", (1, 2))
        ],
        [1, 0, 0, 0]
    );
    let from_client = BatchValidator::new(batch.clone(), PublishRules::PERMISSIVE).step(usize::MAX);
    assert_eq!(
        from_client.unwrap_err().rejection,
        Rejection::UnknownProducer
    );
}

#[test]
fn crash_and_stale_leader_leave_one_dead_letter_per_failure() {
    for is_stored_before_crash in [false, true] {
        let (mut world, first, mut outbox) = World::with_dead_letters(&failed([0]));
        let (intent, stale) = world.submit(&mut outbox, &failed(1..3));
        if is_stored_before_crash {
            let _ = world.store(&stale);
        }
        // The queue has grown and the group has another dead-letter topic, but the intent still applies.
        let second = world.use_topic("other");
        let mut outbox = Outbox::default();
        let intent: OutboxEntry = decode(&encode(&intent.unwrap(), 0)).unwrap();
        assert_eq!(intent.completed, 0);
        outbox.state = intent.state;
        world.drain(&mut outbox, &failed(1..5));
        world.policy.dead_letter_topic = "dlq".into();
        world.drain(&mut outbox, &failed([5]));
        let _ = world.store(&stale);
        assert_eq!(
            (world.offsets(first), world.offsets(second)),
            (vec![0, 1, 2, 5], vec![3, 4])
        );
    }
}

#[test]
fn outbox_outlasts_an_unavailable_and_deleted_topic() {
    let (mut world, topic, mut outbox) = World::with_dead_letters(&[]);
    for attempt in 0..10 {
        assert_eq!(
            world.submit(&mut outbox, &failed([1])).0.is_some(),
            attempt == 0
        );
        assert_eq!(
            world.after(0, |cx| (
                outbox.on_response(Err(Rejection::RequestTimedOut), cx),
                outbox.wanted(cx)
            )),
            (None, None)
        );
    }
    assert!(outbox.is_failing());
    world.delete_topic(topic);
    assert_eq!(world.after(2_000, |cx| outbox.wanted(cx)), None);
    assert!(matches!(
        world.effects.pop(),
        Some(ShareEffect::CreateDeadLetterTopic)
    ));
    let topic = world.use_topic("dlq");
    world.drain(&mut outbox, &failed([1]));
    assert_eq!(
        (world.offsets(topic), outbox.is_failing()),
        (vec![1], false)
    );
}

#[test]
fn outbox_changes_its_producer_after_the_topic_lost_data() {
    let (mut world, topic, mut outbox) = World::with_dead_letters(&failed([0]));
    world
        .topics
        .get_mut(&topic)
        .unwrap()
        .producers
        .truncate(Offset::ZERO);
    world.drain(&mut outbox, &failed([1]));
    assert_eq!(world.offsets(topic), [0, 1]);
}

#[test]
fn outbox_follows_the_partitioner_with_one_producer_id() {
    let mut world = World::new();
    let mut ordered = request("dlq", 2);
    ordered.configs = vec![("corelog.order".into(), Some("key".into()))];
    create(&mut world.image, &ordered, &mut *world.ids);
    world.policy.dead_letter_topic = "dlq".into();
    let key_of = |partition| {
        let mut keys = (0_u32..).map(|number| Bytes::from(number.to_le_bytes().to_vec()));
        keys.find(|key| corelog_batch::KeyHash::Murmur2.of(key) % 2 == partition)
    };
    let mut queue = failed(0..4);
    for (message, partition) in queue.iter_mut().zip([1, 1, 0, 1]) {
        message.key = key_of(partition);
    }
    let mut outbox = Outbox::default();
    let mut sent = Vec::new();
    while !queue.is_empty() {
        let (_, publish) = world.submit(&mut outbox, &queue);
        assert!(!publish.key_check.unwrap().has_foreign_key);
        let entry = world.after(0, |cx| {
            outbox.on_response(Err(Rejection::DuplicateSequence), cx)
        });
        queue.drain(..entry.unwrap().completed as usize);
        sent.push(publish);
    }
    let partitions = sent.iter().map(|publish| publish.partition.partition.get());
    assert_eq!(Vec::from_iter(partitions), [1, 0, 1]);
    let first = sent[0].batches.batches()[0].header;
    for (publish, epoch) in sent.iter().zip(0..) {
        let header = publish.batches.batches()[0].header;
        assert_eq!(header.producer_id, first.producer_id);
        assert_eq!((header.producer_epoch, header.base_sequence), (epoch, 0));
    }

    // A key moves while its intent is open.
    world.submit(&mut outbox, &failed([4]));
    let entry = world.after(0, |cx| {
        outbox.on_response(Err(Rejection::WrongPartition), cx)
    });
    assert_eq!(entry.unwrap().completed, 0);
    assert!(world.submit(&mut outbox, &failed([4])).0.is_some());
}

#[test]
fn oversized_messages_do_not_block_the_outbox() {
    let mut queue = failed(0..3);
    queue[0].value = Some(vec![0; 2 << 20].into());
    queue[1].value = Some(vec![0; BATCH_DECOMPRESSED_BYTES_MAX].into());
    let (world, topic, _) = World::with_dead_letters(&queue);
    let stored = world.stored(topic);
    assert!(stored[0].message.value == queue[0].value);
    assert_eq!(
        Vec::from_iter(
            stored
                .iter()
                .map(|dead_letter| dead_letter.is_content_omitted)
        ),
        [false, true, false]
    );
}

#[test]
fn producer_state_of_an_outbox_outlives_its_last_batch() {
    let (world, topic, _) = World::with_dead_letters(&failed(0..2));
    let live = world.topics[&topic].producers.clone();
    for mut table in [ProducerTable::restore(&live.snapshot()).unwrap(), live] {
        assert!(!table.evict_idle(u64::MAX));
        assert_eq!(
            table.expire(u64::MAX) + table.expire_outboxes(u64::MAX, Offset(1)),
            0
        );
        assert_eq!(table.expire_outboxes(u64::MAX, Offset(2)), 1);
    }
}

#[test]
fn overlapping_redrives_deliver_their_scope_once_across_failovers() {
    let (mut world, topic, mut outbox) = World::with_dead_letters(&failed(0..40));
    world.start_redrive(topic, 50, Some(ErrorClass::Permanent));
    world.start_redrive(topic, 50, None);
    world.drain(&mut outbox, &failed([40]));
    let mut delivered = Vec::new();
    let mut durable = Redrives::default();
    for _ in 0..30 {
        let mut leader = Redrives::default();
        leader.state = decode(&encode(&durable.state, 0)).unwrap();
        let (offsets, entries) = world.redrive(&mut leader, 60);
        delivered.extend(offsets);
        entries.iter().for_each(|entry| durable.apply(entry));
    }
    delivered.sort_unstable();
    assert_eq!(delivered, Vec::from_iter(0..40));
    let totals = durable
        .progress()
        .into_iter()
        .map(|progress| (progress.is_complete, progress.redriven + progress.ignored));
    assert_eq!(Vec::from_iter(totals), [(true, 20), (true, 40)]);
}

#[test]
fn redrive_respects_rates_pauses_and_congestion() {
    let (mut world, topic, _) = World::with_dead_letters(&failed(0..400));
    let redrives = &mut Redrives::default();
    world.start_redrive(topic, 10, None);
    assert_eq!(world.redrive(redrives, 1_000).0.len(), 10);
    world.is_congested = true;
    assert_eq!(
        (world.redrive(redrives, 1_000).0.len(), redrives.next_wake()),
        (0, None)
    );
    world.is_congested = false;
    world.subscription.redrives[0].state = RedriveState::Paused;
    assert_eq!(world.redrive(redrives, 1_000).0.len(), 0);
    world.start_redrive(topic, 10_000, None);
    assert!(world.redrive(redrives, 50).0.len() >= 390);
}

#[test]
fn redrive_takes_over_the_rate_of_completed_partitions() {
    let mut world = World::with_partitions(4);
    let topic = world.use_topic("dlq");
    let mut outbox = Outbox::default();
    world.drain(&mut outbox, &failed(0..400));
    let redrives = &mut Redrives::default();
    world.start_redrive(topic, 20, None);
    for (completed, rate) in [(vec![], 5), (vec![1, 3], 10), (vec![1, 2, 3], 20)] {
        world.completed_peers = completed;
        assert!(world.redrive(redrives, 2_000).0.len() <= 2 * rate + 1);
        let delivered = world.redrive(redrives, 3_000).0.len();
        assert!(
            delivered.abs_diff(3 * rate) <= 1,
            "{delivered} at {rate} per second"
        );
    }
}

#[test]
fn redrive_reports_records_lost_to_retention_or_deletion() {
    let (mut world, topic, _) = World::with_dead_letters(&failed(0..5));
    let redrives = &mut Redrives::default();
    world.start_redrive(topic, 100, None);
    world.topics.get_mut(&topic).unwrap().start = Offset(3);
    assert_eq!(world.redrive(redrives, 200).0, [3, 4]);
    world.start_redrive(topic, 100, None);
    world.delete_topic(topic);
    world.redrive(redrives, 200);
    let expired = redrives.progress().into_iter().map(|progress| {
        (
            progress.is_complete,
            progress.expired[&PartitionIndex::ZERO],
        )
    });
    assert_eq!(Vec::from_iter(expired), [(true, 3), (true, 2)]);
    world.subscription.redrives.remove(0);
    world.redrive(redrives, 10);
    assert_eq!(redrives.not_redriven().expired, 5);
}

#[test]
fn redrive_reports_all_partitions_of_a_deleted_topic_that_checked_keys() {
    let mut world = World::new();
    let mut ordered = request("dlq", 8);
    ordered.configs = vec![("corelog.order".into(), Some("key".into()))];
    create(&mut world.image, &ordered, &mut *world.ids);
    let topic = world.image.topic_named(&ordered.tenant, "dlq").unwrap().id;
    world.topics.entry(topic).or_default();
    world.start_redrive(topic, 100, None);
    world.subscription.redrives[0].ranges = vec![(Offset(0), Offset(1)); 8];
    world.delete_topic(topic);
    let redrives = &mut Redrives::default();
    world.redrive(redrives, 200);
    assert_eq!(redrives.not_redriven().expired, 8);
}

#[test]
fn full_record_of_redriven_failures_defers_instead_of_forgetting() {
    let count = 2 * RANGES_MAX as u64 + 20;
    let (mut world, topic, _) = World::with_dead_letters(&failed(0..count));
    let redrives = &mut Redrives::default();
    world.start_redrive(topic, 1_000, Some(ErrorClass::Permanent));
    let mut delivered = world.redrive(redrives, 20_000).0;
    assert_eq!(redrives.progress()[0].deferred, 10);
    world.start_redrive(topic, 1_000, None);
    delivered.extend(world.redrive(redrives, 20_000).0);
    delivered.sort_unstable();
    assert!(delivered.into_iter().eq(0..count));
    assert!(redrives.memory_bytes() < 100);
}
