//! Sends the responses of one connection, and limits how long a slow client can hold their memory.
//!
//! Invariant: the client delays the responses of a pipeline by at most [`DELAY_MS_MAX`] in total, beyond
//! the time that [`BYTES_PER_SECOND_MIN`] and [`RESPONSE_MS`] allow. A timeout for each response would
//! multiply that delay by the number of requests in flight.

use std::io::ErrorKind;
use std::time::Duration;

use corelog_runtime::clock::monotonic;
use corelog_runtime::{Stream, timeout};
use corelog_wire::EncodedBytes;

use super::call::Disconnect;

/// The rate at which a client must read. It must send its requests at the same rate.
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;

/// The time that each response may take in addition, so that a busy core does not count against the client.
const RESPONSE_MS: u64 = 100;

/// How far a client may fall behind.
const DELAY_MS_MAX: u64 = 30_000;

/// The only writer of a connection's responses.
pub(super) struct ResponseWriter {
    stream: Stream,
    /// How far the client has fallen behind.
    delay_ms: u64,
}

impl ResponseWriter {
    /// Creates the writer of `stream`.
    pub const fn new(stream: Stream) -> Self {
        Self {
            stream,
            delay_ms: 0,
        }
    }

    /// Sends one response.
    ///
    /// # Errors
    /// If the connection is broken, or the client reads too slowly.
    pub async fn send(&mut self, response: EncodedBytes) -> Result<(), Disconnect> {
        let allowed_ms = RESPONSE_MS + response.bytes_len() as u64 * 1_000 / BYTES_PER_SECOND_MIN;
        let limit_ms = (DELAY_MS_MAX + allowed_ms).saturating_sub(self.delay_ms);
        let started = monotonic();
        let mut parts = response.into_chunks();
        let write = self.stream.write_all_parts(&mut parts);
        let written = timeout(Duration::from_millis(limit_ms), write).await;
        self.delay_ms = (self.delay_ms + monotonic().ms_since(started)).saturating_sub(allowed_ms);
        match written {
            None => Err(Disconnect::SlowReader),
            Some(Err(error)) if error.kind() == ErrorKind::TimedOut => Err(Disconnect::SlowReader),
            Some(result) => Ok(result?),
        }
    }

    /// Forgets the client's delay. The connection must have no request in flight, and so hold no memory.
    pub const fn reset_delay(&mut self) {
        self.delay_ms = 0;
    }

    /// Resets the connection.
    pub fn abort(&self) {
        self.stream.abort();
    }
}
