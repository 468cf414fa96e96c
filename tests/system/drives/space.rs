//! Drives of one broker with different amounts of free space.

use corelog_harness::kafka::Connection;
use corelog_harness::loop_disk::LoopDisk;
use corelog_harness::wait;
use corelog_steps::security::{OPERATOR, batch};
use corelog_wire::ErrorCode;
use serde_json::json;

use super::{TOPIC, describe, format_drives, joined, move_replica, start_standalone};
use crate::security::Setup;

const BATCH_BYTES: usize = 910_000;

/// Appends batches of one record to the first partition, and returns the last offset.
fn append(kafka: &mut Connection, count: usize) -> i64 {
    let mut last = 0;
    for _ in 0..count {
        last = wait::for_value("a batch is stored", || {
            let produced = kafka.produce(TOPIC, 0, batch(1, BATCH_BYTES)).unwrap();
            (produced.error_code == ErrorCode::NONE).then_some(produced.base_offset)
        });
    }
    last
}

#[test]
#[ignore = "requires root, loop devices"]
fn large_log_moves_to_the_emptier_drive() {
    let disks = [(); 2].map(|()| LoopDisk::mount().unwrap());
    let [fuller, emptier] = disks.each_ref().map(LoopDisk::path);
    let cluster = start_standalone(&[&fuller, &emptier]);
    let broker = &cluster.brokers[0];
    for partition in [0, 1] {
        move_replica(broker, partition, &fuller);
    }
    let mut kafka = broker.kafka().unwrap();
    // A log below 32 MiB stays.
    let last = append(&mut kafka, 38);

    disks[0].occupy(600 << 20).unwrap();
    wait::for_state(
        || describe(broker, &emptier),
        |drive| drive.partitions.contains(&0),
    );
    assert_eq!(append(&mut kafka, 1), last + 1);
    assert!(describe(broker, &fuller).partitions.contains(&1));
}

#[test]
#[ignore = "requires root, loop devices"]
fn pressure_on_one_drive_restricts_only_the_tenants_that_lead_on_it() {
    let disks = [(); 2].map(|()| LoopDisk::mount().unwrap());
    let [low, normal] = disks.each_ref().map(LoopDisk::path);
    format_drives(&[&low, &normal]);
    let flags = [
        ("--data-dirs", &*joined(&[&low, &normal])),
        ("--disk-low-free-bytes", "1200MiB"),
        ("--disk-full-free-bytes", "16MiB"),
    ]
    .map(|(flag, value)| (flag.to_owned(), value.to_owned()));
    let secured = Setup::standalone()
        .configure(|settings| settings.extend(flags))
        .start();
    let [mut affected, mut spared] = [("affected", &low), ("spared", &normal)].map(|(name, drive)| {
        secured.create_tenant(name);
        let mut kafka = secured.kafka(0, &secured.create_user(name, name, "admin"));
        secured.create_topic(name, TOPIC, 1);
        let topic = format!("{name}/{TOPIC}");
        let change = json!({ "change": "move_replica", "broker": 1, "drive": drive, "topic": topic, "partition": 0 });
        secured.change("POST", "/v1/cluster/drives/changes", &change);
        secured.wait_everywhere(OPERATOR, &format!("/v1/cluster/drives?topic={topic}"), |list| {
            let mut drives = list["drives"].as_array().unwrap().iter();
            drives.any(|listed| listed["path"] == json!(drive) && listed["partitions"] == json!([0]))
        });
        // A tenant is over quota from 90% of this limit.
        secured.set_quotas(name, &json!({ "stored_bytes": 10_000_000 }));
        append(&mut kafka, 10);
        secured.wait_everywhere(OPERATOR, &format!("/v1/tenants/{name}"), |tenant| {
            tenant["usage"]["stored_bytes"]["used"].as_u64() > Some(9_000_000)
        });
        kafka
    });
    let publish = |kafka: &mut Connection| kafka.produce(TOPIC, 0, batch(1, 1)).unwrap().error_code;

    disks[0].occupy(1_550 << 20).unwrap();
    wait::until("the tenant is restricted", || {
        publish(&mut affected) == ErrorCode::NOT_ENOUGH_REPLICAS
    });
    assert_eq!(publish(&mut spared), ErrorCode::NONE);
    secured.create_topic("spared", "later", 1);

    disks[0].release().unwrap();
    wait::until("the restriction ends", || {
        publish(&mut affected) == ErrorCode::NONE
    });
}
