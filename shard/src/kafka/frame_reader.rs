//! Frames off a stream: each in memory of its own and of its exact size.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use corelog_engine::limits::FRAME_BYTES_MAX;
use corelog_wire::ApiKey;
use corelog_wire::frame::frame_length;

use super::answer_queue::AnswerQueue;
use super::call::End;
use crate::reservation::Reservation;
use crate::uring::{Stream, timeout};

/// A connection without requests, unanswered or new, lives this long (Kafka:
/// `connections.max.idle.ms`).
const IDLE_MAX: Duration = Duration::from_secs(600);

/// A frame, once begun, must come within this time, or so much of it in each such time.
const FRAME_PATIENCE: Duration = Duration::from_secs(30);

/// Whoever sends less than this in [`FRAME_PATIENCE`] holds memory for too long: 256 KiB a second.
const PATIENCE_BYTES: usize = 30 * (256 << 10);

/// Bytes taken off the stream at a time where the frame's length is not known yet: small requests
/// come with one call, and little of a large one is copied.
const RECEIVE_BYTES: usize = 4 << 10;

const PREFIX_BYTES: usize = 4;

/// Memory is reserved for at most this multiple of the bytes received, because announcing a length costs
/// the sender nothing.
const RESERVE_FACTOR: usize = 8;

/// A frame larger than this gets the rest of its memory when so much of it has come.
const FIRST_PART_BYTES: usize = 1 << 20;

/// Reads frames.
pub(super) struct FrameReader {
    stream: Stream,
    received: Box<[u8; RECEIVE_BYTES]>,
    start: usize,
    end: usize,
}

impl FrameReader {
    /// A reader of the stream, which nobody else may read.
    pub fn new(stream: Stream) -> Self {
        Self {
            stream,
            received: Box::new([0; RECEIVE_BYTES]),
            start: 0,
            end: 0,
        }
    }

    /// The length of the next frame, once it has come.
    ///
    /// # Errors
    /// The end of the connection: closed, idle, broken, or a length that no frame may have.
    pub async fn next_length(&mut self, queue: &AnswerQueue) -> Result<usize, End> {
        while self.end == self.start {
            let Some(read) = timeout(IDLE_MAX, self.receive()).await else {
                if queue.is_idle() {
                    return Err(End::Idle);
                }
                continue;
            };
            read?;
        }
        self.fill(PREFIX_BYTES).await?;
        let mut prefix = [0; PREFIX_BYTES];
        prefix.copy_from_slice(&self.received[self.start..self.start + PREFIX_BYTES]);
        self.start += PREFIX_BYTES;
        frame_length(prefix, FRAME_BYTES_MAX).map_err(End::Frame)
    }

    /// The API of the frame whose `length` was just read, if it is a known one.
    ///
    /// # Errors
    /// If the connection is closed, broken or too slow.
    pub async fn peek_api(&mut self, length: usize) -> Result<Option<ApiKey>, End> {
        let key = self.fill(length.min(2)).await?.first_chunk();
        Ok(key.and_then(|key| ApiKey::from_code(i16::from_be_bytes(*key))))
    }

    /// Consumes between one and `count` bytes.
    ///
    /// # Errors
    /// If the connection is closed, broken or too slow.
    pub async fn chunk(&mut self, count: usize) -> Result<&[u8], End> {
        self.fill(1).await?;
        let start = self.start;
        self.start = self.end.min(start + count);
        Ok(&self.received[start..self.start])
    }

    /// Waits for the next `count` bytes without consuming them.
    async fn fill(&mut self, count: usize) -> Result<&[u8], End> {
        while self.end - self.start < count {
            timeout(FRAME_PATIENCE, self.receive())
                .await
                .ok_or(End::SlowSender)??;
        }
        Ok(&self.received[self.start..self.start + count])
    }

    async fn receive(&mut self) -> Result<(), End> {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        } else if self.end == RECEIVE_BYTES {
            self.received.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        match self.stream.read(&mut self.received[self.end..]).await? {
            0 => Err(End::Closed),
            count => {
                self.end += count;
                Ok(())
            }
        }
    }

    /// The frame whose length was read, alone in its memory. `reserved` grows with what has come.
    ///
    /// # Errors
    /// The end of the connection: closed, broken, or too slow.
    pub async fn frame(&mut self, length: usize, reserved: &mut Reservation) -> Result<Bytes, End> {
        let early = (self.end - self.start).min(length);
        reserved.grow_to(read_target(early, length)).await;
        let mut frame = BytesMut::with_capacity(length.min(FIRST_PART_BYTES));
        frame.extend_from_slice(&self.received[self.start..self.start + early]);
        self.start += early;
        while frame.len() < length {
            let due = length.min(frame.len() + PATIENCE_BYTES);
            let part = self.read_to(&mut frame, due, length, reserved);
            timeout(FRAME_PATIENCE, part)
                .await
                .ok_or(End::SlowSender)??;
        }
        reserved.finish();
        Ok(frame.freeze())
    }

    /// Reads until `due` bytes of a frame of `length` have come, or more.
    async fn read_to(
        &mut self,
        frame: &mut BytesMut,
        due: usize,
        length: usize,
        reserved: &mut Reservation,
    ) -> Result<(), End> {
        while frame.len() < due {
            if frame.len() == frame.capacity() {
                frame.reserve(length - frame.len());
            }
            let target = read_target(frame.len(), length);
            reserved.grow_to(target).await;
            if self.stream.read_up_to(frame, target - frame.len()).await? == 0 {
                return Err(End::Closed);
            }
        }
        Ok(())
    }
}

/// How much of a frame of `length` to reserve and read once `received` bytes have arrived.
fn read_target(received: usize, length: usize) -> usize {
    let ahead = (received * RESERVE_FACTOR).clamp(RECEIVE_BYTES, FIRST_PART_BYTES);
    length.min(received + ahead)
}
