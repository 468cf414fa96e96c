//! Cluster health as observed by one broker.
//!
//! The metadata image cannot describe every outage: it stops changing when the controller quorum is lost, and it
//! does not record follower lag. Brokers therefore poll each other for a [`BrokerHealth`], and a [`HealthTracker`]
//! combines the responses into a [`ClusterView`], which is read together with the image.
//!
//! Invariants:
//! 1. A view is used for reporting, and to turn clients away from a broker with a hung disk. No commit, election or routing decision depends on it.
//! 2. A leader's report applies only to the leader epoch in which it was made.
//! 3. The tracker holds one entry per current member of the cluster.
//! 4. A list of degraded partitions is sent and indexed only when it changes. While a zone is down, these lists name every
//!    partition of the cluster.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use minicbor::{Decode, Encode};

use crate::cluster_clock::ClockStatus;
use crate::disk::DiskLevel;
use crate::disk_space::{NearlyLowDrive, SpaceReport};
use crate::drive::{DRIVES_MAX, DriveIndex, DriveState};
use crate::encoding::bounded;
use crate::ids::{BrokerId, DriveId, LeaderEpoch, LogId, PartitionId};
use crate::metadata::{
    DemotionCause, Image, Leadership, Partition, Replica, VoterSet, commit_quorum,
};
use crate::time::Monotonic;
use crate::vitals::{LossyLinks, Vitals};

/// A disk is reported as hung after this many milliseconds, even if its broker cannot be demoted.
const HUNG_DISK_REPORT_MS: u32 = 10_000;

/// A broker or controller that has not responded for this long is unreachable, in milliseconds. It exceeds the
/// duration of a controller election, so a failover does not make the remaining brokers unready.
pub const CONTACT_TIMEOUT_MS: u64 = 3_000;

/// Maximum hazards of one broker.
pub const HAZARDS_MAX: usize = 8;

/// Maximum alerts of one broker.
pub const ALERTS_MAX: usize = 64;

/// Maximum corrupt replicas that one broker names.
pub const CORRUPT_PARTITIONS_MAX: usize = 1_000;

/// Maximum length of the name and of the subject of an alert, in bytes.
const ALERT_BYTES_MAX: usize = 500;

/// Maximum partitions that a [`WaitingReplicas`] names.
pub const WAITING_PARTITIONS_MAX: usize = 10;

/// A follower is too far behind to take over its share of the commits above this many records. Under load some are always in flight.
pub const FOLLOWER_LAG_RECORDS_MAX: u64 = 10_000;

/// Maximum length of a hazard, in characters.
const HAZARD_CHARS_MAX: usize = 500;

/// Maximum length of the path of a drive.
const PATH_BYTES_MAX: usize = 16 << 10;

/// A leader's report on a partition that is unavailable or has lagging followers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DegradedPartition {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The epoch of the reporting leader.
    #[n(1)]
    pub epoch: LeaderEpoch,
    /// False if the leader's log has failed or one of its leases has expired.
    #[n(2)]
    pub is_available: bool,
    /// The replicas that are not in sync.
    #[n(3)]
    pub lagging: Vec<LogId>,
}

/// The disk space that a broker lacks for new replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SpaceShortage {
    /// The broker.
    #[n(0)]
    pub broker: BrokerId,
    /// How much more space it needs above its low threshold.
    #[n(1)]
    pub missing_bytes: u64,
}

impl fmt::Display for SpaceShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            broker,
            missing_bytes,
        } = self;
        let mib = missing_bytes.div_ceil(1 << 20);
        write!(
            f,
            "broker {broker} lacks {missing_bytes} bytes ({mib} MiB) of disk space"
        )
    }
}

/// New replicas that wait for a broker, for the same reason.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WaitingReplicas {
    /// Their number.
    #[n(0)]
    pub count: u64,
    /// The first [`WAITING_PARTITIONS_MAX`] of their partitions.
    #[cbor(n(1), decode_with = "bounded::<WAITING_PARTITIONS_MAX, _, _>")]
    pub partitions: Vec<PartitionId>,
    /// The broker that would get them. `None` if no broker is eligible.
    #[n(2)]
    pub shortage: Option<SpaceShortage>,
}

/// What keeps the controller from placing replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PlacementReport {
    /// The replicas that wait.
    #[n(0)]
    pub waiting: Vec<WaitingReplicas>,
    /// The running brokers that have as many replicas as new partitions may give them.
    #[n(1)]
    pub brokers_at_limit: Vec<BrokerId>,
}

/// The state of one drive of a broker.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DriveHealth {
    /// The identity of the drive.
    #[n(0)]
    pub id: DriveId,
    /// Its data directory.
    #[cbor(n(1), decode_with = "bounded::<PATH_BYTES_MAX, _, _>")]
    pub path: String,
    /// Whether it performs I/O.
    #[n(2)]
    pub state: DriveState,
    /// Whether its replicas must move to other drives.
    #[n(3)]
    pub is_draining: bool,
    /// `None` before the first measurement, once the drive has failed, and while its broker is unreachable.
    #[n(4)]
    pub space: Option<SpaceReport>,
    /// The bytes that the current move to the drive has copied.
    #[n(5)]
    pub incoming_bytes: u64,
}

/// An alert that fires on the metrics of a broker.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Alert {
    /// Its name in `docs/monitoring/alerts.yaml`.
    #[cbor(n(0), decode_with = "bounded::<ALERT_BYTES_MAX, _, _>")]
    pub name: String,
    /// What it concerns, such as a drive. Empty for the broker as a whole.
    #[cbor(n(1), decode_with = "bounded::<ALERT_BYTES_MAX, _, _>")]
    pub subject: String,
}

impl Alert {
    /// Truncates a long subject.
    pub fn new(name: &'static str, subject: &str) -> Self {
        Self {
            name: name.into(),
            subject: subject[..subject.floor_char_boundary(ALERT_BYTES_MAX)].into(),
        }
    }
}

/// The state that a broker, or one of its cores, reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BrokerHealth {
    /// Free space in the data directory.
    #[n(0)]
    pub disk_level: DiskLevel,
    /// Whether a core failed to report in time.
    #[n(1)]
    pub has_stalled_core: bool,
    /// At most one entry per partition that the broker leads. Healthy partitions are omitted.
    #[n(2)]
    pub degraded: Vec<DegradedPartition>,
    /// The broker's measurements of itself.
    #[n(3)]
    pub vitals: Option<Vitals>,
    /// The demotions in the broker's image, if there are any.
    #[n(4)]
    pub demoted: Option<BTreeMap<BrokerId, DemotionCause>>,
    /// The conditions under which the broker's next restart or reconnection would fail. Each continues "broker N".
    #[cbor(n(5), skip_if = "Vec::is_empty")]
    pub hazards: Vec<String>,
    /// Identifies a list of degraded partitions that is not empty. If it is set and `degraded` is empty, the list was omitted.
    #[n(6)]
    pub degraded_version: Option<u64>,
    /// The startup settings that must be equal on all brokers, by name. They contain no secret.
    #[cbor(n(7), skip_if = "BTreeMap::is_empty")]
    pub uniform_settings: BTreeMap<String, String>,
    /// The broker's drives.
    #[cbor(n(8), skip_if = "Vec::is_empty")]
    pub drives: Vec<DriveHealth>,
    /// The state of its system clock.
    #[n(9)]
    pub clock: ClockStatus,
    /// The brokers with a follower of this broker that lags by more than [`FOLLOWER_LAG_RECORDS_MAX`].
    #[cbor(n(10), skip_if = "BTreeSet::is_empty")]
    pub followers_behind: BTreeSet<BrokerId>,
    /// Empty unless the broker is the controller.
    #[n(11)]
    pub placement: PlacementReport,
    /// The partitions whose replica on this broker has a corrupt batch that is not repaired.
    #[cbor(n(12), skip_if = "Vec::is_empty")]
    pub corrupt: Vec<PartitionId>,
    /// The alerts that fire on the broker's metrics.
    #[cbor(n(13), skip_if = "Vec::is_empty")]
    pub alerts: Vec<Alert>,
}

impl BrokerHealth {
    /// Keeps the version of `previous` if the degraded partitions are the same, and otherwise uses the random `fresh`.
    pub fn assign_version(&mut self, previous: &Self, fresh: u64) {
        self.degraded
            .sort_unstable_by_key(|report| report.partition);
        self.degraded_version = if self.degraded.is_empty() {
            None
        } else if self.degraded == previous.degraded {
            previous.degraded_version.or(Some(fresh))
        } else {
            Some(fresh)
        };
    }

    /// The response to a broker that has version `known` of the degraded partitions (invariant 4).
    pub fn since(&self, known: Option<u64>) -> Self {
        let is_known = known.is_some() && known == self.degraded_version;
        Self {
            degraded: if is_known {
                Vec::new()
            } else {
                self.degraded.clone()
            },
            vitals: self.vitals.clone(),
            demoted: self.demoted.clone(),
            hazards: self.hazards.clone(),
            uniform_settings: self.uniform_settings.clone(),
            drives: self.drives.clone(),
            followers_behind: self.followers_behind.clone(),
            placement: self.placement.clone(),
            corrupt: self.corrupt.clone(),
            alerts: self.alerts.clone(),
            ..*self
        }
    }
}

/// A response received from a broker.
#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "at most one observation per broker is queued"
)]
pub enum Observation {
    /// The response to a session heartbeat.
    Heartbeat {
        /// Whether the broker responded as the active controller.
        is_controller: bool,
    },
    /// The response to a health request.
    Health(BrokerHealth),
}

#[derive(Debug)]
struct Member {
    is_voter: bool,
    last_contact: Monotonic,
    /// Without the degraded partitions.
    health: BrokerHealth,
    degraded: DegradedIndex,
}

/// The reports of one leader, which all views share.
type DegradedIndex = Arc<BTreeMap<PartitionId, DegradedPartition>>;

impl Member {
    /// Returns whether the health has changed.
    fn update(&mut self, mut health: BrokerHealth) -> bool {
        let reports = core::mem::take(&mut health.degraded);
        let known = self.health.degraded_version;
        let mut has_changed = false;
        if health.degraded_version.is_some()
            && (reports.is_empty() || health.degraded_version == known)
        {
            // Responses can be reordered, so the omitted list may not be the stored one.
            health.degraded_version = known;
        } else {
            let index: BTreeMap<_, _> = reports
                .into_iter()
                .map(|report| (report.partition, report))
                .collect();
            has_changed = index != *self.degraded;
            if has_changed {
                self.degraded = Arc::new(index);
            }
        }
        let hazards = health.hazards.iter().take(HAZARDS_MAX);
        health.hazards = hazards
            .map(|text| text.chars().take(HAZARD_CHARS_MAX).collect())
            .collect();
        core::mem::replace(&mut self.health, health) != self.health || has_changed
    }
}

/// The latest response of a broker that called itself the controller.
#[derive(Clone, Copy, Debug)]
struct ControllerContact {
    broker: BrokerId,
    at: Monotonic,
}

/// Tracks the latest response of every broker.
#[derive(Debug)]
pub struct HealthTracker {
    local: BrokerId,
    members: BTreeMap<BrokerId, Member>,
    controller: Option<ControllerContact>,
}

impl HealthTracker {
    /// Creates the tracker of broker `local`, with no members and no controller.
    pub fn new(local: BrokerId) -> Self {
        Self {
            local,
            members: BTreeMap::new(),
            controller: None,
        }
    }

    /// Replaces the membership, given as `(broker, is_voter)`. A new member is reachable until it first times out.
    pub fn set_members(
        &mut self,
        members: impl IntoIterator<Item = (BrokerId, bool)>,
        now: Monotonic,
    ) {
        let mut previous = core::mem::take(&mut self.members);
        for (id, is_voter) in members {
            let member = previous.remove(&id).unwrap_or_else(|| Member {
                is_voter,
                last_contact: now,
                health: BrokerHealth::default(),
                degraded: DegradedIndex::default(),
            });
            self.members.insert(id, Member { is_voter, ..member });
        }
    }

    /// The argument of [`BrokerHealth::since`] for the next poll of `broker`.
    pub fn known_version(&self, broker: BrokerId) -> Option<u64> {
        self.members.get(&broker)?.health.degraded_version
    }

    /// Records a response. Returns whether it differs from the previous state, so that a new view is due.
    pub fn observe(&mut self, from: BrokerId, observation: Observation, now: Monotonic) -> bool {
        let Some(member) = self.members.get_mut(&from) else {
            return false;
        };
        let has_returned = !is_recent(member.last_contact, now);
        member.last_contact = now;
        let has_changed = match observation {
            Observation::Heartbeat {
                is_controller: false,
            } => false,
            Observation::Heartbeat {
                is_controller: true,
            } => {
                let previous = self.controller.replace(ControllerContact {
                    broker: from,
                    at: now,
                });
                previous.is_none_or(|contact| contact.broker != from || !is_recent(contact.at, now))
            }
            Observation::Health(mut health) => {
                health.drives.truncate(DRIVES_MAX);
                health.corrupt.truncate(CORRUPT_PARTITIONS_MAX);
                health.alerts.truncate(ALERTS_MAX);
                // Vitals, free space and a skew change with most responses, and can wait for the next periodic view.
                member.health.vitals.clone_from(&health.vitals);
                member.health.drives.clone_from(&health.drives);
                member.health.clock = health.clock;
                member.update(health)
            }
        };
        has_returned || has_changed
    }

    /// Returns the state of the cluster at `now`.
    pub fn view(&self, now: Monotonic) -> ClusterView {
        let mut view = ClusterView::default();
        for (&id, member) in &self.members {
            let is_reachable = id == self.local || is_recent(member.last_contact, now);
            view.voters.extend(member.is_voter.then_some(id));
            view.reachable_voters += usize::from(member.is_voter && is_reachable);
            if !is_reachable {
                view.unreachable.insert(id);
            }
        }
        // An isolated controller keeps responding to its own heartbeats until it steps down.
        let has_majority = view.reachable_voters >= commit_quorum(view.voters.len());
        view.controller = self
            .controller
            .filter(|contact| {
                is_recent(contact.at, now) && (contact.broker != self.local || has_majority)
            })
            .map(|contact| contact.broker);
        for (
            &id,
            Member {
                health, degraded, ..
            },
        ) in &self.members
        {
            // With a controller, the image is more recent than the last report of an unreachable broker.
            if view.controller.is_some() && view.unreachable.contains(&id) {
                continue;
            }
            if view.controller == Some(id) {
                view.demoted = health.demoted.clone().unwrap_or_default();
                view.placement.clone_from(&health.placement);
            }
            if id == self.local {
                view.vitals.clone_from(&health.vitals);
            }
            if let Some(vitals) = &health.vitals
                && vitals.disk_pending_ms >= HUNG_DISK_REPORT_MS
            {
                view.hung_disks.insert(id);
            }
            let slow = health.vitals.iter().flat_map(|vitals| &vitals.slow_drives);
            view.slow_drives
                .extend(slow.take(DRIVES_MAX).map(|drive| (id, *drive)));
            view.disk_levels.insert(id, health.disk_level);
            view.behind.extend(&health.followers_behind);
            view.clocks.insert(id, health.clock);
            for partition in &health.corrupt {
                view.corrupt.entry(*partition).or_default().push(id);
            }
            view.alerts
                .extend(health.alerts.iter().map(|alert| (id, alert.clone())));
            let mut drives = health.drives.clone();
            if view.unreachable.contains(&id) {
                // The last state may explain the outage, but the figures cannot be refreshed.
                drives.iter_mut().for_each(|drive| drive.space = None);
            }
            view.drives.insert(id, drives);
            view.stalled.extend(health.has_stalled_core.then_some(id));
            view.degraded.insert(id, Arc::clone(degraded));
            view.hazards
                .extend(health.hazards.iter().map(|hazard| (id, hazard.clone())));
        }
        view.differing_settings = self.differing_settings(&view.unreachable);
        view
    }

    /// A line for each broker that lacks the most common value of one of this broker's uniform settings.
    fn differing_settings(&self, unreachable: &BTreeSet<BrokerId>) -> Vec<(BrokerId, String)> {
        let mut hazards = Vec::new();
        let Some(local) = self.members.get(&self.local) else {
            return hazards;
        };
        for name in local.health.uniform_settings.keys() {
            let mut by_value: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
            for (id, member) in self
                .members
                .iter()
                .filter(|(id, _)| !unreachable.contains(id))
            {
                if let Some(value) = member.health.uniform_settings.get(name) {
                    by_value.entry(value).or_default().push(id.get());
                }
            }
            let mut groups = Vec::from_iter(by_value.into_values());
            groups.sort_by_key(Vec::len);
            let common = groups.pop().unwrap_or_default();
            hazards.extend(groups.into_iter().flatten().map(|id| {
                let text = alloc::format!("differs from brokers {common:?} in {name}");
                (BrokerId(id), text)
            }));
        }
        hazards
    }
}

fn is_recent(contact: Monotonic, now: Monotonic) -> bool {
    now.ms_since(contact) < CONTACT_TIMEOUT_MS
}

/// Finds the elections that take longer than a transfer of leadership does. The image has no record of when they began.
#[derive(Debug, Default)]
pub struct ElectionWatch {
    next_sample_at: Monotonic,
    /// The partitions without a leader at the last sample, and their established epochs.
    vacant: BTreeSet<(PartitionId, LeaderEpoch)>,
    overdue: Arc<BTreeSet<PartitionId>>,
}

impl ElectionWatch {
    /// The partitions that had no leader in the last two samples, which are [`crate::failover::WINDOW_MS`] apart.
    pub fn overdue(&mut self, image: &Image, now: Monotonic) -> Arc<BTreeSet<PartitionId>> {
        if self.next_sample_at <= now {
            self.next_sample_at = now.plus_ms(crate::failover::WINDOW_MS);
            let vacant = image
                .partitions()
                .filter(|(_, partition)| partition.leadership == Leadership::Vacant)
                .map(|(id, partition)| (id, partition.established_epoch))
                .collect();
            self.overdue = Arc::new(
                self.vacant
                    .intersection(&vacant)
                    .map(|(id, _)| *id)
                    .collect(),
            );
            self.vacant = vacant;
        }
        Arc::clone(&self.overdue)
    }
}

/// The observed state of the cluster. The default has no controller and adds nothing to the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The active controller. `None` if the quorum is lost or this broker cannot reach it.
    pub controller: Option<BrokerId>,
    /// The voters of the controller quorum. Empty if they are unknown.
    pub voters: BTreeSet<BrokerId>,
    /// Whether a change of the voters or learners is incomplete.
    pub is_changing_members: bool,
    /// The [`BrokerHealth::hazards`] of all brokers.
    pub hazards: Vec<(BrokerId, String)>,
    /// The differences between the [`BrokerHealth::uniform_settings`] of the brokers. Each continues "broker N".
    pub differing_settings: Vec<(BrokerId, String)>,
    /// The [`BrokerHealth::followers_behind`] of all brokers.
    pub behind: BTreeSet<BrokerId>,
    /// The brokers that have a corrupt replica of each partition.
    pub corrupt: BTreeMap<PartitionId, Vec<BrokerId>>,
    /// The [`BrokerHealth::alerts`] of all brokers.
    pub alerts: Vec<(BrokerId, Alert)>,
    /// The report of the controller.
    pub placement: PlacementReport,
    /// The number of voters that respond, including this broker if it is one.
    pub reachable_voters: usize,
    /// The brokers that do not respond to this broker.
    pub unreachable: BTreeSet<BrokerId>,
    /// The brokers with a core that does not respond.
    pub stalled: BTreeSet<BrokerId>,
    /// The demotions according to the controller. A broker with a hung disk cannot learn of its own from its image.
    pub demoted: BTreeMap<BrokerId, DemotionCause>,
    /// The brokers whose disk has not completed a write for ten seconds.
    pub hung_disks: BTreeSet<BrokerId>,
    /// The [`Vitals::slow_drives`] of all brokers.
    pub slow_drives: BTreeSet<(BrokerId, DriveIndex)>,
    /// The single links that lose packets.
    pub lossy_links: LossyLinks,
    /// The result of [`ElectionWatch::overdue`].
    pub overdue_elections: Arc<BTreeSet<PartitionId>>,
    /// The measurements of this broker.
    pub vitals: Option<Vitals>,
    /// The recent values of [`BrokerLoad::copy_yield_percent`](crate::load::BrokerLoad::copy_yield_percent).
    pub copy_yields: BTreeMap<BrokerId, u8>,
    /// The disk level that each broker reported.
    pub disk_levels: BTreeMap<BrokerId, DiskLevel>,
    /// The state of the clock that each broker reported.
    pub clocks: BTreeMap<BrokerId, ClockStatus>,
    /// The drives that each broker reported.
    pub drives: BTreeMap<BrokerId, Vec<DriveHealth>>,
    degraded: BTreeMap<BrokerId, DegradedIndex>,
}

impl ClusterView {
    /// The drives for which [`SpaceReport::is_nearly_low`] holds.
    pub fn nearly_low_drives(&self) -> impl Iterator<Item = NearlyLowDrive> {
        self.drives.iter().flat_map(|(&broker, drives)| {
            let indexed = DriveIndex::all(drives.len()).zip(drives);
            indexed.filter_map(move |(drive, health)| {
                let space = health.space.filter(SpaceReport::is_nearly_low)?;
                Some(NearlyLowDrive {
                    broker,
                    drive,
                    spare_bytes: space.spare_bytes(),
                })
            })
        })
    }

    /// The drives of a broker. Empty if they are unknown.
    pub fn drives_of(&self, broker: BrokerId) -> &[DriveHealth] {
        self.drives.get(&broker).map_or(&[], Vec::as_slice)
    }

    /// Whether the broker's disk does not complete writes, so that it cannot serve. Other demoted brokers are only slow.
    pub fn has_hung_disk(&self, broker: BrokerId) -> bool {
        self.hung_disks.contains(&broker)
            || self.demoted.get(&broker) == Some(&DemotionCause::HungDisk)
    }

    /// Names a broker that is demoted or has a hung disk, and the cause.
    pub fn sickness(&self, broker: BrokerId) -> Option<String> {
        let problem = match self.demoted.get(&broker) {
            Some(cause) => cause.problem(),
            None if self.hung_disks.contains(&broker) => "has a disk that does not complete writes",
            None => return None,
        };
        Some(alloc::format!("broker {broker} {problem}"))
    }

    /// The report of the partition's leader in its current epoch (invariant 2).
    fn report(&self, id: PartitionId, partition: &Partition) -> Option<&DegradedPartition> {
        let replicas = partition.replicas.iter();
        let mut reports =
            replicas.filter_map(|replica| self.degraded.get(&replica.broker)?.get(&id));
        reports.find(|report| report.epoch == partition.leader_epoch)
    }

    /// Whether every broker that is not known to be down responds, so that the sums of their reports are current.
    pub fn reaches_all_brokers(&self, image: &Image) -> bool {
        let is_down = |id: &BrokerId| image.broker(*id).is_none_or(|broker| broker.fenced);
        !self.voters.is_empty() && self.unreachable.iter().all(is_down)
    }

    /// Whether a broker is running. The controller decides this; without one, the broker must also be reachable.
    pub fn is_online(&self, image: &Image, broker: BrokerId) -> bool {
        image.broker(broker).is_some_and(|known| !known.fenced)
            && (self.controller.is_some() || !self.unreachable.contains(&broker))
    }

    /// Whether `replica` of partition `id` is an online voter that its leader does not report as lagging.
    pub fn is_in_sync(
        &self,
        image: &Image,
        id: PartitionId,
        partition: &Partition,
        replica: &Replica,
    ) -> bool {
        let report = self.report(id, partition);
        replica.votes.established
            && !replica.marked_lost
            && self.is_online(image, replica.broker)
            && report.is_none_or(|report| !report.lagging.contains(&replica.log_id))
    }

    /// Whether partition `id` is in the short election that takes the leadership from a working replica. Requests wait for it.
    pub fn is_changing_leader(
        &self,
        image: &Image,
        id: PartitionId,
        partition: &Partition,
    ) -> bool {
        let is_working = |replica: &Replica| {
            !replica.marked_lost
                && self.is_online(image, replica.broker)
                && !self.unreachable.contains(&replica.broker)
        };
        let mut replicas = partition.replicas.iter();
        partition.leadership == Leadership::Vacant
            && self.controller.is_some()
            && !self.overdue_elections.contains(&id)
            && replicas.any(|replica| replica.broker == partition.leader && is_working(replica))
            && partition.has_fence_quorum(is_working)
    }

    /// The leader of partition `id`, if it is online, holds its leases and has enough online voters to commit.
    pub fn active_leader(
        &self,
        image: &Image,
        id: PartitionId,
        partition: &Partition,
    ) -> Option<BrokerId> {
        let leader = image.active_leader(partition)?.broker;
        let voters = partition.voters(VoterSet::Elected);
        let quorum = commit_quorum(voters.clone().count());
        let online =
            voters.filter(|voter| !voter.marked_lost && self.is_online(image, voter.broker));
        let report = self.report(id, partition);
        let is_active = self.is_online(image, leader)
            && online.count() >= quorum
            && report.is_none_or(|report| report.is_available);
        is_active.then_some(leader)
    }
}
