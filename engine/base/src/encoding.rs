//! The derived CBOR encoding (RFC 8949) of metadata and of requests between brokers.
//!
//! Types derive `minicbor::{Encode, Decode}` and number their fields and variants. A decoder skips
//! unknown fields and reads a missing `Option` as `None`. `docs/formats.md` lists the compatible
//! changes.
//!
//! Invariants:
//! 1. The number of a field or variant is never changed or reused.
//! 2. Every length is checked against the input before memory is allocated.
//! 3. No encoded type is recursive, so the input does not determine the stack depth.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::convert::Infallible;

use minicbor::data::Type;
use minicbor::decode::Error;
use minicbor::encode::Write;
use minicbor::{Decode, Decoder, Encode};

/// Encodes `value` after `header_bytes` zero bytes, which the caller fills in. The buffer is sized
/// first, so that record batches are copied only once.
pub fn encode(value: &impl Encode<()>, header_bytes: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(header_bytes + encoded_bytes(value));
    bytes.resize(header_bytes, 0);
    Sink::Append(&mut bytes).encode(value);
    bytes
}

/// The size of the encoding of `value`, in bytes.
pub fn encoded_bytes(value: &impl Encode<()>) -> usize {
    let mut size = 0;
    Sink::Count(&mut size).encode(value);
    size
}

/// For `skip_if` on a flag that was added later, and that is omitted unless it is set.
pub fn is_false(value: &bool) -> bool {
    !*value
}

/// One writer type for both passes of [`encode`], so that each encoder is compiled once.
enum Sink<'a> {
    Count(&'a mut usize),
    Append(&'a mut Vec<u8>),
}

impl Sink<'_> {
    fn encode(&mut self, value: &impl Encode<()>) {
        let result = minicbor::encode(value, self);
        assert!(result.is_ok(), "encoding to memory failed: {result:?}");
    }
}

impl Write for Sink<'_> {
    type Error = Infallible;

    fn write_all(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        match self {
            Self::Count(size) => **size += bytes.len(),
            Self::Append(buffer) => buffer.extend_from_slice(bytes),
        }
        Ok(())
    }
}

/// Decodes exactly one value from untrusted input.
///
/// # Errors
/// If the input is malformed, exceeds a limit of `T` or has trailing bytes.
pub fn decode<'b, T: Decode<'b, ()>>(bytes: &'b [u8]) -> Result<T, Error> {
    check_lengths(bytes)?;
    minicbor::decode(bytes)
}

/// Establishes invariant 2. Indefinite lengths are rejected because skipping them allocates.
fn check_lengths(bytes: &[u8]) -> Result<(), Error> {
    let mut decoder = Decoder::new(bytes);
    let mut pending_items = 1_u64;
    while pending_items > 0 {
        let children = match decoder.datatype()? {
            Type::Array => decoder.array()?,
            Type::Map => decoder.map()?.map(|entries| entries.saturating_mul(2)),
            Type::ArrayIndef | Type::MapIndef | Type::Tag | Type::Break => None,
            _ => decoder.skip().map(|()| Some(0))?,
        };
        let children = children.ok_or_else(|| Error::message("tag or indefinite length"))?;
        pending_items = (pending_items - 1).saturating_add(children);
    }
    match bytes.len() - decoder.position() {
        0 => Ok(()),
        count => Err(Error::message(format_args!("{count} trailing bytes"))),
    }
}

/// Fails if a decoded length or number exceeds its limit.
pub fn check_limit(name: &str, value: u64, max: u64) -> Result<(), Error> {
    if value > max {
        return Err(Error::message(format_args!(
            "{name} {value} exceeds the limit of {max}"
        )));
    }
    Ok(())
}

/// For `decode_with`: a list of at most `MAX` items, a string of at most `MAX` bytes, or a number
/// of at most `MAX`. The limit is checked before the value is decoded.
pub fn bounded<'b, const MAX: usize, C, T: Decode<'b, C>>(
    decoder: &mut Decoder<'b>,
    context: &mut C,
) -> Result<T, Error> {
    let mut probe = decoder.clone();
    let (name, size) = match probe.datatype()? {
        Type::Array => ("list length", probe.array()?.unwrap_or(u64::MAX)),
        Type::String => ("string length", probe.str()?.len() as u64),
        _ => ("number", probe.u64()?),
    };
    check_limit(name, size, MAX as u64)?;
    T::decode(decoder, context)
}

/// For `decode_with`: a map of at most `MAX` entries, without duplicate keys.
pub fn bounded_map<'b, const MAX: usize, C, K: Decode<'b, C> + Ord, V: Decode<'b, C>>(
    decoder: &mut Decoder<'b>,
    context: &mut C,
) -> Result<BTreeMap<K, V>, Error> {
    let entries = decoder.probe().map()?.unwrap_or(u64::MAX);
    check_limit("map size", entries, MAX as u64)?;
    let map = BTreeMap::decode(decoder, context)?;
    if map.len() as u64 != entries {
        return Err(Error::message("duplicate map key"));
    }
    Ok(map)
}

/// For `with`: fields that contain `Bytes`, which minicbor does not support. Decoding copies the
/// bytes, so that a long-lived value does not retain a connection's receive buffer.
pub mod byte_strings {
    use alloc::string::String;
    use alloc::vec::Vec;

    use bytes::Bytes;
    use corelog_batch::RecordHeaders;
    use minicbor::bytes::ByteSlice;
    use minicbor::encode::{Error as EncodeError, Write};
    use minicbor::{Decoder, Encoder};

    use super::Error;

    /// A type that contains byte strings.
    pub trait Field: Sized {
        /// Encodes the value.
        fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> Result<(), EncodeError<W::Error>>;
        /// Decodes a value, and copies its bytes.
        fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error>;
    }

    impl Field for Bytes {
        fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> Result<(), EncodeError<W::Error>> {
            encoder.bytes(self)?.ok()
        }

        fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
            decoder.bytes().map(Self::copy_from_slice)
        }
    }

    impl Field for Option<Bytes> {
        fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> Result<(), EncodeError<W::Error>> {
            encoder
                .encode(self.as_deref().map(<&ByteSlice>::from))?
                .ok()
        }

        fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
            let bytes: Option<&ByteSlice> = decoder.decode()?;
            Ok(bytes.map(|bytes| Bytes::copy_from_slice(bytes)))
        }
    }

    impl Field for RecordHeaders {
        fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> Result<(), EncodeError<W::Error>> {
            encoder.bytes(self.encoded())?.ok()
        }

        fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
            Self::from_encoded(Bytes::read(decoder)?)
                .ok_or_else(|| Error::message("malformed record headers"))
        }
    }

    impl Field for (String, Bytes) {
        fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> Result<(), EncodeError<W::Error>> {
            encoder.array(2)?.str(&self.0)?.bytes(&self.1)?.ok()
        }

        fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
            let (name, bytes): (String, &ByteSlice) = decoder.decode()?;
            Ok((name, Bytes::copy_from_slice(bytes)))
        }
    }

    impl<T: Field> Field for Vec<T> {
        fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> Result<(), EncodeError<W::Error>> {
            encoder.array(self.len() as u64)?;
            self.iter().try_for_each(|item| item.write(encoder))
        }

        fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
            let count = decoder.array()?.unwrap_or(u64::MAX);
            (0..count).map(|_| T::read(decoder)).collect()
        }
    }

    /// Encodes a field.
    pub fn encode<C, W: Write>(
        field: &impl Field,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), EncodeError<W::Error>> {
        field.write(encoder)
    }

    /// Decodes a field.
    pub fn decode<C, T: Field>(decoder: &mut Decoder<'_>, _: &mut C) -> Result<T, Error> {
        T::read(decoder)
    }
}
