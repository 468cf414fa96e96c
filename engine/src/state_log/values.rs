//! The record format of the transaction coordinators and the object catalog.
//!
//! A record has no key. Its value is a version byte, followed by an entry in CBOR. Version 0.1.0 has
//! omitted that byte. The two forms cannot be confused, because an entry is a CBOR array and no version has the value of its first byte.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use corelog_batch::{BatchHeader, HEADER_BYTES, record_refs};
use minicbor::Decode;

use super::Replayed;
use crate::encoding::decode;

const VERSION: u8 = 1;

/// The first bytes of CBOR arrays.
const UNVERSIONED: RangeInclusive<u8> = 0x80..=0x9f;

const _: () = assert!(VERSION < *UNVERSIONED.start());

/// The value that stores an encoded entry.
pub(super) fn to_value(mut entry: Vec<u8>) -> Vec<u8> {
    entry.insert(0, VERSION);
    entry
}

fn parse<'a, T: Decode<'a, ()>>(value: &'a [u8]) -> Result<T, String> {
    let entry = match value {
        [VERSION, entry @ ..] => entry,
        [first, ..] if UNVERSIONED.contains(first) => value,
        [version, ..] => {
            return Err(format!(
                "a record has format version {version}, but this build supports version {VERSION}; upgrade this broker"
            ));
        }
        [] => return Err("a record has no value".into()),
    };
    decode(entry).map_err(|error| error.to_string())
}

/// Passes each entry in a batch from [`super::StateContext::append_values`] to `apply`.
pub(crate) fn replay_values<'a, T: Decode<'a, ()>>(
    header: &BatchHeader,
    batch: &'a [u8],
    mut apply: impl FnMut(T),
) -> Result<Replayed, String> {
    for record in record_refs(header, batch.get(HEADER_BYTES..).unwrap_or_default()) {
        let record = record.map_err(|error| error.to_string())?;
        apply(parse(record.value.unwrap_or_default())?);
    }
    Ok(Replayed {
        bytes: batch.len(),
        ..Replayed::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: [u8; 3] = [0x82, 5, 6];

    #[test]
    fn version_is_written_and_both_forms_are_read() {
        let value = to_value(ENTRY.into());
        assert_eq!(value, [1, 0x82, 5, 6]);
        for value in [value.as_slice(), &ENTRY] {
            assert_eq!(parse(value), Ok((5_u8, 6_u8)));
        }
    }

    #[test]
    fn value_without_a_known_version_and_an_entry_is_rejected() {
        for value in [[].as_slice(), &[1], &[0, 0x82, 5, 6], &[2, 0x82, 5, 6]] {
            assert!(parse::<(u8, u8)>(value).is_err(), "{value:?}");
        }
    }
}
