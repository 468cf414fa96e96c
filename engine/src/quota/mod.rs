//! Enforcement of tenant quotas across cores and brokers. `docs/quotas.md` describes the behavior.
//!
//! A rate has two levels of token buckets. Each broker has a bucket that refills at the broker's
//! share of the limit, which it computes from the demand that its peers report in the health poll.
//! Each core has a [`CoreBucket`], which it fills from the broker's bucket ahead of use. Tokens
//! therefore go to the cores that have requests, and the number of cores does not affect the rate.
//! The rates of a Kafka client id use the same buckets, but brokers do not share their limits.
//!
//! Amounts are counted on each core. [`BrokerQuotas`] adds up the counts of all cores and brokers
//! and returns them to the cores in a [`QuotaView`].
//!
//! Invariants:
//! 1. Only a broker's bucket creates tokens. A core repays any tokens that it spent without a grant.
//! 2. A broker grants tokens only while its balance is positive, but then grants all that the
//!    request needs. A request larger than the burst passes, and later requests wait for its debt.
//! 3. A broker keeps its share while a peer is silent, until the controller fences that peer.
//! 4. A tenant without recent requests has no buckets.

mod rate;
mod core_bucket;
mod broker_bucket;
mod usage;
mod view;
mod allowance;
mod clients;
mod broker;
mod group_session;
#[cfg(test)]
mod tests;

pub use self::allowance::Allowance;
pub use self::broker::{BrokerQuotas, QuotaReport};
pub use self::clients::ClientKey;
pub use self::core_bucket::CoreBucket;
pub use self::group_session::GroupSession;
pub use self::rate::{Overflow, Rate, RateLimit, TokenGrant, TokenRequest};
pub use self::usage::{TenantUsage, Usage, UsageTable};
pub use self::view::{
    BURST_MS_DEFAULT, DiskPressure, QuotaView, in_flight_share, is_nearly_used_up,
};
