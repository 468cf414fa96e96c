//! The selection of a store, and the probe for presigned URLs.

use std::fs;
use std::net::TcpListener;

use corelog_harness::broker::free_ports;
use corelog_harness::object_store::{Fault, S3Server, directory_arguments};
use corelog_harness::scratch::Scratch;

use super::*;

const PRESIGNS: &str = "corelog_store_presigned_urls";

#[test]
fn standalone_broker_becomes_a_cluster_once_its_objects_are_moved() {
    let mut fixture = start(Vec::new(), None);
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 300);
    partition.wait_until_tiered(&fixture);
    let scratch = Scratch::new("store").unwrap();
    let secret = scratch.path().join("secret");
    let store = scratch.path().join("store");
    fs::write(&secret, "the secret of a cluster under test").unwrap();
    let [port, _] = free_ports().unwrap();
    let broker = &mut fixture.cluster.brokers[0];
    broker.stop().unwrap();
    broker.set_argument("--peer-listen", &format!("127.0.0.1:{port}"));
    broker.set_argument("--cluster-secret-file", secret.to_str().unwrap());
    let error = broker.restart().unwrap_err().to_string();
    assert!(error.contains("set object_store_url"), "{error}");

    fs::rename(broker.data_directory().join("objects"), &store).unwrap();
    let arguments = directory_arguments(&store);
    broker.set_argument(&arguments[0], &arguments[1]);
    fixture.restart();
    partition.read(&fixture, 0..300);
}

#[test]
fn invalid_store_settings_stop_startup() {
    for (argument, expected) in [
        (
            "--object-store-url=ftp://host/path",
            "object_store_url must be",
        ),
        ("--object-grace-ms=1m", "must exceed object_url_ttl_ms"),
    ] {
        let started = Broker::start(Options {
            is_cluster_member: true,
            arguments: vec![String::from(argument)],
            ..Options::default()
        });
        let error = started.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

/// A broker with an S3 store at `endpoint`, on a system without CA certificates.
fn without_certificates(endpoint: &str) -> Broker {
    let options = Options {
        cores: 1,
        is_cluster_member: true,
        arguments: vec![
            String::from("--object-store-url=s3://bucket"),
            format!("--object-store-options=endpoint={endpoint}"),
        ],
        ..Options::default()
    };
    let mut broker = Broker::new(options).unwrap();
    broker.variables = vec![
        ("SSL_CERT_FILE", "/dev/null"),
        ("SSL_CERT_DIR", "/nonexistent"),
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("NO_PROXY", "127.0.0.1"),
    ];
    broker
}

#[test]
fn endpoint_option_beats_the_variable_and_needs_certificates_only_for_https() {
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    store.set_nonblocking(true).unwrap();
    let address = store.local_addr().unwrap();
    let started = without_certificates(&format!("https://{address}")).restart();
    let error = started.unwrap_err().to_string();
    assert!(error.contains("set SSL_CERT_FILE"), "{error}");

    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let variable = format!("http://{}", other.local_addr().unwrap());
    let mut broker = without_certificates(&format!("http://{address}"));
    (broker.variables).push(("AWS_ENDPOINT_URL_S3", variable.leak()));
    broker.restart().unwrap();
    wait::until("the broker connects to the store", || {
        store.accept().is_ok()
    });
}

#[test]
#[ignore = "requires MinIO"]
fn minio_passes_the_probe_after_an_outage_at_startup() {
    let s3 = S3Server::minio().unwrap();
    s3.proxy.inject(Fault::Unavailable, &[]);
    let encryption = "export AWS_SERVER_SIDE_ENCRYPTION=AES256";
    let fixture = start(s3.arguments(), Some(encryption));
    wait::until("the probe fails", || {
        read_log(fixture.broker()).contains("failed to probe")
    });
    assert_eq!(fixture.broker().counter(PRESIGNS).unwrap(), 0);
    s3.proxy.heal();
    wait_for_counter(fixture.broker(), PRESIGNS);
    assert_eq!(s3.objects(), Vec::<String>::new());
}

#[test]
#[ignore = "requires MinIO"]
fn minio_fails_the_probe_if_it_accepts_forged_signatures() {
    let version = std::process::Command::new("minio")
        .arg("--version")
        .output();
    let version = String::from_utf8(version.unwrap().stdout).unwrap();
    let release = version.split_once("RELEASE.").map(|parts| parts.1);
    let expected = if release.is_some_and(|release| release < "2025-04-03") {
        "accepts a chunked upload with an invalid signature"
    } else {
        "supports presigned URLs"
    };
    let s3 = S3Server::minio().unwrap();
    s3.proxy.forward_unsigned_trailers();
    let fixture = start(s3.arguments(), None);
    wait::until("the probe ends", || {
        read_log(fixture.broker()).contains(expected)
    });
    assert_eq!(s3.objects(), Vec::<String>::new());
}

#[test]
fn missing_store_directory_is_unavailable_and_not_empty() {
    // Without its default store, which is part of the data directory, a broker does not start.
    let mount = corelog_harness::scratch::Scratch::new("corelog-store").unwrap();
    let store = mount.path().join("objects");
    fs::create_dir(&store).unwrap();
    let mut fixture = start(
        corelog_harness::object_store::directory_arguments(&store),
        None,
    );
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 300);
    partition.wait_until_tiered(&fixture);
    let moved = store.with_extension("moved");
    let broker = &mut fixture.cluster.brokers[0];
    broker.kill9().unwrap();
    // An unmounted file system leaves an empty directory.
    fs::rename(&store, &moved).unwrap();
    fs::create_dir(&store).unwrap();
    fixture.restart();
    partition.append(&fixture, 300);
    wait::until("an upload fails", || {
        read_log(fixture.broker()).contains("does not exist; mount or restore it")
    });
    fs::remove_dir(&store).unwrap();
    fs::rename(&moved, &store).unwrap();
    partition.wait_until_tiered(&fixture);
    partition.read(&fixture, 0..600);
}

#[test]
#[ignore = "requires MinIO"]
fn wrong_s3_url_is_reported_at_startup_and_receives_no_segments() {
    let s3 = S3Server::minio().unwrap();
    let flag = "--object-store-url";
    let url = "s3://bucket/corelog";
    let typo = "s3://bucket/typo";
    let wait_for_object = |start: &str, end: &str| {
        let is_match = |key: &String| key.starts_with(start) && key.ends_with(end);
        wait::for_state(|| s3.all_objects(), |keys| keys.iter().any(is_match));
    };
    // A start with the wrong URL cannot be detected before the first segment, but must not make later ones accept it.
    let mut arguments = s3.arguments();
    arguments.splice(..1, [flag, typo].map(String::from));
    let mut fixture = start(arguments, None);
    let mut partition = Partition::create(&fixture, "a");
    wait_for_object("typo/", ".state");

    fixture.cluster.brokers[0].set_argument(flag, url);
    fixture.restart();
    partition.append(&fixture, 100);
    partition.wait_until_tiered(&fixture);
    wait_for_object("corelog/", "/cluster");
    let misplaced = || {
        let mut keys = s3.all_objects();
        keys.retain(|key| key.starts_with("typo/") && !key.contains("/probe/"));
        keys
    };
    let states = misplaced();
    assert!(
        states.iter().all(|key| key.ends_with(".state")),
        "{states:?}"
    );

    fixture.cluster.brokers[0].set_argument(flag, typo);
    fixture.restart();
    wait::until("the broker reports the URL", || {
        read_log(fixture.broker()).contains("has none; correct object_store_url")
    });
    partition.append(&fixture, 100);
    wait_for_counter(fixture.broker(), "corelog_remote_task_failures_total");
    assert_eq!(misplaced(), states);

    fixture.cluster.brokers[0].set_argument(flag, url);
    fixture.restart();
    partition.wait_until_tiered(&fixture);
    partition.read(&fixture, 0..200);
}

#[test]
#[ignore = "requires SeaweedFS"]
fn seaweedfs_fails_the_probe_but_stores_segments() {
    let s3 = S3Server::seaweedfs().unwrap();
    let fixture = start(s3.arguments(), None);
    wait::until("the probe ends", || {
        read_log(fixture.broker()).contains("accepts a body with the wrong SHA-256 checksum")
    });
    assert_eq!(fixture.broker().counter(PRESIGNS).unwrap(), 0);
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 300);
    partition.wait_until_tiered(&fixture);
    partition.read(&fixture, 0..300);
}
