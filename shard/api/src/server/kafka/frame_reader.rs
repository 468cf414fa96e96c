//! Reads request frames from a stream, each into its own buffer.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use corelog_engine::limits::FRAME_BYTES_MAX;
use corelog_engine::tenant::limits::CLIENT_ID_BYTES_MAX;
use corelog_engine::time::Monotonic;
use corelog_runtime::{Sleep, Stream, clock, timeout};
use corelog_wire::ApiKey;
use corelog_wire::frame::frame_length;

use crate::kafka::call::Disconnect;
use crate::reservation::Reservation;

/// A connection with no new or in-flight requests is closed after this time (Kafka:
/// `connections.max.idle.ms`).
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// A partially received frame must complete, or advance by [`PROGRESS_BYTES_MIN`], within this
/// time.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

/// Minimum progress per [`FRAME_TIMEOUT`], equal to 256 KiB/s. A slower sender would hold memory
/// for too long.
const PROGRESS_BYTES_MIN: usize = 30 * (256 << 10);

/// The size of the connection's buffer.
const RECEIVE_BYTES: usize = 4 << 10;

/// Read size while the frame length is unknown. These bytes are copied to the frame, and end before the records of a publish.
const HEAD_BYTES: usize = 128;

const PREFIX_BYTES: usize = 4;

/// The position of the client id in a frame. The API, its version, the correlation id and a 16-bit length precede it.
const CLIENT_ID_POSITION: usize = 10;

/// Memory is reserved for at most this multiple of the bytes received, because announcing a length costs
/// the sender nothing.
const RESERVE_FACTOR: usize = 8;

/// This much of a frame is reserved at once, so that most take one read.
const RESERVE_BYTES_MIN: usize = 16 << 10;

/// The rest of a larger frame's buffer is allocated only after this many bytes have arrived.
const INITIAL_ALLOCATION_BYTES: usize = 1 << 20;

/// Reads length-prefixed frames.
pub(super) struct FrameReader {
    stream: Stream,
    buffer: Box<[u8; RECEIVE_BYTES]>,
    start: usize,
    end: usize,
    unread_length: Option<usize>,
    /// Expires at or before the end of the idle timeout. It is restarted only then, so that a request needs no timer of its own.
    idle_timer: Sleep,
}

impl FrameReader {
    /// Creates a reader, which must be the only reader of `stream`.
    pub fn new(stream: Stream) -> Self {
        Self {
            stream,
            buffer: Box::new([0; RECEIVE_BYTES]),
            start: 0,
            end: 0,
            unread_length: None,
            idle_timer: Sleep::new(IDLE_TIMEOUT),
        }
    }

    /// Waits for the next frame and returns its length in bytes.
    ///
    /// # Errors
    /// If the connection is closed, idle or broken, or the length is invalid.
    #[inline(always)]
    pub async fn next_length(&mut self, is_idle: impl Fn() -> bool) -> Result<usize, Disconnect> {
        if let Some(length) = self.unread_length.take() {
            return Ok(length);
        }
        if self.end == self.start {
            let mut since = None;
            poll_fn(|context| self.poll_head(context, &mut since, &is_idle)).await?;
        }
        if self.end - self.start < PREFIX_BYTES {
            self.fill(PREFIX_BYTES, HEAD_BYTES).await?;
        }
        let mut prefix = [0; PREFIX_BYTES];
        prefix.copy_from_slice(&self.buffer[self.start..self.start + PREFIX_BYTES]);
        self.start += PREFIX_BYTES;
        frame_length(prefix, FRAME_BYTES_MAX).map_err(|error| Disconnect::Frame(error.into()))
    }

    /// Receives the first bytes of a frame into the empty buffer. `since` is the start of the idle timeout.
    fn poll_head(
        &mut self,
        context: &mut Context<'_>,
        since: &mut Option<Monotonic>,
        is_idle: impl Fn() -> bool,
    ) -> Poll<Result<(), Disconnect>> {
        if let Poll::Ready(count) = self
            .stream
            .poll_read(context, &mut self.buffer[..HEAD_BYTES])?
        {
            (self.start, self.end) = (0, count);
            return Poll::Ready(if count == 0 {
                Err(Disconnect::ClientClosed)
            } else {
                Ok(())
            });
        }
        let since = since.get_or_insert_with(clock::resumed_at);
        loop {
            ready!(Pin::new(&mut self.idle_timer).poll(context));
            let now = clock::monotonic();
            let mut remaining = IDLE_TIMEOUT.saturating_sub(Duration::from_micros(now.0 - since.0));
            if remaining.is_zero() {
                if is_idle() {
                    return Poll::Ready(Err(Disconnect::Idle));
                }
                (*since, remaining) = (now, IDLE_TIMEOUT);
            }
            self.idle_timer = Sleep::new(remaining);
        }
    }

    /// Makes [`Self::next_length`] return the `length` that was just read again.
    pub fn unread_length(&mut self, length: usize) {
        self.unread_length = Some(length);
    }

    /// The API of the frame whose `length` was just read, if it is a known one.
    ///
    /// # Errors
    /// If the connection is closed, broken or too slow.
    #[inline(always)]
    pub async fn peek_api(&mut self, length: usize) -> Result<Option<ApiKey>, Disconnect> {
        let count = length.min(2);
        if self.end - self.start < count {
            self.fill(count, HEAD_BYTES).await?;
        }
        let key = self.buffer[self.start..self.start + count].first_chunk();
        Ok(key.and_then(|key| ApiKey::from_code(i16::from_be_bytes(*key))))
    }

    /// The client id of the frame whose `length` was just read. A null id is empty. One that is too long for a
    /// quota rule is cut, but stays too long.
    ///
    /// # Errors
    /// If the connection is closed, broken or too slow.
    pub async fn peek_client_id(&mut self, length: usize) -> Result<&[u8], Disconnect> {
        let head = self
            .fill(length.min(CLIENT_ID_POSITION), HEAD_BYTES)
            .await?;
        let declared = head
            .last_chunk()
            .map_or(0, |bytes| i16::from_be_bytes(*bytes));
        let id_bytes = usize::try_from(declared).unwrap_or(0);
        let end = CLIENT_ID_POSITION + id_bytes.min(CLIENT_ID_BYTES_MAX + 1);
        let head = self.fill(length.min(end), HEAD_BYTES).await?;
        Ok(head.get(CLIENT_ID_POSITION..).unwrap_or_default())
    }

    /// Consumes between one and `count` bytes.
    ///
    /// # Errors
    /// If the connection is closed, broken or too slow.
    pub async fn chunk(&mut self, count: usize) -> Result<&[u8], Disconnect> {
        self.fill(1, RECEIVE_BYTES).await?;
        let start = self.start;
        self.start = self.end.min(start + count);
        Ok(&self.buffer[start..self.start])
    }

    /// Waits for the next `count` bytes without consuming them. Each read is for at most `read_bytes`.
    async fn fill(&mut self, count: usize, read_bytes: usize) -> Result<&[u8], Disconnect> {
        while self.end - self.start < count {
            timeout(FRAME_TIMEOUT, self.receive(read_bytes))
                .await
                .ok_or(Disconnect::SlowSender)??;
        }
        Ok(&self.buffer[self.start..self.start + count])
    }

    async fn receive(&mut self, bytes_max: usize) -> Result<(), Disconnect> {
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
        } else if self.end == RECEIVE_BYTES {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        let limit = RECEIVE_BYTES.min(self.end + bytes_max);
        match self.stream.read(&mut self.buffer[self.end..limit]).await? {
            0 => Err(Disconnect::ClientClosed),
            count => {
                self.end += count;
                Ok(())
            }
        }
    }

    /// Reads the frame whose `length` was just read into its own buffer, growing `reservation` as
    /// data arrives.
    ///
    /// # Errors
    /// If the connection is closed, broken or too slow.
    #[inline(always)]
    pub async fn read_frame(
        &mut self,
        length: usize,
        reservation: &mut Reservation,
    ) -> Result<Bytes, Disconnect> {
        let buffered = (self.end - self.start).min(length);
        reservation.grow_to(read_target(buffered, length)).await;
        let mut frame =
            BytesMut::with_capacity((length + PREFIX_BYTES).min(INITIAL_ALLOCATION_BYTES));
        frame.extend_from_slice(&self.buffer[self.start..self.start + buffered]);
        self.start += buffered;
        while frame.len() < length {
            let min_length = length.min(frame.len() + PROGRESS_BYTES_MIN);
            let read = self.read_at_least(&mut frame, min_length, length, reservation);
            timeout(FRAME_TIMEOUT, read)
                .await
                .ok_or(Disconnect::SlowSender)??;
        }
        if frame.len() > length {
            self.start = 0;
            self.end = frame.len() - length;
            self.buffer[..self.end].copy_from_slice(&frame[length..]);
            frame.truncate(length);
        }
        reservation.finish();
        Ok(frame.freeze())
    }

    /// Reads until `frame` holds at least `min_length` of its `length` bytes. It may also read the next frame's prefix: a read that
    /// returns less than it asked for shows that the socket is empty, which otherwise takes another system call.
    #[inline(always)]
    async fn read_at_least(
        &mut self,
        frame: &mut BytesMut,
        min_length: usize,
        length: usize,
        reservation: &mut Reservation,
    ) -> Result<(), Disconnect> {
        while frame.len() < min_length {
            if frame.len() == frame.capacity() {
                frame.reserve(length + PREFIX_BYTES - frame.len());
            }
            let target = read_target(frame.len(), length);
            if reservation.bytes() < target {
                reservation.grow_to(target).await;
            }
            let count = target + PREFIX_BYTES - frame.len();
            if self.stream.read_up_to(frame, count).await? == 0 {
                return Err(Disconnect::ClientClosed);
            }
        }
        Ok(())
    }
}

/// How much of a frame of `length` to reserve and read once `received` bytes have arrived.
fn read_target(received: usize, length: usize) -> usize {
    let ahead = (received * RESERVE_FACTOR).clamp(RESERVE_BYTES_MIN, INITIAL_ALLOCATION_BYTES);
    length.min(received + ahead)
}
