//! Three brokers in three zones, on real processes, whose links are cut and whose disks fail: nothing that was
//! acknowledged is lost, nothing is stored twice, and whoever publishes goes on soon.
//!
//! `./test --only zone-faults` runs them against the release binary; they need root. `CORELOG_ROUNDS` says how often each
//! fault comes (1).
#![allow(clippy::unwrap_used, clippy::panic)]

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_tests::http;
use corelog_tests::kafka::Connection;
use corelog_tests::power_cut::{self, PowerCut};
use corelog_tests::scratch::Scratch;
use corelog_tests::zones::load::{Load, Published, batch, read, value};
use corelog_tests::zones::network::Network;
use corelog_tests::zones::slow_links::SlowLinks;
use corelog_tests::zones::{Place, Zones, leader, states_at, told};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 6;

/// How often each fault comes.
fn rounds() -> usize {
    std::env::var("CORELOG_ROUNDS").map_or(1, |text| text.parse().unwrap())
}

/// Lets the load run for a while.
fn pass(seconds: f64) {
    std::thread::sleep(Duration::from_secs_f64(seconds));
}

/// The longest time without an acknowledgement that any partition had between the two.
fn longest_gap(published: &[Published], begin: Instant, end: Instant) -> Duration {
    let gaps = published
        .iter()
        .map(|one| one.longest_gap_between(begin, end));
    gaps.max().unwrap_or_default()
}

/// Brokers on hosts of their own. They go before the network does.
struct Rig {
    zones: Zones,
    network: Network,
}

impl Rig {
    fn start(arguments: &[&str]) -> Self {
        let network = Network::new(3).unwrap();
        let hosts = network.hosts().iter().zip(["a", "b", "c"]);
        let places = hosts.map(|(host, zone)| Place {
            host: Some(host.clone()),
            arguments: arguments.iter().map(ToString::to_string).collect(),
            ..Place::in_zone(zone)
        });
        let zones = Zones::start_at(places.collect()).unwrap();
        zones.create_topic(TOPIC, PARTITIONS).unwrap();
        Self { zones, network }
    }

    /// The broker that leads most of the topic, from 0.
    fn leading_most(&self) -> usize {
        let states = states_at(&self.zones.brokers[0], TOPIC).unwrap();
        let leaders: Vec<u64> = states.iter().filter_map(leader_of).collect();
        let leads = |broker: &usize| {
            leaders
                .iter()
                .filter(|one| **one == *broker as u64 + 1)
                .count()
        };
        (0..3).max_by_key(leads).unwrap()
    }

    /// The broker that leads the control plane, from 0.
    fn controller(&self) -> usize {
        let status = self.zones.status().unwrap_or_default();
        status["control_leader"].as_u64().unwrap_or(1) as usize - 1
    }
}

/// Cuts links under load, again and again, around the broker that leads most.
fn cut_again_and_again(what: &str, cut: impl Fn(&Network, [usize; 3])) {
    let rig = Rig::start(&[]);
    let load = Load::start(&rig.zones.addresses(), TOPIC, PARTITIONS);
    let mut cuts = Vec::new();
    for round in 0..rounds() {
        pass(1.0);
        let begin = rig.leading_most();
        let is_controller = rig.controller() == begin;
        let begun = Instant::now();
        cut(&rig.network, [begin, (begin + 1) % 3, (begin + 2) % 3]);
        pass(8.0);
        rig.network.heal().unwrap();
        let healed = Instant::now();
        rig.zones.wait_agreed(TOPIC).unwrap();
        cuts.push(((round, is_controller), begun, healed, healed.elapsed()));
    }
    pass(1.0);
    let published = load.check();
    for ((round, is_controller), begun, healed, whole_after) in cuts {
        println!(
            "{what}, round {round} (it led the control plane: {is_controller}): longest time without an acknowledgement {:?}, after the links were whole {:?}; \
             all copies whole after {whole_after:?}",
            longest_gap(&published, begun, healed),
            longest_gap(&published, healed, healed + whole_after),
        );
    }
}

#[test]
#[ignore = "needs the built program and root; ./test --only zone-faults"]
fn a_broker_cut_off_from_both_others_leads_nothing_any_more_and_follows_when_it_is_back() {
    cut_again_and_again("one cut off", |network, [cut_off, one, other]| {
        network.part(cut_off, one).unwrap();
        network.part(cut_off, other).unwrap();
    });
}

/// Whoever can still be heard, but hears nobody, must not lead on.
#[test]
#[ignore = "needs the built program and root; ./test --only zone-faults"]
fn a_broker_that_sends_but_does_not_hear_holds_nobody_up() {
    cut_again_and_again("one sends only", |network, [deaf, one, other]| {
        network.cut(one, deaf).unwrap();
        network.cut(other, deaf).unwrap();
    });
}

#[test]
#[ignore = "needs the built program and root; ./test --only zone-faults"]
fn a_broker_that_hears_but_does_not_send_holds_nobody_up() {
    cut_again_and_again("one hears only", |network, [mute, one, other]| {
        network.cut(mute, one).unwrap();
        network.cut(mute, other).unwrap();
    });
}

#[test]
#[ignore = "needs the built program and root; ./test --only zone-faults"]
fn two_brokers_that_see_only_the_third_hold_nobody_up() {
    cut_again_and_again("two do not see each other", |network, [one, other, _]| {
        network.part(one, other).unwrap();
    });
}

/// A disk that loses what was not synced when its power is cut, and that can be filled up.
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

/// A cluster whose brokers stand on disks of their own. They go before the disks do.
fn on_disks(disks: &[Disk]) -> Zones {
    let disks = disks.iter().zip(["a", "b", "c"]);
    let places = disks.map(|(disk, zone)| Place {
        data_directory: Some(disk.power.path().join("data")),
        ..Place::in_zone(zone)
    });
    let zones = Zones::start_at(places.collect()).unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    zones
}

fn spawn_all(zones: &mut Zones) {
    for broker in &mut zones.brokers {
        broker.spawn().unwrap();
    }
    for broker in &mut zones.brokers {
        broker.wait_ready().unwrap();
    }
}

/// What two zones have synced is there when the power comes back, whatever all three disks have forgotten.
#[test]
#[ignore = "needs the built program, root and /dev/fuse; ./test --only zone-faults"]
fn all_zones_lose_power_at_once_and_come_back_with_everything() {
    for disk_round in 0..rounds().div_ceil(4) as u64 {
        // Without chance a disk forgets all that was not synced; with it, some of that is kept or torn.
        let chance = |zone| Some(disk_round * 3 + zone).filter(|_| zone > 0);
        let disks: Vec<Disk> = (0..3).map(|zone| Disk::new(chance(zone))).collect();
        let mut zones = on_disks(&disks);
        let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
        for _ in 0..rounds().min(4) {
            pass(1.5);
            disks.iter().for_each(|disk| disk.power.cut());
            for broker in &mut zones.brokers {
                broker.kill9().unwrap();
            }
            disks.iter().for_each(|disk| disk.power.restore());
            let restored = Instant::now();
            spawn_all(&mut zones);
            zones.wait_agreed(TOPIC).unwrap();
            println!(
                "all copies whole {:?} after the power came back",
                restored.elapsed()
            );
        }
        pass(1.0);
        load.check();
    }
}

/// The others go on, also with what the broker on the full disk led, and it catches up once there is room.
#[test]
#[ignore = "needs the built program, root and /dev/fuse; ./test --only zone-faults"]
fn a_full_disk_stops_nobody_and_its_broker_comes_back_once_there_is_room() {
    // Whoever could not go on is not made leader again for a minute: each disk is filled once.
    for _ in 0..rounds().div_ceil(3) {
        let disks: Vec<Disk> = (0..3).map(|_| Disk::new(None)).collect();
        let zones = on_disks(&disks);
        let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
        let mut ends = Vec::new();
        for disk in disks.iter().take(rounds()) {
            pass(1.0);
            let begun = Instant::now();
            disk.power.limit_free_bytes(Some(0));
            // Preallocated space may absorb the first writes.
            pass(8.0);
            load.wait_taken();
            disk.power.limit_free_bytes(None);
            ends.push((begun, Instant::now()));
            zones.wait_agreed(TOPIC).unwrap();
        }
        pass(1.0);
        let published = load.check();
        for (begun, end) in ends {
            let longest = longest_gap(&published, begun, end);
            println!("a full disk: longest time without an acknowledgement {longest:?}");
        }
    }
}

/// Turns one bit over in the middle of every segment of the topic.
fn flip_bits(data_directory: &Path, topic: &str) -> usize {
    let mut flipped = 0;
    for partition in 0..PARTITIONS {
        let folder = data_directory.join(format!("topics/{topic}/{partition}"));
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|extension| extension != "log") {
                continue;
            }
            let mut bytes = std::fs::read(&path).unwrap();
            // Behind the last batch stand zeros.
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

/// Bits flip on the disk of a broker that is down; then it leads every partition, and all is read from it.
#[test]
#[ignore = "needs the built program; ./test --only zone-faults"]
fn flipped_bits_are_noticed_and_never_served() {
    for round in 0..rounds().max(2) {
        let mut zones = Zones::start().unwrap();
        zones.create_topic(TOPIC, PARTITIONS).unwrap();
        let id = topic_id(&zones);
        let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
        (0..20).for_each(|_| load.wait_taken());
        zones.wait_agreed(TOPIC).unwrap();
        let victim = round % 3;
        // After an orderly end nothing but a reader comes upon the damage; after any other, recovery may.
        match round % 2 {
            0 => drop(zones.brokers[victim].stop().unwrap()),
            _ => zones.brokers[victim].kill9().unwrap(),
        }
        let flipped = flip_bits(&zones.brokers[victim].data_directory(), &id);
        assert!(flipped >= PARTITIONS as usize, "{flipped} segments");
        pass(1.0);
        zones.brokers[victim].restart().unwrap();
        zones.wait_agreed(TOPIC).unwrap();
        for partition in 0..PARTITIONS {
            move_leader(&zones, partition, victim);
        }
        load.check();
        let count = |name| zones.brokers[victim].counter(name).unwrap() as usize;
        let mended = count("corelog_batches_mended_total");
        let forgotten = count("corelog_logs_forgotten_total");
        // What lies above the checkpoint looks like a write that a crash has torn: recovery cuts it, and says so.
        let log = std::fs::read_to_string(zones.brokers[victim].log_path()).unwrap();
        let cut = log.matches("tail was cut").count();
        println!(
            "{flipped} bits flipped: {mended} batches put back, {forgotten} logs filled anew, {cut} cut and filled up"
        );
        assert!(mended + forgotten + cut >= flipped);
    }
}

fn topic_id(zones: &Zones) -> String {
    let described = told(&zones.brokers[0], &format!("/v1/topics/{TOPIC}")).unwrap();
    described["id"].as_str().unwrap().to_owned()
}

/// Asks for a change of the cluster, from whichever broker takes it, until it is on record.
fn change(zones: &Zones, change: &Value) {
    let begun = Instant::now();
    loop {
        let answered = zones.brokers.iter().find_map(|broker| {
            let mut connection = http::Connection::open(&broker.http_address()).ok()?;
            connection.post("/v1/cluster/changes", change).ok()
        });
        if answered.is_some() {
            return;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{change}");
        pass(0.1);
    }
}

fn leader_of(state: &Value) -> Option<u64> {
    let mut replicas = state["replicas"].as_array()?.iter();
    replicas.find(|one| one["role"] == "leader")?["broker"].as_u64()
}

/// Lets that broker, counted from 0, lead a partition.
fn move_leader(zones: &Zones, partition: i32, to: usize) {
    let number = to as u64 + 1;
    let is_so = || {
        let states = states_at(&zones.brokers[to], TOPIC).unwrap_or_default();
        let state = states.iter().find(|one| one["partition"] == partition);
        state.and_then(leader_of) == Some(number)
    };
    let begun = Instant::now();
    while !is_so() {
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "partition {partition}"
        );
        let wish =
            json!({"change": "move_leader", "topic": TOPIC, "partition": partition, "to": number});
        change(zones, &wish);
        pass(0.2);
    }
}

/// The epoch of each partition, as that broker is told.
fn epochs(zones: &Zones, broker: usize) -> Vec<Option<u64>> {
    let states = states_at(&zones.brokers[broker], TOPIC).unwrap();
    let epochs = states.iter().map(|state| state["leader_epoch"].as_u64());
    epochs.collect()
}

/// With the leaders on the side of the majority nothing has to change.
#[test]
#[ignore = "needs the built program and root; ./test --only zone-faults"]
fn a_follower_that_is_cut_off_costs_no_leader_its_office() {
    let rig = Rig::start(&[]);
    let zones = &rig.zones;
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    let mut cuts = Vec::new();
    for round in 0..rounds() {
        let cut_off = (rig.controller() + round) % 3;
        let others = [(cut_off + 1) % 3, (cut_off + 2) % 3];
        for (partition, to) in (0..PARTITIONS).zip(others.into_iter().cycle()) {
            move_leader(zones, partition, to);
        }
        zones.wait_agreed(TOPIC).unwrap();
        let before = epochs(zones, others[0]);
        let begun = Instant::now();
        for other in others {
            rig.network.part(cut_off, other).unwrap();
        }
        pass(6.0);
        assert_eq!(epochs(zones, others[0]), before);
        rig.network.heal().unwrap();
        cuts.push((begun, Instant::now()));
        zones.wait_agreed(TOPIC).unwrap();
        assert_eq!(epochs(zones, others[0]), before);
    }
    let published = load.check();
    for (begun, healed) in cuts {
        let longest = longest_gap(&published, begun, healed);
        println!("a follower cut off: longest time without an acknowledgement {longest:?}");
    }
}

/// Leaders go on without the control plane for as long as their lease says, then refuse, and go on once it is back.
#[test]
#[ignore = "needs the built program and root; ./test --only zone-faults"]
fn without_a_majority_of_the_control_plane_publishing_ends_with_the_lease_and_begins_again() {
    let rig = Rig::start(&["--control-lease-ms", "5000"]);
    let load = Load::start(&rig.zones.addresses(), TOPIC, PARTITIONS);
    let mut cuts = Vec::new();
    for _ in 0..rounds().div_ceil(2) {
        load.wait_taken();
        let begun = Instant::now();
        rig.network.cut_ports(&rig.zones.control_ports).unwrap();
        pass(12.0);
        cuts.push((begun, Instant::now()));
        rig.network.heal().unwrap();
        rig.zones.wait_agreed(TOPIC).unwrap();
        load.wait_taken();
    }
    let published = load.check();
    for (begun, healed) in cuts {
        let seconds = |count| Duration::from_secs(count);
        for one in &published {
            assert!(
                one.count_between(begun, begun + seconds(4)) > 0,
                "the lease is not used"
            );
            assert_eq!(
                one.count_between(begun + seconds(10), healed),
                0,
                "the lease is over"
            );
        }
        let again = published
            .iter()
            .filter_map(|one| one.next_after(healed))
            .max();
        println!("control plane back: published again after {again:?}");
    }
}

/// Zones lie some way from each other.
#[test]
#[ignore = "needs the built program and root; ./test --only zone-faults"]
fn zones_that_are_twenty_milliseconds_apart_keep_their_leaders() {
    let mut rig = Rig::start(&[]);
    let ports = rig.zones.control_ports.iter();
    let ports: Vec<Vec<u16>> = ports.map(|port| vec![*port, port + 1]).collect();
    let delay = Duration::from_millis(20);
    let _slow = SlowLinks::new(&rig.network, &ports, delay).unwrap();
    // Connections that come about from now on are slow.
    for broker in &mut rig.zones.brokers {
        broker.kill9().unwrap();
    }
    spawn_all(&mut rig.zones);
    rig.zones.wait_agreed(TOPIC).unwrap();
    let load = Load::start(&rig.zones.addresses(), TOPIC, PARTITIONS);
    let before = epochs(&rig.zones, 0);
    let begun = Instant::now();
    pass(5.0 * rounds() as f64);
    let end = Instant::now();
    assert_eq!(epochs(&rig.zones, 0), before);
    let published = load.check();
    for one in &published {
        let count = one.count_between(begun, end) as u32;
        // Each record went to another zone and back: otherwise nothing was slow.
        assert!(delay * 2 * count <= end - begun, "{count} records");
    }
    let longest = longest_gap(&published, begun, end);
    println!("20 ms between zones: longest time without an acknowledgement {longest:?}");
}

/// A replica moves from one broker of a zone to the other one while any zone is lost, this one included.
#[test]
#[ignore = "needs the built program; ./test --only zone-faults"]
fn a_replica_arrives_though_a_zone_is_lost_on_the_way() {
    let mut zones = Zones::start_at(["a", "b", "c", "c"].map(Place::in_zone).to_vec()).unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    pass(1.0);
    for round in 0..rounds().max(3) {
        let holders = |zones: &Zones| -> Option<Vec<u64>> {
            let mut states = zones
                .brokers
                .iter()
                .filter_map(|broker| states_at(broker, TOPIC));
            let state = states.next()?.into_iter().next()?;
            let replicas = state["replicas"].as_array()?.iter();
            let mut voters: Vec<u64> = replicas
                .filter(|one| one["role"] != "lost")
                .filter_map(|one| one["broker"].as_u64())
                .collect();
            voters.sort_unstable();
            Some(voters)
        };
        let (from, to) = match holders(&zones).unwrap()[..] {
            [1, 2, 3] => (3, 4),
            [1, 2, 4] => (4, 3),
            ref other => panic!("{other:?}"),
        };
        change(
            &zones,
            &json!({"change": "move_replica", "topic": TOPIC, "partition": 0, "from": from, "to": to}),
        );
        pass((round * 37 % 150) as f64 / 1_000.0);
        let lost = [0..1, 1..2, 2..4][round % 3].clone();
        for broker in &mut zones.brokers[lost.clone()] {
            broker.kill9().unwrap();
        }
        pass(2.0);
        for broker in &mut zones.brokers[lost.clone()] {
            broker.spawn().unwrap();
        }
        for broker in &mut zones.brokers[lost] {
            broker.wait_ready().unwrap();
        }
        let back = Instant::now();
        while holders(&zones) != Some(vec![1, 2, to]) {
            assert!(
                back.elapsed() < Duration::from_secs(60),
                "{:?}",
                holders(&zones)
            );
            pass(0.05);
        }
        zones.wait_agreed(TOPIC).unwrap();
        println!(
            "the replica has arrived {:?} after the zone was back",
            back.elapsed()
        );
    }
    load.check();
}

/// Publishes until it is taken, by whoever leads.
fn publish(zones: &Zones, batch: &Bytes) -> i64 {
    let begun = Instant::now();
    let mut addresses = zones.addresses();
    loop {
        assert!(begun.elapsed() < Duration::from_secs(60), "nobody takes it");
        let answer = leader(&addresses, TOPIC, 0).and_then(|leader| {
            let mut connection = Connection::open(&leader).ok()?;
            connection.produce(TOPIC, 0, batch.clone()).ok()
        });
        match answer {
            Some(answer) if answer.error_code == ErrorCode::NONE => return answer.base_offset,
            Some(answer) => assert!(answer.error_code.is_retriable(), "{answer:?}"),
            None => {}
        }
        addresses.rotate_left(1);
        pass(0.02);
    }
}

/// Whoever did not hear the acknowledgement says it again, to the next leader, and is told where it stands.
#[test]
#[ignore = "needs the built program; ./test --only zone-faults"]
fn a_publish_whose_acknowledgement_was_lost_with_its_leader_is_stored_once() {
    let mut zones = Zones::start().unwrap();
    zones.create_topic(TOPIC, 1).unwrap();
    let mut expected = Vec::new();
    for round in 0..rounds().max(4) {
        let address = leader(&zones.addresses(), TOPIC, 0).unwrap();
        let mut connection = Connection::open(&address).unwrap();
        let producer = connection.init_producer().unwrap();
        let [first, second] = [0, 1].map(|number| batch(producer, number));
        let first_offset = publish(&zones, &first);
        // The answer is not waited for: it is lost, sometimes with the record.
        let patience = Duration::from_micros(1 + 700 * (round as u64 % 4));
        connection.wait_at_most(patience).unwrap();
        let _ = connection.produce(TOPIC, 0, second.clone());
        let addresses = zones.addresses();
        let victim = addresses.iter().position(|one| *one == address).unwrap();
        zones.brokers[victim].kill9().unwrap();
        let second_offset = publish(&zones, &second);
        assert_eq!(second_offset, first_offset + 1);
        assert_eq!(publish(&zones, &second), second_offset);
        assert_eq!(publish(&zones, &first), first_offset);
        expected.extend([(first_offset, value(0)), (second_offset, value(1))]);
        zones.brokers[victim].restart().unwrap();
        zones.wait_agreed(TOPIC).unwrap();
    }
    let stored = read(&zones.addresses(), TOPIC, 0, expected.len() as i64);
    assert_eq!(stored, expected);
}

/// Of three zones one is left: whatever a client asks, it is told to try again, and nothing is made up.
#[test]
#[ignore = "needs the built program; ./test --only zone-faults"]
fn with_one_zone_left_every_refusal_says_try_again_and_reads_show_only_what_was_committed() {
    const PROBES: &str = "probes";
    let mut zones = Zones::start().unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    zones.create_topic(PROBES, PARTITIONS).unwrap();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    for round in 0..rounds() {
        pass(1.5);
        let survivor = round % 3;
        let lost = [(survivor + 1) % 3, (survivor + 2) % 3];
        for broker in lost {
            zones.brokers[broker].kill9().unwrap();
        }
        let mut connection = Connection::open(&zones.addresses()[survivor]).unwrap();
        let begun = Instant::now();
        let (mut refused, mut served) = (0, 0);
        // Beyond the time for which a leader believes that it is one.
        while begun.elapsed() < Duration::from_secs(5) {
            for partition in 0..PARTITIONS {
                let fetched = connection.fetch(TOPIC, partition, 0).unwrap();
                if fetched.error_code == ErrorCode::NONE {
                    let first = corelog_batch::batches(fetched.records.to_bytes()).next();
                    served += usize::from(first.is_some_and(|batch| batch.is_ok()));
                } else {
                    assert!(fetched.error_code.is_retriable(), "{fetched:?}");
                    refused += 1;
                }
            }
            pass(0.05);
        }
        assert!(refused > 0);
        println!("one zone left: {served} reads were served, {refused} told to try again");
        for partition in 0..PARTITIONS {
            let answer = connection.produce(PROBES, partition, batch((-1, -1), 0));
            let code = answer.unwrap().error_code;
            assert!(code != ErrorCode::NONE && code.is_retriable(), "{code:?}");
        }
        for broker in lost {
            zones.brokers[broker].spawn().unwrap();
        }
        for broker in lost {
            zones.brokers[broker].wait_ready().unwrap();
        }
        zones.wait_agreed(TOPIC).unwrap();
    }
    pass(1.0);
    load.check();
}
