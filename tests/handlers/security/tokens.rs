//! Bearer tokens: validation, expiry, re-authentication and key rotation.

use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corelog_harness::access::Login;
use corelog_harness::certificates::Authority;
use corelog_harness::issuer::{AUDIENCE, IssuerKey, claims};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_steps::security::authentication::{is_served, wait_for_closed_sessions, whoami};
use corelog_steps::security::{OPERATOR, batch};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::Setup;

#[test]
fn tokens_are_validated_and_sessions_end_unless_they_are_renewed() {
    let key = IssuerKey(1);
    let scratch = Scratch::new("corelog-jwks").unwrap();
    let path = scratch.path().join("keys.json");
    fs::write(&path, key.key_set()).unwrap();
    let secured = Setup::standalone()
        .issuer(path.display(), None)
        .cores(1)
        .start();
    let alice = secured.create_user("default", "alice", "admin");
    // No token can log in as the user of an admin, so it needs a password.
    let mut claimed = json!({ "name": "claimed", "role": "user" });
    let refused = secured.request(0, &alice, "POST", "/v1/users", &claimed);
    let problem = String::from_utf8_lossy(&refused.body);
    assert_eq!(refused.status, 400, "{problem}");
    assert!(problem.contains("needs a password"), "{problem}");
    claimed["password"] = json!("a password of its own");
    let created = secured.request(0, &alice, "POST", "/v1/users", &claimed);
    assert_eq!(created.status, 201);
    let short = secured.anonymous().with_token(&key.token("alice", 60));
    let [mut expiring, mut renewed] = [(); 2].map(|()| secured.kafka(0, &short));
    let response = renewed
        .authenticate(&Login::Token(key.token("alice", 3600)))
        .unwrap();
    assert!((60_001..=3_600_000).contains(&response.session_lifetime_ms));
    assert_eq!(whoami(&secured, &short).unwrap(), "alice");

    let valid = claims("alice", 3600);
    let changed = |claim: &str, value: Value| {
        let mut claims = valid.clone();
        claims[claim] = value;
        claims
            .as_object_mut()
            .unwrap()
            .retain(|_, value| !value.is_null());
        key.sign("EdDSA", claims.to_string())
    };
    for (token, reason) in [
        (key.sign("none", valid.to_string()), "algorithm"),
        (key.sign("HS256", valid.to_string()), "HMAC"),
        (changed("aud", json!("other")), "oauth_audience"),
        (changed("iss", json!("other")), "oauth_issuer"),
        (changed("aud", Value::Null), "required"),
        (changed("iss", Value::Null), "required"),
        (changed("exp", Value::Null), "required"),
        (changed("exp", json!(1)), "expired"),
        (changed("sub", json!("unknown")), "not a user"),
        (changed("sub", json!("claimed")), "an operator"),
    ] {
        assert_eq!(
            whoami(&secured, &secured.anonymous().with_token(&token)),
            Err(401)
        );
        let error = secured
            .kafka(0, &secured.anonymous())
            .authenticate(&Login::Token(token))
            .unwrap_err();
        assert!(error.to_string().contains(reason), "{reason}: {error}");
    }

    secured.cluster.clock.jump(Duration::from_secs(62));
    wait_for_closed_sessions(&secured, "expired", 1);
    assert_eq!(whoami(&secured, &short), Err(401));
    assert!(!is_served(&mut expiring));
    assert!(is_served(&mut renewed));
    let error = renewed
        .authenticate(&Login::Token(key.token(OPERATOR, 3600)))
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    assert!(!is_served(&mut renewed));
}

#[test]
fn service_account_logs_in_with_a_token_that_names_a_client_instead_of_an_audience() {
    let key = IssuerKey(1);
    let scratch = Scratch::new("corelog-jwks").unwrap();
    let path = scratch.path().join("keys.json");
    fs::write(&path, key.key_set()).unwrap();
    let secured = Setup::standalone()
        .issuer(path.display(), None)
        .cores(1)
        .configure(|options| options.settings.oauth_audience_claim = "client_id".into())
        .start();
    let name = "system:serviceaccount:shop:worker";
    secured.change("POST", "/v1/users", &json!({ "name": name }));
    let access = |client_id: Value| {
        let mut claims = claims(name, 3600);
        claims.as_object_mut().unwrap().remove("aud");
        claims["client_id"] = client_id;
        (secured.anonymous()).with_token(&key.sign("EdDSA", claims.to_string()))
    };
    assert_eq!(whoami(&secured, &access(json!("other"))), Err(401));
    let with_audience = secured.anonymous().with_token(&key.token(name, 3600));
    assert_eq!(whoami(&secured, &with_audience), Err(401));

    let worker = access(json!(AUDIENCE));
    secured.create_topic(OPERATOR, "orders", 1);
    let mut kafka = secured.kafka(0, &worker);
    let mut publish = || kafka.produce("orders", 0, batch(1, 1)).unwrap().error_code;
    assert_eq!(publish(), ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    secured.allow("default", name, "write", "topic", "orders");
    assert_eq!(publish(), ErrorCode::NONE);
}

/// Serves `document` over HTTPS and returns its URL.
#[allow(deprecated, reason = "the broker uses the same provider")]
fn serve_https(authority: &Authority, document: Arc<Mutex<String>>) -> String {
    let identity = authority.issue("issuer").unwrap();
    let chain = vec![CertificateDer::from_pem_file(identity.certificate_file).unwrap()];
    let key = PrivateKeyDer::from_pem_file(identity.key_file).unwrap();
    let config = Arc::new(
        ServerConfig::builder()
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .unwrap(),
    );
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}/keys", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let mut stream =
                StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), socket);
            let _ = BufReader::new(&mut stream)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);
            let body = document.lock().unwrap();
            let _ = write!(
                stream,
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    url
}

#[test]
fn keys_from_a_url_survive_an_outage_and_rotate() {
    let authority = Authority::new().unwrap();
    let document = Arc::new(Mutex::new(IssuerKey(1).key_set()));
    let url = serve_https(&authority, document.clone());
    let secured = Setup::standalone()
        .issuer(url, Some(authority.ca_file()))
        .start();
    let [old, new] = [1, 2].map(|key| {
        secured
            .anonymous()
            .with_token(&IssuerKey(key).token(OPERATOR, 3600))
    });
    wait::until("the keys are loaded", || whoami(&secured, &old).is_ok());

    *document.lock().unwrap() = String::from("unavailable");
    assert_eq!(whoami(&secured, &new), Err(401));
    wait::until("a load fails", || {
        secured.counter("corelog_jwks_load_failures_total") > 0
    });
    let mut connection = secured.kafka(0, &old);
    assert!(is_served(&mut connection));

    secured.wait_everywhere(OPERATOR, "/v1/cluster/health", |health| {
        health
            .to_string()
            .contains("cannot be restarted: failed to load oauth_jwks")
    });

    *document.lock().unwrap() = IssuerKey(2).key_set();
    wait::until("the new key is loaded", || whoami(&secured, &new).is_ok());
    wait_for_closed_sessions(&secured, "revoked", 1);
    assert!(!is_served(&mut connection));
    assert_eq!(whoami(&secured, &old), Err(401));
}
