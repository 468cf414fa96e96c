//! Runs: several consecutive messages of an ordered key in one lease.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use corelog_client::core::{Message, Nack};
use corelog_client::transport::{Runtime, Worker};
use corelog_harness::wait;
use corelog_steps::delivery::kafka::{ACCEPT, Member, RELEASE, acquired, partition, range};
use corelog_steps::delivery::native_client::{consumer, fill, sleep, until};
use corelog_steps::delivery::{LONG_LEASE_MS, payloads};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use super::Fixture;
use crate::runtimes::on_both_runtimes;

#[test]
fn http_worker_opts_in_and_a_failure_returns_the_rest() {
    let fixture = Fixture::standalone();
    fill(&fixture, "jobs", 1, 1, 6);
    let body = json!({ "topic": "jobs", "lease_ms": LONG_LEASE_MS, "max_run_length": 3, "max_wait_ms": 500 });
    let fetch = || -> Vec<Value> {
        wait::for_value("messages are leased", || {
            Some(fixture.fetch("jobs", body.clone())).filter(|messages| !messages.is_empty())
        })
    };
    let run = fetch();
    assert_eq!(payloads(&run), ["0", "1", "2"]);
    fixture.ack("jobs", &run[..1]);
    fixture.nack("jobs", &run[1..2], "transient", "failed");
    let retry = fetch();
    assert_eq!(payloads(&retry), ["1"]);
    fixture.ack("jobs", &retry);
    let run = fetch();
    assert_eq!(payloads(&run), ["2", "3", "4"]);
    assert_eq!(run[0]["attempt"], 1);

    let invalid = json!({ "topic": "jobs", "lease_ms": 1_000, "max_run_length": 0 });
    let (status, _) = fixture.request("POST", "/v1/groups/jobs/messages:fetch", &invalid);
    assert_eq!(status, 400);
}

#[test]
fn kafka_group_opts_in_and_its_session_survives_returned_records() {
    let fixture = Fixture::standalone();
    fill(&fixture, "jobs", 1, 2, 4);
    let settings = json!({ "settings": { "corelog.run.max.length": "2" } });
    fixture.call("PATCH", "/v1/groups/jobs/settings", &settings);
    let mut member = Member::new(fixture.broker().kafka().unwrap(), "jobs");
    assert_eq!(member.acquire(4), [(0, 1), (1, 1), (2, 1), (3, 1)]);
    // Offset 2 follows the failed one. Its acceptance is rejected, and those of the other key are not.
    assert_eq!(
        member.acknowledge(&[range(0, 3, &[RELEASE, ACCEPT, ACCEPT, ACCEPT])]),
        ErrorCode::INVALID_RECORD_STATE
    );
    assert_eq!(member.acquire(1), [(0, 2)]);
    assert_eq!(
        member.acknowledge(&[range(0, 0, &[ACCEPT])]),
        ErrorCode::NONE
    );
    fixture.publish("jobs", &[("0", "4")]);
    wait::until("the last message is read", || {
        member.position() == Some((2, 2))
    });
    assert_eq!(member.acquire(2), [(2, 1), (4, 1)]);
    assert_eq!(
        member.acknowledge(&[range(2, 2, &[RELEASE]), range(4, 4, &[RELEASE])]),
        ErrorCode::NONE
    );
    assert_eq!(member.acquire(1), [(2, 2)]);
    let next = partition(member.fetch(2, &[range(2, 2, &[ACCEPT])]));
    assert_eq!(next.acknowledge_error_code, ErrorCode::NONE);
    assert!(acquired(&next) == [(4, 1)] || member.acquire(1) == [(4, 1)]);
}

on_both_runtimes!(worker_keeps_the_order_of_runs_through_failures());
async fn worker_keeps_the_order_of_runs_through_failures<R: Runtime>() {
    const KEYS: usize = 3;
    const MESSAGES: usize = 900;
    let fixture = Fixture::standalone();
    fill(&fixture, "jobs", 2, KEYS, MESSAGES);
    let running = &RefCell::new(BTreeSet::new());
    let done = &RefCell::new(BTreeMap::<usize, Vec<usize>>::new());
    let handler = |message: Message| async move {
        let value = message.value.unwrap();
        let number: usize = str::from_utf8(&value).unwrap().parse().unwrap();
        let key = number % KEYS;
        let is_alone = running.borrow_mut().insert(key);
        if number.is_multiple_of(10) {
            sleep::<R>(1).await;
        }
        running.borrow_mut().remove(&key);
        if number % 100 == 50 && message.attempt == 1 {
            return Err(Nack::transient("failed"));
        }
        if is_alone {
            done.borrow_mut().entry(key).or_default().push(number);
        }
        Ok(())
    };
    let is_finished = || done.borrow().values().map(Vec::len).sum::<usize>() == MESSAGES;
    let counts = Worker::new(consumer::<R>(&fixture, "jobs", LONG_LEASE_MS).await, 8)
        .run(handler, until::<R>(is_finished))
        .await
        .unwrap();
    assert_eq!((counts.acked, counts.nacked, counts.lost), (900, 9, 0));
    for (key, numbers) in done.take() {
        assert_eq!(numbers, Vec::from_iter((key..MESSAGES).step_by(KEYS)));
    }
}
