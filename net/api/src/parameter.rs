//! Path and query parameters, which a client encodes and a broker parses.

use std::borrow::Cow;
use std::fmt::Display;
use std::str::FromStr;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};
use serde::de::{DeserializeOwned, Deserializer, Error};
use serde::{Deserialize, Serialize};

/// Maximum length of a name or an id in a path or a body, in bytes. Many have a lower limit of their own.
pub const NAME_BYTES_MAX: usize = 1_024;

/// The reason why a path or a query is invalid.
#[derive(Debug)]
pub struct InvalidTarget(pub String);

/// The path parameters and the query of a request, still percent-encoded.
pub struct Target<'a> {
    /// Returns the value of a parameter of the path template.
    pub segments: &'a dyn Fn(&str) -> Option<&'a str>,
    /// Empty once a parameter has consumed it.
    pub query: &'a str,
}

impl<'a> Target<'a> {
    pub(crate) fn segment(&self, name: &str) -> &'a str {
        let segment = (self.segments)(name);
        segment.unwrap_or_else(|| unreachable!("the path template has no parameter {name}"))
    }

    fn number<T: FromStr>(&self, name: &str) -> Result<T, InvalidTarget> {
        let segment = self.segment(name);
        match segment.parse() {
            Ok(number) if !segment.starts_with('+') => Ok(number),
            _ => Err(InvalidTarget(format!(
                "{name} {segment:?} in the path is not an integer or is out of range"
            ))),
        }
    }

    pub(crate) fn take_query<T: DeserializeOwned>(&mut self) -> Result<T, InvalidTarget> {
        let query = std::mem::take(&mut self.query);
        // serde_urlencoded accepts malformed escapes and replaces invalid UTF-8, which would silently
        // change a message key.
        percent_decode_strict(query)?;
        serde_urlencoded::from_str(query).map_err(invalid_query)
    }
}

/// A struct whose fields are the parameters of a query string.
pub(crate) trait Query: DeserializeOwned {
    fn from_query(target: &mut Target<'_>) -> Result<Self, InvalidTarget> {
        target.take_query()
    }

    /// The requested number of entries, if this is a [`Page`](crate::Page).
    fn page_size(&self) -> Option<usize> {
        None
    }
}

/// A parameter of an operation: the path parameter `name`, or a [`Query`].
pub(crate) trait Parameter: Sized {
    fn parse(target: &mut Target<'_>, name: &str) -> Result<Self, InvalidTarget>;

    /// The value, if the parameter is the name of a resource.
    fn as_name(&self) -> Option<&str> {
        None
    }
}

impl<Q: Query> Parameter for Q {
    fn parse(target: &mut Target<'_>, _: &str) -> Result<Self, InvalidTarget> {
        Q::from_query(target)
    }
}

impl Parameter for String {
    fn parse(target: &mut Target<'_>, name: &str) -> Result<Self, InvalidTarget> {
        let value = percent_decode_strict(target.segment(name))?;
        if value.len() > NAME_BYTES_MAX {
            return Err(InvalidTarget(format!(
                "{name} in the path exceeds the limit of {NAME_BYTES_MAX} bytes"
            )));
        }
        Ok(value.into_owned())
    }

    fn as_name(&self) -> Option<&str> {
        Some(self)
    }
}

impl Parameter for u32 {
    fn parse(target: &mut Target<'_>, name: &str) -> Result<Self, InvalidTarget> {
        target.number(name)
    }
}

/// An offset, which Kafka's protocol limits to the range of `i64`.
impl Parameter for u64 {
    fn parse(target: &mut Target<'_>, name: &str) -> Result<Self, InvalidTarget> {
        let number: u64 = target.number(name)?;
        if i64::try_from(number).is_err() {
            return Err(InvalidTarget(format!(
                "{name} must be at most 2^63 - 1, got {number}"
            )));
        }
        Ok(number)
    }
}

/// A [`Parameter`] in the form that a client passes.
pub(crate) trait Argument {
    fn encode(self) -> Encoded;
}

/// A percent-encoded [`Argument`].
pub(crate) enum Encoded {
    Segment(String),
    Query(String),
}

impl Argument for &str {
    fn encode(self) -> Encoded {
        Encoded::Segment(utf8_percent_encode(self, NON_ALPHANUMERIC).to_string())
    }
}

impl Argument for u32 {
    fn encode(self) -> Encoded {
        Encoded::Segment(self.to_string())
    }
}

impl Argument for u64 {
    fn encode(self) -> Encoded {
        Encoded::Segment(self.to_string())
    }
}

impl<Q: Query + Serialize> Argument for &Q {
    fn encode(self) -> Encoded {
        Encoded::Query(encode_query(self))
    }
}

pub(crate) fn encode_query(parameters: &impl Serialize) -> String {
    let Ok(query) = serde_urlencoded::to_string(parameters) else {
        unreachable!("query parameters must be strings, numbers or enums")
    };
    query
}

pub(crate) fn invalid_query(reason: impl Display) -> InvalidTarget {
    InvalidTarget(format!("invalid query: {reason}"))
}

/// Deserializes an integer. Unlike the default error, this one names the parameter and its range.
pub(crate) fn integer<'de, D, T>(value: D, name: &str, min: T, max: T) -> Result<T, D::Error>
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
///
/// # Errors
/// For such a `%`, and if the result is not UTF-8 or contains a zero byte.
pub fn percent_decode_strict(encoded: &str) -> Result<Cow<'_, str>, InvalidTarget> {
    let mut after_percent = encoded.split('%').skip(1);
    let well_formed = after_percent.all(|rest| {
        let digits = rest.as_bytes().first_chunk::<2>();
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    });
    if !well_formed {
        return Err(InvalidTarget(
            "a % in the path or query must be followed by two hex digits".into(),
        ));
    }
    match percent_decode(encoded.as_bytes()).decode_utf8() {
        Ok(decoded) if !decoded.contains('\0') => Ok(decoded),
        _ => Err(InvalidTarget(
            "a percent-encoded name must be UTF-8 without zero bytes".into(),
        )),
    }
}
