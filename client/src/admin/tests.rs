//! Runs the admin client against servers with scripted responses.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::thread::JoinHandle;

use serde_json::{Value, json};

use super::*;
use corelog_api::operations;

/// Serves one request for each response, and closes the connection for a null. The thread returns the request lines.
fn serve(responses: Vec<Value>) -> (String, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let respond = move |body: Value| {
        let (mut stream, _) = listener.accept().unwrap();
        let mut reader = BufReader::new(&stream);
        let lines = reader.by_ref().lines().map(Result::unwrap);
        let mut head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let length = head
            .iter()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut request_body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut request_body).unwrap();
        if body.is_null() {
            return head.remove(0);
        }
        let status = body["status"].as_u64().unwrap_or(200);
        let body = body.to_string();
        let length = body.len();
        write!(
            stream,
            "HTTP/1.1 {status} \r\nretry-after: 0\r\ncontent-length: {length}\r\n\r\n{body}"
        )
        .unwrap();
        head.remove(0)
    };
    (
        address,
        thread::spawn(|| responses.into_iter().map(respond).collect()),
    )
}

fn problem(status: u16, kind: &str) -> Value {
    json!({ "type": kind, "title": "failed", "status": status, "kafka_code": -1, "retry": "later" })
}

fn user(name: &str) -> Value {
    json!({ "name": name, "tenant": "shop", "role": "user", "mechanisms": [] })
}

#[test]
fn call_skips_a_starting_broker() {
    let (starting, _) = serve(vec![problem(503, "not_ready")]);
    let (ready, _) = serve(vec![user("ada")]);
    let admin = AdminClient::new(vec![starting, ready], AdminSettings::default());
    assert_eq!(
        admin.call(&operations::describe_user("ada")).unwrap().name,
        "ada"
    );
}

#[test]
fn call_retries_only_while_unavailable_or_throttled() {
    let (address, _) = serve(vec![
        problem(503, "not_leader"),
        problem(429, "throttled"),
        problem(404, "unknown_user"),
    ]);
    let admin = AdminClient::new(vec![address], AdminSettings::default());
    let error = admin.call(&operations::describe_user("ada")).unwrap_err();
    assert!(matches!(error, AdminError::Rejected(problem) if problem.kind == "unknown_user"));
}

#[test]
fn skip_is_repeated_only_if_that_cannot_skip_another_message() {
    let by_key = r#"{ "topic": "t", "message_key": "k" }"#;
    let by_offset = r#"{ "topic": "t", "partition": 0, "offset": 1 }"#;
    for (request, first_response, is_repeated) in [
        (by_key, problem(503, "not_leader"), false),
        (by_key, Value::Null, false),
        (by_key, problem(503, "not_ready"), true),
        (by_key, problem(429, "throttled"), true),
        (by_offset, problem(503, "not_leader"), true),
        (by_offset, Value::Null, true),
    ] {
        let mut responses = vec![json!({ "skipped": [] }); 3];
        let liveness_checks = usize::from(request == by_key);
        responses.insert(liveness_checks, first_response.clone());
        let (address, _) = serve(responses);
        let refusing = "127.0.0.1:1".to_owned();
        let addresses = vec![refusing, address.clone(), address];
        let admin = AdminClient::new(addresses, AdminSettings::default());
        let result = admin.list(operations::skip_key(
            "g",
            &serde_json::from_str(request).unwrap(),
        ));
        assert_eq!(result.is_ok(), is_repeated, "{request} {first_response}");
    }
}

#[test]
fn list_follows_page_tokens() {
    let page =
        |name, token: Option<&str>| json!({ "users": [user(name)], "next_page_token": token });
    let (address, server) = serve(vec![
        page("a", Some("a")),
        page("b", Some("b")),
        page("c", None),
    ]);
    let admin = AdminClient::new(vec![address], AdminSettings::default());
    let users = admin.list(operations::list_users()).unwrap();
    assert_eq!(
        Vec::from_iter(users.iter().map(|user| user.name.as_str())),
        ["a", "b", "c"]
    );
    assert_eq!(
        server.join().unwrap()[2],
        "GET /v1/users?page_token=b HTTP/1.1"
    );
}

#[test]
fn credentials_are_not_sent_to_another_host_without_tls() {
    let settings = AdminSettings {
        login: Login::Password {
            user: "ada".into(),
            password: "secret".into(),
        },
        ..AdminSettings::default()
    };
    for address in ["192.0.2.1:8080", "localhost:80@site.example"] {
        let admin = AdminClient::new(vec![address.into()], settings.clone());
        let error = admin.call(&operations::whoami()).unwrap_err();
        assert!(matches!(error, AdminError::TlsRequired { .. }), "{error}");
    }
}
