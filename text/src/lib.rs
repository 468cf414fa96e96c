//! Reads the text files that users write. A byte order mark or CRLF line ends change nothing, and what is not text is refused.
//!
//! Payloads are not text, and never pass through this crate.
#![cfg_attr(test, allow(clippy::unwrap_used))]

#[cfg(feature = "keys")]
pub mod keys;
mod lines;

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

pub use self::lines::{Line, Lines};

/// The limit of a file whose format has none, which ends the read of a device or of a wrong file.
pub const FILE_BYTES_MAX: u64 = 16 << 20;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Reads all of `source` as text whose lines end with LF.
///
/// # Errors
/// Fails if `source` does, if it exceeds `bytes_max`, or with [`ErrorKind::InvalidData`] if it is not text.
pub fn read(source: impl Read, bytes_max: u64) -> io::Result<String> {
    let bytes = read_bytes(source, bytes_max)?;
    let mut lines = Lines::new(bytes.as_slice(), usize::MAX);
    let mut text = String::with_capacity(bytes.len());
    while let Some(line) = lines.read()? {
        text.push_str(line.text);
        text.extend(line.has_end.then_some('\n'));
    }
    Ok(text)
}

/// Reads a file with [`read`].
///
/// # Errors
/// Fails if the file is unreadable, is not text, or exceeds [`FILE_BYTES_MAX`].
pub fn read_file(path: &Path) -> io::Result<String> {
    read(File::open(path)?, FILE_BYTES_MAX)
}

/// Reads a PEM file. The comments between its sections may have any encoding, so it is not decoded strictly.
///
/// # Errors
/// Fails if the file is unreadable or exceeds [`FILE_BYTES_MAX`].
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    read_pem_from(File::open(path)?, FILE_BYTES_MAX)
}

/// Like [`read_pem`], with another source and limit.
///
/// # Errors
/// Fails if `source` does, or if it exceeds `bytes_max`.
pub fn read_pem_from(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let bytes = read_bytes(source, bytes_max)?;
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    // In files that were joined with `cat`, a mark would turn the next section into a comment.
    Ok(text.replace(BYTE_ORDER_MARK, "").into_bytes())
}

fn read_bytes(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        let message = format!("the file is larger than {bytes_max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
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
    fn joined_pem_files_keep_all_sections_whatever_their_comments() {
        let joined = b"\xef\xbb\xbf-----A\nZo\xeb\n\xef\xbb\xbf-----B\n";
        let expected = "-----A\nZo\u{fffd}\n-----B\n";
        assert_eq!(
            read_pem_from(&joined[..], 100).unwrap(),
            expected.as_bytes()
        );
    }

    #[test]
    fn input_past_the_limit_is_refused_and_not_truncated() {
        assert_eq!(read("abc".as_bytes(), 3).unwrap(), "abc");
        let error = read(io::repeat(b'a'), 3).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
    }
}
