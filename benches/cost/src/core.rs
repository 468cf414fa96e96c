//! One core: the engine and the codecs, connected as the shard connects them.

use std::collections::{BTreeMap, HashMap};

use bytes::{Buf, Bytes};
use corelog_engine::batch_validation::{BatchValidator, Progress, PublishRules};
use corelog_engine::catalog::{Catalog, resolve_partition};
use corelog_engine::commit_window::CommitWindow;
use corelog_engine::core_state::{CoreSettings, CoreState};
use corelog_engine::effect::{Effect, Effects, Event};
use corelog_engine::ids::{BrokerId, CoreIndex, PartitionId};
use corelog_engine::invariants::CheckSchedule;
use corelog_engine::log::IssuedRequest;
use corelog_engine::metadata::{Image, MetadataRecord, Topic};
use corelog_engine::request::{
    Fetch, FetchPartition, Publish, Request, RequestId, RequestResult, Response,
};
use corelog_engine::tenant::{DEFAULT_TENANT, TopicAccess};
use corelog_engine::time::{Monotonic, Now};
use corelog_net::kafka::TopicKey;
use corelog_net::kafka::fetch::{
    FetchOptions, FetchResponseBuilder, partition_data, requested_partitions,
};
use corelog_net::kafka::produce::{self, PartitionResult, ProducePlan, partition_success};
use corelog_net::peer::replication::{self, Frames, LENGTH_BYTES};
use corelog_wire::frame::{RequestHeader, decode_request_header, encode_response};
use corelog_wire::{ApiKey, DecodeLimits, EncodedBytes, FetchRequest, Message as _, Reader};

use crate::clients::{Connection, Frame};

/// What a core reacts to.
pub enum Input {
    Start,
    Engine(Event),
    Request(Frame),
    /// The bytes of one write to a replication link.
    Frames(Vec<u8>),
    Message(Message),
    Timer(Timer),
}

/// What a core causes.
pub enum Output {
    Disk(IssuedRequest),
    Frames {
        broker: BrokerId,
        core: CoreIndex,
        parts: Vec<Bytes>,
        messages: u64,
    },
    Message(CoreIndex, Message),
    Response(Connection, EncodedBytes),
    Timer(Monotonic, Timer),
    Propose(MetadataRecord),
}

/// A message between the cores of a broker.
pub enum Message {
    Request(RequestId, Request),
    Response(RequestId, RequestResult),
    CompleteEarly(RequestId),
}

pub enum Timer {
    Tick,
    CloseWindow(u64),
}

struct Call {
    connection: Connection,
    header: RequestHeader,
    topics: Vec<TopicKey>,
    options: Option<FetchOptions>,
    parts: Vec<Part>,
    missing: usize,
}

struct Part {
    id: RequestId,
    core: CoreIndex,
    index: i32,
    response: Option<Response>,
}

pub struct Core {
    broker: BrokerId,
    index: CoreIndex,
    state: CoreState,
    effects: Effects,
    now: Now,
    tick_at: Option<Monotonic>,
    links: BTreeMap<(BrokerId, CoreIndex), (Frames, u64)>,
    received: Vec<Event>,
    waiting: Vec<Event>,
    window: CommitWindow,
    windows: u64,
    last_id: u64,
    calls: HashMap<u64, Call>,
    parts: HashMap<RequestId, (u64, usize)>,
}

impl Core {
    pub fn new(settings: CoreSettings, image: Image, window_us: u64, now: Now) -> Self {
        let (broker, index, mut effects) = (settings.broker, settings.core, Effects::new());
        let mut state = CoreState::new(settings, image, now, &mut effects);
        state.set_check_schedule(CheckSchedule::NEVER);
        Self {
            broker,
            index,
            state,
            effects,
            now,
            tick_at: None,
            links: BTreeMap::new(),
            received: Vec::new(),
            waiting: Vec::new(),
            window: CommitWindow::new(window_us),
            windows: 0,
            last_id: u64::from(index.get()) << 48,
            calls: HashMap::with_capacity(1 << 10),
            parts: HashMap::with_capacity(1 << 12),
        }
    }

    pub fn has_replicas(&self) -> bool {
        self.state.log_count() > 0
    }

    /// Whether the input reaches the core without waking it.
    pub fn sleeps_through(&self, _: &Input) -> bool {
        false
    }

    pub fn handle(&mut self, input: Input, now: Now, out: &mut Vec<Output>) {
        self.now = now;
        match input {
            Input::Start => {}
            Input::Engine(event) => self.state.step(event, now, &mut self.effects),
            Input::Request(frame) => self.on_request(frame, out),
            Input::Frames(bytes) => self.on_frames(&bytes),
            Input::Message(message) => self.on_message(message, out),
            Input::Timer(Timer::Tick) => {
                if self.tick_at.take_if(|at| *at <= now.monotonic).is_some() {
                    self.state.step(Event::Tick, now, &mut self.effects);
                }
            }
            Input::Timer(Timer::CloseWindow(number)) => {
                if number == self.windows {
                    self.window.close(now.monotonic);
                    self.state
                        .step_all(self.waiting.drain(..), now, &mut self.effects);
                }
            }
        }
        self.perform_effects(out);
    }

    fn on_frames(&mut self, mut bytes: &[u8]) {
        while let Some(length) = replication::frame_length(bytes).unwrap() {
            bytes.advance(LENGTH_BYTES);
            self.received.push(Event::Peer(
                replication::decode(bytes.copy_to_bytes(length)).unwrap(),
            ));
        }
        self.state
            .step_all(self.received.drain(..), self.now, &mut self.effects);
    }

    fn topic(&self, access: TopicAccess, key: &TopicKey) -> &Topic {
        Catalog::new(self.state.image(), DEFAULT_TENANT, &|_, _| Ok(()))
            .topic_for(access, key)
            .unwrap()
    }

    fn owner(&self, partition: PartitionId) -> CoreIndex {
        self.state
            .image()
            .replica(partition, self.broker)
            .unwrap()
            .core
    }

    fn on_request(&mut self, frame: Frame, out: &mut Vec<Output>) {
        let (header, body) = decode_request_header(frame.bytes, DecodeLimits::REQUEST).unwrap();
        let version = header.version;
        let mut call = Call {
            connection: frame.connection,
            header,
            topics: Vec::new(),
            options: None,
            parts: Vec::new(),
            missing: 0,
        };
        let mut requests = Vec::new();
        if call.header.api == ApiKey::Produce {
            let plan = ProducePlan::decode(body, version).unwrap();
            requests.reserve(plan.partitions.len());
            for planned in plan.partitions {
                let topic = self.topic(TopicAccess::Write, &plan.topics[planned.topic]);
                let partition = resolve_partition(topic, planned.index).unwrap();
                let rules = PublishRules::for_topic(&topic.settings, self.now.wall);
                let Ok(Progress::Done(batches)) =
                    BatchValidator::new(planned.records, rules).step(usize::MAX)
                else {
                    panic!("a batch is invalid");
                };
                let publish = Publish {
                    partition,
                    batches,
                    leader_epoch: None,
                    deadline: self.now.monotonic.plus_ms(plan.timeout_ms),
                    follows_rejected: false,
                    ignores_min_insync: false,
                    transaction: None,
                    serial: None,
                    key_check: None,
                };
                requests.push((
                    self.owner(partition),
                    planned.index,
                    Request::Publish(publish),
                ));
            }
            call.topics = plan.topics;
        } else {
            let request =
                FetchRequest::read_body(&mut Reader::new(body, DecodeLimits::REQUEST), version)
                    .unwrap();
            let options = FetchOptions::from_request(&request);
            let mut by_core: BTreeMap<CoreIndex, Vec<FetchPartition>> = BTreeMap::new();
            for entry in requested_partitions(&request, version) {
                let partition =
                    resolve_partition(self.topic(TopicAccess::Read, &entry.topic), entry.index)
                        .unwrap();
                by_core
                    .entry(self.owner(partition))
                    .or_default()
                    .push(FetchPartition {
                        partition,
                        offset: entry.offset.unwrap(),
                        bytes_max: entry.bytes_max,
                        leader_epoch: None,
                        last_fetched_epoch: None,
                    });
                if call.topics.is_empty() {
                    call.topics.push(entry.topic);
                }
            }
            let bytes_max = options.bytes_max / by_core.len();
            for (core, partitions) in by_core {
                let fetch = Fetch {
                    partitions,
                    bytes_min: 1,
                    bytes_max,
                    wait_until: self.now.monotonic.plus_ms(options.wait_ms),
                    client_zone: None,
                    isolation: options.isolation,
                    reader: None,
                };
                requests.push((core, 0, Request::Fetch(fetch)));
            }
            call.options = Some(options);
        }
        let key = self.last_id;
        call.missing = requests.len();
        call.parts.reserve(requests.len());
        for (core, index, request) in requests {
            self.last_id += 1;
            let id = RequestId(self.last_id);
            self.parts.insert(id, (key, call.parts.len()));
            call.parts.push(Part {
                id,
                core,
                index,
                response: None,
            });
            self.send(core, Message::Request(id, request), out);
        }
        self.calls.insert(key, call);
    }

    fn send(&mut self, core: CoreIndex, message: Message, out: &mut Vec<Output>) {
        if core == self.index {
            self.on_message(message, out);
        } else {
            out.push(Output::Message(core, message));
        }
    }

    fn on_message(&mut self, message: Message, out: &mut Vec<Output>) {
        let now = self.now;
        match message {
            Message::Request(id, request @ Request::Publish(_)) => {
                if self.waiting.is_empty() {
                    let width_us = self
                        .window
                        .open(self.state.is_journal_in_use(), now.monotonic);
                    self.windows += 1;
                    out.push(Output::Timer(
                        Monotonic(now.monotonic.0 + width_us),
                        Timer::CloseWindow(self.windows),
                    ));
                }
                self.window.record(now.monotonic);
                self.waiting.push(Event::Request { id, request });
            }
            Message::Request(id, request) => {
                self.state
                    .step(Event::Request { id, request }, now, &mut self.effects)
            }
            Message::CompleteEarly(id) => {
                self.state
                    .step(Event::CompleteEarly(id), now, &mut self.effects)
            }
            Message::Response(id, result) => self.on_response(id, result.unwrap(), out),
        }
    }

    fn on_response(&mut self, id: RequestId, response: Response, out: &mut Vec<Output>) {
        let (key, index) = self.parts.remove(&id).unwrap();
        let call = self.calls.get_mut(&key).unwrap();
        call.parts[index].response = Some(response);
        call.missing -= 1;
        if call.missing == 0 {
            return out.push(self.calls.remove(&key).unwrap().respond());
        }
        if call.options.is_some() && call.missing + 1 == call.parts.len() {
            let waiting = call.parts.iter().filter(|part| part.response.is_none());
            for (core, id) in Vec::from_iter(waiting.map(|part| (part.core, part.id))) {
                self.send(core, Message::CompleteEarly(id), out);
            }
        }
    }

    fn perform_effects(&mut self, out: &mut Vec<Output>) {
        while !self.effects.is_empty() {
            let mut effects = std::mem::take(&mut self.effects);
            effects.drain().for_each(|effect| self.perform(effect, out));
            if self.effects.is_empty() {
                self.effects = effects;
            }
        }
        for (&(broker, core), (frames, messages)) in &mut self.links {
            if *messages > 0 {
                out.push(Output::Frames {
                    broker,
                    core,
                    parts: frames.take(),
                    messages: std::mem::take(messages),
                });
            }
        }
        let next = self
            .state
            .next_wake()
            .max(Monotonic(self.now.monotonic.0 + 100));
        if self.tick_at.is_none_or(|at| next < at) {
            self.tick_at = Some(next);
            out.push(Output::Timer(next, Timer::Tick));
        }
    }

    fn perform(&mut self, effect: Effect, out: &mut Vec<Output>) {
        match effect {
            Effect::Disk(issued) => out.push(Output::Disk(issued)),
            Effect::Reply { id, response } => self.send(
                CoreIndex((id.0 >> 48) as u16),
                Message::Response(id, response),
                out,
            ),
            Effect::Send {
                broker,
                core,
                message,
            } => {
                let (frames, messages) = self.links.entry((broker, core)).or_default();
                frames.push(message).unwrap();
                *messages += 1;
            }
            Effect::Propose(record) => out.push(Output::Propose(record)),
            Effect::Report(_) => {}
            other => panic!("a healthy cluster caused {other:?}"),
        }
    }
}

impl Call {
    fn respond(self) -> Output {
        let RequestHeader {
            correlation_id,
            version,
            ..
        } = self.header;
        let encoded = if let Some(options) = self.options {
            let mut response = FetchResponseBuilder::new(0);
            for part in self.parts {
                let Some(Response::Fetched(partitions)) = part.response else {
                    panic!("wrong response")
                };
                for fetched in partitions {
                    let index = fetched.partition.partition.get() as i32;
                    response.add(
                        &self.topics[0],
                        partition_data(index, fetched.result.unwrap(), &options, version),
                        None,
                    );
                }
            }
            encode_response(correlation_id, version, &response.finish())
        } else {
            let results = self.parts.into_iter().map(|part| {
                let Some(Response::Published(published)) = part.response else {
                    panic!("wrong response")
                };
                PartitionResult {
                    topic: 0,
                    response: partition_success(part.index, &published),
                    leader: None,
                }
            });
            encode_response(
                correlation_id,
                version,
                &produce::response(&self.topics, results.collect()),
            )
        };
        Output::Response(self.connection, encoded.unwrap())
    }
}
