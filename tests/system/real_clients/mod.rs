//! Runs third-party Kafka clients, each in its own language, against a single broker and a
//! three-zone cluster, with and without a virtual node per core.

mod admin_checker;
mod admin;
mod leader_changes;
mod first_batches;
mod interoperability;
mod groups;
mod cluster;
mod ecosystem;
mod setup;
mod consumer_protocol;
mod share_groups;
mod offsets;

use std::thread;
use std::time::Instant;

use corelog_harness::clients::{Client, installed};

use cluster::ClusterFixture;

/// Runs `action` for all clients in parallel and prints the elapsed times.
fn for_each_client(
    label: &str,
    clients: &[&'static Client],
    action: impl Fn(&'static Client) + Sync,
) {
    let started_at = Instant::now();
    thread::scope(|scope| {
        for client in clients {
            let action = &action;
            scope.spawn(move || {
                action(client);
                let seconds = started_at.elapsed().as_secs_f64();
                eprintln!("  {} {label}: {seconds:.1} s", client.name);
            });
        }
    });
}

/// Runs all checks that do not involve leader changes.
fn run_suite(cluster: &ClusterFixture) {
    let clients = installed();
    interoperability::check_cross_client_reads(cluster, &clients);
    cluster.create_topic(admin::TIMESTAMP_TOPIC, 2);
    admin::publish_timestamped_records(cluster);
    for client in &clients {
        cluster.create_topic(&groups::topic(client), 4);
    }
    thread::scope(|scope| {
        scope.spawn(|| {
            for_each_client("admin", &clients, |client| {
                admin::check_admin_operations(client, cluster);
            });
        });
        for_each_client("rebalance", &clients, |client| {
            groups::check_rebalance_on_join_and_leave(client, cluster);
        });
    });
}

#[test]
#[ignore = "requires the Python clients"]
fn clients_work_with_one_broker() {
    run_suite(&ClusterFixture::standalone());
}

#[test]
#[ignore = "requires the full client matrix"]
fn clients_work_with_cores_as_nodes_on_one_broker() {
    run_suite(&ClusterFixture::standalone_with_virtual_nodes());
}

#[test]
#[ignore = "requires the Python clients"]
fn clients_work_with_three_zones() {
    run_suite(&ClusterFixture::three_zones());
}

#[test]
#[ignore = "requires the full client matrix"]
fn clients_work_with_cores_as_nodes_in_three_zones() {
    run_suite(&ClusterFixture::three_zones_with_virtual_nodes());
}

#[test]
#[ignore = "requires the Python clients"]
fn clients_tolerate_leader_changes() {
    leader_changes::check_clients_tolerate_leader_changes(
        &ClusterFixture::three_zones(),
        &installed(),
    );
}

#[test]
#[ignore = "requires the full client matrix"]
fn clients_tolerate_leader_changes_with_cores_as_nodes() {
    leader_changes::check_clients_tolerate_leader_changes(
        &ClusterFixture::three_zones_with_virtual_nodes(),
        &installed(),
    );
}
