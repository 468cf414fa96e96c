//! Codec stubs for builds without the `compression` feature. Compression and decompression always
//! fail.

use std::io;

use bytes::Bytes;

use crate::codec::Codec;
use crate::error::BodyError;
use crate::output::{Output, Step, StepError};

pub(crate) fn compress(_: Codec, _: Option<i32>, _: &[u8], _: &mut Vec<u8>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Uninhabited, because [`Stream::new`] always fails.
pub(crate) enum Stream {}

impl Stream {
    pub fn new(_: Codec, _: Bytes, _: usize) -> Result<Self, BodyError> {
        Err(BodyError::CompressionDisabled)
    }

    pub fn step(&mut self, _: &mut Output) -> Result<Step, StepError> {
        match *self {}
    }
}

/// Uninhabited, because [`Encoder::new`] always fails.
pub(crate) enum Encoder {}

impl Encoder {
    pub fn new(_: Codec, _: usize, _: bool, _: Vec<u8>) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn write(&mut self, _: &[u8]) -> io::Result<()> {
        match *self {}
    }

    pub fn finish(self) -> io::Result<Vec<u8>> {
        match self {}
    }
}
