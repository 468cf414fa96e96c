//! Health reports what would fail the next restart or reconnection.

use std::fs;

use corelog_harness::certificates::Authority;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::{BrokerSpec, TestCluster};

use super::{get, wait_for_health, wait_for_metric};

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
    fs::write(file("b", "config"), "peer_tls = 'required'").unwrap();

    // These files are valid together, but the other brokers do not trust their CA.
    install("c", &Authority::new().unwrap());
    let secret = fs::read(zones.secret_file().unwrap()).unwrap();
    fs::write(
        zones.secret_file().unwrap(),
        "the secret of a different cluster",
    )
    .unwrap();
    wait_for_health(observer, 3, "no longer has the secret");
    wait_for_health(observer, 3, "broker 3 cannot reconnect to broker");
    install("c", &authority);
    fs::write(zones.secret_file().unwrap(), secret).unwrap();
    wait_for_health(observer, 0, "healthy");
}
