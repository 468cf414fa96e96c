//! Sends malformed frames to both ports, in every connection state, and checks that other clients
//! are still served.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use corelog_batch::Codec;
use corelog_harness::broker::{Broker, Options};
use corelog_harness::{http, kafka, message_api};
use corelog_steps::faults::batch_with_codec;
use corelog_steps::kafka::TOPIC;
use corelog_wire::{API_VERSIONS, ErrorCode};

/// A request frame: API key, version, correlation id, an empty client id, then `body`.
fn frame(api: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let mut header = Vec::new();
    header.extend_from_slice(&api.to_be_bytes());
    header.extend_from_slice(&version.to_be_bytes());
    header.extend_from_slice(&[0, 0, 0, 1, 0, 0]);
    let length = (header.len() + body.len()) as u32;
    [&length.to_be_bytes()[..], &header, body].concat()
}

fn malformed_kafka_packets() -> Vec<Vec<u8>> {
    let mut packets = vec![
        vec![0xff; 4],
        vec![0x7f, 0xff, 0xff, 0xff],
        vec![0, 0, 0, 0],
        vec![0, 0, 0, 1, 0],
        vec![0, 0, 0],
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        vec![0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3],
        frame(-1, 0, &[]),
        frame(9_999, 0, &[]),
        vec![0; 100_000],
    ];
    for range in API_VERSIONS {
        let api = range.api.code();
        for version in [range.supported_min, range.max, range.max + 1, -1] {
            for body in [
                &[][..],
                &[0xff; 40],
                &[0x7f, 0xff, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff],
                &[0; 64],
                &[
                    0, 0x80, 0x94, 0xeb, 0xdc, 0x03, 0xff, 0xff, 0xff, 0xff, 0x0f,
                ],
                &[1; 300],
            ] {
                packets.push(frame(api, version, body));
            }
        }
    }
    packets
}

fn malformed_http_packets() -> Vec<Vec<u8>> {
    let post = |path: &str, head: &str, body: &str| {
        format!("POST {path} HTTP/1.1\r\nhost: x\r\n{head}\r\n{body}").into_bytes()
    };
    let long = "x".repeat(100_000);
    vec![
        vec![0xff; 100],
        b"\r\n\r\n\r\n".to_vec(),
        b"GET".to_vec(),
        format!("GET /{long} HTTP/1.1\r\nhost: x\r\n\r\n").into_bytes(),
        format!("GET / HTTP/1.1\r\nx: {long}\r\n\r\n").into_bytes(),
        b"GET /v1/topics HTTP/9.9\r\n\r\n".to_vec(),
        post("/v1/topics", "content-length: 99999999999999999999\r\n", ""),
        post("/v1/topics", "content-length: -1\r\n", ""),
        post(
            "/v1/topics",
            "content-length: 5\r\ncontent-length: 6\r\n",
            "{}   ",
        ),
        post(
            "/v1/topics",
            "transfer-encoding: chunked\r\n",
            "ffffffffffffffff\r\n",
        ),
        post("/v1/topics", "transfer-encoding: chunked\r\n", "zz\r\n"),
        post("/v1/topics", "content-length: 9\r\n", "[[[[[[[[["),
        post(
            "/v1/topics/orders/messages:publish",
            "content-length: 100\r\n",
            "{\"messages\": [",
        ),
        post(
            "/v1/groups/%zz/messages:fetch",
            "content-length: 2\r\n",
            "{}",
        ),
        post(
            "/v1/groups/%00/messages:fetch",
            "content-length: 18\r\n",
            "{\"topic\":\"orders\"}",
        ),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(18, 3, &[0; 10]),
    ]
}

/// Sends `packet`, waits briefly for a response, and drops the connection.
fn send_and_disconnect(address: &str, packet: &[u8], half_close: bool) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_millis(30)))
        .unwrap();
    if stream.write_all(packet).is_err() {
        return;
    }
    if half_close {
        let _ = stream.shutdown(Shutdown::Write);
    }
    let _ = stream.read(&mut [0; 4_096]);
}

/// Well-behaved Kafka and HTTP clients, which the broker must keep serving.
struct HealthyClients {
    kafka: kafka::Connection,
    http: http::Connection,
    published: i64,
}

impl HealthyClients {
    fn assert_served(&mut self) {
        let response = self
            .kafka
            .produce(TOPIC, 0, batch_with_codec(Codec::None))
            .unwrap();
        assert_eq!(
            (response.error_code, response.base_offset),
            (ErrorCode::NONE, self.published)
        );
        self.published += 1;
        let ready = self.http.request("GET", "/health/ready", b"").unwrap();
        assert_eq!(ready.status, 200);
    }
}

#[test]
fn malformed_packets_do_not_stop_a_core() {
    let broker = Broker::start(Options::default()).unwrap();
    let pid = broker.process_id();
    let mut http = http::Connection::open(&broker.http_address()).unwrap();
    message_api::create_topic(&mut http, TOPIC, 1).unwrap();
    let kafka = kafka::Connection::open(&broker.kafka_address()).unwrap();
    let mut clients = HealthyClients {
        kafka,
        http,
        published: 0,
    };
    clients.assert_served();
    let ports = [
        (broker.kafka_address(), malformed_kafka_packets()),
        (broker.http_address(), malformed_http_packets()),
    ];
    for (address, packets) in &ports {
        for (number, packet) in packets.iter().enumerate() {
            send_and_disconnect(address, packet, number % 2 == 0);
            // Also send the packet truncated, and after a valid request.
            send_and_disconnect(address, &packet[..packet.len() / 2], true);
            send_and_disconnect(address, &[&frame(18, 0, &[]), &packet[..]].concat(), false);
            if number % 10 == 0 {
                clients.assert_served();
            }
        }
        clients.assert_served();
    }
    assert_eq!(broker.process_id(), pid);
}
