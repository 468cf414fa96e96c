//! Keeps throttling from expiring the session of a group member.
//!
//! Ordinary heartbeats are not throttled, but some clients send them on a connection that also carries
//! throttled requests, and a connection serves its requests in order.

use crate::time::Monotonic;

/// The session timeout of a member that joined on another connection, in milliseconds. It is the
/// smallest that Apache Kafka allows by default.
const ASSUMED_TIMEOUT_MS: u64 = 6_000;

/// The group session that depends on one connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupSession {
    timeout_ms: Option<u64>,
    renewed: Option<Monotonic>,
}

impl GroupSession {
    /// Records the session timeout of a joining member. The shortest one applies.
    pub fn join(&mut self, timeout_ms: u64) {
        self.timeout_ms = Some(
            self.timeout_ms
                .map_or(timeout_ms, |current| current.min(timeout_ms)),
        );
    }

    /// Records a join, sync or heartbeat request.
    pub fn renew(&mut self, now: Monotonic) {
        self.renewed = Some(now);
    }

    /// The time until which requests may be delayed, or `None` if the connection has no live session.
    pub fn deadline(&self, now: Monotonic) -> Option<Monotonic> {
        let timeout_ms = self.timeout_ms.unwrap_or(ASSUMED_TIMEOUT_MS);
        let renewed = self
            .renewed
            .filter(|renewed| now.ms_since(*renewed) < timeout_ms)?;
        Some(renewed.plus_ms(timeout_ms / 3 * 2))
    }
}
