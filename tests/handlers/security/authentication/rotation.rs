//! Changes of passwords under the sessions that use them.

use std::cell::Cell;
use std::io::Write;
use std::net::TcpStream;

use corelog_engine::tenant::ScramMechanism::{self, Sha256, Sha512};
use corelog_harness::access::Access;
use corelog_harness::wait;
use corelog_net::auth::password::salt_password;
use corelog_steps::security::authentication::{count, is_served, read_until_closed, whoami};
use corelog_steps::security::{OPERATOR, batch, password};
use corelog_wire::{
    AlterUserScramCredentialsRequest, ErrorCode, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use serde_json::{Value, json};

use crate::security::{Secured, Setup};

/// One core, so that every change is visible when its request returns.
fn start() -> (Secured, Access) {
    let secured = Setup::standalone().cores(1).start();
    let alice = secured.create_user("default", "alice", "admin");
    secured.create_topic("alice", "orders", 1);
    (secured, alice)
}

fn change_alice(secured: &Secured, change: Value) {
    secured.change("PATCH", "/v1/users/alice", &change);
}

fn upsertion(name: &str) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion {
        name: name.into(),
        mechanism: 1,
        iterations: 4_096,
        salt: vec![1; 16].into(),
        salted_password: vec![2; 32].into(),
    }
}

#[test]
fn same_password_changes_nothing_and_a_new_one_closes_the_session_without_an_error() {
    let (secured, alice) = start();
    let mut kafka = secured.kafka(0, &alice);
    change_alice(&secured, json!({ "password": password("alice") }));
    let published = kafka.produce("orders", 0, batch(1, 1)).unwrap();
    assert_eq!(published.error_code, ErrorCode::NONE);

    change_alice(&secured, json!({ "password": "new" }));
    kafka.produce("orders", 0, batch(1, 1)).unwrap_err();
    assert_eq!(whoami(&secured, &alice), Err(401));
}

#[test]
fn deletion_of_a_user_closes_its_session_without_an_error() {
    let (secured, alice) = start();
    let [mut producer, mut lister] = [(); 2].map(|()| secured.kafka(0, &alice));
    secured.change("DELETE", "/v1/users/alice", &Value::Null);
    producer.produce("orders", 0, batch(1, 1)).unwrap_err();
    lister.metadata().unwrap_err();
}

#[test]
fn http_request_that_a_revocation_overtakes_can_be_retried() {
    let (secured, alice) = start();
    let body = json!({ "messages": [{ "payload": "x" }] }).to_string();
    let logins = || count(&secured, "corelog_authentications", "Basic");
    let before = logins();
    let mut socket = TcpStream::connect(secured.broker(0).http_address()).unwrap();
    write!(
        socket,
        "POST /v1/topics/orders/messages:publish HTTP/1.1\r\nhost: x\r\nauthorization: {}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n",
        alice.login.unwrap().authorization(),
        body.len()
    )
    .unwrap();
    // Each reading of the metric is a login too.
    let readings = Cell::new(0);
    wait::until("alice has logged in", || {
        readings.set(readings.get() + 1);
        logins() > before + readings.get()
    });
    change_alice(&secured, json!({ "password": "new" }));
    // The broker may have closed the connection already.
    let _ = socket.write_all(body.as_bytes());
    let response = read_until_closed(&socket);
    assert!(
        response.is_empty() || response.contains("credentials_stale"),
        "{response}"
    );
}

#[test]
fn kept_password_works_until_it_is_dropped() {
    let (secured, old) = start();
    let new = secured.anonymous().with_password("alice", "new");
    let mut before = secured.kafka(0, &old);
    // Repeating the command must not make the new password the old one.
    for _ in 0..2 {
        change_alice(
            &secured,
            json!({ "password": "new", "old_password": "keep" }),
        );
    }
    change_alice(&secured, json!({ "password": "new" }));
    assert_eq!(
        secured.get(OPERATOR, "/v1/users/alice")["has_old_password"],
        true
    );
    let [mut during, mut current] = [&old, &new].map(|access| secured.kafka(0, access));
    assert_eq!(
        [&mut before, &mut during, &mut current].map(is_served),
        [true; 3]
    );
    assert_eq!(whoami(&secured, &old).unwrap(), "alice");

    change_alice(&secured, json!({ "old_password": "drop" }));
    assert_eq!(
        [&mut before, &mut during, &mut current].map(is_served),
        [false, false, true]
    );
    assert_eq!(whoami(&secured, &old), Err(401));
    assert_eq!(
        secured.get(OPERATOR, "/v1/users/alice")["has_old_password"],
        false
    );

    let keep = json!({ "old_password": "keep" });
    assert_eq!(
        secured
            .request(0, &new, "PATCH", "/v1/users/alice", &keep)
            .status,
        400
    );
}

#[test]
fn kept_password_cannot_change_the_credentials_of_its_user() {
    let (secured, _) = start();
    let old = secured.create_user("default", "bob", "user");
    let new = secured.anonymous().with_password("bob", "new");
    let patch = |access, change: &Value| {
        secured
            .request(0, access, "PATCH", "/v1/users/bob", change)
            .status
    };
    let rotate = json!({ "password": "new", "old_password": "keep" });
    assert_eq!(patch(&old, &rotate), 204);

    let drop_old = json!({ "old_password": "drop" });
    for change in [
        &json!({ "password": "other" }),
        &json!({ "password": "other", "old_password": "keep" }),
        &json!({ "password": null }),
        &drop_old,
    ] {
        assert_eq!(patch(&old, change), 403, "{change}");
    }
    let request = AlterUserScramCredentialsRequest {
        upsertions: vec![upsertion("bob")],
        ..AlterUserScramCredentialsRequest::default()
    };
    let response = secured.kafka(0, &old).request(&request, 0).unwrap();
    assert_eq!(
        response.results[0].error_code,
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED
    );

    assert_eq!(patch(&new, &drop_old), 204);
    assert_eq!(whoami(&secured, &old), Err(401));
}

#[test]
fn kafka_request_replaces_a_kept_password_and_changes_its_sender_last() {
    let (secured, old) = start();
    let bob = secured.create_user("default", "bob", "user");
    let mut kafka = secured.kafka(0, &old);
    change_alice(
        &secured,
        json!({ "password": "new", "old_password": "keep" }),
    );
    let mut of_bob = secured.kafka(0, &bob);
    let request = AlterUserScramCredentialsRequest {
        upsertions: vec![upsertion("alice"), upsertion("bob")],
        ..AlterUserScramCredentialsRequest::default()
    };
    let results = kafka.request(&request, 0).unwrap().results;
    assert_eq!(
        Vec::from_iter(results.iter().map(|result| result.error_code)),
        [ErrorCode::NONE; 2]
    );
    assert_eq!([&mut kafka, &mut of_bob].map(is_served), [false; 2]);
    assert_eq!(whoami(&secured, &old), Err(401));
}

/// Sets alice's password for one mechanism through the broker at `index`, or deletes it.
fn alter_mechanism(
    secured: &Secured,
    index: usize,
    mechanism: ScramMechanism,
    password: Option<&str>,
) -> ErrorCode {
    let mut request = AlterUserScramCredentialsRequest::default();
    let salt = vec![1; 24];
    match password {
        Some(password) => request.upsertions.push(ScramCredentialUpsertion {
            mechanism: mechanism as i8,
            salted_password: salt_password(mechanism, password.as_bytes(), &salt, 4_096).into(),
            salt: salt.into(),
            ..upsertion("alice")
        }),
        None => request.deletions.push(ScramCredentialDeletion {
            name: "alice".into(),
            mechanism: mechanism as i8,
        }),
    }
    let mut kafka = secured.kafka(index, &secured.user(OPERATOR));
    kafka.request(&request, 0).unwrap().results[0].error_code
}

fn mechanisms(secured: &Secured) -> Vec<i8> {
    let mut kafka = secured.kafka(0, &secured.user(OPERATOR));
    let request = corelog_wire::DescribeUserScramCredentialsRequest::default();
    let mut results = kafka.request(&request, 0).unwrap().results.into_iter();
    let infos = results
        .find(|result| result.user.as_str() == "alice")
        .map(|result| result.credential_infos);
    Vec::from_iter(infos.unwrap_or_default().iter().map(|info| info.mechanism))
}

#[test]
fn password_that_kafka_revokes_for_one_mechanism_works_with_none() {
    let (secured, old) = start();
    for mechanism in [Sha256, Sha512] {
        for new in [Some("new"), None] {
            change_alice(&secured, json!({ "password": password("alice") }));
            // The broker caches this login.
            let mut session = secured.kafka(0, &old);
            assert_eq!(
                alter_mechanism(&secured, 0, mechanism, new),
                ErrorCode::NONE
            );
            assert_eq!(
                mechanisms(&secured),
                Vec::from_iter(new.map(|_| mechanism as i8))
            );
            assert_eq!(whoami(&secured, &old), Err(401));
            assert!(!is_served(&mut session));
            let with_new = secured.anonymous().with_password("alice", "new");
            assert_eq!(whoami(&secured, &with_new).is_ok(), new.is_some());
        }
    }
}

#[test]
fn kafka_tools_set_both_mechanisms_in_two_requests_and_move_from_one_to_the_other() {
    let secured = Setup::zones().cores(1).start();
    let mut old = secured.create_user("default", "alice", "admin");
    for (round, order) in [[Sha256, Sha512], [Sha256, Sha512], [Sha512, Sha256]]
        .into_iter()
        .enumerate()
    {
        let text = format!("password {round}");
        for (index, mechanism) in [1, 2].into_iter().zip(order) {
            assert_eq!(
                alter_mechanism(&secured, index, mechanism, Some(&text)),
                ErrorCode::NONE
            );
        }
        let new = secured.anonymous().with_password("alice", &text);
        wait::until("only the new password works, with both mechanisms", || {
            whoami(&secured, &new).is_ok()
                && whoami(&secured, &old) == Err(401)
                && mechanisms(&secured) == [1, 2]
        });
        old = new;
    }
    // The same credential is no new password.
    assert_eq!(
        alter_mechanism(&secured, 0, Sha256, Some("password 2")),
        ErrorCode::NONE
    );
    assert_eq!(mechanisms(&secured), [1, 2]);
    assert_eq!(alter_mechanism(&secured, 0, Sha256, None), ErrorCode::NONE);
    assert_eq!(mechanisms(&secured), [2]);
}
