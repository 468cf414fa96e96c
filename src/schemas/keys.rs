//! Finds the stored bytes of a key that the user has typed as the commands show it.
//!
//! The broker compares bytes, and only a message tells which schema and encoder a producer has used. The keys of the messages are
//! therefore decoded and compared. The console does the same (`console/src/schemas.js`).

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_api::messages::MessageFilter;
use corelog_api::search::SearchRequest;
use corelog_client::admin::AdminError;
use serde_json::Value;

use super::{MessagePart, SchemaDecoder};
use crate::failure::Failure;
use crate::output::{Output, Unit};

/// The most messages in a page of a search.
const PAGE_MESSAGES: u32 = 1_000;
/// The longest `text` of a filter.
const TEXT_BYTES_MAX: usize = 1_024;

/// A key as the API has it: as text or in base64.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub text: Option<String>,
    pub base64: Option<String>,
}

impl Key {
    pub fn new(text: Option<&str>, base64: Option<&str>) -> Self {
        // A frame can be valid UTF-8, but a query cannot have its zero bytes.
        if let Some(text) = text.filter(|text| text.contains('\0')) {
            return Self::new(None, Some(&BASE64_STANDARD.encode(text)));
        }
        Self {
            text: text.map(str::to_owned),
            base64: base64.map(str::to_owned),
        }
    }

    fn to_base64(&self) -> String {
        let encode = || BASE64_STANDARD.encode(self.text.as_deref().unwrap_or_default());
        self.base64.clone().unwrap_or_else(encode)
    }

    /// The only one of `keys`, for a command that takes one key.
    pub fn only(mut keys: Vec<Self>) -> Result<Self, Failure> {
        if keys.len() <= 1 {
            return Ok(keys.pop().unwrap_or_default());
        }
        Err(Failure::new(format!(
            "{} different keys are shown like this one, such as those of several schemas; select one with --key-base64: {}",
            keys.len(),
            Vec::from_iter(keys.iter().take(10).map(Self::to_base64)).join(", ")
        )))
    }
}

impl SchemaDecoder {
    /// The stored keys that are shown as `typed`, or else `typed` itself. A string may be typed without its quotes.
    ///
    /// `scan` returns pages of keys, and may omit those whose message lacks the given text. Nothing more is read unless
    /// a key of the first page has a schema.
    pub fn stored_keys<Pages: Iterator<Item = Result<Vec<Key>, AdminError>>>(
        &self,
        topic: &str,
        typed: Key,
        scan: impl Fn(Option<&str>) -> Pages,
    ) -> Result<Vec<Key>, AdminError> {
        let Some(text) = &typed.text else {
            return Ok(vec![typed]);
        };
        let shown = |key: &Key| {
            let decoded = self.decode(
                topic,
                MessagePart::Key,
                key.text.as_deref(),
                key.base64.as_deref(),
            )?;
            serde_json::from_str::<Value>(&decoded.json.ok()?).ok()
        };
        // After an error, the caller's own request reports it, or needs fewer partitions and succeeds.
        let sample = scan(None).next().and_then(Result::ok).unwrap_or_default();
        if !sample.iter().any(|key| shown(key).is_some()) {
            return Ok(vec![typed]);
        }
        let string = Value::from(text.as_str());
        let json = serde_json::from_str(text).unwrap_or_else(|_| string.clone());
        let is_match = |key: &Key| {
            *key == typed || shown(key).is_some_and(|value| value == json || value == string)
        };
        // All formats store a string as it is, so the broker can skip most messages. An enum or a decimal needs the second pass.
        let hint = longest_string(&json).filter(|hint| hint.len() <= TEXT_BYTES_MAX);
        for hint in hint.map(Some).into_iter().chain([None]) {
            let mut found = BTreeSet::new();
            for page in scan(hint) {
                found.extend(page?.into_iter().filter(is_match));
            }
            if !found.is_empty() {
                return Ok(Vec::from_iter(found));
            }
        }
        Ok(vec![typed])
    }

    /// Like [`Self::stored_keys`], for the only such key among the messages from `from_ms` to `to_ms`.
    pub fn key_in_topic(
        &self,
        topic: &str,
        typed: &Key,
        (from_ms, to_ms): (Option<u64>, Option<u64>),
        output: Output,
    ) -> Result<Key, Failure> {
        let bar = &output.progress(Some(100), Unit::Fraction);
        let scan = |hint: Option<&str>| {
            let request = SearchRequest {
                filter: Some(MessageFilter {
                    text: hint.map(str::to_owned),
                    from_ms,
                    to_ms,
                    ..MessageFilter::default()
                }),
                max_messages: Some(PAGE_MESSAGES),
                ..SearchRequest::default()
            };
            self.admin.search(topic, request).map(move |page| {
                let page = page?;
                bar.set_position(page.progress.percent.into());
                let keys = page.messages.iter().map(|message| {
                    Key::new(
                        message.message_key.as_deref(),
                        message.message_key_base64.as_deref(),
                    )
                });
                Ok(keys.collect())
            })
        };
        let keys = self.stored_keys(topic, typed.clone(), scan);
        bar.finish_and_clear();
        let key = Key::only(keys?)?;
        if key != *typed {
            let base64 = key.to_base64();
            output.note(&format!(
                "the key has a schema; --key-base64 {base64} finds it without reading the whole topic"
            ));
        }
        Ok(key)
    }
}

fn longest_string(json: &Value) -> Option<&str> {
    match json {
        Value::String(text) => Some(text),
        Value::Object(fields) => {
            let strings = fields.values().filter_map(longest_string);
            strings.max_by_key(|text| text.len())
        }
        _ => None,
    }
}
