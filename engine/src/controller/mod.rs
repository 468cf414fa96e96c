//! The control plane's decisions: who lives, who leads, who keeps what (`docs/REPLICATION.md`).
//!
//! One controller decides at a time: the one on the broker that leads the consensus group. What it decides
//! leaves it as metadata records, whose conditions are judged again where they are applied, so that an old
//! controller can do no harm. All that it knows beside the image is volatile: a new one learns it again from
//! the brokers, which say what matters until the metadata shows that it was heard.
//!
//! The way of every decision: an event is taken down ([`Controller::step`]) → a moment later, so that one record
//! carries what concerns many partitions, each partition that it touched is looked at (`open_partition`) → by
//! the image as it is, one step is proposed: an election (`elections`), a change of its replicas
//! (`replica_sets`) → its record comes back as an event. `balance` goes round all partitions slowly and finds what
//! no event tells of; `wishes` are those of operators.
//!
//! Invariants:
//! 1. Nothing is decided out of office, and nothing counts that is not in the image.
//! 2. A step costs as much as the partitions that it concerns. All of them are looked at only where a broker
//!    dies, starts or takes this office, and otherwise a bounded number at a time.

mod agenda;
mod balance;
mod decisions;
mod elections;
mod open_partition;
mod reassignment;
mod replica_sets;
mod sessions;
mod settings;
mod status;
#[cfg(test)]
mod tests;
mod view;
mod wishes;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

pub use reassignment::validate_reassignment;
pub use settings::ControllerSettings;
pub use status::{BrokerStatus, ControllerStatus};

use self::agenda::{Agenda, Next};
use self::balance::Round;
use self::decisions::Decisions;
use self::sessions::Sessions;
use self::view::{LeadCounts, View};
use self::wishes::{Wishes, not_in_office};
use crate::identity::{BrokerId, CoreIndex, LogId, Offset, PartitionId, ProcessId, TopicId};
use crate::metadata::decisions::RandomId;
use crate::metadata::{Applied, Image, MetadataRecord, Refusal};
use crate::replication::{ControlRequest, ReplicaReport};
use crate::time::{Monotonic, Now};

/// What happened.
#[derive(Debug)]
pub enum ControllerEvent {
    /// This broker leads the consensus group now, or no longer.
    Office(bool),
    /// The next record of the metadata log, in order, none left out.
    Metadata(MetadataRecord),
    /// A broker's process was heard: its session goes on.
    Heard {
        /// The broker.
        broker: BrokerId,
        /// Its process.
        process: ProcessId,
    },
    /// The connection to a broker's process broke, and its host says that the process is gone.
    Gone {
        /// The broker.
        broker: BrokerId,
        /// The process.
        process: ProcessId,
    },
    /// A replica says something.
    Replica {
        /// The partition.
        partition: PartitionId,
        /// The log that says it.
        log_id: LogId,
        /// What.
        report: ReplicaReport,
    },
    /// An operator wishes something.
    Wish {
        /// Chosen by the asker.
        id: u64,
        /// What.
        wish: Wish,
    },
    /// Time has passed.
    Tick,
}

/// What an operator may wish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Another leader for a partition.
    MoveLeader {
        /// The partition.
        partition: PartitionId,
        /// The broker that is to lead it.
        to: BrokerId,
    },
    /// A replica goes to another broker.
    MoveReplica {
        /// The partition.
        partition: PartitionId,
        /// Where it is.
        from: BrokerId,
        /// Where it goes.
        to: BrokerId,
    },
    /// A partition gets one replica more.
    AddReplica {
        /// The partition.
        partition: PartitionId,
        /// Where the new one goes: to a zone that has none.
        to: BrokerId,
    },
    /// Adds, moves, removes and reorders replicas until the partition has exactly these.
    Reassign {
        /// The partition.
        partition: PartitionId,
        /// The target brokers, the preferred leader first.
        replicas: Vec<BrokerId>,
    },
    /// Replicas that are on their way to other brokers, and do not vote yet, go no further.
    CancelMoves {
        /// The partition.
        partition: PartitionId,
    },
    /// A broker gets no new replicas and no leaders, or may get them again.
    Cordon {
        /// The broker.
        broker: BrokerId,
        /// Whether it is cordoned.
        cordoned: bool,
    },
    /// Everything on a broker goes elsewhere.
    Decommission(BrokerId),
    /// A partition goes on with what is left of it, and records may be lost.
    UnsafeRecover {
        /// The partition.
        partition: PartitionId,
        /// The brokers whose copies it goes on with; all others must be off.
        survivors: Vec<BrokerId>,
        /// Records from here on may be lost: the highest watermark that the survivors have learned.
        lost_from: Offset,
    },
}

/// What to do.
#[derive(Debug)]
pub enum ControllerEffect {
    /// Put records into the metadata log, as one entry. They may be lost, or come late: the controller looks
    /// at the image again and proposes anew.
    Propose(Vec<MetadataRecord>),
    /// Ask something of a replica.
    Ask {
        /// On which broker.
        broker: BrokerId,
        /// The core that owns the replica there.
        core: CoreIndex,
        /// The partition.
        partition: PartitionId,
        /// What.
        request: ControlRequest,
    },
    /// Answer a wish: it is recorded (and goes on by itself), or refused. A leader that was to move leads
    /// there.
    Answer {
        /// Which.
        id: u64,
        /// With what.
        result: Result<(), Refusal>,
    },
}

/// The control plane's decisions on one broker of the consensus group; see the module.
#[derive(Debug)]
pub struct Controller {
    settings: ControllerSettings,
    image: Image,
    /// Since when the image has brokers as dead, as far as this controller has followed it.
    fenced_since: BTreeMap<BrokerId, Monotonic>,
    /// When processes were heard last, in office or not: whoever comes back to it knows who was silent meanwhile.
    heard: BTreeMap<BrokerId, (ProcessId, Monotonic)>,
    /// While it is in office.
    term: Option<Term>,
}

/// What the controller knows beside the image.
#[derive(Debug)]
struct Term {
    sessions: Sessions,
    agenda: Agenda,
    round: Round,
    wishes: Wishes,
}

impl Controller {
    /// A controller that follows the metadata from `image` on, and is not in office.
    pub fn new(settings: ControllerSettings, image: Image, now: Now) -> Self {
        let fenced = image.brokers().filter(|(_, broker)| broker.fenced);
        Self {
            settings,
            fenced_since: fenced.map(|(id, _)| (id, now.monotonic)).collect(),
            image,
            heard: BTreeMap::new(),
            term: None,
        }
    }

    /// Takes one event to its effects. `now` never goes back on its monotonic clock. `random_id` gives new logs
    /// their ids.
    pub fn step(
        &mut self,
        event: ControllerEvent,
        now: Now,
        random_id: RandomId<'_>,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let now = now.monotonic;
        self.forgive_delay(now);
        match event {
            ControllerEvent::Office(is_held) => self.on_office(is_held, now, effects),
            ControllerEvent::Metadata(record) => self.on_metadata(&record, now),
            ControllerEvent::Heard { broker, process } => self.on_heard(broker, process, now),
            ControllerEvent::Gone { broker, process } => self.on_gone(broker, process, now),
            ControllerEvent::Replica {
                partition,
                log_id,
                report,
            } => self.on_report(partition, log_id, report, now),
            ControllerEvent::Wish { id, wish } => self.on_wish(id, wish, now, effects),
            ControllerEvent::Tick => {}
        }
        self.take_turn(now, random_id, effects);
    }

    /// When [`ControllerEvent::Tick`] is due next; never while it is not in office.
    pub fn next_wake(&self) -> Option<Monotonic> {
        let term = self.term.as_ref()?;
        let wakes = [
            term.agenda.next_wake(),
            term.sessions.next_end(),
            term.wishes.next_wake(),
        ];
        let wakes = wakes.into_iter().flatten();
        Some(wakes.fold(term.round.next_turn(), Monotonic::min))
    }

    /// What the cluster knows, as this controller has heard it.
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Where this process did not run, nobody could be heard, and nobody has died of that.
    fn forgive_delay(&mut self, now: Monotonic) {
        let Some(due) = self.next_wake() else { return };
        let delay_ms = now.ms_since(due);
        if delay_ms >= self.settings.session_ms / 2
            && let Some(term) = &mut self.term
        {
            term.sessions.prolong(delay_ms);
        }
    }

    /// How long a process that is on record may be silent at first: it may have been so for a while. Everybody gets time for
    /// two signs of life.
    fn first_session_ms(&self, broker: BrokerId, process: ProcessId, now: Monotonic) -> u64 {
        let whole = self.settings.session_ms;
        match self.heard.get(&broker) {
            Some((known, at)) if *known == process => {
                whole.saturating_sub(now.ms_since(*at)).max(whole / 3)
            }
            _ => whole,
        }
    }

    /// A new term begins with sessions for all that the image does not have as dead, and with whatever it leaves to be
    /// done.
    fn on_office(&mut self, is_held: bool, now: Monotonic, effects: &mut Vec<ControllerEffect>) {
        match (is_held, self.term.take()) {
            (true, Some(term)) => self.term = Some(term),
            (false, Some(term)) => term.wishes.refuse_all(effects),
            (false, None) => {}
            (true, None) => {
                let mut sessions = Sessions::default();
                for (id, broker) in self.image.brokers() {
                    match (broker.process, self.fenced_since.get(&id)) {
                        (Some(process), Some(since)) => sessions.begin_over(id, process, *since),
                        (Some(process), None) => {
                            let ms = self.first_session_ms(id, process, now);
                            sessions.begin(id, process, now, ms);
                        }
                        (None, _) => {}
                    }
                }
                self.term = Some(Term {
                    sessions,
                    agenda: Agenda::default(),
                    round: Round::new(now),
                    wishes: Wishes::default(),
                });
                self.touch_unsettled(now);
            }
        }
    }

    /// Touches every partition about which there is something to do.
    fn touch_unsettled(&mut self, now: Monotonic) {
        let Some(term) = &mut self.term else { return };
        let view = View::new(&self.image, &term.sessions, &self.settings, now);
        for (id, partition) in self.image.partitions() {
            if !view.is_settled(partition) {
                term.agenda.touch(id, partition, now);
            }
        }
    }

    /// Touches the partitions of a topic that is new, or has new ones.
    fn touch_topic(&mut self, topic: TopicId, now: Monotonic) {
        let (Some(term), Some(topic)) = (&mut self.term, self.image.topic(topic)) else {
            return;
        };
        let view = View::new(&self.image, &term.sessions, &self.settings, now);
        for (id, partition) in topic.iter() {
            if !view.is_settled(partition) {
                term.agenda.touch(id, partition, now);
            }
        }
    }

    fn view<'a>(&'a self, term: &'a Term, now: Monotonic) -> View<'a> {
        View::new(&self.image, &term.sessions, &self.settings, now)
    }

    fn on_heard(&mut self, broker: BrokerId, process: ProcessId, now: Monotonic) {
        if self.image.broker(broker).is_some() {
            self.heard.insert(broker, (process, now));
        }
        let ms = self.settings.session_ms;
        let Some(term) = &mut self.term else { return };
        if term.sessions.hear(broker, process, now, ms) {
            self.touch_unsettled(now);
        }
    }

    fn on_gone(&mut self, broker: BrokerId, process: ProcessId, now: Monotonic) {
        let ms = self.settings.session_ms;
        let Some(term) = &mut self.term else { return };
        if term.sessions.end(broker, process, now, ms) {
            self.touch_unsettled(now);
        }
    }

    fn on_report(&mut self, id: PartitionId, log_id: LogId, report: ReplicaReport, now: Monotonic) {
        let (Some(term), Some(partition)) = (&mut self.term, self.image.partition(id)) else {
            return;
        };
        let process_of = |broker| self.image.broker(broker).and_then(|known| known.process);
        if open_partition::matters(partition, log_id, &report, process_of) {
            let open = term.agenda.touch(id, partition, now);
            open.follow(partition, now);
            open.hear(log_id, report, now);
        }
    }

    fn on_wish(
        &mut self,
        id: u64,
        wish: Wish,
        now: Monotonic,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let taken = match &mut self.term {
            Some(term) => term.wishes.take(id, wish, &self.image, &self.settings, now),
            None => Err(not_in_office()),
        };
        if taken.is_err() {
            effects.push(ControllerEffect::Answer { id, result: taken });
        }
    }

    fn on_metadata(&mut self, record: &MetadataRecord, now: Monotonic) {
        let applied = self.image.apply(record);
        if let Ok(Applied::Broker(id) | Applied::BrokerStarted(id)) = &applied {
            match self.image.broker(*id).is_some_and(|broker| broker.fenced) {
                true => drop(self.fenced_since.entry(*id).or_insert(now)),
                false => drop(self.fenced_since.remove(id)),
            }
        }
        let Some(term) = &mut self.term else { return };
        term.wishes.touch(now);
        term.agenda.withdraw_proposals(record, now);
        // A record that lost its race has changed nothing anywhere; what it was to do is judged anew.
        let Ok(applied) = applied else { return };
        match applied {
            Applied::BrokerStarted(id) => {
                let process = self.image.broker(id).and_then(|broker| broker.process);
                if let Some(process) = process {
                    let ms = self.settings.session_ms;
                    term.sessions.begin(id, process, now, ms);
                }
                self.touch_unsettled(now);
            }
            Applied::TopicCreated(topic) => self.touch_topic(topic, now),
            Applied::PartitionsAdded(first) => self.touch_topic(first.topic, now),
            Applied::TopicDeleted(topic) => {
                for (id, _) in topic.iter() {
                    term.agenda.remove(id);
                }
            }
            Applied::Elections(ids) | Applied::Leaders(ids) | Applied::Established(ids) => {
                for id in ids {
                    self.on_changed(id, now);
                }
            }
            Applied::Replicas(id) => self.on_changed(id, now),
            Applied::Nothing
            | Applied::FeatureLevel(_)
            | Applied::Broker(_)
            | Applied::CoresChanged(_)
            | Applied::TopicSettings(_)
            | Applied::LogBegun(_)
            | Applied::ProducerRaised(_)
            | Applied::ProducerIds { .. } => {}
        }
    }

    /// What was proposed about a partition has come to be, or something else that overtook it.
    fn on_changed(&mut self, id: PartitionId, now: Monotonic) {
        if let (Some(term), Some(partition)) = (&mut self.term, self.image.partition(id)) {
            let open = term.agenda.touch(id, partition, now);
            open.proposed_until = now;
            open.refused = 0;
        }
    }

    /// Decides whatever is due.
    fn take_turn(
        &mut self,
        now: Monotonic,
        random_id: RandomId<'_>,
        effects: &mut Vec<ControllerEffect>,
    ) {
        if self.next_wake().is_none_or(|due| now < due) {
            return;
        }
        if let Some(term) = &mut self.term
            && term.sessions.expire(now)
        {
            self.touch_unsettled(now);
        }
        let Some(term) = &mut self.term else { return };
        let view = View::new(&self.image, &term.sessions, &self.settings, now);
        let begins_round = term.round.take_turn(&view, &mut term.agenda);
        let learners = term.agenda.learner_count();
        let learners_left = self.settings.learners_max.saturating_sub(learners);
        let mut out = Decisions::new(LeadCounts::default(), learners_left, random_id);
        if begins_round {
            balance::record_deaths(&view, &mut out);
        }
        term.wishes.take_turn(&view, &mut term.agenda, &mut out);
        for id in term.agenda.take_due(now) {
            let next = match (self.image.partition(id), term.agenda.get_mut(id)) {
                (Some(partition), Some(open)) => open.look(id, partition, &view, &mut out),
                _ => Next::Never,
            };
            term.agenda.settle(id, next, now);
        }
        out.flush(effects);
    }
}
