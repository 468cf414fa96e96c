//! Sends the responses of one connection, and limits how long a slow client can hold their memory.

use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;

use corelog_engine::time::Monotonic;
use corelog_runtime::clock::monotonic;
use corelog_runtime::{Stream, timeout};
use corelog_wire::EncodedBytes;
use futures_lite::future::poll_once;

use crate::kafka::call::Disconnect;
use crate::server::write_pace::WritePace;

/// The rate at which a client must read. It must send its requests at the same rate.
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;

/// The only writer of a connection's responses.
pub(super) struct ResponseWriter {
    stream: Stream,
    pace: WritePace,
}

impl ResponseWriter {
    /// Creates the writer of `stream`.
    pub const fn new(stream: Stream) -> Self {
        Self {
            stream,
            pace: WritePace::new(BYTES_PER_SECOND_MIN),
        }
    }

    /// Sends one response.
    ///
    /// # Errors
    /// If the connection is broken, or the client reads too slowly.
    #[inline(always)]
    pub async fn send(&mut self, response: EncodedBytes) -> Result<(), Disconnect> {
        self.pace.add_bytes(response.bytes_len());
        let stream = &self.stream;
        let mut write = pin!(async move {
            match response.as_contiguous() {
                Some(bytes) => stream.write_all(bytes).await,
                None => stream.write_all_parts(&mut response.into_chunks()).await,
            }
        });
        // Nearly every response fits into the socket's buffer, and then needs neither the clock nor a timer.
        let mut written = poll_once(write.as_mut()).await;
        let mut now = Monotonic::default();
        if written.is_none() {
            now = monotonic();
            self.pace.start_waiting(now);
            let limit_ms = self
                .pace
                .deadline()
                .map_or(0, |deadline| deadline.ms_since(now));
            written = timeout(Duration::from_millis(limit_ms), write).await;
            now = monotonic();
        }
        self.pace.finish_response(now);
        match written {
            None => Err(Disconnect::SlowReader),
            Some(Err(error)) if error.kind() == ErrorKind::TimedOut => Err(Disconnect::SlowReader),
            Some(result) => Ok(result?),
        }
    }

    /// Forgets the client's delay. The connection must have no request in flight, and so hold no memory.
    pub const fn reset_delay(&mut self) {
        self.pace.reset();
    }

    /// Resets the connection.
    pub fn abort(&self) {
        self.stream.abort();
    }
}
