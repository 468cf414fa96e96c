//! Tiered storage in three zones.

use std::fs;
use std::process::Command;

use corelog_harness::broker::binary;
use corelog_harness::object_store::directory_arguments;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::BrokerSpec;

use super::*;

fn start_zones(arguments: Vec<String>) -> Fixture {
    let spec = |zone| BrokerSpec {
        arguments: with_sweeps(arguments.clone()),
        ..BrokerSpec::in_zone(zone)
    };
    let cluster = TestCluster::start_brokers(["a", "b", "c"].map(spec).to_vec()).unwrap();
    Fixture { cluster }
}

#[test]
fn leader_is_killed_and_its_replacement_copies_only_the_local_tier() {
    let store = Scratch::new("store").unwrap();
    let mut fixture = start_zones(directory_arguments(store.path()));
    let mut partition = Partition::create(&fixture, "a");
    fixture.move_leader(TOPIC, 2);
    partition.append(&fixture, 1_000);
    fixture.cluster.brokers[2].kill9().unwrap();
    let survivors = fixture.cluster.addresses()[..2].to_vec();
    wait::until("another broker leads", || {
        leader(&survivors, TOPIC, 0).is_some_and(|address| survivors.contains(&address))
    });
    partition.append(&fixture, 500);
    let local_start = partition.wait_until_tiered(&fixture);
    partition.search(&fixture);
    partition.read(&fixture, 0..partition.end);
    wait::until("the follower deletes its uploaded segments", || {
        (0..2).all(|index| segments(&fixture, index).len() <= 2)
    });

    // From here on no replica deletes a segment, so the replacement keeps all that it copies.
    alter(&fixture, json!({ "local.retention.bytes": "-2" }));
    fs::remove_dir_all(fixture.cluster.brokers[2].data_directory()).unwrap();
    fixture.cluster.start_stopped().unwrap();
    fixture.move_leader(TOPIC, 2);
    assert!(list_offset(&fixture, EARLIEST_LOCAL) >= local_start);
    assert!(segments(&fixture, 2).len() <= 2);
    assert_eq!(list_offset(&fixture, START_MS + 77), 77);

    alter(&fixture, json!({ "local.retention.bytes": "0" }));
    partition.append(&fixture, 300);
    partition.wait_until_tiered(&fixture);
    partition.read(&fixture, 0..partition.end);
    delete_topic(&fixture);
    wait::for_state(|| files(store.path()), Vec::is_empty);
}

#[test]
fn remote_tier_survives_the_new_cluster_id_of_a_quorum_recovery() {
    let store = Scratch::new("store").unwrap();
    let mut fixture = start_zones(directory_arguments(store.path()));
    let mut partition = Partition::create(&fixture, "a");
    fixture.move_leader(TOPIC, 0);
    partition.append(&fixture, 300);
    partition.wait_until_tiered(&fixture);
    for lost in &mut fixture.cluster.brokers[1..] {
        lost.kill9().unwrap();
        fs::remove_dir_all(lost.data_directory()).unwrap();
    }
    let survivor = &mut fixture.cluster.brokers[0];
    survivor.kill9().unwrap();
    let mut command = Command::new(binary().unwrap());
    command.args(["cluster", "recover", "--accept-data-loss", "--reason=fire"]);
    let output = command
        .env("CORELOG_DATA_DIR", survivor.data_directory())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    survivor.restart().unwrap();
    partition.read(&fixture, 0..300);
    fixture.cluster.start_stopped().unwrap();
    fixture.move_leader(TOPIC, 1);
    partition.append(&fixture, 300);
    partition.wait_until_tiered(&fixture);
    partition.read(&fixture, 0..600);
}
