//! Version-dependent encoding and decoding of each field type.

use bytes::Bytes;

use crate::error::DecodeError;
use crate::error_code::ErrorCode;
use crate::layout::Layout;
use crate::limits::ARRAY_RESERVE_ELEMENTS_MAX;
use crate::primitives::failure::Failure;
use crate::primitives::{Reader, Records, Uuid, WireString, Writer};

/// The version of a message and whether it is flexible (KIP-482): compact lengths and a section of
/// tagged fields after each structure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Encoding {
    /// Version of the message.
    pub version: i16,
    /// Whether that version is flexible.
    pub flexible: bool,
}

/// A type that can be used as a message field.
///
/// `nullable` indicates whether the field may be null in this version. A non-optional type decodes
/// an allowed null as empty and never encodes null. An optional type encodes `None` as empty if
/// null is not allowed, which is how older versions represent absence.
pub trait Value: Sized {
    /// Minimum encoded size in bytes, used to validate array lengths.
    const BYTES_MIN: usize = 1;

    /// The encoding.
    const LAYOUT: Layout;

    /// Reads one value.
    fn read(reader: &mut Reader, encoding: Encoding, nullable: bool) -> Result<Self, DecodeError>;

    /// Writes one value.
    fn write(&self, writer: &mut Writer, encoding: Encoding, nullable: bool);

    /// The memory that the value refers to, in bytes, excluding record batches.
    fn heap_bytes(&self) -> usize {
        0
    }

    /// Sets every `error_code` and `error_message`, also in arrays. Returns whether the version of
    /// the failure encodes any of these codes.
    fn fail(&mut self, _failure: &Failure) -> bool {
        false
    }
}

macro_rules! fixed_width_values {
    ($($ty:ty, $bytes:literal, $read:ident, $write:ident;)*) => {$(
        impl Value for $ty {
            const BYTES_MIN: usize = $bytes;
            const LAYOUT: Layout = Layout::Fixed($bytes);

            #[inline]
            fn read(reader: &mut Reader, _: Encoding, _: bool) -> Result<Self, DecodeError> {
                reader.$read()
            }

            #[inline]
            fn write(&self, writer: &mut Writer, _: Encoding, _: bool) {
                writer.$write(*self);
            }
        }
    )*};
}

fixed_width_values! {
    bool, 1, read_bool, write_bool;
    i8, 1, read_i8, write_i8;
    i16, 2, read_i16, write_i16;
    i32, 4, read_i32, write_i32;
    i64, 8, read_i64, write_i64;
    Uuid, 16, read_uuid, write_uuid;
}

impl Value for ErrorCode {
    const BYTES_MIN: usize = 2;
    const LAYOUT: Layout = Layout::Fixed(2);

    fn read(reader: &mut Reader, _: Encoding, _: bool) -> Result<Self, DecodeError> {
        reader.read_i16().map(Self)
    }

    #[inline]
    fn write(&self, writer: &mut Writer, _: Encoding, _: bool) {
        if !self.is_none() {
            writer.first_error_code.get_or_insert(*self);
        }
        writer.write_i16(self.0);
    }
}

/// Maps null to the empty value. Fails on null if the field is not nullable.
fn null_as_empty<T: Default>(value: Option<T>, nullable: bool) -> Result<T, DecodeError> {
    match value {
        Some(value) => Ok(value),
        None if nullable => Ok(T::default()),
        None => Err(DecodeError::UnexpectedNull),
    }
}

/// Fails on null if the field is not nullable.
fn check_nullable<T>(value: Option<T>, nullable: bool) -> Result<Option<T>, DecodeError> {
    if value.is_none() && !nullable {
        return Err(DecodeError::UnexpectedNull);
    }
    Ok(value)
}

impl Value for WireString {
    const LAYOUT: Layout = Layout::String;

    fn read(reader: &mut Reader, encoding: Encoding, nullable: bool) -> Result<Self, DecodeError> {
        null_as_empty(reader.read_nullable_string(encoding.flexible)?, nullable)
    }

    fn write(&self, writer: &mut Writer, encoding: Encoding, _: bool) {
        writer.write_nullable_string(Some(self.as_bytes()), encoding.flexible);
    }

    fn heap_bytes(&self) -> usize {
        self.as_bytes().len()
    }
}

impl Value for Option<WireString> {
    const LAYOUT: Layout = Layout::String;

    fn read(reader: &mut Reader, encoding: Encoding, nullable: bool) -> Result<Self, DecodeError> {
        check_nullable(reader.read_nullable_string(encoding.flexible)?, nullable)
    }

    fn write(&self, writer: &mut Writer, encoding: Encoding, nullable: bool) {
        let absent = if nullable { None } else { Some(&[][..]) };
        let text = self.as_ref().map(|text| &text.as_bytes()[..]).or(absent);
        writer.write_nullable_string(text, encoding.flexible);
    }

    fn heap_bytes(&self) -> usize {
        self.as_ref().map_or(0, Value::heap_bytes)
    }
}

impl Value for Bytes {
    const LAYOUT: Layout = Layout::Bytes;

    fn read(reader: &mut Reader, encoding: Encoding, nullable: bool) -> Result<Self, DecodeError> {
        null_as_empty(reader.read_nullable_bytes(encoding.flexible)?, nullable)
    }

    fn write(&self, writer: &mut Writer, encoding: Encoding, _: bool) {
        writer.write_nullable_bytes(Some(self), encoding.flexible);
    }

    fn heap_bytes(&self) -> usize {
        self.len()
    }
}

impl Value for Records {
    const LAYOUT: Layout = Layout::Records;

    fn read(reader: &mut Reader, encoding: Encoding, nullable: bool) -> Result<Self, DecodeError> {
        null_as_empty(reader.read_nullable_bytes(encoding.flexible)?, nullable).map(Self::from)
    }

    fn write(&self, writer: &mut Writer, encoding: Encoding, _: bool) {
        writer.write_records(self, encoding.flexible);
    }
}

fn read_array<T: Value>(
    reader: &mut Reader,
    encoding: Encoding,
) -> Result<Option<Vec<T>>, DecodeError> {
    let Some(length) = reader.read_array_length(encoding.flexible, T::BYTES_MIN)? else {
        return Ok(None);
    };
    let mut elements = Vec::with_capacity(length.min(ARRAY_RESERVE_ELEMENTS_MAX));
    for _ in 0..length {
        elements.push(T::read(reader, encoding, false)?);
    }
    Ok(Some(elements))
}

fn write_array<T: Value>(elements: &[T], writer: &mut Writer, encoding: Encoding) {
    writer.write_length(Some(elements.len()), encoding.flexible);
    for element in elements {
        element.write(writer, encoding, false);
    }
}

impl<T: Value> Value for Vec<T> {
    const LAYOUT: Layout = Layout::Array(&T::LAYOUT);

    fn read(reader: &mut Reader, encoding: Encoding, nullable: bool) -> Result<Self, DecodeError> {
        null_as_empty(read_array(reader, encoding)?, nullable)
    }

    fn write(&self, writer: &mut Writer, encoding: Encoding, _: bool) {
        write_array(self, writer, encoding);
    }

    fn heap_bytes(&self) -> usize {
        size_of_val(self.as_slice()) + self.iter().map(T::heap_bytes).sum::<usize>()
    }

    fn fail(&mut self, failure: &Failure) -> bool {
        let mut has_code = false;
        for element in self {
            has_code |= element.fail(failure);
        }
        has_code
    }
}

impl<T: Value> Value for Option<Vec<T>> {
    const LAYOUT: Layout = Layout::Array(&T::LAYOUT);

    fn read(reader: &mut Reader, encoding: Encoding, nullable: bool) -> Result<Self, DecodeError> {
        check_nullable(read_array(reader, encoding)?, nullable)
    }

    fn write(&self, writer: &mut Writer, encoding: Encoding, nullable: bool) {
        match self {
            None if nullable => writer.write_length(None, encoding.flexible),
            elements => write_array(elements.as_deref().unwrap_or_default(), writer, encoding),
        }
    }

    fn heap_bytes(&self) -> usize {
        self.as_ref().map_or(0, Value::heap_bytes)
    }
}
