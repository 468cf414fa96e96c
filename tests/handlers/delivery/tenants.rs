//! Quotas and access control for the workers of a share group.

use std::sync::atomic::{AtomicUsize, Ordering};

use corelog_harness::wait;
use corelog_steps::delivery::{LONG_LEASE_MS, receipts};
use corelog_steps::security::OPERATOR;
use serde_json::{Value, json};

use crate::security::{Secured, Setup};

fn start(setup: Setup) -> Secured {
    let secured = setup.start();
    secured.create_tenant("shop");
    secured.create_user("shop", "owner", "admin");
    secured.create_topic("owner", "jobs", 1);
    secured
}

fn post(secured: &Secured, user: &str, verb: &str, body: &Value) -> (u16, Value) {
    let resource = if verb == "publish" {
        "topics/jobs"
    } else {
        "groups/workers"
    };
    let path = format!("/v1/{resource}/messages:{verb}");
    wait::for_value(&path, || {
        let response = secured.request(0, &secured.user(user), "POST", &path, body);
        (response.status != 503).then(|| (response.status, response.json().unwrap()))
    })
}

fn publish(secured: &Secured, count: usize) -> u16 {
    let messages = vec![json!({ "payload": "x".repeat(10_000) }); count];
    post(
        secured,
        "owner",
        "publish",
        &json!({ "messages": messages }),
    )
    .0
}

fn lease(secured: &Secured, user: &str, count: usize, wait_ms: u64) -> (u16, Vec<Value>) {
    let body = json!({ "topic": "jobs", "lease_ms": LONG_LEASE_MS, "max_messages": count, "max_wait_ms": wait_ms });
    let (status, response) = post(secured, user, "fetch", &body);
    (
        status,
        response["messages"].as_array().cloned().unwrap_or_default(),
    )
}

#[test]
fn quotas_restrict_fetches_but_not_settlements() {
    let secured = start(Setup::standalone());
    let clock = secured.cluster.clock;
    assert_eq!(publish(&secured, 50), 200);
    let (_, leased) = lease(&secured, "owner", 3, 20_000);
    secured.set_quotas(
        "shop",
        &json!({ "egress_bytes_per_s": 1_024, "stored_bytes": 1 }),
    );
    clock.advance_until("fetches are throttled", || {
        lease(&secured, "owner", 1, 0).0 == 429
    });
    clock.advance_until("publishes are rejected", || publish(&secured, 1) != 200);
    let mut held = secured.http(0, &secured.user("owner"));
    assert_eq!(held.request("GET", "/v1/whoami", b"").unwrap().status, 200);
    secured.set_quotas("shop", &json!({ "connections": 1, "in_flight_requests": 1, "request_cpu_percent": 1, "ingress_messages_per_s": 1 }));
    clock.advance_until("other requests are rejected", || {
        secured
            .request(0, &secured.user("owner"), "GET", "/v1/topics", &Value::Null)
            .status
            == 429
    });
    for (verb, body) in [
        (
            "extend",
            json!({ "receipts": receipts(&leased), "lease_ms": LONG_LEASE_MS }),
        ),
        ("ack", json!({ "receipts": receipts(&leased[..1]) })),
        ("nack", json!({ "receipts": receipts(&leased[1..2]) })),
        (
            "nack",
            json!({ "receipts": receipts(&leased[2..]), "error_class": "permanent" }),
        ),
    ] {
        let (_, response) = post(&secured, "owner", verb, &body);
        assert_eq!(response["failed"], 0, "{verb}: {response}");
    }
}

#[test]
fn nack_above_the_storage_quota_is_pending_and_retried_later() {
    // About twice the copies that a retry log may have above the quota.
    const COUNT: usize = 200;
    // With one core, the retry log has every usage report that a response shows.
    let secured = start(Setup::standalone().cores(1));
    let clock = secured.cluster.clock;
    for _ in 0..COUNT / 50 {
        assert_eq!(publish(&secured, 50), 200);
    }
    let mut leased = Vec::new();
    wait::until("all messages are leased", || {
        leased.extend(lease(&secured, "owner", COUNT, 100).1);
        leased.len() == COUNT
    });
    let nack = |messages: &[Value]| {
        let body = json!({ "receipts": receipts(messages), "delay_ms": 0 });
        post(&secured, "owner", "nack", &body).1
    };
    let used = || {
        let tenant = secured.get(OPERATOR, "/v1/tenants/shop");
        tenant["usage"]["stored_bytes"]["used"].as_u64()
    };
    let published_bytes = (COUNT * 10_000) as u64;
    clock.advance_until("the messages are reported", || {
        used() > Some(published_bytes)
    });

    // The quota reaches the retry log with the next usage report, which these copies make visible.
    secured.set_quotas("shop", &json!({ "stored_bytes": 1 }));
    let (copied, leased) = leased.split_at(20);
    let before = used().unwrap();
    nack(copied);
    clock.advance_until("the copies are reported", || {
        used() > Some(before + 100_000)
    });

    let response = nack(leased);
    let results = response["results"].as_array().unwrap().iter();
    let mut pending: Vec<&Value> = (results.zip(leased))
        .filter(|(result, _)| result["status"] == "pending")
        .map(|(_, message)| &message["offset"])
        .collect();
    assert!(!pending.is_empty() && response["failed"] == 0, "{response}");
    clock.advance_until("the nacks are counted", || {
        let metrics = secured.metrics(0);
        let mut samples = metrics.lines();
        samples.any(|line| line.starts_with("corelog_share_pending_nacks") && !line.ends_with(" 0"))
    });

    secured.set_quotas("shop", &json!({ "stored_bytes": 1 << 30 }));
    clock.advance_until("the messages are retried", || {
        for message in lease(&secured, "owner", COUNT, 100).1 {
            pending.retain(|offset| **offset != message["offset"] || message["attempt"] != 2);
        }
        pending.is_empty()
    });
}

#[test]
fn revocation_ends_a_waiting_fetch_without_losing_an_attempt() {
    let secured = start(Setup::zones());
    secured.create_user("shop", "worker", "user");
    secured.allow("shop", "worker", "read", "topic", "jobs");
    assert_eq!(lease(&secured, "worker", 1, 0).0, 403);
    secured.allow("shop", "worker", "read", "group", "workers");
    assert_eq!(lease(&secured, "worker", 1, 0).0, 200);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| lease(&secured, "worker", 1, 300_000));
        // Gives the other fetch time to start waiting.
        lease(&secured, "owner", 1, 300);
        secured.change(
            "POST",
            "/v1/tenants/shop/acls:delete",
            &json!({ "filters": [{ "resource_type": "group" }] }),
        );
        assert_eq!(publish(&secured, 1), 200);
        assert_eq!(waiting.join().unwrap(), (403, Vec::new()));
    });
    let (status, messages) = lease(&secured, "owner", 1, 20_000);
    assert!(
        !messages.is_empty(),
        "status {status}, group {}",
        secured.get("owner", "/v1/groups/workers")
    );
    assert_eq!(messages[0]["attempt"], 1);
    wait::until("the operator sees the age of another tenant's lag", || {
        (0..3).any(|broker| {
            secured
                .metrics(broker)
                .contains("corelog_group_lag_seconds{tenant=\"shop\"")
        })
    });
}

/// A broker that learns of a revocation before the leader does receives leases that it must return.
#[test]
fn revocation_returns_the_messages_of_forwarded_fetches() {
    const MESSAGES: usize = 1_000;
    const WORKERS: usize = 12;
    let secured = start(Setup::zones());
    secured.create_user("shop", "worker", "user");
    secured.allow("shop", "worker", "read", "topic", "jobs");
    let messages = json!({ "messages": vec![json!({ "payload": "x" }); MESSAGES] });
    assert_eq!(post(&secured, "owner", "publish", &messages).0, 200);
    for round in 0..8 {
        let group = format!("workers-{round}");
        let path = format!("/v1/groups/{group}/messages:fetch");
        let fetch = |broker, user, count: usize| {
            let body = json!({ "topic": "jobs", "lease_ms": LONG_LEASE_MS, "max_messages": count });
            let response = secured.request(broker, &secured.user(user), "POST", &path, &body);
            let body = response.json().unwrap();
            let messages = body["messages"].as_array().cloned().unwrap_or_default();
            assert!(messages.iter().all(|message| message["attempt"] == 1));
            (response.status, messages.len())
        };
        secured.allow("shop", "worker", "read", "group", &group);
        let delivered = AtomicUsize::new(0);
        let work = |broker| {
            loop {
                match fetch(broker, "worker", 1) {
                    (403, _) => return,
                    (_, count) => delivered.fetch_add(count, Ordering::Relaxed),
                };
            }
        };
        std::thread::scope(|scope| {
            for worker in 0..WORKERS {
                scope.spawn(move || work(worker % 3));
            }
            wait::until("the workers receive messages", || {
                delivered.load(Ordering::Relaxed) > WORKERS
            });
            let filters = json!({ "filters": [{ "resource_type": "group" }] });
            secured.change("POST", "/v1/tenants/shop/acls:delete", &filters);
        });
        let mut delivered = delivered.into_inner();
        wait::until("all other messages are available", || {
            delivered += fetch(0, "owner", MESSAGES).1;
            delivered == MESSAGES
        });
    }
}
