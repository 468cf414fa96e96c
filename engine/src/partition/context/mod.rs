//! The inputs and resources that the replicas of a core share during a step, with each other and with the layers above.

mod counters;
mod effect;
mod settings;

use alloc::vec::Vec;

use crate::admission::ByteBudget;
use crate::disk::DiskLevel;
use crate::disk_space::NearlyLowDrive;
use crate::drive::{DriveIndex, DriveState, DriveStatus};
use crate::ids::{BrokerId, PartitionId, RequestId};
use crate::log::OperationIds;
use crate::metadata::{Image, Topic};
use crate::pacer::Pacer;
use crate::partition::protocol::CoreAddress;
use crate::partition::protocol::link::{LinkContacts, LinkHeartbeats};
use crate::partition::{CopyThrottle, DeferredLeaders, PeerReadThrottle, Scheduler};
use crate::rejection::Rejection;
use crate::report::Report;
use crate::store::{StoreId, StoreRequest};
use crate::time::{Monotonic, Now};

pub use counters::{Counters, TransactionCounters};
pub(crate) use effect::{Acknowledgment, EffectQueue, PartitionEffect};
pub use settings::CoreSettings;

/// The core's view of the broker and the cluster. Subsystems can only read it.
#[derive(Debug)]
pub(crate) struct Environment {
    pub settings: CoreSettings,
    pub image: Image,
    /// The time of the current or last step.
    pub now: Now,
    pub drives: Vec<DriveStatus>,
    /// The drives of all brokers that are short of space.
    pub nearly_low_drives: Vec<NearlyLowDrive>,
    pub controller_responded_at: Monotonic,
    /// The image has every record that was committed before this time.
    pub metadata_current_at: Monotonic,
    pub link_contacts: LinkContacts,
    pub is_stopping: bool,
}

impl Environment {
    pub fn drive(&self, drive: DriveIndex) -> &DriveStatus {
        &self.drives[drive.get()]
    }

    /// The best level among the drives that have not failed.
    pub fn disk_level(&self) -> DiskLevel {
        let usable = self
            .drives
            .iter()
            .filter(|drive| drive.state != DriveState::Failed);
        usable.map(|drive| drive.level).min().unwrap_or_default()
    }

    /// The least space above the low threshold among the nearly low drives of a partition whose local replica is on `drive`. The
    /// drives of the other replicas are unknown, so all drives of their brokers count.
    pub fn spare_bytes_of(&self, id: PartitionId, drive: DriveIndex) -> Option<u64> {
        self.least_spare_bytes(|short| {
            if short.broker == self.settings.broker {
                short.drive == drive
            } else {
                self.image.replica(id, short.broker).is_some()
            }
        })
    }

    /// The same among all drives of the brokers that have a replica of `topic`.
    pub fn spare_bytes_of_topic(&self, topic: &Topic) -> Option<u64> {
        self.least_spare_bytes(|short| {
            let mut replicas = topic.iter().flat_map(|(_, partition)| &partition.replicas);
            replicas.any(|replica| replica.broker == short.broker)
        })
    }

    fn least_spare_bytes(&self, is_used: impl Fn(&NearlyLowDrive) -> bool) -> Option<u64> {
        let used = self.nearly_low_drives.iter().filter(|short| is_used(short));
        used.map(|short| short.spare_bytes).min()
    }

    /// Whether the controller has responded recently enough for leaders to accept publishes.
    pub fn has_control_lease(&self) -> bool {
        self.now.monotonic.ms_since(self.controller_responded_at)
            <= self.settings.config.control_lease_ms
    }

    /// The earliest contact time that still counts toward the leader lease.
    pub fn lease_window_start(&self) -> Monotonic {
        let lease_ms = self.settings.replication.leader_lease_ms;
        let lease_us = lease_ms.saturating_mul(1_000);
        Monotonic(self.now.monotonic.0.saturating_sub(lease_us))
    }

    /// Whether the metadata has such a core on another broker.
    pub fn is_peer(&self, address: CoreAddress) -> bool {
        let broker = self.image.broker(address.broker);
        address.broker != self.settings.broker
            && broker.is_some_and(|broker| address.core.get() < broker.cores())
    }

    pub fn zone_of(&self, broker: BrokerId) -> Option<&str> {
        Some(&self.image.broker(broker)?.zone)
    }
}

/// The core's memory budget, and the part of it that the tail caches hold.
#[derive(Debug)]
pub(crate) struct Memory {
    pub budget: ByteBudget,
    tail_bytes: usize,
}

impl Memory {
    pub fn tail_bytes(&self) -> usize {
        self.tail_bytes
    }

    /// Charges cached batches to the budget. Eviction removes any excess before the step ends.
    pub fn charge_tail(&mut self, bytes: usize) {
        self.tail_bytes += bytes;
        self.budget.charge(bytes);
    }

    pub fn release_tail(&mut self, bytes: usize) {
        self.tail_bytes -= bytes;
        self.budget.release(bytes);
    }

    /// Whether a reservation of `bytes` would succeed.
    #[inline]
    pub fn fits(&self, bytes: usize) -> bool {
        self.budget.used_bytes().saturating_add(bytes) <= self.budget.limit_bytes()
    }
}

/// Owns the mutable parts of a [`Context`] between steps.
#[derive(Debug)]
pub(crate) struct Resources {
    pub memory: Memory,
    pub counters: Counters,
    pub scheduler: Scheduler,
    pub peer_reads: PeerReadThrottle,
    pub copies: CopyThrottle,
    pub links: LinkHeartbeats,
    deferred: DeferredLeaders,
    key_sampling: Pacer,
    operations: OperationIds,
    last_id: u64,
}

impl Resources {
    pub fn new(settings: &CoreSettings, image: &Image) -> Self {
        Self {
            memory: Memory {
                budget: ByteBudget::new(settings.memory_bytes),
                tail_bytes: 0,
            },
            counters: Counters::default(),
            scheduler: Scheduler::default(),
            peer_reads: PeerReadThrottle::default(),
            copies: CopyThrottle::new(image),
            links: LinkHeartbeats::new(settings.incarnation),
            deferred: DeferredLeaders::default(),
            key_sampling: Pacer::default(),
            operations: OperationIds::new(),
            last_id: 0,
        }
    }

    pub fn context<'a>(
        &'a mut self,
        env: &'a Environment,
        effects: &'a mut Vec<PartitionEffect>,
    ) -> Context<'a> {
        Context {
            env,
            now: env.now.monotonic,
            memory: &mut self.memory,
            counters: &mut self.counters,
            scheduler: &mut self.scheduler,
            peer_reads: &mut self.peer_reads,
            copies: &mut self.copies,
            links: &mut self.links,
            deferred: &mut self.deferred,
            key_sampling: &mut self.key_sampling,
            last_id: &mut self.last_id,
            queue: EffectQueue {
                operations: &mut self.operations,
                effects,
            },
        }
    }
}

/// The context of one step. It gives no access to replicas or pending requests.
pub(crate) struct Context<'a> {
    pub env: &'a Environment,
    pub now: Monotonic,
    pub memory: &'a mut Memory,
    pub counters: &'a mut Counters,
    pub scheduler: &'a mut Scheduler,
    pub peer_reads: &'a mut PeerReadThrottle,
    pub copies: &'a mut CopyThrottle,
    pub links: &'a mut LinkHeartbeats,
    pub deferred: &'a mut DeferredLeaders,
    /// The budget for hot key detection.
    pub key_sampling: &'a mut Pacer,
    /// The latest id of a call or a store request.
    last_id: &'a mut u64,
    queue: EffectQueue<'a>,
}

impl<'a> Context<'a> {
    /// Returns the queue for an operation on the partition's log, and schedules a poll of that log.
    /// The poll writes the log's appends, and collects the operations that have completed without disk I/O.
    #[inline]
    pub fn disk(&mut self, partition: PartitionId) -> &mut EffectQueue<'a> {
        self.scheduler.schedule_poll(partition);
        &mut self.queue
    }

    /// Like [`Context::disk`], for a caller that collects the log's progress itself.
    pub fn disk_without_poll(&mut self) -> &mut EffectQueue<'a> {
        &mut self.queue
    }

    #[inline]
    pub fn emit(&mut self, effect: PartitionEffect) {
        self.queue.effects.push(effect);
    }

    /// A number that identifies a call or a store request on this core.
    pub fn next_id(&mut self) -> u64 {
        *self.last_id += 1;
        *self.last_id
    }

    /// Sends a request to the object store.
    pub fn store(&mut self, request: StoreRequest) -> StoreId {
        let id = StoreId(self.next_id());
        self.emit(PartitionEffect::Store { id, request });
        id
    }

    /// Logs an event for the operator.
    pub fn report(&mut self, report: Report) {
        self.emit(PartitionEffect::Report(report));
    }

    /// Responds to a write, and counts the response if it is an error.
    #[inline]
    pub fn acknowledge(&mut self, id: RequestId, response: Result<Acknowledgment, Rejection>) {
        if let Err(rejection) = &response {
            self.counters.record_rejection(*rejection);
        }
        self.emit(PartitionEffect::Reply { id, response });
    }
}
