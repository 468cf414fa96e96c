//! Tiered storage during crashes, outages of the store, and damage to its objects.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use corelog_harness::broker::binary;

use corelog_harness::object_store::{Fault, S3Server, directory_arguments};
use corelog_harness::scratch::Scratch;

use super::*;

/// Starts a broker that abandons an attempt after one second.
fn start_with_minio() -> (S3Server, Fixture) {
    let s3 = S3Server::minio().unwrap();
    let timeout = vec![String::from("--object-store-timeout-ms=3s")];
    let fixture = start([s3.arguments(), timeout].concat(), None);
    (s3, fixture)
}

#[test]
#[ignore = "requires MinIO"]
fn crash_before_the_manifest_update_leaves_no_orphans_on_an_idle_partition() {
    let (s3, mut fixture) = start_with_minio();
    let mut partition = Partition::create(&fixture, "a");
    s3.proxy.inject(Fault::Hang, &["PUT ", ".manifest"]);
    partition.append(&fixture, 300);
    wait::until("the manifest is sent", || s3.proxy.affected() > 0);
    assert_eq!(list_offset(&fixture, EARLIEST_LOCAL), 0);
    fixture.cluster.brokers[0].kill9().unwrap();
    let parts = || {
        let keys = s3.objects().into_iter().filter(|key| key.ends_with(".log"));
        keys.map(PathBuf::from).collect::<Vec<_>>()
    };
    assert!(!parts().is_empty());
    s3.proxy.heal();
    fixture.restart();

    partition.wait_until_tiered(&fixture);
    wait::for_state(parts, |parts| {
        let offsets: BTreeSet<i64> = parts.iter().map(|path| base_offset(path)).collect();
        offsets.len() == parts.len()
    });
    wait_for_counter(fixture.broker(), "corelog_orphaned_objects_deleted_total");
    partition.read(&fixture, 0..300);
}

#[test]
#[ignore = "requires root"]
fn outage_that_fills_the_disk_rejects_publishes_and_deletes_nothing() {
    let scratch = Scratch::new("store").unwrap();
    let store = scratch.path().join("store");
    let moved = scratch.path().join("moved");
    let fixture = start(directory_arguments(&store), Some(SMALL_VOLUME));
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 300);
    let local_start = partition.wait_until_tiered(&fixture);
    fs::rename(&store, &moved).unwrap();
    fs::write(&store, "not a directory").unwrap();

    let mut kafka = connect_to_leader(&fixture);
    while partition.try_append(&mut kafka) {}
    let broker = fixture.broker();
    wait_for_counter(broker, "corelog_disk_level{level=\"low\"}");
    wait_for_counter(broker, "corelog_store_request_failures_total");
    wait_for_counter(broker, "corelog_remote_upload_lag_seconds");
    assert!(broker.counter("corelog_remote_upload_lag_bytes").unwrap() > 1 << 20);
    assert_eq!(list_offset(&fixture, EARLIEST_LOCAL), local_start);
    partition.read(&fixture, local_start..partition.end);

    fs::remove_file(&store).unwrap();
    fs::rename(&moved, &store).unwrap();
    partition.append(&fixture, 300);
    partition.wait_until_tiered(&fixture);
    partition.read(&fixture, 0..partition.end);
}

#[test]
fn missing_truncated_and_corrupt_objects_fail_only_their_own_offsets() {
    let fixture = start(Vec::new(), None);
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 600);
    partition.wait_until_tiered(&fixture);
    let parts = objects(&default_store(&fixture), "log");
    let damaged = [&parts[1], &parts[3], &parts[5]];
    let originals = damaged.map(|path| fs::read(path).unwrap());
    fs::remove_file(damaged[0]).unwrap();
    fs::write(damaged[1], &originals[1][..100]).unwrap();
    overwrite(damaged[2], 100, !originals[2][100]);

    let mut kafka = connect_to_leader(&fixture);
    for offset in damaged.map(|path| base_offset(path)) {
        let error = wait::for_value("the fetch fails", || {
            let result = partition.try_read(&mut kafka, offset);
            assert!(!result.is_ok_and(|next| next > offset));
            result.err()
        });
        // After OFFSET_OUT_OF_RANGE, a consumer would skip the records.
        assert_ne!(error, ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    wait_for_counter(
        fixture.broker(),
        "corelog_remote_read_failures_total{reason=\"lost\"}",
    );
    let mut consumer = Command::new("timeout")
        .arg("120")
        .arg(binary().unwrap())
        .args(["consume", TOPIC, "-n", "1", "-p", "0", "--from"])
        .arg(base_offset(damaged[0]).to_string())
        .env("CORELOG_BOOTSTRAP", fixture.broker().kafka_address())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut notices = BufReader::new(consumer.stderr.take().unwrap()).lines();
    assert!(notices.any(|notice| notice.unwrap().contains("corelog store check")));
    for index in [0, 2, 4] {
        partition.read(
            &fixture,
            base_offset(&parts[index])..base_offset(&parts[index + 1]),
        );
    }
    for (path, original) in damaged.iter().zip(originals) {
        fs::write(path, original).unwrap();
    }
    assert!(consumer.wait().unwrap().success());
    partition.read(&fixture, 0..600);
}

#[test]
#[ignore = "requires MinIO"]
fn failing_store_delays_only_uploads_and_remote_reads() {
    let (s3, fixture) = start_with_minio();
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 200);
    for fault in [
        Fault::Unavailable,
        Fault::Hang,
        Fault::Reset,
        Fault::LostResponse,
    ] {
        let local_start = partition.wait_until_tiered(&fixture);
        let failures = || {
            fixture
                .broker()
                .counter("corelog_store_request_failures_total{operation=\"put\"}")
        };
        let failures_before = failures().unwrap();
        s3.proxy.inject(fault, &[]);
        partition.append(&fixture, 200);
        partition.read(&fixture, local_start..partition.end);
        // No earlier read has cached this record.
        let result = partition.try_read(&mut connect_to_leader(&fixture), local_start - 1);
        assert!(!result.is_ok_and(|next| next >= local_start), "{fault:?}");
        assert_ne!(result, Err(ErrorCode::OFFSET_OUT_OF_RANGE), "{fault:?}");
        wait::until("an upload fails", || failures().unwrap() > failures_before);
        assert_eq!(
            list_offset(&fixture, EARLIEST_LOCAL),
            local_start,
            "{fault:?}"
        );
        s3.proxy.heal();
    }
    partition.wait_until_tiered(&fixture);
    partition.read(&fixture, 0..partition.end);
    delete_topic(&fixture);
    wait::for_state(|| s3.objects(), Vec::is_empty);
}

#[test]
#[ignore = "requires MinIO"]
fn dead_letter_can_be_retried_while_the_store_is_busy() {
    let s3 = S3Server::minio().unwrap();
    let fixture = start(s3.arguments(), None);
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 200);
    partition.wait_until_tiered(&fixture);
    let commit = json!({ "topic": TOPIC, "offsets": [{ "partition": 0, "offset": 0 }] });
    fixture.post("/v1/groups/g/offsets:commit", commit);

    // The index loads but the data does not, so the read is empty without an error.
    s3.proxy.inject(Fault::Hang, &["GET ", ".log"]);
    let path = "/v1/groups/g/messages:dead-letter";
    let message = json!({ "topic": TOPIC, "partition": 0, "offset": 0 });
    let error = fixture.error(path, message);
    // The store counts as unavailable if the index has arrived within the first millisecond.
    assert!(
        error == "throttling_quota_exceeded" || error == "object_store_unavailable",
        "{error}"
    );
}

#[test]
#[ignore = "requires MinIO"]
fn credentials_rotate_without_a_restart_and_are_never_logged() {
    let (mut s3, fixture) = start_with_minio();
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 200);
    partition.wait_until_tiered(&fixture);
    let old_secret = s3.secret.clone();
    s3.change_secret("second-secret-key").unwrap();
    partition.append(&fixture, 200);
    wait::until("the store denies access", || {
        read_log(fixture.broker()).contains("SignatureDoesNotMatch")
    });
    s3.write_credentials().unwrap();
    partition.wait_until_tiered(&fixture);
    partition.read(&fixture, 0..400);
    let log = read_log(fixture.broker());
    assert!(!log.contains(&old_secret) && !log.contains(&s3.secret));
}
