//! Runs the examples of `docs/http.md` in their order.

use corelog_harness::http::Connection;
use serde_json::Value;

use super::Fixture;

const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/http.md");

/// The placeholders in the examples, and where an earlier response has their values.
const PLACEHOLDERS: [(&str, &str); 2] =
    [("RECEIPT", "/messages/0/receipt"), ("MEMBER", "/member_id")];

/// Sends the request of a curl command, which must succeed.
fn send(connection: &mut Connection, command: &str) -> Value {
    let (options, url) = command.split_once("$B").unwrap();
    let path = url.split(['"', '\n']).next().unwrap();
    let body = options.split('\'').nth(1).unwrap_or_default();
    let method = match options.strip_prefix("-X ") {
        Some(rest) => rest.split(' ').next().unwrap(),
        None if body.is_empty() => "GET",
        None => "POST",
    };
    let response = connection.request(method, path, body.as_bytes()).unwrap();
    let json = response.json().unwrap_or_default();
    assert!(response.status < 300, "{command}{json}");
    assert_eq!(json["failed"].as_u64().unwrap_or(0), 0, "{command}{json}");
    json
}

/// Whether `actual` has all fields of `example`, with the same types.
fn has_shape(actual: &Value, example: &Value) -> bool {
    match example {
        Value::Object(fields) => fields.iter().all(|(name, field)| {
            actual
                .get(name)
                .is_some_and(|value| has_shape(value, field))
        }),
        Value::Array(items) => items.iter().all(|item| has_shape(&actual[0], item)),
        _ => std::mem::discriminant(actual) == std::mem::discriminant(example),
    }
}

#[test]
fn examples_succeed_and_return_the_fields_shown() {
    let fixture = Fixture::start();
    let mut connection = Connection::open(&fixture.broker.http_address()).unwrap();
    let mut responses: Vec<Value> = Vec::new();
    let guide = std::fs::read_to_string(GUIDE).unwrap();
    for block in guide.split("```").skip(1).step_by(2) {
        if let Some(example) = block.strip_prefix("json\n") {
            let actual = responses.last().unwrap();
            assert!(
                has_shape(actual, &example.parse().unwrap()),
                "{example}{actual}"
            );
        }
        for command in block.split("curl ").skip(1) {
            let mut command = command.to_owned();
            for (placeholder, pointer) in PLACEHOLDERS {
                let latest = responses
                    .iter()
                    .rev()
                    .find_map(|response| response.pointer(pointer)?.as_str());
                command = command.replace(placeholder, latest.unwrap_or_default());
            }
            responses.push(send(&mut connection, &command));
        }
    }
    assert!(!responses.is_empty());
}
