//! Query string parsing.

use std::borrow::Cow;

use percent_encoding::percent_decode;

use super::limits::{MESSAGE_HEADERS_MAX, PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX};
use super::problem::Problem;

/// Pagination parameters: `?page_size=N&page_token=NAME`. Entries are sorted by name, and the token
/// is the last name on the previous page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The page starts after this name.
    pub after: Option<String>,
    /// Maximum number of entries, from 1 to [`PAGE_SIZE_MAX`].
    pub size: usize,
}

/// Message fields supplied in the query string when the body is a raw payload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageParameters {
    pub(super) message_key: Option<String>,
    pub(super) message_id: Option<String>,
    pub(super) partition: Option<u32>,
    pub(super) created_at_ms: Option<u64>,
    /// Names and values, each from `header=NAME:VALUE`.
    pub(super) headers: Vec<(String, String)>,
}

impl Page {
    pub(super) fn parse(query: &str) -> Result<Self, Problem> {
        let (mut after, mut size) = (None, None);
        for parameter in parameters(query) {
            let (name, value) = parameter?;
            let is_allowed = match name {
                "page_token" => after.replace(value).is_none(),
                "page_size" => {
                    let requested = value.parse().ok();
                    let requested = requested
                        .filter(|size| (1..=PAGE_SIZE_MAX).contains(size))
                        .ok_or_else(|| {
                            Problem::invalid(format!(
                                "page_size must be between 1 and {PAGE_SIZE_MAX}"
                            ))
                        })?;
                    size.replace(requested).is_none()
                }
                _ => {
                    return Err(Problem::invalid(
                        "unknown query parameter; expected page_size or page_token",
                    ));
                }
            };
            if !is_allowed {
                return Err(repeated_parameter(name));
            }
        }
        Ok(Self {
            after,
            size: size.unwrap_or(PAGE_SIZE_DEFAULT),
        })
    }
}

impl MessageParameters {
    /// Whether no parameter is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn parse(query: &str) -> Result<Self, Problem> {
        let mut parsed = Self::default();
        let invalid_number =
            |name: &str| Problem::invalid(format!("{name} is not an integer or is out of range"));
        for parameter in parameters(query) {
            let (name, value) = parameter?;
            let is_allowed = match name {
                "message_key" => parsed.message_key.replace(value).is_none(),
                "message_id" => parsed.message_id.replace(value).is_none(),
                "partition" => {
                    let partition = value.parse().map_err(|_| invalid_number(name))?;
                    parsed.partition.replace(partition).is_none()
                }
                "created_at_ms" => {
                    let time = value.parse().map_err(|_| invalid_number(name))?;
                    parsed.created_at_ms.replace(time).is_none()
                }
                "header" => {
                    let Some((name, value)) = value.split_once(':') else {
                        return Err(Problem::invalid("header must have the form NAME:VALUE"));
                    };
                    parsed.headers.push((name.to_owned(), value.to_owned()));
                    parsed.headers.len() <= MESSAGE_HEADERS_MAX
                }
                _ => {
                    return Err(Problem::invalid(
                        "unknown query parameter; expected message_key, message_id, partition, created_at_ms or header",
                    ));
                }
            };
            if !is_allowed {
                return Err(repeated_parameter(name));
            }
        }
        Ok(parsed)
    }
}

fn repeated_parameter(name: &str) -> Problem {
    Problem::invalid(format!(
        "query parameter {name} is specified too many times"
    ))
}

/// Iterates over the parameter names and their decoded values.
fn parameters(query: &str) -> impl Iterator<Item = Result<(&str, String), Problem>> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Ok((
            name,
            percent_decode_strict(&value.replace('+', " "))?.into_owned(),
        ))
    })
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
