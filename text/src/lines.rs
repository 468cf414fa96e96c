//! Strict decoding of text, one line at a time.

use std::io::{self, BufRead, ErrorKind};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

use crate::BYTE_ORDER_MARK;

/// The most bytes that are decoded at once.
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// A line of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line<'a> {
    /// Its number, from 1.
    pub number: u64,
    /// Its text, without a byte order mark and without the line end.
    pub text: &'a str,
    /// Only the last line can lack its end.
    pub has_end: bool,
}

/// What follows the decoded text.
#[derive(Clone, Copy)]
enum Rest {
    Unread,
    Malformed,
    Nothing,
}

/// Reads lines that end with LF or CRLF. The text is UTF-8, or the UTF-16 that a byte order mark announces.
pub struct Lines<R> {
    source: R,
    decoder: Decoder,
    line_bytes_max: usize,
    decoded: String,
    /// The position of the next line in `decoded`.
    start: usize,
    /// The position after the last line end in `decoded`.
    complete: usize,
    rest: Rest,
    number: u64,
}

impl<R: BufRead> Lines<R> {
    /// Reads nothing yet.
    pub fn new(source: R, line_bytes_max: usize) -> Self {
        Self {
            source,
            decoder: UTF_8.new_decoder(),
            line_bytes_max,
            decoded: String::new(),
            start: 0,
            complete: 0,
            rest: Rest::Unread,
            number: 0,
        }
    }

    /// Whether [`Self::read`] has a line without reading the source, which may block.
    pub fn has_buffered_line(&self) -> bool {
        self.start < self.complete
    }

    /// Returns the next line, or `None` at the end. All lines before an invalid one are returned.
    ///
    /// # Errors
    /// Those of the source, [`ErrorKind::InvalidData`] if the line is not text, and [`ErrorKind::FileTooLarge`] if it is too long.
    pub fn read(&mut self) -> io::Result<Option<Line<'_>>> {
        let number = self.number + 1;
        let error = |kind, cause: &str| io::Error::new(kind, format!("line {number} {cause}"));
        while !self.has_buffered_line() {
            if self.decoded.len() - self.start > self.line_bytes_max {
                let cause = format!("is longer than {} bytes", self.line_bytes_max);
                return Err(error(ErrorKind::FileTooLarge, &cause));
            }
            match self.rest {
                Rest::Unread => self.decode_chunk()?,
                Rest::Malformed => {
                    let encoding = self.decoder.encoding().name();
                    let cause = format!("is not valid {encoding}; save the file as UTF-8");
                    return Err(error(ErrorKind::InvalidData, &cause));
                }
                Rest::Nothing => break,
            }
        }
        let unread = &self.decoded[self.start..];
        let end = unread.find('\n');
        let text = &unread[..end.unwrap_or(unread.len())];
        self.start += text.len() + usize::from(end.is_some());
        // Files that were joined with `cat` each have a mark.
        let text = text.trim_start_matches(BYTE_ORDER_MARK);
        if end.is_none() && text.is_empty() {
            return Ok(None);
        }
        let text = text.strip_suffix('\r').unwrap_or(text);
        check_characters(text).map_err(|cause| error(ErrorKind::InvalidData, cause))?;
        self.number = number;
        Ok(Some(Line {
            number,
            text,
            has_end: end.is_some(),
        }))
    }

    fn decode_chunk(&mut self) -> io::Result<()> {
        let bytes = match self.source.fill_buf() {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            read => read?,
        };
        let bytes = &bytes[..bytes.len().min(CHUNK_BYTES_MAX)];
        let is_last = bytes.is_empty();
        self.decoded.drain(..self.start);
        let kept = self.decoded.len();
        let needed = (self.decoder).max_utf8_buffer_length_without_replacement(bytes.len());
        self.decoded.reserve(needed.unwrap_or(CHUNK_BYTES_MAX));
        let (result, consumed) =
            (self.decoder).decode_to_string_without_replacement(bytes, &mut self.decoded, is_last);
        self.source.consume(consumed);
        self.start = 0;
        self.complete = (self.decoded[kept..].rfind('\n')).map_or(0, |end| kept + end + 1);
        self.rest = match result {
            DecoderResult::Malformed(..) => Rest::Malformed,
            DecoderResult::InputEmpty if is_last => Rest::Nothing,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => Rest::Unread,
        };
        Ok(())
    }
}

/// These characters are valid UTF-8, but show that the lines are not the ones that their author sees.
fn check_characters(line: &str) -> Result<(), &'static str> {
    if line.contains('\0') {
        Err(
            "contains a NUL character, as binary data and UTF-16 without a byte order mark do; save the file as UTF-8",
        )
    } else if line.contains('\r') {
        Err(
            "contains a carriage return without a line feed; save the file with LF or CRLF line ends",
        )
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{BufReader, Read};

    use super::*;

    /// The lines, followed by the error if there is one.
    fn lines(bytes: &[u8], buffer_bytes: usize) -> Vec<String> {
        let mut lines = Lines::new(BufReader::with_capacity(buffer_bytes, bytes), 100);
        let mut found = Vec::new();
        loop {
            match lines.read() {
                Ok(Some(line)) => found.push(line.text.to_owned()),
                Ok(None) => return found,
                Err(error) => return [found, vec![error.to_string()]].concat(),
            }
        }
    }

    fn utf_16(text: &str) -> Vec<u8> {
        Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))
    }

    #[test]
    fn lines_do_not_depend_on_the_encoding_or_the_size_of_the_reads() {
        let joined = "\u{feff}Zoë\r\n\r\n\u{feff}a\u{feff}🙂\r\nlast";
        let big_endian = Vec::from_iter(joined.encode_utf16().flat_map(u16::to_be_bytes));
        for bytes in [Vec::from(joined), utf_16(joined), big_endian] {
            for size in 1..=bytes.len() {
                assert_eq!(lines(&bytes, size), ["Zoë", "", "a\u{feff}🙂", "last"]);
            }
        }
    }

    #[test]
    fn first_line_that_is_not_text_is_refused_after_those_before_it() {
        let marked = utf_16("\u{feff}a\nb");
        for (bytes, cause) in [
            (Vec::from(b"a\nZo\xeb\nc\n"), "is not valid UTF-8"),
            (Vec::from(b"a\nb\xc3"), "is not valid UTF-8"),
            (
                [&marked[..], b"\x3d\xd8\n\0"].concat(),
                "is not valid UTF-16LE",
            ),
            ([&marked[..], b"c"].concat(), "is not valid UTF-16LE"),
            ([&b"a\n"[..], &utf_16("b\n")].concat(), "contains a NUL"),
            (Vec::from(b"a\nb\rc\r"), "contains a carriage return"),
            ([&b"a\n"[..], &[b'b'; 101]].concat(), "is longer than 100"),
        ] {
            for size in [1, 3, 1000] {
                let found = lines(&bytes, size);
                let expected = format!("line 2 {cause}");
                assert!(
                    matches!(&found[..], [a, error] if a == "a" && error.starts_with(&expected)),
                    "{found:?}"
                );
            }
        }
    }

    #[test]
    fn short_first_line_is_returned_without_another_read() {
        // Reading a directory fails.
        let source = b"1\n".chain(File::open("/").unwrap());
        let mut lines = Lines::new(BufReader::new(source), 100);
        assert_eq!(lines.read().unwrap().unwrap().text, "1");
        assert!(!lines.has_buffered_line());
    }
}
