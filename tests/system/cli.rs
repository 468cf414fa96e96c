//! End-to-end tests of the command line, each with its own broker if it needs one.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use corelog_cluster::BrokerProcess;
use corelog_harness::broker::{Broker, Options, binary, free_ports};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use serde_json::Value;

/// Runs commands against a test broker.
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

    /// Builds a command from whitespace-separated arguments.
    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(binary().unwrap());
        command
            .args(arguments.split_whitespace())
            .env("CORELOG_BOOTSTRAP", self.broker.kafka_address())
            .env("CORELOG_HTTP", self.broker.http_address())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Runs a command with `input` on its standard input.
    fn try_run(&self, arguments: &str, input: &str) -> Output {
        let mut child = self.command(arguments).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(input.as_bytes()).unwrap();
        drop(stdin);
        child.wait_with_output().unwrap()
    }

    /// Runs a command that must succeed and returns its standard output.
    fn run(&self, arguments: &str, input: &str) -> String {
        let output = self.try_run(arguments, input);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments}: {stderr}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command with JSON output and returns one object per line.
    fn run_json(&self, arguments: &str) -> Vec<Value> {
        let printed = self.run(&format!("{arguments} --output json"), "");
        let lines = printed.lines();
        lines
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// Runs a command that must fail and returns its standard error.
    fn run_failing(&self, arguments: &str) -> String {
        let output = self.try_run(arguments, "");
        assert!(
            !output.status.success(),
            "{arguments} succeeded unexpectedly"
        );
        String::from_utf8(output.stderr).unwrap()
    }

    /// The number of members in group `g`.
    fn member_count(&self) -> usize {
        let description = self.run_json("group describe g");
        description[0]["members"].as_array().unwrap().len()
    }

    fn partition_count(&self, topic: &str) -> usize {
        let description = self.run_json(&format!("topic describe {topic}"));
        description[0]["partition_states"].as_array().unwrap().len()
    }

    fn setting(&self, topic: &str, name: &str) -> String {
        let description = self.run_json(&format!("topic describe {topic}"));
        let settings = description[0]["all_settings"].as_array().unwrap();
        let entry = settings.iter().find(|entry| entry["name"] == name).unwrap();
        entry["value"].as_str().unwrap().to_owned()
    }
}

/// Sends SIGINT and waits for the process to exit.
fn interrupt(mut child: Child) -> Output {
    let id = child.id().to_string();
    let sent = Command::new("kill").args(["-INT", &id]).status().unwrap();
    assert!(sent.success());
    let deadline = Instant::now() + wait::TIMEOUT;
    // Keep standard input open so that only the signal can stop the process.
    let stdin = child.stdin.take();
    while child.try_wait().unwrap().is_none() {
        if Instant::now() > deadline {
            child.kill().unwrap();
            panic!("the process did not exit after SIGINT");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(stdin);
    child.wait_with_output().unwrap()
}

#[test]
fn text_from_clients_reaches_a_terminal_only_escaped() {
    const HOSTILE: &str = "a\x1b[31m\x1b]0;b\x07\u{9b}\u{202e}\nforged";
    let shell = Shell::start();
    shell.run("topic create t -p 1", "");
    let message =
        serde_json::json!({ "messages": [{ "message_key": HOSTILE, "payload": HOSTILE }] });
    let mut http = shell.broker.http().unwrap();
    http.post("/v1/topics/t/messages:publish", &message)
        .unwrap();
    let on_terminal = |arguments: &str| {
        let mut script = Command::new("script");
        script.args(["-qec", &format!(r#""$CORELOG" {arguments}"#), "/dev/null"]);
        script
            .env("CORELOG", binary().unwrap())
            .env("TEXT", HOSTILE);
        script.env("CORELOG_BOOTSTRAP", shell.broker.kafka_address());
        script
            .env("SHELL", "/bin/sh")
            .env("TERM", "dumb")
            .env("CLICOLOR_FORCE", "1");
        String::from_utf8(script.output().unwrap().stdout).unwrap()
    };
    for arguments in [
        r#"consume t -o earliest -n 1 --print-key -g "$TEXT""#,
        r#"consume t -o earliest -n 1 --json"#,
        r#"consume t -o earliest -n 1 -f "%k %v""#,
        r#"search t --format %v"#,
        r#"group describe "$TEXT""#,
        r#"group describe "$TEXT" --json"#,
        r#"group list"#,
        r#"search t"#,
        r#"trace t --key "$TEXT""#,
        r#"group delete "$TEXT""#,
        r#"group describe "$TEXT""#,
    ] {
        let printed = on_terminal(arguments);
        assert!(printed.contains("forged"), "{arguments}: {printed:?}");
        for raw in [
            "a\x1b[31m",
            "\x1b]",
            "\x07",
            "\u{9b}",
            "\u{202e}",
            "\nforged",
        ] {
            assert!(!printed.contains(raw), "{arguments}: {printed:?}");
        }
    }
    assert_eq!(shell.run("consume t -o earliest -n 1 -f %v", ""), HOSTILE);
    let piped = shell.run("consume t -o earliest -n 1", "");
    assert_eq!(piped, format!("{HOSTILE}\n"));
}

#[test]
fn topic_commands_accept_short_flags_aliases_and_units() {
    let shell = Shell::start();
    shell.run("topic create t -p 3 -r 1 -c retention.ms=7d", "");
    shell.run("topic alter t -c retention.bytes=1GiB", "");
    assert_eq!(shell.partition_count("t"), 3);
    assert_eq!(shell.setting("t", "retention.ms"), "604800000");
    assert_eq!(shell.setting("t", "retention.bytes"), "1073741824");
    for flag in ["-b", "--brokers"] {
        let list = format!("topic ls {flag} {},127.9.9.9", shell.broker.kafka_address());
        assert_eq!(
            shell.run(&list, ""),
            "TOPIC  PARTITIONS  ON DISK  TIERED\nt               3  0 B      0 B\n"
        );
    }
    shell.run("topic rm t", "");
    assert!(shell.run_json("topic ls").is_empty());
    shell.run("topic create a b -p -1 -r -1", "");
    assert!(
        shell
            .run_failing("topic create b c")
            .contains("already exists")
    );
    assert_eq!(shell.run_json("ls").len(), 3);
    assert!(
        shell
            .run_failing("-b 127.0.0.1:1 ls")
            .contains("127.0.0.1:1:")
    );
    shell.run("cluster info", "");
    assert!(
        shell
            .run_failing("topic create d -r 3")
            .contains("use 1, or -1")
    );
    assert!(
        shell
            .run_failing("consume a -p 1")
            .contains("it has 1 partition,")
    );
    assert_eq!(
        shell.run("publish a x", ""),
        "1 record acknowledged of 1 (1 byte)\n"
    );
}

#[test]
fn produce_and_consume_accept_rpk_and_kcat_arguments() {
    let shell = Shell::start();
    shell.run("topic create t -p 2", "");
    shell.run("produce t -p 1 -k k -H a=1:2 -H b:3 \"one\"", "");
    shell.run("produce -t t -p 1 two three", "");
    shell.run(r"topic produce t -p 1 -K \t", "x\ty\tz\n");
    shell.run("topic produce t -p 1", "last\n");
    for (arguments, expected) in [
        (
            r"t -o start -n 1 -f %t/%p/%o/%k/%v%%\n",
            "t/1/0/k/\"one\"%\n",
        ),
        (
            "-t t -o beginning -c 2 -f %K,%S,%s;",
            "1,5,\"one\";-1,3,two;",
        ),
        ("t --from -2 -e -K:", "x:y\tz\n:last\n"),
        ("t -o -10 -e -f %o", "01234"),
        ("t -o -1 -p 0 -e", ""),
        ("t -o -1 -p 1 -e", "last\n"),
        ("t --from 1h -e -f %o", "01234"),
        ("t -o @2020-01-01 -p 0,1 -e -f %o", "01234"),
        (
            "t -o -1 -p -1 -e -f %v{hex}%{%v{base64}}",
            "6c617374{bGFzdA==}",
        ),
        ("t --from 0s -e", ""),
        ("t -g g -o start -n 2 -f %o", "01"),
        ("t -g g -n 1", "three\n"),
    ] {
        let printed = shell.run(&format!("topic consume {arguments}"), "");
        assert_eq!(printed, expected, "{arguments}");
    }
    let record = &shell.run_json("consume t -o start -n 1")[0];
    assert_eq!(record["value"], "\"one\"");
    let printed = shell.run("consume t -o start -n 1 -f %T,%h", "");
    assert!(printed.starts_with(&format!("{},", record["timestamp_ms"])));
    assert!(printed.contains("a=1:2,b=3"), "{printed}");
    assert!(
        shell
            .run_failing("consume t -g g -o -1")
            .contains("--group")
    );
    let line = shell.run("consume t -o start -n 1 -f json", "");
    assert_eq!(line.parse::<Value>().unwrap(), *record);
    assert!(
        shell
            .run_failing("consume t -f %o{hex}")
            .contains("modifier")
    );
    assert!(shell.run_failing("consume t -o soon").contains("-N"));
    let address = shell.broker.kafka_address();
    shell.run(
        &format!(
            "--output json -b {address} produce t -p -1 -z zstd -- -{}",
            "x".repeat(500)
        ),
        "",
    );
    let inspect = format!("log inspect {}", shell.broker.data_directory().display());
    assert!(shell.run(&inspect, "").contains("zstd"));
    shell.run("group seek g -t t --to start", "");
    shell.run("group rm g -y", "");
    assert!(shell.run_json("group ls").is_empty());
}

#[test]
fn log_verify_follows_a_symlink_and_reports_corruption_despite_a_broken_pipe() {
    let scratch = Scratch::new("log-verify").unwrap();
    let [segment, link] = ["0.log", "link"].map(|name| scratch.path().join(name));
    std::os::unix::fs::symlink(&segment, &link).unwrap();
    for (content, code) in [("", 0), ("corrupt", 1)] {
        std::fs::write(&segment, content).unwrap();
        let closed = std::io::pipe().unwrap().1;
        let mut command = offline_command("log verify");
        let output = command.arg(&link).stdout(closed).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
}

#[test]
fn topic_alter_is_atomic() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 2", "");
    let before = shell.setting("orders", "retention.ms");

    let both = "topic alter orders --partitions 4 --config retention.ms=1h";
    assert_eq!(
        shell.run(&format!("{both} --dry-run"), ""),
        format!(
            "topic orders: would be altered\n  partitions = 4\n  retention.ms = 3600000\nin cluster {}\n",
            shell.broker.http_address()
        )
    );
    assert_eq!(
        shell.run_json(&format!("{both} --dry-run"))[0]["dry_run"],
        true
    );
    assert_eq!(shell.partition_count("orders"), 2);
    assert_eq!(shell.setting("orders", "retention.ms"), before);

    assert_eq!(shell.run_json(both)[0]["dry_run"], false);
    assert_eq!(shell.partition_count("orders"), 4);
    assert_eq!(shell.setting("orders", "retention.ms"), "3600000");

    let fewer = shell.run_failing("topic alter orders --partitions 3 --config retention.ms=2h");
    assert!(fewer.contains("partitions"), "{fewer}");
    let unknown = shell.run_failing("topic alter orders --partitions 8 --config retention.weeks=2");
    assert!(unknown.contains("retention.weeks"), "{unknown}");
    assert_eq!(shell.partition_count("orders"), 4);
    assert_eq!(shell.setting("orders", "retention.ms"), "3600000");

    let ordered = "topic alter orders --partitions 5 --config corelog.order=key";
    assert!(shell.run_failing(ordered).contains("multiple of 4"));
    assert_eq!(shell.partition_count("orders"), 4);
    assert_ne!(shell.setting("orders", "corelog.order"), "key");

    shell.run("topic alter orders --delete-config retention.ms", "");
    assert_eq!(shell.setting("orders", "retention.ms"), before);
    let no_changes = shell.run_failing("topic alter orders");
    assert!(no_changes.contains("--partitions"), "{no_changes}");
}

#[test]
fn delete_records_removes_only_earlier_offsets() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 1", "");
    shell.run("publish orders", "one\ntwo\nthree\n");
    for (invalid_flags, expected) in [
        ("--before 2", "--partition"),
        ("--before 2 --partition 9", "no partition 9"),
    ] {
        let rejected = shell.try_run(&format!("topic delete-records orders {invalid_flags}"), "");
        let stderr = String::from_utf8(rejected.stderr).unwrap();
        assert!(stderr.contains(expected), "{stderr}");
        assert_eq!(rejected.status.code(), Some(2), "{stderr}");
    }

    let starts = shell.run_json("topic delete-records orders --partition 0 --before 2 -y");
    assert_eq!(starts[0]["log_start_offset"], 2);
    let read = shell.run("consume orders --from earliest --exit-at-end", "");
    assert!(read.contains("three") && !read.contains("two"), "{read}");

    let past_the_end = shell.run_failing("topic delete-records orders --partition 0 --before 9 -y");
    assert!(
        past_the_end.contains("shows the valid offsets"),
        "{past_the_end}"
    );
    let all = shell.run_json("topic delete-records orders --before latest -y");
    assert_eq!(all[0]["log_start_offset"], 3);
}

#[test]
fn deletion_of_messages_needs_a_confirmation() {
    let shell = Shell::start();
    shell.run("topic create orders empty -p 1", "");
    shell.run("publish orders", "one\ntwo\nthree\n");
    shell.run("group reset billing --topic orders --to 1", "");
    for (change, messages, unprocessed) in [
        ("alter orders -c retention.ms=1", 3, 2),
        ("delete-records orders -p 0 --before 2", 2, 1),
        ("delete orders empty", 3, 2),
    ] {
        let refused = shell.run_failing(&format!("topic {change}"));
        let loss = format!("up to {messages} messages");
        let group = format!("group billing has not processed {unprocessed} of them");
        for expected in [&loss, &group, "--yes"] {
            assert!(refused.contains(expected), "{refused}");
        }
    }
    assert_eq!(shell.setting("orders", "retention.ms"), "86400000");
    // Only the empty topic was deleted.
    assert_eq!(shell.run_json("topic list").len(), 1);

    for (answer, remaining) in [("n", 1), ("y", 0)] {
        let script = format!("echo {answer} | script -qc \"$0 topic delete orders\" /dev/null");
        let printed = crate::readme::run(&script, &shell.broker.kafka_address());
        assert!(printed.contains("Continue? [y/N]"), "{printed}");
        assert_eq!(shell.run_json("topic list").len(), remaining);
    }
}

#[test]
fn named_profiles_switch_between_clusters() {
    let shells = [Shell::start(), Shell::start()];
    let [first, second] = shells.each_ref().map(|shell| shell.broker.kafka_address());
    let home = Scratch::new("profiles").unwrap();
    let try_run = |arguments: &str| {
        let mut command = offline_command(arguments);
        command.env_clear().env("HOME", home.path());
        command.output().unwrap()
    };
    let run = |arguments: &str| {
        let output = try_run(arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run(&format!("profile create east -b {first}"));
    run(&format!("profile create west -b {second}"));
    run("profile use east");
    run("topic create in-east");
    run("profile use west");
    run("topic create in-west");
    assert!(run("ls --profile east").contains("in-east"));
    assert!(!run("ls").contains("in-east"));
    assert!(run("profile list --json").contains(r#""name":"west","current":true"#));
    for invalid in ["use north", "create east", "create ../east"] {
        let output = try_run(&format!("profile {invalid}"));
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }

    // The settings of the current profile never reach other brokers.
    run(&format!("profile create secured -b {second} --tls"));
    run("profile use secured");
    assert!(run(&format!("ls -b {first}")).contains("in-east"));
    run("profile delete secured");
    assert!(!run("profile list").contains('*'));
}

#[test]
fn remedy_of_migrate_verify_changes_only_the_target() {
    let source = Shell::start();
    let target = Shell::start();
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() * 1_000;
    // The target has a duplicate, so its offsets differ.
    for (shell, payloads) in [(&source, "abc"), (&target, "aabc")] {
        shell.run("topic create orders -p 1", "");
        let messages = payloads.chars().map(|payload| {
            serde_json::json!({ "payload": payload, "message_id": payload, "created_at_ms": now_ms })
        });
        let body = serde_json::json!({ "messages": Vec::from_iter(messages) });
        let mut http = shell.broker.http().unwrap();
        http.post("/v1/topics/orders/messages:publish", &body)
            .unwrap();
    }
    source.run("group reset audit --topic orders --to 1", "");
    let verify = format!(
        "migrate verify --source {} --target {}",
        source.broker.kafka_address(),
        target.broker.kafka_address()
    );
    let refused = source.try_run(&format!("{verify} --json"), "");
    let findings = String::from_utf8(refused.stdout).unwrap();
    assert!(
        findings.contains("reach the end in the source"),
        "{findings}"
    );

    // The remedy runs in the environment of the source.
    let remedy = findings.split('`').nth(1).unwrap();
    let output = Command::new("sh")
        .args(["-c", &remedy.replacen("corelog ", r#""$CORELOG" "#, 1)])
        .env("CORELOG", binary().unwrap())
        .env("CORELOG_BOOTSTRAP", source.broker.kafka_address())
        .env("CORELOG_HTTP", source.broker.http_address())
        .output()
        .unwrap();
    assert!(output.status.success(), "{remedy}: {output:?}");
    for (shell, offset) in [(&source, 1), (&target, 2)] {
        let group = &shell.run_json("group describe audit")[0];
        assert_eq!(group["partitions"][0]["committed_offset"], offset);
    }
    source.run(&verify, "");

    // Waiting does not help for an empty partition.
    source.run("topic create refunds -p 1", "");
    target.run("topic create refunds -p 1", "");
    source.run("group reset billing --topic refunds --to 0", "");
    let refused = source.try_run(&format!("{verify} --json"), "");
    let findings = String::from_utf8(refused.stdout).unwrap();
    assert!(!findings.contains("wait for MirrorMaker"), "{findings}");
    assert!(
        findings.contains("--topic=refunds --partition 0 --to 0"),
        "{findings}"
    );
}

#[test]
fn migrate_names_the_different_defaults_and_what_it_has_not_compared() {
    let [source, target] = [(); 2].map(|()| Shell::start());
    source.run("topic create refunds -p 1", "");
    source.run("topic create orders -p 1", "");
    target.run("topic create orders -p 1", "");
    target.run("group reset stale --topic orders --to 0", "");
    let [from, to] = [&source, &target].map(|shell| shell.broker.kafka_address());
    let migrate = |verb| {
        source.run(
            &format!("migrate {verb} orders --source {from} --target {to} --json"),
            "",
        )
    };

    let findings = migrate("verify");
    for unseen in [
        "other topics of the source: refunds",
        "only in the target: stale",
        "ACLs, users",
    ] {
        assert!(findings.contains(unseen), "{findings}");
    }
    let findings = migrate("check");
    assert!(
        findings.contains("share.auto.offset.reset") && findings.contains("share.isolation.level"),
        "{findings}"
    );
    // `corelog dev` creates topics on first use.
    assert!(!findings.contains("first use"), "{findings}");
    target.run("cluster config set auto_create_topics=false", "");
    assert!(migrate("check").contains("no topic on first use"));
}

#[test]
fn migrate_creates_by_an_apply_and_configures_mirror_maker() {
    let [source, target] = [(); 2].map(|()| Shell::start());
    source.run(
        "topic create orders.replica __audit -p 2 -c retention.ms=7d",
        "",
    );
    source.run(
        "acl create --tenant default --user bob --operation read --topic orders.replica",
        "",
    );
    let scratch = Scratch::new("migrate").unwrap();
    let [declarations, properties] = ["kafka.toml", "mm2.properties"]
        .map(|name| scratch.path().join(name).display().to_string());
    let [from, to] = [&source, &target].map(|shell| shell.broker.kafka_address());
    let check = format!("migrate check --source {from} --target {to} --json");

    let refused = source.try_run(&format!("{check} --write-declarations {declarations}"), "");
    let findings = String::from_utf8(refused.stdout).unwrap();
    assert!(
        !refused.status.success() && findings.contains("no setting makes it copy"),
        "{findings}"
    );
    let plan = target.run(&format!("apply {declarations} --dry-run"), "");
    assert!(
        plan.contains("create topic default/orders.replica") && plan.contains("create ACL"),
        "{plan}"
    );

    let flags = format!("--exclude __audit --create --write-mirror-maker {properties}");
    assert!(
        source
            .run(&format!("{check} {flags}"), "")
            .contains("created with 2 partitions")
    );
    let plan = target.run(&format!("apply {declarations} --dry-run --json"), "");
    assert!(
        plan.lines().count() == 1 && plan.contains("__audit"),
        "{plan}"
    );
    let properties = std::fs::read_to_string(properties).unwrap();
    for line in [
        "old->new.topics.exclude = __audit\n",
        "new.producer.max.request.size = ",
        "\nreplication.factor = 1\n",
    ] {
        assert!(properties.contains(line), "{properties}");
    }
}

#[test]
fn stored_data_is_closed_to_other_users() {
    let store = Scratch::new("store").unwrap();
    let options = Options {
        setup: Some("umask 0".into()),
        arguments: vec![format!(
            "--object-store-url=file://{}",
            store.path().display()
        )],
        ..Options::default()
    };
    let mut shell = Shell {
        broker: Broker::start(options).unwrap(),
    };
    shell.run("topic create t -c corelog.inline.max.bytes=262144", "");
    shell.run("publish t", &"x".repeat(300_000));
    let data = shell.broker.data_directory();
    // The files that other users can reach and read.
    let readable = |filter: &str| {
        let mut find = Command::new("find");
        find.args([&data, store.path()]).args([
            "-mindepth",
            "1",
            "-type",
            "d",
            "!",
            "-perm",
            "-o=x",
            "-prune",
            "-o",
        ]);
        let found = find
            .args(filter.split(' '))
            .args(["-perm", "-o=r", "-print"])
            .output()
            .unwrap();
        String::from_utf8(found.stdout).unwrap()
    };
    assert_eq!(readable("-type f"), "");

    shell.broker.stop().unwrap();
    let opened = Command::new("chmod")
        .args(["-R", "o+rX"])
        .args([&data, store.path()])
        .status();
    assert!(opened.unwrap().success());
    let with_contents = "-type f -size +0 ! -name corelog.* ! -path */ballast/*";
    assert!(readable(with_contents).contains(store.path().to_str().unwrap()));
    shell.broker.restart().unwrap();
    wait::until("the directories are closed", || {
        readable(with_contents).is_empty()
    });
}

#[test]
fn debug_bundle_has_the_reports_of_the_brokers_that_respond() {
    let shell = Shell::start();
    let scratch = Scratch::new("bundle").unwrap();
    let file = scratch.path().join("bundle.tar.gz").display().to_string();
    let address = shell.broker.http_address();
    let bundle = format!("debug bundle --file {file} --http 127.0.0.1:1,{address}");
    let result = &shell.run_json(&bundle)[0];
    assert_eq!(result["brokers"], 1, "{result}");
    assert_eq!(result["errors"].as_array().unwrap().len(), 1, "{result}");
    let extract = |pattern: &str| {
        let mut tar = Command::new("tar");
        let output = tar
            .args(["--wildcards", "-xzOf", &file, pattern])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(extract("*/attention.json").contains("findings"));
    assert!(extract("*/metrics.txt").contains("corelog_build_info"));
    assert!(extract("*/settings.json").contains("default_retention_ms"));
    let broker: Value = extract("*/broker.json").parse().unwrap();
    assert_eq!(broker["settings"]["zone"], r#""a""#);
    assert!(broker["log"].to_string().contains("INFO"), "{broker}");
    assert!(extract("*/summary.json").contains("127.0.0.1:1"));
    assert!(shell.run_failing(&bundle).contains("exists"));
}

#[test]
fn group_reset_changes_offsets_unless_dry_run() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 1", "");
    shell.run("publish orders", "one\ntwo\nthree\n");
    shell.run(
        "consume orders --group billing --from earliest --exit-at-end",
        "",
    );
    let position = || {
        let description = shell.run_json("group describe billing");
        description[0]["partitions"][0]["committed_offset"]
            .as_i64()
            .unwrap()
    };
    assert_eq!(position(), 3);
    shell.run("group reset billing --topic orders --to 1 --dry-run", "");
    assert_eq!(position(), 3);
    shell.run("group reset billing --topic orders --to 1", "");
    assert_eq!(position(), 1);
    for (change, loss) in [
        ("reset billing --topic orders --to 2", "up to 1 message of"),
        ("delete billing", "up to 2 messages"),
    ] {
        let refused = shell.run_failing(&format!("group {change}"));
        assert!(
            refused.contains(loss) && refused.contains("--yes"),
            "{refused}"
        );
        assert_eq!(position(), 1);
    }
    shell.run("group reset billing --topic orders --to latest --yes", "");
    let listed = shell.run_json("group list");
    assert_eq!(listed[0]["group"], "billing");
    shell.run("group delete billing", "");
    assert_eq!(shell.run_json("group list").len(), 0);
}

#[test]
fn group_commands_handle_offsets_outside_the_log() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 1", "");
    shell.run("publish orders", "one\ntwo\nthree\n");
    let mut kafka = shell.broker.kafka().unwrap();
    for (offset, past_end) in [(3, false), (4, true)] {
        kafka.commit("g", "orders", 0, offset).unwrap();
        let description = shell.run_json("group describe g");
        let position = &description[0]["partitions"][0];
        assert_eq!(position["committed_offset"], offset);
        assert_eq!(position["high_watermark"], 3);
        let text = shell.run("group describe g", "");
        assert_eq!(text.contains("(past end)"), past_end, "{text}");
    }
    for offset in [-1, i64::MIN] {
        kafka.commit("g", "orders", 0, offset).unwrap();
        let description = shell.run_json("group describe g");
        let position = &description[0]["partitions"][0];
        assert!(position["committed_offset"].is_null(), "{position}");
        assert_eq!(position["lag_records"], 3);
        shell.run("group reset g --topic orders --to 1 --dry-run", "");
        let consumed = shell.run("consume orders --group g --from earliest --exit-at-end", "");
        assert_eq!(consumed, "one\ntwo\nthree\n");
        assert_eq!(kafka.committed("g", "orders", 0).unwrap(), 3);
    }
}

#[test]
fn group_describe_shows_assignments_without_commits() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 2", "");
    let consumer = shell.command("consume orders --group g").spawn().unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    let positions = loop {
        let output = shell.try_run("group describe g --json", "");
        let description: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        match description["partitions"].as_array() {
            Some(positions) if !positions.is_empty() => break positions.clone(),
            _ => assert!(Instant::now() < deadline, "{description}"),
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    interrupt(consumer);
    assert_eq!(positions.len(), 2);
    assert!(
        positions
            .iter()
            .all(|entry| entry["committed_offset"].is_null() && entry["lag_records"] == 0)
    );
}

#[test]
fn consumer_leaves_group_when_stdout_fails() {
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
    assert_eq!(shell.member_count(), 0);

    shell.run("group reset g --topic orders --to earliest", "");
    let full = File::options().write(true).open("/dev/full").unwrap();
    let full = shell.command(consume).stdout(full).output().unwrap();
    assert_eq!(full.status.code(), Some(1));
    assert_eq!(shell.member_count(), 0);
}

#[test]
fn sigint_stops_publisher_waiting_for_input() {
    let shell = Shell::start();
    shell.run("topic create orders --partitions 1", "");
    let mut publisher = shell.command("publish orders").spawn().unwrap();
    let stdin = publisher.stdin.as_mut().unwrap();
    stdin.write_all(b"whole\nhal").unwrap();
    shell.run("consume orders --from earliest --max-records 1", "");
    let output = interrupt(publisher);
    assert!(output.status.success(), "{output:?}");
    let read = shell.run("consume orders --from earliest --exit-at-end", "");
    assert_eq!(read, "whole\n");
}

#[test]
fn interrupted_file_publish_exits_with_130() {
    let shell = Shell::start();
    shell.run("topic create long", "");
    let file = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("long-file");
    std::fs::write(&file, "x\n".repeat(20_000_000)).unwrap();
    let arguments = format!("publish long --file {}", file.display());
    let publisher = shell.command(&arguments).spawn().unwrap();
    shell.wait_for_publishes();
    let output = interrupt(publisher);
    std::fs::remove_file(&file).unwrap();
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains("interrupted after line"), "{stderr}");
}

#[test]
fn sigint_stops_benchmark_and_prints_results() {
    let shell = Shell::start();
    for kind in ["publish", "round-trip"] {
        let arguments =
            format!("bench {kind} --topic load --rate 100 --warm-up 0 --duration 60s --json");
        let child = shell.command(&arguments).spawn().unwrap();
        shell.wait_for_publishes();
        let output = interrupt(child);
        assert!(output.status.success(), "{kind}: {output:?}");
        let results: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(results["records"].as_u64().unwrap() > 0, "{results}");
        assert!(results["seconds"].as_f64().unwrap() < 60.0, "{results}");
        assert_eq!(results["errors"], 0, "{results}");
    }
}

/// A command that needs no broker.
fn offline_command(arguments: &str) -> Command {
    let mut command = Command::new(binary().unwrap());
    command
        .args(arguments.split_whitespace())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

#[test]
fn probe_describes_machine_and_succeeds_despite_findings() {
    let probe = |arguments: &str| {
        let arguments = format!("tune probe --data-dir /proc/not-there {arguments}");
        let output = offline_command(&arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let report: Value = serde_json::from_str(&probe("--json")).unwrap();
    for finding in report["findings"].as_array().unwrap() {
        assert!(!finding["remedy"].as_str().unwrap().is_empty(), "{finding}");
    }
    assert!(report["memory"]["total_bytes"].as_u64().unwrap() > 0);
    let text = probe("--cores 18446744073709551615");
    for fact in ["processors", "memory", "io_uring", "data dir"] {
        assert!(text.lines().any(|line| line.starts_with(fact)), "{text}");
    }
    assert!(text.contains("(processors.too_few)"), "{text}");

    let rejected = offline_command("tune probe --data-dir /proc/version").output();
    let rejected = rejected.unwrap();
    assert_eq!(rejected.status.code(), Some(1));
    let stderr = String::from_utf8(rejected.stderr).unwrap();
    assert!(stderr.contains("not a directory"), "{stderr}");
}

#[test]
fn tune_core_reports_stages_and_baselines() {
    let directory = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("tune-core-test");
    let arguments = format!(
        "tune core --data-dir {} --duration 1s --json",
        directory.display()
    );
    let measured = offline_command(&arguments).output().unwrap();
    assert!(measured.status.success(), "{measured:?}");
    assert!(
        !directory.exists(),
        "the command must remove the directory that it created"
    );
    let report: Value = serde_json::from_slice(&measured.stdout).unwrap();
    for result in report["measurements"].as_array().unwrap() {
        let costs = result["costs"].as_array().unwrap();
        let stages: Vec<&str> = costs
            .iter()
            .map(|cost| cost["stage"].as_str().unwrap())
            .collect();
        assert_eq!(
            stages,
            ["receive", "verify", "append", "send", "checksum", "copy"]
        );
        assert!(result["publish_records_per_s"].as_f64().unwrap() > 0.0);
    }
}

/// Interrupts a measurement that writes to disk, well before its first result.
fn interrupt_measurement(kind: &str) {
    let directory = std::path::Path::new(env!("CARGO_TARGET_TMPDIR"));
    let directory = directory.join(format!("tune-{kind}-signal"));
    let arguments = format!(
        "tune {kind} --data-dir {} --duration 3600s",
        directory.display()
    );
    let child = offline_command(&arguments).spawn().unwrap();
    while !directory.exists() {
        std::thread::sleep(Duration::from_millis(10));
    }
    std::thread::sleep(Duration::from_secs(1));
    let output = interrupt(child);
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains("before anything was measured"), "{stderr}");
    assert!(!directory.exists(), "tune {kind} left files behind");
}

#[test]
fn sigint_stops_measurement_and_removes_its_files() {
    interrupt_measurement("disk");
    interrupt_measurement("core");
}

#[test]
fn tune_net_client_and_server_measure_and_exit() {
    let mut server = offline_command("tune net --listen 127.0.0.1:0 --json")
        .spawn()
        .unwrap();
    let mut info = String::new();
    let mut stdout = BufReader::new(server.stdout.take().unwrap());
    stdout.read_line(&mut info).unwrap();
    let info: Value = serde_json::from_str(&info).unwrap();
    let address = info["address"].as_str().unwrap();
    let connect = format!("tune net --duration 1s --json --connect {address}");
    let measured = offline_command(&connect).output().unwrap();
    assert!(measured.status.success(), "{measured:?}");
    let report: Value = serde_json::from_slice(&measured.stdout).unwrap();
    assert_eq!(report["peer"], address);
    let results = report["measurements"].as_array().unwrap();
    assert!(!results.is_empty());
    for result in results {
        assert!(result["messages_per_s"].as_f64().unwrap() > 0.0, "{result}");
    }
    assert!(server.wait().unwrap().success());

    let no_server = offline_command(&connect).output().unwrap();
    assert_eq!(no_server.status.code(), Some(1));
    let stderr = String::from_utf8(no_server.stderr).unwrap();
    assert!(stderr.contains("--listen"), "{stderr}");
}

#[test]
fn broker_creates_no_files_if_port_is_in_use() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let directory = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("taken-port");
    let arguments = format!(
        "dev --data-dir {} --kafka-port 0 --http-port {port}",
        directory.display()
    );
    let rejected = offline_command(&arguments).output().unwrap();
    assert_eq!(rejected.status.code(), Some(1));
    let stderr = String::from_utf8(rejected.stderr).unwrap();
    let address = format!("127.0.0.1:{port}");
    assert!(stderr.contains(&address), "{stderr}");
    assert!(stderr.contains("another port"), "{stderr}");
    assert!(!directory.exists());
}

#[test]
fn local_cluster_recovers_from_interrupted_first_start() {
    let scratch = Scratch::new("dev-zones").unwrap();
    let directory = scratch.path().join("data");
    let ports: [u16; 6] = free_ports().unwrap();
    let log = directory.join("zone-b.log");
    let start = |kafka: u16, http: u16| {
        let arguments =
            format!("dev --zones 3 --json --kafka-port {kafka} --http-port {http} --data-dir");
        offline_command(&arguments).arg(&directory).spawn().unwrap()
    };
    let rejected = start(ports[0], ports[1]).wait_with_output().unwrap();
    let stderr = String::from_utf8(rejected.stderr).unwrap();
    assert!(stderr.contains("assigned twice"), "{stderr}");

    let mut first = start(ports[0], ports[3]);
    let deadline = Instant::now() + Duration::from_secs(30);
    while !directory.join("zone-a/corelog.identity").exists() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    first.kill().unwrap();
    first.wait().unwrap();
    std::fs::write(&log, "the earlier run\n").unwrap();
    // The orphaned brokers stop on their own, but hold their ports until they exit.
    let (mut cluster, line) = loop {
        let mut cluster = start(ports[0], ports[3]);
        let mut line = String::new();
        let printed = cluster.stdout.as_mut().unwrap();
        BufReader::new(printed).read_line(&mut line).unwrap();
        if !line.is_empty() {
            break (cluster, line);
        }
        let rejected = cluster.wait_with_output().unwrap();
        let stderr = String::from_utf8(rejected.stderr).unwrap();
        let shutdown_errors = ["is in use", "open in another process"];
        assert!(
            shutdown_errors
                .iter()
                .any(|fragment| stderr.contains(fragment)),
            "{stderr}"
        );
        assert!(Instant::now() < deadline, "{stderr}");
        std::thread::sleep(Duration::from_millis(20));
    };
    let info: Value = serde_json::from_str(&line).unwrap();
    assert_eq!(info["brokers"].as_array().unwrap().len(), 3, "{info}");
    assert!(
        std::fs::read_to_string(log)
            .unwrap()
            .contains("the earlier run")
    );

    // The restart command repeats the CPU affinity, and the broker that it starts is listed at the end.
    let cpu = sched_getcpu();
    let mut only_cpu = CpuSet::new();
    only_cpu.set(cpu);
    sched_setaffinity(Some(Pid::from_child(&cluster)), &only_cpu).unwrap();
    let victim = &info["brokers"][2];
    let pid = Pid::from_raw(victim["pid"].as_i64().unwrap() as i32).unwrap();
    kill_process(pid, Signal::KILL).unwrap();
    let mut notes = stderr_lines(&mut cluster);
    let note = notes.find(|line| line.contains("To restart it")).unwrap();
    let note: Value = serde_json::from_str(&note).unwrap();
    let restart = note["note"].as_str().unwrap().lines().last().unwrap();
    if sched_getaffinity(None).unwrap().count() > 1 {
        assert!(
            restart.contains(&format!("taskset --cpu-list {cpu} ")),
            "{restart}"
        );
    }
    let mut command = Command::new("sh");
    command.args(["-c", &format!("exec {restart}")]);
    let mut restarted = BrokerProcess::new(scratch.path().join("restarted.log"));
    restarted.spawn(command).unwrap();
    let is_listening = || std::net::TcpStream::connect(victim["http"].as_str().unwrap()).is_ok();
    restarted.wait_until_ready(is_listening).unwrap();
    let output = interrupt(cluster);
    assert!(output.status.success(), "{output:?}");
    assert!(notes.any(|line| line.contains("broker 3 (zone c) keeps running")));
}

fn stderr_lines(child: &mut Child) -> impl Iterator<Item = String> + use<> {
    BufReader::new(child.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap)
}

#[test]
fn cluster_wait_starts_before_the_broker() {
    let mut shell = Shell::start();
    shell.broker.kill9().unwrap();
    let output = shell.try_run("cluster wait --timeout 1ms", "");
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("gave up after 1ms"));
    let waiting = ["CORELOG_HTTP", "CORELOG_BOOTSTRAP"].map(|unused| {
        let mut child = shell
            .command("cluster wait")
            .env_remove(unused)
            .spawn()
            .unwrap();
        let mut notes = stderr_lines(&mut child);
        let first = notes.next().unwrap();
        assert!(first.contains("waiting: "), "{first}");
        (child, notes)
    });
    shell.broker.restart().unwrap();
    for (mut child, notes) in waiting {
        let status = wait::for_value("the command exits", || child.try_wait().unwrap());
        assert!(status.success(), "{:?}", Vec::from_iter(notes));
    }
}

#[test]
fn growth_names_the_producers_that_can_fail() {
    let shell = Shell::start();
    for (index, (setting, change, expected)) in [
        ("order=none", "-p 2", ""),
        ("order=none", "-p 2 -c corelog.order=key", "acks=0"),
        ("order=key", "-p 2", "linger.ms"),
        ("partitioner=routed", "-p 2", "slot table"),
        ("partitioner=routed", "--move-key a", "slot table"),
    ]
    .into_iter()
    .enumerate()
    {
        shell.run(
            &format!("topic create t{index} -p 1 -c corelog.{setting}"),
            "",
        );
        let output = shell.try_run(&format!("topic alter t{index} {change} --dry-run"), "");
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && notes.contains(expected),
            "{output:?}"
        );
        assert_eq!(notes.is_empty(), expected.is_empty(), "{notes}");
    }
}

#[test]
fn lowering_the_retention_of_stored_messages_warns() {
    let shell = Shell::start();
    let warns = |change: &str| {
        let output = shell.try_run(&format!("topic alter t {change}"), "");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("can be deleted before its delivery")
    };
    shell.run("topic create t", "");
    assert!(!warns("-c retention.ms=12h"));
    shell.run("publish t --delay 10h", "later\n");
    assert!(warns("-c retention.ms=1h --dry-run"));
    assert!(!warns("-c retention.ms=-1"));
    assert!(!warns("--delete-config retention.ms --dry-run"));
    assert!(!warns("--delete-config retention.ms"));
    assert!(warns("-c retention.ms=1h --dry-run"));

    shell.run("group reset billing --topic t --to earliest", "");
    let lowered = shell.try_run("topic alter t -c retention.ms=1h", "");
    let notes = String::from_utf8_lossy(&lowered.stderr);
    let backlog = "group billing has not processed up to 1 message";
    assert!(notes.contains(backlog), "{notes}");
}

#[test]
fn sizes_permissions_and_control_characters_are_printed() {
    let shell = Shell::start();
    shell.run("topic create t", "");
    shell.run("publish t", "\x1b[2J\n");
    assert!(shell.run("search t", "").ends_with("\t\\x1b[2J\n"));
    assert_eq!(shell.run("search t -f %v", ""), "\x1b[2J");
    let bytes = shell.run_json("topic list")[0]["log_bytes"]
        .as_u64()
        .unwrap();
    assert!(bytes > 0);
    let described = shell.run("topic describe t", "");
    assert!(
        described.contains(&format!("{bytes} B on disk")),
        "{described}"
    );
    let permissions = shell.run("whoami --permissions --topic t", "");
    let last = permissions.lines().last().unwrap();
    assert!(
        last.starts_with("topic") && last.contains("write"),
        "{permissions}"
    );
}

#[test]
fn cluster_config_changes_defaults_and_the_log_level() {
    let mut shell = Shell::start();
    let logs_creation = |shell: &Shell, topic: &str| {
        shell.run(&format!("topic create {topic}"), "");
        // Changes are logged in order, so the topic's line precedes this one.
        let filter = format!("log_level=info,{topic}=off");
        shell.run(&format!("cluster config set {filter} --broker 1"), "");
        let log = || std::fs::read_to_string(shell.broker.log_path()).unwrap();
        wait::until("the change is logged", || log().contains(&filter));
        log().contains(&format!("topic {topic} created"))
    };
    shell.run("cluster config set log.retention.ms=3d log_level=warn", "");
    assert!(!logs_creation(&shell, "quiet"));
    assert!(logs_creation(&shell, "loud"));
    let listed = shell.run("cluster config list --changed", "");
    assert!(
        listed.contains("broker 1: info,loud=off") && !listed.contains("topics_max"),
        "{listed}"
    );

    shell.run("cluster config reset log_level --broker 1", "");
    for (change, value) in [
        ("reset default_retention_ms", "86400000"),
        ("set default_retention_ms=1h", "3600000"),
    ] {
        let planned = shell.run_json(&format!("cluster config {change} --dry-run"));
        assert_eq!(planned[0]["value"], value);
    }
    let misspelled = shell.run_failing("cluster config set default_retention=1h");
    assert!(
        misspelled.contains("mean default_retention_ms?"),
        "{misspelled}"
    );
    shell.broker.kill9().unwrap();
    shell.broker.restart().unwrap();
    assert!(!logs_creation(&shell, "restarted"));
    assert_eq!(shell.setting("restarted", "retention.ms"), "259200000");
    assert_eq!(
        shell.run_json("cluster config get log_level")[0]["source"],
        "cluster"
    );
    assert!(
        shell
            .run_failing("cluster config set cores=2")
            .contains("configuration file")
    );
    assert!(
        shell
            .run("cluster finalize-upgrade", "")
            .contains("nothing to finalize")
    );
    let preview = shell.run("cluster finalize-upgrade --dry-run", "");
    assert!(preview.contains("the highest that all of its brokers support"));
}
