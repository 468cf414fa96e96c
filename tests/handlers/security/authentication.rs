//! Passwords, certificates, revocation, and the limits on unauthenticated connections.

mod rotation;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use corelog_fixture::{Broker, all_logs};
use corelog_harness::access::{Access, Stream};
use corelog_harness::wait;
use corelog_node::{AuthenticationMode, AutoOr};
use corelog_steps::security::authentication::{
    count, is_served, read_until_closed, wait_for_closed_sessions, whoami,
};
use corelog_steps::security::{OPERATOR, password};
use corelog_wire::frame::encode_request;
use corelog_wire::{
    ErrorCode, FetchPartition, FetchRequest, FetchTopic, Request, SaslAuthenticateRequest,
    SaslHandshakeRequest,
};
use serde_json::{Value, json};

use super::{Secured, Setup};

/// The time in which a connection must authenticate.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

fn send(mut socket: &TcpStream, request: &impl Request, version: i16) {
    socket
        .write_all(
            &encode_request(1, None, version, request)
                .unwrap()
                .into_bytes(),
        )
        .unwrap();
}

fn receive(mut socket: &TcpStream) -> Vec<u8> {
    let mut length = [0; 4];
    socket.read_exact(&mut length).unwrap();
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut frame).unwrap();
    frame
}

/// Selects PLAIN with SaslHandshake version 0, after which messages have no Kafka header.
fn raw_handshake(broker: &Broker) -> TcpStream {
    let socket = TcpStream::connect(broker.kafka_address()).unwrap();
    send(
        &socket,
        &SaslHandshakeRequest {
            mechanism: "PLAIN".into(),
        },
        0,
    );
    receive(&socket);
    socket
}

fn raw_login(broker: &Broker, user: &str) -> TcpStream {
    let mut socket = raw_handshake(broker);
    let message = format!("\0{user}\0{}", password(user));
    socket
        .write_all(&[&(message.len() as u32).to_be_bytes(), message.as_bytes()].concat())
        .unwrap();
    assert!(receive(&socket).is_empty());
    socket
}

/// Sends a first message and, if it is challenged, a wrong SCRAM proof. Returns the salt with the
/// iteration count, and the error message.
fn failed_login(secured: &Secured, mechanism: &str, message: String) -> (String, String) {
    let mut kafka = secured.kafka(0, &secured.anonymous());
    kafka
        .request(
            &SaslHandshakeRequest {
                mechanism: mechanism.into(),
            },
            1,
        )
        .unwrap();
    let mut step = |text: String| {
        kafka
            .request(
                &SaslAuthenticateRequest {
                    auth_bytes: text.into(),
                },
                1,
            )
            .unwrap()
    };
    let mut response = step(message);
    let challenge = String::from_utf8(response.auth_bytes.to_vec()).unwrap();
    let (nonce, salt) = challenge.split_once(',').unwrap_or_default();
    if !nonce.is_empty() {
        response = step(format!("c=biws,{nonce},p={}=", "A".repeat(43)));
    }
    assert_eq!(response.error_code, ErrorCode::SASL_AUTHENTICATION_FAILED);
    assert!(!is_served(&mut kafka));
    (salt.into(), response.error_message.unwrap().as_str().into())
}

#[test]
fn revocation_closes_idle_and_waiting_connections_on_every_broker() {
    let secured = Setup::zones().start();
    let alice = secured.create_user("default", "alice", "admin");
    secured.create_user("default", "bob", "admin");
    secured.create_topic("alice", "orders", 1);
    let mut sockets: Vec<_> = (0..3)
        .map(|index| raw_login(secured.broker(index), "alice"))
        .collect();
    let fetch = FetchRequest {
        max_wait_ms: i32::MAX,
        min_bytes: 1,
        topics: vec![FetchTopic {
            topic: "orders".into(),
            partitions: vec![FetchPartition::default()],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    send(&sockets[secured.leader("alice", "orders", 0)], &fetch, 11);
    sockets.push(raw_login(secured.broker(2), "bob"));
    let mut http = secured.http(0, &alice);
    assert_eq!(http.request("GET", "/v1/topics", b"").unwrap().status, 200);
    let mut operator = secured.kafka(0, &secured.user(OPERATOR));

    secured.change(
        "PATCH",
        "/v1/users/alice",
        &json!({ "password": "another password" }),
    );
    // A new user with the same name and password does not inherit the session.
    secured.change("DELETE", "/v1/users/bob", &Value::Null);
    secured.create_user("default", "bob", "admin");
    for socket in &sockets {
        read_until_closed(socket);
    }
    wait_for_closed_sessions(&secured, "revoked", 2);
    assert!(http.request("GET", "/v1/topics", b"").is_err());
    assert_eq!(whoami(&secured, &alice), Err(401));
    assert!(is_served(&mut operator));
}

#[test]
fn certificate_identifies_a_user_until_it_expires() {
    let secured = Setup::standalone().tls().start();
    secured.create_user("default", "alice", "admin");
    let unknown = secured.certificate("unknown");
    assert_eq!(whoami(&secured, &unknown), Err(401));
    assert!(!is_served(&mut secured.kafka(0, &unknown)));
    let with_password = unknown.with_password(OPERATOR, &password(OPERATOR));
    assert_eq!(whoami(&secured, &with_password).unwrap(), OPERATOR);
    assert!(is_served(&mut secured.kafka(0, &with_password)));

    let issue = |change: fn(&mut rcgen::CertificateParams)| {
        let identity = secured.authority.issue_with("alice", change).unwrap();
        secured.authority.access(Some(&identity)).unwrap()
    };
    let two_names = issue(|parameters| {
        parameters
            .distinguished_name
            .push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), OPERATOR)
    });
    assert_eq!(whoami(&secured, &two_names), Err(401));

    // A user with the whole subject as its name takes precedence, and no common name can pass for it.
    let subject = r"O=Shop\, Inc.,CN=alice";
    let qualified = issue(|parameters| {
        let name = &mut parameters.distinguished_name;
        name.push(rcgen::DnType::OrganizationName, "Shop, Inc.")
    });
    assert_eq!(whoami(&secured, &qualified).unwrap(), "alice");
    secured.change("POST", "/v1/users", &json!({ "name": subject }));
    wait::until("the subject logs in", || {
        whoami(&secured, &qualified).as_deref() == Ok(subject)
    });
    assert_eq!(whoami(&secured, &secured.certificate(subject)), Err(401));

    let alice = secured.certificate("alice");
    assert_eq!(whoami(&secured, &alice).unwrap(), "alice");
    let mut silent = secured.kafka(0, &alice);
    let short = issue(|parameters| {
        parameters.not_after = (SystemTime::now() + Duration::from_secs(60)).into()
    });
    let mut expiring = secured.kafka(0, &short);
    assert!(is_served(&mut expiring));
    // The certificate identifies `silent` a few seconds before its login timeout, so a jump would close it.
    secured.cluster.clock.advance(Duration::from_secs(62));
    wait_for_closed_sessions(&secured, "expired", 1);
    assert!(!is_served(&mut expiring));
    assert!(is_served(&mut silent));
}

#[test]
fn unauthenticated_connections_are_bounded_and_lock_no_client_out() {
    let secured = Setup::standalone()
        .cores(1)
        .configure(|options| options.settings.connections_per_core_max = AutoOr::Value(4))
        .start();
    let broker = secured.broker(0);
    let operator = secured.user(OPERATOR);
    let mut oversized = raw_handshake(broker);
    oversized.write_all(&20_000_u32.to_be_bytes()).unwrap();
    read_until_closed(&oversized);
    assert_eq!(
        count(&secured, "corelog_authentication_failures", "malformed"),
        1
    );
    let header = format!("padding: {}\r\n", "x".repeat(20_000));
    let response =
        secured
            .http(0, &secured.anonymous())
            .request_with("GET", "/health/live", &header, b"");
    assert_eq!(response.unwrap().status, 431);

    // The last two connections are in the admin reserve.
    let mut clients: Vec<_> = (0..6).map(|_| secured.kafka(0, &operator)).collect();
    let flood: Vec<_> = (0..100).map(|_| raw_handshake(broker)).collect();
    let silent = TcpStream::connect(broker.http_address()).unwrap();
    clients.push(secured.kafka(0, &operator));
    secured.cluster.clock.advance(LOGIN_TIMEOUT);
    for socket in flood.iter().chain([&silent]) {
        read_until_closed(socket);
    }
    assert!(clients.iter_mut().all(is_served));
    wait_for_closed_sessions(&secured, "evicted", 1);
    wait_for_closed_sessions(&secured, "login_timeout", 1);
}

#[test]
fn tls_overhead_and_discarded_bodies_count_toward_the_login_limit() {
    let secured = Setup::standalone().tls().cores(1).start();
    let connect =
        || Stream::connect(&secured.broker(0).http_address(), &secured.anonymous()).unwrap();
    let mut upload = connect();
    upload
        .write_all(b"POST /v1/topics HTTP/1.1\r\nhost: x\r\ncontent-length: 99999999\r\n\r\n")
        .unwrap();
    // The body exceeds the socket buffers.
    assert!(upload.write_all(&vec![0; 48 << 20]).is_err());

    // With one byte per record, a head of 4 KB takes 92 KB.
    let head = format!(
        "GET /health/live HTTP/1.1\r\nhost: {}\r\n\r\n",
        "x".repeat(4_000)
    );
    for (record_bytes, is_served) in [(100, true), (1, false)] {
        let mut stream = connect();
        let sent = head
            .as_bytes()
            .chunks(record_bytes)
            .try_for_each(|chunk| stream.write_all(chunk));
        assert_eq!(
            sent.and_then(|()| stream.read_exact(&mut [0])).is_ok(),
            is_served
        );
    }

    // A large first request continues after its credentials are verified.
    secured.create_topic(OPERATOR, "orders", 1);
    let body = json!({"messages": [{"payload": "x".repeat(200_000)}]});
    secured.change("POST", "/v1/topics/orders/messages:publish", &body);
}

#[test]
fn web_pages_cannot_use_an_open_broker() {
    let broker = Broker::start();
    broker
        .http()
        .unwrap()
        .post("/v1/topics", &json!({ "name": "orders" }))
        .unwrap();
    for (headers, status) in [
        ("host: localhost\r\norigin: https://site.example", 403),
        ("host: localhost\r\nsec-fetch-site: same-site", 403),
        // After DNS rebinding, the browser considers the request same-origin.
        ("host: site.example\r\norigin: http://site.example", 403),
        ("host: localhost\r\norigin: http://localhost", 200),
    ] {
        let mut socket = TcpStream::connect(broker.http_address()).unwrap();
        let rest = "connection: close\r\ncontent-type: text/plain\r\ncontent-length: 1\r\n\r\nx";
        write!(
            socket,
            "POST /v1/topics/orders/messages:publish HTTP/1.1\r\n{headers}\r\n{rest}"
        )
        .unwrap();
        let response = read_until_closed(&socket);
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{headers}: {response}"
        );
    }
    assert_eq!(
        broker.counter("corelog_published_records_total").unwrap(),
        1
    );
}

#[test]
fn salt_of_an_unknown_user_is_stable_and_depends_on_a_secret() {
    let [mut secured, other] = [(); 2].map(|()| Setup::standalone().cores(1).start());
    let salt =
        |secured: &Secured| failed_login(secured, "SCRAM-SHA-256", "n,,n=unknown,r=1".into());
    let original = salt(&secured);
    assert_ne!(salt(&other), original);
    secured.create_user("default", "alice", "admin");
    secured.cluster.brokers[0].restart();
    assert_eq!(salt(&secured), original);
}

#[test]
fn standalone_broker_generates_its_operators_password_once() {
    let mut broker = Broker::start();
    broker.restart_with(|options| options.settings.authentication = AuthenticationMode::Required);
    let file = broker.data_directory().join("initial-operator-password");
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    let status = |broker: &Broker| {
        broker
            .http()
            .unwrap()
            .request("GET", "/v1/topics", b"")
            .unwrap()
            .status
    };
    assert_eq!(status(&broker), 401);
    let password = fs::read_to_string(&file).unwrap();
    broker.access = Access::default().with_password(OPERATOR, password.trim());
    assert_eq!(status(&broker), 200);

    fs::remove_file(&file).unwrap();
    broker.restart();
    assert_eq!(status(&broker), 200);
    assert!(!file.exists());
    assert!(!all_logs().contains(password.trim()));
}

#[test]
fn anonymous_request_needs_a_known_host_name() {
    let broker = Broker::start_with(|options| {
        options.settings.http_allowed_hosts = "proxy.example".into();
        options.kafka.advertised.host = "broker.example".into();
        let mut external = options.kafka.clone();
        external.advertised.host = "outside.example".into();
        options.external_kafka = Some(external);
    });
    for path in ["/health/live", "/metrics", "/v1/topics"] {
        for (host, status) in [
            ("site.example", 403),
            ("10.0.0.7:8080", 200),
            ("broker-a:8080", 200),
            ("proxy.example", 200),
            ("broker.example:8080", 200),
            ("outside.example:8080", 200),
        ] {
            let mut socket = TcpStream::connect(broker.http_address()).unwrap();
            write!(
                socket,
                "GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n"
            )
            .unwrap();
            let response = read_until_closed(&socket);
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status}")),
                "{host}{path}: {response}"
            );
        }
    }
}

#[test]
fn broker_without_an_operator_is_not_ready() {
    let mut broker = Broker::start();
    // The broker cannot store a generated password.
    fs::create_dir(broker.data_directory().join("initial-operator-password")).unwrap();
    broker.restart_with(|options| options.settings.authentication = AuthenticationMode::Required);
    let response = wait::for_value("the broker has started", || {
        broker
            .http()
            .ok()?
            .request("GET", "/health/ready", b"")
            .ok()
            .filter(|response| !String::from_utf8_lossy(&response.body).contains("starting"))
    });
    assert_eq!(response.status, 503);
    assert!(String::from_utf8_lossy(&response.body).contains("no operator"));
}

#[test]
fn password_guess_is_recorded_even_if_its_connection_is_evicted() {
    let secured = Setup::standalone()
        .cores(1)
        .configure(|options| options.settings.connections_per_core_max = AutoOr::Value(4))
        .start();
    wait::until("an abandoned guess is recorded", || {
        for _ in 0..100 {
            let _ = raw_handshake(secured.broker(0)).write_all(b"\0\0\0\x08\0admin\0x");
        }
        count(&secured, "corelog_authentication_failures", "unavailable") > 0
    });
}

#[test]
fn wrong_passwords_and_unknown_users_fail_alike_and_are_never_logged() {
    let secured = Setup::standalone().cores(1).start();
    let failures = || {
        count(
            &secured,
            "corelog_authentication_failures",
            "invalid_password",
        )
    };
    // The fixture may have tried to log in before the operator existed.
    let before = failures();
    let users = [OPERATOR, "unknown", "unknown"];
    let secret = password(OPERATOR);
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
    assert_eq!(failures() - before, 9);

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
    assert!(!(audit + &all_logs()).contains(&secret));
}
