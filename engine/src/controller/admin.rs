//! Admin commands. A command is fully validated before any record is proposed.
//!
//! A command stays pending until the image reflects it, and then the caller gets a response. Any
//! remaining work, such as copying replicas, is driven by the image and survives a controller
//! failover.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use super::brokers::reject_removed;
use super::decisions::Decisions;
use super::moves::{add_replica, is_obsolete, is_optional_copy, place_successor};
use super::placement::{Obstacle, Occupancy, Vacancy};
use super::protocol::{AdminCommand, ControllerEffect};
use super::settings::ControllerSettings;
use super::view::View;
use super::work_queue::WorkQueue;
use super::{reassignment, rebalance, replication_factor};
use crate::ids::{BrokerId, LeaderEpoch, LogId, Offset, PartitionId};
use crate::metadata::{
    Broker, BrokerMode, Image, LossAccepted, MetadataRecord, Partition, RebalanceState, Replica,
};
use crate::rejection::{DetailedRejection, Rejection};
use crate::tenant::check_name;
use crate::time::Monotonic;

const PENDING_COMMANDS_MAX: usize = 1_000;

/// Commands that the image does not reflect yet.
#[derive(Debug, Default)]
pub(super) struct PendingCommands {
    pending: BTreeMap<u64, PendingCommand>,
    /// When to process the commands next.
    wake: Option<Monotonic>,
}

#[derive(Debug)]
struct PendingCommand {
    command: AdminCommand,
    deadline: Monotonic,
    /// The earliest time for another attempt.
    retry_at: Monotonic,
    /// For an unsafe recovery, the partition's loss epoch at submission.
    previous_loss_epoch: Option<LeaderEpoch>,
    /// For a replica move, the source replica's log at submission.
    source_log: Option<LogId>,
}

impl PendingCommands {
    /// Queues a command, to be processed in the current step.
    ///
    /// # Errors
    /// [`Rejection::Overloaded`] if too many commands are pending.
    pub(super) fn submit(
        &mut self,
        id: u64,
        command: AdminCommand,
        image: &Image,
        settings: &ControllerSettings,
        now: Monotonic,
    ) -> Result<(), DetailedRejection> {
        if self.pending.len() >= PENDING_COMMANDS_MAX {
            let detail = "too many pending admin commands; retry later";
            return Err(DetailedRejection::new(Rejection::Overloaded, detail));
        }
        let previous_loss_epoch = match &command {
            AdminCommand::UnsafeRecover { partition, .. } => {
                let current = image.partition(*partition);
                current.and_then(|current| current.loss_epoch)
            }
            _ => None,
        };
        let source_log = match &command {
            AdminCommand::MoveReplica {
                partition, from, ..
            } => image
                .replica(*partition, *from)
                .map(|replica| replica.log_id),
            _ => None,
        };
        let pending = PendingCommand {
            command,
            deadline: now.plus_ms(settings.command_timeout_ms),
            retry_at: now,
            previous_loss_epoch,
            source_log,
        };
        self.pending.insert(id, pending);
        self.wake = Some(now);
        Ok(())
    }

    pub(super) fn on_metadata_changed(&mut self, now: Monotonic) {
        if !self.pending.is_empty() {
            self.wake = Some(now);
        }
    }

    pub(super) fn next_wake(&self) -> Option<Monotonic> {
        self.wake
    }

    /// Responds to the commands that completed, failed or timed out, and attempts the others.
    pub(super) fn process_due<'a>(
        &mut self,
        view: &View<'a>,
        queue: &mut WorkQueue,
        out: &mut Decisions<'a>,
    ) {
        if self.wake.is_none_or(|wake| view.now < wake) {
            return;
        }
        self.pending.retain(|&id, pending| {
            let is_recorded = pending.is_recorded(view);
            let pin = rebalance::missing_pin(view.image, &pending.command);
            let result = if is_recorded && pin.is_none() {
                Ok(())
            } else if pending.deadline <= view.now {
                Err(DetailedRejection::new(
                    Rejection::RequestTimedOut,
                    "admin command timed out; changes already recorded in the metadata will continue",
                ))
            } else if view.now < pending.retry_at {
                return true;
            } else {
                let planned = if is_recorded { Ok(Vec::new()) } else { pending.command.plan(view, queue, out) };
                match planned {
                    Ok(mut records) => {
                        pending.retry_at = view.now.plus_ms(view.settings.proposal_ms);
                        if is_recorded || !records.is_empty() {
                            records.extend(pin);
                            out.propose(records);
                        }
                        return true;
                    }
                    Err(error) => Err(error),
                }
            };
            out.respond(id, result);
            false
        });
        let pending = self.pending.values();
        self.wake = pending
            .map(|pending| pending.deadline.min(pending.retry_at))
            .min();
    }

    /// Fails all pending commands when the controller loses leadership.
    pub(super) fn reject_all(self, effects: &mut Vec<ControllerEffect>) {
        for id in self.pending.into_keys() {
            effects.push(ControllerEffect::Respond {
                id,
                result: Err(not_controller()),
            });
        }
    }
}

/// The error for a command on a controller that is not active.
pub(super) fn not_controller() -> DetailedRejection {
    DetailedRejection::new(
        Rejection::NotController,
        "this broker is not the active controller; the command may or may not have been applied",
    )
}

impl PendingCommand {
    fn is_recorded(&self, view: &View<'_>) -> bool {
        let has_mode = |id, mode| {
            view.image
                .broker(id)
                .is_some_and(|broker| broker.mode == mode)
        };
        match &self.command {
            AdminCommand::MoveLeader { partition, to } => {
                let leader = view.image.partition(*partition);
                let leader = leader.and_then(|partition| view.leader(partition));
                leader.is_some_and(|leader| leader.broker == *to)
            }
            AdminCommand::MoveReplica { partition, to, .. } => {
                let current = view.image.partition(*partition);
                current
                    .zip(self.source_log)
                    .is_some_and(|(current, source_log)| {
                        let target = current.replica_on(*to);
                        let is_source_removed = current.replica_of(source_log).is_none();
                        target.is_some_and(|target| {
                            target.replaces == Some(source_log) || is_source_removed
                        })
                    })
            }
            AdminCommand::AddReplica { partition, to } => {
                let current = view.image.partition(*partition);
                current.is_some_and(|current| {
                    let target = current.replica_on(*to);
                    target.is_some_and(|target| !is_obsolete(*partition, current, target, view))
                })
            }
            AdminCommand::Reassign {
                partition,
                replicas,
                ..
            } => {
                let current = view.image.partition(*partition);
                current.is_some_and(|current| current.target_brokers() == *replicas)
            }
            AdminCommand::CancelMoves { partition } => {
                let current = view.image.partition(*partition);
                current.is_some_and(|current| {
                    cancelable_learners(current, view).next().is_none() && !current.is_shrinking()
                })
            }
            AdminCommand::Cordon {
                broker,
                cordoned: true,
            } => has_mode(*broker, BrokerMode::Cordoned),
            AdminCommand::Drain {
                broker,
                drained: true,
            } => has_mode(*broker, BrokerMode::Drained),
            AdminCommand::Decommission(broker) => has_mode(*broker, BrokerMode::Decommissioning),
            // A client repeats a cancellation whose response was lost, so one that finds nothing to cancel succeeds.
            AdminCommand::Cordon {
                broker,
                cordoned: false,
            }
            | AdminCommand::Drain {
                broker,
                drained: false,
            }
            | AdminCommand::CancelDecommission(broker) => has_mode(*broker, BrokerMode::Active),
            AdminCommand::SetPool { broker, pool } => view
                .image
                .broker(*broker)
                .is_some_and(|registered| registered.pool == *pool),
            AdminCommand::Unpin(id) => view
                .image
                .partition(*id)
                .is_some_and(|partition| !partition.pinned),
            AdminCommand::Rebalance => view.image.rebalance() == RebalanceState::Running,
            AdminCommand::CancelRebalance => view.image.rebalance() == RebalanceState::Cancelled,
            AdminCommand::RaiseReplication { topic, factor } => {
                replication_factor::is_requested(view.image, *topic, *factor)
            }
            AdminCommand::UnsafeRecover { partition, .. } => {
                let current = view.image.partition(*partition);
                current.is_some_and(|current| current.loss_epoch > self.previous_loss_epoch)
            }
        }
    }
}

impl AdminCommand {
    /// The records that implement the command. Empty while it waits for a leadership transfer or
    /// another replica change.
    fn plan<'a>(
        &self,
        view: &View<'a>,
        queue: &mut WorkQueue,
        out: &mut Decisions<'a>,
    ) -> Result<Vec<MetadataRecord>, DetailedRejection> {
        match self {
            Self::MoveLeader { partition, to } => move_leader(*partition, *to, view, queue),
            Self::MoveReplica {
                partition,
                from,
                to,
            } => move_replica(*partition, *from, *to, view, out),
            Self::AddReplica { partition: id, to } => {
                let partition = find_partition(*id, view)?;
                find_broker(*to, view)?;
                add_replica(*id, partition, *to, view, out)
            }
            Self::Reassign {
                partition,
                replicas,
                lowers_durability,
            } => reassignment::plan(*partition, replicas, *lowers_durability, view, out),
            Self::CancelMoves { partition: id } => {
                let partition = find_partition(*id, view)?;
                let removals = cancelable_learners(partition, view).map(|learner| {
                    MetadataRecord::ReplicaRemoved {
                        partition: *id,
                        log_id: learner.log_id,
                    }
                });
                let cancel_shrink =
                    partition
                        .is_shrinking()
                        .then(|| MetadataRecord::ReplicasReassigned {
                            partition: *id,
                            order: Vec::new(),
                            retiring: Vec::new(),
                            lowers_durability: false,
                        });
                Ok(cancel_shrink.into_iter().chain(removals).collect())
            }
            Self::Cordon { broker, cordoned } => {
                switch_mode(*broker, BrokerMode::Cordoned, *cordoned, view)
            }
            Self::Drain { broker, drained } => {
                switch_mode(*broker, BrokerMode::Drained, *drained, view)
            }
            Self::SetPool { broker, pool } => set_pool(*broker, pool.clone(), view),
            Self::Unpin(id) => {
                find_partition(*id, view)?;
                Ok(vec![MetadataRecord::PartitionUnpinned(*id)])
            }
            Self::Rebalance => Ok(rebalance::change_state(view.image, RebalanceState::Running)),
            Self::CancelRebalance => Ok(rebalance::change_state(
                view.image,
                RebalanceState::Cancelled,
            )),
            Self::RaiseReplication { topic, factor } => {
                let limits = view.settings.replica_limits();
                replication_factor::request(view.image, *topic, *factor, limits)
            }
            Self::Decommission(broker) => decommission(*broker, view, &out.occupancy),
            Self::CancelDecommission(broker) => {
                switch_mode(*broker, BrokerMode::Decommissioning, false, view)
            }
            Self::UnsafeRecover {
                partition: id,
                survivors,
                accept_loss_from,
            } => {
                let partition = find_partition(*id, view)?;
                let state = queue.get_mut(*id);
                let recovery = UnsafeRecovery {
                    id: *id,
                    partition,
                    survivors,
                    accept_loss_from: *accept_loss_from,
                    reported_lost: state.map_or_else(BTreeSet::new, |state| {
                        state.reported_lost_logs(partition, view)
                    }),
                };
                recovery.plan(view, out)
            }
        }
    }
}

fn move_leader(
    id: PartitionId,
    to: BrokerId,
    view: &View<'_>,
    queue: &mut WorkQueue,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let partition = find_partition(id, view)?;
    let successor = partition
        .replica_on(to)
        .filter(|successor| successor.votes.elected);
    let Some(successor) = successor else {
        return reject(format!("broker {to} has no voting replica of {id}"));
    };
    if !view.accepts_replicas(to) {
        return reject(format!("broker {to} is cordoned or unreachable"));
    }
    if view.exclusion(to).is_some() {
        return reject(format!(
            "broker {to} is drained, demoted or stopping; see `corelog cluster status`"
        ));
    }
    let state = queue.enqueue(id, partition, view.now);
    if state.is_stuck(successor.log_id) {
        return reject(format!(
            "broker {to} recently failed to commit writes to {id}; retry in a minute"
        ));
    }
    state.request_urgent_handover(successor.log_id);
    Ok(Vec::new())
}

fn move_replica<'a>(
    id: PartitionId,
    from: BrokerId,
    to: BrokerId,
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let partition = find_partition(id, view)?;
    find_broker(to, view)?;
    let source = partition.replica_on(from);
    let Some(source) = source.filter(|source| source.votes.any()) else {
        return reject(format!("broker {from} has no voting replica of {id}"));
    };
    let mut replicas = partition.replicas.iter();
    let is_successor =
        |other: &&Replica| other.replaces == Some(source.log_id) && !other.marked_lost;
    if let Some(other) = replicas.find(is_successor) {
        let target = other.broker;
        return reject(format!(
            "the replica of {id} on broker {from} is already moving to broker {target}"
        ));
    }
    let reject = |obstacle: Obstacle| obstacle.reject(id, to, Rejection::InvalidRequest);
    let vacancy = Vacancy::successor(id, partition, source);
    out.occupancy.check(vacancy, to).map_err(reject)?;
    Ok(vec![out.add_learner(id, to, Some(source)).map_err(reject)?])
}

/// Learners that an admin command added. The controller does not recreate them if they are removed.
fn cancelable_learners<'a>(
    partition: &'a Partition,
    view: &'a View<'_>,
) -> impl Iterator<Item = &'a Replica> {
    let is_needed = |replaced: LogId| {
        let replaced = partition.replica_of(replaced);
        replaced.is_none_or(|replaced| view.needs_successor(replaced))
    };
    let replicas = partition.replicas.iter();
    replicas.filter(move |replica| {
        !replica.votes.any() && !replica.marked_lost && !replica.replaces.is_some_and(is_needed)
    })
}

/// Starts `mode` on an active broker, or ends it. Neither may end another mode, which the operator would not notice.
fn switch_mode(
    broker: BrokerId,
    mode: BrokerMode,
    is_on: bool,
    view: &View<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let from = find_broker(broker, view)?.mode;
    if from != mode {
        reject_removed(broker, view.image)?;
    }
    if from != mode
        && let Some(command) = from.command()
    {
        return reject(format!(
            "broker {broker} is {from}; to end that, run `corelog cluster {command} {broker} --cancel`"
        ));
    }
    let to = if is_on { mode } else { BrokerMode::Active };
    Ok(vec![MetadataRecord::BrokerModeChanged { broker, from, to }])
}

fn set_pool(
    broker: BrokerId,
    pool: Option<String>,
    view: &View<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    find_broker(broker, view)?;
    if let Some(pool) = &pool {
        reject_removed(broker, view.image)?;
        check_name("pool", pool, "._-").or_else(reject)?;
    }
    Ok(vec![MetadataRecord::BrokerPoolChanged { broker, pool }])
}

fn decommission(
    broker: BrokerId,
    view: &View<'_>,
    occupancy: &Occupancy<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    // A decommission replaces a cordon or a drain, which often precedes it.
    let from = find_broker(broker, view)?.mode;
    // Simulate the placements in sequence, so that each one counts as load for the next.
    let mut dummy_id = || [0; 16];
    let mut dry_run = Decisions::new(occupancy.clone(), usize::MAX, &mut dummy_id);
    let replicas = view.image.partitions().flat_map(|(id, partition)| {
        let hosted = partition.replicas.iter();
        // A lost log remains a voter until a successor replaces it.
        let has_successor = |log| {
            partition
                .replicas
                .iter()
                .any(|replica| replica.replaces == Some(log))
        };
        let hosted = hosted.filter(move |replica| {
            let must_move =
                !replica.marked_lost || (replica.votes.any() && !has_successor(replica.log_id));
            // A move in progress already has its destination, which may be the only one.
            let is_moving = partition.replicas.iter().any(|other| {
                other.replaces == Some(replica.log_id)
                    && !other.marked_lost
                    && !other.retiring
                    && view.accepts_replicas(other.broker)
            });
            replica.broker == broker
                && must_move
                && !replica.retiring
                && !is_moving
                && !is_optional_copy(partition, replica, view)
        });
        hosted.map(move |replica| (id, partition, replica))
    });
    for (id, partition, replica) in replicas {
        let moving = Replica {
            marked_lost: false,
            ..*replica
        };
        let target = place_successor(id, partition, &moving, view, &mut dry_run);
        let is_placed =
            target.is_some_and(|other| dry_run.add_learner(id, other, Some(replica)).is_ok());
        if !is_placed && !dry_run.waiting.lacks_space(id) {
            return reject(format!(
                "cannot move {id} off broker {broker}: no broker in the same zone, or in a zone \
                 without a replica, has capacity; add a broker first"
            ));
        }
    }
    let waiting = dry_run.waiting.summarize(&dry_run.occupancy, |_, _| true);
    if !waiting.is_empty() {
        let shortages = Vec::from_iter(waiting.iter().filter_map(|group| group.shortage));
        let shortages = Vec::from_iter(shortages.iter().map(ToString::to_string));
        return reject(format!(
            "the replicas of broker {broker} do not fit on the other brokers: {}; add a broker or disk \
             space, or delete records first",
            shortages.join(", ")
        ));
    }
    Ok(vec![MetadataRecord::BrokerModeChanged {
        broker,
        from,
        to: BrokerMode::Decommissioning,
    }])
}

/// The inputs for planning an unsafe recovery.
struct UnsafeRecovery<'a, 'b> {
    id: PartitionId,
    partition: &'a Partition,
    survivors: &'b [BrokerId],
    accept_loss_from: Offset,
    /// Logs that lost durable state but are not marked lost, because no intact voter remains.
    reported_lost: BTreeSet<LogId>,
}

impl<'a> UnsafeRecovery<'a, '_> {
    fn plan(
        &self,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Result<Vec<MetadataRecord>, DetailedRejection> {
        let id = self.id;
        if i64::try_from(self.accept_loss_from.get()).is_err() {
            return reject(format!("offset {} is out of range", self.accept_loss_from));
        }
        let is_intact =
            |voter: &Replica| !voter.marked_lost && !self.reported_lost.contains(&voter.log_id);
        let is_available = |voter: &Replica| is_intact(voter) && view.is_live(voter.broker);
        if self.partition.has_fence_quorum(is_available) {
            return reject(format!(
                "{id} still has a quorum; unsafe recovery is not needed"
            ));
        }
        let mut voters = self
            .partition
            .replicas
            .iter()
            .filter(|replica| replica.votes.any());
        let is_unlisted =
            |voter: &&Replica| is_available(voter) && !self.survivors.contains(&voter.broker);
        if let Some(unlisted) = voters.find(is_unlisted) {
            let broker = unlisted.broker;
            return reject(format!(
                "broker {broker} is still running; stop it or list it as a survivor"
            ));
        }
        let mut all_voters = self
            .partition
            .replicas
            .iter()
            .filter(|replica| replica.votes.any());
        if !all_voters.any(is_intact) {
            return self.reset_to_empty(view, out);
        }
        let mut survivors = Vec::new();
        for &broker in self.survivors {
            let voter = self.partition.replica_on(broker);
            let voter = voter.filter(|voter| voter.votes.any() && is_available(voter));
            match voter {
                Some(voter) if !survivors.contains(&voter.log_id) => survivors.push(voter.log_id),
                _ => {
                    return reject(format!(
                        "broker {broker} has no intact voting replica of {id}, is unreachable, or is listed twice"
                    ));
                }
            }
        }
        if survivors.is_empty() {
            return reject(
                "no survivors given; list the brokers whose replicas should be kept".to_string(),
            );
        }
        Ok(vec![self.loss_record(survivors, 1)])
    }

    /// Restarts the partition with an empty log after all voters lost their data.
    fn reset_to_empty(
        &self,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Result<Vec<MetadataRecord>, DetailedRejection> {
        let id = self.id;
        let existing = match self.survivors {
            [broker] => self
                .partition
                .replicas
                .iter()
                .find(|replica| replica.broker == *broker),
            _ => None,
        };
        let existing = existing.filter(|existing| view.is_live(existing.broker));
        let (Some(existing), Offset::ZERO) = (existing, self.accept_loss_from) else {
            return reject(format!(
                "all replicas of {id} are lost; specify one of its live brokers and offset 0 to \
                 restart it empty"
            ));
        };
        let Ok(replica) = out.assign_replica(id, existing.broker) else {
            return reject(format!(
                "broker {} has reached its partition limit",
                existing.broker
            ));
        };
        let mut records = Vec::new();
        if let Some(lost) = self.partition.replica_on(existing.broker) {
            records.push(MetadataRecord::LogMarkedLost {
                partition: id,
                log_id: lost.log_id,
                keeps_last_voter: false,
            });
        }
        records.push(MetadataRecord::ReplicaAdded {
            partition: id,
            replica,
            replaces: None,
        });
        // Marking the log lost may have incremented the epoch.
        records.push(self.loss_record(vec![replica.log_id], 2));
        Ok(records)
    }

    fn loss_record(&self, voters: Vec<LogId>, epoch_increment: u32) -> MetadataRecord {
        MetadataRecord::LossAccepted(LossAccepted {
            partition: self.id,
            epoch: LeaderEpoch(
                self.partition
                    .leader_epoch
                    .0
                    .saturating_add(epoch_increment),
            ),
            voters,
            accept_loss_from: self.accept_loss_from,
        })
    }
}

fn find_broker<'a>(broker: BrokerId, view: &View<'a>) -> Result<&'a Broker, DetailedRejection> {
    match view.image.broker(broker) {
        Some(registered) => Ok(registered),
        None => reject(format!("broker {broker} is unknown")),
    }
}

fn find_partition<'a>(
    id: PartitionId,
    view: &View<'a>,
) -> Result<&'a Partition, DetailedRejection> {
    view.image.partition(id).ok_or_else(|| {
        DetailedRejection::new(
            Rejection::UnknownTopicOrPartition,
            format!("partition {id} does not exist"),
        )
    })
}

fn reject<T>(detail: String) -> Result<T, DetailedRejection> {
    Err(DetailedRejection::new(Rejection::InvalidRequest, detail))
}
