//! The virtual clock, disks and network, and the metadata log.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_engine::controller::{
    BrokerStart, TopicDefaults, TopicRequest, create_topic, start_broker,
};
use corelog_engine::core_state::CoreSettings;
use corelog_engine::disk::{DiskReply, DiskRequest};
use corelog_engine::effect::Event;
use corelog_engine::ids::{BrokerId, CoreIndex, IncarnationId};
use corelog_engine::log::IssuedRequest;
use corelog_engine::metadata::{Image, MetadataRecord};
use corelog_engine::tenant::DEFAULT_TENANT;
use corelog_engine::time::{Monotonic, Now, Wall};
use corelog_tuning::workload::splitmix64;

use crate::clients::{Clients, Connection, Frame};
use crate::core::{Core, Input, Output};
use crate::meter::Profile;
use crate::{Counts, Report, Scenario, TOPIC};

const DISK_US: u64 = 50;
const ONE_WAY_US: u64 = 250;
const ZONES: u32 = 3;
/// Lets the logs of a new topic start, and their first heartbeats pass.
const STARTUP_US: u64 = 2_000_000;
/// Lets the last records reach the consumers.
const DRAIN_US: u64 = 100_000;
/// Small enough for hundreds of cores in one process, and for eviction to begin during the warm-up.
const TAIL_CACHE_BYTES: usize = 4 << 20;
/// The wall-clock time at the start, in milliseconds.
const EPOCH_MS: u64 = 1_700_000_000_000;

#[expect(clippy::large_enum_variant, reason = "the queue holds it in a box")]
enum Scheduled {
    Core(usize, Input),
    Flush(u32),
    Response(Connection, Bytes),
}

struct MeteredCore {
    core: Core,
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
}

impl Cluster {
    /// Creates the brokers and the topic, and starts the clients once the topic is ready.
    pub fn start(scenario: Scenario) -> Self {
        let image = initial_image(&scenario);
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
        };
        for broker in (1..=scenario.brokers).map(BrokerId) {
            (0..scenario.cores).for_each(|core| cluster.start_core(broker, CoreIndex(core)));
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

    fn start_core(&mut self, broker: BrokerId, core: CoreIndex) {
        let settings = CoreSettings {
            incarnation: incarnation(broker),
            tail_cache_bytes: TAIL_CACHE_BYTES,
            ..CoreSettings::new(broker, core)
        };
        let window_us = self.scenario.commit_window_us;
        self.cores.push(MeteredCore {
            core: Core::new(settings, self.image.clone(), window_us, self.now()),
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
        Report {
            records: acknowledged.records,
            batches: acknowledged.batches,
            duration_us,
            ack_p99_us: acknowledged.latencies.at_quantile(0.99),
            total,
            cores_with_replicas,
            with_replicas,
            busiest_core,
            busiest: self.cores[busiest_core].counts,
        }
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
                Scheduled::Response(connection, frame) => {
                    if let Some(next) = self.clients.on_response(connection, frame, self.now()) {
                        self.send_request(next);
                    }
                }
            }
        }
        self.now_us = end_us;
    }

    fn now(&self) -> Now {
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
        metered.counts.allocations += self
            .profile
            .measure(index, || metered.core.handle(input, now, &mut outputs));
        for output in outputs.drain(..) {
            self.perform(index, output);
        }
        self.outputs = outputs;
    }

    fn perform(&mut self, index: usize, output: Output) {
        let counts = &mut self.cores[index].counts;
        match output {
            Output::Disk(IssuedRequest {
                operation, request, ..
            }) => {
                let bytes = request.device_bytes();
                counts.disk_writes += u64::from(bytes > 0);
                counts.disk_bytes += bytes;
                let (after_us, reply) = match request {
                    DiskRequest::Yield { .. } => (0, DiskReply::Done),
                    DiskRequest::List { .. } => (DISK_US, DiskReply::Files(None)),
                    // Only the last block of an idle log is read, whose contents do not matter.
                    DiskRequest::Read { length_bytes, .. } => {
                        (DISK_US, DiskReply::Bytes(vec![0; length_bytes].into()))
                    }
                    _ => (DISK_US, DiskReply::Done),
                };
                let done = Event::Disk {
                    operation,
                    result: Ok(reply),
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
                let input = Input::Frames(parts.concat());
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
        }
    }

    fn commit(&mut self, record: &MetadataRecord) {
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
fn initial_image(scenario: &Scenario) -> Image {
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
        replication_factor: ZONES as i16,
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
