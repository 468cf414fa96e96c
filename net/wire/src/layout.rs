//! The layout of messages as data.

use crate::limits::{NAME_BYTES_MAX, STRING_BYTES_MAX};

/// The encoding of a field.
#[derive(Debug, Clone, Copy)]
pub enum Layout {
    /// A boolean, an integer or a UUID of this many bytes.
    Fixed(usize),
    /// A string.
    String,
    /// Opaque bytes.
    Bytes,
    /// Record batches.
    Records,
    /// An array of elements with this layout.
    Array(&'static Layout),
    /// A structure. If it is nullable, a presence byte precedes it.
    Structure(&'static [Field]),
}

/// A field of a structure.
#[derive(Debug, Clone, Copy)]
pub struct Field {
    /// The name in the schema.
    pub name: &'static str,
    /// The encoding.
    pub layout: &'static Layout,
    /// Whether a message version has the field.
    pub is_present: fn(i16) -> bool,
    /// Whether the field may be null in a message version.
    pub is_nullable: fn(i16) -> bool,
    /// The tag of a tagged field (KIP-482).
    pub tag: Option<u32>,
    /// Whether the field is a string that a request uses once, however many entries it has.
    pub is_text: bool,
}

impl Field {
    /// The longest string of this field in a request, in bytes. `siblings` are all fields of its
    /// structure.
    pub fn string_bytes_max(&self, siblings: &[Self]) -> usize {
        let is_array = |field: &Self| matches!(field.layout, Layout::Array(_));
        if self.is_text || is_array(self) || !siblings.iter().any(is_array) {
            STRING_BYTES_MAX
        } else {
            NAME_BYTES_MAX
        }
    }
}
