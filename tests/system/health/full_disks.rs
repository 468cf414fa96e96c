//! A broker whose disk another program has filled.

use std::io;

use corelog_harness::http::Connection;
use corelog_harness::loop_disk::LoopDisk;
use corelog_harness::wait;

use super::{cli, start, wait_for_health, wait_until_healthy};

/// Before each refill of the disk, the broker gets the time to create `ballast_files_min` files again.
fn full_broker_starts_votes_and_deletes(
    fill: fn(&LoopDisk) -> io::Result<()>,
    release: fn(&LoopDisk) -> io::Result<()>,
    problem: &str,
    ballast_files_min: usize,
) {
    // The filler belongs to root, so freed blocks would first replenish a reserve for root.
    let disk = LoopDisk::mount_with_root_reserve(0).unwrap();
    let data = disk.path().join("data");
    let (mut zones, _) = start(|index, spec| {
        spec.data_directory = (index == 2).then(|| data.clone());
        // As with the defaults, releasing the ballast does not end the shortage.
        spec.arguments = [
            "--disk-low-free-bytes=128MiB",
            "--disk-full-free-bytes=64MiB",
        ]
        .map(String::from)
        .into();
    });
    let ballast = || std::fs::read_dir(data.join("ballast")).map_or(0, Iterator::count);
    let wait_for_ballast = || wait::until("the ballast exists", || ballast() >= ballast_files_min);
    let topics = || std::fs::read_dir(data.join("topics")).unwrap().count();
    let topics_before = topics();
    wait_for_ballast();
    for _ in 0..2 {
        zones.brokers[2].kill9().unwrap();
        fill(&disk).unwrap();
        zones.brokers[2].spawn().unwrap();
        wait_for_health(&zones.brokers[2], 3, problem);
        wait_for_ballast();
    }
    wait_for_health(&zones.brokers[0], 3, problem);
    assert_ne!(cli(&[&zones.brokers[0]], "cluster drain 2").0, 0);

    fill(&disk).unwrap();
    zones.brokers[1].kill9().unwrap();
    // The change needs the vote of the full broker.
    wait::until("the topic is deleted", || {
        let http = Connection::open(&zones.brokers[0].http_address());
        // The request fails until the remaining brokers have a controller.
        let _ = http.and_then(|mut http| http.request("DELETE", "/v1/topics/orders", b""));
        topics() < topics_before
    });
    release(&disk).unwrap();
    zones.brokers[1].restart().unwrap();
    wait_until_healthy(&zones);
}

#[test]
#[ignore = "requires root, loop devices"]
fn broker_works_without_free_bytes() {
    full_broker_starts_votes_and_deletes(LoopDisk::fill, LoopDisk::release, "out of bytes", 12);
}

#[test]
#[ignore = "requires root, loop devices"]
fn broker_works_without_free_inodes() {
    full_broker_starts_votes_and_deletes(
        LoopDisk::fill_inodes,
        LoopDisk::release_inodes,
        "out of inodes",
        0,
    );
}
