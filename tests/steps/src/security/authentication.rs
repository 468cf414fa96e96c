//! Logins and sessions.

use std::io::{ErrorKind, Read};
use std::net::TcpStream;

use corelog_harness::access::Access;
use corelog_harness::{kafka, wait};
use corelog_wire::MetadataRequest;
use serde_json::Value;

use crate::deployment::Deployment;
use crate::security::Secured;

/// The user that HTTP sees, or the error status.
pub fn whoami(secured: &Secured<impl Deployment>, access: &Access) -> Result<String, u16> {
    let response = secured.request(0, access, "GET", "/v1/whoami", &Value::Null);
    let user = response.json().unwrap()["user"].as_str().map(String::from);
    user.ok_or(response.status)
}

pub fn is_served(connection: &mut kafka::Connection) -> bool {
    connection.request(&MetadataRequest::default(), 9).is_ok()
}

/// Sums the series that have a label with this value.
pub fn count(secured: &Secured<impl Deployment>, metric: &str, label: &str) -> u64 {
    let metrics = secured.metrics(0);
    let label = format!("{label:?}");
    let series = metrics
        .lines()
        .filter(|line| line.starts_with(metric) && line.contains(&label));
    series
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

pub fn wait_for_closed_sessions(secured: &Secured<impl Deployment>, reason: &str, expected: u64) {
    wait::for_state(
        || count(secured, "corelog_sessions_closed", reason),
        |closed| *closed >= expected,
    );
}

/// Reads until the broker closes the connection.
pub fn read_until_closed(mut socket: &TcpStream) -> String {
    socket.set_read_timeout(Some(wait::TIMEOUT)).unwrap();
    let mut received = Vec::new();
    if let Err(error) = socket.read_to_end(&mut received) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
    String::from_utf8_lossy(&received).into()
}
