//! The state machine of one core. [`CoreState::step`] is its entry point.
//!
//! The state is divided among subsystems, and [`dispatch`] routes events to them:
//!
//! | subsystem | state |
//! | --- | --- |
//! | [`crate::partition`] | The replicas, with their logs, roles and pending writes. |
//! | [`producers`] | The memory budget of the producer tables, and recently rejected batches. |
//! | [`fetch`] | Fetches that wait for records or disk reads. |
//! | [`watches`] | The partitions whose new records are reported to the cores of consumers. |
//! | [`lookups`] | Timestamp lookups that are in flight or queued. |
//! | [`cache`] | The eviction order of the tail caches, [`readahead`] buffers, and the [`retained`] reads of HTTP fetches. |
//! | [`host`] | The internal logs that this core leads, with their state machines. |
//! | [`coordinators`] | A host of group coordinators, and the limits that they share. |
//! | [`shares`] | A host of retry logs, and the fetches that wait for them. |
//! | [`placements`] | Publishes that wait until the partitioner of their topic is decided, or for the sources of their partition. |
//! | [`inheritance`] | The queries with which added partitions learn the recent messages of their sources. |
//! | [`held`] | Writes that wait for their transaction coordinator or for the pins of their payloads. |
//! | [`calls`] | The requests that subsystems have sent to partition leaders, by owner. |
//! | [`crate::tier`] | Uploads, sweeps and the cache of remote reads. |
//! | [`cleaner`] | The compaction pass in progress, and the partitions that wait for one. |
//! | [`surveys`] | The questions to groups about the expired segments for which retention waits. |
//! | [`scrubber`] | The position of the background check of closed segments. |
//! | [`crate::log`]'s journal | Small appends that are durable, but not yet in their segments. |
//!
//! Invariants:
//! 1. Every request gets exactly one response (`Effect::Reply`), including canceled fetches.
//! 2. Steps never run concurrently and never block.
//! 3. The tail cache and in-flight reads stay within the core's memory budget. Only a few timestamp
//!    lookups, of at most one batch each, the cleaner, the journal and repairs are outside the budget.

mod cache;
mod calls;
mod checks;
mod cleaner;
mod context;
mod coordinators;
mod cutovers;
mod dispatch;
mod envelope;
mod fetch;
mod held;
mod host;
mod inheritance;
mod lookups;
mod pins;
mod placements;
mod producers;
mod readahead;
mod required_files;
mod retained;
mod scrubber;
mod earlier_urls;
mod share_cursors;
mod shares;
mod surveys;
mod verification;
mod watches;
#[cfg(test)]
mod tests;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::admission::ByteBudget;
use crate::context::{Environment, Resources};
use crate::disk::DiskLevel;
use crate::drive::{DriveIndex, DriveState, DriveStatus};
use crate::effect::{Effects, Event};
use crate::health::BrokerHealth;
use crate::ids::{PartitionId, TenantId, TopicId};
use crate::intake::Taken;
use crate::load::{BrokerLoad, LogSize, LogSizes, ReplicaLoad, ReportedRole, Traffic};
use crate::log::LogFloors;
use crate::metadata::{Applied, Config, Image};
use crate::objects::Catalog;
use crate::partition::Replica;
use crate::partition::protocol::{PeerBody, PeerMessage};
use crate::producer::ProducerMemory;
use crate::quota::UsageTable;
use crate::rejection::Rejection;
use crate::request::PartitionDescription;
use crate::share::ShareStatus;
use crate::tenant::Quota;
use crate::time::{Monotonic, Now};
use calls::Calls;
use context::CoreContext;
use dispatch::Subsystems;

pub use crate::context::CoreSettings;
pub use crate::context::Counters;
pub use required_files::FilePage;

/// The state machine of one core: its replicas, group coordinators and pending requests.
#[derive(Debug)]
pub struct CoreState {
    /// The cluster settings without the overrides in the metadata.
    startup_config: Config,
    earlier_urls: earlier_urls::EarlierUrls,
    env: Environment,
    resources: Resources,
    calls: Calls,
    subsystems: Subsystems,
    checks: checks::Checks,
    metadata_records: u64,
}

impl CoreState {
    /// Creates the state and starts opening the replicas that `image` assigns to this core.
    ///
    /// # Panics
    /// If `image` does not contain the registration of this broker incarnation. The registration
    /// guarantees that the leader epochs are current, so a replica that silently lost a promise
    /// promises the epoch in the metadata again before it accepts any leader's messages
    /// (`docs/replication.md`).
    pub fn new(settings: CoreSettings, image: Image, now: Now, effects: &mut Effects) -> Self {
        let registration = image.broker(settings.broker);
        assert!(
            registration.is_some_and(|broker| broker.incarnation == Some(settings.incarnation)),
            "the metadata image does not contain this broker incarnation"
        );
        let mut config = settings
            .config
            .with_stored(image.config_of(settings.broker));
        let mut earlier_urls = earlier_urls::EarlierUrls::default();
        earlier_urls.protect(&settings.config, &mut config, now.monotonic);
        let env = Environment {
            settings: CoreSettings {
                config,
                ..settings.clone()
            },
            image,
            now,
            drives: settings.drives.statuses.clone(),
            nearly_low_drives: Default::default(),
            controller_responded_at: now.monotonic,
            metadata_current_at: now.monotonic,
            link_contacts: Default::default(),
            is_stopping: false,
        };
        let mut resources = Resources::new(&env.settings, &env.image);
        let mut subsystems = Subsystems::new(&settings, &env);
        subsystems
            .partitions
            .open_queued(&mut resources.context(&env, &mut effects.ordered));
        Self {
            startup_config: settings.config,
            earlier_urls,
            env,
            resources,
            calls: Calls::default(),
            subsystems,
            checks: checks::Checks::default(),
            metadata_records: 0,
        }
    }

    /// The effective cluster settings of this core.
    pub fn config(&self) -> &Config {
        &self.env.settings.config
    }

    /// Processes one event and appends its effects. `now.monotonic` must never decrease.
    pub fn step(&mut self, event: Event, now: Now, effects: &mut Effects) {
        let applied = self.update_environment(&event, now);
        if matches!(applied, Some(Applied::ClusterConfig))
            || self.earlier_urls.have_expired(now.monotonic)
        {
            let stored = self.env.image.config_of(self.env.settings.broker);
            let mut config = self.startup_config.with_stored(stored);
            self.earlier_urls
                .protect(&self.env.settings.config, &mut config, now.monotonic);
            self.env.settings.config = config;
            self.subsystems.reconfigure(&config, now.monotonic);
        }
        if let Some(applied) = &applied {
            self.resources.copies.on_metadata(applied, &self.env.image);
        }
        let has_image_changed = applied.is_some();
        let cx = &mut CoreContext::new(&self.env, &mut self.resources, &mut self.calls, effects);
        self.subsystems.step(event, applied, cx);
        self.run_checks(has_image_changed);
    }

    /// Processes several events in one step. The batches of a partition then share their replication messages and
    /// acknowledgments, and the appends of all partitions share a write of the journal.
    ///
    /// # Panics
    /// Unless [`Event::is_groupable`] holds for every event.
    pub fn step_all(
        &mut self,
        events: impl Iterator<Item = Event>,
        now: Now,
        effects: &mut Effects,
    ) {
        self.env.now = now;
        let cx = &mut CoreContext::new(&self.env, &mut self.resources, &mut self.calls, effects);
        self.subsystems.step_all(events, cx);
        self.run_checks(false);
    }

    /// Like [`Self::step_all`], for the publishes of an [`Intake`](crate::intake::Intake).
    pub fn step_publishes(&mut self, taken: Taken<'_>, now: Now, effects: &mut Effects) {
        self.env.now = now;
        let cx = &mut CoreContext::new(&self.env, &mut self.resources, &mut self.calls, effects);
        self.subsystems.step_publishes(taken, cx);
        self.run_checks(false);
    }

    /// Starts a step. Returns the change to the metadata image, if `event` made one.
    fn update_environment(&mut self, event: &Event, now: Now) -> Option<Applied> {
        let env = &mut self.env;
        env.now = now;
        match event {
            // A record that conflicts with an earlier one is a no-op on every broker.
            Event::Metadata(record) => {
                self.metadata_records += 1;
                return env.image.apply(record).ok();
            }
            Event::ControllerResponded => env.controller_responded_at = now.monotonic,
            Event::MetadataCurrent(at) => env.metadata_current_at = *at,
            Event::Drive(drive, status) if env.drive(*drive).state != DriveState::Failed => {
                let previous = core::mem::replace(&mut env.drives[drive.get()], *status);
                // Leaders must report a full or stalled drive to the controller.
                if (previous.level, previous.state) != (status.level, status.state) {
                    let replicas = self.subsystems.partitions.iter();
                    for replica in replicas.filter(|replica| replica.store.drive == *drive) {
                        self.resources.scheduler.mark_dirty(replica.partition());
                    }
                }
            }
            Event::Stop => env.is_stopping = true,
            Event::Peer(PeerMessage {
                body: PeerBody::Link(message),
                ..
            }) if env.is_peer(message.from) => {
                let links = &mut self.resources.links;
                if env
                    .link_contacts
                    .record(message, links.generation(), now.monotonic)
                {
                    links.schedule_recheck();
                }
            }
            _ => {}
        }
        None
    }

    /// Counts the bytes of a response that the core has assembled from the reads of a [`Watcher`](crate::request::Watcher).
    pub fn count_bytes_out(&mut self, bytes: usize) {
        self.resources.counters.bytes_out += bytes as u64;
    }

    /// Returns the time at which the next [`Event::Tick`] is due.
    pub fn next_wake(&self) -> Monotonic {
        self.subsystems
            .next_wake(&self.resources, self.env.now.monotonic)
    }

    /// This core's copy of the cluster metadata.
    pub fn image(&self) -> &Image {
        &self.env.image
    }

    /// The number of metadata records that this state has received. The image does not change without one.
    #[inline]
    pub fn metadata_records(&self) -> u64 {
        self.metadata_records
    }

    /// Whether, at the last step, the image had not been known to be current for a whole control lease.
    #[inline]
    pub fn has_stale_metadata(&self) -> bool {
        self.env
            .now
            .monotonic
            .ms_since(self.env.metadata_current_at)
            > self.env.settings.config.control_lease_ms
    }

    /// Whether every log has opened or failed and every coordinator has loaded. Logs that are being
    /// reopened after a failure do not affect readiness.
    pub fn is_ready(&self) -> bool {
        let partitions = &self.subsystems.partitions;
        let loading = self.subsystems.coordinators.loading();
        let mut pending = partitions.opening().chain(loading);
        pending.all(|id| partitions.is_reopening(id))
    }

    /// Whether no log is waiting to be reopened and no coordinator to be reloaded.
    pub fn has_reopened(&self) -> bool {
        self.subsystems.partitions.has_reopened() && self.subsystems.coordinators.has_loaded()
    }

    /// Whether [`Event::Stop`] has completed: no log has work left and no read is pending.
    pub fn is_stopped(&self) -> bool {
        self.env.is_stopping && self.subsystems.is_stopped()
    }

    /// Whether a deleted topic's directories are removed and this core will not recreate them.
    pub fn is_topic_removed(&self, topic: TopicId) -> bool {
        self.image().topic(topic).is_none() && !self.subsystems.partitions.contains_topic(topic)
    }

    /// The status of each drive.
    pub fn drives(&self) -> &[DriveStatus] {
        &self.env.drives
    }

    /// The best level of free space among the drives that have not failed.
    #[inline]
    pub fn disk_level(&self) -> DiskLevel {
        self.env.disk_level()
    }

    /// The drive that must perform the last step's requests for this directory.
    #[inline]
    pub fn drive_of(&self, directory: PartitionId) -> DriveIndex {
        self.subsystems.partitions.drive_of(directory)
    }

    /// The drive of each replica that is open, moving or offline.
    pub fn replica_drives(&self) -> impl Iterator<Item = (PartitionId, DriveIndex)> {
        self.subsystems.partitions.replica_drives()
    }

    /// The target of each move between drives that is requested or in progress.
    pub fn drive_moves(&self) -> impl Iterator<Item = (PartitionId, DriveIndex)> {
        self.subsystems.partitions.drive_moves()
    }

    /// Whether the copy to another drive that is in flight is still needed. If not, the caller may let it fail.
    pub fn wants_drive_copy(&self) -> bool {
        self.subsystems.partitions.wants_drive_copy(&self.env)
    }

    /// Queues the move of a replica to the drive `to`. Naming its current drive cancels a move.
    ///
    /// # Errors
    /// [`Rejection::StorageFull`] if `to` lacks the space, [`Rejection::StorageError`] if it is draining or either drive is not
    /// online, or the error of a request if the replica is not open.
    pub fn request_drive_move(&mut self, id: PartitionId, to: DriveIndex) -> Result<(), Rejection> {
        self.subsystems
            .partitions
            .request_drive_move(id, to, &self.env)
    }

    /// The open replica of a partition.
    pub fn replica(&self, id: PartitionId) -> Option<&Replica> {
        self.subsystems.partitions.get(id)
    }

    /// The number of logs that are open and have recovered.
    pub fn open_log_count(&self) -> usize {
        self.subsystems.partitions.open_count()
    }

    /// The number of logs, including those that are not open yet.
    pub fn log_count(&self) -> usize {
        self.subsystems.partitions.count()
    }

    /// The health of this core and of the partitions it leads, as of the last step.
    pub fn health(&self) -> BrokerHealth {
        let env = &self.env;
        let partitions = &self.subsystems.partitions;
        let degradation = |replica: &Replica| replica.degradation(env);
        let mut degraded = partitions.offline_leaders(env);
        if env.has_control_lease() {
            degraded.extend(partitions.active().filter_map(degradation));
        } else {
            degraded.extend(partitions.iter().filter_map(degradation));
        }
        let mut corrupt = Vec::new();
        // A corrupt replica may be idle, and only a core on which a read has failed visits those.
        if self.counters().store.scrub_errors > 0 {
            let replicas = partitions.iter().filter(|replica| replica.is_corrupt());
            corrupt.extend(replicas.map(Replica::partition));
        }
        BrokerHealth {
            disk_level: self.env.disk_level(),
            corrupt,
            degraded,
            followers_behind: partitions
                .active()
                .flat_map(|replica| replica.followers_behind(env))
                .collect(),
            ..BrokerHealth::default()
        }
    }

    /// The offsets that the logs of this core must reach after any crash. It may omit those that an earlier call has returned.
    pub fn take_floors(&mut self) -> LogFloors {
        self.subsystems.partitions.take_floors()
    }

    /// The write load of this core.
    pub fn load(&self) -> BrokerLoad {
        let active = self.subsystems.partitions.active();
        let loaded = active.filter(|replica| replica.write_load() > 0);
        let mut load = BrokerLoad::of_core(loaded.map(|replica| ReplicaLoad {
            partition: replica.partition(),
            load: replica.write_load(),
            role: self.reported_role(replica),
        }));
        load.copy_yield_percent = self.resources.copies.yield_percent(self.env.now.monotonic);
        load
    }

    /// Slows the copies from and to the brokers whose publishes are slow according to `view`, and notes the drives that
    /// are short of space.
    pub fn follow_cluster_view(&mut self, view: &crate::health::ClusterView) {
        self.resources.copies.set_yields(&view.copy_yields);
        self.env.nearly_low_drives = view.nearly_low_drives().collect();
    }

    /// The sizes of this core's leaders and learners. Takes time proportional to the number of replicas.
    pub fn log_sizes(&self) -> LogSizes {
        let mut sizes = LogSizes::default();
        let broker = self.env.settings.broker;
        for replica in self.replicas() {
            let size = LogSize {
                partition: replica.partition(),
                bytes: replica.log().bytes(),
                load: replica.write_load(),
            };
            if size.bytes == 0 {
                continue;
            }
            let Some(partition) = self.image().partition(size.partition) else {
                continue;
            };
            if partition.leader == broker {
                sizes.leaders.push(size);
            } else if partition
                .replica_on(broker)
                .is_some_and(|local| !local.votes.any())
            {
                sizes.learners.push(size);
            }
        }
        sizes
    }

    fn reported_role(&self, replica: &Replica) -> ReportedRole {
        let image = self.image();
        let topic = replica.partition().topic;
        let is_leader = replica.check_leader().is_ok();
        if is_leader && image.subscription(topic).is_none() {
            ReportedRole::Leader
        } else if !is_leader && image.topic(topic).is_some_and(|topic| !topic.internal) {
            ReportedRole::Follower
        } else {
            ReportedRole::Other
        }
    }

    /// The topic and the traffic per second of each hot key in the partitions that this core leads.
    pub fn hot_key_rates(&self) -> impl Iterator<Item = (TopicId, Traffic)> {
        let leaders = self
            .replicas()
            .filter(|replica| replica.check_leader().is_ok());
        leaders.flat_map(|leader| {
            let keys = leader.store.meter.hot_keys().iter();
            keys.map(|key| (leader.partition().topic, key.rate))
        })
    }

    /// The partitions, stored bytes and groups of each tenant that this core leads.
    pub fn tenant_amounts(&self) -> UsageTable {
        let mut table = UsageTable::default();
        self.subsystems
            .partitions
            .add_amounts(&self.env, &mut table);
        for (tenant, bytes) in self.object_usage() {
            table.add_used(tenant, Quota::PayloadBytes, bytes);
        }
        for (tenant, groups) in self.subsystems.coordinators.groups_by_tenant() {
            table.add_used(tenant, Quota::Groups, groups as u64);
        }
        table
    }

    /// Each drive that is low on space, with each tenant that has a leader on it. A full drive rejects records by itself.
    pub fn tenants_on_low_drives(&self) -> BTreeSet<(DriveIndex, TenantId)> {
        let env = &self.env;
        let is_low = |drive: &DriveStatus| drive.level == DiskLevel::Low;
        if env.drives.len() == 1 || !env.drives.iter().any(is_low) {
            return BTreeSet::new();
        }
        let leaders = self.subsystems.partitions.iter().filter(|replica| {
            is_low(env.drive(replica.store.drive)) && replica.check_leader().is_ok()
        });
        let tenants = leaders.filter_map(|replica| {
            let topic = env.image.topic(replica.partition().topic)?;
            let tenant = env.image.registry().tenant_named(&topic.tenant)?;
            (!topic.is_cluster_wide()).then_some((replica.store.drive, tenant.id))
        });
        tenants.collect()
    }

    /// The core's memory budget. The shard also reserves incoming frames from it.
    pub fn budget(&mut self) -> &mut ByteBudget {
        &mut self.resources.memory.budget
    }

    /// Reserves `bytes` of the budget, evicting cached batches if necessary.
    ///
    /// # Errors
    /// [`Rejection::Overloaded`] if the bytes still do not fit.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), Rejection> {
        self.evict_for(bytes);
        self.budget().reserve(bytes)
    }

    /// Like [`CoreState::reserve`], but may exceed the limit. The caller bounds what it charges.
    #[inline]
    pub fn charge(&mut self, bytes: usize) {
        self.evict_for(bytes);
        self.budget().charge(bytes);
    }

    #[inline]
    fn evict_for(&mut self, bytes: usize) {
        let subsystems = &mut self.subsystems;
        let memory = &mut self.resources.memory;
        if !memory.fits(bytes) {
            subsystems
                .cache
                .evict_for(bytes, &mut subsystems.partitions, memory);
        }
    }

    /// The size of the tail cache, in bytes.
    pub fn tail_cache_bytes(&self) -> usize {
        self.resources.memory.tail_bytes()
    }

    /// Bytes of the memory budget reserved for readahead and retained reads.
    pub fn readahead_bytes(&self) -> usize {
        self.subsystems.cache.read_bytes()
    }

    /// Disk space allocated ahead of the logs' data that counts against the preallocation budget, in bytes.
    pub fn preallocated_bytes(&self) -> u64 {
        self.subsystems.partitions.preallocated_bytes()
    }

    /// The bytes that the journal has yet to write to their segments.
    pub fn unflushed_bytes(&self) -> usize {
        self.subsystems.journal.unflushed_bytes()
    }

    /// The memory of producer state.
    pub fn producer_memory(&self) -> ProducerMemory {
        self.subsystems.producers.memory()
    }

    /// The status of each retry log that this core leads and has loaded.
    pub fn share_statuses(&self) -> impl Iterator<Item = (PartitionId, ShareStatus)> {
        self.subsystems.shares.statuses()
    }

    /// Memory that those retry logs use, in bytes.
    pub fn share_memory_bytes(&self) -> usize {
        self.subsystems.shares.memory_bytes()
    }

    /// The size of sessions and payloads in the catalog partitions that this core leads, in bytes. A tenant may repeat.
    pub fn object_usage(&self) -> impl Iterator<Item = (TenantId, u64)> {
        self.subsystems.catalogs.machines().flat_map(Catalog::usage)
    }

    /// The tenant and the age in milliseconds of each incomplete transaction that this core coordinates.
    pub fn open_transactions(&self) -> impl Iterator<Item = (TenantId, u64)> {
        let coordinators = self.subsystems.transactions.machines();
        coordinators.flat_map(|coordinator| coordinator.open_transactions(self.env.now))
    }

    /// The core's counters.
    pub fn counters(&self) -> &Counters {
        &self.resources.counters
    }

    /// For each fetch that has ended since the last call, the time of its start or its last wakeup. The caller measures
    /// the duration, because no time passes within a step.
    pub fn take_fetch_starts(&mut self) -> impl Iterator<Item = Monotonic> {
        self.resources.counters.fetch_starts.drain(..)
    }

    /// The replicas on this core in partition order, for metrics and describe requests.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.subsystems.partitions.iter()
    }

    /// Describes a local replica directly, without a request or a leadership check.
    pub fn describe(&self, partition: PartitionId) -> Option<PartitionDescription> {
        Some(self.subsystems.partitions.get(partition)?.describe())
    }
}
