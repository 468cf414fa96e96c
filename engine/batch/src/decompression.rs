//! Incremental batch decompression with an output size limit.
//!
//! Invariants:
//!
//! 1. The output exceeds the limit by at most one byte, which is used to detect the overflow. Its
//!    capacity grows by doubling as output is produced, and is at most twice the length of a complete body.
//! 2. Every step consumes input or produces output, so [`Decompressor::advance`] terminates. A call
//!    exceeds its budget by at most one step: 64 KiB, or one block for block-based codecs. An LZ4
//!    block is at most 4 MiB, and an unframed Snappy body is a single block.
//! 3. A body is exactly one compressed stream. Decoders handle trailing bytes inconsistently, and
//!    every client must read the same records that the broker validated.

use std::fmt;

use bytes::Bytes;

use crate::codec::Codec;
use crate::codecs::Stream;
use crate::error::{BatchError, BodyError};
use crate::header::{BatchHeader, HEADER_BYTES};
use crate::output::{Output, Step, StepError};

/// The result of [`Decompressor::advance`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecompressStatus {
    /// The budget was used up before the end of the body.
    Pending,
    /// The decompressed body.
    Done(Bytes),
}

/// Decompresses the body of one batch incrementally.
///
/// After [`DecompressStatus::Done`] or an error, further calls fail with [`BodyError::Truncated`].
pub struct Decompressor {
    codec: Codec,
    decoder: Decoder,
    output: Output,
    decompressed_bytes: usize,
}

enum Decoder {
    Uncompressed(Bytes),
    Stream(Stream),
    Finished,
}

impl fmt::Debug for Decompressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decompressor")
            .field("codec", &self.codec)
            .field("output_bytes", &self.output.as_slice().len())
            .finish_non_exhaustive()
    }
}

impl Decompressor {
    /// Creates a decompressor for `batch`, which must be one complete batch with a verified CRC.
    /// Does not allocate the output buffer.
    ///
    /// # Errors
    ///
    /// Any error of [`BatchHeader::parse`], [`BatchError::Incomplete`],
    /// [`BatchError::UnknownCodec`], or [`BatchError::OutputLimit`] if an uncompressed body exceeds
    /// the limit.
    pub fn new(batch: &Bytes, output_bytes_max: usize) -> Result<Decompressor, BatchError> {
        let header = BatchHeader::parse(batch)?;
        let batch_bytes = header.batch_bytes();
        if batch.len() < batch_bytes {
            return Err(BatchError::Incomplete {
                needed_bytes: batch_bytes,
                available_bytes: batch.len(),
            });
        }
        let codec = header.codec()?;
        let body = batch.slice(HEADER_BYTES..batch_bytes);
        if codec == Codec::None && body.len() > output_bytes_max {
            return Err(BatchError::OutputLimit { output_bytes_max });
        }
        Ok(Decompressor {
            codec,
            decoder: Decoder::new(codec, body, output_bytes_max)
                .map_err(|cause| BatchError::Body { codec, cause })?,
            output: Output::new(output_bytes_max),
            decompressed_bytes: 0,
        })
    }

    /// Memory currently allocated for the output, in bytes. Zero for an uncompressed body.
    pub fn output_memory_bytes(&self) -> usize {
        self.output.capacity()
    }

    /// The size of the output so far, also after an error, in bytes. Zero for an uncompressed body.
    pub fn decompressed_bytes(&self) -> usize {
        self.decompressed_bytes
    }

    /// The start of the body, after [`DecompressStatus::Pending`]. It may end within a record.
    pub fn partial_output(&self) -> &[u8] {
        self.output.as_slice()
    }

    /// Decompresses until the body is complete or the input and output of this call total about
    /// `budget_bytes`.
    ///
    /// # Errors
    ///
    /// [`BatchError::OutputLimit`] if the output would exceed the limit, or [`BatchError::Body`] if
    /// the stream cannot be decoded.
    pub fn advance(&mut self, budget_bytes: usize) -> Result<DecompressStatus, BatchError> {
        let mut processed_bytes = 0;
        loop {
            let step = self.decoder.step(&mut self.output);
            self.decompressed_bytes = self.decompressed_bytes.max(self.output.as_slice().len());
            match step {
                Ok(Step::Progress(step_bytes)) => processed_bytes += step_bytes,
                Ok(Step::Ended) => {
                    self.decoder = Decoder::Finished;
                    return Ok(DecompressStatus::Done(self.output.take()));
                }
                Ok(Step::Uncompressed(body)) => {
                    self.decoder = Decoder::Finished;
                    return Ok(DecompressStatus::Done(body));
                }
                Err(cause) => {
                    self.decoder = Decoder::Finished;
                    let output_bytes_max = self.output.bytes_max();
                    self.output.take();
                    return Err(match cause {
                        StepError::OutputLimit => BatchError::OutputLimit { output_bytes_max },
                        StepError::Body(cause) => BatchError::Body {
                            codec: self.codec,
                            cause,
                        },
                    });
                }
            }
            if processed_bytes >= budget_bytes {
                return Ok(DecompressStatus::Pending);
            }
        }
    }
}

/// Decompresses the entire body of `batch`. See [`Decompressor`].
///
/// # Errors
///
/// See [`Decompressor::new`] and [`Decompressor::advance`].
pub fn decompress(batch: &Bytes, output_bytes_max: usize) -> Result<Bytes, BatchError> {
    let mut decompressor = Decompressor::new(batch, output_bytes_max)?;
    loop {
        if let DecompressStatus::Done(body) = decompressor.advance(usize::MAX)? {
            return Ok(body);
        }
    }
}

impl Decoder {
    fn new(codec: Codec, body: Bytes, output_bytes_max: usize) -> Result<Decoder, BodyError> {
        // An empty batch has no stream, even if its header specifies a codec.
        if codec == Codec::None || body.is_empty() {
            return Ok(Decoder::Uncompressed(body));
        }
        Stream::new(codec, body, output_bytes_max).map(Decoder::Stream)
    }

    fn step(&mut self, output: &mut Output) -> Result<Step, StepError> {
        match self {
            Decoder::Uncompressed(body) => Ok(Step::Uncompressed(body.clone())),
            Decoder::Stream(stream) => stream.step(output),
            Decoder::Finished => Err(BodyError::Truncated.into()),
        }
    }
}
