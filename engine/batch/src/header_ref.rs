//! A borrowed header of a record.

/// A borrowed record header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeaderRef<'a> {
    /// The header name. UTF-8 by convention, but not validated.
    pub key: &'a [u8],
    /// The value, or `None` if it is null.
    pub value: Option<&'a [u8]>,
}
