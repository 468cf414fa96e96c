//! The series of partitions and groups, and their selection.

use std::process::Command;

use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::message_api;
use corelog_harness::wait;
use corelog_harness::zones::TestCluster;
use corelog_wire::{ConsumerGroupHeartbeatRequest, ShareGroupHeartbeatRequest};
use serde_json::json;

use super::{TOPIC, get, wait_for_metric};

fn series(name: &str, topic: &str, partition: u32) -> String {
    format!(
        "corelog_partition_{name}{{tenant=\"default\",topic=\"{topic}\",partition=\"{partition}\"}}"
    )
}

/// Publishes one record. It retries, because a new leader may not be ready.
fn publish(broker: &Broker, topic: &str, partition: u32) {
    let path = format!("/v1/topics/{topic}/messages:publish");
    let body = json!({ "messages": [{ "partition": partition, "payload": "text" }] });
    wait::until("the record is acknowledged", || {
        let response = broker.http().unwrap().post(&path, &body);
        response.is_ok_and(|response| response["failed"] == 0)
    });
}

#[test]
fn leader_reports_ingress_and_follower_lag_of_a_partition() {
    let mut zones = TestCluster::start().unwrap();
    zones.create_topic(TOPIC, 1).unwrap();
    zones.spread_leaders(TOPIC, 1).unwrap();
    let [records, bytes, lag, end] = [
        "published_records_total",
        "published_bytes_total",
        "follower_lag_records",
        "high_watermark",
    ]
    .map(|name| series(name, TOPIC, 0));
    let total = |brokers: &[Broker], series: &str| -> u64 {
        brokers
            .iter()
            .map(|broker| broker.counter(series).unwrap())
            .sum()
    };
    publish(&zones.brokers[0], TOPIC, 0);
    zones.wait_converged(TOPIC).unwrap();
    let appended = total(&zones.brokers, &records);
    wait::until("only the leader counts the appends", || {
        total(&zones.brokers, &end) == 3 * appended
    });
    assert!(appended > 0 && total(&zones.brokers, &bytes) > 60);
    assert_eq!(total(&zones.brokers, &lag), 0);

    zones.brokers[2].kill9().unwrap();
    publish(&zones.brokers[0], TOPIC, 0);
    wait::until("the follower lags", || total(&zones.brokers[..2], &lag) > 0);
    zones.start_stopped().unwrap();
    wait::until("the follower catches up", || {
        total(&zones.brokers, &lag) == 0
    });
}

#[test]
fn groups_of_every_protocol_report_rebalances_and_offsets() {
    let broker = Broker::start(Options::default()).unwrap();
    message_api::create_topic(&mut broker.http().unwrap(), TOPIC, 1).unwrap();
    publish(&broker, TOPIC, 0);
    let assert_rebalance = |join: &dyn Fn()| {
        let count = |phase: &str| {
            let name = format!("corelog_group_rebalances_{phase}_total");
            broker.counter(&name).unwrap()
        };
        let before = count("started");
        join();
        wait::for_state(
            || (count("started"), count("completed")),
            |(started, completed)| *started > before && started == completed,
        );
    };
    assert_rebalance(&|| {
        let command = "consume orders --group classic --from earliest --exit-at-end";
        let mut consumer = Command::new(binary().unwrap());
        consumer.args(command.split(' '));
        consumer.env("CORELOG_BOOTSTRAP", broker.kafka_address());
        assert!(consumer.output().unwrap().status.success());
    });
    assert_rebalance(&|| {
        let join = ConsumerGroupHeartbeatRequest {
            group_id: "consumer".into(),
            member_id: "member".into(),
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(vec![TOPIC.into()]),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        broker.kafka().unwrap().request(&join, 1).unwrap();
    });
    assert_rebalance(&|| {
        let join = ShareGroupHeartbeatRequest {
            group_id: "share".into(),
            member_id: "member".into(),
            subscribed_topic_names: Some(vec![TOPIC.into()]),
            ..Default::default()
        };
        broker.kafka().unwrap().request(&join, 1).unwrap();
    });
    let labels = "tenant=\"default\",group=\"classic\",topic=\"orders\",partition=\"0\"";
    let offset = format!("corelog_group_committed_offset{{{labels}}}");
    wait_for_metric(&broker, &offset, 1);
}

#[test]
fn busy_partition_is_selected_among_many() {
    let broker = Broker::start(Options::default()).unwrap();
    message_api::create_topic(&mut broker.http().unwrap(), "wide", 1_100).unwrap();
    wait::until("the last partition has a series", || {
        publish(&broker, "wide", 1_099);
        let records = series("published_records_total", "wide", 1_099);
        broker.counter(&records).unwrap() > 0
    });
    let text = get(&broker, "/metrics").1;
    assert_eq!(
        text.matches("\ncorelog_partition_high_watermark{").count(),
        1_000
    );
    let logs = broker.counter("corelog_logs").unwrap();
    let omitted = "corelog_metrics_omitted{kind=\"partition\"}";
    wait_for_metric(&broker, omitted, logs - 1_000);
}
