//! A broker with an HTTP connection.

pub mod long_polls;
pub mod transactions;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use corelog_harness::http::{Connection, Response};
use serde_json::{Value, json};

use crate::deployment::TestBroker;

/// A broker and a connection to it.
pub struct Fixture<B> {
    pub broker: B,
    pub http: Connection,
}

impl<B: TestBroker> Fixture<B> {
    pub fn start() -> Self {
        let broker = B::start_default();
        let http = broker.http().unwrap();
        Self { broker, http }
    }

    pub fn send(&mut self, method: &str, path: &str, body: &Value) -> Response {
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        self.http.request(method, path, body.as_bytes()).unwrap()
    }

    pub fn post(&mut self, path: &str, body: Value) -> Value {
        let response = self.send("POST", path, &body);
        let text = String::from_utf8_lossy(&response.body).into_owned();
        assert!(
            response.status < 300,
            "POST {path}: {} {text}",
            response.status
        );
        if response.body.is_empty() {
            return Value::Null;
        }
        response.json().unwrap()
    }

    pub fn get(&mut self, path: &str) -> Value {
        let response = self.send("GET", path, &Value::Null);
        assert_eq!(response.status, 200, "GET {path}");
        response.json().unwrap()
    }

    /// Sends a request that must fail. Returns the status and the problem `type`.
    pub fn expect_error(&mut self, method: &str, path: &str, body: Value) -> (u16, String) {
        let response = self.send(method, path, &body);
        let problem = response.json().unwrap();
        assert_eq!(problem["status"], response.status, "{problem}");
        (
            response.status,
            problem["type"].as_str().unwrap().to_owned(),
        )
    }

    pub fn publish(&mut self, topic: &str, messages: Value) -> Value {
        let path = format!("/v1/topics/{topic}/messages:publish");
        self.post(&path, json!({ "messages": messages }))
    }

    pub fn fetch(&mut self, group: &str, body: Value) -> Value {
        self.post(&format!("/v1/groups/{group}/messages:fetch"), body)
    }

    pub fn commit(&mut self, group: &str, body: Value) -> Value {
        self.post(&format!("/v1/groups/{group}/offsets:commit"), body)
    }

    /// Sends raw bytes on a new connection and reads until the response headers are complete or the
    /// connection closes.
    pub fn send_raw(&self, bytes: &[u8]) -> String {
        let mut stream = TcpStream::connect(self.broker.http_address()).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(30)))
            .unwrap();
        // The broker may reject the request and close the connection before reading all of it.
        let _ = stream.write_all(bytes);
        let mut response = Vec::new();
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = stream.read(&mut buffer) {
            response.extend(&buffer[..count]);
            if !bytes.is_empty() && response.windows(4).any(|end| end == b"\r\n\r\n") {
                break;
            }
        }
        String::from_utf8_lossy(&response).into_owned()
    }

    pub fn raw_status(&self, bytes: &[u8]) -> u16 {
        let response = self.send_raw(bytes);
        let code = response
            .split(' ')
            .nth(1)
            .and_then(|code| code.parse().ok());
        code.unwrap_or_else(|| panic!("no status line in {response:?}"))
    }
}

pub fn payloads(fetched: &Value) -> Vec<&str> {
    let messages = fetched["messages"].as_array().unwrap();
    messages
        .iter()
        .map(|message| message["payload"].as_str().unwrap())
        .collect()
}
