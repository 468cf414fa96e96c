//! Broker process lifecycle: startup, registration, metadata delivery and termination.

use corelog_engine::cluster_clock::ClusterClock;
use corelog_engine::controller::{BrokerStart, initialize_log, start_broker};
use corelog_engine::core_state::CoreState;
use corelog_engine::disk::LogFile;
use corelog_engine::effect::{Effects, Event};
use corelog_engine::ids::{BrokerId, CoreIndex, IncarnationId};
use corelog_engine::invariants::CheckSchedule;
use corelog_engine::metadata::{BrokerMode, MetadataRecord};
use corelog_engine::time::Wall;

use super::broker::{Clock, Component, Core, Incarnation, Listener};
use super::delivery::is_dead_letter_topic;
use super::network::Payload;
use super::trace_format;
use super::world::{ProcessEvent, SimEvent, World};
use crate::mutants::Mutant;
use crate::violation::CheckResult;

/// Retry interval while the control plane is unreachable, in microseconds.
const RETRY_INTERVAL_US: u64 = 300_000;

impl World {
    /// Starts a process on the broker's existing disks. Its cores start after registration.
    pub(super) fn start(&mut self, id: BrokerId) {
        if self.broker(id).incarnation.is_none() && !self.broker(id).stays_down {
            self.spawn_process(id);
            let delay_us = self.rng.skewed(20_000);
            self.schedule_in_process(id, delay_us, ProcessEvent::Register);
        }
    }

    pub(super) fn spawn_process(&mut self, id: BrokerId) {
        let incarnation_id = IncarnationId(self.rng.id());
        let clock = Clock {
            base_us: self.rng.below(1 << 40),
            started_at_us: self.now_us,
            rate_ppm: self.rng.pick(&self.plan.clock_rates_ppm),
        };
        let steps_left = match self.plan.incarnation_steps {
            0 => u64::MAX,
            _ if self.in_liveness_phase => u64::MAX,
            steps => self.rng.between(1, 2 * steps),
        };
        let now_us = self.now_us;
        let broker = self.broker_mut(id);
        broker.start_count += 1;
        let incarnation = broker.start_count;
        self.record_trace(&[7, id.0.into()], || {
            format!("broker {id} starts, incarnation {incarnation}")
        });
        let cluster_clock = ClusterClock::new(id, self.broker(id).system_time(now_us), Wall(0));
        let controller = self.new_controller(id, clock.at(now_us));
        self.broker_mut(id).incarnation = Some(Incarnation {
            number: incarnation,
            id: incarnation_id,
            clock,
            cluster_clock,
            cores: Vec::new(),
            controller,
            support: Default::default(),
            steps_left,
            shutdown: None,
        });
        self.arm_timer(id, Component::Controller);
    }

    /// Registers the incarnation with the control plane and starts its cores.
    pub(super) fn register(&mut self, id: BrokerId) -> CheckResult {
        let has_time = self.poll_clocks(id);
        if !has_time || !self.can_reach_metadata_log(id) {
            self.schedule_in_process(id, RETRY_INTERVAL_US, ProcessEvent::Register);
            return Ok(());
        }
        let broker = self.broker(id);
        let Some(mut incarnation_id) = broker
            .incarnation
            .as_ref()
            .map(|incarnation| incarnation.id)
        else {
            return Ok(());
        };
        let start = BrokerStart {
            broker: id,
            incarnation: incarnation_id,
            zone: String::from(broker.zone),
            cores: broker.cores,
            addresses: Vec::new(),
        };
        let mut records = start_broker(&self.consensus.image, &start);
        if let Ok(records) = &mut records
            && self.plan.delivery.upgrade_one_in > 0
        {
            records.retain(|record| !matches!(record, MetadataRecord::FeatureLevel { .. }));
        }
        assert!(records.is_ok(), "broker registration rejected: {records:?}");
        match self
            .consensus
            .image
            .broker(id)
            .and_then(|broker| broker.incarnation)
        {
            Some(previous) if self.has_mutant(Mutant::ReusedEpoch) => incarnation_id = previous,
            _ => records
                .into_iter()
                .flatten()
                .for_each(|record| self.commit(record)),
        }
        self.reassign_directories(id);
        self.recover_deletions(id);
        let cores = self.broker(id).cores;
        for core in 0..cores {
            // The process may have been killed during an earlier core's first step.
            if self.broker(id).incarnation.is_none() {
                return Ok(());
            }
            self.start_core(id, core, incarnation_id)?;
        }
        self.schedule_in_process(id, 1, ProcessEvent::Heartbeat);
        Ok(())
    }

    fn start_core(
        &mut self,
        id: BrokerId,
        core: u16,
        incarnation_id: IncarnationId,
    ) -> CheckResult {
        let mut settings = self.plan.core.clone();
        settings.broker = id;
        settings.core = CoreIndex(core);
        settings.incarnation = incarnation_id;
        settings.floors = self.floors(id);
        settings.drives = self.drive_settings(id, core.into());
        let now = self.broker(id).now(self.now_us);
        let mut effects = Effects::new();
        let image = self.consensus.image.clone();
        let mut state = CoreState::new(settings, image, now, &mut effects);
        state.set_check_schedule(CheckSchedule::EVERY_STEP);
        let listener = Listener {
            applied_records: self.consensus.len(),
            ..Listener::default()
        };
        if let Some(incarnation) = &mut self.broker_mut(id).incarnation {
            incarnation.cores.push(Core {
                state,
                listener,
                idle_ticks: 0,
                ready_at_us: None,
                held: Vec::new(),
            });
        }
        self.apply_effects(id, core.into(), effects)?;
        let disk = &self.broker(id).disks[usize::from(core)];
        if disk.is_full && self.broker(id).drives.len() == 1 && self.rng.one_in(2) {
            let level = corelog_engine::disk::DiskLevel::Full;
            return self.step(id, core.into(), Event::disk_level(level));
        }
        Ok(())
    }

    /// Commits a metadata record and schedules its delivery to all brokers.
    pub(super) fn commit(&mut self, record: MetadataRecord) {
        self.try_commit(record);
    }

    /// Like [`World::commit`], and returns whether the record applied.
    pub(super) fn try_commit(&mut self, record: MetadataRecord) -> bool {
        // Drop cordons that were requested before the liveness phase and arrive late.
        if self.in_liveness_phase
            && matches!(
                record,
                MetadataRecord::BrokerModeChanged {
                    to: BrokerMode::Cordoned | BrokerMode::Decommissioning,
                    ..
                }
            )
        {
            return false;
        }
        self.record_trace(&[8], || {
            format!("metadata {}", trace_format::record(&record))
        });
        let moved = match record {
            MetadataRecord::CoreMoved(moved) => {
                let partition = self.consensus.image.partition(moved.partition);
                partition.and_then(|partition| Some((moved, *partition.replica_of(moved.log_id)?)))
            }
            _ => None,
        };
        if matches!(
            record,
            MetadataRecord::TopicChanged { .. } | MetadataRecord::SlotsMoved(_)
        ) {
            self.record_moved_keys();
        }
        let applied = self.consensus.commit(record);
        if applied && let Some((moved, replica)) = moved {
            self.trace.cover("move between cores");
            self.broker_mut(replica.broker).move_directory(
                moved.partition,
                [replica.core, moved.to].map(|core| core.0.into()),
            );
        }
        if applied {
            self.track_new_partitions();
        }
        for id in self.broker_ids() {
            self.schedule_metadata_for_broker(id);
        }
        applied
    }

    fn track_new_partitions(&mut self) {
        for topic in self.consensus.image.topics() {
            for (id, _) in topic.iter() {
                let settings = &topic.settings;
                let has_retention =
                    settings.retention_ms.is_some() || settings.retention_bytes.is_some();
                let is_internal = topic.internal || is_dead_letter_topic(&topic.name);
                let timestamp_type = settings.timestamp_type;
                self.ledger
                    .track_partition(id, is_internal, has_retention, timestamp_type);
                if settings.deduplication_window_ms() > 0 && !is_internal {
                    self.ledger.permit_deduplication(id);
                }
                if settings.is_compacted() && !is_internal {
                    self.ledger.permit_compaction(id);
                    self.invariants.permit_compaction(id);
                }
            }
        }
    }

    fn schedule_metadata_for_broker(&mut self, id: BrokerId) {
        for core in 0..self.broker(id).running_cores().len() {
            self.schedule_metadata(id, Component::Core(core));
        }
        self.schedule_metadata(id, Component::Controller);
    }

    /// Schedules delivery of the next metadata record to a component, unless one is already
    /// scheduled.
    pub(super) fn schedule_metadata(&mut self, id: BrokerId, component: Component) {
        let records = self.consensus.len();
        let incarnation = self.brokers[id.0 as usize - 1].incarnation.as_mut();
        let Some(listener) = incarnation.and_then(|incarnation| incarnation.listener(component))
        else {
            return;
        };
        if !listener.delivery_scheduled && listener.applied_records < records {
            listener.delivery_scheduled = true;
            let delay_us = self.network.delay_us + self.rng.skewed(self.plan.metadata_delay_us);
            self.schedule_in_process(id, delay_us, ProcessEvent::Metadata(component));
        }
    }

    /// Delivers either the next metadata record or all outstanding records to a component.
    pub(super) fn deliver_metadata(&mut self, id: BrokerId, component: Component) -> CheckResult {
        if !self.can_reach_metadata_log(id) {
            self.schedule_in_process(id, RETRY_INTERVAL_US, ProcessEvent::Metadata(component));
            return Ok(());
        }
        let deliver_all = self.rng.one_in(2);
        // The held publishes precede the record, so the checks must not count it as applied yet.
        if let Component::Core(core) = component {
            self.run_step(id, core, None)?;
        }
        loop {
            let incarnation = self.brokers[id.0 as usize - 1].incarnation.as_mut();
            let Some(listener) =
                incarnation.and_then(|incarnation| incarnation.listener(component))
            else {
                return Ok(());
            };
            listener.delivery_scheduled = false;
            let Some(record) = self.consensus.record(listener.applied_records).cloned() else {
                return Ok(());
            };
            listener.applied_records += 1;
            self.record_trace(&[9, id.0.into()], || {
                let description = trace_format::record(&record);
                format!(
                    "{} applies {description}",
                    trace_format::component(id, component)
                )
            });
            match component {
                Component::Core(core) => self.step(id, core, Event::Metadata(record))?,
                Component::Controller => self.apply_controller_metadata(id, record)?,
            }
            if !deliver_all {
                self.schedule_metadata(id, component);
                return Ok(());
            }
        }
    }

    /// Commits a core's proposal, retrying until the log is reachable or the process exits.
    pub(super) fn on_core_proposal(&mut self, id: BrokerId, record: MetadataRecord) {
        if !self.can_reach_metadata_log(id) {
            return self.schedule_in_process(
                id,
                RETRY_INTERVAL_US,
                ProcessEvent::CoreProposal(record),
            );
        }
        let records = match record {
            MetadataRecord::LogInitialized {
                partition,
                log_id,
                creator,
                proposer,
            } => initialize_log(&self.consensus.image, partition, log_id, creator, proposer)
                .unwrap_or_default(),
            other => vec![other],
        };
        records.into_iter().for_each(|record| self.commit(record));
    }

    /// Sends a session heartbeat and schedules the next one.
    pub(super) fn send_heartbeat(&mut self, id: BrokerId) {
        let Some(incarnation_id) = self
            .broker(id)
            .incarnation
            .as_ref()
            .map(|incarnation| incarnation.id)
        else {
            return;
        };
        self.poll_clocks(id);
        if let Some(to) = self.presumed_controller() {
            self.send(id, to, Payload::Heartbeat(incarnation_id));
        }
        self.schedule_in_process(id, self.plan.heartbeat_interval_us, ProcessEvent::Heartbeat);
    }

    /// Kills the process, which may lose non-durable data. Its host notifies the controller.
    pub fn kill(&mut self, id: BrokerId) {
        self.terminate(id, true);
    }

    /// Like [`World::kill`], but the controller is not notified.
    pub fn power_off(&mut self, id: BrokerId) {
        self.terminate(id, false);
    }

    fn terminate(&mut self, id: BrokerId, notify_controller: bool) {
        let Some(incarnation) = self.broker_mut(id).incarnation.take() else {
            return;
        };
        self.record_trace(&[10, id.0.into()], || {
            format!("broker {id} killed, controller notified: {notify_controller}")
        });
        let broker = &mut self.brokers[id.0 as usize - 1];
        for disk in &mut broker.disks {
            disk.crash(&mut self.rng);
            for file in disk
                .directories
                .values()
                .flat_map(|directory| directory.files.iter().flatten())
            {
                match file.0 {
                    LogFile::StagedSegment(_) => self.trace.cover("crash during a rewrite"),
                    LogFile::StagedSeal(_) => self.trace.cover("crash during a swap"),
                    _ => {}
                }
            }
        }
        broker.stopped_cleanly = false;
        broker.has_disk_pressure = false;
        self.groups.restart();
        broker.is_paused = false;
        // Deferred messages are lost with the process.
        broker.deferred.clear();
        if notify_controller && let Some(to) = self.presumed_controller() {
            self.send(id, to, Payload::ProcessExited(incarnation.id));
        }
        if self.consensus.leader == Some(id) {
            self.consensus.previous_leader = self.consensus.leader.take();
        }
        self.drop_requests_to(id);
        if !self.broker(id).stays_down {
            let delay_us = self.rng.skewed(self.plan.restart_delay_us);
            self.schedule(delay_us, SimEvent::Start(id));
        }
    }

    /// Resumes a paused process and stalled disks.
    pub(super) fn resume(&mut self, id: BrokerId) {
        let broker = self.broker_mut(id);
        broker.is_paused = false;
        broker.is_stalled = false;
        broker.has_stalled_batches = false;
        for event in std::mem::take(&mut broker.deferred) {
            let delay_us = self.rng.below(100);
            self.schedule(delay_us, event);
        }
    }
}
