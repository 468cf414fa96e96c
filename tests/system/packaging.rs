//! Checks that every packaged sample configuration starts a broker.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use corelog_harness::access::Access;
use corelog_harness::broker::binary;
use corelog_harness::certificates::Authority;
use corelog_harness::http::Connection;
use corelog_harness::scratch::Scratch;

/// Timeout for all brokers to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// All files in `packaging/configuration/`.
const SAMPLES: [&str; 5] = [
    "zone-a.toml",
    "zone-b.toml",
    "zone-c.toml",
    "container.toml",
    "one-broker.toml",
];

/// A broker started from a sample configuration, killed on drop.
struct SampleBroker {
    sample: &'static str,
    http: String,
    process: Child,
}

impl Drop for SampleBroker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Starts `serve --config` with a sample, replacing only its addresses (with loopback addresses in
/// `network`) and its paths (with paths below `directory`).
fn start(sample: &'static str, network: [u8; 3], directory: &Path) -> SampleBroker {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/configuration");
    let text = fs::read_to_string(samples.join(sample)).unwrap();
    let host = |last| Ipv4Addr::new(network[0], network[1], network[2], last).to_string();
    let broker_directory = directory.join(sample);
    fs::create_dir_all(&broker_directory).unwrap();
    let text = text
        .replace("10.0.0.", host(0).trim_end_matches('0'))
        .replace("0.0.0.0", &host(4))
        .replace("127.0.0.1", &host(5))
        .replace(
            "/var/lib/corelog",
            broker_directory.join("data").to_str().unwrap(),
        )
        .replace("/etc/corelog", directory.to_str().unwrap());
    let http = text
        .lines()
        .find_map(|line| line.strip_prefix("http_listen = "));
    let http = http.unwrap().trim_matches('"').to_owned();
    let configuration = broker_directory.join("corelog.toml");
    fs::write(&configuration, text).unwrap();
    let log = File::create(broker_directory.join("log")).unwrap();
    let mut command = Command::new(binary().unwrap());
    command.args(["serve", "--config"]).arg(&configuration);
    let process = command.stdin(Stdio::null()).stdout(Stdio::null());
    let process = process.stderr(log).spawn().unwrap();
    SampleBroker {
        sample,
        http,
        process,
    }
}

fn is_ready(broker: &SampleBroker, operator: &Access) -> bool {
    let access = if broker.sample.starts_with("zone") {
        operator.clone()
    } else {
        Access::default()
    };
    let response = Connection::open_as(&broker.http, &access).and_then(|mut connection| {
        connection.set_read_timeout(Duration::from_secs(5))?;
        connection.request("GET", "/health/ready", b"")
    });
    response.is_ok_and(|response| response.status == 200)
}

#[test]
fn every_sample_configuration_starts_a_broker() {
    let scratch = Scratch::new("corelog-packaging").unwrap();
    fs::write(scratch.path().join("secret"), "the secret of the samples").unwrap();
    // A loopback subnet derived from the process id avoids conflicts with other listeners.
    let [high, low] = (std::process::id() as u16).to_be_bytes();
    let authority = Authority::new().unwrap();
    let hosts = [1, 2, 3].map(|last| rcgen::SanType::IpAddress([127, high, low, last].into()));
    let identity = authority
        .issue_with("broker", |parameters| {
            parameters.subject_alt_names = hosts.into()
        })
        .unwrap();
    fs::copy(authority.ca_file(), scratch.path().join("ca.pem")).unwrap();
    fs::copy(identity.certificate_file, scratch.path().join("broker.pem")).unwrap();
    fs::copy(identity.key_file, scratch.path().join("broker.key")).unwrap();
    fs::write(scratch.path().join("operator-password"), "password").unwrap();
    let operator = authority
        .access(None)
        .unwrap()
        .with_password("admin", "password");
    let started = SAMPLES.map(|sample| start(sample, [127, high, low], scratch.path()));
    let deadline = Instant::now() + READY_TIMEOUT;
    for broker in &started {
        while !is_ready(broker, &operator) {
            let log = scratch.path().join(broker.sample).join("log");
            assert!(
                Instant::now() < deadline,
                "{}: {}",
                broker.sample,
                fs::read_to_string(log).unwrap_or_default()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    for standalone in &started[3..] {
        let status = |access: &Access| {
            let mut connection = Connection::open_as(&standalone.http, access).unwrap();
            connection.request("GET", "/v1/topics", b"").unwrap().status
        };
        assert_eq!(status(&Access::default()), 401, "{}", standalone.sample);
        let directory = scratch.path().join(standalone.sample);
        let generated =
            fs::read_to_string(directory.join("data/initial-operator-password")).unwrap();
        let operator = Access::default().with_password("admin", generated.trim());
        assert_eq!(status(&operator), 200, "{}", standalone.sample);
    }

    let mut connection = Connection::open_as(&started[0].http, &operator).unwrap();
    let cluster = connection.request("GET", "/v1/cluster", b"").unwrap();
    let brokers = cluster.json().unwrap()["brokers"].as_array().map(Vec::len);
    assert_eq!(
        brokers,
        Some(3),
        "the three zone samples must form one cluster"
    );
}

#[test]
fn every_sample_configuration_is_tested() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/configuration");
    for entry in fs::read_dir(directory).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(SAMPLES.iter().any(|sample| name == *sample), "{name:?}");
    }
}
