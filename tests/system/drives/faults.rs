//! Drives that fail, freeze, fill up and lose power. The faulty drive is the first, which has the metadata store.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use corelog_client::api::drives::DriveState;
use corelog_harness::broker::Broker;
use corelog_harness::loop_disk::LoopDisk;
use corelog_harness::power_cut::{self, PowerCut};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{TestCluster, get_json};
use corelog_wire::{DescribeLogDirsRequest, ErrorCode};
use serde_json::json;

use super::{
    PARTITIONS, TOPIC, create_directory, describe, drive_command, format_drives, joined,
    move_replica, set_seed, start_load, start_standalone, start_zones,
};
use crate::is_long;
use crate::load::Load;

/// Starts a cluster in which broker 1 leads a partition on each drive.
fn start_leading(faulty: &Path, good: &Path) -> (TestCluster, Load) {
    let cluster = start_zones(&[faulty, good]);
    let load = start_load(&cluster);
    move_replica(&cluster.brokers[0], 0, faulty);
    move_replica(&cluster.brokers[0], 3, good);
    cluster.spread_leaders(TOPIC, PARTITIONS).unwrap();
    (cluster, load)
}

#[track_caller]
fn wait_for_health(broker: &Broker, text: &str) {
    let health = || {
        get_json(broker, "/v1/cluster/health")
            .unwrap_or_default()
            .to_string()
    };
    wait::for_state(health, |health| health.contains(text));
}

#[track_caller]
fn wait_for_problem(broker: &Broker, drive: &Path, problem: &str) {
    wait_for_health(
        broker,
        &format!("drive {} of broker 1 {problem}", drive.display()),
    );
}

#[track_caller]
fn wait_for_all_replicas(cluster: &TestCluster, drive: &Path) {
    wait::for_state(
        || describe(&cluster.brokers[0], drive),
        |drive| drive.partitions == [0, 1, 2, 3],
    );
    cluster.wait_converged(TOPIC).unwrap();
    assert!(cluster.brokers[0].is_ready());
}

/// Reads all records from the replicas of broker 1.
fn check_on_first_broker(cluster: &TestCluster, load: Load) {
    for broker in [2, 3] {
        let drain = json!({ "change": "drain", "broker": broker });
        wait::until("the drain is accepted", || {
            cluster.request_change(&drain).unwrap() == 204
        });
    }
    cluster
        .wait("broker 1 leads everything", |status| {
            status["brokers"][0]["leader_count"] == status["partitions"]
        })
        .unwrap();
    load.check();
}

#[test]
#[ignore = "requires root, loop devices"]
fn failed_drive_is_rebuilt_and_replaced() {
    let disk = LoopDisk::mount().unwrap();
    let scratch = Scratch::new("drives").unwrap();
    let [good, new] = ["good", "new"].map(|name| create_directory(scratch.path(), name));
    let faulty = disk.path();
    let (mut cluster, load) = start_leading(&faulty, &good);

    disk.destroy().unwrap();
    wait_for_problem(&cluster.brokers[1], &faulty, "has failed");
    load.wait_for_progress();
    wait_for_all_replicas(&cluster, &good);
    cluster.create_topic("later", 1).unwrap();
    wait::until("the other drive has the audit log", || {
        fs::read_to_string(good.join("audit/admin.log")).is_ok_and(|log| log.contains("later"))
    });
    let broker = &mut cluster.brokers[0];
    let series = format!(
        r#"corelog_drive_state{{drive="{}",state="failed"}}"#,
        faulty.display()
    );
    assert_eq!(broker.counter(&series).unwrap(), 1);
    assert!(broker.counter("corelog_log_failures_total").unwrap() > 0);
    let described = broker
        .kafka()
        .unwrap()
        .request(&DescribeLogDirsRequest::default(), 4)
        .unwrap();
    let codes = Vec::from_iter(described.results.iter().map(|result| result.error_code));
    assert_eq!(codes, [ErrorCode::KAFKA_STORAGE_ERROR, ErrorCode::NONE]);

    broker.kill9().unwrap();
    broker.restart().unwrap();
    let failed = describe(broker, &faulty);
    assert_eq!(failed.state, DriveState::Failed);

    broker.kill9().unwrap();
    format_drives(&[&new]);
    broker.set_argument("--data-dirs", &joined(&[&new, &good]));
    broker.set_argument("--removed-drives", &failed.id);
    broker.restart().unwrap();
    move_replica(broker, 0, &new);
    wait_for_health(broker, "healthy");
    check_on_first_broker(&cluster, load);
}

#[test]
#[ignore = "requires root, loop devices"]
fn frozen_drive_stalls_and_recovers_or_fails() {
    if !is_long() {
        return;
    }
    let disk = LoopDisk::mount().unwrap();
    let scratch = Scratch::new("drives").unwrap();
    let faulty = disk.path();
    let good = create_directory(scratch.path(), "good");
    let (mut cluster, load) = start_leading(&faulty, &good);

    let freeze = disk.freeze().unwrap();
    wait_for_problem(&cluster.brokers[1], &faulty, "does not respond");
    load.wait_for_progress();
    drop(freeze);
    wait_for_health(&cluster.brokers[1], "healthy");

    let freeze = disk.freeze().unwrap();
    wait_for_problem(&cluster.brokers[1], &faulty, "has failed");
    wait_for_all_replicas(&cluster, &good);
    cluster.create_topic("later", 1).unwrap();
    drop(freeze);
    load.wait_for_progress();

    // The drive returns with outdated logs and metadata.
    cluster.brokers[0].kill9().unwrap();
    cluster.start_stopped().unwrap();
    wait_for_health(&cluster.brokers[0], "healthy");
    wait_for_all_replicas(&cluster, &good);
    check_on_first_broker(&cluster, load);
}

/// Breaks the drive while broker 1 is down. `fault` returns the repair.
fn check_start_with_broken_drive<R: FnOnce()>(faulty: &Path, fault: impl FnOnce() -> R) {
    let scratch = Scratch::new("drives").unwrap();
    let good = create_directory(scratch.path(), "good");
    let (mut cluster, load) = start_leading(faulty, &good);
    cluster.brokers[0].kill9().unwrap();
    let repair = fault();
    set_seed(&mut cluster);
    cluster.start_stopped().unwrap();
    wait_for_problem(&cluster.brokers[1], faulty, "has failed");
    assert!(good.join("control/metadata.discarded").exists());
    wait_for_all_replicas(&cluster, &good);
    let log = fs::read_to_string(cluster.brokers[0].log_path()).unwrap();
    assert!(!log.contains("discarded replicas"), "{log}");
    cluster.create_topic("later", 1).unwrap();

    // The drive returns with outdated logs, and with metadata that is not marked as stale.
    repair();
    cluster.brokers[0].kill9().unwrap();
    cluster.start_stopped().unwrap();
    wait_for_health(&cluster.brokers[0], "healthy");
    let log = fs::read_to_string(cluster.brokers[0].log_path()).unwrap();
    assert!(!log.contains("rolled back"), "{log}");
    assert_eq!(log.matches("rebuilding it from").count(), 1, "{log}");
    check_on_first_broker(&cluster, load);
}

#[test]
#[ignore = "requires root, FUSE"]
fn member_starts_with_a_drive_that_fails_all_io() {
    let scratch = Scratch::new("drives").unwrap();
    let mount_point = create_directory(scratch.path(), "faulty");
    let disk = PowerCut::mount(&mount_point, power_cut::Options::default()).unwrap();
    check_start_with_broken_drive(disk.path(), || {
        disk.cut();
        || disk.restore()
    });
}

#[test]
#[ignore = "requires root, loop devices"]
fn member_starts_with_a_read_only_drive() {
    let disk = LoopDisk::mount().unwrap();
    let remount = |options: &str| {
        let mut mount = Command::new("mount");
        mount.args(["-o", options]).arg(disk.path());
        // The kernel may still be closing the files of the killed broker.
        wait::until("the drive is remounted", || {
            mount.status().unwrap().success()
        });
    };
    check_start_with_broken_drive(&disk.path(), || {
        remount("remount,ro");
        || remount("remount,rw")
    });
}

#[test]
#[ignore = "requires root, loop devices"]
fn member_starts_with_a_frozen_drive() {
    if !is_long() {
        return;
    }
    let disk = LoopDisk::mount().unwrap();
    check_start_with_broken_drive(&disk.path(), || {
        let freeze = disk.freeze().unwrap();
        move || drop(freeze)
    });
}

#[test]
#[ignore = "requires root, loop devices"]
fn drive_that_fills_up_has_a_predicted_time() {
    if !is_long() {
        return;
    }
    let disk = LoopDisk::mount().unwrap();
    let cluster = start_standalone(&[&disk.path()]);
    // A prediction needs two minutes of history.
    let is_predicted = (0..300).any(|second| {
        fs::write(disk.path().join(format!("filler-{second}")), [1; 16 << 10]).unwrap();
        thread::sleep(Duration::from_secs(1));
        let seconds = cluster.brokers[0].counter("corelog_drive_full_in_seconds");
        seconds.is_ok_and(|seconds| seconds > 0)
    });
    assert!(is_predicted);
}

#[test]
#[ignore = "requires root, loop devices"]
fn replicas_leave_a_full_drive() {
    let starts = [start_standalone, start_zones];
    for start in starts.iter().take(if is_long() { 2 } else { 1 }) {
        let disk = LoopDisk::mount().unwrap();
        let scratch = Scratch::new("drives").unwrap();
        let faulty = disk.path();
        let good = create_directory(scratch.path(), "good");
        let mut cluster = start(&[&faulty, &good]);
        let load = start_load(&cluster);
        move_replica(&cluster.brokers[0], 0, &faulty);

        disk.fill().unwrap();
        wait_for_problem(&cluster.brokers[0], &faulty, "is full");
        wait_for_all_replicas(&cluster, &good);
        load.wait_for_progress();
        disk.fill().unwrap();
        cluster.create_topic_with_replicas("later", 2, -1).unwrap();
        cluster.brokers[0].kill9().unwrap();
        cluster.start_stopped().unwrap();
        load.wait_for_progress();

        disk.release().unwrap();
        wait_for_health(&cluster.brokers[0], "healthy");
        load.check();
    }
}

#[test]
#[ignore = "requires root, loop devices"]
fn standalone_broker_serves_its_other_drive() {
    let disk = LoopDisk::mount().unwrap();
    let scratch = Scratch::new("drives").unwrap();
    let faulty = disk.path();
    let good = create_directory(scratch.path(), "good");
    let mut cluster = start_standalone(&[&faulty, &good]);
    move_replica(&cluster.brokers[0], 0, &good);
    move_replica(&cluster.brokers[0], 1, &faulty);
    let load = Load::start(&cluster.addresses(), TOPIC, 1);
    load.wait_for_progress();
    let message = json!({ "messages": [{ "partition": 1, "payload": "lost" }] });
    let published = cluster.brokers[0]
        .http()
        .unwrap()
        .post("/v1/topics/orders/messages:publish", &message);
    assert_eq!(published.unwrap()["failed"], 0);

    disk.destroy().unwrap();
    for topic in ["before-restart", "after-restart"] {
        wait_for_problem(&cluster.brokers[0], &faulty, "has failed");
        wait_for_health(&cluster.brokers[0], "orders-1");
        cluster.request_topic_creation(topic, 1, 1).unwrap();
        load.wait_for_progress();
        let broker = &mut cluster.brokers[0];
        let fetched = broker.kafka().unwrap().fetch(TOPIC, 1, 0).unwrap();
        assert_ne!(
            fetched.error_code,
            ErrorCode::NONE,
            "a lost log must not look empty"
        );
        broker.kill9().unwrap();
        broker.restart().unwrap();
    }
    load.check();
}

#[test]
#[ignore = "requires root, FUSE"]
fn power_cuts_during_moves_lose_nothing() {
    let scratch = Scratch::new("drives").unwrap();
    let disks = [("first", Some(1)), ("second", None)].map(|(name, seed)| {
        let options = power_cut::Options {
            seed,
            sync_delay: Duration::from_millis(3),
            ..power_cut::Options::default()
        };
        PowerCut::mount(&create_directory(scratch.path(), name), options).unwrap()
    });
    let paths = [disks[0].path(), disks[1].path()];
    let mut cluster = start_standalone(&paths);
    let load = start_load(&cluster);
    let broker = &mut cluster.brokers[0];
    for round in 0..if is_long() { 40 } else { 3 } {
        let on_first = describe(broker, paths[0]).partitions;
        for partition in 0..PARTITIONS as u32 {
            let to = paths[usize::from(on_first.contains(&partition))].display();
            drive_command(
                broker,
                &format!("move-replica {TOPIC} {partition} --broker 1 --to {to} --no-wait"),
            )
            .unwrap();
        }
        // Each round interrupts the moves at another point.
        thread::sleep(Duration::from_millis(round * 137 % 600));
        disks.iter().for_each(PowerCut::cut);
        broker.kill9().unwrap();
        disks.iter().for_each(PowerCut::restore);
        broker.restart().unwrap();
        load.wait_for_progress();
    }
    load.check();
}
