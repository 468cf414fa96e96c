//! Mutual TLS between brokers.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use corelog_harness::access::Access;
use corelog_harness::broker::{Broker, free_ports};
use corelog_harness::certificates::{Authority, Identity};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::TestCluster;
use corelog_steps::security::tls::failures;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConnection, ServerConfig, ServerConnection, StreamOwned};

use super::tls::{assert_start_fails, new_broker, set_identity};
use crate::load::Load;

/// Sizes of the messages of the peer handshake.
pub(super) const CHALLENGE_BYTES: usize = 28;
const REQUEST_BYTES: usize = 99;
const RESPONSE_BYTES: usize = 55;

/// Occurs in topic names and in records.
const MARKER: &str = "confidential";

/// Forwards `port` from 127.0.0.1 to 127.0.0.2, and sets `seen` when [`MARKER`] passes.
fn tap(port: u16, seen: Arc<AtomicBool>) {
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(("127.0.0.2", port)) else {
                continue;
            };
            let reverse = (server.try_clone().unwrap(), client.try_clone().unwrap());
            for (from, to) in [(client, server), reverse] {
                let seen = Arc::clone(&seen);
                thread::spawn(move || forward(from, to, &seen));
            }
        }
    });
}

fn forward(mut from: TcpStream, mut to: TcpStream, seen: &AtomicBool) {
    let _ = to.set_nodelay(true);
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        seen.fetch_or(
            String::from_utf8_lossy(&buffer[..count]).contains(MARKER),
            Ordering::Relaxed,
        );
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

/// Causes Raft, controller, replication and forwarding traffic, including messages of many TLS records.
fn exchange_traffic(cluster: &TestCluster, suffix: &str) {
    let topic = format!("{MARKER}-{suffix}");
    cluster.create_topic(&topic, 1).unwrap();
    let path = format!("/v1/topics/{topic}/messages:publish");
    let payload = MARKER.repeat(20_000);
    let header = "content-type: application/octet-stream\r\n";
    for broker in &cluster.brokers {
        wait::until("the record is published", || {
            let response =
                broker
                    .http()
                    .unwrap()
                    .request_with("POST", &path, header, payload.as_bytes());
            response.unwrap().json().unwrap()["failed"] == 0
        });
    }
    cluster.wait_converged(&topic).unwrap();
}

#[test]
fn rolling_migration_leaves_no_plaintext_and_the_ca_rotates_without_a_restart() {
    if !crate::is_long() {
        return;
    }
    let [old, new] = [(); 2].map(|()| Authority::new().unwrap());
    let identity = old.issue("broker").unwrap();
    let mut cluster = TestCluster::start().unwrap();
    cluster.create_topic("orders", 1).unwrap();
    // For the control plane and for the cores.
    let seen: [Arc<AtomicBool>; 2] = Default::default();
    let take_seen = || {
        seen.each_ref()
            .map(|seen| seen.swap(false, Ordering::Relaxed))
    };
    cluster.brokers[1].set_argument("--io-backend", "epoll");
    let load = Load::start(&cluster.addresses(), "orders", 1);
    for mode in ["optional", "preferred", "required"] {
        for index in 0..3 {
            let broker = &mut cluster.brokers[index];
            let port = cluster.control_ports[index];
            broker.stop().unwrap();
            if mode == "optional" {
                set_identity(broker, &identity);
                broker.set_argument("--peer-tls-ca-file", old.ca_file().to_str().unwrap());
                broker.set_argument("--peer-listen", &format!("127.0.0.2:{port}"));
                broker.set_argument("--peer-advertised-host", "127.0.0.1");
                (port..)
                    .zip(seen.clone())
                    .for_each(|(port, seen)| tap(port, seen));
            }
            broker.set_argument("--peer-tls", mode);
            broker.restart().unwrap();
            cluster.wait_converged("orders").unwrap();
        }
        load.wait_for_progress();
        take_seen();
        exchange_traffic(&cluster, mode);
        assert_eq!(take_seen(), [mode == "optional"; 2], "{mode}");
    }
    load.check();

    let [old_ca, new_ca] = [&old, &new].map(|authority| fs::read(authority.ca_file()).unwrap());
    let wait_for_reloads = |count| {
        let has_reloaded =
            |broker: &Broker| broker.counter("corelog_tls_reloads_total").unwrap() == count;
        wait::until("all brokers reload", || {
            cluster.brokers.iter().all(has_reloaded)
        });
    };
    fs::write(old.ca_file(), [old_ca, new_ca.clone()].concat()).unwrap();
    wait_for_reloads(1);
    let renewed = new.issue("broker").unwrap();
    fs::copy(renewed.certificate_file, &identity.certificate_file).unwrap();
    fs::copy(renewed.key_file, &identity.key_file).unwrap();
    wait_for_reloads(2);
    // The restarted broker has only the new CA.
    fs::write(old.ca_file(), new_ca).unwrap();
    cluster.brokers[2].stop().unwrap();
    cluster.start_stopped().unwrap();
    exchange_traffic(&cluster, "rotated");
    for broker in &cluster.brokers {
        let plaintext =
            broker.counter(r#"corelog_handshakes_total{listener="peer",transport="plaintext"}"#);
        assert_eq!(
            (plaintext.unwrap(), failures(broker, "peer", "certificate")),
            (0, 0)
        );
    }
}

/// Reads the challenge from a peer port and starts TLS.
fn connect(port: u16, access: &Access) -> ([u8; CHALLENGE_BYTES], impl Read + Write + use<>) {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let mut challenge = [0; CHALLENGE_BYTES];
    socket.read_exact(&mut challenge).unwrap();
    let session =
        ClientConnection::new(access.tls.clone().unwrap(), "localhost".try_into().unwrap());
    (challenge, StreamOwned::new(session.unwrap(), socket))
}

/// Relays one handshake to `port` through two TLS sessions, and returns the address of the relay.
fn relay(port: u16, authority: &Authority, identity: &Identity) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let access = authority.access(Some(identity)).unwrap();
    let chain = vec![CertificateDer::from_pem_file(&identity.certificate_file).unwrap()];
    let key = PrivateKeyDer::from_pem_file(&identity.key_file).unwrap();
    let provider = access.tls.as_ref().unwrap().crypto_provider().clone();
    let config = Arc::new(
        ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .unwrap(),
    );
    thread::spawn(move || -> io::Result<u64> {
        let (mut socket, _) = listener.accept()?;
        let (challenge, mut server) = connect(port, &access);
        socket.write_all(&challenge)?;
        let mut client = StreamOwned::new(ServerConnection::new(config).unwrap(), socket);
        io::copy(&mut (&mut client).take(REQUEST_BYTES as u64), &mut server)?;
        io::copy(&mut server.take(RESPONSE_BYTES as u64), &mut client)
    });
    address
}

#[test]
fn only_a_broker_with_a_valid_certificate_and_its_own_session_can_join() {
    let [authority, foreign] = [(); 2].map(|()| Authority::new().unwrap());
    let scratch = Scratch::new("corelog-peers").unwrap();
    let secret = scratch.path().join("secret");
    fs::write(&secret, "the secret of a cluster under test").unwrap();
    let member = |id: &str, authority: &Authority| {
        let [port, _, _] = free_ports().unwrap();
        let mut broker = new_broker(authority, &authority.issue("broker").unwrap());
        broker.set_argument("--broker-id", id);
        broker.set_argument("--peer-listen", &format!("127.0.0.1:{port}"));
        broker.set_argument("--cluster-secret-file", secret.to_str().unwrap());
        broker.set_argument("--peer-tls", "required");
        broker.set_argument("--peer-tls-ca-file", authority.ca_file().to_str().unwrap());
        (broker, port)
    };
    let (mut first, port) = member("1", &authority);
    let seed = format!("127.0.0.1:{port}");
    let joining = |authority: &Authority, flag: &str, value: &str| {
        let (mut broker, _) = member("2", authority);
        broker.set_argument("--seed-brokers", &seed);
        broker.set_argument(flag, value);
        broker
    };
    let mut second = joining(&authority, "--zone", "b");

    // While it waits for the cluster, a broker serves liveness over TLS.
    second.spawn().unwrap();
    let probe = wait::for_value("the startup server responds", || {
        second.http().ok()?.request("GET", "/health/live", b"").ok()
    });
    assert_eq!(probe.status, 200);
    second.kill9().unwrap();

    let turn_off = |broker: &mut Broker| {
        broker.set_argument("--peer-tls", "off");
        broker.set_argument("--peer-tls-ca-file", "");
    };
    turn_off(&mut first);
    first.restart().unwrap();
    assert_start_fails(&mut second, "has peer_tls = off");
    first.stop().unwrap();
    first.set_argument("--peer-tls", "required");
    first.set_argument("--peer-tls-ca-file", authority.ca_file().to_str().unwrap());
    first.restart().unwrap();
    let mut plaintext = joining(&authority, "--zone", "b");
    turn_off(&mut plaintext);
    assert_start_fails(&mut plaintext, "requires TLS");

    for port in [port, port + 1] {
        for identity in [None, Some(foreign.issue("broker").unwrap())] {
            let (_, mut stream) = connect(port, &authority.access(identity.as_ref()).unwrap());
            let _ = stream.write_all(&[0; REQUEST_BYTES]);
            assert!(stream.read_exact(&mut [0]).is_err());
        }
    }
    wait::until("the certificates are counted", || {
        failures(&first, "peer", "certificate") == 4
    });

    let client = authority.issue("alice").unwrap();
    let unnamed = authority
        .issue_with("broker", |params| params.subject_alt_names.truncate(1))
        .unwrap();
    for (issuer, flag, value, expected) in [
        (&foreign, "--zone", "b", "invalid peer certificate"),
        (
            &authority,
            "--peer-advertised-host",
            "other.example",
            "need a certificate for other.example",
        ),
        (
            &authority,
            "--seed-brokers",
            &relay(port, &authority, &unnamed),
            "not valid for name",
        ),
        (
            &authority,
            "--seed-brokers",
            &relay(port, &authority, &client),
            "secrets differ",
        ),
        (
            &authority,
            "--seed-brokers",
            &relay(port + 1, &authority, &client),
            "secrets differ",
        ),
    ] {
        assert_start_fails(&mut joining(issuer, flag, value), expected);
    }
    wait::for_state(
        || ["tls_required", "secret"].map(|reason| failures(&first, "peer", reason)),
        |counts| *counts == [1, 2],
    );
    second.restart().unwrap();
}
