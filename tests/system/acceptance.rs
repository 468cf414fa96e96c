//! `bench agent` and `bench acceptance`.

use std::fs::{self, File};
use std::net::TcpStream;
use std::process::{Child, Command, ExitStatus};

use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::network::Network;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use corelog_steps::security::OPERATOR;
use serde_json::Value;

use crate::security::Setup;

const SMALL_RUN: &str = "bench acceptance --json --scale 0.0003";

/// A command in its own directory, which has the file `secret`. It is killed on drop.
struct Process {
    child: Child,
    directory: Scratch,
}

impl Process {
    fn start(command: &mut Command) -> Self {
        let directory = Scratch::new("acceptance").unwrap();
        fs::write(directory.path().join("secret"), "the secret of the agents").unwrap();
        let file = |name| File::create(directory.path().join(name)).unwrap();
        command
            .current_dir(directory.path())
            .stdout(file("stdout"))
            .stderr(file("stderr"));
        Self {
            child: command.spawn().unwrap(),
            directory,
        }
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.directory.path().join(file)).unwrap()
    }

    fn wait_for_log(&self, text: &str) {
        wait::for_state(|| self.read("stderr"), |log| log.contains(text));
    }

    fn agent_address(&self) -> String {
        self.wait_for_log("\n");
        let log = self.read("stderr");
        let (_, rest) = log.split_once("listening on ").expect(&log);
        rest.lines().next().unwrap().to_owned()
    }

    fn generator_threads(&self) -> usize {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
        let names = tasks
            .flatten()
            .flat_map(|task| fs::read_to_string(task.path().join("comm")));
        names.filter(|name| name.starts_with("generator")).count()
    }

    fn signal(&self, name: &str) {
        let status = Command::new("kill")
            .args([name, &self.child.id().to_string()])
            .status();
        assert!(status.unwrap().success());
    }

    fn wait(&mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }

    #[track_caller]
    fn result(&mut self) -> Value {
        self.wait();
        self.read("stdout")
            .parse()
            .unwrap_or_else(|_| panic!("{}", self.read("stderr")))
    }

    #[track_caller]
    fn assert_fails(mut self, expected: &str) {
        let status = self.wait();
        let log = self.read("stderr");
        assert!(!status.success() && log.contains(expected), "{log}");
    }

    /// Checks the results that do not depend on the speed of the machine.
    #[track_caller]
    fn verified_result(&mut self, brokers: usize, generators: usize) -> Value {
        let result = self.result();
        assert!(result["acknowledged"].as_u64() > Some(1_000), "{result}");
        let group = &result["groups"][0];
        for count in [
            &group["unread"],
            &group["expired"],
            &group["out_of_order"],
            &group["duplicates"],
            &group["corrupt"],
            &result["unacknowledged"],
        ] {
            assert_eq!(*count, 0, "{result}");
        }
        assert_eq!(result["passed"], self.wait().success());
        assert_eq!(result["brokers"].as_array().unwrap().len(), brokers);
        assert_eq!(result["generators"].as_array().unwrap().len(), generators);
        assert!(
            self.read("acceptance.html").contains("replication p99"),
            "{result}"
        );
        result
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn corelog(arguments: &str) -> Command {
    let mut command = Command::new(binary().unwrap());
    command.args(arguments.split_whitespace());
    command
}

fn start(arguments: &str) -> Process {
    Process::start(&mut corelog(arguments))
}

/// The zones that were down during the peak.
fn stopped_zones(result: &Value) -> &[Value] {
    let mut phases = result["phases"].as_array().unwrap().iter();
    let peak = phases.find(|phase| phase["name"] == "peak").unwrap();
    peak["stopped_zones"].as_array().unwrap()
}

fn wait_for_cleanup(connection: &str) {
    let list = || {
        corelog(&format!("topic list {connection}"))
            .output()
            .unwrap()
    };
    wait::for_state(list, |output| {
        output.status.success() && !String::from_utf8_lossy(&output.stdout).contains("acceptance")
    });
}

#[test]
fn agents_accept_only_bounded_runs_for_their_cluster_and_stop_without_a_coordinator() {
    let [broker, other] = [(); 2].map(|()| Broker::start(Options::default()).unwrap());
    let bootstrap = broker.kafka_address();
    start("bench agent --listen 0.0.0.0:0").assert_fails("--secret-file");
    let agents = [(); 2].map(|()| {
        start(&format!(
            "bench agent --listen 127.0.0.1:0 --max-duration 1000s -b {bootstrap}"
        ))
    });
    let addresses = agents.each_ref().map(Process::agent_address).join(",");
    let publish = |bootstrap: &str, flags: &str| {
        start(&format!(
            "bench publish --json -t load --rate 400 --warm-up 0 --threads 2 --agent {addresses} -b {bootstrap} {flags}"
        ))
    };

    // Peers that never authenticate must not lock the coordinator out.
    let first_agent = agents[0].agent_address();
    let silent = [(); 100].map(|()| TcpStream::connect(&first_agent).unwrap());
    let result = publish(&bootstrap, "--duration 2s").result();
    drop(silent);
    assert!(
        result["producers"] == 4 && result["generator_threads"] == 4 && result["errors"] == 0,
        "{result}"
    );
    let stored = start(&format!("bench consume --json -t load -b {bootstrap}")).result();
    assert_eq!(stored["records"], 800);

    publish(&bootstrap, "--duration 1001s").assert_fails("--max-duration");
    publish(&bootstrap, "--agent-secret-file secret").assert_fails("holds the agent's secret");
    publish(&other.kafka_address(), "").assert_fails("not the coordinator's cluster");

    let wait_for_threads = |count| {
        wait::for_state(
            || agents.each_ref().map(Process::generator_threads),
            |threads| *threads == [count; 2],
        )
    };
    wait_for_threads(0);
    let coordinator = publish(&bootstrap, "--duration 1000s");
    wait_for_threads(2);
    publish(&bootstrap, "").assert_fails("another run");
    // A frozen coordinator keeps its connections, so the agents have to time out.
    coordinator.signal(if crate::is_long() { "-STOP" } else { "-KILL" });
    wait_for_threads(0);
}

#[test]
fn calibration_takes_its_load_from_agents() {
    let broker = Broker::start(Options::default()).unwrap();
    let connection = format!("-b {}", broker.kafka_address());
    let agents = [(); 2].map(|()| start(&format!("bench agent --listen 127.0.0.1:0 {connection}")));
    let addresses = agents.each_ref().map(Process::agent_address).join(",");
    let mut calibration = start(&format!(
        "tune calibrate --cluster --quick --json --run-duration 1s --threads 1 --agent {addresses} {connection}"
    ));
    // A second run shows that the search has accepted the result of the first.
    wait::for_state(
        || {
            (
                agents.each_ref().map(|agent| agent.read("stderr")),
                calibration.read("stderr"),
            )
        },
        |(logs, _)| {
            logs.iter()
                .all(|log| log.matches("started the").count() >= 2)
        },
    );
    assert_eq!(calibration.generator_threads(), 0);
    calibration.signal("-INT");
    assert!(calibration.result()["brokers"]["cluster_id"].is_string());
    wait::for_state(
        || agents.each_ref().map(Process::generator_threads),
        |threads| *threads == [0; 2],
    );
    let mut list = start(&format!("topic list {connection}"));
    assert!(list.wait().success());
    let topics = list.read("stdout");
    assert!(!topics.contains("calibration"), "{topics}");
}

#[test]
fn secured_cluster_is_verified_and_left_clean() {
    let secured = Setup::standalone().tls().start();
    let connection = format!(
        "-b {} --ca-file {} --auth-user {OPERATOR} --auth-password-file {}",
        secured.bootstrap(),
        secured.authority.ca_file().display(),
        secured.file("operator-password").display()
    );
    let agent = start(&format!(
        "bench agent --listen 127.0.0.1:0 --secret-file secret {connection}"
    ));
    let run = format!(
        "{SMALL_RUN} {connection} --threads 2 --agent {} --agent-secret-file secret",
        agent.agent_address()
    );
    start(&format!("bench acceptance --scale 10 {connection}")).assert_fails("to spare");

    let interrupted = start(&format!("{run} --time-scale 0.05"));
    agent.wait_for_log("started the scenario run");
    interrupted.signal("-INT");
    interrupted.assert_fails("interrupted");

    // No record is acknowledged within the producer's linger time.
    let result = start(&format!("{run} --target-p99 1ms")).verified_result(1, 1);
    assert_eq!(result["passed"], false);
    wait_for_cleanup(&connection);
}

#[test]
fn local_cluster_is_the_default_and_the_stop_command_must_stop_a_zone() {
    if !crate::is_long() {
        return;
    }
    let run = format!("{SMALL_RUN} --data-dir . --target-p99 60000ms --stop-zone");
    start(&format!("{run} false")).assert_fails("the --stop-zone command failed");
    assert_eq!(
        start(&format!("{run} true")).verified_result(3, 1)["passed"],
        false
    );
    let result = Process::start(corelog(&run).arg("kill -9 $ZONE_PID")).verified_result(3, 1);
    assert_eq!(stopped_zones(&result).len(), 1);
}

#[test]
#[ignore = "requires root"]
fn agents_on_other_hosts_verify_every_record_while_a_zone_stops() {
    let network = Network::new(5).unwrap();
    let (broker_hosts, agent_hosts) = network.hosts().split_at(3);
    let specs = ["a", "b", "c"]
        .into_iter()
        .zip(broker_hosts)
        .map(|(zone, host)| BrokerSpec {
            host: Some(host.clone()),
            ..BrokerSpec::in_zone(zone)
        });
    let cluster = TestCluster::start_brokers(specs.collect()).unwrap();
    cluster.wait_fully_replicated().unwrap();
    let connection = format!("-b {}", cluster.addresses().join(","));
    let mut command = corelog(&format!(
        "{SMALL_RUN} {connection} --threads 1 --agent-secret-file secret"
    ));
    let mut agents = Vec::new();
    for host in agent_hosts {
        let arguments = format!("bench agent --secret-file secret {connection}");
        let agent = Process::start(host.command(binary().unwrap()).args(arguments.split(' ')));
        agent.wait_for_log("listening");
        agents.push(agent);
        command.arg(format!("--agent={}", host.address));
    }
    command.arg(format!(
        "--stop-zone=kill -9 {}",
        cluster.brokers[0].process_id().unwrap()
    ));
    let mut coordinator = Process::start(command.arg("--start-zone=echo a > started"));

    assert_eq!(stopped_zones(&coordinator.verified_result(3, 2))[0], "a");
    assert_eq!(coordinator.read("started"), "a\n");
    wait_for_cleanup(&connection);
}
