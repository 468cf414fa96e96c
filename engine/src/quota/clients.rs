//! The token buckets of Kafka client ids. As in Kafka, their limits hold on each broker separately.
//!
//! Invariants:
//! 1. Two tenants never share a bucket.
//! 2. A tenant has at most [`BUCKETS_PER_TENANT_MAX`] buckets, plus one per rate that its further client ids share.

use alloc::collections::BTreeMap;

use siphasher::sip::SipHasher24;

use super::broker_bucket::BrokerBucket;
use super::{Rate, TokenGrant, TokenRequest};
use crate::ids::{CoreIndex, TenantId};
use crate::time::Monotonic;

/// Clients choose their ids freely, and a bucket outlasts its connections.
const BUCKETS_PER_TENANT_MAX: usize = 4_096;

/// The most that a client id can owe, in milliseconds at its limit. An abandoned bucket is dropped after that.
const DEBT_MS_MAX: u64 = 600_000;

/// Identifies a client id within its tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientKey(u64);

impl ClientKey {
    /// The key of a client id.
    pub fn of(client_id: &[u8]) -> Self {
        Self(SipHasher24::new().hash(client_id))
    }
}

/// The buckets of one tenant. The key `None` is that of a shared one.
type TenantBuckets = BTreeMap<(Option<ClientKey>, Rate), BrokerBucket>;

/// The buckets of the client ids that have recently used a broker.
#[derive(Debug, Default)]
pub(super) struct ClientBuckets(BTreeMap<TenantId, TenantBuckets>);

impl ClientBuckets {
    /// Serves a request from one of the broker's `cores`.
    pub fn grant(
        &mut self,
        core: CoreIndex,
        cores: usize,
        (tenant, client, rate): (TenantId, ClientKey, Rate),
        request: TokenRequest,
        now: Monotonic,
    ) -> TokenGrant {
        let buckets = self.0.entry(tenant).or_default();
        let own = (Some(client), rate);
        let has_room = buckets.len() < BUCKETS_PER_TENANT_MAX || buckets.contains_key(&own);
        let key = if has_room { own } else { (None, rate) };
        let create = || BrokerBucket::new(request.limit, 1, now);
        let bucket = buckets.entry(key).or_insert_with(create);
        bucket.grant(core, cores, request, now)
    }

    /// Drops idle buckets. `elapsed_s` is the time since the previous call.
    pub fn tick(&mut self, elapsed_s: f64, now: Monotonic) {
        self.0.retain(|_, buckets| {
            buckets.retain(|_, bucket| {
                bucket.tick(&[], elapsed_s, now);
                bucket.limit_debt(DEBT_MS_MAX);
                !bucket.is_idle(now)
            });
            !buckets.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quota::{Overflow, RateLimit};

    /// Whether a request that takes far more than the burst is admitted.
    fn admits(buckets: &mut ClientBuckets, tenant: u32, client: usize) -> bool {
        let rate = Rate::IngressBytes;
        let request = TokenRequest {
            limit: RateLimit::new(rate, 100, 1_000),
            returned: 0,
            needed: Some((1 << 20, Overflow::Delay)),
            wanted: 0,
        };
        let key = (TenantId(tenant), ClientKey::of(&client.to_le_bytes()), rate);
        let grant = buckets.grant(CoreIndex::ZERO, 1, key, request, Monotonic(0));
        !grant.is_denied
    }

    #[test]
    fn flood_of_client_ids_is_bounded_and_affects_no_other_tenant() {
        let mut buckets = ClientBuckets::default();
        let flood = 0..2 * BUCKETS_PER_TENANT_MAX;
        let admitted = flood.filter(|client| admits(&mut buckets, 1, *client));
        assert_eq!(admitted.count(), BUCKETS_PER_TENANT_MAX + 1);
        assert_eq!(buckets.0[&TenantId(1)].len(), BUCKETS_PER_TENANT_MAX + 1);
        assert!(!admits(&mut buckets, 1, 0));
        assert!(admits(&mut buckets, 2, 0));

        buckets.tick(0.5, Monotonic(0).plus_ms(500));
        assert_eq!(buckets.0.len(), 2);
        buckets.tick(0.5, Monotonic(0).plus_ms(DEBT_MS_MAX + 2_000));
        assert!(buckets.0.is_empty());
    }
}
