//! Estimates how many bytes the network path to a follower holds: its bandwidth-delay product.
//!
//! As in BBR (Cardwell et al., 2016), this is the rate of acknowledgments times the shortest round trip. Waiting in a queue
//! raises neither, so a window of this size stops growing once the link or the follower's disk is busy.
//!
//! Round trips that stay longer are due to either a queue or a longer route. Like BBR's ProbeRTT, a *probe* tells them apart: the
//! estimate is withheld, which empties the queue, and the next message measures the route.

use crate::time::Monotonic;

/// A follower with a shorter round trip is in the same region, where the fixed windows suffice.
const DISTANT_MS: u64 = 10;

/// The estimate exceeds the measurement by one part in this many, so that it grows while the window limits the rate. The
/// queue at the bottleneck is the same part of a round trip.
const HEADROOM_DIVISOR: u64 = 4;

/// An estimate expires after this many round trips without an acknowledgment.
const VALID_ROUND_TRIPS: u64 = 4;

/// A probe starts once all round trips have exceeded the shortest one and its headroom for this long.
const PROBE_AFTER_MS: u64 = 10_000;

/// A longer result of a probe is due to a stall. This is twice the limit of `peer_round_trip_ms`.
const ROUTE_MS_MAX: u32 = 500;

/// The measurements of the path to one follower.
#[derive(Debug, Default)]
pub(crate) struct PathEstimate {
    shortest_ms: Option<u32>,
    /// The start of the next or the current probe.
    probe_at: Option<Monotonic>,
    /// The start of the current measurement, and the bytes acknowledged since.
    round_start: Monotonic,
    round_bytes: u32,
    capacity_bytes: u32,
}

impl PathEstimate {
    pub fn on_response(&mut self, sent_at: Monotonic, now: Monotonic) {
        let sample_ms = saturate(now.ms_since(sent_at));
        let shortest_ms = self.shortest_ms.map_or(sample_ms, |ms| ms.min(sample_ms));
        self.shortest_ms = Some(shortest_ms);
        if u64::from(sample_ms) <= with_headroom(shortest_ms.into()).max(DISTANT_MS) {
            self.probe_at = None;
        } else if self.is_probing(sent_at) {
            self.probe_at = None;
            if sample_ms <= ROUTE_MS_MAX {
                self.shortest_ms = Some(sample_ms);
            }
        } else {
            self.probe_at.get_or_insert(now.plus_ms(PROBE_AFTER_MS));
        }
    }

    fn is_probing(&self, now: Monotonic) -> bool {
        self.probe_at.is_some_and(|start| start <= now)
    }

    pub fn on_acknowledged(&mut self, bytes: usize, now: Monotonic) {
        let Some(round_trip_ms) = self.distant_round_trip_ms() else {
            return;
        };
        if self.is_probing(now) {
            // The probe lowers the rate until a round trip after its end.
            self.round_start = now.plus_ms(round_trip_ms);
            self.round_bytes = 0;
            return;
        }
        let elapsed_ms = now.ms_since(self.round_start);
        if elapsed_ms >= round_trip_ms {
            let measured = u64::from(self.round_bytes) * round_trip_ms / elapsed_ms;
            self.capacity_bytes = saturate(with_headroom(measured));
            self.round_start = now;
            self.round_bytes = 0;
        }
        self.round_bytes = self.round_bytes.saturating_add(saturate(bytes as u64));
    }

    /// The shortest round trip, if the follower is known to be distant.
    fn distant_round_trip_ms(&self) -> Option<u64> {
        let shortest_ms = self.shortest_ms.map(u64::from);
        shortest_ms.filter(|ms| *ms >= DISTANT_MS)
    }

    /// The shortest round trip. That of a nearby follower counts as zero.
    pub fn round_trip_ms(&self) -> u64 {
        self.distant_round_trip_ms().unwrap_or(0)
    }

    pub fn expires_at(&self) -> Monotonic {
        self.round_start
            .plus_ms(VALID_ROUND_TRIPS * self.round_trip_ms())
    }

    pub fn capacity_bytes(&self, now: Monotonic) -> usize {
        if now < self.expires_at() && !self.is_probing(now) {
            self.capacity_bytes as usize
        } else {
            0
        }
    }
}

fn with_headroom(value: u64) -> u64 {
    value + value / HEADROOM_DIVISOR
}

fn saturate(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}
