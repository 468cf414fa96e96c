//! One tenant cannot take a core's CPU, disk, memory or fetch slots from another.

use std::io::{self, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::{kafka, wait};
use corelog_steps::security::batch;
use corelog_wire::frame::encode_request;
use corelog_wire::{
    ErrorCode, FetchPartition, FetchRequest, FetchTopic, MetadataRequest, PartitionProduceData,
    ProduceRequest, TopicProduceData,
};
use serde_json::{Value, json};

use super::{Secured, Setup};

const TENANTS: [&str; 2] = ["noisy", "quiet"];
const MEMORY_WAITS: &str = "corelog_memory_budget_waits_total";

/// Starts brokers on which each tenant has a user of the same name and the topic `orders`.
fn start(setup: Setup, partitions: usize) -> Secured {
    let secured = setup.start();
    for name in TENANTS {
        secured.create_tenant(name);
        secured.create_user(name, name, "admin");
        secured.create_topic(name, "orders", partitions);
    }
    secured.cluster.wait_fully_replicated().unwrap();
    secured
}

fn connect(secured: &Secured, broker: usize, user: &str) -> kafka::Connection {
    secured.kafka(broker, &secured.user(user))
}

fn fetch_frame(offset: i64) -> Bytes {
    let partitions = vec![FetchPartition {
        fetch_offset: offset,
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    }];
    let topics = vec![FetchTopic {
        topic: "orders".into(),
        partitions,
        ..FetchTopic::default()
    }];
    let fetch = FetchRequest {
        max_wait_ms: 300_000,
        min_bytes: 1,
        max_bytes: 1 << 20,
        topics,
        ..FetchRequest::default()
    };
    encode_request(1, None, 11, &fetch).unwrap().into_bytes()
}

/// Opens a connection that sends `bytes` and never reads.
fn stall(secured: &Secured, broker: usize, user: &str, bytes: &[u8]) -> TcpStream {
    let mut socket = connect(secured, broker, user).into_socket().unwrap();
    socket.write_all(bytes).unwrap();
    socket
}

/// Stalls connections of `noisy` until one of them has to wait for memory.
fn exhaust_memory(secured: &Secured, broker: usize, bytes: &[u8]) -> Vec<TcpStream> {
    let waits = || secured.broker(broker).counter(MEMORY_WAITS).unwrap();
    let mut sockets = Vec::new();
    let before = waits();
    wait::until("a full memory pool", || {
        sockets.extend((0..4).map(|_| stall(secured, broker, "noisy", bytes)));
        waits() > before
    });
    sockets
}

/// Publishes a batch of 900 kB without repeating content, and reads it back.
fn round_trip(client: &mut kafka::Connection, partition: i32) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value: Vec<u8> = (0..225_001_u32).flat_map(u32::to_le_bytes).collect();
    builder.append(1, None, Some(&value), &[]).unwrap();
    let sent = builder.build().unwrap().freeze();
    let stored = client.produce("orders", partition, sent.clone()).unwrap();
    assert_eq!(stored.error_code, ErrorCode::NONE);
    let fetched = client
        .fetch("orders", partition, stored.base_offset)
        .unwrap();
    assert_eq!(fetched.error_code, ErrorCode::NONE);
    // The broker sets the offset and the leader epoch in the first 16 bytes.
    assert!(
        fetched.records.to_bytes().get(16..) == sent.get(16..),
        "the fetched batch differs"
    );
}

/// A per-tenant metric of the first broker, in the order of [`TENANTS`].
fn by_tenant(secured: &Secured, metric: &str) -> [u64; 2] {
    let text = secured.metrics(0);
    TENANTS.map(|name| {
        let prefix = format!("{metric}{{tenant=\"{name}\"}} ");
        text.lines()
            .find_map(|line| line.strip_prefix(&prefix))
            .map_or(0, |value| value.parse().unwrap())
    })
}

#[test]
fn parked_fetches_unread_responses_and_partial_frames_stall_only_their_tenant() {
    let setup = Setup::standalone()
        .cores(1)
        .flag("--memory-bytes-per-core", "16MiB")
        .flag("--tail-cache-bytes-per-core", 0)
        .flag("--fetches-waiting-per-core-max", 30);
    let secured = start(setup, 1);
    let [mut noisy, mut quiet] = TENANTS.map(|user| connect(&secured, 0, user));
    let fetches = fetch_frame(0).repeat(50);
    let mut sockets: Vec<_> = (0..30)
        .map(|_| stall(&secured, 0, "noisy", &fetches))
        .collect();
    wait::until("all fetch slots are taken", || {
        sockets.push(stall(&secured, 0, "noisy", &fetches));
        noisy.fetch("orders", 0, 0).unwrap().error_code != ErrorCode::NONE
    });
    round_trip(&mut quiet, 0);

    assert_eq!(
        noisy
            .produce("orders", 0, batch(9, 100_000))
            .unwrap()
            .error_code,
        ErrorCode::NONE
    );
    sockets.extend(exhaust_memory(&secured, 0, &fetches));
    round_trip(&mut quiet, 0);

    for length in [2_u32 << 20, 8 << 20] {
        let partial_produce = [&length.to_be_bytes()[..], &[0; 40_000]].concat();
        sockets.extend((0..20).map(|_| stall(&secured, 0, "noisy", &partial_produce)));
        sockets.extend(exhaust_memory(&secured, 0, &partial_produce));
    }
    round_trip(&mut quiet, 0);
    assert_eq!(
        secured.counter("corelog_connection_errors_total"),
        0,
        "a timeout freed the memory"
    );
    drop(sockets);
    assert_eq!(
        noisy
            .produce("orders", 0, batch(1, 100))
            .unwrap()
            .error_code,
        ErrorCode::NONE
    );
}

#[test]
fn partition_without_a_quorum_stalls_only_its_tenant() {
    let secured = start(Setup::zones().flag("--memory-bytes-per-core", "16MiB"), 1);
    let partition_data = vec![PartitionProduceData {
        index: 0,
        records: batch(9, 100_000).into(),
    }];
    let topic_data = vec![TopicProduceData {
        name: "orders".into(),
        partition_data,
        ..TopicProduceData::default()
    }];
    let produce = ProduceRequest {
        acks: -1,
        timeout_ms: 120_000,
        topic_data,
        ..ProduceRequest::default()
    };
    let frames = encode_request(1, None, 9, &produce)
        .unwrap()
        .into_bytes()
        .repeat(6);
    let waits_of = |broker| secured.broker(broker).counter(MEMORY_WAITS).unwrap();
    // A broker that has lost its leadership or its lease in a stall rejects the publishes instead of holding them.
    let (leader, mut quiet, _socket) = wait::for_value("the leader holds the publishes", || {
        let leader = secured.leader("noisy", "orders", 0);
        let signal_followers = |signal| {
            for follower in secured.running().filter(|index| *index != leader) {
                secured.broker(follower).signal(signal).unwrap();
            }
        };
        let [mut noisy, quiet] = TENANTS.map(|user| connect(&secured, leader, user));
        if noisy
            .produce("orders", 0, batch(9, 100_000))
            .unwrap()
            .error_code
            != ErrorCode::NONE
        {
            return None;
        }
        let socket = noisy.into_socket().unwrap();
        let before = waits_of(leader);
        socket
            .set_read_timeout(Some(Duration::from_millis(1)))
            .unwrap();
        let is_rejected = || socket.peek(&mut [0]).is_ok();
        let mut sender = socket.try_clone().unwrap();
        let frames = frames.clone();
        signal_followers(libc::SIGSTOP);
        thread::spawn(move || sender.write_all(&frames));
        wait::until("a full memory pool", || {
            waits_of(leader) > before || is_rejected()
        });
        if is_rejected() {
            signal_followers(libc::SIGCONT);
            return None;
        }
        Some((leader, quiet, socket))
    });
    let waits = || waits_of(leader);
    let before = waits();
    // No partition has a quorum, but the broker must still read the request and respond.
    let response = quiet.produce("unknown", 0, batch(9, 100_000)).unwrap();
    assert_eq!(response.error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(waits(), before);
}

#[test]
fn contention_preserves_data_and_order_across_cores() {
    for backend in ["auto", "epoll"] {
        let setup = Setup::standalone()
            .flag("--io-backend", backend)
            .flag("--tail-cache-bytes-per-core", 0)
            .flag("--shared-disk-window-bytes", "64KiB");
        let secured = start(setup, 2);
        for partition in [0, 1, 0, 1] {
            for user in TENANTS {
                round_trip(&mut connect(&secured, 0, user), partition);
            }
        }
        assert!(secured.counter("corelog_disk_reads_total") >= 8);
        // A reordered batch of an idempotent producer would be rejected.
        let load = "bench publish --json --topic orders --idempotent --producers 4 --in-flight 16 --batch-bytes 20000 --warm-up 0 --duration 2s";
        let runs = TENANTS.map(|user| {
            secured
                .cli(user, load)
                .stdout(Stdio::piped())
                .spawn()
                .unwrap()
        });
        for run in runs {
            let report: Value =
                serde_json::from_slice(&run.wait_with_output().unwrap().stdout).unwrap();
            assert_eq!(report["errors"], 0, "{report}");
        }
        assert!(
            by_tenant(&secured, "corelog_scheduler_disk_bytes_total")
                .iter()
                .all(|bytes| *bytes > 8 * 900_000)
        );
    }
}

#[test]
fn cpu_time_follows_weights_and_not_connections() {
    let secured = start(Setup::standalone().cores(1), 1);
    let request = MetadataRequest {
        topics: None,
        ..MetadataRequest::default()
    };
    let frames = encode_request(1, None, 9, &request)
        .unwrap()
        .into_bytes()
        .repeat(10_000);
    // The socket buffers hold seconds of work, so both tenants stay backlogged on a busy machine.
    for user in ["noisy"; 8].into_iter().chain(["quiet"]) {
        let mut writer = stall(&secured, 0, user, &[]);
        let mut reader = writer.try_clone().unwrap();
        let frames = frames.clone();
        thread::spawn(move || while writer.write_all(&frames).is_ok() {});
        thread::spawn(move || io::copy(&mut reader, &mut io::sink()));
    }
    wait::until("tasks wait for their share", || {
        by_tenant(&secured, "corelog_scheduler_waiting_tasks") != [0, 0]
    });
    let cpu_us = || by_tenant(&secured, "corelog_scheduler_cpu_microseconds_total");
    for weight in [1, 3] {
        secured.change("PATCH", "/v1/tenants/quiet", &json!({ "weight": weight }));
        let before = cpu_us();
        wait::for_state(
            || {
                let now = cpu_us();
                (weight * (now[0] - before[0]), now[1] - before[1])
            },
            |&(expected, quiet)| quiet > 500_000 && quiet.abs_diff(expected) < expected / 10,
        );
    }
}
