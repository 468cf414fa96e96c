//! Leaders move every two seconds, and nobody notices.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use corelog_tests::clients::{CODECS, Client, Load};
use corelog_tests::zones::{Zones, states_at};
use serde_json::{Value, json};

use super::stand::Stand;
use super::{sharing, with_each};

/// Holds what groups have read; its leaders coordinate them.
const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// Coordinators stay for so many rounds: as in Kafka, a new one gives every member a whole session, so that one that is gone
/// without a word would be a member for as long as they move more often than sessions of ten seconds end.
const COORDINATOR_ROUNDS: usize = 7;

pub fn nobody_notices_that_leaders_move(stand: &Stand, clients: &[&'static Client]) {
    let Some(zones) = stand.zones() else { return };
    let moved = |client: &Client| format!("moved-{}", client.name);
    let mut topics = Vec::new();
    for client in clients {
        stand.create(&moved(client), 3);
        stand.create(&sharing::topic(client), 4);
        topics.extend([moved(client), sharing::topic(client)]);
    }
    let mut count = while_leaders_move(zones, &topics, || {
        thread::scope(|scope| {
            scope.spawn(|| {
                with_each("shares while leaders move", clients, |client| {
                    sharing::a_group_of_two_goes_on_when_one_leaves(client, stand);
                });
            });
            with_each("writes while leaders move", clients, |producer| {
                let at = clients.iter().position(|one| one.name == producer.name);
                let reader = clients[(at.unwrap() + 1) % clients.len()];
                write_and_read(producer, reader, &moved(producer), &stand.brokers);
            });
        });
    });
    // A slow machine moves fewer leaders during one load, so the clients take turns with further loads.
    for (round, client) in clients.iter().cycle().enumerate().take(50) {
        if count > 100 {
            break;
        }
        let topics = [format!("moved-again-{round}")];
        stand.create(&topics[0], 3);
        count += while_leaders_move(zones, &topics, || {
            write_and_read(client, client, &topics[0], &stand.brokers)
        });
    }
    eprintln!("  {count} leaders moved");
    assert!(count > 100);
}

fn write_and_read(producer: &Client, reader: &Client, topic: &str, brokers: &str) {
    let load = Load {
        topic,
        prefix: producer.name,
        codecs: &CODECS,
        count: 200,
        pause_ms: 10,
    };
    let mut consumer = reader.consume(brokers, topic, None);
    producer.produce(brokers, &load);
    consumer.wait_read(load.len());
    load.check(&consumer.end());
}

/// Moves leaders as long as something goes on; how many have moved.
fn while_leaders_move(zones: &Zones, topics: &[String], what: impl FnOnce()) -> usize {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let moving = scope.spawn(|| move_leaders(zones, topics, &is_over));
        // Otherwise a failure would wait for them to stand still.
        let outcome = catch_unwind(AssertUnwindSafe(what));
        is_over.store(true, Ordering::Relaxed);
        let moved = moving.join().unwrap();
        outcome.map_or_else(|failure| resume_unwind(failure), |()| moved)
    })
}

/// Every two seconds each partition gets another leader, and groups other coordinators from time to time; how many have moved.
fn move_leaders(zones: &Zones, topics: &[String], is_over: &AtomicBool) -> usize {
    let mut moved = 0;
    for round in 0.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        thread::sleep(Duration::from_secs(2));
        let coordinators = (round % COORDINATOR_ROUNDS == 0).then_some(OFFSETS_TOPIC);
        for topic in topics.iter().map(String::as_str).chain(coordinators) {
            for state in states_at(&zones.brokers[0], topic).unwrap_or_default() {
                let Some(leader) = leader_of(&state) else {
                    continue;
                };
                let partition = state["partition"].as_u64();
                let change = json!({
                    "change": "move_leader", "topic": topic, "partition": partition, "to": leader % 3 + 1,
                });
                // One that cannot take it now gets it in the next round.
                let has_moved = zones.change(&change).is_ok_and(|status| status == 204);
                moved += usize::from(has_moved && !is_over.load(Ordering::Relaxed));
            }
        }
    }
    moved
}

fn leader_of(state: &Value) -> Option<u64> {
    let mut replicas = state["replicas"].as_array()?.iter();
    replicas.find(|one| one["role"] == "leader")?["broker"].as_u64()
}
