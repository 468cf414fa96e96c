//! Reads the text files that users write, so that a byte order mark or CRLF line ends change nothing.
//!
//! Payloads are not text, and never pass through this crate.
#![cfg_attr(test, allow(clippy::unwrap_used))]

#[cfg(feature = "keys")]
pub mod keys;

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::path::Path;

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

/// The limit of a file whose format has none, which ends the read of a device or of a wrong file.
pub const FILE_BYTES_MAX: u64 = 16 << 20;

/// Removes a byte order mark, and converts the UTF-16 that it may announce to UTF-8. All other bytes pass unchanged.
///
/// # Errors
/// Those of the first read from `source`.
pub fn decode(mut source: impl BufRead) -> io::Result<impl Read> {
    // The decoder waits for three bytes, and would hold back a shorter first line of a pipe or a terminal.
    if let [] | [b'\n', ..] | [_, b'\n', ..] = source.fill_buf()? {
        return Ok(Decoded::Unmarked(source));
    }
    let mut decoder = DecodeReaderBytesBuilder::new();
    decoder.utf8_passthru(true).strip_bom(true);
    Ok(Decoded::Sniffed(decoder.build(source)))
}

enum Decoded<R> {
    Unmarked(R),
    Sniffed(DecodeReaderBytes<R, Vec<u8>>),
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Unmarked(source) => source.read(buffer),
            Self::Sniffed(decoder) => decoder.read(buffer),
        }
    }
}

/// Reads all of `source` with [`decode`], for a parser that accepts CRLF and skips bytes that are not UTF-8.
///
/// # Errors
/// Fails if `source` does, or if the result would exceed `bytes_max`.
pub fn read_bytes(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut decoded = decode(BufReader::new(source))?.take(bytes_max + 1);
    if decoded.read_to_end(&mut bytes)? as u64 > bytes_max {
        let message = format!("the file is larger than {bytes_max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Reads all of `source` as text whose lines end with LF.
///
/// # Errors
/// Those of [`read_bytes`], and [`ErrorKind::InvalidData`] if it is not text.
pub fn read(source: impl Read, bytes_max: u64) -> io::Result<String> {
    let text = String::from_utf8(read_bytes(source, bytes_max)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        let message = format!("line {line} is not valid UTF-8; save the file as UTF-8");
        io::Error::new(ErrorKind::InvalidData, message)
    })?;
    Ok(text.replace("\r\n", "\n"))
}

/// Reads a file with [`read`].
///
/// # Errors
/// Fails if the file is unreadable, is not text, or exceeds [`FILE_BYTES_MAX`].
pub fn read_file(path: &Path) -> io::Result<String> {
    read(File::open(path)?, FILE_BYTES_MAX)
}

/// Reads a PEM file with [`read_bytes`]. The comments between its sections may have any encoding.
///
/// # Errors
/// Fails if the file is unreadable or exceeds [`FILE_BYTES_MAX`].
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    read_bytes(File::open(path)?, FILE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_files_equal_the_clean_one() {
        let windows = "\u{feff}user = 'Zoë'\r\nport = 1\r\n";
        for saved in [
            Vec::from(windows),
            Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes)),
            Vec::from_iter(windows.encode_utf16().flat_map(u16::to_be_bytes)),
        ] {
            assert_eq!(read(&*saved, 100).unwrap(), "user = 'Zoë'\nport = 1\n");
        }
    }

    #[test]
    fn invalid_utf_8_is_kept_as_bytes_and_refused_as_text() {
        let latin = b"\xef\xbb\xbfa\nZo\xeb";
        assert_eq!(read_bytes(&latin[..], 100).unwrap(), b"a\nZo\xeb");
        let error = read(&latin[..], 100).unwrap_err().to_string();
        assert!(error.starts_with("line 2 is not valid UTF-8"), "{error}");
    }

    #[test]
    fn input_past_the_limit_is_refused_and_not_truncated() {
        assert_eq!(read("\u{feff}abc".as_bytes(), 3).unwrap(), "abc");
        let endless = "\u{feff}".as_bytes().chain(io::repeat(b'a'));
        assert_eq!(
            read(endless, 3).unwrap_err().kind(),
            ErrorKind::FileTooLarge
        );
    }

    #[test]
    fn short_first_line_is_returned_without_another_read() {
        // Reading a directory fails.
        let source = b"1\n".chain(File::open("/").unwrap());
        let mut decoded = decode(BufReader::new(source)).unwrap();
        assert_eq!(decoded.read(&mut [0; 8]).unwrap(), 2);
    }
}
