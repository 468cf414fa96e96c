//! Compression and incremental decompression for each codec.

mod lz4;
mod snappy;

use std::io::{self, ErrorKind, Read, Write};

use bytes::buf::Reader;
use bytes::{Buf, Bytes};
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use zstd::zstd_safe::{DCtx, DParameter, InBuffer, OutBuffer, get_error_name};

use self::lz4::Lz4Frame;
use crate::codec::Codec;
use crate::error::BodyError;
use crate::output::{Output, Step, StepError, zstd_window_log};

/// Output size of one step for the streaming codecs, gzip and zstd.
const STEP_BYTES: usize = 64 * 1024;
/// Higher levels need hundreds of megabytes for a large batch.
const ZSTD_LEVEL_MAX: i32 = 19;

/// Compresses `body` and appends it to `out`. Uses the codec's default level if `level` is `None`.
pub(crate) fn compress(
    codec: Codec,
    level: Option<i32>,
    body: &[u8],
    out: &mut Vec<u8>,
) -> io::Result<()> {
    match codec {
        Codec::None => out.extend_from_slice(body),
        Codec::Gzip => {
            let level = match level {
                Some(level @ 1..=9) => Compression::new(level.unsigned_abs()),
                _ => Compression::default(),
            };
            let mut encoder = GzEncoder::new(out, level);
            encoder.write_all(body)?;
            encoder.finish()?;
        }
        Codec::Snappy => snappy::write_framed(body, out).map_err(io::Error::other)?,
        Codec::Lz4 => {
            let mut encoder = lz4_encoder(out, BlockSize::Max64KB);
            encoder.write_all(body)?;
            encoder.finish().map_err(io::Error::other)?;
        }
        Codec::Zstd => {
            let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
            out.extend_from_slice(&zstd::bulk::compress(body, level.min(ZSTD_LEVEL_MAX))?);
        }
    }
    Ok(())
}

fn lz4_encoder<W: Write>(out: W, block_size: BlockSize) -> FrameEncoder<W> {
    // The Java client reads independent blocks only.
    let info = FrameInfo::new()
        .block_size(block_size)
        .block_mode(BlockMode::Independent);
    FrameEncoder::with_frame_info(info, out)
}

/// Compresses one batch body incrementally, at the codec's default level.
pub(crate) enum Encoder {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Snappy(Vec<u8>),
    Lz4(Box<FrameEncoder<Vec<u8>>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    /// Creates an encoder for exactly `body_bytes` that appends to `out`. Fails for [`Codec::None`].
    /// `is_wide` lets LZ4 and zstd find distant repetitions, which costs readers memory.
    pub fn new(
        codec: Codec,
        body_bytes: usize,
        is_wide: bool,
        mut out: Vec<u8>,
    ) -> io::Result<Self> {
        Ok(match codec {
            Codec::None => return Err(ErrorKind::InvalidInput.into()),
            Codec::Gzip => Self::Gzip(Box::new(GzEncoder::new(out, Compression::default()))),
            Codec::Snappy => {
                // An empty body writes only the framing header. `write` appends the blocks.
                snappy::write_framed(&[], &mut out).map_err(io::Error::other)?;
                Self::Snappy(out)
            }
            Codec::Lz4 if is_wide => Self::Lz4(Box::new(lz4_encoder(out, BlockSize::Max4MB))),
            Codec::Lz4 => Self::Lz4(Box::new(lz4_encoder(out, BlockSize::Max64KB))),
            Codec::Zstd => {
                let mut encoder = zstd::Encoder::new(out, zstd::DEFAULT_COMPRESSION_LEVEL)?;
                // Some clients size their buffer from the frame header.
                encoder.set_pledged_src_size(Some(body_bytes as u64))?;
                if is_wide {
                    encoder.window_log(zstd_window_log(body_bytes))?;
                    encoder.long_distance_matching(true)?;
                }
                Self::Zstd(encoder)
            }
        })
    }

    pub fn write(&mut self, input: &[u8]) -> io::Result<()> {
        match self {
            Self::Gzip(encoder) => encoder.write_all(input),
            Self::Snappy(out) => snappy::write_blocks(input, out).map_err(io::Error::other),
            Self::Lz4(encoder) => encoder.write_all(input),
            Self::Zstd(encoder) => encoder.write_all(input),
        }
    }

    pub fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip(encoder) => encoder.finish(),
            Self::Snappy(out) => Ok(out),
            Self::Lz4(encoder) => encoder.finish().map_err(io::Error::other),
            Self::Zstd(encoder) => encoder.finish(),
        }
    }
}

/// Decompression state of one batch body.
pub(crate) enum Stream {
    Gzip(Box<GzDecoder<Reader<Bytes>>>),
    SnappyRaw(Bytes),
    SnappyFramed(Bytes),
    Lz4Start(Bytes),
    Lz4Blocks(Lz4Frame, Bytes),
    Zstd(DCtx<'static>, Bytes),
}

impl Stream {
    /// Creates a decoder. Fails for [`Codec::None`].
    pub fn new(codec: Codec, body: Bytes, output_bytes_max: usize) -> Result<Self, BodyError> {
        Ok(match codec {
            Codec::None => return Err(BodyError::Malformed("body is not compressed")),
            Codec::Gzip => Self::Gzip(Box::new(GzDecoder::new(body.reader()))),
            Codec::Snappy => match snappy::framing_header_bytes(&body) {
                Some(header_bytes) => Self::SnappyFramed(body.slice(header_bytes..)),
                None => Self::SnappyRaw(body),
            },
            Codec::Lz4 => Self::Lz4Start(body),
            Codec::Zstd => {
                let mut context = DCtx::try_create()
                    .ok_or(BodyError::Malformed("failed to allocate a decoder"))?;
                context
                    .set_parameter(DParameter::WindowLogMax(zstd_window_log(output_bytes_max)))
                    .map_err(|code| BodyError::Malformed(get_error_name(code)))?;
                Self::Zstd(context, body)
            }
        })
    }

    /// Decompresses the next block, or up to [`STEP_BYTES`] for gzip and zstd, into `output`.
    pub fn step(&mut self, output: &mut Output) -> Result<Step, StepError> {
        match self {
            Self::Gzip(decoder) => step_gzip(decoder, output),
            Self::SnappyRaw(body) => {
                snappy::decompress_raw_block(body, output)?;
                // The stream ends in another step, so that the caller can yield after a large block.
                let step_bytes = body.len() + output.as_slice().len();
                // A framed stream without blocks reports the end at its first step.
                *self = Self::SnappyFramed(Bytes::new());
                Ok(Step::Progress(step_bytes))
            }
            Self::SnappyFramed(rest) => {
                if rest.is_empty() {
                    return Ok(Step::Ended);
                }
                let before = output.as_slice().len();
                let consumed = snappy::decompress_framed_block(rest, output)?;
                rest.advance(consumed);
                Ok(Step::Progress(consumed + output.as_slice().len() - before))
            }
            Self::Lz4Start(body) => {
                let (frame, consumed) = Lz4Frame::read_header(body)?;
                *self = Self::Lz4Blocks(frame, body.slice(consumed..));
                Ok(Step::Progress(consumed))
            }
            Self::Lz4Blocks(frame, rest) => {
                let before = output.as_slice().len();
                let (consumed, ended) = frame.read_block(rest, output)?;
                rest.advance(consumed);
                if ended {
                    return end_of_stream(rest.len());
                }
                Ok(Step::Progress(consumed + output.as_slice().len() - before))
            }
            Self::Zstd(context, rest) => step_zstd(context, rest, output),
        }
    }
}

fn end_of_stream(remaining_bytes: usize) -> Result<Step, StepError> {
    if remaining_bytes > 0 {
        return Err(BodyError::BytesAfterStream.into());
    }
    Ok(Step::Ended)
}

fn step_gzip(
    decoder: &mut GzDecoder<Reader<Bytes>>,
    output: &mut Output,
) -> Result<Step, StepError> {
    let input_before = decoder.get_ref().get_ref().len();
    let (_, buffer) = output.window_and_buffer(0, STEP_BYTES);
    let buffer_bytes = buffer.len();
    let read = decoder.read(buffer).map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => BodyError::Truncated,
        _ => BodyError::Malformed("invalid gzip stream"),
    });
    // The unused part of the buffer is removed from the output even if the read has failed.
    let written = *read.as_ref().unwrap_or(&0);
    output.commit(buffer_bytes, written)?;
    let input_after = decoder.get_ref().get_ref().len();
    if read? == 0 {
        return end_of_stream(input_after);
    }
    Ok(Step::Progress(input_before - input_after + written))
}

fn step_zstd(
    context: &mut DCtx<'static>,
    rest: &mut Bytes,
    output: &mut Output,
) -> Result<Step, StepError> {
    let (_, buffer) = output.window_and_buffer(0, STEP_BYTES);
    let buffer_bytes = buffer.len();
    let mut input = InBuffer::around(rest.get(..STEP_BYTES).unwrap_or(rest));
    let mut out = OutBuffer::around(buffer);
    let result = context.decompress_stream(&mut out, &mut input);
    let consumed = input.pos;
    let written = out.pos();
    output.commit(buffer_bytes, written)?;
    rest.advance(consumed);
    // zstd returns 0 once the frame is fully decoded and flushed.
    let expected_bytes = result.map_err(|code| BodyError::Malformed(get_error_name(code)))?;
    if expected_bytes == 0 {
        return end_of_stream(rest.len());
    }
    // The frame is incomplete, and no input is left to continue it.
    if consumed == 0 && written == 0 {
        return Err(BodyError::Truncated.into());
    }
    Ok(Step::Progress(consumed + written))
}
