//! A stand-in for a schema registry.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;

use serde_json::Value;

/// Joins the parts of a text in `hostile_frames.json`. A part is a string, or a count and the parts to repeat.
pub fn expand(parts: &Value) -> String {
    fn join(parts: &[Value]) -> String {
        let expand_part = |part: &Value| match part.as_array() {
            Some(repeated) => join(&repeated[1..]).repeat(repeated[0].as_u64().unwrap() as usize),
            None => part.as_str().unwrap().to_owned(),
        };
        parts.iter().map(expand_part).collect()
    }
    join(parts.as_array().unwrap())
}

/// Serves until the process exits, and returns the URL. `respond` maps the path and the lines of the request head to
/// the status and the body. Every response has a `Location` header that names schema 1.
pub fn serve_registry(
    respond: impl Fn(&str, &[String]) -> (u16, String) + Send + Sync + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let respond = Arc::new(respond);
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let respond = Arc::clone(&respond);
            thread::spawn(move || {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let (status, body) = respond(head.first()?.split([' ', '?']).nth(1)?, &head);
                let headers = format!(
                    "location: 1\r\nconnection: close\r\ncontent-length: {}",
                    body.len()
                );
                write!(
                    stream,
                    "HTTP/1.1 {status} Status\r\n{headers}\r\n\r\n{body}"
                )
                .ok()
            });
        }
    });
    url
}
