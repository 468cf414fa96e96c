//! The codecs: putting one onto a body, and taking it off step by step.

mod lz4;
mod snappy;
mod xxhash32;

use std::io::{self, ErrorKind, Read, Write};

use bytes::buf::Reader;
use bytes::{Buf, Bytes};
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use zstd::zstd_safe::{DCtx, DParameter, InBuffer, OutBuffer, get_error_name};

use self::lz4::Lz4Frame;
use crate::error::BodyFault;
use crate::header::Codec;
use crate::open::{Output, Step, StepFault, zstd_window_log};

/// Output of one step where the codec can stop anywhere.
const STEP_BYTES: usize = 64 * 1024;
/// Higher levels need hundreds of megabytes for a large batch.
const ZSTD_LEVEL_MAX: i32 = 19;

/// Appends `body` to `out` under `codec`, at its default level if `level` is `None`.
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
            // The Java client reads independent blocks only.
            let info = FrameInfo::new()
                .block_size(BlockSize::Max64KB)
                .block_mode(BlockMode::Independent);
            let mut encoder = FrameEncoder::with_frame_info(info, out);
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

/// A compressed body that is being opened.
pub(crate) enum Stream {
    Gzip(Box<GzDecoder<Reader<Bytes>>>),
    SnappyRaw(Bytes),
    SnappyFramed(Bytes),
    Lz4Start(Bytes),
    Lz4Blocks(Lz4Frame, Bytes),
    Zstd(DCtx<'static>, Bytes),
}

impl Stream {
    /// `codec` is one.
    pub fn new(codec: Codec, body: Bytes, output_bytes_max: usize) -> Result<Self, BodyFault> {
        Ok(match codec {
            Codec::None => return Err(BodyFault::Malformed("it is not compressed")),
            Codec::Gzip => Self::Gzip(Box::new(GzDecoder::new(body.reader()))),
            Codec::Snappy => match snappy::framing_header_bytes(&body) {
                Some(header_bytes) => Self::SnappyFramed(body.slice(header_bytes..)),
                None => Self::SnappyRaw(body),
            },
            Codec::Lz4 => Self::Lz4Start(body),
            Codec::Zstd => {
                let mut context =
                    DCtx::try_create().ok_or(BodyFault::Malformed("no memory for a decoder"))?;
                context
                    .set_parameter(DParameter::WindowLogMax(zstd_window_log(output_bytes_max)))
                    .map_err(|code| BodyFault::Malformed(get_error_name(code)))?;
                Self::Zstd(context, body)
            }
        })
    }

    pub fn step(&mut self, output: &mut Output) -> Result<Step, StepFault> {
        match self {
            Self::Gzip(decoder) => step_gzip(decoder, output),
            Self::SnappyRaw(body) => {
                snappy::open_raw_block(body, output)?;
                Ok(Step::Ended)
            }
            Self::SnappyFramed(rest) => {
                if rest.is_empty() {
                    return Ok(Step::Ended);
                }
                let before = output.as_slice().len();
                let taken = snappy::open_framed_block(rest, output)?;
                rest.advance(taken);
                Ok(Step::Went(taken + output.as_slice().len() - before))
            }
            Self::Lz4Start(body) => {
                let (frame, taken) = Lz4Frame::start(body)?;
                *self = Self::Lz4Blocks(frame, body.slice(taken..));
                Ok(Step::Went(taken))
            }
            Self::Lz4Blocks(frame, rest) => {
                let before = output.as_slice().len();
                let (taken, ended) = frame.block(rest, output)?;
                rest.advance(taken);
                if ended {
                    return end_of_stream(rest.len());
                }
                Ok(Step::Went(taken + output.as_slice().len() - before))
            }
            Self::Zstd(context, rest) => step_zstd(context, rest, output),
        }
    }
}

fn end_of_stream(remaining_bytes: usize) -> Result<Step, StepFault> {
    if remaining_bytes > 0 {
        return Err(BodyFault::BytesAfterStream.into());
    }
    Ok(Step::Ended)
}

fn step_gzip(
    decoder: &mut GzDecoder<Reader<Bytes>>,
    output: &mut Output,
) -> Result<Step, StepFault> {
    let input_before = decoder.get_ref().get_ref().len();
    let (_, room) = output.window_and_room(0, STEP_BYTES);
    let room_bytes = room.len();
    let read = decoder.read(room).map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => BodyFault::Truncated,
        _ => BodyFault::Malformed("gzip stream"),
    });
    let written = *read.as_ref().unwrap_or(&0);
    output.commit(room_bytes, written)?;
    let input_after = decoder.get_ref().get_ref().len();
    if read? == 0 {
        return end_of_stream(input_after);
    }
    Ok(Step::Went(input_before - input_after + written))
}

fn step_zstd(
    context: &mut DCtx<'static>,
    rest: &mut Bytes,
    output: &mut Output,
) -> Result<Step, StepFault> {
    let (_, room) = output.window_and_room(0, STEP_BYTES);
    let room_bytes = room.len();
    let mut input = InBuffer::around(rest.get(..STEP_BYTES).unwrap_or(rest));
    let mut out = OutBuffer::around(room);
    let result = context.decompress_stream(&mut out, &mut input);
    let (taken, written) = (input.pos, out.pos());
    output.commit(room_bytes, written)?;
    rest.advance(taken);
    // The result is 0 once a frame has ended and all of it was given out.
    let expected_bytes = result.map_err(|code| BodyFault::Malformed(get_error_name(code)))?;
    if expected_bytes == 0 {
        return end_of_stream(rest.len());
    }
    if taken == 0 && written == 0 {
        return Err(BodyFault::Truncated.into());
    }
    Ok(Step::Went(taken + written))
}
