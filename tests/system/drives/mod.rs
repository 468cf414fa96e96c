//! Brokers with several drives. The tests run under a load that checks every acknowledged record.

mod faults;
mod kafka;
mod starts;
mod moves;
mod space;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_client::api::drives::{Drive, DriveList};
use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster, get_json};

use crate::load::Load;

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 4;

fn create_directory(parent: &Path, name: &str) -> PathBuf {
    fs::create_dir(parent.join(name)).unwrap();
    parent.join(name)
}

fn joined(paths: &[&Path]) -> String {
    Vec::from_iter(paths.iter().map(|path| path.to_string_lossy())).join(",")
}

/// Runs a command that needs no broker and ends with `paths`, and returns its standard output.
#[track_caller]
fn run_offline(arguments: &str, paths: &[&Path]) -> String {
    let output = Command::new(binary().unwrap())
        .args(arguments.split(' '))
        .args(paths)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn format_drives(paths: &[&Path]) {
    run_offline("cluster drive format", paths);
}

/// Formats the drives, and returns the arguments of a broker that uses them.
fn drive_arguments(paths: &[&Path]) -> Vec<String> {
    format_drives(paths);
    vec![String::from("--data-dirs"), joined(paths)]
}

/// Starts one broker with these drives, and creates the topic.
fn start_standalone(paths: &[&Path]) -> TestCluster {
    start_standalone_with(drive_arguments(paths))
}

fn start_standalone_with(arguments: Vec<String>) -> TestCluster {
    let options = Options {
        is_cluster_member: true,
        arguments,
        ..Options::default()
    };
    let cluster = TestCluster::standalone(Broker::start(options).unwrap());
    cluster
        .create_topic_with_replicas(TOPIC, PARTITIONS, 1)
        .unwrap();
    cluster
}

/// Starts three brokers, of which the first has these drives and is the controller, and creates the topic.
fn start_zones(paths: &[&Path]) -> TestCluster {
    let mut specs = ["a", "b", "c"].map(BrokerSpec::in_zone);
    specs[0].arguments = drive_arguments(paths);
    let cluster = TestCluster::start_brokers(specs.into()).unwrap();
    cluster.create_topic(TOPIC, PARTITIONS).unwrap();
    cluster
}

fn set_seed(cluster: &mut TestCluster) {
    let seed = format!("127.0.0.1:{}", cluster.control_ports[1]);
    cluster.brokers[0].set_argument("--seed-brokers", &seed);
}

fn start_load(cluster: &TestCluster) -> Load {
    let load = Load::start(&cluster.addresses(), TOPIC, PARTITIONS);
    load.wait_for_progress();
    load
}

/// Runs `corelog cluster drive`, and returns its standard output or its error.
fn drive_command(broker: &Broker, arguments: &str) -> Result<String, String> {
    let output = Command::new(binary().unwrap())
        .args(["cluster", "drive"])
        .args(arguments.split(' '))
        .args(["--http", &broker.http_address()])
        .output()
        .unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

/// Describes a drive of broker 1 through `broker`.
fn describe(broker: &Broker, path: &Path) -> Drive {
    let list: DriveList = wait::for_value("broker 1 reports its drives", || {
        serde_json::from_value(get_json(
            broker,
            "/v1/cluster/drives?broker=1&topic=orders",
        )?)
        .ok()
    });
    list.drives
        .into_iter()
        .find(|drive| Path::new(&drive.path) == path)
        .unwrap()
}

/// Moves the replica of broker 1, and waits until it has arrived.
fn move_replica(broker: &Broker, partition: i32, to: &Path) {
    let id = describe(broker, to).id;
    drive_command(
        broker,
        &format!("move-replica {TOPIC} {partition} --broker 1 --to {id}"),
    )
    .unwrap();
}

#[track_caller]
fn wait_for_health(broker: &Broker, is_expected: impl Fn(&str) -> bool) {
    wait::for_state(
        || get_json(broker, "/v1/cluster/health").map(|health| health.to_string()),
        |health| health.as_deref().is_some_and(&is_expected),
    );
}

#[track_caller]
fn assert_start_fails(broker: &mut Broker, paths: &[&Path], message: &str) {
    broker.set_argument("--data-dirs", &joined(paths));
    fs::write(broker.log_path(), "").unwrap();
    let error = broker.restart().unwrap_err().to_string();
    assert!(error.contains(message), "{error}");
    broker.kill9().unwrap();
}

#[test]
fn drive_is_added_drained_and_removed() {
    let scratch = Scratch::new("drives").unwrap();
    let [old, new] = ["old", "new"].map(|name| create_directory(scratch.path(), name));
    let mut cluster = start_standalone(&[&old]);
    let load = start_load(&cluster);
    let broker = &mut cluster.brokers[0];
    let drain = format!("drain 1 {}", old.display());
    assert!(
        drive_command(broker, &drain)
            .unwrap_err()
            .contains("no other drive")
    );

    broker.kill9().unwrap();
    format_drives(&[&new]);
    fs::write(old.join("objects/payload"), "content").unwrap();
    assert_start_fails(broker, &[&new, &old], "has no default store");
    broker.set_argument(
        "--object-store-url",
        &format!("file://{}/objects", old.display()),
    );
    broker.restart().unwrap();
    let id = describe(broker, &old).id;
    assert!(
        drive_command(broker, &drain)
            .unwrap_err()
            .contains("has objects")
    );
    fs::remove_file(old.join("objects/payload")).unwrap();
    let error = drive_command(broker, &drain).unwrap_err();
    assert!(error.contains("contains the object store"), "{error}");
    let store = create_directory(scratch.path(), "store");
    broker.kill9().unwrap();
    broker.set_argument("--object-store-url", &format!("file://{}", store.display()));
    broker.restart().unwrap();
    assert!(drive_command(broker, &drain).unwrap().contains(&id));
    assert_eq!(describe(broker, &new).partitions, [0, 1, 2, 3]);
    assert!(drive_command(broker, "list").unwrap().contains("drained"));
    load.wait_for_progress();

    assert!(broker.stop().unwrap().success());
    let audit = fs::read_to_string(old.join("audit/admin.log")).unwrap();
    assert!(audit.contains("drain_drive"), "{audit}");
    fs::remove_dir_all(&old).unwrap();
    broker.set_argument("--data-dirs", &joined(&[&new]));
    broker.set_argument("--removed-drives", &id);
    broker.restart().unwrap();
    load.check();
}

#[test]
fn swapped_mounts_work_but_missing_and_foreign_ones_are_errors() {
    let scratch = Scratch::new("drives").unwrap();
    let [first, second, empty, foreign, other] = ["first", "second", "empty", "foreign", "other"]
        .map(|name| create_directory(scratch.path(), name));
    drop(start_standalone(&[&other, &foreign]));
    let mut cluster = start_standalone(&[&first, &second]);
    let load = start_load(&cluster);
    let broker = &mut cluster.brokers[0];
    let before = describe(broker, &second);
    assert!((1..4).contains(&before.partitions.len()), "{before:?}");
    broker.kill9().unwrap();

    let bare = create_directory(scratch.path(), "bare");
    assert_start_fails(broker, &[&empty, &bare], "is not formatted");
    assert_start_fails(broker, &[&empty], "is not formatted");
    assert_start_fails(broker, &[&first], "is missing");
    assert_start_fails(broker, &[&first, &empty], "is missing");
    assert_start_fails(broker, &[&empty, &second], "is missing");
    assert_start_fails(broker, &[&first, &second, &foreign], "another broker");
    assert_start_fails(broker, &[&first, &second, &first], "list each drive once");

    for (from, to) in [(&first, &empty), (&second, &first), (&empty, &second)] {
        fs::rename(from, to).unwrap();
    }
    broker.set_argument("--data-dirs", &joined(&[&first, &second]));
    broker.restart().unwrap();
    let after = describe(broker, &first);
    assert_eq!((after.id, after.partitions), (before.id, before.partitions));
    load.check();
}

#[test]
fn drives_are_administered_through_another_broker() {
    let scratch = Scratch::new("drives").unwrap();
    let [first, second] = ["first", "second"].map(|name| create_directory(scratch.path(), name));
    let mut cluster = start_zones(&[&first, &second]);
    let load = start_load(&cluster);
    let other = &cluster.brokers[1];
    let id = describe(other, &second).id;
    drive_command(other, &format!("drain 1 {id}")).unwrap();
    assert_eq!(describe(other, &first).partitions, [0, 1, 2, 3]);
    drive_command(other, &format!("drain 1 {id} --cancel")).unwrap();
    move_replica(other, 2, &second);
    assert_eq!(describe(other, &second).partitions, [2]);
    for (arguments, message) in [
        ("drain 1 /x", "has no drive /x"),
        ("drain 9 /x", "has no broker 9"),
    ] {
        let error = drive_command(other, arguments).unwrap_err();
        assert!(error.contains(message), "{error}");
    }
    cluster.wait_converged(TOPIC).unwrap();

    cluster.brokers[2].kill9().unwrap();
    let list = get_json(&cluster.brokers[1], "/v1/cluster/drives").unwrap();
    let list: DriveList = serde_json::from_value(list).unwrap();
    assert_eq!((list.drives.len(), list.missing_brokers), (3, vec![3]));
    load.check();
}

#[test]
fn stale_metadata_copy_does_not_stand_in_for_a_failed_drive() {
    let scratch = Scratch::new("drives").unwrap();
    let [home, other] = ["home", "other"].map(|name| create_directory(scratch.path(), name));
    let mut cluster = start_standalone(&[&home, &other]);
    let broker = &mut cluster.brokers[0];
    assert!(broker.stop().unwrap().success());
    let generation = other.join("control/metadata.generation");
    let unmarked = fs::read(&generation).unwrap();
    // Like a full drive, this prevents a new copy.
    fs::create_dir(other.join("control/metadata.incomplete")).unwrap();
    broker.restart().unwrap();

    let aside = scratch.path().join("aside");
    fs::rename(&home, &aside).unwrap();
    wait::until("the drive has failed", || {
        drive_command(broker, "list").is_ok_and(|list| list.contains("failed"))
    });
    broker.kill9().unwrap();
    // A drive that hangs does not get the mark of a stale copy.
    fs::write(&generation, unmarked).unwrap();
    assert_start_fails(
        broker,
        &[&home, &other],
        "only a failed drive has a current copy",
    );
    fs::rename(&aside, &home).unwrap();
    broker.restart().unwrap();
}

/// The directories of the topics on a drive.
fn topic_directories(drive: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(drive.join("topics")).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn deleted_topic_is_removed_from_a_drive_that_returns() {
    let scratch = Scratch::new("drives").unwrap();
    let [home, other] = ["home", "other"].map(|name| create_directory(scratch.path(), name));
    let mut cluster = start_standalone(&[&home, &other]);
    start_load(&cluster).check();
    let broker = &mut cluster.brokers[0];
    let aside = scratch.path().join("aside");
    fs::rename(&other, &aside).unwrap();
    wait::until("the drive has failed", || {
        drive_command(broker, "list").is_ok_and(|list| list.contains("failed"))
    });
    broker
        .http()
        .unwrap()
        .request("DELETE", "/v1/topics/orders", b"")
        .unwrap();
    wait::until("the removal is postponed", || {
        broker
            .log_tail()
            .contains("failed to remove the directory of a deleted topic")
    });
    broker.kill9().unwrap();

    fs::rename(&aside, &other).unwrap();
    let marker = fs::read_dir(home.join("deleting"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap();
    let directory = other.join("topics").join(marker.file_name());
    assert!(directory.exists());
    broker.restart().unwrap();
    wait::until("the deletion is complete", || {
        !directory.exists() && !marker.path().exists()
    });
}

#[test]
fn loss_is_accepted_on_the_drive_of_the_log() {
    let scratch = Scratch::new("drives").unwrap();
    let [home, other] = ["home", "other"].map(|name| create_directory(scratch.path(), name));
    let mut cluster = start_standalone(&[&home, &other]);
    let load = start_load(&cluster);
    let broker = &mut cluster.brokers[0];
    let before = describe(broker, &other).partitions;
    assert!(broker.stop().unwrap().success());
    for topic in topic_directories(&other) {
        let state = topic.join(format!("{}/state", before[0]));
        if state.exists() {
            fs::remove_file(state).unwrap();
        }
    }

    let report = run_offline("log accept-loss --data-dir", &[&home]);
    assert!(
        report.contains(&format!("{TOPIC}-{}", before[0])),
        "{report}"
    );
    broker.restart().unwrap();
    // The segments were intact.
    load.check();
    assert_eq!(describe(broker, &other).partitions, before);
}

#[test]
fn health_reports_the_removal_of_an_undrained_drive_with_only_replicas() {
    let scratch = Scratch::new("drives").unwrap();
    let [kept, removed] = ["kept", "removed"].map(|name| create_directory(scratch.path(), name));
    format_drives(&[&kept, &removed]);
    let config = scratch.path().join("config");
    fs::write(&config, format!("data_dirs = {:?}", [&kept, &removed])).unwrap();
    let mut specs = ["a", "b", "c"].map(BrokerSpec::in_zone);
    specs[0].arguments = vec![format!("--config={}", config.display())];
    let mut cluster = TestCluster::start_brokers(specs.into()).unwrap();
    cluster.brokers[0].kill9().unwrap();
    set_seed(&mut cluster);
    cluster.brokers[0].restart().unwrap();
    cluster.wait_fully_replicated().unwrap();
    cluster
        .create_topic_with_replicas(TOPIC, PARTITIONS, 1)
        .unwrap();
    let broker = &cluster.brokers[0];
    let load = start_load(&cluster);

    let id = describe(broker, &removed).id;
    let next = format!("data_dirs = {:?}\nremoved_drives = ['{id}']", [&kept]);
    fs::write(&config, next).unwrap();
    wait_for_health(broker, |text| text.contains("but still in use"));
    drive_command(broker, &format!("drain 1 {id}")).unwrap();
    wait_for_health(broker, |text| !text.contains("cannot be restarted"));
    load.check();
}
