//! One core: the engine and the codecs, connected as the shard connects them.

mod fetch;
mod produce;

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use corelog_engine::catalog::Catalog;
use corelog_engine::core_state::{CoreSettings, CoreState};
use corelog_engine::effect::{CallId, Effect, Effects, Event};
use corelog_engine::ids::{BrokerId, CoreIndex, PartitionId, TenantId, TopicId};
use corelog_engine::intake::{Arrival, Decision, Intake, WindowId};
use corelog_engine::invariants::CheckSchedule;
use corelog_engine::log::IssuedRequest;
use corelog_engine::metadata::{Image, MetadataRecord, Topic};
use corelog_engine::request::PublishResults;
use corelog_engine::request::{
    Change, Fetch, Publish, Request, RequestId, RequestResult, WatcherId,
};
use corelog_engine::tenant::{DEFAULT_TENANT, TopicAccess};
use corelog_engine::time::{Monotonic, Now};
use corelog_net::kafka::TopicKey;
use corelog_net::peer::replication::{self, Frames, LENGTH_BYTES};
use corelog_wire::frame::decode_request_header;
use corelog_wire::{ApiKey, DecodeLimits, EncodedBytes};

use crate::clients::{Connection, Frame};

/// The id of a read has the index of its sender's core above this bit, and that of the consumer below it.
const CORE_SHIFT: u32 = 32;
/// Marks the id of a request that bypasses the Kafka codec.
pub const DIRECT_FLAG: u64 = 1 << 62;
/// The shortest sleep of the shard's timer, in microseconds.
const TICK_US_MIN: u64 = 100;

/// What a core reacts to.
pub enum Input {
    Start,
    Engine(Event),
    Request(Frame),
    /// The bytes of one write to a replication link.
    Frames(Bytes),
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
    /// The response to a request with the [`DIRECT_FLAG`].
    Reply(RequestId, RequestResult),
    Call(CallId, Box<Request>),
    CreateDeadLetterTopic(TopicId),
}

/// A message between the cores of a broker.
pub enum Message {
    Publishes(Vec<Publish>, Recipient),
    Published(Recipient, PublishResults),
    Read(RequestId, Fetch),
    Fetched(RequestId, CoreIndex, RequestResult),
    Changes(WatcherId, Vec<Change>),
}

pub enum Timer {
    Tick,
    CloseWindow(WindowId),
    /// The deadline of this consumer's fetch.
    FetchDeadline(u32),
}

/// The produce request to which a group of publishes belongs.
#[derive(Clone, Copy, Debug)]
pub struct Recipient {
    /// The core of its connection.
    core: CoreIndex,
    correlation_id: i32,
    /// The core that has received the group.
    owner: CoreIndex,
}

/// The frames that a core has yet to write to a link.
#[derive(Default)]
struct Link {
    frames: Frames,
    messages: u64,
}

pub struct Core {
    broker: BrokerId,
    index: CoreIndex,
    state: CoreState,
    effects: Effects,
    spare_effects: Effects,
    now: Now,
    tick_at: Option<Monotonic>,
    links: BTreeMap<(BrokerId, CoreIndex), Link>,
    received: Vec<Event>,
    intake: Intake<Recipient>,
    /// The end of the open commit window.
    collecting_until: Monotonic,
    /// By correlation id, which is unique among all clients.
    produces: BTreeMap<i32, produce::PendingProduce>,
    /// By client.
    consumers: BTreeMap<u32, fetch::Consumer>,
}

impl Core {
    pub fn new(settings: CoreSettings, image: Image, window_us: u64, now: Now) -> Self {
        let broker = settings.broker;
        let index = settings.core;
        let mut effects = Effects::new();
        let mut state = CoreState::new(settings, image, now, &mut effects);
        state.set_check_schedule(CheckSchedule::NEVER);
        Self {
            broker,
            index,
            state,
            effects,
            spare_effects: Effects::new(),
            now,
            tick_at: None,
            links: BTreeMap::new(),
            received: Vec::new(),
            intake: Intake::new(window_us),
            collecting_until: Monotonic::default(),
            produces: BTreeMap::new(),
            consumers: BTreeMap::new(),
        }
    }

    pub fn has_replicas(&self) -> bool {
        self.state.log_count() > 0
    }

    pub fn unflushed_bytes(&self) -> u64 {
        self.state.unflushed_bytes() as u64
    }

    /// Whether the input reaches the core without waking it.
    pub fn sleeps_through(&self, input: &Input, now: Monotonic) -> bool {
        match input {
            Input::Message(Message::Publishes(..)) => now < self.collecting_until,
            // The shard cancels the timer of a fetch that has ended.
            Input::Timer(Timer::FetchDeadline(client)) => !self.consumers[client].is_due(now),
            _ => false,
        }
    }

    pub fn handle(&mut self, input: Input, now: Now, out: &mut Vec<Output>) {
        self.now = now;
        match input {
            Input::Start => {}
            Input::Engine(event) => self.state.step(event, now, &mut self.effects),
            Input::Request(Frame { connection, bytes }) => {
                let (header, body) = decode_request_header(bytes, DecodeLimits::REQUEST).unwrap();
                match header.api {
                    ApiKey::Produce => self.on_produce(connection, &header, body, out),
                    _ => self.on_fetch(connection, &header, body, out),
                }
            }
            Input::Frames(bytes) => self.on_frames(bytes),
            Input::Message(message) => self.on_message(message, out),
            Input::Timer(Timer::Tick) => {
                if self.tick_at.take_if(|at| *at <= now.monotonic).is_some() {
                    self.state.step(Event::Tick, now, &mut self.effects);
                }
            }
            Input::Timer(Timer::CloseWindow(window)) => {
                if let Some(tenant) = self.intake.close(window) {
                    self.state
                        .step_publishes(self.intake.take(tenant), now, &mut self.effects);
                }
            }
            Input::Timer(Timer::FetchDeadline(client)) => self.on_fetch_deadline(client, out),
        }
        // The shard does nothing else either unless the engine has had a step.
        if !self.effects.is_empty() || self.tick_at.is_none() {
            self.perform_effects(out);
        }
    }

    fn on_frames(&mut self, mut bytes: Bytes) {
        while let Some(length) = replication::frame_length(&bytes).unwrap() {
            bytes.advance(LENGTH_BYTES);
            match Event::Peer(replication::decode(bytes.split_to(length)).unwrap()) {
                event if event.is_groupable() => self.received.push(event),
                event => self.state.step(event, self.now, &mut self.effects),
            }
        }
        self.state
            .step_all(self.received.drain(..), self.now, &mut self.effects);
    }

    fn topic(&self, access: TopicAccess, key: &TopicKey) -> &Topic {
        let catalog = Catalog::new(self.state.image(), DEFAULT_TENANT, &|_, _| Ok(()));
        catalog.topic_for(access, key).unwrap()
    }

    fn owner(&self, partition: PartitionId) -> CoreIndex {
        self.state
            .image()
            .replica(partition, self.broker)
            .unwrap()
            .core
    }

    fn send(&mut self, core: CoreIndex, message: Message, out: &mut Vec<Output>) {
        if core == self.index {
            self.on_message(message, out);
        } else {
            out.push(Output::Message(core, message));
        }
    }

    fn on_message(&mut self, message: Message, out: &mut Vec<Output>) {
        match message {
            Message::Publishes(publishes, recipient) => self.collect(publishes, recipient, out),
            Message::Published(recipient, results) => self.on_published(recipient, results, out),
            Message::Read(id, fetch) => {
                let request = Request::Fetch(fetch);
                self.state
                    .step(Event::Request { id, request }, self.now, &mut self.effects);
            }
            Message::Fetched(id, core, response) => {
                self.on_fetched(id.0 as u32, core, response, out)
            }
            Message::Changes(watcher, changes) => {
                self.on_changes(watcher.number as u32, &changes, out)
            }
        }
    }

    fn collect(&mut self, publishes: Vec<Publish>, recipient: Recipient, out: &mut Vec<Output>) {
        let tenant = TenantId::ZERO;
        let at = self.now.monotonic;
        match self.intake.add(
            publishes,
            recipient,
            Arrival {
                tenant,
                at,
                is_contended: false,
            },
        ) {
            Decision::Handle => {
                self.state
                    .step_publishes(self.intake.take(tenant), self.now, &mut self.effects)
            }
            Decision::Open(window, end) => {
                self.collecting_until = end.unwrap_or(at);
                out.push(Output::Timer(
                    self.collecting_until,
                    Timer::CloseWindow(window),
                ));
            }
            Decision::Joined => {}
        }
    }

    fn perform_effects(&mut self, out: &mut Vec<Output>) {
        while !self.effects.is_empty() {
            let mut effects =
                std::mem::replace(&mut self.effects, std::mem::take(&mut self.spare_effects));
            effects.drain().for_each(|effect| self.perform(effect, out));
            self.spare_effects = effects;
        }
        for (&(broker, core), link) in self.links.iter_mut().filter(|(_, link)| link.messages > 0) {
            let parts = link.frames.take();
            let messages = std::mem::take(&mut link.messages);
            out.push(Output::Frames {
                broker,
                core,
                parts,
                messages,
            });
        }
        let next = self
            .state
            .next_wake()
            .max(Monotonic(self.now.monotonic.0 + TICK_US_MIN));
        if self.tick_at.is_none_or(|at| next < at) {
            self.tick_at = Some(next);
            out.push(Output::Timer(next, Timer::Tick));
        }
    }

    fn perform(&mut self, effect: Effect, out: &mut Vec<Output>) {
        match effect {
            Effect::Disk(issued) => out.push(Output::Disk(issued)),
            Effect::Reply { id, response } if Intake::<Recipient>::owns(id) => {
                if let Some((recipient, results)) = self.intake.on_response(id, response) {
                    self.send(recipient.core, Message::Published(recipient, results), out);
                }
            }
            Effect::Reply { id, response } if id.0 & DIRECT_FLAG != 0 => {
                out.push(Output::Reply(id, response))
            }
            Effect::Call { id, request, .. } => out.push(Output::Call(id, request)),
            Effect::CreateDeadLetterTopic(log) => out.push(Output::CreateDeadLetterTopic(log)),
            Effect::Reply { id, response } => {
                let sender = CoreIndex((id.0 >> CORE_SHIFT) as u16);
                self.send(sender, Message::Fetched(id, self.index, response), out);
            }
            Effect::Notify(watcher, changes) => {
                self.send(watcher.core, Message::Changes(watcher, changes), out)
            }
            Effect::Send {
                broker,
                core,
                message,
            } => {
                let link = self.links.entry((broker, core)).or_default();
                link.frames.push(message).unwrap();
                link.messages += 1;
            }
            Effect::Propose(record) => out.push(Output::Propose(record)),
            Effect::Report(_) => {}
            other => panic!("a healthy cluster caused {other:?}"),
        }
    }
}
