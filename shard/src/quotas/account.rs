//! The tokens, counts and waiting requests of one tenant, or of one of its client ids, on one core.

use std::cell::{Cell, RefCell};

use corelog_engine::ids::TenantId;
use corelog_engine::quota::{
    BURST_MS_DEFAULT, ClientKey, CoreBucket, Overflow, Rate, RateLimit, TokenGrant, TokenRequest,
    Usage, UsageTable, in_flight_share,
};
use corelog_engine::rejection::{QuotaUse, Rejection};
use corelog_engine::tenant::{Quota, QuotaScope, Tenant};
use corelog_engine::time::Monotonic;
use corelog_runtime::clock;
use corelog_runtime::tenants::take_cpu_ns;

use super::CoreQuotas;
use super::wait_queue::{Ticket, WaitQueue};
use crate::memo::Memo;
use crate::mesh::QuotaRequest;

/// How long past its deadline a request waits for the support thread, in milliseconds. A tenant that
/// is within its quota must not be rejected because a grant is late.
const GRANT_TIMEOUT_MS: u64 = 5_000;

/// How often a wait checks conditions that do not wake it, in milliseconds.
const RECHECK_MS: u64 = 100;

/// An account without connections is dropped after this many collections without usage.
const IDLE_COLLECTIONS: u8 = 20;

/// How a request waits for a quota.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub overflow: Overflow,
    /// When the request stops waiting.
    pub deadline: Monotonic,
}

#[derive(Default)]
struct RateState {
    bucket: RefCell<CoreBucket>,
    /// The limit under which the bucket was filled.
    limit: Cell<Option<RateLimit>>,
    waiting: WaitQueue,
}

/// A Kafka client id.
pub(super) struct Client {
    pub key: ClientKey,
    scope: QuotaScope,
}

impl Client {
    pub fn new(id: &[u8]) -> Self {
        Self {
            key: ClientKey::of(id),
            scope: QuotaScope::Client(String::from_utf8_lossy(id).into_owned()),
        }
    }
}

#[derive(Default)]
pub(super) struct Account {
    pub tenant: TenantId,
    /// Set if the account limits only this client id. Its requests are charged to the tenant's account too.
    client: Option<Client>,
    pub connections: Cell<u64>,
    /// Bytes published since the last view arrived.
    pub recent_bytes: Cell<u64>,
    /// Bytes of large payloads admitted since the last view arrived.
    pub recent_payload_bytes: Cell<u64>,
    /// The records and bytes of the last published batch.
    pub last_batch: Cell<Option<(u64, u64)>>,
    /// The expected size of a fetch response.
    pub fetch_bytes: Cell<u64>,
    rates: [RateState; Rate::ALL.len()],
    in_flight: Cell<u64>,
    waiting_to_start: WaitQueue,
    /// Tokens and counters since the last collection, by quota.
    usage: RefCell<[Usage; Quota::ALL.len()]>,
    idle_collections: Cell<u8>,
    has_quotas: Memo<bool>,
    /// Whether the tenant may store any amount.
    pub has_free_storage: Memo<bool>,
}

impl Account {
    pub fn new(tenant: TenantId, client: Option<Client>) -> Self {
        Self {
            tenant,
            client,
            ..Self::default()
        }
    }

    /// Reads the tenant's metadata, unless the tenant was deleted.
    pub fn read<T>(
        &self,
        quotas: &CoreQuotas,
        read: impl FnOnce(&Tenant) -> Option<T>,
    ) -> Option<T> {
        quotas
            .context
            .image(|image| read(image.registry().tenant(self.tenant)?))
    }

    pub fn quota(&self, quotas: &CoreQuotas, quota: Quota) -> Option<u64> {
        match &self.client {
            None => self.read(quotas, |tenant| tenant.quotas.get(&quota).copied()),
            Some(client) => quotas
                .context
                .image(|image| image.registry().client_quota(&client.scope, quota)),
        }
    }

    /// Whether the tenant has no quota, and had none when its rates were last used.
    #[inline]
    pub fn is_unlimited(&self, quotas: &CoreQuotas) -> bool {
        let has_quotas =
            || self.read(quotas, |tenant| Some(tenant.quotas.is_empty())) == Some(false);
        self.rates.iter().all(|rate| rate.limit.get().is_none())
            && !self.has_quotas.get(quotas.context.generation(), has_quotas)
    }

    pub fn limit(&self, quotas: &CoreQuotas, rate: Rate) -> Option<RateLimit> {
        let limit = if self.client.is_some() {
            let value = self.quota(quotas, rate.quota());
            value.map(|value| RateLimit::new(rate, value, BURST_MS_DEFAULT))
        } else {
            self.read(quotas, |tenant| quotas.view.borrow().limit(tenant, rate))
        };
        let state = &self.rates[rate as usize];
        if state.limit.replace(limit) != limit {
            state.bucket.borrow_mut().reset();
        }
        limit
    }

    /// Takes `cost` tokens and returns their number, which is zero for an unlimited rate.
    ///
    /// # Errors
    /// [`Rejection::Throttled`] if the tokens are not available by `deadline`.
    pub async fn acquire(
        &self,
        quotas: &CoreQuotas,
        rate: Rate,
        cost: impl Fn(RateLimit) -> u64,
        Wait { overflow, deadline }: Wait,
    ) -> Result<u64, Rejection> {
        let state = &self.rates[rate as usize];
        let send = |request| self.send(quotas, rate, request);
        let mut ticket: Option<Ticket<'_>> = None;
        while let Some(limit) = self.limit(quotas, rate) {
            let now = clock::monotonic();
            let mut wake = if now < deadline {
                deadline
            } else {
                now.plus_ms(RECHECK_MS)
            };
            let mut must_fail =
                quotas.context.is_stopping() || now >= deadline.plus_ms(GRANT_TIMEOUT_MS);
            if state.waiting.is_empty() || ticket.as_ref().is_some_and(|ticket| ticket.is_first()) {
                let mut bucket = state.bucket.borrow_mut();
                let cost = cost(limit).max(1);
                if bucket.take(cost, now) {
                    bucket.refill(limit, None, now, send);
                    return Ok(cost);
                }
                bucket.refill(limit, Some((cost, overflow)), now, send);
                must_fail |= bucket.rejects(overflow, now);
                wake = wake.min(bucket.retry_at(now));
            }
            let delay_ms = self.throttle_time_ms(rate);
            if must_fail || now >= deadline && delay_ms > 0 {
                let view = quotas.view.borrow();
                let used = match self.client {
                    None => view.cluster.get(self.tenant, rate.quota()).used,
                    Some(_) => 0,
                };
                // The measured rate lags, but a throttled tenant is using its whole limit.
                let used = used.max(self.quota(quotas, rate.quota()).unwrap_or(0));
                return Err(self.throttled(quotas, rate.quota(), used, delay_ms.max(1)));
            }
            let ticket = ticket.get_or_insert_with(|| state.waiting.join());
            ticket.wait(wake).await;
            // Otherwise one grant of CPU time would admit every waiting request.
            self.charge_cpu();
            if self.throttle_time_ms(rate) > 0 {
                self.count_delay(rate.quota(), now);
            }
        }
        Ok(0)
    }

    /// Records the use of `tokens`, and settles the difference to the `acquired` ones.
    #[inline]
    pub fn spend(&self, rate: Rate, tokens: u64, acquired: u64) {
        self.usage.borrow_mut()[rate.quota() as usize].used += tokens;
        let state = &self.rates[rate as usize];
        if acquired > 0 || state.limit.get().is_some() {
            Self::settle(state, tokens, acquired);
        }
    }

    fn settle(state: &RateState, tokens: u64, acquired: u64) {
        let mut bucket = state.bucket.borrow_mut();
        if tokens < acquired {
            bucket.refund(acquired - tokens);
            state.waiting.wake_first();
        } else if tokens > acquired && state.limit.get().is_some() {
            bucket.charge(tokens - acquired, clock::monotonic());
        }
    }

    /// Charges the CPU time that the tenant's tasks have used since the last call.
    pub fn charge_cpu(&self) {
        if self.client.is_none() {
            self.spend(Rate::Cpu, (take_cpu_ns(self.tenant) + 500) / 1_000, 0);
        }
    }

    #[inline]
    pub fn throttle_time_ms(&self, rate: Rate) -> u64 {
        let state = &self.rates[rate as usize];
        let delay_ms = |_| state.bucket.borrow().throttle_time_ms(clock::monotonic());
        state.limit.get().map_or(0, delay_ms)
    }

    pub fn on_grant(&self, rate: Rate, grant: TokenGrant) {
        let state = &self.rates[rate as usize];
        state
            .bucket
            .borrow_mut()
            .on_grant(grant, clock::monotonic());
        state.waiting.wake_first();
    }

    /// Counts a request as in flight, until [`Self::finish_request`].
    pub async fn start_request(
        &self,
        quotas: &CoreQuotas,
        Wait { overflow, deadline }: Wait,
    ) -> Result<(), Rejection> {
        let quota = Quota::InFlightRequests;
        let queue = &self.waiting_to_start;
        let mut ticket: Option<Ticket<'_>> = None;
        while let Some(limit) = self.quota(quotas, quota) {
            let remote = quotas.remote_amount(self.tenant, quota);
            let running = self.in_flight.get();
            let used = running.saturating_add(remote);
            let local = running + queue.len().max(1);
            let is_first =
                queue.is_empty() || ticket.as_ref().is_some_and(|ticket| ticket.is_first());
            let may_start = match overflow {
                Overflow::Delay => is_first && running < in_flight_share(limit, local, remote),
                Overflow::Reject => used < limit,
            };
            if may_start {
                break;
            }
            let now = clock::monotonic();
            if overflow == Overflow::Reject || now >= deadline || quotas.context.is_stopping() {
                return Err(self.throttled(quotas, quota, used, 0));
            }
            let wake = if is_first {
                deadline.min(now.plus_ms(RECHECK_MS))
            } else {
                deadline
            };
            ticket.get_or_insert_with(|| queue.join()).wait(wake).await;
            self.count_delay(quota, now);
        }
        self.count_request();
        Ok(())
    }

    /// Like [`Self::start_request`], for a request that has no quota to wait for.
    #[inline]
    pub fn count_request(&self) {
        self.in_flight.set(self.in_flight.get() + 1);
    }

    #[inline]
    pub fn finish_request(&self) {
        self.in_flight.set(self.in_flight.get() - 1);
        self.waiting_to_start.wake_first();
    }

    pub fn throttled(
        &self,
        quotas: &CoreQuotas,
        quota: Quota,
        used: u64,
        delay_ms: u64,
    ) -> Rejection {
        Rejection::Throttled(Some(QuotaUse {
            quota,
            limit: self.quota(quotas, quota).unwrap_or(0),
            used,
            retry_after_ms: u32::try_from(delay_ms).unwrap_or(u32::MAX),
            is_per_client: self.client.is_some(),
        }))
    }

    pub fn count_rejection(&self, quota: Quota) {
        self.usage.borrow_mut()[quota as usize].rejections += 1;
    }

    /// Moves the usage to `table`. Returns whether the account is to be kept without a connection.
    pub fn collect(&self, quotas: &CoreQuotas, table: &mut UsageTable) -> bool {
        self.charge_cpu();
        let in_flight = self.in_flight.get() + self.waiting_to_start.len();
        table.add_used(self.tenant, Quota::InFlightRequests, in_flight);
        table.add_used(self.tenant, Quota::Connections, self.connections.get());
        let usage = self.usage.take();
        let idle_collections = if usage.iter().all(|usage| *usage == Usage::default()) {
            self.idle_collections.get().saturating_add(1)
        } else {
            0
        };
        self.idle_collections.set(idle_collections);
        if idle_collections >= IDLE_COLLECTIONS {
            return false;
        }
        for quota in Quota::ALL {
            let mut usage = usage[quota as usize];
            if self.client.is_some() {
                // The tenant's account has counted the same tokens.
                usage.used = 0;
            }
            table.add(self.tenant, quota, usage);
        }
        for (rate, state) in Rate::ALL.into_iter().zip(&self.rates) {
            if state.waiting.is_empty()
                && let Some(limit) = self.limit(quotas, rate)
            {
                let send = |request| self.send(quotas, rate, request);
                state
                    .bucket
                    .borrow_mut()
                    .settle(limit, clock::monotonic(), send);
            }
        }
        // The broker's bucket now has the debt of a client id.
        self.client.is_none()
    }

    fn count_delay(&self, quota: Quota, since: Monotonic) {
        // Subtracting whole milliseconds is unbiased for short waits.
        let delay_ms = clock::monotonic().0 / 1_000 - since.0 / 1_000;
        self.usage.borrow_mut()[quota as usize].throttled_ms += delay_ms;
    }

    fn send(&self, quotas: &CoreQuotas, rate: Rate, request: TokenRequest) -> bool {
        let client = self.client.as_ref().map(|client| client.key);
        quotas.send(QuotaRequest::Tokens(self.tenant, client, rate, request))
    }
}
