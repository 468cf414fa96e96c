//! `consume --post`, as specified in `docs/handlers.md`, and the delayed return of `--exec`.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use corelog_harness::broker::{Broker, Options, binary, free_ports};
use corelog_harness::certificates::Authority;
use corelog_harness::http::Connection;
use corelog_harness::object_store::directory_arguments;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::TestCluster;
use corelog_steps::delivery::native_client::fill;
use corelog_steps::payloads::sample;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::Fixture;
use super::application::{Application, Request, response};

/// A process that forwards the topic `t` for the group `g`.
struct Forwarder {
    child: Child,
    directory: Scratch,
    listen: String,
}

impl Forwarder {
    fn start(fixture: &Fixture, url: &str, flags: &str) -> Self {
        let directory = Scratch::new("forwarder").unwrap();
        let [port, closed_port] = free_ports().unwrap();
        let listen = format!("127.0.0.1:{port}");
        let arguments = format!("consume t -g g --share --post {url} --listen {listen} {flags}");
        let child = Command::new(binary().unwrap())
            .args(arguments.split_whitespace())
            .env("CORELOG_BOOTSTRAP", fixture.cluster.addresses().join(","))
            // No request would arrive if the forwarder used this proxy.
            .env("ALL_PROXY", format!("http://127.0.0.1:{closed_port}"))
            .env_remove("NO_PROXY")
            .env_remove("no_proxy")
            .stdout(Stdio::null())
            .stderr(File::create(directory.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        Self {
            child,
            directory,
            listen,
        }
    }

    /// The status and the body of a page, or nothing before the forwarder listens.
    fn page(&self, path: &str) -> String {
        let page =
            Connection::open(&self.listen).and_then(|mut open| open.request("GET", path, b""));
        page.map(|page| format!("{} {}", page.status, String::from_utf8_lossy(&page.body)))
            .unwrap_or_default()
    }

    fn wait_for_page(&self, path: &str, expected: &[&str]) {
        wait::for_state(
            || self.page(path),
            |page| expected.iter().all(|text| page.contains(text)),
        );
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
    }

    /// Waits for a successful exit, and returns the log.
    fn finish(mut self) -> String {
        let status = wait::for_value("the forwarder exits", || self.child.try_wait().unwrap());
        let log = fs::read_to_string(self.directory.path().join("log")).unwrap();
        assert!(status.success(), "{log}");
        log
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn port_and_url() -> (u16, String) {
    let [port] = free_ports().unwrap();
    (port, format!("http://127.0.0.1:{port}/in"))
}

fn accept(_: &Request) -> String {
    response("200 OK", "done")
}

fn run(fixture: &Fixture, script: &str) -> String {
    crate::readme::run(script, &fixture.cluster.addresses().join(","))
}

fn share_state(fixture: &Fixture) -> Value {
    fixture.get("/v1/groups/g")["partitions"][0]["share"].clone()
}

fn wait_until_processed(fixture: &Fixture) {
    wait::for_state(
        || fixture.request("GET", "/v1/groups/g", &Value::Null).1,
        |group| group["lag_records"] == 0 && group["partitions"][0]["share"].is_object(),
    );
}

/// The payloads and attempts that the application has received for a key.
fn deliveries(application: &Application, key: &str) -> Vec<String> {
    let requests = application.requests().into_iter();
    let requests = requests.filter(|request| request.values("ce-partitionkey") == [key]);
    let describe =
        |request: Request| format!("{}#{}", request.text(), request.header("ce-attempt"));
    requests.map(describe).collect()
}

#[test]
fn response_settles_the_message() {
    let fixture = &Fixture::standalone();
    let settings = json!({
        "corelog.order": "key", "corelog.after_last_attempt": "continue",
        "corelog.retry.max.attempts": "2", "corelog.retry.backoff.ms": "10",
    });
    fixture.create_topic("t", 1, settings);
    let keys = ["422", "429", "500", "busy", "huge", "lost", "slow"];
    for payload in ["first", "next"] {
        fixture.publish("t", &keys.map(|key| (key, payload)));
    }
    let (port, url) = port_and_url();
    let was_busy = OnceLock::new();
    let application = Application::start(port, move |request| {
        match request.header("ce-partitionkey") {
            _ if request.text() == "next" => accept(request),
            "busy" if was_busy.set(()).is_ok() => response("429 Busy\r\nRetry-After: 86400", ""),
            "busy" => accept(request),
            // The declared length never arrives.
            "huge" => {
                "HTTP/1.1 200 OK\r\ncontent-length: 9000000000\r\n\r\n".to_owned()
                    + &"x".repeat(1 << 20)
            }
            "lost" => String::new(),
            "slow" => {
                thread::sleep(Duration::from_secs(60));
                accept(request)
            }
            status => response(&format!("{status} No"), &format!("cause {status}")),
        }
    });
    let forwarder = Forwarder::start(fixture, &url, "--timeout 2s --max-retry-after 100ms");
    wait_until_processed(fixture);
    for key in keys {
        let expected: &[&str] = match key {
            "422" | "huge" => &["first#1", "next#1"],
            "busy" => &["first#1", "first#1", "next#1"],
            _ => &["first#1", "first#2", "next#1"],
        };
        assert_eq!(deliveries(&application, key), expected, "{key}");
    }
    let errors = [
        "HTTP 422: cause 422",
        "HTTP 429: cause 429",
        "HTTP 500: cause 500",
        "the connection was lost",
        "no response within 2s",
    ];
    wait::for_state(
        || run(fixture, "corelog dlq list g -t t --json"),
        |listed| listed.lines().count() == 5 && errors.iter().all(|error| listed.contains(error)),
    );
    let counts = [
        "\"acknowledged\"} 9\n",
        "\"deferred\"} 1\n",
        "\"failed\"} 8\n",
        "\"rejected\"} 1\n",
        "in_flight 0\n",
    ];
    forwarder.wait_for_page("/metrics", &counts);
    let reference = include_str!("../../../docs/handlers.md");
    let page = forwarder.page("/metrics");
    for name in page.split("# TYPE ").skip(1) {
        let name = name.split(' ').next().unwrap();
        assert!(reference.contains(&format!("| `{name}")), "{name}");
    }
}

#[test]
fn stopped_application_and_wrong_url_use_no_attempts() {
    let fixture = &Fixture::standalone();
    let settings = json!({ "corelog.order": "key", "corelog.retry.max.attempts": "1" });
    fixture.create_topic("t", 1, settings);
    fixture.publish("t", &[("a", "1"), ("b", "1"), ("a", "2")]);
    let (port, url) = port_and_url();
    let forwarder = Forwarder::start(fixture, &url, "-n 4");
    forwarder.wait_for_page("/health", &["503 ", "failed to connect", &url]);
    forwarder.wait_for_page("/metrics", &["corelog_forwarder_stopped 1"]);

    let repair = Arc::new(OnceLock::new());
    let repaired = Arc::clone(&repair);
    let application = Application::start(port, move |request| match repaired.get() {
        Some(()) => accept(request),
        None => response("307 Moved\r\nLocation: /in/", ""),
    });
    forwarder.wait_for_page("/health", &["503 ", "HTTP 307: to /in/"]);
    repair.set(()).unwrap();
    wait_until_processed(fixture);
    forwarder.wait_for_page("/health", &["200 forwarding"]);
    for request in application.requests() {
        assert_eq!(request.lines[0], "POST /in HTTP/1.1");
        assert_eq!(request.header("ce-attempt"), "1");
    }

    drop(application);
    fixture.publish("t", &[("a", "3")]);
    forwarder.wait_for_page("/health", &["503 ", "failed to connect"]);
    let application = Application::start(port, accept);
    let log = forwarder.finish();
    assert!(log.contains("4 acknowledged, 0 failed attempts"), "{log}");
    assert_eq!(deliveries(&application, "a"), ["3#1"]);
}

#[test]
fn refused_first_message_does_not_stop_the_others_for_good() {
    let fixture = &Fixture::standalone();
    fill(fixture, "t", 1, 2, 2);
    let (port, url) = port_and_url();
    let application = Application::start(port, |request| match request.text() {
        "0" => response("404 No", "unknown customer"),
        _ => accept(request),
    });
    let _forwarder = Forwarder::start(fixture, &url, "--concurrency 1");
    wait::until("the refusal uses an attempt", || {
        deliveries(&application, "0").contains(&"0#2".to_owned())
    });
    assert_eq!(deliveries(&application, "1"), ["1#1"]);
}

#[test]
fn message_is_described_and_cannot_alter_its_request() {
    let fixture = &Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "version" }));
    let parent = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
    let names = [
        "Host",
        "authorization",
        "content-length",
        "ce-id",
        "content-type",
        "a\r\nb",
    ];
    let hostile = names.map(|name| json!({ "name": name, "value": "1\r\n\r\nGET /" }));
    let huge = "x".repeat(100_000);
    fixture.publish_json(
        "t",
        json!([
            {
                "message_key": "Zoë 7", "message_id": "id-1", "payload": "{}", "created_at_ms": 1_767_225_600_000_u64,
                "headers": { "traceparent": parent, "content-type": "application/json" },
            },
            { "message_key_base64": "AP8NCg==", "message_id": "id-2", "payload": "", "headers": hostile },
            { "message_key": huge, "payload": null, "headers": { "huge": huge, "small": "1" } },
        ]),
    );
    let (port, url) = port_and_url();
    let application = Application::start(port, accept);
    Forwarder::start(
        fixture,
        &url,
        "-n 3 --concurrency 1 --content-type text/csv",
    )
    .finish();
    let [plain, hostile, huge] = &application.requests()[..] else {
        panic!("{:?}", application.requests());
    };
    assert_eq!(application.connection_count(), 1);
    for (name, value) in [
        ("ce-specversion", "1.0"),
        ("ce-id", "id-1"),
        ("ce-source", "/topics/t"),
        ("ce-type", "corelog.message"),
        ("ce-time", "2026-01-01T00:00:00.000Z"),
        ("ce-partitionkey", "Zo%C3%AB%207"),
        ("ce-topic", "t"),
        ("ce-partition", "0"),
        ("ce-offset", "0"),
        ("ce-attempt", "1"),
        ("ce-version", "0:0"),
        ("content-type", "application/json"),
        ("traceparent", parent),
        ("corelog-header-traceparent", parent),
    ] {
        assert_eq!(plain.header(name), value);
    }
    assert_eq!(plain.text(), "{}");
    for (name, value) in [
        ("host", &*format!("127.0.0.1:{port}")),
        ("content-length", "0"),
        ("content-type", "text/csv"),
        ("ce-id", "id-2"),
        ("ce-partitionkey", "%00%FF%0D%0A"),
        ("corelog-header-host", "1%0D%0A%0D%0AGET%20/"),
        ("corelog-header-a%0d%0ab", "1%0D%0A%0D%0AGET%20/"),
    ] {
        assert_eq!(hostile.header(name), value);
    }
    let own = hostile
        .lines
        .iter()
        .filter(|line| line.starts_with("corelog-"));
    assert_eq!(own.count(), names.len());
    assert!(
        hostile.values("authorization").is_empty() && hostile.values("ce-tombstone").is_empty()
    );
    assert_eq!(huge.header("corelog-omitted-headers"), "2");
    assert_eq!(huge.header("corelog-header-small"), "1");
    assert_eq!(huge.header("ce-tombstone"), "true");
}

#[test]
fn secrets_reach_only_a_verified_handler_and_can_be_renewed() {
    let fixture = &Fixture::standalone();
    fill(fixture, "t", 1, 1, 1);
    let authority = Authority::new().unwrap();
    let [port] = free_ports().unwrap();
    let echo = |request: &Request| {
        let is_valid = request.header("x-token") == "Bearer hunter2-new";
        let status = if is_valid { "422 No" } else { "401 No" };
        let login = request.header("authorization");
        let body = format!("{} {login} {}", request.lines[0], request.header("x-token"));
        response(status, &body)
    };
    let identity = authority.issue("application").unwrap();
    let application = Application::start_with(port, Some(&identity), Arc::new(echo));
    let scratch = Scratch::new("headers").unwrap();
    let file = scratch.path().join("headers");
    fs::write(&file, "\u{feff}X-Token: Bearer hunter2-old\r\n\r\n").unwrap();
    let url = format!("https://al:hunter2@127.0.0.1:{port}/in?code=hunter2");
    let start = |url: &str, authority: &Authority| {
        let (file, ca_file) = (file.display(), authority.ca_file());
        let flags = format!(
            "-n 1 --header-file {file} --post-ca-file {}",
            ca_file.display()
        );
        Forwarder::start(fixture, url, &flags)
    };

    let other_authority = Authority::new().unwrap();
    let distrustful = start(&url, &other_authority);
    distrustful.wait_for_page("/health", &["503 ", "certificate"]);
    distrustful.terminate();
    let mut printed = distrustful.finish();
    let plain = Forwarder::start(fixture, &url.replace("https", "http"), "");
    plain.wait_for_page("/health", &["503 ", "check the scheme"]);
    plain.terminate();
    printed += &plain.finish();
    assert!(application.requests().is_empty());

    let forwarder = start(&url, &authority);
    forwarder.wait_for_page("/health", &["503 ", "HTTP 401"]);
    printed += &(forwarder.page("/health") + &forwarder.page("/metrics"));
    fs::write(&file, "X-Token: Bearer hunter2-new").unwrap();
    printed += &forwarder.finish();
    let login = "YWw6aHVudGVyMg";
    let request = &application.requests()[0];
    assert_eq!(request.header("authorization"), format!("Basic {login}=="));
    assert_eq!(request.lines[0], "POST /in?code=hunter2 HTTP/1.1");
    printed += &wait::for_value("the dead letter", || {
        Some(run(fixture, "corelog dlq list g -t t --json")).filter(|listed| !listed.is_empty())
    });
    let invalid = "corelog consume t -g g --share --post al:hunter2@localhost 2>&1 || echo $?";
    printed += &run(fixture, invalid);
    assert!(
        printed.ends_with("\n2\n") && printed.contains("HTTP 422: POST /in?[redacted]"),
        "{printed}"
    );
    assert!(
        !printed.contains("hunter2") && !printed.contains(login),
        "{printed}"
    );
}

#[test]
fn slow_key_delays_no_other_and_is_finished_after_a_signal() {
    let fixture = &Fixture::standalone();
    fill(fixture, "t", 1, 4, 400);
    let (port, url) = port_and_url();
    let release = Arc::new(OnceLock::new());
    let released = Arc::clone(&release);
    // By then, the worker leases runs.
    let application = Application::start(port, move |request| {
        if request.text() == "200" {
            released.wait();
        }
        accept(request)
    });
    let forwarder = Forwarder::start(fixture, &url, "--concurrency 2 --lease 2s");
    wait::until("the other keys finish", || {
        application.requests().len() == 351
    });
    // The request outlasts the lease, before and after the signal.
    thread::sleep(Duration::from_millis(2_500));
    forwarder.terminate();
    thread::sleep(Duration::from_millis(2_500));
    release.set(()).unwrap();
    let log = forwarder.finish();
    assert!(
        log.contains("351 acknowledged, 0 failed attempts, 0 lost"),
        "{log}"
    );
    assert_eq!(share_state(fixture)["leased"], 0);
}

#[test]
fn rate_limit_leaves_the_waiting_messages_to_other_workers() {
    let fixture = &Fixture::standalone();
    fill(fixture, "t", 1, 100, 100);
    let (port, url) = port_and_url();
    let application = Application::start(port, accept);
    let _forwarder = Forwarder::start(fixture, &url, "--rate 2");
    wait::until("four requests", || {
        let count = application.requests().len();
        assert!(count == 0 || share_state(fixture)["leased"].as_u64().unwrap() <= 4);
        count >= 4
    });
    assert_eq!(fixture.lease("g", "t", 50).len(), 50);
}

#[test]
fn large_payload_is_the_body() {
    let scratch = Scratch::new("store").unwrap();
    let options = Options {
        arguments: directory_arguments(scratch.path()),
        ..Options::default()
    };
    let fixture = &Fixture {
        cluster: TestCluster::standalone(Broker::start(options).unwrap()),
    };
    fixture.create_topic("t", 1, json!({ "corelog.inline.max.bytes": "262144" }));
    let (file, payload) = (scratch.path().join("payload"), sample(5_000_001, 1));
    fs::write(&file, &payload).unwrap();
    run(
        fixture,
        &format!("corelog publish t --payload-file {file:?}"),
    );
    let (port, url) = port_and_url();
    let application = Application::start(port, accept);
    Forwarder::start(fixture, &url, "-n 1").finish();
    let request = &application.requests()[0];
    assert!(request.body == payload);
    let is_wrong = |line: &String| line.starts_with("corelog-") || line.starts_with("ce-tombstone");
    assert!(!request.lines.iter().any(is_wrong), "{:?}", request.lines);
}

#[test]
fn command_hands_its_key_back_for_a_delay() {
    let fixture = &Fixture::standalone();
    fill(fixture, "t", 1, 2, 4);
    let script = r#"
        work() { corelog consume t -g g --share --exec 'echo $(cat)/$CORELOG_ATTEMPT; '"$2" $1; }
        work '-n 1' 'exit 75'
        work '-n 3' '[ $CORELOG_KEY = 1 ] || { echo Retry-After: 3600 >&2; exit 75; }' | sort
        work -e true"#;
    assert_eq!(run(fixture, script), "0/1\n0/1\n1/1\n3/1\n");
    assert_eq!(fixture.get("/v1/groups/g")["lag_records"], 2);
}
