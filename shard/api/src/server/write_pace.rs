//! Limits how long a client that reads slowly can hold the memory of its responses. The socket's write
//! timeout alone would let a client that reads a few bytes at a time hold it forever.
//!
//! Invariant: between two resets, the client delays its responses by at most [`DELAY_MS_MAX`] in total,
//! beyond the time that its minimum rate and [`RESPONSE_MS`] allow. A timeout for each response would
//! multiply that delay by the number of requests in flight.

use corelog_engine::time::Monotonic;

/// The time that each response may take in addition, so that a busy core does not count against the client.
const RESPONSE_MS: u64 = 100;

/// How far a client may fall behind.
const DELAY_MS_MAX: u64 = 30_000;

/// How far the client of one connection has fallen behind its minimum rate.
pub(crate) struct WritePace {
    bytes_per_second_min: u64,
    /// The delay of the earlier responses.
    delay_ms: u64,
    /// The bytes of the current response so far.
    bytes: u64,
    /// When the current response first waited for the client.
    waiting_since: Option<Monotonic>,
}

impl WritePace {
    /// The pace of a client that must read `bytes_per_second_min`, which must not be zero.
    pub const fn new(bytes_per_second_min: u64) -> Self {
        Self {
            bytes_per_second_min,
            delay_ms: 0,
            bytes: 0,
            waiting_since: None,
        }
    }

    /// Allows the time for `bytes` more of the current response.
    pub const fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    /// Counts the time from `now` on against the client, unless the current response is waiting already.
    pub fn start_waiting(&mut self, now: Monotonic) {
        self.waiting_since.get_or_insert(now);
    }

    /// The time by which the client must have read the bytes so far, if the current response has waited.
    pub fn deadline(&self) -> Option<Monotonic> {
        let limit_ms = (DELAY_MS_MAX + self.allowed_ms()).saturating_sub(self.delay_ms);
        self.waiting_since.map(|since| since.plus_ms(limit_ms))
    }

    /// Ends the current response, and carries its delay over to the next one.
    pub fn finish_response(&mut self, now: Monotonic) {
        let waited_ms = self
            .waiting_since
            .take()
            .map_or(0, |since| now.ms_since(since));
        self.delay_ms = (self.delay_ms + waited_ms).saturating_sub(self.allowed_ms());
        self.bytes = 0;
    }

    /// Forgets the client's delay. The connection must hold no response.
    pub const fn reset(&mut self) {
        *self = Self::new(self.bytes_per_second_min);
    }

    const fn allowed_ms(&self) -> u64 {
        RESPONSE_MS + self.bytes * 1_000 / self.bytes_per_second_min
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Monotonic {
        Monotonic(0).plus_ms(ms)
    }

    #[test]
    fn deadline_starts_with_the_first_wait_and_grows_with_the_bytes() {
        let mut pace = WritePace::new(1_000);
        pace.add_bytes(2_000);
        assert_eq!(pace.deadline(), None);
        pace.start_waiting(at(500));
        pace.start_waiting(at(900));
        assert_eq!(pace.deadline(), Some(at(32_600)));
        pace.add_bytes(1_000);
        assert_eq!(pace.deadline(), Some(at(33_600)));
    }

    #[test]
    fn delay_carries_over_until_a_reset() {
        let mut pace = WritePace::new(1_000);
        pace.start_waiting(at(0));
        pace.finish_response(at(20_100));
        pace.start_waiting(at(20_100));
        assert_eq!(pace.deadline(), Some(at(30_200)));
        pace.reset();
        pace.start_waiting(at(20_100));
        assert_eq!(pace.deadline(), Some(at(50_200)));
    }

    #[test]
    fn fast_response_earns_no_credit() {
        let mut pace = WritePace::new(1_000);
        pace.add_bytes(1_000_000);
        pace.start_waiting(at(0));
        pace.finish_response(at(0));
        pace.start_waiting(at(0));
        assert_eq!(pace.deadline(), Some(at(30_100)));
    }
}
