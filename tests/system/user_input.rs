//! What users type and save: the cluster that a command reaches, files from Windows, local times, and killed workers.

use std::fs;
use std::process::{Command, Output};

use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::TestCluster;

/// Runs scripts in an empty home directory, with the broker in `CORELOG_BOOTSTRAP`.
struct Home {
    broker: Broker,
    directory: Scratch,
}

impl Home {
    fn start() -> Self {
        Self {
            broker: Broker::start(Options::default()).unwrap(),
            directory: Scratch::new("home").unwrap(),
        }
    }

    fn output(&self, script: &str) -> Output {
        let script = format!("corelog() {{ timeout 120 \"$0\" \"$@\"; }}\n{script}");
        Command::new("bash")
            .args(["-ec", &script])
            .arg(binary().unwrap())
            .current_dir(self.directory.path())
            .env_remove("CORELOG_PROFILE")
            .env("XDG_CONFIG_HOME", self.directory.path())
            .env("CORELOG_BOOTSTRAP", self.broker.kafka_address())
            .output()
            .unwrap()
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn fails(&self, script: &str, expected: &str) {
        let output = self.output(script);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(expected),
            "{script}: {error}"
        );
    }
}

#[test]
fn command_line_chooses_the_cluster_and_a_deletion_names_it() {
    let production = Home::start();
    let staging = Broker::start(Options::default()).unwrap();
    let (kafka, http) = (staging.kafka_address(), staging.http_address());
    production.run(&format!(
        "corelog profile create staging -b {kafka}
         corelog topic create orders
         corelog topic create orders --profile staging
         corelog publish orders hat --profile staging"
    ));
    let cluster = format!("in cluster staging ({kafka})");
    let delete = "corelog topic delete orders --profile staging";
    production.fails(delete, &format!("{cluster}, this"));
    production.fails(
        "CORELOG_PROFILE=staging corelog topic delete orders --yes",
        "unset one of them",
    );
    assert_eq!(
        production.run(&format!("{delete} --yes")),
        format!("deleted topic orders\n{cluster}\n")
    );
    assert!(production.run("corelog ls").contains("orders"));
    production.fails("corelog user delete absent --profile staging", &cluster);
    production.fails(
        &format!("corelog consume orders -e --http {http}"),
        "pass --bootstrap",
    );

    let saved = production.run(&format!(
        "CORELOG_USER=admin CORELOG_PASSWORD=hunter2 corelog profile create production >&2
         unset CORELOG_BOOTSTRAP
         corelog profile use production >&2
         corelog profile create test --http {http} >&2
         cat corelog/profiles/test.toml"
    ));
    assert_eq!(saved, format!("http = \"{http}\"\n"));
}

#[test]
fn lines_from_windows_become_the_same_records_and_payload_files_stay_exact() {
    let home = Home::start();
    let text = "\u{feff}Zoë,10\r\nZoë,\r\n";
    let wide = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for (topic, bytes) in [("utf8", text.as_bytes()), ("utf16", &wide)] {
        fs::write(home.directory.path().join(topic), bytes).unwrap();
        let printed = home.run(&format!(
            "corelog topic create {topic} exact-{topic} -p 1 >&2
             corelog publish {topic} -K , -Z --file {topic} >&2
             corelog publish {topic} -K , -Z < {topic} >&2
             corelog publish exact-{topic} --payload-file {topic} >&2
             corelog consume exact-{topic} -o earliest -e -f %v | cmp - {topic}
             corelog consume {topic} -o earliest -e -f '%k/%S;'"
        ));
        assert_eq!(printed, "Zoë/2;Zoë/-1;".repeat(2), "{topic}");
    }
}

#[test]
fn broker_joins_with_a_cluster_secret_from_windows() {
    let mut cluster = TestCluster::start().unwrap();
    let original = cluster.secret_file().unwrap();
    let copy = original.with_extension("txt");
    let secret = fs::read_to_string(original).unwrap();
    fs::write(&copy, format!("\u{feff}{}\r\n", secret.trim())).unwrap();
    let broker = &mut cluster.brokers[2];
    broker.kill9().unwrap();
    broker.set_argument("--cluster-secret-file", copy.to_str().unwrap());
    broker.restart().unwrap();
    cluster.wait_fully_replicated().unwrap();
}

#[test]
fn line_without_its_separator_is_refused() {
    let home = Home::start();
    home.run("corelog topic create t -p 1");
    for (script, expected) in [
        (
            "echo 'a;1' | corelog publish t -K ,",
            "line 1 does not contain the separator \",\"",
        ),
        (
            "echo a,1 | corelog publish t --key-field 1",
            r#"line 1 does not contain the separator "\t""#,
        ),
        (
            r"printf '\n\na' | corelog publish t -K ,",
            "line 3 does not contain",
        ),
        ("corelog publish t -K , a,1 b", "message 2 does not contain"),
    ] {
        home.fails(script, expected);
    }
    home.run(r"printf 'c\t1\n' | corelog publish t --key-field 1 --field-separator '\t'");
    assert_eq!(home.run("corelog consume t -o earliest -e -f %k"), "c");
}

#[test]
fn publish_stores_the_records_of_a_text_file_or_names_the_line_that_it_refuses() {
    let home = Home::start();
    let csv = "--key-field 2 --field-separator ,";
    let cases = [
        (
            r#""Li, Bo",k\n\nx,"k""\r\n""#,
            csv,
            "k=\"Li, Bo\",k;k\"\n=x,\"k\"\"\n\";",
            "",
        ),
        (
            r"\357\273\277k:1\r\n\357\273\277k:2\r\n\r\n",
            "-K :",
            "k=1;k=2;",
            "",
        ),
        (r"1\n\n2\n\n\n", "", "=1;=;=2;", ""),
        (r"\n", "-k k -Z", "k=NULL;", ""),
        (
            r#"x,k\n\ny,"k\nz,k\n"#,
            csv,
            "k=x,k;",
            "line 3 has a field 2 that begins with a quote",
        ),
        (
            r"k:1\nk:\353\n",
            "-K :",
            "k=1;",
            "line 2 is not valid UTF-8",
        ),
        (
            r"k:1\rk:2\r",
            "-K :",
            "",
            "line 1 contains a carriage return",
        ),
        (r"k\0:\0", "-K :", "", "line 1 contains a NUL"),
    ];
    for (topic, (input, flags, stored, error)) in cases.into_iter().enumerate() {
        let publish = format!(
            "corelog topic create t{topic} -p 1; printf '{input}' | corelog publish t{topic} {flags}"
        );
        match error {
            "" => drop(home.run(&publish)),
            _ => home.fails(&publish, error),
        }
        let null = if flags.contains("-Z") { "-Z" } else { "" };
        let consume = format!("corelog consume t{topic} -o earliest -e -f '%k=%v;' {null}");
        assert_eq!(home.run(&consume), stored, "{input}");
    }
}

#[test]
fn flag_beats_variable_beats_file() {
    let home = Home::start();
    home.run("echo \"data_dirs = ['file']\" > config; corelog cluster drive format file");
    let serve = "serve --config config --kafka-listen 127.0.0.1:0 --http-listen 127.0.0.1:0";
    let dev = "dev --kafka-port 0 --http-port 0";
    for (variables, command, expected) in [
        ("", serve.to_owned(), "file"),
        ("CORELOG_DATA_DIR=variable", serve.to_owned(), "variable"),
        (
            "CORELOG_DATA_DIR=variable",
            format!("{serve} --data-dir flag"),
            "flag",
        ),
        (
            "CORELOG_DATA_DIRS=file",
            format!("{serve} --data-dir flag"),
            "flag",
        ),
        (
            "CORELOG_DATA_DIRS=file",
            format!("{dev} --data-dir dev"),
            "dev",
        ),
    ] {
        let started = home.run(&format!(
            "coproc broker {{ exec env {variables} \"$0\" {command} --cores 1 --json; }}
             head -n 1 <&${{broker[0]}}; kill $broker_PID; wait"
        ));
        let field = format!(r#""data_dir":"{expected}""#);
        assert!(started.contains(&field), "{variables} {command}: {started}");
    }
}

#[test]
fn dev_applies_the_variables_of_the_settings() {
    let broker = Broker::start(Options {
        setup: Some("export CORELOG_DEFAULT_PARTITIONS=7".into()),
        ..Options::default()
    });
    let home = Home {
        broker: broker.unwrap(),
        directory: Scratch::new("home").unwrap(),
    };
    home.run("corelog topic create t; corelog publish t -p 6 x");
}

#[test]
fn value_that_cannot_apply_is_a_usage_error() {
    let home = Home::start();
    for (script, expected) in [
        (
            "corelog serve --data-dir a --data-dirs b",
            "data_dir = a has no effect",
        ),
        (
            "corelog serve --data-dir a --tls-client-ca-file ca.pem",
            "has no effect without tls",
        ),
        (
            "CORELOG_ALLOW_UNAUTHENTICATED=true corelog serve --data-dir a",
            "without authentication = \"optional\"",
        ),
        (
            "CORELOG_DATA_DIR=a corelog dev",
            "CORELOG_DATA_DIR does not apply",
        ),
        (
            "CORELOG_AUTHENTICATION=required corelog dev",
            "CORELOG_AUTHENTICATION does not apply",
        ),
        (
            "CORELOG_TOPICS_MAX=many corelog dev",
            "invalid CORELOG_TOPICS_MAX",
        ),
        ("corelog dev --peer-port 1", "requires --zones"),
        (
            "corelog dev --virtual-nodes-port 1",
            "requires --virtual-nodes",
        ),
        (
            "corelog ls --tls=false --ca-file ca.pem",
            "both tls=false and",
        ),
        ("corelog ls --auth-mechanism PLAIN", "without a user"),
        (
            "CORELOG_PASSWORD=x corelog ls --auth-user a --auth-mechanism MD5",
            "unknown mechanism",
        ),
        (
            "CORELOG_PASSWORD=x CORELOG_PASSWORD_FILE=f corelog ls",
            "both a password and",
        ),
        (
            "corelog serve --print-settings --cores 2",
            "only the defaults",
        ),
        (
            "corelog consume t -g g --share --max-retry-after 1s",
            "--exec",
        ),
        (
            "corelog consume t -g g --share --exec true -Z",
            "cannot be used with",
        ),
        (
            "corelog tune apply --root . --undo --data-dir a",
            "cannot be used with",
        ),
        // Each has a flag that excludes the required one.
        ("corelog publish t -K : --field-separator ,", "--key-field"),
        ("corelog consume t --exec true --partition 0", "--share"),
        ("corelog consume t -g g --lease 1s --rack a", "--share"),
        (
            "corelog consume t --group-protocol consumer --partition 0",
            "--group",
        ),
        (
            "corelog consume t -g g --share --exec true --timeout 1s",
            "--post",
        ),
        ("corelog search t --follow --max-lateness 1s", "--to"),
        (
            "corelog cluster init a b c --no-object-store --object-store-options a=b",
            "--object-store-url",
        ),
    ] {
        let output = home.output(script);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && error.contains(expected),
            "{script}: {output:?}"
        );
    }
}

#[test]
fn time_without_a_zone_is_local() {
    let home = Home::start();
    let reset = |time: &str| {
        format!("TZ=EST5EDT,M3.2.0,M11.1.0 corelog group reset g -t t --dry-run --json --to {time}")
    };
    home.run("corelog topic create t -p 1; corelog publish t now");
    // In UTC, this time would be before the message.
    let printed = home.run(&reset("$(TZ=EST5 date -d '+2 hours' +%FT%H:%M)"));
    assert!(printed.contains(r#""offset":1"#), "{printed}");
    home.fails(&reset("2026-11-01T01:30"), "2026-01-31T12:00:00Z");
}

#[test]
fn commands_and_their_children_die_with_a_killed_worker() {
    let home = Home::start();
    // The children are in a pipeline, in another process group, without the environment, and without a parent.
    let script = r#"
        corelog topic create t -p 1; corelog publish t job
        echo 'echo $$ >> pids; exec sleep 600' > child
        "$0" consume t -g g --share --from earliest --exec '
            echo $$ >> pids
            (setsid sh child &); (env -i /bin/sh child &); env -i timeout 600 /bin/sh child &
            sh child | cat' > /dev/null 2>&1 &
        for _ in $(seq 1200); do [ "$(cat pids | wc -l)" = 5 ] && break; sleep 0.05; done
        kill -9 $!"#;
    home.run(script);
    let pids = fs::read_to_string(home.directory.path().join("pids")).unwrap();
    assert_eq!(pids.lines().count(), 5);
    for pid in pids.lines() {
        wait::until("the process has ended", || {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
            stat.map_or(true, |stat| stat.contains(") Z "))
        });
    }
}
