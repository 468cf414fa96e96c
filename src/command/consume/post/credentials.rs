//! The secrets of a forwarder: the lines of `--header-file`, and the user and query of its URL.
//!
//! Invariant: no error of this module quotes the file, because any part of a malformed line may be a secret.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use reqwest::Url;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};

use crate::failure::Failure;
use crate::output::Output;

/// How often the header file is read again, so that another program can renew a token.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Shorter values are not redacted, because they occur in any text.
const VALUE_BYTES_MIN: usize = 4;
/// The same for a part of a value, such as the token after `Bearer`.
const PART_BYTES_MIN: usize = 8;
/// All but the unreserved characters of RFC 3986.
const ESCAPED_IN_URLS: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// The headers that frame a request or describe its message, besides those with the prefixes `ce-` and `corelog-`.
const RESERVED_NAMES: [&str; 7] = [
    "content-length",
    "content-type",
    "expect",
    "traceparent",
    "tracestate",
    "transfer-encoding",
    "upgrade",
];

/// The secret headers of a request, and the texts that must not be quoted from its response.
#[derive(Clone, Default)]
pub struct Secrets {
    pub headers: HeaderMap,
    texts: Vec<String>,
}

impl Secrets {
    /// Moves the user and the password of `url` into a header.
    fn take_from(url: &mut Url) -> Self {
        let mut secrets = Self::default();
        let decode = |text| percent_decode_str(text).collect::<Vec<u8>>();
        if !url.username().is_empty() || url.password().is_some() {
            let (user, password) = (url.username(), url.password().unwrap_or_default());
            let login = [decode(user), decode(password)].join(&b':');
            let value = format!("Basic {}", BASE64_STANDARD.encode(login));
            let value = HeaderValue::try_from(value).expect("base64 is a valid value");
            secrets.add_header(AUTHORIZATION, value);
            // Some services take a token as the user.
            let secret = if password.is_empty() { user } else { password };
            secrets.add_text(&String::from_utf8_lossy(&decode(secret)));
        }
        secrets.add_text(url.query().unwrap_or_default());
        for (_, value) in url.query_pairs() {
            secrets.add_text(&value);
        }
        let removed = url.set_username("").and(url.set_password(None));
        removed.expect("an HTTP URL has a host");
        secrets
    }

    fn add_header(&mut self, name: HeaderName, mut value: HeaderValue) {
        self.add_text(&String::from_utf8_lossy(value.as_bytes()));
        value.set_sensitive(true);
        self.headers.append(name, value);
    }

    fn add_text(&mut self, value: &str) {
        let parts = value.split([' ', ',', ';', '=', '&', '"']);
        let parts = parts.filter(|part| part.len() >= PART_BYTES_MIN);
        let whole = (value.len() >= VALUE_BYTES_MIN).then_some(value);
        for text in parts.chain(whole) {
            // A response may quote the secret in JSON or in a URL.
            let in_json = serde_json::Value::from(text).to_string();
            let in_json = &in_json[1..in_json.len() - 1];
            let in_url = utf8_percent_encode(text, ESCAPED_IN_URLS).to_string();
            self.texts.extend([
                text.into(),
                in_json.into(),
                in_json.replace('/', "\\/"),
                in_url,
            ]);
        }
    }

    /// Adds the lines of a header file.
    fn with_lines(mut self, text: &str) -> Result<Self, String> {
        let has_login = self.headers.contains_key(AUTHORIZATION);
        let count_before = self.headers.len();
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let field = line.split_once(':').and_then(|(name, value)| {
                let name = HeaderName::try_from(name.trim_end()).ok()?;
                Some((name, HeaderValue::try_from(value.trim_start()).ok()?))
            });
            let Some((name, value)) = field else {
                return Err(format!(
                    "line {number} is not a header; write it as `Name: value`"
                ));
            };
            if has_login && name == AUTHORIZATION {
                return Err(format!(
                    "line {number} sets Authorization, and so does the user in the URL; remove one of them"
                ));
            }
            let text = name.as_str();
            if RESERVED_NAMES.contains(&text)
                || text.starts_with("ce-")
                || text.starts_with("corelog-")
            {
                return Err(format!(
                    "line {number} has a header that the forwarder controls; remove the line"
                ));
            }
            self.add_header(name, value);
        }
        if self.headers.len() == count_before {
            return Err("it has no header; add a line such as `Name: value`".into());
        }
        Ok(self)
    }

    /// The first `bytes_max` bytes of `text` without secrets. One that begins within them is replaced as a whole.
    pub fn redact(&self, text: &str, bytes_max: usize) -> String {
        let mut redacted = String::new();
        let mut hidden_end = 0;
        for (at, character) in text.char_indices().take_while(|(at, _)| *at < bytes_max) {
            let found = (self.texts.iter()).filter(|secret| text[at..].starts_with(*secret));
            let end = found.map(|secret| at + secret.len()).max();
            match end {
                _ if at < hidden_end => {}
                Some(_) => redacted.push_str("[redacted]"),
                None => redacted.push(character),
            }
            hidden_end = hidden_end.max(end.unwrap_or(0));
        }
        redacted
    }
}

/// Keeps the [`Secrets`] up to date.
pub struct Credentials {
    of_url: Secrets,
    /// `None` unless it is a regular file. A pipe can be read only once.
    reloaded_file: Option<PathBuf>,
    loaded: RefCell<Loaded>,
    output: Output,
}

struct Loaded {
    secrets: Rc<Secrets>,
    read_at: Instant,
    /// Whether the last read failed, which is reported once.
    is_stale: bool,
}

impl Credentials {
    /// Reads `file`, and removes the user and the password from `url`.
    pub fn new(url: &mut Url, file: Option<&Path>, output: Output) -> Result<Self, Failure> {
        let of_url = Secrets::take_from(url);
        let secrets = match file {
            Some(file) => read(file, &of_url).map_err(Failure::usage)?,
            None => of_url.clone(),
        };
        let loaded = Loaded {
            secrets: Rc::new(secrets),
            read_at: Instant::now(),
            is_stale: false,
        };
        Ok(Self {
            of_url,
            reloaded_file: file.filter(|file| file.is_file()).map(Path::to_owned),
            loaded: RefCell::new(loaded),
            output,
        })
    }

    pub fn current(&self) -> Rc<Secrets> {
        let mut loaded = self.loaded.borrow_mut();
        if let Some(file) = &self.reloaded_file
            && loaded.read_at.elapsed() >= RELOAD_INTERVAL
        {
            let result = read(file, &self.of_url);
            let was_stale = std::mem::replace(&mut loaded.is_stale, result.is_err());
            loaded.read_at = Instant::now();
            match result {
                Ok(secrets) => loaded.secrets = Rc::new(secrets),
                Err(_) if was_stale => {}
                // Another program may be writing the file.
                Err(error) => self
                    .output
                    .note(&format!("{error}; using its previous lines")),
            }
        }
        Rc::clone(&loaded.secrets)
    }
}

fn read(file: &Path, of_url: &Secrets) -> Result<Secrets, String> {
    let text = corelog_text::read_file(file).map_err(|error| error.to_string());
    text.and_then(|text| of_url.clone().with_lines(&text))
        .map_err(|error| format!("failed to read --header-file {}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn invalid_line_is_named_by_its_number_only() {
        for (text, expected) in [
            ("# token\n\nhunter2", "line 3 is not a header"),
            ("Bearer hunter2: x", "line 1 is not a header"),
            ("A: hunter2\u{0}", "line 1 is not a header"),
            ("A: b\nContent-Length: hunter2", "line 2 has a header"),
            ("CE-ID: hunter2", "line 1 has a header"),
            ("# hunter2\n", "it has no header"),
        ] {
            let error = Secrets::default().with_lines(text).err().unwrap();
            assert!(error.starts_with(expected), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn secrets_are_redacted_even_where_the_text_is_cut() {
        let mut url = Url::parse("http://al:p%40ss@localhost/a?code=sesame").unwrap();
        let secrets = Secrets::take_from(&mut url);
        assert_eq!(url.as_str(), "http://localhost/a?code=sesame");
        assert_eq!(secrets.headers[AUTHORIZATION], "Basic YWw6cEBzcw==");
        assert!(secrets.clone().with_lines("Authorization: x").is_err());
        let secrets = secrets.with_lines("Key: Bearer 12345678\nV: 1").unwrap();
        assert_eq!(
            secrets.redact("1 é p@ss, YWw6cEBzcw, sesame, Bearer 12345678.", 100),
            "1 é [redacted], [redacted], [redacted], [redacted]."
        );
        assert_eq!(secrets.redact("bad 12345678 more", 6), "bad [redacted]");
        let secrets = Secrets::default().with_lines("Key: abc/de+f/gh").unwrap();
        let quoted = r"abc\/de+f\/gh abc%2Fde%2Bf%2Fgh";
        assert_eq!(secrets.redact(quoted, 100), "[redacted] [redacted]");
    }
}
