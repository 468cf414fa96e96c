//! One broker's tokens for one rate of one tenant, and the broker's share of that rate.
//!
//! Every broker computes its own max-min fair share from the [`Demand`] of its peers. Their reports
//! are up to a second old, so the shares do not add up to the limit while demand moves. Each bucket
//! tracks that error and compensates for it over the following seconds.
//!
//! Invariants:
//! 1. Whatever the peers report, the share is a positive part of the limit, and the compensation is bounded.
//! 2. A core waits at most once.

use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use super::core_bucket::PREFETCH_MS;
use super::{Overflow, RateLimit, TokenGrant, TokenRequest};
use crate::ids::CoreIndex;
use crate::invariants::{Checker, invariant};
use crate::time::Monotonic;

/// The smallest burst, in milliseconds. A smaller bucket would overflow between two token requests.
const BURST_MS_MIN: u64 = 100;

/// A throttled core receives the tokens for this many seconds at once, which bounds the message rate.
const GRANT_S: f64 = 0.025;

/// A denied core counts as waiting for this long, in milliseconds. It retries sooner.
const WAITING_MS: u64 = 250;

/// A rejected client counts as waiting for this long, in milliseconds. `Retry-After` is at least a second.
const REJECTED_MS: u64 = 1_250;

/// The time in which peers learn of a backlog, in milliseconds. Until then a broker does not take the
/// unused shares of its peers, because they may be taking them too.
const ANNOUNCE_MS: u64 = 500;

/// The error is compensated over this many seconds.
const COMPENSATION_S: f64 = 1.5;

/// The largest overshoot and shortfall that are compensated, in seconds at the limit.
const OVERSHOOT_S_MAX: f64 = 1.2;
const SHORTFALL_S_MAX: f64 = 1.0;

/// The part of the error that is kept at each tick, so that the estimates of the brokers converge.
const ERROR_DECAY: f64 = 0.95;

/// A full bucket is dropped after this long without a request, in milliseconds.
const IDLE_MS: u64 = 10_000;

/// A broker's recent demand for a rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Demand {
    /// The rate at which the bucket accepted tokens, in millionths of the limit. It is negative if the
    /// bucket discarded tokens because its share shrank.
    #[n(0)]
    pub refill_ppm: i32,
    /// Whether the broker needs more.
    #[n(1)]
    pub is_backlogged: bool,
    /// Whether the cores have stopped requesting tokens. It changes sooner than the measured rate.
    #[n(2)]
    pub has_stopped: bool,
}

impl Demand {
    /// The fraction of the limit that the broker is expected to use.
    fn expected(self) -> f64 {
        if self.is_backlogged {
            f64::INFINITY
        } else if self.has_stopped {
            0.0
        } else {
            self.refill().max(0.0)
        }
    }

    fn refill(self) -> f64 {
        f64::from(self.refill_ppm) / 1e6
    }
}

#[derive(Debug)]
struct WaitingCore {
    core: CoreIndex,
    tokens: f64,
    expires: Monotonic,
}

/// A token bucket that refills at the broker's share of the limit.
#[derive(Debug)]
pub(super) struct BrokerBucket {
    limit: RateLimit,
    balance: f64,
    updated: Monotonic,
    /// The broker's fraction of the limit, before compensation.
    share: f64,
    /// The shortfall of all brokers in seconds at the limit, or their overshoot if negative.
    error_s: f64,
    /// Tokens added since the last tick.
    refilled: f64,
    refill_ppm: i32,
    /// Tokens granted since the last tick.
    granted: f64,
    /// The rate of grants before the last tick, as a fraction of the limit.
    grant_rate: f64,
    /// The start and end of the latest backlog.
    backlog: Option<(Monotonic, Monotonic)>,
    contended_until: Monotonic,
    requested_at: Monotonic,
    /// In arrival order, with at most one entry per core.
    waiting: Vec<WaitingCore>,
}

impl BrokerBucket {
    /// A full bucket with an equal share.
    pub fn new(limit: RateLimit, brokers: usize, now: Monotonic) -> Self {
        let mut bucket = Self {
            limit,
            balance: 0.0,
            updated: now,
            share: 1.0 / brokers as f64,
            error_s: 0.0,
            refilled: 0.0,
            refill_ppm: 0,
            granted: 0.0,
            grant_rate: 0.0,
            backlog: None,
            contended_until: now,
            requested_at: now,
            waiting: Vec::new(),
        };
        bucket.balance = bucket.capacity();
        bucket
    }

    /// Serves a request from one of the broker's `cores`.
    pub fn grant(
        &mut self,
        core: CoreIndex,
        cores: usize,
        request: TokenRequest,
        now: Monotonic,
    ) -> TokenGrant {
        self.advance(now);
        self.limit = request.limit;
        self.requested_at = now;
        self.balance += request.returned as f64;
        self.refill(0.0);
        self.waiting.retain(|waiter| now < waiter.expires);
        let ahead = self.waiting.iter().take_while(|waiter| waiter.core != core);
        let available = self.balance - ahead.map(|waiter| waiter.tokens).sum::<f64>();
        let reserve = self.limit.tokens_in(PREFETCH_MS) as f64 * self.share / cores as f64;
        let wanted = request.wanted.min((self.capacity() / 2.0) as u64);
        let mut grant = TokenGrant {
            reserve: reserve as u64,
            ..TokenGrant::default()
        };
        let mut deficit = -available;
        if let Some((needed, overflow)) = request.needed {
            let affordable = available.max(self.tokens_per_s() * GRANT_S);
            let tokens = needed.max(wanted.min(affordable as u64));
            if available > 0.0 {
                self.waiting.retain(|waiter| waiter.core != core);
                grant.tokens = tokens;
                deficit += tokens as f64;
            } else {
                grant.is_denied = true;
                self.deny(core, tokens, overflow, now);
            }
        } else if available >= wanted as f64 {
            grant.tokens = wanted;
        }
        self.balance -= grant.tokens as f64;
        self.granted += grant.tokens as f64 - request.returned as f64;
        if deficit > 0.0 || grant.is_denied {
            self.extend_backlog(WAITING_MS, now);
            // The share may grow, so only the whole limit gives a lower bound.
            let delay_ms = deficit * 1e3 / self.limit.tokens_per_s as f64;
            grant.delay_ms = (delay_ms as u64).saturating_add(1);
        }
        grant.waiting_cores = self.waiting.len() as u64;
        grant.is_contended = now < self.contended_until;
        grant
    }

    fn deny(&mut self, core: CoreIndex, tokens: u64, overflow: Overflow, now: Monotonic) {
        match overflow {
            Overflow::Delay => self.contended_until = now.plus_ms(REJECTED_MS),
            Overflow::Reject => self.extend_backlog(REJECTED_MS, now),
        }
        if now < self.contended_until {
            let entry = WaitingCore {
                core,
                tokens: tokens as f64,
                expires: now.plus_ms(WAITING_MS),
            };
            match self.waiting.iter_mut().find(|waiter| waiter.core == core) {
                Some(known) => *known = entry,
                None => self.waiting.push(entry),
            }
        }
    }

    /// Recomputes the share from the demand of every peer.
    pub fn rebalance(&mut self, peers: &mut [Demand], now: Monotonic) {
        self.advance(now);
        let total = self.compensation();
        let brokers = peers.len() as f64 + 1.0;
        peers.sort_unstable_by(|a, b| a.expected().total_cmp(&b.expected()));
        // A bucket that only restores its burst must not grow its share.
        let own = self.demand(now).refill().min(self.grant_rate).max(0.0) / total;
        let mut fair = 1.0;
        let mut unused = 1.0 - own;
        for (served, peer) in peers.iter().enumerate() {
            let demand = peer.expected() / total;
            fair -= demand.min(fair / (brokers - served as f64));
            unused -= demand;
        }
        let is_announced = |(start, end)| now < end && now.ms_since(start) >= ANNOUNCE_MS;
        self.share = if self.backlog.is_some_and(is_announced) {
            fair
        } else {
            (own + unused.max(0.0) / brokers)
                .min(fair)
                .max(1.0 / brokers)
        };
    }

    /// Measures the demand and the error of the last `elapsed_s` seconds. `peers` is empty if the broker
    /// is standalone or a report is missing.
    pub fn tick(&mut self, peers: &[Demand], elapsed_s: f64, now: Monotonic) {
        self.advance(now);
        let refilled_s = core::mem::take(&mut self.refilled) / self.limit.tokens_per_s as f64;
        self.refill_ppm = ((refilled_s / elapsed_s).max(-1.0) * 1e6) as i32;
        let granted_s = core::mem::take(&mut self.granted) / self.limit.tokens_per_s as f64;
        self.grant_rate = granted_s / elapsed_s;
        let own = self.demand(now);
        let all = || peers.iter().chain([&own]);
        let unused = 1.0 - all().map(|demand| demand.refill()).sum::<f64>();
        let error_s = self.error_s * ERROR_DECAY + unused * elapsed_s.min(1.0);
        self.error_s = if peers.is_empty() {
            0.0
        } else if all().any(|demand| demand.is_backlogged) {
            error_s.clamp(-OVERSHOOT_S_MAX, SHORTFALL_S_MAX)
        } else {
            // Tokens that no request waited for are not a shortfall.
            error_s.clamp(-OVERSHOOT_S_MAX, self.error_s.max(0.0) / 2.0)
        };
    }

    /// Forgives debt that would take more than `ms` milliseconds to repay.
    pub fn limit_debt(&mut self, ms: u64) {
        self.balance = self.balance.max(-(self.limit.tokens_in(ms) as f64));
    }

    pub fn demand(&self, now: Monotonic) -> Demand {
        Demand {
            refill_ppm: self.refill_ppm,
            has_stopped: now.ms_since(self.requested_at) >= WAITING_MS,
            is_backlogged: now < self.repaid_at() || self.was_backlogged_within(0, now),
        }
    }

    pub fn was_backlogged_within(&self, ms: u64, now: Monotonic) -> bool {
        self.backlog.is_some_and(|(_, end)| now < end.plus_ms(ms))
    }

    pub fn is_idle(&self, now: Monotonic) -> bool {
        now.ms_since(self.requested_at) >= IDLE_MS && self.balance >= self.capacity()
    }

    fn advance(&mut self, now: Monotonic) {
        let in_debt_until = self.repaid_at().min(now);
        if self.balance < 0.0
            && let Some((_, end)) = self.backlog.as_mut()
        {
            *end = in_debt_until.plus_ms(WAITING_MS).max(*end);
        }
        let elapsed_s = now.0.saturating_sub(self.updated.0) as f64 / 1e6;
        self.refill(self.tokens_per_s() * elapsed_s);
        self.updated = now;
    }

    /// Adds `tokens` and discards those above the capacity.
    fn refill(&mut self, tokens: f64) {
        let balance = (self.balance + tokens).min(self.capacity());
        self.refilled += balance - self.balance;
        self.balance = balance;
    }

    /// When the debt, if any, is repaid at the current share.
    fn repaid_at(&self) -> Monotonic {
        let debt = (-self.balance).max(0.0);
        self.updated
            .plus_ms((debt / self.tokens_per_s() * 1e3) as u64)
    }

    fn extend_backlog(&mut self, ms: u64, now: Monotonic) {
        let current = self.backlog.filter(|(_, end)| now < *end);
        let (start, end) = current.unwrap_or((now, now));
        self.backlog = Some((start, end.max(now.plus_ms(ms))));
    }

    fn compensation(&self) -> f64 {
        1.0 + self.error_s / COMPENSATION_S
    }

    fn tokens_per_s(&self) -> f64 {
        self.limit.tokens_per_s as f64 * self.share * self.compensation()
    }

    fn capacity(&self) -> f64 {
        let burst_s = self.limit.burst_ms.max(BURST_MS_MIN) as f64 / 1e3;
        self.limit.tokens_per_s as f64 * self.share * burst_s
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        let is_bounded = self.share > 0.0
            && self.share <= 1.0
            && (-OVERSHOOT_S_MAX..=SHORTFALL_S_MAX).contains(&self.error_s)
            && self.balance.is_finite();
        invariant!(1, is_bounded, "the bucket is {self:?}");
        for (index, waiter) in checker.walk(&self.waiting).enumerate() {
            let is_repeated = checker
                .walk(&self.waiting[..index])
                .any(|earlier| earlier.core == waiter.core);
            invariant!(2, !is_repeated, "core {} waits twice", waiter.core);
        }
    }
}
