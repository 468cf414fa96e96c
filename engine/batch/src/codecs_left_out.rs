//! In place of the codecs, for programs that are built without them: compressed batches are refused.

use std::io;

use bytes::Bytes;

use crate::error::BodyFault;
use crate::header::Codec;
use crate::open::{Output, Step, StepFault};

pub(crate) fn compress(_: Codec, _: Option<i32>, _: &[u8], _: &mut Vec<u8>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// There is none.
pub(crate) enum Stream {}

impl Stream {
    pub fn new(_: Codec, _: Bytes, _: usize) -> Result<Self, BodyFault> {
        Err(BodyFault::LeftOut)
    }

    pub fn step(&mut self, _: &mut Output) -> Result<Step, StepFault> {
        match *self {}
    }
}
