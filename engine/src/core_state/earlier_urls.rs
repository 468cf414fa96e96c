//! Protects the payloads of URLs that were signed before their lifetime was shortened.

use crate::metadata::Config;
use crate::time::Monotonic;

/// Keeps the previous grace period of payloads while URLs with a previous, longer lifetime may be in use.
#[derive(Debug, Default)]
pub(super) struct EarlierUrls {
    expire_at: Option<Monotonic>,
}

impl EarlierUrls {
    /// Whether the settings must be derived again.
    pub fn have_expired(&self, now: Monotonic) -> bool {
        self.expire_at.is_some_and(|at| at <= now)
    }

    /// Adjusts `next`, which is about to replace `previous`.
    pub fn protect(&mut self, previous: &Config, next: &mut Config, now: Monotonic) {
        self.expire_at.take_if(|at| *at <= now);
        if next.object_url_ttl_ms < previous.object_url_ttl_ms {
            self.expire_at = self
                .expire_at
                .max(Some(now.plus_ms(previous.object_url_ttl_ms)));
        }
        if self.expire_at.is_some() {
            next.object_grace_ms = next.object_grace_ms.max(previous.object_grace_ms);
        }
    }
}
