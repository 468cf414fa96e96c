//! Uploads, downloads and brokers with an object store.

use std::path::PathBuf;

use corelog_batch::payload::hex;
use corelog_harness::access::Access;
use corelog_harness::http::{Connection, Response};
use corelog_harness::object_store::all_files;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use serde_json::{Value, json};

use crate::deployment::Deployment;
use crate::security::{OPERATOR, Secured, Setup};

/// A size above the `corelog.inline.max.bytes` of the topic `videos`, and below the default of `max.message.bytes`.
pub const LARGE_BYTES: usize = 300_000;

/// Returns `size` bytes that depend on `seed` and do not repeat at a power of two.
pub fn sample(size: usize, seed: u8) -> Vec<u8> {
    let period = Vec::from_iter(
        (0..65_521_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8 ^ seed),
    );
    let mut bytes = period.repeat(size.div_ceil(period.len()));
    bytes.truncate(size);
    bytes
}

/// The SHA-256 digest in hex.
pub fn sha256(bytes: &[u8]) -> String {
    hex(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref())
}

/// Splits an `http://` URL into its address and its path.
pub fn split_url(url: &Value) -> (&str, &str) {
    let rest = url
        .as_str()
        .and_then(|url| url.strip_prefix("http://"))
        .unwrap_or_else(|| panic!("{url}"));
    rest.split_at(rest.find('/').unwrap())
}

/// Sends `body` to the URL of an upload session, without credentials.
pub fn put(session: &Value, body: &[u8]) -> Response {
    let (address, path) = split_url(&session["url"]);
    let headers = session["headers"].as_object().unwrap().iter();
    let lines: String = headers
        .map(|(name, value)| format!("{name}: {}\r\n", value.as_str().unwrap()))
        .collect();
    Connection::open(address)
        .unwrap()
        .request_with("PUT", path, &lines, body)
        .unwrap()
}

/// Requests a download URL without credentials.
pub fn get(url: &Value) -> std::io::Result<Response> {
    let (address, path) = split_url(url);
    Connection::open(address)?.request_with("GET", path, "", b"")
}

/// Checks that a message has a reference to `body` in place of a payload.
#[track_caller]
pub fn assert_refers_to(message: &Value, body: &[u8]) {
    let reference = &message["payload_ref"];
    assert_eq!(
        (&reference["size"], &reference["sha256"]),
        (&json!(body.len()), &json!(sha256(body))),
        "{message}"
    );
    assert_eq!(message.get("payload"), None);
    let response = get(&reference["url"]).unwrap();
    assert!(
        response.status == 200 && response.body == body,
        "status {}",
        response.status
    );
}

/// The `type` of an error response.
#[track_caller]
pub fn error(response: &Response) -> String {
    let problem = response
        .json()
        .unwrap_or_else(|_| panic!("status {}", response.status));
    problem["type"]
        .as_str()
        .unwrap_or_else(|| panic!("{problem}"))
        .to_owned()
}

/// Brokers that require authentication and share a store. The operator's tenant has the topic `videos`.
pub struct Fixture<D> {
    pub secured: Secured<D>,
    /// The user of the requests.
    pub user: &'static str,
    directory: Scratch,
}

impl<D: Deployment> Fixture<D> {
    /// Starts brokers with a store in a directory.
    pub fn start(setup: Setup<D>) -> Self {
        let directory = Scratch::new("corelog-payloads").unwrap();
        Self::start_in(setup.object_store(directory.path()), directory)
    }

    /// Starts brokers with the store that `setup` configures, if any.
    pub fn start_with_own_store(setup: Setup<D>) -> Self {
        Self::start_in(setup, Scratch::new("corelog-payloads").unwrap())
    }

    fn start_in(setup: Setup<D>, directory: Scratch) -> Self {
        let secured = setup.start();
        let fixture = Self {
            secured,
            user: OPERATOR,
            directory,
        };
        fixture.create_videos();
        fixture
    }

    /// Creates the topic `videos`, which stores large payloads by reference, in the tenant of the current user.
    pub fn create_videos(&self) {
        let settings = json!({ "corelog.inline.max.bytes": "262144" });
        let topic = json!({ "name": "videos", "partitions": 1, "settings": settings });
        self.secured.call(self.user, "POST", "/v1/topics", &topic);
        (self.secured).wait_everywhere(self.user, "/v1/topics/videos", |topic| {
            topic["partition_states"][0]["high_watermark"].is_u64()
        });
    }

    /// The files of all payloads in the store, including incomplete ones.
    pub fn objects(&self) -> Vec<PathBuf> {
        let mut paths = all_files(self.directory.path());
        paths.retain(|path| {
            path.components()
                .any(|component| component.as_os_str() == "payloads")
        });
        paths
    }

    pub fn access(&self) -> Access {
        self.secured.user(self.user)
    }

    /// Connects to the first running broker.
    pub fn connect(&self) -> Connection {
        self.secured
            .http(self.secured.running().next().unwrap(), &self.access())
    }

    /// Sends a request, and repeats it while the cluster is unavailable.
    pub fn send(&self, method: &str, path: &str, header_lines: &str, body: &[u8]) -> Response {
        wait::for_value(path, || {
            let response = self
                .connect()
                .request_with(method, path, header_lines, body)
                .unwrap();
            (!matches!(response.status, 503 | 504)).then_some(response)
        })
    }

    /// Sends JSON to a path below `/v1/`.
    pub fn post(&self, path: &str, body: Value) -> Response {
        self.send(
            "POST",
            &format!("/v1/{path}"),
            "",
            body.to_string().as_bytes(),
        )
    }

    /// Like [`Self::post`], for a request that must succeed.
    #[track_caller]
    pub fn call(&self, path: &str, body: Value) -> Value {
        success(&self.post(path, body))
    }

    /// Opens an upload session for `body`.
    #[track_caller]
    pub fn open(&self, topic: &str, body: &[u8]) -> Value {
        self.call(
            &format!("topics/{topic}/uploads"),
            json!({ "size": body.len(), "sha256": sha256(body) }),
        )
    }

    /// Opens a session and uploads `body`.
    #[track_caller]
    pub fn upload(&self, topic: &str, body: &[u8]) -> Value {
        let session = self.open(topic, body);
        success(&put(&session, body));
        session
    }

    pub fn publish(&self, topic: &str, session: &Value) -> Response {
        self.post(
            &format!("topics/{topic}/messages:publish"),
            json!({ "messages": [{ "upload_id": session["upload_id"] }] }),
        )
    }

    pub fn publish_raw(&self, topic: &str, body: &[u8]) -> Response {
        self.send(
            "POST",
            &format!("/v1/topics/{topic}/messages:publish"),
            "content-type: application/octet-stream\r\n",
            body,
        )
    }

    /// A message of partition 0 as JSON.
    #[track_caller]
    pub fn message(&self, topic: &str, offset: u64) -> Value {
        self.secured.get(
            self.user,
            &format!("/v1/topics/{topic}/partitions/0/messages/{offset}"),
        )
    }

    /// The payload of a message of partition 0.
    pub fn read_raw(&self, topic: &str, offset: u64) -> std::io::Result<Response> {
        let path = format!("/v1/topics/{topic}/partitions/0/messages/{offset}");
        self.connect()
            .request_with("GET", &path, "accept: application/octet-stream\r\n", b"")
    }

    /// The high watermark of partition 0.
    pub fn end_offset(&self, topic: &str) -> Value {
        self.secured.get(self.user, &format!("/v1/topics/{topic}"))["partition_states"][0]["high_watermark"].clone()
    }

    /// The sum of the series of a counter that have all of `labels`.
    pub fn counter(&self, name: &str, labels: &[&str]) -> u64 {
        let text: String = self
            .secured
            .running()
            .map(|broker| self.secured.metrics(broker))
            .collect();
        let series = text.lines().filter(|line| {
            line.starts_with(name)
                && labels
                    .iter()
                    .all(|label| line.contains(&format!("=\"{label}\"")))
        });
        series
            .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
    }
}

/// The body of a response that must be successful.
#[track_caller]
pub fn success(response: &Response) -> Value {
    assert!(
        response.status < 300,
        "status {}: {}",
        response.status,
        String::from_utf8_lossy(&response.body)
    );
    response.json().unwrap_or_default()
}

/// The value of a message's `corelog.object` header.
pub fn object_header(message: &Value) -> Value {
    let mut headers = message["headers"].as_array().unwrap().iter();
    headers
        .find(|header| header["name"] == "corelog.object")
        .unwrap()["value"]
        .clone()
}
