//! The controller: broker liveness, leader elections and replica placement (`docs/replication.md`).
//!
//! The active controller runs on the broker that leads the consensus group. It proposes its
//! decisions as metadata records. Their preconditions are checked again when they are applied, so a
//! stale controller is harmless. All state other than the metadata image is volatile. A new
//! controller rebuilds it from the brokers, which repeat their reports until the metadata reflects
//! them.
//!
//! A decision takes these steps:
//! - [`Controller::step`] records an event and queues the affected partitions.
//! - After a short delay, which lets one record cover many partitions, `reconcile` examines each
//!   partition.
//! - It proposes one change based on the current image: an election (`elections`) or a replica
//!   change (`replica_sets`).
//! - The committed record arrives as the next event.
//!
//! `scan` periodically visits all partitions for work that no event triggers, and `load_balance`
//! evens out the measured load. `evacuation` moves leaders off brokers that should not lead.
//! `rebalance` and `relocation` move replicas between brokers. `admin` handles admin commands.
//! All of them choose brokers and cores through `placement`.
//!
//! The modules are declared in layers, from the lowest to the highest. Each uses only those before it.
//!
//! Invariants:
//! 1. Only the active controller makes decisions, and a decision takes effect only once it is in
//!    the image.
//! 2. The cost of a step is proportional to the number of affected partitions. All partitions are
//!    visited at once only when a broker fails, starts or becomes the controller, or leads although it
//!    should not, and when the sizes of the logs arrive. Other scans are incremental.

// Types, and the choice of brokers and cores.
mod protocol;
mod placement;

// Requests that any broker can convert into records.
mod brokers;
mod topics;
mod stored_keys;
mod topic_changes;
mod subscriptions;
mod restores;
mod tenants;
mod config;

// The inputs and the output of one pass.
mod settings;
mod sessions;
mod view;
mod promotion_pace;
mod waiting;
mod decisions;

// Changes of one partition.
mod moves;
mod relocation;
mod reassignment;
mod reconcile;
mod work_queue;

// Work that spans partitions.
mod demotion;
mod evacuation;
mod load_balance;
mod scan;
mod retry_logs;
mod internal_topics;
mod replication_factor;
mod rebalance;
mod admin;
mod status;

#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::ids::RandomId;
use crate::invariants::{CheckSchedule, Checker};

pub use brokers::{
    AcceptedLoss, BrokerStart, accept_loss, bump_producer_epoch, grant_producer_ids,
    initialize_log, keeps_former_replica, last_replicas, mark_replicas_lost, missing_replicas,
    start_broker, start_broker_with_levels,
};
pub use config::{ConfigDescription, StartupConfig, change_config, finalize_upgrade};
pub use evacuation::evacuation_targets;
pub use placement::{ReplicaLimits, Usage, leaders_outside_zone, misplaced_replicas};
pub use protocol::{AdminCommand, ControllerEffect, ControllerEvent};
pub use reassignment::validate_reassignment;
pub use rebalance::{
    ModelBuilder, RebalancePlan, RebalancePlanner, RebalanceProgress, ReplicaMove, UsageChange,
};
pub use restores::{
    RestoreOutcome, RestoreRequest, abort_restore, restore_topic, restored_id_prefix,
};
pub use settings::ControllerSettings;
pub use status::ControllerStatus;
pub use stored_keys::{KeySample, StoredKeys};
pub use subscriptions::{
    SubscriptionRequest, add_redrive, change_group_config, create_dead_letter_topic,
    decide_default_order, find_subscription, remove_group, set_redrive_state, subscribe,
    unsubscribe,
};
pub use tenants::{change_registry, ensure_initial_operator, reset_initial_operator};
pub use topic_changes::{MirroredPartitions, TopicChange, change_topic};
pub use topics::{
    TopicDefaults, TopicPlan, TopicRequest, check_segment_settings, create_topic,
    default_replication_factor, delete_topic, ensure_objects_topic, ensure_offsets_topic,
    ensure_transactions_topic, internal_topic_error,
};

use self::admin::{PendingCommands, not_controller};
use self::decisions::Decisions;
use self::demotion::{Demotions, has_hung_disk};
use self::evacuation::Evacuation;
use self::internal_topics::InternalTopics;
use self::load_balance::LoadBalancer;
use self::placement::Measurements;
use self::promotion_pace::PromotionPace;
use self::rebalance::Rebalancer;
use self::reconcile::Requeue;
use self::replication_factor::ReplicationRaiser;
use self::scan::PartitionScan;
use self::sessions::Sessions;
use self::view::View;
use self::waiting::WaitingPlacements;
use self::work_queue::WorkQueue;
use crate::disk::DiskLevel;
use crate::health::PlacementReport;
use crate::ids::{BrokerId, IncarnationId, LogId, PartitionId, TopicId};
use crate::load::ClusterSizes;
use crate::metadata::{Applied, Config, Image, MetadataRecord};
use crate::partition::protocol::ReplicaReport;
use crate::rejection::DetailedRejection;
use crate::time::{Monotonic, Now};
use crate::vitals::ClusterVitals;

/// The controller state machine. Each broker of the consensus group runs one.
#[derive(Debug)]
pub struct Controller {
    /// The cluster settings without the overrides in the metadata.
    startup_config: Config,
    /// The startup settings, overridden by the cluster settings.
    settings: ControllerSettings,
    image: Image,
    /// When this controller first saw each fenced broker as fenced in the image.
    fenced_since: BTreeMap<BrokerId, Monotonic>,
    /// The last heartbeat of each broker. Also tracked on standby, so that a controller failover
    /// does not reset session timeouts.
    last_heartbeats: BTreeMap<BrokerId, LastHeartbeat>,
    /// Incarnations that have exited. Also tracked on standby, so that a new controller does not
    /// wait for their sessions to expire.
    exited: BTreeMap<BrokerId, IncarnationId>,
    demotions: Demotions,
    evacuation: Evacuation,
    /// `Some` while this controller is active.
    term: Option<Term>,
    checks: CheckSchedule,
}

#[derive(Clone, Copy, Debug)]
struct LastHeartbeat {
    incarnation: IncarnationId,
    received_at: Monotonic,
}

/// The volatile state of the active controller.
#[derive(Debug)]
struct Term {
    sessions: Sessions,
    measured: Measurements,
    queue: WorkQueue,
    scan: PartitionScan,
    load: LoadBalancer,
    rebalancer: Rebalancer,
    waiting: WaitingPlacements,
    promotions: PromotionPace,
    raiser: ReplicationRaiser,
    commands: PendingCommands,
    internal_topics: InternalTopics,
}

impl Controller {
    /// Creates a standby controller that follows the metadata log from `image`.
    pub fn new(settings: ControllerSettings, image: Image, now: Now) -> Self {
        let fenced = image.brokers().filter(|(_, broker)| broker.fenced);
        Self {
            startup_config: settings.config,
            settings: ControllerSettings {
                config: settings.config.with_stored(image.config()),
                ..settings
            },
            fenced_since: fenced.map(|(id, _)| (id, now.monotonic)).collect(),
            evacuation: Evacuation::new(&image, now.monotonic),
            image,
            last_heartbeats: BTreeMap::new(),
            exited: BTreeMap::new(),
            demotions: Demotions::default(),
            term: None,
            checks: CheckSchedule::default(),
        }
    }

    /// Handles one event and appends its effects to `effects`. `now.monotonic` must not decrease
    /// between calls. `random_id` generates the ids of new logs.
    pub fn step(
        &mut self,
        event: ControllerEvent,
        now: Now,
        random_id: RandomId<'_>,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let now = now.monotonic;
        self.compensate_for_stall(now);
        match event {
            ControllerEvent::LeadershipChanged(is_active) => {
                self.on_leadership_changed(is_active, now, effects)
            }
            ControllerEvent::Metadata(record) => self.on_metadata(&record, now),
            ControllerEvent::Heartbeat {
                broker,
                incarnation,
            } => self.on_heartbeat(broker, incarnation, now),
            ControllerEvent::ProcessExited {
                broker,
                incarnation,
            } => self.on_process_exited(broker, incarnation, now),
            ControllerEvent::Replica {
                partition,
                log_id,
                report,
            } => self.on_report(partition, log_id, report, now),
            ControllerEvent::Command { id, command } => self.on_command(id, command, now, effects),
            ControllerEvent::Load(reports) => {
                if let Some(term) = &mut self.term {
                    term.measured.load = reports;
                }
            }
            ControllerEvent::Vitals(reports) => self.on_vitals(&reports, now, effects),
            ControllerEvent::LogSizes(sizes) => {
                if let Some(term) = &mut self.term {
                    let view = View::new(
                        &self.image,
                        &term.sessions,
                        &term.measured,
                        &self.settings,
                        now,
                    );
                    term.rebalancer.on_sizes(sizes, &view);
                }
            }
            ControllerEvent::Tick => {}
        }
        self.run_due_work(now, random_id, effects);
        self.checks = self
            .checks
            .after_step(|checker| self.check_invariants(checker));
    }

    /// Changes after which steps the controller checks its invariants.
    pub fn set_check_schedule(&mut self, schedule: CheckSchedule) {
        self.checks = schedule;
    }

    fn check_invariants(&self, checker: &mut Checker) {
        self.image.check_invariants(checker);
        self.evacuation.check_invariants();
        if let Some(term) = &self.term {
            term.sessions.check_invariants(&self.image, checker);
            term.queue.check_invariants(&self.image, checker);
            term.rebalancer.check_invariants(checker);
        }
    }

    /// When the next [`ControllerEvent::Tick`] is due, or `None` on standby.
    pub fn next_wake(&self) -> Option<Monotonic> {
        let term = self.term.as_ref()?;
        let wakes = [
            term.queue.next_wake(),
            term.sessions.next_expiry(),
            term.commands.next_wake(),
            self.evacuation.next_wake(),
            term.internal_topics.next_wake(),
            term.rebalancer.next_wake(),
        ];
        let wakes = wakes.into_iter().flatten();
        Some(wakes.fold(term.scan.next_step(), Monotonic::min))
    }

    /// The metadata image as of the last record that this controller applied.
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Whether this is the active controller.
    pub fn is_active(&self) -> bool {
        self.term.is_some()
    }

    /// Whether leaders are being evacuated or returned. A change of the controller would interrupt their transfers.
    pub fn is_moving_leaders(&self) -> bool {
        self.is_active() && self.evacuation.next_wake().is_some()
    }

    /// The exited incarnation of each broker that has not sent a heartbeat since.
    pub fn exited(&self) -> impl Iterator<Item = (BrokerId, IncarnationId)> {
        self.exited.iter().map(|(broker, id)| (*broker, *id))
    }

    /// Returns the data for `cluster status`, or `None` on standby. Visits every partition.
    pub fn status(&self) -> Option<ControllerStatus> {
        let term = self.term.as_ref()?;
        // The status does not depend on the current time.
        let view = self.view(term, Monotonic::default());
        Some(ControllerStatus::new(&view, &term.queue))
    }

    /// What keeps replicas from being placed. It is empty on standby.
    pub fn placement_report(&self, now: Monotonic) -> PlacementReport {
        match &self.term {
            Some(term) => term.waiting.report(&self.view(term, now)),
            None => PlacementReport::default(),
        }
    }

    /// How often the controller needs [`ControllerEvent::LogSizes`] at present, in milliseconds. `None` on standby and
    /// with a single broker.
    pub fn log_sizes_interval_ms(&self) -> Option<u64> {
        self.term
            .as_ref()?
            .rebalancer
            .sizes_interval_ms(&self.image)
    }

    /// The progress of the rebalance, or `None` on standby.
    pub fn rebalance_progress(&self) -> Option<RebalanceProgress> {
        Some(self.term.as_ref()?.rebalancer.progress(&self.image))
    }

    /// Starts the model for a dry run, which [`Self::advance_model`] completes.
    ///
    /// # Errors
    /// `NotController` on standby, or `RequestTimedOut` if `sizes` lacks a live broker.
    pub fn rebalance_model(
        &self,
        sizes: &ClusterSizes,
        now: Monotonic,
    ) -> Result<ModelBuilder, DetailedRejection> {
        let term = self.term.as_ref().ok_or_else(not_controller)?;
        rebalance::dry_run_model(sizes, &self.view(term, now))
    }

    /// Builds a bounded portion of a model, and returns whether it is complete.
    ///
    /// # Errors
    /// `NotController` on standby.
    pub fn advance_model(
        &self,
        model: &mut ModelBuilder,
        now: Monotonic,
    ) -> Result<bool, DetailedRejection> {
        let term = self.term.as_ref().ok_or_else(not_controller)?;
        Ok(model.advance(&self.view(term, now)))
    }

    /// Extends all sessions after this process stalled, because it could not receive heartbeats
    /// during the stall.
    fn compensate_for_stall(&mut self, now: Monotonic) {
        let Some(due) = self.next_wake() else { return };
        let delay_ms = now.ms_since(due);
        if delay_ms >= self.settings.session_ms / 2
            && let Some(term) = &mut self.term
        {
            term.sessions.extend_all(delay_ms);
        }
    }

    /// A broker's session timeout at the start of a term, reduced by the time since its last
    /// heartbeat. It always allows for two heartbeats.
    fn initial_session_ms(
        &self,
        broker: BrokerId,
        incarnation: IncarnationId,
        now: Monotonic,
    ) -> u64 {
        let session_ms = self.settings.session_ms;
        match self.last_heartbeats.get(&broker) {
            Some(last) if last.incarnation == incarnation => session_ms
                .saturating_sub(now.ms_since(last.received_at))
                .max(session_ms / 3),
            _ => session_ms,
        }
    }

    /// Starts or ends a term. A new term opens a session for each unfenced broker and queues all
    /// unsettled partitions.
    fn on_leadership_changed(
        &mut self,
        is_active: bool,
        now: Monotonic,
        effects: &mut Vec<ControllerEffect>,
    ) {
        match (is_active, self.term.take()) {
            (true, Some(term)) => self.term = Some(term),
            (false, Some(term)) => term.commands.reject_all(effects),
            (false, None) => {}
            (true, None) => {
                let mut sessions = Sessions::default();
                for (id, broker) in self.image.brokers() {
                    match (broker.incarnation, self.fenced_since.get(&id)) {
                        (Some(incarnation), Some(since)) => {
                            sessions.insert_expired(id, incarnation, *since)
                        }
                        (Some(incarnation), None) => {
                            let session_ms = self.initial_session_ms(id, incarnation, now);
                            sessions.start(id, incarnation, now, session_ms);
                        }
                        (None, _) => {}
                    }
                }
                for (broker, incarnation) in self.exited() {
                    sessions.end(broker, incarnation, now, self.settings.session_ms);
                }
                self.evacuation.restart(now);
                self.term = Some(Term {
                    sessions,
                    measured: Measurements::default(),
                    queue: WorkQueue::default(),
                    scan: PartitionScan::new(now),
                    load: LoadBalancer::default(),
                    rebalancer: Rebalancer::new(&self.image),
                    waiting: WaitingPlacements::default(),
                    promotions: PromotionPace::default(),
                    raiser: ReplicationRaiser::default(),
                    commands: PendingCommands::default(),
                    internal_topics: InternalTopics::default(),
                });
                self.enqueue_unsettled(now);
            }
        }
    }

    fn enqueue_unsettled(&mut self, now: Monotonic) {
        let Some(term) = &mut self.term else { return };
        let view = View::new(
            &self.image,
            &term.sessions,
            &term.measured,
            &self.settings,
            now,
        );
        for (id, partition) in self.image.partitions() {
            if !view.is_settled(partition) {
                term.queue.enqueue(id, partition, now);
            }
        }
    }

    /// Queues the unsettled partitions of a topic that was created or expanded.
    fn enqueue_topic(&mut self, topic: TopicId, now: Monotonic) {
        let (Some(term), Some(topic)) = (&mut self.term, self.image.topic(topic)) else {
            return;
        };
        let view = View::new(
            &self.image,
            &term.sessions,
            &term.measured,
            &self.settings,
            now,
        );
        for (id, partition) in topic.iter() {
            if !view.is_settled(partition) {
                term.queue.enqueue(id, partition, now);
            }
        }
    }

    fn view<'a>(&'a self, term: &'a Term, now: Monotonic) -> View<'a> {
        View::new(
            &self.image,
            &term.sessions,
            &term.measured,
            &self.settings,
            now,
        )
    }

    fn on_heartbeat(&mut self, broker: BrokerId, incarnation: IncarnationId, now: Monotonic) {
        if self.image.broker(broker).is_some() {
            self.last_heartbeats.insert(
                broker,
                LastHeartbeat {
                    incarnation,
                    received_at: now,
                },
            );
            self.exited.remove(&broker);
        }
        let session_ms = self.settings.session_ms;
        let Some(term) = &mut self.term else { return };
        let sessions = &mut term.sessions;
        let has_changed = if has_hung_disk(&self.image, broker) {
            sessions.end(broker, incarnation, now, 0)
        } else {
            sessions.heartbeat(broker, incarnation, now, session_ms)
        };
        if has_changed {
            self.enqueue_unsettled(now);
        }
    }

    fn on_process_exited(&mut self, broker: BrokerId, incarnation: IncarnationId, now: Monotonic) {
        if self.image.broker(broker).is_some() {
            self.exited.insert(broker, incarnation);
        }
        let session_ms = self.settings.session_ms;
        let Some(term) = &mut self.term else { return };
        if term.sessions.end(broker, incarnation, now, session_ms) {
            self.enqueue_unsettled(now);
        }
    }

    fn on_vitals(
        &mut self,
        reports: &ClusterVitals,
        now: Monotonic,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let with_space = self.demotions.observe(&self.image, reports, now);
        let Some(term) = &mut self.term else { return };
        for (broker, vitals) in reports {
            if vitals.disk_level == DiskLevel::Full {
                term.sessions.mark_unfit(*broker, now);
            }
        }
        for broker in with_space {
            for (id, state) in term.queue.iter_mut() {
                if let Some(replica) = self.image.replica(id, broker) {
                    state.clear_stuck(replica.log_id);
                }
            }
        }
        // Balancing would otherwise return the leaders to a slow drive every minute.
        for (broker, _) in reports
            .iter()
            .filter(|(_, vitals)| !vitals.slow_drives.is_empty())
        {
            for (id, state) in term.queue.iter_mut() {
                if let Some(replica) = self.image.replica(id, *broker) {
                    state.keep_stuck(replica.log_id, now);
                }
            }
        }
        let proposal = self
            .demotions
            .next_proposal(&self.image, &self.settings, now);
        effects.extend(proposal.map(ControllerEffect::Propose));
    }

    fn on_report(&mut self, id: PartitionId, log_id: LogId, report: ReplicaReport, now: Monotonic) {
        let (Some(term), Some(partition)) = (&mut self.term, self.image.partition(id)) else {
            return;
        };
        let incarnation_of = |broker| self.image.broker(broker).and_then(|info| info.incarnation);
        if reconcile::is_relevant(partition, log_id, &report, incarnation_of) {
            let state = term.queue.enqueue(id, partition, now);
            state.sync_with_image(partition, now);
            state.record_report(log_id, report, now);
        }
    }

    fn on_command(
        &mut self,
        id: u64,
        command: AdminCommand,
        now: Monotonic,
        effects: &mut Vec<ControllerEffect>,
    ) {
        if let AdminCommand::MoveLeader { partition, .. } = &command {
            self.evacuation.forget(*partition);
        }
        let result = match &mut self.term {
            Some(term) => term
                .commands
                .submit(id, command, &self.image, &self.settings, now),
            None => Err(not_controller()),
        };
        if result.is_err() {
            effects.push(ControllerEffect::Respond { id, result });
        }
    }

    fn on_metadata(&mut self, record: &MetadataRecord, now: Monotonic) {
        let rebalance = self.image.rebalance();
        let applied = self.image.apply(record);
        if matches!(applied, Ok(Applied::ClusterConfig)) {
            self.settings.config = self.startup_config.with_stored(self.image.config());
        }
        if let Ok(Applied::TopicCreated(_) | Applied::PartitionsAdded(_)) = &applied {
            self.evacuation.on_leaders_assigned(&[], &self.image, now);
        }
        if let Ok(Applied::Leaders(ids)) = &applied {
            self.evacuation.on_leaders_assigned(ids, &self.image, now);
        }
        if let Ok(Applied::Broker(id) | Applied::BrokerStarted(id)) = &applied {
            self.evacuation.on_broker_changed(*id, &self.image, now);
            if self.image.broker(*id).is_some_and(|broker| broker.fenced) {
                self.fenced_since.entry(*id).or_insert(now);
            } else {
                self.fenced_since.remove(id);
            }
        }
        let Some(term) = &mut self.term else { return };
        if self.image.rebalance() != rebalance {
            term.rebalancer
                .on_state_changed(self.image.rebalance(), now);
        }
        term.commands.on_metadata_changed(now);
        term.queue.complete_proposals(record, now);
        // A rejected record changed nothing. Its partitions were rescheduled above.
        if let Ok(applied) = applied {
            self.on_applied(applied, now);
        }
    }

    fn on_applied(&mut self, applied: Applied, now: Monotonic) {
        let Some(term) = &mut self.term else { return };
        match applied {
            Applied::Several(parts) => parts
                .into_iter()
                .for_each(|part| self.on_applied(part, now)),
            Applied::BrokerStarted(id) => {
                let incarnation = self.image.broker(id).and_then(|broker| broker.incarnation);
                if let Some(incarnation) = incarnation {
                    let session_ms = self.settings.session_ms;
                    term.sessions.start(id, incarnation, now, session_ms);
                }
                term.internal_topics.schedule(now);
                self.enqueue_unsettled(now);
            }
            Applied::ClusterConfig => self.enqueue_unsettled(now),
            Applied::TopicCreated(topic) => self.enqueue_topic(topic, now),
            Applied::PartitionsAdded(first) => self.enqueue_topic(first.topic, now),
            Applied::TopicDeleted(topic) => {
                for (id, _) in topic.iter() {
                    term.queue.remove(id);
                }
            }
            Applied::Elections(ids) | Applied::Leaders(ids) | Applied::Established(ids) => {
                for id in ids {
                    self.on_partition_changed(id, now);
                }
            }
            Applied::Replicas(id) => self.on_partition_changed(id, now),
            Applied::Nothing
            | Applied::FeatureLevel(_)
            | Applied::Tenant(_)
            | Applied::GroupConfig
            | Applied::Redrives(_)
            | Applied::RemoteLog(_)
            | Applied::Broker(_)
            | Applied::CoresChanged(_)
            | Applied::TopicSettings(_)
            | Applied::LogInitialized(_)
            | Applied::ProducerEpochBumped(_)
            | Applied::ProducerIds { .. } => {}
        }
    }

    /// Queues a partition that a record changed. Any proposal in flight was either applied or
    /// superseded.
    fn on_partition_changed(&mut self, id: PartitionId, now: Monotonic) {
        if let (Some(term), Some(partition)) = (&mut self.term, self.image.partition(id)) {
            let state = term.queue.enqueue(id, partition, now);
            state.next_proposal_at = now;
            state.rejected_proposals = 0;
        }
    }

    fn run_due_work(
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
            self.enqueue_unsettled(now);
        }
        let Some(term) = &mut self.term else { return };
        let view = View::new(
            &self.image,
            &term.sessions,
            &term.measured,
            &self.settings,
            now,
        );
        if let Some(sizes) = term.rebalancer.advance_model(&view) {
            term.measured.sizes = sizes;
        }
        let view = View::new(
            &self.image,
            &term.sessions,
            &term.measured,
            &self.settings,
            now,
        );
        let learners = term.queue.learner_count();
        let learners_left = self.settings.learners_max.saturating_sub(learners);
        let mut out = Decisions::new(view.occupancy(), learners_left, random_id);
        out.waiting = core::mem::take(&mut term.waiting);
        out.promotions = core::mem::take(&mut term.promotions);
        term.load.step(&view, &mut term.queue, &mut out);
        let mut settled_retry_logs = Vec::new();
        let scan_started =
            term.scan
                .step(&view, &term.load, &mut term.queue, &mut settled_retry_logs);
        if scan_started {
            out.waiting.expire(now);
            scan::update_fencing(&view, &mut out);
            term.internal_topics.schedule(now);
        }
        term.internal_topics.process_due(&view, &mut out);
        term.commands.process_due(&view, &mut term.queue, &mut out);
        self.evacuation.step(&view, &mut term.queue, &mut out);
        retry_logs::follow_sources(&settled_retry_logs, &view, &mut term.queue, &mut out);
        for id in term.queue.take_due(now) {
            let next = match (self.image.partition(id), term.queue.get_mut(id)) {
                (Some(partition), Some(state)) => state.reconcile(id, partition, &view, &mut out),
                _ => Requeue::Never,
            };
            term.queue.requeue(id, next, now);
        }
        // These come last, so that repairs get learners first.
        term.raiser.step(&view, &mut out);
        term.rebalancer.step(&view, &mut out);
        term.waiting = core::mem::take(&mut out.waiting);
        term.promotions = core::mem::take(&mut out.promotions);
        let preferred_leaders = core::mem::take(&mut out.preferred_leaders);
        term.measured.sizes.brokers = out.flush(effects);
        for (broker, has_promised) in preferred_leaders {
            term.sessions.record_election(broker, has_promised, now);
        }
    }
}
