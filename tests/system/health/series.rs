//! The series of partitions, and their selection.

use corelog_harness::broker::{Broker, Options};
use corelog_harness::message_api;
use corelog_harness::wait;
use corelog_harness::zones::TestCluster;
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

    assert!(total(&zones.brokers, "corelog_leaderships_acquired_total") > 0);

    zones.brokers[2].kill9().unwrap();
    publish(&zones.brokers[0], TOPIC, 0);
    wait::until("the follower lags", || total(&zones.brokers[..2], &lag) > 0);
    for name in [
        "corelog_follower_lag_records",
        "corelog_cluster_under_replicated_partitions",
    ] {
        wait::until(name, || total(&zones.brokers[..2], name) > 0);
    }
    zones.start_stopped().unwrap();
    wait::until("the follower catches up", || {
        total(&zones.brokers, &lag) == 0
    });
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
