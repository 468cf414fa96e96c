//! Readiness, metrics, alerts, exit codes and logs of real brokers during real outages.
//!
//! Each test lists its requirements (promtool, root, FUSE) in its `#[ignore]` attribute.

mod alerts;
mod full_disks;
mod hazards;
mod series;
mod sick_brokers;

use std::process::Command;

use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::http::Connection;
use corelog_harness::message_api;
use corelog_harness::network::Network;
use corelog_harness::power_cut::{self, PowerCut};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster, partition_states};
use serde_json::{Value, json};

use crate::health::alerts::Scrape;

const TOPIC: &str = "orders";
const LEADERLESS: &str = "corelog_cluster_leaderless_partitions";

/// The status and body of a response; status 0 if the broker does not respond.
fn get(broker: &Broker, path: &str) -> (u16, String) {
    Connection::open(&broker.http_address())
        .and_then(|mut connection| connection.request("GET", path, b""))
        .map(|response| {
            (
                response.status,
                String::from_utf8_lossy(&response.body).into_owned(),
            )
        })
        .unwrap_or_default()
}

/// Runs a command against `brokers`, and returns its exit code and JSON output.
fn cli(brokers: &[&Broker], command: &str) -> (i32, Value) {
    let http: Vec<String> = brokers.iter().map(|broker| broker.http_address()).collect();
    let output = Command::new(binary().unwrap())
        .args(command.split(' '))
        .args(["--json", "--http", &http.join(",")])
        .env("CORELOG_BOOTSTRAP", brokers[0].kafka_address())
        .output()
        .unwrap();
    (
        output.status.code().unwrap(),
        serde_json::from_slice(&output.stdout).unwrap_or_default(),
    )
}

#[track_caller]
fn wait_for_metric(broker: &Broker, name: &str, expected: u64) {
    wait::for_state(
        || broker.counter(name).ok(),
        |value| *value == Some(expected),
    );
}

/// Waits until `cluster health` exits with `code` and its output contains `text`.
#[track_caller]
fn wait_for_health(broker: &Broker, code: i32, text: &str) {
    wait::for_state(
        || cli(&[broker], "cluster health"),
        |(exit, health)| *exit == code && health.to_string().contains(text),
    );
}

fn read_log(broker: &Broker) -> String {
    std::fs::read_to_string(broker.log_path()).unwrap()
}

#[track_caller]
fn wait_for_log(broker: &Broker, text: &str) {
    wait::for_state(
        || (text, read_log(broker).contains(text)),
        |(_, found)| *found,
    );
}

/// Checks the Kafka Metadata response and the HTTP API.
#[track_caller]
fn wait_for_in_sync(broker: &Broker, expected: &[usize]) {
    let matches = |ids: &Vec<Value>| {
        ids.len() == expected.len() && expected.iter().all(|index| ids.contains(&json!(index + 1)))
    };
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let from_kafka = || {
        let metadata = broker.kafka().and_then(|mut kafka| kafka.metadata());
        let topics = metadata.unwrap_or_default().topics;
        let topic = topics
            .iter()
            .find(|topic| topic.name.as_deref() == Some(TOPIC));
        let partitions = topic.iter().flat_map(|topic| &topic.partitions);
        partitions
            .flat_map(|partition| &partition.isr_nodes)
            .map(|id| json!(id))
            .collect()
    };
    wait::for_state(from_kafka, matches);
    let from_http = || {
        let states = partition_states(broker, TOPIC).unwrap_or_default();
        let replicas = states.iter().flat_map(|state| list(&state["replicas"]));
        replicas
            .filter(|replica| replica["in_sync"] == true)
            .map(|replica| replica["broker"].clone())
            .collect()
    };
    wait::for_state(from_http, matches);
}

fn wait_until_healthy(zones: &TestCluster) {
    for broker in &zones.brokers {
        wait_for_metric(broker, "corelog_quorum_reachable_voters", 3);
        wait_for_health(broker, 0, "healthy");
    }
}

/// Starts three brokers with one partition that holds a record, and scrapes them once they are healthy.
fn start(configure: impl Fn(usize, &mut BrokerSpec)) -> (TestCluster, Scrape) {
    let mut specs = ["a", "b", "c"].map(BrokerSpec::in_zone);
    for (index, spec) in specs.iter_mut().enumerate() {
        configure(index, spec);
    }
    let zones = TestCluster::start_brokers(specs.into()).unwrap();
    zones.create_topic(TOPIC, 1).unwrap();
    let mut http = Connection::open(&zones.brokers[0].http_address()).unwrap();
    message_api::publish(&mut http, TOPIC, &[("key", "value")]).unwrap();
    wait_until_healthy(&zones);
    let baseline = Scrape::collect(&zones.brokers);
    (zones, baseline)
}

/// The indexes of the three brokers, starting with the controller.
fn controller_first(zones: &TestCluster) -> [usize; 3] {
    let id = zones.brokers[0].counter("corelog_controller_id").unwrap() as usize;
    [id - 1, id % 3, (id + 1) % 3]
}

fn assert_quorum_lost(broker: &Broker) {
    wait_for_health(broker, 1, "quorum lost (1 of 3 voters reachable)");
    for path in ["/health/ready", "/v1/cluster/health"] {
        let (status, body) = get(broker, path);
        assert!(
            status == 503 && body.contains("no controller"),
            "{path}: {body}"
        );
    }
    assert_eq!(get(broker, "/health/live").0, 200);
    let (code, status) = cli(&[broker], "cluster status");
    assert_eq!((code, &status["controller_id"]), (1, &Value::Null));
    assert_eq!(status["leaderless"], status["partitions"]);
    for listed in status["brokers"].as_array().unwrap() {
        assert_eq!(listed["leader_count"].as_u64().unwrap_or(0), 0, "{listed}");
        let is_unreachable = listed["state"] == "unreachable";
        assert!(!is_unreachable || listed["disk_full_in_ms"].is_null());
    }
    wait_for_metric(broker, LEADERLESS, status["partitions"].as_u64().unwrap());
    wait_for_metric(broker, "corelog_controller_active", 0);
    wait_for_metric(broker, "corelog_cluster_offline_brokers", 2);
    wait_for_log(broker, "no controller: quorum lost");
}

#[test]
fn usage_is_unknown_without_a_quorum() {
    let mut zones = TestCluster::start().unwrap();
    zones.create_topic(TOPIC, 3).unwrap();
    let usage = |broker: &Broker| cli(&[broker], "tenant describe default").1["usage"].take();
    wait::until("another broker reports traffic", || {
        let mut http = zones.brokers[1].http().unwrap();
        message_api::publish(&mut http, TOPIC, &[("key", "value"); 50]).is_ok()
            && usage(&zones.brokers[0])["ingress_messages_per_s"]["used"].as_u64() > Some(0)
    });
    for broker in &mut zones.brokers[1..] {
        broker.kill9().unwrap();
    }
    wait::for_state(
        || usage(&zones.brokers[0]),
        |usage| {
            usage
                .as_object()
                .is_some_and(|known| known.keys().eq(["partitions"]))
        },
    );
    wait::for_state(
        || cli(&[&zones.brokers[0]], "cluster status").1,
        |status| status["brokers"][1].get("leader_count") == Some(&Value::Null),
    );
    let survivor = [&zones.brokers[0]];
    wait::for_state(
        || cli(&survivor, &format!("topic describe {TOPIC}")).1,
        |topic| {
            let has_no_leader = |partition: &Value| partition["leader"].is_null();
            let partitions = topic["partition_states"].as_array();
            partitions.is_some_and(|partitions| partitions.iter().all(has_no_leader))
        },
    );
    assert_eq!(cli(&survivor, "cluster rebalance --status").0, 1);
    zones.start_stopped().unwrap();
    wait::for_state(
        || usage(&zones.brokers[0]),
        |usage| usage["ingress_messages_per_s"]["used"] == 0,
    );
}

#[test]
fn group_lag_is_unknown_while_a_partition_is_unavailable() {
    let mut zones = TestCluster::start().unwrap();
    // With two replicas, the surviving one has a high watermark that no leader confirms.
    zones.create_topic_with_replicas(TOPIC, 3, 2).unwrap();
    let commit = json!({ "topic": TOPIC, "offsets": [{ "partition": 0, "offset": 0 }] });
    let has_series = |broker: &Broker| {
        get(broker, "/metrics")
            .1
            .contains("corelog_group_lag_records{")
    };
    let coordinator = wait::for_value("the lag is reported", || {
        zones.brokers[0]
            .http()
            .ok()?
            .post("/v1/groups/g/offsets:commit", &commit)
            .ok()?;
        zones.brokers.iter().position(has_series)
    });
    zones.brokers[(coordinator + 1) % 3].kill9().unwrap();
    let survivor = &zones.brokers[coordinator];
    wait::until("the series is gone", || !has_series(survivor));
    wait::for_state(
        || get(survivor, "/v1/attention").1,
        |list| list.contains(r#""kind":"incomplete","severity":"warning""#),
    );
    wait::for_state(
        || cli(&[survivor], "group describe g").1,
        |group| {
            ["lag_records", "lag_bytes"]
                .iter()
                .all(|total| group.get(total) == Some(&Value::Null))
        },
    );
}

const TWO_DOWN: &[&str] = &[
    "BrokerDown",
    "QuorumLost",
    "PartitionsLeaderless",
    "PartitionsUnderReplicated",
];

#[test]
#[ignore = "requires promtool"]
fn one_broker_down_degrades_the_cluster_until_it_returns() {
    let (mut zones, baseline) = start(|_, _| {});
    let [victim, first, second] = controller_first(&zones);
    let id = victim + 1;
    zones.brokers[victim].kill9().unwrap();
    for survivor in [first, second].map(|index| &zones.brokers[index]) {
        wait_for_health(survivor, 3, &format!("broker {id} is down"));
        wait_for_in_sync(survivor, &[first, second]);
        assert!(survivor.is_ready());
        assert_eq!(cli(&[survivor], "cluster status").0, 0);
        let controller = survivor.counter("corelog_controller_id").unwrap();
        wait_for_log(survivor, &format!("broker {controller} elected controller"));
        wait_for_log(survivor, &format!("broker {id} is down"));
        wait_for_log(survivor, &format!("broker {id} is unreachable"));
        wait_for_log(survivor, "elected leader of ");
    }
    baseline.assert_alerts(
        &zones.brokers,
        &["BrokerDown", "PartitionsUnderReplicated"],
        &[],
    );
    let survivor = &zones.brokers[first];
    assert_eq!(
        cli(
            &[survivor],
            "topic alter orders --config min.insync.replicas=3"
        )
        .0,
        0
    );
    wait_for_health(survivor, 1, "below min.insync.replicas");
    zones.brokers[victim].restart().unwrap();
    wait_for_log(
        &zones.brokers[first],
        &format!("broker {id} is reachable again"),
    );
    wait_for_in_sync(&zones.brokers[first], &[0, 1, 2]);
    wait_until_healthy(&zones);
    baseline.assert_alerts(&zones.brokers, &[], &[]);
}

/// Kills all brokers but the one at `position` in [`controller_first`], then restarts that one alone.
fn lose_quorum(position: usize) {
    let (mut zones, baseline) = start(|_, _| {});
    let index = controller_first(&zones)[position];
    let victims = [(index + 1) % 3, (index + 2) % 3];
    for victim in victims {
        zones.brokers[victim].kill9().unwrap();
    }
    assert_quorum_lost(&zones.brokers[index]);
    baseline.assert_alerts(&zones.brokers, TWO_DOWN, &[]);

    let survivor = &mut zones.brokers[index];
    survivor.kill9().unwrap();
    std::fs::remove_file(survivor.log_path()).unwrap();
    survivor.spawn().unwrap();
    wait_for_health(survivor, 1, "waiting for the quorum");
    assert_eq!(get(survivor, "/health/live").0, 200);
    assert_eq!(get(survivor, "/health/ready").0, 503);
    assert_eq!(cli(&[survivor], "cluster status").0, 1);
    baseline.assert_alerts(&zones.brokers, &["BrokerDown", "QuorumLost"], &[]);
    wait_for_log(&zones.brokers[index], "waiting for the control plane");
    wait_for_log(
        &zones.brokers[index],
        &format!("127.0.0.1:{}", zones.control_ports[victims[0]]),
    );

    for victim in victims {
        zones.brokers[victim].spawn().unwrap();
    }
    wait_until_healthy(&zones);
}

#[test]
#[ignore = "requires promtool"]
fn surviving_controller_reports_quorum_loss() {
    lose_quorum(0);
}

#[test]
#[ignore = "requires promtool"]
fn surviving_follower_reports_quorum_loss() {
    lose_quorum(1);
}

#[test]
#[ignore = "requires root, promtool"]
fn isolated_broker_is_unready_while_the_cluster_stays_available() {
    let network = Network::new(3).unwrap();
    let (zones, baseline) = start(|index, spec| spec.host = Some(network.hosts()[index].clone()));
    let [isolated, others @ ..] = controller_first(&zones);
    for other in others {
        network.partition(isolated, other).unwrap();
    }
    assert_quorum_lost(&zones.brokers[isolated]);
    for other in others {
        wait_for_health(&zones.brokers[other], 3, "is down");
    }
    let both = [&zones.brokers[isolated], &zones.brokers[others[0]]];
    wait::for_state(|| cli(&both, "cluster health"), |(code, _)| *code == 3);
    baseline.assert_alerts(
        &zones.brokers,
        &["BrokerIsolated", "PartitionsUnderReplicated"],
        &[],
    );
    network.heal().unwrap();
    wait_until_healthy(&zones);
    wait_for_log(both[1], &format!("broker {} is up again", isolated + 1));
}

#[test]
#[ignore = "requires root, promtool"]
fn running_follower_that_cannot_replicate_is_out_of_sync() {
    let network = Network::new(3).unwrap();
    let (zones, baseline) = start(|index, spec| spec.host = Some(network.hosts()[index].clone()));
    let (_, topic) = cli(&[&zones.brokers[0]], "topic describe orders");
    let leader = topic["partition_states"][0]["leader"].as_u64().unwrap() as usize - 1;
    let lagging = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    // Only the replication port is blocked, so the broker keeps its controller session.
    network
        .block_ports(&[zones.control_ports[lagging] + 1])
        .unwrap();
    for observer in [leader, other] {
        wait_for_in_sync(&zones.brokers[observer], &[leader, other]);
        wait_for_metric(
            &zones.brokers[observer],
            "corelog_cluster_offline_brokers",
            0,
        );
    }
    // The broker may lead partitions of the offsets topic.
    baseline.assert_alerts(
        &zones.brokers,
        &["PartitionsUnderReplicated"],
        &["PartitionsLeaderless", "RestartWouldFail"],
    );
    network.heal().unwrap();
    wait_for_in_sync(&zones.brokers[other], &[0, 1, 2]);
}

#[test]
#[ignore = "requires root, FUSE, promtool"]
fn low_and_full_disks_are_reported() {
    let scratch = Scratch::new("health").unwrap();
    let disk = PowerCut::mount(scratch.path(), power_cut::Options::default()).unwrap();
    let (zones, _) = start(|index, spec| {
        spec.data_directory = (index == 2).then(|| disk.path().join("data"));
    });
    let observer = &zones.brokers[0];
    let affected = &zones.brokers[2];
    // On an overloaded machine the FUSE disk is slow enough for a demotion, which has its own alert.
    let (code, _) = cli(&[observer], "cluster config set demote_sick_brokers=false");
    assert_eq!(code, 0);
    wait_until_healthy(&zones);
    let baseline = Scrape::collect(&zones.brokers);
    let free_bytes = || affected.counter("corelog_disk_free_bytes").unwrap();
    assert!(free_bytes() > 2_000_000);
    disk.limit_free_bytes(Some(1_900_000));
    wait_for_health(observer, 3, "broker 3 is low on disk space");
    assert!((1..2_000_000).contains(&free_bytes()));
    baseline.assert_alerts(&zones.brokers, &["DiskLow"], &[]);

    disk.limit_free_bytes(Some(0));
    wait_for_health(observer, 3, "broker 3 has a full disk");
    assert!(!affected.is_ready());
    // These depend on whether the broker had to write.
    baseline.assert_alerts(
        &zones.brokers,
        &["DiskFull"],
        &[
            "LogStopped",
            "PartitionsUnderReplicated",
            "AuditEntriesDropped",
        ],
    );
    disk.limit_free_bytes(None);
    wait_until_healthy(&zones);
}

#[test]
#[ignore = "requires promtool"]
fn standalone_broker_is_healthy_and_logs_changes_with_a_rate_limit() {
    let mut brokers = [Broker::start(Options::default()).unwrap()];
    let baseline = Scrape::collect(&brokers);
    let mut http = Connection::open(&brokers[0].http_address()).unwrap();
    message_api::create_topic(&mut http, TOPIC, 1).unwrap();
    let join = json!({ "topics": [TOPIC], "session_timeout_ms": 500 });
    http.post("/v1/groups/billing/members:join", &join).unwrap();
    wait_for_health(&brokers[0], 0, "healthy");
    wait_for_in_sync(&brokers[0], &[0]);
    baseline.assert_alerts(&brokers, &[], &[]);

    let changes = 100;
    let mut request = |method, body: String| {
        let response = http.request(method, "/v1/topics/orders", body.as_bytes());
        assert!(response.unwrap().status < 300);
    };
    request("PATCH", json!({ "partitions": 2 }).to_string());
    for change in 0..changes {
        let retention = (60_000 + change % 2).to_string();
        request(
            "PATCH",
            json!({ "settings": { "retention.ms": retention } }).to_string(),
        );
    }
    request("DELETE", String::new());
    let [broker] = &mut brokers;
    for text in [
        "topic orders created",
        "topic orders partitions added",
        "topic orders deleted",
        "rebalance started: a member joined",
        "rebalance started: a member's session timed out",
        "rebalance completed",
    ] {
        wait_for_log(broker, text);
    }
    broker.stop().unwrap();
    let mut written = 0;
    let mut suppressed = 0;
    for line in read_log(broker)
        .lines()
        .filter(|line| line.contains("settings changed"))
    {
        match line
            .split(' ')
            .skip_while(|word| *word != "suppressed")
            .nth(1)
        {
            Some(count) => suppressed += count.parse::<u32>().unwrap(),
            None => written += 1,
        }
    }
    assert!(
        suppressed > 0 && written + suppressed == changes,
        "{written} + {suppressed}"
    );
}
