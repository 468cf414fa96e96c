//! The web console: its files, and the browser scenarios in `tests/console/`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_harness::broker::{Broker, Options, free_ports};
use corelog_harness::network::Isolation;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::TestCluster;
use serde_json::{Value, json};

use crate::security::cli::SecureDev;

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

pub fn run_scenario(name: &str, input: &Value) {
    assert!(
        std::env::var_os("CORELOG_NODE_MODULES").is_some(),
        "set CORELOG_NODE_MODULES to the packages of console/package-lock.json, as ./test does"
    );
    let script = repository().join(format!("tests/console/{name}.mjs"));
    run(Command::new("node").arg(script).arg(input.to_string()));
}

fn url(broker: &Broker) -> String {
    format!("http://{}", broker.http_address())
}

fn run_on_new_broker(scenario: &str) {
    let _isolation = Isolation::enter().unwrap();
    let broker = Broker::start(Options::default()).unwrap();
    run_scenario(scenario, &json!({ "url": url(&broker) }));
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files_in(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

#[test]
fn every_file_is_served_with_a_strict_policy() {
    let broker = Broker::start(Options::default()).unwrap();
    let mut http = broker.http().unwrap();
    // A link from another site may open the console, but that site may not use the API.
    let cross_site = "sec-fetch-site: cross-site\r\n";
    let index = http.request_with("GET", "/", cross_site, b"").unwrap();
    assert_eq!(index.status, 200);
    assert_eq!(index.header("x-content-type-options"), Some("nosniff"));
    let policy = index.header("content-security-policy").unwrap();
    assert!(policy.contains("default-src 'none'") && policy.contains("frame-ancestors 'none'"));
    assert!(!policy.contains("unsafe"), "{policy}");

    let console = repository().join("console");
    for file in [
        files_in(&console.join("src")),
        files_in(&console.join("vendor")),
    ]
    .concat()
    {
        let path = format!("/{}", file.strip_prefix(repository()).unwrap().display());
        let response = http.request("GET", &path, b"").unwrap();
        assert_eq!(response.status, 200, "add {path} to src/console.rs");
        assert!(response.body == fs::read(&file).unwrap(), "{path}");
    }

    let cached = format!("if-none-match: {}\r\n", index.header("etag").unwrap());
    for (method, path, headers, status) in [
        ("GET", "/", cached.as_str(), 304),
        ("GET", "/console/style.css", cached.as_str(), 200),
        ("GET", "/console/../Cargo.toml", "", 404),
        ("POST", "/", "", 404),
        ("GET", "/v1/topics", cross_site, 403),
    ] {
        let mut http = broker.http().unwrap();
        let response = http.request_with(method, path, headers, b"").unwrap();
        assert_eq!(response.status, status, "{method} {path}");
    }
}

#[test]
#[ignore = "requires Chromium"]
fn vendored_libraries_match_the_lock_file() {
    run(Command::new(repository().join("console/update-vendor")).arg("--check"));
}

#[test]
#[ignore = "requires Chromium"]
fn console_shows_empty_states_and_confirms_every_destructive_action() {
    run_on_new_broker("workflows");
}

#[test]
#[ignore = "requires Chromium"]
fn console_starts_with_what_needs_attention_and_fits_a_phone() {
    run_on_new_broker("attention");
}

#[test]
#[ignore = "requires Chromium"]
fn console_edits_settings_users_acls_and_quotas() {
    run_on_new_broker("administration");
}

#[test]
#[ignore = "requires Chromium"]
fn console_reads_input_as_meant_or_refuses_it() {
    run_on_new_broker("typing");
}

#[test]
#[ignore = "requires Chromium"]
fn console_says_what_would_be_lost_and_waits_for_an_answer() {
    run_on_new_broker("questions");
}

#[test]
#[ignore = "requires Chromium"]
fn console_affects_only_what_its_question_has_counted() {
    run_on_new_broker("counted");
}

#[test]
#[ignore = "requires Chromium"]
fn console_shows_what_a_group_holds_and_keeps_selections() {
    run_on_new_broker("group");
}

#[test]
#[ignore = "requires Chromium"]
fn console_marks_corrects_and_discards_failures() {
    run_on_new_broker("failures");
}

#[test]
#[ignore = "requires Chromium"]
fn console_searches_and_traces_messages() {
    run_on_new_broker("search");
}

#[test]
#[ignore = "requires Chromium"]
fn console_shows_hostile_names_and_payloads_as_text() {
    run_on_new_broker("hostile");
}

#[test]
#[ignore = "requires Chromium"]
fn console_handles_ten_thousand_partitions() {
    if !crate::is_long() {
        return;
    }
    run_on_new_broker("scale");
}

#[test]
#[ignore = "requires Chromium"]
fn console_reports_dead_brokers() {
    let _isolation = Isolation::enter().unwrap();
    let cluster = TestCluster::start().unwrap();
    cluster.create_topic("orders", 6).unwrap();
    let pids: Vec<_> = cluster.brokers.iter().map(Broker::process_id).collect();
    let input = json!({ "url": url(&cluster.brokers[0]), "pids": pids });
    run_scenario("outage", &input);
}

#[test]
#[ignore = "requires Chromium"]
fn console_shows_the_secure_demo_within_the_rights_of_each_user() {
    let _isolation = Isolation::enter().unwrap();
    let scratch = Scratch::new("console").unwrap();
    let [port] = free_ports().unwrap();
    let flags = format!("--demo --kafka-port 0 --http-port {port}");
    let _dev = SecureDev::start(scratch.path(), &flags);
    let password = fs::read_to_string(scratch.path().join("secure/admin.password")).unwrap();
    let url = format!("https://127.0.0.1:{port}");
    run_scenario(
        "secure_demo",
        &json!({ "url": url, "password": password.trim() }),
    );
}
