//! Describes a message in the headers of a request, as a CloudEvent in binary mode.
//!
//! Invariants:
//! 1. A message chooses only names with [`HEADER_PREFIX`], and the values of the [`standard_headers`] if they are well formed.
//! 2. Every message yields a valid request, whose headers are bounded in size and in number.

use std::borrow::Cow;

use corelog_batch::{HeaderRef, headers};
use corelog_client::core::Message;
use jiff::Timestamp;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};

const HEADER_PREFIX: &str = "corelog-header-";
/// The ASCII characters that the HTTP binding of CloudEvents encodes in a value.
const VALUE_ESCAPES: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
const NAME_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// Each header counts as at least this many bytes. The default budget thus stays below the 100 headers that many servers accept.
const FIELD_BYTES_MIN: usize = 96;
/// The colon, the space and the line end of a header.
const FIELD_OVERHEAD_BYTES: usize = 4;
/// The longest `content-type`, `traceparent` or `tracestate` that is sent under its own name.
const STANDARD_BYTES_MAX: usize = 512;

/// The headers of a request that is being built.
struct Fields {
    map: HeaderMap,
    /// The bytes that remain for those whose size the message chooses.
    budget: usize,
    omitted: usize,
}

impl Fields {
    fn set(&mut self, name: &'static str, value: impl Into<HeaderValue>) {
        self.map.insert(HeaderName::from_static(name), value.into());
    }

    /// Adds a header if it fits, and returns whether it did.
    fn offer(&mut self, name: Option<HeaderName>, value: HeaderValue) -> bool {
        if let Some(name) = name
            && let bytes = name.as_str().len() + value.len() + FIELD_OVERHEAD_BYTES
            && let Some(rest) = self.budget.checked_sub(bytes.max(FIELD_BYTES_MIN))
        {
            self.budget = rest;
            self.map.append(name, value);
            return true;
        }
        self.omitted += 1;
        false
    }

    fn offer_as(&mut self, name: &'static str, value: HeaderValue) -> bool {
        self.offer(Some(HeaderName::from_static(name)), value)
    }

    /// Offers the headers that the producer set.
    fn offer_own<'a>(&mut self, own: impl Iterator<Item = HeaderRef<'a>> + Clone) {
        for (name, value) in standard_headers(own.clone()) {
            if let Some(value) = value {
                self.offer_as(name, value);
            }
        }
        for header in own {
            let name = format!(
                "{HEADER_PREFIX}{}",
                percent_encode(header.key, NAME_ESCAPES)
            );
            // The library refuses a name of 64 KiB.
            let name = HeaderName::try_from(name).ok();
            self.offer(name, encode(header.value.unwrap_or_default()));
        }
    }
}

/// The headers that describe `message`. Its id, key and own headers take at most `bytes_max`, in this order of priority.
pub fn headers(message: &Message, default_type: &HeaderValue, bytes_max: usize) -> HeaderMap {
    let Message {
        topic,
        partition,
        offset,
        ..
    } = message;
    let mut fields = Fields {
        map: HeaderMap::with_capacity(16),
        budget: bytes_max,
        omitted: 0,
    };
    fields.set("ce-specversion", HeaderValue::from_static("1.0"));
    let id = message.id();
    if id.is_empty() || !fields.offer_as("ce-id", encode(&*id)) {
        // An event must have an id, and the position is the same for every attempt.
        fields.set("ce-id", encode(format!("{topic}-{partition}-{offset}")));
    }
    fields.set("ce-source", encode(format!("/topics/{topic}")));
    fields.set("ce-type", HeaderValue::from_static("corelog.message"));
    // A Kafka producer can omit the timestamp, or choose one that has no date.
    if let Ok(time) = Timestamp::from_millisecond(message.timestamp_ms)
        && message.timestamp_ms >= 0
    {
        fields.set("ce-time", encode(format!("{time:.3}")));
    }
    if let Some(key) = &message.key {
        fields.offer_as("ce-partitionkey", encode(key));
    }
    fields.set("ce-topic", encode(topic.as_str()));
    fields.set("ce-partition", *partition);
    fields.set("ce-offset", *offset);
    fields.set("ce-attempt", message.attempt);
    if let Some(version) = message.version() {
        let version = format!("{}:{}", version.epoch, version.offset);
        fields.set("ce-version", encode(version));
    }
    if message.is_tombstone() {
        fields.set("ce-tombstone", HeaderValue::from_static("true"));
    }
    fields.offer_own(message.headers.refs().filter(|header| is_own(header.key)));
    if !fields.map.contains_key(CONTENT_TYPE) {
        fields.set("content-type", default_type.clone());
    }
    if fields.omitted > 0 {
        fields.set("corelog-omitted-headers", fields.omitted);
    }
    fields.map
}

/// Whether a header is more than corelog's record of the id, the payload or the delivery.
fn is_own(name: &[u8]) -> bool {
    let known = [headers::MESSAGE_ID, headers::OBJECT, headers::UPLOAD_ID];
    !headers::is_delivery_header(name) && known.iter().all(|known| known.as_bytes() != name)
}

fn encode(bytes: impl AsRef<[u8]>) -> HeaderValue {
    let text = Cow::from(percent_encode(bytes.as_ref(), VALUE_ESCAPES));
    HeaderValue::from_str(&text).expect("encoded text is visible ASCII")
}

/// The headers that frameworks interpret, each with its last value if that is well formed.
fn standard_headers<'a>(
    own: impl Iterator<Item = HeaderRef<'a>> + Clone,
) -> [(&'static str, Option<HeaderValue>); 3] {
    let last = |name: &str| {
        let is_named = |header: &HeaderRef| header.key.eq_ignore_ascii_case(name.as_bytes());
        own.clone().filter(is_named).last()?.value
    };
    let parent = last("traceparent").and_then(trace_parent);
    // A state has no meaning without its parent.
    let state = last("tracestate").filter(|_| parent.is_some());
    [
        ("content-type", last("content-type").and_then(media_type)),
        ("traceparent", parent),
        ("tracestate", state.and_then(printable)),
    ]
}

fn printable(value: &[u8]) -> Option<HeaderValue> {
    let is_valid = (1..=STANDARD_BYTES_MAX).contains(&value.len())
        && value.iter().all(|byte| matches!(byte, b' '..=b'~'));
    is_valid.then(|| HeaderValue::from_bytes(value.trim_ascii()).ok())?
}

/// Accepts `type/subtype`, with any parameters.
pub fn media_type(value: &[u8]) -> Option<HeaderValue> {
    let value = printable(value)?;
    let essence = value.to_str().ok()?.split(';').next()?;
    let (kind, subtype) = essence.trim_end().split_once('/')?;
    // Both parts have the syntax of a header's name.
    let is_token = |text: &str| HeaderName::try_from(text).is_ok();
    (is_token(kind) && is_token(subtype)).then_some(value)
}

/// Accepts the version, trace id, parent id and flags of W3C Trace Context. Versions after 00 may have more fields.
fn trace_parent(value: &[u8]) -> Option<HeaderValue> {
    let value = printable(value)?;
    let parts = Vec::from_iter(value.to_str().ok()?.split('-'));
    let [version, trace, parent, flags, ref more @ ..] = parts[..] else {
        return None;
    };
    let is_hex = |part: &str, length| {
        part.len() == length
            && part
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |part: &str, length| is_hex(part, length) && part.bytes().any(|byte| byte != b'0');
    let is_valid = is_hex(version, 2)
        && version != "ff"
        && is_id(trace, 32)
        && is_id(parent, 16)
        && is_hex(flags, 2)
        && (more.is_empty() || version != "00");
    is_valid.then_some(value)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const PARENT: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";

    /// The lines that these headers of a message become, and the number of omitted ones.
    fn lines(own: &[(&[u8], &[u8])], budget: usize) -> (Vec<String>, usize) {
        let mut fields = Fields {
            map: HeaderMap::new(),
            budget,
            omitted: 0,
        };
        fields.offer_own(own.iter().map(|&(key, value)| HeaderRef {
            key,
            value: Some(value),
        }));
        let lines = fields.map.iter();
        let lines = lines.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
        (lines.collect(), fields.omitted)
    }

    #[test]
    fn any_bytes_survive_as_a_value_and_stay_behind_the_prefix_as_a_name() {
        let all = Vec::from_iter(0..=u8::MAX);
        let (lines, _) = lines(&[(&all, &all), (b"", b""), (b"Host", b"a b")], 6_144);
        let (name, value) = lines[0].split_once(": ").unwrap();
        let decode = |text| Vec::from_iter(percent_encoding::percent_decode_str(text));
        let name = name.strip_prefix(HEADER_PREFIX).unwrap();
        assert_eq!(decode(name), all.to_ascii_lowercase());
        assert_eq!(decode(value), all);
        assert_eq!(
            lines[1..],
            ["corelog-header-: ", "corelog-header-host: a%20b"]
        );
    }

    #[test]
    fn only_well_formed_standard_headers_keep_their_names() {
        let zeros = PARENT.replace("-0123456789abcdef-", "-0000000000000000-");
        for (name, value, is_kept) in [
            ("Content-Type", "text/plain; charset=\"utf-8\"", true),
            ("content-type", "json", false),
            ("content-type", "a/b\r\nhost: c", false),
            ("content-type", "a/b, c/d", false),
            ("traceparent", PARENT, true),
            ("traceparent", &format!("{PARENT}-00"), false),
            ("traceparent", &zeros, false),
            ("tracestate", "a=b", false),
        ] {
            let (lines, _) = lines(&[(name.as_bytes(), value.as_bytes())], 6_144);
            let plain = format!("{}: {value}", name.to_lowercase());
            assert_eq!(lines.contains(&plain), is_kept, "{plain}");
            assert_eq!(lines.len(), 1 + usize::from(is_kept), "{plain}");
        }
    }

    #[test]
    fn headers_beyond_the_budget_are_counted_and_the_trace_is_kept() {
        let huge = vec![b'a'; 100_000];
        let mut own: Vec<(&[u8], &[u8])> = vec![(&huge, b""), (b"huge", &huge)];
        own.extend([(&b"n"[..], &b"1"[..]); 4_000]);
        own.push((b"traceparent", PARENT.as_bytes()));
        let (sent, omitted) = lines(&own, 6_144);
        assert_eq!(sent[0], format!("traceparent: {PARENT}"));
        assert_eq!((sent.len(), omitted), (64, own.len() + 1 - 64));
        assert_eq!(lines(&own, 1 << 20).1, 1);
    }
}
