//! Starts with drives that are unreadable, outdated or recovered.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

use corelog_client::api::drives::DriveState;
use corelog_harness::loop_disk::LoopDisk;
use corelog_harness::zones::{leader, partition_states};
use corelog_wire::ErrorCode;
use serde_json::json;

use super::*;

fn two_drives() -> (Scratch, PathBuf, PathBuf) {
    let scratch = Scratch::new("drives").unwrap();
    let [home, other] = ["home", "other"].map(|name| scratch.path().join(name));
    (scratch, home, other)
}

/// Replaces `to` with a copy of `from`.
fn copy_directory(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir_all(to).unwrap();
    let status = Command::new("cp").arg("-aT").args([from, to]).status();
    assert!(status.unwrap().success());
}

/// The directory of partition 1 on a drive.
fn log_directory(broker: &Broker, drive: &Path) -> PathBuf {
    let topic = wait::for_value("the topic is described", || {
        get_json(broker, "/v1/topics/orders")
    });
    drive.join(format!("topics/{}/1", topic["id"].as_str().unwrap()))
}

/// Creates the topic `later`, of which the `hung` drive has no trace, and then removes the `lost` drive from broker 1.
fn leave_only_a_hung_drive(cluster: &mut TestCluster, hung: &Path, lost: &Path) {
    let id = describe(&cluster.brokers[0], lost).id;
    let copy = hung.with_extension("copy");
    cluster.brokers[0].kill9().unwrap();
    copy_directory(hung, &copy);
    cluster.start_stopped().unwrap();
    cluster.create_topic_with_replicas("later", 1, -1).unwrap();
    cluster.brokers[0].kill9().unwrap();
    copy_directory(&copy, hung);
    cluster.brokers[0].set_argument("--removed-drives", &id);
    // The second start no longer finds the removed drive in the list.
    for _ in 0..2 {
        assert_start_fails(&mut cluster.brokers[0], &[hung], "may lack changes");
    }
}

#[test]
fn standalone_broker_uses_the_metadata_of_a_hung_drive_only_after_accept_loss() {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_standalone(&[&home, &other]);
    leave_only_a_hung_drive(&mut cluster, &other, &home);
    let report = run_offline("log accept-loss --data-dir", &[&other]);
    assert!(report.contains("may be an older copy"), "{report}");
    cluster.start_stopped().unwrap();
    let load = start_load(&cluster);
    cluster.brokers[0].kill9().unwrap();
    cluster.start_stopped().unwrap();
    load.check();
}

#[test]
fn cluster_member_rebuilds_the_metadata_of_a_hung_drive() {
    if !crate::is_long() {
        return;
    }
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_zones(&[&home, &other]);
    start_load(&cluster).check();
    leave_only_a_hung_drive(&mut cluster, &other, &home);
    set_seed(&mut cluster);
    cluster.start_stopped().unwrap();
    assert!(other.join("control/metadata.discarded").exists());
    assert!(get_json(&cluster.brokers[0], "/v1/topics/later").is_some());
    cluster.wait_fully_replicated().unwrap();
    cluster.wait_converged(TOPIC).unwrap();
    let log = fs::read_to_string(cluster.brokers[0].log_path()).unwrap();
    assert!(!log.contains("discarded replicas"), "{log}");
}

/// Puts a directory in place of `file`, so that every access fails. Returns the repair.
fn break_file(file: PathBuf) -> impl FnOnce() {
    let aside = file.with_extension("intact");
    fs::rename(&file, &aside).unwrap();
    fs::create_dir(&file).unwrap();
    move || {
        fs::remove_dir(&file).unwrap();
        fs::rename(aside, file).unwrap();
    }
}

#[test]
fn standalone_broker_waits_for_the_repair_of_a_broken_drive() {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_standalone(&[&home, &other]);
    let load = start_load(&cluster);
    let broker = &mut cluster.brokers[0];
    broker.kill9().unwrap();
    for name in ["corelog.identity", "lock", "control/metadata.generation"] {
        let repair = break_file(home.join(name));
        assert_start_fails(broker, &[&home, &other], "has failed");
        repair();
    }
    broker.restart().unwrap();
    load.check();
}

#[test]
fn member_with_a_broken_drive_keeps_its_metadata_until_the_others_have_a_quorum() {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_zones(&[&home, &other]);
    let load = start_load(&cluster);
    for broker in &mut cluster.brokers {
        broker.kill9().unwrap();
    }
    let generation = || fs::read(other.join("control/metadata.generation")).unwrap();
    let before = generation();
    let _repair = break_file(home.join("lock"));
    set_seed(&mut cluster);
    let broker = &mut cluster.brokers[0];
    broker.spawn().unwrap();
    wait::for_state(|| broker.log_tail(), |log| log.contains("has a quorum"));
    let discarded = other.join("control/metadata.discarded");
    assert!(generation() == before && !discarded.exists());

    cluster.start_stopped().unwrap();
    assert!(discarded.exists());
    assert_eq!(
        describe(&cluster.brokers[0], &home).state,
        DriveState::Failed
    );
    wait::for_state(
        || describe(&cluster.brokers[0], &other),
        |drive| drive.partitions == [0, 1, 2, 3],
    );
    load.check();
}

/// A pipe in place of a file. Every access to it hangs.
struct Hang(PathBuf);

impl Hang {
    fn new(file: PathBuf) -> Self {
        let pipe = file.with_extension("pipe");
        assert!(
            Command::new("mkfifo")
                .arg(&pipe)
                .status()
                .unwrap()
                .success()
        );
        let _ = fs::hard_link(&file, file.with_extension("intact"));
        fs::rename(pipe, &file).unwrap();
        Self(file)
    }

    /// Waits until the broker reads the file, and puts the original back. That read hangs until the result is dropped.
    fn catch_reader(self) -> fs::File {
        let mut options = fs::File::options();
        options.write(true).custom_flags(libc::O_NONBLOCK);
        let writer = wait::for_value("the broker reads the file", || options.open(&self.0).ok());
        fs::remove_file(&self.0).unwrap();
        let _ = fs::rename(self.0.with_extension("intact"), &self.0);
        writer
    }
}

/// Restarts a member and calls `fault` with its home, once that has passed the checks and a read of its floors hangs.
/// The result of `fault` is dropped when the broker runs without the drive.
fn check_fault_after_the_checks<T>(fault: impl FnOnce(&Path, fs::File) -> T) {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_zones(&[&home, &other]);
    let load = start_load(&cluster);
    cluster.brokers[0].kill9().unwrap();
    set_seed(&mut cluster);
    let floors = Hang::new(home.join("control/log-floors"));
    cluster.brokers[0].spawn().unwrap();
    let hung = fault(&home, floors.catch_reader());
    let broker = &cluster.brokers[0];
    wait::until("the broker is ready", || broker.is_ready());
    assert_eq!(describe(broker, &home).state, DriveState::Failed);
    assert!(other.join("control/metadata.discarded").exists());

    drop(hung);
    wait::for_state(
        || describe(broker, &other),
        |drive| drive.partitions == [0, 1, 2, 3],
    );
    cluster.create_topic("later", 1).unwrap();
    load.check();
}

#[test]
fn member_starts_if_its_home_fails_after_the_checks() {
    check_fault_after_the_checks(|home, _read| break_file(home.join("control/metadata.redb")));
}

#[test]
fn member_starts_if_its_home_hangs_after_the_checks() {
    if !crate::is_long() {
        return;
    }
    check_fault_after_the_checks(|home, read| (Hang::new(home.join("drive-probe")), read));
}

#[test]
fn member_starts_if_its_home_hangs_while_the_metadata_store_opens() {
    if !crate::is_long() {
        return;
    }
    check_fault_after_the_checks(|home, read| {
        let generation = Hang::new(home.join("control/metadata.generation"));
        drop(read);
        let read = generation.catch_reader();
        (Hang::new(home.join("drive-probe")), read)
    });
}

#[test]
fn start_is_repeated_although_the_check_of_another_drive_still_hangs() {
    if !crate::is_long() {
        return;
    }
    let (scratch, home, other) = two_drives();
    let third = scratch.path().join("third");
    let mut cluster = start_zones(&[&home, &other, &third]);
    let load = start_load(&cluster);
    cluster.brokers[0].kill9().unwrap();
    set_seed(&mut cluster);
    Hang::new(third.join("drive-probe"));
    fs::create_dir(home.join("corelog.drives.aside")).unwrap();
    cluster.brokers[0].spawn().unwrap();
    let broker = &cluster.brokers[0];
    wait::until("the broker is ready", || broker.is_ready());
    for drive in [&home, &third] {
        assert_eq!(describe(broker, drive).state, DriveState::Failed);
    }
    load.check();
}

#[test]
fn member_that_waits_for_a_quorum_keeps_its_store_if_a_probe_fails() {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_zones(&[&home, &other]);
    for broker in &mut cluster.brokers {
        broker.kill9().unwrap();
    }
    set_seed(&mut cluster);
    fs::remove_file(cluster.brokers[0].log_path()).unwrap();
    cluster.brokers[0].spawn().unwrap();
    let log_path = cluster.brokers[0].log_path();
    let count_waits = || {
        let log = fs::read_to_string(&log_path).unwrap_or_default();
        log.matches("waiting for the control plane").count()
    };
    wait::until("the broker waits for a quorum", || count_waits() > 0);
    let probe = home.join("drive-probe");
    let waits = count_waits();
    fs::remove_file(&probe).unwrap();
    fs::create_dir(&probe).unwrap();
    wait::until("the broker continues to wait", || count_waits() > waits);
    fs::remove_dir(&probe).unwrap();
    cluster.brokers[1].spawn().unwrap();
    wait::until("the broker is ready", || cluster.brokers[0].is_ready());
    assert!(!other.join("control/metadata.discarded").exists());
}

#[test]
fn drive_that_hangs_while_the_logs_are_located_fails_alone() {
    if !crate::is_long() {
        return;
    }
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_standalone(&[&home, &other]);
    start_load(&cluster).check();
    let broker = &mut cluster.brokers[0];
    move_replica(broker, 1, &other);
    let predecessor = log_directory(broker, &home);
    broker.kill9().unwrap();
    fs::create_dir_all(&predecessor).unwrap();
    let state = Hang::new(predecessor.join("state"));
    broker.spawn().unwrap();
    let _read = state.catch_reader();
    Hang::new(home.join("drive-probe"));
    wait::for_value("the other drive serves", || {
        let fetched = broker.kafka().ok()?.fetch(TOPIC, 1, 0).ok()?;
        (fetched.error_code == ErrorCode::NONE).then_some(())
    });
    assert_eq!(describe(broker, &home).state, DriveState::Failed);
}

#[test]
fn drive_with_an_unreadable_journal_or_state_file_fails_alone() {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_standalone(&[&home, &other]);
    let load = start_load(&cluster);
    let broker = &mut cluster.brokers[0];
    move_replica(broker, 0, &home);
    move_replica(broker, 1, &other);
    let predecessor = log_directory(broker, &home);
    let journal = home.join("journal/9");
    for (directory, file) in [(journal, "0.journal"), (predecessor, "state")] {
        broker.kill9().unwrap();
        // Every read of a directory fails.
        fs::create_dir_all(directory.join(file)).unwrap();
        broker.restart().unwrap();
        wait::for_state(
            || describe(broker, &home).state,
            |state| *state == DriveState::Failed,
        );
        let is_readable = |partition| {
            let fetched = broker.kafka().unwrap().fetch(TOPIC, partition, 0).unwrap();
            fetched.error_code == ErrorCode::NONE
        };
        wait::until("the other drive serves", || is_readable(1));
        assert!(!is_readable(0));
        fs::remove_dir_all(directory).unwrap();
    }
    broker.kill9().unwrap();
    broker.restart().unwrap();
    load.check();
}

#[test]
fn log_that_never_reached_the_metadata_yields_to_its_successor() {
    let (scratch, home, other) = two_drives();
    let mut cluster = start_standalone(&[&home, &other]);
    let logs = [&home, &other].map(|drive| log_directory(&cluster.brokers[0], drive));
    let find = |exists| logs.iter().find(|log| log.exists() == exists).unwrap();
    cluster.brokers[0].kill9().unwrap();
    for drive in [&home, &other] {
        copy_directory(drive, &drive.with_extension("copy"));
    }
    cluster.start_stopped().unwrap();
    start_load(&cluster).check();
    cluster.brokers[0].kill9().unwrap();
    let first_log = scratch.path().join("first-log");
    copy_directory(find(true), &first_log);

    // The broker forgets the first log, and creates another with the same id.
    for drive in [&home, &other] {
        copy_directory(&drive.with_extension("copy"), drive);
    }
    cluster.start_stopped().unwrap();
    let load = start_load(&cluster);
    cluster.brokers[0].kill9().unwrap();
    let returned = find(false);
    copy_directory(&first_log, returned);
    cluster.start_stopped().unwrap();
    assert!(!returned.exists());
    load.check();
}

#[test]
fn list_of_accepted_losses_on_another_drive_is_not_ignored() {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_standalone(&[&home, &other]);
    let broker = &mut cluster.brokers[0];
    broker.kill9().unwrap();
    fs::write(other.join("loss.accepted"), "").unwrap();
    let message = format!(
        "loss.accepted is left from `corelog log accept-loss`: delete it if the broker has run since, and otherwise move it to {}",
        home.display()
    );
    assert_start_fails(broker, &[&other, &home], &message);
}

/// Stops the broker, and accepts the loss of the state file of partition 1 on the drive `other`. Returns the path of the list.
fn accept_a_loss(broker: &mut Broker, home: &Path, other: &Path) -> PathBuf {
    move_replica(broker, 1, other);
    let state = log_directory(broker, other).join("state");
    assert!(broker.stop().unwrap().success());
    fs::remove_file(state).unwrap();
    run_offline("log accept-loss --data-dir", &[home]);
    home.join("loss.accepted")
}

#[test]
fn accepted_loss_is_recorded_once() {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_standalone(&[&home, &other]);
    let load = start_load(&cluster);
    let broker = &mut cluster.brokers[0];
    let list = accept_a_loss(broker, &home, &other);
    let contents = fs::read(&list).unwrap();
    // A start begins a new epoch in every partition, and a recorded loss begins another.
    let start = |broker: &mut Broker| {
        broker.restart().unwrap();
        let states = wait::for_value("the topic is described", || partition_states(broker, TOPIC));
        let epoch = |partition: usize| states[partition]["leader_epoch"].as_i64().unwrap();
        epoch(1) - epoch(0)
    };
    let lead = start(broker);
    broker.kill9().unwrap();
    fs::write(&list, contents).unwrap();
    assert_eq!(start(broker), lead);
    assert!(!list.exists());
    load.check();
}

#[test]
fn home_that_cannot_remove_the_list_of_accepted_losses_fails_alone() {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_standalone(&[&home, &other]);
    let load = start_load(&cluster);
    let broker = &mut cluster.brokers[0];
    let list = accept_a_loss(broker, &home, &other);
    let contents = fs::read(&list).unwrap();
    let read = Hang::new(list.clone());
    broker.spawn().unwrap();
    let mut read = read.catch_reader();
    let repair = break_file(list.clone());
    read.write_all(&contents).unwrap();
    drop(read);
    wait::until("the broker is ready", || broker.is_ready());
    assert_eq!(describe(broker, &home).state, DriveState::Failed);

    broker.kill9().unwrap();
    repair();
    broker.restart().unwrap();
    assert_eq!(describe(broker, &home).state, DriveState::Failed);
    let log = fs::read_to_string(broker.log_path()).unwrap();
    let remedy = "delete it if the broker has run since, and otherwise move it to a working drive";
    assert!(log.contains(remedy), "{log}");

    broker.kill9().unwrap();
    fs::remove_file(list).unwrap();
    broker.restart().unwrap();
    let log = fs::read_to_string(broker.log_path()).unwrap();
    assert_eq!(log.matches("whose loss was accepted").count(), 1, "{log}");
    load.check();
}

#[test]
fn several_drives_have_no_default_object_store() {
    let (_scratch, home, other) = two_drives();
    let cluster = start_standalone(&[&home, &other]);
    let topic = json!({ "name": "tiered", "settings": { "remote.storage.enable": "true" } });
    let created = cluster.brokers[0]
        .http()
        .unwrap()
        .post("/v1/topics", &topic);
    assert!(
        format!("{created:?}").contains("object_store_url"),
        "{created:?}"
    );
    assert!(!home.join("objects").exists());
}

#[test]
fn directory_with_objects_is_not_adopted_without_a_store() {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_standalone(&[&home]);
    let broker = &mut cluster.brokers[0];
    broker.kill9().unwrap();
    fs::create_dir_all(home.join("objects/cluster")).unwrap();
    fs::write(home.join("objects/cluster/payload"), "content").unwrap();
    format_drives(&[&other]);
    assert_start_fails(broker, &[&other, &home], "contains objects");
    broker.set_argument("--data-dirs", &joined(&[&home]));
    broker.restart().unwrap();
}

#[test]
fn store_without_a_generation_needs_accept_loss_only_once() {
    let (_scratch, home, other) = two_drives();
    let mut cluster = start_standalone(&[&home, &other]);
    let broker = &mut cluster.brokers[0];
    let id = describe(broker, &other).id;
    broker.kill9().unwrap();
    fs::remove_file(home.join("control/metadata.generation")).unwrap();
    broker.set_argument("--removed-drives", &id);
    assert_start_fails(broker, &[&home], "may lack changes");
    run_offline("log accept-loss --data-dir", &[&home]);
    for _ in 0..2 {
        broker.restart().unwrap();
        assert!(broker.stop().unwrap().success());
    }
}

#[test]
fn quorum_is_recovered_through_any_drive() {
    let (scratch, home, other) = two_drives();
    let mut cluster = start_zones(&[&home, &other]);
    start_load(&cluster).check();
    cluster.wait_converged(TOPIC).unwrap();
    let before = wait::for_value("all partitions are readable", || end_offsets(&cluster));
    for broker in &mut cluster.brokers {
        broker.kill9().unwrap();
    }
    run_offline(
        "cluster recover --accept-data-loss --reason=fire --data-dir",
        &[&other],
    );

    // The copy from before the recovery must not replace a lost one.
    let store = home.join("control/metadata.redb");
    let aside = scratch.path().join("aside");
    fs::rename(&store, &aside).unwrap();
    assert_start_fails(
        &mut cluster.brokers[0],
        &[&other, &home],
        "is missing or empty",
    );
    fs::rename(&aside, &store).unwrap();
    cluster.brokers[0].restart().unwrap();
    wait::for_state(
        || end_offsets(&cluster),
        |ends| ends.as_ref() == Some(&before),
    );

    // The other drive now suffices.
    let broker = &mut cluster.brokers[0];
    let id = describe(broker, &home).id;
    drive_command(broker, &format!("drain 1 {id}")).unwrap();
    assert!(broker.stop().unwrap().success());
    broker.set_argument("--data-dirs", &joined(&[&other]));
    broker.set_argument("--removed-drives", &id);
    broker.restart().unwrap();
    wait::for_state(
        || end_offsets(&cluster),
        |ends| ends.as_ref() == Some(&before),
    );
}

/// The high watermark of each partition, as its leader reports it.
fn end_offsets(cluster: &TestCluster) -> Option<Vec<i64>> {
    let end_offset = |partition| {
        let address = leader(&cluster.addresses(), TOPIC, partition)?;
        let broker = cluster
            .brokers
            .iter()
            .find(|broker| broker.kafka_address() == address)?;
        let fetched = broker.kafka().ok()?.fetch(TOPIC, partition, 0).ok()?;
        (fetched.error_code == ErrorCode::NONE).then_some(fetched.high_watermark)
    };
    (0..PARTITIONS).map(end_offset).collect()
}

#[test]
#[ignore = "requires root, loop devices"]
fn drive_with_large_sectors_is_refused_and_left_empty() {
    const REFUSAL: &str = "sectors of 16384 bytes";
    let disk = match LoopDisk::mount_with_sectors(16_384) {
        Ok(disk) => disk,
        Err(error) => return eprintln!("skipped: requires Linux 6.19: {error}"),
    };
    let large = create_directory(&disk.path(), "data");
    let started = Broker::start(Options {
        data_directory: Some(large.clone()),
        ..Options::default()
    });
    let error = started.unwrap_err().to_string();
    assert!(error.contains(REFUSAL), "{error}");

    let mut format = Command::new(binary().unwrap());
    let output = format.args(["cluster", "drive", "format"]).arg(&large);
    let error = String::from_utf8(output.output().unwrap().stderr).unwrap();
    assert!(error.contains(REFUSAL), "{error}");

    let scratch = Scratch::new("drives").unwrap();
    let home = create_directory(scratch.path(), "home");
    let mut cluster = start_standalone(&[&home]);
    cluster.brokers[0].stop().unwrap();
    assert_start_fails(&mut cluster.brokers[0], &[&home, &large], REFUSAL);
    assert_eq!(fs::read_dir(&large).unwrap().count(), 0);
}
