//! Runs Kafka's unmodified command-line tools against a three-zone cluster and on a segment file.

use std::path::PathBuf;
use std::process::Command;
use std::thread;

use corelog_harness::broker::{Broker, Options};
use corelog_harness::clients::PROGRAMS_VARIABLE;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::TestCluster;
use serde_json::Value;

const TOPICS: &str = "TopicCommand";
const CONFIGS: &str = "ConfigCommand";
const GROUPS: &str = "consumer.group.ConsumerGroupCommand";
const PRODUCER_PERFORMANCE: &str = "ProducerPerformance";

/// The launcher for Kafka's tools and the brokers that they connect to.
pub struct KafkaTools {
    program: PathBuf,
    bootstrap_servers: String,
}

impl KafkaTools {
    /// Prints a notice and returns `None` if the tools are not installed.
    pub fn find(addresses: &[String]) -> Option<Self> {
        let directory = std::env::var_os(PROGRAMS_VARIABLE).unwrap_or_default();
        let program = PathBuf::from(directory).join("kafka-tool");
        if !program.exists() {
            eprintln!("skipped: Kafka's tools are not installed");
            return None;
        }
        let bootstrap_servers = addresses.join(",");
        Some(Self {
            program,
            bootstrap_servers,
        })
    }

    /// Runs the tool class `tool` with space-separated arguments. Returns stdout, or stdout and
    /// stderr on failure.
    pub fn try_run(&self, tool: &str, arguments: &str) -> Result<String, String> {
        let mut command = Command::new(&self.program);
        command.arg(format!("org.apache.kafka.tools.{tool}"));
        if tool != "DumpLogSegments" {
            command.args(["--bootstrap-server", &self.bootstrap_servers]);
        }
        let output = command.args(arguments.split_whitespace()).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() {
            Ok(stdout)
        } else {
            Err(stdout + &stderr)
        }
    }

    pub fn run(&self, tool: &str, arguments: &str) -> String {
        match self.try_run(tool, arguments) {
            Ok(output) => output,
            Err(output) => panic!("{tool} {arguments}: {output}"),
        }
    }
}

/// The JSON events called `name` in the output of a verifiable producer or consumer.
fn events(output: &str, name: &str) -> Vec<Value> {
    let events = output
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok());
    events
        .filter(|event: &Value| event["name"] == name)
        .collect()
}

#[test]
#[ignore = "requires Apache Kafka"]
fn tools_work_with_three_zones() {
    let zones = TestCluster::start().unwrap();
    let Some(tools) = KafkaTools::find(&zones.addresses()) else {
        return;
    };
    zones.create_topic("measured", 3).unwrap();
    zones.create_topic("verified", 3).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| check_topic_and_config_commands(&zones, &tools));
        scope.spawn(|| check_performance_tools(&tools));
        check_verifiable_clients(&tools);
        check_consumer_group_command(&tools);
    });
}

fn check_topic_and_config_commands(zones: &TestCluster, tools: &KafkaTools) {
    let create = "--create --topic made --partitions 3 --config retention.ms=86400000";
    tools.run(TOPICS, create);
    let error = tools.try_run(TOPICS, create).unwrap_err();
    assert!(error.contains("TopicExistsException"), "{error}");
    zones.wait_fully_replicated().unwrap();
    let described = tools.run(TOPICS, "--describe --topic made");
    let counts = "PartitionCount: 3\tReplicationFactor: 3";
    assert!(described.contains(counts), "{described}");
    let topic = "--entity-type topics --entity-name made";
    let configs = || tools.run(CONFIGS, &format!("--describe {topic}"));
    let described = configs();
    assert!(described.contains("retention.ms=86400000"), "{described}");

    tools.run(TOPICS, "--alter --topic made --partitions 5");
    let described = tools.run(TOPICS, "--describe --topic made");
    assert!(described.contains("PartitionCount: 5"), "{described}");
    let change = format!("--alter {topic} --add-config retention.ms=90000000");
    tools.run(CONFIGS, &change);
    let described = configs();
    assert!(described.contains("retention.ms=90000000"), "{described}");
    let change = format!("--alter {topic} --delete-config retention.ms");
    tools.run(CONFIGS, &change);
    let described = configs();
    assert!(!described.contains("retention.ms"), "{described}");

    for (entity, name, value) in [
        ("brokers --entity-default", "log.retention.ms", "90000000"),
        ("brokers --entity-name 2", "log_level", "warn"),
        ("broker-loggers --entity-name 2", "openraft", "ERROR"),
    ] {
        let run = |action: &str| tools.run(CONFIGS, &format!("--entity-type {entity} {action}"));
        let setting = format!("{name}={value}");
        run(&format!("--alter --add-config {setting}"));
        let described = run("--describe");
        assert!(described.contains(&setting), "{described}");
        run(&format!("--alter --delete-config {name}"));
    }

    tools.run(TOPICS, "--delete --topic made");
    let listed = tools.run(TOPICS, "--list --exclude-internal");
    assert_eq!(listed.trim(), "measured\nverified");
}

fn check_performance_tools(tools: &KafkaTools) {
    let produced = tools.run(
        PRODUCER_PERFORMANCE,
        "--topic measured --num-records 20000 --record-size 100 --throughput -1",
    );
    assert!(produced.contains("20000 records sent"), "{produced}");
    // The default timeout of 10 s includes the start of the consumer, which takes longer on a busy machine.
    let consumed = tools.run(
        "ConsumerPerformance",
        "--topic measured --num-records 20000 --group performance --timeout 120000",
    );
    let columns: Vec<&str> = consumed
        .trim()
        .lines()
        .last()
        .unwrap()
        .split(", ")
        .collect();
    assert_eq!(columns[4], "20000", "{consumed}");
}

fn check_verifiable_clients(tools: &KafkaTools) {
    let produced = tools.run(
        "VerifiableProducer",
        "--topic verified --max-messages 2000 --acks -1",
    );
    assert_eq!(events(&produced, "producer_send_success").len(), 2_000);
    assert_eq!(events(&produced, "producer_send_error"), [] as [Value; 0]);
    let consumed = tools.run(
        "VerifiableConsumer",
        "--topic verified --max-messages 2000 --group-id verifiers --reset-policy earliest",
    );
    let counts = events(&consumed, "records_consumed");
    let counts = counts.iter().filter_map(|event| event["count"].as_u64());
    assert_eq!(counts.sum::<u64>(), 2_000);
}

fn check_consumer_group_command(tools: &KafkaTools) {
    let described = tools.run(GROUPS, "--describe --group verifiers");
    assert_eq!(lag(&described), 0, "{described}");
    tools.run(
        GROUPS,
        "--reset-offsets --to-earliest --topic verified --group verifiers --execute",
    );
    let described = tools.run(GROUPS, "--describe --group verifiers");
    assert_eq!(lag(&described), 2_000, "{described}");
    tools.run(GROUPS, "--delete --group verifiers");
    let listed = tools.run(GROUPS, "--list");
    assert!(!listed.contains("verifiers"), "{listed}");
}

/// Sums the lag column of a group description.
fn lag(described: &str) -> u64 {
    let rows = described.lines().map(|line| line.split_whitespace().nth(5));
    rows.filter_map(|lag| lag?.parse::<u64>().ok()).sum()
}

#[test]
#[ignore = "requires Apache Kafka"]
fn dump_log_segments_reads_a_closed_segment() {
    let broker = Broker::start(Options::default()).unwrap();
    let Some(tools) = KafkaTools::find(&[broker.kafka_address()]) else {
        return;
    };
    tools.run(
        TOPICS,
        "--create --topic dumped --partitions 1 --config segment.bytes=1048576",
    );
    tools.run(
        PRODUCER_PERFORMANCE,
        "--topic dumped --num-records 15000 --record-size 100 --throughput -1 --command-property compression.type=lz4",
    );
    // The end offset of a closed segment is the base offset in the next segment's file name.
    let first = "00000000000000000000.log";
    let segments = broker.segments().unwrap();
    let next = segments.iter().find(|path| !path.ends_with(first)).unwrap();
    let closed = next.with_file_name(first);
    let end: usize = next.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let dumped = tools.run(
        "DumpLogSegments",
        &format!("--deep-iteration --files {}", closed.display()),
    );
    let batches: Vec<&str> = dumped
        .lines()
        .filter(|line| line.starts_with("baseOffset"))
        .collect();
    assert!(
        batches.iter().all(|batch| batch.ends_with("isvalid: true")),
        "{batches:?}"
    );
    let records = dumped
        .lines()
        .filter_map(|line| line.strip_prefix("| offset: "));
    let offsets: Vec<usize> = records
        .map(|record| record.split(' ').next().unwrap().parse().unwrap())
        .collect();
    assert_eq!(offsets, (0..end).collect::<Vec<_>>());
}

#[test]
#[ignore = "requires Apache Kafka"]
fn reassignment_is_throttled_and_verify_removes_the_throttle() {
    let mut zones = TestCluster::start().unwrap();
    let Some(tools) = KafkaTools::find(&zones.addresses()) else {
        return;
    };
    tools.run(TOPICS, "--create --topic moved --replica-assignment 2");
    tools.run(
        PRODUCER_PERFORMANCE,
        "--topic moved --num-records 5000 --record-size 1000 --throughput -1",
    );
    // A leader adds its recent write rate to the throttle, and a restart resets that rate.
    zones.brokers[1].stop().unwrap();
    zones.brokers[1].restart().unwrap();
    zones.wait_fully_replicated().unwrap();

    let scratch = Scratch::new("reassignment").unwrap();
    let file = scratch.path().join("plan.json");
    let plan =
        r#"{"version": 1, "partitions": [{"topic": "moved", "partition": 0, "replicas": [3]}]}"#;
    std::fs::write(&file, plan).unwrap();
    let reassign = |action: &str| {
        let arguments = format!("--reassignment-json-file {} {action}", file.display());
        tools.run("reassign.ReassignPartitionsCommand", &arguments)
    };
    let throttles = || {
        ["topics --entity-name moved", "brokers --entity-name 3"].map(|entity| {
            let described = tools.run(CONFIGS, &format!("--describe --entity-type {entity}"));
            described.contains("follower.replication.throttled")
        })
    };
    reassign("--execute --throttle 1024");
    assert_eq!(throttles(), [true; 2]);
    let verified = reassign("--verify");
    assert!(
        verified.contains("moved-0 is still in progress"),
        "{verified}"
    );

    reassign("--execute --additional --throttle 100000000");
    wait::for_state(
        || reassign("--verify"),
        |verified| verified.contains("moved-0 is completed"),
    );
    assert_eq!(throttles(), [false; 2]);
}
