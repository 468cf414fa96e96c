//! Health reports what would fail the next restart or reconnection.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use corelog_harness::broker::{Broker, Options};
use corelog_harness::certificates::Authority;
use corelog_harness::loop_disk::LoopDisk;
use corelog_harness::network::Network;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use corelog_harness::{message_api, wait};

use super::{TOPIC, get, read_log, start, wait_for_health, wait_for_metric};

#[test]
fn unusable_files_and_rejected_certificates_degrade_a_working_cluster() {
    let scratch = Scratch::new("hazards").unwrap();
    let file = |zone: &str, flag: &str| scratch.path().join(format!("{zone}-{flag}"));
    let tls_flags = [
        "peer-tls-ca-file",
        "peer-tls-certificate-file",
        "peer-tls-key-file",
    ];
    let install = |zone, authority: &Authority| {
        let identity = authority.issue("broker").unwrap();
        fs::copy(authority.ca_file(), file(zone, tls_flags[0])).unwrap();
        fs::copy(&identity.certificate_file, file(zone, tls_flags[1])).unwrap();
        fs::copy(&identity.key_file, file(zone, tls_flags[2])).unwrap();
    };
    let authority = Authority::new().unwrap();
    let specs = ["a", "b", "c"].map(|zone| {
        install(zone, &authority);
        fs::write(file(zone, "config"), "peer_tls = 'required'").unwrap();
        let flags = tls_flags.into_iter().chain(["config"]);
        let arguments = flags.map(|flag| format!("--{flag}={}", file(zone, flag).display()));
        BrokerSpec {
            arguments: arguments.collect(),
            ..BrokerSpec::in_zone(zone)
        }
    });
    let zones = TestCluster::start_brokers(specs.into()).unwrap();
    let observer = &zones.brokers[0];
    zones.create_topic("orders", 3).unwrap();
    wait_for_health(observer, 0, "healthy");

    let store = observer.data_directory().join("control/metadata.redb");
    fs::rename(&store, store.with_extension("moved")).unwrap();
    fs::write(file("b", "config"), "password = 'confidential").unwrap();
    fs::remove_file(file("c", "peer-tls-key-file")).unwrap();
    wait_for_health(
        observer,
        3,
        &format!("broker 1 cannot be restarted: {}", store.display()),
    );
    wait_for_health(
        observer,
        3,
        "broker 2 cannot be restarted: invalid configuration file",
    );
    wait_for_health(
        observer,
        3,
        "broker 3 cannot be restarted: peer_tls_key_file",
    );
    wait_for_metric(observer, "corelog_cluster_restart_hazards", 3);
    assert!(
        !get(observer, "/v1/cluster/health")
            .1
            .contains("confidential")
    );
    fs::rename(store.with_extension("moved"), &store).unwrap();
    let absent = file("b", "drive");
    for (setting, problem) in [
        (String::from("cpus = 'many'"), "is not a CPU list"),
        (
            format!("data_dirs = ['{}']", absent.display()),
            "take it out of `data_dirs`",
        ),
    ] {
        let config = format!("peer_tls = 'required'\n{setting}");
        fs::write(file("b", "config"), config).unwrap();
        wait_for_health(observer, 3, problem);
    }
    fs::write(file("b", "config"), "peer_tls = 'required'").unwrap();

    // These files are valid together, but the other brokers do not trust their CA.
    install("c", &Authority::new().unwrap());
    wait_for_health(observer, 3, "broker 3 cannot reconnect to broker");
    install("c", &authority);
    let secret = fs::read(zones.secret_file().unwrap()).unwrap();
    fs::write(zones.secret_file().unwrap(), "short").unwrap();
    wait_for_health(observer, 3, "is too short");
    fs::write(zones.secret_file().unwrap(), "the secret of no broker").unwrap();
    wait_for_health(observer, 3, "no longer has the secret");
    fs::write(zones.secret_file().unwrap(), secret).unwrap();
    wait_for_health(observer, 0, "healthy");
}

/// Starts a standalone broker with a configuration file.
fn start_standalone(config: &std::path::Path) -> Broker {
    Broker::start(Options {
        cores: 1,
        is_cluster_member: true,
        arguments: vec![format!("--config={}", config.display())],
        ..Options::default()
    })
    .unwrap()
}

#[test]
fn each_setting_that_would_fail_a_start_is_reported() {
    let scratch = Scratch::new("hazards").unwrap();
    let oauth = "oauth_issuer = 'i'\noauth_audience = 'a'\noauth_jwks";
    let authority = Authority::new().unwrap();
    let expired = authority
        .issue_with("broker", |params| {
            params.not_after = rcgen::date_time_ymd(2001, 1, 1)
        })
        .unwrap();
    let tls = format!(
        "tls = 'required'\ntls_certificate_file = '{}'\ntls_key_file = '{}'",
        expired.certificate_file.display(),
        expired.key_file.display()
    );
    let cases = [
        ("broker_id = 7", "broker_id is now 7"),
        (
            "calibration_file = '/absent/calibration'",
            "/absent/calibration",
        ),
        (
            "initial_operator_password_file = '/absent'",
            "invalid initial_operator_password_file",
        ),
        (&format!("{oauth} = '/absent'"), "failed to load oauth_jwks"),
        (
            &format!("{oauth} = 'https://localhost'\noauth_jwks_ca_file = '/absent'"),
            "failed to load oauth_jwks",
        ),
        (&tls, "valid only from"),
        ("virtual_nodes = 2", "the number of cores (1)"),
    ];
    // One broker for each case, so that their checks run at the same time.
    let config = |index: usize| scratch.path().join(index.to_string());
    let brokers = Vec::from_iter(cases.iter().enumerate().map(|(index, (text, _))| {
        fs::write(config(index), "").unwrap();
        let broker = start_standalone(&config(index));
        fs::write(config(index), text).unwrap();
        broker
    }));
    for (broker, (_, problem)) in brokers.iter().zip(cases) {
        wait_for_health(broker, 3, problem);
    }

    // The store is checked in every round only after a failure.
    fs::write(
        config(0),
        "object_store_url = 's3://bucket'\nobject_store_options_file = '/absent'",
    )
    .unwrap();
    fs::write(config(1), "").unwrap();
    fs::write(brokers[1].data_directory().join("corelog.identity"), "x").unwrap();
    wait_for_health(&brokers[0], 3, "failed to configure the object store");
    wait_for_health(&brokers[1], 3, "identity");
}

#[test]
fn default_object_store_that_a_start_would_not_find_is_reported() {
    let scratch = Scratch::new("hazards").unwrap();
    let [config, secret] = ["config", "secret"].map(|name| scratch.path().join(name));
    fs::write(&config, "").unwrap();
    fs::write(&secret, "0123456789abcdef".repeat(4)).unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    let broker = start_standalone(&config);
    let mut http = broker.http().unwrap();
    message_api::create_topic(&mut http, TOPIC, 1).unwrap();
    let upload = serde_json::json!({ "size": 1, "sha256": "00".repeat(32) });
    http.post("/v1/topics/orders/uploads", &upload).unwrap();
    let objects = broker.data_directory().join("objects");
    fs::write(objects.join("payload"), "content").unwrap();

    let expansion = format!(
        "peer_listen = '127.0.0.1:9100'\nzone = 'a'\ncluster_secret_file = '{}'",
        secret.display()
    );
    fs::write(&config, expansion).unwrap();
    wait_for_health(&broker, 3, "the default object store is in use");
    fs::write(&config, "").unwrap();
    fs::remove_dir_all(objects).unwrap();
    wait_for_health(&broker, 3, "is missing, but the metadata refers to objects");
}

#[test]
fn deleted_log_file_is_reported_until_it_is_restored_or_obsolete() {
    let broker = Broker::start(Options::default()).unwrap();
    let mut http = broker.http().unwrap();
    message_api::create_topic(&mut http, TOPIC, 1).unwrap();
    message_api::publish(&mut http, TOPIC, &[("key", "value")]).unwrap();
    let [segment] = &broker.segments().unwrap()[..] else {
        panic!("expected one segment");
    };
    let state = segment.with_file_name("state");
    let expect_missing = |path: &std::path::Path| {
        let file = path.strip_prefix(broker.data_directory()).unwrap();
        wait_for_health(&broker, 3, &format!("start needs: {}", file.display()));
    };
    let moved = broker.data_directory().join("moved");
    fs::rename(&state, &moved).unwrap();
    fs::remove_file(segment).unwrap();
    expect_missing(&state);
    fs::rename(&moved, &state).unwrap();
    expect_missing(segment);
    broker
        .http()
        .unwrap()
        .request("DELETE", "/v1/topics/orders", b"")
        .unwrap();
    wait_for_health(&broker, 0, "healthy");
    assert!(read_log(&broker).contains("a file was deleted"));
}

#[test]
#[ignore = "requires root"]
fn core_port_that_admits_no_new_connections_is_reported() {
    let network = Network::new(3).unwrap();
    let (zones, _) = start(|index, spec| {
        spec.host = Some(network.hosts()[index].clone());
        spec.cores = 2;
    });
    let port = zones.control_ports[2] + 2;
    network.block_new_connections(1, 2, port).unwrap();
    let problem = format!("broker 2 cannot reconnect to broker 3: port {port} of core 1");
    wait_for_health(&zones.brokers[0], 3, &problem);
    network.heal().unwrap();
    wait_for_health(&zones.brokers[0], 0, "healthy");
}

#[test]
fn settings_that_differ_between_brokers_degrade_the_cluster() {
    let mut specs = ["a", "b", "c"].map(BrokerSpec::in_zone);
    let flag = "--peer-round-trip-ms";
    specs[2].arguments.extend([flag, "5"].map(String::from));
    let mut zones = TestCluster::start_brokers(specs.into()).unwrap();
    for observer in &zones.brokers {
        wait_for_health(
            observer,
            3,
            "broker 3 differs from brokers [1, 2] in peer_round_trip_ms",
        );
    }
    wait_for_metric(&zones.brokers[0], "corelog_cluster_restart_hazards", 1);
    zones.brokers[2].kill9().unwrap();
    zones.brokers[2].set_argument(flag, "0");
    zones.brokers[2].restart().unwrap();
    wait_for_health(&zones.brokers[0], 0, "healthy");
}

#[test]
fn truncated_and_replaced_log_files_are_reported() {
    let brokers = [(); 4].map(|()| {
        Broker::start(Options {
            cores: 1,
            ..Options::default()
        })
        .unwrap()
    });
    let publish = |broker: &Broker| {
        message_api::publish(&mut broker.http().unwrap(), TOPIC, &[("key", "value")]).unwrap();
    };
    let [truncated, replaced, foreign, emptied] = brokers.each_ref().map(|broker| {
        message_api::create_topic(&mut broker.http().unwrap(), TOPIC, 1).unwrap();
        publish(broker);
        broker.segments().unwrap().remove(0)
    });
    let file = fs::File::options().write(true).open(&truncated).unwrap();
    file.set_len(70).unwrap();
    let backup = brokers[1].data_directory().join("backup");
    fs::copy(&replaced, &backup).unwrap();
    publish(&brokers[1]);
    fs::rename(backup, replaced).unwrap();
    // A write in flight would repair a state file that is changed in place.
    let [foreign, emptied] = [foreign, emptied].map(|segment| segment.with_file_name("state"));
    fs::remove_file(&foreign).unwrap();
    fs::copy(&emptied, foreign).unwrap();
    fs::remove_file(&emptied).unwrap();
    fs::write(emptied, "").unwrap();
    let problems = [
        "file has 70 of",
        "offset 1 is not at byte",
        "belongs to another log",
        "has no valid state",
    ];
    for (broker, problem) in brokers.iter().zip(problems) {
        wait_for_health(broker, 3, problem);
    }
}

#[test]
#[ignore = "requires root, loop devices"]
fn read_only_metadata_store_is_reported() {
    let disk = LoopDisk::mount().unwrap();
    let broker = Broker::start(Options {
        data_directory: Some(disk.path().join("data")),
        ..Options::default()
    })
    .unwrap();
    wait_for_health(&broker, 0, "healthy");
    // Root ignores permissions. With this attribute, only a file that is open already can be overwritten.
    let store = broker.data_directory().join("control/metadata.redb");
    let status = Command::new("chattr").arg("+a").arg(&store).status();
    assert!(status.unwrap().success());
    wait_for_health(
        &broker,
        3,
        &format!(
            "cannot be restarted: {}: Operation not permitted",
            store.display()
        ),
    );
}

#[test]
fn port_check_is_not_a_failed_handshake() {
    const CHECKS: u64 = 10;
    let (zones, _) = start(|_, _| {});
    let closed = || {
        let metrics = get(&zones.brokers[0], "/metrics").1;
        let name = r#"corelog_handshake_failures_total{listener="peer",reason="closed"} "#;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name));
        value.unwrap().parse::<u64>().unwrap()
    };
    let before = closed();
    let connect = || TcpStream::connect(("127.0.0.1", zones.control_ports[0] + 1)).unwrap();
    (0..CHECKS).for_each(|_| drop(connect()));
    let mut abandoned = connect();
    abandoned.write_all(b"c").unwrap();
    abandoned.shutdown(std::net::Shutdown::Write).unwrap();
    std::io::copy(&mut abandoned, &mut std::io::sink()).unwrap();
    wait::until("the abandoned handshake is counted", || closed() > before);
    assert!(closed() < before + CHECKS);
}
