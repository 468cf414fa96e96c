//! `GET /v1/cluster/health`: one status for the whole cluster, with the problems that caused it and their remedies.

use std::collections::{BTreeMap, BTreeSet};

use corelog_api::attention::AttentionSeverity;
use corelog_api::cluster::{self as api, HealthStatus, SurvivedFailure};
use corelog_engine::cluster_clock::{ClockStatus, STEP_HOLD_MS};
use corelog_engine::controller::{ReplicaLimits, missing_replicas};
use corelog_engine::disk::DiskLevel;
use corelog_engine::drive::DriveState;
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::metadata::{
    FAULT_TOLERANT_REPLICAS, Image, Topic, VoterSet, commit_quorum, qualified_name,
};

use super::HttpResponse;
use super::cluster::is_below_factor;
use super::drives::drive_problem;
use super::redundancy::{
    PartitionSample, Redundancy, broker_outage, quorum_problem, user_topics_first,
};

/// Maximum number of lossy links that are named.
const NAMED_LINKS_MAX: usize = 10;

/// Maximum number of topics listed in one problem.
const NAMED_TOPICS_MAX: usize = 100;

const FREE_SPACE: &str = "free space: enlarge the volume or remove other programs' files from it; otherwise find the largest \
    topics with `corelog topic list` (for all tenants, with the metric corelog_topic_log_bytes), and run `corelog topic delete` \
    or lower retention.ms with `corelog topic alter`; retention.bytes does not delete the segment that is being written";

const FREE_INODES: &str = "delete the files of other programs, or run `corelog topic delete`; `df -i` shows the free inodes";

const START_BROKERS: &str = "start the brokers that `corelog cluster status` shows as down, or restore the network between them";

/// Describes a wrong or stepped clock, in words that continue "broker N".
pub fn clock_problem(clock: &ClockStatus) -> Option<String> {
    if clock.skew_ms != 0 {
        let direction = if clock.skew_ms > 0 {
            "ahead of"
        } else {
            "behind"
        };
        let seconds = clock.skew_ms.unsigned_abs() / 1_000;
        Some(format!(
            "has a clock that is {seconds} s {direction} the cluster time"
        ))
    } else if clock.expiry_lag_ms >= STEP_HOLD_MS {
        let seconds = clock.expiry_lag_ms / 1_000;
        Some(format!(
            "postpones deletions for up to a day, because the cluster's clock has stepped forward by {seconds} s"
        ))
    } else {
        None
    }
}

/// Why a partition rejects `acks=all` publishes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outage {
    Leaderless,
    FullLeader,
    FullFollowers,
    BelowDurability,
    BelowMinInsync,
}

impl Outage {
    fn of(image: &Image, view: &ClusterView, topic: &Topic, id: PartitionId) -> Option<Self> {
        let partition = topic.partition(id.partition)?;
        let Some(leader) = view.active_leader(image, id, partition) else {
            return (!view.is_changing_leader(image, id, partition)).then_some(Self::Leaderless);
        };
        let is_full = |broker| view.disk_levels.get(&broker) == Some(&DiskLevel::Full);
        let voters = || partition.voters(VoterSet::Established);
        let with_space =
            voters().filter(|voter| view.is_online(image, voter.broker) && !is_full(voter.broker));
        let in_sync = voters().filter(|voter| view.is_in_sync(image, id, partition, voter));
        let min_insync = topic.settings.min_insync_replicas();
        if is_full(leader) {
            Some(Self::FullLeader)
        } else if voters().any(|voter| is_full(voter.broker))
            && with_space.count() < commit_quorum(voters().count())
            && !topic.is_cluster_wide()
        {
            Some(Self::FullFollowers)
        } else if voters().count() < topic.settings.durability.min_replicas() {
            Some(Self::BelowDurability)
        } else {
            (in_sync.count() < min_insync.min(voters().count())).then_some(Self::BelowMinInsync)
        }
    }

    /// The words that continue "N partitions", and the remedy.
    fn describe(self) -> (&'static str, &'static str) {
        const CATCH_UP: &str = "start the missing brokers, and run `corelog cluster wait`";
        match self {
            Self::Leaderless => (
                "leaderless",
                "start the brokers of their replicas, which `corelog topic describe` lists; if those are lost for good, run \
                 `corelog cluster unsafe-recover`",
            ),
            Self::FullLeader => ("led by a broker with a full disk", FREE_SPACE),
            Self::FullFollowers => (
                "unable to commit without a follower whose disk is full",
                FREE_SPACE,
            ),
            Self::BelowDurability => (
                "below the replicas that corelog.durability requires",
                CATCH_UP,
            ),
            Self::BelowMinInsync => ("below min.insync.replicas", CATCH_UP),
        }
    }
}

/// Partitions with one problem, and the brokers that cause it.
#[derive(Default)]
struct Affected {
    partitions: PartitionSample,
    brokers: BTreeSet<u32>,
}

impl Affected {
    fn add(&mut self, id: PartitionId, brokers: impl IntoIterator<Item = BrokerId>) {
        self.partitions.add(id);
        self.brokers.extend(brokers.into_iter().map(BrokerId::get));
    }

    fn describe(&self, image: &Image, total: u64, state: &str) -> String {
        let names = self.partitions.names(image);
        let ids = Vec::from_iter(self.brokers.iter().map(u32::to_string));
        let brokers = match ids.as_slice() {
            [] => String::new(),
            [id] => format!(" (broker {id})"),
            _ => format!(" (brokers {})", ids.join(", ")),
        };
        format!(
            "{} of {total} partitions {state}: {names}{brokers}",
            self.partitions.count
        )
    }
}

/// Collects the problems of the cluster, as observed by one broker.
#[derive(Debug)]
pub struct ClusterHealth {
    status: HealthStatus,
    body: api::ClusterHealth,
    /// The severity of each of the body's problems.
    severities: Vec<AttentionSeverity>,
}

impl ClusterHealth {
    fn new(broker: BrokerId) -> Self {
        let body = api::ClusterHealth {
            status: HealthStatus::Healthy.into(),
            broker_id: broker.get(),
            controller_id: None,
            problems: Vec::new(),
            remedies: Vec::new(),
            survives: SurvivedFailure::Nothing.into(),
            stoppable_brokers: Vec::new(),
        };
        Self {
            status: HealthStatus::Healthy,
            body,
            severities: Vec::new(),
        }
    }

    /// The response of a broker that has no metadata yet.
    pub fn unavailable(broker: BrokerId, problem: &str) -> Self {
        let mut health = Self::new(broker);
        let remedy = "start the other brokers; the log of this one says what it is waiting for";
        health.add(HealthStatus::Unavailable, problem.to_owned(), remedy);
        health
    }

    /// The health of the cluster as observed by `broker`.
    pub fn evaluate(broker: BrokerId, image: &Image, view: &ClusterView) -> Self {
        let mut health = Self::new(broker);
        let redundancy = Redundancy::evaluate(image, view);
        let brokers = image.brokers().map(|(id, _)| id);
        let stoppable = brokers
            .filter(|id| view.is_online(image, *id) && redundancy.stop_blockers(*id).is_empty());
        health.body.stoppable_brokers = stoppable.map(BrokerId::get).collect();
        health.body.survives = redundancy.survives().into();
        health.body.controller_id = view.controller.map(BrokerId::get);
        if let Some(problem) = quorum_problem(view) {
            health.add(HealthStatus::Unavailable, problem, START_BROKERS);
        }
        health.check_brokers(image, view);
        // A broker that is down explains a weak quorum, and has the remedy.
        if health.body.problems.is_empty() {
            health.check_voters(image, view);
        }
        health.check_restarts(view);
        health.check_clocks(view);
        health.check_drives(view);
        health.check_vitals(view);
        health.check_partitions(image, view);
        health.check_corruption(image, view);
        health.check_placement(image, view);
        health.check_topics(image);
        health.check_replicas_per_core(image);
        health.list_operations(image);
        health
    }

    fn add(&mut self, status: HealthStatus, problem: String, remedy: impl Into<String>) {
        let severity = match status {
            HealthStatus::Unavailable => AttentionSeverity::Critical,
            HealthStatus::Degraded => AttentionSeverity::Warning,
            HealthStatus::Healthy => AttentionSeverity::Info,
        };
        self.add_as(status, severity, problem, remedy);
    }

    fn add_as(
        &mut self,
        status: HealthStatus,
        severity: AttentionSeverity,
        problem: String,
        remedy: impl Into<String>,
    ) {
        self.status = self.status.max(status);
        self.severities.push(severity);
        self.body.problems.push(problem);
        self.body.remedies.push(remedy.into());
    }

    fn degrade(&mut self, problem: String, remedy: impl Into<String>) {
        self.add(HealthStatus::Degraded, problem, remedy);
    }

    fn check_brokers(&mut self, image: &Image, view: &ClusterView) {
        for (id, _) in image
            .brokers()
            .filter(|(_, broker)| !broker.is_decommissioned())
        {
            let level = view.disk_levels.get(&id).copied().unwrap_or_default();
            if !view.unreachable.contains(&id)
                && let Some(problem) = view.sickness(id)
            {
                let remedy = format!(
                    "compare its stages in `corelog cluster latency`, and repair its machine after `corelog cluster drain {id}`"
                );
                self.degrade(problem, remedy);
                // A lack of space needs a remedy of its own.
                if level == DiskLevel::Normal {
                    continue;
                }
            }
            let is_running = view.is_online(image, id) && !view.unreachable.contains(&id);
            let mut spaces = view.drives_of(id).iter().filter_map(|drive| drive.space);
            let lacks_inodes = spaces.any(|space| space.level == level && space.lacks_inodes);
            let outage = broker_outage(image, view, id);
            let (state, remedy) = match (outage, level) {
                (Some(state), _) if !is_running => (
                    state,
                    format!(
                        "start it, with an empty disk if that is lost, or restore its network; if the machine is lost, add a broker and run `corelog cluster decommission {id}`"
                    ),
                ),
                (_, DiskLevel::Full) if lacks_inodes => (
                    "has a full disk: it is out of inodes",
                    String::from(FREE_INODES),
                ),
                (_, DiskLevel::Low) if lacks_inodes => {
                    ("is low on inodes", String::from(FREE_INODES))
                }
                (_, DiskLevel::Full) => (
                    "has a full disk",
                    format!("{FREE_SPACE}; the disk is out of bytes"),
                ),
                (Some(state), _) => (
                    state,
                    String::from("read its log, restart it, and run `corelog cluster wait`"),
                ),
                (None, DiskLevel::Low) => ("is low on disk space", String::from(FREE_SPACE)),
                (None, DiskLevel::Normal) => continue,
            };
            self.degrade(format!("broker {id} {state}"), remedy);
        }
    }

    /// Names each cordon, drain and decommission, so that none is forgotten. They are intended, and leave the status as it is.
    fn list_operations(&mut self, image: &Image) {
        for (id, broker) in image.brokers() {
            if let Some(command) = broker.mode.command()
                && !broker.is_decommissioned()
            {
                let mut remedy = format!(
                    "if that is no longer intended, run `corelog cluster {command} {id} --cancel`"
                );
                if broker.is_decommissioning() {
                    remedy += "; otherwise stop it once `corelog cluster status` says that it can be shut down";
                }
                let problem = format!("broker {id} is {}", broker.mode);
                self.add(HealthStatus::Healthy, problem, remedy);
            }
        }
    }

    fn check_restarts(&mut self, view: &ClusterView) {
        for (id, hazard) in &view.hazards {
            let remedy = "correct this before you stop any broker, and confirm it with `corelog cluster wait`";
            self.degrade(format!("broker {id} {hazard}"), remedy);
        }
        for (id, difference) in &view.differing_settings {
            let remedy = "use the same value on all brokers, and restart them one at a time after `corelog cluster wait`";
            self.degrade(format!("broker {id} {difference}"), remedy);
        }
    }

    fn check_clocks(&mut self, view: &ClusterView) {
        for (id, clock) in &view.clocks {
            if let Some(problem) = clock_problem(clock) {
                let remedy = match clock.skew_ms {
                    0 => {
                        "check its time with `timedatectl`; if that is right, nothing needs to be done"
                    }
                    _ => {
                        "compare the clocks with `timedatectl`, and correct the wrong one; a standalone broker adopts its clock when it restarts"
                    }
                };
                self.degrade(format!("broker {id} {problem}"), remedy);
            }
        }
    }

    /// Repairs, moves and a restart with fewer cores can take a broker beyond the limit that applies to new partitions.
    fn check_replicas_per_core(&mut self, image: &Image) {
        let limits = ReplicaLimits {
            uses_reserve: true,
            ..ReplicaLimits::default()
        };
        for (id, broker) in image.brokers().filter(|(_, broker)| broker.cores() > 0) {
            let limit = limits.of_cores(broker.cores());
            if broker.replica_count() <= limit {
                continue;
            }
            let replicated = image.partitions().filter(|(_, partition)| {
                partition.replicas.len() > 1 && partition.replica_on(id).is_some()
            });
            let count = replicated.count();
            if count > limit as usize {
                let problem = format!(
                    "broker {id} has {count} replicated partitions, but its cores support {limit}, so a failover can take minutes"
                );
                self.degrade(problem, "delete topics or groups, add cores, or add brokers and run `corelog cluster rebalance`");
            }
        }
    }

    fn check_drives(&mut self, view: &ClusterView) {
        for (id, drives) in &view.drives {
            for drive in drives {
                if let Some(problem) = drive_problem(drive, drives.len() == 1) {
                    let problem = format!("drive {} of broker {id} {problem}", drive.path);
                    let remedy = match drive.state {
                        DriveState::Online => FREE_SPACE,
                        DriveState::Stalled | DriveState::Failed => {
                            "see `corelog cluster drive list` and the kernel's log"
                        }
                    };
                    self.degrade(problem, remedy);
                }
            }
        }
    }

    fn check_vitals(&mut self, view: &ClusterView) {
        for link in view.lossy_links.iter().take(NAMED_LINKS_MAX) {
            let first = link.from.min(link.to);
            let second = link.from.max(link.to);
            self.degrade(
                format!("the link between brokers {first} and {second} loses packets"),
                format!("repair the network; `corelog cluster drain {second}` moves the leaders away from one end"),
            );
        }
        for (id, index) in &view.slow_drives {
            if let Some(drive) = view.drives_of(*id).get(index.get()) {
                self.degrade(
                    format!("broker {id} has a slow drive: {}", drive.path),
                    "move its replicas away with `corelog cluster drive drain`, and replace it",
                );
            }
        }
    }

    /// Reports a quorum that would not survive a restart or a zone failure, although the cluster is large enough.
    fn check_voters(&mut self, image: &Image, view: &ClusterView) {
        let staying = || {
            image
                .brokers()
                .filter(|(_, broker)| !broker.is_decommissioning())
        };
        let voters = view.voters.len();
        let reachable = view.reachable_voters;
        let quorum = commit_quorum(voters);
        let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
        for (id, broker) in staying() {
            *zones.entry(&broker.zone).or_default() += usize::from(view.voters.contains(&id));
        }
        let essential = zones.iter().find(|(_, votes)| voters - **votes < quorum);
        let problem = if staying().count() >= FAULT_TOLERANT_REPLICAS && reachable <= quorum {
            format!(
                "the restart of a voter would lose the controller quorum ({reachable} of {voters} voters reachable)"
            )
        } else if zones.len() >= 3
            && let Some((zone, votes)) = essential
        {
            format!(
                "the loss of zone {zone} would lose the controller quorum ({votes} of {voters} voters are there)"
            )
        } else {
            return;
        };
        self.degrade(problem, "this ends a few seconds after brokers join; otherwise see `corelog cluster status` for drained brokers");
    }

    fn check_partitions(&mut self, image: &Image, view: &ClusterView) {
        let total = image
            .topics()
            .map(|topic| u64::from(topic.partition_count()))
            .sum();
        let growing = BTreeSet::from_iter(missing_replicas(image));
        let mut outages: BTreeMap<Outage, Affected> = BTreeMap::new();
        let mut under_replicated = Affected::default();
        for topic in user_topics_first(image) {
            for (id, partition) in topic.iter() {
                let replicas = || partition.replicas.iter();
                let lagging =
                    replicas().filter(|replica| !view.is_in_sync(image, id, partition, replica));
                let lagging = lagging.map(|replica| replica.broker);
                if let Some(outage) = Outage::of(image, view, topic, id) {
                    let brokers = replicas().map(|replica| replica.broker);
                    let failed =
                        brokers.filter(|broker| broker_outage(image, view, *broker).is_some());
                    outages
                        .entry(outage)
                        .or_default()
                        .add(id, failed.chain(lagging.clone()));
                }
                if growing.contains(&id) || is_below_factor(image, view, id, partition) {
                    under_replicated.add(id, lagging);
                }
            }
        }
        for (outage, affected) in outages {
            let (state, remedy) = outage.describe();
            self.add(
                HealthStatus::Unavailable,
                affected.describe(image, total, state),
                remedy,
            );
        }
        if under_replicated.partitions.count > 0 {
            let remedy = "run `corelog cluster wait`; if a running broker does not catch up, read its log and check that the \
                          other brokers reach its peer ports";
            self.degrade(
                under_replicated.describe(image, total, "under-replicated"),
                remedy,
            );
        }
    }

    /// A corrupt partition accepts publishes, and serves its other batches.
    fn check_corruption(&mut self, image: &Image, view: &ClusterView) {
        let (mut only, mut replicated) = (Affected::default(), Affected::default());
        for (&id, brokers) in &view.corrupt {
            match image
                .partition(id)
                .map(|partition| partition.replicas.len())
            {
                Some(1) => only.add(id, brokers.iter().copied()),
                Some(_) => replicated.add(id, brokers.iter().copied()),
                None => {}
            }
        }
        for (affected, state, severity, remedy) in [
            (
                only,
                "with corrupt records that cannot be read, and no other replica",
                AttentionSeverity::Critical,
                "the broker's log names the file; restore it from a backup, or accept the loss with `corelog log accept-loss` (docs/recovery.md); then replace the disk",
            ),
            (
                replicated,
                "with a corrupt replica that is not repaired yet",
                AttentionSeverity::Warning,
                "start the brokers of the other replicas, from which it is repaired when it is next read; then replace the disk",
            ),
        ] {
            if affected.partitions.count > 0 {
                let total = image.partitions().count() as u64;
                let problem = affected.describe(image, total, state);
                self.add_as(HealthStatus::Degraded, severity, problem, remedy);
            }
        }
    }

    fn check_placement(&mut self, image: &Image, view: &ClusterView) {
        for waiting in &view.placement.waiting {
            let sample = PartitionSample {
                count: waiting.count,
                first: waiting.partitions.clone(),
            };
            let (cause, remedy) = match waiting.shortage {
                Some(shortage) => (
                    shortage.to_string(),
                    format!("add a broker to its zone, or {FREE_SPACE}"),
                ),
                None => (
                    String::from(
                        "every running broker in a suitable zone is cordoned or at its limit of replicas",
                    ),
                    String::from(
                        "add a broker, or see `corelog cluster status` for those that are down or cordoned",
                    ),
                ),
            };
            let names = sample.names(image);
            self.degrade(
                format!(
                    "{} new replicas cannot be placed, because {cause}: {names}",
                    waiting.count
                ),
                remedy,
            );
        }
        for id in &view.placement.brokers_at_limit {
            let replicas = image.broker(*id).map_or(0, |broker| broker.replica_count());
            self.degrade(
                format!("broker {id} can receive no new partitions, because its {replicas} replicas have reached its limit"),
                "run `corelog topic delete`, add brokers or cores, or raise partitions_per_broker_max with `corelog cluster config set`",
            );
        }
    }

    fn check_topics(&mut self, image: &Image) {
        let mut topics = image.unreplicated_topics();
        let names = Vec::from_iter(topics.by_ref().take(NAMED_TOPICS_MAX).map(qualified_name));
        if names.is_empty() {
            return;
        }
        let more = match topics.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let domains = match image.zone_count() {
            1 => "brokers",
            _ => "zones",
        };
        let problem = format!(
            "topics with one replica in a cluster of {} {domains}: {}{more}",
            image.failure_domain_count(),
            names.join(", ")
        );
        let remedy = "run `corelog cluster raise-replication`, or set corelog.durability=one-disk to keep one";
        self.degrade(problem, remedy);
    }

    /// Each problem with its severity and its remedy.
    pub(super) fn into_problems(
        self,
    ) -> impl Iterator<Item = (AttentionSeverity, (String, String))> {
        let texts = self.body.problems.into_iter().zip(self.body.remedies);
        self.severities.into_iter().zip(texts)
    }

    /// 200 if the cluster is healthy or degraded, 503 if it is unavailable.
    pub fn response(self) -> HttpResponse {
        let status = match self.status {
            HealthStatus::Healthy | HealthStatus::Degraded => 200,
            HealthStatus::Unavailable => 503,
        };
        let health = api::ClusterHealth {
            status: self.status.into(),
            ..self.body
        };
        HttpResponse::json(status, &health)
    }
}
