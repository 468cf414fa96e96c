//! The output formats of `consume` and `search`: lines, JSON, and templates in the syntax of rpk and kcat.

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_api::messages as api;
use corelog_client::batch::payload::PayloadRef;
use corelog_client::batch::{HeaderRef, Record, RecordHeaders};
use corelog_client::core::{ConsumedRecords, Message};
use serde_json::{Value, json};

use super::spool::Spool;
use crate::escape::{escape_json, write_escaped};
use crate::output::Output;
use crate::schemas::{Decoded, MessagePart, SchemaDecoder};

/// The results for a key and a value that have a schema.
#[derive(Default)]
pub struct DecodedFields {
    pub key: Option<Decoded>,
    pub value: Option<Decoded>,
}

/// The printable fields of a record or of a share group's message.
pub struct RecordView<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp_ms: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    /// Replaces `value` if the payload is in the object store.
    spool: Option<&'a Spool>,
    headers: &'a RecordHeaders,
    origin: Origin<'a>,
    decoded: DecodedFields,
}

/// The read that returned a record.
#[derive(Clone, Copy)]
enum Origin<'a> {
    Fetch(&'a ConsumedRecords, &'a Record),
    Share(&'a Message),
    Http(&'a api::Message),
}

impl<'a> Origin<'a> {
    fn message_id(self) -> Cow<'a, str> {
        match self {
            Self::Fetch(batch, record) => batch.message_id(record),
            Self::Share(message) => message.id(),
            Self::Http(message) => message.message_id.as_deref().unwrap_or_default().into(),
        }
    }
}

/// A message of the HTTP API with its bytes decoded. The value of a large payload is its reference.
pub struct HttpRecord<'a> {
    message: &'a api::Message,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: RecordHeaders,
}

impl<'a> HttpRecord<'a> {
    /// Fails if a field is not valid base64.
    pub fn new(message: &'a api::Message) -> io::Result<Self> {
        let decode = |text: &Option<String>, base64: &Option<String>| match base64 {
            Some(encoded) => BASE64_STANDARD
                .decode(encoded)
                .map(Some)
                .map_err(io::Error::other),
            None => Ok(text.clone().map(String::into_bytes)),
        };
        let mut pairs = Vec::new();
        for header in &message.headers {
            let name = decode(&header.name, &header.name_base64)?.unwrap_or_default();
            pairs.push((name, decode(&header.value, &header.value_base64)?));
        }
        let headers = RecordHeaders::from_iter(pairs.iter().map(|(name, value)| HeaderRef {
            key: name,
            value: value.as_deref(),
        }));
        let value = match PayloadRef::from_headers(headers.refs()) {
            Some(reference) => Some(reference.to_json().into_bytes()),
            None => decode(&message.payload, &message.payload_base64)?,
        };
        Ok(Self {
            message,
            key: decode(&message.message_key, &message.message_key_base64)?,
            value,
            headers,
        })
    }

    /// Decodes the fields that `format` shows as JSON.
    pub fn decode(
        &self,
        decoder: &SchemaDecoder,
        format: &RecordFormat,
        output: Output,
    ) -> DecodedFields {
        let decode = |part, bytes: Option<&[u8]>| {
            decoder.decode_or_note(&self.message.topic, part, bytes?, output)
        };
        DecodedFields {
            key: if format.decodes_key() {
                decode(MessagePart::Key, self.key.as_deref())
            } else {
                None
            },
            value: if format.decodes_value() {
                decode(MessagePart::Value, self.value.as_deref())
            } else {
                None
            },
        }
    }

    pub fn view(&self) -> RecordView<'_> {
        RecordView {
            topic: &self.message.topic,
            partition: self.message.partition.cast_signed(),
            offset: self.message.offset.cast_signed(),
            timestamp_ms: self.message.timestamp_ms.map_or(-1, u64::cast_signed),
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            spool: None,
            headers: &self.headers,
            origin: Origin::Http(self.message),
            decoded: DecodedFields::default(),
        }
    }
}

impl<'a> RecordView<'a> {
    /// Borrows a record of `batch`.
    pub fn new(batch: &'a ConsumedRecords, record: &'a Record) -> Self {
        Self {
            topic: batch.topic.as_str(),
            partition: batch.partition,
            offset: record.offset(&batch.header),
            timestamp_ms: record.timestamp_ms(&batch.header),
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            spool: None,
            headers: &record.headers,
            origin: Origin::Fetch(batch, record),
            decoded: DecodedFields::default(),
        }
    }

    /// Sets the decoded key and value.
    pub fn with_decoded(self, decoded: DecodedFields) -> Self {
        Self { decoded, ..self }
    }

    /// Sets the downloaded payload.
    pub fn with_spool(self, spool: Option<&'a Spool>) -> Self {
        Self { spool, ..self }
    }
}

impl<'a> From<&'a Message> for RecordView<'a> {
    fn from(message: &'a Message) -> Self {
        Self {
            topic: message.topic.as_str(),
            partition: message.partition,
            offset: message.offset,
            timestamp_ms: message.timestamp_ms,
            key: message.key.as_deref(),
            value: message.value.as_deref(),
            spool: None,
            headers: &message.headers,
            origin: Origin::Share(message),
            decoded: DecodedFields::default(),
        }
    }
}

/// The parts that are printed for each record.
#[derive(Clone, Debug)]
pub struct RecordFormat {
    parts: Vec<Part>,
    /// The text of a null key or value.
    null: &'static str,
}

#[derive(Clone, Debug)]
enum Part {
    Text(String),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key(Encoding),
    KeySize,
    Value(Encoding),
    ValueSize,
    Headers(Encoding),
    MessageId(Encoding),
    Json,
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Raw,
    /// Like `Raw`, with the escapes of `Escaped`.
    RawEscaped,
    /// JSON if the bytes were decoded with a schema, and otherwise like `Raw`.
    Decoded,
    /// Like `Decoded`, with escapes for control characters and for bytes that are not UTF-8.
    Escaped,
    Hex,
    Base64,
}

impl Encoding {
    /// Chooses between the bytes of a field and their JSON.
    fn select<'a>(self, bytes: Option<&'a [u8]>, decoded: Option<&'a Decoded>) -> Option<&'a [u8]> {
        match (self, decoded) {
            (Self::Decoded | Self::Escaped, Some(Decoded { json: Ok(json), .. })) => {
                Some(json.as_bytes())
            }
            _ => bytes,
        }
    }

    fn write(self, out: &mut impl Write, bytes: Option<&[u8]>) -> io::Result<()> {
        let bytes = bytes.unwrap_or_default();
        match self {
            Self::Raw | Self::Decoded => out.write_all(bytes),
            Self::RawEscaped | Self::Escaped => write_escaped(out, bytes),
            Self::Hex => bytes.iter().try_for_each(|byte| write!(out, "{byte:02x}")),
            Self::Base64 => out.write_all(BASE64_STANDARD.encode(bytes).as_bytes()),
        }
    }
}

impl RecordFormat {
    fn new(parts: Vec<Part>) -> Self {
        Self { parts, null: "" }
    }

    /// Sets the text of a null key or value outside JSON.
    pub fn with_null(self, null: &'static str) -> Self {
        Self { null, ..self }
    }

    /// If standard output is a terminal, escapes all fields.
    pub fn for_stdout(mut self) -> Self {
        if !io::stdout().is_terminal() {
            return self;
        }
        for part in &mut self.parts {
            if let Part::Key(encoding)
            | Part::Value(encoding)
            | Part::Headers(encoding)
            | Part::MessageId(encoding) = part
            {
                *encoding = match *encoding {
                    Encoding::Raw => Encoding::RawEscaped,
                    Encoding::Decoded => Encoding::Escaped,
                    printable => printable,
                };
            }
        }
        self
    }

    /// One JSON object per line.
    pub fn json() -> Self {
        Self::new(vec![Part::Json])
    }

    /// One value per line, preceded by the key if there is a delimiter.
    pub fn lines(key_delimiter: Option<&str>) -> Self {
        let key =
            key_delimiter.map(|text| vec![Part::Key(Encoding::Decoded), Part::Text(text.into())]);
        let value = vec![Part::Value(Encoding::Decoded), Part::Text("\n".into())];
        Self::new([key.unwrap_or_default(), value].concat())
    }

    /// The key, a tab and the value on one line that is safe for a terminal.
    pub fn escaped_lines() -> Self {
        Self::new(vec![
            Part::Key(Encoding::Escaped),
            Part::Text("\t".into()),
            Part::Value(Encoding::Escaped),
            Part::Text("\n".into()),
        ])
    }

    /// Whether the format contains the value. Otherwise a stored payload need not be downloaded.
    pub fn has_value(&self) -> bool {
        (self.parts.iter()).any(|part| matches!(part, Part::Value(_) | Part::Json))
    }

    /// Whether the format shows a key that has a schema as JSON.
    pub fn decodes_key(&self) -> bool {
        (self.parts.iter()).any(|part| {
            matches!(
                part,
                Part::Key(Encoding::Decoded | Encoding::Escaped) | Part::Json
            )
        })
    }

    /// Whether the format shows a value that has a schema as JSON.
    pub fn decodes_value(&self) -> bool {
        (self.parts.iter()).any(|part| {
            matches!(
                part,
                Part::Value(Encoding::Decoded | Encoding::Escaped) | Part::Json
            )
        })
    }

    /// Writes a record. A null key or value has the size -1.
    pub fn write(&self, out: &mut impl Write, record: &RecordView<'_>) -> io::Result<()> {
        let size = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len() as i64);
        for part in &self.parts {
            match part {
                Part::Text(text) => out.write_all(text.as_bytes())?,
                Part::Topic => out.write_all(record.topic.as_bytes())?,
                Part::Partition => write!(out, "{}", record.partition)?,
                Part::Offset => write!(out, "{}", record.offset)?,
                Part::Timestamp => write!(out, "{}", record.timestamp_ms)?,
                Part::Key(_) if record.key.is_none() => out.write_all(self.null.as_bytes())?,
                Part::Key(encoding) => encoding.write(
                    out,
                    encoding.select(record.key, record.decoded.key.as_ref()),
                )?,
                Part::KeySize => write!(out, "{}", size(record.key))?,
                Part::Value(encoding) => match record.spool {
                    Some(spool) => {
                        spool.for_each_chunk(|chunk| encoding.write(out, Some(chunk)))?
                    }
                    None if record.value.is_none() => out.write_all(self.null.as_bytes())?,
                    None => encoding.write(
                        out,
                        encoding.select(record.value, record.decoded.value.as_ref()),
                    )?,
                },
                Part::ValueSize => match PayloadRef::from_headers(record.headers.refs()) {
                    Some(reference) => write!(out, "{}", reference.size)?,
                    None => write!(out, "{}", size(record.value))?,
                },
                Part::MessageId(encoding) => {
                    encoding.write(out, Some(record.origin.message_id().as_bytes()))?
                }
                Part::Headers(encoding) => {
                    for (index, header) in record.headers.refs().enumerate() {
                        let separator: &[u8] = if index == 0 { b"" } else { b"," };
                        for part in [
                            separator,
                            header.key,
                            b"=",
                            header.value.unwrap_or_default(),
                        ] {
                            encoding.write(out, Some(part))?;
                        }
                    }
                }
                Part::Json => write_json(out, record)?,
            }
        }
        Ok(())
    }
}

impl FromStr for RecordFormat {
    type Err = String;

    fn from_str(mut template: &str) -> Result<Self, String> {
        if template == "json" {
            return Ok(Self::json());
        }
        let mut parts = Vec::new();
        while let Some((text, rest)) = template.split_once('%') {
            let mut rest = rest.chars();
            let mut field = match rest.next() {
                Some('t') => Part::Topic,
                Some('p') => Part::Partition,
                Some('o') => Part::Offset,
                Some('T' | 'd') => Part::Timestamp,
                Some('k') => Part::Key(Encoding::Raw),
                Some('K') => Part::KeySize,
                Some('v' | 's') => Part::Value(Encoding::Raw),
                Some('V' | 'S') => Part::ValueSize,
                Some('h') => Part::Headers(Encoding::Decoded),
                Some('I') => Part::MessageId(Encoding::Decoded),
                Some(literal @ ('%' | '{' | '}')) => Part::Text(literal.into()),
                Some(other) => {
                    return Err(format!(
                        "unknown template field %{other}; --help lists the fields"
                    ));
                }
                None => return Err("the template ends with %; use %% for a percent sign".into()),
            };
            template = rest.as_str();
            if !matches!(field, Part::Text(_))
                && let Some((modifier, after)) = template
                    .strip_prefix('{')
                    .and_then(|text| text.split_once('}'))
            {
                match (&mut field, modifier) {
                    (Part::Key(encoding) | Part::Value(encoding), "json") => {
                        *encoding = Encoding::Decoded
                    }
                    (Part::Key(encoding) | Part::Value(encoding), "hex") => {
                        *encoding = Encoding::Hex
                    }
                    (Part::Key(encoding) | Part::Value(encoding), "base64") => {
                        *encoding = Encoding::Base64
                    }
                    _ => {
                        return Err(format!(
                            "unsupported modifier {{{modifier}}}; %k and %v take {{json}}, {{hex}} or {{base64}}, and %{{ prints a brace"
                        ));
                    }
                }
                template = after;
            }
            parts.extend([Part::Text(unescape(text)?), field]);
        }
        parts.push(Part::Text(unescape(template)?));
        Ok(Self::new(parts))
    }
}

/// Replaces the escape sequences `\n`, `\r`, `\t` and `\\`.
pub fn unescape(text: &str) -> Result<String, String> {
    let mut result = String::new();
    let mut characters = text.chars();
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
fn write_json(out: &mut impl Write, record: &RecordView<'_>) -> io::Result<()> {
    let mut line = format!(
        r#"{{"topic":{},"partition":{},"offset":{},"timestamp_ms":{},{},"#,
        Value::from(record.topic),
        record.partition,
        record.offset,
        record.timestamp_ms,
        json_field("key", record.key),
    );
    match record.spool {
        Some(spool) => {
            write_json_text(out, &std::mem::take(&mut line))?;
            write_json_value(out, spool)?;
        }
        None => line += &json_field("value", record.value),
    }
    for (name, decoded) in [
        ("key", &record.decoded.key),
        ("value", &record.decoded.value),
    ] {
        if let Some(decoded) = decoded {
            line += &format!(r#","{name}_decoded":{}"#, serde_json::to_string(decoded)?);
        }
    }
    if !record.headers.is_empty() {
        write_json_text(out, &std::mem::take(&mut line))?;
        for (index, header) in record.headers.refs().enumerate() {
            let separator = if index == 0 { r#","headers":["# } else { "," };
            let name = json_field("name", Some(header.key));
            let value = json_field("value", header.value);
            write_json_text(out, &format!("{separator}{{{name},{value}}}"))?;
        }
        line += "]";
    }
    line += &format!(
        r#","message_id":{}"#,
        Value::from(record.origin.message_id())
    );
    if let Origin::Http(message) = record.origin {
        if let Some(outcome) = &message.transaction {
            line += &format!(r#","transaction":{}"#, json!(outcome));
        }
        if let Some(envelope) = &message.envelope {
            line += &format!(r#","envelope":{}"#, json!(envelope));
        }
    }
    if let Origin::Share(message) = record.origin {
        let version = message
            .version()
            .map(|version| json!({ "epoch": version.epoch, "offset": version.offset }));
        line += &format!(
            r#","attempt":{},"first_seen_ms":{},"last_error":{},"version":{}"#,
            message.attempt,
            message.first_seen_ms,
            Value::from(message.last_error()),
            Value::from(version)
        );
    }
    line += "}\n";
    write_json_text(out, &line)
}

fn write_json_text(out: &mut impl Write, json: &str) -> io::Result<()> {
    out.write_all(escape_json(json).as_bytes())
}

/// Like [`json_field`], in chunks.
fn write_json_value(out: &mut impl Write, spool: &Spool) -> io::Result<()> {
    if spool.for_each_text(|_| Ok(())).is_ok() {
        out.write_all(br#""value":""#)?;
        spool.for_each_text(|text| {
            let quoted = Value::from(text).to_string();
            write_json_text(out, &quoted[1..quoted.len() - 1])
        })?;
    } else {
        out.write_all(br#""value_base64":""#)?;
        spool.for_each_chunk(|chunk| Encoding::Base64.write(out, Some(chunk)))?;
    }
    out.write_all(b"\"")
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
