//! Stores only the length of a broker's per-core replica counts.

use alloc::vec::Vec;

use corelog_base::encoding::bounded;
use minicbor::decode::Error;
use minicbor::encode::{Error as EncodeError, Write};
use minicbor::{Decoder, Encoder};

use crate::CORES_MAX;

pub fn encode<C, W: Write>(
    counts: &[u32],
    encoder: &mut Encoder<W>,
    _: &mut C,
) -> Result<(), EncodeError<W::Error>> {
    encoder.encode(counts.len())?.ok()
}

pub fn decode<C>(decoder: &mut Decoder<'_>, context: &mut C) -> Result<Vec<u32>, Error> {
    bounded::<{ CORES_MAX as usize }, _, _>(decoder, context).map(|cores| alloc::vec![0; cores])
}
