//! One core's tokens for one rate of one tenant.
//!
//! Invariant: at most one [`TokenRequest`] is in flight.

use super::{Overflow, RateLimit, TokenGrant, TokenRequest};
use crate::time::Monotonic;

/// A core holds the tokens for about this many milliseconds of its recent demand.
pub(super) const PREFETCH_MS: u64 = 100;

/// The longest interval between two token requests for a waiting request, in milliseconds.
const RETRY_MS_MAX: u64 = 100;

/// The pause after a prefetch that returned no tokens, in milliseconds.
const PREFETCH_BACKOFF_MS: u64 = 25;

/// Throttling is reported for this long after a delay has ended, in milliseconds. The response to a
/// delayed request is sent only after the request has been served.
const REPORT_MS: u64 = 500;

/// A token bucket that is refilled by grants from the broker.
#[derive(Debug, Default)]
pub struct CoreBucket {
    /// Negative if requests cost more than their estimate.
    balance: i64,
    /// Tokens taken since `window_start`, and in the window before it.
    demand: [u64; 2],
    window_start: Monotonic,
    is_requesting: bool,
    last_grant: TokenGrant,
    granted_at: Monotonic,
    throttled_until: Option<Monotonic>,
}

impl CoreBucket {
    /// Takes `tokens` if the bucket has them.
    pub fn take(&mut self, tokens: u64, now: Monotonic) -> bool {
        let has_tokens = self.balance >= signed(tokens);
        if has_tokens {
            self.charge(tokens, now);
        }
        has_tokens
    }

    /// Takes `tokens` for work that is already done, even if the balance becomes negative.
    pub fn charge(&mut self, tokens: u64, now: Monotonic) {
        self.advance(now);
        self.balance = self.balance.saturating_sub(signed(tokens));
        self.demand[0] = self.demand[0].saturating_add(tokens);
    }

    /// Puts back tokens that were taken but not used.
    pub fn refund(&mut self, tokens: u64) {
        self.balance = self.balance.saturating_add(signed(tokens));
        self.demand[0] = self.demand[0].saturating_sub(tokens);
    }

    /// Calls `send` if the bucket needs tokens. `waiting` is the cost of the oldest waiting request.
    /// If `send` returns true, [`Self::on_grant`] must follow.
    pub fn refill(
        &mut self,
        limit: RateLimit,
        waiting: Option<(u64, Overflow)>,
        now: Monotonic,
        send: impl FnOnce(TokenRequest) -> bool,
    ) {
        let target = self.target(limit, now);
        let held = self.balance.max(0).unsigned_abs();
        let may_prefetch =
            self.last_grant.tokens > 0 || now.ms_since(self.granted_at) >= PREFETCH_BACKOFF_MS;
        if !self.is_denied(now) && (waiting.is_some() || may_prefetch && held < target / 2) {
            let request = TokenRequest {
                limit,
                returned: self.balance.min(0),
                needed: waiting.map(|(cost, overflow)| (cost.saturating_sub(held), overflow)),
                wanted: target.saturating_sub(held),
            };
            self.send(request, send);
        }
    }

    /// Like [`Self::refill`], but returns debt or excess tokens. Called periodically while no request
    /// is waiting.
    pub fn settle(
        &mut self,
        limit: RateLimit,
        now: Monotonic,
        send: impl FnOnce(TokenRequest) -> bool,
    ) {
        let returned = self.balance - self.balance.clamp(0, signed(self.target(limit, now)));
        if returned != 0 {
            let request = TokenRequest {
                limit,
                returned,
                needed: None,
                wanted: 0,
            };
            self.send(request, send);
        }
    }

    /// Applies the broker's response.
    pub fn on_grant(&mut self, grant: TokenGrant, now: Monotonic) {
        self.is_requesting = false;
        self.balance = self.balance.saturating_add(signed(grant.tokens));
        self.last_grant = grant;
        self.granted_at = now;
        self.throttled_until = match grant.delay_ms {
            0 => self.throttled_until.map(|until| until.min(now)),
            delay_ms => Some(now.plus_ms(delay_ms)),
        };
    }

    /// Discards the tokens and the debt after the limit has changed.
    pub fn reset(&mut self) {
        *self = Self {
            is_requesting: self.is_requesting,
            ..Self::default()
        };
    }

    /// When the oldest waiting request must call [`Self::refill`] again, unless a grant arrives first.
    pub fn retry_at(&self, now: Monotonic) -> Monotonic {
        if self.is_denied(now) {
            self.denied_until()
        } else {
            now.plus_ms(RETRY_MS_MAX)
        }
    }

    /// Whether a request for which [`Self::take`] failed is rejected without waiting. It waits if delayed
    /// requests compete with it, because they would otherwise take every token.
    pub fn rejects(&self, overflow: Overflow, now: Monotonic) -> bool {
        overflow == Overflow::Reject && self.is_denied(now) && !self.last_grant.is_contended
    }

    /// How long a client should pause, or zero if the tenant is not throttled. The broker has no tokens
    /// before then, so a client that pauses is not delayed twice.
    pub fn throttle_time_ms(&self, now: Monotonic) -> u64 {
        match self.throttled_until {
            Some(until) if now < until.plus_ms(REPORT_MS) => until.ms_since(now).max(1),
            _ => 0,
        }
    }

    fn denied_until(&self) -> Monotonic {
        // However many cores wait, they ask the broker about once per millisecond.
        let TokenGrant {
            delay_ms,
            waiting_cores,
            ..
        } = self.last_grant;
        let delay_ms = delay_ms.max(waiting_cores).clamp(5, RETRY_MS_MAX);
        self.granted_at.plus_ms(delay_ms)
    }

    fn is_denied(&self, now: Monotonic) -> bool {
        self.last_grant.is_denied && now < self.denied_until()
    }

    fn send(&mut self, request: TokenRequest, send: impl FnOnce(TokenRequest) -> bool) {
        if !self.is_requesting && send(request) {
            self.is_requesting = true;
            self.balance -= request.returned;
        }
    }

    /// The number of tokens to hold.
    fn target(&mut self, limit: RateLimit, now: Monotonic) -> u64 {
        self.advance(now);
        let demand = self.demand[0].max(self.demand[1]);
        let target = demand.max(self.last_grant.reserve);
        target.min(limit.tokens_in(PREFETCH_MS))
    }

    fn advance(&mut self, now: Monotonic) {
        self.demand = match now.ms_since(self.window_start) / PREFETCH_MS {
            0 => return,
            1 => [0, self.demand[0]],
            _ => [0, 0],
        };
        self.window_start = now;
    }
}

fn signed(tokens: u64) -> i64 {
    i64::try_from(tokens).unwrap_or(i64::MAX)
}
