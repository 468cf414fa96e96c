//! What goes wrong while a run lasts, and how it is put right again.

use corelog_engine::controller::{ControllerEvent, Wish};
use corelog_engine::disk::DiskLevel;
use corelog_engine::effect::Event;
use corelog_engine::identity::{BrokerId, PartitionId};

use super::world::{Coming, World};
use crate::sim::faults::Faults;
use crate::sim::violation::Checked;

/// Something that goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mishap {
    /// A process is killed.
    Kill,
    /// Power goes on one broker, or on all.
    PowerCut,
    /// A process stands still for a while.
    Pause,
    /// Two brokers do not hear each other.
    Cut,
    /// One does not hear the other.
    CutOneWay,
    /// A broker hears nobody, and nobody it.
    Isolation,
    /// Disks answer nothing for a while.
    StalledDisk,
    /// Disks are slow for a while.
    SlowDisk,
    /// Disks are full for a while.
    FullDisk,
    /// Disks refuse some requests for a while.
    FailingDisk,
    /// Stored bytes turn over.
    Rot,
    /// A broker comes back with empty disks.
    EmptyDisk,
    /// A broker comes back without its disks, and they come back later.
    UnmountedDisk,
    /// A wall's clock steps.
    WallStep,
    /// Another member leads the control plane.
    Office,
    /// An operator moves a leader.
    MoveLeader,
    /// An operator moves a replica.
    MoveReplica,
    /// An operator gives a partition one replica more.
    AddReplica,
    /// An operator assigns a partition to a random list of brokers.
    Reassign,
    /// An operator cordons a broker, or opens it again.
    Cordon,
    /// An operator lets everything on a broker go elsewhere.
    Decommission,
    /// A broker starts again with another number of cores.
    Cores,
    /// A zone is gone for a while.
    ZoneLoss,
}

impl Mishap {
    /// Every kind.
    pub const ALL: [Self; 23] = [
        Self::Kill,
        Self::PowerCut,
        Self::Pause,
        Self::Cut,
        Self::CutOneWay,
        Self::Isolation,
        Self::StalledDisk,
        Self::SlowDisk,
        Self::FullDisk,
        Self::FailingDisk,
        Self::Rot,
        Self::EmptyDisk,
        Self::UnmountedDisk,
        Self::WallStep,
        Self::Office,
        Self::MoveLeader,
        Self::MoveReplica,
        Self::AddReplica,
        Self::Reassign,
        Self::Cordon,
        Self::Decommission,
        Self::Cores,
        Self::ZoneLoss,
    ];
}

/// How something is put right.
#[derive(Clone, Copy, Debug)]
pub enum Remedy {
    /// One hears the other again.
    Mend(BrokerId, BrokerId),
    /// A process, or its disks, go on.
    GoOn(BrokerId),
    /// Disks are as they should be.
    SoundDisks(BrokerId),
    /// Disks that were taken out are back.
    Mount(BrokerId),
    /// A broker that was to stay down starts.
    Return(BrokerId),
}

impl World {
    /// One thing goes wrong, and another will later.
    pub(super) fn mishap(&mut self) -> Checked {
        if self.is_ending || self.plan.mishaps.is_empty() {
            return Ok(());
        }
        let after = self.chance.skewed(self.plan.mishap_us);
        self.schedule(1_000 + after, Coming::Mishap);
        let brokers = self.broker_ids();
        let id = self.chance.pick(&brokers);
        let other = self.chance.pick(&brokers);
        let until = 1 + self.chance.skewed(self.plan.trouble_us);
        let mishap = self.chance.pick(&self.plan.mishaps);
        self.note(&[21, mishap as u64, id.0.into()], || {
            format!("mishap: {mishap:?}, broker {id}, {until} us")
        });
        match mishap {
            Mishap::Kill => self.kill(id),
            Mishap::PowerCut if self.chance.one_in(3) => {
                brokers.into_iter().for_each(|id| self.cut_power(id));
            }
            Mishap::PowerCut => self.cut_power(id),
            Mishap::Pause if self.broker(id).life.is_some() => {
                self.broker_mut(id).is_paused = true;
                self.schedule(until, Coming::Remedy(Remedy::GoOn(id)));
            }
            Mishap::Cut => {
                self.cut_for(id, other, until);
                self.cut_for(other, id, until);
            }
            Mishap::CutOneWay => self.cut_for(id, other, until),
            Mishap::Isolation => self.isolate_for(id, until),
            Mishap::StalledDisk => {
                self.broker_mut(id).is_stalled = true;
                self.schedule(until, Coming::Remedy(Remedy::GoOn(id)));
            }
            Mishap::SlowDisk => {
                self.broker_mut(id).disk_slowness = self.chance.pick(&[5, 50]);
                self.schedule(until, Coming::Remedy(Remedy::SoundDisks(id)));
            }
            Mishap::FullDisk => {
                self.broker_mut(id)
                    .disks
                    .iter_mut()
                    .for_each(|disk| disk.is_full = true);
                self.schedule(until, Coming::Remedy(Remedy::SoundDisks(id)));
                if self.chance.one_in(2) {
                    self.tell_level(id, DiskLevel::Full)?;
                }
            }
            Mishap::FailingDisk => {
                for disk in &mut self.broker_mut(id).disks {
                    disk.faults.failed_one_in = 30;
                }
                self.schedule(until, Coming::Remedy(Remedy::SoundDisks(id)));
            }
            Mishap::Rot => {
                self.rot_somewhere();
            }
            Mishap::EmptyDisk if self.may_lose(&[id]) => {
                self.cut_power(id);
                self.empty_disks(id);
            }
            Mishap::UnmountedDisk if self.may_lose(&[id]) => {
                self.cut_power(id);
                self.unmount(id);
                self.schedule(until, Coming::Remedy(Remedy::Mount(id)));
            }
            Mishap::WallStep => {
                let step = self.chance.skewed(400 * 24 * 3_600_000) as i64;
                self.broker_mut(id).wall_off_ms = if self.chance.one_in(2) { step } else { -step };
            }
            Mishap::Office => self.move_office(),
            Mishap::MoveLeader => self.wish_for_leader(id)?,
            Mishap::MoveReplica => self.wish_for_move(id)?,
            Mishap::AddReplica => {
                let partition = self.any_partition_id();
                self.wish(Wish::AddReplica { partition, to: id })?;
            }
            Mishap::Reassign => self.reassign_randomly(id)?,
            Mishap::Cordon => {
                let cordoned = self.chance.one_in(2);
                self.wish(Wish::Cordon {
                    broker: id,
                    cordoned,
                })?;
            }
            Mishap::Decommission => self.wish(Wish::Decommission(id))?,
            Mishap::Cores => {
                self.broker_mut(id).cores = self.chance.pick(&[1, 2, 3]);
                self.kill(id);
            }
            Mishap::ZoneLoss => self.lose_zone(id, until),
            Mishap::Pause | Mishap::EmptyDisk | Mishap::UnmountedDisk => {}
        }
        Ok(())
    }

    fn cut_for(&mut self, from: BrokerId, to: BrokerId, until: u64) {
        self.network.cut(from, to);
        self.schedule(until, Coming::Remedy(Remedy::Mend(from, to)));
    }

    /// Nobody hears the broker, and it hears nobody, for so long.
    fn isolate_for(&mut self, id: BrokerId, until: u64) {
        for other in self.broker_ids() {
            self.cut_for(id, other, until);
            self.cut_for(other, id, until);
        }
    }

    fn lose_zone(&mut self, id: BrokerId, until: u64) {
        let zone = self.broker(id).zone;
        for id in self.broker_ids() {
            if self.broker(id).zone == zone {
                self.broker_mut(id).stays_down = true;
                self.cut_power(id);
                self.schedule(until, Coming::Remedy(Remedy::Return(id)));
            }
        }
    }

    fn tell_level(&mut self, id: BrokerId, level: DiskLevel) -> Checked {
        let cores = self
            .broker(id)
            .life
            .as_ref()
            .map_or(0, |life| life.cores.len());
        (0..cores).try_for_each(|core| self.step(id, core, Event::DiskLevel(level)))
    }

    pub(super) fn remedy(&mut self, remedy: Remedy) -> Checked {
        self.note(&[22], || format!("remedy: {remedy:?}"));
        match remedy {
            Remedy::Mend(from, to) => self.network.mend(from, to),
            Remedy::GoOn(id) => self.go_on(id),
            Remedy::SoundDisks(id) => return self.mend_disks(id),
            // What the broker has kept since is gone then, so this is one more loss.
            Remedy::Mount(id)
                if self.broker(id).shelf.is_some() && !self.is_ending && self.may_lose(&[id]) =>
            {
                self.cut_power(id);
                self.mount(id);
            }
            Remedy::Mount(_) => {}
            Remedy::Return(id) => {
                self.broker_mut(id).stays_down = false;
                self.schedule(1, Coming::Start(id));
            }
        }
        Ok(())
    }

    /// Disks are as they should be.
    pub(super) fn mend_disks(&mut self, id: BrokerId) -> Checked {
        let broker = self.broker_mut(id);
        broker.disk_slowness = 1;
        for disk in &mut broker.disks {
            disk.is_full = false;
            disk.faults = Faults::default();
        }
        self.tell_level(id, DiskLevel::Normal)
    }

    fn any_partition_id(&mut self) -> PartitionId {
        let partitions = self.consensus.image.partitions();
        let partitions: Vec<PartitionId> = partitions.map(|(id, _)| id).collect();
        self.chance.pick(&partitions)
    }

    fn reassign_randomly(&mut self, first: BrokerId) -> Checked {
        let partition = self.any_partition_id();
        let mut replicas = vec![first];
        for id in self.broker_ids() {
            let is_free = replicas
                .iter()
                .all(|other| self.broker(*other).zone != self.broker(id).zone);
            if is_free && !self.chance.one_in(3) {
                replicas.push(id);
            }
        }
        self.wish(Wish::Reassign {
            partition,
            replicas,
        })
    }

    fn wish_for_leader(&mut self, to: BrokerId) -> Checked {
        let partition = self.any_partition_id();
        self.wish(Wish::MoveLeader { partition, to })
    }

    /// The replica of a partition goes to a broker that has none, in the same zone.
    fn wish_for_move(&mut self, from: BrokerId) -> Checked {
        let partition = self.any_partition_id();
        let zone = self.broker(from).zone;
        let known = self.consensus.image.partition(partition);
        let is_free = |id: BrokerId| known.is_some_and(|known| known.replica_on(id).is_none());
        let others = self.brokers.iter().filter(|broker| broker.zone == zone);
        let to = others.map(|broker| broker.id).find(|id| is_free(*id));
        match to {
            Some(to) if !is_free(from) => self.wish(Wish::MoveReplica {
                partition,
                from,
                to,
            }),
            _ => Ok(()),
        }
    }

    /// An operator wishes something of whoever leads the control plane.
    pub(super) fn wish(&mut self, wish: Wish) -> Checked {
        let Some(to) = self.believed_controller() else {
            return Ok(());
        };
        self.last_request += 1;
        let id = self.last_request;
        self.note(&[23, id], || format!("wish {id} to {to}: {wish:?}"));
        self.step_controller(to, ControllerEvent::Wish { id, wish })
    }
}
