//! Unmodified readers of `__consumer_offsets`: Burrow, and the formatters of Kafka's console consumer.

use std::io::Write;
use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::Duration;

use corelog_harness::broker::free_ports;
use corelog_harness::scratch::Scratch;
use corelog_harness::{http, wait};
use corelog_steps::kafka::TOPIC;
use corelog_steps::kafka::tools::OFFSETS_TOPIC;
use corelog_steps::kafka::transactions::Producer;
use corelog_steps::message;
use corelog_wire::{ConsumerGroupHeartbeatRequest, ErrorCode, WireString};
use serde_json::{Value, json};

use super::Fixture;
use crate::kafka_tools::KafkaTools;

/// Where Debian's `libzookeeper-java` installs the server, without which Burrow 1.2 does not start.
const ZOOKEEPER_JAR: &str = "/usr/share/java/zookeeper.jar";

/// A process that ends with the test.
struct Daemon(Child);

impl Daemon {
    fn start(command: &mut Command, port: u16) -> Self {
        let mut daemon = Self(command.spawn().unwrap());
        wait::until("the process listens", || {
            assert_eq!(daemon.0.try_wait().unwrap(), None, "{command:?}");
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        daemon
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Joins a group with the consumer protocol (KIP-848).
fn join(fixture: &mut Fixture, group: &str, instance_id: Option<&str>) {
    let request = message!(ConsumerGroupHeartbeatRequest {
        group_id: group,
        member_id: "member",
        instance_id: instance_id.map(WireString::from),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![WireString::from(TOPIC)]),
        topic_partitions: Some(Vec::new())
    });
    wait::until("the member has joined", || {
        fixture.kafka.request(&request, 1).unwrap().error_code == ErrorCode::NONE
    });
}

#[test]
#[ignore = "requires Burrow"]
fn burrow_reports_the_lag_and_the_owners_of_groups() {
    let mut fixture = Fixture::start();
    fixture.publish(10);
    let scratch = Scratch::new("corelog-burrow").unwrap();
    let broker = fixture.broker.kafka_address();
    let [zookeeper_port, port] = free_ports().unwrap();
    let mut zookeeper = Command::new("java");
    zookeeper
        .args([
            "-Dzookeeper.admin.enableServer=false",
            "-XX:TieredStopAtLevel=1",
            "-cp",
            ZOOKEEPER_JAR,
        ])
        .args([
            "org.apache.zookeeper.server.ZooKeeperServerMain",
            &zookeeper_port.to_string(),
        ])
        .arg(scratch.path());
    let _zookeeper = Daemon::start(&mut zookeeper, zookeeper_port);
    let config = format!(
        r#"
        [logging]
        level = "warn"
        [zookeeper]
        servers = ["127.0.0.1:{zookeeper_port}"]
        [httpserver.default]
        address = "127.0.0.1:{port}"
        [client-profile.corelog]
        kafka-version = "2.0.0"
        [cluster.local]
        class-name = "kafka"
        client-profile = "corelog"
        servers = ["{broker}"]
        [consumer.local]
        class-name = "kafka"
        client-profile = "corelog"
        cluster = "local"
        servers = ["{broker}"]
        "#
    );
    std::fs::write(scratch.path().join("burrow.toml"), config).unwrap();
    wait::until("ZooKeeper serves requests", || {
        is_serving(zookeeper_port).unwrap_or(false)
    });
    let _burrow = Daemon::start(Command::new("Burrow").current_dir(scratch.path()), port);
    let get = |path: &str| {
        let mut burrow = http::Connection::open(&format!("127.0.0.1:{port}")).unwrap();
        burrow
            .request("GET", &format!("/v3/kafka/local/{path}"), b"")
            .unwrap()
            .json()
            .unwrap()
    };
    let expect = |group: &str, field: &str, value: Value| {
        wait::for_state(
            || get(&format!("consumer/{group}")),
            |found| found["topics"][TOPIC][0][field] == value,
        );
    };
    // Burrow drops the commits of a topic whose end it does not know yet.
    wait::for_state(
        || get(&format!("topic/{TOPIC}")),
        |topic| topic["offsets"] == json!([10]),
    );

    fixture.kafka.commit("billing", TOPIC, 0, 4).unwrap();
    expect("billing", "current-lag", json!(6));
    join(&mut fixture, "billing", None);
    expect("billing", "owner", json!("/127.0.0.1"));

    Producer::new(&[broker], "exactly-once", 0)
        .run("init group offset abort group offset commit group offset");
    expect("exactly-once", "current-lag", json!(8));
}

fn is_serving(zookeeper_port: u16) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(("127.0.0.1", zookeeper_port))?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(b"srvr")?;
    Ok(std::io::read_to_string(stream)?.contains("standalone"))
}

#[test]
#[ignore = "requires Apache Kafka"]
fn console_consumer_formats_offsets_and_groups() {
    let mut fixture = Fixture::start();
    let Some(tools) = KafkaTools::find(&[fixture.broker.kafka_address()]) else {
        return;
    };
    wait::until("the commit is stored", || {
        fixture.kafka.commit("billing", TOPIC, 0, 4).is_ok()
    });
    join(&mut fixture, "billing", Some("instance"));
    let partition = (0..)
        .find(|index| {
            fixture
                .kafka
                .fetch(OFFSETS_TOPIC, *index, 0)
                .unwrap()
                .high_watermark
                != 0
        })
        .unwrap();
    let read = |formatter: &str| -> Value {
        let arguments = format!(
            "--topic {OFFSETS_TOPIC} --partition {partition} --offset earliest --max-messages 2 --timeout-ms 60000 \
             --formatter org.apache.kafka.tools.consumer.{formatter}"
        );
        let output = tools.run("consumer.ConsoleConsumer", &arguments);
        serde_json::from_str(&output).expect(&output)
    };

    let commit = read("OffsetsMessageFormatter");
    assert_eq!(
        commit["key"]["data"],
        json!({ "group": "billing", "topic": TOPIC, "partition": 0 })
    );
    assert_eq!(commit["value"]["data"]["offset"], 4, "{commit}");
    let group = read("GroupMetadataMessageFormatter");
    let member = &group["value"]["data"]["members"][0];
    assert_eq!(member["groupInstanceId"], "instance", "{group}");
    assert_eq!(member["rebalanceTimeout"], 60_000, "{group}");
}
