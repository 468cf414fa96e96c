//! Passwords, certificates, revocation, and the limits on unauthenticated connections.

use corelog_harness::{kafka, wait};
use corelog_steps::security::authentication::{
    count, failed_login, read_until_closed, wait_for_closed_sessions, whoami,
};
use corelog_steps::security::{OPERATOR, password};
use serde_json::Value;

use super::Setup;

#[test]
fn wrong_passwords_and_unknown_users_fail_alike_and_are_never_logged() {
    let secured = Setup::standalone().cores(1).start();
    let (users, secret) = ([OPERATOR, "unknown", "unknown"], password(OPERATOR));
    let plain = users.map(|user| failed_login(&secured, "PLAIN", format!("\0{user}\0{secret}x")));
    assert_eq!(plain[0], plain[1]);
    let [known, unknown, again] =
        users.map(|user| failed_login(&secured, "SCRAM-SHA-256", format!("n,,n={user},r=1")));
    assert_eq!(unknown, again);
    assert_eq!((known.0.len(), known.1), (unknown.0.len(), unknown.1));
    let http = users.map(|user| {
        let access = secured
            .anonymous()
            .with_password(user, &format!("{secret}x"));
        secured.request(0, &access, "GET", "/v1/topics", &Value::Null)
    });
    assert_eq!((http[0].status, &http[0].body), (401, &http[1].body));
    assert!(
        http[0]
            .header("www-authenticate")
            .unwrap()
            .starts_with("Basic")
    );
    assert_eq!(
        count(
            &secured,
            "corelog_authentication_failures",
            "invalid_password"
        ),
        9
    );

    // Each scrape authenticates, but the password is not hashed again.
    let verifications = || secured.counter("corelog_credential_verifications_total");
    assert_eq!(verifications(), verifications());

    failed_login(&secured, "PLAIN", format!("other\0{OPERATOR}\0{secret}"));
    let path = secured.broker(0).data_directory().join("audit/denied.log");
    let audit = wait::for_value("the failures are audited", || {
        std::fs::read_to_string(&path)
            .ok()
            .filter(|text| text.contains("Basic"))
    });
    assert!(!(audit + &secured.logs()).contains(&secret));
}

#[test]
fn end_of_the_control_lease_closes_idle_connections_and_rejects_logins() {
    let mut secured = Setup::zones().flag("--control-lease-ms", 5_000).start();
    let alice = secured.create_user("default", "alice", "admin");
    let connect = || kafka::Connection::open_as(&secured.broker(0).kafka_address(), &alice).ok();
    let idle = wait::for_value("the lease is valid", connect)
        .into_socket()
        .unwrap();
    for broker in &mut secured.cluster.brokers[1..] {
        broker.kill9().unwrap();
    }
    read_until_closed(&idle);
    wait_for_closed_sessions(&secured, "stale", 1);
    assert_eq!(whoami(&secured, &alice), Err(503));
    assert!(kafka::Connection::open_as(&secured.broker(0).kafka_address(), &alice).is_err());
}
