//! Follows the language pages and the guides that build on them with the programs of `examples/`, and runs
//! clients that are generated from the OpenAPI document.

mod dispatcher;

use std::fs::{self, File};
use std::net::TcpStream;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::UNIX_EPOCH;

use corelog_batch::{BatchBuilder, BatchOptions, partition_for_key};
use corelog_harness::broker::{Broker, Options, binary, free_ports};
use corelog_harness::clients::PROGRAMS_VARIABLE;
use corelog_harness::http::Connection;
use corelog_harness::scratch::{Scratch, repository};
use corelog_harness::wait;
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use crate::{previous_release, readme};

/// What every ledger prints for Alice's payments.
const FIRST_BOOKINGS: [&str; 3] = [
    "payment-1: simulated outage",
    "payment-1: booked",
    "payment-2: booked",
];

/// A launcher that `tests/clients/install` has written.
fn launcher(name: &str) -> PathBuf {
    Path::new(&std::env::var_os(PROGRAMS_VARIABLE).unwrap()).join(name)
}

fn command(program: &Path, broker: &Broker, scratch: &Scratch) -> Command {
    let mut command = Command::new(program);
    command
        .current_dir(scratch.path())
        .env("no_proxy", "127.0.0.1")
        .env("CORELOG_BOOTSTRAP", broker.kafka_address())
        .env("CORELOG_URL", format!("http://{}", broker.http_address()));
    command
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{command:?}: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

/// A program that runs until it is dropped.
pub struct Service {
    process: Child,
    output: PathBuf,
}

impl Service {
    pub fn start(mut command: Command, output: PathBuf) -> Self {
        let file = File::create(&output).unwrap();
        command.stdout(file.try_clone().unwrap()).stderr(file);
        let process = command.spawn().unwrap();
        Self { process, output }
    }

    /// Starts a server, and waits until it listens on `port`.
    pub fn listen(mut command: Command, output: PathBuf, port: u16) -> Self {
        for variable in ["PORT", "UVICORN_PORT"] {
            command.env(variable, port.to_string());
        }
        let mut service = Self::start(command, output);
        wait::until("the server", || {
            service.output();
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        service
    }

    /// What the program has printed. It must still be running.
    pub fn output(&mut self) -> String {
        let output = fs::read_to_string(&self.output).unwrap();
        assert_eq!(self.process.try_wait().unwrap(), None, "{output}");
        output
    }

    /// Waits until the program has printed all `lines`, and checks the order of their first appearances.
    pub fn expect_in_order(&mut self, lines: &[&str]) {
        wait::until(&format!("the lines {lines:?}"), || {
            let output = self.output();
            let positions: Vec<_> = lines.iter().filter_map(|line| output.find(line)).collect();
            assert!(positions.is_sorted(), "{output}");
            positions.len() == lines.len()
        });
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            let output = fs::read_to_string(&self.output).unwrap_or_default();
            let tail = &output[output.floor_char_boundary(output.len().saturating_sub(4_000))..];
            eprintln!("{}:\n{tail}", self.output.display());
        }
    }
}

/// Publishes a payment without headers, as most Kafka producers do, and returns the id that the broker derives for it.
fn publish_without_id(broker: &Broker) -> String {
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder
        .append(now_ms, Some(b"erin"), Some(b"7"), &[])
        .unwrap();
    let batch = builder.build().unwrap().freeze();
    let partition = partition_for_key(b"erin", NonZeroU32::new(4).unwrap());
    let mut kafka = broker.kafka().unwrap();
    let produced = kafka.produce("payments", partition as i32, batch).unwrap();
    assert_eq!(produced.error_code, ErrorCode::NONE);
    let offset = produced.base_offset;
    let path = format!("/v1/topics/payments/partitions/{partition}/messages/{offset}");
    let response = broker.http().unwrap().request("GET", &path, b"").unwrap();
    let stored = response.json().unwrap();
    stored["message_id"].as_str().unwrap().to_owned()
}

fn read_page(name: &str) -> String {
    fs::read_to_string(repository().join(format!("docs/{name}.md"))).unwrap()
}

/// A broker with the topic of a language page.
struct Guide {
    language: &'static str,
    /// The directory of the examples' programs.
    programs: PathBuf,
    broker: Broker,
    scratch: Scratch,
}

impl Guide {
    fn start(language: &'static str) -> Self {
        let programs = match language {
            "rust" => binary().unwrap().with_file_name("examples"),
            _ => launcher(""),
        };
        Self::start_with(language, &read_page(language), programs, Options::default())
    }

    fn start_with(language: &'static str, page: &str, programs: PathBuf, options: Options) -> Self {
        let guide = Self {
            language,
            programs,
            broker: Broker::start(options).unwrap(),
            scratch: Scratch::new("corelog-language").unwrap(),
        };
        guide.shell(readme::examples(page, "# ")[0]);
        guide
    }

    fn shell(&self, script: &str) -> String {
        readme::run(script, &self.broker.kafka_address())
    }

    fn command(&self, program: &Path) -> Command {
        command(program, &self.broker, &self.scratch)
    }

    fn example(&self, name: &str) -> Command {
        self.command(&self.programs.join(match self.language {
            "rust" => format!("payments_{name}"),
            language => format!("{language}-{name}"),
        }))
    }

    fn log(&self, name: &str) -> PathBuf {
        self.scratch.path().join(format!("{name}.log"))
    }

    fn start_example(&self, name: &str) -> Service {
        Service::start(self.example(name), self.log(name))
    }

    fn publish(&self, messages: &[Value]) {
        let mut http = self.broker.http().unwrap();
        let body = json!({ "messages": messages });
        let response = http.post("/v1/topics/payments/messages:publish", &body);
        assert_eq!(response.unwrap()["failed"], 0);
    }

    /// Starts the page's handler, and the command that feeds it.
    fn start_handler(&self, bank_port: u16) -> Vec<Service> {
        let is_rust = self.language == "rust";
        let mut handler = self.example(if is_rust { "worker" } else { "handler" });
        handler.env("BANK_URL", format!("http://127.0.0.1:{bank_port}"));
        if is_rust {
            return vec![Service::start(handler, self.log("handler"))];
        }
        let [port] = free_ports().unwrap();
        let page = read_page(self.language).replace(":8000", &format!(":{port}"));
        let block = readme::examples(&page, "## Write a handler")[0];
        let (_, arguments) = block.split_once("\ncorelog ").unwrap();
        let mut forwarder = self.command(&binary().unwrap());
        forwarder.args(arguments.split_whitespace());
        vec![
            Service::listen(handler, self.log("handler"), port),
            Service::start(forwarder, self.log("forwarder")),
        ]
    }

    /// Checks the page's consumer, after its payments have been published once.
    fn check_consumer(&self) {
        let mut consumer = self.start_example("consume");
        consumer.expect_in_order(&["alice paid 10", "alice paid 20"]);
        consumer.expect_in_order(&["bob paid 5"]);
        let mut http = Connection::open(&self.broker.http_address()).unwrap();
        wait::until("the commits", || {
            let response = http.request("GET", "/v1/groups/audit", b"").unwrap();
            let group = response.json().unwrap();
            let partitions = group["partitions"].as_array().into_iter().flatten();
            let offsets = partitions.filter_map(|partition| partition["committed_offset"].as_u64());
            offsets.sum::<u64>() == 3
        });
    }

    /// Checks the bookings that `ledger` prints for `group`, after the page's payments have been published once.
    fn check_bookings(&self, ledger: &mut Service, group: &str) {
        ledger.expect_in_order(&FIRST_BOOKINGS);
        // A retry would carry this id in a header, so the first delivery must be booked under it too.
        let derived_id = publish_without_id(&self.broker);
        ledger.expect_in_order(&[&format!("{derived_id}: booked")]);
        self.shell("corelog publish payments -K : carol:ten");
        self.publish(&[json!({ "message_key": "dave", "payload": "9".repeat(20) })]);
        run(&mut self.example("publish"));
        ledger.expect_in_order(&["payment-1: duplicate", "payment-2: duplicate"]);
        ledger.expect_in_order(&["payment-3: booked", "payment-3: duplicate"]);
        wait::until("the dead letters", || {
            let list = self.shell(&format!("corelog dlq list {group} --topic payments"));
            list.matches("permanent").count() == 2
        });
    }
}

fn follow_page(language: &'static str) {
    let guide = Guide::start(language);
    run(&mut guide.example("publish"));

    guide.check_consumer();

    let [port] = free_ports().unwrap();
    let mut bank = Command::new("python3");
    bank.arg(repository().join("examples/bank.py"));
    let mut bank = Service::listen(bank, guide.log("bank"), port);
    let _services = guide.start_handler(port);
    guide.check_bookings(&mut bank, "bank");
}

/// Checks the worker that a page offers as the alternative to its handler.
fn run_worker(language: &'static str) {
    const SHARE_CONSUMER: &str = "## Use a share consumer";
    let guide = Guide::start(language);
    let page = read_page(language);
    if page.contains(SHARE_CONSUMER) {
        guide.shell(readme::examples(&page, SHARE_CONSUMER)[0]);
    }
    run(&mut guide.example("publish"));
    guide.check_bookings(&mut guide.start_example("worker"), "ledger");
}

/// Starts the page of 0.2.0 on a broker of that version, and finishes it after the upgrade.
fn follow_previous_page(language: &'static str) {
    let page = fs::read_to_string(previous_release::file(&format!(
        "source/docs/{language}.md"
    )));
    let programs = previous_release::file(if language == "rust" {
        "examples"
    } else {
        "clients/bin"
    });
    let options = Options {
        program: Some(previous_release::file("corelog")),
        ..Options::default()
    };
    let mut guide = Guide::start_with(language, &page.unwrap(), programs, options);
    run(&mut guide.example("publish"));
    previous_release::upgrade(&mut guide.broker);
    guide.shell("corelog cluster finalize-upgrade");
    guide.check_consumer();
    guide.check_bookings(&mut guide.start_example("worker"), "ledger");
}

#[test]
#[ignore = "requires the previous release, Maven, Node.js, the Go clients"]
fn pages_of_the_previous_release_work() {
    for language in ["rust", "python", "go", "java", "typescript"] {
        follow_previous_page(language);
    }
}

fn run_generated_client(language: &str) {
    let broker = Broker::start(Options::default()).unwrap();
    let scratch = Scratch::new("corelog-generated").unwrap();
    let mut http = Connection::open(&broker.http_address()).unwrap();
    let document = http.request("GET", "/v1/openapi.json", b"").unwrap();
    fs::write(scratch.path().join("openapi.json"), document.body).unwrap();
    run(command(&launcher("generated-client"), &broker, &scratch).arg(language));
}

#[test]
fn rust_page_works() {
    follow_page("rust");
}

#[test]
#[ignore = "requires the Python clients"]
fn python_page_works() {
    follow_page("python");
    run_worker("python");
}

#[test]
#[ignore = "requires the full client matrix, the Go clients"]
fn go_page_works() {
    follow_page("go");
    run_worker("go");
}

#[test]
#[ignore = "requires the full client matrix, Maven"]
fn java_page_works() {
    follow_page("java");
    run_worker("java");
}

#[test]
#[ignore = "requires the full client matrix, Node.js"]
fn typescript_page_works() {
    follow_page("typescript");
    run_worker("typescript");
}

#[test]
fn rust_handler_serves_healthy_keys_while_others_wait() {
    dispatcher::run("rust");
}

#[test]
#[ignore = "requires the Python clients"]
fn python_handler_serves_healthy_keys_while_others_wait() {
    dispatcher::run("python");
}

#[test]
#[ignore = "requires the full client matrix, the Go clients"]
fn go_handler_serves_healthy_keys_while_others_wait() {
    dispatcher::run("go");
}

#[test]
#[ignore = "requires the full client matrix, Maven"]
fn java_handler_serves_healthy_keys_while_others_wait() {
    dispatcher::run("java");
}

#[test]
#[ignore = "requires the full client matrix, Node.js"]
fn typescript_handler_serves_healthy_keys_while_others_wait() {
    dispatcher::run("typescript");
}

#[test]
#[ignore = "requires the full client matrix, Maven"]
fn spring_container_retries() {
    let guide = Guide::start("java");
    run(&mut guide.example("publish"));
    guide
        .start_example("spring")
        .expect_in_order(&FIRST_BOOKINGS);
}

#[test]
#[ignore = "requires the Python clients"]
fn testing_page_works() {
    let scratch = Scratch::new("corelog-testing").unwrap();
    std::os::unix::fs::symlink(binary().unwrap(), scratch.path().join("corelog")).unwrap();
    let path = std::env::var("PATH").unwrap();
    run(Command::new(launcher("python-tests"))
        .arg(format!("--basetemp={}/pytest", scratch.path().display()))
        .env("PATH", format!("{}:{path}", scratch.path().display())));
}

#[test]
#[ignore = "requires the Python clients"]
fn tracing_page_works() {
    let guide = Guide::start("python");
    let [port] = free_ports().unwrap();
    let mut handler = Service::listen(guide.example("traced"), guide.log("traced"), port);
    let page = read_page("tracing").replace(":8000", &format!(":{port}"));
    let blocks = readme::examples(&page, "# ");
    guide.shell(blocks[1]);
    let output = handler.output();
    for (text, count) in [
        (r#""trace_id": "0x4bf92f3577b34da6a3ce929d0e0e4736""#, 2),
        (r#""parent_id": "0x00f067aa0ba902b7""#, 2),
        (r#""status_code": "ERROR""#, 1),
        (r#""attempt": 2"#, 1),
    ] {
        assert_eq!(output.matches(text).count(), count, "{text}: {output}");
    }
    assert!(guide.shell(blocks[2]).contains("alice"));
}

#[test]
fn outbox_page_works() {
    let broker = Broker::start(Options::default()).unwrap();
    let scratch = Scratch::new("corelog-outbox").unwrap();
    let program = repository().join("examples/python/outbox.py");
    fs::copy(program, scratch.path().join("outbox.py")).unwrap();
    let script = format!(
        "cd {:?}; export no_proxy=127.0.0.1 CORELOG_URL=http://{}\n{}",
        scratch.path(),
        broker.http_address(),
        readme::examples(&read_page("outbox"), "# ")[0]
    );
    let output = readme::run(&script, &broker.kafka_address());
    let expected = "\ncrashed\nalice 10 duplicate\nalice 20 duplicate\n10\n20\n";
    assert!(output.ends_with(expected), "{output}");
}

#[test]
#[ignore = "requires the full client matrix, Maven, Node.js"]
fn generated_java_client_works() {
    run_generated_client("java");
}

#[test]
#[ignore = "requires the full client matrix, Maven, Node.js"]
fn generated_python_client_works() {
    run_generated_client("python");
}

#[test]
#[ignore = "requires the full client matrix, Maven, Node.js"]
fn generated_typescript_client_works() {
    run_generated_client("typescript");
}

#[test]
#[ignore = "requires the full client matrix, Maven, Node.js, the Go clients"]
fn generated_go_client_works() {
    run_generated_client("go");
}
