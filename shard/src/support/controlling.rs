//! The control plane's seat on this broker.
//!
//! While this broker leads the consensus group, the engine's controller decides here who leads which partition. Every
//! broker says to all who could lead the group that its process lives, so that whoever comes to lead it knows at once
//! who does not.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use corelog_control::{Control, ControlError, Following, Inbound};
use corelog_engine::controller::{
    Controller, ControllerEffect, ControllerEvent, ControllerSettings, Wish,
};
use corelog_engine::health::Observation;
use corelog_engine::identity::{BrokerId, ProcessId};
use corelog_engine::metadata::MetadataRecord;
use corelog_engine::metadata::decisions::{TopicLimits, missing_replicas};
use corelog_engine::time::Monotonic;
use corelog_net::peer::letters::{self, Answer, Letter};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;

use super::health_monitor::HealthMonitor;
use crate::mesh::{CoreSenders, ToCore};
use crate::randomness::random_id;
use crate::uring::clock;

/// A process says this often that it lives.
const SESSION_EVERY: Duration = Duration::from_millis(500);

/// Internal topics and the control plane's voters are looked at this often: until a new cluster has them in all its
/// zones, its first broker may not die.
const WIDEN_EVERY: Duration = Duration::from_millis(500);

/// What is said waits so long for an answer.
const LETTER_PATIENCE: Duration = Duration::from_secs(2);

/// Whoever wishes something waits so long: longer than the controller does.
const WISH_PATIENCE: Duration = Duration::from_secs(40);

struct Seat {
    controller: Controller,
    control: Control,
    cores: CoreSenders,
    health: HealthMonitor,
    is_in_office: bool,
    /// Processes whose connections have ended: told to the controller when it comes into office, too.
    gone: HashMap<BrokerId, ProcessId>,
    wishes: HashMap<u64, oneshot::Sender<Vec<u8>>>,
    next_wish: u64,
}

/// Drives the controller of this broker until the control plane ends.
pub(crate) async fn sit(
    limits: TopicLimits,
    control: Control,
    own: BrokerId,
    cores: CoreSenders,
    mut inbound: mpsc::Receiver<Inbound>,
    health: HealthMonitor,
) {
    let Following {
        image, mut records, ..
    } = control.follow();
    let mut leader = control.leader();
    let settings = ControllerSettings {
        partitions_per_broker_max: limits.partitions_per_broker_max,
        ..ControllerSettings::default()
    };
    let mut seat = Seat {
        controller: Controller::new(settings, image, clock::now()),
        control,
        cores,
        health,
        is_in_office: false,
        gone: HashMap::new(),
        wishes: HashMap::new(),
        next_wish: 0,
    };
    let is_held = *leader.borrow_and_update() == Some(own);
    seat.hold_office(is_held);
    let mut widening = tokio::time::interval(WIDEN_EVERY);
    widening.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let due = seat.controller.next_wake();
        tokio::select! {
            biased;
            applied = records.recv() => match applied {
                Some(applied) => seat.step(ControllerEvent::Metadata(applied.record)),
                None => return,
            },
            changed = leader.changed() => {
                if changed.is_err() {
                    return;
                }
                let is_held = *leader.borrow_and_update() == Some(own);
                seat.hold_office(is_held);
            }
            heard = inbound.recv() => match heard {
                Some(heard) => seat.hear(heard),
                None => return,
            },
            () = until(due) => seat.step(ControllerEvent::Tick),
            _ = widening.tick() => seat.widen(),
        }
    }
}

async fn until(due: Option<Monotonic>) {
    match due {
        Some(due) => {
            let wait_us = due.0.saturating_sub(clock::monotonic().0);
            tokio::time::sleep(Duration::from_micros(wait_us.max(500))).await;
        }
        None => std::future::pending().await,
    }
}

impl Seat {
    fn hold_office(&mut self, is_held: bool) {
        self.is_in_office = is_held;
        self.step(ControllerEvent::Office(is_held));
        for (broker, process) in self.gone.clone() {
            self.step(ControllerEvent::Gone { broker, process });
        }
    }

    /// What was settled when the cluster was smaller, or another one: internal topics get the replicas that they lack, and
    /// the control plane those voters that it is safest with.
    fn widen(&mut self) {
        if !self.is_in_office {
            return;
        }
        let (control, gone) = (self.control.clone(), self.gone.clone());
        tokio::spawn(async move { control.spread_voters(&gone).await });
        for (partition, to) in missing_replicas(self.controller.image()) {
            let id = self.next_wish;
            self.next_wish += 1;
            let wish = Wish::AddReplica { partition, to };
            self.step(ControllerEvent::Wish { id, wish });
        }
    }

    fn step(&mut self, event: ControllerEvent) {
        let mut effects = Vec::new();
        let mut random_id = random_id;
        let now = clock::now();
        self.controller
            .step(event, now, &mut random_id, &mut effects);
        for effect in effects {
            self.perform(effect);
        }
    }

    fn perform(&mut self, effect: ControllerEffect) {
        match effect {
            ControllerEffect::Propose(records) => {
                tokio::spawn(propose(self.control.clone(), records));
            }
            ControllerEffect::Ask {
                broker,
                core,
                partition,
                request,
            } => {
                let letter = Letter::Request(core, partition, request);
                tokio::spawn(say(self.control.clone(), broker, letter));
            }
            ControllerEffect::Answer { id, result } => {
                let result = result.map_err(|refusal| refusal.to_string());
                let waiting = self.wishes.remove(&id);
                answer(waiting, &Answer::Wished(result));
            }
        }
    }

    fn hear(&mut self, heard: Inbound) {
        match heard {
            Inbound::Gone(caller) => {
                let (broker, process) = (caller.broker, caller.process);
                for core in &self.cores {
                    // A core with a full inbox merely responds to leader lookups without waiting.
                    let _ = core.try_send(ToCore::PeerDisconnected(broker, process));
                }
                self.gone.insert(broker, process);
                self.step(ControllerEvent::Gone { broker, process });
            }
            Inbound::Letter {
                from,
                content,
                answer: back,
            } => {
                let (broker, process) = (from.broker, from.process);
                self.gone.remove(&broker);
                let letter = match letters::decode(&content) {
                    Ok(letter) => letter,
                    Err(error) => {
                        return tracing::warn!(%broker, %error, "failed to decode a controller message");
                    }
                };
                self.take(letter, (broker, process), back);
            }
        }
    }

    fn take(
        &mut self,
        letter: Letter,
        (broker, process): (BrokerId, ProcessId),
        back: oneshot::Sender<Vec<u8>>,
    ) {
        if letter == Letter::Health {
            return answer(Some(back), &Answer::Health(self.health.local()));
        }
        if let Letter::Request(core, partition, request) = letter {
            if let Some(core) = self.cores.get(usize::from(core.get())) {
                // The controller asks again where it matters.
                let _ = core.try_send(ToCore::Control(partition, request));
            }
            return answer(Some(back), &Answer::Heard(clock::wall()));
        }
        if !self.is_in_office {
            if matches!(letter, Letter::Alive) {
                self.step(ControllerEvent::Heard { broker, process });
            }
            return answer(Some(back), &Answer::NotController);
        }
        let event = match letter {
            Letter::Wish(wish) => {
                let id = self.next_wish;
                self.next_wish += 1;
                self.wishes.insert(id, back);
                return self.step(ControllerEvent::Wish { id, wish });
            }
            Letter::Report(partition, log_id, report) => ControllerEvent::Replica {
                partition,
                log_id,
                report,
            },
            _ => ControllerEvent::Heard { broker, process },
        };
        answer(Some(back), &Answer::Heard(clock::wall()));
        self.step(event);
    }
}

fn answer(back: Option<oneshot::Sender<Vec<u8>>>, what: &Answer) {
    // Whoever asked may have lost patience.
    if let (Some(back), Ok(bytes)) = (back, letters::encode_answer(what)) {
        let _ = back.send(bytes);
    }
}

async fn propose(control: Control, records: Vec<MetadataRecord>) {
    if let Err(error) = control.propose(records).await {
        // The controller looks at the metadata again, and proposes anew.
        tracing::debug!(%error, "a decision was not recorded");
    }
}

/// Says something to a broker, once.
pub(crate) async fn say(control: Control, to: BrokerId, letter: Letter) -> Option<Answer> {
    let patience = match letter {
        Letter::Wish(_) => WISH_PATIENCE,
        _ => LETTER_PATIENCE,
    };
    let bytes = letters::encode(&letter).ok()?;
    let answered = control.ask(to, bytes, patience).await;
    let answered = answered.inspect_err(|error: &ControlError| {
        tracing::debug!(broker = %to, %error, "a letter was not answered");
    });
    letters::decode_answer(&answered.ok()?).ok()
}

/// Says something to whoever leads the control plane, if anybody does. This broker may not have heard who that is now: then
/// each of those is asked that could. A wish is not said again once it may have been heard.
pub(crate) async fn tell_controller(control: Control, letter: Letter) -> Option<Answer> {
    let leader = *control.leader().borrow();
    let members = control.members().into_iter();
    let voters = members.filter_map(|(broker, _, votes)| votes.then_some(broker));
    let others = voters.filter(|broker| Some(*broker) != leader);
    for broker in leader.into_iter().chain(others) {
        match say(control.clone(), broker, letter.clone()).await {
            Some(Answer::NotController) => {}
            None if matches!(letter, Letter::Report(..)) => {}
            answer => return answer,
        }
    }
    None
}

/// Says again and again that this process lives, and tells the cores when the controller has heard it.
pub(crate) async fn keep_session(
    control: Control,
    cores: CoreSenders,
    led_by: Arc<AtomicU32>,
    health: HealthMonitor,
) {
    let mut leader: watch::Receiver<Option<BrokerId>> = control.leader();
    loop {
        let known = *leader.borrow_and_update();
        let told = known.map_or(0, |leader| leader.get().saturating_add(1));
        led_by.store(told, Ordering::Relaxed);
        // Non-voters are included because they detect the exit of this process by the end of this connection.
        for (broker, ..) in control.members() {
            tokio::spawn(say_alive(
                control.clone(),
                broker,
                cores.clone(),
                health.clone(),
            ));
        }
        tokio::select! {
            changed = leader.changed() => if changed.is_err() {
                return;
            },
            () = tokio::time::sleep(SESSION_EVERY) => {}
        }
    }
}

async fn say_alive(control: Control, broker: BrokerId, cores: CoreSenders, health: HealthMonitor) {
    let Some(response) = say(control, broker, Letter::Alive).await else {
        return;
    };
    let is_controller = matches!(response, Answer::Heard(_));
    health
        .observe(broker, Observation::Heartbeat { is_controller })
        .await;
    if let Answer::Heard(wall) = response {
        for core in &cores {
            let _ = core.try_send(ToCore::ControlAnswered(wall));
        }
    }
}
