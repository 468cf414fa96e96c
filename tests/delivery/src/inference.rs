//! Bounds on the broker's state that follow from a history.

use super::{
    Action, Correction, Delivery, History, Order, Policy, Received, Reply, Reset, Settlement,
};

/// Brokers round times to milliseconds.
pub(super) const ROUNDING_US: u64 = 2_000;

impl Policy {
    /// The shortest time in which a broker's clock can advance by `ms`.
    pub(super) fn shortest_us(&self, ms: u64) -> u64 {
        (ms * 100_000 / (100 + self.clock_drift_percent)).saturating_sub(ROUNDING_US)
    }

    /// The longest time in which a broker's clock can advance by `ms`.
    pub(super) fn longest_us(&self, ms: u64) -> u64 {
        ms * 100_000 / (100 - self.clock_drift_percent) + ROUNDING_US
    }

    /// The strictest order that the broker may apply during the history.
    pub fn strictest_order(&self) -> Order {
        self.order_changes
            .map_or(self.order, |changes| changes.strictest)
    }
}

impl Order {
    /// Identifies the ordered sequence of a message with this key, if it belongs to one.
    pub fn sequence(self, key: &Option<String>) -> Option<&str> {
        match self {
            Self::Unordered => None,
            Self::Key => key.as_deref(),
            Self::Partition => Some(""),
        }
    }
}

impl Settlement {
    pub(super) fn is_confirmed(&self) -> bool {
        matches!(self.reply, Reply::Applied | Reply::Duplicate)
    }

    pub(super) fn ends_lease(&self) -> bool {
        !matches!(self.action, Action::Extend(_) | Action::Forge)
    }
}

impl Delivery {
    /// The settlements that may have taken effect.
    pub(super) fn possible(&self) -> impl Iterator<Item = &Settlement> + Clone {
        let all = self.settlements.iter();
        all.filter(|settlement| settlement.is_confirmed() || settlement.reply == Reply::Unknown)
    }

    /// When `action` can first have taken effect.
    pub(super) fn earliest_us(&self, action: Action) -> Option<u64> {
        let matching = self
            .possible()
            .filter(|settlement| settlement.action == action);
        matching.map(|settlement| settlement.span.start_us).min()
    }

    /// The confirmed action that ended the lease.
    pub(super) fn outcome(&self) -> Option<Action> {
        let found = self
            .possible()
            .find(|settlement| settlement.is_confirmed() && settlement.ends_lease());
        found.map(|settlement| settlement.action)
    }

    /// The latest time at which the broker still accepted the receipt.
    pub(super) fn accepted_until_us(&self) -> u64 {
        let applied = self
            .possible()
            .filter(|settlement| settlement.reply == Reply::Applied);
        applied
            .map(|settlement| settlement.span.start_us)
            .max()
            .unwrap_or(0)
    }
}

impl History {
    pub(super) fn deliveries_of(&self, offset: u64) -> impl Iterator<Item = &Delivery> + Clone {
        self.deliveries
            .iter()
            .filter(move |delivery| delivery.message.offset == offset)
    }

    pub(super) fn dead_letters_of(&self, offset: u64) -> impl Iterator<Item = &Received> + Clone {
        let all = self.dead_letters.iter().map(|letter| &letter.message);
        all.filter(move |letter| letter.offset == offset)
    }

    /// The corrections that may have taken effect.
    pub(super) fn possible_corrections(&self) -> impl Iterator<Item = &Correction> + Clone {
        let all = self.corrections.iter();
        all.filter(|correction| correction.reply != Reply::Rejected)
    }

    /// Whether a message can have its value: that of its latest correction, or else the `published` one.
    pub(super) fn has_current_value(&self, message: &Received, published: &str) -> bool {
        let mut earlier = self.possible_corrections().filter(|correction| {
            correction.letter.0 == message.offset && correction.letter.1 < message.redrives
        });
        let applied = earlier.clone().filter(|correction| {
            correction.reply == Reply::Applied && !self.may_restart(message.offset)
        });
        let latest = applied.map(|correction| correction.letter).max();
        let value = &message.content.value;
        latest.is_none() && value == published
            || earlier
                .any(|correction| Some(correction.letter) >= latest && correction.value == *value)
    }

    /// The resets that may have taken effect at or after `from_us`.
    pub(super) fn resets_since(&self, from_us: u64) -> impl Iterator<Item = &Reset> {
        self.resets
            .iter()
            .filter(move |reset| reset.span.end_us >= from_us)
    }

    /// Whether a reset or another shadow run may have restarted the attempts of a message.
    pub(super) fn may_restart(&self, offset: u64) -> bool {
        self.policy.is_shadow || self.resets.iter().any(|reset| reset.offset <= offset)
    }

    /// The earliest time at which a lease can have ended.
    pub(super) fn release_us(&self, delivery: &Delivery) -> u64 {
        let start_us = delivery.span.start_us;
        let extensions = delivery
            .possible()
            .filter_map(|settlement| match settlement.action {
                Action::Extend(ms) => Some((
                    settlement,
                    settlement.span.start_us + self.policy.shortest_us(ms),
                )),
                _ => None,
            });
        // An extension can also shorten the lease, so each one counts that may have been the last.
        let applied = extensions
            .clone()
            .filter(|(extension, _)| extension.reply == Reply::Applied);
        let extended_us = applied.map(|(extension, _)| extension.span.start_us).max();
        let extensions =
            extensions.filter(|(extension, _)| Some(extension.span.end_us) >= extended_us);
        let duration_ms = match extended_us {
            Some(_) => self.policy.lease_total_ms_max,
            None => self.policy.lease_total_ms_max.min(delivery.lease_ms),
        };
        let settlements = delivery
            .possible()
            .filter(|settlement| settlement.ends_lease());
        extensions
            .map(|(_, expiry_us)| expiry_us)
            .chain(settlements.map(|settlement| settlement.span.start_us))
            .chain(self.resets_since(start_us).map(|reset| reset.span.start_us))
            .fold(start_us + self.policy.shortest_us(duration_ms), u64::min)
            .max(start_us)
    }

    /// When an operator can first have skipped a message.
    pub(super) fn skipped_us(&self, offset: u64) -> Option<u64> {
        let key = &self.messages.get(&offset)?.content.key;
        let order = self.policy.strictest_order();
        let matching = self.skips.values().filter(|skip| match skip.offset {
            Some(skipped) => skipped == offset,
            None => order.sequence(&skip.key) == order.sequence(key),
        });
        matching.map(|skip| skip.span.start_us).min()
    }

    /// When a message can first have been acknowledged, skipped or expired. Considers only the
    /// acknowledgments and resets that may follow `since_us`.
    pub(super) fn finished_us(&self, offset: u64, since_us: u64) -> Option<u64> {
        let deliveries = self
            .deliveries_of(offset)
            .filter(|delivery| delivery.span.end_us >= since_us);
        // A retried message has a copy in the retry log, so only a purge removes it.
        let is_parked = |delivery: &Delivery| {
            delivery.message.attempt > 1
                && self.resets_since(delivery.span.start_us).next().is_none()
        };
        let is_removed = offset < self.log_start_offset || self.gaps.contains(&offset);
        // A replica that has not removed the message yet can deliver it for the first time after a reset.
        let may_reappear = self.resets.iter().any(|reset| {
            let mut earlier = deliveries.clone();
            reset.span.start_us > since_us
                && reset.offset <= offset
                && !earlier.any(|delivery| delivery.span.end_us < reset.span.start_us)
        });
        if is_removed
            && (may_reappear || offset < self.purge_end || !deliveries.clone().any(is_parked))
        {
            return Some(0);
        }
        let resets = self
            .resets_since(since_us)
            .filter(|reset| reset.offset > offset);
        deliveries
            .filter_map(|delivery| delivery.earliest_us(Action::Ack))
            .chain(resets.map(|reset| reset.span.start_us))
            .chain(self.skipped_us(offset))
            .min()
    }

    /// When a message can first have been dead-lettered, if it was.
    pub(super) fn dead_lettered_us(&self, offset: u64) -> Option<u64> {
        self.dead_letters_of(offset).next()?;
        let reset_us = self.resets.iter().map(|reset| reset.span.start_us).min();
        let original = self.deliveries_of(offset).filter(|delivery| {
            delivery.message.redrives == 0
                && reset_us.is_none_or(|at_us| delivery.span.end_us < at_us)
        });
        Some(
            original
                .map(|delivery| self.release_us(delivery))
                .max()
                .unwrap_or(0),
        )
    }

    /// When a message can first have let its successors proceed, or `u64::MAX` if it has not.
    pub(super) fn passed_us(&self, offset: u64) -> u64 {
        let failed_us = self
            .dead_lettered_us(offset)
            .filter(|_| self.policy.continues);
        let ends = [self.finished_us(offset, 0), failed_us];
        ends.into_iter().flatten().fold(u64::MAX, u64::min)
    }

    /// The number of attempts before the latest redrive of a message.
    pub(super) fn attempts_before_redrive(&self, message: &Received) -> u32 {
        let mut letters = self.dead_letters_of(message.offset);
        let previous = letters.find(|letter| letter.redrives + 1 == message.redrives);
        previous.map_or(0, |letter| letter.attempt)
    }
}
