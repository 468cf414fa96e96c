//! Fault injection and the scheduled recovery from each fault.

use corelog_engine::controller::{AdminCommand, ControllerEvent};
use corelog_engine::disk::DiskLevel;
use corelog_engine::drive::DriveIndex;
use corelog_engine::effect::Event;
use corelog_engine::ids::{BrokerId, CoreIndex, PartitionId};
use corelog_engine::partition::protocol::ControlRequest;

use super::world::{SimEvent, World};
use crate::mutants::Mutant;
use crate::violation::CheckResult;

/// An injected fault or disruptive admin operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A process is killed.
    Kill,
    /// One broker or all brokers lose power.
    PowerLoss,
    /// A process is paused temporarily.
    Pause,
    /// The link between two brokers fails in both directions.
    NetworkPartition,
    /// The link between two brokers fails in one direction.
    OneWayPartition,
    /// A broker is partitioned from all others.
    Isolation,
    /// Disk operations stall temporarily.
    StalledDisk,
    /// Disks are slow for a while.
    SlowDisk,
    /// Disks are full for a while.
    FullDisk,
    /// Disks have only their reserved space left for a while.
    DiskPressure,
    /// Some disk operations fail for a while.
    FailingDisk,
    /// Stored data is corrupted.
    Corruption,
    /// A broker restarts with empty disks.
    WipedDisk,
    /// A broker restarts without its disks, which are remounted later.
    UnmountedDisk,
    /// The wall clock of any broker steps forward or backward, so that a majority can be wrong.
    ClockStep,
    /// The wall clock of one broker becomes wrong by minutes to months, or is corrected. Nothing may depend on it.
    WrongClock,
    /// Another broker becomes the controller.
    ControllerFailover,
    /// An operator moves a leader.
    MoveLeader,
    /// An operator moves a replica.
    MoveReplica,
    /// An operator adds a replica to a partition.
    AddReplica,
    /// An operator assigns a partition to a random list of brokers.
    Reassign,
    /// An operator starts or cancels a rebalance.
    Rebalance,
    /// An operator cordons a broker, or cancels its cordon or decommission.
    Cordon,
    /// An operator drains a broker, or cancels its drain.
    Drain,
    /// A broker announces its shutdown, and exits whether or not its leaders have moved.
    PlannedRestart,
    /// An operator sets or removes the pool of a broker.
    SetPool,
    /// An operator changes a rate limit of the cluster or of a broker.
    ChangeRateLimit,
    /// An operator decommissions a broker.
    Decommission,
    /// A broker restarts with a random core count.
    CoreCountChange,
    /// All brokers in a zone are down temporarily.
    ZoneLoss,
    /// The only copy of some data is corrupted.
    UnrecoverableCorruption,
    /// A topic is deleted, recreated, expanded or reconfigured.
    AlterTopic,
    /// The object store fails all requests for a while.
    StoreOutage,
    /// A broker has a hung or slow disk, stalls or packet loss, for long enough to be demoted.
    SickBroker,
    /// One of several drives fails, hangs, fills up or is drained.
    Drive,
}

impl Fault {
    /// The fault types of a cluster with several brokers.
    pub const REPLICATED: [Self; 30] = [
        Self::Kill,
        Self::PowerLoss,
        Self::Pause,
        Self::NetworkPartition,
        Self::OneWayPartition,
        Self::Isolation,
        Self::StalledDisk,
        Self::SlowDisk,
        Self::FullDisk,
        Self::FailingDisk,
        Self::Corruption,
        Self::WipedDisk,
        Self::UnmountedDisk,
        Self::ClockStep,
        Self::WrongClock,
        Self::ControllerFailover,
        Self::MoveLeader,
        Self::MoveReplica,
        Self::AddReplica,
        Self::Reassign,
        Self::Rebalance,
        Self::Cordon,
        Self::Drain,
        Self::PlannedRestart,
        Self::SetPool,
        Self::ChangeRateLimit,
        Self::Decommission,
        Self::CoreCountChange,
        Self::ZoneLoss,
        Self::SickBroker,
    ];
}

/// An action that ends a fault.
#[derive(Clone, Copy, Debug)]
pub enum Recovery {
    /// Restores the link from the first broker to the second.
    Reconnect(BrokerId, BrokerId),
    /// Resumes a paused process or stalled disks.
    Resume(BrokerId),
    /// Clears slow, full and failing disk conditions.
    ClearDiskFaults(BrokerId),
    /// Ends a sickness.
    Cure(BrokerId),
    /// Ends the fault of a drive.
    Drive(BrokerId, DriveIndex),
    /// Remounts unmounted disks.
    Mount(BrokerId),
    /// Starts a broker that was kept down.
    Restart(BrokerId),
}

impl World {
    /// Injects a random fault and schedules the next one.
    pub(super) fn inject_fault(&mut self) -> CheckResult {
        if self.in_liveness_phase || self.plan.faults.is_empty() {
            return Ok(());
        }
        let delay_us = self.rng.skewed(self.plan.fault_interval_us);
        self.schedule(1_000 + delay_us, SimEvent::Fault);
        if !self.plan.is_standalone() && self.rng.one_in(2) {
            self.move_random_replica_to_core()?;
        }
        let fault = self.rng.pick(&self.plan.faults);
        self.inject(fault)
    }

    /// Sends the request with which the controller balances cores, regardless of the replica's state.
    fn move_random_replica_to_core(&mut self) -> CheckResult {
        let Some(partition) = self.random_partition_id() else {
            return Ok(());
        };
        let id = self.rng.pick(&self.broker_ids());
        let to = CoreIndex(self.rng.below(self.broker(id).cores.into()) as u16);
        match self.consensus.image.replica(partition, id) {
            Some(replica) if self.broker(id).is_up() => {
                let event = Event::Control(partition, ControlRequest::MoveToCore(to));
                self.step(id, replica.core.0.into(), event)
            }
            _ => Ok(()),
        }
    }

    /// Injects a fault into a random broker for a random duration.
    pub(super) fn inject(&mut self, fault: Fault) -> CheckResult {
        let brokers = self.broker_ids();
        let id = self.rng.pick(&brokers);
        let other = self.rng.pick(&brokers);
        let duration_us = 1 + self.rng.skewed(self.plan.fault_duration_us);
        self.record_trace(&[21, fault as u64, id.0.into()], || {
            format!("fault: {fault:?}, broker {id}, {duration_us} us")
        });
        match fault {
            Fault::Kill => self.kill(id),
            Fault::Drive => self.inject_random_drive_fault(id, duration_us)?,
            Fault::PowerLoss if self.rng.one_in(3) => {
                brokers.into_iter().for_each(|id| self.power_off(id));
            }
            Fault::PowerLoss => self.power_off(id),
            Fault::Pause if self.broker(id).incarnation.is_some() => {
                self.broker_mut(id).is_paused = true;
                self.schedule(duration_us, SimEvent::Recovery(Recovery::Resume(id)));
            }
            Fault::NetworkPartition => {
                self.disconnect_for(id, other, duration_us);
                self.disconnect_for(other, id, duration_us);
            }
            Fault::OneWayPartition => self.disconnect_for(id, other, duration_us),
            Fault::Isolation => self.isolate_for(id, duration_us),
            Fault::StalledDisk => {
                self.broker_mut(id).is_stalled = true;
                self.schedule(duration_us, SimEvent::Recovery(Recovery::Resume(id)));
            }
            Fault::SlowDisk => {
                self.broker_mut(id).disk_slowdown = self.rng.pick(&[5, 50]);
                self.schedule(
                    duration_us,
                    SimEvent::Recovery(Recovery::ClearDiskFaults(id)),
                );
            }
            Fault::FullDisk if self.broker(id).disks[0].is_full => {}
            Fault::FullDisk => {
                self.broker_mut(id)
                    .disks
                    .iter_mut()
                    .for_each(|disk| disk.is_full = true);
                self.schedule(
                    duration_us,
                    SimEvent::Recovery(Recovery::ClearDiskFaults(id)),
                );
                if self.rng.one_in(2) {
                    self.report_disk_level(id, DiskLevel::Full)?;
                }
            }
            Fault::DiskPressure => {
                self.broker_mut(id).has_disk_pressure = true;
                self.schedule(
                    duration_us,
                    SimEvent::Recovery(Recovery::ClearDiskFaults(id)),
                );
                self.report_disk_level(id, DiskLevel::Full)?;
            }
            Fault::FailingDisk => {
                for disk in &mut self.broker_mut(id).disks {
                    disk.faults.failed_one_in = 30;
                }
                self.schedule(
                    duration_us,
                    SimEvent::Recovery(Recovery::ClearDiskFaults(id)),
                );
            }
            Fault::Corruption => {
                self.corrupt_random_replica();
            }
            Fault::WipedDisk if self.may_lose(&[id]) => {
                self.power_off(id);
                self.wipe_disks(id);
            }
            Fault::UnmountedDisk if self.may_lose(&[id]) => {
                self.power_off(id);
                self.unmount(id);
                self.schedule(duration_us, SimEvent::Recovery(Recovery::Mount(id)));
            }
            Fault::ClockStep => {
                let offset_ms =
                    self.rng.skewed(self.plan.clock_step_ms) as i64 * self.rng.pick(&[1, -1]);
                self.wall_lead_ms_max = self.wall_lead_ms_max.max(offset_ms.max(0) as u64);
                let previous_ms =
                    std::mem::replace(&mut self.broker_mut(id).wall_offset_ms, offset_ms);
                if self.has_mutant(Mutant::NonMonotonicClock)
                    && let Some(incarnation) = &mut self.broker_mut(id).incarnation
                {
                    let base_us = &mut incarnation.clock.base_us;
                    *base_us = base_us.saturating_add_signed((offset_ms - previous_ms) * 1_000);
                }
            }
            Fault::WrongClock => self.set_wrong_clock(id),
            Fault::UnrecoverableCorruption => {
                let disks = &mut self.brokers[id.0 as usize - 1].disks;
                let core = self.rng.below(disks.len() as u64) as usize;
                disks[core].corrupt_matching(&mut self.rng, |_| true);
                self.track_unrecoverable_corruption();
            }
            Fault::AlterTopic => self.alter_random_topic(),
            Fault::StoreOutage => self.start_store_outage(duration_us),
            Fault::ControllerFailover => self.fail_over_controller(),
            Fault::MoveLeader => self.request_leader_move(id)?,
            Fault::MoveReplica => self.request_replica_move(id)?,
            Fault::AddReplica => {
                let Some(partition) = self.random_partition_id() else {
                    return Ok(());
                };
                self.submit_command(AdminCommand::AddReplica { partition, to: id })?;
            }
            Fault::Rebalance => {
                let command = if self.rng.one_in(4) {
                    AdminCommand::CancelRebalance
                } else {
                    AdminCommand::Rebalance
                };
                self.submit_command(command)?;
            }
            Fault::Reassign => self.reassign_randomly(id)?,
            Fault::Cordon => {
                let cordoned = self.rng.one_in(2);
                let registered = self.consensus.image.broker(id);
                let command = match registered {
                    Some(broker) if broker.is_decommissioning() && !cordoned => {
                        AdminCommand::CancelDecommission(id)
                    }
                    _ => AdminCommand::Cordon {
                        broker: id,
                        cordoned,
                    },
                };
                self.submit_command(command)?;
            }
            Fault::Drain => {
                let broker = id;
                let drained = self.rng.one_in(2);
                self.submit_command(AdminCommand::Drain { broker, drained })?;
            }
            Fault::PlannedRestart => {
                self.announce_stop(id);
                let steps = self.rng.between(1, 2_000);
                if let Some(incarnation) = &mut self.broker_mut(id).incarnation {
                    incarnation.steps_left = incarnation.steps_left.min(steps);
                }
            }
            Fault::ChangeRateLimit => self.change_rate_limit(id),
            Fault::SetPool => {
                let pool = self.rng.one_in(2).then(|| "dedicated".into());
                self.submit_command(AdminCommand::SetPool { broker: id, pool })?;
            }
            Fault::Decommission => self.submit_command(AdminCommand::Decommission(id))?,
            Fault::CoreCountChange => {
                self.broker_mut(id).cores = self.rng.pick(&[1, 2, 3]);
                self.kill(id);
            }
            Fault::SickBroker => {
                if self.brokers.iter().all(|broker| broker.sickness.is_none()) {
                    let sickness = self.rng.pick(&super::sickness::SICKNESSES);
                    self.sicken(id, sickness);
                    self.schedule(
                        6_000_000 + duration_us,
                        SimEvent::Recovery(Recovery::Cure(id)),
                    );
                }
            }
            Fault::ZoneLoss => self.lose_zone(id, duration_us),
            Fault::Pause | Fault::WipedDisk | Fault::UnmountedDisk => {}
        }
        Ok(())
    }

    pub(super) fn disconnect_for(&mut self, from: BrokerId, to: BrokerId, duration_us: u64) {
        self.network.disconnect(from, to);
        self.schedule(
            duration_us,
            SimEvent::Recovery(Recovery::Reconnect(from, to)),
        );
    }

    /// Partitions the broker from all others for `duration_us`.
    fn isolate_for(&mut self, id: BrokerId, duration_us: u64) {
        for other in self.broker_ids() {
            self.disconnect_for(id, other, duration_us);
            self.disconnect_for(other, id, duration_us);
        }
    }

    fn lose_zone(&mut self, id: BrokerId, duration_us: u64) {
        let zone = self.broker(id).zone;
        for id in self.broker_ids() {
            if self.broker(id).zone == zone {
                self.broker_mut(id).stays_down = true;
                self.power_off(id);
                self.schedule(duration_us, SimEvent::Recovery(Recovery::Restart(id)));
            }
        }
    }

    pub(super) fn report_disk_level(&mut self, id: BrokerId, level: DiskLevel) -> CheckResult {
        let limit_bytes = match level {
            DiskLevel::Full => 0,
            _ => self.plan.core.preallocation.limit_bytes,
        };
        for drive in DriveIndex::all(self.broker(id).drives.len()) {
            let mut status = self.broker(id).drives[drive.get()];
            status.level = status.level.max(level);
            status.preallocation_bytes = Some(limit_bytes);
            self.step_cores(id, || Event::Drive(drive, status))?;
        }
        Ok(())
    }

    pub(super) fn recover(&mut self, recovery: Recovery) -> CheckResult {
        self.record_trace(&[22], || format!("recovery: {recovery:?}"));
        match recovery {
            Recovery::Reconnect(from, to) => self.network.reconnect(from, to),
            Recovery::Cure(id) => self.cure(id),
            Recovery::Drive(id, drive) => return self.repair_drive(id, drive),
            Recovery::Resume(id) => self.resume(id),
            Recovery::ClearDiskFaults(id) => return self.clear_disk_faults(id),
            // Remounting discards all data written since the unmount, so it counts as another loss.
            Recovery::Mount(id)
                if self.broker(id).unmounted_disks.is_some()
                    && !self.in_liveness_phase
                    && self.may_lose(&[id]) =>
            {
                self.power_off(id);
                self.mount(id);
            }
            Recovery::Mount(_) => {}
            Recovery::Restart(id) => {
                self.broker_mut(id).stays_down = false;
                self.schedule(1, SimEvent::Start(id));
            }
        }
        Ok(())
    }

    /// Clears the broker's slow, full and failing disk conditions.
    pub(super) fn clear_disk_faults(&mut self, id: BrokerId) -> CheckResult {
        let faults = self.plan.disk_faults;
        let broker = self.broker_mut(id);
        broker.disk_slowdown = 1;
        broker.has_disk_pressure = false;
        for disk in &mut broker.disks {
            disk.is_full = false;
            disk.faults = faults;
        }
        self.report_disk_level(id, DiskLevel::Normal)
    }

    /// Returns `None` while all topics are deleted.
    fn random_partition_id(&mut self) -> Option<PartitionId> {
        let partitions = self.consensus.image.partitions();
        let partitions: Vec<PartitionId> = partitions.map(|(id, _)| id).collect();
        (!partitions.is_empty()).then(|| self.rng.pick(&partitions))
    }

    fn reassign_randomly(&mut self, first: BrokerId) -> CheckResult {
        let Some(partition) = self.random_partition_id() else {
            return Ok(());
        };
        let mut replicas = vec![first];
        for id in self.broker_ids() {
            let is_free = replicas
                .iter()
                .all(|other| self.broker(*other).zone != self.broker(id).zone);
            if is_free && !self.rng.one_in(3) {
                replicas.push(id);
            }
        }
        self.submit_command(AdminCommand::Reassign {
            partition,
            replicas,
            lowers_durability: false,
        })
    }

    fn request_leader_move(&mut self, to: BrokerId) -> CheckResult {
        let Some(partition) = self.random_partition_id() else {
            return Ok(());
        };
        self.submit_command(AdminCommand::MoveLeader { partition, to })
    }

    /// Requests that a random partition's replica on `from` move to another broker in the same
    /// zone.
    fn request_replica_move(&mut self, from: BrokerId) -> CheckResult {
        let Some(partition) = self.random_partition_id() else {
            return Ok(());
        };
        let zone = self.broker(from).zone;
        let metadata = self.consensus.image.partition(partition);
        let is_free =
            |id: BrokerId| metadata.is_some_and(|metadata| metadata.replica_on(id).is_none());
        let others = self.brokers.iter().filter(|broker| broker.zone == zone);
        let to = others.map(|broker| broker.id).find(|id| is_free(*id));
        match to {
            Some(to) if !is_free(from) => self.submit_command(AdminCommand::MoveReplica {
                partition,
                from,
                to,
            }),
            _ => Ok(()),
        }
    }

    /// Submits an admin command to the presumed controller.
    pub(super) fn submit_command(&mut self, command: AdminCommand) -> CheckResult {
        let Some(to) = self.presumed_controller() else {
            return Ok(());
        };
        self.last_request += 1;
        let id = self.last_request;
        self.record_trace(&[23, id], || {
            format!("admin command {id} to controller {to}: {command:?}")
        });
        self.step_controller(to, ControllerEvent::Command { id, command })
    }
}
