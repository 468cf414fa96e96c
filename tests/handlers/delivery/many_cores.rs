//! A waiting share fetch asks only the cores that may have messages.

use std::time::Instant;

use corelog_fixture::{Broker, Cluster};
use corelog_harness::wait;
use corelog_steps::delivery::{LONG_LEASE_MS, payloads};
use serde_json::{Value, json};

use super::Fixture;

const CORES: usize = 4;
const PARTITIONS: usize = 3 * CORES;

/// A worker with one connection, so that the same core serves all its fetches.
struct Worker(corelog_harness::http::Connection);

impl Worker {
    fn lease_one(&mut self) -> Vec<Value> {
        let request = json!({ "topic": "jobs", "lease_ms": LONG_LEASE_MS, "max_messages": 1, "max_wait_ms": 20_000 });
        let response = self.0.post("/v1/groups/workers/messages:fetch", &request);
        response.unwrap()["messages"].as_array().unwrap().clone()
    }
}

fn publish(fixture: &Fixture, partition: usize, payload: &str) {
    fixture.publish_json(
        "jobs",
        json!([{ "partition": partition, "payload": payload }]),
    );
}

/// Returns once every retry log has served a message.
fn start(cluster: Cluster) -> (Fixture, Worker) {
    let fixture = Fixture { cluster };
    fixture.create_topic("jobs", PARTITIONS, json!({}));
    (0..PARTITIONS).for_each(|partition| publish(&fixture, partition, "first"));
    fixture.ack("workers", &fixture.lease("workers", "jobs", PARTITIONS));
    let worker = Worker(fixture.broker().http().unwrap());
    (fixture, worker)
}

#[test]
fn share_fetch_of_one_message_asks_few_cores() {
    const FETCHES: usize = 2 * PARTITIONS;
    let (fixture, mut worker) = start(Cluster::start_zones_with(|options| options.cores = CORES));
    let requests = || {
        fixture
            .broker()
            .counter("corelog_share_core_requests_total")
            .unwrap() as usize
    };
    let before = requests();
    let started_at = Instant::now();
    for number in 0..FETCHES {
        publish(&fixture, number % PARTITIONS, "next");
        assert_eq!(payloads(&worker.lease_one()), ["next"]);
    }
    // The previous core gets a probe and a watch, and the current one a probe and a lease request.
    // All cores get a probe and a watch at first, and then every five seconds.
    let renewals = 2 + started_at.elapsed().as_secs() as usize / 5;
    let sent = requests() - before;
    assert!(
        sent <= 4 * FETCHES + renewals * 2 * PARTITIONS,
        "{sent} requests"
    );
}

#[test]
fn backlog_on_one_core_does_not_starve_a_watched_core() {
    const BACKLOG: usize = 900;
    // In a cluster, a failover could repeat a publish, or lose the response that has the lease of the late message.
    let broker = Broker::start_with(|options| options.cores = CORES);
    let (fixture, mut worker) = start(Cluster::of_one(broker));
    let topic = fixture.get("/v1/topics/jobs");
    let core = |index: usize| &topic["partition_states"][index]["replicas"][0]["core"];
    let watched = (1..PARTITIONS).find(|index| core(*index) != core(0));
    let message = json!({ "partition": 0, "payload": "backlog" });
    fixture.publish_json("jobs", json!(vec![message; BACKLOG]));
    assert_eq!(payloads(&worker.lease_one()), ["backlog"]);
    publish(&fixture, watched.unwrap(), "late");
    // Any number of fetches can complete before a slow core reports its message, so the backlog must not run out.
    wait::until("the late message is leased", || {
        publish(&fixture, 0, "backlog");
        payloads(&worker.lease_one()) == ["late"]
    });
}

/// The worker's broker has a backlog, and broker 3 gets a message.
fn serve_another_broker_during_a_backlog(cluster: Cluster) {
    let (fixture, mut worker) = start(cluster);
    // A retry log is led by the core that leads its source.
    let led_by = |broker: u64| {
        wait::for_value("the broker leads a partition", || {
            let topic = fixture.get("/v1/topics/jobs");
            let is_leader =
                |replica: &Value| replica["role"] == "leader" && replica["broker"] == broker;
            let mut states = topic["partition_states"].as_array()?.iter();
            states.position(|state| state["replicas"].as_array().unwrap().iter().any(is_leader))
        })
    };
    let near = led_by(1);
    let other = led_by(3);
    let message = json!({ "partition": near, "payload": "backlog" });
    fixture.publish_json("jobs", json!(vec![message; 100]));
    // The other cores are watched from now on.
    worker.lease_one();
    wait::until("a late message is leased", || {
        // A failover can lose the response that has a lease, so one late message would not suffice.
        publish(&fixture, other, "late");
        publish(&fixture, near, "backlog");
        payloads(&worker.lease_one()) == ["late"]
    });
}

#[test]
fn backlog_does_not_starve_a_watched_core_of_another_broker() {
    let cluster = Cluster::start_zones_with(|options| options.cores = CORES);
    serve_another_broker_during_a_backlog(cluster);
}

#[test]
fn backlog_does_not_starve_a_distant_broker() {
    // A fetch of three cores does not rely on watches.
    for cores in [1, 2] {
        let (_links, cluster) =
            Cluster::start_with_distant_zone(400, |options| options.cores = cores);
        serve_another_broker_during_a_backlog(cluster);
    }
}
