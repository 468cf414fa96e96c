//! A validated UTF-8 slice of a frame.

use core::fmt;
use core::ops::Deref;

use bytes::Bytes;

use crate::error::DecodeError;

/// A UTF-8 string that shares the frame's memory, so decoding and cloning do not allocate.
///
/// A `WireString` keeps its entire frame alive. Store a [`detached`](Self::detached) copy in state
/// that outlives the request.
///
/// Invariant: the bytes are valid UTF-8, checked on construction.
#[derive(Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WireString(Bytes);

impl WireString {
    /// Wraps a static string without copying.
    pub const fn from_static(text: &'static str) -> Self {
        Self(Bytes::from_static(text.as_bytes()))
    }

    /// Checks that `bytes` are UTF-8.
    ///
    /// # Errors
    /// [`DecodeError::InvalidUtf8`].
    pub fn from_utf8(bytes: Bytes) -> Result<Self, DecodeError> {
        match core::str::from_utf8(&bytes) {
            Ok(_) => Ok(Self(bytes)),
            Err(_) => Err(DecodeError::InvalidUtf8),
        }
    }

    /// Returns the contents as a string slice.
    pub fn as_str(&self) -> &str {
        // This repeats the constructor's validation, because an unchecked conversion would require
        // `unsafe` outside the I/O layer. `schema::measure` bounds the strings that are used repeatedly.
        core::str::from_utf8(&self.0).unwrap_or_default()
    }

    /// Returns the underlying bytes, for comparisons that do not need UTF-8 validation.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// A copy that does not keep the frame alive.
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }
}

impl Deref for WireString {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl AsRef<str> for WireString {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl From<String> for WireString {
    fn from(text: String) -> Self {
        Self(Bytes::from(text))
    }
}

impl From<&str> for WireString {
    /// Copies the text.
    fn from(text: &str) -> Self {
        Self(Bytes::copy_from_slice(text.as_bytes()))
    }
}

impl PartialEq<str> for WireString {
    fn eq(&self, other: &str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl PartialEq<&str> for WireString {
    fn eq(&self, other: &&str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl fmt::Debug for WireString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl fmt::Display for WireString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.as_str(), f)
    }
}
