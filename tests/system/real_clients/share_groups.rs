//! Unmodified share consumers (KIP-932) under each contract, and Kafka's share group tools.

use std::collections::BTreeMap;
use std::thread;

use corelog_batch::{BatchBuilder, BatchOptions, Codec, headers};
use corelog_harness::clients::{CODECS, Client, Consumer, Load, installed};
use corelog_harness::{kafka, wait, zones};
use corelog_steps::delivery::transactions::create_sparse_topic;
use corelog_steps::message;
use corelog_wire::{DescribeShareGroupOffsetsRequest, DescribeShareOffsetsGroup};
use serde_json::json;

use super::cluster::ClusterFixture;
use super::for_each_client;
use super::leader_changes::while_leaders_move;
use super::setup::{configure_group, create_topic, start_kafka};
use crate::delivery::Fixture;
use crate::kafka_tools::KafkaTools;

const CONTRACTS: [&str; 4] = ["none", "version", "key", "partition"];

const LEASE_MS: u64 = 8_000;

/// How long a consumer renews a record.
const RENEW_MS: u64 = LEASE_MS + 2_000;

fn clients() -> Vec<&'static Client> {
    installed()
        .into_iter()
        .filter(|client| client.supports_share_groups())
        .collect()
}

/// Starts a consumer of the topic `name` in the group `name`.
fn start(client: &Client, brokers: &str, name: &str, lease_ms: u64) -> Consumer {
    let lease_ms = lease_ms.to_string();
    configure_group(
        brokers,
        name,
        &[
            ("share.auto.offset.reset", "earliest"),
            ("share.heartbeat.interval.ms", "1000"),
            ("share.record.lock.duration.ms", &lease_ms),
        ],
    );
    client.share(brokers, name, name, RENEW_MS)
}

/// Publishes pairs of key and value to partition 0 in one compressed batch.
fn publish(brokers: &str, topic: &str, records: &[(&str, &str)]) {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: Codec::Gzip,
        ..BatchOptions::default()
    });
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    for (key, value) in records {
        let value = format!("{value} {}", "x".repeat(100));
        builder
            .append(now_ms, Some(key.as_bytes()), Some(value.as_bytes()), &[])
            .unwrap();
    }
    let batch = builder.build().unwrap().freeze();
    let addresses = Vec::from_iter(brokers.split(',').map(str::to_owned));
    wait::for_value("the batch is stored", || {
        let mut leader = kafka::Connection::open(&zones::leader(&addresses, topic, 0)?).unwrap();
        leader
            .produce(topic, 0, batch.clone())
            .unwrap()
            .error_code
            .is_none()
            .then_some(())
    });
}

/// The offset and the attempt of each delivery whose key is in `keys`.
fn attempts(consumer: &Consumer, keys: &str) -> Vec<(i64, u32)> {
    let deliveries = consumer
        .deliveries()
        .into_iter()
        .filter(|(_, record)| keys.contains(&record.key));
    deliveries
        .map(|(attempt, record)| (record.offset, attempt))
        .collect()
}

fn wait_until_finished(consumer: &mut Consumer, brokers: &str, group: &str) {
    let group = message!(DescribeShareOffsetsGroup { group_id: group });
    let request = message!(DescribeShareGroupOffsetsRequest { groups: [group] });
    consumer.wait("a lag of zero", |_| {
        thread::sleep(std::time::Duration::from_millis(200));
        let mut connection = kafka::Connection::open(brokers.split(',').next().unwrap()).unwrap();
        let response = connection.request(&request, 1).unwrap();
        response.groups[0]
            .topics
            .first()
            .is_some_and(|topic| topic.partitions.iter().all(|partition| partition.lag == 0))
    });
}

#[test]
#[ignore = "requires the full client matrix"]
fn consumers_and_tools_work_with_cores_as_nodes() {
    check_kafka_behavior(&ClusterFixture::standalone_with_virtual_nodes().bootstrap_servers);
}

#[test]
#[ignore = "requires Apache Kafka"]
fn consumers_and_tools_work_on_kafka() {
    if let Some(kafka) = start_kafka() {
        check_kafka_behavior(kafka.info("plaintext"));
    }
}

#[test]
#[ignore = "requires the full client matrix"]
fn consumers_skip_markers_and_aborted_and_compacted_records() {
    let fixture = Fixture::standalone();
    let brokers = &fixture.cluster.addresses()[0];
    for client in clients() {
        let name = client.name;
        create_sparse_topic(&fixture, name);
        let settings = json!({ "settings": { "share.isolation.level": "read_committed" } });
        fixture.call("PATCH", &format!("/v1/groups/{name}/settings"), &settings);
        let mut consumer = start(client, brokers, name, LEASE_MS);
        wait_until_finished(&mut consumer, brokers, name);
        assert_eq!(
            attempts(&consumer, "abcd"),
            [(1, 1), (6, 1), (10, 1)],
            "{name}"
        );
        consumer.close();
    }
}

fn check_kafka_behavior(brokers: &str) {
    for_each_client("share", &clients(), |client| {
        let name = client.name;
        create_topic(brokers, name, 2);
        let load = Load {
            topic: name,
            prefix: name,
            codecs: &CODECS,
            count: 200,
            pause_ms: 0,
        };
        publish(
            brokers,
            name,
            &[("a", "release release accept"), ("b", "reject")],
        );
        client.produce(brokers, &load);
        let mut consumer = start(client, brokers, name, LEASE_MS);
        wait_until_finished(&mut consumer, brokers, name);
        publish(brokers, name, &[("c", "renew")]);
        wait_until_finished(&mut consumer, brokers, name);
        assert_eq!(attempts(&consumer, "a"), [(0, 1), (0, 2), (0, 3)]);
        assert_eq!(consumer.deliveries().len(), load.len() + 5, "{name}");
        load.check(&consumer.close());
    });
    if let Some(tools) = KafkaTools::find(&[brokers.to_owned()]) {
        check_tools(&tools, brokers);
    }
}

fn check_tools(tools: &KafkaTools, brokers: &str) {
    let run = |arguments: &str| tools.run("consumer.group.ShareGroupCommand", arguments);
    create_topic(brokers, "jobs", 1);
    publish(
        brokers,
        "jobs",
        &[("a", "first"), ("a", "second"), ("a", "third")],
    );
    run("--reset-offsets --group tools --topic jobs --to-earliest --execute");
    let described = run("--describe --group tools");
    assert!(
        Vec::from_iter(described.split_whitespace()).ends_with(&["tools", "jobs", "0", "0", "3"]),
        "{described}"
    );
    let consumed = tools.run(
        "consumer.ConsoleShareConsumer",
        "--group tools --topic jobs --max-messages 3 --timeout-ms 100000",
    );
    assert!(
        consumed.starts_with("first") && consumed.contains("third"),
        "{consumed}"
    );
    assert!(run("--describe --state --group tools").contains("Empty"));
    assert!(run("--list").contains("tools"));
    let deleted = run("--delete-offsets --group tools --topic jobs");
    assert!(deleted.contains("Successful"), "{deleted}");
    run("--delete --group tools");
    let listed = tools.run("GroupsCommand", "--list --share");
    assert!(
        listed.contains("java") && !listed.contains("tools"),
        "{listed}"
    );
}

/// Runs `check` for each client and contract in parallel, on a new topic with that contract.
fn for_each_contract(
    fixture: &Fixture,
    attempts_max: &str,
    check: impl Fn(&Client, &str, &str) + Sync,
) {
    for_each_client("contracts", &clients(), |client| {
        thread::scope(|scope| {
            for contract in CONTRACTS {
                let name = format!("{}-{contract}", client.name);
                let check = &check;
                let settings = json!({ "corelog.order": contract, "corelog.retry.backoff.ms": "50", "corelog.retry.max.attempts": attempts_max });
                fixture.create_topic(&name, 1, settings);
                scope.spawn(move || check(client, &name, contract));
            }
        });
    });
}

#[test]
#[ignore = "requires the full client matrix"]
fn consumers_retry_dead_letter_and_redrive_under_each_contract() {
    let fixture = Fixture::standalone();
    let brokers = &fixture.broker().kafka_address();
    for_each_contract(&fixture, "3", |client, name, contract| {
        let dead_letters =
            || {
                let path = format!("/v1/groups/{name}/dead-letters?topic={name}");
                let page = fixture.request("GET", &path, &json!(null)).1;
                Vec::from_iter(page["dead_letters"].as_array().into_iter().flatten().map(
                    |letter| json!([letter["offset"], letter["attempts"], letter["error_class"]]),
                ))
            };
        let redrive = || {
            fixture.post(
                &format!("/v1/groups/{name}/redrives"),
                json!({ "topic": name }),
            )
        };
        let records = [
            ("a", "release accept"),
            ("a", "accept"),
            ("b", "release release release accept"),
            ("b", "accept"),
            ("c", "accept"),
        ];
        publish(brokers, name, &records);
        let mut consumer = start(client, brokers, name, LEASE_MS);
        let (a, b, c): (&[_], &[_], &[_]) = match contract {
            "partition" => (&[(0, 1), (0, 2), (1, 1)], &[(2, 1), (2, 2), (2, 3)], &[]),
            "key" => (
                &[(0, 1), (0, 2), (1, 1)],
                &[(2, 1), (2, 2), (2, 3)],
                &[(4, 1)],
            ),
            _ => (
                &[(0, 1), (1, 1), (0, 2)],
                &[(2, 1), (3, 1), (2, 2), (2, 3)],
                &[(4, 1)],
            ),
        };
        consumer.wait("the retries", |consumer| {
            consumer.deliveries().len() >= a.len() + b.len() + c.len()
        });
        wait::for_state(dead_letters, |letters| {
            *letters == [json!([2, 3, "transient"])]
        });
        assert_eq!(
            ["a", "b", "c"].map(|key| attempts(&consumer, key)),
            [a, b, c],
            "{name}"
        );

        redrive();
        let resumed: &[_] = if matches!(contract, "key" | "partition") {
            &[(2, 4), (3, 1)]
        } else {
            &[(2, 4)]
        };
        consumer.wait("the redrive", |consumer| consumer.deliveries().len() >= 9);
        assert_eq!(attempts(&consumer, "b"), [b, resumed].concat(), "{name}");

        publish(brokers, name, &[("d", "reject renew")]);
        wait::for_state(dead_letters, |letters| {
            letters[1..] == [json!([5, 1, "permanent"])]
        });
        redrive();
        consumer.wait("the second redrive", |consumer| {
            consumer.deliveries().len() >= 11
        });
        wait_until_finished(&mut consumer, brokers, name);
        assert_eq!(attempts(&consumer, "abcd")[9..], [(5, 1), (5, 2)], "{name}");
        for (attempt, record) in consumer.deliveries() {
            let version = (contract == "version").then(|| format!("0:{}", record.offset));
            assert_eq!(record.headers.get(headers::VERSION), version.as_ref());
            assert_eq!(
                record.headers.contains_key(headers::LAST_ERROR),
                attempt > 1,
                "{record:?}"
            );
        }
        consumer.close();
    });
}

#[test]
#[ignore = "requires the full client matrix"]
fn consumers_keep_each_contract_during_leader_changes() {
    let fixture = Fixture::zones();
    let brokers = &fixture.cluster.addresses().join(",");
    let topics = Vec::from_iter(
        clients()
            .iter()
            .flat_map(|client| CONTRACTS.map(|contract| format!("{}-{contract}", client.name))),
    );
    while_leaders_move(&fixture.cluster, &topics, || {
        for_each_contract(&fixture, "100", |client, name, contract| {
            // Clients discard the acknowledgments for a former leader, and those leases must expire.
            let mut consumer = start(client, brokers, name, 2_000);
            let mut leaders = Vec::new();
            let mut count = 0;
            while leaders.len() < 3 {
                publish(
                    brokers,
                    name,
                    &[("a", "release accept"), ("b", "accept"), ("a", "accept")],
                );
                count += 3;
                consumer.wait("the next records", |consumer| {
                    consumer
                        .records()
                        .iter()
                        .any(|record| record.offset >= count - 1)
                });
                leaders.extend(zones::leader(&fixture.cluster.addresses(), name, 0));
                leaders.dedup();
            }
            wait_until_finished(&mut consumer, brokers, name);
            let last_attempts = BTreeMap::from_iter(attempts(&consumer, "ab"));
            assert!(
                (0..count).all(|offset| last_attempts[&offset] > u32::from(offset % 3 == 0)),
                "{name}: {last_attempts:?}"
            );
            let ordered: &[_] = match contract {
                "key" => &["a", "b"],
                "partition" => &["ab"],
                _ => &[],
            };
            for deliveries in ordered.iter().map(|keys| attempts(&consumer, keys)) {
                assert!(
                    deliveries.is_sorted_by(|a, b| a < b),
                    "{name}: {deliveries:?}"
                );
            }
            consumer.close();
        });
    });
}
