//! Rate quotas, and the messages that move their tokens between a broker and its cores.

use crate::tenant::Quota;

/// Microseconds of CPU time per second that equal one percent of a core.
const CPU_US_PER_PERCENT: u64 = 10_000;

/// Limits are capped at this many tokens per second, which keeps the arithmetic from overflowing.
const TOKENS_PER_S_MAX: u64 = 1 << 50;

/// A quota that is enforced with token buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rate {
    /// One token per published record.
    IngressMessages,
    /// One token per published byte.
    IngressBytes,
    /// One token per fetched byte.
    EgressBytes,
    /// One token per microsecond of CPU time.
    Cpu,
    /// One token per new producer id.
    ProducerIds,
    /// One token per byte of a large payload that the broker receives.
    UploadBytes,
    /// One token per byte of a large payload that the broker sends.
    DownloadBytes,
}

impl Rate {
    /// Every rate, in the order of the discriminants.
    pub const ALL: [Self; 7] = [
        Self::IngressMessages,
        Self::IngressBytes,
        Self::EgressBytes,
        Self::Cpu,
        Self::ProducerIds,
        Self::UploadBytes,
        Self::DownloadBytes,
    ];

    /// The quota that limits this rate.
    pub const fn quota(self) -> Quota {
        match self {
            Self::IngressMessages => Quota::IngressMessagesPerS,
            Self::IngressBytes => Quota::IngressBytesPerS,
            Self::EgressBytes => Quota::EgressBytesPerS,
            Self::Cpu => Quota::RequestCpuPercent,
            Self::ProducerIds => Quota::ProducerIdsPerS,
            Self::UploadBytes => Quota::UploadBytesPerS,
            Self::DownloadBytes => Quota::DownloadBytesPerS,
        }
    }

    /// The rate that `quota` limits, or `None` for an amount.
    pub fn of(quota: Quota) -> Option<Self> {
        Self::ALL.into_iter().find(|rate| rate.quota() == quota)
    }

    /// Tokens per second for each unit of the quota.
    pub(super) const fn tokens_per_unit(self) -> u64 {
        match self {
            Self::Cpu => CPU_US_PER_PERCENT,
            _ => 1,
        }
    }
}

/// The limit of a rate for the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit {
    pub(super) tokens_per_s: u64,
    pub(super) burst_ms: u64,
}

impl RateLimit {
    /// A limit of `value`, in the unit of the quota.
    pub fn new(rate: Rate, value: u64, burst_ms: u64) -> Self {
        let tokens_per_s = value.saturating_mul(rate.tokens_per_unit());
        Self {
            tokens_per_s: tokens_per_s.clamp(1, TOKENS_PER_S_MAX),
            burst_ms,
        }
    }

    /// The tokens that accrue in `ms` milliseconds.
    pub fn tokens_in(self, ms: u64) -> u64 {
        self.tokens_per_s.saturating_mul(ms) / 1_000
    }
}

/// How a protocol treats a request that exceeds a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// The request waits (Kafka).
    Delay,
    /// The request fails, and the client retries it (HTTP).
    Reject,
}

/// A core's request to the broker's bucket.
#[derive(Clone, Copy, Debug)]
pub struct TokenRequest {
    pub(super) limit: RateLimit,
    /// Unused tokens if positive, and tokens spent without a grant if negative.
    pub(super) returned: i64,
    /// The tokens that the oldest waiting request lacks, if a request is waiting.
    pub(super) needed: Option<(u64, Overflow)>,
    /// The tokens that the core expects to spend soon.
    pub(super) wanted: u64,
}

/// The response to a [`TokenRequest`].
#[derive(Clone, Copy, Debug, Default)]
pub struct TokenGrant {
    pub(super) tokens: u64,
    /// Whether the needed tokens were denied.
    pub(super) is_denied: bool,
    /// Whether delayed requests compete for the tokens.
    pub(super) is_contended: bool,
    /// A lower bound on the time until the next grant, in milliseconds.
    pub(super) delay_ms: u64,
    /// The cores that wait for tokens.
    pub(super) waiting_cores: u64,
    /// The tokens that an idle core may keep.
    pub(super) reserve: u64,
}
