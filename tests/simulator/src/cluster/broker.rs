//! A simulated broker: its disks, clocks and running process.

use corelog_engine::cluster_clock::ClusterClock;
use corelog_engine::controller::Controller;
use corelog_engine::core_state::CoreState;
use corelog_engine::disk::OperationId;
use corelog_engine::drive::{DriveState, DriveStatus};
use corelog_engine::effect::Event;
use corelog_engine::ids::{BrokerId, IncarnationId, LogId, PartitionId};
use corelog_engine::partition::Replica;
use corelog_engine::time::{Monotonic, Now, Wall};

use super::shutdown::Shutdown;
use super::support::Support;
use super::world::SimEvent;
use crate::volume::Volume;

/// Initial wall-clock time, in milliseconds since the Unix epoch.
pub(super) const WALL_BASE_MS: i64 = 1_700_000_000_000;

/// A part of a broker process that receives metadata records and timer ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    /// The core with this index.
    Core(usize),
    /// The controller.
    Controller,
}

/// The monotonic clock of a process, with an arbitrary origin and constant drift.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// Clock reading at process start.
    pub base_us: u64,
    /// Simulation time at process start.
    pub started_at_us: u64,
    /// Clock microseconds per million microseconds of simulation time.
    pub rate_ppm: u64,
}

impl Clock {
    /// Returns the clock reading at the given simulation time.
    pub fn at(&self, sim_us: u64) -> u64 {
        self.base_us + (sim_us - self.started_at_us) * self.rate_ppm / 1_000_000
    }

    /// Returns the simulation time remaining until the clock reads `target_us`.
    fn time_until(&self, target_us: u64, sim_us: u64) -> u64 {
        let remaining_us = target_us.saturating_sub(self.at(sim_us));
        // Rounded up: a timer that fires early would fire again.
        u64::try_from(u128::from(remaining_us) * 1_000_000 / u128::from(self.rate_ppm) + 1)
            .unwrap_or(u64::MAX)
    }
}

/// The metadata position and timer of a [`Component`].
#[derive(Debug, Default)]
pub struct Listener {
    /// Number of metadata records applied.
    pub applied_records: usize,
    /// Whether delivery of the next record is scheduled.
    pub delivery_scheduled: bool,
    /// Simulation time of the next tick, if one is scheduled.
    pub tick_at_us: Option<u64>,
}

/// One core of a process.
#[derive(Debug)]
pub struct Core {
    /// The engine state.
    pub state: CoreState,
    /// Metadata position and timer.
    pub listener: Listener,
    /// Number of consecutive ticks that produced no effects.
    pub idle_ticks: u32,
    /// Simulation time at which the core last became ready, after its start or after reopening a log.
    pub ready_at_us: Option<u64>,
    /// Publishes and peer messages that wait for a common step.
    pub held: Vec<Event>,
}

/// The active or standby controller of a process.
#[derive(Debug)]
pub struct ControllerDriver {
    /// The engine state.
    pub state: Controller,
    /// Metadata position and timer.
    pub listener: Listener,
    /// Whether it considers itself the active controller. May be stale.
    pub is_active: bool,
}

/// A broker process, from start to exit.
#[derive(Debug)]
pub struct Incarnation {
    /// Sequence number among the broker's incarnations, starting at 1.
    pub number: u64,
    /// The ID registered with the control plane.
    pub id: IncarnationId,
    /// The monotonic clock.
    pub clock: Clock,
    /// Its estimate of the cluster time.
    pub cluster_clock: ClusterClock,
    /// The cores. Empty until the incarnation is registered.
    pub cores: Vec<Core>,
    /// The controller.
    pub controller: ControllerDriver,
    /// The state outside the cores and the controller.
    pub support: Support,
    /// Core steps remaining until the process crashes or begins to shut down.
    pub steps_left: u64,
    /// The clean shutdown in progress, if any.
    pub shutdown: Option<Shutdown>,
}

/// A simulated broker.
#[derive(Debug)]
pub struct Broker {
    /// Broker ID.
    pub id: BrokerId,
    /// Availability zone.
    pub zone: &'static str,
    /// Core count of the next incarnation.
    pub cores: u16,
    /// The data directory, split into one volume per core.
    pub disks: Vec<Volume>,
    /// The drives. Each directory of a volume is on one of them.
    pub drives: Vec<DriveStatus>,
    /// Unmounted disks that may be mounted again.
    pub unmounted_disks: Option<Vec<Volume>>,
    /// The running process, if any.
    pub incarnation: Option<Incarnation>,
    /// Number of process starts.
    pub start_count: u64,
    /// Whether the previous incarnation stopped all its logs cleanly.
    pub stopped_cleanly: bool,
    /// Wall-clock offset from simulation time, in milliseconds.
    pub wall_offset_ms: i64,
    /// Whether the process is paused, which defers its events.
    pub is_paused: bool,
    /// Whether all disk operations are stalled.
    pub is_stalled: bool,
    /// Whether segment writes are stalled. Other operations still complete.
    pub has_stalled_batches: bool,
    /// Whether the cores consider the disk full, although writes succeed.
    pub has_disk_pressure: bool,
    /// The fault for which the broker should be demoted.
    pub sickness: Option<super::sickness::Sickness>,
    /// Disk latency multiplier.
    pub disk_slowdown: u64,
    /// Whether automatic restart is disabled.
    pub stays_down: bool,
    /// Events deferred until a pause or stall ends.
    pub deferred: Vec<SimEvent>,
}

impl Broker {
    /// Creates a stopped broker with empty disks.
    pub fn new(id: BrokerId, zone: &'static str, cores: u16) -> Self {
        Self {
            id,
            zone,
            cores,
            disks: (0..cores).map(|_| Volume::default()).collect(),
            drives: vec![DriveStatus::default()],
            unmounted_disks: None,
            incarnation: None,
            start_count: 0,
            stopped_cleanly: false,
            wall_offset_ms: 0,
            is_paused: false,
            is_stalled: false,
            has_stalled_batches: false,
            has_disk_pressure: false,
            sickness: None,
            disk_slowdown: 1,
            stays_down: false,
            deferred: Vec::new(),
        }
    }

    /// The system clock at the given simulation time, with a monotonic clock that does not drift. The cluster time is derived
    /// from these, so that the checkers of delays and deadlines need no margin.
    pub(super) fn system_time(&self, sim_us: u64) -> Now {
        let monotonic = Monotonic(sim_us);
        let wall = Wall::at_offset(monotonic, WALL_BASE_MS + self.wall_offset_ms);
        Now::new(monotonic, wall)
    }

    /// The time that the broker's cores get at the given simulation time.
    pub fn now(&self, sim_us: u64) -> Now {
        let system = self.system_time(sim_us);
        let Some(incarnation) = &self.incarnation else {
            return system;
        };
        let time = incarnation.cluster_clock.time();
        Now {
            monotonic: Monotonic(incarnation.clock.at(sim_us)),
            ..time.map_or(system, |time| time.correct(system))
        }
    }

    /// Moves each partition directory to the disk of its owning core and drops directories without
    /// an owner.
    pub fn assign_directories(
        &mut self,
        cores: usize,
        core_of: impl Fn(PartitionId) -> Option<usize>,
    ) {
        let mut corrupted = Vec::new();
        let mut directories = Vec::new();
        for disk in &mut self.disks {
            disk.replay_journal();
            corrupted.extend(std::mem::take(&mut disk.corrupted));
            directories.extend(std::mem::take(&mut disk.directories));
        }
        let faults = self.disks[0].faults;
        let is_full = self.disks[0].is_full;
        self.disks.truncate(cores);
        while self.disks.len() < cores {
            let mut disk = Volume::default();
            disk.faults = faults;
            disk.is_full = is_full;
            self.disks.push(disk);
        }
        for partition in corrupted {
            if let Some(core) = core_of(partition) {
                self.disks[core].corrupted.insert(partition);
            }
        }
        for (partition, files) in directories {
            if let Some(core) = core_of(partition) {
                self.disks[core].directories.insert(partition, files);
            }
        }
    }

    /// Moves a partition's directory between the disks of two running cores. A stopped process does so when it starts.
    ///
    /// # Panics
    /// If the first core could still write to the directory.
    pub fn move_directory(&mut self, partition: PartitionId, cores: [usize; 2]) {
        if self.running_cores().is_empty() {
            return;
        }
        let [from, to] = self
            .disks
            .get_disjoint_mut(cores)
            .expect("a replica moves to another core");
        assert!(
            from.journal()
                .writes
                .keys()
                .all(|write| write.partition != partition),
            "{partition} moved to another core with records in the journal"
        );
        if let Some(directory) = from.directories.remove(&partition) {
            assert!(
                directory.pending.is_empty(),
                "{partition} moved to another core with I/O in flight"
            );
            to.directories.insert(partition, directory);
        }
        to.corrupted.extend(from.corrupted.take(&partition));
        to.failed_partitions
            .extend(from.failed_partitions.get(&partition));
    }

    /// Whether another core of this broker also has a directory for the partition.
    pub fn shares_directory(&self, core: usize, partition: PartitionId) -> bool {
        let mut disks = self.disks.iter().enumerate();
        disks.any(|(other, disk)| other != core && disk.files(partition).is_some())
    }

    /// Returns the running cores.
    pub fn running_cores(&self) -> &[Core] {
        self.incarnation
            .as_ref()
            .map_or(&[], |incarnation| &incarnation.cores)
    }

    /// Whether the process is running and not paused.
    pub fn is_up(&self) -> bool {
        self.incarnation.is_some() && !self.is_paused
    }

    /// Whether a stall blocks this disk operation.
    pub fn is_operation_stalled(&self, core: usize, operation: OperationId) -> bool {
        let drive = self.disks[core].drive_of(operation);
        self.is_stalled
            || drive.is_some_and(|drive| self.drives[drive.get()].state == DriveState::Stalled)
            || (self.has_stalled_batches && self.disks[core].is_writing_batches(operation))
    }

    /// Returns the owning core, replica and disk of a partition. While an old replica is being
    /// removed there may be two; this returns the first.
    pub fn replica(&self, partition: PartitionId) -> Option<(usize, &Replica, &Volume)> {
        self.find_replica(partition, |_| true)
    }

    /// Returns the replica with this log ID, even if it has been replaced.
    pub fn replica_with_log(&self, partition: PartitionId, log_id: LogId) -> Option<&Replica> {
        let found = self.find_replica(partition, |replica| replica.log().log_id() == log_id);
        found.map(|(_, replica, _)| replica)
    }

    fn find_replica(
        &self,
        partition: PartitionId,
        predicate: impl Fn(&Replica) -> bool,
    ) -> Option<(usize, &Replica, &Volume)> {
        let cores = &self.incarnation.as_ref()?.cores;
        cores.iter().enumerate().find_map(|(core, owner)| {
            let mut replicas = owner.state.replicas();
            let replica =
                replicas.find(|replica| replica.partition() == partition && predicate(replica))?;
            // The old core keeps a moved replica until it has applied the record.
            (!self.shares_directory(core, partition)).then_some((core, replica, &self.disks[core]))
        })
    }
}

impl Incarnation {
    /// Returns the component's listener, or `None` if the core does not exist.
    pub fn listener(&mut self, component: Component) -> Option<&mut Listener> {
        match component {
            Component::Core(core) => self.cores.get_mut(core).map(|core| &mut core.listener),
            Component::Controller => Some(&mut self.controller.listener),
        }
    }

    /// Returns the simulation time until the component's next timer, in microseconds, or `None` if
    /// it has no timer.
    pub fn next_wake_in(&self, component: Component, sim_us: u64) -> Option<u64> {
        let wake = match component {
            Component::Core(core) => self.cores.get(core).map(|core| core.state.next_wake()),
            Component::Controller => self.controller.state.next_wake(),
        };
        Some(self.clock.time_until(wake?.0, sim_us))
    }
}
