//! The virtual clock, disks and network, and the metadata log.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_batch::BatchBuilder;
use corelog_engine::batch_validation::VerifiedBatches;
use corelog_engine::controller::{
    BrokerStart, SubscriptionRequest, TopicDefaults, TopicRequest, create_dead_letter_topic,
    create_topic, start_broker, subscribe,
};
use corelog_engine::core_state::CoreSettings;
use corelog_engine::disk::DiskRequest;
use corelog_engine::effect::{CallId, Event};
use corelog_engine::ids::{BrokerId, CoreIndex, IncarnationId, PartitionId, PartitionIndex};
use corelog_engine::limits::BLOCK_BYTES;
use corelog_engine::log::IssuedRequest;
use corelog_engine::metadata::{Image, MetadataRecord};
use corelog_engine::request::{Publish, Request, RequestId, RequestResult, Response};
use corelog_engine::share::{LeaseRequest, ShareFetch, SubscriptionKind};
use corelog_engine::tenant::DEFAULT_TENANT;
use corelog_engine::time::{Monotonic, Now, Wall};
use corelog_runtime::FilledBuffer;
use corelog_tuning::workload::splitmix64;

use crate::clients::{Clients, Connection, Frame};
use crate::core::{Core, DIRECT_FLAG, Input, Output};
use crate::disk::Disk;
use crate::meter::{Profile, count_copies};
use crate::{Counts, Report, Scenario, TOPIC};

const DISK_US: u64 = 50;
const ONE_WAY_US: u64 = 250;
const ZONES: u32 = 3;
/// Lets the logs of a new topic start, and their first heartbeats pass.
const STARTUP_US: u64 = 2_000_000;
/// Lets the last records reach the consumers.
const DRAIN_US: u64 = 100_000;
/// For each replica of a core. Small enough for hundreds of cores in one process, and for eviction to begin during the warm-up.
const TAIL_CACHE_BYTES: usize = 1 << 20;
const TAIL_CACHE_BYTES_MIN: usize = 4 << 20;
/// The period in which a burst of writes is measured.
const WINDOW_US: u64 = 100_000;
/// The wall-clock time at the start, in milliseconds.
const EPOCH_MS: u64 = 1_700_000_000_000;

enum Scheduled {
    Core(usize, Input),
    Flush(u32),
    Response(Connection, Bytes),
    Reply(RequestId, RequestResult),
}

struct MeteredCore {
    core: Core,
    disk: Disk,
    counts: Counts,
    /// The time of its last input.
    awake_at_us: u64,
}

pub struct Cluster {
    scenario: Scenario,
    now_us: u64,
    /// By time and then by insertion.
    queue: BTreeMap<(u64, u64), Box<Scheduled>>,
    insertions: u64,
    image: Image,
    /// The cores of broker 1, then those of broker 2, and so on.
    cores: Vec<MeteredCore>,
    clients: Clients,
    is_producing: bool,
    profile: Profile,
    outputs: Vec<Output>,
    /// The bytes that each broker has written in each period of [`WINDOW_US`].
    written: Vec<BTreeMap<u64, u64>>,
    /// The core and the id of each call in flight.
    calls: BTreeMap<RequestId, (usize, CallId)>,
    /// The responses that [`Self::take_reply`] has yet to return.
    replies: BTreeMap<RequestId, RequestResult>,
}

impl Cluster {
    /// Creates the brokers and the topic, and starts the clients once the topic is ready.
    pub fn start(scenario: Scenario) -> Self {
        Self::with_topic(scenario, Vec::new(), Disk::default)
    }

    /// One core whose disk keeps its contents, without clients. `order` is the topic's `corelog.order`.
    pub fn for_delivery(partitions: u32, order: &str) -> Self {
        let scenario = Scenario {
            brokers: 1,
            cores: 1,
            partitions,
            rate: 0,
            producers: 0,
            linger_us: 0,
            consumers: 0,
            commit_window_us: 0,
            warm_up_records: 0,
            records: 0,
        };
        let configs = vec![("corelog.order".into(), Some(order.into()))];
        Self::with_topic(scenario, configs, Disk::with_contents)
    }

    fn with_topic(
        scenario: Scenario,
        configs: Vec<(String, Option<String>)>,
        new_disk: fn() -> Disk,
    ) -> Self {
        let image = initial_image(&scenario, configs);
        let topic = image.topic_named(DEFAULT_TENANT, TOPIC).unwrap();
        let leaders = topic
            .iter()
            .map(|(_, partition)| partition.leader)
            .collect();
        let mut cluster = Self {
            scenario,
            now_us: 1_000_000,
            queue: BTreeMap::new(),
            insertions: 0,
            image,
            cores: Vec::new(),
            clients: Clients::new(scenario, leaders),
            is_producing: true,
            profile: Profile::Off,
            outputs: Vec::with_capacity(1 << 12),
            written: vec![BTreeMap::new(); scenario.brokers as usize],
            calls: BTreeMap::new(),
            replies: BTreeMap::new(),
        };
        for broker in (1..=scenario.brokers).map(BrokerId) {
            (0..scenario.cores)
                .for_each(|core| cluster.start_core(broker, CoreIndex(core), new_disk()));
        }
        cluster.run_for(STARTUP_US);
        for producer in 0..scenario.producers {
            let phase_us = splitmix64(producer.into()) % scenario.linger_us;
            cluster.schedule(phase_us, Scheduled::Flush(producer));
        }
        for frame in cluster.clients.start_consumers() {
            cluster.send_request(frame);
        }
        cluster
    }

    fn start_core(&mut self, broker: BrokerId, core: CoreIndex, disk: Disk) {
        let cores = self.scenario.brokers * u32::from(self.scenario.cores);
        let replicas = (ZONES * self.scenario.partitions / cores) as usize;
        let mut settings = CoreSettings {
            incarnation: incarnation(broker),
            tail_cache_bytes: TAIL_CACHE_BYTES_MIN.max(replicas * TAIL_CACHE_BYTES),
            ..CoreSettings::new(broker, core)
        };
        // The scrubber's reads depend on the time that passes, and not on the load.
        settings.config.scrub_bytes_per_s_per_core = 0;
        let window_us = self.scenario.commit_window_us;
        self.cores.push(MeteredCore {
            core: Core::new(settings, self.image.clone(), window_us, self.now()),
            disk,
            counts: Counts::default(),
            awake_at_us: 0,
        });
        self.schedule(0, Scheduled::Core(self.cores.len() - 1, Input::Start));
    }

    pub fn measure(&mut self, duration_us: u64, profile: Profile) -> Report {
        self.cores
            .iter_mut()
            .for_each(|core| core.counts = Counts::default());
        self.clients.acknowledged = Default::default();
        self.written.fill(BTreeMap::new());
        self.profile = profile;
        let unflushed = Vec::from_iter(
            self.cores
                .iter()
                .map(|metered| metered.core.unflushed_bytes()),
        );
        self.run_for(duration_us);
        // A short measurement would otherwise miss the journal's second write of each byte.
        for (MeteredCore { core, counts, .. }, before) in self.cores.iter_mut().zip(unflushed) {
            counts.disk_bytes = (counts.disk_bytes + core.unflushed_bytes()).saturating_sub(before);
        }
        let (mut total, mut with_replicas, mut cores_with_replicas) = Default::default();
        for MeteredCore { core, counts, .. } in &self.cores {
            Counts::add(&mut total, counts);
            if core.has_replicas() {
                Counts::add(&mut with_replicas, counts);
                cores_with_replicas += 1;
            }
        }
        let by_allocations = |index: &usize| self.cores[*index].counts.allocations;
        let busiest_core = (0..self.cores.len()).max_by_key(by_allocations).unwrap();
        let acknowledged = &self.clients.acknowledged;
        let peak_percent = |windows: &BTreeMap<u64, u64>| {
            let peak = windows.values().max()?;
            (100 * peak * duration_us / WINDOW_US).checked_div(windows.values().sum())
        };
        Report {
            records: acknowledged.records,
            batches: acknowledged.batches,
            batch_bytes: acknowledged.batch_bytes,
            duration_us,
            peak_write_percent: self
                .written
                .iter()
                .filter_map(peak_percent)
                .max()
                .unwrap_or(0),
            ack_p99_us: acknowledged.latencies.at_quantile(0.99),
            total,
            cores_with_replicas,
            with_replicas,
            busiest_core,
            busiest: self.cores[busiest_core].counts,
        }
    }

    pub fn image(&self) -> &Image {
        &self.image
    }

    /// The sum over all cores since the start.
    pub fn counts(&self) -> Counts {
        let mut total = Counts::default();
        self.cores.iter().for_each(|core| total.add(&core.counts));
        total
    }

    /// Subscribes a share group. Returns the topic's first partition and its retry log.
    pub fn subscribe(&mut self, group: &str) -> (PartitionId, PartitionId) {
        let topic = self.image.topic_named(DEFAULT_TENANT, TOPIC).unwrap();
        let (source, _) = topic.iter().next().unwrap();
        let request = SubscriptionRequest {
            group: group.into(),
            source: source.topic,
            kind: SubscriptionKind::Share,
            start_offsets: Vec::new(),
            default_order: Default::default(),
        };
        let defaults = TopicDefaults::default();
        let records = subscribe(&self.image, &request, &defaults, &mut self.new_ids());
        records
            .unwrap()
            .iter()
            .for_each(|record| self.commit(record));
        self.run_for(STARTUP_US);
        let topic = self.image.retry_topic(group, source.topic).unwrap().id;
        (source, PartitionId { topic, ..source })
    }

    /// The publish of a batch, whose keys count as those of `partition`.
    pub fn publish_request(&self, partition: u32, batch: BatchBuilder) -> Request {
        let topic = self.image.topic_named(DEFAULT_TENANT, TOPIC).unwrap();
        Request::Publish(Publish {
            partition: PartitionId {
                topic: topic.id,
                partition: PartitionIndex(partition),
            },
            batches: VerifiedBatches::from_internal(batch.build().unwrap().freeze()),
            leader_epoch: None,
            deadline: self.now().monotonic.plus_ms(30_000),
            follows_rejected: false,
            ignores_min_insync: false,
            transaction: None,
            serial: None,
            key_check: topic
                .key_routing()
                .map(|routing| routing.check_placed(partition, [].into_iter())),
        })
    }

    /// A fetch that waits five seconds for messages, and leases them for 30.
    pub fn fetch_request(
        &self,
        logs: Vec<PartitionId>,
        messages_max: u32,
        run_max: u32,
    ) -> Request {
        Request::ShareFetch(ShareFetch {
            logs,
            lease: Some(LeaseRequest {
                messages_max,
                bytes_max: 50 << 20,
                lease_ms: 30_000,
                session: None,
                is_combined: false,
                messages_extra: 0,
                run_max,
            }),
            wait_until: self.now().monotonic.plus_ms(5_000),
            worker: None,
            is_watch: false,
            is_memberless: false,
        })
    }

    /// Sends a client's request to the leader of its partition.
    pub fn send(&mut self, request: Request) -> RequestId {
        self.deliver(ONE_WAY_US, request)
    }

    /// The response to a request of [`Self::send`], once it has arrived.
    pub fn take_reply(&mut self, id: RequestId) -> Option<RequestResult> {
        self.replies.remove(&id)
    }

    fn deliver(&mut self, after_us: u64, request: Request) -> RequestId {
        let partition = self.image.partition(request.partition().unwrap()).unwrap();
        let leader = partition.replica_on(partition.leader).unwrap();
        let index = self.index_of(leader.broker, leader.core);
        let id = RequestId(DIRECT_FLAG | self.insertions);
        let input = Input::Engine(Event::Request { id, request });
        self.schedule(after_us, Scheduled::Core(index, input));
        id
    }

    pub fn new_ids(&self) -> impl FnMut() -> [u8; 16] + use<> {
        let mut ids = (self.insertions << 16..).map(id);
        move || ids.next().unwrap()
    }

    pub fn drain_and_verify(&mut self) {
        self.is_producing = false;
        self.run_for(DRAIN_US + self.scenario.commit_window_us);
        self.clients.verify();
    }

    pub fn run_for(&mut self, duration_us: u64) {
        let end_us = self.now_us + duration_us;
        while let Some(next) = self
            .queue
            .first_entry()
            .filter(|next| next.key().0 < end_us)
        {
            let ((at_us, _), scheduled) = next.remove_entry();
            self.now_us = at_us;
            match *scheduled {
                Scheduled::Core(index, input) => self.run_core(index, input),
                Scheduled::Flush(producer) if self.is_producing => {
                    for frame in self.clients.flush(producer, self.now()) {
                        self.send_request(frame);
                    }
                    self.schedule(self.scenario.linger_us, Scheduled::Flush(producer));
                }
                Scheduled::Flush(_) => {}
                Scheduled::Reply(id, result) => _ = self.replies.insert(id, result),
                Scheduled::Response(connection, frame) => {
                    if let Some(next) = self.clients.on_response(connection, frame, self.now()) {
                        self.send_request(next);
                    }
                }
            }
        }
        self.now_us = end_us;
    }

    pub fn now(&self) -> Now {
        Now::new(Monotonic(self.now_us), Wall(EPOCH_MS + self.now_us / 1_000))
    }

    fn schedule(&mut self, after_us: u64, scheduled: Scheduled) {
        self.insertions += 1;
        self.queue.insert(
            (self.now_us + after_us, self.insertions),
            Box::new(scheduled),
        );
    }

    fn index_of(&self, broker: BrokerId, core: CoreIndex) -> usize {
        (broker.0 as usize - 1) * usize::from(self.scenario.cores) + usize::from(core.get())
    }

    /// A broker assigns its connections to its cores in turn.
    fn send_request(&mut self, frame: Frame) {
        let Connection { client, broker } = frame.connection;
        let core = CoreIndex((client % u32::from(self.scenario.cores)) as u16);
        self.schedule(
            ONE_WAY_US,
            Scheduled::Core(self.index_of(broker, core), Input::Request(frame)),
        );
    }

    fn run_core(&mut self, index: usize, input: Input) {
        let now = self.now();
        let mut outputs = std::mem::take(&mut self.outputs);
        let metered = &mut self.cores[index];
        if !metered.core.sleeps_through(&input, now.monotonic) {
            metered.counts.wakeups += u64::from(metered.awake_at_us < self.now_us);
            metered.awake_at_us = self.now_us;
        }
        metered.counts.copied_bytes += count_copies(|| {
            let handle = || metered.core.handle(input, now, &mut outputs);
            metered.counts.allocations += self.profile.measure(index, handle);
        });
        for output in outputs.drain(..) {
            self.perform(index, output);
        }
        self.outputs = outputs;
    }

    fn perform(&mut self, index: usize, output: Output) {
        let MeteredCore { counts, disk, .. } = &mut self.cores[index];
        match output {
            Output::Disk(IssuedRequest {
                operation, request, ..
            }) => {
                let bytes = request.device_bytes();
                counts.disk_writes += u64::from(bytes > 0);
                counts.disk_bytes += bytes;
                let windows = &mut self.written[index / usize::from(self.scenario.cores)];
                *windows.entry(self.now_us / WINDOW_US).or_default() += bytes;
                if let DiskRequest::Write { parts, .. } = &request {
                    let parts = parts.clone();
                    counts.copied_bytes += count_copies(|| drop(FilledBuffer::gather(parts)));
                }
                let after_us = match request {
                    DiskRequest::Yield { .. } => 0,
                    _ => DISK_US,
                };
                if let DiskRequest::Read {
                    position,
                    length_bytes,
                    ..
                } = request
                {
                    let skipped = position.get() as usize % BLOCK_BYTES;
                    counts.disk_read_bytes +=
                        (skipped + length_bytes).next_multiple_of(BLOCK_BYTES) as u64;
                }
                let done = Event::Disk {
                    operation,
                    result: Ok(disk.perform(&request)),
                };
                self.schedule(after_us, Scheduled::Core(index, Input::Engine(done)));
            }
            Output::Frames {
                broker,
                core,
                parts,
                messages,
            } => {
                counts.peer_messages += messages;
                let input = Input::Frames(parts.concat().into());
                self.schedule(
                    ONE_WAY_US,
                    Scheduled::Core(self.index_of(broker, core), input),
                );
            }
            Output::Message(core, message) => {
                counts.core_messages += 1;
                let first = index - index % usize::from(self.scenario.cores);
                self.schedule(
                    0,
                    Scheduled::Core(first + usize::from(core.get()), Input::Message(message)),
                );
            }
            Output::Response(connection, encoded) => {
                self.schedule(
                    ONE_WAY_US,
                    Scheduled::Response(connection, encoded.into_bytes()),
                );
            }
            Output::Timer(at, timer) => {
                let after_us = at.0.saturating_sub(self.now_us);
                self.schedule(after_us, Scheduled::Core(index, Input::Timer(timer)));
            }
            Output::Propose(record) => self.commit(&record),
            Output::Reply(id, result) => match self.calls.remove(&id) {
                Some((caller, id)) => {
                    if let Ok(Response::Fetched(parts)) = &result {
                        let batches = parts
                            .iter()
                            .flat_map(|part| &part.result)
                            .flat_map(|fetched| &fetched.batches);
                        counts.fetched_bytes +=
                            batches.map(|batch| batch.len() as u64).sum::<u64>();
                    }
                    let input = Input::Engine(Event::Response { id, result });
                    self.schedule(0, Scheduled::Core(caller, input));
                }
                None => self.schedule(ONE_WAY_US, Scheduled::Reply(id, result)),
            },
            Output::Call(call, request) => {
                counts.share_calls += u64::from(matches!(*request, Request::Share(..)));
                let id = self.deliver(0, *request);
                self.calls.insert(id, (index, call));
            }
            Output::CreateDeadLetterTopic(log) => {
                let defaults = TopicDefaults::default();
                let plan =
                    create_dead_letter_topic(&self.image, log, &defaults, &mut self.new_ids());
                plan.unwrap().iter().for_each(|record| self.commit(record));
            }
        }
    }

    pub fn commit(&mut self, record: &MetadataRecord) {
        if self.image.apply(record).is_ok() {
            for index in 0..self.cores.len() {
                self.schedule(
                    0,
                    Scheduled::Core(index, Input::Engine(Event::Metadata(record.clone()))),
                );
            }
        }
    }
}

fn incarnation(broker: BrokerId) -> IncarnationId {
    IncarnationId(id(u64::MAX - u64::from(broker.0)))
}

fn id(number: u64) -> [u8; 16] {
    (u128::from(splitmix64(number)) << 64 | u128::from(number)).to_be_bytes()
}

/// The brokers, and the topic as the controller places it.
fn initial_image(scenario: &Scenario, configs: Vec<(String, Option<String>)>) -> Image {
    let mut image = Image::new();
    for broker in (1..=scenario.brokers).map(BrokerId) {
        let start = BrokerStart {
            broker,
            incarnation: incarnation(broker),
            zone: format!("zone-{}", broker.0 % ZONES),
            cores: scenario.cores,
            addresses: Vec::new(),
        };
        for record in start_broker(&image, &start).unwrap() {
            image.apply(&record).unwrap();
        }
    }
    let request = TopicRequest {
        tenant: DEFAULT_TENANT.to_owned(),
        name: TOPIC.to_owned(),
        partitions: scenario.partitions as i32,
        replication_factor: ZONES.min(scenario.brokers) as i16,
        configs,
        ..TopicRequest::default()
    };
    let mut ids = (1..).map(id);
    let plan = create_topic(&image, &request, &TopicDefaults::default(), &mut || {
        ids.next().unwrap()
    });
    for record in plan.unwrap().records {
        image.apply(&record).unwrap();
    }
    image
}
