use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use super::world::World;
use crate::controller::{AdminCommand, ControllerEvent, ControllerSettings};
use crate::disk::DiskLevel;
use crate::drive::DriveIndex;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::DemotionCause::{self, HungDisk, LossyNetwork, SlowDisk, StalledCore};
use crate::metadata::{BrokerMode, ClusterConfigChange, MetadataRecord};
use crate::partition::protocol::ReplicaReport;
use crate::vitals::{
    ClusterVitals, DiskProbe, DriveSample, LossyLinks, Sample, Segments, VitalsHistory,
};

const CAUSES: [DemotionCause; 4] = [HungDisk, StalledCore, SlowDisk, LossyNetwork];

/// Brokers in three zones that report vitals, with a partition that broker 1 leads.
struct Cluster {
    world: World,
    partition: PartitionId,
    histories: BTreeMap<BrokerId, VitalsHistory>,
    full_disks: Vec<u32>,
    failed_probes: Vec<u32>,
    /// Running brokers whose reports do not arrive.
    silent: Vec<u32>,
    lossy_link: Option<[u32; 2]>,
    /// The read probes that are not fast.
    reads: BTreeMap<u32, DiskProbe>,
    read_bytes: u64,
}

impl Cluster {
    fn new(brokers_per_zone: usize) -> Self {
        Self::in_zones(&["a", "b", "c"].repeat(brokers_per_zone))
    }

    fn in_zones(zones: &[&str]) -> Self {
        let mut world = World::new(zones);
        world.tick_ms = 20;
        let partition = world.create_topic("orders", &[&[1, 2, 3]])[0];
        world.run(2_000);
        Self {
            world,
            partition,
            histories: BTreeMap::new(),
            full_disks: Vec::new(),
            failed_probes: Vec::new(),
            silent: Vec::new(),
            lossy_link: None,
            reads: BTreeMap::new(),
            read_bytes: 0,
        }
    }

    /// Runs for some seconds in which the given brokers are sick, and returns the demotions.
    fn run(&mut self, seconds: u32, sick: &[(u32, DemotionCause)]) -> Vec<(u32, DemotionCause)> {
        for _ in 0..2 * seconds {
            let reports = self.sample(sick);
            for index in 0..self.world.nodes.len() {
                self.world
                    .step(index, ControllerEvent::Vitals(reports.clone()));
            }
            if let Some(leader) = self.leader().filter(|id| self.full_disks.contains(id)) {
                let epoch = self.world.partition(self.partition).leader_epoch;
                let log_id = self.world.log_on(self.partition, leader);
                self.world
                    .report(self.partition, log_id, ReplicaReport::Stuck { epoch });
            }
            self.world.run(500);
        }
        self.world
            .image
            .demotions()
            .map(|(id, cause)| (id.0, cause))
            .collect()
    }

    fn sample(&mut self, sick: &[(u32, DemotionCause)]) -> ClusterVitals {
        let mut reports = ClusterVitals::new();
        for &id in self.world.running.keys() {
            let has = |cause| sick.contains(&(id.0, cause));
            let probe = if has(HungDisk) {
                DiskProbe::Pending
            } else if self.failed_probes.contains(&id.0) {
                DiskProbe::Failed
            } else {
                DiskProbe::Completed(if has(SlowDisk) { 200 } else { 1 })
            };
            let peers = self.world.running.keys().filter(|peer| **peer != id);
            let links = peers.map(|peer| {
                let is_lossy = sick.contains(&(peer.0, LossyNetwork))
                    || self.lossy_link == Some([id.0, peer.0]);
                (
                    *peer,
                    Segments {
                        sent: 20,
                        lost: is_lossy.into(),
                    },
                )
            });
            let sample = Sample {
                stall_ms: if has(StalledCore) { 300 } else { 0 },
                links: links.collect(),
            };
            let level = if self.full_disks.contains(&id.0) {
                DiskLevel::Full
            } else {
                DiskLevel::Normal
            };
            let read = self.reads.get(&id.0).copied();
            let drive = DriveSample {
                write: probe,
                read: read.unwrap_or(DiskProbe::Completed(1)),
                read_bytes: self.read_bytes,
            };
            reports.insert(
                id,
                self.histories
                    .entry(id)
                    .or_default()
                    .record(&[Some(drive)], level, &sample),
            );
        }
        reports.retain(|id, _| !self.silent.contains(&id.0));
        reports
    }

    fn require_all_replicas(&mut self) {
        let topic = self.world.image.topic(self.partition.topic).unwrap();
        let config = [("min.insync.replicas".into(), Some("3".into()))];
        let record = MetadataRecord::TopicChanged {
            topic: topic.id,
            expected: topic.tag(),
            settings: topic.settings.with_configs(&config).unwrap().0,
            added: Vec::new(),
        };
        self.world.append(vec![record]);
    }

    fn leader(&self) -> Option<u32> {
        self.world.leader(self.partition).map(|id| id.0)
    }

    fn changes(&self) -> usize {
        self.world
            .count(|record| matches!(record, MetadataRecord::BrokerDemoted { .. }))
    }
}

#[test]
fn sick_broker_loses_its_leaders_and_keeps_no_new_ones() {
    for cause in CAUSES {
        let mut cluster = Cluster::new(1);
        let sick = [(1, cause)];
        assert_eq!(cluster.run(8, &sick), sick);
        assert!(cluster.leader() > Some(1), "{cause:?}");
        cluster.partition = cluster.world.create_topic("later", &[&[1, 2, 3]])[0];
        assert_eq!(cluster.run(3, &sick), sick);
        assert!(cluster.leader() > Some(1), "{cause:?}");
    }
}

#[test]
fn nobody_is_demoted_unless_two_zones_are_healthy() {
    for cause in CAUSES {
        for count in [2, 3] {
            let mut cluster = Cluster::new(1);
            cluster.run(20, &[(1, cause), (2, cause), (3, cause)][..count]);
            cluster.run(10, &[]);
            assert_eq!(cluster.changes(), 0, "{count} with {cause:?}");
        }
        let mut cluster = Cluster::new(1);
        cluster.world.kill(3, true);
        assert_eq!(cluster.run(20, &[(1, cause)]), []);
    }
}

#[test]
fn short_episodes_and_a_single_lossy_link_demote_nobody() {
    let mut cluster = Cluster::new(1);
    for cause in CAUSES.repeat(3) {
        cluster.run(3, &[(1, cause)]);
        cluster.run(5, &[]);
    }
    cluster.lossy_link = Some([1, 2]);
    cluster.run(20, &[]);
    assert_eq!(cluster.changes(), 0);
}

#[test]
fn relapse_doubles_the_recovery_time() {
    let mut cluster = Cluster::new(1);
    let sick = [(1, StalledCore)];
    for recovery_s in [30, 60, 120] {
        cluster.run(8, &sick);
        assert_eq!(cluster.run(recovery_s, &[]), sick);
        assert_eq!(cluster.run(5, &[]), []);
    }
}

#[test]
fn one_zone_is_demoted_and_a_hung_disk_takes_precedence() {
    let mut cluster = Cluster::new(3);
    cluster.run(8, &[(1, SlowDisk)]);
    let mut sick = vec![(1, SlowDisk), (4, StalledCore), (2, SlowDisk)];
    assert_eq!(cluster.run(20, &sick), sick[..2]);
    // A deposed controller's proposal.
    cluster.world.append(vec![MetadataRecord::BrokerDemoted {
        broker: BrokerId(2),
        incarnation: cluster.world.running[&BrokerId(2)],
        cause: Some(SlowDisk),
    }]);
    assert_eq!(cluster.run(0, &sick), sick[..2]);
    sick.push((3, HungDisk));
    assert_eq!(cluster.run(8, &sick), [(3, HungDisk)]);
}

#[test]
fn broker_is_fenced_only_while_its_disk_hangs() {
    let mut cluster = Cluster::new(1);
    cluster.run(60, &[(1, HungDisk)]);
    assert!(cluster.world.image.broker(BrokerId(1)).unwrap().fenced);
    // Neither missing reports, nor errors, nor a few writes show a recovery.
    cluster
        .world
        .step(0, ControllerEvent::Vitals(ClusterVitals::new()));
    cluster.failed_probes = vec![1];
    cluster.run(40, &[]);
    cluster.failed_probes.clear();
    assert_eq!(cluster.run(2, &[]), [(1, HungDisk)]);
    assert_eq!(cluster.changes(), 1);
    assert_eq!(cluster.run(5, &[]), [(1, SlowDisk)]);
    assert!(!cluster.world.image.broker(BrokerId(1)).unwrap().fenced);
    cluster.world.start(1);
    assert_eq!(cluster.run(0, &[]), []);
}

#[test]
fn new_controller_uses_the_evidence_from_its_time_on_standby() {
    let mut cluster = Cluster::new(1);
    let sick = [(1, HungDisk)];
    cluster.world.add_controller(ControllerSettings::default());
    cluster.world.set_active(0, false);
    assert_eq!(cluster.run(8, &sick), []);
    cluster.world.set_active(1, true);
    assert_eq!(cluster.run(1, &sick), sick);
}

#[test]
fn setting_ends_all_demotions() {
    let mut cluster = Cluster::new(1);
    let sick = [(1, SlowDisk)];
    assert_eq!(cluster.run(8, &sick), sick);
    cluster
        .world
        .append(vec![MetadataRecord::ClusterConfigChanged(
            ClusterConfigChange {
                values: vec![("demote_sick_brokers".into(), Some("false".into()))],
                ..ClusterConfigChange::default()
            },
        )]);
    assert_eq!(cluster.run(3, &sick), []);
}

#[test]
fn leader_leaves_the_last_full_disk_when_another_has_space_again() {
    let mut cluster = Cluster::new(1);
    cluster.full_disks = vec![1, 2, 3];
    cluster.run(10, &[]);
    assert!(cluster.leader() > Some(1));
    cluster.full_disks = vec![2, 3];
    cluster.run(3, &[]);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn failover_prefers_a_disk_with_space() {
    for (full, other) in [(2, 3), (3, 2)] {
        let mut cluster = Cluster::new(1);
        cluster.full_disks = vec![full];
        cluster.run(2, &[]);
        cluster.world.kill(1, true);
        cluster.run(10, &[]);
        assert_eq!(cluster.leader(), Some(other));
    }
}

#[test]
fn evacuation_prefers_a_disk_with_space() {
    for (full, other) in [(2, 3), (3, 2)] {
        let mut cluster = Cluster::new(1);
        cluster.full_disks = vec![full];
        cluster.run(2, &[]);
        let epoch = |cluster: &Cluster| cluster.world.partition(cluster.partition).leader_epoch.0;
        let before = epoch(&cluster);
        cluster
            .world
            .append(vec![MetadataRecord::BrokerModeChanged {
                broker: BrokerId(1),
                from: BrokerMode::Active,
                to: BrokerMode::Drained,
            }]);
        cluster.run(10, &[]);
        assert_eq!(cluster.leader(), Some(other));
        assert_eq!(epoch(&cluster), before + 1);
    }
}

#[test]
fn balancing_moves_no_leader_to_a_full_disk() {
    let mut cluster = Cluster::new(1);
    cluster.world.create_topic("other", &[&[2, 3, 1][..]; 9]);
    cluster.full_disks = vec![1];
    let leaders = |cluster: &Cluster| {
        let broker = cluster.world.image.broker(BrokerId(1));
        broker.unwrap().leader_count()
    };
    cluster.run(90, &[]);
    assert_eq!(leaders(&cluster), 0);
    cluster.full_disks.clear();
    cluster.run(70, &[]);
    assert!(leaders(&cluster) >= 2);
}

#[test]
fn evacuated_leader_returns_only_to_a_disk_with_space() {
    let mut cluster = Cluster::new(1);
    let change_mode = |cluster: &mut Cluster, from, to| {
        let broker = BrokerId(1);
        let record = MetadataRecord::BrokerModeChanged { broker, from, to };
        cluster.world.append(vec![record]);
    };
    let epoch = |cluster: &Cluster| cluster.world.partition(cluster.partition).leader_epoch;
    change_mode(&mut cluster, BrokerMode::Active, BrokerMode::Drained);
    cluster.run(5, &[]);
    cluster.full_disks = vec![1];
    cluster.run(1, &[]);
    let evacuated = epoch(&cluster);
    change_mode(&mut cluster, BrokerMode::Drained, BrokerMode::Active);
    cluster.run(30, &[]);
    assert_eq!(epoch(&cluster), evacuated);
    cluster.full_disks.clear();
    cluster.run(70, &[]);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn recovered_or_stopped_broker_yields_to_a_sick_one_in_another_zone() {
    let mut cluster = Cluster::new(3);
    cluster.run(8, &[(1, SlowDisk)]);
    assert_eq!(cluster.run(8, &[(2, HungDisk)]), [(2, HungDisk)]);
    cluster.world.kill(2, true);
    assert_eq!(cluster.run(8, &[(3, SlowDisk)]), [(3, SlowDisk)]);
    assert_eq!(cluster.run(8, &[(1, StalledCore)]), [(1, StalledCore)]);
}

#[test]
fn disk_is_not_compared_with_unmeasured_ones() {
    let mut cluster = Cluster::new(1);
    cluster.failed_probes = vec![2, 3];
    assert_eq!(cluster.run(20, &[(1, SlowDisk)]), []);
}

#[test]
fn hung_disk_loses_its_leaders_while_another_zone_is_silent_unmeasured_or_down() {
    let mut silent = Cluster::new(1);
    let mut unmeasured = Cluster::new(1);
    silent.silent = vec![3];
    assert_eq!(silent.run(10, &[(1, SlowDisk)]), []);
    unmeasured.failed_probes = vec![3];
    let mut down = Cluster::in_zones(&["a", "b", "c", "d"]);
    assert_eq!(down.run(8, &[(4, HungDisk)]), [(4, HungDisk)]);
    down.world.kill(4, false);
    for mut cluster in [silent, unmeasured, down] {
        assert_eq!(cluster.run(8, &[(1, HungDisk)]), [(1, HungDisk)]);
        assert!(cluster.leader() > Some(1));
    }
}

#[test]
fn slow_or_hung_reads_demote_a_broker_without_fencing_it() {
    for probe in [DiskProbe::Completed(200), DiskProbe::Pending] {
        let mut cluster = Cluster::new(1);
        cluster.reads = [(1, probe)].into();
        assert_eq!(cluster.run(15, &[]), [(1, SlowDisk)]);
        assert!(cluster.leader() > Some(1));
        assert!(!cluster.world.image.broker(BrokerId(1)).unwrap().fenced);
    }
}

#[test]
fn reads_demote_nobody_if_all_are_slow_others_are_unmeasured_or_a_replay_runs() {
    let slow = DiskProbe::Completed(200);
    for (others, read_bytes) in [
        (slow, 0),
        (DiskProbe::Failed, 0),
        (DiskProbe::Completed(1), 60 << 20),
    ] {
        let mut cluster = Cluster::new(1);
        cluster.reads = [(1, slow), (2, others), (3, others)].into();
        cluster.read_bytes = read_bytes;
        assert_eq!(cluster.run(20, &[]), []);
    }
}

#[test]
fn link_is_named_unless_one_of_its_ends_explains_the_loss() {
    for brokers_per_zone in [1, 3] {
        let mut cluster = Cluster::new(brokers_per_zone);
        let mut links = LossyLinks::default();
        cluster.lossy_link = Some([1, 2]);
        let mut named = |sick: &[(u32, DemotionCause)]| {
            for _ in 0..10 {
                links.observe(&cluster.sample(sick));
            }
            Vec::from_iter(links.iter().map(|link| (link.from.0, link.to.0)))
        };
        assert_eq!(named(&[]), [(1, 2)]);
        assert_eq!(named(&[(2, LossyNetwork)]), []);
    }
}

#[test]
fn one_end_of_a_link_that_delays_publishes_is_demoted_until_another_zone_is_sick() {
    let mut cluster = Cluster::new(2);
    cluster.require_all_replicas();
    cluster.lossy_link = Some([1, 5]);
    assert_eq!(cluster.run(10, &[]), []);
    cluster.lossy_link = Some([1, 2]);
    assert_eq!(cluster.run(8, &[]), [(1, LossyNetwork)]);
    assert!(cluster.leader() > Some(1));
    cluster.lossy_link = Some([2, 1]);
    assert_eq!(cluster.run(40, &[]), [(1, LossyNetwork)]);
    assert_eq!(cluster.changes(), 1);
    assert_eq!(cluster.run(8, &[(6, SlowDisk)]), [(6, SlowDisk)]);
}

#[test]
fn lossy_link_between_the_last_two_replicas_demotes_nobody() {
    let mut cluster = Cluster::new(2);
    cluster.require_all_replicas();
    cluster.world.kill(3, true);
    cluster.lossy_link = Some([1, 2]);
    assert_eq!(cluster.run(10, &[]), []);
}

#[test]
fn leader_returns_to_a_slow_drive_only_after_it_has_recovered() {
    let mut cluster = Cluster::new(1);
    let mut reports = cluster.sample(&[]);
    let world = &mut cluster.world;
    let partition = cluster.partition;
    let to = BrokerId(1);
    let epoch = world.partition(partition).leader_epoch;
    world.report(
        partition,
        world.log_on(partition, 1),
        ReplicaReport::Stuck { epoch },
    );
    for slow_drives in [vec![DriveIndex(1)], vec![]] {
        let has_recovered = slow_drives.is_empty();
        reports.get_mut(&to).unwrap().slow_drives = slow_drives;
        for _ in 0..70 {
            world.step(0, ControllerEvent::Vitals(reports.clone()));
            world.run(1_000);
        }
        world.submit(AdminCommand::MoveLeader { partition, to });
        world.run(2_000);
        assert_eq!(world.leader(partition) == Some(to), has_recovered);
    }
    assert_eq!(cluster.changes(), 0);
}
