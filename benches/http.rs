//! Measures the overhead of the HTTP API over plain hyper. Alternates between a single-core broker
//! and an echo server that uses the same stream type, and compares requests per second and CPU time
//! per request. Connections are persistent, with and without pipelining.
//!
//! `cargo build --release --workspace --bins --examples && target/release/examples/http`
//!
//! Starts the `corelog` binary of the same build, or the binary given as the argument.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::convert::Infallible;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use corelog_runtime::core::spawn_local;
use corelog_runtime::http::HttpStream;
use corelog_runtime::{CoreOptions, Listener, SocketOptions, run_core};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, body::Incoming};

const CONNECTIONS: usize = 16;
const ROUNDS: usize = 5;
const ROUND_DURATION: Duration = Duration::from_secs(2);
const PAYLOAD: &str = "a typical message of about one hundred bytes that describes a business \
                       event: order 4711, 12.00 EUR.";

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--echo", port] => {
            echo(SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()))).unwrap()
        }
        [] => {
            let executable = std::env::current_exe().unwrap();
            let build = executable.ancestors().nth(2).unwrap();
            compare(build.join("corelog").to_str().unwrap());
        }
        [program] => compare(program),
        _ => panic!("usage: http [path to the corelog binary]"),
    }
}

/// Runs a server that echoes each request body.
fn echo(address: SocketAddr) -> io::Result<()> {
    let core = run_core(CoreOptions::default(), move || async move {
        let listener = Listener::bind(address, SocketOptions::default())?;
        loop {
            let stream = HttpStream::new(listener.accept().await?.into_stream()?);
            spawn_local(async move {
                let service = service_fn(|request: Request<Incoming>| async {
                    Ok::<_, Infallible>(Response::new(request.into_body()))
                });
                // Returns when the client disconnects.
                let _ = http1::Builder::new()
                    .serve_connection(stream, service)
                    .await;
            })
            .detach();
        }
    })?;
    core.join()?
}

/// An HTTP server process.
struct Server {
    child: Child,
    address: SocketAddr,
}

impl Server {
    fn start(program: &str, arguments: impl Fn(u16) -> Vec<String>) -> Self {
        let port = free_port();
        let mut command = Command::new(program);
        command
            .args(arguments(port))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let child = command.spawn();
        let child = child.unwrap_or_else(|error| panic!("failed to start {program}: {error}"));
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        Self { child, address }
    }

    fn connect(&self) -> TcpStream {
        let started_at = Instant::now();
        loop {
            match TcpStream::connect(self.address) {
                Ok(stream) => {
                    stream.set_nodelay(true).unwrap();
                    return stream;
                }
                Err(error) if started_at.elapsed() > Duration::from_secs(30) => panic!("{error}"),
                Err(_) => thread::sleep(Duration::from_millis(50)),
            }
        }
    }

    /// Total CPU time of the server's threads.
    fn cpu_time(&self) -> Duration {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
        let thread_cpu_ns = |task: io::Result<fs::DirEntry>| {
            let stat = fs::read_to_string(task.unwrap().path().join("schedstat")).unwrap();
            stat.split(' ').next().unwrap().parse::<u64>().unwrap()
        };
        Duration::from_nanos(tasks.map(thread_cpu_ns).sum())
    }

    /// Runs one round. Returns requests per second and CPU microseconds per request.
    fn load(&self, request: &str, pipeline_depth: usize) -> (f64, f64) {
        let started_at = Instant::now();
        let cpu = self.cpu_time();
        let count: usize = thread::scope(|scope| {
            let client_task = || {
                client_task(
                    self.connect(),
                    request,
                    pipeline_depth,
                    started_at + ROUND_DURATION,
                )
            };
            let clients: Vec<_> = (0..CONNECTIONS).map(|_| scope.spawn(client_task)).collect();
            clients
                .into_iter()
                .map(|client| client.join().unwrap())
                .sum()
        });
        let cpu_us = (self.cpu_time() - cpu).as_secs_f64() * 1e6;
        (
            count as f64 / started_at.elapsed().as_secs_f64(),
            cpu_us / count as f64,
        )
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().port()
}

/// Repeats `request` until `deadline`, `pipeline_depth` at a time. Returns the number of responses.
fn client_task(
    mut stream: TcpStream,
    request: &str,
    pipeline_depth: usize,
    deadline: Instant,
) -> usize {
    let response_bytes = round_trip(&mut stream, request).len();
    let requests = request.repeat(pipeline_depth);
    let mut responses = vec![0; response_bytes * pipeline_depth];
    let mut count = 1;
    while Instant::now() < deadline {
        stream.write_all(requests.as_bytes()).unwrap();
        stream.read_exact(&mut responses).unwrap();
        count += pipeline_depth;
    }
    // Verifies the assumption that all responses have the same length.
    assert!(responses.starts_with(b"HTTP/1.1 200"));
    count
}

fn round_trip(stream: &mut TcpStream, request: &str) -> String {
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    let mut buffer = [0; 4096];
    loop {
        let count = stream.read(&mut buffer).unwrap();
        assert!(
            count > 0,
            "connection closed after a partial response: {response}"
        );
        response.push_str(std::str::from_utf8(&buffer[..count]).unwrap());
        let Some((head, body)) = response.split_once("\r\n\r\n") else {
            continue;
        };
        let length = head.split("content-length: ").nth(1);
        let length = length.and_then(|rest| rest.lines().next());
        if body.len() >= length.map_or(0, |length| length.parse().unwrap()) {
            return response;
        }
    }
}

fn post(path: &str, content_type: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nhost: x\r\ncontent-type: {content_type}\r\ncontent-length: {length}\r\n\r\n{body}"
    )
}

fn compare(program: &str) {
    let directory = std::env::temp_dir().join(format!("corelog-http-{}", std::process::id()));
    let broker = Server::start(program, |port| {
        let data = directory.display().to_string();
        let http = port.to_string();
        let kafka = free_port().to_string();
        let flags = [
            "--data-dir",
            &data,
            "--http-port",
            &http,
            "--kafka-port",
            &kafka,
        ];
        let flags = flags.into_iter().chain(["--cores", "1"]);
        std::iter::once("dev")
            .chain(flags)
            .map(str::to_owned)
            .collect()
    });
    let executable = std::env::current_exe().unwrap();
    let echo = Server::start(executable.to_str().unwrap(), |port| {
        vec!["--echo".to_owned(), port.to_string()]
    });
    let mut stream = broker.connect();
    let created = round_trip(
        &mut stream,
        &post("/v1/topics", "application/json", r#"{"name":"t"}"#),
    );
    assert!(created.starts_with("HTTP/1.1 201"), "{created}");
    let path = "/v1/topics/t/messages:publish";
    let stored = round_trip(&mut stream, &post(path, "text/plain", PAYLOAD));
    assert!(stored.starts_with("HTTP/1.1 200"), "{stored}");

    let echo_request = post("/", "text/plain", PAYLOAD);
    let live = "GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n";
    let message = "GET /v1/topics/t/partitions/0/messages/0 HTTP/1.1\r\nhost: x\r\naccept: text/plain\r\n\r\n";
    println!(
        "| request | pipeline depth | requests/s relative to hyper | CPU time per request \
         relative to hyper |"
    );
    println!("| --- | --- | --- | --- |");
    for pipeline_depth in [1, 16] {
        for (name, request) in [
            ("`GET /health/live`", live),
            ("read a 100-byte message", message),
        ] {
            let mut ratios: Vec<(f64, f64)> = Vec::new();
            for _ in 0..ROUNDS {
                let baseline = echo.load(&echo_request, pipeline_depth);
                let measured = broker.load(request, pipeline_depth);
                ratios.push((measured.0 / baseline.0, measured.1 / baseline.1));
                eprintln!("{name}, {pipeline_depth}: hyper {baseline:.1?}, corelog {measured:.1?}");
            }
            let median = |select: fn(&(f64, f64)) -> f64| {
                let mut values: Vec<f64> = ratios.iter().map(select).collect();
                values.sort_by(f64::total_cmp);
                values[ROUNDS / 2]
            };
            let rate = median(|ratio| ratio.0);
            let cpu = median(|ratio| ratio.1);
            println!("| {name} | {pipeline_depth} | {rate:.2} | {cpu:.2} |");
        }
    }
    drop(broker);
    let _ = fs::remove_dir_all(directory);
}
