//! The network benchmark and its wire protocol. It measures round-trip time and throughput by
//! message size.

use corelog_tuning::latency::Latencies;
use serde::{Deserialize, Serialize};

/// Maximum size of a message or response, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 8 << 20;

/// Maximum number of concurrent connections.
pub const CONNECTIONS_MAX: usize = 256;

/// Size of an acknowledgment, in bytes. Approximates the size of a produce response.
const ACK_BYTES: usize = 64;

/// In-flight messages per connection in throughput measurements.
const IN_FLIGHT: usize = 4;

/// The first message on a connection. It selects the mode, and the server echoes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handshake {
    /// Starts an exchange of fixed-size messages and responses.
    Exchange {
        /// Message size, from 1 to [`MESSAGE_BYTES_MAX`] bytes.
        message_bytes: usize,
        /// Response size, from 1 to [`MESSAGE_BYTES_MAX`] bytes.
        response_bytes: usize,
    },
    /// The benchmark has finished, and the server may exit.
    Shutdown,
}

impl Handshake {
    /// Encoded size, in bytes.
    pub const BYTES: usize = 16;

    const MAGIC: [u8; 8] = *b"cl-tune1";

    /// Encodes the handshake.
    pub fn encode(self) -> [u8; Self::BYTES] {
        let (message, response) = match self {
            Self::Exchange {
                message_bytes,
                response_bytes,
            } => (message_bytes as u32, response_bytes as u32),
            Self::Shutdown => (0, 0),
        };
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&Self::MAGIC);
        bytes[8..12].copy_from_slice(&message.to_le_bytes());
        bytes[12..].copy_from_slice(&response.to_le_bytes());
        bytes
    }

    /// Decodes a handshake. Returns `None` if the magic is wrong or a size is out of range.
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let [m0, m1, m2, m3, a0, a1, a2, a3] = *bytes.strip_prefix(&Self::MAGIC)? else {
            return None;
        };
        let message_bytes = u32::from_le_bytes([m0, m1, m2, m3]) as usize;
        let response_bytes = u32::from_le_bytes([a0, a1, a2, a3]) as usize;
        if (message_bytes, response_bytes) == (0, 0) {
            return Some(Self::Shutdown);
        }
        let allowed = 1..=MESSAGE_BYTES_MAX;
        let is_allowed = allowed.contains(&message_bytes) && allowed.contains(&response_bytes);
        is_allowed.then_some(Self::Exchange {
            message_bytes,
            response_bytes,
        })
    }
}

/// The traffic pattern to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NetKind {
    /// One message at a time on one connection, with a short response. Models the latency of a
    /// single publish.
    RoundTrip,
    /// Messages with short responses on all connections. Models produce traffic.
    Send,
    /// Short messages with full-size responses on all connections. Models fetch traffic.
    Receive,
}

impl NetKind {
    /// All patterns, in measurement order.
    pub const ALL: [Self; 3] = [Self::RoundTrip, Self::Send, Self::Receive];

    /// The display name.
    pub fn name(self) -> &'static str {
        match self {
            Self::RoundTrip => "round trip",
            Self::Send => "send",
            Self::Receive => "receive",
        }
    }
}

/// One combination to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetCell {
    /// The traffic pattern.
    pub kind: NetKind,
    /// Message size in bytes, or response size for [`NetKind::Receive`].
    pub message_bytes: usize,
    /// Number of connections.
    pub connections: usize,
    /// In-flight messages per connection.
    pub in_flight: usize,
}

impl NetCell {
    /// The sizes of a message and of its response, in bytes.
    pub fn exchange_bytes(&self) -> (usize, usize) {
        match self.kind {
            NetKind::RoundTrip | NetKind::Send => (self.message_bytes, ACK_BYTES),
            NetKind::Receive => (ACK_BYTES, self.message_bytes),
        }
    }

    /// The handshake for this combination's connections.
    pub fn handshake(&self) -> Handshake {
        let (message_bytes, response_bytes) = self.exchange_bytes();
        Handshake::Exchange {
            message_bytes,
            response_bytes,
        }
    }
}

/// The parameters of a network benchmark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetPlan {
    /// The combinations, in measurement order.
    pub cells: Vec<NetCell>,
    /// Measurement time per combination, in milliseconds.
    pub cell_ms: u64,
}

impl NetPlan {
    /// Covers messages of 100 bytes to 1 MB, and takes about `seconds` in total.
    pub fn standard(connections: usize, seconds: u64) -> Self {
        const MESSAGE_BYTES: [usize; 5] = [100, 1_000, 10_000, 100_000, 1_000_000];
        let cells = NetKind::ALL.into_iter().flat_map(|kind| {
            MESSAGE_BYTES.map(|message_bytes| {
                let (connections, in_flight) = match kind {
                    NetKind::RoundTrip => (1, 1),
                    _ => (connections.clamp(1, CONNECTIONS_MAX), IN_FLIGHT),
                };
                NetCell {
                    kind,
                    message_bytes,
                    connections,
                    in_flight,
                }
            })
        });
        let cells: Vec<NetCell> = cells.collect();
        Self {
            cell_ms: (seconds.max(1) * 1_000 / cells.len() as u64).max(50),
            cells,
        }
    }
}

/// The result for one combination.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NetMeasurement {
    /// The traffic pattern.
    pub kind: NetKind,
    /// Message size in bytes, or response size for [`NetKind::Receive`].
    pub message_bytes: usize,
    /// Number of connections.
    pub connections: usize,
    /// In-flight messages per connection.
    pub in_flight: usize,
    /// Throughput, in 10^6 bytes per second.
    pub mb_per_s: f64,
    /// Messages per second.
    pub messages_per_s: f64,
    /// Median time from sending a message to receiving its complete response, in microseconds.
    pub p50_us: u64,
    /// p99 round-trip time, in microseconds.
    pub p99_us: u64,
}

impl NetMeasurement {
    /// Summarizes the round trips in `latencies`, which completed within `elapsed_us`.
    pub fn new(cell: NetCell, latencies: &Latencies, elapsed_us: u64) -> Self {
        let messages = latencies.count() as f64;
        let elapsed_us = elapsed_us.max(1) as f64;
        Self {
            kind: cell.kind,
            message_bytes: cell.message_bytes,
            connections: cell.connections,
            in_flight: cell.in_flight,
            mb_per_s: messages * cell.message_bytes as f64 / elapsed_us,
            messages_per_s: messages * 1e6 / elapsed_us,
            p50_us: latencies.at_quantile(0.5),
            p99_us: latencies.at_quantile(0.99),
        }
    }
}

/// The results of a network benchmark.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NetReport {
    /// The peer address, or `loopback`.
    pub peer: String,
    /// The measurements, in plan order. Incomplete if the benchmark was interrupted.
    pub measurements: Vec<NetMeasurement>,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn handshake_round_trips() {
        for cell in NetPlan::standard(8, 15).cells {
            let handshake = cell.handshake();
            assert_eq!(Handshake::decode(&handshake.encode()), Some(handshake));
        }
        assert_eq!(
            Handshake::decode(&Handshake::Shutdown.encode()),
            Some(Handshake::Shutdown)
        );
    }

    #[test]
    fn handshake_rejects_invalid_sizes_and_magic() {
        let round_trip = |message_bytes, response_bytes| {
            let handshake = Handshake::Exchange {
                message_bytes,
                response_bytes,
            };
            Handshake::decode(&handshake.encode())
        };
        assert!(round_trip(MESSAGE_BYTES_MAX, 1).is_some());
        assert_eq!(round_trip(MESSAGE_BYTES_MAX + 1, 1), None);
        assert_eq!(round_trip(1, u32::MAX as usize), None);
        assert_eq!(round_trip(0, 1), None);
        assert_eq!(Handshake::decode(b"GET / HTTP/1.1\r\n"), None);
    }

    #[test]
    fn throughput_counts_decimal_megabytes_and_messages() {
        let cell = NetCell {
            kind: NetKind::Send,
            message_bytes: 1_000,
            connections: 2,
            in_flight: 4,
        };
        let mut latencies = Latencies::new();
        (0..5_000).for_each(|_| latencies.record(80));
        let measurement = NetMeasurement::new(cell, &latencies, 500_000);
        assert!((measurement.mb_per_s - 10.0).abs() < 1e-9);
        assert!((measurement.messages_per_s - 10_000.0).abs() < 1e-6);
        assert_eq!(measurement.p50_us, 80);
    }

    #[test]
    fn standard_plan_fits_duration_and_connection_limit() {
        let plan = NetPlan::standard(100_000, 15);
        assert_eq!(plan.cell_ms * plan.cells.len() as u64, 15_000);
        let max = plan.cells.iter().map(|cell| cell.connections).max();
        assert_eq!(max, Some(CONNECTIONS_MAX));
    }
}
