//! Two members of a group share a topic, and one of them leaves.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use corelog_harness::clients::{Client, Load, Record};
use serde_json::{Value, json};

use super::admin_checker::AdminChecker;
use super::cluster::ClusterFixture;

const NON_EMPTY_GROUP: i64 = 68;
const GROUP_ID_NOT_FOUND: i64 = 69;

/// The name of the four-partition topic that this client's group consumes.
pub fn topic(client: &Client) -> String {
    format!("orders-{}", client.name)
}

/// The sorted union of both lists, without duplicates.
fn merge_records(first: &[Record], second: &[Record]) -> Vec<Record> {
    let all: BTreeSet<&Record> = first.iter().chain(second).collect();
    all.into_iter().cloned().collect()
}

pub fn check_rebalance_on_join_and_leave(client: &Client, cluster: &ClusterFixture) {
    let brokers = &cluster.bootstrap_servers;
    let topic = topic(client);
    let name = client.name;
    let group = format!("workers-{name}");
    let prefixes = ["before", "shared", "after"].map(|phase| format!("{name}-{phase}"));
    let loads = prefixes.each_ref().map(|prefix| Load {
        topic: &topic,
        prefix,
        codecs: &["none"],
        count: 200,
        pause_ms: 0,
    });
    let [before, shared, after] = &loads;
    client.produce(brokers, before);
    let mut first = client.consume(brokers, &topic, Some(&group));
    first.wait("all partitions assigned to the first member", |first| {
        first.assigned().len() == 4
    });
    let mut second = client.consume(brokers, &topic, Some(&group));
    second.wait("partitions assigned to both members", |second| {
        let first_assigned = first.assigned();
        let second_assigned = second.assigned();
        !first_assigned.is_empty()
            && !second_assigned.is_empty()
            && first_assigned.len() + second_assigned.len() == 4
    });
    client.produce(brokers, shared);
    let deadline = Instant::now() + Duration::from_secs(60);
    while merge_records(&first.records(), &second.records()).len() < before.len() + shared.len() {
        assert!(
            Instant::now() < deadline,
            "{name}: timed out waiting for records; partitions and record counts of the members: {:?}",
            [&first, &second].map(|member| (member.assigned(), member.records().len()))
        );
        thread::sleep(Duration::from_millis(50));
    }
    let mut admin = AdminChecker::new(client, cluster);
    let delete = format!("delete-group {group}");
    if client.supports("groups") {
        admin.expect(&format!("describe-group {group}"), Ok(json!(2)));
        admin.expect_that("groups", |groups| match groups {
            Ok(Value::Array(groups)) => groups.contains(&json!(group)),
            _ => false,
        });
    }
    if client.supports("delete-group") {
        admin.expect(&delete, Err(NON_EMPTY_GROUP));
    }
    let first_records = first.close();
    second.wait(
        "all partitions assigned to the remaining member",
        |second| second.assigned().len() == 4,
    );
    client.produce(brokers, after);
    let total = loads.iter().map(Load::len).sum();
    second.wait("all records", |second| {
        merge_records(&first_records, &second.records()).len() >= total
    });
    let consumed = merge_records(&first_records, &second.close());
    assert_eq!(consumed.len(), total, "{name}");
    for sent in &loads {
        sent.check(&consumed);
    }
    if client.supports("delete-group") {
        admin.expect(&delete, Ok(Value::Null));
        admin.expect(&delete, Err(GROUP_ID_NOT_FOUND));
    }
    admin.close();
}
