//! TLS on the client listeners.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::sync::Arc;

use corelog_harness::access::{Access, Stream};
use corelog_harness::broker::{Broker, Options, free_ports};
use corelog_harness::certificates::{Authority, Identity};
use corelog_harness::scratch::Scratch;
use corelog_harness::{http, kafka, wait};
use corelog_steps::security::tls::failures;
use corelog_wire::MetadataRequest;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};

pub(super) fn set_identity(broker: &mut Broker, identity: &Identity) {
    broker.set_argument(
        "--tls-certificate-file",
        identity.certificate_file.to_str().unwrap(),
    );
    broker.set_argument("--tls-key-file", identity.key_file.to_str().unwrap());
}

/// A stopped broker that requires TLS and no authentication.
pub(super) fn new_broker(authority: &Authority, identity: &Identity) -> Broker {
    let mut broker = Broker::new(Options {
        is_cluster_member: true,
        ..Options::default()
    })
    .unwrap();
    broker.set_argument("--tls", "required");
    set_identity(&mut broker, identity);
    broker.access = authority.access(None).unwrap();
    broker
}

#[track_caller]
pub(super) fn assert_start_fails(broker: &mut Broker, expected: &str) {
    fs::write(broker.log_path(), "").unwrap();
    let error = broker.restart().unwrap_err().to_string();
    assert!(
        error.contains("exit status") && error.contains(expected),
        "{error}"
    );
    broker.kill9().unwrap();
}

fn serves_kafka(address: &str, access: &Access) -> bool {
    kafka::Connection::open_as(address, access)
        .and_then(|mut connection| connection.request(&MetadataRequest::default(), 9))
        .is_ok()
}

fn tls_1_2(authority: &Authority) -> Access {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(authority.ca_file()).unwrap())
        .unwrap();
    let provider = authority
        .access(None)
        .unwrap()
        .tls
        .unwrap()
        .crypto_provider()
        .clone();
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap();
    let config = builder.with_root_certificates(roots).with_no_client_auth();
    Access {
        tls: Some(Arc::new(config)),
        login: None,
    }
}

#[test]
fn every_listener_follows_the_mode() {
    let authority = Authority::new().unwrap();
    let identity = authority.issue("broker").unwrap();
    let mut broker = new_broker(&authority, &identity);
    let mut addresses = free_ports::<3>()
        .unwrap()
        .map(|port| format!("127.0.0.1:{port}"))
        .to_vec();
    broker.set_argument("--external-kafka-listen", &addresses[0]);
    broker.set_argument("--virtual-nodes-listen", &addresses[1]);
    broker.set_argument("--virtual-nodes", "2");
    addresses.push(broker.kafka_address());
    let clients = [
        Access::default(),
        tls_1_2(&authority),
        broker.access.clone(),
    ];
    for (mode, expected, rejections) in [
        ("off", [true, false, false], [8, 0]),
        ("optional", [true; 3], [0, 0]),
        ("required", [false, true, true], [0, 4]),
    ] {
        broker.kill9().unwrap();
        broker.set_argument("--tls", mode);
        if mode == "off" {
            broker.set_argument("--tls-certificate-file", "");
            broker.set_argument("--tls-key-file", "");
        } else {
            set_identity(&mut broker, &identity);
        }
        broker.access = clients[usize::from(mode != "off")].clone();
        broker.restart().unwrap();
        for address in &addresses {
            let served = clients
                .each_ref()
                .map(|client| serves_kafka(address, client));
            assert_eq!(served, expected, "{mode} on {address}");
        }
        assert_eq!(
            ["tls_disabled", "tls_required"].map(|reason| failures(&broker, "client", reason)),
            rejections
        );
    }
    let mut plaintext = http::Connection::open(&broker.http_address()).unwrap();
    let response = plaintext.request("GET", "/v1/topics", b"").unwrap();
    assert_eq!(response.status, 400);
    assert!(
        response
            .json()
            .unwrap()
            .to_string()
            .contains("use https://")
    );
    wait::until("the banner shows https", || {
        broker.log_tail().contains("https://127.0.0.1")
    });
}

#[test]
fn stalled_handshakes_are_evicted_or_time_out_and_do_not_block_clients() {
    let authority = Authority::new().unwrap();
    let mut broker = new_broker(&authority, &authority.issue("broker").unwrap());
    broker.set_argument("--connections-per-core-max", "64");
    broker.restart().unwrap();
    let stall = |index: usize| {
        let mut socket = TcpStream::connect(broker.kafka_address()).unwrap();
        socket.write_all(&[22, 3, 1, 2, 0, 1][..index % 7]).unwrap();
        socket
    };
    let mut stalled: Vec<_> = (0..200).map(stall).collect();
    // The connection reserve would serve an admin request, but not a fetch.
    broker.kafka().unwrap().fetch("unknown", 0, 0).unwrap();
    assert!(failures(&broker, "client", "overloaded") > 0);
    wait::until("the remaining handshakes time out", || {
        failures(&broker, "client", "timeout") + failures(&broker, "client", "overloaded") == 200
    });
    assert!(
        stalled
            .iter_mut()
            .all(|socket| socket.read_exact(&mut [0]).is_err())
    );
}

#[test]
fn reload_follows_a_symlink_swap_and_rejects_a_mismatched_pair() {
    let authority = Authority::new().unwrap();
    let first = authority.issue("first").unwrap();
    let expiry = rcgen::date_time_ymd(2200, 1, 1);
    let second = authority
        .issue_with("second", |params| params.not_after = expiry)
        .unwrap();
    let scratch = Scratch::new("corelog-certificates").unwrap();
    let current = scratch.path().join("current");
    // Kubernetes updates a mounted secret in this way.
    let install = |version: &str, certificate: &Identity, key: &Identity| {
        let directory = scratch.path().join(version);
        fs::create_dir(&directory).unwrap();
        fs::copy(&certificate.certificate_file, directory.join("tls.crt")).unwrap();
        fs::copy(&key.key_file, directory.join("tls.key")).unwrap();
        symlink(directory, scratch.path().join("next")).unwrap();
        fs::rename(scratch.path().join("next"), &current).unwrap();
    };
    install("1", &first, &first);
    let mounted = Identity {
        certificate_file: current.join("tls.crt"),
        key_file: current.join("tls.key"),
    };
    let mut broker = new_broker(&authority, &mounted);
    broker.restart().unwrap();
    // Consecutive connections go to different cores.
    let presents = |identity: &Identity| {
        let expected = CertificateDer::from_pem_file(&identity.certificate_file).unwrap();
        (0..2).all(|_| {
            let stream = Stream::connect(&broker.kafka_address(), &broker.access).unwrap();
            stream.peer_certificate().unwrap() == *expected
        })
    };
    let metric = |name: &str| broker.counter(&format!("corelog_tls_{name}")).unwrap();
    let mut established = broker.kafka().unwrap();

    install("2", &second, &first);
    wait::until("the pair is rejected", || metric("files_invalid") == 1);
    assert!(presents(&first));
    wait::for_state(|| broker.log_tail(), |log| log.contains("does not match"));

    install("3", &second, &second);
    wait::until("the new certificate is in use", || presents(&second));
    wait::for_state(
        || ["reloads_total", "reload_failures_total", "files_invalid"].map(metric),
        |counts| *counts == [1, 1, 0],
    );
    assert_eq!(
        metric("certificate_expiry_timestamp_seconds"),
        expiry.unix_timestamp() as u64
    );
    established.request(&MetadataRequest::default(), 9).unwrap();
}

#[test]
fn startup_errors_name_the_setting() {
    let authority = Authority::new().unwrap();
    let identity = authority.issue("broker").unwrap();
    let expired = authority
        .issue_with("broker", |params| {
            params.not_after = rcgen::date_time_ymd(2001, 1, 1)
        })
        .unwrap();
    let [certificate, key] =
        [&expired.certificate_file, &expired.key_file].map(|path| path.to_str().unwrap());
    for (flag, value, expected) in [
        (
            "--tls-key-file",
            "/missing",
            "tls_key_file = /missing: No such file",
        ),
        ("--tls-key-file", key, "does not match"),
        (
            "--tls-key-file",
            certificate,
            "expected an unencrypted private key",
        ),
        ("--tls-certificate-file", certificate, "to 2001-01-01"),
        ("--tls-client-ca-file", key, "expected certificates"),
        ("--tls-client-auth", "required", "tls_client_ca_file"),
        ("--peer-tls", "required", "peer_tls_ca_file"),
    ] {
        let mut broker = new_broker(&authority, &identity);
        broker.set_argument(flag, value);
        assert_start_fails(&mut broker, expected);
    }
}
