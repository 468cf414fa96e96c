//! Compares corelog with Apache Kafka where Kafka defines the behavior: ACLs, the permission that each
//! API requires, SCRAM and quota administration, and SASL state errors.
//!
//! One scenario runs on both brokers and produces a transcript. `transcript.txt` is Kafka's
//! transcript, which `CORELOG_UPDATE=1` records again.

mod administration;
mod permissions;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::{fs, io};

use corelog_harness::access::Access;
use corelog_harness::kafka::Connection;

use corelog_wire::{MetadataRequest, Request, SaslAuthenticateRequest, SaslHandshakeRequest};

pub use self::administration::QUOTA_ENTITY;
use crate::security::{OPERATOR, password};

pub const TRANSCRIPT_FILE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/src/security/kafka_conformance/transcript.txt"
);

/// A user without any rights of its own.
pub const USER: &str = "bob";

/// The lines in which corelog differs on purpose.
pub const DIFFERENCES_FILE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/src/security/kafka_conformance/differences.txt"
);

/// A run of the scenario on one broker.
pub struct Scenario {
    address: String,
    operator: Connection,
    transcript: String,
}

impl Scenario {
    /// Returns the transcript.
    pub fn run(address: &str) -> String {
        let mut scenario = Self {
            address: address.to_owned(),
            operator: log_in(address, OPERATOR),
            transcript: String::new(),
        };
        sasl_states(&mut scenario);
        administration::run(&mut scenario);
        permissions::run(&mut scenario);
        scenario.transcript
    }

    fn record(&mut self, case: impl Display, outcome: impl Display) {
        self.transcript += &format!("{case} => {outcome}\n");
    }

    /// Sends a request as the operator, in its newest version.
    fn call<R: Request>(&mut self, request: &R) -> R::Response {
        self.operator
            .request(request, R::API.versions().max)
            .unwrap()
    }

    /// Like [`Scenario::call`], but records the error codes.
    fn check<R: Request<Response: Debug>>(&mut self, case: &str, request: &R) {
        let response = self.operator.request(request, R::API.versions().max);
        if response.is_err() {
            self.operator = log_in(&self.address, OPERATOR);
        }
        self.record(format!("{} {case}", R::API.name()), errors(&response));
    }
}

fn log_in(address: &str, user: &str) -> Connection {
    Connection::open_as(
        address,
        &Access::default().with_password(user, &password(user)),
    )
    .unwrap()
}

/// The distinct error codes at any level of a response.
fn errors(response: &io::Result<impl Debug>) -> String {
    let text = match response {
        Ok(response) => format!("{response:?}"),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return "no response".into(),
        Err(_) => return "disconnect".into(),
    };
    let codes = text
        .split("error_code: ")
        .skip(1)
        .filter_map(|rest| rest.split(' ').next());
    let codes: BTreeSet<_> = codes.filter(|code| *code != "NONE").collect();
    if codes.is_empty() {
        "ok".into()
    } else {
        Vec::from_iter(codes).join("+")
    }
}

/// Sends sequences of requests on new connections. An uppercase step is a handshake for that mechanism.
fn sasl_states(scenario: &mut Scenario) {
    for steps in [
        "metadata",
        "login",
        "GSSAPI metadata",
        "PLAIN metadata",
        "PLAIN PLAIN",
        "PLAIN login metadata",
        "PLAIN wrong-password metadata",
        "PLAIN unknown-user metadata",
        "PLAIN impersonation metadata",
        "PLAIN garbage metadata",
        "SCRAM-SHA-256 garbage metadata",
        "PLAIN login login metadata",
        "PLAIN login PLAIN login metadata",
        "PLAIN login PLAIN wrong-password metadata",
        "PLAIN login PLAIN other-user metadata",
        "PLAIN login SCRAM-SHA-256 garbage metadata",
    ] {
        let mut connection = Connection::open(&scenario.address).unwrap();
        let outcomes = steps.split(' ').map(|step| {
            let message = match step {
                "login" => format!("\0{USER}\0{}", password(USER)),
                "other-user" => format!("\0{OPERATOR}\0{}", password(OPERATOR)),
                "impersonation" => format!("{OPERATOR}\0{USER}\0{}", password(USER)),
                "wrong-password" => format!("\0{USER}\0guessed"),
                "unknown-user" => "\0unknown\0guessed".into(),
                "garbage" => step.into(),
                "metadata" => return errors(&connection.request(&MetadataRequest::default(), 13)),
                name => {
                    return errors(&connection.request(
                        &SaslHandshakeRequest {
                            mechanism: name.into(),
                        },
                        1,
                    ));
                }
            };
            errors(&connection.request(
                &SaslAuthenticateRequest {
                    auth_bytes: message.into(),
                },
                2,
            ))
        });
        scenario.record(format!("SASL {steps}"), Vec::from_iter(outcomes).join(" "));
    }
}

/// Compares a transcript with the files. A later file overrides the cases of an earlier one.
pub fn assert_matches(transcript: &str, files: &[&str]) {
    fn cases(text: &str) -> BTreeMap<&str, &str> {
        text.lines()
            .filter_map(|line| line.split_once(" => "))
            .collect()
    }
    let expected: String = files
        .iter()
        .map(|file| fs::read_to_string(file).unwrap())
        .collect();
    let actual = cases(transcript);
    let expected = cases(&expected);
    let mut mismatches = String::new();
    for (case, outcome) in &actual {
        let wanted = expected.get(case).unwrap_or(&"no such case");
        if outcome != wanted {
            mismatches += &format!("\n{case} => {outcome}\n    expected {wanted}");
        }
    }
    assert!(mismatches.is_empty(), "{mismatches}");
    assert_eq!(actual.len(), expected.len());
}
