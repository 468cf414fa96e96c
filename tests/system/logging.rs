//! The broker's log: a blocked reader, credentials, and text from clients.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_steps::schemas::serve_registry;
use serde_json::json;

const DROPPED_LINES: &str = "corelog_dropped_log_lines_total";

/// A named pipe that is full, as after its reader has hung.
struct FullPipe {
    path: PathBuf,
    file: File,
    _scratch: Scratch,
}

impl FullPipe {
    fn new() -> Self {
        let scratch = Scratch::new("log-pipe").unwrap();
        let path = scratch.path().join("pipe");
        let created = Command::new("mkfifo").arg(&path).status().unwrap();
        assert!(created.success());
        let mut options = File::options();
        options
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK);
        let mut file = options.open(&path).unwrap();
        while file.write(b"\n").is_ok() {}
        Self {
            path,
            file,
            _scratch: scratch,
        }
    }

    /// Starts a broker whose standard output and standard error are this pipe.
    fn start_broker(&self) -> Broker {
        let setup = format!(
            "export CORELOG_LOG=debug; exec >{} 2>&1",
            self.path.display()
        );
        Broker::start(Options {
            setup: Some(setup),
            ..Options::default()
        })
        .unwrap()
    }
}

#[test]
fn broker_with_blocked_output_serves_counts_dropped_lines_and_stops() {
    let pipe = FullPipe::new();
    let mut broker = pipe.start_broker();
    let mut http = broker.http().unwrap();
    wait::until("the queue overflows", || {
        // Each rejected request is logged.
        for _ in 0..1_000 {
            http.request("GET", "/v1/topics/missing", b"").unwrap();
        }
        http.counter(DROPPED_LINES).unwrap() > 0
    });
    http.post("/v1/topics", &json!({ "name": "t" })).unwrap();
    let messages = json!({ "messages": [{ "payload": "a" }] });
    http.post("/v1/topics/t/messages:publish", &messages)
        .unwrap();
    assert!(broker.stop().unwrap().success());
}

#[test]
fn queued_lines_are_written_when_the_reader_resumes() {
    let mut pipe = FullPipe::new();
    let broker = pipe.start_broker();
    let mut http = broker.http().unwrap();
    http.post("/v1/topics", &json!({ "name": "t" })).unwrap();
    let mut log = Vec::new();
    wait::until("the line is written", || {
        // The read ends with an error once the pipe is empty.
        let _ = pipe.file.read_to_end(&mut log);
        String::from_utf8_lossy(&log).contains("topic t created")
    });
    assert_eq!(http.counter(DROPPED_LINES).unwrap(), 0);
}

#[test]
fn failed_start_exits_and_prints_its_error_unless_stderr_is_blocked() {
    let pipe = FullPipe::new();
    let mut command = Command::new(binary().unwrap());
    command.args([
        "serve",
        "--oauth-issuer=i",
        "--oauth-audience=a",
        "--authentication=required",
    ]);
    command.arg("--oauth-jwks=http://user:hunter2@issuer/keys");
    command
        .arg("--data-dir")
        .arg(pipe.path.with_file_name("data"));
    let error = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(
        error.contains("http://[redacted]@issuer/keys must be"),
        "{error}"
    );

    let blocked = File::options().write(true).open(&pipe.path).unwrap();
    let mut child = command.stderr(blocked).spawn().unwrap();
    wait::until("the broker exits", || child.try_wait().unwrap().is_some());
    assert_eq!(child.wait().unwrap().code(), Some(2));
}

#[test]
fn most_verbose_log_has_no_credentials_and_no_debug_output_of_libraries() {
    let scratch = Scratch::new("log-credentials").unwrap();
    let credentials = scratch.path().join("registry");
    let mut options = File::options();
    options.create_new(true).write(true).mode(0o600);
    options
        .open(&credentials)
        .unwrap()
        .write_all(b"reader:hunter2")
        .unwrap();
    let registry = serve_registry(|_, _| (404, String::new()));
    let mut broker = Broker::start(Options {
        setup: Some(format!(
            "export CORELOG_LOG=trace,ureq=trace,openraft=trace CORELOG_SCHEMA_REGISTRY_CREDENTIALS_FILE={}",
            credentials.display()
        )),
        arguments: vec![format!("--schema-registry-url={registry}")],
        ..Options::default()
    })
    .unwrap();
    let mut http = broker.http().unwrap();
    http.post("/v1/topics", &json!({ "name": "t" })).unwrap();
    let response = http.request("GET", "/v1/topics/t/schemas/7", b"").unwrap();
    assert_eq!(response.json().unwrap()["type"], "no_such_schema");
    assert!(http.post("/v1/users", &json!("hunter2")).is_err());
    broker.stop().unwrap();

    let log = fs::read_to_string(broker.log_path()).unwrap();
    assert!(!log.contains("hunter2"), "{log}");
    assert!(!log.contains(&BASE64_STANDARD.encode("reader:hunter2")));
    assert!(log.contains("HTTP request rejected"), "{log}");
    // Libraries also dump bytes in hexadecimal.
    for line in log.lines() {
        let is_verbose = line.contains(" DEBUG ") || line.contains(" TRACE ");
        assert!(!is_verbose || line.contains(" corelog"), "{line}");
    }
}
