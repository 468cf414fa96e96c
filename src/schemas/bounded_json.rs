//! Serializes JSON with limits on its depth and size.
//!
//! Protobuf's `Any` is decoded while it is serialized, outside the recursion limit of the decoder. Field names and
//! default values can also make the JSON far larger than the data.

use std::error::Error;
use std::io::{self, Write};

use serde_json::Serializer;
use serde_json::ser::Formatter;

pub const DEPTH_MAX: usize = 64;
const BYTES_MAX: usize = 16 << 20;

/// Returns the compact JSON that `serialize` writes.
pub fn to_string(
    serialize: impl FnOnce(&mut Serializer<Buffer, Depth>) -> serde_json::Result<()>,
) -> Result<String, Box<dyn Error>> {
    let mut serializer = Serializer::with_formatter(Buffer(Vec::new()), Depth(0));
    serialize(&mut serializer)?;
    Ok(String::from_utf8(serializer.into_inner().0)?)
}

pub struct Buffer(Vec<u8>);

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > BYTES_MAX {
            return Err(io::Error::other(format!(
                "the JSON exceeds {BYTES_MAX} bytes"
            )));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Applies the limit on the depth to JSON text, which need not be valid.
pub fn check_depth(json: &[u8]) -> io::Result<()> {
    let mut depth = Depth(0);
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            b'{' | b'[' if !is_in_string => depth.enter()?,
            b'}' | b']' if !is_in_string => depth.leave(),
            _ => {}
        }
    }
    Ok(())
}

/// The number of open objects and arrays.
pub struct Depth(usize);

impl Depth {
    fn enter(&mut self) -> io::Result<()> {
        self.0 += 1;
        if self.0 > DEPTH_MAX {
            return Err(io::Error::other(format!(
                "the JSON has more than {DEPTH_MAX} levels"
            )));
        }
        Ok(())
    }

    fn leave(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }
}

impl Formatter for Depth {
    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.enter()?;
        writer.write_all(b"{")
    }

    fn end_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.leave();
        writer.write_all(b"}")
    }

    fn begin_array<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.enter()?;
        writer.write_all(b"[")
    }

    fn end_array<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.leave();
        writer.write_all(b"]")
    }
}
