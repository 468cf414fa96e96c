//! Follows the procedures of `docs/security.md`.

use std::fs;

use corelog_harness::access::Access;
use corelog_harness::broker::{Broker, Options};
use corelog_harness::certificates::Authority;
use corelog_harness::network::Network;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::TestCluster;
use corelog_harness::{http, kafka, wait};
use corelog_steps::security::authentication::{is_served, whoami};
use corelog_steps::security::{OPERATOR, password};
use serde_json::json;

use super::Setup;

fn status(broker: &Broker, access: &Access) -> Option<u16> {
    let mut connection = http::Connection::open_as(&broker.http_address(), access).ok()?;
    Some(connection.request("GET", "/v1/topics", b"").ok()?.status)
}

/// Restarts each broker with the settings of a TOML block. A publish must succeed while it is down.
fn rolling_restart(cluster: &mut TestCluster, settings: &str) {
    let settings: toml::Table = settings.parse().unwrap();
    for index in 0..3 {
        cluster.brokers[index].stop().unwrap();
        wait::until("the other brokers accept a publish", || {
            let mut http = cluster.brokers[(index + 1) % 3].http().unwrap();
            let response = http.request_with(
                "POST",
                "/v1/topics/orders/messages:publish",
                "content-type: text/plain\r\n",
                b"x",
            );
            response.unwrap().status == 200
        });
        for (key, value) in &settings {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), String::from);
            cluster.brokers[index].set_argument(&format!("--{}", key.replace('_', "-")), &value);
        }
        cluster.start_stopped().unwrap();
        cluster.wait_converged("orders").unwrap();
    }
}

#[test]
fn running_cluster_is_secured_by_the_documented_rolling_restarts() {
    let authority = Authority::new().unwrap();
    let scratch = Scratch::new("corelog-etc").unwrap();
    let identity = authority.issue("broker").unwrap();
    let etc = scratch.path();
    fs::copy(authority.ca_file(), etc.join("ca.pem")).unwrap();
    fs::copy(identity.certificate_file, etc.join("broker.pem")).unwrap();
    fs::copy(identity.key_file, etc.join("broker.key")).unwrap();
    fs::write(etc.join("operator-password"), password(OPERATOR) + "\n").unwrap();
    let document =
        include_str!("../../../docs/security.md").replace("/etc/corelog", etc.to_str().unwrap());
    let section = document
        .split("\n## ")
        .find(|section| section.starts_with("Secure a running cluster"))
        .unwrap();
    let mut stages = section
        .split("```")
        .filter_map(|block| block.strip_prefix("toml"));

    let mut cluster = TestCluster::start().unwrap();
    cluster.create_topic("orders", 1).unwrap();
    rolling_restart(&mut cluster, stages.next().unwrap());
    let anonymous = authority.access(None).unwrap();
    for broker in &mut cluster.brokers {
        assert_eq!(
            status(broker, &anonymous.clone().with_password(OPERATOR, "wrong")),
            Some(401)
        );
        assert_eq!(status(broker, &Access::default()), Some(200));
        broker.access = anonymous
            .clone()
            .with_password(OPERATOR, &password(OPERATOR));
        assert!(broker.counter("corelog_anonymous_requests_total").unwrap() > 0);
    }
    let user = json!({ "name": "app", "role": "admin", "password": password("app") });
    cluster.brokers[0]
        .http()
        .unwrap()
        .post("/v1/users", &user)
        .unwrap();
    for stage in stages {
        rolling_restart(&mut cluster, stage);
    }

    let app = anonymous.clone().with_password("app", &password("app"));
    for broker in &cluster.brokers {
        assert_ne!(status(broker, &Access::default()), Some(200));
        assert_eq!(status(broker, &anonymous), Some(401));
        assert!(!is_served(
            &mut kafka::Connection::open_as(&broker.kafka_address(), &anonymous).unwrap()
        ));
    }
    wait::until("the user reads the records of all stages", || {
        cluster.addresses().iter().any(|address| {
            let data = kafka::Connection::open_as(address, &app)
                .unwrap()
                .fetch("orders", 0, 0)
                .unwrap();
            data.high_watermark >= 9
        })
    });
}

#[test]
fn lost_operator_password_is_reset_only_on_request() {
    let mut secured = Setup::standalone().start();
    let new = secured.anonymous().with_password(OPERATOR, "new password");
    fs::write(secured.file("operator-password"), "new password").unwrap();
    for reset in [false, true] {
        let broker = &mut secured.cluster.brokers[0];
        broker.stop().unwrap();
        broker.set_argument("--reset-operator-password", &reset.to_string());
        broker.restart().unwrap();
        assert_eq!(whoami(&secured, &new).is_ok(), reset);
        assert_eq!(whoami(&secured, &secured.user(OPERATOR)).is_ok(), !reset);
    }
}

#[test]
#[ignore = "requires root"]
fn plaintext_credentials_from_another_machine_need_an_opt_in() {
    let network = Network::new(1).unwrap();
    let scratch = Scratch::new("corelog-etc").unwrap();
    let path = scratch.path().join("operator-password");
    fs::write(&path, password(OPERATOR)).unwrap();
    let host = Some(network.hosts()[0].clone());
    let mut broker = Broker::new(Options {
        host,
        is_cluster_member: true,
        ..Options::default()
    })
    .unwrap();
    broker.access = Access::default().with_password(OPERATOR, &password(OPERATOR));
    broker.set_argument("--allow-unauthenticated", "true");
    broker.set_argument("--initial-operator-password-file", path.to_str().unwrap());
    for (is_allowed, expected) in [(false, 403), (true, 200)] {
        broker.set_argument("--allow-plaintext-credentials", &is_allowed.to_string());
        broker.restart().unwrap();
        assert_eq!(status(&broker, &broker.access), Some(expected));
        assert_eq!(broker.kafka().is_ok(), is_allowed);
        broker.stop().unwrap();
    }
}
