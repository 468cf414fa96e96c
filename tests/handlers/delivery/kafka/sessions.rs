//! The guarantees of share sessions that go beyond KIP-932, and requests with receipts.

use std::sync::atomic::{AtomicBool, Ordering};

use corelog_fixture::{Broker, Cluster};
use corelog_harness::{wait, zones};
use corelog_steps::delivery::LONG_LEASE_MS;
use corelog_steps::delivery::kafka::{ACCEPT, Member, RELEASE, acquired, partition, range};
use corelog_steps::message;
use corelog_wire::*;
use serde_json::json;

use crate::delivery::Fixture;
use crate::security::Setup;

fn set_lease(fixture: &Fixture, group: &str, lease_ms: u64) {
    let settings = json!({ "settings": { "share.record.lock.duration.ms": lease_ms.to_string() } });
    fixture.call("PATCH", &format!("/v1/groups/{group}/settings"), &settings);
}

/// Creates a topic with two records, and connects two members to its leader.
fn members(fixture: &Fixture, name: &'static str, contract: &str) -> [Member; 2] {
    set_lease(fixture, name, LONG_LEASE_MS);
    fixture.create_topic(
        name,
        1,
        json!({ "corelog.order": contract, "corelog.retry.backoff.ms": "1" }),
    );
    let leader = wait::for_value("a leader", || {
        zones::leader(&fixture.cluster.addresses(), name, 0)
    });
    let mut members = [(); 2].map(|()| {
        Member::new(
            corelog_harness::kafka::Connection::open(&leader).unwrap(),
            name,
        )
    });
    members[0].publish(2);
    members
}

#[test]
fn late_acknowledgment_does_not_settle_a_redelivery() {
    let fixture = Fixture::standalone();
    let first = [range(0, 0, &[ACCEPT])];
    let [mut member, _] = members(&fixture, "expired", "partition");
    set_lease(&fixture, "expired", 100);
    assert_eq!(member.acquire(1), [(0, 1)]);
    set_lease(&fixture, "expired", LONG_LEASE_MS);
    wait::until("the session is closed", || {
        let response = member.fetch(1, &[]);
        response.error_code == ErrorCode::SHARE_SESSION_NOT_FOUND || {
            assert_eq!(acquired(&partition(response)), []);
            false
        }
    });
    assert_eq!(
        member.acknowledge(&first),
        ErrorCode::SHARE_SESSION_NOT_FOUND
    );
    member.epoch = 0;
    assert_eq!(member.acquire(1), [(0, 2)]);

    // After a reset, the record is available while the session still considers its lease valid.
    let [mut member, _] = members(&fixture, "reset", "partition");
    assert_eq!(member.acquire(1), [(0, 1)]);
    assert_eq!([-1, 3, 0].map(|offset| member.reset(offset).0), [1, 1, 0]);
    assert_eq!(acquired(&partition(member.fetch(1, &[]))), []);
    assert_eq!(member.acknowledge(&first), ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(member.acquire(1), [(0, 1)]);
}

#[test]
fn acknowledgment_and_next_lease_share_a_write() {
    const FETCHES: i64 = 100;
    const ROUNDS_MAX: i64 = 10;
    let broker = Broker::start_with(|options| options.cores = 1);
    let cluster = Cluster {
        clock: broker.clock,
        brokers: vec![broker],
    };
    let fixture = Fixture { cluster };
    let [mut member, _] = members(&fixture, "jobs", "none");
    member.publish((FETCHES * ROUNDS_MAX) as usize);
    assert_eq!(member.acquire(1), [(0, 1)]);
    let mut http = fixture.broker().http().unwrap();
    let mut writes = || http.counter("corelog_disk_writes_total").unwrap() as i64;
    // Writes are shared only while no other tenant is active. New connections count as another tenant for a moment, and
    // the broker may notice that activity only after the clock has advanced.
    let mut counts = Vec::new();
    for round in 0..ROUNDS_MAX {
        let before = writes();
        fixture
            .cluster
            .clock
            .advance(std::time::Duration::from_secs(1));
        for offset in round * FETCHES..(round + 1) * FETCHES {
            let fetched = partition(member.fetch(1, &[range(offset, offset, &[ACCEPT])]));
            assert_eq!(fetched.acknowledge_error_code, ErrorCode::NONE);
            assert_eq!(acquired(&fetched), [(offset + 1, 1)]);
        }
        let written = writes() - before;
        if written < FETCHES * 3 / 2 {
            return;
        }
        counts.push(written);
    }
    panic!("writes of each round: {counts:?}");
}

#[test]
fn session_belongs_to_its_connection() {
    let fixture = Fixture::standalone();
    let [mut owner, mut other] = members(&fixture, "unordered", "none");
    assert_eq!(owner.acquire(1), [(0, 1)]);
    other.epoch = owner.epoch;
    assert_eq!(
        other.acknowledge(&[range(0, 0, &[ACCEPT])]),
        ErrorCode::SHARE_SESSION_NOT_FOUND
    );
    other.epoch = 0;
    assert_eq!(other.acquire(1), [(1, 1)]);
    assert_eq!(
        other.acknowledge(&[range(0, i64::MAX, &[ACCEPT])]),
        ErrorCode::INVALID_RECORD_STATE
    );
    drop(owner);
    assert_eq!(other.acquire(1), [(0, 2)]);

    // A disconnected worker may still be processing its record.
    let [mut owner, mut other] = members(&fixture, "ordered", "partition");
    assert_eq!(owner.acquire(1), [(0, 1)]);
    drop(owner);
    for number in 0..9 {
        let response = other.call(&ShareFetchRequest {
            member_id: number.to_string().into(),
            ..other.fetch_request(1, &[])
        });
        match number {
            8 => assert_eq!(response.error_code, ErrorCode::SHARE_SESSION_LIMIT_REACHED),
            _ => assert_eq!(acquired(&partition(response)), []),
        }
    }
}

#[test]
fn default_acquire_mode_completes_a_nearly_complete_batch() {
    let fixture = Fixture::standalone();
    let [mut member, _] = members(&fixture, "jobs", "none");
    member.acquire(2);
    for (mode, batch, expected) in [(0, 10, 10), (0, 11, 8), (1, 10, 8)] {
        member.publish(batch);
        let leased = wait::for_value("records are acquired", || {
            let request = ShareFetchRequest {
                share_acquire_mode: mode,
                ..member.fetch_request(8, &[])
            };
            member.epoch += 1;
            Some(acquired(&partition(member.call(&request))).len()).filter(|count| *count > 0)
        });
        assert_eq!(leased, expected);
        if leased < batch {
            member.acquire(batch - leased);
        }
    }
}

#[test]
fn fetch_of_zero_bytes_acknowledges_and_acquires_nothing() {
    let fixture = Fixture::standalone();
    let [mut member, _] = members(&fixture, "jobs", "partition");
    assert_eq!(member.acquire(1), [(0, 1)]);
    let request = ShareFetchRequest {
        max_bytes: 0,
        ..member.fetch_request(8, &[range(0, 0, &[AcknowledgementBatch::ACCEPT])])
    };
    member.epoch += 1;
    let data = partition(member.call(&request));
    assert_eq!(data.acknowledge_error_code, ErrorCode::NONE);
    assert_eq!(acquired(&data), []);
    assert_eq!(member.acquire(1), [(1, 1)]);
}

#[test]
fn gap_for_a_real_record_releases_it() {
    let fixture = Fixture::standalone();
    let [mut member, _] = members(&fixture, "jobs", "partition");
    assert_eq!(member.acquire(1), [(0, 1)]);
    assert_eq!(
        member.acknowledge(&[range(0, 0, &[AcknowledgementBatch::GAP])]),
        ErrorCode::NONE
    );
    assert_eq!(member.acquire(1), [(0, 2)]);
}

#[test]
fn heartbeat_fixes_the_start_offset_and_checks_the_group_type() {
    let fixture = Fixture::standalone();
    let [mut member, _] = members(&fixture, "jobs", "none");
    let latest = json!({ "settings": { "share.auto.offset.reset": "latest" } });
    fixture.call("PATCH", "/v1/groups/jobs/settings", &latest);
    member.join();
    member.publish(1);
    assert_eq!(member.acquire(1), [(2, 1)]);

    // The heartbeat of the native client leaves the start position to its fetch, and a topic that
    // cannot be subscribed does not fail the others.
    for (name, other, skip_subscribe) in [
        ("native", "native", true),
        ("mixed", "__consumer_offsets", false),
    ] {
        let [mut member, _] = members(&fixture, name, "none");
        let request = ShareGroupHeartbeatRequest {
            group_id: name.into(),
            member_id: "member".into(),
            subscribed_topic_names: Some(vec![name.into(), other.into()]),
            skip_subscribe,
            ..Default::default()
        };
        wait::until("the member joins", || {
            member.call(&request).error_code.is_none()
        });
        assert_eq!(member.position().is_none(), skip_subscribe);
    }

    let [mut member, _] = members(&fixture, "classic", "none");
    member
        .connection
        .commit("classic", "classic", 0, 1)
        .unwrap();
    assert_eq!(
        member.heartbeat(0).error_code,
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL
    );
    assert_eq!(
        [member.fetch(1, &[]).error_code, member.reset(0)],
        [ErrorCode::GROUP_ID_NOT_FOUND; 2]
    );
    assert_eq!(member.position(), None);
    assert_eq!(
        member
            .connection
            .committed("classic", "classic", 0)
            .unwrap(),
        1
    );
}

/// A client therefore need not look for the coordinator when that moves.
#[test]
fn every_broker_accepts_the_heartbeats_of_a_member() {
    let fixture = Fixture::zones();
    members(&fixture, "jobs", "key");
    let mut epoch = 0;
    for broker in &fixture.cluster.brokers {
        let response = Member::new(broker.kafka().unwrap(), "jobs").heartbeat(epoch);
        assert_eq!(response.error_code, ErrorCode::NONE);
        epoch = response.member_epoch;
    }
}

#[test]
fn each_receipt_has_its_own_result() {
    let fixture = Fixture::standalone();
    let [mut member, mut other] = members(&fixture, "jobs", "none");
    let probe = ShareFetchRequest {
        probe: true,
        ..member.fetch_request(1, &[])
    };
    wait::until("records are available", || {
        partition(member.call(&probe)).available == 2
    });
    let leased = partition(member.call(&ShareFetchRequest {
        use_receipts: true,
        ..member.fetch_request(1, &[])
    }));
    assert_eq!(acquired(&leased), [(0, 1)]);
    let valid = AcknowledgementBatch {
        receipt: leased.receipt.clone(),
        ..range(0, 0, &[RELEASE])
    };
    let mut forged = leased.receipt.to_vec();
    forged[35] ^= 1;
    let topics = other.topics(&[
        AcknowledgementBatch {
            receipt: forged.into(),
            ..valid.clone()
        },
        AcknowledgementBatch {
            delay_ms: i64::MAX,
            ..valid.clone()
        },
        AcknowledgementBatch {
            last_offset: 1,
            ..valid.clone()
        },
        valid.clone(),
        valid,
    ]);
    let response = other.call(&message!(ShareAcknowledgeRequest {
        group_id: "jobs",
        use_receipts: true,
        topics: topics
    }));
    assert_eq!(
        response.responses[0].partitions[0].batch_error_codes,
        [42, 87, 121, 0, 0].map(ErrorCode)
    );
    assert_eq!(other.acquire(2), [(0, 2), (1, 1)]);
}

#[test]
fn former_leader_redirects_a_session_only_after_its_acknowledgments() {
    let fixture = Fixture::zones();
    let [mut member, _] = members(&fixture, "jobs", "partition");
    assert_eq!(member.acquire(1), [(0, 1)]);
    let addresses = fixture.cluster.addresses();
    let leader = wait::for_value("a leader", || zones::leader(&addresses, "jobs", 0));
    let next = addresses
        .iter()
        .position(|address| *address != leader)
        .unwrap();
    fixture.cluster.move_leader("jobs", 0, next);
    let mut successor = Member::new(fixture.cluster.brokers[next].kafka().unwrap(), "jobs");
    assert_eq!(acquired(&partition(successor.fetch(1, &[]))), []);
    // A client discards its acknowledgments once it knows the new leader.
    assert_eq!(partition(member.fetch(1, &[])).error_code, ErrorCode::NONE);
    wait::until("the record is acknowledged", || {
        member.acknowledge(&[range(0, 0, &[ACCEPT])]).is_none()
    });
    let response = wait::for_value("a leader hint", || {
        Some(member.fetch(1, &[])).filter(|response| !response.node_endpoints.is_empty())
    });
    assert!(addresses[next].ends_with(&format!(":{}", response.node_endpoints[0].port)));
    let data = partition(response);
    assert_eq!(
        (data.error_code, data.current_leader.leader_id),
        (ErrorCode::NOT_LEADER_OR_FOLLOWER, next as i32 + 1)
    );
    assert_eq!(successor.acquire(1), [(1, 1)]);
}

/// A member on a new connection to the broker at `index`, which takes it for librdkafka.
fn librdkafka(fixture: &Fixture, index: usize, name: &'static str) -> Member {
    let mut member = Member::new(fixture.cluster.brokers[index].kafka().unwrap(), name);
    let identify = ApiVersionsRequest {
        client_software_name: "librdkafka".into(),
        client_software_version: "1".into(),
    };
    member.connection.request(&identify, 3).unwrap();
    member
}

#[test]
fn new_leader_ends_the_leases_that_librdkafka_has_abandoned() {
    let fixture = Fixture::zones();
    members(&fixture, "jobs", "partition");
    fixture.cluster.move_leader("jobs", 0, 0);
    let mut member = librdkafka(&fixture, 0, "jobs");
    assert_eq!(member.acquire(1), [(0, 1)]);
    fixture.cluster.move_leader("jobs", 0, 1);

    let mut other = librdkafka(&fixture, 1, "jobs");
    let request = ShareFetchRequest {
        member_id: "other".into(),
        ..other.fetch_request(1, &[])
    };
    assert_eq!(acquired(&partition(other.call(&request))), []);
    let mut moved = librdkafka(&fixture, 1, "jobs");
    assert_eq!(moved.acquire(1), [(0, 2)]);
    assert_eq!(acquired(&partition(moved.fetch(1, &[]))), []);
    assert_eq!(
        moved.acknowledge(&[range(0, 0, &[ACCEPT])]),
        ErrorCode::NONE
    );
}

#[test]
fn disconnect_of_librdkafka_releases_only_the_records_of_that_connection() {
    let fixture = Fixture::standalone();
    let [mut other, _] = members(&fixture, "jobs", "none");
    let mut half_open = librdkafka(&fixture, 0, "jobs");
    assert_eq!(half_open.acquire(1), [(0, 1)]);
    let mut successor = librdkafka(&fixture, 0, "jobs");
    assert_eq!(successor.acquire(2), [(0, 2), (1, 1)]);
    other.publish(1);
    assert_eq!(half_open.acquire(1), [(2, 1)]);

    drop(half_open);
    assert_eq!(other.acquire(1), [(2, 2)]);
    assert_eq!(
        successor.acknowledge(&[range(0, 1, &[ACCEPT])]),
        ErrorCode::NONE
    );
}

#[test]
fn stopping_broker_waits_for_a_consumer_that_renews() {
    stop_during_a_job(1, |_| {});
}

/// The exit would make the client refresh its metadata, and discard its records.
#[test]
fn stopping_broker_waits_for_a_consumer_of_another_former_leader() {
    stop_during_a_job(0, |cluster| cluster.move_leader("jobs", 0, 2));
}

/// Stops the broker at index 1 while a member processes a record from the broker at `index`.
fn stop_during_a_job(index: usize, before_stop: fn(&Cluster)) {
    let mut fixture = Fixture::zones();
    members(&fixture, "jobs", "partition");
    fixture.cluster.wait_fully_replicated();
    fixture.cluster.move_leader("jobs", 0, index);
    let mut member = Member::new(fixture.cluster.brokers[index].kafka().unwrap(), "jobs");
    assert_eq!(member.acquire(1), [(0, 1)]);
    before_stop(&fixture.cluster);
    let addresses = fixture.cluster.addresses();
    let has_stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            wait::until("the leader moves", || {
                zones::leader(&addresses, "jobs", 0)
                    .is_some_and(|leader| leader != addresses[index])
            });
            // Without the session, the broker would exit after half a second.
            for _ in 0..10 {
                std::thread::sleep(std::time::Duration::from_millis(150));
                let code = member.acknowledge(&[range(0, 0, &[AcknowledgementBatch::RENEW])]);
                assert!(code.is_none() || code.is_retriable(), "{code}");
            }
            assert!(!has_stopped.load(Ordering::Relaxed));
            wait::until("the record is acknowledged", || {
                member.acknowledge(&[range(0, 0, &[ACCEPT])]).is_none()
            });
        });
        fixture.cluster.brokers[1].hand_over();
        has_stopped.store(true, Ordering::Relaxed);
        fixture.cluster.brokers[1].restart();
    });
    assert_eq!(fixture.lease("jobs", "jobs", 1)[0]["offset"], 1);
}

#[test]
fn long_poll_ends_while_another_broker_has_messages_for_the_member() {
    let fixture = Fixture::zones();
    fixture.create_topic("jobs", 2, json!({}));
    fixture.cluster.spread_leaders("jobs", 2);
    let mut member = librdkafka(&fixture, 0, "jobs");
    let mut fetch = |max_wait_ms| {
        let request = ShareFetchRequest {
            max_wait_ms,
            ..member.fetch_request(1, &[])
        };
        member.epoch += 1;
        acquired(&partition(member.call(&request)))
    };
    assert_eq!(fetch(200), []);
    fixture.publish_json("jobs", json!([{ "partition": 1, "payload": "elsewhere" }]));
    // This wait is longer than the connection's timeout.
    assert_eq!(fetch(i32::MAX), []);

    // The member's own partitions come first.
    fixture.publish_json("jobs", json!([{ "partition": 0, "payload": "here" }]));
    assert_eq!(member.acquire(1), [(0, 1)]);
}

/// Fetches up to 100 records with `acknowledgments`, and works on them for `seconds`. Returns their acknowledgments, one for
/// each record.
fn process(
    fixture: &Fixture,
    member: &mut Member,
    mut acknowledgments: Vec<AcknowledgementBatch>,
    seconds: u64,
) -> Vec<AcknowledgementBatch> {
    let records = wait::for_value("records are acquired", || {
        let response = member.fetch(100, &std::mem::take(&mut acknowledgments));
        Some(acquired(&partition(response))).filter(|all| !all.is_empty())
    });
    let duration = std::time::Duration::from_secs(seconds);
    fixture.cluster.clock.advance(duration);
    let accept = |(offset, _)| range(offset, offset, &[ACCEPT]);
    records.into_iter().map(accept).collect()
}

/// A member of a group with a backlog and a lease of 40 seconds.
fn member_with_backlog(fixture: &Fixture) -> Member {
    let [mut member, _] = members(fixture, "jobs", "none");
    member.publish(900);
    set_lease(fixture, "jobs", 40_000);
    member
}

#[test]
fn fetches_shrink_only_after_an_expiry_and_grow_again() {
    let fixture = Fixture::standalone();
    let mut member = member_with_backlog(&fixture);
    let mut acknowledgments = Vec::new();
    let sizes = [30, 30, 50, 0, 0, 0].map(|seconds| {
        let previous = std::mem::take(&mut acknowledgments);
        acknowledgments = process(&fixture, &mut member, previous, seconds);
        acknowledgments.len()
    });
    assert!(
        sizes[..3] == [100; 3] && sizes[3] <= 20 && sizes[4..].is_sorted() && sizes[5] > 80,
        "{sizes:?}"
    );
}

/// Clients close a connection that is idle while the application works through a fetch.
#[test]
fn member_that_reconnects_to_its_core_after_an_expiry_gets_a_small_fetch() {
    let broker = Broker::start_with(|options| options.cores = 1);
    let cluster = Cluster {
        clock: broker.clock,
        brokers: vec![broker],
    };
    let fixture = Fixture { cluster };
    let mut member = member_with_backlog(&fixture);
    assert_eq!(process(&fixture, &mut member, Vec::new(), 0).len(), 100);
    drop(member);
    // The records of an unordered topic are released once the broker has seen the disconnect.
    wait::until("the records are released", || {
        let messages = fixture.poll("jobs", "jobs", 100);
        messages.iter().any(|message| message["attempt"] == 2)
    });
    let duration = std::time::Duration::from_secs(50);
    fixture.cluster.clock.advance(duration);
    let mut member = Member::new(fixture.broker().kafka().unwrap(), "jobs");
    member.publish(100);
    assert_eq!(process(&fixture, &mut member, Vec::new(), 0).len(), 1);
}

#[test]
fn partition_is_acknowledged_in_one_entry_of_a_request() {
    let fixture = Fixture::standalone();
    let [mut member, _] = members(&fixture, "jobs", "none");
    member.acquire(2);
    let entries = [0, 1].map(|offset| member.topics(&[range(offset, offset, &[ACCEPT])]));
    let response = member.call(&ShareFetchRequest {
        topics: entries.concat(),
        ..member.fetch_request(0, &[])
    });
    member.epoch += 1;
    assert_eq!(
        partition(response).acknowledge_error_code,
        ErrorCode::INVALID_REQUEST
    );
    assert_eq!(
        member.acknowledge(&[range(1, 1, &[ACCEPT])]),
        ErrorCode::NONE
    );
}

#[test]
fn throttled_member_acquires_nothing_but_can_acknowledge() {
    let secured = Setup::standalone().start();
    secured.create_tenant("shop");
    let access = secured.create_user("shop", "worker", "admin");
    secured.create_topic("worker", "jobs", 1);
    let mut member = Member::new(secured.kafka(0, &access), "jobs");
    member.publish(900);
    assert_eq!(member.acquire(2), [(0, 1), (1, 1)]);
    secured.set_quotas("shop", &json!({ "egress_bytes_per_s": 1_024 }));
    // One large batch puts the tenant in debt for minutes.
    assert!(
        !secured
            .kafka(0, &access)
            .fetch("jobs", 0, 0)
            .unwrap()
            .records
            .is_empty()
    );
    wait::until("the member is throttled", || {
        member.fetch(100, &[]).throttle_time_ms > 0
    });
    let data = partition(member.fetch(100, &[range(0, 0, &[ACCEPT])]));
    assert_eq!(
        (data.acknowledge_error_code, acquired(&data)),
        (ErrorCode::NONE, vec![])
    );
    assert_eq!(
        member.acknowledge(&[range(1, 1, &[ACCEPT])]),
        ErrorCode::NONE
    );
    assert_eq!(member.position(), Some((2, 898)));
}
