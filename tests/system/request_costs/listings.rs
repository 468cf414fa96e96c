//! HTTP listings, whose size is unknown until they have been read.

use std::io::Write;
use std::net::TcpStream;

use corelog_harness::access::Access;
use corelog_harness::wait;
use corelog_net::http::limits::NAME_BYTES_MAX;
use corelog_wire::ListGroupsRequest;

use super::{Fixture, GROUP, TOPIC};
use crate::security::Setup;

/// The pool of the listings has 2 MiB of it.
const BUDGET_BYTES: u64 = 16 << 20;

fn start() -> Fixture {
    let setup = Setup::standalone().flag("--group-bytes-per-core", 128 << 20);
    Fixture::start_with_budget(setup, BUDGET_BYTES)
}

/// Creates a tenant whose list of groups has 1 MiB, and returns its admin.
fn create_large_tenant(fixture: &Fixture, name: &str) -> Access {
    let secured = &fixture.secured;
    secured.create_tenant(name);
    let access = secured.create_user(name, name, "admin");
    secured.create_topic(name, TOPIC, 1);
    std::thread::scope(|scope| {
        for thread in 0..20 {
            let mut kafka = secured.kafka(0, &access);
            scope.spawn(move || {
                for number in 50 * thread..50 * (thread + 1) {
                    let group = format!("{number:0>NAME_BYTES_MAX$}");
                    kafka.commit(&group, TOPIC, 0, 0).unwrap();
                }
            });
        }
    });
    access
}

fn list_groups(fixture: &Fixture, access: &Access) -> u16 {
    let mut http = fixture.secured.http(0, access);
    http.request("GET", "/v1/groups", b"").unwrap().status
}

#[test]
fn concurrent_listings_stay_within_their_pool() {
    let fixture = start();
    let access = create_large_tenant(&fixture, "large");
    assert_eq!(list_groups(&fixture, &access), 200);
    let connections = [(); 16].map(|()| fixture.secured.http(0, &access));
    let ((), cost) = fixture.measure(|| {
        std::thread::scope(|scope| {
            for mut http in connections {
                scope.spawn(move || {
                    let status = http.request("GET", "/v1/groups", b"").unwrap().status;
                    assert!([200, 429].contains(&status), "{status}");
                });
            }
        });
    });
    // A listing takes about 3 MiB. One fills the pool, and one more may exceed it.
    assert!(cost.peak_bytes < BUDGET_BYTES / 2, "{cost:?}");
}

/// Requests more listings than the socket can buffer, and reads none.
fn stall(fixture: &Fixture, tenant: &str) -> TcpStream {
    let login = fixture.secured.user(tenant).login.unwrap();
    let request = format!(
        "GET /v1/groups HTTP/1.1\r\nhost: localhost\r\nauthorization: {}\r\n\r\n",
        login.authorization()
    );
    let mut socket = TcpStream::connect(fixture.secured.broker(0).http_address()).unwrap();
    socket.write_all(request.repeat(16).as_bytes()).unwrap();
    socket
}

#[test]
fn tenants_that_stop_reading_do_not_delay_the_listings_of_another() {
    let fixture = start();
    let secured = &fixture.secured;
    let tenants = ["a", "b", "c", "d"];
    let admins = tenants.map(|name| create_large_tenant(&fixture, name));
    let latecomer = create_large_tenant(&fixture, "late");
    let mut sockets = Vec::new();
    let mut turns = tenants.iter().cycle();
    let ((), cost) = fixture.measure(|| {
        // Listings above a tenant's guarantee are rejected for as long as the stalled clients hold the pool.
        wait::until("the pool is exhausted", || {
            sockets.push(stall(&fixture, turns.next().unwrap()));
            (0..6).all(|_| list_groups(&fixture, &latecomer) == 429)
        });
    });
    assert!(cost.peak_bytes < 2 * BUDGET_BYTES, "{cost:?}");

    for path in ["/v1/topics", "/v1/groups", &format!("/v1/groups/{GROUP}")] {
        let mut http = secured.http(0, &fixture.admin());
        let response = http.request("GET", path, b"").unwrap();
        assert_eq!(response.status, 200, "{path}");
    }
    let mut kafka = secured.kafka(0, &fixture.admin());
    let listed = kafka.request(&ListGroupsRequest::default(), 5).unwrap();
    assert_eq!(listed.groups.len(), 1);
    let page = secured.get("late", "/v1/groups?page_size=2");
    assert_eq!(page["groups"].as_array().unwrap().len(), 2);

    drop(sockets);
    wait::until("the pool is released", || {
        list_groups(&fixture, &admins[0]) == 200
    });
}
