//! Clients must keep working while partition leaders change every two seconds.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use corelog_harness::clients::{CODECS, Client, Load};
use corelog_harness::zones::{TestCluster, partition_states};
use serde_json::{Value, json};

use super::cluster::ClusterFixture;
use super::{for_each_client, groups};

/// Stores committed offsets. Its partition leaders are the group coordinators.
const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// Rounds between coordinator moves. As in Kafka, a new coordinator restarts every member's session
/// timer. A dead member would never expire if coordinators moved more often than the 10-second
/// session timeout.
const COORDINATOR_ROUNDS: usize = 7;

pub fn check_clients_tolerate_leader_changes(
    cluster: &ClusterFixture,
    clients: &[&'static Client],
) {
    let Some(zones) = cluster.zones() else { return };
    let topic_for = |client: &Client| format!("moved-{}", client.name);
    let mut topics = Vec::new();
    for client in clients {
        cluster.create_topic(&topic_for(client), 3);
        cluster.create_topic(&groups::topic(client), 4);
        topics.extend([topic_for(client), groups::topic(client)]);
    }
    let mut count = while_leaders_move(zones, &topics, || {
        thread::scope(|scope| {
            scope.spawn(|| {
                for_each_client("rebalance during leader changes", clients, |client| {
                    groups::check_rebalance_on_join_and_leave(client, cluster);
                });
            });
            for_each_client("produce during leader changes", clients, |producer| {
                let index = clients
                    .iter()
                    .position(|client| client.name == producer.name);
                let reader = clients[(index.unwrap() + 1) % clients.len()];
                produce_and_consume(
                    producer,
                    reader,
                    &topic_for(producer),
                    &cluster.bootstrap_servers,
                );
            });
        });
    });
    // A slow machine moves fewer leaders per load, so run more loads, rotating through the clients.
    for (round, client) in clients.iter().cycle().enumerate().take(50) {
        if count > 100 {
            break;
        }
        let topics = [format!("moved-again-{round}")];
        cluster.create_topic(&topics[0], 3);
        count += while_leaders_move(zones, &topics, || {
            produce_and_consume(client, client, &topics[0], &cluster.bootstrap_servers)
        });
    }
    eprintln!("  {count} leaders moved");
    assert!(count > 100);
}

fn produce_and_consume(producer: &Client, reader: &Client, topic: &str, brokers: &str) {
    let load = Load {
        topic,
        prefix: producer.name,
        codecs: &CODECS,
        count: 200,
        pause_ms: 10,
    };
    let mut consumer = reader.consume(brokers, topic, None);
    producer.produce(brokers, &load);
    consumer.wait_for_records(load.len());
    load.check(&consumer.close());
}

/// Moves leaders while `action` runs. Returns the number of moves.
pub fn while_leaders_move(zones: &TestCluster, topics: &[String], action: impl FnOnce()) -> usize {
    let should_stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let mover = scope.spawn(|| move_leaders(zones, topics, &should_stop));
        // Catch panics, or the scope would wait forever for the thread that moves leaders.
        let outcome = catch_unwind(AssertUnwindSafe(action));
        should_stop.store(true, Ordering::Relaxed);
        let moved = mover.join().unwrap();
        outcome.map_or_else(|failure| resume_unwind(failure), |()| moved)
    })
}

/// Moves every partition's leader every two seconds, and the group coordinators less often. Returns
/// the number of moves.
fn move_leaders(zones: &TestCluster, topics: &[String], should_stop: &AtomicBool) -> usize {
    let mut moved = 0;
    for round in 0.. {
        if should_stop.load(Ordering::Relaxed) {
            break;
        }
        thread::sleep(Duration::from_secs(2));
        let coordinators = (round % COORDINATOR_ROUNDS == 0).then_some(OFFSETS_TOPIC);
        for topic in topics.iter().map(String::as_str).chain(coordinators) {
            for state in partition_states(&zones.brokers[0], topic).unwrap_or_default() {
                let Some(leader) = leader_of(&state) else {
                    continue;
                };
                let partition = state["partition"].as_u64();
                let change = json!({
                    "change": "move_leader", "topic": topic, "partition": partition, "to": leader % 3 + 1,
                });
                // A rejected move is retried in the next round.
                let has_moved = zones
                    .request_change(&change)
                    .is_ok_and(|status| status == 204);
                moved += usize::from(has_moved && !should_stop.load(Ordering::Relaxed));
            }
        }
    }
    moved
}

fn leader_of(state: &Value) -> Option<u64> {
    let mut replicas = state["replicas"].as_array()?.iter();
    replicas.find(|replica| replica["role"] == "leader")?["broker"].as_u64()
}
