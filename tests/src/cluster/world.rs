//! Brokers, the network between them, their disks and clocks, the control plane's log and the clients: what
//! happens next, and who hears of it.
//!
//! Everything that will happen stands in one queue, by time and then by order of entry, so a seed has one
//! future.

use std::collections::BTreeMap;

use corelog_engine::disk::OperationId;
use corelog_engine::effect::{Effect, Effects, Event, Report};
use corelog_engine::identity::{BrokerId, ProcessId};
use corelog_engine::metadata::MetadataRecord;
use corelog_engine::request::{Request, RequestId};

use super::asking::Asked;
use super::broker::{Broker, Seat};
use super::clients::Clients;
use super::consensus::Consensus;
use super::damage::Damage;
use super::describe;
use super::mishaps::Remedy;
use super::network::{Content, Network, Parcel};
use super::plan::Plan;
use super::watch::Watch;
use crate::sim::chance::Chance;
use crate::sim::group_ledger::GroupLedger;
use crate::sim::ledger::Ledger;
use crate::sim::trace::Trace;
use crate::sim::violation::{Checked, Violation, hold};

/// Something that will happen.
#[derive(Debug)]
pub enum Coming {
    /// Something inside of a broker's process, in that life of it.
    Inside(BrokerId, u64, Inside),
    /// A message arrives.
    Parcel(Parcel),
    /// A client's request arrives at a core.
    Request(RequestId, Request),
    /// A client waits no longer for an answer.
    GiveUp(RequestId),
    /// A client acts.
    Turn(usize),
    /// A broker's process starts.
    Start(BrokerId),
    /// Records reach the control plane's log late, after their proposer lost office.
    Late(Vec<MetadataRecord>),
    /// Who leads the control plane is looked at.
    Office,
    /// Nothing but that time passes.
    Nothing,
    /// Something goes wrong.
    Mishap,
    /// Something that went wrong is put right.
    Remedy(Remedy),
}

/// What happens within one life of a process.
#[derive(Debug)]
pub enum Inside {
    /// A disk request of a core completes.
    Disk(usize, OperationId),
    /// The next record of metadata is heard.
    Metadata(Seat),
    /// A timer fires.
    Tick(Seat),
    /// It asks to be registered with the control plane.
    Register,
    /// It tells the control plane that it lives.
    Session,
    /// Its controller's proposal reaches the log.
    Propose(Vec<MetadataRecord>),
    /// A core's proposal reaches the log.
    Wish(MetadataRecord),
    /// Its controller learns that it is in office, or no longer.
    Office(bool),
}

/// See the module.
#[derive(Debug)]
pub struct World {
    pub(super) plan: Plan,
    pub(super) chance: Chance,
    /// What happened.
    pub trace: Trace,
    pub(super) now_us: u64,
    // Boxed, so that a place in the queue is moved and not what will happen.
    queue: BTreeMap<(u64, u64), Box<Coming>>,
    order: u64,
    pub(super) brokers: Vec<Broker>,
    pub(super) network: Network,
    pub(super) consensus: Consensus,
    pub(super) clients: Clients,
    pub(super) ledger: Ledger,
    pub(super) groups: GroupLedger,
    pub(super) watch: Watch,
    pub(super) damage: Damage,
    pub(super) requests: BTreeMap<RequestId, Asked>,
    pub(super) last_request: u64,
    /// Nothing goes wrong any more.
    pub(super) is_ending: bool,
    /// Kept between steps, so that it is made once.
    effects: Effects,
}

/// Timers may fire so often in a row without anything to do.
const IDLE_TICKS_MAX: u32 = 2_000;

const RULE_STOPPED: &str = "a log stops only for a fault of its disk";

impl World {
    /// A world in which nothing runs yet; see [`World::boot`].
    pub fn new(plan: Plan, chance: Chance, trace: Trace) -> Self {
        let brokers = (1..).zip(&plan.zones);
        let brokers = brokers.map(|(id, zone)| Broker::new(BrokerId(id), zone, plan.cores));
        Self {
            brokers: brokers.collect(),
            chance,
            trace,
            now_us: 1_000_000,
            queue: BTreeMap::new(),
            order: 0,
            network: Network::new(plan.weather),
            consensus: Consensus::default(),
            clients: Clients::default(),
            ledger: Ledger::default(),
            groups: GroupLedger::default(),
            watch: Watch::default(),
            damage: Damage::default(),
            requests: BTreeMap::new(),
            last_request: 0,
            is_ending: false,
            effects: Effects::new(),
            plan,
        }
    }

    pub(super) fn schedule(&mut self, after_us: u64, coming: Coming) {
        self.order += 1;
        let at = self.now_us.saturating_add(after_us);
        self.queue.insert((at, self.order), Box::new(coming));
    }

    pub(super) fn schedule_inside(&mut self, id: BrokerId, after_us: u64, inside: Inside) {
        let life = self.broker(id).lives;
        self.schedule(after_us, Coming::Inside(id, life, inside));
    }

    pub(super) fn note(&mut self, facts: &[u64], line: impl FnOnce() -> String) {
        let at_us = self.now_us;
        self.trace
            .note(at_us, facts, || format!("{at_us:>9} us: {}", line()));
    }

    /// A broker.
    pub fn broker(&self, id: BrokerId) -> &Broker {
        &self.brokers[id.0 as usize - 1]
    }

    /// A broker.
    pub fn broker_mut(&mut self, id: BrokerId) -> &mut Broker {
        &mut self.brokers[id.0 as usize - 1]
    }

    /// All brokers' numbers.
    pub fn broker_ids(&self) -> Vec<BrokerId> {
        self.brokers.iter().map(|broker| broker.id).collect()
    }

    /// Lets everything happen until the cores have taken their steps.
    ///
    /// # Errors
    /// The first rule that did not hold.
    pub fn run(&mut self) -> Checked {
        while self.trace.events() < self.plan.steps && self.happen()? {}
        Ok(())
    }

    /// The next thing happens; false if nothing is left to happen.
    ///
    /// # Errors
    /// If a rule did not hold.
    pub fn happen(&mut self) -> Result<bool, Violation> {
        let Some(((at, _), coming)) = self.queue.pop_first() else {
            return Ok(false);
        };
        self.now_us = self.now_us.max(at);
        match *coming {
            Coming::Inside(id, life, inside) => {
                let broker = self.broker_mut(id);
                if broker.lives != life || broker.life.is_none() {
                    return Ok(true);
                }
                let is_held_up = matches!(inside, Inside::Disk(core, operation) if broker.holds_up(core, operation));
                if broker.is_paused || is_held_up {
                    broker.waiting.push(Coming::Inside(id, life, inside));
                    return Ok(true);
                }
                self.happen_inside(id, inside)?;
            }
            Coming::Parcel(parcel) => self.arrive(parcel)?,
            Coming::Request(id, request) => self.on_request(id, request)?,
            Coming::GiveUp(id) => self.give_up(id)?,
            Coming::Turn(client) => self.turn(client),
            Coming::Start(id) => self.start(id),
            Coming::Late(records) => self.commit_late(records),
            Coming::Office => self.look_at_office(),
            Coming::Nothing => {}
            Coming::Mishap => self.mishap()?,
            Coming::Remedy(remedy) => self.remedy(remedy)?,
        }
        Ok(true)
    }

    fn happen_inside(&mut self, id: BrokerId, inside: Inside) -> Checked {
        match inside {
            Inside::Disk(core, operation) => {
                let chance = &mut self.chance;
                let disk = &mut self.brokers[id.0 as usize - 1].disks[core];
                let Some(result) = disk.complete(operation, chance) else {
                    return Ok(());
                };
                self.note(&[1, operation.0, id.0.into()], || {
                    let what = describe::result(operation, &result);
                    format!("broker {id}.{core}: {what}")
                });
                self.step(id, core, Event::Disk { operation, result })
            }
            Inside::Metadata(seat) => self.hear(id, seat),
            Inside::Tick(seat) => self.tick(id, seat),
            Inside::Register => self.register(id),
            Inside::Session => {
                self.keep_session(id);
                Ok(())
            }
            Inside::Propose(records) => {
                self.on_proposal(id, records);
                Ok(())
            }
            Inside::Wish(record) => {
                self.on_wish_of_core(id, record);
                Ok(())
            }
            Inside::Office(is_in_office) => self.on_office(id, is_in_office),
        }
    }

    fn tick(&mut self, id: BrokerId, seat: Seat) -> Checked {
        let now_us = self.now_us;
        let life = self.broker_mut(id).life.as_mut();
        let Some(listener) = life.and_then(|life| life.listener(seat)) else {
            return Ok(());
        };
        // Where an earlier one was asked for since, that one counts.
        if listener.tick_at_us.is_none_or(|at| at > now_us) {
            return Ok(());
        }
        listener.tick_at_us = None;
        match seat {
            Seat::Core(core) => {
                self.note(&[2, id.0.into()], || format!("broker {id}.{core}: tick"));
                self.step(id, core, Event::Tick)
            }
            Seat::Controller => self.tick_controller(id),
        }
    }

    /// Lets a seat be woken when it wants to be.
    pub(super) fn arm(&mut self, id: BrokerId, seat: Seat) {
        let now_us = self.now_us;
        let Some(life) = &mut self.brokers[id.0 as usize - 1].life else {
            return;
        };
        let Some(wakes_in) = life.wakes_in(seat, now_us) else {
            return;
        };
        let at_us = now_us.saturating_add(wakes_in);
        let Some(listener) = life.listener(seat) else {
            return;
        };
        if listener.tick_at_us.is_none_or(|planned| at_us < planned) {
            let late_us = self.chance.skewed(self.plan.tick_late_us);
            listener.tick_at_us = Some(at_us.saturating_add(late_us));
            self.schedule_inside(id, wakes_in.saturating_add(late_us), Inside::Tick(seat));
        }
    }

    /// A core takes one step; then its effects are dealt out, all of them unless the process ends in the
    /// middle.
    pub(super) fn step(&mut self, id: BrokerId, core: usize, event: Event) -> Checked {
        let broker = &mut self.brokers[id.0 as usize - 1];
        let now = broker.now(self.now_us);
        let Some(life) = &mut broker.life else {
            return Ok(());
        };
        let Some(one) = life.cores.get_mut(core) else {
            return Ok(());
        };
        let is_tick = matches!(event, Event::Tick);
        let mut effects = std::mem::take(&mut self.effects);
        one.state.step(event, now, &mut effects);
        one.idle_ticks = match is_tick && effects.is_empty() {
            true => one.idle_ticks + 1,
            false => 0,
        };
        hold(
            one.idle_ticks < IDLE_TICKS_MAX,
            "a core with nothing to do sleeps",
            || format!("broker {id}.{core}"),
        )?;
        self.trace.count();
        life.steps_left = life.steps_left.saturating_sub(1);
        let is_over = life.steps_left == 0;
        self.observe(id, core)?;
        if is_over {
            let dealt = self.chance.below(effects.len() as u64 + 1) as usize;
            effects.truncate(dealt);
        }
        self.deal_all(id, core, effects)?;
        if is_over {
            self.kill(id);
        }
        Ok(())
    }

    /// Does what a core has decided.
    pub(super) fn deal_all(&mut self, id: BrokerId, core: usize, mut effects: Effects) -> Checked {
        for effect in effects.drain(..) {
            self.deal(id, core, effect)?;
        }
        self.effects = effects;
        self.arm(id, Seat::Core(core));
        Ok(())
    }

    fn deal(&mut self, id: BrokerId, core: usize, effect: Effect) -> Checked {
        match effect {
            Effect::Disk {
                operation,
                request,
                background,
            } => {
                self.note(&[3, operation.0, id.0.into()], || {
                    let what = describe::request(operation, &request);
                    format!("broker {id}.{core}: {what}")
                });
                let broker = &mut self.brokers[id.0 as usize - 1];
                let partition = request.partition();
                hold(
                    !broker.shares_folder(core, partition),
                    "no two cores of a broker work in one folder",
                    || format!("{partition} on broker {id}, core {core}"),
                )?;
                broker.disks[core].submit(operation, request, &mut self.chance);
                let slower = broker.disk_slowness * if background { 4 } else { 1 };
                let after = self.chance.skewed(self.plan.disk_us * slower);
                self.schedule_inside(id, after, Inside::Disk(core, operation));
                Ok(())
            }
            Effect::Reply {
                id: request,
                answer,
            } => self.on_answer(id, core, request, answer),
            Effect::Propose(record) => {
                let after = self.chance.skewed(self.plan.metadata_us);
                self.schedule_inside(id, after, Inside::Wish(record));
                Ok(())
            }
            Effect::Send {
                broker,
                core: to,
                message,
            } => {
                self.watch_message(id, &message)?;
                self.send(id, broker, Content::Peer(to, message));
                Ok(())
            }
            Effect::TellControl(partition, log_id, report) => {
                self.watch_report(id, partition, log_id, &report)?;
                if let Some(to) = self.believed_controller() {
                    self.send(id, to, Content::Report(partition, log_id, report));
                }
                Ok(())
            }
            Effect::Report(report) => self.on_report(id, core, &report),
        }
    }

    fn on_report(&mut self, id: BrokerId, core: usize, report: &Report) -> Checked {
        self.note(&[4, id.0.into()], || {
            format!("broker {id}.{core} reports {report:?}")
        });
        let disk = &self.broker(id).disks[core];
        match report {
            Report::LogStopped(partition, what) => {
                // A log that was thrown away is missed again by each start until the metadata has struck it.
                let excused = disk.refused.contains(partition)
                    || disk.damaged.contains(partition)
                    || self.is_damaged(id, *partition);
                hold(excused, RULE_STOPPED, || {
                    format!("{partition} on broker {id}: {what}")
                })
            }
            Report::BatchMended(..)
            | Report::Rebalance(_)
            | Report::ProducersRebuilt(..)
            | Report::Recovered { .. } => Ok(()),
        }
    }

    /// A message sets out.
    pub(super) fn send(&mut self, from: BrokerId, to: BrokerId, content: Content) {
        let parcel = Parcel { from, to, content };
        self.note(&[5, from.0.into(), to.0.into()], || {
            format!("{from} to {to}: {}", describe::content(&parcel.content))
        });
        if let Some(parcel) = self.network.accept(parcel) {
            self.post(parcel);
        }
    }

    /// A message is on its way, once, twice or not at all.
    pub(super) fn post(&mut self, parcel: Parcel) {
        let is_at_home = parcel.from == parcel.to;
        let [first, second] = self.network.delays(is_at_home, &mut self.chance);
        if let Some(after) = second {
            self.schedule(after, Coming::Parcel(parcel.clone()));
        }
        if let Some(after) = first {
            self.schedule(after, Coming::Parcel(parcel));
        }
    }

    fn arrive(&mut self, parcel: Parcel) -> Checked {
        let (from, to) = (parcel.from, parcel.to);
        if !self.network.is_open(from, to) {
            // What was on its way when the cut came is lost, or sent again later.
            if self.chance.one_in(3) {
                let after = self.chance.skewed(5_000_000);
                self.schedule(after, Coming::Parcel(parcel));
            }
            return Ok(());
        }
        let broker = self.broker_mut(to);
        if broker.is_paused {
            broker.waiting.push(Coming::Parcel(parcel));
            return Ok(());
        }
        if broker.life.is_none() {
            return Ok(());
        }
        self.note(&[6, from.0.into(), to.0.into()], || {
            format!("{to} hears {from}: {}", describe::content(&parcel.content))
        });
        match parcel.content {
            Content::Peer(core, message) => self.step(to, core.0.into(), Event::Peer(message)),
            Content::Ask(core, partition, request) => {
                self.step(to, core.0.into(), Event::Control(partition, request))
            }
            Content::Heard(process, wall) => self.on_control_answered(to, process, wall),
            Content::Report(partition, log_id, report) => {
                self.on_replica_report(to, partition, log_id, report)
            }
            Content::Alive(process) => self.on_alive(to, from, process),
            Content::Gone(process) => self.on_gone(to, from, process),
        }
    }

    fn on_control_answered(
        &mut self,
        id: BrokerId,
        process: ProcessId,
        wall: corelog_engine::time::Wall,
    ) -> Checked {
        let life = self.broker(id).life.as_ref();
        let cores = life.filter(|life| life.process == process);
        for core in 0..cores.map_or(0, |life| life.cores.len()) {
            self.step(id, core, Event::ControlAnswered(wall))?;
        }
        Ok(())
    }

    /// Lets things happen until `is_done`.
    ///
    /// # Errors
    /// If a rule did not hold, or it takes longer than `patience_us`.
    pub fn wait(
        &mut self,
        what: &'static str,
        patience_us: u64,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Checked {
        let until = self.now_us + patience_us;
        while !is_done(self) {
            let goes_on = self.now_us < until && self.happen()?;
            hold(goes_on, RULE_LIVE, || {
                let seconds = patience_us / 1_000_000;
                format!("{what}: not within {seconds} s; {}", self.standing())
            })?;
        }
        Ok(())
    }
}

/// The rule of the second phase.
pub const RULE_LIVE: &str = "a healthy majority comes right in bounded time";
