//! `corelog store`, as specified in `docs/object-store-operations.md`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use corelog_engine::tier::TopicState;
use corelog_engine::tier::format::decode;
use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::kafka::Connection;
use corelog_harness::object_store::{Fault, S3Server, directory_arguments, files};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use corelog_steps::delivery::payloads;
use corelog_steps::delivery::transactions::transact;
use corelog_steps::payloads::{
    LARGE_BYTES, assert_refers_to, object_header, put, sample, sha256, success,
};
use corelog_steps::restore::write_expired_topic;
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use crate::delivery::Fixture;

const TOPIC: &str = "/v1/topics/events";

/// The number of references to the large payload. They exceed what one step copies.
const REFERENCES: usize = 300;

/// Starts a cluster that deletes garbage within seconds.
pub fn start(mut arguments: Vec<String>, zones: &[&'static str]) -> Fixture {
    arguments.extend(["--object-url-ttl-ms=2s", "--object-grace-ms=3s"].map(String::from));
    let spec = |zone: &&'static str| BrokerSpec {
        arguments: arguments.clone(),
        ..BrokerSpec::in_zone(zone)
    };
    let cluster = match zones {
        [] => TestCluster::standalone(
            Broker::start(Options {
                cores: 1,
                is_cluster_member: true,
                arguments,
                ..Options::default()
            })
            .unwrap(),
        ),
        _ => TestCluster::start_brokers(zones.iter().map(spec).collect()).unwrap(),
    };
    Fixture { cluster }
}

/// Runs `corelog store`, and returns the lines of its output, and its error if it failed.
fn store(fixture: &Fixture, arguments: &str) -> (Vec<Value>, Option<String>) {
    let mut command = Command::new(binary().unwrap());
    command.arg("store").args(arguments.split(' '));
    let output = command
        .args(["--json", "--http", &fixture.broker().http_address()])
        .output()
        .unwrap();
    let lines = String::from_utf8(output.stdout).unwrap();
    let error = (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap());
    (
        lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect(),
        error,
    )
}

#[track_caller]
pub fn succeed(fixture: &Fixture, arguments: &str) -> Vec<Value> {
    let (lines, error) = store(fixture, arguments);
    assert_eq!(error, None, "{lines:?}");
    lines
}

/// The kind and the file of each finding, in order of their paths.
fn findings(directory: &Path, lines: &[Value]) -> Vec<(String, PathBuf)> {
    let finding = |line: &Value| {
        Some((
            line["kind"].as_str()?.into(),
            directory.join(line["path"].as_str()?),
        ))
    };
    let mut findings = Vec::from_iter(lines.iter().filter_map(finding));
    findings.sort_by_key(|finding| finding.1.clone());
    findings
}

fn files_named(directory: &Path, text: &str) -> Vec<PathBuf> {
    let mut paths = files(directory);
    paths.retain(|path| path.to_str().unwrap().contains(text));
    paths
}

fn partition(fixture: &Fixture, index: usize) -> Value {
    fixture.request("GET", TOPIC, &Value::Null).1["partition_states"][index].take()
}

fn publish(fixture: &Fixture, messages: Vec<Value>) {
    let messages = messages.into_iter().map(|mut message| {
        message["partition"] = json!(0);
        message
    });
    fixture.publish_json("events", messages.collect());
}

/// Publishes `count` segments of ten messages each.
fn publish_segments(fixture: &Fixture, count: usize) {
    for segment in 0..count {
        let message =
            |index| json!({ "payload": format!("{segment} {index} {}", "x".repeat(4_000)) });
        publish(fixture, (0..10).map(message).collect());
    }
}

fn message(fixture: &Fixture, offset: u64) -> Value {
    fixture.get(&format!("{TOPIC}/partitions/0/messages/{offset}"))
}

/// Reads at least these offsets of partition 0, and drops the URLs, which differ between reads.
fn read(fixture: &Fixture, offsets: std::ops::Range<u64>) -> Vec<Value> {
    let read = |offset| {
        let mut message = message(fixture, offset);
        message["payload_ref"]["url"].take();
        message
    };
    offsets.map(read).collect()
}

/// Checks that the first fetch from a partition succeeds, and its log start offset.
#[track_caller]
fn assert_ready(fixture: &Fixture, index: i32, start: i64) {
    let address = crate::wait_for_leader(&fixture.cluster.addresses(), "events", index);
    let mut connection = Connection::open(&address).unwrap();
    let fetched = connection.fetch("events", index, start).unwrap();
    assert_eq!(
        (fetched.error_code, fetched.log_start_offset),
        (ErrorCode::NONE, start)
    );
}

/// Creates a topic with an empty partition 1. Partition 0 has the remote offsets 15 to 380, of which 30 to 330 refer to
/// one large payload, and ten local messages. Its leader epoch is above zero.
fn create_source(arguments: Vec<String>) -> Fixture {
    let mut source = start(arguments, &[]);
    let settings = json!({ "remote.storage.enable": "true", "segment.bytes": "65536", "retention.ms": "86400000" });
    source.create_topic("events", 2, settings);
    publish_segments(&source, 3);
    source.restart();
    let body = sample(LARGE_BYTES, 1);
    let session = source.post(
        &format!("{TOPIC}/uploads"),
        json!({ "size": body.len(), "sha256": sha256(&body) }),
    );
    success(&put(&session, &body));
    publish(
        &source,
        vec![json!({ "upload_id": session["upload_id"] }); REFERENCES],
    );
    source.post(
        &format!("{TOPIC}/messages:delete"),
        json!({ "offsets": [{ "partition": 0, "offset": 15 }] }),
    );
    publish_segments(&source, 6);
    wait::for_state(
        || partition(&source, 0),
        |partition| partition["remote"]["end_offset"] == 380,
    );
    source
}

fn restore_and_use(arguments: Vec<String>, zones: &[&'static str], directory: Option<&Path>) {
    let mut source = create_source(arguments.clone());
    let expected = [read(&source, 15..35), read(&source, 325..380)];
    source.cluster.brokers[0].kill9().unwrap();
    let originals = directory.map(files).unwrap_or_default();

    let mut target = start(arguments, zones);
    let listed = succeed(&target, "list");
    assert_eq!(
        (
            listed.len(),
            &listed[0]["name"],
            &listed[0]["empty_partitions"]
        ),
        (1, &json!("events"), &json!([1]))
    );
    succeed(&target, "restore events -c retention.bytes=1GiB");
    assert_ready(&target, 0, 15);
    assert!(
        store(&target, "restore events")
            .1
            .unwrap()
            .contains("already exists")
    );
    let settings = &target.get(TOPIC)["settings"];
    let values = ["retention.ms", "retention.bytes", "segment.bytes"]
        .map(|name| settings[name].as_str().unwrap());
    assert_eq!(values, ["86400000", "1073741824", "65536"]);

    let verify = |target: &Fixture, end: u64| {
        wait::for_state(
            || partition(target, 0),
            |partition| partition["log_start_offset"] == 15 && partition["high_watermark"] == end,
        );
        assert!([read(target, 15..35), read(target, 325..380)] == expected);
        assert_refers_to(&message(target, 329), &sample(LARGE_BYTES, 1));
        let object = object_header(&expected[0][15]);
        target.post(&format!("{TOPIC}/downloads"), json!({ "object": object }));
        let time_ms = &expected[1][25]["timestamp_ms"];
        let first = expected[1]
            .iter()
            .find(|message| message["timestamp_ms"] == *time_ms)
            .unwrap();
        let reset = target.post(
            "/v1/groups/g/offsets:reset",
            json!({ "topic": "events", "to": { "time_ms": time_ms } }),
        );
        assert_eq!(reset["offsets"][0]["offset"], first["offset"], "{reset}");
    };
    verify(&target, 380);
    assert_eq!(partition(&target, 1)["high_watermark"], 0);
    // The reset of the empty logs must also survive a restart before the first append.
    target.restart();
    verify(&target, 380);
    publish_segments(&target, 3);
    wait::for_state(
        || partition(&target, 0),
        |partition| partition["remote"]["end_offset"] == 400,
    );
    target.restart();
    verify(&target, 410);
    assert!(
        message(&target, 409)["payload"]
            .as_str()
            .unwrap()
            .starts_with("2 9 ")
    );
    let summary = succeed(&target, "check --deep").pop().unwrap();
    assert!(
        summary["bytes"].as_u64() > Some(LARGE_BYTES as u64) && summary["orphans"] == 0,
        "{summary}"
    );

    if let Some(directory) = directory {
        target.call("DELETE", TOPIC, &Value::Null);
        wait::for_state(|| files(directory), |paths| *paths == originals);
        succeed(&target, "restore events");
        verify(&target, 380);
    }
}

#[test]
fn standalone_broker_restores_a_topic() {
    let directory = Scratch::new("corelog-restore").unwrap();
    restore_and_use(
        directory_arguments(directory.path()),
        &[],
        Some(directory.path()),
    );
}

#[test]
fn three_zones_restore_a_topic() {
    let directory = Scratch::new("corelog-restore").unwrap();
    restore_and_use(
        directory_arguments(directory.path()),
        &["a", "b", "c"],
        Some(directory.path()),
    );
}

#[test]
#[ignore = "requires MinIO"]
fn topic_is_restored_from_s3() {
    let server = S3Server::minio().unwrap();
    restore_and_use(server.arguments(), &[], None);
}

#[test]
fn incomplete_restore_keeps_its_payloads_and_resumes() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let arguments = directory_arguments(scratch.path());
    drop(create_source(arguments.clone()));
    let part = files_named(directory, ".log").pop().unwrap();
    fs::remove_file(&part).unwrap();

    let target = start(arguments, &[]);
    let (lines, error) = store(&target, "restore events");
    assert!(error.unwrap().contains("--accept-loss"));
    assert_eq!(findings(directory, &lines), [("missing".into(), part)]);
    assert_eq!(target.request("GET", TOPIC, &Value::Null).0, 404);

    // The collector deletes the payload of a deleted topic, but not that of the unfinished restore.
    target.create_topic("other", 1, json!({}));
    let session = target.post(
        "/v1/topics/other/uploads",
        json!({ "size": 1, "sha256": sha256(b"x") }),
    );
    success(&put(&session, b"x"));
    target.publish_json("other", json!([{ "upload_id": session["upload_id"] }]));
    target.call("DELETE", "/v1/topics/other", &Value::Null);
    wait::until("a payload is deleted", || {
        files_named(directory, &session["upload_id"].as_str().unwrap()[..32]).is_empty()
    });
    assert_eq!(files_named(directory, "/payloads/").len(), 2);

    let copies = || ["/data/", "/payloads/"].map(|name| files_named(directory, name));
    let copied = copies();
    succeed(&target, "restore events --accept-loss");
    assert_eq!(copies(), copied);
    assert_refers_to(&message(&target, 30), &sample(LARGE_BYTES, 1));
    assert_eq!(
        store(&target, "check events").0.pop().unwrap()["missing"],
        1
    );
}

/// The first request of a restore of the only topic in the store.
fn restore_request(target: &Fixture) -> Value {
    let source = succeed(target, "list").remove(0);
    json!({
        "cluster_id": source["cluster_id"],
        "topic_id": source["topic_id"],
        "tenant": "default",
        "name": "events",
    })
}

#[test]
fn resumed_restore_replaces_the_copy_of_a_repaired_object() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let arguments = directory_arguments(scratch.path());
    drop(create_source(arguments.clone()));
    let part = files_named(directory, ".log").pop().unwrap();
    let intact = fs::read(&part).unwrap();
    fs::write(&part, vec![0; intact.len()]).unwrap();

    let target = start(arguments, &[]);
    let mut request = restore_request(&target);
    request["accept_loss"] = json!(true);
    loop {
        let step = target.post("/v1/store:restore", request.clone());
        if step["findings"] != json!([]) {
            break;
        }
        request["page_token"] = json!(step["next_page_token"].as_str().unwrap());
    }
    // In a directory, the copy is a hard link.
    fs::remove_file(&part).unwrap();
    fs::write(&part, intact).unwrap();
    succeed(&target, "restore events");
    succeed(&target, "check events --deep");
}

#[test]
fn unfinished_restore_is_listed_and_aborted() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let arguments = directory_arguments(scratch.path());
    drop(create_source(arguments.clone()));
    let originals = files(directory);
    let target = start(arguments, &[]);
    let mut request = restore_request(&target);
    while files_named(directory, "/payloads/").len() < 2 {
        request["page_token"] =
            target.post("/v1/store:restore", request.clone())["next_page_token"].take();
    }
    let mut listed = succeed(&target, "list");
    listed.retain(|topic| topic["is_unfinished_restore"] == true);
    assert_eq!(listed.len(), 1);

    // A step is rejected until the grace period has passed.
    let set_grace = |value: Value| {
        let change = json!({ "settings": { "object_grace_ms": value } });
        target.call("PATCH", "/v1/cluster/config", &change);
    };
    set_grace(json!("3600000"));
    succeed(
        &target,
        &format!("abort-restore {}", listed[0]["topic_id"].as_str().unwrap()),
    );
    let (_, problem) = target.request("POST", "/v1/store:restore", &request);
    assert!(problem.to_string().contains("was aborted"), "{problem}");
    set_grace(Value::Null);
    wait::for_state(|| files(directory), |paths| *paths == originals);

    succeed(&target, "restore events");
    let abort = json!({ "topic_id": target.get(TOPIC)["id"] });
    assert_eq!(
        target.request("POST", "/v1/store/restores:abort", &abort).0,
        400
    );
    succeed(&target, "check --deep");
}

#[test]
fn restore_with_a_corrupt_manifest_or_without_its_marker_is_aborted() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let arguments = directory_arguments(scratch.path());
    drop(create_source(arguments.clone()));
    let originals = files(directory);
    let target = start(arguments, &[]);
    let mut request = restore_request(&target);
    let (id, manifest) = loop {
        let mut step = target.post("/v1/store:restore", request.clone());
        request["page_token"] = step["next_page_token"].take();
        let id = step["topic_id"].as_str().unwrap().to_owned();
        let mut manifests = files_named(directory, "/manifests/");
        manifests.retain(|path| path.to_str().unwrap().contains(&id));
        if let Some(manifest) = manifests.pop() {
            break (id, manifest);
        }
    };
    fs::write(manifest, "corrupt").unwrap();
    let marker = files_named(directory, &format!("{id}/restoring")).remove(0);
    fs::remove_file(&marker).unwrap();

    let abort = format!("abort-restore {id}");
    let error = store(&target, &abort).1.unwrap();
    let name = marker.strip_prefix(directory).unwrap().to_str().unwrap();
    assert!(error.contains(name), "{error}");
    fs::write(marker, "").unwrap();
    succeed(&target, &abort);
    // The cluster's own marker is written beside the first manifest.
    let is_copy = |path: &&PathBuf| {
        let name = path.to_str().unwrap();
        name.contains("/topics/") || name.contains("/payloads/")
    };
    wait::for_state(
        || files(directory),
        |paths| (paths.iter().filter(is_copy)).eq(originals.iter().filter(is_copy)),
    );

    let source = request["topic_id"].as_str().unwrap();
    let error = store(&target, &format!("abort-restore {source}"))
        .1
        .unwrap();
    assert!(error.contains("no unfinished restore"), "{error}");
    succeed(&target, "restore events");
}

#[test]
fn topic_that_the_metadata_has_lost_is_not_an_unfinished_restore() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let mut fixture = create_source(directory_arguments(directory));
    // `cluster recover` leaves the same: objects below an id that the metadata lacks.
    fixture.cluster.brokers[0].kill9().unwrap();
    let state = files_named(directory, ".state").remove(0);
    let topic = state.ancestors().nth(3).unwrap();
    let id = "f".repeat(32);
    let mut objects = files(topic);
    let lost = topic.with_file_name(&id);
    objects.retain(|path| path.parent() != state.parent());
    for path in objects {
        let copy = lost.join(path.strip_prefix(topic).unwrap());
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(path, copy).unwrap();
    }
    fixture.restart();

    let assert_kept = || {
        let listed = succeed(&fixture, "list").pop().unwrap();
        assert_eq!(listed["topic_id"], id.as_str());
        assert_eq!(listed["is_unfinished_restore"], false);
        let abort = json!({ "topic_id": id });
        let (status, _) = fixture.request("POST", "/v1/store/restores:abort", &abort);
        assert_eq!(status, 400);
    };
    assert_kept();
    // A restore was interrupted after it had created the topic.
    fs::write(lost.join("restoring"), "").unwrap();
    assert_kept();

    // A corrupt manifest does not hide the revision in that of another partition.
    let manifests = files_named(&lost, "/manifests/");
    let corrupt = (manifests[0].to_str().unwrap()).replace("0/manifests/", "1/manifests/");
    fs::create_dir_all(Path::new(&corrupt).parent().unwrap()).unwrap();
    fs::write(corrupt, "corrupt").unwrap();
    assert_kept();

    // If all are corrupt, the state shows that the topic was created.
    for manifest in manifests {
        fs::write(manifest, "corrupt").unwrap();
    }
    let copy = lost.join(state.strip_prefix(topic).unwrap());
    fs::create_dir_all(copy.parent().unwrap()).unwrap();
    fs::write(copy, "corrupt").unwrap();
    assert_kept();
}

#[test]
#[ignore = "requires MinIO"]
fn step_that_outlasts_the_abort_of_its_restore_fails_and_leaves_no_objects() {
    let server = S3Server::minio().unwrap();
    drop(create_source(server.arguments()));
    let stored = || {
        let mut keys = server.objects();
        keys.retain(|key| !key.contains("/probe/"));
        keys
    };
    let originals = stored();
    let target = start(server.arguments(), &[]);
    let mut request = restore_request(&target);
    let first = target.post("/v1/store:restore", request.clone());
    request["page_token"] = first["next_page_token"].clone();

    server.proxy.inject(Fault::Hang, &["PUT ", "/manifests/"]);
    let last = std::thread::scope(|scope| {
        let steps = scope.spawn(|| {
            loop {
                let (_, step) = target.request("POST", "/v1/store:restore", &request);
                if step["next_page_token"].is_null() {
                    return step;
                }
                request["page_token"] = step["next_page_token"].clone();
            }
        });
        wait::until("a step writes the manifest", || server.proxy.affected() > 0);
        let id = first["topic_id"].as_str().unwrap();
        succeed(&target, &format!("abort-restore {id}"));
        wait::for_state(stored, |keys| *keys == originals);
        // No API shows when the metadata forgets the abort, which is one grace period after it.
        std::thread::sleep(Duration::from_secs(5));
        server.proxy.heal();
        steps.join().unwrap()
    });
    assert!(last.to_string().contains("was aborted"), "{last}");
    assert_eq!(target.request("GET", TOPIC, &Value::Null).0, 404);
    wait::for_state(stored, |keys| *keys == originals);
}

#[test]
fn restore_refuses_objects_of_an_earlier_format_and_leaves_them_unchanged() {
    let directory = Scratch::new("corelog-restore").unwrap();
    let body = write_expired_topic(directory.path());
    let manifest = files_named(directory.path(), ".manifest").remove(0);
    let mut bytes = fs::read(&manifest).unwrap();
    // The version follows the magic, and is checked before the checksum.
    bytes[8] = 1;
    fs::write(&manifest, &bytes).unwrap();
    let target = start(directory_arguments(directory.path()), &[]);
    for accept_loss in [false, true] {
        let mut body = body.clone();
        body["accept_loss"] = json!(accept_loss);
        let (_, problem) = target.request("POST", "/v1/store:restore", &body);
        let expected = "has format version 1, but this build requires at least 3";
        assert!(problem.to_string().contains(expected), "{problem}");
    }
    assert_eq!(fs::read(&manifest).unwrap(), bytes);
    assert_eq!(files_named(directory.path(), ".manifest"), [manifest]);
    assert!(files_named(directory.path(), "restoring").is_empty());
}

/// Waits until the newest state of the only topic in the store satisfies `condition`.
fn wait_for_topic_state(directory: &Path, condition: impl Fn(&TopicState) -> bool) {
    wait::until("the store has the state of the topic", || {
        let newest = files_named(directory, ".state").pop();
        let bytes = newest.and_then(|path| fs::read(path).ok());
        bytes.is_some_and(|bytes| condition(&decode(&bytes).unwrap()))
    });
}

#[test]
fn restore_keeps_the_partitioner_that_placed_the_keys() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let arguments = directory_arguments(scratch.path());
    let mut source = start(arguments.clone(), &[]);
    let settings = json!({
        "remote.storage.enable": "true",
        "segment.bytes": "65536",
        "corelog.order": "key",
    });
    source.create_topic("events", 6, settings);
    // CRC-32 and FNV-1a choose this partition, and murmur2 does not.
    let message = json!({ "partition": 5, "message_key": "alice", "payload": "x".repeat(40_000) });
    for _ in 0..4 {
        source.publish_json("events", json!([message]));
    }
    wait_for_topic_state(directory, |state| state.logs[5].manifest.is_some());
    let original = source.get(TOPIC)["placement"].take();
    source.cluster.brokers[0].kill9().unwrap();

    let target = start(arguments, &[]);
    succeed(&target, "restore events");
    assert_eq!(target.get(TOPIC)["placement"], original);
    let message = json!({ "message_key": "alice", "payload": "next" });
    let path = format!("{TOPIC}/messages:publish");
    let published = target.post(&path, json!({ "messages": [message] }));
    assert_eq!(published["messages"][0]["partition"], 5);
}

#[test]
fn restore_has_the_last_state_of_an_idle_topic() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let arguments = directory_arguments(scratch.path());
    let mut source = start(arguments.clone(), &[]);
    let settings = json!({
        "remote.storage.enable": "true",
        "segment.bytes": "65536",
        "retention.ms": "600000",
        "corelog.partitioner": "routed",
        "corelog.order": "key",
    });
    source.create_topic("events", 2, settings);
    publish_segments(&source, 3);
    source.publish_json(
        "events",
        json!(vec![json!({ "partition": 1, "payload": "deleted" }); 3]),
    );
    wait::for_state(
        || partition(&source, 0),
        |state| state["remote"]["end_offset"] == 20,
    );

    let offsets = json!([{ "partition": 0, "offset": 4 }, { "partition": 1, "offset": 3 }]);
    source.post(
        &format!("{TOPIC}/messages:delete"),
        json!({ "offsets": offsets }),
    );
    let change = json!({ "partitions": 3, "settings": { "retention.ms": "-1" } });
    source.call("PATCH", TOPIC, &change);
    source.restart();
    wait_for_topic_state(directory, |state| state.description.partitions == 3);
    let original = source.get(TOPIC);
    source.cluster.brokers[0].kill9().unwrap();

    let mut target = start(arguments.clone(), &["a", "b", "c"]);
    let summary = succeed(&target, "restore events").pop().unwrap();
    for (index, start) in [(0, 4), (1, 3), (2, 0)] {
        assert_ready(&target, index, start);
    }
    assert_eq!(summary["restored"]["settings"]["retention.ms"], "-1");
    assert_eq!(summary["restored"]["first_expiry_ms"], Value::Null);
    let restored = target.get(TOPIC);
    assert_eq!(restored["settings"], original["settings"]);
    for field in ["hash_seed", "ranges"] {
        assert!(!original["slots"][field].is_null(), "{original}");
        assert_eq!(restored["slots"][field], original["slots"][field]);
    }

    // The cutover offset of partition 0 was above its uploaded records, and must not hold back the new partition.
    let earliest = json!({ "settings": { "share.auto.offset.reset": "earliest" } });
    target.call("PATCH", "/v1/groups/readers/settings", &earliest);
    target.publish_json("events", json!([{ "partition": 2, "payload": "new" }]));
    wait::until("a group reads the new partition", || {
        let messages = target.poll("readers", "events", 100);
        if !messages.is_empty() {
            target.ack("readers", &messages);
        }
        payloads(&messages).contains(&"new")
    });

    // The copied manifests must not outrank the changes of the new cluster.
    target.call(
        "PATCH",
        TOPIC,
        &json!({ "settings": { "retention.ms": "700000" } }),
    );
    let mut listed = succeed(&target, "list");
    listed.retain(|topic| topic["is_own_cluster"] == true);
    let cluster = listed[0]["cluster_id"].as_str().unwrap();
    wait_for_topic_state(&directory.join(cluster), |state| {
        state.description.settings.retention_ms == Some(700_000)
    });
    target.cluster.brokers.clear();
    let third = start(arguments, &[]);
    let summary = succeed(&third, &format!("restore events --cluster {cluster}"))
        .pop()
        .unwrap();
    assert_eq!(third.get(TOPIC)["settings"]["retention.ms"], "700000");
    assert!(summary["restored"]["first_expiry_ms"].is_u64(), "{summary}");
}

#[test]
fn restore_reports_a_lost_manifest_and_omits_topics_that_were_being_removed() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let arguments = directory_arguments(scratch.path());
    let source = start(arguments.clone(), &[]);
    let settings = json!({ "remote.storage.enable": "true", "segment.bytes": "65536" });
    source.create_topic("events", 1, settings);
    publish_segments(&source, 2);
    wait_for_topic_state(directory, |state| state.logs[0].manifest.is_some());
    let manifest = files_named(directory, ".manifest").remove(0);
    let manifest_bytes = fs::read(&manifest).unwrap();
    let state = files_named(directory, ".state").pop().unwrap();
    let state_bytes = fs::read(&state).unwrap();
    let disable =
        json!({ "remote.storage.enable": "false", "remote.log.delete.on.disable": "true" });
    source.call("PATCH", TOPIC, &json!({ "settings": disable }));
    wait_for_topic_state(directory, |state| !state.description.settings.is_tiered());
    drop(source);

    // The cluster was lost before it had deleted the manifest.
    fs::create_dir_all(manifest.parent().unwrap()).unwrap();
    fs::write(&manifest, manifest_bytes).unwrap();
    let target = start(arguments, &[]);
    assert_eq!(succeed(&target, "list"), [Value::Null; 0]);

    files_named(directory, ".state")
        .iter()
        .for_each(|path| fs::remove_file(path).unwrap());
    fs::write(&state, state_bytes).unwrap();
    let marker = manifest.ancestors().nth(3).unwrap().join("deleted");
    fs::write(&marker, "deleted").unwrap();
    assert_eq!(succeed(&target, "list"), [Value::Null; 0]);

    fs::remove_file(marker).unwrap();
    fs::write(&manifest, "corrupt").unwrap();
    let listed = succeed(&target, "list").remove(0);
    assert_eq!(listed["corrupt_partitions"], json!([0]));
    assert_eq!(listed["empty_partitions"], json!([]));
    let (lines, error) = store(&target, "restore events --as copy");
    assert!(error.unwrap().contains("--accept-loss"));
    assert_eq!(
        findings(directory, &lines),
        [("corrupt".into(), manifest.clone())]
    );
    succeed(&target, "restore events --as copy --accept-loss");

    fs::remove_file(&manifest).unwrap();
    let (lines, error) = store(&target, "restore events");
    assert!(error.unwrap().contains("--accept-loss"));
    assert_eq!(
        findings(directory, &lines),
        [("missing".into(), manifest.parent().unwrap().into())]
    );
    succeed(&target, "restore events --accept-loss");
    assert_eq!(partition(&target, 0)["log_start_offset"], 10);
}

#[test]
fn corrupt_or_missing_state_is_a_finding() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let arguments = directory_arguments(scratch.path());
    let source = start(arguments.clone(), &[]);
    let settings = json!({ "remote.storage.enable": "true", "segment.bytes": "65536" });
    source.create_topic("events", 1, settings);
    publish_segments(&source, 2);
    wait_for_topic_state(directory, |state| state.logs[0].manifest.is_some());
    let state = files_named(directory, ".state").pop().unwrap();
    // The leader may still be reading the state back, and then writes another.
    wait::until("the check reports the state", || {
        for path in files_named(directory, ".state") {
            drop(fs::write(path, "corrupt"));
        }
        let found = findings(directory, &store(&source, "check events").0);
        found
            .iter()
            .any(|(kind, path)| kind == "corrupt" && path.parent() == state.parent())
    });
    drop(source);

    let target = start(arguments, &[]);
    let states = files_named(directory, ".state");
    for kind in ["corrupt", "missing"] {
        for path in &states {
            fs::write(path, "corrupt").unwrap();
            if kind == "missing" {
                fs::remove_file(path).unwrap();
            }
        }
        let (lines, error) = store(&target, "restore events");
        assert!(error.unwrap().contains("--accept-loss"));
        assert_eq!(lines[0]["kind"], kind);
    }
    succeed(&target, "restore events --accept-loss");
    assert_eq!(partition(&target, 0)["high_watermark"], 10);
}

#[test]
fn corrupt_state_is_reported_without_an_upload_of_partition_0_and_is_replaced() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let mut arguments = directory_arguments(scratch.path());
    arguments.push("--object-sweep-interval-ms=2s".into());
    let source = start(arguments, &[]);
    let settings = json!({ "remote.storage.enable": "true", "local.retention.ms": "1" });
    source.create_topic("events", 2, settings);
    source.publish_json("events", json!([{ "partition": 1, "payload": "only" }]));
    wait_for_topic_state(directory, |state| state.logs[1].manifest.is_some());
    wait::until("the check reports the state", || {
        for path in files_named(directory, ".state") {
            drop(fs::write(path, "corrupt"));
        }
        let found = findings(directory, &store(&source, "check events").0);
        found.iter().any(|(kind, _)| kind == "corrupt")
    });
    wait::until("the state is replaced", || {
        store(&source, "check events").1.is_none()
    });
}

#[test]
fn check_reports_missing_corrupt_and_orphaned_objects() {
    let scratch = Scratch::new("corelog-restore").unwrap();
    let directory = scratch.path();
    let source = create_source(directory_arguments(directory));
    let make_old = |path: &PathBuf| {
        drop(File::open(path).and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH)))
    };
    files(directory).iter().for_each(make_old);
    assert_eq!(succeed(&source, "check --deep").len(), 1);

    let mut parts = files_named(directory, ".log");
    let payload = files_named(directory, "/payloads/").remove(0);
    let [truncated, flipped, missing] = [(); 3].map(|()| parts.pop().unwrap());
    fs::remove_file(&missing).unwrap();
    fs::write(&truncated, "short").unwrap();
    for path in [&flipped, &payload] {
        let mut bytes = fs::read(path).unwrap();
        bytes[100] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    let unknown_topic = missing.ancestors().nth(4).unwrap().join("f".repeat(32));
    fs::create_dir(&unknown_topic).unwrap();
    let orphans = [
        payload.with_file_name("f".repeat(32)),
        truncated.with_extension("log2"),
        unknown_topic.join("x"),
    ];
    for path in &orphans {
        fs::write(path, "orphan").unwrap();
        make_old(path);
    }
    fs::write(payload.with_file_name("e".repeat(32)), "may be in progress").unwrap();

    let check = |arguments: &str, expected: &[(&str, &PathBuf)]| {
        let (lines, error) = store(&source, arguments);
        assert!(error.unwrap().contains("missing or corrupt"));
        let mut expected = Vec::from_iter(
            expected
                .iter()
                .map(|finding| (finding.0.to_owned(), finding.1.clone())),
        );
        expected.sort_by_key(|finding| finding.1.clone());
        assert_eq!(findings(directory, &lines), expected);
    };
    let mut expected = vec![
        ("missing", &missing),
        ("corrupt", &truncated),
        ("orphan", &orphans[1]),
    ];
    check("check events", &expected);
    expected.extend([
        ("corrupt", &flipped),
        ("corrupt", &payload),
        ("orphan", &orphans[0]),
        ("orphan", &unknown_topic),
    ]);
    check("check --deep", &expected);

    fs::remove_file(&payload).unwrap();
    let report = json!(store(&source, "check events").0).to_string();
    assert!(
        report.contains("partition 0 of default/events refers to it within offsets 30 to 329"),
        "{report}"
    );
}

#[test]
fn check_ignores_objects_that_retention_deletes() {
    let directory = Scratch::new("corelog-restore").unwrap();
    let fixture = start(directory_arguments(directory.path()), &[]);
    let settings = json!({ "remote.storage.enable": "true", "segment.bytes": "65536", "retention.bytes": "400000" });
    fixture.create_topic("events", 1, settings);
    std::thread::scope(|scope| {
        let publisher = scope.spawn(|| publish_segments(&fixture, 150));
        while !publisher.is_finished()
            || partition(&fixture, 0)["log_start_offset"].as_u64() < Some(1_300)
        {
            assert_eq!(succeed(&fixture, "check events --deep").len(), 1);
        }
    });
}

#[test]
fn aborted_records_stay_hidden_in_the_remote_tier_and_after_a_restore() {
    let directory = Scratch::new("corelog-restore").unwrap();
    let mut source = start(directory_arguments(directory.path()), &[]);
    let settings = json!({ "remote.storage.enable": "true", "segment.bytes": "65536", "local.retention.bytes": "0" });
    source.create_topic("events", 1, settings);
    let value = "x".repeat(25_000);
    for committed in [true, false, false, true, false, true, true] {
        transact(&source, "events", &[("key", &value)], committed);
    }
    wait::for_state(
        || partition(&source, 0),
        |partition| partition["remote"]["local_start_offset"] == 12,
    );
    let committed_offsets = |fixture: &Fixture, count| {
        let settings = json!({ "settings": { "share.isolation.level": "read_committed", "corelog.order": "none" } });
        fixture.call("PATCH", "/v1/groups/readers/settings", &settings);
        let messages = fixture.lease("readers", "events", count);
        Vec::from_iter(
            messages
                .iter()
                .map(|message| message["offset"].as_u64().unwrap()),
        )
    };
    assert_eq!(committed_offsets(&source, 4), [0, 6, 10, 12]);
    source.cluster.brokers[0].kill9().unwrap();

    let target = start(directory_arguments(directory.path()), &[]);
    succeed(&target, "restore events");
    transact(&target, "events", &[("key", "new")], true);
    assert_eq!(committed_offsets(&target, 4), [0, 6, 10, 12]);
    succeed(&target, "check --deep");
}
