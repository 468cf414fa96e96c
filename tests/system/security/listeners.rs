//! Floods and fuzzes the listeners of a running broker without credentials.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use corelog_fuzzer::mutation::mutate;
use corelog_fuzzer::target_named;
use corelog_harness::access::{Access, Stream};
use corelog_harness::power_cut::rng::SplitMix64;
use corelog_harness::{http, wait};
use corelog_steps::security::OPERATOR;
use corelog_steps::security::authentication::{is_served, read_until_closed};
use corelog_wire::frame::encode_request;
use corelog_wire::{ApiVersionsRequest, Request, SaslAuthenticateRequest, SaslHandshakeRequest};

use super::Setup;
use super::peer_tls::CHALLENGE_BYTES;

const INPUTS_PER_LISTENER: usize = 200;

fn frame(request: &impl Request, version: i16) -> Vec<u8> {
    encode_request(1, None, version, request)
        .unwrap()
        .into_bytes()
        .to_vec()
}

/// The first messages of each protocol.
fn corpus() -> Vec<Vec<u8>> {
    let targets = ["tls_client_hello", "peer_handshake"].into_iter();
    let mut corpus: Vec<_> = targets
        .flat_map(|name| (target_named(name).unwrap().samples)())
        .collect();
    corpus.push("GET /health/ready HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\nx".into());
    corpus.push("GET /metrics HTTP/1.1\r\nhost: a\r\nauthorization: Bearer a.b.c\r\n\r\n".into());
    let first = "n,,n=admin,r=1";
    let raw = [&(first.len() as u32).to_be_bytes(), first.as_bytes()].concat();
    let framed = frame(
        &SaslAuthenticateRequest {
            auth_bytes: first.into(),
        },
        2,
    );
    for (version, message) in [(0, raw), (1, framed)] {
        let handshake = frame(
            &SaslHandshakeRequest {
                mechanism: "SCRAM-SHA-256".into(),
            },
            version,
        );
        corpus.push(
            [
                frame(&ApiVersionsRequest::default(), 3),
                handshake,
                message.repeat(2),
            ]
            .concat(),
        );
    }
    corpus
}

/// Sends each input in two parts. With TLS, the second part is sometimes not encrypted.
fn fuzz(address: &str, access: &Access, rng: &mut SplitMix64) {
    let corpus = corpus();
    for _ in 0..INPUTS_PER_LISTENER {
        let input = mutate(
            &corpus,
            &[b"\x16", b"\x17\x03\x03\0\0", b"\x15\x03\x03\0\x02\x01\0"],
            rng,
        );
        let (first, second) = input.split_at(rng.below(input.len() as u64 + 1) as usize);
        let mut stream = Stream::connect(address, access).unwrap();
        // The broker may close the connection at any point.
        let _ = stream.write_all(first);
        let _ = match rng.below(4) {
            0 => stream.socket().write_all(second),
            _ => stream.write_all(second),
        };
        let _ = stream.socket().shutdown(Shutdown::Write);
        read_until_closed(stream.socket());
    }
}

/// Whether an idle connection gets a response to `request` after another address has exceeded the
/// listener's limit. The listener first sends `preamble_bytes`.
fn survives_flood(address: &str, preamble_bytes: usize, request: &[u8]) -> bool {
    let mut client = TcpStream::connect(address).unwrap();
    client.read_exact(&mut vec![0; preamble_bytes]).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
        .unwrap();
    let connect = |_| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        let connected = runtime.block_on(socket.connect(address.parse().unwrap()));
        connected.unwrap().into_std().unwrap()
    };
    let flood: Vec<_> = (0..64).map(connect).collect();
    flood[0].set_nonblocking(false).unwrap();
    read_until_closed(&flood[0]);
    // One more eviction, or the timeout of the whole flood.
    let _last = connect(0);
    flood[1].set_nonblocking(false).unwrap();
    read_until_closed(&flood[1]);
    client.write_all(request).is_ok() && client.read_exact(&mut [0]).is_ok()
}

#[test]
fn running_and_starting_brokers_withstand_floods_and_mutated_input() {
    let mut secured = Setup::zones().tls().flag("--tls", "optional").start();
    let kafka = secured.broker(0).kafka_address();
    let http = secured.broker(0).http_address();
    let [control, links] =
        [0, 1].map(|offset| format!("127.0.0.1:{}", secured.cluster.control_ports[0] + offset));
    let plain = Access::default();
    let tls = secured.anonymous();
    let rng = &mut SplitMix64::new(1);
    for address in [&kafka, &http, &control, &links] {
        fuzz(address, &plain, rng);
    }
    for address in [&kafka, &http] {
        fuzz(address, &tls, rng);
    }
    assert!(is_served(&mut secured.kafka(0, &secured.user(OPERATOR))));
    wait::until("a control-plane handshake survives a flood", || {
        survives_flood(&control, CHALLENGE_BYTES, &[0; 256])
    });

    // Without a quorum, only the startup server responds.
    for broker in &mut secured.cluster.brokers {
        broker.kill9().unwrap();
    }
    secured.cluster.brokers[0].spawn().unwrap();
    wait::until("the startup server listens", || {
        http::Connection::open_as(&http, &tls).is_ok()
    });
    fuzz(&http, &plain, rng);
    wait::until("a probe survives a flood", || {
        survives_flood(&http, 0, b"GET /health/live HTTP/1.1\r\n\r\n")
    });
    let get = |path| {
        wait::for_value("the startup server responds", || {
            let mut connection = http::Connection::open_as(&http, &tls).ok()?;
            connection.request("GET", path, b"").ok()
        })
    };
    assert_eq!(get("/health/live").status, 200);
    for path in ["/health/ready", "/metrics", "/v1/cluster/health"] {
        let response = get(path);
        assert_eq!(response.status, 503);
        assert_eq!(response.json().unwrap()["detail"], "the broker is starting");
    }
    assert!(!secured.logs().contains("panicked"));
}
