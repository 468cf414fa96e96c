//! The roles and quotas of tenants, which errors name.

use core::ops::RangeInclusive;

use minicbor::{Decode, Encode};

/// Largest value of a quota. JSON and Kafka's floating-point quota values represent it exactly.
pub const QUOTA_MAX: u64 = 1 << 53;

/// Largest burst allowance, in milliseconds.
pub const BURST_MS_MAX: u64 = 60_000;

/// The rights that a user has without any ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Role {
    /// None: every operation needs an ACL.
    #[n(0)]
    User = 0,
    /// Everything within the user's tenant, except changing its quotas and placement.
    #[n(1)]
    Admin = 1,
    /// Administers the cluster and every tenant. Operators belong to the tenant `default`.
    #[n(2)]
    Operator = 2,
    /// Reads the cluster's health and metrics, and describes topics and groups. ACLs do not apply,
    /// so it can neither read records nor change anything. Monitors belong to the tenant `default`.
    #[n(3)]
    Monitor = 3,
}

impl Role {
    /// The name in the HTTP API and in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Admin => "admin",
            Self::Operator => "operator",
            Self::Monitor => "monitor",
        }
    }

    /// Whether the role sees the state of all tenants. Only operators manage such users.
    pub const fn is_cluster_wide(self) -> bool {
        matches!(self, Self::Operator | Self::Monitor)
    }
}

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

    /// The quota with this [name](Self::name).
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|quota| quota.name() == name)
    }

    /// The valid limits. A rate of zero would delay a client forever.
    pub const fn range(self) -> RangeInclusive<u64> {
        match self {
            Self::IngressMessagesPerS
            | Self::IngressBytesPerS
            | Self::EgressBytesPerS
            | Self::UploadBytesPerS
            | Self::DownloadBytesPerS
            | Self::RequestCpuPercent
            | Self::ProducerIdsPerS => 1..=QUOTA_MAX,
            Self::BurstMs => 0..=BURST_MS_MAX,
            Self::StoredBytes
            | Self::PayloadBytes
            | Self::TieredBytes
            | Self::Partitions
            | Self::Groups
            | Self::Connections
            | Self::InFlightRequests => 0..=QUOTA_MAX,
        }
    }
}
