//! The text input of `publish`: its lines, and the key and the value in each.

use std::io::{self, BufReader, Read};

use tokio::task::spawn_blocking;

use super::PublishArguments;

const READ_BYTES: usize = 256 << 10;

/// Decoded text, which is read on another thread because a read can block indefinitely.
pub struct Text {
    reader: Box<dyn Read + Send>,
    buffer: Vec<u8>,
}

impl Text {
    pub async fn open(source: impl Read + Send + 'static) -> io::Result<Self> {
        let reader = spawn_blocking(|| corelog_text::decode(BufReader::new(source))).await??;
        Ok(Self {
            reader: Box::new(reader),
            buffer: vec![0; READ_BYTES],
        })
    }

    /// Returns the rest of the text, and the next chunk, which is empty at the end.
    pub async fn read(mut self) -> io::Result<(Self, Vec<u8>)> {
        spawn_blocking(move || {
            let length = self.reader.read(&mut self.buffer)?;
            let chunk = self.buffer[..length].to_vec();
            Ok((self, chunk))
        })
        .await?
    }
}

/// Returns the key and the value of a line. The error completes "line 1".
pub fn split<'a>(
    arguments: &'a PublishArguments,
    line: &'a [u8],
) -> Result<(Option<&'a [u8]>, &'a [u8]), String> {
    let missing = |separator: &str, flag: &str| match line {
        [] => format!("is empty, and so has no key; remove it, or omit {flag}"),
        _ => {
            format!("does not contain the separator {separator:?}, and so has no key; check {flag}")
        }
    };
    if let Some(delimiter) = &arguments.key_delimiter {
        let end = find(line, delimiter.as_bytes());
        let end = end.ok_or_else(|| missing(delimiter, "--key-delimiter"))?;
        return Ok((Some(&line[..end]), &line[end + delimiter.len()..]));
    }
    let Some(field) = arguments.key_field else {
        return Ok((arguments.key.as_deref().map(str::as_bytes), line));
    };
    let separator = &arguments.field_separator;
    if find(line, separator.as_bytes()).is_none() {
        return Err(missing(separator, "--key-field and --field-separator"));
    }
    let key = nth_field(line, separator.as_bytes(), field);
    let key = key
        .ok_or_else(|| format!("has no field {field}; check --key-field and --field-separator"))?;
    Ok((Some(key), line))
}

/// Returns field `number` of `line`, counting from 1.
fn nth_field<'a>(line: &'a [u8], separator: &[u8], number: u32) -> Option<&'a [u8]> {
    let mut rest = line;
    for _ in 1..number {
        rest = rest.get(find(rest, separator)? + separator.len()..)?;
    }
    rest.get(..find(rest, separator).unwrap_or(rest.len()))
}

/// Returns the position of `needle`. This crate is not optimized, so the bytes are scanned by the
/// standard library's `memchr` and not by an iterator.
pub fn find(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    let last = *needle.last()?;
    let mut end = 0;
    while end < bytes.len() {
        end += std::io::BufRead::skip_until(&mut &bytes[end..], last).ok()?;
        if bytes[..end].ends_with(needle) {
            return Some(end - needle.len());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nth_field_is_one_based_and_none_if_missing() {
        let line = b"a, b, ,d";
        assert_eq!(nth_field(line, b", ", 1), Some(&b"a"[..]));
        assert_eq!(nth_field(line, b", ", 2), Some(&b"b"[..]));
        assert_eq!(nth_field(line, b", ", 3), Some(&b",d"[..]));
        assert_eq!(nth_field(line, b", ", 4), None);
        assert_eq!(nth_field(line, b"\t", 1), Some(&line[..]));
        assert_eq!(nth_field(b"", b"\t", 1), Some(&b""[..]));
        assert_eq!(nth_field(b"\tx", b"\t", 1), Some(&b""[..]));
    }
}
