//! Query string parsing.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::ControlFlow;
use std::str::FromStr;

#[cfg(test)]
use corelog_api::schema::{MessageId, PageSize, QueryHeaders};
use corelog_batch::headers::{DELIVER_AT, MESSAGE_ID};
use corelog_engine::ids::{Offset, PartitionIndex};
use percent_encoding::percent_decode;
use serde::Deserialize;
use serde::de::value::MapDeserializer;
use serde::de::{DeserializeOwned, Deserializer, Error};

use super::limits::{MESSAGE_HEADERS_MAX, PAGE_BYTES_MAX, PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX};

use super::problem::Problem;
use super::router::{FromTarget, Target};

/// Parses a page token that consists of a partition and an offset of at most 2^63 - 1.
pub(super) fn parse_position(token: &str, separator: char) -> Option<(PartitionIndex, Offset)> {
    let (partition, offset) = token.split_once(separator)?;
    let partition = PartitionIndex(partition.parse().ok()?);
    Some((partition, Offset::from_wire(offset.parse().ok()?)?))
}

/// Pagination parameters: `?page_size=N&page_token=NAME`. Entries are sorted by name, and the token
/// is the last name on the previous page.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(default, deny_unknown_fields)]
pub struct Page {
    /// The page starts after this name: the `next_page_token` of the previous page.
    #[serde(rename = "page_token")]
    pub after: Option<String>,
    /// Maximum number of entries per page.
    #[serde(rename = "page_size", deserialize_with = "page_size")]
    #[cfg_attr(test, param(inline, value_type = PageSize))]
    pub size: usize,
}

impl Default for Page {
    fn default() -> Self {
        Self {
            after: None,
            size: PAGE_SIZE_DEFAULT,
        }
    }
}

impl Page {
    /// Reduces sorted `entries` to this page. Returns the token of the next page, if there is one.
    pub(super) fn select<T>(
        &self,
        entries: &mut Vec<T>,
        name: fn(&T) -> &String,
    ) -> Option<String> {
        entries.retain(|entry| Some(name(entry)) > self.after.as_ref());
        let has_more = entries.len() > self.size;
        entries.truncate(self.size);
        entries.last().filter(|_| has_more).map(name).cloned()
    }
}

/// Selects one page from entries that arrive in any order, without keeping the others.
#[derive(Debug)]
pub struct PageBuilder<T> {
    size: usize,
    /// The size of the strings of an entry.
    entry_bytes: fn(&T) -> usize,
    entries: BTreeMap<String, T>,
    bytes: usize,
    /// The lowest name that did not fit.
    end: Option<String>,
}

impl<T> PageBuilder<T> {
    /// Starts a page of at most `size` entries and [`PAGE_BYTES_MAX`], as measured by `entry_bytes`.
    pub const fn new(size: usize, entry_bytes: fn(&T) -> usize) -> Self {
        Self {
            size,
            entry_bytes,
            entries: BTreeMap::new(),
            bytes: 0,
            end: None,
        }
    }

    /// Offers an entry. Returns `Break` if its name, and so every later one, belongs to another page.
    pub fn offer(&mut self, name: String, entry: T) -> ControlFlow<()> {
        if self.end.as_ref().is_some_and(|end| name >= *end) {
            return ControlFlow::Break(());
        }
        self.bytes += (self.entry_bytes)(&entry);
        if let Some(replaced) = self.entries.insert(name, entry) {
            self.bytes -= (self.entry_bytes)(&replaced);
        }
        while (self.entries.len() > self.size || self.bytes > PAGE_BYTES_MAX)
            && let Some((name, removed)) = self.entries.pop_last()
        {
            self.bytes -= (self.entry_bytes)(&removed);
            self.end = Some(name);
        }
        ControlFlow::Continue(())
    }

    /// Whether another page follows.
    pub const fn has_more(&self) -> bool {
        self.end.is_some()
    }

    /// The entries in name order.
    pub fn into_entries(self) -> Vec<T> {
        self.entries.into_values().collect()
    }
}

impl FromTarget for Page {
    fn from_target(target: &mut Target<'_>, _: &str) -> Result<Self, Problem> {
        parse(target.take_query())
    }
}

/// Message fields supplied in the query string when the body is a raw payload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(default, deny_unknown_fields)]
pub struct MessageParameters {
    /// The key of a raw payload.
    pub(super) message_key: Option<String>,
    /// The message id of a raw payload.
    #[cfg_attr(test, param(inline, value_type = MessageId))]
    pub(super) message_id: Option<String>,
    /// The destination partition of a raw payload.
    #[serde(deserialize_with = "partition")]
    pub(super) partition: Option<u32>,
    /// The timestamp of a raw payload, in milliseconds since the Unix epoch.
    #[serde(deserialize_with = "created_at_ms")]
    pub(super) created_at_ms: Option<u64>,
    /// How long share groups wait before they deliver a raw payload, in milliseconds.
    #[serde(deserialize_with = "delay_ms")]
    pub(super) delay_ms: Option<u64>,
    /// When share groups deliver a raw payload, in milliseconds since the Unix epoch.
    #[serde(deserialize_with = "deliver_at_ms")]
    pub(super) deliver_at_ms: Option<u64>,
    /// The record headers of a raw payload, each as `header=NAME:VALUE`.
    #[serde(rename = "header")]
    #[cfg_attr(test, param(inline, value_type = QueryHeaders))]
    pub(super) headers: Vec<(String, String)>,
}

impl MessageParameters {
    /// Whether no parameter is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The bytes that the key, the headers and the id add to the record. For a delay, this is an upper bound.
    pub fn record_bytes(&self) -> usize {
        const GENERATED_ID_BYTES: usize = 32;
        const TIME_BYTES_MAX: usize = 20;
        let headers: usize = self
            .headers
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        let id = MESSAGE_ID.len()
            + self
                .message_id
                .as_ref()
                .map_or(GENERATED_ID_BYTES, String::len);
        let delay = self
            .delay_ms
            .or(self.deliver_at_ms)
            .map_or(0, |_| DELIVER_AT.len() + TIME_BYTES_MAX);
        self.message_key.as_ref().map_or(0, String::len) + headers + id + delay
    }
}

impl FromTarget for MessageParameters {
    fn from_target(target: &mut Target<'_>, _: &str) -> Result<Self, Problem> {
        // A derived deserializer rejects repeated fields, so the headers are extracted first.
        let mut pairs: Vec<(String, String)> = parse(target.take_query())?;
        let mut headers = Vec::new();
        for (_, header) in pairs.extract_if(.., |(name, _)| name == "header") {
            let (name, value) = header.split_once(':').ok_or_else(|| {
                invalid(format!("header {header:?} must have the form NAME:VALUE"))
            })?;
            if headers.len() == MESSAGE_HEADERS_MAX {
                return Err(invalid(format!("more than {MESSAGE_HEADERS_MAX} headers")));
            }
            headers.push((name.to_owned(), value.to_owned()));
        }
        let pairs = pairs
            .into_iter()
            .map(|(name, value)| (name, serde_json::Value::String(value)));
        let fields = Self::deserialize(MapDeserializer::new(pairs)).map_err(invalid)?;
        Ok(Self { headers, ..fields })
    }
}

pub(super) fn parse<T: DeserializeOwned>(query: &str) -> Result<T, Problem> {
    // serde_urlencoded accepts malformed escapes and replaces invalid UTF-8, which would silently
    // change a message key.
    percent_decode_strict(query)?;
    serde_urlencoded::from_str(query).map_err(invalid)
}

fn invalid(reason: impl Display) -> Problem {
    Problem::invalid(format!("invalid query: {reason}"))
}

fn page_size<'de, D: Deserializer<'de>>(value: D) -> Result<usize, D::Error> {
    integer(value, "page_size", 1, PAGE_SIZE_MAX)
}

fn partition<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u32>, D::Error> {
    integer(value, "partition", 0, u32::MAX).map(Some)
}

fn created_at_ms<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    integer(value, "created_at_ms", 0, u64::MAX).map(Some)
}

fn delay_ms<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    integer(value, "delay_ms", 0, u64::MAX).map(Some)
}

fn deliver_at_ms<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    integer(value, "deliver_at_ms", 0, u64::MAX).map(Some)
}

/// Deserializes an integer. Unlike the default error, this one names the parameter and its range.
fn integer<'de, D, T>(value: D, name: &str, min: T, max: T) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr + PartialOrd + Display,
{
    let text = String::deserialize(value)?;
    match text.parse() {
        Ok(number) if min <= number && number <= max => Ok(number),
        _ => Err(D::Error::custom(format_args!(
            "{name} must be between {min} and {max}, got {text:?}"
        ))),
    }
}

/// Percent-decodes a string. Unlike `percent_decode`, rejects a `%` that is not followed by two hex
/// digits.
pub(super) fn percent_decode_strict(encoded: &str) -> Result<Cow<'_, str>, Problem> {
    let mut after_percent = encoded.split('%').skip(1);
    let well_formed = after_percent.all(|rest| {
        let digits = rest.as_bytes().first_chunk::<2>();
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    });
    if !well_formed {
        return Err(Problem::invalid(
            "a % in the path or query must be followed by two hex digits",
        ));
    }
    match percent_decode(encoded.as_bytes()).decode_utf8() {
        Ok(decoded) if !decoded.contains('\0') => Ok(decoded),
        _ => Err(Problem::invalid(
            "a percent-encoded name must be UTF-8 without zero bytes",
        )),
    }
}
