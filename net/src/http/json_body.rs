//! Checks the limits of a JSON body, and estimates its memory, before anything is deserialized.
//!
//! The limits depend only on the names of fields, so they apply to every route. A field that is not
//! listed here gets the strictest ones.
//!
//! Invariants:
//!
//! 1. The check takes time proportional to the body, and memory that does not depend on it.
//! 2. A [`JsonBody`] has no string, list or object above the limit of its field. The check does not
//!    validate the syntax, but reads any prefix that is valid JSON as the deserializer does.

use std::io::BufRead;

use bytes::Bytes;
use corelog_batch::ROUTED_SLOTS;
use corelog_engine::limits::SETTING_VALUE_BYTES_MAX;
use corelog_engine::tenant::limits::{ACL_FILTERS_MAX, ACLS_PER_CHANGE_MAX};
use serde::Deserialize;

use super::limits::{
    DEPTH_MAX, ENTRIES_MAX, ENTRY_BYTES, MESSAGE_HEADERS_MAX, NAME_BYTES_MAX, PARTITIONS_MAX,
    PATH_BYTES_MAX, PUBLISH_MESSAGES_MAX, QUERY_BYTES_MAX, RECEIPTS_MAX, TOPICS_MAX,
};
use super::problem::Problem;

/// The nesting of a request's lists, such as `messages`.
const LIST_DEPTH: usize = 2;

/// The nesting of the lists and objects within an entry, such as `headers`.
const DETAIL_DEPTH: usize = 4;

/// The memory of one element at [`DETAIL_DEPTH`], in bytes.
const DETAIL_BYTES: usize = 96;

/// The longest encoding of one byte of a string, `\u0000`.
const ESCAPE_BYTES_MAX: usize = 6;

/// Maximum number of entries of the list or object in `field`.
pub(super) fn entries_max(field: &[u8]) -> usize {
    match field {
        b"acls" => ACLS_PER_CHANGE_MAX,
        b"filters" => ACL_FILTERS_MAX,
        b"headers" => MESSAGE_HEADERS_MAX,
        b"messages" => PUBLISH_MESSAGES_MAX,
        b"move_slots" => ROUTED_SLOTS as usize,
        b"offsets" | b"partitions" | b"positions" => PARTITIONS_MAX,
        b"receipts" | b"settlements" => RECEIPTS_MAX,
        b"topics" => TOPICS_MAX,
        _ => ENTRIES_MAX,
    }
}

/// Maximum length of the string in `field` of the object in `parent`, in bytes. `None` if the
/// handler limits or truncates the string before it is stored, and never repeats it.
pub(super) fn string_bytes_max(parent: &[u8], field: &[u8]) -> Option<usize> {
    match (parent, field) {
        (b"settings", _) => Some(SETTING_VALUE_BYTES_MAX),
        (b"", b"path") => Some(PATH_BYTES_MAX + QUERY_BYTES_MAX),
        (b"headers", _)
        | (_, b"cursor")
        | (_, b"payload" | b"payload_base64" | b"message_key" | b"message_key_base64")
        | (_, b"value" | b"value_base64" | b"error" | b"metadata" | b"page_token" | b"password") => {
            None
        }
        _ => Some(NAME_BYTES_MAX),
    }
}

/// A request body that is within the limits.
#[derive(Clone, Debug)]
pub struct JsonBody {
    bytes: Bytes,
    memory_bytes: usize,
}

impl JsonBody {
    /// Checks a body.
    ///
    /// # Errors
    /// 400 if it is not an object, or with the field and its limit if it exceeds one.
    pub fn check(bytes: Bytes) -> Result<Self, Problem> {
        Ok(Self {
            memory_bytes: check_limits(&bytes)?,
            bytes,
        })
    }

    /// The size of the text.
    pub fn text_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The memory that the entries need until their results are encoded, apart from their strings.
    pub const fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Deserializes the body. An empty body is treated as an empty object, so a bare `curl -X POST`
    /// works if no field is required.
    ///
    /// # Errors
    /// 400 with the position and reason for invalid JSON, unknown or duplicate fields, wrong types
    /// or trailing data.
    pub fn parse<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Problem> {
        deserialize(&self.bytes)
    }
}

/// Checks and deserializes a body in one step.
///
/// # Errors
/// Those of [`JsonBody::check`] and [`JsonBody::parse`].
pub fn parse_body<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Problem> {
    check_limits(body)?;
    deserialize(body)
}

/// Editors on Windows begin a file with a byte order mark, which RFC 8259 lets a parser ignore.
fn without_mark(body: &[u8]) -> &[u8] {
    body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body)
}

fn deserialize<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Problem> {
    let body = without_mark(body);
    let is_empty = body.trim_ascii().is_empty();
    let body = if is_empty { b"{}".as_slice() } else { body };
    serde_json::from_slice(body).map_err(|error| Problem::invalid(error.to_string()))
}

/// An open list or object.
#[derive(Clone, Copy, Default)]
struct Container<'a> {
    /// The field that holds it. Empty for the body and for an element of a list.
    field: &'a [u8],
    is_list: bool,
    commas: usize,
    /// The name of the current member of an object, once it has been read.
    member: Option<&'a [u8]>,
}

impl<'a> Container<'a> {
    fn add_comma(&mut self) -> Result<(), Problem> {
        self.member = None;
        self.commas += 1;
        let max = entries_max(self.field);
        if self.commas < max {
            return Ok(());
        }
        Err(Problem::invalid(format!(
            "more than {max} entries in {}; the limit is {max}",
            describe(self.field)
        )))
    }

    /// `text` includes the quotes.
    fn add_string(&mut self, text: &'a [u8]) -> Result<(), Problem> {
        let content = text.get(1..text.len() - 1).unwrap_or_default();
        let (field, max) = match self.member {
            Some(member) => (member, string_bytes_max(self.field, member)),
            None => (self.field, Some(NAME_BYTES_MAX)),
        };
        if !self.is_list {
            self.member.get_or_insert(content);
        }
        match max {
            Some(max) if content.len() > max && !decodes_within(text, max) => {
                Err(Problem::invalid(format!(
                    "a string in {} exceeds the limit of {max} bytes",
                    describe(field)
                )))
            }
            _ => Ok(()),
        }
    }
}

/// Returns [`JsonBody::memory_bytes`].
fn check_limits(body: &[u8]) -> Result<usize, Problem> {
    let mut rest = without_mark(body).trim_ascii_start();
    // serde would also accept a struct written as an array of its fields.
    if rest.first().is_some_and(|byte| *byte != b'{') {
        return Err(Problem::invalid(
            "line 1: request body must be a JSON object in UTF-8; send a raw payload as application/octet-stream",
        ));
    }
    let mut open = [Container::default(); DEPTH_MAX + 1];
    let mut depth = 0;
    let mut memory_bytes = 0;
    while let Some(&byte) = rest.first() {
        let current = &mut open[depth];
        if depth == LIST_DEPTH && current.is_list && matches!(byte, b'"' | b'{' | b'[') {
            memory_bytes += ENTRY_BYTES;
        }
        let mut length = 1;
        match byte {
            b'"' => {
                length = string_length(rest);
                current.add_string(&rest[..length])?;
            }
            b',' => current.add_comma()?,
            b'{' | b'[' if depth == DEPTH_MAX => {
                return Err(Problem::invalid(format!(
                    "lists and objects are nested deeper than the limit of {DEPTH_MAX}"
                )));
            }
            b'{' | b'[' => {
                let field = current.member.unwrap_or_default();
                depth += 1;
                open[depth] = Container {
                    field,
                    is_list: byte == b'[',
                    ..Container::default()
                };
            }
            // The deserializer rejects anything after the object.
            b'}' | b']' if depth <= 1 => break,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        if depth == DETAIL_DEPTH && matches!(byte, b',' | b'{' | b'[') {
            memory_bytes += DETAIL_BYTES;
        }
        rest = &rest[length..];
    }
    Ok(memory_bytes)
}

/// The length of the string at the start of `text`, with its quotes. All of `text` if it does not end.
fn string_length(text: &[u8]) -> usize {
    let mut rest = &text[1..];
    loop {
        // This searches many bytes at a time, and cannot fail on a slice.
        let _ = rest.skip_until(b'"');
        let length = text.len() - rest.len();
        let before_quote = text[..length - 1].iter().rev();
        let backslashes = before_quote.take_while(|byte| **byte == b'\\').count();
        if rest.is_empty() || backslashes % 2 == 0 {
            return length;
        }
    }
}

/// Whether the quoted `text` has at most `max` bytes once its escapes are resolved.
fn decodes_within(text: &[u8], max: usize) -> bool {
    text.len() <= ESCAPE_BYTES_MAX * max + 2
        && serde_json::from_slice::<String>(text).is_ok_and(|decoded| decoded.len() <= max)
}

fn describe(field: &[u8]) -> String {
    match field {
        [] => "the body".to_owned(),
        field => format!("`{:.64}`", String::from_utf8_lossy(field)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use serde_json::{Value, json};

    use super::*;

    fn check(body: &Value) -> Result<usize, String> {
        check_limits(body.to_string().as_bytes()).map_err(|problem| problem.detail().to_owned())
    }

    #[test]
    fn strings_are_limited_by_their_decoded_length() {
        for character in ["a", "\"", "\\", "\u{1}"] {
            let longest = character.repeat(NAME_BYTES_MAX);
            assert_eq!(check(&json!({ "topic": longest })), Ok(0));
            assert_eq!(
                check(&json!({ "error": longest, "topic": longest.clone() + "a" })),
                Err("a string in `topic` exceeds the limit of 1024 bytes".to_owned())
            );
        }
    }

    #[test]
    fn only_the_direct_value_of_a_data_field_is_exempt() {
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        let headers = json!({ "topic": long });
        let message = json!({ "payload": long, "headers": headers });
        assert!(check(&json!({ "messages": [message] })).is_ok());
        assert!(check(&json!({ "settings": { "name": long } })).is_ok());
        for rejected in [
            json!({ long.as_str(): 1 }),
            json!({ "payload": "", "topics": [long] }),
            json!({ "headers": long }),
            json!({ "headers": [long] }),
            json!({ "headers": { long.as_str(): "" } }),
            json!({ "settings": { "name": long.repeat(32) } }),
        ] {
            assert!(check(&rejected).unwrap_err().contains("exceeds the limit"));
        }
    }

    #[test]
    fn lists_and_objects_are_limited_by_their_field() {
        assert!(check(&json!({ "topics": vec!["a,b"; TOPICS_MAX] })).is_ok());
        let error = check(&json!({ "topics": vec![""; TOPICS_MAX + 1] })).unwrap_err();
        assert!(error.contains("more than 1000 entries in `topics`"));
        let error = check(&json!({ "unknown": vec![0; ENTRIES_MAX + 1] })).unwrap_err();
        assert!(error.contains("more than 100 entries"));
    }

    #[test]
    fn memory_grows_with_entries_and_headers_but_not_with_payloads() {
        let message = json!({ "payload": r#"[{"a":1},\"#, "headers": { "a": "", "b": "" } });
        assert_eq!(
            check(&json!({ "messages": vec![message; 10] })),
            Ok(10 * (ENTRY_BYTES + 2 * DETAIL_BYTES))
        );
    }

    #[test]
    fn truncated_bodies_are_left_to_the_deserializer() {
        let body = br#"{"a":["\\","\"",{"b":""}]}"#;
        for length in 1..body.len() {
            assert!(check_limits(&body[..length]).is_ok());
            assert!(parse_body::<Value>(&body[..length]).is_err());
        }
    }
}
