//! Runs a share partition on logs in memory.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use core::mem;

use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions, HeaderRef, headers};

use super::*;
use crate::controller::{TopicChange, TopicDefaults, change_topic, start_broker};
use crate::ids::PartitionIndex;
use crate::invariants::CheckSchedule;
use crate::metadata::{Image, MetadataRecord};
use crate::partition::operation::{
    Fetch, FetchRejection, Fetched, FetchedPartition, PartitionDescription,
};
use crate::producer::aborted_in;
use crate::share::message::messages;
use crate::share::{
    CallResponse, DeadLetter, Redrive, RedriveId, RedriveState, RetryPolicy, SessionId, ShareCall,
    ShareEffect, Subscription,
};
use crate::state_log::Snapshots;
use crate::tests::metadata::{BROKER, apply_all, create, request, sequential_ids, start};
use crate::time::{Now, Wall};

#[derive(Default)]
pub struct Log {
    /// Each batch with its offsets, including those below `start`.
    pub batches: Vec<(Range<u64>, Bytes)>,
    pub start: u64,
    pub end: u64,
    /// The first offset of the open transaction.
    pub open_from: Option<u64>,
    pub aborted: BTreeSet<u64>,
}

impl Log {
    pub fn append(&mut self, batch: &[u8]) {
        assert!(batch.len() <= crate::limits::BATCH_BYTES_MAX);
        let mut batch = batch.to_vec();
        let first = self.end;
        corelog_batch::stamp(&mut batch, first as i64, 0);
        self.end = BatchHeader::parse(&batch).unwrap().next_offset() as u64;
        self.batches.push((first..self.end, batch.into()));
    }

    pub fn index_of(&self, offset: u64) -> usize {
        self.batches.partition_point(|batch| batch.0.end <= offset)
    }

    /// Returns `None` while the fetch waits.
    fn fetch(&self, fetch: &Fetch, now: Monotonic) -> Option<CallResult> {
        let part = fetch.partitions[0];
        let mut bytes = 0;
        let is_committed = !fetch.isolation.is_uncommitted();
        let unstable = if is_committed { self.open_from } else { None };
        let batches = self.batches[self.index_of(part.offset.0)..]
            .iter()
            .take_while(|batch| {
                bytes += batch.1.len();
                bytes <= part.bytes_max.max(batch.1.len())
                    && unstable.is_none_or(|from| batch.0.start < from)
            });
        let batches = Vec::from_iter(batches.map(|batch| batch.1.clone()));
        let log_start_offset = Offset(self.start);
        let high_watermark = Offset(self.end);
        let result = if !(self.start..=self.end).contains(&part.offset.0) {
            Err(FetchRejection {
                rejection: Rejection::OffsetOutOfRange(None),
                log_start_offset: Some(log_start_offset),
                high_watermark: Some(high_watermark),
            })
        } else if batches.is_empty() && now < fetch.wait_until {
            return None;
        } else {
            Ok(Fetched {
                aborted: aborted_in(&batches, |_, offset| {
                    is_committed && self.aborted.contains(&offset.0)
                }),
                high_watermark,
                log_start_offset,
                batches,
                diverging: None,
                preferred_replica: None,
                last_stable_offset: self.open_from.map(Offset),
            })
        };
        Some(Ok(CallResponse::Fetched(vec![FetchedPartition {
            partition: part.partition,
            result,
            watched_from: None,
        }])))
    }
}

#[derive(Clone, Debug)]
pub struct Delivery {
    pub holder: Holder,
    pub attempt: u32,
    pub message: Message,
}

impl Delivery {
    pub fn offset(&self) -> u64 {
        self.message.offset.0
    }

    pub fn header(&self, name: &str) -> &str {
        str::from_utf8(headers::last(self.message.headers.refs(), name).unwrap()).unwrap()
    }

    pub fn settlement(&self, outcome: Outcome) -> Settlement {
        Settlement {
            holder: self.holder,
            first: self.message.offset,
            count: 1,
            outcome,
        }
    }
}

pub struct World {
    pub partition: Option<SharePartition>,
    pub settings: ShareSettings,
    pub subscription: Subscription,
    pub policy: RetryPolicy,
    pub now: Now,
    pub memory_bytes_max: usize,
    pub content_bytes_max: usize,
    pub is_over_quota: bool,
    pub is_congested: bool,
    pub space: crate::share::Space,
    pub request: LeaseRequest,
    pub recipient: Recipient,
    pub batch_options: BatchOptions,
    pub source: Log,
    pub log: Log,
    pub publish_error: Option<Rejection>,
    pub calls: Vec<(CallToken, PartitionId, ShareCall)>,
    pub peak_memory_bytes: usize,
    /// The size of the values that are published, if it is above eight bytes.
    pub value_bytes: usize,
    pub log_id: PartitionId,
    snapshots: Snapshots,
    /// Whether the next part of a snapshot can be written.
    has_snapshot_work: bool,
    image: Image,
    dead_letters: Log,
    /// The record count of each stored batch of dead letters, by producer id and sequence.
    published: BTreeMap<(i64, i32), i32>,
    checks: CheckSchedule,
}

impl World {
    pub fn new(contract: Contract) -> Self {
        let mut image = Image::new();
        let records = start_broker(&image, &start(BROKER, 1, 1)).unwrap();
        apply_all(&mut image, &records);
        let mut ids = sequential_ids();
        create(&mut image, &request("orders", 1), &mut ids);
        create(&mut image, &request("dlq", 1), &mut ids);
        create(&mut image, &request("retries", 1), &mut ids);
        Self {
            partition: None,
            settings: ShareSettings::default(),
            subscription: Subscription {
                group: "billing".into(),
                source: image.topic_named("default", "orders").unwrap().id,
                kind: SubscriptionKind::Share,
                start_offsets: Vec::new(),
                secret: (1, 2),
                redrives: Vec::new(),
                former_dead_letter_topics: None,
                default_order: Default::default(),
            },
            policy: RetryPolicy {
                contract,
                pauses_after_last_attempt: contract.is_ordered(),
                delay_holds_key: true,
                waits_at_gap: false,
                outage_ms_max: 0,
                is_paused: false,
                attempts_max: 3,
                backoff_ms: 1_000,
                backoff_max_ms: 3_000,
                deadline_ms: None,
                lease_ms: LEASE_MS as u32,
                lease_total_ms_max: 2 * LEASE_MS,
                dead_letters_per_minute_max: None,
                dead_letter_topic: "dlq".into(),
                creates_dead_letter_topic: false,
                isolation: Default::default(),
            },
            now: Now::new(Monotonic(1), Wall(1_700_000_000_000)),
            memory_bytes_max: 200 << 20,
            content_bytes_max: usize::MAX,
            is_over_quota: false,
            is_congested: false,
            space: Default::default(),
            request: LeaseRequest {
                messages_max: 1,
                bytes_max: 1 << 20,
                lease_ms: LEASE_MS as u32,
                session: None,
                is_combined: false,
                messages_extra: 0,
                run_max: 1,
            },
            recipient: Recipient::default(),
            batch_options: BatchOptions {
                batch_bytes_max: usize::MAX,
                ..BatchOptions::default()
            },
            source: Log::default(),
            log: Log::default(),
            publish_error: None,
            calls: Vec::new(),
            peak_memory_bytes: 0,
            value_bytes: 0,
            checks: CheckSchedule::default(),
            log_id: PartitionId {
                topic: image.topic_named("default", "retries").unwrap().id,
                partition: PartitionIndex::ZERO,
            },
            snapshots: Snapshots::default(),
            has_snapshot_work: false,
            image,
            dead_letters: Log::default(),
            published: BTreeMap::new(),
        }
    }

    fn context<'a>(&'a self, effects: &'a mut Vec<ShareEffect>) -> ShareContext<'a> {
        ShareContext {
            now: self.now,
            log: self.log_id,
            settings: &self.settings,
            image: &self.image,
            subscription: &self.subscription,
            policy: &self.policy,
            memory_bytes_max: self.memory_bytes_max,
            content_bytes_max: self.content_bytes_max,
            is_over_quota: self.is_over_quota,
            space: self.space,
            has_backlog: self.is_congested,
            may_claim: true,
            may_read: true,
            has_workers: false,
            effects,
        }
    }

    pub fn set_contract(&mut self, contract: Contract) {
        self.policy.contract = contract;
        self.policy.pauses_after_last_attempt = contract.is_ordered();
    }

    pub fn enable_compaction(&mut self) {
        let source = self.image.topic(self.subscription.source).unwrap();
        let policy = [("cleanup.policy".into(), Some("compact".into()))];
        let record = MetadataRecord::TopicChanged {
            topic: source.id,
            expected: source.tag(),
            settings: source.settings.with_configs(&policy).unwrap().0,
            added: Vec::new(),
        };
        self.image.apply(&record).unwrap();
    }

    /// Gives the group this many other retry logs. The test responds to their calls.
    pub fn add_retry_logs(&mut self, count: i32) {
        let mut ids = sequential_ids();
        // The topics of `new` have the first ids.
        for _ in 0..100 {
            ids();
        }
        create(&mut self.image, &request("others", count), &mut ids);
        let request = crate::controller::SubscriptionRequest {
            group: self.subscription.group.clone(),
            source: self.image.topic_named("default", "others").unwrap().id,
            kind: SubscriptionKind::Share,
            start_offsets: Vec::new(),
            default_order: Default::default(),
        };
        let image = &self.image;
        let defaults = TopicDefaults::default();
        let records = crate::controller::subscribe(image, &request, &defaults, &mut ids);
        apply_all(&mut self.image, &records.unwrap());
    }

    /// Doubles the partitions of the source topic, with these cutover offsets.
    pub fn grow(&mut self, offsets: &[u64]) {
        let topic = self.subscription.source;
        let change = TopicChange {
            topic,
            settings: vec![("corelog.order".into(), Some("key".into()))],
            partitions: Some(2 * offsets.len() as u32),
            ..TopicChange::default()
        };
        let defaults = TopicDefaults::default();
        let mut ids = sequential_ids();
        let plan = change_topic(&self.image, &change, &defaults, &mut ids);
        apply_all(&mut self.image, &plan.unwrap().records);
        let slot_epoch = self.image.slot_map(topic).unwrap().epoch();
        for (index, offset) in (0..).zip(offsets) {
            let partition = PartitionIndex(index);
            let record = MetadataRecord::CutoverRecorded {
                source: PartitionId { topic, partition },
                slot_epoch,
                offset: Offset(*offset),
            };
            self.image.apply(&record).unwrap();
        }
    }

    /// Makes `hash` the only candidate partitioner of the source topic.
    pub fn narrow_to(&mut self, hash: corelog_batch::KeyHash) {
        let source = self.image.topic(self.subscription.source).unwrap();
        let record = source.narrowing(crate::partitioner::KeyHashes::only(hash));
        self.image.apply(&record).unwrap();
    }

    /// Replays these batches of the retry log.
    pub fn load(&self, indexes: Range<usize>) -> Result<SharePartition, String> {
        self.replay(indexes).map(|(partition, _)| partition)
    }

    fn replay(&self, indexes: Range<usize>) -> Result<(SharePartition, Snapshots), String> {
        let now = self.now.monotonic;
        let batches = &self.log.batches[indexes];
        let mut partition = SharePartition::new(
            self.log_id,
            &self.subscription,
            self.policy.contract,
            &self.settings,
            now,
        );
        let mut snapshots = Snapshots::default();
        for (offsets, batch) in batches {
            snapshots.on_replayed(Offset(offsets.start), partition.replay(batch)?);
        }
        let start = batches.first().map_or(0, |batch| batch.0.start);
        let end = batches.last().map_or(0, |batch| batch.0.end);
        partition.activate(Offset(start)..Offset(end), snapshots.has_complete(), now)?;
        Ok((partition, snapshots))
    }

    pub fn retained_batches(&self) -> Range<usize> {
        self.log.index_of(self.log.start)..self.log.batches.len()
    }

    /// The batches that a new leader replays.
    pub fn replayed_batches(&self) -> Range<usize> {
        let last = self.log.batches.last();
        let start = last.map_or(0, |last| SharePartition::replay_start(&last.1).unwrap().0);
        self.log.index_of(start.max(self.log.start))..self.log.batches.len()
    }

    pub fn fail_over(&mut self) {
        self.calls.clear();
        let (partition, snapshots) = self.replay(self.replayed_batches()).unwrap();
        self.partition = Some(partition);
        self.snapshots = snapshots;
    }

    /// Calls the partition, polls it and commits its appends.
    pub fn call<T>(
        &mut self,
        operation: impl FnOnce(&mut SharePartition, &mut ShareContext) -> T,
    ) -> T {
        let mut partition = self
            .partition
            .take()
            .unwrap_or_else(|| self.load(0..0).unwrap());
        let mut effects = Vec::new();
        let result = operation(&mut partition, &mut self.context(&mut effects));
        partition.poll(&mut self.context(&mut effects));
        self.perform(effects);
        self.advance_snapshot(&mut partition);
        self.checks = self
            .checks
            .after_step(|checker| partition.check_invariants(checker));
        self.peak_memory_bytes = self.peak_memory_bytes.max(partition.memory_bytes());
        self.partition = Some(partition);
        result
    }

    fn perform(&mut self, effects: Vec<ShareEffect>) {
        for effect in effects {
            match effect {
                ShareEffect::Append(batch, uncompressed_bytes) => {
                    self.snapshots.on_appended(uncompressed_bytes);
                    self.log.append(&batch);
                }
                ShareEffect::Call(token, target, request) => {
                    self.calls.push((token, target, request))
                }
                ShareEffect::CreateDeadLetterTopic => {}
            }
        }
    }

    fn advance_snapshot(&mut self, partition: &mut SharePartition) {
        let now = self.now.monotonic;
        let end = Offset(self.log.end);
        self.snapshots
            .begin_if_due(partition.size(&self.settings, self.space.level), now);
        self.has_snapshot_work = false;
        if let Some(part) = self.snapshots.next_part(end..end) {
            let mut effects = Vec::new();
            let progress = partition.write_snapshot(part, &mut self.context(&mut effects));
            self.perform(effects);
            self.snapshots
                .on_written(progress, end..Offset(self.log.end), now);
            self.has_snapshot_work = progress == Progress::Written;
        }
        if let Some(start) = self.snapshots.take_truncation(Offset(self.log.end)) {
            self.log.start = self.log.start.max(start.min(partition.retained_from()).0);
        }
    }

    /// Executes a call. Returns `None` while it waits.
    pub fn execute(&mut self, target: PartitionId, request: &ShareCall) -> Option<CallResult> {
        let now = self.now.monotonic;
        match request {
            ShareCall::Fetch(fetch) if target == self.log_id => self.log.fetch(fetch, now),
            ShareCall::Fetch(fetch) if target.topic == self.subscription.source => {
                self.source.fetch(fetch, now)
            }
            ShareCall::Fetch(fetch) => self.dead_letters.fetch(fetch, now),
            ShareCall::Publish(_) if self.publish_error.is_some() => self.publish_error.map(Err),
            ShareCall::Publish(publish) => {
                let header = publish.batches.batches()[0].header;
                match self.published.insert(
                    (header.producer_id, header.base_sequence),
                    header.record_count,
                ) {
                    Some(count) => assert_eq!(count, header.record_count),
                    None => self.dead_letters.append(publish.batches.bytes()),
                }
                // The outbox treats this as a success.
                Some(Err(Rejection::DuplicateSequence))
            }
            // The test passes it to the retry log of another partition.
            ShareCall::Share(..) => None,
            ShareCall::RefusePublishes(_) => Some(Ok(CallResponse::Refusing)),
            ShareCall::FindVoids(_) => Some(Ok(CallResponse::Voids(Default::default()))),
            ShareCall::DescribePartition => {
                Some(Ok(CallResponse::Partition(PartitionDescription {
                    leader_epoch: Default::default(),
                    log_start_offset: Offset(self.source.start),
                    high_watermark: Offset(self.source.end),
                    log_end_offset: Offset(self.source.end),
                    log_bytes: 0,
                    remote: None,
                    last_stable_offset: None,
                    deleted_voids: 0,
                    held: None,
                    compaction: None,
                })))
            }
        }
    }

    /// Runs until the partition waits for time or for a client.
    pub fn run(&mut self) {
        for _ in 0..100_000 {
            let mut is_busy = self
                .partition
                .as_ref()
                .and_then(|partition| partition.next_wake())
                .is_some_and(|wake_at| wake_at <= self.now.monotonic);
            is_busy |= self.has_snapshot_work;
            if is_busy {
                self.call(|_, _| ());
            }
            for (token, target, request) in mem::take(&mut self.calls) {
                match self.execute(target, &request) {
                    Some(result) => {
                        self.call(|partition, cx| partition.on_response(token, result, cx));
                        is_busy = true;
                    }
                    None => self.calls.push((token, target, request)),
                }
            }
            if !is_busy {
                return;
            }
        }
        panic!("the partition never becomes idle: {:?}", self.calls);
    }

    pub fn advance_clock(&mut self, ms: u64) {
        self.now.monotonic = self.now.monotonic.plus_ms(ms);
        self.now.wall.0 += ms;
        self.call(|_, _| ());
    }

    pub fn sleep(&mut self, ms: u64) {
        self.advance_clock(ms);
        self.run();
    }

    /// Publishes one batch with a message for each character, which is its key. A dot is a null key.
    pub fn publish(&mut self, keys: &str) {
        self.publish_delayed(keys.chars().map(|key| (key.to_string(), 0)));
    }

    /// Publishes one batch of keys and delays. The value of a message is its offset.
    pub fn publish_delayed(&mut self, records: impl IntoIterator<Item = (String, u64)>) {
        let mut builder = BatchBuilder::new(self.batch_options);
        for ((key, delay_ms), offset) in records.into_iter().zip(self.source.end..) {
            let due = (self.now.wall.0 + delay_ms).to_string();
            let header = (delay_ms > 0).then_some(HeaderRef {
                key: headers::DELIVER_AT.as_bytes(),
                value: Some(due.as_bytes()),
            });
            let key = (key != ".").then_some(key.as_bytes());
            let mut value = offset.to_be_bytes().to_vec();
            value.resize(self.value_bytes.max(value.len()), 0);
            builder
                .append(self.now.wall.0 as i64, key, Some(&value), header.as_slice())
                .unwrap();
        }
        self.source.append(&builder.build().unwrap());
    }

    /// Leases messages without waiting for reads, and checks the encoding of the response.
    pub fn lease(&mut self, messages_max: u32) -> Vec<Delivery> {
        let request = LeaseRequest {
            messages_max,
            ..self.request
        };
        let recipient = self.recipient;
        let leased = self
            .call(|partition, cx| partition.lease(&request, recipient, cx))
            .unwrap_or_default();
        let headers = Vec::from_iter(
            leased
                .batches
                .iter()
                .map(|batch| corelog_batch::verify_stored_batch(batch).unwrap()),
        );
        assert!(
            headers.is_sorted_by(|a, b| a.next_offset() <= b.base_offset),
            "batches overlap"
        );
        let mut records = leased
            .batches
            .iter()
            .flat_map(|batch| messages(batch).unwrap());
        let holder = Holder::Receipt(leased.lease);
        let mut deliveries = Vec::new();
        for range in &leased.ranges {
            for offset in (range.first.0..).take(range.count as usize) {
                let message = records.find(|record| record.offset.0 == offset).unwrap();
                let value = message.value.as_ref();
                assert!(value.is_none_or(|value| value.starts_with(&offset.to_be_bytes())));
                deliveries.push(Delivery {
                    holder,
                    attempt: range.attempt,
                    message,
                });
            }
        }
        assert!(deliveries.len() <= messages_max as usize);
        assert!(
            deliveries.len() == 1
                || leased.batches.iter().map(Bytes::len).sum::<usize>() <= request.bytes_max
        );
        deliveries
    }

    pub fn availability(&mut self) -> Availability {
        let worker = self.recipient.worker;
        self.call(|partition, cx| partition.availability(worker, cx))
    }

    pub fn fetch(&mut self, messages_max: u32) -> Vec<Delivery> {
        self.availability();
        self.run();
        self.lease(messages_max)
    }

    /// Fetches all available messages, which must be at these offsets.
    #[track_caller]
    pub fn expect<const N: usize>(&mut self, expected: [u64; N]) -> [Delivery; N] {
        let deliveries = self.fetch(1_000);
        assert_eq!(offsets(&deliveries), expected);
        deliveries.try_into().unwrap()
    }

    pub fn use_session(&mut self, id: u64) {
        self.request.session = Some(SessionId(id));
    }

    pub fn handle(&mut self, action: ShareAction) -> Result<ShareResponse, Rejection> {
        self.call(|partition, cx| partition.handle(action, cx))
    }

    pub fn submit(&mut self, settlements: Vec<Settlement>) -> Vec<Result<Settled, Rejection>> {
        match self.handle(ShareAction::Settle(settlements)) {
            Ok(ShareResponse::Settle(results)) => results,
            other => panic!("{other:?}"),
        }
    }

    pub fn try_settle(
        &mut self,
        delivery: &Delivery,
        outcome: Outcome,
    ) -> Result<Settled, Rejection> {
        self.submit(vec![delivery.settlement(outcome)])[0]
    }

    #[track_caller]
    pub fn settle<'a>(
        &mut self,
        deliveries: impl IntoIterator<Item = &'a Delivery>,
        outcome: Outcome,
    ) {
        for result in self.submit(
            deliveries
                .into_iter()
                .map(|delivery| delivery.settlement(outcome.clone()))
                .collect(),
        ) {
            assert_eq!(result, Ok(Settled::Applied));
        }
    }

    /// Settles messages until none is available, and returns their offsets.
    pub fn drain(&mut self, outcome: Outcome) -> Vec<u64> {
        let mut settled = Vec::new();
        while let deliveries @ [_, ..] = &self.fetch(1_000)[..] {
            settled.extend(offsets(deliveries));
            self.settle(deliveries, outcome.clone());
        }
        settled
    }

    pub fn skip(&mut self, key: &str) -> Result<ShareResponse, Rejection> {
        self.handle(ShareAction::Skip(
            Some(key.as_bytes().to_vec().into()),
            None,
        ))
    }

    /// Replaces any earlier redrive with one of all dead letters.
    pub fn start_redrive(&mut self) {
        self.subscription.redrives = vec![Redrive {
            id: RedriveId(
                self.subscription
                    .redrives
                    .first()
                    .map_or(0, |redrive| redrive.id.0 + 1),
            ),
            origin: self.log_id.topic,
            dead_letter_topic: self.image.topic_named("default", "dlq").unwrap().id,
            ranges: vec![(Offset::ZERO, Offset(self.dead_letters.end))],
            filter: Default::default(),
            rate_per_s: 1_000,
            state: RedriveState::Running,
            created_ms: self.now.wall.0,
        }];
    }

    pub fn dead_letters(&mut self) -> Vec<DeadLetter> {
        self.run();
        let batches = self.dead_letters.batches.iter();
        batches
            .flat_map(|batch| DeadLetter::read_batch(&batch.1, self.subscription.secret))
            .collect()
    }

    pub fn dead_offsets(&mut self) -> Vec<u64> {
        self.dead_letters()
            .iter()
            .map(|dead_letter| dead_letter.message.offset.0)
            .collect()
    }

    /// The entries of the list of paused keys.
    pub fn paused(&mut self) -> Vec<crate::share::PausedKey> {
        match self.handle(ShareAction::ListPaused(Offset(0), 100)) {
            Ok(ShareResponse::ListPaused(keys)) => keys,
            other => panic!("{other:?}"),
        }
    }

    pub fn describe(&mut self) -> ShareStatus {
        match self.handle(ShareAction::DescribeShare) {
            Ok(ShareResponse::DescribeShare(status)) => status,
            other => panic!("{other:?}"),
        }
    }

    pub fn status(&self) -> ShareStatus {
        self.partition.as_ref().unwrap().status()
    }
}
