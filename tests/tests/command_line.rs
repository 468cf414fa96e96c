//! The commands that a person types, against a broker of its own.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use corelog_tests::broker::{Broker, Options, binary, free_ports};
use corelog_tests::scratch::Scratch;
use corelog_tests::wait;
use serde_json::Value;

/// A broker, and whoever types.
struct Shell {
    broker: Broker,
}

impl Shell {
    /// Waits until a running command has sent enough requests to have received a response.
    fn wait_for_publishes(&self) {
        let publishes = || self.broker.counter("corelog_publishes_total").unwrap();
        let before = publishes();
        wait::until("the command publishes", || publishes() > before + 10);
    }

    fn start() -> Self {
        let broker = Broker::start(Options::default()).unwrap();
        Self { broker }
    }

    /// A command, its words with a space between them.
    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(binary().unwrap());
        command
            .args(words.split_whitespace())
            .env("CORELOG_BOOTSTRAP", self.broker.kafka_address())
            .env("CORELOG_HTTP", self.broker.http_address())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Runs a command with `input` on its standard input.
    fn try_run(&self, words: &str, input: &str) -> Output {
        let mut child = self.command(words).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(input.as_bytes()).unwrap();
        drop(stdin);
        child.wait_with_output().unwrap()
    }

    /// What a command printed.
    fn run(&self, words: &str, input: &str) -> String {
        let output = self.try_run(words, input);
        let complaints = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{words}: {complaints}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// The objects that a command printed, a line each.
    fn objects(&self, words: &str) -> Vec<Value> {
        let printed = self.run(&format!("{words} --output json"), "");
        let lines = printed.lines();
        lines
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// What a command that fails complains of.
    fn refusal(&self, words: &str) -> String {
        let output = self.try_run(words, "");
        assert!(!output.status.success(), "{words} was not refused");
        String::from_utf8(output.stderr).unwrap()
    }

    /// How many members the group `g` has.
    fn members(&self) -> usize {
        let described = self.objects("group describe g");
        described[0]["members"].as_array().unwrap().len()
    }

    fn partitions(&self, topic: &str) -> usize {
        let described = self.objects(&format!("topic describe {topic}"));
        described[0]["partitions"].as_array().unwrap().len()
    }

    fn setting(&self, topic: &str, name: &str) -> String {
        let described = self.objects(&format!("topic describe {topic}"));
        let settings = described[0]["settings"].as_array().unwrap();
        let one = settings.iter().find(|one| one["name"] == name).unwrap();
        one["value"].as_str().unwrap().to_owned()
    }
}

/// Asks a command to end, and waits until it has.
fn interrupt(mut child: Child) -> Output {
    let id = child.id().to_string();
    let sent = Command::new("kill").args(["-INT", &id]).status().unwrap();
    assert!(sent.success());
    let given_up = Instant::now() + wait::TIMEOUT;
    // Its standard input stays open: only the signal can end it.
    let stdin = child.stdin.take();
    while child.try_wait().unwrap().is_none() {
        if Instant::now() > given_up {
            child.kill().unwrap();
            panic!("the signal did not end it");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(stdin);
    child.wait_with_output().unwrap()
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn a_topic_is_altered_wholly_or_not_at_all() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 2", "");
    let before = shell.setting("orders", "retention.ms");

    let both = "topic alter orders --partitions 4 --config retention.ms=3600000";
    shell.run(&format!("{both} --dry-run"), "");
    assert_eq!(shell.partitions("orders"), 2);
    assert_eq!(shell.setting("orders", "retention.ms"), before);

    shell.run(both, "");
    assert_eq!(shell.partitions("orders"), 4);
    assert_eq!(shell.setting("orders", "retention.ms"), "3600000");

    let fewer = shell.refusal("topic alter orders --partitions 3 --config retention.ms=7200000");
    assert!(fewer.contains("partitions"), "{fewer}");
    let unknown = shell.refusal("topic alter orders --partitions 8 --config retention.weeks=2");
    assert!(unknown.contains("retention.weeks"), "{unknown}");
    assert_eq!(shell.partitions("orders"), 4);
    assert_eq!(shell.setting("orders", "retention.ms"), "3600000");

    let strict = "topic alter orders --partitions 5 --config corelog.key_order=strict";
    assert!(shell.refusal(strict).contains("key_order"));
    assert_eq!(shell.partitions("orders"), 4);
    assert_ne!(shell.setting("orders", "corelog.key_order"), "strict");

    shell.run("topic alter orders --delete-config retention.ms", "");
    assert_eq!(shell.setting("orders", "retention.ms"), before);
    let nothing = shell.refusal("topic alter orders");
    assert!(nothing.contains("--partitions"), "{nothing}");
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn deleted_records_are_gone_and_the_others_stay() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 1", "");
    shell.run("publish orders", "one\ntwo\nthree\n");
    for (nonsense, why) in [
        ("--before 2", "--partition"),
        ("--before 2 --partition 9", "no 9"),
    ] {
        let refused = shell.try_run(&format!("topic delete-records orders {nonsense}"), "");
        let complaint = String::from_utf8(refused.stderr).unwrap();
        assert!(complaint.contains(why), "{complaint}");
        assert_eq!(refused.status.code(), Some(2), "{complaint}");
    }

    let shortened = shell.objects("topic delete-records orders --partition 0 --before 2");
    assert_eq!(shortened[0]["earliest"], 2);
    let read = shell.run("consume orders --from earliest --exit-at-end", "");
    assert!(read.contains("three") && !read.contains("two"), "{read}");

    let past_the_end = shell.refusal("topic delete-records orders --partition 0 --before 9");
    assert!(
        past_the_end.contains("OFFSET_OUT_OF_RANGE"),
        "{past_the_end}"
    );
    let all = shell.objects("topic delete-records orders --before latest");
    assert_eq!(all[0]["earliest"], 3);
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn a_groups_positions_move_only_when_they_are_to() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 1", "");
    shell.run("publish orders", "one\ntwo\nthree\n");
    shell.run(
        "consume orders --group billing --from earliest --exit-at-end",
        "",
    );
    let position = || {
        let described = shell.objects("group describe billing");
        described[0]["positions"][0]["offset"].as_i64().unwrap()
    };
    assert_eq!(position(), 3);
    shell.run("group reset billing --topic orders --to 1 --dry-run", "");
    assert_eq!(position(), 3);
    shell.run("group reset billing --topic orders --to 1", "");
    assert_eq!(position(), 1);
    let listed = shell.objects("group list");
    assert_eq!(listed[0]["group"], "billing");
    shell.run("group delete billing", "");
    assert_eq!(shell.objects("group list").len(), 0);
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn a_group_that_has_committed_nothing_shows_what_it_reads() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 2", "");
    let consumer = shell.command("consume orders --group g").spawn().unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    let positions = loop {
        let tried = shell.try_run("group describe g --json", "");
        let described: Value = serde_json::from_slice(&tried.stdout).unwrap_or_default();
        match described["positions"].as_array() {
            Some(positions) if !positions.is_empty() => break positions.clone(),
            _ => assert!(Instant::now() < deadline, "{described}"),
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    interrupt(consumer);
    assert_eq!(positions.len(), 2);
    assert!(
        positions
            .iter()
            .all(|one| one["offset"].is_null() && one["lag_records"] == 0)
    );
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn a_consumer_leaves_its_group_however_its_output_ends() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 1", "");
    shell.run("publish orders", "one\ntwo\n");
    let consume = "consume orders --group g --from earliest";

    let mut closed = shell.command(consume).spawn().unwrap();
    let mut first = String::new();
    let mut printed = BufReader::new(closed.stdout.take().unwrap());
    printed.read_line(&mut first).unwrap();
    assert_eq!(first, "one\n");
    drop(printed);
    assert!(closed.wait().unwrap().success());
    assert_eq!(shell.members(), 0);

    shell.run("group reset g --topic orders --to earliest", "");
    let full = File::options().write(true).open("/dev/full").unwrap();
    let full = shell.command(consume).stdout(full).output().unwrap();
    assert_eq!(full.status.code(), Some(1));
    assert_eq!(shell.members(), 0);
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn one_signal_ends_a_publisher_that_waits_for_lines() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 1", "");
    let mut publisher = shell.command("publish orders").spawn().unwrap();
    let stdin = publisher.stdin.as_mut().unwrap();
    stdin.write_all(b"whole\nhal").unwrap();
    shell.run("consume orders --from earliest --max 1", "");
    let ended = interrupt(publisher);
    assert!(ended.status.success(), "{ended:?}");
    let read = shell.run("consume orders --from earliest --exit-at-end", "");
    assert_eq!(read, "whole\n");
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn a_file_that_is_not_published_whole_is_no_success() {
    let shell = Shell::start();
    shell.run("topic create long", "");
    let file = std::env::current_dir().unwrap().join("long-file");
    std::fs::write(&file, "x\n".repeat(20_000_000)).unwrap();
    let words = format!("publish long --file {}", file.display());
    let publishing = shell.command(&words).spawn().unwrap();
    shell.wait_for_publishes();
    let ended = interrupt(publishing);
    std::fs::remove_file(&file).unwrap();
    assert_eq!(ended.status.code(), Some(130), "{ended:?}");
    let complaint = String::from_utf8(ended.stderr).unwrap();
    assert!(complaint.contains("interrupted after line"), "{complaint}");
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn one_signal_ends_a_benchmark_with_its_figures() {
    let shell = Shell::start();
    for kind in ["publish", "round-trip"] {
        let words =
            format!("bench {kind} --topic load --rate 100 --warm-up-seconds 0 --seconds 60 --json");
        let running = shell.command(&words).spawn().unwrap();
        shell.wait_for_publishes();
        let ended = interrupt(running);
        assert!(ended.status.success(), "{kind}: {ended:?}");
        let figures: Value = serde_json::from_slice(&ended.stdout).unwrap();
        assert!(figures["records"].as_u64().unwrap() > 0, "{figures}");
        assert!(figures["seconds"].as_f64().unwrap() < 60.0, "{figures}");
        assert_eq!(figures["errors"], 0, "{figures}");
    }
}

/// A command that needs no broker.
fn alone(words: &str) -> Command {
    let mut command = Command::new(binary().unwrap());
    command
        .args(words.split_whitespace())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn a_probe_tells_of_the_machine_and_ends_well_whatever_it_finds() {
    let probe = |words: &str| {
        let words = format!("tune probe --data-dir /proc/not-there {words}");
        let output = alone(&words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let report: Value = serde_json::from_str(&probe("--json")).unwrap();
    for finding in report["findings"].as_array().unwrap() {
        assert!(!finding["remedy"].as_str().unwrap().is_empty(), "{finding}");
    }
    assert!(report["memory"]["total_bytes"].as_u64().unwrap() > 0);
    let text = probe("--cores 18446744073709551615");
    for fact in ["processors", "memory", "io_uring", "data folder"] {
        assert!(text.lines().any(|line| line.starts_with(fact)), "{text}");
    }
    assert!(text.contains("(processors.too_few)"), "{text}");

    let refused = alone("tune probe --data-dir /proc/version").output();
    let refused = refused.unwrap();
    assert_eq!(refused.status.code(), Some(1));
    let complaint = String::from_utf8(refused.stderr).unwrap();
    assert!(complaint.contains("not a directory"), "{complaint}");
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn a_core_is_measured_with_the_floor_beside_it() {
    let folder = std::env::current_dir().unwrap().join("tune-core-test");
    let words = format!(
        "tune core --data-dir {} --seconds 1 --json",
        folder.display()
    );
    let measured = alone(&words).output().unwrap();
    assert!(measured.status.success(), "{measured:?}");
    assert!(!folder.exists(), "it made the folder, and removes it");
    let report: Value = serde_json::from_slice(&measured.stdout).unwrap();
    for figure in report["figures"].as_array().unwrap() {
        let costs = figure["costs"].as_array().unwrap();
        let stages: Vec<&str> = costs
            .iter()
            .map(|cost| cost["stage"].as_str().unwrap())
            .collect();
        assert_eq!(
            stages,
            ["receive", "verify", "append", "send", "checksum", "copy"]
        );
        assert!(figure["publish_records_per_s"].as_f64().unwrap() > 0.0);
    }
}

/// Interrupts a measurement that writes to the disk, long before it has any figure.
fn interrupt_measurement(kind: &str) {
    let folder = std::env::current_dir().unwrap();
    let folder = folder.join(format!("tune-{kind}-signal"));
    let words = format!("tune {kind} --data-dir {} --seconds 3600", folder.display());
    let running = alone(&words).spawn().unwrap();
    while !folder.exists() {
        std::thread::sleep(Duration::from_millis(10));
    }
    std::thread::sleep(Duration::from_secs(1));
    let ended = interrupt(running);
    let complaint = String::from_utf8(ended.stderr).unwrap();
    assert!(
        complaint.contains("before anything was measured"),
        "{complaint}"
    );
    assert!(!folder.exists(), "{kind} left something behind");
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn one_signal_ends_a_measurement_and_nothing_stays_on_the_disk() {
    interrupt_measurement("disk");
    interrupt_measurement("core");
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn a_network_is_measured_between_two_processes_and_both_end() {
    let mut listening = alone("tune net --listen 127.0.0.1:0 --json")
        .spawn()
        .unwrap();
    let mut told = String::new();
    let mut stdout = BufReader::new(listening.stdout.take().unwrap());
    stdout.read_line(&mut told).unwrap();
    let told: Value = serde_json::from_str(&told).unwrap();
    let address = told["address"].as_str().unwrap();
    let connect = format!("tune net --seconds 1 --json --connect {address}");
    let measured = alone(&connect).output().unwrap();
    assert!(measured.status.success(), "{measured:?}");
    let report: Value = serde_json::from_slice(&measured.stdout).unwrap();
    assert_eq!(report["peer"], address);
    let figures = report["figures"].as_array().unwrap();
    assert!(!figures.is_empty());
    for figure in figures {
        assert!(figure["messages_per_s"].as_f64().unwrap() > 0.0, "{figure}");
    }
    assert!(listening.wait().unwrap().success());

    let nobody = alone(&connect).output().unwrap();
    assert_eq!(nobody.status.code(), Some(1));
    let complaint = String::from_utf8(nobody.stderr).unwrap();
    assert!(complaint.contains("--listen"), "{complaint}");
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn a_broker_whose_port_is_taken_leaves_nothing_behind() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let folder = std::env::current_dir().unwrap().join("taken-port");
    let words = format!(
        "dev --data-dir {} --kafka-port 0 --http-port {port}",
        folder.display()
    );
    let refused = alone(&words).output().unwrap();
    assert_eq!(refused.status.code(), Some(1));
    let complaint = String::from_utf8(refused.stderr).unwrap();
    let named = format!("127.0.0.1:{port}");
    assert!(complaint.contains(&named), "{complaint}");
    assert!(complaint.contains("another port"), "{complaint}");
    assert!(!folder.exists());
}

#[test]
#[ignore = "needs the built program: ./test --only command-line"]
fn a_cluster_on_one_machine_gets_over_a_first_start_that_was_interrupted() {
    let scratch = Scratch::new("dev-zones").unwrap();
    let folder = scratch.path().join("data");
    let ports: [u16; 6] = free_ports().unwrap();
    let start = |kafka: u16, http: u16| {
        let words =
            format!("dev --zones 3 --json --kafka-port {kafka} --http-port {http} --data-dir");
        alone(&words).arg(&folder).spawn().unwrap()
    };
    let refused = start(ports[0], ports[1]).wait_with_output().unwrap();
    let complaint = String::from_utf8(refused.stderr).unwrap();
    assert!(complaint.contains("asked for twice"), "{complaint}");

    let mut first = start(ports[0], ports[3]);
    let until = Instant::now() + Duration::from_secs(30);
    while !folder.join("zone-a/corelog.identity").exists() && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(1));
    }
    first.kill().unwrap();
    first.wait().unwrap();
    // Its brokers end by themselves, and have their ports until then.
    let (cluster, line) = loop {
        let mut cluster = start(ports[0], ports[3]);
        let mut line = String::new();
        let printed = cluster.stdout.as_mut().unwrap();
        BufReader::new(printed).read_line(&mut line).unwrap();
        if !line.is_empty() {
            break (cluster, line);
        }
        let refused = cluster.wait_with_output().unwrap();
        let complaint = String::from_utf8(refused.stderr).unwrap();
        let ends_still = ["is taken", "open in another process"];
        assert!(
            ends_still.iter().any(|it| complaint.contains(it)),
            "{complaint}"
        );
        assert!(Instant::now() < until, "{complaint}");
        std::thread::sleep(Duration::from_millis(20));
    };
    let told: Value = serde_json::from_str(&line).unwrap();
    assert_eq!(told["brokers"].as_array().unwrap().len(), 3, "{told}");
    let ended = interrupt(cluster);
    assert!(ended.status.success(), "{ended:?}");
}
