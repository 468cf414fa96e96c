//! What operators wish: checked whole before anything is recorded, and answered once it is.
//!
//! A wish is kept until the image shows that it is recorded. What goes on after that, the copying of replicas,
//! is read from the image by whoever is the controller then.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use super::agenda::Agenda;
use super::decisions::Decisions;
use super::replica_sets::{has_no_place, may_succeed, place_successor};
use super::view::{LeadCounts, View};
use super::{ControllerEffect, ControllerSettings, Wish, reassignment};
use crate::identity::{BrokerId, LeaderEpoch, LogId, Offset, PartitionId};
use crate::metadata::{
    Image, LossAccepted, MetadataRecord, Partition, REPLICAS_MAX, Refusal, Replica,
};
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// Most wishes that wait to be recorded.
const WISHES_MAX: usize = 1_000;

/// Wishes that are not recorded yet.
#[derive(Debug, Default)]
pub(super) struct Wishes {
    waiting: BTreeMap<u64, Waiting>,
    /// When to look at them next.
    wake: Option<Monotonic>,
}

#[derive(Debug)]
struct Waiting {
    wish: Wish,
    until: Monotonic,
    /// It is not tried again before this moment.
    tried_until: Monotonic,
    /// The newest loss of the partition when this was wished.
    loss_before: Option<LeaderEpoch>,
    /// The log that was to move then.
    former: Option<LogId>,
}

impl Wishes {
    /// Takes a wish; it is looked at in this step.
    ///
    /// # Errors
    /// [`Rejection::Overloaded`] if too many wait already.
    pub(super) fn take(
        &mut self,
        id: u64,
        wish: Wish,
        image: &Image,
        settings: &ControllerSettings,
        now: Monotonic,
    ) -> Result<(), Refusal> {
        if self.waiting.len() >= WISHES_MAX {
            let detail = "too many wishes wait already";
            return Err(Refusal::new(Rejection::Overloaded, detail));
        }
        let loss_before = match &wish {
            Wish::UnsafeRecover { partition, .. } => {
                let known = image.partition(*partition);
                known.and_then(|known| known.loss_epoch)
            }
            _ => None,
        };
        let former = match &wish {
            Wish::MoveReplica {
                partition, from, ..
            } => image.replica(*partition, *from).map(|one| one.log_id),
            _ => None,
        };
        let waiting = Waiting {
            wish,
            until: now.plus_ms(settings.wish_ms),
            tried_until: now,
            loss_before,
            former,
        };
        self.waiting.insert(id, waiting);
        self.wake = Some(now);
        Ok(())
    }

    /// The metadata has changed.
    pub(super) fn touch(&mut self, now: Monotonic) {
        if !self.waiting.is_empty() {
            self.wake = Some(now);
        }
    }

    pub(super) fn next_wake(&self) -> Option<Monotonic> {
        self.wake
    }

    /// Answers what is recorded or cannot be, and tries the rest.
    pub(super) fn take_turn<'a>(
        &mut self,
        view: &View<'a>,
        agenda: &mut Agenda,
        out: &mut Decisions<'a>,
    ) {
        if self.wake.is_none_or(|wake| view.now < wake) {
            return;
        }
        self.waiting.retain(|&id, waiting| {
            let result = if waiting.is_recorded(view) {
                Ok(())
            } else if waiting.until <= view.now {
                Err(Refusal::new(
                    Rejection::RequestTimedOut,
                    "it could not be done in time; what is recorded of it goes on",
                ))
            } else if view.now < waiting.tried_until {
                return true;
            } else {
                match waiting.wish.records(view, agenda, out) {
                    Ok(records) => {
                        waiting.tried_until = view.now.plus_ms(view.settings.proposal_ms);
                        if !records.is_empty() {
                            out.propose(records);
                        }
                        return true;
                    }
                    Err(refusal) => Err(refusal),
                }
            };
            out.answer(id, result);
            false
        });
        let waiting = self.waiting.values();
        self.wake = waiting.map(|one| one.until.min(one.tried_until)).min();
    }

    /// The controller leaves office.
    pub(super) fn refuse_all(self, effects: &mut Vec<ControllerEffect>) {
        for id in self.waiting.into_keys() {
            effects.push(ControllerEffect::Answer {
                id,
                result: Err(not_in_office()),
            });
        }
    }
}

/// Told to those who wish something of a controller that is not in office.
pub(super) fn not_in_office() -> Refusal {
    Refusal::new(
        Rejection::NotController,
        "another broker leads the control plane now; what was wished may or may not be recorded",
    )
}

impl Waiting {
    fn is_recorded(&self, view: &View<'_>) -> bool {
        match &self.wish {
            Wish::MoveLeader { partition, to } => {
                let leader = view.image.partition(*partition);
                let leader = leader.and_then(|partition| view.leader(partition));
                leader.is_some_and(|leader| leader.broker == *to)
            }
            Wish::MoveReplica { partition, to, .. } => {
                let known = view.image.partition(*partition);
                known.zip(self.former).is_some_and(|(known, former)| {
                    let there = known.replica_on(*to);
                    let is_gone = known.replica_of(former).is_none();
                    there.is_some_and(|there| there.replaces == Some(former) || is_gone)
                })
            }
            Wish::AddReplica { partition, to } => {
                let known = view.image.partition(*partition);
                known.is_some_and(|known| {
                    let there = known.replica_on(*to);
                    there.is_some_and(|there| !has_no_place(known, there, view))
                })
            }
            Wish::Reassign {
                partition,
                replicas,
            } => {
                let known = view.image.partition(*partition);
                known.is_some_and(|known| known.target_brokers() == *replicas)
            }
            Wish::CancelMoves { partition } => {
                let known = view.image.partition(*partition);
                known.is_some_and(|known| {
                    moved(known, view).next().is_none() && !known.is_shrinking()
                })
            }
            Wish::Cordon { broker, cordoned } => {
                let known = view.image.broker(*broker);
                known.is_some_and(|known| known.cordoned == *cordoned)
            }
            Wish::Decommission(broker) => view.is_draining(*broker),
            Wish::UnsafeRecover { partition, .. } => {
                let known = view.image.partition(*partition);
                known.is_some_and(|known| known.loss_epoch > self.loss_before)
            }
        }
    }
}

impl Wish {
    /// What would record it; nothing while it waits for a leader to hand over.
    fn records<'a>(
        &self,
        view: &View<'a>,
        agenda: &mut Agenda,
        out: &mut Decisions<'a>,
    ) -> Result<Vec<MetadataRecord>, Refusal> {
        match self {
            Self::MoveLeader { partition, to } => move_leader(*partition, *to, view, agenda),
            Self::MoveReplica {
                partition,
                from,
                to,
            } => move_replica(*partition, *from, *to, view, out),
            Self::AddReplica { partition, to } => add_replica(*partition, *to, view, out),
            Self::Reassign {
                partition,
                replicas,
            } => reassignment::plan(*partition, replicas, view, out),
            Self::CancelMoves { partition: id } => {
                let partition = known_partition(*id, view)?;
                let gone = moved(partition, view).map(|learner| MetadataRecord::ReplicaRemoved {
                    partition: *id,
                    log_id: learner.log_id,
                });
                let kept = partition
                    .is_shrinking()
                    .then(|| MetadataRecord::ReplicasReassigned {
                        partition: *id,
                        order: Vec::new(),
                        retiring: Vec::new(),
                    });
                Ok(kept.into_iter().chain(gone).collect())
            }
            Self::Cordon { broker, cordoned } => cordon(*broker, *cordoned, view),
            Self::Decommission(broker) => decommission(*broker, view),
            Self::UnsafeRecover {
                partition: id,
                survivors,
                lost_from,
            } => {
                let partition = known_partition(*id, view)?;
                let open = agenda.get_mut(*id);
                let recovery = Recovery {
                    id: *id,
                    partition,
                    survivors,
                    lost_from: *lost_from,
                    forgotten: open.map_or_else(BTreeSet::new, |open| open.forgotten().collect()),
                };
                recovery.records(view, out)
            }
        }
    }
}

fn move_leader(
    id: PartitionId,
    to: BrokerId,
    view: &View<'_>,
    agenda: &mut Agenda,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let partition = known_partition(id, view)?;
    let heir = partition.replica_on(to).filter(|heir| heir.votes.elected);
    let Some(heir) = heir else {
        return refuse(format!("broker {to} keeps no voting replica of {id}"));
    };
    if !view.takes_replicas(to) {
        return refuse(format!("broker {to} is cordoned or not reachable"));
    }
    let open = agenda.touch(id, partition, view.now);
    if open.is_stuck(heir.log_id) {
        return refuse(format!(
            "broker {to} could not write to {id} of late: try again in a minute"
        ));
    }
    open.wanted = Some(heir.log_id);
    Ok(Vec::new())
}

fn move_replica<'a>(
    id: PartitionId,
    from: BrokerId,
    to: BrokerId,
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let partition = known_partition(id, view)?;
    let former = partition.replica_on(from);
    let Some(former) = former.filter(|former| former.votes.any()) else {
        return refuse(format!("broker {from} keeps no voting replica of {id}"));
    };
    let mut replicas = partition.replicas.iter();
    let is_successor = |other: &&Replica| other.replaces == Some(former.log_id) && !other.struck;
    if let Some(other) = replicas.find(is_successor) {
        let there = other.broker;
        return refuse(format!(
            "the replica is on its way to broker {there} already"
        ));
    }
    if !may_succeed(partition, former, to, view) {
        return refuse(format!(
            "broker {to} cannot take it: it keeps one already, is cordoned, is not reachable, or \
             stands in the zone of another one"
        ));
    }
    let Some(replica) = out.assign(view, partition, to) else {
        return refuse(format!("broker {to} holds as many partitions as it may"));
    };
    Ok(vec![MetadataRecord::ReplicaAdded {
        partition: id,
        replica,
        replaces: Some(former.log_id),
    }])
}

/// Learners that are there because somebody wished it: nobody would put others in their places.
fn moved<'a>(partition: &'a Partition, view: &'a View<'_>) -> impl Iterator<Item = &'a Replica> {
    let is_needed = |former: LogId| {
        let former = partition.replica_of(former);
        former.is_none_or(|former| view.needs_successor(former))
    };
    let replicas = partition.replicas.iter();
    replicas
        .filter(move |one| !one.votes.any() && !one.struck && !one.replaces.is_some_and(is_needed))
}

/// The new replica is a learner at first, and votes once it has caught up.
fn add_replica<'a>(
    id: PartitionId,
    to: BrokerId,
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let partition = known_partition(id, view)?;
    let zone = |broker| view.image.broker(broker).map(|known| &known.zone);
    let replicas = partition.replicas.iter();
    let mut in_zone = replicas.filter(|other| zone(other.broker) == zone(to));
    let former = in_zone.next();
    // It goes in a moment.
    if former.is_some_and(|former| has_no_place(partition, former, view)) {
        return Ok(Vec::new());
    }
    // What `unsafe-recover` has left on a dead broker makes way.
    let is_left = |former: &&Replica| {
        !former.votes.any() && former.replaces.is_none() && !view.is_live(former.broker)
    };
    let left = former.filter(is_left);
    let is_free = former.is_none() || left.is_some();
    if !view.takes_replicas(to) || !is_free {
        return refuse(format!(
            "broker {to} cannot take it: it is cordoned, is not reachable, or its zone has a replica already"
        ));
    }
    if partition.places() >= REPLICAS_MAX {
        return refuse(format!(
            "{id} has {REPLICAS_MAX} replicas, which is the most"
        ));
    }
    let Some(replica) = out.assign(view, partition, to) else {
        return refuse(format!("broker {to} holds as many partitions as it may"));
    };
    let removed = left.map(|left| MetadataRecord::ReplicaRemoved {
        partition: id,
        log_id: left.log_id,
    });
    let added = MetadataRecord::ReplicaAdded {
        partition: id,
        replica,
        replaces: None,
    };
    Ok(removed.into_iter().chain([added]).collect())
}

fn cordon(
    broker: BrokerId,
    cordoned: bool,
    view: &View<'_>,
) -> Result<Vec<MetadataRecord>, Refusal> {
    if view.image.broker(broker).is_none() {
        return refuse(format!("broker {broker} is unknown"));
    }
    Ok(vec![MetadataRecord::BrokerCordoned {
        broker,
        cordoned,
        draining: false,
    }])
}

fn decommission(broker: BrokerId, view: &View<'_>) -> Result<Vec<MetadataRecord>, Refusal> {
    if view.image.broker(broker).is_none() {
        return refuse(format!("broker {broker} is unknown"));
    }
    // Placed one after another, so that each counts as load for the next, and thrown away.
    let mut no_id = || [0; 16];
    let mut trial = Decisions::new(LeadCounts::default(), usize::MAX, &mut no_id);
    let replicas = view.image.partitions().flat_map(|(id, partition)| {
        let here = partition.replicas.iter();
        // A lost log keeps its vote until another broker's has taken it.
        let is_succeeded = |log| {
            partition
                .replicas
                .iter()
                .any(|one| one.replaces == Some(log))
        };
        let here = here.filter(move |one| {
            let has_to_go = !one.struck || (one.votes.any() && !is_succeeded(one.log_id));
            one.broker == broker && has_to_go && !one.retiring
        });
        here.map(move |one| (id, partition, one))
    });
    for (id, partition, replica) in replicas {
        let moving = Replica {
            struck: false,
            ..*replica
        };
        let place = place_successor(partition, &moving, view, &mut trial);
        if place
            .and_then(|other| trial.assign(view, partition, other))
            .is_none()
        {
            return refuse(format!(
                "{id} has nowhere to go: no other broker of its zone, or of a zone without it, has room"
            ));
        }
    }
    Ok(vec![MetadataRecord::BrokerCordoned {
        broker,
        cordoned: true,
        draining: true,
    }])
}

/// A partition that is to go on with what is left of it.
struct Recovery<'a, 'b> {
    id: PartitionId,
    partition: &'a Partition,
    survivors: &'b [BrokerId],
    lost_from: Offset,
    /// Logs that have forgotten, and are not struck since nothing else is left.
    forgotten: BTreeSet<LogId>,
}

impl<'a> Recovery<'a, '_> {
    fn records(
        &self,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Result<Vec<MetadataRecord>, Refusal> {
        let id = self.id;
        if i64::try_from(self.lost_from.get()).is_err() {
            return refuse(format!("offset {} is beyond every log", self.lost_from));
        }
        let is_whole = |voter: &Replica| !voter.struck && !self.forgotten.contains(&voter.log_id);
        let is_there = |voter: &Replica| is_whole(voter) && view.is_live(voter.broker);
        if self.partition.is_fenced_by(is_there) {
            return refuse(format!("enough of {id} is there: nothing has to be lost"));
        }
        let mut voters = self.partition.replicas.iter().filter(|one| one.votes.any());
        let is_left = |voter: &&Replica| is_there(voter) && !self.survivors.contains(&voter.broker);
        if let Some(left) = voters.find(is_left) {
            let broker = left.broker;
            return refuse(format!("broker {broker} is still running: stop it first"));
        }
        let mut whole = self.partition.replicas.iter().filter(|one| one.votes.any());
        if !whole.any(is_whole) {
            return self.begin_anew(view, out);
        }
        let mut survivors = Vec::new();
        for &broker in self.survivors {
            let voter = self.partition.replica_on(broker);
            let voter = voter.filter(|voter| voter.votes.any() && is_there(voter));
            match voter {
                Some(voter) if !survivors.contains(&voter.log_id) => survivors.push(voter.log_id),
                _ => {
                    return refuse(format!(
                        "broker {broker} has no whole copy of {id}, or is not reachable"
                    ));
                }
            }
        }
        if survivors.is_empty() {
            return refuse("name the brokers whose copies are to be kept".to_string());
        }
        Ok(vec![self.loss(survivors, 1)])
    }

    /// Every copy has forgotten: an empty log takes their place.
    fn begin_anew(
        &self,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Result<Vec<MetadataRecord>, Refusal> {
        let id = self.id;
        let former = match self.survivors {
            [broker] => self
                .partition
                .replicas
                .iter()
                .find(|one| one.broker == *broker),
            _ => None,
        };
        let former = former.filter(|former| view.is_live(former.broker));
        let (Some(former), Offset::ZERO) = (former, self.lost_from) else {
            return refuse(format!(
                "nothing is left of {id}: name one of its brokers, and offset 0, to begin it anew"
            ));
        };
        let Some(replica) = out.assign(view, self.partition, former.broker) else {
            return refuse(format!("broker {} has no room", former.broker));
        };
        let mut records = Vec::new();
        if let Some(forgotten) = self.partition.replica_on(former.broker) {
            records.push(MetadataRecord::LogStruck {
                partition: id,
                log_id: forgotten.log_id,
            });
        }
        records.push(MetadataRecord::ReplicaAdded {
            partition: id,
            replica,
            replaces: None,
        });
        // The strike may have raised the epoch by one.
        records.push(self.loss(vec![replica.log_id], 2));
        Ok(records)
    }

    fn loss(&self, voters: Vec<LogId>, epochs: u32) -> MetadataRecord {
        MetadataRecord::LossAccepted(LossAccepted {
            partition: self.id,
            epoch: LeaderEpoch(self.partition.leader_epoch.0.saturating_add(epochs)),
            voters,
            lost_from: self.lost_from,
        })
    }
}

fn known_partition<'a>(id: PartitionId, view: &View<'a>) -> Result<&'a Partition, Refusal> {
    view.image.partition(id).ok_or_else(|| {
        Refusal::new(
            Rejection::UnknownTopicOrPartition,
            format!("there is no partition {id}"),
        )
    })
}

fn refuse<T>(detail: String) -> Result<T, Refusal> {
    Err(Refusal::new(Rejection::InvalidRequest, detail))
}
