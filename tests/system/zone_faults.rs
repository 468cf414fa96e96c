//! Network partitions and disk faults in a three-zone cluster of real broker processes. No
//! acknowledged record may be lost or duplicated, and producers must resume.
//!
//! `./test system` runs these tests against the release binary and requires root.
//! `CORELOG_ROUNDS` sets how often each fault is injected (default 1).

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_harness::http;
use corelog_harness::kafka::Connection;
use corelog_harness::network::Network;
use corelog_harness::power_cut::{self, PowerCut};
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::records::{batch, read, value};
use corelog_harness::zones::slow_links::SlowLinks;
use corelog_harness::zones::{BrokerSpec, TestCluster, get_json, leader, partition_states};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use crate::load::{Load, ProducerHistory};

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 6;

/// The number of times to inject each fault.
fn rounds() -> usize {
    std::env::var("CORELOG_ROUNDS").map_or(1, |text| text.parse().unwrap())
}

fn sleep_secs(seconds: f64) {
    std::thread::sleep(Duration::from_secs_f64(seconds));
}

/// The longest interval without an acknowledgment on any partition between `start` and `end`.
fn longest_gap(published: &[ProducerHistory], start: Instant, end: Instant) -> Duration {
    let gaps = published
        .iter()
        .map(|history| history.longest_gap_between(start, end));
    gaps.max().unwrap_or_default()
}

/// Brokers in separate network namespaces. They must be dropped before the network.
struct Fixture {
    zones: TestCluster,
    network: Network,
}

impl Fixture {
    fn start(arguments: &[&str]) -> Self {
        let network = Network::new(3).unwrap();
        let hosts = network.hosts().iter().zip(["a", "b", "c"]);
        let specs = hosts.map(|(host, zone)| BrokerSpec {
            host: Some(host.clone()),
            arguments: arguments.iter().map(ToString::to_string).collect(),
            ..BrokerSpec::in_zone(zone)
        });
        let zones = TestCluster::start_brokers(specs.collect()).unwrap();
        zones.create_topic(TOPIC, PARTITIONS).unwrap();
        Self { zones, network }
    }

    /// The zero-based index of the broker that leads the most partitions of the topic.
    fn busiest_leader(&self) -> usize {
        let states = partition_states(&self.zones.brokers[0], TOPIC).unwrap();
        let leaders: Vec<u64> = states.iter().filter_map(leader_of).collect();
        let leader_count = |broker: &usize| {
            leaders
                .iter()
                .filter(|id| **id == *broker as u64 + 1)
                .count()
        };
        (0..3).max_by_key(leader_count).unwrap()
    }

    /// Delays all traffic between brokers by `delay` in each direction.
    fn delay_links(&mut self, delay: Duration) -> SlowLinks {
        let ports = self.zones.control_ports.iter();
        let ports: Vec<Vec<u16>> = ports.map(|port| vec![*port, port + 1]).collect();
        let links = SlowLinks::new(&self.network, &ports, delay).unwrap();
        // The delay applies only to new connections, so restart the brokers.
        for broker in &mut self.zones.brokers {
            broker.kill9().unwrap();
        }
        spawn_all(&mut self.zones);
        self.zones.wait_converged(TOPIC).unwrap();
        links
    }

    /// The zero-based index of the controller.
    fn controller(&self) -> usize {
        let status = self.zones.status().unwrap_or_default();
        status["controller_id"].as_u64().unwrap_or(1) as usize - 1
    }
}

/// Repeatedly injects a network fault under load, targeting the broker that leads the most
/// partitions.
fn run_network_fault(label: &str, inject_fault: impl Fn(&Network, [usize; 3])) {
    let fixture = Fixture::start(&[]);
    let load = Load::start(&fixture.zones.addresses(), TOPIC, PARTITIONS);
    let mut outages = Vec::new();
    for round in 0..rounds() {
        sleep_secs(1.0);
        let victim = fixture.busiest_leader();
        let is_controller = fixture.controller() == victim;
        let started_at = Instant::now();
        inject_fault(
            &fixture.network,
            [victim, (victim + 1) % 3, (victim + 2) % 3],
        );
        sleep_secs(8.0);
        fixture.network.heal().unwrap();
        let healed_at = Instant::now();
        fixture.zones.wait_converged(TOPIC).unwrap();
        outages.push((
            (round, is_controller),
            started_at,
            healed_at,
            healed_at.elapsed(),
        ));
    }
    sleep_secs(1.0);
    let published = load.check();
    for ((round, is_controller), started_at, healed_at, resync_time) in outages {
        println!(
            "{label}, round {round} (victim was controller: {is_controller}): longest \
             acknowledgment gap {:?} during the fault, {:?} after it; all replicas in sync after \
             {resync_time:?}",
            longest_gap(&published, started_at, healed_at),
            longest_gap(&published, healed_at, healed_at + resync_time),
        );
    }
}

#[test]
#[ignore = "requires root"]
fn isolated_leader_loses_no_records_and_rejoins() {
    run_network_fault("isolated broker", |network, [isolated, first, second]| {
        network.partition(isolated, first).unwrap();
        network.partition(isolated, second).unwrap();
    });
}

/// A broker that can send but not receive must not remain a leader.
#[test]
#[ignore = "requires root"]
fn cluster_tolerates_broker_that_cannot_receive() {
    run_network_fault("send-only broker", |network, [send_only, first, second]| {
        network.block(first, send_only).unwrap();
        network.block(second, send_only).unwrap();
    });
}

#[test]
#[ignore = "requires root"]
fn cluster_tolerates_broker_that_cannot_send() {
    run_network_fault(
        "receive-only broker",
        |network, [receive_only, first, second]| {
            network.block(receive_only, first).unwrap();
            network.block(receive_only, second).unwrap();
        },
    );
}

#[test]
#[ignore = "requires root"]
fn cluster_tolerates_partial_network_partition() {
    run_network_fault(
        "partial network partition",
        |network, [first, second, _]| {
            network.partition(first, second).unwrap();
        },
    );
}

/// A disk that loses unsynced data on power loss and can be made to run out of space.
struct Disk {
    power: PowerCut,
    _scratch: Scratch,
}

impl Disk {
    fn new(seed: Option<u64>) -> Self {
        let scratch = Scratch::new("zone-faults").unwrap();
        let options = power_cut::Options {
            seed,
            ..power_cut::Options::default()
        };
        let power = PowerCut::mount(scratch.path(), options).unwrap();
        Self {
            power,
            _scratch: scratch,
        }
    }
}

/// Starts a cluster with one broker on each disk. The cluster must be dropped before the disks.
fn start_on_disks(disks: &[Disk]) -> TestCluster {
    let disks = disks.iter().zip(["a", "b", "c"]);
    let specs = disks.map(|(disk, zone)| BrokerSpec {
        data_directory: Some(disk.power.path().join("data")),
        ..BrokerSpec::in_zone(zone)
    });
    let zones = TestCluster::start_brokers(specs.collect()).unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    zones
}

fn spawn_all(zones: &mut TestCluster) {
    for broker in &mut zones.brokers {
        broker.spawn().unwrap();
    }
    for broker in &mut zones.brokers {
        broker.wait_ready().unwrap();
    }
}

/// Records synced in two zones must survive even if all three disks lose their unsynced data.
#[test]
#[ignore = "requires root, FUSE"]
fn power_loss_in_all_zones_loses_no_acknowledged_records() {
    for disk_round in 0..rounds().div_ceil(4) as u64 {
        // A disk without a seed loses all unsynced writes. With a seed, some survive or are torn.
        let seed_for = |zone| (zone > 0).then_some(disk_round * 3 + zone);
        let disks: Vec<Disk> = (0..3).map(|zone| Disk::new(seed_for(zone))).collect();
        let mut zones = start_on_disks(&disks);
        let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
        for _ in 0..rounds().min(4) {
            sleep_secs(1.5);
            disks.iter().for_each(|disk| disk.power.cut());
            for broker in &mut zones.brokers {
                broker.kill9().unwrap();
            }
            disks.iter().for_each(|disk| disk.power.restore());
            let restored_at = Instant::now();
            spawn_all(&mut zones);
            zones.wait_converged(TOPIC).unwrap();
            println!(
                "all replicas in sync {:?} after power was restored",
                restored_at.elapsed()
            );
        }
        sleep_secs(1.0);
        load.check();
    }
}

/// The other brokers take over the partitions of the broker with the full disk. That broker catches
/// up once space is available.
#[test]
#[ignore = "requires root, FUSE"]
fn cluster_tolerates_full_disk_and_broker_catches_up() {
    // A broker whose log failed is ineligible for leadership for a minute, so each disk is filled
    // only once.
    for _ in 0..rounds().div_ceil(3) {
        let disks: Vec<Disk> = (0..3).map(|_| Disk::new(None)).collect();
        let zones = start_on_disks(&disks);
        let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
        let mut outages = Vec::new();
        for disk in disks.iter().take(rounds()) {
            sleep_secs(1.0);
            let started_at = Instant::now();
            disk.power.limit_free_bytes(Some(0));
            // Preallocated space may absorb the first writes.
            sleep_secs(8.0);
            load.wait_for_progress();
            disk.power.limit_free_bytes(None);
            outages.push((started_at, Instant::now()));
            zones.wait_converged(TOPIC).unwrap();
        }
        sleep_secs(1.0);
        let published = load.check();
        for (started_at, end) in outages {
            let longest = longest_gap(&published, started_at, end);
            println!("full disk: longest acknowledgment gap {longest:?}");
        }
    }
}

/// Flips one bit in the middle of each non-empty segment of the topic. Returns the number of flips.
fn flip_bits(data_directory: &Path, topic: &str) -> usize {
    let mut flipped = 0;
    for partition in 0..PARTITIONS {
        let directory = data_directory.join(format!("topics/{topic}/{partition}"));
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|extension| extension != "log") {
                continue;
            }
            let mut bytes = std::fs::read(&path).unwrap();
            // Preallocated zeros follow the last batch.
            let end = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
            if end > 0 {
                bytes[end / 2] ^= 0x10;
                std::fs::write(&path, bytes).unwrap();
                flipped += 1;
            }
        }
    }
    flipped
}

/// Corrupts the segments of a stopped broker, then makes it the leader of every partition and reads
/// all records from it.
#[test]
fn bit_flips_are_detected_and_never_served() {
    for round in 0..rounds().max(2) {
        // The replay of a journal would overwrite some of the flips before anything detects them.
        let spec = |zone| BrokerSpec {
            arguments: vec!["--journal-bytes-per-core=0".to_owned()],
            ..BrokerSpec::in_zone(zone)
        };
        let mut zones = TestCluster::start_brokers(["a", "b", "c"].map(spec).to_vec()).unwrap();
        zones.create_topic(TOPIC, PARTITIONS).unwrap();
        let id = topic_id(&zones);
        let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
        (0..20).for_each(|_| load.wait_for_progress());
        zones.wait_converged(TOPIC).unwrap();
        let victim = round % 3;
        // After a clean shutdown only a read finds the corruption. After a crash, recovery may find
        // it first.
        match round % 2 {
            0 => drop(zones.brokers[victim].stop().unwrap()),
            _ => zones.brokers[victim].kill9().unwrap(),
        }
        let flipped = flip_bits(&zones.brokers[victim].data_directory(), &id);
        assert!(flipped >= PARTITIONS as usize, "{flipped} segments");
        sleep_secs(1.0);
        zones.brokers[victim].restart().unwrap();
        zones.wait_converged(TOPIC).unwrap();
        for partition in 0..PARTITIONS {
            move_leader(&zones, partition, victim);
        }
        load.check();
        let count = |name| zones.brokers[victim].counter(name).unwrap() as usize;
        let repaired = count("corelog_batches_repaired_total");
        let lost = count("corelog_replicas_lost_total");
        // Corruption above the checkpoint looks like a torn write, so recovery truncates it and
        // logs a message.
        let log = std::fs::read_to_string(zones.brokers[victim].log_path()).unwrap();
        let truncated = log.matches("truncated an unacknowledged tail").count();
        println!(
            "{flipped} bits flipped: {repaired} batches repaired, {lost} replicas rebuilt, \
             {truncated} logs truncated"
        );
        assert!(repaired + lost + truncated >= flipped);
    }
}

fn topic_id(zones: &TestCluster) -> String {
    let described = get_json(&zones.brokers[0], &format!("/v1/topics/{TOPIC}")).unwrap();
    described["id"].as_str().unwrap().to_owned()
}

/// Submits a cluster change to each broker in turn until it is committed to the metadata.
fn change(zones: &TestCluster, change: &Value) {
    let started_at = Instant::now();
    loop {
        let response = zones.brokers.iter().find_map(|broker| {
            let mut connection = http::Connection::open(&broker.http_address()).ok()?;
            connection.post("/v1/cluster/changes", change).ok()
        });
        if response.is_some() {
            return;
        }
        assert!(started_at.elapsed() < Duration::from_secs(60), "{change}");
        sleep_secs(0.1);
    }
}

fn leader_of(state: &Value) -> Option<u64> {
    let mut replicas = state["replicas"].as_array()?.iter();
    replicas.find(|replica| replica["role"] == "leader")?["broker"].as_u64()
}

/// Moves the leadership of a partition to the broker with zero-based index `to`.
fn move_leader(zones: &TestCluster, partition: i32, to: usize) {
    let broker_id = to as u64 + 1;
    let is_leader = || {
        let states = partition_states(&zones.brokers[to], TOPIC).unwrap_or_default();
        let state = states.iter().find(|state| state["partition"] == partition);
        state.and_then(leader_of) == Some(broker_id)
    };
    let started_at = Instant::now();
    while !is_leader() {
        assert!(
            started_at.elapsed() < Duration::from_secs(60),
            "timed out moving the leader of partition {partition}"
        );
        let command = json!({"change": "move_leader", "topic": TOPIC, "partition": partition, "to": broker_id});
        change(zones, &command);
        sleep_secs(0.2);
    }
}

/// The leader epoch of each partition, as reported by `broker`.
fn epochs(zones: &TestCluster, broker: usize) -> Vec<Option<u64>> {
    let states = partition_states(&zones.brokers[broker], TOPIC).unwrap();
    let epochs = states.iter().map(|state| state["leader_epoch"].as_u64());
    epochs.collect()
}

/// No election is needed when all leaders are on the majority side of a network partition.
#[test]
#[ignore = "requires root"]
fn isolated_follower_causes_no_leader_change() {
    let fixture = Fixture::start(&[]);
    let zones = &fixture.zones;
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    let mut outages = Vec::new();
    for round in 0..rounds() {
        let isolated = (fixture.controller() + round) % 3;
        let others = [(isolated + 1) % 3, (isolated + 2) % 3];
        for (partition, to) in (0..PARTITIONS).zip(others.into_iter().cycle()) {
            move_leader(zones, partition, to);
        }
        zones.wait_converged(TOPIC).unwrap();
        let before = epochs(zones, others[0]);
        let started_at = Instant::now();
        for other in others {
            fixture.network.partition(isolated, other).unwrap();
        }
        sleep_secs(6.0);
        assert_eq!(epochs(zones, others[0]), before);
        fixture.network.heal().unwrap();
        outages.push((started_at, Instant::now()));
        zones.wait_converged(TOPIC).unwrap();
        assert_eq!(epochs(zones, others[0]), before);
    }
    let published = load.check();
    for (started_at, healed_at) in outages {
        let longest = longest_gap(&published, started_at, healed_at);
        println!("isolated follower: longest acknowledgment gap {longest:?}");
    }
}

/// Without a controller quorum, leaders accept publishes until their lease expires. They then
/// reject publishes until the quorum returns.
#[test]
#[ignore = "requires root"]
fn publishes_stop_at_lease_expiry_until_quorum_returns() {
    let fixture = Fixture::start(&["--control-lease-ms", "10000"]);
    let load = Load::start(&fixture.zones.addresses(), TOPIC, PARTITIONS);
    let mut outages = Vec::new();
    for _ in 0..rounds().div_ceil(2) {
        load.wait_for_progress();
        fixture
            .network
            .block_ports(&fixture.zones.control_ports)
            .unwrap();
        let started_at = Instant::now();
        sleep_secs(17.0);
        outages.push((started_at, Instant::now()));
        fixture.network.heal().unwrap();
        fixture.zones.wait_converged(TOPIC).unwrap();
        load.wait_for_progress();
    }
    let published = load.check();
    for (started_at, healed_at) in outages {
        let seconds = |count| Duration::from_secs(count);
        for history in &published {
            assert!(
                history.count_between(started_at, started_at + seconds(4)) > 0,
                "no publish was acknowledged during the lease"
            );
            assert_eq!(
                history.count_between(started_at + seconds(15), healed_at),
                0,
                "a publish was acknowledged after the lease expired"
            );
        }
        let resume_time = published
            .iter()
            .filter_map(|history| history.time_to_next_acknowledgement(healed_at))
            .max();
        println!("quorum restored: publishing resumed after {resume_time:?}");
    }
}

/// Creates a topic whose leaders the balancer leaves in the zone of the broker with the index `home`.
fn create_topic_led_by(zones: &TestCluster, topic: &str, home: usize) {
    let zone = ["a", "b", "c"][home];
    let settings = json!({ "corelog.leader.zone": zone });
    let body = json!({ "name": topic, "partitions": PARTITIONS, "settings": settings });
    let mut connection = zones.brokers[home].http().unwrap();
    connection.post("/v1/topics", &body).unwrap();
    zones.wait_converged(topic).unwrap();
}

fn assert_has_first_leaders(zones: &TestCluster, topic: &str, home: usize) {
    for state in partition_states(&zones.brokers[home], topic).unwrap() {
        assert_eq!(leader_of(&state), Some(home as u64 + 1), "{state}");
        assert_eq!(state["leader_epoch"], 0, "{state}");
    }
}

#[test]
#[ignore = "requires root"]
fn leadership_is_stable_with_20_ms_inter_zone_latency() {
    let mut fixture = Fixture::start(&[]);
    let delay = Duration::from_millis(20);
    let _slow = fixture.delay_links(delay);
    let zones = &fixture.zones;
    let controller = zones.controller_index().unwrap();
    let topics = ["payments", "refunds", "invoices"];
    for (home, topic) in topics.into_iter().enumerate() {
        create_topic_led_by(zones, topic, home);
    }
    let loads = topics.map(|topic| Load::start(&zones.addresses(), topic, PARTITIONS));
    let started_at = Instant::now();
    sleep_secs(5.0 * rounds() as f64);
    let end = Instant::now();
    for (home, topic) in topics.into_iter().enumerate() {
        assert_has_first_leaders(zones, topic, home);
    }
    assert_eq!(zones.controller_index().unwrap(), controller);
    let published = Vec::from_iter(loads.into_iter().flat_map(Load::check));
    for history in &published {
        let count = history.count_between(started_at, end) as u32;
        // Each record takes a round trip to another zone. A higher rate means that the delay was
        // not applied.
        assert!(
            delay * 2 * count <= end - started_at,
            "{count} records are too many for the link delay"
        );
    }
    let longest = longest_gap(&published, started_at, end);
    println!("20 ms between zones: longest acknowledgment gap {longest:?}");
}

#[test]
#[ignore = "requires root"]
fn regions_80_ms_apart_keep_their_leaders_and_survive_the_loss_of_one() {
    let mut fixture = Fixture::start(&["--peer-round-trip-ms", "80"]);
    let _slow = fixture.delay_links(Duration::from_millis(40));
    let zones = &mut fixture.zones;
    // The region that fails has the controller and all leaders.
    let topic = "payments";
    let home = zones.controller_index().unwrap();
    create_topic_led_by(zones, topic, home);

    let load = Load::start(&zones.addresses(), topic, PARTITIONS);
    load.wait_for_progress();
    let started_at = Instant::now();
    sleep_secs(5.0 * rounds() as f64);
    assert_has_first_leaders(zones, topic, home);
    assert_eq!(zones.controller_index().unwrap(), home);

    // A region fails silently, so the others must rely on their timeouts.
    let failed_at = Instant::now();
    zones.brokers[home].signal(libc::SIGSTOP).unwrap();
    corelog_harness::wait::until("the other regions lead", || {
        let states = partition_states(&zones.brokers[(home + 1) % 3], topic);
        let has_moved = |state: &Value| leader_of(state).is_some_and(|id| id != home as u64 + 1);
        states.is_some_and(|states| states.iter().all(has_moved))
    });
    let failover = failed_at.elapsed();
    zones.brokers[home].kill9().unwrap();
    load.wait_for_progress();
    let count = load.check()[0].count_between(started_at, failed_at) as u32;
    let mean = (failed_at - started_at) / count.max(1);
    println!(
        "80 ms between zones: one acknowledgment per {mean:?}, new leaders after {failover:?}"
    );
}

/// Moves a replica between two brokers of one zone while a zone fails. Each zone fails in turn,
/// including the replica's own.
#[test]
fn reassignment_completes_despite_zone_outage() {
    let mut zones =
        TestCluster::start_brokers(["a", "b", "c", "c"].map(BrokerSpec::in_zone).to_vec()).unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    sleep_secs(1.0);
    for round in 0..rounds().max(3) {
        let replica_brokers = |zones: &TestCluster| -> Option<Vec<u64>> {
            let mut states = zones
                .brokers
                .iter()
                .filter_map(|broker| partition_states(broker, TOPIC));
            let state = states.next()?.into_iter().next()?;
            let replicas = state["replicas"].as_array()?.iter();
            let mut voters: Vec<u64> = replicas
                .filter(|replica| replica["role"] != "lost")
                .filter_map(|replica| replica["broker"].as_u64())
                .collect();
            voters.sort_unstable();
            Some(voters)
        };
        let (from, to) = match replica_brokers(&zones).unwrap()[..] {
            [1, 2, 3] => (3, 4),
            [1, 2, 4] => (4, 3),
            ref other => panic!("{other:?}"),
        };
        change(
            &zones,
            &json!({"change": "move_replica", "topic": TOPIC, "partition": 0, "from": from, "to": to}),
        );
        sleep_secs((round * 37 % 150) as f64 / 1_000.0);
        let lost = [0..1, 1..2, 2..4][round % 3].clone();
        for broker in &mut zones.brokers[lost.clone()] {
            broker.kill9().unwrap();
        }
        sleep_secs(2.0);
        for broker in &mut zones.brokers[lost.clone()] {
            broker.spawn().unwrap();
        }
        for broker in &mut zones.brokers[lost] {
            broker.wait_ready().unwrap();
        }
        let restored_at = Instant::now();
        while replica_brokers(&zones) != Some(vec![1, 2, to]) {
            assert!(
                restored_at.elapsed() < Duration::from_secs(60),
                "{:?}",
                replica_brokers(&zones)
            );
            sleep_secs(0.05);
        }
        zones.wait_converged(TOPIC).unwrap();
        println!(
            "reassignment completed {:?} after the zone was restored",
            restored_at.elapsed()
        );
    }
    load.check();
}

/// Retries a publish until the current leader accepts it. Returns the base offset.
fn publish(zones: &TestCluster, batch: &Bytes) -> i64 {
    let started_at = Instant::now();
    let mut addresses = zones.addresses();
    loop {
        assert!(
            started_at.elapsed() < Duration::from_secs(60),
            "timed out publishing the batch"
        );
        let response = leader(&addresses, TOPIC, 0).and_then(|leader| {
            let mut connection = Connection::open(&leader).ok()?;
            connection.produce(TOPIC, 0, batch.clone()).ok()
        });
        match response {
            Some(response) if response.error_code == ErrorCode::NONE => {
                return response.base_offset;
            }
            Some(response) => assert!(response.error_code.is_retriable(), "{response:?}"),
            None => {}
        }
        addresses.rotate_left(1);
        sleep_secs(0.02);
    }
}

/// A producer that missed an acknowledgment retries at the new leader and receives the original
/// offset.
#[test]
fn publish_retried_after_failover_is_stored_once() {
    let mut zones = TestCluster::start().unwrap();
    zones.create_topic(TOPIC, 1).unwrap();
    let mut expected = Vec::new();
    for round in 0..rounds().max(4) {
        let address = crate::wait_for_leader(&zones.addresses(), TOPIC, 0);
        let mut connection = Connection::open(&address).unwrap();
        let producer = connection.init_producer().unwrap();
        let [first, second] = [0, 1].map(|number| batch(producer, number));
        let first_offset = publish(&zones, &first);
        // The short timeout drops the response. In some rounds the record is lost too.
        let timeout = Duration::from_micros(1 + 700 * (round as u64 % 4));
        connection.set_read_timeout(timeout).unwrap();
        let _ = connection.produce(TOPIC, 0, second.clone());
        let addresses = zones.addresses();
        let victim = addresses
            .iter()
            .position(|candidate| *candidate == address)
            .unwrap();
        zones.brokers[victim].kill9().unwrap();
        let second_offset = publish(&zones, &second);
        assert_eq!(second_offset, first_offset + 1);
        assert_eq!(publish(&zones, &second), second_offset);
        assert_eq!(publish(&zones, &first), first_offset);
        expected.extend([(first_offset, value(0)), (second_offset, value(1))]);
        zones.brokers[victim].restart().unwrap();
        zones.wait_converged(TOPIC).unwrap();
    }
    let stored = read(&zones.addresses(), TOPIC, 0, expected.len() as i64);
    assert_eq!(stored, expected);
}

/// With two of three zones down, every publish fails and every error is retriable.
#[test]
fn last_surviving_zone_returns_only_retriable_errors() {
    const PROBES: &str = "probes";
    let mut zones = TestCluster::start().unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    zones.create_topic(PROBES, PARTITIONS).unwrap();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    for round in 0..rounds() {
        sleep_secs(1.5);
        let survivor = round % 3;
        let lost = [(survivor + 1) % 3, (survivor + 2) % 3];
        for broker in lost {
            zones.brokers[broker].kill9().unwrap();
        }
        let mut connection = Connection::open(&zones.addresses()[survivor]).unwrap();
        let started_at = Instant::now();
        let mut rejected = 0;
        let mut served = 0;
        // Keep fetching until after the survivor has given up its leaderships.
        while rejected == 0 || started_at.elapsed() < Duration::from_secs(5) {
            assert!(
                started_at.elapsed() < corelog_harness::wait::TIMEOUT,
                "no fetch was rejected"
            );
            for partition in 0..PARTITIONS {
                let fetched = connection.fetch(TOPIC, partition, 0).unwrap();
                if fetched.error_code == ErrorCode::NONE {
                    let first = corelog_batch::batches(fetched.records.to_bytes()).next();
                    served += usize::from(first.is_some_and(|batch| batch.is_ok()));
                } else {
                    assert!(fetched.error_code.is_retriable(), "{fetched:?}");
                    rejected += 1;
                }
            }
            sleep_secs(0.05);
        }
        println!(
            "one zone left: {served} fetches served, {rejected} rejected with a retriable error"
        );
        for partition in 0..PARTITIONS {
            let response = connection.produce(PROBES, partition, batch((-1, -1), 0));
            let code = response.unwrap().error_code;
            assert!(code != ErrorCode::NONE && code.is_retriable(), "{code:?}");
        }
        for broker in lost {
            zones.brokers[broker].spawn().unwrap();
        }
        for broker in lost {
            zones.brokers[broker].wait_ready().unwrap();
        }
        zones.wait_converged(TOPIC).unwrap();
    }
    sleep_secs(1.0);
    load.check();
}
