//! A single-core test broker with an in-memory disk per partition and synchronous metadata updates.

use std::collections::{BTreeMap, VecDeque};
use std::string::{String, ToString};
use std::vec::Vec;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions};

use crate::batch_validation::VerifiedBatches;
use crate::controller::{BrokerStart, initialize_log, start_broker};
use crate::core_state::{CoreSettings, CoreState};
use crate::disk::{DiskError, DiskRequest, LogFile, OperationId};
use crate::effect::{CallId, Effect, Effects, Event, Report};
use crate::ids::{
    BrokerId, CoreIndex, IncarnationId, LogId, Offset, PartitionId, PartitionIndex, TopicId,
};
use crate::metadata::{
    Image, MetadataRecord, OFFSETS_TOPIC, PartitionAssignment, Partitioner, ReplicaAssignment,
    TopicCreated, TopicSettings,
};
use crate::rejection::Rejection;
use crate::request::{
    Commit, CommittedOffset, Fetch, FetchPartition, GroupAction, GroupRequest, GroupResponse,
    OffsetFetch, OffsetToCommit, Publish, Published, Request, RequestId, RequestResult, Response,
};
use crate::store::{StoreError, StoreRequest, StoreResponse, StoreResult};
use crate::tenant::DEFAULT_TENANT;
use crate::tests::disk::Disk;
use crate::time::{Monotonic, Now, Wall};

const BROKER: BrokerId = BrokerId(1);
const CORE: CoreIndex = CoreIndex(0);

pub const OFFSETS: TopicId = TopicId([1; 16]);
pub const ORDERS: TopicId = TopicId([2; 16]);
pub const BILLS: TopicId = TopicId([3; 16]);

/// The record that changes some settings of a topic.
pub fn settings_change(image: &Image, topic: TopicId, values: &[(&str, &str)]) -> MetadataRecord {
    let values = Vec::from_iter(
        values
            .iter()
            .map(|&(name, value)| (name.into(), Some(value.into()))),
    );
    let current = image.topic(topic).unwrap();
    MetadataRecord::TopicChanged {
        topic,
        expected: current.tag(),
        settings: current.settings.with_configs(&values).unwrap().0,
        added: Vec::new(),
    }
}

pub const fn partition(topic: TopicId, index: u32) -> PartitionId {
    PartitionId {
        topic,
        partition: PartitionIndex(index),
    }
}

/// Registers the broker incarnation `number` in the metadata.
fn register(image: &mut Image, number: u8) -> IncarnationId {
    let incarnation = IncarnationId([number; 16]);
    let start = BrokerStart {
        broker: BROKER,
        incarnation,
        zone: String::from("a"),
        cores: 1,
        addresses: Vec::new(),
    };
    for record in start_broker(image, &start).unwrap() {
        image.apply(&record).unwrap();
    }
    incarnation
}

pub struct Broker {
    pub core: CoreState,
    pub disks: BTreeMap<PartitionId, Disk>,
    pub reports: Vec<Report>,
    pub notifications: Vec<Vec<crate::request::Change>>,
    /// The content of the object store.
    pub objects: BTreeMap<String, Vec<u8>>,
    pub is_store_down: bool,
    /// If not zero, the results of the store arrive this much later, during [`Broker::advance_ms`].
    pub store_delay_ms: u64,
    pub rejects_deletions: bool,
    /// Whether changes of the remote tier and of topics are lost.
    pub drops_proposals: bool,
    /// Whether the proposals that mark a log as initialized are lost.
    pub drops_initializations: bool,
    /// The requests and results of calls and of the store, which wait for the disks to be idle.
    events: VecDeque<Event>,
    /// The delayed results of the store, with their times of arrival.
    delayed: VecDeque<(u64, Event)>,
    calls: BTreeMap<RequestId, CallId>,
    settings: CoreSettings,
    image: Image,
    operations: BTreeMap<OperationId, PartitionId>,
    responses: BTreeMap<RequestId, RequestResult>,
    requests: u64,
    now_ms: u64,
    incarnations: u8,
}

impl Broker {
    /// A broker with the offsets topic, `orders` and `bills`, of two partitions each.
    pub fn new() -> Self {
        Self::with(|_| {})
    }

    pub fn with(configure: impl FnOnce(&mut CoreSettings)) -> Self {
        let mut settings = CoreSettings::new(BROKER, CORE);
        configure(&mut settings);
        let mut image = Image::new();
        settings.incarnation = register(&mut image, 1);
        let mut broker = Self {
            core: CoreState::new(
                settings.clone(),
                image.clone(),
                Now::default(),
                &mut Effects::new(),
            ),
            disks: BTreeMap::new(),
            reports: Vec::new(),
            notifications: Vec::new(),
            objects: BTreeMap::new(),
            is_store_down: false,
            store_delay_ms: 0,
            rejects_deletions: false,
            drops_proposals: false,
            drops_initializations: false,
            events: VecDeque::new(),
            delayed: VecDeque::new(),
            calls: BTreeMap::new(),
            settings,
            image,
            operations: BTreeMap::new(),
            responses: BTreeMap::new(),
            requests: 0,
            now_ms: 1_000_000,
            incarnations: 1,
        };
        for (topic, name) in [
            (OFFSETS, OFFSETS_TOPIC),
            (ORDERS, "orders"),
            (BILLS, "bills"),
        ] {
            let record = broker.topic(topic, name);
            broker.image.apply(&record).unwrap();
        }
        broker.start();
        broker.run();
        broker
    }

    fn topic(&self, topic: TopicId, name: &str) -> MetadataRecord {
        let assignment = |index: u8| PartitionAssignment {
            leader: BROKER,
            replicas: std::vec![ReplicaAssignment {
                broker: BROKER,
                log_id: LogId([topic.0[0] * 16 + index; 16]),
                core: CORE,
            }],
        };
        MetadataRecord::TopicCreated(TopicCreated {
            topic,
            tenant: String::from(DEFAULT_TENANT),
            tenant_id: None,
            name: name.to_string(),
            partitioner: Partitioner::Murmur2,
            slots: 64,
            internal: name == OFFSETS_TOPIC,
            settings: TopicSettings::default(),
            partitions: (0..2).map(assignment).collect(),
        })
    }

    fn register_incarnation(&mut self) {
        self.incarnations += 1;
        self.settings.incarnation = register(&mut self.image, self.incarnations);
    }

    fn start(&mut self) {
        let mut effects = Effects::new();
        let settings = self.settings.clone();
        let image = self.image.clone();
        self.core = CoreState::new(settings, image, self.now(), &mut effects);
        self.apply_effects(effects);
    }

    /// Kills and restarts the broker, dropping pending disk requests. `while_down` can modify the
    /// disks.
    pub fn restart(&mut self, while_down: impl FnOnce(&mut Self)) {
        self.begin_restart(while_down);
        self.run();
    }

    /// Like [`Broker::restart`], but returns while the logs are still recovering.
    pub fn begin_restart(&mut self, while_down: impl FnOnce(&mut Self)) {
        self.operations.clear();
        self.events.clear();
        self.delayed.clear();
        self.calls.clear();
        for disk in self.disks.values_mut() {
            disk.pending.clear();
        }
        self.reports.clear();
        while_down(self);
        self.register_incarnation();
        self.start();
    }

    /// Like [`Broker::restart`], but with a clean shutdown.
    pub fn stop_and_restart(&mut self, while_down: impl FnOnce(&mut Self)) {
        self.step(Event::Stop);
        self.run();
        assert!(self.core.is_stopped());
        self.restart(while_down);
    }

    /// Restarts the broker, and fails the first read of `log` after its recovery.
    pub fn restart_with_failed_read(&mut self, log: PartitionId) {
        self.begin_restart(|_| {});
        let is_recovered = |report: &Report| matches!(report, Report::Recovered { partition, .. } if *partition == log);
        while !self.reports.iter().any(is_recovered) {
            assert!(self.run_once());
        }
        self.fail_next_read(log);
        self.run();
    }

    pub fn fail_next_read(&mut self, log: PartitionId) {
        let is_read = |request: &DiskRequest| matches!(request, DiskRequest::Read { .. });
        self.disks.get_mut(&log).unwrap().fail_next =
            Some((is_read, DiskError::Failed("EIO".into())));
    }

    pub fn now(&self) -> Now {
        Now::new(Monotonic(self.now_ms * 1_000), Wall(self.now_ms))
    }

    pub fn step(&mut self, event: Event) {
        let mut effects = Effects::new();
        self.core.step(event, self.now(), &mut effects);
        self.apply_effects(effects);
    }

    pub fn step_all(&mut self, events: Vec<Event>) {
        let mut effects = Effects::new();
        self.core
            .step_all(events.into_iter(), self.now(), &mut effects);
        self.apply_effects(effects);
    }

    fn apply_effects(&mut self, mut effects: Effects) {
        for effect in effects.drain() {
            match effect {
                Effect::Disk(issued) => {
                    let owner = issued.request.partition();
                    self.operations.insert(issued.operation, owner);
                    self.disks.entry(owner).or_default().submit(issued);
                }
                Effect::Reply {
                    id,
                    response: result,
                } => match self.calls.remove(&id) {
                    Some(id) => self.events.push_back(Event::Response { id, result }),
                    None => assert!(self.responses.insert(id, result).is_none()),
                },
                Effect::Call {
                    id: call, request, ..
                } => {
                    self.requests += 1;
                    let id = RequestId(self.requests);
                    let request = *request;
                    self.calls.insert(id, call);
                    self.events.push_back(Event::Request { id, request });
                }
                Effect::Store { id, request } => {
                    let result = self.perform(request);
                    let event = Event::Store { id, result };
                    match self.store_delay_ms {
                        0 => self.events.push_back(event),
                        delay_ms => self.delayed.push_back((self.now_ms + delay_ms, event)),
                    }
                }
                Effect::Propose(
                    MetadataRecord::RemoteLogChanged { .. } | MetadataRecord::TopicChanged { .. },
                ) if self.drops_proposals => {}
                Effect::Propose(MetadataRecord::LogInitialized { .. })
                    if self.drops_initializations => {}
                Effect::Propose(MetadataRecord::LogInitialized {
                    partition,
                    log_id,
                    creator,
                    proposer,
                }) => {
                    let records =
                        initialize_log(&self.image, partition, log_id, creator, proposer).unwrap();
                    records.into_iter().for_each(|record| self.commit(record));
                }
                Effect::Propose(record) => self.commit(record),
                Effect::Send { .. } | Effect::ReportToController(..) => {
                    panic!("a standalone broker must not send peer or controller messages")
                }
                Effect::Notify(_, changes) => self.notifications.push(changes),
                Effect::Transfer(_) => unreachable!("the broker has one drive"),
                Effect::CreateDeadLetterTopic(_) => {
                    unreachable!("the test has no share groups")
                }
                Effect::Report(report) => self.reports.push(report),
            }
        }
    }

    fn perform(&mut self, request: StoreRequest) -> StoreResult {
        let is_deletion = matches!(request, StoreRequest::Delete { .. });
        if self.is_store_down || (is_deletion && self.rejects_deletions) {
            return Err(StoreError::Unavailable);
        }
        let get = |path| self.objects.get(path).ok_or(StoreError::NotFound);
        match &request {
            StoreRequest::Get { path, range } => {
                let object = get(path)?;
                let [start, end] =
                    [range.start, range.end].map(|position| object.len().min(position as usize));
                return Ok(StoreResponse::Data(object[start..end].to_vec().into()));
            }
            StoreRequest::Compare { path, parts } => {
                let is_equal = *get(path)? == parts.concat();
                return Ok(StoreResponse::Compared { is_equal });
            }
            StoreRequest::Head { path } => return Ok(StoreResponse::Size(get(path)?.len() as u64)),
            StoreRequest::List {
                prefix,
                after,
                limit,
            } => {
                let is_listed =
                    |path: &&String| path.starts_with(prefix) && Some(*path) > after.as_ref();
                let paths = self.objects.keys().filter(is_listed).take(*limit);
                return Ok(StoreResponse::Listed(paths.cloned().collect()));
            }
            StoreRequest::Put { path, parts } => {
                _ = self.objects.insert(path.clone(), parts.concat())
            }
            StoreRequest::Delete { paths } => self.objects.retain(|path, _| !paths.contains(path)),
        }
        Ok(StoreResponse::Done)
    }

    /// Changes settings of a topic.
    pub fn configure(&mut self, topic: TopicId, values: &[(&str, &str)]) {
        self.commit(settings_change(&self.image, topic, values));
    }

    /// Creates a second tenant with a topic, and returns its first partition.
    pub fn create_tenant(&mut self) -> PartitionId {
        use crate::tests::metadata::tenants::{SHOP, create_tenant};
        self.commit(MetadataRecord::RegistryChanged {
            author: None,
            change: create_tenant("shop"),
        });
        let topic = TopicId([4; 16]);
        let mut record = self.topic(topic, "carts");
        if let MetadataRecord::TopicCreated(created) = &mut record {
            created.tenant = "shop".into();
            created.tenant_id = Some(SHOP);
        }
        self.commit(record);
        self.run();
        partition(topic, 0)
    }

    /// Creates the catalog of large payloads.
    pub fn create_catalog(&mut self) {
        let ids = &mut crate::tests::metadata::sequential_ids();
        let records =
            crate::controller::ensure_objects_topic(&self.image, &Default::default(), ids);
        records
            .unwrap()
            .into_iter()
            .for_each(|record| self.commit(record));
        self.run();
    }

    /// Creates the topic of the transaction coordinators.
    pub fn create_coordinators(&mut self) {
        let ids = &mut crate::tests::metadata::sequential_ids();
        // The catalog takes the first ids.
        let records = crate::controller::ensure_transactions_topic(
            &self.image,
            &Default::default(),
            &mut || ids().map(|byte| !byte),
        );
        records
            .unwrap()
            .into_iter()
            .for_each(|record| self.commit(record));
        self.run();
    }

    /// Replaces the metadata of a stopped broker with a recovery of `image`.
    pub fn recover_from(&mut self, image: Image) {
        let request = crate::metadata::recovery::RecoveryRequest {
            time: Wall(0),
            operator: String::new(),
            reason: String::new(),
            previous_cluster: Default::default(),
            cluster: Default::default(),
            survivors: [BROKER].into(),
        };
        self.image = image.recover(request, 0, &mut || [0; 16]).unwrap();
    }

    /// Records an unsafe recovery while the broker is stopped.
    pub fn accept_loss(&mut self, partition: PartitionId) {
        let current = self.image.partition(partition).unwrap();
        let loss = crate::metadata::LossAccepted {
            partition,
            epoch: crate::ids::LeaderEpoch(current.leader_epoch.0 + 1),
            voters: std::vec![current.replicas[0].log_id],
            accept_loss_from: Offset::ZERO,
        };
        self.image
            .apply(&MetadataRecord::LossAccepted(loss))
            .unwrap();
    }

    pub fn commit(&mut self, record: MetadataRecord) {
        self.image.apply(&record).unwrap();
        self.step(Event::Metadata(record));
    }

    /// Deletes a topic and leaves the resulting disk requests pending.
    pub fn delete_topic(&mut self, topic: TopicId) {
        self.commit(MetadataRecord::TopicDeleted {
            topic,
            expected: None,
            retry_topics: Vec::new(),
        });
    }

    /// Deletes a topic in the metadata without notifying the core.
    pub fn delete_topic_in_image(&mut self, topic: TopicId) {
        let record = MetadataRecord::TopicDeleted {
            topic,
            expected: None,
            retry_topics: Vec::new(),
        };
        self.image.apply(&record).unwrap();
    }

    /// Completes disk requests until none is pending.
    pub fn run(&mut self) {
        for _ in 0..100_000 {
            if !self.run_once() {
                return;
            }
        }
        panic!("the core did not become idle");
    }

    /// Advances the clock without completing any request.
    pub fn stall_ms(&mut self, ms: u64) {
        self.now_ms += ms;
        self.step(Event::Tick);
    }

    /// Completes the next disk request, call or store request. Returns `false` if there is none.
    pub fn run_once(&mut self) -> bool {
        let mut disks = self.disks.iter_mut();
        let Some((owner, disk)) = disks.find(|(_, disk)| !disk.pending.is_empty()) else {
            return self
                .events
                .pop_front()
                .map(|event| self.step(event))
                .is_some();
        };
        let owner = *owner;
        let (operation, result) = disk.complete(0);
        assert_eq!(self.operations.remove(&operation), Some(owner));
        self.step(Event::Disk { operation, result });
        true
    }

    /// Runs the broker for `ms` milliseconds, with periodic ticks.
    pub fn advance_ms(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while self.now_ms < until {
            self.now_ms += 200;
            self.step(Event::Tick);
            while let Some((_, event)) = self.delayed.pop_front_if(|(at, _)| *at <= self.now_ms) {
                self.events.push_back(event);
            }
            self.run();
        }
    }

    pub fn send(&mut self, request: Request) -> RequestId {
        self.requests += 1;
        let id = RequestId(self.requests);
        self.step(Event::Request { id, request });
        id
    }

    pub fn take_response(&mut self, id: RequestId) -> Option<RequestResult> {
        self.responses.remove(&id)
    }

    pub fn call(&mut self, request: Request) -> RequestResult {
        let id = self.send(request);
        self.run();
        self.take_response(id).unwrap()
    }

    /// Publishes one record of producer 7, epoch 0.
    pub fn publish(&mut self, to: PartitionId, sequence: i32) -> Result<Published, Rejection> {
        let batch = producer_batch(None, sequence);
        self.publish_batches(to, VerifiedBatches::from_internal(batch))
    }

    /// Publishes one batch with these timestamps, and without a producer id.
    pub fn append(
        &mut self,
        to: PartitionId,
        timestamps_ms: &[i64],
        value_bytes: usize,
    ) -> Result<Published, Rejection> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let value = std::vec![7; value_bytes];
        for timestamp_ms in timestamps_ms {
            builder
                .append(*timestamp_ms, None, Some(&value), &[])
                .unwrap();
        }
        self.publish_batches(
            to,
            VerifiedBatches::from_internal(builder.build().unwrap().freeze()),
        )
    }

    pub fn publish_batches(
        &mut self,
        to: PartitionId,
        batches: VerifiedBatches,
    ) -> Result<Published, Rejection> {
        let response = self.call(Request::Publish(publish_request(to, batches)));
        match response? {
            Response::Published(published) => Ok(published),
            other => panic!("{other:?}"),
        }
    }

    /// Sends a fetch for at most `bytes_max` bytes starting at `offset`.
    pub fn send_fetch(&mut self, from: PartitionId, offset: u64, bytes_max: usize) -> RequestId {
        self.send(Request::Fetch(Fetch {
            partitions: std::vec![FetchPartition {
                partition: from,
                offset: Offset(offset),
                bytes_max,
                leader_epoch: None,
                last_fetched_epoch: None,
                skips_deleted: false,
            }],
            bytes_min: 0,
            bytes_max,
            wait_until: Monotonic(0),
            client_zone: None,
            isolation: Default::default(),
            reader: None,
            session: None,
            watcher: None,
        }))
    }

    /// Fetches from `offset` and returns the number of bytes received.
    pub fn fetch(&mut self, from: PartitionId, offset: u64) -> Result<usize, Rejection> {
        let id = self.send_fetch(from, offset, 1 << 20);
        self.run();
        self.fetched(id).unwrap()
    }

    /// Fetches from `offset` and returns the batches.
    pub fn read(
        &mut self,
        from: PartitionId,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Vec<(BatchHeader, Bytes)>, Rejection> {
        let id = self.send_fetch(from, offset, bytes_max);
        self.run();
        let chunks = crate::core_state::host::fetched_batches(self.take_response(id).unwrap())?;
        Ok(chunks
            .into_iter()
            .flat_map(corelog_batch::batches)
            .map(Result::unwrap)
            .collect())
    }

    /// The number of bytes that a fetch returned, or `None` while it is pending.
    pub fn fetched(&mut self, id: RequestId) -> Option<Result<usize, Rejection>> {
        Some(fetched_bytes(self.take_response(id)?))
    }
}

/// A batch with one record of producer 7, epoch 0.
pub fn producer_batch(key: Option<&[u8]>, sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: 7,
        producer_epoch: 0,
        base_sequence: sequence,
        ..BatchOptions::default()
    });
    builder.append(1_000, key, Some(b"value"), &[]).unwrap();
    builder.build().unwrap().freeze()
}

/// A publish without a deadline, a transaction or a check of its keys.
pub fn publish_request(to: PartitionId, batches: VerifiedBatches) -> Publish {
    Publish {
        partition: to,
        batches,
        leader_epoch: None,
        deadline: Monotonic(u64::MAX),
        follows_rejected: false,
        ignores_min_insync: false,
        transaction: None,
        serial: None,
        key_check: None,
    }
}

fn fetched_bytes(response: RequestResult) -> Result<usize, Rejection> {
    match response? {
        Response::Fetched(mut parts) => match parts.remove(0).result {
            Ok(fetched) => Ok(fetched.batches.iter().map(Bytes::len).sum()),
            Err(rejection) => Err(rejection.rejection),
        },
        other => panic!("{other:?}"),
    }
}

impl Broker {
    fn group(&mut self, coordinator: u32, action: GroupAction) -> Result<GroupResponse, Rejection> {
        let response = self.call(Request::Group(GroupRequest {
            tenant: None,
            coordinator: partition(OFFSETS, coordinator),
            group: String::from("readers"),
            action,
        }));
        match response? {
            Response::Group(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    /// Commits an offset for `partition_id` in the test group on the given offsets partition.
    pub fn commit_offset(
        &mut self,
        coordinator: u32,
        partition_id: PartitionId,
    ) -> Result<(), Rejection> {
        self.commit_with_metadata(coordinator, partition_id, "")
    }

    /// Like [`Broker::commit_offset`], with commit metadata.
    pub fn commit_with_metadata(
        &mut self,
        coordinator: u32,
        partition_id: PartitionId,
        metadata: &str,
    ) -> Result<(), Rejection> {
        let commit = Commit {
            fence: None,
            offsets: std::vec![OffsetToCommit {
                partition: partition_id,
                offset: Offset(1).into(),
                leader_epoch: None,
                metadata: metadata.to_string(),
            }],
            is_reset: false,
        };
        match self.group(coordinator, GroupAction::Commit(commit))? {
            GroupResponse::Commit(results) => results[0].1,
            other => panic!("{other:?}"),
        }
    }

    /// Removes the group.
    pub fn delete_group(&mut self, coordinator: u32) -> Result<(), Rejection> {
        self.group(coordinator, GroupAction::DeleteGroup).map(drop)
    }

    /// The topics for which the group has committed offsets.
    pub fn committed(&mut self, coordinator: u32) -> Result<Vec<TopicId>, Rejection> {
        let query = OffsetFetch {
            fence: None,
            partitions: None,
            requires_stable: false,
        };
        match self.group(coordinator, GroupAction::FetchOffsets(query))? {
            GroupResponse::FetchOffsets(offsets) => {
                let topic = |offset: CommittedOffset| offset.partition.topic;
                Ok(offsets.into_iter().map(topic).collect())
            }
            other => panic!("{other:?}"),
        }
    }

    /// Flips a bit of a file.
    pub fn flip_bit(&mut self, partition_id: PartitionId, file: LogFile, position: usize) {
        self.disks
            .get_mut(&partition_id)
            .unwrap()
            .file_mut(file)
            .bytes[position] ^= 1;
    }

    /// The files in a partition's directory, or `None` if the directory does not exist.
    pub fn files(&self, partition_id: PartitionId) -> Option<Vec<LogFile>> {
        let files = self.disks.get(&partition_id)?.files.as_ref()?;
        Some(files.keys().copied().collect())
    }

    pub fn producers_file(&self, partition_id: PartitionId) -> LogFile {
        let files = self.files(partition_id).unwrap();
        let is_snapshot = |file: &&LogFile| matches!(file, LogFile::Producers(_));
        *files.iter().find(is_snapshot).unwrap()
    }
}
