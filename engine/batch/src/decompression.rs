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

use crate::codecs::Stream;
use crate::error::{BatchError, BodyError};
use crate::header::{BatchHeader, Codec, HEADER_BYTES};

/// The window size that RFC 8878, section 3.1.1.1.2, recommends for all decoders. Sufficient for
/// levels up to 19.
const ZSTD_WINDOW_LOG_MIN: u32 = 23;
/// The zstd library's default limit.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// The base-2 logarithm of the largest Zstandard window that is accepted with this output limit. A
/// [`Decompressor`] may allocate the window in addition to its output.
pub(crate) fn zstd_window_log(output_bytes_max: usize) -> u32 {
    let log = usize::BITS - output_bytes_max.saturating_sub(1).leading_zeros();
    log.clamp(ZSTD_WINDOW_LOG_MIN, ZSTD_WINDOW_LOG_MAX)
}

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
            .field("output_bytes", &self.output.bytes.len())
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
        self.output.bytes.capacity()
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
            self.decompressed_bytes = self.decompressed_bytes.max(self.output.bytes.len());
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
                    let output_bytes_max = self.output.bytes_max;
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

pub(crate) enum Step {
    /// Bytes consumed plus bytes produced.
    Progress(usize),
    Ended,
    Uncompressed(Bytes),
}

pub(crate) enum StepError {
    OutputLimit,
    Body(BodyError),
}

impl From<BodyError> for StepError {
    fn from(cause: BodyError) -> Self {
        StepError::Body(cause)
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

/// The output buffer. All codecs allocate output through it, so it enforces the size limit.
pub(crate) struct Output {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Output {
    fn new(bytes_max: usize) -> Self {
        Output {
            bytes: Vec::new(),
            bytes_max,
        }
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns up to `window_bytes` of the most recent output and a writable buffer of
    /// `requested_bytes` after it. The buffer is shortened to end at most one byte past the limit.
    /// The caller must then call [`Self::commit`].
    pub(crate) fn window_and_buffer(
        &mut self,
        window_bytes: usize,
        requested_bytes: usize,
    ) -> (&[u8], &mut [u8]) {
        let used = self.bytes.len();
        let ceiling = self.bytes_max.saturating_add(1);
        let buffer_bytes = requested_bytes.min(ceiling.saturating_sub(used));
        let needed = used + buffer_bytes;
        if needed > self.bytes.capacity() {
            let target = self.bytes.capacity().saturating_mul(2).min(ceiling);
            self.bytes.reserve_exact(target.max(needed) - used);
        }
        self.bytes.resize(needed, 0);
        let (before, buffer) = self.bytes.split_at_mut(used);
        (&before[used.saturating_sub(window_bytes)..], buffer)
    }

    /// Keeps the first `written` bytes of the buffer returned by [`Self::window_and_buffer`], whose
    /// length was `buffer_bytes`.
    pub(crate) fn commit(&mut self, buffer_bytes: usize, written: usize) -> Result<(), StepError> {
        assert!(
            written <= buffer_bytes,
            "decoder wrote past the end of its buffer"
        );
        self.bytes
            .truncate(self.bytes.len() - buffer_bytes + written);
        if self.bytes.len() > self.bytes_max {
            return Err(StepError::OutputLimit);
        }
        Ok(())
    }

    /// Appends uncompressed bytes.
    pub(crate) fn extend(&mut self, chunk: &[u8]) -> Result<(), StepError> {
        let (_, buffer) = self.window_and_buffer(0, chunk.len());
        let buffer_bytes = buffer.len();
        if buffer_bytes < chunk.len() {
            return Err(StepError::OutputLimit);
        }
        buffer.copy_from_slice(chunk);
        self.commit(buffer_bytes, buffer_bytes)
    }

    fn take(&mut self) -> Bytes {
        // A decoder needs room for a whole block, however little the block then contains.
        if self.bytes.capacity() > 2 * self.bytes.len() {
            self.bytes.shrink_to_fit();
        }
        Bytes::from(std::mem::take(&mut self.bytes))
    }
}
