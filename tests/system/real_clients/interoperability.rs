//! Every client consumes the records produced by every other client, with every codec.

use std::collections::BTreeSet;
use std::fs;

use bytes::Bytes;
use corelog_batch::{Codec, batches, decompress, records};
use corelog_harness::broker::Broker;
use corelog_harness::clients::{CODECS, Client, Load, Record};
use corelog_harness::message_api;

use super::cluster::ClusterFixture;
use super::for_each_client;

const TOPIC: &str = "shared";

fn load(client: &Client) -> Load<'_> {
    Load {
        topic: TOPIC,
        prefix: client.name,
        codecs: &CODECS,
        count: 100,
        pause_ms: 0,
    }
}

pub fn check_cross_client_reads(cluster: &ClusterFixture, clients: &[&'static Client]) {
    cluster.create_topic(TOPIC, 4);
    for_each_client("produce", clients, |client| {
        client.produce(&cluster.bootstrap_servers, &load(client));
    });
    let http_messages: Vec<(String, String)> = (0..100)
        .map(|number| (format!("http-{}", number % 10), format!("http {number}")))
        .collect();
    let messages: Vec<(&str, &str)> = http_messages.iter().map(|(k, v)| (&**k, &**v)).collect();
    message_api::publish(&mut cluster.http(), TOPIC, &messages).unwrap();
    let client_record_count: usize = clients.iter().map(|client| load(client).len()).sum();

    let expected = consume_with_http(cluster);
    assert_eq!(expected.len(), client_record_count + http_messages.len());
    for_each_client("consume", clients, |reader| {
        let mut consumer = reader.consume(&cluster.bootstrap_servers, TOPIC, None);
        consumer.wait_for_records(expected.len());
        let consumed = consumer.close();
        for writer in clients {
            load(writer).check(&consumed);
        }
        let consumed: Vec<_> = consumed.into_iter().map(into_message).collect();
        assert!(
            consumed == expected,
            "{} and HTTP returned different records",
            reader.name
        );
    });
    if let Some(zones) = cluster.zones() {
        zones.wait_converged(TOPIC).unwrap();
    }
    let topic_id = cluster.topic_id(TOPIC);
    for broker in cluster.brokers() {
        check_disk(broker, &topic_id, clients.len());
    }
}

fn into_message(record: Record) -> message_api::Message {
    message_api::Message {
        partition: record.partition,
        offset: record.offset,
        key: record.key.into_bytes(),
        payload: record.value.unwrap_or_default().into_bytes(),
    }
}

/// All messages in the topic, sorted by partition and offset.
fn consume_with_http(cluster: &ClusterFixture) -> Vec<message_api::Message> {
    let group = "http-reads";
    let mut http = cluster.http();
    let mut messages = Vec::new();
    loop {
        let fetched = message_api::fetch(&mut http, group, TOPIC, 1_000, 200).unwrap();
        if fetched.is_empty() {
            messages.sort();
            return messages;
        }
        message_api::commit(&mut http, group, TOPIC, &fetched).unwrap();
        messages.extend(fetched);
    }
}

/// Asserts that the batches on disk have a producer id and use the codec named in their records.
fn check_disk(broker: &Broker, topic_id: &str, clients: usize) {
    let mut seen = BTreeSet::new();
    let segments = broker.segments().unwrap();
    let is_in_topic = |path: &&std::path::PathBuf| path.to_string_lossy().contains(topic_id);
    for segment in segments.iter().filter(is_in_topic) {
        for batch in batches(Bytes::from(fs::read(segment).unwrap())) {
            // Preallocated zeros follow the last batch.
            let Ok((header, batch_bytes)) = batch else {
                break;
            };
            let body = decompress(&batch_bytes, 1 << 20).unwrap();
            let first = records(&header, body).next().unwrap().unwrap();
            let key = String::from_utf8(first.key.unwrap().to_vec()).unwrap();
            // A tombstone does not name its codec.
            if key.starts_with("http") || first.value.is_none() {
                continue;
            }
            assert!(header.producer_id >= 0, "{key} is not idempotent");
            let value = String::from_utf8(first.value.unwrap().to_vec()).unwrap();
            let expected_codec = value.split(' ').nth(1).unwrap();
            let codec = match header.codec().unwrap() {
                Codec::None => "none",
                Codec::Gzip => "gzip",
                Codec::Snappy => "snappy",
                Codec::Lz4 => "lz4",
                Codec::Zstd => "zstd",
            };
            // Clients leave a small batch uncompressed if compression would enlarge it.
            if header.record_count < 5 && codec != expected_codec {
                continue;
            }
            assert_eq!(codec, expected_codec, "{value:.40}");
            seen.insert((key.rsplit_once('-').unwrap().0.to_owned(), codec));
        }
    }
    assert_eq!(seen.len(), clients * CODECS.len(), "{seen:?}");
}
