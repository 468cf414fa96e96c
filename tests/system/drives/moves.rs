//! The progress and the cancellation of a move between drives.

use std::fs;

use corelog_harness::broker::Broker;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_steps::security::batch;
use corelog_wire::ErrorCode;
use serde_json::json;

use super::{
    TOPIC, create_directory, describe, drive_command, format_drives, move_replica,
    start_standalone, start_standalone_with, wait_for_health,
};

/// Publishes 600 kB to partition 0, and returns the offset.
fn publish_large_batch(broker: &Broker) -> i64 {
    let mut kafka = broker.kafka().unwrap();
    wait::for_value("a batch is stored", || {
        let produced = kafka.produce(TOPIC, 0, batch(1, 600_000)).unwrap();
        (produced.error_code == ErrorCode::NONE).then_some(produced.base_offset)
    })
}

fn throttle(broker: &Broker, rate: &str) {
    let change = json!({ "settings": { "replica.alter.log.dirs.io.max.bytes.per.second": rate } });
    let response = broker.http().unwrap().request(
        "PATCH",
        "/v1/cluster/config",
        change.to_string().as_bytes(),
    );
    assert!(response.unwrap().status < 300);
}

#[test]
fn throttled_move_copies_the_active_segment_while_it_serves_and_can_be_cancelled() {
    let scratch = Scratch::new("drives").unwrap();
    let [mut from, mut to] = ["first", "second"].map(|name| create_directory(scratch.path(), name));
    let cluster = start_standalone(&[&from, &to]);
    let broker = &cluster.brokers[0];
    throttle(broker, "1");
    for _ in 0..10 {
        publish_large_batch(broker);
    }
    if describe(broker, &to).partitions.contains(&0) {
        std::mem::swap(&mut from, &mut to);
    }

    drive_command(
        broker,
        &format!(
            "move-replica {TOPIC} 0 --broker 1 --no-wait --to {}",
            to.display()
        ),
    )
    .unwrap();
    wait::for_state(
        || describe(broker, &to),
        |drive| drive.incoming_bytes >= 6_000_000,
    );
    let last = publish_large_batch(broker);

    move_replica(broker, 0, &from);
    wait::for_state(
        || describe(broker, &to),
        |drive| drive.incoming_replicas + drive.incoming_bytes == 0,
    );
    assert_eq!(fs::read_dir(to.join("incoming")).unwrap().count(), 0);
    assert!(describe(broker, &from).partitions.contains(&0));

    throttle(broker, "1000000000");
    move_replica(broker, 0, &to);
    assert_eq!(publish_large_batch(broker), last + 1);
}

#[test]
fn health_reports_the_removal_of_a_drive_until_its_drain_ends() {
    let scratch = Scratch::new("drives").unwrap();
    let [kept, removed] = ["kept", "removed"].map(|name| create_directory(scratch.path(), name));
    format_drives(&[&kept, &removed]);
    let config = scratch.path().join("config");
    fs::write(&config, format!("data_dirs = {:?}", [&kept, &removed])).unwrap();
    let cluster = start_standalone_with(vec![format!("--config={}", config.display())]);
    let broker = &cluster.brokers[0];
    for _ in 0..10 {
        publish_large_batch(broker);
    }
    move_replica(broker, 0, &removed);
    throttle(broker, "1");
    let id = describe(broker, &removed).id;
    drive_command(broker, &format!("drain 1 {id} --no-wait")).unwrap();

    let next = format!("data_dirs = {:?}\nremoved_drives = ['{id}']", [&kept]);
    fs::write(&config, next).unwrap();
    wait_for_health(broker, |text| text.contains("but still in use"));
    throttle(broker, "1000000000");
    wait_for_health(broker, |text| !text.contains("cannot be restarted"));
}
