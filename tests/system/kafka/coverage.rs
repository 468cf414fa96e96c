//! Compares the APIs and the behavior that tools rely on with those of Apache Kafka.

use std::collections::BTreeSet;

use corelog_harness::kafka::Connection;
use corelog_steps::kafka::tools::{check_offsets_topic, check_record_errors};
use corelog_wire::ApiVersionsRequest;

use super::Fixture;
use crate::native_client::kafka::Kafka;

/// Kafka advertises these APIs only if it has a plugin that receives telemetry.
const TELEMETRY: [ApiVersion; 2] = [(71, 0), (72, 0)];

/// An API key and one of its versions.
type ApiVersion = (i16, i16);

#[test]
#[ignore = "requires Apache Kafka"]
fn apache_kafka_has_no_undocumented_api() {
    let Some(apache) = Kafka::start_with("--set offsets.topic.num.partitions=1") else {
        return;
    };
    let mut kafka = Connection::open(apache.info("plaintext")).unwrap();
    let mut fixture = Fixture::start();
    let corelog = &mut fixture.kafka;

    let mut missing = &api_versions(&mut kafka) - &api_versions(corelog);
    missing.extend(TELEMETRY);
    assert_eq!(documented_as_missing(), missing, "update docs/kafka.md");

    check_record_errors(&mut kafka);
    check_offsets_topic(&mut kafka);
}

fn api_versions(broker: &mut Connection) -> BTreeSet<ApiVersion> {
    let response = broker.request(&ApiVersionsRequest::default(), 2).unwrap();
    let apis = response.api_keys.iter();
    apis.flat_map(|api| (api.min_version..=api.max_version).map(|version| (api.api_key, version)))
        .collect()
}

fn documented_as_missing() -> BTreeSet<ApiVersion> {
    let document =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/kafka.md")).unwrap();
    let rows = document
        .lines()
        .skip_while(|line| !line.starts_with("| missing | key | versions |"));
    let number = |text: &str| text.parse::<i16>().unwrap();
    let mut missing = BTreeSet::new();
    for row in rows.skip(2).take_while(|line| line.starts_with('|')) {
        let cells = Vec::from_iter(row.split('|').map(str::trim));
        let (min, max) = cells[3].split_once('-').unwrap();
        missing.extend((number(min)..=number(max)).map(|version| (number(cells[2]), version)));
    }
    missing
}
