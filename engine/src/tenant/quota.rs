//! The limits that an operator can set on a tenant.

use alloc::collections::BTreeMap;

use minicbor::{Decode, Encode};

/// A limit that holds for a tenant across the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Quota {
    /// Records published per second.
    #[n(0)]
    IngressMessagesPerS = 0,
    /// Bytes published per second.
    #[n(1)]
    IngressBytesPerS = 1,
    /// Bytes fetched per second.
    #[n(2)]
    EgressBytesPerS = 2,
    /// CPU time spent on requests, in percent of one core (KIP-124).
    #[n(3)]
    RequestCpuPercent = 3,
    /// New producer ids per second.
    #[n(4)]
    ProducerIdsPerS = 4,
    /// The burst allowance of every rate, in milliseconds at that rate.
    #[n(5)]
    BurstMs = 5,
    /// Retained bytes, counting one replica of each partition.
    #[n(6)]
    StoredBytes = 6,
    /// Partitions of all topics.
    #[n(7)]
    Partitions = 7,
    /// Consumer groups.
    #[n(8)]
    Groups = 8,
    /// Open Kafka and HTTP connections.
    #[n(9)]
    Connections = 9,
    /// Requests that have not been responded to yet.
    #[n(10)]
    InFlightRequests = 10,
    /// Bytes of large payloads in the object store, including open upload sessions.
    #[n(11)]
    PayloadBytes = 11,
    /// Bytes of log segments in the object store.
    #[n(12)]
    TieredBytes = 12,
    /// Bytes of large payloads uploaded per second.
    #[n(13)]
    UploadBytesPerS = 13,
    /// Bytes of large payloads downloaded per second.
    #[n(14)]
    DownloadBytesPerS = 14,
}

impl Quota {
    /// Every quota.
    pub const ALL: [Self; 15] = [
        Self::IngressMessagesPerS,
        Self::IngressBytesPerS,
        Self::EgressBytesPerS,
        Self::RequestCpuPercent,
        Self::ProducerIdsPerS,
        Self::BurstMs,
        Self::StoredBytes,
        Self::Partitions,
        Self::Groups,
        Self::Connections,
        Self::InFlightRequests,
        Self::PayloadBytes,
        Self::TieredBytes,
        Self::UploadBytesPerS,
        Self::DownloadBytesPerS,
    ];

    /// Whether this quota limits the use of the object store.
    pub fn limits_objects(self) -> bool {
        (Self::PayloadBytes..=Self::DownloadBytesPerS).contains(&self)
    }

    /// The name in the HTTP API, in errors and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::IngressMessagesPerS => "ingress_messages_per_s",
            Self::IngressBytesPerS => "ingress_bytes_per_s",
            Self::EgressBytesPerS => "egress_bytes_per_s",
            Self::RequestCpuPercent => "request_cpu_percent",
            Self::ProducerIdsPerS => "producer_ids_per_s",
            Self::BurstMs => "burst_ms",
            Self::StoredBytes => "stored_bytes",
            Self::Partitions => "partitions",
            Self::Groups => "groups",
            Self::Connections => "connections",
            Self::InFlightRequests => "in_flight_requests",
            Self::PayloadBytes => "payload_bytes",
            Self::TieredBytes => "tiered_bytes",
            Self::UploadBytesPerS => "upload_bytes_per_s",
            Self::DownloadBytesPerS => "download_bytes_per_s",
        }
    }
}

/// The limits of a tenant. A missing rate or amount is unlimited.
pub type Quotas = BTreeMap<Quota, u64>;
