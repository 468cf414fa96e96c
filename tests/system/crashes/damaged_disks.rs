//! Full disks, read-only disks and corrupt files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use corelog_harness::broker::{Broker, Options};
use corelog_harness::http::Connection;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::TestCluster;
use corelog_harness::{message_api, power_cut, wait};
use corelog_steps::delivery::{payloads, receipts};
use serde_json::{Value, json};

use super::{Disk, fetch_count};
use crate::delivery::Fixture;

fn publish_until_rejected(http: &mut Connection, topic: &str) -> usize {
    let payload = "x".repeat(100_000);
    let messages: Vec<(&str, &str)> = (0..20).map(|_| ("key", payload.as_str())).collect();
    for published in 0..1_000 {
        if message_api::publish(http, topic, &messages).is_err() {
            return published;
        }
    }
    panic!("no publish was rejected on a full disk");
}

/// Retries until a fetch succeeds and returns its message count (at most 10), or 0 on timeout.
fn count_when_available(broker: &Broker, group: &str, topic: &str) -> usize {
    for _ in 0..200 {
        std::thread::sleep(Duration::from_millis(50));
        let result = Connection::open(&broker.http_address())
            .and_then(|mut http| message_api::fetch(&mut http, group, topic, 10, 200));
        if let Ok(messages) = result {
            return messages.len();
        }
    }
    0
}

#[test]
#[ignore = "requires root, FUSE"]
fn full_disk_allows_restart_fetch_and_delete() {
    let disk = Disk::new(power_cut::Options::default());
    let mut broker = disk.start_broker();
    let mut http = Connection::open(&broker.http_address()).unwrap();
    message_api::create_topic(&mut http, "kept", 1).unwrap();
    message_api::create_topic(&mut http, "filler", 1).unwrap();
    message_api::publish(&mut http, "kept", &[("key", "before it was full")]).unwrap();
    // Small enough that the disk may fill up before the broker's next free-space check.
    disk.power().limit_free_bytes(Some(8 << 20));
    let published = publish_until_rejected(&mut http, "filler");
    disk.power().limit_free_bytes(Some(0));
    eprintln!("rejected after {published} publishes of 2 MB with 8 MiB free");
    // The broker closes the connection when it rejects a request before reading the body.
    let mut http = Connection::open(&broker.http_address()).unwrap();
    assert_eq!(
        fetch_count(&mut http, "g1", "kept"),
        1,
        "fetches must work on a full disk"
    );

    // Readiness requires accepting publishes, so the broker serves fetches without becoming ready.
    broker.kill9().unwrap();
    broker.spawn().unwrap();
    let count = count_when_available(&broker, "g2", "kept");
    assert_eq!(count, 1, "fetches must work after a restart on a full disk");
    let mut http = Connection::open(&broker.http_address()).unwrap();
    if published > 0 {
        assert!(count_when_available(&broker, "g2", "filler") > 0);
    }
    let deleted = http.request("DELETE", "/v1/topics/filler", b"").unwrap();
    assert_eq!(
        deleted.status, 204,
        "topic deletion must work on a full disk"
    );

    disk.power().limit_free_bytes(None);
    // A failed write stops the log, which is reopened after a backoff of at most 30 seconds.
    let is_writable = (0..900).any(|_| {
        std::thread::sleep(Duration::from_millis(50));
        let published =
            message_api::publish(&mut http, "kept", &[("key", "after space was freed")]);
        if published.is_err() {
            http = Connection::open(&broker.http_address()).unwrap();
        }
        published.is_ok()
    });
    assert!(
        is_writable,
        "publishing must resume once space is available"
    );
    assert_eq!(fetch_count(&mut http, "g3", "kept"), 2);
}

#[test]
#[ignore = "requires root, FUSE"]
fn settlements_on_a_full_disk_succeed_or_can_be_repeated() {
    let disk = Disk::new(power_cut::Options::default());
    let mut fixture = Fixture {
        cluster: TestCluster::standalone(disk.start_broker()),
    };
    fixture.create_topic("jobs", 1, json!({ "corelog.order": "none" }));
    fixture.publish("jobs", &[("key", "done")]);
    fixture.publish("jobs", &[("key", "failed"); 500]);
    let leased = fixture.lease("workers", "jobs", 501);
    let (done, failed) = leased.split_at(1);

    // The ack fits into the preallocated space of the retry log, but the errors of the nacks do not.
    disk.power().limit_free_bytes(Some(0));
    fixture.ack("workers", done);
    let nack = |message: &[Value]| json!({ "receipts": receipts(message), "error": "x".repeat(1_000), "delay_ms": 1 });
    let path = "/v1/groups/workers/messages:nack";
    let mut http = fixture.broker().http().unwrap();
    let rejected = failed.chunks(1).enumerate().find_map(|(index, message)| {
        let response = http
            .request("POST", path, nack(message).to_string().as_bytes())
            .unwrap();
        (response.status != 200).then(|| (index, response.json().unwrap()))
    });
    let (confirmed, problem) = rejected.unwrap();
    assert_ne!(problem["retry"].as_str().unwrap(), "never", "{problem}");

    disk.power().limit_free_bytes(None);
    let rest = nack(&failed[confirmed..]);
    wait::for_state(
        || fixture.request("POST", path, &rest).1,
        |response| response["failed"] == 0,
    );
    fixture.restart();
    let retried = fixture.lease("workers", "jobs", 500);
    assert_eq!(payloads(&retried), ["failed"; 500]);
    assert!(retried.iter().all(|message| message["attempt"] == 2));
    fixture.ack("workers", &retried);
    assert_eq!(fixture.get("/v1/groups/workers")["lag_records"], 0);
}

/// Recursively finds the files called `name` under `directory`.
fn files_named(directory: &Path, name: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_named(&path, name));
        } else if path.file_name().is_some_and(|file| file == name) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Asserts that startup fails without a panic and logs `expected_text`.
pub(super) fn assert_startup_fails(broker: &mut Broker, expected_text: &str) {
    let log_before = fs::metadata(broker.log_path()).map_or(0, |file| file.len()) as usize;
    let result = broker.restart();
    assert!(
        result.is_err(),
        "the broker started; expected an error containing {expected_text:?}"
    );
    let _ = broker.kill9();
    let log = fs::read(broker.log_path()).unwrap();
    let new_log = String::from_utf8_lossy(&log[log_before.min(log.len())..]).into_owned();
    assert!(
        new_log.contains(expected_text),
        "the log does not contain {expected_text:?}:\n{new_log}"
    );
    assert!(
        !new_log.contains("panicked"),
        "the broker panicked instead of reporting an error:\n{new_log}"
    );
}

#[test]
fn corrupt_metadata_is_rejected_and_data_preserved() {
    let mut broker = Broker::start(Options::default()).unwrap();
    let mut http = Connection::open(&broker.http_address()).unwrap();
    message_api::create_topic(&mut http, "orders", 1).unwrap();
    message_api::create_topic(&mut http, "other", 1).unwrap();
    for topic in ["orders", "other"] {
        message_api::publish(&mut http, topic, &[("key", "payload")]).unwrap();
    }
    assert!(broker.stop().unwrap().success());
    let data = broker.data_directory();

    for (name, expected_text) in [
        ("corelog.identity", "identity"),
        ("metadata.redb", "metadata"),
    ] {
        let [path] = files_named(&data, name).try_into().unwrap();
        let original = fs::read(&path).unwrap();
        for corrupt in [
            vec![0xff; original.len()],
            vec![0; original.len()],
            Vec::new(),
        ] {
            fs::write(&path, corrupt).unwrap();
            assert_startup_fails(&mut broker, expected_text);
        }
        fs::remove_file(&path).unwrap();
        assert_startup_fails(&mut broker, expected_text);
        fs::write(&path, original).unwrap();
    }

    let states = files_named(&data.join("topics"), "state");
    let original: Vec<_> = states
        .iter()
        .map(|path| (path, fs::read(path).unwrap()))
        .collect();
    assert!(original.len() >= 2);
    for (path, state) in &original {
        fs::write(path, vec![0xff; state.len()]).unwrap();
        assert_startup_fails(&mut broker, "corelog log accept-loss");
        assert_eq!(
            fs::read(path).unwrap(),
            vec![0xff; state.len()],
            "the corrupt file was modified"
        );
        fs::write(path, state).unwrap();
    }

    broker.restart().unwrap();
    let mut http = Connection::open(&broker.http_address()).unwrap();
    for topic in ["orders", "other"] {
        assert_eq!(
            fetch_count(&mut http, "again", topic),
            1,
            "{topic} lost its records"
        );
    }
}

/// Bind-mounts a directory onto itself so that it can be remounted read-only. Unmounts on drop.
struct BindMount<'p>(&'p Path);

impl<'p> BindMount<'p> {
    fn new(path: &'p Path) -> Self {
        mount(&["--bind", path.to_str().unwrap(), path.to_str().unwrap()]);
        Self(path)
    }

    /// The kernel closes the files of a killed process's io_uring asynchronously. Until then the mount is busy.
    fn remount(&self, option: &str) {
        let options = format!("remount,bind,{option}");
        let remount = || {
            let mut command = Command::new("mount");
            command.args(["-o", &options]).arg(self.0).output().unwrap()
        };
        wait::for_state(remount, |output| output.status.success());
    }
}

impl Drop for BindMount<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").args(["--lazy"]).arg(self.0).status();
    }
}

fn mount(arguments: &[&str]) {
    let status = Command::new("mount").args(arguments).status().unwrap();
    assert!(status.success(), "mount {arguments:?}: {status}");
}

#[test]
#[ignore = "requires root"]
fn read_only_directory_fails_startup_and_preserves_data() {
    let scratch = Scratch::new("read-only").unwrap();
    let data = scratch.path().join("data");
    fs::create_dir(&data).unwrap();
    let bind_mount = BindMount::new(&data);
    let mut broker = Broker::start(Options {
        data_directory: Some(data.clone()),
        ..Options::default()
    })
    .unwrap();
    let mut http = Connection::open(&broker.http_address()).unwrap();
    message_api::create_topic(&mut http, "orders", 2).unwrap();
    message_api::publish(&mut http, "orders", &[("key", "payload")]).unwrap();
    broker.kill9().unwrap();
    bind_mount.remount("ro");
    assert_startup_fails(&mut broker, "Read-only");
    bind_mount.remount("rw");
    broker.restart().unwrap();
    let mut http = Connection::open(&broker.http_address()).unwrap();
    assert_eq!(fetch_count(&mut http, "group", "orders"), 1);
    drop(broker);
}
