//! The output formats of `consume`: lines, JSON, and templates in the syntax of rpk and kcat.

use std::io::{self, Write};
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_client::batch::Record;
use corelog_client::core::ConsumedRecords;
use serde_json::Value;

/// The parts that are printed for each record.
#[derive(Clone, Debug)]
pub struct RecordFormat(Vec<Part>);

#[derive(Clone, Debug)]
enum Part {
    Text(String),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key,
    KeySize,
    Value,
    ValueSize,
    Headers,
    Json,
}

impl RecordFormat {
    /// One JSON object per line.
    pub fn json() -> Self {
        Self(vec![Part::Json])
    }

    /// One value per line, preceded by the key if there is a delimiter.
    pub fn lines(key_delimiter: Option<&str>) -> Self {
        let key = key_delimiter.map(|text| vec![Part::Key, Part::Text(text.into())]);
        let value = vec![Part::Value, Part::Text("\n".into())];
        Self([key.unwrap_or_default(), value].concat())
    }

    /// Writes a record. A null key or value is empty and has the size -1.
    pub fn write(
        &self,
        out: &mut impl Write,
        batch: &ConsumedRecords,
        record: &Record,
    ) -> io::Result<()> {
        let size = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len() as i64);
        for part in &self.0 {
            match part {
                Part::Text(text) => out.write_all(text.as_bytes())?,
                Part::Topic => out.write_all(batch.topic.as_str().as_bytes())?,
                Part::Partition => write!(out, "{}", batch.partition)?,
                Part::Offset => write!(out, "{}", record.offset(&batch.header))?,
                Part::Timestamp => write!(out, "{}", record.timestamp_ms(&batch.header))?,
                Part::Key => out.write_all(record.key.as_deref().unwrap_or_default())?,
                Part::KeySize => write!(out, "{}", size(record.key.as_deref()))?,
                Part::Value => out.write_all(record.value.as_deref().unwrap_or_default())?,
                Part::ValueSize => write!(out, "{}", size(record.value.as_deref()))?,
                Part::Headers => {
                    let headers = record
                        .headers
                        .refs()
                        .map(|header| [header.key, header.value.unwrap_or_default()].join(&b'='));
                    out.write_all(&headers.collect::<Vec<_>>().join(&b','))?;
                }
                Part::Json => out.write_all(json_line(batch, record).as_bytes())?,
            }
        }
        Ok(())
    }
}

impl FromStr for RecordFormat {
    type Err = String;

    fn from_str(mut template: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        while let Some((text, rest)) = template.split_once('%') {
            let mut rest = rest.chars();
            let field = match rest.next() {
                Some('t') => Part::Topic,
                Some('p') => Part::Partition,
                Some('o') => Part::Offset,
                Some('T' | 'd') => Part::Timestamp,
                Some('k') => Part::Key,
                Some('K') => Part::KeySize,
                Some('v' | 's') => Part::Value,
                Some('V' | 'S') => Part::ValueSize,
                Some('h') => Part::Headers,
                Some('%') => Part::Text("%".into()),
                Some(other) => return Err(format!("unknown field %{other}")),
                None => return Err("the template ends with %; use %% for a percent sign".into()),
            };
            parts.extend([Part::Text(unescape(text)?), field]);
            template = rest.as_str();
        }
        parts.push(Part::Text(unescape(template)?));
        Ok(Self(parts))
    }
}

/// Replaces the escape sequences `\n`, `\r`, `\t` and `\\`.
pub fn unescape(text: &str) -> Result<String, String> {
    let (mut result, mut characters) = (String::new(), text.chars());
    while let Some(character) = characters.next() {
        result.push(match character {
            '\\' => match characters.next() {
                Some('n') => '\n',
                Some('r') => '\r',
                Some('t') => '\t',
                Some('\\') => '\\',
                _ => return Err(r"unknown escape sequence; expected \n, \r, \t or \\".into()),
            },
            _ => character,
        });
    }
    Ok(result)
}

/// Escapes strings with `Value`'s `Display`, which is compiled in serde_json. A serializer would be
/// compiled in this crate, without optimization.
fn json_line(batch: &ConsumedRecords, record: &Record) -> String {
    let mut line = format!(
        r#"{{"topic":{},"partition":{},"offset":{},"timestamp_ms":{},{},{}"#,
        Value::from(batch.topic.as_str()),
        batch.partition,
        record.offset(&batch.header),
        record.timestamp_ms(&batch.header),
        json_field("key", record.key.as_deref()),
        json_field("value", record.value.as_deref()),
    );
    if !record.headers.is_empty() {
        let headers = record.headers.refs().map(|header| {
            let name = json_field("name", Some(header.key));
            format!("{{{name},{}}}", json_field("value", header.value))
        });
        line += &format!(r#","headers":[{}]"#, headers.collect::<Vec<_>>().join(","));
    }
    line + "}\n"
}

/// Formats valid UTF-8 under `name`, and other bytes as base64 under `name_base64`.
fn json_field(name: &str, bytes: Option<&[u8]>) -> String {
    match bytes.map(|bytes| (bytes, str::from_utf8(bytes))) {
        Some((_, Ok(text))) => format!(r#""{name}":{}"#, Value::from(text)),
        Some((bytes, _)) => format!(r#""{name}_base64":"{}""#, BASE64_STANDARD.encode(bytes)),
        None => format!(r#""{name}":null"#),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_utf8_bytes_are_printed_as_base64() {
        let value = json_field("value", Some(&[0xff, 0x00]));
        assert_eq!(value, r#""value_base64":"/wA=""#);
        assert_eq!(json_field("key", None), r#""key":null"#);
    }
}
